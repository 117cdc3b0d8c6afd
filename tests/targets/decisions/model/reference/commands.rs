//! The meaning of operators' commands and of halts, and the rules for the seed's responses.

use super::ReferenceModel;
use super::offer::ReleaseOffer;
use crate::model::history::{ChannelCommand, MAX_MACHINES, MachineId, ReleaseHealth, ReleaseNumber, RolloutPlan};
use crate::model::violation::RuleViolation;

impl ReferenceModel {
    /// The release that a command names by its age.
    pub(in crate::model) fn release_by_age(&self, age: usize) -> ReleaseNumber {
        ReleaseNumber(self.channel.newest().0.saturating_sub(age))
    }

    /// Notes that this head is the first with the changes so far.
    pub(in crate::model) fn signed_as(&mut self, head_version: u64) {
        self.signed.insert(head_version, self.channel.clone());
    }

    pub(in crate::model) fn publish(
        &mut self,
        health: ReleaseHealth,
        rollout: Option<RolloutPlan>,
        percentiles: [u16; MAX_MACHINES],
    ) {
        let plan = rollout.or(self.plan).unwrap_or(RolloutPlan::ALL_AT_ONCE);
        let (release, clock_ms) = (ReleaseNumber(self.offers.len()), self.channel.stage_clock_ms(self.now_ms));
        self.offers.push(ReleaseOffer::new(release, health, plan, percentiles, clock_ms));
        self.channel.published = self.offers.len();
        self.rollback_target = None;
    }

    pub(in crate::model) fn set_plan(&mut self, plan: RolloutPlan) {
        self.plan = Some(plan);
    }

    pub(in crate::model) fn pause(&mut self) {
        self.channel.paused_at_ms.get_or_insert(self.now_ms);
        self.disturb();
    }

    /// Ends the pause, and the halt of the newest release.
    pub(in crate::model) fn resume(&mut self) {
        let newest = self.rollback_target.unwrap_or(self.channel.newest());
        self.channel.end_pause(self.now_ms);
        self.channel.halted.remove(&newest);
        self.offers[newest.0].forgive_failures();
        self.has_unanswered_halt = false;
        self.disturb();
    }

    pub(in crate::model) fn yank(&mut self, release: ReleaseNumber) {
        self.channel.yanked.insert(release);
        self.disturb();
    }

    /// Checks and adopts a rollback that the seed has signed. `is_named`: the operator gave `--to`.
    pub(in crate::model) fn roll_back(&mut self, target: ReleaseNumber, is_named: bool) {
        let offer = &self.offers[target.0];
        let missed = self.default_rollback_target().filter(|good| !is_named && *good > target);
        let violation = if self.channel.halted.contains(&target) {
            Some(RuleViolation::RollbackToHalted { target })
        } else if !offer.has_succeeded() && offer.has_failed {
            Some(RuleViolation::RollbackToFailed { target })
        } else if !offer.has_succeeded() {
            Some(RuleViolation::RollbackToUnproven { target })
        } else if !offer.may_be_fully_open() {
            Some(RuleViolation::RollbackWidens { target })
        } else if !is_named && self.is_rolled_back() && Some(target) < self.rollback_target {
            Some(RuleViolation::RollbackRepeats { target })
        } else {
            missed.map(|good| RuleViolation::RollbackMissesGood { good, target: Some(target) })
        };
        self.violations.extend(violation);

        self.channel.recalled.extend(self.channel.releases().filter(|release| *release > target));
        self.channel.recalled.remove(&target);
        self.channel.halted.remove(&target);
        self.channel.end_pause(self.now_ms);
        self.offers[target.0].open_to_all();
        (self.rollback_target, self.has_unanswered_halt) = (Some(target), false);
        self.disturb();
    }

    /// The release that a rollback without `--to` must reach at least. `None` after a rollback: given twice, the
    /// command goes back once.
    fn default_rollback_target(&self) -> Option<ReleaseNumber> {
        let good = self.listed_good().map(|offer| offer.release).find(|good| *good < self.channel.newest());
        good.filter(|_| !self.is_rolled_back())
    }

    fn is_rolled_back(&self) -> bool {
        self.channel.recalled.contains(&self.channel.newest())
    }

    /// Checks that the seed was allowed to refuse a command.
    pub(in crate::model) fn refused(&mut self, command: ChannelCommand) {
        let is_allowed = match command {
            ChannelCommand::Publish { .. } => false,
            ChannelCommand::SetPlan(plan) => self.plan == Some(plan),
            ChannelCommand::Pause => self.channel.is_paused() || self.has_unanswered_halt,
            ChannelCommand::Resume => !self.channel.is_paused(),
            ChannelCommand::Yank { age } => self.channel.is_withdrawn(self.release_by_age(age)),
            ChannelCommand::RollbackTo { age } => {
                let target = self.release_by_age(age);
                let is_lower = target < self.rollback_target.unwrap_or(self.channel.newest());
                !(is_lower && self.channel.is_usable(target) && self.offers[target.0].must_be_good())
            }
            ChannelCommand::Rollback => {
                let good = self.default_rollback_target();
                self.violations.extend(good.map(|good| RuleViolation::RollbackMissesGood { good, target: None }));
                true
            }
        };
        if !is_allowed {
            self.violations.push(RuleViolation::RefusedCommand { command });
        }
    }

    /// Checks and adopts a halt that the seed has signed.
    pub(in crate::model) fn halted(&mut self, release: ReleaseNumber) {
        if !self.offers[release.0].has_failed {
            self.violations.push(RuleViolation::NeedlessHalt { release });
        }
        self.channel.halted.insert(release);
        self.has_unanswered_halt = true;
        self.disturb();
    }

    /// Checks that the newest release is halted if it must be. An older one may have left the list instead.
    pub(super) fn check_halt(&mut self) {
        let Some(offer) = self.offers.last() else { return };
        if self.channel.is_usable(offer.release)
            && !self.channel.is_paused()
            && let Some((failures, results)) = offer.must_halt(&self.machines)
        {
            self.violations.push(RuleViolation::MissedHalt { release: offer.release, failures, results });
        }
    }

    pub(in crate::model) fn set_held(&mut self, machine: MachineId, is_held: bool) {
        let machine = &mut self.machines[machine.0];
        if machine.is_held != is_held {
            (machine.is_held, machine.hold_changed_ms) = (is_held, self.now_ms);
            self.disturb();
        }
    }

    /// Notes an `install --now`, which skips the stages of the newest release that the machine knows, and nothing else.
    pub(in crate::model) fn install_now(&mut self, machine: MachineId, head_version: u64) {
        let known = self.known_channel(head_version);
        let Some(release) = known.releases().find(|release| !known.is_withdrawn(*release)) else { return };
        let machine = &mut self.machines[machine.0];
        if machine.is_held || known.is_paused() || known.halted.contains(&release) {
            machine.once_forced.insert(release);
        } else {
            machine.forced.insert(release);
        }
    }
}
