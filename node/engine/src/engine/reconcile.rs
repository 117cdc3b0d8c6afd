//! Reconciles the node with its desired state: plans every subscription and requests the artifacts that it needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Platform;
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;

use super::{Engine, EngineConfig};
use crate::install::maintenance::OwnWindows;
use crate::install::plan::{PlanAction, PlanInput, PlanVerdict, plan};
use crate::install::{Builds, PlanContext, Recovered, Subscription, SubscriptionSpec, transaction_id};
use crate::io::{Effect, InstallResponse, Now};
use crate::metadata::catalog::{CatalogView, DownloadTarget};
use crate::transfer::wanted::DownloadAction;

/// Time for which a node that has just started waits for fresh metadata, if no neighbour responds.
const METADATA_TIMEOUT_MS: u64 = 5_000;
/// Timeout for a seed's hello after a start, if neighbours respond and have no newer metadata.
const SEED_HELLO_TIMEOUT_MS: u64 = 3_000;
/// Timeout for newer metadata that a neighbour claims to have. Bounds the delay that a false claim causes.
const NEWER_HEAD_TIMEOUT_MS: u64 = 30_000;

impl Engine {
    /// Handles the result of an install step that the installer ran in `directory`.
    pub(super) fn step_ended(&mut self, directory: &str, response: InstallResponse, now: Now) {
        if let InstallResponse::Removed { result } = response {
            return self.on_removed(directory, result, now);
        }
        let is_periodic = matches!(response, InstallResponse::Inspected { .. } | InstallResponse::Checked { .. });
        let has_neighbour = self.has_neighbour();
        let found = self.subscriptions.iter_mut().find(|s| s.spec.directory.as_deref() == Some(directory));
        let Some(subscription) = found else { return };
        subscription.has_neighbour = has_neighbour;
        subscription.on_response(response, now.mono_ms);
        let effects = subscription.take_effects();
        // Inspections and checks are frequent, and a reconciliation plans every subscription.
        let has_changed = !is_periodic || !effects.is_empty() || subscription.is_awaited() || subscription.needs_plan();
        self.effects.extend(effects);
        if has_changed {
            self.ticks.note_activity(now);
            self.reconcile(now);
        }
    }

    /// Whether the node has a session with another node, or reaches a web seed.
    fn has_neighbour(&self) -> bool {
        self.peers.sessions().values().any(|session| session.hello.is_some()) || self.reaches_web_seed()
    }

    /// Applies `act` to every subscription, and collects the effects.
    pub(super) fn each_subscription(&mut self, mut act: impl FnMut(&mut Subscription)) {
        for subscription in &mut self.subscriptions {
            act(subscription);
            self.effects.extend(subscription.take_effects());
        }
    }

    /// Decides what each subscription should install, and downloads exactly the artifacts that those installs need.
    /// Idempotent.
    pub(super) fn reconcile(&mut self, now: Now) {
        for file in self.catalog.needed_files() {
            self.requests.add(file, None);
        }
        self.apply_brakes(now);
        let view = self.braked_catalog().cloned();
        if let Some(view) = &view {
            self.reconcile_assigned(view, now);
            self.subscribe_platforms(view, now);
        }
        self.apply_seed_hold();
        // A rollback and a restart need no metadata.
        let prefetch = self.plan_all(view.as_deref(), now);
        self.remove_unassigned(now);
        let Some(view) = view else { return };
        let installing = self.subscriptions.iter().filter_map(|subscription| subscription.wanted().cloned());
        let for_install: Vec<Arc<Release>> = installing.chain(prefetch).collect();
        let mut in_full: Vec<Arc<Release>> =
            self.requested.keys().filter_map(|artifact| self.release_for(artifact).cloned()).collect();
        in_full.extend(self.to_repair());
        in_full.extend(self.to_reconstruct(&view));
        in_full.extend(self.missing_to_fetch(now));
        in_full.extend(self.for_last_stage(&view, now));
        let wanted = [&for_install[..], &in_full].concat();
        let mut downloads: Vec<DownloadTarget> =
            wanted.iter().flat_map(|release| self.files_for(release, &view, now)).collect();
        downloads.extend(self.pushed_downloads(&view, now));
        for download in &downloads {
            self.ensure_download(download, now);
        }
        for gone in self.wanted.retain(|artifact| downloads.iter().any(|download| download.sha256 == *artifact)) {
            // Stop requesting the manifest. A peer that still sends it is not at fault.
            self.requests.remove(&MetaFile::Manifest { sha256: gone.manifest.sha256 });
            let outcome = self.fetch.unwant(&gone.sha256);
            self.effects.extend(outcome.effects.into_iter().map(Effect::Swarm));
        }
        self.reconcile_patches(&for_install, &in_full, &view, now);
        let complete: Vec<Digest> =
            wanted.iter().map(|release| release.artifact).filter(|artifact| self.fetch.is_complete(artifact)).collect();
        self.notify_complete(&complete);
    }

    /// The releases that mirrors need for clients in the last stage, while the node's own stage has a newer one.
    fn for_last_stage(&self, view: &CatalogView, now: Now) -> Vec<Arc<Release>> {
        let mirrors = self.subscriptions.iter().filter(|subscription| subscription.spec.directory.is_none());
        let releases = mirrors.filter_map(|mirror| {
            let spec = &mirror.spec;
            let own = &mirror.wanted()?.id.version;
            let labels = Labels::new();
            let last = PlanInput::new(&spec.product, &spec.channel, spec.platform(&self.config.platform), &labels);
            let plan = plan(Some(view), &last, now.wall);
            plan.offered.filter(|release| plan.verdict == PlanVerdict::Install && release.id.version < *own)
        });
        releases.collect()
    }

