//! Opens a data directory: its lock, store, state database and repository. Running nodes and commands on a stopped
//! node's directory both start here.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use updraft_config::NodeRole;
use updraft_config::web_seed::WebSeedUrl;
use updraft_engine::io::SaveItem;
use updraft_engine::metadata::catalog::{CatalogError, CatalogView};
use updraft_platform::access;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_TARGETS_BYTES, MAX_TICKET_WEB_SEEDS};
use updraft_protocol::members::TicketSecret;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Product;
use updraft_protocol::ticket::{Ticket, TicketError};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;
use updraft_publisher::PublishError;
use updraft_publisher::keys::KeyStore;
use updraft_publisher::members_keys::MembersKeys;
use updraft_store::state::{StateDb, StateError};
use updraft_store::{MetadataDir, Store, StoreError, is_copy};

use super::inspect;
use crate::runtime::failover;
use crate::runtime::transfer::artifact_keys::ArtifactKeys;

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state database failed.
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The stored metadata does not verify.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// A repository could not be made.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The directory has no repository, and no ticket was given.
    #[error("{} belongs to no repository yet; join one (updraft peer --join TICKET) or make one (updraft init)", .0.display())]
    NoRepository(PathBuf),
    #[error("{} already belongs to repository {repository}; use another --data-dir", .path.display())]
    HasRepository {
        /// The data directory.
        path: PathBuf,
        repository: String,
    },
    /// A seed cannot read its newest metadata set. Continuing without it would undo signed changes.
    #[error(
        "{}: {}; make the node's user the owner of all files there, as root: chown -R USER {}",
        path.display(), access::explain(path, source), data_dir.display()
    )]
    Unreadable { path: PathBuf, source: io::Error, data_dir: PathBuf },
    /// A peer was started in a seed's directory.
    #[error("{} holds a repository of its own: run `updraft seed` there, and the peer with another --data-dir", .0.display())]
    IsASeed(PathBuf),
    /// A seed's operation was attempted in a peer's directory.
    #[error("{} is a peer's directory: it holds no keys to sign with; run this where `updraft init` was run", .0.display())]
    NotASeed(PathBuf),
}

impl OpenError {
    /// Whether the error is caused by the configuration, so that another attempt would fail in the same way.
    pub fn is_configuration(&self) -> bool {
        matches!(
            self,
            Self::Ticket(_) | Self::NoRepository(_) | Self::HasRepository { .. } | Self::IsASeed(_) | Self::NotASeed(_)
        )
    }
}

/// An open data directory. The directory stays locked as long as this value lives.
#[derive(Debug, Clone)]
pub struct NodeStorage {
    /// The state database. Declared before `store`, which holds the directory lock, so that it is dropped first: the
    /// next process to take the lock must not find a database that is still being closed.
    pub state: StateDb,
    /// The keys that encrypt artifacts for web servers. This field also keeps the state database open.
    pub(crate) artifact_keys: Arc<ArtifactKeys>,
    /// The store of artifacts, small TUF targets and metadata files.
    pub store: Store,
    /// Private keys, on a seed.
    pub keys: KeyStore,
    /// The private keys that decide who is a member of the repository.
    pub(crate) members_keys: MembersKeys,
    pub repository: Digest,
    /// The ticket with which the node joined; `None` if the repository was created here.
    pub ticket: Option<Ticket>,
    /// The repository's metadata files.
    pub metadata: MetadataDir,
}

/// Logs a warning if a database write failed, for example on a full disk. For writes that may be lost, because the node
/// receives the same data again later.
pub(crate) fn warn_on_error(written: Result<(), StateError>) {
    if let Err(error) = written {
        tracing::warn!(%error, "the state database cannot be written; the node goes on all the same");
    }
}

/// Whether `data_dir` belongs to a seed that can continue from its keys and files after losing its database. A seed
/// that shared a bucket cannot: another seed may be the leader, so it restores from the bucket instead.
fn needs_no_database(data_dir: &Path) -> bool {
    inspect::role(data_dir) == NodeRole::Seed && !failover::has_key(data_dir)
}

/// Recovers the repository of a seed whose database was lost. Like a restored backup, the seed queries its peers before
/// it signs anything.
fn recover_repository(data_dir: &Path, store: &Store, state: &StateDb) -> Result<Digest, OpenError> {
    let found = if needs_no_database(data_dir) { inspect::read(data_dir).ok().flatten() } else { None };
    let repository = found.and_then(|found| found.view.trusted.repository());
    let repository = repository.ok_or_else(|| OpenError::NoRepository(data_dir.to_owned()))?;
    store.metadata(&repository)?.mark_copy()?;
    state.put_repository(&repository, None)?;
    tracing::warn!("the state database is new: this seed has forgotten its machines, until they connect again");
    Ok(repository)
}

