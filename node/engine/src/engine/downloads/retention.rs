//! Retention and garbage collection of the artifacts in the store.
//!
//! A node keeps the current release and the one before it, and everything that it is downloading or installing, or that
//! an operator requested. A seed keeps every listed release, because the publisher signed it. If the disk lacks space
//! for an update, copies that only other nodes need are evicted.
//!
//! The engine first forgets an artifact and notifies its peers. Then the store removes it from disk. After a crash in
//! between, the next start removes it again.
//!
//! Collection is suspended while metadata is incomplete or contradicts itself. Otherwise a stolen key could delete
//! releases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::{Release, ReleaseNotes};
use updraft_protocol::time::UtcTime;

use super::missing::ReleaseSearch;
use crate::engine::Engine;
use crate::install::retention::{Need, RetentionScope, needed};
use crate::io::{Effect, EventKind, Now, StoreEffect};
use crate::metadata::catalog::CatalogView;

/// Interval between two garbage collection scans. An artifact is removed only at the second scan that finds it
/// unneeded, so it survives a brief change of a channel policy.
const SCAN_INTERVAL_MS: u64 = 5_000;
/// Time for which an artifact that was packed on this node or pushed to it is retained, even if no signed metadata
/// lists it.
const FRESH_TTL_MS: u64 = 600_000;
/// Time for which an artifact that an operator requested is retained.
const PIN_TTL_S: i64 = 7 * 24 * 3_600;
/// Maximum number of pinned artifacts. A further pin removes the oldest pin. Bounds disk and memory.
const MAX_PINS: usize = 256;

/// State of garbage collection between two scans.
#[derive(Debug, Default)]
pub(crate) struct RetentionState {
    scan_at_ms: u64,
    /// Artifacts that the last scan found unneeded.
    candidates: BTreeSet<Digest>,
    /// Artifacts that an operator requested, each with its expiry.
    pub(crate) pins: BTreeMap<Digest, UtcTime>,
    /// Artifacts that were recently packed on this node or pushed to it, each with the monotonic time until which it is
    /// retained.
    fresh: BTreeMap<Digest, u64>,
    /// Artifacts that lost their manifest or some pieces, each with its size in bytes.
    damaged: BTreeMap<Digest, u64>,
    /// Version of the TUF timestamp at which unused channel policies and release notes were last removed.
    pruned_version: u64,
    /// Whether artifacts that only other nodes need were evicted, to free space for a wanted artifact.
    pub(crate) has_evicted: bool,
    pub(super) search: ReleaseSearch,
}

/// An artifact in the store, and the reason for retaining it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryEntry {
    pub artifact: Digest,
    /// Size in bytes when complete.
    pub length: u64,
    /// Verified bytes in the store.
    pub bytes_done: u64,
    /// The reason for retaining the artifact; `None` if it is to be removed.
    pub need: Option<Need>,
}

impl Engine {
    /// Records stored artifacts whose manifests are corrupt, with their sizes in bytes. A needed artifact is repaired
    /// with a neighbour's manifest, and any other is removed.
    pub(crate) fn add_damaged(&mut self, found: Vec<(Digest, u64)>) {
        self.retention.damaged.extend(found);
        if self.config.is_seed {
            // A seed had each listed artifact in full when it was published.
            let is_partial = |artifact: &&Digest| self.fetch.have(artifact).is_some_and(|have| !have.is_full());
            let partial: Vec<Digest> = self.wanted.known().filter(is_partial).copied().collect();
            for artifact in partial {
                self.mark_damaged(&artifact);
            }
        }
    }

    /// Records that an artifact has lost pieces.
    pub(crate) fn mark_damaged(&mut self, artifact: &Digest) {
        let length = self.fetch.view(artifact).map_or(0, |transfer| transfer.bytes_total);
        self.retention.damaged.insert(*artifact, length);
    }

    /// Records that an artifact is complete again.
    pub(crate) fn mark_repaired(&mut self, artifact: &Digest) {
        self.retention.damaged.remove(artifact);
    }

    /// Releases whose artifacts must be repaired: each artifact is damaged, still incomplete, and needed. Being
    /// downloaded for the repair does not by itself make an artifact needed.
    pub(crate) fn to_repair(&self) -> Vec<Arc<Release>> {
        if self.retention.damaged.is_empty() {
            return Vec::new();
        }
        let is_needed =
            |stored: &InventoryEntry| stored.need.is_some_and(|need| !matches!(need, Need::Fetched | Need::Doubt));
        let is_damaged = |stored: &InventoryEntry| {
            self.retention.damaged.contains_key(&stored.artifact) && !self.fetch.is_complete(&stored.artifact)
        };
        let damaged = self.inventory().into_iter().filter(is_damaged);
        damaged.filter(is_needed).filter_map(|stored| self.release_for(&stored.artifact).cloned()).collect()
    }

    /// Retains a newly packed or pushed artifact for `FRESH_TTL_MS`, even if no metadata lists it yet.
    pub(crate) fn keep_fresh(&mut self, artifact: &Digest, now: Now) {
        self.retention.fresh.insert(*artifact, now.mono_ms + FRESH_TTL_MS);
    }

