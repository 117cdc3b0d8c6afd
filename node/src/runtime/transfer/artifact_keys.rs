//! The keys that encrypt artifacts for web servers, which must not be able to read the artifacts.
//!
//! A seed derives all keys from one secret, so that a restored backup of its directory still matches what mirrors have.
//! A node sends the key to a neighbour before it announces the artifact there. So every machine that may have an
//! artifact has its key, and a revoked machine gets no later ones. Neighbours may send wrong keys: decrypting shows
//! which one is right.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ring::hmac;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::ArtifactKey;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::common::lock::lock;
use crate::engine::io::SwarmEffect;
use crate::gateway::ServedRepository as _;
use crate::publisher::PublishError;
use crate::publisher::keys::KeysError;
use crate::runtime::Runtime;
use crate::runtime::startup::open::{OpenError, warn_on_error};
use crate::store::state::StateDb;

/// Maximum number of keys kept for one artifact. Each neighbour contributes at most one.
const MAX_KEYS: usize = 16;

#[derive(Debug)]
pub(crate) struct ArtifactKeys {
    state: StateDb,
    /// The secret from which keys are derived. Only a seed has one.
    secret: Option<hmac::Key>,
    /// The keys received for each artifact, with their senders, in order of arrival.
    received: Mutex<BTreeMap<Digest, Vec<(PeerId, ArtifactKey)>>>,
}

/// Loads a seed's secret, or generates it on first use.
fn secret(state: &StateDb) -> Result<hmac::Key, OpenError> {
    let secret = if let Some(secret) = state.artifact_secret()? {
        secret
    } else {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(|error| PublishError::from(KeysError::Random(error)))?;
        state.put_artifact_secret(&secret)?;
        secret
    };
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
}

impl ArtifactKeys {
    pub(crate) fn open(state: &StateDb, is_seed: bool) -> Result<Self, OpenError> {
        let secret = if is_seed { Some(secret(state)?) } else { None };
        let received = state
            .artifact_keys()?
            .into_iter()
            .map(|(artifact, keys)| (artifact, keys.into_iter().map(|(from, key)| (from, ArtifactKey(key))).collect()));
        Ok(Self { state: state.clone(), secret, received: Mutex::new(received.collect()) })
    }

    /// Returns the encryption key of an artifact; `None` if no neighbour has sent one yet.
    pub(crate) fn get(&self, artifact: &Digest) -> Option<ArtifactKey> {
        self.all(artifact).into_iter().next()
    }

    /// Returns all encryption keys that neighbours have sent for an artifact. A seed returns the one key that it
    /// derives itself.
    pub(crate) fn all(&self, artifact: &Digest) -> Vec<ArtifactKey> {
        if let Some(secret) = &self.secret {
            let key = hmac::sign(secret, artifact.as_bytes());
            return vec![ArtifactKey(key.as_ref().try_into().expect("SHA-256 has 32 bytes"))];
        }
        lock(&self.received).get(artifact).into_iter().flatten().map(|(_, key)| *key).collect()
    }

    /// Records the encryption key that a neighbour sent for an artifact, replacing that neighbour's earlier key. To
    /// limit disk wear, a replacement is kept only in memory; the neighbour sends it again after a restart. Blocks on
    /// the disk.
    pub(crate) fn record(&self, from: &PeerId, artifact: &Digest, key: ArtifactKey) {
        if self.secret.is_some() {
            return;
        }
        let keys: Vec<(PeerId, [u8; 32])> = {
            let mut received = lock(&self.received);
            let keys = received.entry(*artifact).or_default();
            match keys.iter().position(|(peer, _)| peer == from) {
                None if keys.len() < MAX_KEYS => keys.push((from.clone(), key)),
                known => {
                    // If the list is full, the newest key may still be the first correct one.
                    keys[known.unwrap_or(MAX_KEYS - 1)] = (from.clone(), key);
                    return;
                }
            }
            keys.iter().map(|(peer, key)| (peer.clone(), key.0)).collect()
        };
        warn_on_error(self.state.put_artifact_keys(artifact, &keys));
    }

    /// Forgets the keys of a removed artifact. Blocks on the disk.
    pub(crate) fn forget(&self, artifact: &Digest) {
        let keys = lock(&self.received).remove(artifact);
        if keys.is_some() {
            warn_on_error(self.state.remove_artifact_keys(artifact));
        }
    }
}

impl Runtime {
    /// If `effect` announces an artifact, returns the message with that artifact's encryption key, which must be sent
    /// first. Returns `None` if there is no key to send.
    pub(crate) fn key_before(&self, effect: &SwarmEffect) -> Option<SwarmEffect> {
        let SwarmEffect::Control { peer, message: ControlMessage::Announce { artifact, .. } } = effect else {
            return None;
        };
        // Web servers may read everything that guests may.
        let key = self.storage.artifact_keys.get(artifact).filter(|_| !self.http_backend.admits_guests())?;
        let message = ControlMessage::ArtifactKey { artifact: *artifact, key };
        Some(SwarmEffect::Control { peer: peer.clone(), message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_has_the_same_key_after_a_restart_and_another_for_each_artifact() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let open = || StateDb::open(&scratch.path().join("state.db")).expect("opened");
        let (one, two) = (Digest::of(b"one"), Digest::of(b"two"));
        let keys = ArtifactKeys::open(&open(), true).expect("opened");
        let key = keys.get(&one);
        assert!(key.is_some() && key != keys.get(&two));
        keys.record(&PeerId::from_bytes(&[1; 8]).expect("in bounds"), &one, ArtifactKey([7; 32]));
        drop(keys);
        assert_eq!(ArtifactKeys::open(&open(), true).expect("opened").get(&one), key, "and nobody can change it");
    }

    #[test]
    fn a_neighbour_has_one_key_and_its_first_is_kept_as_long_as_the_artifact() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let open = || ArtifactKeys::open(&StateDb::open(&scratch.path().join("state.db")).expect("opened"), false);
        let artifact = Digest::of(b"artifact");
        let keys = open().expect("opened");
        assert_eq!(keys.get(&artifact), None);
        let hear = |keys: &ArtifactKeys, from: u8, key: u8| {
            keys.record(&PeerId::from_bytes(&[from; 8]).expect("in bounds"), &artifact, ArtifactKey([key; 32]));
        };
        for (from, key) in [(1, 1), (2, 2), (1, 3)] {
            hear(&keys, from, key);
        }
        assert_eq!(keys.all(&artifact), [ArtifactKey([3; 32]), ArtifactKey([2; 32])]);
        drop(keys);
        let keys = open().expect("opened again");
        assert_eq!(keys.all(&artifact), [ArtifactKey([1; 32]), ArtifactKey([2; 32])]);
        for liar in 10..50 {
            hear(&keys, liar, 0);
        }
        hear(&keys, 9, 9);
        let all = keys.all(&artifact);
        assert_eq!((all.len(), all.last()), (MAX_KEYS, Some(&ArtifactKey([9; 32]))));
        keys.forget(&artifact);
        drop(keys);
        assert_eq!(open().expect("opened again").get(&artifact), None);
    }
}
