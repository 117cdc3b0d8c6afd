//! Trees and artifacts: packing a directory, inspecting an artifact, unpacking one.
//!
//! An artifact is a single file, or a `tar.zst` in the canonical encoding that `pack` writes (`tarball`). The publisher
//! converts archives of other programs to that encoding.
//!
//! Inspection and unpacking share one walk over an artifact (`walk`) and one set of rules for entries ([`entry`]). File
//! data is streamed, so memory use does not depend on the size of the files.
//!
//! This crate must never follow a symbolic link inside a tree, write outside the directory it was given, or report
//! success for bytes other than the expected ones.

mod attributes;
pub mod compose;
mod directories;
pub mod entry;
mod file_list;
mod files;
mod hashing;
mod inspect;
mod lints;
mod pack;
mod patch;
mod patched;
mod read_back;
mod record;
mod scan;
mod source;
mod staging;
mod tarball;
mod unpack;
mod walk;

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use updraft_platform::access;
use updraft_protocol::manifest::{Manifest, ManifestError};
use updraft_protocol::release::ReleaseContent;

pub use self::attributes::EntryAttributes;
pub use self::entry::{EntryError, EntryProblem};
pub use self::entry::{EntryObject, RelPath, ValidEntry};
pub use self::files::{BaseTree, ReleaseFiles, for_each_block};
pub use self::inspect::inspect;
pub use self::inspect::{inspect_packed, lint};
pub use self::lints::{TreeLints, is_program};
pub use self::pack::{DEFAULT_LEVEL, MAX_LEVEL};
pub use self::pack::{MIN_LEVEL, PackOptions, pack};
pub use self::patch::{ArtifactIndex, make_patch};
pub use self::patch::{MadePatch, PatchError, verify_patch};
pub use self::patched::PatchFile;
pub use self::patched::{apply_chain, repack, unpack_patched};
pub use self::read_back::FileDigests;
pub use self::record::EntryList;
pub use self::source::{decode_error, digest};
pub use self::staging::{StagingWriter, UnpackedTree, append};
pub use self::unpack::unpack;
pub use self::walk::EntrySink;

/// Progress of packing or inspecting, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ArchiveProgress {
    /// Bytes processed so far: of the source files while packing, otherwise of the artifact.
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// The properties of an artifact that publishing needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArtifactInfo {
    /// Digest, length and pieces of the artifact.
    pub manifest: Manifest,
    /// Digest and length of the uncompressed tar stream or of the single file, and the number of entries (1 for a
    /// single file).
    pub content: ReleaseContent,
    /// Lint findings about the artifact's files, above all whether its programs can run.
    pub lints: TreeLints,
}

/// An error in packing a tree, or in inspecting or unpacking an artifact.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A file system operation failed.
    #[error("cannot {action} `{}`: {}", path.display(), access::explain(path, cause))]
    Io { action: &'static str, path: PathBuf, cause: io::Error },
    /// The packed bytes could not be compressed or written.
    #[error("cannot write the packed artifact: {0}")]
    Output(io::Error),
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// The tree or the artifact was modified while it was read.
    #[error("`{}` changed while it was read; stop what writes to it, then try again", .0.display())]
    Changed(PathBuf),
    #[error("`{}` is empty; there is nothing to publish", .0.display())]
    Empty(PathBuf),
    #[error("`{}` is not a regular file", .0.display())]
    NotAFile(PathBuf),
    /// `--strip-top` was given, but the archive has no single top directory.
    #[error("`{}` has no single top directory that could be left out; publish it without --strip-top", .0.display())]
    NoTopDirectory(PathBuf),
    /// A compression level out of range.
    #[error("compression level {0} is not between {MIN_LEVEL} and {MAX_LEVEL}")]
    InvalidLevel(i32),
    /// The archive ends too early.
    #[error("`{}` is cut short: it ends inside the archive; build or copy it again", .0.display())]
    Truncated(PathBuf),
    /// The archive violates its format.
    #[error("`{}` is not a valid archive: {detail}", path.display())]
    Corrupt {
        /// The artifact.
        path: PathBuf,
        /// Description of the defect.
        detail: String,
    },
    /// The archive uses an unsupported feature.
    #[error("`{}` cannot be used: {detail}", path.display())]
    Unsupported {
        /// The artifact.
        path: PathBuf,
        detail: String,
    },
    #[error("the artifact unpacks to more than the {declared} bytes its signed metadata declares{}", stopped_in(entry.as_deref()))]
    ContentTooLong {
        /// Content length in the signed metadata.
        declared: u64,
        /// The entry in which the limit was reached; `None` if that was between entries.
        entry: Option<String>,
    },
    /// The artifact has more entries than the signed metadata declares. Unpacking stopped at the first extra one.
    #[error(
        "the artifact has more than the {declared} entries its signed metadata declares: entry `{entry}` is one more"
    )]
    TooManyEntries {
        /// Number of entries in the signed metadata.
        declared: u64,
        /// The first undeclared entry.
        entry: String,
    },
    /// The artifact or its content differs from the signed metadata.
    #[error("the {what} is {found}, the signed metadata says {expected}")]
    Mismatch {
        /// Name of the value that differs.
        what: &'static str,
        /// The value in the signed metadata.
        expected: String,
        found: String,
    },
    /// Another process changed the unpacked tree before it was verified.
    #[error(
        "`{}` is not as it was unpacked: another program, such as a virus scanner, removed or changed something there; have it leave this directory alone",
        .0.display()
    )]
    Altered(PathBuf),
    #[error("staging directory `{}` is not empty; remove what is in it", .0.display())]
    StagingNotEmpty(PathBuf),
    /// The manifest could not be built.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The caller cancelled the operation.
    #[error("cancelled")]
    Cancelled,
}

fn stopped_in(entry: Option<&str>) -> String {
    entry.map_or_else(String::new, |entry| format!("; that ends in entry `{entry}`"))
}

impl ArchiveError {
    /// Replaces the path in the error by `path`, so that the message names the user's file instead of a private copy of
    /// it.
    #[must_use]
    pub fn with_path(self, path: &Path) -> Self {
        let path = path.to_owned();
        match self {
            Self::Io { action, cause, .. } => Self::Io { action, path, cause },
            Self::Changed(_) => Self::Changed(path),
            Self::Empty(_) => Self::Empty(path),
            Self::NotAFile(_) => Self::NotAFile(path),
            Self::NoTopDirectory(_) => Self::NoTopDirectory(path),
            Self::Truncated(_) => Self::Truncated(path),
            Self::Corrupt { detail, .. } => Self::Corrupt { path, detail },
            Self::Unsupported { detail, .. } => Self::Unsupported { path, detail },
            other => other,
        }
    }

    pub fn io(action: &'static str, path: impl Into<PathBuf>, cause: impl Into<io::Error>) -> Self {
        Self::Io { action, path: path.into(), cause: cause.into() }
    }
}
