//! Recovers the state of installs after a restart, and writes operators' holds.

use std::path::Path;

use updraft_protocol::names::Product;

use crate::engine::install::{Holds, Recovered};
use crate::engine::io::{ActivationSettings, HoldChange, InstalledRelease};
use crate::installer::launch_record::{LaunchRecord, RECORD_NAME};
use crate::installer::{self, InstallDir};
use crate::runtime::startup::open::NodeStorage;
use crate::store::state::{DirectoryReleases, StateDb, StateError};

/// The result of a write to disk. The error is a message for people.
pub(crate) type PersistResult = Result<(), String>;

/// Sets or lifts a hold in the state database.
pub(crate) fn write_hold(storage: &NodeStorage, hold: &HoldChange) -> Result<(), StateError> {
    let (state, version) = (&storage.state, hold.version.as_ref());
    match &hold.reason {
        Some(reason) => state.put_hold(&hold.product, version, reason),
        None => state.lift_hold(&hold.product, version),
    }
}

/// Recovers a directory's state from the database, the file system and its activation settings.
pub(crate) fn recover(
    state: &StateDb,
    directory: &Path,
    product: &Product,
    settings: ActivationSettings,
) -> Result<Recovered, StateError> {
    let DirectoryReleases { installed, previous, kept, quarantine } = state.releases(directory)?;
    let mut holds = Holds::default();
    for (version, reason) in state.holds(product)? {
        holds.add(version.as_ref(), &reason);
    }
    let on_disk = InstallDir::new(directory);
    let current = on_disk.current();
    let is_current = |release: &InstalledRelease| current.as_ref() == Some(&release.release_dir);
    let mut link_target = present(&on_disk, kept).find(is_current);
    if installed.as_ref().is_some_and(|installed| !on_disk.has_release(&installed.release_dir)) {
        // This is no manual rollback: the disk is older than the journal, so the installed release is restored.
        link_target = None;
    }
    let is_running =
        settings.activation.as_ref().is_some_and(|activation| installer::started_this_process(directory, activation));
    let launch_failure = LaunchRecord::read(&directory.join(RECORD_NAME)).failure;
    Ok(Recovered {
        // An attempt of another product ended with its subscription.
        journal: state.last_entry(directory)?.filter(|line| line.product == *product),
        installed,
        previous,
        current,
        stands: link_target,
        quarantine,
        holds,
        runs: is_running,
        launch_failure: launch_failure.map(|failure| (failure.release, failure.reason)),
        is_assigned: false,
        trial: settings,
    })
}

/// Returns the releases that once passed probation in `directory` and are still on disk.
pub(crate) fn kept_releases(state: &StateDb, directory: &Path) -> Result<Vec<InstalledRelease>, StateError> {
    Ok(present(&InstallDir::new(directory), state.releases(directory)?.kept).collect())
}

fn present(on_disk: &InstallDir, kept: Vec<InstalledRelease>) -> impl Iterator<Item = InstalledRelease> {
    kept.into_iter().filter(move |release| on_disk.has_release(&release.release_dir))
}
