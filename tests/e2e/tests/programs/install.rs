//! Installs that pass their probation or roll back: real nodes, and real commands for activation and health checks.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use updraft_api::views::{GateVerdict, GateView, InstallState, StatusView, SubscriptionView};
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{NodeProcess, TestProgram, plain, script, seed, until, write};

use crate::{BLOCKED_BY_POLICY, ERROR, NOTHING_TO_DO, OK, PROGRAM, ROLLED_BACK, VERIFICATION_FAILED};

mod diagnosis;
mod operator;

/// A seed, and a directory for a peer that installs `app`.
struct InstallFixture {
    scratch: TempDir,
    seed: NodeProcess,
    ticket: String,
}

impl InstallFixture {
    fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = seed(PROGRAM, scratch.path());
        let ticket = seed.ticket(&[]);
        Self { scratch, seed, ticket }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn install_dir(&self) -> PathBuf {
        self.path("apps").join("app")
    }

    /// Starts a peer whose subscription has these settings beside product and directory.
    fn peer(&self, program: TestProgram, general: &str, keys: &str) -> NodeProcess {
        let directory = self.install_dir();
        let text = format!(
            "{general}\n[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\n{keys}\n",
            directory.display()
        );
        write(&self.path("peer/updraft.toml"), text);
        NodeProcess::start(program, &self.path("peer"), ["peer", "--join", &self.ticket])
    }

    /// Publishes a tree of these files, and one that names the version.
    fn publish(&self, version: &str, files: &[(&str, &str)]) {
        let tree = self.path(&format!("tree-{version}"));
        write(&tree.join("version"), version);
        for (name, content) in files {
            write(&tree.join(name), content);
        }
        self.seed.publish(&tree, version, &[]);
    }

    /// Waits for a status of the peer, and ends each halt of 1.1.0 meanwhile: a failure on the only machine halts it.
    fn resume_until(&self, peer: &NodeProcess, what: &str, is_done: impl Fn(&StatusView) -> bool) {
        peer.until(what, |status| {
            if gate(status, "halt").is_some() {
                self.seed.run(["channel", "resume", "app", "1.1.0"]);
            }
            is_done(status)
        });
    }

    /// The version that runs.
    fn running_version(&self) -> String {
        fs::read_to_string(self.install_dir().join("current/version")).expect("current resolves")
    }

    /// The starts that the activation command has logged.
    fn starts(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("starts")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// While this file is there, no health check ends, and a release stays on probation.
    fn pause(&self) -> PathBuf {
        self.path("pause")
    }

    /// A health check that can be paused. It leaves the release's directory: what a process uses is not unpacked again.
    fn health(&self) -> String {
        let script = format!(
            "cd /; while test -e {}; do sleep 0.05; done; test -e $UPDRAFT_DIRECTORY/current/good",
            self.pause().display()
        );
        format!(
            r#"health = {{ command = ["sh", "-c", "{script}"], interval = "100ms", timeout = "1h", probation = "100ms" }}"#
        )
    }

    /// An activation command that logs what it is called with.
    fn activation(&self) -> String {
        let log = self.path("starts");
        format!(
            r#"activate = ["sh", "-c", "echo $UPDRAFT_PRODUCT ${{UPDRAFT_PREVIOUS_VERSION:-none}} $UPDRAFT_VERSION $(cat version) >> {}"]"#,
            log.display()
        )
    }
}

const GOOD: &[(&str, &str)] = &[("good", "yes")];
const BAD: &[(&str, &str)] = &[];

fn subscription(status: &StatusView) -> &SubscriptionView {
    status.subscriptions.first().expect("the peer has one subscription")
}

fn is_in(status: &StatusView, state: InstallState) -> bool {
    subscription(status).state == state
}

fn is_rolled_back(status: &StatusView, version: &str) -> bool {
    is_in(status, InstallState::Quarantined) && subscription(status).installed.as_deref() == Some(version)
}

fn gate<'a>(status: &'a StatusView, name: &str) -> Option<&'a GateView> {
    subscription(status).gates.iter().flatten().find(|gate| gate.gate == name && gate.verdict != GateVerdict::Open)
}

