//! Plays a history on real engines, and tells the reference model what happens.
//!
//! Only these modules know both sides. A change of the engine's interface must need no change of the model.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use semver::Version;
use updraft_engine::fleet::machine_status::{MachineState, machine_status};
use updraft_engine::io::{NodeRecord, ReleaseStep};
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::rollout::{ChannelPolicy, Offer, PastOffer};
use updraft_simulation::product;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::virtual_network::{InstallBackup, Observation, ObservedEvent, VirtualNetwork};

use super::history::{
    FleetHistory, HistoryStep, MAX_MACHINES, MINUTE_MS, MachineId, MachinePlatform, MachineSet, MachineSpec,
    ReleaseNumber, ReleaseSpec,
};
use super::reference::{CONNECT_DEADLINE_MS, ReferenceModel, SignedChannel, SignedFate, SignedOffer};
use super::transcript::{RunTranscript, TranscriptEntry};
use super::violation::RuleViolation;

mod channel;
mod machines;

const SEED: usize = 0;

fn node_of(machine: MachineId) -> usize {
    machine.0 + 1
}

fn version_of(release: ReleaseNumber) -> Version {
    Version::new(1, release.0 as u64, 0)
}

fn release_of(version: &Version) -> ReleaseNumber {
    ReleaseNumber(usize::try_from(version.minor).expect("a small number"))
}

fn platform_of(platform: MachinePlatform) -> Platform {
    let name = if platform == MachinePlatform::Amd { "linux-x86_64" } else { "linux-aarch64" };
    name.parse().expect("a platform")
}

fn followed_channel() -> (Product, Channel) {
    (product(), Channel::stable())
}

/// The release that a record says its machine runs.
fn reported_release(record: &NodeRecord) -> Option<ReleaseNumber> {
    record.product(&followed_channel())?.runs.as_ref().map(release_of)
}

fn signed_channel(policy: &ChannelPolicy) -> SignedChannel {
    let signed_offer = |offer: &Offer| SignedOffer {
        // The first stage of a halted offer whose rollout begins anew opens with its `resume`.
        stage: offer.open.saturating_sub(1),
        first_percent: offer.stages[0].to.percent().map(u16::from),
        has_passed: offer.passed_at.is_some(),
        is_halted: offer.halt_reason.is_some(),
    };
    let signed_fate = |fate| match fate {
        PastOffer::Good => SignedFate::Good,
        PastOffer::Halted => SignedFate::Halted,
        PastOffer::Unproven => SignedFate::OpenToAll,
        PastOffer::Incomplete => SignedFate::Incomplete,
    };
    SignedChannel {
        offers: policy.offers.iter().map(|offer| (release_of(&offer.version), signed_offer(offer))).collect(),
        past: policy.past.iter().map(|(version, fate)| (release_of(version), signed_fate(*fate))).collect(),
        yanked: policy.yanked.iter().map(release_of).collect(),
        recalled: policy.recalled.iter().map(release_of).collect(),
        is_paused: policy.pause.is_some(),
    }
}

/// Plays a history, ends its faults, and lets the fleet converge. Stops at the first violation.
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
    /// The backups that were made before each publication.
    backups: BTreeMap<(MachineId, ReleaseNumber), InstallBackup>,
    transcript: RunTranscript,
}

impl HistoryDriver {
    fn new(network_seed: u64) -> Self {
        let network = VirtualNetwork::new(network_seed).with_runtime();
        let repository = TestRepository::new(network.wall());
        let model = ReferenceModel::default();
        let transcript = RunTranscript::default();
        Self { network, repository, model, partitioned: MachineSet(0), backups: BTreeMap::new(), transcript }
    }

    /// Starts a fleet that runs 1.0.0 and is known to its seed.
    fn set_up(&mut self, machines: &[MachineSpec]) {
        // A channel on which no machine reports advances by the clock, which the model leaves out.
        let machines = &[&[MachineSpec { needs_assignment: false, ..machines[0] }], &machines[1..]].concat();
        self.network.add(&self.repository, false);
        self.publish(ReleaseSpec::PLAIN);
        for spec in machines {
            self.join(*spec);
        }
        self.update_presence();
        self.wait(CONNECT_DEADLINE_MS + 2 * MINUTE_MS);
        self.transcript.begin(machines, self.network.elapsed_ms());
    }

