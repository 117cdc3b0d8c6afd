//! Descriptions of the changes in a draft. Every difference must be reported, if only as unexplained, so that key
//! holders never sign what they were not shown.

use std::fmt;

use semver::Version;

use super::super::delegation::{DelegatedRole, Delegations};
use super::super::part::RoleName;
use super::super::role::{Root, RootRoles, Targets, TopRole};
use crate::key::{KeyId, PublicKey};
use crate::names::Product;
use crate::time::UtcTime;

/// One thing that a ceremony changes.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum CeremonyChange {
    /// The role gets a new version and expiry.
    Renewed {
        role: RoleName,
        version: u64,
        /// Expiry of the current version; `None` for a new role.
        expired_at: Option<UtcTime>,
        /// Expiry of the new version.
        expires_at: UtcTime,
    },
    /// A key may sign the role from now on.
    KeyAdded {
        role: RoleName,
        key_id: KeyId,
        scheme: String,
    },
    /// A key may no longer sign the role.
    KeyRemoved {
        role: RoleName,
        key_id: KeyId,
    },
    /// The number of signatures that the role needs changes.
    Threshold {
        role: RoleName,
        /// The old threshold.
        from: u64,
        /// The new threshold.
        to: u64,
    },
    /// A new delegated role may sign targets.
    Delegated {
        role: RoleName,
        /// The target paths that the role may sign.
        paths: Vec<String>,
    },
    /// A delegation is removed, and with it the targets that the role signed.
    Undelegated {
        role: RoleName,
    },
    /// A delegation has other paths, or its `terminating` flag or an unknown field changes.
    DelegationAltered {
        role: RoleName,
        /// The target paths that the role may sign from now on.
        paths: Vec<String>,
    },
    /// The security floor, the lowest version that may be installed, changes.
    SecurityFloor {
        product: Product,
        from: Option<String>,
        to: Option<String>,
    },
    /// Guest access, which needs no ticket, is enabled or disabled.
    Guests {
        role: RoleName,
        admitted: bool,
    },
    TargetAdded {
        role: RoleName,
        path: String,
    },
    TargetRemoved {
        role: RoleName,
        path: String,
    },
    TargetAltered {
        role: RoleName,
        path: String,
    },
    /// A difference that this version cannot describe.
    Other {
        role: RoleName,
        what: String,
    },
}

impl fmt::Display for CeremonyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renewed { role, version, expires_at, expired_at } => {
                write!(f, "{role} becomes version {version}, valid until {expires_at}")?;
                expired_at.map_or(Ok(()), |before| write!(f, " (was {before})"))
            }
            Self::KeyAdded { role, key_id, scheme } => write!(f, "{role}: the {scheme} key {key_id} may sign"),
            Self::KeyRemoved { role, key_id } => write!(f, "{role}: the key {key_id} may no longer sign"),
            Self::Threshold { role, from, to } => write!(f, "{role}: {to} signature(s) are needed instead of {from}"),
            Self::Delegated { role, paths } => write!(f, "{role} is new and may sign {}", EscapedPaths(paths)),
            Self::Undelegated { role } => write!(f, "{role} may no longer sign; everything it signed is removed"),
            Self::DelegationAltered { role, paths } => {
                write!(f, "{role} has another position or other paths: {}", EscapedPaths(paths))
            }
            Self::SecurityFloor { product, from, to } => {
                let text = |floor: &Option<String>| floor.clone().unwrap_or_else(|| "none".to_owned());
                let from = text(from);
                let to = text(to);
                write!(f, "{product}: the lowest version that may be installed is {to} instead of {from}")
            }
            Self::Guests { role, admitted } => {
                let who =
                    if *admitted { "everybody gets updates, without a ticket" } else { "only members get updates" };
                write!(f, "{role}: {who}")
            }
            Self::TargetAdded { role, path } => write!(f, "{role}: {} appears", path.escape_debug()),
            Self::TargetRemoved { role, path } => write!(f, "{role}: {} disappears", path.escape_debug()),
            Self::TargetAltered { role, path } => write!(f, "{role}: {} CHANGES", path.escape_debug()),
            Self::Other { role, what } => {
                write!(f, "{role}: {what} differs, in a way that this version cannot explain")
            }
        }
    }
}

