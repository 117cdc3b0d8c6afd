//! Failover between seeds that share a bucket. The engine's [`failover`](updraft_engine::failover) decides, and this
//! module makes its requests.
//!
//! The bucket holds the repository, in the layout of a web seed, and an encrypted backup of the leader. A backup
//! contains the metadata set that is about to be published. If the leader dies before publishing it, the next leader
//! publishes the same bytes.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use updraft_api::messages::{ErrorBody, ProgressPhase, RequestProgress};
use updraft_api::reply::ReplySender;
use updraft_config::bucket::BucketAddress;
use updraft_engine::failover::{BackupStamp, BucketLease, HeartbeatMonitor, LeaseError, LeaseStep, StoredBackup};
use updraft_engine::io::{Input, LeaseStatus, Now};
use updraft_platform::lock::lock;
use updraft_platform::tasks::blocking;
use updraft_publisher::mirror::bucket::{Bucket, BucketError};
use updraft_publisher::mirror::{self, MirrorFilter, MirrorTarget as _};
use updraft_store::SignedSet;

pub(crate) use self::backup::has_key;
pub use self::backup::is_saved_key;
pub(super) use self::backup::remove_key;
use self::backup::{BackupArchive, BackupKey, LeaderInfo, SeedBackup, versions};
pub(super) use self::election::open;
use self::election::{POSITION_KEY, signed_set};
pub use self::election::{import_key, stand_by, take_over};
pub use self::error::FailoverError;
pub(crate) use self::error::OtherLeader;
use self::publication::BucketUpload;
pub use self::standby::serve_standby;
use super::api::calls::{CallHandler, failure};
use super::event_loop::EventLoop;
use super::publishing::signing::SignError;
use super::startup::open::{NodeStorage, wall_clock};

mod backup;
mod election;
mod error;
mod publication;
mod refill;
mod standby;
#[cfg(test)]
mod tests;

/// Path of the backup in the bucket.
const BACKUP_PATH: &str = "seed/backup";
/// The bucket directory for backup archives (snapshots of the database rows). It holds the current archive and the
/// previous one, which another seed may be about to read.
const ARCHIVES_DIR: &str = "seed/archives";
const MAX_BACKUP_BYTES: u64 = 1024 * 1024 * 1024;
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Interval between two attempts to bring the bucket up to date.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for the last backup of a stopping node.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between progress reports of an upload.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Builds this seed's backups.
#[derive(Debug, Clone)]
struct BackupWriter {
    storage: NodeStorage,
    key: BackupKey,
    data_dir: PathBuf,
    name: String,
    /// The most recent database snapshot, which backups build on; `None` until one is written.
    archive: Arc<std::sync::Mutex<Option<Arc<BackupArchive>>>>,
}

impl BackupWriter {
    /// Builds an encrypted backup of the current state.
    async fn backup(&self, stamp: BackupStamp, signed: &Arc<SignedSet>) -> Result<Bytes, FailoverError> {
        let writer = self.clone();
        let signed = Arc::clone(signed);
        let making = blocking(move || {
            let Self { storage, key, data_dir, name, archive } = &writer;
            let archive = lock(archive).clone();
            key.encrypt(&SeedBackup::of(storage, data_dir, name, stamp, &signed, archive.as_deref())?).map(Bytes::from)
        });
        making.await
    }
}

/// The clock of an election and its lease, which begin before the runtime.
#[derive(Debug, Clone, Copy)]
struct LeaseClock(Instant);

impl LeaseClock {
    fn start() -> Self {
        Self(Instant::now())
    }

    fn now(self) -> Now {
        Now { wall: wall_clock(), mono_ms: u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX) }
    }

    fn until(self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms).saturating_sub(self.0.elapsed())
    }
}

type LeaseWaiter = oneshot::Sender<Result<(), LeaseError>>;
type LeaseState = BucketLease<Arc<SignedSet>, LeaseWaiter>;

/// The leader's lease on its bucket.
#[derive(Debug)]
pub(super) struct LeaderLease {
    state: std::sync::Mutex<LeaseState>,
    /// Notified after a change of `state` that may make a request due.
    changed: Notify,
    status: watch::Sender<LeaseStatus>,
    clock: LeaseClock,
    writer: BackupWriter,
    address: BucketAddress,
    bucket: Arc<Bucket>,
    /// Held while the repository is copied to the bucket.
    sync_lock: Mutex<()>,
    /// Whether the bucket serves the most recently signed metadata set.
    is_synced: AtomicBool,
    /// The previous leader, if the failover has not been reported yet.
    predecessor: Option<LeaderInfo>,
    /// The other seed whose backup was read last.
    last_writer: std::sync::Mutex<Option<LeaderInfo>>,
    standbys: std::sync::Mutex<HeartbeatMonitor>,
    lost: CancellationToken,
    stop: CancellationToken,
    /// Cancelled after the final backup of a stopping node.
    closed: CancellationToken,
}

