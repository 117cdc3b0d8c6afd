//! The state that only a seed has, and the decisions that change it.
//!
//! The fields of [`SeedState`] are private to this module and those below it. On any other node their queries find
//! nothing, and their commands change nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::members::{Revoked, TicketClaims, TicketRule};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

pub use self::tickets::{check_terms, terms_text};
use super::Engine;
use crate::fleet::impact::MAX_NAMED_MACHINES;
use crate::fleet::listener_uptime::ListenerUptime;
use crate::fleet::registry::NodeRegistry;
use crate::io::token_bucket::TokenBucket;
use crate::io::{NodeRecord, TurnRecord, WaitingMachine};

mod fleet;
mod overrides;
mod progress;
mod rolling_groups;
mod tickets;
mod turns;
mod waiting;

/// A seed's knowledge of its fleet, and its control of rollouts.
#[derive(Debug, Default)]
pub(super) struct SeedState {
    registry: NodeRegistry,
    tickets: tickets::TicketRegister,
    /// The machines that were refused since the start.
    waiting: BTreeMap<PeerId, WaitingMachine>,
    overrides: overrides::OverrideRegister,
    /// The rate limiter for each connected machine's status reports and turn requests.
    rates: BTreeMap<PeerId, TokenBucket>,
    installs: fleet::ReportedInstalls,
    uptime: ListenerUptime,
    /// The machines that may install now in a rolling update.
    turns: BTreeMap<PeerId, TurnRecord>,
    turn_writes: turns::TurnWrites,
    groups: rolling_groups::GroupCache,
    rollouts: progress::RolloutTracker,
}

impl SeedState {
    pub(super) fn restore(
        &mut self,
        nodes: Vec<(PeerId, NodeRecord)>,
        turns: BTreeMap<PeerId, TurnRecord>,
        now: UtcTime,
    ) {
        self.registry.restore(nodes, now);
        self.turns = turns;
    }

    pub(super) fn registry(&self) -> &NodeRegistry {
        &self.registry
    }

    pub(super) fn ticket_rules(&self) -> &Arc<BTreeMap<u64, TicketRule>> {
        &self.tickets.rules
    }

    pub(super) fn has_turn(&self, peer: &PeerId) -> bool {
        self.turns.contains_key(peer)
    }

    pub(super) fn enrol(&mut self, peer: &PeerId, claims: TicketClaims, now: UtcTime) {
        self.waiting.remove(peer);
        self.registry.enrol(peer, claims, now);
    }

    /// Stops listing revoked machines as waiting for admission.
    pub(super) fn drop_revoked_waiting(&mut self, revoked: &Revoked) {
        self.waiting.retain(|peer, machine| !revoked.is_revoked(peer, Some(&machine.claims)));
    }

    /// Notes time in which the engine needed no tick, so that it does not count as an outage.
    pub(super) fn skip_sleep(&mut self, slept_ms: u64) {
        self.uptime.skip(slept_ms);
    }
}

/// Joins the first `MAX_NAMED_MACHINES` names with commas, and appends "..." if there are more.
pub(crate) fn truncated_list(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = if names.len() > MAX_NAMED_MACHINES { ", ..." } else { "" };
    format!("{}{more}", names.take(MAX_NAMED_MACHINES).collect::<Vec<_>>().join(", "))
}

impl Engine {
    /// The claims for the next grant of a machine that has enrolled at this seed.
    pub(super) fn enrolled_claims(&self, peer: &PeerId) -> Option<&TicketClaims> {
        self.seed.as_ref()?.registry.claims().get(peer)
    }

    /// Whether this seed has granted a turn to a machine.
    fn has_turn(&self, peer: &PeerId) -> bool {
        self.seed.as_ref().is_some_and(|seed| seed.has_turn(peer))
    }

    /// Changes the record of a known machine.
    fn edit_machine(&mut self, peer: &PeerId, change: impl FnOnce(&mut NodeRecord)) {
        if let Some(seed) = &mut self.seed {
            seed.registry.edit(peer, change);
        }
    }

    /// Removes a machine's record, so that no rolling update waits for it. Its overrides stay.
    pub(super) fn remove_machine(&mut self, peer: &PeerId) {
        self.invalidate_groups(peer);
        self.release_turn(peer);
        if let Some(seed) = &mut self.seed {
            seed.registry.forget(peer);
        }
    }
}
