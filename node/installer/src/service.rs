//! One interface for everything that starts and stops releases.
//!
//! The settings and the current release choose a manager. A manager never reports success for something that it cannot
//! do, and the contract test holds each one to the capabilities by which the engine decides.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use updraft_archive::compose::is_bundle;
use updraft_engine::io::{Activation, FailureCause, HookContext, StartMethod, StepFailure};
use updraft_platform::command::ServiceHealth;
use updraft_platform::containers::ComposeUnits;
use updraft_platform::link;
use updraft_protocol::limits::MAX_OUTPUT_BYTES;

use self::command::CommandManager;
use self::compose::ComposeManager;
use self::reboot::RebootManager;
use self::self_update::SelfUpdateManager;
use self::system::SystemManager;

mod command;
mod compose;
mod reboot;
mod self_update;
mod system;

/// Timeout of the query for the state that explains a failed start.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// The failure of a request to a service manager.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The manager has no way to do this, and has changed nothing.
    #[error("the node cannot stop this service")]
    Unsupported,
    /// The machine is at fault, and not the release.
    #[error("{0}")]
    Manager(String),
    /// The release was started, and has failed.
    #[error("{0}")]
    Release(String),
}

impl From<ServiceError> for StepFailure {
    fn from(error: ServiceError) -> Self {
        let cause = match error {
            ServiceError::Unsupported | ServiceError::Manager(_) => FailureCause::Starter,
            ServiceError::Release(_) => FailureCause::Release,
        };
        Self { reason: error.to_string(), cause }
    }
}

/// The subject of a request to a manager.
#[derive(Debug)]
struct ServiceTarget {
    /// The install directory.
    root: PathBuf,
    /// The tree that `current` points at.
    release: PathBuf,
    /// Timeout of a start, a stop or a purge.
    timeout: Duration,
}

#[derive(Debug)]
struct StartOutcome {
    result: Result<(), ServiceError>,
    /// The end of the start command's output.
    output: String,
}

/// A way to run releases. The defaults describe a manager that can only start them.
trait ServiceManager {
    /// Starts the current release in place of the one that runs. Does not return if that ends this process.
    async fn start(&self, target: &ServiceTarget, context: &HookContext) -> StartOutcome;

    /// Stops the service, and waits for its end. Succeeds if it is stopped already.
    async fn stop(&self, _target: &ServiceTarget) -> Result<(), ServiceError> {
        Err(ServiceError::Unsupported)
    }

    /// The state of the service. A manager that does not supervise knows of no problem.
    async fn state(&self, _target: &ServiceTarget, _timeout: Duration) -> ServiceHealth {
        ServiceHealth::default()
    }

    /// The last lines of the part of the service that `state` suspects most.
    async fn logs(&self, _state: &ServiceHealth, _since: SystemTime) -> String {
        String::new()
    }

    /// Removes what the manager has stored for a stopped service, except its data.
    async fn purge(&self, _target: &ServiceTarget) -> Result<(), ServiceError> {
        Ok(())
    }

    /// Whether the calling process is a part of the service.
    fn started_this_process(&self, _target: &ServiceTarget) -> bool {
        false
    }
}

#[derive(Debug)]
enum AnyManager {
    System(SystemManager),
    Compose(ComposeManager),
    Command(CommandManager),
    Reboot(RebootManager),
    SelfUpdate(SelfUpdateManager),
}

/// Evaluates `$call` with the manager inside an [`AnyManager`]. A trait with async methods has no trait objects.
macro_rules! dispatch {
    ($any:expr, |$manager:ident| $call:expr) => {
        match $any {
            AnyManager::System($manager) => $call,
            AnyManager::Compose($manager) => $call,
            AnyManager::Command($manager) => $call,
            AnyManager::Reboot($manager) => $call,
            AnyManager::SelfUpdate($manager) => $call,
        }
    };
}

