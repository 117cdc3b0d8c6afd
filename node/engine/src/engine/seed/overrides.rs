//! Overrides: a seed labels, holds and releases one machine, and lets it retry.
//!
//! A machine reports the revision that it has, and the seed sends its own if that differs. A seed has only some machines
//! as neighbours, so the access list calls the others.
//!
//! A seed that was restored from a backup may not know the machine's revision. It then adopts the machine's overrides,
//! because its own could lift a hold, or drop the label by which a product is assigned.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use updraft_protocol::limits::MAX_LABELS;
use updraft_protocol::members::{AccessHash, MachineOverrides, TicketRole};
use updraft_protocol::node_status::{Labels, NodeStatus};
use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use crate::engine::Engine;
use crate::io::{CommandRefusal, EventKind, MachineChange, Now, StoreEffect, SwarmEffect};
use crate::legacy;

/// Maximum number of machines that the access list calls at once: 16 KB. Others follow, or check in within a day.
const MAX_CALLED: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct OverrideRegister {
    /// The overrides of each machine that has some. They outlast its record, because the machine keeps them too.
    machines: BTreeMap<PeerId, MachineOverrides>,
    /// The machines among these that have not reported their revision yet.
    pending: BTreeSet<PeerId>,
    /// The machines whose overrides were adopted since the start. Once each, so that none can fill the history.
    adopted: BTreeSet<PeerId>,
}

fn labels_text(labels: &Labels) -> String {
    let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if labels.is_empty() { "none".to_owned() } else { labels.join(", ") }
}

/// Adds the seed's `undelivered` change to the `reported` overrides of a machine. `listed` has the labels of its
/// previous report, which are no part of the change.
fn merge(mut reported: MachineOverrides, undelivered: MachineOverrides, listed: &Labels) -> MachineOverrides {
    for (key, value) in undelivered.labels {
        let fits = reported.labels.len() < MAX_LABELS || reported.labels.contains_key(&key);
        if fits && listed.get(&key) != Some(&value) {
            reported.labels.insert(key, value);
        }
    }
    if undelivered.hold.is_some() || undelivered.released_at > reported.released_at {
        reported.hold = undelivered.hold;
    }
    reported.released_at = reported.released_at.max(undelivered.released_at);
    reported.retried_at = reported.retried_at.max(undelivered.retried_at);
    reported
}

impl Engine {
    /// The overrides that this seed has for a machine.
    pub fn overrides_of(&self, peer: &PeerId) -> Option<&MachineOverrides> {
        self.seed.as_ref()?.overrides.machines.get(peer)
    }

    pub(in crate::engine) fn restore_overrides(&mut self, all: Vec<(PeerId, MachineOverrides)>) {
        let Some(seed) = &mut self.seed else { return };
        for (peer, mut overrides) in all {
            let reported = seed.registry.nodes().get(&peer).map(|node| node.status.revision);
            if reported != Some(overrides.revision) {
                legacy::add_replaced_revision(&mut overrides, reported);
                seed.overrides.pending.insert(peer.clone());
            }
            seed.overrides.machines.insert(peer, overrides);
        }
    }

