//! The commands and faults on a machine.

use std::collections::BTreeMap;

use updraft_engine::io::{OperatorCommand, RollbackOptions, TimeWindow, Weekdays};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::node_status::Labels;
use updraft_simulation::product;
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::InstallBackup;

use super::{HistoryDriver, node_of, platform_of, release_of, version_of};
use crate::model::history::{
    DAY_MS, DeploymentRing, DiskFault, HOUR_MS, MachineAction, MachineId, MachineSpec, StopKind, WINDOW_INTERVAL_MS,
};
use crate::model::transcript::TranscriptEntry;

/// Length of a short-lived membership. No history lasts that long.
const MEMBERSHIP_S: u32 = 300 * 86_400;
/// The hour of the day at virtual time zero.
const START_HOUR: u64 = 8;

fn labels_of(ring: DeploymentRing) -> Labels {
    let label = |text: &str| text.parse().expect("a label");
    [(label("ring"), label(ring.label()))].into()
}

fn maintenance_windows() -> Vec<TimeWindow> {
    let time = |hour: u64| format!("{hour:02}:00").parse().expect("a time");
    let starts =
        (0..DAY_MS / WINDOW_INTERVAL_MS).map(|number| (START_HOUR + number * WINDOW_INTERVAL_MS / HOUR_MS) % 24);
    starts.map(|hour| TimeWindow::open_hours(Weekdays::DAILY, time(hour), time(hour + 1)).expect("a window")).collect()
}

impl HistoryDriver {
    pub(super) fn join(&mut self, spec: MachineSpec) {
        let machine = self.model.join(spec);
        let claims = TicketClaims { member_for_s: spec.is_short_lived.then_some(MEMBERSHIP_S), ..claims("machines") };
        let node =
            self.network.add_configured(&self.repository, &claims, (spec.needs_assignment, spec.has_steps), |config| {
                config.platform = platform_of(spec.platform);
                config.settings.labels = labels_of(spec.ring);
                config.settings.maintenance.windows = if spec.has_windows { maintenance_windows() } else { Vec::new() };
            });
        for (release, _) in self.model.releases().filter(|(_, health)| !health.works_on(machine)) {
            self.network.make_unhealthy(node, &version_of(release).to_string());
        }
        self.partition(self.partitioned);
    }

    pub(super) fn act(&mut self, machine: MachineId, action: MachineAction) {
        let node = node_of(machine);
        if self.model.is_terminated(machine) || self.network.is_off(node) != (action == MachineAction::Start) {
            return;
        }
        // A command needs the product. The simulated database also says which products were assigned.
        let subscriptions = self.network.engine(node).subscriptions();
        let is_impossible = match action {
            MachineAction::Hold | MachineAction::Unhold | MachineAction::InstallNow => subscriptions.is_empty(),
            // The model leaves out what a backup does to migrated data.
            MachineAction::Tamper(_) => {
                subscriptions.iter().all(|subscription| subscription.is_assigned)
                    || self.model.has_irreversible_release()
            }
            MachineAction::SetBroken(true) => self.network.is_installing(node) || !self.model.runs_proven(machine),
            _ => false,
        };
        if is_impossible {
            return;
        }
        self.log(TranscriptEntry::Action(machine, action));
        let product = product();
        let version = None;
        // The model is not told of a refusal: it decides by itself what a command means.
        match action {
            MachineAction::Hold => {
                self.model.set_held(machine, true);
                self.give(node, OperatorCommand::Hold { product, version, reason: "a test".to_owned() });
            }
            MachineAction::Unhold => {
                self.model.set_held(machine, false);
                self.give(node, OperatorCommand::Unhold { product, version });
            }
            MachineAction::InstallNow => {
                self.model.begin_install_now(machine, self.network.head_version(node));
                self.give(node, OperatorCommand::Install { product, version, skip_rollout: true, request_id: 0 });
            }
            MachineAction::Rollback => {
                let options = RollbackOptions { hold: true, ..RollbackOptions::default() };
                self.model.set_rolling_back(machine, true);
                self.give(node, OperatorCommand::RollBack { product, options, kept: BTreeMap::new(), request_id: 0 });
                // The switch follows the drain.
                self.network.run_until(0, |_| false);
                self.update_model();
                self.model.set_rolling_back(machine, false);
            }
            MachineAction::Relabel => self.network.relabel(node, labels_of(self.model.relabel(machine))),
            MachineAction::Stop(kind) => self.stop(node, kind),
            MachineAction::Start => self.network.power_on(node),
            MachineAction::Restart(kind) => {
                self.stop(node, kind);
                self.network.power_on(node);
            }
            MachineAction::Terminate => {
                self.stop(node, StopKind::PowerLoss);
                self.model.terminate(machine);
            }
            MachineAction::SetDiskFull(is_full) => self.set_disk_full(machine, is_full),
            MachineAction::SetBroken(is_broken) => self.set_broken(machine, is_broken),
            MachineAction::Tamper(fault) => self.tamper(machine, fault),
        }
        self.update_presence();
        // The simulated disk responds in no time, so these steps belong to the action.
        self.network.run_until(0, |_| false);
        self.update_model();
    }

    fn give(&mut self, node: usize, command: OperatorCommand) {
        if self.network.try_command(node, command).is_err() {
            self.log(TranscriptEntry::Refusal);
        }
        self.update_model();
    }

    pub(super) fn set_disk_full(&mut self, machine: MachineId, is_full: bool) {
        self.network.set_disk_full(node_of(machine), is_full);
        self.model.set_disk_full(machine, is_full);
    }

    pub(super) fn set_broken(&mut self, machine: MachineId, is_broken: bool) {
        self.network.set_broken(node_of(machine), is_broken);
        self.model.set_broken(machine, is_broken);
    }

    pub(super) fn stop(&mut self, node: usize, kind: StopKind) {
        // The seed may act on the loss of a machine before the simulation returns.
        if let Some(number) = node.checked_sub(1) {
            self.update_model();
            self.model.set_presence(MachineId(number), false, false);
        }
        match kind {
            StopKind::Shutdown => self.network.shut_down(node),
            StopKind::PowerLoss => self.network.power_off(node),
        }
        self.update_presence();
    }

    fn tamper(&mut self, machine: MachineId, fault: DiskFault) {
        let node = node_of(machine);
        // A machine that joined later has an empty backup.
        let backup = match fault {
            DiskFault::RestoreDatabase { age } | DiskFault::RestoreDirectory { age } => {
                self.backups.get(&(machine, self.model.release_by_age(age))).cloned().unwrap_or_default()
            }
            DiskFault::MoveCurrent | DiskFault::LoseDatabase => InstallBackup::default(),
        };
        match fault {
            DiskFault::MoveCurrent if !self.network.is_installing(node) && self.network.move_current_back(node) => {}
            DiskFault::RestoreDirectory { .. } if backup.has_release() => {
                self.stop(node, StopKind::PowerLoss);
                self.network.restore_directories(node, &backup);
            }
            DiskFault::LoseDatabase | DiskFault::RestoreDatabase { .. } => {
                self.stop(node, StopKind::PowerLoss);
                self.network.restore_database(node, &backup);
            }
            DiskFault::MoveCurrent | DiskFault::RestoreDirectory { .. } => return self.log(TranscriptEntry::Refusal),
        }
        self.set_broken(machine, false);
        self.model.tamper(machine, fault, self.network.version_on_disk(node).as_ref().map(release_of));
        self.network.power_on(node);
    }
}
