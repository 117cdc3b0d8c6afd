//! Drives patches (delta updates): each is chosen, fetched like an artifact, installed, and applied by the store. See
//! [`crate::transfer::patches`].

use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;

use crate::engine::Engine;
use crate::install::Subscription;
use crate::io::{Effect, EventKind, FailureCause, InstallState, NodeEvent, Now, PatchStep, StepFailure, StoreEffect};
use crate::metadata::catalog::{CatalogView, DownloadTarget};

impl Engine {
    /// The files to download for a release: patches, or the artifact.
    pub(crate) fn files_for(&mut self, release: &Arc<Release>, view: &CatalogView, now: Now) -> Vec<DownloadTarget> {
        if self.patches.is_deferred(&release.artifact, now.mono_ms) && self.is_for_others(&release.artifact) {
            return Vec::new();
        }
        let mut installed = self.subscriptions.iter().filter_map(Subscription::installed_artifact);
        let installed = installed.find(|installed| **installed == release.artifact);
        let Some(step) = self.patches.choose(release, installed, view, &self.fetch, now.mono_ms) else {
            return vec![DownloadTarget::from(&**release)];
        };
        // An artifact between two patches stays until the second is applied.
        let is_made = |step: &PatchStep| self.fetch.is_complete(&step.to.artifact);
        let download = |step: &PatchStep| {
            if is_made(step) { DownloadTarget::from(&*step.to) } else { DownloadTarget::from(&*step.patch) }
        };
        step.chain().map(download).collect()
    }

    /// Releases that were installed from patches, and whose artifacts must still be reconstructed for other nodes.
    pub(crate) fn to_reconstruct(&self, view: &CatalogView) -> Vec<Arc<Release>> {
        let is_stored = |file: &Digest| self.fetch.is_complete(file);
        let came_as_patch = |release: &&Arc<Release>| {
            let mut patches = view.patches.iter().filter(|patch| patch.to == release.artifact);
            !is_stored(&release.artifact) && patches.any(|patch| is_stored(&patch.sha256))
        };
        let installed = self.subscriptions.iter().filter_map(|subscription| subscription.installed.as_ref());
        installed.filter_map(|installed| view.release_of(&installed.artifact)).filter(came_as_patch).cloned().collect()
    }

    /// Abandons stalled patch downloads, and applies downloaded patches. A patch is applied first to install its
    /// release, and then to reconstruct the release's artifact.
    pub(crate) fn reconcile_patches(&mut self, view: &CatalogView, now: Now) {
        self.patches.prune(|artifact| view.release_of(artifact).is_some() || self.pushes.needs(artifact));
        let is_idle = self.peers.ready().is_empty() || self.pause_reason().is_some();
        for artifact in self.patches.stalled(&self.fetch, is_idle, now.mono_ms) {
            self.patch_failed(&artifact, "no peer sends it");
        }
        let complete: Vec<PatchStep> = self.patches.downloaded(&self.fetch).cloned().collect();
        for step in &complete {
            self.each_subscription(|subscription| subscription.patch_complete(step));
        }
        let may_apply =
            |step: &PatchStep| !self.subscriptions.iter().any(|s| s.is_patching(&step.to.artifact, now.mono_ms));
        if let Some(step) = self.patches.start_next(&self.fetch, may_apply) {
            let tree = self.subscriptions.iter().find_map(|subscription| subscription.tree_of(&step.to.artifact));
            self.push(StoreEffect::Patch { step, tree });
        }
    }

    /// Whether only other nodes still need `artifact`, because its release is already installed on this machine.
    fn is_for_others(&self, artifact: &Digest) -> bool {
        let waits = |subscription: &Subscription| {
            subscription.state() == InstallState::Fetching && subscription.target_artifact() == Some(*artifact)
        };
        !self.requested.contains(artifact)
            && !self.patches.is_base(artifact)
            && !self.subscriptions.iter().any(waits)
            && self.subscriptions.iter().any(|subscription| subscription.tree_of(artifact).is_some())
    }

    /// Abandons a patch. `file` is the digest of the patch, or of the artifact that it produces. The next
    /// reconciliation downloads the whole artifact instead.
    pub(crate) fn patch_failed(&mut self, file: &Digest, reason: &str) {
        // An earlier failure to patch the tree is the root cause: the artifact is needed only because of it.
        let cause = self.subscriptions.iter().find_map(|subscription| subscription.patch_error(file));
        let reason = cause.unwrap_or(reason).to_owned();
        if let Some(PatchStep { from, to, .. }) = self.patches.fail(file, &reason) {
            let text = format!(
                "the patch from {} to {} cannot be used: {reason}; fetching the whole release",
                from.id.version, to.id
            );
            self.emit_for(&to, EventKind::FetchStopped, text);
        }
    }

    /// Handles the result of reconstructing an artifact from a patch.
    pub(crate) fn on_patched(&mut self, artifact: &Digest, result: Result<Arc<Manifest>, StepFailure>, now: Now) {
        match result {
            Ok(manifest) => {
                // The result replaces any partial download.
                let outcome = self.fetch.remove(artifact);
                self.effects.extend(outcome.effects.into_iter().map(Effect::Swarm));
                if self.track(&manifest, Bitmap::full(manifest.piece_count())) {
                    self.patches.succeeded(artifact);
                    return self.artifact_complete(artifact, now);
                }
                self.patch_failed(artifact, "this node holds too many artifacts");
            }
            Err(failure) if failure.cause == FailureCause::Environment && self.is_for_others(artifact) => {
                self.patches.defer(artifact, now.mono_ms);
            }
            Err(failure) => self.patch_failed(artifact, &failure.reason),
        }
        self.reconcile(now);
    }

    /// The patch that is being downloaded or applied to produce `artifact`; `None` if there is no such patch.
    pub fn patch_under_way(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.patches.active(artifact)
    }

    /// The patch from which the node reconstructed `artifact`; `None` if no patch produced it since the node started.
    pub fn patched_by(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.patches.applied(artifact)
    }

    /// Describes how the node fetched an artifact since the node started, such as "fetched as a patch from ...". `None`
    /// if there was no older release to patch.
    pub fn describe_fetch(&self, artifact: &Digest) -> Option<String> {
        let step = self.patches.used(artifact);
        let whole = || Some(format!("fetched as a whole: {}", self.patches.full_fetch_reason(artifact)?));
        step.map(|step| format!("fetched as a {step}")).or_else(whole)
    }

    pub(crate) fn emit_for(&mut self, release: &Release, kind: EventKind, text: String) {
        let (product, version) = (Some(release.id.product.clone()), Some(release.id.version.clone()));
        self.push(Effect::Event(NodeEvent { kind, product, version, peer: None, text }));
    }
}
