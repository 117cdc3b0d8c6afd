//! Leader election and failover between seeds that share a bucket.
//!
//! The bucket holds the repository, in the layout of a web seed, and an encrypted backup of the leader. The backup is
//! the lease: the seed that replaced it last is the leader, and a conditional write lets a seed replace it only if no
//! other seed has done so since. A seed renews the lease before it publishes anything (fencing). So a deposed leader
//! finds out before anybody sees what it signed, and two seeds never publish conflicting metadata.
//!
//! A backup contains the metadata set that is about to be published. If the leader dies before publishing it, the next
//! leader publishes the same bytes.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub(super) use self::backup::has_key;
use self::backup::{BackupArchive, BackupKey, LeaderInfo, SeedBackup};
pub(super) use self::election::open;
use self::election::versions;
pub(crate) use self::election::{import_key, stand_by, take_over};
use self::publication::BucketUpload;
use super::api::calls::{CallHandler, failure};
use super::event_loop::EventLoop;
use super::publishing::signing::SignError;
use super::startup::open::{NodeStorage, OpenError, wall_clock};
use crate::common::lock::lock;
use crate::common::tasks::blocking;
use crate::config::bucket::BucketAddress;
use crate::control::messages::{ErrorBody, ProgressPhase, RequestProgress};
use crate::control::reply::ReplySender;
use crate::engine::io::Input;
use crate::mirror::bucket::{Bucket, BucketError};
use crate::mirror::{self, MirrorFilter, MirrorTarget as _};
use crate::store::SignedSet;

mod backup;
mod election;
mod publication;
mod refill;
#[cfg(test)]
mod tests;

/// Path of the backup in the bucket.
const BACKUP_PATH: &str = "seed/backup";
/// The bucket directory for backup archives (snapshots of the database rows). It holds the current archive and the
/// previous one, which another seed may be about to read.
const ARCHIVES_DIR: &str = "seed/archives";
const MAX_BACKUP_BYTES: u64 = 1024 * 1024 * 1024;
/// Interval between two backups, which show a standby that the leader is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Interval between two attempts to bring the bucket up to date.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for the last backup of a stopping node.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between progress reports of an upload.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why a seed that shares a bucket cannot proceed.
#[derive(Debug, thiserror::Error)]
pub enum FailoverError {
    /// A permanent failure: a retry would end in the same way.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    NotLeader(Box<OtherLeader>),
}

impl FailoverError {
    /// Whether the error is caused by the configuration, so that another start would fail in the same way.
    pub(super) fn is_configuration(&self) -> bool {
        match self {
            Self::Refused(_) | Self::NotLeader(_) => true,
            Self::Failed(_) => false,
            Self::Open(error) => error.is_configuration(),
        }
    }
}

impl From<BucketError> for FailoverError {
    fn from(error: BucketError) -> Self {
        // Even permissions and clocks can be corrected while a supervisor keeps retrying.
        Self::Failed(error.to_string())
    }
}

/// Another seed that holds the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherLeader {
    pub leader: LeaderInfo,
    pub address: BucketAddress,
    /// The `ETag` of the leader's last backup.
    etag: String,
}

impl fmt::Display for OtherLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeaderInfo { name, at, .. } = &self.leader;
        write!(f, "the seed {name} is the leader: it wrote to {} at {at}", self.address)
    }
}

/// Builds this seed's backups.
#[derive(Debug, Clone)]
struct BackupWriter {
    storage: NodeStorage,
    key: BackupKey,
    data_dir: PathBuf,
    id: u64,
    name: String,
    /// The most recent database snapshot, which backups build on; `None` until one is written.
    archive: Arc<std::sync::Mutex<Option<Arc<BackupArchive>>>>,
}

impl BackupWriter {
    /// Builds an encrypted backup of the current state.
    async fn backup(&self, signed: &Arc<SignedSet>) -> Result<Bytes, FailoverError> {
        let (writer, signed) = (self.clone(), Arc::clone(signed));
        let making = blocking(move || {
            let leader = LeaderInfo { id: writer.id, name: writer.name.clone(), at: wall_clock() };
            let archive = lock(&writer.archive).clone();
            let backup = SeedBackup::of(&writer.storage, &writer.data_dir, leader, &signed, archive.as_deref())?;
            writer.key.encrypt(&backup).map(Bytes::from)
        });
        making.await
    }
}

