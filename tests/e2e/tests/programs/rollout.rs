//! Rollouts with real nodes: a channel that is changed at the seed, outcomes that nodes report, a release
//! that fails and is halted, and hours outside of which nothing is installed.

use std::path::Path;
use std::time::Duration;

use updraft_api::channels::{ChannelChangeView, ChannelRequest, ChannelRow, ChannelsView};
use updraft_api::fleet::{FleetRequest, FleetView, MachineState};
use updraft_api::messages::{ApiRequest, ErrorBody};
use updraft_config::{NodeConfig, SubscriptionConfig};
use updraft_daemon::runtime::RunningNode;
use updraft_engine::install::plan::GateName;
use updraft_engine::io::{ActivationSettings, HealthPolicy, HealthProbe};
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};
use updraft_protocol::names::Channel;
use updraft_tests::cluster::{Cluster, DEADLINE, call, has_installed, product, running, status, subscription, until};
use updraft_tests::process::{self, NodeProcess, installing_peer, plain, seed, write};

use crate::PROGRAM;

fn make_tree(root: &Path, salt: &str) {
    write(&root.join("bin/app"), salt.repeat(1_000));
}

async fn publish(cluster: &Cluster, version: &str) {
    let source = cluster.scratch().join(version);
    make_tree(&source, version);
    cluster.publish(&source, version).await.expect("published");
}

async fn change(node: &RunningNode, change: ChannelChange) -> Result<ChannelChangeView, ErrorBody> {
    let request = ChannelRequest { product: product(), channel: Channel::stable(), change, dry_run: false };
    call(node, ApiRequest::ChangeChannel(Box::new(request))).await
}

async fn channel(node: &RunningNode) -> ChannelRow {
    let asked = ApiRequest::Channels { product: Some(product()), channel: Some(Channel::stable()) };
    let view: ChannelsView = call(node, asked).await.expect("channels");
    view.channels.into_iter().next().expect("the channel")
}

async fn fleet(node: &RunningNode) -> FleetView {
    call(node, ApiRequest::Fleet(FleetRequest { limit: 100, ..FleetRequest::default() })).await.expect("a fleet")
}

