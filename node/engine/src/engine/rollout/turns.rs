//! Rolling updates: of the machines with a label that a channel names, only a limited number are unavailable at once, across
//! all products. A turn is one machine's permission to install.
//!
//! A machine requests its turn from a seed once its release is unpacked. It releases the turn when it has nothing left
//! to install, after reporting the result. The seed writes a turn to disk before it grants it. A machine that vanishes
//! keeps its turn. Otherwise a release that cuts machines off the network would reach all of them.
//!
//! A machine has one request in flight at a time. If the session ends before the response, the machine sends its
//! current state in the next one. So both sides converge despite lost messages and restarts.

use std::collections::BTreeMap;

use rand::RngExt as _;
use semver::Version;
use updraft_protocol::members::{MemberRole, TicketRole};
use updraft_protocol::outcome::truncate_message;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::units::duration_text;

use super::rolling_groups::{GroupCache, groups};
use crate::engine::Engine;
use crate::fleet::counters::ChannelKey;
use crate::io::{CommandRefusal, EventKind, NodeRecord, Now, StoreEffect, SwarmEffect, TurnRecord};
use crate::metadata::catalog::CatalogView;

/// Range of the delay before a machine that was denied its turn requests it again.
const RETRY_DELAY_MS: (u64, u64) = (2_000, 4_000);
/// Time that a machine waits beyond `RETRY_DELAY_MS` before it dials its seed to request a turn again. A seed cannot
/// keep a whole rolling update group as neighbours.
const SEEK_DELAY_MS: u64 = 30_000;
/// Time after which a disconnected machine that holds a turn raises an alarm.
pub(super) const MISSING_TIMEOUT_S: u32 = 900;

/// The state of this machine's own turn (its permission to install in a rolling update).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum OwnTurn {
    /// The machine has sent no turn message since it started. It may still hold a turn from an earlier run.
    #[default]
    Initial,
    /// The seed may or may not count the machine as holding a turn, because their session ended during a request or a
    /// turn.
    Unknown,
    /// The machine has no turn. The text is the reason, and is empty if the machine needs no turn.
    NotGranted(String),
    Granted,
}

/// The state of rolling updates: this machine's own turn (its permission to install) and, on a seed, all granted turns.
#[derive(Debug, Default)]
pub(crate) struct TurnState {
    /// Whether any channel defines a rolling update group.
    has_groups: bool,
    own: OwnTurn,
    /// Whether this machine has sent a turn message to the seed and awaits the response.
    is_pending: bool,
    /// Whether the turn was requested for an install that had begun. The seed grants that without a check, so the turn
    /// covers no further install.
    is_unchecked: bool,
    retry_at_ms: u64,
    /// On a seed: the machines that may install now.
    pub(crate) granted: BTreeMap<PeerId, TurnRecord>,
    /// Sequence number of the last change to `granted`.
    sequence: u64,
    /// Machines that await the response to a turn message, by the sequence number of the change that must first reach
    /// the disk.
    awaiting_save: BTreeMap<u64, PeerId>,
    /// Time of the newest offer of the channels that this machine follows.
    newest_offer: Option<UtcTime>,
    pub(super) groups: GroupCache,
}

impl TurnState {
    /// Whether this seed has granted a turn to a machine.
    pub(crate) fn is_granted(&self, peer: &PeerId) -> bool {
        self.granted.contains_key(peer)
    }
}

impl Engine {
    // ---- a machine --------------------------------------------------------------------------

    /// Records whether any channel defines a rolling update group, and returns whether this machine belongs to such a
    /// group. A guest or a customer never does.
    pub(crate) fn update_groups(&mut self, view: &CatalogView, now: Now) -> bool {
        self.turns.has_groups = view.channels.values().any(|policy| !policy.turns.is_empty());
        let is_customer = self.own_claims().is_some_and(|claims| claims.role != TicketRole::Machine);
        if self.role() == MemberRole::Guest
            || is_customer
            || groups(view, &self.config.settings.labels).next().is_none()
        {
            return false;
        }
        let policies =
            self.subscriptions.iter().filter_map(|own| view.policy(&own.spec.product, &own.spec.channel).ok()?);
        let newest = policies.flat_map(|policy| &policy.offers).map(|offer| offer.since).max();
        // The seed takes a member for down that it has not seen since the offer.
        if std::mem::replace(&mut self.turns.newest_offer, newest) != newest {
            self.check_in_soon(now);
        }
        true
    }

