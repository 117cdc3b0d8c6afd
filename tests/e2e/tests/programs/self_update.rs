//! Self-update: the real program is replaced by its next version under an external launcher, which also rolls it back.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use updraft_api::fleet::{FleetProduct, FleetRequest, FleetView};
use updraft_api::messages::ApiRequest;
use updraft_api::views::{InstallState, StatusView, SubscriptionView};
use updraft_protocol::outcome::InstallOutcome;
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{ChildProcess, NodeProcess, plain, print_note, seed, until, write};
use updraft_tests::self_update::{ReleaseBinary, call, children_of, program_of, publish, stripped, until_status};

use crate::PROGRAM;

/// The exit code of a node that exits so that another version of itself can start.
const START_AGAIN: i32 = 9;

/// A seed, and a peer that follows the program that it is itself.
struct SelfUpdateFixture {
    scratch: TempDir,
    seed: NodeProcess,
    /// The program that is published.
    program: PathBuf,
    launcher: Option<ChildProcess>,
    flags: Vec<&'static str>,
}

impl SelfUpdateFixture {
    /// With 1.0.0 installed, and started by a launcher with these flags.
    fn new(probation: &str, flags: &[&'static str]) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = seed(PROGRAM, scratch.path());
        let program = stripped(PROGRAM, scratch.path());
        let mut site = Self { scratch, seed, program, launcher: None, flags: flags.to_vec() };
        let data = site.data();
        let directory = site.directory();
        let pause = site.pause();
        let healthy = format!(
            "while test -e {}; do sleep 0.05; done; test -e good && bin/updraft --data-dir {} status >/dev/null",
            pause.display(),
            data.display()
        );
        let text = format!(
            "listen = [\"/ip4/127.0.0.1/tcp/0\"]\n[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\nrestart = \"self\"\nhealth = {{ command = [\"sh\", \"-c\", \"{healthy}\"], interval = \"200ms\", timeout = \"1h\", probation = \"{probation}\" }}\n",
            directory.display()
        );
        write(&data.join("updraft.toml"), text);
        site.publish("1.0.0", ReleaseBinary::Program, &["good"]);
        // Any copy of the program installs the first release and exits for it; its supervisor restarts it.
        let ticket = site.seed.ticket(&[]);
        let status = PROGRAM.spawn(&data, ["peer", "--join", &ticket]).wait("the node that is to be replaced");
        assert_eq!(status.code(), Some(START_AGAIN), "{status}");
        site.launch();
        site.until("1.0.0", |status| has_installed(status, "1.0.0"));
        site.until_good("1.0.0");
        site
    }

    fn data(&self) -> PathBuf {
        self.scratch.path().join("peer")
    }

    fn directory(&self) -> PathBuf {
        self.scratch.path().join("apps/app")
    }

    /// While this file is there, no health check ends, and a release stays on probation.
    fn pause(&self) -> PathBuf {
        self.scratch.path().join("pause")
    }

    fn publish(&self, version: &str, binary: ReleaseBinary<'_>, files: &[&str]) {
        publish(&self.seed, &self.program, &self.scratch.path().join("tree"), version, binary, files);
    }

    fn launch(&mut self) {
        assert!(self.launcher.is_none(), "it runs already");
        let directory = self.directory();
        let directory = plain(&directory);
        let mut arguments = vec!["launch", "--dir", directory, "--program", "bin/updraft"];
        arguments.extend(&self.flags);
        arguments.extend(["--", "peer"]);
        self.launcher = Some(PROGRAM.spawn(&self.data(), arguments));
    }

    fn launcher(&self) -> &ChildProcess {
        self.launcher.as_ref().expect("the launcher runs")
    }

    /// The node, as the kernel sees it: its process, and the release that it runs.
    fn node(&self) -> Option<(u32, String)> {
        let releases = self.directory().join("releases").canonicalize().ok()?;
        children_of(self.launcher().pid()).into_iter().find_map(|pid| {
            let program = program_of(pid)?;
            let release = program.strip_prefix(&releases).ok()?.components().next()?;
            Some((pid, release.as_os_str().to_str()?.split('-').next()?.to_owned()))
        })
    }

    fn runs(&self, version: &str) -> bool {
        self.node().is_some_and(|(_, runs)| runs == version)
    }

    /// The version that `current` points at.
    fn current(&self) -> String {
        fs::read_to_string(self.directory().join("current/version")).expect("current resolves")
    }

    fn until(&self, what: &str, holds: impl Fn(&StatusView) -> bool) -> StatusView {
        until_status(&self.data(), what, holds)
    }

    /// Waits until this version is the launcher's last known good release: it has responded for a while, which may be
    /// later than its installation.
    fn until_good(&self, version: &str) {
        let good = format!(r#""good":"{version}-"#);
        until(&format!("a good start of {version}"), || {
            let record = fs::read_to_string(self.directory().join("launch.json")).unwrap_or_default();
            record.contains(&good).then_some(())
        });
    }

    /// Kills the launcher, and sees its node gone with it.
    fn kill_launcher(&mut self) {
        drop(self.launcher.take());
        // Until its last thread has ended, the next node is refused, and that counts as a failed start.
        let lock = fs::File::open(self.data().join("lock")).expect("readable");
        until("the end of the node", || lock.try_lock().ok());
        lock.unlock().expect("it is ours");
    }

    /// Waits for the seed's record of the peer's last install.
    fn until_reported(&self, version: &str, outcome: InstallOutcome) -> FleetProduct {
        until(&format!("word of {version}: {outcome}"), || {
            let fleet: FleetView =
                call(&self.seed.data_dir, &ApiRequest::Fleet(FleetRequest { limit: 10, ..FleetRequest::default() }))?;
            let product = fleet.nodes.first()?.products.first()?.clone();
            let last = product.last.as_ref()?;
            let is_told = last.version.to_string() == version && last.outcome == outcome;
            is_told.then_some(product)
        })
    }

    /// Checks that 1.0.0 runs again, and that the peer and the seed know that `bad` failed.
    fn rolled_back_from(&self, bad: &str) -> String {
        let status = self.until("the way back", |status| {
            let reason = subscription(status).reason.as_deref().unwrap_or_default();
            is_in(status, InstallState::Quarantined) && reason.contains(bad) && self.runs("1.0.0")
        });
        assert_eq!(subscription(&status).installed.as_deref(), Some("1.0.0"));
        assert_eq!(self.current(), "1.0.0");
        let told = self.until_reported(bad, InstallOutcome::Failed);
        assert_eq!(told.runs, "1.0.0".parse().ok(), "{told:?}");
        told.last.expect("it was told").text
    }
}

impl Drop for SelfUpdateFixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.launcher.as_ref().map(ChildProcess::stderr).unwrap_or_default();
            print_note(&format!("---- the launcher and its nodes\n{log}"));
        }
    }
}

