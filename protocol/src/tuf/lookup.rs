//! Read-only queries of the trusted metadata: target lookup, missing roles and freshness.
//!
//! A path is looked up as in TUF 5.6.7: preorder, depth first, delegations in their order, each role once, ended by a
//! terminating delegation.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::part::{FileMeta, RoleName, TargetInfo};
use super::trusted::TrustedMetadata;
use crate::limits::{MAX_DELEGATIONS_VISITED, MAX_SNAPSHOT_BYTES, MAX_TARGET_PATH_BYTES, MAX_TARGETS_BYTES};
use crate::time::UtcTime;

/// One role file to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRequest {
    pub role: RoleName,
    /// The version to fetch, as the snapshot lists it. For the snapshot itself, as the timestamp lists it.
    pub version: u64,
    /// Maximum number of bytes to read.
    pub max_length: u64,
}

impl RoleRequest {
    fn new(role: RoleName, meta: &FileMeta, limit: u64) -> Self {
        Self { role, version: meta.version, max_length: meta.max_length(limit) }
    }
}

/// The result of looking up a target path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetResolution {
    Found {
        /// The role that lists the target.
        role: RoleName,
        target: TargetInfo,
    },
    /// The lookup cannot continue until this role is loaded.
    Needs(RoleRequest),
    NotFound,
}

/// The freshness of the trusted metadata: whether it is complete and unexpired, so that a node may act on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Freshness {
    /// No top-level role (root, timestamp, snapshot or targets) has expired.
    Fresh {
        /// The time at which the first top-level role expires.
        until: UtcTime,
    },
    /// A top-level role has expired.
    Expired {
        /// The role that expired first.
        role: RoleName,
        since: UtcTime,
    },
    /// A top-level role is not loaded, or the snapshot is not the one that the timestamp names. Newer metadata exists,
    /// which an attacker may be withholding.
    Incomplete { missing: RoleName },
}

impl TrustedMetadata {
    /// The snapshot to fetch: `Some` while a timestamp is trusted and the snapshot it names is not
    /// loaded.
    pub fn missing_snapshot(&self) -> Option<RoleRequest> {
        let meta = &self.timestamp.as_ref()?.snapshot;
        (!self.is_snapshot_current).then(|| RoleRequest::new(RoleName::snapshot(), meta, MAX_SNAPSHOT_BYTES))
    }

    /// Returns the targets roles still to fetch, delegators first. A role is missing if the snapshot lists it and a
    /// loaded role delegates to it, but it is not loaded. Loading a role may reveal more missing roles. The metadata is
    /// complete when this list is empty and [`TrustedMetadata::missing_snapshot`] is `None`.
    pub fn missing_roles(&self) -> Vec<RoleRequest> {
        let Some(snapshot) = &self.snapshot else {
            return Vec::new();
        };
        let mut missing = Vec::new();
        let mut seen = BTreeSet::from([RoleName::targets()]);
        let mut queue = VecDeque::from([RoleName::targets()]);
        while let Some(role) = queue.pop_front() {
            let Some(loaded) = self.roles.get(&role) else {
                if let Some(meta) = snapshot.role(&role) {
                    missing.push(RoleRequest::new(role, meta, MAX_TARGETS_BYTES));
                }
                continue;
            };
            for child in loaded.metadata.delegations.iter().flat_map(|delegations| &delegations.roles) {
                if seen.insert(child.name.clone()) {
                    queue.push_back(child.name.clone());
                }
            }
        }
        missing
    }

    /// Whether everything that the timestamp and the snapshot name is loaded.
    pub fn is_complete(&self) -> bool {
        self.timestamp.is_some()
            && self.missing_snapshot().is_none()
            && self.roles.contains_key(&RoleName::targets())
            && self.missing_roles().is_empty()
    }

    /// Looks up a target path in preorder (TUF 5.6.7).
    ///
    /// The search ends at a role that the snapshot does not list, or that is not signed as its delegator requires. That
    /// role's targets are unknown, so no role of lower priority may supply the target instead.
    pub fn resolve(&self, path: &str) -> TargetResolution {
        match self.find(path) {
            BorrowedResolution::Found(role, target) => {
                TargetResolution::Found { role: role.clone(), target: target.clone() }
            }
            BorrowedResolution::Needs(request) => TargetResolution::Needs(request),
            BorrowedResolution::NotFound => TargetResolution::NotFound,
        }
    }

