//! The next version of a repository's metadata: changed in memory, then signed as one consistent set.
//!
//! Pure: the current verified set, the keys and the time come in, signed files come out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::head::{Head, InlineFile};
use updraft_protocol::key::{PublicKey, SharedSigner};
use updraft_protocol::limits::{FULL_HEAD_BYTES, MAX_HEAD_BYTES};
use updraft_protocol::members::AccessList;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{
    DelegatedRole, Delegations, ExpiryCheck, FileMeta, FinishedCeremony, Role, RoleName, RoleSigners, Root, Snapshot,
    TargetInfo, Targets, Timestamp, TopRole, TrustedMetadata, TufError, Verified, try_sign_role,
};

use super::signed::SignedMetadata;
use crate::metadata::catalog::{CatalogView, reuse_roles};

const DAY_S: i64 = 86_400;

/// Days that a new root is valid.
pub const ROOT_DAYS: i64 = 365;
/// Days for which newly signed metadata of a targets role with offline keys is valid.
pub const TARGETS_DAYS: i64 = 365;
/// Days for which newly signed metadata of a delegated role with online keys is valid.
const ONLINE_DAYS: i64 = 30;
/// Remaining days of validity below which the metadata of an online role is signed again.
const ONLINE_RENEW_DAYS: i64 = 20;
const SNAPSHOT_DAYS: i64 = 14;
/// Remaining days of validity below which the metadata of an offline role is signed again, if its keys are on this
/// machine.
const OFFLINE_RENEW_DAYS: i64 = TARGETS_DAYS / 3;

/// A failure to sign a change to the repository's metadata.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// The change would exceed a limit on signed metadata.
    #[error("the release breaks a limit: {0}")]
    Limit(String),
    #[error(transparent)]
    Keys(#[from] KeySourceError),
    #[error("what was signed does not verify ({0}): the keys on this machine are not this repository's")]
    WrongKeys(TufError),
    /// Trusted metadata has expired, and must be renewed with keys that are not on this machine.
    #[error(
        "{0}; until it is signed anew nothing that builds on it can be: `updraft root draft --renew --output FILE` (for the root), `updraft targets draft --role ROLE --renew --output FILE`"
    )]
    Expired(TufError),
    #[error("the repository lacks its {0} metadata; it must be whole before anything is added")]
    Incomplete(RoleName),
    #[error(
        "this product was removed, and the repository still lists its role {0}; run `updraft key rotate snapshot`, then add it again"
    )]
    Removed(RoleName),
    /// An attacker with the role's key raised its version to the maximum (fast-forward attack).
    #[error(
        "the {0} metadata has reached the last version that there is: somebody else signed it; replace its key by a new root (updraft key rotate {0}), after which versions start anew"
    )]
    Exhausted(RoleName),
    /// The snapshot would be too large. Each node must be able to receive it in one message.
    #[error(
        "the repository is full: it lists as many products as it can, those among them that were removed. Remove some that are not needed (updraft targets draft --remove-product NAME), and then replace the key of the list (updraft key rotate snapshot)"
    )]
    Full,
}

/// Whether `role` is an online role, which a running seed signs by itself. The keys of all other roles should be kept
/// off the seed.
pub fn is_online(role: &RoleName) -> bool {
    matches!(role.as_str(), "snapshot" | "timestamp" | "channels" | "members")
}

/// The reason why a [`KeySource`] has no keys. The engine only passes it on.
pub type KeySourceError = Box<dyn std::error::Error + Send + Sync>;

/// A source of signing keys.
pub trait KeySource {
    /// Returns private keys of `role` that `authorised` lists, exactly as many as the role's threshold, because a head
    /// may carry no surplus signature.
    ///
    /// # Errors
    ///
    /// If too few of the keys are available, or one cannot be decrypted.
    fn signers(&self, role: &RoleName, authorised: &RoleSigners) -> Result<Vec<SharedSigner>, KeySourceError>;
}

/// Signs `metadata` with the keys that may sign `role`.
fn sign<T: Role>(
    role: &RoleName,
    metadata: &T,
    authorised: &RoleSigners,
    keys: &dyn KeySource,
) -> Result<Vec<u8>, DraftError> {
    let keys = keys.signers(role, authorised)?;
    Ok(try_sign_role(metadata, &keys).map_err(KeySourceError::from)?)
}

