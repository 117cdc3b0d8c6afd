//! Writing validated entries to the staging directory.
//!
//! Every name is created relative to the open staging directory, which [`Dir`] never escapes. So a tree stays inside
//! even if validation has a gap or another process writes there: an existing name is an error and is never overwritten,
//! and no link is followed.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use updraft_platform::atomic::steps::{DiskStep, emit_step};
use updraft_platform::dir::{ALLOWS_ALL_NAMES, Dir, to_path};
use updraft_platform::durable::sync_tree;
use updraft_platform::file::{self, FileKind, FileStat, set_mode};
use updraft_platform::target::PortablePaths;
use updraft_protocol::digest::Digest;
use updraft_protocol::release::ReleaseContent;

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::directories::{DirectoryAttributes, WRITABLE_MODE};
use super::entry::{EntryError, EntryObject, EntryProblem, RelPath, ValidEntry};
use super::read_back::{FileDigests, read_back};
use super::record::EntryList;
use super::source::{BLOCK_BYTES, decode_error, read_some};
use super::tarball::ZEROS;
use super::walk::EntrySink;

/// Summary of the files that were published with setuid, setgid or capabilities, but installed without these
/// privileges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DroppedPrivileges {
    /// Printable path of the first file that was installed without its privileges, if any.
    pub first: Option<String>,
    pub count: u64,
}

impl DroppedPrivileges {
    /// A warning for the operator; `None` if no privileges were dropped.
    pub fn warning(&self) -> Option<String> {
        let first = self.first.as_ref()?;
        let files = match self.count {
            1 => format!("`{first}` was"),
            count => format!("`{first}` and {} more were", count - 1),
        };
        Some(format!(
            "{files} published with setuid or capabilities and installed without; if the program needs them, set \
             `allow_setuid = true` in its [[subscriptions]] of updraft.toml, for the next release on (capabilities also \
             need a node that runs as root)"
        ))
    }
}

/// Writes the entries of a release into a staging directory.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct StagingWriter<'a> {
    path: PathBuf,
    root: Dir,
    directories: DirectoryAttributes,
    /// Whether files may get setuid, setgid and capabilities.
    allow_setuid: bool,
    unprivileged: DroppedPrivileges,
    block: Vec<u8>,
    written: Vec<(ValidEntry, EntryAttributes)>,
    /// The files whose digests are known, so that they are not read back.
    trusted: FileDigests,
    paths: PortablePaths,
    should_continue: &'a mut dyn FnMut() -> bool,
}

/// A completely unpacked tree.
#[derive(Debug)]
pub struct UnpackedTree {
    /// Files that were installed without their published setuid, setgid or capabilities.
    pub unprivileged: DroppedPrivileges,
    pub record: EntryList,
    /// The digest of the tree as read back from disk: of its file list if that is signed, and otherwise of its content.
    pub(super) sha256: Digest,
    pub files: FileDigests,
}

/// Appends `bytes` to `file`. If all are zeros they become a hole, so that a sparse file stays sparse. The last bytes
/// of the file (`is_end`) are always written, because they give the file its length.
///
/// # Errors
///
/// If the file cannot be written.
pub fn append(mut file: &File, bytes: &[u8], is_end: bool) -> io::Result<()> {
    // Slices are compared many times faster than single bytes.
    if is_end || bytes.chunks(ZEROS.len()).any(|part| *part != ZEROS[..part.len()]) {
        return file.write_all(bytes);
    }
    file.seek_relative(i64::try_from(bytes.len()).map_err(io::Error::other)?)
}

impl<'a> StagingWriter<'a> {
    /// Creates a writer for the staging directory at `path`, which must be empty. The writer polls `should_continue`
    /// regularly.
    ///
    /// # Errors
    ///
    /// If the directory cannot be opened, or is not empty.
    pub fn open(
        path: &Path,
        allow_setuid: bool,
        should_continue: &'a mut dyn FnMut() -> bool,
    ) -> Result<Self, ArchiveError> {
        let root = Dir::open_nofollow(path);
        let root = root.map_err(|error| ArchiveError::io("open staging directory", path, error))?;
        if root.entries().map_err(|error| ArchiveError::io("list", path, error))?.next().is_some() {
            return Err(ArchiveError::StagingNotEmpty(path.into()));
        }
        Ok(Self {
            path: path.into(),
            root,
            directories: DirectoryAttributes::default(),
            allow_setuid,
            unprivileged: DroppedPrivileges::default(),
            block: vec![0; BLOCK_BYTES],
            written: Vec::new(),
            trusted: FileDigests::new(),
            paths: PortablePaths::default(),
            should_continue,
        })
    }

