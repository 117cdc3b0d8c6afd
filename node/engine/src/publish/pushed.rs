//! The next version of a product's role: signed with the publisher's key, and accepted by the seed as it is.
//!
//! The publisher has the product's key, on the seed or on another machine, and [`sign`] uses no other. The seed has the
//! online keys, and [`accept`] uses no other. Neither trusts the other; both apply the same rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SignerError;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::patch::Patch;
use updraft_protocol::push::{PushRequest, PushedRelease};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, InvalidSchedule, RolloutSchedule};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, Targets, try_sign_role};

use super::draft::{DraftError, KeySource, KeySourceError, MetadataDraft, TARGETS_DAYS};
use super::patch_bases::needed_patches;
use super::policy::{add_offer, approval, new_channel, trim};
use super::push_rule::{self, RuleError, ValidatedPush};
use super::signed::SignedMetadata;
use crate::io::PushedRole;
use crate::metadata::catalog::CatalogView;

const DAY_S: i64 = 86_400;

/// A failure to sign or accept a pushed role.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The push breaks a publishing rule.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The signing keys of the role are not available on this machine.
    #[error(transparent)]
    Keys(#[from] KeySourceError),
    #[error(transparent)]
    Signer(#[from] SignerError),
    /// The new metadata set cannot be signed.
    #[error(transparent)]
    Draft(#[from] DraftError),
    /// The rollout cannot begin now.
    #[error("the rollout: {0}")]
    Rollout(#[from] InvalidSchedule),
}

/// A patch that was made for a new release, and is in the store but not yet signed.
#[derive(Debug, Clone)]
pub struct PreparedPatch {
    /// The patch as it will be signed.
    pub patch: Patch,
    /// The manifest of the patch.
    pub manifest: Arc<Manifest>,
    /// The version that the patch applies to.
    pub from: Version,
}

/// A release to be published, with its patches and the channel that is to point to it.
#[derive(Debug, Clone, Copy)]
pub struct NewRelease<'a> {
    pub release: &'a Release,
    pub patches: &'a [PreparedPatch],
    pub channel: &'a Channel,
    /// The stages of the rollout; if absent, the channel's plan applies.
    pub rollout: Option<&'a RolloutSchedule>,
}

/// The expiry of a role that is signed at `now`, rounded to the end of a day. So an interrupted push that is repeated
/// on the same day has the same bytes, and the seed resumes it.
fn expires(now: UtcTime) -> UtcTime {
    UtcTime::from_unix((now.unix() / DAY_S + 1 + TARGETS_DAYS) * DAY_S)
}

/// Signs the next version of a product's role, which adds the `new` release and omits the `retired` target paths. The
/// result has passed the same checks that the seed applies to a push.
///
/// # Errors
///
/// [`PushError::Rule`] if the product is not delegated or the push breaks a rule, [`PushError::Keys`] if the role's
/// keys are not available, [`PushError::Signer`] if one of them fails.
pub fn sign(
    product: &Product,
    new: Option<NewRelease<'_>>,
    retired: &[String],
    view: &CatalogView,
    keys: &dyn KeySource,
    now: UtcTime,
) -> Result<PushedRole, PushError> {
    let role = RoleName::releases(product);
    let signers = view.trusted.signers(&role).ok_or_else(|| RuleError::NotDelegated(role.clone()))?;
    let version = push_rule::current_version(view, &role).saturating_add(1);
    let mut next = match view.trusted.role(&role) {
        Some(current) => Targets { version, expires: expires(now), ..Targets::clone(current) },
        None => Targets::new(version, expires(now)),
    };
    if let Some(new) = new {
        next.targets.insert(new.release.path.clone(), new.release.to_target());
        for made in new.patches {
            // An earlier release with the same artifact may have this patch, and a listed file never changes.
            next.targets.entry(made.patch.path()).or_insert_with(|| made.patch.to_target());
        }
        let needed = retained_patches(&new, view, now);
        next.targets.retain(|path, _| Patch::parse_path(path).is_none_or(|(_, from, to)| needed.contains(&(from, to))));
    }
    retire(&mut next, retired);
    let file = try_sign_role(&next, &keys.signers(&role, &signers)?)?;
    let release = new.map(|new| PushedRelease {
        path: new.release.path.clone(),
        channel: new.channel.clone(),
        rollout: new.rollout.cloned(),
    });
    let sha256 = Digest::of(&file);
    let length = file.len() as u64;
    let push = PushRequest { role, version, sha256, length, release, asks_bases: false };
    let validated = push_rule::validate(&push, &file, view, now)?;
    Ok(PushedRole { push, file, release: validated.release, patches: validated.patches })
}

/// The patches that stay listed once `new` is published, each as the digests of its base and its result.
fn retained_patches(new: &NewRelease<'_>, view: &CatalogView, now: UtcTime) -> BTreeSet<(Digest, Digest)> {
    let product = &new.release.id.product;
    let mut versions = BTreeSet::from([&new.release.id.version]);
    for (channel, policy) in view.channels_of(product) {
        // Machines install the newest good offer, or one above it. A release without stages supersedes them all.
        let is_staged = new.rollout.or(policy.plan.as_ref()).is_some_and(|stages| stages.targets().count() > 1);
        let good = policy.offers.iter().rposition(|offer| policy.is_good(offer, now)).unwrap_or(0);
        let keeps_offers = channel != new.channel || is_staged || policy.needs_approval;
        let offers = if keeps_offers { policy.offers.as_slice() } else { &[] };
        let offers = offers.iter().skip(good);
        versions.extend(offers.map(|offer| &offer.version).chain(policy.awaiting_approval()));
    }
    let listed = view.patches.iter().filter(|patch| patch.product == *product).map(|patch| &**patch);
    needed_patches(view, new.release, &versions, listed.chain(new.patches.iter().map(|made| &made.patch)))
}

/// Removes releases by their target paths, and the patches from and to them.
fn retire(role: &mut Targets, paths: &[String]) {
    role.targets.retain(|path, _| !paths.contains(path));
    let releases = role.targets.iter().filter(|(path, _)| Patch::parse_path(path).is_none());
    let listed: BTreeSet<Digest> = releases.filter_map(|(_, target)| target.sha256()).collect();
    role.targets.retain(|path, _| {
        Patch::parse_path(path).is_none_or(|(_, from, to)| listed.contains(&from) && listed.contains(&to))
    });
}

/// Signs a new metadata set that includes a pushed role unchanged, and offers the role's new release on the channel.
/// A release that needs approval waits instead, with the publisher's `ticket`. Needs only the online keys.
///
/// # Errors
///
/// If the push breaks a rule, its rollout is invalid, or the set cannot be signed.
pub fn accept(
    push: &PushRequest,
    file: &[u8],
    ticket: Option<&Label>,
    view: &CatalogView,
    keys: &dyn KeySource,
    now: UtcTime,
) -> Result<(SignedMetadata, ValidatedPush), PushError> {
    // Validated again: the set may have changed since the artifact was requested.
    let validated = push_rule::validate(push, file, view, now)?;
    let mut draft = MetadataDraft::of(view, now);
    draft.adopt_role(&validated.file);
    if let (Some(release), Some(pushed)) = (&validated.release, &push.release) {
        let product = &release.id.product;
        let version = &release.id.version;
        for channel in &release.channels {
            let before = view.channels.get(&(product.clone(), channel.clone()));
            let mut policy =
                before.map_or_else(|| new_channel(product, channel), |policy| ChannelPolicy::clone(policy));
            if policy.needs_approval {
                approval::add_waiting(&mut policy, version, ticket);
                trim(&mut policy, view, (product, channel), now);
            } else if *channel != pushed.channel {
                continue;
            } else if policy.offer(version).is_none() {
                // The builds of a version may come hours apart. A later one leaves the rollout as the operator has it.
                add_offer(&mut policy, version, pushed.rollout.as_ref(), now)?;
                trim(&mut policy, view, (product, channel), now);
            }
            draft.set_channel(product, channel, &policy);
        }
    }
    Ok((draft.sign(keys)?, validated))
}
