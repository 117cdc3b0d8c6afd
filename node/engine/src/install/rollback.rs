//! Rollbacks: the return to an earlier release, because the new one failed or an operator asked for it.
//!
//! Without an earlier release, the failed one stays in place, because `current` must point to something. It is
//! quarantined, and the next usable offer replaces it. The same holds if no earlier release can read its data.

use updraft_protocol::outcome::{HealthFault, truncate_message};

use super::Subscription;
use super::attempt::{AttemptState, InstallAttempt};
use super::backoff::QuarantineEntry;
use super::plan::InstallCause;
use crate::io::{AttemptOutcome, EventKind, FailureCause, InstallState, InstalledRelease, StartMethod, StepFailure};

/// Separates the id of an attempt from the suffix of its rollback.
const SEPARATOR: &str = "-back-";

/// The id of one start during the rollback of the attempt `transaction`. Each start has its own, so that a late
/// response to an earlier one is ignored.
pub(super) fn transaction(transaction: &str, starts: u32) -> String {
    let attempt = transaction.split_once(SEPARATOR).map_or(transaction, |(attempt, _)| attempt);
    format!("{attempt}{SEPARATOR}{starts}")
}

impl Subscription {
    /// Records that the release of the current attempt must be left. The next plan says for which other one.
    pub(super) fn fail(&mut self, cause: InstallCause, reason: String) {
        if let Some(attempt) = &mut self.attempt {
            attempt.state = AttemptState::Failed { cause, reason };
        }
    }

    /// Leaves the release of the current attempt for `target`, or ends the attempt if there is none.
    pub(super) fn leave_current(&mut self, cause: InstallCause, target: Option<InstalledRelease>, now_ms: u64) {
        let Some(InstallAttempt { transaction, to: left, state, failure_output, .. }) = self.attempt.clone() else {
            return;
        };
        let reason = if let AttemptState::Failed { reason, .. } = state { reason } else { "it was yanked".to_owned() };
        if let Some(target) = target {
            // A start method that could not be invoked has not ended the previous release, unless a step has.
            let target_is_running = cause == InstallCause::UntriedRollback && self.settings.steps.is_none();
            let rollback =
                InstallAttempt { failure_output, ..InstallAttempt::new(transaction, cause, Some(left), target) };
            return self.roll_back(rollback, &reason, target_is_running, now_ms);
        }
        let version = &left.version;
        let product = self.spec.product.clone();
        let has_predecessor = self.predecessor.is_some();
        if has_predecessor {
            self.stop_program();
        }
        self.unproven = if self.is_past_return() { Some(left.clone()) } else { None };
        self.give_up_installed();
        self.fault = None;
        let outcome = match cause {
            InstallCause::UntriedRollback => return self.drop_attempt(),
            InstallCause::FailureRollback if self.unproven.is_some() => {
                let text = format!(
                    "{version} failed and stays, because it is irreversible, so a person must act: {reason}; publish a fix, or restore the data and run `updraft rollback {product} --force` on the machine"
                );
                let output = failure_output.into();
                self.fault = Some(HealthFault { reason: truncate_message(&text), output, since: None });
                self.quarantine(&left, &reason, text)
            }
            InstallCause::FailureRollback => {
                let state = if has_predecessor { "it is stopped" } else { "there is no release to roll back to" };
                let text = format!("{version} failed: {reason}; {state}; `updraft install {product}` tries it again");
                self.quarantine(&left, &reason, text)
            }
            _ => {
                let text = format!("{version} stays in place until another release is offered, though {reason}");
                self.attempt.iter_mut().for_each(|attempt| attempt.cause = cause);
                self.unproven = if has_predecessor { None } else { Some(left.clone()) };
                AttemptOutcome::new(EventKind::Alarm, left.version, text)
            }
        };
        let is_itself = self.settings.starter() == Some(&StartMethod::Node) && !self.is_past_return();
        self.unproven.take_if(|_| is_itself && self.settings.package_version.is_some());
        self.end(outcome);
        // Before the first release of Updraft itself there was the program of the package.
        if is_itself {
            self.stop_program();
        }
    }

    /// Whether the last release that has worked here cannot read the data any more.
    pub(super) fn is_past_return(&self) -> bool {
        let last_good = self.installed.as_ref().or(self.previous.as_ref());
        last_good.is_some_and(|release| Some(&release.version) < self.min_version.as_ref())
    }

