//! Everything that is on the disk, and whether it is needed.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};

use super::views::Schema;

/// How much of the disks is the node's own, and for what.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskView {
    pub artifacts_bytes: u64,
    /// Unpacked releases.
    pub releases_bytes: u64,
    /// Files that programs or people wrote into releases that went.
    pub kept_bytes: u64,
    /// What is being written, and what interrupted steps left.
    pub unfinished_bytes: u64,
    /// The database, signed metadata and keys.
    pub other_bytes: u64,
}

/// `updraft gc`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcView {
    pub schema: Schema,
    pub dry_run: bool,
    pub bytes_freed: u64,
    pub cache_bytes: u64,
    /// A mirror with more bytes removes old releases.
    pub cache_limit_bytes: Option<u64>,
    pub artifacts: Vec<GcArtifact>,
    /// What is in install directories.
    pub trees: Vec<GcTree>,
    /// What is left.
    pub disk: DiskView,
    /// Files that could not be read or removed.
    pub warnings: Vec<String>,
}

/// An artifact in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcArtifact {
    pub sha256: Digest,
    /// None if it is not listed in signed metadata.
    pub product: Option<Product>,
    pub version: Option<String>,
    pub platform: Option<Platform>,
    /// Bytes on the disk.
    pub size_bytes: u64,
    /// It is removed.
    pub goes: bool,
    pub reason: String,
}

/// An unpacked release, or what is left of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcTree {
    pub directory: PathBuf,
    pub product: Product,
    /// Where it lies: `releases`, `kept` or `staging`.
    pub place: String,
    /// Its name there.
    pub name: String,
    pub size_bytes: u64,
    /// It is removed.
    pub goes: bool,
    pub reason: String,
    /// A process that uses it.
    pub pid: Option<u32>,
}
