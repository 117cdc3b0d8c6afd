//! Tests of when a node fetches a patch, and that no failure of a patch prevents an update.

pub(super) mod bases;
mod chains;
mod equal_artifacts;

use std::sync::Arc;

use updraft_engine::Engine;
use updraft_engine::install::Recovered;
use updraft_engine::io::{
    ActivationSettings, Effect, EventKind, FailureCause, HealthPolicy, HealthProbe, Input, InstallEffect,
    InstallResponse, InstalledRelease, Now, PatchStep, StepFailure, StoreEffect, SwarmEffect, SwarmInput,
};
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::members::TicketClaims;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::ArtifactFormat;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{ControlMessage, Hello};
use updraft_simulation::disk::{config, subscription};
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::{claims, member};

const DIRECTORY: &str = "/opt/app";

/// A time after the date of any build. An earlier clock is not trusted, and blocks installs.
fn start() -> UtcTime {
    UtcTime::from_unix(1_900_000_000)
}

fn neighbour() -> PeerId {
    PeerId::from_bytes(&[3; 8]).expect("in bounds")
}

/// A node that runs 1.0.0. The channel is at 1.1.0, and there is a patch.
struct PatchingNode {
    new: Arc<Manifest>,
    patch: Arc<Manifest>,
    repository: Digest,
    engine: Engine,
    now: Now,
    effects: Vec<Effect>,
}

impl PatchingNode {
    /// A node that `holds` the old artifact, and has a neighbour. The new artifact has 100,000 bytes.
    fn new(holds: bool, patch_bytes: usize) -> Self {
        Self::with_level(holds, patch_bytes, None)
    }

    fn with_level(holds: bool, patch_bytes: usize, level: Option<u8>) -> Self {
        Self::with_activation(holds, patch_bytes, level, ActivationSettings::default())
    }

    fn with_activation(holds: bool, patch_bytes: usize, level: Option<u8>, activation: ActivationSettings) -> Self {
        let mut repository = TestRepository::new(start());
        repository.format = level.map_or(ArtifactFormat::File, |_| ArtifactFormat::TarZst);
        let old = repository.publish("1.0.0", &vec![0; 100_000], start());
        let new = repository.publish("1.1.0", &vec![1; 100_000], start());
        let patch = repository.add_patch((&old, &new), &vec![2; patch_bytes], level, start());
        Self::start(&repository, holds, &old, new, patch, activation)
    }

    fn start(
        repository: &TestRepository,
        holds: bool,
        old: &Arc<Manifest>,
        new: Arc<Manifest>,
        patch: Arc<Manifest>,
        activation: ActivationSettings,
    ) -> Self {
        Self::start_with(claims("shop"), repository, holds, old, new, patch, activation)
    }

    fn start_with(
        claims: TicketClaims,
        repository: &TestRepository,
        holds: bool,
        old: &Arc<Manifest>,
        new: Arc<Manifest>,
        patch: Arc<Manifest>,
        activation: ActivationSettings,
    ) -> Self {
        let installed = InstalledRelease {
            version: "1.0.0".parse().expect("valid"),
            artifact: *old.artifact(),
            release_dir: "1".into(),
        };
        let recovered = Recovered { installed: Some(installed), settings: activation, ..Recovered::default() };
        let held = holds.then(|| (old.clone(), Some(Bitmap::full(old.piece_count()))));
        let config = config(PeerId::from_bytes(&[1; 8]).expect("in bounds"), repository, false);
        let grant = repository.grant(&config.me, claims, start());
        let now = Now { wall: start(), mono_ms: 0 };
        let id = config.repository;
        let (engine, effects) = repository.disk().start(config, now, |found| {
            found.membership.grant = Some(grant);
            found.artifacts.extend(held);
            found.subscriptions.push((subscription(Some(DIRECTORY)), recovered));
        });
        let mut node = Self { new, patch, repository: id, engine, now, effects };
        let address = "/ip4/192.0.2.1/tcp/1".to_owned();
        let peer = neighbour();
        let member = member();
        node.input(Input::Swarm(SwarmInput::Connected { peer, address, outbound: false, member }));
        let message = ControlMessage::Hello(Hello::default());
        node.input(Input::Swarm(SwarmInput::Control { peer: neighbour(), message }));
        node
    }

