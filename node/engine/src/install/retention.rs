//! The artifacts that a node needs according to the current metadata, each with the reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Platform;
use updraft_protocol::patch::Patch;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::ChannelPolicy;

use super::Subscription;
use crate::metadata::catalog::CatalogView;
use crate::transfer::patches::cheapest_chain;

/// The reason why an artifact stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The release is listed, and this is a seed.
    Listed,
    Installed,
    /// The release was installed before, and is the rollback target.
    Previous,
    /// The release is being installed, mirrored or rolled back to.
    Installing,
    /// A channel that is followed here is at it.
    Current,
    /// The file is a patch to a release that stays, or the artifact from which such patches start.
    Patch,
    /// A mirror falls back on it.
    Spare,
    Fetched,
    /// An operator asked for it a while ago.
    Pinned,
    /// The artifact was packed here a while ago.
    Fresh,
    Pushed,
    /// The signed metadata is incomplete, contradicts itself, or needs a later version, so nothing is removed.
    Doubt,
}

impl Need {
    /// The reason as a sentence that begins with the artifact.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Listed => "is listed, and a seed keeps what is",
            Self::Installed => "is installed",
            Self::Previous => "is the rollback target",
            Self::Installing => "is being installed or held",
            Self::Current => "is what a channel is at",
            Self::Patch => "makes a release that stays, as a patch or its base",
            Self::Spare => "is one of the newest that a mirror keeps",
            Self::Fetched => "is being fetched",
            Self::Pinned => "was asked for by an operator",
            Self::Fresh => "was packed or pushed a short time ago",
            Self::Pushed => "is being published",
            Self::Doubt => "is kept while signed metadata is incomplete, contradicts itself, or needs a newer Updraft",
        }
    }
}

/// The node whose needs are computed.
pub(crate) struct RetentionScope<'a> {
    pub(crate) is_seed: bool,
    pub(crate) platform: &'a Platform,
    pub(crate) subscriptions: &'a [Subscription],
    pub(crate) depth: u32,
    /// Most bytes of artifacts before a mirror keeps only the current release and the one before it.
    pub(crate) cache_limit_bytes: Option<u64>,
    /// Whether every piece of an artifact is here.
    pub(crate) is_whole: &'a dyn Fn(&Digest) -> bool,
}

/// Artifacts that `scope` needs by the metadata in force, in the store or not, each with the best reason.
pub(crate) fn needed(view: &CatalogView, scope: &RetentionScope<'_>) -> BTreeMap<Digest, Need> {
    let mut needed = BTreeMap::new();
    let mut need = |artifact: Digest, why: Need| {
        needed.entry(artifact).or_insert(why);
    };
    let at = |subscription: &Subscription| {
        let spec = &subscription.spec;
        let policy = view.channels.get(&(spec.product.clone(), spec.channel.clone()))?;
        let current = policy
            .newest_version()
            .and_then(|version| view.release(&spec.product, version, spec.platform(scope.platform)));
        Some((policy, current.map(|release| release.artifact)))
    };
    for subscription in scope.subscriptions {
        subscription.installed.iter().for_each(|installed| need(installed.artifact, Need::Installed));
        // A rollback needs only the unpacked tree, and with images the disk holds enough copies already.
        let has_images = |tree| {
            subscription.listed(tree, view, scope.platform).is_some_and(|release| release.id.platform.is_compose())
        };
        let previous = subscription.previous.iter().filter(|previous| !has_images(previous));
        previous.for_each(|previous| need(previous.artifact, Need::Previous));
        subscription.target_artifact().into_iter().for_each(|artifact| need(artifact, Need::Installing));
        let offered = subscription.plan.iter().flat_map(|plan| &plan.offered);
        offered.for_each(|release| need(release.artifact, Need::Current));
        at(subscription)
            .and_then(|(_, current)| current)
            .into_iter()
            .for_each(|artifact| need(artifact, Need::Current));
    }
    if scope.is_seed {
        view.releases.iter().for_each(|release| need(release.artifact, Need::Listed));
    }
    // Last, for what else must stay counts against the limit before they do.
    let counted = view.releases.iter().filter(|release| needed.contains_key(&release.artifact));
    let mut bytes: u64 = counted.map(|release| release.length).fold(0, u64::saturating_add);
    for subscription in scope.subscriptions.iter().filter(|subscription| subscription.spec.directory.is_none()) {
        let Some((policy, current)) = at(subscription) else { continue };
        // What was current before is not saved anywhere: it is the newest of the others.
        let others = usize::try_from(scope.depth).unwrap_or(usize::MAX).saturating_sub(1);
        let may = |release: &&Arc<Release>| is_spare(release, subscription, policy, scope);
        let of_product = view.releases_of(&subscription.spec.product).iter();
        let newest = of_product.rev().filter(may).filter(|release| current != Some(release.artifact));
        for (number, release) in newest.take(others).enumerate() {
            if needed.contains_key(&release.artifact) {
                continue;
            }
            let with = bytes.saturating_add(release.length);
            // The release before the current one always stays, for a rollback.
            if number > 0 && scope.cache_limit_bytes.is_some_and(|limit| with > limit) {
                break;
            }
            bytes = with;
            needed.insert(release.artifact, Need::Spare);
        }
    }
    // A release that came as a patch may have no artifact here. A repair makes it from an older one, without a network.
    for subscription in scope.subscriptions {
        let installed = subscription.installed.as_ref().filter(|tree| !(scope.is_whole)(&tree.artifact));
        let Some(release) = installed.and_then(|tree| subscription.listed(tree, view, scope.platform)) else {
            continue;
        };
        let stored = |patch: &Patch| (scope.is_whole)(&patch.sha256).then_some(patch.length);
        if let Some((_, last)) = cheapest_chain(release, view, &stored, scope.is_whole) {
            for file in last.chain().map(|step| step.patch.sha256).chain([last.base().artifact]) {
                needed.entry(file).or_insert(Need::Patch);
            }
        }
    }
    // A node that serves a release also serves the patches that lead to it.
    for patch in &view.patches {
        if needed.contains_key(&patch.to) {
            needed.insert(patch.sha256, if scope.is_seed { Need::Listed } else { Need::Patch });
        }
    }
    needed
}

/// Whether a mirror may fall back on a release: it is whole here, and belongs to the channel.
fn is_spare(
    release: &Release,
    subscription: &Subscription,
    policy: &ChannelPolicy,
    scope: &RetentionScope<'_>,
) -> bool {
    release.id.platform.runs_on(subscription.spec.platform(scope.platform))
        && release.channels.contains(&subscription.spec.channel)
        && !policy.yanked.contains(&release.id.version)
        && (scope.is_whole)(&release.artifact)
}
