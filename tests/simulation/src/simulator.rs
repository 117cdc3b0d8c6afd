//! A discrete-event network simulator in virtual time: sessions, requests and blocks on links of limited rates.
//!
//! The nodes on it are whole engines ([`crate::virtual_network`]) or download schedulers alone
//! ([`crate::swarm_model`]). Everything follows from one seed, so a run can be replayed.

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use updraft_engine::io::SwarmEffect;
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

use self::links::SimUplink;

mod links;

/// Interval between two checks of whether a run is over.
const POLL_INTERVAL_US: u64 = 5_000;
/// One-way delay between two nodes of one of two sites.
const SITE_LATENCY_US: u64 = 1_000;

/// Properties of the network between the nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkProfile {
    /// One-way delay in microseconds.
    pub latency_us: u64,
    /// Lost parts in a million.
    pub loss_ppm: u32,
    /// Bytes per second between two sites, each way.
    pub between_sites: Option<u64>,
}

/// The access link of a node. Rates are in bytes per second.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AccessLink {
    pub upload: u64,
    pub download: Option<u64>,
    pub site: u8,
}

/// A node, as the network knows it.
#[derive(Debug)]
pub(crate) struct SimEndpoint {
    link: AccessLink,
    pub sessions: BTreeSet<usize>,
    /// Open requests: the neighbour, the artifact's handle, and the block.
    pub requests: BTreeSet<(usize, u32, BlockRange)>,
    pub sent_bytes: u64,
    uplink: SimUplink,
    downlink_free_us: u64,
}

/// An event that the simulator delivers to a node.
#[derive(Debug)]
pub(crate) enum SimArrival<E> {
    Control {
        from: usize,
        message: ControlMessage,
    },
    /// A requested block arrives.
    Block {
        from: usize,
        artifact: Digest,
        block: BlockRange,
    },
    /// The network has accepted a block from the node.
    Sent {
        to: usize,
        artifact: Digest,
        block: BlockRange,
    },
    /// An event that the nodes scheduled themselves.
    Own(E),
}

#[derive(Debug)]
enum QueuedAction<E> {
    Arrival(SimArrival<E>),
    Block { from: usize, handle: u32, artifact: Digest, block: BlockRange },
    UplinkFree,
    LinkFree,
}

#[derive(Debug)]
struct QueueEntry<E> {
    node: usize,
    due: QueuedAction<E>,
}

/// The virtual clock, the network, and the event queue.
#[derive(Debug)]
pub(crate) struct Simulator<E> {
    paths: NetworkProfile,
    pub endpoints: Vec<SimEndpoint>,
    /// By time, then in the order in which it was scheduled.
    queue: BTreeMap<(u64, u64), Box<QueueEntry<E>>>,
    scheduled: u64,
    site_free_us: [u64; 2],
    pub rng: SmallRng,
    pub now_us: u64,
    /// Bytes that went from one site to the other.
    pub crossed_bytes: u64,
    /// Bytes that arrived after their request was cancelled.
    pub late_bytes: u64,
}

/// The nodes of a simulation.
pub(crate) trait SimulatedNodes {
    type Event;

    fn simulator(&mut self) -> &mut Simulator<Self::Event>;

    fn arrive(&mut self, node: usize, arrival: SimArrival<Self::Event>);
}

/// Runs until `done` holds, at most `limit_us` longer. Returns whether it did.
pub(crate) fn run_until<N: SimulatedNodes>(nodes: &mut N, limit_us: u64, mut done: impl FnMut(&N) -> bool) -> bool {
    let mut look_us = nodes.simulator().now_us;
    let end_us = look_us + limit_us;
    while let Some(QueueEntry { node, due }) = nodes.simulator().next_until(end_us) {
        if let Some(arrival) = nodes.simulator().dispatch(node, due) {
            nodes.arrive(node, arrival);
        }
        if nodes.simulator().now_us >= look_us {
            look_us = nodes.simulator().now_us + POLL_INTERVAL_US;
            if done(nodes) {
                return true;
            }
        }
    }
    nodes.simulator().now_us = end_us;
    done(nodes)
}

/// The other end of the session, if this is an effect for [`Simulator::apply`].
pub(crate) fn receiver(effect: &SwarmEffect) -> Option<&PeerId> {
    match effect {
        SwarmEffect::Control { peer, .. }
        | SwarmEffect::Request { peer, .. }
        | SwarmEffect::Cancel { peer, .. }
        | SwarmEffect::SendBlock { peer, .. }
        | SwarmEffect::DropBlock { peer, .. } => Some(peer),
        _ => None,
    }
}

