//! A peer that is about to install, repeatable at will: its directories are saved as templates and restored, and what a
//! crash leaves of them is inspected.
//!
//! The peer is offline from then on: it has the artifact and the signed metadata, as a machine does whose
//! cable was pulled. So a crash costs the start of one process and no more.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use updraft_api::client::{ApiClient, ResponseStream};
use updraft_api::gc::GcView;
use updraft_api::messages::ApiRequest;
use updraft_api::views::StatusView;

use super::fault::DiskFault;
use super::saves::{AppData, RELEASED};
use super::scenario::{CrashScenario, LOOPING, MAX_ATTEMPTS, UNHEALTHY, VERSIONS};
use super::{CrashStep, FAULT, FAULT_AT, FAULT_IN, KILL_AT, KILL_ON_TOUCH, RECORD, SIGNED, STATE, WATCH};
use crate::cluster::tree;
use crate::process::{DEADLINE, TestProgram, run_to_end, seed, write};

mod findings;

use findings::installed;

/// Names the file to which the activation script appends the version of each start.
pub const STARTS: &str = "CRASH_STARTS";

/// The install directory, relative to the directory of a peer.
const INSTALLED: &str = "apps/app";

/// Interval between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// The point at which a node is killed.
#[derive(Debug, Clone, Copy)]
pub enum KillPoint {
    /// Once it took so many steps.
    AtStep(u64),
    /// So long after it was started, whatever it does.
    After(Duration),
    /// Once it has done what it was about to do.
    WhenDone,
}

/// Optional instrumentation of a node's run.
#[derive(Debug, Clone, Default)]
pub struct RunOptions {
    /// Write every step to this file.
    pub record: Option<PathBuf>,
    /// Inject this fault into this directory at this step.
    pub fault: Option<(u64, DiskFault, PathBuf)>,
}

/// The outcome of one run of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunOutcome {
    /// The node was killed before it was done.
    Killed,
    /// The node finished its work, and was then killed.
    Done,
}

/// A running peer. Killed when dropped.
#[derive(Debug)]
pub(super) struct CrashProcess {
    child: Child,
    log: PathBuf,
}

impl CrashProcess {
    /// The peer's log.
    pub(super) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Whether the peer was killed.
    ///
    /// # Panics
    /// If it ended by itself.
    fn is_dead(&mut self) -> bool {
        let Some(status) = self.child.try_wait().expect("a child of this process") else { return false };
        assert_eq!(status.signal(), Some(9), "the node ended by itself ({status}): {}", self.log());
        true
    }

    /// # Panics
    /// If it ended.
    pub(super) fn require_alive(&mut self) {
        assert!(!self.is_dead(), "the node was killed: {}", self.log());
    }

    /// SIGKILL, unless it died in this very moment.
    pub(super) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for CrashProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The state that a crash left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashFindings {
    /// The journal's state, or `none`.
    pub journal: String,
    /// The journal's attempt, with its direction, and the number of recorded starts of its release.
    pub attempts: (String, u32),
    /// The version that `current` leads to.
    pub current: Option<String>,
    /// The version that was left for good: its artifact is quarantined.
    pub quarantined: Option<String>,
    /// Versions that are held.
    pub held: Vec<String>,
    /// Violated invariants.
    pub violations: Vec<String>,
}

/// The directories of one peer.
#[derive(Debug)]
pub struct CrashRig {
    program: TestProgram,
    pub(super) home: PathBuf,
    templates: PathBuf,
    ticket: String,
    /// The paths that releases share.
    shared: &'static [&'static str],
    pub(super) saves: AppData,
    trees: BTreeMap<String, BTreeMap<PathBuf, String>>,
    /// Number of restores. A script that a crash left running may still write its line, which must not go into the next
    /// run's file.
    restores: AtomicU64,
}

