//! Fixtures for tests that run as root: another user, and a small file system.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// A user without an entry in `/etc/passwd`.
pub const OTHER_UID: u32 = 54_321;

/// A file system that takes few files and directories.
#[derive(Debug)]
pub struct FewInodes(tempfile::TempDir);

impl FewInodes {
    pub fn mount(inodes: u32) -> Self {
        let at = tempfile::tempdir().expect("a directory");
        let options = format!("nr_inodes={inodes},mode=0755");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(at.path())
            .output()
            .expect("util-linux");
        assert!(mounted.status.success(), "nothing can be mounted: {mounted:?}");
        Self(at)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Creates files until the disk has no inode left, and returns the resulting error.
    pub fn use_up(&self) -> io::Error {
        let file = |number: u32| fs::write(self.path().join(format!("file-{number}")), "");
        (0..10_000).find_map(|number| file(number).err()).expect("it takes few files")
    }
}

impl Drop for FewInodes {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).output();
    }
}

pub fn other_users_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).expect("writable");
    chown(directory.path(), Some(OTHER_UID), Some(OTHER_UID)).expect("root may");
    directory
}
