//! Inspection and repair of release trees: whether a release is still as it was installed, and what a program wrote
//! into it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use updraft_archive::FileDigests;
use updraft_archive::entry::printable;
use updraft_engine::install::Shared;
use updraft_engine::io::{TreeDamage, TreeInspection};
use updraft_platform::atomic;
use updraft_platform::dir::{self, Dir};

use super::collect::REMOVAL_PREFIX;
use super::listing::{ListingDiff, TreeListing};
use super::{InstallDir, InstallError, tree_ops};

/// Maximum number of paths that a message lists. Further paths are only counted.
const MAX_NAMED_PATHS: usize = 4;

fn summarise_paths(paths: &[Vec<u8>]) -> String {
    let named: Vec<String> = paths.iter().take(MAX_NAMED_PATHS).map(|path| printable(path)).collect();
    match paths.len().saturating_sub(MAX_NAMED_PATHS) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

fn damage(differences: &ListingDiff) -> Option<TreeDamage> {
    let describe = |paths: &[Vec<u8>], what| (!paths.is_empty()).then(|| format!("{what}: {}", summarise_paths(paths)));
    let parts = [describe(&differences.missing, "missing"), describe(&differences.damaged, "damaged by the disk")];
    let text = parts.into_iter().flatten().collect::<Vec<_>>().join("; ");
    (!text.is_empty()).then_some(TreeDamage { is_fatal: false, text })
}

/// Creates `path` and its missing parents, and syncs them to disk. Directories that already exist are not synced.
pub(super) fn make_dirs(path: &Path) -> io::Result<()> {
    if path.is_dir() { Ok(()) } else { atomic::make_dirs(path) }
}

fn damaged(is_gone: bool, text: String) -> TreeInspection {
    TreeInspection { damage: Some(TreeDamage { is_fatal: is_gone, text }), ..TreeInspection::default() }
}

impl InstallDir {
    pub(super) fn listing_path(&self, name: &str) -> PathBuf {
        self.root.join("listings").join(format!("{name}.json"))
    }

    /// The listing of a release's files; `None` if it cannot be read.
    pub(super) fn listing(&self, name: &str) -> Option<TreeListing> {
        serde_json::from_slice(&fs::read(self.listing_path(name)).ok()?).ok()
    }

    pub(super) fn write_listing(&self, name: &str, listing: &TreeListing) -> Result<(), InstallError> {
        let path = self.listing_path(name);
        let written = || {
            make_dirs(&self.root.join("listings"))?;
            atomic::write(&path, &serde_json::to_vec(listing)?, 0o644)
        };
        written().map_err(InstallError::io("write", &path))
    }

    /// Removes the file listings of releases whose directories no longer exist.
    pub(super) fn prune_listings(&self) {
        for entry in fs::read_dir(self.root.join("listings")).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let tree = name.to_str().and_then(|name| name.strip_suffix(".json").or(name.strip_suffix(".record")));
            let is_being_removed = |tree: &str| self.staging(&format!("{REMOVAL_PREFIX}{tree}")).is_dir();
            if !tree.is_some_and(|tree| self.has_release(tree) || is_being_removed(tree)) {
                // The next garbage collection tries again.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Marks the changes made so far to the current release's files as intended, so that a repair never undoes them.
    /// Used for changes that the release's own activation made.
    pub fn accept_changes(&self) {
        let accept = || {
            let name = self.current()?;
            let mut listing = self.listing(&name)?;
            let tree = Dir::open(&self.releases().join(&name)).ok()?;
            let differences = listing.compare(&tree, &self.shared, false).ok()?;
            if differences.missing.is_empty() && differences.changed.is_empty() {
                return None;
            }
            listing.accept(&differences);
            self.write_listing(&name, &listing).ok()
        };
        // A change that cannot be recorded is merely restored, or reported, once too often.
        let _ = accept();
    }

    /// Compares the files of the installed release `name` with the listing made at unpacking. With `every_file`, also
    /// hashes files whose size and times are unchanged.
    pub fn inspect(&self, name: &str, every_file: bool) -> TreeInspection {
        let started = Instant::now();
        let found = self.inspect_tree(name, every_file).unwrap_or_else(|error| {
            tracing::debug!(%error, name, "an installed release cannot be inspected");
            TreeInspection::default()
        });
        let duration_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        TreeInspection { duration_ms, ..found }
    }

    fn inspect_tree(&self, name: &str, every_file: bool) -> io::Result<TreeInspection> {
        let path = self.releases().join(name);
        match self.current() {
            // The engine follows a link that leads to another release.
            Some(other) if other != name && self.has_release(&other) => return Ok(TreeInspection::default()),
            _ if !self.has_release(name) => return Ok(damaged(true, format!("{} is missing", path.display()))),
            Some(current) if current == name => {}
            _ => return Ok(damaged(true, format!("{} does not lead to it", self.current_link().display()))),
        }
        let Some(mut listing) = self.listing(name) else {
            let text = format!("the list of its files is missing: {}", self.listing_path(name).display());
            return Ok(damaged(false, text));
        };
        let tree = Dir::open(&path)?;
        let mut differences = listing.compare(&tree, &self.shared, every_file)?;
        differences.missing.extend(self.missing_links(&tree, &listing));
        if differences.refreshed
            && let Err(error) = self.write_listing(name, &listing)
        {
            // The next inspection reads the same files again.
            tracing::debug!(%error, "a listing cannot be written");
        }
        let some = |paths: &[Vec<u8>]| (!paths.is_empty()).then(|| summarise_paths(paths));
        let changed = some(&differences.changed);
        let foreign = some(&differences.foreign);
        Ok(TreeInspection { damage: damage(&differences), changed, foreign, ..TreeInspection::default() })
    }

    /// Fails if the files of the newly unpacked release `name` have changed since it was unpacked.
    ///
    /// # Errors
    ///
    /// If a file has changed, or the tree cannot be read.
    pub fn require_unchanged(&self, name: &str) -> Result<(), InstallError> {
        let current = self.current();
        if current.as_deref() == Some(name) {
            return Ok(());
        }
        let path = self.releases().join(name);
        let Some(mut listing) = self.listing(name) else { return Err(InstallError::NotARelease { path }) };
        let found = Dir::open(&path).and_then(|tree| listing.compare(&tree, &self.shared, false));
        let ListingDiff { missing, damaged, changed, foreign, .. } =
            found.map_err(InstallError::io("look at", &path))?;
        // If the link was removed, a program may have written here before.
        let written = if current.is_some() { [changed, foreign].concat() } else { Vec::new() };
        match &[missing, damaged, written].concat()[..] {
            [] => Ok(()),
            altered => Err(InstallError::Altered { path, what: summarise_paths(altered) }),
        }
    }

    /// Whether the release `name` is installed: its directory exists, and the link `current` points at it or is
    /// missing. An installed release is repaired in place rather than replaced, because programs write into its
    /// directory.
    pub(super) fn is_installed(&self, name: &str) -> bool {
        self.has_release(name) && self.current().is_none_or(|current| current == name)
    }

    /// Whether the release `name` has no missing or damaged files. False if its listing cannot be read.
    pub(super) fn is_intact(&self, name: &str) -> Result<bool, InstallError> {
        let path = self.releases().join(name);
        let Some(mut listing) = self.listing(name) else { return Ok(false) };
        let found = Dir::open(&path).and_then(|tree| listing.compare(&tree, &self.shared, true));
        Ok(damage(&found.map_err(InstallError::io("read", &path))?).is_none())
    }

    /// Repairs the release `name`: replaces its missing and damaged entries with those of the fresh copy in `staging`.
    /// Other entries are not touched.
    pub(super) fn repair(&self, staging: &Path, name: &str, mut listing: TreeListing) -> Result<(), InstallError> {
        let path = self.releases().join(name);
        let opened = |path: &Path| Dir::open(path).map_err(InstallError::io("open", path));
        let new = opened(staging)?;
        let tree = opened(&path)?;
        let found = listing.compare(&tree, &self.shared, true).map_err(InstallError::io("read", &path))?;
        // Before its first use, no program can have a reason to remove anything.
        if self.current().is_some() {
            listing.count_restores(&found);
        }
        self.write_listing(name, &listing)?;
        // A missing entry may have been created meanwhile.
        let missing = found.missing.iter().filter(|entry| tree.stat(entry).is_err());
        for entry in missing.chain(&found.damaged) {
            tree_ops::move_entry(entry, &new, &tree)
                .map_err(InstallError::io("repair", &path.join(dir::to_path(entry))))?;
        }
        Self::remove_tree(staging)
    }

    /// Creates and writes the file listing for the release that is unpacked in `staging` and will become
    /// `releases/<name>`. `files` has the digests from unpacking.
    pub(super) fn create_listing(
        &self,
        staging: &Path,
        name: &str,
        files: &FileDigests,
    ) -> Result<TreeListing, InstallError> {
        let files = files.iter().filter(|(path, _)| !self.shared.covers(path));
        let listed = Dir::open(staging).and_then(|new| TreeListing::of(&new, files));
        let listing = listed.map_err(InstallError::io("read", staging))?;
        self.write_listing(name, &listing).map(|()| listing)
    }

    /// Returns the paths in `tree`, the directory of the release `name`, that were added or changed since it was
    /// unpacked. If the release has no listing, every path counts as added.
    pub(super) fn written_paths(&self, name: &str, tree: &Dir) -> io::Result<BTreeSet<Vec<u8>>> {
        let mut listing = self.listing(name).unwrap_or_default();
        // The links at shared paths are listed. A program may have replaced one.
        let ListingDiff { changed, accepted, foreign, .. } = listing.compare(tree, &Shared::default(), false)?;
        Ok(changed.into_iter().chain(accepted).chain(foreign).collect())
    }
}

#[cfg(test)]
pub(super) mod tests;
