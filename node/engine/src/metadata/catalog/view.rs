//! A complete set of metadata, as the rest of the node reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::{EvidenceSummary, Head, InlineFile};
use updraft_protocol::members::AccessList;
use updraft_protocol::names::{Channel, Platform, Product, ReleaseId};
use updraft_protocol::patch::Patch;
use updraft_protocol::release::{ManifestRef, Release};
use updraft_protocol::rollout::{ChannelPolicy, Offer};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TargetInfo, TrustedMetadata};
use updraft_protocol::units::duration;

use super::sets::CHANNELS_PREFIX;
use crate::metadata::clock::ClockBounds;

/// A signed file that nodes fetch in pieces: the artifact of a release, or a patch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownloadTarget {
    /// The file's target path in the TUF metadata.
    pub path: String,
    pub sha256: Digest,
    pub length: u64,
    /// Reference to the manifest that lists the file's pieces.
    pub manifest: ManifestRef,
}

impl From<&Release> for DownloadTarget {
    fn from(release: &Release) -> Self {
        let sha256 = release.artifact;
        let length = release.length;
        Self { path: release.path.clone(), sha256, length, manifest: release.manifest }
    }
}

impl From<&Patch> for DownloadTarget {
    fn from(patch: &Patch) -> Self {
        Self { path: patch.path(), sha256: patch.sha256, length: patch.length, manifest: patch.manifest }
    }
}

/// A complete, consistent set of signed metadata, shared with readers without copying.
#[derive(Debug, Clone)]
pub struct CatalogView {
    pub trusted: TrustedMetadata,
    /// The access list for the next signature, if it differs from the signed one. Set only in a view that a seed signs.
    pub next_access: Option<Arc<AccessList>>,
    /// Every release, oldest version first within a product.
    pub releases: Vec<Arc<Release>>,
    /// Every listed patch that this version of Updraft can apply.
    pub patches: Vec<Arc<Patch>>,
    /// Every channel policy.
    pub channels: BTreeMap<(Product, Channel), Arc<ChannelPolicy>>,
    /// The exact signed bytes of each channel policy file, by target path.
    pub channel_files: BTreeMap<String, Arc<Vec<u8>>>,
    /// Signed targets that this node cannot use: each target path with the reason.
    pub refused: BTreeMap<String, String>,
    /// Proof that keys of the repository are compromised. The node does not act on metadata of the affected roles.
    pub contradictions: Vec<EvidenceSummary>,
    /// Paths of releases that changed after they were first seen. They are left out of `releases`.
    pub altered: BTreeSet<String>,
    /// The security floor of each product: the lowest version that may be installed. Each is the highest floor that was
    /// ever signed for the product.
    pub floors: BTreeMap<Product, Version>,
    /// Signing times against which the wall clock is checked.
    pub clock: ClockBounds,
    /// Expiry time of newer metadata from other nodes that this node ignored, because it had expired by the local
    /// clock; `None` if no metadata was ignored.
    pub ignored_expiry: Option<UtcTime>,
}

impl CatalogView {
    /// Builds the view of a complete metadata set. `files` are its channel policy files, by digest.
    pub fn new(trusted: &TrustedMetadata, files: &BTreeMap<Digest, Arc<Vec<u8>>>) -> Self {
        Self::from_targets(trusted, &trusted.all_targets(), files)
    }

    /// Builds the view of a complete metadata set like [`CatalogView::new`], from `targets` that the caller has already
    /// resolved.
    pub(super) fn from_targets(
        trusted: &TrustedMetadata,
        targets: &[(&str, &TargetInfo, RoleName)],
        files: &BTreeMap<Digest, Arc<Vec<u8>>>,
    ) -> Self {
        let mut view = Self {
            next_access: None,
            releases: Vec::new(),
            patches: Vec::new(),
            channels: BTreeMap::new(),
            channel_files: BTreeMap::new(),
            refused: BTreeMap::new(),
            contradictions: Vec::new(),
            altered: BTreeSet::new(),
            floors: trusted.role(&RoleName::targets()).map(|top| top.security_floor.clone()).unwrap_or_default(),
            clock: ClockBounds { remembered: None, head: trusted.timestamp().and_then(|current| current.signed_at) },
            ignored_expiry: None,
            trusted: trusted.clone(),
        };
        for (path, target, _) in targets {
            if path.starts_with("releases/") {
                match Release::from_target(path, target) {
                    Ok(release) => view.releases.push(Arc::new(release)),
                    Err(error) => _ = view.refused.insert((*path).to_owned(), error.to_string()),
                }
            } else if let Some(patch) = Patch::from_target(path, target) {
                view.patches.push(Arc::new(patch));
            } else if let Ok(key) = Channel::from_path(path) {
                let Some(bytes) = target.sha256().and_then(|sha256| files.get(&sha256)) else { continue };
                view.channel_files.insert((*path).to_owned(), bytes.clone());
                match ChannelPolicy::parse(bytes) {
                    Ok(policy) => _ = view.channels.insert(key, Arc::new(policy)),
                    Err(error) => _ = view.refused.insert((*path).to_owned(), error.to_string()),
                }
            }
        }
        view.releases.sort_by(|a, b| {
            (&a.id.product, &a.id.version, &a.id.platform).cmp(&(&b.id.product, &b.id.version, &b.id.platform))
        });
        view
    }

