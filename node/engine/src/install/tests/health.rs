//! Health after the probation, release steps, and irreversible releases.

use updraft_protocol::outcome::InstallOutcome;

use super::*;
use crate::io::ReleaseStep::{AfterHealthy, BeforeStart, BeforeStop, OnRollback};
use crate::io::{InstallResponse, ReleaseStep, StepSettings};

/// An action of the installer. Releases are named by their minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InstallerAction {
    Step(ReleaseStep, u64),
    Switch(u64),
    Start(u64),
    Stop,
}

use InstallerAction::{Start, Step, Switch};

/// A subscription with steps, and an installer that responds at once.
struct SteppedService {
    subscription: Subscription,
    stored: Recovered,
    now_ms: u64,
    actions: Vec<InstallerAction>,
    /// The steps that fail, and the releases whose checks fail.
    failing: Vec<InstallerAction>,
    /// The steps that wait for the disk, and the response of the last one.
    hanging: Vec<InstallerAction>,
    delayed: Option<InstallResponse>,
}

fn minor_of(release_dir: &str) -> u64 {
    InstalledRelease::of_tree(release_dir).expect("a release").version.minor
}

impl SteppedService {
    /// A service that runs 1.0.0.
    fn new() -> Self {
        let steps = Some(StepSettings { unit: None, commands: BTreeMap::new(), timeout_ms: 5_000 });
        let stored = Recovered { settings: ActivationSettings { steps, ..settings() }, ..Recovered::default() };
        let subscription = Subscription::restore(spec(), stored.clone(), 0);
        let mut service = Self {
            subscription,
            stored,
            now_ms: 0,
            actions: Vec::new(),
            failing: Vec::new(),
            hanging: Vec::new(),
            delayed: None,
        };
        assert_eq!(service.install(&release(0)), [Switch(0), Step(BeforeStart, 0), Start(0), Step(AfterHealthy, 0)]);
        service
    }

    fn install(&mut self, release: &Arc<Release>) -> Vec<InstallerAction> {
        let transaction = transaction_id(self.now_ms);
        self.subscription.begin_install(InstallCause::Update, release, || transaction.clone(), None);
        self.subscription.artifact_complete(&release.artifact);
        self.subscription.staged(&transaction, Ok(None), self.now_ms);
        self.subscription.switch_when_cleared(None, self.now());
        self.run(30)
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall: UtcTime::EPOCH }
    }

    fn restart(&mut self) {
        self.subscription = Subscription::restore(spec(), self.stored.clone(), self.now_ms);
    }

    /// Lets time pass, and returns the actions in it.
    fn run(&mut self, seconds: u64) -> Vec<InstallerAction> {
        for _ in 0..seconds * 10 {
            self.now_ms += 100;
            self.subscription.tick(self.now_ms);
            let now = self.now();
            if self.subscription.needs_plan() {
                let plan = with_context(now, |context| self.subscription.next_plan(context, false));
                self.subscription.carry_out(plan, String::new, None, now);
            }
            for effect in self.subscription.take_effects() {
                if let Some(response) = self.apply(effect) {
                    self.subscription.on_response(response, self.now_ms);
                }
            }
        }
        std::mem::take(&mut self.actions)
    }

    fn apply(&mut self, effect: Effect) -> Option<InstallResponse> {
        let output = "no such column".to_owned();
        let effect = match effect {
            Effect::Install { effect, .. } => effect,
            Effect::Journal(entry) => {
                if let Some((installed, previous)) = entry.outcome.clone().and_then(|outcome| outcome.installed) {
                    self.stored.installed = Some(installed);
                    self.stored.previous = previous;
                }
                self.stored.journal = Some(*entry);
                return None;
            }
            _ => return None,
        };
        match effect {
            InstallEffect::Switch { transaction, release_dir, .. } => {
                self.actions.push(Switch(minor_of(&release_dir)));
                self.stored.disk.trees.insert(release_dir.clone());
                self.stored.disk.current = Some(release_dir);
                Some(InstallResponse::Switched { transaction, result: Ok(()) })
            }
            InstallEffect::RunStep { transaction, step, release_dir, .. } => {
                let action = Step(step, minor_of(&release_dir));
                self.actions.push(action);
                let result = if self.failing.contains(&action) { Err(StepFailure::timed_out()) } else { Ok(()) };
                let response = InstallResponse::StepEnded { transaction, step, result, output };
                if self.hanging.contains(&action) {
                    self.delayed = Some(response);
                    return None;
                }
                Some(response)
            }
            InstallEffect::Activate { transaction, context, .. } => {
                self.actions.push(Start(context.version.minor));
                Some(InstallResponse::Activated { transaction, result: Ok(()), output: String::new() })
            }
            InstallEffect::Check { transaction, request, context, .. } => {
                let failure = self.failing.contains(&Start(context.version.minor)).then(|| "status 500".to_owned());
                let result = CheckResult { failure, output, ..CheckResult::default() };
                Some(InstallResponse::Checked { transaction, number: request.number, result })
            }
            InstallEffect::Stop { .. } => {
                self.actions.push(InstallerAction::Stop);
                Some(InstallResponse::Stopped { result: Ok(()) })
            }
            _ => None,
        }
    }

    /// The minor version that runs, and the state for people.
    fn shown(&self) -> (Option<u64>, InstallState) {
        (self.subscription.running().map(|running| running.version.minor), self.subscription.displayed_state())
    }
}

