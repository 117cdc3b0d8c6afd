//! A seed that seems to have thousands of machines. Only their reports are made up.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use updraft_api::channels::ChannelRequest;
use updraft_api::messages::ApiRequest;
use updraft_api::traffic::{LifetimeView, ReleaseTraffic, TrafficTotals};
use updraft_daemon::runtime::startup::open::NodeStorage;
use updraft_engine::io::NodeRecord;
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::DEFAULT_TICKET;
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::{ClosedGate, Label, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallOutcome, InstallReport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_simulation::repository::members::claims;

use crate::cluster::{Cluster, call, product, until_free};
use crate::now;

/// The release that most machines run.
const OLD: &str = "1.0.0";
/// The release that is being rolled out.
const NEW: &str = "1.1.0";

const HOUR_S: i64 = 3_600;

/// Starts a seed with two releases, and `machines` machines in the middle of a rollout. Returns its data directory, too.
///
/// # Panics
/// If the seed does not start or publish.
pub async fn start(machines: u32) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(0).await;
    for version in [OLD, NEW] {
        let source = cluster.scratch().join(version);
        fs::create_dir(&source).expect("a new directory");
        fs::write(source.join("app"), version.repeat(10_000)).expect("there is room");
        cluster.publish(&source, version).await.expect("published");
    }
    let at = |hours: i64| now().plus_seconds(hours * HOUR_S);
    let stages = format!("10@{},50@{},100@{}", at(-7), at(-5), at(24));
    let settings = ChannelSettings {
        rollout: Some(stages.parse().expect("a schedule")),
        halt_percent: Some(SettingUpdate::To(20)),
        ..ChannelSettings::default()
    };
    let product = product();
    let channel = Channel::stable();
    let change = ChannelChange::Set(settings);
    let change = ChannelRequest { product, channel, change, dry_run: false };
    call::<Value>(cluster.seed(), ApiRequest::ChangeChannel(Box::new(change))).await.expect("the channel changes");

    let data_dir = cluster.seed.as_ref().expect("the seed runs").data_dir.clone();
    cluster.stop_seed().await;
    let opened = NodeStorage::open(&data_dir, None).expect("the seed has stopped");
    let nodes: Vec<_> = (0..machines).map(|number| node(number, now())).collect();
    opened.state.put_nodes(&nodes, &[]).expect("written");
    opened.state.put_fact("traffic", &traffic(u64::from(machines))).expect("written");
    drop(opened);
    until_free(&data_dir).await;
    cluster.start_seed_in(data_dir.clone(), |_| {}).await;
    (cluster, data_dir)
}

/// The download traffic of such a fleet: nearly all between peers.
fn traffic(installs: u64) -> LifetimeView {
    let moved = TrafficTotals { installs, bytes_needed: installs << 20, bytes_sent: 3 << 20 };
    let release = |version: &str| ReleaseTraffic { product: product(), version: version.to_owned(), moved };
    LifetimeView { releases: vec![release(OLD), release(NEW)], ..LifetimeView::new(now().plus_days(-100)) }
}

/// A machine of a few shops. The same number always gives the same machine.
fn node(number: u32, now: UtcTime) -> (PeerId, NodeRecord) {
    let site = ["berlin", "hamburg", "leipzig", "munich", "vienna"][number as usize % 5];
    let later = |hours: i64| Some(now.plus_seconds(hours * HOUR_S));
    let (tried, outcome) = match number % 100 {
        0 => (NEW, InstallOutcome::Failed),
        3 => (NEW, InstallOutcome::Began),
        _ => (OLD, InstallOutcome::Installed),
    };
    let (gate, reason, opens_at) = match number % 100 {
        1 => ("hold", "inventory week", None),
        2 if number % 300 == 2 => ("machine", "/opt has 12.0 MiB of free space, and 212.4 MiB are needed", None),
        5..=9 => ("window", "no maintenance window is open", later(4)),
        10..=57 => ("rollout", "the turn of this machine comes later", later(24)),
        _ => ("", "", None),
    };
    let is_gone = number % 200 == 4;
    let is_current = gate.is_empty() && outcome == InstallOutcome::Installed && !is_gone;
    // Many install soon after the rollout reaches them, and some much later. The last ones install when the seed runs
    // again: it corrects times in the future.
    let place = i64::from(number % 97);
    let installed_s = 5 * HOUR_S * (96_i64.pow(3) - place.pow(3)) / 96_i64.pow(3) - 60;
    let label = |text: &str| text.parse::<Label>().expect("a label");
    let followed = (product(), Channel::stable());
    let closed = ClosedGate {
        product: followed.0.clone(),
        channel: followed.1.clone(),
        gate: gate.to_owned(),
        reason: reason.to_owned(),
        opens_at,
    };
    let version = |text: &str| text.parse().expect("a version");
    let text = if outcome == InstallOutcome::Failed { "the health check failed: status 503" } else { "" };
    let last = InstallReport {
        number: 1,
        version: version(if is_current { NEW } else { tried }),
        artifact: Digest::ZERO,
        outcome,
        // A failure from before the offer would not count.
        at: if outcome == InstallOutcome::Failed { now } else { now.plus_seconds(-installed_s) },
        text: text.to_owned(),
    };
    let runs = Some(version(if is_current { NEW } else { OLD }));
    let status = NodeStatus {
        // An attempt to inject a script into the page.
        name: Some(label(&match number {
            0 => "<img src=x onerror=alert(1)>".to_owned(),
            100 => "W".repeat(64),
            _ => format!("till-{site}-{number:04}"),
        })),
        labels: [(label("site"), label(site))].into(),
        agent: Some(label("updraft/0.1.0")),
        closed: Some(closed).filter(|closed| !closed.gate.is_empty()).into_iter().collect(),
        ..NodeStatus::default()
    };
    let node = NodeRecord {
        first_seen: now.plus_days(-100),
        last_seen: if is_gone { now.plus_days(-20) } else { now },
        claims: Some(claims(DEFAULT_TICKET)),
        status,
        products: [(followed, ProductRecord { runs, last: Some(last), ..ProductRecord::default() })]
            .into_iter()
            .collect(),
        ..NodeRecord::new(now)
    };
    (PeerId::from_bytes(Digest::of(&number.to_be_bytes()).as_bytes()).expect("a valid length"), node)
}
