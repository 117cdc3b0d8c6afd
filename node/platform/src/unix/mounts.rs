//! The mount table.
//!
//! Content that is mounted inside a release is not ours: removing the release would empty it. And one directory may
//! have several paths: only the kernel's own list tells a bind mount from any other directory.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

/// The kernel's list of the mounts that this process sees.
const MOUNTINFO: &str = "/proc/self/mountinfo";

#[derive(Debug, PartialEq, Eq)]
struct MountEntry {
    device: Vec<u8>,
    /// The directory within the device's file system that appears at the mount point.
    root: PathBuf,
    /// The mount point.
    point: PathBuf,
}

/// The device and path that a path resolves to, through links and bind mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskLocation {
    device: Vec<u8>,
    path: PathBuf,
}

impl DiskLocation {
    /// The location of `path`, which need not exist yet.
    ///
    /// # Errors
    ///
    /// If the mounts cannot be inspected.
    pub fn of(path: &Path) -> io::Result<Self> {
        let path = resolve(path)?;
        Ok(Self::among(&parse(&fs::read(MOUNTINFO)?), path))
    }

    fn among(mounts: &[MountEntry], path: PathBuf) -> Self {
        let Some(mount) = covering(mounts, &path) else { return Self { device: Vec::new(), path } };
        let path = path.strip_prefix(&mount.point).map(|below| mount.root.join(below)).unwrap_or(path.clone());
        Self { device: mount.device.clone(), path }
    }

    /// Finds where another process sees this directory, given its mount table `list`. Returns two lists: the paths that
    /// show the whole directory, and the relative paths of subdirectories that are mounted on their own (a container
    /// may mount just one release).
    pub(super) fn seen_in(&self, list: &[u8]) -> (Vec<PathBuf>, Vec<PathBuf>) {
        let mut points = Vec::new();
        let mut parts = Vec::new();
        for mount in parse(list).into_iter().filter(|mount| mount.device == self.device) {
            if let Ok(below) = self.path.strip_prefix(&mount.root) {
                points.push(mount.point.join(below));
            } else if let Ok(part) = mount.root.strip_prefix(&self.path) {
                parts.push(part.to_owned());
            }
        }
        (points, parts)
    }

    /// Whether the two locations are equal, or one lies in the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.device == other.device && (self.path.starts_with(&other.path) || other.path.starts_with(&self.path))
    }
}

/// Returns the mount that contains `path`. If several mounts have the same mount point, the last in `mounts` hides the
/// others.
fn covering<'a>(mounts: &'a [MountEntry], path: &Path) -> Option<&'a MountEntry> {
    let covering = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    covering.max_by_key(|mount| mount.point.components().count())
}

/// The mount point of the file system that holds `path`, or would hold it.
///
/// # Errors
///
/// If the mounts cannot be inspected.
pub fn point_of(path: &Path) -> io::Result<PathBuf> {
    let path = resolve(path)?;
    let mounts = parse(&fs::read(MOUNTINFO)?);
    Ok(covering(&mounts, &path).map_or(path, |mount| mount.point.clone()))
}

/// Resolves the symbolic links in the part of `path` that exists, and appends the rest.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match (fs::canonicalize(path), path.parent(), path.components().next_back()) {
        (Err(error), Some(parent), Some(last)) if error.kind() == io::ErrorKind::NotFound => {
            let parent = resolve(parent)?;
            let is_parent = last == Component::ParentDir;
            Ok(if is_parent { parent.parent().map_or(parent.clone(), Path::to_owned) } else { parent.join(last) })
        }
        (resolved, ..) => resolved,
    }
}

/// Whether two paths lie on one disk, so that removing files at one frees space at the other.
pub fn share_disk(one: &Path, other: &Path) -> bool {
    matches!([one, other].map(DiskLocation::of), [Ok(one), Ok(other)] if one.device == other.device)
}

/// Lists every mount point that this process sees. Fails if the mount table cannot be read.
///
/// # Errors
///
/// If the mounts cannot be inspected.
pub fn all() -> io::Result<Vec<PathBuf>> {
    Ok(parse(&fs::read(MOUNTINFO)?).into_iter().map(|mount| mount.point).collect())
}

