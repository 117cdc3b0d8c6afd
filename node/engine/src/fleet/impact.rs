//! The machines that a change of a channel affects, as a pure function of the fleet and the policies before and after.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::legacy;
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::outcome::InstallOutcome;
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPolicy, MachineSelector};

use super::counters::ChannelKey;
use super::machine_status::MachinePresence;
use crate::install::plan::GateName;
use crate::io::NodeRecord;
use crate::metadata::catalog::CatalogView;

/// Maximum number of machines that a message lists by name.
pub(crate) const MAX_NAMED_MACHINES: usize = 10;

/// The effect of a change on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MachineEffect {
    Installs,
    Uninstalls,
    RollsBack,
    /// The machine runs the yanked release, and keeps it.
    KeepsYanked,
    /// The machine does not get the yanked release.
    SkipsYanked,
    /// The machine must roll back, and is not connected to the seed.
    Away,
    /// The machine cannot follow a rollback, because it has not connected for a long time.
    Gone,
    /// The machine cannot follow a rollback, because it is held.
    Held,
    /// The machine cannot follow a rollback, because no remaining offer has a build for it.
    NoBuild,
    /// The machine cannot follow a rollback, because it has started an irreversible release.
    Irreversible,
    /// The machine loses or misses the product only because it has 0.1.0, which matches no `and` and no `except`.
    TooOld,
}

/// The machines on which a change has the same effect.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AffectedMachines {
    pub machines: u64,
    /// The names of the first few.
    pub names: Vec<String>,
}

/// The machines that a change affects. Each has one effect.
pub type ChangeImpact = BTreeMap<MachineEffect, AffectedMachines>;

/// A change of one channel.
#[derive(Debug, Clone, Copy)]
pub struct PolicyChange<'a> {
    /// The metadata before the change.
    pub view: &'a CatalogView,
    pub followed: &'a ChannelKey,
    pub after: &'a ChannelPolicy,
}