fn kill(pid: u32) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
    // The process may just have ended by itself.
    let _ = kill_process(pid, Signal::KILL);
}

fn subscription(status: &StatusView) -> &SubscriptionView {
    status.subscriptions.first().expect("the peer has one subscription")
}

fn is_in(status: &StatusView, state: InstallState) -> bool {
    subscription(status).state == state
}

const GOOD: &[&str] = &["good"];

#[test]
fn a_node_is_replaced_by_the_release_that_it_installed_and_reports_to_the_seed() {
    let mut site = SelfUpdateFixture::new("500ms", &["--settle-ms", "300"]);
    let (before, runs) = site.node().expect("it runs");
    assert_eq!(runs, "1.0.0");
    let started_by = site.launcher().pid();
    write(&site.pause(), "");
    site.publish("1.1.0", ReleaseBinary::Program, GOOD);
    let status = site.until("probation", |status| is_in(status, InstallState::Probation));
    assert_eq!(subscription(&status).installed.as_deref(), Some("1.0.0"), "it has not proved itself");
    let (after, runs) = site.node().expect("it runs");
    assert_eq!(runs, "1.1.0", "who is on probation is who answers");
    assert_ne!(before, after);
    fs::remove_file(site.pause()).expect("our own file");
    site.until("1.1.0", |status| has_installed(status, "1.1.0"));
    assert_eq!(site.node(), Some((after, "1.1.0".to_owned())), "nothing is started twice");
    let told = site.until_reported("1.1.0", InstallOutcome::Installed);
    assert_eq!(told.runs, "1.1.0".parse().ok());
    assert_eq!(site.launcher().pid(), started_by);

    let mut launcher = site.launcher.take().expect("it runs");
    assert!(launcher.terminate().success(), "it ends as its node does: {}", launcher.stderr());
    assert!(program_of(after).is_none(), "the node ends with it");
}

#[test]
fn programs_that_do_not_start_are_rolled_back_and_reported_and_the_next_one_is_installed() {
    let site = SelfUpdateFixture::new("1s", &["--settle-ms", "300", "--tries", "2"]);
    let broken = [("1.1.0", "exit 3"), ("1.2.0", "exit 0")];
    for (version, script) in broken {
        site.publish(version, ReleaseBinary::Script(script), GOOD);
        let words = site.rolled_back_from(version);
        assert!(words.contains("rolled back from outside the node: the node "), "{words}");
    }
    let log = site.launcher().stderr();
    assert_eq!(log.matches("failed 2 times; rolling back to 1.0.0").count(), 2, "{log}");
    assert!(log.contains("exit status: 3"), "{log}");

    site.publish("1.4.0", ReleaseBinary::Program, GOOD);
    site.until("the release that repairs it", |status| has_installed(status, "1.4.0"));
    assert!(site.runs("1.4.0"));
    site.until_reported("1.4.0", InstallOutcome::Installed);
    // The state that the earlier releases stored is still there.
    until("all of it in the history", || {
        let history = PROGRAM.json(&site.data(), ["history", "app"]);
        let entries = history["entries"].as_array().expect("the contract says so");
        let count = |kind: &str| entries.iter().filter(|entry| entry["kind"] == kind).count();
        ((count("installed"), count("rolled_back")) == (2, 2)).then_some(())
    });
}