/// Makes a small release that holds every kind of entry.
fn sources(root: &Path, version: &str) {
    // The script kills the node and nothing else: a process that became its parent meanwhile is left alone.
    let ending = if version == LOOPING {
        "case $(readlink /proc/$PPID/exe) in */crash-node) kill -9 $PPID;; esac\n"
    } else {
        ""
    };
    write(&root.join("start"), format!("echo $UPDRAFT_VERSION >> \"$CRASH_STARTS\"\n{ending}"));
    if version != UNHEALTHY {
        write(&root.join("healthy"), "");
    }
    for (name, size) in [("bin/tool", 40_000), ("lib/part/one", 9_000), ("lib/part/two", 1), ("share/empty", 0)] {
        write(&root.join(name), crate::noise(&format!("{version} {name}"), size));
    }
    for name in ["settings", "account"] {
        write(&root.join(name), RELEASED);
    }
    for number in 0..6 {
        write(&root.join(format!("share/many/{number}")), format!("{version} {number}"));
    }
    write(&root.join("VERSION"), version);
    fs::hard_link(root.join("bin/tool"), root.join("bin/tool-again")).expect("writable");
    std::os::unix::fs::symlink("tool", root.join("bin/alias")).expect("writable");
    std::os::unix::fs::symlink("/nowhere/at/all", root.join("lib/dangling")).expect("writable");
    fs::create_dir_all(root.join("var/empty")).expect("writable");
}

