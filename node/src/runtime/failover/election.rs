//! Acquiring the lease: a seed either was the leader already, or takes over.

use std::sync::Arc;

use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;

use super::backup::{BackupKey, LeaderInfo, SeedBackup, no_randomness, save_key};
use super::{
    BACKUP_PATH, BackupWriter, FailoverError, HEARTBEAT_INTERVAL, LastBackup, LeaderLease, MAX_BACKUP_BYTES,
    OtherLeader,
};
use crate::common::tasks::blocking;
use crate::config::bucket::BucketAddress;
use crate::config::{NodeConfig, NodeRole};
use crate::engine::metadata::catalog::load_view;
use crate::engine::metadata::memory::MetadataMemory;
use crate::engine::publish::signed::SignedMetadata;
use crate::mirror::bucket::{Bucket, BucketObject};
use crate::runtime::startup::open::{NodeStorage, OpenError, wall_clock};
use crate::store::SignedSet;
use crate::store::state::StateError;

/// Database keys of the bucket's address, this seed's last two run ids, and the previous leader.
const ADDRESS_KEY: &str = "bucket";
const RUN_IDS_KEY: &str = "in_charge";
const PREDECESSOR_KEY: &str = "taken_from";
/// The file that is written to test whether the store supports conditional writes.
const PROBE_PATH: &str = "seed/test";

/// The condition under which this seed may take the lease from another one.
#[derive(Debug, Clone)]
enum TakeoverMode {
    Never,
    /// Take over automatically, but only if the leader's last backup still has this `ETag`.
    Standby(String),
    /// The operator has ordered the takeover.
    Forced,
}

impl TakeoverMode {
    fn permits(&self, etag: &str) -> bool {
        match self {
            Self::Never => false,
            Self::Standby(last) => last == etag,
            Self::Forced => true,
        }
    }
}

/// Returns the root version and the timestamp version of a metadata set. Higher means newer.
pub(super) fn versions(signed: &SignedSet) -> (u64, u64) {
    let roots = signed.keys().filter_map(|name| name.strip_suffix(".root.json")?.parse().ok());
    let timestamp = signed.get("timestamp.json").and_then(|text| serde_json::from_str::<Value>(text).ok());
    let version = timestamp.and_then(|timestamp| timestamp.get("signed")?.get("version")?.as_u64());
    (roots.max().unwrap_or(0), version.unwrap_or(0))
}

/// Loads the current metadata set from a data directory.
fn signed_set(storage: &NodeStorage) -> Result<SignedSet, OpenError> {
    let read = |name: &str| storage.read_metadata(name);
    let target = |sha256: &Digest| storage.read_target(sha256);
    let view = load_view(storage.repository, None, &read, &target, MetadataMemory::default(), wall_clock())?;
    let Some(view) = view else { return Ok(SignedSet::new()) };
    let file = |(path, bytes): (&String, &Arc<Vec<u8>>)| {
        (MetaFile::Target { path: path.clone(), sha256: Digest::of(bytes) }, bytes.to_vec())
    };
    let files = view.channel_files.iter().map(file).collect();
    Ok(SignedMetadata { head: Vec::new(), files, trusted: view.trusted.clone() }.full_set())
}

/// Opens a node's data directory. Returns the storage, and the bucket's address if the node is a seed that shares a
/// bucket. The storage is `None` if everything must be restored from the bucket.
fn open_local(config: &NodeConfig) -> Result<(Option<NodeStorage>, Option<BucketAddress>), OpenError> {
    let storage = match &config.ticket {
        Some(ticket) => NodeStorage::open(&config.data_dir, Some(ticket)),
        None => NodeStorage::open_existing(&config.data_dir),
    };
    let named = config.bucket.as_ref().map(|bucket| bucket.0.clone());
    match (storage, named) {
        (Ok(storage), _) if storage.ticket.is_some() => Ok((Some(storage), None)),
        (Ok(storage), Some(named)) => {
            storage.state.put_fact(ADDRESS_KEY, &named)?;
            Ok((Some(storage), named))
        }
        // A seed remembers its bucket: without it, it could sign metadata that conflicts with another seed's.
        (Ok(storage), None) => {
            let known = storage.state.fact::<Option<BucketAddress>>(ADDRESS_KEY)?.flatten();
            Ok((Some(storage), known))
        }
        (Err(OpenError::NoRepository(_)), Some(Some(address))) if config.role == NodeRole::Seed => {
            Ok((None, Some(address)))
        }
        (Err(error), _) => Err(error),
    }
}

/// Opens a node's data directory. A seed that shares a bucket also acquires the lease.
pub(in crate::runtime) async fn open(
    config: &NodeConfig,
    stop: &CancellationToken,
) -> Result<(NodeStorage, Option<LeaderLease>), FailoverError> {
    Box::pin(acquire(config, TakeoverMode::Never, stop)).await
}

