//! Tests of hostile pushes. The seed's engine is driven input by input, against a misbehaving peer with or without a
//! publisher's key.
//!
//! After any such push, the old metadata stays in effect, the slot is free again, and the next honest push succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_engine::io::{
    Effect, EventKind, Input, Now, PushEffect, PushInput, PushedRole, SignOutcome, StoreEffect, SwarmEffect, SwarmInput,
};
use updraft_engine::publish::pushed;
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::{Member, TicketClaims};
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::{PushRequest, PushResponse, PushStage, PushedRelease};
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_protocol::tuf::{RoleName, Targets, sign_role};
use updraft_simulation::disk::config;
use updraft_simulation::repository::members::{claims, member, member_with};
use updraft_simulation::repository::{TestKeys, TestRepository, release};

mod publisher;
mod refused;

fn product() -> Product {
    "app".parse().expect("a valid name")
}

fn role() -> RoleName {
    RoleName::releases(&product())
}

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

fn start() -> UtcTime {
    UtcTime::from_unix(1_790_000_000)
}

/// A ticket for one product.
fn only(product: &str) -> TicketClaims {
    TicketClaims { products: [product.parse().expect("a name")].into(), ..claims("ci") }
}

/// A seed with one release, `1.0.0`, and a model of its shells.
struct PushSeed {
    engine: Engine,
    repository: Digest,
    now_ms: u64,
    next_channel: u64,
    /// Requests of the seed that await a response.
    requests: Vec<(u64, PeerId, MetaFile)>,
    responses: BTreeMap<u64, PushResponse>,
    discarded: Vec<Digest>,
    events: Vec<String>,
    disconnected: Vec<PeerId>,
    /// Whether there is free space for artifacts.
    free_space: Result<(), String>,
    /// Messages to peers, and peers that were dialled.
    said: Vec<(PeerId, ControlMessage)>,
    dialled: Vec<PeerId>,
}

impl PushSeed {
    fn new() -> Self {
        let mut seed = Self::engine(|_, _| {});
        for n in 1..=20 {
            seed.connect(n);
        }
        seed
    }

    /// A node with that release and no known peers, adjusted by `change`.
    fn engine(change: impl FnOnce(&mut EngineConfig, &mut TestRepository)) -> Self {
        let mut repository = TestRepository::new(start());
        let manifest = repository.publish("1.0.0", b"the first", start());
        let mut config = config(peer(200), &repository, true);
        change(&mut config, &mut repository);
        let (engine, _) = repository.disk().start(config, Now { wall: start(), mono_ms: 0 }, |found| {
            found.artifacts.push((manifest.clone(), Some(Bitmap::full(manifest.piece_count()))));
        });
        Self {
            engine,
            repository: repository.id,
            now_ms: 0,
            next_channel: 0,
            requests: Vec::new(),
            responses: BTreeMap::new(),
            discarded: Vec::new(),
            events: Vec::new(),
            disconnected: Vec::new(),
            free_space: Ok(()),
            said: Vec::new(),
            dialled: Vec::new(),
        }
    }

    fn now(&self) -> Now {
        Now {
            wall: start().plus_seconds(i64::try_from(self.now_ms / 1_000).expect("not that long")),
            mono_ms: self.now_ms,
        }
    }

    fn connect(&mut self, n: u8) {
        self.connect_as(n, false, member());
    }

    fn connect_as(&mut self, n: u8, outbound: bool, member: Member) {
        let address = format!("/ip4/192.0.2.{n}/tcp/1");
        self.swarm(SwarmInput::Connected { peer: peer(n), address, outbound, member });
        self.swarm(SwarmInput::Control { peer: peer(n), message: ControlMessage::Hello(Hello::default()) });
    }

    fn swarm(&mut self, input: SwarmInput) {
        self.input(Input::Swarm(input));
    }

    fn input(&mut self, input: Input) {
        let now = self.now();
        let effects = self.engine.handle(input, now);
        for effect in effects {
            self.apply_effect(effect);
        }
    }

