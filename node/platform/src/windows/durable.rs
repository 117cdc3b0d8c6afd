//! Making an unpacked tree survive a power cut: every file is synced by itself.

use std::io;

use updraft_platform_windows::retry_if_busy;

use super::dir::Dir;
use super::file::FileKind;

/// Syncs every file below `root` to stable storage. Directories need no sync: their entries are in the file system's
/// journal, which is written with the files.
///
/// # Errors
///
/// If the disk does not confirm the sync.
pub fn sync_tree(root: &Dir, _: u64) -> io::Result<()> {
    sync_below(root)
}

fn sync_below(directory: &Dir) -> io::Result<()> {
    for entry in directory.entries()? {
        match entry? {
            (name, FileKind::Directory) => sync_below(&directory.dir(&name)?)?,
            // A virus scanner opens each file as soon as it is written.
            (name, FileKind::File) => retry_if_busy(|| directory.write(&name))?.sync_all()?,
            _ => {}
        }
    }
    Ok(())
}