fn irreversible(minor: u64) -> Arc<Release> {
    Arc::new(Release { irreversible_since: Some(Version::new(1, minor, 0)), ..Release::clone(&release(minor)) })
}

#[test]
fn an_update_drains_migrates_starts_and_returns_to_service_although_the_drain_fails() {
    let mut service = SteppedService::new();
    service.failing = vec![Step(BeforeStop, 0)];
    let expected = [Step(BeforeStop, 0), Switch(1), Step(BeforeStart, 1), Start(1), Step(AfterHealthy, 1)];
    assert_eq!(service.install(&release(1)), expected);
    assert_eq!(service.shown(), (Some(1), InstallState::Committed));
}

#[test]
fn a_success_is_reported_only_when_the_machine_is_back_in_service() {
    let reported = |service: &SteppedService| {
        let (last, results) = service.subscription.reported_installs();
        (last.map(|last| last.outcome), results.iter().any(|result| result.version.minor == 1))
    };
    let mut service = SteppedService::new();
    service.hanging.push(Step(AfterHealthy, 1));
    assert_eq!(service.install(&release(1)).last(), Some(&Step(AfterHealthy, 1)));
    assert_eq!(reported(&service), (Some(InstallOutcome::Began), false));
    service.run(600);
    assert_eq!(service.subscription.health_fault(), None, "a step that has not run has no result");
    service.subscription.on_response(service.delayed.take().expect("the step was requested"), service.now_ms);
    assert_eq!(reported(&service), (Some(InstallOutcome::Installed), true));
}

#[test]
fn a_failed_migration_is_undone_before_the_old_release_starts_and_its_output_is_the_result() {
    let mut service = SteppedService::new();
    service.failing = vec![Step(BeforeStart, 1), Step(OnRollback, 1), Step(BeforeStart, 0)];
    let actions = service.install(&release(1));
    assert_eq!(actions[..3], [Step(BeforeStop, 0), Switch(1), Step(BeforeStart, 1)]);
    assert_eq!(actions[3..], [Switch(0), Step(OnRollback, 1), Step(BeforeStart, 0), Start(0), Step(AfterHealthy, 0)]);
    let result = service.subscription.results.last().expect("a result");
    assert_eq!((result.has_failed, result.output.as_str()), (true, "no such column"));
    assert_eq!(service.shown(), (Some(0), InstallState::Committed));
}

