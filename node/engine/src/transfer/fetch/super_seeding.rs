//! Super-seeding (BEP 16): a seed uploads every piece once before it uploads any piece twice.
//!
//! A seed does not announce that it has everything. It *reveals* a few pieces to each neighbour, and each piece to only
//! one neighbour. Peers announce their pieces to the seed, so it sees how the pieces spread. After *initial seeding*,
//! when every piece has reached the swarm, the peers exchange the pieces. The seed sends a piece again (a *repeat*)
//! only
//! - if the peers would need long without it,
//! - for a neighbour that gets nothing from other peers,
//! - if a piece was corrupt, because others had sent a part of it,
//! - or if no connected peer has the piece.
//!
//! An egress budget limits repeats, except of pieces that no connected peer has. Neighbours that got nothing from other
//! peers for half a minute are exempt too. Other seeds that have a piece may be super-seeding as well: until a peer has
//! the piece, each seed sends it once. While a seed is still downloading the artifact itself, it serves like a peer,
//! until its budget is used up.
//!
//! Super-seeding does not rely on cooperative neighbours. A neighbour that requests blocks without announcing interest
//! in the artifact counts as interested. Bytes that a neighbour gets twice are a repeat, whatever it announces.

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::first_copy::InitialSeeding;
use self::pace::SwarmPace;
use self::recipient::{PeerReach, RevealedPiece, SeedRecipient, SendKind, UnconfirmedPiece};
use super::availability::PieceAvailability;
use super::sent_bytes::SentBytes;
use super::tuning::Tuning;

mod first_copy;
mod grants;
mod pace;
mod recipient;

/// Super-seeding state of one artifact.
#[derive(Debug)]
pub(super) struct SuperSeeding {
    /// Whether all of this node's pieces are announced to every neighbour. True while the artifact is incomplete and
    /// the egress budget is not used up.
    serves_all: bool,
    recipients: BTreeMap<PeerId, SeedRecipient>,
    /// Number of neighbours that want pieces of the artifact.
    wanting: u64,
    /// For each piece, the number of neighbours to which it is revealed or in flight.
    open_by_piece: Vec<u16>,
    /// Number of pieces that are revealed to a neighbour and not yet completely sent.
    open: u64,
    pace: SwarmPace,
    /// Whether a search found no piece to reveal. Reset at the next tick or change, to allow a new search.
    is_exhausted: bool,
    /// Bytes of accepted requests that are still to be sent, and that count as repeats (pieces that the swarm already
    /// has).
    due_repeats: u64,
    sequence: u64,
    initial: InitialSeeding,
}

/// The rate and budget of this node's uplink, and the current time.
#[derive(Debug, Clone, Copy)]
pub(super) struct UplinkState {
    pub(super) rate_bytes_per_second: u64,
    /// Egress budget, in percent of the artifact's length.
    pub(super) budget_percent: Option<u32>,
    pub(super) now_ms: u64,
}

/// A read-only view of an artifact's transfer, as input for super-seeding decisions.
pub(super) struct SeedingContext<'a> {
    pub(super) manifest: &'a Manifest,
    /// Pieces that this node has.
    pub(super) have: &'a Bitmap,
    /// Number of neighbours that have each piece.
    pub(super) availability: &'a PieceAvailability,
    pub(super) sent_bytes: &'a SentBytes,
    pub(super) uplink: UplinkState,
}

impl SuperSeeding {
    /// Starts super-seeding an artifact. `have` is the pieces that this node has.
    pub(super) fn new(have: &Bitmap) -> Self {
        Self {
            serves_all: !have.is_full(),
            recipients: BTreeMap::new(),
            wanting: 0,
            open_by_piece: vec![0; have.count() as usize],
            open: 0,
            pace: SwarmPace::default(),
            is_exhausted: false,
            due_repeats: 0,
            sequence: 0,
            initial: InitialSeeding::default(),
        }
    }

