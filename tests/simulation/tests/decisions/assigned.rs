//! Products that the seed assigns to machines by their labels: fleets in virtual time.

use std::collections::BTreeSet;

use updraft_engine::fleet::machine_status::{MachinePresence, machine_status};
use updraft_engine::install::plan::GateName;
use updraft_engine::io::{EventKind, Now, OperatorCommand};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy};
use updraft_protocol::time::UtcTime;
use updraft_simulation::disk::config;
use updraft_simulation::repository::{TestRepository, offering, release};
use updraft_simulation::virtual_network::{InstallBackup, VirtualNetwork};

/// Virtual time within which a fleet has applied a change.
const SOON_MS: u64 = 60_000;

fn product(name: &str) -> Product {
    name.parse().expect("a name")
}

fn labels(text: &str) -> Labels {
    let (key, value) = text.split_once('=').expect("a label");
    Labels::from([(key.parse().expect("a key"), value.parse().expect("a value"))])
}

/// A seed with the products `editor`, `writer` and `scribe`, and a machine with each of these labels.
struct AssignedFleet {
    network: VirtualNetwork,
    repository: TestRepository,
}

impl AssignedFleet {
    fn new(machines: &[&str]) -> Self {
        let mut network = VirtualNetwork::new(37);
        let mut repository = TestRepository::new(network.wall());
        for name in ["editor", "writer", "scribe"] {
            repository.add_product(&product(name), network.wall());
        }
        repository.sign(network.wall());
        network.add(&repository, false);
        for machine in machines {
            network.add_labelled(&repository, labels(machine));
        }
        Self { network, repository }
    }

    fn publish(&mut self, name: &str, version: &str) {
        self.publish_on(name, version, &["stable", "beta"]);
    }

    fn publish_on(&mut self, name: &str, version: &str, channels: &[&str]) {
        let (release, manifest) = release(name, version, format!("{name} {version}").as_bytes());
        let channels = channels.iter().map(|channel| channel.parse().expect("a name")).collect();
        self.repository.add(&Release { channels, ..release.clone() }, self.network.wall());
        self.repository.sign(self.network.wall());
        self.repository.files.insert(MetaFile::Manifest { sha256: release.manifest.sha256 }, manifest.encode());
        self.network.serve(&self.repository, manifest);
    }

    /// Has these machines install a version from a channel, in place of other products.
    fn assign(&mut self, name: &str, channel: &str, version: &str, to: &[&str], instead_of: &[&str]) {
        let policy = ChannelPolicy {
            assigned_to: to.iter().map(|to| to.parse().expect("machines")).collect(),
            instead_of: instead_of.iter().map(|old| product(old)).collect(),
            ..offering(version.parse().expect("a version"))
        };
        self.put_channel(name, channel, policy.encode());
    }

    fn put_channel(&mut self, name: &str, channel: &str, file: Vec<u8>) {
        let now = self.network.wall();
        self.repository.put_channel(&product(name), &channel.parse().expect("a name"), file, now);
        self.repository.sign(now);
        self.network.load_metadata(0, &self.repository);
    }

    /// Waits until exactly this is installed on a machine.
    fn until_installed(&mut self, machine: usize, expected: &[&str]) {
        let is_there = |network: &VirtualNetwork| installed(network, machine).iter().eq(expected);
        assert!(self.network.run_until(SOON_MS, is_there), "not {expected:?}: {:#?}", self.network.events(machine));
    }
}

fn installed(network: &VirtualNetwork, machine: usize) -> BTreeSet<String> {
    let subscriptions = network.engine(machine).subscriptions().iter();
    subscriptions.filter_map(|one| Some(format!("{} {}", one.spec.product, one.installed.as_ref()?.version))).collect()
}

