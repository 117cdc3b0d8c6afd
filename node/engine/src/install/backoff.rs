//! Releases that are not tried again at once: after they failed, and after a problem on the machine.

use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;

use super::Subscription;
use super::attempt::AttemptState;
use super::plan::ReleaseBackoff;
use crate::io::{EventKind, InstallState, InstalledRelease, Now, WallTimer};

/// Backoff after a problem on the machine. Doubles with each failure in a row.
const INITIAL_BACKOFF_MS: u64 = 5_000;
pub(super) const MAX_BACKOFF_MS: u64 = 3_600_000;
/// Maximum number of releases with such a backoff: the offered one, and the installed one if it needs a repair.
const MAX_BACKOFFS: usize = 2;
/// Backoff after a release has failed. The fault may have been elsewhere, such as a database that was down. But if it
/// is the release, each try disturbs a service. So each further backoff is eight times as long.
const INITIAL_QUARANTINE_S: i64 = 60;
const MAX_QUARANTINE_S: i64 = 24 * 3_600;
/// The number of failures that is assumed after a restart: a backoff of about an hour.
pub(super) const RESTORED_FAILURES: u32 = 3;

/// An install step that failed through no fault of the release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StepBackoff {
    pub(super) artifact: Digest,
    pub(super) reason: String,
    pub(super) retry_at_ms: u64,
    failures: u32,
}

/// An artifact that has failed on this machine.
#[derive(Debug, Clone)]
pub(super) struct QuarantineEntry {
    pub(super) reason: String,
    pub(super) failures: u32,
    /// The backoff; `None` until the next plan, which knows the wall clock.
    pub(super) timer: Option<WallTimer>,
}

impl Subscription {
    /// Starts the timers of the releases that have just entered the quarantine.
    pub(super) fn start_quarantine_timers(&mut self, now: UtcTime) {
        for entry in self.quarantine.values_mut() {
            let backoff_s = INITIAL_QUARANTINE_S << (3 * entry.failures.saturating_sub(1).min(4));
            entry.timer.get_or_insert(WallTimer::new(now, backoff_s.min(MAX_QUARANTINE_S)));
        }
    }

    /// Discards the quarantine timers, because they were started by a wrong clock.
    pub(crate) fn reset_quarantine_timers(&mut self) {
        self.quarantine.values_mut().for_each(|entry| entry.timer = None);
    }

    /// Lets failed and postponed installs be tried again at once.
    pub(crate) fn end_backoffs(&mut self) {
        self.backoffs.iter_mut().for_each(|backoff| backoff.retry_at_ms = 0);
        self.quarantine.values_mut().for_each(|entry| entry.timer = Some(WallTimer::new(UtcTime::EPOCH, 0)));
    }

    pub(super) fn quarantined(&self, now: UtcTime) -> impl Iterator<Item = ReleaseBackoff<'_>> {
        self.quarantine.iter().map(move |(artifact, entry)| ReleaseBackoff {
            artifact: *artifact,
            reason: &entry.reason,
            until: entry.timer.and_then(|timer| timer.until(now)),
        })
    }

    pub(super) fn step_backoffs(&self, now: Now) -> impl Iterator<Item = ReleaseBackoff<'_>> {
        let running = self.backoffs.iter().filter(move |backoff| now.mono_ms < backoff.retry_at_ms);
        running.map(move |StepBackoff { artifact, reason, retry_at_ms, .. }| ReleaseBackoff {
            artifact: *artifact,
            reason,
            until: Some(now.wall_at(*retry_at_ms)),
        })
    }

    pub(super) fn is_in_backoff(&self, artifact: &Digest, now_ms: u64) -> bool {
        self.backoffs.iter().any(|backoff| backoff.artifact == *artifact && now_ms < backoff.retry_at_ms)
    }

    /// Starts or prolongs the backoff of a release. Only the first failure in a row is an event.
    pub(super) fn back_off(&mut self, release: InstalledRelease, reason: &str, now_ms: u64) {
        let InstalledRelease { artifact, version, .. } = release;
        let before = self.backoffs.iter().position(|backoff| backoff.artifact == artifact);
        let failures = before.map_or(1, |at| self.backoffs.remove(at).failures.saturating_add(1));
        let backoff_ms = (INITIAL_BACKOFF_MS << (failures - 1).min(16)).min(MAX_BACKOFF_MS);
        if self.backoffs.len() == MAX_BACKOFFS {
            self.backoffs.remove(0);
        }
        let retry_at_ms = now_ms.saturating_add(backoff_ms);
        self.backoffs.push(StepBackoff { artifact, reason: reason.to_owned(), retry_at_ms, failures });
        self.reason = format!("{version} waits: {reason}; next try in {} s", backoff_ms.div_ceil(1_000));
        if failures == 1 {
            self.emit(EventKind::InstallPostponed, version, self.reason.clone());
        }
    }

    /// Postpones the current step. Before the switch the attempt ends, so that a newer release can take its place.
    pub(super) fn retry_later(&mut self, reason: &str, now_ms: u64) {
        let Some(attempt) = &self.attempt else { return };
        let is_switched = attempt.cause.is_rollback() || attempt.word() == InstallState::Switched;
        self.back_off(attempt.to.clone(), reason, now_ms);
        match &mut self.attempt {
            Some(attempt) if is_switched => attempt.state = AttemptState::Backoff,
            _ => self.drop_attempt(),
        }
    }
}
