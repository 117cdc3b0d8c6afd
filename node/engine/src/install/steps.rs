//! The steps of an attempt: unpack, switch, start, check.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Platform;
use updraft_protocol::release::Release;

use super::attempt::{AttemptState, InstallAttempt};
use super::health::WATCHDOG_MS;
use super::hook::HookPoll;
use super::plan::InstallCause;
use super::probation::{Probation, ProbationStatus};
use super::{ProgramState, Subscription, rollback};
use crate::io::{
    CheckResult, EventKind, FailureCause, HookContext, InstallEffect, InstallResponse, InstalledRelease, PatchStep,
    ReleaseStep, StartMethod, StepFailure,
};
use crate::metadata::catalog::CatalogView;

/// The way in which the release of a probation has come to run.
#[derive(Debug, Clone, Copy)]
pub(super) enum ProbationStart {
    /// The node has just started the release.
    Own,
    /// The release ran before the node. Holds the rest of a probation that an earlier run of the node began.
    Found(Option<u64>),
}

impl Subscription {
    /// Handles the result of a step. A response to an earlier attempt or step is ignored.
    pub(crate) fn on_response(&mut self, response: InstallResponse, now_ms: u64) {
        match response {
            InstallResponse::Staged { transaction, result } => self.staged(&transaction, result, now_ms),
            InstallResponse::HookEnded { transaction, result, output } => {
                self.report_output(&transaction, "the pre-install hook", false, &output);
                self.hook_ended(&transaction, result, now_ms);
            }
            InstallResponse::Switched { transaction, result } => self.switch_ended(&transaction, result, now_ms),
            InstallResponse::Activated { transaction, result, output } => {
                self.report_output(&transaction, "the activation", result.is_err(), &output);
                self.activated(&transaction, result, now_ms);
            }
            InstallResponse::StepEnded { transaction, step: ReleaseStep::AfterHealthy, result, output } => {
                self.after_healthy_ended(&transaction, result, output);
            }
            InstallResponse::StepEnded { transaction, step, result, output } => {
                self.report_output(&transaction, &format!("the step {step}"), result.is_err(), &output);
                self.release_step_ended(&transaction, step, result, now_ms);
            }
            InstallResponse::Checked { transaction, number, result } if self.state_of(&transaction).is_some() => {
                self.checked(&transaction, number, result, now_ms);
            }
            InstallResponse::Checked { transaction, number, result } => {
                self.monitor_checked(&transaction, number, result);
            }
            InstallResponse::Inspected { release_dir, found } => self.inspected(&release_dir, found, now_ms),
            InstallResponse::Stopped { result } => self.program_stopped(result, now_ms),
            // The subscription has ended by then.
            InstallResponse::Removed { .. } => {}
        }
    }

    /// The state of the current attempt, if its id is `transaction`.
    pub(super) fn state_of(&mut self, transaction: &str) -> Option<&mut AttemptState> {
        self.attempt.as_mut().filter(|attempt| attempt.transaction == transaction).map(|attempt| &mut attempt.state)
    }

    /// The state of the current attempt, if it installs `artifact`.
    fn state_for(&self, artifact: &Digest) -> Option<&AttemptState> {
        self.attempt.as_ref().filter(|attempt| attempt.to.artifact == *artifact).map(|attempt| &attempt.state)
    }

    /// Handles the end of the download of `artifact`.
    pub(crate) fn artifact_complete(&mut self, artifact: &Digest) {
        if let Some(AttemptState::Fetching { .. }) = self.state_for(artifact) {
            self.stage(None);
        }
    }

    /// Handles the end of the download of a patch. If the patch applies to the installed tree, that is quicker than
    /// reconstructing the artifact and unpacking it.
    pub(crate) fn patch_complete(&mut self, step: &PatchStep) {
        if self.is_fetching(&step.to.artifact)
            && self.usable_tree(&step.to.artifact).is_some_and(|tree| step.applies_to_tree(tree))
        {
            self.stage(Some(step.clone()));
        }
    }

