//! Gathers the inputs of the engine's recovery, and writes operators' holds.

use std::path::Path;

use updraft_engine::install::{Holds, Recovered};
use updraft_engine::io::{ActivationSettings, HoldChange, InstalledRelease};
use updraft_installer::InstallDir;
use updraft_protocol::names::Product;
use updraft_store::state::{DirectoryReleases, StateDb, StateError};

use super::disk_state;
use crate::runtime::startup::open::NodeStorage;

/// The result of a write to disk. The error is a message for people.
pub(crate) type PersistResult = Result<(), String>;

/// Sets or lifts a hold in the state database.
pub(crate) fn write_hold(storage: &NodeStorage, hold: &HoldChange) -> Result<(), StateError> {
    let state = &storage.state;
    let version = hold.version.as_ref();
    match &hold.reason {
        Some(reason) => state.put_hold(&hold.product, version, reason),
        None => state.lift_hold(&hold.product, version),
    }
}

/// Reads a directory's rows in the database, and its state on the disk.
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
    Ok(Recovered {
        // An attempt of another product ended with its subscription.
        journal: state.last_entry(directory)?.filter(|entry| entry.product == *product),
        installed,
        previous,
        proven: kept,
        quarantine,
        holds,
        disk: disk_state::read(state, directory, &settings),
        settings,
        is_assigned: false,
    })
}

/// Returns the releases that once passed probation in `directory` and are still on disk.
pub(crate) fn kept_releases(state: &StateDb, directory: &Path) -> Result<Vec<InstalledRelease>, StateError> {
    let mut kept = state.releases(directory)?.kept;
    let on_disk = InstallDir::new(directory);
    kept.retain(|release| on_disk.has_release(&release.release_dir));
    Ok(kept)
}