    /// The pieces of `have` that are announced to `peer`.
    pub(super) fn visible_to(&self, peer: &PeerId, have: &Bitmap) -> Bitmap {
        if self.serves_all {
            return have.clone();
        }
        let mut visible = Bitmap::empty(have.count());
        let revealed = self.recipients.get(peer).into_iter().flat_map(|recipient| recipient.visible.iter());
        for piece in revealed.filter(|piece| have.get(*piece)) {
            visible.set(piece);
        }
        visible
    }

    /// Whether all of this node's pieces are announced to every neighbour, instead of being revealed one by one.
    pub(super) fn serves_all(&self) -> bool {
        self.serves_all
    }

    /// Switches to revealing pieces one by one. Neighbours already know of the pieces in `have`.
    fn start_revealing(&mut self, have: &Bitmap) {
        self.serves_all = false;
        for recipient in self.recipients.values_mut() {
            recipient.visible.clone_from(have);
        }
    }

    /// Records that this node now has the whole artifact.
    pub(super) fn on_complete(&mut self, have: &Bitmap) {
        if self.serves_all {
            self.start_revealing(have);
            self.initial = InitialSeeding::default();
        }
    }

    /// Records that `peer` is interested in the artifact, for the first time or again.
    pub(super) fn on_interested(&mut self, peer: &PeerId, now_ms: u64) {
        let pieces = u32::try_from(self.open_by_piece.len()).unwrap_or(u32::MAX);
        let recipient = self.recipients.entry(peer.clone()).or_insert_with(|| SeedRecipient::new(pieces));
        if !recipient.wants {
            self.sequence += 1;
            self.wanting += 1;
            recipient.begin(self.sequence, now_ms);
        }
    }

    /// Returns the time at which `peer` last announced a piece, and whether it seems isolated (connected to no other
    /// peer). `None` if its connectivity is unknown.
    pub(super) fn reach_of(&self, peer: &PeerId) -> Option<(u64, bool)> {
        let recipient = self.recipients.get(peer).filter(|recipient| recipient.reach != PeerReach::Unknown)?;
        Some((recipient.last_have_ms, recipient.reach == PeerReach::Isolated))
    }

    /// Records that a neighbour seems to reach only this node.
    pub(super) fn mark_isolated(&mut self, peer: &PeerId) {
        if let Some(recipient) = self.recipients.get_mut(peer) {
            recipient.reach = PeerReach::Isolated;
        }
    }

    /// Records that `peer` no longer wants pieces. `has_all` is true if it has the whole artifact.
    pub(super) fn on_not_interested(&mut self, peer: &PeerId, has_all: bool) {
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        if has_all {
            recipient.had_all = true;
            recipient.sent.forget_pieces();
        }
        if !std::mem::take(&mut recipient.wants) {
            return;
        }
        let open = std::mem::take(&mut recipient.open);
        let due = std::mem::take(&mut recipient.due);
        let unconfirmed = std::mem::take(&mut recipient.unconfirmed);
        self.wanting -= 1;
        self.open -= open.len() as u64;
        self.due_repeats -= due.into_iter().map(|(block, due)| due.repeat_bytes(block)).sum::<u64>();
        for piece in open.into_keys().chain(unconfirmed.into_keys()) {
            self.end_reveal(piece);
        }
    }

