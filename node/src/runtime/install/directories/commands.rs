//! The slow commands of an install directory: activation, release steps and health checks. They run in the background.

use std::path::PathBuf;
use std::time::SystemTime;

use super::InstallWorker;
use crate::common::tasks::{blocking, spawn};
use crate::engine::io::{
    Activation, ActivationSettings, CheckRequest, HookContext, Input, InstallResponse, ReleaseStep, StartMethod,
};
use crate::installer::{self, InstallDir};
use crate::runtime::install::disk_state;

impl InstallWorker {
    pub(super) fn activate(&self, transaction: String, activation: Activation, context: HookContext, is_first: bool) {
        let (storage, dir, root) = (self.storage.clone(), self.install_dir.clone(), PathBuf::from(&self.directory));
        self.activated_at.set(SystemTime::now());
        match activation.starter {
            StartMethod::Node => self.replaced.cancel(),
            StartMethod::Reboot(_) => disk_state::remember_reboot(&storage.state, &root),
            StartMethod::Units(_) | StartMethod::Command(_) => {}
        }
        self.spawn(async move {
            let (result, output) = installer::activate(&root, &activation, &context).await;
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
        let (dir, lock) = (self.install_dir.clone(), self.step_lock.clone().blocking_lock_owned());
        self.spawn(async move {
            let (result, output) = dir.run_step(&release_dir, step, &settings, &context).await;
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
        let (storage, dir, root) = (self.storage.clone(), self.install_dir.clone(), PathBuf::from(&self.directory));
        let lock = settings.steps.as_ref().map(|_| self.step_lock.clone().blocking_lock_owned());
        let started = self.activated_at.get();
        self.spawn(async move {
            let mut result = installer::check_health(&root, &settings, request, &context, started).await;
            drop(lock);
            let is_command = matches!(settings.starter(), Some(StartMethod::Command(_)));
            if let Some(reason) = result.failure.as_mut().filter(|_| is_command)
                && blocking(move || disk_state::has_program_ended(&storage.state, &root, &settings)).await
            {
                (*reason, result.has_crashed) = (format!("its program has ended: {reason}"), true);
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
        let (done, stop, directory) = (self.done.clone(), self.stop.clone(), self.directory.clone());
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
