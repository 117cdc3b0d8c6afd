//! Runs the pre-install hook and the activation of a release, as the operator configured them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use updraft_engine::io::{Activation, FailureCause, HookContext, PreInstallHook, StartMethod, StepFailure};
use updraft_platform::access;
use updraft_platform::command::{CommandOutcome, CommandSpec, run};
use updraft_platform::left_running::{self, RunningProcess};
use updraft_platform::link;
use updraft_platform::service;
use updraft_protocol::limits::MAX_OUTPUT_BYTES;

use super::compose;

/// Timeout of the query for the units whose output explains a failed start.
const LOG_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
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

/// Starts the release that `current` in `root` points at. Returns the result and the tail of the output.
pub async fn activate(
    root: &Path,
    activation: &Activation,
    subject: &HookContext,
) -> (Result<(), StepFailure>, String) {
    let directory = link::follow(&root.join("current"));
    let timeout = Duration::from_millis(activation.timeout_ms);
    let (outcome, refusal) = match &activation.starter {
        StartMethod::Units(units) => {
            let since = SystemTime::now();
            let units = &compose::units_for(&directory, units);
            let mut outcome = service::restart(units, &directory, timeout).await;
            let refusal = service::refusal(&outcome).map(|refusal| {
                format!("{refusal}; see that the unit is there and that the user the node runs as may restart it")
            });
            if outcome.result.is_err() && refusal.is_none() {
                let health = service::health(units, &directory, LOG_QUERY_TIMEOUT).await;
                outcome.result = health.inactive.map_or(outcome.result, Err);
                outcome.output = with_log(&outcome.output, &health.units, since).await;
            }
            (outcome, refusal)
        }
        StartMethod::Reboot(command) => {
            let started = tokio::time::Instant::now();
            let outcome = run_for_release(root, subject, command, &directory, timeout).await;
            if outcome.result.is_ok() {
                tokio::time::sleep_until(started + timeout).await;
            }
            // The release has not run, so it is not at fault.
            let reason = outcome.result.err().unwrap_or_else(|| "the machine did not reboot".to_owned());
            let refusal = format!("{reason}; see that the node's user may reboot the machine");
            (CommandOutcome::new(Err(reason), outcome.output), Some(refusal))
        }
        StartMethod::Node => {
            // The node is about to exit, so that its supervisor starts it from `current`.
            tokio::time::sleep(timeout).await;
            (CommandOutcome::failed("this node was not started again"), None)
        }
        StartMethod::Command(command) => {
            let outcome = run_for_release(root, subject, command, &directory, timeout).await;
            let refusal = if outcome.was_started {
                None
            } else {
                outcome.result.as_ref().err().and_then(|refusal| {
                    // Then no release can be started, and none is at fault.
                    let is_forbidden = || access::is_noexec(root).then(|| refusal.clone());
                    let advice = || format!("{refusal}; correct `activate` in updraft.toml");
                    is_system_command(command, root).then(advice).or_else(is_forbidden)
                })
            };
            (outcome, refusal)
        }
    };
    let result = outcome.result.map_err(|reason| match refusal {
        Some(reason) => StepFailure { reason, cause: FailureCause::Starter },
        None => StepFailure { reason, cause: FailureCause::Release },
    });
    (result, outcome.output)
}

/// Puts the last lines of a service before the output of a command, and leaves room for both. The service is the first
/// of `units` that has printed anything.
pub(super) async fn with_log(output: &str, units: &[String], since: SystemTime) -> String {
    for unit in units.iter().take(2) {
        let log = service::recent_output(unit, since).await;
        if !log.is_empty() {
            let output = output.trim();
            let start = (output.len().saturating_sub(MAX_OUTPUT_BYTES / 2)..output.len())
                .find(|at| output.is_char_boundary(*at));
            return format!("{log}\n{}", &output[start.unwrap_or(0)..]);
        }
    }
    output.to_owned()
}

/// Stops the service that `activation` started for the install directory `root`. The error is a message for people.
///
/// # Errors
///
/// If the service manager refuses the request, or the stop times out.
pub async fn stop(root: &Path, activation: &Activation) -> Result<(), String> {
    match &activation.starter {
        StartMethod::Units(units) => {
            service::stop(&compose::units_to_stop(units), root, Duration::from_millis(activation.timeout_ms)).await
        }
        // The node has already been replaced, and what a command started is unknown.
        StartMethod::Node | StartMethod::Command(_) | StartMethod::Reboot(_) => Ok(()),
    }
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

/// Whether the calling process was started by `activation` for the install directory `root`: it runs in the
/// activation's service unit, or is a node that runs from the link `current`. If so, the activation has evidently
/// started its program.
pub fn started_this_process(root: &Path, activation: &Activation) -> bool {
    match &activation.starter {
        StartMethod::Units(units) => units.iter().any(|unit| service::runs_in(unit)),
        StartMethod::Node => {
            let current = link::follow(&root.join("current")).canonicalize();
            let program = std::env::current_exe().and_then(|path| path.canonicalize());
            current.is_ok_and(|current| program.is_ok_and(|program| program.starts_with(current)))
        }
        StartMethod::Command(_) | StartMethod::Reboot(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn fault(program: &str) -> Option<FailureCause> {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = scratch.path().join("app");
        std::fs::create_dir_all(root.join("current")).expect("writable");
        let program = program.replace("ROOT", root.to_str().expect("a plain name"));
        let activation = Activation { starter: StartMethod::Command(vec![program]), timeout_ms: 30_000 };
        let version = semver::Version::new(1, 0, 0);
        let subject = HookContext { product: "app".parse().expect("a name"), version, previous: None };
        activate(&root, &activation, &subject).await.0.err().map(|failure| failure.cause)
    }

    #[tokio::test]
    async fn a_starter_that_is_missing_is_the_fault_of_whoever_should_have_it() {
        for of_the_machine in ["no-such-program", "/nonexistent/start"] {
            assert_eq!(fault(of_the_machine).await, Some(FailureCause::Starter), "{of_the_machine}");
        }
        for of_the_release in ["./start", "bin/start", "ROOT/current/start"] {
            assert_eq!(fault(of_the_release).await, Some(FailureCause::Release), "{of_the_release}");
        }
        assert_eq!(fault("false").await, Some(FailureCause::Release), "it was run, and failed");
        assert_eq!(fault("true").await, None);
    }
}
