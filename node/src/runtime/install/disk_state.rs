//! Reads the state of an install directory and of its program, for the engine's recovery.
//!
//! A program that `activate` left running ends with the machine, and systemd may end it together with the node's unit.
//! So the node remembers which command leaves a program running. Otherwise it could not tell an ended program from a
//! command that never leaves one.

use std::path::Path;

use crate::engine::io::{ActivationSettings, DiskState, HealthProbe, ProgramFault, StartMethod};
use crate::installer::launch_record::{LaunchRecord, RECORD_NAME};
use crate::installer::{self, InstallDir, left_running};
use crate::store::state::StateDb;

/// Prefix of the database keys that record the commands that leave a program running.
const KEY_PREFIX: &str = "left-running:";

/// Reads the state of the install directory `root`.
pub(crate) fn read(state: &StateDb, root: &Path, settings: &ActivationSettings) -> DiskState {
    let (directory, activation) = (InstallDir::new(root), settings.activation.as_ref());
    let current = directory.current();
    let failure = LaunchRecord::read(&root.join(RECORD_NAME)).failure;
    DiskState {
        trees: directory.release_names().into_iter().flatten().collect(),
        started_this_node: activation.is_some_and(|activation| installer::started_this_process(root, activation)),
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
