//! Entry point of the `updraft` program.

use mimalloc::MiMalloc;

/// Blocks are so large that the system's allocator would call the kernel for each one (decision 21).
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    updraft::main()
}
