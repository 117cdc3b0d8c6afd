//! A signed repository in memory, and whatever else the holders of its keys can sign, wise or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::{KeySource, KeySourceError, releases_delegation};
use updraft_protocol::digest::Digest;
use updraft_protocol::head::Head;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::key::SigningKey;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::{Channel, Platform, Product, ReleaseId};
use updraft_protocol::patch::Patch;
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release, ReleaseContent, ReleaseNotes};
use updraft_protocol::rollout::{ChannelPolicy, Offer, RolloutSchedule};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{
    DelegatedRole, ExpiryCheck, FileMeta, RoleName, RoleSigners, Root, Snapshot, TargetInfo, Targets, Timestamp,
    TopRole, TrustedMetadata, repository_id, sign_role,
};

use crate::disk::StoredFiles;
use crate::product;

pub mod members;

/// Keys made from the names of their roles: the same in every run.
#[derive(Debug, Clone, Default)]
pub struct TestKeys {
    /// Number of rotations of each key.
    replaced: BTreeMap<RoleName, u32>,
}

impl TestKeys {
    pub fn key(&self, role: &RoleName) -> SigningKey {
        Self::generation(role, self.replaced.get(role).copied().unwrap_or_default())
    }

    fn generation(role: &RoleName, generation: u32) -> SigningKey {
        SigningKey::from_seed(*Digest::of(format!("{generation}{role}").as_bytes()).as_bytes())
    }

    /// All keys that a role has had, the current one last.
    pub(crate) fn all(&self, role: &RoleName) -> Vec<SigningKey> {
        (0..=self.replaced.get(role).copied().unwrap_or_default())
            .map(|number| Self::generation(role, number))
            .collect()
    }

    /// Replaces the key of a role, and returns the new one.
    pub(crate) fn replace(&mut self, role: &RoleName) -> SigningKey {
        *self.replaced.entry(role.clone()).or_default() += 1;
        self.key(role)
    }
}

impl KeySource for TestKeys {
    fn signers(&self, role: &RoleName, _authorised: &RoleSigners) -> Result<Vec<SharedSigner>, KeySourceError> {
        Ok(vec![Arc::new(self.key(role))])
    }
}

/// A signed set as a seed has it.
#[derive(Debug, Clone)]
pub struct SignedRoles {
    pub head: Vec<u8>,
    /// Roots, the newest roles, and the policies of channels.
    pub files: Vec<(MetaFile, Vec<u8>)>,
    /// The set, verified.
    pub trusted: TrustedMetadata,
}

/// A repository with everything it ever signed.
#[derive(Debug, Clone)]
pub struct TestRepository {
    pub id: Digest,
    /// The newest root.
    pub root: Vec<u8>,
    /// The newest set.
    pub signed: SignedRoles,
    /// Every file that was ever signed, but for timestamps and snapshots.
    pub files: BTreeMap<MetaFile, Vec<u8>>,
    /// The format that the next releases of [`Self::publish`] declare.
    pub format: ArtifactFormat,
    roles: BTreeMap<RoleName, Targets>,
    pub(crate) keys: TestKeys,
    /// The version of the timestamp and the snapshot.
    version: u64,
}

/// A release for every platform, on `stable`.
///
/// # Panics
/// On invalid names.
pub fn release_of(
    product: &str,
    version: &str,
    file_name: &str,
    format: ArtifactFormat,
    manifest: &Manifest,
    content: ReleaseContent,
) -> Release {
    let id = ReleaseId {
        product: product.parse().expect("a name"),
        version: version.parse().expect("a version"),
        platform: Platform::any(),
    };
    let file_name = file_name.parse().expect("a file name");
    let encoded = manifest.encode();
    Release {
        path: id.path(&file_name),
        file_name,
        artifact: *manifest.artifact(),
        length: manifest.length(),
        format,
        content,
        manifest: ManifestRef { sha256: Digest::of(&encoded), length: encoded.len() as u64 },
        channels: BTreeSet::from([Channel::stable()]),
        min_from: None,
        notes: ReleaseNotes::None,
        critical: false,
        irreversible_since: None,
        has_steps: false,
        attributes: BTreeMap::new(),
        id,
    }
}