    /// Completes the tree, syncs it to stable storage, and reads it back. The caller compares the returned digest with
    /// the `signed` one.
    pub(super) fn finish(mut self, signed: &ReleaseContent) -> Result<UnpackedTree, ArchiveError> {
        self.complete_directories()?;
        sync_tree(&self.root, self.written.len() as u64)
            .map_err(|error| ArchiveError::io("write to stable storage", &self.path, error))?;
        emit_step(|| DiskStep::SyncTree(self.path.clone()));
        let trusted = signed.files_sha256.map(|_| &self.trusted);
        let (sha256, files) = read_back(&self.root, &self.path, &self.written, trusted, self.should_continue)?;
        Ok(UnpackedTree { unprivileged: self.unprivileged, record: EntryList::of(&self.written), sha256, files })
    }

    /// Gives all directories their modes and times. No entry can be written afterwards.
    ///
    /// # Errors
    ///
    /// If the system refuses the change.
    pub fn complete_directories(&mut self) -> Result<(), ArchiveError> {
        let applied = self.directories.apply(&self.root);
        applied.map_err(|error| ArchiveError::io("set modes and times of directories in", &self.path, error))
    }

    /// Creates the directory at `path`, unless it exists.
    fn directory(&mut self, path: &RelPath, attributes: &EntryAttributes) -> Result<(), ArchiveError> {
        self.make_directory(path, attributes).map_err(|error| self.error("create directory", path, error))
    }

    fn make_directory(&mut self, path: &RelPath, attributes: &EntryAttributes) -> io::Result<()> {
        if path.is_root() {
            return self.directories.record(&self.root, attributes);
        }
        if self.root.create_dir(path.as_bytes(), WRITABLE_MODE)? {
            emit_step(|| DiskStep::MakeDir(self.full_path(path.as_bytes())));
        }
        self.directories.record(&self.root.dir(path.as_bytes())?, attributes)
    }

    /// Creates the file at `path`, and fills it with `size` bytes from `data`.
    fn file(&mut self, path: &RelPath, attributes: &EntryAttributes, size: u64, data: &mut dyn Read) -> io::Result<()> {
        let file = self.create_file(path, attributes)?;
        let mut left = size;
        loop {
            self.check_cancelled()?;
            let read = read_some(data, &mut self.block)?;
            if read == 0 {
                break;
            }
            left = left.saturating_sub(read as u64);
            append(&file, &self.block[..read], left == 0).map_err(|error| self.error("write", path, error))?;
            emit_step(|| DiskStep::Append { path: self.full_path(path.as_bytes()), bytes: &self.block[..read] });
        }
        Ok(self.complete(path, attributes, &file)?)
    }

    pub(super) fn root(&self) -> &Dir {
        &self.root
    }

    /// Records that the complete file at `path` has the digest `sha256`.
    pub(super) fn trust(&mut self, path: &RelPath, sha256: Digest) -> io::Result<()> {
        self.trusted.insert(path.as_bytes().into(), (sha256, self.root.stat(path.as_bytes())?));
        Ok(())
    }

    pub(super) fn check_cancelled(&mut self) -> Result<(), ArchiveError> {
        if (self.should_continue)() { Ok(()) } else { Err(ArchiveError::Cancelled) }
    }

    /// Announces an entry. The caller then creates it.
    pub(super) fn begin(&mut self, entry: &ValidEntry, attributes: &EntryAttributes) -> Result<(), ArchiveError> {
        self.check_cancelled()?;
        if !ALLOWS_ALL_NAMES {
            entry.check_portable(&mut self.paths)?;
        }
        self.written.push((entry.clone(), attributes.clone()));
        Ok(())
    }

    /// Creates an empty file. The caller then writes the data and calls [`Self::complete`].
    pub(super) fn create_file(&mut self, path: &RelPath, attributes: &EntryAttributes) -> Result<File, ArchiveError> {
        let created = self.root.create(path.as_bytes(), attributes.file_mode());
        let file = created.map_err(|error| self.error("create", path, error))?;
        emit_step(|| DiskStep::CreateFile(self.full_path(path.as_bytes())));
        Ok(file)
    }

