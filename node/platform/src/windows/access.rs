//! Users, permissions, and explanations of file system errors.

use std::fs::File;
use std::io;
use std::path::Path;

pub use crate::common::is_disk_full;

/// Advice on how to run a command with administrator rights.
pub const ELEVATION_ADVICE: &str = "run the command in a terminal of an administrator";

/// Opens the regular file at a path that a user supplied.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_named(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a file")) }
}

/// The name of the user who runs this command.
pub fn invoking_user() -> Option<String> {
    std::env::var("USERNAME").ok()
}

/// Whether this process has administrator rights.
pub fn is_root() -> bool {
    updraft_platform_windows::is_administrator()
}

/// Returns the user as whom this process must act to change a node's files. Always `None` on Windows, where
/// administrators need no switch of user.
pub fn other_owner(_: &Path) -> Option<String> {
    None
}

/// Does nothing: a new file inherits the ACL of its directory.
///
/// # Errors
///
/// If the owner cannot be changed.
pub fn give_to_owner(_: &Path, _: &Path) -> io::Result<()> {
    Ok(())
}

/// Does nothing and returns `None`. Windows needs no switch of user, because a new file inherits the ACL of its
/// directory.
pub fn become_owner(_: &Path) -> Option<String> {
    None
}

/// Runs `work` as the current user. Windows needs no switch of user, because a new file inherits the ACL of its
/// directory.
pub fn as_owner<T: Send>(_: &Path, work: impl FnOnce() -> T + Send) -> T {
    work()
}

/// Finds files that the node cannot use because another user owns them. Always `None` on Windows.
pub fn foreign_files(_: &Path) -> Option<(String, u64)> {
    None
}

/// Checks that this process may create files in `directory`, or create the directory itself. The error explains why
/// not.
///
/// # Errors
///
/// If this process may not write there.
pub fn may_write(directory: &Path) -> Result<(), String> {
    let Some(ancestor) = directory.ancestors().find(|ancestor| ancestor.exists()) else { return Ok(()) };
    check_write(ancestor).map_err(|error| explain(ancestor, &error))
}

/// Checks that this process may create files in `directory`.
///
/// # Errors
///
/// If this process may not write there.
pub fn check_write(directory: &Path) -> io::Result<()> {
    tempfile::tempfile_in(directory).map(drop)
}

/// Whether the file system of `path` forbids running programs. Never so on Windows.
pub fn is_noexec(_: &Path) -> bool {
    false
}

/// Formats an I/O error, with its likely cause and a remedy.
pub fn explain(_: &Path, error: &io::Error) -> String {
    match explanation(error) {
        Some(why) => format!("{error}: {why}"),
        None => error.to_string(),
    }
}

fn explanation(error: &io::Error) -> Option<&'static str> {
    // Error codes of `winerror.h`.
    let text = match error.raw_os_error()? {
        5 => "this user has no right to it, or a program uses it; run the command as administrator",
        19 => "the disk is write-protected",
        32 | 33 => "another program uses it; a virus scanner should leave this directory alone",
        39 | 112 => "the disk is full; free some space there",
        206 => "the path is too long; use a directory nearer to the root of the disk",
        1314 => "only administrators may do that",
        _ => return None,
    };
    Some(text)
}