impl PolicyChange<'_> {
    /// Groups the machines of `fleet` by the effect that the change has on them.
    pub fn impact<'a>(
        &self,
        fleet: impl Iterator<Item = (&'a PeerId, &'a NodeRecord, MachinePresence)>,
    ) -> ChangeImpact {
        let mut impact = ChangeImpact::new();
        let Some(before) = self.view.channels.get(self.followed) else { return impact };
        for (peer, node, presence) in fleet {
            let by_release = || self.release_effect(before, node, node.product(self.followed)?, presence);
            let Some(effect) = self.assignment_effect(before, node).or_else(by_release) else { continue };
            let affected = impact.entry(effect).or_default();
            affected.machines += 1;
            if affected.names.len() < MAX_NAMED_MACHINES {
                affected.names.push(node.status.name.as_ref().map_or_else(|| peer.short(), ToString::to_string));
            }
        }
        impact
    }

    fn assignment_effect(&self, before: &ChannelPolicy, node: &NodeRecord) -> Option<MachineEffect> {
        let (product, channel) = self.followed;
        let selects = |selector: &MachineSelector| legacy::selects(selector, &node.status);
        let assigns = |policy: &ChannelPolicy| policy.assigned_to.iter().any(selects);
        let is_meant = |policy: &ChannelPolicy| policy.assigned_to.iter().any(|to| to.includes(&node.status.labels));
        let mut others = self.view.channels_of(product).filter(|(other, _)| *other != channel);
        // Seeds, which enrol with no ticket, take no assignments.
        if !node.claims.as_ref()?.covers(product) || others.any(|(_, policy)| assigns(policy)) {
            return None;
        }
        let installs = || node.products.iter().filter(|((own, _), record)| own == product && !record.is_for_devices);
        let has_product = installs().next().is_some();
        match (assigns(before), assigns(self.after)) {
            _ if installs().any(|(_, record)| record.is_own) => None,
            (false, true) if !has_product => Some(MachineEffect::Installs),
            (true, false) if is_meant(self.after) => Some(MachineEffect::TooOld),
            (false, false) if is_meant(self.after) && !is_meant(before) && !has_product => Some(MachineEffect::TooOld),
            (true, false) if has_product => Some(MachineEffect::Uninstalls),
            _ => None,
        }
    }

    fn release_effect(
        &self,
        before: &ChannelPolicy,
        node: &NodeRecord,
        record: &ProductRecord,
        presence: MachinePresence,
    ) -> Option<MachineEffect> {
        let after = self.after;
        let runs = record.runs.as_ref();
        let began = record.last.as_ref().filter(|last| last.outcome == InstallOutcome::Began).map(|last| &last.version);
        let is_yanked = |version: &Version| after.yanked.contains(version) && !before.yanked.contains(version);
        let is_rollback = after.is_rolled_back() && (after.recalled != before.recalled || after.pause != before.pause);
        // A machine cannot roll back once it has started an irreversible release.
        if is_rollback && record.min_version.as_ref() > after.newest_version() {
            return Some(MachineEffect::Irreversible);
        }
        if is_rollback && runs.is_some_and(|runs| after.recalled.contains(runs)) {
            let gate = node.closed_gate(self.followed).and_then(|closed| GateName::parse(&closed.gate));
            return Some(match presence {
                MachinePresence::Gone => MachineEffect::Gone,
                _ if record.is_held || gate == Some(GateName::Hold) => MachineEffect::Held,
                _ if !self.has_build(node, record) => MachineEffect::NoBuild,
                MachinePresence::Away => MachineEffect::Away,
                MachinePresence::Connected => MachineEffect::RollsBack,
            });
        }
        let is_skipped = |offer: &&Version| is_yanked(offer) && Some(*offer) > runs && !is_rollback;
        match presence {
            MachinePresence::Gone => None,
            // A machine leaves a release that is yanked during its probation.
            _ if began.is_some_and(is_yanked) => Some(MachineEffect::RollsBack),
            _ if runs.is_some_and(is_yanked) => Some(MachineEffect::KeepsYanked),
            _ => before.offers.iter().map(|offer| &offer.version).find(is_skipped).map(|_| MachineEffect::SkipsYanked),
        }
    }

    /// Whether an active offer has a build for a machine. True if its platform is unknown.
    fn has_build(&self, node: &NodeRecord, record: &ProductRecord) -> bool {
        let (product, channel) = self.followed;
        let reported = || {
            let last = record.last.as_ref()?;
            let mut builds = self.view.releases_with(last.artifact).map(|build| &build.id);
            builds.find(|id| id.product == *product && id.version == last.version).map(|id| &id.platform)
        };
        let own = if record.is_for_devices { None } else { node.status.platform.as_ref() };
        let Some(platform) = own.or_else(reported) else { return true };
        let offers = self.after.offers.iter().filter(|offer| self.after.is_active(offer));
        let mut builds = offers.filter_map(|offer| self.view.release(product, &offer.version, platform));
        builds.any(|build| build.channels.contains(channel))
    }
}

/// Warns of each label that no machine has, and of each selector whose labels no machine combines. A mistyped label
/// silently ends the protection of a canary stage or a rolling update.
pub fn label_warnings<'a>(
    selectors: impl IntoIterator<Item = &'a MachineSelector>,
    fleet: &BTreeMap<PeerId, NodeRecord>,
) -> Vec<String> {
    let mut warnings = BTreeSet::new();
    let labels = || fleet.values().map(|node| &node.status.labels);
    for selector in selectors {
        let mut unknown =
            selector.labels().filter(|(key, value)| labels().all(|own| own.get(key) != Some(value))).peekable();
        if unknown.peek().is_none() && selector.is_compound() && !labels().any(|own| selector.includes(own)) {
            warnings.insert(format!("no machine that this seed knows matches '{selector}'"));
        }
        warnings
            .extend(unknown.map(|(key, value)| format!("no machine that this seed knows has the label {key}={value}")));
    }
    warnings.into_iter().collect()
}
