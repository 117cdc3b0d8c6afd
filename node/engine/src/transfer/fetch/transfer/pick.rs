//! The piece picker: chooses the next block to request from a neighbour.
//!
//! [`ArtifactTransfer::may_request`] decides whether a piece may be requested from a neighbour. Of the allowed pieces
//! - one that was started comes first, so that it is complete soon and can be passed on,
//! - then one that was corrupt before, to identify the misbehaving peer soon,
//! - then the rarest, chosen at random among equals (rarest first).
//!
//! If nothing is left for a fast neighbour, it takes over requests from a slow one (endgame).

use std::cmp::Reverse;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::ArtifactTransfer;
use crate::transfer::fetch::peer_state::PeerState;
use crate::transfer::fetch::progress::PieceProgress;
use crate::transfer::fetch::tuning::Tuning;

/// Reason why a piece is not requested from a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::transfer::fetch) enum SkipReason {
    /// The neighbour does not have the piece.
    NotHeld,
    /// The source is a web seed, which is the last resort, and neighbours may still send the piece.
    WebSeedIsLast,
    /// The neighbour is at another site, and a neighbour at this node's site has the piece.
    HeldAtSite,
    /// The neighbour is at another site, and another node of this site is downloading the piece.
    FetchedForSite,
    /// The neighbour is at another site, and this node leaves downloads from other sites to other nodes of its site.
    NotFetcher,
    /// The piece is reserved for another neighbour, because the piece was corrupt before, or that neighbour contributed
    /// to several corrupt pieces.
    Reserved,
    /// The piece was corrupt before, and a more reliable neighbour can send it.
    LessReliable,
    /// The piece is already started, and only whole pieces are requested from this neighbour, because it contributed to
    /// several corrupt pieces.
    WholePiecesOnly,
}

/// The block to request next from a neighbour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::transfer::fetch) struct BlockPick {
    pub(in crate::transfer::fetch) block: BlockRange,
    /// The slower neighbour whose request for the same block is cancelled, if any.
    pub(in crate::transfer::fetch) instead_of: Option<PeerId>,
}

impl ArtifactTransfer {
    /// Chooses the next block to request from `peer`, and marks it as requested. Returns `None` if no block can be
    /// requested from `peer`, or its request window is full.
    pub(crate) fn next_request(&mut self, peer: &PeerId, now_ms: u64, rng: &mut SmallRng) -> Option<BlockPick> {
        if !self.is_active() || !self.has_capacity(peer, now_ms) {
            return None;
        }
        let state = self.peers.get(peer)?;
        let class = state.class;
        let leaves = state.block_leaves();
        let on_parole = self.suspects.is_on_parole(peer);
        let block = self
            .pick_begun(peer, leaves, now_ms)
            .or_else(|| {
                let piece = self
                    .pick_corrupt(peer, now_ms)
                    .or_else(|| self.pick_following(peer, now_ms))
                    .or_else(|| self.pick_rarest(peer, now_ms, rng))?;
                self.locality.on_begin(class, piece, self.availability.near(piece));
                self.begin(piece, leaves)
            })
            .or_else(|| if on_parole { self.pick_abandoned(peer, leaves, now_ms) } else { None });
        let (block, instead_of) = match block {
            Some(block) => (block, None),
            None => self.take_over(peer, now_ms)?,
        };
        if let Some(other) = &instead_of {
            if let Some(state) = self.peers.get_mut(other) {
                state.request_ended(block);
            }
            self.release(other, block);
        }
        let piece = self.manifest.piece_at(block.offset)?;
        let suspect = self.suspects.contains(piece.get());
        let progress = self.progress.get_mut(&piece.get())?;
        if (suspect || (on_parole && progress.is_untouched())) && progress.sole_source.is_none() {
            progress.sole_source = Some(peer.clone());
        }
        progress.mark_requested(block);
        progress.active_ms = now_ms;
        self.peers.get_mut(peer)?.request(block, now_ms);
        self.locality.on_request(class, piece.get(), self.availability.near(piece.get()), now_ms);
        Some(BlockPick { block, instead_of })
    }