    /// Removes a neighbour that left.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.on_not_interested(peer, false);
        self.recipients.remove(peer);
        if self.recipients.is_empty() {
            // Replace the empty map, which would keep its allocation.
            self.recipients = BTreeMap::new();
        }
    }

    /// Removes `block` from the accepted requests of `peer`. Returns whether the block was a first upload or a repeat;
    /// `None` if there was no such request.
    pub(super) fn take_accepted(&mut self, peer: &PeerId, block: BlockRange) -> Option<SendKind> {
        let due = self.recipients.get_mut(peer)?.due.remove(&block)?;
        self.due_repeats -= due.repeat_bytes(block);
        Some(due)
    }

    /// Decrements the number of neighbours to which `piece` is revealed or in flight.
    fn end_reveal(&mut self, piece: u32) {
        self.is_exhausted = false;
        self.open_by_piece[piece as usize] -= 1;
    }

    /// Records that a neighbour announced a piece.
    pub(super) fn on_have(&mut self, peer: &PeerId, manifest: &Manifest, piece: u32, now_ms: u64) {
        let Some(recipient) = self.recipients.get_mut(peer).filter(|recipient| recipient.wants) else { return };
        self.initial.on_have();
        recipient.last_have_ms = now_ms;
        if manifest.index(piece).is_some_and(|index| recipient.bytes_of(manifest, index) == 0) {
            recipient.peer_piece_ms = now_ms;
            recipient.reach = PeerReach::Connected;
        }
        let was_open = recipient.open.remove(&piece).is_some();
        let unconfirmed = recipient.unconfirmed.remove(&piece);
        if let Some(sent) = unconfirmed {
            recipient.confirmed_ms = now_ms;
            recipient.response.add(now_ms.saturating_sub(sent.requested_ms));
        }
        self.open -= u64::from(was_open);
        if was_open || unconfirmed.is_some() {
            self.end_reveal(piece);
        }
    }

    /// Records that a block was sent to a neighbour.
    pub(super) fn on_block_sent(
        &mut self,
        peer: &PeerId,
        manifest: &Manifest,
        index: PieceIndex,
        block: BlockRange,
        now_ms: u64,
    ) {
        // Not every copy begins with a revealed piece: a neighbour may request pieces without announcing that it wants
        // them.
        self.initial.begin(now_ms);
        let due = self.take_accepted(peer, block);
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        recipient.sent.add(manifest, index, block.length);
        if !recipient.wants {
            return;
        }
        let piece = index.get();
        let is_complete = recipient.sent.of(index) >= u64::from(manifest.length_of(index));
        let requested_ms = match recipient.open.get_mut(&piece) {
            Some(reveal) if !is_complete => {
                reveal.active_ms = now_ms;
                return;
            }
            Some(reveal) => {
                let requested_ms = reveal.requested_ms.unwrap_or(reveal.revealed_ms);
                let took_ms = now_ms.saturating_sub(reveal.revealed_ms);
                self.pace.on_piece_sent(took_ms);
                recipient.is_slow = self.pace.is_slow(took_ms);
                recipient.open.remove(&piece);
                self.open -= 1;
                requested_ms
            }
            // The neighbour requested a piece that was not revealed, and that no other neighbour has.
            None if is_complete && due == Some(SendKind::First) && !recipient.unconfirmed.contains_key(&piece) => {
                self.open_by_piece[piece as usize] += 1;
                now_ms
            }
            None => return,
        };
        recipient.unconfirmed.insert(piece, UnconfirmedPiece { requested_ms, sent_ms: now_ms });
    }

    /// Whether initial seeding is known to be complete: every piece has reached the swarm at least once.
    pub(super) fn is_seeded(&self) -> bool {
        self.initial.has_ended()
    }

    /// Records that initial seeding is complete: every piece was sent, or a peer has it.
    pub(super) fn mark_seeded(&mut self, now_ms: u64) {
        self.initial.end(now_ms);
    }

    /// Chooses which pieces to reveal (announce) next, and returns pairs of neighbour and piece. `have_of` returns a
    /// neighbour's pieces.
    pub(super) fn reveals<'a>(
        &mut self,
        context: &SeedingContext<'_>,
        have_of: impl Fn(&PeerId) -> Option<&'a Bitmap>,
        rng: &mut SmallRng,
    ) -> Vec<(PeerId, u32)> {
        let mut made = Vec::new();
        if self.serves_all || self.is_idle() || self.is_exhausted {
            return made;
        }
        let max = Self::max_open(context);
        let each = self.fair_share(context);
        // Reveals to slow neighbours do not delay fast ones.
        let slow = self.recipients.values().filter(|recipient| recipient.is_slow);
        let mut slow: u64 = slow.map(|recipient| recipient.open.len() as u64).sum();
        let mut fast = self.open - slow;
        let has_capacity = |recipient: &SeedRecipient| {
            recipient.wants && (recipient.open.len() as u64) < each.min(Self::allowance(recipient, context))
        };
        let queue = self.recipients.iter().filter(|(_, recipient)| has_capacity(recipient));
        let mut queue: Vec<_> =
            queue.map(|(peer, recipient)| (recipient.open.len(), recipient.position, peer.clone())).collect();
        queue.sort_unstable();
        let mut queue: VecDeque<PeerId> = queue.into_iter().map(|(_, _, peer)| peer).collect();
        let mut found_none = false;
        while fast < max {
            let Some(peer) = queue.pop_front() else { break };
            let Some((recipient, have)) = self.recipients.get(&peer).zip(have_of(&peer)) else { continue };
            let starves = recipient.open.is_empty() && self.is_starving(recipient, context.uplink.now_ms);
            let is_slow = recipient.is_slow;
            if is_slow && fast + slow >= max && !starves {
                continue;
            }
            let Some(piece) = self.pick(&peer, have, context, rng) else {
                found_none = true;
                continue;
            };
            *if is_slow { &mut slow } else { &mut fast } += 1;
            self.reveal(&peer, piece, context.uplink.now_ms);
            made.push((peer.clone(), piece));
            if self.recipients.get(&peer).is_some_and(has_capacity) {
                queue.push_back(peer);
            }
        }
        self.is_exhausted = found_none && made.is_empty();
        made
    }

    /// Maximum number of pieces that may be revealed and unsent at once, over all neighbours.
    fn max_open(context: &SeedingContext<'_>) -> u64 {
        let piece_length = u64::from(context.manifest.piece_length());
        let bytes = context.uplink.rate_bytes_per_second * Tuning::REVEAL_MS / 1_000;
        (bytes.max(2 * Tuning::FIRST_WINDOW_BYTES) / piece_length).max(4)
    }

    /// Maximum number of pieces revealed at once to one neighbour, based on the bytes that it has received so far. The
    /// limit doubles with each round trip (slow start). Otherwise the first neighbour would get most of a small
    /// artifact, and all others would wait for it.
    fn allowance(recipient: &SeedRecipient, context: &SeedingContext<'_>) -> u64 {
        Tuning::FIRST_PIECES + recipient.sent.total() / u64::from(context.manifest.piece_length())
    }

    /// Maximum number of pieces revealed at once to each neighbour, if all interested neighbours get an equal share.
    fn fair_share(&self, context: &SeedingContext<'_>) -> u64 {
        (Self::max_open(context) / self.wanting.max(1)).max(2)
    }

    /// Marks a piece as revealed to a neighbour.
    fn reveal(&mut self, peer: &PeerId, piece: u32, now_ms: u64) {
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        self.sequence += 1;
        recipient.position = self.sequence;
        recipient.visible.set(piece);
        recipient.open.insert(piece, RevealedPiece { revealed_ms: now_ms, requested_ms: None, active_ms: now_ms });
        self.open += 1;
        self.open_by_piece[piece as usize] += 1;
        self.initial.begin(now_ms);
    }

    /// Chooses a piece to reveal to `peer`, which holds `have`. Prefers a piece that no peer has. Otherwise chooses the
    /// rarest piece, if sending a piece again is allowed.
    fn pick(&mut self, peer: &PeerId, have: &Bitmap, context: &SeedingContext<'_>, rng: &mut SmallRng) -> Option<u32> {
        let recipient = self.recipients.get(peer)?;
        let may_repeat = self.may_repeat(recipient, context);
        let dead_ends = if may_repeat { Vec::new() } else { self.dead_ends(recipient, context.uplink.now_ms) };
        let start = rng.random_range(0..context.manifest.piece_count());
        let mut best: Option<(u32, bool, u32)> = None;
        for piece in context.have.without(have, start) {
            let is_unique = self.is_only_source(piece, context) || self.is_stranded(piece, &dead_ends, context);
            if !is_unique && !may_repeat {
                continue;
            }
            let copies = context.availability.all(piece) + u32::from(self.open_by_piece[piece as usize]);
            // Prefer unsent pieces: a piece that was sent before may still arrive.
            let rank = (if is_unique { 0 } else { copies }, context.sent_bytes.has_begun(piece));
            // A piece that was sent to this neighbour and never announced is left for others.
            let had = || context.manifest.index(piece).is_none_or(|index| recipient.got_piece(context.manifest, index));
            let is_better = best.is_none_or(|(copies, has_begun, _)| rank < (copies, has_begun));
            if is_better && !recipient.open.contains_key(&piece) && !had() {
                best = Some((rank.0, rank.1, piece));
                if rank == (0, false) {
                    break;
                }
            }
        }
        let (copies, _, piece) = best?;
        if copies == 0 && !dead_ends.is_empty() && !self.is_only_source(piece, context) {
            let dead_ends: Vec<PeerId> = dead_ends.into_iter().map(|(peer, _)| peer.clone()).collect();
            for peer in dead_ends {
                self.recipients.get_mut(&peer)?.reach = PeerReach::Isolated;
            }
        }
        let recipient = self.recipients.get(peer)?;
        if copies > 0 && self.is_starving(recipient, context.uplink.now_ms) {
            self.recipients.get_mut(peer)?.reach = PeerReach::Isolated;
        }
        Some(piece)
    }

    /// Runs the timers. Frees a revealed piece for other neighbours if its recipient did not request it, takes too
    /// long, or did not announce it. `missing` is the number of pieces that neighbours still want.
    pub(super) fn tick(&mut self, missing: u64, now_ms: u64) {
        self.is_exhausted = false;
        self.initial.update(missing, now_ms);
        let Self { pace, recipients, open, .. } = self;
        let wanting = recipients.values().filter(|recipient| recipient.wants);
        let shown = wanting.filter(|recipient| recipient.response.is_known() || !recipient.unconfirmed.is_empty());
        pace.update(shown.map(|recipient| &recipient.response));
        let is_over = |since_ms: u64, timeout_ms: u64| now_ms.saturating_sub(since_ms) >= timeout_ms;
        let stale_ms = pace.timeout_ms(Tuning::BLOCK_TIMEOUT_MS);
        // A slow link may have half a minute of data in its queues, which arrives piece by piece.
        let lost_ms = pace.timeout_ms(Tuning::ISOLATION_TIMEOUT_MS);
        let next_ms = if pace.is_known() { stale_ms } else { lost_ms };
        let mut free = Vec::new();
        for recipient in recipients.values_mut() {
            recipient.open.retain(|piece, reveal| {
                // A neighbour that requests a little of a piece now and then does not keep it for long.
                let is_stale = is_over(if pace.is_known() { reveal.revealed_ms } else { reveal.active_ms }, stale_ms);
                recipient.is_slow |= pace.is_slow(now_ms.saturating_sub(reveal.revealed_ms));
                if is_stale {
                    *open -= 1;
                    free.push(*piece);
                }
                !is_stale
            });
            recipient.unconfirmed.retain(|piece, sent| {
                let since_ms = sent.sent_ms.max(recipient.confirmed_ms);
                let is_lost = is_over(sent.sent_ms, lost_ms) || is_over(since_ms, next_ms);
                if is_lost {
                    free.push(*piece);
                }
                !is_lost
            });
        }
        for piece in free {
            self.end_reveal(piece);
        }
    }

    /// Whether no neighbour wants pieces.
    pub(super) fn is_idle(&self) -> bool {
        self.wanting == 0
    }
}

#[cfg(test)]
mod tests;
