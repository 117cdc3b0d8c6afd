//! A disk that a test can fill.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Writes until the disk is full, or the file has `max_bytes`.
pub fn fill(path: &Path, max_bytes: u64) {
    let Ok(mut file) = OpenOptions::new().create(true).append(true).open(path) else { return };
    let block = vec![0xA5_u8; 1 << 16];
    let mut written = 0;
    while written < max_bytes && file.write_all(&block).is_ok() {
        written += block.len() as u64;
    }
    // What is left is less than a block; the last bytes go one page at a time.
    while written >= max_bytes || file.write_all(&block[..512]).is_ok() {
        if written >= max_bytes {
            return;
        }
    }
}

/// A small disk of its own.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a disk.
    ///
    /// # Panics
    /// If this user may not mount.
    pub fn mount(at: &Path, mib: u64) -> Self {
        fs::create_dir_all(at).expect("writable");
        let size = format!("size={mib}m,mode=1777");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "updraft-test"])
            .arg(at)
            .output()
            .expect("util-linux");
        assert!(mounted.status.success(), "nothing can be mounted: {mounted:?}");
        Self(at.to_owned())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