/// The last backup that this seed wrote.
#[derive(Debug)]
struct LastBackup {
    /// The backup's `ETag`; `None` if it was deleted from the bucket.
    etag: Option<String>,
    signed: Arc<SignedSet>,
}

/// The leader's lease on its bucket.
#[derive(Debug)]
pub(super) struct LeaderLease {
    writer: BackupWriter,
    address: BucketAddress,
    bucket: Arc<Bucket>,
    heartbeat: Duration,
    last_backup: Mutex<LastBackup>,
    /// Held while the repository is copied to the bucket.
    sync_lock: Mutex<()>,
    /// Whether the bucket serves the most recently signed metadata set.
    is_synced: AtomicBool,
    /// The previous leader, if the failover has not been reported yet.
    predecessor: Option<LeaderInfo>,
    /// Notified to make the leader write its next backup before the heartbeat is due.
    backup_due: Notify,
    lost: CancellationToken,
    stop: CancellationToken,
}

impl LeaderLease {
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
        self.write_backup(None).await
    }

    /// Writes a backup that contains `signed`, the metadata set about to be published. With `None`, the backup contains
    /// the same metadata set as the previous backup.
    async fn write_backup(&self, signed: Option<&Arc<SignedSet>>) -> Result<(), FailoverError> {
        let mut last = self.last_backup.lock().await;
        let mut signed = Arc::clone(signed.unwrap_or(&last.signed));
        loop {
            let bytes = self.writer.backup(&signed).await?;
            if let Some(etag) = self.bucket.replace(BACKUP_PATH, &bytes, last.etag.as_deref()).await? {
                *last = LastBackup { etag: Some(etag), signed };
                return Ok(());
            }
            let Some(found) = self.bucket.read(BACKUP_PATH, MAX_BACKUP_BYTES).await? else {
                last.etag = None;
                continue;
            };
            let (key, etag) = (self.writer.key.clone(), found.etag);
            let backup: SeedBackup = blocking(move || key.decrypt(&found.bytes)).await?;
            if backup.holder.id != self.writer.id {
                self.lost.cancel();
                let (leader, address) = (backup.holder.clone(), self.address.clone());
                return Err(FailoverError::NotLeader(Box::new(OtherLeader { leader, address, etag })));
            }
            // An earlier request of this seed arrived late. Others may have seen the set in it by now.
            if versions(&backup.signed) > versions(&signed) {
                signed = Arc::new(backup.signed.clone());
            }
            last.etag = Some(etag);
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

    /// Keeps the bucket up to date, until the node stops or another seed has taken over.
    pub(super) async fn run(self: Arc<Self>, event_loop: EventLoop) {
        let work = async {
            tokio::join!(self.heartbeat_loop(), self.archive_loop(), self.sync_loop(), self.refill(&event_loop))
        };
        tokio::select! {
            _ = work => {}
            () = self.stop.cancelled() => {}
            () = self.lost.cancelled() => {}
        }
    }

    async fn heartbeat_loop(&self) {
        while !self.lost.is_cancelled() {
            if let Err(error) = self.renew().await {
                tracing::warn!(%error, "the backup in the bucket is not up to date");
            }
            // Limits the rate of backups when many machines join in a row.
            let min_delay = self.heartbeat / 5;
            sleep(min_delay).await;
            let _ = timeout(self.heartbeat.saturating_sub(min_delay), self.backup_due.notified()).await;
        }
    }

    /// Requests an early backup after a machine has joined, so that any later leader knows the machine.
    pub(super) fn on_machine_joined(&self) {
        self.backup_due.notify_one();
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
        let (path, length) = (archive.path.clone(), bytes.len() as u64);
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
            if !self.is_synced.swap(true, Ordering::Relaxed) {
                let signed = Arc::clone(&self.last_backup.lock().await.signed);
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
                let newest = versions(&self.last_backup.lock().await.signed).1;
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
