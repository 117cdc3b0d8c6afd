//! The steps of an attempt: unpack, switch, start, watch.

use updraft_protocol::digest::Digest;

use super::asking::Ready;
use super::probation::{Probation, ProbationStatus, WATCHDOG_MS};
use super::{Goal, Phase, Subscription, rollback};
use crate::io::{
    AttemptOutcome, EventKind, FailureCause, HookContext, InstallDirection, InstallEffect, InstallResponse,
    InstallState, PatchStep, StepFailure,
};

impl Subscription {
    /// A step that the installer shell was told to take ended.
    pub(crate) fn answered(&mut self, answer: InstallResponse, now_ms: u64) {
        match answer {
            InstallResponse::Staged { transaction, result } => self.staged(&transaction, result, now_ms),
            InstallResponse::HookEnded { transaction, result, output } => {
                self.said(&transaction, "the pre-install hook", &output);
                self.consented(&transaction, result, now_ms);
            }
            InstallResponse::Switched { transaction, result } => self.switch_ended(&transaction, result, now_ms),
            InstallResponse::Activated { transaction, result, output } => {
                self.said(&transaction, "the activation", &output);
                self.activated(&transaction, result, now_ms);
            }
            InstallResponse::Checked { transaction, number, result, output } => {
                // A healthy release need not be listened to.
                if result.is_err() {
                    self.said(&transaction, "the health check", &output);
                }
                self.checked(&transaction, number, result, now_ms);
            }
            InstallResponse::Inspected { release_dir, found } => self.inspected(&release_dir, found, now_ms),
            // Then it is not followed any more.
            InstallResponse::Removed { .. } => {}
        }
    }

    /// Every piece of `artifact` is verified.
    pub(crate) fn artifact_complete(&mut self, artifact: &Digest) {
        if self.state == InstallState::Fetching && self.pursued() == Some(*artifact) {
            self.stage(None);
        }
    }

    /// Has the release unpacked, or made from the installed one and a patch. A mirror only holds it.
    fn stage(&mut self, patch: Option<PatchStep>) {
        self.enter(InstallState::Verified);
        let Some(goal) = &mut self.goal else { return };
        goal.is_patched = patch.is_some();
        let (transaction, release_dir) = (goal.transaction.clone(), goal.to.release_dir.clone());
        match goal.release.clone().filter(|_| self.spec.directory.is_some()) {
            Some(release) => {
                let allow_setuid = self.trial.allow_setuid;
                self.install(InstallEffect::Stage { transaction, release, patch, release_dir, allow_setuid });
            }
            None => "held and served".clone_into(&mut self.reason),
        }
    }

    /// A patch is complete. If the release that it starts from is installed here, then that and the patch make the new
    /// one. This takes less time than making its artifact, and unpacking that.
    pub(crate) fn patch_complete(&mut self, step: &PatchStep) {
        let is_installed = self.installed.as_ref().is_some_and(|installed| installed.artifact == step.from.artifact);
        let is_tree = step.patch.applies_to_tree_of(&step.from);
        if self.state != InstallState::Fetching || self.spec.directory.is_none() || !is_installed || !is_tree {
            return;
        }
        let is_goal = |goal: &Goal| goal.to.artifact == step.to.artifact && goal.why_unpatched.is_none();
        if self.goal.as_ref().is_some_and(is_goal) {
            self.stage(Some(step.clone()));
        }
    }

    /// Whether the release of `artifact` is being made from a patch, is not switched to yet, or waits for the next try.
    pub(crate) fn is_patching(&self, artifact: &Digest, now_ms: u64) -> bool {
        let is_goal = |goal: &Goal| goal.is_patched && goal.to.artifact == *artifact;
        let is_made = matches!(self.state, InstallState::Verified | InstallState::Armed) && self.ready().is_none();
        is_made && self.goal.as_ref().is_some_and(is_goal)
            || self.put_off(now_ms).any(|retry| retry.artifact == *artifact)
    }

    /// Why the release of `artifact` could not be made from the installed one and a patch.
    pub(crate) fn why_unpatched(&self, artifact: &Digest) -> Option<&str> {
        self.goal.as_ref().filter(|goal| goal.to.artifact == *artifact)?.why_unpatched.as_deref()
    }

    /// The artifact of the release that is installed in the directory.
    pub(crate) fn in_place(&self) -> Option<&Digest> {
        self.spec.directory.as_ref().and(self.installed.as_ref()).map(|installed| &installed.artifact)
    }

    /// The directory, and the name of the tree that `artifact` has in it, if it is installed or about to be.
    pub(crate) fn tree_of(&self, artifact: &Digest) -> Option<(String, String)> {
        let goal = self.goal.as_ref().map(|goal| &goal.to);
        let tree = goal.into_iter().chain(&self.installed).find(|tree| tree.artifact == *artifact)?;
        Some((self.spec.directory.clone()?, tree.release_dir.clone()))
    }

    /// Goes on as if there were no patch.
    fn wait_for_artifact(&mut self, reason: String) {
        let Some(goal) = &mut self.goal else { return };
        (goal.is_patched, goal.why_unpatched) = (false, Some(reason));
        self.enter(InstallState::Fetching);
    }

