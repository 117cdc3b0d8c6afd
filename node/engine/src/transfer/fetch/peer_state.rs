//! One neighbour's state in one transfer: its pieces, its open requests, and its speed.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::limits::{LEAF_BYTES, MAX_BLOCK_BYTES};
use updraft_protocol::transfer::BlockRange;

use super::availability::{PeerSupply, PieceAvailability};
use super::locality::PeerClass;
use super::rate::RateEstimator;
use super::tuning::Tuning;

/// One neighbour's state in the transfer of one artifact: its pieces, its open requests and its speed.
#[derive(Debug)]
pub(super) struct PeerState {
    pub(super) class: PeerClass,
    /// The neighbour's rank in the order in which the nodes of a site download from other sites.
    pub(super) rank: u32,
    /// The verified pieces that the neighbour has announced. A super-seeding seed announces only some of its pieces.
    pub(super) have: Bitmap,
    /// The neighbour still wants pieces of this artifact.
    pub(super) wants: bool,
    /// Whether the neighbour's pieces count towards piece availability. False if other nodes cannot get pieces from it.
    pub(super) is_counted: bool,
    /// Blocks that were requested from the neighbour and have not arrived, each with the time of its request.
    pub(super) outstanding: BTreeMap<BlockRange, u64>,
    outstanding_bytes: u64,
    /// End offset of the block that was requested last.
    pub(super) last_offset: Option<u64>,
    pub(super) rate: RateEstimator,
    /// The shortest measured time from a request to the arrival of its block; `None` before the first block.
    delay_ms: Option<u64>,
    /// The neighbour gets no request before this time.
    pub(super) retry_at_ms: u64,
    last_arrival_ms: u64,
    /// Time since which a block is expected from the neighbour; `None` if no block is expected. A refused or late block
    /// is still expected.
    awaited_since_ms: Option<u64>,
    /// The neighbour timed out, and has sent nothing since.
    is_unresponsive: bool,
    /// The rate at which the neighbour sent its last block, in bytes per second. This is the only measurement for a
    /// neighbour that gets few requests.
    block_rate: u64,
    /// Milliseconds from the request for the last block to its arrival.
    response_ms: Option<u64>,
    /// Pieces of this node that were not yet announced to the neighbour.
    pub(super) unannounced: Vec<u32>,
    /// Time of the last announcement to the neighbour.
    pub(super) announced_ms: u64,
}

impl PeerState {
    pub(super) fn new(class: PeerClass, rank: u32, have: Bitmap, wants: bool) -> Self {
        Self {
            class,
            rank,
            have,
            wants,
            is_counted: true,
            outstanding: BTreeMap::new(),
            outstanding_bytes: 0,
            last_offset: None,
            rate: RateEstimator::for_link(),
            delay_ms: None,
            retry_at_ms: 0,
            last_arrival_ms: 0,
            awaited_since_ms: None,
            is_unresponsive: false,
            block_rate: 0,
            response_ms: None,
            unannounced: Vec::new(),
            announced_ms: 0,
        }
    }

    /// Bytes in flight that keep this neighbour busy: the bandwidth-delay product, and a short queue.
    fn pipe_bytes(&self) -> u64 {
        self.rate.bytes_per_second() * (self.delay_ms() + Tuning::QUEUE_MS) / 1_000
    }

    fn delay_ms(&self) -> u64 {
        self.delay_ms.unwrap_or(0).min(Tuning::MAX_DELAY_MS)
    }

    fn window_bytes(&self, is_shared_link: bool) -> u64 {
        let min = if self.class.is_web_seed {
            // Use large requests: servers charge by request, too.
            2 * u64::from(MAX_BLOCK_BYTES)
        } else if is_shared_link || self.rate.bytes_per_second() == 0 {
            Tuning::FIRST_WINDOW_BYTES
        } else {
            // One block always fits, and two hide a round trip.
            2 * u64::from(LEAF_BYTES)
        };
        self.pipe_bytes().clamp(min, Tuning::MAX_WINDOW_BYTES)
    }

    /// Whether another block may be requested from the neighbour now: it is not in backoff, and its request window is
    /// not full.
    pub(super) fn has_capacity(&self, is_shared_link: bool, now_ms: u64) -> bool {
        now_ms >= self.retry_at_ms && self.outstanding_bytes < self.window_bytes(is_shared_link)
    }

    /// Whether the neighbour has ever sent a block.
    pub(super) fn has_responded(&self) -> bool {
        self.bytes_per_second() > 0
    }

