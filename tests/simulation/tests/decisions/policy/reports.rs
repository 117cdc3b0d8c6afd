//! Engines that report how installs end, and a seed that counts.

use std::collections::BTreeMap;

use updraft_engine::install::Recovered;
use updraft_engine::io::{
    ActivationSettings, DeviceInput, DeviceKey, DeviceReport, DiskState, Effect, EventKind, HealthPolicy, HealthProbe,
    Input, InstallEffect, InstallResponse, InstallState, InstalledRelease, JournalEntry, LiveSettings, Now,
    OperatorCommand, RollbackOptions, SavedState, StoreEffect, SwarmEffect, SwarmInput,
};
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Member, TicketClaims};
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::{Label, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallOutcome, InstallReport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::{config, subscription};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::{claims, member, member_with};

use super::*;

mod counters;
mod halt;
mod sleep;

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[&[0x00, 0x24, 0x08, 0x01, 0x12, 0x20][..], &[n; 32]].concat()).expect("in bounds")
}

/// The status of a machine that has tried 1.0.0 of `app`.
fn tried(number: u64, outcome: InstallOutcome) -> NodeStatus {
    let last = InstallReport {
        number,
        version: version("1.0.0"),
        artifact: Digest::of(b"1.0.0"),
        outcome,
        at: at(0),
        text: "it did not start".to_owned(),
    };
    follows(Some(last))
}

fn follows(last: Option<InstallReport>) -> NodeStatus {
    let runs = last.as_ref().filter(|last| last.outcome == InstallOutcome::Installed).map(|last| last.version.clone());
    let products = [((app(), Channel::stable()), ProductRecord { runs, last, ..ProductRecord::default() })].into();
    NodeStatus { products, ..NodeStatus::default() }
}

fn installed(number: &str) -> InstalledRelease {
    InstalledRelease {
        version: version(number),
        artifact: Digest::of(number.as_bytes()),
        release_dir: format!("{number}-x"),
    }
}

/// The recovered state of a node that had 1.0.0, after 0.9.0, and stopped while 1.1.0 was on probation.
fn on_probation(attempts: u32) -> Recovered {
    let health = HealthPolicy {
        check: HealthProbe::Units(vec!["app.service".to_owned()]),
        interval_ms: 1_000,
        timeout_ms: 500,
        successes: 1,
        failures: 1,
        monitor_interval_ms: 60_000,
        start_timeout_ms: 10_000,
        probation_ms: 10_000,
    };
    let journal = JournalEntry {
        from: Some(installed("1.0.0")),
        to: Some(installed("1.1.0")),
        attempts,
        remaining_ms: Some(5_000),
        ..JournalEntry::new("/virtual".to_owned(), app(), InstallState::Probation, "t1".to_owned())
    };
    Recovered {
        journal: Some(journal),
        installed: Some(installed("1.0.0")),
        previous: Some(installed("0.9.0")),
        disk: DiskState { current: Some("1.1.0-x".to_owned()), ..DiskState::default() },
        settings: ActivationSettings { health: Some(health), ..ActivationSettings::default() },
        ..Recovered::default()
    }
}

/// The install outcomes that the journal keeps for the seed, each with its release.
fn reports(effects: &[Effect]) -> Vec<(InstallOutcome, String, Digest)> {
    let kept = effects.iter().filter_map(|effect| match effect {
        Effect::Journal(line) => line.last.as_ref(),
        _ => None,
    });
    let mut kept: Vec<_> = kept.map(|last| (last.outcome, last.version.to_string(), last.artifact)).collect();
    kept.dedup();
    kept
}

/// The running version and the last outcome of each product, as reported to a seed.
fn statuses(
    messages: impl IntoIterator<Item = (PeerId, ControlMessage)>,
) -> Vec<(PeerId, Option<String>, Option<InstallOutcome>)> {
    let statuses = messages.into_iter().filter_map(|(peer, message)| match message {
        ControlMessage::Status(status) => Some((peer, status.products)),
        _ => None,
    });
    let products =
        statuses.flat_map(|(peer, products)| products.into_values().map(move |record| (peer.clone(), record)));
    products
        .map(|(peer, record)| (peer, record.runs.map(|runs| runs.to_string()), record.last.map(|last| last.outcome)))
        .collect()
}

