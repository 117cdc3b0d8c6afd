//! Evaluation of a received head against the trusted metadata.

use std::cmp::Ordering;

use super::evidence::Evidence;
use super::wire::{Head, HeadError, InlineFile};
use crate::limits::MAX_HEAD_INLINES;
use crate::time::UtcTime;
use crate::tuf::{
    ExpiryCheck, HeadFormError, RoleName, Snapshot, TargetResolution, Timestamp, TrustedMetadata, TufError, Verified,
};

/// The decision on a received head.
#[derive(Debug, Clone)]
#[must_use]
pub enum HeadVerdict {
    /// The head is verified and newer than the trusted metadata: store it.
    Accept(Box<AcceptedHead>),
    /// The head is of no use to this node, but its sender may be honest.
    Ignore(IgnoreReason),
    /// The head is invalid for every receiver: penalise the sender.
    Reject(RejectReason),
    /// Proof that a key of the repository signed two contradicting files. The head is not kept.
    Equivocation(Box<Evidence>),
}

/// The state that results from an accepted head.
#[derive(Debug, Clone)]
pub struct AcceptedHead {
    /// The new trusted metadata: the timestamp, the snapshot, and the inline roles that could be applied.
    /// [`TrustedMetadata::missing_roles`] lists what remains to be fetched.
    pub trusted: TrustedMetadata,
    /// The path and the bytes of each target file that the head includes, verified against the new metadata.
    pub targets: Vec<(String, Vec<u8>)>,
    /// The root version that the head's sender stated. The number is unsigned: if it is higher than the trusted
    /// version, the node requests newer roots, but penalises no peer.
    pub root_version: u64,
}

/// Reasons to ignore a head whose sender may be honest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IgnoreReason {
    /// The head is the one that this node already trusts.
    Same,
    /// The head is older than the trusted one: respond with the newer head.
    Older { timestamp_version: u64 },
    /// The head or the trusted root has expired.
    Expired { since: UtcTime },
    /// The signatures are invalid under the trusted root, and the sender has an older root: offer roots.
    OlderRoot,
    /// The signatures are invalid under the trusted root, or that root has expired, and the sender claims a newer root:
    /// fetch roots, and penalise a sender that has none.
    NewerRoot {
        /// The version that the sender claims.
        version: u64,
    },
    /// The timestamp is newer, but rolls back metadata that this node trusts (TUF 5.4.3, 5.5.5). The repository was
    /// restored from a backup, or is under attack. The sender may be honest: a node that holds less metadata cannot
    /// detect the rollback.
    Rollback(TufError),
}

/// Reasons why a head is invalid for every receiver.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RejectReason {
    #[error(transparent)]
    Encoding(#[from] HeadError),
    /// The timestamp or snapshot is not a canonical envelope.
    #[error("the head's {role} is not a canonical envelope")]
    NotCanonical { role: RoleName },
    /// The role's metadata does not have exactly the threshold number of signatures, each valid and by one of the
    /// role's keys. The sender claims to have the same root as this node.
    #[error("the head's {role} is not exactly signed by its role's keys")]
    Signatures { role: RoleName },
    #[error("the head is inconsistent: {0}")]
    Metadata(TufError),
    #[error("the inline file '{}' is not what the signed metadata says", path.escape_debug())]
    InlineTarget { path: String },
}

/// Evaluates the received head `payload` against `trusted`, and checks expiry as `expiry` specifies. Changes nothing:
/// an accepting verdict carries the new state.
pub fn evaluate(payload: &[u8], trusted: &TrustedMetadata, expiry: ExpiryCheck) -> HeadVerdict {
    match accept(payload, trusted, expiry) {
        Ok(accepted) => HeadVerdict::Accept(Box::new(accepted)),
        Err(verdict) => verdict,
    }
}

fn accept(payload: &[u8], trusted: &TrustedMetadata, expiry: ExpiryCheck) -> Result<AcceptedHead, HeadVerdict> {
    let head = Head::decode(payload).map_err(|error| HeadVerdict::Reject(error.into()))?;
    let is_current = trusted.missing_snapshot().is_none();
    let same_timestamp = trusted.timestamp().is_some_and(|current| current.bytes() == head.timestamp);
    let same_snapshot = trusted.snapshot().is_some_and(|current| current.bytes() == head.snapshot);
    if is_current && same_timestamp && same_snapshot {
        return Err(HeadVerdict::Ignore(IgnoreReason::Same));
    }

    let (timestamp, snapshot) = trusted
        .read_pair(&head.timestamp, &head.snapshot)
        .map_err(|error| form_verdict(error, head.root_version, trusted))?;
    check_newer(trusted, is_current, &timestamp, &snapshot)?;

    let mut next = trusted.clone();
    let on_error = |error| update_verdict(error, head.root_version, trusted);
    let _ = next.update_pair(timestamp, &snapshot, expiry).map_err(on_error)?;
    apply_roles(&mut next, &snapshot, &head.inlines, expiry).map_err(on_error)?;
    let targets = verify_targets(&next, head.inlines)?;
    Ok(AcceptedHead { trusted: next, targets, root_version: head.root_version })
}

