//! The rollout controller: concludes from the results of a channel's offers which stages pass and open, and which
//! offers halt. Pure functions; the seed signs what they return.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold, Offer, PERCENTILE_STEPS, StageTarget};
use updraft_protocol::time::UtcTime;

use super::counters::ChannelCount;
use super::tally::{MachineProgress, OfferShare, OfferTally, ResultWeight};
use crate::io::RolloutProgress;
use crate::publish::policy::{OFFERS_SOFT_LIMIT, drop_offers, superseded, target_text};

/// The built-in halt threshold: a release that has failed on every machine so far must not reach more machines. Applies
/// to every channel, in addition to the configured threshold.
pub const FAILED_EVERYWHERE: HaltThreshold = HaltThreshold { failures_percent: 100, min_reports: 3, silence_s: None };
/// Least time for which a good offer can still halt, and least time after which a stage without a result raises an
/// alarm.
pub(crate) const MIN_SOAK_TIME_S: u64 = 3_600;
/// Number of machines with which a first stage is not widened although none is connected. A seed has only some machines
/// of a large fleet as neighbours.
const ENOUGH_CANARIES: u64 = 5;

/// The state of an offer's rollout, and what its next stage waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum OfferCondition {
    Yanked,
    Halted,
    /// The offer is open to all machines, and has worked.
    Good,
    Paused,
    /// The first stage has no machine that could try the release.
    NoCanary,
    /// The last open stage waits for its first success, on each platform that it has.
    AwaitsSuccess,
    /// The failure rate is at the limit, with too few results for a halt.
    Failing,
    /// The next stage opens at `until`.
    Soaking {
        until: UtcTime,
    },
    /// All stages are open, and they do not reach all machines.
    AwaitsStages,
}

/// The results of some machines that the open stages have reached.
#[derive(Debug, Clone, Copy)]
struct CohortResults {
    failed: u64,
    ended: u64,
    /// The number of results that a halt can wait for.
    machines: u64,
}

/// An offer with its results, at one time.
#[derive(Debug, Clone, Copy)]
pub struct OfferResults<'a> {
    pub policy: &'a ChannelPolicy,
    pub offer: &'a Offer,
    pub tally: &'a OfferTally,
    pub now: UtcTime,
}

