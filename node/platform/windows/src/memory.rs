//! The memory of the machine.

use std::mem::zeroed;

use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};

use crate::check;

/// Bytes of physical memory that are available; `None` if Windows cannot be queried.
pub fn free_memory() -> Option<u64> {
    // SAFETY: the struct is plain data, for which zeros are valid.
    let mut status: MEMORYSTATUSEX = unsafe { zeroed() };
    status.dwLength = u32::try_from(size_of_val(&status)).ok()?;
    // SAFETY: `status.dwLength` is the size of `status`.
    check(unsafe { GlobalMemoryStatusEx(&raw mut status) }).ok()?;
    Some(status.ullAvailPhys)
}