#[test]
fn a_version_that_runs_and_then_hangs_is_rolled_back_and_the_reason_is_reported() {
    let mut site = SelfUpdateFixture::new("500ms", &["--settle-ms", "300"]);
    // However slowly it starts, the next version does not count as good before it hangs.
    site.kill_launcher();
    site.flags = vec!["--settle-ms", "3600000", "--tries", "1", "--hung-ms", "8000"];
    site.launch();
    // The node may have been killed before it had written down the end of the probation.
    site.until("1.0.0", |status| has_installed(status, "1.0.0"));
    let real = site.scratch.path().join("tree/bin/real");
    write(&real, fs::read(&site.program).expect("readable"));
    fs::set_permissions(&real, fs::Permissions::from_mode(0o755)).expect("our own file");
    // Before the node hangs, it has to respond to its launcher, which polls ten times a second.
    let hangs = "real=$(dirname \"$(readlink -f \"$0\")\")/real\n(while kill -0 $$; do $real status && sleep 3 && kill -STOP $$ && exit; sleep 0.05; done) >/dev/null 2>&1 &\nexec $real \"$@\"";
    write(&site.pause(), "");
    site.publish("1.1.0", ReleaseBinary::Script(hangs), GOOD);
    let words = site.rolled_back_from("1.1.0");
    assert!(words.contains("did not answer on its control socket for 8 s"), "{words}");
}

#[test]
fn a_launcher_and_a_node_that_are_killed_at_any_moment_end_in_a_good_state() {
    let mut site = SelfUpdateFixture::new("2s", &["--settle-ms", "300", "--tries", "3"]);
    let arrives = |site: &SelfUpdateFixture, version: &str| {
        site.until(version, |status| has_installed(status, version));
        assert!(site.runs(version), "{:?}", site.node());
        assert_eq!(site.current(), version);
    };

    // At the switch: the node that made it may still be there.
    site.publish("1.1.0", ReleaseBinary::Program, GOOD);
    until("the switch", || (site.current() == "1.1.0").then_some(()));
    site.kill_launcher();
    site.launch();
    arrives(&site, "1.1.0");

    // Between the end of the old one and the start of the new one.
    site.publish("1.2.0", ReleaseBinary::Program, GOOD);
    until("the gap", || {
        let is_over = site.node().is_none_or(|(_, runs)| runs == "1.2.0");
        (site.current() == "1.2.0" && is_over).then_some(())
    });
    site.kill_launcher();
    site.launch();
    arrives(&site, "1.2.0");

    // In probation, first the node alone, then both.
    site.publish("1.3.0", ReleaseBinary::Program, GOOD);
    // On a busy machine it may be over before it is seen.
    let is_on_trial = |status: &StatusView| is_in(status, InstallState::Probation) || has_installed(status, "1.3.0");
    site.until("probation", is_on_trial);
    let (killed, _) = until("a node", || site.node());
    kill(killed);
    until("another node", || site.node().filter(|(pid, _)| *pid != killed));
    site.until("probation, after a kill", is_on_trial);
    site.kill_launcher();
    site.launch();
    arrives(&site, "1.3.0");

    // Between the failed starts of a bad release: they stay counted.
    site.until_good("1.3.0");
    site.publish("1.4.0", ReleaseBinary::Script("exit 3"), GOOD);
    until("a failed start", || site.launcher().stderr().contains("exit status: 3").then_some(()));
    site.kill_launcher();
    site.launch();
    site.until("the way back", |status| {
        is_in(status, InstallState::Quarantined) && subscription(status).installed.as_deref() == Some("1.3.0")
    });
    assert!(site.runs("1.3.0"));
    let failed = site.launcher().stderr().matches("updraft: the node ended (exit status: 3)").count();
    assert!(failed < 3, "counted across launchers: {failed}");
    site.publish("1.5.0", ReleaseBinary::Program, GOOD);
    arrives(&site, "1.5.0");
    until_no_leftovers(&site.directory());
}

/// An install directory of two releases that are scripts: 1.0.0 stays up, and 1.1.0 does this.
struct ScriptReleases {
    scratch: TempDir,
}

