//! The installer shell: directories, links and nothing else. It applies the engine's effects and decides nothing.
//!
//! Layout of a subscription's directory:
//!
//! ```text
//! <dir>/releases/<version>-<hash8>/   one complete, verified tree per retained release
//! <dir>/current -> releases/<version>-<hash8>
//! <dir>/staging/<transaction>/        an unpacking in progress, on the same file system
//! <dir>/step                          the script that the step unit runs
//! <dir>/machine.json                  the machine's name and labels, for a Compose application
//! <dir>/kept/<version>-<hash8>/       files that were written into a removed release
//! ```
//!
//! Every step may be repeated, and each leaves `current` resolving to a complete tree whatever
//! happens in the middle of it.

mod activation;
pub mod collect;
mod compose;
pub mod containers;
mod contents;
mod health;
mod http;
pub mod kept;
pub mod launch_record;
mod listing;
mod patched;
mod release_steps;
mod removal;
pub mod served;
mod share;
mod stage;
mod tree_ops;

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

pub use activation::{activate, is_system_command, left_running, run_pre_install_hook, started_this_process, stop};
pub use health::check_health;
use updraft_archive::{ArchiveError, PatchError};
use updraft_engine::install::Shared;
use updraft_engine::io::{FailureCause, StepFailure};
use updraft_platform::atomic;
use updraft_platform::dir::Dir;
use updraft_platform::file::FileStat;
use updraft_platform::owner::{CHECKED_NAMES, UnsafeDirectory, find_unsafe_dir};
use updraft_platform::{access, link, mounts};
use updraft_protocol::units::bytes;

/// Advice for an `AlreadyExists` error, whose system message does not name the cause.
const CASE_CONFLICT_ADVICE: &str = "; the release has another file whose name differs only in case, and this file system takes both names for one: install into a directory on a file system that keeps them apart";

/// The failure of an install step.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// A file system operation failed.
    #[error("cannot {action} {}: {}", path.display(), access::explain(path, source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} has {} of free space, and {} are needed; free some space there", bytes(*available), bytes(*needed))]
    NoSpace {
        /// The subscription's directory.
        path: PathBuf,
        /// Free space on the directory's file system, in bytes.
        available: u64,
        /// Space that the release needs, in bytes.
        needed: u64,
    },
    #[error(
        "{path} can take {available} more files, and {needed} are needed, whatever space is free: its file system has too few inodes; remove files there (`df -i` counts them)"
    )]
    NoInodes { path: PathBuf, available: u64, needed: u64 },
    /// Directories in `kept/` cannot be removed, because they belong to another user. The string lists their paths,
    /// ready for a command line.
    #[error("files of another user cannot be removed by the node and take space: as root, run rm -r {0}")]
    OwnedByOthers(String),
    /// A path that updraft needs is occupied by something that it did not make.
    #[error("{path} exists and was not made by updraft; move it away")]
    Occupied {
        /// The occupied path.
        path: PathBuf,
    },
    /// The directory of the release that the link `current` should point at does not exist.
    #[error("{path} is not a complete release")]
    NotARelease {
        /// The path at which the release's directory was expected.
        path: PathBuf,
    },
    /// A release was modified after it was unpacked, and before the link `current` was switched to it.
    #[error("{path} is not as it was unpacked ({what}): see whether a virus scanner or another program did that")]
    Altered { path: PathBuf, what: String },
    /// Directories between which trees are renamed lie on different file systems.
    #[error("{path} lies on another file system than {other}; keep the whole install directory on one")]
    CrossDevice { path: PathBuf, other: PathBuf },
    #[error(transparent)]
    UnsafeDirectory(#[from] UnsafeDirectory),
    /// Paths that all releases should have in common cannot be linked to `DIR/shared`. The string lists each path with
    /// the reason.
    #[error("cannot share {0}")]
    NotShared(String),
    /// A release's directory cannot be replaced, because a process still runs from it.
    #[error("process {pid} uses {path}, which would be replaced; end it")]
    InUse {
        /// The release's directory.
        path: PathBuf,
        /// The id of a process that uses the directory.
        pid: u32,
    },
    /// A release's directory could not be removed, because it is in use.
    #[error("{path} is still there: a process uses it, or something is mounted in it")]
    StillUsed { path: PathBuf },
    /// The artifact cannot be unpacked.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A patch cannot be applied to the installed release.
    #[error("the patch cannot be applied to {name}: {error}")]
    Patch {
        /// The name of the installed release's directory below `releases/`.
        name: String,
        error: PatchError,
    },
}

