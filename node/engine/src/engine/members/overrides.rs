//! The overrides that this machine has from its seed, and the labels that follow from them.

use std::sync::Arc;

use updraft_protocol::limits::MAX_LABELS;
use updraft_protocol::members::{MachineOverrides, TicketRole};
use updraft_protocol::node_status::Labels;

use crate::engine::Engine;
use crate::install::Subscription;
use crate::io::Now;

impl Engine {
    /// Brings [`Engine::labels`] up to date, after a change of one of their sources.
    pub(in crate::engine) fn merge_labels(&mut self) {
        let claims = self.own_claims();
        let of_seed = &self.members.overrides.labels;
        let is_customer = claims.is_some_and(|claims| claims.role == TicketRole::Customer);
        let own = if is_customer { None } else { Some(&self.config.settings.labels) };
        let own = own.into_iter().flatten();
        let mut labels = Labels::new();
        for (key, value) in of_seed.iter().chain(claims.iter().flat_map(|claims| &claims.labels)).chain(own) {
            if labels.len() < MAX_LABELS {
                labels.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        self.labels = Arc::new(labels);
    }

    /// The overrides that this machine has from its seed.
    pub fn own_overrides(&self) -> &MachineOverrides {
        &self.members.overrides
    }

    pub(in crate::engine) fn on_overrides(&mut self, next: &MachineOverrides, now: Now) {
        let before = std::mem::replace(&mut self.members.overrides, next.clone());
        if *next == before {
            return;
        }
        if next.released_at > before.released_at || next.hold.is_none() && before.hold.is_some() {
            self.each_subscription(|subscription| subscription.unhold(None));
        }
        if next.retried_at > before.retried_at {
            self.each_subscription(Subscription::end_backoffs);
        }
        self.merge_labels();
        self.save_membership();
        self.reconcile(now);
        self.send_status(now);
    }

    /// Holds every install for which the seed's hold is not in place yet, such as that of a newly assigned product.
    pub(in crate::engine) fn apply_seed_hold(&mut self) {
        if let Some(reason) = self.members.overrides.hold.clone() {
            self.each_subscription(|subscription| {
                if subscription.holds.everything.is_none() {
                    subscription.hold(None, &reason);
                }
            });
        }
    }

    /// Connects to the seed if the access list says that it has news for this machine.
    pub(super) fn answer_call(&mut self, now: Now) {
        let hash =
            MachineOverrides::outdated_hash(&self.config.repository, &self.config.me, self.own_overrides().revision);
        if self.revoked().list().outdated.0.contains(&hash) {
            self.check_in_soon(now);
        }
    }
}