#[test]
fn a_proven_release_that_fails_its_check_is_unhealthy_and_stays() {
    let mut service = SteppedService::new();
    service.install(&release(1));
    service.failing = vec![Start(1)];
    assert_eq!((service.run(62), service.shown()), (vec![], (Some(1), InstallState::Unhealthy)));
    assert_eq!(service.subscription.health_fault().map(|fault| fault.output.as_str()), Some("no such column"));
    service.restart();
    assert_eq!((service.run(1), service.shown()), (vec![], (Some(1), InstallState::Unhealthy)));
    service.failing.clear();
    assert_eq!((service.run(62), service.shown()), (vec![], (Some(1), InstallState::Committed)));
}

#[test]
fn a_rollback_target_that_does_not_work_is_unhealthy_and_returns_to_service_only_when_it_does() {
    let mut service = SteppedService::new();
    service.failing = vec![Start(0), Start(1)];
    assert_eq!(service.install(&release(1)).last(), Some(&Start(0)));
    assert_eq!(service.shown(), (Some(0), InstallState::Unhealthy));
    service.restart();
    service.failing = vec![Step(AfterHealthy, 0)];
    assert_eq!((service.run(30), service.shown().1), (vec![Step(AfterHealthy, 0)], InstallState::Unhealthy));
    service.failing.clear();
    assert_eq!((service.run(120), service.shown().1), (vec![Step(AfterHealthy, 0)], InstallState::Committed));
}

#[test]
fn an_irreversible_release_that_fails_stays_until_a_person_forces_the_rollback() {
    let mut service = SteppedService::new();
    service.failing = vec![Start(1)];
    assert_eq!(service.install(&irreversible(1)).last(), Some(&Start(1)));
    for _ in 0..2 {
        assert_eq!((service.run(30), service.shown()), (vec![], (Some(1), InstallState::Unhealthy)));
        service.restart();
    }
    let now = service.now();
    let options = RollbackOptions { force: true, ..RollbackOptions::default() };
    let forced =
        with_context(now, |context| service.subscription.request_rollback((1, "t".to_owned()), &options, &[], context));
    assert_eq!(forced, Ok(()));
    assert_eq!(service.run(30).last(), Some(&Step(AfterHealthy, 0)));
    assert_eq!((service.shown(), &service.subscription.min_version), ((Some(0), InstallState::Committed), &None));
}

#[test]
fn a_later_release_rolls_back_as_far_as_the_irreversible_one() {
    let mut service = SteppedService::new();
    service.install(&irreversible(1));
    service.failing = vec![Start(2)];
    service
        .install(&Arc::new(Release { irreversible_since: Some(Version::new(1, 1, 0)), ..Release::clone(&release(2)) }));
    assert_eq!(service.shown(), (Some(1), InstallState::Committed));
}

#[test]
fn a_first_updraft_that_fails_makes_way_for_the_package() {
    let mut service = SteppedService::new();
    service.subscription.installed = None;
    service.subscription.settings.activation = Some(Activation { starter: StartMethod::Node, timeout_ms: 5_000 });
    service.failing = vec![Start(1)];
    assert_eq!(service.install(&release(1)).last(), Some(&InstallerAction::Stop));
}

#[test]
fn a_new_updraft_must_reach_a_node_only_if_the_old_one_did() {
    for (had_neighbour, has_neighbour, expected) in [(true, false, 0), (true, true, 1), (false, false, 1)] {
        let mut service = SteppedService::new();
        service.subscription.settings.activation = Some(Activation { starter: StartMethod::Node, timeout_ms: 5_000 });
        service.subscription.has_neighbour = had_neighbour;
        let transaction = transaction_id(1);
        service.subscription.begin_install(InstallCause::Update, &release(1), || transaction.clone(), None);
        service.subscription.artifact_complete(&release(1).artifact);
        service.subscription.staged(&transaction, Ok(None), service.now_ms);
        service.subscription.switch_when_cleared(None, service.now());
        service.run(1);
        service.stored.settings = service.subscription.settings.clone();
        service.stored.disk.started_this_node = true;
        service.restart();
        service.subscription.has_neighbour = has_neighbour;
        service.run(30);
        assert_eq!(service.shown().0, Some(expected), "{had_neighbour} {has_neighbour}");
    }
}