impl InstallError {
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    /// Converts the error into a `StepFailure` for the engine, which also says whether the release or the machine is at
    /// fault.
    pub fn into_failure(self) -> StepFailure {
        use ArchiveError as E;
        let is_release_fault = match &self {
            // A file that was modified while it was read is no fault of the release.
            Self::Archive(error) => {
                !matches!(error, E::Cancelled | E::Changed(_) | E::Altered(_) | E::Io { .. } | E::Output(_))
            }
            error => matches!(error, Self::NotARelease { .. }),
        };
        let fault = match self.missing_bytes() {
            Some(_) => FailureCause::NoSpace,
            None if is_release_fault => FailureCause::Release,
            None => FailureCause::Environment,
        };
        // The archive guard admits each name once, so an existing file means that two names differ only in case.
        let is_case_conflict =
            matches!(&self, Self::Archive(E::Io { cause, .. }) if cause.kind() == io::ErrorKind::AlreadyExists);
        let advice = if is_case_conflict { CASE_CONFLICT_ADVICE } else { "" };
        StepFailure { reason: format!("{self}{advice}"), cause: fault }
    }

    /// For an error caused by a full disk, returns the missing space in bytes, or 1 if the amount is unknown. `None`
    /// for other errors.
    pub fn missing_bytes(&self) -> Option<u64> {
        match self {
            Self::NoSpace { available, needed, .. } => Some(needed.saturating_sub(*available)),
            Self::NoInodes { .. } => Some(1),
            Self::Io { source, .. } | Self::Archive(ArchiveError::Io { cause: source, .. }) => {
                access::is_disk_full(source).then_some(1)
            }
            _ => None,
        }
    }
}

/// The install directory of one subscription, with its releases and the link `current`.
#[derive(Debug, Clone)]
pub struct InstallDir {
    root: PathBuf,
    allow_setuid: bool,
    read_only: bool,
    /// The paths whose content is stored once in `DIR/shared`, and linked from every release.
    shared: Shared,
}

