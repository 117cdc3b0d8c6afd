//! Binary patches between artifacts.
//!
//! Compressed bytes differ everywhere if one file differs. So a patch is made between the files of two artifacts. To
//! apply it, the new files are packed again as the publisher packed them, which gives the same artifact. This works for
//! trees that Updraft packed, and for single files.
//!
//! ```text
//! old artifact ─▶ its files ─┐
//!                            ├─▶ new files ─▶ new artifact
//!                patch ──────┘
//! ```

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use updraft_delta::DeltaError;
use updraft_delta::tree::{
    self, CreateLimits, EntryKind, ReadSeek, RecompressingPatch, SourceTree, TemporarySpace, TreeDiff, TreeEntry,
    TreeSink,
};
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::{ArtifactFormat, ReleaseContent};

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, EntryValidator, RelPath, ValidEntry};
use super::pack::{ArchiveWriter, ManifestWriter};
use super::record::to_tree_entry;
use super::source::{ArtifactFile, BLOCK_BYTES, read_some};
use super::walk::{EntrySink, walk};
use crate::platform::file::FileExt as _;
use crate::platform::machine;

/// The placeholder path of a single-file artifact in a patch. The file's real name may contain the version, and is not
/// part of the artifact.
const SINGLE_FILE: &[u8] = b"file";

/// Maximum size of a program that is checked for unknown tables, in bytes. Patches take larger ones as plain bytes.
const MAX_PROGRAM_BYTES: u64 = 256 << 20;

/// A patch that sees through compressed files takes longer to apply. So it must be below this percentage of the plain
/// patch.
const MAX_RECOMPRESSING_PERCENT: usize = 80;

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
    /// The disk has space for the new release, but not for applying the patch.
    #[error("{} of temporary disk space are not free", updraft_protocol::units::bytes(*.0))]
    TemporarySpace(u64),
}

/// The unpacked files of an artifact, concatenated in one temporary file.
#[derive(Debug)]
pub struct ArtifactFiles {
    entries: Vec<TreeEntry>,
    /// Offset of each entry's data in `content`.
    starts: Vec<u64>,
    content: File,
    /// Description of a feature of the artifact that patches cannot represent, if it has one.
    unsupported: Option<&'static str>,
}

impl ArtifactFiles {
    /// Unpacks the artifact at `path` into `out`, an empty file. `signed` gives the maximum content size and number of
    /// entries.
    ///
    /// # Errors
    ///
    /// Fails if the artifact is unreadable, invalid or larger than `signed` declares, or if `out` cannot be
    /// written.
    pub fn read(path: &Path, format: ArtifactFormat, signed: &ReleaseContent, out: File) -> Result<Self, ArchiveError> {
        let artifact = ArtifactFile::open(path)?;
        let mut unpacked = Self { entries: Vec::new(), starts: Vec::new(), content: out, unsupported: None };
        let name = RelPath::parse(SINGLE_FILE)?;
        walk(&artifact, format, &name, Some(signed), &mut unpacked, &mut |_| ())?;
        Ok(unpacked)
    }

    /// Paths of the executables that the delta encoder can parse only in part.
    pub(crate) fn partly_parsed(&self) -> io::Result<Vec<&str>> {
        let (mut paths, mut bytes) = (Vec::new(), Vec::new());
        for (entry, start) in self.entries.iter().zip(&self.starts) {
            let EntryKind::File { length: length @ ..=MAX_PROGRAM_BYTES } = entry.kind else { continue };
            bytes.clear();
            SectionReader { content: &self.content, start: *start, position: 0 }
                .take(length)
                .read_to_end(&mut bytes)?;
            if !updraft_delta::is_fully_parsed(&bytes) {
                paths.push(entry.path.as_str());
            }
        }
        Ok(paths)
    }

    fn with_tree<T>(&self, run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        let open = |index: usize| -> io::Result<Box<dyn ReadSeek + '_>> {
            Ok(Box::new(SectionReader { content: &self.content, start: self.starts[index], position: 0 }))
        };
        run(SourceTree { entries: &self.entries, open: &open })
    }
}

