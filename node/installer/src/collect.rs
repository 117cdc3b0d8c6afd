//! Garbage collection: chooses the releases of a directory to retain, and removes the others.
//!
//! A tree is first moved out of `releases/` and only then removed, so that after a crash every tree in `releases/` is
//! complete. The target of `current`, the trees that the caller names and those that a process runs from are never
//! removed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use updraft_platform::atomic;
use updraft_platform::dir::Dir;
use updraft_platform::file::{FileStat, bytes_below};
use updraft_platform::in_use::in_use;
use updraft_platform::{link, mounts};

use super::contents::make_dirs;
use super::kept::KEPT_RELEASES;
use super::{InstallDir, InstallError, tree_ops};

/// Name prefix of the directories in `staging/` that hold releases being removed. The staging directory of an install
/// never has this prefix.
pub(super) const REMOVAL_PREFIX: &str = "leaving-";

/// The reason for retaining a release tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetainReason {
    /// The link `current` points at the release.
    Current,
    /// The caller asked to keep the release: it is installed, was installed before, or is being installed.
    Kept,
    /// The release is not needed, but is new enough to be retained to reach the minimum number of releases.
    Spare,
    /// The process with this id uses the tree.
    Running(u32),
    /// This mount point lies inside the release's directory, so removing the release would delete the mounted content.
    Mounted(PathBuf),
    /// The release may be in use: the check failed with this error message.
    Unknown(String),
}

/// An unpacked release in `releases/`, with the decision whether garbage collection retains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseTree {
    pub name: String,
    /// The reason for retaining the tree; `None` if it is to be removed.
    pub retained: Option<RetainReason>,
}

