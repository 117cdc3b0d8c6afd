//! File operations relative to an open directory, which are safe while others write there.
//!
//! A path is one or more names separated by `/`. No link is followed, in the middle or at the end: that is an error,
//! which [`is_path_escape`] recognises.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use super::beneath;
use super::file::{FileKind, FileStat, ignore_unsupported, modified_at, sync_entries};
use super::system;
use crate::atomic::steps::{DiskStep, emit_step};

/// Whether a file name on this system may contain every character but `/`.
pub const ALLOWS_ALL_NAMES: bool = true;

/// An open directory.
#[derive(Debug)]
pub struct Dir {
    /// The path at which the directory was opened, used to record `DiskStep`s. The directory may have been moved since.
    path: PathBuf,
    file: File,
    enters_mounts: bool,
}

/// Whether an error means that a component of a path leads out of the directory, or is no directory.
pub fn is_path_escape(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::LOOP | Errno::NOTDIR | Errno::XDEV))
}

/// Converts a relative path from bytes to a `Path`.
pub fn to_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

impl Dir {
    /// Opens the directory at `path`, which may be a link to one.
    ///
    /// # Errors
    ///
    /// If `path` is no directory, or cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_with(path, OFlags::empty())
    }

    /// Opens the directory at `path`. A link is an error.
    ///
    /// # Errors
    ///
    /// If `path` is no directory, or cannot be opened.
    pub fn open_nofollow(path: &Path) -> io::Result<Self> {
        Self::open_with(path, OFlags::NOFOLLOW)
    }

    fn open_with(path: &Path, more: OFlags) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | more;
        Ok(Self { path: path.to_owned(), file: fs::open(path, flags, Mode::empty())?.into(), enters_mounts: false })
    }

    /// Returns this handle, changed so that paths opened through it may cross mount points.
    #[must_use]
    pub fn entering_mounts(self) -> Self {
        Self { enters_mounts: true, ..self }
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
        let file = self.beneath(path, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())?.into();
        Ok(Self { path: self.path.join(to_path(path)), file, ..*self })
    }

    /// Opens a file for reading. Does not block on a pipe.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened.
    pub fn read(&self, path: &[u8]) -> io::Result<File> {
        Ok(self.beneath(path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty())?.into())
    }

    /// Creates a new file and opens it for writing. Fails if `path` exists.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn create(&self, path: &[u8], mode: u32) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        Ok(self.beneath(path, flags, system::mode(mode))?.into())
    }

    /// Creates a directory. Returns false if `path` already exists.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn create_dir(&self, path: &[u8], mode: u32) -> io::Result<bool> {
        match self.at(path, |parent, name| fs::mkdirat(parent, name, system::mode(mode))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true),
        }
    }

    /// Makes a symbolic link.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn symlink(&self, target: &[u8], path: &[u8]) -> io::Result<()> {
        self.at(path, |parent, name| fs::symlinkat(target, parent, name))
    }

    /// Makes a fifo.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn create_fifo(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, system::make_fifo)
    }

    /// The target of a symbolic link.
    ///
    /// # Errors
    ///
    /// If there is no link at that path.
    pub fn read_link(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        Ok(self.at(path, |parent, name| fs::readlinkat(parent, name, Vec::new()))?.into_bytes())
    }

    /// Sets the modification time of a symbolic link, in seconds since 1970.
    ///
    /// # Errors
    ///
    /// If the system refuses the change.
    pub fn set_link_modified(&self, path: &[u8], seconds: i64) -> io::Result<()> {
        let times = modified_at(seconds);
        self.at(path, |parent, name| ignore_unsupported(fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)))
    }

    /// Creates a hard link to the file at `path`, named `new` in the directory `to`. Returns false if the file system
    /// has no hard links, or allows no more for this file.
    ///
    /// # Errors
    ///
    /// If the name is taken, or the entry cannot be created.
    pub fn hard_link(&self, path: &[u8], to: &Self, new: &[u8]) -> io::Result<bool> {
        let link = |from: BorrowedFd<'_>, name: &[u8]| {
            to.at(new, |to, new| match fs::linkat(from, name, to, new, AtFlags::empty()) {
                Err(Errno::PERM | Errno::NOTSUP | Errno::NOSYS | Errno::MLINK) => Ok(false),
                linked => linked.map(|()| true),
            })
        };
        self.at_dir(path, link)
    }

    /// Moves the entry at `path` to `new` in the directory `to`, on the same file system. An existing entry at `new` is
    /// replaced.
    ///
    /// # Errors
    ///
    /// If the entry cannot be moved.
    pub fn rename(&self, path: &[u8], to: &Self, new: &[u8]) -> io::Result<()> {
        self.at_dir(path, |from, name| to.at(new, |to, new| fs::renameat(from, name, to, new)))?;
        emit_step(|| DiskStep::Rename { from: self.path.join(to_path(path)), to: to.path.join(to_path(new)) });
        Ok(())
    }

    fn exchange(&self, path: &[u8], to: &Self, new: &[u8]) -> io::Result<()> {
        let flags = RenameFlags::EXCHANGE;
        self.at_dir(path, |from, name| to.at(new, |to, new| fs::renameat_with(from, name, to, new, flags)))?;
        emit_step(|| DiskStep::Rename { from: self.path.join(to_path(path)), to: to.path.join(to_path(new)) });
        Ok(())
    }

    /// Moves the entry at `path` like [`Self::rename`], and leaves a symbolic link to `target` at `path`. The two steps
    /// are one atomic exchange if `new` does not exist yet and the file system supports it. Otherwise `path` is briefly
    /// missing.
    ///
    /// # Errors
    ///
    /// If the entry cannot be moved.
    pub fn replace_by_link(&self, path: &[u8], to: &Self, new: &[u8], target: &[u8]) -> io::Result<()> {
        match to.symlink(target, new) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => {
                made?;
                if self.exchange(path, to, new).is_ok() {
                    return Ok(());
                }
                to.remove(new)?;
            }
        }
        self.rename(path, to, new)?;
        self.symlink(target, path)
    }

    /// Removes a file or a link.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, |parent, name| fs::unlinkat(parent, name, AtFlags::empty()))
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove_dir(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, |parent, name| fs::unlinkat(parent, name, AtFlags::REMOVEDIR))
    }

    /// The status of the entry at `path`. Follows no link.
    ///
    /// # Errors
    ///
    /// If the system cannot inspect the file.
    pub fn stat(&self, path: &[u8]) -> io::Result<FileStat> {
        let stat = self.at(path, |parent, name| fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW))?;
        Ok(FileStat::from(&stat))
    }

    /// Syncs the parent directory of `path`, so that its entries survive a power cut.
    ///
    /// # Errors
    ///
    /// If the disk does not confirm the sync.
    pub fn sync_parent(&self, path: &[u8]) -> io::Result<()> {
        match path.iter().rposition(|byte| *byte == b'/') {
            None => sync_entries(&self.file),
            Some(end) => sync_entries(&self.dir(&path[..end])?.file),
        }
    }

    /// Lists the name and type of each entry of the directory.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<(Vec<u8>, FileKind)>> + '_> {
        let entries = fs::Dir::read_from(&self.file)?
            .filter(|entry| !entry.as_ref().is_ok_and(|entry| matches!(entry.file_name().to_bytes(), b"." | b"..")));
        Ok(entries.map(|entry| {
            let entry = entry?;
            let name = entry.file_name().to_bytes().to_vec();
            let kind = match entry.file_type() {
                FileType::Unknown => self.stat(&name)?.kind,
                kind => kind.into(),
            };
            Ok((name, kind))
        }))
    }

    fn beneath(&self, path: &[u8], flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
        match beneath::open(self.file.as_fd(), path, flags, mode) {
            Err(Errno::XDEV) if self.enters_mounts => Ok(beneath::by_component(self.file.as_fd(), path, flags, mode)?),
            opened => Ok(opened?),
        }
    }

    /// Opens the parent directory of `path`, and calls `act` with that directory and the last component of `path`.
    fn at<T>(&self, path: &[u8], act: impl FnOnce(BorrowedFd<'_>, &[u8]) -> Result<T, Errno>) -> io::Result<T> {
        self.at_dir(path, |parent, name| Ok(act(parent, name)?))
    }

    fn at_dir<T>(&self, path: &[u8], act: impl FnOnce(BorrowedFd<'_>, &[u8]) -> io::Result<T>) -> io::Result<T> {
        match path.iter().rposition(|byte| *byte == b'/') {
            None => act(self.file.as_fd(), path),
            Some(end) => {
                let parent = self.beneath(&path[..end], system::PATH | OFlags::DIRECTORY, Mode::empty())?;
                act(parent.as_fd(), &path[end + 1..])
            }
        }
    }
}
