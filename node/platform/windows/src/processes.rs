//! The processes of the machine.

use std::ffi::OsString;
use std::io;
use std::os::windows::ffi::OsStringExt as _;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::path::PathBuf;

use windows_sys::Win32::System::ProcessStatus::K32EnumProcesses;
use windows_sys::Win32::System::Threading::{
    INFINITE, OpenProcess, PROCESS_NAME_WIN32, PROCESS_QUERY_LIMITED_INFORMATION, PROCESS_SYNCHRONIZE,
    PROCESS_TERMINATE, QueryFullProcessImageNameW, TerminateProcess, WaitForSingleObject,
};

use crate::check;

/// Maximum length of a path, in UTF-16 code units.
const MAX_PATH_CHARS: usize = 32_768;
/// Initial capacity of the buffer for process ids.
const INITIAL_CAPACITY: usize = 1024;

fn open(id: u32, rights: u32) -> io::Result<OwnedHandle> {
    // SAFETY: an unknown id only makes the call fail.
    crate::owned(unsafe { OpenProcess(rights, 0, id) })
}

/// The id and executable path of every process that this user may inspect.
///
/// # Errors
///
/// Fails if the processes cannot be enumerated.
pub fn programs() -> io::Result<Vec<(u32, PathBuf)>> {
    Ok(ids()?.into_iter().filter_map(|id| Some((id, program(id).ok()?))).collect())
}

fn ids() -> io::Result<Vec<u32>> {
    let mut ids = vec![0; INITIAL_CAPACITY];
    loop {
        let capacity = u32::try_from(ids.len() * size_of::<u32>()).map_err(io::Error::other)?;
        let mut used = 0;
        // SAFETY: `ids` holds `capacity` bytes, and `used` is a valid out-pointer.
        check(unsafe { K32EnumProcesses(ids.as_mut_ptr(), capacity, &raw mut used) })?;
        if used < capacity {
            ids.truncate(usize::try_from(used).unwrap_or_default() / size_of::<u32>());
            return Ok(ids);
        }
        // The buffer is full, so there may be more processes.
        ids.resize(ids.len() * 2, 0);
    }
}

fn program(id: u32) -> io::Result<PathBuf> {
    let process = open(id, PROCESS_QUERY_LIMITED_INFORMATION)?;
    let mut path = vec![0; MAX_PATH_CHARS];
    let mut length = u32::try_from(path.len()).map_err(io::Error::other)?;
    let handle = process.as_raw_handle();
    // SAFETY: the process is open, and `path` holds `length` characters.
    check(unsafe { QueryFullProcessImageNameW(handle, PROCESS_NAME_WIN32, path.as_mut_ptr(), &raw mut length) })?;
    path.truncate(usize::try_from(length).unwrap_or_default());
    Ok(OsString::from_wide(&path).into())
}

/// Terminates the process `id`. Its exit code is 0, so that the exit does not look like a failure.
///
/// # Errors
///
/// Fails if the process does not exist or this user may not terminate it.
pub fn terminate(id: u32) -> io::Result<()> {
    let process = open(id, PROCESS_TERMINATE)?;
    // SAFETY: the process is open.
    check(unsafe { TerminateProcess(process.as_raw_handle(), 0) })
}

/// Blocks until a process has exited.
///
/// # Errors
///
/// Fails if the process does not exist or cannot be opened.
pub fn wait_for_exit(id: u32) -> io::Result<()> {
    let process = open(id, PROCESS_SYNCHRONIZE)?;
    // SAFETY: the process is open.
    unsafe { WaitForSingleObject(process.as_raw_handle(), INFINITE) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_listed_with_its_program() {
        let own = std::env::current_exe().expect("it has one");
        let found = programs().expect("listed").into_iter().find(|(id, _)| *id == std::process::id());
        assert_eq!(found.expect("it runs").1.file_name(), own.file_name());
    }

    #[test]
    fn a_terminated_process_is_waited_for() {
        let child = std::process::Command::new("ping").args(["-n", "600", "127.0.0.1"]).spawn();
        let mut child = child.expect("every Windows has it");
        terminate(child.id()).expect("it is ours");
        wait_for_exit(child.id()).expect("it is still known");
        assert!(child.wait().expect("it is ours").success());
    }
}
