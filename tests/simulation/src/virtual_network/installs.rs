//! Installs that take their time, may fail, and are continued after a restart.

use semver::Version;
use updraft_engine::EngineConfig;
use updraft_engine::install::{Recovered, Subscription, SubscriptionSpec};
use updraft_engine::io::{
    Activation, ActivationSettings, AttemptOutcome, CheckResult, FailureCause, HealthPolicy, HealthProbe, HoldChange,
    Input, InstallEffect, InstallResponse, JournalEntry, LiveSettings, ReleaseStep, StartMethod, StepFailure,
    StepSettings, TreeInspection,
};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::node_status::Labels;

use super::stored::StoredState;
use super::{VirtualNetwork, address};
use crate::repository::TestRepository;

/// Length of the probation, after which a release counts as installed.
const PROBATION_MS: u64 = 20_000;
/// Duration of the step `before-start`.
const MIGRATION_MS: u64 = 4_000;

/// The settings of a product with a health check, as every virtual machine has them.
pub fn with_probation() -> ActivationSettings {
    let health = HealthPolicy {
        check: HealthProbe::Node,
        interval_ms: 1_000,
        timeout_ms: 1_000,
        successes: 1,
        failures: 1,
        monitor_interval_ms: 60_000,
        start_timeout_ms: PROBATION_MS,
        probation_ms: PROBATION_MS,
    };
    // A test may start it again and again.
    ActivationSettings { health: Some(health), max_attempts: 100, ..ActivationSettings::default() }
}

/// The version in the name of a tree below `releases/`.
pub(super) fn version_of(release_dir: &str) -> Version {
    let (version, _digest) = release_dir.rsplit_once('-').expect("a version and a digest");
    version.parse().expect("a version")
}

impl StoredState {
    /// Writes a journal entry of a directory, and applies its outcome.
    pub(super) fn journal(&mut self, line: &JournalEntry) {
        let install = self.installs.entry(line.directory.clone()).or_default();
        if let Some(AttemptOutcome { installed, quarantine, .. }) = &line.outcome {
            if let Some((installed, previous)) = installed {
                install.installed = Some(installed.clone());
                install.previous.clone_from(previous);
                install.proven.push(installed.clone());
            }
            install.quarantine.extend(quarantine.clone());
        }
        install.journal = Some(JournalEntry { outcome: None, ..line.clone() });
    }

    /// Saves a change of a directory's holds.
    pub(super) fn hold(&mut self, change: &HoldChange) {
        let holds = &mut self.installs.entry(change.directory.clone()).or_default().holds;
        match &change.reason {
            Some(reason) => holds.add(change.version.as_ref(), reason),
            None => holds.lift(change.version.as_ref()),
        };
    }

    /// The inputs of a node's recovery when it starts.
    pub(super) fn recover(&self, spec: &SubscriptionSpec) -> Recovered {
        let install = spec.directory.as_ref().and_then(|directory| self.installs.get(directory)).cloned();
        Recovered { settings: self.activation.clone(), ..install.unwrap_or_default() }
    }
}

impl VirtualNetwork {
    /// Adds a node with these labels that puts each release on probation.
    pub fn add_with_probation(&mut self, repository: &TestRepository, labels: Labels) -> usize {
        let ticket = repository.ticket(vec![address(0)]);
        let index = self.add_node(
            repository,
            Some(ticket),
            StoredState { activation: with_probation(), ..StoredState::default() },
            true,
        );
        self.relabel(index, labels);
        index
    }

    /// Adds a node that puts each release on probation, and enrols with a ticket that has these claims. If
    /// `is_assigned`, it names no product itself. If `has_steps`, it runs release steps.
    pub fn add_configured(
        &mut self,
        repository: &TestRepository,
        claims: &TicketClaims,
        (is_assigned, has_steps): (bool, bool),
        configure: impl FnOnce(&mut EngineConfig),
    ) -> usize {
        let steps = has_steps.then(|| StepSettings { unit: None, commands: [].into(), timeout_ms: 60_000 });
        let stored =
            StoredState { activation: ActivationSettings { steps, ..with_probation() }, ..StoredState::default() };
        self.add_node_as(repository, stored, !is_assigned, |config| {
            config.ticket = Some(repository.ticket_with(claims, vec![address(0)]));
            config.installs_assigned = is_assigned;
            configure(config);
        })
    }

    /// Makes a node start and check the products that it subscribes to from now on.
    pub fn use_probation(&mut self, index: usize) {
        let activation =
            Some(Activation { starter: StartMethod::Units(vec!["app.service".to_owned()]), timeout_ms: 1_000 });
        self.nodes[index].stored.activation = ActivationSettings { activation, ..with_probation() };
    }

    /// The products that a node has started and not stopped since, by their directories.
    pub fn running_programs(&self, index: usize) -> Vec<&str> {
        self.nodes[index].stored.programs.iter().filter_map(|directory| directory.rsplit('/').next()).collect()
    }