    pub(in crate::engine) fn change_machine(
        &mut self,
        peer: &PeerId,
        change: MachineChange,
        now: Now,
    ) -> Result<(), CommandRefusal> {
        let name = self.machine_name(peer);
        if !self.fleet().contains_key(peer) {
            return Err(format!("no machine {name} is known here").into());
        }
        let before = self.overrides_of(peer).cloned().unwrap_or_default();
        let mut next = before.clone();
        let text = match change {
            MachineChange::Rename(new) => {
                if let Some(seed) = &mut self.seed {
                    seed.registry.rename(peer, &new)?;
                }
                self.emit(
                    EventKind::MachineChanged,
                    Some(peer),
                    format!("{name} ({}) is now called {new}", peer.short()),
                );
                self.save_fleet();
                return Ok(());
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
                format!("has these labels from the seed: {}", labels_text(&next.labels))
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
        let Some(seed) = &mut self.seed else { return };
        for (peer, overrides) in &mut all {
            let reported = seed.registry.nodes().get(peer).map_or(0, |node| node.status.revision);
            let before = seed.overrides.machines.remove(peer).unwrap_or_default();
            overrides.replaces = before.into_history(reported);
            overrides.revision = self.rng.random_range(1..=u32::MAX);
            seed.overrides.machines.insert(peer.clone(), overrides.clone());
            seed.overrides.pending.insert(peer.clone());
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

    /// Gives a re-imaged machine the overrides of its `predecessor`, unless it has labels or a hold of its own.
    pub(super) fn inherit_overrides(&mut self, peer: &PeerId, predecessor: &PeerId, now: Now) {
        if self.overrides_of(peer).is_none_or(|own| own.labels.is_empty() && own.hold.is_none())
            && let Some(overrides) = self.overrides_of(predecessor).cloned()
        {
            self.set_overrides(vec![(peer.clone(), overrides)], now);
        }
    }

    /// Sends a machine its overrides if `status` has an earlier revision, and adopts those of an unknown one.
    pub(super) fn compare_overrides(&mut self, peer: &PeerId, status: &NodeStatus, now: Now) {
        let Some(seed) = &mut self.seed else { return };
        let register = &mut seed.overrides;
        let own = register.machines.get(peer).cloned().unwrap_or_default();
        if own.revision == status.revision {
            register.pending.remove(peer);
        } else if own.supersedes(status.revision) || register.adopted.contains(peer) {
            self.send_overrides(peer, own, now);
        } else {
            self.adopt_overrides(peer, own, status, now);
        }
    }

    /// Takes over the overrides that a machine reports in `status`, in place of the seed's `own`.
    fn adopt_overrides(&mut self, peer: &PeerId, own: MachineOverrides, status: &NodeStatus, now: Now) {
        let name = self.machine_name(peer);
        let Some(seed) = &mut self.seed else { return };
        let Some(node) = seed.registry.nodes().get(peer) else { return };
        let mut reported = match &status.overrides {
            Some(reported) => MachineOverrides { revision: status.revision, ..MachineOverrides::clone(reported) },
            None => legacy::infer_overrides(status, node.claims.as_ref(), &own),
        };
        let labels = labels_text(&reported.labels);
        let hold = if reported.hold.is_some() { "held" } else { "not held" };
        let (kind, outcome) = if node.role() == TicketRole::Machine || reported.labels == own.labels {
            (EventKind::MachineChanged, "the seed keeps them")
        } else {
            // A customer must not label its own machines.
            reported.labels.clone_from(&own.labels);
            (
                EventKind::Alarm,
                "a customer's machine loses such labels at its next change, so set them with `updraft fleet label`",
            )
        };
        seed.overrides.adopted.insert(peer.clone());
        seed.overrides.machines.insert(peer.clone(), reported.clone());
        let was_pending = seed.overrides.pending.remove(peer);
        // A backup may have been taken between a change and the machine's report of it.
        if was_pending && !reported.supersedes(own.revision) {
            let merged = merge(reported, own, &node.status.labels);
            self.set_overrides(vec![(peer.clone(), merged)], now);
        } else {
            self.push(StoreEffect::SaveOverrides(vec![(peer.clone(), reported)]));
        }
        let text = format!("{name} has overrides that this seed did not know ({hold}, labels: {labels}); {outcome}");
        self.emit(kind, Some(peer), text);
    }

    /// The entries of the access list that call the machines with outdated overrides.
    pub(in crate::engine) fn calls(&self) -> impl Iterator<Item = AccessHash> {
        let pending = self.seed.iter().flat_map(|seed| &seed.overrides.pending).filter(|peer| !self.is_connected(peer));
        let revisions = pending.filter_map(|peer| Some((peer, self.fleet().get(peer)?.status.revision)));
        revisions
            .take(MAX_CALLED)
            .map(|(peer, revision)| MachineOverrides::outdated_hash(&self.config.repository, peer, revision))
    }
}
