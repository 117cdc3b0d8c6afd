//! Install directories. Each has its own thread, which runs its steps in order. So the activation of one product never
//! waits for the unpacking of another. Health checks change nothing, and bypass that thread.
//!
//! The order makes the journal a write-ahead log: a step's line is on disk before the step begins. A line that cannot
//! be written is kept and retried, and no step runs until it is written.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use updraft_archive::ArchiveError;
use updraft_config::SubscriptionConfig;
use updraft_engine::io::{
    FailureCause, HoldChange, Input, InstallEffect, InstallResponse, JournalEntry, PatchStep, ProgramFault,
    StepFailure, TreeInspection,
};
use updraft_installer::{InstallDir, InstallError};
use updraft_platform::lock::lock;
use updraft_platform::mounts;
use updraft_platform::tasks::spawn_blocking;
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::release::Release;
use updraft_store::ArtifactHandle;

use self::commands::CommandRunner;
use super::disk_state;
use super::journal::{self, PersistResult};
use crate::runtime::startup::open::{NodeStorage, wall_clock};
use crate::runtime::storage::gc::{self, GcJob};
use crate::runtime::storage::pending_writes::{PendingWrites, WriteError};
use crate::runtime::transfer::patches::patch_files;

mod commands;
mod pre_install;
mod removal;

/// Maximum number of jobs queued for one install directory. When the queue is full, the sender waits.
const QUEUE_CAPACITY: usize = 256;
/// Maximum number of install directories that unpack a release at the same time.
const MAX_UNPACKING: usize = 1;
/// Prefix of the database keys that record the mount point of each install directory.
const MOUNT_KEY_PREFIX: &str = "mounted:";
/// Interval at which a directory that waits to unpack checks whether the release is still wanted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A job for the thread of one install directory.
#[derive(Debug)]
pub(crate) enum InstallJob {
    /// Write a line of the journal.
    Journal(Box<JournalEntry>),
    /// Apply an effect of the engine.
    Install(InstallEffect),
    /// Wait until the disk worker has written a hold, so that no later step begins before the hold is on disk. A node
    /// that is killed during a rollback must not roll forward again.
    AwaitHold(HoldChange, oneshot::Receiver<PersistResult>),
    /// Leave the machine's name and labels for the Compose application that is about to start.
    DescribeMachine(Option<Label>, Labels),
    /// List the directory's contents and collect its garbage.
    Collect(GcJob),
    /// Verify every file of the named release tree at an operator's request, and send back the result.
    Verify(String, oneshot::Sender<TreeInspection>),
}

/// The worker threads, one for each install directory that has had a job.
#[derive(Debug)]
pub(crate) struct InstallWorkers {
    storage: NodeStorage,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    /// The configured install directories with their settings, by path.
    install_dirs: BTreeMap<PathBuf, InstallDir>,
    stop: CancellationToken,
    /// Cancelled when the node must exit for another version of itself.
    replaced: CancellationToken,
    unpacking: Arc<Semaphore>,
    workers: BTreeMap<String, WorkerHandle>,
}

#[derive(Debug)]
struct WorkerHandle {
    steps: mpsc::Sender<InstallJob>,
    commands: CommandRunner,
    /// The error that currently prevents journal lines from being written, if any.
    write_error: WriteError,
    /// The id of the most recently abandoned install transaction, if any.
    abandoned: Arc<Mutex<Option<String>>>,
    /// The error of the last garbage collection.
    gc_error: Arc<Mutex<Option<String>>>,
}

/// The install directory of a subscription with its settings, and its path. `None` for a mirror.
fn install_dir(subscription: &SubscriptionConfig) -> Option<(PathBuf, InstallDir)> {
    let path = subscription.directory.as_ref()?;
    let dir = InstallDir::new(path).with_shared(subscription.shared.clone()).with_read_only(subscription.read_only);
    Some((path.clone(), dir))
}

