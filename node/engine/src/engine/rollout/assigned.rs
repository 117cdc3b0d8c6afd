//! Products that are assigned to this machine at the seed, by its labels.
//!
//! Signed metadata names only a product and a channel. The install directory and the activation come from this
//! machine's own settings, which the engine does not know, so it requests them with [`Effect::Subscribe`]. Products
//! that those settings name themselves are not touched.
//!
//! A product that is no longer assigned is stopped and removed. Removal requires metadata that is complete, fresh and
//! free of contradictions.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::rollout::MachineSelector;
use updraft_protocol::tuf::{Freshness, RoleName};

use crate::engine::Engine;
use crate::install::{Recovered, Subscription, SubscriptionSpec};
use crate::io::{Activation, Effect, EventKind, InstallEffect, InstallState, NodeEvent, Now};
use crate::metadata::catalog::CatalogView;
use crate::publish::policy::replaced;

/// Delay before a failed attempt to subscribe to an assigned product, or to remove a product, is retried.
const RETRY_DELAY_MS: u64 = 60_000;

/// An assigned product that has no subscription yet.
#[derive(Debug)]
struct PendingAssignment {
    channel: Channel,
    retry_ms: u64,
    /// Reason why the last attempt to subscribe failed.
    reason: Option<String>,
}

/// A product that is being removed.
#[derive(Debug)]
struct PendingRemoval {
    product: Product,
    channel: Channel,
    installed: Option<Version>,
    activation: Option<Activation>,
    /// Monotonic time of the next attempt to remove the product; `None` while an attempt is running.
    retry_ms: Option<u64>,
    /// Reason why the last attempt failed.
    reason: Option<String>,
}

/// Pending changes of this machine's assigned products: products still to subscribe to, and products still to remove.
#[derive(Debug, Default)]
pub(crate) struct AssignmentState {
    pending: BTreeMap<Product, PendingAssignment>,
    /// Products that are being removed, by install directory.
    removals: BTreeMap<String, PendingRemoval>,
    /// Products from this machine's own settings that the node could not subscribe to, each with its channel and the
    /// reason.
    refused: Vec<(Product, Channel, String)>,
}

impl AssignmentState {
    /// Whether the node failed to subscribe to a product that this machine's own settings list.
    pub(crate) fn has_failed_product(&self) -> bool {
        !self.refused.is_empty()
    }
}

/// The products assigned to a machine with `labels`, each with its channel. If several channels assign a product, an
/// assignment by label wins over `all`, and any other channel wins over `stable`.
fn assigned(view: &CatalogView, labels: &Labels) -> BTreeMap<Product, Channel> {
    let stable = Channel::stable();
    let mut found: BTreeMap<&Product, (bool, bool, &Channel)> = BTreeMap::new();
    for ((product, channel), policy) in &view.channels {
        let matching = policy.assigned_to.iter().filter(|selector| selector.includes(labels));
        let Some(is_for_all) = matching.map(MachineSelector::is_all).min() else { continue };
        let rank = (is_for_all, *channel == stable, channel);
        let best = found.entry(product).or_insert(rank);
        *best = rank.min(*best);
    }
    found.into_iter().map(|(product, (.., channel))| (product.clone(), channel.clone())).collect()
}

/// The products that `product` replaces, according to its channel. `channels` maps each product to the channel that
/// this machine follows.
fn replaced_products(
    view: &CatalogView,
    channels: &BTreeMap<Product, Channel>,
    product: &Product,
) -> BTreeSet<Product> {
    let followed = channels.get(product).map(|channel| (product.clone(), channel.clone()));
    let policy = followed.and_then(|followed| view.channels.get(&followed));
    policy.map(|policy| policy.instead_of.clone()).unwrap_or_default()
}

