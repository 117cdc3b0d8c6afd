//! Responses about disk usage and garbage collection.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};

use super::views::Schema;

/// The node's disk usage by category.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DiskView {
    pub artifacts_bytes: u64,
    /// Bytes used by unpacked releases.
    pub releases_bytes: u64,
    /// Bytes used by `kept/`, which preserves the files that programs or people added to releases that are now removed.
    pub kept_bytes: u64,
    /// Bytes used by files that are being written, and by leftovers of interrupted steps.
    pub unfinished_bytes: u64,
    /// Bytes used by the database, signed metadata and keys.
    pub other_bytes: u64,
}

/// Response to `updraft gc`: the artifacts and unpacked releases that were removed or retained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GcView {
    pub schema: Schema,
    pub dry_run: bool,
    pub bytes_freed: u64,
    pub cache_bytes: u64,
    /// The cache size in bytes above which a mirror removes old releases. `None` means no limit.
    pub cache_limit_bytes: Option<u64>,
    pub artifacts: Vec<GcArtifact>,
    /// The unpacked releases and leftover directories in the install directories.
    pub trees: Vec<GcTree>,
    /// The disk usage after the garbage collection.
    pub disk: DiskView,
    /// Files that could not be read or removed.
    pub warnings: Vec<String>,
}

/// An artifact in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GcArtifact {
    pub sha256: Digest,
    /// The product that the artifact belongs to. `None` if signed metadata does not list the artifact.
    pub product: Option<Product>,
    pub version: Option<String>,
    pub platform: Option<Platform>,
    /// Bytes on the disk.
    pub size_bytes: u64,
    /// Whether the artifact is garbage and so is removed. A dry run only reports this.
    pub goes: bool,
    pub reason: String,
}

/// A directory tree in an install directory, as `updraft gc` lists it: an unpacked release, or files left over from
/// one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GcTree {
    pub directory: PathBuf,
    pub product: Product,
    /// The subdirectory of the install directory that holds the tree: `releases`, `kept` or `staging`.
    pub place: String,
    /// The name of the tree's own directory, which is inside `releases/`, `kept/` or `staging/`.
    pub name: String,
    pub size_bytes: u64,
    /// Whether the directory tree is garbage and so is removed. A dry run only reports this.
    pub goes: bool,
    pub reason: String,
    /// The id of a process that uses the tree, if there is one.
    pub pid: Option<u32>,
}
