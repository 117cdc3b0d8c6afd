//! Releases that a real systemd starts: units that are restarted by its own jobs, units that crash, and a
//! node that is in the unit which it restarts.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use updraft_api::views::{InstallState, StatusView, SubscriptionView};
use updraft_tests::cluster::has_installed;
use updraft_tests::machine::SystemdMachine;
use updraft_tests::process::{NodeProcess, print_note, script, seed, until, write};
use updraft_tests::self_update::{self, ReleaseBinary, program_of, stripped, until_status};

use crate::PROGRAM;

mod documented;

/// The service that is installed in most of these tests.
const APP: &str = "app.service";
/// The node, where it runs as a unit.
const NODE: &str = "node.service";
/// A service that stays up.
const STAYS: &str = "exec sleep 600";

/// A seed on this machine, and what a peer on the other one needs.
struct SystemdFixture {
    scratch: TempDir,
    seed: NodeProcess,
    ticket: String,
}

impl SystemdFixture {
    fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = seed(PROGRAM, scratch.path());
        let ticket = seed.ticket(&[]);
        Self { scratch, seed, ticket }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn data(&self) -> PathBuf {
        self.path("peer")
    }

    fn directory(&self) -> PathBuf {
        self.path("apps").join("app")
    }

    /// A machine with the node as a unit, and these units.
    fn boot(&self, keys: &str, start: &str, units: &[(&str, String)]) -> SystemdMachine {
        let text = format!(
            "ticket = \"{}\"\nlisten = [\"/ip4/127.0.0.1/tcp/0\"]\n[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\n{keys}\n",
            self.ticket,
            self.directory().display()
        );
        write(&self.data().join("updraft.toml"), text);
        let start_path = self.path("start");
        script(&start_path, start);
        let node = format!(
            "[Service]\nType=notify\nExecStart={}\nEnvironment=HOME={data} UPDRAFT_DATA_DIR={data}\nRestart=on-failure\nRestartSec=100ms\nTimeoutStopSec=20s\nStandardOutput=append:{log}\nStandardError=append:{log}\n",
            start_path.display(),
            data = self.data().display(),
            log = self.path("log").display()
        );
        let mut all = vec![(NODE, node)];
        all.extend(units.iter().cloned());
        let machine = SystemdMachine::boot(&self.path("machine"), &all).expect("a host that can boot systemd");
        machine.systemctl(["start", NODE]).succeeded();
        machine
    }

    /// A unit of the product, with these lines in `[Service]`.
    fn app(&self, lines: &str) -> (&'static str, String) {
        let service = self.directory().join("current/service");
        let log = self.path("starts");
        let output = format!("StandardOutput=append:{}\nStandardError=inherit", log.display());
        (APP, format!("[Service]\nExecStart={}\n{output}\n{lines}\n", service.display()))
    }

    /// Publishes a service that logs its version and then runs `does`.
    fn publish(&self, version: &str, does: &str) {
        let tree = self.path("tree");
        script(&tree.join("service"), &format!("echo {version}\n{does}"));
        self.seed.publish(&tree, version, &[]);
    }

    /// The versions that were started, in order, each once for a row of starts.
    fn started(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("starts")).unwrap_or_default();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.dedup();
        lines
    }

    /// Waits until [`SystemdFixture::started`] returns these versions: systemd calls a service active before it has
    /// logged its version.
    fn until_started(&self, versions: &[&str]) {
        until(&format!("the starts of {versions:?}"), || (self.started() == versions).then_some(()));
    }

    fn until(&self, what: &str, holds: impl Fn(&StatusView) -> bool) -> StatusView {
        until_status(&self.data(), what, holds)
    }

    fn until_installed(&self, version: &str) {
        self.until(version, |status| has_installed(status, version));
    }

    /// Waits for the rollback from `bad` to `good`, and returns its reason.
    fn until_rolled_back(&self, good: &str, bad: &str) -> String {
        let status = self.until("the way back", |status| {
            let reason = subscription(status).reason.as_deref().unwrap_or_default();
            is_in(status, InstallState::Quarantined) && reason.contains(bad)
        });
        assert_eq!(subscription(&status).installed.as_deref(), Some(good));
        subscription(&status).reason.clone().expect("it says why")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

impl Drop for SystemdFixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_note(&format!("---- the node\n{}---- started: {:?}", self.log(), self.started()));
        }
    }
}

fn subscription(status: &StatusView) -> &SubscriptionView {
    status.subscriptions.first().expect("the peer has one subscription")
}

fn is_in(status: &StatusView, state: InstallState) -> bool {
    subscription(status).state == state
}

/// The command that runs the program directly.
fn plain() -> String {
    format!("exec {} peer", PROGRAM.0)
}

const ACTIVATION: &str =
    "restart = \"app\"\nhealth = { unit = \"app\", interval = \"200ms\", probation = \"1500ms\", timeout = \"60s\" }";

#[test]
#[ignore = "needs root and systemd"]
fn a_unit_is_restarted_by_a_job_of_systemd_and_proves_itself_by_staying_active() {
    let site = SystemdFixture::new();
    let machine = site.boot(ACTIVATION, &plain(), &[site.app("Restart=on-failure")]);
    site.publish("1.0.0", STAYS);
    site.until_installed("1.0.0");
    let first = machine.property(APP, "InvocationID");
    // A crash of long ago is not held against the next release.
    machine.systemctl(["kill", "--signal=KILL", APP]).succeeded();
    machine.until(APP, "NRestarts", "1");
    site.publish("1.1.0", STAYS);
    site.until_installed("1.1.0");
    site.until_started(&["1.0.0", "1.1.0"]);
    assert_ne!(machine.property(APP, "InvocationID"), first);
    assert_eq!(machine.property(APP, "ActiveState"), "active");
    let node = machine.property(NODE, "NRestarts");
    assert_eq!(node, "0", "the node has nothing to do with it");
}

