//! Plays a history on real engines, and tells the reference model what happens.
//!
//! Only this module knows both sides. A change of the engine's interface must need no change of the model.

use std::panic::{AssertUnwindSafe, catch_unwind};

use semver::Version;
use updraft_engine::fleet::machine_status::{MachineState, machine_status};
use updraft_engine::io::{NodeRecord, OperatorCommand};
use updraft_engine::publish::policy::{Change, Setting, Settings};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPolicy, RolloutSchedule, percentile_of};
use updraft_simulation::product;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::virtual_network::{Observation, ObservedEvent, VirtualNetwork, peer_id};

use super::history::{
    ChannelCommand, DeploymentRing, FleetHistory, HistoryStep, MAX_MACHINES, MINUTE_MS, MachineAction, MachineId,
    MachineSet, ReleaseHealth, ReleaseNumber, RolloutPlan, StopKind,
};
use super::reference::{REPORT_DEADLINE_MS, ReferenceModel};
use super::transcript::{RunTranscript, TranscriptEntry};
use super::violation::RuleViolation;

const SEED: usize = 0;
/// Time that an operator waits for a seed that has just started and may not sign yet.
const SIGNING_TIMEOUT_MS: u64 = MINUTE_MS;
/// Time in which the retries that are under way at the end of a history must be over.
const RETRY_TIMEOUT_MS: u64 = 10 * MINUTE_MS;

fn node_of(machine: MachineId) -> usize {
    machine.0 + 1
}

fn version_of(release: ReleaseNumber) -> Version {
    Version::new(1, release.0 as u64, 0)
}

fn release_of(version: &Version) -> ReleaseNumber {
    ReleaseNumber(usize::try_from(version.minor).expect("a small number"))
}

fn schedule_of(plan: RolloutPlan) -> RolloutSchedule {
    plan.to_string().parse().expect("a valid plan")
}

fn followed_channel() -> (Product, Channel) {
    (product(), Channel::stable())
}

/// The release that a record says its machine runs.
fn reported_release(record: &NodeRecord) -> Option<ReleaseNumber> {
    record.product(&followed_channel())?.runs.as_ref().map(release_of)
}

/// Plays a history to its end, ends its faults, and lets the fleet converge.
pub(super) fn play(history: &FleetHistory) -> RunTranscript {
    let mut driver = HistoryDriver::new(history.network_seed);
    let result = catch_unwind(AssertUnwindSafe(|| {
        driver.set_up(&history.machines);
        for step in &history.steps {
            driver.apply(*step);
        }
        driver.converge();
    }));
    if let Err(panic) = result {
        // The events before a panic often show its cause.
        driver.update_model();
        let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        let violation = RuleViolation::Panic { message: message.unwrap_or_default().to_owned() };
        driver.log(TranscriptEntry::Violation(violation));
    }
    driver.transcript
}

struct HistoryDriver {
    network: VirtualNetwork,
    repository: TestRepository,
    model: ReferenceModel,
    /// The machines on the far side of the partition.
    partitioned: MachineSet,
    transcript: RunTranscript,
}

impl HistoryDriver {
    fn new(network_seed: u64) -> Self {
        let network = VirtualNetwork::new(network_seed).with_runtime();
        let repository = TestRepository::new(network.wall());
        let (model, transcript) = (ReferenceModel::default(), RunTranscript::default());
        Self { network, repository, model, partitioned: MachineSet(0), transcript }
    }

    /// Starts a fleet that runs 1.0.0 and is known to its seed.
    fn set_up(&mut self, machines: &[DeploymentRing]) {
        self.network.add(&self.repository, false);
        self.publish(ReleaseHealth::Good, None);
        for ring in machines {
            self.join(*ring);
        }
        self.update_reachability();
        self.wait(REPORT_DEADLINE_MS + MINUTE_MS);
        self.transcript.begin(machines, self.network.elapsed_ms());
    }

    fn apply(&mut self, step: HistoryStep) {
        match step {
            HistoryStep::Channel(command) => return self.command(command),
            HistoryStep::Machine(number, action) => {
                return self.act(MachineId(number % self.model.machines().len()), action);
            }
            HistoryStep::Join(_) if self.model.machines().len() == MAX_MACHINES => return,
            _ => self.log(TranscriptEntry::Step(step)),
        }
        match step {
            HistoryStep::Wait { ms } => self.wait(ms),
            HistoryStep::BuildSeries { builds, interval_ms } => {
                for _ in 0..builds {
                    if self.seed_may_sign() {
                        self.publish(ReleaseHealth::Good, None);
                    }
                    self.wait(interval_ms);
                }
            }
            HistoryStep::Join(ring) => self.join(ring),
            HistoryStep::StopSeed(kind) => self.stop(SEED, kind),
            HistoryStep::StartSeed => self.network.power_on(SEED),
            HistoryStep::Partition(machines) => self.partition(machines),
            HistoryStep::Heal => self.partition(MachineSet(0)),
            HistoryStep::Channel(_) | HistoryStep::Machine(..) => {}
        }
        self.update_reachability();
    }

