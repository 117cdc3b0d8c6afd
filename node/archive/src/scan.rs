//! Listing the tree that is to be packed, before any of it is read.
//!
//! The list makes packing reliable. Every entry is validated before the first byte is compressed. Each also carries a
//! [`FileStat`], which reveals a change between the listing and the last byte: files, links and directories are all
//! inspected again at the end ([`PackPlan::require_unchanged`]), and adding or removing an entry changes its directory.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use updraft_platform::dir::{Dir, is_path_escape, to_path};
use updraft_platform::file::{FileKind, FileStat};

use super::ArchiveError;
use super::attributes::EntryAttributes;
use super::entry::{EntryError, EntryObject, EntryProblem, EntryValidator, MAX_ENTRIES, RelPath, ValidEntry};
use super::lints::PathSample;

/// Names of the directory entries that together identify a node's data directory.
const DATA_DIRECTORY_NAMES: [&[u8]; 4] = [b"artifacts", b"lock", b"metadata", b"state.db"];

/// An entry to pack.
#[derive(Debug)]
pub(super) struct PlannedEntry {
    pub(super) entry: ValidEntry,
    pub(super) attributes: EntryAttributes,
    pub(super) stat: FileStat,
}

/// The validated entries of a directory tree, in the order in which they are packed.
#[derive(Debug)]
pub(super) struct PackPlan {
    path: PathBuf,
    root: Dir,
    /// All entries, sorted: the root first, and each directory before its contents.
    pub(super) entries: Vec<PlannedEntry>,
    /// Paths of sockets and fifos, which are not packed.
    pub(super) skipped: PathSample,
    /// Total size of all files.
    pub(super) bytes: u64,
}

/// An entry as found on disk, not yet validated.
struct ScannedEntry {
    path: RelPath,
    stat: FileStat,
    target: Option<Vec<u8>>,
}

impl PackPlan {
    /// Lists the tree at `path`, without following symbolic links in it. Modification times are capped at `max_mtime`,
    /// in seconds since 1970.
    pub(super) fn scan(path: &Path, max_mtime: Option<i64>) -> Result<Self, ArchiveError> {
        let root = Dir::open(path).map_err(|error| ArchiveError::io("open directory", path, error))?.entering_mounts();
        let stat = FileStat::of(root.file()).map_err(|error| ArchiveError::io("inspect", path, error))?;
        let mut listed = vec![ScannedEntry { path: RelPath::parse(b".")?, stat, target: None }];
        TreeScanner { root: path, listed: &mut listed }.list(&root, &mut Vec::new())?;
        listed.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        let attributes = |stat: &FileStat| {
            let seconds = stat.modified_seconds().max(0);
            let modified = max_mtime.map_or(seconds, |max_mtime| seconds.min(max_mtime));
            EntryAttributes { modified, ..EntryAttributes::from_mode(stat.mode) }
        };
        let mut validator = EntryValidator::new();
        let mut bytes = 0_u64;
        let mut skipped = PathSample::default();
        let mut entries = Vec::with_capacity(listed.len());
        let mut first_names: HashMap<(u64, u64), RelPath> = HashMap::new();
        for ScannedEntry { path, stat, target } in listed {
            let object = match (stat.kind, target) {
                (FileKind::File, _) => {
                    if let Some(first) = first_names.get(&stat.id) {
                        EntryObject::HardLink { target: first.clone() }
                    } else {
                        // Other names of the same file may be in the tree.
                        if stat.has_hard_links {
                            first_names.insert(stat.id, path.clone());
                        }
                        bytes = bytes.saturating_add(stat.size);
                        EntryObject::File { size: stat.size }
                    }
                }
                (FileKind::Directory, _) => EntryObject::Directory,
                (_, Some(target)) => EntryObject::Symlink { target: target.into() },
                // Sockets and fifos belong to a running program, which creates them again.
                (FileKind::FIFO | FileKind::SOCKET, _) => {
                    skipped.add(path.as_bytes());
                    continue;
                }
                _ => return Err(EntryError::new(path.as_bytes(), EntryProblem::Unsupported("a device")).into()),
            };
            let entry = validator.validate(path, object)?;
            entries.push(PlannedEntry { entry, attributes: attributes(&stat), stat });
        }
        if entries.len() == 1 {
            return Err(ArchiveError::Empty(path.into()));
        }
        Ok(Self { path: path.into(), root, entries, skipped, bytes })
    }

