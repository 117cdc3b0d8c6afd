//! Logging: always to stderr, never to stdout.
//!
//! stdout is reserved for results that scripts read. `UPDRAFT_LOG` filters like `RUST_LOG` does elsewhere (`info`,
//! `updraft=debug,libp2p=info`). Neither this module nor any library that this program configures reads
//! `SSLKEYLOGFILE`: session keys are not telemetry.
//!
//! Logging never blocks or fails the program: see `telemetry::background`. A panic in any thread or task ends the
//! process, because a node that lost a part of itself would look alive and do nothing.

mod background;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::Write as _;
use std::time::Duration;

pub(crate) use background::BackgroundWriter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use updraft_protocol::text::is_printable;

pub(crate) const FILTER_VARIABLE: &str = "UPDRAFT_LOG";

/// The exit code after a panic, the same as Rust's default.
const PANIC_CODE: i32 = 101;

/// Maximum time to wait for the log to be flushed when the program exits.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The log level that applies unless `UPDRAFT_LOG` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogLevel {
    /// For a command: only warnings and errors.
    Command,
    /// For a node: also Updraft's informational messages.
    Node,
    /// With `--verbose`: also Updraft's debug messages.
    Verbose,
}

impl LogLevel {
    fn directives(self) -> &'static str {
        match self {
            Self::Command => "warn",
            // QUIC's path MTU discovery warns of each probe that Windows rejects.
            Self::Node => "warn,quinn_udp=error,updraft=info",
            Self::Verbose => "info,updraft=debug",
        }
    }
}

/// Error from initialising logging.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TelemetryError {
    /// The filter does not parse.
    #[error("{FILTER_VARIABLE}='{text}' is not a filter such as 'info' or 'updraft=debug': {reason}")]
    Filter { text: String, reason: String },
    /// Another subscriber is already installed.
    #[error("telemetry was started twice")]
    AlreadyStarted,
}

/// Starts logging to `log`, in colour if `color` is set. From now on a panic ends the program.
pub(crate) fn init(level: LogLevel, color: bool, log: &BackgroundWriter) -> Result<(), TelemetryError> {
    let filter = filter(level, std::env::var(FILTER_VARIABLE).ok().as_deref())?;
    exit_on_panic(log.clone());
    let log = log.clone();
    let lines = tracing_subscriber::fmt::layer().fmt_fields(PrintableFields).with_writer(move || log.clone());
    let lines = lines.with_ansi(color).with_target(level == LogLevel::Verbose);
    tracing_subscriber::registry().with(lines).with(filter).try_init().map_err(|_| TelemetryError::AlreadyStarted)
}

/// Escapes unprintable characters in the message and the fields of a log line. They often hold text of other machines,
/// which could forge a line or control a terminal.
struct PrintableFields;

impl<'writer> FormatFields<'writer> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        text.chars().try_for_each(|c| {
            if is_printable(c) { writer.write_char(c) } else { write!(writer, "{}", c.escape_default()) }
        })
    }
}

/// Installs a hook that writes a panic of any thread or task to `log` and exits.
fn exit_on_panic(log: BackgroundWriter) {
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = Backtrace::capture();
        let trace = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
        let mut log = log.clone();
        // Writing to a background writer never fails.
        let _ = log.write_all(format!("internal error, please report it: {panic}\n{trace}").as_bytes());
        log.wait_until_written(FLUSH_TIMEOUT);
        std::process::exit(PANIC_CODE);
    }));
}

fn filter(level: LogLevel, variable: Option<&str>) -> Result<Targets, TelemetryError> {
    let text = variable.filter(|text| !text.is_empty()).unwrap_or(level.directives());
    text.parse()
        .map_err(|error: ParseError| TelemetryError::Filter { text: text.to_owned(), reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_wins_over_the_level_and_an_empty_one_does_not() {
        let shown = |variable| filter(LogLevel::Node, variable).expect("valid").to_string();
        assert_eq!(shown(Some("trace")), "trace");
        assert_eq!(shown(Some("")), shown(None));
    }

    #[test]
    fn every_level_is_a_valid_filter() {
        for level in [LogLevel::Command, LogLevel::Node, LogLevel::Verbose] {
            assert!(filter(level, None).is_ok());
        }
    }

    /// Runs in a process of its own, which it ends.
    #[test]
    #[ignore = "subprocess: it ends the process"]
    fn a_task_that_panics() {
        let [log] = BackgroundWriter::start([Box::new(std::io::stderr())]);
        init(LogLevel::Node, false, &log).expect("the first");
        // The task is never joined.
        let _ = std::thread::spawn(|| panic!("a part of the node is gone")).join();
    }

    #[test]
    fn a_panic_anywhere_ends_the_process_and_is_logged() {
        let program = std::env::current_exe().expect("this one");
        let arguments = ["telemetry::tests::a_task_that_panics", "--exact", "--ignored", "--nocapture"];
        let ended = std::process::Command::new(program).args(arguments).output().expect("it runs");
        let told = String::from_utf8_lossy(&ended.stderr);
        assert!(told.contains("internal error") && told.contains("a part of the node is gone"), "{told}");
        assert_eq!(ended.status.code(), Some(PANIC_CODE));
    }

    /// Runs in a process of its own, because the log is global.
    #[test]
    #[ignore = "subprocess: another test runs it"]
    fn foreign_text_is_logged() {
        let [log] = BackgroundWriter::start([Box::new(std::io::stderr())]);
        init(LogLevel::Node, false, &log).expect("the first");
        let text = "a\n INFO b\r\u{202e}";
        tracing::warn!(reason = %text, "{text}");
        log.wait_until_written(Duration::from_secs(60));
    }

    #[test]
    fn foreign_text_cannot_forge_a_log_line() {
        let mut test = std::process::Command::new(std::env::current_exe().expect("this one"));
        test.args(["telemetry::tests::foreign_text_is_logged", "--exact", "--ignored", "--nocapture"]);
        let log = String::from_utf8(test.env_remove(FILTER_VARIABLE).output().expect("it runs").stderr).expect("UTF-8");
        let escaped = r"a\n INFO b\r\u{202e}";
        assert!(log.ends_with(&format!("WARN {escaped} reason={escaped}\n")) && log.lines().count() == 1, "{log}");
    }

    #[test]
    fn an_invalid_filter_is_an_error() {
        let error = filter(LogLevel::Node, Some("updraft=loud=er")).expect_err("invalid");
        assert!(error.to_string().contains("UPDRAFT_LOG"), "{error}");
    }
}
