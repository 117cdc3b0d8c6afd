//! Safety: the releases that a machine may start, and the ways in which an attempt may end.

use super::ReferenceModel;
use super::channel::ChannelState;
use super::machine::{MachineAttempt, MachineHolds, MachineModel};
use crate::model::history::{DeploymentRing, HOUR_MS, MachineId, ReleaseNumber, WINDOW_INTERVAL_MS};
use crate::model::violation::{InstallBar, RuleViolation};

/// A machine that decides by what it knows of the channel, and by the release that it takes for committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineView<'a> {
    pub(super) model: &'a ReferenceModel,
    pub(super) host: &'a MachineModel,
    pub(super) known: &'a ChannelState,
    pub(super) committed: Option<ReleaseNumber>,
}

impl MachineView<'_> {
    /// Whether the machine has no release, or a recalled one. It then waits for no window, and takes a good release even
    /// in a pause.
    pub(super) fn needs_release(self) -> bool {
        self.committed.is_none_or(|committed| self.known.recalled.contains(&committed))
    }

    pub(super) fn wants_product(self) -> bool {
        !self.host.spec.needs_assignment || self.known.assigned.contains(&self.host.spec.ring)
    }

    fn is_in_window(self) -> bool {
        !self.host.spec.has_windows || self.model.now_ms % WINDOW_INTERVAL_MS < HOUR_MS
    }

    /// Whether the machine certainly needs its turn for a change.
    fn needs_turn(self) -> bool {
        let host = self.host;
        self.takes_turns()
            && host.forced.is_none()
            && host.recovery.is_none()
            && !host.was_relabelled
            && host.outages.is_empty()
    }

    pub(super) fn takes_turns(self) -> bool {
        self.known.turns.is_some() && self.host.spec.ring == DeploymentRing::Shop && self.committed.is_some()
    }

    /// Whether a critical release lies on the way to `target`.
    pub(super) fn is_urgent(self, target: ReleaseNumber) -> bool {
        let way = self.model.releases[..=target.0].iter().filter(|release| Some(release.number) > self.committed);
        let mut fixes = way.chain([self.model.release(target)]).filter(|release| release.spec.is_critical);
        fixes.any(|fix| !self.known.yanked.contains(&fix.number) && fix.percentile(self.host).is_some())
    }

    fn is_too_old_for(self, release: ReleaseNumber) -> bool {
        self.committed.is_some() && self.committed < self.model.release(release).min_from()
    }

    /// The reason for which the machine must not run a release, whatever the rollout is.
    fn release_bar(self, release: ReleaseNumber) -> Option<InstallBar> {
        let known = self.known;
        let holds = &self.host.holds;
        first_bar([
            (!self.wants_product(), InstallBar::Assignment),
            (known.yanked.contains(&release), InstallBar::Yanked),
            (known.is_halted(release), InstallBar::Halted),
            (known.is_below_floor(release), InstallBar::BelowFloor),
            (Some(release) < self.host.min_release, InstallBar::Irreversible),
            (self.model.release(release).percentile(self.host).is_none(), InstallBar::NoBuild),
            (holds.everything || (holds.covers(release) && self.host.forced.is_none()), InstallBar::Held),
        ])
    }

    /// The reason for which an offer is not for the machine. A window or a turn only delays it.
    fn offer_bar(self, target: ReleaseNumber) -> Option<InstallBar> {
        let known = self.known;
        let host = self.host;
        let Some(offer) = known.offers.get(&target) else { return Some(InstallBar::NotOffered) };
        let is_reached = |percentile| offer.stage_of(host.spec.ring, percentile) <= offer.stage;
        let is_reached = self.model.release(target).percentile(host).is_some_and(is_reached);
        let may_downgrade = self.needs_release() || known.rollback_target == Some(target);
        self.release_bar(target).or(first_bar([
            (Some(target) <= self.committed && !may_downgrade, InstallBar::Downgrade),
            (!is_reached && host.forced != Some(target), InstallBar::ClosedStage),
            (known.pause.is_some() && !(self.needs_release() && known.is_good(target)), InstallBar::Paused),
        ]))
    }

    /// The newest release that the machine must want: nothing bars it or a step to it, and none of them has failed here.
    pub(super) fn target(self) -> Option<ReleaseNumber> {
        let has_failed = |release: ReleaseNumber| self.model.release(release).on(self.host).has_ever_failed;
        let is_in_reach = |target: ReleaseNumber| {
            let mut way = (0..=target.0).rev().map(ReleaseNumber);
            let blocked_or_first = way.find(|release| {
                has_failed(*release) || self.release_bar(*release).is_some() || !self.is_too_old_for(*release)
            });
            blocked_or_first.is_some_and(|release| !has_failed(release) && self.release_bar(release).is_none())
        };
        let mut listed = self.known.listed().filter(|target| Some(*target) != self.committed);
        listed.find(|target| self.offer_bar(*target).is_none() && is_in_reach(*target))
    }

    /// The reason for which the machine must not start `release` now, for its own sake or as a step.
    fn install_bar(self, release: ReleaseNumber) -> Option<InstallBar> {
        let bar_towards = |target: ReleaseNumber| {
            let is_forced = self.host.forced == Some(target);
            let may_begin = self.is_in_window() || is_forced || self.needs_release() || self.is_urgent(target);
            let is_superseded =
                self.host.forced.is_none() && self.host.recovery.is_none() && self.target() > Some(target);
            self.offer_bar(target)
                .or(first_bar([(!may_begin, InstallBar::OutsideWindow), (is_superseded, InstallBar::Superseded)]))
        };
        let mut further = self.known.listed().filter(|target| *target > release && self.is_too_old_for(*target));
        let is_step = Some(release) > self.committed && further.any(|target| bar_towards(target).is_none());
        self.release_bar(release)
            .or(self.is_too_old_for(release).then_some(InstallBar::SkippedStep))
            .or_else(|| if is_step { None } else { bar_towards(release) })
    }
}

