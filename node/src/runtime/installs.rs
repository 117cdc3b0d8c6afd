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

use super::gc::{self, TreeJob};
use super::journal::{self, Written};
use super::open::{Opened, wall_clock};
use super::pending_writes::{PendingWrites, WriteError};
use super::programs;
use crate::archive::ArchiveError;
use crate::config::Subscription;
use crate::engine::install::Shared;
use crate::engine::io::{
    Activation, Check, Fault, Hold, Input, Inspection, InstallAnswer, InstallEffect, JournalEntry, PatchStep, Starter,
    StepFailure, Subject,
};
use crate::installer::{self, InstallDir, InstallError};
use crate::lock::lock;
use crate::platform::command::Ended;
use crate::platform::mounts;
use crate::store::Artifact;
use crate::tasks::{blocking, spawn, spawn_blocking};

mod consent;

/// Steps of one directory that may wait. When the queue is full, the sender waits.
const QUEUE: usize = 256;
/// Directories that are unpacked into at once.
const UNPACKING: usize = 1;
/// Begins the keys under which it is remembered where the file systems of install directories are mounted.
const MOUNTED: &str = "mounted:";
/// A directory that waits to unpack checks this often whether the release is still wanted.
const LOOK: Duration = Duration::from_millis(50);

/// Something to do for one directory.
#[derive(Debug)]
pub(super) enum Step {
    /// A line of its journal.
    Journal(Box<JournalEntry>),
    /// What the engine wants done.
    Install(InstallEffect),
    /// A hold is being written elsewhere: nothing after this is begun before it is on disk. A node that goes
    /// back and is killed must not come forth again.
    Held(Hold, oneshot::Receiver<Written>),
    /// An operator wants what failed here tried again.
    LiftQuarantine,
    /// What is there, and what may go.
    Collect(TreeJob),
    /// An operator wants every file of the tree of this name read.
    Verify(String, oneshot::Sender<Inspection>),
}

/// The threads, one for each directory that had something to do.
#[derive(Debug)]
pub(super) struct Installs {
    opened: Opened,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    /// What the releases of each directory share.
    shared: BTreeMap<PathBuf, Shared>,
    stop: CancellationToken,
    /// Cancelled when the node is to make way for another version of itself.
    replaced: CancellationToken,
    unpacking: Arc<Semaphore>,
    places: BTreeMap<String, Place>,
}

#[derive(Debug)]
struct Place {
    steps: mpsc::Sender<Step>,
    /// Why lines wait to be written.
    write_error: WriteError,
    /// The transaction that was given up last.
    abandoned: Arc<Mutex<Option<String>>>,
    /// Why something that nothing needs is still there.
    left: Arc<Mutex<Option<String>>>,
}

impl Installs {
    /// None yet. What the threads find out arrives at `done`.
    pub(super) fn new(
        opened: &Opened,
        done: &mpsc::Sender<Input>,
        keep_releases: u32,
        subscriptions: &[Subscription],
        stop: &CancellationToken,
        replaced: &CancellationToken,
    ) -> Self {
        let shared = subscriptions.iter().filter_map(|s| Some((s.directory.clone()?, s.shared.clone())));
        Self {
            opened: opened.clone(),
            done: done.clone(),
            keep_releases,
            shared: shared.collect(),
            stop: stop.clone(),
            replaced: replaced.clone(),
            unpacking: Arc::new(Semaphore::new(UNPACKING)),
            places: BTreeMap::new(),
        }
    }

