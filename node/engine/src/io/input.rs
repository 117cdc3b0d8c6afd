//! Everything that can happen to a node, as data.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::{MachineOverrides, Member, Signed};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::BlockRange;

use super::{
    DeviceInput, DeviceKey, DeviceRecord, InstallResponse, LiveSettings, NodeRecord, OperatorCommand, PushInput,
    StepFailure, SwarmInput, TicketRecord, TurnRecord,
};

/// Longest gap between two clock readings, and largest drift between the wall clock and the monotonic clock, that count
/// as normal. A longer gap means that the process or the machine was suspended. A larger drift means that a clock was
/// set.
const MAX_GAP_MS: u64 = 60_000;

/// The time of an input, supplied by the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Wall clock, for the times in signed metadata.
    pub wall: UtcTime,
    /// Monotonic milliseconds since some fixed instant, for deadlines and rates.
    pub mono_ms: u64,
}

impl Now {
    /// The reading of both clocks after `ms` more milliseconds.
    pub(crate) fn plus_ms(self, ms: u64) -> Self {
        let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
        Self { wall: self.wall.plus_seconds(seconds), mono_ms: self.mono_ms.saturating_add(ms) }
    }

    /// The wall clock at the monotonic time `at_ms`, rounded up; the present if that time has passed.
    pub(crate) fn wall_at(self, at_ms: u64) -> UtcTime {
        self.wall.plus_seconds(i64::try_from(at_ms.saturating_sub(self.mono_ms).div_ceil(1_000)).unwrap_or(i64::MAX))
    }

    /// Whether time has passed continuously since `before`: the machine was not suspended, and its clock was not set.
    pub(crate) fn is_continuous(self, before: Self) -> bool {
        let passed_ms = self.mono_ms.saturating_sub(before.mono_ms);
        passed_ms <= MAX_GAP_MS && self.lead_ms(before).unsigned_abs() <= MAX_GAP_MS
    }

    /// Whether the machine was suspended since `before`: the wall clock ran on while the monotonic clock stood still.
    /// False after a mere wait for a slow disk, during which both clocks run and the node's sessions stay open.
    pub(crate) fn has_slept(self, before: Self) -> bool {
        u64::try_from(self.lead_ms(before)).is_ok_and(|lead_ms| lead_ms > MAX_GAP_MS)
    }

    /// Milliseconds by which the wall clock has advanced more than the monotonic clock since `before`.
    fn lead_ms(self, before: Self) -> i64 {
        let by_mono_ms = i64::try_from(self.mono_ms.saturating_sub(before.mono_ms)).unwrap_or(i64::MAX);
        self.wall.seconds_since(before.wall).saturating_mul(1_000).saturating_sub(by_mono_ms)
    }
}

/// The part of a node's saved state that is not in [`crate::RestoredState`].
#[derive(Debug, Clone, Default)]
pub struct SavedState {
    /// A seed's records of the nodes of its fleet.
    pub nodes: Vec<(PeerId, NodeRecord)>,
    /// A seed's register of tickets and tokens.
    pub tickets: Vec<TicketRecord>,
    /// A seed's overrides for its machines.
    pub overrides: Vec<(PeerId, MachineOverrides)>,
    /// The machines whose turn it is to install.
    pub turns: BTreeMap<PeerId, TurnRecord>,
    /// Devices that take their updates from this node.
    pub devices: Vec<(DeviceKey, DeviceRecord)>,
    /// Artifacts that an operator requested, each with the expiry of its pin.
    pub pins: Vec<(Digest, UtcTime)>,
    /// Artifacts that the store cannot open because their manifests are damaged, each with its size in bytes.
    pub damaged: Vec<(Digest, u64)>,
    /// Whether the data directory is a restored copy. If so, newer metadata may have been signed since the copy was
    /// made.
    pub is_copy: bool,
}

