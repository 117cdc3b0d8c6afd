//! Builds the directory tree of a release from the installed tree of an older release and a patch. Only changed files
//! are written.
//!
//! The new tree is then packed again, because other nodes may need the artifact.
//!
//! Files that stayed the same are copied by the system. If the file system can do that (XFS, Btrfs), both copies share
//! their blocks until one is changed, which takes neither time nor space.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use updraft_delta::tree::{self, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeEntry, TreeSink};
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::ReleaseContent;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, EntryValidator, RelPath};
use super::pack::ArchiveWriter;
use super::patch::{PatchError, validate_entry};
use super::record::EntryList;
use super::source::{BLOCK_BYTES, read_some};
use super::staging::{StagingWriter, UnpackedTree, append};
use super::unpack::require_equal;
use super::walk::EntrySink as _;

/// The installed tree to which a patch is applied. The methods fail for a file that has changed since it was installed.
pub(crate) trait BaseTree {
    fn open(&self, path: &str) -> io::Result<File>;

    /// Copies the tree's file at `path` into the empty file `to`.
    fn copy(&self, path: &str, to: &mut File) -> io::Result<()>;
}

/// Applies `patch` to `old` within `space`, and writes the new tree into `staging`, an empty directory. `record` lists the entries of
/// the old release's artifact. Fails if the new tree exceeds or differs from `expected`, the signed size and digest.
/// `should_continue` is polled regularly.
pub(crate) fn unpack_patched(
    old: &dyn BaseTree,
    record: EntryList,
    (patch, space): (impl Read + Seek, &TemporarySpace<'_>),
    expected: &ReleaseContent,
    staging: &Path,
    allow_setuid: bool,
    should_continue: &mut dyn FnMut() -> bool,
) -> Result<UnpackedTree, PatchError> {
    let entries = record.0;
    let open = |index: usize| -> io::Result<Box<dyn ReadSeek + '_>> { Ok(Box::new(old.open(&entries[index].path)?)) };
    let mut new = PatchedTree {
        old,
        entries: &entries,
        staging: StagingWriter::open(staging, allow_setuid, should_continue)?,
        validator: EntryValidator::new(),
        writing: None,
        entries_left: expected.entries,
        bytes_left: expected.length,
    };
    tree::apply(SourceTree { entries: &entries, open: &open }, patch, &mut new, space)?;
    let unpacked = new.staging.finish()?;
    // A stolen publisher key can sign a patch that produces other files.
    require_equal("content's sha256", &expected.sha256, &unpacked.content.sha256)?;
    Ok(unpacked)
}

/// Rebuilds the original artifact from an installed tree, writes it to `out`, and returns its manifest. `record` lists
/// the artifact's entries.
pub(crate) fn repack(
    tree: &dyn BaseTree,
    record: EntryList,
    level: u8,
    out: &mut impl Write,
) -> Result<Manifest, PatchError> {
    let mut packer = ArchiveWriter::new(out, level.into(), 1)?;
    let (mut validator, mut block) = (EntryValidator::new(), vec![0; BLOCK_BYTES]);
    for entry in record.0 {
        let (valid, attributes) = validate_entry(&mut validator, &entry)?;
        packer.header(&valid, &attributes, &[])?;
        let EntryKind::File { length } = entry.kind else { continue };
        let failed = |cause| ArchiveError::io("read", &entry.path, cause);
        let mut file = tree.open(&entry.path).map_err(failed)?;
        loop {
            match read_some(&mut file, &mut block).map_err(failed)? {
                0 => break,
                read => packer.data(&block[..read])?,
            }
        }
        packer.pad(length)?;
    }
    Ok(packer.finish()?.manifest)
}

struct PatchedTree<'a> {
    old: &'a dyn BaseTree,
    entries: &'a [TreeEntry],
    staging: StagingWriter<'a>,
    validator: EntryValidator,
    writing: Option<PartialFile>,
    /// Number of entries that may still be written. `bytes_left` is the same limit for the bytes of their files.
    entries_left: u64,
    bytes_left: u64,
}

/// A new file whose content is still being written.
struct PartialFile {
    file: File,
    path: RelPath,
    attributes: EntryAttributes,
    left: u64,
}

impl TreeSink for PatchedTree<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        let too_much = || io::Error::other("the patch makes more than was signed");
        self.entries_left = self.entries_left.checked_sub(1).ok_or_else(too_much)?;
        let (valid, attributes) = validate_entry(&mut self.validator, entry)?;
        let EntryObject::File { size } = valid.object else {
            return self.staging.accept(valid, &attributes, &mut io::empty());
        };
        self.bytes_left = self.bytes_left.checked_sub(size).ok_or_else(too_much)?;
        let mut file = self.staging.create(&valid, &attributes)?;
        if let Some(index) = same_as {
            let old = &self.entries[index];
            if old.kind != (EntryKind::File { length: size }) {
                return Err(io::Error::other("the patch reuses an old file of another size"));
            }
            self.old.copy(&old.path, &mut file)?;
        }
        let left = if same_as.is_some() { 0 } else { size };
        self.writing = Some(PartialFile { file, path: valid.path, attributes, left });
        self.end_file()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let writing = self.writing.as_mut().ok_or(io::ErrorKind::InvalidData)?;
        writing.left = writing.left.saturating_sub(bytes.len() as u64);
        append(&mut writing.file, bytes, writing.left == 0)?;
        self.end_file()
    }
}

impl PatchedTree<'_> {
    /// Sets the mode and modification time of the file that is being written, if its content is complete.
    fn end_file(&mut self) -> io::Result<()> {
        match self.writing.take_if(|writing| writing.left == 0) {
            Some(PartialFile { file, path, attributes, .. }) => Ok(self.staging.complete(&path, &attributes, &file)?),
            None => Ok(()),
        }
    }
}
