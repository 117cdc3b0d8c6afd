//! Runs the engine's [`LeaderElection`] against the bucket and the data directory.

use std::sync::Arc;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use updraft_config::bucket::BucketAddress;
use updraft_config::{NodeConfig, NodeRole};
use updraft_engine::failover::{
    BackupPosition, BucketLease, DirectoryState, DirectoryUpdate, ElectionStep, LeaderElection, LeaseClaim,
    StoredBackup, TakeoverPolicy, heartbeat_interval_ms,
};
use updraft_engine::metadata::catalog::load_view;
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::publish::signed::SignedMetadata;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_publisher::mirror::bucket::Bucket;
use updraft_store::SignedSet;

use super::backup::{BackupKey, LeaderInfo, SeedBackup, no_randomness, save_key, versions};
use super::{BACKUP_PATH, BackupWriter, FailoverError, LeaderLease, LeaseClock, MAX_BACKUP_BYTES, OtherLeader};
use crate::runtime::startup::open::{NodeStorage, OpenError, wall_clock};

/// Database keys of the bucket's address, this seed's last two run ids, the position of its last backup, and the
/// previous leader.
const ADDRESS_KEY: &str = "bucket";
const RUN_IDS_KEY: &str = "in_charge";
pub(super) const POSITION_KEY: &str = "backup_position";
const PREDECESSOR_KEY: &str = "taken_from";
/// The file that is written to test whether the store supports conditional writes.
const PROBE_PATH: &str = "seed/test";

/// Loads the current metadata set from a data directory.
pub(super) fn signed_set(storage: &NodeStorage) -> Result<SignedSet, OpenError> {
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
    Box::pin(acquire(config, TakeoverPolicy::Never, stop)).await
}

fn no_bucket() -> FailoverError {
    FailoverError::Refused("no bucket is named from which this seed could take over: --take-over s3://NAME".to_owned())
}

