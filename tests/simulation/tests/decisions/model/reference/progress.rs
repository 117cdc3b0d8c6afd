//! The steps that a seed may sign by itself, and those that it must sign.

use std::collections::{BTreeMap, BTreeSet};

use super::channel::ChannelOffer;
use super::machine::MachineModel;
use super::release::ReleaseModel;
use super::{CONNECT_DEADLINE_MS, REPORT_DEADLINE_MS, ROUNDING_TOLERANCE_MS, ReferenceModel, TIMER_DEADLINE_MS};
use crate::model::history::{DAY_MS, HOUR_MS, ReleaseNumber, SECOND_MS};
use crate::model::violation::RuleViolation;

/// The default failure rate that stops a rollout.
const HALT_PERCENT: usize = 20;
/// The default number of results that a halt needs, unless the open stages reach fewer machines.
const HALT_MIN_RESULTS: usize = 5;
/// Number of absent machines with which a first stage is not widened.
const ENOUGH_CANARIES: usize = 5;
/// Length of the list above which superseded offers are dropped.
const LIST_ROOM: usize = 8;
/// Time after which a machine that has not connected is gone.
pub(super) const GONE_AFTER_MS: u64 = 7 * DAY_MS;

/// An offer as the seed has signed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::model) struct SignedOffer {
    /// The index of the last open stage.
    pub(in crate::model) stage: usize,
    pub(in crate::model) first_percent: Option<u16>,
    pub(in crate::model) has_passed: bool,
    pub(in crate::model) is_halted: bool,
}

impl ChannelOffer {
    fn as_signed(&self) -> SignedOffer {
        let Self { stage, first_percent, is_halted, .. } = *self;
        SignedOffer { stage, first_percent, has_passed: self.pass.is_some(), is_halted }
    }

    /// The offer after the step that a fate implies. An offer may take a step and leave the list in one signature.
    fn with_fate(&self, fate: SignedFate) -> SignedOffer {
        let signed = self.as_signed();
        match fate {
            SignedFate::Halted => SignedOffer { is_halted: true, ..signed },
            SignedFate::Good if self.is_last_stage() => SignedOffer { has_passed: true, ..signed },
            SignedFate::OpenToAll if self.is_last_stage() || !self.is_open_to_all() => {
                SignedOffer { stage: self.plan.last_stage(), has_passed: false, ..signed }
            }
            _ => signed,
        }
    }
}

/// The state in which an offer has left the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::model) enum SignedFate {
    Good,
    Halted,
    OpenToAll,
    Incomplete,
}

/// The channel as the seed has signed it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::model) struct SignedChannel {
    pub(in crate::model) offers: BTreeMap<ReleaseNumber, SignedOffer>,
    pub(in crate::model) past: BTreeMap<ReleaseNumber, SignedFate>,
    pub(in crate::model) yanked: BTreeSet<ReleaseNumber>,
    pub(in crate::model) recalled: BTreeSet<ReleaseNumber>,
    pub(in crate::model) is_paused: bool,
}

/// The share that one machine may have in an offer, as the seed sees it.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent bounds")]
struct ShareBounds {
    build: usize,
    percentile: u16,
    /// The stages that the machine may be in. They differ after a change of its label.
    stages: [usize; 2],
    /// The seed may wait for the machine, or have a result of it.
    may_count: bool,
    must_count: bool,
    /// The seed may have known the machine before the offer.
    may_be_established: bool,
    must_be_established: bool,
    may_be_canary: bool,
    is_connected: bool,
    may_have_passed: bool,
    may_have_failed: bool,
    /// The release may have failed on the machine without a way back, which halts it at any failure rate.
    may_be_stranded: bool,
    must_be_stranded: bool,
    /// The result that the seed certainly has.
    reported: Option<bool>,
}

/// An offer, and the bounds of its results.
struct OfferBounds {
    offer: ChannelOffer,
    shares: Vec<ShareBounds>,
}

fn count(shares: &[ShareBounds], is_selected: impl Fn(&ShareBounds) -> bool) -> usize {
    shares.iter().filter(|share| is_selected(share)).count()
}

fn is_too_many(failures: usize, results: usize) -> bool {
    failures > 0 && failures * 100 >= HALT_PERCENT * results
}

