//! Tests of install gates and of channel changes. They are pure: signed metadata and times go in, decisions come out.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_engine::install::maintenance::OwnWindows;
use updraft_engine::install::plan::{Gate, GateName, InstallRequest, Plan, PlanInput, ReleaseBackoff, plan};
use updraft_engine::io::{CommandRefusal, MaintenanceSchedule, TimeWindow, ZoneOffsets};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::clock::build_date;
use updraft_engine::publish::policy::ChangeOutcome;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy};
use updraft_protocol::time::UtcTime;
use updraft_simulation::repository::{self, TestRepository};

mod approval;
mod changes;
mod gates;
mod history;
mod impact;
mod planner;
mod reports;
mod stepping_stones;

fn at(seconds: i64) -> UtcTime {
    build_date().plus_days(100).plus_seconds(seconds)
}

fn app() -> Product {
    "app".parse().expect("a name")
}

fn version(text: &str) -> Version {
    text.parse().expect("a version")
}

fn release(number: &str, min_from: Option<&str>, channels: &[&str]) -> Release {
    let (release, _) = repository::release("app", number, number.as_bytes());
    let channels = channels.iter().map(|channel| channel.parse().expect("a name")).collect();
    Release { min_from: min_from.map(version), channels, ..release }
}

/// Fails unless a change is refused in these words.
fn is_refused(result: Result<ChangeOutcome, CommandRefusal>, words: &str) {
    let refused = result.expect_err(words).to_string();
    assert!(refused.contains(words), "{refused}");
}

/// Signed metadata with these releases, and this policy for `stable`.
fn view_of(releases: Vec<Release>, policy: ChannelPolicy) -> CatalogView {
    let mut view = TestRepository::new(at(0)).view();
    view.releases = releases.into_iter().map(Arc::new).collect();
    view.releases.sort_by(|a, b| a.id.version.cmp(&b.id.version));
    view.channels.insert((app(), Channel::stable()), Arc::new(policy));
    view
}

/// The metadata of the channel tests: three versions for `stable`, the newest for `beta` only.
fn view(policy: ChannelPolicy) -> CatalogView {
    let releases = vec![
        release("1.0.0", None, &["stable"]),
        release("1.1.0", None, &["stable", "beta"]),
        release("1.2.0", None, &["stable"]),
        release("1.3.0", None, &["beta"]),
    ];
    view_of(releases, policy)
}

fn pointing_to(number: &str) -> ChannelPolicy {
    repository::offering(version(number))
}

struct TestMachine<'a> {
    installed: Option<&'a str>,
    id: &'a [u8],
    labels: Labels,
    quarantine: BTreeMap<Digest, String>,
    /// An operator has run `updraft install --now`.
    is_immediate: bool,
    windows: OwnWindows,
}

impl Default for TestMachine<'_> {
    fn default() -> Self {
        let quarantine = BTreeMap::new();
        let windows = OwnWindows::default();
        Self { installed: Some("1.0.0"), id: b"node", labels: Labels::new(), quarantine, is_immediate: false, windows }
    }
}

fn decide(view: &CatalogView, node: &TestMachine<'_>, now: UtcTime) -> Plan {
    let product = app();
    let channel = Channel::stable();
    let platform = Platform::any();
    let installed = node.installed.map(version);
    let until = Some(now.plus_days(1));
    let request = InstallRequest { version: None, is_immediate: true };
    let input = PlanInput {
        installed: installed.as_ref(),
        node_id: Some(node.id),
        quarantine: node
            .quarantine
            .iter()
            .map(|(artifact, reason)| ReleaseBackoff { artifact: *artifact, reason, until })
            .collect(),
        request: node.is_immediate.then_some(&request),
        windows: Some(&node.windows),
        ..PlanInput::new(&product, &channel, &platform, &node.labels)
    };
    plan(Some(view), &input, now)
}

fn staged(number: &str, stages: &str, start: UtcTime) -> ChannelPolicy {
    repository::offering_in_stages(version(number), stages, start)
}

fn paused(policy: ChannelPolicy) -> ChannelPolicy {
    ChannelPolicy { pause: Some(ChannelPause { since: at(0), reason: None }), ..policy }
}

fn gate(decision: &Plan, name: GateName) -> &Gate {
    decision.gates.iter().find(|gate| gate.name == name).unwrap_or_else(|| panic!("no {name:?}: {decision:#?}"))
}

fn offered(decision: &Plan) -> Option<String> {
    decision.offered.as_ref().map(|release| release.id.version.to_string())
}

/// Maintenance windows of which none is open at `at(0)`.
fn closed_maintenance() -> MaintenanceSchedule {
    let now = at(0).unix();
    let minute = now.rem_euclid(86_400) / 60;
    let time = |minute: i64| format!("{:02}:{:02}", minute / 60, minute % 60).parse().expect("a time");
    // Two hours that begin six hours from now, every day.
    let from = (minute + 360) % 1_440;
    let window = TimeWindow::open_hours("daily".parse().expect("days"), time(from), time((from + 120) % 1_440));
    MaintenanceSchedule { windows: vec![window.expect("a window")], zone: ZoneOffsets::default() }
}

/// The windows of a node of which none is open at `at(0)`, and when the next opens.
fn closed_windows() -> (OwnWindows, UtcTime) {
    let windows = closed_maintenance().of_node(b"node");
    let opens_at = windows.at(at(0)).opens_at.expect("every day");
    (windows, opens_at)
}