impl InstallDir {
    /// Creates a handle for the install directory `root`, which need not exist yet.
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), allow_setuid: false, read_only: false, shared: Shared::default() }
    }

    /// Sets whether installed files may have the setuid and setgid bits and Linux capabilities.
    #[must_use]
    pub fn with_setuid(self, allow_setuid: bool) -> Self {
        Self { allow_setuid, ..self }
    }

    fn releases(&self) -> PathBuf {
        self.root.join("releases")
    }

    fn staging(&self, transaction: &str) -> PathBuf {
        self.root.join("staging").join(transaction)
    }

    /// The path of the link `current`, through which programs are started.
    pub(crate) fn current_link(&self) -> PathBuf {
        self.root.join("current")
    }

    /// Returns the name of the directory below `releases/` that the link `current` points at. Works for relative and
    /// absolute links.
    pub fn current(&self) -> Option<String> {
        self.current_relative().or_else(|| {
            let target = fs::canonicalize(self.current_link()).ok()?;
            let is_tree = target.parent() == Some(&fs::canonicalize(self.releases()).ok()?) && target.is_dir();
            is_tree.then(|| target.file_name()?.to_str().map(str::to_owned)).flatten()
        })
    }

    fn current_relative(&self) -> Option<String> {
        let target = link::read(&self.current_link()).ok()?;
        let mut parts = target.components();
        match (parts.next(), parts.next(), parts.next()) {
            (Some(Component::Normal(releases)), Some(Component::Normal(name)), None) if releases == "releases" => {
                name.to_str().map(str::to_owned)
            }
            _ => None,
        }
    }

    fn prepare(&self) -> Result<(), InstallError> {
        let all = [self.root.clone(), self.releases(), self.root.join("staging")];
        // Only before the first release is it unknown whether directories that exist would survive a power cut.
        let is_in_use = fs::symlink_metadata(self.current_link()).is_ok();
        let mut device = None;
        self.require_safe_owner()?;
        for directory in &all {
            if !is_in_use || !directory.is_dir() {
                atomic::make_dirs(directory).map_err(InstallError::io("create", directory))?;
            }
            // Detects a file system that was mounted read-only, or has become so.
            access::check_write(directory).map_err(InstallError::io("write in", directory))?;
            let found = Dir::open(directory).and_then(|found| FileStat::of(found.file()));
            let (found, _) = found.map_err(InstallError::io("look at", directory))?.id;
            if *device.get_or_insert(found) != found {
                return Err(InstallError::CrossDevice { path: directory.clone(), other: self.root.clone() });
            }
        }
        self.require_safe_owner()?;
        match fs::symlink_metadata(self.current_link()) {
            Ok(_) if link::read(&self.current_link()).is_err() => {
                Err(InstallError::Occupied { path: self.current_link() })
            }
            Ok(_) => Ok(()),
            // Before the first release is unpacked, checks that `current` can be created.
            Err(_) => {
                link::probe(&self.staging(".link")).map_err(InstallError::io("create a symbolic link in", &self.root))
            }
        }
    }

    /// Fails if this process runs as root, and another user owns or may write to one of the directories that installs
    /// use.
    ///
    /// # Errors
    ///
    /// If a directory is unsafe, or cannot be inspected.
    pub fn require_safe_owner(&self) -> Result<(), InstallError> {
        for name in CHECKED_NAMES.iter().chain(&["releases", "staging", "kept", "listings"]) {
            let path = self.root.join(name);
            find_unsafe_dir(&path).map_err(InstallError::io("look at", &path))?.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Points the link `current` at `releases/<release_dir>`. An error is returned only if the link was not switched.
    ///
    /// # Errors
    ///
    /// If the release is missing, the directory is unsafe or not writable, a path cannot be shared, or the link cannot
    /// be replaced.
    pub fn switch(&self, release_dir: &str) -> Result<(), InstallError> {
        self.point_at(release_dir, false).or_else(|error| self.ok_if_switched(release_dir, error))
    }

    /// Points the link `current` at `releases/<release_dir>` for a rollback. Unlike [`Self::switch`], succeeds even if
    /// files of the previous release cannot be moved to the install directory's `shared/`. Such files stay where they
    /// are.
    ///
    /// # Errors
    ///
    /// If the link cannot be replaced.
    pub fn roll_back(&self, release_dir: &str) -> Result<(), InstallError> {
        self.point_at(release_dir, true).or_else(|error| self.ok_if_switched(release_dir, error))
    }

    fn point_at(&self, release_dir: &str, is_rollback: bool) -> Result<(), InstallError> {
        self.prepare()?;
        let target = self.releases().join(release_dir);
        if !target.is_dir() {
            return Err(InstallError::NotARelease { path: target });
        }
        // Shares what the program has written so far, so that the next release finds it.
        match self.current().map_or(Ok(()), |current| self.share(&current)) {
            Err(error @ InstallError::NotShared(_)) if is_rollback => {
                tracing::warn!(%error, "the rollback target lacks what the abandoned release has saved");
            }
            shared => shared?,
        }
        self.share(release_dir)?;
        let relative = Path::new("releases").join(release_dir);
        let link = self.current_link();
        link::replace(&link, &relative).map_err(InstallError::io("switch", &link))
    }

    /// Returns `Ok` if the link `current` points at `release_dir` despite `error`, else returns the error. In the first
    /// case the new release runs, and the engine must know that. The link is then synced once more, so that it survives
    /// a power cut.
    fn ok_if_switched(&self, release_dir: &str, error: InstallError) -> Result<(), InstallError> {
        if self.current().as_deref() != Some(release_dir) || !self.has_release(release_dir) {
            return Err(error);
        }
        if let Err(cause) = atomic::sync_dir(&self.root) {
            tracing::warn!(%error, %cause, "the link was switched, and might not survive a power cut");
        }
        Ok(())
    }

    /// Removes the staging directory of the install attempt `transaction`.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn discard(&self, transaction: &str) -> Result<(), InstallError> {
        self.require_safe_owner()?;
        Self::remove_tree(&self.staging(transaction))
    }

    /// Whether the install directory has a `releases/` subdirectory, which the first install creates. False while the
    /// directory's disk is missing.
    pub fn exists(&self) -> bool {
        self.releases().is_dir()
    }

    /// Whether `releases/<release_dir>` exists. A directory in `releases/` is always a complete release.
    pub fn has_release(&self, release_dir: &str) -> bool {
        self.releases().join(release_dir).is_dir()
    }

    /// Removes a directory recursively. Fails if something is mounted inside it, because the mounted content would be
    /// deleted too.
    fn remove_tree(path: &Path) -> Result<(), InstallError> {
        mounts::require_none(path).and_then(|()| atomic::remove_tree(path)).map_err(InstallError::io("remove", path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(names: &[&str]) -> (tempfile::TempDir, InstallDir) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let directory = InstallDir::new(scratch.path());
        for name in names {
            fs::create_dir_all(scratch.path().join("releases").join(name)).expect("writable");
        }
        (scratch, directory)
    }

    #[test]
    fn two_names_that_a_file_system_takes_for_one_are_no_fault_of_the_release() {
        let path = PathBuf::from("/app/staging/1/readme");
        let cause = io::ErrorKind::AlreadyExists.into();
        let failure = InstallError::Archive(ArchiveError::Io { action: "create", path, cause }).into_failure();
        assert_eq!(failure.cause, FailureCause::Environment);
        assert!(failure.reason.contains("`/app/staging/1/readme`") && failure.reason.contains("differs only in case"));
    }

    #[test]
    fn current_follows_the_switch_and_is_never_missing() {
        let (scratch, directory) = installed(&["1.0.0-aa", "1.1.0-bb"]);
        assert_eq!(directory.current(), None);
        directory.switch("1.0.0-aa").expect("it exists");
        assert_eq!(directory.current().as_deref(), Some("1.0.0-aa"));
        directory.switch("1.1.0-bb").expect("it exists");
        directory.switch("1.1.0-bb").expect("a step may be repeated");
        assert_eq!(directory.current().as_deref(), Some("1.1.0-bb"));
        assert!(scratch.path().join("current").is_dir());
    }

    #[test]
    fn a_release_that_is_not_there_is_not_switched_to() {
        let (_scratch, directory) = installed(&["1.0.0-aa"]);
        directory.switch("1.0.0-aa").expect("it exists");
        assert!(matches!(directory.switch("2.0.0-cc"), Err(InstallError::NotARelease { .. })));
        assert_eq!(directory.current().as_deref(), Some("1.0.0-aa"));
    }

    #[test]
    fn a_switch_that_failed_after_the_link_had_moved_succeeds() {
        let (scratch, directory) = installed(&["1.0.0-aa", "1.1.0-bb"]);
        directory.switch("1.1.0-bb").expect("it exists");
        let error = || InstallError::io("switch", scratch.path())(io::Error::other("the disk"));
        assert!(directory.ok_if_switched("1.1.0-bb", error()).is_ok());
        assert!(directory.ok_if_switched("1.0.0-aa", error()).is_err());
        fs::remove_dir(scratch.path().join("releases/1.1.0-bb")).expect("it was made above");
        assert!(directory.ok_if_switched("1.1.0-bb", error()).is_err(), "a link to nothing is no release");
    }

    #[test]
    fn a_refusal_of_the_system_says_what_to_do() {
        let refused = |errno: rustix::io::Errno| {
            let error = ArchiveError::Io { action: "write", path: "/opt/app".into(), cause: errno.into() };
            InstallError::Archive(error).into_failure()
        };
        let full = refused(rustix::io::Errno::NOSPC);
        assert_eq!(full.cause, FailureCause::NoSpace);
        assert!(full.reason.contains("/opt/app") && full.reason.contains("free some space there"), "{}", full.reason);
        assert!(refused(rustix::io::Errno::ROFS).reason.contains("it is mounted read-only"));
    }

    #[test]
    fn a_tree_that_a_process_runs_from_is_not_unpacked_again() {
        let (scratch, directory) = installed(&["1.0.0-aa"]);
        assert!(directory.check_unused("1.0.0-aa").is_ok());
        assert!(directory.check_unused("2.0.0-cc").is_ok(), "it is not there");
        let mut sleep = std::process::Command::new("sleep");
        let mut child = sleep.arg("600").current_dir(scratch.path().join("releases/1.0.0-aa")).spawn().expect("sleep");
        let failure = directory.check_unused("1.0.0-aa").map_err(InstallError::into_failure);
        child.kill().expect("it runs");
        child.wait().expect("it was killed");
        let failure = failure.expect_err("it is used");
        assert_eq!(failure.cause, FailureCause::Environment);
        assert!(failure.reason.contains(&format!("process {}", child.id())), "{}", failure.reason);
        assert!(directory.check_unused("1.0.0-aa").is_ok());
    }

    #[test]
    fn a_directory_instead_of_the_link_is_left_alone() {
        let (scratch, directory) = installed(&["1-a"]);
        fs::create_dir(scratch.path().join("current")).expect("writable");
        assert!(matches!(directory.switch("1-a"), Err(InstallError::Occupied { .. })));
    }
}
