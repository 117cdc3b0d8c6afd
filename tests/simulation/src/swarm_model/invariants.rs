//! Invariants, checked after every step of a node, at every request, and at every block sent.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::limits::{LEAF_BYTES, MAX_QUEUED_REQUESTS};
use updraft_protocol::manifest::Manifest;
use updraft_protocol::transfer::BlockRange;

use super::{HostBehaviour, SwarmModel};

/// Most blocks that one node may request from two neighbours at once, in the endgame.
const MAX_DUPLICATES: usize = 4;
/// Pieces of which a node has only a part: it keeps digests of their leaves in memory.
const MAX_UNFINISHED: usize = 64;
/// A node to which a neighbour could send a missing piece gets something within this time. A seed whose budget is used
/// up lets a neighbour that seems isolated wait for 30 s.
const STARVATION_TIMEOUT_US: u64 = 60_000_000;
/// Interval between two checks for starvation.
const CHECK_INTERVAL_US: u64 = 1_000_000;
/// A neighbour that sends less is no help.
const MIN_UPLOAD: u64 = 64 * 1024;
/// Bytes by which repeats may exceed a budget: blocks that were granted within it, and sent later.
const BUDGET_SLACK: u64 = 2 << 20;
const LEAF: u64 = LEAF_BYTES as u64;
/// Bytes on the wire for each 100 of payload, as a seed reckons them.
const WIRE_PERCENT: u64 = 105;

/// The state that the invariant checks keep for one node.
#[derive(Debug)]
pub(super) struct NodeMonitor {
    /// Pieces that the node holds or has started.
    pub(super) begun: Bitmap,
    /// Leaves that were reported to the node as stored.
    got: Bitmap,
    /// Time since which the node gets nothing, though it could.
    pub(super) starved_since_us: Option<u64>,
    check_at_us: u64,
    /// Bytes sent, by piece.
    sent: BTreeMap<u32, u64>,
    first: u64,
    repeats: u64,
}

impl NodeMonitor {
    pub(super) fn new(have: &Bitmap, manifest: &Manifest) -> Self {
        let leaves = u32::try_from(manifest.length().div_ceil(LEAF)).expect("few leaves");
        let mut watch = Self {
            begun: have.clone(),
            got: Bitmap::empty(leaves),
            starved_since_us: None,
            check_at_us: 0,
            sent: BTreeMap::new(),
            first: 0,
            repeats: 0,
        };
        for piece in have.iter().filter_map(|piece| manifest.index(piece)) {
            watch.stored(BlockRange { offset: manifest.offset_of(piece), length: manifest.length_of(piece) });
        }
        watch
    }

    /// A block is on disk.
    pub(super) fn stored(&mut self, block: BlockRange) {
        for leaf in leaves(block) {
            self.got.set(leaf);
        }
    }

    /// Records a corrupt piece, all of which must be requested again.
    pub(super) fn rejected(&mut self, manifest: &Manifest, piece: u32) {
        self.begun.clear(piece);
        let Some(piece) = manifest.index(piece) else { return };
        let block = BlockRange { offset: manifest.offset_of(piece), length: manifest.length_of(piece) };
        for leaf in leaves(block) {
            self.got.clear(leaf);
        }
    }
}

fn leaves(block: BlockRange) -> std::ops::Range<u32> {
    let leaf = |at: u64| u32::try_from(at).expect("few leaves");
    leaf(block.offset / LEAF)..leaf(block.end().div_ceil(LEAF))
}

impl SwarmModel {
    /// Checks a node that has just handled an event.
    pub(super) fn check(&mut self, node: usize) {
        let open = self.simulator.endpoints[node].requests.len();
        let sessions = self.simulator.endpoints[node].sessions.len();
        assert!(open <= (sessions * MAX_QUEUED_REQUESTS).max(1), "{open} requests are open with {sessions} sessions");
        let begun = self.nodes[node].pieces.unfinished();
        assert!(begun <= MAX_UNFINISHED, "{begun} pieces are unfinished");
        self.check_starvation(node);
    }

    /// Progress is possible while every piece exists among those who are connected.
    fn check_starvation(&mut self, node: usize) {
        let now_us = self.simulator.now_us;
        if now_us < self.nodes[node].monitor.check_at_us {
            return;
        }
        let here = &self.nodes[node];
        let fetches = matches!(here.host.behaviour, HostBehaviour::Honest | HostBehaviour::Refuses);
        let eats = here.online && here.done_us.is_none() && fetches;
        let helps = |other: &usize| {
            let there = &self.nodes[*other];
            let sends =
                there.online && there.host.behaviour == HostBehaviour::Honest && there.host.upload >= MIN_UPLOAD;
            sends && there.have.without(&here.have, 0).next().is_some()
        };
        let is_hungry = eats && self.simulator.endpoints[node].sessions.iter().any(helps);
        let watch = &mut self.nodes[node].monitor;
        watch.check_at_us = now_us + CHECK_INTERVAL_US;
        if !is_hungry {
            watch.starved_since_us = None;
            return;
        }
        let since_us = *watch.starved_since_us.get_or_insert(now_us);
        assert!(now_us - since_us < STARVATION_TIMEOUT_US, "{node} gets nothing since {since_us} us, though it could");
    }

    /// Checks a request: never for a stored block, and for a block in flight only in the endgame.
    pub(super) fn check_request(&mut self, node: usize, block: BlockRange) {
        let here = &mut self.nodes[node];
        let asked = &self.simulator.endpoints[node].requests;
        let overlaps = |other: &BlockRange| other.offset < block.end() && block.offset < other.end();
        assert!(!leaves(block).any(|leaf| here.monitor.got.get(leaf)), "{node} asks for {block:?}, which it has");
        let is_doubly = asked.iter().any(|(.., other)| overlaps(other));
        if let Some(piece) = self.manifest.piece_at(block.offset) {
            here.monitor.begun.set(piece.get());
        }
        if !is_doubly {
            return;
        }
        assert!(here.monitor.begun.is_full(), "{node} asks twice for {block:?} with pieces left to begin");
        let mut times: BTreeMap<BlockRange, usize> = BTreeMap::from([(block, 1)]);
        for (.., other) in asked {
            *times.entry(*other).or_default() += 1;
        }
        let doubly = times.values().filter(|times| **times > 1).count();
        assert!(doubly <= MAX_DUPLICATES, "{node} has asked for {doubly} blocks twice");
        assert!(times.values().all(|times| *times <= 2), "{node} asks three neighbours for {block:?}");
    }

    /// Checks a block that a seed sends: a repeat only within the budget, unless the peers cannot reach each other.
    pub(super) fn check_budget(&mut self, node: usize, block: BlockRange) {
        let Some(piece) = self.manifest.piece_at(block.offset) else { return };
        let length = u64::from(self.manifest.length_of(piece));
        let is_seed = self.nodes[node].is_seed;
        let watch = &mut self.nodes[node].monitor;
        let left = watch.sent.entry(piece.get()).or_default();
        let bytes = u64::from(block.length);
        let first = bytes.min(length - (*left).min(length));
        *left += bytes;
        watch.first += first;
        watch.repeats += bytes - first;
        let is_capped = is_seed && first < bytes && self.world.neighbours > 0;
        if is_capped && let Some(percent) = self.world.budget_percent {
            let spent = (watch.first + watch.repeats) * WIRE_PERCENT / 100;
            let budget = self.world.length * u64::from(percent) / 100;
            assert!(spent <= budget + BUDGET_SLACK, "{} bytes of repeats are beyond the budget", watch.repeats);
        }
    }
}
