//! Which artifacts stay in the store, and when the others are removed.
//!
//! A node keeps the current release and the one before it, and everything that it is downloading, installing or was
//! asked for. A seed keeps every release that is listed, because the publisher signed it. If the disk has no room for an
//! update, copies go that only other nodes need.
//!
//! An artifact is first forgotten here, and peers are told. Then it is removed from the disk. After a crash in
//! between, the next start removes it again.
//!
//! Nothing is removed while metadata is incomplete or contradicts itself. Otherwise a stolen key could delete
//! releases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::{Release, ReleaseNotes};
use updraft_protocol::time::UtcTime;

use super::Engine;
use crate::install::retention::{Keeper, Need, needed};
use crate::io::{Effect, EventKind, Now, StoreEffect};
use crate::metadata::catalog::CatalogView;

/// Milliseconds between two looks at what may go. An artifact goes at the second look that finds it of no
/// use: one that a policy drops and takes up again at once stays.
const SCAN_INTERVAL_MS: u64 = 5_000;
/// Milliseconds for which an artifact that was packed or pushed here stays, signed or not.
const FRESH_TTL_MS: u64 = 600_000;
/// Seconds for which an artifact that an operator asked for stays.
const PIN_TTL_S: i64 = 7 * 24 * 3_600;
/// Artifacts that operators asked for and that stay; beyond it the oldest goes. Bounds disk and memory.
const MAX_PINS: usize = 256;

/// What is remembered between two looks.
#[derive(Debug, Default)]
pub(super) struct RetentionState {
    scan_at_ms: u64,
    /// Of no use at the last look.
    candidates: BTreeSet<Digest>,
    /// Asked for by an operator, and until when each stays.
    pub(super) pins: BTreeMap<Digest, UtcTime>,
    /// Packed or pushed here, and until when each stays.
    fresh: BTreeMap<Digest, u64>,
    /// Artifacts that lost their manifests, or pieces that were there, and the bytes
    /// that each takes.
    damaged: BTreeMap<Digest, u64>,
    /// Version of the timestamp by which small files were tidied last.
    pruned_version: u64,
    /// Copies went because the disk had no room for something that is wanted.
    pub(super) has_evicted: bool,
}

/// An artifact that is here, and why it stays.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryEntry {
    pub artifact: Digest,
    /// Its bytes when whole.
    pub length: u64,
    /// Verified bytes that are here.
    pub bytes_done: u64,
    /// Why it stays; `None` where it goes.
    pub need: Option<Need>,
}

impl Engine {
    /// Artifacts that the store holds and cannot open, for their manifests rotted, with the bytes that each
    /// takes. Those that are needed are taken up again with a manifest of a neighbour's; the others go.
    pub(super) fn add_damaged(&mut self, found: Vec<(Digest, u64)>) {
        self.retention.damaged.extend(found);
        if self.config.is_seed {
            // It had all of what it lists when it was published.
            let is_partial = |artifact: &&Digest| self.fetch.have(artifact).is_some_and(|have| !have.is_full());
            let partial: Vec<Digest> = self.wanted.known().filter(is_partial).copied().collect();
            for artifact in partial {
                self.mark_damaged(&artifact);
            }
        }
    }

    /// An artifact lost pieces that it had.
    pub(super) fn mark_damaged(&mut self, artifact: &Digest) {
        let length = self.fetch.view(artifact).map_or(0, |transfer| transfer.bytes_total);
        self.retention.damaged.insert(*artifact, length);
    }

    /// An artifact is whole.
    pub(super) fn mark_repaired(&mut self, artifact: &Digest) {
        self.retention.damaged.remove(artifact);
    }

    /// What is damaged, is needed for more than being repaired, and is not whole yet.
    pub(super) fn to_repair(&self, view: &CatalogView) -> Vec<Arc<Release>> {
        if self.retention.damaged.is_empty() {
            return Vec::new();
        }
        let is_needed =
            |stored: &InventoryEntry| stored.need.is_some_and(|need| !matches!(need, Need::Fetched | Need::Doubt));
        let is_damaged = |stored: &InventoryEntry| {
            self.retention.damaged.contains_key(&stored.artifact) && !self.fetch.is_complete(&stored.artifact)
        };
        let damaged = self.inventory().into_iter().filter(is_damaged);
        damaged.filter(is_needed).filter_map(|stored| view.release_of(&stored.artifact).cloned()).collect()
    }

    /// An artifact was packed or pushed here: it stays for a while, whether or not anything names it yet.
    pub(super) fn keep_fresh(&mut self, artifact: &Digest, now: Now) {
        self.retention.fresh.insert(*artifact, now.mono_ms + FRESH_TTL_MS);
    }

