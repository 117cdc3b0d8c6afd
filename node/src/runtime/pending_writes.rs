//! Rows that the disk did not take: they are kept in their order and written once it does.
//!
//! The node knows things that a full disk does not: that a release is quarantined, held, installed. None of
//! that may be forgotten because a restart comes after the disk has room again. Nothing is written before
//! what waits, so that a later row is never undone by an earlier one. The rows that wait are bounded.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::open::NodeStorage;
use crate::lock::lock;
use crate::store::state::StateError;

/// Between two tries while nothing else is to be done.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Rows that wait at most. Steps wait for their rows, so these come from requests of operators and messages
/// of peers.
const MAX_ROWS: usize = 1024;

type RowWrite = Box<dyn Fn(&NodeStorage) -> Result<(), StateError> + Send>;

/// Why rows wait, for `status`.
#[derive(Debug, Clone, Default)]
pub(super) struct WriteError(Arc<Mutex<Option<String>>>);

impl WriteError {
    /// The sentence; `None` where nothing waits.
    pub(super) fn get(&self) -> Option<String> {
        lock(&self.0).clone()
    }

    fn set(&self, reason: Option<String>) {
        *lock(&self.0) = reason;
    }
}

/// The rows that wait.
#[derive(Default)]
pub(super) struct PendingWrites {
    rows: RefCell<VecDeque<RowWrite>>,
    write_error: WriteError,
    /// Whether a row that no disk will ever take still waits: steps follow it that need it.
    is_strict: bool,
}

impl PendingWrites {
    /// Rows of which one that no disk will ever take is reported and dropped.
    pub(super) fn lenient(write_error: WriteError) -> Self {
        Self { rows: RefCell::default(), write_error, is_strict: false }
    }

    /// Lines of a journal: no step is taken without its line, whatever the reason.
    pub(super) fn strict(write_error: WriteError) -> Self {
        Self { rows: RefCell::default(), write_error, is_strict: true }
    }

    /// The next job; waiting rows are tried again while there is none.
    pub(super) fn next<T>(&self, storage: &NodeStorage, tasks: &Handle, queue: &mut mpsc::Receiver<T>) -> Option<T> {
        while !self.is_empty() {
            match tasks.block_on(async { tokio::time::timeout(RETRY_INTERVAL, queue.recv()).await }) {
                Ok(job) => return job,
                Err(_elapsed) => self.flush(storage),
            }
        }
        queue.blocking_recv()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.borrow().is_empty()
    }

    /// Why rows wait; `None` where every row that was asked for is on disk.
    pub(super) fn reason(&self) -> Option<String> {
        if self.is_empty() { None } else { self.write_error.get() }
    }

    /// Writes a row, now or as soon as the disk takes it.
    pub(super) fn write(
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

    /// Writes what waits, as far as the disk takes it.
    pub(super) fn flush(&self, storage: &NodeStorage) {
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

/// What happened, to what, and what to do.
fn describe(error: &StateError, state: &Path) -> String {
    let advice = error.advice(state.parent().unwrap_or(state));
    format!("the journal cannot be written: {error}; {advice}, and the node goes on by itself")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    fn opened() -> (tempfile::TempDir, NodeStorage) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let storage = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        (scratch, storage)
    }

    /// A disk that has room or has not, and what was written to it.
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
        assert!(reason.contains("make room on the disk of"), "{reason}");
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
