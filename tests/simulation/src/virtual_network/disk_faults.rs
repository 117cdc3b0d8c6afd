//! Changes of a machine's disk behind its node: backups that come back, a full disk, and a link that a person moves.

use std::collections::BTreeMap;

use updraft_engine::install::Recovered;

use super::VirtualNetwork;

/// A copy of a node's install directories, and of their rows in its database. The default is that of a new machine.
#[derive(Debug, Clone, Default)]
pub struct InstallBackup(BTreeMap<String, Recovered>);

impl InstallBackup {
    /// Whether a link `current` exists in the backup.
    pub fn has_release(&self) -> bool {
        self.0.values().any(|install| install.disk.current.is_some())
    }
}

impl VirtualNetwork {
    /// Copies the installs of a node.
    pub fn back_up(&self, index: usize) -> InstallBackup {
        InstallBackup(self.nodes[index].stored.installs.clone())
    }

    /// Restores the database of a node that is off, and leaves its install directories as they are.
    pub fn restore_database(&mut self, index: usize, backup: &InstallBackup) {
        for (directory, install) in &mut self.nodes[index].stored.installs {
            let rows = backup.0.get(directory).cloned().unwrap_or_default();
            *install = Recovered { disk: install.disk.clone(), is_assigned: install.is_assigned, ..rows };
        }
    }

    /// Restores the install directories of a node that is off, and leaves its database as it is.
    pub fn restore_directories(&mut self, index: usize, backup: &InstallBackup) {
        for (directory, install) in &mut self.nodes[index].stored.installs {
            install.disk = backup.0.get(directory).map(|old| old.disk.clone()).unwrap_or_default();
        }
    }

    /// Points `current` at the previous release. Returns false if that is not on the disk.
    pub fn move_current_back(&mut self, index: usize) -> bool {
        self.nodes[index].stored.installs.values_mut().any(|Recovered { previous, disk, .. }| {
            let tree = previous.as_ref().and_then(|previous| disk.trees.get(&previous.release_dir)).cloned();
            tree.map(|tree| disk.current = Some(tree)).is_some()
        })
    }

    /// While the disk of a node is full, it cannot unpack a release.
    pub fn set_disk_full(&mut self, index: usize, is_full: bool) {
        self.nodes[index].stored.is_full = is_full;
    }
}
