//! The modes and times of directories. They are set last: filling a directory needs the permission to write in
//! it, and changes its time.
//!
//! Only inode numbers are remembered, so that long names cost no memory.

use std::collections::BTreeMap;
use std::io;

use super::attributes::{DEFAULT_MTIME, EntryAttributes};
use crate::platform::dir::Dir;
use crate::platform::file::{FileKind, FileStat, set_mode, set_modified};

/// The mode of a directory while it is filled.
pub(super) const WRITABLE_MODE: u32 = 0o755;

/// What the directories of one tree will have.
#[derive(Debug, Default)]
pub(super) struct DirectoryAttributes {
    /// Modes, and seconds since 1970.
    by_inode: BTreeMap<u64, (u32, i64)>,
}

fn inode(directory: &Dir) -> io::Result<u64> {
    Ok(FileStat::of(directory.file())?.id.1)
}

impl DirectoryAttributes {
    /// Keeps what the archive says of `directory`.
    pub(super) fn record(&mut self, directory: &Dir, attributes: &EntryAttributes) -> io::Result<()> {
        self.by_inode.insert(inode(directory)?, (attributes.directory_mode(), attributes.modified));
        Ok(())
    }

    /// Sets modes and times at and below `root`, which itself gets no other mode than 0755: everybody who runs the
    /// program must get in, and a directory that nobody may write in cannot be moved.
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
        // The directory of a single file is in no list.
        let (mode, modified) = self.by_inode.get(&inode(directory)?).copied().unwrap_or((WRITABLE_MODE, DEFAULT_MTIME));
        set_mode(directory.file(), mode)?;
        set_modified(directory.file(), modified)
    }
}