    fn apply_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Swarm(SwarmEffect::RequestMeta { request_id, peer, request }) => {
                self.requests.push((request_id, peer, request.file));
            }
            Effect::Swarm(SwarmEffect::RespondMeta { channel, response: MetaResponse::Push(answer) }) => {
                self.responses.insert(channel, answer);
            }
            Effect::Swarm(SwarmEffect::Disconnect { peer }) => self.disconnected.push(peer),
            Effect::Swarm(SwarmEffect::Control { peer, message }) => self.said.push((peer, message)),
            Effect::Swarm(SwarmEffect::Dial { peer, .. }) => self.dialled.push(peer),
            Effect::Event(event) if event.kind == EventKind::PushRefused => self.events.push(event.text),
            Effect::Store(StoreEffect::Open { manifest }) => {
                let result = Ok(Bitmap::empty(manifest.piece_count()));
                self.input(Input::ArtifactOpened { manifest, result });
            }
            Effect::Push(PushEffect::Admit { number, .. }) => {
                let result = self.free_space.clone();
                self.input(Input::Push(PushInput::Admitted { number, result }));
            }
            Effect::Push(PushEffect::Sign { number, push, file, .. }) => self.sign(number, &push, &file),
            Effect::Store(StoreEffect::Remove { artifacts }) => self.discarded.extend(artifacts),
            _ => {}
        }
    }

    fn sign(&mut self, number: u64, push: &PushRequest, file: &[u8]) {
        let view = self.engine.catalog().cloned().expect("a seed has a set");
        let outcome = match pushed::accept(push, file, None, &view, &TestKeys::default(), self.now().wall) {
            Ok((signed, _)) => {
                self.input(Input::Published { head: signed.head, files: signed.files });
                SignOutcome::Done
            }
            Err(error) => SignOutcome::Failed(error.to_string()),
        };
        self.input(Input::Push(PushInput::Signed { number, outcome }));
    }

    /// Sends a push from a peer, and returns the response.
    fn push(&mut self, n: u8, push: &PushRequest) -> PushResponse {
        self.next_channel += 1;
        let channel = self.next_channel;
        let request = MetaRequest { repository: self.repository, file: MetaFile::Push(push.clone()), limit: None };
        self.swarm(SwarmInput::MetaRequested { channel, peer: peer(n), request });
        self.responses.remove(&channel).expect("every push is answered at once")
    }

    /// Has a peer respond to the seed's requests, with the result of `file`.
    fn deliver(&mut self, n: u8, file: impl Fn(&MetaFile) -> Option<Vec<u8>>) {
        let (due, others) = std::mem::take(&mut self.requests).into_iter().partition(|(_, asked, _)| *asked == peer(n));
        self.requests = others;
        let due: Vec<(u64, PeerId, MetaFile)> = due;
        for (request_id, peer, asked) in due {
            let response = file(&asked).map_or(MetaResponse::NotFound, MetaResponse::File);
            self.swarm(SwarmInput::MetaResponded { request_id, peer, result: Ok(response) });
        }
    }

    /// The whole of an artifact arrives.
    fn artifact_arrives(&mut self, n: u8, manifest: &Manifest) {
        use updraft_engine::io::BlockOutcome;
        use updraft_protocol::transfer::BlockRange;
        let artifact = *manifest.artifact();
        for piece in 0..manifest.piece_count() {
            let index = manifest.index(piece).expect("a piece");
            let block = BlockRange { offset: manifest.offset_of(index), length: manifest.length_of(index) };
            let outcome = BlockOutcome::PieceVerified(piece);
            self.swarm(SwarmInput::BlockArrived { peer: peer(n), artifact, block, outcome });
        }
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 1_000 {
            self.now_ms += 1_000;
            self.input(Input::Tick);
        }
    }

    fn versions(&self) -> Vec<String> {
        let view = self.engine.catalog().expect("a seed has a set");
        view.releases.iter().map(|release| release.id.version.to_string()).collect()
    }

    /// The next version of the role, changed by `change` and signed with `key`.
    fn forge(&self, announced: Option<&Release>, key: &SigningKey, change: impl FnOnce(&mut Targets)) -> PushedRole {
        let view = self.engine.catalog().expect("a seed has a set");
        let mut next = Targets::clone(view.trusted.role(&role()).expect("the product has its role"));
        next.version += 1;
        next.expires = self.now().wall.plus_days(365);
        if let Some(release) = announced {
            next.targets.insert(release.path.clone(), release.to_target());
        }
        change(&mut next);
        let file = sign_role(&next, &[key]);
        let release = announced.map(|release| PushedRelease {
            path: release.path.clone(),
            channel: Channel::stable(),
            rollout: None,
        });
        let push = PushRequest {
            role: role(),
            version: next.version,
            sha256: Digest::of(&file),
            length: file.len() as u64,
            release,
            asks_bases: false,
        };
        PushedRole { push, file, release: announced.cloned().map(Arc::new), patches: Vec::new() }
    }

    /// An honest push from a machine goes through.
    fn takes_an_honest_push(&mut self, n: u8, version: &str) {
        let (release, manifest) = release("app", version, version.as_bytes());
        let pushed = self.forge(Some(&release), &key(), |_| {});
        let answer = self.push(n, &pushed.push);
        assert!(matches!(answer, PushResponse::Taken { stage: PushStage::Checking, .. }), "{answer:?}");
        self.deliver(n, |file| matches!(file, MetaFile::Role { .. }).then(|| pushed.file.clone()));
        self.deliver(n, |file| matches!(file, MetaFile::Manifest { .. }).then(|| manifest.encode()));
        let answer = self.push(n, &pushed.push);
        assert!(matches!(answer, PushResponse::Taken { stage: PushStage::Fetching, .. }), "{answer:?}");
        assert!(!self.versions().contains(&version.to_owned()), "nothing before its artifact is here");
        self.artifact_arrives(n, &manifest);
        assert!(self.versions().contains(&version.to_owned()));
        assert!(matches!(self.push(n, &pushed.push), PushResponse::Published { .. }));
    }

    /// Pushes and delivers a role. Returns the reason for its refusal.
    fn refuses(&mut self, n: u8, pushed: &PushedRole) -> String {
        if let PushResponse::Refused { reason } = self.push(n, &pushed.push) {
            return reason;
        }
        self.deliver(n, |_| Some(pushed.file.clone()));
        match self.push(n, &pushed.push) {
            PushResponse::Refused { reason } => reason,
            other => panic!("it was not refused: {other:?}"),
        }
    }
}