#[test]
fn machines_install_what_is_assigned_to_their_label_until_it_is_not() {
    let mut fleet = AssignedFleet::new(&["site=berlin", "site=rome"]);
    fleet.publish("editor", "1.0.0");
    fleet.assign("editor", "stable", "1.0.0", &["site=berlin"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet.until_installed(2, &[]);

    fleet.network.relabel(1, labels("site=rome"));
    fleet.network.relabel(2, labels("site=berlin"));
    fleet.until_installed(1, &[]);
    fleet.until_installed(2, &["editor 1.0.0"]);
    assert!(fleet.network.emitted(1, EventKind::Removed));

    fleet.network.restart(2);
    fleet.until_installed(2, &["editor 1.0.0"]);
    fleet.assign("editor", "stable", "1.0.0", &[], &[]);
    fleet.until_installed(2, &[]);
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet.until_installed(2, &["editor 1.0.0"]);
}

#[test]
fn a_product_that_could_not_be_removed_comes_back_when_it_is_assigned_again() {
    let mut fleet = AssignedFleet::new(&["site=berlin"]);
    fleet.publish("editor", "1.0.0");
    fleet.network.keep_in_use(1);
    for (to, expected) in [(&["all"][..], &["editor 1.0.0"][..]), (&[], &[]), (&["all"], &["editor 1.0.0"])] {
        fleet.assign("editor", "stable", "1.0.0", to, &[]);
        fleet.until_installed(1, expected);
    }
}

#[test]
fn a_renamed_product_replaces_the_old_one_once_it_is_installed() {
    let mut fleet = AssignedFleet::new(&["site=berlin"]);
    fleet.publish("editor", "1.0.0");
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);

    fleet.assign("writer", "stable", "1.0.0", &["all"], &["editor"]);
    assert!(!fleet.network.run_until(SOON_MS, |network| installed(network, 1).is_empty()), "there is nothing else yet");
    fleet.publish("writer", "1.0.0");
    fleet.until_installed(1, &["writer 1.0.0"]);
    let events = fleet.network.events(1).iter();
    let of_both = events.filter_map(|(_, event)| Some((event.kind, event.product.as_ref()?.as_str())));
    let steps = [(EventKind::Staged, "writer"), (EventKind::Installed, "writer"), (EventKind::Removed, "editor")];
    let found: Vec<_> = of_both.filter(|step| steps.contains(step)).collect();
    assert_eq!(found, steps, "the old one stays until the new one works");
    assert!(!fleet.network.run_until(SOON_MS, |network| installed(network, 1).len() != 1), "it does not come back");
}

/// A machine that starts and checks its products, runs `editor` 1.0.0, and knows `writer` 2.0.0.
fn before_a_rename() -> AssignedFleet {
    let mut fleet = AssignedFleet::new(&["site=berlin"]);
    fleet.network.use_probation(1);
    fleet.publish("editor", "1.0.0");
    fleet.publish("writer", "2.0.0");
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet
}

/// Waits until exactly this program runs on machine 1, and fails if two ever run at once.
fn until_running(fleet: &mut AssignedFleet, name: &str) {
    let runs = fleet.network.run_until(SOON_MS, |network| {
        assert!(network.running_programs(1).len() <= 1, "both may need the same port");
        network.running_programs(1) == [name]
    });
    assert!(runs, "{name} does not run: {:#?}", fleet.network.events(1));
}

fn reported_gates(fleet: &AssignedFleet) -> Vec<String> {
    let closed = fleet.network.engine(1).own_record(fleet.network.now()).status.closed;
    closed.into_iter().map(|closed| format!("{} {}", closed.product, closed.gate)).collect()
}

fn hold_editor(fleet: &mut AssignedFleet) {
    let hold = OperatorCommand::Hold { product: product("editor"), version: None, reason: "a fair".to_owned() };
    fleet.network.command(1, hold);
}

#[test]
fn the_old_product_runs_again_if_its_successor_fails_even_across_a_restart() {
    for is_killed in [false, true] {
        let mut fleet = before_a_rename();
        fleet.network.make_unhealthy(1, "2.0.0");
        fleet.assign("writer", "stable", "2.0.0", &["all"], &["editor"]);
        fleet.assign("editor", "stable", "1.0.0", &[], &[]);
        until_running(&mut fleet, "writer");
        if is_killed {
            fleet.network.kill(1);
        }
        until_running(&mut fleet, "editor");
        fleet.until_installed(1, &["editor 1.0.0"]);
        assert!(!fleet.network.emitted(1, EventKind::Removed));
    }
}

#[test]
fn a_hold_on_the_old_product_postpones_its_replacement() {
    let mut fleet = before_a_rename();
    hold_editor(&mut fleet);
    fleet.assign("writer", "stable", "2.0.0", &["all"], &["editor"]);
    assert!(!fleet.network.run_until(SOON_MS, |network| network.running_programs(1) != ["editor"]));
    assert_eq!(reported_gates(&fleet), ["writer hold"]);
    fleet.network.command(1, OperatorCommand::Unhold { product: product("editor"), version: None });
    until_running(&mut fleet, "writer");
    fleet.until_installed(1, &["writer 2.0.0"]);
}

#[test]
fn a_removal_waits_for_a_hold_and_reports_it() {
    let mut fleet = before_a_rename();
    hold_editor(&mut fleet);
    fleet.assign("editor", "stable", "1.0.0", &[], &[]);
    assert!(!fleet.network.run_until(SOON_MS, |network| installed(network, 1).is_empty()));
    let record = &fleet.network.engine(0).fleet()[fleet.network.id(1)];
    let followed = (product("editor"), Channel::stable());
    let policy = offering("1.0.0".parse().expect("a version"));
    let shown = machine_status(record, &followed, Some(&policy), MachinePresence::Connected, fleet.network.wall());
    assert_eq!(shown.gate, Some(GateName::Hold), "although it runs the newest release");
    fleet.network.command(1, OperatorCommand::Unhold { product: product("editor"), version: None });
    fleet.until_installed(1, &[]);
}

#[test]
fn the_removal_of_a_release_that_was_found_in_place_waits_for_the_end_of_a_pause() {
    let mut fleet = before_a_rename();
    let pause = Some(ChannelPause { since: fleet.network.wall(), reason: None });
    let unassigned = ChannelPolicy { pause, ..offering("1.0.0".parse().expect("a version")) };
    fleet.put_channel("editor", "stable", unassigned.encode());
    assert!(!fleet.network.run_until(SOON_MS, |network| installed(network, 1).is_empty()));
    fleet.network.power_off(1);
    fleet.network.restore_database(1, &InstallBackup::default());
    fleet.network.power_on(1);
    assert!(!fleet.network.run_until(SOON_MS, |network| network.emitted(1, EventKind::Removed)));
    fleet.assign("editor", "stable", "1.0.0", &[], &[]);
    fleet.until_installed(1, &[]);
}

#[test]
fn a_channel_switch_may_lower_the_version_even_after_a_restart_but_only_once() {
    let mut fleet = AssignedFleet::new(&["ring=shop"]);
    for version in ["0.9.0", "1.0.0", "1.1.0"] {
        fleet.publish("editor", version);
    }
    fleet.assign("editor", "stable", "1.1.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.1.0"]);
    hold_editor(&mut fleet);
    fleet.assign("editor", "beta", "1.0.0", &["ring=shop"], &[]);
    assert!(
        fleet
            .network
            .run_until(SOON_MS, |network| network.engine(1).subscriptions()[0].spec.channel != Channel::stable())
    );
    fleet.network.kill(1);
    fleet.network.command(1, OperatorCommand::Unhold { product: product("editor"), version: None });
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet.network.kill(1);
    fleet.assign("editor", "beta", "0.9.0", &["ring=shop"], &[]);
    assert!(!fleet.network.run_until(SOON_MS, |network| !installed(network, 1).contains("editor 1.0.0")));
}