impl LeaderLease {
    fn new(
        state: LeaseState,
        clock: LeaseClock,
        writer: BackupWriter,
        address: BucketAddress,
        bucket: Arc<Bucket>,
        predecessor: Option<LeaderInfo>,
        stop: CancellationToken,
    ) -> Self {
        let (changed, sync_lock, is_synced, last_writer, standbys, lost, closed) = Default::default();
        let status = watch::Sender::new(state.status());
        let state = state.into();
        Self {
            state,
            changed,
            status,
            clock,
            writer,
            address,
            bucket,
            sync_lock,
            is_synced,
            predecessor,
            last_writer,
            standbys,
            lost,
            stop,
            closed,
        }
    }

    pub(super) fn status(&self) -> LeaseStatus {
        self.status.borrow().clone()
    }

    /// Returns a token that is cancelled when this seed loses the lease to another seed.
    pub(super) fn lost(&self) -> CancellationToken {
        self.lost.clone()
    }

    /// Returns a failover notice for the operator; `None` unless this seed has started after a failover.
    pub(super) fn failover_notice(&self) -> Option<String> {
        let LeaderInfo { name, at, .. } = self.predecessor.as_ref()?;
        Some(format!("this seed has taken over from {name}, which wrote its last backup at {at}"))
    }

    /// The error of the last request to the bucket, if it failed.
    pub(super) fn last_error(&self) -> Option<String> {
        self.bucket.last_error().borrow().clone()
    }

    /// Renews the lease by writing a backup. After `Ok`, any later leader starts with all of this seed's current state.
    pub(super) async fn renew(&self) -> Result<(), FailoverError> {
        self.wait_for(LeaseState::renew).await
    }

    /// Writes a backup that contains `signed`, the metadata set about to be published.
    async fn commit(&self, signed: &Arc<SignedSet>) -> Result<(), FailoverError> {
        self.wait_for(|state, waiter| state.commit(versions(signed), Arc::clone(signed), waiter)).await
    }

    async fn wait_for(&self, request: impl FnOnce(&mut LeaseState, LeaseWaiter)) -> Result<(), FailoverError> {
        let (waiter, result) = oneshot::channel();
        self.update(|state| request(state, waiter));
        let result = self.closed.run_until_cancelled(result).await.and_then(Result::ok);
        match (result, lock(&self.last_writer).clone()) {
            (Some(Ok(())), _) => Ok(()),
            (Some(Err(LeaseError::Lost)), Some(leader)) => {
                let address = self.address.clone();
                let repository = self.writer.storage.repository;
                Err(FailoverError::NotLeader(Box::new(OtherLeader { leader, address, repository })))
            }
            (Some(Err(error)), _) => Err(FailoverError::Failed(error.to_string())),
            (None, _) => Err(FailoverError::Failed("the node is stopping".to_owned())),
        }
    }

    /// Changes the state of the lease, and wakes all that wait for the change.
    fn update(&self, change: impl FnOnce(&mut LeaseState)) {
        let mut state = lock(&self.state);
        change(&mut state);
        for (waiter, result) in state.take_results() {
            // The caller may have given up.
            let _ = waiter.send(result);
        }
        self.status.send_if_modified(|status| std::mem::replace(status, state.status()) != *status);
        self.changed.notify_one();
    }

    /// Records that the metadata set on disk is the newest one. Blocks on the disk.
    pub(super) fn confirm(&self) {
        match signed_set(&self.writer.storage) {
            Ok(signed) => self.update(|state| state.confirm(versions(&signed), Arc::new(signed), self.clock.now())),
            Err(error) => tracing::error!(%error, "the confirmed metadata cannot be read; restart the seed"),
        }
    }

    /// Makes the requests of the lease, and reports its status to the engine, until the node has stopped or another
    /// seed has taken over.
    pub(super) async fn keep(self: Arc<Self>, event_loop: EventLoop) {
        let mut status = self.status.subscribe();
        status.mark_changed();
        let reporting = async {
            while status.changed().await.is_ok() {
                let status = status.borrow_and_update().clone();
                // A stopping node signs nothing more.
                let _ = event_loop.input(Input::Lease(status)).await;
            }
        };
        let requesting = async {
            while !self.lost.is_cancelled() {
                self.step().await;
            }
        };
        self.closed.run_until_cancelled(async { tokio::join!(reporting, requesting) }).await;
    }

