//! Errors of the store.

use std::io;
use std::path::{Path, PathBuf};

use updraft_platform::access;
use updraft_protocol::digest::Digest;
use updraft_protocol::units::bytes;

use super::pieces::MAX_OPEN_PIECES;

/// An error of a store operation.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the data directory '{}' is in use by {}; stop that node or choose another --data-dir", .path.display(), owner(*.pid))]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// Process id of the node that holds the lock, if it could be read.
        pid: Option<u32>,
    },
    /// The file system has too little free space.
    #[error("the disk of '{}' is full: {} are needed, {} are available; free some space", .path.display(), bytes(*needed), bytes(*available))]
    DiskFull {
        /// The directory in which the space is needed.
        path: PathBuf,
        needed: u64,
        /// Free space that this process may use, in bytes.
        available: u64,
    },
    /// A file system operation failed.
    #[error("cannot {action} '{}': {}", .path.display(), access::explain(path, source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The disk lost writes: pieces since the last checkpoint were forgotten and must be fetched again.
    #[error("the disk failed while '{}' was saved ({source}); its latest pieces are fetched again; check the disk", .path.display())]
    LostWrites {
        /// The data file.
        path: PathBuf,
        source: io::Error,
    },
    #[error(
        "artifact {artifact} is held complete under another manifest; remove it from the store to accept the new one"
    )]
    ManifestConflict { artifact: Digest },
    /// The range is not a valid block. A written block must consist of whole leaves of one piece.
    #[error("artifact {artifact} has no block of {length} bytes at {offset}")]
    InvalidBlock { artifact: Digest, offset: u64, length: u64 },
    /// A read was requested from a piece that has not been downloaded and verified.
    #[error("piece {piece} of artifact {artifact} is not held")]
    NotHeld { artifact: Digest, piece: u32 },
    /// A verified piece no longer matches its hash: the disk corrupted it, or another process wrote to the file.
    #[error("piece {piece} of '{}' is corrupt; check the disk", .path.display())]
    CorruptPiece {
        /// The data file.
        path: PathBuf,
        piece: u32,
    },
    /// The artifact was removed or replaced while this handle was kept.
    #[error("artifact {artifact} was removed from the store")]
    Removed { artifact: Digest },
    /// More pieces are in progress than the store keeps leaf digests for.
    #[error("artifact {artifact} has {MAX_OPEN_PIECES} unfinished pieces; finish some before starting others")]
    TooManyOpenPieces { artifact: Digest },
    #[error("these bytes have the digest {found}, not {expected}")]
    DigestMismatch { expected: Digest, found: Digest },
    #[error("'{name}' is not a metadata file name ([A-Za-z0-9._%+-], at most 255 bytes, not starting with a dot)")]
    InvalidName {
        /// The invalid name, truncated for the message.
        name: String,
    },
}

fn owner(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

impl StoreError {
    /// Returns a function that wraps an I/O error of `action` on `path`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }

    /// For a disk-full error, the additional free space needed, in bytes, or 1 if the amount is unknown. `None` for
    /// other errors.
    pub fn missing_bytes(&self) -> Option<u64> {
        match self {
            Self::DiskFull { needed, available, .. } => Some(needed.saturating_sub(*available).max(1)),
            Self::Io { source, .. } => access::is_disk_full(source).then_some(1),
            _ => None,
        }
    }
}
