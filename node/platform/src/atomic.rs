//! The only way that a state file is replaced: a temporary file in the same directory, written,
//! fsynced, renamed over the old one, and the directory fsynced.
//!
//! A reader sees the old bytes or the new ones, even after a `kill -9` or a power cut. A crash may leave a temporary
//! file whose name starts with [`TEMP_PREFIX`]; [`remove_leftovers`] clears those at start-up. No other code in the
//! node may write a state file in place.

pub mod steps;

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::Path;
use std::time::SystemTime;

use tempfile::{Builder, TempPath};

use self::steps::{DiskStep, emit_step};
use crate::dir::Dir;
use crate::file::{self, FileKind, FileStat, create_new, create_public_dir, set_mode, sync_directory};

/// Name prefix of every temporary file and link. The name of a state file must never start with this prefix.
pub const TEMP_PREFIX: &str = ".updraft-tmp-";

/// Whether `name` starts with the prefix of Updraft's temporary files.
pub fn is_temp_name(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(TEMP_PREFIX.as_bytes())
}

/// The parent directory of `path`, or `.` if the path names none.
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Calls `create` with a temporary name in `dir`. The new entry is removed on drop unless it is persisted.
///
/// # Errors
///
/// If `create` fails.
pub fn with_temp_name<T>(dir: &Path, create: impl FnMut(&Path) -> io::Result<T>) -> io::Result<(T, TempPath)> {
    Ok(Builder::new().prefix(TEMP_PREFIX).make_in(dir, create)?.into_parts())
}

/// # Errors
///
/// If the entry cannot be moved.
pub fn persist(temp: TempPath, path: &Path) -> io::Result<()> {
    persist_unsynced(temp, path)?;
    sync_dir(parent_of(path))
}

fn persist_unsynced(temp: TempPath, path: &Path) -> io::Result<()> {
    file::rename(&temp, path)?;
    emit_step(|| DiskStep::Rename { from: temp.to_path_buf(), to: path.into() });
    // The temporary name is gone, so skip its removal.
    let _ = temp.keep();
    Ok(())
}

/// Replaces the file at `path` by `bytes`, with permissions `mode` (`0o600`, `0o644`; the process's umask still
/// applies). After `Ok` the new bytes survive a power cut.
///
/// # Errors
///
/// If the file cannot be written.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_synced(path, mode, |_| Ok(bytes.to_vec()))
}

/// Atomically writes a file whose copies can be detected with [`is_copy`]. The file's creation time is written as its
/// first line, before `bytes`. A copy has another creation time, which no tool can set.
///
/// # Errors
///
/// If the file cannot be written.
pub fn write_original(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_synced(path, mode, |new| Ok([birth_line(new)?.as_bytes(), bytes].concat()))
}

/// Whether the file at `path` is a copy, and not the original that [`write_original`] wrote.
///
/// # Errors
///
/// If the file cannot be read.
pub fn is_copy(path: &Path) -> io::Result<bool> {
    let mut stated = String::new();
    BufReader::new(File::open(path)?).read_line(&mut stated)?;
    Ok(stated != birth_line(path)?)
}

/// Replaces the file at `path` without a sync, so a power cut may corrupt it. Only for files that can be recreated.
///
/// # Errors
///
/// If the file cannot be written.
pub fn write_unsynced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    persist_unsynced(write_temp(path, mode, |_| Ok(bytes.to_vec()))?.1, path)
}

/// A line with the creation time of a file, or with its inode number if the system does not record that time.
fn birth_line(path: &Path) -> io::Result<String> {
    let since = file::birth_time(path).and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    let Some(since) = since else { return Ok(format!("file {}\n", FileStat::at(path)?.id.1)) };
    Ok(format!("born {}\n", since.as_nanos()))
}

/// Writes the temporary file that will replace `path`. `make` receives the temporary path.
fn write_temp(path: &Path, mode: u32, make: impl FnOnce(&Path) -> io::Result<Vec<u8>>) -> io::Result<(File, TempPath)> {
    let (mut file, temp) = with_temp_name(parent_of(path), |name| create_new(name, mode))?;
    emit_step(|| DiskStep::CreateFile(temp.to_path_buf()));
    let bytes = make(&temp)?;
    file.write_all(&bytes)?;
    emit_step(|| DiskStep::Append { path: temp.to_path_buf(), bytes: &bytes });
    Ok((file, temp))
}