    /// Where the steps of `directory` go.
    pub(super) fn queue(&mut self, directory: &str) -> mpsc::Sender<Step> {
        if let Some(place) = self.places.get(directory) {
            return place.steps.clone();
        }
        let (steps, queue) = mpsc::channel(QUEUE);
        let (write_error, abandoned) = (WriteError::default(), Arc::<Mutex<Option<String>>>::default());
        let left = Arc::<Mutex<Option<String>>>::default();
        let shared = self.shared.get(Path::new(directory)).cloned().unwrap_or_default();
        let worker = Worker {
            opened: self.opened.clone(),
            directory: directory.to_owned(),
            install_dir: InstallDir::new(Path::new(directory)).sharing(shared),
            pending: PendingWrites::of_steps(write_error.clone()),
            abandoned: abandoned.clone(),
            left: left.clone(),
            done: self.done.clone(),
            keep_releases: self.keep_releases,
            stop: self.stop.clone(),
            replaced: self.replaced.clone(),
            unpacking: self.unpacking.clone(),
            tasks: Handle::current(),
        };
        spawn_blocking(move || worker.run(queue));
        self.places.insert(directory.to_owned(), Place { steps: steps.clone(), write_error, abandoned, left });
        steps
    }

    /// A transaction is given up: what is under way for it ends early.
    pub(super) fn abandon(&self, directory: &str, transaction: &str) {
        if let Some(place) = self.places.get(directory) {
            *lock(&place.abandoned) = Some(transaction.to_owned());
        }
    }

    /// Why lines wait to be written, in a sentence.
    pub(super) fn write_error(&self) -> Option<String> {
        self.places.values().find_map(|place| place.write_error.get())
    }

    /// What nothing needs and could not be removed, in a sentence for each directory.
    pub(super) fn left(&self) -> impl Iterator<Item = String> {
        let left =
            |(directory, place): (&String, &Place)| Some(format!("{directory}: {}", lock(&place.left).as_ref()?));
        self.places.iter().filter_map(left)
    }
}

struct Worker {
    opened: Opened,
    directory: String,
    install_dir: InstallDir,
    /// Lines and holds that are not on disk yet: no step is taken before they are.
    pending: PendingWrites,
    abandoned: Arc<Mutex<Option<String>>>,
    left: Arc<Mutex<Option<String>>>,
    done: mpsc::Sender<Input>,
    keep_releases: u32,
    stop: CancellationToken,
    replaced: CancellationToken,
    unpacking: Arc<Semaphore>,
    /// Where commands of the operator are waited for: they are slow, and this thread has other work.
    tasks: Handle,
}

impl Worker {
    fn run(self, mut queue: mpsc::Receiver<Step>) {
        while let Some(step) = self.pending.next(&self.opened, &self.tasks, &mut queue) {
            self.take(step);
        }
        // The last chance before the node stops; what is told of it was told before.
        self.pending.write_waiting(&self.opened);
    }

    fn take(&self, step: Step) {
        match step {
            Step::Journal(entry) => {
                self.pending.write(&self.opened, move |opened| opened.state.journal(&entry, wall_clock()));
            }
            Step::Held(hold, written) => {
                // One that could not be written is written here, and so is every one that comes after it.
                if !matches!(written.blocking_recv(), Ok(Ok(()))) || !self.pending.is_empty() {
                    self.pending.write(&self.opened, move |opened| journal::write_hold(opened, &hold));
                }
            }
            Step::Install(effect) => self.install(effect),
            Step::LiftQuarantine => {
                let directory = PathBuf::from(&self.directory);
                self.pending.write(&self.opened, move |opened| opened.state.lift_quarantine(&directory));
            }
            Step::Verify(release_dir, answer) => {
                let found = self.install_dir.inspect(&release_dir, true);
                // The client may have disconnected.
                let _ = answer.send(found.clone());
                self.answer(InstallAnswer::Inspected { release_dir, found });
            }
            Step::Collect(job) => gc::work(job, &self.install_dir, self.keep_releases, &self.left),
        }
    }

    fn tell(&self, input: Input) {
        // The channel is closed only while the node stops. The journal knows where to continue.
        let _ = self.done.blocking_send(input);
    }

    fn answer(&self, answer: InstallAnswer) {
        self.tell(Input::Install { directory: self.directory.clone(), answer });
    }