    fn input(&mut self, input: Input) {
        self.effects.extend(self.engine.handle(input, self.now));
    }

    /// The last request for the manifest of `file`.
    fn request_for(&self, file: &Manifest) -> Option<u64> {
        let wanted = MetaFile::Manifest { sha256: Digest::of(&file.encode()) };
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Swarm(SwarmEffect::RequestMeta { request_id, request, .. }) if request.file == wanted => {
                Some(*request_id)
            }
            _ => None,
        })
    }

    fn respond(&mut self, request_id: u64, response: MetaResponse) {
        self.input(Input::Swarm(SwarmInput::MetaResponded { peer: neighbour(), request_id, result: Ok(response) }));
    }

    /// Has the neighbour respond to a request for the manifest of `file`, and the store open it with `result`. Returns
    /// false if there was no request.
    fn open(&mut self, file: &Arc<Manifest>, result: Result<Bitmap, String>) -> bool {
        let Some(request_id) = self.request_for(file) else { return false };
        self.respond(request_id, MetaResponse::File(file.encode()));
        self.input(Input::ArtifactOpened { manifest: file.clone(), result });
        true
    }

    /// The patch arrives as a whole.
    fn fetch_patch(&mut self) {
        let patch = self.patch.clone();
        assert!(self.open(&patch, Ok(Bitmap::full(patch.piece_count()))), "the patch is wanted");
    }

    /// The patches that the store was instructed to apply.
    fn applied(&self) -> Vec<&PatchStep> {
        let steps = self.effects.iter().filter_map(|effect| match effect {
            Effect::Store(StoreEffect::Patch { step, .. }) => Some(step),
            _ => None,
        });
        steps.collect()
    }

    fn patched(&mut self, result: Result<Arc<Manifest>, StepFailure>) {
        let artifact = *self.new.artifact();
        self.input(Input::Patched { artifact, result });
    }

    /// The patch arrives, and `current` points at the release that it makes.
    fn switches_by_patch(&mut self) {
        self.fetch_patch();
        assert!(matches!(self.steps()[..], [InstallEffect::Stage { patch: Some(_), .. }]), "{:?}", self.steps());
        self.staged(Ok(None));
        let Some(InstallEffect::Switch { transaction, .. }) = self.steps().pop() else { panic!("no switch") };
        let transaction = transaction.clone();
        assert!(self.applied().is_empty(), "it would delay the switch");
        self.install(InstallResponse::Switched { transaction, result: Ok(()) });
    }

    fn installs_the_patch(&mut self) {
        self.switches_by_patch();
        assert_eq!(self.emitted(EventKind::Installed), ["installed 1.1.0 over 1.0.0"]);
        assert!(self.applied().is_empty(), "no other node needs the artifact");
    }

    /// The neighbour begins to download the whole new release.
    fn is_asked_for_the_artifact(&mut self) {
        let artifact = *self.new.artifact();
        let have = Bitmap::empty(self.new.piece_count()).as_bytes().to_vec();
        let message = ControlMessage::Announce { handle: 0, artifact, wants: true, have };
        self.input(Input::Swarm(SwarmInput::Control { peer: neighbour(), message }));
    }

    fn open_whole(&mut self, file: &Arc<Manifest>) {
        assert!(self.open(file, Ok(Bitmap::full(file.piece_count()))), "it is wanted");
    }

    /// The length of the chain of patches that the installer was last instructed to apply to the installed tree.
    fn staged_chain(&self) -> Option<usize> {
        let Some(InstallEffect::Stage { patch, .. }) = self.steps().pop() else { return None };
        Some(patch.as_ref()?.chain().count())
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now.mono_ms += 1_000;
            self.input(Input::Tick);
        }
    }

    /// The whole artifact is fetched, and then this node has it.
    fn fetches_the_whole(&mut self) {
        let new = self.new.clone();
        self.wait(5);
        assert!(self.open(&new, Ok(Bitmap::full(new.piece_count()))), "the artifact is wanted");
        assert!(self.engine.has_artifact(new.artifact()));
        assert!(self.applied().len() <= 1, "a patch that failed is not tried again");
    }

    /// The install effects, without inspections and collections.
    fn steps(&self) -> Vec<&InstallEffect> {
        let steps = self.effects.iter().filter_map(|effect| match effect {
            Effect::Install { effect: InstallEffect::Inspect { .. } | InstallEffect::Collect { .. }, .. } => None,
            Effect::Install { effect, .. } => Some(effect),
            _ => None,
        });
        steps.collect()
    }

    /// The installer has made the new tree, or could not.
    fn staged(&mut self, result: Result<Option<String>, StepFailure>) {
        let Some(InstallEffect::Stage { transaction, .. }) = self.steps().pop() else {
            panic!("nothing is staged: {:?}", self.steps())
        };
        self.install(InstallResponse::Staged { transaction: transaction.clone(), result });
    }

    fn install(&mut self, response: InstallResponse) {
        self.input(Input::Install { directory: DIRECTORY.to_owned(), response });
    }

    fn emitted(&self, kind: EventKind) -> Vec<&str> {
        let events = self.effects.iter().filter_map(|effect| match effect {
            Effect::Event(event) if event.kind == kind => Some(event.text.as_str()),
            _ => None,
        });
        events.collect()
    }
}

