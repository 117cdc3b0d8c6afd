//! Tests of the facts that a node remembers, and the attacks that they stop: one engine on an in-memory disk, and a
//! publisher that signs whatever an attacker with its keys would.

use std::collections::BTreeSet;

use semver::Version;
use updraft_engine::install::Recovered;
use updraft_engine::install::plan::{GateName, Plan, PlanVerdict};
use updraft_engine::io::{
    Effect, EventKind, Input, InstallResponse, Now, PeerBan, SaveItem, StoreEffect, SwarmEffect, SwarmInput,
    TreeInspection,
};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::clock::build_date;
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::{Engine, EngineConfig};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Product, ReleaseId};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::{ManifestRef, Release};
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_protocol::tuf::{RoleName, TopRole};
use updraft_simulation::disk::{StoredFiles, config, subscription};
use updraft_simulation::repository::members::member;
use updraft_simulation::repository::{self, SignedRoles, TestRepository, offering};

mod clock;
mod joiner;
mod neighbours;
mod stolen_keys;

fn at(seconds: i64) -> UtcTime {
    build_date().plus_days(100).plus_seconds(seconds)
}

fn app() -> Product {
    "app".parse().expect("a name")
}

fn version(text: &str) -> Version {
    text.parse().expect("a version")
}

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

fn release_of(product: &Product, number: &str, salt: &str, channels: &[&str]) -> Release {
    let (release, _) = repository::release(product.as_str(), number, format!("{number} {salt}").as_bytes());
    Release { channels: channels.iter().map(|channel| channel.parse().expect("a name")).collect(), ..release }
}

fn release(number: &str, salt: &str) -> Release {
    release_of(&app(), number, salt, &["stable"])
}

/// A repository without releases, and the same in the hands of its publisher, with these, the last one on `stable`.
fn publisher(numbers: &[&str]) -> (TestRepository, TestRepository) {
    let repository = TestRepository::new(at(0));
    let mut forge = repository.clone();
    add(&mut forge, numbers);
    (repository, forge)
}

fn add(forge: &mut TestRepository, numbers: &[&str]) {
    for number in numbers {
        forge.add(&release(number, "first"), at(0));
    }
    if let Some(last) = numbers.last() {
        forge.set_channel(&offering(version(last)), at(0));
    }
}

fn set_floor(forge: &mut TestRepository, floor: Option<&str>) {
    forge.change(&RoleName::targets(), at(0), |role| {
        role.security_floor = floor.map(|floor| (app(), version(floor))).into_iter().collect();
    });
}

/// One engine and its disk.
struct EngineFixture {
    engine: Engine,
    repository: TestRepository,
    disk: StoredFiles,
    memory: MetadataMemory,
    bans: Vec<PeerBan>,
    now: Now,
    effects: Vec<Effect>,
    is_seed: bool,
}

impl EngineFixture {
    fn new(repository: TestRepository) -> Self {
        let now = Now { wall: at(0), mono_ms: 0 };
        let disk = repository.disk();
        let memory = MetadataMemory::default();
        let bans = Vec::new();
        let (engine, effects) = start(&repository, &disk, &memory, &bans, now, false);
        let mut machine = Self { engine, repository, disk, memory, bans, now, effects: Vec::new(), is_seed: false };
        machine.apply(effects);
        machine
    }

    fn restart(&mut self) {
        let (engine, effects) = start(&self.repository, &self.disk, &self.memory, &self.bans, self.now, self.is_seed);
        self.engine = engine;
        self.effects.clear();
        self.apply(effects);
    }

    fn apply(&mut self, effects: Vec<Effect>) {
        for effect in &effects {
            match effect {
                Effect::Store(StoreEffect::Save(saves)) => {
                    for save in saves {
                        match save {
                            SaveItem::Metadata { name, bytes } => {
                                drop(self.disk.metadata.insert(name.clone(), bytes.clone()));
                            }
                            SaveItem::Target { sha256, bytes } => {
                                drop(self.disk.targets.insert(*sha256, bytes.clone()));
                            }
                            SaveItem::Original => {}
                            SaveItem::Memory(learned) => {
                                for (path, entry) in &learned.targets {
                                    self.memory.targets.entry(path.clone()).or_insert(*entry);
                                }
                                self.memory.floors.extend(learned.floors.iter().cloned());
                                self.memory.clock.remembered = learned.signed_at.or(self.memory.clock.remembered);
                            }
                        }
                    }
                }
                Effect::Store(StoreEffect::SaveBan(ban)) => self.bans.push(ban.clone()),
                Effect::Store(StoreEffect::ForgetBan { peer }) => self.bans.retain(|ban| ban.peer != *peer),
                _ => {}
            }
        }
        self.effects.extend(effects);
    }

    fn input(&mut self, input: Input) {
        let effects = self.engine.handle(input, self.now);
        self.apply(effects);
    }

    fn swarm(&mut self, input: SwarmInput) {
        self.input(Input::Swarm(input));
    }

