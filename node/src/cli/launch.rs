//! `updraft launch`: supervises the node that an install directory points at, and rolls back to the previous release if
//! the node does not stay up.
//!
//! A self-updating node needs a supervisor outside the program that may be broken. The launcher runs from a path that
//! no update touches, and does as little as possible: it uses no network and opens no database. It probes the node's
//! control socket, which only the node's user can open and only a working main loop can respond on. A start succeeds if
//! the node still responds after the settle time, or has installed another release of itself. Everything else is a
//! failure, including a hang and a clean exit. A start is counted beforehand, so that one that crashes the machine
//! counts too.
//!
//! The node never outlives its launcher: the next launcher's node would find the data directory locked, and count as
//! failed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use serde::de::IgnoredAny;
use tokio::process::{Child, Command};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use updraft_api::client::{ApiClient, ClientError, ResponseStream};
use updraft_api::messages::{ApiRequest, ErrorCode};
use updraft_config::{INSTALL_DIR_ENV, PACKAGE_VERSION_ENV};
use updraft_engine::io::InstalledRelease;
use updraft_installer::InstallDir;
use updraft_installer::launch_record::{LaunchRecord, RECORD_NAME};
use updraft_platform::atomic;
use updraft_platform::process::{self, own_executable};
use updraft_platform::tasks::blocking;
use updraft_platform::{link, service, signals};

use super::run_node::{block_on, cannot_listen, listen_for_stop};
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute};

/// The version of the launcher, which no self-update changes.
const PACKAGE_VERSION: &str = env!("CARGO_PKG_VERSION");
/// Maximum delay between two starts.
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(60);
/// Delay before the node is restarted after its first failed start. Each further failure doubles the delay.
const RESTART_BACKOFF_MS: u64 = 500;
/// Time that the node gets to stop before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(60);
/// Shorter grace period for a hung node, which is unlikely to handle the stop request.
const HUNG_STOP_GRACE: Duration = Duration::from_secs(2);
/// Interval of the supervision timer. The node's uptime and unresponsive time are counted in ticks, not by the clock,
/// so that a suspended machine does not count as hung.
const TICK: Duration = Duration::from_millis(100);
/// Interval between liveness probes of a ready node.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct LaunchArgs {
    /// The directory in which Updraft installs its own updates; until one is installed, the launcher's own executable
    /// runs as the node
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// The path of the program, relative to `current` in the install directory
    #[arg(long, value_name = "PATH", default_value = "updraft")]
    pub program: PathBuf,
    /// Roll back to the previous release after N failed starts
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub tries: u32,
    /// Settle time: a start succeeds if the program still runs and responds after this many milliseconds
    #[arg(long, value_name = "MS", default_value_t = 30_000)]
    pub settle_ms: u64,
    /// Startup timeout: milliseconds within which the program must respond on its control socket; 0 disables the check
    #[arg(long, value_name = "MS", default_value_t = 300_000)]
    pub ready_ms: u64,
    /// Liveness timeout: restart a program that has not responded for this many milliseconds
    #[arg(long, value_name = "MS", default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    pub hung_ms: u64,
    /// The process id of the parent launcher: run the program in this process, and exit when that launcher exits
    #[arg(long, value_name = "PID", hide = true)]
    pub beneath: Option<u32>,
    /// Arguments of the program
    #[arg(value_name = "ARGS", last = true)]
    pub arguments: Vec<String>,
}

enum NodeExit {
    /// The node exited by itself, or could not be started.
    Exited(io::Result<ExitStatus>),
    /// The node was stopped because the launcher received a stop request.
    Stopped {
        status: io::Result<ExitStatus>,
        /// Whether the node had responded to a liveness probe.
        is_ready: bool,
    },
    /// The node was terminated because it did not respond for this long.
    Hung(Duration),
}

