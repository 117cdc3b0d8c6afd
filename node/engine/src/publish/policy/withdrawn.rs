//! Releases that are withdrawn, and the way back to the last good one.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::{Platform, ReleaseId};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{PolicyError, Rollout};

use super::{NO_TARGET, Next, point_to};
use crate::io::CommandRefusal;

impl Next<'_> {
    pub(super) fn yank(&mut self, version: &Version, undo: bool) -> Result<(), CommandRefusal> {
        if undo {
            if !self.policy.yanked.remove(version) {
                return Err(CommandRefusal::NothingToDo(format!("{version} is not yanked")));
            }
            self.policy.recalled.remove(version);
            self.changes.push(format!("{version} may be installed again"));
            return Ok(());
        }
        if !self.listed().contains(version) {
            return Err(self.not_listed(version));
        }
        if !self.policy.yanked.insert(version.clone()) {
            return Err(CommandRefusal::NothingToDo(format!("{version} is yanked already")));
        }
        self.policy.previous.take_if(|previous| previous == version);
        self.changes.push(format!("{version} is yanked"));
        if self.policy.version.as_ref() == Some(version) {
            self.warnings.push(format!(
                "the channel points to {version}: no machine updates until it points elsewhere; machines that have {version} keep it. `updraft channel rollback {}:{}` rolls all back to the last known good release",
                self.product, self.channel
            ));
        }
        Ok(())
    }

    /// Everybody goes back to `to`, or to the last good release: at once, also where the channel is paused.
    pub(super) fn back(&mut self, to: Option<&Version>) -> Result<(), CommandRefusal> {
        let (product, channel) = (self.product, self.channel);
        let Some(current) = self.policy.version.clone() else { return Err(NO_TARGET.to_owned().into()) };
        let Some(target) = to.or(self.policy.previous.as_ref()).cloned() else {
            return Err(if self.policy.is_urgent && !self.policy.paused {
                CommandRefusal::NothingToDo(format!(
                    "{product}:{channel} is rolling back to {current} already; --to VERSION names an older release"
                ))
            } else {
                CommandRefusal::from(format!(
                    "{product}:{channel} is at {current}, and no good release before it is known; name one: `updraft channel rollback {product}:{channel} --to VERSION` (`updraft releases {product}` lists them)"
                ))
            });
        };
        if target > current {
            return Err(CommandRefusal::from(format!(
                "the channel is at {current}; {target} is newer: `updraft channel set --release {target}` goes there"
            )));
        }
        let builds = self.permitted(&target)?;
        if target < current {
            self.policy.yanked.insert(current.clone());
            self.policy.recalled.insert(current.clone());
            point_to(&mut self.policy, &target, Rollout::full(), self.now);
            self.changes.push(format!("release: {current} -> {target}"));
            self.changes.push(format!("{current} is yanked"));
            self.warn_of_platforms(&current, &target, &builds);
        }
        self.end_pause();
        self.policy.rollout = Rollout::full();
        self.policy.allow_downgrade_to = Some(target.clone());
        self.policy.is_urgent = true;
        if self.policy != self.before {
            self.changes.push(format!("all machines roll back to {target} now, also outside of maintenance windows"));
        }
        Ok(())
    }

    /// Machines without a build of the `target` cannot go back to it.
    fn warn_of_platforms(&mut self, current: &Version, target: &Version, builds: &[Arc<Release>]) {
        let has_none = |platform: &Platform| !builds.iter().any(|build| build.id.platform.runs_on(platform));
        let left = self.view.releases_of(self.product).iter().filter(|release| {
            release.id.version == *current && release.channels.contains(self.channel) && has_none(&release.id.platform)
        });
        let name = |platform: &Platform| {
            if *platform == Platform::any() { "other platforms".to_owned() } else { platform.to_string() }
        };
        let left: Vec<String> = left.map(|release| name(&release.id.platform)).collect();
        if !left.is_empty() {
            self.warnings.push(format!(
                "{target} has no build for {}; machines there keep {current} until you publish a newer release for them",
                left.join(", ")
            ));
        }
    }

    /// The versions that the product lists, also those that were altered.
    fn listed(&self) -> BTreeSet<Version> {
        let altered = self.view.altered.iter().filter_map(|path| ReleaseId::from_path(path).ok()).map(|(id, _)| id);
        let all = self.view.releases.iter().map(|release| release.id.clone()).chain(altered);
        all.filter(|id| id.product == *self.product).map(|id| id.version).collect()
    }

    /// Makes room for a change, which may be an emergency. Yanked versions that are retired leave the policy, because
    /// nobody can install them. Those above the version of the channel stay: a job that runs late, or again, could publish
    /// them. If the policy is still too large, the oldest of those that were yanked before leave it, too.
    pub(super) fn make_room(&mut self) {
        let (listed, current) = (self.listed(), self.policy.version.as_ref());
        self.policy.yanked.retain(|version| listed.contains(version) || Some(version) > current);
        self.policy.recalled.retain(|version| self.policy.yanked.contains(version));
        for oldest in &self.before.yanked {
            if !matches!(self.policy.validate(), Err(PolicyError::TooLarge { .. })) {
                return;
            }
            if self.policy.version.as_ref() != Some(oldest) && self.policy.yanked.remove(oldest) {
                self.policy.recalled.remove(oldest);
                let product = self.product;
                self.warnings.push(format!(
                    "the policy cannot list more yanked releases: {oldest} is not yanked any more; `updraft retire {product} {oldest}` removes it"
                ));
            }
        }
    }
}
