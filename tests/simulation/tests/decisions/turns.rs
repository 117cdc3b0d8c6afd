//! Rolling updates: fleets in virtual time, in which seeds, machines and links fail.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_engine::io::{EventKind, OperatorCommand};
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};
use updraft_protocol::members::RevocationTarget;
use updraft_protocol::node_status::Labels;
use updraft_simulation::product;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::virtual_network::VirtualNetwork;

mod seed;

/// Milliseconds in which one machine has certainly installed a release, and the next one begun.
const TURN_MS: u64 = 60_000;
/// Time after which a seed has raised an alarm for disconnected machines that hold a turn.
const MISSING_TIMEOUT_MS: u64 = 1_000_000;

fn labels(text: &str) -> Labels {
    let label = |text: &str| text.parse().expect("a label");
    text.split(',').filter_map(|part| part.split_once('=')).map(|(key, value)| (label(key), label(value))).collect()
}

/// A seed, and machines with labels. All of them run 1.0.0.
struct RollingFleet {
    network: VirtualNetwork,
    repository: TestRepository,
    machines: usize,
}

impl RollingFleet {
    fn new(random_seed: u64, turns: &str, machines: &[&str]) -> Self {
        let mut network = VirtualNetwork::new(random_seed);
        let repository = TestRepository::new(network.wall());
        network.add(&repository, false);
        for machine in machines {
            network.add_with_probation(&repository, labels(machine));
        }
        let mut fleet = Self { network, repository, machines: machines.len() };
        fleet.publish("1.0.0");
        let have_it = |n: &VirtualNetwork| (1..=machines.len()).all(|machine| n.has_installed(machine, "1.0.0"));
        assert!(fleet.network.run_until(2 * TURN_MS, have_it), "{:?}", fleet.network.events(1));
        fleet.set_turns(turns);
        // Wait until every machine has the change.
        fleet.network.run_until(10_000, |_| false);
        fleet
    }

    /// Machines of the group `web`, of which so many install at once.
    fn of_web(random_seed: u64, at_once: usize, machines: usize) -> Self {
        Self::new(random_seed, &format!("group=web:{at_once}"), &vec!["group=web"; machines])
    }

    fn set_turns(&mut self, turns: &str) {
        let turns = Some(turns.split(',').map(|group| group.parse().expect("a group")).collect());
        // A release fails on a machine that is killed again and again. Here, that holds nobody up.
        let halt_percent = Some(SettingUpdate::Off);
        self.network.change_channel(&ChannelChange::Set(ChannelSettings {
            turns,
            halt_percent,
            ..ChannelSettings::default()
        }));
    }

    fn publish(&mut self, version: &str) {
        self.network.push(version, version.as_bytes());
    }

    fn installing(&self) -> BTreeSet<usize> {
        installing(&self.network, self.machines)
    }

    fn installed(&self, version: &str) -> Vec<usize> {
        (1..=self.machines).filter(|machine| self.network.has_installed(*machine, version)).collect()
    }

    /// Advances the time until `done`, and asserts throughout that at most `at_once` machines install.
    fn run(&mut self, limit_ms: u64, at_once: usize, done: impl Fn(&VirtualNetwork) -> bool) -> bool {
        let machines = self.machines;
        self.network.run_until(limit_ms, |network| {
            let now = installing(network, machines);
            assert!(now.len() <= at_once, "{now:?} install at once");
            done(network)
        })
    }

    /// Lets time pass until all machines have a version.
    fn run_until_installed(&mut self, version: &str, at_once: usize) {
        let machines = self.machines;
        let limit_ms = TURN_MS * (self.machines as u64 + 5);
        let have_it = |n: &VirtualNetwork| (1..=machines).all(|machine| n.has_installed(machine, version));
        let done = self.run(limit_ms, at_once, have_it);
        assert!(done, "only {:?} have {version}: {:#?}", self.installed(version), self.network.events(0));
    }

