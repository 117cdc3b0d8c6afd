//! Reads the state of an install directory and of its program, for the engine's recovery.
//!
//! A program that `activate` left running ends with the machine, and systemd may end it together with the node's unit.
//! So the node remembers which command leaves a program running. Otherwise it could not tell an ended program from a
//! command that never leaves one.

use std::path::Path;

use updraft_engine::io::{ActivationSettings, DiskState, HealthProbe, ProgramFault, StartMethod};
use updraft_installer::launch_record::{LaunchRecord, RECORD_NAME};
use updraft_installer::{InstallDir, left_running};
use updraft_platform::machine;
use updraft_store::state::StateDb;

/// Prefix of the database keys that record the commands that leave a program running.
const KEY_PREFIX: &str = "left-running:";
/// Prefix of the database keys that record the last request for a reboot: the tree, and the boot that it was to end.
const REBOOT_KEY_PREFIX: &str = "reboot:";

/// Reads the state of the install directory `root`.
pub(crate) fn read(state: &StateDb, root: &Path, settings: &ActivationSettings) -> DiskState {
    let directory = InstallDir::new(root);
    let activation = settings.activation.as_ref();
    let current = directory.current();
    let failure = LaunchRecord::read(&root.join(RECORD_NAME)).failure;
    DiskState {
        trees: directory.release_names().into_iter().flatten().collect(),
        started_this_node: activation.is_some_and(|activation| match activation.starter {
            StartMethod::Reboot(_) => has_rebooted(state, root, current.as_deref()),
            _ => updraft_installer::started_this_process(root, activation),
        }),
        launch_failure: failure.map(|failure| (failure.release, failure.reason)),
        program: current.as_deref().and_then(|current| program_fault(state, root, current, settings)),
        current,
    }
}

fn program_fault(state: &StateDb, root: &Path, current: &str, settings: &ActivationSettings) -> Option<ProgramFault> {
    let leaves_program = settings.activation.as_ref().is_some_and(|activation| {
        let remembered = || state.fact(&key(root)).ok().flatten().map(StartMethod::Command);
        matches!(activation.starter, StartMethod::Command(_)) && remembered().as_ref() == Some(&activation.starter)
    });
    let is_checked = settings.health.as_ref().is_some_and(|health| health.check != HealthProbe::Node);
    let running = (leaves_program || is_checked).then(|| left_running(root))?;
    if running.is_empty() && leaves_program {
        return Some(ProgramFault::Ended);
    }
    let mut trees = running.into_iter().filter_map(|process| Some((process.tree?, process.pid)));
    trees.find(|(tree, _)| is_checked && tree != current).map(|(tree, pid)| ProgramFault::Outdated { tree, pid })
}

/// Whether the program that `activate` has started is gone. Some programs overwrite the environment by which the node
/// knows them, so no process may use the release's files either.
pub(crate) fn has_program_ended(state: &StateDb, root: &Path, settings: &ActivationSettings) -> bool {
    let directory = InstallDir::new(root);
    directory.current().is_some_and(|current| {
        program_fault(state, root, &current, settings) == Some(ProgramFault::Ended)
            && directory.check_unused(&current).is_ok()
    })
}

/// Identifies this boot. Where the system cannot, a restart of the node counts as a reboot.
fn boot_id() -> String {
    machine::boot_id().unwrap_or_else(|| std::process::id().to_string())
}

/// Saves that the machine is about to reboot into the current release of `root`.
pub(crate) fn remember_reboot(state: &StateDb, root: &Path) {
    let key = format!("{REBOOT_KEY_PREFIX}{}", root.display());
    if let Err(error) = state.put_fact(&key, &(InstallDir::new(root).current(), boot_id())) {
        tracing::warn!(%error, "the machine will reboot once more");
    }
}

/// Whether the machine has booted since the node requested a reboot into the tree `current`.
fn has_rebooted(state: &StateDb, root: &Path, current: Option<&str>) -> bool {
    let requested: Option<(Option<String>, String)> =
        state.fact(&format!("{REBOOT_KEY_PREFIX}{}", root.display())).ok().flatten();
    requested.is_some_and(|(tree, boot)| tree.as_deref() == current && boot != boot_id())
}

/// Saves `command` in the database if a program of the install directory `root` is running.
pub(crate) fn remember_program(state: &StateDb, root: &Path, command: &[String]) {
    // A command that left nothing running is neither remembered nor forgotten: its program may have crashed at once.
    if !left_running(root).is_empty()
        && let Err(error) = state.put_fact(&key(root), command)
    {
        tracing::warn!(%error, "a program that was started will not be started again with the node");
    }
}

fn key(root: &Path) -> String {
    format!("{KEY_PREFIX}{}", root.display())
}
