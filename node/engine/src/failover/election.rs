//! Acquiring the lease: a seed either was the leader already, or takes over.

use super::{BackupPosition, BackupStamp, SetVersions, StoredBackup, heartbeat_interval_ms};
use crate::io::Now;

/// The condition under which a seed takes the lease from another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeoverPolicy {
    Never,
    /// Take over once the bucket has not changed for this long.
    Standby {
        timeout_ms: u64,
    },
    /// The operator has ordered the takeover.
    Forced,
}

/// The state of a seed's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryState {
    /// The runs whose backups were made from this directory.
    pub runs: Vec<u64>,
    pub versions: SetVersions,
    /// The position of the last backup that was made from this directory or restored into it; `None` if the directory
    /// is new to the bucket.
    pub position: Option<BackupPosition>,
}

/// The change that brings a data directory up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryUpdate<B> {
    Keep,
    /// Save the metadata set of the directory's own backup. The seed may have been killed before it saved the set.
    SaveSet(B),
    /// Restore the backup of another seed.
    Restore(B),
}

/// An attempt to become the leader. The seed applies `update`, saves `directory`, and then writes a backup with `stamp`
/// if the bucket's backup still has the `ETag` `expected`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseClaim<B> {
    pub update: DirectoryUpdate<B>,
    pub directory: DirectoryState,
    pub stamp: BackupStamp,
    /// `None` if the bucket must have no backup.
    pub expected: Option<String>,
}

/// The next step of a seed that is not the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ElectionStep<B> {
    /// Read the backup again at this monotonic time.
    ReadAt(u64),
    /// If the claim is written, the seed is the leader. Otherwise it reads the backup again.
    Claim(LeaseClaim<B>),
    /// The writer of this backup is the leader, and the policy forbids a takeover.
    Yield(B),
    /// Neither the directory nor the bucket has a repository.
    NoRepository,
}

/// The election, as one run of a seed sees it. The seed begins by reading the backup. `B` is the contents of a backup.
#[derive(Debug)]
pub struct LeaderElection<B> {
    run: u64,
    policy: TakeoverPolicy,
    /// `None` if the seed has no repository yet.
    directory: Option<DirectoryState>,
    /// The newest backup that was read. A standby takes over from this copy if the bucket loses it.
    newest: Option<StoredBackup<B>>,
    /// The `ETag` that all reads since a monotonic time have returned; the `ETag` is `None` if they found no backup.
    unchanged: Option<(Option<String>, u64)>,
}

impl<B: Clone> LeaderElection<B> {
    pub fn new(run: u64, policy: TakeoverPolicy, directory: Option<DirectoryState>) -> Self {
        Self { run, policy, directory, newest: None, unchanged: None }
    }

    /// Records that the update and the directory state of a claim are on disk.
    pub fn on_directory_saved(&mut self, directory: DirectoryState) {
        self.directory = Some(directory);
    }

    /// Handles a request that failed. Returns the time of the next read; `None` if the seed gives up.
    pub fn on_failure(&mut self, now: Now) -> Option<u64> {
        // Either seed may be the one that is cut off, so the wait starts again.
        self.unchanged = None;
        self.next_poll_ms(now)
    }

    fn next_poll_ms(&self, now: Now) -> Option<u64> {
        let TakeoverPolicy::Standby { timeout_ms } = self.policy else { return None };
        Some(now.mono_ms + heartbeat_interval_ms(Some(timeout_ms)))
    }

    /// Handles the result of a read; `found` is `None` if the bucket has no backup.
    pub fn on_read(&mut self, found: Option<StoredBackup<B>>, now: Now) -> ElectionStep<B> {
        let expected = found.as_ref().map(|found| found.etag.clone());
        self.unchanged.take_if(|(etag, _)| *etag != expected);
        let since_ms = self.unchanged.get_or_insert((expected.clone(), now.mono_ms)).1;
        let found = found.filter(|found| !self.is_outdated(&found.stamp));
        let is_new_bucket = self.directory.as_ref().is_none_or(|directory| directory.position.is_none());
        let has_gap = found.is_none() && (expected.is_some() || self.newest.is_some() || !is_new_bucket);
        let is_foreign = found.as_ref().is_some_and(|found| !self.is_own(&found.stamp));
        self.newest = found.or(self.newest.take());
        let claim = self.claim(expected, has_gap, now);
        let is_own = self.newest.as_ref().is_some_and(|newest| !has_gap && self.is_own(&newest.stamp));
        let may_claim = match self.policy {
            TakeoverPolicy::Never => !is_foreign,
            TakeoverPolicy::Standby { timeout_ms } => is_own || now.mono_ms.saturating_sub(since_ms) >= timeout_ms,
            TakeoverPolicy::Forced => true,
        };
        let claim = if may_claim { claim } else { None };
        match (claim, self.next_poll_ms(now), &self.newest) {
            (Some(claim), ..) => ElectionStep::Claim(claim),
            (None, Some(at_ms), _) => ElectionStep::ReadAt(at_ms),
            (None, None, Some(newest)) => ElectionStep::Yield(newest.contents.clone()),
            (None, None, None) => ElectionStep::NoRepository,
        }
    }

    fn is_own(&self, stamp: &BackupStamp) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.runs.contains(&stamp.run))
    }

    /// Whether this seed knows a newer state than that of the backup.
    fn is_outdated(&self, stamp: &BackupStamp) -> bool {
        let is_behind_directory = self.directory.as_ref().is_some_and(|directory| {
            // The directory may have signed without the bucket since its own last backup.
            let versions = if self.is_own(stamp) { stamp.versions } else { directory.versions };
            stamp.is_older_than(versions, directory.position)
        });
        let newest = self.newest.as_ref().map(|newest| newest.stamp);
        is_behind_directory || newest.is_some_and(|newest| stamp.is_older_than(newest.versions, newest.position))
    }

    /// Builds a claim on the newest state that this seed knows; `None` if it knows none.
    fn claim(&self, expected: Option<String>, has_gap: bool, now: Now) -> Option<LeaseClaim<B>> {
        let base = self.newest.as_ref().filter(|newest| !self.is_outdated(&newest.stamp));
        let mut directory = self.directory.clone().or_else(|| base.map(|_| DirectoryState::default()))?;
        let update = match base {
            Some(base) if !self.is_own(&base.stamp) => DirectoryUpdate::Restore(base.contents.clone()),
            Some(base) if base.stamp.versions >= directory.versions => DirectoryUpdate::SaveSet(base.contents.clone()),
            _ => DirectoryUpdate::Keep,
        };
        let base = base.map(|base| base.stamp);
        // The bucket keeps the earlier run's backup if this seed is killed before its claim is written.
        directory.runs.retain(|run| *run != self.run && base.is_some_and(|base| base.run == *run));
        directory.runs.push(self.run);
        let is_new_leader = matches!(update, DirectoryUpdate::Restore(_)) || directory.position.is_none();
        if let Some(base) = base {
            directory.versions = directory.versions.max(base.versions);
            directory.position = Some(base.position.or(directory.position).unwrap_or_default());
        }
        // After a gap the term stays, so that a live leader with a later term wins the lease back.
        let last = directory.position.unwrap_or_default();
        let position = if is_new_leader && !has_gap { last.next_term(now) } else { last.next() };
        let is_unconfirmed = has_gap || base.is_some_and(|base| base.is_unconfirmed);
        let stamp =
            BackupStamp { run: self.run, versions: directory.versions, position: Some(position), is_unconfirmed };
        Some(LeaseClaim { update, directory, stamp, expected })
    }
}