fn first_bar<const N: usize>(bars: [(bool, InstallBar); N]) -> Option<InstallBar> {
    bars.into_iter().find_map(|(applies, bar)| applies.then_some(bar))
}

impl ReferenceModel {
    /// Checks and adopts a switch of `current`.
    pub(in crate::model) fn switched(&mut self, machine: MachineId, release: ReleaseNumber, head_version: u64) {
        let known = self.known_channel(head_version);
        let drain_head_version = self.machines[machine.0].drain_head_version.take();
        let host = &self.machines[machine.0];
        let must_leave =
            |from: &ReleaseNumber| known.yanked.contains(from) || !self.release(*from).spec.health.works_on(machine);
        // A node whose disk has changed may return to any release that has passed here.
        let is_recovery = host.recovery.is_some()
            && self.release(release).on(host).may_have_passed
            && (host.current == Some(release) || host.current.as_ref().is_some_and(must_leave));
        let is_revert = host.committed == Some(release) && host.current != Some(release);
        // A node that stopped before it had recorded a switch repeats it.
        let is_repeated = host.committed == Some(release)
            && host.current == Some(release)
            && host.on_since_ms.is_none_or(|on_ms| on_ms >= host.attempted_ms);
        if Some(release) < host.min_release {
            return self.report(Some(RuleViolation::ForbiddenInstall(machine, release, InstallBar::Irreversible)));
        } else if host.is_in_service && !host.was_tampered_with && host.current != Some(release) {
            return self.report(Some(RuleViolation::WrongStep { machine, release }));
        }
        let irreversible_since = self.release(release).irreversible_since;
        if host.is_rolling_back {
            self.roll_back_locally(machine, release, &known);
        } else if is_repeated && !is_recovery {
            return;
        } else if is_recovery {
            let host = &mut self.machines[machine.0];
            host.recovery.get_or_insert_default().push(host.committed);
            host.committed = Some(release);
            host.attempt = None;
        } else if is_revert || host.attempt.is_some_and(|attempt| attempt.release != release) {
            let from = host.current.filter(|from| !is_revert || !must_leave(from));
            self.report(from.map(|from| RuleViolation::NeedlessRevert { machine, from }));
            self.machines[machine.0].attempt = None;
        } else {
            // An install begins with its drain. From then on, only a yank stops it.
            let is_yanked = drain_head_version.is_some() && known.yanked.contains(&release);
            self.report(is_yanked.then_some(RuleViolation::ForbiddenInstall(machine, release, InstallBar::Yanked)));
            self.begin_attempt(machine, release, drain_head_version.unwrap_or(head_version));
        }
        let host = &mut self.machines[machine.0];
        host.current = Some(release);
        host.attempted_ms = self.now_ms;
        host.migrated = None;
        host.min_release = host.min_release.max(irreversible_since);
        host.end_outage(self.now_ms);
    }