/// Returns the current wall-clock time, in the type that signed metadata uses.
pub fn wall_clock() -> UtcTime {
    std::time::SystemTime::now().into()
}

impl NodeStorage {
    /// Opens a node's data directory. If the directory has no repository yet, the node joins the repository of
    /// `ticket`.
    ///
    /// # Errors
    ///
    /// Fails if the ticket is invalid or names another repository, if the directory has no repository and no ticket is
    /// given, or if the store or the database cannot be opened.
    pub fn open(data_dir: &Path, ticket: Option<&str>) -> Result<Self, OpenError> {
        let ticket: Option<Ticket> = ticket.map(str::parse).transpose()?;
        let store = Store::open(data_dir)?;
        for warning in store.warnings() {
            tracing::warn!("{warning}");
        }
        // A peer can fetch everything again, once it knows its repository.
        let is_peer = ticket.is_some() && !KeyStore::new(data_dir).directory().exists();
        let open = if is_peer { StateDb::open_or_replace } else { StateDb::open };
        let state = open(&store.state_path())?;
        let (repository, ticket) = match (state.repository()?, ticket) {
            (Some((id, _)), Some(ticket)) if id != ticket.repository => {
                return Err(OpenError::HasRepository { path: data_dir.to_owned(), repository: id.to_string() });
            }
            // A repository that was made here is not joined: a ticket to it changes nothing.
            (Some((id, None)), _) => (id, None),
            (Some((id, Some(ticket))), None) => (id, Some(ticket.parse()?)),
            (_, Some(ticket)) => {
                warn_on_error(state.put_repository(&ticket.repository, Some(&ticket.to_string())));
                (ticket.repository, Some(ticket))
            }
            (None, None) => (recover_repository(data_dir, &store, &state)?, None),
        };
        let metadata = store.metadata(&repository)?;
        let path = metadata.path().join("timestamp.json");
        if let Err(source) = File::open(&path)
            && source.kind() == io::ErrorKind::PermissionDenied
            && ticket.is_none()
        {
            return Err(OpenError::Unreadable { path, source, data_dir: data_dir.to_owned() });
        }
        store.restore_signed(&metadata)?;
        let keys = KeyStore::new(data_dir);
        let artifact_keys = Arc::new(ArtifactKeys::open(&state, ticket.as_ref())?);
        let members_keys = MembersKeys::new(keys.clone());
        Ok(Self { state, artifact_keys, store, keys, members_keys, repository, ticket, metadata })
    }

    /// Opens the data directory of an existing node. If `data_dir` is not such a directory, fails without creating
    /// anything.
    pub(crate) fn open_existing(data_dir: &Path) -> Result<Self, OpenError> {
        if !data_dir.join("state.db").exists() && !needs_no_database(data_dir) {
            return Err(OpenError::NoRepository(data_dir.to_owned()));
        }
        Self::open(data_dir, None)
    }

    /// Makes a new repository in a directory that has none.
    ///
    /// # Errors
    ///
    /// `OpenError::HasRepository` if the directory has one already. Also fails if the keys, the store or the database
    /// cannot be written.
    pub fn create(data_dir: &Path, products: &[Product]) -> Result<Self, OpenError> {
        let store = Store::open(data_dir)?;
        let state = StateDb::open(&store.state_path())?;
        let known = match state.repository()? {
            Some((id, _)) => {
                // The creator may have been killed just before it wrote the files. With them, this is a seed.
                store.restore_signed(&store.metadata(&id)?)?;
                Some(id)
            }
            // The directory may be a seed's that has lost its database.
            None => store.clear_unpublished()?,
        };
        if let Some(id) = known {
            return Err(OpenError::HasRepository { path: data_dir.to_owned(), repository: id.to_string() });
        }
        let keys = KeyStore::new(data_dir);
        let made = updraft_publisher::create(&keys, products, wall_clock())?;
        let metadata = store.metadata(&made.id)?;
        metadata.record_signed(&made.signed.full_set())?;
        let members_keys = MembersKeys::new(keys.clone());
        let artifact_keys = Arc::new(ArtifactKeys::open(&state, None)?);
        let repository = made.id;
        let storage = Self { state, artifact_keys, store, keys, members_keys, repository, ticket: None, metadata };
        // This write commits the repository. Before it, creation can be repeated; after it, each start restores missing
        // files.
        storage.state.put_repository(&made.id, None)?;
        storage.store.restore_signed(&storage.metadata)?;
        Ok(storage)
    }

