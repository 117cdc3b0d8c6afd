//! Archive entries and their validation. Packing, inspection and unpacking all pass every entry through
//! `EntryValidator::validate`, so that publishing refuses whatever installing would refuse.
//!
//! The rules:
//! - A path is relative. Its components are 1 to 255 bytes, never `.` or `..`; at most 128 of them,
//!   4096 bytes in all. `.` alone is the root. Names are bytes: real trees hold names that are not UTF-8, and
//!   spaces, quotes, backslashes and line ends. Only NUL is refused, for no Linux name can hold it.
//! - An entry is a directory, a regular file, a symbolic link, or a hard link to a file before it.
//! - A symbolic link is kept verbatim, even if it is absolute or dangling: its target matters only to the program that
//!   follows it. No entry is ever created below a link.
//! - The root comes first. Each directory is followed by its contents, sorted by name. This rules out duplicates
//!   without a list of all names.
//! - Names that differ only in case are different names, as on Linux. A case-insensitive file system refuses the second
//!   one during unpacking.
//!
//! Some systems have further restrictions; see [`PortablePaths`].

use std::cmp::Ordering;
use std::fmt;
use std::path::Path;

use updraft_platform::dir::to_path;
use updraft_platform::target::{PortabilityError, PortablePaths};

/// Maximum length of a path component: the limit of Linux file systems.
pub(crate) const MAX_COMPONENT_BYTES: usize = 255;

/// Maximum length of a path: Linux's `PATH_MAX`. Bounds the memory of one entry.
pub(crate) const MAX_PATH_BYTES: usize = 4096;

/// Maximum number of components in a path. Bounds open directories and recursion while a tree is unpacked.
pub(crate) const MAX_DEPTH: usize = 128;

/// Maximum length of a symbolic link's target: Linux's `PATH_MAX`.
pub const MAX_TARGET_BYTES: usize = 4096;

/// Maximum number of entries in an archive. Bounds the use of inodes.
pub(crate) const MAX_ENTRIES: u64 = 2_000_000;

/// Maximum length of a name in an error message.
const MAX_PRINTED_CHARS: usize = 200;

/// A validated relative path, without `.` and `..`. The empty path is the root of the tree.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RelPath(Box<[u8]>);

impl RelPath {
    /// Validates `raw` as a path.
    ///
    /// # Errors
    ///
    /// If the path is too long, or is not a plain path within a tree.
    pub fn parse(raw: &[u8]) -> Result<Self, EntryError> {
        check_path(raw).map_err(|problem| EntryError::new(raw, problem))
    }

    /// The path's bytes, components separated by `/`.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The path, relative to the root of the tree.
    pub fn as_path(&self) -> &Path {
        to_path(&self.0)
    }

    /// Whether this is the root of the tree itself.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Splits the path into its parent directory (empty at the top level) and its last component.
    pub fn split(&self) -> (&[u8], &[u8]) {
        match self.0.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => (&self.0[..slash], &self.0[slash + 1..]),
            None => (b"", &self.0),
        }
    }
}

impl Ord for RelPath {
    /// Orders a directory before its contents, and its contents before the directory's next sibling.
    fn cmp(&self, other: &Self) -> Ordering {
        fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
            path.split(|byte| *byte == b'/')
        }
        names(&self.0).cmp(names(&other.0))
    }
}

impl PartialOrd for RelPath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for RelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&if self.is_root() { ".".to_owned() } else { printable(&self.0) })
    }
}

impl fmt::Debug for RelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelPath({self})")
    }
}

/// The type of an entry, with its size or link target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryObject {
    Directory,
    File {
        size: u64,
    },
    /// A symbolic link.
    Symlink {
        /// The link target, verbatim.
        target: Box<[u8]>,
    },
    /// A hard link to an earlier regular file of the archive.
    HardLink {
        /// Path of the earlier file.
        target: RelPath,
    },
}

