//! The model of a link. Every node sends through one uplink of a fixed rate, which its sessions share round-robin in 16
//! KiB parts, as TCP flows do. A session accepts 256 KiB from the scheduler before it applies backpressure. Data
//! arrives after the latency, through the receiver's downlink if that is capped, and through the link between two sites
//! if it crosses one; sessions wait while that has a queue. Loss is delay: a lost part holds up its session for three
//! latencies. Control messages have the latency only. Headers cost nothing, so times compare to the fluid bound.

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt as _;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_QUEUED_REQUESTS;
use updraft_protocol::transfer::BlockRange;

use super::{QueuedAction, SimArrival, Simulator};

/// Bytes that a session sends in one round on an uplink.
const PART_BYTES: u64 = 16 * 1024;
/// Bytes that a session buffers before it applies backpressure.
const SOCKET_BYTES: u64 = 256 * 1024;
/// Bytes that queue for the link between two sites before sessions apply backpressure.
const LINK_QUEUE_BYTES: u64 = 256 * 1024;

#[derive(Debug)]
struct BufferedBlock {
    handle: u32,
    artifact: Digest,
    block: BlockRange,
    left: u64,
    /// The block was reported to the scheduler as sent.
    reported: bool,
}

/// The uplink of a node, with the send buffers of its sessions.
#[derive(Debug, Default)]
pub(super) struct SimUplink {
    /// Blocks taken from the scheduler, by receiver.
    sockets: BTreeMap<usize, VecDeque<BufferedBlock>>,
    round_robin: VecDeque<usize>,
    busy: bool,
    /// A retry is scheduled for when the link between two sites has capacity.
    waits: bool,
}

impl SimUplink {
    pub(super) fn forget(&mut self, to: usize) {
        self.sockets.remove(&to);
    }
}

impl<E> Simulator<E> {
    pub(super) fn send_block(&mut self, node: usize, to: usize, handle: u32, artifact: Digest, block: BlockRange) {
        let uplink = &mut self.endpoints[node].uplink;
        let socket = uplink.sockets.entry(to).or_default();
        if socket.is_empty() {
            uplink.round_robin.push_back(to);
        }
        socket.push_back(BufferedBlock { handle, artifact, block, left: u64::from(block.length), reported: false });
        assert!(socket.len() <= MAX_QUEUED_REQUESTS, "{} blocks are queued for {to}", socket.len());
        self.report_taken(node, to, 0);
        self.transmit(node);
    }

    /// Handles the end of a part's transmission.
    pub(super) fn uplink_free(&mut self, node: usize) {
        self.endpoints[node].uplink.busy = false;
        self.transmit(node);
    }

    /// Sends the next part on the uplink.
    fn transmit(&mut self, node: usize) {
        if self.endpoints[node].uplink.busy {
            return;
        }
        let held_up = self.take_blocked(node);
        let uplink = &mut self.endpoints[node].uplink;
        let next = loop {
            let Some(to) = uplink.round_robin.pop_front() else { break None };
            let Some(socket) = uplink.sockets.get_mut(&to) else { continue };
            let Some(part) = socket.front_mut() else { continue };
            let taken = part.left.min(PART_BYTES);
            part.left -= taken;
            let whole = (part.left == 0).then(|| socket.pop_front()).flatten();
            if !socket.is_empty() {
                uplink.round_robin.push_back(to);
            }
            break Some((to, whole, taken));
        };
        uplink.round_robin.extend(held_up);
        let Some((to, part, taken)) = next else { return };
        uplink.busy = true;
        let here = self.endpoints[node].link;
        let takes_us = taken * 1_000_000 / here.upload.max(1);
        self.endpoints[node].sent_bytes += taken;
        self.push(takes_us, node, QueuedAction::UplinkFree);
        self.report_taken(node, to, takes_us);
        let Some(part) = part else { return };
        let mut after_us = takes_us;
        let bytes = u64::from(part.block.length);
        let there = self.endpoints[to].link;
        if here.site != there.site
            && let Some(rate) = self.paths.between_sites
        {
            self.crossed_bytes += bytes;
            let free_us = &mut self.site_free_us[usize::from(here.site > there.site)];
            *free_us = (*free_us).max(self.now_us + after_us) + bytes * 1_000_000 / rate;
            after_us = *free_us - self.now_us;
        }
        after_us += self.latency_us(node, to);
        if self.paths.loss_ppm > 0 {
            for _ in 0..bytes.div_ceil(PART_BYTES) {
                if self.rng.random_range(0..1_000_000) < self.paths.loss_ppm {
                    after_us += 3 * self.paths.latency_us;
                }
            }
        }
        if let Some(rate) = there.download {
            let free_us = &mut self.endpoints[to].downlink_free_us;
            *free_us = (*free_us).max(self.now_us + after_us) + bytes * 1_000_000 / rate.max(1);
            after_us = *free_us - self.now_us;
        }
        let BufferedBlock { handle, artifact, block, .. } = part;
        self.push(after_us, to, QueuedAction::Block { from: node, handle, artifact, block });
    }

    /// Takes out the sessions that cannot send now, because the link to the other site has a queue.
    fn take_blocked(&mut self, node: usize) -> VecDeque<usize> {
        let Some(rate) = self.paths.between_sites else { return VecDeque::new() };
        let site = self.site(node);
        let from_us = self.site_free_us[usize::from(site > 0)].saturating_sub(LINK_QUEUE_BYTES * 1_000_000 / rate);
        if from_us <= self.now_us {
            return VecDeque::new();
        }
        let turns = std::mem::take(&mut self.endpoints[node].uplink.round_robin);
        let (held_up, others): (VecDeque<usize>, _) = turns.into_iter().partition(|to| self.site(*to) != site);
        let uplink = &mut self.endpoints[node].uplink;
        uplink.round_robin = others;
        if !held_up.is_empty() && !std::mem::replace(&mut uplink.waits, true) {
            self.push(from_us - self.now_us, node, QueuedAction::LinkFree);
        }
        held_up
    }

    /// Retries, because the link to the other site may have capacity again.
    pub(super) fn link_free(&mut self, node: usize) {
        self.endpoints[node].uplink.waits = false;
        self.transmit(node);
    }

    /// Reports to the scheduler the blocks that now fit into the socket.
    fn report_taken(&mut self, node: usize, to: usize, after_us: u64) {
        let Some(socket) = self.endpoints[node].uplink.sockets.get_mut(&to) else { return };
        let mut before = 0;
        let mut taken = Vec::new();
        for part in socket.iter_mut() {
            if before >= SOCKET_BYTES {
                break;
            }
            before += part.left;
            if !part.reported {
                part.reported = true;
                taken.push((part.artifact, part.block));
            }
        }
        for (artifact, block) in taken {
            self.push(after_us, node, QueuedAction::Arrival(SimArrival::Sent { to, artifact, block }));
        }
    }
}
