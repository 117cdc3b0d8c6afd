//! Services under systemd, controlled through `systemctl`. systemd's own job restarts a unit, so the restart does not
//! depend on this process.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::time::Instant;

pub use self::journal::recent_output;
pub use self::step_unit::{STEP_SCRIPT, run_in_step_unit, step_unit_of};
use self::unit_state::await_state_change;
pub use self::unit_state::health;
use super::system::abstract_address;
use crate::command::{CommandOutcome, CommandSpec, run};

mod journal;
mod step_unit;
mod unit_state;

/// The directory under which products that are assigned to this machine are installed.
pub const APPS: &str = "/opt/apps";
pub const APP_DIRECTORY: &str = "/opt/apps/{product}";
pub const APP_SERVICE: Option<&str> = Some("updraft-app@{product}.service");
/// The command that reboots the machine.
pub const REBOOT_COMMAND: &[&str] = &["systemctl", "reboot"];

/// Timeout of `systemctl` calls that wait for no job.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum timeout of a `systemctl` call, even if earlier calls have used up the time until the deadline.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Prefixes with which `systemctl` reports that systemd was not reached, or accepted no job: the unit is unknown,
/// masked or unreadable, or the caller lacks permission.
const REFUSAL_PREFIXES: [&str; 2] = ["Failed to restart ", "Failed to connect to "];

/// The environment variable that names the socket for readiness notifications (`sd_notify`). A value that begins with
/// `@` is in the abstract namespace.
pub const NOTIFY_VARIABLE: &str = "NOTIFY_SOCKET";
/// The readiness notification.
const READY: &[u8] = b"READY=1";

/// Runs `systemctl` with a verb and its options on units.
async fn systemctl_on(verb: &[&str], units: &[String], directory: &Path, timeout: Duration) -> CommandOutcome {
    let words = ["systemctl"].iter().chain(verb).chain(&["--"]).map(|&word| word.to_owned());
    let command: Vec<String> = words.chain(units.iter().cloned()).collect();
    run(&CommandSpec { command: &command, directory, variables: &[], timeout }).await
}

/// Restarts systemd units and waits for the result, for at most `timeout` plus a few seconds to kill a hung
/// `systemctl`. The caller gives up soon after that time. If this process runs in one of `units`, the restart is only
/// requested: systemd ends this process and completes the restart by itself.
pub async fn restart(units: &[String], directory: &Path, timeout: Duration) -> CommandOutcome {
    let deadline = Instant::now() + timeout;
    let remaining = || deadline.saturating_duration_since(Instant::now()).max(MIN_TIMEOUT);
    let parts = health(units, directory, QUERY_TIMEOUT.min(timeout / 4)).await.units;
    // A unit that crashed too often is not started again otherwise, not even with its old release. Where
    // there is nothing to reset that is no failure.
    let _ = systemctl_on(&["reset-failed"], &parts, directory, QUERY_TIMEOUT.min(timeout / 4)).await;
    let Some(own) = units.iter().find(|unit| runs_in(unit)) else {
        return systemctl_on(&["restart"], units, directory, remaining()).await;
    };
    let outcome = systemctl_on(&["restart", "--no-block"], units, directory, QUERY_TIMEOUT.min(remaining())).await;
    if outcome.result.is_ok() {
        tokio::time::sleep(remaining()).await;
        return CommandOutcome::failed(format!("systemd did not restart {own}, in which this node runs"));
    }
    outcome
}

/// Stops units and waits for the jobs' end. A unit that systemd does not know counts as stopped.
///
/// # Errors
///
/// If the service manager refuses the request, or the stop times out.
pub async fn stop(units: &[String], directory: &Path, timeout: Duration) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    // Stopping a target only queues the jobs of its parts.
    let parts = health(units, directory, QUERY_TIMEOUT).await.units;
    let CommandOutcome { result, output, .. } = systemctl_on(&["stop"], units, directory, timeout).await;
    for part in parts.iter().filter(|part| !units.contains(part) && result.is_ok()) {
        await_state_change(part, "deactivating", directory, deadline).await;
    }
    // Otherwise a failed unit stays in systemd's list of failed units.
    let _ = systemctl_on(&["reset-failed"], units, directory, QUERY_TIMEOUT).await;
    match result {
        Err(reason) if !output.contains(" not loaded") => Err(format!("{reason}: {}", output.trim())),
        _ => Ok(()),
    }
}

/// Returns the reason if systemd refused a restart, and so left the unit unchanged. `None` if systemd accepted the job,
/// or if that is unknown. Reads the output, because `systemctl` has the same exit status for a refused and a failed
/// job.
pub fn refusal(outcome: &CommandOutcome) -> Option<String> {
    let reason = outcome.result.as_ref().err()?;
    if !outcome.was_started {
        return Some(reason.clone());
    }
    let is_refusal = |line: &&str| REFUSAL_PREFIXES.iter().any(|refusal| line.starts_with(refusal));
    outcome.output.lines().map(str::trim).rfind(is_refusal).map(str::to_owned)
}