/// An entry that passed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidEntry {
    pub path: RelPath,
    pub object: EntryObject,
}

/// Validates the entries of one archive, in archive order.
#[derive(Debug, Default)]
pub(crate) struct EntryValidator {
    last: Option<RelPath>,
    /// Path of the most recently validated entry if that is a directory, otherwise of its parent.
    directory: Box<[u8]>,
    entries: u64,
}

impl EntryValidator {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Number of valid entries so far, including the root.
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// Checks one archive entry against the rules for paths and links, and against the order of the earlier entries.
    pub(crate) fn validate(&mut self, path: RelPath, object: EntryObject) -> Result<ValidEntry, EntryError> {
        match self.check(&path, &object) {
            Ok(()) => Ok(ValidEntry { path, object }),
            Err(problem) => Err(EntryError { entry: path.to_string(), problem }),
        }
    }

    fn check(&mut self, path: &RelPath, object: &EntryObject) -> Result<(), EntryProblem> {
        match object {
            EntryObject::Symlink { target } => check_target(target)?,
            EntryObject::HardLink { target } if target >= path => {
                return Err(EntryProblem::BadHardLink(target.to_string()));
            }
            EntryObject::HardLink { .. } | EntryObject::Directory | EntryObject::File { .. } => {}
        }
        let is_directory = *object == EntryObject::Directory;
        let parent = path.split().0;
        let is_in_order = match &self.last {
            None => path.is_root() && is_directory,
            Some(last) => last < path && is_at_or_below(&self.directory, parent),
        };
        if !is_in_order {
            return Err(EntryProblem::OutOfOrder);
        }
        if self.entries >= MAX_ENTRIES {
            return Err(EntryProblem::TooMany);
        }
        self.entries += 1;
        self.directory = if is_directory { path.as_bytes().into() } else { parent.into() };
        self.last = Some(path.clone());
        Ok(())
    }
}

fn is_at_or_below(path: &[u8], directory: &[u8]) -> bool {
    directory.is_empty() || path.strip_prefix(directory).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}

/// The error for an archive entry that is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("entry `{entry}` {problem}")]
pub struct EntryError {
    /// The entry's name, escaped for printing.
    pub entry: String,
    pub problem: EntryProblem,
}

impl EntryError {
    pub fn new(raw: &[u8], problem: EntryProblem) -> Self {
        Self { entry: printable(raw), problem }
    }
}

/// The reason why an entry is refused. The message continues a sentence that begins with the entry's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryProblem {
    #[error("is an absolute path; pack it relative to the tree's root")]
    Absolute,
    #[error(
        "has a `..` component, which could leave the install directory; unpack the archive and publish the directory"
    )]
    ParentComponent,
    /// The path has an empty or `.` component, or is empty.
    #[error("has an empty or `.` component")]
    EmptyComponent,
    #[error("has a NUL byte in its name or link target")]
    Nul,
    #[error("has a component over {MAX_COMPONENT_BYTES} bytes")]
    ComponentTooLong,
    #[error("is a path over {MAX_PATH_BYTES} bytes")]
    PathTooLong,
    #[error("is over {MAX_DEPTH} directories deep")]
    TooDeep,
    /// A device, or a file type specific to one operating system.
    #[error("is {0}; only files, directories, symbolic links and hard links can be installed; leave it out")]
    Unsupported(&'static str),
    /// A node's data directory. Publishing it would disclose the node's private keys.
    #[error("is the data directory of an Updraft node, which has private keys; leave it out")]
    DataDirectory,
    #[error("is a link without a target")]
    NoTarget,
    #[error("is a symbolic link whose target is over {MAX_TARGET_BYTES} bytes")]
    TargetTooLong,
    #[error("is a hard link to `{0}`, which is not an earlier regular file of this archive")]
    BadHardLink(String),
    /// The entry is a duplicate, is out of order, or has no parent directory.
    #[error("is out of order: a directory comes before what is in it, sorted by name, and nothing comes twice")]
    OutOfOrder,
    /// The entry's header differs from the one that Updraft writes for it.
    #[error("is not written as Updraft writes it; `updraft publish` repacks archives of other programs")]
    NonCanonical,
    #[error("is a directory in one place of the archive and something else in another")]
    KindConflict,
    #[error("lies below `{0}`, which is not a directory")]
    BelowNonDirectory(String),
    #[error("is one more than the {MAX_ENTRIES} files, links and directories that an archive may have")]
    TooMany,
    #[error(transparent)]
    NotPortable(PortabilityError),
}

