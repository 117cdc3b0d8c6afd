//! A defence against symlink attacks: a node that runs as root writes and deletes only below directories that no other
//! user can change. Elsewhere such a user could replace `staging` with a link, and have root remove its target.
//!
//! A user who may write in a directory decides what its names lead to. So every ancestor is checked, also behind links;
//! after that the path means the same until root changes it.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use super::access::is_root;

/// Maximum number of symbolic links that are followed to resolve one path. The kernel has the same limit.
const MAX_LINKS: u32 = 40;

/// The mode bit that lets a file's group write. `WORLD_WRITE` is the bit for all other users.
const GROUP_WRITE: u32 = 0o020;
const WORLD_WRITE: u32 = 0o002;
/// The sticky mode bit. In a directory with this bit, only the owner of an entry can rename or remove it.
const STICKY: u32 = 0o1000;

/// The user id that Linux shows for a file whose owner does not exist in this user namespace.
const OVERFLOW_UID: u32 = 65_534;

/// The paths in an install directory that only this system checks. None, because the check of a subdirectory covers the
/// directory itself.
pub const CHECKED_NAMES: &[&str] = &[];

/// Error for a directory that another user can change. A node that runs as root must not write there, because that user
/// could redirect the writes with symbolic links.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} {problem}: a node that runs as root installs only where no other user can write; run `{command}`, choose another directory, or run the node as that user"
)]
pub struct UnsafeDirectory {
    /// The unsafe directory: the one that was checked, or one of its ancestors.
    path: PathBuf,
    /// The problem: another owner, or write permission for others.
    problem: String,
    /// The command that repairs the problem.
    command: String,
}

/// Finds a directory on `path` that another user owns or may write in. Always returns `None` unless this process runs
/// as root.
///
/// # Errors
///
/// If a directory on the path cannot be inspected.
pub fn find_unsafe_dir(path: &Path) -> io::Result<Option<UnsafeDirectory>> {
    if is_root() { TrustedOwners::system().find_unsafe(path) } else { Ok(None) }
}

/// Opens a node's configuration file.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open_settings(path: &Path) -> io::Result<fs::File> {
    fs::File::open(path)
}