/// Creates and signs version 1 of the root of a new repository. Each top-level role has the one key that `public`
/// returns for it.
///
/// # Errors
///
/// [`DraftError::Keys`] if the root key is not available.
pub fn first_root(
    public: &dyn Fn(TopRole) -> PublicKey,
    keys: &dyn KeySource,
    now: UtcTime,
) -> Result<Vec<u8>, DraftError> {
    let mut root = Root::new(1, now.plus_days(ROOT_DAYS));
    for top in TopRole::ALL {
        root = root.with_role(top, 1, &[public(top)]);
    }
    sign(&RoleName::root(), &root, &root.signers(TopRole::Root), keys)
}

/// Classifies a failure to verify newly signed metadata, or the metadata that it builds on.
fn verification_error(error: TufError) -> DraftError {
    match error {
        TufError::Expired { .. } => DraftError::Expired(error),
        _ => DraftError::WrongKeys(error),
    }
}

/// The delegation of a product's releases, without its keys.
pub fn releases_delegation(product: &Product) -> DelegatedRole {
    let paths = [format!("releases/{product}/*/*/*"), format!("patches/{product}/*/*")];
    DelegatedRole::new(RoleName::releases(product), &[&paths[0], &paths[1]])
}

/// Metadata version from which a fast-forward attack with a stolen key is assumed. No repository signs this often.
const FAST_FORWARD_VERSION: u64 = 1 << 40;

/// The metadata version that follows `before`; saturates at the maximum. Versions continue across a key rotation. They
/// restart at 1 only after a fast-forward attack, and only if `may_restart`.
fn next_version(before: u64, may_restart: bool) -> u64 {
    if may_restart && before >= FAST_FORWARD_VERSION { 1 } else { before.saturating_add(1) }
}

/// The next version of a repository's metadata, changed in memory until it is signed as one consistent set.
#[derive(Debug)]
pub struct MetadataDraft {
    /// The metadata from which the draft started. Versions and contents continue from it, even for roles that a new
    /// root invalidates.
    base: TrustedMetadata,
    /// The metadata from which the draft started, with the draft's new root applied, if it has a new root.
    trusted: TrustedMetadata,
    root: Option<(u64, Vec<u8>)>,
    /// Role metadata that was signed on other machines, and is included unchanged.
    adopted: BTreeMap<RoleName, Verified<Targets>>,
    changed: BTreeMap<RoleName, Targets>,
    /// Every channel file, changed or not, by path.
    channel_files: BTreeMap<String, Arc<Vec<u8>>>,
    /// The access list that the seed wants signed, if it differs from the signed one.
    next_access: Option<Arc<AccessList>>,
    now: UtcTime,
}

impl MetadataDraft {
    /// Creates the first draft of a new repository, which has only a root so far. `make_key` creates the key of each
    /// role that the seed signs.
    ///
    /// # Errors
    ///
    /// If `root` is not the first root of `repository`, or `make_key` fails.
    pub fn first(
        root: &[u8],
        repository: &Digest,
        make_key: &dyn Fn(&RoleName) -> Result<PublicKey, KeySourceError>,
        now: UtcTime,
    ) -> Result<Self, DraftError> {
        let trusted = TrustedMetadata::from_first_root(root, repository).map_err(DraftError::WrongKeys)?;
        let mut draft = Self::from_trusted(&trusted, now);
        let mut delegations = Delegations::default();
        for (role, paths) in [(RoleName::channels(), "channels/*/*"), (RoleName::members(), "members/*")] {
            let delegated = DelegatedRole::new(role.clone(), &[paths]).terminating();
            delegations = delegations.with_role(delegated, 1, &[make_key(&role)?]);
            draft.edit(&role, ONLINE_DAYS);
        }
        draft.edit(&RoleName::targets(), TARGETS_DAYS).delegations = Some(delegations);
        Ok(draft)
    }

    fn from_trusted(trusted: &TrustedMetadata, now: UtcTime) -> Self {
        let base = trusted.clone();
        let trusted = trusted.clone();
        let adopted = BTreeMap::new();
        let changed = BTreeMap::new();
        let channel_files = BTreeMap::new();
        Self { base, trusted, root: None, adopted, changed, channel_files, next_access: None, now }
    }

    /// Creates a draft that starts from the current metadata set `view`.
    pub fn of(view: &CatalogView, now: UtcTime) -> Self {
        Self {
            channel_files: view.channel_files.clone(),
            next_access: view.next_access.clone(),
            ..Self::from_trusted(&view.trusted, now)
        }
    }

