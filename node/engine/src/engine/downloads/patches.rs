//! Drives patches (delta updates): each is chosen, fetched like an artifact, installed, and applied by the store. See
//! [`crate::transfer::patches`].

use std::sync::Arc;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::release::Release;

use crate::engine::Engine;
use crate::install::Subscription;
use crate::io::{Effect, EventKind, FailureCause, NodeEvent, Now, PatchStep, StepFailure, StoreEffect};
use crate::metadata::catalog::{CatalogView, DownloadTarget};

impl Engine {
    /// The files to download for a release: patches, or the artifact.
    pub(crate) fn files_for(&mut self, release: &Arc<Release>, view: &CatalogView, now: Now) -> Vec<DownloadTarget> {
        if self.patches.is_deferred(&release.artifact, now.mono_ms) && self.is_for_others(&release.artifact) {
            return Vec::new();
        }
        let installed = usable_tree(&self.subscriptions, release).map(|(_, tree)| tree);
        let entitlement = self.own_entitlement();
        match self.patches.choose(release, installed, &entitlement, view, &self.fetch, now.mono_ms) {
            Some(step) => step.chain().map(|step| DownloadTarget::from(&*step.patch)).collect(),
            None => vec![DownloadTarget::from(&**release)],
        }
    }

    /// Releases that were installed from patches, and whose artifacts are now needed: by a neighbour, or by the clients
    /// of this node's HTTP server. Packing reads and compresses the whole release, so it waits for such a need.
    pub(crate) fn to_reconstruct(&self, view: &CatalogView) -> Vec<Arc<Release>> {
        let is_needed = |artifact: &Digest| {
            self.config.http.is_some() || self.patches.demanded.contains(artifact) && !self.patches.has_failed(artifact)
        };
        let came_as_patch = |artifact: &Digest| {
            let mut patches = view.patches.iter().filter(|patch| patch.to == *artifact);
            !self.has_artifact(artifact) && patches.any(|patch| self.has_artifact(&patch.sha256))
        };
        let needed = self.subscriptions.iter().filter(|subscription| {
            subscription.installed_artifact().is_some_and(|artifact| is_needed(artifact) && came_as_patch(artifact))
        });
        needed.filter_map(|s| s.listed(s.installed.as_ref()?, view, &self.config.platform)).cloned().collect()
    }

    /// Notes that a neighbour wants the artifact of the release for which `is_meant` holds, if that release is
    /// installed or being installed here, and its artifact is not stored.
    pub(crate) fn note_demand(&mut self, is_meant: impl Fn(&Release) -> bool, now: Now) {
        let Some(view) = self.catalog.view() else { return };
        let own = self.subscriptions.iter().flat_map(|s| [s.installed_artifact().copied(), s.target_artifact()]);
        let mut lacking = own.flatten().filter(|artifact| !self.has_artifact(artifact));
        let demanded = lacking.find(|artifact| view.releases_with(*artifact).any(|release| is_meant(release)));
        if demanded.is_some_and(|artifact| self.patches.demanded.insert(artifact)) {
            self.reconcile(now);
        }
    }

    /// Abandons stalled patch downloads, and applies downloaded patches: to an installed tree where that is enough, and
    /// otherwise to reconstruct the artifact. `for_install` are the releases that subscriptions want, and `in_full`
    /// those whose artifacts are needed for anything else.
    pub(crate) fn reconcile_patches(
        &mut self,
        for_install: &[Arc<Release>],
        in_full: &[Arc<Release>],
        view: &CatalogView,
        now: Now,
    ) {
        let has = |releases: &[Arc<Release>], artifact: &Digest| releases.iter().any(|one| one.artifact == *artifact);
        let is_own = |artifact: &Digest| {
            let mut own =
                self.subscriptions.iter().flat_map(|s| [s.installed_artifact().copied(), s.target_artifact()]);
            own.any(|own| own == Some(*artifact))
        };
        self.patches.prune(
            |artifact| view.lists_artifact(artifact) || self.pushes.needs(artifact),
            |artifact| {
                let is_wanted = has(for_install, artifact) || has(in_full, artifact) || is_own(artifact);
                is_wanted && !self.fetch.is_complete(artifact) || self.pushes.needs(artifact)
            },
        );
        for step in self.patches.take_arrived(&self.fetch) {
            if self.is_tree_enough(&step) && !has(in_full, &step.to.artifact) {
                let text = format!("{} is downloaded and verified, as a {step}", step.to.id);
                self.emit_for(&step.to, EventKind::FetchComplete, text);
            }
        }
        let is_idle = self.peers.ready().is_empty() || self.pause_reason().is_some();
        for artifact in self.patches.stalled(&self.fetch, is_idle, now.mono_ms) {
            self.patch_failed(&artifact, "no peer sends it");
        }
        let downloaded: Vec<PatchStep> = self.patches.downloaded().cloned().collect();
        for step in &downloaded {
            self.each_subscription(|subscription| subscription.patch_complete(step));
        }
        let may_apply = |step: &&PatchStep| {
            let artifact = &step.to.artifact;
            let is_needed = has(in_full, artifact)
                || self.subscriptions.iter().any(|subscription| subscription.is_fetching(artifact))
                || self.pushes.needs(artifact)
                || has(for_install, artifact) && !self.is_tree_enough(step);
            is_needed && !self.subscriptions.iter().any(|s| s.is_patching(artifact, now.mono_ms))
        };
        if let Some(step) = downloaded.iter().find(may_apply).cloned()
            && self.patches.start(&step.to.artifact)
        {
            let directory = usable_tree(&self.subscriptions, &step.to).map(|(directory, _)| directory.clone());
            self.push(StoreEffect::Patch { step, directory });
        }
    }