    /// Stops counting a release as installed that cannot run again. Its tree stays for an operator's rollback.
    pub(super) fn give_up_installed(&mut self) {
        if self.is_past_return() {
            self.previous = self.installed.take().or(self.previous.take());
        }
    }

    /// Begins a rollback. Only a failure quarantines the release that is left: an operator uses a hold.
    pub(super) fn roll_back(&mut self, rollback: InstallAttempt, reason: &str, target_is_running: bool, now_ms: u64) {
        let failed = if rollback.cause == InstallCause::FailureRollback { rollback.from.clone() } else { None };
        let target = rollback.to.version.clone();
        self.attempt = Some(InstallAttempt { reason: Some(reason.to_owned()), ..rollback });
        if let Some(failed) = failed {
            let text = format!("{} failed: {reason}; rolling back to {target}", failed.version);
            let outcome = self.quarantine(&failed, reason, text.clone());
            self.write_journal(InstallState::RollingBack, Some(outcome));
            self.emit(EventKind::InstallFailed, failed.version, text);
        }
        self.switch(target_is_running, now_ms);
    }

    /// Quarantines a release that has failed, and returns the outcome for the journal.
    pub(super) fn quarantine(&mut self, failed: &InstalledRelease, reason: &str, text: String) -> AttemptOutcome {
        let failures = self.quarantine.get(&failed.artifact).map_or(1, |entry| entry.failures.saturating_add(1));
        self.quarantine.insert(failed.artifact, QuarantineEntry { reason: reason.to_owned(), failures, timer: None });
        let quarantine = Some((failed.artifact, reason.to_owned()));
        AttemptOutcome { quarantine, ..AttemptOutcome::new(EventKind::InstallFailed, failed.version.clone(), text) }
    }

    /// Handles a rollback target that is no longer on the disk.
    pub(super) fn rollback_target_lost(&mut self, reason: &str) {
        let Some(attempt) = &mut self.attempt else { return };
        let reason = format!("cannot roll back to {}: {reason}", attempt.to.version);
        let left = attempt.from.clone().unwrap_or_else(|| attempt.to.clone());
        if self.installed.as_ref().is_some_and(|installed| *installed != attempt.to && *installed != left) {
            // An operator chose an older release than the installed one, which is still there.
            attempt.to = left;
            attempt.state = AttemptState::Failed { cause: attempt.cause, reason };
        } else {
            let text = format!("{reason}; {} stays in place", left.version);
            self.end(AttemptOutcome::new(EventKind::Alarm, left.version, text));
        }
    }

    /// Handles a rollback target that did not start. The start is retried up to `max_attempts`.
    pub(super) fn rollback_start_failed(&mut self, failure: &StepFailure, now_ms: u64) {
        let Some(attempt) = &self.attempt else { return };
        if attempt.cause == InstallCause::UntriedRollback && failure.cause == FailureCause::Starter {
            // Either the machine has started the target from the link meanwhile, or the target still runs.
            self.finish_rollback(None, now_ms);
        } else if attempt.starts >= self.settings.max_attempts {
            self.finish_rollback(Some(&failure.reason), now_ms);
        } else {
            self.retry_later(&failure.reason, now_ms);
        }
    }

    /// Ends a rollback, and begins to check its target. `start_error` says why its target could not be started.
    pub(super) fn finish_rollback(&mut self, start_error: Option<&str>, now_ms: u64) {
        let Some(InstallAttempt { cause, from, to, reason, failure_output, .. }) = self.attempt.clone() else { return };
        let left = from.map(|left| format!(" from {}", left.version)).unwrap_or_default();
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        let mut text = format!("rolled back{left} to {}{reason}", to.version);
        if let Some(error) = start_error {
            text = format!("{text}; it could not be started: {error}");
        }
        // A release that was never started gets no vote against it.
        let is_untried = cause == InstallCause::UntriedRollback;
        self.end_installed(if is_untried { EventKind::InstallPostponed } else { EventKind::RolledBack }, text);
        if let Some(error) = start_error {
            self.set_unhealthy(&format!("it could not be started: {error}"), failure_output);
        }
        self.begin_monitor(None, !is_untried, now_ms);
    }
}
