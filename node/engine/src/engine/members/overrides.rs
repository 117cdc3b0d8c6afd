//! Overrides: a seed labels, holds and releases one machine, and lets it retry.
//!
//! A machine reports the revision that it has, and the seed sends its own if that differs. A seed has only some machines
//! as neighbours, so the access list calls the others.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use updraft_protocol::legacy::is_legacy_machine;
use updraft_protocol::limits::MAX_LABELS;
use updraft_protocol::members::{AccessHash, MachineOverrides, TicketRole};
use updraft_protocol::node_status::{Labels, NodeStatus};
use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::install::Subscription;
use crate::io::{CommandRefusal, EventKind, MachineChange, Now, StoreEffect, SwarmEffect};
use crate::legacy;

/// Maximum number of machines that the access list calls at once: 16 KB. Others follow, or check in within a day.
const MAX_CALLED: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct OverrideState {
    /// The overrides of this machine.
    pub(super) own: MachineOverrides,
    /// The labels of this machine's settings.
    pub(super) own_labels: Labels,
    /// On a seed: the overrides of each machine that has some.
    machines: BTreeMap<PeerId, MachineOverrides>,
    /// The machines among these that have not reported their revision yet.
    pending: BTreeSet<PeerId>,
}

impl Engine {
    // ---- a machine --------------------------------------------------------------------------

    /// Applies the labels of this machine's settings, below those of its ticket and its seed.
    pub(in crate::engine) fn set_own_labels(&mut self, labels: Labels) {
        self.members.overrides.own_labels = labels;
        self.merge_labels();
    }

    pub(super) fn merge_labels(&mut self) {
        let claims = self.own_claims();
        let state = &self.members.overrides;
        let is_customer = claims.is_some_and(|claims| claims.role == TicketRole::Customer);
        let own = if is_customer { None } else { Some(&state.own_labels) };
        let own = own.into_iter().flatten();
        let mut labels = Labels::new();
        for (key, value) in state.own.labels.iter().chain(claims.iter().flat_map(|claims| &claims.labels)).chain(own) {
            if labels.len() < MAX_LABELS {
                labels.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        self.config.settings.labels = labels;
    }

    /// The overrides that this machine has from its seed.
    pub fn own_overrides(&self) -> &MachineOverrides {
        &self.members.overrides.own
    }

    pub(in crate::engine) fn on_overrides(&mut self, next: &MachineOverrides, now: Now) {
        let before = std::mem::replace(&mut self.members.overrides.own, next.clone());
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
        if let Some(reason) = self.members.overrides.own.hold.clone() {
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

    // ---- the seed ---------------------------------------------------------------------------

    /// The overrides that this seed has for a machine.
    pub fn overrides_of(&self, peer: &PeerId) -> Option<&MachineOverrides> {
        self.members.overrides.machines.get(peer)
    }

    pub(in crate::engine) fn restore_overrides(&mut self, all: Vec<(PeerId, MachineOverrides)>) {
        for (peer, overrides) in all {
            if self.fleet().get(&peer).is_some_and(|node| node.status.revision != overrides.revision) {
                self.members.overrides.pending.insert(peer.clone());
            }
            self.members.overrides.machines.insert(peer, overrides);
        }
    }

    pub(in crate::engine) fn change_machine(
        &mut self,
        peer: &PeerId,
        change: MachineChange,
        now: Now,
    ) -> Result<(), CommandRefusal> {
        let name = self.machine_name(peer);
        let node = self.fleet().get(peer).ok_or_else(|| format!("no machine {name} is known here"))?;
        let before = self.overrides_of(peer).cloned().unwrap_or_default();
        let mut next = before.clone();
        let text = match change {
            MachineChange::Rename(new) => {
                self.fleet.registry.rename(peer, &new)?;
                self.emit(
                    EventKind::MachineChanged,
                    Some(peer),
                    format!("{name} ({}) is now called {new}", peer.short()),
                );
                self.save_fleet();
                return Ok(());
            }
            _ if is_legacy_machine(&node.status) => {
                return Err(legacy::override_refusal(&name).into());
            }
            MachineChange::Label(labels) => {
                for (key, value) in labels {
                    _ = match value {
                        Some(value) => next.labels.insert(key, value),
                        None => next.labels.remove(&key),
                    };
                }
                if next.labels.len() > MAX_LABELS {
                    return Err(format!("a machine has at most {MAX_LABELS} labels").into());
                }
                let labels: Vec<String> = next.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
                format!(
                    "has these labels from the seed: {}",
                    if labels.is_empty() { "none".to_owned() } else { labels.join(", ") }
                )
            }
            MachineChange::Hold(reason) => format!("is held: {}", next.hold.insert(truncate_message(&reason))),
            MachineChange::Release => {
                next.hold = None;
                next.released_at = Some(now.wall);
                "is released".to_owned()
            }
            MachineChange::Retry => {
                next.retried_at = Some(now.wall);
                "may retry now".to_owned()
            }
        };
        if next == before {
            return Err(CommandRefusal::NothingToDo(format!("{name} {text}, as before")));
        }
        self.emit(EventKind::MachineChanged, Some(peer), format!("{name} {text}"));
        self.set_overrides(vec![(peer.clone(), next)], now);
        Ok(())
    }

    /// Gives machines these overrides, under new revisions.
    pub(in crate::engine) fn set_overrides(&mut self, mut all: Vec<(PeerId, MachineOverrides)>, now: Now) {
        for (peer, overrides) in &mut all {
            overrides.revision = self.rng.random_range(1..=u32::MAX);
            self.members.overrides.machines.insert(peer.clone(), overrides.clone());
            self.members.overrides.pending.insert(peer.clone());
        }
        self.push(StoreEffect::SaveOverrides(all.clone()));
        for (peer, overrides) in all {
            self.send_overrides(&peer, overrides, now);
        }
    }

    fn send_overrides(&mut self, peer: &PeerId, overrides: MachineOverrides, now: Now) {
        if *peer == self.config.me {
            self.on_overrides(&overrides, now);
        } else if self.peers.is_ready(peer) {
            self.push(SwarmEffect::Control {
                peer: peer.clone(),
                message: ControlMessage::Overrides(Box::new(overrides)),
            });
        }
    }

    /// Sends a machine its overrides unless `status` has their revision.
    pub(in crate::engine) fn compare_overrides(&mut self, peer: &PeerId, status: &NodeStatus, now: Now) {
        // A seed that has lost a machine's overrides leaves them in place: they may be a hold.
        let own = self.overrides_of(peer).filter(|own| own.revision != status.revision && !is_legacy_machine(status));
        match own.cloned() {
            Some(own) => self.send_overrides(peer, own, now),
            None => _ = self.members.overrides.pending.remove(peer),
        }
    }

    /// The entries of the access list that call the machines with outdated overrides.
    pub(super) fn calls(&self) -> impl Iterator<Item = AccessHash> {
        let pending = self.members.overrides.pending.iter().filter(|peer| !self.is_connected(peer));
        let revisions = pending.filter_map(|peer| Some((peer, self.fleet().get(peer)?.status.revision)));
        revisions
            .take(MAX_CALLED)
            .map(|(peer, revision)| MachineOverrides::outdated_hash(&self.config.repository, peer, revision))
    }
}
