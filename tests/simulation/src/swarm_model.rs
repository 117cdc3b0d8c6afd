//! Piece schedulers in the simulator: the production code that chooses a node's requests and uploads. Without the rest
//! of the engine, a test decides the topology.
//!
//! The invariants are checked at every step, in `invariants`; wasted bytes are counted in [`WastedBytes`]. The topology
//! is in `sessions`, and event handling in `events`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_engine::io::BlockOutcome;
use updraft_engine::transfer::fetch::PieceScheduler;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::invariants::NodeMonitor;
use crate::piece_store::PieceStore;
use crate::simulator::{self, AccessLink, NetworkProfile, Simulator};

mod events;
mod invariants;
mod sessions;

/// Behaviour of a node towards its neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostBehaviour {
    /// Follows the protocol.
    Honest,
    /// Sends only corrupt bytes.
    Corrupt,
    /// Sends corrupt bytes, but only for pieces to which others have already contributed.
    Pollutes,
    /// Responds to no request.
    Silent,
    /// Refuses every request, with a retry time of a minute.
    Refuses,
}

/// Properties of a simulated node.
#[derive(Debug, Clone, Copy)]
pub struct HostProfile {
    /// Upload capacity in bytes per second.
    pub upload: u64,
    /// Download capacity in bytes per second, if that is less than what others can send.
    pub download: Option<u64>,
    pub site: u8,
    pub behaviour: HostBehaviour,
    /// Configured upload limit in bytes per second.
    pub upload_limit: Option<u64>,
    /// Configured download limit in bytes per second.
    pub download_limit: Option<u64>,
}

impl HostProfile {
    /// A host with this upload rate.
    pub fn new(upload: u64) -> Self {
        Self {
            upload,
            download: None,
            site: 0,
            behaviour: HostBehaviour::Honest,
            upload_limit: None,
            download_limit: None,
        }
    }
}

/// Parameters of a simulation, apart from its hosts.
#[derive(Debug, Clone, Copy)]
pub struct SwarmParams {
    /// Bytes of the artifact.
    pub length: u64,
    /// One-way delay in microseconds. Within a site, where there are two, a millisecond at most.
    pub latency_us: u64,
    /// Lost parts in a million.
    pub loss_ppm: u32,
    /// Bytes per second between two sites, each way.
    pub between_sites: Option<u64>,
    /// Microseconds from the start until the release comes out. Nodes that join before are connected by then.
    pub release_us: u64,
    /// Sessions that a peer wants; it takes twice as many.
    pub neighbours: usize,
    /// Sessions that the seed holds at most.
    pub seed_sessions: usize,
    /// Egress budget of the seed, in percent of the artifact's length.
    pub budget_percent: Option<u32>,
    /// Seed of every random choice.
    pub random_seed: u64,
}

/// Bytes that were of no use, over all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WastedBytes {
    /// Bytes that were received twice.
    pub duplicate: u64,
    /// Bytes of corrupt pieces.
    pub rejected: u64,
}

/// An event at a node that does not come from the network.
#[derive(Debug)]
pub(crate) enum ModelEvent {
    Tick,
    Join,
    Want,
    Connected { with: usize },
    Stored { from: usize, block: BlockRange, outcome: BlockOutcome },
    Misbehaved { culprit: usize },
}

/// One simulated node.
#[derive(Debug)]
struct ModelNode {
    id: PeerId,
    fetch: PieceScheduler,
    /// The node is super-seeding.
    is_seed: bool,
    host: HostProfile,
    online: bool,
    have: Bitmap,
    pieces: PieceStore<usize>,
    /// Number of pieces that each other node corrupted at this node.
    corrupted: BTreeMap<usize, u32>,
    first_request_us: Option<u64>,
    done_us: Option<u64>,
    /// The node counts as done: it is online and has nothing left to get, or never will.
    counted: bool,
    bans: BTreeSet<usize>,
    monitor: NodeMonitor,
}

