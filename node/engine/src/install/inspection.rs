//! Periodic inspection of the installed release: its files, the link `current`, and its program.
//!
//! A repair is an install of the same release: the installer restores missing and damaged files, and leaves everything
//! else as it is. A deliberate change is no damage.

use super::{ProgramState, Subscription};
use crate::io::{EventKind, InstallEffect, ProgramFault, StartMethod, TreeDamage, TreeInspection};

/// Minimum interval between two inspections.
const INSPECTION_INTERVAL_MS: u64 = 5_000;
/// The interval after an inspection is this many times its duration. So large trees cost no more than small ones.
const INTERVAL_FACTOR: u64 = 500;

/// The schedule of inspections, and the result of the last one.
#[derive(Debug, Default)]
pub(super) struct InspectionState {
    due_ms: u64,
    is_running: bool,
    /// The number of inspections that must end before an operator's request is answered. One that was already running
    /// may have missed a change.
    awaited: u8,
    /// The tree that was inspected.
    release_dir: String,
    found: TreeInspection,
}

impl Subscription {
    /// Has the installed tree inspected, if that is due.
    pub(crate) fn inspect(&mut self, now_ms: u64) {
        let Some(installed) = self.installed.as_ref() else { return };
        if self.spec.directory.is_none() {
            return;
        }
        if self.inspection.is_running || now_ms < self.inspection.due_ms || self.is_busy() || self.is_repairing() {
            return;
        }
        let release_dir = installed.release_dir.clone();
        let settings = Box::new(self.settings.clone());
        self.inspection.is_running = true;
        self.install(InstallEffect::Inspect { release_dir, settings });
    }

    /// Whether the first inspection still looks for a program that a command has left running. On Windows, it would
    /// take a health check with the same executable for that program.
    pub(super) fn is_looking_for_program(&self) -> bool {
        let is_command = matches!(self.settings.starter(), Some(StartMethod::Command(_)));
        is_command && self.program == ProgramState::Unchecked && self.inspection.is_running
    }

    pub(super) fn inspected(&mut self, release_dir: &str, found: TreeInspection, now_ms: u64) {
        let state = &mut self.inspection;
        state.awaited = state.awaited.saturating_sub(u8::from(std::mem::take(&mut state.is_running)));
        let interval_ms = found.duration_ms.saturating_mul(INTERVAL_FACTOR).max(INSPECTION_INTERVAL_MS);
        state.due_ms = if state.awaited > 0 { 0 } else { now_ms.saturating_add(interval_ms) };
        let Some(installed) = self.installed.clone().filter(|installed| installed.release_dir == release_dir) else {
            return;
        };
        if let Some(disk) = found.disk.as_ref()
            && !self.is_busy()
        {
            // While the node runs it only reports an ended program: one that must be kept up belongs in a unit.
            if self.program == ProgramState::Unchecked && disk.is_at(&installed) {
                let has_ended = disk.program == Some(ProgramFault::Ended);
                self.program = if has_ended { ProgramState::Ended } else { ProgramState::Running };
            }
            self.follow_disk(None, disk, now_ms);
            if self.is_busy() || self.installed.as_ref() != Some(&installed) {
                return;
            }
        }
        let before = std::mem::replace(&mut self.inspection.found, found);
        let is_new = std::mem::replace(&mut self.inspection.release_dir, release_dir.to_owned()) != release_dir;
        if let Some(damage) = self.damage().filter(|damage| is_new || before.damage.as_ref() != Some(damage)) {
            self.reason = format!("{} {} is damaged on disk: {}", self.spec.product, installed.version, damage.text);
            self.emit(EventKind::InstallDamaged, installed.version.clone(), self.reason.clone());
        }
        let found = &self.inspection.found;
        let has_more =
            found.changed.is_some() && before.changed.is_none() || found.foreign.is_some() && before.foreign.is_none();
        if (is_new || has_more)
            && let Some(text) = self.left_behind()
        {
            self.emit(EventKind::FilesLeftBehind, installed.version, text);
        }
    }

    /// The result of the last inspection, if it is about the installed release.
    fn findings(&self) -> Option<&TreeInspection> {
        let is_current = self.installed.as_ref()?.release_dir == self.inspection.release_dir;
        is_current.then_some(&self.inspection.found)
    }

    pub(super) fn damage(&self) -> Option<&TreeDamage> {
        self.findings()?.damage.as_ref()
    }

    /// The problem that the last inspection has found with the program of the installed release.
    pub fn program_fault(&self) -> Option<&ProgramFault> {
        if self.is_busy() {
            return None;
        }
        self.findings()?.disk.as_ref()?.program.as_ref()
    }

    /// Forgets the findings that a start makes obsolete. The next inspection may be far off.
    pub(super) fn clear_findings(&mut self, is_repaired: bool) {
        self.inspection.found.disk = None;
        self.inspection.found.damage.take_if(|_| is_repaired);
    }

    /// Describes the changed and added files that the next update leaves behind.
    pub fn left_behind(&self) -> Option<String> {
        let TreeInspection { changed, foreign, .. } = self.findings()?;
        let what = match (changed, foreign) {
            (Some(changed), Some(foreign)) => format!("changed {changed} and added {foreign}"),
            (Some(changed), None) => format!("changed {changed}"),
            (None, Some(foreign)) => format!("added {foreign}"),
            (None, None) => return None,
        };
        let product = &self.spec.product;
        let version = &self.installed.as_ref()?.version;
        Some(format!(
            "{product} {version}: since the install, a program or a person {what}. The next update leaves that behind; name in \
             `shared` of the subscription what {product} still needs"
        ))
    }

    /// Makes an inspection due for an operator's request.
    pub(super) fn inspect_soon(&mut self) {
        self.inspection.due_ms = 0;
        self.inspection.awaited = 1 + u8::from(self.inspection.is_running);
    }

    /// Whether an operator waits for an inspection.
    pub fn is_to_be_inspected(&self) -> bool {
        self.inspection.awaited > 0 && self.installed_artifact().is_some() && !self.is_busy()
    }
}
