//! The interface through which a test drives and observes the network.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt as _;
use updraft_engine::io::{CommandRefusal, Effect, EventKind, Input, NodeEvent, Now, OperatorCommand};
use updraft_engine::{Engine, EngineConfig, SigningReadiness};
use updraft_protocol::manifest::Manifest;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;

use super::stored::{EngineStart, StoredState};
use super::{LINK, PATHS, RecordedStep, START_UNIX, TICK_MS, VirtualNetwork, VirtualNode, address, config, digest_of};
use crate::disk;
use crate::repository::{TestKeys, TestRepository};
use crate::simulator::{self, Simulator};

impl VirtualNetwork {
    /// A network without nodes.
    pub fn new(random_seed: u64) -> Self {
        Self {
            nodes: Vec::new(),
            by_id: BTreeMap::new(),
            simulator: Simulator::new(PATHS, random_seed),
            next_channel: 0,
            channels: BTreeMap::new(),
            keys: TestKeys::default(),
            skipped_days: 0,
            records: false,
            runtime: None,
        }
    }

    /// Records every input of every node, for [`VirtualNetwork::replay`].
    #[must_use]
    pub fn recorded(self) -> Self {
        Self { records: true, ..self }
    }

    /// Replays all inputs of a node's engine into a new engine.
    ///
    /// # Panics
    /// If the new engine decides anything else, or ends in another state.
    pub fn replay(&self, index: usize) {
        let node = &self.nodes[index];
        assert!(!node.log.is_empty(), "nothing was recorded");
        let (mut engine, _) = node.start.engine();
        for (number, RecordedStep { now, input, effects }) in node.log.iter().enumerate() {
            let replayed = digest_of(&engine.handle(input.clone(), *now));
            assert_eq!(replayed, *effects, "step {number} of node {index}: {input:?}");
        }
        assert!(format!("{engine:?}") == format!("{:?}", node.engine), "node {index} ends in another state");
    }

    /// Gives an operator's command to a node.
    pub fn command(&mut self, index: usize, command: OperatorCommand) {
        self.input(index, Input::Operator(command));
    }

    /// Like [`VirtualNetwork::command`], but the node may refuse. The command is not recorded.
    ///
    /// # Errors
    /// The refusal of the node.
    pub fn try_command(&mut self, index: usize, command: OperatorCommand) -> Result<(), CommandRefusal> {
        let now = self.now();
        let effects = self.nodes[index].engine.handle(Input::Operator(command), now);
        if let [Effect::Refused(refusal)] = effects.as_slice() {
            return Err(refusal.clone());
        }
        self.apply_effects(index, effects);
        Ok(())
    }

    /// The time that engines receive with their inputs.
    pub fn now(&self) -> Now {
        let seconds = i64::try_from(self.simulator.now_us / 1_000_000).expect("not that long");
        let wall = UtcTime::from_unix(START_UNIX).plus_days(self.skipped_days).plus_seconds(seconds);
        Now { wall, mono_ms: self.simulator.now_us / 1_000 }
    }

    /// The wall clock now.
    pub fn wall(&self) -> UtcTime {
        self.now().wall
    }

    /// Virtual milliseconds since the start.
    pub fn elapsed_ms(&self) -> u64 {
        self.simulator.now_us / 1_000
    }

    /// Adds a node that joins by the address of node 0 (which is the seed). Returns its index.
    pub fn add(&mut self, repository: &TestRepository, subscribes: bool) -> usize {
        self.add_with(repository, repository.ticket(vec![address(0)]), subscribes)
    }

    /// Like [`VirtualNetwork::add`], but with another ticket.
    pub fn add_with(&mut self, repository: &TestRepository, ticket: Ticket, subscribes: bool) -> usize {
        let index = self.nodes.len();
        let is_seed = index == 0;
        let disk = if is_seed { repository.disk() } else { disk::StoredFiles::default() };
        self.add_node(
            repository,
            (!is_seed).then_some(ticket),
            StoredState { disk, ..StoredState::default() },
            subscribes,
        )
    }

    /// Adds the seed, which has a bucket. [`Input::Lease`] tells it of an outage.
    pub fn add_seed_with_bucket(&mut self, repository: &TestRepository) {
        let kept = StoredState { disk: repository.disk(), ..StoredState::default() };
        self.add_node_as(repository, kept, false, |config| (config.ticket, config.has_bucket) = (None, true));
    }

    pub(super) fn add_node(
        &mut self,
        repository: &TestRepository,
        ticket: Option<Ticket>,
        kept: StoredState,
        subscribes: bool,
    ) -> usize {
        self.add_node_as(repository, kept, subscribes, |config| config.ticket = ticket)
    }

