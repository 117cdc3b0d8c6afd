//! Crash injection: the unchanged program, with a listener on the hook where it emits its steps ([`updraft_platform::atomic::steps`]).
//!
//! Environment variables control the listener; without them the program is `updraft`. A step counts if it touches the
//! directory [`WATCH`], or is a transaction of the state database.

pub mod campaign;
pub mod fault;
pub mod rig;
pub mod saves;
pub mod scenario;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use updraft_platform::atomic::steps::{self, DiskStep};

use self::fault::DiskFault;
use self::saves::unsigned;
use crate::cluster::tree;
use crate::process::print_note;

/// Names the directory whose steps count.
pub const WATCH: &str = "CRASH_WATCH";
/// SIGKILL once so many steps were taken, 1 being the first.
pub const KILL_AT: &str = "CRASH_KILL_AT";
/// If set, SIGKILL when the first directory is made in [`WATCH`], which is how unpacking begins.
pub const KILL_ON_TOUCH: &str = "CRASH_KILL_ON_TOUCH";
/// Inject [`FAULT`] once so many steps were taken.
pub const FAULT_AT: &str = "CRASH_FAULT_AT";
/// Names the kind of fault: see [`fault::DiskFault`].
pub const FAULT: &str = "CRASH_FAULT";
/// Names the directory that gets the fault.
pub const FAULT_IN: &str = "CRASH_FAULT_IN";
/// Names the trees as they were signed, but for the end of each name: `-VERSION`.
pub const SIGNED: &str = "CRASH_SIGNED";
/// Names the file to which every step is added, one JSON object a line.
pub const RECORD: &str = "CRASH_RECORD";
/// Names the state database; with [`RECORD`], its files are copied next to the record at each transaction.
pub const STATE: &str = "CRASH_STATE";

/// One step in the record file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashStep {
    /// The kind of step, one word in snake case.
    pub step: String,
    /// The path that the step touched.
    pub path: PathBuf,
    /// The new name of a rename, or the target of a link.
    pub to: PathBuf,
    /// Bytes that were added, in hexadecimal digits.
    pub bytes: String,
}

impl CrashStep {
    fn of(step: &DiskStep<'_>) -> Self {
        let nothing = PathBuf::new;
        let (path, to, bytes) = match step {
            DiskStep::MakeDir(path)
            | DiskStep::CreateFile(path)
            | DiskStep::SyncFile(path)
            | DiskStep::SyncDir(path)
            | DiskStep::SyncTree(path)
            | DiskStep::RemoveFile(path)
            | DiskStep::RemoveTree(path) => (path.clone(), nothing(), String::new()),
            DiskStep::Append { path, bytes } => (path.clone(), nothing(), data_encoding::HEXLOWER.encode(bytes)),
            DiskStep::Symlink { path, target } => (path.clone(), target.clone(), String::new()),
            DiskStep::HardLink { from, to } | DiskStep::Rename { from, to } => {
                (from.clone(), to.clone(), String::new())
            }
            DiskStep::Committed => (nothing(), nothing(), String::new()),
        };
        Self { step: kind(step).to_owned(), path, to, bytes }
    }
}