    /// Lets time pass until the first machine of some installs.
    fn run_until_one_installs(&mut self) -> usize {
        let machines = self.machines;
        assert!(self.run(TURN_MS, 1, |n| !installing(n, machines).is_empty()), "nobody begins");
        self.installing().pop_first().expect("one of them")
    }
}

fn installing(network: &VirtualNetwork, machines: usize) -> BTreeSet<usize> {
    (1..=machines).filter(|machine| network.is_installing(*machine)).collect()
}

#[test]
fn a_group_installs_in_turns_and_everybody_gets_there() {
    for (random_seed, at_once) in [(1, 1), (2, 2)] {
        let mut fleet = RollingFleet::of_web(random_seed, at_once, 6);
        fleet.publish("1.1.0");
        let machines = fleet.machines;
        let is_used = |n: &VirtualNetwork| installing(n, machines).len() == at_once;
        assert!(fleet.run(TURN_MS, at_once, is_used), "fewer install than may");
        fleet.run_until_installed("1.1.0", at_once);
    }
}

#[test]
fn whatever_fails_in_between_no_more_install_at_once() {
    for random_seed in 0..8 {
        let at_once = 1 + usize::try_from(random_seed % 2).expect("small");
        let mut fleet = RollingFleet::of_web(100 + random_seed, at_once, 5);
        let mut rng = SmallRng::seed_from_u64(random_seed);
        fleet.publish("1.1.0");
        for step in 0..25 {
            let node = rng.random_range(0..=fleet.machines);
            match rng.random_range(0..5) {
                0 => fleet.network.kill(0),
                1 => fleet.network.kill(node),
                2 => fleet.network.restart(node),
                3 => fleet.network.disconnect(node),
                _ => fleet.network.reconnect(node),
            }
            if step == 12 {
                fleet.publish("1.2.0");
            }
            fleet.run(rng.random_range(100..15_000), at_once, |_| false);
        }
        for node in 0..=fleet.machines {
            fleet.network.reconnect(node);
        }
        fleet.run_until_installed("1.2.0", at_once);
    }
}

#[test]
fn a_release_that_cuts_machines_off_the_network_reaches_one_of_a_group() {
    let mut fleet = RollingFleet::of_web(3, 1, 4);
    fleet.publish("1.1.0");
    let lost = fleet.run_until_one_installs();
    fleet.network.disconnect(lost);
    fleet.run(MISSING_TIMEOUT_MS, 1, |_| false);
    assert_eq!(fleet.installed("1.1.0"), [lost], "the release looks good there");
    assert!(fleet.network.emitted(0, EventKind::MachinesGone), "nobody is told: {:#?}", fleet.network.events(0));

    let id = fleet.network.id(lost).clone();
    fleet.network.command(0, OperatorCommand::EndTurn(id));
    let next = fleet.run_until_one_installs();
    assert_ne!(next, lost);
    fleet.network.disconnect(next);
    fleet.run(2 * TURN_MS, 1, |_| false);
    assert_eq!(fleet.installed("1.1.0").len(), 2, "the next one keeps its turn, too");
    // Both are back.
    fleet.network.reconnect(lost);
    fleet.network.reconnect(next);
    fleet.run_until_installed("1.1.0", 1);
}

#[test]
fn a_removed_or_revoked_machine_blocks_no_other() {
    for is_member_revoked in [false, true] {
        let mut fleet = RollingFleet::of_web(4, 1, 3);
        fleet.publish("1.1.0");
        let lost = fleet.run_until_one_installs();
        fleet.network.disconnect(lost);
        fleet.run(1_000, 1, |_| false);
        let id = fleet.network.id(lost).clone();
        if is_member_revoked {
            fleet.network.revoke(0, &fleet.repository, [RevocationTarget::Machine(id)]);
        } else {
            fleet.network.command(0, OperatorCommand::ForgetNode(id));
        }
        let others: Vec<usize> = (1..=3).filter(|machine| *machine != lost).collect();
        let have_it = |n: &VirtualNetwork| others.iter().all(|machine| n.has_installed(*machine, "1.1.0"));
        // The lost machine may still be installing.
        assert!(fleet.run(4 * TURN_MS, 2, have_it), "{:#?}", fleet.network.events(0));
    }
}

