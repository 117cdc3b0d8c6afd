//! The client workflow of TUF section 5, without input or output.
//!
//! [`TrustedMetadata`] is the metadata that a node trusts at one moment. Each `update_*` step takes the bytes of one
//! file and checks them in the order of the specification. It either updates the state, or fails and leaves the state
//! unchanged. It never fetches: [`TrustedMetadata::missing_snapshot`] and [`TrustedMetadata::missing_roles`] list what
//! to fetch next.
//!
//! A role with several delegators is verified separately for each, and is trusted only through those whose keys have
//! signed its file.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::envelope::Envelope;
use super::error::TufError;
use super::part::RoleName;
use super::role::{Root, Snapshot, Targets, Timestamp, TopRole};
use super::signed_part::Role;
use super::threshold::RoleAuthority;
use super::verified::Verified;
use crate::digest::Digest;
use crate::limits::MAX_ROOT_BYTES;
use crate::time::UtcTime;

/// The id of the repository that starts with this root: SHA-256 of its canonical signed part.
///
/// # Errors
///
/// Fails unless the root is well-formed, is version 1, and is signed by a threshold of its own keys.
pub fn repository_id(first_root: &[u8]) -> Result<Digest, TufError> {
    Ok(parse_first_root(first_root)?.signed_digest())
}

/// Whether an update of the trusted metadata checks expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryCheck {
    /// For received metadata: refuse it if it has expired at this time.
    Enforce(UtcTime),
    /// Do not check expiry: for a node's own stored files at start. Expired metadata still protects against rollback
    /// attacks, and a snapshot that the timestamp has superseded is kept for that purpose alone.
    Deferred,
}

/// Whether an update changed the trusted metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum MetadataChange {
    /// New metadata is trusted now.
    New,
    /// The metadata was trusted already.
    Same,
}

/// A loaded targets role, and the delegators for which it was verified.
#[derive(Debug, Clone)]
pub(super) struct LoadedRole {
    pub(super) metadata: Verified<Targets>,
    /// The delegators against whose key lists the file was verified, each with the digest of that delegator's metadata
    /// at the time.
    pub(super) verified_for: BTreeMap<RoleName, Digest>,
    /// Digest of the snapshot that lists exactly this file.
    listed_by: Digest,
}

/// The metadata that a node trusts at one moment. Cheap to clone, so that an update can be tried on a clone.
#[derive(Debug, Clone)]
pub struct TrustedMetadata {
    repository: Option<Digest>,
    /// Version of the root that introduced the current timestamp keys.
    timestamp_keys_since: u64,
    pub(super) root: Verified<Root>,
    pub(super) timestamp: Option<Verified<Timestamp>>,
    pub(super) snapshot: Option<Verified<Snapshot>>,
    /// Whether `snapshot` is the file that `timestamp` names. Every decision of a node asks, so it is hashed only once.
    pub(super) is_snapshot_current: bool,
    pub(super) roles: Arc<BTreeMap<RoleName, LoadedRole>>,
}

fn parse_first_root(bytes: &[u8]) -> Result<Verified<Root>, TufError> {
    let role = RoleName::root();
    let root = Verified::self_signed(&Envelope::parse(&role, bytes, MAX_ROOT_BYTES)?)?;
    if root.version != 1 {
        return Err(TufError::Version { role, expected: 1, found: root.version });
    }
    Ok(root)
}

/// The freeze attack check (TUF 5.3.10, 5.4.4, 5.5.6, 5.6.5): the only place where the expiry of incoming metadata is
/// checked.
pub(super) fn check_expiry<T: Role>(metadata: &Verified<T>, expiry: ExpiryCheck) -> Result<(), TufError> {
    match expiry {
        ExpiryCheck::Enforce(now) if metadata.expires() <= now => {
            Err(TufError::Expired { role: metadata.role_name().clone(), since: metadata.expires() })
        }
        ExpiryCheck::Enforce(_) | ExpiryCheck::Deferred => Ok(()),
    }
}

