//! A seed that continues from a copy: whom it waits for, and the releases that it lacks.

use updraft_simulation::repository::TestRepository;
use updraft_simulation::virtual_network::VirtualNetwork;

/// A seed and `machines` that run 1.0.0, and that the seed has on record.
fn fleet(machines: usize) -> (VirtualNetwork, TestRepository) {
    let mut network = VirtualNetwork::new(1);
    let mut repository = TestRepository::new(network.wall());
    for index in 0..=machines {
        network.add(&repository, index > 0);
    }
    network.publish(&mut repository, "1.0.0", b"one");
    assert!(network.run_until(60_000, |n| (1..=machines).all(|machine| n.has_installed(machine, "1.0.0"))));
    network.run_until(10_000, |_| false);
    (network, repository)
}

#[test]
fn a_restored_seed_does_not_believe_one_stale_machine_and_fetches_what_it_lacks() {
    let (mut network, mut repository) = fleet(2);
    let backup = repository.clone();
    network.disconnect(1);
    network.publish(&mut repository, "1.1.0", b"two");
    assert!(network.run_until(30_000, |n| n.has_installed(2, "1.1.0")));
    network.disconnect(2);
    network.restore_seed(&backup);
    assert_eq!(network.engine(0).missing_releases().len(), 1);
    network.reconnect(1);
    assert!(!network.run_until(600_000, VirtualNetwork::may_sign));
    network.reconnect(2);
    assert!(network.run_until(120_000, VirtualNetwork::may_sign));
    assert_eq!(network.head_version(0), network.head_version(2));
    assert_eq!(network.engine(0).catalog().map(|view| view.releases.len()), Some(2));
    assert!(network.run_until(30_000, |n| n.engine(0).missing_releases().is_empty()));
}

#[test]
fn a_restored_seed_dials_its_machines_although_they_have_enough_neighbours() {
    let (mut network, repository) = fleet(60);
    network.restore_seed(&repository);
    assert!(network.run_until(15_000, VirtualNetwork::may_sign));
}
