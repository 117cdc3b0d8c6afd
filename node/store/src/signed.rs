//! The metadata set that a seed signed last, stored in one file.
//!
//! A metadata set has five files or more, and each would need two syncs. So the whole set is first written to the file
//! `signed`, which makes it durable with two syncs in all. The individual files are unsynced copies: if a crash loses
//! them, the next start recreates them.
//!
//! `signed` begins with its own creation time, which distinguishes a restored backup from the original.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use updraft_platform::atomic;
use updraft_protocol::digest::Digest;

use super::{MetadataDir, Store, StoreError};

const SIGNED: &str = "signed";

/// The files of one signed metadata set: metadata files keyed by name, and small targets keyed by digest. The timestamp
/// sorts last and so is written last. A concurrent reader therefore always finds a complete set, old or new.
pub type SignedSet = BTreeMap<String, String>;

/// Whether a metadata directory is a copy of the one in which the seed last signed, such as a restored backup. A copy
/// may lack the newest signed metadata. Also `true` if the directory's file `signed` is damaged.
pub fn is_copy(directory: &Path) -> bool {
    atomic::is_copy(&directory.join(SIGNED)).unwrap_or_else(|error| error.kind() != io::ErrorKind::NotFound)
}

impl MetadataDir {
    /// Writes `set` to the file `signed`, as the metadata set that this seed signed last.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn record_signed(&self, set: &SignedSet) -> Result<(), StoreError> {
        self.write_signed(set, atomic::write_original)
    }

    /// Records that another seed signed the current metadata set. If this directory is marked as a possibly outdated
    /// copy, such as a restored backup, that mark stays.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn mark_signed_elsewhere(&self) -> Result<(), StoreError> {
        let write = if is_copy(self.path()) { atomic::write } else { atomic::write_original };
        self.write_signed(&SignedSet::new(), write)
    }

    fn write_signed(&self, set: &SignedSet, write: fn(&Path, &[u8], u32) -> io::Result<()>) -> Result<(), StoreError> {
        self.create()?;
        let path = self.path().join(SIGNED);
        let failed = StoreError::io("write", &path);
        let bytes = serde_json::to_vec(set).map_err(io::Error::from).map_err(&failed)?;
        write(&path, &bytes, 0o600).map_err(failed)
    }

    /// Marks this metadata directory as a copy, like a restored backup: it may lack the newest signed metadata.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn mark_copy(&self) -> Result<(), StoreError> {
        self.write_signed(&self.read_signed(), atomic::write)
    }

    /// Marks this metadata directory as the original, so that it is no longer treated as a possibly outdated copy.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn mark_original(&self) -> Result<(), StoreError> {
        self.record_signed(&self.read_signed())
    }

    /// Reads the metadata set that this seed signed last. The result is empty if the file `signed` is damaged; only the
    /// individual metadata files remain then.
    fn read_signed(&self) -> SignedSet {
        let bytes = fs::read(self.path().join(SIGNED)).unwrap_or_default();
        let (_birth, set) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0));
        serde_json::from_slice(set).unwrap_or_default()
    }
}

