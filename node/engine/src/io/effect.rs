//! Everything a node can decide to do, as data. The shells apply these effects.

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

/// An item to write to disk. Items are saved in order; a crash between any two does no harm.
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
        /// The digest under which the target is stored.
        sha256: Digest,
        /// Exact bytes.
        bytes: Vec<u8>,
    },
    /// Facts that the following metadata establishes permanently.
    Memory(LearnedFacts),
    /// Marks this directory as the original rather than a restored copy: it holds the newest signed metadata.
    Original,
}

/// Anything a node decides to do.
#[derive(Debug, Clone)]
pub enum Effect {
    /// For the network shell.
    Swarm(SwarmEffect),
    /// For the thread that writes files and the database.
    Store(StoreEffect),
    /// Respond to a metadata request with a file from the store.
    RespondFromStore {
        /// From [`super::SwarmInput::MetaRequested`].
        channel: u64,
        file: MetaFile,
    },
    /// Write the install journal before anything that follows.
    Journal(Box<JournalEntry>),
    /// For the installer shell.
    Install { directory: String, effect: InstallEffect },
    /// Resolve the install directory and state of a product assigned to this machine. `Engine::on_subscribed` takes the
    /// response.
    Subscribe { product: Product, channel: Channel },
    /// Save a change of a hold before any following effect begins.
    Hold(HoldChange),
    /// For a pushed release.
    Push(PushEffect),
    /// Halt a rollout by signing a pause, unless the channel points to another version by now.
    Halt {
        product: Product,
        channel: Channel,
        /// The version that failed.
        version: Version,
        /// The public reason.
        reason: String,
    },
    /// Sign the head again before it gets stale. Only on a seed.
    Resign,
    /// Sign a grant and send it to the machine. This seed's own grant is returned as [`super::Input::Granted`].
    Grant { peer: PeerId, grant: Grant },
    /// Restart with a new identity, because another running machine has this node's key.
    RenewIdentity,
    /// Raise an alarm about another seed with the same keys, unless that seed is the leader by now. `head` is the
    /// version that it signed.
    DuplicateSeed { alarm: NodeEvent, head: Option<u64> },
    /// A command of the operator is refused. The only effect of that command.
    Refused(CommandRefusal),
    /// Emit an event to the operator.
    Event(NodeEvent),
}

/// A write or a removal on disk. These effects are applied in order.
#[derive(Debug, Clone)]
pub enum StoreEffect {
    /// Save these items, in order.
    Save(Vec<SaveItem>),
    /// Open or create an artifact in the store. The response is `ArtifactOpened`.
    Open {
        manifest: Arc<Manifest>,
    },
    /// Check the stored pieces of an artifact after a read error. The response is `ArtifactChecked` if pieces are lost.
    Check {
        artifact: Digest,
        /// The pieces that count as held.
        have: Bitmap,
        /// Hash all of them, too.
        hash: bool,
    },
    /// Reconstruct the artifact of a release from a patch. The response is `Patched`.
    Patch {
        step: PatchStep,
        /// The install directory of the release, and the name of its tree below `releases/`, which may not exist yet.
        tree: Option<(String, String)>,
    },
    /// Save the addresses at which a peer was reached.
    SavePeer {
        peer: PeerId,
        /// Dialable addresses.
        addresses: Vec<String>,
        /// The peers connected now, which must not be evicted for this one.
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
    /// Record that an operator requested an artifact.
    Pin {
        artifact: Digest,
        /// Expiry of the pin.
        until: UtcTime,
    },
    /// Remove the pin of an artifact.
    Unpin {
        artifact: Digest,
    },
    /// Remove small files that no metadata names any more, except the most recent of them.
    PruneSmallFiles {
        /// The files that metadata still names.
        named: BTreeSet<Digest>,
    },
    /// Replace the stored membership record.
    SaveMembership(MembershipRecord),
    /// Save or delete the turn of a machine. The response is [`super::Input::TurnSaved`], once the change is on disk.
    SaveTurn {
        peer: PeerId,
        turn: Option<TurnRecord>,
        /// Sequence number of the change.
        number: u64,
    },
    SaveDevice(DeviceKey, DeviceRecord),
    ForgetDevice(DeviceKey),
    /// Save and delete node records.
    SaveNodes {
        /// New or changed records.
        kept: Vec<(PeerId, NodeRecord)>,
        /// Nodes whose records are deleted.
        forgotten: Vec<PeerId>,
    },
}

/// A node's stored state of membership in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MembershipRecord {
    /// The node's own grant.
    pub grant: Option<Signed>,
    /// All revocations.
    pub revoked: Vec<Signed>,
    /// On a seed: the machine that has used each single-use ticket.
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
    /// The offence, such as "sent a wrong piece".
    pub reason: String,
    pub banned_at: UtcTime,
    /// End of the ban.
    #[serde(rename = "until")]
    pub ends_at: UtcTime,
    /// Number of bans of this peer, including this one.
    pub offences: u32,
}

/// Facts from new metadata that must reach the disk before the metadata itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnedFacts {
    /// Releases seen for the first time: target path, SHA-256 of the signed entry.
    pub targets: Vec<(String, Digest)>,
    /// Floors that are new or higher.
    pub floors: Vec<(Product, SecurityFloor)>,
    /// Signing time of the newest head with a plausible date.
    pub signed_at: Option<UtcTime>,
}

impl LearnedFacts {
    /// Whether there is nothing to save.
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.floors.is_empty() && self.signed_at.is_none()
    }
}

/// A security floor and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityFloor {
    /// No version below may be installed.
    pub version: Version,
    /// The root under whose targets key the floor was signed. The floor lapses once a later root removes that key. That
    /// is how a floor is lowered on purpose, and no online key can do it.
    pub root_version: u64,
}
