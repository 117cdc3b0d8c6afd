//! Which seed is in charge, if several share a bucket.
//!
//! The bucket has the repository, as web seeds have it, and an encrypted backup of the seed in charge. Whoever replaced the
//! backup last is in charge, and the store lets a seed replace it only if nobody else has done so since. A seed does it before
//! it publishes anything. So one that has lost learns that before anybody has seen what it signed, and two never sign against
//! each other.
//!
//! A backup has the set that is about to be published. If the seed dies then, the next one publishes the same bytes.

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
use self::backup::{Archive, Backup, BackupKey, Holder};
pub(super) use self::claim::open;
use self::claim::versions;
pub(crate) use self::claim::{bring_key, stand_by, take_over};
use self::publication::Publication;
use super::calls::{Client, failure};
use super::event_loop::EventLoop;
use super::open::{OpenError, Opened, wall_clock};
use super::signing::SignError;
use crate::config::bucket::BucketAddress;
use crate::control::messages::{ErrorBody, Phase, Progress};
use crate::control::reply::ReplySender;
use crate::engine::io::Input;
use crate::lock::lock;
use crate::mirror::bucket::{Bucket, BucketError};
use crate::mirror::{self, Target as _, Wish};
use crate::store::SignedSet;
use crate::tasks::blocking;

mod backup;
mod claim;
mod publication;
mod refill;
#[cfg(test)]
mod tests;

/// Where the backup is in the bucket.
const BACKUP: &str = "seed/backup";
/// The directory of its archives: this one, and the one before it, which somebody may be about to read.
const ARCHIVES: &str = "seed/archives";
const MAX_BACKUP_BYTES: u64 = 1024 * 1024 * 1024;
/// Between two backups. A standby sees by them that the seed is there.
const BEAT: Duration = Duration::from_secs(15);
/// Between two archives.
const ARCHIVE_AGAIN: Duration = Duration::from_secs(5 * 60);
/// Between two tries to write the rest of the bucket.
const SHOW_AGAIN: Duration = Duration::from_secs(10);
/// How long a node that stops waits for its last backup.
const LAST: Duration = Duration::from_secs(10);
/// Between two looks how far a publication is.
const LOOK: Duration = Duration::from_secs(1);

/// Why a seed that shares a bucket does not go on.
#[derive(Debug, thiserror::Error)]
pub enum ChargeError {
    /// Another try would end in the same way.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    Other(Box<Other>),
}

impl ChargeError {
    /// Whether another start would fail in the same way.
    pub(super) fn is_configuration(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Other(_) => true,
            Self::Failed(_) => false,
            Self::Open(error) => error.is_configuration(),
        }
    }
}

impl From<BucketError> for ChargeError {
    fn from(error: BucketError) -> Self {
        // Also rights and clocks are corrected while a supervisor tries again.
        Self::Failed(error.to_string())
    }
}

/// Another seed is in charge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Other {
    pub holder: Holder,
    pub address: BucketAddress,
    /// That of its last backup.
    tag: String,
}

impl fmt::Display for Other {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Holder { name, at, .. } = &self.holder;
        write!(f, "the seed {name} is in charge: it wrote to {} at {at}", self.address)
    }
}

/// Who writes backups.
#[derive(Debug, Clone)]
struct Author {
    opened: Opened,
    key: BackupKey,
    data_dir: PathBuf,
    id: u64,
    name: String,
    /// The last archive.
    archive: Arc<std::sync::Mutex<Option<Arc<Archive>>>>,
}

impl Author {
    /// A backup as of now, encrypted.
    async fn backup(&self, signed: &Arc<SignedSet>) -> Result<Bytes, ChargeError> {
        let (author, signed) = (self.clone(), Arc::clone(signed));
        let making = blocking(move || {
            let holder = Holder { id: author.id, name: author.name.clone(), at: wall_clock() };
            let archive = lock(&author.archive).clone();
            let backup = Backup::of(&author.opened, &author.data_dir, holder, &signed, archive.as_deref())?;
            author.key.encrypt(&backup).map(Bytes::from)
        });
        making.await
    }
}

/// The last backup.
#[derive(Debug)]
struct Written {
    /// `None`: somebody removed it.
    tag: Option<String>,
    signed: Arc<SignedSet>,
}

/// A seed in charge, and its bucket.
#[derive(Debug)]
pub(super) struct Charge {
    author: Author,
    address: BucketAddress,
    bucket: Arc<Bucket>,
    beat: Duration,
    written: Mutex<Written>,
    /// Held while the rest of the bucket is written.
    showing: Mutex<()>,
    /// The bucket shows the last set that was signed.
    is_shown: AtomicBool,
    /// From whom this seed took over, if it has not said so yet.
    taken_from: Option<Holder>,
    /// Something should be in the backup soon.
    news: Notify,
    lost: CancellationToken,
    stop: CancellationToken,
}

