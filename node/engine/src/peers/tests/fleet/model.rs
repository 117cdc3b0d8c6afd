//! Simulates fleets of `PeerManager`s in virtual time: only discovery and sessions.
//!
//! A dial takes three round trips, a seed's processor one millisecond for each handshake, and a node at its session
//! limit refuses new ones. Peers behind routers can be reached only by hole punching.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Member, MemberRole};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{ControlMessage, Hello};

use crate::io::{Effect, SwarmEffect};
use crate::peers::{PeerManager, SessionUse};

/// One-way delay of every link.
const LATENCY_MS: u64 = 20;
const TICK_MS: u64 = 100;
/// Session limit of a node, and the transient connections that it admits on top under overload.
pub(super) const MAX_SESSIONS: usize = 64;
pub(super) const MAX_TRANSIENT: usize = 128;
/// Processor time of one handshake.
const HANDSHAKE_US: u64 = 1_000;
/// A dial that a router drops fails after this time.
const DIAL_TIMEOUT_MS: u64 = 15_000;

#[derive(Debug)]
enum OverlayEvent {
    Tick,
    /// A dial of `from` arrives, its handshake still to be done.
    Dial {
        from: usize,
    },
    Failed {
        peer: PeerId,
    },
    Up {
        with: usize,
        outbound: bool,
    },
    Identified {
        with: usize,
    },
    Message {
        from: usize,
        message: ControlMessage,
    },
    Down {
        with: usize,
    },
}

pub(super) struct OverlayNode {
    peers: PeerManager,
    pub(super) online: bool,
    pub(super) links: BTreeSet<usize>,
    busy_until_us: u64,
    /// Peak number of sessions.
    pub(super) peak_links: usize,
}

pub(super) struct OverlayModel {
    pub(super) nodes: Vec<OverlayNode>,
    ids: BTreeMap<PeerId, usize>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, (usize, OverlayEvent)>,
    count: u64,
    now_us: u64,
    /// Arrival time and origin of each dial to node 0.
    pub(super) seed_dials: Vec<(u64, usize)>,
    /// Partition: no dial crosses between the nodes below this number and the others.
    pub(super) split_at: Option<usize>,
    /// All but the seed are behind routers.
    pub(super) has_routers: bool,
    /// Time at which a node was introduced to another one.
    meetings: BTreeMap<(usize, usize), u64>,
    rng: SmallRng,
}

fn id(index: usize) -> PeerId {
    PeerId::from_bytes(&Digest::of(&index.to_be_bytes()).as_bytes()[..16]).expect("in bounds")
}

/// Each peer is in a network of its own.
fn address(index: usize) -> String {
    format!("/ip4/11.{}.{}.1/tcp/4880", index >> 8, index & 255)
}

fn member(index: usize) -> Member {
    if index == 0 {
        Member::seed()
    } else {
        Member { role: MemberRole::Member, grant: None, is_new: false, signer: None }
    }
}

