//! The lock on a data directory: one node at a time.
//!
//! The kernel's lock on the open file counts, not the file's existence, so that a killed node
//! leaves nothing to clean up. The file is written in place, unlike all other state: replacing it
//! would give a second node an unlocked file of the same name.

use std::fs::{File, TryLockError};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use updraft_platform::bounded;
use updraft_platform::file::open_private;

use super::error::StoreError;

/// Maximum number of bytes read from the lock file to find its owner's process id.
const MAX_PID_BYTES: u64 = 16;
/// Time to wait for the lock. A killed node holds it until its last thread has ended.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The lock on a data directory, held until this value is dropped.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    file: File,
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process shares it between `fork` and `exec`, and would keep the lock.
        // If unlocking fails, the lock only lasts that moment longer.
        let _ = self.file.unlock();
    }
}

impl DirectoryLock {
    /// Locks `directory` for this process.
    pub(super) fn acquire(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join("lock");
        let failed = StoreError::io("lock", &path);
        let mut file = open_private(&path).map_err(&failed)?;
        let began = Instant::now();
        loop {
            match file.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
                Err(TryLockError::WouldBlock) => {
                    let pid = bounded::read_text(&path, MAX_PID_BYTES).ok().and_then(|text| text.trim().parse().ok());
                    return Err(StoreError::Locked { path: directory.to_owned(), pid });
                }
                Err(TryLockError::Error(source)) => return Err(failed(source)),
            }
        }
        // The process id is only for messages, and writing it fails on a full disk.
        let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        Ok(Self { file })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_node_is_refused_with_the_pid_of_the_first() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = DirectoryLock::acquire(directory.path()).expect("nobody holds it");
        let error = DirectoryLock::acquire(directory.path()).expect_err("held");
        assert!(matches!(&error, StoreError::Locked { pid: Some(pid), .. } if *pid == std::process::id()));
        assert!(error.to_string().contains(&format!("process {}", std::process::id())), "{error}");
        drop(first);
        DirectoryLock::acquire(directory.path()).expect("free again");
    }

    #[test]
    fn a_program_that_is_being_started_keeps_nothing_locked() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let held = DirectoryLock::acquire(directory.path()).expect("nobody holds it");
        // The descriptor that a child has between `fork` and `exec`.
        let _shared = held.file.try_clone().expect("another descriptor of the same open file");
        drop(held);
        DirectoryLock::acquire(directory.path()).expect("free again");
    }

    #[test]
    fn a_full_disk_does_not_prevent_locking() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        updraft_platform::file::symlink("/dev/full", directory.path().join("lock")).expect("writable");
        DirectoryLock::acquire(directory.path()).expect("nobody holds it");
    }

    #[test]
    fn a_lock_file_left_by_a_killed_node_does_not_block() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("lock"), "4294967295 and more than a pid\n").expect("written");
        let _held = DirectoryLock::acquire(directory.path()).expect("no process holds it");
        let text = std::fs::read_to_string(directory.path().join("lock")).expect("readable");
        assert_eq!(text, format!("{}\n", std::process::id()));
    }
}
