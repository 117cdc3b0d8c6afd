//! The seed's register: limits of tickets, waiting machines, names, overrides, and the recovery from a theft.

use std::collections::BTreeSet;

use updraft_engine::io::{EventKind, MachineChange, OperatorCommand, TicketChange, TicketRecord, TicketState};
use updraft_protocol::members::{
    Credential, DEFAULT_TICKET, Refusal, TicketClaims, TicketRole, TicketSalt, TicketSecret,
};
use updraft_protocol::node_status::{Label, Labels, parse_label};
use updraft_protocol::tuf::RoleName;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::claims;
use updraft_simulation::virtual_network::{VirtualNetwork, peer_id};

use super::{are_connected, fleet};

fn label(text: &str) -> Label {
    text.parse().expect("a label")
}

fn state_of(network: &VirtualNetwork, name: &str) -> Option<TicketState> {
    let record = network.engine(0).tickets().values().find(|record| record.claims.ticket.as_str() == name)?;
    Some(network.engine(0).ticket_state(record, network.wall()))
}

fn waits(network: &VirtualNetwork, node: usize) -> bool {
    network.engine(0).waiting_machines().contains_key(network.id(node))
}

fn name_of(network: &VirtualNetwork, node: usize) -> Option<String> {
    Some(network.engine(0).fleet().get(network.id(node))?.status.name.as_ref()?.to_string())
}

fn labels_of(network: &VirtualNetwork, node: usize) -> Labels {
    network.engine(node).own_record(network.now()).status.labels
}

fn change(network: &mut VirtualNetwork, node: usize, change: MachineChange) {
    network.command(0, OperatorCommand::ChangeMachine(network.id(node).clone(), change));
}

/// Adds a machine with this name, and waits until the seed has its report.
fn add_named(network: &mut VirtualNetwork, repository: &TestRepository, name: &str) -> usize {
    let node = network.add_as(repository, &claims(DEFAULT_TICKET), |config| config.settings.name = Some(label(name)));
    assert!(network.run_until(30_000, |n| name_of(n, node).is_some()));
    node
}

#[test]
fn a_ticket_admits_no_more_machines_than_it_is_for() {
    let (mut network, repository) = fleet(1);
    let acme = TicketClaims { max_machines: Some(2), ..claims("acme") };
    let nodes = [(); 3].map(|()| network.add_by(&repository, &acme));
    assert!(network.run_until(200_000, |n| nodes.iter().any(|node| waits(n, *node))));
    let refused: Vec<usize> = nodes.into_iter().filter(|node| network.is_alone(*node)).collect();
    assert_eq!((refused.len(), state_of(&network, "acme")), (1, Some(TicketState::Full)));
    assert!(network.emitted(0, EventKind::MachineRefused));

    network.command(0, OperatorCommand::Admit(vec![network.id(refused[0]).clone()]));
    assert!(network.run_until(200_000, |n| are_connected(n, 0..=4)), "{:?}", network.events(refused[0]));
    assert!(!waits(&network, refused[0]));
}

#[test]
fn a_ticket_for_one_channel_gets_no_release_of_another() {
    let (mut network, repository) = fleet(1);
    let only = |channel: &str| {
        let channels = BTreeSet::from([channel.parse().expect("a name")]);
        TicketChange { products: Some([("app".parse().expect("a name"), channels)].into()), ..TicketChange::default() }
    };
    let [stable, beta] = ["stable", "beta"].map(|name| network.add_by(&repository, &only(name).apply(&claims(name))));
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=3)));
    let artifact = network.push("1.0.0", &[7; 16_000]);
    assert!(network.run_until(60_000, |n| n.has_installed(stable, "1.0.0")));
    assert!(!network.run_until(60_000, |n| n.pieces(beta, &artifact) > 0));

    network.command(0, OperatorCommand::ChangeTicket(label("beta"), only("stable")));
    assert!(network.run_until(120_000, |n| n.has_installed(beta, "1.0.0")), "{:?}", network.events(beta));
}

#[test]
fn an_expiry_is_announced_and_an_extension_brings_the_machines_back() {
    let (mut network, repository) = fleet(1);
    let until = Some(network.wall().plus_days(40));
    let customer = network.add_by(&repository, &TicketClaims { until, ..claims("acme") });
    assert!(!network.run_until(120_000, |n| n.emitted(0, EventKind::ExpiresSoon)));
    network.skip_days(11);
    assert!(network.run_until(120_000, |n| n.emitted(0, EventKind::ExpiresSoon)));
    network.skip_days(30);
    assert!(network.run_until(300_000, |n| waits(n, customer) && n.is_alone(customer)));
    assert_eq!(state_of(&network, "acme"), Some(TicketState::Expired));

    let extension = TicketChange { until: Some(None), ..TicketChange::default() };
    network.command(0, OperatorCommand::ChangeTicket(label("acme"), extension));
    network.restart(0);
    assert!(network.run_until(300_000, |n| n.neighbours(customer).contains(&0)), "{:?}", network.events(customer));
    network.run_until(1_000, |_| false);
    assert!(!waits(&network, customer));
}

