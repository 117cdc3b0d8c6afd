//! Installs a release from the one that is installed and a chain of patches.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use updraft_archive::{BaseTree, EntryAttributes, EntryList, PatchFile, RelPath, ReleaseFiles, append, for_each_block};
use updraft_engine::install::release_dir;
use updraft_platform::atomic;
use updraft_platform::dir::Dir;
use updraft_platform::file::{self, FileStat};
use updraft_protocol::digest::{Digest, Hasher};

use super::listing::{StatAtHashing, TreeListing, changed_error};
use super::{InstallDir, InstallError};

/// Minimum size, in bytes, of a file that is linked although the new release gives it another modification time. The
/// link keeps the old time. Smaller files are copied, because tools such as Python compare the times of source files.
const MIN_RETIMED_LINK_BYTES: u64 = 1 << 20;

/// An installed release's directory, as the base that a patch is applied to.
struct PatchBaseTree {
    tree: Dir,
    listing: RefCell<TreeListing>,
    may_link: bool,
}

impl BaseTree for PatchBaseTree {
    fn open(&self, path: &str) -> io::Result<File> {
        Ok(self.listing.borrow_mut().open(&self.tree, path)?.0)
    }

    fn copy(&self, path: &str, to: &mut File) -> io::Result<Digest> {
        let (mut file, sha256, stat) = self.listing.borrow_mut().open(&self.tree, path)?;
        if !file::reflink(&file, to) {
            // A copy reads the data anyway, so damage by the disk does not reach the new release.
            let mut hasher = Hasher::new();
            for_each_block(&mut file, stat.size, |block, is_end| {
                hasher.update(block);
                append(to, block, is_end)
            })?;
            if hasher.finish() != sha256 {
                return Err(changed_error(path));
            }
        }
        if FileStat::of(&file)? == stat { Ok(sha256) } else { Err(changed_error(path)) }
    }

    fn link(&self, path: &str, attributes: &EntryAttributes, to: &Dir, new: &RelPath) -> io::Result<Option<Digest>> {
        if !self.may_link || attributes.is_privileged() {
            return Ok(None);
        }
        let (_, sha256, stat) = self.listing.borrow_mut().open(&self.tree, path)?;
        let has_time = stat.modified_seconds() == attributes.modified || stat.size >= MIN_RETIMED_LINK_BYTES;
        if stat.mode != attributes.file_mode()
            || !has_time
            || !self.tree.hard_link(path.as_bytes(), to, new.as_bytes())?
        {
            return Ok(None);
        }
        let linked = to.stat(new.as_bytes())?;
        if (linked.id, linked.size, linked.modified_ns) != (stat.id, stat.size, stat.modified_ns) {
            return Err(changed_error(path));
        }
        self.listing.borrow_mut().set_stamp(path.as_bytes(), StatAtHashing::of(&linked));
        Ok(Some(sha256))
    }
}

impl InstallDir {
    /// Sets whether programs never write to the files of a release, so that releases may share files as hard links.
    #[must_use]
    pub fn with_read_only(self, read_only: bool) -> Self {
        Self { read_only, ..self }
    }

    fn record_path(&self, name: &str) -> PathBuf {
        self.root.join("listings").join(format!("{name}.record"))
    }

    /// Saves the list of archive entries of the release `name`, which is needed to patch or repack that release. A
    /// failure is only logged.
    pub(super) fn write_entry_list(&self, name: &str, record: &EntryList) {
        let written = serde_json::to_vec(record).map_err(io::Error::from);
        if let Err(error) = written.and_then(|bytes| atomic::write_unsynced(&self.record_path(name), &bytes, 0o644)) {
            // Then the next release is unpacked from its artifact.
            tracing::debug!(%error, name, "the entries of a release cannot be recorded");
        }
    }

    /// Stages a release like [`Self::stage`], but builds it from the current release: with the patches `before`, in
    /// their order, and then with `last`.
    ///
    /// # Errors
    ///
    /// As [`Self::stage`], and `InstallError::Patch` if a patch is invalid, or a file that it needs is missing or was
    /// changed.
    pub fn stage_patched(
        &self,
        transaction: &str,
        before: &[PatchFile<'_>],
        last: &PatchFile<'_>,
        keep_going: &dyn Fn() -> bool,
    ) -> Result<Option<String>, InstallError> {
        let base = &before.first().unwrap_or(last).step.from.artifact;
        let to = &last.step.to;
        self.stage_with(transaction, to, &release_dir(to), |staging| {
            let old = self.files_with(base).map_err(InstallError::io("use the release in", &self.root))?;
            let unpacked = self.keeping_stamps(|| {
                let old = updraft_archive::apply_chain(old, before, &self.root.join("staging"), keep_going)?;
                updraft_archive::unpack_patched(&old, last, staging, self.allow_setuid, keep_going)
            });
            unpacked.map_err(|error| InstallError::Patch { name: self.current().unwrap_or_default(), error })
        })
    }

    /// The files of an installed release that has `artifact`, under any version. The current release is preferred.
    ///
    /// # Errors
    ///
    /// If no such release is installed, or its listing is lost.
    pub fn files_with(&self, artifact: &Digest) -> io::Result<ReleaseFiles> {
        let name = self
            .current()
            .into_iter()
            .chain(self.release_names().unwrap_or_default())
            .find(|name| name.ends_with(&artifact.short()));
        self.files(&name.ok_or(io::ErrorKind::NotFound)?)
    }

    /// The files of the installed release `name`. Reading a file that was changed since the install fails.
    pub(crate) fn files(&self, name: &str) -> io::Result<ReleaseFiles> {
        let record = serde_json::from_slice(&fs::read(self.record_path(name))?)?;
        let listing = RefCell::new(self.listing(name).ok_or(io::ErrorKind::NotFound)?);
        let tree = PatchBaseTree { tree: Dir::open(&self.releases().join(name))?, listing, may_link: self.read_only };
        Ok(ReleaseFiles::installed(&(Rc::new(tree) as Rc<dyn BaseTree>), record))
    }

    /// Runs `change`, which adds or removes hard links to files of installed releases. That changes the ctime of these
    /// files, so the next inspection would read them all. Records the new ctime of each file that was untouched before.
    pub(super) fn keeping_stamps<T>(&self, change: impl FnOnce() -> T) -> T {
        let names = if self.read_only { self.release_names().unwrap_or_default() } else { Vec::new() };
        let open = |name: String| {
            let listing = self.listing(&name)?;
            let tree = Dir::open(&self.releases().join(&name)).ok()?;
            Some((listing.untouched_files(&tree), listing, tree, name))
        };
        let releases: Vec<_> = names.into_iter().filter_map(open).collect();
        let result = change();
        for (untouched, mut listing, tree, name) in releases {
            let mut is_changed = false;
            for (path, before) in untouched {
                let Ok(now) = tree.stat(&path) else { continue };
                let is_relinked = (before.has_hard_links || now.has_hard_links)
                    && now != before
                    && now == FileStat { changed_ns: now.changed_ns, has_hard_links: now.has_hard_links, ..before };
                if is_relinked {
                    listing.set_stamp(&path, StatAtHashing::of(&now));
                    is_changed = true;
                }
            }
            if is_changed && let Err(error) = self.write_listing(&name, &listing) {
                tracing::debug!(%error, "a listing cannot be written");
            }
        }
        result
    }
}

#[cfg(test)]
mod tests;
