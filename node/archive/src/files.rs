//! The files of a release as the input of a patch, wherever their content is: in an installed tree, in a temporary
//! file, or still packed in the artifact.
//!
//! A patch in the middle of a chain turns such files into those of the next release. It writes only the files that it
//! changes, so a long chain costs no more disk space and time than its changes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::rc::Rc;

use updraft_delta::tree::{self, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeEntry, TreeSink};
use updraft_platform::dir::Dir;
use updraft_platform::file::{self, FileExt as _};
use updraft_protocol::digest::Digest;
use updraft_protocol::release::{ArtifactFormat, Release};

use super::attributes::EntryAttributes;
use super::entry::{EntryObject, RelPath, ValidEntry};
use super::patch::PatchError;
use super::record::{EntryList, to_tree_entry};
use super::source::{ArtifactFile, BLOCK_BYTES, read_some};
use super::staging::append;
use super::walk::{EntrySink, walk};
use super::{ArchiveError, PatchFile};

/// The placeholder path of a single-file artifact in a patch. The file's real name may contain the version, and is not
/// part of the artifact.
const SINGLE_FILE: &[u8] = b"file";

/// Disk space that temporary files leave free, in bytes.
const RESERVE_BYTES: u64 = 16 << 20;

/// An installed tree. The methods fail for a file that has changed since it was installed.
pub trait BaseTree {
    /// # Errors
    ///
    /// If the file is missing or was changed, or the disk fails.
    fn open(&self, path: &str) -> io::Result<File>;

    /// Copies the file at `path` into the empty file `to`. Returns the file's digest.
    ///
    /// # Errors
    ///
    /// If the file is missing or was changed, or the disk fails.
    fn copy(&self, path: &str, to: &mut File) -> io::Result<Digest>;

    /// Makes `new` in the directory `to` a hard link to the file at `path`, if that can stand for a file with
    /// `attributes`. Returns the file's digest if it did.
    ///
    /// # Errors
    ///
    /// If the file is missing or was changed, or the disk fails.
    fn link(&self, path: &str, attributes: &EntryAttributes, to: &Dir, new: &RelPath) -> io::Result<Option<Digest>>;
}

/// The place of a file's content.
#[derive(Clone)]
pub(super) enum FileLocation {
    /// The file was not extracted, or the entry is no file.
    Absent,
    Installed(Rc<dyn BaseTree>, Rc<str>),
    /// A file that has the content at this offset. The system frees a temporary file with its last location.
    Section(Rc<File>, u64),
}

/// The entries of a release in the order of its artifact, and the content of its files.
#[expect(missing_debug_implementations, reason = "it holds trait objects")]
pub struct ReleaseFiles {
    pub(super) entries: Vec<TreeEntry>,
    pub(super) locations: Vec<FileLocation>,
}

impl ReleaseFiles {
    /// The files of an installed `tree`, whose artifact had the entries of `record`.
    pub fn installed(tree: &Rc<dyn BaseTree>, record: EntryList) -> Self {
        let location = |entry: &TreeEntry| FileLocation::Installed(tree.clone(), entry.path.as_str().into());
        Self { locations: record.0.iter().map(location).collect(), entries: record.0 }
    }

    /// Extracts all files from the `artifact` of `release` into the directory `temporary`.
    ///
    /// # Errors
    ///
    /// If the artifact is invalid, or the disk fails.
    pub fn unpacked(artifact: &Path, release: &Release, temporary: &Path) -> Result<Self, PatchError> {
        let mut files = Self { entries: Vec::new(), locations: Vec::new() };
        files.extract(artifact, release, temporary, &|_| true)?;
        Ok(files)
    }

