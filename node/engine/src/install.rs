//! The install state machine of one subscription.
//!
//! `Idle -> Fetching -> Verified -> Armed -> Switched -> Probation -> Committed`; from `Armed` on it may end in
//! `RollingBack -> Committed` instead. Each step from `Armed` on is written to the journal before it begins, and can be
//! repeated. So a node that is killed at any moment continues from its journal and the `current` link.
//!
//! A release never counts as installed before its probation has ended. No state needs a person to continue: every
//! step has a deadline, even if a shell or a command never answers.

mod asking;
pub mod gates;
mod hold;
mod inspection;
pub mod maintenance;
mod operator;
mod probation;
mod recovery;
pub mod retention;
mod rollback;
mod shared;
mod steps;
#[cfg(test)]
mod tests;
mod told;

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::outcome::{InstallOutcome, InstallReport, InstallResult};
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;

use self::asking::Ready;
use self::gates::{Decision, Verdict};
use self::probation::Probation;
use self::told::told;
use crate::io::{
    ActivationSettings, AttemptOutcome, Effect, EventKind, InstallDirection, InstallEffect, InstallState,
    InstalledRelease, JournalEntry, NodeEvent, PatchStep, WallTimer,
};

pub use self::hold::{Holds, MAX_HELD_VERSIONS};
pub use self::operator::{Wish, WishEnd};
pub use self::recovery::Recovered;
pub use self::shared::{InvalidSharedPath, Shared, SharedPath};

/// Milliseconds until something that could not be done is tried again, doubled with every failure in a row.
const RETRY_MS: u64 = 5_000;
/// Longest pause between two tries.
const MAX_RETRY_MS: u64 = 3_600_000;

/// Releases whose next try is known at the same time: the one that is offered, and the installed one, if it has to be repaired.
const MAX_RETRIES: usize = 2;

/// Seconds until a release that failed is tried again. The fault may have been elsewhere, such as a database that
/// was down. But if it is the release, each try disturbs a service. So each further pause is eight times as long.
const FAILED_S: i64 = 60;
/// Longest such pause.
const MAX_FAILED_S: i64 = 24 * 3_600;
/// After a restart the number of failures is unknown. This number is used then: a pause of about an hour.
const FAILURES_BEFORE: u32 = 3;

/// Command outputs reported for one attempt. Bounds what a chatty health check adds to the events.
const MAX_SAID: u32 = 64;

/// The builds that a subscription follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Builds {
    /// Those for the node's own platform.
    Own,
    /// Those for another one.
    For(Platform),
    /// Those for every platform: a subscription for each of them follows from this one.
    All,
}

/// What a subscription follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionSpec {
    pub product: Product,
    pub channel: Channel,
    /// Where it is installed; `None` downloads and serves it without installing.
    pub directory: Option<String>,
    /// For which platforms; only a mirror follows others than its own.
    pub builds: Builds,
}

impl SubscriptionSpec {
    /// The platform whose builds it takes on a node of the platform `own`.
    pub fn platform<'a>(&'a self, own: &'a Platform) -> &'a Platform {
        match &self.builds {
            Builds::For(platform) => platform,
            Builds::Own | Builds::All => own,
        }
    }
}

/// What an attempt is about.
#[derive(Debug, Clone)]
struct Goal {
    transaction: String,
    /// What is left.
    from: Option<InstalledRelease>,
    to: InstalledRelease,
    /// `None` when it is unpacked already.
    release: Option<Arc<Release>>,
    /// It is made from the installed release and a patch.
    is_patched: bool,
    /// Why that was not possible.
    why_unpatched: Option<String>,
    direction: InstallDirection,
    attempts: u32,
    /// Why it goes back.
    why: Option<String>,
    /// What an earlier run of the node left of probation.
    left_ms: Option<u64>,
    /// What comes back runs already.
    runs: bool,
    /// The last output of its commands, and how many were reported.
    said: (String, u32),
    phase: Phase,
}

