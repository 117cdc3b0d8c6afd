//! What is the same on every system.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;

pub(super) const NS_PER_SECOND: i128 = 1_000_000_000;

/// Bytes written to a large file at a time. Linux caches what is written at once in one run of memory. Long runs are rare,
/// and a virtual machine gets them anew from its host: a GiB took it 1.1 s in parts of 1 MiB, and 0.35 s in these. Smaller
/// ones cost more calls: 0.5 s in parts of 16 KiB.
pub(crate) const WRITE_CHUNK_BYTES: usize = 64 * 1024;

/// What something on a disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    File,
    Directory,
    /// A symbolic link.
    Link,
    /// Anything else, as a sentence would call it: `a socket`.
    Other(&'static str),
}

impl FileKind {
    pub(crate) const FIFO: Self = Self::Other("a fifo");
    pub(crate) const SOCKET: Self = Self::Other("a socket");
}

/// How something on a disk looks. Whoever writes to it changes that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStat {
    pub(crate) kind: FileKind,
    /// Permission bits, with setuid, setgid and sticky.
    pub(crate) mode: u32,
    /// Bytes of a file.
    pub(crate) size: u64,
    /// When the content was last changed. Nanoseconds since 1970.
    pub(crate) modified_ns: i128,
    /// When anything of it was last changed, its name included. Nobody can set that.
    pub(crate) changed_ns: i128,
    /// What all names of one file have in common: the number of its disk, and its own there.
    pub(crate) id: (u64, u64),
    /// A file with several names.
    pub(crate) has_hard_links: bool,
}

impl FileStat {
    /// Seconds since 1970 at which the content was last changed, rounded down.
    pub(crate) fn modified_seconds(&self) -> i64 {
        i64::try_from(self.modified_ns.div_euclid(NS_PER_SECOND)).unwrap_or_default()
    }
}

/// What a file system still has for this process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FreeSpace {
    pub(crate) bytes: u64,
    /// `None` where their number is not limited.
    pub(crate) inodes: Option<u64>,
}

/// Bytes of the file at `path`, or of all files below it. What cannot be read counts nothing, and a file with several names
/// counts once.
pub(crate) fn bytes_below(path: &Path) -> u64 {
    let (mut bytes, mut pending, mut linked) = (0_u64, vec![path.to_owned()], HashSet::new());
    while let Some(path) = pending.pop() {
        match FileStat::at(&path) {
            Ok(stat) if stat.kind == FileKind::Directory => {
                pending.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
            }
            Ok(stat) if !stat.has_hard_links || linked.insert(stat.id) => bytes = bytes.saturating_add(stat.size),
            _ => {}
        }
    }
    bytes
}

/// Whether a disk took no more, or no more of this user.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