/// The rollback attack check (TUF 5.4.3, 5.5.5): the only place where versions are compared with the trusted ones.
fn check_rollback(role: &RoleName, trusted: u64, found: u64) -> Result<(), TufError> {
    if found < trusted {
        return Err(TufError::Rollback { role: role.clone(), trusted, found });
    }
    Ok(())
}

pub(super) fn check_version(role: &RoleName, expected: u64, found: u64) -> Result<(), TufError> {
    if found != expected {
        return Err(TufError::Version { role: role.clone(), expected, found });
    }
    Ok(())
}

impl TrustedMetadata {
    /// Creates trusted metadata from `bytes`, the first root of the repository with the id `repository`.
    ///
    /// # Errors
    ///
    /// Fails as [`repository_id`] does, or with [`TufError::WrongRepository`] if the id differs.
    pub fn from_first_root(bytes: &[u8], repository: &Digest) -> Result<Self, TufError> {
        let root = parse_first_root(bytes)?;
        if root.signed_digest() != *repository {
            return Err(TufError::WrongRepository);
        }
        Ok(Self { repository: Some(*repository), ..Self::of_root(root) })
    }

    /// Creates trusted metadata from any root that the caller trusts, as plain TUF clients do (TUF 5.2).
    ///
    /// # Errors
    ///
    /// Fails if the root is too large, malformed, or not signed by a threshold of its own keys.
    pub fn from_trusted_root(bytes: &[u8]) -> Result<Self, TufError> {
        let envelope = Envelope::parse(&RoleName::root(), bytes, MAX_ROOT_BYTES)?;
        Verified::self_signed(&envelope).map(Self::of_root)
    }

    fn of_root(root: Verified<Root>) -> Self {
        let timestamp_keys_since = root.version;
        Self {
            repository: None,
            timestamp_keys_since,
            root,
            timestamp: None,
            snapshot: None,
            is_snapshot_current: false,
            roles: Arc::default(),
        }
    }

    /// The repository id; `None` unless this metadata was created with `from_first_root`.
    pub fn repository(&self) -> Option<Digest> {
        self.repository
    }

    pub fn root(&self) -> &Verified<Root> {
        &self.root
    }

    /// Returns the root version since which the current timestamp keys are in effect. If the keys never changed, this
    /// is the version of the first trusted root. Timestamp versions from before that root cannot be compared with
    /// current ones.
    pub fn timestamp_keys_since(&self) -> u64 {
        self.timestamp_keys_since
    }

    pub fn timestamp(&self) -> Option<&Verified<Timestamp>> {
        self.timestamp.as_ref()
    }

    /// The versions of the root and of the timestamp. A higher pair means newer metadata.
    pub fn versions(&self) -> (u64, u64) {
        (self.root().version, self.timestamp().map_or(0, |timestamp| timestamp.version))
    }

    /// The newest loaded snapshot. [`TrustedMetadata::missing_snapshot`] shows whether the timestamp names a newer one.
    pub fn snapshot(&self) -> Option<&Verified<Snapshot>> {
        self.snapshot.as_ref()
    }

    /// A loaded targets role, top-level or delegated.
    pub fn role(&self, role: &RoleName) -> Option<&Verified<Targets>> {
        self.roles.get(role).map(|loaded| &loaded.metadata)
    }

