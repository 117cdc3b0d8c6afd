//! Everything a node can decide to do, as data. Shells carry it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::{Grant, Signed};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::{
    CommandRefusal, DeviceKey, DeviceRecord, HoldChange, InstallEffect, JournalEntry, NodeEvent, NodeRecord, PatchStep,
    PushEffect, SwarmEffect, TurnRecord,
};

/// A file to be kept. Saved in the order given; a crash between any two does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SaveItem {
    /// Metadata, by file name.
    Metadata {
        /// File name, for example `7.snapshot.json`.
        name: String,
        /// Exact bytes, as signed.
        bytes: Vec<u8>,
    },
    /// A small target.
    Target {
        /// Its digest, under which it is kept.
        sha256: Digest,
        /// Exact bytes.
        bytes: Vec<u8>,
    },
    /// What the set that follows teaches for good.
    Memory(LearnedFacts),
    /// This directory holds the newest metadata that was signed: it is the original, and no restored copy.
    Original,
}

/// Anything a node decides to do.
#[derive(Debug, Clone)]
pub enum Effect {
    /// For the network shell.
    Swarm(SwarmEffect),
    /// For the thread that keeps files and the database.
    Store(StoreEffect),
    /// Answer a metadata request from the store.
    RespondFromStore {
        /// From [`super::SwarmInput::MetaRequested`].
        channel: u64,
        file: MetaFile,
    },
    /// Write the install journal before anything that follows.
    Journal(Box<JournalEntry>),
    /// For the installer shell.
    Install { directory: String, effect: InstallEffect },
    /// A product is assigned to this machine: look where it goes, and what is there. `Engine::followed` takes the answer.
    Subscribe { product: Product, channel: Channel },
    /// To be remembered before what follows is begun.
    Hold(HoldChange),
    /// For a pushed release.
    Push(PushEffect),
    /// Sign a pause, unless the channel points to another version by now.
    Halt {
        product: Product,
        channel: Channel,
        /// The version that failed.
        version: Version,
        /// Why, for everybody to read.
        reason: String,
    },
    /// The head grows old: sign it again (seed).
    Resign,
    /// Sign a grant for a machine, and send it there. That of this seed itself is answered by [`super::Input::Granted`].
    Grant { peer: PeerId, grant: Grant },
    /// Another running machine has this node's key: start again with a new one.
    RenewIdentity,
    /// Another seed seems to have the keys of this one: an alarm, unless that one is in charge by now. `head`: it signed this.
    DuplicateSeed { alarm: NodeEvent, head: Option<u64> },
    /// A command of the operator is refused. The only effect of that command.
    Refused(CommandRefusal),
    /// Tell people.
    Event(NodeEvent),
}

/// What is to be kept or removed on disk. Done in the order given.
#[derive(Debug, Clone)]
pub enum StoreEffect {
    /// Keep these files, in order.
    Save(Vec<SaveItem>),
    /// Open or create an artifact in the store. Answered by `ArtifactOpened`.
    Open {
        manifest: Arc<Manifest>,
    },
    /// Compare what is held of an artifact, of which a block could not be read. Answered by `ArtifactChecked` where
    /// pieces are lost.
    Check {
        artifact: Digest,
        /// The pieces that count as held.
        have: Bitmap,
        /// Hash all of them, too.
        hash: bool,
    },
    /// Make the artifact of a release with a patch. Answered by `Patched`.
    Patch {
        step: PatchStep,
        /// Where the release is installed, or will be: the directory, and the name of its tree below `releases/`.
        tree: Option<(String, String)>,
    },
    /// Remember where a peer was reached.
    SavePeer {
        peer: PeerId,
        /// Its dialable addresses.
        addresses: Vec<String>,
        /// Everybody who is connected now, and must not be forgotten for it.
        connected: Vec<PeerId>,
    },
    SaveBan(PeerBan),
    ForgetBan {
        peer: PeerId,
    },
    /// Remove artifacts that nothing needs any more.
    Remove {
        artifacts: Vec<Digest>,
    },
    /// Remember that an operator asked for an artifact.
    Pin {
        artifact: Digest,
        /// How long it stays.
        until: UtcTime,
    },
    /// An artifact does not stay any more for having been asked for.
    Unpin {
        artifact: Digest,
    },
    /// Remove small files that nothing names any more, but for the last of them.
    PruneSmallFiles {
        /// Those that stay.
        named: BTreeSet<Digest>,
    },
    /// In place of what was kept before.
    SaveMembership(MembershipRecord),
    /// Keep that it is the turn of a machine to install, or is not any more. Answered by [`super::Input::TurnSaved`] when it is
    /// on disk.
    SaveTurn {
        peer: PeerId,
        turn: Option<TurnRecord>,
        /// Grows with every change.
        number: u64,
    },
    SaveDevice(DeviceKey, DeviceRecord),
    ForgetDevice(DeviceKey),
    /// Keep what is known of nodes.
    SaveNodes {
        /// New or changed.
        kept: Vec<(PeerId, NodeRecord)>,
        /// Not remembered any more.
        forgotten: Vec<PeerId>,
    },
}

/// What a node keeps of who belongs to the repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MembershipRecord {
    /// Its own grant.
    pub grant: Option<Signed>,
    /// All that was shut out.
    pub revoked: Vec<Signed>,
    /// At a seed: which machine has used each ticket for one.
    pub used: BTreeMap<u64, PeerId>,
}

impl From<StoreEffect> for Effect {
    fn from(effect: StoreEffect) -> Self {
        Self::Store(effect)
    }
}

impl From<SwarmEffect> for Effect {
    fn from(effect: SwarmEffect) -> Self {
        Self::Swarm(effect)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerBan {
    #[serde(rename = "peer_id")]
    pub peer: PeerId,
    /// What the peer did, such as "sent a wrong piece".
    pub reason: String,
    pub banned_at: UtcTime,
    /// When it may come back.
    #[serde(rename = "until")]
    pub ends_at: UtcTime,
    /// How often it was banned, this time included.
    pub offences: u32,
}

/// What must be on disk before the set that taught it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnedFacts {
    /// Releases seen for the first time: target path, SHA-256 of the signed entry.
    pub targets: Vec<(String, Digest)>,
    /// Floors that are new or higher.
    pub floors: Vec<(Product, SecurityFloor)>,
    /// When the newest believable head was signed.
    pub signed_at: Option<UtcTime>,
}

impl LearnedFacts {
    /// Whether there is nothing to keep.
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.floors.is_empty() && self.signed_at.is_none()
    }
}

/// A security floor and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityFloor {
    /// No version below may be installed.
    pub version: Version,
    /// The root under whose targets key it was signed. Once a later root takes that key away, the
    /// floor no longer holds: that is how a floor is lowered on purpose, and no online key can do it.
    pub root_version: u64,
}
