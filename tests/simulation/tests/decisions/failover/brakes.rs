//! Pauses and halts while the seed cannot reach its bucket.

use std::collections::BTreeMap;

use updraft_engine::io::{BandwidthLimits, Input, LeaseStatus, LiveSettings, OperatorCommand, RateCaps, SwarmInput};
use updraft_engine::publish::policy::ChannelChange;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{BRAKE_TTL_S, ChannelBrake};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy};
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::tuf::RoleName;
use updraft_simulation::product;
use updraft_simulation::repository::{TestKeys, TestRepository};
use updraft_simulation::virtual_network::VirtualNetwork;

const MINUTE_MS: u64 = 60_000;
const TTL_MS: u64 = BRAKE_TTL_S * 1_000;

struct BrakeFixture {
    network: VirtualNetwork,
}

fn stable() -> (Product, Channel) {
    (product(), Channel::stable())
}

impl BrakeFixture {
    /// Machines that run 1.0.0. Then 1.1.0 is open to all, the machines wait only for its download, and the seed loses
    /// its bucket.
    fn new(machines: usize) -> Self {
        let mut network = VirtualNetwork::new(3).with_runtime();
        let repository = TestRepository::new(network.wall());
        network.add_seed_with_bucket(&repository);
        network.push("1.0.0", b"one");
        for _ in 0..machines {
            network.add_with_probation(&repository, Labels::new());
        }
        let mut fleet = Self { network };
        fleet.wait(10 * MINUTE_MS);
        assert!((1..=machines).all(|machine| fleet.network.has_installed(machine, "1.0.0")));
        (1..=machines).for_each(|machine| fleet.limit_download(machine, Some(0)));
        fleet.network.push("1.1.0", b"two");
        fleet.wait(MINUTE_MS);
        fleet.network.input(0, Input::Lease(LeaseStatus::Unreachable("no response".to_owned())));
        fleet
    }

    fn wait(&mut self, duration_ms: u64) {
        self.network.run_until(duration_ms, |_| false);
        self.network.take_observations();
    }

    fn limit_download(&mut self, machine: usize, download_bytes_per_second: Option<u64>) {
        let limits = BandwidthLimits {
            always: RateCaps { download_bytes_per_second, ..RateCaps::default() },
            ..BandwidthLimits::default()
        };
        let settings = LiveSettings { limits, ..self.network.engine(machine).settings().clone() };
        self.network.input(machine, Input::Configure(Box::new(settings)));
    }

    fn set_pause(&mut self, is_paused: bool) {
        let (product, channel) = stable();
        let pause = is_paused.then(|| ChannelPause { since: self.network.wall(), reason: None });
        self.network.command(0, OperatorCommand::BrakePause { product, channel, pause });
        self.wait(5_000);
    }

    /// Lets a machine download, and returns whether it then installs 1.1.0.
    fn installs(&mut self, machine: usize) -> bool {
        self.limit_download(machine, None);
        self.wait(10 * MINUTE_MS);
        self.network.has_installed(machine, "1.1.0")
    }

    fn signed_policy(&self, node: usize) -> &ChannelPolicy {
        &self.network.engine(node).catalog().expect("verified").channels[&stable()]
    }

    /// Has another node send a pause to the machine 1.
    fn send_pause(&mut self, number: u64, age_s: i64, key: &SigningKey) {
        let (product, channel) = stable();
        let at = self.network.wall().plus_seconds(-age_s);
        let pause = Some(ChannelPause { since: at, reason: None });
        let brake = ChannelBrake { product, channel, number, at, head: (0, 0), pause, halted: BTreeMap::new() };
        let signed = brake.sign(&self.network.engine(1).repository(), key).expect("short");
        let peer = self.network.id(self.network.neighbours(1)[0]).clone();
        self.network.input(1, Input::Swarm(SwarmInput::Control { peer, message: ControlMessage::Brake(signed) }));
    }
}

#[test]
fn a_pause_holds_a_release_that_is_open_to_all_until_the_signed_pause_has_taken_its_place() {
    let mut fleet = BrakeFixture::new(2);
    let head = fleet.network.head_version(0);
    fleet.set_pause(true);
    assert!(!fleet.installs(1));
    fleet.wait(TTL_MS);
    assert!(fleet.network.engine(1).brake(&stable()).is_some(), "the seed renews it");
    assert_eq!(fleet.network.head_version(0), head);

    fleet.network.input(0, Input::Lease(LeaseStatus::Held));
    assert!(!fleet.installs(2) && !fleet.installs(1));
    assert!(fleet.signed_policy(1).pause.is_some() && fleet.network.engine(1).brake(&stable()).is_none());
    fleet.network.change_channel(&ChannelChange::Resume { version: None });
    assert!(fleet.installs(1));
}

#[test]
fn a_pause_is_relayed_survives_a_restart_and_expires_without_the_seed() {
    let mut fleet = BrakeFixture::new(2);
    fleet.network.power_off(2);
    fleet.set_pause(true);
    fleet.network.power_off(0);
    fleet.network.kill(1);
    fleet.network.power_on(2);
    assert!(!fleet.installs(2));
    assert!(fleet.network.engine(2).brake(&stable()).is_some());
    fleet.wait(TTL_MS + 60 * MINUTE_MS);
    assert!((1..=2).all(|machine| fleet.network.engine(machine).brake(&stable()).is_none()));
}

#[test]
fn a_member_can_neither_forge_a_pause_nor_bring_one_back() {
    let mut fleet = BrakeFixture::new(2);
    let key = TestKeys::default().key(&RoleName::members());
    let is_braked = |fleet: &BrakeFixture| fleet.network.engine(1).brake(&stable()).is_some();
    fleet.send_pause(u64::MAX, 0, &TestKeys::default().key(&RoleName::channels()));
    assert!(!is_braked(&fleet), "another key");
    fleet.send_pause(1, BRAKE_TTL_S.cast_signed(), &key);
    assert!(!is_braked(&fleet), "expired");
    fleet.set_pause(true);
    let number = fleet.network.engine(1).brake(&stable()).expect("paused").number;
    fleet.set_pause(false);
    fleet.send_pause(number, 10, &key);
    assert!(fleet.installs(1));
    fleet.network.input(0, Input::Lease(LeaseStatus::Held));
    fleet.wait(MINUTE_MS);
    assert!(fleet.signed_policy(0).pause.is_none());
}

#[test]
fn a_seed_signs_the_pause_of_its_predecessor() {
    let mut fleet = BrakeFixture::new(1);
    fleet.send_pause(1, 0, &TestKeys::default().key(&RoleName::members()));
    fleet.network.restart(0);
    assert!(!fleet.installs(1));
    assert!(fleet.signed_policy(1).pause.is_some());
}

#[test]
fn a_halt_reaches_the_machines_and_is_signed_later() {
    let mut fleet = BrakeFixture::new(4);
    for machine in 1..=3 {
        fleet.network.make_unhealthy(machine, "1.1.0");
        assert!(!fleet.installs(machine));
    }
    assert!(!fleet.installs(4));
    let version = "1.1.0".parse().expect("a version");
    assert!(!fleet.signed_policy(0).is_halted(&version));
    fleet.network.input(0, Input::Lease(LeaseStatus::Held));
    assert!(!fleet.installs(4));
    assert!(fleet.signed_policy(4).is_halted(&version) && fleet.network.engine(4).brake(&stable()).is_none());
}
