//! Ownership check for a node with administrator rights, which may write and delete only in directories that no other
//! user can change. Such a user could make the node run their program, or plant a junction.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use updraft_platform_windows::{untrusted_replacer, untrusted_writer};

use super::access::is_root;

/// Error for a directory that another user can change. A node with administrator rights must not write there.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} can be changed by others ({who}): a node that runs as administrator installs only where no other user can write; choose a directory that does not exist yet, or run `takeown /a /f \"{path}\"` and `icacls \"{path}\" /inheritance:r /grant *S-1-5-18:(OI)(CI)F *S-1-5-32-544:(OI)(CI)F *S-1-5-32-545:(OI)(CI)RX`"
)]
pub struct UnsafeDirectory {
    path: PathBuf,
    /// The user or group that can change the directory, as its SID or SDDL alias.
    who: String,
}

/// Finds a directory through which another user could write in `path` or replace it. Always returns `None` unless this
/// process has administrator rights.
pub(crate) fn find_unsafe_dir(path: &Path) -> io::Result<Option<UnsafeDirectory>> {
    if !is_root() {
        return Ok(None);
    }
    for ancestor in path.ancestors() {
        let Ok(real) = fs::canonicalize(ancestor) else { continue };
        // A directory that does not exist yet is created with an ACL of its own.
        let who = if ancestor == path { untrusted_writer(&real)? } else { untrusted_replacer(&real)? };
        if let Some(who) = who {
            return Ok(Some(UnsafeDirectory { path: ancestor.to_owned(), who }));
        }
    }
    Ok(None)
}
