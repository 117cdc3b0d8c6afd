//! The four roles of TUF 4.3-4.6 as typed metadata.
//!
//! The structs are plain so that a publisher can build and change them. Reading one from bytes is
//! not possible from outside: [`Role`] is sealed, and only the signature check calls it.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use serde_json::{Map, Value};

use super::delegation::Delegations;
use super::part::{FileMeta, KeyTable, RoleKeys, RoleName, TargetInfo, check_keys, check_threshold};
use super::signed_part::{Role, SignedFields, SignedPart};
use super::threshold::RoleAuthority;
use super::verified::Verified;
use crate::canonical::is_default;
use crate::digest::Digest;
use crate::key::{KeyId, PublicKey};
use crate::limits::{
    MAX_ANCESTORS, MAX_ROOT_BYTES, MAX_SNAPSHOT_BYTES, MAX_TARGET_PATH_BYTES, MAX_TARGETS_BYTES, MAX_TIMESTAMP_BYTES,
};
use crate::members::AccessList;
use crate::names::{Product, parse_version};
use crate::time::UtcTime;

/// The four top-level roles, whose keys the root names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TopRole {
    /// Assigns keys to the top-level roles.
    Root,
    /// Names the newest snapshot.
    Timestamp,
    /// Lists the versions of the targets roles that belong together.
    Snapshot,
    /// Lists the targets that may be installed, and delegates to other roles.
    Targets,
}

impl TopRole {
    /// All top-level roles, in display order.
    pub const ALL: [Self; 4] = [Self::Root, Self::Targets, Self::Snapshot, Self::Timestamp];

    pub fn name(self) -> RoleName {
        match self {
            Self::Root => RoleName::root(),
            Self::Timestamp => RoleName::timestamp(),
            Self::Snapshot => RoleName::snapshot(),
            Self::Targets => RoleName::targets(),
        }
    }
}

macro_rules! role {
    ($metadata:ty, $type:literal, $max_bytes:expr) => {
        impl Role for $metadata {
            const TYPE: &'static str = $type;
            const MAX_BYTES: u64 = $max_bytes;

            fn version(&self) -> u64 {
                self.version
            }

            fn expires(&self) -> UtcTime {
                self.expires
            }
        }
    };
}

role!(Root, "root", MAX_ROOT_BYTES);
role!(Timestamp, "timestamp", MAX_TIMESTAMP_BYTES);
role!(Snapshot, "snapshot", MAX_SNAPSHOT_BYTES);
role!(Targets, "targets", MAX_TARGETS_BYTES);

/// Root metadata (TUF 4.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// The version, counted from 1.
    pub version: u64,
    /// The expiry time.
    pub expires: UtcTime,
    /// Whether file names carry a version or hash prefix.
    pub consistent_snapshot: bool,
    /// The public keys of the top-level roles, by key id.
    pub keys: KeyTable,
    /// The keys and threshold of each top-level role.
    pub roles: RootRoles,
    /// Fields that this version does not know.
    pub other: BTreeMap<String, Value>,
}