impl OverlayModel {
    /// A seed (number 0) and `count` peers that know only it and join within `spread_ms`.
    pub(super) fn joining(count: usize, spread_ms: u64, random_seed: u64) -> Self {
        let mut fleet = Self {
            nodes: Vec::new(),
            ids: BTreeMap::new(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
            now_us: 0,
            seed_dials: Vec::new(),
            split_at: None,
            has_routers: false,
            meetings: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(random_seed),
        };
        for index in 0..=count {
            let mut peers = PeerManager::new(id(index), SmallRng::seed_from_u64(fleet.rng.random()));
            peers.set_limits(MAX_SESSIONS, index == 0);
            if index > 0 {
                peers.add_ticket_addresses(&[format!("{}/p2p/{}", address(0), id(0))]);
            }
            fleet.ids.insert(id(index), index);
            let links = BTreeSet::new();
            fleet.nodes.push(OverlayNode { peers, online: true, links, busy_until_us: 0, peak_links: 0 });
            let at_us = if index == 0 { 0 } else { fleet.rng.random_range(0..=spread_ms * 1_000) };
            fleet.schedule(at_us, index, OverlayEvent::Tick);
        }
        fleet
    }

    fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    fn schedule(&mut self, at_us: u64, index: usize, event: OverlayEvent) {
        self.count += 1;
        self.queue.push(Reverse((at_us, self.count)));
        self.events.insert(self.count, (index, event));
    }

    fn later(&mut self, index: usize, trips: u64, event: OverlayEvent) {
        self.schedule(self.now_us + trips * LATENCY_MS * 1_000, index, event);
    }

    pub(super) fn run_until(&mut self, end_ms: u64) {
        while let Some(Reverse((at_us, number))) = self.queue.peek().copied() {
            if at_us > end_ms * 1_000 {
                break;
            }
            self.queue.pop();
            self.now_us = at_us;
            if let Some((index, event)) = self.events.remove(&number) {
                self.handle(index, event);
            }
        }
        self.now_us = end_ms * 1_000;
    }

    fn handle(&mut self, index: usize, event: OverlayEvent) {
        let now_ms = self.now_ms();
        match event {
            OverlayEvent::Tick => {
                self.schedule(self.now_us + TICK_MS * 1_000, index, OverlayEvent::Tick);
                if !self.nodes[index].online {
                    return;
                }
                let peers = &mut self.nodes[index].peers;
                let mut effects = Vec::new();
                peers.dial_due(now_ms, &mut effects);
                peers.punch_holes(now_ms, &mut effects);
                peers.prune(now_ms, |_| SessionUse::Idle, &mut effects);
                peers.rotate(now_ms, &mut effects);
                peers.exchange(now_ms, &mut effects);
                self.apply(index, effects);
            }
            OverlayEvent::Dial { from } => self.on_dial(index, from),
            OverlayEvent::Failed { peer } => self.nodes[index].peers.dial_failed(&peer, now_ms),
            OverlayEvent::Up { with, outbound } => {
                if !self.nodes[index].links.contains(&with) {
                    return;
                }
                self.nodes[index].peers.connected(&id(with), address(with), outbound, member(with), now_ms);
                self.later(
                    with,
                    1,
                    OverlayEvent::Message { from: index, message: ControlMessage::Hello(Hello::default()) },
                );
                self.later(with, 2, OverlayEvent::Identified { with: index });
            }
            OverlayEvent::Identified { with } => {
                let peers = &mut self.nodes[index].peers;
                if peers.sessions().contains_key(&id(with)) {
                    peers.on_identify(&id(with), &[address(with)], &address(with));
                    if peers.is_ready(&id(with)) {
                        let mut effects = Vec::new();
                        peers.advertise(&id(with), now_ms, &mut effects);
                        self.apply(index, effects);
                    }
                }
            }
            OverlayEvent::Message { from, message } => self.receive(index, from, message),
            OverlayEvent::Down { with } => {
                self.nodes[index].links.remove(&with);
                self.nodes[index].peers.disconnected(&id(with), now_ms);
            }
        }
    }

    fn on_dial(&mut self, index: usize, from: usize) {
        if index == 0 {
            self.seed_dials.push((self.now_ms(), from));
        }
        if self.has_routers && index != 0 {
            self.schedule(self.now_us + DIAL_TIMEOUT_MS * 1_000, from, OverlayEvent::Failed { peer: id(index) });
            return;
        }
        let node = &self.nodes[index];
        let is_cut = self.split_at.is_some_and(|at| (index < at) != (from < at));
        if is_cut || !node.online || !self.nodes[from].online || node.links.len() >= MAX_SESSIONS + MAX_TRANSIENT {
            self.later(from, 1, OverlayEvent::Failed { peer: id(index) });
            return;
        }
        if node.links.contains(&from) {
            return;
        }
        self.connect(index, from, false);
    }

    /// Connects two nodes. `from` dialled, or both did in a hole punch.
    fn connect(&mut self, index: usize, from: usize, both_dialled: bool) {
        let node = &self.nodes[index];
        let start_us = node.busy_until_us.max(self.now_us);
        let done_us = start_us + HANDSHAKE_US;
        let node = &mut self.nodes[index];
        node.busy_until_us = done_us;
        node.links.insert(from);
        node.peak_links = node.peak_links.max(node.links.len());
        self.nodes[from].links.insert(index);
        let handshake_us = 3 * LATENCY_MS * 1_000;
        self.schedule(done_us + handshake_us, index, OverlayEvent::Up { with: from, outbound: both_dialled });
        self.schedule(done_us + handshake_us, from, OverlayEvent::Up { with: index, outbound: true });
    }

    /// Dials that start within a second meet: the system repeats the first packet.
    fn meet(&mut self, index: usize, other: usize) {
        let now_ms = self.now_ms();
        self.meetings.insert((index, other), now_ms);
        let met_ms = self.meetings.get(&(other, index)).copied();
        if met_ms.is_some_and(|met_ms| now_ms - met_ms <= 1_000) && !self.nodes[index].links.contains(&other) {
            self.connect(index, other, true);
        }
    }

    fn receive(&mut self, index: usize, from: usize, message: ControlMessage) {
        let now_ms = self.now_ms();
        let peer = id(from);
        if !self.nodes[index].links.contains(&from) {
            return;
        }
        let peers = &mut self.nodes[index].peers;
        let mut effects = Vec::new();
        match message {
            ControlMessage::Hello(hello) => {
                peers.on_hello(&peer, hello).expect("one hello");
                peers.advertise(&peer, now_ms, &mut effects);
            }
            ControlMessage::Peers(records) => {
                let alone = records.len() == 1;
                for record in records {
                    peers.on_exchanged_peer(&peer, &record.peer, &record.addresses, alone, now_ms);
                }
                peers.dial_due(now_ms, &mut effects);
            }
            ControlMessage::Introduce { peer: other } => peers.introduce(&peer, &other, now_ms, &mut effects),
            ControlMessage::Meet { peer: other, addresses, leads } => {
                peers.on_introduction(&peer, &other, &addresses, leads, now_ms, &mut effects);
            }
            ControlMessage::Goodbye { .. } => {
                peers.on_pruned(&peer, now_ms);
                effects.push(SwarmEffect::Disconnect { peer }.into());
            }
            _ => {}
        }
        self.apply(index, effects);
    }

    fn apply(&mut self, index: usize, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Swarm(effect) = effect else { continue };
            match effect {
                SwarmEffect::Dial { peer, .. } => {
                    if let Some(other) = self.ids.get(&peer).copied() {
                        self.later(other, 1, OverlayEvent::Dial { from: index });
                    }
                }
                SwarmEffect::HolePunch { peer, .. } => self.meet(index, self.ids[&peer]),
                SwarmEffect::Control { peer, message } => {
                    let other = self.ids[&peer];
                    self.later(other, 1, OverlayEvent::Message { from: index, message });
                }
                SwarmEffect::Disconnect { peer } => {
                    let other = self.ids[&peer];
                    self.disconnect(index, other);
                }
                _ => {}
            }
        }
    }

    pub(super) fn disconnect(&mut self, one: usize, other: usize) {
        if self.nodes[one].links.remove(&other) {
            self.later(one, 0, OverlayEvent::Down { with: other });
            self.later(other, 1, OverlayEvent::Down { with: one });
        }
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.nodes[index].online = false;
        for other in self.nodes[index].links.clone() {
            self.disconnect(index, other);
        }
    }

    /// Sessions that both ends agree on, of nodes other than the seed.
    pub(super) fn graph(&self) -> Vec<BTreeSet<usize>> {
        let ready = |node: usize, other: usize| self.nodes[node].peers.is_ready(&id(other));
        (0..self.nodes.len())
            .map(|node| {
                let links = self.nodes[node].links.iter().copied();
                links.filter(|other| node > 0 && *other > 0 && ready(node, *other) && ready(*other, node)).collect()
            })
            .collect()
    }

    /// Sessions of each peer, fewest first; that with the seed counts.
    pub(super) fn degrees(&self) -> Vec<usize> {
        let mut degrees: Vec<usize> = self.nodes[1..].iter().map(|node| node.peers.ready().len()).collect();
        degrees.sort_unstable();
        degrees
    }
}
