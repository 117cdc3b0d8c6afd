//! Links to directories, as junctions, which need no privilege. `current` is a junction to the active release.
//!
//! A junction is a directory, so a rename cannot replace it. It is retargeted in place, which the file system does in
//! one transaction.
//!
//! Where there are no junctions (FAT, some network drives, Wine), `current` is a file with the path of the release.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{OpenOptionsExt as _, symlink_file};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use updraft_platform_windows::{
    FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, absolute_target, relative_target, set_junction,
};

use crate::atomic::steps::{DiskStep, emit_step};
use crate::atomic::{parent_of, persist, with_temp_name, write};
use crate::bounded;

/// Maximum size in bytes of `current` when it is a plain file with the path of a release, as on file systems without
/// junctions.
const MAX_FILE_BYTES: u64 = 1024;

/// Codes of `winerror.h` for a file system without junctions: invalid function, not supported.
const NO_JUNCTION_ERRORS: [i32; 2] = [1, 50];

/// Atomically points `link` at `target`, which is relative to the link's directory.
///
/// # Errors
///
/// If the link cannot be replaced.
pub fn replace(link: &Path, target: &Path) -> io::Result<()> {
    let full = parent_of(link).join(target);
    let result = match fs::symlink_metadata(link) {
        Ok(metadata) if metadata.is_file() => Err(io::ErrorKind::Unsupported.into()),
        Ok(_) => retarget(link, &full),
        Err(_) => with_temp_name(parent_of(link), |name| create_junction(name, &full)).and_then(|((), temp)| {
            emit_step(|| DiskStep::Symlink { path: temp.to_path_buf(), target: target.into() });
            persist(temp, link)
        }),
    };
    match result {
        Err(error) if is_unsupported(&error) => {
            write(link, target.to_string_lossy().replace('\\', "/").as_bytes(), 0o644)
        }
        result => result,
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
        || error.raw_os_error().is_some_and(|code| NO_JUNCTION_ERRORS.contains(&code))
}

fn create_junction(link: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(link)?;
    retarget(link, target).inspect_err(|_| {
        // If the removal fails, the empty directory does no harm.
        let _ = fs::remove_dir(link);
    })
}

/// Points a junction, or an empty directory, at `target`.
fn retarget(link: &Path, target: &Path) -> io::Result<()> {
    let link = open(link)?;
    set_junction(&link, &std::path::absolute(target)?)?;
    link.set_modified(SystemTime::now())?;
    link.sync_all()
}

fn open(link: &Path) -> io::Result<File> {
    let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
    OpenOptions::new().write(true).custom_flags(flags).open(link)
}

/// Creates a junction if `target` is a directory, or else a symbolic link, which only administrators may create.
pub(super) fn create(link: &Path, target: &Path) -> io::Result<()> {
    let full = absolute_target(parent_of(link), target)?;
    if full.is_dir() {
        create_junction(link, &full)?;
    } else {
        symlink_file(full, link)?;
    }
    // Wine reports success without creating a link.
    fs::symlink_metadata(link).map(drop)
}

/// Removes a link to a directory or a file.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove(link: &Path) -> io::Result<()> {
    fs::remove_dir(link).or_else(|_| fs::remove_file(link))
}

/// Checks that the `current` link of an install directory can be created. Never fails on Windows, where a plain file
/// can stand in for the link.
///
/// # Errors
///
/// If the link cannot be created.
pub fn probe(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Reads the target of an install directory's `current` link, relative to that directory. Fails if `link` is neither a
/// link nor a plain file that holds a release's path.
///
/// # Errors
///
/// If there is no link at that path.
pub fn read(link: &Path) -> io::Result<PathBuf> {
    if fs::symlink_metadata(link)?.is_symlink() {
        return target(link).map(PathBuf::from);
    }
    let target = PathBuf::from(bounded::read_text(link, MAX_FILE_BYTES)?);
    let is_ours =
        target.components().count() == 2 && target.components().all(|name| matches!(name, Component::Normal(_)));
    if is_ours { Ok(target) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Resolves the `current` link to the real path of its release directory. A program started from that path still finds
/// its own files after the link is switched to another release.
pub fn follow(link: &Path) -> PathBuf {
    let Ok(target) = read(link) else { return link.to_owned() };
    // Some programs misread a path that mixes both separators.
    link.with_file_name("").join(target).components().collect()
}

/// The target of a link, relative to the link's directory, with `/` as the separator.
pub(super) fn target(link: &Path) -> io::Result<String> {
    Ok(relative_target(parent_of(link), &fs::read_link(link)?))
}