#[test]
fn a_machine_in_two_groups_waits_for_both() {
    let machines = ["group=web,site=berlin", "group=web", "site=berlin", "site=paris"];
    let mut fleet = RollingFleet::new(5, "group=web:1,site=berlin:1", &machines);
    fleet.publish("1.1.0");
    let have_it = |n: &VirtualNetwork| (1..=4).all(|machine| n.has_installed(machine, "1.1.0"));
    let done = fleet.network.run_until(6 * TURN_MS, |network| {
        let now = installing(network, 4);
        assert!(!now.contains(&1) || !(now.contains(&2) || now.contains(&3)), "{now:?} install at once");
        have_it(network)
    });
    assert!(done, "{:#?}", fleet.network.events(0));
}

#[test]
fn a_smaller_number_waits_for_those_that_have_begun() {
    let mut fleet = RollingFleet::of_web(6, 3, 6);
    fleet.publish("1.1.0");
    assert!(fleet.run(TURN_MS, 3, |n| installing(n, 6).len() == 3), "fewer install than may");
    let before = fleet.installing();
    fleet.set_turns("group=web:1");
    let have_ended = |n: &VirtualNetwork| before.is_disjoint(&installing(n, 6));
    let done = fleet.network.run_until(TURN_MS, |network| {
        let others: Vec<usize> = installing(network, 6).difference(&before).copied().collect();
        assert!(others.is_empty() || have_ended(network), "{others:?} did not wait");
        have_ended(network)
    });
    assert!(done);
    fleet.run_until_installed("1.1.0", 1);
}

#[test]
fn without_a_seed_a_group_waits_unless_an_operator_forces_the_install() {
    let mut fleet = RollingFleet::of_web(7, 1, 3);
    fleet.publish("1.1.0");
    let first = fleet.run_until_one_installs();
    fleet.network.disconnect(0);
    fleet.run(5 * TURN_MS, 1, |_| false);
    assert_eq!(fleet.installed("1.1.0"), [first]);
    let other = first % 3 + 1;
    let reason = &fleet.network.engine(other).subscriptions()[0].reason;
    assert!(reason.contains("no seed is connected"), "{reason}");
    let now = OperatorCommand::Install { product: product(), version: None, skip_rollout: true, request_id: 1 };
    fleet.network.command(other, now);
    assert!(fleet.run(TURN_MS, 1, |n| n.has_installed(other, "1.1.0")), "{:#?}", fleet.network.events(other));
    fleet.network.reconnect(0);
    fleet.run_until_installed("1.1.0", 1);
}

#[test]
fn a_rollback_keeps_turns() {
    let mut fleet = RollingFleet::of_web(8, 1, 4);
    fleet.publish("1.1.0");
    fleet.run_until_installed("1.1.0", 1);
    fleet.network.change_channel(&ChannelChange::Rollback { to: None });
    fleet.run_until_installed("1.0.0", 1);
}

#[test]
fn a_rollback_waits_for_no_probation() {
    let mut fleet = RollingFleet::of_web(8, 1, 2);
    fleet.publish("1.1.0");
    let first = fleet.run_until_one_installs();
    // It has never had another release.
    let newcomer = fleet.network.add_with_probation(&fleet.repository, labels(""));
    assert!(fleet.network.run_until(5_000, |n| n.is_installing(newcomer)));
    fleet.network.change_channel(&ChannelChange::Rollback { to: None });

    let is_back = |n: &VirtualNetwork| n.emitted(first, EventKind::RolledBack);
    assert!(fleet.network.run_until(5_000, is_back), "{:#?}", fleet.network.events(first));
    assert!(!fleet.network.emitted(first, EventKind::InstallFailed), "nothing has failed there");
    assert!(fleet.network.run_until(TURN_MS, |network| {
        assert!(!network.has_installed(newcomer, "1.1.0"));
        network.has_installed(newcomer, "1.0.0")
    }));
    assert!(!fleet.network.emitted(newcomer, EventKind::InstallFailed), "nothing has failed there either");
    // Its turn is over.
    fleet.publish("1.2.0");
    fleet.run_until_installed("1.2.0", 1);
}

