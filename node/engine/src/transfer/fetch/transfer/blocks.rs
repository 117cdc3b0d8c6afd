//! Results of requests: blocks that arrive, are refused, or time out.

use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::ArtifactTransfer;
use crate::transfer::fetch::locality::PeerClass;
use crate::transfer::fetch::peer_state::PeerState;
use crate::transfer::fetch::tuning::Tuning;

impl ArtifactTransfer {
    /// Records that a block from `peer` was stored. Returns the other neighbours from which the same block is still
    /// requested.
    pub(crate) fn on_block_stored(
        &mut self,
        peer: &PeerId,
        block: BlockRange,
        class: PeerClass,
        now_ms: u64,
    ) -> Vec<PeerId> {
        self.on_arrival(peer, block, now_ms);
        if let Some(piece) = self.manifest.piece_at(block.offset) {
            self.bytes.on_stored(piece.get(), peer, class, u64::from(block.length));
            if self.have.get(piece.get()) {
                // The report that the piece is verified arrived first.
                self.bytes.on_verified(piece.get());
            }
            if let Some(progress) = self.progress.get_mut(&piece.get()) {
                progress.mark_stored(block, peer, now_ms);
            }
        }
        let others = self.peers.iter_mut().filter(|(_, state)| state.outstanding.contains_key(&block));
        let mut redundant = Vec::new();
        for (other, state) in others {
            state.request_ended(block);
            redundant.push(other.clone());
        }
        redundant
    }

    /// Whether the store's result for `block` is stale: `attempt` is a download attempt of its piece that has already
    /// failed verification. This can happen because the store's results may arrive out of order.
    pub(in crate::transfer::fetch) fn is_stale(&self, block: BlockRange, attempt: u32) -> bool {
        let piece = self.manifest.piece_at(block.offset);
        piece.and_then(|piece| self.rejections.get(&piece.get())).is_some_and(|times| attempt < *times)
    }

    /// Counts the bytes of a stale block as rejected. A block is stale if its piece failed verification before the
    /// store reported the block. Leaves requests alone, because an open request for the block would belong to a new
    /// attempt.
    pub(in crate::transfer::fetch) fn count_stale(&mut self, block: BlockRange) {
        self.bytes.counts.rejected += u64::from(block.length);
    }

    /// Records a received block that was already stored.
    pub(in crate::transfer::fetch) fn on_duplicate(&mut self, peer: &PeerId, block: BlockRange, now_ms: u64) {
        self.on_arrival(peer, block, now_ms);
        self.bytes.counts.duplicate += u64::from(block.length);
    }

    fn on_arrival(&mut self, peer: &PeerId, block: BlockRange, now_ms: u64) {
        if let Some(state) = self.peers.get_mut(peer) {
            state.change(&mut self.availability, |state| state.on_block(block, now_ms));
            state.request_ended(block);
            if !state.class.is_web_seed {
                self.fallback.on_activity(now_ms);
            }
        }
    }

    /// Records a verified piece.
    pub(in crate::transfer::fetch) fn on_verified(&mut self, piece: u32, now_ms: u64) {
        let progress = self.progress.remove(&piece);
        let senders = progress.iter().flat_map(|progress| &progress.contributors);
        let from_near = progress.is_some()
            && senders.clone().all(|peer| self.peers.get(peer).is_some_and(|state| state.class.is_near));
        self.locality.on_piece(piece, from_near, now_ms);
        let mut neighbours = senders.filter_map(|peer| self.peers.get(peer)).filter(|state| !state.class.is_web_seed);
        if let Some(first) = neighbours.next() {
            self.fallback.on_piece(first.have.is_full() || neighbours.any(|state| state.have.is_full()), now_ms);
        }
        self.bytes.on_verified(piece);
        self.have.set(piece);
        self.started.set(piece);
        self.suspects.on_verified(piece);
    }