    /// Adopts the metadata that key holders signed in a ceremony. Online roles whose keys the ceremony changed are
    /// signed again.
    ///
    /// # Errors
    ///
    /// [`DraftError::WrongKeys`] if the new root does not verify.
    pub fn adopt(&mut self, finished: FinishedCeremony) -> Result<(), DraftError> {
        if let Some((version, bytes)) = finished.root {
            self.trusted.update_root(&bytes).map_err(DraftError::WrongKeys)?;
            self.root = Some((version, bytes));
        }
        self.adopted.extend(finished.roles.into_iter().map(|role| (role.role_name().clone(), role)));
        let top = RoleName::targets();
        let Some(delegations) = self.adopted.get(&top).and_then(|targets| targets.delegations.clone()) else {
            return Ok(());
        };
        for name in delegations.roles.iter().map(|role| &role.name).filter(|name| is_online(name)) {
            if self.base.role(name).is_some_and(|metadata| !delegations.accepts(metadata)) {
                self.edit(name, ONLINE_DAYS);
            }
        }
        Ok(())
    }

    /// Whether a new root discarded the timestamp and the snapshot, so that versions may restart (TUF 5.3.11).
    fn may_restart_versions(&self) -> bool {
        self.root.is_some() && self.trusted.timestamp().is_none()
    }

    /// Returns the next version of a role's metadata for editing. That version expires after `days` days.
    pub fn edit(&mut self, role: &RoleName, days: i64) -> &mut Targets {
        let expires = self.now.plus_days(days);
        let may_restart = self.may_restart_versions();
        let current = self.base.role(role);
        // A product that was removed and is added again continues from the version that the snapshot still lists.
        let listed = self.base.snapshot().and_then(|snapshot| snapshot.role(role)).map_or(0, |meta| meta.version);
        self.changed.entry(role.clone()).or_insert_with(|| match current {
            Some(current) => {
                let mut next = Targets::clone(current);
                next.version = next_version(next.version, may_restart);
                next.expires = expires;
                next
            }
            None => Targets::new(next_version(listed, may_restart), expires),
        })
    }

    /// Delegates a product's releases to `key`.
    pub fn delegate(&mut self, product: &Product, key: &PublicKey) {
        let targets = self.edit(&RoleName::targets(), TARGETS_DAYS);
        let delegations = targets.delegations.take().unwrap_or_default();
        targets.delegations = Some(delegations.with_role(releases_delegation(product), 1, std::slice::from_ref(key)));
    }

    /// Delegates a product's releases to `key`, and adds the first version of its role.
    pub fn add_product(&mut self, product: &Product, key: &PublicKey) {
        self.delegate(product, key);
        self.edit(&RoleName::releases(product), TARGETS_DAYS);
    }

    /// Raises a product's security floor.
    pub fn raise_floor(&mut self, product: &Product, floor: &semver::Version) {
        self.edit(&RoleName::targets(), TARGETS_DAYS).security_floor.insert(product.clone(), floor.clone());
    }

    /// Sets what everybody may download without a ticket: `all` products, or only these.
    pub fn admit_guests(&mut self, all: bool, products: BTreeSet<Product>) {
        let access = self.next_access.take();
        let members = self.edit(&RoleName::members(), ONLINE_DAYS);
        members.admits_guests = all;
        members.access =
            Arc::new(AccessList { guests: products, ..AccessList::clone(&access.unwrap_or(members.access.clone())) });
    }

    /// Adds the next version of a role's metadata, already signed elsewhere, to the draft without changing its bytes.
    pub fn adopt_role(&mut self, role: &Verified<Targets>) {
        self.adopted.insert(role.role_name().clone(), role.clone());
    }

    pub fn set_channel(&mut self, product: &Product, channel: &Channel, policy: &ChannelPolicy) {
        let path = channel.path(product);
        let bytes = policy.encode();
        self.edit(&RoleName::channels(), ONLINE_DAYS).targets.insert(path.clone(), TargetInfo::of(&bytes));
        self.channel_files.insert(path, Arc::new(bytes));
    }