/// The keys and threshold of each top-level role (TUF 4.3 `roles`).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RootRoles {
    pub root: RoleKeys,
    pub timestamp: RoleKeys,
    pub snapshot: RoleKeys,
    /// The keys of the top-level targets role.
    pub targets: RoleKeys,
    /// Roles that this version does not know.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl Root {
    /// Creates a root without keys. Add the keys of each role with [`Root::with_role`].
    pub fn new(version: u64, expires: UtcTime) -> Self {
        let no_keys = || RoleKeys::new(Vec::new(), 1);
        let root = no_keys();
        let timestamp = no_keys();
        let snapshot = no_keys();
        let targets = no_keys();
        let roles = RootRoles { root, timestamp, snapshot, targets, other: BTreeMap::new() };
        Self { version, expires, consistent_snapshot: true, keys: KeyTable::new(), roles, other: BTreeMap::new() }
    }

    /// Replaces the keys of `role`, any `threshold` of which may sign it. Keys that no role uses any more are removed
    /// from the key table.
    #[must_use]
    pub fn with_role(mut self, role: TopRole, threshold: u64, keys: &[PublicKey]) -> Self {
        let keyids: Vec<KeyId> = keys.iter().map(PublicKey::id).collect();
        self.keys.extend(keyids.iter().cloned().zip(keys.iter().cloned()));
        let entry = match role {
            TopRole::Root => &mut self.roles.root,
            TopRole::Timestamp => &mut self.roles.timestamp,
            TopRole::Snapshot => &mut self.roles.snapshot,
            TopRole::Targets => &mut self.roles.targets,
        };
        entry.keyids = keyids;
        entry.threshold = threshold;
        let roles = &self.roles;
        let top_roles = [&roles.root, &roles.timestamp, &roles.snapshot, &roles.targets];
        self.keys.retain(|keyid, _| top_roles.iter().any(|role| role.keyids.contains(keyid)));
        self
    }

    /// The key ids and threshold of `role`.
    pub fn role(&self, role: TopRole) -> &RoleKeys {
        match role {
            TopRole::Root => &self.roles.root,
            TopRole::Timestamp => &self.roles.timestamp,
            TopRole::Snapshot => &self.roles.snapshot,
            TopRole::Targets => &self.roles.targets,
        }
    }

    /// Whether the root `newer` rotates the keys of `role`, by removing a key that this root lists for the role (TUF
    /// 5.3.11).
    pub fn is_rotated_by(&self, newer: &Self, role: TopRole) -> bool {
        !self.authority(role).is_kept_by(&newer.authority(role))
    }

    pub(super) fn authority(&self, role: TopRole) -> RoleAuthority<'_> {
        let role = self.role(role);
        RoleAuthority { keys: &self.keys, keyids: &role.keyids, threshold: role.threshold }
    }
}

impl SignedPart for Root {
    fn from_signed(mut fields: SignedFields) -> Result<Self, String> {
        fields.check_header(Self::TYPE)?;
        let root = Self {
            version: fields.version()?,
            expires: fields.required("expires")?,
            consistent_snapshot: fields.optional("consistent_snapshot")?.unwrap_or(false),
            keys: fields.required("keys")?,
            roles: fields.required("roles")?,
            other: fields.rest(),
        };
        check_keys(&root.keys)?;
        for role in TopRole::ALL {
            check_threshold(root.role(role).threshold)?;
        }
        Ok(root)
    }

    fn to_signed(&self) -> Map<String, Value> {
        let mut fields = SignedFields::with_header(self, &self.other);
        fields.put("consistent_snapshot", &self.consistent_snapshot);
        fields.put("keys", &self.keys);
        fields.put("roles", &self.roles);
        fields.into_signed()
    }
}

/// Timestamp metadata (TUF 4.6), extended by Updraft with `signed_at`, `prev_sha256` and `ancestors`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timestamp {
    /// The version, counted from 1.
    pub version: u64,
    /// The expiry time.
    pub expires: UtcTime,
    /// The version, length and hashes of the newest snapshot.
    pub snapshot: FileMeta,
    /// The time of signing, by the seed's clock.
    pub signed_at: Option<UtcTime>,
    /// SHA-256 of the canonical signed part of the timestamp before this one.
    pub prev_sha256: Option<Digest>,
    /// Digests of earlier timestamps, newest first, starting two versions before this one. A node that missed some
    /// timestamps uses them to detect a fork.
    pub ancestors: Vec<Digest>,
    /// Fields that this version does not know.
    pub other: BTreeMap<String, Value>,
}

impl Timestamp {
    /// A timestamp that names `snapshot` as the newest.
    pub fn new(version: u64, expires: UtcTime, snapshot: FileMeta) -> Self {
        let ancestors = Vec::new();
        let other = BTreeMap::new();
        Self { version, expires, snapshot, signed_at: None, prev_sha256: None, ancestors, other }
    }

    /// Returns this timestamp linked to its predecessor `before`, by setting `prev_sha256` and `ancestors`.
    #[must_use]
    pub fn following(mut self, before: &Verified<Self>) -> Self {
        self.prev_sha256 = Some(before.signed_digest());
        let known = before.prev_sha256.into_iter().chain(before.ancestors.iter().copied());
        self.ancestors = known.take(MAX_ANCESTORS).collect();
        self
    }

