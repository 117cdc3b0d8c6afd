//! Fair queueing of uploads: decides which request is served next.
//!
//! Few blocks are passed to the network at a time, so that their order is decided as late as possible. Neighbours get
//! equal shares of bytes, by virtual time. All guests together get one share, because guest identities are free. A
//! neighbour that does not receive does not delay others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_QUEUED_REQUESTS;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use super::rate::RateEstimator;
use super::tuning::Tuning;

/// A requested block, with the neighbour's handle for the artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BlockUpload {
    pub(super) handle: u32,
    pub(super) artifact: Digest,
    pub(super) block: BlockRange,
}

#[derive(Debug, Default)]
struct UploadQueue {
    waiting: VecDeque<BlockUpload>,
    /// Blocks that were passed to the network and are not reported as sent yet, each with the time when it was passed.
    sending: BTreeMap<BlockUpload, u64>,
    sending_bytes: u64,
    /// Virtual time at which the queue is served next. It advances with the bytes sent.
    start_tag: u64,
}

impl UploadQueue {
    fn len(&self) -> usize {
        self.waiting.len() + self.sending.len()
    }
}

/// Fair queueing of uploads, with one queue of requested blocks for each neighbour.
#[derive(Debug)]
pub(super) struct UploadScheduler {
    queues: BTreeMap<PeerId, UploadQueue>,
    guests: BTreeSet<PeerId>,
    /// Earliest virtual time at which a new guest is served. Advances with the bytes sent to earlier guests.
    guest_tag: u64,
    /// Neighbours with waiting blocks, ordered by the virtual time at which each is served next.
    ready: BTreeSet<(u64, PeerId)>,
    /// The current virtual time: the highest `start_tag` that was served.
    clock: u64,
    sending: usize,
    rate: RateEstimator,
}

impl Default for UploadScheduler {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            guests: BTreeSet::new(),
            guest_tag: 0,
            ready: BTreeSet::new(),
            clock: 0,
            sending: 0,
            rate: RateEstimator::for_link(),
        }
    }
}

impl UploadScheduler {
    pub(super) fn add_guest(&mut self, peer: &PeerId) {
        self.guests.insert(peer.clone());
    }

    /// Number of neighbours that split one share of the uplink with `peer`, including itself: all guests with waiting
    /// blocks if `peer` is a guest, otherwise 1.
    fn sharers(&self, peer: &PeerId) -> u64 {
        let guests = || self.ready.iter().filter(|(_, other)| self.guests.contains(other)).count();
        if self.guests.contains(peer) { guests() as u64 } else { 1 }
    }

    /// Queues a block for `peer`, unless it is already queued. Returns false if the queue is full.
    pub(super) fn push(&mut self, peer: &PeerId, upload: BlockUpload) -> bool {
        let queue = self.queues.entry(peer.clone()).or_default();
        // Ignore the handle: the neighbour may have changed it.
        let is_same = |other: &BlockUpload| other.artifact == upload.artifact && other.block == upload.block;
        if queue.sending.keys().any(is_same) {
            return true;
        }
        if let Some(waiting) = queue.waiting.iter_mut().find(|waiting| is_same(waiting)) {
            waiting.handle = upload.handle;
            return true;
        }
        if queue.len() >= MAX_QUEUED_REQUESTS {
            return false;
        }
        queue.waiting.push_back(upload);
        if queue.waiting.len() == 1 {
            // An idle neighbour is served next but gets no credit for its idle time, and first pays for the bytes that
            // it got.
            queue.start_tag = queue.start_tag.max(self.clock + 1);
            if self.guests.contains(peer) {
                queue.start_tag = queue.start_tag.max(self.guest_tag);
            }
            self.ready.insert((queue.start_tag, peer.clone()));
        }
        true
    }

    /// Cancels the upload of a block. Returns the upload's artifact handle if the block was already passed to the
    /// network, and otherwise `None`.
    pub(super) fn cancel(&mut self, peer: &PeerId, artifact: &Digest, block: BlockRange) -> Option<u32> {
        let queue = self.queues.get_mut(peer)?;
        let is_same = |upload: &BlockUpload| upload.artifact == *artifact && upload.block == block;
        if let Some(at) = queue.waiting.iter().position(is_same) {
            queue.waiting.remove(at);
            if queue.waiting.is_empty() {
                self.ready.remove(&(queue.start_tag, peer.clone()));
            }
            return None;
        }
        let upload = queue.sending.keys().find(|upload| is_same(upload)).copied()?;
        self.remove_sending(peer, &upload);
        Some(upload.handle)
    }

    /// Blocks of an artifact that are still to be sent to a neighbour.
    pub(super) fn blocks_of(&self, peer: &PeerId, artifact: &Digest) -> Vec<BlockRange> {
        let uploads =
            self.queues.get(peer).into_iter().flat_map(|queue| queue.waiting.iter().chain(queue.sending.keys()));
        uploads.filter(|upload| upload.artifact == *artifact).map(|upload| upload.block).collect()
    }