impl Engine {
    /// Subscribes to the products assigned to this machine, and removes those no longer assigned.
    pub(crate) fn reconcile_assigned(&mut self, view: &CatalogView, now: Now) {
        if self.config.is_seed || self.is_transient() {
            return;
        }
        let mut wanted = assigned(view, &self.config.settings.labels);
        let is_own =
            |product: &Product| self.subscriptions.iter().any(|s| !s.is_assigned && s.spec.product == *product);
        wanted.retain(|product, _| !is_own(product));
        self.drop_replaced(view, &mut wanted);
        // A product whose removal failed, and that is assigned again, need not be removed first.
        let has_failed = |removal: &PendingRemoval| removal.reason.is_some() && removal.retry_ms.is_some();
        self.assigned.removals.retain(|_, removal| !(has_failed(removal) && wanted.contains_key(&removal.product)));
        self.remove_unassigned(&wanted, now);
        self.assigned.pending.retain(|product, _| wanted.contains_key(product));
        for (product, channel) in wanted {
            let followed = self.subscriptions.iter_mut().find(|subscription| subscription.spec.product == product);
            if let Some(subscription) = followed {
                self.assigned.pending.remove(&product);
                if !subscription.is_busy() {
                    subscription.spec.channel = channel;
                }
                continue;
            }
            if self.assigned.removals.values().any(|removal| removal.product == product) {
                continue;
            }
            let new = PendingAssignment { channel: channel.clone(), retry_ms: now.mono_ms, reason: None };
            let pending = self.assigned.pending.entry(product.clone()).or_insert(new);
            if now.mono_ms >= pending.retry_ms {
                pending.retry_ms = now.mono_ms + RETRY_DELAY_MS;
                pending.channel.clone_from(&channel);
                self.push(Effect::Subscribe { product, channel });
            }
        }
    }

    /// Handles the response to [`Effect::Subscribe`]: the subscription and its recovered state, or the reason why this
    /// machine does not install the product.
    #[must_use]
    pub fn on_subscribed(
        &mut self,
        product: &Product,
        result: Result<(SubscriptionSpec, Recovered), String>,
        now: Now,
    ) -> Vec<Effect> {
        match result {
            Ok((spec, recovered)) if self.subscriptions.iter().all(|one| one.spec.product != *product) => {
                let mut subscription = Subscription::restore(spec, recovered, now.mono_ms);
                self.effects.extend(subscription.take_effects());
                self.subscriptions.push(subscription);
                self.reconcile(now);
            }
            // A duplicate response.
            Ok(_) => {}
            Err(reason) => {
                if let Some(pending) = self.assigned.pending.get_mut(product) {
                    pending.reason = Some(reason);
                }
            }
        }
        std::mem::take(&mut self.effects)
    }

    /// Drops from `wanted` the products that another assigned product replaces. An installed product stays until its
    /// replacement may start, which needs the pre-install hook's approval and this machine's turn in the rolling
    /// update.
    fn drop_replaced(&self, view: &CatalogView, wanted: &mut BTreeMap<Product, Channel>) {
        let followed =
            |product: &Product| self.subscriptions.iter().find(|s| s.is_assigned && s.spec.product == *product);
        let is_installed = |product: &Product| followed(product).is_some_and(|s| s.installed.is_some());
        let may_start = |product: &Product| {
            is_installed(product) || followed(product).is_some_and(Subscription::may_take_the_place)
        };
        let (channels, mut gone) = (wanted.clone(), BTreeSet::new());
        for next in channels.keys() {
            let is_obsolete = |old: &Product| may_start(next) || !is_installed(old);
            gone.extend(
                replaced(next, |name| replaced_products(view, &channels, name)).into_iter().filter(is_obsolete),
            );
        }
        wanted.retain(|product, _| !gone.contains(product));
    }

    /// Newly assigned products that must wait, because an old product that they replace has not been removed yet.
    pub(crate) fn pending_replacements(&self, view: &CatalogView) -> BTreeSet<Product> {
        let is_present = |old: &Product| {
            self.subscriptions.iter().any(|s| s.is_assigned && s.spec.product == *old)
                || self.assigned.removals.values().any(|removal| removal.product == *old)
        };
        let followed = || self.subscriptions.iter().filter(|subscription| subscription.is_assigned);
        let mut channels = assigned(view, &self.config.settings.labels);
        channels.extend(followed().map(|one| (one.spec.product.clone(), one.spec.channel.clone())));
        let new = followed().filter(|subscription| subscription.installed.is_none()).map(|one| &one.spec.product);
        let waits =
            |new: &&Product| replaced(new, |name| replaced_products(view, &channels, name)).iter().any(is_present);
        new.filter(waits).cloned().collect()
    }