fn kinds(node: &NodeProcess) -> Vec<String> {
    let history = node.json(["history", "app"]);
    let entries = history["entries"].as_array().expect("the contract says so");
    entries.iter().rev().map(|entry| entry["kind"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn a_release_that_fails_its_health_check_is_rolled_back() {
    let site = InstallFixture::new();
    let health = r#"health = { command = ["sh", "-c", "test -e good || { echo all is lost; exit 9; }"], interval = "100ms", probation = "1s" }"#;
    let peer = site.peer(PROGRAM, "", &format!("{}\n{health}", site.activation()));
    site.publish("1.0.0", GOOD);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    site.publish("1.1.0", BAD);
    let status = peer.until("the way back", |status| is_rolled_back(status, "1.0.0"));
    assert_eq!(site.running_version(), "1.0.0");
    assert_eq!(site.starts(), ["app none 1.0.0 1.0.0", "app 1.0.0 1.1.0 1.1.0", "app 1.1.0 1.0.0 1.0.0"]);
    let reason = &gate(&status, "quarantine").expect("the gate is closed").reason;
    assert!(reason.contains("not healthy within 1 s") && reason.contains("status 9"), "{reason}");
    // The last line of the journal is written after the node's status changes.
    let way_back = ["install_failed".to_owned(), "rolled_back".to_owned()];
    until("the end in the history", || kinds(&peer).ends_with(&way_back).then_some(()));
    let events = peer.run(["events", "--json"]).succeeded().stdout;
    assert!(events.contains("all is lost"), "what the check said is in the events: {events}");

    peer.until("the halt", |status| gate(status, "halt").is_some());
    peer.run(["install", "app"]).failed(BLOCKED_BY_POLICY, "halted");
    site.resume_until(&peer, "the end of the halt", |status| gate(status, "halt").is_none());
    peer.run(["install", "app"]).failed(ROLLED_BACK, "rolled back from 1.1.0 to 1.0.0");
    assert_eq!(site.running_version(), "1.0.0");
    site.publish("1.2.0", GOOD);
    peer.until("the release that repairs it", |status| has_installed(status, "1.2.0"));
    assert_eq!(site.running_version(), "1.2.0");
}

#[test]
fn a_success_is_not_reported_before_probation_ended_and_a_node_killed_in_it_goes_on_or_gives_up() {
    let site = InstallFixture::new();
    let mut peer = site.peer(PROGRAM, "", &format!("{}\nmax_attempts = 2\n{}", site.activation(), site.health()));
    site.publish("1.0.0", GOOD);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));

    write(&site.pause(), "");
    site.publish("1.1.0", GOOD);
    let status = peer.until("probation", |status| is_in(status, InstallState::Probation));
    assert_eq!(subscription(&status).installed.as_deref(), Some("1.0.0"), "it has not proved itself");
    assert_eq!(site.running_version(), "1.1.0");
    peer.kill();
    fs::remove_file(site.pause()).expect("our own file");
    peer.restart();
    peer.until("1.1.0 after a kill in its probation", |status| has_installed(status, "1.1.0"));
    assert_eq!(site.starts().iter().filter(|line| line.starts_with("app 1.0.0 1.1.0")).count(), 2);

    write(&site.pause(), "");
    site.publish("1.2.0", GOOD);
    for _ in 0..2 {
        peer.until("probation", |status| is_in(status, InstallState::Probation));
        peer.kill();
        peer.restart();
    }
    let status = peer.until("the way back", |status| is_rolled_back(status, "1.1.0"));
    assert_eq!(site.running_version(), "1.1.0");
    let reason = &gate(&status, "quarantine").expect("the gate is closed").reason;
    assert!(reason.contains("started 2 times"), "{reason}");
}

/// Leaves `server` running and notes its process id, which is all that the health check knows of it.
const SERVER: &str = r#"activate = ["sh", "-c", "./server >/dev/null 2>&1 </dev/null & echo $! > $UPDRAFT_DIRECTORY.pid"]
health = { command = ["sh", "-c", "kill -0 $(cat $UPDRAFT_DIRECTORY.pid)"], interval = "200ms", probation = "1s" }"#;

fn publish_server(site: &InstallFixture, version: &str, does: &str) {
    let tree = site.path(&format!("tree-{version}"));
    script(&tree.join("server"), does);
    site.publish(version, &[]);
}

#[test]
#[ignore = "needs root, for a PID namespace"]
fn the_first_process_of_a_container_leaves_no_zombie_that_looks_alive() {
    let site = InstallFixture::new();
    let start = format!("exec unshare --pid --fork --mount-proc --kill-child -- {} \"$@\"", PROGRAM.0);
    script(&site.path("contained"), &start);
    let program = plain(&site.path("contained")).to_owned();
    let peer = site.peer(TestProgram(Box::leak(program.into_boxed_str())), "", SERVER);
    publish_server(&site, "1.0.0", "exec sleep 600");
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    publish_server(&site, "1.1.0", "exit 1");
    peer.until("the way back", |status| is_rolled_back(status, "1.0.0"));
}

#[test]
fn a_program_that_ended_is_reported_and_started_again_with_the_node() {
    let site = InstallFixture::new();
    let mut peer = site.peer(PROGRAM, "", SERVER);
    publish_server(&site, "1.0.0", "exec sleep 600");
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    // The file is empty for a moment while it is replaced.
    let pid = || {
        let text = fs::read_to_string(site.path("apps/app.pid")).expect("it was started");
        text.trim().parse().ok().and_then(rustix::process::Pid::from_raw)
    };
    let first = pid().expect("a pid");
    rustix::process::kill_process(first, rustix::process::Signal::KILL).expect("it runs");
    peer.until("word of its end", |status| {
        subscription(status).reason.as_ref().is_some_and(|reason| reason.contains("has ended"))
    });
    peer.terminate();
    peer.restart();
    let second = until("another start", || pid().filter(|pid| *pid != first));
    rustix::process::kill_process(second, rustix::process::Signal::KILL).expect("it runs");
}

/// An HTTP server that is as healthy as what `current` says.
fn health_server(current: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/health", listener.local_addr().expect("bound"));
    // The thread ends with the process.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            let mut request = [0; 1024];
            // Respond to any request, complete or not.
            let _ = stream.read(&mut request);
            let status = if current.join("good").exists() { "200 OK" } else { "500 Oh no" };
            let _ = stream.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes());
        }
    });
    url
}

