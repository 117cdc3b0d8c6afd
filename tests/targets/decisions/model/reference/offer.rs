//! One release with its own rollout: its results, and the stages that these can have opened.

use std::collections::BTreeMap;

use super::{ChannelState, MachineModel};
use crate::model::history::{
    DeploymentRing, MAX_MACHINES, MINUTE_MS, MachineId, ReleaseHealth, ReleaseNumber, RolloutPlan, StageSelector,
};

/// The default failure rate that stops a rollout.
const HALT_PERCENT: usize = 20;
/// The default number of results that a halt needs, unless the open stages reach fewer machines.
const HALT_MIN_RESULTS: usize = 5;
/// Time by which a stage may open early. Signed times are whole seconds, and each pause rounds again.
const ROUNDING_TOLERANCE_MS: u64 = MINUTE_MS;

/// The last attempt that has ended on one machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct AttemptResult {
    pub(super) passed: bool,
    ended_ms: u64,
    /// The attempt began in an open stage, with no operator's help.
    is_in_turn: bool,
    /// The seed certainly knows the result.
    is_reported: bool,
}

#[derive(Debug)]
pub(super) struct ReleaseOffer {
    pub(super) release: ReleaseNumber,
    pub(super) health: ReleaseHealth,
    pub(super) plan: RolloutPlan,
    /// The rollout percentile of each machine, in hundredths of a percent.
    percentiles: [u16; MAX_MACHINES],
    /// The clock of the stages at the publication.
    pub(super) published_ms: u64,
    /// The highest percentile to which the seed may have widened the first stage, so that it has a machine.
    widened_to: Option<u16>,
    /// The last stage that can be open.
    open_stage: usize,
    /// The earliest time at which that stage can have passed, by the clock of the stages.
    passed_ms: Option<u64>,
    /// A rollback has opened all stages, rightly or not.
    is_rollback_target: bool,
    pub(super) results: BTreeMap<MachineId, AttemptResult>,
    /// The release has failed somewhere, even if that was forgiven.
    pub(super) has_failed: bool,
}

impl ReleaseOffer {
    pub(super) fn new(
        release: ReleaseNumber,
        health: ReleaseHealth,
        plan: RolloutPlan,
        percentiles: [u16; MAX_MACHINES],
        published_ms: u64,
    ) -> Self {
        Self {
            release,
            health,
            plan,
            percentiles,
            published_ms,
            widened_to: None,
            open_stage: 0,
            passed_ms: None,
            is_rollback_target: false,
            results: BTreeMap::new(),
            has_failed: false,
        }
    }

    /// The first stage of the plan that matches a machine.
    fn planned_stage(&self, machine: &MachineModel) -> usize {
        let matches = |(selector, _): &(StageSelector, u64)| match selector {
            StageSelector::Lab => machine.ring == DeploymentRing::Lab,
            StageSelector::Percent(percent) => self.percentiles[machine.id.0] < percent * 100,
        };
        self.plan.0.iter().position(matches).expect("the last stage reaches all machines")
    }

    /// The earliest stage that a machine can be in.
    pub(super) fn stage_of(&self, machine: &MachineModel) -> usize {
        if Some(self.percentiles[machine.id.0]) <= self.widened_to { 0 } else { self.planned_stage(machine) }
    }

    /// Whether the results so far can have opened a machine's stage.
    pub(super) fn may_reach(&self, machine: &MachineModel) -> bool {
        self.stage_of(machine) <= self.open_stage
    }

    /// Whether the plan's time for a machine's stage has come, whatever the results are.
    pub(super) fn is_due(&self, machine: &MachineModel, stage_clock_ms: u64) -> bool {
        let start_ms = self.published_ms + self.plan.start_ms(self.stage_of(machine));
        self.is_rollback_target || start_ms <= stage_clock_ms + ROUNDING_TOLERANCE_MS
    }

    pub(super) fn may_be_fully_open(&self) -> bool {
        self.open_stage == self.plan.last_stage()
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.results.values().any(|result| result.passed)
    }

    /// Whether a machine of an earlier stage than `stage` has a failure as its result.
    pub(super) fn has_failed_before(&self, stage: usize, machines: &[MachineModel]) -> bool {
        self.results.iter().any(|(machine, result)| !result.passed && self.stage_of(&machines[machine.0]) < stage)
    }

    /// Whether a correct seed can have taken the release for good. Ignores halts and yanks.
    pub(super) fn may_be_good(&self) -> bool {
        self.may_be_fully_open() && self.has_succeeded()
    }

    /// Whether every correct seed has taken the release for good: it knows of a success in the last stage, and there
    /// was no failure. Ignores halts and yanks.
    pub(super) fn must_be_good(&self) -> bool {
        !self.has_failed && self.results.values().any(|result| result.passed && result.is_reported && result.is_in_turn)
    }