    /// Retains an artifact that an operator requested.
    pub(crate) fn pin(&mut self, artifact: &Digest, now: Now) {
        let until = now.wall.plus_seconds(PIN_TTL_S);
        self.retention.pins.insert(*artifact, until);
        self.push(StoreEffect::Pin { artifact: *artifact, until });
        if self.retention.pins.len() > MAX_PINS
            && let Some(oldest) = self.retention.pins.iter().min_by_key(|(_, until)| **until).map(|(old, _)| *old)
        {
            self.unpin(&oldest);
        }
    }

    fn unpin(&mut self, artifact: &Digest) {
        if self.retention.pins.remove(artifact).is_some() {
            self.push(StoreEffect::Unpin { artifact: *artifact });
        }
    }

    /// The stored artifacts that garbage collection may remove. Empty while the metadata is incomplete or contradicts
    /// itself.
    pub(crate) fn unneeded(&self) -> Vec<Digest> {
        self.inventory().into_iter().filter(|stored| stored.need.is_none()).map(|stored| stored.artifact).collect()
    }

    /// The current metadata, if it is reliable enough to decide which artifacts and products to remove; otherwise
    /// `None`. The metadata must be complete, free of contradictions and, on a seed, fully readable.
    pub(crate) fn catalog_for_removal(&self) -> Option<&Arc<CatalogView>> {
        // A seed may have the only copy of a release that only a later version of Updraft can read.
        let is_readable = |view: &CatalogView| !self.config.is_seed || view.refused.is_empty();
        let is_sound = |view: &&Arc<CatalogView>| {
            view.trusted.is_complete() && view.contradictions.is_empty() && view.altered.is_empty() && is_readable(view)
        };
        if self.catalog.needed_files().is_empty() { self.catalog.view().filter(is_sound) } else { None }
    }

    /// Every stored artifact, with the reason for retaining it.
    pub fn inventory(&self) -> Vec<InventoryEntry> {
        let view = self.catalog_for_removal();
        // An artifact that awaits repair counts as complete, so it keeps its reason to stay.
        let is_whole =
            |artifact: &Digest| self.fetch.is_complete(artifact) || self.retention.damaged.contains_key(artifact);
        let scope = RetentionScope {
            is_seed: self.config.is_seed,
            platform: &self.config.platform,
            subscriptions: &self.subscriptions,
            depth: self.config.settings.keep_releases.max(1),
            cache_limit_bytes: self.config.settings.cache_limit_bytes,
            is_whole: &is_whole,
        };
        let needed = view.map(|view| needed(view, &scope));
        let need_of = |artifact: &Digest| {
            let Some(needed) = &needed else { return Some(Need::Doubt) };
            let otherwise = [
                (self.wanted.get(artifact).is_some() || self.requested.contains_key(artifact), Need::Fetched),
                (self.retention.pins.contains_key(artifact), Need::Pinned),
                (self.retention.fresh.contains_key(artifact), Need::Fresh),
                (self.pushes.needs(artifact), Need::Pushed),
            ];
            let found = otherwise.into_iter().find_map(|(holds, need)| holds.then_some(need));
            needed.get(artifact).copied().or(found)
        };
        let stored = |artifact: &Digest| {
            let transfer = self.fetch.view(artifact)?;
            let length = transfer.bytes_total;
            let bytes_done = transfer.bytes_done;
            Some(InventoryEntry { artifact: *artifact, length, bytes_done, need: need_of(artifact) })
        };
        let damaged = self.retention.damaged.iter().filter(|(artifact, _)| self.fetch.view(artifact).is_none());
        let damaged = damaged.map(|(artifact, bytes)| InventoryEntry {
            artifact: *artifact,
            length: *bytes,
            bytes_done: *bytes,
            need: need_of(artifact),
        });
        self.wanted.known().filter_map(stored).chain(damaged).collect()
    }

    /// Frees `bytes` for a wanted artifact by evicting cached artifacts that only other nodes need, oldest first. A
    /// seed evicts nothing.
    pub(crate) fn evict_cached(&mut self, bytes: u64) {
        let is_copy = |stored: &InventoryEntry| {
            matches!(stored.need, None | Some(Need::Installed | Need::Previous | Need::Spare | Need::Patch))
                && self.wanted.get(&stored.artifact).is_none()
        };
        let mut copies = if self.config.is_seed { Vec::new() } else { self.inventory() };
        copies.retain(is_copy);
        copies.sort_by_key(|stored| self.age_rank(&stored.artifact));
        let mut left = bytes;
        let gone = copies.iter().take_while(|stored| {
            let is_enough = left == 0;
            left = left.saturating_sub(stored.length);
            !is_enough
        });
        let gone: Vec<Digest> = gone.map(|stored| stored.artifact).collect();
        self.retention.has_evicted |= !gone.is_empty();
        self.remove_artifacts(gone);
    }

    /// The position of an artifact's release in the list of releases, oldest version first. `None`, which sorts first,
    /// if the artifact is not listed.
    fn age_rank(&self, artifact: &Digest) -> Option<usize> {
        self.catalog.view()?.releases.iter().rposition(|release| release.artifact == *artifact)
    }

