//! Proof of equivocation: a key of the seed signed two *published* files that contradict each other.
//!
//! A file counts as published only if a signed timestamp names it, directly or through its snapshot. A file that is
//! merely signed proves nothing: two concurrent pushes, a repeated push, and two drafts of one ceremony all sign one
//! version twice, and do no harm.
//!
//! Any node that knows the repository's root can verify the two files. So evidence is stored, forwarded and acted on
//! without trusting its sender.

use prost::Message as _;

use super::wire::Head;
use crate::digest::Digest;
use crate::limits::MAX_EVIDENCE_BYTES;
use crate::tuf::{FileMeta, Role, RoleName, Snapshot, Timestamp, TopRole, TrustedMetadata, TufError, Verified};

/// Proof of equivocation: two published metadata files, each validly signed under the same root, that contradict each
/// other.
///
/// For the timestamp role, the files are two timestamps for which `Timestamp::contradicts` is true. For the snapshot
/// role, the files are two heads whose snapshots list different hashes for the same version of a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// The role whose key signed both files.
    pub role: RoleName,
    /// The exact bytes of the first of the two contradicting files, in bytewise order.
    pub one: Vec<u8>,
    /// The exact bytes of the second of the two contradicting files, in bytewise order.
    pub other: Vec<u8>,
}

/// Reasons why alleged evidence proves nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvidenceError {
    #[error("the evidence is malformed: {0}")]
    Malformed(String),
    /// The files belong to a role other than timestamp or snapshot. Only those two roles show what was published.
    #[error("files of {0} are no evidence: nothing shows that both were published")]
    Unpublished(RoleName),
    /// One of the files is not signed as the trusted metadata requires.
    #[error(transparent)]
    Metadata(#[from] TufError),
    /// One of the heads is not validly signed under this node's trusted root.
    #[error("a head in the evidence is not validly signed")]
    Head,
    #[error("the two {0} files do not contradict each other")]
    NoConflict(RoleName),
}

/// A summary of verified evidence, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvidenceSummary {
    pub role: RoleName,
    /// The versions of the two contradicting files, which may be equal.
    pub versions: (u64, u64),
    /// The digest of the signed part of each of the two contradicting files.
    pub digests: (Digest, Digest),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireEvidence {
    #[prost(string, tag = "1")]
    role: String,
    #[prost(bytes = "vec", tag = "2")]
    one: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    other: Vec<u8>,
}

impl Evidence {
    /// Builds evidence from two files, independent of their order.
    fn new(role: RoleName, one: &[u8], other: &[u8]) -> Self {
        let (one, other) = if one <= other { (one, other) } else { (other, one) };
        Self { role, one: one.to_vec(), other: other.to_vec() }
    }

    pub(super) fn of_timestamps(one: &Verified<Timestamp>, other: &Verified<Timestamp>) -> Self {
        Self::new(RoleName::timestamp(), one.bytes(), other.bytes())
    }

    /// Builds evidence from a received head (`timestamp` and `snapshot`) and the trusted head. `None` unless their
    /// snapshots list different contents for one version of a role.
    pub(super) fn of_snapshots(
        trusted: &TrustedMetadata,
        timestamp: &[u8],
        snapshot: &Verified<Snapshot>,
    ) -> Option<Self> {
        if !trusted.snapshot().is_some_and(|current| contradict(current, snapshot)) {
            return None;
        }
        let current = Head::from_trusted(trusted, [])?;
        let other = Head { timestamp: timestamp.to_vec(), snapshot: snapshot.bytes().to_vec(), ..current.clone() };
        Some(Self::new(RoleName::snapshot(), &current.encode(), &other.encode()))
    }

    /// Verifies that both files were published under the current keys of `trusted`, and contradict each other.
    ///
    /// # Errors
    ///
    /// Fails if the role is neither timestamp nor snapshot, a file is malformed or not validly signed (as with a key
    /// that has been replaced since), or the files do not conflict.
    pub fn verify(&self, trusted: &TrustedMetadata) -> Result<EvidenceSummary, EvidenceError> {
        if self.role == RoleName::timestamp() {
            let read = |bytes| trusted.read_signed::<Timestamp>(TopRole::Timestamp, bytes);
            let one = read(&self.one)?;
            let other = read(&self.other)?;
            return self.summarise(&one, &other, Timestamp::contradicts(&one, &other));
        }
        if self.role == RoleName::snapshot() {
            let read = |bytes: &[u8]| {
                let head = Head::decode(bytes).map_err(|error| EvidenceError::Malformed(error.to_string()))?;
                let pair = trusted.read_pair(&head.timestamp, &head.snapshot).map_err(|_| EvidenceError::Head)?;
                Ok::<_, EvidenceError>(pair.1)
            };
            let one = read(&self.one)?;
            let other = read(&self.other)?;
            return self.summarise(&one, &other, contradict(&one, &other));
        }
        Err(EvidenceError::Unpublished(self.role.clone()))
    }

    fn summarise<T: Role>(
        &self,
        one: &Verified<T>,
        other: &Verified<T>,
        conflicts: bool,
    ) -> Result<EvidenceSummary, EvidenceError> {
        if !conflicts || one.signed_digest() == other.signed_digest() {
            return Err(EvidenceError::NoConflict(self.role.clone()));
        }
        let digests = (one.signed_digest(), other.signed_digest());
        Ok(EvidenceSummary { role: self.role.clone(), versions: (one.version(), other.version()), digests })
    }

    /// Encodes the evidence as protobuf.
    pub fn encode(&self) -> Vec<u8> {
        WireEvidence { role: self.role.as_str().to_owned(), one: self.one.clone(), other: self.other.clone() }
            .encode_to_vec()
    }

