//! The turns that a seed has granted in rolling updates.
//!
//! The seed writes a turn to disk before it grants it. A machine that vanishes keeps its turn. Otherwise a release that
//! cuts machines off the network would reach all of them.

use std::collections::BTreeMap;

use semver::Version;
use updraft_protocol::members::TicketRole;
use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::units::duration_text;

use super::rolling_groups::MISSING_TIMEOUT_S;
use crate::engine::Engine;
use crate::fleet::counters::ChannelKey;
use crate::io::{CommandRefusal, EventKind, NodeRecord, Now, StoreEffect, SwarmEffect, TurnRecord};

/// The changes of turns that are on their way to the disk.
#[derive(Debug, Default)]
pub(super) struct TurnWrites {
    /// Sequence number of the last change.
    sequence: u64,
    /// Machines that await a response, by the sequence number of the change that must first reach the disk.
    awaited: BTreeMap<u64, PeerId>,
}

impl Engine {
    pub(in crate::engine) fn on_turn_request(
        &mut self,
        peer: &PeerId,
        followed: &ChannelKey,
        version: Version,
        has_begun: bool,
        now: Now,
    ) {
        if self.ticket_role(peer) != TicketRole::Machine {
            // A customer's machine is outside the rolling update, and must not be able to block it.
            return self.send_turn(peer, true, String::new(), now);
        }
        let entitlement = self.entitlement_of(peer);
        let Some(seed) = &mut self.seed else { return };
        let rate = seed.rates.get_mut(peer);
        let before = seed.turns.get(peer).map(|turn| turn.since);
        let result = if rate.is_some_and(|rate| !rate.take(1, now.mono_ms)) {
            Err("this machine sends too many messages to the seed".to_owned())
        } else if !entitlement.permits(&followed.0, Some(&followed.1)) {
            Err(format!("the ticket of this machine is not for {}", followed.0))
        } else if has_begun || before.is_some() {
            Ok(())
        } else {
            self.check_turn(peer, followed, &version, now)
        };
        if let Err(reason) = result {
            return self.send_turn(peer, false, truncate_message(&reason), now);
        }
        let since = before.unwrap_or(now.wall);
        let labels = self.labels_of(peer).cloned().unwrap_or_default();
        let turn = TurnRecord { product: followed.0.clone(), version, labels, since, is_missed: false };
        self.set_turn(peer, Some(turn));
        if let Some(seed) = &mut self.seed {
            seed.turn_writes.awaited.insert(seed.turn_writes.sequence, peer.clone());
        }
    }

    /// Changes a machine's turn, in memory and on disk.
    fn set_turn(&mut self, peer: &PeerId, turn: Option<TurnRecord>) {
        let Some(seed) = &mut self.seed else { return };
        match &turn {
            Some(turn) => seed.turns.insert(peer.clone(), turn.clone()),
            None => seed.turns.remove(peer),
        };
        seed.turn_writes.sequence += 1;
        let number = seed.turn_writes.sequence;
        self.push(StoreEffect::SaveTurn { peer: peer.clone(), turn, number });
    }

    /// Drops the response to a machine whose session has ended.
    pub(in crate::engine) fn cancel_turn_response(&mut self, peer: &PeerId) {
        if let Some(seed) = &mut self.seed {
            seed.turn_writes.awaited.retain(|_, waiting| waiting != peer);
        }
    }

    /// Tells a machine whether it has a turn, now that the grant or the end of its turn is saved to disk. `number` is
    /// the sequence number of the saved change.
    pub(crate) fn turn_saved(&mut self, number: u64, now: Now) {
        let Some(seed) = &mut self.seed else { return };
        let Some(peer) = seed.turn_writes.awaited.remove(&number) else { return };
        let granted = self.has_turn(&peer);
        let reason = if granted { "" } else { "an operator ended the turn of this machine" };
        self.send_turn(&peer, granted, reason.to_owned(), now);
    }

    pub(in crate::engine) fn send_turn(&mut self, peer: &PeerId, granted: bool, reason: String, now: Now) {
        if *peer == self.config.me {
            self.on_turn_response(granted, reason, now);
        } else {
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Turn { granted, reason } });
        }
    }

    /// Ends the turns of machines that were removed from the fleet. Raises an alarm for machines that hold a turn and
    /// stay disconnected.
    pub(crate) fn check_turns(&mut self, now: Now) {
        let Some(seed) = &self.seed else { return };
        // After a start or a suspend, each machine first has time to connect.
        if now.mono_ms.saturating_sub(self.jumped_ms) < u64::from(MISSING_TIMEOUT_S) * 1_000 {
            return;
        }
        let is_gone = |node: &NodeRecord| now.wall.seconds_since(node.last_seen) >= i64::from(MISSING_TIMEOUT_S);
        for (peer, turn) in seed.turns.clone() {
            match self.fleet().get(&peer) {
                None if peer != self.config.me => self.release_turn(&peer),
                Some(node) if is_gone(node) && !turn.is_missed => {
                    let text = format!(
                        "it is the turn of {} to install {} {}, and it has not been connected for {}: the others of its group wait; if it does not come back, `updraft fleet end-turn {}` lets them go on",
                        self.machine_name(&peer),
                        turn.product,
                        turn.version,
                        duration_text(MISSING_TIMEOUT_S.into()),
                        peer.short()
                    );
                    self.emit(EventKind::MachinesGone, Some(&peer), text);
                    self.set_turn(&peer, Some(TurnRecord { is_missed: true, ..turn }));
                }
                _ => {}
            }
        }
    }

    /// Releases the turn of a machine that no longer needs it or has left the fleet.
    pub(crate) fn release_turn(&mut self, peer: &PeerId) {
        if self.has_turn(peer) {
            self.set_turn(peer, None);
        }
    }

    /// Lets a rolling update go on without a machine, on an operator's command: its turn ends, and it no longer counts
    /// as unavailable.
    pub(crate) fn end_turn(&mut self, peer: &PeerId) -> Result<(), CommandRefusal> {
        let is_down = |node: &NodeRecord| !node.is_excused && (node.is_unhealthy() || !self.is_connected(peer));
        if !self.fleet().get(peer).is_some_and(is_down) && !self.has_turn(peer) {
            return Err(CommandRefusal::NothingToDo(format!("no machine waits for {}", self.machine_name(peer))));
        }
        self.release_turn(peer);
        self.edit_machine(peer, |node| node.is_excused = true);
        self.invalidate_groups(peer);
        Ok(())
    }
}
