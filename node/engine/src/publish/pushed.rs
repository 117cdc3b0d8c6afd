//! The next version of a product's role: signed with the publisher's key, and accepted by the seed as it is.
//!
//! The publisher has the product's key, on the seed or on another machine, and [`sign`] uses no other. The seed has the
//! online keys, and [`accept`] uses no other. Neither trusts the other; both apply the same rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::patch::Patch;
use updraft_protocol::push::{PushRequest, PushedRelease};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, InvalidSchedule, RolloutSchedule};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, Targets, sign_role};

use super::draft::{DraftError, KeySource, KeySourceError, MetadataDraft, TARGETS_DAYS};
use super::patch_bases::needed_patches;
use super::policy::{new_channel, point_to, rollout_of};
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
/// keys are not available.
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
        next.targets.extend(new.patches.iter().map(|made| (made.patch.path(), made.patch.to_target())));
        let needed = retained_patches(&new, view);
        next.targets.retain(|path, _| Patch::parse_path(path).is_none_or(|(_, from, to)| needed.contains(&(from, to))));
    }
    retire(&mut next, retired);
    let file = sign_role(&next, &keys.signers(&role, &signers)?.iter().collect::<Vec<_>>());
    let release = new.map(|new| PushedRelease {
        path: new.release.path.clone(),
        channel: new.channel.clone(),
        rollout: new.rollout.cloned(),
    });
    let (sha256, length) = (Digest::of(&file), file.len() as u64);
    let push = PushRequest { role, version, sha256, length, release, asks_bases: false };
    let validated = push_rule::validate(&push, &file, view, now)?;
    Ok(PushedRole { push, file, release: validated.release, patches: validated.patches })
}

/// The patches that stay listed once `new` is published, each as the digests of its base and its result.
fn retained_patches(new: &NewRelease<'_>, view: &CatalogView) -> BTreeSet<(Digest, Digest)> {
    let product = &new.release.id.product;
    let others = view.channels.iter().filter(|((of, name), _)| of == product && name != new.channel);
    let versions = others.filter_map(|(_, policy)| policy.version.as_ref()).chain([&new.release.id.version]).collect();
    let listed = view.patches.iter().filter(|patch| patch.product == *product).map(|patch| &**patch);
    needed_patches(view, &versions, listed.chain(new.patches.iter().map(|made| &made.patch)))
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

/// Signs a new metadata set that includes a pushed role unchanged, and points the channel to the role's new release.
/// Needs only the online keys.
///
/// # Errors
///
/// If the push breaks a rule, its rollout is invalid, or the set cannot be signed.
pub fn accept(
    push: &PushRequest,
    file: &[u8],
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
        let before = view.channels.get(&(product.clone(), pushed.channel.clone()));
        let before =
            before.map_or_else(|| new_channel(product, &pushed.channel), |policy| ChannelPolicy::clone(policy));
        let policy = pointing_to(&release.id.version, pushed.rollout.as_ref(), before, now)?;
        draft.set_channel(product, &pushed.channel, &policy);
    }
    Ok((draft.sign(keys)?, validated))
}

/// Returns `policy` changed to point to `version`. If the channel already points to `version`, the rollout in progress
/// continues and `rollout` is ignored. The builds of a version may come hours apart, and meanwhile an operator may have
/// paused the rollout, widened it, or rolled all machines back to this version.
fn pointing_to(
    version: &Version,
    rollout: Option<&RolloutSchedule>,
    mut policy: ChannelPolicy,
    now: UtcTime,
) -> Result<ChannelPolicy, InvalidSchedule> {
    if policy.version.as_ref() != Some(version) {
        let next = rollout_of(&policy, rollout, now)?;
        point_to(&mut policy, version, next, now);
    }
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use updraft_protocol::rollout::{PercentStage, Rollout};

    use super::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn in_stages() -> ChannelPolicy {
        let stages = vec![PercentStage { percent: 1, at: at(0) }, PercentStage { percent: 100, at: at(604_800) }];
        ChannelPolicy {
            rollout: Rollout { start: at(0), stages, ..Rollout::full() },
            since: Some(at(0)),
            resumed_at: Some(at(5)),
            version: Some(Version::new(2, 0, 0)),
            ..ChannelPolicy::default()
        }
    }

    #[test]
    fn a_late_build_of_a_version_leaves_its_rollout_as_it_is() {
        let version = Version::new(2, 0, 0);
        let stages: RolloutSchedule = "1@now,100@+7d".parse().expect("stages");
        let began = pointing_to(&version, Some(&stages), ChannelPolicy::default(), at(0)).expect("a policy");
        let mut resumed = began.clone();
        resumed.rollout.shift(at(DAY_S), 2 * DAY_S);
        let widened = ChannelPolicy { rollout: Rollout::full(), ..began.clone() };
        let sent_back = ChannelPolicy { is_urgent: true, since: Some(at(DAY_S)), ..widened.clone() };
        for before in [began, resumed, widened, sent_back] {
            for again in [None, Some(&stages)] {
                assert_eq!(pointing_to(&version, again, before.clone(), at(8 * DAY_S)), Ok(before.clone()));
            }
        }
    }

    #[test]
    fn another_version_begins_anew_with_the_stages_of_the_channel() {
        let next = |plan: Option<&str>| {
            let plan = plan.map(|plan| plan.parse().expect("a plan"));
            let before = ChannelPolicy { plan, ..in_stages() };
            pointing_to(&Version::new(2, 1, 0), None, before, at(10)).expect("a policy")
        };
        assert!(next(None).rollout.is_full_at(at(10)));
        assert_eq!((next(None).since, next(None).resumed_at), (Some(at(10)), None));
        let staged = next(Some("10@now,100@+1d")).rollout;
        assert_eq!(
            staged.stages,
            [PercentStage { percent: 10, at: at(10) }, PercentStage { percent: 100, at: at(10 + DAY_S) }]
        );
    }
}
