//! Access to the entries below an open directory, safe against concurrent changes by other users.
//!
//! A path is one or more names separated by `/`. Before an operation on a name, its parent directory is held open, so
//! that neither it nor an ancestor can be moved, and its real path is checked. So no link on the path is followed, not
//! even in the last component.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use updraft_platform_windows::{
    FILE_ATTRIBUTE_REPARSE_POINT, FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_SHARE_READ,
    FILE_SHARE_WRITE,
};

use super::file::{self, FileKind, FileStat, sync_directory};
use super::link;
use crate::atomic::steps::{DiskStep, emit_step};
use crate::target::check_name;

/// Whether this platform allows any character except `/` in a file name. False, because Windows forbids more.
pub const ALLOWS_ALL_NAMES: bool = false;

/// An open directory.
#[derive(Debug)]
pub struct Dir {
    /// The canonical path, without links.
    path: PathBuf,
    file: File,
}

/// A path whose parent directory cannot be moved while this value lives.
struct PinnedPath {
    path: PathBuf,
    _parent: Option<File>,
}

/// Whether `error` means that a path component escapes the directory, or is not a directory.
pub fn is_path_escape(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotADirectory
}

fn escape_error() -> io::Error {
    io::ErrorKind::NotADirectory.into()
}

/// Converts a relative path from bytes to a `Path`.
pub fn to_path(path: &[u8]) -> &Path {
    Path::new(str::from_utf8(path).unwrap_or("\u{fffd}"))
}

impl Dir {
    /// Opens the directory at `path`, which may be a link to one.
    ///
    /// # Errors
    ///
    /// If `path` is no directory, or cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        let path = fs::canonicalize(path)?;
        let file = OpenOptions::new().read(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(&path)?;
        if file.metadata()?.is_dir() { Ok(Self { path, file }) } else { Err(escape_error()) }
    }

    /// Opens the directory at `path`. A link is an error.
    ///
    /// # Errors
    ///
    /// If `path` is no directory, or cannot be opened.
    pub fn open_nofollow(path: &Path) -> io::Result<Self> {
        if fs::symlink_metadata(path)?.is_dir() { Self::open(path) } else { Err(escape_error()) }
    }

    /// Returns the directory unchanged. On Unix, this method lets paths cross mount points; on Windows, mounted volumes
    /// are behind links, which are never followed.
    #[must_use]
    pub fn entering_mounts(self) -> Self {
        self
    }

    /// The open handle of the directory, for reading and setting its attributes.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Opens the subdirectory at `path`.
    ///
    /// # Errors
    ///
    /// If `path` is no directory, or cannot be opened.
    pub fn dir(&self, path: &[u8]) -> io::Result<Self> {
        Self::open_nofollow(&self.pin(path)?.path)
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened.
    pub fn read(&self, path: &[u8]) -> io::Result<File> {
        self.open_file(path, OpenOptions::new().read(true))
    }

    /// Opens a file for writing.
    pub(super) fn write(&self, path: &[u8]) -> io::Result<File> {
        self.open_file(path, OpenOptions::new().write(true))
    }

    fn open_file(&self, path: &[u8], options: &mut OpenOptions) -> io::Result<File> {
        let pinned = self.pin(path)?;
        let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
        let file = options.custom_flags(flags).open(&pinned.path)?;
        let metadata = file.metadata()?;
        if metadata.is_symlink() {
            return Err(escape_error());
        }
        if metadata.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT == 0 {
            return Ok(file);
        }
        // The file is a deduplicated or compressed reparse point. Read through this handle, it would be all zeros.
        let content = options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(&pinned.path)?;
        if FileStat::of(&content)?.id == FileStat::of(&file)?.id { Ok(content) } else { Err(escape_error()) }
    }

    /// Creates a new file, and opens it for writing.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn create(&self, path: &[u8], _: u32) -> io::Result<File> {
        OpenOptions::new().write(true).create_new(true).open(self.pin(path)?.path)
    }

