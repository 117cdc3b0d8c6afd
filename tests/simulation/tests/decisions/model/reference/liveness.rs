//! Liveness: the release that each machine must run once it has had time, and the views of it.

use super::machine::MachineModel;
use super::safety::MachineView;
use super::{CONNECT_DEADLINE_MS, INSTALL_DEADLINE_MS, REPORT_DEADLINE_MS, ReferenceModel, TIMER_DEADLINE_MS};
use crate::model::history::{DeploymentRing, HOUR_MS, MachineId, ReleaseNumber, WINDOW_INTERVAL_MS};
use crate::model::violation::RuleViolation;

impl ReferenceModel {
    /// Checks that the seed and all machines have done what they have had time for.
    pub(in crate::model) fn check_deadlines(&mut self) {
        let late = || {
            self.machines.iter().find_map(|host| {
                self.check_attempt(host).or_else(|| self.check_target(host)).or_else(|| self.check_in_service(host))
            })
        };
        self.report(self.check_progress().or_else(late));
    }

    fn check_attempt(&self, host: &MachineModel) -> Option<RuleViolation> {
        let attempt = host.attempt?;
        if !host.has_run(host.attempted_ms, INSTALL_DEADLINE_MS, self.now_ms) {
            return None;
        }
        Some(RuleViolation::StuckAttempt { machine: host.id, release: attempt.release })
    }

    /// Checks that a machine has the newest release that it can have, or none if the product is not assigned.
    fn check_target(&self, host: &MachineModel) -> Option<RuleViolation> {
        let machine = host.id;
        let runs = host.current;
        let view = MachineView { model: self, host, known: &self.channel, committed: host.committed };
        if !view.wants_product() {
            let must_remove = runs.is_some() && !host.holds.everything && self.channel.pause.is_none();
            let is_late = must_remove && self.is_overdue(view, runs?, false, false)?;
            return is_late.then_some(RuleViolation::MissedRemoval { machine });
        }
        let target = view.target()?;
        let is_late = self.is_overdue(view, target, view.needs_release(), view.is_urgent(target))?;
        is_late.then_some(RuleViolation::MissedRelease { machine, runs, target })
    }

    /// Whether a machine has had time for a change that concerns `release`; `None` if it may wait for ever.
    fn is_overdue(
        &self,
        view: MachineView<'_>,
        release: ReleaseNumber,
        is_rollback: bool,
        is_urgent: bool,
    ) -> Option<bool> {
        let host = Some(view.host).filter(|host| host.is_settled && host.attempt.is_none())?;
        let connected_ms = host.reachable_since_ms? + CONNECT_DEADLINE_MS;
        let turn_ms = if view.takes_turns() { self.turn_due_ms(host.committed?.min(release), is_rollback)? } else { 0 };
        let delays_ms = [turn_ms, self.channel_changed_ms, host.changed_ms, host.attempted_ms, host.disk_full_until_ms];
        let since_ms = delays_ms.into_iter().fold(connected_ms, u64::max);
        let window_ms = if host.spec.has_windows && !is_rollback && !is_urgent { WINDOW_INTERVAL_MS } else { 0 };
        Some(since_ms.saturating_add(window_ms + INSTALL_DEADLINE_MS) <= self.now_ms)
    }

    /// The time by which a machine has had its turn; `None` if it may wait for ever. An update waits for an absent
    /// machine that may hold a turn, and after a failure of a release from `first` on. A rollback waits for neither.
    /// Both wait for an unhealthy machine.
    fn turn_due_ms(&self, first: ReleaseNumber, is_rollback: bool) -> Option<u64> {
        let has_failed =
            self.releases[first.0..].iter().flat_map(|release| &release.results).any(|on| on.has_ever_failed);
        let all_connected = self.machines.iter().all(|other| other.is_connected(self.now_ms));
        let active_ms = |other: &MachineModel| match other.reachable_since_ms {
            Some(since_ms) => other.attempted_ms.max(since_ms + CONNECT_DEADLINE_MS),
            None => other.last_reachable_ms,
        };
        let last_ms = self.machines.iter().map(active_ms).max()?.max(self.channel_changed_ms);
        let last_ms = self.machines.iter().map(|other| other.last_unhealthy_ms).fold(last_ms, u64::max);
        let all_healthy = self.machines.iter().all(|other| other.outages.is_empty());
        (all_healthy && (is_rollback || (all_connected && !has_failed))).then_some(last_ms + TIMER_DEADLINE_MS)
    }