fn write_synced(path: &Path, mode: u32, content: impl FnOnce(&Path) -> io::Result<Vec<u8>>) -> io::Result<()> {
    let (file, temp) = write_temp(path, mode, content)?;
    file.sync_all()?;
    emit_step(|| DiskStep::SyncFile(temp.to_path_buf()));
    drop(file);
    persist(temp, path)
}

/// Syncs `directory`, so that the creation, renaming and removal of its entries survive a power cut.
///
/// # Errors
///
/// If the disk does not confirm the sync.
pub fn sync_dir(directory: &Path) -> io::Result<()> {
    sync_directory(directory)?;
    emit_step(|| DiskStep::SyncDir(directory.into()));
    Ok(())
}

/// Creates the directory at `path` and its missing ancestors, accessible to all users. Syncs their parent directories,
/// so after `Ok` all new entries in those parents survive a power cut.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn make_dirs(path: &Path) -> io::Result<()> {
    match create_public_dir(path) {
        Ok(()) => {}
        // The process that created it may have been killed before the sync.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {
            return match sync_dir(parent_of(path)) {
                // The directory existed already, in a parent that belongs to another user.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                synced => synced,
            };
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.parent().is_some() => {
            make_dirs(parent_of(path))?;
            match create_public_dir(path) {
                // No further retries: some file systems, such as `/proc`, always return `NotFound`.
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Err(error) => return Err(error),
    }
    emit_step(|| DiskStep::MakeDir(path.into()));
    sync_dir(parent_of(path))
}

/// Makes an empty directory that need not survive a power cut.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn make_dir(path: &Path) -> io::Result<()> {
    create_public_dir(path)?;
    emit_step(|| DiskStep::MakeDir(path.into()));
    Ok(())
}

/// Removes a directory and its contents, without following links and without a sync. A crash may leave a partial tree,
/// so never call this on a path whose name marks the tree as complete.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let removed = match file::remove_dir_all(path) {
        // Releases may have directories that their own owner may not write in.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Dir::open_nofollow(path).and_then(|tree| make_writable(&tree)).and_then(|()| file::remove_dir_all(path))
        }
        removed => removed,
    };
    match removed {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    emit_step(|| DiskStep::RemoveTree(path.into()));
    Ok(())
}

/// Lets the owner write in a directory and in all below it.
fn make_writable(directory: &Dir) -> io::Result<()> {
    set_mode(directory.file(), 0o700)?;
    for entry in directory.entries()? {
        if let (name, FileKind::Directory) = entry? {
            make_writable(&directory.dir(&name)?)?;
        }
    }
    Ok(())
}

/// Moves `from` to `to` (same file system) and makes both directories' entries durable.
///
/// # Errors
///
/// If the entry cannot be moved.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    file::rename(from, to)?;
    emit_step(|| DiskStep::Rename { from: from.into(), to: to.into() });
    let source = parent_of(from);
    let target = parent_of(to);
    sync_dir(target)?;
    if source == target { Ok(()) } else { sync_dir(source) }
}

/// Removes the file at `path`, and syncs its directory. Returns `false` if the file did not exist.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove(path: &Path) -> io::Result<bool> {
    let removed = remove_unsynced(path)?;
    if removed {
        sync_dir(parent_of(path))?;
    }
    Ok(removed)
}

/// Like [`remove`], but without a sync: the file may reappear after a power cut.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove_unsynced(path: &Path) -> io::Result<bool> {
    match file::remove_file(path) {
        Ok(()) => {
            emit_step(|| DiskStep::RemoveFile(path.into()));
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Removes the temporary files and directories that a crash left in `directory`. Only for directories that no other
/// process writes.
///
/// # Errors
///
/// If an entry cannot be removed.
pub fn remove_leftovers(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_temp_name(&entry.file_name()) {
            let path = entry.path();
            let is_dir = entry.file_type()?.is_dir();
            let removed = if is_dir { file::remove_dir_all(&path) } else { file::remove_file(&path) };
            removed?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
