//! File operations beyond the portable ones of `std`.

/// Functions of `std` that move or remove files and directories. `remove_dir_all` follows no link.
pub use std::fs::rename;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
pub(crate) use std::fs::{remove_dir_all, remove_file};
use std::io;
use std::os::fd::AsFd;
/// Extension trait for reading and writing a file at an offset.
pub use std::os::unix::fs::FileExt;
/// Makes a symbolic link.
pub use std::os::unix::fs::symlink;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{
    FallocateFlags, FileType, OFlags, Stat, Timespec, Timestamps, UTIME_OMIT, XattrFlags, fallocate, fgetxattr,
    fsetxattr, fstat, fstatfs, fsync, futimens, lstat, statvfs,
};
use rustix::io::{Errno, retry_on_intr};

use super::system;
pub use super::system::reflink;
pub(crate) use crate::common::FreeSpace;
use crate::common::NS_PER_SECOND;
pub use crate::common::{FileKind, FileStat, WRITE_CHUNK_BYTES, bytes_below};

impl From<FileType> for FileKind {
    fn from(kind: FileType) -> Self {
        match kind {
            FileType::RegularFile => Self::File,
            FileType::Directory => Self::Directory,
            FileType::Symlink => Self::Link,
            FileType::Fifo => Self::FIFO,
            FileType::Socket => Self::SOCKET,
            FileType::CharacterDevice => Self::Other("a character device"),
            FileType::BlockDevice => Self::Other("a block device"),
            FileType::Unknown => Self::Other("of a type unknown to Unix"),
        }
    }
}

impl FileStat {
    /// Returns the status of the entry at `path`. If that entry is a symbolic link, the link is not followed.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::from(&lstat(path)?))
    }

    /// The status of an open file or directory.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn of(file: &File) -> io::Result<Self> {
        Ok(Self::from(&fstat(file)?))
    }
}

impl From<&Stat> for FileStat {
    fn from(stat: &Stat) -> Self {
        let (mode, device) = system::mode_and_device(stat);
        Self {
            kind: FileType::from_raw_mode(stat.st_mode).into(),
            mode: mode & 0o7777,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            // The parts' types differ between machines; every one of them fits.
            modified_ns: i128::from(stat.st_mtime) * NS_PER_SECOND + i128::from(stat.st_mtime_nsec),
            changed_ns: i128::from(stat.st_ctime) * NS_PER_SECOND + i128::from(stat.st_ctime_nsec),
            id: (device, stat.st_ino),
            has_hard_links: stat.st_nlink > 1,
        }
    }
}

/// Opens a file for reading. Does not block on a pipe that has no writer yet.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_nonblocking(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)
}

/// Opens a file that only the owner may read, for reading and writing. Makes it if it is missing.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Creates a new file with the permissions `mode`, less the umask. Fails if `path` exists.
///
/// # Errors
///
/// If the name is taken, or the entry cannot be created.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path)
}

/// Creates a directory that only its owner may access, and any missing parents.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn create_private_dirs(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Makes a directory that everybody may enter and only the owner may write in, whatever the umask.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn create_public_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o755).create(path)?;
    if fs::symlink_metadata(path)?.permissions().mode() & 0o777 == 0o755 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Sets the mode of a file, whatever the umask.
///
/// # Errors
///
/// If the system refuses the change.
pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

/// Gives the file `to` the owner and the group of the file `from`, if this process is permitted to.
pub fn copy_owner(from: &File, to: &File) {
    use std::os::unix::fs::{MetadataExt as _, fchown};
    let _ = from.metadata().and_then(|old| fchown(to, Some(old.uid()), Some(old.gid())));
}

/// The creation time (birth time) of a file. `None` if the file system does not record it.
pub(crate) fn birth_time(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.created().ok()
}

/// Sets the modification time of a file or directory, in seconds since 1970. The access time stays.
///
/// # Errors
///
/// If the system refuses the change.
pub fn set_modified(file: &File, seconds: i64) -> io::Result<()> {
    Ok(ignore_unsupported(futimens(file, &modified_at(seconds)))?)
}

