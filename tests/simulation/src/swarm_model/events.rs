//! Handles the events at a node, and applies the effects of its scheduler.

use std::collections::BTreeSet;

use rand::RngExt as _;
use updraft_engine::io::addresses::is_near;
use updraft_engine::io::{BlockOutcome, SwarmEffect};
use updraft_engine::transfer::fetch::{FetchEvent, FetchOutcome};
use updraft_protocol::transfer::{BlockRange, ControlMessage};

use super::{HostBehaviour, ModelEvent, SwarmModel, index};
use crate::piece_store::StoredBlock;
use crate::simulator::{SimArrival, SimulatedNodes, Simulator, receiver};

/// Microseconds between two ticks of a node that has something to do.
const TICK_US: u64 = 20_000;
/// Microseconds between two ticks of an idle node.
const IDLE_TICK_US: u64 = 100_000;
/// All nodes learn of a release within this time.
const GOSSIP_US: u64 = 50_000;
/// Microseconds from a block's last byte to the store's report.
const STORE_US: u64 = 2_000;

impl SimulatedNodes for SwarmModel {
    type Event = ModelEvent;

    fn simulator(&mut self) -> &mut Simulator<ModelEvent> {
        &mut self.simulator
    }

    fn arrive(&mut self, node: usize, arrival: SimArrival<ModelEvent>) {
        if !self.nodes[node].online && !matches!(arrival, SimArrival::Own(ModelEvent::Join)) {
            return;
        }
        match arrival {
            SimArrival::Control { from, message } => self.receive(node, from, message),
            SimArrival::Block { from, block, .. } => self.block_arrives(node, from, block),
            SimArrival::Sent { to, artifact, block } => {
                self.check_budget(node, block);
                let peer = self.nodes[to].id.clone();
                let now_ms = self.now_ms();
                let outcome = self.nodes[node].fetch.block_sent(&peer, artifact, block, now_ms);
                self.apply(node, outcome);
            }
            SimArrival::Own(event) => self.handle(node, event),
        }
        self.check(node);
    }
}

impl SwarmModel {
    fn handle(&mut self, node: usize, event: ModelEvent) {
        let now_ms = self.now_ms();
        match event {
            ModelEvent::Join => {
                self.nodes[node].online = true;
                let jitter_us = self.simulator.rng.random_range(0..TICK_US);
                self.simulator.schedule(jitter_us, node, ModelEvent::Tick);
                let wait_us = self.world.release_us.saturating_sub(self.simulator.now_us);
                if wait_us == 0 {
                    self.want(node);
                } else {
                    let gossip_us = self.simulator.rng.random_range(0..GOSSIP_US);
                    self.simulator.schedule(wait_us + gossip_us, node, ModelEvent::Want);
                }
                self.find_neighbours(node);
            }
            ModelEvent::Want => self.want(node),
            ModelEvent::Tick => {
                let pause_us = if self.nodes[node].fetch.is_busy() { TICK_US } else { IDLE_TICK_US };
                self.simulator.schedule(pause_us, node, ModelEvent::Tick);
                let outcome = self.nodes[node].fetch.tick(now_ms);
                self.apply(node, outcome);
                if self.simulator.endpoints[node].sessions.len() < self.world.neighbours
                    && self.simulator.rng.random_range(0..10) == 0
                {
                    self.find_neighbours(node);
                }
            }
            ModelEvent::Connected { with } => {
                if self.simulator.has_session(node, with) {
                    let peer = self.nodes[with].id.clone();
                    let is_seed = self.nodes[with].is_seed;
                    let outcome = self.nodes[node].fetch.connected(&peer, is_seed);
                    let here = self.address(node);
                    let there = self.address(with);
                    let is_near = is_near(&format!("/ip4/{there}/tcp/4880"), &BTreeSet::from([here]));
                    self.nodes[node].fetch.set_near(&peer, is_near);
                    self.apply(node, outcome);
                }
            }
            ModelEvent::Stored { from, block, outcome } => {
                let watch = &mut self.nodes[node].monitor;
                watch.starved_since_us = None;
                watch.stored(block);
                if let BlockOutcome::PieceRejected(piece) = &outcome {
                    watch.rejected(&self.manifest, *piece);
                }
                let peer = self.nodes[from].id.clone();
                let artifact = self.artifact;
                let outcome = self.nodes[node].fetch.block_arrived(&peer, artifact, block, outcome, now_ms);
                self.apply(node, outcome);
            }
            ModelEvent::Misbehaved { culprit } => {
                self.nodes[node].bans.insert(culprit);
                if self.simulator.has_session(node, culprit) {
                    self.disconnect(node, culprit);
                    self.disconnect(culprit, node);
                }
            }
        }
    }