    /// Whether the rollout must reach all these machines in the end, unless an operator or a newer release interferes.
    pub(super) fn must_complete(&self, machines: &[MachineModel]) -> bool {
        // A percentage is widened until it has a machine. A label that has none blocks the rollout.
        let is_label = self.plan.0[0].0 == StageSelector::Lab;
        let is_canary = |machine: &MachineModel| !machine.is_held && (!is_label || self.planned_stage(machine) == 0);
        machines.iter().all(|machine| self.health.works_on(machine.id)) && machines.iter().any(is_canary)
    }

    /// The numbers of failures and of results, if every correct seed has halted the release because of them.
    pub(super) fn must_halt(&self, machines: &[MachineModel]) -> Option<(usize, usize)> {
        let reached = machines.iter().filter(|machine| self.may_reach(machine));
        let results: Vec<_> = reached.clone().filter_map(|machine| self.results.get(&machine.id)).collect();
        let is_complete = results.len() >= reached.count().min(HALT_MIN_RESULTS)
            && self.results.values().all(|result| result.is_reported);
        let failures = results.iter().filter(|result| !result.passed).count();
        // A release that is proven does not halt any more.
        (is_complete && self.is_too_many(failures) && !self.may_be_good()).then_some((failures, results.len()))
    }

    fn is_too_many(&self, failures: usize) -> bool {
        failures > 0 && failures * 100 >= HALT_PERCENT * self.results.len()
    }

    /// Records the end of an attempt. A retry with the same end changes nothing.
    pub(super) fn record(&mut self, machine: &MachineModel, passed: bool, now_ms: u64) {
        self.has_failed |= !passed;
        if self.results.get(&machine.id).is_none_or(|result| result.passed != passed) {
            let is_in_turn = machine.is_in_turn && self.stage_of(machine) == self.plan.last_stage();
            self.results.insert(machine.id, AttemptResult { passed, ended_ms: now_ms, is_in_turn, is_reported: false });
        }
    }

    pub(super) fn forgive_failures(&mut self) {
        self.results.retain(|_, result| result.passed);
    }

    /// Adopts a rollback to this release, which offers it to all machines.
    pub(super) fn open_to_all(&mut self) {
        (self.open_stage, self.is_rollback_target) = (self.plan.last_stage(), true);
        self.forgive_failures();
    }

    /// Marks the results that the seed must have received by now.
    pub(super) fn note_reports(&mut self, machines: &[MachineModel], now_ms: u64) {
        for (machine, result) in &mut self.results {
            result.is_reported |= machines[machine.0].has_reported(result.ended_ms, now_ms);
        }
    }

    /// Opens every stage that a correct seed can have opened in an interval in which nothing else has happened.
    pub(super) fn open_stages(&mut self, machines: &[MachineModel], channel: &ChannelState, from_ms: u64, to_ms: u64) {
        if self.open_stage == 0 && self.plan.0[0].0 != StageSelector::Lab {
            let expected = machines.iter().filter(|machine| machine.is_expected(from_ms));
            let lowest = expected.map(|machine| self.percentiles[machine.id.0]).min();
            self.widened_to = self.widened_to.max(Some(lowest.unwrap_or(u16::MAX)));
        }
        while let Some(soak_ms) = self.plan.soak_ms(self.open_stage) {
            if self.passed_ms.is_none() && self.may_have_passed(machines, from_ms) {
                self.passed_ms = Some(channel.stage_clock_ms(from_ms));
            }
            let deadline_ms = channel.stage_clock_ms(to_ms) + ROUNDING_TOLERANCE_MS;
            let has_soaked = self.passed_ms.is_some_and(|passed_ms| passed_ms + soak_ms <= deadline_ms);
            let failures = self.results.values().filter(|result| !result.passed && result.is_reported).count();
            if !has_soaked || self.is_too_many(failures) {
                return;
            }
            (self.open_stage, self.passed_ms) = (self.open_stage + 1, None);
        }
    }

    /// Whether the open stage has a success, or no machine that the seed must wait for.
    fn may_have_passed(&self, machines: &[MachineModel], now_ms: u64) -> bool {
        let stage = self.open_stage;
        let members = machines.iter().filter(|m| self.stage_of(m) == stage || self.planned_stage(m) == stage);
        let has_passed = |machine: &MachineModel| self.results.get(&machine.id).is_some_and(|result| result.passed);
        // A machine that has a newer release will never report on this one.
        let is_awaited = |machine: &MachineModel| {
            self.stage_of(machine) == stage && machine.is_expected(now_ms) && machine.current <= Some(self.release)
        };
        let is_empty_canary = stage == 0 && members.clone().next().is_none();
        members.clone().any(has_passed) || !(is_empty_canary || members.clone().any(is_awaited))
    }
}
