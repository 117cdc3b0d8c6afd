//! Third-party clients of the seed: a TUF client that is not ours, and apps that use plain HTTP.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use updraft_tests::http::{self, TestResponse};
use updraft_tests::process::{NodeProcess, installing_peer, run_to_end, seed, spawn, until, write};

use crate::PROGRAM;

/// A seed of `app`, its HTTP address, and a directory for what is published.
struct InteropSeed {
    seed: NodeProcess,
    http: String,
    // Dropped last: the seed writes to it as long as it lives.
    scratch: tempfile::TempDir,
}

impl InteropSeed {
    fn open() -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = seed(PROGRAM, scratch.path());
        let http = seed.http();
        Self { seed, http, scratch }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Publishes a single file with this content, and returns the output of `publish`.
    fn publish(&self, version: &str, content: &[u8], more: &[&str]) -> Value {
        let file = self.path(&format!("app-{version}.bin"));
        write(&file, content);
        self.seed.publish(&file, version, more)
    }

    fn get(&self, path: &str) -> TestResponse {
        http::get(&self.http, path, &[])
    }
}

fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_else(|| panic!("no {key} in {value}"))
}

/// Content in which no two lines are alike.
fn content(salt: &str, lines: usize) -> Vec<u8> {
    (0..lines).flat_map(|line| format!("{salt} {line}\n").into_bytes()).collect()
}

// ---- a TUF client that is not ours ----------------------------------------------------------

/// Has python-tuf read a repository; `memory` is a directory for what it learns.
pub(super) fn read_with_python_tuf(url: &str, root: &Path, memory: &Path, targets: &[&str]) -> Value {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients/tuf_client.py");
    let mut command = Command::new("python3");
    command.arg(script).arg(url).arg(root).arg(memory).args(targets);
    run_to_end(&mut command, "python-tuf").succeeded().json()
}

fn python_tuf(fixture: &InteropSeed, root: &Path, targets: &[&str]) -> Value {
    read_with_python_tuf(&format!("http://{}", fixture.http), root, &fixture.path("tuf client"), targets)
}

pub(super) fn downloaded(response: &Value, target: &str) -> Vec<u8> {
    fs::read(text(&response["targets"][target], "file")).expect("downloaded")
}

#[test]
#[ignore = "needs python-tuf"]
fn python_tuf_follows_the_repository_through_two_publications() {
    let fixture = InteropSeed::open();
    let root = fixture.path("root.json");
    write(&root, fixture.get("/metadata/1.root.json").body);

    let first = content("first", 50_000);
    let published = fixture.publish("1.0.0", &first, &[]);
    let target = text(&published, "target");
    let channel = "channels/app/stable.json";
    let response = python_tuf(&fixture, &root, &[target, channel, "releases/app/9.9.9/any/nothing"]);
    assert_eq!(downloaded(&response, target), first);
    let policy: Value = serde_json::from_slice(&downloaded(&response, channel)).expect("JSON");
    assert_eq!(policy["version"], "1.0.0");
    assert!(response["targets"]["releases/app/9.9.9/any/nothing"].is_null());

    let second = content("second", 60_000);
    let published = fixture.publish("1.1.0", &second, &[]);
    let newer = text(&published, "target");
    let again = python_tuf(&fixture, &root, &[target, newer, channel]);
    assert_eq!(downloaded(&again, newer), second);
    assert_eq!(downloaded(&again, target), first, "old releases stay");
    let policy: Value = serde_json::from_slice(&downloaded(&again, channel)).expect("JSON");
    assert_eq!(policy["version"], "1.1.0");
    for role in ["timestamp", "snapshot"] {
        let before = &response["versions"][role];
        let after = &again["versions"][role];
        assert!(after.as_u64() > before.as_u64(), "{role} stood still: {before} -> {after}");
    }
    assert_eq!(again["versions"]["timestamp"], published["timestamp_version"]);
}

// ---- metrics --------------------------------------------------------------------------------