fn sent_messages(effects: Vec<Effect>) -> Vec<(PeerId, ControlMessage)> {
    let messages = effects.into_iter().filter_map(|effect| match effect {
        Effect::Swarm(SwarmEffect::Control { peer, message }) => Some((peer, message)),
        _ => None,
    });
    messages.collect()
}

/// An engine of a repository with the product `app`, which has 1.0.0 installed.
struct ReportingMachine {
    engine: Engine,
    repository: TestRepository,
    now: Now,
}

impl ReportingMachine {
    fn restore_saved(&mut self, before: SavedState) -> Vec<Effect> {
        self.engine.handle(Input::Restore(Box::new(before)), self.now)
    }

    fn new(is_seed: bool) -> Self {
        Self::recovered(is_seed, Recovered { installed: Some(installed("1.0.0")), ..Recovered::default() }).0
    }

    /// A node that recovered this state from its directory, and its first effects.
    fn recovered(is_seed: bool, recovered: Recovered) -> (Self, Vec<Effect>) {
        Self::recovered_at(at(1), is_seed, recovered)
    }

    fn recovered_at(wall: UtcTime, is_seed: bool, recovered: Recovered) -> (Self, Vec<Effect>) {
        let mut repository = TestRepository::new(at(0));
        let manifest = repository.publish("1.0.0", b"1.0.0", at(0));
        let seed = format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1));
        let ticket = (!is_seed).then(|| repository.ticket(vec![seed]));
        let config = EngineConfig { ticket, ..config(peer(100), &repository, is_seed) };
        let now = Now { wall, mono_ms: 1_000 };
        let (engine, first) = repository.disk().start(config, now, |found| {
            found.artifacts.push((manifest.clone(), Some(Bitmap::full(manifest.piece_count()))));
            found.subscriptions.push((subscription(Some("/virtual")), recovered));
        });
        (Self { engine, repository, now }, first)
    }

    /// The control messages that the engine sends in response to an input.
    fn swarm(&mut self, input: SwarmInput) -> Vec<(PeerId, ControlMessage)> {
        sent_messages(self.engine.handle(Input::Swarm(input), self.now))
    }

    fn connect(&mut self, n: u8) -> Vec<(PeerId, ControlMessage)> {
        self.connect_as(n, member())
    }

    fn connect_as(&mut self, n: u8, member: Member) -> Vec<(PeerId, ControlMessage)> {
        let address = "/ip4/192.0.2.1/tcp/1".to_owned();
        let mut messages = self.swarm(SwarmInput::Connected { peer: peer(n), address, outbound: true, member });
        let hello = Hello { root_version: 1, timestamp_version: 1, ..Hello::default() };
        messages.extend(self.swarm(SwarmInput::Control { peer: peer(n), message: ControlMessage::Hello(hello) }));
        messages
    }

    /// Receives the status of node `n`.
    fn receive(&mut self, n: u8, status: NodeStatus) -> Vec<Effect> {
        let message = SwarmInput::Control { peer: peer(n), message: ControlMessage::Status(Box::new(status)) };
        self.engine.handle(Input::Swarm(message), self.now)
    }
}

#[test]
fn reports_on_products_that_a_ticket_does_not_name_are_ignored() {
    let mut seed = ReportingMachine::new(true);
    for (n, product, count) in [(2, "tool", 0), (3, "app", 1)] {
        let products = [product.parse().expect("a name")].into();
        seed.connect_as(n, member_with(TicketClaims { products, ..claims("acme") }));
        seed.receive(n, tried(1, InstallOutcome::Failed));
        assert_eq!(seed.engine.fleet()[&peer(n)].products.len(), count, "{product}");
    }
}

#[test]
fn a_guest_is_no_part_of_the_fleet_whatever_it_reports() {
    let mut seed = ReportingMachine::new(true);
    seed.connect_as(2, Member::guest());
    let status = NodeStatus { name: "log in at example.org".parse().ok(), ..tried(1, InstallOutcome::Failed) };
    let effects = seed.receive(2, status);
    let is_alarm = |effect: &Effect| matches!(effect, Effect::Event(event) if event.kind.is_alarm());
    assert!(!effects.iter().any(is_alarm), "{effects:?}");
    assert!(seed.engine.fleet().is_empty());
}

