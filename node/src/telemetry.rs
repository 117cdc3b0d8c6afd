//! What the program says about itself while it runs: on stderr, never on stdout.
//!
//! stdout belongs to answers that scripts read. `UPDRAFT_LOG` filters like `RUST_LOG` does
//! elsewhere (`info`, `updraft=debug,libp2p=info`). Nothing here, and nothing that this program
//! configures, reads `SSLKEYLOGFILE`: session keys are not telemetry.
//!
//! Logging never harms the program: see `telemetry::background`. A panic ends it, whichever thread or task it comes
//! from: a node that lost a part of itself would look alive and do nothing.

mod background;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write as _;
use std::time::Duration;

use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

pub(crate) use background::BackgroundWriter;

pub(crate) const FILTER_VARIABLE: &str = "UPDRAFT_LOG";

/// The exit code after a panic: Rust's own.
const PANIC_CODE: i32 = 101;

/// How long the last lines may take when the program ends.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How much is said where nobody asked for anything else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogLevel {
    /// A command: only what is wrong.
    Command,
    /// A node: also what it does.
    Node,
    /// `--verbose`: also why.
    Verbose,
}

impl LogLevel {
    fn directives(self) -> &'static str {
        match self {
            Self::Command => "warn",
            // QUIC finds out how large packets may be, and warns of each that Windows does not take.
            Self::Node => "warn,quinn_udp=error,updraft=info",
            Self::Verbose => "info,updraft=debug",
        }
    }
}

/// Why nothing can be said.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TelemetryError {
    /// The filter makes no sense.
    #[error("{FILTER_VARIABLE}='{text}' is not a filter such as 'info' or 'updraft=debug': {reason}")]
    Filter { text: String, reason: String },
    /// Someone else installed a subscriber first.
    #[error("telemetry was started twice")]
    AlreadyStarted,
}

/// Starts logging to `log`, in colour where `color` says so. From now on a panic ends the program.
pub(crate) fn init(level: LogLevel, color: bool, log: &BackgroundWriter) -> Result<(), TelemetryError> {
    let filter = filter(level, std::env::var(FILTER_VARIABLE).ok().as_deref())?;
    exit_on_panic(log.clone());
    let log = log.clone();
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || log.clone())
        .with_ansi(color)
        .with_target(level == LogLevel::Verbose);
    tracing_subscriber::registry().with(lines).with(filter).try_init().map_err(|_| TelemetryError::AlreadyStarted)
}

/// A panic in any thread or task is written to `log` and ends the program.
fn exit_on_panic(log: BackgroundWriter) {
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = Backtrace::capture();
        let trace = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
        let mut log = log.clone();
        // It never fails.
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
    #[ignore = "it ends the process"]
    fn a_task_that_panics() {
        let [log] = BackgroundWriter::start([Box::new(std::io::stderr())]);
        init(LogLevel::Node, false, &log).expect("the first");
        // Nobody waits for what became of it.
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

    #[test]
    fn an_invalid_filter_is_an_error() {
        let error = filter(LogLevel::Node, Some("updraft=loud=er")).expect_err("invalid");
        assert!(error.to_string().contains("UPDRAFT_LOG"), "{error}");
    }
}
