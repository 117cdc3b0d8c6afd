//! Unpacks archives of other programs, as `tar -x` and `unzip` do. `publish` packs the tree that comes out, so
//! machines only ever read what Updraft wrote.
//!
//! No entry is written outside the directory, whatever the archive says.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use updraft_archive::entry::printable;
use updraft_archive::{
    ArchiveError, ArchiveProgress, EntryAttributes, EntryError, EntryObject, EntryProblem, EntrySink as _, RelPath,
    StagingWriter, ValidEntry, decode_error,
};
use updraft_platform::dir::Dir;
use updraft_platform::file;
use updraft_protocol::limits::MAX_CONTENT_BYTES;
use updraft_protocol::units::bytes;

mod compression;
mod detect;
mod sparse;
mod tar;
#[cfg(test)]
mod tests;
mod zip;

pub(super) use self::compression::TarCompression;
pub(super) use self::detect::{DetectedFormat, ForeignFormat, detect};

/// Maximum size of the archive headers that a library may keep in memory, in bytes. Headers hold the names of entries
/// and the data offsets of sparse files.
const MAX_INDEX_BYTES: u64 = 64 * 1024 * 1024;

/// Unpacks the archive at `path` into the empty `directory`. `progress` receives the number of archive bytes read.
pub(super) fn unpack(
    path: &Path,
    archive: ForeignFormat,
    directory: &Path,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<(), ArchiveError> {
    let failed = |cause| ArchiveError::io("read", path, cause);
    let file = File::open(path).map_err(failed)?;
    let bytes_total = file.metadata().map_err(failed)?.len();
    let mut keep_going = || true;
    let root = Dir::open(directory).map_err(|error| ArchiveError::io("open", directory, error))?;
    let staging = StagingWriter::open(directory, true, &mut keep_going)?;
    let bytes_left = MAX_CONTENT_BYTES;
    let mut tree = ForeignUnpacker { archive: path, file: &file, root, staging, bytes_left, bytes_total, progress };
    tree.add_entry(b".", ForeignEntryKind::Directory, &EntryAttributes::from_mode(0o755), &mut io::empty())?;
    match archive {
        ForeignFormat::Tar(compression) => tar::read(&file, compression, &mut tree)?,
        ForeignFormat::Zip => zip::read(&file, &mut tree)?,
    }
    tree.staging.complete_directories()
}

/// The type of an archive entry. Link targets are verbatim from the archive.
enum ForeignEntryKind {
    Directory,
    File { size: u64 },
    Symlink(Vec<u8>),
    HardLink(Vec<u8>),
    Fifo,
}

/// Unpacks the entries of an archive into a directory.
struct ForeignUnpacker<'a> {
    archive: &'a Path,
    file: &'a File,
    root: Dir,
    staging: StagingWriter<'a>,
    /// Total size that the remaining files may still have, in bytes. The limit is needed because a sparse file of a few
    /// bytes can claim any size.
    bytes_left: u64,
    bytes_total: u64,
    progress: &'a mut dyn FnMut(&ArchiveProgress),
}