    /// An operator asked for an artifact: it stays where it can be found.
    pub(super) fn pin(&mut self, artifact: &Digest, now: Now) {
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

    /// Artifacts here that nothing needs. Empty while the set in force is not one to remove anything by.
    pub(super) fn unneeded(&self) -> Vec<Digest> {
        self.inventory().into_iter().filter(|stored| stored.need.is_none()).map(|stored| stored.artifact).collect()
    }

    /// The set in force, if it is one to remove anything by.
    pub(super) fn sound_catalog(&self) -> Option<&Arc<CatalogView>> {
        // A seed may have the only copy of a release that a later version lists.
        let is_readable = |view: &CatalogView| !self.config.is_seed || view.refused.is_empty();
        let is_sound = |view: &&Arc<CatalogView>| {
            view.trusted.is_complete() && view.contradictions.is_empty() && view.altered.is_empty() && is_readable(view)
        };
        self.catalog.view().filter(is_sound).filter(|_| self.catalog.needed_files().is_empty())
    }

    /// Every artifact here, and why it stays.
    pub fn inventory(&self) -> Vec<InventoryEntry> {
        let view = self.sound_catalog();
        // What is about to be repaired is as good as whole: it stays for what it stayed for before.
        let is_whole =
            |artifact: &Digest| self.fetch.is_complete(artifact) || self.retention.damaged.contains_key(artifact);
        let keeper = Keeper {
            is_seed: self.config.is_seed,
            platform: &self.config.platform,
            subscriptions: &self.subscriptions,
            depth: self.config.settings.keep_releases.max(1),
            cache_limit_bytes: self.config.settings.cache_limit_bytes,
            is_whole: &is_whole,
        };
        let needed = view.map(|view| needed(view, &keeper));
        let need_of = |artifact: &Digest| {
            let Some(needed) = &needed else { return Some(Need::Doubt) };
            let otherwise = [
                (self.wanted.get(artifact).is_some() || self.requested.contains(artifact), Need::Fetched),
                (self.retention.pins.contains_key(artifact), Need::Pinned),
                (self.retention.fresh.contains_key(artifact), Need::Fresh),
                (self.pushes.keeps(artifact), Need::Pushed),
            ];
            let found = otherwise.into_iter().find_map(|(holds, need)| holds.then_some(need));
            needed.get(artifact).copied().or(found)
        };
        let stored = |artifact: &Digest| {
            let transfer = self.fetch.view(artifact)?;
            let (length, bytes_done) = (transfer.bytes_total, transfer.bytes_done);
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

    /// Removes artifacts that only other nodes need, the oldest first, because the disk lacks `bytes` for what is wanted.
    /// A seed keeps what is listed.
    pub(super) fn evict_copies(&mut self, bytes: u64) {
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

    /// The place of an artifact by age: what is listed is in the order of versions, and what is not comes before all of it.
    fn age_rank(&self, artifact: &Digest) -> Option<usize> {
        self.catalog.view()?.releases.iter().position(|release| release.artifact == *artifact)
    }

    /// Artifacts that any channel is at.
    fn offered_artifacts(&self) -> BTreeSet<Digest> {
        let Some(view) = self.catalog.view() else { return BTreeSet::new() };
        view.releases.iter().filter(|release| view.offers(release)).map(|release| release.artifact).collect()
    }

    /// Takes up the artifacts of a store. If there are more than a node can serve, those that no channel points to are
    /// left out.
    pub(super) fn track_stored(&mut self, artifacts: Vec<(Arc<Manifest>, Option<Bitmap>)>, now: Now) {
        let offered = self.offered_artifacts();
        let (first, others): (Vec<_>, Vec<_>) =
            artifacts.into_iter().partition(|(manifest, _)| offered.contains(manifest.artifact()));
        for (manifest, have) in first.into_iter().chain(others) {
            if self.config.is_seed {
                // A push may have been under way, and goes on soon.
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

    /// Stops speaking of one artifact that no channel is at, for one that was just packed. It stays in the
    /// store. False where there is none.
    pub(super) fn untrack_oldest(&mut self) -> bool {
        let offered = self.offered_artifacts();
        let can_go = |artifact: &&Digest| {
            !offered.contains(artifact) && self.wanted.get(artifact).is_none() && self.fetch.contains(artifact)
        };
        // What is to stay for a while comes last.
        let age = |artifact: &&Digest| (self.retention.fresh.get(artifact), self.age_rank(artifact));
        let oldest = self.wanted.known().filter(can_go).min_by_key(age);
        let Some(oldest) = oldest.copied() else { return false };
        self.forget_artifact(&oldest);
        true
    }

    /// Looks at what may go, now and then.
    pub(super) fn collect_garbage(&mut self, now: Now) {
        if now.mono_ms < self.retention.scan_at_ms {
            return;
        }
        self.retention.scan_at_ms = now.mono_ms + SCAN_INTERVAL_MS;
        // Once its release was listed, an artifact stays for that, and goes when the release retires.
        let view = self.catalog.view();
        let is_listed = |artifact: &Digest| view.is_some_and(|view| view.release_of(artifact).is_some());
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
        // Manifests that came for what is not wanted any more, and that the store never opened.
        let is_stray = |artifact: &&Digest| {
            self.wanted.get(artifact).is_none() && !self.wanted.is_opening(artifact) && !self.fetch.contains(artifact)
        };
        let strays: Vec<Digest> = self.wanted.known().filter(is_stray).copied().collect();
        for artifact in strays {
            self.wanted.forget(&artifact);
        }
        self.prune_small_files();
    }

    pub(super) fn remove_artifacts(&mut self, artifacts: Vec<Digest>) {
        for artifact in &artifacts {
            self.forget_artifact(artifact);
        }
        if !artifacts.is_empty() {
            self.push(StoreEffect::Remove { artifacts });
        }
    }

    /// Nothing of an artifact is asked for or served any more; neighbours that know of it are told.
    fn forget_artifact(&mut self, artifact: &Digest) {
        let outcome = self.fetch.remove(artifact);
        self.effects.extend(outcome.effects.into_iter().map(Effect::Swarm));
        self.wanted.forget(artifact);
        self.retention.candidates.remove(artifact);
        self.retention.damaged.remove(artifact);
    }

    /// Old channel policies and notes are named by nothing once a newer set is in force.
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