#[test]
fn a_release_that_fails_is_one_alarm_however_many_machines_report_it() {
    let mut seed = ReportingMachine::new(true);
    let mut alarms = |n: u8, outcome| {
        seed.connect(n);
        let alarms = seed.receive(n, tried(1, outcome)).into_iter().filter_map(|effect| match effect {
            Effect::Event(event) if event.kind.is_alarm() => Some(event.text),
            _ => None,
        });
        alarms.collect::<Vec<_>>()
    };
    assert!(alarms(2, InstallOutcome::Installed).is_empty());
    assert!(alarms(3, InstallOutcome::RolledBack).is_empty(), "an operator went back");
    let first = alarms(4, InstallOutcome::Failed);
    assert!(matches!(first.as_slice(), [text] if text.contains("app 1.0.0 failed on")), "{first:?}");
    assert!(first[0].contains("it did not start"), "{first:?}");
    assert!(alarms(5, InstallOutcome::Failed).is_empty());
    assert_eq!(seed.engine.fleet().len(), 4);
}

#[test]
fn an_invented_release_is_no_alarm() {
    let mut seed = ReportingMachine::new(true);
    seed.connect(2);
    let mut invented = tried(1, InstallOutcome::Failed);
    for last in invented.products.values_mut().filter_map(|record| record.last.as_mut()) {
        last.artifact = Digest::of(b"other");
    }
    let effects = seed.receive(2, invented);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Event(_))), "{effects:?}");
}

#[test]
fn a_node_reports_its_status_only_to_its_seed() {
    let mut node = ReportingMachine::new(false);
    let label = |text: &str| text.parse::<Label>().expect("a label");
    let settings = |name| LiveSettings {
        name: Some(label(name)),
        labels: [(label("site"), label("berlin"))].into(),
        ..LiveSettings::default()
    };
    let _configured = node.engine.handle(Input::Configure(Box::new(settings("kiosk-4"))), node.now);
    let names = |messages: Vec<(PeerId, ControlMessage)>| -> Vec<String> {
        let names = messages.into_iter().filter_map(|(_, message)| match message {
            ControlMessage::Status(status) => Some(format!("{} {}", status.name?, status.labels.get("site")?)),
            _ => None,
        });
        names.collect()
    };
    assert!(names(node.connect(6)).is_empty());
    assert_eq!(names(node.connect_as(1, Member::seed())), ["kiosk-4 berlin"]);
    let _configured = node.engine.handle(Input::Configure(Box::new(settings("kiosk-5"))), node.now);
    let mut after = |milliseconds| {
        node.now.mono_ms += milliseconds;
        names(sent_messages(node.engine.handle(Input::Tick, node.now)))
    };
    assert_eq!(after(6_000), ["kiosk-5 berlin"]);
    assert!(after(60_000).is_empty(), "nothing changed");
}

#[test]
fn a_seed_keeps_the_first_name_of_a_node_and_notes_the_one_that_it_claims() {
    let mut seed = ReportingMachine::new(true);
    let status = |name: &str| NodeStatus { name: name.parse().ok(), ..NodeStatus::default() };
    seed.connect(2);
    seed.receive(2, status("kiosk-4"));
    seed.receive(2, status("kiosk-5"));
    let node = &seed.engine.fleet()[&peer(2)];
    assert_eq!((&node.status, &node.claimed_name), (&status("kiosk-4"), &status("kiosk-5").name));
}

#[test]
fn a_machine_that_is_gone_can_be_removed_from_the_fleet() {
    let mut seed = ReportingMachine::new(true);
    seed.connect(2);
    let known = |seed: &ReportingMachine| seed.engine.fleet().keys().cloned().collect::<Vec<_>>();
    assert_eq!(known(&seed), [peer(2)]);
    let mut forget = || seed.engine.handle(Input::Operator(OperatorCommand::ForgetNode(peer(2))), seed.now);
    assert!(!matches!(forget().as_slice(), [Effect::Refused(_)]));
    assert!(matches!(forget().as_slice(), [Effect::Refused(_)]), "it is not known any more");
    assert!(known(&seed).is_empty());
    let written = seed.engine.handle(Input::Stopping, seed.now);
    let [Effect::Store(StoreEffect::SaveNodes { kept, forgotten })] = written.as_slice() else { panic!("{written:?}") };
    assert!(kept.is_empty() && *forgotten == [peer(2)], "the next start does not know it either");
}