    /// Checks the views of a machine that is not installing against its disk.
    pub(in crate::model) fn check_views(
        &mut self,
        machine: MachineId,
        disk: Option<ReleaseNumber>,
        status: Option<ReleaseNumber>,
        fleet: Option<ReleaseNumber>,
    ) {
        let host = &self.machines[machine.0];
        assert_eq!(host.current, disk, "the model was told of every switch");
        // A first release that has failed stays on the disk, but does not run.
        let has_failed = disk.is_some_and(|disk| !self.release(disk).spec.health.works_on(machine));
        let is_right = |shown: Option<ReleaseNumber>| shown == disk || (has_failed && shown.is_none());
        let is_reported = host.is_settled && host.has_reported(host.attempted_ms, self.now_ms);
        self.report(match () {
            () if host.recovery.is_some() => None,
            () if !is_right(status) => Some(RuleViolation::WrongStatus { machine, disk, status }),
            () => (is_reported && !is_right(fleet)).then_some(RuleViolation::WrongFleetView { machine, disk, fleet }),
        });
    }

    /// Checks that the fleet view shows a failure of the newest release, also while the machine retries it.
    pub(in crate::model) fn check_shown_failure(&mut self, machine: MachineId, shows_failure: impl FnOnce() -> bool) {
        let host = &self.machines[machine.0];
        let release = self.channel.newest();
        let is_standing = self.release(release).on(host).reported() == Some(false)
            && !self.channel.yanked.contains(&release)
            && MachineView { model: self, host, known: &self.channel, committed: host.committed }.wants_product()
            && host.current <= Some(release)
            && host.is_settled
            && host.is_connected(self.now_ms)
            && self.has_elapsed(self.channel_changed_ms, REPORT_DEADLINE_MS)
            && !host.holds.everything
            && host.holds.releases.is_empty();
        self.report((is_standing && !shows_failure()).then_some(RuleViolation::HiddenFailure { machine, release }));
    }

    /// Time in which all deadlines pass after the faults have ended, unless a stage opens.
    pub(in crate::model) fn settling_time_ms(&self) -> u64 {
        let has_windows = self.machines.iter().any(|host| host.spec.has_windows);
        2 * HOUR_MS + if has_windows { WINDOW_INTERVAL_MS } else { 0 }
    }

    /// Time in which the newest release must reach all machines of a fleet without faults; `None` if it need not.
    pub(in crate::model) fn rollout_deadline_ms(&self) -> Option<u64> {
        let channel = &self.channel;
        let newest = self.channel.newest();
        let release = self.release(newest);
        let offer = channel.offers[&newest];
        let is_willing = |host: &MachineModel| {
            MachineView { model: self, host, known: channel, committed: host.committed }.wants_product()
                && release.spec.health.works_on(host.id)
                && release.percentile(host).is_some()
                && host.min_release <= Some(newest)
                && !host.was_stranded
                && !host.may_be_unhealthy_with(newest)
                && !(host.is_terminated || host.holds.covers(newest) || release.on(host).has_ever_failed)
                && (host.current <= Some(newest) || channel.rollback_target == Some(newest))
        };
        // A percentage is widened until it has a machine. A label that has none blocks the rollout.
        let has_canary =
            offer.first_percent.is_some() || self.machines.iter().any(|host| host.spec.ring == DeploymentRing::Lab);
        let is_under_way = channel.is_active(newest) && channel.pause.is_none() && release.min_from().is_none();
        let turns_ms = channel.turns.map_or(0, |_| self.machines.len() as u64 * WINDOW_INTERVAL_MS);
        let stages = offer.stage..=offer.plan.last_stage();
        let deadline_ms =
            stages.map(|stage| offer.plan.soak_ms(stage).unwrap_or(0) + self.settling_time_ms() + turns_ms).sum();
        (is_under_way && has_canary && self.machines.iter().all(is_willing)).then_some(deadline_ms)
    }

    pub(in crate::model) fn has_newest_everywhere(&self) -> bool {
        self.machines.iter().all(|host| host.committed == Some(self.channel.newest()))
    }

    /// Checks the fleet after [`ReferenceModel::rollout_deadline_ms`].
    pub(in crate::model) fn check_rollout(&mut self) {
        let release = self.channel.newest();
        self.report((!self.has_newest_everywhere()).then_some(RuleViolation::IncompleteRollout { release }));
    }
}
