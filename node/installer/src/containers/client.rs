//! Calls of the `docker` client, which also speaks to Podman's socket. Its error output goes to the service's log.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, PipeWriter};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use updraft_platform::service::NOTIFY_VARIABLE;
use updraft_platform::subprocess::{Subprocess, SubprocessError};

use super::ContainersError;

/// Timeout of a call that changes no container.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of a call that loads an image or changes containers. The node usually gives up earlier.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The parts of `docker container inspect` that matter here.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) restart_count: u64,
    pub(super) state: Value,
    config: Value,
}

impl Container {
    pub(super) fn service(&self) -> &str {
        self.config["Labels"]["com.docker.compose.service"].as_str().unwrap_or_default()
    }

    pub(super) fn is_failing(&self) -> bool {
        self.state["Status"] == "restarting" || self.state["Status"] == "running" && self.health() == "unhealthy"
    }

    pub(super) fn health(&self) -> &str {
        self.state["Health"]["Status"].as_str().unwrap_or_default()
    }
}

/// A client for the containers of one Compose project.
#[derive(Debug)]
pub(super) struct EngineClient {
    pub(super) project: String,
    /// The working directory, which is also the directory of the project.
    pub(super) directory: PathBuf,
    /// Variables for the model, in addition to those of the service.
    pub(super) variables: BTreeMap<String, String>,
}

fn failure(command: &str, detail: impl Display) -> ContainersError {
    ContainersError::Engine { command: command.to_owned(), detail: detail.to_string() }
}

impl EngineClient {
    /// Prepares `docker COMMAND ARGUMENTS`.
    fn call(&self, command: &str, arguments: &[&str], timeout: Duration) -> Subprocess {
        let mut client = Command::new("docker");
        client.args(command.split(' ')).args(arguments).current_dir(&self.directory);
        // Root's own settings of the client could choose another engine, or put proxy passwords into containers.
        client.envs(&self.variables).env("DOCKER_CONFIG", &self.directory).env_remove(NOTIFY_VARIABLE);
        Subprocess::new(client, timeout).stderr(Stdio::inherit())
    }

    /// Returns the standard output of a call.
    pub(super) fn query(&self, command: &str, arguments: &[&str]) -> Result<String, ContainersError> {
        let output = self.call(command, arguments, QUERY_TIMEOUT).run().map_err(|error| failure(command, error))?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// Loads the archive that `write` produces. An error of `write` comes first, because it makes the engine fail, too.
    pub(super) fn load(
        &self,
        write: impl FnOnce(PipeWriter) -> Result<(), ContainersError>,
    ) -> Result<(), ContainersError> {
        let (reader, writer) = io::pipe().map_err(|error| failure("load", SubprocessError::NotStarted(error)))?;
        let call = self.call("load", &["--quiet"], CHANGE_TIMEOUT).stdin(reader.into());
        let loading = std::thread::spawn(|| call.run());
        let written = write(writer);
        let loaded = loading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.and(loaded.map(drop).map_err(|error| failure("load", error)))
    }

    fn compose(&self, arguments: &[&str]) -> Result<(), ContainersError> {
        let arguments = [&["--project-name", &self.project, "--progress=quiet"], arguments].concat();
        let call = self.call("compose", &arguments, CHANGE_TIMEOUT).stdout(Stdio::inherit());
        call.run().map(drop).map_err(|error| failure("compose", error))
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
        serde_json::from_str(&self.query(command, &ids)?)
            .map_err(|error| failure(command, format!("printed an invalid response: {error}")))
    }

    /// Copies a container's last lines to the service's log, where the node finds them.
    pub(super) fn show_log(&self, id: &str) {
        // The client has printed its own error.
        let _ = self.call("logs", &["--tail=20", id], QUERY_TIMEOUT).stdout(Stdio::inherit()).run();
    }
}
