//! Shared paths: their content lies in `DIR/shared`, and each release has links to it.
//!
//! A release's own content at a shared path is only the initial one. Many programs save by replacing the link with a
//! new file. Before the next switch, that file moves to `DIR/shared`, unless the shared one was saved later: then it
//! moves to `DIR/kept`. If a directory replaced a link, as `tar` and `rsync` leave it, this applies to each of its
//! files.

use std::fs;
use std::io;
use std::path::Path;

use updraft_engine::install::{Shared, SharedPath};
use updraft_platform::access;
use updraft_platform::atomic;
use updraft_platform::dir::Dir;
use updraft_platform::file::{FileKind, FileStat};

use super::listing::TreeListing;
use super::{InstallDir, InstallError, kept, tree_ops};

/// The subdirectory of the install directory that holds the files that all releases have in common.
const SHARED_DIR: &str = "shared";
/// The temporary name of an entry that is being copied to the shared directory.
const TEMP_COPY: &[u8] = b".updraft-tmp-copy";

/// Returns the relative target of the link that a release has at `path`. The target is the same path below
/// `DIR/shared`.
fn link_target(path: &[u8]) -> Vec<u8> {
    let up = "../".repeat(path.split(|byte| *byte == b'/').count() + 1);
    [up.as_bytes(), SHARED_DIR.as_bytes(), b"/", path].concat()
}

/// Whether an entry exists at `path`. If permission to check is denied, the entry counts as existing.
fn exists(root: &Dir, path: &[u8]) -> io::Result<bool> {
    match root.stat(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(true),
        found => found.map(|_| true),
    }
}

/// Whether `path` in the release directory `root` is the link to its counterpart in `DIR/shared`.
fn is_linked(root: &Dir, path: &[u8]) -> bool {
    root.read_link(path).is_ok_and(|found| found == link_target(path))
}

/// Whether `path` or one of its ancestors is a link to `DIR/shared`. An ancestor is such a link if it was configured as
/// a shared path earlier.
fn is_under_link(root: &Dir, path: &[u8]) -> bool {
    tree_ops::ancestors(path).chain([path]).any(|path| is_linked(root, path))
}

/// Whether a release's `own` file was saved later than its counterpart in `DIR/shared`. `is_running` says whether that
/// release is the current one.
fn is_later(own: Option<FileStat>, shared: Option<FileStat>, is_running: bool) -> bool {
    // The dates in a release come from another clock, and may lie in the future.
    let saved = |found: FileStat| found.modified_ns.min(found.changed_ns);
    // In the running release, a file counts from the moment when it was put there, even if its content is older.
    let own = own.map(|own| if is_running { own.changed_ns } else { saved(own) });
    // In a tie, the file of the running program wins.
    (own, is_running) > (shared.map(saved), false)
}

impl InstallDir {
    /// Sets the shared paths. Their content is stored once, in the install directory's `shared/`, and every release
    /// links to it.
    #[must_use]
    pub fn with_shared(self, shared: Shared) -> Self {
        Self { shared, ..self }
    }

    /// Replaces each shared path in `releases/<name>` with a link into the install directory's `shared/`. The replaced
    /// content moves to `shared/` or to `kept/`. Does nothing if the release does not exist.
    pub(super) fn share(&self, name: &str) -> Result<(), InstallError> {
        if self.shared.is_empty() || !self.has_release(name) {
            return Ok(());
        }
        let mut listing = self.listing(name);
        let tree = self.releases().join(name);
        let store = self.root.join(SHARED_DIR);
        let is_running = self.is_installed(name);
        let is_newest = |path: &SharedPath| {
            let stat = |root: &Path| FileStat::at(&root.join(path.as_str())).ok();
            let was_linked = |listing: &TreeListing| {
                let path = path.as_str().as_bytes();
                listing.has_link(path, &link_target(path))
            };
            listing.as_ref().is_some_and(was_linked) && is_later(stat(&tree), stat(&store), is_running)
        };
        let shared = self.link_shared(&tree, name, &is_newest, false);
        // Lists the links even if one path was refused: a program may go on replacing the other links for days.
        let tree = Dir::open(&tree).map_err(InstallError::io("open", &tree))?;
        let links = self.shared.iter().map(|path| path.as_str().as_bytes()).filter(|path| is_linked(&tree, path));
        if let Some(listing) = &mut listing
            && listing.insert_links(links.map(|path| (path, link_target(path))))
            && let Err(error) = self.write_listing(name, listing)
            // A rollback must need no free space.
            && error.missing_bytes().is_none()
        {
            return Err(error);
        }
        shared
    }

