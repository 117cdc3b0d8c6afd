//! The private keys of the role `members`.
//!
//! A seed needs them for every caller that presents a ticket, valid or not. So they are cached in memory, and the disk
//! is read again only if the role's keys have changed.

use std::sync::{Arc, Mutex};

use updraft_platform::lock::lock;
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::tuf::{RoleName, RoleSigners};

use super::keys::{KeyStore, KeysError};

type CachedKeys = (Vec<PublicKey>, Vec<SigningKey>);

/// A cache of the private keys of the role `members`. Clones share it.
#[derive(Debug, Clone)]
pub struct MembersKeys {
    keys: KeyStore,
    /// The last two lists of public keys, each with the matching private keys that are on this machine. One is that of
    /// the role, the other also has its former keys.
    cache: Arc<Mutex<[CachedKeys; 2]>>,
}

impl MembersKeys {
    pub fn new(keys: KeyStore) -> Self {
        Self { keys, cache: Arc::default() }
    }

    /// Returns the private keys on this machine that match the public keys in `role`. If there are none, the error
    /// names the missing keys.
    ///
    /// # Errors
    ///
    /// If the required keys are not here.
    pub fn signing_keys(&self, role: &[PublicKey]) -> Result<Vec<SigningKey>, KeysError> {
        let mut both = lock(&self.cache);
        if both[0].0 != role {
            both.swap(0, 1);
        }
        let cache = &mut both[0];
        // A missing key may have been imported meanwhile.
        if cache.0 != role || cache.1.is_empty() {
            let signers = RoleSigners { threshold: 1, keys: role.iter().map(|key| (key.id(), key.clone())).collect() };
            let plain = self.keys.open_unencrypted(&signers)?;
            let found = if plain.is_empty() { self.keys.unlock(&RoleName::members(), &signers)? } else { plain };
            *cache = (role.to_owned(), found);
        }
        Ok(cache.1.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_again_only_if_the_role_has_others_or_none_was_found() {
        let directory = tempfile::tempdir().expect("a directory");
        let keys = KeyStore::at(directory.path().to_owned());
        let members = MembersKeys::new(keys.clone());
        let old = SigningKey::from_seed([1; 32]);
        let new = SigningKey::from_seed([2; 32]);
        let found = |role: &[PublicKey]| {
            let found = members.signing_keys(role).map_err(|error| error.to_string())?;
            Ok::<_, String>(found.iter().map(SigningKey::public).collect::<Vec<_>>())
        };
        let missing = found(&[old.public()]).expect_err("nothing is here");
        assert!(missing.contains("updraft key import FILE"), "{missing}");
        keys.put("members", &old, None).expect("written");
        assert_eq!(found(&[old.public()]), Ok(vec![old.public()]));
        keys.remove(&keys.get("members").expect("there")).expect("removed");
        assert_eq!(found(&[old.public()]), Ok(vec![old.public()]), "from memory");
        keys.put("members-2", &new, None).expect("written");
        assert_eq!(found(&[old.public(), new.public()]), Ok(vec![new.public()]));
    }
}