/// Checks that systemd can load `unit`, without changing anything. Does not check that this user may start the unit:
/// only an attempt shows that.
///
/// # Errors
///
/// If the service manager cannot load the service.
pub fn check_unit(unit: &str) -> Result<(), String> {
    let outcome = Command::new("systemctl").args(["show", "--property=LoadState", "--", unit]).output();
    let output = outcome.map_err(|error| format!("'systemctl' cannot be run: {error}"))?;
    let state = String::from_utf8_lossy(&output.stdout);
    match state.lines().find_map(|line| line.strip_prefix("LoadState=")) {
        Some("loaded") => Ok(()),
        Some(state) => Err(format!("systemd says that {unit} is {state}")),
        None => Err(format!("systemd cannot be asked: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Whether this process runs in the systemd unit `unit`.
pub fn runs_in(unit: &str) -> bool {
    std::fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| cgroup_has_unit(&groups, unit))
}

fn cgroup_has_unit(groups: &str, unit: &str) -> bool {
    groups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).any(|path| path.split('/').any(|part| part == unit))
}

/// Validates the name of a systemd unit, and appends `.service` if the name has no suffix.
///
/// # Errors
///
/// If the name is invalid.
pub fn full_name(text: &str) -> Result<String, String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    if text.is_empty() || text.len() > 255 || text.starts_with(['-', '.']) || !text.chars().all(allowed) {
        return Err(format!("'{text}' is not a valid name of a systemd unit; write it as editor.service"));
    }
    Ok(if text.contains('.') { text.to_owned() } else { format!("{text}.service") })
}

fn systemctl(arguments: &[&str]) -> bool {
    Command::new("systemctl").args(arguments).status().is_ok_and(|status| status.success())
}

/// Whether a systemd unit runs, and starts at boot.
pub fn is_enabled_and_active(unit: &str) -> bool {
    ["is-enabled", "is-active"].iter().all(|query| systemctl(&[query, "--quiet", unit]))
}

/// Enables a systemd unit at boot, and starts or restarts it now. The error tells the operator to correct the file
/// `configuration` and restart the unit.
///
/// # Errors
///
/// If the service cannot be enabled, or does not start.
pub fn enable(unit: &str, configuration: &Path) -> Result<(), String> {
    // A unit that runs already needs the new configuration.
    if systemctl(&["enable", "--quiet", unit]) && systemctl(&["restart", unit]) {
        return Ok(());
    }
    let file = configuration.display();
    Err(format!("`journalctl -t updraft` says why; change {file}, then run: systemctl restart {unit}"))
}

/// The destination of this program's log.
pub fn log_writer() -> Box<dyn io::Write + Send> {
    Box::new(io::stderr())
}

/// Notifies the supervisor, if there is one, that this node is ready, as `Type=notify` requires. A failure must never
/// keep a node from running.
pub fn notify_ready() {
    notify(READY);
}

pub(super) fn notify(message: &[u8]) {
    let Some(name) = std::env::var_os(NOTIFY_VARIABLE) else { return };
    if let Err(error) = send(&name, message) {
        tracing::warn!(%error, socket = %name.display(), "the supervisor cannot be notified");
    }
}

/// Prepares `command` to run as a child of this service. Removes `NOTIFY_SOCKET` from its environment, so that only
/// this process notifies the supervisor.
pub fn adopt(command: &mut tokio::process::Command) {
    command.env_remove(NOTIFY_VARIABLE);
}

fn send(name: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match name.as_bytes() {
        [b'@', name @ ..] => abstract_address(name)?,
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    let socket = UnixDatagram::unbound()?;
    // A full queue must not hold the node up.
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restart_with_output(output: &str) -> CommandOutcome {
        CommandOutcome::new(Err("'systemctl' ended with status 1".to_owned()), output.to_owned())
    }

    #[test]
    fn a_refused_job_is_distinguished_from_a_failed_one() {
        for refusal in [
            "Failed to restart app.service: Access denied",
            "Failed to restart app.service: Interactive authentication required.",
            "Failed to restart app.service: Unit app.service not found.",
            "Failed to connect to bus: No such file or directory",
        ] {
            let said = format!("{refusal}\nSee system logs and 'systemctl status app.service' for details.\n");
            assert_eq!(super::refusal(&restart_with_output(&said)).as_deref(), Some(refusal));
        }
        for failure in [
            "Job for app.service failed because the control process exited with error code.",
            "A dependency job for app.service failed. See 'journalctl -xe' for details.",
            "",
        ] {
            assert_eq!(refusal(&restart_with_output(failure)), None, "{failure}");
        }
        let missing = CommandOutcome { was_started: false, ..CommandOutcome::failed("'systemctl' cannot be run") };
        assert_eq!(refusal(&missing).as_deref(), Some("'systemctl' cannot be run"));
    }

    #[test]
    fn the_unit_of_a_process_is_a_part_of_its_group() {
        let groups = "1:name=systemd:/x\n0::/system.slice/updraft.service/inner\n";
        assert!(cgroup_has_unit(groups, "updraft.service"));
        assert!(!cgroup_has_unit(groups, "updraft"));
        assert!(!cgroup_has_unit(groups, "draft.service"));
        assert!(!cgroup_has_unit("", "updraft.service"));
    }

    #[test]
    fn a_socket_may_be_a_path_and_one_that_is_not_there_is_an_error() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("socket");
        assert!(send(path.as_os_str(), READY).is_err());
        let socket = UnixDatagram::bind(&path).expect("a socket");
        send(path.as_os_str(), READY).expect("told");
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).expect("a message");
        assert_eq!(&buffer[..length], READY);
    }
}
