//! Keeping the lease: heartbeats, the commit of signed metadata sets, and fencing.

use updraft_protocol::time::UtcTime;

use super::{BackupPosition, BackupStamp, MIN_TAKEOVER_TIMEOUT_MS, SetVersions, StoredBackup};
use crate::io::{LeaseStatus, Now};

/// Backoff after each of a series of writes that did not succeed. The last one repeats.
const RETRY_BACKOFF_MS: [u64; 5] = [0, 500, 2_000, 5_000, 10_000];
/// Maximum number of early backups in one heartbeat interval. Bounds the writes when many machines join in a row.
const MAX_EARLY_BACKUPS: u64 = 5;

/// A request to the bucket that failed, with a message for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketFailure {
    /// The request changed nothing.
    Refused(String),
    /// The request may have been applied, or may still be applied.
    NoResponse(String),
}

/// The reason why a renewal or a commit failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    #[error("{0}")]
    Refused(String),
    #[error("another seed has taken over")]
    Lost,
    #[error("the bucket has lost the backup of this seed, and another seed may have signed meanwhile")]
    Unconfirmed,
}

/// The next step of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseStep<S> {
    /// Write a backup of the current database and of `set`, if the bucket's backup still has the `ETag` `expected`.
    /// With `None`, the bucket must have no backup.
    Write {
        stamp: BackupStamp,
        set: S,
        expected: Option<String>,
        /// Whether the bucket has lost the last backup. It may have lost other files, too.
        is_repair: bool,
    },
    Read,
    /// Poll again at this monotonic time, or after any other call.
    WaitUntil(u64),
    /// Another seed is the leader. This one must stop, and may stand by.
    StepDown,
}

/// A signed metadata set that waits for a backup.
#[derive(Debug)]
struct PendingCommit<S, W> {
    versions: SetVersions,
    set: S,
    waiter: W,
    /// Whether a write with this set may be applied. Only the bucket's contents can decide the commit then.
    is_in_doubt: bool,
}

/// The last write, while its outcome is unknown.
#[derive(Debug)]
struct OpenWrite {
    stamp: BackupStamp,
    sent: Now,
    /// The number of renewals that were waiting when the write was sent.
    renewals: usize,
}

/// The leader's lease. `S` is a signed metadata set, and `W` identifies a caller that waits for a backup.
#[derive(Debug)]
pub struct BucketLease<S, W> {
    heartbeat_ms: u64,
    /// The stamp of the last backup that is known to be written, and the time at which it was sent.
    written: (BackupStamp, Now),
    /// The stamp of the last attempt, with the changes since, and without a pending commit.
    stamp: BackupStamp,
    /// The metadata set that any later leader continues from.
    set: S,
    /// The `ETag` of the bucket's backup; `None` if there is no backup.
    etag: Option<String>,
    commit: Option<PendingCommit<S, W>>,
    renewals: Vec<W>,
    open: Option<OpenWrite>,
    needs_read: bool,
    is_repair: bool,
    /// Number of writes since the last one that succeeded.
    attempts: usize,
    due_ms: u64,
    /// The failure of the bucket, or the loss of the lease; `None` while writes succeed.
    trouble: Option<LeaseStatus>,
    results: Vec<(W, Result<(), LeaseError>)>,
}

impl<S: Clone, W> BucketLease<S, W> {
    /// Begins a lease after the claim with `stamp` and `set`, which was sent at the time `claimed`, has been written.
    pub fn new(stamp: BackupStamp, set: S, etag: String, heartbeat_ms: u64, claimed: Now) -> Self {
        Self {
            heartbeat_ms,
            written: (stamp, claimed),
            stamp,
            set,
            etag: Some(etag),
            commit: None,
            renewals: Vec::new(),
            open: None,
            needs_read: false,
            is_repair: false,
            attempts: 0,
            due_ms: claimed.mono_ms + heartbeat_ms,
            trouble: None,
            results: Vec::new(),
        }
    }