    /// Sets the mode, privileges and time of a file whose data is complete.
    pub(super) fn complete(
        &mut self,
        path: &RelPath,
        attributes: &EntryAttributes,
        file: &File,
    ) -> Result<(), ArchiveError> {
        // The umask took bits away; the mode of an installed file does not depend on it.
        set_mode(file, attributes.file_mode()).map_err(|error| self.error("set the mode of", path, error))?;
        if attributes.is_privileged() {
            self.set_privileges(path, attributes, file)?;
        }
        file::set_modified(file, attributes.modified).map_err(|error| self.error("set the time of", path, error))
    }

    /// Sets the setuid and setgid bits and the capabilities of a file, or counts them as dropped. Call this after
    /// writing the data, because a write clears these privileges.
    fn set_privileges(
        &mut self,
        path: &RelPath,
        attributes: &EntryAttributes,
        file: &File,
    ) -> Result<(), ArchiveError> {
        let mut has_all = self.allow_setuid;
        if self.allow_setuid {
            let mode = attributes.file_mode() | attributes.privileged_bits();
            set_mode(file, mode).map_err(|error| self.error("set the mode of", path, error))?;
            if let Some(capabilities) = &attributes.capabilities {
                let set = file::set_capabilities(file, capabilities);
                has_all = set.map_err(|error| self.error("set the capabilities of", path, error))?;
            }
        }
        if !has_all {
            self.unprivileged.count += 1;
            self.unprivileged.first.get_or_insert_with(|| path.to_string());
        }
        Ok(())
    }

    fn symlink(&mut self, path: &RelPath, target: &[u8], attributes: &EntryAttributes) -> Result<(), ArchiveError> {
        self.root.symlink(target, path.as_bytes()).map_err(|error| self.error("create link", path, error))?;
        emit_step(|| DiskStep::Symlink { path: self.full_path(path.as_bytes()), target: to_path(target).into() });
        let set = self.root.set_link_modified(path.as_bytes(), attributes.modified);
        set.map_err(|error| self.error("set the time of", path, error))
    }

    fn hard_link(&mut self, path: &RelPath, target: &RelPath) -> Result<(), ArchiveError> {
        if !self.root.stat(target.as_bytes()).is_ok_and(|found| found.kind == FileKind::File) {
            return Err(EntryError::new(path.as_bytes(), EntryProblem::BadHardLink(target.to_string())).into());
        }
        let linked = self.root.hard_link(target.as_bytes(), &self.root, path.as_bytes());
        if !linked.map_err(|error| self.error("create hard link", path, error))? {
            return self.copy(path, target);
        }
        emit_step(|| DiskStep::HardLink {
            from: self.full_path(target.as_bytes()),
            to: self.full_path(path.as_bytes()),
        });
        Ok(())
    }

    /// Creates the file at `path` as an independent copy of the file at `target`.
    fn copy(&mut self, path: &RelPath, target: &RelPath) -> Result<(), ArchiveError> {
        let source = self.root.read(target.as_bytes());
        let mut source = source.map_err(|error| self.error("open", target, error))?;
        let stat = FileStat::of(&source).map_err(|error| self.error("inspect", target, error))?;
        let capabilities = file::capabilities(&source).map_err(|error| self.error("inspect", target, error))?;
        let attributes = EntryAttributes { mode: stat.mode, modified: stat.modified_seconds(), capabilities };
        let copied = self.file(path, &attributes, stat.size, &mut source);
        copied.map_err(|error| decode_error(&self.full_path(target.as_bytes()), error))
    }

    /// The full path of an entry, only for messages and for each [`DiskStep`].
    fn full_path(&self, path: &[u8]) -> PathBuf {
        self.path.join(to_path(path))
    }

    fn error(&self, action: &'static str, path: &RelPath, cause: impl Into<io::Error>) -> ArchiveError {
        ArchiveError::io(action, self.full_path(path.as_bytes()), cause)
    }
}

impl EntrySink for StagingWriter<'_> {
    fn accept(&mut self, entry: ValidEntry, attributes: &EntryAttributes, data: &mut dyn Read) -> io::Result<()> {
        self.begin(&entry, attributes)?;
        match entry.object {
            EntryObject::Directory => self.directory(&entry.path, attributes)?,
            EntryObject::File { size } => self.file(&entry.path, attributes, size, data)?,
            EntryObject::Symlink { target } => self.symlink(&entry.path, &target, attributes)?,
            EntryObject::HardLink { target } => self.hard_link(&entry.path, &target)?,
        }
        Ok(())
    }
}
