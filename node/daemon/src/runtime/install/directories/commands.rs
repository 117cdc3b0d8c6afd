//! The slow commands of an install directory: activation, release steps and health checks. They run in the background.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use updraft_engine::io::{
    Activation, ActivationSettings, CheckRequest, CheckResult, HookContext, Input, InstallResponse, ReleaseStep,
    StartMethod, StepFailure,
};
use updraft_installer::InstallDir;
use updraft_platform::lock::lock;
use updraft_platform::tasks::{blocking, spawn};

use super::InstallWorkers;
use crate::runtime::install::disk_state;
use crate::runtime::startup::open::NodeStorage;

/// Time that a check or a step may take beyond the timeouts of its parts: to end a process, and to read its log. Bounds
/// the wait for a process that cannot be killed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The parts of a check that each have its timeout: the service's state, the probe, and the step `health`.
const CHECK_PARTS: u32 = 3;

/// Starts the commands of one install directory.
#[derive(Debug, Clone)]
pub(super) struct CommandRunner {
    storage: NodeStorage,
    directory: String,
    install_dir: InstallDir,
    done: mpsc::Sender<Input>,
    stop: CancellationToken,
    pub(super) replaced: CancellationToken,
    /// Time of the last activation, from which the service's output belongs to the running release.
    activated_at: Arc<Mutex<SystemTime>>,
    /// Held while a release step or a check with one runs. They share one unit.
    pub(super) step_lock: Arc<tokio::sync::Mutex<()>>,
}

impl CommandRunner {
    pub(super) fn new(workers: &InstallWorkers, directory: &str, install_dir: InstallDir) -> Self {
        Self {
            storage: workers.storage.clone(),
            directory: directory.to_owned(),
            install_dir,
            done: workers.done.clone(),
            stop: workers.stop.clone(),
            replaced: workers.replaced.clone(),
            activated_at: Arc::new(Mutex::new(SystemTime::UNIX_EPOCH)),
            step_lock: Arc::default(),
        }
    }

    pub(super) fn activate(&self, transaction: String, activation: Activation, context: HookContext, is_first: bool) {
        let storage = self.storage.clone();
        let dir = self.install_dir.clone();
        let root = PathBuf::from(&self.directory);
        *lock(&self.activated_at) = SystemTime::now();
        match activation.starter {
            StartMethod::Node => self.replaced.cancel(),
            StartMethod::Reboot(_) => disk_state::remember_reboot(&storage.state, &root),
            StartMethod::Units(_) | StartMethod::Command(_) => {}
        }
        self.spawn(async move {
            let (result, output) = updraft_installer::activate(&root, &activation, &context).await;
            if is_first && result.is_ok() {
                accept_changes(dir).await;
            }
            if let (Ok(()), StartMethod::Command(command)) = (&result, activation.starter) {
                blocking(move || disk_state::remember_program(&storage.state, &root, &command)).await;
            }
            InstallResponse::Activated { transaction, result, output }
        });
    }

    pub(super) fn run_step(
        &self,
        transaction: String,
        step: ReleaseStep,
        release_dir: String,
        settings: Box<ActivationSettings>,
        context: HookContext,
    ) {
        // The lock is taken here, so that steps run in the order of their effects.
        let dir = self.install_dir.clone();
        let lock = self.step_lock.clone().blocking_lock_owned();
        self.spawn(async move {
            let activation_ms = settings.activation.as_ref().map_or(0, |activation| activation.timeout_ms);
            let step_ms = settings.steps.as_ref().map_or(0, |steps| steps.timeout_ms);
            let limit = Duration::from_millis(activation_ms.saturating_add(step_ms)) + CLEANUP_TIMEOUT;
            let ended = timeout(limit, dir.run_step(&release_dir, step, &settings, &context)).await;
            let (result, output) = ended.unwrap_or_else(|_| (Err(StepFailure::timed_out()), String::new()));
            drop(lock);
            InstallResponse::StepEnded { transaction, step, result, output }
        });
    }

    pub(super) fn check(
        &self,
        transaction: String,
        request: CheckRequest,
        settings: Box<ActivationSettings>,
        context: HookContext,
        is_first: bool,
    ) {
        let storage = self.storage.clone();
        let dir = self.install_dir.clone();
        let root = PathBuf::from(&self.directory);
        let step_lock = self.step_lock.clone();
        let started = *lock(&self.activated_at);
        let timeout_ms = settings.health.as_ref().map_or(0, |policy| policy.timeout_ms);
        let limit = Duration::from_millis(timeout_ms) * CHECK_PARTS + CLEANUP_TIMEOUT;
        self.spawn(async move {
            let guard = if settings.steps.is_some() { Some(step_lock.lock().await) } else { None };
            let ended =
                timeout(limit, updraft_installer::check_health(&root, &settings, request, &context, started)).await;
            let mut result = ended.unwrap_or_else(|_| CheckResult::failed("the health check did not end"));
            drop(guard);
            let is_command = matches!(settings.starter(), Some(StartMethod::Command(_)));
            if is_command
                && let Some(reason) = result.failure.as_mut()
                && blocking(move || disk_state::has_program_ended(&storage.state, &root, &settings)).await
            {
                *reason = format!("its program has ended: {reason}");
                result.has_crashed = true;
            }
            if is_first && result.failure.is_none() {
                accept_changes(dir).await;
            }
            InstallResponse::Checked { transaction, number: request.number, result }
        });
    }

    /// Runs a command in the background and sends its result to the engine. A stopping node does not wait for the
    /// command: the journal records that it began.
    pub(super) fn spawn(&self, command: impl Future<Output = InstallResponse> + Send + 'static) {
        let done = self.done.clone();
        let stop = self.stop.clone();
        let directory = self.directory.clone();
        spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                // The channel is closed only while the node stops.
                response = command => drop(done.send(Input::Install { directory, response }).await),
            }
        });
    }
}

/// Accepts the changes that the start command, or the program during probation, has made to the files of a new release,
/// so that they do not count as damage. Runs before the install is reported. Later changes are not accepted, even if
/// the release is started again.
async fn accept_changes(dir: InstallDir) {
    blocking(move || dir.accept_changes()).await;
}