    /// Updates to the next root: exactly version N+1, signed by the old keys and the new (TUF 5.3.4-5.3.7).
    ///
    /// Expiry is not checked here (TUF 5.3.6): old roots of a chain have expired, and the last one is checked before a
    /// timestamp is accepted.
    ///
    /// # Errors
    ///
    /// Fails if the root is too large or malformed, lacks either threshold of signatures, or is not version N+1.
    pub fn update_root(&mut self, bytes: &[u8]) -> Result<(), TufError> {
        let role = RoleName::root();
        let new = self.root.successor(&Envelope::parse(&role, bytes, MAX_ROOT_BYTES)?)?;
        // TUF 5.3.5: "The version number of the new root metadata (version N+1) MUST be exactly the
        // version in the trusted root metadata (version N) incremented by one, that is precisely N+1."
        // The largest version has no successor.
        let next = self.root.version.checked_add(1);
        check_version(&role, next.unwrap_or(0), new.version)?;

        // TUF 5.3.11: "If the timestamp and / or snapshot keys have been rotated, then delete the trusted timestamp and
        // snapshot metadata files." This recovers from a fast-forward attack with a stolen key. Merely adding a key is
        // not a rotation: dropping the state then would let the old key, which is still valid, replay an old timestamp.
        let rotated = |top: TopRole| self.root.is_rotated_by(&new, top);
        if rotated(TopRole::Timestamp) {
            self.timestamp_keys_since = new.version;
        }
        if rotated(TopRole::Timestamp) || rotated(TopRole::Snapshot) {
            self.timestamp = None;
            self.snapshot = None;
        }
        self.timestamp = self.timestamp.take().filter(|old| old.is_signed_by(&new.authority(TopRole::Timestamp)));
        self.snapshot = self.snapshot.take().filter(|old| old.is_signed_by(&new.authority(TopRole::Snapshot)));
        self.root = new;
        self.compare_snapshot();
        self.prune_roles();
        Ok(())
    }

    /// Checks that the trusted root, the last of its chain, has not expired (TUF 5.3.10).
    /// [`TrustedMetadata::update_timestamp`] checks it too; checking before the download saves a request.
    ///
    /// # Errors
    ///
    /// [`TufError::Expired`] if the root has expired.
    pub fn check_root(&self, expiry: ExpiryCheck) -> Result<(), TufError> {
        check_expiry(&self.root, expiry)
    }

    /// Updates the timestamp (TUF 5.4).
    ///
    /// # Errors
    ///
    /// Fails if the root has expired, or the timestamp is malformed, insufficiently signed, a rollback or expired.
    pub fn update_timestamp(&mut self, bytes: &[u8], expiry: ExpiryCheck) -> Result<MetadataChange, TufError> {
        self.check_root(expiry)?;
        self.adopt_timestamp(self.read_signed(TopRole::Timestamp, bytes)?, expiry)
    }

    fn adopt_timestamp(&mut self, new: Verified<Timestamp>, expiry: ExpiryCheck) -> Result<MetadataChange, TufError> {
        let role = RoleName::timestamp();
        if let Some(old) = &self.timestamp {
            // TUF 5.4.3.1: "... the version number of the trusted timestamp metadata file MUST be
            // less than or equal to the version number of the new timestamp metadata file ... In
            // case they are equal, discard the new timestamp metadata".
            check_rollback(&role, old.version, new.version)?;
            if old.version == new.version {
                check_expiry(old, expiry)?;
                return Ok(MetadataChange::Same);
            }
            // TUF 5.4.3.2: the snapshot version that the timestamp names must not decrease either.
            check_rollback(&RoleName::snapshot(), old.snapshot.version, new.snapshot.version)?;
        }
        check_expiry(&new, expiry)?;
        self.timestamp = Some(new);
        self.compare_snapshot();
        Ok(MetadataChange::New)
    }

    /// Updates to the snapshot that the timestamp names (TUF 5.5).
    ///
    /// # Errors
    ///
    /// Fails without an unexpired timestamp, or if the snapshot differs from the named one, or is malformed,
    /// insufficiently signed, a rollback or expired.
    pub fn update_snapshot(&mut self, bytes: &[u8], expiry: ExpiryCheck) -> Result<MetadataChange, TufError> {
        self.adopt_snapshot(bytes, expiry, |trusted| trusted.read_signed(TopRole::Snapshot, bytes))
    }