/// A release of one file, and its manifest.
///
/// # Panics
/// On invalid names, and without bytes.
pub fn release(product: &str, version: &str, bytes: &[u8]) -> (Release, Arc<Manifest>) {
    let manifest = manifest_of(bytes);
    let content =
        ReleaseContent { sha256: *manifest.artifact(), length: manifest.length(), entries: 1, files_sha256: None };
    let name = format!("{product}-{version}.bin");
    (release_of(product, version, &name, ArtifactFormat::File, &manifest, content), manifest)
}

/// The description of the patch with this `manifest`: a tree's if there is a `level`.
pub(crate) fn patch_of(from: Digest, to: Digest, manifest: &Manifest, level: Option<u8>) -> Patch {
    let encoded = manifest.encode();
    Patch {
        product: product(),
        from,
        to,
        sha256: *manifest.artifact(),
        length: manifest.length(),
        manifest: ManifestRef { sha256: Digest::of(&encoded), length: encoded.len() as u64 },
        level,
        temporary_bytes: None,
    }
}

/// A channel that has always offered `version` to all machines, and nothing else.
pub fn offering(version: semver::Version) -> ChannelPolicy {
    ChannelPolicy { offers: vec![Offer::to_all(version, UtcTime::EPOCH)], ..ChannelPolicy::default() }
}

/// A channel that offers `version` in these stages, which begin at `start` and advance by the clock.
pub fn offering_in_stages(version: semver::Version, stages: &str, start: UtcTime) -> ChannelPolicy {
    let stages = stages.parse::<RolloutSchedule>().expect("a schedule").resolve(start).expect("in order");
    ChannelPolicy { offers: vec![Offer::new(version, stages, start)], ..ChannelPolicy::default() }
}

pub(crate) fn manifest_of(bytes: &[u8]) -> Arc<Manifest> {
    let mut builder = ManifestBuilder::new();
    builder.update(bytes);
    Arc::new(builder.finish().expect("not empty"))
}

fn role_file(name: &RoleName, version: u64) -> MetaFile {
    MetaFile::Role { name: name.as_str().to_owned(), version }
}

impl TestRepository {
    /// A repository with the product `app` and no releases.
    ///
    /// # Panics
    /// If signing in memory fails, which would be a bug.
    pub fn new(now: UtcTime) -> Self {
        let keys = TestKeys::default();
        let root = TopRole::ALL.into_iter().fold(Root::new(1, now.plus_days(365)), |root, top| {
            root.with_role(top, 1, &[keys.key(&top.name()).public()])
        });
        let root = sign_role(&root, &[&keys.key(&RoleName::root())]);
        let trusted = TrustedMetadata::from_trusted_root(&root).expect("just signed");
        let mut repository = Self {
            id: repository_id(&root).expect("just signed"),
            signed: SignedRoles { head: Vec::new(), files: Vec::new(), trusted },
            files: BTreeMap::from([(MetaFile::Root { version: 1 }, root.clone())]),
            root,
            format: ArtifactFormat::File,
            roles: BTreeMap::new(),
            keys,
            version: 0,
        };
        repository.delegate(DelegatedRole::new(RoleName::channels(), &["channels/*/*"]).terminating(), now);
        repository.delegate_members(now);
        repository.add_product(&product(), now);
        repository.sign(now);
        repository
    }

    fn delegate(&mut self, role: DelegatedRole, now: UtcTime) {
        let name = role.name.clone();
        let key = self.keys.key(&role.name).public();
        self.change(&RoleName::targets(), now, |targets| {
            let delegations = targets.delegations.take().unwrap_or_default();
            targets.delegations = Some(delegations.with_role(role, 1, &[key]));
        });
        self.change(&name, now, |_| {});
    }

    /// Adds a product without releases.
    pub fn add_product(&mut self, product: &Product, now: UtcTime) {
        self.delegate(releases_delegation(product), now);
    }