impl OfferBounds {
    /// The shares of each build.
    fn builds(&self) -> impl Iterator<Item = &[ShareBounds]> {
        self.shares.chunk_by(|one, other| one.build == other.build)
    }

    fn may_be_member(&self, share: &ShareBounds) -> bool {
        share.may_count && share.stages.contains(&self.offer.stage)
    }

    fn must_be_member(&self, share: &ShareBounds) -> bool {
        share.must_count && share.stages == [self.offer.stage; 2]
    }

    fn may_be_reached(&self, share: &ShareBounds) -> bool {
        share.may_count && share.stages.iter().any(|stage| *stage <= self.offer.stage)
    }

    /// The result that the seed certainly counts for the open stages.
    fn counted(&self, share: &ShareBounds) -> Option<bool> {
        if share.stages.iter().all(|stage| *stage <= self.offer.stage) { share.reported } else { None }
    }

    /// Whether the open stage needs a success even without machines: it is the first or the last.
    fn needs_success(&self) -> bool {
        self.offer.stage == 0 || self.offer.is_last_stage()
    }

    fn may_pass(&self) -> bool {
        let may_be_proved = |build: &[ShareBounds]| {
            count(build, |share| self.may_be_member(share) && share.may_have_passed) > 0
                || count(build, |share| self.must_be_member(share)) == 0
        };
        let successes = count(&self.shares, |share| self.may_be_reached(share) && share.may_have_passed);
        self.builds().all(may_be_proved) && (successes > 0 || !self.needs_success())
    }

    fn must_pass(&self) -> bool {
        let is_proved = |build: &[ShareBounds]| {
            count(build, |share| self.must_be_member(share) && share.reported == Some(true)) > 0
                || count(build, |share| self.may_be_member(share)) == 0
        };
        let successes = count(&self.shares, |share| self.counted(share) == Some(true));
        let may_be_bad = self.offer.is_last_stage() && self.may_be_failing();
        self.builds().all(is_proved) && (successes > 0 || !self.needs_success()) && !may_be_bad
    }

    /// Whether the failure rate of a build is certainly at the limit. `needed` gives the number of results that this
    /// takes, from the number of machines that may be reached.
    fn must_be_failing(&self, needed: impl Fn(usize) -> usize) -> bool {
        self.builds().any(|build| {
            let failures = count(build, |share| self.counted(share) == Some(false));
            let results =
                count(build, |share| self.may_be_reached(share) && (share.may_have_passed || share.may_have_failed));
            is_too_many(failures, results)
                && count(build, |share| self.counted(share).is_some())
                    >= needed(count(build, |share| self.may_be_reached(share)))
        })
    }

    /// Whether the failure rate may be at the limit: of a build, or of enough machines that joined before the offer.
    /// All machines have one ticket, whose rate is never above that of every build.
    fn may_be_failing(&self) -> bool {
        let may_fail = |share: &ShareBounds| self.may_be_reached(share) && share.may_have_failed;
        let must_succeed = |share: &ShareBounds| self.counted(share) == Some(true) && !share.may_have_failed;
        let may_build_fail = |build: &[ShareBounds]| {
            let failures = count(build, may_fail);
            is_too_many(failures, failures + count(build, must_succeed))
        };
        let failures = count(&self.shares, |share| share.may_be_established && may_fail(share));
        let successes = count(&self.shares, |share| share.must_be_established && must_succeed(share));
        let max_results = count(&self.shares, |share| {
            share.may_be_established && self.may_be_reached(share) && (share.may_have_passed || share.may_have_failed)
        });
        self.builds().any(may_build_fail)
            || (max_results >= HALT_MIN_RESULTS && is_too_many(failures, failures + successes))
    }

    /// The time for which the offer must have been good before it can be proven.
    fn proof_ms(&self) -> u64 {
        let plan = self.offer.plan;
        plan.last_stage().checked_sub(1).and_then(|stage| plan.soak_ms(stage)).unwrap_or(0).max(HOUR_MS)
    }