/// Returns the first mount point in `points` that is the directory `tree` or lies inside it.
pub fn within<'a>(points: &'a [PathBuf], tree: &Path) -> Option<&'a Path> {
    // The kernel names mount points by the path without links.
    let tree = fs::canonicalize(tree).ok()?;
    points.iter().map(PathBuf::as_path).find(|point| point.starts_with(&tree))
}

/// Fails if something is mounted at or below the directory `tree`. A missing directory passes.
///
/// # Errors
///
/// If something is mounted there, or the mounts cannot be inspected.
pub fn require_none(tree: &Path) -> io::Result<()> {
    if fs::symlink_metadata(tree).is_err() {
        return Ok(());
    }
    match within(&all()?, tree) {
        Some(point) => Err(io::Error::other(format!("something is mounted at {}; unmount it first", point.display()))),
        None => Ok(()),
    }
}

fn parse(list: &[u8]) -> Vec<MountEntry> {
    let mount = |line: &[u8]| {
        // The mount's id and that of the one above it come first.
        let mut fields = line.split(|byte| *byte == b' ').skip(2);
        let device = fields.next()?.to_owned();
        Some(MountEntry { device, root: unescape_path(fields.next()?), point: unescape_path(fields.next()?) })
    };
    list.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// Unescapes a path from a table in `/proc`, where the kernel writes spaces, tabs, line ends and backslashes as three
/// octal digits.
pub(super) fn unescape_path(text: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, more @ ..] = rest {
        let escaped = if *first == b'\\' { more.get(..3).and_then(|digits| str::from_utf8(digits).ok()) } else { None };
        if let Some(byte) = escaped.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            bytes.push(byte);
            rest = &more[3..];
        } else {
            bytes.push(*first);
            rest = more;
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
impl DiskLocation {
    /// Builds a `mountinfo` line that shows this directory mounted at `point`.
    pub(super) fn as_mounted_at(&self, point: &str) -> String {
        let device = String::from_utf8_lossy(&self.device);
        format!("99 1 {} {} {point} rw - ext4 /dev/sda1 rw\n", device, self.path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let list = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            40 22 8:1 /srv/data /opt/app/releases/1.0\\040beta/data rw shared:1 - ext4 /dev/sda1 rw\n\
            41 22 0:9 / /odd\\134name\\012 rw - tmpfs none rw\n";
        let points: Vec<PathBuf> = parse(list).into_iter().map(|mount| mount.point).collect();
        assert_eq!(points, ["/", "/opt/app/releases/1.0 beta/data", "/odd\\name\n"].map(PathBuf::from));
    }

    #[test]
    fn a_directory_is_the_same_by_every_path() {
        let mounts = parse(
            b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            40 22 8:1 /srv /mnt/srv rw - ext4 /dev/sda1 rw\n\
            41 22 8:2 / /data rw - ext4 /dev/sdb1 rw\n",
        );
        let at = |path: &str| DiskLocation::among(&mounts, path.into());
        assert_eq!(at("/mnt/srv/app"), at("/srv/app"));
        assert!(at("/mnt/srv/app/plugins").overlaps(&at("/srv/app")) && at("/srv").overlaps(&at("/mnt/srv/app")));
        assert!(!at("/srv/app").overlaps(&at("/mnt/srv/application")));
        assert!(!at("/data/srv").overlaps(&at("/srv")), "another disk");
    }

    #[test]
    fn links_and_missing_paths_are_resolved() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = fs::canonicalize(scratch.path()).expect("there");
        fs::create_dir(root.join("real")).expect("writable");
        std::os::unix::fs::symlink("real", root.join("link")).expect("writable");
        let of = |path: &str| DiskLocation::of(&root.join(path)).expect("readable");
        assert_eq!(of("link/new/app"), of("real/new/app"));
        assert_eq!(of("link/../real/app"), of("real/app"));
        assert!(of("link/app").overlaps(&of("real")) && !of("link").overlaps(&of("reality")));
        assert!(share_disk(&root.join("link/new"), &root) && !share_disk(&root, Path::new("/proc")));
    }

    #[test]
    fn a_mount_point_beside_a_tree_or_above_it_is_not_in_it() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = fs::canonicalize(scratch.path()).expect("there");
        let tree = root.join("1.0");
        fs::create_dir(&tree).expect("writable");
        let beside = [root.clone(), root.join("1.0-beta")];
        assert_eq!(within(&beside, &tree), None);
        assert_eq!(within(&[tree.join("data")], &tree), Some(&*tree.join("data")));
    }
}