    /// Extracts the absent files for whose index `is_wanted` holds, and lists the entries if that was not done before.
    pub(super) fn extract(
        &mut self,
        artifact: &Path,
        release: &Release,
        temporary: &Path,
        is_wanted: &dyn Fn(usize) -> bool,
    ) -> Result<(), PatchError> {
        if release.format == ArtifactFormat::File {
            let entry = single_file(release.length)?;
            let attributes = EntryAttributes::from_mode(0o755);
            self.entries = vec![to_tree_entry(&entry, &attributes)];
            self.locations = vec![FileLocation::Section(Rc::new(ArtifactFile::open(artifact)?.file), 0)];
            return Ok(());
        }
        let mut sink = Extraction { files: self, index: 0, is_wanted, out: SectionWriter::new(temporary)? };
        Ok(read_entries(artifact, release, &mut sink)?)
    }

    /// Applies `patch`, and returns the files of the release that it makes. These are not verified: only the end of a
    /// chain is compared with the signed metadata.
    pub(crate) fn patched(
        &self,
        patch: &PatchFile<'_>,
        temporary: &Path,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Self, PatchError> {
        let new = Self { entries: Vec::new(), locations: Vec::new() };
        let mut sink = PatchedFiles { old: self, new, out: SectionWriter::new(temporary)?, should_continue };
        self.apply(patch, temporary, should_continue, &mut sink)?;
        Ok(sink.new)
    }

    /// Applies `patch` within its signed limits, and passes the result to `sink`.
    pub(super) fn apply(
        &self,
        patch: &PatchFile<'_>,
        temporary: &Path,
        should_continue: &dyn Fn() -> bool,
        sink: &mut dyn TreeSink,
    ) -> Result<(), PatchError> {
        let space = match patch.step.patch.temporary_bytes {
            Some(bytes) if free_bytes(temporary)? < bytes => return Err(PatchError::TemporarySpace(bytes)),
            Some(bytes) => TemporarySpace::new(temporary_file(temporary)?, bytes, should_continue),
            None => TemporarySpace::none(),
        };
        let file = File::open(&patch.path).map_err(|error| ArchiveError::io("open", &patch.path, error))?;
        let signed = patch.step.to.content;
        let mut sink = BoundedSink { sink, entries_left: signed.entries, bytes_left: signed.length };
        Ok(self.with_tree(|old| tree::apply(old, io::BufReader::new(file), &mut sink, &space))?)
    }

    /// Opens the file with this index. The reader may go on after the file's end: the caller limits the length.
    pub(super) fn open(&self, index: usize) -> io::Result<Box<dyn ReadSeek + '_>> {
        match &self.locations[index] {
            FileLocation::Absent => Err(io::ErrorKind::NotFound.into()),
            FileLocation::Installed(tree, path) => Ok(Box::new(tree.open(path)?)),
            FileLocation::Section(file, start) => Ok(Box::new(SectionReader { file, start: *start, position: 0 })),
        }
    }

    pub(super) fn with_tree<T>(&self, run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        run(SourceTree { entries: &self.entries, open: &|index| self.open(index) })
    }
}

fn single_file(size: u64) -> Result<ValidEntry, ArchiveError> {
    Ok(ValidEntry { path: RelPath::parse(SINGLE_FILE)?, object: EntryObject::File { size } })
}

/// Passes the entries of the stored, and so verified, `artifact` of `release` to `sink`.
pub(super) fn read_entries(artifact: &Path, release: &Release, sink: &mut dyn EntrySink) -> Result<(), ArchiveError> {
    let name = RelPath::parse(SINGLE_FILE)?;
    walk(&ArtifactFile::open(artifact)?, release.format, &name, Some(&release.content), sink, None, &mut |_| ())
        .map(drop)
}

/// Passes `length` bytes of `data` to `take`, block by block, with whether the block is the last.
///
/// # Errors
///
/// If `data` ends early or cannot be read, or `take` fails.
pub fn for_each_block(
    data: &mut dyn Read,
    length: u64,
    mut take: impl FnMut(&[u8], bool) -> io::Result<()>,
) -> io::Result<()> {
    // No larger than the file, because most files are small.
    let mut block = vec![0; usize::try_from(length).unwrap_or(BLOCK_BYTES).min(BLOCK_BYTES)];
    let mut data = data.take(length);
    while data.limit() > 0 {
        match read_some(&mut data, &mut block)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => take(&block[..read], data.limit() == 0)?,
        }
    }
    Ok(())
}

