//! One release, and the results that the seed may have and must have of it.

use super::machine::MachineModel;
use crate::model::history::{MAX_MACHINES, MachineId, ReleaseNumber, ReleaseSpec, SECOND_MS};

/// The last attempt that has ended on one machine.
#[derive(Debug, Clone, Copy)]
struct AttemptResult {
    passed: bool,
    ended_ms: u64,
    /// The seed certainly knows the result.
    is_reported: bool,
}

/// The results of one release on one machine.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent bounds")]
pub(super) struct MachineResults {
    /// The machine has begun an attempt.
    pub(super) has_begun: bool,
    /// The seed may count a success.
    pub(super) may_have_passed: bool,
    /// The seed may count a failure.
    pub(super) may_have_failed: bool,
    /// The machine may remember a failure, even if the seed has forgiven it.
    pub(super) has_ever_failed: bool,
    /// `None` if there is no result, or its effect is not certain.
    last: Option<AttemptResult>,
}

impl MachineResults {
    /// Whether the result that the seed certainly counts is a success; `None` if there is no such result.
    pub(super) fn reported(&self) -> Option<bool> {
        self.last.filter(|last| last.is_reported).map(|last| last.passed)
    }

    /// Notes an event that the seed may count as a failure.
    pub(super) fn cast_doubt(&mut self) {
        self.may_have_failed = true;
        self.has_ever_failed = true;
        self.last = None;
    }

    /// Notes that the machine may report any of its earlier results again, or none.
    pub(super) fn forget(&mut self) {
        self.may_have_failed = self.has_ever_failed;
        self.last = None;
    }
}

#[derive(Debug)]
pub(super) struct ReleaseModel {
    pub(super) number: ReleaseNumber,
    pub(super) spec: ReleaseSpec,
    /// The rollout percentile of each machine for each build, in hundredths of a percent.
    percentiles: Vec<[u16; MAX_MACHINES]>,
    pub(super) results: [MachineResults; MAX_MACHINES],
    /// The newest irreversible release whose migration this one contains.
    pub(super) irreversible_since: Option<ReleaseNumber>,
    pub(super) forgiven_ms: Option<u64>,
    /// Time at which the release last entered the list of offers.
    pub(super) offered_ms: u64,
}

impl ReleaseModel {
    pub(super) fn new(number: ReleaseNumber, spec: ReleaseSpec, percentiles: Vec<[u16; MAX_MACHINES]>) -> Self {
        Self {
            number,
            spec,
            percentiles,
            results: Default::default(),
            irreversible_since: None,
            forgiven_ms: None,
            offered_ms: 0,
        }
    }

    /// The lowest release from which a machine may update to this one.
    pub(super) fn min_from(&self) -> Option<ReleaseNumber> {
        if self.spec.needs_previous { self.number.0.checked_sub(1).map(ReleaseNumber) } else { None }
    }

    /// A machine's rollout percentile; `None` if the release has no build for it.
    pub(super) fn percentile(&self, machine: &MachineModel) -> Option<u16> {
        Some(self.percentiles[self.spec.builds.build_for(machine.spec.platform)?][machine.id.0])
    }

    pub(super) fn on(&self, machine: &MachineModel) -> &MachineResults {
        &self.results[machine.id.0]
    }

    /// Records the end of an attempt. A retry with the same end changes nothing.
    pub(super) fn record(&mut self, machine: MachineId, passed: bool, now_ms: u64) {
        let results = &mut self.results[machine.0];
        results.may_have_passed |= passed;
        results.may_have_failed |= !passed;
        results.has_ever_failed |= !passed;
        // The seed's times are whole seconds.
        let may_be_forgiven = !passed && self.forgiven_ms.is_some_and(|at_ms| now_ms <= at_ms + SECOND_MS);
        if !may_be_forgiven && results.last.is_none_or(|last| last.passed != passed) {
            results.last = Some(AttemptResult { passed, ended_ms: now_ms, is_reported: false });
        }
    }

    /// Forgives the failures that the seed knows. One that it learns of later may count.
    pub(super) fn forgive_failures(&mut self, machines: &[MachineModel], now_ms: u64) {
        self.forgiven_ms = Some(now_ms);
        for (results, machine) in self.results.iter_mut().zip(machines) {
            results.may_have_failed &= !(machine.is_settled && machine.has_reported(machine.attempted_ms, now_ms));
            results.last.take_if(|last| !last.passed);
        }
    }

    /// Marks the results that the seed must have received by now.
    pub(super) fn note_reports(&mut self, machines: &[MachineModel], now_ms: u64) {
        for (results, machine) in self.results.iter_mut().zip(machines) {
            if let Some(last) = &mut results.last {
                last.is_reported |= machine.has_reported(last.ended_ms, now_ms);
            }
        }
    }
}
