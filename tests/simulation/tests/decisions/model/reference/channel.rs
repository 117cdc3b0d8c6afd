//! The signed state of the channel.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::history::{DeploymentRing, ReleaseNumber, RolloutPlan, StageSelector};

/// The moment at which a stage has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "the unit")]
pub(super) struct StagePass {
    pub(super) stage_clock_ms: u64,
    pub(super) at_ms: u64,
    /// `at_ms`, or the start of the pause in which the stage has passed.
    pub(super) earliest_ms: u64,
}

/// One release with its own rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChannelOffer {
    pub(super) plan: RolloutPlan,
    /// The percentage of the first stage, which the seed may widen; `None` for a label.
    pub(super) first_percent: Option<u16>,
    /// The index of the last open stage.
    pub(super) stage: usize,
    pub(super) pass: Option<StagePass>,
    pub(super) is_halted: bool,
}

impl ChannelOffer {
    pub(super) fn new(plan: RolloutPlan) -> Self {
        let first_percent = match plan.0[0].0 {
            StageSelector::Lab => None,
            StageSelector::Percent(percent) => Some(percent),
        };
        Self { plan, first_percent, stage: 0, pass: None, is_halted: false }
    }

    /// The first stage that matches a machine. `percentile` is in hundredths of a percent.
    pub(super) fn stage_of(&self, ring: DeploymentRing, percentile: u16) -> usize {
        let matches = |(selector, _): &(StageSelector, u64)| match selector {
            StageSelector::Lab => ring == DeploymentRing::Lab,
            StageSelector::Percent(percent) => percentile < percent * 100,
        };
        let planned = self.plan.0.iter().position(matches).expect("the last stage reaches all machines");
        if self.first_percent.is_some_and(|percent| percentile < percent * 100) { 0 } else { planned }
    }

    pub(super) fn is_last_stage(&self) -> bool {
        self.stage == self.plan.last_stage()
    }

    pub(super) fn is_open_to_all(&self) -> bool {
        self.is_last_stage() || self.first_percent == Some(100)
    }

    /// Whether all stages have passed. Ignores halts and yanks.
    pub(super) fn has_worked(&self) -> bool {
        self.is_last_stage() && self.pass.is_some()
    }

    pub(super) fn open_next(&mut self) {
        self.stage += 1;
        self.pass = None;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChannelPause {
    pub(super) since_ms: u64,
    /// The number of the first release that is published in the pause.
    pub(super) first_release: ReleaseNumber,
}

/// The channel as of one head.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ChannelState {
    pub(super) offers: BTreeMap<ReleaseNumber, ChannelOffer>,
    /// The offers that have left the list, in their last state.
    pub(super) past: BTreeMap<ReleaseNumber, ChannelOffer>,
    /// Includes the recalled releases.
    pub(super) yanked: BTreeSet<ReleaseNumber>,
    pub(super) recalled: BTreeSet<ReleaseNumber>,
    /// The target of the last rollback, until the next release is published.
    pub(super) rollback_target: Option<ReleaseNumber>,
    pub(super) floor: Option<ReleaseNumber>,
    pub(super) plan: Option<RolloutPlan>,
    pub(super) turns: Option<usize>,
    pub(super) assigned: BTreeSet<DeploymentRing>,
    pub(super) pause: Option<ChannelPause>,
    /// Total length of the pauses that have ended.
    paused_for_ms: u64,
}

impl ChannelState {
    pub(super) fn is_halted(&self, release: ReleaseNumber) -> bool {
        self.offers.get(&release).or(self.past.get(&release)).is_some_and(|offer| offer.is_halted)
    }

    pub(super) fn is_active(&self, release: ReleaseNumber) -> bool {
        !self.yanked.contains(&release) && !self.is_halted(release)
    }

    pub(super) fn is_good(&self, release: ReleaseNumber) -> bool {
        self.is_active(release) && self.offers.get(&release).is_some_and(ChannelOffer::has_worked)
    }

    pub(super) fn is_below_floor(&self, release: ReleaseNumber) -> bool {
        Some(release) < self.floor
    }

    /// The listed releases, newest first.
    pub(super) fn listed(&self) -> impl Iterator<Item = ReleaseNumber> {
        self.offers.keys().rev().copied()
    }

    pub(super) fn newest(&self) -> ReleaseNumber {
        self.listed().next().expect("every history begins with a release")
    }

    pub(super) fn newest_unyanked(&self) -> Option<ReleaseNumber> {
        self.listed().find(|release| !self.yanked.contains(release))
    }

    /// Whether the last change of the list was a rollback, whose recall stands and whose target is active.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.rollback_target.is_some_and(|target| self.is_active(target))
            && self.recalled.last() > self.rollback_target.as_ref()
    }

    /// The clock of the stages, which stands still in a pause.
    pub(super) fn stage_clock_ms(&self, now_ms: u64) -> u64 {
        self.pause.map_or(now_ms, |pause| pause.since_ms) - self.paused_for_ms
    }

    pub(super) fn pass_at(&self, now_ms: u64) -> StagePass {
        let earliest_ms = self.pause.map_or(now_ms, |pause| pause.since_ms);
        StagePass { stage_clock_ms: self.stage_clock_ms(now_ms), at_ms: now_ms, earliest_ms }
    }

    pub(super) fn end_pause(&mut self, now_ms: u64) {
        self.paused_for_ms += self.pause.take().map_or(0, |pause| now_ms - pause.since_ms);
    }

    pub(super) fn drop_offer(&mut self, release: ReleaseNumber) {
        self.past.extend(self.offers.remove_entry(&release));
    }
}