    /// Whether a subscription has the tree to which `step` leads, or can make it from its own.
    fn is_tree_enough(&self, step: &PatchStep) -> bool {
        let tree = usable_tree(&self.subscriptions, &step.to);
        tree.is_some_and(|(_, tree)| *tree == step.to.artifact || step.applies_to_tree(tree))
    }

    /// Whether only other nodes still need `artifact`, because its release is already installed on this machine.
    fn is_for_others(&self, artifact: &Digest) -> bool {
        !self.requested.contains_key(artifact)
            && !self.subscriptions.iter().any(|subscription| subscription.is_fetching(artifact))
            && self.subscriptions.iter().any(|subscription| subscription.installed_artifact() == Some(artifact))
    }

    /// Abandons a patch. `file` is the digest of the patch, or of the artifact that it produces. The next
    /// reconciliation downloads the whole artifact instead.
    pub(crate) fn patch_failed(&mut self, file: &Digest, reason: &str) {
        // An earlier failure to patch the tree is the root cause: the artifact is needed only because of it.
        let cause = self.subscriptions.iter().find_map(|subscription| subscription.patch_error(file));
        let reason = cause.unwrap_or(reason).to_owned();
        for step in self.patches.fail(file, &reason) {
            let is_fetched = self.config.http.is_some() || !self.is_for_others(&step.to.artifact);
            let next = if is_fetched { "fetching the whole release" } else { "other nodes cannot fetch it from here" };
            let from = &step.base().id.version;
            let to = &step.to.id;
            let text = format!("the patch from {from} to {to} cannot be used: {reason}; {next}");
            self.emit_for(&step.to, EventKind::FetchStopped, text);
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

    /// The chain of patches that the node has chosen for `artifact` since it started, unless that has failed.
    pub fn patch_used_for(&self, artifact: &Digest) -> Option<&PatchStep> {
        self.patches.used(artifact)
    }

    /// The completely downloaded chain whose last patch is the file `patch`.
    pub fn chain_ending_with(&self, patch: &Digest) -> Option<&PatchStep> {
        self.patches.arrived().find(|step| step.patch.sha256 == *patch)
    }

    /// Describes how the node fetched an artifact since the node started, such as "fetched as a patch from ...". `None`
    /// if there was no older release to patch.
    pub fn describe_fetch(&self, artifact: &Digest) -> Option<String> {
        let step = self.patches.used(artifact);
        let whole = || Some(format!("fetched as a whole: {}", self.patches.full_fetch_reason(artifact)?));
        step.map(|step| format!("fetched as a {step}")).or_else(whole)
    }

    pub(crate) fn emit_for(&mut self, release: &Release, kind: EventKind, text: String) {
        let product = Some(release.id.product.clone());
        let version = Some(release.id.version.clone());
        self.push(Effect::Event(NodeEvent { kind, product, version, peer: None, text }));
    }
}

/// The install directory whose tree helps most in making `release`, and the artifact of that tree: `release` itself, or
/// else another release of its product.
fn usable_tree<'a>(subscriptions: &'a [Subscription], release: &Release) -> Option<(&'a String, &'a Digest)> {
    let of_product = subscriptions.iter().filter(|subscription| subscription.spec.product == release.id.product);
    let trees = of_product.filter_map(|s| Some((s, s.spec.directory.as_ref()?, s.usable_tree(&release.artifact)?)));
    let best =
        trees.min_by_key(|(s, _, tree)| (**tree != release.artifact, s.target_artifact() != Some(release.artifact)));
    best.map(|(_, directory, tree)| (directory, tree))
}