fn failure(reason: &str, fault: FailureCause) -> StepFailure {
    StepFailure { reason: reason.to_owned(), cause: fault }
}

#[test]
fn a_patch_is_fetched_applied_and_counts_as_the_artifact() {
    let mut node = PatchingNode::new(true, 1_000);
    node.fetch_patch();
    let [step] = node.applied()[..] else { panic!("it is applied once") };
    assert_eq!((step.patch.sha256, step.to.artifact), (*node.patch.artifact(), *node.new.artifact()));
    let new = node.new.clone();
    assert!(!node.engine.has_artifact(new.artifact()));
    node.patched(Ok(new.clone()));
    assert!(node.engine.has_artifact(new.artifact()));
    assert!(!node.open(&new, Err(String::new())), "nobody is asked for the artifact");
    let how = "app 1.1.0 (any) is complete and verified, made with a patch from 1.0.0: 1000 B instead of 97.6 KiB";
    assert_eq!(node.emitted(EventKind::FetchComplete), [how]);
    let how = "fetching app 1.1.0 (any) as a patch from 1.0.0: 1000 B instead of 97.6 KiB";
    assert_eq!(node.emitted(EventKind::FetchStarted), [how]);
    let kept = node.engine.inventory().into_iter().find(|held| held.artifact == *node.patch.artifact());
    assert!(kept.expect("held").need.is_some(), "it is there for others");
}

#[test]
fn a_patch_is_left_alone_if_it_needs_what_is_not_here_or_saves_nothing() {
    for mut node in [PatchingNode::new(false, 1_000), PatchingNode::new(true, 100_000)] {
        let patch = node.patch.clone();
        assert!(!node.open(&patch, Err(String::new())));
        node.fetches_the_whole();
        let how = node.engine.describe_fetch(node.new.artifact());
        assert_eq!(how.as_deref(), Some("fetched as a whole: no patch from what is here saves anything"));
    }
}

#[test]
fn an_update_without_any_patch_says_so() {
    let mut repository = TestRepository::new(start());
    let old = repository.publish("1.0.0", &[0; 1_000], start());
    let new = repository.publish("1.1.0", &[1; 1_000], start());
    let mut node = PatchingNode::start(&repository, true, &old, new.clone(), new, ActivationSettings::default());
    node.fetches_the_whole();
    let how = node.engine.describe_fetch(node.new.artifact());
    assert_eq!(how.as_deref(), Some("fetched as a whole: it has no patch"));
}

#[test]
fn a_patch_that_cannot_be_applied_costs_no_update() {
    let mut node = PatchingNode::new(true, 1_000);
    node.fetch_patch();
    node.patched(Err(failure("the disk is full", FailureCause::Environment)));
    assert!(node.emitted(EventKind::FetchStopped)[0].contains("the disk is full; fetching the whole release"));
    node.fetches_the_whole();
}

#[test]
fn a_patch_that_the_store_refuses_costs_no_update() {
    let mut node = PatchingNode::new(true, 1_000);
    let patch = node.patch.clone();
    assert!(node.open(&patch, Err("the disk is full".to_owned())));
    node.fetches_the_whole();
}