/// Waits until the fleet is as wanted.
async fn until_fleet(node: &RunningNode, what: &str, holds: impl Fn(&FleetView) -> bool) -> FleetView {
    let started = std::time::Instant::now();
    loop {
        let view = fleet(node).await;
        if holds(&view) {
            return view;
        }
        assert!(started.elapsed() < DEADLINE, "{what} did not happen: {view:#?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Number of nodes that failed to install a version.
fn failed(view: &FleetView, version: &str) -> usize {
    let last = view.nodes.iter().flat_map(|node| &node.products).filter_map(|product| product.last.as_ref());
    last.filter(|last| last.outcome.is_failure() && last.version.to_string() == version).count()
}

/// Number of nodes that count for the automatic halt.
fn voters(view: &FleetView) -> usize {
    view.nodes.iter().filter(|node| node.may_vote_since.is_some()).count()
}

/// Configures a health check that passes unless the release has a file `broken`.
fn health_check(config: &mut NodeConfig) {
    let directory = config.data_dir.join("app");
    let is_broken = format!("test ! -e '{}'", directory.join("current/broken").display());
    let health = HealthPolicy {
        check: HealthProbe::Command(vec!["/bin/sh".to_owned(), "-c".to_owned(), is_broken]),
        interval_ms: 50,
        timeout_ms: 30_000,
        successes: 1,
        failures: 1,
        monitor_interval_ms: 60_000,
        start_timeout_ms: 200,
        probation_ms: 200,
    };
    let settings = ActivationSettings { health: Some(health), ..ActivationSettings::default() };
    config.subscriptions = vec![SubscriptionConfig { settings, ..subscription(Some(directory)) }];
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_that_fails_its_health_check_is_halted_and_its_fix_rolls_out_in_stages() {
    let mut cluster = Cluster::start(0).await;
    cluster.add_mirrors(3, health_check).await;
    // So that there is a release to roll back to, and one before that.
    for version in ["0.9.0", "1.0.0"] {
        publish(&cluster, version).await;
        for peer in &cluster.peers {
            until(&peer.node, version, |status| has_installed(status, version)).await;
        }
    }
    let seed = cluster.seed();
    until_fleet(seed, "every node has a vote", |view| running(view, "1.0.0") == 3 && voters(view) == 3).await;
    // The channel has no configured limit.
    let source = cluster.scratch().join("1.1.0");
    make_tree(&source, "1.1.0");
    write(&source.join("broken"), "it never gets healthy");
    cluster.publish(&source, "1.1.0").await.expect("published");
    assert_eq!(channel(seed).await.outcomes.expect("it is the seed").installed, 0, "that was the release before");
    // A machine reports that it is downloading until a moment after its failure.
    let all_failed = |view: &FleetView| view.states.get(&MachineState::Failed) == Some(&3);
    let view = until_fleet(seed, "the halt", |view| !view.paused.is_empty() && all_failed(view)).await;
    assert_eq!(view.paused[0].halted, "1.1.0".parse().ok());
    let reason = view.paused[0].reason.clone().expect("it says why");
    assert!(reason.contains("1.1.0 failed on 3 of 3 machines"), "{reason}");
    assert_eq!((failed(&view, "1.1.0"), failed(&view, "1.0.0")), (3, 0), "{view:#?}");
    assert_eq!(channel(seed).await.policy.offers.pop().and_then(|offer| offer.halt_reason), Some(reason));
    assert!(status(seed).await.warnings.iter().any(|warning| warning.contains("3 of 3 machines")));

    // The fix needs no `resume`. Its second stage opens after a success in the first.
    let plan = "1@now,100@+1s".parse().expect("a schedule");
    change(
        seed,
        ChannelChange::Set(ChannelSettings { plan: Some(SettingUpdate::To(plan)), ..ChannelSettings::default() }),
    )
    .await
    .expect("granted");
    publish(&cluster, "1.2.0").await;
    for peer in &cluster.peers {
        until(&peer.node, "1.2.0", |status| has_installed(status, "1.2.0")).await;
    }
    cluster.stop().await;
}

/// A day of the week that is not today.
fn another_day() -> &'static str {
    let days =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs() / 86_400;
    // 1970-01-01 was a Thursday; three days from now it is neither today nor tomorrow, wherever this runs.
    ["thu", "fri", "sat", "sun", "mon", "tue", "wed"][usize::try_from((days + 3) % 7).expect("small")]
}

/// Settings with no maintenance window today, and a pre-install hook that never agrees.
fn closed_hours(directory: &Path) -> String {
    format!(
        "time_zone = \"UTC\"\n\n[[maintenance_windows]]\ndays = \"{}\"\nfrom = \"02:00\"\nto = \"04:00\"\n\n[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\nask = {{ command = [\"sh\", \"-c\", \"exit 75\"] }}\n",
        another_day(),
        directory.display()
    )
}

#[test]
fn an_urgent_install_and_a_rollback_wait_for_no_maintenance_window() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let seed = seed(PROGRAM, scratch.path());
    let data_dir = scratch.path().join("peer");
    write(&data_dir.join("updraft.toml"), closed_hours(&scratch.path().join("apps/app")));
    let peer = NodeProcess::start(PROGRAM, &data_dir, ["peer", "--join", &seed.ticket(&[])]);
    let publish = |version: &str| {
        let source = scratch.path().join(version);
        make_tree(&source, version);
        seed.run(["publish", plain(&source), "--product", "app", "--version", version]).succeeded()
    };
    publish("1.0.0");
    peer.until("a first install, which waits for no window", |status| has_installed(status, "1.0.0"));
    publish("1.1.0");
    waits_unless_urgent(&seed, &peer);
    rolls_back(&seed, &peer);

    seed.run(["channel", "set", "app", "--plan", "0@now,100@+1d"]).succeeded();
    let ended = publish("1.2.0");
    assert!(ended.stdout.contains("goes to all machines from"), "{ended:#?}");
    // The stage begins before the next window does.
    until_blocked_by(&seed, "window");
    let (newcomer, _) = installing_peer(PROGRAM, scratch.path(), "newcomer", &seed.ticket(&[]));
    newcomer.until("the last good release", |status| has_installed(status, "1.0.0"));
}

/// Waits until the seed knows that this gate keeps the machine from running what its channel is at.
fn until_blocked_by(seed: &NodeProcess, gate: &str) {
    process::until(gate, || {
        let behind = seed.json(["fleet", "--why"]);
        (behind["nodes"][0]["products"][0]["gate"] == gate).then_some(())
    });
}

fn waits_unless_urgent(seed: &NodeProcess, peer: &NodeProcess) {
    let waiting = peer.until("the artifact is here and waits", |status| {
        let row = &status.subscriptions[0];
        row.offered.as_deref() == Some("1.1.0")
            && row.progress.is_some_and(|progress| progress.bytes_done == progress.bytes_total)
    });
    assert!(has_installed(&waiting, "1.0.0"));
    let explained = peer.json(["status", "--explain"]);
    let gates = explained["subscriptions"][0]["gates"].as_array().cloned().expect("gates");
    let window = gates.iter().find(|gate| gate["gate"] == "window").expect("every gate is shown");
    assert_eq!(window["verdict"], "waiting", "{window}");
    assert!(window["opens_at"].is_string(), "{window}");
    peer.run(["install", "app"]).failed(6, "waits for maintenance");
    peer.run(["install", "app", "--now"]).succeeded();
    let text = peer.run(["status", "--explain"]).succeeded().stdout;
    for gate in GateName::ALL {
        assert!(text.lines().any(|line| line.trim_start().starts_with(&gate.to_string())), "{gate:?}: {text}");
    }
    let own = peer.run(["fleet"]).succeeded();
    assert!(own.stderr.contains("knows only itself") && own.stdout.contains("current"), "{}", own.stdout);
    let shown = process::until("the seed shows what runs", || {
        let shown = seed.run(["fleet"]).succeeded().stdout;
        let row = shown.lines().find(|line| line.starts_with("app ")).unwrap_or_default();
        let is_current = row.split_whitespace().eq(["app", "stable", "1.1.0", "current", "1"]);
        is_current.then_some(shown)
    });
    assert!(shown.contains(env!("CARGO_PKG_VERSION")), "it shows which Updraft runs there: {shown}");
}

fn rolls_back(seed: &NodeProcess, peer: &NodeProcess) {
    peer.run(["hold", "app"]).succeeded();
    let ended = seed.run(["channel", "back", "app"]).succeeded();
    assert!(ended.stdout.contains("release: 1.1.0 -> 1.0.0"), "{ended:#?}");
    // A machine that runs a newer release than that of the channel is not up to date.
    until_blocked_by(seed, "hold");
    peer.run(["unhold", "app"]).succeeded();
    peer.until("it goes back by itself", |status| has_installed(status, "1.0.0"));
    seed.run(["channel", "back", "app"]).failed(3, "already");
}