#[test]
fn health_and_metrics_are_served_by_a_seed_and_by_a_peer_configured_to() {
    let fixture = InteropSeed::open();
    fixture.publish("1.0.0", b"release", &[]);
    assert_eq!(fixture.get("/healthz").status, 200);
    let metrics = fixture.get("/metrics");
    assert!(metrics.header("content-type").is_some_and(|kind| kind.starts_with("application/openmetrics-text")));
    assert!(metrics.text().ends_with("# EOF\n"), "{}", metrics.text());

    let (plain, _) = installing_peer(PROGRAM, fixture.scratch.path(), "plain", &fixture.seed.ticket(&[]));
    assert_eq!(plain.status().http, None, "off really is off");
    let data_dir = fixture.path("mirror");
    let arguments = ["peer", "--join", &fixture.seed.ticket(&[]), "--mirror", "app", "--http", "127.0.0.1:0"];
    let mirror = NodeProcess::start(PROGRAM, &data_dir, arguments);
    mirror.until("1.0.0 at the mirror", |status| status.subscriptions[0].installed.as_deref() == Some("1.0.0"));
    let offer = http::get(&mirror.http(), "/update?product=app&version=0.9.0", &[]);
    assert_eq!(offer.status, 200, "an app on the mirror's machine asks the mirror: {}", offer.text());
    assert_eq!(http::get(&mirror.http(), text(&offer.json(), "url"), &[]).body, b"release");
    let metrics = until("metrics of the release", || {
        let metrics = http::get(&mirror.http(), "/metrics", &[]).text();
        metrics.contains("updraft_release_size_bytes{product=\"app\"").then_some(metrics)
    });
    let fleet = until("metrics of the fleet", || {
        let metrics = fixture.get("/metrics").text();
        metrics.contains("updraft_fleet_nodes{").then_some(metrics)
    });
    is_documented(&format!("{fleet}{metrics}"));
}

const ALERTS: &str = include_str!("../../../../docs/monitoring/updraft-alerts.yml");
const DASHBOARD: &str = include_str!("../../../../docs/monitoring/updraft-dashboard.json");

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_scrapes_a_seed_and_understands_the_alert_rules_and_the_dashboard() {
    let mut fixture = InteropSeed::open();
    let rules = fixture.path("alerts.yml");
    let settings = fixture.path("prometheus.yml");
    write(&rules, ALERTS);
    let scraped = json!({ "job_name": "updraft", "static_configs": [{ "targets": [fixture.http] }] });
    let every = json!({ "scrape_interval": "1s", "evaluation_interval": "1s" });
    let scraping = json!({ "global": every, "rule_files": [rules], "scrape_configs": [scraped] });
    // JSON is YAML.
    write(&settings, scraping.to_string());
    let mut command = Command::new("prometheus");
    command.arg(format!("--config.file={}", settings.display()));
    command.arg(format!("--storage.tsdb.path={}", fixture.path("prometheus").display()));
    let mut prometheus = spawn(command.arg("--web.listen-address=127.0.0.1:0"), "Prometheus");
    let server = until("the address of Prometheus", || {
        let log = prometheus.stderr();
        assert!(prometheus.ended().is_none(), "{log}");
        let (_, address) = log.split_once("\"Listening on\" address=")?;
        Some(format!("http://{}", address.split_once(char::is_whitespace)?.0))
    });
    let query = |query: &str| {
        run_to_end(Command::new("promtool").args(["query", "instant", &server, query]), &format!("the query {query}"))
    };
    until("a scrape", || query("up == 1").stdout.contains("=> 1").then_some(()));

    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).map(str::to_owned);
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("queries"));
    let queries = targets.map(|target| text(target, "expr").replace("$product", ".*").replace("$channel", ".*"));
    for expression in alerts.chain(queries) {
        query(&expression).succeeded();
    }

    let is_down = || query("ALERTS{alertname=\"UpdraftSeedDown\"}").stdout.contains("=> 1");
    until("no alert while the seed runs", || (!is_down()).then_some(()));
    fixture.seed.kill();
    until("the alert of a dead seed", || is_down().then_some(()));
}

/// `docs/metrics.md` has a row for every metric with its labels, and no other rows. `docs/monitoring` uses no others.
fn is_documented(metrics: &str) {
    const DOCS: &str = include_str!("../../../../docs/metrics.md");
    let name = |row: &'static str| row.strip_prefix("| `").and_then(|row| row.split(['`', '{']).next());
    let rows: BTreeMap<&str, &str> = DOCS.lines().filter_map(|row| Some((name(row)?, row))).collect();
    let mut served = BTreeSet::new();
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let (series, _) = line.rsplit_once(' ').expect("a name and a value");
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let name = name.strip_prefix("updraft_").expect("the prefix of all");
        let row = rows.get(name).unwrap_or_else(|| panic!("docs/metrics.md does not list {name}"));
        for label in labels.split(',').filter_map(|label| Some(label.split_once('=')?.0)) {
            let is_listed = row.contains(label) || ["product", "version"].contains(&label);
            assert!(is_listed, "docs/metrics.md does not list label {label} of {name}");
        }
        served.insert(name);
    }
    for file in [ALERTS, DASHBOARD] {
        let words = file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for name in words.filter_map(|word| word.strip_prefix("updraft_")) {
            assert!(served.contains(name), "docs/monitoring uses {name}, which is not served");
        }
    }
    // There is no rate limit, and no halted release.
    served.extend(["limit_bytes_per_second", "release_halted"]);
    assert_eq!(served, rows.into_keys().collect(), "docs/metrics.md lists what is not served");
}
