//! A model of what surrounds the machine: disk, planner and shells. The tests are in the modules below.

use std::collections::BTreeMap;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::Labels;
use updraft_protocol::time::UtcTime;

use super::backoff::MAX_BACKOFF_MS;
use super::health::WATCHDOG_MS;
use super::maintenance::OwnWindows;
use super::plan::{Gate, GateReason, InstallRequest, PlanAction, PlanVerdict};
use super::*;
use crate::io::samples::release;
use crate::io::{
    Activation, CheckResult, CommandRefusal, DiskState, FailureCause, HealthPolicy, HealthProbe, Now, RollbackOptions,
    StartMethod, StepFailure,
};

mod any_order;
mod attempts;
mod damage;
mod health;
mod hook;
mod operator;
mod recovery;
mod shells;

const DIRECTORY: &str = "/opt/app";

fn spec() -> SubscriptionSpec {
    SubscriptionSpec {
        product: "app".parse().expect("a name"),
        channel: Channel::stable(),
        directory: Some(DIRECTORY.to_owned()),
        builds: Builds::Own,
    }
}

fn settings() -> ActivationSettings {
    let health = HealthPolicy {
        check: HealthProbe::Http("http://127.0.0.1:1/".to_owned()),
        interval_ms: 1_000,
        timeout_ms: 500,
        successes: 2,
        failures: 2,
        monitor_interval_ms: 60_000,
        start_timeout_ms: 10_000,
        probation_ms: 10_000,
    };
    let starter = StartMethod::Command(vec!["/bin/start".to_owned()]);
    ActivationSettings {
        activation: Some(Activation { starter, timeout_ms: 5_000 }),
        health: Some(health),
        max_attempts: 3,
        ..ActivationSettings::default()
    }
}

fn closed(name: GateName, reason: GateReason) -> Gate {
    Gate { name, open: false, reason, opens_at: None }
}

/// Calls `act` with the context of a node that has no metadata.
fn with_context<T>(now: Now, act: impl FnOnce(&PlanContext<'_>) -> T) -> T {
    let platform = &Platform::any();
    let labels = &Labels::new();
    let windows = &OwnWindows::default();
    act(&PlanContext {
        view: None,
        platform,
        labels,
        node_id: b"node",
        windows,
        turn_denial: None,
        metadata_deadline_ms: None,
        now,
    })
}

/// Something that a shell is busy with.
#[derive(Debug, Clone)]
enum Open {
    Stage(String),
    Switch(String, String),
    /// With the time at which it was asked.
    Activate(String, u64),
    Check(String, u32),
    /// A step that is not taken, since the journal line before it could not be written.
    Refused(Box<Open>),
}

/// How a shell answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Good,
    Bad,
    Place,
    /// Nobody could be asked to start it.
    Starter,
}

/// A disk, a planner that always wants the newest release, and shells that answer when they are told to.
struct World {
    subscription: Subscription,
    settings: ActivationSettings,
    newest: u64,
    now_ms: u64,
    open: Vec<Open>,
    /// Starts and checks whose answers are late.
    late: Vec<Open>,
    /// The journal cannot be written.
    is_full: bool,
    /// What is written to it once it can.
    unwritten: Vec<JournalEntry>,
    current: Option<String>,
    journal: Option<JournalEntry>,
    installed: Option<InstalledRelease>,
    previous: Option<InstalledRelease>,
    quarantine: BTreeMap<Digest, String>,
    /// Time that passed in probation since a transaction entered it, as far as anybody watched.
    watched_ms: u64,
    /// The node is what is installed: to start a release is to start the node from `current`.
    is_own: bool,
    /// Starts of each transaction on its way forward.
    starts: BTreeMap<String, u32>,
    /// What was installed once, and is there still.
    proved: Vec<InstalledRelease>,
    ends: Vec<EventKind>,
    last_check: Option<bool>,
    transactions: u64,
    restarts: u32,
}

impl World {
    fn new(settings: ActivationSettings) -> Self {
        let found = Recovered { settings: settings.clone(), ..Recovered::default() };
        let subscription = Subscription::restore(spec(), found, 0);
        Self {
            subscription,
            settings,
            newest: 0,
            now_ms: 0,
            open: Vec::new(),
            late: Vec::new(),
            is_full: false,
            unwritten: Vec::new(),
            current: None,
            journal: None,
            installed: None,
            previous: None,
            quarantine: BTreeMap::new(),
            watched_ms: 0,
            is_own: false,
            starts: BTreeMap::new(),
            proved: Vec::new(),
            ends: Vec::new(),
            last_check: None,
            transactions: 0,
            restarts: 0,
        }
    }

