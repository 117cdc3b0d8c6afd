//! Everything a node can decide to do, as data. The shells apply these effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::PublicKey;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::{
    AccessHashes, ChannelBrake, Grant, MachineOverrides, Revocation, Signed, TicketClaims,
};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::{
    CommandRefusal, DeviceKey, DeviceRecord, HoldChange, InstallEffect, JournalEntry, NodeEvent, NodeRecord, PatchStep,
    PushEffect, RolloutProgress, SwarmEffect, TicketRecord, TurnRecord,
};

/// An item to write to disk. Items are saved in order; a crash between any two does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SaveItem {
    /// A TUF metadata file, saved under its file name.
    Metadata {
        /// File name, for example `7.snapshot.json`.
        name: String,
        /// The contents of the file, byte for byte as signed.
        bytes: Vec<u8>,
    },
    /// A small TUF target, such as a channel policy, saved under its digest.
    Target {
        /// The digest under which the target is stored.
        sha256: Digest,
        /// The contents of the target file.
        bytes: Vec<u8>,
    },
    /// Facts to remember permanently, taken from the metadata that is saved after this item.
    Memory(LearnedFacts),
    /// A mark that the data directory is the original and not a restored copy, so it holds the newest signed metadata.
    Original,
}

/// An action that the engine has decided on, and that the runtime carries out.
#[derive(Debug, Clone)]
pub enum Effect {
    /// An instruction for the network layer.
    Swarm(SwarmEffect),
    /// An instruction for the thread that writes files and the database.
    Store(StoreEffect),
    /// Respond to a metadata request with a file from the store.
    RespondFromStore {
        /// Identifies the stream to respond on, as given in [`super::SwarmInput::MetaRequested`].
        channel: u64,
        file: MetaFile,
    },
    /// Write this entry to the install journal before any following effect is applied.
    Journal(Box<JournalEntry>),
    /// Run one install step in the install directory `directory`.
    Install { directory: String, effect: InstallEffect },
    /// Look up the install directory and state of a product that is assigned to this machine. The runtime passes the
    /// result to `Engine::on_subscribed`.
    Subscribe { product: Product, channel: Channel },
    /// Save a change of a hold before any following effect begins.
    Hold(HoldChange),
    /// A step that the runtime takes for a release that is pushed to this seed.
    Push(PushEffect),
    /// Sign the progress of a channel's rollouts. Only on a seed.
    Progress { product: Product, channel: Channel, progress: Box<RolloutProgress> },
    /// Sign a brake with a key of the role `members`. Only on a seed.
    SignBrake(Box<ChannelBrake>),
    /// Sign these revocation notices with the current key, and respond with `Input::Revoked`.
    SignRevocations(Vec<Revocation>),
    /// Sign the head again before it gets stale. Only on a seed.
    Resign,
    /// Sign a grant and send it to the machine `peer`. A grant for this seed itself comes back as
    /// [`super::Input::Granted`].
    Grant { peer: PeerId, grant: Grant },
    /// Restart with a new identity, because another running machine has this node's key.
    RenewIdentity,
    /// Raise an alarm about another seed with the same keys, unless that seed is the leader by now. `head` is the
    /// version of the head that the other seed signed, if any.
    DuplicateSeed { alarm: NodeEvent, head: Option<u64> },
    /// Report that an operator's command is refused. Such a command has no other effect.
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
        /// The pieces that the engine believes to be in the store.
        have: Bitmap,
        /// Whether the store must also verify the hash of every such piece.
        hash: bool,
    },
    /// Reconstruct the artifact of a release from a chain of patches. The response is `Patched`.
    Patch {
        step: PatchStep,
        /// An install directory that has the tree of the release, or that of the chain's base.
        directory: Option<String>,
    },
    /// Save the addresses at which a peer was reached.
    SavePeer {
        peer: PeerId,
        /// Multiaddresses at which the peer can be dialled.
        addresses: Vec<String>,
        /// The peers that are connected now. Their saved records must not be evicted to make space for the new record.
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
    /// Remove the small files (channel policies and release notes) that no metadata lists any more, except the most
    /// recent such files.
    PruneSmallFiles {
        /// Digests of the small files that metadata still lists.
        named: BTreeSet<Digest>,
    },
    /// Replace the stored membership record.
    SaveMembership(MembershipRecord),
    /// Save or delete the turn of a machine. The response is [`super::Input::TurnSaved`], once the change is on disk.
    SaveTurn {
        peer: PeerId,
        turn: Option<TurnRecord>,
        /// Sequence number of the change, which `Input::TurnSaved` returns.
        number: u64,
    },
    SaveTickets(Vec<TicketRecord>),
    /// Save a seed's overrides for these machines. They are deleted with the machines' records.
    SaveOverrides(Vec<(PeerId, MachineOverrides)>),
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
    /// This node's own grant; `None` if it has no grant.
    pub grant: Option<Signed>,
    /// All signed revocations of machines and tickets that this node knows.
    pub revoked: Vec<Signed>,
    /// On a seed: the ids of the used single-use tickets, each with the machine that used it.
    pub used: BTreeMap<u64, PeerId>,
    /// The newest signed brake of each channel that has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub brakes: Vec<Signed>,
    /// On a seed: the ids of the notices that it has not issued itself.
    #[serde(default)]
    pub unconfirmed: AccessHashes,
    /// On a seed: the machines that it had enrolled and that are revoked, so that an undo brings them back.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked_machines: BTreeMap<PeerId, RevokedMachineRecord>,
    /// On a seed: Ed25519 keys that were replaced while it was alone. Its peers may still have notices of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired_keys: Vec<[u8; 32]>,
    /// On a seed: the last keys of the role `members` that were replaced, and the number of all rotations.
    #[serde(default)]
    pub former_keys: Vec<PublicKey>,
    #[serde(default)]
    pub key_generation: u32,
    /// On a seed that was recovered: its grants by those keys.
    #[serde(default)]
    pub former_grants: Vec<Signed>,
    /// On a seed that was recovered from a copy: `key_generation` at that time, until its machines have responded.
    #[serde(default)]
    pub recovered_generation: Option<u32>,
    /// The overrides that this machine has from its seed.
    #[serde(default)]
    pub overrides: MachineOverrides,
}

