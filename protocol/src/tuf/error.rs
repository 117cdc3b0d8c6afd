//! Errors of metadata verification.

use super::part::RoleName;
use crate::time::UtcTime;

/// Reasons why a step of the client workflow refuses metadata. A failed step changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TufError {
    /// More bytes than the role may have: an endless data attack (TUF 5.3.3, 5.4.1, 5.5.1, 5.6.1).
    #[error("{role} metadata has {found} bytes; at most {limit} are read")]
    TooLarge { role: RoleName, found: u64, limit: u64 },
    /// Not strict JSON, or not the shape of the role.
    #[error("{role} metadata is malformed: {reason}")]
    Malformed { role: RoleName, reason: String },
    /// Fewer valid signatures by distinct keys of the role than its threshold (TUF 5.3.4, 5.4.2,
    /// 5.5.3, 5.6.3).
    #[error("{role} metadata has {valid} valid signatures; its role asks for {threshold}")]
    Signatures {
        role: RoleName,
        /// Number of the role's distinct keys that made a valid signature.
        valid: usize,
        threshold: u64,
    },
    /// A root that is not the successor of the trusted one (TUF 5.3.5), or a role file that is not
    /// the version that the snapshot or timestamp lists (TUF 5.5.4, 5.6.4).
    #[error("{role} metadata is version {found}; version {expected} is needed")]
    Version { role: RoleName, expected: u64, found: u64 },
    /// Metadata older than the trusted version: a rollback attack (TUF 5.4.3, 5.5.5).
    #[error(
        "{role} metadata would roll back from version {trusted} to {found}; a replay, or a repository restored from a backup"
    )]
    Rollback {
        /// The role whose version would decrease.
        role: RoleName,
        /// The version trusted already.
        trusted: u64,
        found: u64,
    },
    /// A role that the trusted snapshot lists is missing in the new one (TUF 5.5.5).
    #[error("the new snapshot no longer lists {role}, which the trusted snapshot lists")]
    Removed { role: RoleName },
    /// The length differs from the signed one (TUF 5.5.2, 5.6.2).
    #[error("{role} metadata has {found} bytes; {expected} are signed")]
    Length {
        role: RoleName,
        /// The length in bytes that the signed metadata states.
        expected: u64,
        found: u64,
    },
    /// The hash differs from the signed one, or no signed hash algorithm is known: a mix-and-match attack (TUF 5.5.2,
    /// 5.6.2).
    #[error("{role} metadata does not have the {algorithm} hash that is signed")]
    Hash { role: RoleName, algorithm: String },
    /// Metadata past its expiry: a freeze attack (TUF 5.3.10, 5.4.4, 5.5.6, 5.6.5).
    #[error("{role} metadata expired at {since}; it must be signed anew")]
    Expired { role: RoleName, since: UtcTime },
    /// A role was checked before the role that it depends on was trusted.
    #[error("{role} metadata cannot be checked before {needs} metadata is trusted")]
    OutOfOrder {
        role: RoleName,
        /// The role that must be trusted first.
        needs: RoleName,
    },
    /// The snapshot lists no such role.
    #[error("the snapshot does not list {role}")]
    NotListed { role: RoleName },
    #[error("no trusted role delegates to {role}")]
    NotDelegated { role: RoleName },
    /// A first root that is not the one named by the repository id.
    #[error("this root is not the first root of the repository that was asked for")]
    WrongRepository,
}
