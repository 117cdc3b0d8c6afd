//! Random histories of tickets, revocations, undos, key rotations, restores, failovers and thefts, on real engines.
//! `PROPTEST_CASES` sets their number.
//!
//! Safety: a machine gets no piece of a release that was published while it had no access. Liveness: in the end, every
//! other machine has the newest release and the seed's labels, without a visit. The histories stay outside the holes of
//! the threat model: machine 1 always runs and reaches the seed before a release, and the operator makes a backup after
//! a change of keys or tickets.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::select;
use updraft_engine::io::{MachineChange, OperatorCommand, TicketChange};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{DEFAULT_TICKET, RevocationTarget};
use updraft_protocol::node_status::Label;
use updraft_protocol::tuf::RoleName;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::{SeedBackup, VirtualNetwork};

use super::{machine, ticket};

/// The machine that is never off and never revoked.
const WITNESS: usize = 1;
const CUSTOMER: &str = "acme";
const HOUR_MS: u64 = 3_600_000;
/// Number of rotations in a history. A seed recognises machines by its last four keys.
const MAX_ROTATIONS: usize = 4;

#[derive(Debug, Clone, Copy)]
enum AccessStep {
    Wait(u64),
    Join {
        is_customer: bool,
    },
    Power(usize, bool),
    Revoke {
        machine: usize,
        at_seed: bool,
    },
    RevokeCustomer,
    /// Limits the customer's ticket to another product, or lifts that limit.
    SetCustomer {
        has_product: bool,
    },
    Undo(usize),
    Label(usize),
    Publish,
    RotateKey,
    BackUp,
    Restore,
    Failover,
    Recover {
        from_backup: bool,
    },
}

fn steps() -> impl Strategy<Value = Vec<AccessStep>> {
    use AccessStep as Step;
    let step = prop_oneof![
        3 => select(&[1_000, 70_000, HOUR_MS][..]).prop_map(Step::Wait),
        2 => any::<bool>().prop_map(|is_customer| Step::Join { is_customer }),
        3 => (0..8_usize, any::<bool>()).prop_map(|(machine, is_on)| Step::Power(machine, is_on)),
        3 => (0..8_usize, any::<bool>()).prop_map(|(machine, at_seed)| Step::Revoke { machine, at_seed }),
        1 => Just(Step::RevokeCustomer),
        1 => any::<bool>().prop_map(|has_product| Step::SetCustomer { has_product }),
        1 => (0..8_usize).prop_map(Step::Undo),
        1 => (0..8_usize).prop_map(Step::Label),
        4 => Just(Step::Publish),
        1 => Just(Step::RotateKey),
        1 => Just(Step::BackUp),
        2 => Just(Step::Restore),
        1 => Just(Step::Failover),
        1 => any::<bool>().prop_map(|from_backup| Step::Recover { from_backup }),
    ];
    prop::collection::vec(step, 1..16)
}

struct AccessModel {
    network: VirtualNetwork,
    repository: TestRepository,
    backup: SeedBackup,
    /// The honest machines, each with whether it is the customer's.
    machines: BTreeMap<usize, bool>,
    thieves: BTreeSet<usize>,
    revoked: BTreeSet<usize>,
    is_customer_revoked: bool,
    /// The machines that the seed knew when it took the product from their ticket; `None` while the ticket has it.
    narrowed: Option<BTreeSet<usize>>,
    /// The artifacts that each node must not get.
    forbidden: BTreeMap<usize, Vec<Digest>>,
    releases: u8,
    rotations: usize,
}

fn label(text: &str) -> Label {
    text.parse().expect("a label")
}

impl AccessModel {
    fn new(random_seed: u64) -> Self {
        let mut network = VirtualNetwork::new(random_seed).with_runtime();
        let repository = TestRepository::new(network.wall());
        network.add(&repository, false);
        let names = [DEFAULT_TICKET, DEFAULT_TICKET, CUSTOMER];
        let machines = names.map(|name| (network.join_with(&repository, &claims(name)), name == CUSTOMER)).into();
        network.run_until(60_000, |_| false);
        let backup = network.back_up_seed();
        let (thieves, revoked, narrowed, forbidden, releases, rotations) = Default::default();
        Self {
            network,
            repository,
            backup,
            machines,
            thieves,
            revoked,
            is_customer_revoked: false,
            narrowed,
            forbidden,
            releases,
            rotations,
        }
    }