#[test]
fn a_release_that_fails_is_tried_and_rolled_back_in_turns() {
    let mut fleet = RollingFleet::of_web(9, 1, 4);
    for machine in 1..=4 {
        fleet.network.make_unhealthy(machine, "1.1.0");
    }
    fleet.publish("1.1.0");
    let are_back = |n: &VirtualNetwork| (1..=4).all(|machine| n.emitted(machine, EventKind::RolledBack));
    assert!(fleet.run(9 * TURN_MS, 1, are_back), "{:#?}", fleet.network.events(0));
    assert_eq!(fleet.installed("1.0.0"), [1, 2, 3, 4]);
}

#[test]
fn a_turn_that_was_taken_without_a_check_does_not_cover_the_next_release() {
    let mut fleet = RollingFleet::of_web(1, 1, 2);
    fleet.publish("1.1.0");
    let other = 3 - fleet.run_until_one_installs();
    let install = OperatorCommand::Install { product: product(), version: None, skip_rollout: true, request_id: 0 };
    fleet.network.try_command(other, install).expect("it is offered");
    assert!(fleet.run(TURN_MS, 2, |network| installing(network, 2).len() == 2));
    fleet.publish("1.2.0");
    let starts = |network: &VirtualNetwork, machine| {
        network.is_installing(machine) && network.version_on_disk(machine).is_some_and(|version| version.minor == 2)
    };
    assert!(fleet.network.run_until(5 * TURN_MS, |network| {
        assert!(!(starts(network, 1) && starts(network, 2)));
        network.has_installed(1, "1.2.0") && network.has_installed(2, "1.2.0")
    }));
}

#[test]
fn a_machine_that_is_down_or_unhealthy_keeps_the_other_one_running_until_an_operator_says_so() {
    for is_down in [true, false] {
        let mut fleet = RollingFleet::of_web(1, 1, 2);
        if is_down {
            fleet.network.power_off(2);
        } else {
            let hold = OperatorCommand::Hold { product: product(), version: None, reason: "a test".to_owned() };
            fleet.network.try_command(2, hold).expect("it has the product");
            fleet.network.set_broken(2, true);
        }
        fleet.run(2 * TURN_MS, 0, |_| false);
        fleet.publish("1.1.0");
        fleet.run(2 * TURN_MS, 0, |_| false);
        let end_turn = OperatorCommand::EndTurn(fleet.network.id(2).clone());
        fleet.network.try_command(0, end_turn).expect("it is unavailable");
        assert!(fleet.run(TURN_MS, 1, |network| network.has_installed(1, "1.1.0")), "{is_down}");
    }
}

#[test]
fn an_unhealthy_machine_installs_although_the_other_one_is_down_and_keeps_its_output_to_itself() {
    let mut fleet = RollingFleet::of_web(1, 1, 2);
    fleet.network.power_off(2);
    fleet.network.set_broken(1, true);
    fleet.run(2 * TURN_MS, 0, |_| false);
    let fault = fleet.network.engine(0).fleet()[fleet.network.id(1)].products[0].1.unhealthy.clone();
    assert!(fault.is_some_and(|fault| fault.output.is_empty()));
    fleet.publish("1.1.0");
    assert!(fleet.run(TURN_MS, 1, |network| network.has_installed(1, "1.1.0")));
}
