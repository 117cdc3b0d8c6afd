//! Facts that a node remembers from earlier metadata: every release that it verified, and the highest security floors.
//!
//! These facts keep a stolen key from changing what was signed before. A release that changed is refused, and so is a
//! version below a remembered floor. Memory is saved before the set that it comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use semver::{BuildMetadata, Version};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product, ReleaseId};
use updraft_protocol::release::is_same_release;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TargetInfo, TrustedMetadata};

use super::catalog::CatalogView;
use super::clock::ClockBounds;
use crate::io::{EventKind, LearnedFacts, SecurityFloor};

/// Maximum number of releases that are remembered. Bounds memory (some 40 MB) and disk against a publisher that adds
/// and retires releases for ever. Further releases are still used, and the node warns that it cannot detect changes to
/// them.
pub const MAX_REMEMBERED: usize = 1 << 18;

/// Maximum number of events of each kind that one metadata set causes. The kinds are altered releases and lowered
/// security floors.
pub(crate) const MAX_EVENTS: usize = 10;

/// The path prefix of the TUF targets that may never change once they are signed.
const IMMUTABLE_PREFIX: &str = "releases/";

/// The facts that a node remembers from all metadata that it has verified: releases, security floors and signing times.
#[derive(Debug, Clone, Default)]
pub struct MetadataMemory {
    /// The SHA-256 of each release's signed entry, by target path.
    pub targets: BTreeMap<String, Digest>,
    /// The highest security floor that was signed for each product.
    pub floors: BTreeMap<Product, SecurityFloor>,
    /// Signing times against which the wall clock is checked.
    pub clock: ClockBounds,
}

/// The result of comparing a metadata set with the remembered facts: new facts, and refused changes.
#[derive(Debug, Default)]
pub(crate) struct MemoryDiff {
    pub(crate) learned: LearnedFacts,
    /// Paths of releases that changed after they were first seen.
    pub(crate) altered: BTreeSet<String>,
    /// Security floors that the metadata set tries to lower: the product, the remembered floor, and the floor in the
    /// set, if any.
    pub(crate) lowered: Vec<(Product, Version, Option<Version>)>,
}

impl MetadataMemory {
    /// Whether `target` may be signed at `path`. If `path` was signed before, `target` must equal the earlier entry. A
    /// new path is permitted only if no release with the same version and platform was ever signed, including retired
    /// releases.
    pub fn permits(&self, path: &str, target: &TargetInfo) -> bool {
        match self.targets.get(path) {
            Some(known) => *known == target.entry_digest(),
            None => !self.is_taken(path),
        }
    }

    /// Whether machines would get a new release at `path` in place of another build of its version, also of one that
    /// was retired. A machine prefers the build for its platform to that for `any`. `is_listed` says whether a path is
    /// in the metadata.
    pub fn replaces_build(&self, path: &str, is_listed: impl Fn(&str) -> bool) -> bool {
        let Ok((id, _)) = ReleaseId::from_path(path) else { return false };
        let mut others = self.other_builds(path, &id);
        if id.platform == Platform::any() {
            others.any(|(other, _)| !is_listed(other))
        } else {
            !self.targets.contains_key(path) && others.any(|(_, platform)| platform == Platform::any())
        }
    }

    /// Whether a release with the same version and platform as `path` was signed under another path.
    fn is_taken(&self, path: &str) -> bool {
        let Ok((id, _)) = ReleaseId::from_path(path) else { return false };
        self.other_builds(path, &id).any(|(_, platform)| platform == id.platform)
    }

    /// The paths and platforms of all remembered builds of the version of `id`, except the one at `path`.
    fn other_builds(&self, path: &str, id: &ReleaseId) -> impl Iterator<Item = (&str, Platform)> {
        let version = Version { build: BuildMetadata::EMPTY, ..id.version.clone() };
        let prefix = format!("{IMMUTABLE_PREFIX}{}/{version}", id.product);
        let from = self.targets.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let near = from.map(|(known, _)| known.as_str()).take_while(move |known| known.starts_with(&prefix));
        near.filter(move |known| *known != path).filter_map(move |known| {
            let (other, _) = ReleaseId::from_path(known).ok()?;
            is_same_release(&other.version, &id.version).then_some((known, other.platform))
        })
    }