    async fn step(&self) {
        let (step, before) = {
            let mut state = lock(&self.state);
            (state.poll(self.clock.now()), state.position())
        };
        match step {
            LeaseStep::Write { stamp, set, expected, is_repair } => {
                if is_repair {
                    tracing::warn!(
                        "the backup in the bucket was deleted or replaced by an older one; writing it again"
                    );
                    *lock(&self.writer.archive) = None;
                    self.is_synced.store(false, Ordering::Relaxed);
                }
                let response = match self.writer.backup(stamp, &set).await {
                    Ok(bytes) => self.bucket.replace_once(BACKUP_PATH, &bytes, expected.as_deref()).await,
                    Err(error) => Err(BucketError::Refused(error.to_string())),
                };
                if let Err(error) = &response {
                    tracing::warn!(%error, "the backup in the bucket is not up to date");
                }
                self.update(|state| state.on_written(response.map_err(Into::into), self.clock.now()));
            }
            LeaseStep::Read => {
                let response = self.read_backup().await.map_err(Into::into);
                self.update(|state| state.on_read(response, self.clock.now()));
            }
            LeaseStep::WaitUntil(at_ms) => drop(timeout(self.clock.until(at_ms), self.changed.notified()).await),
            LeaseStep::StepDown => self.lost.cancel(),
        }
        if lock(&self.state).position() != before {
            self.save_position().await;
        }
    }

    async fn read_backup(&self) -> Result<Option<StoredBackup<()>>, BucketError> {
        let Some(found) = self.bucket.read(BACKUP_PATH, MAX_BACKUP_BYTES).await? else { return Ok(None) };
        let key = self.writer.key.clone();
        let backup = blocking(move || key.decrypt::<SeedBackup>(&found.bytes)).await;
        let backup = backup.map_err(|error| BucketError::Refused(error.to_string()))?;
        if !lock(&self.state).is_writer_of(&backup.stamp()) {
            *lock(&self.last_writer) = Some(backup.holder.clone());
        }
        Ok(Some(StoredBackup { etag: found.etag, stamp: backup.stamp(), contents: () }))
    }

    /// Saves the position of the last backup, so that a later run recognises older backups.
    async fn save_position(&self) {
        let state = self.writer.storage.state.clone();
        let fact = (self.address.clone(), lock(&self.state).position());
        if let Err(error) = blocking(move || state.put_fact(POSITION_KEY, &fact)).await {
            tracing::warn!(%error, "the position of the last backup could not be saved");
        }
    }

    /// Publishes a metadata set to the bucket. After `Ok` the set is committed: any later leader continues from it. If
    /// the upload is incomplete, a background task finishes it.
    pub(super) async fn publish(&self, signed: &Arc<SignedSet>, client: Option<&ReplySender>) -> Result<(), SignError> {
        let publication = BucketUpload::new(self, signed, false);
        let progress = Arc::default();
        let publishing = self.stop.run_until_cancelled(self.copy(&publication, &progress));
        let end = self.report_progress(client, &progress, publishing).await;
        let end = end.unwrap_or_else(|| Err(io::Error::other("the node is stopping")));
        let Err(error) = end else { return Ok(()) };
        if publication.is_committed() {
            tracing::warn!(%error, "what was published is not in the bucket yet");
            self.is_synced.store(false, Ordering::Relaxed);
            return Ok(());
        }
        let error = error.downcast::<FailoverError>().unwrap_or_else(|error| FailoverError::Failed(error.to_string()));
        Err(error.into())
    }

    async fn copy(&self, publication: &BucketUpload<'_>, progress: &Arc<mirror::MirrorProgress>) -> io::Result<()> {
        let _guard = self.sync_lock.lock().await;
        Box::pin(mirror::copy(publication, publication, &MirrorFilter::default(), progress)).await?;
        publication.prune().await
    }

