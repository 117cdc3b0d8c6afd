//! Install directories: each has a thread of its own, which takes its steps in the order they were given.
//! Health and starts of one product never wait for the unpacking of another.
//!
//! The order is what makes the journal a journal: a step's line is on disk before the step begins. A line
//! that cannot be written is kept and tried again; until it is written no step is taken.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use updraft_protocol::release::Release;

use super::gc::{self, GcJob};
use super::journal::{self, PersistResult};
use super::open::{NodeStorage, wall_clock};
use super::pending_writes::{PendingWrites, WriteError};
use super::programs;
use crate::archive::ArchiveError;
use crate::config::SubscriptionConfig;
use crate::engine::install::Shared;
use crate::engine::io::{
    Activation, FailureCause, HealthProbe, HoldChange, HookContext, Input, InstallEffect, InstallResponse,
    JournalEntry, PatchStep, StartMethod, StepFailure, TreeInspection,
};
use crate::installer::{self, InstallDir, InstallError};
use crate::lock::lock;
use crate::platform::command::CommandOutcome;
use crate::platform::mounts;
use crate::store::ArtifactHandle;
use crate::tasks::{blocking, spawn, spawn_blocking};

mod pre_install;

/// Steps of one directory that may wait. When the queue is full, the sender waits.
const QUEUE_CAPACITY: usize = 256;
/// Directories that are unpacked into at once.
const MAX_UNPACKING: usize = 1;
/// Begins the keys under which it is remembered where the file systems of install directories are mounted.
const MOUNT_KEY_PREFIX: &str = "mounted:";
/// A directory that waits to unpack checks this often whether the release is still wanted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Something to do for one directory.
#[derive(Debug)]
pub(super) enum InstallJob {
    /// A line of its journal.
    Journal(Box<JournalEntry>),
    /// What the engine wants done.
    Install(InstallEffect),
    /// A hold is being written elsewhere: nothing after this is begun before it is on disk. A node that goes
    /// back and is killed must not come forth again.
    AwaitHold(HoldChange, oneshot::Receiver<PersistResult>),
    /// An operator wants what failed here tried again.
    LiftQuarantine,
    /// What is there, and what may go.
    Collect(GcJob),
    /// An operator wants every file of the tree of this name read.
    Verify(String, oneshot::Sender<TreeInspection>),
}

/// The threads, one for each directory that had something to do.
#[derive(Debug)]
pub(super) struct InstallWorkers {
    storage: NodeStorage,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    /// What the releases of each directory share.
    shared: BTreeMap<PathBuf, Shared>,
    stop: CancellationToken,
    /// Cancelled when the node is to make way for another version of itself.
    replaced: CancellationToken,
    unpacking: Arc<Semaphore>,
    workers: BTreeMap<String, WorkerHandle>,
}

#[derive(Debug)]
struct WorkerHandle {
    steps: mpsc::Sender<InstallJob>,
    /// Why lines wait to be written.
    write_error: WriteError,
    /// The transaction that was given up last.
    abandoned: Arc<Mutex<Option<String>>>,
    /// Why something that nothing needs is still there.
    gc_error: Arc<Mutex<Option<String>>>,
}

impl InstallWorkers {
    /// None yet. What the threads find out arrives at `done`.
    pub(super) fn new(
        storage: &NodeStorage,
        done: &mpsc::Sender<Input>,
        keep_releases: u32,
        subscriptions: &[SubscriptionConfig],
        stop: &CancellationToken,
        replaced: &CancellationToken,
    ) -> Self {
        let shared = subscriptions.iter().filter_map(|s| Some((s.directory.clone()?, s.shared.clone())));
        Self {
            storage: storage.clone(),
            done: done.clone(),
            keep_releases,
            shared: shared.collect(),
            stop: stop.clone(),
            replaced: replaced.clone(),
            unpacking: Arc::new(Semaphore::new(MAX_UNPACKING)),
            workers: BTreeMap::new(),
        }
    }

