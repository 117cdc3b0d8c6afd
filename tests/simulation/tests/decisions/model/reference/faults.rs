//! Faults, and operators' commands on a machine.

use super::machine::{MachineHolds, MachineModel};
use super::{ReferenceModel, TIMER_DEADLINE_MS};
use crate::model::history::{DeploymentRing, DiskFault, HOUR_MS, MachineId, MachineSpec, ReleaseNumber};

/// The longest backoff after an install step has failed through no fault of the release.
const MAX_STEP_BACKOFF_MS: u64 = HOUR_MS;

impl ReferenceModel {
    /// Adds a machine that has no release yet, and cannot reach the seed yet.
    pub(in crate::model) fn join(&mut self, spec: MachineSpec) -> MachineId {
        let id = MachineId(self.machines.len());
        self.machines.push(MachineModel::new(id, spec, self.now_ms));
        id
    }

    pub(in crate::model) fn set_seed_running(&mut self, is_running: bool) {
        self.seed_since_ms = is_running.then(|| self.seed_since_ms.unwrap_or(self.now_ms));
    }

    /// Notes whether a machine runs, and whether it and the seed both run and can reach each other.
    pub(in crate::model) fn set_presence(&mut self, machine: MachineId, is_on: bool, is_reachable: bool) {
        let host = &mut self.machines[machine.0];
        let was_seen = host.is_connected(self.now_ms).then_some(self.now_ms);
        host.lost_ms = if !is_reachable && self.seed_since_ms.is_some() { host.lost_ms.or(was_seen) } else { None };
        host.on_since_ms = is_on.then(|| host.on_since_ms.unwrap_or(self.now_ms));
        host.reachable_since_ms = is_reachable.then(|| host.reachable_since_ms.unwrap_or(self.now_ms));
    }

    pub(in crate::model) fn terminate(&mut self, machine: MachineId) {
        self.machines[machine.0].is_terminated = true;
    }

    pub(in crate::model) fn is_terminated(&self, machine: MachineId) -> bool {
        self.machines[machine.0].is_terminated
    }

    pub(in crate::model) fn set_disk_full(&mut self, machine: MachineId, is_full: bool) {
        let until_ms = &mut self.machines[machine.0].disk_full_until_ms;
        *until_ms =
            if is_full { u64::MAX } else { (self.now_ms + MAX_STEP_BACKOFF_MS + TIMER_DEADLINE_MS).min(*until_ms) };
    }

    /// Sets a hold on all updates, or lifts every hold.
    pub(in crate::model) fn set_held(&mut self, machine: MachineId, is_held: bool) {
        let host = &mut self.machines[machine.0];
        host.holds =
            if is_held { MachineHolds { everything: true, ..host.holds.clone() } } else { MachineHolds::default() };
        host.note_change(self.now_ms);
    }

    /// Moves a machine to the other ring, and returns that.
    pub(in crate::model) fn relabel(&mut self, machine: MachineId) -> DeploymentRing {
        let host = &mut self.machines[machine.0];
        host.spec.ring = if host.spec.ring == DeploymentRing::Lab { DeploymentRing::Shop } else { DeploymentRing::Lab };
        host.was_relabelled = true;
        host.note_change(self.now_ms);
        host.spec.ring
    }

    /// Notes an `install --now`, which is for the newest release that the machine knows.
    pub(in crate::model) fn begin_install_now(&mut self, machine: MachineId, head_version: u64) {
        let forced = self.known_channel(head_version).newest_unyanked();
        let host = &mut self.machines[machine.0];
        host.forced = forced;
        host.attempted_ms = self.now_ms;
    }

    /// Notes that no command is waiting on a machine. One that has returned must have no further effect.
    pub(in crate::model) fn end_commands(&mut self, machine: MachineId) {
        self.machines[machine.0].forced = None;
    }

    pub(in crate::model) fn set_rolling_back(&mut self, machine: MachineId, is_rolling_back: bool) {
        self.machines[machine.0].is_rolling_back = is_rolling_back;
    }

    /// Notes a change of a machine's disk, after which `current` points at `found`. The disk says what is installed.
    pub(in crate::model) fn tamper(&mut self, machine: MachineId, fault: DiskFault, found: Option<ReleaseNumber>) {
        let backup = match fault {
            DiskFault::RestoreDatabase { age } => Some(self.release_by_age(age)),
            _ => None,
        };
        let host = &mut self.machines[machine.0];
        if backup.is_some() || fault == DiskFault::LoseDatabase {
            host.holds = backup.and_then(|backup| host.backups.get(&backup)).cloned().unwrap_or_default();
        }
        let mut beliefs = host.recovery.take().unwrap_or_default();
        if fault == DiskFault::MoveCurrent {
            beliefs.push(host.committed);
        }
        let works = |release: &ReleaseNumber| self.releases[release.0].spec.health.works_on(machine);
        host.current = found;
        host.committed = found.filter(works);
        host.recovery = Some(beliefs);
        host.attempt = None;
        host.was_tampered_with = true;
        host.note_change(self.now_ms);
        for release in &mut self.releases {
            release.results[machine.0].forget();
        }
    }
}