    /// Ends all faults, waits, and checks every machine. Pauses and holds are not faults, and stay.
    fn converge(&mut self) {
        self.log(TranscriptEntry::FaultsEnd);
        self.partition(MachineSet(0));
        for node in 0..=self.model.machines().len() {
            self.network.power_on(node);
        }
        self.update_reachability();
        self.wait_until(self.model.newest_rollout_deadline_ms(), |driver| driver.model.has_newest_everywhere());
        self.wait(2 * REPORT_DEADLINE_MS);
        let is_idle = |driver: &Self| !driver.model.machines().any(|id| driver.network.is_installing(node_of(id)));
        self.wait_until(RETRY_TIMEOUT_MS, is_idle);
        for machine in self.model.machines() {
            let node = node_of(machine);
            let disk = self.network.version_on_disk(node).as_ref().map(release_of);
            let status = reported_release(&self.network.engine(node).own_record(self.network.now()));
            let fleet = self.fleet_record(machine).and_then(|(_, record)| reported_release(record));
            self.model.check_converged(machine, disk, status, fleet);
        }
        self.update_model();
    }

    // ---- commands and faults ----------------------------------------------------------------

    fn command(&mut self, command: ChannelCommand) {
        if !self.seed_may_sign() {
            return;
        }
        let named = match command {
            ChannelCommand::Yank { age } | ChannelCommand::RollbackTo { age } => self.model.release_by_age(age),
            _ => ReleaseNumber(self.model.releases().len()),
        };
        self.log(TranscriptEntry::Command(command, named));
        let change = match command {
            ChannelCommand::Publish { health, rollout } => return self.publish(health, rollout),
            ChannelCommand::SetPlan(plan) => {
                Change::Set(Settings { plan: Some(Setting::To(schedule_of(plan))), ..Settings::default() })
            }
            ChannelCommand::Pause => Change::Pause { reason: None },
            ChannelCommand::Resume => Change::Resume { version: None },
            ChannelCommand::Yank { .. } => Change::Yank { version: version_of(named), undo: false },
            ChannelCommand::Rollback => Change::Back { to: None },
            ChannelCommand::RollbackTo { .. } => Change::Back { to: Some(version_of(named)) },
        };
        let is_signed = self.network.try_change_channel(&change).is_ok();
        match command {
            _ if !is_signed => {
                self.log(TranscriptEntry::Refusal);
                self.model.refused(command);
            }
            ChannelCommand::SetPlan(plan) => self.model.set_plan(plan),
            ChannelCommand::Pause => self.model.pause(),
            ChannelCommand::Resume => self.model.resume(),
            ChannelCommand::Yank { .. } => self.model.yank(named),
            ChannelCommand::RollbackTo { .. } => self.model.roll_back(named, true),
            ChannelCommand::Rollback => {
                let target = self.policy().and_then(|policy| policy.newest_version()).expect("a rollback's target");
                self.model.roll_back(release_of(target), false);
            }
            ChannelCommand::Publish { .. } => {}
        }
        self.model.signed_as(self.network.head_version(SEED));
        self.update_model();
    }

    /// Whether the seed runs and may sign, after a short wait if necessary.
    fn seed_may_sign(&mut self) -> bool {
        !self.network.is_off(SEED) && self.wait_until(SIGNING_TIMEOUT_MS, |driver| driver.network.may_sign())
    }

    fn publish(&mut self, health: ReleaseHealth, rollout: Option<RolloutPlan>) {
        let version = version_of(ReleaseNumber(self.model.releases().len())).to_string();
        for machine in self.model.machines().filter(|machine| !health.works_on(*machine)) {
            self.network.make_unhealthy(node_of(machine), &version);
        }
        let schedule = rollout.map(schedule_of);
        let artifact = self.network.push_with_rollout(&version, version.as_bytes(), schedule.as_ref());
        // The hash is part of the protocol, and an input of the model.
        let percentile = |number| percentile_of(&artifact, peer_id(node_of(MachineId(number))).as_bytes());
        self.model.publish(health, rollout, std::array::from_fn(percentile));
        self.model.signed_as(self.network.head_version(SEED));
    }

    fn act(&mut self, machine: MachineId, action: MachineAction) {
        let node = node_of(machine);
        if self.network.is_off(node) != (action == MachineAction::Start) {
            return;
        }
        self.log(TranscriptEntry::Action(machine, action));
        let (product, version) = (product(), None);
        // The model is not told of a refusal: it decides by itself what a command means.
        let command = match action {
            MachineAction::Hold => {
                self.model.set_held(machine, true);
                OperatorCommand::Hold { product, version, reason: "a test".to_owned() }
            }
            MachineAction::Unhold => {
                self.model.set_held(machine, false);
                OperatorCommand::Unhold { product, version }
            }
            MachineAction::InstallNow => {
                self.model.install_now(machine, self.network.head_version(node));
                OperatorCommand::Install { product, version, skip_rollout: true, request_id: 0 }
            }
            MachineAction::Stop(kind) => return self.stop(node, kind),
            MachineAction::Start => return self.start(node),
            MachineAction::Restart(kind) => {
                self.stop(node, kind);
                return self.start(node);
            }
        };
        if self.network.try_command(node, command).is_err() {
            self.log(TranscriptEntry::Refusal);
        }
        // The simulated disk responds in no time, so these steps belong to the command.
        self.network.run_until(0, |_| false);
        self.update_model();
    }

