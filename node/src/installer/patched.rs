//! Installs a release from the one that is installed and a patch. Packs an installed release again.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use updraft_delta::tree::TemporarySpace;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;

use super::listing::{StatAtHashing, TreeListing, changed_error};
use super::{InstallDir, InstallError};
use crate::archive::{self, ArchiveError, BaseTree, EntryList, PatchError};
use crate::common::atomic;
use crate::engine::install::release_dir;
use crate::engine::io::PatchStep;
use crate::platform::dir::Dir;
use crate::platform::file::FileStat;

/// The installed release's directory, as the base that a patch is applied to. Reading a file that was changed since the
/// install fails.
struct PatchBaseTree {
    tree: Dir,
    listing: TreeListing,
}

impl BaseTree for PatchBaseTree {
    fn open(&self, path: &str) -> io::Result<File> {
        Ok(self.listing.open(&self.tree, path)?.0)
    }

    fn copy(&self, path: &str, to: &mut File) -> io::Result<()> {
        let (mut file, stamp) = self.listing.open(&self.tree, path)?;
        io::copy(&mut file, to)?;
        if StatAtHashing::of(&FileStat::of(&file)?) == stamp { Ok(()) } else { Err(changed_error(path)) }
    }
}

impl InstallDir {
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

    /// Stages a release like [`Self::stage`], but builds it from the current release and the file `patch` instead of a
    /// full artifact.
    ///
    /// # Errors
    ///
    /// As [`Self::stage`], and `InstallError::Patch` if the patch is invalid, or a file that it needs is missing or
    /// was changed.
    pub fn stage_patched(
        &self,
        transaction: &str,
        step: &PatchStep,
        patch: &Path,
        release_dir: &str,
        keep_going: &mut dyn FnMut() -> bool,
    ) -> Result<Option<String>, InstallError> {
        let PatchStep { from, to, .. } = step;
        self.stage_with(transaction, to, release_dir, |staging| {
            let (old, record, name) =
                self.patch_base(from).map_err(InstallError::io("use the release in", &self.root))?;
            let patch = File::open(patch).map(BufReader::new).map_err(InstallError::io("open", patch))?;
            let keep_going = RefCell::new(keep_going);
            let should_continue = || (*keep_going.borrow_mut())();
            let space = match step.patch.temporary_bytes {
                // The artifact may still fit, so this is a failure of the patch.
                Some(bytes) if self.check_space(to, bytes).is_err() => {
                    return Err(InstallError::Patch { name, error: PatchError::TemporarySpace(bytes) });
                }
                Some(bytes) => {
                    let directory = staging.parent().unwrap_or(staging);
                    let file = tempfile::tempfile_in(directory).map_err(InstallError::io("write to", directory))?;
                    TemporarySpace::new(file, bytes, &should_continue)
                }
                None => TemporarySpace::none(),
            };
            let (patch, poll) = ((patch, &space), &mut &should_continue);
            let unpacked = archive::unpack_patched(&old, record, patch, &to.content, staging, self.allow_setuid, poll);
            unpacked.map_err(|error| InstallError::Patch { name, error })
        })
    }

    /// Packs the installed release `name` into `out` in the same way as its artifact was packed, at the zstd `level`.
    /// Fails if a file was changed.
    pub(crate) fn pack(&self, name: &str, level: u8, out: &mut impl io::Write) -> Result<Manifest, PatchError> {
        let failed = |cause| ArchiveError::Io { action: "pack", path: self.releases().join(name), cause };
        let (tree, record) = self.open_tree(name).map_err(failed)?;
        archive::repack(&tree, record, level, out)
    }

    /// Opens `release` as the base of a patch, and returns its directory, its artifact's entry list and its directory
    /// name. Fails unless it is the current release and its listing and entry list can be read.
    fn patch_base(&self, release: &Release) -> io::Result<(PatchBaseTree, EntryList, String)> {
        let name = self.current().filter(|name| *name == release_dir(release)).ok_or(io::ErrorKind::NotFound)?;
        let (tree, record) = self.open_tree(&name)?;
        Ok((tree, record, name))
    }

    fn open_tree(&self, name: &str) -> io::Result<(PatchBaseTree, EntryList)> {
        let record = serde_json::from_slice(&fs::read(self.record_path(name))?)?;
        let listing = self.listing(name).ok_or(io::ErrorKind::NotFound)?;
        Ok((PatchBaseTree { tree: Dir::open(&self.releases().join(name))?, listing }, record))
    }
}
