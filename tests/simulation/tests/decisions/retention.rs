//! Tests of artifact retention: one engine over an in-memory disk, with every release that its repository ever had.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_engine::install::Recovered;
use updraft_engine::install::retention::Need;
use updraft_engine::io::{
    Effect, EventKind, Input, InstalledRelease, LiveSettings, Now, OperatorCommand, SavedState, StoreEffect,
    SwarmEffect, SwarmInput,
};
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::{Engine, InventoryEntry};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_SESSION_ARTIFACTS;
use updraft_protocol::manifest::{Manifest, ManifestBuilder};
use updraft_protocol::meta::{MetaFile, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello};
use updraft_protocol::tuf::{CustomJson, RoleName};
use updraft_simulation::disk::{config, subscription};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::member;

mod free_space;

const VERSIONS: [&str; 5] = ["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0"];
/// More than the interval between two garbage collection scans.
const SCAN_INTERVAL_MS: u64 = 6_000;

fn start() -> UtcTime {
    UtcTime::from_unix(1_790_000_000)
}

fn neighbour() -> PeerId {
    PeerId::from_bytes(&[3; 8]).expect("in bounds")
}

/// A repository whose `stable` is at the last of [`VERSIONS`].
struct PublishedReleases {
    repository: TestRepository,
    manifests: BTreeMap<&'static str, Arc<Manifest>>,
    /// Versions of whose pieces the store lost track.
    lost: Vec<&'static str>,
    /// Versions whose stored manifests are corrupt.
    corrupt: Vec<&'static str>,
}

impl PublishedReleases {
    fn new() -> Self {
        let mut repository = TestRepository::new(start());
        let manifests = VERSIONS
            .into_iter()
            .map(|version| (version, repository.publish(version, version.as_bytes(), start())))
            .collect();
        Self { repository, manifests, lost: Vec::new(), corrupt: Vec::new() }
    }

    fn artifact(&self, version: &str) -> Digest {
        *self.manifests[version].artifact()
    }

    fn held(&self) -> impl Iterator<Item = &Arc<Manifest>> {
        let held = self.manifests.iter().filter(|(version, _)| !self.lost.contains(version));
        held.filter(|(version, _)| !self.corrupt.contains(version)).map(|(_, manifest)| manifest)
    }

    fn installed(&self, version: &str) -> InstalledRelease {
        InstalledRelease {
            version: version.parse().expect("a version"),
            artifact: self.artifact(version),
            release_dir: version.to_owned(),
        }
    }

    fn versions(&self, artifacts: &BTreeSet<Digest>) -> Vec<&'static str> {
        VERSIONS.into_iter().filter(|version| artifacts.contains(&self.artifact(version))).collect()
    }

    /// A node that has been given every release, `more`, and these subscriptions.
    fn node(&self, role: RetentionRole, memory: MetadataMemory, more: &[Arc<Manifest>]) -> RetainingMachine {
        let is_seed = matches!(role, RetentionRole::Seed);
        let subscriptions = match role {
            RetentionRole::Seed => Vec::new(),
            RetentionRole::Mirror => vec![(subscription(None), Recovered::default())],
            RetentionRole::Installs { current, previous } => {
                let recovered = Recovered {
                    installed: Some(self.installed(current)),
                    previous: previous.map(|version| self.installed(version)),
                    ..Recovered::default()
                };
                vec![(subscription(Some("/opt/app")), recovered)]
            }
        };
        let whole = |manifest: &Arc<Manifest>| (manifest.clone(), Some(Bitmap::full(manifest.piece_count())));
        let lost = self.lost.iter().map(|version| (self.manifests[version].clone(), None));
        let config = config(PeerId::from_bytes(&[1; 8]).expect("in bounds"), &self.repository, is_seed);
        let now = Now { wall: start(), mono_ms: 0 };
        let (engine, effects) = self.repository.disk().start(config, now, |found| {
            found.artifacts = self.held().chain(more).map(whole).chain(lost).collect();
            found.subscriptions = subscriptions;
            found.memory = memory;
        });
        let mut machine = RetainingMachine { engine, now, effects };
        let damaged = self.corrupt.iter().map(|version| (self.artifact(version), 1 << 30)).collect();
        machine.input(Input::Restore(Box::new(SavedState { damaged, ..SavedState::default() })));
        machine
    }
}

#[derive(Clone, Copy)]
enum RetentionRole {
    Seed,
    Mirror,
    Installs { current: &'static str, previous: Option<&'static str> },
}