impl InstallWorkers {
    /// Creates the set of install workers, without starting any thread yet. The workers send their results to `done`.
    pub(crate) fn new(
        storage: &NodeStorage,
        done: &mpsc::Sender<Input>,
        keep_releases: u32,
        subscriptions: &[SubscriptionConfig],
        stop: &CancellationToken,
        replaced: &CancellationToken,
    ) -> Self {
        let install_dirs = subscriptions.iter().filter_map(install_dir).collect();
        let storage = storage.clone();
        let done = done.clone();
        let stop = stop.clone();
        let replaced = replaced.clone();
        let unpacking = Arc::new(Semaphore::new(MAX_UNPACKING));
        Self { storage, done, keep_releases, install_dirs, stop, replaced, unpacking, workers: BTreeMap::new() }
    }

    /// Starts `job` if it is a health check, which must not wait behind disk work. Returns any other job, with the queue
    /// to send it to.
    pub(crate) fn route(&mut self, directory: &str, job: InstallJob) -> Option<(mpsc::Sender<InstallJob>, InstallJob)> {
        if !self.workers.contains_key(directory) {
            self.workers.insert(directory.to_owned(), self.start_worker(directory));
        }
        let worker = &self.workers[directory];
        if let InstallJob::Install(InstallEffect::Check { transaction, request, settings, context, is_first }) = job {
            worker.commands.check(transaction, request, settings, context, is_first);
            return None;
        }
        Some((worker.steps.clone(), job))
    }

    fn start_worker(&self, directory: &str) -> WorkerHandle {
        let (steps, queue) = mpsc::channel(QUEUE_CAPACITY);
        let configured = self.install_dirs.get(Path::new(directory)).cloned();
        let install_dir = configured.unwrap_or_else(|| InstallDir::new(Path::new(directory)));
        let handle = WorkerHandle {
            steps,
            commands: CommandRunner::new(self, directory, install_dir.clone()),
            write_error: WriteError::default(),
            abandoned: Arc::default(),
            gc_error: Arc::default(),
        };
        let worker = InstallWorker {
            storage: self.storage.clone(),
            directory: directory.to_owned(),
            install_dir,
            pending: PendingWrites::strict(handle.write_error.clone()),
            abandoned: handle.abandoned.clone(),
            gc_error: handle.gc_error.clone(),
            done: self.done.clone(),
            keep_releases: self.keep_releases,
            stop: self.stop.clone(),
            unpacking: self.unpacking.clone(),
            tasks: Handle::current(),
            program_fault: RefCell::default(),
            commands: handle.commands.clone(),
        };
        spawn_blocking(move || worker.run(queue));
        handle
    }

    /// Abandons an install transaction in `directory`, so that its running work ends early.
    pub(crate) fn abandon(&self, directory: &str, transaction: &str) {
        if let Some(handle) = self.workers.get(directory) {
            *lock(&handle.abandoned) = Some(transaction.to_owned());
        }
    }

    /// Returns the error that currently prevents writing the install journal of any install directory; `None` if there
    /// is no such error.
    pub(crate) fn write_error(&self) -> Option<String> {
        self.workers.values().find_map(|handle| handle.write_error.get())
    }

    /// Returns an error message for each install directory whose last garbage collection failed.
    pub(crate) fn gc_errors(&self) -> impl Iterator<Item = String> {
        let describe = |(directory, handle): (&String, &WorkerHandle)| {
            Some(format!("{directory}: {}", lock(&handle.gc_error).as_ref()?))
        };
        self.workers.iter().filter_map(describe)
    }
}

struct InstallWorker {
    storage: NodeStorage,
    directory: String,
    install_dir: InstallDir,
    /// Journal lines and holds that are not on disk yet. No install step runs until they are written.
    pending: PendingWrites,
    abandoned: Arc<Mutex<Option<String>>>,
    gc_error: Arc<Mutex<Option<String>>>,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    stop: CancellationToken,
    unpacking: Arc<Semaphore>,
    /// The async runtime that waits for operator-defined commands, such as health checks. Those commands are slow, and
    /// the worker thread has other work.
    tasks: Handle,
    /// The result of the last check of the program. A fault is logged once.
    program_fault: RefCell<Option<ProgramFault>>,
    commands: CommandRunner,
}

impl InstallWorker {
    fn run(self, mut queue: mpsc::Receiver<InstallJob>) {
        while let Some(step) = self.pending.next(&self.storage, &self.tasks, &mut queue) {
            self.handle(step);
        }
        // A last attempt before the node stops. Any error has been logged already.
        self.pending.flush(&self.storage);
    }

