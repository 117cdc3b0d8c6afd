//! Stages the tree of a release: unpacks it in `staging/`, verifies and lists it, and moves it to `releases/`.

use std::path::{Path, PathBuf};

use updraft_archive::{FileDigests, UnpackedTree};
use updraft_platform::atomic;
use updraft_platform::file;
use updraft_platform::in_use::in_use;
use updraft_protocol::release::Release;

use super::{InstallDir, InstallError};

/// Free bytes that must remain after unpacking.
const RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Estimated disk space that a file, link or directory needs in addition to its content, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 4096;

impl InstallDir {
    fn check_space(&self, release: &Release) -> Result<(), InstallError> {
        let free = file::free_space(&self.root).map_err(InstallError::io("look at", &self.root))?;
        let path = self.root.clone();
        let entries = release.content.entries;
        let overhead = entries.saturating_mul(ENTRY_OVERHEAD_BYTES);
        let needed = release.content.length.saturating_add(overhead).saturating_add(RESERVE_BYTES);
        match free.inodes {
            Some(available) if available < entries => Err(InstallError::NoInodes { path, available, needed: entries }),
            _ if free.bytes < needed => Err(InstallError::NoSpace { path, available: free.bytes, needed }),
            _ => Ok(()),
        }
    }

    /// Fails if a process runs from `releases/<release_dir>`, because a running release must not be replaced.
    ///
    /// # Errors
    ///
    /// If the release is in use, or the processes cannot be inspected.
    pub fn check_unused(&self, release_dir: &str) -> Result<(), InstallError> {
        if !self.has_release(release_dir) {
            return Ok(());
        }
        let path = self.releases().join(release_dir);
        let used = in_use(&self.releases(), &self.current_link()).map_err(InstallError::io("see who uses", &path))?;
        match used.get(release_dir) {
            Some(&pid) => Err(InstallError::InUse { path, pid }),
            None => Ok(()),
        }
    }

    /// Unpacks `artifact` and makes it `releases/<release_dir>`, verified and durable. Polls `keep_going` for
    /// cancellation. Returns a note for the operator, if there is one.
    ///
    /// # Errors
    ///
    /// If space or inodes are short, the directory is unsafe or not writable, the tree to replace is in use, a path
    /// cannot be shared, the artifact is invalid, or the work is cancelled.
    pub fn stage(
        &self,
        transaction: &str,
        release: &Release,
        artifact: &Path,
        release_dir: &str,
        keep_going: &mut dyn FnMut() -> bool,
    ) -> Result<Option<String>, InstallError> {
        self.stage_with(transaction, release, release_dir, |staging| {
            Ok(updraft_archive::unpack(artifact, release, staging, self.allow_setuid, keep_going)?)
        })
    }

    /// Stages a release like [`Self::stage`], but calls `unpack` to write the release's files into the staging
    /// directory.
    pub(super) fn stage_with(
        &self,
        transaction: &str,
        release: &Release,
        release_dir: &str,
        unpack: impl FnOnce(&Path) -> Result<UnpackedTree, InstallError>,
    ) -> Result<Option<String>, InstallError> {
        self.prepare()?;
        if !self.is_installed(release_dir) {
            self.check_unused(release_dir)?;
        } else if self.is_intact(release_dir)? {
            return Ok(None);
        }
        let staging = self.make_staging(transaction, release)?;
        let unpacked = unpack(&staging).inspect_err(|_| {
            // A partial tree is useless; the error that matters is the first.
            let _ = self.discard(transaction);
        })?;
        self.commit_staged(&staging, release_dir, &unpacked.files)?;
        self.write_entry_list(release_dir, &unpacked.record);
        Ok(unpacked.unprivileged.warning())
    }

    /// Moves the unpacked release from `staging` to `releases/<name>`. If that release is already installed, it is
    /// repaired from `staging` instead.
    pub(super) fn commit_staged(&self, staging: &Path, name: &str, files: &FileDigests) -> Result<(), InstallError> {
        // If somebody removed the link, its former target was in use all the same.
        self.share(&self.current().unwrap_or_else(|| name.to_owned()))?;
        self.share_new(staging, name)?;
        if self.is_installed(name) {
            let listing = self.listing(name).map_or_else(|| self.create_listing(staging, name, files), Ok)?;
            return self.repair(staging, name, listing);
        }
        let listing = self.create_listing(staging, name, files)?;
        self.remove_release(name)?;
        if self.has_release(name) {
            return self.repair(staging, name, listing);
        }
        let target = self.releases().join(name);
        atomic::rename(staging, &target).map_err(InstallError::io("rename to", &target))
    }

    /// Makes an empty directory in staging, if there is space for `release`.
    fn make_staging(&self, transaction: &str, release: &Release) -> Result<PathBuf, InstallError> {
        self.discard(transaction)?;
        if self.check_space(release).is_err() {
            self.reclaim_space();
            self.check_space(release)?;
        }
        let staging = self.staging(transaction);
        atomic::make_dir(&staging).map_err(InstallError::io("create", &staging))?;
        Ok(staging)
    }
}

#[cfg(test)]
mod tests;