    /// Compares a metadata set and its `targets` with the remembered facts, records the new facts, and returns the
    /// differences. `rotated_at` is the version of the last root that removed a targets key.
    pub(crate) fn observe(
        &mut self,
        trusted: &TrustedMetadata,
        targets: &[(&str, &TargetInfo, RoleName)],
        rotated_at: u64,
        now: UtcTime,
    ) -> MemoryDiff {
        let mut diff = MemoryDiff::default();
        // Only targets that resolve through the delegations count. Otherwise the publisher of another product could
        // define this product's releases first.
        for (path, target, _) in targets {
            if !path.starts_with(IMMUTABLE_PREFIX) {
                continue;
            }
            let entry = target.entry_digest();
            match self.targets.get(*path) {
                Some(known) if *known == entry => {}
                Some(_) => {
                    diff.altered.insert((*path).to_owned());
                }
                None if self.is_taken(path) => {
                    diff.altered.insert((*path).to_owned());
                }
                None if self.targets.len() >= MAX_REMEMBERED => {}
                None => {
                    self.targets.insert((*path).to_owned(), entry);
                    diff.learned.targets.push(((*path).to_owned(), entry));
                }
            }
        }
        self.observe_floors(trusted, rotated_at, &mut diff);
        let signed_at = trusted.timestamp().and_then(|timestamp| timestamp.signed_at);
        if self.clock.observe(signed_at, now) {
            diff.learned.signed_at = signed_at;
        }
        diff
    }

    fn observe_floors(&mut self, trusted: &TrustedMetadata, rotated_at: u64, diff: &mut MemoryDiff) {
        // A set without its targets role has no floors, so the remembered ones apply.
        let Some(targets) = trusted.role(&RoleName::targets()) else { return };
        self.floors.retain(|_, floor| floor.root_version >= rotated_at);
        let root_version = trusted.root().version;
        for (product, version) in &targets.security_floor {
            if self.floors.get(product).is_none_or(|floor| floor.version < *version) {
                let floor = SecurityFloor { version: version.clone(), root_version };
                self.floors.insert(product.clone(), floor.clone());
                diff.learned.floors.push((product.clone(), floor));
            }
        }
        for (product, floor) in &self.floors {
            let signed = targets.security_floor.get(product);
            if signed.is_none_or(|signed| *signed < floor.version) {
                diff.lowered.push((product.clone(), floor.version.clone(), signed.cloned()));
            }
        }
    }

    /// Applies the remembered security floors and signing times to `view`, and moves the `altered` releases to its
    /// refused targets.
    pub(crate) fn apply(&self, view: &mut CatalogView, altered: BTreeSet<String>) {
        view.releases.retain(|release| !altered.contains(&release.path));
        view.refused.extend(altered.iter().map(|path| (path.clone(), ALTERED_REASON.to_owned())));
        view.altered = altered;
        for (product, floor) in &self.floors {
            let effective = view.floors.entry(product.clone()).or_insert_with(|| floor.version.clone());
            if *effective < floor.version {
                effective.clone_from(&floor.version);
            }
        }
        view.clock = self.clock;
    }

    /// Whether new releases can no longer be remembered.
    pub fn is_full(&self) -> bool {
        self.targets.len() >= MAX_REMEMBERED
    }
}

const ALTERED_REASON: &str = "it is not the release that was signed under this name before, and releases are \
     immutable; its publisher's key may be stolen";

/// The event for a release that changed after it was signed.
pub(crate) fn altered_event(path: &str) -> (EventKind, String) {
    (EventKind::ReleaseAltered, format!("a release is refused: {path}: {ALTERED_REASON}"))
}

/// The event for metadata that tries to lower a security floor. Takes the product, the remembered floor, and the floor
/// in the new metadata, if any.
pub(crate) fn lowered_event((product, floor, signed): &(Product, Version, Option<Version>)) -> (EventKind, String) {
    let stated = signed.as_ref().map_or_else(|| "names none".to_owned(), |signed| format!("says {signed}"));
    let text = format!("the security floor of {product} stays at {floor}, though the signed metadata {stated} now");
    (EventKind::FloorHeld, text)
}