fn kind(step: &DiskStep<'_>) -> &'static str {
    match step {
        DiskStep::MakeDir(_) => "make_dir",
        DiskStep::CreateFile(_) => "create_file",
        DiskStep::Append { .. } => "append",
        DiskStep::Symlink { .. } => "symlink",
        DiskStep::HardLink { .. } => "hard_link",
        DiskStep::Rename { .. } => "rename",
        DiskStep::SyncFile(_) => "sync_file",
        DiskStep::SyncDir(_) => "sync_dir",
        DiskStep::SyncTree(_) => "sync_tree",
        DiskStep::RemoveFile(_) => "remove_file",
        DiskStep::RemoveTree(_) => "remove_tree",
        DiskStep::Committed => "committed",
    }
}

/// The crash and fault injection that the environment requests.
#[derive(Debug)]
struct CrashPlan {
    watch: PathBuf,
    kill_at: Option<u64>,
    kill_on_touch: bool,
    fault_at: Option<u64>,
    fault: Option<DiskFault>,
    fault_in: PathBuf,
    signed: PathBuf,
    record: Option<PathBuf>,
    state: Option<PathBuf>,
}

#[derive(Debug)]
struct StepProgress {
    steps: u64,
    record: Option<File>,
}

/// Installs the listener that counts and records the steps of this process, and kills it as the environment says.
///
/// # Panics
/// If an environment variable is invalid.
pub fn listen() {
    let path = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let number = |name: &str| {
        let text: Option<OsString> = std::env::var_os(name);
        text.map(|text| text.to_str().and_then(|text| text.parse().ok()).expect("a number"))
    };
    let Some(watch) = path(WATCH) else { return };
    let plan = CrashPlan {
        watch,
        kill_at: number(KILL_AT),
        kill_on_touch: std::env::var_os(KILL_ON_TOUCH).is_some(),
        fault_at: number(FAULT_AT),
        fault: std::env::var(FAULT).ok().and_then(|name| DiskFault::from_name(&name)),
        fault_in: path(FAULT_IN).unwrap_or_default(),
        signed: path(SIGNED).unwrap_or_default(),
        record: path(RECORD),
        state: path(STATE),
    };
    let record = plan
        .record
        .as_ref()
        .map(|record| OpenOptions::new().create(true).append(true).open(record).expect("the record can be written"));
    let progress = Mutex::new(StepProgress { steps: 0, record });
    steps::listen(move |step| plan.on_step(step, &mut progress.lock().unwrap_or_else(PoisonError::into_inner)));
}

impl CrashPlan {
    fn on_step(&self, step: &DiskStep<'_>, progress: &mut StepProgress) {
        let recorded = CrashStep::of(step);
        let counts = matches!(step, DiskStep::Committed)
            || recorded.path.starts_with(&self.watch)
            || recorded.to.starts_with(&self.watch);
        if !counts {
            return;
        }
        if let DiskStep::Symlink { path, target } = step
            && path.parent() == Some(self.watch.as_path())
        {
            self.require_signed(target);
        }
        progress.steps += 1;
        if let Some(record) = &mut progress.record {
            // The line is written last, so that its reader finds the state complete whenever this process is killed.
            if matches!(step, DiskStep::Committed) {
                self.keep_state(progress.steps);
            }
            let mut line = serde_json::to_vec(&recorded).expect("plain data");
            line.push(b'\n');
            record.write_all(&line).expect("the record can be written");
        }
        if let Some(trouble) = self.fault
            && self.fault_at == Some(progress.steps)
        {
            trouble.inject(&self.fault_in);
        }
        if self.kill_at == Some(progress.steps) || self.kill_on_touch && matches!(step, DiskStep::MakeDir(_)) {
            // Nothing of this process runs on: not this thread, nor any other.
            let _ = kill_process(getpid(), Signal::KILL);
            loop {
                std::thread::park();
            }
        }
    }

    /// Checks that `release`, which `current` is about to point to, is as it was signed. Ends the process if not.
    fn require_signed(&self, release: &Path) {
        let name = release.to_string_lossy();
        let version = name.trim_start_matches("releases/").rsplit_once('-').map_or("", |(version, _)| version);
        let signed = PathBuf::from(format!("{}-{version}", self.signed.display()));
        let wrong = unsigned(&tree(&signed), &tree(&self.watch.join(release)));
        if !wrong.is_empty() {
            print_note(&format!("`current` was about to move to {name}, which is not what was signed: {wrong:#?}"));
            std::process::abort();
        }
    }

    /// Copies the database as it is after a transaction.
    fn keep_state(&self, step: u64) {
        let (Some(record), Some(state)) = (&self.record, &self.state) else { return };
        let into = record.with_extension(format!("state-{step}"));
        fs::create_dir_all(&into).expect("writable");
        for file in state_files(state) {
            if let (Some(name), true) = (file.file_name(), file.exists()) {
                fs::copy(&file, into.join(name)).expect("the database can be copied");
            }
        }
    }
}

/// The files of a state database but the index, which is made anew.
pub fn state_files(state: &Path) -> [PathBuf; 2] {
    let mut wal = state.as_os_str().to_owned();
    wal.push("-wal");
    [state.to_owned(), wal.into()]
}
