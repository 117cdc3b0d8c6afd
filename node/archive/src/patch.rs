//! Makes binary patches between artifacts.
//!
//! Compressed bytes differ everywhere if one file differs. So a patch is made between the files of two artifacts. Only
//! the files that differ, and those that they resemble, are extracted for it.
//!
//! ```text
//! old artifact ─▶ its files ─┐
//!                            ├─▶ new files ─▶ new artifact
//!                patch ──────┘
//! ```

use std::collections::BTreeSet;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use updraft_delta::DeltaError;
use updraft_delta::tree::{
    self, CreateLimits, EntryKind, FileChanges, FileHashes, RecompressingPatch, TemporarySpace, TreeDiff, TreeEntry,
    TreeSink,
};
use updraft_platform::machine;
use updraft_protocol::release::Release;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, ValidEntry};
use super::files::{FileLocation, ReleaseFiles, for_each_block, read_entries};
use super::record::to_tree_entry;
use super::walk::EntrySink;

/// Maximum size of a program that is checked for unknown tables, in bytes. Patches take larger ones as plain bytes.
const MAX_PROGRAM_BYTES: u64 = 256 << 20;

/// A patch that sees through compressed files takes longer to apply. So it must be below this percentage of the plain
/// patch.
const MAX_RECOMPRESSING_PERCENT: usize = 80;

/// The search for compressed streams reads all changed files again. That is not worth it for a plain patch with less than
/// one byte for this many of theirs.
const NEGLIGIBLE_SHARE: u64 = 16_384;

/// An error in making or applying a patch.
#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    /// An artifact cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The patch cannot be made or applied.
    #[error(transparent)]
    Delta(#[from] DeltaError),
    /// A patch cannot describe the new release.
    #[error("it has {0}, which patches cannot describe")]
    Unsupported(&'static str),
    /// The disk lacks the space for the uncompressed data of a patch.
    #[error("{} of temporary disk space are not free", updraft_protocol::units::bytes(*.0))]
    TemporarySpace(u64),
}

/// A stored artifact with the hashes of its files, which are extracted when a patch needs them.
pub struct ArtifactIndex {
    artifact: PathBuf,
    release: Release,
    /// The directory for extracted files.
    temporary: PathBuf,
    files: ReleaseFiles,
    /// BLAKE3, because nothing signed depends on these hashes, and it is the fastest.
    hashes: FileHashes,
    /// Description of a feature of the artifact that patches cannot represent, if it has one.
    unsupported: Option<&'static str>,
}

impl std::fmt::Debug for ArtifactIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArtifactIndex").field("artifact", &self.artifact).finish_non_exhaustive()
    }
}

impl ArtifactIndex {
    /// Reads the `artifact` of `release` once, and writes nothing. Files are later extracted into the directory
    /// `temporary`.
    ///
    /// # Errors
    ///
    /// Fails if the artifact is unreadable, invalid or larger than `release` declares.
    pub fn read(artifact: &Path, release: &Release, temporary: &Path) -> Result<Self, ArchiveError> {
        let mut index = Self {
            artifact: artifact.into(),
            release: release.clone(),
            temporary: temporary.into(),
            files: ReleaseFiles { entries: Vec::new(), locations: Vec::new() },
            hashes: FileHashes::new(),
            unsupported: None,
        };
        read_entries(artifact, release, &mut index)?;
        Ok(index)
    }

    fn extract(&mut self, files: &BTreeSet<usize>) -> Result<(), PatchError> {
        if files.iter().all(|&index| self.is_extracted(index)) {
            return Ok(());
        }
        self.files.extract(&self.artifact, &self.release, &self.temporary, &|index| files.contains(&index))
    }

    pub(super) fn is_extracted(&self, index: usize) -> bool {
        !matches!(self.files.locations[index], FileLocation::Absent)
    }

    /// Paths of the extracted executables that the delta encoder can parse only in part.
    ///
    /// # Errors
    ///
    /// If an extracted file cannot be read.
    pub fn partly_parsed(&self) -> io::Result<Vec<&str>> {
        let mut paths = Vec::new();
        let mut bytes = Vec::new();
        for (index, entry) in self.files.entries.iter().enumerate().filter(|(index, _)| self.is_extracted(*index)) {
            let EntryKind::File { length: length @ ..=MAX_PROGRAM_BYTES } = entry.kind else { continue };
            bytes.clear();
            self.files.open(index)?.take(length).read_to_end(&mut bytes)?;
            if !updraft_delta::is_fully_parsed(&bytes) {
                paths.push(entry.path.as_str());
            }
        }
        Ok(paths)
    }
}

impl EntrySink for ArtifactIndex {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        let is_utf8 = |bytes: &[u8]| str::from_utf8(bytes).is_ok();
        let link: &[u8] = match &entry.object {
            EntryObject::Symlink { target } => target,
            EntryObject::HardLink { target } => target.as_bytes(),
            EntryObject::Directory | EntryObject::File { .. } => b"",
        };
        if !is_utf8(entry.path.as_bytes()) || !is_utf8(link) {
            self.unsupported = Some("names that are not UTF-8");
        }
        if attributes.capabilities.is_some() {
            self.unsupported = Some("files with capabilities");
        }
        if let EntryObject::File { size } = entry.object {
            let mut hasher = blake3::Hasher::new();
            for_each_block(data, size, |block, _| io::Write::write_all(&mut hasher, block))?;
            self.hashes.insert(self.files.entries.len(), hasher.finalize().into());
        }
        self.files.entries.push(to_tree_entry(&entry, attributes));
        self.files.locations.push(FileLocation::Absent);
        Ok(())
    }
}