/// The service of one install directory.
#[derive(Debug)]
pub struct Service {
    target: ServiceTarget,
    /// The manager of the current release.
    manager: AnyManager,
    /// The manager of the product's other kind of release. Such a release still runs after `current` was switched.
    other: Option<AnyManager>,
}

impl Service {
    /// Chooses the manager for the release that `current` in the install directory `root` points at.
    pub fn new(root: &Path, activation: &Activation) -> Self {
        Self::choose(root, activation, ComposeUnits::of)
    }

    fn choose(root: &Path, activation: &Activation, compose_units: fn(&str) -> Option<ComposeUnits>) -> Self {
        let release = link::follow(&root.join("current"));
        let (manager, other) = match activation.starter.clone() {
            StartMethod::Units(units) => {
                let compose = ComposeManager::new(&units, compose_units).map(AnyManager::Compose);
                let system = AnyManager::System(SystemManager { units });
                match compose {
                    Some(compose) if is_bundle(&release) => (compose, Some(system)),
                    compose => (system, compose),
                }
            }
            StartMethod::Command(command) => (AnyManager::Command(CommandManager { command }), None),
            StartMethod::Reboot(command) => (AnyManager::Reboot(RebootManager { command }), None),
            StartMethod::Node => (AnyManager::SelfUpdate(SelfUpdateManager), None),
        };
        let timeout = Duration::from_millis(activation.timeout_ms);
        Self { target: ServiceTarget { root: root.to_owned(), release, timeout }, manager, other }
    }

    fn managers(&self) -> impl Iterator<Item = &AnyManager> {
        self.other.iter().chain([&self.manager])
    }

    /// Starts the current release. Returns the result and the tail of the output.
    pub async fn start(&self, context: &HookContext) -> (Result<(), StepFailure>, String) {
        let since = SystemTime::now();
        let StartOutcome { mut result, mut output } =
            dispatch!(&self.manager, |manager| manager.start(&self.target, context).await);
        if let Err(ServiceError::Release(reason)) = &mut result {
            let state = self.state(DIAGNOSIS_TIMEOUT).await;
            output = self.with_logs(output, &state, since).await;
            if let Some(inactive) = state.inactive {
                *reason = inactive;
            }
        }
        (result.map_err(StepFailure::from), output)
    }

    /// Stops the release that runs, of whichever kind it is.
    ///
    /// # Errors
    ///
    /// [`ServiceError::Unsupported`] if the manager cannot stop services. Also if it refuses, or the stop times out.
    pub async fn stop(&self) -> Result<(), ServiceError> {
        for manager in self.managers() {
            dispatch!(manager, |manager| manager.stop(&self.target).await)?;
        }
        Ok(())
    }

    /// Removes what managers have stored for the stopped service, such as images. Its data stays.
    ///
    /// # Errors
    ///
    /// If a manager fails.
    pub async fn purge(&self) -> Result<(), ServiceError> {
        for manager in self.managers() {
            dispatch!(manager, |manager| manager.purge(&self.target).await)?;
        }
        Ok(())
    }

    /// Whether the calling process is a part of the service, which so has evidently been started.
    pub fn started_this_process(&self) -> bool {
        self.managers().any(|manager| dispatch!(manager, |manager| manager.started_this_process(&self.target)))
    }

    pub(crate) async fn state(&self, timeout: Duration) -> ServiceHealth {
        dispatch!(&self.manager, |manager| manager.state(&self.target, timeout).await)
    }

    /// Puts the last lines of the service before the output of a command, and leaves room for both.
    pub(crate) async fn with_logs(&self, output: String, state: &ServiceHealth, since: SystemTime) -> String {
        let logs = dispatch!(&self.manager, |manager| manager.logs(state, since).await);
        if logs.is_empty() {
            return output;
        }
        let output = output.trim();
        let start =
            (output.len().saturating_sub(MAX_OUTPUT_BYTES / 2)..output.len()).find(|at| output.is_char_boundary(*at));
        format!("{logs}\n{}", &output[start.unwrap_or(0)..])
    }
}

#[cfg(test)]
mod tests;