    fn begin_attempt(&mut self, machine: MachineId, release: ReleaseNumber, head_version: u64) {
        let known = &self.known_channel(head_version);
        let host = &self.machines[machine.0];
        let view = MachineView { model: self, host, known, committed: host.committed };
        let mut beliefs = host.recovery.iter().flatten();
        let is_believed =
            beliefs.any(|committed| MachineView { committed: *committed, ..view }.install_bar(release).is_none());
        let has_turn = view.needs_turn();
        let is_out_of_turn = has_turn && self.is_out_of_turn(view, head_version);
        let bar = if is_believed { None } else { view.install_bar(release) };
        let bar = bar.or(is_out_of_turn.then_some(InstallBar::OutOfTurn));
        self.report(bar.map(|bar| RuleViolation::ForbiddenInstall(machine, release, bar)));
        self.releases[release.0].results[machine.0].has_begun = true;
        let host = &mut self.machines[machine.0];
        host.attempt = Some(MachineAttempt { release, has_turn });
        // `install --now` lifts the hold on a release.
        if host.holds.releases.remove(&release) {
            host.note_change(self.now_ms);
        }
    }

    /// Whether as many other machines as allowed are certainly unavailable. A rollback does not wait for one that is away.
    fn is_out_of_turn(&self, view: MachineView<'_>, head_version: u64) -> bool {
        let since_known = self.signed.range(head_version..).map(|(_, state)| state).chain([view.known]);
        let limit = since_known.map(|state| state.turns.unwrap_or(usize::MAX)).max();
        let holders = self.machines.iter().filter(|other| {
            let has_turn = other.attempt.is_some_and(|attempt| attempt.has_turn)
                && (!view.needs_release() || other.is_connected(self.now_ms));
            (has_turn || other.is_unavailable(view.needs_release(), self.now_ms))
                && other.spec.ring == view.host.spec.ring
                && other.id != view.host.id
        });
        // A machine keeps its turn from one install to the next, also one that it got under another limit.
        Some(holders.count()) >= limit && view.host.has_reported(view.host.attempted_ms, self.now_ms)
    }

