//! Calls of the `docker` client, which also speaks to Podman's socket. Its error output goes to the service's log.

use std::collections::BTreeMap;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use updraft_platform::bounded;
use updraft_platform::process::describe_exit;
use updraft_platform::service::NOTIFY_VARIABLE;

use super::ContainersError;
use super::monitor::Container;

/// Timeout of a call that changes no container.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of a call that loads an image or changes containers. The node usually gives up earlier.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Interval at which a running client is checked for its end.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum size of the engine's response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024 * 1024;

/// A client for the containers of one Compose project.
#[derive(Debug)]
pub(super) struct EngineClient {
    pub(super) project: String,
    /// The working directory, which is also the directory of the project.
    pub(super) directory: PathBuf,
    /// Variables for the model, in addition to those of the service.
    pub(super) variables: BTreeMap<String, String>,
}

/// A call that has begun.
#[derive(Debug)]
pub(super) struct EngineCall {
    pub(super) child: Child,
    command: String,
}

fn failure(command: &str, error: &io::Error) -> ContainersError {
    ContainersError::Engine { command: command.to_owned(), detail: format!("cannot be run: {error}") }
}

impl EngineCall {
    /// Waits for the client's success. Kills it after `timeout`.
    pub(super) fn finish(mut self, timeout: Duration) -> Result<(), ContainersError> {
        let deadline = Instant::now() + timeout;
        let detail = loop {
            match self.child.try_wait().map_err(|error| failure(&self.command, &error))? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => break describe_exit(status),
                None if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                None => {
                    self.abort();
                    break format!("did not end within {} s", timeout.as_secs());
                }
            }
        };
        Err(ContainersError::Engine { command: self.command, detail })
    }

    pub(super) fn abort(&mut self) {
        // An error means that the client has ended already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl EngineClient {
    /// Starts `docker COMMAND ARGUMENTS`.
    pub(super) fn start(
        &self,
        command: &str,
        arguments: &[&str],
        input: Stdio,
        output: Stdio,
    ) -> Result<EngineCall, ContainersError> {
        let mut client = Command::new("docker");
        client.args(command.split(' ')).args(arguments).stdin(input).stdout(output).current_dir(&self.directory);
        // Root's own settings of the client could choose another engine, or put proxy passwords into containers.
        client.envs(&self.variables).env("DOCKER_CONFIG", &self.directory).env_remove(NOTIFY_VARIABLE);
        let child = client.spawn().map_err(|error| failure(command, &error))?;
        Ok(EngineCall { child, command: command.to_owned() })
    }

    /// Returns the standard output of a call.
    pub(super) fn query(&self, command: &str, arguments: &[&str]) -> Result<String, ContainersError> {
        let failed = |error| failure(command, &error);
        let mut output = tempfile::tempfile().map_err(failed)?;
        self.start(command, arguments, Stdio::null(), output.try_clone().map_err(failed)?.into())?
            .finish(QUERY_TIMEOUT)?;
        let bytes = output.rewind().and_then(|()| bounded::read_open(output, MAX_RESPONSE_BYTES)).map_err(failed)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn compose(&self, arguments: &[&str]) -> Result<(), ContainersError> {
        let arguments = [&["--project-name", &self.project, "--progress=quiet"], arguments].concat();
        self.start("compose", &arguments, Stdio::null(), Stdio::inherit())?.finish(CHANGE_TIMEOUT)
    }

    pub(super) fn up(&self, file: &str) -> Result<(), ContainersError> {
        self.compose(&["--file", file, "up", "--detach", "--remove-orphans", "--no-build"])
    }

    pub(super) fn down(&self) -> Result<(), ContainersError> {
        self.compose(&["down", "--remove-orphans"])
    }

    /// The containers of the project's services, without those of `docker compose run`.
    pub(super) fn containers(&self) -> Result<Vec<Container>, ContainersError> {
        let of_project = format!("--filter=label=com.docker.compose.project={}", self.project);
        let ids =
            self.query("ps", &["--all", "--quiet", &of_project, "--filter=label=com.docker.compose.oneoff=False"])?;
        let command = "container inspect";
        let ids = ids.split_whitespace().collect::<Vec<_>>();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        serde_json::from_str(&self.query(command, &ids)?).map_err(|error| failure(command, &error.into()))
    }

    /// Copies a container's last lines to the service's log, where the node finds them.
    pub(super) fn show_log(&self, id: &str) {
        let call = self.start("logs", &["--tail=20", id], Stdio::null(), Stdio::inherit());
        // The client has printed its own error.
        let _ = call.and_then(|call| call.finish(QUERY_TIMEOUT));
    }
}