    /// Opens a file of the plan for reading. Fails if the file has changed since the tree was scanned.
    pub(super) fn open(&self, planned: &PlannedEntry) -> Result<File, ArchiveError> {
        let file = self.root.read(planned.entry.path.as_bytes());
        let file = file.map_err(|error| self.changed_or("open", &planned.entry.path, error))?;
        self.require_same(planned, &file)?;
        Ok(file)
    }

    /// Fails if `file`, the open file of `planned`, has changed since the tree was scanned.
    pub(super) fn require_same(&self, planned: &PlannedEntry, file: &File) -> Result<(), ArchiveError> {
        let stat = FileStat::of(file).map_err(|error| self.error("inspect", &planned.entry.path, error))?;
        if stat == planned.stat { Ok(()) } else { Err(self.changed(&planned.entry.path)) }
    }

    /// Inspects every entry again, and fails if one has changed.
    pub(super) fn require_unchanged(&self) -> Result<(), ArchiveError> {
        for planned in &self.entries {
            let path = &planned.entry.path;
            let stat = if path.is_root() { FileStat::of(self.root.file()) } else { self.root.stat(path.as_bytes()) };
            if stat.map_err(|error| self.changed_or("inspect", path, error))? != planned.stat {
                return Err(self.changed(path));
            }
        }
        Ok(())
    }

    pub(super) fn changed(&self, path: &RelPath) -> ArchiveError {
        ArchiveError::Changed(self.path.join(path.as_path()))
    }

    /// Converts an I/O error on `path` to an `ArchiveError`, which is `Changed` if the entry has disappeared.
    fn changed_or(&self, action: &'static str, path: &RelPath, error: io::Error) -> ArchiveError {
        let is_gone = error.kind() == io::ErrorKind::NotFound || is_path_escape(&error);
        if is_gone { self.changed(path) } else { self.error(action, path, error) }
    }

    pub(super) fn error(&self, action: &'static str, path: &RelPath, cause: impl Into<io::Error>) -> ArchiveError {
        ArchiveError::io(action, self.path.join(path.as_path()), cause)
    }
}

struct TreeScanner<'a> {
    root: &'a Path,
    listed: &'a mut Vec<ScannedEntry>,
}

impl TreeScanner<'_> {
    /// Recursively lists the entries of `directory`, whose path in the tree is `prefix`.
    fn list(&mut self, directory: &Dir, prefix: &mut Vec<u8>) -> Result<(), ArchiveError> {
        if DATA_DIRECTORY_NAMES.iter().all(|name| directory.stat(name).is_ok()) {
            let name: &[u8] = if prefix.is_empty() { b"." } else { prefix };
            return Err(EntryError::new(name, EntryProblem::DataDirectory).into());
        }
        // The validator refuses the first excess entry by name; the scan only stops here.
        let too_much = |listed: &[ScannedEntry]| u64::try_from(listed.len()).unwrap_or(u64::MAX) > MAX_ENTRIES;
        for entry in directory.entries().map_err(|error| self.error("list", prefix, error))? {
            let (name, _) = entry.map_err(|error| self.error("list", prefix, error))?;
            if too_much(self.listed) {
                break;
            }
            let length = prefix.len();
            if length > 0 {
                prefix.push(b'/');
            }
            prefix.extend_from_slice(&name);
            self.list_entry(directory, &name, prefix)?;
            prefix.truncate(length);
        }
        Ok(())
    }

    fn list_entry(&mut self, directory: &Dir, name: &[u8], path: &mut Vec<u8>) -> Result<(), ArchiveError> {
        let stat = directory.stat(name).map_err(|error| self.error("inspect", path, error))?;
        let target = match stat.kind {
            FileKind::Link => Some(directory.read_link(name).map_err(|error| self.error("read link", path, error))?),
            _ => None,
        };
        self.listed.push(ScannedEntry { path: RelPath::parse(path)?, stat, target });
        if stat.kind == FileKind::Directory {
            let inner = directory.dir(name).map_err(|error| self.error("open directory", path, error))?;
            self.list(&inner, path)?;
        }
        Ok(())
    }

    fn error(&self, action: &'static str, path: &[u8], cause: impl Into<io::Error>) -> ArchiveError {
        ArchiveError::io(action, self.root.join(to_path(path)), cause)
    }
}
