//! Tests of how often a node polls a web seed, in virtual time.

use updraft_engine::io::{Effect, Input, Now, OperatorCommand, SwarmEffect, SwarmInput};
use updraft_engine::transfer::web_seeds::id_of;
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::head::Head;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::TopRole;
use updraft_simulation::disk::{StoredFiles, config};
use updraft_simulation::repository::TestRepository;

const URL: &str = "https://cdn.example.com/";

/// A peer that reaches only a web seed.
struct IsolatedPeer {
    engine: Engine,
    started: UtcTime,
    now_ms: u64,
    requests: Vec<(u64, MetaFile)>,
}

impl IsolatedPeer {
    fn new(repository: &TestRepository, started: UtcTime) -> Self {
        let me = PeerId::from_bytes(&[1; 38]).expect("as long as a peer id");
        let config = EngineConfig { web_seeds: vec![URL.to_owned()], ..config(me, repository, false) };
        let (engine, _) = StoredFiles::default().start(config, Now { wall: started, mono_ms: 0 }, |_| {});
        Self { engine, started, now_ms: 0, requests: Vec::new() }
    }

    fn handle(&mut self, input: Input) -> Vec<(u64, MetaRequest)> {
        let wall = self.started.plus_seconds(i64::try_from(self.now_ms / 1_000).expect("soon"));
        let effects = self.engine.handle(input, Now { wall, mono_ms: self.now_ms });
        let asks = effects.into_iter().filter_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::RequestMeta { request_id, peer, request }) if peer == id_of(URL) => {
                Some((request_id, request))
            }
            _ => None,
        });
        asks.collect()
    }

    /// Advances the time, while the web seed responds with the result of `respond`.
    fn run(&mut self, seconds: u64, respond: impl Fn(&MetaFile) -> Result<MetaResponse, String>) {
        let end_ms = self.now_ms + seconds * 1_000;
        while self.now_ms < end_ms {
            self.now_ms += 100;
            let mut open = self.handle(Input::Tick);
            while let Some((request_id, request)) = open.pop() {
                let result = respond(&request.file);
                self.requests.push((self.now_ms, request.file));
                let answered = SwarmInput::MetaResponded { request_id, peer: id_of(URL), result };
                open.extend(self.handle(Input::Swarm(answered)));
            }
        }
    }

    fn version(&self) -> u64 {
        self.engine.catalog().map_or(0, |view| view.timestamp_version())
    }
}

fn serve(repository: &TestRepository) -> impl Fn(&MetaFile) -> Result<MetaResponse, String> {
    move |file| {
        Ok(match file {
            MetaFile::Head => MetaResponse::File(repository.signed.head.clone()),
            MetaFile::Root { version: 1 } => MetaResponse::File(repository.root.clone()),
            file => repository.files.get(file).map_or(MetaResponse::NotFound, |b| MetaResponse::File(b.clone())),
        })
    }
}

#[test]
fn a_node_that_reaches_only_a_web_seed_joins_at_once_and_then_polls_every_few_minutes() {
    let started = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(started);
    let mut node = IsolatedPeer::new(&repository, started);
    node.run(10, serve(&repository));
    assert_eq!(node.version(), repository.signed.trusted.timestamp().expect("signed").version, "{:?}", node.requests);
    node.requests.clear();
    node.run(3_600, serve(&repository));
    assert!((6..=13).contains(&node.requests.len()), "{} requests in an hour", node.requests.len());
}

#[test]
fn a_failing_web_seed_is_backed_off_and_used_again_when_it_recovers() {
    let started = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(started);
    let mut node = IsolatedPeer::new(&repository, started);
    node.run(3_600, |_| Err("it cannot be reached".to_owned()));
    assert!((60..=130).contains(&node.requests.len()), "{} requests in an hour", node.requests.len());
    node.requests.clear();
    node.run(3_600, |_| Ok(MetaResponse::NotFound));
    assert!((60..=130).contains(&node.requests.len()), "{} requests in an hour", node.requests.len());
    node.run(90, serve(&repository));
    assert_ne!(node.version(), 0);
}