impl Goal {
    /// The beginning of an attempt that goes forward.
    fn new(transaction: String, from: Option<InstalledRelease>, to: InstalledRelease) -> Self {
        Self {
            transaction,
            from,
            to,
            release: None,
            is_patched: false,
            why_unpatched: None,
            direction: InstallDirection::Forward,
            attempts: 0,
            why: None,
            left_ms: None,
            runs: false,
            said: (String::new(), 0),
            phase: Phase::Working,
        }
    }
}

/// What an attempt waits for.
#[derive(Debug, Clone)]
enum Phase {
    /// Pieces, or the end of a step on disk.
    Working,
    /// Who is asked before the switch.
    Ready(Ready),
    /// The end of the activation.
    Starting { since_ms: u64 },
    /// The end of probation.
    Watched(Box<Probation>),
    /// The next try.
    Waiting,
}

/// What could not be done, through no fault of the release, and is tried again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    pub artifact: Digest,
    /// What is in the way.
    pub reason: String,
    /// Monotonic milliseconds of the next try.
    pub at_ms: u64,
    /// How often it failed in a row.
    pub count: u32,
}

#[derive(Debug)]
pub struct Subscription {
    /// What it follows.
    pub spec: SubscriptionSpec,
    /// The seed assigned it to this machine. Otherwise the machine's own settings name it.
    pub is_assigned: bool,
    pub state: InstallState,
    pub installed: Option<InstalledRelease>,
    pub previous: Option<InstalledRelease>,
    /// Why it stands there, for people.
    pub reason: String,
    /// The planner's last word.
    pub decision: Option<Decision>,
    /// Artifacts that failed here, and what went wrong.
    pub quarantine: BTreeMap<Digest, String>,
    /// How often the last of them failed in a row.
    failures: u32,
    /// How long they are not tried again. `None`: to be computed after the last failure.
    barred: Option<WallTimer>,
    /// What an operator keeps from being installed.
    pub holds: Holds,
    /// How a release is started, and what proves that it works.
    pub trial: ActivationSettings,
    /// What an operator asked for last.
    pub wish: Option<Wish>,
    /// What a seed hears of installs here: how the last one went.
    pub(crate) last: Option<InstallReport>,
    /// The results of recent releases here, as a seed gets them.
    pub(crate) results: Vec<InstallResult>,
    /// The artifact for which an operator does not wait for the rollout.
    pub(crate) skip_rollout: Option<Digest>,
    /// The machine is in a group of which only some install at once.
    pub(crate) takes_turns: bool,
    /// Another product, whose place it takes, is still there and must go first.
    pub(crate) replaces: bool,
    goal: Option<Goal>,
    retries: Vec<Retry>,
    look: inspection::LastLook,
    /// What is to be done, in this order.
    effects: Vec<Effect>,
}

/// The name of a release's tree below `releases/`.
pub fn release_dir(release: &Release) -> String {
    format!("{}-{}", release.id.version, release.artifact.short())
}

