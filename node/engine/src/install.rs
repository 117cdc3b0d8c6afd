//! The install state machine of one subscription. It reports its situation to the [planner](plan), and carries out the
//! plan.
//!
//! Each step from the switch of `current` on is written to the journal before it begins, and can be repeated. So a node
//! that is killed at any moment continues from its journal and the link.
//!
//! A release never counts as installed before its probation has ended. No state needs a person to continue: every
//! step has a deadline, even if a shell or a command never responds.

mod attempt;
mod backoff;
mod health;
mod hold;
mod hook;
mod inspection;
pub mod maintenance;
mod monitor;
mod operator;
pub mod plan;
mod planning;
mod probation;
mod recovery;
mod release_steps;
mod report;
pub mod retention;
mod rollback;
mod shared;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::outcome::{HealthFault, InstallOutcome, InstallReport, InstallResult};
use updraft_protocol::release::Release;

use self::attempt::{AttemptState, InstallAttempt};
use self::backoff::{QuarantineEntry, StepBackoff};
pub use self::hold::{Holds, MAX_HELD_VERSIONS};
pub use self::operator::{OperatorRequest, RequestResult};
use self::plan::{Assignment, GateName, InstallCause, Plan, Predecessor};
pub(crate) use self::planning::PlanContext;
pub use self::recovery::Recovered;
pub use self::shared::{InvalidSharedPath, Shared, SharedPath};
use crate::io::{
    ActivationSettings, AttemptOutcome, Effect, EventKind, InstallEffect, InstallState, InstalledRelease, JournalEntry,
    NodeEvent,
};

/// Maximum number of command outputs that are reported for one attempt. Bounds the events of a chatty health check.
const MAX_OUTPUTS: u32 = 64;

/// The builds that a subscription follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Builds {
    /// The builds for the node's own platform.
    Own,
    /// The builds for another platform.
    For(Platform),
    /// The builds for every platform. The engine adds a subscription for each.
    All,
}

/// The product and channel that a subscription follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionSpec {
    pub product: Product,
    pub channel: Channel,
    /// The install directory; `None` downloads and serves it without installing.
    pub directory: Option<String>,
    /// A mirror may follow other platforms than the node's. Only assigned products take Compose builds.
    pub builds: Builds,
}

impl SubscriptionSpec {
    /// Whether the subscription installs `product`, from `channel` if one is given.
    pub fn installs(&self, product: &Product, channel: Option<&Channel>) -> bool {
        self.directory.is_some() && self.product == *product && channel.is_none_or(|channel| self.channel == *channel)
    }

    /// The platform whose builds the subscription takes on a node of the platform `own`.
    pub fn platform<'a>(&'a self, own: &'a Platform) -> &'a Platform {
        match &self.builds {
            Builds::For(platform) => platform,
            Builds::Own | Builds::All => own,
        }
    }
}

/// The state of the program in an install directory, as far as the node controls it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProgramState {
    /// No inspection has shown yet whether the program has survived the start of the node.
    Unchecked,
    Running,
    /// The program must be started again.
    Ended,
    Stopping,
    /// The node has stopped the program for another product.
    Stopped,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Subscription {
    pub spec: SubscriptionSpec,
    /// Whether the seed assigned the product to this machine. Otherwise the machine's own settings name it.
    pub is_assigned: bool,
    /// The release that passed its probation last.
    pub installed: Option<InstalledRelease>,
    pub previous: Option<InstalledRelease>,
    /// A description of the state, for people.
    pub reason: String,
    /// The last plan.
    pub plan: Option<Plan>,
    pub holds: Holds,
    pub settings: ActivationSettings,
    /// The last request of an operator.
    pub request: Option<OperatorRequest>,
    /// The last install attempt, as reported to a seed.
    pub(crate) last: Option<InstallReport>,
    /// The results of recent releases, as reported to a seed.
    pub(crate) results: Vec<InstallResult>,
    /// Whether the machine is in a rolling update group.
    pub(crate) takes_turns: bool,
    /// Whether the node is connected to another node.
    pub(crate) has_neighbour: bool,
    /// The lowest version that can read the data in this directory, once an irreversible release has been started.
    pub(crate) min_version: Option<Version>,
    pub(crate) assignment: Assignment,
    pub(crate) predecessor: Option<Predecessor>,
    /// A release that runs without having passed a probation: it was found in place, or is irreversible.
    unproven: Option<InstalledRelease>,
    /// The releases that have passed a probation in this directory.
    proven: Vec<InstalledRelease>,
    /// The assigned channel from which the installed release came.
    source_channel: Option<Channel>,
    program: ProgramState,
    attempt: Option<InstallAttempt>,
    monitor: Option<monitor::HealthMonitor>,
    fault: Option<HealthFault>,
    /// Whether an attempt has disturbed the service, and no release has been healthy and back in service since.
    is_out_of_service: bool,
    /// The last journal entry, without its outcome.
    journal: Option<JournalEntry>,
    quarantine: BTreeMap<Digest, QuarantineEntry>,
    backoffs: Vec<StepBackoff>,
    inspection: inspection::InspectionState,
    effects: Vec<Effect>,
}