#[derive(Debug)]
pub struct SwarmModel {
    world: SwarmParams,
    artifact: Digest,
    manifest: Arc<Manifest>,
    nodes: Vec<ModelNode>,
    simulator: Simulator<ModelEvent>,
    partition: Option<usize>,
    done: usize,
    /// Bytes that were of no use.
    pub waste: WastedBytes,
    /// Bytes of control messages, all nodes together.
    pub message_bytes: u64,
}

fn id(index: usize) -> PeerId {
    let index = u32::try_from(index).expect("few nodes");
    let mixed = index.wrapping_mul(0x9e37_79b9).rotate_left(13);
    PeerId::from_bytes(&[mixed.to_be_bytes(), index.to_be_bytes()].concat()).expect("eight bytes")
}

fn index(peer: &PeerId) -> usize {
    let bytes: [u8; 4] = peer.as_bytes()[4..].try_into().expect("eight bytes");
    u32::from_be_bytes(bytes) as usize
}

/// To hash an artifact takes as long as to simulate its download, so each length is hashed once.
fn manifest_of(length: u64) -> Arc<Manifest> {
    static MADE: Mutex<BTreeMap<u64, Arc<Manifest>>> = Mutex::new(BTreeMap::new());
    MADE.lock().expect("hashing does not panic").entry(length).or_insert_with(|| hash_zeros(length)).clone()
}

fn hash_zeros(length: u64) -> Arc<Manifest> {
    let mut builder = ManifestBuilder::new();
    let zeros = vec![0; 1 << 20];
    let mut left = usize::try_from(length).expect("fits memory");
    while left > 0 {
        let part = left.min(zeros.len());
        builder.update(&zeros[..part]);
        left -= part;
    }
    Arc::new(builder.finish().expect("not empty"))
}

impl SwarmModel {
    /// A swarm of nothing but its seed, which is node 0.
    pub fn new(world: SwarmParams, seed: HostProfile) -> Self {
        let manifest = manifest_of(world.length);
        let artifact = *manifest.artifact();
        let SwarmParams { latency_us, loss_ppm, between_sites, random_seed, .. } = world;
        let mut model = Self {
            simulator: Simulator::new(NetworkProfile { latency_us, loss_ppm, between_sites }, random_seed),
            world,
            artifact,
            manifest,
            nodes: Vec::new(),
            partition: None,
            done: 0,
            waste: WastedBytes::default(),
            message_bytes: 0,
        };
        model.add(seed, 0, true, true);
        model
    }

    /// A peer that joins after `after_us`. Returns its number.
    pub fn join(&mut self, host: HostProfile, after_us: u64) -> usize {
        self.add(host, after_us, false, false)
    }

    /// Adds a further seed that holds everything.
    pub fn second_seed(&mut self, host: HostProfile) -> usize {
        self.add(host, 0, true, true)
    }

    /// A seed that has nothing yet.
    pub fn empty_seed(&mut self, host: HostProfile) -> usize {
        self.add(host, 0, false, true)
    }

    /// Adds a peer that already holds and announces everything.
    pub fn complete_peer(&mut self, host: HostProfile) -> usize {
        self.add(host, 0, true, false)
    }

    fn add(&mut self, host: HostProfile, after_us: u64, is_full: bool, is_seed: bool) -> usize {
        let number = self.nodes.len();
        let count = self.manifest.piece_count();
        let have = if is_full { Bitmap::full(count) } else { Bitmap::empty(count) };
        let fetch = self.scheduler(number, host, is_seed, &have);
        self.simulator.attach(AccessLink { upload: host.upload, download: host.download, site: host.site });
        self.nodes.push(ModelNode {
            id: id(number),
            fetch,
            is_seed,
            host,
            online: false,
            monitor: NodeMonitor::new(&have, &self.manifest),
            have,
            pieces: PieceStore::default(),
            corrupted: BTreeMap::new(),
            first_request_us: None,
            done_us: is_full.then_some(0),
            counted: is_full
                || matches!(host.behaviour, HostBehaviour::Corrupt | HostBehaviour::Pollutes | HostBehaviour::Silent),
            bans: BTreeSet::new(),
        });
        self.done += usize::from(self.nodes[number].counted);
        self.simulator.schedule(after_us, number, ModelEvent::Join);
        number
    }

