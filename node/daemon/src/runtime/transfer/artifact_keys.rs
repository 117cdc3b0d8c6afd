//! The keys that encrypt artifacts for web servers, which must not be able to read the artifacts.
//!
//! A seed derives all keys from one secret, so that a restored backup of its directory still matches what mirrors have.
//! A node sends the key to a neighbour before it announces the artifact there. So every machine that may have an
//! artifact has its key, and a revoked machine gets no later ones. Neighbours may send wrong keys: decrypting shows
//! which one is right. But a node encrypts only with a key that the seed vouches for, or a customer could choose it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ring::hmac;
use updraft_engine::io::SwarmEffect;
use updraft_gateway::ServedRepository as _;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::PublicKey;
use updraft_protocol::members::{ArtifactKey, Signed};
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::transfer::ControlMessage;
use updraft_publisher::PublishError;
use updraft_publisher::keys::KeysError;
use updraft_store::state::StateDb;

use crate::legacy;
use crate::runtime::Runtime;
use crate::runtime::startup::open::NodeStorage;
use crate::runtime::startup::open::{OpenError, warn_on_error};

/// Maximum number of keys kept for one artifact. Each neighbour contributes at most one.
const MAX_KEYS: usize = 16;

#[derive(Debug)]
pub(crate) struct ArtifactKeys {
    state: StateDb,
    /// The secret from which keys are derived. Only a seed has one.
    secret: Option<hmac::Key>,
    /// The keys received for each artifact, with their senders, in order of arrival.
    received: Mutex<BTreeMap<Digest, Vec<(PeerId, ArtifactKey)>>>,
    vouched: Mutex<BTreeMap<Digest, VouchedKey>>,
}

/// A key that came from the seed. The voucher is missing only if a seed with 0.1.0 has sent the key itself.
pub(crate) type VouchedKey = (ArtifactKey, Option<Signed>);

/// Loads a seed's secret, or generates it on first use.
fn secret(state: &StateDb) -> Result<hmac::Key, OpenError> {
    let secret = state.artifact_secret()?.map_or_else(|| new_secret(state), Ok)?;
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
}

fn new_secret(state: &StateDb) -> Result<[u8; 32], OpenError> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| PublishError::from(KeysError::Random(error)))?;
    state.put_artifact_secret(&secret)?;
    Ok(secret)
}

impl ArtifactKeys {
    /// Loads the keys. `ticket` is `None` on a seed.
    pub(crate) fn open(state: &StateDb, ticket: Option<&Ticket>) -> Result<Self, OpenError> {
        let secret = if ticket.is_none() { Some(secret(state)?) } else { None };
        let received = state
            .artifact_keys()?
            .into_iter()
            .map(|(artifact, keys)| (artifact, keys.into_iter().map(|(from, key)| (from, ArtifactKey(key))).collect()));
        let received: BTreeMap<Digest, Vec<(PeerId, ArtifactKey)>> = received.collect();
        let vouched = state.vouched_keys(|| legacy::keys_from_seeds(&received, ticket))?;
        Ok(Self {
            state: state.clone(),
            secret,
            received: Mutex::new(received),
            vouched: Mutex::new(vouched.into_iter().collect()),
        })
    }

    /// Replaces a seed's secret from its next start on. The keys of `artifacts` stay, because mirrors have these
    /// encrypted already. Blocks on the disk.
    pub(crate) fn replace_secret(&self, artifacts: impl Iterator<Item = Digest>) -> Result<(), OpenError> {
        for (artifact, key) in artifacts.filter_map(|artifact| Some((artifact, self.get(&artifact)?))) {
            self.state.put_vouched_key(&artifact, &(key, None))?;
        }
        new_secret(&self.state).map(drop)
    }

    /// Returns the key with which to encrypt an artifact; `None` until one has come that the seed vouches for.
    pub(crate) fn get(&self, artifact: &Digest) -> Option<ArtifactKey> {
        let vouched = lock(&self.vouched).get(artifact).map(|(key, _)| *key);
        vouched.or_else(|| self.secret.as_ref().and_then(|_| self.all(artifact).pop()))
    }

    /// Records a key that the seed vouches for. Blocks on the disk, unless the key is known.
    pub(crate) fn record_vouched(&self, artifact: &Digest, vouched: VouchedKey) {
        let is_better = |(key, voucher): &VouchedKey| *key != vouched.0 || vouched.1.is_some() && *voucher != vouched.1;
        if self.secret.is_none() && lock(&self.vouched).get(artifact).is_none_or(is_better) {
            warn_on_error(self.state.put_vouched_key(artifact, &vouched));
            lock(&self.vouched).insert(*artifact, vouched);
        }
    }