#[test]
fn a_channel_switch_survives_a_database_that_does_not_know_the_release() {
    let mut fleet = AssignedFleet::new(&["ring=shop"]);
    fleet.publish_on("editor", "1.0.0", &["stable"]);
    fleet.publish_on("editor", "1.1.0", &["beta"]);
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    let backup = fleet.network.back_up(1);
    fleet.assign("editor", "beta", "1.1.0", &["ring=shop"], &[]);
    fleet.until_installed(1, &["editor 1.1.0"]);

    hold_editor(&mut fleet);
    fleet.assign("editor", "beta", "1.1.0", &[], &[]);
    let has_switched =
        |network: &VirtualNetwork| network.engine(1).subscriptions()[0].spec.channel == Channel::stable();
    assert!(fleet.network.run_until(SOON_MS, has_switched));
    fleet.network.power_off(1);
    fleet.network.restore_database(1, &backup);
    fleet.network.power_on(1);
    fleet.until_installed(1, &["editor 1.1.0"]);
    fleet.until_installed(1, &["editor 1.0.0"]);
}

#[test]
fn a_machine_that_missed_a_name_goes_from_the_first_to_the_last() {
    let mut fleet = AssignedFleet::new(&["site=berlin"]);
    fleet.publish("editor", "1.0.0");
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet.assign("writer", "stable", "1.0.0", &["all"], &["editor"]);
    fleet.assign("scribe", "stable", "1.0.0", &["all"], &["writer"]);
    fleet.publish("scribe", "1.0.0");
    fleet.until_installed(1, &["scribe 1.0.0"]);
}