fn key() -> SigningKey {
    TestKeys::default().key(&role())
}

/// Asserts that a push is refused for this reason, the old metadata stays in effect, and an honest push from another
/// machine succeeds.
fn is_refused(reason: &str, pushed: impl FnOnce(&PushSeed) -> PushedRole) {
    let mut seed = PushSeed::new();
    let pushed = pushed(&seed);
    let found = seed.refuses(1, &pushed);
    assert!(found.contains(reason), "'{reason}' is not in '{found}'");
    assert_eq!(seed.versions(), ["1.0.0"]);
    seed.wait(2_000);
    seed.takes_an_honest_push(2, "3.0.0");
    assert_eq!(seed.versions(), ["1.0.0", "3.0.0"]);
}

#[test]
fn an_honest_push_is_published_once_its_artifact_is_here() {
    let mut seed = PushSeed::new();
    seed.takes_an_honest_push(1, "1.1.0");
    seed.wait(2_000);
    seed.takes_an_honest_push(1, "1.2.0");
    assert_eq!(seed.versions(), ["1.0.0", "1.1.0", "1.2.0"]);
}

#[test]
fn invented_pushes_hold_no_slot() {
    let mut seed = PushSeed::new();
    let (two, _) = release("app", "2.0.0", b"two");
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    let invented = |n: u8| PushRequest { sha256: Digest::of(&[n]), ..pushed.push.clone() };
    for n in 1..=19 {
        assert!(matches!(seed.push(n, &invented(n)), PushResponse::Taken { .. }));
    }
    // The seed requests one file at a time from a misbehaving peer, whatever it pushes.
    seed.wait(2_000);
    assert!(matches!(seed.push(1, &invented(99)), PushResponse::Busy { .. }));
    assert_eq!(seed.requests.len(), 19);
    seed.takes_an_honest_push(20, "2.0.0");
}

#[test]
fn the_slots_for_verified_pushes_are_bounded() {
    let mut seed = PushSeed::new();
    let (two, _) = release("app", "2.0.0", b"two");
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    for n in 1..=9 {
        seed.push(n, &pushed.push);
        seed.deliver(n, |file| matches!(file, MetaFile::Role { .. }).then(|| pushed.file.clone()));
    }
    assert!(matches!(seed.push(9, &pushed.push), PushResponse::Busy { .. }));
    // Idle pushes lose their slots.
    seed.wait(16_000);
    assert!(matches!(seed.push(9, &pushed.push), PushResponse::Taken { .. }));
}

