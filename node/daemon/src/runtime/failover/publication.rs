//! Uploads a signed metadata set to the bucket, in the same order as to any mirror.
//!
//! Releases are uploaded first. The metadata set is written to the backup before its first file is uploaded, and is
//! committed from then on.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;
use tokio_util::io::ReaderStream;
use updraft_engine::transfer::web_seeds::MANIFEST_SUFFIX;
use updraft_http::cipher;
use updraft_platform::lock::lock;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::MAX_TIMESTAMP_BYTES;
use updraft_protocol::members::ArtifactKey;
use updraft_protocol::time::UtcTime;
use updraft_publisher::mirror::{ByteStream, MirrorSource, MirrorTarget};
use updraft_store::SignedSet;

use super::LeaderLease;
use crate::runtime::startup::open::{NodeStorage, wall_clock};

/// The bucket path of the timestamp, the only repository file that is ever replaced.
const TIMESTAMP: &str = "metadata/timestamp.json";
/// Database key of the list of bucket files that no metadata names any more, each with the time since when.
const UNLISTED_KEY: &str = "bucket_left";
/// Time for which a file stays in the bucket after the metadata stops listing it, in seconds. Machines may still be
/// downloading the file.
const RETENTION_S: i64 = 7 * 86_400;
/// Timeout for writing the timestamp to the bucket. After a timeout the metadata change is still committed, and the
/// bucket serves it later.
const TIMESTAMP_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of each read from a file that is being uploaded, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

pub(super) struct BucketUpload<'a> {
    lease: &'a LeaderLease,
    signed: &'a Arc<SignedSet>,
    /// Whether the backup in the bucket contains the metadata set that is being uploaded.
    is_committed: AtomicBool,
    /// Bucket files that no metadata lists any more, each with the time at which that was noticed.
    unlisted: Mutex<BTreeMap<String, UtcTime>>,
}

impl<'a> BucketUpload<'a> {
    pub(super) fn new(lease: &'a LeaderLease, signed: &'a Arc<SignedSet>, is_committed: bool) -> Self {
        Self { lease, signed, is_committed: is_committed.into(), unlisted: Mutex::default() }
    }

    /// Whether the uploaded metadata set is in the backup, so that any later leader continues from it.
    pub(super) fn is_committed(&self) -> bool {
        self.is_committed.load(Ordering::Relaxed)
    }

    /// Removes from the bucket the files that no metadata has listed for `RETENTION_S` seconds.
    pub(super) async fn prune(&self) -> io::Result<()> {
        let mut unlisted = std::mem::take(&mut *lock(&self.unlisted));
        let state = self.lease.writer.storage.state.clone();
        let reading = state.clone();
        let known = blocking(move || reading.fact::<BTreeMap<String, UtcTime>>(UNLISTED_KEY)).await;
        let known = known.map_err(io::Error::other)?.unwrap_or_default();
        let now = wall_clock();
        for (path, since) in &mut unlisted {
            *since = known.get(path).copied().unwrap_or(now);
        }
        let expired = unlisted.iter().filter(|(_, since)| now.seconds_since(**since) >= RETENTION_S);
        let old: Vec<String> = expired.map(|(path, _)| path.clone()).collect();
        for path in old {
            self.lease.bucket.remove(&path).await?;
            unlisted.remove(&path);
        }
        if unlisted != known {
            blocking(move || state.put_fact(UNLISTED_KEY, &unlisted)).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Replaces the timestamp in the bucket, which makes the new metadata set visible to all readers.
    async fn replace_timestamp(&self) -> io::Result<()> {
        let bucket = &self.lease.bucket;
        let bytes = Bytes::from(self.signed.get("timestamp.json").cloned().unwrap_or_default());
        loop {
            let before = bucket.read(TIMESTAMP, MAX_TIMESTAMP_BYTES).await?;
            if before.as_ref().is_some_and(|before| before.bytes == bytes[..]) {
                return Ok(());
            }
            // A seed that takes over after this check changes the timestamp, so that the conditional write fails.
            let backup = self.lease.read_backup().await?;
            let is_leader = backup.is_some_and(|backup| lock(&self.lease.state).is_writer_of(&backup.stamp));
            if !is_leader {
                return Err(io::Error::other("another seed has taken over"));
            }
            let etag = before.as_ref().map(|before| before.etag.as_str());
            if timeout(TIMESTAMP_TIMEOUT, bucket.replace(TIMESTAMP, &bytes, etag)).await??.is_some() {
                return Ok(());
            }
        }
    }
}

impl MirrorSource for BucketUpload<'_> {
    fn open<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<ByteStream>>> {
        let storage = self.lease.writer.storage.clone();
        let signed = Arc::clone(self.signed);
        let path = path.to_owned();
        Box::pin(blocking(move || open_file(&storage, &signed, &path)))
    }
}

/// Opens a file of the repository. Blocks on the disk.
fn open_file(storage: &NodeStorage, signed: &SignedSet, path: &str) -> io::Result<Option<ByteStream>> {
    let whole = |bytes: Vec<u8>| stream::iter([Ok(Bytes::from(bytes))]).boxed();
    let text = |name: &str| signed.get(name).map(|text| text.clone().into_bytes());
    if let Some(name) = path.strip_prefix("metadata/") {
        return Ok(text(name).or_else(|| storage.read_metadata(name)).map(whole));
    }
    let id = path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    let Ok(sha256) = id.parse::<Digest>() else { return Ok(None) };
    if let Some(bytes) = text(id) {
        return Ok(Some(whole(bytes)));
    }
    if path.ends_with(MANIFEST_SUFFIX)
        && let Some(bytes) = storage.store.manifest_bytes(&sha256)
    {
        return Ok(Some(whole(bytes)));
    }
    let Some(artifact) = storage.store.get(&sha256).filter(|artifact| artifact.is_complete()) else { return Ok(None) };
    artifact.check(&(0..artifact.manifest().length())).map_err(io::Error::other)?;
    let key = if path.starts_with("sealed/") { storage.artifact_keys.get(&sha256) } else { None };
    if key.is_none() && path.starts_with("sealed/") {
        return Ok(None);
    }
    Ok(Some(read(File::open(artifact.path())?, key)))
}

fn read(file: File, key: Option<ArtifactKey>) -> ByteStream {
    let file = tokio::fs::File::from_std(file);
    let mut offset = 0;
    let parts = ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(move |part| {
        let Some(key) = &key else { return part };
        let mut part = part.to_vec();
        cipher::apply_keystream(key, offset, &mut part);
        offset += part.len() as u64;
        Bytes::from(part)
    });
    parts.boxed()
}

impl MirrorTarget for BucketUpload<'_> {
    fn put<'a>(&'a self, path: &'a str, length: u64, content: ByteStream) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            if path.starts_with("metadata/") && !self.is_committed() {
                self.lease.commit(self.signed).await.map_err(io::Error::other)?;
                self.is_committed.store(true, Ordering::Relaxed);
            }
            if path == TIMESTAMP {
                return self.replace_timestamp().await;
            }
            self.lease.bucket.put(path, length, content).await
        })
    }

    fn get<'a>(&'a self, path: &'a str, max_bytes: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        self.lease.bucket.get(path, max_bytes)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        self.lease.bucket.list(prefix)
    }

    /// Only records that the file is no longer listed. `prune` removes it later.
    fn remove<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        lock(&self.unlisted).insert(path.to_owned(), wall_clock());
        Box::pin(std::future::ready(Ok(())))
    }
}