    fn install(&self, effect: InstallEffect) {
        if !self.pending.is_empty() {
            self.pending.write_waiting(&self.opened);
        }
        match self.pending.reason().or_else(|| self.missing_disk()) {
            Some(reason) => self.refuse(effect, reason),
            None => self.carry_out(effect),
        }
    }

    /// Why nothing can be done: the file system that the directory was on is not mounted yet. Whatever is written there
    /// before that is hidden after it.
    fn missing_disk(&self) -> Option<String> {
        let key = format!("{MOUNTED}{}", self.directory);
        let now = mounts::point_of(Path::new(&self.directory)).ok()?.display().to_string();
        let before: Option<String> = self.opened.state.fact(&key).ok()?;
        match before {
            Some(before) if before == now => None,
            Some(before) if !self.install_dir.is_there() && Path::new(&before).starts_with(&now) => Some(format!(
                "nothing is mounted at {before}, where the file system of {0} was: mount it, or create {0}/releases to start anew",
                self.directory
            )),
            None if !self.install_dir.is_there() => None,
            _ => {
                // Without it the next start of the node waits for no disk.
                let _ = self.opened.state.put_fact(&key, &now);
                None
            }
        }
    }

    /// Does nothing that the journal must know before, and reports the reason to the engine.
    fn refuse(&self, effect: InstallEffect, reason: String) {
        let result = Err(StepFailure { reason, fault: Fault::Environment });
        match effect {
            InstallEffect::Stage { transaction, .. } => {
                self.answer(InstallAnswer::Staged { transaction, result: result.map(|()| None) });
            }
            InstallEffect::Switch { transaction, .. } => self.answer(InstallAnswer::Switched { transaction, result }),
            InstallEffect::Activate { transaction, .. } => {
                self.answer(InstallAnswer::Activated { transaction, result, output: String::new() });
            }
            // What is damaged could not be repaired now, and may only be out of sight.
            InstallEffect::Inspect { release_dir } => {
                self.answer(InstallAnswer::Inspected { release_dir, found: Inspection::default() });
            }
            // Asking does no harm, and the answer is not what the journal was about.
            InstallEffect::Ask { .. } | InstallEffect::Check { .. } | InstallEffect::Discard { .. } => {
                self.carry_out(effect);
            }
            InstallEffect::Remove { .. } => {
                let result = result.map(|()| Vec::new()).map_err(|failure| failure.reason);
                self.answer(InstallAnswer::Removed { result });
            }
            // What is left behind may be needed by what the journal still says.
            InstallEffect::Collect { .. } => {}
        }
    }

    fn carry_out(&self, effect: InstallEffect) {
        match effect {
            InstallEffect::Stage { transaction, release, patch, release_dir, allow_setuid } => {
                let place = self.install_dir.clone().allowing_setuid(allow_setuid);
                let result = match patch {
                    Some(step) => self.stage_patched(&place, &transaction, &step, &release_dir),
                    None => self.stage(&place, &transaction, &release, &release_dir),
                };
                self.answer(InstallAnswer::Staged { transaction, result });
            }
            InstallEffect::Ask { transaction, release_dir, ask, subject } => {
                self.ask(transaction, release_dir, ask, subject);
            }
            InstallEffect::Switch { transaction, release_dir, is_new } => {
                let place = &self.install_dir;
                let result = if is_new {
                    place.require_unchanged(&release_dir).and_then(|()| place.switch(&release_dir))
                } else {
                    place.switch_back(&release_dir)
                };
                let result = result.map_err(InstallError::into_failure);
                if is_new && result.is_ok() {
                    self.forget_refusal();
                }
                self.answer(InstallAnswer::Switched { transaction, result });
            }
            InstallEffect::Activate { transaction, activation, subject, is_first } => {
                self.activate(transaction, activation, subject, is_first);
            }
            InstallEffect::Check { transaction, number, check, timeout_ms, subject, is_first } => {
                self.check(transaction, number, check, timeout_ms, subject, is_first);
            }
            InstallEffect::Inspect { release_dir } => {
                let found = self.install_dir.inspect(&release_dir, false);
                self.answer(InstallAnswer::Inspected { release_dir, found });
            }
            InstallEffect::Discard { transaction } => self.discard(&transaction),
            InstallEffect::Remove { activation } => {
                let result = self.remove(activation.as_ref());
                self.answer(InstallAnswer::Removed { result });
            }
            InstallEffect::Collect { keep } => {
                let error = self.install_dir.collect(&keep, self.keep_releases).err().map(|error| error.to_string());
                if let Some(error) = &error {
                    tracing::warn!(error, "not everything could be removed that nothing needs");
                }
                *lock(&self.left) = error;
            }
        }
    }