/// Keeps the node running until a stop request arrives.
pub(crate) fn run(args: &LaunchArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let root = absolute(&args.dir)?;
    if args.program.is_absolute() {
        return Err(CommandError::usage("--program is a path below `current`, such as bin/updraft"));
    }
    if let Some(launcher) = args.beneath {
        return Err(exec_program(args, &root, launcher));
    }
    let data_dir = global.data_dir.as_deref().map(absolute).transpose()?;
    let probe_dir = if args.ready_ms > 0 { Some(data_dir_of(&args.arguments, global)?) } else { None };
    // The record needs its directory before the first release is installed. A failure shows when the record is written.
    let _ = atomic::make_dirs(&root);
    remove_temp_files(&root);
    block_on(async {
        let directory = InstallDir::new(&root);
        let record_path = root.join(RECORD_NAME);
        let record = LaunchRecord::read(&record_path);
        let signals = listen_for_stop()?;
        let reload = signals::ReloadSignal::listen().map_err(|error| cannot_listen(&error))?;
        let mut launcher =
            Launcher { args, root, directory, record_path, record, data_dir, probe_dir, signals, reload };
        launcher.prefer_newer_package(output);
        loop {
            if let Some(code) = launcher.run_once(output).await? {
                return Ok(code);
            }
        }
    })
}

/// Returns the data directory that a node started with `arguments` will use.
fn data_dir_of(arguments: &[String], global: &GlobalArgs) -> Result<PathBuf, CommandError> {
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let value = match argument.strip_prefix("--data-dir") {
            Some("") => arguments.next().map(String::as_str),
            Some(value) => value.strip_prefix('='),
            None => None,
        };
        if let Some(value) = value {
            return absolute(Path::new(value));
        }
    }
    global.data_dir()
}

/// Replaces this process with the program, which exits when its launcher does. Returns only on failure.
fn exec_program(args: &LaunchArgs, root: &Path, launcher: u32) -> CommandError {
    if let Err(error) = process::exit_with_parent(launcher) {
        return CommandError::error(format!("this process cannot be tied to its launcher: {error}"));
    }
    let program = program(args, root);
    let error = process::exec_program(&program, &args.arguments);
    CommandError::error(format!("{} cannot be started: {error}", program.display()))
}

/// Returns the path of the node program to start. Until the first release is installed, that is the launcher's own
/// executable, which then installs the release.
fn program(args: &LaunchArgs, root: &Path) -> PathBuf {
    match InstallDir::new(root).current() {
        Some(_) => link::follow(&root.join("current")).join(&args.program),
        None => own_executable(),
    }
}

