//! Whether a pushed role may be published.
//!
//! A publisher may add releases and patches to them, and remove old ones that no channel needs. It cannot change a release. The
//! publisher checks the same rules before it pushes, so that both sides refuse for the same reasons.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_PATCHES, MAX_TARGETS_BYTES};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::{Channel, Platform, Product, ReleaseId, explain_order};
use updraft_protocol::patch::Patch;
use updraft_protocol::push::PushRequest;
use updraft_protocol::release::{ArtifactFormat, Release, is_same_release};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TargetInfo, Targets, TufError, Verified};

use super::policy::approval;
use super::retire;
use crate::metadata::catalog::{CatalogView, DownloadTarget};

/// Bytes by which a role may grow with one release. Bounds what an unauthenticated peer can make a seed parse.
const MAX_GROWTH_BYTES: u64 = 64 * 1024;

/// The reason why a pushed role is not published.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// No delegation exists for the pushed role: the product is unknown, or was not yet delegated to the publisher.
    #[error(
        "nothing is delegated to {0}: the product must be added first, where the targets key is (updraft targets draft --add-product)"
    )]
    NotDelegated(RoleName),
    #[error("{role} is at version {current}; {pushed} was pushed, and {next} comes next", next = .current + 1)]
    NotNext {
        role: RoleName,
        /// The published version of the role; 0 if the role was never published.
        current: u64,
        pushed: u64,
    },
    /// A release of that version exists for the same platform.
    #[error("{wanted} cannot be published: {existing} exists for the same platform, and releases are immutable")]
    Exists { wanted: Version, existing: Version },
    /// Machines of the platform already get another build of that version.
    #[error(
        "{version} exists for every platform (`any`), and a build for {platform} would replace it there; choose a higher version"
    )]
    Shadows { version: Version, platform: Platform },
    /// Machines of the platform would get the build for `any` in place of the retired one.
    #[error("{0} would be removed, and the build for `any` would replace it; retire all builds of the version")]
    Uncovers(String),
    #[error("channel '{channel}' is at {current}; {wanted} would move it back{}", explain_order(wanted, current))]
    MovesBack { channel: Channel, current: Version, wanted: Version },
    /// The push gives a listed file another length, manifest or content.
    #[error("{path} is the same file as {listed}, but describes it differently; retire that release, or change a file")]
    Conflicts { path: String, listed: String },
    /// The file is not the one that the push describes.
    #[error("the file that came is not the one that was pushed")]
    OtherFile,
    /// The role fails TUF verification, or is not current.
    #[error(transparent)]
    Signed(#[from] TufError),
    /// The role adds, changes or removes something that a publisher may not.
    #[error("{0}")]
    Contents(String),
}

impl From<String> for RuleError {
    fn from(text: String) -> Self {
        Self::Contents(text)
    }
}

impl RuleError {
    /// Whether this error proves that the sender misbehaves: the pushed file differs from the request, is wrongly
    /// signed, is malformed or is too large.
    pub(crate) fn is_fault(&self) -> bool {
        matches!(
            self,
            Self::OtherFile
                | Self::Signed(TufError::Signatures { .. } | TufError::Malformed { .. } | TufError::TooLarge { .. })
        )
    }
}

/// A pushed role that may be published.
#[derive(Debug, Clone)]
pub struct ValidatedPush {
    /// The role, verified under its delegation.
    pub file: Verified<Targets>,
    /// The release that is new in the role.
    pub release: Option<Arc<Release>>,
    /// Patches to and from that release.
    pub patches: Vec<Arc<Patch>>,
    /// Target paths of the releases that the push retires.
    pub retired: Vec<String>,
}

/// The listed release with the same product, version and platform as `id`, if any. Build metadata counts only as a
/// revision.
pub fn existing<'a>(view: &'a CatalogView, id: &ReleaseId) -> Option<&'a Arc<Release>> {
    let mut builds = view.releases_of(&id.product).iter().filter(|other| other.id.platform == id.platform);
    builds.find(|other| is_same_release(&other.id.version, &id.version))
}

/// The newest irreversible release up to a new one. Each release inherits it, so that it also protects a machine that
/// skips the irreversible release, even after that was retired. A release that is yanked on these channels passes on
/// nothing of its own: its successor may have dropped the migration.
pub fn irreversible_since(view: &CatalogView, new: &Release) -> Option<Version> {
    let product = &new.id.product;
    let is_yanked = |version: &Version| {
        let policies = new.channels.iter().filter_map(|channel| view.channels.get(&(product.clone(), channel.clone())));
        policies.into_iter().any(|policy| policy.yanked.contains(version))
    };
    let earlier =
        view.releases_of(product).iter().filter(|old| old.id.version <= new.id.version && !is_yanked(&old.id.version));
    earlier.map(AsRef::as_ref).chain([new]).filter_map(|release| release.irreversible_since.clone()).max()
}

