//! Real paths, volumes and mount points.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// The real location of a path, with all links resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskLocation(PathBuf);

impl DiskLocation {
    /// The location of `path`, which need not exist yet.
    ///
    /// # Errors
    ///
    /// If the mounts cannot be inspected.
    pub fn of(path: &Path) -> io::Result<Self> {
        resolve(path).map(Self)
    }

    /// Whether the two locations are equal, or one contains the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }
}

/// Resolves the links in the part of `path` that exists, and appends the rest.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    for ancestor in path.ancestors() {
        match fs::canonicalize(ancestor) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return Ok(found?.join(path.strip_prefix(ancestor).unwrap_or(path))),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Returns the root of the drive that holds `path`, or would hold it.
///
/// # Errors
///
/// If the mounts cannot be inspected.
pub fn point_of(path: &Path) -> io::Result<PathBuf> {
    let path = resolve(path)?;
    Ok(path.components().take_while(|part| matches!(part, Component::Prefix(_) | Component::RootDir)).collect())
}

/// Whether two paths are on the same disk, so that removing files at one frees space at the other.
pub fn share_disk(one: &Path, other: &Path) -> bool {
    matches!([one, other].map(point_of), [Ok(one), Ok(other)] if one == other)
}

/// Lists the mount points whose content a recursive removal would delete. Always empty on Windows: a volume in a
/// directory is behind a junction, which is removed and not followed.
///
/// # Errors
///
/// If the mounts cannot be inspected.
pub fn all() -> io::Result<Vec<PathBuf>> {
    Ok(Vec::new())
}

/// Returns the first mount point in `mounts` that is the directory `tree` or lies inside it.
pub fn within<'a>(mounts: &'a [PathBuf], tree: &Path) -> Option<&'a Path> {
    mounts.iter().map(PathBuf::as_path).find(|mount| mount.starts_with(tree))
}

/// Checks that a tree contains no mount point. Never fails on Windows: see [`all`].
///
/// # Errors
///
/// If something is mounted there, or the mounts cannot be inspected.
pub fn require_none(_: &Path) -> io::Result<()> {
    Ok(())
}