    fn find(&self, path: &str) -> BorrowedResolution<'_> {
        let Some(snapshot) = &self.snapshot else {
            return BorrowedResolution::NotFound;
        };
        if path.len() > MAX_TARGET_PATH_BYTES {
            return BorrowedResolution::NotFound;
        }
        let root = RoleName::root();
        let targets = RoleName::targets();
        let mut visited: BTreeSet<&RoleName> = BTreeSet::new();
        let mut stack: Vec<(&RoleName, &RoleName)> = vec![(&root, &targets)];
        while let Some((delegator, role)) = stack.pop() {
            if visited.contains(role) {
                continue;
            }
            if visited.len() >= MAX_DELEGATIONS_VISITED {
                return BorrowedResolution::NotFound;
            }
            let Some(meta) = snapshot.role(role) else {
                return BorrowedResolution::NotFound;
            };
            let Some((name, loaded)) = self.roles.get_key_value(role) else {
                return BorrowedResolution::Needs(RoleRequest::new(role.clone(), meta, MAX_TARGETS_BYTES));
            };
            if !loaded.verified_for.contains_key(delegator) {
                return BorrowedResolution::NotFound;
            }
            if let Some(target) = loaded.metadata.targets.get(path) {
                return BorrowedResolution::Found(name, target);
            }
            visited.insert(name);
            let mut below = Vec::new();
            for child in loaded.metadata.delegations.iter().flat_map(|delegations| &delegations.roles) {
                if child.covers(path) {
                    below.push((name, &child.name));
                    if child.terminating {
                        stack.clear();
                        break;
                    }
                }
            }
            stack.extend(below.into_iter().rev());
        }
        BorrowedResolution::NotFound
    }

    /// Lists the path, entry and role of every target that [`TrustedMetadata::resolve`] finds in the loaded roles.
    /// Targets outside their role's delegation, or shadowed by a role of higher priority, are left out. Ordered by
    /// role, then path.
    pub fn all_targets(&self) -> Vec<(&str, &TargetInfo, RoleName)> {
        self.targets_below("")
    }

    /// The subset of [`TrustedMetadata::all_targets`] whose paths begin with `prefix`. Only these paths are looked up.
    pub fn targets_below(&self, prefix: &str) -> Vec<(&str, &TargetInfo, RoleName)> {
        let mut all = Vec::new();
        for (role, loaded) in self.roles.iter() {
            let from = loaded.metadata.targets.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            for path in from.map(|(path, _)| path).take_while(|path| path.starts_with(prefix)) {
                if let BorrowedResolution::Found(by, target) = self.find(path)
                    && by == role
                {
                    all.push((path.as_str(), target, role.clone()));
                }
            }
        }
        all
    }

    /// The targets roles that are loaded, the top-level one among them.
    pub fn loaded_roles(&self) -> impl Iterator<Item = &RoleName> {
        self.roles.keys()
    }

    /// Whether the trusted metadata may be acted upon at `now`. Checks the four top-level roles; see
    /// [`TrustedMetadata::role_freshness`] for a delegated one.
    pub fn freshness(&self, now: UtcTime) -> Freshness {
        let missing = |missing| Freshness::Incomplete { missing };
        let Some(timestamp) = &self.timestamp else {
            return missing(RoleName::timestamp());
        };
        let current = if self.missing_snapshot().is_none() { self.snapshot.as_ref() } else { None };
        let Some(snapshot) = current else {
            return missing(RoleName::snapshot());
        };
        let Some(targets) = self.role(&RoleName::targets()) else {
            return missing(RoleName::targets());
        };
        let first = [
            (timestamp.expires, RoleName::timestamp()),
            (snapshot.expires, RoleName::snapshot()),
            (targets.expires, RoleName::targets()),
        ]
        .into_iter()
        .fold((self.root.expires, RoleName::root()), Ord::min);
        fresh_until(first, now)
    }

    /// Like [`TrustedMetadata::freshness`], but also checks the delegated `role`. The role counts as expired if its own
    /// metadata has expired, or if every delegation chain to it contains an expired role.
    pub fn role_freshness(&self, role: &RoleName, now: UtcTime) -> Freshness {
        let top = self.freshness(now);
        let Freshness::Fresh { until } = top else {
            return top;
        };
        match self.role_expiry(role) {
            None => Freshness::Incomplete { missing: role.clone() },
            Some((own, by)) if own < until => fresh_until((own, by), now),
            Some(_) => top,
        }
    }

    /// Returns the time until which some chain of delegations to `role` stays unexpired, and the role in that chain
    /// that expires at this time.
    fn role_expiry(&self, role: &RoleName) -> Option<(UtcTime, RoleName)> {
        // A widest-path search from the role upwards: there may be many roles, and few of them lead to it.
        let top = RoleName::targets();
        let mut settled: BTreeSet<&RoleName> = BTreeSet::new();
        let mut open = BTreeSet::from([(self.role(role)?.expires, role, role)]);
        while let Some((expires, by, name)) = open.pop_last() {
            if *name == top {
                return Some((expires, by.clone()));
            }
            if !settled.insert(name) {
                continue;
            }
            for delegator in self.roles.get(name).into_iter().flat_map(|loaded| loaded.verified_for.keys()) {
                if let Some(above) = self.role(delegator) {
                    let (expires, by) = (expires, by).min((above.expires, delegator));
                    open.insert((expires, by, delegator));
                }
            }
        }
        None
    }
}

enum BorrowedResolution<'a> {
    Found(&'a RoleName, &'a TargetInfo),
    Needs(RoleRequest),
    NotFound,
}

fn fresh_until((until, role): (UtcTime, RoleName), now: UtcTime) -> Freshness {
    if until <= now { Freshness::Expired { role, since: until } } else { Freshness::Fresh { until } }
}

#[cfg(test)]
mod tests;