    pub(super) fn is_current(&self, transaction: &str) -> bool {
        self.goal.as_ref().is_some_and(|goal| goal.transaction == transaction)
    }

    /// Unpacking ended.
    pub(crate) fn staged(&mut self, transaction: &str, result: Result<Option<String>, StepFailure>, now_ms: u64) {
        if !self.is_current(transaction) || self.state != InstallState::Verified {
            return;
        }
        let note = match result {
            Ok(note) => note.map(|note| format!("; {note}")).unwrap_or_default(),
            Err(failure)
                if failure.cause != FailureCause::NoSpace && self.goal.as_ref().is_some_and(|goal| goal.is_patched) =>
            {
                return self.wait_for_artifact(failure.reason);
            }
            Err(failure) if failure.cause == FailureCause::Release => return self.refuse(&failure.reason),
            Err(failure) => return self.retry_later(&failure.reason, now_ms),
        };
        if let Some(Goal { to, .. }) = &self.goal {
            let (version, text) = (to.version.clone(), format!("unpacked to releases/{}{note}", to.release_dir));
            self.tell(EventKind::Staged, version, text);
        }
        if !self.has_to_wait() {
            self.arm();
        } else if let Some(goal) = &mut self.goal {
            // The next plan goes on.
            goal.phase = Phase::Ready(Ready::new(now_ms));
        }
    }

    /// Decides the switch, forward or back.
    pub(super) fn arm(&mut self) {
        let Some(goal) = &mut self.goal else { return };
        goal.attempts = goal.attempts.saturating_add(1);
        goal.phase = Phase::Working;
        if goal.direction.is_rollback() {
            goal.transaction = rollback::name(&goal.transaction, goal.attempts);
        }
        let (transaction, release_dir) = (goal.transaction.clone(), goal.to.release_dir.clone());
        let is_new = !goal.direction.is_rollback();
        self.enter(if is_new { InstallState::Armed } else { InstallState::RollingBack });
        self.install(InstallEffect::Switch { transaction, release_dir, is_new });
    }

    /// The link was swapped, or could not be.
    pub(crate) fn switch_ended(&mut self, transaction: &str, result: Result<(), StepFailure>, now_ms: u64) {
        let waits = self.goal.as_ref().is_some_and(|goal| matches!(goal.phase, Phase::Working));
        if !self.is_current(transaction) || !waits {
            return;
        }
        match (self.state, result) {
            (InstallState::Armed, Ok(())) => {
                self.enter(InstallState::Switched);
                self.start(now_ms);
            }
            (InstallState::RollingBack, Ok(())) => {
                let attempts = self.goal.as_ref().map_or(0, |goal| goal.attempts);
                if self.trial.is_exhausted(attempts) {
                    self.finish_rollback(Some("it was tried too often"));
                } else {
                    self.start(now_ms);
                }
            }
            (InstallState::RollingBack, Err(failure)) if failure.cause == FailureCause::Release => {
                self.lost(&failure.reason);
            }
            (InstallState::RollingBack, Err(failure)) => self.step_again_later(&failure.reason, now_ms),
            (InstallState::Armed, Err(failure)) => self.retry_later(&failure.reason, now_ms),
            _ => {}
        }
    }

    /// Starts what `current` points at now.
    pub(super) fn start(&mut self, now_ms: u64) {
        let (subject, is_first) = (self.subject(), self.is_first());
        let Some(goal) = &mut self.goal else { return };
        if goal.runs {
            return self.started(now_ms);
        }
        let Some(activation) = self.trial.activation.clone() else { return self.started(now_ms) };
        goal.phase = Phase::Starting { since_ms: now_ms };
        // What is started anew proves itself anew.
        goal.left_ms = None;
        self.reason = format!("starting {}", goal.to.version);
        let transaction = goal.transaction.clone();
        if let Some(subject) = subject {
            self.install(InstallEffect::Activate { transaction, activation, context: subject, is_first });
        }
    }

    /// Whether the release that is started is neither repaired nor gone back to.
    fn is_first(&self) -> bool {
        let is_first = |goal: &Goal| !goal.direction.is_rollback() && self.installed.as_ref() != Some(&goal.to);
        self.goal.as_ref().is_some_and(is_first)
    }

    pub(super) fn subject(&self) -> Option<HookContext> {
        let goal = self.goal.as_ref()?;
        Some(HookContext {
            product: self.spec.product.clone(),
            version: goal.to.version.clone(),
            previous: goal.from.as_ref().map(|from| from.version.clone()),
        })
    }