    /// Whether the current attempt waits for the download of `artifact`.
    pub(crate) fn is_fetching(&self, artifact: &Digest) -> bool {
        matches!(self.state_for(artifact), Some(AttemptState::Fetching { .. }))
    }

    /// The artifact of the installed tree, unless that tree has proved useless for making `artifact`: a patch failed on
    /// it, or it is the tree that needs a repair.
    pub(crate) fn usable_tree(&self, artifact: &Digest) -> Option<&Digest> {
        if self.patch_error(artifact).is_some() || self.is_repairing() && self.is_fetching(artifact) {
            return None;
        }
        self.installed_artifact()
    }

    /// Whether the current attempt installs the release that is installed.
    pub(super) fn is_repairing(&self) -> bool {
        self.attempt.as_ref().zip(self.installed.as_ref()).is_some_and(|(attempt, installed)| {
            attempt.to.version == installed.version && attempt.to.artifact == installed.artifact
        })
    }

    /// The listed release that has the files of `tree`, on a machine of `platform`. That is the tree's own release,
    /// unless it was retired.
    pub(crate) fn listed<'a>(
        &self,
        tree: &InstalledRelease,
        view: &'a CatalogView,
        platform: &Platform,
    ) -> Option<&'a Arc<Release>> {
        let builds = view.releases_of(&self.spec.product).iter().filter(|build| build.artifact == tree.artifact);
        let builds = builds.filter(|build| build.id.platform.runs_on(self.spec.platform(platform)));
        builds.max_by_key(|build| build.id.version == tree.version)
    }

    /// Has the release unpacked, or made from the installed one and a patch. A mirror only keeps it.
    fn stage(&mut self, patch: Option<PatchStep>) {
        let Some((attempt, release)) = self.attempt.as_ref().zip(self.wanted().cloned()) else { return };
        let transaction = attempt.transaction.clone();
        let release_dir = attempt.to.release_dir.clone();
        self.enter(AttemptState::Unpacking { release: release.clone(), is_patched: patch.is_some() });
        let settings = Box::new(self.settings.clone());
        // Subscriptions share the download of an artifact. Each names and verifies the tree by its own release.
        let patch = patch.map(|step| PatchStep { to: release.clone(), ..step });
        self.install(InstallEffect::Stage { transaction, release, patch, release_dir, settings });
    }

    /// Whether the tree of `artifact` is being made from a patch or switched to, or waits for a retry.
    pub(crate) fn is_patching(&self, artifact: &Digest, now_ms: u64) -> bool {
        let state = self.state_for(artifact);
        matches!(state, Some(AttemptState::Unpacking { is_patched: true, .. } | AttemptState::Switching { .. }))
            || self.is_in_backoff(artifact, now_ms)
    }

    /// The reason why the tree of `artifact` could not be made from a patch.
    pub(crate) fn patch_error(&self, artifact: &Digest) -> Option<&str> {
        let AttemptState::Fetching { patch_error, .. } = self.state_for(artifact)? else { return None };
        patch_error.as_deref()
    }

    /// The artifact of the release that is installed in the directory.
    pub(crate) fn installed_artifact(&self) -> Option<&Digest> {
        self.spec.directory.as_ref().and(self.installed.as_ref()).map(|installed| &installed.artifact)
    }

    pub(super) fn staged(&mut self, transaction: &str, result: Result<Option<String>, StepFailure>, now_ms: u64) {
        let Some(AttemptState::Unpacking { release, is_patched }) = self.state_of(transaction).cloned() else { return };
        match result {
            Ok(note) => {
                let note = note.map(|note| format!("; {note}")).unwrap_or_default();
                let text = format!("unpacked to releases/{}{note}", super::release_dir(&release));
                self.emit(EventKind::Staged, release.id.version.clone(), text);
                self.enter(AttemptState::Unpacked { release, since_ms: now_ms, hook: HookPoll::default() });
            }
            Err(failure) if is_patched && failure.cause != FailureCause::NoSpace => {
                self.enter(AttemptState::Fetching { release, patch_error: Some(failure.reason) });
            }
            Err(failure) if failure.cause == FailureCause::Release => {
                let text = format!("{} cannot be installed: {}", release.id.version, failure.reason);
                let outcome = self.quarantine(&super::tree_of(&release), &failure.reason, text);
                self.end(outcome);
            }
            Err(failure) => self.retry_later(&failure.reason, now_ms),
        }
    }

    /// Counts a start, writes it to the journal, and has the running release drained and `current` switched.
    pub(super) fn switch(&mut self, target_is_running: bool, now_ms: u64) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.starts = attempt.starts.saturating_add(1);
        if attempt.cause.is_rollback() {
            attempt.transaction = rollback::transaction(&attempt.transaction, attempt.starts);
        } else if self.settings.starter() == Some(&StartMethod::Node) {
            attempt.needs_neighbour |= self.has_neighbour;
        }
        self.monitor = None;
        if target_is_running || !self.begin_step(ReleaseStep::BeforeStop, now_ms) {
            self.switch_link(target_is_running);
        }
    }

    pub(super) fn switch_link(&mut self, target_is_running: bool) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.is_cancellable = false;
        let transaction = attempt.transaction.clone();
        let release_dir = attempt.to.release_dir.clone();
        let is_new = !attempt.cause.is_rollback();
        self.enter(AttemptState::Switching { target_is_running });
        self.install(InstallEffect::Switch { transaction, release_dir, is_new });
    }

    pub(super) fn switch_ended(&mut self, transaction: &str, result: Result<(), StepFailure>, now_ms: u64) {
        let Some(&mut AttemptState::Switching { target_is_running }) = self.state_of(transaction) else { return };
        let Some(&InstallAttempt { cause, starts, .. }) = self.attempt.as_ref() else { return };
        if result.is_ok() {
            self.unproven = None;
            self.note_switched();
        }
        match result {
            Ok(()) if cause.is_rollback() && self.settings.is_exhausted(starts) => {
                self.finish_rollback(Some("it was tried too often"), now_ms);
            }
            Ok(()) if target_is_running => self.started(ProbationStart::Found(None), now_ms),
            Ok(()) => self.start(now_ms),
            Err(failure) if cause.is_rollback() && failure.cause == FailureCause::Release => {
                self.rollback_target_lost(&failure.reason);
            }
            Err(failure) => self.retry_uncounted(&failure.reason, now_ms),
        }
    }

    /// Notes that `current` points at the attempt's release, which may run from now on and change the data.
    pub(super) fn note_switched(&mut self) {
        let irreversible_since = self.attempt.as_ref().and_then(|attempt| attempt.irreversible_since.clone());
        self.min_version = self.min_version.take().max(irreversible_since);
        self.is_out_of_service = true;
    }

    /// Starts the release that `current` points at, after the steps that come first.
    pub(super) fn start(&mut self, now_ms: u64) {
        if !self.begin_step(ReleaseStep::OnRollback, now_ms) && !self.begin_step(ReleaseStep::BeforeStart, now_ms) {
            self.activate(now_ms);
        }
    }

    pub(super) fn activate(&mut self, now_ms: u64) {
        self.enter(AttemptState::Starting { since_ms: now_ms });
        self.program = ProgramState::Running;
        self.clear_findings(false);
        let (Some(attempt), Some(context)) = (&self.attempt, self.hook_context()) else { return };
        let Some(activation) = self.settings.activation.clone() else {
            return self.started(ProbationStart::Own, now_ms);
        };
        let transaction = attempt.transaction.clone();
        let is_first = self.is_first_start();
        self.install(InstallEffect::Activate { transaction, activation, context, is_first });
    }

    /// Starts the installed release again. Nothing is written to the journal, because nothing changes on the disk.
    pub(super) fn restart_program(&mut self, transaction: String, now_ms: u64) {
        let Some(installed) = self.installed.clone() else { return };
        self.abandon();
        self.attempt = Some(InstallAttempt::new(transaction, InstallCause::Restart, self.previous.clone(), installed));
        self.start(now_ms);
    }

    /// Stops the program, so that another product can use its port.
    pub(super) fn stop_program(&mut self) {
        self.drain();
        self.program = ProgramState::Stopping;
        self.install(InstallEffect::Stop { activation: self.settings.activation.clone() });
    }

    fn program_stopped(&mut self, result: Result<(), String>, now_ms: u64) {
        self.program = if result.is_ok() { ProgramState::Stopped } else { ProgramState::Running };
        if let Some((installed, reason)) = self.installed.clone().zip(result.err()) {
            self.back_off(installed, &reason, now_ms);
        }
    }

    /// Whether the node has just unpacked the release that is being started, so that nobody else has changed its files.
    fn is_first_start(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| {
            let is_found = attempt.cause.is_rollback() || attempt.cause == InstallCause::Adoption;
            !is_found && self.installed.as_ref() != Some(&attempt.to)
        })
    }

    pub(super) fn hook_context(&self) -> Option<HookContext> {
        let attempt = self.attempt.as_ref()?;
        Some(HookContext::of(&self.spec.product, &attempt.to, attempt.from.as_ref()))
    }

    pub(super) fn activated(&mut self, transaction: &str, result: Result<(), StepFailure>, now_ms: u64) {
        let Some(AttemptState::Starting { .. }) = self.state_of(transaction) else { return };
        match result {
            Ok(()) => self.started(ProbationStart::Own, now_ms),
            Err(failure) => self.start_failed(failure, now_ms),
        }
    }

    pub(super) fn start_failed(&mut self, failure: StepFailure, now_ms: u64) {
        let Some(InstallAttempt { cause, to, .. }) = self.attempt.clone() else { return };
        match failure.cause {
            _ if cause == InstallCause::Restart => {
                self.attempt = None;
                self.reason = format!("{} could not be started again: {}", to.version, failure.reason);
                self.emit(EventKind::Alarm, to.version, self.reason.clone());
            }
            // The journal could not be written, so the start was not tried.
            FailureCause::Environment => self.retry_uncounted(&failure.reason, now_ms),
            _ if cause.is_rollback() => self.rollback_start_failed(&failure, now_ms),
            // A boot may have started this irreversible release, which forbids a rollback.
            FailureCause::Starter if self.is_past_return() => self.retry_uncounted(&failure.reason, now_ms),
            FailureCause::Starter => {
                self.back_off(to, &failure.reason, now_ms);
                self.fail(InstallCause::UntriedRollback, failure.reason);
            }
            FailureCause::Release | FailureCause::NoSpace => self.fail(InstallCause::FailureRollback, failure.reason),
        }
    }

    /// Postpones a step that did not begin, and so does not count as a start.
    fn retry_uncounted(&mut self, reason: &str, now_ms: u64) {
        if let Some(attempt) = &mut self.attempt {
            attempt.starts = attempt.starts.saturating_sub(1);
        }
        self.retry_later(reason, now_ms);
    }

    /// Continues once the release runs.
    pub(super) fn started(&mut self, start: ProbationStart, now_ms: u64) {
        match (self.attempt.as_ref().map(|attempt| attempt.cause), self.settings.health.clone()) {
            (Some(InstallCause::Restart), _) => {
                self.reason =
                    self.attempt.take().map(|done| format!("started {} again", done.to.version)).unwrap_or_default();
                self.amend_journal(|entry| entry.is_suspended = false);
            }
            (Some(cause), _) if cause.is_rollback() => self.finish_rollback(None, now_ms),
            (_, None) => self.commit(now_ms),
            (_, Some(health)) => {
                let (is_own, left_ms) = match start {
                    ProbationStart::Own => (true, None),
                    ProbationStart::Found(left_ms) => (false, left_ms),
                };
                let probation = Box::new(Probation::new(health, left_ms, is_own, now_ms));
                let may_start = !is_own && matches!(self.settings.starter(), Some(StartMethod::Command(_)));
                self.enter(AttemptState::Probation { probation, may_start });
                self.poll_probation(now_ms);
            }
        }
    }

    pub(super) fn checked(&mut self, transaction: &str, number: u32, mut result: CheckResult, now_ms: u64) {
        if let Some(attempt) = &mut self.attempt {
            attempt.needs_neighbour &= !self.has_neighbour;
            if attempt.needs_neighbour {
                result.failure.get_or_insert("it reaches no other node, unlike the version before".to_owned());
            }
        }
        if result.failure.is_some() {
            self.report_output(transaction, "the health check", true, &result.output);
        }
        let Some(AttemptState::Probation { probation, may_start }) = self.state_of(transaction) else { return };
        if std::mem::take(may_start) && result.failure.is_some() {
            return self.start(now_ms);
        }
        probation.record(number, result);
        let health = &probation.health;
        let seconds = probation.remaining_ms().div_ceil(1_000);
        let last = if health.failures > 0 { format!("; {}", health.failure_reason()) } else { String::new() };
        if let Some(attempt) = &self.attempt {
            self.reason = format!("{} is on probation, {seconds} s of it are left{last}", attempt.to.version);
        }
        self.poll_probation(now_ms);
    }

    fn poll_probation(&mut self, now_ms: u64) {
        let (Some(context), is_first) = (self.hook_context(), self.is_first_start()) else { return };
        let has_supervisor = matches!(self.settings.starter(), Some(StartMethod::Units(_)));
        let Some(InstallAttempt { state: AttemptState::Probation { probation, .. }, transaction, .. }) =
            &mut self.attempt
        else {
            return;
        };
        match probation.poll(has_supervisor, now_ms) {
            ProbationStatus::Passed => self.commit(now_ms),
            ProbationStatus::Failed(reason) => self.fail(InstallCause::FailureRollback, reason),
            ProbationStatus::Check(request) => {
                let transaction = transaction.clone();
                let settings = Box::new(self.settings.clone());
                let is_first = is_first && request.is_probe;
                self.install(InstallEffect::Check { transaction, request, settings, context, is_first });
            }
            ProbationStatus::Wait if probation.is_journal_due() => self.write_journal(self.state(), None),
            ProbationStatus::Wait => {}
        }
    }

    /// Requests the checks that are due, retries a postponed step, and ends a step that has timed out.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.poll_monitor(now_ms);
        let Some(attempt) = &self.attempt else { return };
        let start_timeout_ms = self.settings.activation.as_ref().map_or(0, |activation| activation.timeout_ms);
        // A step may have to stop the service first.
        let step_timeout_ms = self.settings.steps.as_ref().map_or(0, |steps| steps.timeout_ms + start_timeout_ms);
        let is_overdue = |since_ms, timeout_ms: u64| now_ms.saturating_sub(since_ms) >= timeout_ms + WATCHDOG_MS;
        match attempt.state {
            AttemptState::Probation { .. } => self.poll_probation(now_ms),
            AttemptState::Starting { since_ms } if is_overdue(since_ms, start_timeout_ms) => {
                self.start_failed(
                    StepFailure { reason: "its start did not end".to_owned(), ..StepFailure::timed_out() },
                    now_ms,
                );
            }
            AttemptState::Stepping { step, since_ms } if is_overdue(since_ms, step_timeout_ms) => {
                self.release_step_ended(&attempt.transaction.clone(), step, Err(StepFailure::timed_out()), now_ms);
            }
            AttemptState::Backoff if !self.is_in_backoff(&attempt.to.artifact, now_ms) => self.switch(false, now_ms),
            _ => {}
        }
    }

    /// Ends the attempt: the release has passed its probation, or needs none.
    pub(super) fn commit(&mut self, now_ms: u64) {
        let Some(InstallAttempt { cause, to, state, .. }) = &self.attempt else { return };
        let health =
            if let AttemptState::Probation { probation, .. } = state { Some(probation.health.clone()) } else { None };
        let version = &to.version;
        let text = match &self.installed {
            _ if *cause == InstallCause::Adoption => format!("found {version} in place"),
            Some(installed) if installed == to => format!("repaired {version}"),
            Some(installed) => format!("installed {version} over {}", installed.version),
            None => format!("installed {version}"),
        };
        self.clear_findings(true);
        self.end_installed(EventKind::Installed, text);
        self.begin_monitor(health, false, now_ms);
    }
}