    /// Returns all encryption keys that neighbours have sent for an artifact. A seed returns the one key that it
    /// derives itself.
    pub(crate) fn all(&self, artifact: &Digest) -> Vec<ArtifactKey> {
        let vouched = lock(&self.vouched).get(artifact).map(|(key, _)| *key);
        if let Some(secret) = &self.secret {
            let key = hmac::sign(secret, artifact.as_bytes());
            return vec![vouched.unwrap_or(ArtifactKey(key.as_ref().try_into().expect("SHA-256 has 32 bytes")))];
        }
        let received = lock(&self.received);
        let others =
            received.get(artifact).into_iter().flatten().map(|(_, key)| *key).filter(|key| Some(*key) != vouched);
        vouched.into_iter().chain(others).collect()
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
        if lock(&self.vouched).remove(artifact).is_some() || keys.is_some() {
            warn_on_error(self.state.remove_artifact_keys(artifact));
        }
    }
}

impl NodeStorage {
    /// The key of an artifact for another node, with its voucher if there is one. `role` are the keys of `members`.
    pub(crate) fn key_to_send(&self, artifact: &Digest, role: &[PublicKey]) -> Option<VouchedKey> {
        let keys = &self.artifact_keys;
        let stored = if keys.secret.is_none() { lock(&keys.vouched).get(artifact).cloned() } else { None };
        stored.or_else(|| {
            let key = keys.all(artifact).into_iter().next()?;
            let signer = keys.secret.as_ref().and_then(|_| self.members_keys.signing_keys(role).ok()?.pop());
            Some((key, signer.map(|signer| key.voucher(artifact, &self.repository, &signer))))
        })
    }

    /// Records a key that a neighbour or a web seed has sent. `is_seed` is true if the seed itself has sent it over an
    /// authenticated connection. Blocks on the disk.
    pub(crate) fn receive_key(
        &self,
        from: &PeerId,
        is_seed: bool,
        artifact: &Digest,
        (key, voucher): VouchedKey,
        role: &[PublicKey],
    ) {
        self.artifact_keys.record(from, artifact, key);
        let voucher = voucher.filter(|voucher| key.is_vouched(voucher, artifact, &self.repository, role));
        if is_seed || voucher.is_some() {
            self.artifact_keys.record_vouched(artifact, (key, voucher));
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
        let sent = (!self.http_backend.admits_guests())
            .then(|| self.storage.key_to_send(artifact, self.engine.members_keys()));
        let (key, voucher) = sent.flatten()?;
        let message = ControlMessage::ArtifactKey { artifact: *artifact, key, voucher };
        Some(SwarmEffect::Control { peer: peer.clone(), message })
    }
}

#[cfg(test)]
mod tests {
    use updraft_simulation::repository::TestRepository;

    use super::*;
    use crate::runtime::startup::open::wall_clock;

    #[test]
    fn a_peer_encrypts_only_with_a_key_that_the_seed_vouches_for() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let repository = TestRepository::new(wall_clock());
        let mut storage = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("created");
        let ticket = repository.ticket(Vec::new());
        storage.artifact_keys = ArtifactKeys::open(&storage.state, Some(&ticket)).expect("opened").into();
        let artifact = Digest::of(b"artifact");
        let from = PeerId::from_bytes(&[1; 8]).expect("in bounds");
        let signer = repository.members_key();
        let chosen = ArtifactKey([1; 32]);
        let real = ArtifactKey([2; 32]);
        let voucher = |key: ArtifactKey, artifact, signer| Some(key.voucher(artifact, &storage.repository, signer));
        let receive = |key| storage.receive_key(&from, false, &artifact, key, &[signer.public()]);
        let customer = updraft_protocol::key::SigningKey::from_seed([9; 32]);
        let other = Digest::of(b"the product that he has bought");
        for forged in [
            None,
            voucher(chosen, &artifact, &customer),
            voucher(chosen, &other, &signer),
            voucher(real, &artifact, &signer),
        ] {
            receive((chosen, forged));
            assert_eq!(storage.artifact_keys.get(&artifact), None);
        }
        receive((real, voucher(real, &artifact, &signer)));
        receive((chosen, None));
        assert_eq!(storage.artifact_keys.get(&artifact), Some(real));
        let restarted = ArtifactKeys::open(&storage.state, Some(&ticket)).expect("opened");
        assert_eq!(restarted.get(&artifact), Some(real));
    }

    #[test]
    fn a_seed_has_the_same_key_after_a_restart_and_another_for_each_artifact() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let open = || StateDb::open(&scratch.path().join("state.db")).expect("opened");
        let one = Digest::of(b"one");
        let two = Digest::of(b"two");
        let keys = ArtifactKeys::open(&open(), None).expect("opened");
        let key = keys.get(&one);
        assert!(key.is_some() && key != keys.get(&two));
        keys.record(&PeerId::from_bytes(&[1; 8]).expect("in bounds"), &one, ArtifactKey([7; 32]));
        drop(keys);
        assert_eq!(ArtifactKeys::open(&open(), None).expect("opened").get(&one), key, "and nobody can change it");
    }

    #[test]
    fn a_neighbour_has_one_key_and_its_first_is_kept_as_long_as_the_artifact() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let ticket = TestRepository::new(wall_clock()).ticket(Vec::new());
        let open =
            || ArtifactKeys::open(&StateDb::open(&scratch.path().join("state.db")).expect("opened"), Some(&ticket));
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