    /// Extends the expiry of each role that expires soon and whose keys are on this machine. The contents of the roles
    /// stay unchanged.
    fn renew(&mut self, keys: &dyn KeySource) -> Result<(), DraftError> {
        for role in self.base.signed_roles() {
            let Some(current) = self.base.role(&role) else { continue };
            if self.adopted.contains_key(&role) {
                continue;
            }
            let left_s = current.expires.seconds_since(self.now);
            let (days, renew_days) =
                if is_online(&role) { (ONLINE_DAYS, ONLINE_RENEW_DAYS) } else { (TARGETS_DAYS, OFFLINE_RENEW_DAYS) };
            let can_sign = || self.signers(&role).is_ok_and(|signers| keys.signers(&role, &signers).is_ok());
            if left_s < renew_days * DAY_S && can_sign() {
                self.edit(&role, days);
            }
        }
        let current = self.base.root();
        if self.root.is_some() || current.expires.seconds_since(self.now) >= OFFLINE_RENEW_DAYS * DAY_S {
            return Ok(());
        }
        let Ok(keys) = keys.signers(&RoleName::root(), &current.signers(TopRole::Root)) else { return Ok(()) };
        let mut next = Root::clone(current);
        next.version += 1;
        next.expires = self.now.plus_days(ROOT_DAYS);
        let bytes = try_sign_role(&next, &keys).map_err(KeySourceError::from)?;
        self.trusted.update_root(&bytes).map_err(DraftError::WrongKeys)?;
        self.root = Some((next.version, bytes));
        Ok(())
    }

    /// The keys that may sign `role` once this draft is in effect.
    ///
    /// # Errors
    ///
    /// [`DraftError::WrongKeys`] if `role` is not delegated.
    pub fn signers(&self, role: &RoleName) -> Result<RoleSigners, DraftError> {
        let top = RoleName::targets();
        let adopted = self.adopted.get(&top).map(|targets| &**targets);
        if let Some(top) = TopRole::of(role) {
            return Ok(self.trusted.root().signers(top));
        }
        let targets = self.changed.get(&top).or(adopted).or(self.base.role(&top).map(|targets| &**targets));
        let signers = targets.and_then(|targets| targets.delegations.as_ref()?.signers(role));
        signers.ok_or_else(|| DraftError::WrongKeys(TufError::NotDelegated { role: role.clone() }))
    }

    /// Drops the roles of removed products from the snapshot, if all snapshot keys were replaced. While an old key
    /// remains, nodes would treat a missing role as a rollback attack.
    fn drop_removed_products(&self, snapshot: &mut Snapshot) {
        let keys = |trusted: &TrustedMetadata| trusted.root().signers(TopRole::Snapshot).keys;
        let old = keys(&self.base);
        let new = keys(&self.trusted);
        if old.iter().any(|(_, old)| new.iter().any(|(_, new)| new.is_same_key(old))) {
            return;
        }
        snapshot.meta.retain(|file, _| {
            let role = file.strip_suffix(".json").and_then(|name| name.parse::<RoleName>().ok());
            role.is_some_and(|role| self.signers(&role).is_ok())
        });
    }

    /// Signs everything that changed or would expire soon. Verifies the result as any client would.
    ///
    /// # Errors
    ///
    /// If keys are missing or wrong, metadata that the draft builds on is expired or incomplete, a version cannot be
    /// raised, or the head would be too large.
    pub fn sign(mut self, keys: &dyn KeySource) -> Result<SignedMetadata, DraftError> {
        self.renew(keys)?;
        // Every signature carries the revocations so far, so a node that has a release has all earlier ones.
        let members = RoleName::members();
        if let Some(access) = self.next_access.take()
            && self.signers(&members).is_ok_and(|signers| keys.signers(&members, &signers).is_ok())
        {
            self.edit(&members, ONLINE_DAYS).access = access;
        }
        let mut files = Vec::new();
        let expires = self.now.plus_days(SNAPSHOT_DAYS);
        let mut snapshot = match self.base.snapshot() {
            Some(current) => {
                let mut next = Snapshot::clone(current);
                next.version = next_version(next.version, self.may_restart_versions());
                if next.version == current.version {
                    return Err(DraftError::Exhausted(RoleName::snapshot()));
                }
                next.expires = expires;
                self.drop_removed_products(&mut next);
                next
            }
            None => Snapshot::new(1, expires),
        };
        files.extend(self.root.iter().map(|(version, bytes)| (MetaFile::Root { version: *version }, bytes.clone())));
        for (role, metadata) in &self.adopted {
            snapshot = snapshot.with_role(role, FileMeta::of(metadata.version, metadata.bytes()));
            let file = MetaFile::Role { name: role.as_str().to_owned(), version: metadata.version };
            files.push((file, metadata.bytes().to_vec()));
        }
        for (role, targets) in &self.changed {
            if snapshot.role(role).is_some_and(|before| before.version == targets.version) {
                return Err(DraftError::Exhausted(role.clone()));
            }
            let bytes = sign(role, targets, &self.signers(role)?, keys)?;
            snapshot = snapshot.with_role(role, FileMeta::of(targets.version, &bytes));
            let file = MetaFile::Role { name: role.as_str().to_owned(), version: targets.version };
            files.push((file, bytes));
        }
        let role = RoleName::snapshot();
        let snapshot_bytes = sign(&role, &snapshot, &self.signers(&role)?, keys)?;
        let listed = FileMeta::of(snapshot.version, &snapshot_bytes);
        let mut timestamp = match self.base.timestamp() {
            Some(before) => match next_version(before.version, self.may_restart_versions()) {
                version if version == before.version => return Err(DraftError::Exhausted(RoleName::timestamp())),
                version if version < before.version => Timestamp::new(version, expires, listed),
                version => Timestamp::new(version, expires, listed).following(before),
            },
            None => Timestamp::new(1, expires, listed),
        };
        timestamp.signed_at = Some(self.now);
        let role = RoleName::timestamp();
        let timestamp_bytes = sign(&role, &timestamp, &self.signers(&role)?, keys)?;
        self.assemble(&timestamp_bytes, &snapshot_bytes, files)
    }

