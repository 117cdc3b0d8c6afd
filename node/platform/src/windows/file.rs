//! File operations beyond the portable ones of `std`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::windows::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use updraft_platform_windows as windows;
use updraft_platform_windows::{
    FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES, PRIVATE_SDDL, retry_if_busy,
};

use super::owner::{record_created, require_private};
pub(crate) use crate::common::FreeSpace;
pub use crate::common::{FileKind, FileStat, WRITE_CHUNK_BYTES, bytes_below};

/// The Unix epoch as a Windows file time: units of 100 ns from 1601 to 1970.
const EPOCH: i128 = 116_444_736_000_000_000;

/// ACL of a public directory: full access for `SYSTEM`, administrators and the owner; all users may read and execute.
const PUBLIC_SDDL: &str = "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)(A;OICI;0x1200a9;;;BU)";

/// Size in bytes from which a reserved file is sparse. Before a write, NTFS fills a plain file with zeros up to that
/// place, so an artifact whose pieces arrive in any order would be written twice. Smaller files keep their reservation.
const SPARSE_FROM_BYTES: u64 = 64 << 20;

/// Positional reads and writes. A read leaves the file's cursor unchanged.
pub trait FileExt {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut file = self;
        let cursor = file.stream_position()?;
        let read = self.seek_read(buffer, offset)?;
        file.seek(SeekFrom::Start(cursor))?;
        Ok(read)
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.read_at(buffer, offset)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => (buffer, offset) = (&mut buffer[read..], offset + read as u64),
            }
        }
        Ok(())
    }

    fn write_all_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.seek_write(bytes, offset)?;
            bytes = &bytes[written..];
            offset = offset + written as u64;
        }
        Ok(())
    }
}

impl FileStat {
    /// Reads the metadata of `path`, without following a link in its last component.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn at(path: &Path) -> io::Result<Self> {
        let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
        Self::of(&OpenOptions::new().access_mode(FILE_READ_ATTRIBUTES).custom_flags(flags).open(path)?)
    }

    /// Reads the metadata of an open file or directory.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let identity = windows::identify(file)?;
        let kind = match metadata.file_type() {
            kind if kind.is_symlink() => FileKind::Link,
            kind if kind.is_dir() => FileKind::Directory,
            _ => FileKind::File,
        };
        let since_1970 = |time: i128| (time - EPOCH) * 100;
        Ok(Self {
            kind,
            // Windows has no execute permission, but the receiver of the file may be on Linux.
            mode: 0o755,
            size: metadata.len(),
            modified_ns: since_1970(metadata.last_write_time().into()),
            changed_ns: since_1970(identity.changed.into()),
            id: (identity.volume.into(), identity.index),
            has_hard_links: identity.links > 1,
        })
    }
}

/// Opens a file for reading.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_nonblocking(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Opens a file in a private directory for reading and writing. Makes it if it is missing.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)
}

/// Creates a new file, which inherits the ACL of its directory.
///
/// # Errors
///
/// If the name is taken, or the entry cannot be created.
pub fn create_new(path: &Path, _: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).open(path)
}

/// Creates a directory that only its owner may access, and any missing parents.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn create_private_dirs(path: &Path) -> io::Result<()> {
    match windows::create_dir(path, PRIVATE_SDDL) {
        // For the root of a drive, Windows reports that access is denied.
        Err(_) if path.is_dir() => return require_private(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_private_dirs(path.parent().ok_or(error)?)?;
            windows::create_dir(path, PRIVATE_SDDL)?;
        }
        created => created?,
    }
    record_created(path)?;
    // Every user may create a directory in `%ProgramData%`, and rename entries in most directories of `C:`.
    require_private(path)
}

/// Creates a directory that all users may read and only the owner may write in. If the parent's ACL lets no other user
/// write, the directory inherits that ACL.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn create_public_dir(path: &Path) -> io::Result<()> {
    if path.parent().is_some_and(|parent| matches!(windows::has_untrusted_writer(parent), Ok(false))) {
        fs::create_dir(path)?;
    } else {
        windows::create_dir(path, PUBLIC_SDDL)?;
    }
    record_created(path)
}

