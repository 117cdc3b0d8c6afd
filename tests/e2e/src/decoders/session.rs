//! A node in the middle of a download, an honest neighbour, and a hostile one that sends whatever the input says. Both
//! are admitted.
//!
//! The engine is the real one; its store and its network are models, and time passes only as the input says. The
//! hostile neighbour sends control messages, heads and responses as bytes that the real decoders read, and blocks that
//! are valid or corrupt; once banned it comes back under another name.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use updraft_engine::Engine;
use updraft_engine::install::Recovered;
use updraft_engine::io::{
    BlockOutcome, DiscoverySource, Effect, EventKind, Input, Now, StoreEffect, SwarmEffect, SwarmInput,
};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::head::Head;
use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello};
use updraft_simulation::disk;
use updraft_simulation::piece_store::{PieceStore, StoredBlock};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::member;

const START_UNIX: i64 = 1_790_000_000;

/// Bytes of the artifact: above 16 MiB a piece has two leaves, so that two neighbours can corrupt one.
const ARTIFACT_BYTES: usize = (16 << 20) + 50_000;

/// Pieces that are missing at the start.
const MISSING_PIECES: u32 = 20;

/// Maximum number of effects of one input. A neighbour that causes more with one message can overload the node.
const MAX_EFFECTS: usize = 4_096;

/// Names that the hostile neighbour can take in one run.
const MAX_NAMES: u8 = 12;

/// Virtual time in which the node must be done once nobody disturbs it any more.
const FINISH_MS: u64 = 300_000;

/// The repository before and after its newest release.
struct SessionFixture {
    repository: TestRepository,
    newest: TestRepository,
    manifest: Arc<Manifest>,
}

fn fixture() -> &'static SessionFixture {
    static FIXTURE: OnceLock<SessionFixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let wall = UtcTime::from_unix(START_UNIX);
        let publish = |versions: &[&str]| {
            let mut repository = TestRepository::new(wall);
            let mut last = None;
            for version in versions {
                last = Some(repository.publish(version, &vec![7; ARTIFACT_BYTES], wall));
            }
            (repository, last.expect("one version at least"))
        };
        let (repository, manifest) = publish(&["1.0.0"]);
        let (newest, _) = publish(&["1.0.0", "1.0.1"]);
        SessionFixture { repository, newest, manifest }
    })
}

fn honest() -> PeerId {
    peer(b"honest")
}

fn hostile(name: u8) -> PeerId {
    peer(&[b'h', name])
}

fn peer(name: &[u8]) -> PeerId {
    PeerId::from_bytes(Digest::of(name).as_bytes()).expect("32 bytes")
}

/// Invariants: all that the node sends can be decoded; it requests and serves only within the artifact; it forwards
/// only signed and new metadata; no neighbour gets an honest one banned, or keeps the download from finishing.
pub fn session(bytes: &[u8]) -> bool {
    let mut run = FuzzSession::new();
    for (kind, payload) in InputSteps(bytes) {
        run.step(kind, payload);
    }
    run.finish();
    run.received
}

/// Steps of an input: a kind, a length in two bytes, that many bytes or as many as there are.
struct InputSteps<'a>(&'a [u8]);

impl<'a> Iterator for InputSteps<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let ([kind, high, low], rest) = self.0.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(rest.len());
        let (payload, rest) = rest.split_at(length);
        self.0 = rest;
        Some((*kind, payload))
    }
}

/// A block that the node has requested.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RequestedBlock {
    peer: PeerId,
    handle: u32,
    artifact: Digest,
    block: BlockRange,
}

struct FuzzSession {
    engine: Engine,
    now_ms: u64,
    /// The name that the hostile neighbour has now; `None` while it is away.
    name: Option<PeerId>,
    names: u8,
    honest_is_connected: bool,
    /// The node has sent what it wants, and the honest neighbour has not yet sent what it has.
    honest_owes_have: bool,
    requested: Vec<RequestedBlock>,
    meta_requests: Vec<(u64, PeerId, MetaRequest)>,
    have: Bitmap,
    /// Leaves of incomplete pieces, and whether each is corrupt.
    pieces: PieceStore<PeerId>,
    sending: Vec<(PeerId, Digest, BlockRange)>,
    /// Whether the node took any message of the hostile neighbour.
    received: bool,
}

