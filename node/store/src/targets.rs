//! Small verified files kept by their digest: channel policies, release notes.
//!
//! A file is checked against its name when it is written and again when it is read, so corrupt bytes are never
//! returned.

use std::collections::BTreeSet;
use std::fs;
use std::io;

use updraft_protocol::digest::Digest;

use super::error::StoreError;
use super::metadata::MetadataDir;

/// Maximum size of a small TUF target, in bytes. Bounds the memory for reading one; larger files are stored as
/// artifacts.
pub(crate) const MAX_TARGET_BYTES: u64 = 1024 * 1024;

/// The directory of small targets, each named by its digest.
#[derive(Debug)]
pub struct TargetStore(pub(super) MetadataDir);

impl TargetStore {
    /// Stores a small verified file. Its digest must be `sha256`, and its size at most [`MAX_TARGET_BYTES`].
    pub fn put(&self, sha256: &Digest, bytes: &[u8]) -> Result<(), StoreError> {
        let found = Digest::of(bytes);
        if found != *sha256 {
            return Err(StoreError::DigestMismatch { expected: *sha256, found });
        }
        if bytes.len() as u64 > MAX_TARGET_BYTES {
            return Err(StoreError::io("write", self.0.path())(io::ErrorKind::FileTooLarge.into()));
        }
        self.0.put(&sha256.to_string(), bytes)
    }

    /// The file with this digest. `None` if it is missing or corrupt.
    pub fn get(&self, sha256: &Digest) -> Option<Vec<u8>> {
        let bytes = self.0.get(&sha256.to_string(), MAX_TARGET_BYTES).ok()??;
        (Digest::of(&bytes) == *sha256).then_some(bytes)
    }

    /// Removes the targets whose digests are not in `named`, except for the newest `spare` such targets. Returns the
    /// number of files removed.
    pub fn prune(&self, named: &BTreeSet<Digest>, spare: usize) -> Result<usize, StoreError> {
        let is_old = |name: &String| name.parse().is_ok_and(|digest: Digest| !named.contains(&digest));
        let modified = |name: &String| fs::metadata(self.0.path().join(name)).and_then(|found| found.modified()).ok();
        let others = self.0.list()?.into_iter().filter(is_old);
        let mut others: Vec<_> = others.map(|name| (modified(&name), name)).collect();
        // Newest first. Files without a modification time sort last, and so are removed first.
        others.sort_unstable_by(|one, other| other.cmp(one));
        let mut removed = 0;
        for (_, name) in others.iter().skip(spare) {
            removed += usize::from(self.0.remove(name)?);
        }
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets() -> (tempfile::TempDir, TargetStore) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let targets = TargetStore(MetadataDir::open(directory.path().to_owned()).expect("opened"));
        (directory, targets)
    }

    #[test]
    fn only_the_bytes_that_the_digest_names_go_in_and_come_out() {
        let (directory, targets) = targets();
        let digest = Digest::of(b"policy");
        assert!(matches!(targets.put(&digest, b"other"), Err(StoreError::DigestMismatch { .. })));
        assert_eq!(targets.get(&digest), None);
        targets.put(&digest, b"policy").expect("stored");
        assert_eq!(targets.get(&digest).as_deref(), Some(b"policy".as_slice()));

        fs::write(directory.path().join(digest.to_string()), b"rotten").expect("written");
        assert_eq!(targets.get(&digest), None);
        targets.put(&digest, b"policy").expect("repaired");
        assert_eq!(targets.get(&digest).as_deref(), Some(b"policy".as_slice()));
    }

    #[test]
    fn pruning_spares_what_is_named_and_the_newest_of_the_rest() {
        let (directory, targets) = targets();
        let digests: Vec<Digest> = (0..10_u8)
            .map(|number| {
                let digest = Digest::of(&[number]);
                targets.put(&digest, &[number]).expect("stored");
                let path = directory.path().join(digest.to_string());
                let file = fs::File::options().write(true).open(path).expect("there");
                let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000 + u64::from(number));
                file.set_modified(time).expect("a time");
                digest
            })
            .collect();
        let named = BTreeSet::from([digests[0], digests[1]]);
        assert_eq!(targets.prune(&named, 3).expect("pruned"), 5);
        let left: Vec<usize> = (0..10).filter(|number| targets.get(&digests[*number]).is_some()).collect();
        assert_eq!(left, [0, 1, 7, 8, 9]);
        assert_eq!(targets.prune(&named, 3).expect("pruned"), 0);
    }

    #[test]
    fn an_artifact_is_no_small_target() {
        let (_directory, targets) = targets();
        let bytes = vec![0; usize::try_from(MAX_TARGET_BYTES).expect("small") + 1];
        let refused = targets.put(&Digest::of(&bytes), &bytes).expect_err("too large").to_string();
        assert!(refused.contains("too large"), "{refused}");
    }
}