#[test]
fn an_artifact_that_never_comes_is_given_up_and_removed() {
    let mut seed = PushSeed::new();
    let (two, manifest) = release("app", "2.0.0", b"two");
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    seed.push(1, &pushed.push);
    seed.deliver(1, |_| Some(pushed.file.clone()));
    seed.deliver(1, |_| Some(manifest.encode()));
    // The peer keeps repeating the push, but sends no data.
    for _ in 0..10 {
        assert!(matches!(seed.push(1, &pushed.push), PushResponse::Taken { .. }));
        seed.wait(10_000);
    }
    let other = seed.forge(Some(&release("app", "3.0.0", b"three").0), &key(), |_| {});
    assert!(matches!(seed.push(2, &other.push), PushResponse::Busy { .. }), "one verified push a role");
    for _ in 0..3 {
        seed.push(1, &pushed.push);
        seed.wait(10_000);
    }
    let PushResponse::Refused { reason } = seed.push(1, &pushed.push) else { panic!("still there") };
    assert!(reason.contains("nothing arrived"), "{reason}");
    seed.takes_an_honest_push(3, "4.0.0");
    assert!(seed.discarded.is_empty(), "it is kept for a retry");
    seed.wait(620_000);
    assert_eq!(seed.discarded, [two.artifact]);
}

#[test]
fn a_push_goes_on_after_a_restart_of_the_seed_from_a_machine_whose_ticket_is_for_this_product() {
    let mut seed = PushSeed::new();
    let (two, manifest) = release("app", "2.0.0", b"two");
    // A part of it is in the store, and nothing says of which product it is.
    let result = Ok(Bitmap::empty(manifest.piece_count()));
    seed.input(Input::ArtifactOpened { manifest, result });
    seed.connect_as(21, false, member_with(only("app")));
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    seed.push(21, &pushed.push);
    seed.deliver(21, |_| Some(pushed.file.clone()));
    let is_asked = |(to, message): &(PeerId, ControlMessage)| {
        *to == peer(21) && matches!(message, ControlMessage::Announce { artifact, .. } if *artifact == two.artifact)
    };
    assert!(seed.said.iter().any(is_asked), "{:?}", seed.said);
}

#[test]
fn an_idle_push_yields_to_another() {
    let mut seed = PushSeed::new();
    let (two, manifest) = release("app", "2.0.0", b"two");
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    seed.push(1, &pushed.push);
    seed.deliver(1, |_| Some(pushed.file.clone()));
    seed.deliver(1, |_| Some(manifest.encode()));
    seed.swarm(SwarmInput::Disconnected { peer: peer(1), reason: "gone".to_owned() });
    seed.wait(16_000);
    seed.takes_an_honest_push(2, "3.0.0");
}

#[test]
fn the_same_file_pushed_by_two_machines_is_published_once() {
    let mut seed = PushSeed::new();
    let (two, manifest) = release("app", "2.0.0", b"two");
    let pushed = seed.forge(Some(&two), &key(), |_| {});
    for n in [1, 2] {
        seed.push(n, &pushed.push);
        seed.deliver(n, |_| Some(pushed.file.clone()));
    }
    for n in [1, 2] {
        seed.deliver(n, |_| Some(manifest.encode()));
    }
    seed.artifact_arrives(2, &manifest);
    assert_eq!(seed.versions(), ["1.0.0", "2.0.0"]);
    for n in [1, 2] {
        assert!(matches!(seed.push(n, &pushed.push), PushResponse::Published { .. }));
    }
    seed.wait(700_000);
    assert!(seed.discarded.is_empty(), "what is published is never discarded");
}

#[test]
fn pushes_of_one_peer_are_slowed_down() {
    let mut seed = PushSeed::new();
    let pushed = seed.forge(Some(&release("app", "2.0.0", b"two").0), &key(), |_| {});
    let mut asked = 0;
    for n in 0..100_u8 {
        let mut push = pushed.push.clone();
        push.sha256 = Digest::of(&[n]);
        let _ = seed.push(1, &push);
        asked += std::mem::take(&mut seed.requests).len();
    }
    assert_eq!(asked, 1, "one file a second at most");
}