impl OfferResults<'_> {
    /// The number of open stages.
    pub fn open(&self) -> usize {
        self.policy.open_stages(self.offer, self.now)
    }

    /// The number of machines in the last open stage whose share is selected.
    pub(crate) fn in_stage(&self, is_selected: impl Fn(OfferShare) -> bool) -> u64 {
        self.open().checked_sub(1).map_or(0, |stage| self.tally.count(|share| share.is_in(stage) && is_selected(share)))
    }

    pub(super) fn builds(&self) -> BTreeSet<u8> {
        self.tally.shares.keys().map(|share| share.build).collect()
    }

    /// Whether the offer has yet to prove itself, or machines have yet to install it.
    fn is_under_way(&self) -> bool {
        !self.policy.is_good(self.offer, self.now)
            || self.tally.count(|share| share.progress <= MachineProgress::Installing) > 0
    }

    /// The cohorts whose failure rates count: the machines of each build, those of each ticket, those that joined before
    /// the release, and the customers' tickets. Invented machines thus dilute no other cohort's failure rate.
    fn cohorts(&self) -> Vec<CohortResults> {
        let open = self.open();
        let is_under_way = self.is_under_way();
        let is_failure =
            |progress: MachineProgress| progress.is_failure() || is_under_way && progress == MachineProgress::Unhealthy;
        let cohort = |is_member: &dyn Fn(OfferShare) -> bool| {
            let count = |is_counted: &dyn Fn(MachineProgress) -> bool| {
                self.tally.count(|share| share.is_reached(open) && is_member(share) && is_counted(share.progress))
            };
            let failed = count(&is_failure);
            let ended = count(&MachineProgress::has_ended);
            CohortResults { failed, ended, machines: count(&|_| true) }
        };
        // One machine does not halt the first release, because it may just be set up wrongly.
        let is_first = self.policy.is_first_release(self.offer);
        let builds = self.builds().into_iter().map(|build| {
            let results = cohort(&|share| share.build == build && share.votes());
            CohortResults { machines: if is_first { u64::MAX } else { results.machines }, ..results }
        });
        let established = cohort(&|share| share.weight == ResultWeight::Established);
        let of_ticket = |ticket, is_member: &dyn Fn(OfferShare) -> bool| {
            let is_counted = |share: OfferShare| share.is_reached(open) && is_member(share);
            let failed = self.tally.count_of(ticket, |share| is_counted(share) && is_failure(share.progress));
            (failed, self.tally.count_of(ticket, is_counted))
        };
        let tickets = self.tally.suspect_tickets().map(|ticket| of_ticket(ticket, &OfferShare::votes));
        // A customer votes against a release that has failed on half of his machines.
        let is_customer = |share: OfferShare| share.weight == ResultWeight::Customer;
        let customers = self.tally.suspect_tickets().map(|ticket| of_ticket(ticket, &is_customer));
        let against = customers.filter(|(failed, ended)| *failed > 0 && 2 * failed >= *ended).count() as u64;
        let customers = (against > 0)
            .then(|| (against, self.tally.count_tickets(|share| share.is_reached(open) && is_customer(share))));
        let samples = tickets.chain(customers).chain([(established.failed, established.ended)]);
        builds.chain(samples.map(|(failed, ended)| CohortResults { failed, ended, machines: u64::MAX })).collect()
    }

    /// The first limit that a cohort has reached. A limit needs at most `max_reports` of a cohort's results.
    fn reached_limit(&self, max_reports: fn(&CohortResults) -> u64) -> Option<(HaltThreshold, CohortResults)> {
        let limits = self.policy.halt.into_iter().chain([FAILED_EVERYWHERE]);
        let cohorts = self.cohorts();
        limits.flat_map(|limit| cohorts.iter().map(move |cohort| (limit, *cohort))).find(|(limit, cohort)| {
            let min_reports = limit.min_reports.min(max_reports(cohort).try_into().unwrap_or(u32::MAX));
            HaltThreshold { min_reports, ..*limit }.is_reached(cohort.failed, cohort.ended)
        })
    }

    /// Whether the offer has been good for a soak time, and most machines have it. Machines with nightly windows may
    /// begin long after the first success.
    fn is_proven(&self) -> bool {
        let soak_s = self.offer.stages.last().map_or(0, |last| last.delay_s).max(MIN_SOAK_TIME_S);
        let age_s = self.offer.passed_at.and_then(|passed_at| u64::try_from(self.now.seconds_since(passed_at)).ok());
        let succeeded = self.tally.count(|share| share.progress.is_installed());
        self.policy.is_good(self.offer, self.now)
            && age_s >= Some(soak_s)
            && 2 * succeeded >= self.tally.count(|_| true)
    }

    /// The reason to halt the offer, if there is one. It is public, so it has counts and no text from any machine.
    fn halt_reason(&self) -> Option<String> {
        let is_stranded = |share: OfferShare| share.progress == MachineProgress::Stranded && share.votes();
        let stranded = self.tally.count(|share| share.is_reached(self.open()) && is_stranded(share));
        if stranded > 0 && !self.is_proven() {
            return Some(format!(
                "{} is irreversible, and failed on {stranded} machines that cannot roll back",
                self.offer.version
            ));
        }
        let (limit, CohortResults { failed, ended, .. }) = self.reached_limit(|cohort| cohort.machines)?;
        if self.is_proven() {
            return None;
        }
        let rule = if limit == FAILED_EVERYWHERE {
            "that always halts a rollout".to_owned()
        } else {
            format!("the limit is {} %", limit.failures_percent)
        };
        let silent = match self.tally.count(|share| share.progress == MachineProgress::Silent) {
            0 => String::new(),
            silent => format!("; {silent} began to install it and never reported the end"),
        };
        Some(format!("{} failed on {failed} of {ended} machines, and {rule}{silent}", self.offer.version))
    }

    /// Whether the last open stage has a success on each of its platforms. A later stage without machines passes, but
    /// an offer is good only if it has worked somewhere.
    fn has_passed(&self) -> bool {
        let has_own = |build: u8| self.in_stage(|share| share.build == build && share.votes()) > 0;
        // A customer's word counts only where the operator has no machine of his own.
        let is_success = |share: OfferShare| {
            share.progress == MachineProgress::Succeeded
                && (share.weight != ResultWeight::Customer || !has_own(share.build))
        };
        let is_proved = |build: u8| {
            self.in_stage(|share| share.build == build && is_success(share)) > 0
                || self.in_stage(|share| share.build == build && share.weight > ResultWeight::Newcomer) == 0
        };
        let needs_success = self.open() == 1 || self.open() == self.offer.stages.len();
        let has_success = self.tally.count(|share| share.is_reached(self.open()) && is_success(share)) > 0;
        self.open() > 0 && self.builds().into_iter().all(is_proved) && (has_success || !needs_success)
    }

    /// Whether the failure rate is at the limit, however few results there are. A proven offer never is.
    fn is_failing(&self) -> bool {
        // A sample says little before it has enough results.
        let max_reports = |cohort: &CohortResults| if cohort.machines == u64::MAX { u64::MAX } else { 1 };
        self.reached_limit(max_reports).is_some() && !self.is_proven()
    }

    /// The state of the rollout.
    pub fn condition(&self) -> OfferCondition {
        let policy = self.policy;
        let offer = self.offer;
        let open = self.open();
        match policy.due_at(offer, open) {
            _ if policy.yanked.contains(&offer.version) => OfferCondition::Yanked,
            _ if offer.halt_reason.is_some() => OfferCondition::Halted,
            _ if policy.is_good(offer, self.now) => OfferCondition::Good,
            _ if policy.pause.is_some() => OfferCondition::Paused,
            Some(until) if policy.advances_by_clock() || open == 0 => OfferCondition::Soaking { until },
            _ if self.is_failing() => OfferCondition::Failing,
            Some(until) => OfferCondition::Soaking { until },
            None if open == 1 && self.in_stage(|_| true) == 0 && policy.has_reports => OfferCondition::NoCanary,
            None if open == offer.stages.len() && !policy.is_complete(offer, self.now) => OfferCondition::AwaitsStages,
            None => OfferCondition::AwaitsSuccess,
        }
    }

    /// Whether the first stage is a percentage without a machine that can try the release. If so, returns whether it
    /// has machines that are away, so that only a connected one helps.
    fn lacks_canary(&self) -> Option<bool> {
        let is_first = self.open() == 1 && self.offer.passed_at.is_none() && !self.policy.advances_by_clock();
        // A superseded release needs no further canary.
        let is_newest = self.policy.newest_version() == Some(&self.offer.version);
        if !is_first || !is_newest {
            return None;
        }
        self.offer.stages.first()?.to.percent()?;
        let machines = self.in_stage(|_| true);
        let is_idle = |share: OfferShare| share.progress <= MachineProgress::Deferred;
        let has_canary =
            machines >= ENOUGH_CANARIES || self.in_stage(|share| share.is_connected || !is_idle(share)) > 0;
        let is_candidate = |share: OfferShare| !share.is_in(0) && (share.is_connected || machines == 0);
        (!has_canary && self.tally.count(is_candidate) > 0).then_some(machines > 0)
    }
}