struct RetainingMachine {
    engine: Engine,
    now: Now,
    effects: Vec<Effect>,
}

impl RetainingMachine {
    fn input(&mut self, input: Input) {
        self.effects.extend(self.engine.handle(input, self.now));
    }

    fn configure(&mut self, settings: LiveSettings) {
        self.input(Input::Configure(Box::new(settings)));
    }

    fn unneeded(&self) -> Vec<InventoryEntry> {
        self.engine.inventory().into_iter().filter(|held| held.need.is_none()).collect()
    }

    /// Starts a session with the neighbour.
    fn connect(&mut self) {
        let peer = neighbour();
        let address = "/ip4/192.0.2.1/tcp/1".to_owned();
        let member = member();
        self.input(Input::Swarm(SwarmInput::Connected { peer, address, outbound: false, member }));
        let message = ControlMessage::Hello(Hello::default());
        self.input(Input::Swarm(SwarmInput::Control { peer: neighbour(), message }));
    }

    /// Advances the time to the next scan.
    fn wait_for_next_scan(&mut self) {
        self.now.mono_ms += SCAN_INTERVAL_MS;
        self.input(Input::Tick);
    }

    /// Everything that was removed by the second scan from now.
    fn removed(&mut self) -> BTreeSet<Digest> {
        self.wait_for_next_scan();
        self.wait_for_next_scan();
        self.removed_so_far()
    }

    fn removed_so_far(&self) -> BTreeSet<Digest> {
        let removed = self.effects.iter().filter_map(|effect| match effect {
            Effect::Store(StoreEffect::Remove { artifacts }) => Some(artifacts.clone()),
            _ => None,
        });
        removed.flatten().collect()
    }

    fn count_sent(&self, is: impl Fn(&ControlMessage) -> bool) -> usize {
        let said = self
            .effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Swarm(SwarmEffect::Control { message, .. }) if is(message)));
        said.count()
    }

    fn alarms(&self) -> usize {
        let is_alarm = |effect: &&Effect| matches!(effect, Effect::Event(event) if event.kind == EventKind::Alarm);
        self.effects.iter().filter(is_alarm).count()
    }
}

#[test]
fn pieces_that_the_store_lost_track_of_are_looked_for_once_and_then_served() {
    let mut published = PublishedReleases::new();
    published.lost = vec!["1.3.0", "1.4.0"];
    let opened = |node: &RetainingMachine| -> Vec<Digest> {
        let opened = node.effects.iter().filter_map(|effect| match effect {
            Effect::Store(StoreEffect::Open { manifest }) => Some(*manifest.artifact()),
            _ => None,
        });
        opened.collect()
    };
    for role in [RetentionRole::Seed, RetentionRole::Mirror] {
        let mut node = published.node(role, MetadataMemory::default(), &[]);
        let removed = node.removed();
        let asked = opened(&node);
        assert_eq!(asked.len(), 2, "each is opened once, wanted or not, however long that takes");
        for version in ["1.3.0", "1.4.0"] {
            let artifact = published.artifact(version);
            assert!(asked.contains(&artifact) && !removed.contains(&artifact) && !node.engine.has_artifact(&artifact));
            let manifest = published.manifests[version].clone();
            let result = Ok(Bitmap::full(manifest.piece_count()));
            node.input(Input::ArtifactOpened { manifest, result });
            assert!(node.engine.has_artifact(&artifact), "{version}");
        }
    }
}

#[test]
fn an_artifact_with_a_corrupt_manifest_is_recovered_if_needed_and_removed_otherwise() {
    let mut published = PublishedReleases::new();
    published.corrupt = vec!["1.0.0", "1.4.0"];
    let mut node = published.node(
        RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") },
        MetadataMemory::default(),
        &[],
    );
    let inventory = node.engine.inventory();
    let bytes = |version: &str| inventory.iter().find(|held| held.artifact == published.artifact(version));
    let old = bytes("1.0.0").expect("listed");
    let current = bytes("1.4.0").expect("listed");
    assert_eq!((old.bytes_done, old.need), (1 << 30, None));
    assert_eq!((current.bytes_done, current.need), (1 << 30, Some(Need::Installed)));
    assert_eq!(published.versions(&node.removed()), ["1.0.0", "1.1.0", "1.2.0"]);
    assert!(node.unneeded().is_empty(), "it is gone for good");

    node.connect();
    let manifest = published.manifests["1.4.0"].clone();
    let is_asked = |effect: &Effect| match effect {
        Effect::Swarm(SwarmEffect::RequestMeta { request_id, request, .. }) => {
            let sha256 = Digest::of(&manifest.encode());
            (request.file == MetaFile::Manifest { sha256 }).then_some(*request_id)
        }
        _ => None,
    };
    let request_id = node.effects.iter().find_map(is_asked).expect("a neighbour is asked for the manifest");
    let result = Ok(MetaResponse::File(manifest.encode()));
    node.input(Input::Swarm(SwarmInput::MetaResponded { peer: neighbour(), request_id, result }));
    let opened =
        |effect: &Effect| matches!(effect, Effect::Store(StoreEffect::Open { manifest: of }) if *of == manifest);
    assert!(node.effects.iter().any(opened), "the store takes up what it has");
    node.input(Input::ArtifactOpened { result: Ok(Bitmap::full(manifest.piece_count())), manifest: manifest.clone() });
    assert!(node.engine.has_artifact(manifest.artifact()));
    assert!(!node.removed().contains(manifest.artifact()));
}