    fn apply(&mut self, step: HistoryStep) {
        match step {
            _ if self.transcript.has_violation() => return,
            HistoryStep::Publish(spec) => return self.publish(spec),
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
                    self.publish(ReleaseSpec::PLAIN);
                    self.wait(interval_ms);
                }
            }
            HistoryStep::Join(spec) => self.join(spec),
            HistoryStep::StopSeed(kind) => self.stop(SEED, kind),
            HistoryStep::StartSeed => self.network.power_on(SEED),
            HistoryStep::Partition(machines) => self.partition(machines),
            HistoryStep::Heal => self.partition(MachineSet(0)),
            HistoryStep::Publish(_) | HistoryStep::Channel(_) | HistoryStep::Machine(..) => {}
        }
        self.update_presence();
    }

    /// Ends all faults, and waits for every deadline. Pauses and holds are not faults, and stay.
    fn converge(&mut self) {
        self.log(TranscriptEntry::FaultsEnd);
        self.partition(MachineSet(0));
        self.network.power_on(SEED);
        for machine in self.model.machines() {
            self.set_disk_full(machine, false);
            self.set_broken(machine, false);
            if !self.model.is_terminated(machine) {
                self.network.power_on(node_of(machine));
            }
        }
        self.update_presence();
        self.wait(self.model.settling_time_ms());
        if let Some(deadline_ms) = self.model.rollout_deadline_ms() {
            self.wait_until(deadline_ms, |driver| driver.model.has_newest_everywhere());
            self.model.check_rollout();
            self.update_model();
        }
    }

    fn partition(&mut self, machines: MachineSet) {
        self.partitioned = machines;
        let nodes: Vec<usize> = self.model.machines().filter(|id| machines.contains(*id)).map(node_of).collect();
        self.network.heal();
        self.network.split(&nodes);
    }

    fn wait(&mut self, ms: u64) {
        self.wait_until(ms, |_| false);
        for machine in self.model.machines() {
            let node = node_of(machine);
            if !self.network.is_off(node) && !self.network.is_installing(node) {
                let disk = self.network.version_on_disk(node).as_ref().map(release_of);
                let status = reported_release(&self.network.engine(node).own_record(self.network.now()));
                let fleet = self.network.engine(SEED).fleet().get(self.network.id(node)).and_then(reported_release);
                self.model.check_views(machine, disk, status, fleet);
            }
        }
        self.update_model();
    }

    /// Runs until `is_done` holds, at most for `limit_ms`. Returns whether it does.
    fn wait_until(&mut self, limit_ms: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let end_ms = self.network.elapsed_ms() + limit_ms;
        while !is_done(self) && self.network.elapsed_ms() < end_ms && !self.transcript.has_violation() {
            self.network.run_to_next_event(end_ms - self.network.elapsed_ms());
            self.update_model();
            self.model.check_deadlines();
            self.check_fleet_view();
            self.log_violation(self.network.elapsed_ms());
        }
        is_done(self)
    }

    fn update_presence(&mut self) {
        self.update_model();
        let is_seed_on = !self.network.is_off(SEED);
        self.model.set_seed_running(is_seed_on);
        for machine in self.model.machines() {
            let is_on = !self.network.is_off(node_of(machine));
            self.model.set_presence(machine, is_on, is_on && is_seed_on && !self.partitioned.contains(machine));
        }
    }

    /// Passes the new observations and the time to the model.
    fn update_model(&mut self) {
        self.log_violation(self.network.elapsed_ms());
        for Observation { node, at_ms, head_version, event } in self.network.take_observations() {
            self.model.advance_to(at_ms);
            let machine = MachineId(node.saturating_sub(1));
            match &event {
                ObservedEvent::Progressed(policy, _) => self.model.signed_as(head_version, &signed_channel(policy)),
                ObservedEvent::Switched(to) => self.model.switched(machine, release_of(to), head_version),
                ObservedEvent::Passed(version) => {
                    self.model.attempt_ended(machine, release_of(version), true, head_version);
                }
                ObservedEvent::Failed(version) => {
                    self.model.attempt_ended(machine, release_of(version), false, head_version);
                }
                ObservedEvent::Abandoned(version) => self.model.abandoned(machine, release_of(version), head_version),
                ObservedEvent::Step(ReleaseStep::BeforeStop, _) => self.model.drained(machine, head_version),
                ObservedEvent::Step(ReleaseStep::BeforeStart, version) => {
                    self.model.migrated(machine, release_of(version));
                }
                ObservedEvent::Step(ReleaseStep::AfterHealthy, version) => {
                    self.model.returned(machine, release_of(version));
                }
                ObservedEvent::Step(..) => {}
                ObservedEvent::Removed => self.model.removed(machine, head_version),
                ObservedEvent::RolledBack => self.model.rolled_back(machine),
            }
            self.transcript.push(at_ms, TranscriptEntry::Event(machine, event));
            self.log_violation(at_ms);
        }
        self.model.advance_to(self.network.elapsed_ms());
        for machine in self.model.machines() {
            let mut requests =
                self.network.engine(node_of(machine)).subscriptions().iter().flat_map(|one| &one.request);
            if requests.all(|request| request.result.is_some()) {
                self.model.end_commands(machine);
            }
        }
    }

    fn check_fleet_view(&mut self) {
        let seed = self.network.engine(SEED);
        let now = self.network.wall();
        for machine in self.model.machines() {
            let peer = self.network.id(node_of(machine));
            let state_of = |record| {
                let presence = seed.presence(peer, record, now);
                machine_status(record, &followed_channel(), Some(policy_of(&self.network)), presence, now).state
            };
            let state = || seed.fleet().get(peer).map(state_of);
            self.model.check_shown_failure(machine, || state().is_some_and(|state| state <= MachineState::Failed));
            self.model.check_shown_health(machine, || state() == Some(MachineState::Unhealthy));
        }
    }

    fn log(&mut self, entry: TranscriptEntry) {
        self.transcript.push(self.network.elapsed_ms(), entry);
    }

    fn log_violation(&mut self, at_ms: u64) {
        if let Some(violation) = self.model.violation() {
            self.transcript.push(at_ms, TranscriptEntry::Violation(violation.clone()));
        }
    }
}

fn policy_of(network: &VirtualNetwork) -> &ChannelPolicy {
    &network.engine(SEED).catalog().expect("a seed has metadata").channels[&followed_channel()]
}
