//! Recovery: a pure function of the database rows and the disk.
//!
//! The disk says what is installed. The database adds which releases have passed a probation, and which step had begun.
//! Every start of a release counts and is written down first, so a release that crashes the node or the machine is
//! given up too. An orderly stop of the node during a probation does not count.

use std::collections::BTreeMap;

use updraft_protocol::digest::Digest;
use updraft_protocol::names::Platform;

use super::attempt::{AttemptState, InstallAttempt};
use super::backoff::{QuarantineEntry, RESTORED_FAILURES};
use super::inspection::InspectionState;
use super::plan::{Assignment, InstallCause};
use super::steps::ProbationStart;
use super::{Holds, ProgramState, Subscription, SubscriptionSpec, release_dir};
use crate::io::{
    ActivationSettings, DiskState, InstallDirection, InstallState, InstalledRelease, JournalEntry, ProgramFault,
    StartMethod,
};
use crate::metadata::catalog::CatalogView;

/// The inputs of recovery for one install directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last journal entry.
    pub journal: Option<JournalEntry>,
    /// The release that was committed last.
    pub installed: Option<InstalledRelease>,
    /// The release that was committed before that.
    pub previous: Option<InstalledRelease>,
    /// All releases that have passed a probation here, whether or not they are still on the disk.
    pub proven: Vec<InstalledRelease>,
    /// Artifacts that failed here, each with the reason.
    pub quarantine: BTreeMap<Digest, String>,
    pub holds: Holds,
    pub disk: DiskState,
    /// The activation and the health check, by the current configuration.
    pub settings: ActivationSettings,
    /// Whether the seed assigned the product to this machine.
    pub is_assigned: bool,
}

impl Subscription {
    /// Recovers a subscription when the node starts.
    pub(crate) fn restore(mut spec: SubscriptionSpec, found: Recovered, now_ms: u64) -> Self {
        let Recovered { journal, installed, previous, proven, quarantine, holds, disk, settings, is_assigned } = found;
        let source_channel = if is_assigned { journal.as_ref().and_then(|entry| entry.channel.clone()) } else { None };
        // The next reconciliation sets the assigned channel, unless the product is no longer assigned.
        spec.channel = source_channel.clone().unwrap_or(spec.channel);
        let is_suspended = journal.as_ref().is_some_and(|entry| entry.is_suspended);
        let restored = |reason| QuarantineEntry { reason, failures: RESTORED_FAILURES, timer: None };
        let mut subscription = Self {
            spec,
            is_assigned,
            proven: installed.iter().chain(&previous).cloned().chain(proven).collect(),
            installed,
            previous,
            unproven: None,
            reason: String::new(),
            plan: None,
            holds,
            settings,
            request: None,
            last: journal.as_ref().and_then(|entry| entry.last.clone()),
            results: journal.as_ref().map(|entry| entry.results.clone()).unwrap_or_default(),
            takes_turns: false,
            has_neighbour: false,
            min_version: journal.as_ref().and_then(|entry| entry.min_version.clone()),
            assignment: Assignment::Followed,
            predecessor: None,
            source_channel,
            program: if is_suspended { ProgramState::Ended } else { ProgramState::Unchecked },
            attempt: None,
            monitor: None,
            fault: journal.as_ref().and_then(|entry| entry.unhealthy.clone()),
            is_out_of_service: journal.as_ref().is_some_and(|entry| entry.is_out_of_service),
            journal: journal.clone(),
            quarantine: quarantine.into_iter().map(|(artifact, reason)| (artifact, restored(reason))).collect(),
            backoffs: Vec::new(),
            inspection: InspectionState::default(),
            effects: Vec::new(),
        };
        subscription.give_up_installed();
        if let Some(entry) = journal.filter(|entry| entry.state.is_uninterruptible()) {
            subscription.resume(&entry, &disk, now_ms);
        } else {
            // The launcher has put a newer package in the place of the installed release.
            let package = if disk.current.is_none() { subscription.settings.package_version.as_ref() } else { None };
            subscription.installed.take_if(|installed| Some(&installed.version) < package);
            subscription.follow_disk(None, &disk, now_ms);
        }
        if !subscription.is_busy() {
            // The node may have been killed while it unpacked, or before it removed what a commit left.
            subscription.collect();
        }
        subscription
    }

