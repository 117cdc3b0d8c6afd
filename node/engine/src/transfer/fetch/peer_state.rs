//! What one neighbour has of one artifact, what was requested from it, and how fast it answers.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::limits::{LEAF_BYTES, MAX_BLOCK_BYTES};
use updraft_protocol::transfer::BlockRange;

use super::availability::{PeerSupply, PieceAvailability};
use super::locality::PeerClass;
use super::rate::RateEstimator;
use super::tuning::Tuning;

/// One neighbour's part in one transfer.
#[derive(Debug)]
pub(super) struct PeerState {
    pub(super) class: PeerClass,
    /// Its place in the order in which the nodes of a site download from other sites.
    pub(super) rank: u32,
    /// Verified pieces that it holds, or reveals.
    pub(super) have: Bitmap,
    /// It still wants pieces of this artifact.
    pub(super) wants: bool,
    /// Its copy counts as spread: others can get the pieces from it.
    pub(super) is_counted: bool,
    /// Open requests, with the time of each.
    pub(super) outstanding: BTreeMap<BlockRange, u64>,
    outstanding_bytes: u64,
    /// Where the block ends that was requested last.
    pub(super) last_offset: Option<u64>,
    pub(super) rate: RateEstimator,
    /// The shortest time from a request to its block.
    delay_ms: Option<u64>,
    /// It gets no request before this time.
    pub(super) retry_at_ms: u64,
    last_arrival_ms: u64,
    /// Since when a block is expected from it. A refused or late block is still expected.
    awaited_since_ms: Option<u64>,
    /// It did not answer for a while, and has sent nothing since.
    is_unresponsive: bool,
    /// Bytes per second of the last block alone: all that is known of a neighbour that gets few requests.
    block_rate: u64,
    /// Milliseconds from the request for that block to its arrival.
    response_ms: Option<u64>,
    /// Pieces of this node that were not announced to it yet.
    pub(super) unannounced: Vec<u32>,
    /// When pieces were announced to it last.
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

    /// Bytes in flight that keep this neighbour busy: its rate for as long as an answer takes, and a little longer.
    fn pipe_bytes(&self) -> u64 {
        self.rate.bytes_per_second() * (self.delay_ms() + Tuning::QUEUE_MS) / 1_000
    }

    fn delay_ms(&self) -> u64 {
        self.delay_ms.unwrap_or(0).min(Tuning::MAX_DELAY_MS)
    }

    fn window_bytes(&self, is_shared_link: bool) -> u64 {
        let min = if self.class.is_web_seed {
            // Large requests: servers are paid by request, too.
            2 * u64::from(MAX_BLOCK_BYTES)
        } else if is_shared_link || self.rate.bytes_per_second() == 0 {
            Tuning::FIRST_WINDOW_BYTES
        } else {
            // One block always fits, and two hide a round trip.
            2 * u64::from(LEAF_BYTES)
        };
        self.pipe_bytes().clamp(min, Tuning::MAX_WINDOW_BYTES)
    }

    /// Whether it can get another request now.
    pub(super) fn has_capacity(&self, is_shared_link: bool, now_ms: u64) -> bool {
        now_ms >= self.retry_at_ms && self.outstanding_bytes < self.window_bytes(is_shared_link)
    }

    /// Whether it ever sent a block.
    pub(super) fn has_responded(&self) -> bool {
        self.bytes_per_second() > 0
    }

    /// Whether any of these neighbours can get another request: they may all be behind one thin link. Silent ones do not
    /// count, or they would keep a node from the others.
    pub(super) fn link_has_capacity<'a>(behind_link: impl Iterator<Item = &'a Self>) -> bool {
        let (mut open, mut capacity) = (0, 0);
        for peer in behind_link.filter(|peer| peer.has_responded() || !peer.is_unresponsive) {
            open += peer.outstanding_bytes;
            capacity += peer.pipe_bytes();
        }
        open < (2 * capacity).max(Tuning::FIRST_WINDOW_BYTES)
    }

    /// Leaves that the next request should cover.
    pub(super) fn block_leaves(&self) -> usize {
        let (leaf, max) = (u64::from(LEAF_BYTES), u64::from(MAX_BLOCK_BYTES));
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

    /// The request for `block` is over, and the neighbour is not to blame. Returns false if there was none.
    pub(super) fn request_ended(&mut self, block: BlockRange) -> bool {
        let was_open = self.refused(block);
        if self.outstanding.is_empty() {
            self.awaited_since_ms = None;
        }
        was_open
    }

    /// The request for `block` is over, and the neighbour should have sent it.
    pub(super) fn refused(&mut self, block: BlockRange) -> bool {
        let was_open = self.outstanding.remove(&block).is_some();
        if was_open {
            self.outstanding_bytes -= u64::from(block.length);
        }
        was_open
    }

    /// A block came; call this before [`PeerState::request_ended`].
    pub(super) fn arrived(&mut self, block: BlockRange, now_ms: u64) {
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

    /// Gives it no request before this time.
    pub(super) fn back_off(&mut self, until_ms: u64) {
        self.retry_at_ms = self.retry_at_ms.max(until_ms);
    }

    /// Bytes per second that it sends, or 0 if it never sent any.
    pub(super) fn bytes_per_second(&self) -> u64 {
        match self.rate.bytes_per_second() {
            0 => self.block_rate,
            rate => rate,
        }
    }

    /// Milliseconds that a block takes, as far as the last one and the expected one tell. `None` if none ever came.
    pub(super) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let awaited_ms = self.awaited_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        self.response_ms.map(|response_ms| response_ms.max(awaited_ms))
    }

    /// Time passed: a neighbour that let this node wait for so long is unresponsive.
    pub(super) fn check_timeout(&mut self, timeout_ms: u64, now_ms: u64) {
        self.is_unresponsive |=
            self.awaited_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= timeout_ms);
    }

    /// Whether it is likely to answer a request now.
    pub(super) fn is_available(&self, now_ms: u64) -> bool {
        now_ms >= self.retry_at_ms && !self.is_unresponsive
    }

    /// Whether this node's site can get what it holds.
    pub(super) fn supplies_site(&self) -> bool {
        self.class.is_near && !self.is_unresponsive
    }

    /// What it counts as if it holds something.
    pub(super) fn supply(&self) -> PeerSupply {
        PeerSupply { is_counted: self.is_counted, is_near: self.supplies_site(), is_seed: self.class.is_seed }
    }

    /// Changes it in a way that may change what its pieces count as.
    pub(super) fn change(&mut self, availability: &mut PieceAvailability, change: impl FnOnce(&mut Self)) {
        let before = self.supply();
        change(self);
        if self.supply() != before {
            availability.remove(&self.have, before);
            availability.add(&self.have, self.supply());
        }
    }

    /// Milliseconds until all open requests and `more` bytes should be here. If its rate is unknown: as long as its
    /// last block took, and at least as long again as it has taken so far.
    pub(super) fn eta_ms(&self, more: u64, now_ms: u64) -> u64 {
        let rate = self.rate.bytes_per_second();
        if rate > 0 {
            let bytes = self.outstanding_bytes.saturating_add(more);
            return self.delay_ms() + bytes.saturating_mul(1_000) / rate.max(Tuning::MIN_RATE);
        }
        let awaited_ms = if self.outstanding.is_empty() { 0 } else { now_ms.saturating_sub(self.last_arrival_ms) };
        self.response_ms.unwrap_or(0).max(awaited_ms)
    }

    /// Blocks that should have arrived long ago, at this neighbour's own rate. A request to a web seed always ends by itself,
    /// and a proxy may check a whole file before anything comes.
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
