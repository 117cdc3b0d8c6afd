//! Finds and runs release steps: the executables in a release's `updraft-steps`, or the commands of the settings.
//!
//! An executable of a release runs only in the subscription's step unit, never as the node's user.

use std::path::Path;
use std::time::Duration;

use super::InstallDir;
use super::activation::{self, run_for_release, variables};
use crate::engine::io::{ActivationSettings, FailureCause, HookContext, ReleaseStep, StepFailure, StepSettings};
use crate::platform::command::{CommandOutcome, CommandSpec};
use crate::platform::service;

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
    match (command(tree, step, steps), &steps.unit) {
        (None, _) => CommandOutcome::new(Ok(()), String::new()),
        (Some(command), None) => run_for_release(root, context, &command, tree, timeout).await,
        (Some(command), Some(unit)) => {
            let spec =
                CommandSpec { command: &command, directory: tree, variables: &variables(root, context), timeout };
            service::run_in_step_unit(unit, root, &spec).await
        }
    }
}

impl InstallDir {
    /// Runs a step of `releases/<release_dir>`. Returns the result and the tail of the output.
    pub(crate) async fn run_step(
        &self,
        release_dir: &str,
        step: ReleaseStep,
        settings: &ActivationSettings,
        context: &HookContext,
    ) -> (Result<(), StepFailure>, String) {
        let tree = self.releases().join(release_dir);
        let steps = settings.steps.as_ref().filter(|steps| tree.is_dir() && command(&tree, step, steps).is_some());
        let Some(steps) = steps else { return (Ok(()), String::new()) };
        // These steps change the data, which no release may use meanwhile.
        let changes_data = matches!(step, ReleaseStep::BeforeStart | ReleaseStep::OnRollback);
        if let Some(activation) = settings.activation.as_ref().filter(|_| changes_data)
            && !activation::started_this_process(&self.root, activation)
            && let Err(reason) = activation::stop(&self.root, activation).await
        {
            return (Err(StepFailure { reason, cause: FailureCause::Starter }), String::new());
        }
        let outcome = run(&self.root, &tree, step, steps, context, Duration::from_millis(steps.timeout_ms)).await;
        let is_refused = !outcome.was_started && steps.unit.is_some();
        let cause = if is_refused { FailureCause::Starter } else { FailureCause::Release };
        (outcome.result.map_err(|reason| StepFailure { reason, cause }), outcome.output)
    }

    /// Fails if the settings start `releases/<release_dir>`, and cannot run one of its steps. Skipping a migration
    /// would be worse than waiting.
    pub(crate) fn require_step_unit(
        &self,
        release_dir: &str,
        settings: &ActivationSettings,
    ) -> Result<(), StepFailure> {
        let (tree, steps) = (self.releases().join(release_dir), settings.steps.as_ref());
        let needs_unit = |step: &ReleaseStep| {
            executable(&tree, *step).is_some() && steps.is_none_or(|steps| !steps.commands.contains_key(step))
        };
        let is_started = settings.activation.is_some() || steps.is_some();
        let Some(step) = ReleaseStep::ALL.into_iter().filter(|_| is_started).find(needs_unit) else { return Ok(()) };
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
    use std::fs;

    use super::*;
    use crate::engine::io::{Activation, StartMethod};

    #[test]
    fn a_step_of_a_release_is_neither_skipped_nor_run_by_the_node() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (directory, tree) = (InstallDir::new(scratch.path()), scratch.path().join("releases/1-a"));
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