    /// Carries out the first `most` effects: a crash swallows the others.
    fn carry_out(&mut self, most: usize) {
        if self.subscription.needs_plan() {
            self.plan_locally();
        }
        self.subscription.switch_when_cleared(None, self.now());
        for effect in self.subscription.take_effects().into_iter().take(most) {
            match effect {
                Effect::Journal(line) => {
                    self.is_said(&line);
                    self.unwritten.push(*line);
                    self.make_room(!self.is_full);
                }
                Effect::Install { effect: InstallEffect::Stage { transaction, .. }, .. } => {
                    self.ask(Open::Stage(transaction));
                }
                Effect::Install { effect: InstallEffect::Switch { transaction, release_dir, is_new }, .. } => {
                    assert_eq!(is_new, self.subscription.state() == InstallState::Armed);
                    self.ask(Open::Switch(transaction, release_dir));
                }
                Effect::Install { effect: InstallEffect::Activate { transaction, is_first, .. }, .. } => {
                    let goes_forward = self.subscription.state() == InstallState::Switched;
                    let installed = self.subscription.installed.as_ref();
                    let is_installed = installed.map(|installed| &installed.release_dir) == self.current.as_ref();
                    let is_adopted = self.subscription.unproven.is_some();
                    assert_eq!(
                        is_first,
                        goes_forward && !is_installed && !is_adopted,
                        "people may have changed it since"
                    );
                    let is_counted = goes_forward && !self.is_own;
                    if is_counted && self.unwritten.is_empty() {
                        *self.starts.entry(transaction.clone()).or_default() += 1;
                    }
                    self.ask(Open::Activate(transaction, self.now_ms));
                }
                Effect::Install { effect: InstallEffect::Check { transaction, request, .. }, .. } => {
                    // The monitor has tests of its own.
                    self.open.extend(self.subscription.is_busy().then_some(Open::Check(transaction, request.number)));
                }
                Effect::Install { effect: InstallEffect::Stop { .. }, .. } => {
                    self.subscription.on_response(crate::io::InstallResponse::Stopped { result: Ok(()) }, self.now_ms);
                }
                Effect::Event(event) => self.ends.push(event.kind),
                _ => {}
            }
        }
    }

    /// Runs the real planner without metadata, which is enough for rollbacks and restarts.
    fn plan_locally(&mut self) {
        let now = self.now();
        let plan = with_context(now, |context| self.subscription.next_plan(context, false));
        self.subscription.carry_out(plan, || "local".to_owned(), None, now);
    }

    fn begin(&mut self, release: &Arc<Release>, transaction: String) {
        self.subscription.begin_install(InstallCause::Update, release, || transaction, None);
    }

    fn request_install(&mut self, id: u64) {
        let request = InstallRequest { version: None, is_immediate: false };
        let result = with_context(self.now(), |context| self.subscription.request_install(id, &request, context));
        result.expect("no version is named");
    }

    fn roll_back(&mut self, to: Option<&Version>, kept: &[InstalledRelease], hold: bool) -> Result<(), CommandRefusal> {
        self.transactions += 1;
        let options = RollbackOptions { to: to.cloned(), hold, ..RollbackOptions::default() };
        let ids = (1, format!("t{}", self.transactions));
        with_context(self.now(), |context| self.subscription.request_rollback(ids, &options, kept, context))
    }

    fn is_quarantined(&mut self, artifact: &Digest) -> bool {
        let now = self.wall();
        self.subscription.start_quarantine_timers(now);
        self.subscription.quarantined(now).any(|failure| failure.artifact == *artifact && failure.until.is_some())
    }

    /// The artifacts whose step waits for a retry.
    fn postponed(&self) -> Vec<Digest> {
        self.subscription.step_backoffs(self.now()).map(|backoff| backoff.artifact).collect()
    }

    /// The disk has every release up to the newest.
    fn disk(&self) -> DiskState {
        DiskState {
            current: self.current.clone(),
            trees: (1..=self.newest.max(2)).map(|minor| release_dir(&release(minor))).collect(),
            started_this_node: self.is_own && self.current.is_some(),
            ..DiskState::default()
        }
    }

