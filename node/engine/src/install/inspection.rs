//! Checks installed files against the release, and has damage repaired.
//!
//! A repair is an install of the same release: the installer puts back what is missing or damaged, and leaves everything
//! else as it is. What somebody changed is no damage.

use super::Subscription;
use crate::io::{EventKind, InstallEffect, InstalledRelease, TreeDamage, TreeInspection};

/// Least milliseconds between two checks of an installed tree.
const LOOK_MS: u64 = 5_000;
/// After a check, the pause is this many times its duration. So large trees cost no more than small ones.
const PAUSE_FACTOR: u64 = 500;

/// What is known of the installed tree.
#[derive(Debug, Default)]
pub(super) struct LastLook {
    /// When the next one is due.
    due_ms: u64,
    is_under_way: bool,
    /// An operator waits for a check that begins after the request.
    is_asked: bool,
    /// The one that is under way is that.
    is_answer: bool,
    /// The tree that was looked at.
    release_dir: String,
    found: TreeInspection,
}

impl Subscription {
    /// Has the installed tree looked at, once in a while.
    pub(crate) fn inspect(&mut self, now_ms: u64) {
        let is_restoring = self.installed.as_ref().is_some_and(|installed| self.pursued() == Some(installed.artifact));
        if self.look.is_under_way || now_ms < self.look.due_ms || self.is_busy() || is_restoring {
            return;
        }
        let Some(installed) = self.installed.as_ref().filter(|_| self.spec.directory.is_some()) else { return };
        let release_dir = installed.release_dir.clone();
        self.look.is_under_way = true;
        self.look.is_answer = self.look.is_asked;
        self.install(InstallEffect::Inspect { release_dir });
    }

    /// The installed tree was looked at.
    pub(crate) fn inspected(&mut self, release_dir: &str, found: TreeInspection, now_ms: u64) {
        self.look.is_under_way = false;
        self.look.is_asked &= !std::mem::take(&mut self.look.is_answer);
        let pause_ms = found.duration_ms.saturating_mul(PAUSE_FACTOR).max(LOOK_MS);
        self.look.due_ms = if self.look.is_asked { 0 } else { now_ms.saturating_add(pause_ms) };
        let Some(installed) = self.installed.clone().filter(|installed| installed.release_dir == release_dir) else {
            return;
        };
        let before = std::mem::replace(&mut self.look.found, found);
        let is_new = std::mem::replace(&mut self.look.release_dir, release_dir.to_owned()) != release_dir;
        let damage = self.look.found.damage.as_ref().filter(|damage| is_new || before.damage.as_ref() != Some(damage));
        if let Some(damage) = damage {
            let text = format!("{} {} is damaged on disk: {}", self.spec.product, installed.version, damage.text);
            self.reason.clone_from(&text);
            self.tell(EventKind::InstallDamaged, installed.version.clone(), text);
        }
        let found = &self.look.found;
        let has_more =
            found.changed.is_some() && before.changed.is_none() || found.foreign.is_some() && before.foreign.is_none();
        if let Some(text) = self.left_behind().filter(|_| is_new || has_more) {
            self.tell(EventKind::FilesLeftBehind, installed.version, text);
        }
    }

    /// The installed release, if its tree has to be restored.
    pub(crate) fn damaged(&self) -> Option<(&InstalledRelease, &TreeDamage)> {
        let installed = self.installed.as_ref().filter(|installed| installed.release_dir == self.look.release_dir)?;
        Some((installed, self.look.found.damage.as_ref()?))
    }

    /// The damage was repaired. The next look at the tree may be far off.
    pub(super) fn repaired(&mut self) {
        self.look.found.damage = None;
    }

    /// What the next update leaves behind, in a sentence.
    pub fn left_behind(&self) -> Option<String> {
        let installed = self.installed.as_ref().filter(|installed| installed.release_dir == self.look.release_dir)?;
        let TreeInspection { changed, foreign, .. } = &self.look.found;
        let what = match (changed, foreign) {
            (Some(changed), Some(foreign)) => format!("changed {changed} and added {foreign}"),
            (Some(changed), None) => format!("changed {changed}"),
            (None, Some(foreign)) => format!("added {foreign}"),
            (None, None) => return None,
        };
        let product = &self.spec.product;
        Some(format!(
            "{product} {}: since the install, a program or a person {what}. The next update leaves that behind; name in \
             `shared` of the subscription what {product} still needs",
            installed.version
        ))
    }

    /// An operator wants what is installed looked at now.
    pub(super) fn inspect_soon(&mut self) {
        self.look.due_ms = 0;
        self.look.is_asked = self.installed.is_some() && self.spec.directory.is_some();
    }

    /// Whether an operator waits for the next look.
    pub fn is_to_be_inspected(&self) -> bool {
        self.look.is_asked && !self.is_busy()
    }
}
