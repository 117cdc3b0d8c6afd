//! Finds and runs release steps: the executables in a release's `updraft-steps`, or the commands of the settings.
//!
//! An executable of a release runs only in the subscription's step unit, never as the node's user.
//!
//! A step outlives a node that is killed. So a command holds a lock file as its standard input, and the next node waits
//! for that lock: two migrations must never run at once.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use updraft_engine::io::{ActivationSettings, FailureCause, HookContext, ReleaseStep, StepFailure, StepSettings};
use updraft_platform::command::{CommandOutcome, CommandSpec, run_with_input};
use updraft_platform::service;

use super::InstallDir;
use super::activation::{self, variables};

/// The lock file in the install directory. It exists only while a command runs, or after its node has ended.
const LOCK_FILE: &str = "step.lock";
/// Interval between two checks whether the command of an earlier node has ended.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until no command of an earlier node holds the lock file at `path`, and removes the file. A command that still
/// runs at the `deadline` counts as timed out, so that it does not block a rollback for ever.
async fn wait_for_orphan(path: &Path, deadline: Instant) -> Result<(), String> {
    let Ok(lock) = File::open(path) else { return Ok(()) };
    let is_held = || matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    while is_held() && Instant::now() < deadline {
        sleep(LOCK_POLL_INTERVAL).await;
    }
    let _ = fs::remove_file(path);
    if is_held() { Err("a step from before the node's restart did not end in time".to_owned()) } else { Ok(()) }
}

fn create_lock(path: &Path) -> io::Result<File> {
    let lock = File::create_new(path).and_then(|_| File::open(path))?;
    Ok(lock.try_lock().map(|()| lock)?)
}

/// The path of a step's executable in a release, if the release in `tree` has one.
fn executable(tree: &Path, step: ReleaseStep) -> Option<String> {
    let path = format!("./{}/{step}", ReleaseStep::DIRECTORY);
    tree.join(&path).symlink_metadata().is_ok().then_some(path)
}

/// The command of a step for the release in `tree`; `None` if there is no such step.
fn command(tree: &Path, step: ReleaseStep, steps: &StepSettings) -> Option<Vec<String>> {
    let own = || Some(vec![steps.unit.as_ref().and(executable(tree, step))?]);
    steps.commands.get(&step).cloned().or_else(own)
}

/// Runs a step of the release in `tree`, if there is one. `root` is the install directory.
pub(super) async fn run(
    root: &Path,
    tree: &Path,
    step: ReleaseStep,
    steps: &StepSettings,
    context: &HookContext,
    timeout: Duration,
) -> CommandOutcome {
    let Some(command) = command(tree, step, steps) else { return CommandOutcome::new(Ok(()), String::new()) };
    let spec = CommandSpec { command: &command, directory: tree, variables: &variables(root, context), timeout };
    if let Some(unit) = &steps.unit {
        return service::run_in_step_unit(unit, root, &spec).await;
    }
    // A check changes nothing, and may run beside another step.
    if step == ReleaseStep::Health {
        return run_with_input(&spec, Stdio::null()).await;
    }
    let path = root.join(LOCK_FILE);
    // A full disk must not prevent a rollback.
    let outcome = run_with_input(&spec, create_lock(&path).map_or_else(|_| Stdio::null(), Stdio::from)).await;
    // A process that the command has left running keeps the lock, but not its name.
    let _ = fs::remove_file(path);
    outcome
}

impl InstallDir {
    /// Runs a step of `releases/<release_dir>`. Returns the result and the tail of the output.
    pub async fn run_step(
        &self,
        release_dir: &str,
        step: ReleaseStep,
        settings: &ActivationSettings,
        context: &HookContext,
    ) -> (Result<(), StepFailure>, String) {
        let tree = self.releases().join(release_dir);
        let Some(steps) = &settings.steps else { return (Ok(()), String::new()) };
        let began = Instant::now();
        let timeout = Duration::from_millis(steps.timeout_ms);
        // Also without such a step: no release may start during a migration.
        if let Err(reason) = wait_for_orphan(&self.root.join(LOCK_FILE), began + timeout).await {
            return (Err(StepFailure { reason, cause: FailureCause::Release }), String::new());
        }
        // Whole seconds, because a message names the timeout.
        let timeout = timeout.saturating_sub(Duration::from_secs(began.elapsed().as_secs()));
        if !tree.is_dir() || command(&tree, step, steps).is_none() {
            return (Ok(()), String::new());
        }
        // These steps change the data, which no release may use meanwhile.
        let changes_data = matches!(step, ReleaseStep::BeforeStart | ReleaseStep::OnRollback);
        if changes_data
            && let Some(activation) = settings.activation.as_ref()
            && !activation::started_this_process(&self.root, activation)
            && let Err(reason) = activation::stop(&self.root, activation).await
        {
            return (Err(StepFailure { reason, cause: FailureCause::Starter }), String::new());
        }
        let outcome = run(&self.root, &tree, step, steps, context, timeout).await;
        let is_refused = !outcome.was_started && steps.unit.is_some();
        let cause = if is_refused { FailureCause::Starter } else { FailureCause::Release };
        (outcome.result.map_err(|reason| StepFailure { reason, cause }), outcome.output)
    }

