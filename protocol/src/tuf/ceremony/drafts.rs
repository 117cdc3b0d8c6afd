//! Drafts: metadata that is still to be signed. None of it is verified.

use std::collections::BTreeMap;

use super::super::envelope::Envelope;
use super::super::part::RoleName;
use super::super::role::{Root, Targets, TopRole};
use super::super::sign::build_envelope;
use super::super::signed_part::{SignedFields, SignedPart as _};
use super::super::signers::RoleSigners;
use super::super::trusted::TrustedMetadata;
use super::super::verified::Verified;
use super::CeremonyError;
use crate::limits::{MAX_ROOT_BYTES, MAX_TARGETS_BYTES};
use crate::time::UtcTime;

/// The parsed metadata of a draft. Not verified, so it is never exposed outside a ceremony.
#[derive(Debug, Clone)]
pub(super) enum DraftContent {
    Root(Box<Root>),
    Targets(Targets),
}

#[derive(Debug, Clone)]
pub(super) struct CeremonyDraft {
    pub(super) role: RoleName,
    pub(super) envelope: Envelope,
    pub(super) content: DraftContent,
}

/// The sort key of a role's draft. Drafts are checked, shown and applied in this order: root, targets, delegated roles.
pub(super) fn rank(role: &RoleName) -> u8 {
    match role.as_str() {
        "root" => 0,
        "targets" => 1,
        _ => 2,
    }
}

impl CeremonyDraft {
    pub(super) fn parse(role: RoleName, bytes: &[u8]) -> Result<Self, CeremonyError> {
        let refused = |reason: String| CeremonyError::Draft { role: role.clone(), reason };
        let limit = if role == RoleName::root() { MAX_ROOT_BYTES } else { MAX_TARGETS_BYTES };
        let envelope = Envelope::parse(&role, bytes, limit).map_err(|error| refused(error.to_string()))?;
        let (_, signed) = envelope.clone().into_parts();
        let content = match TopRole::of(&role) {
            Some(TopRole::Root) => {
                DraftContent::Root(Box::new(Root::from_signed(SignedFields::of(signed)).map_err(refused)?))
            }
            Some(TopRole::Targets) | None => {
                DraftContent::Targets(Targets::from_signed(SignedFields::of(signed)).map_err(refused)?)
            }
            Some(TopRole::Timestamp | TopRole::Snapshot) => {
                return Err(refused("the seed signs it by itself".to_owned()));
            }
        };
        Ok(Self { role, envelope, content })
    }

    pub(super) fn version(&self) -> u64 {
        match &self.content {
            DraftContent::Root(root) => root.version,
            DraftContent::Targets(targets) => targets.version,
        }
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        build_envelope(self.envelope.message(), self.envelope.signatures().to_vec(), &[])
    }
}

/// Adds drafts for the roles whose current metadata lacks the signatures that the new root or the new delegations
/// require.
pub(super) fn add_affected_roles(
    trusted: &TrustedMetadata,
    root: Option<&Root>,
    roles: &mut BTreeMap<RoleName, Targets>,
    expires: UtcTime,
    is_online: &dyn Fn(&RoleName) -> bool,
) {
    let renew = |current: &Verified<Targets>| Targets { expires, ..Targets::clone(current) };
    let top = RoleName::targets();
    let Some(current) = trusted.role(&top) else { return };
    if let Some(root) = root
        && !roles.contains_key(&top)
        && !current.is_signed_by(&root.authority(TopRole::Targets))
    {
        roles.insert(top.clone(), renew(current));
    }
    let Some(delegations) = roles.get(&top).map_or(current.delegations.as_ref(), |next| next.delegations.as_ref())
    else {
        return;
    };
    let mut affected = Vec::new();
    for name in delegations.roles.iter().map(|role| &role.name) {
        let (Some(metadata), Some(authority)) = (trusted.role(name), delegations.authority(name)) else { continue };
        if !roles.contains_key(name) && !is_online(name) && !metadata.is_signed_by(&authority) {
            affected.push((name.clone(), renew(metadata)));
        }
    }
    roles.extend(affected);
}

/// Checks that the id of every key is its hash (TUF 4.2). Clients treat ids as mere names, but key holders recognise a
/// colleague's key by its id.
pub(super) fn check_key_ids(draft: &CeremonyDraft) -> Result<(), CeremonyError> {
    let keys = match &draft.content {
        DraftContent::Root(root) => Some(&root.keys),
        DraftContent::Targets(targets) => targets.delegations.as_ref().map(|delegations| &delegations.keys),
    };
    match keys.into_iter().flatten().find(|(listed, key)| **listed != key.id()) {
        Some((listed, key)) => {
            Err(CeremonyError::FalseKeyId { role: draft.role.clone(), listed: listed.clone(), actual: key.id() })
        }
        None => Ok(()),
    }
}

/// Checks that the usable keys of every role can reach its threshold. Otherwise the role could never be signed again.
pub(super) fn check_not_locked_out(draft: &CeremonyDraft) -> Result<(), CeremonyError> {
    let check = |role: RoleName, signers: &RoleSigners| {
        let usable = signers.keys.iter().filter(|(_, key)| key.is_usable()).count();
        if u64::try_from(usable).is_ok_and(|usable| usable >= signers.threshold) {
            return Ok(());
        }
        Err(CeremonyError::LockedOut { role, threshold: signers.threshold, usable })
    };
    match &draft.content {
        DraftContent::Root(root) => TopRole::ALL.into_iter().try_for_each(|top| check(top.name(), &root.signers(top))),
        DraftContent::Targets(targets) => {
            let delegated = targets.delegations.iter().flat_map(|delegations| &delegations.roles);
            let signers = |role| targets.delegations.as_ref().and_then(|delegations| delegations.signers(role));
            delegated
                .filter_map(|role| Some((role.name.clone(), signers(&role.name)?)))
                .try_for_each(|(role, signers)| check(role, &signers))
        }
    }
}