impl Charge {
    /// Ends when another seed has taken over.
    pub(super) fn lost(&self) -> CancellationToken {
        self.lost.clone()
    }

    /// What an operator should know after a start.
    pub(super) fn news(&self) -> Option<String> {
        let Holder { name, at, .. } = self.taken_from.as_ref()?;
        Some(format!("this seed has taken over from {name}, which wrote its last backup at {at}"))
    }

    /// Why the bucket is not up to date.
    pub(super) fn trouble(&self) -> Option<String> {
        self.bucket.trouble().borrow().clone()
    }

    /// Writes a backup. After `Ok`, any seed that takes over knows what this one knows.
    pub(super) async fn keep(&self) -> Result<(), ChargeError> {
        self.write(None).await
    }

    /// The same. `signed` is about to be published, in place of the last set.
    async fn write(&self, signed: Option<&Arc<SignedSet>>) -> Result<(), ChargeError> {
        let mut written = self.written.lock().await;
        let mut signed = Arc::clone(signed.unwrap_or(&written.signed));
        loop {
            let bytes = self.author.backup(&signed).await?;
            if let Some(tag) = self.bucket.replace(BACKUP, &bytes, written.tag.as_deref()).await? {
                *written = Written { tag: Some(tag), signed };
                return Ok(());
            }
            let Some(found) = self.bucket.read(BACKUP, MAX_BACKUP_BYTES).await? else {
                written.tag = None;
                continue;
            };
            let (key, tag) = (self.author.key.clone(), found.tag);
            let backup: Backup = blocking(move || key.decrypt(&found.bytes)).await?;
            if backup.holder.id != self.author.id {
                self.lost.cancel();
                let (holder, address) = (backup.holder.clone(), self.address.clone());
                return Err(ChargeError::Other(Box::new(Other { holder, address, tag })));
            }
            // An earlier request of this seed has arrived after all. What it was about to publish may be known by now.
            if versions(&backup.signed) > versions(&signed) {
                signed = Arc::new(backup.signed.clone());
            }
            written.tag = Some(tag);
        }
    }

    /// Publishes a set. After `Ok` it counts, because whoever is in charge next goes on from it. If the bucket cannot show it
    /// yet, that follows.
    pub(super) async fn publish(&self, signed: &Arc<SignedSet>, client: Option<&ReplySender>) -> Result<(), SignError> {
        let publication = Publication::new(self, signed, false);
        let progress = Arc::default();
        let publishing = self.stop.run_until_cancelled(self.copy(&publication, &progress));
        let end = self.tell_progress(client, &progress, publishing).await;
        let end = end.unwrap_or_else(|| Err(io::Error::other("the node is stopping")));
        let Err(error) = end else { return Ok(()) };
        if publication.is_certain() {
            tracing::warn!(%error, "what was published is not in the bucket yet");
            self.is_shown.store(false, Ordering::Relaxed);
            return Ok(());
        }
        Err(match error.downcast::<ChargeError>() {
            Ok(error) => error.into(),
            Err(error) => ChargeError::Failed(error.to_string()).into(),
        })
    }

    async fn copy(&self, publication: &Publication<'_>, progress: &Arc<mirror::Progress>) -> io::Result<()> {
        let _turn = self.showing.lock().await;
        Box::pin(mirror::copy(publication, publication, &Wish::default(), progress)).await?;
        publication.end().await
    }

    /// Waits for work, and tells a client how far it is.
    async fn tell_progress<T>(
        &self,
        client: Option<&ReplySender>,
        progress: &mirror::Progress,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        let mut look = tokio::time::interval(LOOK);
        loop {
            tokio::select! {
                end = &mut work => return end,
                _ = look.tick() => {
                    let [done, total] = [&progress.done, &progress.total].map(|count| count.load(Ordering::Relaxed));
                    let step = Progress::local(Phase::Uploading, done, (total > 0).then_some(total));
                    if let Some(client) = client {
                        client.progress(Progress { text: self.trouble(), ..step });
                    }
                }
            }
        }
    }

    /// Keeps the bucket up to date, until the node stops or another seed has taken over.
    pub(super) async fn run(self: Arc<Self>, event_loop: EventLoop) {
        let work = async { tokio::join!(self.keep_up(), self.archive(), self.show(), self.refill(&event_loop)) };
        tokio::select! {
            _ = work => {}
            () = self.stop.cancelled() => {}
            () = self.lost.cancelled() => {}
        }
    }