/// Imports the key that decrypts the bucket's backup. A wrong key is not saved, because it could overwrite the only
/// copy of the existing key.
///
/// # Errors
///
/// If the key is wrong, or the bucket or the disk fails.
pub async fn import_key(config: &NodeConfig, text: &str) -> Result<(), FailoverError> {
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
///
/// # Errors
///
/// If the bucket cannot be used, or its backup cannot be restored.
pub async fn take_over(config: &NodeConfig) -> Result<(), FailoverError> {
    let (_, lease) = Box::pin(acquire(config, TakeoverPolicy::Forced, &CancellationToken::new())).await?;
    lease.map(drop).ok_or_else(no_bucket)
}

/// Waits until the leader has sent no heartbeat for `take_over_after`, then takes over. Never returns if that setting
/// is absent.
///
/// # Errors
///
/// If the bucket cannot be used, or its backup cannot be restored.
pub async fn stand_by(config: &NodeConfig) -> Result<(), FailoverError> {
    let Some(timeout_ms) = takeover_timeout_ms(config) else { return std::future::pending().await };
    Box::pin(acquire(config, TakeoverPolicy::Standby { timeout_ms }, &CancellationToken::new())).await.map(drop)
}

/// The name by which the other seeds know this one.
pub(super) fn seed_name(config: &NodeConfig) -> String {
    config.settings.name.as_ref().map_or_else(|| "without a name".to_owned(), ToString::to_string)
}

pub(super) fn takeover_timeout_ms(config: &NodeConfig) -> Option<u64> {
    config.take_over_after.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
}

async fn acquire(
    config: &NodeConfig,
    policy: TakeoverPolicy,
    stop: &CancellationToken,
) -> Result<(NodeStorage, Option<LeaderLease>), FailoverError> {
    let local = config.clone();
    let (storage, address) = match blocking(move || open_local(&local)).await? {
        (Some(storage), None) => return Ok((storage, None)),
        (storage, Some(address)) => (storage, address),
        (None, None) => return Err(OpenError::NoRepository(config.data_dir.clone()).into()),
    };
    let bucket = Arc::new(Bucket::open(&address, &config.data_dir)?);
    let opened = storage.clone();
    let location = address.clone();
    let directory = blocking(move || opened.map(|storage| directory_state(&storage, &location)).transpose()).await?;
    let election = LeaderElection::new(getrandom::u64().map_err(no_randomness)?, policy, directory);
    let config = config.clone();
    let clock = LeaseClock::start();
    let repository = storage.as_ref().map(|storage| storage.repository);
    let mut candidate =
        SeedCandidate { config, policy, address, bucket, storage, repository, election, clock, archive: None };
    if candidate.is_standby() {
        // An open directory is locked, and the operator may take over with it. The store was tested at the start.
        candidate.storage = None;
    } else {
        candidate.bucket.check_conditional_writes(PROBE_PATH).await?;
    }
    let mut last_error = String::new();
    loop {
        match candidate.step(stop).await {
            Ok(Some(lease)) => return Ok((lease.writer.storage.clone(), Some(lease))),
            Ok(None) => {}
            Err(FailoverError::Failed(reason)) => {
                let at_ms = candidate.election.on_failure(clock.now());
                let at_ms = at_ms.ok_or_else(|| FailoverError::Failed(reason.clone()))?;
                if reason != last_error {
                    tracing::warn!("this standby cannot take over at the moment: {reason}");
                    last_error = reason;
                }
                sleep(clock.until(at_ms)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

fn directory_state(storage: &NodeStorage, address: &BucketAddress) -> Result<DirectoryState, OpenError> {
    let position = storage.state.fact::<(BucketAddress, Option<BackupPosition>)>(POSITION_KEY)?;
    Ok(DirectoryState {
        runs: storage.state.fact(RUN_IDS_KEY)?.unwrap_or_default(),
        versions: versions(&signed_set(storage)?),
        position: position.filter(|(bucket, _)| bucket == address).and_then(|(_, position)| position),
    })
}

/// A backup, with the encrypted archive that it builds on. The archive is `None` if the bucket lacks it, if the backup
/// has none, or if this seed restores nothing.
type FullBackup = (Arc<SeedBackup>, Option<Arc<Vec<u8>>>);

/// A seed that takes part in the election.
struct SeedCandidate {
    config: NodeConfig,
    policy: TakeoverPolicy,
    address: BucketAddress,
    bucket: Arc<Bucket>,
    /// The data directory, while it is open.
    storage: Option<NodeStorage>,
    /// The repository of the data directory, if it has one.
    repository: Option<Digest>,
    election: LeaderElection<FullBackup>,
    clock: LeaseClock,
    /// The path and the bytes of the archive that was read last.
    archive: Option<(String, Arc<Vec<u8>>)>,
}

impl SeedCandidate {
    fn is_standby(&self) -> bool {
        matches!(self.policy, TakeoverPolicy::Standby { .. })
    }

    /// Reads the backup, and carries out the election's next step. Returns the lease once this seed is the leader.
    async fn step(&mut self, stop: &CancellationToken) -> Result<Option<LeaderLease>, FailoverError> {
        let found = self.read().await?;
        let is_first = found.is_none();
        match self.election.on_read(found, self.clock.now()) {
            ElectionStep::ReadAt(at_ms) => sleep(self.clock.until(at_ms)).await,
            ElectionStep::Claim(claim) => return self.claim(claim, is_first, stop).await,
            ElectionStep::Yield((backup, _)) => {
                let leader = backup.holder.clone();
                let address = self.address.clone();
                let other = OtherLeader { leader, address, repository: backup.repository };
                return Err(FailoverError::NotLeader(Box::new(other)));
            }
            ElectionStep::NoRepository => return Err(OpenError::NoRepository(self.config.data_dir.clone()).into()),
        }
        Ok(None)
    }

    async fn read(&mut self) -> Result<Option<StoredBackup<FullBackup>>, FailoverError> {
        let Some(found) = self.bucket.read(BACKUP_PATH, MAX_BACKUP_BYTES).await? else { return Ok(None) };
        let data_dir = self.config.data_dir.clone();
        let backup = blocking(move || BackupKey::open(&data_dir, false)?.decrypt::<SeedBackup>(&found.bytes)).await;
        // A standby outlives a damaged backup, which an operator or the leader may replace.
        let is_standby = self.is_standby();
        let backup =
            backup.map_err(|error| if is_standby { FailoverError::Failed(error.to_string()) } else { error })?;
        if let Some(own) = self.repository.filter(|own| *own != backup.repository) {
            return Err(FailoverError::Refused(format!(
                "{} has the repository {}, and this seed has {own}; give each a key prefix of its own: s3://NAME/PREFIX",
                self.address, backup.repository
            )));
        }
        let path = if self.policy == TakeoverPolicy::Never { None } else { backup.archive.as_ref() };
        self.archive.take_if(|(read, _)| Some(&*read) != path);
        if let Some(path) = path
            && self.archive.is_none()
        {
            let archive = self.bucket.read(path, MAX_BACKUP_BYTES).await?;
            self.archive = archive.map(|archive| (path.clone(), Arc::new(archive.bytes)));
        }
        let stamp = backup.stamp();
        let archive = self.archive.as_ref().map(|(_, bytes)| bytes.clone());
        Ok(Some(StoredBackup { etag: found.etag, stamp, contents: (Arc::new(backup), archive) }))
    }

    /// Tries to become the leader. Returns `None` if another seed was faster.
    async fn claim(
        &mut self,
        claim: LeaseClaim<FullBackup>,
        is_first: bool,
        stop: &CancellationToken,
    ) -> Result<Option<LeaderLease>, FailoverError> {
        let LeaseClaim { update, directory, stamp, expected } = claim;
        let config = self.config.clone();
        let address = self.address.clone();
        let saved = directory.clone();
        let storage = self.storage.take();
        let is_start = self.policy == TakeoverPolicy::Never;
        let (writer, signed, predecessor) = blocking(move || {
            let key = BackupKey::open(&config.data_dir, is_first)?;
            let storage = update_directory(&config, storage, &update, &key)?;
            let predecessor = save_claim(&storage, &address, &saved, is_start)?;
            let signed = Arc::new(signed_set(&storage)?);
            let name = seed_name(&config);
            let writer = BackupWriter { storage, key, data_dir: config.data_dir, name, archive: Arc::default() };
            Ok::<_, FailoverError>((writer, signed, predecessor))
        })
        .await?;
        self.election.on_directory_saved(directory);
        let sent = self.clock.now();
        let bytes = writer.backup(stamp, &signed).await?;
        let Some(etag) = self.bucket.replace(BACKUP_PATH, &bytes, expected.as_deref()).await? else { return Ok(None) };
        let state =
            BucketLease::new(stamp, signed, etag, heartbeat_interval_ms(takeover_timeout_ms(&self.config)), sent);
        let address = self.address.clone();
        let bucket = self.bucket.clone();
        let lease = LeaderLease::new(state, self.clock, writer, address, bucket, predecessor, stop.clone());
        lease.save_position().await;
        Ok(Some(lease))
    }
}

/// Brings the data directory up to date, and opens it. Blocks on the disk.
fn update_directory(
    config: &NodeConfig,
    mut storage: Option<NodeStorage>,
    update: &DirectoryUpdate<FullBackup>,
    key: &BackupKey,
) -> Result<NodeStorage, FailoverError> {
    if let DirectoryUpdate::Restore((backup, archive)) = update {
        let archived: Vec<String> = match (&backup.archive, archive) {
            (None, _) => Vec::new(),
            (Some(_), Some(bytes)) => key.decrypt(bytes)?,
            (Some(path), None) => {
                return Err(FailoverError::Failed(format!("the bucket lacks {path}, a part of the backup")));
            }
        };
        // An open directory is locked.
        storage = None;
        backup.restore(&config.data_dir, &archived)?;
    }
    let storage = storage.map_or_else(|| NodeStorage::open_existing(&config.data_dir), Ok)?;
    match update {
        DirectoryUpdate::Keep => {}
        DirectoryUpdate::SaveSet((backup, _)) => {
            storage.store.save_signed(&storage.metadata, &backup.signed).map_err(OpenError::from)?;
        }
        DirectoryUpdate::Restore((backup, _)) => {
            storage.state.put_fact(PREDECESSOR_KEY, &Some(&backup.holder)).map_err(OpenError::from)?;
        }
    }
    Ok(storage)
}

/// Saves the directory state of a claim. Returns the previous leader, if no start has reported the failover yet.
fn save_claim(
    storage: &NodeStorage,
    address: &BucketAddress,
    directory: &DirectoryState,
    is_start: bool,
) -> Result<Option<LeaderInfo>, OpenError> {
    storage.state.put_fact(ADDRESS_KEY, &Some(address))?;
    storage.state.put_fact(RUN_IDS_KEY, &directory.runs)?;
    storage.state.put_fact(POSITION_KEY, &(address, directory.position))?;
    let predecessor = storage.state.fact::<Option<LeaderInfo>>(PREDECESSOR_KEY)?.flatten();
    if is_start {
        storage.state.put_fact(PREDECESSOR_KEY, &None::<LeaderInfo>)?;
    }
    Ok(predecessor)
}