    /// Whether a neighbour can get another request now, for any piece.
    fn has_capacity(&self, peer: &PeerId, now_ms: u64) -> bool {
        let Some(state) = self.peers.get(peer).filter(|state| state.have.ones() > 0) else { return false };
        let start_is_delayed = state.have.is_full() && now_ms < self.start_ms;
        let is_shared_link = self.locality.is_shared_link(state.class);
        let others_behind_link = self.peers.values().filter(|state| state.class.is_far());
        !start_is_delayed
            && self.may_request_any(state)
            && state.has_capacity(is_shared_link, now_ms)
            && (!is_shared_link || PeerState::link_has_capacity(others_behind_link))
    }

    /// Whether any piece at all may be requested from a neighbour. This quick check avoids a search through all pieces.
    fn may_request_any(&self, state: &PeerState) -> bool {
        if state.class.is_web_seed { self.fallback.is_active() } else { self.locality.may_request_any(state.class) }
    }

    /// Checks whether a piece may be requested from a neighbour.
    pub(crate) fn may_request(&self, peer: &PeerId, piece: u32, now_ms: u64) -> Result<(), SkipReason> {
        self.check_source(self.peers.get(peer).ok_or(SkipReason::NotHeld)?, piece)?;
        let progress = self.progress.get(&piece);
        if let Some(sole) = progress.and_then(|progress| progress.sole_source.as_ref()) {
            return if sole == peer { Ok(()) } else { Err(SkipReason::Reserved) };
        }
        if self.suspects.contains(piece) {
            return if self.is_best_for(peer, piece, now_ms) { Ok(()) } else { Err(SkipReason::LessReliable) };
        }
        if self.suspects.is_on_parole(peer) && progress.is_some_and(|progress| !progress.is_untouched()) {
            return Err(SkipReason::WholePiecesOnly);
        }
        Ok(())
    }

    /// Checks whether a neighbour is an allowed source of `piece`. Unlike [`Self::may_request`], ignores the rules for
    /// corrupt pieces.
    fn check_source(&self, state: &PeerState, piece: u32) -> Result<(), SkipReason> {
        if !state.have.get(piece) {
            Err(SkipReason::NotHeld)
        } else if !state.class.is_web_seed {
            self.locality.may_request(state.class, piece, self.availability.near(piece))
        } else if self.fallback.allows(self.availability.all(piece)) {
            Ok(())
        } else {
            Err(SkipReason::WebSeedIsLast)
        }
    }

    /// Whether `peer` is at least as reliable a source of the formerly corrupt `piece` as every other available
    /// neighbour.
    fn is_best_for(&self, peer: &PeerId, piece: u32, now_ms: u64) -> bool {
        let reliability = self.suspects.reliability(piece, peer);
        let is_better = |other: &PeerId| self.suspects.reliability(piece, other) < reliability;
        let can_send = |state: &PeerState| state.is_available(now_ms) && self.check_source(state, piece).is_ok();
        !self.peers.iter().any(|(other, state)| is_better(other) && can_send(state))
    }

    fn pick_corrupt(&self, peer: &PeerId, now_ms: u64) -> Option<u32> {
        self.suspects.pieces().find(|piece| !self.started.get(*piece) && self.may_request(peer, *piece, now_ms).is_ok())
    }

    /// Picks a block of a started piece that no other neighbour can send. Used if `peer` is on parole, and so normally
    /// gets requests for whole pieces only.
    fn pick_abandoned(&self, peer: &PeerId, leaves: usize, now_ms: u64) -> Option<BlockRange> {
        let state = self.peers.get(peer)?;
        let others_can = |piece: u32| {
            let can = |(other, state): (&PeerId, &PeerState)| {
                !self.suspects.is_on_parole(other)
                    && now_ms >= state.retry_at_ms
                    && self.check_source(state, piece).is_ok()
            };
            self.peers.iter().any(can)
        };
        let is_eligible = |piece: u32| self.check_source(state, piece).is_ok() && !others_can(piece);
        let (_, progress) =
            self.partly_requested().find(|(piece, progress)| progress.sole_source.is_none() && is_eligible(*piece))?;
        progress.next_missing(leaves)
    }

    /// Started pieces that still have unrequested blocks.
    fn partly_requested(&self) -> impl Iterator<Item = (u32, &PieceProgress)> {
        self.progress.iter().filter(|(_, progress)| progress.has_missing()).map(|(piece, progress)| (*piece, progress))
    }

    fn pick_begun(&self, peer: &PeerId, leaves: usize, now_ms: u64) -> Option<BlockRange> {
        let begun = self.partly_requested().filter(|(piece, _)| self.may_request(peer, *piece, now_ms).is_ok());
        let (_, progress) = begun.max_by_key(|(_, progress)| progress.stored_leaves())?;
        progress.next_missing(leaves)
    }