    /// Removes a block that the network is done with. Returns false if it was not being sent.
    fn remove_sending(&mut self, peer: &PeerId, upload: &BlockUpload) -> bool {
        let Some(queue) = self.queues.get_mut(peer) else { return false };
        let was = queue.sending.remove(upload).is_some();
        if was {
            queue.sending_bytes -= u64::from(upload.block.length);
            self.sending -= 1;
        }
        was
    }

    /// Ends the upload of a block. `sent` is true if the network accepted the block, and false if it could not be read.
    pub(super) fn finish(&mut self, peer: &PeerId, artifact: Digest, block: BlockRange, sent: bool, now_ms: u64) {
        let of = |upload: &&BlockUpload| upload.artifact == artifact && upload.block == block;
        let upload = self.queues.get(peer).and_then(|queue| queue.sending.keys().find(of)).copied();
        if let Some(upload) = upload {
            self.remove_sending(peer, &upload);
        }
        if sent {
            self.rate.add(u64::from(block.length), now_ms);
        }
    }

    /// Removes a neighbour that left.
    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.guests.remove(peer);
        if let Some(queue) = self.queues.remove(peer) {
            self.ready.remove(&(queue.start_tag, peer.clone()));
            self.sending -= queue.sending.len();
        }
    }

    /// Drops the waiting blocks of a removed artifact.
    pub(super) fn forget_artifact(&mut self, artifact: &Digest) {
        for (peer, queue) in &mut self.queues {
            queue.waiting.retain(|upload| upload.artifact != *artifact);
            if queue.waiting.is_empty() {
                self.ready.remove(&(queue.start_tag, peer.clone()));
            }
        }
    }

    /// Whether blocks for a neighbour are waiting or being sent.
    pub(super) fn has_any(&self, peer: &PeerId) -> bool {
        self.queues.get(peer).is_some_and(|queue| queue.len() > 0)
    }

    /// Whether no blocks are waiting or being sent.
    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.sending == 0
    }

    /// Upload rate in bytes per second.
    pub(super) fn rate_bytes_per_second(&self) -> u64 {
        self.rate.bytes_per_second()
    }

    pub(super) fn update_rate(&mut self, now_ms: u64) {
        self.rate.update(now_ms);
    }

    /// Total bytes that are being sent, not counting blocks that have been stuck in the network layer for a while.
    fn sending_bytes(&self, now_ms: u64) -> u64 {
        if self.sending == 0 {
            return 0;
        }
        let fresh = |queue: &UploadQueue| -> u64 {
            let moving =
                queue.sending.iter().filter(|(_, since_ms)| now_ms.saturating_sub(**since_ms) < Tuning::REVEAL_MS);
            moving.map(|(upload, _)| u64::from(upload.block.length)).sum()
        };
        self.queues.values().map(fresh).sum()
    }

    /// Takes the next block for the network, if the send window allows. `may_send` returns whether the rate limits
    /// allow that many bytes to that neighbour now.
    pub(super) fn next(
        &mut self,
        now_ms: u64,
        mut may_send: impl FnMut(&PeerId, u64) -> bool,
    ) -> Option<(PeerId, BlockUpload)> {
        if self.ready.is_empty() {
            return None;
        }
        let window = (self.rate.bytes_per_second() * Tuning::QUEUE_MS / 1_000)
            .clamp(Tuning::FIRST_WINDOW_BYTES, Tuning::MAX_WINDOW_BYTES);
        if self.sending_bytes(now_ms) >= window {
            return None;
        }
        let peer_window = (window / 2).max(Tuning::FIRST_WINDOW_BYTES);
        let (tag, peer) = self.ready.iter().find(|(_, peer)| {
            let Some(queue) = self.queues.get(peer) else { return false };
            let length = queue.waiting.front().map_or(0, |upload| u64::from(upload.block.length));
            (queue.sending_bytes == 0 || queue.sending_bytes + length <= peer_window) && may_send(peer, length)
        })?;
        let tag = *tag;
        let peer = peer.clone();
        let sharers = self.sharers(&peer);
        let queue = self.queues.get_mut(&peer)?;
        let upload = queue.waiting.pop_front()?;
        let length = u64::from(upload.block.length);
        queue.sending.insert(upload, now_ms);
        queue.sending_bytes += length;
        self.sending += 1;
        queue.start_tag += length * sharers;
        if self.guests.contains(&peer) {
            self.guest_tag = self.guest_tag.max(tag) + length;
        }
        self.clock = self.clock.max(tag);
        self.ready.remove(&(tag, peer.clone()));
        if !queue.waiting.is_empty() {
            self.ready.insert((queue.start_tag, peer.clone()));
        }
        Some((peer, upload))
    }
}

#[cfg(test)]
mod tests;