    fn handle(&self, step: InstallJob) {
        match step {
            InstallJob::Journal(entry) => {
                self.pending.write(&self.storage, move |storage| storage.state.journal(&entry, wall_clock()));
            }
            InstallJob::AwaitHold(hold, written) => {
                // A hold whose write failed is written here, and so is every later one, to keep their order.
                if !matches!(written.blocking_recv(), Ok(Ok(()))) || !self.pending.is_empty() {
                    self.pending.write(&self.storage, move |storage| journal::write_hold(storage, &hold));
                }
            }
            InstallJob::Install(effect) => self.install(effect),
            InstallJob::DescribeMachine(name, labels) => self.install_dir.describe_machine(name.as_ref(), &labels),
            InstallJob::Verify(release_dir, reply) => {
                let found = self.install_dir.inspect(&release_dir, true);
                // The client may have disconnected.
                let _ = reply.send(found.clone());
                self.respond(InstallResponse::Inspected { release_dir, found });
            }
            InstallJob::Collect(job) => gc::run_job(job, &self.install_dir, self.keep_releases, &self.gc_error),
        }
    }

    fn send(&self, input: Input) {
        // The channel is closed only while the node stops. The journal knows where to continue.
        let _ = self.done.blocking_send(input);
    }

    fn respond(&self, response: InstallResponse) {
        self.send(Input::Install { directory: self.directory.clone(), response });
    }

    fn install(&self, effect: InstallEffect) {
        if !self.pending.is_empty() {
            self.pending.flush(&self.storage);
        }
        match self.pending.reason().or_else(|| self.missing_disk()) {
            Some(reason) => self.refuse(effect, reason),
            None => self.apply(effect),
        }
    }

    /// Returns an error message if the install directory's file system is not mounted yet. Mounting it later would hide
    /// anything written now.
    fn missing_disk(&self) -> Option<String> {
        let key = format!("{MOUNT_KEY_PREFIX}{}", self.directory);
        let now = mounts::point_of(Path::new(&self.directory)).ok()?.display().to_string();
        let before: Option<String> = self.storage.state.fact(&key).ok()?;
        match before {
            Some(before) if before == now => None,
            Some(before) if !self.install_dir.exists() && Path::new(&before).starts_with(&now) => Some(format!(
                "nothing is mounted at {before}, where the file system of {0} was: mount it, or create {0}/releases to start anew",
                self.directory
            )),
            None if !self.install_dir.exists() => None,
            _ => {
                // If this write fails, the next start of the node does not wait for the disk.
                let _ = self.storage.state.put_fact(&key, &now);
                None
            }
        }
    }

    /// Fails an install effect without running it, because its journal line could not be written first. Reports
    /// `reason` to the engine.
    fn refuse(&self, effect: InstallEffect, reason: String) {
        let result = Err(StepFailure { reason, cause: FailureCause::Environment });
        match effect {
            InstallEffect::Stage { transaction, .. } => {
                self.respond(InstallResponse::Staged { transaction, result: result.map(|()| None) });
            }
            InstallEffect::Switch { transaction, .. } => {
                self.respond(InstallResponse::Switched { transaction, result });
            }
            InstallEffect::Activate { transaction, .. } => {
                self.respond(InstallResponse::Activated { transaction, result, output: String::new() });
            }
            InstallEffect::RunStep { transaction, step, .. } => {
                self.respond(InstallResponse::StepEnded { transaction, step, result, output: String::new() });
            }
            // Damage could not be repaired now, and the files may only be unmounted.
            InstallEffect::Inspect { release_dir, .. } => {
                self.respond(InstallResponse::Inspected { release_dir, found: TreeInspection::default() });
            }
            // These effects are harmless, and do not depend on the journal.
            InstallEffect::RunHook { .. } | InstallEffect::Check { .. } | InstallEffect::Discard { .. } => {
                self.apply(effect);
            }
            InstallEffect::Stop { .. } => {
                self.respond(InstallResponse::Stopped { result: result.map_err(|failure| failure.reason) });
            }
            InstallEffect::Remove { .. } => {
                let result = result.map(|()| Vec::new()).map_err(|failure| failure.reason);
                self.respond(InstallResponse::Removed { result });
            }
            // The journal on disk may still refer to the files that would be removed.
            InstallEffect::Collect { .. } => {}
        }
    }