    /// The shared paths whose link was deleted from the release `tree`, while the data is still there.
    pub(super) fn missing_links(&self, tree: &Dir, listing: &TreeListing) -> Vec<Vec<u8>> {
        let is_missing = |path: &&SharedPath| {
            let bytes = path.as_str().as_bytes();
            listing.has_link(bytes, &link_target(bytes))
                && matches!(exists(tree, bytes), Ok(false))
                && self.root.join(SHARED_DIR).join(path.as_str()).exists()
        };
        self.shared.iter().filter(is_missing).map(|path| path.as_str().as_bytes().to_vec()).collect()
    }

    /// Replaces each shared path in the newly unpacked release `tree` with a link into the install directory's
    /// `shared/`. If `shared/` already has content for a path, the release's own content is removed.
    pub(super) fn share_new(&self, tree: &Path, name: &str) -> Result<(), InstallError> {
        if self.shared.is_empty() { Ok(()) } else { self.link_shared(tree, name, &|_| true, true) }
    }

    fn link_shared(
        &self,
        tree: &Path,
        name: &str,
        is_newest: &dyn Fn(&SharedPath) -> bool,
        is_new: bool,
    ) -> Result<(), InstallError> {
        let store = self.root.join(SHARED_DIR);
        atomic::make_dirs(&store).map_err(InstallError::io("create", &store))?;
        let opened = |path: &Path| Dir::open(path).map_err(InstallError::io("open", path));
        let tree_dir = opened(tree)?;
        let store_dir = opened(&store)?;
        let mut refused = Vec::new();
        for path in self.shared.iter() {
            let link = || {
                let bytes = path.as_str().as_bytes();
                if is_linked(&store_dir, bytes) && matches!(store.join(path.as_str()).try_exists(), Ok(false)) {
                    // The node was killed before it had exchanged this link with the release's entry. A link that
                    // resolves is an operator's.
                    store_dir.remove(bytes)?;
                }
                if is_new && exists(&store_dir, bytes)? {
                    tree_ops::remove(&tree_dir, bytes)?;
                }
                self.link(&tree_dir, &store_dir, path, name, is_newest(path))
            };
            if let Err(error) =
                tree_ops::with_writable(&tree_ops::read_only_dirs(&tree_dir, path.as_str().as_bytes()), link)
            {
                let from = tree.join(path.as_str());
                refused.push(explain_failure(path, (!is_new).then_some(&*from), &store.join(path.as_str()), &error));
            }
        }
        if refused.is_empty() { Ok(()) } else { Err(InstallError::NotShared(refused.join("; "))) }
    }

