//! Yanks and rollbacks. A rollback never widens a rollout, and never ends a halt.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::Platform;
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_protocol::rollout::{Offer, PastOffer};

use super::PolicyEditor;
use super::offers::drop_offers;
use crate::io::CommandRefusal;

/// The reason why the update client for which a release was made cannot follow a rollback; `None` if it can, or if the
/// release looks like one for nodes.
fn downgrade_limit(release: &Release) -> Option<&'static str> {
    let has = |prefix| release.attributes.keys().any(|key| key.starts_with(prefix));
    let extension = release.file_name.as_str().rsplit('.').next()?.to_ascii_lowercase();
    match extension.as_str() {
        _ if release.format == ArtifactFormat::TarZst => None,
        _ if has("tauri.") => Some("Tauri apps downgrade only with a `version_comparator` of their own"),
        _ if has("sparkle.") => Some("Sparkle never downgrades an app"),
        "nupkg" => Some("Velopack downgrades an app only with `AllowVersionDowngrade`"),
        "appimage" | "deb" | "rpm" | "pacman" | "exe" | "msi" | "dmg" | "zip" => {
            Some("electron-updater downgrades an app only with `allowDowngrade`, and Sparkle never does")
        }
        _ => None,
    }
}

impl PolicyEditor<'_> {
    pub(super) fn yank(&mut self, version: &Version) -> Result<(), CommandRefusal> {
        if !self.view.listed_versions(self.product).contains(version) {
            return Err(self.not_listed(version));
        }
        if !self.policy.yanked.insert(version.clone()) {
            return Err(CommandRefusal::NothingToDo(format!("{version} is yanked already")));
        }
        self.changes.push(format!("{version} is yanked"));
        if self.policy.newest_version() == Some(version) {
            self.warnings.push(format!(
                "machines that have {version} keep it; `updraft channel rollback {}` rolls them back to the last known good release",
                self.name()
            ));
        }
        Ok(())
    }

    pub(super) fn undo_yank(&mut self, version: &Version) -> Result<(), CommandRefusal> {
        if !self.policy.yanked.remove(version) {
            return Err(CommandRefusal::NothingToDo(format!("{version} is not yanked")));
        }
        self.policy.recalled.remove(version);
        self.changes.push(format!("{version} may be installed again"));
        Ok(())
    }

    /// Recalls every version above `to`, or above the last known good release. Ends a pause.
    pub(super) fn roll_back(&mut self, to: Option<&Version>) -> Result<(), CommandRefusal> {
        let name = self.name();
        let product = self.product;
        let newest = self.policy.offers[self.index_of(None)?].version.clone();
        let is_repeated = self.policy.is_rolled_back() && to.is_none_or(|to| *to == newest);
        let target = match to.or(self.policy.rollback_target(self.now)).cloned() {
            _ if is_repeated && self.policy.pause.is_some() => newest.clone(),
            _ if is_repeated => {
                let text = format!("{name} is rolling back to {newest} already; --to VERSION names an older release");
                return Err(CommandRefusal::NothingToDo(text));
            }
            Some(target) => target,
            None => {
                return Err(CommandRefusal::from(format!(
                    "{name} is at {newest}, and no release before it is known to have worked; publish a fix, or name a release: `updraft channel rollback {name} --to VERSION` (`updraft releases {product}` lists them)"
                )));
            }
        };
        self.check_target(&target, &newest)?;
        let builds = self.permitted(&target)?;
        // Also versions that were never an offer: a machine may have installed one as a step (`--min-from`).
        let releases = self.view.releases_of(product).iter().filter(|release| release.channels.contains(self.channel));
        let listed = releases.map(|release| &release.id.version).filter(|version| **version <= newest);
        let offered = self.policy.offers.iter().map(|offer| &offer.version).chain(self.policy.past.keys());
        let recalled: Vec<Version> = listed.chain(offered).filter(|version| **version > target).cloned().collect();
        if recalled.is_empty() && !is_repeated {
            // Ending the pause would let the release go on.
            return Err(CommandRefusal::NothingToDo(format!("{name} has offered nothing above {target}")));
        }
        self.policy.yanked.extend(recalled.iter().cloned());
        self.policy.recalled.extend(recalled);
        drop_offers(&mut self.policy, self.now, |offer| offer.version > target);
        self.end_pause();
        self.make_target(&target);
        self.report("release", |policy| super::or_none(policy.newest_version()));
        let recalled: Vec<&Version> = self.policy.recalled.difference(&self.before.recalled).collect();
        if !recalled.is_empty() {
            self.changes.push(format!("yanked and recalled: {}", super::comma_list(recalled)));
        }
        if self.policy != self.before {
            self.changes.push(format!("machines above {target} roll back now, also outside of maintenance windows"));
        }
        self.warn_of_platforms(&newest, &target, &builds);
        let limits: BTreeSet<&str> = builds.iter().filter_map(|build| downgrade_limit(build)).collect();
        self.warnings.extend(limits.iter().map(|limit| {
            format!(
                "{limit}; for apps that have updated, publish what is in {target} again as a version above {newest}"
            )
        }));
        Ok(())
    }

    fn check_target(&self, target: &Version, newest: &Version) -> Result<(), CommandRefusal> {
        let name = self.name();
        let text = if target > newest {
            format!(
                "the channel is at {newest}; {target} is newer: `updraft channel set {name} --release {target}` goes there"
            )
        } else if self.policy.is_halted(target) {
            format!(
                "{target} was halted because it failed, and a rollback never ends a halt; `updraft channel rollback {name}` without --to takes the last known good release"
            )
        } else if self.policy.past.get(target) == Some(&PastOffer::Incomplete) {
            format!(
                "{target} never reached all machines, and a rollback never widens a rollout; `updraft channel set {name} --release {target} --allow-downgrade {target}` rolls it out by the plan"
            )
        } else {
            return Ok(());
        };
        Err(text.into())
    }

    /// Puts the target of a rollback back into the list, if it has left it.
    fn make_target(&mut self, target: &Version) {
        if self.policy.offer(target).is_none() {
            let passed_at = (self.policy.past.remove(target) == Some(PastOffer::Good)).then_some(self.now);
            self.policy.offers.push(Offer { passed_at, ..Offer::to_all(target.clone(), self.now) });
        }
        let Some(offer) = self.policy.offers.last_mut() else { return };
        offer.allows_downgrade = true;
        let offer = offer.clone();
        if !self.policy.is_good(&offer, self.now) {
            self.needs_confirmation = true;
            self.warnings.push(if self.policy.is_complete(&offer, self.now) {
                format!("no machine is known to have run {target} successfully on this channel")
            } else {
                format!("{target} keeps its stages; machines that these have not reached get an older release, or stay")
            });
        }
    }

    /// Warns of machines that cannot follow, because the target has no build for their platform.
    fn warn_of_platforms(&mut self, newest: &Version, target: &Version, builds: &[Arc<Release>]) {
        let has_none = |platform: &Platform| !builds.iter().any(|build| build.id.platform.runs_on(platform));
        let left = self.view.releases_of(self.product).iter().filter(|release| {
            release.id.version == *newest && release.channels.contains(self.channel) && has_none(&release.id.platform)
        });
        let name = |platform: &Platform| {
            if *platform == Platform::any() { "other platforms".to_owned() } else { platform.to_string() }
        };
        let left: Vec<String> = left.map(|release| name(&release.id.platform)).collect();
        if !left.is_empty() {
            self.warnings.push(format!(
                "{target} has no build for {}; machines there get an older release if the channel offers one, and else keep {newest}",
                left.join(", ")
            ));
        }
    }
}