    fn take(&mut self, forged: SignedRoles) {
        let version = forged.trusted.timestamp().map(|timestamp| timestamp.version);
        self.input(Input::Published { head: forged.head, files: forged.files });
        assert_eq!(self.view().trusted.timestamp().map(|timestamp| timestamp.version), version, "{:?}", self.events());
    }

    /// Time passes, by the wall clock too.
    fn tick_at(&mut self, wall: UtcTime) {
        self.now = Now { wall, mono_ms: self.now.mono_ms + 2_000 };
        self.input(Input::Tick);
    }

    fn view(&self) -> &CatalogView {
        self.engine.catalog().expect("a set is in force")
    }

    fn decision(&self) -> &Plan {
        self.engine.subscriptions()[0].plan.as_ref().expect("it was planned")
    }

    fn events(&self) -> Vec<(EventKind, &str)> {
        let told = self.effects.iter().filter_map(|effect| match effect {
            Effect::Event(event) => Some((event.kind, event.text.as_str())),
            _ => None,
        });
        told.collect()
    }

    fn event_count(&self, kind: EventKind) -> usize {
        self.events().iter().filter(|(told, _)| *told == kind).count()
    }

    fn connect(&mut self, n: u8) {
        self.swarm(connected(n));
        let hello = Hello { root_version: 1, timestamp_version: 1, ..Hello::default() };
        self.swarm(SwarmInput::Control { peer: peer(n), message: ControlMessage::Hello(hello) });
    }

    fn sent(&self, is: impl Fn(&SwarmEffect) -> bool) -> usize {
        self.effects.iter().filter(|effect| matches!(effect, Effect::Swarm(effect) if is(effect))).count()
    }
}

fn connected(n: u8) -> SwarmInput {
    let address = "/ip4/192.0.2.1/tcp/1".to_owned();
    SwarmInput::Connected { peer: peer(n), address, outbound: true, member: member() }
}

fn start(
    repository: &TestRepository,
    disk: &StoredFiles,
    memory: &MetadataMemory,
    bans: &[PeerBan],
    now: Now,
    is_seed: bool,
) -> (Engine, Vec<Effect>) {
    let config = EngineConfig { adopt_wait_ms: 10_000, ..config(peer(100), repository, is_seed) };
    disk.start(config, now, |found| {
        found.subscriptions.push((subscription(Some("/virtual")), Recovered::default()));
        found.memory = memory.clone();
        found.bans = bans.to_vec();
    })
}

// ---- immutable releases -------------------------------------------------------------------------