    fn apply(&self, effect: InstallEffect) {
        match effect {
            InstallEffect::Stage { transaction, release, patch, release_dir, settings } => {
                let dir = self.install_dir.clone().with_setuid(settings.allow_setuid);
                let result = match patch {
                    Some(step) => self.stage_patched(&dir, &transaction, &step, &release_dir),
                    None => self.stage(&dir, &transaction, &release, &release_dir),
                };
                let result = result.and_then(|note| dir.require_step_unit(&release_dir, &settings).map(|()| note));
                self.respond(InstallResponse::Staged { transaction, result });
            }
            InstallEffect::RunHook { transaction, release_dir, hook: ask, context: subject } => {
                self.run_hook(transaction, release_dir, ask, subject);
            }
            InstallEffect::Switch { transaction, release_dir, is_new } => {
                let dir = &self.install_dir;
                let result = if is_new {
                    dir.require_unchanged(&release_dir).and_then(|()| dir.switch(&release_dir))
                } else {
                    dir.roll_back(&release_dir)
                };
                let result = result.map_err(InstallError::into_failure);
                if is_new && result.is_ok() {
                    self.forget_refusal();
                }
                self.respond(InstallResponse::Switched { transaction, result });
            }
            InstallEffect::Activate { transaction, activation, context: subject, is_first } => {
                self.commands.activate(transaction, activation, subject, is_first);
            }
            InstallEffect::RunStep { transaction, step, release_dir, settings, context } => {
                self.commands.run_step(transaction, step, release_dir, settings, context);
            }
            InstallEffect::Check { transaction, request, settings, context, is_first } => {
                self.commands.check(transaction, request, settings, context, is_first);
            }
            InstallEffect::Stop { activation } => {
                let _drained = self.commands.step_lock.blocking_lock();
                self.respond(InstallResponse::Stopped {
                    result: activation.map_or(Ok(()), |activation| self.stop(&activation)),
                });
            }
            InstallEffect::Inspect { release_dir, settings } => {
                let mut found = self.install_dir.inspect(&release_dir, false);
                let disk = disk_state::read(&self.storage.state, Path::new(&self.directory), &settings);
                self.log_program_fault(disk.program.as_ref());
                found.disk = Some(disk);
                self.respond(InstallResponse::Inspected { release_dir, found });
            }
            InstallEffect::Discard { transaction } => self.discard(&transaction),
            InstallEffect::Remove { activation } => {
                let _drained = self.commands.step_lock.blocking_lock();
                let result = self.remove(activation.as_ref());
                self.respond(InstallResponse::Removed { result });
            }
            InstallEffect::Collect { keep } => {
                let error =
                    self.install_dir.collect_garbage(&keep, self.keep_releases).err().map(|error| error.to_string());
                if let Some(error) = &error {
                    tracing::warn!(error, "not everything could be removed that nothing needs");
                }
                *lock(&self.gc_error) = error;
            }
        }
    }

    fn log_program_fault(&self, fault: Option<&ProgramFault>) {
        let before = self.program_fault.replace(fault.cloned());
        let directory = &self.directory;
        let new_fault = if before.as_ref() == fault { None } else { fault };
        match new_fault {
            Some(ProgramFault::Ended) => tracing::warn!(%directory, "the program that `activate` started has ended"),
            Some(ProgramFault::Outdated { tree, pid }) => {
                tracing::warn!(%directory, pid, "a process still runs {tree} and may be what answers the health check");
            }
            None => {}
        }
    }

    fn discard(&self, transaction: &str) {
        if let Err(error) = self.install_dir.discard(transaction) {
            tracing::warn!(%error, "a staging directory could not be removed");
        }
    }

