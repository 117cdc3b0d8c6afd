//! Chooses the old releases that may be removed from the list of a product.
//!
//! Every node downloads the whole list. It needs the newest versions, the offers of each channel, and the
//! intermediate releases that older nodes must install first (`--min-from`). The
//! number of a removed version is never used again.

use std::collections::BTreeSet;

use semver::Version;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, Offer};

use crate::metadata::catalog::CatalogView;

/// The number of newest versions of a product that stay listed by default.
pub const KEPT_VERSIONS: u32 = 20;

/// The versions of `product` that nobody may retire: the newest offer of each channel, and the intermediate versions
/// needed to update to it. `new` adds a release that a channel is about to offer.
pub fn needed(view: &CatalogView, product: &Product, new: Option<(&Release, &Channel)>) -> BTreeSet<Version> {
    needed_for(view, product, new, |_, _| false)
}

/// Like [`needed`], and also for the older offers that `is_kept`.
fn needed_for(
    view: &CatalogView,
    product: &Product,
    new: Option<(&Release, &Channel)>,
    is_kept: fn(&ChannelPolicy, &Offer) -> bool,
) -> BTreeSet<Version> {
    let listed: Vec<&Release> = listed(view, product, new);
    let channels = || view.channels_of(product);
    let offered = channels().flat_map(|(channel, policy)| {
        let is_needed = move |offer: &&Offer| is_kept(policy, offer) || policy.newest_version() == Some(&offer.version);
        policy.offers.iter().filter(is_needed).map(move |offer| (&offer.version, channel))
    });
    let offered = offered.chain(new.map(|(release, channel)| (&release.id.version, channel)));
    let is_yanked = |version: &Version| channels().any(|(_, policy)| policy.yanked.contains(version));
    let floor = view.floors.get(product);
    let may_step =
        |release: &&&Release| floor.is_none_or(|floor| release.id.version >= *floor) && !is_yanked(&release.id.version);
    let steps: Vec<&Release> = listed.iter().filter(may_step).copied().collect();
    let platforms: BTreeSet<&Platform> = listed.iter().map(|release| &release.id.platform).collect();
    let mut needed = BTreeSet::new();
    for (version, channel) in offered {
        needed.insert(version.clone());
        for platform in &platforms {
            let serves = |release: &&&Release| release.id.platform.runs_on(platform);
            let mut target = listed.iter().filter(serves).find(|release| release.id.version == *version).copied();
            while let Some(next) = target.and_then(|target| step_to(target, channel, platform, &steps)) {
                needed.insert(next.id.version.clone());
                target = Some(next);
            }
        }
    }
    needed
}

/// The intermediate release that nodes install first if they are too old to update to `target` directly. Of `steps`,
/// the release that accepts the oldest versions is chosen, and on a tie the newest release.
fn step_to<'a>(target: &Release, channel: &Channel, platform: &Platform, steps: &[&'a Release]) -> Option<&'a Release> {
    let from = target.min_from.as_ref()?;
    let leads_there = |release: &&&Release| {
        let version = &release.id.version;
        version >= from
            && *version < target.id.version
            && release.channels.contains(channel)
            && release.id.platform.runs_on(platform)
    };
    let order = |a: &&&Release, b: &&&Release| (&a.min_from, &b.id.version).cmp(&(&b.min_from, &a.id.version));
    steps.iter().filter(leads_there).min_by(order).copied()
}

/// Target paths of `product` that may be removed from the list, oldest version first. The newest `keep` versions stay,
/// and so do all offers that machines may install.
pub fn retirable(view: &CatalogView, product: &Product, new: Option<(&Release, &Channel)>, keep: u32) -> Vec<String> {
    let listed = listed(view, product, new);
    let versions: BTreeSet<&Version> = listed.iter().map(|release| &release.id.version).collect();
    let keep = usize::try_from(keep).unwrap_or(usize::MAX);
    let old: BTreeSet<&Version> = versions.into_iter().rev().skip(keep).collect();
    // A channel that cannot be read may point to any release.
    if old.is_empty() || !view.has_all_channels() {
        return Vec::new();
    }
    let needed = needed_for(view, product, new, ChannelPolicy::is_active);
    let can_go = |release: &&&Release| old.contains(&release.id.version) && !needed.contains(&release.id.version);
    listed.iter().filter(can_go).map(|release| release.path.clone()).collect()
}

/// All listed releases of `product` and the `new` release, oldest version first.
fn listed<'a>(view: &'a CatalogView, product: &Product, new: Option<(&'a Release, &Channel)>) -> Vec<&'a Release> {
    let of_product = view.releases_of(product).iter().map(AsRef::as_ref);
    let mut listed: Vec<&Release> = of_product.chain(new.map(|(release, _)| release)).collect();
    listed.sort_by(|a, b| a.id.version.cmp(&b.id.version));
    listed
}