    /// Succeeds if this machine has its turn in the rolling update. Otherwise the error is the reason, for display.
    pub(crate) fn own_turn(&self, now: Now) -> Result<(), String> {
        let is_late = || now.mono_ms >= self.turns.retry_at_ms + SEEK_DELAY_MS && self.turn_seed().is_none();
        match &self.turns.own {
            OwnTurn::Granted if !self.turns.is_unchecked => Ok(()),
            _ if is_late() => Err("this machine installs in turn with others, and no seed is connected".to_owned()),
            OwnTurn::NotGranted(reason) if !reason.is_empty() => Err(reason.clone()),
            _ => Err("this machine has requested its turn from the seed".to_owned()),
        }
    }

    /// The seed that grants turns to this machine; `None` if no seed is connected.
    fn turn_seed(&self) -> Option<PeerId> {
        if self.config.is_seed { Some(self.config.me.clone()) } else { self.seeds().into_iter().next() }
    }

    /// The message that this machine should send now to request or release its turn; `None` if no message is due.
    fn turn_message(&self, now: Now) -> Option<ControlMessage> {
        let needs = self.subscriptions.iter().filter_map(|subscription| {
            let (version, has_begun) = subscription.needs_turn()?;
            Some((has_begun, &subscription.spec, version))
        });
        let release = ControlMessage::Turn { granted: false, reason: String::new() };
        match (needs.max_by_key(|(has_begun, ..)| *has_begun), &self.turns.own) {
            (Some((false, ..)), OwnTurn::Granted | OwnTurn::Unknown) if self.turns.is_unchecked => Some(release),
            (Some(_), OwnTurn::Granted) | (None, OwnTurn::NotGranted(_)) => None,
            (Some(_), OwnTurn::NotGranted(_)) if now.mono_ms < self.turns.retry_at_ms => None,
            (Some((has_begun, spec, version)), _) => {
                let product = spec.product.clone();
                let channel = spec.channel.clone();
                Some(ControlMessage::AskTurn { product, channel, version: version.clone(), has_begun })
            }
            (None, OwnTurn::Initial) if !self.turns.has_groups => None,
            (None, _) => Some(release),
        }
    }

    /// Requests or releases this machine's turn as needed. Called after every input.
    pub(crate) fn reconcile_turn(&mut self, now: Now) {
        if self.turns.is_pending {
            return;
        }
        let Some(message) = self.turn_message(now) else { return };
        if self.turns.own == OwnTurn::Granted {
            // The turn has ended, although the seed has not been notified yet.
            self.turns.own = OwnTurn::Unknown;
        }
        let Some(seed) = self.turn_seed() else { return };
        self.turns.is_pending = true;
        self.turns.is_unchecked |= matches!(message, ControlMessage::AskTurn { has_begun: true, .. });
        if self.config.is_seed {
            self.on_turn(&seed, message, now);
        } else {
            self.push(SwarmEffect::Control { peer: seed, message });
        }
    }

    /// Whether this machine must connect to a seed now, to request, hold or release its turn.
    pub(crate) fn turn_needs_seed(&self, now: Now) -> bool {
        let needs_one = || self.subscriptions.iter().any(|subscription| subscription.needs_turn().is_some());
        match self.turns.own {
            _ if self.config.is_seed => false,
            OwnTurn::Initial => needs_one(),
            // The seed considers a machine lost if it stays disconnected for long.
            OwnTurn::Unknown | OwnTurn::Granted => true,
            OwnTurn::NotGranted(_) => now.mono_ms >= self.turns.retry_at_ms + SEEK_DELAY_MS && needs_one(),
        }
    }

    fn on_turn_response(&mut self, granted: bool, reason: String, now: Now) {
        if !std::mem::take(&mut self.turns.is_pending) {
            return;
        }
        if granted {
            self.turns.own = OwnTurn::Granted;
            return self.reconcile(now);
        }
        self.turns.is_unchecked = false;
        if !reason.is_empty() {
            self.turns.retry_at_ms = now.mono_ms + self.rng.random_range(RETRY_DELAY_MS.0..=RETRY_DELAY_MS.1);
        }
        self.turns.own = OwnTurn::NotGranted(reason);
    }

    /// Updates the state of turns after the session with `peer` ended. Pending turn requests get no response, and a
    /// seed may have lost its state.
    pub(crate) fn turn_disconnected(&mut self, peer: &PeerId) {
        self.turns.awaiting_save.retain(|_, waiting| waiting != peer);
        if !self.config.is_seed && self.peers.is_seed(peer) {
            let was_pending = std::mem::take(&mut self.turns.is_pending);
            if was_pending || self.turns.own == OwnTurn::Granted {
                self.turns.own = OwnTurn::Unknown;
            }
        }
    }

    // ---- the seed ---------------------------------------------------------------------------

