//! Everything that can happen to a node, as data.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::{Member, Signed};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::BlockRange;

use super::{
    DeviceInput, DeviceKey, DeviceRecord, InstallResponse, LiveSettings, NodeRecord, OperatorCommand, PushInput,
    StepFailure, SwarmInput, TurnRecord,
};

/// Milliseconds between two looks at the clocks after which this process or the machine must have slept. Also how far the two
/// clocks may drift apart before one of them must have been set.
const MAX_GAP_MS: u64 = 60_000;

/// The time of an input, brought by the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Wall clock, for what signed metadata states.
    pub wall: UtcTime,
    /// Monotonic milliseconds since some fixed instant, for deadlines and rates.
    pub mono_ms: u64,
}

impl Now {
    /// Whether nothing but time has passed since `before`: the machine did not sleep, and nobody set its clock.
    pub(crate) fn follows(self, before: Self) -> bool {
        let passed_ms = self.mono_ms.saturating_sub(before.mono_ms);
        passed_ms <= MAX_GAP_MS && self.lead_ms(before).unsigned_abs() <= MAX_GAP_MS
    }

    /// Whether the machine slept since `before`. Then its monotonic clock stood still. While this process waits for a slow
    /// disk, both clocks go on, and so do its sessions.
    pub(crate) fn has_slept(self, before: Self) -> bool {
        u64::try_from(self.lead_ms(before)).is_ok_and(|lead_ms| lead_ms > MAX_GAP_MS)
    }

    /// Milliseconds that have passed since `before` by the wall clock, and not by the monotonic one.
    fn lead_ms(self, before: Self) -> i64 {
        let by_mono_ms = i64::try_from(self.mono_ms.saturating_sub(before.mono_ms)).unwrap_or(i64::MAX);
        self.wall.seconds_since(before.wall).saturating_mul(1_000).saturating_sub(by_mono_ms)
    }
}

/// What an earlier run of the node left, beside what [`crate::RestoredState`] needs.
#[derive(Debug, Clone, Default)]
pub struct SavedState {
    /// The nodes of the fleet.
    pub nodes: Vec<(PeerId, NodeRecord)>,
    /// The machines whose turn it is to install.
    pub turns: BTreeMap<PeerId, TurnRecord>,
    /// Devices that take their updates from this node.
    pub devices: Vec<(DeviceKey, DeviceRecord)>,
    /// Artifacts that an operator asked for, and until when each stays.
    pub pins: Vec<(Digest, UtcTime)>,
    /// Artifacts that the store cannot open because their manifests are damaged, and their bytes.
    pub damaged: Vec<(Digest, u64)>,
    /// The data directory is a restored copy: newer metadata may have been signed since the copy was made.
    pub is_copy: bool,
}

/// Anything that can happen to a node.
#[derive(Debug, Clone)]
pub enum Input {
    Tick,
    /// An operator asks for something.
    Operator(OperatorCommand),
    /// Other settings hold from now on.
    Configure(Box<LiveSettings>),
    /// What an earlier run of the node left. Given once, right after the start.
    Restore(Box<SavedState>),
    /// The node stops: everything that is not saved yet is to be saved.
    Stopping,
    /// The HTTP server sent this many bytes that count against the upload limit.
    SentOverHttp(u64),
    /// A device that takes its updates from this node did something.
    Device(DeviceInput),
    /// News from the network shell.
    Swarm(SwarmInput),
    /// This seed published: a new head of its own, and every file that it names and is new.
    Published {
        head: Vec<u8>,
        /// Files by name, as a peer would have answered.
        files: Vec<(MetaFile, Vec<u8>)>,
    },
    /// The store opened an artifact, or could not.
    ArtifactOpened {
        manifest: Arc<Manifest>,
        /// The pieces that are there and verified; an error is for people.
        result: Result<Bitmap, String>,
    },
    /// The disk of the store lacks so many bytes for something that is wanted.
    NoSpace {
        bytes: u64,
    },
    /// An artifact was packed here. It stays for a while, even if no metadata names it.
    ArtifactPacked(Digest),
    /// The store holds all of an artifact that was packed here: it can be served.
    ArtifactAdded(Arc<Manifest>),
    /// A stored artifact was found to be changed.
    ArtifactSuspect {
        artifact: Digest,
        reason: String,
    },
    /// The store looked again at what it holds of an artifact that proved damaged.
    ArtifactChecked {
        artifact: Digest,
        /// Pieces that were there and are not any more.
        lost: Vec<u32>,
    },
    /// The store made an artifact with a patch: [`super::StoreEffect::Patch`].
    Patched {
        artifact: Digest,
        /// Its piece list. A fault of the environment is missing disk space.
        result: Result<Arc<Manifest>, StepFailure>,
    },
    /// A web seed did not deliver a block. One that it delivered is a [`SwarmInput::BlockArrived`] like any other.
    WebSeedFailed {
        /// By which id it was asked.
        seed: PeerId,
        artifact: Digest,
        block: BlockRange,
        reason: String,
    },
    /// The router forwards a port to this node: the multiaddress at which others reach it, or why there is none.
    PortForwarded(Result<String, String>),
    /// A seed let this node in over HTTP, or is this node: its new grant.
    Granted(Signed),
    /// The HTTP server of this seed let a machine in. Answered by [`super::Effect::Grant`] if it gets a new grant. One that is
    /// new and gets none must go after all.
    Joined {
        peer: PeerId,
        /// From where it came.
        address: String,
        member: Member,
    },
    /// An operator shuts machines or tickets out, here: [entries](updraft_protocol::members::Revocation) that were just
    /// signed.
    Revoked(Vec<Signed>),
    /// It is on disk whose turn it is, as of the change with this number.
    TurnSaved(u64),
    /// Something that a push waited for.
    Push(PushInput),
    /// The installer shell took a step.
    Install {
        directory: String,
        response: InstallResponse,
    },
}
