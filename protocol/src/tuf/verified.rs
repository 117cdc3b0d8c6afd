//! Metadata whose signatures were checked. The check is the only constructor.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::envelope::Envelope;
use super::error::TufError;
use super::part::RoleName;
use super::role::{Root, TopRole};
use super::signed_part::{Role, SignedFields};
use super::threshold::{self, RoleAuthority};
use crate::digest::Digest;

/// Typed metadata that a threshold of its role's keys signed. Cheap to clone.
///
/// Verification proves who signed the metadata, not that it is current: [`super::TrustedMetadata`] checks versions,
/// hashes and expiry.
pub struct Verified<T>(Arc<VerifiedInner<T>>);

struct VerifiedInner<T> {
    value: T,
    role: RoleName,
    bytes: Vec<u8>,
    signed_digest: Digest,
    /// Digest of the root under which `bytes` were found to have the exact form that a head requires.
    exact_under: Option<Digest>,
}

impl<T> Verified<T> {
    /// The exact bytes as received, which are stored, served and hashed.
    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// SHA-256 of the metadata's signed part in canonical JSON. Does not depend on the signatures or on the file's
    /// formatting.
    pub fn signed_digest(&self) -> Digest {
        self.0.signed_digest
    }

    /// The name of the role.
    pub fn role_name(&self) -> &RoleName {
        &self.0.role
    }
}

impl<T: Role> Verified<T> {
    /// Verifies the signatures (TUF 5.4.2, 5.5.3, 5.6.3). Every constructor performs this check.
    pub(super) fn check(envelope: Envelope, authority: &RoleAuthority<'_>) -> Result<Self, TufError> {
        threshold::check(&envelope, authority)?;
        Self::parse_unchecked(envelope, None)
    }

    /// Verifies an envelope that must be canonical and carry exactly the threshold number of signatures, each in its
    /// canonical form. `Ok(None)` if the envelope or a valid signature is not canonical.
    pub(super) fn check_exact(
        envelope: Envelope,
        root: &Verified<Root>,
        role: TopRole,
    ) -> Result<Option<Self>, TufError> {
        if !envelope.is_canonical() {
            return Ok(None);
        }
        let authority = root.authority(role);
        threshold::check_exact(&envelope, &authority)?;
        if !threshold::has_canonical_signatures(&envelope, &authority) {
            return Ok(None);
        }
        Self::parse_unchecked(envelope, Some(root.signed_digest())).map(Some)
    }

    /// Whether [`Verified::check_exact`] has accepted these bytes under `root`.
    pub(super) fn is_exact_under(&self, root: &Verified<Root>) -> bool {
        self.0.exact_under == Some(root.signed_digest())
    }

    /// Whether this metadata also has the signatures that `authority` requires.
    pub(super) fn is_signed_by(&self, authority: &RoleAuthority<'_>) -> bool {
        self.envelope().is_ok_and(|envelope| threshold::check(&envelope, authority).is_ok())
    }

    /// Parses the envelope again, for a check against other keys.
    pub(super) fn envelope(&self) -> Result<Envelope, TufError> {
        Envelope::parse(&self.0.role, &self.0.bytes, T::MAX_BYTES)
    }

    fn parse_unchecked(envelope: Envelope, exact_under: Option<Digest>) -> Result<Self, TufError> {
        let role = envelope.role().clone();
        let signed_digest = envelope.signed_digest();
        let (bytes, signed) = envelope.into_parts();
        let value = T::from_signed(SignedFields::of(signed))
            .map_err(|reason| TufError::Malformed { role: role.clone(), reason })?;
        Ok(Self(Arc::new(VerifiedInner { value, role, bytes, signed_digest, exact_under })))
    }
}

impl Verified<Root> {
    /// Verifies a root against its own root keys. The result is a trust anchor, which the caller pins by other means.
    pub(super) fn self_signed(envelope: &Envelope) -> Result<Self, TufError> {
        // The keys come from the candidate itself, so it is parsed before it is verified. It is dropped if the check
        // fails.
        let candidate = Self::parse_unchecked(envelope.clone(), None)?;
        threshold::check(envelope, &candidate.authority(TopRole::Root))?;
        Ok(candidate)
    }

    /// Verifies `envelope` as the root that follows this one. TUF 5.3.4: "Version N+1 of the root metadata file MUST
    /// have been signed by: (1) a threshold of keys specified in the trusted root metadata file (version N), and (2) a
    /// threshold of keys specified in the new root metadata file being validated (version N+1)."
    pub(super) fn successor(&self, envelope: &Envelope) -> Result<Self, TufError> {
        threshold::check(envelope, &self.authority(TopRole::Root))?;
        Self::self_signed(envelope)
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T> Clone for Verified<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for Verified<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0.role == other.0.role && self.0.bytes == other.0.bytes
    }
}

impl<T> Eq for Verified<T> {}

impl<T> fmt::Debug for Verified<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verified({} {})", self.0.role, self.0.signed_digest.short())
    }
}