/// The part of a machine's record that a seed keeps after a revocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedMachineRecord {
    pub name: Option<Label>,
    pub claims: TicketClaims,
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerBan {
    #[serde(rename = "peer_id")]
    pub peer: PeerId,
    /// The offence, such as "sent a wrong piece".
    pub reason: String,
    pub banned_at: UtcTime,
    /// End of the ban.
    #[serde(rename = "until")]
    pub ends_at: UtcTime,
    /// Number of times that the peer has been banned, including the current ban.
    pub offences: u32,
}

/// Facts from new metadata that must reach the disk before the metadata itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnedFacts {
    /// Releases seen for the first time, each as its target path and the SHA-256 of its signed entry.
    pub targets: Vec<(String, Digest)>,
    /// Security floors that are new, or higher than the remembered ones.
    pub floors: Vec<(Product, SecurityFloor)>,
    /// Signing time of the newest head with a plausible date; `None` if there is no new time to save.
    pub signed_at: Option<UtcTime>,
}

impl LearnedFacts {
    /// Whether there is nothing to save.
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.floors.is_empty() && self.signed_at.is_none()
    }
}

/// A product's security floor, and the version of the root under which it was signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityFloor {
    /// The lowest version of the product that may be installed.
    pub version: Version,
    /// Version of the root whose targets key signed this security floor. The floor lapses once a later root removes
    /// that key. So lowering a floor on purpose takes a new root, which no online key can sign.
    pub root_version: u64,
}

impl Effect {
    /// Whether this requests a health check, which changes nothing by itself.
    pub(crate) fn is_health_check(&self) -> bool {
        matches!(self, Self::Install { effect: InstallEffect::Check { .. }, .. })
    }
}
