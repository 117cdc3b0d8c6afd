//! The nodes and commands of the demo, each of which is a separate `updraft` process.
//!
//! Each process has its own process group, which Ctrl-C does not reach, so the demo stops the processes itself.

use std::fmt::Display;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};
use tokio::time::sleep;
use updraft_api::client::ApiClient;
use updraft_api::messages::ApiRequest;
use updraft_platform::process::ProcessGroup;
use updraft_platform::tasks::blocking;

use super::super::CommandError;

/// Name of the demo's seed node, at which the demo runs all its commands.
pub(super) const SEED: &str = "seed";
/// Time after which a step of the demo counts as stuck, even on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct DemoFleet {
    /// Parent of the nodes' data directories, which are named after the nodes.
    pub(super) directory: PathBuf,
    pub(super) program: PathBuf,
    nodes: Vec<(String, Child, ProcessGroup)>,
}

pub(super) fn failed(what: impl Display, error: impl Display) -> CommandError {
    CommandError::error(format!("{what}: {error}"))
}

impl DemoFleet {
    pub(super) fn new(directory: PathBuf) -> Result<Self, CommandError> {
        fs::create_dir_all(&directory).map_err(|error| failed(directory.display(), error))?;
        let program = std::env::current_exe().map_err(|error| failed("this program cannot be found", error))?;
        Ok(Self { directory, program, nodes: Vec::new() })
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    /// Starts a node that exits with this process, however this process ends.
    pub(super) fn start(&mut self, name: &str, arguments: &[&str]) -> Result<(), CommandError> {
        let log = File::create(self.log_path(name)).map_err(|error| failed(name, error))?;
        let own_id = std::process::id().to_string();
        let mut command = self.command();
        command.args(["launch", "--dir", "none", "--beneath", &own_id, "--", "--data-dir", name]).args(arguments);
        command.stdout(Stdio::null()).stderr(log);
        let (node, group) = ProcessGroup::start(&mut command).map_err(|error| failed(name, error))?;
        self.nodes.push((name.to_owned(), node, group));
        Ok(())
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }

    /// Kills a node abruptly (`kill -9`), like a power cut.
    pub(super) async fn kill(&mut self, name: &str) {
        if let Some(index) = self.nodes.iter().position(|(known, ..)| known == name) {
            let (_, mut node, group) = self.nodes.remove(index);
            group.kill();
            let _ = node.wait().await;
            group.detach();
        }
    }

    pub(super) async fn kill_all(mut self) {
        while let Some((name, ..)) = self.nodes.first() {
            let name = name.clone();
            self.kill(&name).await;
        }
    }

    /// Runs a command at the seed, and returns its stdout.
    pub(super) async fn run(&self, command: &str) -> Result<String, CommandError> {
        let failed = |error: &dyn Display| failed(format_args!("updraft {command}"), error);
        let mut process = self.command();
        process.args(["--data-dir", SEED]).args(command.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (process, group) = ProcessGroup::start(&mut process).map_err(|error| failed(&error))?;
        let output = process.wait_with_output().await.map_err(|error| failed(&error))?;
        group.detach();
        if !output.status.success() {
            return Err(failed(&String::from_utf8_lossy(&output.stderr).trim_end()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Sends `request` to the node `name` repeatedly, until `extract` returns a value for the response.
    pub(super) async fn poll<R: DeserializeOwned + Send + 'static, T>(
        &mut self,
        name: &str,
        request: &ApiRequest,
        extract: impl Fn(R) -> Option<T>,
    ) -> Result<T, CommandError> {
        let began = Instant::now();
        loop {
            let data_dir = self.directory.join(name);
            let request = request.clone();
            let response = blocking(move || ApiClient::connect(&data_dir)?.send(&request)?.finish::<R>());
            // A node that has just started does not respond yet.
            if let Some(found) = response.await.ok().and_then(&extract) {
                return Ok(found);
            }
            self.require_progress(name, began)?;
            sleep(POLL_INTERVAL).await;
        }
    }

    fn require_progress(&mut self, name: &str, began: Instant) -> Result<(), CommandError> {
        let node = self.nodes.iter_mut().find(|(known, ..)| known == name);
        let has_ended = node.is_none_or(|(_, node, _)| matches!(node.try_wait(), Ok(Some(_))));
        if !has_ended && began.elapsed() <= STEP_TIMEOUT {
            return Ok(());
        }
        let what = if has_ended { "has ended" } else { "is stuck" };
        let log = fs::read_to_string(self.log_path(name)).unwrap_or_default();
        Err(failed(format_args!("{name} {what}"), log.trim_end()))
    }
}
