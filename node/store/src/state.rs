//! The state database: everything that a node persists besides signed bytes and artifacts.
//!
//! `SQLite` in WAL mode with full syncs: a written row survives a power cut. Each data directory has one file. All
//! methods block. `schema` has the schema, and the rule that lets an older node use a newer file.
//!
//! One file for each topic adds its methods to [`StateDb`]; each method is one transaction.

mod artifacts;
mod facts;
mod fleet;
mod history;
mod installs;
mod memory;
mod peers;
mod repository;
mod transient;

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::types::Type;
use rusqlite::{Connection, ErrorCode, Params, Row, Transaction, TransactionBehavior};
use serde::Serialize;
use serde::de::DeserializeOwned;
use updraft_platform::atomic::parent_of;
use updraft_platform::atomic::steps::{self, DiskStep};
use updraft_platform::file::{free_space, open_private, reserve};
use updraft_platform::lock::lock;

pub use self::artifacts::VouchedKeys;
pub use self::installs::DirectoryReleases;
use super::schema;

/// Time that a statement waits for another process (`updraft doctor`, a backup) to release its lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Size of the write-ahead log, in pages, at which `SQLite` checkpoints and restarts it.
const WAL_CHECKPOINT_PAGES: u32 = 100;
/// Disk space reserved for the write-ahead log, enough for [`WAL_CHECKPOINT_PAGES`]. It lets a node record the rollback
/// of a release that has filled the disk.
const WAL_RESERVED_BYTES: u64 = 512 * 1024;