    fn discard(&self, transaction: &str) {
        if let Err(error) = self.install_dir.discard(transaction) {
            tracing::warn!(%error, "a staging directory could not be removed");
        }
    }

    /// Starts a release; this thread does not wait for it.
    fn activate(&self, transaction: String, activation: Activation, subject: Subject, is_first: bool) {
        if activation.starter == Starter::Node {
            self.replaced.cancel();
        }
        let (opened, place, root) = (self.opened.clone(), self.install_dir.clone(), PathBuf::from(&self.directory));
        self.spawn(async move {
            let (result, output) = installer::activate(&root, &activation, &subject).await;
            if is_first && result.is_ok() {
                accept_changes(place).await;
            }
            if let (Ok(()), Starter::Command(command)) = (&result, activation.starter) {
                blocking(move || programs::remember(&opened, &root, &command)).await;
            }
            InstallAnswer::Activated { transaction, result, output }
        });
    }

    /// Asks for a release's health; this thread does not wait for the answer.
    fn check(&self, transaction: String, number: u32, check: Check, timeout_ms: u64, subject: Subject, is_first: bool) {
        let (place, root) = (self.install_dir.clone(), PathBuf::from(&self.directory));
        self.spawn(async move {
            let Ended { result, output, .. } = installer::check(&root, &check, timeout_ms, &subject).await;
            if is_first && result.is_ok() {
                accept_changes(place).await;
            }
            InstallAnswer::Checked { transaction, number, result, output }
        });
    }