    /// Awaits `work` and reports its progress to a client.
    async fn report_progress<T>(
        &self,
        client: Option<&ReplySender>,
        progress: &mirror::MirrorProgress,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        let mut interval = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                end = &mut work => return end,
                _ = interval.tick() => {
                    let [done, total] = [&progress.done, &progress.total].map(|count| count.load(Ordering::Relaxed));
                    let step = RequestProgress::local(ProgressPhase::Uploading, done, (total > 0).then_some(total));
                    if let Some(client) = client {
                        client.progress(RequestProgress { text: self.last_error(), ..step });
                    }
                }
            }
        }
    }

    /// Keeps the archives and the repository in the bucket up to date, and watches the standbys, until the node stops
    /// or another seed has taken over.
    pub(super) async fn run(self: Arc<Self>, event_loop: EventLoop) {
        let watching = self.watch_standbys(&event_loop);
        let work = async { tokio::join!(self.archive_loop(), self.sync_loop(), self.refill(&event_loop), watching) };
        tokio::select! {
            _ = work => {}
            () = self.stop.cancelled() => {}
            () = self.lost.cancelled() => {}
        }
    }

    /// Requests an early backup after a machine has joined, so that any later leader knows the machine.
    pub(super) fn on_machine_joined(&self) {
        self.update(LeaseState::back_up_soon);
    }

    async fn archive_loop(&self) {
        while !self.lost.is_cancelled() {
            sleep(ARCHIVE_INTERVAL).await;
            if let Err(error) = self.write_archive().await {
                tracing::warn!(%error, "the bucket has no new archive, so that backups become larger");
            }
        }
    }

    /// Uploads a snapshot (archive) of the database rows that grow with the fleet, so that later backups hold only the
    /// changes since that snapshot.
    async fn write_archive(&self) -> io::Result<()> {
        let before = self.bucket.list(ARCHIVES_DIR).await?;
        let writer = self.writer.clone();
        let reading = blocking(move || BackupArchive::of(&writer.storage, &writer.key));
        let (archive, bytes) = reading.await.map_err(io::Error::other)?;
        let path = archive.path.clone();
        let length = bytes.len() as u64;
        self.bucket.put(&path, length, stream::iter([Ok(Bytes::from(bytes))]).boxed()).await?;
        let last = lock(&self.writer.archive).replace(Arc::new(archive));
        // Fencing: if the renewal succeeds, this seed is still the leader, so no other seed wrote the archives listed
        // above.
        self.renew().await.map_err(io::Error::other)?;
        for (path, _) in before.iter().filter(|(path, _)| last.as_ref().is_none_or(|last| last.path != *path)) {
            self.bucket.remove(path).await?;
        }
        Ok(())
    }

    /// Keeps uploading the files of the latest metadata set that the bucket lacks, and retries after failures.
    async fn sync_loop(&self) {
        while !self.lost.is_cancelled() {
            // An unconfirmed set may be older than the one that the bucket serves.
            if self.status() != LeaseStatus::Unconfirmed && !self.is_synced.swap(true, Ordering::Relaxed) {
                let signed = Arc::clone(lock(&self.state).committed());
                let synced = self.copy(&BucketUpload::new(self, &signed, true), &Arc::default()).await;
                if let Err(error) = synced {
                    tracing::warn!(%error, "the bucket does not have the whole repository yet");
                    self.is_synced.store(false, Ordering::Relaxed);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Writes a backup, and then sends `input` to the event loop. `input` confirms a change of state, so that change
    /// must first be safe against a failover.
    pub(super) async fn send_after_backup(self: Arc<Self>, input: Input, to: mpsc::Sender<Input>) {
        while self.renew().await.is_err() {
            if self.lost.is_cancelled() || self.stop.is_cancelled() {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
        // The channel is closed only while the node stops.
        let _ = to.send(input).await;
    }

    /// Whether an apparent second seed has a harmless explanation, so that no alarm is needed. True if another seed has
    /// taken over as leader, or if `head`, the observed head version, is no newer than the one in this seed's last
    /// backup.
    pub(super) async fn explains_second_seed(&self, head: Option<u64>) -> bool {
        match self.renew().await {
            Ok(()) => {
                let newest = versions(lock(&self.state).committed()).1;
                head.is_some_and(|head| head <= newest)
            }
            // This node steps down for the new leader.
            Err(FailoverError::NotLeader(_)) => true,
            Err(_) => false,
        }
    }

    /// Writes a final backup while the node shuts down.
    pub(super) async fn shut_down(&self) {
        if !self.lost.is_cancelled() && !matches!(timeout(SHUTDOWN_TIMEOUT, self.renew()).await, Ok(Ok(()))) {
            tracing::warn!("the last backup could not be written to the bucket; it follows when this seed runs again");
        }
        self.closed.cancel();
    }
}

impl CallHandler {
    /// Waits until all changes are on disk, and in the backup if the seed shares a bucket.
    pub(super) async fn wait_until_durable(&self) -> Result<(), ErrorBody> {
        let Ok(on_disk) = self.event_loop.run(|runtime| Box::pin(runtime.barrier())).await else { return Ok(()) };
        // If no result arrives, the node is stopping and writes a last backup.
        if let Ok(Err(reason)) = on_disk.await {
            let body = failure(format!("it is in effect and not saved yet: {reason}"));
            return Err(body.with_hint("if the node stops before that, it may be lost: repeat the command"));
        }
        let Some(lease) = &self.event_loop.lease else { return Ok(()) };
        let progress = mirror::MirrorProgress::default();
        let renewing = lease.report_progress(Some(&self.reply), &progress, lease.renew());
        renewing.await.map_err(|error| {
            failure(format!("it is in effect here, and the bucket does not have it: {error}"))
                .with_hint("if another seed takes over before the bucket has it, repeat the command there")
        })
    }
}
