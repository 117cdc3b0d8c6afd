//! Leader election, lease and fencing between seeds that share a bucket.
//!
//! The bucket holds one backup of the leader, and the backup is the lease: the seed that replaced it last is the
//! leader. A conditional write lets a seed replace the backup only if no other seed has done so since. A signed
//! metadata set is committed by a backup, and the leader announces it only then. So two seeds never publish conflicting
//! metadata, whatever their clocks and networks do.
//!
//! ```text
//! LeaderElection ── its claim is written ──▶ BucketLease ── another seed wrote ──▶ LeaderElection
//! ```
//!
//! Somebody may delete the backup, or put an old one back. Each backup has a [`BackupPosition`], so a seed that has
//! seen a newer one notices the **gap**, and writes its own state again. Unless it held the lease all the time, it
//! cannot know what was signed meanwhile. Its backups are then **unconfirmed**: no seed signs on top of them until the
//! machines or the operator have confirmed the metadata, as after a restore.
//!
//! Both state machines take the time and the bucket's responses, and return the next request. A seed has at most one
//! request open. The contents of backups and of metadata sets are opaque here.

use serde::{Deserialize, Serialize};

pub use self::election::{DirectoryState, DirectoryUpdate, ElectionStep, LeaderElection, LeaseClaim, TakeoverPolicy};
pub use self::heartbeats::{HeartbeatMonitor, SILENCE_TIMEOUT_MS, SeedHeartbeat, SilenceAction, WatchedSeed};
pub use self::lease::{BucketFailure, BucketLease, LeaseError, LeaseStep};
use crate::io::Now;

mod election;
mod heartbeats;
mod lease;

/// Minimum time without a heartbeat after which a standby may take over, so that a restart of the leader does not cause
/// a failover.
pub const MIN_TAKEOVER_TIMEOUT_MS: u64 = 60_000;
/// Longest interval between two backups of the leader, and between two polls of a standby.
const HEARTBEAT_INTERVAL_MS: u64 = 15_000;

/// The interval between two backups or polls of a seed whose standby takes over after `takeover_timeout_ms`.
pub fn heartbeat_interval_ms(takeover_timeout_ms: Option<u64>) -> u64 {
    takeover_timeout_ms.map_or(HEARTBEAT_INTERVAL_MS, |timeout_ms| (timeout_ms / 4).min(HEARTBEAT_INTERVAL_MS))
}

/// The root version and the timestamp version of a metadata set. Higher means newer.
pub type SetVersions = (u64, u64);

/// The position of a backup among all backups of a repository. Higher means newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupPosition {
    /// Rises when a seed takes over, and when it confirms its metadata after a gap.
    pub term: u64,
    /// Rises with every write.
    pub serial: u64,
}

impl BackupPosition {
    fn next(self) -> Self {
        Self { serial: self.serial.saturating_add(1), ..self }
    }

    /// The first position of a new term. The wall clock lifts it above terms that this seed has not seen, such as those
    /// before a gap, or before a leader that wrote no positions.
    fn next_term(self, now: Now) -> Self {
        Self { term: self.term.saturating_add(1).max(u64::try_from(now.wall.unix()).unwrap_or(0)), serial: 0 }
    }
}

/// The facts about a backup that elections and leases depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupStamp {
    /// The random number that identifies the writer's run.
    pub run: u64,
    /// The versions of the metadata set in the backup.
    pub versions: SetVersions,
    /// `None` if the writer's version of Updraft records no positions.
    pub position: Option<BackupPosition>,
    /// Whether metadata may have been signed that the backup lacks.
    pub is_unconfirmed: bool,
}

impl BackupStamp {
    /// Whether the backup is older than a state with these `versions` at this `position`.
    fn is_older_than(&self, versions: SetVersions, position: Option<BackupPosition>) -> bool {
        let is_earlier = self.position.zip(position).is_some_and(|(own, other)| own < other);
        self.versions < versions || (self.versions == versions && is_earlier)
    }
}

/// A backup as it was read from the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup<B> {
    pub etag: String,
    pub stamp: BackupStamp,
    pub contents: B,
}