/// Removes temporary files left by a launcher that was killed while writing its launch record. Leaves temporary links
/// alone, because the node creates those.
fn remove_temp_files(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if atomic::is_temp_name(&entry.file_name()) && entry.file_type().is_ok_and(|kind| kind.is_file()) {
            // A leftover file does no harm.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Probes the node in `data_dir` every `delay`, until it responds. Never returns if `data_dir` is `None`.
async fn wait_for_response(data_dir: Option<PathBuf>, delay: Duration) {
    let Some(data_dir) = data_dir else { return std::future::pending().await };
    loop {
        sleep(delay).await;
        let data_dir = data_dir.clone();
        if blocking(move || is_responsive(&data_dir)).await {
            return;
        }
    }
}

/// Whether the node's main loop responds to a cheap request. The content does not matter: the node may be of another
/// version.
fn is_responsive(data_dir: &Path) -> bool {
    let response = ApiClient::connect(data_dir).and_then(|client| client.send(&ApiRequest::Peers {}));
    match response.and_then(ResponseStream::finish::<IgnoredAny>) {
        Ok(_) | Err(ClientError::InvalidResponse { .. }) => true,
        Err(ClientError::Refused(body)) => body.code == ErrorCode::Usage,
        Err(_) => false,
    }
}

struct Launcher<'a> {
    args: &'a LaunchArgs,
    root: PathBuf,
    directory: InstallDir,
    /// Path of the file that stores `record`. The copy in memory is authoritative, because the disk may be full.
    record_path: PathBuf,
    record: LaunchRecord,
    /// The data directory given to this command, which is passed on to the node.
    data_dir: Option<PathBuf>,
    /// The data directory whose control socket is probed. `None` disables probes.
    probe_dir: Option<PathBuf>,
    signals: signals::StopSignals,
    reload: signals::ReloadSignal,
}

impl Launcher<'_> {
    /// Starts the node once and waits for its exit. Returns an exit code if the launcher should exit too.
    async fn run_once(&mut self, output: &mut Output) -> Result<Option<ExitCode>, CommandError> {
        self.roll_back_if_failing(output);
        self.record.failed = self.record.failed.saturating_add(1);
        self.record.write(&self.record_path);
        let mut settled = false;
        let exit = match self.command().spawn() {
            Ok(child) => self.supervise(child, &mut settled).await,
            Err(error) => NodeExit::Exited(Err(error)),
        };
        let reason = match exit {
            NodeExit::Stopped { status, is_ready } => {
                // A node that never responded may be the reason for the stop request, so its start still counts as
                // failed.
                if is_ready {
                    self.record.discount_start();
                    self.record.write(&self.record_path);
                }
                let is_clean = status.is_ok_and(|status| status.success());
                return Ok(Some(if is_clean { ExitCode::Ok } else { ExitCode::Error }));
            }
            // The node requested a restart, usually after updating itself.
            NodeExit::Exited(Ok(status))
                if status.code() == Some(ExitCode::Restart as i32) && (settled || self.is_replaced()) =>
            {
                None
            }
            NodeExit::Exited(Ok(status)) if self.is_misconfigured(status) => return Ok(Some(ExitCode::Usage)),
            NodeExit::Exited(Ok(status)) => Some(format!("the node ended ({status})")),
            NodeExit::Exited(Err(error)) => Some(format!("the node cannot be started: {error}")),
            NodeExit::Hung(time) => {
                Some(format!("the node did not answer on its control socket for {} s", time.as_secs_f64()))
            }
        };
        match reason {
            None => self.record.discount_start(),
            Some(reason) => {
                output.note(format_args!("{}: {reason}", program(self.args, &self.root).display()));
                self.record.record_failure(reason);
            }
        }
        self.record.write(&self.record_path);
        let delay = Duration::from_millis(RESTART_BACKOFF_MS << self.record.failed.saturating_sub(1).min(7))
            .min(MAX_RESTART_BACKOFF);
        tokio::select! {
            () = sleep(delay) => Ok(None),
            () = self.signals.recv() => Ok(Some(ExitCode::Ok)),
        }
    }

    /// Leaves the installed release if the package has changed to a newer version. A downgrade that an operator makes
    /// afterwards stays.
    fn prefer_newer_package(&mut self, output: &mut Output) {
        let is_new = self.record.package.replace(PACKAGE_VERSION.to_owned()).as_deref() != Some(PACKAGE_VERSION);
        let installed = self.directory.current().and_then(|tree| InstalledRelease::of_tree(&tree));
        let Some(older) =
            installed.filter(|installed| is_new && Some(&installed.version) < PACKAGE_VERSION.parse().ok().as_ref())
        else {
            return;
        };
        output.note(format_args!("the package has {PACKAGE_VERSION}, which takes the place of {}", older.version));
        if let Err(error) = self.directory.remove_current() {
            output.note(format_args!("{} stays: {error}", older.version));
        }
    }

    /// Rolls back if the release that `current` points at has failed too often.
    fn roll_back_if_failing(&mut self, output: &mut Output) {
        let current = self.directory.current().unwrap_or_default();
        self.record.observe_current(&current);
        let Some(target) = self.record.rollback_target(self.args.tries, |name| self.directory.has_release(name)) else {
            return;
        };
        let (name, switched) = if target.is_empty() {
            ("the program that installed it", self.directory.remove_current())
        } else {
            (target.as_str(), self.directory.switch(&target))
        };
        output.note(format_args!("{current} failed {} times; rolling back to {name}", self.record.failed));
        match switched {
            Ok(()) => self.record.observe_current(&target),
            // Space may become free again, so the failing release keeps being started.
            Err(error) => output.note(format_args!("cannot roll back to {name}: {error}")),
        }
    }

    /// Whether the link `current` now points at another release than the one that was started.
    fn is_replaced(&self) -> bool {
        self.directory.current().is_some_and(|current| current != self.record.release)
    }

    /// Whether the node rejected its configuration and no other release might accept it, so that a restart would fail
    /// again.
    fn is_misconfigured(&self, status: ExitStatus) -> bool {
        let is_refused = status.code() == Some(ExitCode::Usage as i32);
        is_refused && self.record.rollback_target(0, |name| self.directory.has_release(name)).is_none()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(own_executable());
        command.arg("launch").arg("--dir").arg(&self.root).arg("--program").arg(&self.args.program);
        command.arg("--beneath").arg(std::process::id().to_string());
        command.arg("--").args(&self.args.arguments);
        if let Some(data_dir) = &self.data_dir {
            command.env("UPDRAFT_DATA_DIR", data_dir);
        }
        command.env(INSTALL_DIR_ENV, &self.root).env(PACKAGE_VERSION_ENV, PACKAGE_VERSION);
        service::adopt(&mut command);
        command
    }

    /// Waits for the node to exit or hang. Sets `settled` once the node has run long enough for its start to count as
    /// successful.
    async fn supervise(&mut self, mut child: Child, settled: &mut bool) -> NodeExit {
        let [settle_time, ready_timeout, hung_timeout] =
            [self.args.settle_ms, self.args.ready_ms, self.args.hung_ms].map(Duration::from_millis);
        let is_probed = self.probe_dir.is_some();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_ready = !is_probed;
        let mut age = Duration::ZERO;
        let mut silence = Duration::ZERO;
        let mut probe = Box::pin(wait_for_response(self.probe_dir.clone(), TICK));
        loop {
            let mut is_healthy = !is_probed;
            tokio::select! {
                            status = child.wait() => return NodeExit::Exited(status),
                            () = &mut probe => {
            is_healthy = true;
            silence = Duration::ZERO;
                                if !std::mem::replace(&mut is_ready, true) {
                                    service::notify_ready();
                                }
                                probe = Box::pin(wait_for_response(self.probe_dir.clone(), PROBE_INTERVAL));
                            }
                            _ = ticks.tick() => {
                                age += TICK;
                                silence += TICK;
                            }
                            () = self.reload.recv() => process::request_reload(&child),
                            () = self.signals.recv() => {
                                return NodeExit::Stopped { status: stop(&mut child, STOP_GRACE).await, is_ready };
                            }
                        }
            if is_healthy && age >= settle_time && !*settled {
                *settled = true;
                self.record.start_succeeded();
                self.record.write(&self.record_path);
            }
            let limit = if is_ready { hung_timeout } else { ready_timeout };
            if is_probed && silence >= limit {
                // The exit status does not matter.
                drop(stop(&mut child, HUNG_STOP_GRACE).await);
                return NodeExit::Hung(limit);
            }
        }
    }
}