#[test]
#[ignore = "needs root and systemd"]
fn a_unit_that_systemd_has_given_up_starts_again_with_the_release_before() {
    let site = SystemdFixture::new();
    let unit = site.app("Restart=always\nRestartSec=20ms\n[Unit]\nStartLimitBurst=2\nStartLimitIntervalSec=600s");
    let keys =
        "restart = \"app\"\nhealth = { unit = \"app\", interval = \"1s\", probation = \"6s\", timeout = \"60s\" }";
    let machine = site.boot(keys, &plain(), &[unit]);
    site.publish("1.0.0", STAYS);
    site.until_installed("1.0.0");
    site.publish("1.1.0", "exit 1");
    let reason = site.until_rolled_back("1.0.0", "1.1.0");
    // The first check sees the unit ended, restarted or given up, depending on when systemd acts.
    let faults = ["ended with status 1", "crashed", "is "];
    assert!(faults.iter().any(|fault| reason.contains(&format!("{APP} {fault}"))), "{reason}");
    machine.until(APP, "ActiveState", "active");
    assert_eq!(machine.property(APP, "NRestarts"), "0", "it was started anew");
    site.until_started(&["1.0.0", "1.1.0", "1.0.0"]);
    site.publish("1.2.0", STAYS);
    site.until_installed("1.2.0");
}

#[test]
#[ignore = "needs root and systemd"]
fn a_node_in_the_unit_that_it_restarts_comes_back_as_the_next_one() {
    let site = SystemdFixture::new();
    let program = stripped(PROGRAM, site.scratch.path());
    let publish = |version: &str, own: ReleaseBinary<'_>| {
        self_update::publish(&site.seed, &program, &site.path("tree"), version, own, &[]);
    };
    // The packaged program installs the first release, and launches it from then on.
    let directory = site.directory();
    let start = format!(
        "cd /\nif [ -x {dir}/current/bin/updraft ]; then\n  exec {program} launch --dir {dir} --program bin/updraft --settle-ms 300 --tries 2 -- peer\nfi\nexec {program} peer",
        dir = directory.display(),
        program = PROGRAM.0
    );
    let keys = "restart = \"node\"\nmax_attempts = 1\nhealth = { unit = \"node\", interval = \"200ms\", probation = \"1500ms\", timeout = \"60s\" }";
    let machine = site.boot(keys, &start, &[]);
    // A set, because a child that the node starts for a health check has the node's program at first.
    let runs = || -> Vec<String> {
        let all = machine.processes(NODE).into_iter().filter_map(program_of);
        let inside = all.filter_map(|path| Some(path.strip_prefix(directory.join("releases")).ok()?.to_owned()));
        let versions = inside.map(|path| path.display().to_string().split('-').next().unwrap_or_default().to_owned());
        versions.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    };
    publish("1.0.0", ReleaseBinary::Program);
    site.until_installed("1.0.0");
    assert_eq!(runs(), ["1.0.0"]);
    let before = machine.property(NODE, "InvocationID");
    publish("1.1.0", ReleaseBinary::Program);
    site.until_installed("1.1.0");
    assert_eq!(runs(), ["1.1.0"]);
    assert_ne!(machine.property(NODE, "InvocationID"), before, "systemd started it");
    assert_eq!(machine.property(NODE, "NRestarts"), "0", "by a job, not because it failed");

    // The launcher rolls back only to a release that has responded for a while.
    until("a good start of 1.1.0", || {
        let record = fs::read_to_string(directory.join("launch.json")).unwrap_or_default();
        record.contains(r#""good":"1.1.0-"#).then_some(())
    });
    publish("1.2.0", ReleaseBinary::Script("exit 3"));
    let reason = site.until_rolled_back("1.1.0", "1.2.0");
    assert!(reason.contains("rolled back from outside the node"), "{reason}");
    machine.until(NODE, "ActiveState", "active");
    assert_eq!(runs(), ["1.1.0"]);
    publish("1.3.0", ReleaseBinary::Program);
    site.until_installed("1.3.0");
    assert_eq!(runs(), ["1.3.0"]);
}

#[test]
#[ignore = "needs root and systemd"]
fn a_node_that_is_stopped_in_the_middle_of_an_activation_goes_on_with_it() {
    let site = SystemdFixture::new();
    let gate = site.path("gate");
    // Each start waits for its gate.
    let wait = format!("ExecStartPre=/bin/sh -c 'while ! test -e {}; do sleep 0.05; done'", gate.display());
    let machine = site.boot(ACTIVATION, &plain(), &[site.app(&wait)]);
    write(&gate, "open");
    site.publish("1.0.0", STAYS);
    site.until_installed("1.0.0");

    fs::remove_file(&gate).expect("our own file");
    site.publish("1.1.0", STAYS);
    machine.until(APP, "ActiveState", "activating");
    site.until("the start", |status| is_in(status, InstallState::Switched));
    machine.systemctl(["stop", NODE]).succeeded();
    assert_eq!(machine.property(NODE, "Result"), "success", "it stopped in good order");
    assert!(machine.processes(NODE).is_empty(), "nothing of it is left");
    machine.systemctl(["start", NODE]).succeeded();
    site.until("the start, once more", |status| is_in(status, InstallState::Switched));
    write(&gate, "open");
    site.until_installed("1.1.0");
    let history = PROGRAM.json(&site.data(), ["history", "app"]);
    let entries = history["entries"].as_array().expect("the contract says so");
    let blames = |entry: &&serde_json::Value| entry["kind"] == "install_failed" || entry["kind"] == "rolled_back";
    assert_eq!(entries.iter().find(blames), None, "it was not the release's fault");
}