    fn receive(&mut self, node: usize, from: usize, message: ControlMessage) {
        self.message_bytes += message.to_frame().len() as u64;
        let manners = self.nodes[node].host.behaviour;
        if let ControlMessage::Request { handle, block } = message
            && manners == HostBehaviour::Refuses
        {
            self.simulator.send(node, from, ControlMessage::Busy { handle, block, retry_after_ms: 60_000 });
        } else if self.simulator.has_session(node, from) && manners != HostBehaviour::Silent {
            let peer = self.nodes[from].id.clone();
            let now_ms = self.now_ms();
            let outcome = self.nodes[node].fetch.on_control(&peer, message, now_ms);
            self.apply(node, outcome);
        }
    }

    fn want(&mut self, node: usize) {
        let artifact = self.artifact;
        let now_ms = self.now_ms();
        let outcome = self.nodes[node].fetch.want(artifact, now_ms);
        self.apply(node, outcome);
    }

    pub(super) fn apply(&mut self, node: usize, outcome: FetchOutcome) {
        for effect in outcome.effects {
            let to = index(receiver(&effect).expect("a scheduler decides only what sessions do"));
            if let SwarmEffect::Request { block, .. } = effect {
                if self.nodes[to].done_us == Some(0) {
                    self.nodes[node].first_request_us.get_or_insert(self.simulator.now_us);
                }
                self.check_request(node, block);
            }
            self.simulator.apply(node, to, effect);
        }
        for news in outcome.events {
            match news {
                FetchEvent::Complete(_) => {
                    self.nodes[node].done_us.get_or_insert(self.simulator.now_us);
                    self.done += usize::from(!std::mem::replace(&mut self.nodes[node].counted, true));
                }
                FetchEvent::Misbehaved { peer, what } => panic!("an honest node is blamed: {peer} {what}"),
                FetchEvent::Stopped { reason, .. } => panic!("the store never refuses: {reason}"),
            }
        }
    }

    fn block_arrives(&mut self, node: usize, from: usize, block: BlockRange) {
        let Some(piece) = self.manifest.piece_at(block.offset) else { return };
        let host = self.nodes[from].host;
        let here = &mut self.nodes[node];
        let is_wrong = match host.behaviour {
            HostBehaviour::Corrupt => true,
            HostBehaviour::Pollutes => here.pieces.has_other_senders(piece.get(), &from),
            HostBehaviour::Honest | HostBehaviour::Silent | HostBehaviour::Refuses => false,
        };
        let StoredBlock { outcome, culprits: liars, polluters: spoilers } =
            here.pieces.write(&self.manifest, &mut here.have, block, &from, !is_wrong);
        for spoiler in spoilers {
            *here.corrupted.entry(spoiler).or_default() += 1;
        }
        match outcome {
            BlockOutcome::Duplicate | BlockOutcome::AlreadyVerified(_) => {
                self.waste.duplicate += u64::from(block.length);
            }
            BlockOutcome::PieceRejected(_) => self.waste.rejected += u64::from(self.manifest.length_of(piece)),
            _ => {}
        }
        self.simulator.schedule(STORE_US, node, ModelEvent::Stored { from, block, outcome });
        for culprit in liars {
            self.simulator.schedule(STORE_US, node, ModelEvent::Misbehaved { culprit });
        }
    }
}
