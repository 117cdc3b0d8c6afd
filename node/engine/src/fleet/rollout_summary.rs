//! The rollouts of a channel as operators see them. `channel show` and the dashboard print this, and derive nothing.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::rollout::{AdvanceMode, ChannelPolicy, Offer, StageTarget};
use updraft_protocol::time::UtcTime;

use super::controller::{OfferCondition, OfferResults};
use super::counters::{ChannelCount, StatusGroup};
use super::machine_status::MachineState;
use super::tally::{MachineProgress, OfferTally};
use crate::publish::policy::{DEFAULT_HALT, target_text};

/// The health of a channel, in one word. The first that applies holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChannelHealth {
    /// The newest release that is not yanked is halted.
    Halted,
    Paused,
    /// The share of machines with a standing failure is at least half the halt threshold.
    Failing,
    /// The rollout cannot go on without an operator.
    Stalled,
    /// Some machine has a standing failure.
    Degraded,
    /// Some machine still runs a recalled release.
    RollingBack,
    Progressing,
    /// The release is good, has succeeded on a machine, and no failure stands.
    Healthy,
    /// No success is known. Also stands for a word of a later version of Updraft.
    #[serde(other)]
    Unknown,
}

updraft_protocol::display_as_in_json!(ChannelHealth);

/// The rollouts of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RolloutSummary {
    pub health: ChannelHealth,
    /// The version of the newest good offer.
    pub last_known_good: Option<Version>,
    /// The reason why stages open by the clock; `None` if they wait for results.
    pub clock_reason: Option<String>,
    /// The offers, newest first.
    pub offers: Vec<OfferSummary>,
}

/// The rollout of one offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OfferSummary {
    pub version: Version,
    #[serde(flatten)]
    pub condition: OfferCondition,
    /// The condition as a sentence: what the next stage waits for.
    pub text: String,
    pub stages: Vec<StageSummary>,
}

/// One stage of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StageSummary {
    pub to: StageTarget,
    pub state: StageState,
    /// The soak time of the stage before.
    pub delay_s: u64,
    /// Time at which a closed stage opens, if that is known.
    pub opens_at: Option<UtcTime>,
    /// `None` unless this node is a seed.
    pub counts: Option<StageCounts>,
}

/// The progress of one stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum StageState {
    /// The stage is open, and has had its success, or the next one has opened without.
    Passed,
    Open,
    Closed,
}

updraft_protocol::display_as_in_json!(StageState);

/// The machines of one stage. Each machine belongs to the earliest stage that matches it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StageCounts {
    /// The machines that have a result, or are expected to install.
    pub machines: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub installing: u64,
}

impl RolloutSummary {
    /// `count` holds the machines that this node knows: all at a seed, and elsewhere only the node itself.
    pub fn new(policy: &ChannelPolicy, count: Option<&ChannelCount>, is_seed: bool, now: UtcTime) -> Self {
        let tally = |index: usize| if is_seed { count.and_then(|count| count.offers.get(index)) } else { None };
        let offers = policy.offers.iter().enumerate().rev();
        let offers: Vec<_> = offers.map(|(index, offer)| OfferSummary::new(policy, offer, tally(index), now)).collect();
        let good = offers.iter().find(|offer| offer.condition == OfferCondition::Good);
        let clock_reason = match policy.advance {
            AdvanceMode::Clock => Some("the channel is set to `--advance clock`"),
            AdvanceMode::Results => (!policy.has_reports).then_some("no machine reports its results to the seed"),
        };
        Self {
            health: health(policy, &offers, count),
            last_known_good: good.map(|offer| offer.version.clone()),
            clock_reason: clock_reason.map(str::to_owned),
            offers,
        }
    }
}

fn health(policy: &ChannelPolicy, offers: &[OfferSummary], count: Option<&ChannelCount>) -> ChannelHealth {
    let machines = |is_counted: &dyn Fn(&StatusGroup) -> bool| -> u64 {
        let groups = count.iter().flat_map(|count| &count.groups);
        groups.filter(|(group, _)| group.state != MachineState::Gone && is_counted(group)).map(|(_, n)| n).sum()
    };
    let target = offers.iter().find(|offer| offer.condition != OfferCondition::Yanked);
    let counts = || target.iter().flat_map(|offer| &offer.stages).filter_map(|stage| stage.counts);
    // The stages also count silent machines, and those that are held after a failure.
    let failed = machines(&|group| group.state <= MachineState::Failed).max(counts().map(|stage| stage.failed).sum());
    let succeeded = machines(&|group| group.state == MachineState::Current);
    let has_passed = target.and_then(|target| policy.offer(&target.version)?.passed_at).is_some();
    let limit = u64::from(policy.halt.unwrap_or(DEFAULT_HALT).failures_percent);
    let is_recalled = |group: &StatusGroup| group.runs.as_ref().is_some_and(|runs| policy.recalled.contains(runs));
    match target.map(|offer| offer.condition) {
        Some(OfferCondition::Halted) => ChannelHealth::Halted,
        _ if policy.pause.is_some() => ChannelHealth::Paused,
        _ if failed > 0 && 200 * failed >= limit * (failed + succeeded) => ChannelHealth::Failing,
        Some(OfferCondition::NoCanary | OfferCondition::AwaitsStages) => ChannelHealth::Stalled,
        _ if failed > 0 => ChannelHealth::Degraded,
        _ if machines(&is_recalled) > 0 => ChannelHealth::RollingBack,
        Some(OfferCondition::Good) if succeeded > 0 || has_passed => ChannelHealth::Healthy,
        Some(OfferCondition::Good) | None => ChannelHealth::Unknown,
        Some(_) => ChannelHealth::Progressing,
    }
}