/// Does nothing: Windows has no file modes.
///
/// # Errors
///
/// If the system refuses the change.
pub fn set_mode(_: &File, _: u32) -> io::Result<()> {
    Ok(())
}

/// Makes no reflink, and returns false.
pub fn reflink(_: &File, _: &File) -> bool {
    false
}

/// Does nothing: a new file inherits the ACL of its directory.
pub fn copy_owner(_: &File, _: &File) {}

/// The creation time of a file. Always `None`, because it is unreliable on Windows: a copy may keep the time of its
/// original, and a file that replaces another takes over that file's time.
pub(crate) fn birth_time(_: &Path) -> Option<SystemTime> {
    None
}

/// Sets the modification time of a file, in seconds since 1970.
///
/// # Errors
///
/// If the system refuses the change.
pub fn set_modified(file: &File, seconds: i64) -> io::Result<()> {
    let time = u64::try_from(seconds).map_or(UNIX_EPOCH, |seconds| UNIX_EPOCH + Duration::from_secs(seconds));
    match file.set_modified(time) {
        // Directories are opened read-only, and their time is not needed.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        set => set,
    }
}

/// Returns `None`: only Linux has file capabilities.
///
/// # Errors
///
/// If the system cannot inspect the file.
pub fn capabilities(_: &File) -> io::Result<Option<Box<[u8]>>> {
    Ok(None)
}

/// Returns false: only Linux has file capabilities.
///
/// # Errors
///
/// If the system refuses them for any other reason.
pub fn set_capabilities(_: &File, _: &[u8]) -> io::Result<bool> {
    Ok(false)
}

/// Whether users other than the owner and administrators may access a path.
pub fn is_exposed(path: &Path) -> bool {
    windows::is_exposed(path).unwrap_or(false)
}

/// The commands that close an exposed path to other users, in PowerShell.
pub fn make_private_command(path: &Path) -> String {
    let rights = if path.is_dir() { "(OI)(CI)F" } else { "F" };
    let path = path.display();
    let grants = ["18", "32-544"].map(|sid| format!("'*S-1-5-{sid}:{rights}'")).join(" ");
    format!("icacls '{path}' /reset; icacls '{path}' /inheritance:r /grant {grants} '*S-1-3-4:{rights}'")
}

/// Moves a file or directory. An existing file at `to` is replaced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    // A rename never replaces a directory, so a retry would not help.
    if to.is_dir() { fs::rename(from, to) } else { retry_if_busy(|| fs::rename(from, to)) }
}

/// Removes a file.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    retry_if_busy(|| fs::remove_file(path))
}

/// Removes a directory and all that is in it, following no link.
pub(crate) fn remove_dir_all(path: &Path) -> io::Result<()> {
    retry_if_busy(|| fs::remove_dir_all(path))
}

/// Syncs a directory, so that its entries survive a power cut. A refused sync is not an error, because NTFS journals
/// changes of directory entries in order.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    let opened = OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    if let Err(error) = opened.and_then(|directory| directory.sync_all()) {
        tracing::trace!(%error, path = %path.display(), "a directory cannot be synced");
    }
    fs::metadata(path).map(drop)
}

/// Always fails: Windows cannot read from the page cache alone.
///
/// # Errors
///
/// If the bytes are not cached, or cannot be read.
pub fn read_cached_at(_: &File, _: &mut [u8], _: u64) -> io::Result<()> {
    Err(io::ErrorKind::WouldBlock.into())
}

/// The free space on the disk of `path`.
///
/// # Errors
///
/// If the file system cannot be inspected.
pub fn free_space(path: &Path) -> io::Result<FreeSpace> {
    Ok(FreeSpace { bytes: windows::free_bytes(path)?, inodes: None })
}

/// Reserves the first `length` bytes of a file on its disk. A large file only gets that length.
///
/// # Errors
///
/// If the disk has too little free space.
pub fn reserve(file: &File, length: u64) -> io::Result<()> {
    if length >= SPARSE_FROM_BYTES {
        // FAT has no sparse files.
        let _ = windows::set_sparse(file);
    }
    if file.metadata()?.len() < length { file.set_len(length) } else { Ok(()) }
}