    /// Where the steps of `directory` go.
    pub(super) fn queue(&mut self, directory: &str) -> mpsc::Sender<InstallJob> {
        if let Some(handle) = self.workers.get(directory) {
            return handle.steps.clone();
        }
        let (steps, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (write_error, abandoned) = (WriteError::default(), Arc::<Mutex<Option<String>>>::default());
        let gc_error = Arc::<Mutex<Option<String>>>::default();
        let shared = self.shared.get(Path::new(directory)).cloned().unwrap_or_default();
        let worker = InstallWorker {
            storage: self.storage.clone(),
            directory: directory.to_owned(),
            install_dir: InstallDir::new(Path::new(directory)).with_shared(shared),
            pending: PendingWrites::strict(write_error.clone()),
            abandoned: abandoned.clone(),
            gc_error: gc_error.clone(),
            done: self.done.clone(),
            keep_releases: self.keep_releases,
            stop: self.stop.clone(),
            replaced: self.replaced.clone(),
            unpacking: self.unpacking.clone(),
            tasks: Handle::current(),
        };
        spawn_blocking(move || worker.run(queue));
        self.workers
            .insert(directory.to_owned(), WorkerHandle { steps: steps.clone(), write_error, abandoned, gc_error });
        steps
    }

    /// A transaction is given up: what is under way for it ends early.
    pub(super) fn abandon(&self, directory: &str, transaction: &str) {
        if let Some(handle) = self.workers.get(directory) {
            *lock(&handle.abandoned) = Some(transaction.to_owned());
        }
    }

    /// Why lines wait to be written, in a sentence.
    pub(super) fn write_error(&self) -> Option<String> {
        self.workers.values().find_map(|handle| handle.write_error.get())
    }

    /// What nothing needs and could not be removed, in a sentence for each directory.
    pub(super) fn gc_errors(&self) -> impl Iterator<Item = String> {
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
    /// Lines and holds that are not on disk yet: no step is taken before they are.
    pending: PendingWrites,
    abandoned: Arc<Mutex<Option<String>>>,
    gc_error: Arc<Mutex<Option<String>>>,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    stop: CancellationToken,
    replaced: CancellationToken,
    unpacking: Arc<Semaphore>,
    /// Where commands of the operator are waited for: they are slow, and this thread has other work.
    tasks: Handle,
}

impl InstallWorker {
    fn run(self, mut queue: mpsc::Receiver<InstallJob>) {
        while let Some(step) = self.pending.next(&self.storage, &self.tasks, &mut queue) {
            self.handle(step);
        }
        // The last chance before the node stops; what is told of it was told before.
        self.pending.flush(&self.storage);
    }

    fn handle(&self, step: InstallJob) {
        match step {
            InstallJob::Journal(entry) => {
                self.pending.write(&self.storage, move |storage| storage.state.journal(&entry, wall_clock()));
            }
            InstallJob::AwaitHold(hold, written) => {
                // One that could not be written is written here, and so is every one that comes after it.
                if !matches!(written.blocking_recv(), Ok(Ok(()))) || !self.pending.is_empty() {
                    self.pending.write(&self.storage, move |storage| journal::write_hold(storage, &hold));
                }
            }
            InstallJob::Install(effect) => self.install(effect),
            InstallJob::LiftQuarantine => {
                let directory = PathBuf::from(&self.directory);
                self.pending.write(&self.storage, move |storage| storage.state.lift_quarantine(&directory));
            }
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

    /// Why nothing can be done: the file system that the directory was on is not mounted yet. Whatever is written there
    /// before that is hidden after it.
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
                // Without it the next start of the node waits for no disk.
                let _ = self.storage.state.put_fact(&key, &now);
                None
            }
        }
    }

    /// Does nothing that the journal must know before, and reports the reason to the engine.
    fn refuse(&self, effect: InstallEffect, reason: String) {
        let result = Err(StepFailure { reason, cause: FailureCause::Environment });
        match effect {
            InstallEffect::Stage { transaction, .. } => {
                self.respond(InstallResponse::Staged { transaction, result: result.map(|()| None) });
            }
            InstallEffect::Switch { transaction, .. } => {
                self.respond(InstallResponse::Switched { transaction, result })
            }
            InstallEffect::Activate { transaction, .. } => {
                self.respond(InstallResponse::Activated { transaction, result, output: String::new() });
            }
            // What is damaged could not be repaired now, and may only be out of sight.
            InstallEffect::Inspect { release_dir } => {
                self.respond(InstallResponse::Inspected { release_dir, found: TreeInspection::default() });
            }
            // Asking does no harm, and the answer is not what the journal was about.
            InstallEffect::RunHook { .. } | InstallEffect::Check { .. } | InstallEffect::Discard { .. } => {
                self.apply(effect);
            }
            InstallEffect::Remove { .. } => {
                let result = result.map(|()| Vec::new()).map_err(|failure| failure.reason);
                self.respond(InstallResponse::Removed { result });
            }
            // What is left behind may be needed by what the journal still says.
            InstallEffect::Collect { .. } => {}
        }
    }

    fn apply(&self, effect: InstallEffect) {
        match effect {
            InstallEffect::Stage { transaction, release, patch, release_dir, allow_setuid } => {
                let dir = self.install_dir.clone().with_setuid(allow_setuid);
                let result = match patch {
                    Some(step) => self.stage_patched(&dir, &transaction, &step, &release_dir),
                    None => self.stage(&dir, &transaction, &release, &release_dir),
                };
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
                self.activate(transaction, activation, subject, is_first);
            }
            InstallEffect::Check { transaction, number, check, timeout_ms, context: subject, is_first } => {
                self.check(transaction, number, check, timeout_ms, subject, is_first);
            }
            InstallEffect::Inspect { release_dir } => {
                let found = self.install_dir.inspect(&release_dir, false);
                self.respond(InstallResponse::Inspected { release_dir, found });
            }
            InstallEffect::Discard { transaction } => self.discard(&transaction),
            InstallEffect::Remove { activation } => {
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

    fn discard(&self, transaction: &str) {
        if let Err(error) = self.install_dir.discard(transaction) {
            tracing::warn!(%error, "a staging directory could not be removed");
        }
    }

    /// Starts a release; this thread does not wait for it.
    fn activate(&self, transaction: String, activation: Activation, subject: HookContext, is_first: bool) {
        if activation.starter == StartMethod::Node {
            self.replaced.cancel();
        }
        let (storage, dir, root) = (self.storage.clone(), self.install_dir.clone(), PathBuf::from(&self.directory));
        self.spawn(async move {
            let (result, output) = installer::activate(&root, &activation, &subject).await;
            if is_first && result.is_ok() {
                accept_changes(dir).await;
            }
            if let (Ok(()), StartMethod::Command(command)) = (&result, activation.starter) {
                blocking(move || programs::remember(&storage, &root, &command)).await;
            }
            InstallResponse::Activated { transaction, result, output }
        });
    }

    /// Asks for a release's health; this thread does not wait for the answer.
    fn check(
        &self,
        transaction: String,
        number: u32,
        check: HealthProbe,
        timeout_ms: u64,
        subject: HookContext,
        is_first: bool,
    ) {
        let (dir, root) = (self.install_dir.clone(), PathBuf::from(&self.directory));
        self.spawn(async move {
            let CommandOutcome { result, output, .. } =
                installer::check_health(&root, &check, timeout_ms, &subject).await;
            if is_first && result.is_ok() {
                accept_changes(dir).await;
            }
            InstallResponse::Checked { transaction, number, result, output }
        });
    }

    /// Runs a command of the operator and hands its answer over. A node that stops does not wait for it: the
    /// journal knows that it was begun.
    fn spawn(&self, command: impl Future<Output = InstallResponse> + Send + 'static) {
        let (done, stop, directory) = (self.done.clone(), self.stop.clone(), self.directory.clone());
        spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                // The channel is closed only while the node stops.
                response = command => drop(done.send(Input::Install { directory, response }).await),
            }
        });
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
        // A file that cannot be read is as bad as one that reads wrong.
        let is_unreadable =
            matches!(&error, InstallError::Archive(ArchiveError::Io { path, .. }) if path == artifact.path());
        let failure = error.into_failure();
        let is_doubtful = failure.cause == FailureCause::Release || is_unreadable;
        Err(if is_doubtful { self.diagnose_damage(&artifact, written, failure) } else { failure })
    }

    /// Whatever goes wrong here, the release is installed from its artifact instead. That does not help a full disk.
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
        let patch = self.storage.store.get(&step.patch.sha256);
        let patch = patch.ok_or_else(|| failure("the patch is not in the store any more".to_owned()))?;
        let _unpacking = self.unpack_permit(&is_cancelled).ok_or_else(|| failure("it was given up".to_owned()))?;
        let staged = dir.stage_patched(transaction, step, patch.path(), release_dir, &mut || !is_cancelled());
        staged.map_err(|error| {
            self.report_no_space(&error);
            if error.missing_bytes().is_some() { error.into_failure() } else { failure(error.to_string()) }
        })
    }