impl OfferSummary {
    fn new(policy: &ChannelPolicy, offer: &Offer, tally: Option<&OfferTally>, now: UtcTime) -> Self {
        let results = OfferResults { policy, offer, tally: tally.unwrap_or(const { &OfferTally::EMPTY }), now };
        let condition = match results.condition() {
            // Only the seed knows that a stage is empty.
            OfferCondition::NoCanary if tally.is_none() => OfferCondition::AwaitsSuccess,
            condition => condition,
        };
        let open = results.open();
        let is_running = policy.pause.is_none() && policy.is_active(offer);
        let has_passed = offer.passed_at.is_some() && open == offer.open && offer.halt_reason.is_none();
        let stages = offer.stages.iter().enumerate().map(|(index, stage)| StageSummary {
            to: stage.to.clone(),
            state: match index {
                _ if index >= open => StageState::Closed,
                _ if index + 1 < open || has_passed => StageState::Passed,
                _ => StageState::Open,
            },
            delay_s: stage.delay_s,
            opens_at: if index >= open && is_running && condition != OfferCondition::Failing {
                policy.due_at(offer, index)
            } else {
                None
            },
            counts: tally.map(|tally| StageCounts::new(tally, index)),
        });
        let text = condition_text(&results, condition);
        Self { version: offer.version.clone(), condition, text, stages: stages.collect() }
    }
}

impl StageCounts {
    fn new(tally: &OfferTally, stage: usize) -> Self {
        use MachineProgress::{Failed, Forgiven, Installing, Silent, Stranded, Succeeded, Unhealthy};
        let count = |counted: &[_]| tally.count(|share| share.is_in(stage) && counted.contains(&share.progress));
        Self {
            machines: tally.count(|share| share.is_in(stage)),
            succeeded: count(&[Succeeded]),
            failed: count(&[Failed, Unhealthy, Stranded, Silent, Forgiven]),
            installing: count(&[Installing]),
        }
    }
}

