//! Serves neighbours: responds to their block requests, and reveals (announces) selected pieces while super-seeding.

use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

use super::tuning::Tuning;
use super::uploads::BlockUpload;
use super::views::FetchOutcome;
use super::{PieceScheduler, push_have};
use crate::io::SwarmEffect;

impl PieceScheduler {
    /// Records that the network layer has accepted a block for sending to `peer`.
    pub fn block_sent(&mut self, peer: &PeerId, artifact: Digest, block: BlockRange, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        if let Some(transfer) = self.transfers.get_mut(&artifact) {
            transfer.on_block_sent(peer, block, now_ms);
        }
        if let Some(link) = self.links.get_mut(peer) {
            link.view.bytes_out += u64::from(block.length);
            link.rate_out.add(u64::from(block.length), now_ms);
        }
        self.uploads.finish(peer, artifact, block, true, now_ms);
        self.reveal(&artifact, now_ms, &mut outcome);
        self.serve(now_ms, &mut outcome);
        outcome
    }

    /// Refuses the request of `peer` for a block, because the block could not be read from the store.
    pub fn block_unreadable(&mut self, peer: &PeerId, digest: Digest, block: BlockRange, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        self.uploads.finish(peer, digest, block, false, now_ms);
        self.serve(now_ms, &mut outcome);
        if let Some(transfer) = self.transfers.get_mut(&digest) {
            transfer.upload_cancelled(peer, block);
            let message = ControlMessage::Busy { handle: transfer.handle, block, retry_after_ms: 0 };
            outcome.effects.push(SwarmEffect::Control { peer: peer.clone(), message });
        }
        outcome
    }

    /// Passes queued blocks to the network while the send window allows.
    pub(super) fn serve(&mut self, now_ms: u64, outcome: &mut FetchOutcome) {
        let Self { uploads, links, limiter, .. } = self;
        let mut may_send = |peer: &PeerId, bytes: u64| {
            links.get(peer).is_some_and(|link| link.lan_exempt) || limiter.try_send(bytes, now_ms)
        };
        while let Some((peer, upload)) = uploads.next(now_ms, &mut may_send) {
            let BlockUpload { handle, artifact, block } = upload;
            outcome.effects.push(SwarmEffect::SendBlock { peer, handle, artifact, block });
        }
    }

    /// Reveals (announces) the next pieces of a super-seeded artifact to neighbours. A neighbour to which uploads are
    /// paused is skipped, so that it uses other sources.
    pub(super) fn reveal(&mut self, artifact: &Digest, now_ms: u64, outcome: &mut FetchOutcome) {
        let uplink = self.uplink(now_ms);
        let is_paused = self.limiter.caps.upload_bytes_per_second == Some(0);
        let links = &self.links;
        let is_served = |peer: &PeerId| !is_paused || links.get(peer).is_some_and(|link| link.lan_exempt);
        let Some(transfer) = self.transfers.get_mut(artifact) else { return };
        let handle = transfer.handle;
        let mut reveals = transfer.reveals(uplink, is_served, &mut self.rng);
        reveals.sort_unstable();
        for revealed in reveals.chunk_by(|(one, _), (other, _)| one == other) {
            let Some((peer, _)) = revealed.first() else { continue };
            let pieces: Vec<u32> = revealed.iter().map(|(_, piece)| *piece).collect();
            push_have(outcome, peer, handle, &pieces);
        }
    }

    pub(super) fn reveal_all(&mut self, now_ms: u64, outcome: &mut FetchOutcome) {
        if self.is_seed {
            let artifacts: Vec<Digest> =
                self.transfers.values().filter(|t| t.is_revealing()).map(|t| t.artifact).collect();
            for artifact in artifacts {
                self.reveal(&artifact, now_ms, outcome);
            }
        }
    }

    /// Handles a neighbour's cancellation of its request for a block.
    pub(super) fn on_cancel(&mut self, peer: &PeerId, digest: &Digest, block: BlockRange, outcome: &mut FetchOutcome) {
        if let Some(transfer) = self.transfers.get_mut(digest) {
            transfer.upload_cancelled(peer, block);
        }
        if let Some(handle) = self.uploads.cancel(peer, digest, block) {
            outcome.effects.push(SwarmEffect::DropBlock { peer: peer.clone(), handle, block });
        }
    }

    /// Handles a request for a block: queues the block, or responds with the time after which to retry.
    pub(super) fn on_request(
        &mut self,
        peer: &PeerId,
        handle: u32,
        block: BlockRange,
        now_ms: u64,
        outcome: &mut FetchOutcome,
    ) {
        let uplink = self.uplink(now_ms);
        let Some(artifact) = self.artifact_of(peer, handle, outcome) else { return };
        let Some(link) = self.links.get(peer) else { return };
        let transfer = self.transfers.get_mut(&artifact).filter(|transfer| link.has_access(transfer));
        let piece = transfer.as_deref().and_then(|transfer| {
            let piece = transfer.manifest.piece_at(block.offset)?;
            let end = transfer.manifest.offset_of(piece) + u64::from(transfer.manifest.length_of(piece));
            (block.end() <= end && transfer.have.get(piece.get())).then_some(piece)
        });
        // The response names this node's handle, and an unknown artifact has none.
        let Some(transfer) = transfer else { return };
        let mut retry_after_ms = 0;
        if let Some(piece) = piece {
            if transfer.accept_request(peer, piece, block, uplink) {
                if self.uploads.push(peer, BlockUpload { handle, artifact, block }) {
                    return;
                }
                transfer.upload_cancelled(peer, block);
            }
            retry_after_ms = u32::try_from(Tuning::RETRY_MS).unwrap_or(u32::MAX);
        }
        let message = ControlMessage::Busy { handle: transfer.handle, block, retry_after_ms };
        outcome.effects.push(SwarmEffect::Control { peer: peer.clone(), message });
    }
}