    fn join(&mut self, ring: DeploymentRing) {
        let machine = self.model.join(ring);
        let label = |text: &str| text.parse().expect("a label");
        let value = if ring == DeploymentRing::Lab { "lab" } else { "shop" };
        let node = self.network.add_with_probation(&self.repository, [(label("ring"), label(value))].into());
        for (release, _) in self.model.releases().filter(|(_, health)| !health.works_on(machine)) {
            self.network.make_unhealthy(node, &version_of(release).to_string());
        }
        self.partition(self.partitioned);
    }

    fn start(&mut self, node: usize) {
        self.network.power_on(node);
        self.update_reachability();
    }

    fn stop(&mut self, node: usize, kind: StopKind) {
        match kind {
            StopKind::Shutdown => self.network.shut_down(node),
            StopKind::PowerLoss => self.network.power_off(node),
        }
        self.update_reachability();
    }

    fn partition(&mut self, machines: MachineSet) {
        self.partitioned = machines;
        let nodes: Vec<usize> = self.model.machines().filter(|id| machines.contains(*id)).map(node_of).collect();
        self.network.heal();
        self.network.split(&nodes);
    }

    // ---- time and observations --------------------------------------------------------------

    fn wait(&mut self, ms: u64) {
        self.wait_until(ms, |_| false);
        self.model.check_starvation();
        self.update_model();
    }

    /// Runs until `is_done` holds, at most for `limit_ms`. Returns whether it does.
    fn wait_until(&mut self, limit_ms: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let end_ms = self.network.elapsed_ms() + limit_ms;
        while !is_done(self) && self.network.elapsed_ms() < end_ms {
            self.network.run_to_next_event(end_ms - self.network.elapsed_ms());
            self.update_model();
            self.check_fleet_view();
        }
        is_done(self)
    }

    fn update_reachability(&mut self) {
        self.update_model();
        for machine in self.model.machines() {
            let both_run = !self.network.is_off(SEED) && !self.network.is_off(node_of(machine));
            self.model.set_reachable(machine, both_run && !self.partitioned.contains(machine));
        }
    }

    /// Passes the new observations and the time to the model, and logs its violations.
    fn update_model(&mut self) {
        for Observation { node, at_ms, head_version, event } in self.network.take_observations() {
            self.model.advance_to(at_ms);
            self.log_violations(at_ms);
            let machine = node.checked_sub(1).map(MachineId);
            match (machine, &event) {
                (_, ObservedEvent::Halted(version)) => {
                    self.model.halted(release_of(version));
                    self.model.signed_as(head_version);
                }
                (Some(id), ObservedEvent::Switched(to)) => self.model.switched(id, release_of(to), head_version),
                (Some(id), ObservedEvent::Passed(version) | ObservedEvent::Failed(version)) => {
                    let passed = matches!(event, ObservedEvent::Passed(_));
                    self.model.attempt_ended(id, release_of(version), passed, head_version);
                }
                (None, _) => panic!("the seed installs nothing: {event:?}"),
            }
            self.transcript.push(at_ms, TranscriptEntry::Event(machine, event));
            self.log_violations(at_ms);
        }
        self.model.advance_to(self.network.elapsed_ms());
        self.log_violations(self.network.elapsed_ms());
    }

    fn check_fleet_view(&mut self) {
        for machine in self.model.machines() {
            let Some((peer, record)) = self.fleet_record(machine) else { continue };
            let now = self.network.wall();
            let presence = self.network.engine(SEED).presence(peer, record, now);
            let state = machine_status(record, &followed_channel(), self.policy(), presence, now).state;
            self.model.check_shown_failure(machine, state == MachineState::Failed);
        }
        self.log_violations(self.network.elapsed_ms());
    }

    fn fleet_record(&self, machine: MachineId) -> Option<(&PeerId, &NodeRecord)> {
        self.network.engine(SEED).fleet().get_key_value(self.network.id(node_of(machine)))
    }

    fn policy(&self) -> Option<&ChannelPolicy> {
        self.network.engine(SEED).catalog()?.channels.get(&followed_channel()).map(AsRef::as_ref)
    }

    fn log(&mut self, entry: TranscriptEntry) {
        self.transcript.push(self.network.elapsed_ms(), entry);
    }

    fn log_violations(&mut self, at_ms: u64) {
        for violation in self.model.take_violations() {
            self.transcript.push(at_ms, TranscriptEntry::Violation(violation));
        }
    }
}
