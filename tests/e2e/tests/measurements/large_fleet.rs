//! One seed with a hundred thousand machines: the cost of taking their reports and of serving queries about them.

use std::time::{Duration, Instant};

use serde_json::Value;
use updraft_api::fleet::{FleetOrder, FleetRequest, FleetView, MachineState};
use updraft_api::messages::ApiRequest;
use updraft_engine::Engine;
use updraft_engine::io::{Effect, Input, NodeRecord, Now, SavedState, SwarmInput};
use updraft_engine::publish::policy::add_offer;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::{ClosedGate, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallOutcome, InstallReport, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold};
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::config;
use updraft_simulation::repository::members::{claims, member};
use updraft_simulation::repository::{TestRepository, offering};
use updraft_tests::cluster::{call, product};
use updraft_tests::large_fleet;
use updraft_tests::process::{memory, processor_seconds};

const MACHINES: u32 = 100_000;

/// All of them install a release within this time.
const ROLLOUT_S: i64 = 3_600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measurement: a hundred thousand machines"]
async fn a_seed_lists_a_large_fleet() {
    let (cluster, _) = large_fleet::start(MACHINES).await;
    println!("the process has {} MiB, of which some was for making the machines", memory("self", "VmRSS:") >> 20);
    println!("{} MiB are allocated", super::ALLOCATOR.allocated() >> 20);
    let page = |request: FleetRequest| FleetRequest { limit: 50, ..request };
    let search = |words: &str| page(FleetRequest { search: Some(words.to_owned()), ..FleetRequest::default() });
    let requests = [
        ("the first page", page(FleetRequest::default())),
        (
            "the last page",
            page(FleetRequest { offset: MACHINES - 50, sort: FleetOrder::Version, ..FleetRequest::default() }),
        ),
        ("one machine", page(FleetRequest { name: Some("till-vienna-0004".to_owned()), ..FleetRequest::default() })),
        ("those that failed", page(FleetRequest { state: Some(MachineState::Failed), ..FleetRequest::default() })),
        ("two words", search("vienna rollout")),
    ];
    for (what, request) in &requests {
        for _ in 0..3 {
            let start = Instant::now();
            let view: FleetView = call(cluster.seed(), ApiRequest::Fleet(request.clone())).await.expect("a fleet");
            assert_eq!(view.nodes_known, u64::from(MACHINES), "nobody is left out");
            println!("{what}: {:?}, {} match", start.elapsed(), view.nodes_matching);
        }
    }
    // The query that the dashboard makes.
    let clock = Instant::now();
    let before = processor_seconds();
    for _ in 0..15 {
        for request in [ApiRequest::Fleet(requests[0].1.clone()), ApiRequest::Channels { product: None, channel: None }]
        {
            call::<Value>(cluster.seed(), request).await.expect("answered");
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let share = 100.0 * (processor_seconds() - before) / clock.elapsed().as_secs_f64();
    println!("while somebody looks: {share:.1} % of a processor");
    cluster.stop().await;
}

fn peer(number: u32) -> PeerId {
    PeerId::from_bytes(Digest::of(&number.to_be_bytes()).as_bytes()).expect("a valid length")
}

/// A machine that runs 1.0.0, and has long been here.
fn machine(number: u32, now: UtcTime) -> (PeerId, NodeRecord) {
    let record = ProductRecord { runs: Some(semver::Version::new(1, 0, 0)), last: None, ..ProductRecord::default() };
    let node = NodeRecord {
        claims: Some(claims("default")),
        status: NodeStatus {
            platform: Some(Platform::any()),
            name: format!("till-{number}").parse().ok(),
            ..NodeStatus::default()
        },
        products: [((product(), Channel::stable()), record)].into_iter().collect(),
        ..NodeRecord::new(now.plus_days(-1))
    };
    (peer(number), node)
}

/// All inputs that a machine causes at its seed while it installs a release: it connects, waits, begins, ends, and
/// leaves.
fn install_inputs(peer: &PeerId, artifact: Digest) -> Vec<SwarmInput> {
    let closed = ClosedGate {
        product: product(),
        channel: Channel::stable(),
        gate: "downloading".to_owned(),
        reason: "it is being downloaded".to_owned(),
        opens_at: None,
    };
    let status = |closed, minor, outcome: Option<InstallOutcome>| {
        let last = outcome.map(|outcome| InstallReport {
            number: 1,
            version: semver::Version::new(1, 1, 0),
            artifact,
            outcome,
            at: UtcTime::from_unix(0),
            text: String::new(),
        });
        let result = |patch| InstallResult::new(semver::Version::new(1, 0, patch), patch, false);
        let runs = Some(semver::Version::new(1, minor, 0));
        let record = ProductRecord { runs, last, results: (1..5).map(result).collect(), ..ProductRecord::default() };
        let products = [((product(), Channel::stable()), record)].into();
        ControlMessage::Status(Box::new(NodeStatus {
            closed,
            products,
            platform: Some(Platform::any()),
            ..NodeStatus::default()
        }))
    };
    let messages = [
        ControlMessage::Hello(Hello { root_version: 1, timestamp_version: 1, ..Hello::default() }),
        status(vec![closed], 0, None),
        status(Vec::new(), 0, Some(InstallOutcome::Began)),
        status(Vec::new(), 1, Some(InstallOutcome::Installed)),
    ];
    let connected = SwarmInput::Connected {
        peer: peer.clone(),
        address: "/ip4/192.0.2.1/tcp/4880".to_owned(),
        outbound: false,
        member: member(),
    };
    let said = messages.map(|message| SwarmInput::Control { peer: peer.clone(), message });
    let left = SwarmInput::Disconnected { peer: peer.clone(), reason: String::new() };
    std::iter::once(connected).chain(said).chain([left]).collect()
}

/// A seed, and the time that it has spent deciding.
struct TimedSeed {
    engine: Engine,
    now: Now,
    spent: Duration,
    /// The policies that the engine wants signed.
    progress: Vec<ChannelPolicy>,
}

impl TimedSeed {
    fn handle(&mut self, input: Input) {
        let start = Instant::now();
        let effects = self.engine.handle(input, self.now);
        self.spent += start.elapsed();
        self.progress.extend(effects.into_iter().filter_map(|effect| match effect {
            Effect::Progress { progress, .. } => Some(progress.next),
            _ => None,
        }));
    }
}

#[test]
#[ignore = "measurement: a hundred thousand machines"]
fn a_seed_takes_the_reports_of_a_large_fleet() {
    let start = UtcTime::from_unix(1_800_000_000);
    let mut repository = TestRepository::new(start);
    repository.publish("1.0.0", b"1.0.0", start);
    let now = Now { wall: start, mono_ms: 0 };
    let (engine, _) = repository.disk().start(config(peer(MACHINES), &repository, true), now, |_| ());
    let mut seed = TimedSeed { engine, now, spent: Duration::ZERO, progress: Vec::new() };
    let mut machines = Vec::new();
    let mut nodes = Vec::new();
    for number in 0..MACHINES {
        let (peer, node) = machine(number, start);
        machines.push(peer.clone());
        nodes.push((peer, node));
    }
    let before = super::ALLOCATOR.allocated();
    seed.handle(Input::Restore(Box::new(SavedState { nodes, ..SavedState::default() })));
    seed.handle(Input::Tick);
    println!("{MACHINES} machines are known after {:?}", seed.spent);
    println!("what is counted of them takes {} MiB", (super::ALLOCATOR.allocated().saturating_sub(before)) >> 20);

    let halt = Some(HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: Some(600) });
    let mut policy = ChannelPolicy { halt, has_reports: true, ..offering(semver::Version::new(1, 0, 0)) };
    // Five offers under way. Each opens its stages within the hour, which makes the seed count all machines again.
    let stages = "10@now,50@+10m,100@+20m".parse().expect("a schedule");
    let mut artifact = Digest::ZERO;
    for version in ["1.0.1", "1.0.2", "1.0.3", "1.0.4", "1.1.0"] {
        artifact = *repository.publish(version, version.as_bytes(), start).artifact();
        add_offer(&mut policy, &version.parse().expect("a version"), Some(&stages), start).expect("in order");
    }
    repository.set_channel(&policy, start);
    let signed = repository.sign(start);
    seed.spent = Duration::ZERO;
    // A real seed refuses progress that is based on an older policy.
    seed.progress.clear();
    seed.handle(Input::Published { head: signed.head, files: signed.files });
    seed.now.mono_ms += 2_000;
    seed.handle(Input::Tick);
    println!("a publication takes {:?}", seed.spent);

    seed.spent = Duration::ZERO;
    let mut signatures = 0;
    let total_ms = u64::try_from(ROLLOUT_S).expect("positive") * 1_000;
    for (number, peer) in (0..).zip(&machines) {
        let until_ms = 2_000 + total_ms * number / u64::from(MACHINES);
        while seed.now.mono_ms < until_ms {
            seed.now.mono_ms += 100;
            seed.now.wall = start.plus_seconds(i64::try_from(seed.now.mono_ms / 1_000).expect("small"));
            seed.handle(Input::Tick);
            if let Some(policy) = seed.progress.pop() {
                repository.set_channel(&policy, seed.now.wall);
                let signed = repository.sign(seed.now.wall);
                seed.handle(Input::Published { head: signed.head, files: signed.files });
                signatures += 1;
            }
        }
        for input in install_inputs(peer, artifact) {
            seed.handle(Input::Swarm(input));
        }
    }
    let share = 100.0 * seed.spent.as_secs_f64() / f64::from(u32::try_from(ROLLOUT_S).expect("small"));
    println!("an install on each of {MACHINES} machines within an hour: {share:.2} % of a processor");
    println!("five offers needed {signatures} signatures; {} MiB are in use", super::ALLOCATOR.allocated() >> 20);

    seed.engine.count_machines(seed.now);
    let all = u64::from(MACHINES);
    let tally = seed.engine.fleet_counters().results(&(product(), Channel::stable()), seed.now.wall).last();
    let tally = tally.map(|results| results.tally.totals(results.open())).expect("an offer");
    assert_eq!((seed.engine.fleet().len() as u64, tally.installed, tally.votes), (all, all, all), "nobody is left out");
    assert_eq!(seed.engine.fleet_counters().states, [(MachineState::Current, all)].into());
}