#[test]
fn a_ticket_that_doubles_within_a_day_raises_an_alarm() {
    let (mut network, _) = fleet(0);
    for count in 1..=100 {
        assert!(!network.emitted(0, EventKind::Alarm), "at {count}");
        let member = updraft_simulation::repository::members::member();
        let member = updraft_protocol::members::Member { is_new: true, ..member };
        network.input(0, updraft_engine::io::Input::Joined { peer: peer_id(count), address: String::new(), member });
    }
    assert!(network.emitted(0, EventKind::Alarm));
}

#[test]
fn a_copy_of_the_key_makes_no_operator() {
    let (mut network, repository) = fleet(0);
    let operator = TicketClaims { role: TicketRole::Rollout, origin: Some(7), ..claims("ops") };
    let salt = Some(TicketSalt([9; 32]));
    let key = repository.members_key();
    let verdict = |network: &VirtualNetwork, salt| {
        let claim = Some(TicketSecret::new(&operator, salt, &repository.id, &key).claim(&peer_id(1)));
        let shown = Credential { claim, ..Credential::default() };
        network.admission(0).admit(&peer_id(1), &shown, network.wall(), &|_| vec![key.clone()]).map(drop)
    };
    network.run_until(2_000, |_| false);
    assert_eq!(verdict(&network, None), Err(Refusal::Unknown));
    network.command(
        0,
        OperatorCommand::RecordTicket(Box::new(TicketRecord { salt, ..TicketRecord::new(operator.clone()) })),
    );
    assert_eq!([None, salt].map(|salt| verdict(&network, salt)), [Err(Refusal::Unknown), Ok(())]);

    // The key also signs a grant with these claims, which admits its machine.
    let forged = network.add_granted(&repository, operator.clone());
    assert!(network.run_until(30_000, |n| !n.is_alone(forged)));
    network.run_until(2_000, |_| false);
    assert_eq!(network.engine(0).operator_claims(network.id(forged), network.wall()), None);
}

#[test]
fn a_decoy_cannot_take_the_name_of_a_connected_machine() {
    let (mut network, repository) = fleet(0);
    let [laptop, decoy] = [(); 2].map(|()| add_named(&mut network, &repository, "laptop-7"));
    assert_eq!(name_of(&network, laptop).as_deref(), Some("laptop-7"));
    assert_eq!(name_of(&network, decoy), Some(format!("laptop-7~{}", network.id(decoy).short())));
    let taken = OperatorCommand::ChangeMachine(network.id(decoy).clone(), MachineChange::Rename(label("laptop-7")));
    assert!(network.try_command(0, taken).is_err());

    change(&mut network, decoy, MachineChange::Rename(label("desk-1")));
    network.restart(decoy);
    network.restart(0);
    network.run_until(60_000, |_| false);
    assert_eq!(name_of(&network, decoy).as_deref(), Some("desk-1"), "the machine's own name only proposes the first");
}

#[test]
fn a_reimaged_machine_has_its_old_name_and_labels_until_the_old_one_returns() {
    let (mut network, repository) = fleet(0);
    let old = add_named(&mut network, &repository, "till-7");
    change(&mut network, old, MachineChange::Label([(label("ring"), Some(label("lab")))].into()));
    network.power_off(old);
    network.run_until(2_000, |_| false);
    let new = add_named(&mut network, &repository, "till-7");
    assert_eq!(name_of(&network, new).as_deref(), Some("till-7"));
    assert!(network.run_until(10_000, |n| !labels_of(n, new).is_empty()));
    assert!(network.engine(0).fleet()[network.id(old)].is_replaced);

    network.power_on(old);
    assert!(network.run_until(30_000, |n| name_of(n, old).as_deref() == Some("till-7")));
    assert!(network.engine(0).fleet().values().all(|node| !node.is_replaced));
    assert_ne!(name_of(&network, new), name_of(&network, old));
}

#[test]
fn the_labels_of_the_seed_precede_those_of_the_ticket_and_a_customer_has_no_others() {
    let (mut network, repository) = fleet(0);
    let labels = |text: &str| -> Labels { text.split(',').filter_map(parse_label).collect() };
    for (role, own) in [(TicketRole::Machine, ",c=own"), (TicketRole::Customer, "")] {
        let ticket = TicketClaims { labels: labels("a=ticket,b=ticket"), role, ..claims("acme") };
        let node = network.add_as(&repository, &ticket, |config| config.settings.labels = labels("a=own,b=own,c=own"));
        assert!(network.run_until(30_000, |n| n.engine(0).fleet().contains_key(n.id(node))));
        change(&mut network, node, MachineChange::Label([(label("a"), Some(label("seed")))].into()));
        let expected = labels(&format!("a=seed,b=ticket{own}"));
        assert!(network.run_until(10_000, |n| n.engine(0).fleet()[n.id(node)].status.labels == expected));
        network.disconnect(0);
        network.restart(node);
        assert_eq!(labels_of(&network, node), expected);
        network.reconnect(0);
    }
}