#[test]
fn machines_of_a_group_take_the_new_name_in_turns() {
    let mut fleet = AssignedFleet::new(&["group=web", "group=web"]);
    for name in ["editor", "writer"] {
        fleet.publish(name, "1.0.0");
    }
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    for machine in [1, 2] {
        fleet.until_installed(machine, &["editor 1.0.0"]);
    }
    let turns = vec!["group=web:1".parse().expect("a group")];
    fleet.put_channel("writer", "beta", ChannelPolicy { turns, ..ChannelPolicy::default() }.encode());
    fleet.assign("writer", "stable", "1.0.0", &["all"], &["editor"]);
    let have_it = |network: &VirtualNetwork| [1, 2].iter().all(|at| installed(network, *at).contains("writer 1.0.0"));
    let done = fleet.network.run_until(SOON_MS, |network| {
        assert!([1, 2].iter().any(|at| !installed(network, *at).is_empty()), "nobody serves");
        have_it(network)
    });
    assert!(done, "{:#?}", fleet.network.events(1));
}

#[test]
fn a_label_counts_more_than_all_machines_and_another_channel_more_than_stable() {
    let mut fleet = AssignedFleet::new(&["ring=lab", "ring=shop"]);
    for version in ["1.0.0", "1.1.0", "1.2.0"] {
        fleet.publish("editor", version);
    }
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.assign("editor", "beta", "1.1.0", &["ring=lab"], &[]);
    fleet.until_installed(1, &["editor 1.1.0"]);
    fleet.until_installed(2, &["editor 1.0.0"]);
    // It changes its channel, and keeps what it has.
    fleet.assign("editor", "beta", "1.1.0", &[], &[]);
    fleet.assign("editor", "stable", "1.2.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.2.0"]);
    assert!(!fleet.network.emitted(1, EventKind::Removed));
}

#[test]
fn a_product_that_a_machine_names_and_cannot_follow_is_reported_to_the_seed() {
    let now = Now { wall: UtcTime::from_unix(1_800_000_000), mono_ms: 0 };
    let repository = TestRepository::new(now.wall);
    let me = PeerId::from_bytes(&[1; 8]).expect("in bounds");
    let (mut engine, _) = repository.disk().start(config(me, &repository, false), now, |_| {});
    engine.on_subscribe_failed(product("writer"), Channel::stable(), "editor is installed there".to_owned());
    let closed = engine.own_record(now).status.closed;
    assert_eq!((closed[0].gate.as_str(), closed[0].reason.as_str()), ("machine", "editor is installed there"));
}

#[test]
fn unreadable_metadata_removes_nothing() {
    let mut fleet = AssignedFleet::new(&["site=berlin"]);
    fleet.publish("editor", "1.0.0");
    fleet.assign("editor", "stable", "1.0.0", &["all"], &[]);
    fleet.until_installed(1, &["editor 1.0.0"]);
    fleet.put_channel("editor", "stable", br#"{"schema":2}"#.to_vec());
    assert!(!fleet.network.run_until(SOON_MS, |network| installed(network, 1).is_empty()));
}
