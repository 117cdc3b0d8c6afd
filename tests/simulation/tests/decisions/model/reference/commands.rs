//! The meaning of operators' commands at the seed, and the rules for refusing them.

use super::ReferenceModel;
use super::channel::{ChannelOffer, ChannelPause};
use super::release::ReleaseModel;
use crate::model::history::{ChannelCommand, MAX_MACHINES, ReleaseCommand, ReleaseNumber, ReleaseSpec, RolloutPlan};
use crate::model::violation::RuleViolation;

impl ReferenceModel {
    /// The release that a command names by its age.
    pub(in crate::model) fn release_by_age(&self, age: usize) -> ReleaseNumber {
        ReleaseNumber(self.releases.len().saturating_sub(age + 1))
    }

    pub(in crate::model) fn is_listed(&self, release: ReleaseNumber) -> bool {
        self.channel.offers.contains_key(&release)
    }

    /// Adds a release. `percentiles` has those of all machines for each build.
    pub(in crate::model) fn publish(&mut self, spec: ReleaseSpec, percentiles: Vec<[u16; MAX_MACHINES]>) {
        let number = ReleaseNumber(self.releases.len());
        let earlier = self.releases.iter().filter(|release| !self.channel.yanked.contains(&release.number));
        let inherited = earlier.filter_map(|release| release.irreversible_since).max();
        let mut release = ReleaseModel::new(number, spec, percentiles);
        release.irreversible_since = spec.is_irreversible.then_some(number).or(inherited);
        release.offered_ms = self.now_ms;
        self.releases.push(release);
        let plan = spec.rollout.or(self.channel.plan).unwrap_or(RolloutPlan::ALL_AT_ONCE);
        self.channel.offers.insert(number, ChannelOffer::new(plan));
        self.channel.rollback_target = None;
        for machine in &mut self.machines {
            machine.backups.insert(number, machine.holds.clone());
        }
    }

    /// Checks the seed's response to a command, and applies the command if the seed has signed it.
    pub(in crate::model) fn command(&mut self, command: ChannelCommand, is_signed: bool) {
        if self.must_sign(command) == Some(!is_signed) {
            return self.report(Some(if is_signed {
                RuleViolation::AcceptedCommand
            } else {
                RuleViolation::RefusedCommand
            }));
        }
        match command {
            _ if !is_signed => {}
            ChannelCommand::SetPlan(plan) => self.channel.plan = Some(plan),
            ChannelCommand::SetTurns(turns) => self.channel.turns = turns,
            ChannelCommand::Assign(ring) => _ = self.channel.assigned.insert(ring),
            ChannelCommand::Unassign(ring) => _ = self.channel.assigned.remove(&ring),
            ChannelCommand::Pause => {
                let first_release = ReleaseNumber(self.releases.len());
                self.channel.pause = Some(ChannelPause { since_ms: self.now_ms, first_release });
            }
            ChannelCommand::Resume if self.channel.pause.is_some() => self.channel.end_pause(self.now_ms),
            ChannelCommand::Resume if !self.channel.is_halted(self.channel.newest()) => {}
            ChannelCommand::Resume => self.change_release(self.channel.newest(), ReleaseCommand::Resume),
            ChannelCommand::Rollback => self.roll_back(self.default_rollback_target().expect("it was checked")),
            ChannelCommand::OnRelease(age, command) => self.change_release(self.release_by_age(age), command),
        }
    }

    fn change_release(&mut self, release: ReleaseNumber, command: ReleaseCommand) {
        let channel = &mut self.channel;
        match (command, channel.offers.get_mut(&release)) {
            (ReleaseCommand::Yank, _) => _ = channel.yanked.insert(release),
            (ReleaseCommand::UndoYank, _) => _ = (channel.yanked.remove(&release), channel.recalled.remove(&release)),
            (ReleaseCommand::SetFloor, _) => channel.floor = Some(release),
            (ReleaseCommand::RollbackTo { .. }, _) => self.roll_back(release),
            (ReleaseCommand::Advance, Some(offer)) => offer.open_next(),
            (ReleaseCommand::SetRollout(plan), Some(offer)) => {
                *offer = ChannelOffer { is_halted: offer.is_halted, ..ChannelOffer::new(plan) };
            }
            (ReleaseCommand::Resume, Some(offer)) => {
                // The soak time starts again.
                if std::mem::take(&mut offer.is_halted) {
                    offer.pass = None;
                }
                self.releases[release.0].forgive_failures(&self.machines, self.now_ms);
                // The seed's deadlines run from here, even if it has nothing to sign.
                self.channel_changed_ms = self.now_ms;
            }
            (_, None) => unreachable!("the seed must refuse {command:?} for a release that is not listed"),
        }
    }