fn no_bucket() -> FailoverError {
    FailoverError::Refused("no bucket is named from which this seed could take over: --take-over s3://NAME".to_owned())
}

/// Imports the key that decrypts the bucket's backup. A wrong key is not saved, because it could overwrite the only
/// copy of the existing key.
pub(crate) async fn import_key(config: &NodeConfig, text: &str) -> Result<(), FailoverError> {
    let no_key = || FailoverError::Refused("--bucket-key: this is not the file bucket.key of a seed".to_owned());
    let key = BackupKey::parse(text).ok_or_else(no_key)?;
    let local = config.clone();
    let (_, address) = blocking(move || open_local(&local)).await?;
    let address = address.ok_or_else(no_bucket)?;
    let found = Bucket::open(&address, &config.data_dir)?.read(BACKUP_PATH, MAX_BACKUP_BYTES).await?;
    let no_backup = || FailoverError::Refused(format!("{address} has no backup of a seed that this key could open"));
    let found = found.ok_or_else(no_backup)?;
    blocking(move || key.decrypt::<SeedBackup>(&found.bytes).map(drop)).await?;
    save_key(&config.data_dir, text)
}

/// Forces a failover: makes this seed the leader, and creates its data directory if needed. The seed can then be
/// started.
pub(crate) async fn take_over(config: &NodeConfig) -> Result<(), FailoverError> {
    let (_, lease) = Box::pin(acquire(config, TakeoverMode::Forced, &CancellationToken::new())).await?;
    lease.map(drop).ok_or_else(no_bucket)
}

/// Waits until the leader has sent no heartbeat for `take_over_after`, then takes over. Never returns if that setting
/// is absent.
pub(crate) async fn stand_by(config: &NodeConfig, other: &OtherLeader) -> Result<(), FailoverError> {
    let Some(timeout) = config.take_over_after else { return std::future::pending().await };
    let bucket = Bucket::open(&other.address, &config.data_dir)?;
    let (mut etag, mut since, mut last_error) = (other.etag.clone(), Instant::now(), String::new());
    loop {
        sleep((timeout / 4).min(HEARTBEAT_INTERVAL)).await;
        match bucket.etag(BACKUP_PATH).await {
            Ok(Some(now)) if now == etag => {}
            Ok(now) => (etag, since) = (now.unwrap_or_default(), Instant::now()),
            // Either seed may be the one that is cut off, so the wait starts again.
            Err(error) => {
                since = Instant::now();
                let reason = error.to_string();
                if reason != last_error {
                    tracing::warn!("this standby cannot check the leader's heartbeat: {reason}");
                    last_error = reason;
                }
            }
        }
        if since.elapsed() < timeout {
            continue;
        }
        let never = CancellationToken::new();
        match Box::pin(acquire(config, TakeoverMode::Standby(etag.clone()), &never)).await {
            Err(FailoverError::NotLeader(other)) => (etag, since) = (other.etag, Instant::now()),
            Err(FailoverError::Failed(reason)) => tracing::warn!("this seed cannot take over yet: {reason}"),
            taken => return taken.map(drop),
        }
    }
}

async fn acquire(
    config: &NodeConfig,
    mode: TakeoverMode,
    stop: &CancellationToken,
) -> Result<(NodeStorage, Option<LeaderLease>), FailoverError> {
    let local = config.clone();
    let (mut directory, address) = match blocking(move || open_local(&local)).await? {
        (Some(storage), None) => return Ok((storage, None)),
        (directory, Some(address)) => (directory, address),
        (None, None) => return Err(OpenError::NoRepository(config.data_dir.clone()).into()),
    };
    let bucket = Arc::new(Bucket::open(&address, &config.data_dir)?);
    bucket.check_conditional_writes(PROBE_PATH).await?;
    loop {
        let found = bucket.read(BACKUP_PATH, MAX_BACKUP_BYTES).await?;
        let etag = found.as_ref().map(|found| found.etag.clone());
        let (config, mode, address) = (config.clone(), mode.clone(), address.clone());
        let heartbeat =
            config.take_over_after.map_or(HEARTBEAT_INTERVAL, |timeout| (timeout / 4).min(HEARTBEAT_INTERVAL));
        let (location, source) = (address.clone(), bucket.clone());
        let preparing = blocking(move || prepare(&config, directory, found, &mode, &location, &source));
        let LeaseCandidate { writer, signed, predecessor } = preparing.await?;
        let signed = Arc::new(signed);
        let bytes = writer.backup(&signed).await?;
        let storage = writer.storage.clone();
        if let Some(etag) = bucket.replace(BACKUP_PATH, &bytes, etag.as_deref()).await? {
            let lease = LeaderLease {
                writer,
                address,
                bucket,
                heartbeat,
                last_backup: Mutex::new(LastBackup { etag: Some(etag), signed }),
                sync_lock: Mutex::default(),
                is_synced: false.into(),
                predecessor,
                backup_due: Notify::new(),
                lost: CancellationToken::new(),
                stop: stop.clone(),
            };
            return Ok((storage, Some(lease)));
        }
        // Another seed was faster, or is still writing.
        directory = Some(storage);
    }
}

