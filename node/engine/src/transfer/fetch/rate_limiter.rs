//! Enforces the rate limits on sending and requesting blocks.

use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::{FetchOutcome, PieceScheduler};
use crate::io::token_bucket::{TokenBucket, TokenRate};
use crate::io::{RateCaps, SwarmEffect};

/// Enforces the upload and download rate limits, with a token bucket for each.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    pub(super) caps: RateCaps,
    upload: Option<TokenBucket>,
    /// Whether the upload limit has delayed a block since `take_throttled` was last called.
    throttled: bool,
    download: Option<TokenBucket>,
}

/// Returns the token bucket in `slot`, created or adjusted for `cap` bytes per second. Returns `None` if there is no
/// cap.
fn bucket(slot: &mut Option<TokenBucket>, cap: Option<u64>, now_ms: u64) -> Option<&mut TokenBucket> {
    let Some(cap) = cap else {
        *slot = None;
        return None;
    };
    let bucket = slot.get_or_insert_with(|| TokenBucket::full(TokenRate::bytes(cap), now_ms));
    bucket.set_rate(TokenRate::bytes(cap), now_ms);
    Some(bucket)
}

impl RateLimiter {
    /// Returns whether the upload limit allows sending `bytes` now, and if so counts them against the limit.
    pub(super) fn try_send(&mut self, bytes: u64, now_ms: u64) -> bool {
        let is_allowed = bucket(&mut self.upload, self.caps.upload_bytes_per_second, now_ms)
            .is_none_or(|bucket| bucket.overdraw(bytes, now_ms));
        self.throttled |= !is_allowed;
        is_allowed
    }

    /// Whether the upload limit delayed a block since the last call.
    pub(super) fn take_throttled(&mut self) -> bool {
        std::mem::take(&mut self.throttled)
    }

    /// Counts bytes that were sent outside the piece scheduler against the upload limit.
    pub(super) fn count_upload(&mut self, bytes: u64, now_ms: u64) {
        if let Some(bucket) = bucket(&mut self.upload, self.caps.upload_bytes_per_second, now_ms) {
            bucket.charge(bytes, now_ms);
        }
    }

    /// Whether the download limit allows requesting another block now.
    pub(super) fn may_request(&mut self, now_ms: u64) -> bool {
        bucket(&mut self.download, self.caps.download_bytes_per_second, now_ms)
            .is_none_or(|bucket| bucket.has_tokens(now_ms))
    }

    pub(super) fn count_request(&mut self, block: BlockRange, now_ms: u64) {
        if let Some(bucket) = bucket(&mut self.download, self.caps.download_bytes_per_second, now_ms) {
            bucket.charge(u64::from(block.length), now_ms);
        }
    }

    /// Credits the download limit with requested blocks that will not arrive, so that other blocks may be requested
    /// instead.
    fn refund(&mut self, blocks: &[BlockRange]) {
        if let Some(bucket) = &mut self.download {
            bucket.refund(blocks.iter().map(|block| u64::from(block.length)).sum());
        }
    }
}

impl PieceScheduler {
    /// Sets the upload and download rate limits. `None` means no limit.
    pub fn set_caps(&mut self, upload_bytes_per_second: Option<u64>, download_bytes_per_second: Option<u64>) {
        self.limiter.caps = RateCaps { upload_bytes_per_second, download_bytes_per_second };
    }

    /// Counts bytes that were sent outside the scheduler against the upload limit.
    pub(crate) fn count_upload(&mut self, bytes: u64, now_ms: u64) {
        self.limiter.count_upload(bytes, now_ms);
    }

    /// Whether the upload limit delayed a block since the last call.
    pub(crate) fn take_throttled(&mut self) -> bool {
        self.limiter.take_throttled()
    }

    /// Sets whether traffic with a neighbour is exempt from the rate limits.
    pub(crate) fn set_exempt(&mut self, peer: &PeerId, exempt: bool) {
        if let Some(link) = self.links.get_mut(peer) {
            link.lan_exempt = exempt;
        }
    }

    /// Credits the download limit with the blocks that `outcome` cancels, and returns `outcome`. A cancelled block that
    /// still arrives is counted on arrival.
    pub(super) fn refund_cancelled(&mut self, outcome: FetchOutcome) -> FetchOutcome {
        for effect in &outcome.effects {
            if let SwarmEffect::Cancel { peer, block, .. } = effect {
                self.refund(peer, &[*block]);
            }
        }
        outcome
    }

    /// Credits the download limit with blocks whose requests to `peer` ended without a cancel message.
    pub(super) fn refund(&mut self, peer: &PeerId, blocks: &[BlockRange]) {
        if self.links.get(peer).is_some_and(|link| !link.lan_exempt) {
            self.limiter.refund(blocks);
        }
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::limits::MAX_BLOCK_BYTES;

    use super::*;

    #[test]
    fn bytes_sent_outside_the_scheduler_count_against_the_upload_limit() {
        let cap = u64::from(MAX_BLOCK_BYTES);
        let mut limiter = RateLimiter::default();
        limiter.count_upload(cap, 0);
        assert!(limiter.try_send(100 * cap, 0), "there is no cap");
        limiter.caps.upload_bytes_per_second = Some(cap);
        limiter.count_upload(2 * cap, 0);
        assert!(!limiter.take_throttled());
        // The bucket held the bytes of a fifth of a second.
        assert!(!limiter.try_send(1, 1_799) && limiter.try_send(cap, 1_800));
        assert!(limiter.take_throttled() && !limiter.take_throttled());
    }

    #[test]
    fn undelivered_blocks_are_refunded() {
        let mut limiter = RateLimiter {
            caps: RateCaps { download_bytes_per_second: Some(1 << 20), ..RateCaps::default() },
            ..RateLimiter::default()
        };
        let block = BlockRange::new(0, MAX_BLOCK_BYTES).expect("a block");
        assert!(limiter.may_request(0));
        limiter.count_request(block, 0);
        assert!(!limiter.may_request(700));
        limiter.refund(&[block]);
        assert!(limiter.may_request(700));
    }
}