    /// Fails if the settings start `releases/<release_dir>`, and cannot run one of its steps. Skipping a migration
    /// would be worse than waiting.
    ///
    /// # Errors
    ///
    /// If a step needs a unit, and none is configured or can be loaded.
    pub fn require_step_unit(&self, release_dir: &str, settings: &ActivationSettings) -> Result<(), StepFailure> {
        let tree = self.releases().join(release_dir);
        let steps = settings.steps.as_ref();
        let needs_unit = |step: &ReleaseStep| {
            executable(&tree, *step).is_some() && steps.is_none_or(|steps| !steps.commands.contains_key(step))
        };
        let is_started = settings.activation.is_some() || steps.is_some();
        if !is_started {
            return Ok(());
        }
        let Some(step) = ReleaseStep::ALL.into_iter().find(needs_unit) else { return Ok(()) };
        let problem = match steps.and_then(|steps| steps.unit.as_ref()) {
            Some(unit) => {
                service::check_unit(unit).map_err(|reason| format!("{reason}; create it, or update the package"))
            }
            None => Err("the subscription has no unit for steps; set `steps.unit` in updraft.toml".to_owned()),
        };
        problem.map_err(|problem| StepFailure {
            reason: format!("the release has the step {step}, and {problem}"),
            cause: FailureCause::Environment,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use semver::Version;
    use updraft_engine::io::{Activation, StartMethod};

    use super::*;

    #[tokio::test]
    async fn a_step_waits_for_the_command_of_a_killed_node_but_not_for_ever() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let directory = InstallDir::new(scratch.path());
        let tree = scratch.path().join("releases/1-a");
        fs::create_dir_all(&tree).expect("writable");
        let context =
            HookContext { product: "app".parse().expect("a name"), version: Version::new(1, 0, 0), previous: None };
        let step = async |timeout_ms| {
            // The command succeeds only if its input is the lock file.
            let command = ["sh", "-c", "touch ran; test /dev/stdin -ef ../../step.lock"].map(str::to_owned).into();
            let steps = StepSettings { unit: None, commands: [(ReleaseStep::BeforeStart, command)].into(), timeout_ms };
            let settings = ActivationSettings { steps: Some(steps), ..ActivationSettings::default() };
            directory.run_step("1-a", ReleaseStep::BeforeStart, &settings, &context).await.0
        };
        let _hung = create_lock(&scratch.path().join(LOCK_FILE)).expect("free");
        assert!(step(1).await.is_err() && !tree.join("ran").exists());

        let orphan = create_lock(&scratch.path().join(LOCK_FILE)).expect("the hung command has lost the name");
        let mut next = std::pin::pin!(step(600_000));
        assert!(futures::poll!(&mut next).is_pending());
        drop(orphan);
        assert_eq!(next.await, Ok(()));
        assert!(!scratch.path().join(LOCK_FILE).exists());
    }

    #[test]
    fn a_step_of_a_release_is_neither_skipped_nor_run_by_the_node() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let directory = InstallDir::new(scratch.path());
        let tree = scratch.path().join("releases/1-a");
        fs::create_dir_all(tree.join(ReleaseStep::DIRECTORY)).expect("writable");
        fs::write(tree.join(ReleaseStep::DIRECTORY).join("before-start"), "").expect("writable");
        let mut steps = StepSettings { unit: None, commands: BTreeMap::new(), timeout_ms: 1_000 };
        assert_eq!(command(&tree, ReleaseStep::BeforeStart, &steps), None);
        let mut settings = ActivationSettings::default();
        assert_eq!(directory.require_step_unit("1-a", &settings), Ok(()), "only files are installed");
        settings.activation =
            Some(Activation { starter: StartMethod::Command(vec!["true".to_owned()]), timeout_ms: 1 });
        let refused = directory.require_step_unit("1-a", &settings).expect_err("no unit");
        assert_eq!(refused.cause, FailureCause::Environment);
        steps.commands.insert(ReleaseStep::BeforeStart, vec!["true".to_owned()]);
        settings.steps = Some(steps);
        assert_eq!(directory.require_step_unit("1-a", &settings), Ok(()), "the settings name another command");
    }
}
