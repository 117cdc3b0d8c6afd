//! Handles the store's results for received blocks.

use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::views::{FetchEvent, FetchOutcome};
use super::{PieceScheduler, cancel_all, push_have};
use crate::io::{BlockOutcome, SwarmEffect};

impl PieceScheduler {
    /// Handles a received block, given the store's result for it.
    pub fn block_arrived(
        &mut self,
        peer: &PeerId,
        artifact: Digest,
        block: BlockRange,
        block_outcome: BlockOutcome,
        now_ms: u64,
    ) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        self.count_arrived(peer, block, &block_outcome, now_ms);
        let Some(transfer) = self.transfers.get_mut(&artifact) else { return outcome };
        match block_outcome {
            BlockOutcome::Duplicate => transfer.on_duplicate(peer, block, now_ms),
            BlockOutcome::AlreadyVerified(piece) => {
                transfer.on_duplicate(peer, block, now_ms);
                // The piece was thought to be lost. If a block of it is still in flight, its verification may yet be
                // reported.
                if !transfer.have.get(piece) && !transfer.is_awaited(piece) {
                    self.piece_verified(artifact, piece, now_ms, &mut outcome);
                }
            }
            BlockOutcome::Failed(reason) => {
                transfer.on_block_refused(peer, block, 0);
                // Other blocks in flight fail for the same reason.
                if transfer.stopped.is_none() {
                    transfer.stopped = Some(reason.clone());
                    cancel_all(transfer, &mut outcome);
                    outcome.events.push(FetchEvent::Stopped { artifact, reason });
                }
            }
            BlockOutcome::Stored { attempt } if transfer.is_stale(block, attempt) => transfer.count_stale(block),
            BlockOutcome::Stored { .. } => self.on_stored(peer, artifact, block, now_ms, &mut outcome),
            BlockOutcome::PieceVerified(piece) => {
                self.on_stored(peer, artifact, block, now_ms, &mut outcome);
                self.piece_verified(artifact, piece, now_ms, &mut outcome);
            }
            BlockOutcome::PieceRejected(piece) => {
                self.on_stored(peer, artifact, block, now_ms, &mut outcome);
                self.piece_rejected(artifact, piece, &mut outcome);
            }
        }
        if let Some(transfer) = self.transfers.get_mut(&artifact) {
            for (peer, pieces) in transfer.take_announcements(now_ms) {
                push_have(&mut outcome, &peer, transfer.handle, &pieces);
            }
        }
        self.request_from(peer, now_ms, &mut outcome);
        self.refund_cancelled(outcome)
    }

    fn count_arrived(&mut self, peer: &PeerId, block: BlockRange, block_outcome: &BlockOutcome, now_ms: u64) {
        let Some(link) = self.links.get_mut(peer) else { return };
        link.view.bytes_in += u64::from(block.length);
        link.rate_in.add(u64::from(block.length), now_ms);
        if matches!(block_outcome, BlockOutcome::Duplicate | BlockOutcome::AlreadyVerified(_)) {
            link.view.bytes_duplicate += u64::from(block.length);
        }
    }

    /// Records a stored block, and cancels other requests for it.
    fn on_stored(&mut self, peer: &PeerId, digest: Digest, block: BlockRange, now_ms: u64, outcome: &mut FetchOutcome) {
        let Some(transfer) = self.transfers.get_mut(&digest) else { return };
        let class = self.links.get(peer).map(|link| link.class).unwrap_or_default();
        let redundant = transfer.on_block_stored(peer, block, class, now_ms);
        let handle = transfer.handle;
        outcome.effects.extend(redundant.into_iter().map(|other| SwarmEffect::Cancel { peer: other, handle, block }));
        let is_verified = transfer.manifest.piece_at(block.offset).is_some_and(|piece| transfer.have.get(piece.get()));
        if is_verified && let Some(link) = self.links.get_mut(peer) {
            // The report that the piece is verified arrived first.
            link.view.bytes_useful += u64::from(block.length);
        }
    }

    fn piece_verified(&mut self, artifact: Digest, piece: u32, now_ms: u64, outcome: &mut FetchOutcome) {
        let Some(transfer) = self.transfers.get_mut(&artifact) else { return };
        let was_full = transfer.have.is_full();
        for (peer, bytes) in transfer.bytes.parts(piece) {
            if let Some(link) = self.links.get_mut(peer) {
                link.view.bytes_useful += bytes;
            }
        }
        transfer.on_verified(piece, now_ms);
        transfer.announce_piece(piece);
        if transfer.have.is_full() && !was_full {
            transfer.wanted = false;
            cancel_all(transfer, outcome);
            if self.is_seed {
                transfer.super_seed();
            }
            outcome.events.push(FetchEvent::Complete(artifact));
        }
    }

    fn piece_rejected(&mut self, artifact: Digest, piece: u32, outcome: &mut FetchOutcome) {
        let Some(transfer) = self.transfers.get_mut(&artifact) else { return };
        for (peer, bytes) in transfer.bytes.parts(piece) {
            if let Some(link) = self.links.get_mut(peer) {
                link.view.bytes_rejected += bytes;
            }
        }
        for (peer, block) in transfer.on_corrupt(piece) {
            outcome.effects.push(SwarmEffect::Cancel { peer, handle: transfer.handle, block });
        }
    }
}