    /// The releases of a product, oldest version first.
    pub fn releases_of(&self, product: &Product) -> &[Arc<Release>] {
        let (_, rest) = self.releases.split_at(self.releases.partition_point(|release| release.id.product < *product));
        rest.split_at(rest.partition_point(|release| release.id.product == *product)).0
    }

    /// The channels of a product.
    pub(crate) fn channels_of(&self, product: &Product) -> impl Iterator<Item = (&Channel, &Arc<ChannelPolicy>)> {
        let of_product = self.channels.iter().filter(move |((other, _), _)| other == product);
        of_product.map(|((_, channel), policy)| (channel, policy))
    }

    /// The policy of a channel, if there is one.
    ///
    /// # Errors
    ///
    /// If this version of Updraft cannot read the policy. Returning `None` would be unsafe: a caller would treat the
    /// channel as new, and so end its pause and offer yanked releases again.
    pub(crate) fn policy(&self, product: &Product, channel: &Channel) -> Result<Option<&Arc<ChannelPolicy>>, String> {
        match self.refused.get_key_value(&channel.path(product)) {
            Some((path, reason)) => Err(format!("{path}: {reason}")),
            None => Ok(self.channels.get(&(product.clone(), channel.clone()))),
        }
    }

    /// The versions that a product lists, including those whose release was altered.
    pub(crate) fn listed_versions(&self, product: &Product) -> BTreeSet<Version> {
        let altered = self.altered.iter().filter_map(|path| ReleaseId::from_path(path).ok()).map(|(id, _)| id);
        let altered = altered.filter(|id| id.product == *product).map(|id| id.version);
        self.releases_of(product).iter().map(|release| release.id.version.clone()).chain(altered).collect()
    }

    /// Whether machines may need `release`: a channel has an active offer of it, and no newer good one for its platform.
    pub fn offers(&self, release: &Release) -> bool {
        let ReleaseId { product, version, platform } = &release.id;
        // Stages that the clock opens later only make fewer releases necessary.
        let signed_at = self.clock.head.unwrap_or(UtcTime::EPOCH);
        self.channels_of(product).any(|(channel, policy)| {
            let mut newer = policy.offers.iter().filter(|offer| offer.version > *version);
            let supersedes = |offer: &Offer| {
                let build = self.release(product, &offer.version, platform);
                policy.is_good(offer, signed_at) && build.is_some_and(|build| build.channels.contains(channel))
            };
            policy.offer(version).is_some_and(|offer| policy.is_active(offer)) && !newer.any(supersedes)
        })
    }

    /// The build of `version` of `product` that runs on `platform`. A build for exactly that platform is preferred over
    /// a build for `any`.
    pub fn release(&self, product: &Product, version: &semver::Version, platform: &Platform) -> Option<&Arc<Release>> {
        let releases = self.releases_of(product).iter().filter(|release| release.id.version == *version);
        let compatible = releases.filter(|release| release.id.platform.runs_on(platform));
        compatible.min_by_key(|release| release.id.platform.rank_on(platform))
    }

    /// The releases that have this artifact. A digest names bytes, not a release: any publisher can list the same file
    /// under another version or platform. So nothing is installed or verified by one of these.
    pub fn releases_with(&self, artifact: Digest) -> impl DoubleEndedIterator<Item = &Arc<Release>> {
        self.releases.iter().filter(move |release| release.artifact == artifact)
    }

    /// Whether any release has this artifact.
    pub fn lists_artifact(&self, artifact: &Digest) -> bool {
        self.releases_with(*artifact).next().is_some()
    }

