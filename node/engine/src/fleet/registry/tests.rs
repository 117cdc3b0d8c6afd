//! Tests of the records that the node registry keeps and forgets.

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::outcome::InstallOutcome;

use super::*;

fn peer(number: u32) -> PeerId {
    PeerId::from_bytes(&number.to_be_bytes()).expect("a valid length")
}

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

fn app() -> (Product, Channel) {
    ("app".parse().expect("a name"), Channel::stable())
}

/// An install of release 1.`minor`.0.
fn attempt(number: u64, minor: u64, outcome: InstallOutcome) -> InstallReport {
    let version = Version::new(1, minor, 0);
    let artifact = Digest::of(version.to_string().as_bytes());
    InstallReport { number, version, artifact, outcome, at: UtcTime::from_unix(0), text: format!("attempt {number}") }
}

/// Reports the last install of `app` for a node.
fn report(registry: &mut NodeRegistry, number: u32, last: Option<InstallReport>, now: UtcTime) -> Vec<ReportedAttempt> {
    let record = ProductRecord { runs: Some(Version::new(1, 0, 0)), last, ..ProductRecord::default() };
    registry.apply_status(
        &peer(number),
        NodeStatus { products: [(app(), record)].into(), ..NodeStatus::default() },
        |_| None,
        now,
    )
}

#[test]
fn a_repeated_attempt_is_not_new_and_keeps_its_time() {
    let mut registry = NodeRegistry::default();
    registry.mark_seen(&peer(1), at(0));
    let mut hear = |last: Option<InstallReport>, second| {
        let told = report(&mut registry, 1, last, at(second));
        let known = registry.nodes[&peer(1)].product(&app()).expect("it follows it").last.clone();
        (told.iter().map(|told| told.is_new_artifact).collect::<Vec<_>>(), known.map(|last| last.at))
    };
    assert_eq!(hear(None, 1), (vec![], None));
    assert_eq!(hear(Some(attempt(3, 1, InstallOutcome::Began)), 2), (vec![true], Some(at(2))));
    assert_eq!(hear(Some(attempt(3, 1, InstallOutcome::Began)), 3), (vec![], Some(at(2))));
    assert_eq!(hear(Some(attempt(3, 1, InstallOutcome::Failed)), 4), (vec![false], Some(at(4))));
    assert_eq!(hear(Some(attempt(4, 1, InstallOutcome::Failed)), 5), (vec![false], Some(at(5))), "it failed again");
    assert_eq!(hear(Some(attempt(5, 2, InstallOutcome::Installed)), 6), (vec![true], Some(at(6))));
}

#[test]
fn a_node_has_the_products_that_it_reports_and_no_others() {
    let mut registry = NodeRegistry::default();
    assert!(report(&mut registry, 1, Some(attempt(1, 1, InstallOutcome::Failed)), at(0)).is_empty(), "nobody knows it");
    assert!(registry.nodes.is_empty() && registry.take_changes(10) == (Vec::new(), Vec::new()));
    registry.mark_seen(&peer(1), at(0));
    report(&mut registry, 1, None, at(0));
    assert_eq!(registry.nodes[&peer(1)].products.len(), 1);
    registry.apply_status(
        &peer(1),
        NodeStatus { name: "kiosk-4".parse().ok(), ..NodeStatus::default() },
        |_| None,
        at(0),
    );
    let node = &registry.nodes[&peer(1)];
    assert!(node.products.is_empty() && node.status.name.is_some());
}

