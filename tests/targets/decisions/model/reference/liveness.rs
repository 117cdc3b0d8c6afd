//! Liveness: the release that each machine must run once the faults have ended, and the views of it.

use super::{MachineModel, REPORT_DEADLINE_MS, ReferenceModel};
use crate::model::history::{MachineId, ReleaseNumber};
use crate::model::violation::RuleViolation;

impl ReferenceModel {
    /// Time in which any release so far passes all its stages, if each stage succeeds at once.
    fn rollout_deadline_ms(&self) -> u64 {
        let longest_soak_ms = |stage| self.offers.iter().filter_map(|offer| offer.plan.soak_ms(stage)).max();
        (0..).map_while(longest_soak_ms).map(|soak_ms| soak_ms + REPORT_DEADLINE_MS).sum()
    }

    /// Time in which the newest release must open all its stages in a fault-free fleet; 0 if it need not.
    pub(in crate::model) fn newest_rollout_deadline_ms(&self) -> u64 {
        let offer = &self.offers[self.channel.newest().0];
        let soak_times = (0..).map_while(|stage| offer.plan.soak_ms(stage));
        let is_under_way = self.channel.is_usable(offer.release) && !self.channel.is_paused();
        if is_under_way { soak_times.map(|soak_ms| soak_ms + REPORT_DEADLINE_MS).sum() } else { 0 }
    }

    pub(in crate::model) fn has_newest_everywhere(&self) -> bool {
        self.machines.iter().all(|machine| machine.committed == Some(self.channel.newest()))
    }

    /// Checks that a fault-free fleet follows a series of good releases. In each stage, a release may wait for the one
    /// that is furthest before its own soak time counts, so the fleet may be two rollouts behind.
    pub(in crate::model) fn check_starvation(&mut self) {
        let is_ready = |machine: &MachineModel| !machine.is_held && machine.reachable_since_ms.is_some();
        if self.channel.is_paused() || self.has_unanswered_halt || !self.machines.iter().all(is_ready) {
            return;
        }
        let series = self.offers[self.first_undisturbed..].iter().rev();
        let series = series.take_while(|offer| offer.must_complete(&self.machines));
        let deadline_ms = 2 * self.rollout_deadline_ms() + REPORT_DEADLINE_MS;
        let clock_ms = self.channel.stage_clock_ms(self.now_ms);
        // The newest release has a rule of its own.
        let Some(offer) = series.skip(1).find(|offer| offer.published_ms + deadline_ms <= clock_ms) else { return };
        let overdue = offer.release;
        let starved = self.machines.iter().filter(|machine| machine.committed < Some(overdue));
        self.violations.extend(starved.map(|machine| RuleViolation::StarvedMachine {
            machine: machine.id,
            runs: machine.current,
            overdue,
        }));
    }

    /// Checks a machine of the converged fleet: its disk against the rules, and both views against its disk.
    pub(in crate::model) fn check_converged(
        &mut self,
        machine: MachineId,
        disk: Option<ReleaseNumber>,
        status: Option<ReleaseNumber>,
        fleet: Option<ReleaseNumber>,
    ) {
        let host = &self.machines[machine.0];
        assert_eq!(host.current, disk, "the model was told of every switch");
        let is_uncommitted = host.committed.is_none();
        // A first release that has failed stays on the disk, but does not run.
        let has_failed = is_uncommitted && disk.is_some_and(|disk| !self.offers[disk.0].health.works_on(machine));
        let is_right = |shown: Option<ReleaseNumber>| shown == disk || (has_failed && shown.is_none());
        let wrong_view = match disk {
            Some(disk) if is_uncommitted && !has_failed && status.is_none() && self.channel.is_withdrawn(disk) => {
                Some(RuleViolation::UnlistedRelease { machine, disk })
            }
            _ if !is_right(status) => Some(RuleViolation::WrongStatus { machine, disk, status }),
            _ if !is_right(fleet) => Some(RuleViolation::WrongFleetView { machine, disk, fleet }),
            _ => None,
        };
        let wrong_release = self.check_target(host).or_else(|| self.check_fallback(host)).filter(|_| !host.is_held);
        self.violations.extend(wrong_release.into_iter().chain(wrong_view));
    }

    /// Checks that a machine has the release that the operator chose last, if nothing is in its way.
    fn check_target(&self, host: &MachineModel) -> Option<RuleViolation> {
        let (machine, runs) = (host.id, host.current);
        let target = self.rollback_target.unwrap_or(self.channel.newest());
        let offer = &self.offers[target.0];
        if runs == Some(target) || self.channel.is_paused() || !self.channel.is_usable(target) {
            None
        } else if self.rollback_target.is_some() {
            offer.health.works_on(machine).then_some(RuleViolation::MissedRollback { machine, runs, target })
        } else if !offer.must_complete(&self.machines) {
            None
        } else if self.has_unanswered_halt {
            Some(RuleViolation::FixBlockedByHalt { machine, fix: target })
        } else {
            Some(RuleViolation::MissedNewest { machine, runs, newest: target })
        }
    }

    /// Checks that a machine has at least the newest good release that works on it.
    fn check_fallback(&self, host: &MachineModel) -> Option<RuleViolation> {
        let machine = host.id;
        let good = self.listed_good().find(|offer| offer.health.works_on(machine))?.release;
        match host.current.filter(|runs| self.offers[runs.0].health.works_on(machine)) {
            None => Some(RuleViolation::NothingWorks { machine, runs: host.current, good }),
            Some(runs) if self.channel.recalled.contains(&runs) => {
                Some(RuleViolation::KeptRecalled { machine, runs, good })
            }
            Some(runs) if runs < good && !self.channel.is_paused() => {
                Some(RuleViolation::MissedGoodRelease { machine, runs, good })
            }
            Some(_) => None,
        }
    }
}
