//! Command failures: an exit code for scripts, and a message and a hint for people.

use std::fmt;
use std::io;
use std::path::Path;

use updraft_api::client::ClientError;
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_config::ConfigError;
use updraft_daemon::runtime::StartError;
use updraft_daemon::runtime::startup::open::OpenError;
use updraft_network::swarm::SwarmError;
use updraft_platform::{access, machine, network};

/// The program's exit codes: a contract with scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitCode {
    /// The command succeeded.
    Ok = 0,
    /// The command failed.
    Error = 1,
    /// The arguments or the configuration are invalid.
    Usage = 2,
    /// There was nothing to do.
    NothingToDo = 3,
    /// Bytes or signatures did not verify.
    VerificationFailed = 5,
    /// A condition for the install (a gate) is not met.
    BlockedByPolicy = 6,
    /// The new release failed and was rolled back.
    RolledBack = 7,
    /// No node responds.
    NodeUnreachable = 8,
    /// The node has updated itself, and must be restarted to run the new release.
    Restart = 9,
}

impl From<ErrorCode> for ExitCode {
    fn from(code: ErrorCode) -> Self {
        match code {
            ErrorCode::Error => Self::Error,
            ErrorCode::Usage => Self::Usage,
            ErrorCode::NothingToDo => Self::NothingToDo,
            ErrorCode::VerificationFailed => Self::VerificationFailed,
            ErrorCode::BlockedByPolicy => Self::BlockedByPolicy,
            ErrorCode::RolledBack => Self::RolledBack,
            ErrorCode::NodeUnreachable => Self::NodeUnreachable,
        }
    }
}

/// The failure of a command: an exit code, a message, and optionally a hint.
#[derive(Debug)]
pub(crate) struct CommandError {
    /// The exit code. [`ExitCode::Ok`] means that the program reading stdout closed it, because it needs no more
    /// output.
    code: ExitCode,
    message: String,
    hint: Option<String>,
}

impl CommandError {
    /// An error in the arguments or the configuration.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Usage, message)
    }

    /// A failure that the user can fix.
    pub(crate) fn error(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Error, message)
    }

    /// A failure to write a file, or into a directory.
    pub(super) fn cannot_write(path: &Path, error: &io::Error) -> Self {
        Self::error(format!("cannot write {}: {}", path.display(), access::explain(path, error)))
    }

    pub(crate) fn new(code: ExitCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Adds advice on what to do next.
    #[must_use]
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        self.code
    }

    /// Whether the error must not be printed. True if the error only means that the reader of stdout closed the pipe.
    pub(crate) fn is_silent(&self) -> bool {
        self.code == ExitCode::Ok
    }

    /// The prefix of the printed message.
    pub(super) fn label(&self) -> &'static str {
        match self.code {
            ExitCode::NothingToDo => "nothing to do",
            ExitCode::BlockedByPolicy => "blocked",
            _ => "error",
        }
    }

    pub(crate) fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CommandError {}

impl From<ErrorBody> for CommandError {
    fn from(body: ErrorBody) -> Self {
        Self { code: body.code.into(), message: body.message, hint: body.hint }
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match error {
            ClientError::Refused(body) => body.into(),
            ClientError::Unreachable { socket, .. } => {
                let start = "start one (`updraft peer --join TICKET`, or `updraft seed`), or name its directory with --data-dir";
                let use_sudo = socket.parent().and_then(machine::sudo_hint);
                Self::new(ExitCode::NodeUnreachable, message).with_hint(use_sudo.unwrap_or_else(|| start.to_owned()))
            }
            ClientError::TimedOut { .. } => Self::new(ExitCode::NodeUnreachable, message)
                .with_hint("it may hang: see its log, and restart it where it does not recover"),
            ClientError::Interrupted { .. } => Self::new(ExitCode::NodeUnreachable, message)
                .with_hint("it stopped or crashed: see its log, start it again, then check with `updraft status`"),
            ClientError::Denied { .. } => Self::error(message).with_hint(access::ELEVATION_ADVICE),
            ClientError::InvalidResponse { .. } => Self::error(message)
                .with_hint("use the updraft that the node runs; restart the node where it was just updated"),
            ClientError::InvalidRequest(_) => Self::usage(message).with_hint("use paths in UTF-8"),
        }
    }
}

/// Returns the exit code for a failed start. A configuration error recurs on every start, so it gets the code that
/// keeps supervisors from retrying.
fn start_exit_code(is_configuration: bool) -> ExitCode {
    if is_configuration { ExitCode::Usage } else { ExitCode::Error }
}

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<OpenError> for CommandError {
    fn from(error: OpenError) -> Self {
        let failed = Self::new(start_exit_code(error.is_configuration()), error.to_string());
        let OpenError::NoRepository(data_dir) = error else { return failed };
        Self { hint: machine::sudo_hint(&data_dir), ..failed }
    }
}

/// Returns the hint for a failure to listen on an address. Only a seed fails on a busy port: peers choose another port.
fn listen_hint(error: &SwarmError) -> String {
    let free_port = match error {
        SwarmError::Listen { address, source } => {
            address.split('/').nth(4).and_then(|port| network::port_advice(port, source.kind()))
        }
        _ => None,
    };
    match free_port {
        Some(free_port) => format!(
            "{free_port}. Or choose another port with --listen /ip4/0.0.0.0/tcp/PORT, and give all machines a new ticket"
        ),
        None => "choose other addresses: --listen /ip4/0.0.0.0/tcp/PORT".to_owned(),
    }
}

impl From<StartError> for CommandError {
    fn from(error: StartError) -> Self {
        let failed = Self::new(start_exit_code(error.is_configuration()), error.to_string());
        match error {
            StartError::Open(error) => error.into(),
            StartError::Swarm(error) => failed.with_hint(listen_hint(&error)),
            _ => failed,
        }
    }
}

/// Converts a failure to write to stdout.
impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        let code = if error.kind() == io::ErrorKind::BrokenPipe { ExitCode::Ok } else { ExitCode::Error };
        Self::new(code, format!("cannot write the output: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_of_a_node_has_the_documented_exit_code() {
        for (word, number) in [
            ("error", 1),
            ("usage", 2),
            ("nothing_to_do", 3),
            ("verification_failed", 5),
            ("blocked_by_policy", 6),
            ("rolled_back", 7),
            ("node_unreachable", 8),
        ] {
            let code: ErrorCode = serde_json::from_str(&format!("\"{word}\"")).expect("decodes");
            let error = CommandError::from(ErrorBody::new(code, "x"));
            assert_eq!(error.exit_code() as u8, number, "{word}");
        }
    }

    #[test]
    fn a_seed_without_its_port_says_how_to_get_it() {
        let hint_for = |kind: io::ErrorKind| {
            listen_hint(&SwarmError::Listen { address: "/ip4/0.0.0.0/tcp/4880".to_owned(), source: kind.into() })
        };
        let taken = hint_for(io::ErrorKind::AddrInUse);
        assert!(taken.contains("4880") && taken.contains("new ticket"), "{taken}");
        assert!(!hint_for(io::ErrorKind::AddrNotAvailable).contains("4880"), "the port is not to blame");
    }

    #[test]
    fn a_broken_pipe_is_not_a_failure() {
        let error = CommandError::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(error.is_silent());
        assert_eq!(error.exit_code(), ExitCode::Ok);
        assert_eq!(CommandError::from(io::Error::from(io::ErrorKind::StorageFull)).exit_code(), ExitCode::Error);
    }
}