    /// Removes the assigned products that are no longer in `wanted`. An install that cannot be aborted finishes first.
    fn remove_unassigned(&mut self, wanted: &BTreeMap<Product, Channel>, now: Now) {
        let is_obsolete = |subscription: &Subscription| {
            let is_idle = !subscription.is_busy() || subscription.state == InstallState::Probation;
            subscription.is_assigned && !wanted.contains_key(&subscription.spec.product) && is_idle
        };
        if self.subscriptions.iter().any(is_obsolete) && self.may_remove(now) {
            let gone: Vec<Subscription> = self.subscriptions.extract_if(.., |one| is_obsolete(one)).collect();
            for mut subscription in gone {
                subscription.abandon();
                self.effects.extend(subscription.take_effects());
                let Subscription { spec, installed, trial, .. } = subscription;
                let SubscriptionSpec { product, channel, directory, .. } = spec;
                let installed = installed.map(|installed| installed.version);
                let (activation, retry_ms) = (trial.activation, Some(now.mono_ms));
                let removal = PendingRemoval { product, channel, installed, activation, retry_ms, reason: None };
                self.assigned.removals.extend(directory.map(|directory| (directory, removal)));
            }
        }
        for (directory, removal) in &mut self.assigned.removals {
            if removal.retry_ms.take_if(|retry_ms| now.mono_ms >= *retry_ms).is_some() {
                let effect = InstallEffect::Remove { activation: removal.activation.clone() };
                self.effects.push(Effect::Install { directory: directory.clone(), effect });
            }
        }
    }

    /// Whether unassigned products may be removed now: the metadata is complete, consistent and fresh, the clock is
    /// trusted, and a maintenance window is open.
    fn may_remove(&self, now: Now) -> bool {
        let is_fresh = |view: &CatalogView| {
            matches!(view.trusted.role_freshness(&RoleName::channels(), now.wall), Freshness::Fresh { .. })
        };
        self.catalog_for_removal().is_some_and(|view| view.has_all_channels() && is_fresh(view))
            && self.clock(now).is_trusted()
            && self.windows.at(now.wall).open
    }

    /// Handles the result of removing a product from `directory`. On success, `result` lists the paths of the files
    /// that were left in place.
    pub(crate) fn on_removed(&mut self, directory: &str, result: Result<Vec<String>, String>, now: Now) {
        let Some(mut removal) = self.assigned.removals.remove(directory) else { return };
        match result {
            Ok(left) => {
                if let Some(version) = removal.installed {
                    let product = removal.product;
                    let mut text = format!("removed {product} {version}: it is not assigned to this machine any more");
                    if !left.is_empty() {
                        text = format!("{text}; what was written there stays in {}", left.join(" and "));
                    }
                    let (product, version) = (Some(product), Some(version));
                    let event = NodeEvent { kind: EventKind::Removed, product, version, peer: None, text };
                    self.push(Effect::Event(event));
                }
                self.reconcile(now);
            }
            Err(reason) => {
                (removal.reason, removal.retry_ms) = (Some(reason), Some(now.mono_ms + RETRY_DELAY_MS));
                self.assigned.removals.insert(directory.to_owned(), removal);
            }
        }
    }

    /// The assigned products that this machine failed to install, and the unassigned products that it failed to remove.
    /// Each comes with its channel and the reason.
    pub fn assignment_errors(&self) -> impl Iterator<Item = (&Product, &Channel, &str)> {
        let pending = self.assigned.pending.iter();
        let coming =
            pending.filter_map(|(product, pending)| Some((product, &pending.channel, pending.reason.as_deref()?)));
        let removal = self.assigned.removals.values();
        let going = removal.filter_map(|one| Some((&one.product, &one.channel, one.reason.as_deref()?)));
        coming.chain(going)
    }

    /// Records that the node could not subscribe to a product from this machine's own settings. The seed learns of it
    /// in the status report.
    pub fn on_subscribe_failed(&mut self, product: Product, channel: Channel, reason: String) {
        self.assigned.refused.push((product, channel, reason));
    }

    /// All products that this node failed to subscribe to or to remove, each with its channel and the reason, for the
    /// status report to the seed.
    pub(crate) fn product_errors(&self) -> impl Iterator<Item = (&Product, &Channel, &str)> {
        let refused = self.assigned.refused.iter();
        self.assignment_errors().chain(refused.map(|(product, channel, reason)| (product, channel, reason.as_str())))
    }
}
