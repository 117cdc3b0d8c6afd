//! Reconciles the node with its desired state: plans every subscription and requests the artifacts that it needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Platform;
use updraft_protocol::release::Release;

use super::Engine;
use crate::install::gates::{Facts, Verdict, plan};
use crate::install::{Builds, Recovered, Subscription, SubscriptionSpec};
use crate::io::{Effect, InstallResponse, Now};
use crate::metadata::catalog::{CatalogView, DownloadTarget};
use crate::transfer::wanted::DownloadAction;

impl Engine {
    /// Handles the result of an install step that the installer ran in `directory`.
    pub(super) fn step_ended(&mut self, directory: &str, response: InstallResponse, now: Now) {
        if let InstallResponse::Removed { result } = response {
            return self.on_removed(directory, result, now);
        }
        let is_inspection = matches!(response, InstallResponse::Inspected { .. });
        let found = self.subscriptions.iter_mut().find(|s| s.spec.directory.as_deref() == Some(directory));
        let Some(subscription) = found else { return };
        subscription.answered(response, now.mono_ms);
        let is_awaited = subscription.wish.as_ref().is_some_and(|request| request.end.is_none());
        self.effects.extend(subscription.take_effects());
        // Inspections are frequent, and a reconciliation plans every subscription. One runs each second anyway.
        if !is_inspection || is_awaited {
            self.reconcile(now);
        }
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
        let Some(view) = self.catalog.view().cloned() else { return };
        self.reconcile_assigned(&view, now);
        self.subscribe_platforms(&view, now);
        let prefetch = self.plan_all(&view, now);
        let mut wanted: Vec<Arc<Release>> =
            self.subscriptions.iter().filter_map(|subscription| subscription.wanted().cloned()).collect();
        wanted.extend(self.requested.iter().filter_map(|artifact| view.release_of(artifact).cloned()));
        wanted.extend(self.to_repair(&view));
        wanted.extend(self.to_reconstruct(&view));
        wanted.extend(self.missing_to_fetch(now));
        wanted.extend(prefetch);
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
        self.reconcile_patches(&view, now);
        let complete: Vec<Digest> =
            wanted.iter().map(|release| release.artifact).filter(|artifact| self.fetch.is_complete(artifact)).collect();
        self.notify_complete(&complete);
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

    /// Decides what each subscription should install. Returns the releases to download ahead of their install.
    fn plan_all(&mut self, view: &CatalogView, now: Now) -> Vec<Arc<Release>> {
        let mut prefetch = Vec::new();
        let (takes_turns, turn) = (self.update_groups(view), self.own_turn(now));
        let waiting = self.pending_replacements(view);
        for subscription in &mut self.subscriptions {
            if let Ok(Some(policy)) = view.policy(&subscription.spec.product, &subscription.spec.channel) {
                subscription.leave_withdrawn(&policy.yanked);
            }
            subscription.takes_turns = takes_turns;
            subscription.replaces = waiting.contains(&subscription.spec.product);
            let permission = subscription.asked(&turn, now.wall);
            let at = |at_ms| now.wall.plus_seconds(seconds_until(at_ms, now.mono_ms));
            let tried_at = subscription.barred_until(now.wall);
            let facts = Facts {
                product: &subscription.spec.product,
                channel: &subscription.spec.channel,
                platform: subscription.spec.platform(&self.config.platform),
                installed: subscription.installed.as_ref().map(|installed| &installed.version),
                node_id: Some(self.config.me.as_bytes()),
                labels: &self.config.settings.labels,
                quarantine: tried_at.map(|tried_at| (&subscription.quarantine, tried_at)),
                skip_rollout: subscription.skip_rollout.as_ref(),
                holds: Some(&subscription.holds),
                put_off: subscription.put_off(now.mono_ms).map(|retry| (retry, at(retry.at_ms))).collect(),
                // Nothing changes on a machine that only holds a release.
                window: subscription.spec.directory.as_ref().map(|_| &self.windows),
                asked: permission.as_ref(),
            };
            let decision = plan(view, &facts, now.wall);
            let has_begun = |release: &Arc<Release>| subscription.is_unpacking(&release.artifact);
            let proceeds = decision.verdict == Verdict::Install
                || (decision.waits_for_its_moment() && decision.offered.as_ref().is_some_and(has_begun));
            let damaged = subscription.damaged().and_then(|(installed, damage)| {
                let has_failed = subscription.quarantine.contains_key(&installed.artifact);
                let may_change = (damage.is_fatal || self.windows.at(now.wall).open)
                    && !(has_failed && tried_at.is_some())
                    && facts.put_off.iter().all(|(retry, _)| retry.artifact != installed.artifact);
                let is_installed = |release: &&Arc<Release>| {
                    release.artifact == installed.artifact && release.id.version == installed.version
                };
                view.releases.iter().find(is_installed).filter(|_| may_change)
            });
            // A repair from a stored artifact is quick, so it comes before an update that may wait for peers.
            let is_stored = |release: &&Arc<Release>| self.fetch.is_complete(&release.artifact);
            let update = decision.offered.as_ref().filter(|_| proceeds);
            match damaged.filter(is_stored).or(update).or(damaged).cloned() {
                Some(release) => {
                    let transaction = format!("{:016x}", self.rng.random::<u64>());
                    let installed = subscription.in_place();
                    let patch = self.patches.choose(&release, installed, view, &self.fetch, now.mono_ms);
                    subscription.pursue(&release, transaction, patch);
                }
                None => subscription.abandon(),
            }
            if decision.may_fetch_ahead() {
                prefetch.extend(decision.offered.clone());
            }
            subscription.go_on(&decision, now);
            subscription.planned(decision);
            self.effects.extend(subscription.take_effects());
        }
        prefetch
    }

    fn ensure_download(&mut self, download: &DownloadTarget, now: Now) {
        let id = download.sha256;
        let (held, known) = (self.fetch.is_complete(&id), self.fetch.contains(&id));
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

/// Seconds from `now_ms` until the monotonic time `at_ms`, rounded up; 0 if that time has passed.
pub(super) fn seconds_until(at_ms: u64, now_ms: u64) -> i64 {
    i64::try_from(at_ms.saturating_sub(now_ms).div_ceil(1_000)).unwrap_or(i64::MAX)
}