/// The state of a seed that has caught up with the bucket and can now try to acquire the lease.
struct LeaseCandidate {
    writer: BackupWriter,
    signed: SignedSet,
    predecessor: Option<LeaderInfo>,
}

/// Downloads and decrypts the rows of the archive (database snapshot) that `backup` builds on. Blocks until the bucket
/// responds.
fn read_archive(backup: &SeedBackup, key: &BackupKey, bucket: &Bucket) -> Result<Vec<String>, FailoverError> {
    let Some(path) = &backup.archive else { return Ok(Vec::new()) };
    let found = Handle::current().block_on(bucket.read(path, MAX_BACKUP_BYTES))?;
    let found = found.ok_or_else(|| FailoverError::Failed(format!("the bucket lacks {path}, a part of the backup")))?;
    key.decrypt(&found.bytes)
}

/// Brings the data directory up to date with `found`, the backup in the bucket. Blocks on the disk.
fn prepare(
    config: &NodeConfig,
    directory: Option<NodeStorage>,
    found: Option<BucketObject>,
    mode: &TakeoverMode,
    address: &BucketAddress,
    bucket: &Bucket,
) -> Result<LeaseCandidate, FailoverError> {
    let data_dir = &config.data_dir;
    if directory.is_none() && found.is_none() {
        return Err(OpenError::NoRepository(data_dir.clone()).into());
    }
    let key = BackupKey::open(data_dir, found.is_none())?;
    let mut run_ids = Vec::new();
    let storage = match (directory, found) {
        (directory, Some(found)) => {
            let backup: SeedBackup = key.decrypt(&found.bytes)?;
            let other = directory.as_ref().map(|storage| storage.repository).filter(|own| *own != backup.repository);
            if let Some(own) = other {
                return Err(FailoverError::Refused(format!(
                    "{address} has the repository {}, and this seed has {own}; give each a key prefix of its own: s3://NAME/PREFIX",
                    backup.repository
                )));
            }
            let own_ids = directory.as_ref().map(|storage| storage.state.fact::<Vec<u64>>(RUN_IDS_KEY)).transpose();
            let is_own = own_ids.map_err(OpenError::from)?.flatten().unwrap_or_default().contains(&backup.holder.id);
            match directory {
                Some(storage) if is_own => {
                    run_ids.push(backup.holder.id);
                    // The seed may have been killed before it saved this set. The set also brings a restored directory
                    // up to date.
                    if versions(&backup.signed) >= versions(&signed_set(&storage)?) {
                        storage.store.save_signed(&storage.metadata, &backup.signed).map_err(OpenError::from)?;
                    }
                    storage
                }
                _ if !mode.permits(&found.etag) => {
                    let (leader, address) = (backup.holder.clone(), address.clone());
                    return Err(FailoverError::NotLeader(Box::new(OtherLeader { leader, address, etag: found.etag })));
                }
                directory => {
                    let archived = read_archive(&backup, &key, bucket)?;
                    // An open directory is locked.
                    drop(directory);
                    backup.restore(data_dir, &archived)?;
                    let storage = NodeStorage::open_existing(data_dir)?;
                    storage.state.put_fact(PREDECESSOR_KEY, &Some(&backup.holder)).map_err(OpenError::from)?;
                    storage
                }
            }
        }
        (Some(storage), None) => storage,
        (None, None) => return Err(OpenError::NoRepository(data_dir.clone()).into()),
    };
    let id = getrandom::u64().map_err(no_randomness)?;
    // Both ids are kept: if this seed is killed now, the bucket has one or the other.
    run_ids.push(id);
    let record = || -> Result<_, StateError> {
        storage.state.put_fact(ADDRESS_KEY, &Some(address))?;
        storage.state.put_fact(RUN_IDS_KEY, &run_ids)?;
        storage.state.fact::<Option<LeaderInfo>>(PREDECESSOR_KEY)
    };
    let predecessor = record().map_err(OpenError::from)?.flatten();
    if let TakeoverMode::Never = mode {
        // This start reports the failover.
        storage.state.put_fact(PREDECESSOR_KEY, &None::<LeaderInfo>).map_err(OpenError::from)?;
    }
    let signed = signed_set(&storage)?;
    let name = config.settings.name.as_ref().map_or_else(|| "without a name".to_owned(), ToString::to_string);
    let writer = BackupWriter { storage, key, data_dir: data_dir.clone(), id, name, archive: Arc::default() };
    Ok(LeaseCandidate { writer, signed, predecessor })
}