impl FuzzSession {
    fn new() -> Self {
        let world = fixture();
        let count = world.manifest.piece_count();
        let mut have = Bitmap::full(count);
        for piece in 0..MISSING_PIECES {
            have.clear(piece * 7 % count);
        }
        let now = Now { wall: UtcTime::from_unix(START_UNIX), mono_ms: 0 };
        let config = disk::config(peer(b"me"), &world.repository, false);
        let (engine, effects) = world.repository.disk().start(config, now, |found| {
            found.subscriptions.push((disk::subscription(Some("/virtual")), Recovered::default()));
        });
        let mut run = Self {
            engine,
            now_ms: 0,
            name: None,
            names: 0,
            honest_is_connected: false,
            honest_owes_have: false,
            requested: Vec::new(),
            meta_requests: Vec::new(),
            have,
            pieces: PieceStore::default(),
            sending: Vec::new(),
            received: false,
        };
        run.apply(effects);
        run.connect_honest();
        // Until the download is under way.
        for _ in 0..20 {
            run.respond_honestly();
            run.advance(100);
        }
        assert!(!run.requested.is_empty(), "the download does not begin");
        run.connect_hostile();
        run
    }

    fn now(&self) -> Now {
        let seconds = i64::try_from(self.now_ms / 1_000).expect("not that long");
        Now { wall: UtcTime::from_unix(START_UNIX + seconds), mono_ms: self.now_ms }
    }

    fn input(&mut self, input: Input) {
        let effects = self.engine.handle(input, self.now());
        self.apply(effects);
    }

    fn swarm(&mut self, input: SwarmInput) {
        self.input(Input::Swarm(input));
    }

    fn advance(&mut self, milliseconds: u64) {
        self.now_ms += milliseconds;
        self.input(Input::Tick);
    }

    fn connect(&mut self, peer: &PeerId) {
        let address = "/ip4/192.0.2.9/tcp/4880".to_owned();
        let member = member();
        let outbound = false;
        self.swarm(SwarmInput::Connected { peer: peer.clone(), address: address.clone(), outbound, member });
        let source = DiscoverySource::Identify { remote: address.clone() };
        self.swarm(SwarmInput::Discovered { peer: peer.clone(), addresses: vec![address], source });
    }

    fn receive(&mut self, peer: &PeerId, message: ControlMessage) {
        self.swarm(SwarmInput::Control { peer: peer.clone(), message });
    }

    fn connect_honest(&mut self) {
        self.honest_is_connected = true;
        let peer = honest();
        self.connect(&peer);
        self.receive(&peer, hello(1, 2));
    }

    fn connect_hostile(&mut self) {
        if self.name.is_none() && self.names < MAX_NAMES {
            let peer = hostile(self.names);
            self.names += 1;
            self.name = Some(peer.clone());
            self.connect(&peer);
        }
    }

    fn disconnect(&mut self, peer: &PeerId) {
        let was_connected = if *peer == honest() {
            std::mem::take(&mut self.honest_is_connected)
        } else if self.name.as_ref() == Some(peer) {
            self.name.take().is_some()
        } else {
            false
        };
        if was_connected {
            self.requested.retain(|requested| requested.peer != *peer);
            self.meta_requests.retain(|(_, of, _)| of != peer);
            self.sending.retain(|(to, ..)| to != peer);
            self.swarm(SwarmInput::Disconnected { peer: peer.clone(), reason: "gone".to_owned() });
        }
    }

    /// Runs one step of the input.
    fn step(&mut self, kind: u8, payload: &[u8]) {
        let number = payload.iter().take(2).fold(0_usize, |sum, byte| sum * 256 + usize::from(*byte));
        match (kind % 12, self.name.clone()) {
            (0 | 1, Some(peer)) => {
                if let Ok(message) = ControlMessage::decode(payload) {
                    self.received = true;
                    self.receive(&peer, message);
                }
            }
            (2, Some(peer)) => {
                // Saved inputs must not change with the repository, so an empty payload stands for its newest head.
                let newest = &fixture().newest.signed.head;
                let payload = if payload.is_empty() { newest.clone() } else { payload.to_vec() };
                self.receive(&peer, ControlMessage::NewHead(payload));
            }
            (3, Some(peer)) => {
                if let Ok(request) = MetaRequest::decode(payload) {
                    self.swarm(SwarmInput::MetaRequested { channel: 1, peer, request });
                }
            }
            (4, Some(peer)) => {
                if let Some(at) = self.meta_requests.iter().position(|(_, of, _)| *of == peer) {
                    let (request_id, peer, _) = self.meta_requests.remove(at);
                    let result = MetaResponse::decode(payload).map_err(|error| error.to_string());
                    self.swarm(SwarmInput::MetaResponded { request_id, peer, result });
                }
            }
            (5, Some(peer)) => self.block_from(&peer, number, number % 3 == 0),
            (6, _) => self.advance(1 + number as u64 % 20_000),
            (7, Some(peer)) => self.disconnect(&peer),
            (8, _) => self.block_from(&honest(), number, false),
            (9, _) => self.respond_honestly(),
            (10, Some(peer)) => {
                let addresses = str::from_utf8(payload).map(|text| text.lines().map(str::to_owned).collect());
                let source = DiscoverySource::Identify { remote: "/ip4/192.0.2.9/tcp/4880".to_owned() };
                self.swarm(SwarmInput::Discovered { peer, addresses: addresses.unwrap_or_default(), source });
            }
            (11, _) if !self.sending.is_empty() => {
                let (peer, artifact, block) = self.sending.remove(number % self.sending.len());
                self.swarm(SwarmInput::BlockSent { peer, artifact, block });
            }
            // A step that needs the hostile neighbour connects it, as long as it has names left.
            (_, None) => self.connect_hostile(),
            _ => {}
        }
    }

