//! The access list: revocations that travel with the metadata, their undo, and superseded grants.

use updraft_engine::io::{EventKind, Input, OperatorCommand};
use updraft_protocol::members::{Credential, Grant, GrantSubject, MemberRole, Refusal, RevocationTarget, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::VirtualNetwork;

use super::{are_connected, fleet, knows, machine};

fn unconfirmed(network: &VirtualNetwork) -> Vec<RevocationTarget> {
    network.engine(0).unconfirmed_revocations().map(|notice| notice.target.clone()).collect()
}

#[test]
fn the_metadata_of_a_release_has_every_earlier_revocation() {
    let (mut network, repository) = fleet(3);
    network.revoke(1, &repository, [machine(&network, 3)]);
    assert!(network.run_until(1_000, |n| knows(n, 0, &[3])));
    network.push("1.0.0", &[7; 16_000]);
    assert!(network.run_until(60_000, |n| n.has_installed(2, "1.0.0")));
    // All that a machine has that gets no gossip.
    let list = network.engine(2).catalog().expect("it has installed").trusted.access_list();
    let by_list = updraft_protocol::members::Revoked::new(repository.id, list.clone());
    assert_eq!([1, 2, 3].map(|node| by_list.has_machine(network.id(node))), [false, false, true]);
    assert!(list.seeds.iter().eq([network.id(0)]));
    assert!(!network.has_installed(3, "1.0.0"));
}

#[test]
fn the_revocations_of_a_thief_are_undone_and_cannot_be_replayed() {
    let (mut network, repository) = fleet(4);
    network.revoke(0, &repository, [machine(&network, 4)]);
    let forged = [2, 3].map(|node| repository.revocation(machine(&network, node), network.wall()));
    network.input(1, Input::Revoked(forged.to_vec()));
    assert!(network.run_until(1_000, |n| (2..=4).all(|node| n.is_alone(node)) && knows(n, 0, &[2, 3])));
    assert!(network.emitted(0, EventKind::Alarm));
    network.sign_again();
    network.restart(0);
    assert!(network.run_until(60_000, |n| n.may_sign() && are_connected(n, 0..=1)));

    let targets = unconfirmed(&network);
    assert_eq!(targets.len(), 2, "the seed's own revocation is confirmed");
    network.command(0, OperatorCommand::UndoRevocations(targets));
    network.push("1.0.0", &[7; 16_000]);
    let are_back = |n: &VirtualNetwork| (1..=3).all(|node| n.has_installed(node, "1.0.0")) && are_connected(n, 0..=3);
    assert!(network.run_until(3_600_000, are_back), "{:?}", network.events(2));
    assert!(network.is_alone(4));

    network.input(1, Input::Revoked(forged.to_vec()));
    assert!(!network.run_until(10_000, |n| knows(n, 0, &[2]) || knows(n, 3, &[2])));
}

#[test]
fn a_flood_of_revocations_is_bounded() {
    let (mut network, repository) = fleet(2);
    let invented = (0..5_000_u32).map(|number| PeerId::from_bytes(&number.to_be_bytes()).expect("an id"));
    network.revoke(1, &repository, invented.map(RevocationTarget::Machine));
    network.run_until(30_000, |_| false);
    assert_eq!(network.engine(2).revoked().unlisted(), 4_096);
}

#[test]
fn a_seed_that_the_list_does_not_name_is_none() {
    let (mut network, repository) = fleet(2);
    network.sign_again();
    assert!(network.run_until(10_000, |n| n.head_version(1) == n.head_version(0)));
    // A thief of the key `members` gives a machine the grant of a seed.
    let grant = Grant::new(MemberRole::Seed, claims("seed"), network.wall());
    let grant = grant.sign(GrantSubject::Machine(network.id(2)), &repository.id, &repository.members_key());
    let forged = Credential { grant: Some(grant), ..Credential::default() };
    let admit =
        |peer, credential| network.admission(1).admit(network.id(peer), credential, network.wall(), &|_| Vec::new());
    assert_eq!(admit(2, &forged).map(|member| member.role), Ok(MemberRole::Member));
    assert_eq!(admit(0, &network.admission(0).credential).map(|member| member.role), Ok(MemberRole::Seed));
}

#[test]
fn a_grant_ends_when_its_machine_changes_to_another_ticket() {
    let (mut network, repository) = fleet(2);
    let old = Credential { grant: network.admission(2).credential.grant.clone(), ..Credential::default() };
    let narrow = TicketClaims { products: ["app".parse().expect("a product")].into(), ..claims("acme") };
    network.change_ticket(2, &repository, &narrow);
    let verdict = |n: &VirtualNetwork, credential: &Credential| {
        n.admission(1)
            .admit(n.id(2), credential, n.wall(), &|_| Vec::new())
            .map(|member| member.grant.map(|grant| grant.claims))
    };
    assert!(network.run_until(60_000, |n| verdict(n, &old).is_err()), "{:?}", network.events(0));
    assert_eq!(verdict(&network, &old), Err(Refusal::Expired));
    assert!(network.run_until(1_500_000, |n| are_connected(n, 0..=2)), "{:?}", network.events(2));
    assert_eq!(verdict(&network, &network.admission(2).credential), Ok(Some(narrow)));
}