    /// The operator of a machine gives it other labels.
    pub fn relabel(&mut self, index: usize, labels: Labels) {
        let node = &mut self.nodes[index];
        node.start.config.settings.labels.clone_from(&labels);
        let settings = LiveSettings { labels, ..node.engine.settings().clone() };
        self.input(index, Input::Configure(Box::new(settings)));
    }

    /// A version never becomes healthy on a node.
    pub fn make_unhealthy(&mut self, index: usize, version: &str) {
        self.nodes[index].stored.unhealthy.insert(version.parse().expect("a version"));
    }

    /// The release that runs on a node fails its health check, until it is repaired or another one is switched to.
    pub fn set_broken(&mut self, index: usize, is_broken: bool) {
        self.nodes[index].stored.is_broken = is_broken;
    }

    /// A process on a node uses its releases for ever.
    pub fn keep_in_use(&mut self, index: usize) {
        self.nodes[index].stored.is_in_use = true;
    }

    /// Whether a node has switched away from one release, and the next one has not passed probation.
    pub fn is_installing(&self, index: usize) -> bool {
        self.nodes[index].engine.subscriptions().iter().any(Subscription::is_busy)
    }

    /// The version that the link `current` points at on a node's disk, whatever its engine believes.
    pub fn version_on_disk(&self, index: usize) -> Option<Version> {
        self.nodes[index].stored.installs.values().find_map(|install| install.disk.current.as_deref()).map(version_of)
    }

    pub(super) fn install(&mut self, index: usize, directory: String, effect: InstallEffect) {
        let output = String::new();
        let kept = &mut self.nodes[index].stored;
        let answer = match effect {
            InstallEffect::Stage { transaction, .. } if kept.is_full => {
                let failure = StepFailure { reason: "the disk is full".to_owned(), cause: FailureCause::NoSpace };
                InstallResponse::Staged { transaction, result: Err(failure) }
            }
            InstallEffect::Stage { transaction, release, patch, .. } => {
                assert!(
                    patch.is_none_or(|step| step.to == release),
                    "the patch makes another release than {}",
                    release.id
                );
                InstallResponse::Staged { transaction, result: Ok(None) }
            }
            InstallEffect::RunHook { transaction, .. } => {
                InstallResponse::HookEnded { transaction, result: Ok(()), output }
            }
            InstallEffect::Switch { transaction, release_dir, .. } => {
                let disk = &mut kept.installs.entry(directory.clone()).or_default().disk;
                disk.trees.insert(release_dir.clone());
                disk.current = Some(release_dir);
                kept.is_broken = false;
                InstallResponse::Switched { transaction, result: Ok(()) }
            }
            InstallEffect::Activate { transaction, .. } => {
                kept.programs.insert(directory.clone());
                InstallResponse::Activated { transaction, result: Ok(()), output }
            }
            InstallEffect::RunStep { transaction, step: step @ ReleaseStep::BeforeStart, release_dir, .. } => {
                // Every other bad release fails as early as its migration.
                let version = version_of(&release_dir);
                let has_failed = kept.unhealthy.contains(&version) && version.minor.is_multiple_of(2);
                let failure = StepFailure { reason: "no such column".to_owned(), cause: FailureCause::Release };
                let result = if has_failed { Err(failure) } else { Ok(()) };
                let response = InstallResponse::StepEnded { transaction, step, result, output };
                return self.simulator.schedule(MIGRATION_MS * 1_000, index, Input::Install { directory, response });
            }
            InstallEffect::RunStep { transaction, step, .. } => {
                InstallResponse::StepEnded { transaction, step, result: Ok(()), output }
            }
            InstallEffect::Check { transaction, request, context, .. } => {
                let has_failed = kept.is_broken || kept.unhealthy.contains(&context.version);
                let output = if has_failed { "a secret".to_owned() } else { output };
                let result = CheckResult {
                    failure: has_failed.then(|| "it is ill".to_owned()),
                    output,
                    ..CheckResult::default()
                };
                InstallResponse::Checked { transaction, number: request.number, result }
            }
            InstallEffect::Remove { .. } if kept.is_in_use => {
                kept.installs.remove(&directory);
                InstallResponse::Removed { result: Err("a process uses it".to_owned()) }
            }
            InstallEffect::Remove { .. } => {
                kept.programs.remove(&directory);
                kept.installs.remove(&directory);
                InstallResponse::Removed { result: Ok(Vec::new()) }
            }
            InstallEffect::Stop { .. } => {
                kept.programs.remove(&directory);
                InstallResponse::Stopped { result: Ok(()) }
            }
            InstallEffect::Inspect { release_dir, .. } => {
                let disk = kept.installs.get(&directory).map(|install| install.disk.clone());
                InstallResponse::Inspected { release_dir, found: TreeInspection { disk, ..TreeInspection::default() } }
            }
            InstallEffect::Discard { .. } | InstallEffect::Collect { .. } => return,
        };
        self.soon(index, Input::Install { directory, response: answer });
    }
}
