//! Real processes: nodes and commands of the `updraft` binary, as an operator would run them.
//!
//! Every node listens on loopback with port 0 and has a directory of its own. Every wait has a deadline. A process
//! never outlives its value, and the log of a node is printed if a test fails.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use updraft_test_support::POLL_INTERVAL;
pub use updraft_test_support::{DEADLINE, print_note, start, until, write};

pub use self::node::NodeProcess;

mod node;

/// A value of the `status` of a process, in bytes.
///
/// # Panics
/// If the system does not report it.
pub fn memory(process: &str, key: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("Linux");
    let line = status.lines().find(|line| line.starts_with(key)).expect("a line of it");
    let kib: u64 = line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number");
    kib << 10
}

/// Seconds of processor time that this process and those it waited for have taken.
///
/// # Panics
/// If the system does not report it.
pub fn processor_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("Linux");
    // The name before may hold anything; times are in hundredths of a second.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks: u32 = after_name.split_whitespace().skip(11).take(4).filter_map(|field| field.parse::<u32>().ok()).sum();
    f64::from(ticks) / 100.0
}

/// The program under test.
#[derive(Debug, Clone, Copy)]
pub struct TestProgram(pub &'static str);

/// The result of a command that has ended.
#[derive(Debug, Clone)]
pub struct CommandRun {
    /// The command line, for messages.
    pub what: String,
    /// The exit code; `None` if a signal ended the command.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

#[allow(clippy::return_self_not_must_use, reason = "most tests want the check, few the command that passed it")]
impl CommandRun {
    /// Asserts that the command succeeded.
    ///
    /// # Panics
    /// If it failed.
    pub fn succeeded(self) -> Self {
        assert_eq!(self.code, Some(0), "{self:#?}");
        self
    }

    /// Asserts that the command ended with `code` and printed `part`, ignoring case.
    ///
    /// # Panics
    /// If it did something else.
    pub fn failed(self, code: i32, part: &str) -> Self {
        assert_eq!(self.code, Some(code), "{self:#?}");
        assert!(self.stderr.to_lowercase().contains(&part.to_lowercase()), "'{part}' is not in {self:#?}");
        self
    }

    /// The standard output as JSON.
    ///
    /// # Panics
    /// If it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("no JSON ({error}): {self:#?}"))
    }
}

impl TestProgram {
    /// A command of the program, with an environment that is the same on every machine.
    fn command(self, data_dir: &Path, arguments: &[OsString]) -> Command {
        let mut command = Command::new(self.0);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy().to_uppercase();
            if ["UPDRAFT_", "XDG_", "AWS_"].iter().any(|start| text.starts_with(start)) || text.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        command.arg("--data-dir").arg(data_dir).args(arguments);
        command.env("HOME", data_dir).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    /// Runs a command to its end.
    ///
    /// # Panics
    /// If it does not end within the deadline.
    pub fn run<A: AsRef<OsStr>>(self, data_dir: &Path, arguments: impl IntoIterator<Item = A>) -> CommandRun {
        let arguments: Vec<OsString> = arguments.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        run_to_end(&mut self.command(data_dir, &arguments), &format!("updraft {arguments:?}"))
    }

    /// Runs a command with `--json`.
    ///
    /// # Panics
    /// If it fails, or its output is not of schema 1.
    pub fn json<A: AsRef<OsStr>>(self, data_dir: &Path, arguments: impl IntoIterator<Item = A>) -> Value {
        let arguments = arguments.into_iter().map(|argument| argument.as_ref().to_owned());
        let ended = self.run(data_dir, arguments.chain([OsString::from("--json")])).succeeded();
        let answer = ended.json();
        assert_eq!(answer["schema"], 1, "{}: {answer}", ended.what);
        answer
    }

    /// Starts a command and leaves it running, its output in files next to `data_dir`.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn spawn<A: AsRef<OsStr>>(self, data_dir: &Path, arguments: impl IntoIterator<Item = A>) -> ChildProcess {
        self.spawn_in(&[], data_dir, arguments)
    }

    /// Like [`Self::spawn`], with environment variables.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn spawn_in<A: AsRef<OsStr>>(
        self,
        environment: &[(&str, String)],
        data_dir: &Path,
        arguments: impl IntoIterator<Item = A>,
    ) -> ChildProcess {
        let arguments: Vec<OsString> = arguments.into_iter().map(|argument| argument.as_ref().to_owned()).collect();
        let mut command = self.command(data_dir, &arguments);
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        spawn(&mut command, self.0)
    }
}