#[test]
fn a_patch_that_nobody_sends_is_given_up_after_a_while() {
    let mut node = PatchingNode::new(true, 1_000);
    let patch = node.patch.clone();
    assert!(node.open(&patch, Ok(Bitmap::empty(patch.piece_count()))));
    for _ in 0..65 {
        assert!(node.emitted(EventKind::FetchStopped).is_empty() || node.now.mono_ms >= 60_000);
        node.now.mono_ms += 1_000;
        node.input(Input::Tick);
    }
    assert!(node.emitted(EventKind::FetchStopped)[0].contains("no peer sends it"));
    node.fetches_the_whole();
}

#[test]
fn a_neighbour_that_lacked_a_manifest_is_retried_as_soon_as_it_downloads_the_release() {
    let mut node = PatchingNode::new(false, 1_000);
    let new = node.new.clone();
    let first = node.request_for(&new).expect("it is wanted");
    node.respond(first, MetaResponse::NotFound);
    node.input(Input::Tick);
    assert_eq!(node.request_for(&new), Some(first), "there is nobody else to ask");
    let artifact = *new.artifact();
    let have = Bitmap::empty(new.piece_count()).as_bytes().to_vec();
    let message = ControlMessage::Announce { handle: 0, artifact, wants: true, have };
    node.input(Input::Swarm(SwarmInput::Control { peer: neighbour(), message }));
    assert!(node.request_for(&new) > Some(first));
}

#[test]
fn an_unsigned_manifest_is_refused_and_its_sender_banned() {
    let mut node = PatchingNode::new(false, 1_000);
    let wanted = node.request_for(&node.new).expect("it is wanted");
    let other = node.patch.encode();
    node.respond(wanted, MetaResponse::File(other));
    assert!(!node.effects.iter().any(|effect| matches!(effect, Effect::Store(StoreEffect::Open { .. }))));
    assert!(node.effects.iter().any(|effect| matches!(effect, Effect::Swarm(SwarmEffect::Ban { .. }))));
}

#[test]
fn a_tree_is_installed_from_its_patch_and_packed_only_for_a_neighbour() {
    // The old tree is enough: its artifact may be gone.
    for holds in [true, false] {
        let mut node = PatchingNode::with_level(holds, 1_000, Some(9));
        node.installs_the_patch();
        node.wait(60);
        assert!(node.applied().is_empty() && node.request_for(&node.new).is_none());
        assert!(
            node.engine.inventory().iter().all(|stored| stored.need.is_some()),
            "a repair needs the patch and its base"
        );
        node.is_asked_for_the_artifact();
        let directory = node.effects.iter().find_map(|effect| match effect {
            Effect::Store(StoreEffect::Patch { directory, .. }) => directory.as_deref(),
            _ => None,
        });
        assert_eq!(directory, Some(DIRECTORY));
        node.patched(Ok(node.new.clone()));
        assert!(node.engine.has_artifact(node.new.artifact()));
    }
}

#[test]
fn a_request_for_its_manifest_has_the_artifact_made_but_never_downloaded() {
    let mut node = PatchingNode::with_level(true, 1_000, Some(9));
    node.installs_the_patch();
    let file = MetaFile::Manifest { sha256: Digest::of(&node.new.encode()) };
    let request = MetaRequest { repository: node.repository, file, limit: None };
    node.input(Input::Swarm(SwarmInput::MetaRequested { channel: 1, peer: neighbour(), request }));
    assert_eq!(node.applied().len(), 1);
    node.patched(Err(failure("a file was changed", FailureCause::Release)));
    node.is_asked_for_the_artifact();
    node.wait(5);
    assert_eq!((node.request_for(&node.new), node.applied().len()), (None, 1));
}

#[test]
fn an_artifact_for_other_nodes_waits_for_free_space() {
    let mut node = PatchingNode::with_level(true, 1_000, Some(9));
    node.installs_the_patch();
    node.is_asked_for_the_artifact();
    node.patched(Err(failure("the disk is full", FailureCause::Environment)));
    node.wait(50);
    assert_eq!((node.request_for(&node.new), node.applied().len()), (None, 1), "nothing is fetched or tried");
    let how = node.engine.describe_fetch(node.new.artifact());
    assert_eq!(how.as_deref(), Some("fetched as a patch from 1.0.0: 1000 B instead of 97.6 KiB"));
    node.wait(20);
    assert_eq!(node.applied().len(), 2);
    node.patched(Ok(node.new.clone()));
    assert!(node.engine.has_artifact(node.new.artifact()));
    assert_eq!(node.request_for(&node.new), None);
}

