//! Super-seeding: every piece leaves a seed once before any leaves it twice.
//!
//! A seed does not announce that it has everything. It *reveals* a few pieces to each neighbour, and each piece to one of them.
//! Peers announce their pieces to the seed, so it sees how they spread. When every piece is out, the peers exchange
//! them. The seed sends a piece again only
//! - if the peers would need long without it,
//! - for a neighbour that gets nothing from anybody else,
//! - if a piece was wrong, because others had sent a part of it,
//! - or if no connected peer has the piece.
//!
//! An egress budget limits all of that but the last case, and but for neighbours that got nothing from others for half
//! a minute. Other seeds that have a piece may be as careful: until a peer has it, each of them sends it once. While a
//! seed is still downloading the artifact itself, it serves like a peer, until its budget is used up.
//!
//! None of this relies on polite neighbours. One that requests without announcing that it wants the artifact counts as
//! one that does, and what it gets twice is a repeat, whatever it announces.

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::first_copy::FirstCopy;
use self::pace::SwarmPace;
use self::recipient::{PeerReach, RevealedPiece, SeedRecipient, SendKind, UnconfirmedPiece};
use super::availability::PieceAvailability;
use super::sent_bytes::SentBytes;
use super::tuning::Tuning;

mod first_copy;
mod grants;
mod pace;
mod recipient;

/// The reveals of one artifact.
#[derive(Debug)]
pub(super) struct SuperSeeding {
    /// Not everything was here yet, and the budget is not used up: neighbours are told of all pieces.
    serves_all: bool,
    recipients: BTreeMap<PeerId, SeedRecipient>,
    /// How many of them want pieces.
    wanting: u64,
    /// Neighbours to which each piece is revealed or on its way.
    open_by_piece: Vec<u16>,
    /// Revealed pieces of which something is still to be sent.
    open: u64,
    pace: SwarmPace,
    /// There was nothing to reveal, and nothing has changed since the last tick.
    is_exhausted: bool,
    /// Bytes of repeats that are to be sent still.
    due_repeats: u64,
    sequence: u64,
    first_copy: FirstCopy,
}

/// What the node knows of its uplink, and the time.
#[derive(Debug, Clone, Copy)]
pub(super) struct UplinkState {
    pub(super) rate_bytes_per_second: u64,
    /// Hundredths of a copy that may be sent.
    pub(super) budget_percent: Option<u32>,
    pub(super) now_ms: u64,
}

/// What is known around a piece.
pub(super) struct SeedingContext<'a> {
    pub(super) manifest: &'a Manifest,
    /// Pieces that are here.
    pub(super) have: &'a Bitmap,
    /// Neighbours that have each piece.
    pub(super) availability: &'a PieceAvailability,
    pub(super) sent_bytes: &'a SentBytes,
    pub(super) uplink: UplinkState,
}

