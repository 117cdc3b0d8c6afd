//! Runs an operator's commands for a release, such as the pre-install hook, and finds the processes that they leave.

use std::path::Path;
use std::time::Duration;

use updraft_engine::io::{HookContext, PreInstallHook};
use updraft_platform::command::{CommandOutcome, CommandSpec, run};
use updraft_platform::left_running::{self, RunningProcess};

/// The environment variable that passes the install directory to every command that the node runs for a release.
const DIRECTORY_VARIABLE: &str = "UPDRAFT_DIRECTORY";

/// The environment variables that describe a release to a command.
pub(super) fn variables(root: &Path, subject: &HookContext) -> [(&'static str, String); 4] {
    [
        ("UPDRAFT_PRODUCT", subject.product.to_string()),
        ("UPDRAFT_VERSION", subject.version.to_string()),
        ("UPDRAFT_PREVIOUS_VERSION", subject.previous.as_ref().map(ToString::to_string).unwrap_or_default()),
        (DIRECTORY_VARIABLE, root.display().to_string()),
    ]
}

/// Runs a command as the node's user in `directory`, with environment variables that describe a release.
pub(super) async fn run_for_release(
    root: &Path,
    subject: &HookContext,
    command: &[String],
    directory: &Path,
    timeout: Duration,
) -> CommandOutcome {
    run(&CommandSpec { command, directory, variables: &variables(root, subject), timeout }).await
}

/// Runs the pre-install hook, which decides whether the current release in the install directory `root` may be replaced
/// now. `subject` describes the new release.
pub async fn run_pre_install_hook(root: &Path, hook: &PreInstallHook, subject: &HookContext) -> CommandOutcome {
    let current = root.join("current");
    // A release that replaces another product has no `current` yet.
    let directory = if current.exists() { current.as_path() } else { root };
    run_for_release(root, subject, &hook.command, directory, Duration::from_millis(hook.timeout_ms)).await
}

/// Whether the program of `command` belongs to the system, and not to a release in the install directory `root`.
pub fn is_system_command(command: &[String], root: &Path) -> bool {
    let program = command.first().map(Path::new);
    program.is_some_and(|program| {
        let is_name = program.components().count() == 1 && !program.starts_with(".");
        is_name || (program.is_absolute() && !program.starts_with(root))
    })
}

/// The processes that were started for the install directory `root` and still run.
pub fn left_running(root: &Path) -> Vec<RunningProcess> {
    left_running::left_running(root, DIRECTORY_VARIABLE)
}
