//! Programs that `activate` left running.
//!
//! Such programs end with the machine, and systemd may end them together with the node's unit. So the node remembers
//! which command leaves a program running, and runs it again when the node starts and the program is gone. While the
//! node runs it only reports: a program that must be kept up belongs in a unit (`restart = UNIT`).

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::common::tasks::{blocking, spawn};
use crate::control::views::SubscriptionView;
use crate::engine::install::Subscription;
use crate::engine::io::{Activation, HealthProbe, HookContext, StartMethod};
use crate::installer::{self, InstallDir, left_running};
use crate::runtime::Runtime;
use crate::runtime::startup::open::NodeStorage;

/// Interval between two scans of this machine's processes.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Prefix of the database keys that record the commands that leave a program running.
const KEY_PREFIX: &str = "left-running:";

/// A problem with the program of an install directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ProgramFault {
    Ended,
    /// A process still runs an outdated release. The fields are the name of that release's tree and the process id.
    Outdated(String, u32),
}

/// Monitors the programs that installs have started. Holds the faults that the latest scan found, per install
/// directory.
#[derive(Debug, Default)]
pub(crate) struct ProgramMonitor {
    faults: Vec<(String, ProgramFault)>,
    checked_at: Option<Instant>,
}

/// An install directory whose program is monitored.
struct WatchedInstall {
    directory: String,
    current: String,
    command: Option<Vec<String>>,
    has_health_check: bool,
}

impl WatchedInstall {
    /// Returns the install to monitor for a subscription. Returns `None` if nothing is installed, or the engine is
    /// activating a release.
    fn of(subscription: &Subscription) -> Option<Self> {
        let directory = subscription.spec.directory.clone()?;
        let current = subscription.installed.as_ref().filter(|_| !subscription.is_busy())?.release_dir.clone();
        let command = match subscription.trial.activation.as_ref().map(|activation| &activation.starter) {
            Some(StartMethod::Command(command)) => Some(command.clone()),
            _ => None,
        };
        let is_checked = subscription.trial.health.as_ref().is_some_and(|health| health.check != HealthProbe::Node);
        (command.is_some() || is_checked).then_some(Self { directory, current, command, has_health_check: is_checked })
    }

    fn check(&self, storage: &NodeStorage) -> Option<ProgramFault> {
        let root = Path::new(&self.directory);
        let running = left_running(root);
        if running.is_empty() && self.command.as_ref().is_some_and(|command| is_remembered(storage, root, command)) {
            return Some(ProgramFault::Ended);
        }
        let mut others = running.into_iter().filter_map(|running| Some((running.tree?, running.pid)));
        let outdated = others.find(|(tree, _)| self.has_health_check && *tree != self.current);
        outdated.map(|(tree, pid)| ProgramFault::Outdated(tree, pid))
    }
}

/// Saves `command` in the database, so that the node can restart its program later. Does nothing unless a program of
/// the install directory `root` is running.
pub(crate) fn remember(storage: &NodeStorage, root: &Path, command: &[String]) {
    // A command that left nothing running is neither remembered nor forgotten: its program may have crashed at once.
    if left_running(root).is_empty() {
        return;
    }
    if let Err(error) = storage.state.put_fact(&key(root), command) {
        tracing::warn!(%error, "a program that was started will not be started again with the node");
    }
}

fn key(root: &Path) -> String {
    format!("{KEY_PREFIX}{}", root.display())
}

/// Whether the database records that `command` left a program running for the install directory `root`.
fn is_remembered(storage: &NodeStorage, root: &Path, command: &[String]) -> bool {
    let remembered: Option<Vec<String>> = storage.state.fact(&key(root)).ok().flatten();
    remembered.is_some_and(|remembered| remembered == command)
}

impl ProgramMonitor {
    /// Adds the fault of a subscription's program, if there is one, to the subscription's status `view`.
    pub(crate) fn report(&self, subscription: &Subscription, view: &mut SubscriptionView) {
        let fault = self.faults.iter().find(|(directory, _)| subscription.spec.directory.as_ref() == Some(directory));
        let Some(((_, fault), installed)) = fault.zip(view.installed.as_ref()).filter(|_| !subscription.is_busy())
        else {
            return;
        };
        view.reason = Some(match fault {
            ProgramFault::Ended => format!(
                "the program that `activate` started for {installed} has ended; it is started again when the node starts. If it needs an output, redirect that in `activate`: the node closes its own"
            ),
            ProgramFault::Outdated(tree, pid) => format!(
                "{installed} is installed, but process {pid} still runs {tree} and may be what answers the health check: restart it"
            ),
        });
    }
}

impl Runtime {
    /// Restarts programs that ended while the node did not run.
    pub(crate) fn restart_programs(&self) {
        for subscription in self.engine.subscriptions() {
            let activation = subscription.trial.activation.clone();
            let installed = subscription.installed.clone();
            let (Some(install), Some(activation), Some(installed)) =
                (WatchedInstall::of(subscription), activation, installed)
            else {
                continue;
            };
            let previous = subscription.previous.as_ref().map(|previous| previous.version.clone());
            let subject =
                HookContext { product: subscription.spec.product.clone(), version: installed.version, previous };
            let (storage, stop) = (self.storage.clone(), self.stop.clone());
            spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = restart(storage, install, activation, subject) => {}
                }
            });
        }
    }

    /// Starts a scan for faults in the programs that installs have started, if a scan is due.
    pub(crate) fn check_programs(&mut self) {
        if self.programs.checked_at.is_some_and(|checked_at| checked_at.elapsed() < SCAN_INTERVAL) {
            return;
        }
        self.programs.checked_at = Some(Instant::now());
        let installs: Vec<WatchedInstall> = self.engine.subscriptions().iter().filter_map(WatchedInstall::of).collect();
        if installs.is_empty() {
            return;
        }
        let scan = move |storage: &NodeStorage| -> Vec<(String, ProgramFault)> {
            installs.iter().filter_map(|install| Some((install.directory.clone(), install.check(storage)?))).collect()
        };
        self.read_then(scan, |runtime, found| {
            for (directory, fault) in found.iter().filter(|fault| !runtime.programs.faults.contains(fault)) {
                match fault {
                    ProgramFault::Ended => tracing::warn!(%directory, "the program that `activate` started has ended"),
                    ProgramFault::Outdated(tree, pid) => {
                        tracing::warn!(%directory, pid, "a process still runs {tree} and may be what answers the health check");
                    }
                }
            }
            runtime.programs.faults = found;
            Box::pin(std::future::ready(()))
        });
    }
}

async fn restart(storage: NodeStorage, install: WatchedInstall, activation: Activation, subject: HookContext) {
    let root = PathBuf::from(&install.directory);
    // The directory's disk may be mounted after the node has started.
    while !InstallDir::new(&root).exists() {
        tokio::time::sleep(SCAN_INTERVAL).await;
    }
    if blocking(move || install.check(&storage)).await != Some(ProgramFault::Ended) {
        return;
    }
    tracing::info!(product = %subject.product, version = %subject.version, "starting the program again that ended with the node");
    let (result, output) = installer::activate(&root, &activation, &subject).await;
    if let Err(failure) = result {
        tracing::warn!(product = %subject.product, %output, "the program could not be started again: {}", failure.reason);
    }
}