    /// Reads a metadata file, up to its size limit.
    pub(crate) fn read_metadata(&self, name: &str) -> Option<Vec<u8>> {
        let max_bytes = if name.ends_with(".root.json") { MAX_ROOT_BYTES } else { MAX_TARGETS_BYTES };
        self.metadata.get(name, max_bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, name, "a metadata file cannot be read; it is fetched again");
            None
        })
    }

    /// Reads a file that a peer requests.
    pub fn read_file(&self, file: &MetaFile) -> Option<Vec<u8>> {
        match file {
            MetaFile::Root { version } => self.read_metadata(&format!("{version}.root.json")),
            MetaFile::Role { name, version } => {
                self.read_metadata(&format!("{version}.{}.json", name.parse::<RoleName>().ok()?.file_stem()))
            }
            MetaFile::Target { sha256, .. } => self.read_target(sha256),
            MetaFile::Manifest { sha256 } => self.store.manifest_bytes(sha256),
            // The engine has these in memory.
            MetaFile::Head | MetaFile::Evidence { .. } | MetaFile::Push(_) | MetaFile::Api(_) => None,
        }
    }

    /// Reads a small TUF target, such as a channel policy, by its digest. Returns `None` if it is missing or corrupt.
    pub(crate) fn read_target(&self, sha256: &Digest) -> Option<Vec<u8>> {
        self.store.targets().get(sha256)
    }

    /// Saves metadata files, small TUF targets and trust state, in the order of `saves`.
    pub(crate) fn save(&self, saves: &[SaveItem]) -> Result<(), OpenError> {
        for save in saves {
            match save {
                SaveItem::Metadata { name, bytes } => {
                    self.metadata.put(name, bytes)?;
                    if name == "timestamp.json" && self.ticket.is_none() {
                        // The timestamp was signed elsewhere, and is the trusted one from now on.
                        self.metadata.mark_signed_elsewhere()?;
                    }
                }
                SaveItem::Target { sha256, bytes } => self.store.targets().put(sha256, bytes)?,
                SaveItem::Original => self.metadata.mark_original()?,
                SaveItem::Memory(learned) => self.state.put_learned(learned)?,
            }
        }
        Ok(())
    }

    /// Whether this is a seed's data directory that was restored or copied after the seed last signed in it.
    pub(crate) fn is_copy(&self) -> bool {
        self.ticket.is_none() && is_copy(self.metadata.path())
    }

    /// Builds a ticket to this repository with `addresses`, and as many of `web_seeds` as fit. A ticket without a
    /// `secret` is for guests.
    pub(crate) fn ticket_for(
        &self,
        view: &CatalogView,
        addresses: Vec<String>,
        web_seeds: &[WebSeedUrl],
        secret: Option<TicketSecret>,
    ) -> Ticket {
        let role = view.trusted.members_keys();
        // The joining machine gets its grant from the key that this seed has.
        let here = self.members_keys.signing_keys(&role).ok().and_then(|here| here.first().map(SigningKey::public));
        let members_key = here.or(role.into_iter().next()).and_then(|key| key.ed25519_bytes());
        Ticket {
            repository: self.repository,
            root_version: view.trusted.root().version,
            root_sha256: view.trusted.root().signed_digest(),
            min_timestamp_version: view.timestamp_version(),
            addresses,
            web_seeds: web_seeds.iter().take(MAX_TICKET_WEB_SEEDS).map(ToString::to_string).collect(),
            // All zeros is not a valid key.
            members_key: members_key.unwrap_or_default(),
            pass: secret,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::panic::{catch_unwind, resume_unwind};
    use std::sync::atomic::{AtomicBool, Ordering};

    use updraft_platform::atomic::steps::{self, DiskStep};

    use super::*;

    fn ticket(repository: Digest, min_timestamp_version: u64) -> Ticket {
        Ticket {
            repository,
            root_version: 1,
            root_sha256: repository,
            min_timestamp_version,
            addresses: Vec::new(),
            web_seeds: Vec::new(),
            members_key: [7; 32],
            pass: None,
        }
    }

    #[test]
    fn a_repository_is_made_again_where_that_was_interrupted() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let place = scratch.path().to_owned();
        let runs = Arc::new(AtomicBool::new(false));
        let is_first = runs.clone();
        steps::listen(move |step| {
            let DiskStep::Rename { to, .. } = step else { return };
            // A directory is named like the last file that is written to it.
            let is_last = to.strip_prefix(&place).is_ok_and(|path| path.iter().next() == path.file_name());
            if is_last && is_first.swap(false, Ordering::Relaxed) {
                resume_unwind(Box::new("killed"));
            }
        });
        let products: [Product; 1] = ["app".parse().expect("a name")];
        for (last, is_made) in
            [("root.pem", false), ("signed", false), ("1.channels.json", true), ("1.root.json", true)]
        {
            let data_dir = scratch.path().join(last);
            let create = || NodeStorage::create(&data_dir, &products).map(drop);
            runs.store(true, Ordering::Relaxed);
            catch_unwind(create).expect_err("killed");
            assert_eq!(inspect::role(&data_dir) == NodeRole::Seed, last == "1.root.json", "{last}");
            assert_eq!(create().is_err(), is_made, "{last}");
            assert_eq!(inspect::role(&data_dir), NodeRole::Seed, "{last}");
            NodeStorage::open(&data_dir, None).expect("it is whole");
            fs::remove_file(data_dir.join("state.db")).expect("it is there");
            assert!(matches!(create(), Err(OpenError::HasRepository { .. })), "its database is lost, and nothing else");
        }
    }

    #[test]
    fn a_seed_goes_on_without_its_database_and_nobody_else_does() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let database = scratch.path().join("state.db");
        let open = || NodeStorage::open_existing(scratch.path());
        let made = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        let repository = made.repository;
        assert!(!made.is_copy());
        drop(made);
        fs::remove_file(&database).expect("it is there");
        for _ in 0..2 {
            let storage = open().expect("its keys and files are there");
            assert_eq!((storage.repository, storage.ticket.is_none(), storage.is_copy()), (repository, true, true));
        }
        fs::remove_file(&database).expect("it is there");
        let bucket_key = scratch.path().join("bucket.key");
        fs::write(&bucket_key, "").expect("writable");
        assert!(matches!(open(), Err(OpenError::NoRepository(_))), "another seed may be the leader");
        fs::remove_file(bucket_key).expect("it is there");
        fs::remove_dir_all(scratch.path().join("keys")).expect("they are there");
        assert!(matches!(open(), Err(OpenError::NoRepository(_))));
        assert!(!database.exists());
    }

    #[test]
    fn a_peer_starts_with_its_new_ticket_though_its_database_takes_nothing() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let join = |version: u64| {
            let ticket = ticket(Digest::ZERO, version);
            let storage = NodeStorage::open(scratch.path(), Some(&ticket.to_string())).expect("joined");
            assert_eq!(storage.ticket, Some(ticket));
            storage.state
        };
        let refuse = "CREATE TRIGGER refuse BEFORE INSERT ON facts BEGIN SELECT RAISE(ABORT, 'no room'); END";
        join(1).lock_connection().execute_batch(refuse).expect("a trigger");
        join(2);
    }

    #[test]
    fn a_peer_whose_database_is_damaged_joins_again_and_a_seed_is_left_alone() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = scratch.path().join("seed");
        let peer = scratch.path().join("peer");
        let seeds = NodeStorage::create(&seed, &["app".parse().expect("a name")]).expect("a new repository");
        let ticket = ticket(seeds.repository, 1);
        drop(seeds);
        // All of it, and its second half.
        let damage = |directory: &Path, keep: usize| {
            let path = directory.join("state.db");
            let mut bytes = fs::read(&path).expect("readable");
            let length = bytes.len();
            bytes[length * keep / 2..].fill(0);
            fs::write(&path, bytes).expect("writable");
        };
        let join = || NodeStorage::open(&peer, Some(&ticket.to_string())).map(|storage| storage.repository);
        join().expect("joined");
        for keep in [0, 1] {
            damage(&peer, keep);
            assert_eq!(join().expect("joined again"), ticket.repository);
            assert!(peer.join("state.db.damaged").exists());
            fs::remove_file(peer.join("state.db.damaged")).expect("there");
        }
        damage(&seed, 0);
        let refused = NodeStorage::open(&seed, Some(&ticket.to_string())).expect_err("it holds what was published");
        assert!(matches!(refused, OpenError::State(StateError::Damaged { .. })), "{refused}");
    }

    #[test]
    fn the_next_process_with_the_lock_finds_the_database_closed() {
        for _ in 0..20 {
            let scratch = tempfile::tempdir().expect("a temporary directory");
            let storage =
                NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
            // The file exists until the last connection has closed.
            let log = scratch.path().join("state.db-wal");
            assert!(log.exists());
            let lock = std::fs::File::open(scratch.path().join("lock")).expect("readable");
            let stops = std::thread::spawn(move || drop(storage));
            lock.lock().expect("it is free in the end");
            assert!(!log.exists(), "the lock was let go of too early");
            stops.join().expect("no panic");
        }
    }
}