    /// Artifacts that any channel offers.
    fn offered_artifacts(&self) -> BTreeSet<Digest> {
        let Some(view) = self.catalog.view() else { return BTreeSet::new() };
        view.releases.iter().filter(|release| view.offers(release)).map(|release| release.artifact).collect()
    }

    /// Adds the artifacts found in the store to the piece scheduler. If there are more than a node can serve, artifacts
    /// that no channel offers are left out.
    pub(crate) fn track_stored(&mut self, artifacts: Vec<(Arc<Manifest>, Option<Bitmap>)>, now: Now) {
        let offered = self.offered_artifacts();
        let (first, others): (Vec<_>, Vec<_>) =
            artifacts.into_iter().partition(|(manifest, _)| offered.contains(manifest.artifact()));
        for (manifest, have) in first.into_iter().chain(others) {
            if self.config.is_seed {
                // An interrupted push may resume soon.
                self.keep_fresh(manifest.artifact(), now);
            }
            let Some(have) = have else {
                self.open(&manifest);
                continue;
            };
            if !self.track(&manifest, have) {
                let text = "there are more artifacts in the store than a node can serve; remove some".to_owned();
                self.emit(EventKind::Alarm, None, text);
                break;
            }
        }
    }

    /// Stops serving the oldest artifact that no channel offers, to free a scheduler slot for a newly packed
    /// artifact. The old artifact stays in the store. Returns false if no artifact qualifies.
    pub(crate) fn untrack_oldest(&mut self) -> bool {
        let offered = self.offered_artifacts();
        let can_go = |artifact: &&Digest| {
            !offered.contains(artifact) && self.wanted.get(artifact).is_none() && self.fetch.contains(artifact)
        };
        // Fresh artifacts are chosen last.
        let age = |artifact: &&Digest| (self.retention.fresh.get(artifact), self.age_rank(artifact));
        let oldest = self.wanted.known().filter(can_go).min_by_key(age);
        let Some(oldest) = oldest.copied() else { return false };
        self.forget_artifact(&oldest);
        true
    }

    /// Runs a garbage collection scan if one is due.
    pub(crate) fn collect_garbage(&mut self, now: Now) {
        if now.mono_ms < self.retention.scan_at_ms {
            return;
        }
        self.retention.scan_at_ms = now.mono_ms + SCAN_INTERVAL_MS;
        // Once its release is listed, an artifact is retained for that reason alone, and is removed when the release
        // retires.
        let view = self.catalog.view();
        let is_listed = |artifact: &Digest| view.is_some_and(|view| view.lists_artifact(artifact));
        self.retention.fresh.retain(|artifact, until_ms| now.mono_ms < *until_ms && !is_listed(artifact));
        let expired: Vec<Digest> =
            self.retention.pins.iter().filter(|(_, until)| now.wall >= **until).map(|(pinned, _)| *pinned).collect();
        for artifact in expired {
            self.unpin(&artifact);
        }
        let (gone, candidates): (Vec<Digest>, Vec<Digest>) =
            self.unneeded().into_iter().partition(|artifact| self.retention.candidates.contains(artifact));
        self.retention.candidates = candidates.into_iter().collect();
        self.remove_artifacts(gone);
        // Forget manifests that are no longer wanted, and that the store never opened.
        let is_stray = |artifact: &&Digest| {
            self.wanted.get(artifact).is_none() && !self.wanted.is_opening(artifact) && !self.fetch.contains(artifact)
        };
        let strays: Vec<Digest> = self.wanted.known().filter(is_stray).copied().collect();
        for artifact in strays {
            self.wanted.forget(&artifact);
        }
        self.prune_small_files();
    }

    pub(crate) fn remove_artifacts(&mut self, artifacts: Vec<Digest>) {
        for artifact in &artifacts {
            self.forget_artifact(artifact);
        }
        if !artifacts.is_empty() {
            self.push(StoreEffect::Remove { artifacts });
        }
    }

    /// Stops requesting and serving an artifact, and notifies the neighbours that know of it.
    pub(super) fn forget_artifact(&mut self, artifact: &Digest) {
        let outcome = self.fetch.remove(artifact);
        self.effects.extend(outcome.effects.into_iter().map(Effect::Swarm));
        self.wanted.forget(artifact);
        self.retention.candidates.remove(artifact);
        self.retention.damaged.remove(artifact);
    }

    /// Removes old channel policies and release notes that the current metadata no longer names.
    fn prune_small_files(&mut self) {
        let version = self.catalog.timestamp_version();
        let Some(view) = self.catalog.view().filter(|view| view.trusted.is_complete()) else { return };
        if version == self.retention.pruned_version {
            return;
        }
        let notes = view.releases.iter().filter_map(|release| match release.notes {
            ReleaseNotes::File { sha256, .. } => Some(sha256),
            ReleaseNotes::Text(_) | ReleaseNotes::None => None,
        });
        let named = notes.chain(self.catalog.channel_files().copied()).collect();
        self.retention.pruned_version = version;
        self.push(StoreEffect::PruneSmallFiles { named });
    }
}