/// An error of the state database.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("cannot open the state database '{}': {source}; restore it from a backup, or move it away to start without history", .path.display())]
    Open {
        path: PathBuf,
        /// The error from `SQLite` or the system.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The file is not a database, or is corrupt.
    #[error("the state database '{}' is damaged: restore it from a backup, or move it away to start without history", .path.display())]
    Damaged { path: PathBuf },
    #[error("the state database '{}' was written by a later version of Updraft, and this one would damage it; install the later version again: nothing is lost", .path.display())]
    NewerVersion { path: PathBuf },
    /// The database cannot be locked: file locks do not work, or another process has the file open.
    #[error("the state database '{}' is locked: another program has it open, or the file system has no working locks, as NFS without its lock service; use a data directory on a local disk", .path.display())]
    Locked { path: PathBuf },
    /// An SQL statement failed.
    #[error("the state database failed: {0}")]
    Database(#[from] rusqlite::Error),
    /// A directory path cannot be stored, because it is not absolute or not valid UTF-8.
    #[error("'{}' cannot be stored: a directory must be absolute and valid UTF-8", .path.display())]
    InvalidPath { path: PathBuf },
}

/// The state database. Clones share one connection.
#[derive(Debug, Clone)]
pub struct StateDb {
    connection: Arc<Mutex<Connection>>,
}

impl StateDb {
    /// Opens the database at `path`, creating it if needed. A file that a later version of the node has migrated opens
    /// too, unless that version marked it as incompatible.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened, or is locked, damaged or marked as incompatible by a later version.
    pub fn open(path: &Path) -> Result<Self, StateError> {
        Self::open_with(path, schema::MIGRATIONS)
    }

    fn open_with(path: &Path, migrations: &[&str]) -> Result<Self, StateError> {
        let failed = |source: Box<dyn Error + Send + Sync>| StateError::Open { path: path.to_owned(), source };
        // `SQLite` gives the files beside the database the mode of the database.
        open_private(path).map_err(|error| failed(error.into()))?;
        let connection = connect(path, migrations, false).or_else(|error| match error.sqlite_error_code() {
            // Some network shares do not support shared memory. In exclusive locking mode, `SQLite` needs none.
            Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen | ErrorCode::FileLockingProtocolFailed) => {
                connect(path, migrations, true)
            }
            _ => Err(error),
        });
        let connection = connection.map_err(|error| match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => StateError::Locked { path: path.to_owned() },
            _ if is_corruption(&error) => StateError::Damaged { path: path.to_owned() },
            _ => failed(error.into()),
        })?;
        if schema::version(&connection)? >= schema::INCOMPATIBLE_VERSION {
            return Err(StateError::NewerVersion { path: path.to_owned() });
        }
        if let Err(error) = reserve_wal(path) {
            tracing::debug!(%error, "cannot reserve space for the write-ahead log of the state database");
        }
        Ok(Self { connection: Arc::new(Mutex::new(connection)) })
    }

    /// Opens the database like [`Self::open`], but moves a damaged file aside and creates a new database.
    ///
    /// # Errors
    ///
    /// If no database can be opened or created.
    pub fn open_or_replace(path: &Path) -> Result<Self, StateError> {
        match Self::open(path) {
            Ok(state) if state.is_damaged() => {}
            Err(StateError::Damaged { .. }) => {}
            opened => return opened,
        }
        let failed = |error: io::Error| StateError::Open { path: path.to_owned(), source: error.into() };
        for (file, aside) in [("db", "db.damaged"), ("db-wal", "db.damaged-wal"), ("db-shm", "db.damaged-shm")] {
            match fs::rename(path.with_extension(file), path.with_extension(aside)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                _ => {}
            }
        }
        tracing::warn!(
            path = %path.display(),
            "the state database was damaged and is recreated: holds, history and quarantines are lost"
        );
        Self::open(path)
    }

    fn is_damaged(&self) -> bool {
        let check = |found: &Connection| found.pragma_query_value(None, "quick_check", |row| row.get::<_, String>(0));
        match check(&lock(&self.connection)) {
            Ok(found) => found != "ok",
            Err(error) => is_corruption(&error),
        }
    }

    /// Locks the database connection, so that a test can simulate a slow disk: all other database calls block.
    #[cfg(any(test, feature = "test-util"))]
    pub fn lock_connection(&self) -> std::sync::MutexGuard<'_, Connection> {
        lock(&self.connection)
    }

    /// Runs `read` on the connection.
    fn read<T>(&self, read: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, StateError> {
        Ok(read(&lock(&self.connection))?)
    }

    fn rows<T>(
        &self,
        query: &str,
        values: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, StateError> {
        self.read(|connection| connection.prepare_cached(query)?.query_map(values, read)?.collect())
    }

    /// Runs `change` in a transaction that is committed when it succeeds.
    fn write<T>(&self, change: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<T>) -> Result<T, StateError> {
        let mut connection = lock(&self.connection);
        // Immediate: a transaction that reads first and writes later cannot find the file busy.
        let transaction = Transaction::new(&mut connection, TransactionBehavior::Immediate)?;
        let done = change(&transaction)?;
        transaction.commit()?;
        // Emitted under the lock, while the files hold this transaction and none after it.
        steps::emit_step(|| DiskStep::Committed);
        Ok(done)
    }
}

fn is_corruption(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt))
}

/// Reserves disk space for the write-ahead log. `SQLite` overwrites the bytes after the log's last entry.
fn reserve_wal(path: &Path) -> io::Result<()> {
    // On a nearly full disk, leave the space to writes that need it now.
    if free_space(parent_of(path))?.bytes < 8 * WAL_RESERVED_BYTES {
        return Ok(());
    }
    reserve(&File::options().write(true).open(path.with_extension("db-wal"))?, WAL_RESERVED_BYTES)
}

fn connect(path: &Path, migrations: &[&str], is_exclusive: bool) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    if is_exclusive {
        connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    }
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "wal_autocheckpoint", WAL_CHECKPOINT_PAGES)?;
    connection.pragma_update(None, "trusted_schema", false)?;
    schema::migrate(&mut connection, migrations)?;
    Ok(connection)
}

fn from_json<T: DeserializeOwned>(text: &str) -> rusqlite::Result<T> {
    serde_json::from_str(text)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, Box::new(error)))
}

fn to_json<T: Serialize + ?Sized>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data with text for keys")
}

#[cfg(test)]
mod tests;