    /// The digest that this timestamp records for the earlier timestamp with `version`. `None` if its history does not
    /// include that version.
    pub fn ancestor(&self, version: u64) -> Option<Digest> {
        match self.version.checked_sub(version)? {
            0 => None,
            1 => self.prev_sha256,
            back => self.ancestors.get(usize::try_from(back - 2).ok()?).copied(),
        }
    }

    /// Whether two validly signed timestamps prove equivocation. True in three cases: they have the same version but
    /// different contents; the newer one records a different digest for the older one's version; or they state
    /// different hashes for the same snapshot version.
    pub fn contradicts(one: &Verified<Self>, other: &Verified<Self>) -> bool {
        if FileMeta::contradict(&one.snapshot, &other.snapshot) {
            return true;
        }
        let (older, newer) = if one.version <= other.version { (one, other) } else { (other, one) };
        if older.version == newer.version {
            return older.signed_digest() != newer.signed_digest();
        }
        newer.ancestor(older.version).is_some_and(|stated| stated != older.signed_digest())
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
struct TimestampFiles {
    #[serde(rename = "snapshot.json")]
    snapshot: FileMeta,
    /// Unknown fields, which are not read. A flattened field also stops serde from accepting a JSON array in place of
    /// an object.
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

impl SignedPart for Timestamp {
    fn from_signed(mut fields: SignedFields) -> Result<Self, String> {
        fields.check_header(Self::TYPE)?;
        let timestamp = Self {
            version: fields.version()?,
            expires: fields.required("expires")?,
            snapshot: fields.required::<TimestampFiles>("meta")?.snapshot,
            signed_at: fields.optional("signed_at")?,
            prev_sha256: fields.optional("prev_sha256")?,
            ancestors: fields.optional::<Vec<Digest>>("ancestors")?.unwrap_or_default(),
            other: fields.rest(),
        };
        timestamp.snapshot.validate()?;
        Ok(timestamp)
    }

    fn to_signed(&self) -> Map<String, Value> {
        let mut fields = SignedFields::with_header(self, &self.other);
        fields.put("meta", &TimestampFiles { snapshot: self.snapshot.clone(), other: BTreeMap::new() });
        if let Some(signed_at) = &self.signed_at {
            fields.put("signed_at", signed_at);
        }
        if let Some(digest) = &self.prev_sha256 {
            fields.put("prev_sha256", digest);
        }
        if !self.ancestors.is_empty() {
            fields.put("ancestors", &self.ancestors);
        }
        fields.into_signed()
    }
}

/// Snapshot metadata (TUF 4.4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The version, counted from 1.
    pub version: u64,
    /// The expiry time.
    pub expires: UtcTime,
    /// The entry of each targets role in this snapshot, keyed by `ROLE.json`. The role name is not percent-encoded.
    pub meta: BTreeMap<String, FileMeta>,
    /// Fields that this version does not know.
    pub other: BTreeMap<String, Value>,
}

impl Snapshot {
    /// A snapshot that lists no role yet: add them with [`Snapshot::with_role`].
    pub fn new(version: u64, expires: UtcTime) -> Self {
        Self { version, expires, meta: BTreeMap::new(), other: BTreeMap::new() }
    }

    #[must_use]
    pub fn with_role(mut self, role: &RoleName, meta: FileMeta) -> Self {
        self.meta.insert(format!("{}.json", role.as_str()), meta);
        self
    }

    /// The snapshot's entry for `role`.
    pub fn role(&self, role: &RoleName) -> Option<&FileMeta> {
        self.meta.get(&format!("{}.json", role.as_str()))
    }
}

impl SignedPart for Snapshot {
    fn from_signed(mut fields: SignedFields) -> Result<Self, String> {
        fields.check_header(Self::TYPE)?;
        let version = fields.version()?;
        let expires = fields.required("expires")?;
        let snapshot = Self { version, expires, meta: fields.required("meta")?, other: fields.rest() };
        snapshot.meta.values().try_for_each(FileMeta::validate)?;
        Ok(snapshot)
    }

    fn to_signed(&self) -> Map<String, Value> {
        let mut fields = SignedFields::with_header(self, &self.other);
        fields.put("meta", &self.meta);
        fields.into_signed()
    }
}

/// Targets metadata (TUF 4.5), top-level or delegated, extended by Updraft with security floors and guest access.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Targets {
    /// The version, counted from 1.
    pub version: u64,
    /// The expiry time.
    pub expires: UtcTime,
    /// The targets that this role signs, by path.
    pub targets: BTreeMap<String, TargetInfo>,
    /// The roles to which this role delegates target paths.
    pub delegations: Option<Delegations>,
    /// The lowest version of each product that may be installed. Ignored except in the top-level targets role.
    pub security_floor: BTreeMap<Product, Version>,
    /// Whether guests may download without a ticket. Ignored except in the role `members`.
    pub admits_guests: bool,
    /// The access list. Ignored except in the role `members`.
    pub access: Arc<AccessList>,
    /// Fields that this version does not know.
    pub other: BTreeMap<String, Value>,
}

impl Targets {
    /// A role without targets or delegations.
    pub fn new(version: u64, expires: UtcTime) -> Self {
        let targets = BTreeMap::new();
        let security_floor = BTreeMap::new();
        let other = BTreeMap::new();
        Self {
            version,
            expires,
            targets,
            delegations: None,
            security_floor,
            admits_guests: false,
            access: Arc::default(),
            other,
        }
    }
}

/// The signed field `updraft` of a targets role.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct UpdraftFields {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    security_floor: BTreeMap<Product, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    admits_guests: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    access: AccessList,
    /// Fields that this version does not know; [`Targets::other`] keeps them under the key `updraft`. A flattened field
    /// also stops serde from accepting a JSON array in place of an object.
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

const UPDRAFT: &str = "updraft";

impl SignedPart for Targets {
    fn from_signed(mut fields: SignedFields) -> Result<Self, String> {
        fields.check_header(Self::TYPE)?;
        let updraft = fields.optional::<UpdraftFields>(UPDRAFT)?.unwrap_or_default();
        let security_floor = updraft
            .security_floor
            .into_iter()
            .map(|(product, version)| Ok((product, parse_version(&version).map_err(|error| error.to_string())?)))
            .collect::<Result<_, String>>()?;
        let mut targets = Self {
            version: fields.version()?,
            expires: fields.required("expires")?,
            targets: fields.required("targets")?,
            delegations: fields.optional("delegations")?,
            security_floor,
            admits_guests: updraft.admits_guests,
            access: Arc::new(updraft.access),
            other: fields.rest(),
        };
        if !updraft.other.is_empty() {
            targets.other.insert(UPDRAFT.to_owned(), updraft.other.into_iter().collect());
        }
        if let Some(path) = targets.targets.keys().find(|path| path.len() > MAX_TARGET_PATH_BYTES) {
            return Err(format!("a target path of {} bytes; at most {MAX_TARGET_PATH_BYTES} are read", path.len()));
        }
        targets.delegations.as_ref().map_or(Ok(()), Delegations::validate)?;
        Ok(targets)
    }

    fn to_signed(&self) -> Map<String, Value> {
        let mut fields = SignedFields::with_header(self, &self.other);
        fields.put("targets", &self.targets);
        if let Some(delegations) = &self.delegations {
            fields.put("delegations", delegations);
        }
        if !self.security_floor.is_empty() || self.admits_guests || !is_default(&*self.access) {
            let security_floor =
                self.security_floor.iter().map(|(product, version)| (product.clone(), version.to_string())).collect();
            let other = self.other.get(UPDRAFT).and_then(Value::as_object).cloned().unwrap_or_default();
            let admits_guests = self.admits_guests;
            let access = AccessList::clone(&self.access);
            fields.put(
                UPDRAFT,
                &UpdraftFields { security_floor, admits_guests, access, other: other.into_iter().collect() },
            );
        }
        fields.into_signed()
    }
}