    /// Adds a subscription for each platform that has builds of its own, for products that this node mirrors for all
    /// platforms.
    fn subscribe_platforms(&mut self, view: &CatalogView, now: Now) {
        let own = &self.config.platform;
        let all = self.subscriptions.iter().map(|s| &s.spec).filter(|spec| spec.builds == Builds::All);
        let mut found = Vec::new();
        for spec in all {
            let builds = view.releases_of(&spec.product).iter();
            let mut platforms: BTreeSet<&Platform> = builds.map(|release| &release.id.platform).collect();
            // The mirror's own subscription covers these builds.
            if !platforms.remove(own) {
                platforms.remove(&Platform::any());
            }
            found.extend(
                platforms.into_iter().map(|p| SubscriptionSpec { builds: Builds::For(p.clone()), ..spec.clone() }),
            );
        }
        for spec in found {
            if !self.subscriptions.iter().any(|subscription| subscription.spec == spec) {
                self.subscriptions.push(Subscription::restore(spec, Recovered::default(), now.mono_ms));
            }
        }
    }

    /// The monotonic time until which installs wait for fresh metadata, after a start or a suspend. A release may have
    /// been yanked meanwhile.
    fn metadata_deadline_ms(&mut self, now: Now) -> Option<u64> {
        if self.config.is_seed || self.config.adopt_wait_ms == 0 {
            return None;
        }
        if now.has_slept(self.last_tick) {
            // The next tick notices the suspend.
            return Some(now.mono_ms + METADATA_TIMEOUT_MS);
        }
        if self.is_synced {
            return None;
        }
        let claims = self.peers.claimed_versions(self.woke_ms);
        let own = self.versions();
        let timeout_ms = match () {
            // A node without metadata cannot act on any that is outdated.
            () if own.timestamp == 0 => 0,
            () if claims.values().any(|claim| claim.exceed(own)) => NEWER_HEAD_TIMEOUT_MS,
            () if claims.keys().any(|peer| self.peers.is_seed(peer)) => 0,
            () if claims.is_empty() => METADATA_TIMEOUT_MS,
            () => SEED_HELLO_TIMEOUT_MS,
        };
        let deadline_ms = Some(self.woke_ms + timeout_ms).filter(|deadline_ms| now.mono_ms < *deadline_ms);
        self.is_synced = deadline_ms.is_none();
        deadline_ms
    }

    /// Plans every subscription, and has the plans carried out. Returns the releases to download ahead of their install.
    fn plan_all(&mut self, view: Option<&CatalogView>, now: Now) -> Vec<Arc<Release>> {
        let mut prefetch = Vec::new();
        let takes_turns = view.is_some_and(|view| self.update_groups(view, now));
        let has_neighbour = self.has_neighbour();
        let entitlement = self.own_entitlement();
        let turn_denial = self.own_turn(now).err();
        let metadata_deadline_ms = self.metadata_deadline_ms(now);
        let context = PlanContext {
            turn_denial: turn_denial.as_deref(),
            metadata_deadline_ms,
            ..self.config.plan_context(view, &self.windows, now)
        };
        for subscription in &mut self.subscriptions {
            subscription.takes_turns = takes_turns;
            subscription.has_neighbour = has_neighbour;
            let is_stored = subscription.installed_artifact().is_some_and(|artifact| self.fetch.is_complete(artifact));
            let plan = subscription.next_plan(&context, is_stored);
            let patch = match (&plan.action, view) {
                (Some((_, PlanAction::Install { release, .. })), Some(view)) => self.patches.choose(
                    release,
                    subscription.usable_tree(&release.artifact),
                    &entitlement,
                    view,
                    &self.fetch,
                    now.mono_ms,
                ),
                _ => None,
            };
            if plan.may_fetch_ahead() {
                prefetch.extend(plan.offered.clone());
            }
            subscription.carry_out(plan, || transaction_id(self.rng.random()), patch, now);
            self.effects.extend(subscription.take_effects());
        }
        prefetch
    }

    fn ensure_download(&mut self, download: &DownloadTarget, now: Now) {
        let id = download.sha256;
        let held = self.fetch.is_complete(&id);
        let known = self.fetch.contains(&id);
        match self.wanted.want(download, held, known, now.mono_ms) {
            DownloadAction::RequestManifest(file) => self.requests.add(file, None),
            DownloadAction::Open(manifest) => self.open(&manifest),
            DownloadAction::Fetch => {
                let outcome = self.fetch.want(id, now.mono_ms);
                self.apply_outcome(outcome, now);
            }
            DownloadAction::Nothing => {}
        }
    }
}

impl EngineConfig {
    /// The context for plans of a node that waits neither for a turn nor for metadata.
    pub(super) fn plan_context<'a>(
        &'a self,
        view: Option<&'a CatalogView>,
        windows: &'a OwnWindows,
        now: Now,
    ) -> PlanContext<'a> {
        let platform = &self.platform;
        let labels = &self.settings.labels;
        let node_id = self.me.as_bytes();
        PlanContext { view, platform, labels, node_id, windows, turn_denial: None, metadata_deadline_ms: None, now }
    }
}