    /// Checks and adopts an operator's rollback, which holds the releases that it leaves.
    fn roll_back_locally(&mut self, machine: MachineId, target: ReleaseNumber, known: &ChannelState) {
        let bar = first_bar([
            (known.yanked.contains(&target), InstallBar::Yanked),
            (known.is_below_floor(target), InstallBar::BelowFloor),
        ]);
        self.report(bar.map(|bar| RuleViolation::ForbiddenInstall(machine, target, bar)));
        let host = &mut self.machines[machine.0];
        // A node that has not yet seen a change of its disk leaves the release that it believes to run.
        let believed: Vec<ReleaseNumber> = host.recovery.iter().flatten().flatten().copied().collect();
        let left = host.current.filter(|current| *current != target).or(believed.last().copied()).unwrap_or(target);
        let between = known.listed().filter(|other| target < *other && *other < left && !known.yanked.contains(other));
        host.holds.releases.extend(between.chain([left]));
        host.committed = Some(target);
        host.attempt = None;
        host.is_rolling_back = false;
        host.note_change(self.now_ms);
        for release in believed.into_iter().chain([left]) {
            self.releases[release.0].results[machine.0].cast_doubt();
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
        let host = &self.machines[machine.0];
        let is_recovery = host.recovery.is_some();
        let works = self.release(release).spec.health.works_on(machine);
        if passed && !is_recovery && self.known_channel(head_version).yanked.contains(&release) {
            self.report(Some(RuleViolation::YankedCommit { machine, release }));
        }
        let host = &self.machines[machine.0];
        if passed && host.spec.has_steps && !host.was_tampered_with && host.migrated != Some(release) {
            self.report(Some(RuleViolation::WrongStep { machine, release }));
        }
        if works && !passed && is_recovery {
            // A person who has moved `current` back has rejected the release.
            return self.releases[release.0].results[machine.0].cast_doubt();
        }
        self.report((passed != works).then_some(RuleViolation::WrongVerdict { machine, release, passed }));
        self.releases[release.0].record(machine, passed, self.now_ms);
        let host = &mut self.machines[machine.0];
        host.attempt = None;
        host.attempted_ms = self.now_ms;
        if passed {
            host.committed = Some(release);
            host.recovery = None;
            host.is_stranded = false;
            host.note_change(self.now_ms);
        } else {
            host.strand_if_past_return(self.now_ms);
            if host.is_stranded {
                host.begin_outage(self.now_ms);
            }
        }
    }

    /// Checks and adopts the removal of the product. One that runs is removed as carefully as it is updated.
    pub(in crate::model) fn removed(&mut self, machine: MachineId, head_version: u64) {
        let known = self.known_channel(head_version);
        let host = &self.machines[machine.0];
        let view = MachineView { model: self, host, known: &known, committed: host.committed };
        let runs = host.committed.is_some();
        let needs_turn = view.needs_turn() && host.attempt.is_none();
        let bar = first_bar([
            (view.wants_product(), InstallBar::Assignment),
            (runs && host.holds.everything, InstallBar::Held),
            (runs && known.pause.is_some(), InstallBar::Paused),
            (runs && !view.is_in_window(), InstallBar::OutsideWindow),
            (needs_turn && self.is_out_of_turn(view, head_version), InstallBar::OutOfTurn),
        ]);
        self.report(bar.map(|bar| RuleViolation::ForbiddenRemoval(machine, bar)));
        let host = &mut self.machines[machine.0];
        host.current = None;
        host.committed = None;
        host.attempt = None;
        host.holds = MachineHolds::default();
        host.attempted_ms = self.now_ms;
        host.min_release = None;
        host.is_stranded = false;
        host.drain_head_version = None;
        host.end_outage(self.now_ms);
        host.note_change(self.now_ms);
        for release in &mut self.releases {
            release.results[machine.0].forget();
        }
    }

    /// Notes that a rollback has ended, so that the node's belief agrees with its disk.
    pub(in crate::model) fn rolled_back(&mut self, machine: MachineId) {
        let host = &mut self.machines[machine.0];
        if host.recovery.take().is_some() {
            host.note_change(self.now_ms);
        }
    }

    /// Checks and adopts the end of a probation without a verdict: the release is yanked, and there is no other.
    pub(in crate::model) fn abandoned(&mut self, machine: MachineId, from: ReleaseNumber, head_version: u64) {
        let host = &self.machines[machine.0];
        let is_alone = host.committed.is_none() || host.recovery.is_some() || host.is_past_return();
        if !is_alone || !self.known_channel(head_version).yanked.contains(&from) {
            self.report(Some(RuleViolation::NeedlessRevert { machine, from }));
        }
        let works = self.release(from).spec.health.works_on(machine);
        let host = &mut self.machines[machine.0];
        host.strand_if_past_return(self.now_ms);
        // The machine checks the release that stays.
        if !works {
            host.begin_outage(self.now_ms);
        }
        host.committed = None;
        host.attempt = None;
        host.recovery = None;
        host.note_change(self.now_ms);
    }
}
