//! Chooses the base releases for the patches of a new release, and the patches that stay listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_PATCHES;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::patch::{Patch, RECOMPRESSING_SCHEMA, RecompressionSupport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;

use crate::io::NodeRecord;
use crate::metadata::catalog::CatalogView;

/// Maximum number of patches to a new release if the publisher names no base releases. Bounds the time that publishing
/// takes, and the metadata that every node reads.
const DEFAULT_PATCHES: usize = 3;

/// Number of the newest releases of a platform whose patches from and to the release before stay listed. Bounds the
/// metadata, and the files that a seed serves.
const CHAINED_RELEASES: usize = 32;

/// Chooses the base releases from which to make patches to `new`: the versions that the publisher has `named`, or else
/// versions that machines of the `fleet` run or that a channel offers. Only releases that can update to `new`
/// qualify. The release that most machines run comes first. Unless versions are named, the newest older release is
/// always a base, and so is the newest of each of its channels: chains of patches then connect all releases.
pub fn patch_bases(
    new: &Release,
    named: &[Version],
    view: &CatalogView,
    fleet: &BTreeMap<PeerId, NodeRecord>,
) -> Vec<Arc<Release>> {
    let present = || fleet.values().filter(|node| !node.is_missed);
    let records =
        || present().flat_map(|node| node.products.iter()).filter(|((product, _), _)| *product == new.id.product);
    let machines =
        |release: &Release| records().filter(|(_, record)| record.runs.as_ref() == Some(&release.id.version)).count();
    let is_base = |release: &Release| {
        release.id.platform == new.id.platform
            && release.id.version < new.id.version
            && new.min_from.as_ref().is_none_or(|from| release.id.version >= *from)
    };
    let older = || view.releases_of(&new.id.product).iter().filter(|release| is_base(release));
    let mut bases: Vec<(usize, &Arc<Release>)> = older()
        .map(|release| (machines(release), release))
        .filter(|(machines, release)| {
            if named.is_empty() { *machines > 0 || view.offers(release) } else { named.contains(&release.id.version) }
        })
        .collect();
    bases.sort_by(|(machines, release), (other, than)| (other, &than.id.version).cmp(&(machines, &release.id.version)));
    let limit = if named.is_empty() { DEFAULT_PATCHES } else { MAX_PATCHES };
    let mut bases: Vec<Arc<Release>> = bases.into_iter().take(limit).map(|(_, release)| release.clone()).collect();
    if named.is_empty() {
        for chain in chains_of(new) {
            let newest = older().filter(|release| is_in(release, chain)).max_by_key(|release| &release.id.version);
            bases.extend(newest.filter(|newest| bases.len() < MAX_PATCHES && !bases.contains(newest)).cloned());
        }
    }
    bases
}

/// The chains of patches that `release` is a part of: that of all releases (`None`), and one for each of its channels,
/// because a ticket may cover only one channel.
fn chains_of(release: &Release) -> impl Iterator<Item = Option<&Channel>> {
    [None].into_iter().chain(release.channels.iter().map(Some))
}

fn is_in(release: &Release, chain: Option<&Channel>) -> bool {
    chains_of(release).any(|own| own == chain)
}

/// Tells, at a seed, whether all machines of the `fleet` that install `product` can apply a patch that sees through
/// compressed files.
pub fn recompression_support(product: &Product, fleet: &BTreeMap<PeerId, NodeRecord>) -> RecompressionSupport {
    let installs = |node: &&NodeRecord| !node.is_missed && node.products.iter().any(|((other, _), _)| other == product);
    if fleet.values().filter(installs).all(|node| node.status.patch_schema >= Some(RECOMPRESSING_SCHEMA)) {
        RecompressionSupport::Fleet
    } else {
        RecompressionSupport::Seed
    }
}

/// Returns the patches that are still needed once `new` is listed, each as the digests of its base and its result: those
/// to one of the `versions` that channels offer, and those between a recent release and its newest base in each chain.
/// Other patches are dropped from the metadata, because every node reads it.
pub fn needed_patches<'a>(
    view: &CatalogView,
    new: &Release,
    versions: &BTreeSet<&Version>,
    patches: impl Iterator<Item = &'a Patch>,
) -> BTreeSet<(Digest, Digest)> {
    let releases = || view.releases_of(&new.id.product).iter().map(AsRef::as_ref).chain([new]);
    let releases_with = |artifact: Digest| releases().filter(move |release| release.artifact == artifact);
    let is_recent = |release: &Release| {
        let newer = releases()
            .filter(|other| other.id.platform == release.id.platform && other.id.version > release.id.version);
        newer.count() < CHAINED_RELEASES
    };
    let mut needed = BTreeSet::new();
    let mut newest_bases = BTreeMap::<_, &Release>::new();
    // A patch serves every pair of releases that have its two artifacts.
    let pairs = patches.flat_map(|patch| {
        releases_with(patch.from).flat_map(move |from| releases_with(patch.to).map(move |to| (patch, from, to)))
    });
    for (patch, from, to) in pairs {
        let is_reverse = to.id.version < from.id.version;
        if versions.contains(&to.id.version) || is_reverse && is_recent(from) {
            needed.insert((patch.from, patch.to));
        }
        for chain in chains_of(to).filter(|chain| !is_reverse && is_in(from, *chain) && is_recent(to)) {
            let base = newest_bases.entry((patch.to, &to.path, chain)).or_insert(from);
            if base.id.version < from.id.version {
                *base = from;
            }
        }
    }
    needed.extend(newest_bases.into_iter().map(|((to, ..), from)| (from.artifact, to)));
    needed
}
