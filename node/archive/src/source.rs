//! Reading an artifact file. The caller can observe all of its bytes, and a change to the file during the read is
//! detected.
//!
//! Decoders sit between this module and the code that reads entries. They pass errors through, and [`decode_error`]
//! recovers an [`ArchiveError`] from them.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use updraft_platform::file::{FileKind, FileStat, open_nonblocking};
use updraft_protocol::digest::{Digest, Hasher};

use super::ArchiveError;
use super::entry::EntryError;

/// Size of one read from an artifact or a file, in bytes.
pub(super) const BLOCK_BYTES: usize = 128 * 1024;

impl From<ArchiveError> for io::Error {
    fn from(error: ArchiveError) -> Self {
        Self::other(error)
    }
}

impl From<EntryError> for io::Error {
    fn from(error: EntryError) -> Self {
        ArchiveError::from(error).into()
    }
}

/// Classifies an error in decoding `path`: a wrapped [`ArchiveError`], a disk error, truncation, or corrupt data.
pub fn decode_error(path: &Path, error: io::Error) -> ArchiveError {
    match error.downcast::<ArchiveError>() {
        Ok(error) => error,
        Err(error) if error.raw_os_error().is_some() => ArchiveError::io("read", path, error),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => ArchiveError::Truncated(path.into()),
        Err(error) => ArchiveError::Corrupt { path: path.into(), detail: error.to_string() },
    }
}

/// An open artifact file, with the metadata that it had when opened, so that a change can be detected.
#[derive(Debug)]
pub(super) struct ArtifactFile {
    path: PathBuf,
    pub(super) file: File,
    stat: FileStat,
}

impl ArtifactFile {
    pub(super) fn open(path: &Path) -> Result<Self, ArchiveError> {
        let file = open_nonblocking(path).map_err(|error| ArchiveError::io("open", path, error))?;
        let stat = FileStat::of(&file).map_err(|error| ArchiveError::io("inspect", path, error))?;
        if stat.kind != FileKind::File {
            return Err(ArchiveError::NotAFile(path.into()));
        }
        if stat.size == 0 {
            return Err(ArchiveError::Empty(path.into()));
        }
        Ok(Self { path: path.into(), file, stat })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn length(&self) -> u64 {
        self.stat.size
    }

    /// Fails if the file has changed since it was opened.
    pub(super) fn require_unchanged(&self) -> Result<(), ArchiveError> {
        match FileStat::of(&self.file) {
            Ok(stat) if stat == self.stat => Ok(()),
            Ok(_) => Err(ArchiveError::Changed(self.path.clone())),
            Err(error) => Err(ArchiveError::io("inspect", &self.path, error)),
        }
    }
}

/// A reader that passes all bytes to `observe`, which may fail the read.
pub(super) struct ObservedReader<R, F> {
    inner: R,
    observe: F,
}

impl<R: Read, F: FnMut(&[u8]) -> io::Result<()>> ObservedReader<R, F> {
    pub(super) fn new(inner: R, observe: F) -> Self {
        Self { inner, observe }
    }
}

impl<R: Read, F: FnMut(&[u8]) -> io::Result<()>> Read for ObservedReader<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        (self.observe)(&buffer[..read])?;
        Ok(read)
    }
}

/// Reads `content` to its end, and returns the digest of the bytes.
///
/// # Errors
///
/// If `content` cannot be read.
pub fn digest(mut content: impl Read) -> io::Result<Digest> {
    let mut hasher = Hasher::new();
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match read_some(&mut content, &mut block)? {
            0 => return Ok(hasher.finish()),
            read => hasher.update(&block[..read]),
        }
    }
}

/// Makes one `read` call, and repeats the call if a signal interrupts it. Returns the number of bytes read.
pub(super) fn read_some(reader: &mut (impl Read + ?Sized), buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match reader.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