    fn may_be_proven(&self, now_ms: u64) -> bool {
        let pass = if self.offer.is_last_stage() { self.offer.pass } else { None };
        pass.is_some_and(|pass| pass.earliest_ms + self.proof_ms() <= now_ms + ROUNDING_TOLERANCE_MS)
            && 2 * count(&self.shares, |share| share.may_have_passed) >= count(&self.shares, |share| share.must_count)
    }

    fn must_be_proven(&self, now_ms: u64) -> bool {
        let pass = if self.offer.is_last_stage() { self.offer.pass } else { None };
        pass.is_some_and(|pass| pass.at_ms + self.proof_ms() + ROUNDING_TOLERANCE_MS <= now_ms)
            && 2 * count(&self.shares, |share| share.reported == Some(true))
                >= count(&self.shares, |share| share.may_count)
    }

    /// The lowest percentage that certainly has a connected machine.
    fn canary_percent(&self) -> Option<u16> {
        let connected = self.shares.iter().filter(|share| share.must_count && share.is_connected);
        connected.map(|share| share.percentile / 100 + 1).min()
    }

    fn must_widen(&self) -> bool {
        let is_first = self.offer.stage == 0 && self.offer.pass.is_none() && self.offer.first_percent.is_some();
        is_first
            && self.canary_percent().is_some()
            && count(&self.shares, |share| self.may_be_member(share) && share.may_be_canary) == 0
            && count(&self.shares, |share| self.may_be_member(share)) < ENOUGH_CANARIES
    }
}

impl ReferenceModel {
    fn share_bounds(&self, release: &ReleaseModel, offer: &ChannelOffer, host: &MachineModel) -> Option<ShareBounds> {
        let percentile = release.percentile(host)?;
        let results = release.on(host);
        let rings = host.reported_rings();
        // A failed step counts for the release that it leads to.
        let steps = &self.releases[..release.min_from().map_or(0, |_| release.number.0)];
        let may_have_failed = results.may_have_failed || steps.iter().any(|step| step.on(host).has_ever_failed);
        // An outage counts as a failure for certain until the release is good, unless an operator has resumed it.
        // The first release needs more failures.
        let is_failing = host.reported_outage(self.now_ms) == Some(release.number)
            && !offer.has_worked()
            && release.forgiven_ms.is_none()
            && release.number.0 > 0;
        let may_be_unhealthy = host.may_be_unhealthy_with(release.number);
        let may_have_failed = may_have_failed || may_be_unhealthy;
        let reported = match results.reported() {
            Some(true) if may_be_unhealthy => is_failing.then_some(false),
            reported => reported,
        };
        let has_begun = results.has_begun || steps.iter().any(|step| step.on(host).has_begun);
        let is_connected = host.is_connected(self.now_ms);
        let is_ahead = host.committed > Some(release.number);
        let may_be_ahead = is_ahead || host.is_stranded;
        let may_go_back = self.channel.rollback_target == Some(release.number)
            || host.committed.is_some_and(|committed| self.channel.recalled.contains(&committed));
        // The seed learns of a hold only as the gate of a release.
        let is_held =
            host.holds.everything && is_connected && self.has_elapsed(self.channel_changed_ms, TIMER_DEADLINE_MS);
        let is_excused = self.has_elapsed(host.last_reachable_ms, GONE_AFTER_MS + HOUR_MS)
            || (host.is_settled && !has_begun && (is_held || (is_ahead && !may_go_back)));
        // The first release waits for no machine that has joined after it.
        let is_expected = host.is_settled
            && (!host.spec.needs_assignment || host.committed.is_some())
            && release.number.0 > 0
            && !self.has_elapsed(host.last_connected_ms, GONE_AFTER_MS - HOUR_MS)
            && !(may_be_ahead || host.holds.everything || !host.holds.releases.is_empty());
        Some(ShareBounds {
            build: release.spec.builds.build_for(host.spec.platform)?,
            percentile,
            stages: [rings[0], rings[rings.len() - 1]].map(|ring| offer.stage_of(ring, percentile)),
            may_count: !is_excused || results.may_have_passed || may_have_failed || results.has_ever_failed,
            must_count: is_expected || results.reported().is_some(),
            // The seed's times are whole seconds.
            may_be_established: host.joined_ms <= release.offered_ms + SECOND_MS,
            must_be_established: host.known_since_ms.is_some_and(|since_ms| since_ms <= release.offered_ms),
            may_be_canary: has_begun || may_have_failed || !self.has_elapsed(host.last_reachable_ms, TIMER_DEADLINE_MS),
            is_connected,
            may_have_passed: results.may_have_passed || host.committed == Some(release.number),
            may_have_failed,
            may_be_stranded: host.was_stranded && may_have_failed,
            must_be_stranded: host.is_stranded
                && host.is_settled
                && host.current == Some(release.number)
                && host.attempt.is_none()
                && host.has_reported(host.attempted_ms, self.now_ms),
            reported,
        })
    }

