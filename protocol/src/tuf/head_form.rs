//! The exact form of timestamp and snapshot that a [head](crate::head) may carry.
//!
//! TUF lets an envelope carry surplus signatures, unknown key ids, white space, and either form of an ECDSA signature.
//! A head must not, or anybody could derive any number of encodings from it.

use super::envelope::Envelope;
use super::error::TufError;
use super::part::RoleName;
use super::role::{Snapshot, Targets, Timestamp, TopRole};
use super::signed_part::Role;
use super::threshold;
use super::trusted::TrustedMetadata;
use super::verified::Verified;
use crate::digest::Digest;

/// Reasons why a timestamp or snapshot cannot be part of a head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HeadFormError {
    /// The envelope, or a valid signature in it, is not in its canonical form.
    NotCanonical(RoleName),
    /// The metadata does not have exactly the threshold number of signatures, each valid and by one of the role's
    /// trusted keys. The sender may have another root.
    Signatures(RoleName),
    /// The metadata is invalid under any root.
    Metadata(TufError),
}

impl From<TufError> for HeadFormError {
    fn from(error: TufError) -> Self {
        match error {
            TufError::Signatures { role, .. } => Self::Signatures(role),
            other => Self::Metadata(other),
        }
    }
}

impl TrustedMetadata {
    /// Encodes the trusted timestamp and snapshot as a head requires: canonical, with exactly the threshold number of
    /// signatures. `None` if either is missing or has too few valid signatures.
    pub(crate) fn head_form(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let timestamp = self.exact_form(self.timestamp.as_ref()?, TopRole::Timestamp)?;
        Some((timestamp, self.exact_form(self.snapshot.as_ref()?, TopRole::Snapshot)?))
    }

    fn exact_form<T: Role>(&self, metadata: &Verified<T>, role: TopRole) -> Option<Vec<u8>> {
        if metadata.is_exact_under(&self.root) {
            return Some(metadata.bytes().to_vec());
        }
        threshold::exact_form(&metadata.envelope().ok()?, &self.root.authority(role))
    }

    /// Parses and verifies a top-level role in the exact form that a head requires: canonical JSON, with exactly as
    /// many signatures as the trusted root's threshold. Version and expiry are not checked.
    pub(crate) fn read_exact<T: Role>(&self, role: TopRole, bytes: &[u8]) -> Result<Verified<T>, HeadFormError> {
        let envelope = Envelope::parse(&role.name(), bytes, T::MAX_BYTES)?;
        let exact = Verified::check_exact(envelope, &self.root, role)?;
        exact.ok_or_else(|| HeadFormError::NotCanonical(role.name()))
    }

    /// Parses one top-level role and verifies its signatures under the trusted root. The encoding need not be
    /// canonical.
    pub(crate) fn read_signed<T: Role>(&self, role: TopRole, bytes: &[u8]) -> Result<Verified<T>, TufError> {
        Verified::check(Envelope::parse(&role.name(), bytes, T::MAX_BYTES)?, &self.root.authority(role))
    }

    /// Parses a targets role and verifies its signatures with the keys that a trusted delegator authorises. Also
    /// returns that delegator's name and the digest of its metadata. The encoding need not be canonical, and neither
    /// the snapshot nor the expiry is checked.
    pub(super) fn read_role_signed(
        &self,
        role: &RoleName,
        bytes: &[u8],
    ) -> Result<(Verified<Targets>, RoleName, Digest), TufError> {
        let envelope = Envelope::parse(role, bytes, Targets::MAX_BYTES)?;
        let mut refusal = TufError::NotDelegated { role: role.clone() };
        for (delegator, digest, authority) in self.delegators(role) {
            match Verified::check(envelope.clone(), &authority) {
                Ok(metadata) => return Ok((metadata, delegator, digest)),
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Parses and verifies the timestamp and the snapshot of one head, and checks that the timestamp names this
    /// snapshot.
    pub(crate) fn read_pair(
        &self,
        timestamp: &[u8],
        snapshot: &[u8],
    ) -> Result<(Verified<Timestamp>, Verified<Snapshot>), HeadFormError> {
        let timestamp: Verified<Timestamp> = self.read_exact(TopRole::Timestamp, timestamp)?;
        let role = RoleName::snapshot();
        timestamp.snapshot.check(&role, snapshot)?;
        let snapshot: Verified<Snapshot> = self.read_exact(TopRole::Snapshot, snapshot)?;
        if snapshot.version != timestamp.snapshot.version {
            let expected = timestamp.snapshot.version;
            let found = snapshot.version;
            return Err(HeadFormError::Metadata(TufError::Version { role, expected, found }));
        }
        Ok((timestamp, snapshot))
    }
}