    /// An honest machine other than the witness.
    fn pick(&self, number: usize) -> usize {
        *self.machines.keys().skip(1).cycle().nth(number).expect("there are two")
    }

    fn has_access(&self, node: usize) -> bool {
        let has_ticket = !self.is_customer_revoked && self.narrowed.is_none();
        self.machines.get(&node).is_some_and(|is_customer| has_ticket || !is_customer) && !self.revoked.contains(&node)
    }

    /// Whether the operator has taken a node's access away. A seed cannot narrow the grant of a machine that it has lost.
    fn is_barred(&self, node: usize) -> bool {
        self.thieves.contains(&node)
            || self.revoked.contains(&node)
            || self.machines[&node] && self.is_customer_revoked
            || self.narrowed.as_ref().is_some_and(|known| known.contains(&node))
    }

    fn run(&mut self, limit_ms: u64, done: impl Fn(&VirtualNetwork) -> bool) -> bool {
        let is_done = self.network.run_until(limit_ms, done);
        self.network.take_observations();
        is_done
    }

    /// Waits until the seed has heard the witness, and may sign.
    fn settle(&mut self) -> Result<(), TestCaseError> {
        let has_witness = |network: &VirtualNetwork| {
            network.neighbours(0).contains(&WITNESS) && network.admission(WITNESS).seeds.contains(network.id(0))
        };
        if !self.run(HOUR_MS, has_witness) {
            return Err(TestCaseError::fail(format!(
                "the witness is cut off: {:?}",
                self.network.events(WITNESS).last()
            )));
        }
        self.run(10_000, |_| false);
        if !self.run(60_000, VirtualNetwork::may_sign) {
            self.network.trust_metadata();
        }
        Ok(())
    }

    fn command(&mut self, command: OperatorCommand) -> bool {
        self.network.try_command(0, command).is_ok()
    }

    fn publish(&mut self) -> Result<String, TestCaseError> {
        self.settle()?;
        self.releases += 1;
        let version = format!("1.{}.0", self.releases);
        let artifact = self.network.push(&version, &[self.releases; 1_000]);
        for node in
            self.machines.keys().chain(&self.thieves).filter(|node| self.is_barred(**node)).copied().collect::<Vec<_>>()
        {
            self.forbidden.entry(node).or_default().push(artifact);
        }
        Ok(version)
    }

    fn undo(&mut self, node: usize) -> Result<(), TestCaseError> {
        self.settle()?;
        self.revoked.remove(&node);
        self.command(OperatorCommand::UndoRevocations(vec![machine(&self.network, node)]));
        self.network.sign_again();
        self.backup = self.network.back_up_seed();
        Ok(())
    }

    fn revoke(&mut self, at: usize, target: RevocationTarget) -> Result<(), TestCaseError> {
        self.settle()?;
        self.network.revoke_at(at, target);
        self.run(2_000, |_| false);
        Ok(())
    }

