//! A node as a process, and requests to it.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::Value;
use updraft_api::client::{ApiClient, ClientError};
use updraft_api::messages::ApiRequest;
use updraft_api::views::{ReleasesView, StatusView};

use super::{ChildProcess, CommandRun, DEADLINE, POLL_INTERVAL, TestProgram, plain, print_note, until};
use crate::self_update::status;

/// Lines of a node's log that a failed test shows.
const SHOWN_LOG_LINES: usize = 60;

/// A node of its own process.
#[derive(Debug)]
pub struct NodeProcess {
    /// The node's name in logs.
    pub name: String,
    pub data_dir: PathBuf,
    /// Environment variables, beside those of this process.
    pub environment: Vec<(&'static str, String)>,
    program: TestProgram,
    arguments: Vec<OsString>,
    running: Option<ChildProcess>,
}

impl NodeProcess {
    /// Starts a node and waits until it responds and listens. `arguments` begins with `seed` or `peer`.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start<A: AsRef<OsStr>>(
        program: TestProgram,
        data_dir: &Path,
        arguments: impl IntoIterator<Item = A>,
    ) -> Self {
        Self::start_at(program, data_dir, "/ip4/127.0.0.1/tcp/0", arguments)
    }

    /// Like [`Self::start`], for a node that listens elsewhere.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_at<A: AsRef<OsStr>>(
        program: TestProgram,
        data_dir: &Path,
        listen: &str,
        arguments: impl IntoIterator<Item = A>,
    ) -> Self {
        let mut node = Self::new(program, data_dir, listen, arguments);
        node.restart();
        node
    }

    /// A node that is not started yet.
    pub fn new<A: AsRef<OsStr>>(
        program: TestProgram,
        data_dir: &Path,
        listen: &str,
        arguments: impl IntoIterator<Item = A>,
    ) -> Self {
        let mut arguments: Vec<OsString> = arguments.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        arguments.extend(["--listen", listen].map(OsString::from));
        let name = data_dir.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        Self { name, data_dir: data_dir.to_owned(), environment: Vec::new(), program, arguments, running: None }
    }

    /// Restarts the node with the same arguments, after it was killed or terminated.
    ///
    /// # Panics
    /// If it does not start.
    pub fn restart(&mut self) {
        assert!(self.running.is_none(), "{} runs already", self.name);
        self.running = Some(self.program.spawn_in(&self.environment, &self.data_dir, &self.arguments));
        until(&format!("the start of {}", self.name), || {
            if let Some(status) = self.running.as_mut().and_then(ChildProcess::ended) {
                panic!("{} ended at once ({status}): {}", self.name, self.log());
            }
            self.try_status().filter(|status| !status.listen.is_empty())
        });
    }

    /// The process.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn process(&mut self) -> &mut ChildProcess {
        self.running.as_mut().unwrap_or_else(|| panic!("{} does not run", self.name))
    }

    /// Whether the node was started and neither killed nor terminated.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The node's log so far.
    pub fn log(&self) -> String {
        self.running.as_ref().map(ChildProcess::stderr).unwrap_or_default()
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        drop(self.running.take());
    }

    /// SIGTERM, and waits for a clean end.
    ///
    /// # Panics
    /// If it does not end, or not cleanly.
    pub fn terminate(&mut self) {
        if let Some(mut running) = self.running.take() {
            let status = running.terminate();
            assert!(status.success(), "{} ended with {status}: {}", self.name, running.stderr());
        }
    }

    fn call<R: serde::de::DeserializeOwned>(&self, request: &ApiRequest) -> Result<R, ClientError> {
        ApiClient::connect(&self.data_dir)?.send(request)?.finish()
    }

    /// Like [`NodeProcess::status`], but `None` if the node does not respond.
    fn try_status(&self) -> Option<StatusView> {
        status(&self.data_dir)
    }

    /// The result of `updraft status`, without the cost of a process: some states last only a moment.
    ///
    /// # Panics
    /// If the node does not respond.
    pub fn status(&self) -> StatusView {
        // A node refuses a call that it does not get to within seconds. On a busy machine that may happen.
        let started = Instant::now();
        loop {
            if let Some(status) = self.try_status() {
                return status;
            }
            assert!(started.elapsed() < DEADLINE, "{} does not answer: {}", self.name, self.log());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The result of `updraft releases`.
    ///
    /// # Panics
    /// If the node does not respond.
    pub fn releases(&self) -> ReleasesView {
        self.call(&ApiRequest::Releases { product: None })
            .unwrap_or_else(|error| panic!("{} does not answer: {error}", self.name))
    }

    /// Runs a command against this node.
    pub fn run<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> CommandRun {
        self.program.run(&self.data_dir, arguments)
    }

    /// Runs a command with `--json` against this node.
    pub fn json<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Value {
        self.program.json(&self.data_dir, arguments)
    }

    /// Publishes a release of `app` at this seed, and returns the JSON output.
    ///
    /// # Panics
    /// If it is refused.
    pub fn publish(&self, path: &Path, version: &str, more: &[&str]) -> Value {
        // The size of the release does not matter here.
        let release = ["publish", plain(path), "--product", "app", "--version", version, "--level", "1"];
        self.json(release.iter().chain(more))
    }

    /// The address of the node's HTTP server.
    ///
    /// # Panics
    /// If it has none.
    pub fn http(&self) -> String {
        self.status().http.unwrap_or_else(|| panic!("{} has no HTTP face", self.name))
    }

    /// A ticket with these addresses; with the node's own where there are none.
    ///
    /// # Panics
    /// If it gives none.
    pub fn ticket(&self, addresses: &[String]) -> String {
        let named = addresses.iter().flat_map(|address| ["--address".to_owned(), address.clone()]);
        let answer = self.json(["ticket".to_owned()].into_iter().chain(named));
        answer["ticket"].as_str().expect("the contract says so").to_owned()
    }

    /// Waits until the node's status is as it should be.
    ///
    /// # Panics
    /// If it takes too long; with the status.
    pub fn until(&self, what: &str, holds: impl Fn(&StatusView) -> bool) -> StatusView {
        let started = Instant::now();
        loop {
            let status = self.status();
            if holds(&status) {
                return status;
            }
            assert!(started.elapsed() < DEADLINE, "{what} did not happen on {}: {status:#?}", self.name);
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(SHOWN_LOG_LINES)..];
            print_note(&format!("---- log of {} (its last lines)\n{}", self.name, shown.join("\n")));
        }
    }
}