/// The result of [`make_patch`].
#[derive(Debug)]
pub struct MadePatch {
    pub bytes: Vec<u8>,
    /// The temporary space that applying it needs, if it sees through compressed files.
    pub temporary_bytes: Option<u64>,
    pub opaque_files: Vec<OpaqueFile>,
    /// The reason why no patch through compressed files could be made.
    pub recompression_error: Option<DeltaError>,
}

/// A changed file with compressed data that patches cannot see into.
#[derive(Debug)]
pub struct OpaqueFile {
    pub path: String,
    pub length: u64,
    pub format: &'static str,
}

/// Makes a patch from one artifact to another. If a plain patch has more than `max_plain_bytes`, tries one that sees
/// through compressed files, with their data in `space`. Takes seconds to minutes.
///
/// # Errors
///
/// `PatchError::Unsupported` if `new` has file capabilities or names that are not UTF-8. `PatchError::Delta` if the
/// files cannot be read, or exceed the free memory or the limits of the format.
pub fn make_patch(
    old: &mut ArtifactIndex,
    new: &mut ArtifactIndex,
    max_plain_bytes: u64,
    space: &TemporarySpace<'_>,
) -> Result<MadePatch, PatchError> {
    if let Some(what) = new.unsupported {
        return Err(PatchError::Unsupported(what));
    }
    let changes = FileChanges::find((&old.files.entries, &old.hashes), (&new.files.entries, &new.hashes));
    old.extract(&changes.old_files())?;
    new.extract(&changes.new_files())?;
    let changed_bytes: u64 = changes.new_files().iter().map(|&index| new.files.entries[index].length()).sum();
    let max_plain_bytes = max_plain_bytes.max(changed_bytes / NEGLIGIBLE_SHARE);
    let limits = CreateLimits {
        threads: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        memory_bytes: machine::free_memory().unwrap_or(u64::MAX),
    };
    let (plain, recompressing) = old.files.with_tree(|old| {
        new.files.with_tree(|new| {
            let diff = TreeDiff::with_changes(old, new, changes);
            let plain = diff.create(limits)?;
            let min_saved_bytes = (plain.len() * (100 - MAX_RECOMPRESSING_PERCENT) / 100) as u64;
            let recompressing = (plain.len() as u64 > max_plain_bytes)
                .then(|| diff.create_recompressing(limits, space, min_saved_bytes));
            Ok::<_, DeltaError>((plain, recompressing))
        })
    })?;
    let mut made =
        MadePatch { bytes: plain, temporary_bytes: None, opaque_files: Vec::new(), recompression_error: None };
    match recompressing {
        Some(Ok(RecompressingPatch { bytes, temporary_bytes, opaque_files })) => {
            if let Some(bytes) = bytes.filter(|bytes| bytes.len() < made.bytes.len() * MAX_RECOMPRESSING_PERCENT / 100)
            {
                made.bytes = bytes;
                made.temporary_bytes = Some(temporary_bytes);
            }
            for (index, format) in opaque_files {
                let entry = &new.files.entries[index];
                made.opaque_files.push(OpaqueFile { path: entry.path.clone(), length: entry.length(), format });
            }
        }
        Some(Err(error)) => made.recompression_error = Some(error),
        None => {}
    }
    Ok(made)
}

/// Applies a patch that [`make_patch`] has made, and fails unless the result has the entries and files of `new`.
///
/// # Errors
///
/// If the patch cannot be applied, or makes other files.
pub fn verify_patch(
    old: &ArtifactIndex,
    new: &ArtifactIndex,
    patch: &[u8],
    space: &TemporarySpace<'_>,
) -> Result<(), PatchError> {
    let mut made = HashingSink { old: &old.hashes, entries: Vec::new(), hashes: FileHashes::new(), file: None };
    old.files.with_tree(|old| tree::apply(old, Cursor::new(patch), &mut made, space))?;
    made.end_file();
    if made.entries == new.files.entries && made.hashes == new.hashes {
        Ok(())
    } else {
        Err(DeltaError::HashMismatch.into())
    }
}

/// Collects the entries that a patch makes, and the hashes of their files.
struct HashingSink<'a> {
    old: &'a FileHashes,
    entries: Vec<TreeEntry>,
    hashes: FileHashes,
    /// The hash of the last entry, if the patch makes its content.
    file: Option<blake3::Hasher>,
}

impl HashingSink<'_> {
    fn end_file(&mut self) {
        if let Some(hasher) = self.file.take() {
            self.hashes.insert(self.entries.len() - 1, hasher.finalize().into());
        }
    }
}

impl TreeSink for HashingSink<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        self.end_file();
        self.hashes.extend(same_as.and_then(|index| Some((self.entries.len(), *self.old.get(&index)?))));
        self.file = (same_as.is_none() && matches!(entry.kind, EntryKind::File { .. })).then(blake3::Hasher::new);
        self.entries.push(entry.clone());
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.as_mut().ok_or(io::ErrorKind::InvalidData)?.update(bytes);
        Ok(())
    }
}