    /// Has copies removed that only other nodes need, if that makes room where an install lacks it.
    fn report_no_space(&self, error: &InstallError) {
        if let Some(bytes) = error.missing_bytes()
            && mounts::share_disk(&self.storage.store.artifacts_path(), Path::new(&self.directory))
        {
            self.send(Input::NoSpace { bytes });
        }
    }

    /// Waits until no other directory unpacks: two at once take twice the memory, and no less time. None once
    /// nobody wants it any more.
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
        self.send(Input::ArtifactChecked {
            artifact: *artifact.manifest().artifact(),
            lost: artifact.have().iter_missing().collect(),
        });
    }

    /// Whether it is the artifact that is bad, or the disk: its pieces are hashed again. `written`: when its file had
    /// last been written to as it was read.
    fn diagnose_damage(
        &self,
        artifact: &ArtifactHandle,
        written: Option<SystemTime>,
        failure: StepFailure,
    ) -> StepFailure {
        let corrupt = match artifact.verify() {
            Ok(corrupt) if !corrupt.is_empty() => corrupt,
            // Somebody else looked first, and what was damaged is on its way again.
            Ok(_) if !artifact.is_complete() || artifact.modified().ok() != written => {
                self.report_pieces(artifact);
                return StepFailure { cause: FailureCause::Environment, ..failure };
            }
            Ok(_) => return failure,
            Err(error) => {
                // It may have withdrawn what it had claimed before it failed.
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

/// What a starter, or a program on probation, changes in its new release is no damage. This is noted before anybody hears
/// that the release is installed: what is changed after that is somebody's, also if the release is started again.
async fn accept_changes(dir: InstallDir) {
    blocking(move || dir.accept_changes()).await;
}

mod removal;
#[cfg(test)]
mod tests;
