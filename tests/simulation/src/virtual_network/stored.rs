//! The state that a node keeps on disk, and restores when it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt as _;
use semver::Version;
use updraft_engine::install::{Recovered, SubscriptionSpec};
use updraft_engine::io::{
    ActivationSettings, Effect, Input, MembershipRecord, NodeRecord, Now, SaveItem, SavedState, StoreEffect,
    TicketRecord, TurnRecord,
};
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::MachineOverrides;
use updraft_protocol::peer::PeerId;

use super::VirtualNetwork;
use crate::disk::StoredFiles;

#[derive(Debug, Clone, Default)]
pub(super) struct StoredState {
    pub(super) disk: StoredFiles,
    pub(super) membership: MembershipRecord,
    /// The addresses of known peers.
    pub(super) peers: BTreeMap<PeerId, Vec<String>>,
    /// On a seed: the machines of the fleet.
    pub(super) machines: BTreeMap<PeerId, NodeRecord>,
    /// On a seed: its register.
    pub(super) tickets: BTreeMap<u64, TicketRecord>,
    pub(super) overrides: BTreeMap<PeerId, MachineOverrides>,
    /// On a seed: the machines whose turn it is.
    pub(super) turns: BTreeMap<PeerId, TurnRecord>,
    /// The artifacts in the store.
    pub(super) artifacts: Vec<(Arc<Manifest>, Option<Bitmap>)>,
    /// Install state by directory.
    pub(super) installs: BTreeMap<String, Recovered>,
    /// The configured activation and health check.
    pub(super) activation: ActivationSettings,
    /// The install directories whose programs run.
    pub(super) programs: BTreeSet<String>,
    /// Versions that fail their health check on this node.
    pub(super) unhealthy: BTreeSet<Version>,
    /// The running release fails its health check, until the next switch.
    pub(super) is_broken: bool,
    /// The disk has no room for another release.
    pub(super) is_full: bool,
    /// A process uses the releases, so that no product can be removed.
    pub(super) is_in_use: bool,
}

impl StoredState {
    pub(super) fn apply(&mut self, effect: &StoreEffect) {
        match effect {
            StoreEffect::Save(saves) => {
                for save in saves {
                    match save {
                        SaveItem::Metadata { name, bytes } => {
                            drop(self.disk.metadata.insert(name.clone(), bytes.clone()));
                        }
                        SaveItem::Target { sha256, bytes } => drop(self.disk.targets.insert(*sha256, bytes.clone())),
                        SaveItem::Memory(_) | SaveItem::Original => {}
                    }
                }
            }
            StoreEffect::SaveMembership(membership) => self.membership = membership.clone(),
            StoreEffect::SavePeer { peer, addresses, .. } => {
                self.peers.insert(peer.clone(), addresses.clone());
            }
            StoreEffect::SaveNodes { kept: stored, forgotten } => {
                self.machines.extend(stored.iter().cloned());
                self.machines.retain(|peer, _| !forgotten.contains(peer));
                self.overrides.retain(|peer, _| !forgotten.contains(peer));
            }
            StoreEffect::SaveTickets(records) => {
                self.tickets.extend(records.iter().map(|record| (record.key(), record.clone())));
            }
            StoreEffect::SaveOverrides(all) => self.overrides.extend(all.iter().cloned()),
            StoreEffect::SaveTurn { peer, turn: Some(turn), .. } => drop(self.turns.insert(peer.clone(), turn.clone())),
            StoreEffect::SaveTurn { peer, turn: None, .. } => drop(self.turns.remove(peer)),
            _ => {}
        }
    }
}

/// Everything from which an engine starts.
#[derive(Debug, Clone)]
pub(super) struct EngineStart {
    pub(super) config: EngineConfig,
    pub(super) stored: StoredState,
    pub(super) subscriptions: Vec<SubscriptionSpec>,
    pub(super) at: Now,
}

impl EngineStart {
    pub(super) fn engine(&self) -> (Engine, Vec<Effect>) {
        self.stored.disk.start(self.config.clone(), self.at, |found| {
            found.subscriptions =
                self.subscriptions.iter().map(|spec| (spec.clone(), self.stored.recover(spec))).collect();
            found.artifacts.clone_from(&self.stored.artifacts);
            found.peers = self.stored.peers.clone().into_iter().collect();
            found.membership = self.stored.membership.clone();
        })
    }
}

impl VirtualNetwork {
    /// Stops a node cleanly, and restarts it from its disk.
    pub fn restart(&mut self, index: usize) {
        self.input(index, Input::Stopping);
        self.kill(index);
    }

    /// Restarts a node from its disk without a clean stop.
    pub fn kill(&mut self, index: usize) {
        let random_seed = self.simulator.rng.random();
        let node = &self.nodes[index];
        let config = EngineConfig { random_seed, ..node.start.config.clone() };
        let artifacts = node.artifacts.values().map(|store| (store.manifest.clone(), Some(store.have.clone())));
        let stored = StoredState { artifacts: artifacts.collect(), ..node.stored.clone() };
        let subscriptions = node.engine.subscriptions().iter().map(|subscription| subscription.spec.clone()).collect();
        self.replace(index, EngineStart { config, stored, subscriptions, at: self.now() }, false);
    }

    /// Replaces the engine of a node.
    pub(super) fn replace(&mut self, index: usize, start: EngineStart, is_copy: bool) {
        self.disconnect(index);
        let (engine, effects) = start.engine();
        let nodes = start.stored.machines.clone().into_iter().collect();
        let turns = start.stored.turns.clone();
        let tickets = start.stored.tickets.values().cloned().collect();
        let overrides = start.stored.overrides.clone().into_iter().collect();
        let node = &mut self.nodes[index];
        node.stored.clone_from(&start.stored);
        node.engine = engine;
        node.start = start;
        node.log = Vec::new();
        node.online = true;
        node.is_off = false;
        self.apply_effects(index, effects);
        self.input(
            index,
            Input::Restore(Box::new(SavedState { nodes, tickets, overrides, turns, is_copy, ..SavedState::default() })),
        );
    }
}