    /// `verify` parses `bytes` and checks their signatures. TUF 5.5.2 checks the hash before that.
    fn adopt_snapshot(
        &mut self,
        bytes: &[u8],
        expiry: ExpiryCheck,
        verify: impl FnOnce(&Self) -> Result<Verified<Snapshot>, TufError>,
    ) -> Result<MetadataChange, TufError> {
        let role = RoleName::snapshot();
        let Some(timestamp) = &self.timestamp else {
            return Err(TufError::OutOfOrder { role, needs: RoleName::timestamp() });
        };
        check_expiry(timestamp, expiry)?;
        let meta = &timestamp.snapshot;
        if matches!(expiry, ExpiryCheck::Enforce(_)) {
            meta.check(&role, bytes)?;
        }
        let new = verify(self)?;
        if matches!(expiry, ExpiryCheck::Enforce(_)) {
            check_version(&role, meta.version, new.version)?;
        }
        if let Some(old) = &self.snapshot {
            check_snapshot_rollback(old, &new)?;
        }
        check_expiry(&new, expiry)?;
        if self.snapshot.as_ref() == Some(&new) {
            return Ok(MetadataChange::Same);
        }
        self.snapshot = Some(new);
        self.compare_snapshot();
        self.prune_roles();
        Ok(MetadataChange::New)
    }

    /// Updates to a timestamp and a snapshot that [`TrustedMetadata::read_pair`] has verified under the current root.
    pub(crate) fn update_pair(
        &mut self,
        timestamp: Verified<Timestamp>,
        snapshot: &Verified<Snapshot>,
        expiry: ExpiryCheck,
    ) -> Result<MetadataChange, TufError> {
        self.check_root(expiry)?;
        let _same_or_new = self.adopt_timestamp(timestamp, expiry)?;
        self.adopt_snapshot(snapshot.bytes(), expiry, |_| Ok(snapshot.clone()))
    }

    fn compare_snapshot(&mut self) {
        let pair = self.timestamp.as_ref().zip(self.snapshot.as_ref());
        self.is_snapshot_current = pair.is_some_and(|(timestamp, snapshot)| {
            let meta = &timestamp.snapshot;
            snapshot.version == meta.version && meta.check(snapshot.role_name(), snapshot.bytes()).is_ok()
        });
    }

    /// Loads a targets role that the snapshot lists, top-level or delegated (TUF 5.6).
    ///
    /// # Errors
    ///
    /// Fails without a current timestamp and snapshot, or if the role is unlisted, undelegated, not the listed file,
    /// malformed, insufficiently signed or expired.
    pub fn update_targets(
        &mut self,
        role: &RoleName,
        bytes: &[u8],
        expiry: ExpiryCheck,
    ) -> Result<MetadataChange, TufError> {
        let out_of_order = |needs| TufError::OutOfOrder { role: role.clone(), needs };
        let timestamp = self.timestamp.as_ref().ok_or_else(|| out_of_order(RoleName::timestamp()))?;
        let snapshot = self.snapshot.as_ref().ok_or_else(|| out_of_order(RoleName::snapshot()))?;
        check_expiry(timestamp, expiry)?;
        check_expiry(snapshot, expiry)?;
        if matches!(expiry, ExpiryCheck::Enforce(_)) && self.missing_snapshot().is_some() {
            return Err(out_of_order(RoleName::snapshot()));
        }
        let meta = snapshot.role(role).ok_or_else(|| TufError::NotListed { role: role.clone() })?;
        meta.check(role, bytes)?;
        if let Some(loaded) = self.roles.get(role)
            && loaded.metadata.bytes() == bytes
        {
            check_expiry(&loaded.metadata, expiry)?;
            return Ok(MetadataChange::Same);
        }
        let (metadata, delegator, digest) = self.read_role_signed(role, bytes)?;
        // TUF 5.6.4: "The version number of the new targets metadata file MUST match the version
        // number listed in the snapshot metadata."
        check_version(role, meta.version, metadata.version)?;
        check_expiry(&metadata, expiry)?;
        let verified_for = BTreeMap::from([(delegator, digest)]);
        let loaded = LoadedRole { metadata, verified_for, listed_by: snapshot.signed_digest() };
        Arc::make_mut(&mut self.roles).insert(role.clone(), loaded);
        self.prune_roles();
        Ok(MetadataChange::New)
    }