    fn offer_bounds(&self, release: ReleaseNumber) -> OfferBounds {
        let offer = self.channel.offers[&release];
        let shares = self.machines.iter().filter_map(|host| self.share_bounds(self.release(release), &offer, host));
        let mut shares: Vec<ShareBounds> = shares.collect();
        shares.sort_by_key(|share| share.build);
        OfferBounds { offer, shares }
    }

    /// Checks and adopts a signature. Every difference from the model's channel is a step of the seed.
    pub(in crate::model) fn signed_as(&mut self, head_version: u64, signed: &SignedChannel) {
        let channel = &self.channel;
        if (&signed.yanked, &signed.recalled, signed.is_paused)
            != (&channel.yanked, &channel.recalled, channel.pause.is_some())
        {
            self.report(Some(RuleViolation::WrongChannel));
        }
        for (release, offer) in &signed.offers {
            let violation = self.take_step(*release, *offer);
            self.report(violation);
        }
        let dropped: Vec<ReleaseNumber> =
            self.channel.listed().filter(|release| !signed.offers.contains_key(release)).collect();
        for (release, fate) in signed.past.iter().filter(|(release, _)| dropped.contains(release)) {
            let violation = self.take_step(*release, self.channel.offers[release].with_fate(*fate));
            self.report(violation);
        }
        let needed = dropped.iter().find(|release| !self.may_drop(**release));
        self.report(needed.map(|release| RuleViolation::DroppedOffer { release: *release }));
        for release in dropped {
            self.channel.drop_offer(release);
        }
        if self.signed.last_key_value().is_none_or(|(_, last)| *last != self.channel) {
            self.signed.insert(head_version, self.channel.clone());
            self.channel_changed_ms = self.now_ms;
        }
    }

    /// Checks and adopts the step that leads to a signed offer, if there is one.
    fn take_step(&mut self, release: ReleaseNumber, signed: SignedOffer) -> Option<RuleViolation> {
        let wrong = Some(RuleViolation::WrongOffer { release });
        if !self.is_listed(release) {
            return wrong;
        }
        let bounds = self.offer_bounds(release);
        let channel = &self.channel;
        let now_ms = self.now_ms;
        let mut offer = bounds.offer;
        let violation = if signed.is_halted && !offer.is_halted {
            offer.is_halted = true;
            let may_be_stranded = bounds.shares.iter().any(|share| share.may_be_stranded);
            (!(bounds.may_be_failing() || may_be_stranded) || bounds.must_be_proven(now_ms))
                .then_some(RuleViolation::NeedlessHalt { release })
        } else if signed.first_percent > offer.first_percent {
            offer.first_percent = signed.first_percent;
            let is_too_wide = bounds.canary_percent().is_some_and(|needed| Some(needed) < signed.first_percent);
            is_too_wide.then_some(RuleViolation::NeedlessWidening { release })
        } else if signed.stage > offer.stage {
            let due_ms =
                offer.pass.zip(offer.plan.soak_ms(offer.stage)).map(|(pass, soak_ms)| pass.stage_clock_ms + soak_ms);
            let is_due = due_ms.is_some_and(|due_ms| due_ms <= channel.stage_clock_ms(now_ms) + ROUNDING_TOLERANCE_MS);
            offer.open_next();
            if !is_due || channel.pause.is_some() || !channel.is_active(release) {
                Some(RuleViolation::EarlyStage { release })
            } else {
                bounds.must_be_failing(|_| 1).then_some(RuleViolation::IgnoredCanary { release })
            }
        } else if signed.has_passed && offer.pass.is_none() {
            offer.pass = Some(channel.pass_at(now_ms));
            (!bounds.may_pass()).then_some(RuleViolation::UnearnedStage { release })
        } else if !signed.has_passed && offer.has_worked() {
            offer.pass = None;
            if !bounds.may_be_failing() || bounds.must_be_proven(now_ms) { wrong.clone() } else { None }
        } else {
            None
        };
        self.channel.offers.insert(release, offer);
        violation.or(if signed == offer.as_signed() { None } else { wrong })
    }

