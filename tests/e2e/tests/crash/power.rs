//! Disks that lose power: what was reported as installed is there, and the node goes on.

mod disk;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_engine::io::{InstallState, JournalEntry};
use updraft_protocol::digest::Digest;
use updraft_tests::cluster::tree;
use updraft_tests::crash::campaign::{CrashStats, ScenarioRun};
use updraft_tests::crash::rig::{CrashRig, KillPoint, RunOptions, RunOutcome};
use updraft_tests::crash::scenario::{CrashScenario, VERSIONS};
use updraft_tests::crash::{CrashStep, state_files};
use updraft_tests::process::{differences, print_note};

use self::disk::{PowerLossDisk, SurvivingEntry};
use super::PROGRAM;
use super::kills::random_seed;

/// Number of simulated power losses that are inspected, in memory, for each recorded step.
const LOSSES_PER_STEP: usize = 40;

/// Trees after a power loss on which a real node is started.
const NODES_AFTER_LOSS: usize = 24;

/// Everything below `root`, as a disk model takes it.
fn load(root: &Path) -> BTreeMap<PathBuf, SurvivingEntry> {
    tree(root)
        .into_keys()
        .map(|path| {
            let full = root.join(&path);
            let left = if full.is_symlink() {
                SurvivingEntry::Link(fs::read_link(&full).expect("a link"))
            } else if full.is_dir() {
                SurvivingEntry::Directory
            } else {
                SurvivingEntry::File(fs::read(&full).expect("readable"))
            };
            (path, left)
        })
        .collect()
}

/// Writes the surviving entries of a disk to `root`.
fn store(root: &Path, left: &BTreeMap<PathBuf, SurvivingEntry>, modes: &BTreeMap<PathBuf, String>) {
    use std::os::unix::fs::PermissionsExt as _;
    fs::create_dir_all(root).expect("writable");
    for (path, left) in left {
        let full = root.join(path);
        match left {
            SurvivingEntry::Directory => fs::create_dir_all(&full).expect("writable"),
            SurvivingEntry::Link(target) => std::os::unix::fs::symlink(target, &full).expect("writable"),
            SurvivingEntry::File(bytes) => {
                fs::write(&full, bytes).expect("writable");
                // Releases are `releases/NAME/...`; modes are those of the entry.
                let inside: PathBuf = path.components().skip(2).collect();
                let executable = modes.get(&inside).is_some_and(|what| what.starts_with("file x"));
                let mode = if executable { 0o755 } else { 0o644 };
                fs::set_permissions(&full, fs::Permissions::from_mode(mode)).expect("writable");
            }
        }
    }
}

/// Describes the surviving entries below `prefix` as [`tree`] would, without modes: those are set before the bytes are
/// synced. Listings of trees are left out: a node does not promise to keep them, and works without.
fn describe(left: &BTreeMap<PathBuf, SurvivingEntry>, prefix: &Path) -> BTreeMap<PathBuf, String> {
    left.iter()
        .filter_map(|(path, left)| {
            let relative = path.strip_prefix(prefix).ok()?;
            if relative.as_os_str().is_empty() || relative.starts_with("listings") {
                return None;
            }
            let what = match left {
                SurvivingEntry::Directory => "directory".to_owned(),
                SurvivingEntry::Link(target) => format!("link {}", target.display()),
                SurvivingEntry::File(bytes) => format!("file {}", Digest::of(bytes)),
            };
            Some((relative.to_owned(), what))
        })
        .collect()
}

fn without_modes(tree: &BTreeMap<PathBuf, String>) -> BTreeMap<PathBuf, String> {
    tree.iter()
        .map(|(path, what)| (path.clone(), what.replacen("file x ", "file ", 1).replacen("file - ", "file ", 1)))
        .collect()
}

/// Lists the violations in what survived a power loss.
fn violations_of(
    rig: &CrashRig,
    scenario: CrashScenario,
    left: &BTreeMap<PathBuf, SurvivingEntry>,
    installed: Option<&str>,
) -> Vec<String> {
    let mut wrong = Vec::new();
    let link = match left.get(Path::new("current")) {
        Some(SurvivingEntry::Link(target)) => Some(target.clone()),
        Some(other) => {
            wrong.push(format!("`current` is {other:?}"));
            None
        }
        None => None,
    };
    if link.is_none() && scenario != CrashScenario::First {
        wrong.push("`current` is missing".to_owned());
    }
    let releases = left.keys().filter(|path| path.starts_with("releases") && path.components().count() == 2);
    for release in releases {
        let version = release.file_name().and_then(|name| name.to_str()?.rsplit_once('-').map(|(version, _)| version));
        let Some(version) = version.filter(|version| VERSIONS.contains(version)) else {
            wrong.push(format!("{} is no release", release.display()));
            continue;
        };
        let differs = differences(&without_modes(rig.expected(version)), &describe(left, release));
        if !differs.is_empty() {
            wrong.push(format!("{} is not what was signed: {differs:?}", release.display()));
        }
    }
    if let Some(link) = &link
        && left.get(link.as_path()) != Some(&SurvivingEntry::Directory)
    {
        wrong.push(format!("`current` leads to {}, which is not there", link.display()));
    }
    if let Some(installed) = installed {
        let expected = Path::new("releases").join(installed);
        if link.as_ref() != Some(&expected) {
            wrong.push(format!("{installed} was reported as installed, `current` says {link:?}"));
        }
    }
    wrong
}

