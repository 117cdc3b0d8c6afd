//! The listing of a release's files, and the detection of later changes to its tree.
//!
//! A listing is made when a release is unpacked, and lies beside the trees. Inspecting a tree costs one `lstat` for
//! each file: a file is read again only if its size or its times differ from the listing. Without a listing, a tree is
//! only known to exist.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Seek as _};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use updraft_archive::digest;
use updraft_engine::install::Shared;
use updraft_platform::dir::{Dir, is_path_escape};
use updraft_platform::file::{FileKind, FileStat};
use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;

use super::tree_ops;

/// Maximum number of times that a missing file is restored. If a program removes the file once more, it stays removed.
const MAX_RESTORES: u8 = 3;

/// Maximum number of symbolic links that are followed to resolve one path, as on Linux. Bounds link loops.
const MAX_LINKS: usize = 40;

/// ASCII bytes that are percent-encoded in the paths of a listing. Non-ASCII bytes are always encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The name of Python's bytecode cache directories. Python creates them beside the modules that it loads, and recreates
/// them if they are missing.
const PYTHON_CACHE: &[u8] = b"__pycache__";

/// The files, links and directories of a release, by their path relative to the release's directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TreeListing(BTreeMap<String, ListingEntry>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ListingEntry {
    what: ListedObject,
    /// The number of times that the entry was restored.
    #[serde(default, skip_serializing_if = "is_zero")]
    restored: u8,
    /// Whether the comparison in progress has found this entry on the disk.
    #[serde(skip)]
    is_there: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ListedObject {
    Directory,
    Link { target: String },
    File { sha256: Digest, executable: bool, stamp: StatAtHashing },
}

impl ListedObject {
    fn file((sha256, stat): &(Digest, FileStat)) -> Self {
        Self::File { sha256: *sha256, executable: stat.mode & 0o100 != 0, stamp: StatAtHashing::of(stat) }
    }
}

/// The size and times of a file when its digest was computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StatAtHashing {
    pub(super) size_bytes: u64,
    modified_ns: i64,
    changed_ns: i64,
}

/// The differences between a release's directory and its listing. Paths are relative to that directory. If a whole
/// subdirectory differs, its entries are not listed separately.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ListingDiff {
    /// Listed entries that are gone.
    pub(super) missing: Vec<Vec<u8>>,
    /// Listed files that are corrupt: their content differs, although no program wrote to them.
    pub(super) damaged: Vec<Vec<u8>>,
    /// Listed entries that were modified after the install.
    pub(super) changed: Vec<Vec<u8>>,
    /// Listed entries whose changes are accepted, because the release's activation made them and will make them again
    /// in the next release.
    pub(super) accepted: Vec<Vec<u8>>,
    /// Entries that exist on the disk but are not in the listing.
    pub(super) foreign: Vec<Vec<u8>>,
    /// Whether the comparison updated the recorded times of files whose content is unchanged. If so, the listing should
    /// be written again.
    pub(super) refreshed: bool,
}

/// The result of looking up a path in a listing.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ListingLookup {
    Absent,
    /// A regular file of the release. `path` is its location after following links.
    File {
        path: Vec<u8>,
        sha256: Digest,
        stamp: StatAtHashing,
    },
    /// A directory, or a link that leads out of the release.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
enum EntryState {
    Same,
    Touched,
    Damaged,
    Changed,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_zero(count: &u8) -> bool {
    *count == 0
}

fn key(path: &[u8]) -> String {
    percent_encode(path, ESCAPED).to_string()
}

fn path_of(key: &str) -> Vec<u8> {
    percent_decode_str(key).collect()
}

impl StatAtHashing {
    pub(super) fn of(stat: &FileStat) -> Self {
        let bounded = |time| i64::try_from(time).unwrap_or(i64::MAX);
        Self { size_bytes: stat.size, modified_ns: bounded(stat.modified_ns), changed_ns: bounded(stat.changed_ns) }
    }

    /// The file's modification time, as the release's archive set it.
    pub(super) fn date(self) -> UtcTime {
        UtcTime::from_unix(self.modified_ns.div_euclid(1_000_000_000))
    }
}

/// An entry that [`walk`] found in a tree.
struct WalkEntry<'a> {
    path: &'a [u8],
    parent: &'a Dir,
    name: &'a [u8],
    stat: FileStat,
}