    /// Runs a command of the operator and hands its answer over. A node that stops does not wait for it: the
    /// journal knows that it was begun.
    fn spawn(&self, command: impl Future<Output = InstallAnswer> + Send + 'static) {
        let (done, stop, directory) = (self.done.clone(), self.stop.clone(), self.directory.clone());
        spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                // The channel is closed only while the node stops.
                answer = command => drop(done.send(Input::Install { directory, answer }).await),
            }
        });
    }

    fn stage(
        &self,
        place: &InstallDir,
        transaction: &str,
        release: &Release,
        release_dir: &str,
    ) -> Result<Option<String>, StepFailure> {
        let artifact = self.opened.store.get(&release.artifact).ok_or_else(|| StepFailure {
            reason: "the artifact is not in the store any more".to_owned(),
            fault: Fault::Environment,
        })?;
        let is_over = || self.stop.is_cancelled() || lock(&self.abandoned).as_deref() == Some(transaction);
        let Some(_unpacking) = self.turn_to_unpack(&is_over) else {
            return Err(StepFailure { reason: "it was given up".to_owned(), fault: Fault::Environment });
        };
        let written = artifact.modified().ok();
        let staged = place.stage(transaction, release, artifact.path(), release_dir, &mut || !is_over());
        let error = match staged {
            Ok(note) => return Ok(note),
            Err(error) => error,
        };
        self.tell_of_room(&error);
        // A file that cannot be read is as bad as one that reads wrong.
        let is_unreadable =
            matches!(&error, InstallError::Archive(ArchiveError::Io { path, .. }) if path == artifact.path());
        let failure = error.into_failure();
        let is_doubtful = failure.fault == Fault::Release || is_unreadable;
        Err(if is_doubtful { self.tell_damage(&artifact, written, failure) } else { failure })
    }

    /// Whatever goes wrong here, the release is installed from its artifact instead. That does not help a full disk.
    fn stage_patched(
        &self,
        place: &InstallDir,
        transaction: &str,
        step: &PatchStep,
        release_dir: &str,
    ) -> Result<Option<String>, StepFailure> {
        let failure = |reason: String| {
            tracing::info!(reason, release_dir, "the release is installed from its artifact");
            StepFailure { reason, fault: Fault::Environment }
        };
        let is_over = || self.stop.is_cancelled() || lock(&self.abandoned).as_deref() == Some(transaction);
        let patch = self.opened.store.get(&step.patch.sha256);
        let patch = patch.ok_or_else(|| failure("the patch is not in the store any more".to_owned()))?;
        let _unpacking = self.turn_to_unpack(&is_over).ok_or_else(|| failure("it was given up".to_owned()))?;
        let staged = place.stage_patched(transaction, step, patch.path(), release_dir, &mut || !is_over());
        staged.map_err(|error| {
            self.tell_of_room(&error);
            if error.missing_bytes().is_some() { error.into_failure() } else { failure(error.to_string()) }
        })
    }

    /// Has copies removed that only other nodes need, if that makes room where an install lacks it.
    fn tell_of_room(&self, error: &InstallError) {
        if let Some(bytes) = error.missing_bytes()
            && mounts::share_disk(&self.opened.store.artifacts_path(), Path::new(&self.directory))
        {
            self.tell(Input::NoRoom { bytes });
        }
    }

    /// Waits until no other directory unpacks: two at once take twice the memory, and no less time. None once
    /// nobody wants it any more.
    fn turn_to_unpack(&self, is_over: &impl Fn() -> bool) -> Option<OwnedSemaphorePermit> {
        while !is_over() {
            if let Ok(turn) = self.unpacking.clone().try_acquire_owned() {
                return Some(turn);
            }
            std::thread::sleep(LOOK);
        }
        None
    }

    fn tell_have(&self, artifact: &Artifact) {
        self.tell(Input::ArtifactChecked {
            artifact: *artifact.manifest().artifact(),
            lost: artifact.have().iter_missing().collect(),
        });
    }

    /// Whether it is the artifact that is bad, or the disk: its pieces are hashed again. `written`: when its file had
    /// last been written to as it was read.
    fn tell_damage(&self, artifact: &Artifact, written: Option<SystemTime>, failure: StepFailure) -> StepFailure {
        let rotten = match artifact.verify() {
            Ok(rotten) if !rotten.is_empty() => rotten,
            // Somebody else looked first, and what was damaged is on its way again.
            Ok(_) if !artifact.is_complete() || artifact.modified().ok() != written => {
                self.tell_have(artifact);
                return StepFailure { fault: Fault::Environment, ..failure };
            }
            Ok(_) => return failure,
            Err(error) => {
                // It may have withdrawn what it had claimed before it failed.
                self.tell_have(artifact);
                return StepFailure { reason: error.to_string(), fault: Fault::Environment };
            }
        };
        self.tell_have(artifact);
        let reason = format!(
            "{} pieces of the artifact were damaged on disk and are fetched again: check the disk",
            rotten.len()
        );
        StepFailure { reason, fault: Fault::Environment }
    }
}

/// What a starter, or a program on probation, changes in its new release is no damage. This is noted before anybody hears
/// that the release is installed: what is changed after that is somebody's, also if the release is started again.
async fn accept_changes(place: InstallDir) {
    blocking(move || place.accept_changes()).await;
}

mod removal;
#[cfg(test)]
mod tests;