    /// SHA-256 of the encoding, by which messages refer to the evidence.
    pub fn id(&self) -> Digest {
        Digest::of(&self.encode())
    }

    /// Whether the evidence is small enough to be forwarded.
    pub fn fits_size_limit(&self) -> bool {
        self.role.as_str().len() + self.one.len() + self.other.len() + 32 <= MAX_EVIDENCE_BYTES
    }

    /// Decodes evidence without verifying it: see [`Evidence::verify`].
    ///
    /// # Errors
    ///
    /// [`EvidenceError::Malformed`] if the bytes are too long, cannot be decoded, or name an invalid role.
    pub fn decode(bytes: &[u8]) -> Result<Self, EvidenceError> {
        if bytes.len() > MAX_EVIDENCE_BYTES {
            let reason = format!("{} bytes; at most {MAX_EVIDENCE_BYTES} are read", bytes.len());
            return Err(EvidenceError::Malformed(reason));
        }
        let wire = WireEvidence::decode(bytes).map_err(|error| EvidenceError::Malformed(error.to_string()))?;
        let role = RoleName::try_from(wire.role).map_err(|error| EvidenceError::Malformed(error.to_string()))?;
        Ok(Self::new(role, &wire.one, &wire.other))
    }
}

/// Whether two published snapshots list two contents for one version of a role. A seed publishes each version once.
fn contradict(one: &Snapshot, other: &Snapshot) -> bool {
    one.meta.iter().any(|(file, meta)| other.meta.get(file).is_some_and(|other| FileMeta::contradict(meta, other)))
}

impl std::fmt::Display for EvidenceSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (one, other) = self.versions;
        let role = &self.role;
        if one == other {
            write!(f, "two different {role} files of version {one} are validly signed")
        } else {
            let older = one.min(other);
            let newer = one.max(other);
            write!(f, "{role} {newer} and {role} {older} are validly signed and do not share a history")
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tuf::fixture::{FixtureRepository, TARGETS, later, now, role};

    fn alleged(about: &str, one: &[u8], other: &[u8]) -> Evidence {
        Evidence::new(role(about), one, other)
    }

    #[test]
    fn evidence_that_proves_nothing_is_refused() {
        let mut repository = FixtureRepository::new();
        let trusted = repository.trusted();
        let current = repository.files().timestamp;
        repository.bump_timestamp();
        let next = repository.files().timestamp;
        repository.timestamp_signers = vec![TARGETS];
        let forged = repository.files().timestamp;
        let none = EvidenceError::NoConflict(role("timestamp"));
        assert_eq!(alleged("timestamp", &current, &current).verify(&trusted), Err(none.clone()));
        assert_eq!(alleged("timestamp", &current, &next).verify(&trusted), Err(none));
        assert!(matches!(alleged("timestamp", &current, &forged).verify(&trusted), Err(EvidenceError::Metadata(_))));
        assert!(matches!(alleged("snapshot", &current, &next).verify(&trusted), Err(EvidenceError::Malformed(_))));
        for other in ["root", "nobody"] {
            let unpublished = Err(EvidenceError::Unpublished(role(other)));
            assert_eq!(alleged(other, &current, &next).verify(&trusted), unpublished);
        }
    }

    /// Two concurrent pushes, a repeated push, and two drafts of one ceremony produce such files.
    #[test]
    fn two_signed_files_of_one_version_are_no_evidence_until_both_are_published() {
        let mut repository = FixtureRepository::new();
        let trusted = repository.trusted();
        let first = repository.files();
        repository.targets("releases-editor").expires = later().plus_days(1);
        repository.snapshot.expires = later().plus_days(1);
        let second = repository.files();
        for name in ["releases-editor", "targets", "channels"] {
            let one = &first.roles[&role(name)];
            let other = &second.roles[&role(name)];
            let unpublished = Err(EvidenceError::Unpublished(role(name)));
            assert_eq!(alleged(name, one, other).verify(&trusted), unpublished);
        }
        // A snapshot that no timestamp names was not published either.
        let alone = alleged("snapshot", &first.snapshot, &second.snapshot);
        assert!(matches!(alone.verify(&trusted), Err(EvidenceError::Malformed(_))));
        let head = |timestamp: &[u8], snapshot: &[u8]| {
            let timestamp = timestamp.to_vec();
            let snapshot = snapshot.to_vec();
            Head { root_version: 1, timestamp, snapshot, inlines: Vec::new() }.encode()
        };
        let mixed =
            alleged("snapshot", &head(&first.timestamp, &first.snapshot), &head(&first.timestamp, &second.snapshot));
        assert_eq!(mixed.verify(&trusted), Err(EvidenceError::Head));
    }

    #[test]
    fn evidence_lapses_when_the_key_is_replaced() {
        let mut repository = FixtureRepository::new();
        let trusted = repository.trusted();
        let one = repository.files().timestamp;
        repository.timestamp.signed_at = Some(now());
        let found = alleged("timestamp", &one, &repository.files().timestamp);
        assert!(found.verify(&trusted).is_ok());
        repository.root = repository.root.clone().with_role(TopRole::Timestamp, 1, &[crate::tuf::fixture::public(77)]);
        assert!(found.verify(&repository.trusted_root()).is_err());
    }

    #[test]
    fn the_order_of_the_files_makes_no_difference() {
        assert_eq!(alleged("targets", b"a", b"b").id(), alleged("targets", b"b", b"a").id());
    }

    proptest! {
        #[test]
        fn evidence_round_trips(one in prop::collection::vec(any::<u8>(), 0..80), other in prop::collection::vec(any::<u8>(), 0..80)) {
            let evidence = alleged("snapshot", &one, &other);
            prop_assert!(evidence.fits_size_limit());
            prop_assert_eq!(Evidence::decode(&evidence.encode()), Ok(evidence));
        }
    }
}