#[test]
fn a_first_install_that_fails_stays_and_its_activation_output_is_reported() {
    let site = InstallFixture::new();
    let url = health_server(site.install_dir().join("current"));
    let keys = format!(
        "activate = [\"sh\", \"start\"]\nhealth = {{ http = \"{url}\", interval = \"100ms\", probation = \"500ms\" }}"
    );
    let peer = site.peer(PROGRAM, "", &keys);
    site.publish("1.0.0", &[("start", "exit 0")]);
    let status = peer.until("the end of the first try", |status| is_in(status, InstallState::Quarantined));
    assert_eq!(subscription(&status).installed, None, "it never worked");
    assert_eq!(site.running_version(), "1.0.0", "current does not dangle");
    assert!(gate(&status, "quarantine").expect("closed").reason.contains("answered 500"));
    peer.run(["install", "app"]).failed(ERROR, "no release to roll back to");

    site.publish("1.1.0", &[("start", "exit 0"), ("good", "yes")]);
    peer.until("1.1.0", |status| has_installed(status, "1.1.0"));
    site.publish("1.2.0", &[("start", "echo no room; exit 3"), ("good", "yes")]);
    let status = peer.until("the way back", |status| is_rolled_back(status, "1.1.0"));
    assert!(gate(&status, "quarantine").expect("closed").reason.contains("ended with status 3"));
    assert_eq!(site.running_version(), "1.1.0");
    let events = peer.run(["events", "--json"]).succeeded().stdout;
    assert!(
        events.contains("the activation of 1.2.0 said: no room"),
        "what the starter said is in the events: {events}"
    );
}