impl EntrySink for ArtifactFiles {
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
        let entry = to_tree_entry(&entry, attributes);
        let start = self.content.stream_position().map_err(ArchiveError::Output)?;
        if let EntryKind::File { length } = entry.kind {
            copy(data, length, &mut self.content)?;
        }
        self.starts.push(start);
        self.entries.push(entry);
        Ok(())
    }
}

/// Copies a file of `length` bytes. Unlike `io::copy`, the error shows whether reading or writing failed.
fn copy(from: &mut dyn Read, length: u64, to: &mut File) -> io::Result<()> {
    let mut block = buffer_for(length);
    loop {
        match read_some(from, &mut block)? {
            0 => return Ok(()),
            read => to.write_all(&block[..read]).map_err(ArchiveError::Output)?,
        }
    }
}

/// Allocates a copy buffer for a file of `length` bytes, no larger than the file, because most files are small.
fn buffer_for(length: u64) -> Vec<u8> {
    vec![0; usize::try_from(length).unwrap_or(BLOCK_BYTES).min(BLOCK_BYTES)]
}

/// Reads one file out of the concatenated content of `ArtifactFiles`. Does not stop at that file's end: the caller
/// limits the length.
struct SectionReader<'a> {
    content: &'a File,
    start: u64,
    position: u64,
}

impl Read for SectionReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read_at(buffer, self.start.saturating_add(self.position))?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for SectionReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(position) => position,
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset).ok_or(io::ErrorKind::InvalidInput)?,
            SeekFrom::End(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.position)
    }
}

/// The result of [`make_patch`].
#[derive(Debug)]
pub struct MadePatch<'a> {
    pub bytes: Vec<u8>,
    /// The temporary space that applying it needs, if it sees through compressed files.
    pub temporary_bytes: Option<u64>,
    pub(crate) opaque_files: Vec<OpaqueFile<'a>>,
    /// The reason why no patch through compressed files could be made.
    pub(crate) recompression_error: Option<DeltaError>,
}

/// A changed file with compressed data that patches cannot see into.
#[derive(Debug)]
pub(crate) struct OpaqueFile<'a> {
    pub(crate) path: &'a str,
    pub(crate) length: u64,
    pub(crate) format: &'static str,
}

/// Makes a patch from one artifact to another. If a plain patch has more than `max_plain_bytes`, tries one that sees
/// through compressed files, with their data in `space`. Takes seconds to minutes.
///
/// # Errors
///
/// `PatchError::Unsupported` if `new` has file capabilities or names that are not UTF-8. `PatchError::Delta` if the
/// files cannot be read, or exceed the free memory or the limits of the format.
pub fn make_patch<'a>(
    old: &ArtifactFiles,
    new: &'a ArtifactFiles,
    max_plain_bytes: u64,
    space: &TemporarySpace<'_>,
) -> Result<MadePatch<'a>, PatchError> {
    if let Some(what) = new.unsupported {
        return Err(PatchError::Unsupported(what));
    }
    let limits = CreateLimits {
        threads: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        memory_bytes: machine::free_memory().unwrap_or(u64::MAX),
    };
    let (plain, recompressing) = old.with_tree(|old| {
        new.with_tree(|new| {
            let diff = TreeDiff::new(old, new)?;
            let plain = diff.create(limits)?;
            let recompressing =
                (plain.len() as u64 > max_plain_bytes).then(|| diff.create_recompressing(limits, space));
            Ok::<_, DeltaError>((plain, recompressing))
        })
    })?;
    let mut made =
        MadePatch { bytes: plain, temporary_bytes: None, opaque_files: Vec::new(), recompression_error: None };
    match recompressing {
        Some(Ok(RecompressingPatch { bytes, temporary_bytes, opaque_files })) => {
            if let Some(bytes) = bytes.filter(|bytes| bytes.len() < made.bytes.len() * MAX_RECOMPRESSING_PERCENT / 100)
            {
                (made.bytes, made.temporary_bytes) = (bytes, Some(temporary_bytes));
            }
            for (index, format) in opaque_files {
                let entry = &new.entries[index];
                made.opaque_files.push(OpaqueFile { path: &entry.path, length: entry.length(), format });
            }
        }
        Some(Err(error)) => made.recompression_error = Some(error),
        None => {}
    }
    Ok(made)
}