    fn stage(
        &self,
        dir: &InstallDir,
        transaction: &str,
        release: &Release,
        release_dir: &str,
    ) -> Result<Option<String>, StepFailure> {
        let artifact = self.storage.store.get(&release.artifact).ok_or_else(|| StepFailure {
            reason: "the artifact is not in the store any more".to_owned(),
            cause: FailureCause::Environment,
        })?;
        let is_cancelled = || self.stop.is_cancelled() || lock(&self.abandoned).as_deref() == Some(transaction);
        let Some(_unpacking) = self.unpack_permit(&is_cancelled) else {
            return Err(StepFailure { reason: "it was given up".to_owned(), cause: FailureCause::Environment });
        };
        let written = artifact.modified().ok();
        let staged = dir.stage(transaction, release, artifact.path(), release_dir, &mut || !is_cancelled());
        let error = match staged {
            Ok(note) => return Ok(note),
            Err(error) => error,
        };
        self.report_no_space(&error);
        // An unreadable file is as bad as a corrupt one.
        let is_unreadable =
            matches!(&error, InstallError::Archive(ArchiveError::Io { path, .. }) if path == artifact.path());
        let failure = error.into_failure();
        let is_doubtful = failure.cause == FailureCause::Release || is_unreadable;
        Err(if is_doubtful { self.diagnose(&artifact, written, failure) } else { failure })
    }

    /// Stages a release from a patch. After any failure except a full disk, the release is installed from its artifact
    /// instead.
    fn stage_patched(
        &self,
        dir: &InstallDir,
        transaction: &str,
        step: &PatchStep,
        release_dir: &str,
    ) -> Result<Option<String>, StepFailure> {
        let failure = |reason: String| {
            tracing::info!(reason, release_dir, "the release is installed from its artifact");
            StepFailure { reason, cause: FailureCause::Environment }
        };
        let is_cancelled = || self.stop.is_cancelled() || lock(&self.abandoned).as_deref() == Some(transaction);
        let patches = patch_files(step, &self.storage.store).map_err(|error| failure(error.to_string()))?;
        let (last, before) = patches.split_last().expect("a chain has a patch");
        let _unpacking = self.unpack_permit(&is_cancelled).ok_or_else(|| failure("it was given up".to_owned()))?;
        let staged = dir.stage_patched(transaction, before, last, &|| !is_cancelled());
        staged.map_err(|error| {
            self.report_no_space(&error);
            if error.missing_bytes().is_some() { error.into_failure() } else { failure(error.to_string()) }
        })
    }

    /// Reports a lack of free space to the engine, if the store is on the same disk as the install directory. The
    /// engine then removes artifacts that only other nodes need.
    fn report_no_space(&self, error: &InstallError) {
        if let Some(bytes) = error.missing_bytes()
            && mounts::share_disk(&self.storage.store.artifacts_path(), Path::new(&self.directory))
        {
            self.send(Input::NoSpace { bytes });
        }
    }

    /// Waits until no other install directory is unpacking: two at once need twice the memory and save no time. Returns
    /// `None` if the install is cancelled.
    fn unpack_permit(&self, is_cancelled: &impl Fn() -> bool) -> Option<OwnedSemaphorePermit> {
        while !is_cancelled() {
            if let Ok(permit) = self.unpacking.clone().try_acquire_owned() {
                return Some(permit);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        None
    }

    fn report_pieces(&self, artifact: &ArtifactHandle) {
        let digest = *artifact.manifest().artifact();
        self.send(Input::ArtifactChecked { artifact: digest, lost: artifact.have().iter_missing().collect() });
    }

    /// Hashes the artifact's pieces again to decide whether `failure` is the fault of the release or of the disk, and
    /// returns the corrected failure. `written` is the artifact's modification time when it was read.
    fn diagnose(&self, artifact: &ArtifactHandle, written: Option<SystemTime>, failure: StepFailure) -> StepFailure {
        let corrupt = match artifact.verify() {
            Ok(corrupt) if !corrupt.is_empty() => corrupt,
            // Another check came first, and the damaged pieces are being fetched again.
            Ok(_) if !artifact.is_complete() || artifact.modified().ok() != written => {
                self.report_pieces(artifact);
                return StepFailure { cause: FailureCause::Environment, ..failure };
            }
            Ok(_) => return failure,
            Err(error) => {
                // The check may have dropped pieces before it failed.
                self.report_pieces(artifact);
                return StepFailure { reason: error.to_string(), cause: FailureCause::Environment };
            }
        };
        self.report_pieces(artifact);
        let reason = format!(
            "{} pieces of the artifact were damaged on disk and are fetched again: check the disk",
            corrupt.len()
        );
        StepFailure { reason, cause: FailureCause::Environment }
    }
}

#[cfg(test)]
mod tests;
