//! Votes by ticket: the holder of one ticket can invent any number of machines.

use updraft_protocol::members::{TicketClaims, TicketRole};

use super::*;

/// Adds machines with a ticket, and returns their numbers.
fn join(fleet: &mut TestFleet, ticket: &str, role: TicketRole, count: usize) -> Vec<usize> {
    let claims = TicketClaims { role, ..TicketClaims::new(ticket.parse().expect("a name"), 0) };
    let machines: Vec<usize> = (0..count).map(|_| fleet.join("lab")).collect();
    for machine in &machines {
        fleet.registry.enrol(&peer(*machine), claims.clone(), fleet.now);
    }
    fleet.wait(1);
    machines
}

fn report_all(fleet: &mut TestFleet, machines: &[usize], outcome: InstallOutcome) {
    for machine in machines {
        fleet.report(*machine, 1, outcome);
    }
}

#[test]
fn the_successes_of_one_ticket_hide_no_failures_of_another() {
    let mut fleet = TestFleet::new(0, 0);
    let own = join(&mut fleet, "own", TicketRole::Machine, 5);
    let invented = join(&mut fleet, "acme", TicketRole::Machine, 50);
    fleet.publish(1, "100@now");
    report_all(&mut fleet, &invented, InstallOutcome::Installed);
    report_all(&mut fleet, &own[..2], InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Good, "too few results");
    report_all(&mut fleet, &own[2..3], InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn machines_that_join_during_a_rollout_hide_no_failures_of_their_own_ticket() {
    let mut fleet = TestFleet::new(0, 0);
    let own = join(&mut fleet, "own", TicketRole::Machine, 5);
    fleet.publish(1, "100@now");
    fleet.wait(1);
    let invented = join(&mut fleet, "own", TicketRole::Machine, 50);
    report_all(&mut fleet, &invented, InstallOutcome::Installed);
    report_all(&mut fleet, &own, InstallOutcome::Failed);
    assert_eq!(fleet.condition(), OfferCondition::Halted);
}

#[test]
fn a_customer_has_one_vote_however_many_machines_he_has() {
    let mut fleet = TestFleet::new(1, 0);
    let large = join(&mut fleet, "acme", TicketRole::Customer, 50);
    let small: Vec<usize> =
        (0..4).flat_map(|number| join(&mut fleet, &format!("shop-{number}"), TicketRole::Customer, 1)).collect();
    fleet.publish(1, "100@now");
    report_all(&mut fleet, &large, InstallOutcome::Failed);
    report_all(&mut fleet, &small[1..], InstallOutcome::Installed);
    assert_eq!(fleet.condition(), OfferCondition::AwaitsSuccess, "the operator's own machine decides that");
    report_all(&mut fleet, &small[..1], InstallOutcome::Installed);
    assert_eq!(fleet.condition(), OfferCondition::Halted, "1 of 5 customers");
}