    /// The scheduler of a node that starts with these pieces.
    fn scheduler(&mut self, number: usize, host: HostProfile, is_seed: bool, have: &Bitmap) -> PieceScheduler {
        let mut fetch = PieceScheduler::new(id(number), is_seed, SmallRng::seed_from_u64(self.simulator.rng.random()));
        fetch.set_caps(host.upload_limit, host.download_limit);
        if is_seed {
            fetch.set_budget(self.world.budget_percent);
        }
        assert!(fetch.add(self.artifact, self.manifest.clone(), have.clone()), "there is room for one artifact");
        fetch
    }

    // ---- what tests look at ----------------------------------------------------------------------

    /// Microseconds since the start.
    pub fn now_us(&self) -> u64 {
        self.simulator.now_us
    }

    /// Time at which a node had everything.
    pub fn done_us(&self, node: usize) -> Option<u64> {
        self.nodes[node].done_us
    }

    /// Time of a node's first request to a neighbour that had everything when it joined.
    pub fn first_request_us(&self, node: usize) -> Option<u64> {
        self.nodes[node].first_request_us
    }

    /// Whether everybody has everything.
    pub fn all_done(&self) -> bool {
        self.done == self.nodes.len()
    }

    /// Whether every piece is with a node other than the first, which is the seed.
    pub fn is_spread(&self) -> bool {
        (0..self.pieces()).all(|piece| self.nodes.iter().skip(1).any(|node| node.have.get(piece)))
    }

    /// Copies of the artifact that left a node.
    #[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
    pub fn copies(&self, node: usize) -> f64 {
        self.simulator.endpoints[node].sent_bytes as f64 / self.world.length as f64
    }

    /// Bytes that went from one site to the other.
    pub fn crossed(&self) -> u64 {
        self.simulator.crossed_bytes
    }

    /// Bytes that arrived after their request was cancelled.
    pub fn late(&self) -> u64 {
        self.simulator.late_bytes
    }

    /// The part of the artifact that a node has.
    pub fn progress(&self, node: usize) -> f64 {
        f64::from(self.nodes[node].have.ones()) / f64::from(self.manifest.piece_count())
    }

    /// The nodes that a node banned.
    pub fn bans(&self, node: usize) -> &BTreeSet<usize> {
        &self.nodes[node].bans
    }

    /// Number of pieces that each other node corrupted at a node.
    pub fn corrupted(&self, node: usize) -> &BTreeMap<usize, u32> {
        &self.nodes[node].corrupted
    }

    /// Bytes of the artifact.
    pub fn length(&self) -> u64 {
        self.world.length
    }

    /// Pieces of the artifact.
    pub fn pieces(&self) -> u32 {
        self.manifest.piece_count()
    }

    // ---- what tests do ---------------------------------------------------------------------------

    /// Runs until `done` holds, at most `limit_us` longer. Returns whether it did.
    pub fn run_until(&mut self, limit_us: u64, done: impl FnMut(&Self) -> bool) -> bool {
        simulator::run_until(self, limit_us, done)
    }

    /// The disk of a node that has everything loses these pieces; it notices, and fetches them again.
    pub fn lose(&mut self, node: usize, pieces: &[u32]) {
        let here = &mut self.nodes[node];
        assert!(here.counted && here.have.is_full(), "{node} has everything");
        here.counted = false;
        here.done_us = None;
        self.done -= 1;
        for piece in pieces {
            here.have.clear(*piece);
            here.monitor.rejected(&self.manifest, *piece);
        }
        let artifact = self.artifact;
        let now_ms = self.simulator.now_us / 1_000;
        let told = here.fetch.mark_lost(&artifact, pieces).expect("it had them");
        let asked = here.fetch.want(artifact, now_ms);
        self.apply(node, told);
        self.apply(node, asked);
    }

    fn now_ms(&self) -> u64 {
        self.simulator.now_us / 1_000
    }
}
