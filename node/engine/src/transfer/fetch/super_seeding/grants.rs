//! Decides whether a super-seeding node may send a piece that a neighbour requests, or reveal a piece to a neighbour.

use updraft_protocol::manifest::PieceIndex;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::recipient::{PeerReach, SeedRecipient, SendKind};
use super::{SeedingContext, SuperSeeding};
use crate::transfer::fetch::tuning::Tuning;

/// Bytes on the wire for 100 bytes of payload: headers of Ethernet, IP, TCP, TLS and the multiplexer.
const WIRE_PERCENT: u64 = 105;

impl SuperSeeding {
    /// Whether the seed's upload limit for this artifact (egress budget) allows sending a piece again. Revealed pieces
    /// and accepted requests count as already sent.
    pub(super) fn within_budget(&self, context: &SeedingContext<'_>) -> bool {
        let Some(percent) = context.uplink.budget_percent else { return true };
        let open = self.open * u64::from(context.manifest.piece_length());
        let spent = context.sent_bytes.total() + open + self.due_repeats;
        u128::from(spent) * u128::from(WIRE_PERCENT) < u128::from(context.manifest.length()) * u128::from(percent)
    }

    /// Whether this node is the only source of `piece`: no neighbour has it or is getting it from this node. Other
    /// seeds count as sources only after this node has sent the piece once.
    pub(super) fn is_only_source(&self, piece: u32, context: &SeedingContext<'_>) -> bool {
        let is_out = |index| context.sent_bytes.of(index) >= u64::from(context.manifest.length_of(index));
        let has_left = context.manifest.index(piece).is_some_and(is_out);
        let holders = if has_left { context.availability.all(piece) } else { context.availability.peers(piece) };
        holders == 0 && self.open_by_piece[piece as usize] == 0
    }

    /// Whether a neighbour has announced no new piece for so long that it seems to reach no other peer.
    pub(super) fn is_starving(&self, recipient: &SeedRecipient, now_ms: u64) -> bool {
        now_ms.saturating_sub(recipient.last_have_ms) >= self.pace.timeout_ms(Tuning::STALL_TIMEOUT_MS)
    }

    /// Returns the neighbours that seem to be connected only to this node, and so cannot pass pieces on. If the
    /// neighbour `waiting` has received no piece for a long time, also returns every other neighbour that has so far
    /// got data only from this node.
    pub(super) fn dead_ends(&self, waiting: &SeedRecipient, now_ms: u64) -> Vec<(&PeerId, &SeedRecipient)> {
        let starves = self.is_starving(waiting, now_ms);
        let is_dead_end = |recipient: &SeedRecipient| match recipient.reach {
            PeerReach::Unknown => starves && recipient.bytes() > 0 && !std::ptr::eq(recipient, waiting),
            PeerReach::Connected => false,
            PeerReach::Isolated => true,
        };
        self.recipients.iter().filter(|(_, recipient)| is_dead_end(recipient)).collect()
    }

    /// Whether the only holders of `piece` are `dead_ends`: neighbours that reach only this node, and so cannot pass it
    /// on.
    pub(super) fn is_stranded(
        &self,
        piece: u32,
        dead_ends: &[(&PeerId, &SeedRecipient)],
        context: &SeedingContext<'_>,
    ) -> bool {
        let Some(index) = context.manifest.index(piece) else { return false };
        if dead_ends.is_empty() {
            return false;
        }
        let holders = dead_ends.iter().filter(|(_, recipient)| recipient.got_piece(context.manifest, index)).count();
        self.open_by_piece[piece as usize] == 0 && holders >= context.availability.peers(piece) as usize
    }

    /// Whether a neighbour may get a piece that other peers already have.
    pub(super) fn may_repeat(&self, recipient: &SeedRecipient, context: &SeedingContext<'_>) -> bool {
        let now_ms = context.uplink.now_ms;
        if self.within_budget(context) {
            return recipient.reach == PeerReach::Isolated
                || self.is_starving(recipient, now_ms)
                || self.initial.allows_repeats();
        }
        now_ms.saturating_sub(recipient.peer_piece_ms) >= self.pace.timeout_ms(Tuning::ISOLATION_TIMEOUT_MS)
            && !recipient.had_two_copies(context.manifest)
    }

    /// Decides whether to serve the request of `peer` for `block`. If so, records the block as due and returns true.
    pub(in crate::transfer::fetch) fn accept_request(
        &mut self,
        peer: &PeerId,
        index: PieceIndex,
        block: BlockRange,
        context: &SeedingContext<'_>,
    ) -> bool {
        let now_ms = context.uplink.now_ms;
        self.on_interested(peer, now_ms);
        let serves_all = self.serves_all && self.within_budget(context);
        if self.serves_all && !serves_all {
            self.start_revealing(context.have);
        }
        let Some(recipient) = self.recipients.get(peer) else { return false };
        if recipient.due.contains_key(&block) {
            return true;
        }
        let piece = index.get();
        let had = recipient.got_piece(context.manifest, index);
        let is_open = recipient.open.contains_key(&piece);
        // A revealed piece that was not requested in time is revealed to another neighbour, which may have the piece by
        // now. A corrupt piece is requested again.
        let was_revealed = || {
            recipient.visible.get(piece) && self.within_budget(context) && !recipient.had_two_copies(context.manifest)
        };
        let due = if serves_all {
            // Without reveals, every block counts against the budget.
            SendKind::Repeat
        } else if !had && (is_open || self.is_only_source(piece, context)) {
            SendKind::First
        } else if was_revealed() || self.may_repeat(recipient, context) {
            SendKind::Repeat
        } else {
            return false;
        };
        if due == SendKind::First && !is_open && (recipient.open.len() as u64) < self.fair_share(context) {
            // Others that request the piece now must get it from this neighbour.
            self.reveal(peer, piece, now_ms);
        }
        self.due_repeats += due.repeat_bytes(block);
        if let Some(recipient) = self.recipients.get_mut(peer) {
            recipient.due.insert(block, due);
            if let Some(reveal) = recipient.open.get_mut(&piece) {
                reveal.requested_ms.get_or_insert(now_ms);
            }
        }
        true
    }
}
