use std::sync::Arc;

use semver::Version;
use updraft_api::fleet::{FleetOrder, GateName, MachineState};
use updraft_engine::fleet::counters::StatusGroup;
use updraft_engine::fleet::machine_status::MachinePresence;
use updraft_engine::io::NodeRecord;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{ClosedGate, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallOutcome, InstallReport, InstallResult};
use updraft_protocol::rollout::{ChannelPolicy, Offer};
use updraft_protocol::time::UtcTime;

use super::*;

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

fn followed(product: &str) -> (Product, Channel) {
    (product.parse().expect("a name"), Channel::stable())
}

fn peer(number: u8) -> PeerId {
    PeerId::from_bytes(&[number; 8]).expect("a valid length")
}

/// Ten machines that run 1.0.0 to 1.9.0 of `app`, and all the same `tool`. The first half is in Berlin. One failed to get to
/// 2.0.0, one is gone, two wait, and one runs it.
fn machines() -> BTreeMap<PeerId, NodeRecord> {
    let machine = |number: u8| {
        let last = InstallReport {
            number: 1,
            version: Version::new(2, 0, 0),
            artifact: Digest::ZERO,
            outcome: InstallOutcome::Failed,
            at: at(0),
            text: "it is broken".to_owned(),
        };
        let closed = |gate: &str| ClosedGate {
            product: followed("app").0,
            channel: Channel::stable(),
            gate: gate.to_owned(),
            reason: "it is not its turn".to_owned(),
            opens_at: Some(at(60)),
        };
        let runs = if number == 9 { Version::new(2, 0, 0) } else { Version::new(1, number.into(), 0) };
        let last = (number == 0).then_some(last);
        let results =
            last.iter().filter_map(InstallResult::of).map(|result| InstallResult { at: Some(at(0)), ..result });
        let results = results.collect();
        let app = ProductRecord { runs: Some(runs), last, results, ..ProductRecord::default() };
        let tool = ProductRecord { runs: Some(Version::new(1, 0, 0)), last: None, ..ProductRecord::default() };
        let label = |text: &str| text.parse().expect("a label");
        let site = if number < 5 { "berlin" } else { "rome" };
        NodeRecord {
            last_seen: if number == 1 { at(-1_000) } else { at(0) },
            claims: Some(TicketClaims::new(label(if number < 3 { "acme" } else { "default" }), 0)),
            status: NodeStatus {
                name: format!("kiosk-{number}").parse().ok(),
                labels: [(label("site"), label(site))].into(),
                closed: matches!(number, 2 | 3).then(|| closed("rollout")).into_iter().collect(),
                ..NodeStatus::default()
            },
            products: [(followed("app"), app), (followed("tool"), tool)].into_iter().collect(),
            ..NodeRecord::new(at(-1_000))
        }
    };
    (0..10).map(|number| (peer(number), machine(number))).collect()
}

fn search(request: &FleetRequest) -> (u64, Vec<updraft_api::fleet::FleetNode>) {
    let policy = |major| {
        Arc::new(ChannelPolicy {
            offers: vec![Offer::to_all(Version::new(major, 0, 0), UtcTime::EPOCH)],
            ..ChannelPolicy::default()
        })
    };
    let fleet = FleetSnapshot {
        known: &machines(),
        channels: &[(followed("app"), policy(2)), (followed("tool"), policy(1))].into(),
        contact: &|_, node| if node.last_seen < at(0) { MachinePresence::Gone } else { MachinePresence::Connected },
        now: at(0),
    };
    fleet.search(request)
}

#[test]
fn machines_are_found_by_what_they_are() {
    let some = |text: &str| Some(text.to_owned());
    let all = || FleetRequest { limit: 50, ..FleetRequest::default() };
    for (request, machines, products) in [
        (all(), 10, 20),
        (FleetRequest { label: some("site=berlin"), ..all() }, 5, 10),
        (FleetRequest { label: some("site"), ..all() }, 10, 20),
        (FleetRequest { label: some("all except site=berlin"), ..all() }, 5, 10),
        (FleetRequest { label: some("site=berlin and ring=lab"), ..all() }, 0, 0),
        (FleetRequest { label: some("ring=lab"), ..all() }, 0, 0),
        (FleetRequest { ticket: "acme".parse().ok(), ..all() }, 3, 6),
        (FleetRequest { name: some("kiosk-3"), ..all() }, 1, 2),
        (FleetRequest { name: Some(peer(3).short()), ..all() }, 1, 2),
        (FleetRequest { name: Some(peer(3).to_string()), ..all() }, 1, 2),
        (FleetRequest { search: some("SITE=rome tool"), ..all() }, 5, 5),
        (FleetRequest { search: some("turn rollout"), ..all() }, 2, 2),
        (FleetRequest { product: "tool".parse().ok(), ..all() }, 10, 10),
        (FleetRequest { version: "1.3.0".parse().ok(), ..all() }, 1, 1),
        (FleetRequest { state: Some(MachineState::Gone), ..all() }, 1, 2),
        (FleetRequest { gate: Some(GateName::Rollout), ..all() }, 2, 2),
        (FleetRequest { state: Some(MachineState::Failed), ..all() }, 1, 1),
        (FleetRequest { outdated: true, ..all() }, 9, 10),
    ] {
        let (matching, found) = search(&request);
        let listed: usize = found.iter().map(|node| node.products.len()).sum();
        assert_eq!((matching, listed), (machines, products), "{request:?}");
    }
}