#[test]
fn the_seed_holds_and_releases_a_machine_and_lets_it_retry() {
    let (mut network, repository) = fleet(0);
    let node = network.add_with_probation(&repository, Labels::new());
    network.run_until(10_000, |_| false);
    network.push("1.0.0", &[1; 1_000]);
    assert!(network.run_until(120_000, |n| n.has_installed(node, "1.0.0")));
    change(&mut network, node, MachineChange::Hold("stocktaking".to_owned()));
    network.run_until(1_000, |_| false);
    network.push("1.1.0", &[2; 1_000]);
    assert!(!network.run_until(120_000, |n| n.has_installed(node, "1.1.0")));
    assert!(
        network
            .try_command(node, OperatorCommand::Unhold { product: updraft_simulation::product(), version: None })
            .is_err()
    );

    network.make_unhealthy(node, "1.1.0");
    change(&mut network, node, MachineChange::Release);
    let failures =
        |n: &VirtualNetwork| n.events(node).iter().filter(|(_, event)| event.kind == EventKind::InstallFailed).count();
    assert!(network.run_until(120_000, |n| failures(n) == 1 && !n.is_installing(node)));
    assert!(!network.run_until(5_000, |n| n.is_installing(node)));
    change(&mut network, node, MachineChange::Retry);
    assert!(network.run_until(5_000, |n| n.is_installing(node)), "{:?}", network.events(node));
}

#[test]
fn the_access_list_calls_a_machine_that_is_no_neighbour_of_the_seed() {
    const MACHINES: usize = 60;
    let mut network = VirtualNetwork::new(3);
    let repository = TestRepository::new(network.wall());
    for _ in 0..=MACHINES {
        network.add(&repository, true);
    }
    let far = |n: &VirtualNetwork| (1..=MACHINES).find(|node| !n.neighbours(0).contains(node) && !n.is_alone(*node));
    network.run_until(60_000, |_| false);
    let node = far(&network).expect("a seed keeps 32 neighbours");
    change(&mut network, node, MachineChange::Label([(label("ring"), Some(label("lab")))].into()));
    network.sign_again();
    assert!(network.run_until(70_000, |n| !labels_of(n, node).is_empty()));
}

#[test]
fn a_session_of_a_replaced_key_gets_no_release() {
    let (mut network, repository) = fleet(2);
    let invented = network.add_member(&repository);
    assert!(network.run_until(60_000, |n| are_connected(n, 0..=invented)));
    network.rotate_keys(&[RoleName::members()]);
    let artifact = network.push("1.0.0", &[7; 16_000]);
    assert!(network.run_until(30_000, |n| n.has_installed(1, "1.0.0") && n.has_installed(2, "1.0.0")));
    assert!(!network.is_alone(invented), "its sessions have not ended yet");
    assert!(!network.run_until(300_000, |n| n.pieces(invented, &artifact) > 0));
}

#[test]
fn the_thief_of_a_seed_gets_no_new_release_and_no_machine_needs_a_visit() {
    let (mut network, repository) = fleet(3);
    network.push("1.0.0", &[1; 16_000]);
    assert!(network.run_until(60_000, |n| (1..=3).all(|node| n.has_installed(node, "1.0.0"))));
    network.power_off(3);
    let thief = network.recover(&repository, network.wall().plus_seconds(1));
    assert!(network.run_until(60_000, VirtualNetwork::may_sign));
    let artifact = network.push("2.0.0", &[2; 16_000]);
    assert!(
        network.run_until(120_000, |n| (1..=2).all(|node| n.has_installed(node, "2.0.0"))),
        "{:?}",
        network.events(1)
    );
    network.power_on(3);
    assert!(network.run_until(120_000, |n| n.has_installed(3, "2.0.0")), "{:?}", network.events(3));
    assert!(!network.run_until(300_000, |n| n.pieces(thief, &artifact) > 0));
    assert!(network.is_alone(thief));
}

#[test]
fn a_machine_that_joined_since_the_theft_waits_for_admission() {
    let (mut network, repository) = fleet(1);
    network.run_until(2_000, |_| false);
    let since = network.wall();
    let late = network.add(&repository, true);
    assert!(network.run_until(30_000, |n| are_connected(n, 0..=late)));
    network.recover(&repository, since);
    assert!(network.run_until(60_000, VirtualNetwork::may_sign));
    let artifact = network.push("1.0.0", &[1; 16_000]);
    assert!(!network.run_until(300_000, |n| n.pieces(late, &artifact) > 0));
    assert!(network.has_installed(1, "1.0.0") && waits(&network, late) && !waits(&network, 1));
    assert_eq!(state_of(&network, DEFAULT_TICKET), Some(TicketState::Void));

    network.command(0, OperatorCommand::Admit(vec![network.id(late).clone()]));
    assert!(network.run_until(300_000, |n| n.has_installed(late, "1.0.0")), "{:?}", network.events(late));
}
