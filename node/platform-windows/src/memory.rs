//! The memory of the machine.

use std::mem::zeroed;

use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};

use crate::check;

/// Bytes of memory that programs can still get.
pub fn free_memory() -> Option<u64> {
    // SAFETY: it is plain data, for which zeros are valid.
    let mut status: MEMORYSTATUSEX = unsafe { zeroed() };
    status.dwLength = u32::try_from(size_of_val(&status)).ok()?;
    // SAFETY: `status` says its own length.
    check(unsafe { GlobalMemoryStatusEx(&raw mut status) }).ok()?;
    Some(status.ullAvailPhys)
}