    /// If `peer` is a web seed, picks the piece that follows the last requested one, so that one HTTP request can fetch
    /// both.
    fn pick_following(&self, peer: &PeerId, now_ms: u64) -> Option<u32> {
        let state = self.peers.get(peer).filter(|state| state.class.is_web_seed)?;
        let piece = self.manifest.piece_at(state.last_offset?)?.get();
        (!self.started.get(piece) && self.may_request(peer, piece, now_ms).is_ok()).then_some(piece)
    }

    fn pick_rarest(&self, peer: &PeerId, now_ms: u64, rng: &mut SmallRng) -> Option<u32> {
        let state = self.peers.get(peer)?;
        let start = rng.random_range(0..self.manifest.piece_count());
        let missing = state.have.without(&self.started, start);
        missing
            .filter(|piece| self.may_request(peer, *piece, now_ms).is_ok())
            .take(Tuning::MAX_CANDIDATES)
            .min_by_key(|piece| (self.availability.all(*piece), rng.random::<u32>()))
    }

    fn begin(&mut self, piece: u32, leaves: usize) -> Option<BlockRange> {
        let index = self.manifest.index(piece)?;
        let progress = PieceProgress::new(&self.manifest, index);
        let block = progress.next_missing(leaves);
        self.progress.insert(piece, progress);
        self.started.set(piece);
        block
    }

    /// Picks a block that is requested from another neighbour and that `peer` can send much sooner (endgame). Returns
    /// the block, and the neighbour whose request is to be cancelled. The block is the last in that neighbour's queue.
    /// A neighbour's only request may already be in flight, so once all pieces are started it is not cancelled, and the
    /// block is requested twice.
    fn take_over(&self, peer: &PeerId, now_ms: u64) -> Option<(BlockRange, Option<PeerId>)> {
        let mine = self.peers.get(peer)?;
        if !mine.has_responded() && !mine.outstanding.is_empty() {
            // Wait for one block, which shows the neighbour's rate.
            return None;
        }
        // Others at this site may download the rest.
        let left = u64::from(self.started.count() - self.started.ones());
        let is_end = left <= self.locality.site_fetches.claimed_count();
        // A neighbour that never responded may be silent, too.
        let margin_ms = if is_end && mine.has_responded() { Tuning::ENDGAME_GAIN_MS } else { Tuning::BLOCK_TIMEOUT_MS };
        let may_repeat = left == 0;
        let min_open = if is_end && (!may_repeat || self.duplicates() < Tuning::MAX_DUPLICATES) { 1 } else { 2 };
        let others = self.peers.iter().filter(|(other, state)| *other != peer && state.outstanding.len() >= min_open);
        let mut others: Vec<_> = others.map(|(other, state)| (state.eta_ms(0, now_ms), other, state)).collect();
        others.sort_by_key(|(eta_ms, ..)| Reverse(*eta_ms));
        others.into_iter().find_map(|(theirs_ms, other, state)| {
            let fits = |block: &BlockRange| {
                let is_sooner =
                    mine.eta_ms(u64::from(block.length), now_ms) * Tuning::MIN_SPEEDUP + margin_ms < theirs_ms;
                let piece = if is_sooner && self.request_count(*block) == Some(1) {
                    self.manifest.piece_at(block.offset)
                } else {
                    None
                };
                piece.is_some_and(|piece| self.may_request(peer, piece.get(), now_ms).is_ok())
            };
            let open = state.outstanding.iter().filter(|(block, _)| fits(block));
            let (block, _) = open.max_by_key(|(_, requested_ms)| **requested_ms)?;
            Some((*block, (state.outstanding.len() > 1 || !may_repeat).then(|| other.clone())))
        })
    }

    /// Number of neighbours from which a block is requested. `None` if it is stored.
    fn request_count(&self, block: BlockRange) -> Option<u8> {
        self.progress.get(&self.manifest.piece_at(block.offset)?.get())?.request_count(block)
    }

    /// Number of blocks that are requested from two neighbours.
    fn duplicates(&self) -> usize {
        let open = self.peers.values().flat_map(|state| state.outstanding.keys());
        open.filter(|block| self.request_count(**block) == Some(2)).count() / 2
    }
}

#[cfg(test)]
mod tests;