    pub fn status(&self) -> LeaseStatus {
        match &self.trouble {
            Some(LeaseStatus::Lost) => LeaseStatus::Lost,
            _ if self.stamp.is_unconfirmed => LeaseStatus::Unconfirmed,
            trouble => trouble.clone().unwrap_or(LeaseStatus::Held),
        }
    }

    /// The metadata set that was committed last.
    pub fn committed(&self) -> &S {
        &self.set
    }

    /// The position of the last backup that was written. The seed saves it in its directory.
    pub fn position(&self) -> Option<BackupPosition> {
        self.written.0.position
    }

    /// The time of the last backup that was written.
    pub fn written_at(&self) -> UtcTime {
        self.written.1.wall
    }

    /// The interval between two backups.
    pub fn heartbeat_ms(&self) -> u64 {
        self.heartbeat_ms
    }

    /// Whether this run of the seed wrote a backup.
    pub fn is_writer_of(&self, stamp: &BackupStamp) -> bool {
        stamp.run == self.stamp.run
    }

    /// Takes the results of the renewals and commits that have ended.
    pub fn take_results(&mut self) -> Vec<(W, Result<(), LeaseError>)> {
        std::mem::take(&mut self.results)
    }

    /// Requests a backup. After its `Ok`, any later leader starts with all that the database has now.
    pub fn renew(&mut self, waiter: W) {
        if self.status() == LeaseStatus::Lost {
            self.results.push((waiter, Err(LeaseError::Lost)));
        } else {
            self.renewals.push(waiter);
        }
    }

    /// Requests a backup with a newly signed `set`. Nobody may see the set before its `Ok`.
    pub fn commit(&mut self, versions: SetVersions, set: S, waiter: W) {
        let error = match self.status() {
            LeaseStatus::Lost => LeaseError::Lost,
            LeaseStatus::Unconfirmed => LeaseError::Unconfirmed,
            _ if self.commit.is_some() || versions <= self.stamp.versions => {
                LeaseError::Refused("this seed has signed another change for the same version".to_owned())
            }
            _ => return self.commit = Some(PendingCommit { versions, set, waiter, is_in_doubt: false }),
        };
        self.results.push((waiter, Err(error)));
    }

    /// Records that the machines or the operator have confirmed `set` as the newest one.
    pub fn confirm(&mut self, versions: SetVersions, set: S, now: Now) {
        if self.status() == LeaseStatus::Unconfirmed && versions >= self.stamp.versions {
            let position = self.stamp.position.map(|position| position.next_term(now));
            self.stamp = BackupStamp { versions, position, is_unconfirmed: false, ..self.stamp };
            self.set = set;
            self.due_ms = now.mono_ms;
        }
    }

    /// Brings the next heartbeat forward, after a change that needs no synchronous backup.
    pub fn back_up_soon(&mut self) {
        if self.attempts == 0 {
            self.due_ms = self.due_ms.min(self.written.1.mono_ms + self.heartbeat_ms / MAX_EARLY_BACKUPS);
        }
    }

    /// Returns the next step. The response to a request must be handled before the next poll.
    pub fn poll(&mut self, now: Now) -> LeaseStep<S> {
        let has_news = self.commit.is_some() || !self.renewals.is_empty() || self.stamp != self.written.0;
        if self.status() == LeaseStatus::Lost {
            return LeaseStep::StepDown;
        } else if now.mono_ms < self.due_ms && !(has_news && self.attempts == 0) {
            return LeaseStep::WaitUntil(self.due_ms);
        } else if self.needs_read {
            return LeaseStep::Read;
        }
        self.stamp.position = self.stamp.position.map(BackupPosition::next);
        let (versions, set) =
            self.commit.as_ref().map_or((self.stamp.versions, &self.set), |commit| (commit.versions, &commit.set));
        let stamp = BackupStamp { versions, ..self.stamp };
        self.open = Some(OpenWrite { stamp, sent: now, renewals: self.renewals.len() });
        LeaseStep::Write { stamp, set: set.clone(), expected: self.etag.clone(), is_repair: self.is_repair }
    }

