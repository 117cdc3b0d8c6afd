//! Full disks and read-only directories in the middle of an install, a probation or a rollback: the peer reports what
//! is wrong and what to do, waits, and resumes by itself once that is repaired. It is not restarted, and loses no
//! state. Small disks are tmpfs, which only root can mount.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use updraft_api::views::{InstallState, StatusView};
use updraft_test_support::small_disk::{SmallDisk, fill};
use updraft_tests::cluster::has_installed;
use updraft_tests::crash::campaign::{CrashStats, ScenarioRun};
use updraft_tests::crash::fault::{DiskFault, FaultReport};
use updraft_tests::crash::rig::CrashRig;
use updraft_tests::crash::scenario::CrashScenario;
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, TestProgram, plain, print_note, run_to_end, seed, write};

use super::PROGRAM;

/// More than the installer requires, so that it begins.
pub(super) const DISK_MIB: u64 = 40;

/// Number of steps per scenario that an ordinary run tests. A run with more kills tests all steps.
const STEPS_PER_SCENARIO: u64 = 5;

/// The distance between two steps that get a fault.
fn stride(steps: u64) -> usize {
    let all = std::env::var_os("UPDRAFT_CRASH_KILLS").is_some();
    let stride = if all { 1 } else { steps.div_ceil(STEPS_PER_SCENARIO) };
    usize::try_from(stride).expect("small")
}

/// Runs a scenario with a fault at one step after another, and returns the reports.
fn run(
    rig: &CrashRig,
    scenario: CrashScenario,
    fault: DiskFault,
    directory: &Path,
    stats: &CrashStats,
) -> Vec<FaultReport> {
    let mut all = Vec::new();
    let first = if scenario.has_activation() && scenario.unpacks() { rig.steps_until_armed(scenario) } else { 1 };
    // The number of steps is found out on the way; the scenarios are about equally long.
    let stride = stride(if scenario.unpacks() && !scenario.has_activation() { 56 } else { 14 });
    for step in (first..).step_by(stride) {
        let seen = rig.run_with_fault(scenario, step, fault, directory);
        ScenarioRun::resume(rig, scenario, stats, &format!("{fault:?} after step {step}")).ended();
        if !seen.injected {
            break;
        }
        all.push(seen);
    }
    all
}

/// Runs all scenarios at the same time, because a peer with a fault mostly waits. `run_one` gets a directory of its
/// own.
fn run_all(
    scenarios: &[CrashScenario],
    scratch: &Path,
    run_one: impl Fn(CrashScenario, &Path) -> Vec<FaultReport> + Sync,
) -> Vec<FaultReport> {
    std::thread::scope(|scope| {
        let workers: Vec<_> = scenarios
            .iter()
            .map(|scenario| {
                let own = scratch.join(format!("{scenario:?}"));
                let run_one = &run_one;
                scope.spawn(move || run_one(*scenario, &own))
            })
            .collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect()
    })
}

/// Asserts that there was no violation, and that the peer reported why it waited.
fn check(all: &[FaultReport], stats: &CrashStats, least: usize) {
    let waited: Vec<&FaultReport> = all.iter().filter(|seen| seen.waited).collect();
    let told = waited.iter().filter(|seen| seen.reported).count();
    print_note(&format!(
        "{} troubles, {} of which a peer waited for, {told} of these said so; {} violations",
        all.len(),
        waited.len(),
        stats.violations().len()
    ));
    assert_eq!(stats.violations(), Vec::<String>::new());
    assert!(all.len() >= least && told >= least / 2, "only {} troubles, {told} told: {all:#?}", all.len());
}

#[test]
#[ignore = "needs root, to mount"]
fn a_disk_that_fills_at_any_step_is_waited_for_without_a_restart() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let stats = CrashStats::default();
    let scenarios = [
        CrashScenario::First,
        CrashScenario::Upgrade,
        CrashScenario::ActivatedRollback,
        CrashScenario::Unhold,
        CrashScenario::Unhealthy,
        CrashScenario::Probation,
    ];
    let all = run_all(&scenarios, scratch.path(), |scenario, own| {
        let home = own.join("small");
        let disk = SmallDisk::mount(&home, DISK_MIB);
        run(&CrashRig::prepare(PROGRAM, own, &home, &[]), scenario, DiskFault::Full, disk.path(), &stats)
    });
    check(&all, &stats, 14);
}

/// The id of a user, and a group, without rights.
const NOBODY: u32 = 65_534;

/// The program as an unprivileged user, because `root` is never refused.
pub(super) fn as_nobody(scratch: &Path) -> TestProgram {
    let own = scratch.join("crash-node");
    if fs::hard_link(PROGRAM.0, &own).is_err() {
        fs::copy(PROGRAM.0, &own).expect("a copy of the program");
    }
    if !rustix::process::geteuid().is_root() {
        return PROGRAM;
    }
    let start = scratch.join("as-nobody");
    let drop = format!("setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups --");
    write(&start, format!("#!/bin/sh\nexec {drop} {} \"$@\"\n", own.display()));
    for directory in [scratch, &start] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).expect("our own");
    }
    run_to_end(std::process::Command::new(&start).arg("--version"), "the program of somebody else").succeeded();
    TestProgram(Box::leak(plain(&start).to_owned().into_boxed_str()))
}

