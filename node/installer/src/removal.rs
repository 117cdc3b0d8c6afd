//! Uninstalls a product from its directory. Files that people and programs wrote there stay.

use std::fs;
use std::io;
use std::path::PathBuf;

use updraft_platform::atomic;
use updraft_platform::link;

use super::{InstallDir, InstallError};

/// The subdirectories of an install directory that hold user data: files that came from no release.
const USER_DATA_DIRS: [&str; 2] = ["shared", "kept"];

impl InstallDir {
    /// Removes the link `current`.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn remove_current(&self) -> Result<(), InstallError> {
        self.require_safe_owner()?;
        let link = self.current_link();
        match link::remove(&link) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| atomic::sync_dir(&self.root)).map_err(InstallError::io("remove", &link)),
        }
    }

    /// Removes the link `current` and every release. Returns the directories that remain because they hold user data.
    ///
    /// # Errors
    ///
    /// If an entry cannot be removed.
    pub fn uninstall(&self) -> Result<Vec<PathBuf>, InstallError> {
        // Moves the program's latest files to the shared directory first.
        self.current().map_or(Ok(()), |current| self.share(&current))?;
        self.remove_current()?;
        self.collect_garbage(&[], 0)?;
        if let Some(name) = self.release_names()?.first() {
            return Err(InstallError::StillUsed { path: self.releases().join(name) });
        }
        for name in ["releases", "staging", "listings"].iter().chain(&USER_DATA_DIRS) {
            // A directory that is not empty stays.
            let _ = fs::remove_dir(self.root.join(name));
        }
        let _ = fs::remove_dir(&self.root);
        Ok(USER_DATA_DIRS.iter().map(|name| self.root.join(name)).filter(|path| path.exists()).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::contents::tests::files_in;
    use super::*;

    fn release(root: &Path, name: &str) {
        let tree = root.join("releases").join(name);
        fs::create_dir_all(&tree).expect("writable");
        fs::write(tree.join("file"), b"released").expect("writable");
        InstallDir::new(root).create_listing(&tree, name, &files_in(&tree)).expect("writable");
    }

    #[test]
    fn nothing_is_left_of_a_product_that_wrote_nothing() {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path().join("app");
        release(&root, "1-a");
        release(&root, "2-b");
        let directory = InstallDir::new(&root);
        directory.switch("2-b").expect("it is there");
        assert_eq!(directory.uninstall().expect("removable"), Vec::<PathBuf>::new());
        assert!(!root.exists());
        assert_eq!(directory.uninstall().expect("a step may be repeated"), Vec::<PathBuf>::new());
    }

    #[test]
    fn what_was_written_stays() {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path().join("app");
        release(&root, "1-a");
        let directory = InstallDir::new(&root);
        directory.switch("1-a").expect("it is there");
        fs::create_dir_all(root.join("shared")).expect("writable");
        fs::write(root.join("shared/settings"), b"mine").expect("writable");
        assert_eq!(directory.uninstall().expect("removable"), [root.join("shared")]);
        assert_eq!(fs::read(root.join("shared/settings")).expect("it stays"), b"mine");
        assert!(directory.current().is_none() && !directory.exists());
    }
}