/// Checks that a new release may be published on `channel`.
///
/// # Errors
///
/// [`RuleError`] if the version exists, is below the security floor, was yanked on the channel, would move the channel
/// back, or conflicts with an earlier build; or if the channel's policy cannot be read.
pub fn check_version(view: &CatalogView, id: &ReleaseId, channel: &Channel) -> Result<(), RuleError> {
    let wanted = id.version.clone();
    if let Some(existing) = existing(view, id) {
        return Err(RuleError::Exists { wanted, existing: existing.id.version.clone() });
    }
    if let Some(portable) = existing(view, &ReleaseId { platform: Platform::any(), ..id.clone() }) {
        return Err(RuleError::Shadows { version: portable.id.version.clone(), platform: id.platform.clone() });
    }
    if let Some(floor) = view.floors.get(&id.product).filter(|floor| wanted < **floor) {
        let text = format!("{wanted} is below the security floor {floor}, so no machine would install it");
        return Err(text.into());
    }
    // The first build of a version moves the channel. One that comes later must not take all machines to a version that an
    // operator has left, or has not promoted yet.
    let is_earlier_build =
        |other: &&Arc<Release>| is_same_release(&other.id.version, &wanted) && other.channels.contains(channel);
    if let Some(earlier) = view.releases_of(&id.product).iter().find(is_earlier_build) {
        let ReleaseId { version, platform, .. } = &earlier.id;
        if *version != wanted {
            return Err(format!(
                "{version} exists for {platform}, and a channel offers one version to all platforms; publish this build as {version}, too"
            )
            .into());
        }
        check_offered(view, id, channel)?;
    }
    match current_unless_yanked(view, id, channel)? {
        Some(current) if current > wanted => Err(RuleError::MovesBack { channel: channel.clone(), current, wanted }),
        _ => Ok(()),
    }
}

/// Checks that `channel` offers the already published release `id` or a later version, or awaits its approval, so
/// that publishing the release again is allowed.
///
/// # Errors
///
/// [`RuleError`] if the channel offers neither this version nor a later one, has yanked it, or has a policy that cannot
/// be read.
pub fn check_offered(view: &CatalogView, id: &ReleaseId, channel: &Channel) -> Result<(), RuleError> {
    let ReleaseId { product, version, .. } = id;
    match current_unless_yanked(view, id, channel)? {
        Some(current) if current >= *version => Ok(()),
        _ if view.policy(product, channel)?.is_some_and(|policy| policy.awaits_approval(version)) => Ok(()),
        _ => Err(format!(
            "{version} was published before, and channel '{channel}' does not offer it; to change that, run this at the seed: `updraft channel promote {product} {version} --to {channel}`"
        )
        .into()),
    }
}

/// The version that `channel` points to, if any. Fails if the version of `id` was yanked on that channel: a build that
/// comes late must not undo `updraft channel rollback`.
fn current_unless_yanked(view: &CatalogView, id: &ReleaseId, channel: &Channel) -> Result<Option<Version>, RuleError> {
    let Some(policy) = view.policy(&id.product, channel)? else { return Ok(None) };
    if policy.yanked.contains(&id.version) {
        return Err(format!("{} was yanked on channel '{channel}'; publish a higher version", id.version).into());
    }
    Ok(policy.newest_version().cloned())
}

/// The version of `role` in the current snapshot; 0 for none.
pub fn current_version(view: &CatalogView, role: &RoleName) -> u64 {
    let listed = view.trusted.snapshot().and_then(|snapshot| snapshot.role(role));
    listed.map_or(0, |listed| listed.version)
}

/// The product whose releases `role` signs; `None` if `role` is not a releases role.
pub fn product_of(role: &RoleName) -> Option<Product> {
    role.as_str().strip_prefix("releases-")?.parse().ok()
}