    fn recovered(&self) -> Recovered {
        Recovered {
            journal: self.journal.clone().map(|line| JournalEntry { outcome: None, ..line }),
            installed: self.installed.clone(),
            previous: self.previous.clone(),
            proven: self.proved.clone(),
            quarantine: self.quarantine.clone(),
            holds: self.subscription.holds.clone(),
            disk: self.disk(),
            settings: self.settings.clone(),
            is_assigned: false,
        }
    }

    /// Starts the node from `found`.
    fn restore(&mut self, found: Recovered) {
        self.open.clear();
        self.subscription = Subscription::restore(spec(), found, self.now_ms);
        self.carry_out(usize::MAX);
    }

    fn now(&self) -> Now {
        Now { wall: self.wall(), mono_ms: self.now_ms }
    }

    /// Nothing is done whose line is not written.
    fn ask(&mut self, open: Open) {
        self.open.push(if self.unwritten.is_empty() { open } else { Open::Refused(Box::new(open)) });
    }

    /// Whether the journal can be written from now on; what could not be is written first.
    fn make_room(&mut self, there_is_room: bool) {
        self.is_full = !there_is_room;
        if there_is_room {
            for line in std::mem::take(&mut self.unwritten) {
                self.write(line);
            }
        }
    }

    /// Looks at what is claimed, when it is claimed.
    fn is_said(&mut self, line: &JournalEntry) {
        let last = self.unwritten.last().or(self.journal.as_ref());
        if last.is_none_or(|last| last.transaction != line.transaction) {
            self.watched_ms = 0;
        }
        let Some(outcome) = &line.outcome else { return };
        let is_proven = line.attempts == 0 && line.to.as_ref().is_some_and(|to| self.proved.contains(to));
        if outcome.kind == EventKind::Installed && self.settings.health.is_some() && !is_proven {
            assert!(self.watched_ms >= 10_000, "a success was reported {} ms into probation", self.watched_ms);
            assert_eq!(self.last_check, Some(true), "a success was reported without a healthy check");
        }
        if outcome.kind == EventKind::RolledBack {
            let starts = self.open.iter().find(|open| matches!(open, Open::Activate(..)));
            assert!(starts.is_none(), "{starts:?} was not waited for");
        }
        if let Some((installed, _)) = &outcome.installed {
            assert_eq!(self.current.as_ref(), Some(&installed.release_dir), "what is installed does not run");
        }
    }

    fn write(&mut self, line: JournalEntry) {
        if let Some(outcome) = &line.outcome {
            if let Some((installed, previous)) = &outcome.installed {
                self.installed = Some(installed.clone());
                self.previous = previous.clone();
                self.proved.retain(|release| release != installed);
                self.proved.push(installed.clone());
                if outcome.kind == EventKind::Installed {
                    self.quarantine.remove(&installed.artifact);
                }
            }
            if let Some((artifact, reason)) = &outcome.quarantine {
                self.quarantine.insert(*artifact, reason.clone());
            }
        }
        self.journal = Some(line);
    }

    /// What the planner does once a second: what is damaged is restored before anything newer is installed.
    fn plan(&mut self) {
        let installed = self.subscription.installed.clone();
        let damaged = if self.subscription.damage().is_some() { installed.clone() } else { None };
        let damaged = damaged.filter(|installed| !self.is_quarantined(&installed.artifact));
        let wanted = release(damaged.as_ref().map_or(self.newest, |installed| installed.version.minor));
        let has = installed.is_some_and(|installed| installed.version >= wanted.id.version);
        let is_held = self.subscription.holds.of_version(&wanted.id.version).is_some();
        let is_blocked = (self.is_quarantined(&wanted.artifact) || is_held) && !self.subscription.is_awaited();
        if self.postponed().contains(&wanted.artifact) || damaged.is_none() && (self.newest == 0 || has || is_blocked) {
            self.subscription.abandon();
        } else if !self.subscription.is_busy() {
            self.transactions += 1;
            self.begin(&wanted, format!("t{}", self.transactions));
        }
        self.carry_out(usize::MAX);
        self.subscription.artifact_complete(&wanted.artifact);
        self.carry_out(usize::MAX);
    }

    fn wall(&self) -> UtcTime {
        UtcTime::from_unix(i64::try_from(self.now_ms / 1_000).expect("not that long"))
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        if self.subscription.state() == InstallState::Probation {
            self.watched_ms += ms.min(5_000);
        }
        // A shell ends what it runs at its deadline; that its answer gets lost is the machine's to see.
        let given_up_ms = self.now_ms.saturating_sub(5_000 + WATCHDOG_MS);
        self.open.retain(|open| !matches!(open, Open::Activate(_, asked_ms) if *asked_ms <= given_up_ms));
        self.subscription.tick(self.now_ms);
        self.carry_out(usize::MAX);
    }

