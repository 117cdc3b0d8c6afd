//! The rule of trust for paths: a process with administrator rights uses a path only if no other user can change what
//! it leads to (decision 64).
//!
//! Each component is opened without following links, from the root down, and judged by the security descriptor of that
//! handle. A component that has passed cannot be replaced, so the next one may be opened by its path.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use windows_sys::Win32::Storage::FileSystem::{READ_CONTROL, WRITE_DAC};

use crate::access::{read_sddl, set_dacl, trusted_users};
use crate::rights::{AceScope, DELETE, READ_OR_WRITE, REPLACE, TrustedUsers, WRITE};
use crate::{FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES};

/// Maximum number of links that are followed to resolve one path. Windows has the same limit.
const MAX_LINKS: usize = 63;
/// The directories that Windows makes in the root of its own drive.
const SYSTEM_DIRECTORIES: [&str; 5] = ["Windows", "Users", "ProgramData", "Program Files", "Program Files (x86)"];

/// ACL of a private directory: full access for `SYSTEM`, administrators and the owner.
pub const PRIVATE_SDDL: &str = "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)";

/// The result of checking a path. Users and groups are named by their SID or SDDL alias.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathTrust {
    /// The path exists, and only trusted users can change it.
    Trusted,
    /// The component `path` does not exist. If `is_contested`, an untrusted user can create it at any moment.
    Missing { path: PathBuf, is_contested: bool },
    /// An untrusted user has made the component `path`, or has taken it over.
    ForeignOwner { path: PathBuf, who: String },
    /// The ACL of the component `path` lets an untrusted user change it.
    Writable { path: PathBuf, who: String },
    /// An untrusted user may have moved the component `path` to its place, and may still have it open for writing.
    UnknownOrigin { path: PathBuf },
}

/// One component of a path, as its own handle shows it.
#[derive(Debug, Clone)]
struct PathEntry {
    sddl: String,
    /// The target, if the entry is a junction or a symbolic link.
    link: Option<PathBuf>,
}

fn open(path: &Path, access: u32) -> io::Result<File> {
    let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
    OpenOptions::new().access_mode(READ_CONTROL | FILE_READ_ATTRIBUTES | access).custom_flags(flags).open(path)
}

/// Reads the entry at `path`. Returns `None` if there is none.
fn inspect(path: &Path) -> io::Result<Option<PathEntry>> {
    let read = open(path, 0).and_then(|file| {
        let link = file.metadata()?.is_symlink().then(|| fs::read_link(path)).transpose()?;
        Ok(PathEntry { sddl: read_sddl(&file)?, link })
    });
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        Ok(entry) => Ok(Some(entry)),
    }
}

/// Checks that no untrusted user can replace a component of `path`, or write in its last one.
///
/// # Errors
///
/// Fails if a component cannot be inspected, or links form a loop.
pub fn check_path(path: &Path) -> io::Result<PathTrust> {
    check_origin(path, &|_| true)
}

/// Like [`check_path`], and `is_known` must vouch for each component that [needs a record](needs_record). An owner does
/// not prove who made a directory: a user can move one that belongs to the system, such as from that user's profile.
///
/// # Errors
///
/// Fails if a component cannot be inspected, or links form a loop.
pub fn check_origin(path: &Path, is_known: &dyn Fn(&Path) -> bool) -> io::Result<PathTrust> {
    walk(&std::path::absolute(path)?, &trusted_users()?, &inspect, is_known, MAX_LINKS)
}

/// Whether an untrusted user can have put an entry at the absolute `path`. That always holds in the root of a drive:
/// Windows opens it to all users, and it may have been closed only later.
pub fn needs_record(path: &Path) -> bool {
    path.parent().is_some_and(|parent| {
        parent.parent().is_none() || !matches!(has_untrusted(parent, WRITE, AceScope::Object), Ok(false))
    })
}