/// Does nothing: the package makes the data directory of the service, where no other user can.
///
/// # Errors
///
/// Only on Windows, if the directory cannot be trusted or protected.
pub fn claim_data_dir(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Does nothing: no other user can move a directory to a path that [`find_unsafe_dir`] accepts.
///
/// # Errors
///
/// Only on Windows, if the directory cannot be trusted or protected.
pub fn record_in_use(_: &Path, _: &[PathBuf]) -> io::Result<()> {
    Ok(())
}

/// Accepts any directory for the service, which does not run as root.
///
/// # Errors
///
/// Only on Windows, if the directory cannot be trusted or protected.
pub fn check_service_dir(_: &Path) -> io::Result<()> {
    Ok(())
}

/// The ids of the users who may own a directory that root writes in, and its ancestors.
#[derive(Debug, Clone, Copy)]
struct TrustedOwners([u32; 2]);

impl TrustedOwners {
    fn system() -> Self {
        let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        // In a user namespace the machine's own directories belong to nobody that exists here.
        let is_namespace = !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"]);
        Self([0, if is_namespace { OVERFLOW_UID } else { 0 }])
    }

    /// Resolves the existing part of `path` as the kernel does, and returns the first directory on the way that another
    /// user can change.
    fn find_unsafe(self, path: &Path) -> io::Result<Option<UnsafeDirectory>> {
        let mut current = PathBuf::from("/");
        let mut names: Vec<PathBuf> = Vec::new();
        let push = |names: &mut Vec<PathBuf>, path: &Path| {
            names.extend(path.components().rev().map(|part| Path::new(part.as_os_str()).to_owned()));
        };
        push(&mut names, path);
        let mut links = 0;
        while let Some(name) = names.pop() {
            match name.components().next() {
                Some(Component::ParentDir) => {
                    current.pop();
                    continue;
                }
                Some(Component::CurDir) | None => continue,
                Some(Component::RootDir) => current = PathBuf::from("/"),
                _ => current.push(&name),
            }
            let found = match fs::symlink_metadata(&current) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                found => found?,
            };
            if !self.0.contains(&found.uid()) {
                let problem = format!("belongs to user {}", found.uid());
                let command = format!("chown root {}", current.display());
                return Ok(Some(UnsafeDirectory { path: current, problem, command }));
            }
            if found.is_symlink() {
                links += 1;
                if links > MAX_LINKS {
                    return Err(rustix::io::Errno::LOOP.into());
                }
                let target = fs::read_link(&current)?;
                current.pop();
                push(&mut names, &target);
                continue;
            }
            // Root's own group is as good as root.
            let others = if found.gid() == 0 { WORLD_WRITE } else { WORLD_WRITE | GROUP_WRITE };
            let is_sticky_ancestor = !names.is_empty() && found.mode() & STICKY != 0;
            if found.mode() & others != 0 && !is_sticky_ancestor {
                let command = format!("chmod go-w {}", current.display());
                let problem = "can be written by other users".to_owned();
                return Ok(Some(UnsafeDirectory { path: current, problem, command }));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// A directory of this user, who plays root here.
    fn own_directory() -> (tempfile::TempDir, PathBuf, TrustedOwners) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let root = fs::canonicalize(scratch.path()).expect("there");
        let owners = TrustedOwners([0, fs::metadata(&root).expect("there").uid()]);
        (scratch, root, owners)
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("our own");
    }

    fn refusal(owners: TrustedOwners, path: &Path) -> Option<String> {
        owners.find_unsafe(path).expect("readable").map(|others| others.to_string())
    }

    #[test]
    fn a_directory_in_which_others_write_is_refused_with_what_repairs_it() {
        let (_scratch, root, owners) = own_directory();
        let app = root.join("app");
        let inside = root.join("app/releases");
        fs::create_dir_all(&inside).expect("writable");
        for path in [&inside, &app] {
            set_mode(path, 0o755);
        }
        assert_eq!(refusal(owners, &inside), None, "nobody else writes there");
        assert_eq!(refusal(owners, &inside.join("not/there/yet")), None, "it would be made");
        set_mode(&app, 0o777);
        let refused = refusal(owners, &inside).expect("others write");
        assert!(refused.contains(&format!("`chmod go-w {}`", app.display())), "{refused}");
        set_mode(&app, 0o1777);
        assert_eq!(refusal(owners, &inside), None, "as in /tmp");
        assert!(refusal(owners, &app).is_some(), "others could put something beside the releases");
    }

    #[test]
    fn a_link_is_as_good_as_where_it_leads() {
        let (_scratch, root, owners) = own_directory();
        fs::create_dir_all(root.join("open/app")).expect("writable");
        symlink("open", root.join("link")).expect("writable");
        symlink("loop", root.join("loop")).expect("writable");
        set_mode(&root.join("open/app"), 0o755);
        set_mode(&root.join("open"), 0o755);
        assert_eq!(refusal(owners, &root.join("link/app")), None, "nobody else writes there");
        set_mode(&root.join("open"), 0o777);
        assert!(refusal(owners, &root.join("link/app")).is_some_and(|text| text.contains("/open can be written")));
        owners.find_unsafe(&root.join("loop")).expect_err("it leads to itself");
    }

    #[test]
    fn what_belongs_to_another_user_is_refused() {
        let (_scratch, root, owners) = own_directory();
        let other = if owners.0[1] == 0 {
            // Only root can give something away.
            std::os::unix::fs::chown(&root, Some(OVERFLOW_UID), None).expect("root may");
            owners
        } else {
            TrustedOwners([0, 0])
        };
        let refused = refusal(other, &root.join("app")).expect("it is refused");
        assert!(refused.contains(&format!("`chown root {}`", root.display())), "{refused}");
    }
}