    /// Handles the response to a write: the new `ETag`, or `None` if the condition did not hold.
    pub fn on_written(&mut self, response: Result<Option<String>, BucketFailure>, now: Now) {
        if let Ok(Some(etag)) = response {
            return self.succeed(etag);
        }
        if !matches!(response, Err(BucketFailure::Refused(_))) {
            let sent = self.open.as_ref().map(|open| open.stamp.versions);
            self.commit.iter_mut().for_each(|commit| commit.is_in_doubt |= sent == Some(commit.versions));
            self.needs_read = true;
        }
        self.back_off(response.err(), now);
    }

    /// Handles the response to a read: the bucket's backup, or `None` if it has none.
    pub fn on_read(&mut self, response: Result<Option<StoredBackup<()>>, BucketFailure>, now: Now) {
        let found = match response {
            Ok(found) => found,
            Err(failure) => return self.back_off(Some(failure), now),
        };
        self.needs_read = false;
        let (written, sent) = self.written;
        self.etag = found.as_ref().map(|found| found.etag.clone());
        match found.filter(|found| !found.stamp.is_older_than(written.versions, written.position)) {
            Some(found) if !self.is_writer_of(&found.stamp) => self.step_down(),
            Some(found) if self.open.as_ref().is_some_and(|open| open.stamp == found.stamp) => self.succeed(found.etag),
            // The write has not arrived, or an earlier one arrived late.
            Some(_) => {}
            None => {
                self.is_repair = true;
                // The monotonic clock may stand still in a suspend, and the wall clock may have been set.
                let wall_ms = now.wall.seconds_since(sent.wall).unsigned_abs().saturating_add(1).saturating_mul(1_000);
                if wall_ms.max(now.mono_ms.saturating_sub(sent.mono_ms)) >= MIN_TAKEOVER_TIMEOUT_MS {
                    self.stamp.is_unconfirmed = true;
                    self.results.extend(self.commit.take().map(|commit| (commit.waiter, Err(LeaseError::Unconfirmed))));
                }
            }
        }
    }

    fn succeed(&mut self, etag: String) {
        let Some(OpenWrite { stamp, sent, renewals }) = self.open.take() else { return };
        if let Some(commit) = self.commit.take_if(|commit| commit.versions == stamp.versions) {
            self.stamp.versions = commit.versions;
            self.set = commit.set;
            self.results.push((commit.waiter, Ok(())));
        }
        self.results.extend(self.renewals.drain(..renewals).map(|waiter| (waiter, Ok(()))));
        self.written = (stamp, sent);
        self.etag = Some(etag);
        self.due_ms = sent.mono_ms + self.heartbeat_ms;
        self.attempts = 0;
        self.is_repair = false;
        self.trouble = None;
    }

    fn back_off(&mut self, failure: Option<BucketFailure>, now: Now) {
        self.due_ms = now.mono_ms + RETRY_BACKOFF_MS[self.attempts.min(RETRY_BACKOFF_MS.len() - 1)];
        self.attempts = self.attempts.saturating_add(1);
        match failure {
            Some(BucketFailure::Refused(reason)) => {
                let commit = self.commit.take_if(|commit| !commit.is_in_doubt);
                self.fail(commit, &LeaseError::Refused(reason.clone()));
                self.trouble = Some(LeaseStatus::Refused(reason));
            }
            Some(BucketFailure::NoResponse(reason)) => self.trouble = Some(LeaseStatus::Unreachable(reason)),
            None => {}
        }
    }

    fn step_down(&mut self) {
        let commit = self.commit.take();
        self.fail(commit, &LeaseError::Lost);
        self.trouble = Some(LeaseStatus::Lost);
    }

    /// Fails all renewals, and `commit`.
    fn fail(&mut self, commit: Option<PendingCommit<S, W>>, error: &LeaseError) {
        self.open.iter_mut().for_each(|open| open.renewals = 0);
        let waiters = self.renewals.drain(..).chain(commit.map(|commit| commit.waiter));
        self.results.extend(waiters.map(|waiter| (waiter, Err(error.clone()))));
    }
}