    /// Handles a machine's request or release of a turn, or the seed's response.
    pub(crate) fn on_turn(&mut self, peer: &PeerId, message: ControlMessage, now: Now) {
        match message {
            ControlMessage::Turn { granted, reason } if !self.config.is_seed && self.peers.is_seed(peer) => {
                self.on_turn_response(granted, reason, now);
            }
            _ if !self.config.is_seed || self.is_guest(peer) => {}
            ControlMessage::AskTurn { product, channel, version, has_begun } => {
                self.on_turn_request(peer, &(product, channel), version, has_begun, now);
            }
            // The machine releases its turn.
            _ => {
                self.release_turn(peer);
                self.send_turn(peer, false, String::new(), now);
            }
        }
    }

    fn on_turn_request(&mut self, peer: &PeerId, followed: &ChannelKey, version: Version, has_begun: bool, now: Now) {
        if self.ticket_role(peer) != TicketRole::Machine {
            // A customer's machine is outside the rolling update. Only one with 0.1.0 requests a turn.
            return self.send_turn(peer, true, String::new(), now);
        }
        let entitlement = self.entitlement_of(peer);
        let rate = self.fleet.rates.get_mut(peer);
        let before = self.turns.granted.get(peer).map(|turn| turn.since);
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
        self.turns.granted.insert(peer.clone(), turn);
        self.save_turn(peer);
        self.turns.awaiting_save.insert(self.turns.sequence, peer.clone());
    }

    /// Saves a change to a machine's turn.
    fn save_turn(&mut self, peer: &PeerId) {
        self.turns.sequence += 1;
        let turn = self.turns.granted.get(peer).cloned();
        let number = self.turns.sequence;
        self.push(StoreEffect::SaveTurn { peer: peer.clone(), turn, number });
    }

    /// Tells a machine whether it has a turn, now that the grant or the end of its turn is saved to disk. `number` is
    /// the sequence number of the saved change.
    pub(crate) fn turn_saved(&mut self, number: u64, now: Now) {
        let Some(peer) = self.turns.awaiting_save.remove(&number) else { return };
        let granted = self.turns.is_granted(&peer);
        let reason = if granted { "" } else { "an operator ended the turn of this machine" };
        self.send_turn(&peer, granted, reason.to_owned(), now);
    }

    fn send_turn(&mut self, peer: &PeerId, granted: bool, reason: String, now: Now) {
        if *peer == self.config.me {
            self.on_turn_response(granted, reason, now);
        } else {
            self.push(SwarmEffect::Control { peer: peer.clone(), message: ControlMessage::Turn { granted, reason } });
        }
    }

    /// Ends the turns of machines that were removed from the fleet. Raises an alarm for machines that hold a turn and
    /// stay disconnected.
    pub(crate) fn check_turns(&mut self, now: Now) {
        if !self.config.is_seed || self.turns.granted.is_empty() {
            return;
        }
        // After a start or a suspend, each machine first has time to connect.
        if now.mono_ms.saturating_sub(self.jumped_ms) < u64::from(MISSING_TIMEOUT_S) * 1_000 {
            return;
        }
        let is_gone = |node: &NodeRecord| now.wall.seconds_since(node.last_seen) >= i64::from(MISSING_TIMEOUT_S);
        for (peer, turn) in self.turns.granted.clone() {
            match self.fleet().get(&peer) {
                None if peer != self.config.me => _ = self.release_turn(&peer),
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
                    self.turns.granted.insert(peer.clone(), TurnRecord { is_missed: true, ..turn });
                    self.save_turn(&peer);
                }
                _ => {}
            }
        }
    }

    /// Releases the turn of a machine that no longer needs it or has left the fleet. Returns false if the machine held
    /// no turn.
    pub(crate) fn release_turn(&mut self, peer: &PeerId) -> bool {
        let had_one = self.turns.granted.remove(peer).is_some();
        if had_one {
            self.save_turn(peer);
        }
        had_one
    }

    /// Lets a rolling update go on without a machine, on an operator's command: its turn ends, and it no longer counts
    /// as unavailable.
    pub(crate) fn end_turn(&mut self, peer: &PeerId) -> Result<(), CommandRefusal> {
        let is_down = |node: &NodeRecord| !node.is_excused && (node.is_unhealthy() || !self.is_connected(peer));
        if !self.fleet().get(peer).is_some_and(is_down) && !self.turns.is_granted(peer) {
            return Err(CommandRefusal::NothingToDo(format!("no machine waits for {}", self.machine_name(peer))));
        }
        self.release_turn(peer);
        self.fleet.registry.edit(peer, |node| node.is_excused = true);
        self.invalidate_groups(peer);
        Ok(())
    }
}