    /// Delivers a block that was requested from `peer`, corrupt or not.
    fn block_from(&mut self, peer: &PeerId, number: usize, corrupt: bool) {
        let pending: Vec<usize> = self
            .requested
            .iter()
            .enumerate()
            .filter(|(_, requested)| requested.peer == *peer)
            .map(|(at, _)| at)
            .collect();
        if pending.is_empty() {
            return;
        }
        let RequestedBlock { peer: of, artifact, block, .. } = self.requested.remove(pending[number % pending.len()]);
        let StoredBlock { outcome, culprits: liars, .. } =
            self.pieces.write(&fixture().manifest, &mut self.have, block, &of, !corrupt);
        let piece = match outcome {
            BlockOutcome::PieceVerified(piece) | BlockOutcome::PieceRejected(piece) => Some(piece),
            _ => None,
        };
        self.swarm(SwarmInput::BlockArrived { peer: of, artifact, block, outcome });
        for (peer, piece) in liars.into_iter().zip(piece.into_iter().cycle()) {
            self.swarm(SwarmInput::CorruptPiece { peer, piece });
        }
    }

    /// Lets the honest neighbour respond to all open requests.
    fn respond_honestly(&mut self) {
        let peer = honest();
        if std::mem::take(&mut self.honest_owes_have) && self.honest_is_connected {
            self.receive(&peer, announce());
        }
        while let Some(at) = self.meta_requests.iter().position(|(_, of, _)| *of == peer) {
            let (request_id, peer, request) = self.meta_requests.remove(at);
            let repository = &fixture().repository;
            let file = match &request.file {
                MetaFile::Head => Some(repository.signed.head.clone()),
                file => repository.files.get(file).cloned(),
            };
            let result = Ok(file.map_or(MetaResponse::NotFound, MetaResponse::File));
            self.swarm(SwarmInput::MetaResponded { request_id, peer, result });
        }
    }

    fn apply(&mut self, effects: Vec<Effect>) {
        assert!(effects.len() <= MAX_EFFECTS, "{} effects of one input", effects.len());
        for effect in effects {
            match effect {
                Effect::Swarm(effect) => self.network(effect),
                Effect::Store(StoreEffect::Open { manifest }) => {
                    assert_eq!(manifest, fixture().manifest, "another artifact");
                    self.input(Input::ArtifactOpened { manifest, result: Ok(self.have.clone()) });
                }
                Effect::Event(event) => {
                    let blamed = event.kind == EventKind::PeerBlamed && event.peer == Some(honest());
                    assert!(!blamed, "an honest neighbour is blamed: {}", event.text);
                }
                _ => {}
            }
        }
    }

    fn network(&mut self, effect: SwarmEffect) {
        let manifest = &fixture().manifest;
        match effect {
            SwarmEffect::Control { peer, message } => {
                self.honest_owes_have |=
                    peer == honest() && matches!(message, ControlMessage::Announce { wants: true, .. });
                if let ControlMessage::NewHead(head) = &message {
                    let timestamp = |head: &[u8]| Head::decode(head).expect("a head").timestamp;
                    let newest = timestamp(&fixture().newest.signed.head);
                    assert!(timestamp(head) == newest, "hands on a head that nobody signed");
                }
                let frame = message.to_frame();
                assert_eq!(ControlMessage::decode(&frame[4..]), Ok(message), "a message that nobody can read");
            }
            SwarmEffect::Request { peer, handle, artifact, block } => {
                assert_eq!(artifact, *manifest.artifact());
                let piece = manifest.piece_at(block.offset).expect("within the artifact");
                assert_eq!(manifest.piece_at(block.end() - 1), Some(piece), "a block of two pieces");
                let message = ControlMessage::Request { handle, block };
                assert_eq!(
                    ControlMessage::decode(&message.to_frame()[4..]),
                    Ok(message),
                    "a request that nobody can read"
                );
                let requested = RequestedBlock { peer, handle, artifact, block };
                assert!(!self.requested.contains(&requested), "asked twice at once");
                self.requested.push(requested);
            }
            SwarmEffect::Cancel { peer, handle, block } => {
                self.requested.retain(|requested| {
                    requested.peer != peer || requested.handle != handle || requested.block != block
                });
            }
            SwarmEffect::SendBlock { peer, artifact, block, .. } => {
                assert_eq!(artifact, *manifest.artifact());
                let pieces: BTreeSet<_> = [block.offset, block.end() - 1].map(|at| manifest.piece_at(at)).into();
                for piece in pieces {
                    let piece = piece.expect("within the artifact");
                    assert!(self.have.get(piece.get()), "serves what it does not have");
                }
                self.sending.push((peer, artifact, block));
            }
            SwarmEffect::RequestMeta { request_id, peer, request } => {
                assert_eq!(MetaRequest::decode(&request.encode()).as_ref(), Ok(&request));
                self.meta_requests.push((request_id, peer, request));
            }
            SwarmEffect::RespondMeta { response, .. } => {
                assert_eq!(MetaResponse::decode(&response.encode()), Ok(response));
            }
            SwarmEffect::Ban { peer } => {
                assert_ne!(peer, honest(), "an honest neighbour is banned");
                self.disconnect(&peer);
            }
            SwarmEffect::Disconnect { peer } => self.disconnect(&peer),
            _ => {}
        }
    }