    /// The newest release with this artifact that a patch to or from `other` can mean: one of the same product, and of
    /// the same platform if there is one.
    pub fn patch_partner(&self, artifact: &Digest, other: &ReleaseId) -> Option<&Arc<Release>> {
        let builds = self.releases_of(&other.product).iter().filter(|build| build.artifact == *artifact);
        builds.max_by_key(|build| (build.id.platform == other.platform, build.id.version < other.version))
    }

    /// The products that the artifact or patch with the digest `file` belongs to. Several products may share one file.
    pub fn products_of(&self, file: &Digest) -> impl Iterator<Item = &Product> {
        let releases = self.releases.iter().filter(move |release| release.artifact == *file);
        let patches = self.patches.iter().filter(move |patch| patch.sha256 == *file);
        releases.map(|release| &release.id.product).chain(patches.map(|patch| &patch.product))
    }

    /// The products and channels of the releases that the artifact or patch with the digest `file` produces.
    pub fn owners_of(&self, file: &Digest) -> impl Iterator<Item = (&Product, Option<&Channel>)> {
        let patched = self.patches.iter().filter(move |patch| patch.sha256 == *file);
        let patched = patched
            .flat_map(|patch| self.releases_of(&patch.product).iter().filter(|release| release.artifact == patch.to));
        let releases = self.releases.iter().filter(move |release| release.artifact == *file).chain(patched);
        releases.flat_map(|release| release.channels.iter().map(|channel| (&release.id.product, Some(channel))))
    }

    /// The artifact or patch with this digest.
    pub fn download(&self, sha256: &Digest) -> Option<DownloadTarget> {
        self.downloads().find(|download| download.sha256 == *sha256)
    }

    /// Every artifact and every patch.
    pub fn downloads(&self) -> impl Iterator<Item = DownloadTarget> {
        let releases = self.releases.iter().map(|release| DownloadTarget::from(&**release));
        releases.chain(self.patches.iter().map(|patch| DownloadTarget::from(&**patch)))
    }

    /// Every product that any release or channel names.
    pub fn products(&self) -> BTreeSet<&Product> {
        let released = self.releases.iter().map(|release| &release.id.product);
        released.chain(self.channels.keys().map(|(product, _)| product)).collect()
    }

    /// Whether any release or channel names a product.
    pub fn has_product(&self, product: &Product) -> bool {
        !self.releases_of(product).is_empty() || self.channels_of(product).next().is_some()
    }

    /// Whether every channel policy file could be read. A file that a later version of Updraft wrote may be unreadable.
    pub(crate) fn has_all_channels(&self) -> bool {
        !self.refused.keys().any(|path| path.starts_with(CHANNELS_PREFIX))
    }

    /// A message that says how long ago the newest metadata of other nodes expired; `None` unless such metadata was
    /// ignored as expired.
    pub(crate) fn expiry_note(&self, now: UtcTime) -> Option<String> {
        let age_s = u64::try_from(now.seconds_since(self.ignored_expiry?)).unwrap_or_default();
        let age = duration(age_s.saturating_mul(1_000));
        Some(format!("the newest metadata of peers and web seeds expired {age} ago"))
    }

    /// Version of the TUF timestamp; 0 if there is no timestamp.
    pub fn timestamp_version(&self) -> u64 {
        self.trusted.timestamp().map_or(0, |timestamp| timestamp.version)
    }
}

/// Encodes the head of a metadata set; `None` if the set is incomplete. Channel policies are inlined first, then as
/// much else as fits, so that most nodes learn of a new release from one message.
pub(super) fn encode_head(view: &CatalogView) -> Option<Vec<u8>> {
    if !view.trusted.missing_roles().is_empty() {
        return None;
    }
    let mut inlines: Vec<InlineFile> = Vec::new();
    let mut names: Vec<RoleName> = view.trusted.loaded_roles().cloned().collect();
    let top = RoleName::targets();
    names.sort_by_key(|name| (*name != RoleName::channels(), *name == top));
    for name in names {
        if let Some(role) = view.trusted.role(&name) {
            let version = role.version;
            let bytes = role.bytes().to_vec();
            let is_policy = name == RoleName::channels();
            inlines.push(InlineFile::Role { name, version, bytes });
            if is_policy {
                for (path, bytes) in &view.channel_files {
                    inlines.push(InlineFile::Target { path: path.clone(), bytes: bytes.to_vec() });
                }
            }
        }
    }
    Head::from_trusted(&view.trusted, inlines).map(|head| head.encode())
}