#[test]
fn the_installed_release_and_the_previous_one_stay() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.1.0") };
    let mut node = published.node(role, MetadataMemory::default(), &[]);
    assert_eq!(published.versions(&node.removed()), ["1.0.0", "1.2.0", "1.3.0"]);
    for (version, stays) in [("1.4.0", true), ("1.1.0", true), ("1.3.0", false)] {
        assert_eq!(node.engine.has_artifact(&published.artifact(version)), stays, "{version}");
    }
}

#[test]
fn the_offered_release_stays_before_it_is_installed() {
    let published = PublishedReleases::new();
    let mut memory = MetadataMemory::default();
    // A clock that is behind the last signature blocks installs.
    memory.clock.remembered = Some(start().plus_days(30));
    let mut node = published.node(RetentionRole::Installs { current: "1.2.0", previous: None }, memory, &[]);
    let removed = node.removed();
    assert!(!removed.contains(&published.artifact("1.4.0")) && !removed.contains(&published.artifact("1.2.0")));
}

#[test]
fn a_mirror_keeps_the_current_release_and_the_newest_others() {
    let published = PublishedReleases::new();
    let mut node = published.node(RetentionRole::Mirror, MetadataMemory::default(), &[]);
    assert_eq!(published.versions(&node.removed()), ["1.0.0", "1.1.0", "1.2.0"]);
    let mut node = published.node(RetentionRole::Mirror, MetadataMemory::default(), &[]);
    node.configure(LiveSettings { keep_releases: 4, ..LiveSettings::default() });
    assert_eq!(published.versions(&node.removed()), ["1.0.0"]);
}

#[test]
fn an_old_release_that_the_disk_spoilt_is_repaired_and_not_dropped() {
    let published = PublishedReleases::new();
    for (role, version) in [(RetentionRole::Mirror, "1.3.0"), (RetentionRole::Seed, "1.0.0")] {
        let mut node = published.node(role, MetadataMemory::default(), &[]);
        node.connect();
        let artifact = published.artifact(version);
        node.input(Input::ArtifactChecked { artifact, lost: vec![0] });
        let asks = |message: &ControlMessage| matches!(message, ControlMessage::Announce { artifact: of, wants: true, have, .. } if *of == artifact && have == &[0]);
        assert_eq!(node.count_sent(asks), 1, "neighbours hear that it is wanted, and no longer held");
        assert!(!node.removed().contains(&artifact));
    }
}

#[test]
fn a_seed_keeps_every_listed_release_and_nothing_else() {
    let published = PublishedReleases::new();
    let mut builder = ManifestBuilder::new();
    builder.update(b"packed, and never signed");
    let stray = Arc::new(builder.finish().expect("not empty"));
    let mut node = published.node(RetentionRole::Seed, MetadataMemory::default(), std::slice::from_ref(&stray));
    assert_eq!(node.removed(), BTreeSet::new(), "it may be of a push that goes on");
    node.now.mono_ms += 600_000;
    assert_eq!(node.removed(), BTreeSet::from([*stray.artifact()]));
}

#[test]
fn a_seed_keeps_the_artifact_of_a_release_that_only_a_later_version_can_read() {
    let mut published = PublishedReleases::new();
    let role = RoleName::releases(&"app".parse().expect("a name"));
    published.repository.change(&role, start(), |role| {
        let target = role.targets.values_mut().next().expect("a release");
        target.custom = Some(CustomJson::new(&serde_json::json!({ "updraft": { "schema": 2 } })));
    });
    published.repository.sign(start());
    let mut node = published.node(RetentionRole::Seed, MetadataMemory::default(), &[]);
    node.now.mono_ms += 600_000;
    assert_eq!(node.removed(), BTreeSet::new());
}

