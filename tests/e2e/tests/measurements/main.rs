//! Resources over time and over many nodes. Most of it takes minutes and is run by name.
#![allow(clippy::print_stdout, reason = "a measurement prints what it measured")]

use cap::Cap;
use mimalloc::MiMalloc;
use tokio::sync::Mutex;
use updraft_platform::descriptors;

mod idle;
mod large_fleet;
mod scale;
mod soak;
mod unpacking;
mod update;

/// The program's allocator, with a count of allocated bytes: resident memory says little about what is kept.
#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

/// Runs one test at a time, because the whole process is measured.
static ALONE: Mutex<()> = Mutex::const_new(());

/// A runtime whose threads suffice for the disks of so many nodes.
fn runtime(nodes: usize) -> tokio::runtime::Runtime {
    descriptors::raise_limit().expect("up to the maximum it may be raised");
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(nodes * 8 + 64)
        .thread_stack_size(1 << 20)
        .enable_all()
        .build()
        .expect("a runtime")
}

/// The number in an environment variable, or `otherwise`.
fn number(name: &str, otherwise: usize) -> usize {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}

/// Files and sockets that this process has open.
fn open_descriptors() -> usize {
    // The listing itself has one open.
    std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count().saturating_sub(1))
}