    /// Creates a directory. Returns false if the name exists.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn create_dir(&self, path: &[u8], _: u32) -> io::Result<bool> {
        match fs::create_dir(self.pin(path)?.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true),
        }
    }

    /// Makes a link to a directory, or a symbolic link to anything else.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn symlink(&self, target: &[u8], path: &[u8]) -> io::Result<()> {
        link::create(&self.pin(path)?.path, to_path(target))
    }

    /// Fails: Windows has no FIFOs.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    #[expect(clippy::unused_self, reason = "elsewhere it is used")]
    pub fn create_fifo(&self, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The target of a link, relative to the link's directory.
    ///
    /// # Errors
    ///
    /// If there is no link at that path.
    pub fn read_link(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        link::target(&self.pin(path)?.path).map(String::into_bytes)
    }

    /// Does nothing: the modification time of a link is not needed.
    ///
    /// # Errors
    ///
    /// If the system refuses the change.
    pub fn set_link_modified(&self, _: &[u8], _: i64) -> io::Result<()> {
        Ok(())
    }

    /// Creates `new` in the directory `to` as a hard link to the file at `path`. Returns false if the file system does
    /// not support hard links, or the file has reached its link limit.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn hard_link(&self, path: &[u8], to: &Self, new: &[u8]) -> io::Result<bool> {
        /// Codes of `winerror.h`: invalid function, not supported, too many links.
        const NO_LINK_ERRORS: [i32; 3] = [1, 50, 1142];
        match fs::hard_link(self.pin(path)?.path, to.pin(new)?.path) {
            Err(error) if error.raw_os_error().is_some_and(|code| NO_LINK_ERRORS.contains(&code)) => Ok(false),
            linked => linked.map(|()| true),
        }
    }

    /// Moves the entry at `path` to `new` in `to`, on the same disk. An existing file is replaced.
    ///
    /// # Errors
    ///
    /// If the entry cannot be moved.
    pub fn rename(&self, path: &[u8], to: &Self, new: &[u8]) -> io::Result<()> {
        let from = self.pin(path)?;
        let to = to.pin(new)?;
        file::rename(&from.path, &to.path)?;
        emit_step(|| DiskStep::Rename { from: from.path.clone(), to: to.path.clone() });
        Ok(())
    }

    /// Moves the entry at `path` to `new` in `to`, and creates a link to `target` in its place. Linking to a file needs
    /// a Windows privilege. If the link cannot be created, the entry is moved back.
    ///
    /// # Errors
    ///
    /// If the entry cannot be moved.
    pub fn replace_by_link(&self, path: &[u8], to: &Self, new: &[u8], target: &[u8]) -> io::Result<()> {
        self.rename(path, to, new)?;
        self.symlink(target, path).inspect_err(|_| {
            // The first error is the more useful one.
            let _ = to.rename(new, self, path);
        })
    }

    /// Removes a file or a link.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove(&self, path: &[u8]) -> io::Result<()> {
        let pinned = self.pin(path)?;
        match fs::symlink_metadata(&pinned.path)? {
            metadata if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            metadata if metadata.is_symlink() => link::remove(&pinned.path),
            _ => file::remove_file(&pinned.path),
        }
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove_dir(&self, path: &[u8]) -> io::Result<()> {
        fs::remove_dir(self.pin(path)?.path)
    }

    /// Reads the metadata of the entry at `path`.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn stat(&self, path: &[u8]) -> io::Result<FileStat> {
        FileStat::at(&self.pin(path)?.path)
    }

    /// Syncs the parent directory of `path`, so that its entries survive a power cut.
    ///
    /// # Errors
    ///
    /// If the disk does not confirm the sync.
    pub fn sync_parent(&self, path: &[u8]) -> io::Result<()> {
        sync_directory(self.pin(path)?.path.parent().unwrap_or(&self.path))
    }

    /// The name and type of each entry of the directory.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<(Vec<u8>, FileKind)>> + '_> {
        Ok(fs::read_dir(&self.path)?.map(|entry| {
            let entry = entry?;
            let kind = match entry.file_type()? {
                kind if kind.is_symlink() => FileKind::Link,
                kind if kind.is_dir() => FileKind::Directory,
                _ => FileKind::File,
            };
            Ok((entry.file_name().as_encoded_bytes().to_vec(), kind))
        }))
    }

    /// Resolves a relative path, and holds its parent directory open.
    fn pin(&self, path: &[u8]) -> io::Result<PinnedPath> {
        for name in path.split(|byte| *byte == b'/') {
            if name.is_empty() || check_name(name).is_err() {
                return Err(io::ErrorKind::InvalidFilename.into());
            }
        }
        let path = self.path.join(to_path(path));
        let parent = path.parent().filter(|parent| *parent != self.path);
        let held = parent.map(|parent| {
            // Without `FILE_SHARE_DELETE`, no other process can move the directory.
            let share = FILE_SHARE_READ | FILE_SHARE_WRITE;
            let flags = FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT;
            let held = OpenOptions::new().read(true).share_mode(share).custom_flags(flags).open(parent)?;
            let is_here = fs::canonicalize(parent)?.as_os_str().eq_ignore_ascii_case(parent);
            if is_here { Ok(held) } else { Err(escape_error()) }
        });
        let held = held.transpose()?;
        Ok(PinnedPath { path, _parent: held })
    }
}