fn condition_text(results: &OfferResults<'_>, condition: OfferCondition) -> String {
    let offer = results.offer;
    let open = results.open();
    match condition {
        OfferCondition::Yanked => "yanked: no further machine installs it".to_owned(),
        OfferCondition::Halted => format!("halted: {}", offer.halt_reason.as_deref().unwrap_or_default()),
        OfferCondition::Good if offer.passed_at.is_none() => "open to all machines; none has reported".to_owned(),
        OfferCondition::Good => "good: open to all machines, and known to work".to_owned(),
        OfferCondition::Paused => "waits for the end of the pause".to_owned(),
        OfferCondition::NoCanary => {
            let first = offer.stages.first().map(|first| target_text(&first.to)).unwrap_or_default();
            format!("waits for a canary: stage 1 ({first}) has no machine that could install it")
        }
        OfferCondition::AwaitsSuccess if results.builds().len() > 1 => {
            format!("waits for a success in stage {open} on each platform")
        }
        OfferCondition::AwaitsSuccess => format!("waits for the first success in stage {open}"),
        OfferCondition::Failing => "waits for the failure rate to fall below the limit".to_owned(),
        OfferCondition::Soaking { until } if open == 0 => format!("waits until {until}, when stage 1 opens"),
        OfferCondition::Soaking { until } => format!("soaks until {until}, when stage {} opens", open + 1),
        OfferCondition::AwaitsStages => "waits for the operator to set further stages".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use updraft_protocol::rollout::ChannelPause;

    use super::*;
    use crate::fleet::tally::{OfferShare, ResultWeight};
    use crate::publish::policy::add_offer;

    const NOW: UtcTime = UtcTime::EPOCH;

    fn v(minor: u64) -> Version {
        Version::new(1, minor, 0)
    }

    /// A channel on which 1.0.0 is good, and 1.1.0 has these stages.
    fn channel(stages: &str) -> ChannelPolicy {
        let good = Offer { passed_at: Some(NOW), ..Offer::to_all(v(0), NOW) };
        let mut policy = ChannelPolicy { offers: vec![good], has_reports: true, ..ChannelPolicy::default() };
        add_offer(&mut policy, &v(1), stages.parse().ok().as_ref(), NOW).expect("in order");
        policy
    }

    /// Counts machines by their stage of 1.1.0 and their progress with it.
    fn fleet(machines: &[(u8, MachineProgress, u64)]) -> ChannelCount {
        let mut count = ChannelCount { offers: vec![OfferTally::default(); 2], ..ChannelCount::default() };
        for &(stage, progress, number) in machines {
            let weight = ResultWeight::Established;
            count.offers[1]
                .shares
                .insert(OfferShare { stage: Some(stage), build: 0, progress, weight, is_connected: true }, number);
            let (state, runs) = match progress {
                MachineProgress::Succeeded => (MachineState::Current, v(1)),
                MachineProgress::Failed => (MachineState::Failed, v(0)),
                _ => (MachineState::Waiting, v(0)),
            };
            let group = StatusGroup { state, gate: None, reason: None, opens_at: None, runs: Some(runs) };
            *count.groups.entry(Arc::new(group)).or_default() += number;
        }
        count
    }

    #[test]
    fn each_stage_has_its_state_and_its_counts() {
        use MachineProgress::{Awaited, Installing, Succeeded};
        let mut policy = channel("ring=lab@now,10@+1h,100@+3h");
        policy.offers[1].passed_at = Some(NOW);
        let count = fleet(&[(0, Succeeded, 2), (0, Installing, 1), (1, Awaited, 4), (2, Awaited, 30)]);
        let summary = RolloutSummary::new(&policy, Some(&count), true, NOW);
        let offer = &summary.offers[0];
        let until = NOW.plus_seconds(3_600);
        assert_eq!((&offer.version, offer.condition), (&v(1), OfferCondition::Soaking { until }));
        let stages: Vec<_> = offer.stages.iter().map(|stage| (stage.state, stage.opens_at)).collect();
        assert_eq!(stages, [(StageState::Passed, None), (StageState::Closed, Some(until)), (StageState::Closed, None)]);
        assert_eq!(offer.stages[0].counts, Some(StageCounts { machines: 3, succeeded: 2, failed: 0, installing: 1 }));
        assert_eq!((summary.last_known_good, summary.clock_reason), (Some(v(0)), None));
    }

    #[test]
    fn a_peer_shows_the_stages_without_counts_and_takes_none_for_empty() {
        let policy = channel("ring=lab@now,100@+1h");
        let own = fleet(&[(1, MachineProgress::Awaited, 1)]);
        let at_seed = RolloutSummary::new(&policy, Some(&own), true, NOW);
        assert_eq!((at_seed.health, at_seed.offers[0].condition), (ChannelHealth::Stalled, OfferCondition::NoCanary));
        let at_peer = RolloutSummary::new(&policy, Some(&own), false, NOW);
        assert_eq!(at_peer.offers[0].condition, OfferCondition::AwaitsSuccess);
        assert!(at_peer.offers.iter().flat_map(|offer| &offer.stages).all(|stage| stage.counts.is_none()));
    }

    #[test]
    fn healthy_needs_a_success_and_no_standing_failure() {
        use MachineProgress::{Awaited, Failed, Silent, Succeeded};
        let changed = |change: fn(&mut ChannelPolicy)| {
            let mut policy = channel("100@now");
            change(&mut policy);
            policy
        };
        let good = changed(|policy| policy.offers[1].passed_at = Some(NOW));
        let halted = changed(|policy| policy.offers[1].halt_reason = Some(String::new()));
        let paused = changed(|policy| policy.pause = Some(ChannelPause { since: NOW, reason: None }));
        let recalled = changed(|policy| (policy.yanked, policy.recalled) = ([v(1)].into(), [v(1)].into()));
        for (policy, machines, health) in [
            (&changed(|_| ()), &[(0, Awaited, 3)][..], ChannelHealth::Progressing),
            (&changed(|policy| policy.has_reports = false), &[], ChannelHealth::Unknown),
            (&good, &[(0, Succeeded, 1), (0, Awaited, 3)], ChannelHealth::Healthy),
            (&good, &[(0, Succeeded, 99), (0, Failed, 1)], ChannelHealth::Degraded),
            (&good, &[(0, Succeeded, 99), (0, Silent, 1)], ChannelHealth::Degraded),
            (&good, &[(0, Succeeded, 9), (0, Failed, 1)], ChannelHealth::Failing),
            (&halted, &[(0, Failed, 1)], ChannelHealth::Halted),
            (&paused, &[(0, Awaited, 1)], ChannelHealth::Paused),
            (&recalled, &[(0, Succeeded, 1)], ChannelHealth::RollingBack),
        ] {
            assert_eq!(RolloutSummary::new(policy, Some(&fleet(machines)), true, NOW).health, health, "{machines:?}");
        }
    }
}
