//! Trees and artifacts: packing a directory, inspecting an artifact, unpacking one.
//!
//! An artifact is a single file, or a `tar.zst` in the one encoding that `pack` writes (`tarball`). What other
//! programs pack is for the publisher to turn into that.
//!
//! One walk over an artifact (`walk`) and one rule for entries ([`entry`]) serve inspection and unpacking alike.
//! Everything here streams: memory depends neither on the number of files nor on their size.
//!
//! This module must never follow a symbolic link inside a tree, write outside the directory it was
//! given, or report success for bytes that are not those that were expected.

mod attributes;
mod directories;
pub(crate) mod entry;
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
mod windows;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use updraft_protocol::manifest::{Manifest, ManifestError};
use updraft_protocol::release::ReleaseContent;

use crate::platform::access;

pub(crate) use self::attributes::EntryAttributes;
pub use self::entry::{EntryError, EntryProblem};
pub(crate) use self::entry::{EntryObject, RelPath, ValidEntry};
pub use self::inspect::inspect;
pub(crate) use self::lints::{TreeLints, is_program};
pub(crate) use self::pack::{DEFAULT_LEVEL, MAX_LEVEL};
pub use self::pack::{MIN_LEVEL, PackOptions, pack};
pub use self::patch::{ArtifactFiles, make_patch};
pub(crate) use self::patch::{PatchError, apply_patch, memory_for_patch};
pub(crate) use self::patched::{BaseTree, repack, unpack_patched};
pub(crate) use self::read_back::FileDigests;
pub(crate) use self::record::EntryList;
pub(crate) use self::source::{decode_error, digest};
pub(crate) use self::staging::{StagingWriter, UnpackedTree};
pub use self::unpack::unpack;
pub(crate) use self::walk::EntrySink;

/// How far a pass over a tree or an artifact has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ArchiveProgress {
    /// Bytes done: of files while packing, of the artifact otherwise.
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// What publishing needs to know about an artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArtifactInfo {
    /// Digest, length and pieces of the artifact.
    pub manifest: Manifest,
    /// What it unpacks to: digest and length of the uncompressed tar stream or of the single file, and the number
    /// of entries (1 for a single file).
    pub content: ReleaseContent,
    /// Whether it will run.
    pub(crate) lints: TreeLints,
}

/// Why a tree cannot be packed, or an artifact not be published or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The system refused.
    #[error("cannot {action} `{}`: {}", path.display(), access::explain(path, cause))]
    Io {
        action: &'static str,
        path: PathBuf,
        /// What the system said.
        cause: io::Error,
    },
    /// The packed bytes could not be compressed or written.
    #[error("cannot write the packed artifact: {0}")]
    Output(io::Error),
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// The tree or the artifact is being written to.
    #[error("`{}` changed while it was read; stop what writes to it, then try again", .0.display())]
    Changed(PathBuf),
    #[error("`{}` is empty; there is nothing to publish", .0.display())]
    Empty(PathBuf),
    #[error("`{}` is not a regular file", .0.display())]
    NotAFile(PathBuf),
    /// An archive whose top directory cannot be left out.
    #[error("`{}` has no single top directory that could be left out; publish it without --strip-top", .0.display())]
    NoTopDirectory(PathBuf),
    /// A compression level out of range.
    #[error("compression level {0} is not between {MIN_LEVEL} and {MAX_LEVEL}")]
    InvalidLevel(i32),
    /// The archive ends too early.
    #[error("`{}` is cut short: it ends inside the archive; build or copy it again", .0.display())]
    Truncated(PathBuf),
    /// The archive is not what its format asks for.
    #[error("`{}` is not a sound archive: {detail}", path.display())]
    Corrupt {
        /// The artifact.
        path: PathBuf,
        /// What is wrong, in words.
        detail: String,
    },
    /// The archive asks for something that is not supported.
    #[error("`{}` cannot be used: {detail}", path.display())]
    Unsupported {
        /// The artifact.
        path: PathBuf,
        detail: String,
    },
    #[error("the artifact unpacks to more than the {declared} bytes its signed metadata declares{}", stopped_in(entry.as_deref()))]
    ContentTooLong {
        /// Bytes in signed metadata.
        declared: u64,
        /// The entry in which they ended; none where that is between entries.
        entry: Option<String>,
    },
    /// More entries than the signed metadata declares: unpacking stopped there.
    #[error(
        "the artifact has more than the {declared} entries its signed metadata declares: entry `{entry}` is one more"
    )]
    TooManyEntries {
        /// Entries in signed metadata.
        declared: u64,
        /// The first that was not declared.
        entry: String,
    },
    /// The artifact, or what it unpacks to, is not what the signed metadata says.
    #[error("the {what} is {found}, the signed metadata says {expected}")]
    Mismatch {
        /// Which of the declared values.
        what: &'static str,
        /// Its value in signed metadata.
        expected: String,
        found: String,
    },
    /// What was unpacked is not there any more, or something else is.
    #[error(
        "`{}` is not as it was unpacked: another program, such as a virus scanner, removed or changed something there; have it leave this directory alone",
        .0.display()
    )]
    Altered(PathBuf),
    /// The staging directory holds something already.
    #[error("staging directory `{}` is not empty; remove what is in it", .0.display())]
    StagingNotEmpty(PathBuf),
    /// The pieces could not be listed.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The caller asked to stop.
    #[error("cancelled")]
    Cancelled,
}

fn stopped_in(entry: Option<&str>) -> String {
    entry.map_or_else(String::new, |entry| format!("; that ends in entry `{entry}`"))
}

impl ArchiveError {
    /// The same error about `path`, where what failed was a private copy of it.
    #[must_use]
    pub(crate) fn with_path(self, path: &Path) -> Self {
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

    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>, cause: impl Into<io::Error>) -> Self {
        Self::Io { action, path: path.into(), cause: cause.into() }
    }
}
