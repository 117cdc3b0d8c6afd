//! One machine and its operator, in virtual time: commands, and the start of the node.

use std::collections::BTreeMap;

use updraft_engine::install::{Recovered, RequestResult, SubscriptionSpec};
use updraft_engine::io::{
    CommandRefusal, Effect, Input, InstallEffect, InstalledRelease, Now, OperatorCommand, RollbackOptions,
};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy, Offer};
use updraft_protocol::time::UtcTime;
use updraft_simulation::disk::{config, subscription};
use updraft_simulation::repository::{TestRepository, offering, offering_in_stages};
use updraft_simulation::virtual_network::{VirtualNetwork, peer_id, with_probation};

/// Virtual time within which a machine has applied a change.
const SOON_MS: u64 = 60_000;

fn app() -> Product {
    "app".parse().expect("a name")
}

fn version(minor: u64) -> semver::Version {
    semver::Version::new(1, minor, 0)
}

/// A seed, and machine 1, which runs 1.0.0.
struct OneMachine {
    network: VirtualNetwork,
    repository: TestRepository,
}

impl OneMachine {
    fn new() -> Self {
        let mut network = VirtualNetwork::new(48);
        let repository = TestRepository::new(network.wall());
        network.add(&repository, false);
        network.add(&repository, true);
        let mut machine = Self { network, repository };
        machine.publish(0);
        assert!(machine.installs(0));
        machine
    }

    fn publish(&mut self, minor: u64) {
        self.network.publish(&mut self.repository, &version(minor).to_string(), &minor.to_be_bytes());
    }

    fn set_policy(&mut self, policy: &ChannelPolicy) {
        let now = self.network.wall();
        self.repository.put_channel(&app(), &Channel::stable(), policy.encode(), now);
        self.repository.sign(now);
        self.network.load_metadata(0, &self.repository);
    }

    fn installs(&mut self, minor: u64) -> bool {
        self.network.run_until(SOON_MS, |network| network.version_on_disk(1) == Some(version(minor)))
    }

    fn roll_back(&mut self, options: RollbackOptions) -> Result<(), CommandRefusal> {
        let kept = BTreeMap::new();
        self.network.try_command(1, OperatorCommand::RollBack { product: app(), options, kept, request_id: 1 })
    }
}

#[test]
fn a_refused_immediate_install_has_no_later_effect() {
    let mut machine = OneMachine::new();
    let staged = offering_in_stages(version(1), "0@now", machine.network.wall());
    machine.publish(1);
    let pause = Some(ChannelPause { since: machine.network.wall(), reason: None });
    machine.set_policy(&ChannelPolicy { pause, ..staged.clone() });
    assert!(!machine.installs(1));
    let now = OperatorCommand::Install { product: app(), version: None, skip_rollout: true, request_id: 1 };
    machine.network.command(1, now.clone());
    assert!(!machine.installs(1));
    let request = machine.network.engine(1).subscriptions()[0].request.clone();
    assert!(matches!(request.and_then(|request| request.result), Some(RequestResult::Blocked(_))));
    machine.set_policy(&staged);
    assert!(!machine.installs(1));
    machine.network.command(1, now);
    assert!(machine.installs(1));
}

#[test]
fn a_rollback_holds_the_offers_between_its_target_and_the_release_that_it_leaves() {
    let mut machine = OneMachine::new();
    for minor in [1, 2] {
        machine.publish(minor);
    }
    let offers = (0..=2).map(|minor| Offer::to_all(version(minor), UtcTime::EPOCH)).collect();
    machine.set_policy(&ChannelPolicy { offers, ..ChannelPolicy::default() });
    assert!(machine.network.run_until(SOON_MS, |network| network.has_installed(1, "1.2.0")));
    let options = RollbackOptions { to: Some(version(0)), hold: true, ..RollbackOptions::default() };
    machine.roll_back(options).expect("it ran before");
    assert!(machine.installs(0) && !machine.installs(1));
}

#[test]
fn after_a_start_a_machine_asks_for_fresh_metadata_and_installs_without_it_only_after_a_timeout() {
    for is_seed_reachable in [true, false] {
        let mut machine = OneMachine::new();
        // The machine keeps the artifact of 1.1.0, and waits for the time of its stage.
        machine.publish(1);
        assert!(machine.network.run_until(SOON_MS, |network| network.has_installed(1, "1.1.0")));
        machine.set_policy(&offering_in_stages(version(1), "100@+10m", machine.network.wall()));
        assert!(!machine.installs(0));
        machine.roll_back(RollbackOptions::default()).expect("it ran before");
        assert!(machine.installs(0) && !machine.installs(1));
        machine.network.power_off(1);
        machine.set_policy(&ChannelPolicy { yanked: [version(1)].into(), ..offering(version(1)) });
        machine.network.run_until(600_000, |_| false);
        if !is_seed_reachable {
            machine.network.power_off(0);
        }
        machine.network.power_on(1);
        assert_eq!(machine.installs(1), !is_seed_reachable);
    }
}

#[test]
fn after_a_start_a_machine_looks_for_the_program_before_it_runs_a_health_check() {
    let now = Now { wall: UtcTime::from_unix(1_800_000_000), mono_ms: 0 };
    let repository = TestRepository::new(now.wall);
    let (mut engine, mut effects) = repository.disk().start(config(peer_id(1), &repository, false), now, |found| {
        let installed = InstalledRelease::of_tree("1.0.0-0");
        let recovered = Recovered { installed, settings: with_probation(), ..Recovered::default() };
        found.subscriptions.push((subscription(Some("app")), recovered));
    });
    effects.extend(engine.handle(Input::Tick, now));
    let steps = effects.into_iter().filter_map(|effect| match effect {
        Effect::Install { effect, .. } => Some(effect),
        _ => None,
    });
    let steps: Vec<_> = steps.collect();
    assert!(matches!(steps[..], [.., InstallEffect::Inspect { .. }, InstallEffect::Check { .. }]), "{steps:?}");
}

#[test]
fn a_rollback_moves_one_of_two_channels_and_is_refused_without_naming_it() {
    let now = Now { wall: UtcTime::from_unix(1_800_000_000), mono_ms: 0 };
    let repository = TestRepository::new(now.wall);
    let tree = |minor| InstalledRelease::of_tree(&format!("{}-0", version(minor)));
    let (mut engine, _) = repository.disk().start(config(peer_id(1), &repository, false), now, |found| {
        for name in ["stable", "beta"] {
            let spec = SubscriptionSpec { channel: name.parse().expect("a name"), ..subscription(Some(name)) };
            found
                .subscriptions
                .push((spec, Recovered { installed: tree(1), previous: tree(0), ..Recovered::default() }));
        }
    });
    let mut roll_back = |channel: Option<Channel>| {
        let options = RollbackOptions { channel, ..RollbackOptions::default() };
        let command = OperatorCommand::RollBack { product: app(), options, kept: BTreeMap::new(), request_id: 1 };
        engine.handle(Input::Operator(command), now)
    };
    assert!(matches!(roll_back(None)[..], [Effect::Refused(_)]));
    let switched = roll_back("beta".parse().ok()).into_iter().filter_map(|effect| match effect {
        Effect::Install { directory, effect: InstallEffect::Switch { .. } } => Some(directory),
        _ => None,
    });
    assert_eq!(switched.collect::<Vec<_>>(), ["beta"]);
}
