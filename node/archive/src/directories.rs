//! The modes and modification times of unpacked directories. Both are set last, because filling a directory needs write
//! permission and changes its time.
//!
//! Directories are identified by inode number, so that long names cost no memory.

use std::collections::BTreeMap;
use std::io;

use updraft_platform::dir::Dir;
use updraft_platform::file::{FileKind, FileStat, set_mode, set_modified};

use super::attributes::{DEFAULT_MTIME, EntryAttributes};

/// The permission bits of a directory while entries are still being unpacked into it.
pub(super) const WRITABLE_MODE: u32 = 0o755;

/// The final modes and times of the directories of one tree.
#[derive(Debug, Default)]
pub(super) struct DirectoryAttributes {
    /// Mode and modification time (seconds since 1970) of each directory.
    by_inode: BTreeMap<u64, (u32, i64)>,
}

fn inode(directory: &Dir) -> io::Result<u64> {
    Ok(FileStat::of(directory.file())?.id.1)
}

impl DirectoryAttributes {
    /// Records the archive's attributes for `directory`.
    pub(super) fn record(&mut self, directory: &Dir, attributes: &EntryAttributes) -> io::Result<()> {
        self.by_inode.insert(inode(directory)?, (attributes.directory_mode(), attributes.modified));
        Ok(())
    }

    /// Sets modes and times at and below `root`. The root always gets mode 0755: every user who runs the program must
    /// be able to enter it, and a read-only directory cannot be moved.
    pub(super) fn apply(&mut self, root: &Dir) -> io::Result<()> {
        if let Some((mode, _)) = self.by_inode.get_mut(&inode(root)?) {
            *mode = WRITABLE_MODE;
        }
        self.apply_below(root)
    }

    fn apply_below(&self, directory: &Dir) -> io::Result<()> {
        for entry in directory.entries()? {
            if let (name, FileKind::Directory) = entry? {
                self.apply_below(&directory.dir(&name)?)?;
            }
        }
        // The directory of a single file has no entry of its own.
        let (mode, modified) = self.by_inode.get(&inode(directory)?).copied().unwrap_or((WRITABLE_MODE, DEFAULT_MTIME));
        set_mode(directory.file(), mode)?;
        set_modified(directory.file(), modified)
    }
}
