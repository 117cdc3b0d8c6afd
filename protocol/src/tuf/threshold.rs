//! Threshold verification (TUF 5.3.4, 5.4.2, 5.5.3, 5.6.3): the only place that counts signatures.
//!
//! A signature counts when its key id is listed for the role, the key table has that key, this
//! version can verify with it, and it is valid over the signed part. Each *key* counts once: not
//! each signature, not each key id, not each way of writing one key.

use std::collections::BTreeSet;

use super::envelope::{self, Envelope, Signature};
use super::error::TufError;
use super::part::KeyTable;
use crate::key::{KeyId, PublicKey};

/// The keys that a delegator authorises for a role, and their threshold.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoleAuthority<'a> {
    /// The key table of the delegator.
    pub(super) keys: &'a KeyTable,
    /// The key ids that the delegator lists for the role.
    pub(super) keyids: &'a [KeyId],
    pub(super) threshold: u64,
}

impl<'a> RoleAuthority<'a> {
    /// The keys that may sign, each once, in the order of their key ids.
    pub(super) fn distinct_keys(&self) -> Vec<(&'a KeyId, &'a PublicKey)> {
        let mut keys: Vec<(&KeyId, &PublicKey)> = Vec::new();
        for keyid in self.keyids.iter().collect::<BTreeSet<_>>() {
            if let Some(key) = self.keys.get(keyid)
                && !keys.iter().any(|(_, known)| known.is_same_key(key))
            {
                keys.push((keyid, key));
            }
        }
        keys
    }

    /// Whether `newer` keeps every key that `self` authorises.
    pub(super) fn is_kept_by(&self, newer: &RoleAuthority<'_>) -> bool {
        let kept = newer.distinct_keys();
        self.distinct_keys().iter().all(|(_, key)| kept.iter().any(|(_, other)| other.is_same_key(key)))
    }
}

/// Checks that the envelope carries valid signatures by at least `threshold` distinct keys.
pub(super) fn check(envelope: &Envelope, authority: &RoleAuthority<'_>) -> Result<(), TufError> {
    let mut counted: Vec<&PublicKey> = Vec::new();
    for signature in envelope.signatures() {
        if !authority.keyids.contains(&signature.keyid) {
            continue;
        }
        let Some(key) = authority.keys.get(&signature.keyid) else {
            continue;
        };
        if counted.iter().any(|seen| seen.is_same_key(key)) {
            continue;
        }
        if signature.bytes().is_some_and(|bytes| key.verify(envelope.message(), &bytes)) {
            counted.push(key);
        }
    }
    // A threshold of 0 would accept unsigned metadata. It is refused when a role is parsed, and here again, because all
    // trust depends on this check.
    let reached = u64::try_from(counted.len()).is_ok_and(|valid| valid >= authority.threshold);
    if authority.threshold >= 1 && reached {
        Ok(())
    } else {
        let role = envelope.role().clone();
        Err(TufError::Signatures { role, valid: counted.len(), threshold: authority.threshold })
    }
}

/// Checks that the envelope has exactly `threshold` signatures, each valid and by a distinct key of the role. A key
/// that is listed under several ids must sign with the first id, so that the envelope has only one valid encoding.
pub(super) fn check_exact(envelope: &Envelope, authority: &RoleAuthority<'_>) -> Result<(), TufError> {
    let keys = authority.distinct_keys();
    let is_listed = |signature: &Signature| keys.iter().any(|(keyid, _)| **keyid == signature.keyid);
    let found = envelope.signatures().len();
    if u64::try_from(found).is_ok_and(|found| found == authority.threshold)
        && envelope.signatures().iter().all(is_listed)
    {
        return check(envelope, authority);
    }
    Err(TufError::Signatures { role: envelope.role().clone(), valid: 0, threshold: authority.threshold })
}

/// Whether all signatures of a verified envelope are in their canonical form. Needed because anybody can turn an ECDSA
/// signature into a second valid one, which would change the file's bytes.
pub(super) fn has_canonical_signatures(envelope: &Envelope, authority: &RoleAuthority<'_>) -> bool {
    envelope.signatures().iter().all(|signature| {
        let key = authority.keys.get(&signature.keyid);
        key.zip(signature.bytes()).is_some_and(|(key, bytes)| key.canonical_signature(&bytes) == Some(bytes))
    })
}

/// Re-encodes `envelope` canonically with only its first `threshold` valid signatures, in the order of their key ids,
/// each in canonical form. `None` if too few signatures are valid.
pub(super) fn exact_form(envelope: &Envelope, authority: &RoleAuthority<'_>) -> Option<Vec<u8>> {
    let needed = usize::try_from(authority.threshold).ok()?;
    let mut signatures: Vec<Signature> = Vec::new();
    for (keyid, key) in authority.distinct_keys() {
        let by_this_key = envelope.signatures().iter().filter(|signature| {
            authority.keyids.contains(&signature.keyid)
                && authority.keys.get(&signature.keyid).is_some_and(|other| other.is_same_key(key))
        });
        let found = by_this_key.filter_map(Signature::bytes).find(|bytes| key.verify(envelope.message(), bytes));
        if let Some(exact) = found.and_then(|bytes| key.canonical_signature(&bytes))
            && signatures.len() < needed
        {
            signatures.push(Signature::new(keyid.clone(), &exact));
        }
    }
    (signatures.len() == needed).then(|| envelope::encode(&signatures, envelope.message()))
}

#[cfg(test)]
mod tests;