#[test]
fn a_packed_artifact_waits_for_its_signature() {
    let published = PublishedReleases::new();
    let mut builder = ManifestBuilder::new();
    builder.update(b"packed, and not signed yet");
    let packed = Arc::new(builder.finish().expect("not empty"));
    let mut node = published.node(RetentionRole::Seed, MetadataMemory::default(), &[]);
    node.wait_for_next_scan();
    node.input(Input::ArtifactAdded(packed.clone()));
    assert!(node.engine.has_artifact(packed.artifact()));
    assert_eq!(node.removed(), BTreeSet::new());
    node.now.mono_ms += 600_000;
    assert_eq!(node.removed(), BTreeSet::from([*packed.artifact()]), "nobody signed it after all");
}

#[test]
fn an_artifact_is_removed_at_the_second_scan_that_finds_it_unneeded() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut node = published.node(role, MetadataMemory::default(), &[]);
    node.wait_for_next_scan();
    assert_eq!(node.unneeded().len(), 3);
    assert!(node.engine.has_artifact(&published.artifact("1.0.0")));
    let release = node.engine.catalog().expect("a set").releases_with(published.artifact("1.0.0")).next().cloned();
    node.input(Input::Operator(OperatorCommand::Fetch(release.expect("listed"))));
    assert_eq!(published.versions(&node.removed()), ["1.1.0", "1.2.0"]);
}

#[test]
fn a_requested_artifact_stays_a_week_across_restarts() {
    let published = PublishedReleases::new();
    let role = || RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut node = published.node(role(), MetadataMemory::default(), &[]);
    let artifact = published.artifact("1.0.0");
    let release = node.engine.catalog().expect("a set").releases_with(artifact).next().cloned().expect("listed");
    let effects = node.engine.handle(Input::Operator(OperatorCommand::Fetch(release)), node.now);
    let pins: Vec<(Digest, UtcTime)> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Store(StoreEffect::Pin { artifact, until }) => Some((*artifact, *until)),
            _ => None,
        })
        .collect();
    assert_eq!(pins, [(artifact, start().plus_days(7))]);

    let mut node = published.node(role(), MetadataMemory::default(), &[]);
    node.input(Input::Restore(Box::new(SavedState { pins, ..SavedState::default() })));
    assert_eq!(published.versions(&node.removed()), ["1.1.0", "1.2.0"]);
    node.now.wall = start().plus_days(8);
    assert!(node.removed().contains(&artifact));
    let unpin = Effect::Store(StoreEffect::Unpin { artifact });
    assert!(node.effects.iter().any(|effect| format!("{effect:?}") == format!("{unpin:?}")));
}

#[test]
fn nothing_goes_while_a_key_is_known_to_be_misused() {
    let published = PublishedReleases::new();
    let mut memory = MetadataMemory::default();
    let path = published.repository.view().releases[0].path.clone();
    memory.targets.insert(path, Digest::of(b"what was signed at first"));
    for role in
        [RetentionRole::Seed, RetentionRole::Mirror, RetentionRole::Installs { current: "1.4.0", previous: None }]
    {
        let mut node = published.node(role, memory.clone(), &[]);
        assert_eq!(node.removed(), BTreeSet::new());
    }
}

#[test]
fn a_mirror_over_its_limit_keeps_fewer_old_releases_but_always_the_one_before() {
    let published = PublishedReleases::new();
    // Each artifact is 5 bytes.
    for (limit, gone) in [
        (None, vec!["1.0.0"]),
        (Some(20), vec!["1.0.0"]),
        (Some(19), vec!["1.0.0", "1.1.0"]),
        (Some(14), vec!["1.0.0", "1.1.0", "1.2.0"]),
        (Some(1), vec!["1.0.0", "1.1.0", "1.2.0"]),
    ] {
        let mut node = published.node(RetentionRole::Mirror, MetadataMemory::default(), &[]);
        node.configure(LiveSettings { keep_releases: 4, cache_limit_bytes: limit, ..LiveSettings::default() });
        assert_eq!(published.versions(&node.removed()), gone, "{limit:?}");
    }
}

