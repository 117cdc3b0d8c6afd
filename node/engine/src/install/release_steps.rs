//! Release steps inside an attempt: `before-stop` precedes the switch, `on-rollback` and `before-start` the start.
//!
//! A step that a restart of the node interrupts runs again. The [monitor](super::monitor) runs `after-healthy`.

use super::Subscription;
use super::attempt::{AttemptState, InstallAttempt};
use super::plan::InstallCause;
use crate::io::{EventKind, HookContext, InstallEffect, InstalledRelease, ReleaseStep, StepFailure};

impl InstallAttempt {
    /// Whether the attempt leads back, whether as a rollback or because the channel offers an older release.
    fn is_going_back(&self) -> bool {
        self.from.as_ref().is_some_and(|from| self.cause.is_rollback() || from.version > self.to.version)
    }
}

impl Subscription {
    pub(super) fn run_step(
        &mut self,
        transaction: String,
        step: ReleaseStep,
        release: &InstalledRelease,
        context: HookContext,
    ) {
        let release_dir = release.release_dir.clone();
        let settings = Box::new(self.settings.clone());
        self.install(InstallEffect::RunStep { transaction, step, release_dir, settings, context });
    }

    /// Begins a step of the current attempt. Returns false if the attempt has no such step.
    pub(super) fn begin_step(&mut self, step: ReleaseStep, now_ms: u64) -> bool {
        let (Some(attempt), Some(context)) = (&self.attempt, self.hook_context()) else { return false };
        let release = match step {
            _ if matches!(attempt.cause, InstallCause::Restart | InstallCause::UntriedRollback) => None,
            // A release on probation is not in service yet.
            ReleaseStep::BeforeStop if attempt.cause.is_rollback() && self.is_out_of_service => None,
            ReleaseStep::BeforeStop => attempt.from.as_ref().or(self.running()),
            ReleaseStep::OnRollback => {
                if attempt.is_going_back() {
                    attempt.from.as_ref()
                } else {
                    None
                }
            }
            _ => Some(&attempt.to),
        };
        let Some(release) = release.cloned() else { return false };
        if self.settings.steps.is_none() {
            return false;
        }
        let transaction = attempt.transaction.clone();
        self.is_out_of_service = true;
        self.enter(AttemptState::Stepping { step, since_ms: now_ms });
        self.run_step(transaction, step, &release, context);
        true
    }

    /// Continues the attempt after a step.
    pub(super) fn release_step_ended(
        &mut self,
        transaction: &str,
        step: ReleaseStep,
        result: Result<(), StepFailure>,
        now_ms: u64,
    ) {
        if !matches!(self.state_of(transaction), Some(AttemptState::Stepping { step: awaited, .. }) if *awaited == step)
        {
            return;
        }
        let Some(attempt) = &self.attempt else { return };
        if attempt.is_cancellable && attempt.is_yanked {
            // A yank during the drain cancels the install, because the migration may be irreversible.
            self.drop_attempt();
            self.collect();
            return self.begin_monitor(None, false, now_ms);
        }
        if let Err(failure) = result.map_err(|failure| failure.of_step(step)) {
            if step == ReleaseStep::BeforeStart && !attempt.is_going_back() {
                return self.start_failed(failure, now_ms);
            }
            let text =
                format!("{}: {}; the change to {} goes on", self.spec.product, failure.reason, attempt.to.version);
            self.emit(EventKind::Alarm, attempt.to.version.clone(), text);
        }
        match step {
            ReleaseStep::BeforeStop => self.switch_link(false),
            ReleaseStep::OnRollback if self.begin_step(ReleaseStep::BeforeStart, now_ms) => {}
            _ => self.activate(now_ms),
        }
    }

    /// Drains the running release before it is stopped for good. The stop follows whatever the result is.
    pub(crate) fn drain(&mut self) {
        if let Some(running) = self.running().cloned()
            && self.settings.steps.is_some()
        {
            let context = HookContext::of(&self.spec.product, &running, None);
            self.is_out_of_service = true;
            self.monitor = None;
            self.amend_journal(|_| {});
            self.run_step(String::new(), ReleaseStep::BeforeStop, &running, context);
        }
    }
}