/// The state of a seed's lease on its bucket. A seed without a bucket always holds its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseStatus {
    Held,
    /// The bucket does not respond, for this reason.
    Unreachable(String),
    /// The bucket refuses requests, for this reason.
    Refused(String),
    /// The bucket lost its backup, so metadata may have been signed that this seed lacks.
    Unconfirmed,
    /// Another seed has taken over.
    Lost,
}

/// Anything that can happen to a node.
#[derive(Debug, Clone)]
pub enum Input {
    Tick,
    /// A command of an operator.
    Operator(OperatorCommand),
    /// The settings have changed.
    Configure(Box<LiveSettings>),
    /// The state that an earlier run saved. Sent once, right after the start.
    Restore(Box<SavedState>),
    /// The node is shutting down, so all unsaved state must be saved.
    Stopping,
    /// The HTTP server sent this many bytes that count against the upload limit.
    SentOverHttp(u64),
    /// A poll or a report of a device that takes its updates from this node.
    Device(DeviceInput),
    /// An event from the network layer.
    Swarm(SwarmInput),
    /// This seed has signed new metadata. Holds the new head, and every new file that the head refers to.
    Published {
        head: Vec<u8>,
        /// The new metadata files, each with the bytes that a peer would serve for it.
        files: Vec<(MetaFile, Vec<u8>)>,
    },
    /// The store opened an artifact, or could not.
    ArtifactOpened {
        manifest: Arc<Manifest>,
        /// The verified pieces in the store, or an error message.
        result: Result<Bitmap, String>,
    },
    /// The store needs `bytes` more free disk space for a wanted artifact.
    NoSpace {
        bytes: u64,
    },
    /// An artifact was packed on this node. The node retains it for a while, even if no metadata lists it.
    ArtifactPacked(Digest),
    /// An artifact that was packed on this node is now completely in the store, and can be served.
    ArtifactAdded(Arc<Manifest>),
    /// A stored artifact was found to be modified on disk.
    ArtifactSuspect {
        artifact: Digest,
        reason: String,
    },
    /// The store has checked an artifact, and found that pieces are lost.
    ArtifactChecked {
        artifact: Digest,
        /// Pieces that the store no longer has.
        lost: Vec<u32>,
    },
    /// The response to [`super::StoreEffect::Patch`].
    Patched {
        artifact: Digest,
        /// The manifest of the reconstructed artifact, or the failure. The cause `FailureCause::Environment` means a
        /// lack of disk space.
        result: Result<Arc<Manifest>, StepFailure>,
    },
    /// A web seed did not deliver a block. A delivered block is a [`SwarmInput::BlockArrived`] like any other.
    WebSeedFailed {
        /// The synthetic peer id of the web seed.
        seed: PeerId,
        artifact: Digest,
        block: BlockRange,
        reason: String,
    },
    /// The result of requesting a port mapping from the router: this node's external multiaddress, or the reason why
    /// the request failed.
    PortForwarded(Result<String, String>),
    /// Whether the machine's network is metered now. While it is, the node uploads nothing to peers.
    Metered(bool),
    /// This node's new grant, from a seed that enrolled it over HTTP, or from itself if it is the seed.
    Granted(Signed),
    /// This seed's HTTP server has admitted a machine. The engine responds with [`super::Effect::Grant`] if the machine
    /// gets a new grant. A new machine that gets no grant is rejected after all.
    Joined {
        peer: PeerId,
        /// The remote address of the request.
        address: String,
        member: Member,
    },
    /// An operator has revoked machines or tickets on this node. Holds the newly signed
    /// [entries](updraft_protocol::members::Revocation).
    Revoked(Vec<Signed>),
    /// The response to [`super::Effect::SignBrake`].
    BrakeSigned(Signed),
    /// The `StoreEffect::SaveTurn` with this sequence number has reached the disk.
    TurnSaved(u64),
    /// The state of this seed's lease has changed.
    Lease(LeaseStatus),
    /// The result of a step that a push waited for.
    Push(PushInput),
    /// The installer has finished an install step in `directory`.
    Install {
        directory: String,
        response: InstallResponse,
    },
}