/// Requests the node to stop, and kills it after `grace`.
async fn stop(child: &mut Child, grace: Duration) -> io::Result<ExitStatus> {
    process::request_stop(child);
    match timeout(grace, child.wait()).await {
        Ok(status) => status,
        Err(_) => child.kill().await.and(Err(io::Error::other("it did not stop"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_are_removed_and_the_nodes_links_are_kept() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let file = scratch.path().join(".updraft-tmp-1-1");
        let link = scratch.path().join(".updraft-tmp-2-1");
        fs::write(&file, b"{").expect("writable");
        fs::write(scratch.path().join(RECORD_NAME), b"{}").expect("writable");
        updraft_platform::file::symlink("releases/1", &link).expect("writable");
        remove_temp_files(scratch.path());
        assert!(!file.exists() && fs::symlink_metadata(&link).is_ok() && scratch.path().join(RECORD_NAME).exists());
    }

    #[test]
    fn the_node_is_probed_in_the_data_directory_of_its_own_flags() {
        let global = GlobalArgs {
            seed: None,
            data_dir: Some("/of/the/launcher".into()),
            json: false,
            color: clap::ColorChoice::Never,
            verbose: false,
        };
        let found = |line: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            data_dir_of(&arguments, &global).expect("absolute")
        };
        assert_eq!(found("peer --mdns"), Path::new("/of/the/launcher"));
        assert_eq!(found("--data-dir /a peer"), Path::new("/a"));
        assert_eq!(found("peer --data-dir=/b"), Path::new("/b"));
    }
}