    /// Every trusted delegator of `role`, with the digest of its metadata and the keys that it authorises.
    pub(super) fn delegators(&self, role: &RoleName) -> Vec<(RoleName, Digest, RoleAuthority<'_>)> {
        if *role == RoleName::targets() {
            return vec![(RoleName::root(), self.root.signed_digest(), self.root.authority(TopRole::Targets))];
        }
        self.roles
            .iter()
            .filter_map(|(name, loaded)| {
                let authority = loaded.metadata.delegations.as_ref()?.authority(role)?;
                Some((name.clone(), loaded.metadata.signed_digest(), authority))
            })
            .collect()
    }

    /// Drops each loaded role that the snapshot does not list, or that no chain of delegations from the root
    /// authorises. Signatures are verified again only where the delegating metadata changed.
    fn prune_roles(&mut self) {
        let old = std::mem::take(&mut self.roles);
        let mut kept: BTreeMap<RoleName, LoadedRole> = BTreeMap::new();
        let mut edges = VecDeque::from([(RoleName::root(), RoleName::targets())]);
        while let Some((delegator, role)) = edges.pop_front() {
            let Some(loaded) = old.get(&role) else { continue };
            let Some(listed_by) = self.listing_snapshot(&role, loaded) else { continue };
            let authority = match kept.get(&delegator) {
                Some(parent) => parent
                    .metadata
                    .delegations
                    .as_ref()
                    .and_then(|delegations| delegations.authority(&role))
                    .map(|authority| (parent.metadata.signed_digest(), authority)),
                None => Some((self.root.signed_digest(), self.root.authority(TopRole::Targets))),
            };
            let Some((digest, authority)) = authority else {
                continue;
            };
            let known = loaded.verified_for.get(&delegator) == Some(&digest);
            if !known && !loaded.metadata.is_signed_by(&authority) {
                continue;
            }
            if let Some(already) = kept.get_mut(&role) {
                already.verified_for.insert(delegator, digest);
                continue;
            }
            let children = loaded.metadata.delegations.iter().flat_map(|delegations| &delegations.roles);
            edges.extend(children.map(|child| (role.clone(), child.name.clone())));
            let verified_for = BTreeMap::from([(delegator, digest)]);
            kept.insert(role, LoadedRole { metadata: loaded.metadata.clone(), verified_for, listed_by });
        }
        self.roles = Arc::new(kept);
    }

    /// Returns the digest of the trusted snapshot if it lists exactly the file of `loaded`, else `None`. While no
    /// snapshot is trusted, returns the digest recorded in `loaded`, so that the role is kept until the next snapshot
    /// confirms it.
    fn listing_snapshot(&self, role: &RoleName, loaded: &LoadedRole) -> Option<Digest> {
        let Some(snapshot) = &self.snapshot else {
            return Some(loaded.listed_by);
        };
        if snapshot.signed_digest() == loaded.listed_by {
            return Some(loaded.listed_by);
        }
        let meta = snapshot.role(role)?;
        let same = meta.version == loaded.metadata.version && meta.check(role, loaded.metadata.bytes()).is_ok();
        same.then(|| snapshot.signed_digest())
    }
}

/// Checks the snapshot `new` for a rollback from `old`. TUF 5.5.5: "The version number of the targets metadata file(s)
/// listed in the trusted snapshot metadata file MUST be less than or equal to the version in the new snapshot metadata
/// file ... any targets metadata filename that was listed in the trusted snapshot metadata file, if any, MUST continue
/// to be listed in the new snapshot metadata file."
fn check_snapshot_rollback(old: &Snapshot, new: &Snapshot) -> Result<(), TufError> {
    check_rollback(&RoleName::snapshot(), old.version, new.version)?;
    for (file, old_meta) in &old.meta {
        let name = file.strip_suffix(".json").unwrap_or(file);
        let role = name.parse().unwrap_or_else(|_| RoleName::snapshot());
        match new.meta.get(file) {
            Some(new_meta) => check_rollback(&role, old_meta.version, new_meta.version)?,
            None => return Err(TufError::Removed { role }),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