/// Checks a push request against the trusted metadata, before the pushed role metadata has arrived.
///
/// # Errors
///
/// [`RuleError`] if the role is not a delegated releases role, is incomplete here, skips a version or grows too much;
/// or if the release does not belong to the role or fails [`check_version`].
pub fn check(push: &PushRequest, view: &CatalogView) -> Result<(), RuleError> {
    let role = &push.role;
    let product =
        product_of(role).ok_or_else(|| format!("only roles of releases are taken from elsewhere; {role} is none"))?;
    let targets = view.trusted.role(&RoleName::targets());
    let delegated = targets
        .and_then(|targets| targets.delegations.as_ref()?.role(role))
        .ok_or_else(|| RuleError::NotDelegated(role.clone()))?;
    let current = current_version(view, role);
    if push.version != current.saturating_add(1) {
        return Err(RuleError::NotNext { role: role.clone(), current, pushed: push.version });
    }
    let held = view.trusted.role(role);
    if held.is_none() && current > 0 {
        return Err(RuleError::from(format!(
            "{role} is not complete at this node, so nothing can be added to it; look at `updraft status` there"
        )));
    }
    let length = held.map_or(0, |held| held.bytes().len() as u64);
    let limit = length.saturating_add(MAX_GROWTH_BYTES).min(MAX_TARGETS_BYTES);
    if push.length > limit {
        let found = push.length;
        return Err(format!("{role} would have {found} bytes; with one more release it may have {limit}").into());
    }
    let Some(release) = &push.release else { return Ok(()) };
    let path = &release.path;
    let (id, _) = ReleaseId::from_path(path).map_err(|error| format!("{path}: {error}"))?;
    if id.product != product {
        return Err(format!("{path} is not a release of {product}").into());
    }
    if !delegated.covers(path) {
        return Err(format!("{role} may not sign {path}").into());
    }
    check_version(view, &id, &release.channel)
}

/// Validates the file of a push against the trusted metadata.
///
/// # Errors
///
/// [`RuleError`] if [`check`] fails, the file does not match the push or fails TUF verification, or it makes a change
/// that a publisher may not make.
pub fn validate(push: &PushRequest, data: &[u8], view: &CatalogView, now: UtcTime) -> Result<ValidatedPush, RuleError> {
    check(push, view)?;
    if data.len() as u64 != push.length || Digest::of(data) != push.sha256 {
        return Err(RuleError::OtherFile);
    }
    let file = view.trusted.read_next(&push.role, data, now)?;
    let held = view.trusted.role(&push.role);
    if file.delegations != held.and_then(|held| held.delegations.clone()) {
        return Err(format!("the delegations of {} would change", push.role).into());
    }
    let mut retired = Vec::new();
    for (path, target) in held.iter().flat_map(|held| &held.targets) {
        match file.targets.get(path) {
            Some(same) if same == target => {}
            Some(_) => return Err(format!("{path} exists and would be changed; releases are immutable").into()),
            // Patches may leave the list at any time.
            None => retired.extend(ReleaseId::from_path(path).is_ok().then(|| path.clone())),
        }
    }
    check_not_uncovered(&retired, &file)?;
    let pushed = push.release.as_ref().map(|release| &release.path);
    let artifact = pushed.and_then(|path| file.targets.get(path)?.sha256());
    let is_new = |(path, _): &(&String, &TargetInfo)| held.is_none_or(|held| !held.targets.contains_key(*path));
    let mut patches: Vec<Arc<Patch>> = Vec::new();
    for (path, target) in file.targets.iter().filter(is_new).filter(|(path, _)| Some(*path) != pushed) {
        // Patches come with a new release: to it, and one back to a listed release, whose signed digest judges the result.
        let is_reverse = |patch: &Patch| {
            Some(patch.from) == artifact && view.products_of(&patch.to).any(|product| *product == patch.product)
        };
        let leading_there = patches.iter().filter(|patch| Some(patch.to) == artifact).count();
        let belongs = |patch: &Patch| {
            if Some(patch.to) == artifact {
                leading_there < MAX_PATCHES
            } else {
                is_reverse(patch) && patches.len() == leading_there
            }
        };
        match Patch::from_target(path, target).filter(belongs) {
            Some(patch) => patches.push(Arc::new(patch)),
            None => {
                return Err(RuleError::from(format!(
                    "{path} is new in the file and not what was pushed; push one release at a time"
                )));
            }
        }
    }
    let Some(announced) = &push.release else {
        if retired.is_empty() && held.is_some_and(|held| file.expires < held.expires) {
            return Err(format!("{} would expire sooner than it does now", push.role).into());
        }
        check_retired(&retired, &push.role, view, None)?;
        return Ok(ValidatedPush { file, release: None, patches, retired });
    };
    let path = &announced.path;
    let target = file.targets.get(path).ok_or_else(|| format!("{path} was pushed and is not in the file"))?;
    let release = Release::from_target(path, target).map_err(|error| format!("{path}: {error}"))?;
    if release.length == 0 {
        return Err(format!("{path} is empty, so nobody could download it").into());
    }
    if !release.channels.contains(&announced.channel) {
        let permitted: Vec<&str> = release.channels.iter().map(Channel::as_str).collect();
        let channel = &announced.channel;
        let permitted = permitted.join(", ");
        return Err(format!("the release is not signed for channel '{channel}', only for: {permitted}").into());
    }
    check_descriptions(&release, &patches, view)?;
    approval::check_build(view, &release)?;
    check_retired(&retired, &push.role, view, Some((&release, &announced.channel)))?;
    Ok(ValidatedPush { file, release: Some(Arc::new(release)), patches, retired })
}