    /// Changes a role and signs it again.
    pub fn change(&mut self, name: &RoleName, now: UtcTime, change: impl FnOnce(&mut Targets)) {
        let role = self.roles.entry(name.clone()).or_insert_with(|| Targets::new(0, now));
        change(role);
        role.version += 1;
        role.expires = now.plus_days(365);
        self.files.insert(role_file(name, role.version), sign_role(role, &[&self.keys.key(name)]));
    }

    /// Lists a release.
    pub fn add(&mut self, release: &Release, now: UtcTime) {
        self.change(&RoleName::releases(&release.id.product), now, |role| {
            role.targets.insert(release.path.clone(), release.to_target());
        });
    }

    /// Sets the policy of `stable`.
    pub fn set_channel(&mut self, policy: &ChannelPolicy, now: UtcTime) {
        self.put_channel(&product(), &Channel::stable(), policy.encode(), now);
    }

    /// Signs the file of a channel.
    pub fn put_channel(&mut self, product: &Product, channel: &Channel, bytes: Vec<u8>, now: UtcTime) {
        let path = channel.path(product);
        let target = TargetInfo::of(&bytes);
        self.files.insert(MetaFile::Target { path: path.clone(), sha256: Digest::of(&bytes) }, bytes);
        self.change(&RoleName::channels(), now, |role| _ = role.targets.insert(path, target));
    }

    /// Publishes `bytes` as `version` on `stable`.
    ///
    /// # Panics
    /// If `version` is invalid.
    pub fn publish(&mut self, version: &str, bytes: &[u8], now: UtcTime) -> Arc<Manifest> {
        let (release, manifest) = release("app", version, bytes);
        let release = Release { format: self.format, ..release };
        self.add(&release, now);
        self.set_channel(&offering(release.id.version), now);
        self.sign(now);
        self.files.insert(MetaFile::Manifest { sha256: release.manifest.sha256 }, manifest.encode());
        manifest
    }

    /// Signs `bytes` as the patch from one published artifact to another: a tree's if there is a `level`.
    pub fn add_patch(
        &mut self,
        (from, to): (&Manifest, &Manifest),
        bytes: &[u8],
        level: Option<u8>,
        now: UtcTime,
    ) -> Arc<Manifest> {
        let manifest = manifest_of(bytes);
        let patch = patch_of(*from.artifact(), *to.artifact(), &manifest, level);
        self.change(&RoleName::releases(&product()), now, |role| {
            role.targets.insert(patch.path(), patch.to_target());
        });
        self.sign(now);
        self.files.insert(MetaFile::Manifest { sha256: patch.manifest.sha256 }, manifest.encode());
        manifest
    }

    /// Replaces the key of a role by a new root. The next set is signed with the new one.
    ///
    /// # Panics
    /// If the new root does not verify, which would be a bug.
    pub fn rotate(&mut self, top: TopRole, now: UtcTime) {
        let name = top.name();
        let signer = self.keys.key(&RoleName::root());
        *self.keys.replaced.entry(name.clone()).or_default() += 1;
        let key = self.keys.key(&name).public();
        self.next_root(&signer, now, |root| root.with_role(top, 1, &[key]));
        if self.roles.contains_key(&name) {
            self.change(&name, now, |_| {});
        }
    }

    fn next_root(&mut self, signer: &SigningKey, now: UtcTime, change: impl FnOnce(Root) -> Root) {
        let mut root = Root::clone(self.signed.trusted.root());
        root.version += 1;
        root.expires = now.plus_days(365);
        let root = change(root);
        self.root = sign_role(&root, &[signer]);
        self.signed.trusted.update_root(&self.root).expect("signed by the root key");
        self.files.insert(MetaFile::Root { version: root.version }, self.root.clone());
    }

    /// Signs everything again, as key holders do before it expires.
    pub fn renew(&mut self, now: UtcTime) {
        self.next_root(&self.keys.key(&RoleName::root()), now, |root| root);
        for name in self.roles.keys().cloned().collect::<Vec<_>>() {
            self.change(&name, now, |_| {});
        }
        self.sign(now);
    }