#[test]
fn a_web_seed_that_sent_corrupt_data_is_retried_after_an_hour() {
    let started = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(started);
    let mut node = IsolatedPeer::new(&repository, started);
    node.run(10, serve(&repository));
    node.handle(Input::Swarm(SwarmInput::CorruptPiece { peer: id_of(URL), piece: 0 }));
    node.requests.clear();
    node.run(3_590, serve(&repository));
    assert!(node.requests.is_empty(), "{:?}", node.requests);
    node.run(600, serve(&repository));
    assert!(!node.requests.is_empty());
}

#[test]
fn a_copy_that_is_too_old_leaves_nothing_but_its_age_and_is_seldom_read() {
    let signed = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(signed);
    let mut node = IsolatedPeer::new(&repository, signed.plus_days(20));
    node.run(10, serve(&repository));
    assert_eq!(node.version(), 0);
    let view = node.engine.catalog().expect("the root is known");
    assert_eq!(view.ignored_expiry, Some(signed.plus_days(14)));
    node.requests.clear();
    node.run(3_600, serve(&repository));
    assert!((60..=130).contains(&node.requests.len()), "{} requests in an hour", node.requests.len());
}

/// A web seed sends no hello: only its heads show that there is a newer root.
#[test]
fn a_new_root_reaches_a_machine_that_has_only_a_web_seed() {
    let started = UtcTime::from_unix(1_800_000_000);
    // After 400 days, the root that the machine knows has expired.
    for days in [0, 400] {
        let mut repository = TestRepository::new(started);
        let later = started.plus_days(days);
        let mut node = IsolatedPeer::new(&repository, later);
        node.run(10, serve(&repository));
        assert_eq!(node.engine.root_version(), 1);
        if days == 0 {
            repository.rotate(TopRole::Timestamp, later);
        }
        repository.renew(later);
        node.run(1_300, serve(&repository));
        let newest = repository.signed.trusted.timestamp().expect("signed").version;
        assert_eq!(node.version(), newest, "{:?}", node.requests);
    }
}

#[test]
fn an_operator_command_ends_the_backoff_of_a_web_seed() {
    let started = UtcTime::from_unix(1_800_000_000);
    let repository = TestRepository::new(started);
    let mut node = IsolatedPeer::new(&repository, started);
    let fail = |_: &MetaFile| Err("no stick is there".to_owned());
    node.run(3_600, fail);
    node.requests.clear();
    while node.requests.is_empty() {
        node.run(1, fail);
    }
    let product = "app".parse().expect("a name");
    node.handle(Input::Operator(OperatorCommand::Install {
        product,
        version: None,
        skip_rollout: false,
        request_id: 1,
    }));
    // The backoff would last at least half a minute.
    node.run(10, serve(&repository));
    assert_ne!(node.version(), 0);
}

/// Responds like a web seed: its head has no inlined files.
fn serve_files(repository: &TestRepository, has_channels: bool) -> impl Fn(&MetaFile) -> Result<MetaResponse, String> {
    move |file| match file {
        MetaFile::Head => {
            let head = Head::from_trusted(&repository.signed.trusted, Vec::new()).expect("signed");
            Ok(MetaResponse::File(head.encode()))
        }
        MetaFile::Target { .. } if !has_channels => Ok(MetaResponse::NotFound),
        file => serve(repository)(file),
    }
}

#[test]
fn the_head_is_read_again_when_a_file_of_the_old_one_is_gone() {
    let started = UtcTime::from_unix(1_800_000_000);
    let mut repository = TestRepository::new(started);
    repository.publish("1.0.0", b"one", started);
    let mut node = IsolatedPeer::new(&repository, started);
    node.run(3_600, serve_files(&repository, false));
    assert_eq!(node.version(), 0);
    assert!(node.requests.len() < 260, "{} requests in an hour", node.requests.len());
    repository.files.retain(|file, _| !matches!(file, MetaFile::Target { .. }));
    repository.publish("2.0.0", b"two", started);
    node.run(65, serve_files(&repository, true));
    assert_eq!(node.version(), repository.view().timestamp_version());
}
