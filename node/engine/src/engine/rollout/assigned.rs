//! Products that are assigned to this machine at the seed, by its labels.
//!
//! Signed metadata names only a product and a channel. The install directory and the activation come from this
//! machine's own settings, which the engine does not know, so it requests them with [`Effect::Subscribe`]. Products
//! that those settings name themselves are not touched.
//!
//! A product that is no longer assigned is removed once the planner allows it. A product that another one replaces is
//! stopped while its successor is on probation, because both may need the same port. It is removed if the successor
//! passes, and started again otherwise.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::rollout::MachineSelector;

use crate::engine::Engine;
use crate::install::plan::{Assignment, Predecessor};
use crate::install::{Recovered, Subscription, SubscriptionSpec};
use crate::io::{Activation, Effect, EventKind, InstallEffect, NodeEvent, Now};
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

/// A product, and another one that replaces it (`assign --instead-of`).
#[derive(Debug)]
struct Succession {
    old: Product,
    new: Product,
    /// Whether the new product is assigned to this machine.
    is_wanted: bool,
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
    /// Subscribes to the products assigned to this machine, and tells each subscription whether it is still wanted.
    pub(crate) fn reconcile_assigned(&mut self, view: &CatalogView, now: Now) {
        if self.config.is_seed || self.is_transient() {
            return;
        }
        let mut wanted = assigned(view, &self.config.settings.labels);
        let is_own =
            |product: &Product| self.subscriptions.iter().any(|s| !s.is_assigned && s.spec.product == *product);
        wanted.retain(|product, _| !is_own(product));
        let successions = self.successions(view, &wanted);
        self.drop_replaced(&successions, &mut wanted);
        // A product whose removal failed, and that is assigned again, need not be removed first.
        let has_failed = |removal: &PendingRemoval| removal.reason.is_some() && removal.retry_ms.is_some();
        self.assigned.removals.retain(|_, removal| !(has_failed(removal) && wanted.contains_key(&removal.product)));
        self.update_assignments(&successions, &wanted);
        self.assigned.pending.retain(|product, _| wanted.contains_key(product));
        for (product, channel) in wanted {
            let followed = self.subscriptions.iter_mut().find(|subscription| subscription.spec.product == product);
            if let Some(subscription) = followed {
                self.assigned.pending.remove(&product);
                subscription.spec.channel = channel;
                continue;
            }
            if self.is_being_removed(&product) {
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

    fn assigned_subscription(&self, product: &Product) -> Option<&Subscription> {
        self.subscriptions.iter().find(|subscription| subscription.is_assigned && subscription.spec.product == *product)
    }

    fn is_installed(&self, product: &Product) -> bool {
        self.assigned_subscription(product).is_some_and(|subscription| subscription.installed.is_some())
    }

    /// Every pair of an old product and a new one that replaces it, among those that are wanted or still here.
    fn successions(&self, view: &CatalogView, wanted: &BTreeMap<Product, Channel>) -> Vec<Succession> {
        let followed =
            self.subscriptions.iter().filter(|one| one.is_assigned).map(|one| (&one.spec.product, &one.spec.channel));
        let leaving = self.assigned.removals.values().map(|removal| (&removal.product, &removal.channel));
        let channels: BTreeMap<Product, Channel> = leaving
            .chain(followed)
            .chain(wanted)
            .map(|(product, channel)| (product.clone(), channel.clone()))
            .collect();
        let pairs = channels.keys().flat_map(|new| {
            let olds = replaced(new, |name| replaced_products(view, &channels, name));
            olds.into_iter().map(|old| Succession { old, new: new.clone(), is_wanted: wanted.contains_key(new) })
        });
        pairs.collect()
    }

    /// Drops from `wanted` the products that a wanted one has replaced, and those that need not be installed first.
    fn drop_replaced(&self, successions: &[Succession], wanted: &mut BTreeMap<Product, Channel>) {
        for Succession { old, new, .. } in successions.iter().filter(|succession| succession.is_wanted) {
            if self.is_installed(new) || !self.is_installed(old) {
                wanted.remove(old);
            }
        }
    }

    /// Sets the assignment and the predecessor of each assigned subscription.
    fn update_assignments(&mut self, successions: &[Succession], wanted: &BTreeMap<Product, Channel>) {
        let may_remove = self.catalog_for_removal().is_some_and(|view| view.has_all_channels());
        for index in 0..self.subscriptions.len() {
            let subscription = &self.subscriptions[index];
            if subscription.is_assigned {
                let assignment = match self.assignment_of(subscription, successions, wanted) {
                    // Incomplete metadata may hide an assignment.
                    Assignment::Unassigned if !may_remove => subscription.assignment.clone(),
                    assignment => assignment,
                };
                let predecessor = self.predecessor_of(subscription, successions);
                self.subscriptions[index].assignment = assignment;
                self.subscriptions[index].predecessor = predecessor;
            }
        }
    }

    fn assignment_of(
        &self,
        old: &Subscription,
        successions: &[Succession],
        wanted: &BTreeMap<Product, Channel>,
    ) -> Assignment {
        let mut successors = successions.iter().filter(|succession| succession.old == old.spec.product);
        let is_replaced =
            successors.clone().any(|Succession { new, .. }| wanted.contains_key(new) && self.is_installed(new));
        // An unassigned product keeps running until its successor works, unless this machine refuses the successor.
        let is_refused = |new: &Product| self.assigned.pending.get(new).is_some_and(|pending| pending.reason.is_some());
        let awaits_successor = old.running().is_some()
            && successors.clone().any(|Succession { new, .. }| wanted.contains_key(new) && !is_refused(new));
        if is_replaced || !wanted.contains_key(&old.spec.product) && !awaits_successor {
            return Assignment::Unassigned;
        }
        let is_down = old.installed.is_none() || old.is_suspended();
        let runs = |Succession { new, .. }: &&Succession| {
            self.assigned_subscription(new).is_some_and(Subscription::is_taking_over)
                || is_down && (self.is_installed(new) || self.is_being_removed(new))
        };
        successors.find(runs).map_or(Assignment::Followed, |succession| Assignment::Superseded(succession.new.clone()))
    }

    /// The product that must make way for `new`. Of several, the one that holds it back most.
    fn predecessor_of(&self, new: &Subscription, successions: &[Succession]) -> Option<Predecessor> {
        let olds =
            successions.iter().filter(|succession| succession.new == new.spec.product && new.installed.is_none());
        let present = olds.filter_map(|Succession { old, .. }| {
            let running = self.assigned_subscription(old).filter(|old| old.running().is_some() || old.is_busy());
            (running.is_some() || self.is_being_removed(old)).then(|| Predecessor {
                product: old.clone(),
                hold: running.and_then(|old| old.holds.everything.clone()),
                is_stopped: running.is_some_and(Subscription::is_stopped),
            })
        });
        present.max_by_key(|old| (old.hold.is_some(), !old.is_stopped))
    }

    fn is_being_removed(&self, product: &Product) -> bool {
        self.assigned.removals.values().any(|removal| removal.product == *product)
    }

    /// Removes the products whose plans allow it, and retries removals that have failed.
    pub(crate) fn remove_unassigned(&mut self, now: Now) {
        for mut subscription in self.subscriptions.extract_if(.., |subscription| subscription.may_be_removed()) {
            subscription.drain();
            self.effects.extend(subscription.take_effects());
            let installed = subscription.running().map(|running| running.version.clone());
            let SubscriptionSpec { product, channel, directory, .. } = subscription.spec;
            let activation = subscription.settings.activation;
            let retry_ms = Some(now.mono_ms);
            let removal = PendingRemoval { product, channel, installed, activation, retry_ms, reason: None };
            self.assigned.removals.extend(directory.map(|directory| (directory, removal)));
        }
        for (directory, removal) in &mut self.assigned.removals {
            if removal.retry_ms.take_if(|retry_ms| now.mono_ms >= *retry_ms).is_some() {
                let effect = InstallEffect::Remove { activation: removal.activation.clone() };
                self.effects.push(Effect::Install { directory: directory.clone(), effect });
            }
        }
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
                    let product = Some(product);
                    let version = Some(version);
                    let event = NodeEvent { kind: EventKind::Removed, product, version, peer: None, text };
                    self.push(Effect::Event(event));
                }
                self.reconcile(now);
            }
            Err(reason) => {
                removal.reason = Some(reason);
                removal.retry_ms = Some(now.mono_ms + RETRY_DELAY_MS);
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