#[test]
fn a_release_that_changes_is_refused_and_the_rest_of_the_set_stays_in_effect() {
    let (repository, mut forge) = publisher(&["1.0.0", "1.1.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
    // Only the manifest differs: the artifact's hash is the same.
    let first = release("1.1.0", "first");
    let changed = Release { manifest: ManifestRef { sha256: Digest::ZERO, length: 100 }, ..first.clone() };
    forge.add(&changed, at(0));
    machine.take(forge.sign(at(1)));
    let view = machine.view();
    assert_eq!(view.altered, BTreeSet::from([first.path.clone()]));
    assert_eq!(view.releases.iter().map(|r| r.id.version.clone()).collect::<Vec<_>>(), [version("1.0.0")]);
    assert!(!view.lists_artifact(&first.artifact));
    assert!(!view.altered.is_empty() && view.refused.keys().eq(&view.altered), "{:?}", view.refused);
    assert_eq!(machine.decision().verdict, PlanVerdict::Nothing);
    assert!(machine.engine.subscriptions()[0].state() == updraft_engine::io::InstallState::Idle);
    assert_eq!(machine.event_count(EventKind::ReleaseAltered), 1);
    machine.take(forge.sign(at(2)));
    assert_eq!(machine.event_count(EventKind::ReleaseAltered), 1, "an alarm is told once, not with every head");
}

#[test]
fn a_release_that_was_taken_away_and_comes_back_different_is_refused_after_a_restart_too() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    let path = release("1.0.0", "first").path;
    let retire = |role: &mut updraft_protocol::tuf::Targets| drop(role.targets.remove(&path));
    forge.change(&RoleName::releases(&app()), at(0), retire);
    machine.take(forge.sign(at(1)));
    assert!(machine.view().releases.is_empty() && machine.view().altered.is_empty());
    machine.restart();
    forge.add(&release("1.0.0", "second"), at(0));
    machine.take(forge.sign(at(2)));
    assert_eq!(machine.event_count(EventKind::ReleaseAltered), 1);
    assert!(machine.view().releases.is_empty());
    machine.restart();
    assert!(machine.view().releases.is_empty(), "what is on disk is judged by the same memory");
    forge.add(&release("1.0.0", "first"), at(0));
    machine.take(forge.sign(at(3)));
    assert_eq!(machine.view().releases.len(), 1, "the release that it always was");
    assert!(machine.view().altered.is_empty());
}

#[test]
fn a_retired_version_is_given_to_no_other_file() {
    let (repository, mut forge) = publisher(&["1.0.0", "1.1.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    let first = release("1.0.0", "first");
    forge.change(&RoleName::releases(&app()), at(0), |role| drop(role.targets.remove(&first.path)));
    machine.take(forge.sign(at(1)));
    for number in ["1.0.0", "1.0.0+rebuilt"] {
        let id = ReleaseId { version: version(number), ..first.id.clone() };
        let file_name = "other-name.bin".parse().expect("a file name");
        let other = Release { path: id.path(&file_name), file_name, id, ..release("1.0.0", "second") };
        assert!(!machine.engine.memory().permits(&other.path, &other.to_target()), "no seed signs it");
        forge.add(&other, at(0));
    }
    machine.take(forge.sign(at(2)));
    assert_eq!(machine.view().altered.len(), 2);
    assert_eq!(machine.view().releases.len(), 1, "only 1.1.0");
    assert!(machine.engine.memory().permits(&first.path, &first.to_target()), "the same may come back");
}

#[test]
fn memory_is_saved_before_the_set_that_it_comes_from() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.effects.clear();
    machine.take(forge.sign(at(0)));
    let saves: Vec<&SaveItem> = machine
        .effects
        .iter()
        .filter_map(|effect| if let Effect::Store(StoreEffect::Save(saves)) = effect { Some(saves) } else { None })
        .flatten()
        .collect();
    let memory = saves.iter().position(|save| matches!(save, SaveItem::Memory(_))).expect("something was learned");
    let timestamp = saves
        .iter()
        .position(|save| matches!(save, SaveItem::Metadata { name, .. } if name == "timestamp.json"))
        .expect("the set was saved");
    assert!(memory < timestamp, "{saves:?}");
    machine.effects.clear();
    machine.take(forge.sign(at(0)));
    let again = machine.effects.iter().any(|effect| match effect {
        Effect::Store(StoreEffect::Save(saves)) => saves.iter().any(|save| matches!(save, SaveItem::Memory(_))),
        _ => false,
    });
    assert!(!again, "what is known is not written again");
}

#[test]
fn another_products_publisher_cannot_define_a_release_first() {
    let (repository, mut forge) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    let honest = release("1.0.0", "first");
    // The channels role is trusted for channels only, so its targets for releases do not resolve.
    forge.change(&RoleName::channels(), at(0), |role| {
        role.targets.insert(honest.path.clone(), release("1.0.0", "stolen").to_target());
    });
    machine.take(forge.sign(at(0)));
    add(&mut forge, &["1.0.0"]);
    machine.take(forge.sign(at(1)));
    assert_eq!(machine.view().releases.len(), 1);
    assert_eq!(machine.event_count(EventKind::ReleaseAltered), 0);
}

// ---- floors -------------------------------------------------------------------------------------

#[test]
fn a_floor_holds_though_later_metadata_lowers_or_drops_it() {
    let (repository, mut forge) = publisher(&["1.0.0", "1.1.0"]);
    let mut machine = EngineFixture::new(repository);
    set_floor(&mut forge, Some("1.1.0"));
    machine.take(forge.sign(at(0)));
    for (second, floor) in [(1, Some("1.0.0")), (2, None)] {
        set_floor(&mut forge, floor);
        let mut back = offering(version("1.0.0"));
        back.offers[0].allows_downgrade = true;
        forge.set_channel(&back, at(0));
        machine.take(forge.sign(at(second)));
        machine.restart();
        assert_eq!(machine.decision().blocked_by().map(|gate| gate.name), Some(GateName::Floor), "{floor:?}");
    }
    machine.effects.clear();
    machine.take(forge.sign(at(3)));
    assert_eq!(machine.event_count(EventKind::FloorHeld), 0, "told once, when the targets role changes");
    set_floor(&mut forge, Some("0.1.0"));
    machine.take(forge.sign(at(4)));
    assert_eq!(machine.event_count(EventKind::FloorHeld), 1);
}

#[test]
fn only_a_root_that_replaces_the_targets_key_lowers_a_floor() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    set_floor(&mut forge, Some("20.0.0"));
    machine.take(forge.sign(at(0)));
    assert_eq!(machine.decision().verdict, PlanVerdict::Blocked);
    set_floor(&mut forge, Some("1.0.0"));
    forge.rotate(TopRole::Targets, at(1));
    machine.take(forge.sign(at(1)));
    assert_eq!(machine.view().floors.get(&app()), Some(&version("1.0.0")));
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
    machine.restart();
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
}

// ---- cost ---------------------------------------------------------------------------------------

#[test]
fn inspecting_an_installed_tree_plans_nothing() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    machine.take(forge.sign(at(0)));
    // The metadata expires, which only a plan finds out.
    machine.now.wall = at(0).plus_days(30);
    let answer = InstallResponse::Inspected { release_dir: "1.0.0".to_owned(), found: TreeInspection::default() };
    machine.input(Input::Install { directory: "/virtual".to_owned(), response: answer });
    assert_eq!(machine.decision().verdict, PlanVerdict::Install);
    machine.tick_at(machine.now.wall);
    assert_eq!(machine.decision().verdict, PlanVerdict::Blocked);
}