impl CrashRig {
    /// Prepares the template of each scenario, below `scratch`. `home` holds the peer's directories whenever it runs.
    /// The releases share the paths in `shared`.
    ///
    /// # Panics
    /// If that does not work.
    pub fn prepare(program: TestProgram, scratch: &Path, home: &Path, shared: &'static [&'static str]) -> Self {
        let mut seed = seed(program, scratch);
        let ticket = seed.ticket(&[]);
        let mut rig = Self {
            program,
            home: home.to_owned(),
            templates: scratch.join("templates"),
            ticket,
            shared,
            saves: AppData::new(home.join(INSTALLED)),
            trees: BTreeMap::new(),
            restores: AtomicU64::new(0),
        };
        fs::create_dir_all(home).expect("writable");
        let publish = |rig: &mut Self, version: &str| {
            let source = scratch.join(format!("source-{version}"));
            sources(&source, version);
            seed.publish(&source, version, &[]);
            rig.trees.insert(version.to_owned(), tree(&source));
        };
        for (version, scenario) in [(VERSIONS[0], CrashScenario::First), (VERSIONS[1], CrashScenario::Upgrade)] {
            publish(&mut rig, version);
            rig.advance_to(scenario);
            let done = rig.run_peer(scenario, KillPoint::WhenDone, &RunOptions::default(), false);
            assert_eq!(done, RunOutcome::Done, "the peer did not install {version}");
        }
        rig.save_template(CrashScenario::Rollback);
        for (version, scenario) in [(LOOPING, CrashScenario::Looping), (UNHEALTHY, CrashScenario::Unhealthy)] {
            publish(&mut rig, version);
            rig.restore(CrashScenario::Rollback);
            rig.advance_to(scenario);
            if version == LOOPING {
                // The peer would otherwise fall back on it when the next release fails.
                seed.run(["channel", "yank", "app", LOOPING]).succeeded();
            }
        }
        // From here on the peer is offline: the newest release would replace the one that it is about to install.
        seed.terminate();
        self_kills(&rig);
        rig.save_template(CrashScenario::GivenUp);
        // Three trees, of which two are to stay.
        rig.finish(CrashScenario::Unhealthy);
        rig.save_template(CrashScenario::Collect);
        // The release that was rolled back by hand is held until an operator lifts the hold.
        rig.finish(CrashScenario::ActivatedRollback);
        rig.save_template(CrashScenario::Unhold);
        rig
    }

    /// Takes a peer to the point of unpacking, and saves that state as a template.
    fn advance_to(&self, scenario: CrashScenario) {
        let touched = self.run_peer(scenario, KillPoint::WhenDone, &RunOptions::default(), true);
        assert_eq!(touched, RunOutcome::Killed, "the peer did not get to the point of unpacking for {scenario:?}");
        self.save_template(scenario);
    }

    /// Runs a scenario to its end.
    fn finish(&self, scenario: CrashScenario) {
        self.restore(scenario);
        assert_eq!(
            self.run_peer(scenario, KillPoint::WhenDone, &RunOptions::default(), false),
            RunOutcome::Done,
            "{scenario:?} has no end"
        );
    }

    /// The node's own directory.
    pub fn data_dir(&self) -> PathBuf {
        self.home.join("peer")
    }

    pub fn install_dir(&self) -> PathBuf {
        self.home.join(INSTALLED)
    }

    /// The path of the state database.
    pub fn state(&self) -> PathBuf {
        self.data_dir().join("state.db")
    }

    /// The content of a version, as [`tree`] describes it.
    ///
    /// # Panics
    /// If there is no such version.
    pub fn expected(&self, version: &str) -> &BTreeMap<PathBuf, String> {
        self.trees.get(version).expect("one of the two")
    }

    fn save_template(&self, scenario: CrashScenario) {
        let template = self.templates.join(scenario.template());
        fs::create_dir_all(&self.templates).expect("writable");
        copy(&self.home, &template);
    }

    /// Restores the state at the beginning of a scenario.
    ///
    /// # Panics
    /// If the disk operation fails.
    pub fn restore(&self, scenario: CrashScenario) {
        self.saves.end();
        clear(&self.home);
        self.restores.fetch_add(1, Ordering::Relaxed);
        for part in ["peer", "apps"] {
            let from = self.templates.join(scenario.template()).join(part);
            if from.exists() {
                // The directory may exist already, as a mount.
                let to = self.home.join(part);
                fs::create_dir_all(&to).expect("writable");
                copy(&from.join("."), &to);
            }
        }
    }

    /// The file to which the activation script of this run writes.
    fn starts(&self) -> PathBuf {
        // Beside the templates, so that the script works even if the peer's disk is full.
        self.templates.with_file_name(format!("starts-{}", self.restores.load(Ordering::Relaxed)))
    }

    /// Number of steps in a scenario until the peer has unpacked the release and decided to switch to it.
    ///
    /// # Panics
    /// If none is unpacked.
    pub fn steps_until_armed(&self, scenario: CrashScenario) -> u64 {
        self.restore(scenario);
        let record = self.home.join("record");
        self.run(scenario, KillPoint::WhenDone, &RunOptions { record: Some(record.clone()), ..RunOptions::default() });
        let text = fs::read_to_string(&record).expect("a record");
        let steps: Vec<CrashStep> = text.lines().map(|line| serde_json::from_str(line).expect("a step")).collect();
        let unpacked = steps.iter().rposition(|step| step.step == "sync_tree").expect("it unpacks");
        let armed = steps[unpacked..].iter().position(|step| step.step == "committed").expect("it is written down");
        u64::try_from(unpacked + armed).expect("few") + 1
    }

    /// Number of starts of a version since the scenario began.
    pub fn start_count(&self, version: &str) -> usize {
        let lines = fs::read_to_string(self.starts()).unwrap_or_default();
        lines.lines().filter(|line| *line == version).count()
    }

    fn command(&self, scenario: CrashScenario, kill: KillPoint, options: &RunOptions, on_touch: bool) -> Command {
        write(&self.data_dir().join("updraft.toml"), scenario.configuration(&self.install_dir(), self.shared));
        // The owner of the parent directory runs the peer.
        let owner = fs::metadata(&self.home).expect("it was made");
        std::os::unix::fs::chown(self.data_dir(), Some(owner.uid()), Some(owner.gid())).expect("our own");
        let mut command = Command::new(self.program.0);
        command.arg("--data-dir").arg(self.data_dir());
        command.args(["peer", "--join", &self.ticket, "--listen", "/ip4/127.0.0.1/tcp/0"]);
        command.env(STARTS, self.starts()).env(SIGNED, self.templates.with_file_name("source"));
        command.env("HOME", &self.home).env("NO_COLOR", "1").env(WATCH, self.install_dir()).env(STATE, self.state());
        if let KillPoint::AtStep(step) = kill {
            command.env(KILL_AT, step.to_string());
        }
        if on_touch {
            command.env(KILL_ON_TOUCH, "1");
        }
        if let Some(record) = &options.record {
            command.env(RECORD, record);
        }
        if let Some((step, fault, directory)) = &options.fault {
            command.env(FAULT_AT, step.to_string()).env(FAULT, fault.name()).env(FAULT_IN, directory);
        }
        command
    }

    /// Starts the peer and lets it run until it is killed, is done, or times out.
    ///
    /// # Panics
    /// If the peer ends by itself, hangs, or reports a false status.
    pub fn run(&self, scenario: CrashScenario, kill: KillPoint, options: &RunOptions) -> RunOutcome {
        self.run_peer(scenario, kill, options, false)
    }

    pub(super) fn start(
        &self,
        scenario: CrashScenario,
        kill: KillPoint,
        options: &RunOptions,
        on_touch: bool,
    ) -> CrashProcess {
        let log = self.templates.with_file_name("log");
        let errors = fs::File::create(&log).expect("writable");
        let child = self
            .command(scenario, kill, options, on_touch)
            .stdin(std::process::Stdio::null())
            .stdout(std::process::Stdio::null())
            .stderr(errors)
            .spawn()
            .expect("the program is there");
        CrashProcess { child, log }
    }

    fn run_peer(&self, scenario: CrashScenario, kill: KillPoint, options: &RunOptions, on_touch: bool) -> RunOutcome {
        let mut peer = self.start(scenario, kill, options, on_touch);
        let started = Instant::now();
        let mut pending = None;
        loop {
            if peer.is_dead() {
                return RunOutcome::Killed;
            }
            if let KillPoint::After(instant) = kill
                && started.elapsed() >= instant
            {
                return RunOutcome::Killed;
            }
            self.saves.work(false);
            let status = self.status();
            if let Some(status) = &status {
                self.check_report(status);
                if self.is_done(status, scenario) {
                    return RunOutcome::Done;
                }
                self.request_once(scenario, status, &mut pending);
            }
            let waited = started.elapsed();
            assert!(waited < DEADLINE, "the node hangs: {status:#?}\n{}", peer.log());
            let left =
                if let KillPoint::After(instant) = kill { instant.saturating_sub(waited) } else { POLL_INTERVAL };
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    /// Whether a scenario is over.
    pub(super) fn is_done(&self, status: &StatusView, scenario: CrashScenario) -> bool {
        let state = status.subscriptions.first().map(|subscription| subscription.state);
        let rests = state.is_some_and(|state| scenario.ends_in(state)) && installed(status) == Some(scenario.target());
        rests && (scenario != CrashScenario::Collect || self.collect_garbage())
    }

    /// Sends the scenario's request, once the peer is in the state for it.
    pub(super) fn request_once(
        &self,
        scenario: CrashScenario,
        status: &StatusView,
        pending: &mut Option<ResponseStream>,
    ) {
        if let (None, Some((before, request))) = (&pending, scenario.request())
            && installed(status) == Some(before)
        {
            *pending = self.call(&request);
        }
    }

    pub(super) fn status(&self) -> Option<StatusView> {
        ApiClient::connect(&self.data_dir()).ok()?.send(&ApiRequest::Status { explain: false }).ok()?.finish().ok()
    }

    fn call(&self, request: &ApiRequest) -> Option<ResponseStream> {
        ApiClient::connect(&self.data_dir()).ok()?.send(request).ok()
    }

    /// Runs garbage collection. Returns whether it removed the unneeded tree and nothing else.
    fn collect_garbage(&self) -> bool {
        let pending = self.call(&ApiRequest::Gc { dry_run: false });
        let Some(answer) = pending.and_then(|conversation| conversation.finish::<GcView>().ok()) else { return false };
        assert_eq!(answer.warnings, Vec::<String>::new());
        let trees = fs::read_dir(self.install_dir().join("releases")).map_or(0, Iterator::count);
        assert_eq!(trees, 2, "what is installed and what was before stay, and nothing else does");
        true
    }
}

/// Lets a release kill the node until its attempts are used up.
fn self_kills(rig: &CrashRig) {
    rig.restore(CrashScenario::Looping);
    for life in 1..=MAX_ATTEMPTS {
        let ended = rig.run(CrashScenario::Looping, KillPoint::WhenDone, &RunOptions::default());
        let log = || fs::read_to_string(rig.templates.with_file_name("log")).unwrap_or_default();
        assert_eq!(ended, RunOutcome::Killed, "life {life}: {}", log());
    }
}

fn copy(from: &Path, to: &Path) {
    run_to_end(Command::new("cp").arg("-a").arg(from).arg(to), "cp").succeeded();
}

/// Empties a directory, which may be a mount.
fn clear(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let removed =
            if path.is_dir() && !path.is_symlink() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        match removed {
            // A mount in it stays, and is empty.
            Err(error) if error.kind() != std::io::ErrorKind::ResourceBusy => {
                panic!("{} cannot be removed: {error}", path.display())
            }
            _ => {}
        }
    }
}