/// Checks that a verified head is newer than the trusted one, and does not contradict it.
fn check_newer(
    trusted: &TrustedMetadata,
    is_current: bool,
    timestamp: &Verified<Timestamp>,
    snapshot: &Verified<Snapshot>,
) -> Result<(), HeadVerdict> {
    if let Some(current) = trusted.timestamp() {
        // Checked before the version: an older head, too, can reveal a split view, in which this node was shown another
        // history than others.
        if Timestamp::contradicts(current, timestamp) {
            return Err(HeadVerdict::Equivocation(Box::new(Evidence::of_timestamps(current, timestamp))));
        }
        if timestamp.version < current.version {
            return Err(HeadVerdict::Ignore(IgnoreReason::Older { timestamp_version: timestamp.version }));
        }
        if timestamp.version == current.version && is_current {
            return Err(HeadVerdict::Ignore(IgnoreReason::Same));
        }
    }
    if let Some(evidence) = Evidence::of_snapshots(trusted, timestamp.bytes(), snapshot) {
        return Err(HeadVerdict::Equivocation(Box::new(evidence)));
    }
    Ok(())
}

/// Applies the roles that a head carries inline to `next`, delegators first, whatever their order in the head. A role
/// whose delegator is not loaded yet is skipped: the snapshot pins its bytes, so it cannot be junk.
fn apply_roles(
    next: &mut TrustedMetadata,
    snapshot: &Verified<Snapshot>,
    inlines: &[InlineFile],
    expiry: ExpiryCheck,
) -> Result<(), TufError> {
    let mut waiting: Vec<(&RoleName, &[u8])> = Vec::with_capacity(inlines.len());
    for inline in inlines {
        let InlineFile::Role { name, version, bytes } = inline else {
            continue;
        };
        let meta = snapshot.role(name).ok_or_else(|| TufError::NotListed { role: name.clone() })?;
        if meta.version != *version {
            return Err(TufError::Version { role: name.clone(), expected: meta.version, found: *version });
        }
        if !meta.pins(bytes) {
            return Err(TufError::Hash { role: name.clone(), algorithm: "sha256".to_owned() });
        }
        waiting.push((name, bytes));
    }
    // Each round applies at least one role, or is the last.
    for _ in 0..=MAX_HEAD_INLINES {
        let before = waiting.len();
        let mut deferred = Vec::new();
        for (name, bytes) in waiting {
            match next.update_targets(name, bytes, expiry) {
                Ok(_) | Err(TufError::Expired { .. }) => {}
                Err(TufError::NotDelegated { .. }) => deferred.push((name, bytes)),
                Err(error) => return Err(error),
            }
        }
        if deferred.is_empty() || deferred.len() == before {
            break;
        }
        waiting = deferred;
    }
    Ok(())
}

/// Returns the inline targets that the new metadata signs. Targets that cannot be verified until more roles are loaded
/// are left out.
fn verify_targets(next: &TrustedMetadata, inlines: Vec<InlineFile>) -> Result<Vec<(String, Vec<u8>)>, HeadVerdict> {
    let mut targets = Vec::new();
    for inline in inlines {
        let InlineFile::Target { path, bytes } = inline else {
            continue;
        };
        match next.resolve(&path) {
            TargetResolution::Found { target, .. } if target.matches(&bytes) => {
                targets.push((path, bytes));
            }
            TargetResolution::Found { .. } | TargetResolution::NotFound => {
                return Err(HeadVerdict::Reject(RejectReason::InlineTarget { path }));
            }
            TargetResolution::Needs(_) => {}
        }
    }
    Ok(targets)
}

/// Returns the verdict on a head with invalid signatures. If the sender's `root_version` is the trusted one, the head
/// is a forgery and is rejected. Otherwise the other root may be the cause, and the head is ignored.
fn signature_verdict(role: RoleName, root_version: u64, trusted: &TrustedMetadata) -> HeadVerdict {
    match root_version.cmp(&trusted.root().version) {
        Ordering::Greater => HeadVerdict::Ignore(IgnoreReason::NewerRoot { version: root_version }),
        Ordering::Less => HeadVerdict::Ignore(IgnoreReason::OlderRoot),
        Ordering::Equal => HeadVerdict::Reject(RejectReason::Signatures { role }),
    }
}

fn form_verdict(error: HeadFormError, root_version: u64, trusted: &TrustedMetadata) -> HeadVerdict {
    match error {
        HeadFormError::Signatures(role) => signature_verdict(role, root_version, trusted),
        HeadFormError::NotCanonical(role) => HeadVerdict::Reject(RejectReason::NotCanonical { role }),
        HeadFormError::Metadata(error) => update_verdict(error, root_version, trusted),
    }
}

fn update_verdict(error: TufError, root_version: u64, trusted: &TrustedMetadata) -> HeadVerdict {
    match error {
        TufError::Expired { role, .. } if role == RoleName::root() && root_version > trusted.root().version => {
            HeadVerdict::Ignore(IgnoreReason::NewerRoot { version: root_version })
        }
        TufError::Expired { since, .. } => HeadVerdict::Ignore(IgnoreReason::Expired { since }),
        TufError::Rollback { .. } | TufError::Removed { .. } => HeadVerdict::Ignore(IgnoreReason::Rollback(error)),
        TufError::Signatures { role, .. } => signature_verdict(role, root_version, trusted),
        other => HeadVerdict::Reject(RejectReason::Metadata(other)),
    }
}

#[cfg(test)]
mod tests;