    /// Records a corrupt piece, which will be requested again. Returns the requests to cancel.
    pub(in crate::transfer::fetch) fn on_corrupt(&mut self, piece: u32) -> Vec<(PeerId, BlockRange)> {
        let progress = self.progress.remove(&piece);
        if !self.have.get(piece) {
            self.started.clear(piece);
        }
        self.bytes.on_rejected(piece);
        *self.rejections.entry(piece).or_default() += 1;
        // A neighbour with an open request may have sent its block, with the report still pending.
        let open = self.open_in(piece);
        for (peer, block) in &open {
            if let Some(state) = self.peers.get_mut(peer) {
                state.request_ended(*block);
            }
        }
        let known = progress.map(|progress| progress.contributors).unwrap_or_default();
        self.suspects.on_corrupt(piece, known.into_iter().chain(open.iter().map(|(peer, _)| peer.clone())));
        open
    }

    /// Whether any block of a piece has an open request.
    pub(in crate::transfer::fetch) fn is_awaited(&self, piece: u32) -> bool {
        !self.open_in(piece).is_empty()
    }

    fn open_in(&self, piece: u32) -> Vec<(PeerId, BlockRange)> {
        let is_in_piece = |block: BlockRange| self.manifest.piece_at(block.offset).is_some_and(|at| at.get() == piece);
        self.open_requests().filter(|(_, block)| is_in_piece(*block)).collect()
    }

    /// All open requests.
    fn open_requests(&self) -> impl Iterator<Item = (PeerId, BlockRange)> {
        self.peers.iter().flat_map(|(peer, state)| state.outstanding.keys().map(move |block| (peer.clone(), *block)))
    }

    /// Ends a request that delivered nothing, and backs off from the neighbour. Returns false if there was no request.
    pub(in crate::transfer::fetch) fn on_block_refused(
        &mut self,
        peer: &PeerId,
        block: BlockRange,
        retry_at_ms: u64,
    ) -> bool {
        let Some(state) = self.peers.get_mut(peer) else { return false };
        state.back_off(retry_at_ms);
        let was_open = state.on_block_refused(block);
        if was_open {
            self.release(peer, block);
        }
        was_open
    }

    /// Whether a neighbour contributed to several corrupt pieces.
    pub(in crate::transfer::fetch) fn is_on_parole(&self, peer: &PeerId) -> bool {
        self.suspects.is_on_parole(peer)
    }

    /// Undoes the request of `block` from `peer`, so that the block can be requested from another neighbour.
    pub(super) fn release(&mut self, peer: &PeerId, block: BlockRange) {
        if let Some(piece) = self.manifest.piece_at(block.offset)
            && let Some(progress) = self.progress.get_mut(&piece.get())
        {
            progress.mark_released(block);
            // A neighbour that is the sole source of a piece must send it, or other neighbours get a chance.
            if progress.is_reserved_for(peer) {
                progress.sole_source = None;
                self.suspects.request_timed_out(piece.get(), peer);
            }
        }
    }

    /// Ends timed-out requests, and backs off from their neighbours. Returns the requests to cancel.
    pub(in crate::transfer::fetch) fn take_timed_out(&mut self, now_ms: u64) -> Vec<(PeerId, BlockRange)> {
        if !self.is_active() {
            return Vec::new();
        }
        let late = |(peer, state): (&PeerId, &PeerState)| -> Vec<(PeerId, BlockRange)> {
            state.late_blocks(now_ms).into_iter().map(|block| (peer.clone(), block)).collect()
        };
        let late: Vec<(PeerId, BlockRange)> = self.peers.iter().flat_map(late).collect();
        for (peer, block) in &late {
            self.on_block_refused(peer, *block, now_ms + Tuning::BACKOFF_MS);
        }
        late
    }

    /// Ends all requests, and returns them for cancelling.
    pub(in crate::transfer::fetch) fn stop(&mut self) -> Vec<(PeerId, BlockRange)> {
        let open: Vec<(PeerId, BlockRange)> = self.open_requests().collect();
        for (peer, block) in &open {
            if let Some(state) = self.peers.get_mut(peer) {
                state.request_ended(*block);
            }
            self.release(peer, *block);
        }
        open
    }
}