    /// Checks that the download finishes once the hostile neighbour is silent and the honest one is connected.
    fn finish(&mut self) {
        let end_ms = self.now_ms + FINISH_MS;
        while !self.have.is_full() {
            assert!(self.now_ms < end_ms, "{} of {} pieces after all that time", self.have.ones(), self.have.count());
            if !self.honest_is_connected {
                self.connect_honest();
            }
            self.respond_honestly();
            while self.requested.iter().any(|requested| requested.peer == honest()) {
                self.block_from(&honest(), 0, false);
            }
            self.advance(500);
        }
    }
}

fn hello(root_version: u64, timestamp_version: u64) -> ControlMessage {
    ControlMessage::Hello(Hello {
        agent: "a neighbour".to_owned(),
        root_version,
        timestamp_version,
        ..Hello::default()
    })
}

fn announce() -> ControlMessage {
    let manifest = &fixture().manifest;
    let artifact = *manifest.artifact();
    let have = Bitmap::full(manifest.piece_count()).as_bytes().to_vec();
    ControlMessage::Announce { handle: 0, artifact, wants: false, have }
}

/// Sessions to start from.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let step = |kind: u8, payload: &[u8]| {
        let length = u16::try_from(payload.len()).expect("a short step");
        [&[kind][..], &length.to_be_bytes(), payload].concat()
    };
    let say = |message: ControlMessage| step(0, &message.to_frame()[4..]);
    let block = BlockRange::new(32 * 1024 * 100, LEAF_BYTES).expect("a good block");
    let wants = match announce() {
        ControlMessage::Announce { handle, artifact, .. } => {
            ControlMessage::Announce { handle, artifact, wants: true, have: vec![0; 65] }
        }
        other => other,
    };
    let request = |file| MetaRequest { repository: fixture().repository.id, file, limit: None }.encode();
    let friendly = [say(hello(1, 2)), say(announce()), step(5, &[1]), step(6, &[1, 0]), step(5, &[0, 2]), step(9, &[])];
    let corrupt = [say(hello(1, 2)), say(announce()), step(5, &[0]), step(5, &[0]), step(5, &[3]), step(6, &[9, 9])];
    let greedy = [
        say(hello(1, 2)),
        say(wants),
        say(ControlMessage::Request { handle: 0, block }),
        say(ControlMessage::Cancel { handle: 0, block }),
        step(11, &[0]),
        say(ControlMessage::Forget { handle: 0 }),
    ];
    let chatty = [
        say(hello(9, 99)),
        step(2, &[]),
        step(3, &request(MetaFile::Head)),
        step(3, &request(MetaFile::Root { version: 1 })),
        step(4, &MetaResponse::File(b"{}".to_vec()).encode()),
        say(ControlMessage::Head { root_version: 2, timestamp_version: 100, timestamp_sha256: None }),
        step(10, b"/ip4/192.0.2.3/tcp/1\n/dns/x/tcp/2"),
        say(ControlMessage::Goodbye { reason: "bye".to_owned() }),
        step(7, &[]),
    ];
    let busy = [
        say(hello(1, 2)),
        say(announce()),
        say(ControlMessage::Have { handle: 0, pieces: vec![0, 7, 600] }),
        say(ControlMessage::Busy { handle: 0, block, retry_after_ms: 100 }),
        step(8, &[0]),
    ];
    vec![friendly.concat(), corrupt.concat(), greedy.concat(), chatty.concat(), busy.concat()]
}
