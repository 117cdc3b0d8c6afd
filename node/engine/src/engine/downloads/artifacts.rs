//! Artifacts in the store: opened, checked and completed.

use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;

use crate::engine::Engine;
use crate::install::Subscription;
use crate::io::{Effect, EventKind, Now, StoreEffect};
use crate::metadata::catalog::DownloadTarget;
use crate::transfer::wanted::DownloadStage;

/// Minimum interval between two full hash checks of an artifact with an unreadable block.
const RECHECK_INTERVAL_MS: u64 = 60_000;

impl Engine {
    /// The release under whose name this node downloads and shows `artifact`: the one that it wants or has installed,
    /// or else the newest with that artifact, of a subscribed product if possible.
    pub fn release_for(&self, artifact: &Digest) -> Option<&Arc<Release>> {
        self.catalog.view()?.releases_with(*artifact).max_by_key(|release| {
            let own =
                || self.subscriptions.iter().filter(|subscription| subscription.spec.product == release.id.product);
            let is_wanted = own()
                .filter_map(Subscription::wanted)
                .chain(self.requested.get(artifact))
                .any(|wanted| wanted.id == release.id);
            let runs_here = own().any(|s| release.id.platform.runs_on(s.spec.platform(&self.config.platform)));
            let is_installed = own().flat_map(|s| &s.installed).any(|tree| tree.version == release.id.version);
            (is_wanted, runs_here, is_installed)
        })
    }

    /// The files that this node wants, each under the path of the release or patch that it wants it for.
    pub fn downloads(&self) -> impl Iterator<Item = &DownloadTarget> {
        self.wanted.downloads()
    }

    /// Adds a complete artifact that was packed on this node. The node serves it, and retains it for a while even if no
    /// metadata lists it.
    pub(crate) fn add_artifact(&mut self, manifest: &Arc<Manifest>, now: Now) {
        self.keep_fresh(manifest.artifact(), now);
        if self.fetch.have(manifest.artifact()).is_some_and(|have| !have.is_full()) {
            // The store has replaced the pieces that were downloaded so far.
            self.forget_artifact(manifest.artifact());
        }
        let have = Bitmap::full(manifest.piece_count());
        if !self.track(manifest, have.clone()) && self.untrack_oldest() {
            self.track(manifest, have);
        }
    }

    /// Adds a stored artifact to the piece scheduler, so that its pieces can be served and missing ones downloaded.
    /// Returns false if the scheduler already has too many artifacts.
    pub(crate) fn track(&mut self, manifest: &Arc<Manifest>, have: Bitmap) -> bool {
        self.wanted.add_manifest(manifest);
        let artifact = *manifest.artifact();
        let is_tracked = self.fetch.add(artifact, manifest.clone(), have);
        self.find_owners_of(&artifact);
        self.effects.extend(self.fetch.announce(&artifact).effects.into_iter().map(Effect::Swarm));
        is_tracked
    }

    /// Requests that the store open or create an artifact, unless that is already under way.
    pub(crate) fn open(&mut self, manifest: &Arc<Manifest>) {
        if self.wanted.open(manifest) {
            self.push(StoreEffect::Open { manifest: manifest.clone() });
        }
    }

    /// Requests that the store check which pieces of an artifact are still present. Called after a read error. A full
    /// hash check of the artifact is rate-limited.
    pub(crate) fn check_artifact(&mut self, artifact: Digest, reason: &str, now: Now) {
        self.checks.retain(|_, again_ms| now.mono_ms < *again_ms);
        let hash = !self.checks.contains_key(&artifact);
        if hash {
            self.checks.insert(artifact, now.mono_ms + RECHECK_INTERVAL_MS);
            let text = format!("a stored block cannot be read: {reason}; the artifact {} is checked", artifact.short());
            self.emit(EventKind::Alarm, None, text);
        }
        let have = self.fetch.have(&artifact).cloned().unwrap_or_else(|| Bitmap::empty(0));
        self.push(StoreEffect::Check { artifact, have, hash });
    }

    /// Handles the result of the store's check of an artifact. `lost` lists the pieces that the store no longer has.
    pub(crate) fn artifact_checked(&mut self, artifact: &Digest, lost: &[u32], now: Now) {
        let was_complete = self.fetch.is_complete(artifact);
        let Some(outcome) = self.fetch.mark_lost(artifact, lost) else { return };
        self.apply_outcome(outcome, now);
        if was_complete {
            self.mark_damaged(artifact);
        }
        self.wanted.set_stage(artifact, DownloadStage::NeedManifest);
        self.reconcile(now);
    }

    pub(crate) fn artifact_opened(&mut self, manifest: &Arc<Manifest>, result: Result<Bitmap, String>, now: Now) {
        let artifact = *manifest.artifact();
        self.wanted.on_opened(&artifact);
        match result {
            Ok(have) => {
                let is_complete = have.is_full();
                if !self.track(manifest, have) {
                    let reason = "this node holds too many artifacts; remove some and restart it";
                    return self.on_store_refusal(&artifact, reason, now);
                }
                if self.wanted.get(&artifact).is_some() {
                    self.wanted.set_stage(&artifact, DownloadStage::Fetching);
                    let outcome = self.fetch.want(artifact, now.mono_ms);
                    self.apply_outcome(outcome, now);
                } else if self.config.is_seed && !is_complete {
                    // A seed had each listed artifact in full when it was published.
                    self.mark_damaged(&artifact);
                }
            }
            // Eviction has freed space since the attempt.
            Err(_) if std::mem::take(&mut self.retention.has_evicted) && self.wanted.get(&artifact).is_some() => {
                self.open(manifest);
            }
            Err(reason) => self.on_store_refusal(&artifact, &reason, now),
        }
    }

    /// Reports that the store cannot take an artifact now, and fails the patches and pushes that need the artifact.
    pub(crate) fn on_store_refusal(&mut self, artifact: &Digest, reason: &str, now: Now) {
        self.emit(EventKind::FetchStopped, None, format!("{}: {reason}", artifact.short()));
        self.patch_failed(artifact, reason);
        self.pushed_artifact_failed(artifact, reason, now);
        self.wanted.on_refused(artifact, reason.to_owned(), now.mono_ms);
    }

    pub(crate) fn artifact_complete(&mut self, artifact: &Digest, now: Now) {
        self.wanted.set_stage(artifact, DownloadStage::Complete);
        self.mark_repaired(artifact);
        let release = self.release_for(artifact).cloned();
        if self.requested.remove(artifact).is_some() {
            self.pin(artifact, now);
        }
        if let Some(release) = release {
            let how = self.patches.applied(artifact).map(|step| format!(", made with a {step}")).unwrap_or_default();
            let text = format!("{} is complete and verified{how}", release.id);
            self.emit_for(&release, EventKind::FetchComplete, text);
        }
        self.notify_complete(&[*artifact]);
        self.pushed_artifact_complete(artifact, now);
        self.reconcile(now);
    }

    /// Notifies all subscriptions that `artifacts` are complete, so that waiting installs continue.
    pub(crate) fn notify_complete(&mut self, artifacts: &[Digest]) {
        self.each_subscription(|subscription| {
            for artifact in artifacts {
                subscription.artifact_complete(artifact);
            }
        });
    }
}
