//! Responses about disk usage and garbage collection.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};

use super::views::Schema;

/// The node's disk usage by category.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskView {
    pub artifacts_bytes: u64,
    /// Unpacked releases.
    pub releases_bytes: u64,
    /// Files that programs or people wrote into releases that have since been removed.
    pub kept_bytes: u64,
    /// Files that are being written, and leftovers of interrupted steps.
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
    /// The size above which a mirror removes old releases.
    pub cache_limit_bytes: Option<u64>,
    pub artifacts: Vec<GcArtifact>,
    /// The contents of the install directories.
    pub trees: Vec<GcTree>,
    /// The disk usage that remains.
    pub disk: DiskView,
    /// Files that could not be read or removed.
    pub warnings: Vec<String>,
}

/// An artifact in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcArtifact {
    pub sha256: Digest,
    /// `None` if signed metadata does not list the artifact.
    pub product: Option<Product>,
    pub version: Option<String>,
    pub platform: Option<Platform>,
    /// Bytes on the disk.
    pub size_bytes: u64,
    /// Whether the artifact is removed.
    pub goes: bool,
    pub reason: String,
}

/// An unpacked release, or its remains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcTree {
    pub directory: PathBuf,
    pub product: Product,
    /// The subdirectory: `releases`, `kept` or `staging`.
    pub place: String,
    /// The tree's name in that subdirectory.
    pub name: String,
    pub size_bytes: u64,
    /// Whether the tree is removed.
    pub goes: bool,
    pub reason: String,
    /// A process that uses the tree.
    pub pid: Option<u32>,
}