impl WalkEntry<'_> {
    fn is_executable(&self) -> bool {
        self.stat.mode & 0o100 != 0
    }

    fn target(&self) -> io::Result<String> {
        Ok(key(&self.parent.read_link(self.name)?))
    }

    fn digest(&self) -> io::Result<Digest> {
        digest(self.parent.read(self.name)?)
    }

    /// Whether the entry has changed on the disk since its field `stat` was read.
    fn is_being_written(&self) -> bool {
        !self.parent.stat(self.name).is_ok_and(|now| now == self.stat)
    }
}

/// Builds the error for a file that differs from what the release contained.
pub(super) fn changed_error(path: &str) -> io::Error {
    io::Error::other(format!("{path} is not as the release brought it"))
}

/// Calls `visit` for everything below `dir`, which lies at `path` of its tree. For a directory, `visit` returns
/// whether to descend. Mount points belong to no tree and are not entered.
fn walk(dir: &Dir, path: &mut Vec<u8>, visit: &mut dyn FnMut(&WalkEntry<'_>) -> io::Result<bool>) -> io::Result<()> {
    for entry in dir.entries()? {
        let (name, _) = entry?;
        let stat = match dir.stat(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            stat => stat?,
        };
        let length = path.len();
        if length > 0 {
            path.push(b'/');
        }
        path.extend_from_slice(&name);
        if visit(&WalkEntry { path, parent: dir, name: &name, stat })? {
            match dir.dir(&name) {
                Ok(below) => walk(&below, path, visit)?,
                Err(error) if is_path_escape(&error) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {}
                Err(error) => return Err(error),
            }
        }
        path.truncate(length);
    }
    Ok(())
}

impl ListingEntry {
    fn new(object: ListedObject) -> Self {
        Self { what: object, restored: 0, is_there: false }
    }

    /// Compares this listed entry with `found`, the entry on the disk. With `every_file`, reads the file even if it
    /// looks untouched.
    fn state(&mut self, found: &WalkEntry<'_>, every_file: bool) -> io::Result<EntryState> {
        match (&mut self.what, found.stat.kind) {
            (ListedObject::Directory, FileKind::Directory) => Ok(EntryState::Same),
            (ListedObject::Link { target }, FileKind::Link) => {
                Ok(if found.target()? == *target { EntryState::Same } else { EntryState::Changed })
            }
            (ListedObject::File { sha256, executable, stamp }, FileKind::File) => {
                let now = StatAtHashing::of(&found.stat);
                if now == *stamp && !every_file {
                    return Ok(EntryState::Same);
                }
                // Every write changes a file's times.
                let is_written = (now.modified_ns, now.changed_ns) != (stamp.modified_ns, stamp.changed_ns);
                let different = if is_written { EntryState::Changed } else { EntryState::Damaged };
                // Mode bits other than the executable bit say nothing about the release.
                if now.size_bytes != stamp.size_bytes || (*executable && !found.is_executable()) {
                    return Ok(different);
                }
                match found.digest() {
                    Ok(digest) if digest == *sha256 => {
                        let touched = now != *stamp;
                        *stamp = now;
                        Ok(if touched { EntryState::Touched } else { EntryState::Same })
                    }
                    // With the same modification time, only the owner or the mode has changed. Otherwise another user
                    // may have saved the file.
                    Err(error)
                        if error.kind() == io::ErrorKind::PermissionDenied && now.modified_ns == stamp.modified_ns =>
                    {
                        Ok(EntryState::Same)
                    }
                    _ if found.is_being_written() => Ok(EntryState::Changed),
                    _ => Ok(different),
                }
            }
            _ => Ok(EntryState::Changed),
        }
    }
}

impl TreeListing {
    /// Builds the listing of a release that was just unpacked to `tree`. `files` gives each file's digest and status
    /// from unpacking, which are recorded even if the file has changed since.
    pub(super) fn of<'a>(
        tree: &Dir,
        files: impl Iterator<Item = (&'a Vec<u8>, &'a (Digest, FileStat))>,
    ) -> io::Result<Self> {
        let mut entries = BTreeMap::new();
        walk(tree, &mut Vec::new(), &mut |found| {
            let object = match found.stat.kind {
                FileKind::Directory => ListedObject::Directory,
                FileKind::Link => ListedObject::Link { target: found.target()? },
                _ => return Ok(false),
            };
            entries.insert(key(found.path), ListingEntry::new(object));
            Ok(found.stat.kind == FileKind::Directory)
        })?;
        entries.extend(files.map(|(path, file)| (key(path), ListingEntry::new(ListedObject::file(file)))));
        Ok(Self(entries))
    }

    /// Compares the directory `tree` with the listing. Skips the `shared` paths, whose content is stored outside the
    /// release. With `every_file`, also hashes files whose size and times are unchanged.
    pub(super) fn compare(&mut self, tree: &Dir, shared: &Shared, every_file: bool) -> io::Result<ListingDiff> {
        let mut diff = ListingDiff::default();
        walk(tree, &mut Vec::new(), &mut |found| {
            let is_directory = found.stat.kind == FileKind::Directory;
            if shared.covers(found.path) {
                return Ok(false);
            }
            let Some(entry) = self.0.get_mut(&key(found.path)) else {
                if found.name != PYTHON_CACHE {
                    diff.foreign.push(found.path.to_owned());
                }
                return Ok(false);
            };
            entry.is_there = true;
            match entry.state(found, every_file)? {
                EntryState::Same => {}
                EntryState::Touched => diff.refreshed = true,
                EntryState::Damaged => diff.damaged.push(found.path.to_owned()),
                EntryState::Changed if entry.restored >= MAX_RESTORES => diff.accepted.push(found.path.to_owned()),
                EntryState::Changed => diff.changed.push(found.path.to_owned()),
            }
            Ok(is_directory && entry.what == ListedObject::Directory)
        })?;
        // Entries below a directory that is gone or was replaced are not reported separately.
        let mut gone: BTreeSet<String> = diff.changed.iter().chain(&diff.accepted).map(|path| key(path)).collect();
        for (name, entry) in self.0.iter().filter(|(_, entry)| !entry.is_there) {
            let is_below = name.rsplit_once('/').is_some_and(|(parent, _)| gone.contains(parent));
            gone.insert(name.clone());
            let path = path_of(name);
            if !is_below && entry.restored < MAX_RESTORES && !shared.covers(&path) {
                diff.missing.push(path);
            }
        }
        self.0.values_mut().for_each(|entry| entry.is_there = false);
        Ok(diff)
    }

    /// Looks up `path`, following links that lead to the release's own files.
    pub(super) fn find(&self, path: &str) -> ListingLookup {
        let mut names: VecDeque<Vec<u8>> = path.split('/').map(|name| name.as_bytes().to_vec()).collect();
        let mut resolved: Vec<Vec<u8>> = Vec::new();
        let mut links: usize = 0;
        while let Some(name) = names.pop_front() {
            match &*name {
                b"" | b"." => continue,
                b".." if resolved.pop().is_some() => continue,
                b".." => return ListingLookup::Other,
                _ => resolved.push(name),
            }
            let path = resolved.join(&b'/');
            match self.0.get(&key(&path)).map(|entry| &entry.what) {
                None => return ListingLookup::Absent,
                Some(ListedObject::Directory) => {}
                Some(ListedObject::File { sha256, stamp, .. }) if names.is_empty() => {
                    return ListingLookup::File { path, sha256: *sha256, stamp: *stamp };
                }
                Some(ListedObject::Link { target }) if links < MAX_LINKS && !target.starts_with('/') => {
                    links += 1;
                    resolved.pop();
                    path_of(target).split(|byte| *byte == b'/').rev().for_each(|name| names.push_front(name.to_vec()));
                }
                Some(_) => return ListingLookup::Other,
            }
        }
        ListingLookup::Other
    }

    /// Opens a file of the release in `tree`, and returns it with its digest and status. Fails if the file is not
    /// listed, or has changed since it was unpacked.
    pub(super) fn open(&mut self, tree: &Dir, path: &str) -> io::Result<(File, Digest, FileStat)> {
        let listed = self.0.get_mut(&key(path.as_bytes())).map(|entry| &mut entry.what);
        let Some(ListedObject::File { sha256, stamp, .. }) = listed else { return Err(changed_error(path)) };
        let mut file = tree.read(path.as_bytes())?;
        let stat = FileStat::of(&file)?;
        if StatAtHashing::of(&stat) != *stamp {
            if digest(&mut file)? != *sha256 {
                return Err(changed_error(path));
            }
            file.rewind()?;
            *stamp = StatAtHashing::of(&stat);
        }
        Ok((file, *sha256, stat))
    }

    /// The path and status of each file in `tree` whose size and times are as listed.
    pub(super) fn untouched_files(&self, tree: &Dir) -> Vec<(Vec<u8>, FileStat)> {
        let untouched = |(name, entry): (&String, &ListingEntry)| {
            let ListedObject::File { stamp, .. } = entry.what else { return None };
            let path = path_of(name);
            let stat = tree.stat(&path).ok()?;
            (StatAtHashing::of(&stat) == stamp).then_some((path, stat))
        };
        self.0.iter().filter_map(untouched).collect()
    }

    /// Records that the file at `path` has its listed content at the size and times `now`.
    pub(super) fn set_stamp(&mut self, path: &[u8], now: StatAtHashing) {
        if let Some(ListedObject::File { stamp, .. }) = self.0.get_mut(&key(path)).map(|entry| &mut entry.what) {
            *stamp = now;
        }
    }

    /// Marks the missing and changed entries in `diff` as intended changes, so that a repair never restores them. Used
    /// for changes made before the install was complete.
    pub(super) fn accept(&mut self, diff: &ListingDiff) {
        for path in diff.missing.iter().chain(&diff.changed) {
            if let Some(entry) = self.0.get_mut(&key(path)) {
                entry.restored = MAX_RESTORES;
            }
        }
    }

    pub(super) fn has_link(&self, path: &[u8], text: &[u8]) -> bool {
        let text = key(text);
        self.0
            .get(&key(path))
            .is_some_and(|entry| matches!(&entry.what, ListedObject::Link { target } if *target == text))
    }

    /// Whether the listing has a link below `path` that points at its expected target. The callback `text` maps a
    /// link's path to that target.
    pub(super) fn has_link_below(&self, path: &[u8], text: impl Fn(&[u8]) -> Vec<u8>) -> bool {
        let below = format!("{}/", key(path));
        let names = self.0.keys().filter(|name| name.starts_with(&below));
        names.map(|name| path_of(name)).any(|path| self.has_link(&path, &text(&path)))
    }

    /// Adds `links` (pairs of path and target) and their parent directories to the listing. Returns false if all links
    /// were listed already.
    pub(super) fn insert_links<'a>(&mut self, links: impl Iterator<Item = (&'a [u8], Vec<u8>)>) -> bool {
        let mut is_changed = false;
        for (path, text) in links {
            for directory in tree_ops::ancestors(path) {
                self.0.entry(key(directory)).or_insert(ListingEntry::new(ListedObject::Directory));
            }
            let entry = ListingEntry::new(ListedObject::Link { target: key(&text) });
            if self.0.insert(key(path), entry.clone()).as_ref() != Some(&entry) {
                is_changed = true;
                // The former content of this path has moved elsewhere.
                let below = format!("{}/", key(path));
                self.0.retain(|name, _| !name.starts_with(&below));
            }
        }
        is_changed
    }

    /// Increments the restore counter of each entry that `diff` reports as missing.
    pub(super) fn count_restores(&mut self, diff: &ListingDiff) {
        for path in &diff.missing {
            if let Some(entry) = self.0.get_mut(&key(path)) {
                entry.restored = entry.restored.saturating_add(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn what_a_program_writes_while_it_is_compared_is_no_damage() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let path = scratch.path().join("app.db");
        fs::write(&path, b"released").expect("writable");
        let tree = Dir::open(scratch.path()).expect("there");
        let stat = tree.stat(b"app.db").expect("there");
        let mut entry = ListingEntry::new(ListedObject::file(&(Digest::of(b"released"), stat)));
        // The write comes after the `lstat` and before the read.
        fs::write(&path, b"modified").expect("writable");
        let written = File::open(&path).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH));
        written.expect("two that are written at once may be as old");
        let found = WalkEntry { path: b"app.db", parent: &tree, name: b"app.db", stat };
        assert_eq!(entry.state(&found, true).expect("readable"), EntryState::Changed);
    }
}
