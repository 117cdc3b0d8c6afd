//! Pinned artifacts, which the store keeps although no metadata names them, because an operator fetched them by name.
//! Also the keys that encrypt artifacts on web servers.

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{ArtifactKey, Signed};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::keys::{ARTIFACT_KEYS, ARTIFACT_SECRET, HAS_VOUCHED_KEYS, PINS, VOUCHED_KEYS};
use super::{StateDb, StateError};

/// The key of each artifact that the seed vouches for, with its voucher.
type VouchedKeys = Vec<(Digest, (ArtifactKey, Option<Signed>))>;

/// The encryption keys of one artifact, each with the neighbour that sent it.
type SentKeys = Vec<(PeerId, [u8; 32])>;

impl StateDb {
    /// Pins an artifact, so that the store keeps it until the time `until`.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_pin(&self, artifact: &Digest, until: UtcTime) -> Result<(), StateError> {
        self.put_fact(&PINS.key(artifact), &until)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_pin(&self, artifact: &Digest) -> Result<(), StateError> {
        self.remove_fact(&PINS.key(artifact))
    }

    /// Every artifact that is protected from garbage collection, with the time at which its protection ends.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn pins(&self) -> Result<Vec<(Digest, UtcTime)>, StateError> {
        self.facts(&PINS)
    }

    /// Stores the encryption keys of an artifact, each with the neighbour that sent it.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_artifact_keys(&self, artifact: &Digest, keys: &[(PeerId, [u8; 32])]) -> Result<(), StateError> {
        self.put_fact(&ARTIFACT_KEYS.key(artifact), &keys.to_vec())
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_artifact_keys(&self, artifact: &Digest) -> Result<(), StateError> {
        self.remove_fact(&VOUCHED_KEYS.key(artifact))?;
        self.remove_fact(&ARTIFACT_KEYS.key(artifact))
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_vouched_key(&self, artifact: &Digest, key: &(ArtifactKey, Option<Signed>)) -> Result<(), StateError> {
        self.put_fact(&VOUCHED_KEYS.key(artifact), key)
    }

    /// Loads the keys that the seed vouches for.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn vouched_keys(&self) -> Result<VouchedKeys, StateError> {
        if self.fact(&HAS_VOUCHED_KEYS)?.is_none() {
            // On a full disk the next start tries again.
            let _ = self.put_fact(&HAS_VOUCHED_KEYS, &true);
        }
        self.facts(&VOUCHED_KEYS)
    }

    /// Loads the encryption keys of all artifacts.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn artifact_keys(&self) -> Result<Vec<(Digest, SentKeys)>, StateError> {
        self.facts(&ARTIFACT_KEYS)
    }

    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_artifact_secret(&self, secret: &[u8; 32]) -> Result<(), StateError> {
        self.put_fact(&ARTIFACT_SECRET, secret)
    }

    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn artifact_secret(&self) -> Result<Option<[u8; 32]>, StateError> {
        self.fact(&ARTIFACT_SECRET)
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
        database.put_text("pinned/nonsense", "7").expect("put");
        drop(database);
        let database = StateDb::open(&path).expect("opened again");
        database.remove_pin(&one).expect("removed");
        assert_eq!(database.pins().expect("read"), [(two, until)]);
    }
}