    /// A launcher counted failed starts of what runs, and starts an older release.
    fn move_link_back(&mut self) {
        if let Some(older) = self.proved.iter().rev().find(|older| self.current.as_ref() != Some(&older.release_dir)) {
            self.open.clear();
            self.current = Some(older.release_dir.clone());
        }
        self.restart();
    }

    /// Kills the node and starts it again: what shells were busy with is over, done or not.
    fn restart(&mut self) {
        self.restarts += 1;
        self.late.clear();
        // A start that no line could be written about is counted by nobody here: that is a launcher's to do.
        let was_noted = self.unwritten.is_empty();
        self.unwritten.clear();
        for open in std::mem::take(&mut self.open) {
            if let Open::Switch(_, release_dir) = open
                && self.restarts.is_multiple_of(2)
            {
                self.current = Some(release_dir);
            }
        }
        self.last_check = None;
        // Monotonic time starts anew.
        self.now_ms = 0;
        let found = self.recovered();
        let forward =
            found.journal.as_ref().filter(|line| !line.direction.is_rollback() && line.state.is_uninterruptible());
        let starts = forward.filter(|line| line.to.as_ref().map(|to| &to.release_dir) == found.disk.current.as_ref());
        if found.disk.started_this_node
            && was_noted
            && let Some(line) = starts
        {
            *self.starts.entry(line.transaction.clone()).or_default() += 1;
        }
        self.restore(found);
    }

    fn check(&self) {
        let is_start = |open: &&Open| matches!(open, Open::Switch(..) | Open::Activate(..));
        let working = self.open.iter().filter(is_start).count();
        assert!(working <= 1, "two attempts at once: {:?}", self.open);
        // A node that is the release itself must be started once more to see that it was started too often.
        let most = self.settings.max_attempts + u32::from(self.is_own);
        for (transaction, count) in &self.starts {
            assert!(*count <= most, "{transaction} was started {count} times");
        }
        let is_known = self.unwritten.is_empty() && !self.subscription.is_busy();
        if is_known && let Some(installed) = self.installed.as_ref() {
            let runs = self.current.as_ref() == Some(&installed.release_dir);
            assert!(runs, "{:?} runs, {installed:?} is installed, {:?}", self.current, self.subscription.state());
        }
    }

    /// Lets everything come to rest, with shells that answer so.
    fn run_until_idle(&mut self, answer: Answer) {
        self.make_room(true);
        for _ in 0..2_000 {
            self.plan();
            while let Some(open) = self.open.first() {
                // A link that can never be swapped is waited for, for ever.
                let answer = if matches!(open, Open::Switch(..)) { Answer::Good } else { answer };
                self.answer(0, answer, usize::MAX);
            }
            self.pass(1_000);
            self.plan();
            let waits = self.subscription.attempt.is_some() || !self.postponed().is_empty();
            if !waits && self.open.is_empty() {
                return;
            }
        }
        panic!("it never comes to rest: {:#?}", self.subscription);
    }
}

/// A world in which the node is what is installed.
fn own_world(max_attempts: u32) -> World {
    let activation = Some(Activation { starter: StartMethod::Node, timeout_ms: 5_000 });
    let mut world = World::new(ActivationSettings { activation, max_attempts, ..settings() });
    world.is_own = true;
    world
}

/// A world in which 1.1.0 is installed and 1.2.0 is offered.
fn with_one_installed() -> World {
    first_installed(World::new(settings()))
}

fn first_installed(mut world: World) -> World {
    world.newest = 1;
    world.run_until_idle(Answer::Good);
    assert_eq!(world.subscription.state(), InstallState::Committed);
    world.newest = 2;
    world
}

/// Answers well until the subscription is in `state`.
fn reach(world: &mut World, state: InstallState) {
    for _ in 0..20 {
        if world.subscription.state() == state {
            return;
        }
        world.plan();
        world.answer(0, Answer::Good, usize::MAX);
    }
    panic!("{state:?} is not reached: {:?}", world.subscription);
}

fn is_at(world: &World, minor: u64) -> bool {
    world.installed.as_ref().is_some_and(|installed| installed.version == Version::new(1, minor, 0))
}
