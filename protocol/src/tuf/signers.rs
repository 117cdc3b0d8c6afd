//! The keys that may sign a role, for callers that look for the private keys.
//!
//! Verification never uses this module: signatures are counted in one place only. A signer has to know beforehand which
//! keys are needed, and how many.

use std::collections::BTreeSet;

use super::delegation::Delegations;
use super::envelope::Signature;
use super::part::RoleName;
use super::role::{Root, Targets, TopRole};
use super::threshold::RoleAuthority;
use super::trusted::TrustedMetadata;
use super::verified::Verified;
use crate::key::{KeyId, PublicKey};

/// The distinct keys that may sign one role, and how many of them must sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleSigners {
    /// Number of distinct keys that must sign the role.
    pub threshold: u64,
    /// The keys that may sign, in the order of their key ids.
    pub keys: Vec<(KeyId, PublicKey)>,
}

impl RoleSigners {
    fn of(authority: &RoleAuthority<'_>) -> Self {
        let keys = authority.distinct_keys().into_iter().map(|(keyid, key)| (keyid.clone(), key.clone())).collect();
        Self { threshold: authority.threshold, keys }
    }

    /// Whether `keyid` is listed among the keys that may sign the role.
    pub fn lists(&self, keyid: &KeyId) -> bool {
        self.keys.iter().any(|(known, _)| known == keyid)
    }
}

impl Root {
    pub fn signers(&self, role: TopRole) -> RoleSigners {
        RoleSigners::of(&self.authority(role))
    }
}

impl Delegations {
    /// The keys that may sign `role`; `None` if nothing is delegated to it.
    pub fn signers(&self, role: &RoleName) -> Option<RoleSigners> {
        Some(RoleSigners::of(&self.authority(role)?))
    }

    /// Whether `metadata` is signed as these delegations require for its role.
    pub fn accepts(&self, metadata: &Verified<Targets>) -> bool {
        self.authority(metadata.role_name()).is_some_and(|authority| metadata.is_signed_by(&authority))
    }
}

impl TopRole {
    /// The top-level role called `name`; `None` for a delegated role.
    pub fn of(name: &RoleName) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == *name)
    }
}

impl TrustedMetadata {
    /// The keys that may sign `role` under the trusted metadata. For a delegated role, the top-level targets role
    /// decides; `None` if it has no such delegation.
    pub fn signers(&self, role: &RoleName) -> Option<RoleSigners> {
        match TopRole::of(role) {
            Some(top) => Some(self.root().signers(top)),
            None => self.role(&RoleName::targets())?.delegations.as_ref()?.signers(role),
        }
    }

    /// The keys whose valid signatures are on the root or targets role `role`, if it has changed since `before`. For
    /// the audit trail only: a key that `before` lists counts too, because it may have signed its own removal.
    pub fn signed_since(&self, before: &Self, role: &RoleName) -> BTreeSet<KeyId> {
        let envelope = match self.role(role) {
            Some(file) if before.role(role) != Some(file) => file.envelope(),
            None if *role == RoleName::root() && before.root() != self.root() => self.root().envelope(),
            _ => return BTreeSet::new(),
        };
        let Ok(envelope) = envelope else { return BTreeSet::new() };
        let has_signed = |(keyid, key): &(KeyId, PublicKey)| {
            let own = envelope.signatures().iter().filter(|signature| signature.keyid == *keyid);
            own.filter_map(Signature::bytes).any(|bytes| key.verify(envelope.message(), &bytes))
        };
        let listed = [before, self].into_iter().filter_map(|trusted| trusted.signers(role));
        listed.flat_map(|signers| signers.keys).filter(has_signed).map(|(keyid, _)| keyid).collect()
    }

    /// The keys of the role `members`, which sign the grants of the repository's members ([`crate::members`]).
    pub fn members_keys(&self) -> Vec<PublicKey> {
        let signers = self.signers(&RoleName::members());
        signers.into_iter().flat_map(|signers| signers.keys).map(|(_, key)| key).collect()
    }

    /// The access list; empty if the role `members` has none.
    pub fn access_list(&self) -> std::sync::Arc<crate::members::AccessList> {
        self.role(&RoleName::members()).map(|members| members.access.clone()).unwrap_or_default()
    }

    /// Whether guests may download every product without a ticket.
    pub fn admits_guests(&self) -> bool {
        self.role(&RoleName::members()).is_some_and(|members| members.admits_guests)
    }

    /// Returns every role that has signing keys: the top-level roles, then the delegations of the top-level targets
    /// role, in order of priority.
    pub fn signed_roles(&self) -> Vec<RoleName> {
        let mut roles: Vec<RoleName> = TopRole::ALL.map(TopRole::name).into();
        if let Some(targets) = self.role(&RoleName::targets()) {
            let delegated = targets.delegations.iter().flat_map(|delegations| &delegations.roles);
            roles.extend(delegated.map(|role| role.name.clone()));
        }
        roles
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuf::fixture;

    #[test]
    fn signers_are_those_that_the_trusted_metadata_lists() {
        let root =
            Root::new(1, fixture::later()).with_role(TopRole::Root, 2, &[fixture::public(1), fixture::public(2)]);
        let signers = root.signers(TopRole::Root);
        assert_eq!(signers.threshold, 2);
        assert!(signers.lists(&fixture::public(1).id()) && signers.lists(&fixture::public(2).id()));
        assert!(!signers.lists(&fixture::public(3).id()));
    }

    #[test]
    fn one_key_under_two_ids_is_one_signer() {
        let key = fixture::public(1);
        let mut value = serde_json::to_value(&key).expect("JSON");
        value["owner"] = "ops".into();
        let same: PublicKey = serde_json::from_value(value).expect("a key");
        let root = Root::new(1, fixture::later()).with_role(TopRole::Root, 1, &[key, same]);
        assert_eq!(root.roles.root.keyids.len(), 2);
        assert_eq!(root.signers(TopRole::Root).keys.len(), 1);
    }
}
