//! Positional file access, reservation of disk space, and a bounded cache of open files.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use updraft_platform::bounded;
use updraft_platform::file::{self, FileExt as _, WRITE_CHUNK_BYTES};
use updraft_platform::lock::lock;

use super::error::StoreError;

/// Maximum number of files kept open for reading. Bounds descriptors on a mirror with thousands of artifacts. A node
/// serves only the newest few releases at a time, and opening another file costs microseconds.
const MAX_OPEN_FILES: usize = 8;

pub(super) fn write_all_at(file: &File, bytes: &[u8], mut offset: u64) -> io::Result<()> {
    for part in bytes.chunks(WRITE_CHUNK_BYTES) {
        file.write_all_at(part, offset)?;
        offset += part.len() as u64;
    }
    Ok(())
}

/// Creates an artifact's data file at `path`, with private permissions. Reserves `length` bytes, so that a full disk is
/// noticed before the download starts.
pub(super) fn create_data(path: &Path, length: u64) -> Result<(), StoreError> {
    let directory = path.parent().unwrap_or(path);
    let available = file::free_space(directory).map_or(u64::MAX, |space| space.bytes);
    // Checked first, because some file systems fill the disk before they fail.
    if available < length {
        return Err(StoreError::DiskFull { path: directory.to_owned(), needed: length, available });
    }
    let create = || {
        let file = file::create_new(path, 0o600)?;
        file::reserve(&file, length)?;
        // Some file systems cannot reserve.
        file.set_len(length)?;
        file.sync_all()
    };
    create().map_err(StoreError::io("create", path))
}

/// Reads the file at `path`; `None` if it does not exist. A file longer than `limit` bytes fails with `FileTooLarge`.
pub(super) fn read_bounded(path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    match bounded::read(path, limit) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// An LRU cache of files open for reading, keyed by the id of the artifact handle that owns each file. The least
/// recently used file is first.
#[derive(Debug, Default)]
pub(super) struct OpenFileCache(Mutex<Vec<(u64, Arc<File>)>>);

impl OpenFileCache {
    /// Returns the cached file of the artifact handle `owner`, or opens `path` and caches that file.
    pub(super) fn get(&self, owner: u64, path: &Path) -> io::Result<Arc<File>> {
        let mut open = lock(&self.0);
        if let Some(at) = open.iter().rposition(|(id, _)| *id == owner) {
            let entry = open.remove(at);
            let file = Arc::clone(&entry.1);
            open.push(entry);
            return Ok(file);
        }
        let file = Arc::new(File::open(path)?);
        if open.len() >= MAX_OPEN_FILES {
            open.remove(0);
        }
        open.push((owner, Arc::clone(&file)));
        Ok(file)
    }

    /// Closes the cached file of the artifact handle `owner`.
    pub(super) fn close(&self, owner: u64) {
        lock(&self.0).retain(|(id, _)| *id != owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_bounded_and_still_all_readable() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let files = OpenFileCache::default();
        for round in 0..2 {
            for owner in 0..200u64 {
                let path = directory.path().join(owner.to_string());
                if round == 0 {
                    std::fs::write(&path, [u8::try_from(owner).expect("small")]).expect("written");
                }
                let mut byte = [0];
                files.get(owner, &path).expect("opened").read_exact_at(&mut byte, 0).expect("read");
                assert_eq!(u64::from(byte[0]), owner);
            }
        }
        assert_eq!(lock(&files.0).len(), MAX_OPEN_FILES);
    }

    #[test]
    fn an_absurd_length_is_a_full_disk() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("data");
        let error = create_data(&path, 1 << 60).expect_err("no disk is that large");
        assert!(matches!(error, StoreError::DiskFull { needed, .. } if needed == 1 << 60), "{error}");
    }

    #[test]
    fn a_file_that_is_longer_than_what_is_reserved_stays_whole() {
        let file = tempfile::tempfile().expect("a temporary file");
        file.set_len(10).expect("longer");
        file::reserve(&file, 5).expect("reserved");
        assert_eq!(file.metadata().expect("there").len(), 10);
    }

    #[test]
    fn a_file_over_the_limit_is_not_read() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        std::fs::write(&path, [7; 10]).expect("written");
        assert_eq!(read_bounded(&path, 10).expect("read"), Some(vec![7; 10]));
        assert_eq!(read_bounded(&path, 9).expect_err("too large").kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(read_bounded(&directory.path().join("none"), 9).expect("no file"), None);
    }
}