#[test]
fn a_cache_limit_removes_nothing_that_a_seed_or_an_install_needs() {
    let published = PublishedReleases::new();
    let mut seed = published.node(RetentionRole::Seed, MetadataMemory::default(), &[]);
    seed.configure(LiveSettings { cache_limit_bytes: Some(1), ..LiveSettings::default() });
    assert_eq!(seed.removed(), BTreeSet::new());
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut peer = published.node(role, MetadataMemory::default(), &[]);
    peer.configure(LiveSettings { cache_limit_bytes: Some(1), ..LiveSettings::default() });
    assert_eq!(published.versions(&peer.removed()), ["1.0.0", "1.1.0", "1.2.0"]);
}

#[test]
fn everything_that_is_here_has_a_reason_or_goes() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.2.0") };
    let node = published.node(role, MetadataMemory::default(), &[]);
    let mut why: Vec<_> = node.engine.inventory().into_iter().map(|held| (held.artifact, held.need)).collect();
    why.sort_by_key(|(artifact, _)| VERSIONS.iter().position(|version| published.artifact(version) == *artifact));
    let why: Vec<_> = why.into_iter().map(|(_, need)| need).collect();
    assert_eq!(why, [None, None, Some(Need::Previous), None, Some(Need::Installed)]);
}

#[test]
fn manual_collection_does_not_wait_and_lists_what_it_removes() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut node = published.node(role, MetadataMemory::default(), &[]);
    assert_eq!(node.unneeded().iter().map(|held| held.length).collect::<Vec<_>>(), [5, 5, 5]);
    let effects = node.engine.handle(Input::Operator(OperatorCommand::CollectGarbage), node.now);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Store(StoreEffect::Remove { .. }))));
    assert_eq!(node.unneeded(), []);
}

#[test]
fn neighbours_are_notified_and_late_requests_are_no_alarm() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut node = published.node(role, MetadataMemory::default(), &[]);
    node.connect();
    let say = |message| Input::Swarm(SwarmInput::Control { peer: neighbour(), message });
    let artifact = published.artifact("1.0.0");
    let block = BlockRange { offset: 0, length: 5 };
    node.input(say(ControlMessage::Announce { handle: 9, artifact, wants: true, have: vec![0] }));
    node.input(say(ControlMessage::Request { handle: 9, block }));
    let sends = |node: &RetainingMachine| {
        node.effects.iter().filter(|effect| matches!(effect, Effect::Swarm(SwarmEffect::SendBlock { .. }))).count()
    };
    assert_eq!(sends(&node), 1);
    assert!(node.removed().contains(&artifact));
    assert_eq!(node.count_sent(|message| matches!(message, ControlMessage::Forget { .. })), 1);
    // Queued blocks can no longer be read, and newly requested ones are not stored.
    let reason = "it is not in the store".to_owned();
    node.input(Input::Swarm(SwarmInput::BlockUnreadable { peer: neighbour(), artifact, block, reason }));
    node.input(say(ControlMessage::Request { handle: 9, block }));
    assert_eq!((sends(&node), node.alarms()), (1, 0));
}

#[test]
fn bytes_of_removed_artifacts_still_count() {
    let published = PublishedReleases::new();
    let role = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    let mut node = published.node(role, MetadataMemory::default(), &[]);
    let artifact = published.artifact("1.0.0");
    let block = BlockRange { offset: 0, length: 5 };
    node.input(Input::Swarm(SwarmInput::BlockSent { peer: neighbour(), artifact, block }));
    assert_eq!(node.engine.fetch().totals().sent, 5);
    assert!(node.removed().contains(&artifact));
    assert_eq!(node.engine.fetch().totals().sent, 5);
}

#[test]
fn a_seed_that_holds_more_than_it_can_serve_serves_what_the_channels_offer() {
    let published = PublishedReleases::new();
    let stray = |number: u32| {
        let mut builder = ManifestBuilder::new();
        builder.update(&number.to_be_bytes());
        Arc::new(builder.finish().expect("not empty"))
    };
    // More than enough: some are left out, in the order of their digests.
    let strays: Vec<_> = (0..MAX_SESSION_ARTIFACTS).map(stray).collect();
    let mut node = published.node(RetentionRole::Seed, MetadataMemory::default(), &strays);
    assert!(node.engine.has_artifact(&published.artifact("1.4.0")));
    assert_eq!(node.alarms(), 1, "somebody is told");
    for number in 0..10 {
        let packed = stray(MAX_SESSION_ARTIFACTS + number);
        node.input(Input::ArtifactAdded(packed.clone()));
        assert!(node.engine.has_artifact(packed.artifact()));
    }
    assert!(node.engine.has_artifact(&published.artifact("1.4.0")));
}
