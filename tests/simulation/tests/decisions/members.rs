//! Enrolment, revocation and entitlements: fleets in virtual time.

use updraft_engine::io::EventKind;
use updraft_protocol::members::{RevocationTarget, TicketClaims};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::VirtualNetwork;

mod access_list;
mod keys;
mod model;
mod products;
mod register;
mod returning_seed;
mod second_seed;
mod tickets;

/// A seed and so many machines that it has enrolled. All are connected.
fn fleet(machines: usize) -> (VirtualNetwork, TestRepository) {
    let mut network = VirtualNetwork::new(36);
    let repository = TestRepository::new(network.wall());
    for _ in 0..=machines {
        network.add(&repository, true);
    }
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=machines)), "they do not find each other");
    (network, repository)
}

/// Whether each of these nodes has a session with all others of them.
fn are_connected(network: &VirtualNetwork, nodes: impl Iterator<Item = usize>) -> bool {
    let nodes: Vec<usize> = nodes.collect();
    nodes.iter().all(|node| {
        let neighbours = network.neighbours(*node);
        nodes.iter().all(|other| other == node || neighbours.contains(other))
    })
}

fn machine(network: &VirtualNetwork, node: usize) -> RevocationTarget {
    RevocationTarget::Machine(network.id(node).clone())
}

/// The first ticket of this name.
fn ticket(name: &str, with_machines: bool) -> RevocationTarget {
    let TicketClaims { ticket: name, number, .. } = claims(name);
    RevocationTarget::Ticket { name, number, with_machines }
}

/// Whether a node knows that these are revoked.
fn knows(network: &VirtualNetwork, node: usize, machines: &[usize]) -> bool {
    machines.iter().all(|machine| network.admission(node).revoked.has_machine(network.id(*machine)))
}

#[test]
fn a_thousand_machines_without_their_seed_know_within_a_second_who_was_shut_out() {
    const MACHINES: usize = 1_000;
    let mut network = VirtualNetwork::new(1);
    let repository = TestRepository::new(network.wall());
    network.add(&repository, false);
    network.disconnect(0);
    for _ in 0..MACHINES {
        network.add_member(&repository);
    }
    let has_neighbours = |n: &VirtualNetwork| (1..=MACHINES).all(|node| n.neighbours(node).len() >= 4);
    assert!(network.run_until(30_000, has_neighbours), "they do not find each other");

    let stolen: Vec<usize> = (1..=20).map(|number| number * 45).collect();
    let target: Vec<RevocationTarget> = stolen.iter().map(|node| machine(&network, *node)).collect();
    network.revoke(7, &repository, target);
    let is_over = |n: &VirtualNetwork| {
        let mut others = (1..=MACHINES).filter(|node| !stolen.contains(node));
        stolen.iter().all(|node| n.is_alone(*node)) && others.all(|node| knows(n, node, &stolen))
    };
    assert!(network.run_until(1_000, is_over), "somebody does not know it, or does not mind");
    network.run_until(1_000, |_| false);
    assert!(is_over(&network), "one of them was let in again");
}

#[test]
fn both_halves_of_a_fleet_learn_whom_the_other_has_shut_out_once_they_meet_again() {
    let (mut network, repository) = fleet(8);
    network.split(&[5, 6, 7, 8]);
    for (operator, stolen) in [(2, 1), (6, 5)] {
        let target = machine(&network, stolen);
        network.revoke(operator, &repository, [target]);
    }
    assert!(network.run_until(1_000, |n| n.is_alone(1) && n.is_alone(5)));
    assert!(!knows(&network, 2, &[5]) && !knows(&network, 6, &[1]));
    network.heal();
    let others = [0, 2, 3, 4, 6, 7, 8];
    let is_one =
        |n: &VirtualNetwork| are_connected(n, others.into_iter()) && others.iter().all(|node| knows(n, *node, &[1, 5]));
    assert!(network.run_until(300_000, is_one), "{:?}", network.events(2));
    assert!(network.is_alone(1) && network.is_alone(5));
}

#[test]
fn a_machine_that_was_off_learns_who_was_shut_out_and_is_refused_if_it_was_itself() {
    let (mut network, repository) = fleet(4);
    network.disconnect(3);
    network.disconnect(4);
    let stolen = [2, 3].map(|node| machine(&network, node));
    network.revoke(1, &repository, stolen);
    assert!(network.run_until(1_000, |n| n.is_alone(2)));

    network.reconnect(4);
    let is_back = |n: &VirtualNetwork| are_connected(n, [0, 1, 4].into_iter()) && knows(n, 4, &[2, 3]);
    assert!(network.run_until(60_000, is_back), "{:?}", network.events(4));
    assert!(network.run_until(1_000, |n| n.is_alone(2)), "it still trusts the other");
    network.reconnect(3);
    let mut was_let_in = false;
    network.run_until(120_000, |n| {
        was_let_in |= !n.is_alone(3);
        was_let_in
    });
    assert!(!was_let_in, "{:?}", network.events(3));
    assert!(network.emitted(3, EventKind::Refused), "{:?}", network.events(3));

    // Nobody has to tell it again.
    for node in [0, 1] {
        network.disconnect(node);
    }
    network.restart(4);
    assert!(knows(&network, 4, &[2, 3]));
}

#[test]
fn a_member_that_starts_again_needs_no_seed() {
    let (mut network, _) = fleet(3);
    network.disconnect(0);
    network.restart(1);
    assert!(network.run_until(60_000, |n| are_connected(n, 1..=3)), "{:?}", network.events(1));
}

#[test]
fn guests_get_releases_from_the_seed_and_each_other_and_never_meet_a_member() {
    let mut network = VirtualNetwork::new(8);
    let mut repository = TestRepository::new(network.wall());
    repository.admit_guests(network.wall());
    repository.sign(network.wall());
    let members = [1, 2];
    let guests = [3, 4];
    for _ in 0..=members.len() {
        network.add(&repository, true);
    }
    for _ in guests {
        network.add_guest(&repository);
    }
    let have_met = |n: &VirtualNetwork| {
        members.iter().any(|member| n.neighbours(*member).iter().any(|other| guests.contains(other)))
    };
    let are_apart =
        |n: &VirtualNetwork| are_connected(n, [0, 1, 2].into_iter()) && are_connected(n, [0, 3, 4].into_iter());
    assert!(network.run_until(30_000, |n| have_met(n) || are_apart(n)));
    network.publish(&mut repository, "1.0.0", &[7; 16_000]);
    let have_it = |n: &VirtualNetwork| (1..=4).all(|node| n.has_installed(node, "1.0.0"));
    assert!(network.run_until(30_000, |n| have_met(n) || have_it(n)), "{:?}", network.events(3));
    network.run_until(30_000, have_met);
    assert!(!have_met(&network));
    let known: Vec<_> = network.engine(0).fleet().keys().cloned().collect();
    let mut expected = [0, 1, 2].map(|node| network.id(node).clone());
    expected.sort();
    assert_eq!(known, expected, "the fleet of the seed");
}