    /// Recalls every release above the target. A listed target keeps its stages.
    fn roll_back(&mut self, target: ReleaseNumber) {
        let channel = &mut self.channel;
        for release in (target.0 + 1..self.releases.len()).map(ReleaseNumber) {
            channel.yanked.insert(release);
            channel.recalled.insert(release);
            channel.drop_offer(release);
        }
        channel.end_pause(self.now_ms);
        channel.rollback_target = Some(target);
        if let Some(past) = channel.past.remove(&target) {
            let pass = past.has_worked().then(|| channel.pass_at(self.now_ms));
            channel.offers.insert(target, ChannelOffer { pass, ..ChannelOffer::new(RolloutPlan::ALL_AT_ONCE) });
            self.releases[target.0].offered_ms = self.now_ms;
            // The results of the earlier offer need not count.
            self.releases[target.0].results.iter_mut().for_each(super::release::MachineResults::forget);
        }
    }

    /// The last known good release before the newest offer. Given twice, a rollback goes back once.
    fn default_rollback_target(&self) -> Option<ReleaseNumber> {
        let channel = &self.channel;
        let good = channel.listed().skip(1).find(|release| channel.is_good(*release));
        if channel.is_rolled_back() { channel.rollback_target } else { good }
    }

    /// Whether the seed must sign a command or must refuse it; `None` if it may do either.
    fn must_sign(&self, command: ChannelCommand) -> Option<bool> {
        let channel = &self.channel;
        let (release, command) = match command {
            ChannelCommand::SetPlan(plan) => return Some(channel.plan != Some(plan)),
            ChannelCommand::SetTurns(turns) => return Some(channel.turns != turns),
            ChannelCommand::Assign(ring) => return Some(!channel.assigned.contains(&ring)),
            ChannelCommand::Unassign(ring) => return Some(channel.assigned.contains(&ring)),
            ChannelCommand::Pause => return Some(channel.pause.is_none()),
            ChannelCommand::Resume if channel.pause.is_some() || channel.is_halted(channel.newest()) => {
                return Some(true);
            }
            // After the fix for a halted release, it may succeed without an effect.
            ChannelCommand::Resume => {
                return channel
                    .offers
                    .values()
                    .chain(channel.past.values())
                    .all(|offer| !offer.is_halted)
                    .then_some(false);
            }
            ChannelCommand::Rollback => {
                return self.default_rollback_target().map_or(Some(false), |target| self.must_roll_back(target, false));
            }
            ChannelCommand::OnRelease(age, command) => (self.release_by_age(age), command),
        };
        let offer = channel.offers.get(&release);
        Some(match command {
            ReleaseCommand::Yank => !channel.yanked.contains(&release),
            ReleaseCommand::UndoYank => channel.yanked.contains(&release),
            ReleaseCommand::SetFloor => Some(release) > channel.floor && release <= channel.newest(),
            ReleaseCommand::Resume => offer.is_some(),
            ReleaseCommand::Advance => {
                let is_usable = channel.is_active(release) && !channel.is_below_floor(release);
                is_usable && offer.is_some_and(|offer| !offer.is_last_stage())
            }
            ReleaseCommand::SetRollout(plan) if offer?.plan == plan && offer?.is_last_stage() => return None,
            ReleaseCommand::SetRollout(_) => true,
            ReleaseCommand::RollbackTo { is_confirmed } => return self.must_roll_back(release, is_confirmed),
        })
    }

    fn must_roll_back(&self, target: ReleaseNumber, is_confirmed: bool) -> Option<bool> {
        let channel = &self.channel;
        let listed = channel.offers.get(&target);
        let offer = listed.or(channel.past.get(&target)).expect("every release was offered");
        let is_usable = channel.is_active(target) && !channel.is_below_floor(target) && target <= channel.newest();
        let would_widen = listed.is_none() && !offer.is_open_to_all();
        if !is_usable || would_widen || !(offer.has_worked() || is_confirmed) {
            Some(false)
        } else if target == channel.newest() {
            // There is something to do only if a pause ends, or a yank was undone.
            None
        } else {
            Some(true)
        }
    }
}