#[test]
fn a_release_is_not_packed_while_it_is_checked() {
    let health = HealthPolicy {
        check: HealthProbe::Http("http://127.0.0.1:1/".to_owned()),
        interval_ms: 1_000,
        timeout_ms: 500,
        successes: 1,
        failures: 1,
        monitor_interval_ms: 60_000,
        start_timeout_ms: 40_000,
        probation_ms: 40_000,
    };
    let mut node = PatchingNode::with_activation(
        true,
        1_000,
        Some(9),
        ActivationSettings { health: Some(health), ..ActivationSettings::default() },
    );
    node.switches_by_patch();
    node.is_asked_for_the_artifact();
    node.wait(30);
    assert!(node.emitted(EventKind::Installed).is_empty(), "it is still checked");
    assert_eq!((node.request_for(&node.new), node.applied().len()), (None, 0), "nothing is fetched or tried");
}

#[test]
fn a_tree_that_cannot_be_patched_is_unpacked() {
    let mut node = PatchingNode::with_level(true, 1_000, Some(9));
    node.fetch_patch();
    node.staged(Err(failure("a file was changed", FailureCause::Environment)));
    assert_eq!(node.applied().len(), 1);
    node.patched(Ok(node.new.clone()));
    let last = node.steps().pop();
    assert!(matches!(last, Some(InstallEffect::Stage { patch: None, .. })), "{last:?}");
}

#[test]
fn a_patch_from_a_single_file_to_a_directory_needs_the_old_artifact() {
    let mut repository = TestRepository::new(start());
    let old = repository.publish("1.0.0", &vec![0; 100_000], start());
    repository.format = ArtifactFormat::TarZst;
    let new = repository.publish("1.1.0", &vec![1; 100_000], start());
    let patch = repository.add_patch((&old, &new), &[2; 1_000], Some(9), start());
    let node = |holds| {
        PatchingNode::start(&repository, holds, &old, new.clone(), patch.clone(), ActivationSettings::default())
    };

    let mut with = node(true);
    with.fetch_patch();
    assert_eq!((with.steps().len(), with.applied().len()), (0, 1), "the store makes the artifact first");
    let mut without = node(false);
    assert_eq!(without.request_for(&patch), None);
    without.fetches_the_whole();
}

#[test]
fn the_tree_patch_error_is_named_if_the_artifact_cannot_be_made_either() {
    let mut node = PatchingNode::with_level(true, 1_000, Some(9));
    node.fetch_patch();
    node.staged(Err(failure("a file was changed", FailureCause::Environment)));
    node.patched(Err(failure("this is not what the patch starts from", FailureCause::Release)));
    assert!(node.emitted(EventKind::FetchStopped)[0].contains("a file was changed; fetching the whole release"));
}

#[test]
fn a_disk_that_stays_full_costs_no_patch_and_raises_one_alarm() {
    let mut node = PatchingNode::with_level(true, 1_000, Some(9));
    node.fetch_patch();
    let mut tries = 0;
    for second in 0..1_300 {
        let staged = node.steps().iter().filter(|step| matches!(step, InstallEffect::Stage { .. })).count();
        if staged > tries {
            tries = staged;
            node.staged(Err(failure("the disk is full", FailureCause::NoSpace)));
        }
        assert!(second > 600 || node.emitted(EventKind::Alarm).is_empty(), "it may pass");
        node.wait(1);
    }
    assert!(tries > 5, "{tries}");
    assert_eq!(node.emitted(EventKind::FetchStarted).len(), 1, "it is fetched once");
    assert_eq!((node.applied().len(), node.request_for(&node.new)), (0, None), "a whole release needs more room");
    let alarms = node.emitted(EventKind::Alarm);
    assert_eq!(alarms, ["this machine has been unable to update for 10m: app: the disk is full"]);
}