impl<E> Simulator<E> {
    pub(crate) fn new(paths: NetworkProfile, random_seed: u64) -> Self {
        Self {
            paths,
            endpoints: Vec::new(),
            queue: BTreeMap::new(),
            scheduled: 0,
            site_free_us: [0; 2],
            rng: SmallRng::seed_from_u64(random_seed),
            now_us: 0,
            crossed_bytes: 0,
            late_bytes: 0,
        }
    }

    /// Attaches the next node.
    pub(crate) fn attach(&mut self, link: AccessLink) {
        let sessions = BTreeSet::new();
        let asked = BTreeSet::new();
        let uplink = SimUplink::default();
        self.endpoints.push(SimEndpoint {
            link,
            sessions,
            requests: asked,
            sent_bytes: 0,
            uplink,
            downlink_free_us: 0,
        });
    }

    /// Schedules an event at a node.
    pub(crate) fn schedule(&mut self, after_us: u64, node: usize, event: E) {
        self.push(after_us, node, QueuedAction::Arrival(SimArrival::Own(event)));
    }

    pub(crate) fn has_session(&self, node: usize, with: usize) -> bool {
        self.endpoints[node].sessions.contains(&with)
    }

    /// Begins a session at both ends.
    pub(crate) fn connect(&mut self, one: usize, other: usize) {
        self.endpoints[one].sessions.insert(other);
        self.endpoints[other].sessions.insert(one);
    }

    /// Ends a session at one end, and drops its unsent data. Returns whether there was one.
    pub(crate) fn disconnect(&mut self, node: usize, from: usize) -> bool {
        let here = &mut self.endpoints[node];
        here.requests.retain(|(to, ..)| *to != from);
        here.uplink.forget(from);
        here.sessions.remove(&from)
    }

    /// Sends a message, if there is a session.
    pub(crate) fn send(&mut self, node: usize, to: usize, message: ControlMessage) {
        if self.has_session(node, to) {
            self.push(
                self.latency_us(node, to),
                to,
                QueuedAction::Arrival(SimArrival::Control { from: node, message }),
            );
        }
    }

    /// Applies a node's effect to its session with `to`.
    pub(crate) fn apply(&mut self, node: usize, to: usize, effect: SwarmEffect) {
        match effect {
            SwarmEffect::Control { message, .. } => self.send(node, to, message),
            SwarmEffect::Request { handle, block, .. } => {
                let is_new = self.endpoints[node].requests.insert((to, handle, block));
                assert!(is_new, "{node} asks {to} twice for {block:?}");
                self.send(node, to, ControlMessage::Request { handle, block });
            }
            SwarmEffect::Cancel { handle, block, .. } => {
                self.endpoints[node].requests.remove(&(to, handle, block));
                self.send(node, to, ControlMessage::Cancel { handle, block });
            }
            SwarmEffect::SendBlock { handle, artifact, block, .. } if self.has_session(node, to) => {
                self.send_block(node, to, handle, artifact, block);
            }
            // The network has it already.
            SwarmEffect::SendBlock { .. } | SwarmEffect::DropBlock { .. } => {}
            other => panic!("a session does not do this: {other:?}"),
        }
    }

    fn latency_us(&self, from: usize, to: usize) -> u64 {
        let is_near = self.paths.between_sites.is_some() && self.site(from) == self.site(to);
        if is_near { self.paths.latency_us.min(SITE_LATENCY_US) } else { self.paths.latency_us }
    }

    fn site(&self, node: usize) -> u8 {
        self.endpoints[node].link.site
    }

    fn push(&mut self, after_us: u64, node: usize, due: QueuedAction<E>) {
        self.scheduled += 1;
        self.queue.insert((self.now_us + after_us, self.scheduled), Box::new(QueueEntry { node, due }));
    }

    fn next_until(&mut self, end_us: u64) -> Option<QueueEntry<E>> {
        let first = self.queue.first_entry().filter(|first| first.key().0 <= end_us)?;
        self.now_us = first.key().0;
        Some(*first.remove())
    }

    /// Runs a queued action. Returns the event for the node, if there is one.
    fn dispatch(&mut self, node: usize, due: QueuedAction<E>) -> Option<SimArrival<E>> {
        match due {
            QueuedAction::Arrival(arrival) => return Some(arrival),
            QueuedAction::Block { from, handle, artifact, block } => {
                if self.endpoints[node].requests.remove(&(from, handle, block)) {
                    return Some(SimArrival::Block { from, artifact, block });
                }
                self.late_bytes += u64::from(block.length);
            }
            QueuedAction::UplinkFree => self.uplink_free(node),
            QueuedAction::LinkFree => self.link_free(node),
        }
        None
    }
}