    /// Signs everything as one set.
    pub fn sign(&mut self, now: UtcTime) -> SignedRoles {
        self.sign_as_of(now, now)
    }

    /// Like [`Self::sign`], but the set claims to be signed at `signed_at`.
    ///
    /// # Panics
    /// If the set does not verify, which would be a bug of the test.
    pub fn sign_as_of(&mut self, now: UtcTime, signed_at: UtcTime) -> SignedRoles {
        self.version += 1;
        let expires = now.plus_days(14);
        let newest = |(name, role): (&RoleName, &Targets)| {
            let file = role_file(name, role.version);
            let bytes = self.files[&file].clone();
            (file, bytes)
        };
        let mut files: Vec<(MetaFile, Vec<u8>)> = self.roles.iter().map(newest).collect();
        let snapshot = self
            .roles
            .iter()
            .zip(&files)
            .fold(Snapshot::new(self.version, expires), |snapshot, ((name, role), (_, bytes))| {
                snapshot.with_role(name, FileMeta::of(role.version, bytes))
            });
        let snapshot = sign_role(&snapshot, &[&self.keys.key(&RoleName::snapshot())]);
        let mut timestamp = Timestamp::new(self.version, expires, FileMeta::of(self.version, &snapshot));
        let mut trusted = self.signed.trusted.clone();
        if let Some(before) = trusted.timestamp() {
            timestamp = timestamp.following(before);
        }
        timestamp.signed_at = Some(signed_at);
        let timestamp = sign_role(&timestamp, &[&self.keys.key(&RoleName::timestamp())]);
        let _new = trusted.update_timestamp(&timestamp, ExpiryCheck::Deferred).expect("a newer timestamp");
        let _new = trusted.update_snapshot(&snapshot, ExpiryCheck::Deferred).expect("its snapshot");
        while let Some(request) = trusted.missing_roles().into_iter().next() {
            let bytes = &self.files[&role_file(&request.role, request.version)];
            let _new = trusted.update_targets(&request.role, bytes, ExpiryCheck::Deferred).expect("just signed");
        }
        let policies = &self.roles[&RoleName::channels()].targets;
        files.extend(self.files.iter().filter_map(|(file, bytes)| match file {
            MetaFile::Target { path, sha256 } if policies.get(path)?.sha256()? == *sha256 => {
                Some((file.clone(), bytes.clone()))
            }
            MetaFile::Root { .. } => Some((file.clone(), bytes.clone())),
            _ => None,
        }));
        let head = Head::from_trusted(&trusted, Vec::new()).expect("a head fits").encode();
        self.signed = SignedRoles { head, files, trusted };
        self.signed.clone()
    }

    /// The files on the disk of a node that has the whole repository.
    pub fn disk(&self) -> StoredFiles {
        let name = |file: &MetaFile| match file {
            MetaFile::Root { version } => Some(format!("{version}.root.json")),
            MetaFile::Role { name, version } => Some(format!("{version}.{name}.json")),
            _ => None,
        };
        let mut metadata: BTreeMap<String, Vec<u8>> =
            self.files.iter().filter_map(|(file, bytes)| Some((name(file)?, bytes.clone()))).collect();
        let trusted = &self.signed.trusted;
        if let (Some(timestamp), Some(snapshot)) = (trusted.timestamp(), trusted.snapshot()) {
            metadata.insert("timestamp.json".to_owned(), timestamp.bytes().to_vec());
            metadata.insert(format!("{}.snapshot.json", snapshot.version), snapshot.bytes().to_vec());
        }
        StoredFiles { metadata, targets: self.files.values().map(|bytes| (Digest::of(bytes), bytes.clone())).collect() }
    }

    /// The newest set as a catalog.
    pub fn view(&self) -> CatalogView {
        let files = self.files.values().map(|bytes| (Digest::of(bytes), Arc::new(bytes.clone()))).collect();
        CatalogView::new(&self.signed.trusted, &files)
    }
}