impl ValidEntry {
    /// Adds this entry to `tree`. Fails if a system cannot store it there.
    pub(super) fn check_portable(&self, tree: &mut PortablePaths) -> Result<(), EntryError> {
        let path = self.path.as_bytes();
        tree.check(path, matches!(self.object, EntryObject::Symlink { .. }))
            .map_err(|error| EntryError::new(path, EntryProblem::NotPortable(error)))
    }
}

fn check_path(path: &[u8]) -> Result<RelPath, EntryProblem> {
    if path.contains(&0) {
        return Err(EntryProblem::Nul);
    }
    if path.starts_with(b"/") {
        return Err(EntryProblem::Absolute);
    }
    if path == b"." {
        return Ok(RelPath(Box::default()));
    }
    if path.len() >= MAX_PATH_BYTES {
        return Err(EntryProblem::PathTooLong);
    }
    let mut depth = 0;
    for component in path.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => return Err(EntryProblem::EmptyComponent),
            b".." => return Err(EntryProblem::ParentComponent),
            _ if component.len() > MAX_COMPONENT_BYTES => {
                return Err(EntryProblem::ComponentTooLong);
            }
            _ => depth += 1,
        }
    }
    if depth > MAX_DEPTH { Err(EntryProblem::TooDeep) } else { Ok(RelPath(path.into())) }
}

fn check_target(target: &[u8]) -> Result<(), EntryProblem> {
    match target {
        [] => Err(EntryProblem::NoTarget),
        _ if target.contains(&0) => Err(EntryProblem::Nul),
        // The system's limit includes the final NUL.
        _ if target.len() >= MAX_TARGET_BYTES => Err(EntryProblem::TargetTooLong),
        _ => Ok(()),
    }
}

/// Makes a name safe for a terminal or a log line: escapes control characters and invalid UTF-8, and truncates a very
/// long name.
pub fn printable(raw: &[u8]) -> String {
    let mut text = String::new();
    for (count, chunk) in raw.utf8_chunks().flat_map(|chunk| escaped(&chunk)).enumerate() {
        if count == MAX_PRINTED_CHARS {
            text.push('…');
            break;
        }
        text.push_str(&chunk);
    }
    text
}

