//! Reads a freshly written tree back, for comparison with the signed metadata. A tree has one canonical encoding
//! (`tarball`), so the files on disk reproduce the file list and the stream whose hashes were signed, without
//! compressing or writing anything.
//!
//! The check works for trees from artifacts and from patches, and detects changes by other processes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use updraft_platform::dir::{Dir, is_path_escape};
use updraft_platform::file::{FileKind, FileStat};
use updraft_protocol::digest::{Digest, Hasher};

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryObject, ValidEntry};
use super::file_list::FileListHasher;
use super::hashing::HashingWriter;
use super::source::{BLOCK_BYTES, decode_error, digest, read_some};
use super::tarball::TarWriter;

/// For each file's path in a tree: the file's digest, and its file system metadata when it was hashed.
pub type FileDigests = BTreeMap<Vec<u8>, (Digest, FileStat)>;

/// Reads a newly unpacked tree back from disk, and returns its digest and that of each file. `root` is the tree's open
/// directory, and `path` its location. Fails unless the tree contains exactly `entries`. `should_continue` is polled
/// regularly.
///
/// With `trusted`, the tree's digest is that of its file list, and the trusted files are not read. Without, it is that
/// of the whole content.
pub(super) fn read_back(
    root: &Dir,
    path: &Path,
    entries: &[(ValidEntry, EntryAttributes)],
    trusted: Option<&FileDigests>,
    should_continue: &mut dyn FnMut() -> bool,
) -> Result<(Digest, FileDigests), ArchiveError> {
    let is_archive = entries.first().is_some_and(|(entry, _)| entry.path.is_root());
    let mut tree = TreeReader {
        root,
        stream: (is_archive && trusted.is_none()).then(|| TarWriter::new(HashingWriter::new(io::sink()))),
        list: FileListHasher::new(),
        trusted,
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
    let TreeReader { stream, list, files, entries_found: names, .. } = tree;
    if names != entries.len() - usize::from(is_archive) {
        return Err(ArchiveError::Altered(path.into()));
    }
    let sha256 = match (stream, files.values().next()) {
        (Some(stream), _) => stream.finish().map(|stream| stream.finish().0),
        // The content of a single file is the file.
        (None, Some((sha256, _))) if trusted.is_none() => Ok(*sha256),
        (None, _) => list.finish(),
    };
    Ok((sha256.map_err(ArchiveError::Output)?, files))
}

fn count_entries(directory: &Dir) -> io::Result<usize> {
    directory.entries()?.try_fold(0, |count, entry| entry.map(|_| count + 1))
}

struct TreeReader<'a> {
    root: &'a Dir,
    /// The whole content, if its digest is needed.
    stream: Option<TarWriter<HashingWriter<io::Sink>>>,
    list: FileListHasher,
    trusted: Option<&'a FileDigests>,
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
        self.list.header(entry, attributes)?;
        self.stream.iter_mut().try_for_each(|stream| stream.header(entry, attributes))?;
        match &entry.object {
            EntryObject::File { size } => self.read_file(path, *size),
            EntryObject::Symlink { target } => Ok(self.root.read_link(path)? == **target),
            EntryObject::HardLink { target } => {
                let Some(&(sha256, linked)) = self.files.get(target.as_bytes()) else { return Ok(false) };
                let file = self.root.read(path)?;
                let stat = FileStat::of(&file)?;
                self.files.insert(path.into(), (sha256, stat));
                // A file system without hard links got a copy.
                Ok(stat == linked || digest(&file)? == sha256)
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
        let sha256 = match self.trusted.and_then(|trusted| trusted.get(path)) {
            // A further hard link changes the ctime, so that is not compared.
            Some((_, then)) if (then.id, then.modified_ns) != (stat.id, stat.modified_ns) => return Ok(false),
            Some((sha256, _)) => *sha256,
            None => match self.hash(&mut file, size)? {
                Some(sha256) => sha256,
                None => return Ok(false),
            },
        };
        self.list.file(&sha256)?;
        self.files.insert(path.into(), (sha256, stat));
        Ok(true)
    }

    /// Reads `file`, and returns its digest. `None` if it does not have `size` bytes.
    fn hash(&mut self, file: &mut File, size: u64) -> io::Result<Option<Digest>> {
        let mut hasher = Hasher::new();
        let mut left = size;
        while left > 0 {
            if !(self.should_continue)() {
                return Err(ArchiveError::Cancelled.into());
            }
            let read = read_some(file, &mut self.block)?;
            match left.checked_sub(read as u64) {
                Some(rest) if read > 0 => left = rest,
                _ => return Ok(None),
            }
            hasher.update(&self.block[..read]);
            self.stream.iter_mut().try_for_each(|stream| stream.data(&self.block[..read]))?;
        }
        self.stream.iter_mut().try_for_each(|stream| stream.pad(size))?;
        Ok(Some(hasher.finish()))
    }
}
