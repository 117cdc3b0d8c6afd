//! The calls of Windows for which there is no safe crate. Each function wraps one of them, and is safe for every caller.
//!
//! On other systems this is empty.

#![cfg(windows)]

mod access;
mod console;
mod event_log;
mod files;
mod jobs;
mod memory;
mod named_event;
mod processes;
mod rights;

pub use access::{create_dir, is_administrator, listen};
pub use console::{ConsoleEchoGuard, enable_ansi};
pub use event_log::report_event;
pub use files::{FileIdentity, free_bytes, identify, set_junction};
pub use jobs::JobObject;
pub use memory::free_memory;
pub use named_event::NamedEvent;
pub use processes::{programs, terminate, wait_for_exit};
pub use rights::{inherited_writer, untrusted_replacer, untrusted_writer};

/// How `std::fs::OpenOptions` opens directories, links themselves, and files that others may use meanwhile.
pub use windows_sys::Win32::Storage::FileSystem::{
    FILE_ATTRIBUTE_REPARSE_POINT, FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES,
    FILE_SHARE_READ, FILE_SHARE_WRITE,
};
/// How `std::os::windows::process::CommandExt` starts a program whose console has no window.
pub use windows_sys::Win32::System::Threading::CREATE_NO_WINDOW;

use std::ffi::OsStr;
use std::io;
use std::os::windows::ffi::OsStrExt as _;
use std::os::windows::io::{FromRawHandle as _, OwnedHandle};

use windows_sys::Win32::Foundation::HANDLE;
use windows_sys::core::BOOL;

/// Text as these calls take it.
fn wide(text: impl AsRef<OsStr>) -> Vec<u16> {
    text.as_ref().encode_wide().chain([0]).collect()
}

/// What a call that answers with a truth value came to.
fn check(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Takes over a handle that a call just made, or null where it failed.
fn owned(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: it was made for this caller, and nobody else closes it.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}
