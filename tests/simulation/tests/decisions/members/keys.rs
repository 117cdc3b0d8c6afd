//! Keys and grants that are replaced while the fleet runs, and machines that were away then.

use updraft_protocol::members::{DEFAULT_TICKET, Grant, GrantSubject};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::virtual_network::VirtualNetwork;

use super::{are_connected, fleet, machine, ticket};

fn replace_key(network: &mut VirtualNetwork, repository: &mut TestRepository) {
    repository.replace_members_key(network.wall());
    repository.sign(network.wall());
    network.load_metadata(0, repository);
}

/// Whether a node shows a grant that the present key signed.
fn has_new_grant(network: &VirtualNetwork, repository: &TestRepository, node: usize) -> bool {
    let holder = GrantSubject::Machine(network.id(node));
    let key = [repository.members_key().public()];
    let grant = network.admission(node).credential.grant.as_ref();
    grant.is_some_and(|grant| Grant::open(grant, holder, &repository.id, &key).is_some())
}

#[test]
fn a_key_is_replaced_under_a_running_fleet_and_everybody_has_a_session_again() {
    let (mut network, mut repository) = fleet(5);
    let stolen = machine(&network, 5);
    network.revoke(1, &repository, [stolen]);
    assert!(network.run_until(1_000, |n| n.is_alone(5)));
    replace_key(&mut network, &mut repository);
    let have_new_grants = |n: &VirtualNetwork| (0..=4).all(|node| has_new_grant(n, &repository, node));
    assert!(network.run_until(50_000, have_new_grants), "{:?}", network.events(1));
    // Sessions end that began before.
    assert!(!network.run_until(300_000, |n| !n.is_alone(5)), "the new key knows nothing of it");
    assert!(network.run_until(1_500_000, |n| are_connected(n, 0..=4)), "{:?}", network.events(1));
    // What they have now is good without the seed, too.
    network.disconnect(0);
    network.restart(1);
    assert!(network.run_until(60_000, |n| are_connected(n, 1..=4)), "{:?}", network.events(1));
}

/// A thief signs a grant for a machine that nobody let in.
fn is_out_once_the_key_is_replaced(has_met_the_seed: bool) {
    let (mut network, mut repository) = fleet(4);
    if !has_met_the_seed {
        network.disconnect(0);
    }
    let invented = network.add_member(&repository);
    assert!(network.run_until(60_000, |n| are_connected(n, 1..=invented)), "the key was good for that");
    if has_met_the_seed {
        assert!(network.run_until(60_000, |n| are_connected(n, 0..=invented)));
    }
    replace_key(&mut network, &mut repository);
    network.reconnect(0);
    let is_over = |n: &VirtualNetwork| n.is_alone(invented) && are_connected(n, 0..=4);
    // Who was refused while the news spread tries again after some minutes.
    assert!(network.run_until(1_500_000, is_over), "{:?}", network.events(invented));
    assert!(!network.run_until(300_000, |n| !n.is_alone(invented)));
}

#[test]
fn a_machine_that_a_thief_invented_is_out_once_the_key_is_replaced() {
    is_out_once_the_key_is_replaced(false);
}

#[test]
fn a_machine_that_a_thief_invented_is_out_even_if_the_seed_has_met_it() {
    is_out_once_the_key_is_replaced(true);
}

#[test]
fn a_machine_that_was_off_for_a_year_and_a_half_needs_no_new_ticket() {
    let (mut network, mut repository) = fleet(3);
    network.disconnect(3);
    let are_current = |n: &VirtualNetwork, last| (1..=last).all(|node| n.head_version(node) == n.head_version(0));
    for _ in 0..3 {
        network.skip_days(183);
        repository.renew(network.wall());
        network.load_metadata(0, &repository);
        assert!(network.run_until(120_000, |n| are_current(n, 2)), "{:?}", network.events(1));
    }
    // The ticket is not valid any more, and its grant has expired. The seed knows it.
    network.revoke(0, &repository, [ticket(DEFAULT_TICKET, false)]);
    network.reconnect(3);
    let is_back = |n: &VirtualNetwork| are_connected(n, 0..=3) && are_current(n, 3);
    assert!(network.run_until(300_000, is_back), "{:?}", network.events(3));
}