impl ForeignUnpacker<'_> {
    /// Unpacks one entry of the archive. The entry replaces an earlier one with the same path, unless the earlier one
    /// is a directory.
    fn add_entry(
        &mut self,
        raw: &[u8],
        kind: ForeignEntryKind,
        attributes: &EntryAttributes,
        data: &mut dyn Read,
    ) -> Result<(), ArchiveError> {
        let path = normalise_path(raw)?;
        self.make_parents(&path)?;
        let object = match kind {
            ForeignEntryKind::Directory => EntryObject::Directory,
            ForeignEntryKind::File { size } => {
                let left = self.bytes_left.checked_sub(size);
                self.bytes_left = left
                    .ok_or_else(|| self.unsupported(format!("it unpacks to more than {}", bytes(MAX_CONTENT_BYTES))))?;
                EntryObject::File { size }
            }
            ForeignEntryKind::Symlink(target) => EntryObject::Symlink { target: target.into() },
            ForeignEntryKind::HardLink(target) => match normalise_path(&target)? {
                // Some programs name a file twice and make the second a link to the first: to itself.
                target if target == path => return Ok(()),
                target => self.hard_link(target),
            },
            // Packing omits fifos, with a warning.
            ForeignEntryKind::Fifo => {
                let made = self.root.create_fifo(path.as_bytes());
                return made.map_err(|error| ArchiveError::io("create", path.as_path(), error));
            }
        };
        let removed = self.root.remove(path.as_bytes());
        let is_directory = removed.is_err_and(|error| error.kind() == io::ErrorKind::IsADirectory);
        if is_directory && object != EntryObject::Directory {
            return Err(EntryError::new(raw, EntryProblem::KindConflict).into());
        }
        let size = if let EntryObject::File { size } = object { size } else { 0 };
        let added =
            self.staging.accept(ValidEntry { path, object }, attributes, &mut ExactReader { inner: data, left: size });
        added.map_err(|error| self.corrupt(error))?;
        let bytes_done = self.file.stream_position().unwrap_or_default();
        (self.progress)(&ArchiveProgress { bytes_done, bytes_total: self.bytes_total });
        Ok(())
    }

    /// Creates the parent directories of `path` that no earlier entry of the archive has created.
    fn make_parents(&mut self, path: &RelPath) -> Result<(), ArchiveError> {
        let parent = path.split().0;
        if parent.is_empty() {
            return Ok(());
        }
        match self.root.stat(parent) {
            Ok(found) if found.kind == file::FileKind::Directory => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let parent = RelPath::parse(parent)?;
                self.make_parents(&parent)?;
                let entry = ValidEntry { path: parent, object: EntryObject::Directory };
                let made = self.staging.accept(entry, &EntryAttributes::from_mode(0o755), &mut io::empty());
                made.map_err(|error| self.corrupt(error))
            }
            _ => {
                let problem = EntryProblem::BelowNonDirectory(printable(parent));
                Err(EntryError::new(path.as_bytes(), problem).into())
            }
        }
    }

    /// Builds the entry for a hard link to `target`. If `target` is a symbolic link, the entry is a copy of that
    /// symbolic link.
    fn hard_link(&self, target: RelPath) -> EntryObject {
        match self.root.read_link(target.as_bytes()) {
            Ok(link) => EntryObject::Symlink { target: link.into() },
            Err(_) => EntryObject::HardLink { target },
        }
    }

    fn unsupported(&self, detail: impl Into<String>) -> ArchiveError {
        ArchiveError::Unsupported { path: self.archive.into(), detail: detail.into() }
    }

    fn corrupt(&self, error: io::Error) -> ArchiveError {
        // A zip reveals an unsupported feature only when a file in it is read.
        if error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none() {
            return self.unsupported(format!("{error}; unpack it and publish the directory"));
        }
        decode_error(self.archive, error)
    }
}

/// Normalises a path: drops a leading `/`, empty components and `.`.
fn normalise_path(raw: &[u8]) -> Result<RelPath, EntryError> {
    let names: Vec<&[u8]> = raw.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    let path = if names.is_empty() { b".".to_vec() } else { names.join(&b'/') };
    RelPath::parse(&path).map_err(|error| EntryError::new(raw, error.problem))
}

/// A reader that yields exactly the size that the archive declares for an entry. More or fewer bytes are reported as
/// corruption.
struct ExactReader<'a> {
    inner: &'a mut dyn Read,
    left: u64,
}

impl Read for ExactReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.left =
            self.left.checked_sub(read as u64).ok_or_else(|| invalid_data("an entry is longer than it declares"))?;
        if read == 0 && self.left > 0 && !buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(read)
    }
}

/// A reader that limits the bytes that a library may consume while it reads headers.
struct BoundedReader<'a, R> {
    inner: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for BoundedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        let left = self.left.get().checked_sub(read as u64);
        self.left
            .set(left.ok_or_else(|| invalid_data("its headers are too long; unpack it and publish the directory"))?);
        Ok(read)
    }
}

impl<R: Seek> Seek for BoundedReader<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

fn invalid_data(detail: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}