    fn assemble(
        self,
        timestamp: &[u8],
        snapshot: &[u8],
        mut files: Vec<(MetaFile, Vec<u8>)>,
    ) -> Result<SignedMetadata, DraftError> {
        let enforce = ExpiryCheck::Enforce(self.now);
        let before = self.base;
        let mut trusted = self.trusted;
        let _new = trusted.update_timestamp(timestamp, enforce).map_err(verification_error)?;
        let _new = trusted.update_snapshot(snapshot, enforce).map_err(verification_error)?;
        let listed = |trusted: &TrustedMetadata| trusted.snapshot().map_or(0, |list| list.meta.len());
        let max_bytes = if listed(&trusted) > listed(&before) { FULL_HEAD_BYTES } else { MAX_HEAD_BYTES };
        if timestamp.len() + snapshot.len() > max_bytes {
            return Err(DraftError::Full);
        }
        // Delegators come before those they delegate to, however deep.
        reuse_roles(&mut trusted, &before);
        while let Some(request) = trusted.missing_roles().into_iter().next() {
            let wanted = MetaFile::Role { name: request.role.as_str().to_owned(), version: request.version };
            let bytes = files.iter().find(|(file, _)| *file == wanted).map(|(_, bytes)| bytes).ok_or_else(|| {
                match before.signers(&request.role) {
                    Some(_) => DraftError::Incomplete(request.role.clone()),
                    None => DraftError::Removed(request.role.clone()),
                }
            })?;
            let _new = trusted.update_targets(&request.role, bytes, enforce).map_err(verification_error)?;
            reuse_roles(&mut trusted, &before);
        }
        for (path, bytes) in &self.channel_files {
            let file = MetaFile::Target { path: path.clone(), sha256: Digest::of(bytes) };
            files.push((file, bytes.to_vec()));
        }
        let inlines = inlines(&files);
        let head = Head::from_trusted(&trusted, inlines).ok_or(DraftError::Full)?.encode();
        Ok(SignedMetadata { head, files, trusted })
    }
}

/// The files to inline in the head, the most useful first: the channels role, other changed roles, then channel files.
fn inlines(files: &[(MetaFile, Vec<u8>)]) -> Vec<InlineFile> {
    let mut inlines: Vec<InlineFile> = files
        .iter()
        .filter_map(|(file, bytes)| match file {
            MetaFile::Role { name, version } => {
                let name = name.parse().ok()?;
                Some(InlineFile::Role { name, version: *version, bytes: bytes.clone() })
            }
            MetaFile::Target { path, .. } => Some(InlineFile::Target { path: path.clone(), bytes: bytes.clone() }),
            MetaFile::Head
            | MetaFile::Root { .. }
            | MetaFile::Manifest { .. }
            | MetaFile::Evidence { .. }
            | MetaFile::Api(_)
            | MetaFile::Push(_) => None,
        })
        .collect();
    inlines.sort_by_key(|inline| match inline {
        InlineFile::Role { name, .. } if *name == RoleName::channels() => 0,
        InlineFile::Role { .. } => 1,
        InlineFile::Target { .. } => 2,
    });
    inlines
}