pub(super) fn modified_at(seconds: i64) -> Timestamps {
    let last_access = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    Timestamps { last_access, last_modification: Timespec { tv_sec: seconds, tv_nsec: 0 } }
}

/// Turns the result of setting a file's times into success if the file system does not support the operation. An
/// installed program works without correct file times.
pub(super) fn ignore_unsupported(set: Result<(), Errno>) -> Result<(), Errno> {
    match set {
        Err(Errno::PERM | Errno::NOTSUP | Errno::NOSYS | Errno::INVAL) => Ok(()),
        set => set,
    }
}

/// The name of the extended attribute that holds a program's Linux file capabilities.
const CAPABILITIES: &str = "security.capability";
/// Maximum size of the `security.capability` attribute, in bytes. The longest form on Linux has 24.
const MAX_CAPABILITY_BYTES: usize = 64;

/// Reads the Linux capabilities of a file. `None` if the file has none, or the file system does not support them.
///
/// # Errors
///
/// If the system cannot inspect the file.
pub fn capabilities(file: &File) -> io::Result<Option<Box<[u8]>>> {
    let mut value = [0; MAX_CAPABILITY_BYTES];
    match fgetxattr(file, CAPABILITIES, &mut value) {
        Ok(length) => Ok(Some(value[..length].into())),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Sets the Linux capabilities of a file. Returns false if that is not possible: only root may set them, and not every
/// file system stores them.
///
/// # Errors
///
/// If the system refuses them for any other reason.
pub fn set_capabilities(file: &File, capabilities: &[u8]) -> io::Result<bool> {
    match fsetxattr(file, CAPABILITIES, capabilities, XattrFlags::empty()) {
        Err(Errno::PERM | Errno::NOTSUP) => Ok(false),
        set => Ok(set.map(|()| true)?),
    }
}

/// Whether users other than the owner have any permission on a file or directory.
pub fn is_exposed(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0)
}

/// Makes the entries of a directory survive a power cut.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    sync_entries(File::open(path)?)
}

/// Syncs an open directory, so that its entries survive a power cut. Some network file systems reject the call as
/// invalid, which is ignored: they write entries at once, or on their own schedule.
pub(crate) fn sync_entries(directory: impl AsFd) -> io::Result<()> {
    match fsync(directory) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        synced => Ok(synced?),
    }
}

/// Reads from the page cache, and fails if the read would need the disk.
///
/// # Errors
///
/// If the bytes are not cached, or cannot be read.
pub fn read_cached_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    const TMPFS: i128 = 0x0102_1994;
    let wanted = buffer.len();
    match system::read_cached(file, buffer, offset) {
        Ok(read) if read == wanted => Ok(()),
        Ok(_) => Err(io::ErrorKind::WouldBlock.into()),
        // tmpfs has no disk.
        Err(Errno::OPNOTSUPP) if i128::from(fstatfs(file)?.f_type) == TMPFS => file.read_exact_at(buffer, offset),
        Err(error) => Err(error.into()),
    }
}

/// The free space on the file system of `path`.
///
/// # Errors
///
/// If the file system cannot be inspected.
pub fn free_space(path: &Path) -> io::Result<FreeSpace> {
    let found = statvfs(path)?;
    // File systems that make inodes as needed report none at all.
    let inodes = (found.f_files > 0).then_some(found.f_favail);
    Ok(FreeSpace { bytes: found.f_bavail.saturating_mul(found.f_frsize), inodes })
}

/// Preallocates disk space for the first `length` bytes of a file. Only a lack of space is an error, because network
/// file systems and sandboxes that cannot preallocate fail in many different ways.
///
/// # Errors
///
/// If the disk has too little free space.
pub fn reserve(file: &File, length: u64) -> io::Result<()> {
    // macOS would cut a longer file.
    if file.metadata()?.len() >= length {
        return Ok(());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, length)) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) => Err(error.into()),
        _ => Ok(()),
    }
}

/// The command that closes an exposed path to other users.
pub fn make_private_command(path: &Path) -> String {
    format!("chmod {} {}", if path.is_dir() { "700" } else { "600" }, path.display())
}