impl Store {
    /// Saves a metadata set that this seed has signed. After `Ok`, the set survives a power cut.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn save_signed(&self, metadata: &MetadataDir, set: &SignedSet) -> Result<(), StoreError> {
        metadata.record_signed(set)?;
        self.copy_signed(metadata, set)
    }

    /// Recreates any files of the last signed metadata set that a crash lost.
    ///
    /// # Errors
    ///
    /// If the files cannot be read or written.
    pub fn restore_signed(&self, metadata: &MetadataDir) -> Result<(), StoreError> {
        self.copy_signed(metadata, &metadata.read_signed())
    }

    /// Removes the metadata directories without `1.root.json`, which are left when the creation of a repository is
    /// interrupted. Stops at the first repository that has this file and returns its id; `None` if there is no such
    /// repository.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn clear_unpublished(&self) -> Result<Option<Digest>, StoreError> {
        let metadata = self.inner.root.join("metadata");
        let failed = StoreError::io("clear", &metadata);
        for entry in fs::read_dir(&metadata).map_err(&failed)? {
            let entry = entry.map_err(&failed)?;
            let Ok(repository) = entry.file_name().to_string_lossy().parse() else { continue };
            if entry.path().join("1.root.json").exists() {
                return Ok(Some(repository));
            }
            atomic::remove_tree(&entry.path()).map_err(&failed)?;
        }
        Ok(None)
    }

    fn copy_signed(&self, metadata: &MetadataDir, set: &SignedSet) -> Result<(), StoreError> {
        let targets = &self.targets().0;
        targets.create()?;
        for (name, text) in set {
            let directory = if name.parse::<Digest>().is_ok() { targets } else { metadata };
            let path = directory.file(name)?;
            if fs::read(&path).is_ok_and(|found| found == text.as_bytes()) {
                continue;
            }
            // Roots are synced: a later set lacks the older roots, and new nodes need the whole chain.
            let write = if name.ends_with(".root.json") { atomic::write } else { atomic::write_unsynced };
            write(&path, text.as_bytes(), 0o600).map_err(StoreError::io("write", &path))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn set(version: u64) -> SignedSet {
        let names = [format!("{version}.root.json"), "timestamp.json".to_owned(), Digest::of(b"a policy").to_string()];
        let texts = [format!("root {version}"), format!("timestamp {version}"), "a policy".to_owned()];
        names.into_iter().zip(texts).collect()
    }

    fn opened() -> (tempfile::TempDir, Store, MetadataDir) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(directory.path()).expect("opened");
        let metadata = store.metadata(&Digest::ZERO).expect("opened");
        (directory, store, metadata)
    }

    #[test]
    fn files_that_a_crash_lost_are_made_again() {
        let (_directory, store, metadata) = opened();
        store.save_signed(&metadata, &set(1)).expect("kept");
        // The next set was recorded, and a power cut left its files in an arbitrary state.
        metadata.record_signed(&set(2)).expect("noted");
        fs::write(metadata.path().join("timestamp.json"), [0; 30]).expect("written");
        fs::write(store.targets().0.path().join(Digest::of(b"a policy").to_string()), "").expect("written");
        store.restore_signed(&metadata).expect("restored");
        assert_eq!(metadata.get("timestamp.json", 100).expect("read").as_deref(), Some(&b"timestamp 2"[..]));
        assert_eq!(metadata.list().expect("listed"), ["1.root.json", "2.root.json", SIGNED, "timestamp.json"]);
        assert_eq!(store.targets().get(&Digest::of(b"a policy")).as_deref(), Some(&b"a policy"[..]));
    }

    #[test]
    fn a_seed_goes_on_where_the_directory_vanished() {
        let (_directory, store, metadata) = opened();
        store.save_signed(&metadata, &set(1)).expect("kept");
        fs::remove_dir_all(metadata.path()).expect("removed");
        store.save_signed(&metadata, &set(2)).expect("kept");
        assert_eq!(metadata.list().expect("listed"), ["2.root.json", SIGNED, "timestamp.json"]);
    }

    #[test]
    fn a_restored_backup_is_distinguished_from_the_original() {
        let (directory, _store, metadata) = opened();
        let is_copy = || is_copy(metadata.path());
        assert!(!is_copy(), "nothing was signed here");
        metadata.record_signed(&set(1)).expect("noted");
        assert!(!is_copy());
        let name = metadata.path().join(SIGNED);
        let backup = directory.path().join("backup");
        fs::copy(&name, &backup).expect("copied");
        // Time passes, and the seed signs again.
        std::thread::sleep(Duration::from_millis(20));
        metadata.record_signed(&set(1)).expect("noted");
        assert!(!is_copy());
        // Written over the file that is there, and in place of it.
        fs::copy(&backup, &name).expect("restored");
        assert!(is_copy());
        fs::remove_file(&name).expect("removed");
        fs::copy(&backup, &name).expect("restored");
        assert!(is_copy());
        metadata.mark_original().expect("noted");
        assert!(!is_copy());
        assert_eq!(metadata.read_signed(), set(1));
        metadata.mark_signed_elsewhere().expect("noted");
        assert!(!is_copy());
        fs::copy(&backup, &name).expect("restored");
        metadata.mark_signed_elsewhere().expect("noted");
        assert!(is_copy(), "the seed may be killed before its peers have told it everything");
        assert_eq!(metadata.read_signed(), SignedSet::new());
        for damaged in [&[0_u8; 900][..], &[0xff; 900], b"born 1\n{"] {
            fs::write(&name, damaged).expect("writable");
            assert!(is_copy(), "nobody knows what was signed here");
            assert_eq!(metadata.read_signed(), SignedSet::new());
        }
    }
}