/// Whether Windows has made the directory `path` before any user existed.
fn is_system_directory(path: &Path) -> bool {
    let drive = std::env::var("SystemDrive").unwrap_or_else(|_| "C:".to_owned());
    let path = path.to_string_lossy();
    let path = path.trim_start_matches(r"\\?\");
    SYSTEM_DIRECTORIES.iter().any(|name| path.eq_ignore_ascii_case(&format!(r"{drive}\{name}")))
}

fn walk(
    path: &Path,
    users: &TrustedUsers,
    inspect: &dyn Fn(&Path) -> io::Result<Option<PathEntry>>,
    is_known: &dyn Fn(&Path) -> bool,
    links_left: usize,
) -> io::Result<PathTrust> {
    let mut current = PathBuf::new();
    let mut rest = path.components();
    let mut is_contested = false;
    while let Some(component) = rest.next() {
        current.push(component);
        if matches!(component, Component::Prefix(_)) {
            continue;
        }
        let Some(PathEntry { sddl, link }) = inspect(&current)? else {
            return Ok(PathTrust::Missing { path: current, is_contested });
        };
        if let Some(who) = users.foreign_owner(&sddl) {
            return Ok(PathTrust::ForeignOwner { path: current, who });
        }
        let is_last = rest.clone().next().is_none();
        let (wanted, scope) = match component {
            // A user with write access to a link can change its target.
            _ if link.is_some() => (WRITE, AceScope::Object),
            _ if is_last => (WRITE, AceScope::WithChildren),
            // On most drives all users have the right to delete the root, but Windows never lets them use it.
            Component::RootDir => (REPLACE & !DELETE, AceScope::Object),
            _ => (REPLACE, AceScope::Object),
        };
        if let Some(who) = users.foreign_trustee(&sddl, wanted, scope) {
            return Ok(PathTrust::Writable { path: current, who });
        }
        let is_in_root = current.parent().is_some_and(|parent| parent.parent().is_none());
        if (is_contested || is_in_root) && !is_system_directory(&current) && !is_known(&current) {
            return Ok(PathTrust::UnknownOrigin { path: current });
        }
        if let Some(target) = link {
            let links_left = links_left.checked_sub(1).ok_or_else(|| io::Error::other("its links form a loop"))?;
            current.pop();
            return walk(&std::path::absolute(current.join(target).join(rest))?, users, inspect, is_known, links_left);
        }
        is_contested = users.foreign_trustee(&sddl, WRITE, AceScope::Object).is_some();
    }
    Ok(PathTrust::Trusted)
}

/// Whether an untrusted user may write in the directory at `path`, or in new entries that inherit its ACL.
///
/// # Errors
///
/// Fails if the directory cannot be inspected.
pub fn has_untrusted_writer(path: &Path) -> io::Result<bool> {
    has_untrusted(&fs::canonicalize(path)?, WRITE, AceScope::WithChildren)
}

/// Whether an untrusted user owns the entry at `path`, or may read or change it.
///
/// # Errors
///
/// Fails if the entry cannot be inspected.
pub fn is_exposed(path: &Path) -> io::Result<bool> {
    has_untrusted(path, READ_OR_WRITE, AceScope::Object)
}

fn has_untrusted(path: &Path, wanted: u32, scope: AceScope) -> io::Result<bool> {
    let users = trusted_users()?;
    let sddl = read_sddl(&open(path, 0)?)?;
    Ok(users.foreign_owner(&sddl).or_else(|| users.foreign_trustee(&sddl, wanted, scope)).is_some())
}

/// Makes a directory and all below it private again: each entry that untrusted users may read or change gets
/// [`PRIVATE_SDDL`]. Stops at the first entry that another user has made, and returns it unchanged.
///
/// # Errors
///
/// Fails if an entry cannot be inspected, or its ACL cannot be set.
pub fn make_private(directory: &Path) -> io::Result<PathTrust> {
    let users = trusted_users()?;
    let directory = std::path::absolute(directory)?;
    match walk(&directory, &users, &inspect, &|_| true, MAX_LINKS)? {
        PathTrust::Trusted => {}
        PathTrust::Writable { path, .. } if path == directory => {}
        untrusted => return Ok(untrusted),
    }
    let mut pending = vec![directory];
    while let Some(path) = pending.pop() {
        // A running node removes its temporary files meanwhile.
        match make_entry_private(&path, &users, &mut pending) {
            Ok(PathTrust::Trusted | PathTrust::Missing { is_contested: false, .. }) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            untrusted => return untrusted,
        }
    }
    Ok(PathTrust::Trusted)
}

/// Repairs the ACL of one entry, and then adds its own entries to `pending`: no other user can add one any more.
fn make_entry_private(path: &Path, users: &TrustedUsers, pending: &mut Vec<PathBuf>) -> io::Result<PathTrust> {
    // Another user can deny the right to change the ACL, and must then still be named as the owner.
    let file = open(path, WRITE_DAC).or_else(|_| open(path, 0))?;
    let sddl = read_sddl(&file)?;
    if let Some(who) = users.foreign_owner(&sddl) {
        return Ok(PathTrust::ForeignOwner { path: path.to_owned(), who });
    }
    if !file.metadata()?.is_symlink() && users.foreign_trustee(&sddl, READ_OR_WRITE, AceScope::WithChildren).is_some() {
        set_dacl(&file, PRIVATE_SDDL)?;
    }
    // Read again: until the repair, another user could turn an empty directory into a junction.
    if file.metadata()?.is_symlink() {
        return walk(path, users, &inspect, &|_| true, MAX_LINKS);
    }
    if file.metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            pending.push(entry?.path());
        }
    }
    Ok(PathTrust::Trusted)
}

#[cfg(test)]
mod tests;