#[test]
fn a_change_is_written_once() {
    let mut registry = NodeRegistry::default();
    for number in 0..3 {
        registry.mark_seen(&peer(number), at(0));
    }
    assert_eq!(registry.take_changes(2).0.len(), 2);
    assert_eq!(registry.take_changes(2).0.len(), 1);
    let here: Vec<PeerId> = vec![peer(0)];
    for seconds in (0..SAVE_SEEN_INTERVAL_S).step_by(2) {
        registry.update(&here, at(seconds));
    }
    assert_eq!(registry.take_changes(2), (Vec::new(), Vec::new()), "that it is still here is no news");
    registry.update(&here, at(SAVE_SEEN_INTERVAL_S));
    let written = registry.take_changes(2).0;
    assert_eq!(written.iter().map(|(_, node)| node.last_seen).collect::<Vec<_>>(), [at(SAVE_SEEN_INTERVAL_S)]);
}

#[test]
fn at_the_end_everything_is_written() {
    let mut registry = NodeRegistry::default();
    for number in 0..3 {
        registry.mark_seen(&peer(number), at(0));
    }
    let _written = registry.take_changes(10);
    registry.update(&[peer(1)], at(10));
    let written = registry.take_all().0;
    assert_eq!(
        written.iter().map(|(peer, node)| (peer.clone(), node.last_seen)).collect::<Vec<_>>(),
        [(peer(1), at(10))]
    );
    assert_eq!(registry.take_all(), (Vec::new(), Vec::new()));
}

#[test]
fn all_nodes_are_counted_in_rounds_and_changed_ones_at_once() {
    let mut registry = NodeRegistry::default();
    let most = u32::try_from(RECOUNT_BATCH).expect("small");
    for number in 0..=2 * most {
        registry.mark_seen(&peer(number), at(0));
    }
    assert_eq!(registry.take_uncounted().len(), registry.nodes.len(), "all are new");
    registry.mark_uncounted(&peer(0));
    assert!(registry.forget(&peer(3)));
    let turns: Vec<BTreeSet<PeerId>> = (0..3).map(|_| registry.take_uncounted()).collect();
    // The first round has already ended.
    assert_eq!(turns.iter().map(BTreeSet::len).collect::<Vec<_>>(), [RECOUNT_BATCH + 2, 1, RECOUNT_BATCH]);
    assert!(turns[0].contains(&peer(0)) && turns[0].contains(&peer(3)));
}

/// Adds a node that follows a product, and updates the registry.
fn follows(registry: &mut NodeRegistry, number: u32, now: UtcTime) {
    registry.mark_seen(&peer(number), now);
    report(registry, number, None, now);
    registry.update(&[peer(number)], now);
}

fn ticket(name: &str) -> TicketClaims {
    TicketClaims::new(name.parse().expect("a name"), 0)
}

fn build_machine() -> TicketClaims {
    TicketClaims { member_for_s: Some(600), ..ticket("ci") }
}

#[test]
fn an_enrolled_machine_is_listed_with_its_claims_until_it_is_forgotten() {
    let mut registry = NodeRegistry::default();
    for number in 0..20_000 {
        registry.enrol(&peer(number), ticket("default"), at(0));
    }
    let before = registry.claims().clone();
    registry.enrol(&peer(7), ticket("default"), at(1));
    assert!(Arc::ptr_eq(&before, registry.claims()), "nothing to copy or to compare");
    registry.enrol(&peer(7), ticket("acme"), at(2));
    assert!(registry.forget(&peer(8)) && !registry.forget(&peer(8)));
    let after = registry.claims().clone();
    assert_eq!((before.len(), after.len(), &after[&peer(7)]), (20_000, 19_999, &ticket("acme")));
    let mut restored = NodeRegistry::default();
    restored.restore(registry.take_all().0, at(3));
    restored.update(&[], at(3).plus_days(1_000));
    assert_eq!(restored.claims(), &after);
}