    /// Whether another block may be requested from the neighbours in `behind_link`, which may share one slow link and
    /// so have a joint request window. Neighbours that timed out without ever sending do not count, or they would block
    /// requests to the others.
    pub(super) fn link_has_capacity<'a>(behind_link: impl Iterator<Item = &'a Self>) -> bool {
        let mut open = 0;
        let mut capacity = 0;
        for peer in behind_link.filter(|peer| peer.has_responded() || !peer.is_unresponsive) {
            open += peer.outstanding_bytes;
            capacity += peer.pipe_bytes();
        }
        open < (2 * capacity).max(Tuning::FIRST_WINDOW_BYTES)
    }

    /// The size of the next block to request from the neighbour, in 16 KiB leaves of the hash tree.
    pub(super) fn block_leaves(&self) -> usize {
        let leaf = u64::from(LEAF_BYTES);
        let max = u64::from(MAX_BLOCK_BYTES);
        let bytes = self.rate.bytes_per_second() * Tuning::BLOCK_MS / 1_000;
        let bytes = if self.class.is_web_seed { max } else { bytes.clamp(2 * leaf, max) };
        usize::try_from(bytes / leaf).expect("a block has few leaves")
    }

    pub(super) fn request(&mut self, block: BlockRange, now_ms: u64) {
        if self.outstanding.is_empty() {
            self.rate.resume(now_ms.saturating_sub(self.last_arrival_ms), now_ms);
            self.last_arrival_ms = now_ms;
        }
        self.awaited_since_ms.get_or_insert(now_ms);
        self.last_offset = Some(block.end());
        self.outstanding.insert(block, now_ms);
        self.outstanding_bytes += u64::from(block.length);
    }

    /// Ends the request for `block` through no fault of the neighbour. Returns false if no such request was open.
    pub(super) fn request_ended(&mut self, block: BlockRange) -> bool {
        let was_open = self.on_block_refused(block);
        if self.outstanding.is_empty() {
            self.awaited_since_ms = None;
        }
        was_open
    }

    /// Ends the request for `block`, which the neighbour failed to send. Does not reset the timer that detects an
    /// unresponsive neighbour. Returns false if no such request was open.
    pub(super) fn on_block_refused(&mut self, block: BlockRange) -> bool {
        let was_open = self.outstanding.remove(&block).is_some();
        if was_open {
            self.outstanding_bytes -= u64::from(block.length);
        }
        was_open
    }

    /// Updates the neighbour's rate and latency with a received block. Call this before [`PeerState::request_ended`].
    pub(super) fn on_block(&mut self, block: BlockRange, now_ms: u64) {
        if let Some(requested_ms) = self.outstanding.get(&block) {
            let response_ms = now_ms.saturating_sub(*requested_ms);
            self.delay_ms = Some(self.delay_ms.map_or(response_ms, |min_ms| min_ms.min(response_ms)));
            self.response_ms = Some(response_ms);
            self.block_rate = u64::from(block.length) * 1_000 / response_ms.max(1);
        }
        self.is_unresponsive = false;
        self.awaited_since_ms = Some(now_ms);
        self.rate.add(u64::from(block.length), now_ms);
        self.last_arrival_ms = now_ms;
    }

    /// Suspends requests to the neighbour until `until_ms`.
    pub(super) fn back_off(&mut self, until_ms: u64) {
        self.retry_at_ms = self.retry_at_ms.max(until_ms);
    }

    /// Bytes per second that the neighbour sends, or 0 if it never sent any.
    pub(super) fn bytes_per_second(&self) -> u64 {
        match self.rate.bytes_per_second() {
            0 => self.block_rate,
            rate => rate,
        }
    }

    /// The neighbour's current response time in milliseconds: that of its last block, or the wait so far for the next
    /// block if that is longer. `None` if no block ever arrived.
    pub(super) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let awaited_ms = self.awaited_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        self.response_ms.map(|response_ms| response_ms.max(awaited_ms))
    }

    /// Marks the neighbour as unresponsive if a block has been expected for `timeout_ms`.
    pub(super) fn check_timeout(&mut self, timeout_ms: u64, now_ms: u64) {
        self.is_unresponsive |=
            self.awaited_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= timeout_ms);
    }

    /// Whether the neighbour is likely to serve a request now.
    pub(super) fn is_available(&self, now_ms: u64) -> bool {
        now_ms >= self.retry_at_ms && !self.is_unresponsive
    }

    /// Whether the neighbour is at this node's site and responsive, so that the site can get pieces from it.
    pub(super) fn supplies_site(&self) -> bool {
        self.class.is_near && !self.is_unresponsive
    }

    /// The availability counters to which the neighbour's pieces contribute.
    pub(super) fn supply(&self) -> PeerSupply {
        PeerSupply { is_counted: self.is_counted, is_near: self.supplies_site(), is_seed: self.class.is_seed }
    }

    /// Applies `change`, and updates `availability` if the neighbour's pieces now count differently.
    pub(super) fn change(&mut self, availability: &mut PieceAvailability, change: impl FnOnce(&mut Self)) {
        let before = self.supply();
        change(self);
        if self.supply() != before {
            availability.remove(&self.have, before);
            availability.add(&self.have, self.supply());
        }
    }

    /// Estimated milliseconds until the neighbour has sent all requested blocks and `more` further bytes. If its rate
    /// is unknown, the estimate is the response time of its last block, or the wait so far if that is longer.
    pub(super) fn eta_ms(&self, more: u64, now_ms: u64) -> u64 {
        let rate = self.rate.bytes_per_second();
        if rate > 0 {
            let bytes = self.outstanding_bytes.saturating_add(more);
            return self.delay_ms() + bytes.saturating_mul(1_000) / rate.max(Tuning::MIN_RATE);
        }
        let awaited_ms = if self.outstanding.is_empty() { 0 } else { now_ms.saturating_sub(self.last_arrival_ms) };
        self.response_ms.unwrap_or(0).max(awaited_ms)
    }

    /// The requested blocks that are overdue, given this neighbour's own rate. Always empty for a web seed: HTTP
    /// requests time out by themselves, and a proxy may scan a whole file before it sends anything.
    pub(super) fn late_blocks(&self, now_ms: u64) -> Vec<BlockRange> {
        if self.class.is_web_seed || now_ms.saturating_sub(self.last_arrival_ms) < Tuning::BLOCK_TIMEOUT_MS {
            return Vec::new();
        }
        let rate = self.rate.bytes_per_second().max(Tuning::MIN_RATE);
        let expected_ms = (self.outstanding_bytes.saturating_mul(1_000) / rate).min(Tuning::IDLE_TIMEOUT_MS);
        let timeout_ms = Tuning::BLOCK_TIMEOUT_MS + Tuning::LATE_FACTOR * expected_ms;
        let late =
            self.outstanding.iter().filter(|(_, requested_ms)| now_ms.saturating_sub(**requested_ms) > timeout_ms);
        late.map(|(block, _)| *block).collect()
    }
}
