//! The topology of a swarm: its online nodes, their addresses, and their sessions.

use core::net::{IpAddr, Ipv4Addr};

use rand::RngExt as _;
use updraft_protocol::peer::PeerId;

use super::invariants::NodeMonitor;
use super::{ModelEvent, SwarmModel, id};

impl SwarmModel {
    /// Crashes a node. Its unsent data is lost.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].online = false;
        for other in self.simulator.endpoints[node].sessions.clone() {
            self.simulator.disconnect(node, other);
            self.disconnect(other, node);
        }
        let now_ms = self.now_ms();
        let others: Vec<PeerId> = (0..self.nodes.len()).filter(|other| *other != node).map(id).collect();
        for other in others {
            let _ = self.nodes[node].fetch.disconnected(&other, now_ms);
        }
        self.nodes[node].pieces.lose();
    }

    /// A node that died starts again with the pieces that it has.
    pub fn revive(&mut self, node: usize) {
        let is_seed = self.nodes[node].is_seed;
        let have = self.nodes[node].have.clone();
        self.nodes[node].fetch = self.scheduler(node, self.nodes[node].host, is_seed, &have);
        self.nodes[node].monitor = NodeMonitor::new(&self.nodes[node].have, &self.manifest);
        self.simulator.schedule(0, node, ModelEvent::Join);
    }

    /// Partitions the network between the nodes below `border` and the others.
    pub fn partition(&mut self, border: usize) {
        self.partition = Some(border);
        for one in 0..border {
            for other in self.simulator.endpoints[one].sessions.clone().into_iter().filter(|other| *other >= border) {
                self.disconnect(one, other);
                self.disconnect(other, one);
            }
        }
    }

    /// Heals the partition.
    pub fn heal(&mut self) {
        self.partition = None;
        for node in 0..self.nodes.len() {
            if self.nodes[node].online {
                self.find_neighbours(node);
            }
        }
    }

    /// The address of a node: in 10.0.0.0/16 or in 10.1.0.0/16, 250 to a subnet.
    pub(super) fn address(&self, node: usize) -> IpAddr {
        let byte = |number: usize| u8::try_from(number).expect("at most 62,500 nodes");
        Ipv4Addr::new(10, self.nodes[node].host.site, byte(node / 250), byte(1 + node % 250)).into()
    }

    fn connected(&self, one: usize, other: usize) -> bool {
        let together = self.partition.is_none_or(|border| (one < border) == (other < border));
        let banned = self.nodes[one].bans.contains(&other) || self.nodes[other].bans.contains(&one);
        self.nodes[other].online && self.nodes[one].online && together && !banned
    }

    /// Dials the seed if that has a free slot, and some online peers.
    pub(super) fn find_neighbours(&mut self, node: usize) {
        if node != 0 && self.simulator.endpoints[0].sessions.len() < self.world.seed_sessions {
            self.connect(node, 0);
        }
        let nodes = self.nodes.len();
        if node == 0 {
            for other in 1..nodes {
                if self.simulator.endpoints[0].sessions.len() < self.world.seed_sessions {
                    self.connect(0, other);
                }
            }
            return;
        }
        for _ in 0..4 * self.world.neighbours {
            if self.simulator.endpoints[node].sessions.len() >= self.world.neighbours || nodes < 3 {
                break;
            }
            let other = self.simulator.rng.random_range(1..nodes);
            if other != node && self.simulator.endpoints[other].sessions.len() < 2 * self.world.neighbours {
                self.connect(node, other);
            }
        }
    }

    pub(super) fn connect(&mut self, one: usize, other: usize) -> bool {
        if !self.connected(one, other) || self.simulator.has_session(one, other) {
            return false;
        }
        self.simulator.connect(one, other);
        let latency_us = self.world.latency_us;
        self.simulator.schedule(2 * latency_us, one, ModelEvent::Connected { with: other });
        self.simulator.schedule(2 * latency_us, other, ModelEvent::Connected { with: one });
        true
    }

    pub(super) fn disconnect(&mut self, node: usize, from: usize) {
        self.simulator.disconnect(node, from);
        let peer = self.nodes[from].id.clone();
        let now_ms = self.now_ms();
        let outcome = self.nodes[node].fetch.disconnected(&peer, now_ms);
        self.apply(node, outcome);
    }
}