    fn apply(&mut self, step: AccessStep) -> Result<(), TestCaseError> {
        match step {
            AccessStep::Wait(duration_ms) => _ = self.run(duration_ms, |_| false),
            AccessStep::Join { is_customer } => {
                let node = self
                    .network
                    .join_with(&self.repository, &claims(if is_customer { CUSTOMER } else { DEFAULT_TICKET }));
                self.machines.insert(node, is_customer);
            }
            AccessStep::Power(number, true) => self.network.power_on(self.pick(number)),
            AccessStep::Power(number, false) => self.network.power_off(self.pick(number)),
            AccessStep::Revoke { machine: number, at_seed } => {
                let node = self.pick(number);
                self.revoke(if at_seed { 0 } else { WITNESS }, machine(&self.network, node))?;
                self.revoked.insert(node);
            }
            AccessStep::RevokeCustomer => {
                self.revoke(0, ticket(CUSTOMER, true))?;
                self.is_customer_revoked = true;
            }
            AccessStep::SetCustomer { has_product } => {
                self.settle()?;
                let products = (!has_product).then(|| ("other".parse().expect("a name"), BTreeSet::new()));
                let change = TicketChange { products: Some(products.into_iter().collect()), ..TicketChange::default() };
                if self.command(OperatorCommand::ChangeTicket(label(CUSTOMER), change)) {
                    let is_known = |node: &usize| {
                        self.machines[node] && self.network.engine(0).fleet().contains_key(self.network.id(*node))
                    };
                    self.narrowed = (!has_product).then(|| self.machines.keys().copied().filter(is_known).collect());
                }
                self.run(2_000, |_| false);
                self.backup = self.network.back_up_seed();
            }
            AccessStep::Undo(number) => self.undo(self.pick(number))?,
            AccessStep::Label(number) => {
                let labels = [(label("release"), Some(label(&self.releases.to_string())))].into();
                self.command(OperatorCommand::ChangeMachine(
                    self.network.id(self.pick(number)).clone(),
                    MachineChange::Label(labels),
                ));
            }
            AccessStep::Publish => _ = self.publish()?,
            AccessStep::BackUp => self.backup = self.network.back_up_seed(),
            AccessStep::Restore => self.network.start_seed_from(&self.backup, true),
            AccessStep::Failover => {
                // A standby takes over from a leader that may sign.
                self.settle()?;
                let latest = self.network.back_up_seed();
                self.network.start_seed_from(&latest, false);
            }
            AccessStep::RotateKey | AccessStep::Recover { .. } if self.rotations == MAX_ROTATIONS => {}
            AccessStep::RotateKey => {
                self.settle()?;
                self.network.rotate_keys(&[RoleName::members()]);
                self.run(1_000, |_| false);
                self.backup = self.network.back_up_seed();
                self.rotations += 1;
            }
            AccessStep::Recover { from_backup } => {
                self.settle()?;
                let since = self.network.wall();
                self.thieves.insert(self.network.join_with(&self.repository, &claims(DEFAULT_TICKET)));
                self.run(20_000, |_| false);
                if from_backup {
                    self.network.start_seed_from(&self.backup, true);
                }
                self.thieves.insert(self.network.recover(&self.repository, since));
                self.backup = self.network.back_up_seed();
                self.rotations += 1;
            }
        }
        self.check_safety()
    }

    fn check_safety(&mut self) -> Result<(), TestCaseError> {
        for node in self.machines.keys().filter(|node| !self.is_barred(**node)).copied().collect::<Vec<_>>() {
            self.forbidden.remove(&node);
        }
        for (node, artifacts) in &self.forbidden {
            prop_assert!(
                artifacts.iter().all(|artifact| self.network.pieces(*node, artifact) == 0),
                "node {node} got a release"
            );
        }
        Ok(())
    }

    /// Switches all machines on, does at the seed what its alarms ask for, and publishes.
    fn check_liveness(&mut self) -> Result<(), TestCaseError> {
        let entitled: Vec<usize> = self.machines.keys().copied().filter(|node| self.has_access(*node)).collect();
        for node in self.machines.keys() {
            self.network.power_on(*node);
        }
        self.settle()?;
        self.run(HOUR_MS / 2, |_| false);
        let waiting = self.network.engine(0).waiting_machines();
        let ids = entitled.iter().map(|node| self.network.id(*node).clone());
        self.command(OperatorCommand::Admit(ids.filter(|id| waiting.contains_key(id)).collect()));
        let version = self.publish()?;
        let is_late = |network: &VirtualNetwork, node: usize| {
            let given = network.engine(0).overrides_of(network.id(node));
            !network.has_installed(node, &version)
                || given.is_some_and(|given| given != network.engine(node).own_overrides())
        };
        self.run(2 * HOUR_MS, |network| entitled.iter().all(|node| !is_late(network, *node)));
        let late = entitled.iter().find(|node| is_late(&self.network, **node));
        prop_assert!(
            late.is_none(),
            "node {late:?} needs a visit: {:?}",
            late.map(|node| self.network.events(*node).iter().rev().take(4).collect::<Vec<_>>())
        );
        self.run(HOUR_MS / 2, |_| false);
        self.check_safety()
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if std::env::var_os("PROPTEST_CASES").is_some() { ProptestConfig::default().cases } else { 100 },
        failure_persistence: None,
        max_shrink_time: 30_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_revoked_machine_gets_no_later_release_and_no_other_needs_a_visit(random_seed in 0..4_u64, steps in steps()) {
        let mut model = AccessModel::new(random_seed);
        steps.into_iter().try_for_each(|step| model.apply(step))?;
        model.check_liveness()?;
    }
}
