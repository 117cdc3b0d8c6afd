//! Services that break after their probation, release steps, and irreversible releases.

use super::machine::MachineModel;
use super::progress::GONE_AFTER_MS;
use super::{REPORT_DEADLINE_MS, ReferenceModel, TIMER_DEADLINE_MS};
use crate::model::history::{HOUR_MS, MachineId, ReleaseNumber};
use crate::model::violation::RuleViolation;

/// A time in which a release fails its health check on a machine. It is forgotten once the seed knows of its end.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServiceOutage {
    release: ReleaseNumber,
    since_ms: u64,
    ended_ms: Option<u64>,
}

impl MachineModel {
    /// Whether the machine has certainly checked its health after `at_ms`, and the seed knows the result.
    fn has_checked(&self, at_ms: u64, now_ms: u64) -> bool {
        let deadline_ms = TIMER_DEADLINE_MS + REPORT_DEADLINE_MS;
        self.has_run(at_ms.max(self.attempted_ms), deadline_ms, now_ms) && self.is_connected(now_ms)
    }

    pub(super) fn forget_outages(&mut self, now_ms: u64) {
        if !self.outages.is_empty() {
            self.last_unhealthy_ms = now_ms;
        }
        let outages = std::mem::take(&mut self.outages);
        let is_open =
            |outage: &ServiceOutage| outage.ended_ms.is_none_or(|ended_ms| !self.has_checked(ended_ms, now_ms));
        self.outages = outages.into_iter().filter(is_open).collect();
    }

    pub(super) fn begin_outage(&mut self, now_ms: u64) {
        if self.outages.iter().all(|outage| outage.ended_ms.is_some()) {
            self.outages.extend(self.current.map(|release| ServiceOutage {
                release,
                since_ms: now_ms,
                ended_ms: None,
            }));
        }
    }

    pub(super) fn end_outage(&mut self, now_ms: u64) {
        self.outages.iter_mut().for_each(|outage| _ = outage.ended_ms.get_or_insert(now_ms));
    }

    /// Whether the machine or its seed may take `release` for unhealthy there.
    pub(super) fn may_be_unhealthy_with(&self, release: ReleaseNumber) -> bool {
        self.outages.iter().any(|outage| outage.release == release)
    }

    /// The release that the seed certainly knows to be unhealthy here.
    pub(super) fn reported_outage(&self, now_ms: u64) -> Option<ReleaseNumber> {
        let outage = self.outages.iter().find(|outage| outage.ended_ms.is_none())?;
        self.has_checked(outage.since_ms, now_ms).then_some(outage.release)
    }

    /// Whether the seed certainly counts the machine as unavailable, although it holds no turn. A rollback does not
    /// wait for a machine that is down.
    pub(super) fn is_unavailable(&self, is_rollback: bool, now_ms: u64) -> bool {
        let is_resident = !self.spec.is_short_lived && !self.spec.needs_assignment;
        let is_down =
            self.lost_ms.is_some_and(|ms| (ms + REPORT_DEADLINE_MS..ms + GONE_AFTER_MS - HOUR_MS).contains(&now_ms));
        self.is_settled && (self.reported_outage(now_ms).is_some() || is_down && is_resident && !is_rollback)
    }

    /// Whether the release that has worked last cannot read the machine's data any more.
    pub(super) fn is_past_return(&self) -> bool {
        self.committed.is_some() && self.committed < self.min_release
    }

    /// Notes an attempt that has ended without a success. A release from which there is no way back stays, and nothing
    /// counts as committed.
    pub(super) fn strand_if_past_return(&mut self, now_ms: u64) {
        if self.is_past_return() || self.is_stranded {
            self.committed = None;
            self.is_stranded = true;
            self.was_stranded = true;
            self.note_change(now_ms);
        }
    }
}

impl ReferenceModel {
    pub(in crate::model) fn has_irreversible_release(&self) -> bool {
        self.releases.iter().any(|release| release.spec.is_irreversible)
    }

    /// Whether a machine runs a release that has passed its probation there.
    pub(in crate::model) fn runs_proven(&self, machine: MachineId) -> bool {
        let host = &self.machines[machine.0];
        host.current.is_some() && host.current == host.committed && host.recovery.is_none()
    }

    pub(in crate::model) fn set_broken(&mut self, machine: MachineId, is_broken: bool) {
        let host = &mut self.machines[machine.0];
        match is_broken {
            true => host.begin_outage(self.now_ms),
            // Nothing repairs a release that has failed.
            false if host.committed != host.current => {}
            false => host.end_outage(self.now_ms),
        }
    }

    pub(in crate::model) fn drained(&mut self, machine: MachineId, head_version: u64) {
        let host = &mut self.machines[machine.0];
        host.is_in_service = false;
        host.drained_ms = self.now_ms;
        host.drain_head_version = Some(head_version);
    }

    pub(in crate::model) fn migrated(&mut self, machine: MachineId, release: ReleaseNumber) {
        self.machines[machine.0].migrated = Some(release);
    }

    /// Checks and adopts the return of a machine to its load balancer.
    pub(in crate::model) fn returned(&mut self, machine: MachineId, release: ReleaseNumber) {
        let host = &self.machines[machine.0];
        let is_ready = host.current == Some(release)
            && host.attempt.is_none()
            && self.release(release).spec.health.works_on(machine);
        self.report((!is_ready && host.recovery.is_none()).then_some(RuleViolation::WrongStep { machine, release }));
        let host = &mut self.machines[machine.0];
        host.is_in_service = true;
        host.drain_head_version = None;
    }

    /// Checks that a machine whose service works is back in its load balancer.
    pub(super) fn check_in_service(&self, host: &MachineModel) -> Option<RuleViolation> {
        let is_due = host.spec.has_steps
            && !host.was_tampered_with
            && self.runs_proven(host.id)
            && host.outages.is_empty()
            && host.has_run(host.attempted_ms.max(host.drained_ms), TIMER_DEADLINE_MS, self.now_ms);
        (is_due && !host.is_in_service).then_some(RuleViolation::OutOfService { machine: host.id })
    }

    /// Checks the health that the fleet view shows.
    pub(in crate::model) fn check_shown_health(
        &mut self,
        machine: MachineId,
        is_shown_unhealthy: impl FnOnce() -> bool,
    ) {
        let host = &self.machines[machine.0];
        let must_be = host.reported_outage(self.now_ms).is_some();
        let must_not_be =
            host.outages.is_empty() && self.runs_proven(machine) && host.has_checked(host.changed_ms, self.now_ms);
        if must_be || must_not_be {
            let is_shown_unhealthy = is_shown_unhealthy();
            self.report(
                (is_shown_unhealthy != must_be).then_some(RuleViolation::WrongHealth { machine, is_shown_unhealthy }),
            );
        }
    }
}