/// Checks that a push describes a listed file as the list does. Nodes store a file once, by its digest, and those of
/// 0.2.0 verify a patched tree against any release with that digest.
fn check_descriptions(release: &Release, patches: &[Arc<Patch>], view: &CatalogView) -> Result<(), RuleError> {
    let conflict = |path: &str, listed: &str| RuleError::Conflicts { path: path.to_owned(), listed: listed.to_owned() };
    for new in patches.iter().map(|patch| DownloadTarget::from(&**patch)).chain([release.into()]) {
        let mut same_file = view.downloads().filter(|listed| listed.sha256 == new.sha256);
        if let Some(listed) = same_file.find(|listed| listed.length != new.length || listed.manifest != new.manifest) {
            return Err(conflict(&new.path, &listed.path));
        }
    }
    // A single file is its own content, even if it is also the archive of another release.
    let content = &release.content;
    if release.format == ArtifactFormat::File && content.sha256 == release.artifact && content.files_sha256.is_none() {
        return Ok(());
    }
    match view.releases_with(release.artifact).find(|listed| listed.content != *content) {
        Some(listed) => Err(conflict(&release.path, &listed.path)),
        None => Ok(()),
    }
}

/// Checks that a push stays within the products that the publisher's ticket permits. A release of another product is
/// refused, because its files would never arrive. A file that belongs only to other products is refused too: otherwise
/// a publisher could add it to its own product by hash, and then download it from this seed.
pub(crate) fn check_files(
    validated: &ValidatedPush,
    claims: &TicketClaims,
    view: &CatalogView,
) -> Result<(), RuleError> {
    let Some(release) = &validated.release else { return Ok(()) };
    if !claims.covers(&release.id.product) {
        return Err(format!("the ticket of this machine does not permit {}", release.id.product).into());
    }
    for file in validated.patches.iter().map(|patch| &patch.sha256).chain([&release.artifact]) {
        let products: Vec<&Product> = view.products_of(file).collect();
        if let Some(other) = products.first()
            && !products.iter().any(|product| claims.covers(product))
        {
            return Err(format!("{other} has this file, and the ticket of this machine does not permit {other}").into());
        }
    }
    Ok(())
}

/// Checks that the build for `any` does not take the place of a `retired` build of its version in the `next` role.
fn check_not_uncovered(retired: &[String], next: &Targets) -> Result<(), RuleError> {
    let id_of = |path: &String| ReleaseId::from_path(path).ok().map(|(id, _)| id);
    let portable = next.targets.keys().filter_map(id_of).filter(|id| id.platform == Platform::any());
    let portable: BTreeSet<Version> = portable.map(|id| id.version).collect();
    let is_uncovered = |path: &&String| id_of(path).is_some_and(|id| portable.contains(&id.version));
    retired.iter().find(is_uncovered).map_or(Ok(()), |path| Err(RuleError::Uncovers(path.clone())))
}

/// Checks that no node still needs any of the `retired` releases, which the push removes from the list.
fn check_retired(
    retired: &[String],
    role: &RoleName,
    view: &CatalogView,
    new: Option<(&Release, &Channel)>,
) -> Result<(), RuleError> {
    let Some(product) = product_of(role) else { return Ok(()) };
    if retired.is_empty() {
        return Ok(());
    }
    let needed = retire::needed(view, &product, new);
    let must_stay = |path: &&String| ReleaseId::from_path(path).is_ok_and(|(id, _)| needed.contains(&id.version));
    match retired.iter().find(must_stay) {
        Some(path) => Err(format!("{path} exists and would be removed, but a channel needs it").into()),
        None => Ok(()),
    }
}