impl InstallDir {
    /// Decides which releases in `releases/` to retain, and lists all of them, newest first. Retains the current
    /// release and those named in `keep`. If these are fewer than `at_least`, also retains the newest others up to that
    /// number. Releases in use are always retained.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn plan_retention(&self, keep: &[String], at_least: u32) -> Result<Vec<ReleaseTree>, InstallError> {
        let current = self.current();
        let names = newest_first(&self.releases())?;
        let kept = |name: &String| {
            if current.as_ref() == Some(name) {
                return Some(RetainReason::Current);
            }
            keep.contains(name).then_some(RetainReason::Kept)
        };
        let certain = names.iter().filter(|name| kept(name).is_some()).count();
        let mut spares = usize::try_from(at_least).unwrap_or(usize::MAX).saturating_sub(certain);
        let mut trees: Vec<ReleaseTree> = Vec::with_capacity(names.len());
        for name in names {
            let retained = kept(&name).or_else(|| {
                spares = spares.checked_sub(1)?;
                Some(RetainReason::Spare)
            });
            trees.push(ReleaseTree { name, retained });
        }
        if trees.iter().any(|tree| tree.retained.is_none()) {
            let used = in_use(&self.releases(), &self.current_link()).and_then(|used| Ok((used, mounts::all()?)));
            for tree in trees.iter_mut().filter(|tree| tree.retained.is_none()) {
                tree.retained = self.in_use_reason(&tree.name, &used);
            }
        }
        Ok(trees)
    }

    /// Returns the reason to retain the release `name` if a process or a mount uses it. `used` holds the process id for
    /// each release in use, and all mount points. If `used` is an error, the release may be in use, and is retained.
    fn in_use_reason(
        &self,
        name: &str,
        used: &io::Result<(BTreeMap<String, u32>, Vec<PathBuf>)>,
    ) -> Option<RetainReason> {
        let (running, mount_points) = match used {
            Ok(used) => used,
            Err(error) => return Some(RetainReason::Unknown(error.to_string())),
        };
        let mounted =
            || Some(RetainReason::Mounted(mounts::within(mount_points, &self.releases().join(name))?.to_owned()));
        running.get(name).copied().map(RetainReason::Running).or_else(mounted)
    }

    /// Removes the releases that [`InstallDir::plan_retention`] does not retain, and empties `staging/`. Continues
    /// after a failure, and returns the first error. Must not be called while a release is being unpacked.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn collect_garbage(&self, keep: &[String], at_least: u32) -> Result<(), InstallError> {
        self.require_safe_owner()?;
        let mut outcome = Ok(());
        // The oldest first, so that the files written into it are also the first to be pruned from `kept/`.
        for tree in self.plan_retention(keep, at_least)?.into_iter().rev().filter(|tree| tree.retained.is_none()) {
            outcome = outcome.and(self.remove_release(&tree.name));
        }
        for name in self.leftovers()? {
            outcome = outcome.and(match name.strip_prefix(REMOVAL_PREFIX) {
                Some(tree) => self.finish_removal(tree),
                None => Self::remove_tree(&self.staging(&name)),
            });
        }
        self.prune_listings();
        outcome.and(self.remove_temp_links()).and(self.prune_kept(KEPT_RELEASES))
    }

    /// Removes the temporary links that interrupted switches of `current` left in the install directory. Temporary
    /// files stay: `updraft launch` may be writing its record through one right now.
    fn remove_temp_links(&self) -> Result<(), InstallError> {
        let links = entries_of_type(&self.root, fs::FileType::is_symlink)?;
        for name in links.iter().filter(|name| atomic::is_temp_name(OsStr::new(name))) {
            let path = self.root.join(name);
            link::remove(&path).map_err(InstallError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Removes `releases/<name>`, which disappears from `releases/` atomically. A release in the lower layer of an
    /// overlay file system stays: it cannot be moved, and removing it would free no space.
    pub(super) fn remove_release(&self, name: &str) -> Result<(), InstallError> {
        let tree = self.releases().join(name);
        let moved = self.staging(&format!("{REMOVAL_PREFIX}{name}"));
        mounts::require_none(&tree).map_err(InstallError::io("move out", &tree))?;
        let staging = self.root.join("staging");
        make_dirs(&staging).map_err(InstallError::io("create", &staging))?;
        self.finish_removal(name)?;
        match atomic::rename(&tree, &moved) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                tracing::info!(path = %tree.display(), "an old release stays, because it belongs to the image of this system");
                Ok(())
            }
            Err(error) => Err(InstallError::io("move out", &tree)(error)),
            Ok(()) => self.finish_removal(name),
        }
    }

    /// Deletes the release `name` after it was moved from `releases/` to `staging/`. Files that a program or a person
    /// wrote into it are preserved as `kept/<name>`. A subdirectory that another user owns cannot be moved out of its
    /// parent. So the release's own files are deleted first, and the rest is moved as a whole.
    fn finish_removal(&self, name: &str) -> Result<(), InstallError> {
        let staging = self.root.join("staging");
        let moved = format!("{REMOVAL_PREFIX}{name}");
        let path = staging.join(&moved);
        if FileStat::at(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(());
        }
        mounts::require_none(&path).map_err(InstallError::io("remove", &path))?;
        let keep = || -> io::Result<()> {
            let parent = Dir::open(&staging)?;
            let tree = parent.dir(moved.as_bytes())?;
            if !tree_ops::clear(&tree, &mut Vec::new(), &self.written_paths(name, &tree)?)? {
                let kept =
                    self.move_to_kept(name.as_bytes(), |kept, new| parent.rename(moved.as_bytes(), kept, new))?;
                tracing::warn!(path = %kept.display(), "a release was removed; what was written into it is kept there");
            }
            Ok(())
        };
        self.keeping_stamps(keep).map_err(InstallError::io("keep the files of a program in", &path))?;
        Self::remove_tree(&path)
    }

    /// Returns the total size in bytes of the files at and below `path`, which is relative to the install directory.
    /// Unreadable entries count as zero.
    pub fn disk_usage(&self, path: &str) -> u64 {
        bytes_below(&self.root.join(path))
    }

    /// Frees disk space for an update. Removes all releases except the current one and those in use. In `kept/`,
    /// retains only the files of the most recently removed release.
    pub(super) fn reclaim_space(&self) {
        // Without `current`, the running release is unknown.
        if self.current().is_some() {
            let freed = self.collect_garbage(&[], 1).and(self.prune_kept(1));
            if let Err(error) = freed {
                tracing::warn!(%error, "the disk is full, and not everything could be removed");
            }
        }
    }

    /// The names of the directories that interrupted steps left in staging.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn leftovers(&self) -> Result<Vec<String>, InstallError> {
        directories(&self.root.join("staging"))
    }

    /// The names of the trees below `releases/`, in no order. Entries that are not directories belong to somebody else,
    /// and are ignored.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn release_names(&self) -> Result<Vec<String>, InstallError> {
        directories(&self.releases())
    }
}

/// The names of the subdirectories of `directory`, the newest first. Sorted by ctime, which shows when a subdirectory
/// was moved there. The modification time does not, because it comes from the release's archive.
pub(super) fn newest_first(directory: &Path) -> Result<Vec<String>, InstallError> {
    let with_ctime = |name: String| Some((FileStat::at(&directory.join(&name)).ok()?.changed_ns, name));
    let mut aged: Vec<_> = directories(directory)?.into_iter().filter_map(with_ctime).collect();
    aged.sort();
    Ok(aged.into_iter().rev().map(|(_, name)| name).collect())
}

/// The names of the subdirectories of `directory`, which need not exist. Names that are not UTF-8 are ignored.
fn directories(directory: &Path) -> Result<Vec<String>, InstallError> {
    entries_of_type(directory, fs::FileType::is_dir)
}

/// The names of the entries of one file type in `directory`; none if it is missing.
fn entries_of_type(directory: &Path, is_kind: fn(&fs::FileType) -> bool) -> Result<Vec<String>, InstallError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(InstallError::io("read", directory)(error)),
    };
    let name =
        |entry: fs::DirEntry| Ok(is_kind(&entry.file_type()?).then(|| entry.file_name().into_string().ok()).flatten());
    let names: io::Result<Vec<Option<String>>> = entries.map(|entry| entry.and_then(name)).collect();
    Ok(names.map_err(InstallError::io("read", directory))?.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests;