    fn link(&self, tree: &Dir, store: &Dir, path: &SharedPath, name: &str, is_newest: bool) -> io::Result<()> {
        let is_directory = path.is_directory;
        let path = path.as_str().as_bytes();
        tree_ops::create_parents(store, path)?;
        if is_under_link(tree, path) {
            return Ok(());
        }
        tree_ops::create_parents(tree, path)?;
        let target = link_target(path);
        let is_shared = exists(store, path)?;
        if !exists(tree, path)? {
            if !is_shared && is_directory {
                store.create_dir(path, 0o755)?;
            }
            tree.symlink(&target, path)?;
        } else if is_shared && !self.replaces_shared(tree, store, path, name, is_newest)? {
            let kept_path = [name.as_bytes(), path].join(&b'/');
            match self.move_to_kept(&kept_path, |kept, new| tree.replace_by_link(path, kept, new, &target)) {
                // A rollback must need no free space. So the entry stays in its release until that is removed, and is
                // kept then.
                Err(error) if access::is_disk_full(&error) => {
                    let new = kept::unused_name(tree, &[path, b".kept"].concat()).ok_or(error)?;
                    tree.replace_by_link(path, tree, &new, &target)?;
                }
                kept => drop(kept?),
            }
        } else {
            if is_shared && self.is_installed(name) {
                // A `chown` makes a file look as if it was just put there.
                let written = |root: &Dir| root.stat(path).ok().map(|found| found.modified_ns);
                if written(store) > written(tree) {
                    // Without free space the shared file is lost, as if the program had saved over it.
                    let _ = self.keep_shared(store, path, name);
                }
                // Frees the name for the exchange. The running program has its own file. A directory stays.
                let _ = store.remove(path);
            }
            match tree.replace_by_link(path, store, path, &target) {
                // `DIR/shared` has a disk of its own. A copy is safe, because nobody has this entry open: it is new, or
                // was just saved.
                Err(error) if is_newest && error.kind() == io::ErrorKind::CrossesDevices => {
                    tree_ops::remove(store, TEMP_COPY)?;
                    tree_ops::copy(tree, path, store, TEMP_COPY)?;
                    store.rename(TEMP_COPY, store, path)?;
                    // Two disks lose power in any order.
                    store.sync_parent(path)?;
                    tree_ops::remove(tree, path)?;
                    tree.symlink(&target, path)?;
                }
                // A directory and a file do not replace each other: both are still there.
                Err(error)
                    if error.kind() != io::ErrorKind::PermissionDenied
                        && [tree, store].iter().all(|root| root.stat(path).is_ok()) =>
                {
                    self.keep_shared(store, path, name)?;
                    tree.replace_by_link(path, store, path, &target)?;
                }
                moved => moved?,
            }
        }
        match store.sync_parent(path) {
            // The node wrote nothing in a directory that it may not read.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
        tree.sync_parent(path)
    }

    /// Whether the release's entry at `path` should replace its counterpart in `store`, the directory `DIR/shared`. If
    /// both are directories, the counterpart is replaced only if it is empty. Directories that both belong to the
    /// program are merged instead.
    fn replaces_shared(&self, tree: &Dir, store: &Dir, path: &[u8], name: &str, is_newest: bool) -> io::Result<bool> {
        if is_newest && tree.dir(path).is_ok() && store.read_link(path).is_ok() {
            // Replacing an operator's link would hide its target.
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the node moves nothing through a link"));
        }
        if tree.dir(path).is_err() || store.dir(path).is_err() {
            return Ok(is_newest);
        }
        let listing = self.listing(name);
        if listing.as_ref().is_some_and(|listing| listing.has_link(path, &link_target(path))) {
            // This directory replaced the link. So a person or a program wrote all files in it.
            let is_running = self.is_installed(name);
            let is_newer = |path: &[u8]| is_later(tree.stat(path).ok(), store.stat(path).ok(), is_running);
            return self.merge_dirs(tree, store, path, name, &is_newer).map(|()| false);
        }
        if listing.is_some_and(|listing| listing.has_link_below(path, link_target)) {
            // Single files of this directory were shared, so both directories are the program's.
            return self.merge_dirs(tree, store, path, name, &|_| false).map(|()| false);
        }
        // A program may have written into it before it was shared.
        let below = [path, b"/"].concat();
        let is_written =
            self.written_paths(name, tree)?.iter().any(|written| written == path || written.starts_with(&below));
        Ok(is_written && store.remove_dir(path).is_ok())
    }

    /// Merges the release's directory at `path` into its counterpart in `store`, the directory `DIR/shared`. Moves each
    /// entry that is missing or older in `store`. Links keep all entries visible to the running program at every step.
    fn merge_dirs(
        &self,
        tree: &Dir,
        store: &Dir,
        path: &[u8],
        name: &str,
        is_newer: &dyn Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        for (entry, kind) in tree.dir(path)?.entries()?.collect::<io::Result<Vec<_>>>()? {
            let path = [path, &*entry].join(&b'/');
            if is_linked(tree, &path) {
                continue;
            }
            if is_linked(store, &path) {
                // The node was killed before it had exchanged the two.
                store.remove(&path)?;
            }
            if exists(store, &path)? {
                if kind == FileKind::Directory && store.dir(&path).is_ok() {
                    self.merge_dirs(tree, store, &path, name, is_newer)?;
                    continue;
                }
                if !is_newer(&path) {
                    continue;
                }
                // The program did not see the shared entry, and may have begun anew.
                self.keep_shared(store, &path, name)?;
            }
            tree.replace_by_link(&path, store, &path, &link_target(&path))?;
        }
        Ok(())
    }

    /// Moves the entry at `path` from `DIR/shared` to `kept/<name>/shared`, because a file of the release `name`
    /// replaces it.
    fn keep_shared(&self, store: &Dir, path: &[u8], name: &str) -> io::Result<()> {
        let kept_path = [name.as_bytes(), SHARED_DIR.as_bytes(), path].join(&b'/');
        let kept = self.move_to_kept(&kept_path, |kept, new| store.rename(path, kept, new))?;
        tracing::warn!("a shared file was replaced by one in the release; the old one is {}", kept.display());
        Ok(())
    }
}

/// Builds the message that explains why `path` cannot be moved to `to` in `DIR/shared`, and what to do. The usual cause
/// is a directory that belongs to the program's user. `from` is the path's location in a release that is in use.
fn explain_failure(path: &SharedPath, from: Option<&Path>, to: &Path, error: &io::Error) -> String {
    let parent = to.parent().unwrap_or(to);
    let how = match from.filter(|from| fs::symlink_metadata(from).is_ok()) {
        Some(from) if from.is_dir() && to.is_dir() => {
            format!("move what is in {0} to {1}, and remove {0},", from.display(), to.display())
        }
        Some(from) => format!("move {} to {}", from.display(), to.display()),
        None => format!("create {}", to.display()),
    };
    match access::may_write(parent) {
        Err(reason) => format!("{path}: {how} yourself, or let the node write in {} ({reason})", parent.display()),
        Ok(()) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::CrossesDevices) => {
            format!("{path}: {how} yourself ({})", access::explain(from.unwrap_or(to), error))
        }
        Ok(()) => format!("{path}: {}", access::explain(from.unwrap_or(to), error)),
    }
}

#[cfg(test)]
mod tests;
