//! Signatures on the drafts of a ceremony: collecting them, tracking quorums, and finishing.

use std::collections::BTreeMap;

use super::super::envelope::Envelope;
use super::super::error::TufError;
use super::super::part::RoleName;
use super::super::role::{Targets, TopRole};
use super::super::sign::{build_envelope, signature};
use super::super::signers::RoleSigners;
use super::super::verified::Verified;
use super::{Ceremony, CeremonyDraft, CeremonyError, DraftContent};
use crate::digest::Digest;
use crate::key::{KeyId, MetadataSigner};
use crate::limits::MAX_TARGETS_BYTES;

/// The signing progress of one drafted role: the signatures that its delegator requires, and those given so far.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Quorum {
    pub role: RoleName,
    /// The role that authorises the keys: `root` or `targets`.
    pub by: RoleName,
    /// The version of the role that authorises the keys. A new root has two quorums: one under the old root version,
    /// and one under the new (TUF 5.3.4).
    pub by_version: u64,
    pub threshold: u64,
    pub signed: Vec<KeyId>,
    /// Authorised keys that have not signed yet.
    pub missing: Vec<KeyId>,
    /// Whether enough keys have signed.
    pub reached: bool,
}

/// The signed metadata of a finished ceremony.
#[derive(Debug, Clone)]
pub struct FinishedCeremony {
    /// The version and the exact bytes of the new root; `None` if the ceremony does not change the root.
    pub root: Option<(u64, Vec<u8>)>,
    /// The next targets roles, delegators first.
    pub roles: Vec<Verified<Targets>>,
}

impl Ceremony {
    /// The state of every quorum that the drafts need.
    pub fn quorums(&self) -> Vec<Quorum> {
        let mut quorums = Vec::new();
        for draft in &self.drafts {
            for (by, by_version, signers) in self.signers(draft).unwrap_or_default() {
                // Only valid signatures are in the file: that was checked when it was read.
                let has_signed = |keyid: &KeyId| draft.envelope.signatures().iter().any(|s| s.keyid == *keyid);
                let (signed, missing): (Vec<_>, Vec<_>) =
                    signers.keys.into_iter().map(|(keyid, _)| keyid).partition(has_signed);
                let role = draft.role.clone();
                let threshold = signers.threshold;
                let reached = u64::try_from(signed.len()).is_ok_and(|count| count >= threshold);
                quorums.push(Quorum { role, by, by_version, threshold, signed, missing, reached });
            }
        }
        quorums
    }

    /// Returns all keys that are authorised to sign at least one of the ceremony's drafts.
    pub fn authorised(&self) -> RoleSigners {
        let mut keys = BTreeMap::new();
        for draft in &self.drafts {
            for (_, _, signers) in self.signers(draft).unwrap_or_default() {
                keys.extend(signers.keys);
            }
        }
        RoleSigners { threshold: 1, keys: keys.into_iter().collect() }
    }

    /// Signs every draft that `keys` may sign. Returns the role and key id of each new signature. Signing again changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// Fails if a signer does, or a draft has no delegator or no longer parses. The ceremony is then unchanged.
    pub fn sign(&mut self, keys: &[&dyn MetadataSigner]) -> Result<Vec<(RoleName, KeyId)>, CeremonyError> {
        let mut added = Vec::new();
        let mut drafts = Vec::new();
        for draft in &self.drafts {
            let authorised = self.signers(draft)?;
            let mut signatures = draft.envelope.signatures().to_vec();
            for key in keys {
                let keyid = key.public().id();
                let may_sign = authorised.iter().any(|(_, _, signers)| signers.lists(&keyid));
                if may_sign && !signatures.iter().any(|known| known.keyid == keyid) {
                    signatures.push(signature(*key, draft.envelope.message())?);
                    added.push((draft.role.clone(), keyid));
                }
            }
            let bytes = build_envelope(draft.envelope.message(), signatures, &[]);
            drafts.push(CeremonyDraft::parse(draft.role.clone(), &bytes)?);
        }
        self.drafts = drafts;
        Ok(added)
    }

    /// Merges the signatures of another copy of the same ceremony.
    ///
    /// # Errors
    ///
    /// [`CeremonyError::Different`] if `other` builds on other metadata or has other drafts; [`CeremonyError::Draft`]
    /// if a merged draft does not parse.
    pub fn merge(&mut self, other: &Self) -> Result<(), CeremonyError> {
        let bases = |ceremony: &Self| -> Vec<Digest> { ceremony.bases.values().map(Verified::signed_digest).collect() };
        let same_base = self.chain.root().signed_digest() == other.chain.root().signed_digest();
        if !same_base || bases(self) != bases(other) || self.digest() != other.digest() || self.roles() != other.roles()
        {
            return Err(CeremonyError::Different);
        }
        for (mine, theirs) in self.drafts.iter_mut().zip(&other.drafts) {
            let mut signatures = mine.envelope.signatures().to_vec();
            for signature in theirs.envelope.signatures() {
                if !signatures.iter().any(|known| known.keyid == signature.keyid) {
                    signatures.push(signature.clone());
                }
            }
            let bytes = build_envelope(mine.envelope.message(), signatures, &[]);
            *mine = CeremonyDraft::parse(mine.role.clone(), &bytes)?;
        }
        Ok(())
    }

    /// The signed metadata, verified by the same checks that every node makes.
    ///
    /// # Errors
    ///
    /// [`CeremonyError::Incomplete`] if a quorum is not reached; [`CeremonyError::Verify`] if the metadata does not
    /// verify.
    pub fn finish(&self) -> Result<FinishedCeremony, CeremonyError> {
        if let Some(quorum) = self.quorums().into_iter().find(|quorum| !quorum.reached) {
            return Err(CeremonyError::Incomplete(Box::new(quorum)));
        }
        let mut chain = self.chain.clone();
        let mut finished = FinishedCeremony { root: None, roles: Vec::new() };
        let mut top = self.bases.get(&RoleName::targets()).cloned();
        for draft in &self.drafts {
            let bytes = draft.bytes();
            if let DraftContent::Root(root) = &draft.content {
                chain.update_root(&bytes).map_err(CeremonyError::Verify)?;
                finished.root = Some((root.version, bytes));
                continue;
            }
            let envelope = Envelope::parse(&draft.role, &bytes, MAX_TARGETS_BYTES).map_err(CeremonyError::Verify)?;
            let is_top = draft.role == RoleName::targets();
            let verified = {
                let delegations = top.as_ref().and_then(|targets| targets.delegations.as_ref());
                let authority = if is_top {
                    Some(chain.root().authority(TopRole::Targets))
                } else {
                    delegations.and_then(|delegations| delegations.authority(&draft.role))
                };
                let undelegated = || CeremonyError::Verify(TufError::NotDelegated { role: draft.role.clone() });
                Verified::<Targets>::check(envelope, &authority.ok_or_else(undelegated)?)
            };
            let verified = verified.map_err(CeremonyError::Verify)?;
            if is_top {
                top = Some(verified.clone());
            }
            finished.roles.push(verified);
        }
        Ok(finished)
    }
}
