//! Tells an operator what a change of a channel will hit, before the seed signs it.

use updraft_protocol::rollout::{MachineSelector, RolloutSchedule, StageTarget};

use crate::engine::Engine;
use crate::fleet::counters::ChannelKey;
use crate::fleet::impact::{ChangeImpact, PolicyChange, label_warnings};
use crate::io::Now;
use crate::publish::policy::{self, ChannelChange, SettingUpdate};

impl Engine {
    /// The machines that `change` affects, and warnings that need knowledge of the fleet or the store. The impact is
    /// `None` for a refused change, and for one that moves no machine by itself.
    pub fn preview_change(
        &self,
        followed: &ChannelKey,
        change: &ChannelChange,
        now: Now,
    ) -> (Option<ChangeImpact>, Vec<String>) {
        let (product, channel) = followed;
        let Some(view) = self.catalog.view() else { return (None, Vec::new()) };
        let warnings = match change {
            ChannelChange::Set(settings) => {
                let plan = settings.plan.clone().and_then(SettingUpdate::into_option);
                let has_offer = settings.rollout.is_some() || settings.release.is_some() && settings.plan.is_none();
                let stages = has_offer.then(|| self.schedule_of(followed, settings.rollout.as_ref())).flatten();
                let groups = settings.turns.iter().flatten();
                let groups = groups.map(|group| MachineSelector::with_label(group.key.clone(), group.value.clone()));
                let groups: Vec<MachineSelector> = groups.collect();
                let targets = plan.iter().chain(stages).flat_map(RolloutSchedule::targets);
                return (None, label_warnings(targets.filter_map(StageTarget::selector).chain(&groups), self.fleet()));
            }
            ChannelChange::Assign { to, .. } => label_warnings(to, self.fleet()),
            ChannelChange::Unassign { .. }
            | ChannelChange::Rollback { .. }
            | ChannelChange::Yank { undo: false, .. } => Vec::new(),
            _ => return (None, Vec::new()),
        };
        let Ok(changed) = policy::apply(view, product, channel, change, now.wall) else { return (None, warnings) };
        let target =
            if matches!(change, ChannelChange::Rollback { .. }) { changed.policy.newest_version() } else { None };
        let builds = view.releases_of(product).iter().filter(|release| Some(&release.id.version) == target);
        let missing = builds.filter(|build| !self.has_artifact(&build.artifact)).map(|build| {
let version = &build.id.version;
let platform = &build.id.platform;
            format!(
                "the seed does not have the files of {version} for {platform}; machines can roll back only if they or their peers still have them"
            )
        });
        let fleet = self.fleet().iter().map(|(peer, node)| (peer, node, self.presence(peer, node, now.wall)));
        let impact = PolicyChange { view, followed, after: &changed.policy }.impact(fleet);
        (Some(impact), warnings.into_iter().chain(missing).collect())
    }

    /// Warnings about the labels in the stages of a new release: its `own`, or else the channel's plan. Empty unless this
    /// node is a seed.
    pub fn stage_warnings(&self, followed: &ChannelKey, own: Option<&RolloutSchedule>) -> Vec<String> {
        let schedule = if self.config.is_seed { self.schedule_of(followed, own) } else { None };
        let targets = schedule.into_iter().flat_map(RolloutSchedule::targets);
        label_warnings(targets.filter_map(StageTarget::selector), self.fleet())
    }

    fn schedule_of<'a>(
        &'a self,
        followed: &ChannelKey,
        own: Option<&'a RolloutSchedule>,
    ) -> Option<&'a RolloutSchedule> {
        own.or_else(|| self.catalog.view()?.channels.get(followed)?.plan.as_ref())
    }
}