    /// Continues the attempt that a restart has interrupted.
    fn resume(&mut self, entry: &JournalEntry, disk: &DiskState, now_ms: u64) {
        let Some(to) = entry.to.clone() else { return self.follow_disk(None, disk, now_ms) };
        let cause = match entry.direction {
            InstallDirection::Forward if entry.attempts == 0 => InstallCause::Adoption,
            InstallDirection::Forward if entry.from.is_none() => InstallCause::FirstInstall,
            InstallDirection::Forward => InstallCause::Update,
            InstallDirection::Back => InstallCause::FailureRollback,
            InstallDirection::BackByOperator => InstallCause::OperatorRollback,
            InstallDirection::BackUntried => InstallCause::UntriedRollback,
        };
        let is_switched = disk.is_at(&to);
        let failure = disk.launch_failure_of(&to);
        let is_expected = is_switched || entry.from.as_ref().is_some_and(|from| disk.is_at(from));
        let has_switched = matches!(entry.state, InstallState::Switched | InstallState::Probation);
        if disk.current_tree().is_some() && !is_switched && (has_switched || !is_expected && entry.from.is_some()) {
            return self.follow_disk(if has_switched { Some(to) } else { None }, disk, now_ms);
        }
        // If starting the release means starting this node, the journal has counted the first start already.
        let is_running = disk.started_this_node && is_switched;
        let is_counted = entry.is_clean_stop || is_running && entry.state != InstallState::Probation;
        let starts = entry.attempts.saturating_add(u32::from(!is_counted && cause != InstallCause::Adoption));
        let attempt = InstallAttempt::new(entry.transaction.clone(), cause, entry.from.clone(), to.clone());
        let is_repeated = cause.is_rollback() || !is_switched;
        // A repeated switch counts the start itself.
        let counted = starts.saturating_sub(u32::from(is_repeated));
        let reason = entry.reason.clone();
        let irreversible_since = entry.irreversible_since.clone();
        let needs_neighbour = entry.needs_neighbour;
        self.attempt = Some(InstallAttempt { starts: counted, reason, irreversible_since, needs_neighbour, ..attempt });
        if is_switched && cause != InstallCause::Adoption {
            self.note_switched();
        }
        self.unproven = if cause == InstallCause::Adoption { Some(to) } else { None };
        let is_unit = matches!(self.settings.starter(), Some(StartMethod::Units(_)));
        // systemd keeps a unit running by itself.
        let has_survived = entry.state == InstallState::Probation
            && disk.program != Some(ProgramFault::Ended)
            && (is_unit || entry.is_clean_stop || cause == InstallCause::Adoption);
        if cause.is_rollback() {
            self.switch(is_running, now_ms);
        } else if has_switched && disk.current.is_none() && !failure.is_empty() {
            // Before the first release there was only the program that installed it.
            let reason = format!("`current` was taken away while the node did not run{failure}");
            self.fail(InstallCause::FailureRollback, reason);
        } else if self.settings.is_exhausted(starts) {
            let reason = format!("it was started {} times and did not prove itself{failure}", entry.attempts);
            self.fail(InstallCause::FailureRollback, reason);
        } else if is_repeated {
            self.switch(false, now_ms);
        } else if is_running || has_survived {
            self.started(ProbationStart::Found(if has_survived { entry.remaining_ms } else { None }), now_ms);
        } else {
            self.start(now_ms);
        }
    }