#[test]
fn a_node_reports_its_version_and_last_install_to_each_seed_and_no_other_peer() {
    let (mut node, _) = ReportingMachine::recovered(false, on_probation(3));
    assert_eq!(statuses(node.connect(3)), []);
    let expected = [(peer(1), Some("1.0.0".to_owned()), Some(InstallOutcome::Failed))];
    assert_eq!(statuses(node.connect_as(1, Member::seed())), expected);
    assert_eq!(statuses(sent_messages(node.engine.handle(Input::Tick, node.now))), [], "it knows that");
    node.swarm(SwarmInput::Disconnected { peer: peer(1), reason: String::new() });
    assert_eq!(statuses(node.connect_as(1, Member::seed())), expected, "it may have been restored from a backup");
}

#[test]
fn a_node_reconnects_to_a_seed_that_left_without_a_goodbye_and_later_if_it_is_overloaded() {
    for (says_goodbye, stayed_ms, away_ms, returns) in [
        (false, 10_000, 61_000, true),
        (true, 10_000, 61_000, false),
        (false, 1_000, 59_000, false),
        (false, 1_000, 1_801_000, true),
    ] {
        let mut node = ReportingMachine::new(false);
        // With so many neighbours it needs no others.
        for n in 2..=13 {
            node.connect(n);
        }
        node.connect_as(1, Member::seed());
        node.now.mono_ms += stayed_ms;
        if says_goodbye {
            let message = ControlMessage::Goodbye { reason: String::new() };
            node.swarm(SwarmInput::Control { peer: peer(1), message });
        }
        node.swarm(SwarmInput::Disconnected { peer: peer(1), reason: String::new() });
        node.now.mono_ms += away_ms;
        let effects = node.engine.handle(Input::Tick, node.now);
        let is_to_seed =
            |effect: &Effect| matches!(effect, Effect::Swarm(SwarmEffect::Dial { peer: to, .. }) if *to == peer(1));
        assert_eq!(effects.iter().any(is_to_seed), returns, "{away_ms} ms after {stayed_ms} ms: {effects:?}");
    }
}

#[test]
fn a_rate_limited_node_waits_and_then_reports_everything_at_once() {
    let mut node = ReportingMachine::new(false);
    node.connect_as(1, Member::seed());
    let products = |effects: Vec<Effect>| -> Vec<usize> {
        let statuses = sent_messages(effects).into_iter().filter_map(|(_, message)| match message {
            ControlMessage::Status(status) => Some(status.products.len()),
            _ => None,
        });
        statuses.collect()
    };
    let mut messages = 0;
    for n in 0..60 {
        let channel = format!("c{n}").parse().expect("a name");
        let device = DeviceKey { product: app(), channel, name: "one".to_owned() };
        let artifact = Digest::of(b"1.0.0");
        let outcome = InstallOutcome::Began;
        let report = DeviceReport { device, version: version("1.0.0"), artifact, outcome, text: String::new() };
        let effects = node.engine.handle(Input::Device(DeviceInput::Reported(report)), node.now);
        messages += products(effects).len();
    }
    assert!(messages < 60, "a seed does not listen to all of them");
    node.now.mono_ms += 2_000;
    assert_eq!(products(node.engine.handle(Input::Tick, node.now)), [61]);
}

#[test]
fn the_devices_of_a_node_have_one_vote_and_it_remembers_how_their_installs_ended() {
    let mut node = ReportingMachine::new(false);
    node.connect_as(1, Member::seed());
    // The node itself installs the product from another channel.
    let channel: Channel = "beta".parse().expect("a name");
    let device = |name: &str| DeviceKey { product: app(), channel: channel.clone(), name: name.to_owned() };
    let mut tell = |input: DeviceInput| {
        let effects = node.engine.handle(Input::Device(input), node.now);
        let kept = effects.iter().filter(|effect| matches!(effect, Effect::Store(StoreEffect::SaveDevice(..)))).count();
        (kept, statuses(sent_messages(effects)).into_iter().find_map(|(.., outcome)| outcome))
    };
    assert_eq!(tell(DeviceInput::Polled(device("one"))), (0, None), "there is nothing to remember yet");
    let mut say = |name: &str, outcome: InstallOutcome| {
        let device = device(name);
        let version = version("1.0.0");
        let artifact = Digest::of(b"1.0.0");
        tell(DeviceInput::Reported(DeviceReport { device, version, artifact, outcome, text: String::new() }))
    };
    assert_eq!(say("one", InstallOutcome::Began), (1, Some(InstallOutcome::Began)));
    assert_eq!(say("one", InstallOutcome::Began), (0, None), "it says so for each step");
    assert_eq!(say("one", InstallOutcome::Failed), (1, Some(InstallOutcome::Failed)));
    assert_eq!(say("two", InstallOutcome::Installed), (1, None), "the failure stays");
    assert_eq!(say("one", InstallOutcome::Installed), (0, None), "it had ended");
    assert_eq!(tell(DeviceInput::Polled(device("two"))), (1, None), "when it was here last");
    let devices = node.engine.devices();
    assert!(devices[&device("one")].runs.is_none());
    assert_eq!(devices[&device("two")].runs, Some(version("1.0.0")));
}

