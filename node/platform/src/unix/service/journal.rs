//! The last lines that a unit has printed.
//!
//! The node's user cannot read the journal. The package's unit `updraft-log@UNIT.service` copies the lines of one unit
//! to a file, and polkit decides for which units the node may start it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use super::systemctl_on;
use crate::bounded;
use crate::command::{CommandSpec, run};

/// The directory to which `updraft-log@.service` writes.
const LOG_DIRECTORY: &str = "/run/updraft-log";
/// Maximum size of a file there, in bytes.
const MAX_LOG_BYTES: u64 = 64 * 1024;
/// Timeout of each way to get the lines. A rollback waits for them.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// The last lines of `unit` since a time; empty if the node may not read them.
pub async fn recent_output(unit: &str, since: SystemTime) -> String {
    let root = Path::new("/");
    let log_unit = [format!("updraft-log@{unit}.service")];
    let copied = systemctl_on(&["restart", "--no-ask-password"], &log_unit, root, LOG_TIMEOUT).await.result.ok();
    let log = copied.and_then(|()| bounded::read(&Path::new(LOG_DIRECTORY).join(unit), MAX_LOG_BYTES).ok());
    if let Some(log) = log {
        return messages(&String::from_utf8_lossy(&log), since);
    }
    // A node that runs as root needs no package.
    let command =
        ["journalctl", "--quiet", "--output=short-unix", "--lines=60", &format!("--unit={unit}")].map(str::to_owned);
    messages(
        &run(&CommandSpec { command: &command, directory: root, variables: &[], timeout: LOG_TIMEOUT }).await.output,
        since,
    )
}

/// The messages in lines of the form `SECONDS HOST PROGRAM[PID]: MESSAGE`, without those of systemd itself.
fn messages(log: &str, since: SystemTime) -> String {
    let since_s = since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let message = |line| {
        let (time, rest) = str::split_once(line, ' ')?;
        let (source, message) = rest.split_once(": ")?;
        (time.parse::<f64>().ok()? >= since_s && !source.ends_with(" systemd[1]")).then_some(message)
    };
    log.lines().filter_map(message).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_service_since_its_start_are_kept() {
        let log = "ut line\n99.5 web shop[7]: GET /\n100.1 web systemd[1]: Started shop.\n100.2 web shop[9]:   no column: x\n";
        assert_eq!(messages(log, SystemTime::UNIX_EPOCH + Duration::from_secs(100)), "  no column: x");
    }
}
