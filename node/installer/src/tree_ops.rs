//! Moves, copies and removes entries of release trees. No function here follows a link: the program's user may write in
//! these directories.

use std::collections::BTreeSet;
use std::io;

use updraft_platform::dir::Dir;
use updraft_platform::file::{FileKind, FileStat, copy_owner, set_mode};

/// The mode bit that lets an owner create and remove entries in a directory.
const OWNER_WRITE: u32 = 0o200;

/// The ancestor directories of `path`, the outermost first.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(move |(end, _)| &path[..end])
}

/// Creates the missing ancestors of `path`.
pub(super) fn create_parents(root: &Dir, path: &[u8]) -> io::Result<()> {
    ancestors(path).try_for_each(|directory| root.create_dir(directory, 0o755).map(drop))
}

/// Returns open handles to those of `path` and its ancestors that are directories without write permission for the
/// owner. Other directories are not kept open, because Windows cannot reuse the name of a removed directory while it is
/// open.
pub(super) fn read_only_dirs(root: &Dir, path: &[u8]) -> Vec<Dir> {
    let directories = ancestors(path).chain([path]).filter_map(|path| root.dir(path).ok());
    directories.filter(|found| FileStat::of(found.file()).is_ok_and(|stat| stat.mode & OWNER_WRITE == 0)).collect()
}

/// Runs `work` with the owner's write permission temporarily added to `directories`. Releases may contain read-only
/// directories.
pub(super) fn with_writable<T>(directories: &[Dir], work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mut read_only = Vec::new();
    for directory in directories {
        let mode = FileStat::of(directory.file())?.mode;
        if mode & OWNER_WRITE == 0 {
            set_mode(directory.file(), mode | OWNER_WRITE)?;
            read_only.push((directory, mode));
        }
    }
    let result = work();
    read_only.into_iter().try_for_each(|(directory, mode)| set_mode(directory.file(), mode))?;
    result
}

/// Moves the entry at `path` in the directory `from` to the same path in the directory `to`.
pub(super) fn move_entry(path: &[u8], from: &Dir, to: &Dir) -> io::Result<()> {
    let mut changing = Vec::new();
    if let Some(end) = path.iter().rposition(|byte| *byte == b'/') {
        changing.extend([from.dir(&path[..end])?, to.dir(&path[..end])?]);
    }
    // A directory that moves is written to as well, because it gets another parent.
    changing.extend(from.dir(path).ok());
    with_writable(&changing, || from.rename(path, to, path))?;
    to.sync_parent(path)
}

/// Copies the entry at `path` in the directory `from` to `new` in the directory `to`, which may be on another disk.
pub(super) fn copy(from: &Dir, path: &[u8], to: &Dir, new: &[u8]) -> io::Result<()> {
    let stat = from.stat(path)?;
    let mode = stat.mode & 0o777;
    match stat.kind {
        FileKind::Link => to.symlink(&from.read_link(path)?, new),
        FileKind::Directory => {
            to.create_dir(new, 0o755)?;
            for (name, _) in from.dir(path)?.entries()?.collect::<io::Result<Vec<_>>>()? {
                copy(from, &[path, &*name].join(&b'/'), to, &[new, &*name].join(&b'/'))?;
            }
            copy_owner(from.dir(path)?.file(), to.dir(new)?.file());
            set_mode(to.dir(new)?.file(), mode)
        }
        _ => {
            let mut old = from.read(path)?;
            let mut file = to.create(new, 0o600)?;
            io::copy(&mut old, &mut file)?;
            copy_owner(&old, &file);
            set_mode(&file, mode)?;
            file.sync_all()
        }
    }
}

/// Removes the entry at `path` in `tree` recursively, if it exists. Follows no link: an ancestor of `path` may be a
/// link that leads anywhere.
pub(super) fn remove(tree: &Dir, path: &[u8]) -> io::Result<()> {
    match tree.dir(path) {
        Ok(directory) => {
            clear(&directory, &mut Vec::new(), &BTreeSet::new())?;
            tree.remove_dir(path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(_) => tree.remove(path),
    }
}

/// Empties `directory` recursively, except for the paths in `written` and entries that cannot be removed. `path` is the
/// path of `directory` within the release. Returns whether the directory is now empty.
pub(super) fn clear(directory: &Dir, path: &mut Vec<u8>, written: &BTreeSet<Vec<u8>>) -> io::Result<bool> {
    let mode = FileStat::of(directory.file())?.mode;
    if mode & OWNER_WRITE == 0 {
        set_mode(directory.file(), mode | OWNER_WRITE)?;
    }
    let mut is_empty = true;
    for (name, kind) in directory.entries()?.collect::<io::Result<Vec<_>>>()? {
        let length = path.len();
        if length > 0 {
            path.push(b'/');
        }
        path.extend_from_slice(&name);
        let is_removed = match kind {
            _ if written.contains(&**path) => false,
            FileKind::Directory => {
                let is_cleared = directory.dir(&name).and_then(|below| clear(&below, path, written));
                is_cleared.is_ok_and(|is_cleared| is_cleared && directory.remove_dir(&name).is_ok())
            }
            _ => directory.remove(&name).is_ok(),
        };
        is_empty &= is_removed;
        path.truncate(length);
    }
    Ok(is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_that_need_another_mode_are_held_open() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir_all(scratch.path().join("a/b")).expect("writable");
        let root = Dir::open(scratch.path()).expect("it is there");
        assert!(read_only_dirs(&root, b"a/b").is_empty());
        set_mode(root.dir(b"a/b").expect("it is there").file(), 0o500).expect("it is ours");
        assert_eq!(read_only_dirs(&root, b"a/b").len(), 1);
    }
}
