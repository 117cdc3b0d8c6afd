//! Many engines in the simulator.
//!
//! Every node runs the real engine. The store and the installer around it are models: a store only records which blocks
//! arrived. All links are alike. Admission is real.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_engine::io::{Effect, Input, NodeEvent, Now, SaveItem, StoreEffect, SwarmEffect, SwarmInput};
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::AdmissionPolicy;
use updraft_protocol::meta::{MetaFile, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

pub use self::disk_faults::InstallBackup;
pub use self::installs::with_probation;
pub use self::recovery::SeedBackup;
use self::runtime::RuntimeModel;
pub use self::runtime::{Observation, ObservedEvent};
use self::stored::{EngineStart, StoredState};
use crate::disk;
use crate::piece_store::{self, PieceStore};
use crate::repository::{TestKeys, TestRepository};
use crate::simulator::{AccessLink, NetworkProfile, SimArrival, SimulatedNodes, Simulator, receiver};

mod admission;
mod assigned;
mod channels;
mod control;
mod disk_faults;
mod installs;
mod members;
mod recovery;
mod runtime;
mod stored;

/// The wall clock at virtual time zero.
const START_UNIX: i64 = 1_800_000_000;
/// Interval between two ticks of a node.
const TICK_MS: u64 = 100;
const PATHS: NetworkProfile = NetworkProfile { latency_us: 5_000, loss_ppm: 0, between_sites: None };
const LINK: AccessLink = AccessLink { upload: 12_500_000, download: None, site: 0 };

/// A store that tracks which bytes are present, but not their contents.
#[derive(Debug)]
struct StoreModel {
    manifest: Arc<Manifest>,
    have: Bitmap,
    pieces: PieceStore<PeerId>,
}

/// One recorded step of an engine, for replay.
#[derive(Debug)]
struct RecordedStep {
    now: Now,
    input: Input,
    effects: Digest,
}

fn digest_of(effects: &[Effect]) -> Digest {
    Digest::of(format!("{effects:?}").as_bytes())
}

/// One engine, and the models of its shells.
#[derive(Debug)]
struct VirtualNode {
    id: PeerId,
    engine: Engine,
    start: EngineStart,
    stored: StoredState,
    /// The node's admission policy.
    admission: Option<Arc<AdmissionPolicy>>,
    /// Every input since the start, if the network records.
    log: Vec<RecordedStep>,
    address: String,
    files: BTreeMap<MetaFile, Vec<u8>>,
    artifacts: BTreeMap<Digest, StoreModel>,
    online: bool,
    /// The machine has no power, so its engine gets no input.
    is_off: bool,
    /// The node is on the far side of a network partition.
    is_partitioned: bool,
    events: Vec<(u64, NodeEvent)>,
}

/// Engines, and the network between them.
#[derive(Debug)]
pub struct VirtualNetwork {
    nodes: Vec<VirtualNode>,
    by_id: BTreeMap<PeerId, usize>,
    simulator: Simulator<Input>,
    next_channel: u64,
    channels: BTreeMap<u64, (usize, u64, usize)>,
    /// The keys of the repository.
    keys: TestKeys,
    /// Days by which the wall clock was advanced beyond virtual time.
    skipped_days: i64,
    records: bool,
    /// Set by [`VirtualNetwork::with_runtime`].
    runtime: Option<RuntimeModel>,
}

/// The identity of the node with this index, even before it is added.
pub fn peer_id(index: usize) -> PeerId {
    let digest = Digest::of(format!("node {index}").as_bytes());
    PeerId::from_bytes(digest.as_bytes()).expect("32 bytes")
}

fn config(index: usize, repository: &TestRepository, random_seed: u64) -> EngineConfig {
    EngineConfig { random_seed, adopt_wait_ms: 10_000, ..disk::config(peer_id(index), repository, index == 0) }
}

fn address(index: usize) -> String {
    // Each is in a network of its own.
    format!("/ip4/11.{}.{}.1/tcp/4880/p2p/{}", index >> 8, index & 255, peer_id(index))
}

impl SimulatedNodes for VirtualNetwork {
    type Event = Input;

    fn simulator(&mut self) -> &mut Simulator<Input> {
        &mut self.simulator
    }

    fn arrive(&mut self, index: usize, arrival: SimArrival<Input>) {
        match arrival {
            SimArrival::Control { from, message } if self.simulator.has_session(index, from) => {
                let peer = self.nodes[from].id.clone();
                self.input(index, Input::Swarm(SwarmInput::Control { peer, message }));
            }
            SimArrival::Block { from, artifact, block } => self.block_arrives(index, from, artifact, block),
            SimArrival::Sent { to, artifact, block } => {
                let peer = self.nodes[to].id.clone();
                self.input(index, Input::Swarm(SwarmInput::BlockSent { peer, artifact, block }));
            }
            SimArrival::Own(Input::Tick) if self.runtime.is_some() => self.tick_if_due(index),
            SimArrival::Own(Input::Tick) => {
                self.simulator.schedule(TICK_MS * 1_000, index, Input::Tick);
                self.input(index, Input::Tick);
            }
            SimArrival::Own(Input::Swarm(SwarmInput::Disconnected { peer, .. })) => {
                self.end_session(index, self.by_id[&peer]);
            }
            // The session of this message has ended.
            SimArrival::Control { .. } => {}
            SimArrival::Own(Input::Swarm(SwarmInput::Connected { peer, .. }))
                if self.session(index, &peer).is_none() => {}
            SimArrival::Own(input) => self.input(index, input),
        }
    }
}

impl VirtualNetwork {
    fn later(&mut self, index: usize, input: SwarmInput) {
        self.simulator.schedule(PATHS.latency_us, index, Input::Swarm(input));
    }

    fn soon(&mut self, index: usize, input: Input) {
        self.simulator.schedule(0, index, input);
    }

    /// Passes an input to a node, and applies its effects.
    pub fn input(&mut self, index: usize, input: Input) {
        if self.nodes[index].is_off {
            return;
        }
        let now = self.now();
        let recorded = self.records.then(|| input.clone());
        let node = &mut self.nodes[index];
        let effects = node.engine.handle(input, now);
        node.log.extend(recorded.map(|input| RecordedStep { now, input, effects: digest_of(&effects) }));
        self.apply_effects(index, effects);
    }

    /// The index of a peer with which a node has a session.
    fn session(&self, index: usize, peer: &PeerId) -> Option<usize> {
        self.by_id.get(peer).copied().filter(|other| self.simulator.has_session(index, *other))
    }

    /// Whether there is a route between two nodes.
    fn reaches(&self, one: usize, other: usize) -> bool {
        let one = &self.nodes[one];
        let other = &self.nodes[other];
        one.online && other.online && one.is_partitioned == other.is_partitioned
    }

    fn block_arrives(&mut self, index: usize, from: usize, artifact: Digest, block: BlockRange) {
        let from = self.nodes[from].id.clone();
        let node = &mut self.nodes[index];
        let Some(store) = node.artifacts.get_mut(&artifact) else { return };
        let piece_store::StoredBlock { outcome, .. } =
            store.pieces.write(&store.manifest, &mut store.have, block, &from, true);
        self.input(index, Input::Swarm(SwarmInput::BlockArrived { peer: from, artifact, block, outcome }));
    }

    fn end_session(&mut self, index: usize, with: usize) {
        if self.simulator.disconnect(index, with) {
            self.input(index, disconnected(self.nodes[with].id.clone()));
        }
    }

    fn apply_effects(&mut self, index: usize, effects: Vec<Effect>) {
        for effect in effects {
            self.observe(index, &effect);
            match effect {
                Effect::Swarm(effect) => self.swarm(index, effect),
                Effect::Store(effect) => self.store(index, effect),
                Effect::RespondFromStore { channel, file } => {
                    let response =
                        self.nodes[index].files.get(&file).cloned().map_or(MetaResponse::NotFound, MetaResponse::File);
                    self.swarm(index, SwarmEffect::RespondMeta { channel, response });
                }
                Effect::Install { directory, effect } => self.install(index, directory, effect),
                Effect::Event(event) | Effect::DuplicateSeed { alarm: event, .. } => {
                    let at_ms = self.elapsed_ms();
                    self.nodes[index].events.push((at_ms, event));
                }
                Effect::Grant { peer, grant } => self.grant(index, &peer, &grant),
                Effect::SignRevocations(notices) => self.sign_revocations(index, &notices),
                Effect::SignBrake(brake) => self.sign_brake(index, &brake),
                Effect::Subscribe { product, channel } => self.subscribe(index, &product, channel),
                Effect::Journal(line) => self.nodes[index].stored.journal(&line),
                Effect::Hold(change) => self.nodes[index].stored.hold(&change),
                Effect::Push(_) | Effect::Progress { .. } | Effect::Resign | Effect::RenewIdentity => {}
                Effect::Refused(refusal) => panic!("node {index} refuses: {refusal}"),
            }
        }
        self.schedule_tick(index);
    }

    fn store(&mut self, index: usize, effect: StoreEffect) {
        self.nodes[index].stored.apply(&effect);
        match effect {
            StoreEffect::Open { manifest } => self.open(index, &manifest),
            StoreEffect::Patch { step, .. } => self.rebuild(index, &step.to),
            StoreEffect::Save(saves) => self.save(index, saves),
            StoreEffect::SaveTurn { number, .. } => self.soon(index, Input::TurnSaved(number)),
            StoreEffect::Remove { artifacts } => {
                self.nodes[index].artifacts.retain(|artifact, _| !artifacts.contains(artifact));
            }
            _ => {}
        }
    }

    fn save(&mut self, index: usize, saves: Vec<SaveItem>) {
        for save in saves {
            let SaveItem::Metadata { name, bytes } = save else { continue };
            let Some((version, stem)) = name.trim_end_matches(".json").split_once('.') else { continue };
            let Ok(version) = version.parse() else { continue };
            let file = match stem {
                "root" => MetaFile::Root { version },
                name => MetaFile::Role { name: name.to_owned(), version },
            };
            self.nodes[index].files.insert(file, bytes);
        }
    }

    fn open(&mut self, index: usize, manifest: &Arc<Manifest>) {
        let encoded = manifest.encode();
        let node = &mut self.nodes[index];
        node.files.insert(MetaFile::Manifest { sha256: Digest::of(&encoded) }, encoded);
        let store = node.artifacts.entry(*manifest.artifact()).or_insert_with(|| StoreModel {
            manifest: manifest.clone(),
            have: Bitmap::empty(manifest.piece_count()),
            pieces: PieceStore::default(),
        });
        let have = store.have.clone();
        self.soon(index, Input::ArtifactOpened { manifest: manifest.clone(), result: Ok(have) });
    }

    fn swarm(&mut self, index: usize, effect: SwarmEffect) {
        match effect {
            SwarmEffect::SetAdmission(policy) => self.nodes[index].admission = Some(policy),
            SwarmEffect::Dial { peer, addresses } => self.dial(index, peer, addresses),
            SwarmEffect::Disconnect { peer } | SwarmEffect::Ban { peer } => {
                let Some(other) = self.session(index, &peer) else { return };
                if self.simulator.has_session(other, index) {
                    // The peer still receives everything that was sent before.
                    let peer = self.nodes[index].id.clone();
                    let reason = "the other left".to_owned();
                    self.later(other, SwarmInput::Disconnected { peer, reason });
                }
                self.end_session(index, other);
            }
            // Every node can be dialled here, so no hole punching is needed.
            SwarmEffect::Unban { .. } | SwarmEffect::HolePunch { .. } | SwarmEffect::Announce { .. } => {}
            SwarmEffect::RequestMeta { request_id, peer, request } => {
                let Some(other) = self.session(index, &peer) else {
                    let result = Err("not connected".to_owned());
                    self.soon(index, Input::Swarm(SwarmInput::MetaResponded { request_id, peer, result }));
                    return;
                };
                self.next_channel += 1;
                let channel = self.next_channel;
                self.channels.insert(channel, (index, request_id, other));
                let me = self.nodes[index].id.clone();
                self.later(other, SwarmInput::MetaRequested { channel, peer: me, request });
            }
            SwarmEffect::RespondMeta { channel, response } => {
                if let Some((asker, request_id, other)) = self.channels.remove(&channel) {
                    let peer = self.nodes[other].id.clone();
                    self.later(asker, SwarmInput::MetaResponded { request_id, peer, result: Ok(response) });
                }
            }
            effect => {
                if let Some(other) = receiver(&effect).and_then(|peer| self.session(index, peer)) {
                    self.simulator.apply(index, other, effect);
                }
            }
        }
    }
}

fn disconnected(peer: PeerId) -> Input {
    Input::Swarm(SwarmInput::Disconnected { peer, reason: "unreachable".to_owned() })
}