impl Subscription {
    /// What is to be done since this was called last.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn install(&mut self, effect: InstallEffect) {
        if let Some(directory) = self.spec.directory.clone() {
            self.effects.push(Effect::Install { directory, effect });
        }
    }

    fn tell(&mut self, kind: EventKind, version: Version, text: String) {
        let product = Some(self.spec.product.clone());
        self.effects.push(Effect::Event(NodeEvent { kind, product, version: Some(version), peer: None, text }));
    }

    /// In a step past which the node must go on, or back, before anything else.
    pub fn is_busy(&self) -> bool {
        self.state.is_uninterruptible()
    }

    /// Where it stands, for people: `Quarantined` if it rests because the release that is offered failed here.
    pub fn standing(&self) -> InstallState {
        let blocked = self.decision.as_ref().filter(|decision| decision.verdict == Verdict::Blocked);
        let offered = blocked.and_then(|decision| decision.offered.as_ref());
        let has_failed = offered.is_some_and(|release| self.quarantine.contains_key(&release.artifact));
        if has_failed && self.state == self.rest() { InstallState::Quarantined } else { self.state }
    }

    /// The release whose artifact this subscription needs now.
    pub fn wanted(&self) -> Option<&Arc<Release>> {
        self.goal.as_ref().and_then(|goal| goal.release.as_ref())
    }

    /// The artifact of the release that is being installed, downloaded or restored.
    pub fn pursued(&self) -> Option<Digest> {
        self.goal.as_ref().map(|goal| goal.to.artifact)
    }

    /// Whether `artifact` is being unpacked, or waits for the switch.
    pub(crate) fn is_unpacking(&self, artifact: &Digest) -> bool {
        self.spec.directory.is_some() && self.state == InstallState::Verified && self.pursued() == Some(*artifact)
    }

    /// Until when the releases in quarantine are not tried again. `None`: they may be.
    pub(crate) fn barred_until(&mut self, now: UtcTime) -> Option<UtcTime> {
        let pause_s = (FAILED_S << (3 * self.failures.saturating_sub(1).min(4))).min(MAX_FAILED_S);
        self.barred.get_or_insert(WallTimer::new(now, pause_s)).until(now)
    }

    /// The pause began at a wrong time.
    pub(crate) fn begin_pause_again(&mut self) {
        self.barred = None;
    }

    /// What is not tried again yet.
    pub(crate) fn put_off(&self, now_ms: u64) -> impl Iterator<Item = &Retry> {
        self.retries.iter().filter(move |retry| now_ms < retry.at_ms)
    }

    /// Begins installing (or holding) `release`, unless that is under way; supersedes an older goal. `patch`: how it is
    /// fetched.
    pub(crate) fn pursue(&mut self, release: &Arc<Release>, transaction: String, patch: Option<&PatchStep>) {
        if self.is_busy() || self.pursued() == Some(release.artifact) {
            return;
        }
        self.abandon();
        let to = InstalledRelease {
            version: release.id.version.clone(),
            artifact: release.artifact,
            release_dir: release_dir(release),
        };
        self.goal = Some(Goal { release: Some(release.clone()), ..Goal::new(transaction, self.installed.clone(), to) });
        self.enter(InstallState::Fetching);
        // At a later try it is here already.
        if self.retries.iter().all(|retry| retry.artifact != release.artifact) {
            let how = patch.map(|patch| format!(" as a {patch}")).unwrap_or_default();
            self.tell(EventKind::FetchStarted, release.id.version.clone(), format!("fetching {}{how}", release.id));
        }
    }

    /// Gives up a goal that is not needed any more. From `Armed` on it is carried through instead.
    pub(crate) fn abandon(&mut self) {
        if self.goal.is_some() && !self.is_busy() {
            let is_unpacked = self.ready().is_some();
            self.drop_goal();
            if is_unpacked {
                self.collect();
            }
        }
    }

    /// Nothing is under way any more, after a restart neither.
    fn drop_goal(&mut self) {
        let is_written = self.is_busy();
        self.state = self.rest();
        if is_written {
            self.write_line(None);
        }
        if let Some(Goal { transaction, .. }) = self.goal.take() {
            self.install(InstallEffect::Discard { transaction });
        }
    }

    /// The state in which nothing is under way.
    fn rest(&self) -> InstallState {
        if self.installed.is_some() { InstallState::Committed } else { InstallState::Idle }
    }

    /// Something could not be done, through no fault of the release: it is tried again, at first soon, then less and less
    /// often. Before the switch it is begun anew, unless something newer is offered by then. People are told once.
    fn retry_later(&mut self, reason: &str, now_ms: u64) {
        let Some(goal) = &mut self.goal else { return };
        goal.phase = Phase::Waiting;
        let (artifact, version) = (goal.to.artifact, goal.to.version.clone());
        let before = self.retries.iter().position(|retry| retry.artifact == artifact);
        let count = before.map_or(1, |at| self.retries.remove(at).count.saturating_add(1));
        let pause_ms = (RETRY_MS << (count - 1).min(16)).min(MAX_RETRY_MS);
        if self.retries.len() == MAX_RETRIES {
            self.retries.remove(0);
        }
        let at_ms = now_ms.saturating_add(pause_ms);
        self.retries.push(Retry { artifact, reason: reason.to_owned(), at_ms, count });
        self.reason = format!("{version} waits: {reason}; next try in {} s", pause_ms.div_ceil(1_000));
        if count == 1 {
            self.tell(EventKind::InstallPostponed, version, self.reason.clone());
        }
        if matches!(self.state, InstallState::Verified | InstallState::Armed) {
            self.drop_goal();
        }
    }

    /// Enters a state of the attempt that is under way, and writes it down if a restart must know it.
    fn enter(&mut self, state: InstallState) {
        self.state = state;
        let Some(goal) = &self.goal else { return };
        let version = &goal.to.version;
        self.reason = match state {
            InstallState::Fetching => format!("fetching {version}"),
            InstallState::Verified => format!("unpacking {version}"),
            InstallState::Probation => format!("{version} is on probation"),
            InstallState::RollingBack => {
                let why = goal.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
                format!("rolling back to {version}{why}")
            }
            _ => format!("switching to {version}"),
        };
        if self.is_busy() {
            self.write_line(None);
        }
    }

    /// Writes a journal line of the attempt that is under way.
    fn write_line(&mut self, outcome: Option<AttemptOutcome>) {
        let Some((goal, directory)) = self.goal.as_ref().zip(self.spec.directory.clone()) else { return };
        let remaining_ms = match &goal.phase {
            Phase::Watched(probation) => Some(probation.remaining_ms()),
            _ => goal.left_ms,
        };
        let mut line = JournalEntry {
            directory,
            product: self.spec.product.clone(),
            state: self.state,
            transaction: goal.transaction.clone(),
            from: goal.from.clone(),
            to: Some(goal.to.clone()),
            attempts: goal.attempts,
            direction: goal.direction,
            remaining_ms,
            reason: goal.why.clone(),
            last: None,
            results: Vec::new(),
            outcome,
        };
        match told(&line) {
            Some(told) => self.last = Some(told),
            // Something on the machine has ended it. That says nothing about the release.
            None if !self.is_busy() => _ = self.last.take_if(|last| last.outcome == InstallOutcome::Began),
            None => {}
        }
        if let Some(result) = self.last.as_ref().and_then(InstallResult::of) {
            result.record_in(&mut self.results);
        }
        line.last.clone_from(&self.last);
        line.results.clone_from(&self.results);
        self.effects.push(Effect::Journal(Box::new(line)));
    }

    /// Writes down and tells what an attempt came to, and ends it; `self` is as it is from now on.
    fn end(&mut self, goal: Goal, outcome: AttemptOutcome) {
        let (kind, version, text) = (outcome.kind, outcome.version.clone(), outcome.text.clone());
        // To go back proves nothing: the release that failed, or was put off, may have the same bytes under a newer version.
        if kind == EventKind::Installed {
            self.quarantine.remove(&goal.to.artifact);
        }
        self.reason.clone_from(&text);
        self.retries.retain(|retry| retry.artifact != goal.to.artifact || kind == EventKind::InstallPostponed);
        self.attempt_ended(kind, &text);
        // The event of an alarm is written to the history by itself.
        self.goal = Some(goal);
        self.write_line(Some(outcome).filter(|_| kind != EventKind::Alarm));
        self.goal = None;
        self.tell(kind, version, text);
        self.collect();
    }

    /// Has what nothing needs any more removed.
    fn collect(&mut self) {
        let keep = self.installed.iter().chain(&self.previous).map(|installed| installed.release_dir.clone()).collect();
        self.install(InstallEffect::Collect { keep });
    }

    /// What a command of the operator said, for whoever looks at the events of this node; said again only
    /// when it changed. It never gets into what leaves the machine.
    pub(crate) fn said(&mut self, transaction: &str, who: &str, output: &str) {
        let output = output.trim();
        let goal = self.goal.as_mut().filter(|goal| goal.transaction == transaction && !output.is_empty());
        let Some(goal) = goal else { return };
        let text = format!("{who} of {} said: {output}", goal.to.version);
        let (last, count) = &mut goal.said;
        if *last == text || *count >= MAX_SAID {
            return;
        }
        last.clone_from(&text);
        *count += 1;
        let version = goal.to.version.clone();
        self.tell(EventKind::CommandOutput, version, text);
    }
}