/// Returns the next policy of a channel, or `None` if its results change nothing.
///
/// `lowest_percentile` searches the fleet for a canary. Its arguments are the index of an offer, and whether the
/// machine must be connected.
pub(crate) fn progress(
    count: &ChannelCount,
    lowest_percentile: impl Fn(usize, bool) -> Option<u16>,
    now: UtcTime,
) -> Option<RolloutProgress> {
    let basis = &count.rules.as_ref()?.policy;
    let mut next = ChannelPolicy::clone(basis);
    let mut changes = Vec::new();
    next.catch_up(now);
    // When the last machine has gone, the clock must not open the stages that have waited for it.
    let is_under_way = |offer: &Offer| next.is_active(offer) && !next.is_good(offer, now);
    let has_reports = count.reporters > 0 || (!next.advances_by_clock() && next.offers.iter().any(is_under_way));
    if std::mem::replace(&mut next.has_reports, has_reports) != has_reports {
        changes.push(if has_reports { "machines report results" } else { "no machine reports any more" }.to_owned());
    }
    for (index, tally) in count.offers.iter().enumerate() {
        let results = OfferResults { policy: &next, offer: &next.offers[index], tally, now };
        let mut offer = results.offer.clone();
        let version = &results.offer.version;
        let open = offer.open;
        if !next.is_active(&offer) {
            continue;
        }
        if let Some(reason) = results.halt_reason() {
            changes.push(format!("halted: {reason}"));
            offer.halt_reason = Some(reason);
        } else if let Some(percentile) =
            results.lacks_canary().and_then(|connected| lowest_percentile(index, connected))
        {
            let percent = u8::try_from(percentile / (PERCENTILE_STEPS / 100) + 1).unwrap_or(100);
            let widened = offer.stages[0].to.clone().max(StageTarget::Percent(percent));
            if std::mem::replace(&mut offer.stages[0].to, widened.clone()) != widened {
                changes.push(format!("{version}: stage 1 is widened to {percent} %, so that it has a machine"));
            }
        } else if open == offer.stages.len() && results.is_failing() {
            // A release that fails on too many machines is no rollback target, although it has worked on one.
            changes.extend(
                offer.passed_at.take().map(|_| format!("{version} is not good any more: too many machines fail")),
            );
        } else if offer.passed_at.is_none() && next.has_reports && results.has_passed() {
            // By the clock, only the last stage needs a result.
            if !next.advances_by_clock() || open == offer.stages.len() {
                offer.passed_at = Some(next.stage_clock(now));
                changes.push(format!("{version}: stage {open} of {} has passed", offer.stages.len()));
            }
        } else if matches!(results.condition(), OfferCondition::Soaking { until } if until <= now) {
            offer.open_next(now);
            let machines = target_text(&offer.stages[open].to);
            changes.push(format!("{version}: stage {} of {} is open: {machines}", offer.open, offer.stages.len()));
        }
        next.offers[index] = offer;
    }
    let is_tried = |offer: &Offer| {
        let tally = basis.offers.iter().zip(&count.offers).find(|(counted, _)| counted.version == offer.version);
        tally.is_some_and(|(_, tally)| tally.count(|share| share.progress == MachineProgress::Installing) > 0)
    };
    while next.offers.len() > OFFERS_SOFT_LIMIT
        && let Some(version) = superseded(&next, now, is_tried).map(|offer| offer.version.clone())
    {
        drop_offers(&mut next, now, |offer| offer.version == version);
        changes.push(format!("{version} is superseded"));
    }
    (!changes.is_empty()).then(|| RolloutProgress { basis: basis.clone(), next, changes })
}

#[cfg(test)]
mod tests;
