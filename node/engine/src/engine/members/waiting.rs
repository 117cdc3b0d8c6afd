//! Machines that a seed has refused and an operator may admit, and the recovery after a theft of the seed.
//!
//! A refused machine tries again every minute or two, so the table needs no disk.

use std::collections::BTreeMap;

use updraft_protocol::legacy::is_legacy_machine;
use updraft_protocol::members::{Refusal, Signed, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::engine::Engine;
use crate::engine::rollout::fleet::truncated_list;
use crate::io::{CommandRefusal, EventKind, NodeRecord, Now, SaveItem, StoreEffect, WaitingMachine};

/// Limits on waiting machines. Bound the memory that the holder of a closed ticket can fill.
const MAX_WAITING: usize = 10_000;
const MAX_WAITING_PER_ADDRESS: usize = 256;

impl Engine {
    /// The machines that need `updraft fleet admit`: those that were refused since the start, and those that this seed
    /// knows and has not enrolled. The latter have no refusal yet, and get no grant after the next key rotation.
    pub fn waiting_machines(&self) -> BTreeMap<PeerId, WaitingMachine> {
        let known = self.fleet().iter().filter(|(_, node)| node.is_known_by_grant).filter_map(|(peer, node)| {
            let claims = node.claims.clone()?;
            let name = node.status.name.clone();
            Some((peer.clone(), WaitingMachine { claims, name, address: node.address, refusal: Refusal::Unknown }))
        });
        known.filter(|(_, machine)| !machine.claims.role.is_operator()).chain(self.members.waiting.clone()).collect()
    }

    /// A warning of the machines that this seed refuses; `None` if it refuses none.
    pub fn waiting_warning(&self) -> Option<String> {
        let waiting = &self.members.waiting;
        let name = |(peer, machine): (&PeerId, &WaitingMachine)| {
            let name = machine.name.as_ref().map_or_else(|| peer.short(), ToString::to_string);
            format!("{name} (ticket {})", machine.claims.ticket)
        };
        (!waiting.is_empty()).then(|| {
            let names = truncated_list(waiting.iter().map(name));
            format!(
                "this seed refuses {} machines: {names}; `updraft fleet admit` lists and admits them",
                waiting.len()
            )
        })
    }

    pub(in crate::engine) fn on_refused(&mut self, peer: &PeerId, machine: WaitingMachine) {
        let waiting = &mut self.members.waiting;
        if let Some(known) = waiting.get_mut(peer) {
            return *known = machine;
        }
        let neighbours = waiting.values().filter(|other| other.address == machine.address).count();
        if waiting.len() >= MAX_WAITING || neighbours >= MAX_WAITING_PER_ADDRESS {
            return;
        }
        // The alarm repeats whenever a ticket's number has doubled.
        let count = 1 + waiting.values().filter(|other| other.claims.ticket == machine.claims.ticket).count();
        waiting.insert(peer.clone(), machine);
        if let Some(text) = self.waiting_warning()
            && count.is_power_of_two()
        {
            self.emit(EventKind::MachineRefused, Some(peer), text);
        }
    }

    /// Enrols waiting machines, whatever their tickets say, and gives machines with 0.1.0 their products back after a
    /// recovery.
    pub(in crate::engine) fn admit_machines(&mut self, peers: Vec<PeerId>, now: Now) -> Result<(), CommandRefusal> {
        let waiting = self.waiting_machines();
        let needs_upgrade = |peer: &PeerId| self.fleet().get(peer).is_some_and(|node| node.needs_upgrade);
        if let Some(peer) = peers.iter().find(|peer| !waiting.contains_key(*peer) && !needs_upgrade(peer)) {
            return Err(CommandRefusal::NothingToDo(format!(
                "{} does not wait for admission",
                self.machine_name(peer)
            )));
        }
        for peer in &peers {
            let Some(WaitingMachine { claims, .. }) = waiting.get(peer) else {
                self.fleet.registry.edit(peer, |node| node.needs_upgrade = false);
                continue;
            };
            // The machine's own word on its terms may be signed with a stolen key.
            let claims = self.tickets().get(&claims.id()).map_or(claims, |record| &record.claims);
            let until = claims.member_for_s.map(|seconds| now.wall.plus_seconds(seconds.into()));
            let until = until.or(if claims.is_over(now.wall) { None } else { claims.until });
            let lasting = TicketClaims { until, member_for_s: None, ..claims.clone() };
            let origin = claims.origin.or((lasting != *claims).then(|| claims.id()));
            self.enrol(peer, TicketClaims { origin, ..lasting }, now);
        }
        let names = truncated_list(peers.iter().map(ToString::to_string));
        self.emit(EventKind::TicketChanged, None, format!("{} machines were admitted: {names}", peers.len()));
        self.claims_changed(peers, now);
        Ok(())
    }

    /// Distrusts what a thief of this seed may have done `since` a time. He knew every ticket, so machines that have
    /// joined since wait for an operator. `former_grants` are for the seed's new identity, by the stolen keys.
    pub(in crate::engine) fn recover(&mut self, since: UtcTime, former_grants: Vec<Signed>, now: Now) {
        let is_affected =
            |node: &NodeRecord| node.claims.is_some() && (node.first_seen >= since || is_legacy_machine(&node.status));
        let affected = self.fleet().iter().filter(|(_, node)| is_affected(node));
        for peer in affected.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
            self.fleet.registry.edit(&peer, |node| {
                node.is_known_by_grant |= node.first_seen >= since;
                node.needs_upgrade = is_legacy_machine(&node.status);
            });
        }
        // The only record without a ticket is that of the stolen identity.
        let seeds = self.fleet().iter().filter(|(_, node)| node.claims.is_none());
        for peer in seeds.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
            self.fleet.registry.forget(&peer);
        }
        self.members.former_grants = former_grants;
        // A restored copy may sign the rotation, because new keys cannot contradict what it has missed.
        let is_copy = self.members.recovered_generation.is_some() || self.startup_sync.is_restored();
        _ = self.trust_metadata();
        self.members.recovered_generation = is_copy.then_some(self.members.key_generation);
        self.emit(EventKind::KeysChanged, None, format!("recovery from a theft of the seed since {since}"));
        self.save_membership();
        self.save_fleet();
        self.update_admission_policy(now);
    }

    /// Whether this seed was recovered from a copy, and has yet to hear its machines. They may know later revocations.
    pub(in crate::engine) fn is_recovered_copy(&self) -> bool {
        self.members.recovered_generation.is_some_and(|generation| generation < self.members.key_generation)
    }

    /// Saves that this directory is no outdated copy.
    pub(in crate::engine) fn mark_original(&mut self) {
        self.push(StoreEffect::Save(vec![SaveItem::Original]));
        if self.members.recovered_generation.take().is_some() {
            self.save_membership();
        }
    }
}
