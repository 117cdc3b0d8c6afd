//! Trusted metadata of one repository: exact signed bytes in files, replaced atomically.
//!
//! The store only reads and writes bytes. The caller verifies them on reading, starting from the pinned root.

use std::fs;
use std::path::{Path, PathBuf};

use updraft_platform::atomic;
use updraft_platform::file::create_private_dirs;
use updraft_protocol::names::is_device_name;

use super::error::StoreError;
use super::files;

/// Maximum length of a metadata file name: the limit of file systems.
const MAX_FILE_NAME_BYTES: usize = 255;

/// The directory of one repository's metadata.
#[derive(Debug, Clone)]
pub struct MetadataDir {
    directory: PathBuf,
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_FILE_NAME_BYTES).contains(&name.len())
        && !name.starts_with('.')
        && !name.ends_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._%+-".contains(&byte))
        && !is_device_name(name)
}

impl MetadataDir {
    pub(super) fn open(directory: PathBuf) -> Result<Self, StoreError> {
        let metadata = Self { directory };
        metadata.create()?;
        Ok(metadata)
    }

    /// Creates the directory if it is missing. It may have been removed while the node runs.
    pub(super) fn create(&self) -> Result<(), StoreError> {
        create_private_dirs(&self.directory).map_err(StoreError::io("create", &self.directory))
    }

    pub fn path(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of the metadata file `name`, such as `3.root.json`, `timestamp.json` or `role%2Fname.json`.
    /// Fails if the name is invalid.
    pub(super) fn file(&self, name: &str) -> Result<PathBuf, StoreError> {
        if is_valid_name(name) {
            Ok(self.directory.join(name))
        } else {
            Err(StoreError::InvalidName { name: name.chars().take(80).collect() })
        }
    }

    /// Replaces the file `name` by `bytes`, durably and atomically.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.file(name)?;
        self.create()?;
        // An identical file was synced before it was renamed, but its name may not be durable yet.
        let is_identical =
            files::read_bounded(&path, bytes.len() as u64).is_ok_and(|found| found.as_deref() == Some(bytes));
        let written = if is_identical { atomic::sync_dir(&self.directory) } else { atomic::write(&path, bytes, 0o600) };
        written.map_err(StoreError::io("write", &path))
    }

    /// Reads the metadata file `name`; `None` if it does not exist. A file over `max_bytes` is an error, and is not
    /// read in full.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or is too large.
    pub fn get(&self, name: &str, max_bytes: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.file(name)?;
        files::read_bounded(&path, max_bytes).map_err(StoreError::io("read", &path))
    }

    /// Removes the outdated metadata file `name`. Returns `false` if the file did not exist.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove(&self, name: &str) -> Result<bool, StoreError> {
        let path = self.file(name)?;
        atomic::remove_unsynced(&path).map_err(StoreError::io("remove", &path))
    }

    /// Names of all files, sorted.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn list(&self) -> Result<Vec<String>, StoreError> {
        let failed = StoreError::io("list", &self.directory);
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(&failed)? {
            let name = entry.map_err(&failed)?.file_name();
            names.extend(name.to_str().filter(|name| is_valid_name(name)).map(str::to_owned));
        }
        names.sort_unstable();
        Ok(names)
    }

    /// The highest root version stored, even if earlier roots of the chain are missing.
    pub fn newest_root(&self) -> Option<u64> {
        let names = self.list().ok()?;
        names.iter().filter_map(|name| name.strip_suffix(".root.json")?.parse().ok()).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> (tempfile::TempDir, MetadataDir) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let metadata = MetadataDir::open(directory.path().join("metadata")).expect("opened");
        (directory, metadata)
    }

    #[test]
    fn files_come_back_as_they_were_put() {
        let (_directory, metadata) = metadata();
        for name in ["timestamp.json", "3.root.json", "role%2Fname.json"] {
            metadata.put(name, b"first").expect("put");
            metadata.put(name, name.as_bytes()).expect("replaced");
            assert_eq!(metadata.get(name, 100).expect("read").as_deref(), Some(name.as_bytes()));
        }
        assert_eq!(metadata.list().expect("listed"), ["3.root.json", "role%2Fname.json", "timestamp.json"]);
        assert!(metadata.remove("3.root.json").expect("removed"));
        assert_eq!(metadata.get("3.root.json", 100).expect("read"), None);
    }

    #[test]
    fn a_directory_that_vanished_is_made_again() {
        let (directory, metadata) = metadata();
        metadata.put("3.root.json", b"root").expect("put");
        fs::remove_dir_all(directory.path().join("metadata")).expect("removed");
        metadata.put("timestamp.json", b"new").expect("put");
        assert_eq!(metadata.list().expect("listed"), ["timestamp.json"]);
    }

    #[test]
    fn a_name_that_leaves_the_directory_is_refused() {
        let (_directory, metadata) = metadata();
        let long = "x".repeat(256);
        for name in
            ["", ".", "..", "../x", "a/b", "a\\b", "/etc/passwd", ".updraft-tmp-1", "a\0", "nul.json", "ü", &long]
        {
            assert!(matches!(metadata.put(name, b"x"), Err(StoreError::InvalidName { .. })), "{name}");
            assert!(metadata.get(name, 1).is_err(), "{name}");
            assert!(metadata.remove(name).is_err(), "{name}");
        }
        metadata.put(&"x".repeat(255), b"x").expect("the longest name can be put");
    }

    #[test]
    fn a_file_over_the_limit_is_refused() {
        let (_directory, metadata) = metadata();
        metadata.put("snapshot.json", &[7; 11]).expect("put");
        let error = metadata.get("snapshot.json", 10).expect_err("too large");
        assert!(error.to_string().ends_with("it is larger than 10 bytes"), "{error}");
    }
}
