//! `current`, the link to the release that runs: a symbolic link, which a rename replaces.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::file::symlink;
use crate::atomic::steps::{DiskStep, emit_step};
use crate::atomic::{parent_of, persist, with_temp_name};

/// Atomically points the symbolic link `link` at `target`, replacing any earlier link.
///
/// # Errors
///
/// If the link cannot be replaced.
pub fn replace(link: &Path, target: &Path) -> io::Result<()> {
    let ((), temp) = with_temp_name(parent_of(link), |name| symlink(target, name))?;
    emit_step(|| DiskStep::Symlink { path: temp.to_path_buf(), target: target.into() });
    persist(temp, link)
}

/// The target of `link`, relative to its directory. Fails if `link` is not a link.
///
/// # Errors
///
/// If there is no link at that path.
pub fn read(link: &Path) -> io::Result<PathBuf> {
    fs::read_link(link)
}

/// Returns the directory from which to start the programs of the current release. On Unix, that is `link` itself.
pub fn follow(link: &Path) -> PathBuf {
    link.to_owned()
}

/// Removes a link.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove(link: &Path) -> io::Result<()> {
    fs::remove_file(link)
}

/// Checks that the file system supports symbolic links: creates one at `link`, and removes it.
///
/// # Errors
///
/// If the link cannot be created.
pub fn probe(link: &Path) -> io::Result<()> {
    match symlink("current", link) {
        // A link that a crash left is proof enough.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::remove_file(link),
    }
}
