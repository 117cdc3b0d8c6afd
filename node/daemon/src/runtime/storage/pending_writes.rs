//! Database writes that failed: they are queued in order and retried until the disk accepts them.
//!
//! With a full disk, only memory knows that a release is quarantined, held or installed. A restart after space has been
//! freed must not lose that. New writes queue behind pending ones, so that an earlier row never undoes a later one. The
//! queue is bounded.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use updraft_platform::lock::lock;
use updraft_store::state::StateError;

use crate::runtime::startup::open::NodeStorage;

/// Interval between two retries of pending writes while the worker is idle.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of pending database writes. Install steps wait for their writes, so only operators' requests and
/// peers' messages can fill the queue.
const MAX_ROWS: usize = 1024;

type RowWrite = Box<dyn Fn(&NodeStorage) -> Result<(), StateError> + Send>;

/// The error that currently prevents pending database writes, shared with `status`.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteError(Arc<Mutex<Option<String>>>);

impl WriteError {
    /// Returns the error message; `None` if no write is pending.
    pub(crate) fn get(&self) -> Option<String> {
        lock(&self.0).clone()
    }

    fn set(&self, reason: Option<String>) {
        *lock(&self.0) = reason;
    }
}

/// The queue of database rows that could not be written yet.
#[derive(Default)]
pub(crate) struct PendingWrites {
    rows: RefCell<VecDeque<RowWrite>>,
    write_error: WriteError,
    /// Whether a row stays queued even after a permanent error, because later steps depend on it.
    is_strict: bool,
}

impl PendingWrites {
    /// Creates a queue that logs and drops a row after a permanent error.
    pub(crate) fn lenient(write_error: WriteError) -> Self {
        Self { rows: RefCell::default(), write_error, is_strict: false }
    }

    /// Creates a queue that never drops a failed row. Used for the journal, because no install step may run without its
    /// journal line.
    pub(crate) fn strict(write_error: WriteError) -> Self {
        Self { rows: RefCell::default(), write_error, is_strict: true }
    }

    /// Receives the next job from `queue`, and retries pending writes while waiting. Returns `None` once `queue` is
    /// closed.
    pub(crate) fn next<T>(&self, storage: &NodeStorage, tasks: &Handle, queue: &mut mpsc::Receiver<T>) -> Option<T> {
        while !self.is_empty() {
            match tasks.block_on(async { tokio::time::timeout(RETRY_INTERVAL, queue.recv()).await }) {
                Ok(job) => return job,
                Err(_elapsed) => self.flush(storage),
            }
        }
        queue.blocking_recv()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.borrow().is_empty()
    }

    /// Returns the error that prevents pending writes; `None` if every row is on disk.
    pub(crate) fn reason(&self) -> Option<String> {
        if self.is_empty() { None } else { self.write_error.get() }
    }

    /// Writes a database row now, or queues it for retries if the write cannot succeed yet.
    pub(crate) fn write(
        &self,
        storage: &NodeStorage,
        row: impl Fn(&NodeStorage) -> Result<(), StateError> + Send + 'static,
    ) {
        let mut rows = self.rows.borrow_mut();
        if rows.len() >= MAX_ROWS {
            tracing::error!("more rows wait for the disk than are kept; the latest is lost");
            return;
        }
        rows.push_back(Box::new(row));
        drop(rows);
        self.flush(storage);
    }

    /// Writes the pending rows in order, and stops at the first one that must be retried.
    pub(crate) fn flush(&self, storage: &NodeStorage) {
        let mut rows = self.rows.borrow_mut();
        while let Some(row) = rows.front() {
            match row(storage) {
                Err(error) if self.is_strict || error.is_transient() => {
                    let reason = describe(&error, &storage.store.state_path());
                    if self.write_error.get().is_none() {
                        tracing::error!(%error, "the state database cannot be written; its rows wait");
                    }
                    self.write_error.set(Some(reason));
                    return;
                }
                Err(error) => tracing::error!(%error, "the state database refused"),
                Ok(()) => {}
            }
            rows.pop_front();
        }
        if self.write_error.get().is_some() {
            tracing::info!("the state database can be written again; nothing was lost");
            self.write_error.set(None);
        }
    }
}

/// Describes a failed write, with advice.
fn describe(error: &StateError, state: &Path) -> String {
    let advice = error.advice(state.parent().unwrap_or(state));
    format!("the journal cannot be written: {error}; {advice}, and the node goes on by itself")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn opened() -> (tempfile::TempDir, NodeStorage) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let storage = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        (scratch, storage)
    }

    /// A disk that may be full, and the rows written to it.
    #[derive(Debug, Clone, Default)]
    struct FakeDisk {
        room: Arc<AtomicBool>,
        written: Arc<Mutex<Vec<u32>>>,
    }

    impl FakeDisk {
        fn row(&self, number: u32) -> impl Fn(&NodeStorage) -> Result<(), StateError> + Send + 'static {
            let disk = self.clone();
            move |_| {
                if !disk.room.load(Ordering::Relaxed) {
                    return Err(StateError::full_disk());
                }
                disk.written.lock().expect("no panic").push(number);
                Ok(())
            }
        }

        fn written(&self) -> Vec<u32> {
            self.written.lock().expect("no panic").clone()
        }
    }

    #[test]
    fn what_a_full_disk_did_not_take_is_written_later_in_its_order() {
        let (_scratch, storage) = opened();
        let disk = FakeDisk::default();
        let write_error = WriteError::default();
        let pending = PendingWrites::lenient(write_error.clone());
        pending.write(&storage, disk.row(1));
        pending.write(&storage, disk.row(2));
        let reason = pending.reason().expect("it says so");
        assert!(reason.contains("free some space on the disk of"), "{reason}");
        disk.room.store(true, Ordering::Relaxed);
        pending.write(&storage, disk.row(3));
        assert_eq!(disk.written(), [1, 2, 3]);
        assert_eq!((pending.reason(), write_error.get()), (None, None));
    }

    #[test]
    fn a_row_that_fails_permanently_does_not_block_the_rest() {
        let (_scratch, storage) = opened();
        let disk = FakeDisk::default();
        disk.room.store(true, Ordering::Relaxed);
        let pending = PendingWrites::default();
        pending.write(&storage, |_| Err(StateError::InvalidPath { path: "nowhere".into() }));
        pending.write(&storage, disk.row(1));
        assert!(pending.is_empty());
        assert_eq!(disk.written(), [1]);
    }

    #[test]
    fn the_rows_that_wait_are_bounded() {
        let (_scratch, storage) = opened();
        let pending = PendingWrites::default();
        for _ in 0..MAX_ROWS + 10 {
            pending.write(&storage, |_| Err(StateError::full_disk()));
        }
        assert_eq!(pending.rows.borrow().len(), MAX_ROWS);
    }
}