/// The installed version in the database after a recorded transaction, if no install was under way.
fn reported(rig: &CrashRig, state: &Path) -> Option<String> {
    let copy = tempfile::tempdir().expect("a temporary directory");
    for name in ["state.db", "state.db-wal"] {
        if state.join(name).exists() {
            fs::copy(state.join(name), copy.path().join(name)).expect("readable");
        }
    }
    let database = updraft_store::state::StateDb::open(&copy.path().join("state.db")).expect("a database");
    let is_under_way = |line: JournalEntry| {
        use InstallState::{Armed, Probation, RollingBack, Switched};
        matches!(line.state, Armed | Switched | Probation | RollingBack)
    };
    let line = database.last_entry(&rig.install_dir()).expect("readable");
    let installed = database.releases(&rig.install_dir()).expect("readable").installed;
    if line.is_some_and(is_under_way) { None } else { installed.map(|installed| installed.release_dir) }
}

#[test]
fn a_power_cut_loses_nothing_that_was_reported() {
    let started = Instant::now();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let rig = CrashRig::prepare(PROGRAM, scratch.path(), &scratch.path().join("home"), &[]);
    let mut rng = SmallRng::seed_from_u64(random_seed());
    let totals = CrashStats::default();
    let mut trees = 0_u64;
    let mut nodes = 0_u64;
    let mut violations = Vec::new();
    let mut without_syncs = 0_u64;
    for scenario in CrashScenario::PLAIN {
        let record = scratch.path().join(format!("steps-{scenario:?}"));
        rig.restore(scenario);
        let before = load(&rig.install_dir());
        let mut state = scratch.path().join(format!("before-{scenario:?}"));
        fs::create_dir_all(&state).expect("writable");
        for file in state_files(&rig.state()).iter().filter(|file| file.exists()) {
            fs::copy(file, state.join(file.file_name().expect("a file"))).expect("readable");
        }
        let extra = RunOptions { record: Some(record.clone()), ..RunOptions::default() };
        assert_eq!(rig.run(scenario, KillPoint::WhenDone, &extra), RunOutcome::Done);
        let text = fs::read_to_string(&record).expect("a record");
        let steps: Vec<CrashStep> = text.lines().map(|line| serde_json::from_str(line).expect("a step")).collect();
        // The disk ends above the install directory, whose own name may be lost too.
        let mount = rig.install_dir();
        let mut disk = PowerLossDisk::holding(&mount, &before);
        // A copy of the disk on which nothing is ever synced.
        let mut careless = disk.clone();
        let mut installed = reported(&rig, &state);
        for (at, step) in steps.iter().enumerate() {
            disk.apply(step);
            if !step.step.starts_with("sync_") {
                careless.apply(step);
            }
            if step.step == "committed" {
                state = record.with_extension(format!("state-{}", at + 1));
                installed = reported(&rig, &state);
            }
            for _ in 0..LOSSES_PER_STEP {
                trees += 1;
                let lost = careless.after_power_loss(&mut rng);
                without_syncs += u64::from(!violations_of(&rig, scenario, &lost, installed.as_deref()).is_empty());
                let left = disk.after_power_loss(&mut rng);
                let wrong = violations_of(&rig, scenario, &left, installed.as_deref());
                let name = format!("{scenario:?}, power lost after step {} ({})", at + 1, step.step);
                violations.extend(wrong.into_iter().map(|wrong| format!("{name}: {wrong}")));
            }
        }
        // The model agrees with the disk, or it proves nothing.
        let told = describe(&disk.as_seen(), Path::new(""));
        let found = describe(&load(&mount), Path::new(""));
        let unrecorded = differences(&found, &told);
        assert!(
            unrecorded.is_empty(),
            "a step of {scenario:?} was not recorded, or was recorded wrongly: {unrecorded:#?}"
        );
        for _ in 0..NODES_AFTER_LOSS / CrashScenario::PLAIN.len() {
            let at = rng.random_range(0..steps.len());
            let mut disk = PowerLossDisk::holding(&mount, &before);
            steps[..=at].iter().for_each(|step| disk.apply(step));
            rig.restore(scenario);
            fs::remove_dir_all(&mount).or_else(ignore_missing).expect("removable");
            store(&mount, &disk.after_power_loss(&mut rng), rig.expected(scenario.target()));
            let last = steps[..=at].iter().rposition(|step| step.step == "committed");
            if let Some(last) = last {
                let kept = record.with_extension(format!("state-{}", last + 1));
                for (file, name) in state_files(&rig.state()).iter().zip(["state.db", "state.db-wal"]) {
                    fs::remove_file(file).or_else(ignore_missing).expect("removable");
                    if kept.join(name).exists() {
                        fs::copy(kept.join(name), file).expect("writable");
                    }
                }
            }
            nodes += 1;
            ScenarioRun::resume(&rig, scenario, &totals, &format!("power lost after step {}", at + 1)).end();
        }
    }
    violations.extend(totals.violations());
    let seconds = started.elapsed().as_secs_f64();
    let wrong = violations.len();
    print_note(&format!(
        "{trees} power cuts, {nodes} nodes started after one, {wrong} violations ({without_syncs} if nobody synced), in {seconds:.0} s"
    ));
    assert!(without_syncs > trees / 50, "a disk without syncs loses next to nothing: this test looks at nothing");
    violations.truncate(20);
    assert_eq!(violations, Vec::<String>::new());
}

fn ignore_missing(error: std::io::Error) -> std::io::Result<()> {
    if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