struct EscapedPaths<'a>(&'a [String]);

impl fmt::Display for EscapedPaths<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<String> = self.0.iter().map(|path| path.escape_debug().to_string()).collect();
        f.write_str(&shown.join(", "))
    }
}

/// The key ids of a role, each with its key if the key table has it.
type ListedKeys<'a> = Vec<(&'a KeyId, Option<&'a PublicKey>)>;

fn diff_keys(
    role: &RoleName,
    (old, from): (&ListedKeys<'_>, u64),
    (new, to): (&ListedKeys<'_>, u64),
    changes: &mut Vec<CeremonyChange>,
) {
    for (key_id, key) in new.iter().filter(|entry| !old.contains(entry)) {
        let scheme = key.map_or("unknown", |key| key.scheme().as_str()).to_owned();
        changes.push(CeremonyChange::KeyAdded { role: role.clone(), key_id: (*key_id).clone(), scheme });
    }
    for (key_id, _) in old.iter().filter(|entry| !new.contains(entry)) {
        changes.push(CeremonyChange::KeyRemoved { role: role.clone(), key_id: (*key_id).clone() });
    }
    if from != to {
        changes.push(CeremonyChange::Threshold { role: role.clone(), from, to });
    }
}

pub(super) fn diff_root(old: &Root, new: &Root, changes: &mut Vec<CeremonyChange>) {
    let version = new.version;
    let expired_at = Some(old.expires);
    changes.push(CeremonyChange::Renewed { role: RoleName::root(), version, expired_at, expires_at: new.expires });
    for top in TopRole::ALL {
        let a = old.role(top);
        let b = new.role(top);
        let before: ListedKeys<'_> = a.keyids.iter().map(|keyid| (keyid, old.keys.get(keyid))).collect();
        let after: ListedKeys<'_> = b.keyids.iter().map(|keyid| (keyid, new.keys.get(keyid))).collect();
        diff_keys(&top.name(), (&before, a.threshold), (&after, b.threshold), changes);
    }
    let mut other = |differs: bool, what: &str| {
        if differs {
            changes.push(CeremonyChange::Other { role: RoleName::root(), what: what.to_owned() });
        }
    };
    other(old.consistent_snapshot != new.consistent_snapshot, "consistent_snapshot");
    other(old.other != new.other, "an unknown field");
    let roles = |roles: &RootRoles| {
        let of = [&roles.root, &roles.timestamp, &roles.snapshot, &roles.targets];
        (of.map(|role| role.other.clone()), roles.other.clone())
    };
    other(roles(&old.roles) != roles(&new.roles), "an unknown field of a role");
    let listed = |root: &Root, keyid: &KeyId| TopRole::ALL.iter().any(|top| root.role(*top).keyids.contains(keyid));
    let unused = |root: &Root| -> Vec<(KeyId, PublicKey)> {
        let unused = root.keys.iter().filter(|(keyid, _)| !listed(root, keyid));
        unused.map(|(keyid, key)| (keyid.clone(), key.clone())).collect()
    };
    other(unused(old) != unused(new), "a key that no role uses");
}

pub(super) fn diff_targets(role: &RoleName, old: Option<&Targets>, new: &Targets, changes: &mut Vec<CeremonyChange>) {
    let nothing = Targets::new(1, new.expires);
    let version = new.version;
    let expired_at = old.map(|old| old.expires);
    changes.push(CeremonyChange::Renewed { role: role.clone(), version, expired_at, expires_at: new.expires });
    let old = old.unwrap_or(&nothing);
    for (path, target) in &new.targets {
        match old.targets.get(path) {
            None => changes.push(CeremonyChange::TargetAdded { role: role.clone(), path: path.clone() }),
            Some(before) if before != target => {
                changes.push(CeremonyChange::TargetAltered { role: role.clone(), path: path.clone() });
            }
            Some(_) => {}
        }
    }
    let removed = old.targets.keys().filter(|path| !new.targets.contains_key(*path));
    changes.extend(removed.map(|path| CeremonyChange::TargetRemoved { role: role.clone(), path: path.clone() }));
    diff_floors(old, new, changes);
    if old.admits_guests != new.admits_guests {
        changes.push(CeremonyChange::Guests { role: role.clone(), admitted: new.admits_guests });
    }
    let empty = Delegations::default();
    let [before, after] = [old, new].map(|targets| targets.delegations.as_ref().unwrap_or(&empty));
    diff_delegations(role, before, after, changes);
    if old.other != new.other {
        changes.push(CeremonyChange::Other { role: role.clone(), what: "an unknown field".to_owned() });
    }
}

fn diff_floors(old: &Targets, new: &Targets, changes: &mut Vec<CeremonyChange>) {
    let mut products: Vec<&Product> = old.security_floor.keys().chain(new.security_floor.keys()).collect();
    products.sort();
    products.dedup();
    for product in products {
        let floor = |targets: &Targets| targets.security_floor.get(product).map(Version::to_string);
        let from = floor(old);
        let to = floor(new);
        if from != to {
            changes.push(CeremonyChange::SecurityFloor { product: product.clone(), from, to });
        }
    }
}

fn diff_delegations(by: &RoleName, old: &Delegations, new: &Delegations, changes: &mut Vec<CeremonyChange>) {
    fn listed<'a>(table: &'a Delegations, role: &'a DelegatedRole) -> ListedKeys<'a> {
        role.keyids.iter().map(|keyid| (keyid, table.keys.get(keyid))).collect()
    }
    let paths = |role: &DelegatedRole| {
        let prefixes = role.path_hash_prefixes.iter().flatten().map(|prefix| format!("hashes {prefix}..."));
        role.paths.iter().flatten().cloned().chain(prefixes).collect::<Vec<String>>()
    };
    for role in &new.roles {
        let name = role.name.clone();
        let after = listed(new, role);
        let Some(before) = old.role(&role.name) else {
            changes.push(CeremonyChange::Delegated { role: name.clone(), paths: paths(role) });
            diff_keys(&name, (&Vec::new(), 1), (&after, role.threshold), changes);
            continue;
        };
        diff_keys(&name, (&listed(old, before), before.threshold), (&after, role.threshold), changes);
        let rest = |role: &DelegatedRole| DelegatedRole { keyids: Vec::new(), threshold: 1, ..role.clone() };
        if rest(before) != rest(role) {
            changes.push(CeremonyChange::DelegationAltered { role: name, paths: paths(role) });
        }
    }
    let removed = old.roles.iter().filter(|role| new.role(&role.name).is_none());
    changes.extend(removed.map(|role| CeremonyChange::Undelegated { role: role.name.clone() }));
    let order = |table: &Delegations, other: &Delegations| -> Vec<RoleName> {
        table.roles.iter().map(|role| role.name.clone()).filter(|name| other.role(name).is_some()).collect()
    };
    let mut other = |differs: bool, what: &str| {
        if differs {
            changes.push(CeremonyChange::Other { role: by.clone(), what: what.to_owned() });
        }
    };
    other(order(old, new) != order(new, old), "the order of the delegations");
    other(old.other != new.other, "an unknown field of the delegations");
    let unused = |table: &Delegations| -> Vec<(KeyId, PublicKey)> {
        let listed = |keyid: &KeyId| table.roles.iter().any(|role| role.keyids.contains(keyid));
        table.keys.iter().filter(|(keyid, _)| !listed(keyid)).map(|(k, v)| (k.clone(), v.clone())).collect()
    };
    other(unused(old) != unused(new), "a key that no delegation uses");
}
