//! Goes back to the previous release, because the new one failed or an operator asked for it.
//!
//! A rollback waits for no gate. If there is no previous release, the failed one stays in place, because `current`
//! must point to something. It is quarantined, and replaced by the next release, or when it is tried again.

use std::collections::BTreeSet;

use semver::Version;

use super::{Goal, Subscription};
use crate::io::{
    AttemptOutcome, EventKind, FailureCause, InstallDirection, InstallState, InstalledRelease, StepFailure,
};

/// Separates the name of an attempt from what its rollback adds.
const BACK: &str = "-back-";

/// Names a start during the rollback of the attempt `transaction`, so that a late answer to an earlier start is not
/// mistaken for the answer to this one.
pub(super) fn name(transaction: &str, attempts: u32) -> String {
    let attempt = transaction.split_once(BACK).map_or(transaction, |(attempt, _)| attempt);
    format!("{attempt}{BACK}{attempts}")
}

impl Subscription {
    /// Leaves the release that is on trial for the one that is installed.
    pub(super) fn roll_back(&mut self, direction: InstallDirection, reason: &str) {
        let Some(goal) = self.goal.take() else { return };
        // From a release that is repaired, nothing leads back.
        match self.installed.clone().filter(|installed| *installed != goal.to) {
            Some(back) => {
                // What nobody could be asked to start did not end what ran before.
                let runs = direction == InstallDirection::BackUntried;
                self.go_back(goal.transaction, goal.to, back, direction, reason, runs);
            }
            // The link must not dangle.
            None if direction == InstallDirection::BackUntried => {
                self.goal = Some(goal);
                self.drop_goal();
            }
            None => self.stay(goal, direction, reason),
        }
    }

    /// Ends the probation of a release that its channel has withdrawn. It may last hours, and the way back must not wait.
    pub(crate) fn leave_withdrawn(&mut self, withdrawn: &BTreeSet<Version>) {
        // One that is repaired is installed already: it stays until the channel offers another one.
        let is_withdrawn =
            |goal: &Goal| withdrawn.contains(&goal.to.version) && self.installed.as_ref() != Some(&goal.to);
        if self.state == InstallState::Probation && self.goal.as_ref().is_some_and(is_withdrawn) {
            self.roll_back(InstallDirection::BackByOperator, "it was yanked");
        }
    }

    /// Leaves `left` for `back`, which `runs` already or is to be started.
    pub(super) fn go_back(
        &mut self,
        transaction: String,
        left: InstalledRelease,
        back: InstalledRelease,
        direction: InstallDirection,
        reason: &str,
        runs: bool,
    ) {
        self.state = InstallState::RollingBack;
        let to = back.version.clone();
        let way = Goal::new(transaction, Some(left.clone()), back);
        self.goal = Some(Goal { direction, why: Some(reason.to_owned()), runs, ..way });
        // A rollback by an operator says nothing about the release; a hold keeps it from coming back.
        if direction == InstallDirection::Back {
            let text = format!("{} failed: {reason}; rolling back to {to}", left.version);
            let outcome = self.failure(&left, reason, text.clone());
            self.write_line(Some(outcome));
            self.tell(EventKind::InstallFailed, left.version, text);
        }
        self.arm();
    }

    /// `bad` is not tried again for some time.
    pub(super) fn failure(&mut self, bad: &InstalledRelease, reason: &str, text: String) -> AttemptOutcome {
        let has_failed_before = self.quarantine.insert(bad.artifact, reason.to_owned()).is_some();
        self.failures = if has_failed_before { self.failures.saturating_add(1) } else { 1 };
        self.barred = None;
        AttemptOutcome {
            kind: EventKind::InstallFailed,
            version: bad.version.clone(),
            text,
            installed: None,
            quarantine: Some((bad.artifact, reason.to_owned())),
        }
    }

    /// Nothing to go back to.
    fn stay(&mut self, goal: Goal, direction: InstallDirection, reason: &str) {
        let version = goal.to.version.clone();
        let outcome = if direction == InstallDirection::Back {
            let text = format!(
                "{version} failed: {reason}; there is no release to roll back to; `updraft install {}` tries it again",
                self.spec.product
            );
            self.failure(&goal.to, reason, text)
        } else {
            let text = format!("{version} stays in place until another release is offered, though {reason}");
            AttemptOutcome { kind: EventKind::Alarm, version, text, installed: None, quarantine: None }
        };
        self.state = self.rest();
        self.end(goal, outcome);
    }

    /// The release that was to come back is not there any more.
    pub(super) fn lost(&mut self, reason: &str) {
        let Some(goal) = self.goal.take() else { return };
        let reason = format!("cannot roll back to {}: {reason}", goal.to.version);
        match (self.installed.clone(), goal.from.clone()) {
            // An operator wanted an older one than what ran before the trial.
            (Some(installed), Some(left)) if installed != goal.to && installed != left => {
                return self.go_back(goal.transaction, left, installed, goal.direction, &reason, false);
            }
            _ => self.state = self.rest(),
        }
        let stays = goal.from.as_ref().map_or(&goal.to.version, |left| &left.version);
        let outcome = AttemptOutcome {
            kind: EventKind::Alarm,
            version: stays.clone(),
            text: format!("{reason}; {stays} stays in place"),
            installed: None,
            quarantine: None,
        };
        self.end(goal, outcome);
    }

    /// The release that is back could not be started: once more, until it was tried often enough.
    pub(super) fn back_not_started(&mut self, failure: &StepFailure, now_ms: u64) {
        let Some(goal) = &self.goal else { return };
        if goal.direction == InstallDirection::BackUntried && failure.cause == FailureCause::Starter {
            // The machine may have been started anew from the link meanwhile, else what ran before runs on.
            self.finish_rollback(None);
        } else if goal.attempts >= self.trial.max_attempts {
            self.finish_rollback(Some(&failure.reason));
        } else {
            self.retry_later(&failure.reason, now_ms);
        }
    }

    /// The release before is back. `trouble` is why it could not be started.
    pub(super) fn finish_rollback(&mut self, trouble: Option<&str>) {
        let Some(goal) = self.goal.take() else { return };
        let was_installed = self.installed.replace(goal.to.clone());
        // Back from a trial, what runs is what was installed all the time.
        if let Some(left) = was_installed.filter(|left| *left != goal.to) {
            self.previous = Some(left);
        }
        self.state = InstallState::Committed;
        let left = goal.from.as_ref().map(|left| format!(" from {}", left.version)).unwrap_or_default();
        let why = goal.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        let mut text = format!("rolled back{left} to {}{why}", goal.to.version);
        if let Some(trouble) = trouble {
            text = format!("{text}; it could not be started: {trouble}");
            self.tell(EventKind::Alarm, goal.to.version.clone(), text.clone());
        }
        let outcome = AttemptOutcome {
            // No vote against the release, which was never started.
            kind: if goal.direction == InstallDirection::BackUntried {
                EventKind::InstallPostponed
            } else {
                EventKind::RolledBack
            },
            version: goal.to.version.clone(),
            text,
            installed: Some((goal.to.clone(), self.previous.clone())),
            quarantine: None,
        };
        self.end(goal, outcome);
    }
}