#[test]
fn a_flood_of_reports_is_dropped() {
    let mut seed = ReportingMachine::new(true);
    seed.connect(2);
    let mut last_heard = |numbers: std::ops::RangeInclusive<u64>| {
        for number in numbers {
            seed.receive(2, tried(number, InstallOutcome::Failed));
        }
        seed.now.mono_ms += 2_000;
        let last = seed.engine.fleet()[&peer(2)].product(&(app(), Channel::stable()))?.last.as_ref()?;
        Some(last.number)
    };
    assert_eq!(last_heard(1..=200), Some(96));
    assert_eq!(last_heard(201..=210), Some(202), "one a second");
}

/// The response to the switch that `effects` request.
fn switched(effects: &[Effect]) -> Input {
    let found = effects.iter().find_map(|effect| match effect {
        Effect::Install { directory, effect: InstallEffect::Switch { transaction, .. } } => {
            Some((directory.clone(), transaction.clone()))
        }
        _ => None,
    });
    let (directory, transaction) = found.expect("it goes back");
    Input::Install { directory, response: InstallResponse::Switched { transaction, result: Ok(()) } }
}

#[test]
fn the_report_of_a_rollback_names_the_failed_release() {
    let (mut node, mut effects) = ReportingMachine::recovered(false, on_probation(3));
    effects.extend(node.engine.handle(switched(&effects), node.now));
    assert_eq!(reports(&effects), [(InstallOutcome::Failed, "1.1.0".to_owned(), Digest::of(b"1.1.0"))]);
}

#[test]
fn a_machine_that_is_still_rolling_back_knows_that_the_release_failed() {
    let (node, _) = ReportingMachine::recovered(false, on_probation(3));
    let own = node.engine.own_record(node.now);
    assert_eq!(own.products[0].1.last.as_ref().map(|last| last.outcome), Some(InstallOutcome::Failed));
}

#[test]
fn a_probation_that_an_operator_ends_is_reported() {
    let (mut node, _) = ReportingMachine::recovered(false, on_probation(1));
    let back = OperatorCommand::RollBack {
        product: app(),
        options: RollbackOptions { hold: true, ..RollbackOptions::default() },
        kept: BTreeMap::new(),
        request_id: 1,
    };
    let mut effects = node.engine.handle(Input::Operator(back), node.now);
    assert_eq!(reports(&effects), [], "nothing has ended yet, and a person's word is no verdict");
    effects.extend(node.engine.handle(switched(&effects), node.now));
    assert_eq!(reports(&effects), [(InstallOutcome::RolledBack, "1.1.0".to_owned(), Digest::of(b"1.1.0"))]);
}

#[test]
fn an_unpacking_that_began_in_time_is_ended_after_it() {
    let recovered = Recovered { installed: Some(installed("0.9.0")), ..Recovered::default() };
    let (mut node, first) = ReportingMachine::recovered(false, recovered);
    let is = |wanted: fn(&InstallEffect) -> bool| {
        move |effects: &[Effect]| {
            effects.iter().any(|effect| matches!(effect, Effect::Install { effect, .. } if wanted(effect)))
        }
    };
    let begins = is(|effect| matches!(effect, InstallEffect::Stage { .. }));
    let stops = is(|effect| matches!(effect, InstallEffect::Discard { .. }));
    assert!(begins(&first), "{first:#?}");
    let closed = LiveSettings { maintenance: closed_maintenance(), ..LiveSettings::default() };
    let _ = node.engine.handle(Input::Configure(Box::new(closed)), node.now);
    node.now.mono_ms += 5_000;
    let later = node.engine.handle(Input::Tick, node.now);
    assert!(!stops(&later), "{later:#?}");
}