/// A rig below `own`, whose peer runs as an unprivileged user, as `program` does.
pub(super) fn prepare_as_nobody(program: TestProgram, own: &Path, shared: &'static [&'static str]) -> CrashRig {
    let home = own.join("home");
    fs::create_dir_all(&home).expect("writable");
    if rustix::process::geteuid().is_root() {
        for directory in [own, &home] {
            std::os::unix::fs::chown(directory, Some(NOBODY), Some(NOBODY)).expect("root may do that");
        }
    }
    CrashRig::prepare(program, own, &home, shared)
}

#[test]
fn a_directory_that_may_not_be_written_any_more_is_waited_for_without_a_restart() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let program = as_nobody(scratch.path());
    let stats = CrashStats::default();
    let all = run_all(
        &[CrashScenario::Upgrade, CrashScenario::Unhealthy, CrashScenario::ActivatedRollback],
        scratch.path(),
        |scenario, own| {
            let rig = prepare_as_nobody(program, own, &[]);
            run(&rig, scenario, DiskFault::Forbidden, &rig.install_dir(), &stats)
        },
    );
    check(&all, &stats, 6);
}

/// A peer whose directories are on a disk of their own, of which so many KiB are free from now on.
struct LowSpacePeer {
    disk: SmallDisk,
    peer: NodeProcess,
    free_kib: u64,
}

impl LowSpacePeer {
    fn new(scratch: &Path, ticket: &str, free_kib: u64) -> Self {
        let own = scratch.join(format!("{free_kib}-kib"));
        let disk = SmallDisk::mount(&own, 2 * DISK_MIB);
        let subscription = format!("app={}", Self::install_dir(&own).display());
        let arguments = ["peer", "--join", ticket, "--subscribe", &subscription];
        let peer = NodeProcess::start(PROGRAM, &own.join("peer"), arguments);
        peer.until("the catalog", |status| !status.subscriptions.is_empty());
        Self { disk, peer, free_kib }
    }

    fn install_dir(own: &Path) -> PathBuf {
        own.join("apps/app")
    }

    fn fill(&self) {
        let found = rustix::fs::statvfs(self.disk.path()).expect("it is mounted");
        let free = found.f_bavail * found.f_frsize;
        fill(&self.disk.path().join("filler"), free.saturating_sub(self.free_kib << 10));
    }
}

/// The peer's message about its disk fault; `None` while it reports none.
fn fault_message(status: &StatusView) -> Option<String> {
    let subscription = status.subscriptions.first()?;
    let waits = subscription.state != InstallState::Committed;
    if !waits {
        return None;
    }
    let mut texts = subscription.reason.iter().chain(&status.warnings);
    texts.find(|text| text.contains("free some space")).cloned()
}

#[test]
#[ignore = "needs root, to mount"]
fn a_peer_goes_on_by_itself_however_much_of_its_disk_was_missing() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut seed = seed(PROGRAM, scratch.path());
    let ticket = seed.ticket(&[]);
    // From nothing at all to a little less than the installer requires.
    let levels = [0, 64, 1_024, 3_000, 8_000, 20_000];
    let mut tight = levels.map(|free_kib| LowSpacePeer::new(scratch.path(), &ticket, free_kib));
    tight.iter().for_each(LowSpacePeer::fill);
    let source = scratch.path().join("source");
    for number in 0..40 {
        write(&source.join(format!("part-{number}")), noise(&format!("part {number}"), 100_000));
    }
    seed.publish(&source, "1.0.0", &[]);
    for one in &tight {
        let status = one.peer.until("a complaint", |status| fault_message(status).is_some());
        let said = fault_message(&status).unwrap_or_default();
        print_note(&format!("{} KiB free: {said}", one.free_kib));
        let install_dir = LowSpacePeer::install_dir(one.disk.path());
        assert!(!install_dir.join("current").exists(), "nothing is installed");
        let trees = fs::read_dir(install_dir.join("releases")).map_or(0, Iterator::count);
        assert_eq!(trees, 0, "nothing is half installed");
    }
    for one in &tight {
        fs::remove_file(one.disk.path().join("filler")).expect("removable");
    }
    for one in &mut tight {
        one.peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
        let current = LowSpacePeer::install_dir(one.disk.path()).join("current");
        let expected = updraft_tests::cluster::tree(&source);
        let wrong = updraft_tests::process::differences(&expected, &updraft_tests::cluster::tree(&current));
        assert!(wrong.is_empty(), "{} KiB: {wrong:?}", one.free_kib);
        // The state that the peer could not write then is on disk now: the seed gets the report, and a restart finds
        // it.
        one.peer.kill();
        one.peer.restart();
        one.peer.until("1.0.0 after a restart", |status| has_installed(status, "1.0.0"));
    }
    seed.terminate();
}

#[test]
#[ignore = "needs root, to mount"]
fn a_disk_with_space_for_two_trees_and_a_download_takes_every_update() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let own = scratch.path().join("small");
    // Copies for others, or a third tree, do not fit.
    let _disk = SmallDisk::mount(&own, 60);
    let mut seed = seed(PROGRAM, scratch.path());
    let ticket = seed.ticket(&[]);
    let subscription = format!("app={}", own.join("app").display());
    let peer =
        NodeProcess::start(PROGRAM, &own.join("peer"), ["peer", "--join", &ticket, "--subscribe", &subscription]);
    let source = scratch.path().join("source");
    for number in 0..6 {
        let version = format!("1.{number}.0");
        write(&source.join("program"), noise(&version, 10_000_000));
        seed.publish(&source, &version, &["--no-patches"]);
        peer.until(&version, |status| has_installed(status, &version));
    }
    seed.terminate();
}