/// Applies `patch` to `old`, writes the resulting artifact to `out`, and returns its manifest. The caller compares that
/// with the signed manifest.
///
/// `level` is the zstd level of the artifact, or `None` for a single file. Fails if the files have more than
/// `max_bytes` in total.
pub(crate) fn apply_patch(
    old: &ArtifactFiles,
    patch: impl Read + Seek,
    level: Option<u8>,
    max_bytes: u64,
    space: &TemporarySpace<'_>,
    out: &mut impl Write,
) -> Result<Manifest, PatchError> {
    let output = match level {
        Some(level) => {
            let packer = ArchiveWriter::new(out, level.into(), 1)?;
            PatchOutput::Tree { packer, validator: EntryValidator::new() }
        }
        None => PatchOutput::File(ManifestWriter::new(out)),
    };
    let mut new = PatchedArtifact { old, output, size: 0, left: 0, bytes_left: max_bytes };
    old.with_tree(|old| tree::apply(old, patch, &mut new, space))?;
    match new.output {
        PatchOutput::Tree { packer, .. } => Ok(packer.finish()?.manifest),
        PatchOutput::File(mut file) => {
            file.flush().map_err(ArchiveError::Output)?;
            Ok(file.manifest.finish().map_err(ArchiveError::from)?)
        }
    }
}

/// Validates an entry of a patch by the rules for archive entries, and converts it to an archive entry.
pub(super) fn validate_entry(
    validator: &mut EntryValidator,
    entry: &TreeEntry,
) -> Result<(ValidEntry, EntryAttributes), ArchiveError> {
    let object = match &entry.kind {
        EntryKind::File { length } => EntryObject::File { size: *length },
        EntryKind::Directory => EntryObject::Directory,
        EntryKind::Symlink { target } => EntryObject::Symlink { target: target.as_bytes().into() },
        EntryKind::HardLink { target } => EntryObject::HardLink { target: RelPath::parse(target.as_bytes())? },
    };
    let valid = validator.validate(RelPath::parse(entry.path.as_bytes())?, object)?;
    Ok((valid, EntryAttributes { mode: entry.mode, modified: entry.modified, capabilities: None }))
}

/// Packs the entries that a patch produces into the new artifact.
struct PatchedArtifact<'a, W: Write> {
    old: &'a ArtifactFiles,
    output: PatchOutput<'a, W>,
    /// Size of the file that is being written, in bytes. `left` counts those still to come.
    size: u64,
    left: u64,
    /// Number of bytes that all further files together may still have.
    bytes_left: u64,
}

#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
enum PatchOutput<'a, W: Write> {
    Tree { packer: ArchiveWriter<'a, W>, validator: EntryValidator },
    File(ManifestWriter<'a, W>),
}

impl<W: Write> PatchedArtifact<'_, W> {
    fn header(&mut self, entry: &TreeEntry) -> Result<(), ArchiveError> {
        let PatchOutput::Tree { packer, validator } = &mut self.output else { return Ok(()) };
        let (valid, attributes) = validate_entry(validator, entry)?;
        packer.header(&valid, &attributes, &[])
    }

    fn copy(&mut self, index: usize) -> io::Result<()> {
        let mut block = buffer_for(self.left);
        let mut at = self.old.starts[index];
        while self.left > 0 {
            let limit = self.left.min(block.len() as u64);
            let part = &mut block[..usize::try_from(limit).map_err(io::Error::other)?];
            self.old.content.read_exact_at(part, at)?;
            at += limit;
            self.write(part)?;
        }
        Ok(())
    }
}

impl<W: Write> TreeSink for PatchedArtifact<'_, W> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        self.size = entry.length();
        self.left = self.size;
        let bytes_left = self.bytes_left.checked_sub(self.size);
        self.bytes_left = bytes_left.ok_or_else(|| io::Error::other("the patch makes more than was signed"))?;
        self.header(entry)?;
        same_as.map_or(Ok(()), |index| self.copy(index))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.left = self.left.saturating_sub(bytes.len() as u64);
        match &mut self.output {
            PatchOutput::File(file) => file.write_all(bytes),
            PatchOutput::Tree { packer, .. } => {
                packer.data(bytes)?;
                if self.left == 0 { Ok(packer.pad(self.size)?) } else { Ok(()) }
            }
        }
    }
}
