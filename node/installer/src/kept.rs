//! Files that a program or a person wrote into a release that was removed. They are user data, so they are moved to
//! `DIR/kept`.
//!
//! Many programs write a cache or a log beside themselves. So only the files of the last removed releases are retained.

use std::collections::BTreeMap;
use std::io;
use std::iter;
use std::path::PathBuf;

use updraft_platform::access;
use updraft_platform::dir::{self, Dir};

use super::collect::newest_first;
use super::contents::make_dirs;
use super::{InstallDir, InstallError, tree_ops};

/// Number of removed releases for which `kept/` retains the files that programs or people wrote into them.
pub const KEPT_RELEASES: usize = 5;

/// Maximum number of entries in `kept/` with the same name, told apart by a numeric suffix. One more is an error.
const MAX_COPIES: u32 = 1_000;

/// Returns the name of the release that the entry `name` of `kept/` came from. Strips the numeric suffix that a
/// release's second and later entries have.
fn release_of(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((release, number)) if number.parse::<u32>().is_ok() => release,
        _ => name,
    }
}

/// Returns a path that does not exist in `root`: `path` itself, or `path` with a numeric suffix. `None` if all are
/// taken.
pub(super) fn unused_name(root: &Dir, path: &[u8]) -> Option<Vec<u8>> {
    let numbered = (2..=MAX_COPIES).map(|number| [path, format!(".{number}").as_bytes()].concat());
    iter::once(path.to_owned()).chain(numbered).find(|name| root.stat(name).is_err())
}

impl InstallDir {
    /// Moves an entry to `path` below `kept/`, and returns its new location. The callback `put` performs the move. If
    /// `path` is taken, a numeric suffix is added, so nothing is replaced.
    pub(super) fn move_to_kept(
        &self,
        path: &[u8],
        put: impl FnOnce(&Dir, &[u8]) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        let kept = self.root.join("kept");
        make_dirs(&kept)?;
        let to = Dir::open(&kept)?;
        tree_ops::create_parents(&to, path)?;
        let Some(new) = unused_name(&to, path) else {
            let at = kept.join(dir::to_path(path));
            return Err(io::Error::other(format!("{} was kept {MAX_COPIES} times; remove old copies", at.display())));
        };
        put(&to, &new)?;
        Ok(kept.join(dir::to_path(&new)))
    }

    /// Lists the entries of `kept/`, the newest first, each with a flag that is true if the entry is retained. Only
    /// entries of the `limit` most recently removed releases are retained. The same `limit` caps the entries per
    /// release, because each retry of a failing release leaves another entry.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    pub fn list_kept(&self, limit: usize) -> Result<Vec<(String, bool)>, InstallError> {
        let mut releases = BTreeMap::<String, usize>::new();
        let names = newest_first(&self.root.join("kept"))?.into_iter().map(|name| {
            let count = releases.entry(release_of(&name).to_owned()).or_default();
            *count += 1;
            let is_retained = *count <= limit && releases.len() <= limit;
            (name, is_retained)
        });
        Ok(names.collect())
    }

    /// Removes the entries of `kept/`, except those of the `limit` most recently removed releases.
    pub(super) fn prune_kept(&self, limit: usize) -> Result<(), InstallError> {
        let mut foreign = Vec::new();
        let mut outcome = Ok(());
        for (name, _) in self.list_kept(limit)?.into_iter().filter(|(_, is_retained)| !is_retained) {
            let path = self.root.join("kept").join(name);
            match Self::remove_tree(&path) {
                // Root may remove what belongs to others.
                Err(InstallError::Io { source, .. })
                    if source.kind() == io::ErrorKind::PermissionDenied && !access::is_root() =>
                {
                    foreign.push(path.display().to_string());
                }
                removed => outcome = outcome.and(removed),
            }
        }
        if foreign.is_empty() { outcome } else { Err(InstallError::OwnedByOthers(foreign.join(" "))) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "needs root, chattr and a file system with attributes"]
    fn an_immutable_file_blocks_no_other_and_is_reported() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let directory = InstallDir::new(scratch.path());
        let kept = scratch.path().join("kept");
        for name in ["1-a", "2-b"] {
            fs::create_dir_all(kept.join(name)).expect("writable");
            fs::write(kept.join(name).join("file"), b"x").expect("writable");
        }
        let newest = directory.list_kept(2).expect("readable").swap_remove(0).0;
        let protected = kept.join(&newest).join("file");
        let chattr = |change| Command::new("chattr").arg(change).arg(&protected).output();
        let changed = chattr("+i").expect("e2fsprogs");
        assert!(changed.status.success(), "{changed:?}");
        let told = directory.prune_kept(0).expect_err("it stays").to_string();
        chattr("-i").expect("as before");
        assert!(told.contains("`chattr +i`"), "{told}");
        assert_eq!(directory.list_kept(2).expect("readable"), [(newest, true)]);
    }
}