#[test]
fn a_machine_that_was_forgotten_and_comes_back_has_its_ticket_on_the_list_and_nowhere_else() {
    let mut registry = NodeRegistry::default();
    registry.enrol(&peer(1), ticket("acme"), at(0));
    registry.forget(&peer(1));
    registry.mark_seen(&peer(1), at(1));
    registry.note_ticket(&peer(1), &ticket("acme"));
    assert_eq!(registry.nodes[&peer(1)].claims, Some(ticket("acme")));
    let mut restored = NodeRegistry::default();
    restored.restore(registry.take_all().0, at(2));
    for registry in [&mut registry, &mut restored] {
        assert!(registry.claims().is_empty(), "a thief of the key can sign a grant");
        registry.enrol(&peer(1), ticket("acme"), at(3));
        assert_eq!(registry.claims().len(), 1);
    }
}

#[test]
fn machines_leave_a_day_after_their_membership_ended_by_itself() {
    let mut registry = NodeRegistry::default();
    let customer = TicketClaims { until: Some(at(600)), ..ticket("acme") };
    let all = [build_machine(), customer.clone(), customer, ticket("default")];
    for (number, claims) in (0..).zip(all) {
        registry.enrol(&peer(number), claims, at(0));
    }
    registry.update(&[], at(DAY_S - 1));
    assert_eq!(registry.nodes.len(), 4);
    registry.update(&[peer(2)], at(DAY_S));
    assert_eq!(registry.take_changes(10).1, [peer(0), peer(1)]);
    assert_eq!(registry.claims().len(), 2, "one of them is connected");
}

#[test]
fn a_short_lived_member_never_counts_as_missing() {
    let mut registry = NodeRegistry::default();
    registry.enrol(&peer(1), build_machine(), at(0));
    follows(&mut registry, 1, at(0));
    assert_eq!(registry.take_missing(60, at(60)), []);
}

#[test]
fn a_clock_that_was_in_the_future_once_leaves_no_times_there() {
    let mut registry = NodeRegistry::default();
    for number in 0..16 {
        follows(&mut registry, number, at(1_000_000));
    }
    registry.update(&[], at(10));
    assert!(registry.nodes.values().all(|node| node.first_seen == at(10)));
    let mut restored = NodeRegistry::default();
    restored.restore(registry.take_all().0, at(5));
    assert!(restored.nodes.values().all(|node| node.first_seen == at(5) && node.last_seen == at(5)));
}

#[test]
fn a_missing_machine_is_reported_once_and_again_after_it_was_back() {
    let mut registry = NodeRegistry::default();
    follows(&mut registry, 1, at(0));
    // Peer 2 follows no product.
    registry.mark_seen(&peer(2), at(0));
    assert_eq!(registry.take_missing(60, at(59)), []);
    assert_eq!(registry.take_missing(60, at(60)), [peer(1)]);
    let mut restored = NodeRegistry::default();
    restored.restore(registry.take_all().0, at(61));
    assert_eq!(restored.take_missing(60, at(61)), []);
    restored.mark_seen(&peer(1), at(62));
    assert_eq!(restored.take_missing(60, at(122)), [peer(1)]);
}

#[test]
fn a_failing_fleet_cannot_fill_the_memory_with_output() {
    let mut registry = NodeRegistry::default();
    let result = |minor| InstallResult {
        output: "trace".to_owned().into(),
        ..InstallResult::new(Version::new(1, minor, 0), 1, true)
    };
    let record = ProductRecord { results: (0..12).map(result).collect(), ..ProductRecord::default() };
    let status = NodeStatus { products: [(app(), record)].into(), ..NodeStatus::default() };
    for number in 0..2_000 {
        registry.mark_seen(&peer(number), at(0));
        registry.apply_status(&peer(number), status.clone(), |_| None, at(0));
    }
    let outputs = |node: &NodeRecord| node.products[0].1.clone().outputs().count();
    assert_eq!(outputs(&registry.nodes()[&peer(1_999)]), MAX_OUTPUTS_PER_MACHINE);
    assert_eq!(
        registry.nodes().values().map(outputs).sum::<usize>(),
        MAX_OUTPUTS_PER_MACHINE * MAX_MACHINES_WITH_OUTPUT
    );
}