fn escaped<'a>(chunk: &std::str::Utf8Chunk<'a>) -> impl Iterator<Item = String> + use<'a> {
    let valid = chunk.valid().chars().map(|character| {
        if character.is_control() { character.escape_default().to_string() } else { character.to_string() }
    });
    valid.chain(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: EntryObject = EntryObject::File { size: 0 };

    fn path(name: &str) -> RelPath {
        RelPath::parse(name.as_bytes()).expect("a path")
    }

    fn refusal(path: &[u8]) -> EntryProblem {
        RelPath::parse(path).expect_err("refused").problem
    }

    /// The reason why the last of these entries is refused. Names that end in a slash are directories.
    fn last_refusal(paths: &[&str]) -> Option<EntryProblem> {
        let mut guard = EntryValidator::new();
        guard.validate(path("."), EntryObject::Directory).expect("the root");
        let mut admit = |name: &str| match name.strip_suffix('/') {
            Some(name) => guard.validate(path(name), EntryObject::Directory),
            None => guard.validate(path(name), FILE),
        };
        let (last, before) = paths.split_last().expect("entries");
        for path in before {
            admit(path).expect("in order");
        }
        admit(last).err().map(|error| error.problem)
    }

    #[test]
    fn paths_that_could_leave_the_tree_are_refused() {
        assert_eq!(refusal(b"/etc/passwd"), EntryProblem::Absolute);
        assert_eq!(refusal(b".."), EntryProblem::ParentComponent);
        assert_eq!(refusal(b"a/../../b"), EntryProblem::ParentComponent);
        assert_eq!(refusal(b"a\0b"), EntryProblem::Nul);
    }

    #[test]
    fn paths_with_empty_or_dot_components_are_refused() {
        for path in [&b""[..], b"a//b", b"a/./b", b"./a", b"a/"] {
            assert_eq!(refusal(path), EntryProblem::EmptyComponent, "{}", printable(path));
        }
    }

    #[test]
    fn lengths_and_depth_are_bounded_at_their_limits() {
        let component = vec![b'a'; MAX_COMPONENT_BYTES];
        assert!(RelPath::parse(&component).is_ok());
        assert_eq!(refusal(&[&component[..], b"a"].concat()), EntryProblem::ComponentTooLong);
        let deep = vec!["d"; MAX_DEPTH].join("/");
        assert!(RelPath::parse(deep.as_bytes()).is_ok());
        assert_eq!(refusal(format!("{deep}/d").as_bytes()), EntryProblem::TooDeep);
        let long = vec!["d".repeat(250); 17].join("/");
        assert_eq!(refusal(long.as_bytes()), EntryProblem::PathTooLong);
    }

    #[test]
    fn an_entry_lies_in_a_directory_before_it_and_comes_once() {
        assert_eq!(last_refusal(&["a/", "a/b/", "a/b/c", "a/d", "a-b", "e/", "f"]), None);
        for misplaced in [
            &["a", "a"][..],
            &["a/", "a/"],
            &["a/", "a/b", "a"],
            &["b", "a"],
            &["a/b"],
            &["a", "a/b"],
            &["a/", "b", "a/c"],
            &["a/", "ab/c"],
        ] {
            assert_eq!(last_refusal(misplaced), Some(EntryProblem::OutOfOrder), "{misplaced:?}");
        }
        assert!(EntryValidator::new().validate(path("a"), FILE).is_err(), "the root comes first");
    }

    #[test]
    fn a_hard_link_names_an_entry_before_it() {
        let mut guard = EntryValidator::new();
        guard.validate(path("."), EntryObject::Directory).expect("the root");
        guard.validate(path("b"), FILE).expect("a file");
        let mut link = |target: &str| guard.validate(path("c"), EntryObject::HardLink { target: path(target) });
        assert!(link("d").is_err() && link("c").is_err());
        assert!(link("b").is_ok());
    }

    #[test]
    fn symbolic_links_need_a_target_that_the_system_takes() {
        for (target, problem) in [
            (&b""[..], EntryProblem::NoTarget),
            (b"a\0b", EntryProblem::Nul),
            (&[b't'; MAX_TARGET_BYTES], EntryProblem::TargetTooLong),
        ] {
            let refused = EntryValidator::new().validate(path("l"), EntryObject::Symlink { target: target.into() });
            assert_eq!(refused.expect_err("refused").problem, problem);
        }
    }

    proptest! {
        #[test]
        fn an_admitted_path_never_leaves_the_tree(raw in proptest::collection::vec(prop_oneof![
            Just(b'.'), Just(b'/'), any::<u8>()], 0..40)) {
            if let Ok(path) = RelPath::parse(&raw) {
                prop_assert!(!path.as_bytes().starts_with(b"/") && !path.as_bytes().contains(&0));
                for component in path.as_bytes().split(|byte| *byte == b'/') {
                    prop_assert!(component != b".." && component != b".");
                }
            }
        }
    }
}
