//! A rolling update: machines install one at a time, once their pre-install hooks agree.

use std::fs;

use serde_json::Value;
use updraft_api::channels::ChannelRequest;
use updraft_api::messages::ApiRequest;
use updraft_api::views::StatusView;
use updraft_config::{NodeConfig, SubscriptionConfig};
use updraft_engine::io::{ActivationSettings, HealthPolicy, HealthProbe, PreInstallHook};
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings};
use updraft_protocol::names::Channel;
use updraft_tests::cluster::{Cluster, call, has_installed, product, subscription, until};
use updraft_tests::process::write;

const MACHINES: usize = 3;

fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(str::to_owned).into()
}

/// Whether a gate is closed, for a reason with these words.
fn waits_for(status: &StatusView, gate: &str, words: &str) -> bool {
    let gates = status.subscriptions[0].gates.as_ref().expect("asked for");
    gates.iter().any(|one| one.gate == gate && one.reason.contains(words))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machines_of_a_group_update_one_after_another_once_their_hooks_agree() {
    let mut cluster = Cluster::start(0).await;
    let checks = cluster.scratch().join("checks");
    let free = cluster.scratch().join("free");
    // Each health check logs the name of its machine, so one file shows whether two were on probation at the same time.
    let configure = |config: &mut NodeConfig| {
        let name = config.data_dir.file_name().expect("a name").display().to_string();
        let health = HealthPolicy {
            check: HealthProbe::Command(shell(&format!("echo {name} >> '{}'", checks.display()))),
            interval_ms: 20,
            timeout_ms: 30_000,
            successes: 1,
            failures: 1,
            monitor_interval_ms: 60_000,
            start_timeout_ms: 500,
            probation_ms: 500,
        };
        let command = shell(&format!("test -e '{}' || exit 75", free.display()));
        let ask = PreInstallHook { command, timeout_ms: 30_000, max_defer_s: 86_400 };
        let settings = ActivationSettings { hook: Some(ask), health: Some(health), ..ActivationSettings::default() };
        config.subscriptions = vec![SubscriptionConfig { settings, ..subscription(Some(config.data_dir.join("app"))) }];
        config.settings.labels = [("group".parse().expect("a key"), "web".parse().expect("a value"))].into();
    };
    cluster.add_mirrors(MACHINES, configure).await;

    let publish = async |version: &str| {
        let source = cluster.scratch().join(version);
        write(&source.join("app"), version);
        cluster.publish(&source, version).await.expect("published");
    };
    publish("1.0.0").await;
    for peer in &cluster.peers {
        until(&peer.node, "1.0.0", |status| has_installed(status, "1.0.0")).await;
    }
    write(&checks, "");
    let turns = Some(vec!["group=web:1".parse().expect("a group")]);
    let change = ChannelChange::Set(ChannelSettings { turns, ..ChannelSettings::default() });
    let request = ChannelRequest { product: product(), channel: Channel::stable(), change, dry_run: false };
    call::<Value>(cluster.seed(), ApiRequest::ChangeChannel(Box::new(request))).await.expect("granted");

    publish("1.1.0").await;
    for peer in &cluster.peers {
        until(&peer.node, "the program says no", |status| waits_for(status, "consent", "status 75")).await;
    }
    write(&free, "");
    for peer in &cluster.peers {
        until(&peer.node, "1.1.0", |status| has_installed(status, "1.1.0")).await;
    }
    let checks = fs::read_to_string(&checks).expect("readable");
    let mut order: Vec<&str> = checks.lines().collect();
    order.dedup();
    assert_eq!(order.len(), MACHINES, "two were updated at once: {order:?}");
    cluster.stop().await;
}
