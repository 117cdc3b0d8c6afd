//! Safe wrappers for the Win32 calls that no other crate wraps safely, and the rules that are built on them. The rules
//! are here because the tests of this package run on Windows and in Wine.
//!
//! On other systems this crate is empty.

#![cfg(windows)]

mod access;
mod console;
mod event_log;
mod files;
mod firewall;
mod jobs;
mod links;
mod memory;
mod named_event;
mod network;
mod processes;
mod rights;
mod services;
mod trust;

use std::ffi::OsStr;
use std::io;
use std::os::windows::ffi::OsStrExt as _;
use std::os::windows::io::{FromRawHandle as _, OwnedHandle};

pub use access::{create_dir, is_administrator, listen};
pub use console::{ConsoleEchoGuard, enable_ansi};
pub use event_log::report_event;
pub use files::{FileIdentity, free_bytes, identify, retry_if_busy, set_junction, set_sparse};
pub use firewall::FirewallRule;
pub use jobs::JobObject;
pub use links::{absolute_target, relative_target};
pub use memory::free_memory;
pub use named_event::NamedEvent;
pub use network::is_metered;
pub use processes::{programs, terminate, wait_for_exit};
pub use services::{ServiceFailure, restart_service, stop_service, wait_until_running};
pub use trust::{
    PRIVATE_SDDL, PathTrust, check_origin, check_path, has_untrusted_writer, is_exposed, make_private, needs_record,
};
use windows_sys::Win32::Foundation::HANDLE;
/// Flags for `std::fs::OpenOptions`, to open directories, links themselves, and files that are shared with other
/// processes.
pub use windows_sys::Win32::Storage::FileSystem::{
    FILE_ATTRIBUTE_REPARSE_POINT, FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES,
    FILE_SHARE_READ, FILE_SHARE_WRITE,
};
/// Flag for `std::os::windows::process::CommandExt`, to start a program without a console window.
pub use windows_sys::Win32::System::Threading::CREATE_NO_WINDOW;
use windows_sys::core::BOOL;

/// Encodes `text` as NUL-terminated UTF-16.
fn wide(text: impl AsRef<OsStr>) -> Vec<u16> {
    text.as_ref().encode_wide().chain([0]).collect()
}

/// Converts the `BOOL` that a Win32 call returned into a result.
fn check(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Converts the error code that a Win32 call returned into a result.
fn check_code(code: u32) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code.cast_signed())) }
}

/// Takes ownership of a handle that a Win32 call just returned. A null handle yields the error of that call.
fn owned(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle was created for this caller, and no other code closes it.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}
