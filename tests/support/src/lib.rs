//! Test tools that need no node, so that the unit tests of `updraft` can use them without compiling it twice.

pub mod object_store;
pub mod relay;
pub mod schemas;
pub mod small_disk;

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use updraft_protocol::digest::Digest;

/// The longest that one step of a test may take. It only ends tests that hang: a slow machine must never reach it, and no
/// test may depend on what happens within it.
pub const DEADLINE: Duration = Duration::from_secs(180);

/// Interval between two polls of an awaited condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `poll` returns a value.
///
/// # Panics
/// If it finds nothing within the deadline.
pub fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < DEADLINE, "{what} did not happen within {} s", DEADLINE.as_secs());
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Polls until `poll` returns a value.
///
/// # Panics
/// If it takes longer than the deadline.
pub async fn until_found<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let started = std::time::Instant::now();
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(started.elapsed() < DEADLINE, "{what} did not happen");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until a stopped node releases its data directory, if it had one: its last threads outlive it, and write there
/// until they end.
///
/// # Panics
/// If they do not end.
pub async fn until_free(data_dir: &Path) {
    let started = std::time::Instant::now();
    let Ok(lock) = File::open(data_dir.join("lock")) else { return };
    while lock.try_lock().is_err() {
        assert!(started.elapsed() < DEADLINE, "a stopped node keeps {} locked", data_dir.display());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Closing it is not enough: a process that is being started has a copy of the descriptor for a moment.
    lock.unlock().expect("it is locked");
}

/// Starts a process.
///
/// A process that another thread starts has a copy of every open file until it runs its program. If a script was being
/// written just then, it cannot be run for a moment.
///
/// # Errors
/// If the system cannot start the process.
pub fn start(command: &mut Command) -> io::Result<Child> {
    loop {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => std::thread::sleep(POLL_INTERVAL),
            started => return started,
        }
    }
}

/// Creates a file and the directories above it.
///
/// # Panics
/// If the disk operation fails.
pub fn write(path: &Path, content: impl AsRef<[u8]>) {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).expect("writable");
    }
    fs::write(path, content).expect("writable");
}

/// Prints a note for the person who runs the tests.
#[expect(clippy::print_stderr, reason = "the reader of a test's output is whom this is for")]
pub fn print_note(text: &str) {
    eprintln!("{text}");
}

/// Bytes that no compression shrinks and no two seeds share.
pub fn noise(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length + 32);
    let mut block = Digest::of(seed.as_bytes());
    while bytes.len() < length {
        bytes.extend_from_slice(block.as_bytes());
        block = Digest::of(block.as_bytes());
    }
    bytes.truncate(length);
    bytes
}