    /// Makes the state agree with the tree that `current` points at. `on_probation` is the release that the journal
    /// expects there in place of the installed one. Runs at a start, and when an inspection finds the link moved.
    pub(super) fn follow_disk(&mut self, on_probation: Option<InstalledRelease>, disk: &DiskState, now_ms: u64) {
        // A link that leads nowhere is damage, which the next inspection finds.
        let Some(found) = disk.current_tree().and_then(InstalledRelease::of_tree) else { return };
        let expected = on_probation.or_else(|| self.installed.clone());
        if expected.as_ref().is_some_and(|expected| disk.is_at(expected)) {
            return;
        }
        self.abandon();
        // The disk may be older than the database.
        self.installed.take_if(|installed| !disk.trees.contains(&installed.release_dir));
        let left = expected.filter(|left| disk.trees.contains(&left.release_dir));
        let proven = self.proven.iter().find(|release| disk.is_at(release)).cloned();
        let transaction =
            super::transaction_id(Digest::of(format!("{found:?} {:?}", self.last).as_bytes()).prefix_u64());
        if let Some((left, to)) = left.zip(proven.clone()) {
            let failure = disk.launch_failure_of(&left);
            // A launcher or a person has rejected the release that ran.
            if to.version < left.version || self.installed.as_ref() == Some(&to) || !failure.is_empty() {
                let rollback = InstallAttempt::new(transaction, InstallCause::FailureRollback, Some(left), to);
                let reason = format!("`current` was rolled back from outside the node{failure}");
                return self.roll_back(rollback, &reason, disk.started_this_node, now_ms);
            }
        }
        let tried = self.journal.as_ref().filter(|entry| !entry.state.is_uninterruptible());
        let tried = tried.filter(|entry| entry.to.as_ref().is_some_and(|to| disk.is_at(to)));
        let has_failed = self.quarantine.keys().any(|artifact| found.release_dir.ends_with(&artifact.short()));
        if self.installed.is_none() && proven.is_none() && (tried.is_some() || has_failed) {
            // A first or an irreversible release stays in place although it has failed, or was yanked.
            let stays = tried.filter(|entry| entry.direction.is_rollback() || self.is_past_return());
            self.unproven = stays.and_then(|entry| entry.to.clone());
            return;
        }
        let to = proven.clone().unwrap_or(found);
        self.unproven = Some(to.clone());
        self.fault = None;
        self.monitor = None;
        self.attempt = Some(InstallAttempt::new(transaction, InstallCause::Adoption, self.installed.clone(), to));
        if proven.is_some() { self.commit(now_ms) } else { self.started(ProbationStart::Found(None), now_ms) }
    }

    /// Completes the facts of an adopted release from the catalog. A tree with the version of another build is not
    /// from this repository, and does not count as installed.
    pub(super) fn identify_adopted(&mut self, view: &CatalogView, platform: &Platform) {
        let product = &self.spec.product;
        let attempt = self.attempt.as_mut().map(|attempt| &mut attempt.to);
        let trees = attempt.into_iter().chain(&mut self.installed).chain(&mut self.previous).chain(&mut self.unproven);
        for tree in trees.filter(|tree| tree.artifact == Digest::ZERO) {
            let mut builds = view.releases_of(product).iter().filter(|build| build.id.platform.runs_on(platform));
            let listed = builds.find(|build| release_dir(build) == tree.release_dir);
            tree.artifact = listed.map_or(Digest::ZERO, |release| release.artifact);
            self.min_version =
                self.min_version.take().max(listed.and_then(|release| release.irreversible_since.clone()));
        }
        let is_foreign = |tree: &mut InstalledRelease| {
            tree.artifact == Digest::ZERO && view.release(product, &tree.version, platform).is_some()
        };
        if let Some(foreign) = self.installed.take_if(is_foreign) {
            self.unproven = Some(foreign);
        }
    }

    /// Records an orderly stop of the node, so that a probation continues at the next start.
    pub(crate) fn node_stopping(&mut self) {
        if let Some(InstallAttempt { state: AttemptState::Probation { probation, .. }, .. }) = &self.attempt {
            let remaining_ms = Some(probation.remaining_ms());
            self.amend_journal(|entry| (entry.is_clean_stop, entry.remaining_ms) = (true, remaining_ms));
        }
    }
}