/// The program with a `systemctl` of our own before the machine's.
fn with_systemctl(site: &InstallFixture) -> TestProgram {
    let bin = site.path("bin");
    let script = format!(
        "#!/bin/sh\necho \"$@\" >> {log}\ncase \"$1\" in\nrestart) if test -e {refuses}; then echo Failed to restart app.service: Access denied >&2; exit 4; fi;;\nshow) if test -e {refuses}; then echo LoadState=not-found; else echo LoadState=loaded; fi; if test -e good; then echo ActiveState=active; else echo ActiveState=failed; fi; if test -e crashes; then echo NRestarts=2; else echo NRestarts=0; fi;;\nesac\n",
        log = site.path("starts").display(),
        refuses = site.path("refuses").display()
    );
    write(&bin.join("systemctl"), script);
    let start = format!("#!/bin/sh\nexport PATH={}:$PATH\nexec {} \"$@\"\n", bin.display(), PROGRAM.0);
    write(&bin.join("updraft"), start);
    for name in ["systemctl", "updraft"] {
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).expect("our own file");
    }
    let path = plain(&bin.join("updraft")).to_owned();
    TestProgram(Box::leak(path.into_boxed_str()))
}

#[test]
fn a_unit_that_this_node_may_not_restart_is_no_fault_of_the_release() {
    let site = InstallFixture::new();
    let program = with_systemctl(&site);
    let keys = "restart = \"app\"\nhealth = { unit = \"app\", interval = \"100ms\", probation = \"500ms\" }";
    let peer = site.peer(program, "", keys);
    site.publish("1.0.0", GOOD);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    write(&site.path("refuses"), "");
    site.publish("1.1.0", GOOD);
    let is_refused = |status: &StatusView| {
        let reason = subscription(status).reason.as_deref().unwrap_or_default();
        has_installed(status, "1.0.0") && reason.contains("Access denied") && reason.contains("the next try is at")
    };
    let status = peer.until("a word about what is to be done", is_refused);
    assert!(gate(&status, "quarantine").is_none(), "{status:#?}");
    assert_eq!(site.running_version(), "1.0.0", "what runs is what current points at");
    peer.run(["install", "app"]).failed(BLOCKED_BY_POLICY, "may restart it");
    let doctor = |node: &NodeProcess| node.run(["doctor"]).stdout;
    assert!(doctor(&peer).contains("app.service is not-found"), "{}", doctor(&peer));
    assert!(!kinds(&peer).iter().any(|kind| kind == "install_failed" || kind == "rolled_back"), "{:?}", kinds(&peer));

    fs::remove_file(site.path("refuses")).expect("it was there");
    peer.run(["install", "app"]).succeeded();
    assert_eq!(site.running_version(), "1.1.0");

    site.publish("1.2.0", &[("good", "yes"), ("crashes", "yes")]);
    let status = peer.until("the way back", |status| is_rolled_back(status, "1.1.0"));
    let reason = &gate(&status, "quarantine").expect("closed").reason;
    assert!(reason.contains("app.service crashed"), "active is not enough: {reason}");
    assert!(doctor(&peer).contains("app.service is there"), "{}", doctor(&peer));
}

/// A small file system that ends with the value.
struct SmallMount(PathBuf);

impl SmallMount {
    fn mount(path: &Path, options: &str) -> Self {
        fs::create_dir_all(path).expect("writable");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(path).output().expect("util-linux");
        assert!(mounted.status.success(), "nothing can be mounted: {mounted:?}");
        Self(path.to_owned())
    }

    fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        // It is busy while the node writes there.
        until(&options, || {
            let mount = Command::new("mount").args(["-o", &options]).arg(&self.0).output();
            mount.expect("it was mounted by this").status.success().then_some(())
        });
    }
}