impl SuperSeeding {
    /// Reveals of an artifact of which these pieces are here.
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
            first_copy: FirstCopy::default(),
        }
    }

    /// What `peer` is told that this node has, of the pieces that are here.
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

    /// Whether neighbours are told of every piece.
    pub(super) fn serves_all(&self) -> bool {
        self.serves_all
    }

    /// From now on pieces are revealed to neighbours. They know of these pieces.
    fn start_revealing(&mut self, have: &Bitmap) {
        self.serves_all = false;
        for recipient in self.recipients.values_mut() {
            recipient.visible.clone_from(have);
        }
    }

    /// Everything is here now.
    pub(super) fn completed(&mut self, have: &Bitmap) {
        if self.serves_all {
            self.start_revealing(have);
            self.first_copy = FirstCopy::default();
        }
    }

    /// A neighbour wants the artifact (again).
    pub(super) fn wanted_by(&mut self, peer: &PeerId, now_ms: u64) {
        let pieces = u32::try_from(self.open_by_piece.len()).unwrap_or(u32::MAX);
        let recipient = self.recipients.entry(peer.clone()).or_insert_with(|| SeedRecipient::new(pieces));
        if !recipient.wants {
            self.sequence += 1;
            self.wanting += 1;
            recipient.begin(self.sequence, now_ms);
        }
    }

    /// When a neighbour last announced a piece, and whether it seems to reach only this node. `None` if that is unknown.
    pub(super) fn reach_of(&self, peer: &PeerId) -> Option<(u64, bool)> {
        let recipient = self.recipients.get(peer).filter(|recipient| recipient.reach != PeerReach::Unknown)?;
        Some((recipient.last_have_ms, recipient.reach == PeerReach::Isolated))
    }

    /// A neighbour reaches only this node, as far as is known.
    pub(super) fn mark_isolated(&mut self, peer: &PeerId) {
        if let Some(recipient) = self.recipients.get_mut(peer) {
            recipient.reach = PeerReach::Isolated;
        }
    }

    /// A neighbour wants nothing any more, perhaps because it has everything.
    pub(super) fn unwanted_by(&mut self, peer: &PeerId, has_all: bool) {
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        if has_all {
            recipient.had_all = true;
            recipient.sent.forget_pieces();
        }
        if !std::mem::take(&mut recipient.wants) {
            return;
        }
        let (open, due) = (std::mem::take(&mut recipient.open), std::mem::take(&mut recipient.due));
        let unconfirmed = std::mem::take(&mut recipient.unconfirmed);
        self.wanting -= 1;
        self.open -= open.len() as u64;
        self.due_repeats -= due.into_iter().map(|(block, due)| due.repeated(block)).sum::<u64>();
        for piece in open.into_keys().chain(unconfirmed.into_keys()) {
            self.close(piece);
        }
    }

    /// A neighbour is gone.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.unwanted_by(peer, false);
        self.recipients.remove(peer);
        if self.recipients.is_empty() {
            // An empty table would keep its memory.
            self.recipients = BTreeMap::new();
        }
    }

    /// A block that a neighbour was to get is not due any more.
    pub(super) fn take_grant(&mut self, peer: &PeerId, block: BlockRange) -> Option<SendKind> {
        let due = self.recipients.get_mut(peer)?.due.remove(&block)?;
        self.due_repeats -= due.repeated(block);
        Some(due)
    }

    /// A piece is no longer on its way to somebody.
    fn close(&mut self, piece: u32) {
        self.is_exhausted = false;
        self.open_by_piece[piece as usize] -= 1;
    }

    /// A neighbour announced a piece.
    pub(super) fn on_have(&mut self, peer: &PeerId, manifest: &Manifest, piece: u32, now_ms: u64) {
        let Some(recipient) = self.recipients.get_mut(peer).filter(|recipient| recipient.wants) else { return };
        self.first_copy.on_have();
        recipient.last_have_ms = now_ms;
        if manifest.index(piece).is_some_and(|index| recipient.bytes_of(manifest, index) == 0) {
            recipient.reached_ms = now_ms;
            recipient.reach = PeerReach::Others;
        }
        let was_open = recipient.open.remove(&piece).is_some();
        let unconfirmed = recipient.unconfirmed.remove(&piece);
        if let Some(sent) = unconfirmed {
            recipient.confirmed_ms = now_ms;
            recipient.response.add(now_ms.saturating_sub(sent.requested_ms));
        }
        self.open -= u64::from(was_open);
        if was_open || unconfirmed.is_some() {
            self.close(piece);
        }
    }

    /// A block was sent to a neighbour.
    pub(super) fn sent(
        &mut self,
        peer: &PeerId,
        manifest: &Manifest,
        index: PieceIndex,
        block: BlockRange,
        now_ms: u64,
    ) {
        // Not every copy begins with a revealed piece: a neighbour may request pieces without announcing that it wants them.
        self.first_copy.begin(now_ms);
        let due = self.take_grant(peer, block);
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        recipient.sent.add(manifest, index, block.length);
        if !recipient.wants {
            return;
        }
        let piece = index.get();
        let is_complete = recipient.sent.of(index) >= u64::from(manifest.length_of(index));
        let requested_ms = match recipient.open.get_mut(&piece) {
            Some(reveal) if !is_complete => {
                reveal.since_ms = now_ms;
                return;
            }
            Some(reveal) => {
                let requested_ms = reveal.requested_ms.unwrap_or(reveal.made_ms);
                let took_ms = now_ms.saturating_sub(reveal.made_ms);
                self.pace.delivered(took_ms);
                recipient.is_slow = self.pace.is_slow(took_ms);
                recipient.open.remove(&piece);
                self.open -= 1;
                requested_ms
            }
            // It requested a piece that was not revealed, and that nobody else has.
            None if is_complete && due == Some(SendKind::First) && !recipient.unconfirmed.contains_key(&piece) => {
                self.open_by_piece[piece as usize] += 1;
                now_ms
            }
            None => return,
        };
        recipient.unconfirmed.insert(piece, UnconfirmedPiece { requested_ms, sent_ms: now_ms });
    }

    /// Whether the first copy is known to be out.
    pub(super) fn is_first_copy_out(&self) -> bool {
        self.first_copy.has_ended()
    }

    /// Every piece was sent, or a peer has it.
    pub(super) fn mark_out(&mut self, now_ms: u64) {
        self.first_copy.mark_out(now_ms);
    }

    /// The next reveals: to whom, and of what. `have_of` says what a neighbour has.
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
        let (max, each) = (Self::max_open(context), self.fair_share(context));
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
            let Some(piece) = self.choose(&peer, have, context, rng) else {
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

    /// Pieces revealed at most.
    fn max_open(context: &SeedingContext<'_>) -> u64 {
        let piece_length = u64::from(context.manifest.piece_length());
        let bytes = context.uplink.rate_bytes_per_second * Tuning::REVEAL_MS / 1_000;
        (bytes.max(2 * Tuning::FIRST_WINDOW_BYTES) / piece_length).max(4)
    }

    /// The same to one neighbour, by what it has got so far. It doubles with each round trip: the first neighbour that
    /// asks would otherwise get most of a small artifact, and all others would wait for it.
    fn allowance(recipient: &SeedRecipient, context: &SeedingContext<'_>) -> u64 {
        Tuning::FIRST_PIECES + recipient.sent.total() / u64::from(context.manifest.piece_length())
    }

    /// The same to each neighbour, if all of them want pieces.
    fn fair_share(&self, context: &SeedingContext<'_>) -> u64 {
        (Self::max_open(context) / self.wanting.max(1)).max(2)
    }

    /// A piece is revealed to a neighbour from now on.
    fn reveal(&mut self, peer: &PeerId, piece: u32, now_ms: u64) {
        let Some(recipient) = self.recipients.get_mut(peer) else { return };
        self.sequence += 1;
        recipient.position = self.sequence;
        recipient.visible.set(piece);
        recipient.open.insert(piece, RevealedPiece { made_ms: now_ms, requested_ms: None, since_ms: now_ms });
        self.open += 1;
        self.open_by_piece[piece as usize] += 1;
        self.first_copy.begin(now_ms);
    }

    /// A piece to reveal to a neighbour that has these: one that nobody has, or the rarest if it may be a repeat.
    fn choose(
        &mut self,
        peer: &PeerId,
        have: &Bitmap,
        context: &SeedingContext<'_>,
        rng: &mut SmallRng,
    ) -> Option<u32> {
        let recipient = self.recipients.get(peer)?;
        let may_repeat = self.may_repeat(recipient, context);
        let dead_ends = if may_repeat { Vec::new() } else { self.dead_ends(recipient, context.uplink.now_ms) };
        let start = rng.random_range(0..context.manifest.piece_count());
        let mut best: Option<(u32, bool, u32)> = None;
        for piece in context.have.without(have, start) {
            let is_unique = self.is_unique(piece, context) || self.is_stranded(piece, &dead_ends, context);
            if !is_unique && !may_repeat {
                continue;
            }
            let copies = context.availability.all(piece) + u32::from(self.open_by_piece[piece as usize]);
            // What was sent before may still arrive.
            let rank = (if is_unique { 0 } else { copies }, context.sent_bytes.has_begun(piece));
            // What was sent to a neighbour that does not announce it is for others.
            let had = || context.manifest.index(piece).is_none_or(|index| recipient.had(context.manifest, index));
            let is_better = best.is_none_or(|(copies, has_begun, _)| rank < (copies, has_begun));
            if is_better && !recipient.open.contains_key(&piece) && !had() {
                best = Some((rank.0, rank.1, piece));
                if rank == (0, false) {
                    break;
                }
            }
        }
        let (copies, _, piece) = best?;
        if copies == 0 && !dead_ends.is_empty() && !self.is_unique(piece, context) {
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

    /// Time passed: pieces are free for others that were revealed and not taken up, take long, or were not confirmed.
    /// Neighbours still want `missing` pieces.
    pub(super) fn tick(&mut self, missing: u64, now_ms: u64) {
        self.is_exhausted = false;
        self.first_copy.update(missing, now_ms);
        let Self { pace, recipients, open, .. } = self;
        let wanting = recipients.values().filter(|recipient| recipient.wants);
        let shown = wanting.filter(|recipient| recipient.response.is_known() || !recipient.unconfirmed.is_empty());
        pace.update(shown.map(|recipient| &recipient.response));
        let is_over = |since_ms: u64, timeout_ms: u64| now_ms.saturating_sub(since_ms) >= timeout_ms;
        let stale_ms = pace.timeout_ms(Tuning::BLOCK_TIMEOUT_MS);
        // A thin link may have half a minute of data in its queues, which arrives piece by piece.
        let lost_ms = pace.timeout_ms(Tuning::ISOLATION_TIMEOUT_MS);
        let next_ms = if pace.is_known() { stale_ms } else { lost_ms };
        let mut free = Vec::new();
        for recipient in recipients.values_mut() {
            recipient.open.retain(|piece, reveal| {
                // A neighbour that requests a little of a piece now and then does not keep it for long.
                let is_stale = is_over(if pace.is_known() { reveal.made_ms } else { reveal.since_ms }, stale_ms);
                recipient.is_slow |= pace.is_slow(now_ms.saturating_sub(reveal.made_ms));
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
            self.close(piece);
        }
    }

    /// Whether nothing is revealed.
    pub(super) fn is_idle(&self) -> bool {
        self.wanting == 0
    }
}

#[cfg(test)]
mod tests;
