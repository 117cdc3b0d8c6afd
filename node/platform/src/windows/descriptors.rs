//! The limit on open files and sockets.

use std::io;

/// Returns `u64::MAX`: Windows has no limit to raise.
///
/// # Errors
///
/// Never fails on Windows.
pub fn raise_limit() -> io::Result<u64> {
    Ok(u64::MAX)
}
