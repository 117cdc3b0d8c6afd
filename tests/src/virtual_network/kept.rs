//! What a node has on its disk, and finds when it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt as _;
use semver::Version;
use updraft::engine::install::{Recovered, SubscriptionSpec};
use updraft::engine::io::{Effect, Input, Membership, NodeRecord, Now, Remembered, Save, StoreEffect, Trial, Turn};
use updraft::engine::{Engine, EngineConfig};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::peer::PeerId;

use super::VirtualNetwork;
use crate::disk::Disk;

#[derive(Debug, Clone, Default)]
pub(super) struct Kept {
    pub(super) disk: Disk,
    pub(super) membership: Membership,
    /// Where it met others.
    pub(super) peers: BTreeMap<PeerId, Vec<String>>,
    /// On a seed: the machines of the fleet.
    pub(super) machines: BTreeMap<PeerId, NodeRecord>,
    /// On a seed: the machines whose turn it is.
    pub(super) turns: BTreeMap<PeerId, Turn>,
    /// What its store holds.
    pub(super) artifacts: Vec<(Arc<Manifest>, Option<Bitmap>)>,
    /// By directory.
    pub(super) installs: BTreeMap<String, Recovered>,
    /// How it watches releases, by its configuration.
    pub(super) trial: Trial,
    /// Versions that are not healthy there.
    pub(super) ill: BTreeSet<Version>,
    /// A process uses the releases, so that no product can be removed.
    pub(super) is_in_use: bool,
}

impl Kept {
    pub(super) fn keep(&mut self, effect: &StoreEffect) {
        match effect {
            StoreEffect::Save(saves) => {
                for save in saves {
                    match save {
                        Save::Metadata { name, bytes } => drop(self.disk.metadata.insert(name.clone(), bytes.clone())),
                        Save::Target { sha256, bytes } => drop(self.disk.targets.insert(*sha256, bytes.clone())),
                        Save::Memory(_) | Save::Original => {}
                    }
                }
            }
            StoreEffect::KeepMembership(membership) => self.membership = membership.clone(),
            StoreEffect::RememberPeer { peer, addresses, .. } => {
                self.peers.insert(peer.clone(), addresses.clone());
            }
            StoreEffect::Nodes { kept, forgotten } => {
                self.machines.extend(kept.iter().cloned());
                self.machines.retain(|peer, _| !forgotten.contains(peer));
            }
            StoreEffect::KeepTurn { peer, turn: Some(turn), .. } => drop(self.turns.insert(peer.clone(), turn.clone())),
            StoreEffect::KeepTurn { peer, turn: None, .. } => drop(self.turns.remove(peer)),
            _ => {}
        }
    }
}

/// How an engine starts.
#[derive(Debug, Clone)]
pub(super) struct Start {
    pub(super) config: EngineConfig,
    pub(super) kept: Kept,
    pub(super) subscriptions: Vec<SubscriptionSpec>,
    pub(super) at: Now,
}

impl Start {
    pub(super) fn engine(&self) -> (Engine, Vec<Effect>) {
        self.kept.disk.start(self.config.clone(), self.at, |found| {
            found.subscriptions = self.subscriptions.iter().map(|spec| (spec.clone(), self.kept.found(spec))).collect();
            found.artifacts.clone_from(&self.kept.artifacts);
            found.peers = self.kept.peers.clone().into_iter().collect();
            found.membership = self.kept.membership.clone();
        })
    }
}

impl VirtualNetwork {
    /// A node starts again with what it has on its disk.
    pub fn restart(&mut self, index: usize) {
        self.input(index, Input::Stopping);
        self.kill(index);
    }

    /// The same without a warning.
    pub fn kill(&mut self, index: usize) {
        let random_seed = self.simulator.rng.random();
        let node = &self.nodes[index];
        let config = EngineConfig { random_seed, ..node.start.config.clone() };
        let artifacts = node.artifacts.values().map(|store| (store.manifest.clone(), Some(store.have.clone())));
        let kept = Kept { artifacts: artifacts.collect(), ..node.kept.clone() };
        let subscriptions = node.start.subscriptions.clone();
        self.replace(index, Start { config, kept, subscriptions, at: self.now() }, false);
    }

    /// Another engine takes the place of a node's.
    pub(super) fn replace(&mut self, index: usize, start: Start, is_copy: bool) {
        self.disconnect(index);
        let (engine, effects) = start.engine();
        let nodes = start.kept.machines.clone().into_iter().collect();
        let turns = start.kept.turns.clone();
        let node = &mut self.nodes[index];
        node.kept.clone_from(&start.kept);
        (node.engine, node.start, node.log) = (engine, start, Vec::new());
        node.online = true;
        self.carry_out(index, effects);
        self.input(index, Input::Remembered(Box::new(Remembered { nodes, turns, is_copy, ..Remembered::default() })));
    }
}
