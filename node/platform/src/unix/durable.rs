//! Making an unpacked tree survive a power cut.
//!
//! Every file and directory is synced by itself, several at a time: a journalling file system writes what waits
//! together in one go. Another program's unwritten data is not waited for.
//!
//! For many files one `syncfs` is quicker, though it writes what all programs have not yet written. Measured on
//! ext4 with 1,000 files: 0.1 s, against 0.3 s for the files by themselves; with 10,000: 1 s against 2.4 s; with
//! 12 files while another program copies 2.5 GB: 5 s against 0.05 s. `syncfs` is used on file systems that are
//! known to implement it in full and to report errors by it. Others (FUSE and network file systems) may do
//! nothing at all.

use std::fs::File;
use std::io;
use std::sync::{Mutex, mpsc};
use std::thread;

use rustix::fs::fstatfs;

use super::dir::Dir;
use super::file::{FileKind, sync_entries};
use super::system::sync_disk;
use crate::lock::lock;

/// The file systems on which `syncfs` is known to work, by their `statfs` type: ext2/3/4, XFS, Btrfs, F2FS, bcachefs,
/// tmpfs and overlayfs.
const SYNCFS_FILE_SYSTEMS: [u64; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0xCA45_1A4E, 0x0102_1994, 0x794C_7630];

/// Number of files above which a tree is synced with one `syncfs`. A smaller tree is synced file by file, which does
/// not wait for other programs' data.
const SYNCFS_THRESHOLD: u64 = 1_000;

/// Maximum depth of nested directories. Bounds the recursion; no archive is nested deeper.
const MAX_DEPTH: usize = 128;

/// Number of threads that sync files in parallel.
const SYNC_THREADS: usize = 16;

/// Syncs `root` and every file and directory below it to stable storage. `files` is the approximate number of files,
/// and selects the faster method.
///
/// # Errors
///
/// If the disk does not confirm the sync.
pub fn sync_tree(root: &Dir, files: u64) -> io::Result<()> {
    if prefers_syncfs(files) && syncfs_works(root)? {
        return Ok(sync_disk(root.file())?);
    }
    sync_each(root)
}

fn prefers_syncfs(files: u64) -> bool {
    files > SYNCFS_THRESHOLD
}

fn syncfs_works(root: &Dir) -> io::Result<bool> {
    let kind = fstatfs(root.file())?.f_type;
    Ok(u64::try_from(kind).is_ok_and(|kind| SYNCFS_FILE_SYSTEMS.contains(&kind)))
}

fn sync_each(root: &Dir) -> io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel::<File>(SYNC_THREADS);
    let receiver = Mutex::new(receiver);
    let next = || lock(&receiver).recv();
    let sync = || {
        let mut result = Ok(());
        // Drains the channel even after a failure: the sender blocks while it is full.
        while let Ok(file) = next() {
            result = result.and(sync_entries(file));
        }
        result
    };
    thread::scope(|scope| {
        let start = || thread::Builder::new().spawn_scoped(scope, sync);
        let mut threads = vec![start()?];
        // A container may limit the number of threads.
        threads.extend((1..SYNC_THREADS).map_while(|_| start().ok()));
        let opened = open_each(root, 0, &sender);
        drop(sender);
        let results =
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| Err(io::Error::other("panic"))));
        results.fold(opened, Result::and)
    })
}

/// Opens every file and directory below and at `directory` and hands it to `sender`.
fn open_each(directory: &Dir, depth: usize, sender: &mpsc::SyncSender<File>) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other("the tree is deeper than any that was unpacked"));
    }
    let send = |file| sender.send(file).map_err(io::Error::other);
    for entry in directory.entries()? {
        match entry? {
            (name, FileKind::Directory) => open_each(&directory.dir(&name)?, depth + 1, sender)?,
            (name, FileKind::File) => send(directory.read(&name)?)?,
            // A link lives in its directory.
            _ => {}
        }
    }
    send(directory.file().try_clone()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir_all(directory.path().join("a/b")).expect("directories");
        std::fs::write(directory.path().join("a/b/file"), b"x").expect("a file");
        std::os::unix::fs::symlink("/nowhere", directory.path().join("a/dangling")).expect("a link");
        directory
    }

    #[test]
    fn a_tree_with_dangling_links_is_synced_file_by_file() {
        let tree = tree();
        let root = Dir::open(tree.path()).expect("the root");
        sync_each(&root).expect("synced");
    }

    #[test]
    fn small_updates_do_not_wait_for_other_programs() {
        assert!(!prefers_syncfs(12) && !prefers_syncfs(500));
    }

    #[test]
    fn what_cannot_be_synced_is_an_error_and_ends() {
        let tree = tree();
        for number in 0..100 {
            std::fs::write(tree.path().join(number.to_string()), b"x").expect("a file");
        }
        // A directory that is deeper than any archive's.
        let deep: std::path::PathBuf = vec!["d"; MAX_DEPTH + 2].iter().collect();
        std::fs::create_dir_all(tree.path().join(deep)).expect("directories");
        let root = Dir::open(tree.path()).expect("the root");
        sync_each(&root).expect_err("too deep");
    }

    #[test]
    fn a_large_tree_is_synced_too() {
        let tree = tree();
        let root = Dir::open(tree.path()).expect("the root");
        sync_tree(&root, 10_000).expect("synced");
    }
}