fn temporary_file(directory: &Path) -> Result<File, ArchiveError> {
    tempfile::tempfile_in(directory).map_err(|error| ArchiveError::io("write to", directory, error))
}

fn free_bytes(directory: &Path) -> Result<u64, ArchiveError> {
    let free = file::free_space(directory).map_err(|error| ArchiveError::io("look at", directory, error))?;
    Ok(free.bytes.saturating_sub(RESERVE_BYTES))
}

/// Appends files to one temporary file, as long as the disk has space for them.
struct SectionWriter {
    file: Rc<File>,
    length: u64,
    /// The offset at which the file that is being written ends.
    end: u64,
    max_bytes: u64,
}

impl SectionWriter {
    fn new(directory: &Path) -> Result<Self, ArchiveError> {
        Ok(Self { file: Rc::new(temporary_file(directory)?), length: 0, end: 0, max_bytes: free_bytes(directory)? })
    }

    fn begin(&mut self, length: u64) -> io::Result<FileLocation> {
        self.end = self.length.saturating_add(length);
        if self.end > self.max_bytes {
            return Err(ArchiveError::Output(io::ErrorKind::StorageFull.into()).into());
        }
        Ok(FileLocation::Section(self.file.clone(), self.length))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.length += bytes.len() as u64;
        Ok(append(&self.file, bytes, self.length == self.end).map_err(ArchiveError::Output)?)
    }
}

struct SectionReader<'a> {
    file: &'a File,
    start: u64,
    position: u64,
}

impl Read for SectionReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.start.saturating_add(self.position))?;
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

struct Extraction<'a> {
    files: &'a mut ReleaseFiles,
    /// The index of the next entry.
    index: usize,
    is_wanted: &'a dyn Fn(usize) -> bool,
    out: SectionWriter,
}

impl EntrySink for Extraction<'_> {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        let ReleaseFiles { entries, locations } = self.files;
        if self.index == entries.len() {
            entries.push(to_tree_entry(&entry, attributes));
            locations.push(FileLocation::Absent);
        }
        if let (EntryObject::File { size }, FileLocation::Absent) = (entry.object, &locations[self.index])
            && (self.is_wanted)(self.index)
        {
            locations[self.index] = self.out.begin(size)?;
            for_each_block(data, size, |block, _| self.out.write(block))?;
        }
        self.index += 1;
        Ok(())
    }
}

struct PatchedFiles<'a> {
    old: &'a ReleaseFiles,
    new: ReleaseFiles,
    out: SectionWriter,
    should_continue: &'a dyn Fn() -> bool,
}

impl TreeSink for PatchedFiles<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        self.new.locations.push(match (same_as, &entry.kind) {
            (Some(index), _) => self.old.locations[index].clone(),
            (None, EntryKind::File { length }) => self.out.begin(*length)?,
            (None, _) => FileLocation::Absent,
        });
        self.new.entries.push(entry.clone());
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if (self.should_continue)() { self.out.write(bytes) } else { Err(ArchiveError::Cancelled.into()) }
    }
}

/// Stops a patch that makes more entries or bytes than were signed.
struct BoundedSink<'a> {
    sink: &'a mut dyn TreeSink,
    entries_left: u64,
    bytes_left: u64,
}

impl TreeSink for BoundedSink<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        let left = self.entries_left.checked_sub(1).zip(self.bytes_left.checked_sub(entry.length()));
        (self.entries_left, self.bytes_left) =
            left.ok_or_else(|| io::Error::other("the patch makes more than was signed"))?;
        self.sink.entry(entry, same_as)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sink.write(bytes)
    }
}
