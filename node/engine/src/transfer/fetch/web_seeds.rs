//! Web seeds in the piece scheduler, which treats them as neighbours that have every piece, send no messages, and are
//! the last resort.

use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::{FetchOutcome, PieceScheduler, TransferLink};
use crate::io::SwarmEffect;

impl PieceScheduler {
    /// Adds an HTTP server as a source for pieces that neighbours do not send.
    pub(crate) fn add_web_seed(&mut self, seed: &PeerId) {
        let mut link = TransferLink::default();
        link.class.is_web_seed = true;
        self.links.insert(seed.clone(), link);
        for transfer in self.transfers.values_mut().filter(|transfer| transfer.is_active()) {
            transfer.add_web_seed(seed);
        }
    }

    /// Removes a web seed and cancels its open requests. Unlike a neighbour, a web seed has no session whose end would
    /// cancel them.
    pub(crate) fn remove_web_seed(&mut self, seed: &PeerId, now_ms: u64) -> FetchOutcome {
        let mut cancels = Vec::new();
        for transfer in self.transfers.values_mut() {
            let handle = transfer.handle;
            let open = transfer.forget(seed).into_iter();
            cancels.extend(open.map(|block| SwarmEffect::Cancel { peer: seed.clone(), handle, block }));
        }
        let cancels = self.refund_cancelled(FetchOutcome { effects: cancels, ..FetchOutcome::default() });
        let mut outcome = self.disconnected(seed, now_ms);
        outcome.effects.splice(0..0, cancels.effects);
        outcome
    }

    /// Handles a block that a web seed did not deliver. The web seed gets no request for that artifact before
    /// `retry_at_ms`.
    pub(crate) fn web_seed_failed(
        &mut self,
        seed: &PeerId,
        artifact: &Digest,
        block: BlockRange,
        retry_at_ms: u64,
        now_ms: u64,
    ) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        if let Some(transfer) = self.transfers.get_mut(artifact)
            && transfer.on_block_refused(seed, block, retry_at_ms)
        {
            self.refund(seed, &[block]);
        }
        self.request_from_all(now_ms, &mut outcome);
        self.refund_cancelled(outcome)
    }
}