    /// The activation ended, or was given up.
    pub(crate) fn activated(&mut self, transaction: &str, result: Result<(), StepFailure>, now_ms: u64) {
        let starting = self.goal.as_ref().is_some_and(|goal| matches!(goal.phase, Phase::Starting { .. }));
        if !self.is_current(transaction) || !starting {
            return;
        }
        match (self.state, result) {
            (_, Ok(())) => self.started(now_ms),
            // It was not tried: its line could not be written.
            (_, Err(failure)) if failure.cause == FailureCause::Environment => {
                self.step_again_later(&failure.reason, now_ms);
            }
            (InstallState::Switched, Err(failure)) if failure.cause == FailureCause::Starter => {
                self.retry_later(&failure.reason, now_ms);
                self.roll_back(InstallDirection::BackUntried, &failure.reason);
            }
            (InstallState::Switched, Err(failure)) => self.roll_back(InstallDirection::Back, &failure.reason),
            (_, Err(failure)) => self.back_not_started(&failure, now_ms),
        }
    }

    /// A step was not begun, so that it does not count.
    fn step_again_later(&mut self, reason: &str, now_ms: u64) {
        if let Some(goal) = &mut self.goal {
            goal.attempts = goal.attempts.saturating_sub(1);
        }
        self.retry_later(reason, now_ms);
    }

    /// What `current` points at was started, or needs no start.
    pub(super) fn started(&mut self, now_ms: u64) {
        let Some(goal) = &mut self.goal else { return };
        if goal.direction.is_rollback() {
            return self.finish_rollback(None);
        }
        let Some(health) = self.trial.health.clone() else { return self.commit() };
        goal.phase = Phase::Watched(Box::new(Probation::new(health, goal.left_ms, now_ms)));
        self.enter(InstallState::Probation);
        self.watch(now_ms);
    }

    pub(crate) fn checked(&mut self, transaction: &str, number: u32, result: Result<(), String>, now_ms: u64) {
        if !self.is_current(transaction) || self.state != InstallState::Probation {
            return;
        }
        if let Some(Goal { phase: Phase::Watched(probation), to, .. }) = &mut self.goal {
            let last = result.as_ref().map_or_else(|reason| format!("; {reason}"), |()| String::new());
            probation.answered(number, result);
            let seconds = probation.remaining_ms().div_ceil(1_000);
            self.reason = format!("{} is on probation, {seconds} s of it are left{last}", to.version);
        }
        self.watch(now_ms);
    }

    /// Looks at a release on probation.
    fn watch(&mut self, now_ms: u64) {
        let (subject, is_first) = (self.subject(), self.is_first());
        let Some(Goal { phase: Phase::Watched(probation), transaction, .. }) = &mut self.goal else { return };
        match probation.poll(now_ms) {
            ProbationStatus::Passed => self.commit(),
            ProbationStatus::Failed(reason) => self.roll_back(InstallDirection::Back, &reason),
            ProbationStatus::Check(number) => {
                let Some(subject) = subject else { return };
                let health = probation.health().clone();
                let (transaction, check, timeout_ms) = (transaction.clone(), health.check, health.timeout_ms);
                self.install(InstallEffect::Check {
                    transaction,
                    number,
                    check,
                    timeout_ms,
                    context: subject,
                    is_first,
                });
            }
            ProbationStatus::Wait if probation.is_journal_due() => self.write_line(None),
            ProbationStatus::Wait => {}
        }
    }

    /// Time passed: what was put off is tried, and what is silent for too long is given up.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        let Some(goal) = &self.goal else { return };
        match goal.phase {
            Phase::Working | Phase::Ready(_) => {}
            Phase::Watched(_) => self.watch(now_ms),
            Phase::Starting { since_ms } => {
                let timeout_ms = self.trial.activation.as_ref().map_or(0, |activation| activation.timeout_ms);
                if now_ms.saturating_sub(since_ms) >= timeout_ms.saturating_add(WATCHDOG_MS) {
                    let failure =
                        StepFailure { reason: "its start did not end".to_owned(), cause: FailureCause::Release };
                    self.activated(&goal.transaction.clone(), Err(failure), now_ms);
                }
            }
            Phase::Waiting if self.put_off(now_ms).any(|retry| retry.artifact == goal.to.artifact) => {}
            Phase::Waiting => self.arm(),
        }
    }

    /// The release proved itself, or needed no proof.
    fn commit(&mut self) {
        let Some(goal) = self.goal.take() else { return };
        let version = &goal.to.version;
        let text = match self.installed.replace(goal.to.clone()) {
            Some(from) if from == goal.to => {
                self.repaired();
                format!("repaired {version}")
            }
            Some(from) => {
                let text = format!("installed {version} over {}", from.version);
                self.previous = Some(from);
                text
            }
            None => format!("installed {version}"),
        };
        self.state = InstallState::Committed;
        let outcome = AttemptOutcome {
            kind: EventKind::Installed,
            version: version.clone(),
            text,
            installed: Some((goal.to.clone(), self.previous.clone())),
            quarantine: None,
        };
        self.end(goal, outcome);
    }

    /// The artifact itself is bad. There is nothing to wait for, least of all with the release that repairs it.
    fn refuse(&mut self, reason: &str) {
        let Some(goal) = self.goal.take() else { return };
        self.state = self.rest();
        let text = format!("{} cannot be installed: {reason}", goal.to.version);
        let outcome = self.failure(&goal.to, reason, text);
        self.end(goal, outcome);
    }
}
