//! Reads a freshly written tree back, for comparison with the signed metadata. A tree has one canonical encoding
//! (`tarball`), so the files on disk reproduce the stream whose hash was signed, without compressing or writing
//! anything.
//!
//! The check works for trees from artifacts and from patches, and detects changes by other processes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use updraft_protocol::digest::{Digest, Hasher};
use updraft_protocol::release::ReleaseContent;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, ValidEntry};
use super::hashing::HashingWriter;
use super::source::{BLOCK_BYTES, decode_error, digest, read_some};
use super::tarball::TarWriter;
use crate::platform::dir::{Dir, is_path_escape};
use crate::platform::file::{FileKind, FileStat};

/// For each file's path in a tree: the file's digest, and its file system metadata when it was hashed.
pub(crate) type FileDigests = BTreeMap<Vec<u8>, (Digest, FileStat)>;

/// Reads a newly unpacked tree back from disk, and returns the digests of the whole content and of each file. `root` is
/// the tree's open directory, and `path` its location. Fails unless the tree contains exactly `entries`.
/// `should_continue` is polled regularly.
pub(super) fn read_back(
    root: &Dir,
    path: &Path,
    entries: &[(ValidEntry, EntryAttributes)],
    should_continue: &mut dyn FnMut() -> bool,
) -> Result<(ReleaseContent, FileDigests), ArchiveError> {
    let mut tree = TreeReader {
        root,
        stream: TarWriter::new(HashingWriter::new(io::sink())),
        files: FileDigests::new(),
        entries_found: count_entries(root).map_err(|error| ArchiveError::io("list", path, error))?,
        block: vec![0; BLOCK_BYTES],
        should_continue,
    };
    for (entry, attributes) in entries {
        let at = || path.join(entry.path.as_path());
        match tree.read(entry, attributes) {
            Ok(true) => {}
            Err(error) if error.kind() != io::ErrorKind::NotFound && !is_path_escape(&error) => {
                return Err(decode_error(&at(), error));
            }
            Ok(false) | Err(_) => return Err(ArchiveError::Altered(at())),
        }
    }
    let TreeReader { stream, files, entries_found: names, .. } = tree;
    let is_archive = entries.first().is_some_and(|(entry, _)| entry.path.is_root());
    if names != entries.len() - usize::from(is_archive) {
        return Err(ArchiveError::Altered(path.into()));
    }
    let (sha256, length) = match files.values().next() {
        // The content of a single file is the file.
        Some((sha256, stat)) if !is_archive => (*sha256, stat.size),
        _ => {
            let (sha256, length, _) = stream.finish().map_err(ArchiveError::Output)?.finish();
            (sha256, length)
        }
    };
    Ok((ReleaseContent { sha256, length, entries: entries.len() as u64 }, files))
}

fn count_entries(directory: &Dir) -> io::Result<usize> {
    directory.entries()?.try_fold(0, |count, entry| entry.map(|_| count + 1))
}

struct TreeReader<'a> {
    root: &'a Dir,
    stream: TarWriter<HashingWriter<io::Sink>>,
    files: FileDigests,
    /// Number of directory entries found so far, in all directories.
    entries_found: usize,
    block: Vec<u8>,
    should_continue: &'a mut dyn FnMut() -> bool,
}

impl TreeReader<'_> {
    /// Reads one entry. Returns `false` if the disk has something different at its path.
    fn read(&mut self, entry: &ValidEntry, attributes: &EntryAttributes) -> io::Result<bool> {
        let path = entry.path.as_bytes();
        self.stream.header(entry, attributes)?;
        match &entry.object {
            EntryObject::File { size } => self.read_file(path, *size),
            EntryObject::Symlink { target } => Ok(self.root.read_link(path)? == **target),
            EntryObject::HardLink { target } => {
                let file = self.root.read(path)?;
                let found = (digest(&file)?, FileStat::of(&file)?);
                let is_same = self.files.get(target.as_bytes()).is_some_and(|(sha256, _)| *sha256 == found.0);
                self.files.insert(path.into(), found);
                Ok(is_same)
            }
            EntryObject::Directory => {
                if !entry.path.is_root() {
                    self.entries_found += count_entries(&self.root.dir(path)?)?;
                }
                Ok(true)
            }
        }
    }

    fn read_file(&mut self, path: &[u8], size: u64) -> io::Result<bool> {
        let mut file = self.root.read(path)?;
        let stat = FileStat::of(&file)?;
        if stat.kind != FileKind::File || stat.size != size {
            return Ok(false);
        }
        let (mut hasher, mut left) = (Hasher::new(), size);
        while left > 0 {
            if !(self.should_continue)() {
                return Err(ArchiveError::Cancelled.into());
            }
            let read = read_some(&mut file, &mut self.block)?;
            match left.checked_sub(read as u64) {
                Some(rest) if read > 0 => left = rest,
                _ => return Ok(false),
            }
            hasher.update(&self.block[..read]);
            self.stream.data(&self.block[..read])?;
        }
        self.stream.pad(size)?;
        self.files.insert(path.into(), (hasher.finish(), stat));
        Ok(true)
    }
}