/// The name of a release's tree below `releases/`.
pub fn release_dir(release: &Release) -> String {
    format!("{}-{}", release.id.version, release.artifact.short())
}

fn tree_of(release: &Release) -> InstalledRelease {
    let version = release.id.version.clone();
    let artifact = release.artifact;
    InstalledRelease { version, artifact, release_dir: release_dir(release) }
}

/// The id of the attempt with this [number](InstallReport::number).
pub(crate) fn transaction_id(number: u64) -> String {
    format!("{number:016x}")
}

impl Subscription {
    /// Returns the effects since the last call, in order.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn install(&mut self, effect: InstallEffect) {
        if let Some(directory) = self.spec.directory.clone() {
            self.effects.push(Effect::Install { directory, effect });
        }
    }

    fn emit(&mut self, kind: EventKind, version: Version, text: String) {
        let product = Some(self.spec.product.clone());
        self.effects.push(Effect::Event(NodeEvent { kind, product, version: Some(version), peer: None, text }));
    }

    pub fn state(&self) -> InstallState {
        self.attempt.as_ref().map_or_else(|| self.idle_state(), InstallAttempt::word)
    }

    fn idle_state(&self) -> InstallState {
        if self.installed.is_some() { InstallState::Committed } else { InstallState::Idle }
    }

    /// The state for people. If nothing is under way, that may be `Unhealthy`; or `Quarantined` if the offered release
    /// has failed here, and no other install has succeeded since.
    pub fn displayed_state(&self) -> InstallState {
        if self.fault.is_some() && self.attempt.is_none() {
            return InstallState::Unhealthy;
        }
        let mut gates = self.plan.iter().filter(|plan| plan.blocked_by().is_some()).flat_map(|plan| &plan.gates);
        let has_failed = gates.any(|gate| gate.name == GateName::Quarantine && !gate.open);
        let has_succeeded = self.last.as_ref().is_some_and(|last| last.outcome == InstallOutcome::Installed);
        if has_failed && !has_succeeded && self.attempt.is_none() { InstallState::Quarantined } else { self.state() }
    }

    /// The release that `status` and `fleet` list for this directory.
    pub fn running(&self) -> Option<&InstalledRelease> {
        self.unproven.as_ref().or(self.installed.as_ref())
    }

    /// Whether a step is under way that must end before another install begins.
    pub fn is_busy(&self) -> bool {
        self.attempt.is_some() && self.wanted().is_none() || self.program == ProgramState::Stopping
    }

    /// Whether the node is switching to another release, or checking one that it has switched to.
    pub(crate) fn is_switching(&self) -> bool {
        let is_local = |cause| matches!(cause, InstallCause::Restart | InstallCause::Adoption);
        self.is_busy() && self.attempt.as_ref().is_some_and(|attempt| !is_local(attempt.cause))
    }

    /// Whether the node has stopped this product for a successor.
    pub(crate) fn is_stopped(&self) -> bool {
        self.program == ProgramState::Stopped
    }

    /// The release whose artifact this subscription needs now.
    pub fn wanted(&self) -> Option<&Arc<Release>> {
        self.attempt.as_ref()?.release()
    }

    /// The artifact of the release that is being downloaded, installed or rolled back to.
    pub fn target_artifact(&self) -> Option<Digest> {
        self.attempt.as_ref().map(|attempt| attempt.to.artifact)
    }

    /// The artifact that is being unpacked, or waits for the switch.
    fn unpacking(&self) -> Option<&Digest> {
        if self.state() == InstallState::Verified { self.wanted().map(|release| &release.artifact) } else { None }
    }

    fn unpacked_since_ms(&self) -> Option<u64> {
        let AttemptState::Unpacked { since_ms, .. } = self.attempt.as_ref()?.state else { return None };
        Some(since_ms)
    }

    /// Abandons an attempt that has not reached the switch.
    pub(crate) fn abandon(&mut self) {
        let is_unpacked = self.unpacked_since_ms().is_some();
        if self.wanted().is_some() {
            self.drop_attempt();
        }
        if is_unpacked {
            self.collect();
        }
    }

    /// Ends the attempt without an outcome.
    fn drop_attempt(&mut self) {
        if self.wanted().is_none() {
            self.write_journal(self.idle_state(), None);
        }
        if let Some(InstallAttempt { transaction, .. }) = self.attempt.take() {
            self.install(InstallEffect::Discard { transaction });
        }
    }

    /// Enters a state of the current attempt, and writes it to the journal if a restart must know it.
    fn enter(&mut self, state: AttemptState) {
        let Some(attempt) = &mut self.attempt else { return };
        let version = &attempt.to.version;
        self.reason = match (&state, &attempt.reason) {
            (AttemptState::Fetching { .. }, _) => format!("fetching {version}"),
            _ if self.spec.directory.is_none() => "held and served".to_owned(),
            (AttemptState::Unpacking { .. } | AttemptState::Unpacked { .. }, _) => format!("unpacking {version}"),
            (AttemptState::Stepping { step, .. }, _) => format!("running the step {step} for {version}"),
            (AttemptState::Starting { .. }, _) => format!("starting {version}"),
            (AttemptState::Probation { .. }, _) => format!("{version} is on probation"),
            (_, Some(reason)) => format!("rolling back to {version}: {reason}"),
            (_, None) => format!("switching to {version}"),
        };
        // One entry covers the switch and the start of a rollback.
        let is_written = attempt.cause.is_rollback() && matches!(state, AttemptState::Starting { .. });
        attempt.state = state;
        if self.state().is_uninterruptible() && !is_written {
            self.write_journal(self.state(), None);
        }
    }

    /// Writes a journal entry for the current attempt.
    fn write_journal(&mut self, state: InstallState, outcome: Option<AttemptOutcome>) {
        let Some((attempt, directory)) = self.attempt.as_ref().zip(self.spec.directory.clone()) else { return };
        let remaining_ms = match &attempt.state {
            AttemptState::Probation { probation, .. } => Some(probation.remaining_ms()),
            _ => None,
        };
        let mut entry = JournalEntry {
            from: attempt.from.clone(),
            to: Some(attempt.to.clone()),
            attempts: attempt.starts,
            direction: attempt.cause.direction(),
            remaining_ms,
            reason: attempt.reason.clone(),
            irreversible_since: attempt.irreversible_since.clone(),
            needs_neighbour: attempt.needs_neighbour,
            outcome,
            ..self.with_lasting_state(JournalEntry::new(
                directory,
                self.spec.product.clone(),
                state,
                attempt.transaction.clone(),
            ))
        };
        match report::of(&entry) {
            Some(report) => self.last = Some(report),
            // The attempt has ended without a result. A release that stays in place has still only begun.
            None if !state.is_uninterruptible() && self.unproven.is_none() => {
                self.last.take_if(|last| last.outcome == InstallOutcome::Began);
            }
            None => {}
        }
        if let Some(mut result) = self.last.as_ref().and_then(InstallResult::of)
            && self.results.last().is_none_or(|last| !last.is_same(&result))
        {
            if result.has_failed {
                // Only the newest output is kept, because every journal line repeats it.
                self.results.iter_mut().for_each(|older| older.output.clear());
                result.output = attempt.failure_output.clone().into();
            }
            result.record_in(&mut self.results);
        }
        entry.last.clone_from(&self.last);
        entry.results.clone_from(&self.results);
        self.journal = Some(JournalEntry { outcome: None, ..entry.clone() });
        self.effects.push(Effect::Journal(Box::new(entry)));
    }

    /// Adds the state that outlasts an attempt to a journal entry.
    fn with_lasting_state(&self, entry: JournalEntry) -> JournalEntry {
        JournalEntry {
            channel: self.source_channel.clone(),
            unhealthy: self.fault.clone(),
            is_out_of_service: self.is_out_of_service && self.settings.steps.is_some(),
            min_version: self.min_version.clone(),
            ..entry
        }
    }

    /// Writes the last journal entry again, if `change` or the lasting state makes it differ.
    fn amend_journal(&mut self, change: impl FnOnce(&mut JournalEntry)) {
        let Some(mut entry) = self.journal.clone().map(|before| self.with_lasting_state(before)) else { return };
        change(&mut entry);
        if self.journal.replace(entry.clone()).as_ref() != Some(&entry) {
            self.effects.push(Effect::Journal(Box::new(entry)));
        }
    }

    /// Ends the attempt, with its target as the installed release.
    fn end_installed(&mut self, kind: EventKind, text: String) {
        let Some(to) = self.attempt.as_ref().map(|attempt| attempt.to.clone()) else { return };
        // A fault stands after a rollback to the release that had it.
        if kind == EventKind::Installed || self.installed.as_ref() != Some(&to) {
            self.fault = None;
        }
        // Only a person goes below an irreversible release, after restoring the data.
        self.min_version.take_if(|min_version| to.version < *min_version);
        if let Some(left) = self.installed.replace(to.clone()).filter(|left| *left != to) {
            self.previous = Some(left);
        }
        // A rollback proves nothing: the release that failed may have the same bytes under a newer version.
        if kind == EventKind::Installed {
            self.quarantine.remove(&to.artifact);
        }
        if !self.proven.contains(&to) {
            self.proven.push(to.clone());
        }
        self.unproven = None;
        let outcome = AttemptOutcome::new(kind, to.version.clone(), text);
        self.end(AttemptOutcome { installed: Some((to, self.previous.clone())), ..outcome });
    }

    /// Ends the attempt, and reports its outcome.
    fn end(&mut self, outcome: AttemptOutcome) {
        let AttemptOutcome { kind, version, text, .. } = outcome.clone();
        let target = self.target_artifact();
        self.reason.clone_from(&text);
        self.backoffs.retain(|backoff| Some(backoff.artifact) != target || kind == EventKind::InstallPostponed);
        self.end_request_with(&outcome);
        // The event of an alarm is written to the history by itself.
        self.write_journal(self.idle_state(), if kind == EventKind::Alarm { None } else { Some(outcome) });
        self.attempt = None;
        self.emit(kind, version, text);
        self.collect();
    }

    /// Has the trees removed that are no longer needed.
    fn collect(&mut self) {
        let keep = self.installed.iter().chain(&self.previous).map(|installed| installed.release_dir.clone()).collect();
        self.install(InstallEffect::Collect { keep });
    }

    /// Emits the output of a configured command as an event, unless it is a repetition. The output of a failure is
    /// kept for the attempt's result.
    fn report_output(&mut self, transaction: &str, command: &str, has_failed: bool, output: &str) {
        let output = output.trim();
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.transaction == transaction);
        let Some(InstallAttempt { to, output: (last, count), failure_output, .. }) = attempt else { return };
        if has_failed {
            output.clone_into(failure_output);
        }
        let version = to.version.clone();
        let text = format!("{command} of {} said: {output}", to.version);
        if !output.is_empty() && *last != text && *count < MAX_OUTPUTS {
            last.clone_from(&text);
            *count += 1;
            self.emit(EventKind::CommandOutput, version, text);
        }
    }
}