#[test]
fn no_machine_hides_behind_one_that_has_its_id_for_a_name() {
    let hidden = peer(1);
    let named_so = peer(2);
    for id in [hidden.short(), hidden.to_string()] {
        assert_eq!(unique_match(vec![hidden.clone(), named_so.clone()], &id), Ok(hidden.clone()));
    }
    assert!(unique_match(vec![hidden, named_so], "kiosk").is_err(), "two have this name");
}

#[test]
fn a_name_that_two_machines_claim_finds_neither() {
    let named = |number: u8, name: String| {
        let mut node = NodeRecord::new(at(0));
        node.status.name = name.parse().ok();
        (peer(number), node)
    };
    let second = format!("till~{}", peer(2).short());
    let mut fleet = BTreeMap::from([named(1, "till".to_owned())]);
    assert_eq!(find_in(&fleet, "till"), Ok(peer(1)));
    fleet.extend([named(2, second.clone())]);
    assert!(find_in(&fleet, "till").is_err());
    assert_eq!((find_in(&fleet, &second), find_in(&fleet, &peer(1).short())), (Ok(peer(2)), Ok(peer(1))));
}

#[test]
fn machines_are_sorted_and_come_in_pages() {
    let names = |sort, offset| {
        let request = FleetRequest { limit: 2, offset, sort, product: "app".parse().ok(), ..FleetRequest::default() };
        let (matching, found) = search(&request);
        assert_eq!(matching, 10);
        found.iter().filter_map(|node| node.name.as_ref()).map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(names(FleetOrder::State, 0), ["kiosk-0", "kiosk-1"], "it failed, it is gone");
    assert_eq!(names(FleetOrder::State, 8), ["kiosk-3", "kiosk-9"], "it waits, it is up to date");
    assert_eq!(names(FleetOrder::Version, 8), ["kiosk-8", "kiosk-9"]);
    assert_eq!(names(FleetOrder::Seen, 0), ["kiosk-1", "kiosk-0"]);
    assert_eq!(names(FleetOrder::Name, 4), ["kiosk-4", "kiosk-5"]);
    assert_eq!(names(FleetOrder::Name, u32::MAX), [""; 0]);
}

#[test]
fn a_channel_is_summed_up() {
    let kind = |state: MachineState, runs, reason: Option<&str>, opens_at| {
        let gate = (state == MachineState::Waiting).then_some(GateName::Rollout);
        Arc::new(StatusGroup {
            state,
            gate,
            reason: reason.map(str::to_owned),
            opens_at,
            runs: Some(Version::new(1, runs, 0)),
        })
    };
    let kinds = [
        (kind(MachineState::Current, 9, None, None), 6),
        (kind(MachineState::Failed, 0, Some("it is broken"), None), 1),
        (kind(MachineState::Waiting, 0, None, Some(at(60))), 2),
        (kind(MachineState::Waiting, 1, None, Some(at(90))), 3),
    ];
    let kinds = kinds.into();
    let counts = summary::counts(&kinds).into_iter().map(|row| (row.version, row.state, row.nodes));
    let version = |minor| Some(Version::new(1, minor, 0));
    let expected = [
        (version(9), MachineState::Current, 6),
        (version(1), MachineState::Waiting, 3),
        (version(0), MachineState::Failed, 1),
        (version(0), MachineState::Waiting, 2),
    ];
    assert_eq!(counts.collect::<Vec<_>>(), expected);
    let reasons = summary::reasons(&kinds);
    assert_eq!(
        reasons.iter().map(|row| (row.state, row.nodes)).collect::<Vec<_>>(),
        [(MachineState::Failed, 1), (MachineState::Waiting, 5)]
    );
    assert_eq!((reasons[1].opens_first, reasons[1].opens_last), (Some(at(60)), Some(at(90))));
    assert_eq!(summary::install_curve(&[(at(1), 2), (at(3), 1)].into()), [(at(1), 2), (at(3), 3)]);
    let points = summary::install_curve(&(0..1_000).map(|second| (at(second), 1)).collect());
    assert!(points.len() <= 62 && points.last() == Some(&(at(999), 1_000)), "{points:?}");
}
