//! Chooses the base releases for the patches of a new release, and the patches that stay listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_PATCHES;
use updraft_protocol::names::{Product, ReleaseId};
use updraft_protocol::patch::{Patch, RECOMPRESSING_SCHEMA, RecompressionSupport};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;

use crate::io::NodeRecord;
use crate::metadata::catalog::CatalogView;

/// Maximum number of patches to a new release if the publisher names no base releases. Bounds the time that publishing
/// takes, and the metadata that every node reads.
const DEFAULT_PATCHES: usize = 3;

/// Chooses the base releases from which to make patches to `new`: the versions that the publisher has `named`, or else
/// versions that machines of the `fleet` run or that a channel offers. Only releases that can update to `new`
/// qualify. The release that most machines run comes first.
pub fn patch_bases(
    new: &ReleaseId,
    min_from: Option<&Version>,
    named: &[Version],
    view: &CatalogView,
    fleet: &BTreeMap<PeerId, NodeRecord>,
) -> Vec<Arc<Release>> {
    let present = || fleet.values().filter(|node| !node.is_missed);
    let records =
        || present().flat_map(|node| node.products.iter()).filter(|((product, _), _)| *product == new.product);
    let machines =
        |release: &Release| records().filter(|(_, record)| record.runs.as_ref() == Some(&release.id.version)).count();
    let is_base = |release: &Release| {
        release.id.platform == new.platform
            && release.id.version < new.version
            && min_from.is_none_or(|from| release.id.version >= *from)
    };
    let mut bases: Vec<(usize, &Arc<Release>)> = view
        .releases_of(&new.product)
        .iter()
        .filter(|release| is_base(release))
        .map(|release| (machines(release), release))
        .filter(|(machines, release)| {
            if named.is_empty() { *machines > 0 || view.offers(release) } else { named.contains(&release.id.version) }
        })
        .collect();
    bases.sort_by(|(machines, release), (other, than)| (other, &than.id.version).cmp(&(machines, &release.id.version)));
    let limit = if named.is_empty() { DEFAULT_PATCHES } else { MAX_PATCHES };
    bases.into_iter().take(limit).map(|(_, release)| release.clone()).collect()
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

/// Returns the patches that are still needed, each as the digests of its base and its result. A patch is needed if it
/// leads to one of the `versions` that channels offer, or to the base of such a patch. Other patches are dropped from
/// the metadata, because every node reads it.
pub fn needed_patches<'a>(
    view: &CatalogView,
    versions: &BTreeSet<&Version>,
    patches: impl Iterator<Item = &'a Patch>,
) -> BTreeSet<(Digest, Digest)> {
    let is_offered = |artifact: &Digest| {
        // A release that is about to be listed is offered.
        view.release_of(artifact).is_none_or(|release| versions.contains(&release.id.version))
    };
    let (mut needed, others): (BTreeSet<(Digest, Digest)>, _) =
        patches.map(|patch| (patch.from, patch.to)).partition(|(_, to)| is_offered(to));
    let starts: BTreeSet<Digest> = needed.iter().map(|(from, _)| *from).collect();
    needed.extend(others.into_iter().filter(|(from, to)| starts.contains(to) && !starts.contains(from)));
    needed
}
