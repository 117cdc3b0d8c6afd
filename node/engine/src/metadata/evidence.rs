//! Proof of equivocation: a key of the repository signed two contradicting files.
//!
//! Evidence is saved, sent to other nodes, and blocks all installs until the key is replaced. One proof for each role
//! is enough.

use std::collections::{BTreeMap, BTreeSet};

use updraft_protocol::digest::Digest;
use updraft_protocol::head::{Evidence, EvidenceSummary};
use updraft_protocol::limits::MAX_EVIDENCE;
use updraft_protocol::tuf::{RoleName, TrustedMetadata};

use crate::io::SaveItem;

/// Maximum number of ids of invalid evidence that are remembered, so that peers cannot make this node fetch the same
/// evidence again and again.
const MAX_INVALID: usize = 64;

#[derive(Debug, Clone)]
struct VerifiedEvidence {
    id: Digest,
    /// The encoded evidence; `None` if it is too large to relay.
    bytes: Option<Vec<u8>>,
    contradiction: EvidenceSummary,
}

/// All evidence of equivocation that is valid under the current metadata.
#[derive(Debug, Default)]
pub(crate) struct EvidenceStore {
    by_role: BTreeMap<RoleName, VerifiedEvidence>,
    invalid: BTreeSet<Digest>,
}

fn file_name(role: &RoleName) -> String {
    format!("evidence.{}.bin", role.file_stem())
}

impl EvidenceStore {
    /// Loads saved evidence that is still valid.
    pub(crate) fn restore(&mut self, trusted: &TrustedMetadata, read: &dyn Fn(&str) -> Option<Vec<u8>>) {
        for role in [RoleName::timestamp(), RoleName::snapshot()] {
            let saved = read(&file_name(&role)).and_then(|bytes| Evidence::decode(&bytes).ok());
            if let Some(evidence) = saved {
                self.add(&evidence, trusted);
            }
        }
    }

    /// Verifies and stores evidence of equivocation. Returns the contradiction that it proves; `None` if the evidence
    /// is invalid, or there already is evidence against its role.
    pub(crate) fn add(&mut self, evidence: &Evidence, trusted: &TrustedMetadata) -> Option<EvidenceSummary> {
        if self.by_role.contains_key(&evidence.role) {
            return None;
        }
        let id = evidence.id();
        let Ok(contradiction) = evidence.verify(trusted) else {
            if self.invalid.len() < MAX_INVALID {
                self.invalid.insert(id);
            }
            return None;
        };
        let bytes = evidence.fits_size_limit().then(|| evidence.encode());
        self.by_role
            .insert(evidence.role.clone(), VerifiedEvidence { id, bytes, contradiction: contradiction.clone() });
        Some(contradiction)
    }

    /// Drops evidence against keys that were replaced. Returns the roles that were cleared.
    pub(crate) fn drop_outdated(&mut self, trusted: &TrustedMetadata) -> Vec<RoleName> {
        // Invalid evidence may be valid under another root.
        self.invalid.clear();
        let lapsed = |held: &VerifiedEvidence| {
            // Evidence that is too large to keep as bytes is dropped with the first new set. The fork that it showed is
            // found again at the next honest peer.
            let evidence = held.bytes.as_ref().and_then(|bytes| Evidence::decode(bytes).ok());
            evidence.is_none_or(|evidence| evidence.verify(trusted).is_err())
        };
        let cleared: Vec<RoleName> =
            self.by_role.iter().filter(|(_, held)| lapsed(held)).map(|(role, _)| role.clone()).collect();
        for role in &cleared {
            self.by_role.remove(role);
        }
        cleared
    }

    /// Returns the item that saves the evidence against `role` to disk. The file is empty if there is no such evidence.
    pub(crate) fn save_item(&self, role: &RoleName) -> SaveItem {
        let bytes = self.by_role.get(role).and_then(|held| held.bytes.clone()).unwrap_or_default();
        SaveItem::Metadata { name: file_name(role), bytes }
    }

    /// Ids of all evidence that can be relayed.
    pub(crate) fn ids(&self) -> Vec<Digest> {
        let shareable = self.by_role.values().filter(|held| held.bytes.is_some());
        shareable.map(|held| held.id).take(MAX_EVIDENCE).collect()
    }

    /// The encoded evidence with this id; `None` if it is unknown or too large to relay.
    pub(crate) fn bytes(&self, id: &Digest) -> Option<&Vec<u8>> {
        self.by_role.values().find(|held| held.id == *id)?.bytes.as_ref()
    }

    /// Whether the evidence with this id is worth fetching.
    pub(crate) fn wants(&self, id: &Digest) -> bool {
        !self.invalid.contains(id) && self.by_role.values().all(|held| held.id != *id)
    }

    /// The proven contradictions, one for each role.
    pub(crate) fn contradictions(&self) -> Vec<EvidenceSummary> {
        self.by_role.values().map(|held| held.contradiction.clone()).collect()
    }
}

/// The alarm text that tells operators of a proven contradiction and its consequences.
pub fn alarm(contradiction: &EvidenceSummary) -> String {
    let role = &contradiction.role;
    format!(
        "{contradiction}: the {role} key is stolen, or a seed was restored from a backup and signed anew; nothing is installed until the {role} key is replaced"
    )
}
