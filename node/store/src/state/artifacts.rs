//! Pinned artifacts, which the store keeps although no metadata names them, because an operator fetched them by name.
//! Also the keys that encrypt artifacts on web servers.

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{ArtifactKey, Signed};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::{StateDb, StateError};

/// Database key prefixes of artifact pins and of artifact encryption keys.
const PINNED: &str = "pinned/";
const KEYS: &str = "artifact_keys/";
/// Prefix of the keys that the seed vouches for, and the key that says that those of 0.1.0 were sorted out.
const VOUCHED: &str = "vouched_keys/";
const HAS_VOUCHED: &str = "has_vouched_keys";
/// Database key of the secret from which a seed derives the encryption keys of artifacts.
const SECRET: &str = "artifact_secret";

/// The key of each artifact that the seed vouches for, with its voucher.
pub type VouchedKeys = Vec<(Digest, (ArtifactKey, Option<Signed>))>;

/// The encryption keys of one artifact, each with the neighbour that sent it.
type SentKeys = Vec<(PeerId, [u8; 32])>;

impl StateDb {
    /// Pins an artifact, so that the store keeps it until the time `until`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_pin(&self, artifact: &Digest, until: UtcTime) -> Result<(), StateError> {
        self.put_fact(&format!("{PINNED}{artifact}"), &until)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_pin(&self, artifact: &Digest) -> Result<(), StateError> {
        self.remove_fact(&format!("{PINNED}{artifact}"))
    }

    /// Every artifact that is protected from garbage collection, with the time at which its protection ends.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn pins(&self) -> Result<Vec<(Digest, UtcTime)>, StateError> {
        self.facts(PINNED)
    }

    /// Stores the encryption keys of an artifact, each with the neighbour that sent it.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_artifact_keys(&self, artifact: &Digest, keys: &[(PeerId, [u8; 32])]) -> Result<(), StateError> {
        self.put_fact(&format!("{KEYS}{artifact}"), keys)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_artifact_keys(&self, artifact: &Digest) -> Result<(), StateError> {
        self.remove_fact(&format!("{VOUCHED}{artifact}"))?;
        self.remove_fact(&format!("{KEYS}{artifact}"))
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_vouched_key(&self, artifact: &Digest, key: &(ArtifactKey, Option<Signed>)) -> Result<(), StateError> {
        self.put_fact(&format!("{VOUCHED}{artifact}"), key)
    }

    /// Loads the keys that the seed vouches for. A database of 0.1.0 has none, and gets those of `import`, once.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn vouched_keys(&self, import: impl FnOnce() -> VouchedKeys) -> Result<VouchedKeys, StateError> {
        if self.fact::<bool>(HAS_VOUCHED)?.is_some() {
            return self.facts(VOUCHED);
        }
        let keys = import();
        // On a full disk the next start imports them again.
        let _ = keys
            .iter()
            .try_for_each(|(artifact, key)| self.put_vouched_key(artifact, key))
            .and_then(|()| self.put_fact(HAS_VOUCHED, &true));
        Ok(keys)
    }

    /// Loads the encryption keys of all artifacts.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn artifact_keys(&self) -> Result<Vec<(Digest, SentKeys)>, StateError> {
        self.facts(KEYS)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_artifact_secret(&self, secret: &[u8; 32]) -> Result<(), StateError> {
        self.put_fact(SECRET, secret)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn artifact_secret(&self) -> Result<Option<[u8; 32]>, StateError> {
        self.fact(SECRET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_last_until_they_are_removed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("state.db");
        let one = Digest::of(b"one");
        let two = Digest::of(b"two");
        let until = UtcTime::from_unix(7);
        let database = StateDb::open(&path).expect("opened");
        for artifact in [&one, &two] {
            database.put_pin(artifact, until).expect("pinned");
        }
        // An unreadable pin has no effect.
        database.put_fact("pinned/nonsense", "x").expect("put");
        drop(database);
        let database = StateDb::open(&path).expect("opened again");
        database.remove_pin(&one).expect("removed");
        assert_eq!(database.pins().expect("read"), [(two, until)]);
    }
}
