//! Entry point of the `updraft` program.

use mimalloc::MiMalloc;

/// The global allocator. Download blocks are so large that the system's allocator would make a system call for each one
/// (decision 21).
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    updraft::main()
}