fn anonymous() -> File {
    tempfile::tempfile().expect("a temporary file")
}

fn duplicate(file: &File) -> File {
    file.try_clone().expect("a descriptor is free")
}

/// Reads what a process has written. The process shares the file position, which must not move.
fn text(file: &File) -> String {
    let length = file.metadata().expect("a temporary file is readable").len();
    let mut bytes = vec![0; usize::try_from(length).expect("it fits memory")];
    file.read_exact_at(&mut bytes, 0).expect("nobody makes it shorter");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Starts any command and leaves it running.
///
/// # Panics
/// If it cannot be started.
pub fn spawn(command: &mut Command, what: &str) -> ChildProcess {
    let out = anonymous();
    let err = anonymous();
    command.stdin(Stdio::null()).stdout(duplicate(&out)).stderr(duplicate(&err));
    let child = start(command).unwrap_or_else(|error| panic!("{what} cannot be started: {error}"));
    ChildProcess { child, out, err }
}

/// Runs any command to its end, under the deadline.
///
/// # Panics
/// If it cannot be started or does not end.
pub fn run_to_end(command: &mut Command, what: &str) -> CommandRun {
    let mut running = spawn(command, what);
    let status = running.wait(what);
    CommandRun { what: what.to_owned(), code: status.code(), stdout: running.stdout(), stderr: running.stderr() }
}

/// A process that runs; it is killed when this is dropped.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    out: File,
    err: File,
}

impl ChildProcess {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The standard output so far.
    pub fn stdout(&self) -> String {
        text(&self.out)
    }

    /// The standard error output so far.
    pub fn stderr(&self) -> String {
        text(&self.err)
    }

    /// The exit status, if the process has ended.
    ///
    /// # Panics
    /// If the system does not report it.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child of this process")
    }

    /// Waits until the process ends.
    ///
    /// # Panics
    /// If it does not end within the deadline.
    pub fn wait(&mut self, what: &str) -> ExitStatus {
        until(&format!("the end of {what}"), || self.ended())
    }

    /// SIGKILL: it gets no chance to tidy up.
    pub fn kill(&mut self) {
        // It may have ended by itself, which is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// SIGTERM, and waits for its end.
    ///
    /// # Panics
    /// If it does not end within the deadline.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait("a process that was told to terminate")
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// If the process id is not one.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        // A process that has ended but was not waited for still takes signals.
        let _ = kill_process(pid, signal);
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The differences between two trees as [`crate::cluster::tree`] describes them, at most ten.
pub fn differences(expected: &BTreeMap<PathBuf, String>, found: &BTreeMap<PathBuf, String>) -> Vec<String> {
    let missing = expected.iter().filter(|(path, _)| !found.contains_key(*path));
    let missing = missing.map(|(path, what)| format!("missing: {} ({what})", path.display()));
    let other = found.iter().filter(|(path, what)| expected.get(*path) != Some(what)).map(|(path, what)| {
        let wanted = expected.get(path).map_or("nothing", String::as_str);
        format!("{}: {what} instead of {wanted}", path.display())
    });
    missing.chain(other).take(10).collect()
}

/// A seed on a fresh repository of the product `app`, below `scratch`.
///
/// # Panics
/// If it does not start.
pub fn seed(program: TestProgram, scratch: &Path) -> NodeProcess {
    let data_dir = scratch.join("seed");
    program.run(&data_dir, ["init", "--product", "app"]).succeeded();
    NodeProcess::start(program, &data_dir, ["seed", "--http", "127.0.0.1:0"])
}

/// A peer below `scratch` that installs `app` in the returned directory.
///
/// # Panics
/// If it does not start.
pub fn installing_peer(program: TestProgram, scratch: &Path, name: &str, ticket: &str) -> (NodeProcess, PathBuf) {
    let install_dir = scratch.join(format!("{name}-apps")).join("app");
    let subscription = format!("app={}", install_dir.display());
    let node =
        NodeProcess::start(program, &scratch.join(name), ["peer", "--join", ticket, "--subscribe", &subscription]);
    (node, install_dir)
}

/// A path as an argument of a command.
///
/// # Panics
/// If it is no UTF-8.
pub fn plain(path: &Path) -> &str {
    path.to_str().expect("a temporary directory has a plain name")
}

/// Creates a shell script and the directories above it.
///
/// # Panics
/// If the disk operation fails.
pub fn script(path: &Path, text: &str) {
    write(path, format!("#!/bin/sh\n{text}\n"));
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("our own file");
}
