//! Safety: the releases that a machine may start, and the ways in which an attempt may end.

use super::{ChannelState, MachineModel, ReferenceModel};
use crate::model::history::{MachineId, ReleaseNumber};
use crate::model::violation::RuleViolation;

impl ReferenceModel {
    /// Checks and adopts a switch of `current`.
    pub(in crate::model) fn switched(&mut self, machine: MachineId, release: ReleaseNumber, head_version: u64) {
        let known = self.known_channel(head_version);
        let host = &self.machines[machine.0];
        let violation = match host.current {
            Some(from) if from != release && host.committed == Some(release) => self.check_revert(host, from, &known),
            _ => check_gates(host, release, &known).or_else(|| self.check_rollout(host, release, &known)),
        };
        let is_in_turn = violation.is_none() && self.offers[release.0].may_reach(host);
        let host = &mut self.machines[machine.0];
        (host.current, host.is_in_turn) = (Some(release), is_in_turn && !host.forced.contains(&release));
        self.violations.extend(violation);
    }

    /// Checks the return from a probation to the committed release, which waits for no gate.
    fn check_revert(&self, host: &MachineModel, from: ReleaseNumber, known: &ChannelState) -> Option<RuleViolation> {
        let is_needed = known.is_withdrawn(from) || !self.offers[from.0].health.works_on(host.id);
        (!is_needed).then_some(RuleViolation::NeedlessRevert { machine: host.id, from })
    }

    /// Checks the pause and the stages.
    fn check_rollout(
        &self,
        host: &MachineModel,
        release: ReleaseNumber,
        known: &ChannelState,
    ) -> Option<RuleViolation> {
        let (machine, offer) = (host.id, &self.offers[release.0]);
        let stage = offer.stage_of(host);
        // Such a machine gets a good release even in a pause.
        let needs_release = host.committed.is_none_or(|committed| known.recalled.contains(&committed));
        let is_fallback = needs_release && release < known.newest();
        let is_due = offer.is_due(host, known.stage_clock_ms(self.now_ms));
        let is_reached = is_due && offer.may_reach(host);
        if known.is_paused() && !(needs_release && offer.may_be_good()) {
            Some(if is_fallback {
                RuleViolation::UnprovenFallback { machine, release }
            } else {
                RuleViolation::PausedInstall { machine, release }
            })
        } else if is_reached || host.forced.contains(&release) {
            None
        } else if is_fallback {
            Some(RuleViolation::UnprovenFallback { machine, release })
        } else if is_due && offer.has_failed_before(stage, &self.machines) {
            Some(RuleViolation::IgnoredCanary { machine, release, stage })
        } else if is_due {
            Some(RuleViolation::UnearnedStage { machine, release, stage })
        } else if host.once_forced.contains(&release) {
            Some(RuleViolation::LeftoverInstallNow { machine, release })
        } else {
            Some(RuleViolation::EarlyStage { machine, release, stage })
        }
    }

    /// Checks and adopts the end of a probation.
    pub(in crate::model) fn attempt_ended(
        &mut self,
        machine: MachineId,
        release: ReleaseNumber,
        passed: bool,
        head_version: u64,
    ) {
        if passed && self.known_channel(head_version).yanked.contains(&release) {
            self.violations.push(RuleViolation::YankedCommit { machine, release });
        }
        let (host, offer) = (&mut self.machines[machine.0], &mut self.offers[release.0]);
        if passed != offer.health.works_on(machine) {
            self.violations.push(RuleViolation::WrongVerdict { machine, release, passed });
        }
        offer.record(host, passed, self.now_ms);
        if passed {
            host.committed = Some(release);
        }
        if host.forced.remove(&release) {
            host.once_forced.insert(release);
        }
    }

    /// Checks that a failure of the newest release stays in the fleet view while the machine retries it.
    pub(in crate::model) fn check_shown_failure(&mut self, machine: MachineId, shows_failure: bool) {
        let release = self.channel.newest();
        let has_failed = self.offers[release.0].results.get(&machine).is_some_and(|result| !result.passed);
        let host = &mut self.machines[machine.0];
        if !has_failed || host.is_held || host.reachable_since_ms.is_none() || !self.channel.is_usable(release) {
            host.shown_failure = None;
        } else if shows_failure {
            host.shown_failure = Some(release);
        } else if host.shown_failure == Some(release) && host.current == Some(release) {
            self.violations.push(RuleViolation::HiddenFailure { machine, release });
        }
    }
}

/// Checks the gates that no command skips.
fn check_gates(host: &MachineModel, release: ReleaseNumber, known: &ChannelState) -> Option<RuleViolation> {
    let machine = host.id;
    if known.yanked.contains(&release) {
        Some(RuleViolation::YankedInstall { machine, release })
    } else if known.recalled.contains(&release) {
        Some(RuleViolation::RecalledInstall { machine, release })
    } else if known.halted.contains(&release) {
        Some(RuleViolation::HaltedInstall { machine, release })
    } else if host.is_held {
        Some(RuleViolation::HeldInstall { machine, release })
    } else {
        let from = host.committed.filter(|from| *from > release && !known.recalled.contains(from))?;
        Some(RuleViolation::NeedlessDowngrade { machine, from, to: release })
    }
}