    pub(super) fn add_node_as(
        &mut self,
        repository: &TestRepository,
        kept: StoredState,
        subscribes: bool,
        configure: impl FnOnce(&mut EngineConfig),
    ) -> usize {
        let index = self.nodes.len();
        let spec = disk::subscription(Some(&format!("/virtual/{index}")));
        let mut config = config(index, repository, self.simulator.rng.random());
        configure(&mut config);
        let start = EngineStart {
            config,
            stored: kept.clone(),
            subscriptions: if subscribes { vec![spec] } else { Vec::new() },
            at: self.now(),
        };
        let id = start.config.me.clone();
        let (engine, effects) = start.engine();
        self.nodes.push(VirtualNode {
            id: id.clone(),
            engine,
            start,
            files: if kept.disk.metadata.is_empty() { BTreeMap::new() } else { repository.files.clone() },
            stored: kept,
            admission: None,
            log: Vec::new(),
            address: address(index),
            artifacts: BTreeMap::new(),
            online: true,
            is_off: false,
            is_partitioned: false,
            events: Vec::new(),
        });
        self.by_id.insert(id, index);
        self.simulator.attach(LINK);
        let jitter_us = self.simulator.rng.random_range(0..TICK_MS * 1_000);
        if self.runtime.is_none() {
            self.simulator.schedule(jitter_us, index, Input::Tick);
        }
        self.apply_effects(index, effects);
        index
    }

    /// The seed's machine is replaced by one on which an old backup was restored; it still knows the
    /// other nodes, and has no artifacts.
    pub fn restore_seed(&mut self, backup: &TestRepository) {
        let known = self.nodes.iter().skip(1).map(|node| (node.id.clone(), vec![node.address.clone()]));
        let machines = self.nodes[0].stored.machines.clone();
        let kept = StoredState { disk: backup.disk(), peers: known.collect(), machines, ..StoredState::default() };
        self.nodes[0].artifacts.clear();
        self.nodes[0].files.clone_from(&backup.files);
        let config = config(0, backup, self.simulator.rng.random());
        self.replace(0, EngineStart { config, stored: kept, subscriptions: Vec::new(), at: self.now() }, true);
    }

    /// Confirms, as the operator, that nothing newer than the seed's metadata was ever signed.
    pub fn trust_metadata(&mut self) {
        self.command(0, OperatorCommand::TrustMetadata);
    }

    /// Whether the seed may sign now.
    pub fn may_sign(&self) -> bool {
        self.nodes[0].engine.signing(self.now()) == SigningReadiness::Ready
    }

    /// The seed publishes `bytes` as `version`.
    pub fn publish(&mut self, repository: &mut TestRepository, version: &str, bytes: &[u8]) {
        let manifest = repository.publish(version, bytes, self.wall());
        self.serve(repository, manifest);
    }

    /// Has the seed serve an artifact that the newest metadata of the repository lists.
    pub fn serve(&mut self, repository: &TestRepository, manifest: Arc<Manifest>) {
        self.nodes[0].files.clone_from(&repository.files);
        self.pack(manifest);
        self.load_metadata(0, repository);
    }

    /// Gives a node the newest metadata of a repository, as if it had signed it.
    pub fn load_metadata(&mut self, index: usize, repository: &TestRepository) {
        self.keys = repository.keys.clone();
        self.nodes[index].files.extend(repository.files.clone());
        let head = repository.signed.head.clone();
        let files = repository.signed.files.clone();
        self.input(index, Input::Published { head, files });
    }

    /// Cuts a node off: its sessions end, nothing reaches it.
    pub fn disconnect(&mut self, index: usize) {
        self.nodes[index].online = false;
        for other in self.simulator.endpoints[index].sessions.clone() {
            self.end_session(other, index);
            self.end_session(index, other);
        }
    }

    /// Undoes [`VirtualNetwork::disconnect`].
    pub fn reconnect(&mut self, index: usize) {
        self.nodes[index].online = true;
    }

    /// Whether a node has installed `version`.
    pub fn has_installed(&self, index: usize, version: &str) -> bool {
        self.nodes[index]
            .engine
            .subscriptions()
            .iter()
            .any(|subscription| subscription.installed.as_ref().is_some_and(|i| i.version.to_string() == version))
    }

    /// The version of a node's last complete head.
    pub fn head_version(&self, index: usize) -> u64 {
        self.nodes[index].engine.catalog().map_or(0, |view| view.timestamp_version())
    }

    /// A node's engine.
    pub fn engine(&self, index: usize) -> &Engine {
        &self.nodes[index].engine
    }

    /// The events that a node emitted, each with its time in virtual milliseconds.
    pub fn events(&self, index: usize) -> &[(u64, NodeEvent)] {
        &self.nodes[index].events
    }

    /// Whether a node emitted an event of this kind.
    pub fn emitted(&self, index: usize, kind: EventKind) -> bool {
        self.nodes[index].events.iter().any(|(_, event)| event.kind == kind)
    }

    /// Runs until `done` holds, at most `limit_ms` longer. Returns whether it did.
    pub fn run_until(&mut self, limit_ms: u64, done: impl FnMut(&Self) -> bool) -> bool {
        simulator::run_until(self, limit_ms * 1_000, done)
    }
}