    fn may_drop(&self, release: ReleaseNumber) -> bool {
        let channel = &self.channel;
        let offer = self.channel.offers[&release];
        // A machine needs a good release for its platform, and a second one to roll back to.
        let is_covered = |platform| {
            let has_build = |newer: &ReleaseNumber| self.release(*newer).spec.builds.build_for(platform).is_some();
            let good = channel.listed().filter(|newer| *newer > release && channel.is_good(*newer));
            good.filter(has_build).count() > usize::from(channel.is_good(release))
        };
        let is_obsolete = self.release(release).spec.builds.platforms().concat().into_iter().all(is_covered);
        // Without the furthest offer of each stage, frequent releases would starve the fleet.
        let passed_ms = |offer: &ChannelOffer| offer.pass.map(|pass| pass.stage_clock_ms);
        let is_further = |(other, rival): (&ReleaseNumber, &ChannelOffer)| {
            let is_earlier =
                passed_ms(rival).is_some_and(|ms| Some(ms.saturating_sub(ROUNDING_TOLERANCE_MS)) <= passed_ms(&offer));
            // One signature may open an offer's next stage and drop it.
            let is_ahead = *other > release && rival.stage > offer.stage;
            *other != release && channel.is_active(*other) && (rival.stage == offer.stage && is_earlier || is_ahead)
        };
        let is_furthest = offer.pass.is_some() && channel.is_active(release) && !channel.offers.iter().any(is_further);
        let is_superseded = channel.offers.len() > LIST_ROOM && !channel.is_good(release) && !is_furthest;
        // No machine has tried an offer that began in the current pause.
        let is_untried = channel.pause.is_some_and(|pause| release >= pause.first_release);
        release != channel.newest() && (is_obsolete || is_superseded || is_untried)
    }

    /// Checks that the seed has signed what its results require.
    pub(super) fn check_progress(&self) -> Option<RuleViolation> {
        let channel = &self.channel;
        if !self.has_elapsed(self.seed_since_ms?, CONNECT_DEADLINE_MS)
            || !self.has_elapsed(self.channel_changed_ms, REPORT_DEADLINE_MS)
        {
            return None;
        }
        let is_quiet = self.has_elapsed(self.channel_changed_ms, TIMER_DEADLINE_MS);
        let mut active = channel.listed().filter(|release| channel.is_active(*release));
        active.find_map(|release| {
            let bounds = self.offer_bounds(release);
            let offer = bounds.offer;
            let due_ms =
                offer.pass.zip(offer.plan.soak_ms(offer.stage)).map(|(pass, soak_ms)| pass.stage_clock_ms + soak_ms);
            let is_overdue =
                due_ms.is_some_and(|due_ms| due_ms + TIMER_DEADLINE_MS <= channel.stage_clock_ms(self.now_ms));
            let must_open = is_overdue && channel.pause.is_none() && !bounds.may_be_failing();
            let is_stranded =
                bounds.shares.iter().any(|share| share.must_be_stranded && bounds.counted(share) == Some(false));
            if (is_stranded || bounds.must_be_failing(|reached| reached.min(HALT_MIN_RESULTS)))
                && !bounds.may_be_proven(self.now_ms)
            {
                Some(RuleViolation::MissedHalt { release })
            } else if offer.has_worked() && bounds.must_be_failing(|_| 1) && !bounds.may_be_proven(self.now_ms) {
                Some(RuleViolation::FailingButGood { release })
            } else if is_quiet && (must_open || (offer.pass.is_none() && bounds.must_pass())) {
                Some(RuleViolation::StalledStage { release })
            } else {
                (is_quiet && release == channel.newest() && bounds.must_widen())
                    .then_some(RuleViolation::MissingCanary { release })
            }
        })
    }
}
