//! Runs a release step in a unit that has the service's user, so that it gets none of the node's rights.
//!
//! systemd passes no arguments to a unit. So the node writes a script into the install directory, and the unit runs
//! that. The node gains nothing by it: it already chooses the files that the service runs.

use std::path::Path;
use std::time::SystemTime;

use tokio::time::Instant;

use super::unit_state::{UnitProperties, await_state_change};
use super::{MIN_TIMEOUT, QUERY_TIMEOUT, recent_output, refusal, systemctl_on};
use crate::atomic;
use crate::command::{CommandOutcome, CommandSpec};

/// The name of the script in an install directory.
pub const STEP_SCRIPT: &str = "step";

/// The step unit that the package has for a service unit, if any.
pub fn step_unit_of(unit: &str) -> Option<String> {
    unit.strip_prefix("updraft-app@").map(|instance| format!("updraft-step@{instance}"))
}

fn script(spec: &CommandSpec<'_>) -> String {
    let quote = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let variables: Vec<String> =
        spec.variables.iter().map(|(name, value)| format!("{name}={}", quote(value))).collect();
    let command: Vec<String> = spec.command.iter().map(|word| quote(word)).collect();
    let directory = quote(&spec.directory.to_string_lossy());
    format!("set -e\nexport {}\ncd {directory}\nexec {}\n", variables.join(" "), command.join(" "))
}

/// Runs a command in the step unit of the install directory `root`. The outcome has output only if it is a failure.
pub async fn run_in_step_unit(unit: &str, root: &Path, spec: &CommandSpec<'_>) -> CommandOutcome {
    let not_started = |reason| CommandOutcome { was_started: false, ..CommandOutcome::failed(reason) };
    let units = [unit.to_owned()];
    let deadline = Instant::now() + spec.timeout;
    // A migration outlives a node that is restarted, and must not be cut off.
    await_state_change(unit, "activating", root, deadline).await;
    let path = root.join(STEP_SCRIPT);
    let script = script(spec);
    let remaining = deadline - Instant::now();
    // Health checks repeat for ever, and flash memory wears out.
    if std::fs::read_to_string(&path).ok().as_ref() != Some(&script)
        && let Err(error) = atomic::write(&path, script.as_bytes(), 0o644)
    {
        return not_started(format!("cannot write {}: {error}", path.display()));
    }
    // A slow disk must not use up the time of the step.
    let deadline = Instant::now() + remaining;
    let since = SystemTime::now();
    let outcome = systemctl_on(&["restart"], &units, root, remaining.max(MIN_TIMEOUT)).await;
    if let Some(refusal) = refusal(&outcome) {
        return not_started(format!("{refusal}; let the node's user restart and stop {unit}"));
    }
    let Err(reason) = outcome.result else { return CommandOutcome::new(Ok(()), String::new()) };
    let reason = if Instant::now() < deadline {
        UnitProperties::read(unit, root, QUERY_TIMEOUT).await.map_or(reason, |unit| format!("it {}", unit.exit_text()))
    } else {
        let _ = systemctl_on(&["stop"], &units, root, QUERY_TIMEOUT).await;
        format!("it did not end within {} s", spec.timeout.as_secs_f64())
    };
    let _ = systemctl_on(&["reset-failed"], &units, root, QUERY_TIMEOUT).await;
    CommandOutcome::new(Err(reason), recent_output(unit, since).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_passes_every_text_unchanged() {
        let text = "it's $HOME `id` \"\\\n;";
        let command = ["sh", "-c", r#"printf %s "$0|$UPDRAFT_VERSION|$PWD""#, text].map(str::to_owned);
        let variables = [("UPDRAFT_VERSION", text.to_owned())];
        let spec =
            CommandSpec { command: &command, directory: Path::new("/"), variables: &variables, timeout: MIN_TIMEOUT };
        let output = std::process::Command::new("sh").arg("-c").arg(script(&spec)).output().expect("a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{text}|{text}|/"));
    }
}
