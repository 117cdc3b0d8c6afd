//! Tickets that are closed, alone or with the machines that came with them.

use updraft_engine::io::EventKind;
use updraft_protocol::members::{DEFAULT_TICKET, TicketClaims};
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::VirtualNetwork;

use super::{are_connected, fleet, machine, ticket};

#[test]
fn a_ticket_that_leaked_is_closed_and_who_came_with_it_stays() {
    let (mut network, repository) = fleet(3);
    network.revoke(1, &repository, [ticket(DEFAULT_TICKET, false)]);
    let leaked = claims(DEFAULT_TICKET);
    assert!(network.run_until(1_000, |n| (0..=3).all(|node| n.admission(node).revoked.closes(&leaked))));
    let late = network.add(&repository, true);
    let invited = network.add_by(&repository, &TicketClaims { number: 1, ..leaked });
    // One that came before starts again.
    network.restart(2);
    let are_in = |n: &VirtualNetwork| are_connected(n, [0, 1, 2, 3, invited].into_iter());
    assert!(network.run_until(60_000, are_in), "{:?}", network.events(invited));
    assert!(!network.run_until(120_000, |n| !n.is_alone(late)));
    assert!(network.emitted(late, EventKind::Refused), "{:?}", network.events(late));
}

#[test]
fn a_ticket_for_one_machine_stays_used_when_that_machine_was_stolen() {
    let (mut network, repository) = fleet(1);
    let once = TicketClaims { once: Some(7), ..claims(DEFAULT_TICKET) };
    let till = network.add_by(&repository, &once);
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=till)), "{:?}", network.events(till));
    let stolen = machine(&network, till);
    network.revoke(0, &repository, [stolen]);
    assert!(network.run_until(1_000, |n| n.is_alone(till)));
    network.restart(0);
    let thief = network.add_by(&repository, &once);
    assert!(!network.run_until(120_000, |n| !n.is_alone(thief)), "{:?}", network.events(0));
    assert!(network.emitted(thief, EventKind::Refused), "{:?}", network.events(thief));
}

#[test]
fn who_joined_before_the_seed_knew_that_the_ticket_was_closed_is_named_to_the_operator() {
    let (mut network, repository) = fleet(3);
    network.split(&[0]);
    network.revoke(1, &repository, [ticket(DEFAULT_TICKET, false)]);
    network.run_until(2_000, |_| false);
    let late = network.add(&repository, true);
    network.split(&[late]);
    assert!(network.run_until(60_000, |n| !n.is_alone(late)), "{:?}", network.events(late));
    network.heal();
    let id = network.id(late).to_string();
    let is_named = |n: &VirtualNetwork| {
        let mut events = n.events(0).iter();
        events.any(|(_, event)| event.kind == EventKind::Alarm && event.text.contains(&id))
    };
    assert!(network.run_until(300_000, is_named), "{:?}", network.events(0));
}

#[test]
fn a_customer_who_leaves_takes_along_all_machines_of_that_ticket_and_no_others() {
    let (mut network, repository) = fleet(2);
    let acme = [(); 2].map(|()| network.add_by(&repository, &claims("acme")));
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=4)));
    network.revoke(0, &repository, [ticket("acme", true)]);
    assert!(network.run_until(1_000, |n| acme.iter().all(|machine| n.is_alone(*machine))));
    assert!(!network.run_until(120_000, |n| acme.iter().any(|machine| !n.is_alone(*machine))));
    assert!(are_connected(&network, 0..=2));
}

#[test]
fn a_ticket_with_an_end_ends_with_its_machines() {
    let (mut network, repository) = fleet(2);
    let until = Some(network.wall().plus_days(30));
    let customer = network.add_by(&repository, &TicketClaims { until, ..claims("acme") });
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=3)));
    network.skip_days(29);
    // All machines slept, and connect again.
    network.run_until(60_000, |_| false);
    assert!(!network.is_alone(customer), "a day is left");
    network.skip_days(1);
    assert!(network.run_until(60_000, |n| n.is_alone(customer)), "{:?}", network.events(1));
    assert!(!network.run_until(120_000, |n| !n.is_alone(customer)));
    assert!(are_connected(&network, 0..=2));
}
