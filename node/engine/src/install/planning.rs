//! The exchange with the planner: a subscription describes its situation, and carries out the plan.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Platform;
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;

use super::attempt::{AttemptState, InstallAttempt};
use super::maintenance::OwnWindows;
use super::plan::{Assignment, Gate, GateName, InstallCause, LocalSituation, Plan, PlanAction, PlanInput, plan};
use super::{ProgramState, Subscription};
use crate::io::{EventKind, InstalledRelease, Now, PatchStep};
use crate::metadata::catalog::CatalogView;

/// The state of the node that the plans of all its subscriptions depend on.
pub(crate) struct PlanContext<'a> {
    pub(crate) view: Option<&'a CatalogView>,
    pub(crate) platform: &'a Platform,
    pub(crate) labels: &'a Labels,
    pub(crate) node_id: &'a [u8],
    pub(crate) windows: &'a OwnWindows,
    /// The reason why the machine lacks its turn; `None` if it has one.
    pub(crate) turn_denial: Option<&'a str>,
    /// Monotonic time until which the node waits for fresh metadata.
    pub(crate) metadata_deadline_ms: Option<u64>,
    pub(crate) now: Now,
}

impl Subscription {
    fn situation(&self) -> LocalSituation<'_> {
        match (&self.attempt, self.program) {
            (Some(InstallAttempt { state: AttemptState::Failed { cause, .. }, to, .. }), _) => {
                LocalSituation::Failed(*cause, to)
            }
            (Some(InstallAttempt { state: AttemptState::Probation { .. }, cause, to, .. }), _) => {
                LocalSituation::Probation(*cause, to)
            }
            _ if self.is_busy() => LocalSituation::Busy,
            // The successor has passed its probation, and the node has restarted since.
            _ if self.assignment == Assignment::Unassigned && self.is_suspended() => LocalSituation::Stopped,
            (_, ProgramState::Ended) => LocalSituation::Ended,
            (_, ProgramState::Stopped) => LocalSituation::Stopped,
            _ => LocalSituation::Ready,
        }
    }

    /// Whether the node has stopped this product for a successor, in this run or an earlier one.
    pub(crate) fn is_suspended(&self) -> bool {
        self.journal.as_ref().is_some_and(|entry| entry.is_suspended)
    }

    /// Whether an attempt has failed, and cannot continue without a plan.
    pub(crate) fn needs_plan(&self) -> bool {
        matches!(self.situation(), LocalSituation::Failed(..))
    }

    pub(super) fn plan_input<'a>(&'a self, context: &PlanContext<'a>) -> PlanInput<'a> {
        let spec = &self.spec;
        let now = context.now;
        // The turn and fresh metadata matter only at the moment of a change.
        let is_due = self.unpacked_since_ms().is_some() || self.assignment == Assignment::Unassigned;
        PlanInput {
            node_id: Some(context.node_id),
            installed: self.installed.as_ref().map(|installed| &installed.version),
            rollback_target: self.installed.as_ref(),
            is_from_other_channel: self.source_channel.as_ref().is_some_and(|source| *source != spec.channel),
            min_version: self.min_version.as_ref(),
            package_version: self.settings.package_version.as_ref(),
            damage: self.damage(),
            is_unhealthy: self.fault.is_some(),
            situation: self.situation(),
            assignment: &self.assignment,
            predecessor: self.predecessor.as_ref(),
            request: self.install_request(),
            holds: Some(&self.holds),
            quarantine: self.quarantined(now.wall).collect(),
            backoffs: self.step_backoffs(now).collect(),
            windows: spec.directory.as_ref().map(|_| context.windows),
            unpacking: self.unpacking(),
            hook_objection: self.hook_objection(now.wall),
            turn_denial: if is_due && self.takes_turns { context.turn_denial } else { None },
            metadata_deadline: if is_due { context.metadata_deadline_ms.map(|at_ms| now.wall_at(at_ms)) } else { None },
            ..PlanInput::new(&spec.product, &spec.channel, spec.platform(context.platform), context.labels)
        }
    }

    /// Makes the next plan. `is_installed_stored` is true if the store has the artifact of the installed release.
    pub(crate) fn next_plan(&mut self, context: &PlanContext<'_>, is_installed_stored: bool) -> Plan {
        self.start_quarantine_timers(context.now.wall);
        if let Some(view) = context.view {
            self.track_source_channel(view);
            self.identify_adopted(view, context.platform);
            if let Some(attempt) = &mut self.attempt {
                let policy = view.policy(&self.spec.product, &self.spec.channel).ok().flatten();
                attempt.is_yanked = policy.is_some_and(|policy| policy.yanked.contains(&attempt.to.version));
            }
        }
        loop {
            let input = PlanInput { is_installed_stored, ..self.plan_input(context) };
            let plan = plan(context.view, &input, context.now.wall);
            // A request that has ended must not affect the plan that is carried out.
            if !self.end_futile_request(&plan, context.now.mono_ms) {
                return plan;
            }
        }
    }

    /// Ends a channel switch once the new channel has offered the installed release. From then on, a halt or a yank of
    /// that release moves nothing. The journal does not know an adopted release, so the signed metadata names its
    /// channel.
    fn track_source_channel(&mut self, view: &CatalogView) {
        let spec = &self.spec;
        let adopted = self.running().filter(|tree| tree.artifact == Digest::ZERO || self.unproven.is_some());
        if !self.is_assigned || self.source_channel.as_ref() == Some(&spec.channel) && adopted.is_none() {
            return;
        }
        let Ok(Some(policy)) = view.policy(&spec.product, &spec.channel) else { return };
        let is_known = |InstalledRelease { version, .. }: &InstalledRelease| {
            policy.offer(version).is_some() || policy.past.contains_key(version) || policy.yanked.contains(version)
        };
        let foreign = adopted
            .and_then(|tree| view.releases_of(&spec.product).iter().find(|release| release.id.version == tree.version))
            .filter(|release| !release.channels.contains(&spec.channel));
        let has_ended = self.source_channel.is_none() || self.installed.as_ref().is_none_or(is_known);
        let source = foreign.map_or(has_ended.then_some(&spec.channel), |release| release.channels.first());
        if source.is_some() && source != self.source_channel.as_ref() {
            self.source_channel = source.cloned();
            self.amend_journal(|_| {});
        }
    }

    /// Carries out a plan. `transaction` makes the id of a new attempt, and `patch` is the way in which the planned
    /// release is downloaded.
    pub(crate) fn carry_out(
        &mut self,
        plan: Plan,
        transaction: impl FnOnce() -> String,
        patch: Option<&PatchStep>,
        now: Now,
    ) {
        match &plan.action {
            Some((cause, PlanAction::Install { release, waits_for })) => {
                self.begin_install(*cause, release, transaction, patch);
                self.switch_when_cleared(waits_for.as_ref(), now);
            }
            Some((cause, PlanAction::RollBack(to))) => self.leave_current(*cause, to.clone(), now.mono_ms),
            Some((_, PlanAction::Start)) => self.restart_program(transaction(), now.mono_ms),
            Some((_, PlanAction::Stop)) => {
                self.abandon();
                self.amend_journal(|entry| entry.is_suspended = true);
                self.stop_program();
            }
            // The engine removes a subscription itself.
            Some((_, PlanAction::Remove { .. } | PlanAction::Refuse(_))) | None => self.abandon(),
        }
        self.plan = Some(plan);
    }

    /// Begins to install or mirror `release`, unless that is under way. Supersedes an earlier attempt.
    pub(super) fn begin_install(
        &mut self,
        cause: InstallCause,
        release: &Arc<Release>,
        transaction: impl FnOnce() -> String,
        patch: Option<&PatchStep>,
    ) {
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.release() == Some(release)) {
            attempt.cause = cause;
            return;
        }
        self.abandon();
        let attempt = InstallAttempt::new(transaction(), cause, self.installed.clone(), super::tree_of(release));
        self.attempt = Some(InstallAttempt { irreversible_since: release.irreversible_since.clone(), ..attempt });
        self.enter(AttemptState::Fetching { release: release.clone(), patch_error: None });
        // At a retry, the download is complete already.
        if self.backoffs.iter().all(|backoff| backoff.artifact != release.artifact) {
            let how = patch.map(|patch| format!(" as a {patch}")).unwrap_or_default();
            self.emit(EventKind::FetchStarted, release.id.version.clone(), format!("fetching {}{how}", release.id));
        }
    }

    /// Switches to the unpacked release, unless a gate or a running predecessor holds it back.
    pub(super) fn switch_when_cleared(&mut self, waits_for: Option<&Gate>, now: Now) {
        let Some(attempt) = self.attempt.as_ref() else { return };
        if self.unpacked_since_ms().is_none() {
            return;
        }
        let version = attempt.to.version.clone();
        match (waits_for, self.predecessor.as_ref().filter(|old| !old.is_stopped)) {
            (Some(gate), _) => {
                self.reason = format!("{version} is unpacked; {}", gate.reason);
                if matches!(gate.name, GateName::Consent | GateName::Turn) {
                    self.poll_hook(gate.name == GateName::Consent, now);
                }
            }
            (None, Some(old)) => self.reason = format!("{version} is unpacked; {} is stopped first", old.product),
            (None, None) => {
                if self.install_request().is_some() {
                    self.unhold(Some(&version));
                }
                if let Some(attempt) = &mut self.attempt {
                    // A repair restores the release that runs, even a yanked one.
                    attempt.is_cancellable = attempt.cause != InstallCause::Repair;
                }
                self.switch(false, now.mono_ms);
            }
        }
    }

    /// The cause of the change that is ready to begin, and the gate that still holds it back.
    fn pending_change(&self) -> Option<(InstallCause, Option<GateName>)> {
        let (cause, waits_for) = match self.plan.as_ref()?.action.as_ref()? {
            (cause, PlanAction::Install { waits_for, .. }) if self.unpacked_since_ms().is_some() => (cause, waits_for),
            (cause, PlanAction::Remove { waits_for }) => (cause, waits_for),
            _ => return None,
        };
        Some((*cause, waits_for.as_ref().map(|gate| gate.name)))
    }

    /// Whether the plan lets the engine remove this product now.
    pub(crate) fn may_be_removed(&self) -> bool {
        self.pending_change() == Some((InstallCause::Remove, None))
    }

    /// Whether this product runs or is about to, without having passed its probation.
    pub(crate) fn is_taking_over(&self) -> bool {
        self.installed.is_none() && (self.is_busy() || self.pending_change() == Some((InstallCause::Replace, None)))
    }

    /// The version for which this machine needs its turn in a rolling update, and whether that install has begun.
    pub(crate) fn needs_turn(&self) -> Option<(&Version, bool)> {
        let release = self.attempt.as_ref().map(|attempt| &attempt.to).or(self.installed.as_ref())?;
        // After a restart, the release that an irreversible one replaces no longer counts as installed.
        let replaced = self.installed.as_ref().or(self.attempt.as_ref().and_then(|attempt| attempt.from.as_ref()));
        let has_begun =
            (self.is_switching() || self.is_returning()) && (replaced.is_some() || self.predecessor.is_some());
        let is_next = matches!(self.pending_change(), Some((_, Some(GateName::Turn)) | (InstallCause::Replace, None)));
        (self.takes_turns && (has_begun || is_next)).then_some((&release.version, has_begun))
    }
}
