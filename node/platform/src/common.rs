//! Types and helpers that all operating systems share.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;

pub(super) const NS_PER_SECOND: i128 = 1_000_000_000;

/// Size of each write to a large file, in bytes. Larger writes are slower: Linux caches each write in contiguous
/// memory, which is scarce, especially in a virtual machine. Smaller writes need more system calls. In a virtual
/// machine, writing 1 GiB took 0.5 s in chunks of 16 KiB, 0.35 s in chunks of 64 KiB, and 1.1 s in chunks of 1 MiB.
pub const WRITE_CHUNK_BYTES: usize = 64 * 1024;

/// The type of a file system entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    File,
    Directory,
    /// A symbolic link.
    Link,
    /// Any other type, with a description for messages, such as `a socket`.
    Other(&'static str),
}

impl FileKind {
    pub const FIFO: Self = Self::Other("a fifo");
    pub const SOCKET: Self = Self::Other("a socket");
}

/// The status of a file system entry, as `stat` returns it. Every write to the entry changes its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStat {
    pub kind: FileKind,
    /// Permission bits, with setuid, setgid and sticky.
    pub mode: u32,
    /// Size of the file, in bytes.
    pub size: u64,
    /// The time of the last change of the content (mtime), in nanoseconds since 1970.
    pub modified_ns: i128,
    /// The time of the last change of any kind, a rename included (ctime), in nanoseconds since 1970. Programs cannot
    /// set this time.
    pub changed_ns: i128,
    /// The device and inode numbers, which all hard links of a file share.
    pub id: (u64, u64),
    /// The file has several hard links.
    pub has_hard_links: bool,
}

impl FileStat {
    /// Seconds since 1970 at which the content was last changed, rounded down.
    pub fn modified_seconds(&self) -> i64 {
        i64::try_from(self.modified_ns.div_euclid(NS_PER_SECOND)).unwrap_or_default()
    }
}

/// The bytes and inodes of a file system that are available to this process.
#[derive(Debug, Clone, Copy)]
pub struct FreeSpace {
    pub bytes: u64,
    /// Free inodes; `None` if their number is not limited.
    pub inodes: Option<u64>,
}

/// Returns the size in bytes of the file at `path`, or the total size of all files below it. Unreadable entries count
/// as zero, and a file with several hard links counts once.
pub fn bytes_below(path: &Path) -> u64 {
    let mut bytes = 0_u64;
    let mut pending = vec![path.to_owned()];
    let mut linked = HashSet::new();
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

/// Whether an error means that the disk is full or the user's quota is used up.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