impl ScriptReleases {
    fn new(does: &str) -> Self {
        let scripts = Self { scratch: tempfile::tempdir().expect("a temporary directory") };
        for (name, does) in [("1.0.0-aa", "exec sleep 600"), ("1.1.0-bb", does)] {
            let program = scripts.root().join("releases").join(name).join("updraft");
            write(&program, format!("#!/bin/sh\n{does}\n"));
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("our own file");
        }
        scripts
    }

    fn root(&self) -> PathBuf {
        self.scratch.path().join("app")
    }

    fn point(&self, name: &str) {
        let next = self.root().join("next");
        symlink(Path::new("releases").join(name), &next).expect("writable");
        fs::rename(&next, self.root().join("current")).expect("writable");
    }

    fn until_rolled_back(&self) {
        let current = || fs::read_link(self.root().join("current")).expect("a link");
        until("the way back", || (current() == Path::new("releases/1.0.0-aa")).then_some(()));
    }

    /// The socket on which the launcher reports that the program is ready.
    fn supervisor(&self) -> PathBuf {
        self.scratch.path().join("supervisor")
    }

    fn launch(&self, ready_ms: &str) -> ChildProcess {
        let root = self.root();
        let root = plain(&root);
        let flags = ["launch", "--dir", root, "--settle-ms", "4000", "--ready-ms", ready_ms, "--tries", "2", "--", "x"];
        let environment = [("NOTIFY_SOCKET", self.supervisor().display().to_string())];
        PROGRAM.spawn_in(&environment, &self.scratch.path().join("data"), flags)
    }
}

/// The program that a launcher has started.
fn until_started(launcher: &ChildProcess) -> u32 {
    // Until the child executes that program, it runs the launcher's.
    let binary = fs::canonicalize(PROGRAM.0).expect("it exists");
    let is_another = |pid: &u32| program_of(*pid).is_some_and(|program| program != binary);
    until("the program", || children_of(launcher.pid()).into_iter().find(is_another))
}

#[test]
fn starts_are_counted_where_nothing_can_be_written_down() {
    let scripts = ScriptReleases::new("exit 1");
    scripts.point("1.0.0-aa");
    // No file takes the place of a directory.
    fs::create_dir_all(scripts.root().join("launch.json/in the way")).expect("writable");
    let launcher = scripts.launch("0");
    // Twice: before the first start, and when it has settled.
    let warnings = || launcher.stderr().matches("are counted until this launcher ends").count();
    until("a first good start", || (warnings() >= 2).then_some(()));
    scripts.point("1.1.0-bb");
    kill(until_started(&launcher));
    scripts.until_rolled_back();
}

#[test]
fn a_hanging_start_still_counts_when_a_timeout_stops_the_launcher() {
    let scripts = ScriptReleases::new("exec sleep 600");
    scripts.point("1.1.0-bb");
    write(&scripts.root().join("launch.json"), r#"{"good":"1.0.0-aa"}"#);
    for _ in 0..2 {
        let mut launcher = scripts.launch("600000");
        until_started(&launcher);
        // As systemd does at the end of TimeoutStartSec.
        launcher.terminate();
    }
    let _launcher = scripts.launch("600000");
    scripts.until_rolled_back();
}

#[test]
fn a_program_that_never_responds_is_rolled_back() {
    let scripts = ScriptReleases::new("exec sleep 600");
    let supervisor = UnixDatagram::bind(scripts.supervisor()).expect("a socket");
    scripts.point("1.1.0-bb");
    write(&scripts.root().join("launch.json"), r#"{"good":"1.0.0-aa"}"#);
    let launcher = scripts.launch("500");
    scripts.until_rolled_back();
    let log = launcher.stderr();
    assert!(log.matches("did not answer on its control socket for 0.5 s").count() >= 2, "{log}");
    supervisor.set_nonblocking(true).expect("a socket");
    assert!(supervisor.recv(&mut [0; 64]).is_err(), "the supervisor was told that it is ready");
}

#[test]
fn a_program_has_no_socket_on_which_others_could_say_that_it_is_ready() {
    let scripts = ScriptReleases::new("echo \"socket: $NOTIFY_SOCKET\" > \"$0.told\"\nexec sleep 600");
    scripts.point("1.1.0-bb");
    let _launcher = scripts.launch("600000");
    let told = scripts.root().join("releases/1.1.0-bb/updraft.told");
    let told = until("its word", || fs::read_to_string(&told).ok().filter(|told| told.ends_with('\n')));
    assert_eq!(told, "socket: \n");
}

/// Waits until the install directory holds no leftovers of switches and kills: it is cleaned after each install.
fn until_no_leftovers(directory: &Path) {
    until("a tidy directory", || {
        let mut names: Vec<String> = fs::read_dir(directory)
            .expect("readable")
            .map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        let staged = fs::read_dir(directory.join("staging")).expect("readable").count();
        (names == ["current", "launch.json", "listings", "releases", "staging"] && staged == 0).then_some(())
    });
}