impl Drop for SmallMount {
    fn drop(&mut self) {
        // Unmount lazily: a node may still use the file system.
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

#[test]
#[ignore = "needs root, to mount"]
fn a_full_and_a_read_only_disk_are_a_closed_gate_that_opens_by_itself() {
    let site = InstallFixture::new();
    let small = SmallMount::mount(&site.path("apps"), "size=4m,nr_inodes=1000");
    let peer = site.peer(PROGRAM, "", "");
    site.publish("1.0.0", GOOD);
    let status = peer.until("the gate", |status| gate(status, "machine").is_some());
    let closed = gate(&status, "machine").expect("closed");
    assert!(closed.reason.contains("of free space"), "{}", closed.reason);
    assert!(closed.opens_at.is_some(), "it says when it is looked at again");
    assert_eq!(subscription(&status).state, InstallState::Idle);
    let staged = || fs::read_dir(site.install_dir().join("staging")).map_or(0, Iterator::count);
    until("an empty staging", || (staged() == 0).then_some(()));
    until("the seed's word that somebody must do something", || {
        let product = &site.seed.json(["fleet"])["nodes"][0]["products"][0];
        let is_whole = product["reason"].as_str()?.contains("are needed");
        (product["state"] == "blocked" && product["opened_by"] == "machine" && is_whole).then_some(())
    });
    small.remount("size=64m");
    peer.run(["install", "app"]);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));

    small.remount("ro");
    site.publish("1.1.0", GOOD);
    let status = peer.until("the gate", |status| gate(status, "machine").is_some());
    assert!(gate(&status, "machine").expect("closed").reason.contains("ead-only"), "{status:#?}");
    assert_eq!(site.running_version(), "1.0.0");
    small.remount("rw");
    until("1.1.0", || {
        // An operator who has freed space does not wait.
        peer.run(["install", "app"]);
        has_installed(&peer.status(), "1.1.0").then_some(())
    });
    assert_eq!(kinds(&peer).iter().filter(|kind| *kind == "install_failed").count(), 0, "no release was at fault");

    small.remount("ro");
    let back = ["rollback", "app", "--yes"];
    let mut rollback = PROGRAM.spawn(&site.path("peer"), back);
    until("what it waits for", || rollback.stderr().contains("ead-only").then_some(()));
    assert_eq!(site.running_version(), "1.1.0");
    small.remount("rw");
    assert!(rollback.wait("the way back").success(), "{}", rollback.stderr());
    assert_eq!(site.running_version(), "1.0.0");
}

#[test]
fn what_is_gone_from_the_disk_is_restored_with_what_the_program_wrote() {
    let site = InstallFixture::new();
    let mut peer = site.peer(PROGRAM, "", &format!("{}\nshared = [\"data/\"]", site.activation()));
    site.publish("1.0.0", &[("bin/app", "program"), ("data/first", "shipped")]);
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    let current = site.install_dir().join("current");
    let read = |path: &str| fs::read_to_string(current.join(path)).ok();
    write(&current.join("notes"), "mine");
    write(&current.join("data/second"), "written");
    fs::remove_file(current.join("bin/app")).expect("ours");
    // The node also checks by itself, and may have restored the release before the request.
    let restored = peer.run(["install", "app"]);
    assert!(matches!(restored.code, Some(OK | NOTHING_TO_DO)), "{restored:#?}");
    assert_eq!(read("bin/app").as_deref(), Some("program"));
    assert_eq!((read("notes").as_deref(), read("data/second").as_deref()), (Some("mine"), Some("written")));
    let is_warned = |status: &StatusView| status.warnings.iter().any(|warning| warning.contains("notes"));
    peer.until("a warning of what an update leaves behind", is_warned);

    // A container that was made anew: only the data directory is on a volume, and the artifact is gone, too.
    peer.terminate();
    fs::remove_dir_all(site.install_dir()).expect("ours");
    fs::remove_dir_all(site.path("peer/artifacts")).expect("ours");
    let peer = site.peer(PROGRAM, "", &site.activation());
    until("the whole release", || read("bin/app"));
    peer.until("its commit", |status| has_installed(status, "1.0.0"));
    peer.run(["verify", "app"]).succeeded();
    fs::write(current.join("bin/app"), "PROGRAM").expect("ours");
    peer.run(["verify", "app"]).failed(VERIFICATION_FAILED, "");
    let is_named = |status: &StatusView| status.warnings.iter().any(|warning| warning.contains("changed bin/app"));
    peer.until("a warning of what somebody changed", is_named);
    assert_eq!(read("bin/app").as_deref(), Some("PROGRAM"), "it is his");
}