    async fn keep_up(&self) {
        while !self.lost.is_cancelled() {
            if let Err(error) = self.keep().await {
                tracing::warn!(%error, "the backup in the bucket is not up to date");
            }
            // Many machines may join one after another.
            let at_least = self.beat / 5;
            sleep(at_least).await;
            let _ = timeout(self.beat.saturating_sub(at_least), self.news.notified()).await;
        }
    }

    /// Whoever takes over soon should know the machine.
    pub(super) fn machine_has_joined(&self) {
        self.news.notify_one();
    }

    async fn archive(&self) {
        while !self.lost.is_cancelled() {
            sleep(ARCHIVE_AGAIN).await;
            if let Err(error) = self.write_archive().await {
                tracing::warn!(%error, "the bucket has no new archive, so that backups become larger");
            }
        }
    }

    /// Writes what grows with the fleet into a file of its own, so that backups need to have only what is new since.
    async fn write_archive(&self) -> io::Result<()> {
        let before = self.bucket.list(ARCHIVES).await?;
        let author = self.author.clone();
        let reading = blocking(move || Archive::of(&author.opened, &author.key));
        let (archive, bytes) = reading.await.map_err(io::Error::other)?;
        let (path, length) = (archive.path.clone(), bytes.len() as u64);
        self.bucket.put(&path, length, stream::iter([Ok(Bytes::from(bytes))]).boxed()).await?;
        let last = lock(&self.author.archive).replace(Arc::new(archive));
        // After it, this seed is still in charge: no other one has written anything of what was there before.
        self.keep().await.map_err(io::Error::other)?;
        for (path, _) in before.iter().filter(|(path, _)| last.as_ref().is_none_or(|last| last.path != *path)) {
            self.bucket.remove(path).await?;
        }
        Ok(())
    }

    /// Writes what the bucket lacks of the last set, and tries again if that fails.
    async fn show(&self) {
        while !self.lost.is_cancelled() {
            if !self.is_shown.swap(true, Ordering::Relaxed) {
                let signed = Arc::clone(&self.written.lock().await.signed);
                let shown = self.copy(&Publication::new(self, &signed, true), &Arc::default()).await;
                if let Err(error) = shown {
                    tracing::warn!(%error, "the bucket does not have the whole repository yet");
                    self.is_shown.store(false, Ordering::Relaxed);
                }
            }
            sleep(SHOW_AGAIN).await;
        }
    }

    /// Hands an input on as soon as any seed that takes over would know what it says.
    pub(super) async fn hand_on(self: Arc<Self>, input: Input, to: mpsc::Sender<Input>) {
        while self.keep().await.is_err() {
            if self.lost.is_cancelled() || self.stop.is_cancelled() {
                return;
            }
            sleep(SHOW_AGAIN).await;
        }
        // The channel is closed only while the node stops.
        let _ = to.send(input).await;
    }

    /// Whether a sign of another seed with these keys is no reason for an alarm.
    pub(super) async fn explains(&self, head: Option<u64>) -> bool {
        match self.keep().await {
            Ok(()) => {
                let newest = versions(&self.written.lock().await.signed).1;
                head.is_some_and(|head| head <= newest)
            }
            // This node makes way for it.
            Err(ChargeError::Other(_)) => true,
            Err(_) => false,
        }
    }

    /// The node stops: writes the last backup.
    pub(super) async fn end(&self) {
        if !self.lost.is_cancelled() && !matches!(timeout(LAST, self.keep()).await, Ok(Ok(()))) {
            tracing::warn!("the last backup could not be written to the bucket; it follows when this seed runs again");
        }
    }
}

impl Client {
    /// Waits until what was changed is on disk, and known to any seed that takes over.
    pub(super) async fn wait_until_kept(&self) -> Result<(), ErrorBody> {
        let Ok(on_disk) = self.event_loop.run(|runtime| Box::pin(runtime.barrier())).await else { return Ok(()) };
        // Without an answer the node stops, and writes a last backup.
        if let Ok(Err(reason)) = on_disk.await {
            let body = failure(format!("it is in force and not saved yet: {reason}"));
            return Err(body.with_hint("if the node stops before that, it may be lost: repeat the command"));
        }
        let Some(charge) = &self.event_loop.charge else { return Ok(()) };
        let progress = mirror::Progress::default();
        let keeping = charge.tell_progress(Some(&self.reply), &progress, charge.keep());
        keeping.await.map_err(|error| {
            failure(format!("it is in force here, and the bucket does not have it: {error}"))
                .with_hint("if another seed takes over before the bucket has it, repeat the command there")
        })
    }
}
