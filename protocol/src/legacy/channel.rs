//! The channel file as 0.1.0 reads and writes it. No other module knows its fields.
//!
//! 0.1.0 knows one release for each channel. So the file has a projection of the offers at its top level, which never
//! offers a machine more than the list does, and the list in the field `rollouts`, which a seed with 0.1.0 preserves
//! without reading it. A digest shows whether such a seed has changed the projection. If so, its changes hold.

use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::canonical::{self, is_default};
use crate::digest::Digest;
use crate::limits::MAX_ROLLOUT_STAGES;
use crate::names::optional_version_from_json;
use crate::node_status::{Label, Labels, NodeStatus};
use crate::rollout::{
    ChannelPause, ChannelPolicy, MAX_OFFERS, MachineSelector, Offer, PastOffer, PolicyError, RolloutSchedule,
    RolloutStage, StageTarget, StageTime, check_count,
};
use crate::time::UtcTime;

/// The field that holds the parts of a policy that 0.1.0 does not know.
const NESTED: &str = "rollouts";
/// The field of `NESTED` that holds the digest of the projection.
const DIGEST: &str = "projection";
/// The fields of a policy that 0.1.0 does not have, or could not read.
const NESTED_FIELDS: [&str; 7] = ["offers", "past", "pause", "advance", "has_reports", "plan", "assigned_to"];

const EPOCH: UtcTime = UtcTime::EPOCH;

/// The fields with which 0.1.0 points a channel to one release, in its file and in responses of the local API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReleasePointer {
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    version: Option<Version>,
    rollout: TimedRollout,
    #[serde(skip_serializing_if = "is_default")]
    since: Option<UtcTime>,
    paused: bool,
    #[serde(skip_serializing_if = "is_default")]
    pause_reason: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    paused_at: Option<UtcTime>,
    /// The time of the last `resume` of the offer. The response to that command has it also after a pause.
    #[serde(skip_serializing_if = "is_default")]
    pub resumed_at: Option<UtcTime>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    allow_downgrade_to: Option<Version>,
    /// The release for new machines, and for those on a `recalled` version, while they must wait for `version`.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    previous: Option<Version>,
    #[serde(skip_serializing_if = "is_default")]
    is_halted: bool,
    /// Whether the pointer is the target of a rollback, which skips maintenance windows.
    #[serde(skip_serializing_if = "is_default")]
    is_urgent: bool,
}

/// The times from which shares of the machines may install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct TimedRollout {
    start: UtcTime,
    /// If empty, all machines may install from `start`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stages: Vec<PercentStage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    labels: Vec<LabelStage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct PercentStage {
    percent: u8,
    at: UtcTime,
}

/// A stage for the machines with the label `key=value`, from the time `at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LabelStage {
    pub key: Label,
    pub value: Label,
    pub at: UtcTime,
}

/// The top level of a channel file.
#[derive(Serialize, Deserialize)]
struct LegacyFile {
    #[serde(flatten)]
    pointer: ReleasePointer,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Default for TimedRollout {
    fn default() -> Self {
        Self { start: EPOCH, stages: Vec::new(), labels: Vec::new() }
    }
}

impl TimedRollout {
    /// The stages of an offer that are open, or will open by the clock.
    fn of(policy: &ChannelPolicy, offer: &Offer) -> Self {
        if offer.stages.len() == 1 && policy.is_complete(offer, EPOCH) {
            return Self::default();
        }
        let times = std::iter::repeat_n(offer.since.min(offer.opened_at), offer.open).chain(policy.scheduled(offer));
        let mut rollout = Self::default();
        for (stage, at) in offer.stages.iter().zip(times) {
            match &stage.to {
                // A widened first stage may be larger than the next.
                StageTarget::Percent(percent) if rollout.stages.last().is_some_and(|last| last.percent > *percent) => {}
                StageTarget::Percent(percent) => rollout.stages.push(PercentStage { percent: *percent, at }),
                StageTarget::Labelled(selector) => {
                    let label = if selector.is_compound() { None } else { selector.labels().next().cloned() };
                    rollout.labels.extend(label.map(|(key, value)| LabelStage { key, value, at }));
                }
            }
        }
        let times = rollout.stages.iter().map(|stage| stage.at).chain(rollout.labels.iter().map(|stage| stage.at));
        rollout.start = times.min().unwrap_or(offer.since);
        if rollout.stages.is_empty() {
            rollout.stages.push(PercentStage { percent: 0, at: rollout.start });
        }
        rollout
    }

    /// An offer whose stages open by the clock at the times of this rollout.
    fn into_offer(self, version: Version) -> Result<Offer, PolicyError> {
        check_count("rollout stages", self.stages.len(), MAX_ROLLOUT_STAGES)?;
        check_count("labels of a rollout", self.labels.len(), MAX_ROLLOUT_STAGES)?;
        let mut before = PercentStage { percent: 0, at: self.stages.first().map_or(EPOCH, |first| first.at) };
        for (index, stage) in self.stages.iter().enumerate() {
            if stage.at < before.at || !(before.percent..=100).contains(&stage.percent) {
                return Err(PolicyError::Stages { stage: index + 1 });
            }
            before = *stage;
        }
        let everybody = self.stages.is_empty().then_some(PercentStage { percent: 100, at: self.start });
        let percents = self.stages.into_iter().chain(everybody).filter(|stage| stage.percent > 0);
        let labels = self.labels.into_iter().map(|LabelStage { key, value, at }| {
            (at.max(self.start), StageTarget::Labelled(MachineSelector::with_label(key, value)))
        });
        let percents = percents.map(|stage| (stage.at.max(self.start), StageTarget::Percent(stage.percent)));
        let mut timed: Vec<(UtcTime, StageTarget)> = labels.chain(percents).collect();
        timed.sort_by_key(|(at, _)| *at);
        timed.truncate(timed.iter().position(|(_, to)| *to == StageTarget::EVERYBODY).map_or(usize::MAX, |at| at + 1));
        let stages = timed.into_iter().scan(self.start, |previous, (at, to)| {
            let delay_s = at.seconds_since(std::mem::replace(previous, at)).unsigned_abs();
            Some(RolloutStage { to, delay_s, not_before: None })
        });
        Ok(Offer::new(version, stages.collect(), self.start))
    }
}

impl ReleasePointer {
    /// A pointer to the newest offer.
    fn new(policy: &ChannelPolicy, previous: Option<&Version>) -> Self {
        let pause = policy.pause.as_ref();
        let pointer = Self {
            paused: pause.is_some(),
            pause_reason: pause.and_then(|pause| pause.reason.clone()),
            paused_at: pause.map(|pause| pause.since),
            previous: previous.cloned(),
            ..Self::default()
        };
        let Some(offer) = policy.offers.last() else { return pointer };
        let is_below_recall = policy.recalled.last() > Some(&offer.version);
        Self {
            version: Some(offer.version.clone()),
            rollout: TimedRollout::of(policy, offer),
            since: Some(offer.since),
            resumed_at: offer.resumed_at,
            allow_downgrade_to: (offer.allows_downgrade || is_below_recall).then(|| offer.version.clone()),
            is_halted: offer.halt_reason.is_some(),
            is_urgent: policy.is_rolled_back(),
            ..pointer
        }
    }

    /// The fields that responses of the local API keep. They show a halt of the newest offer as a pause.
    pub fn for_api(policy: &ChannelPolicy, now: UtcTime) -> Self {
        let pointer = Self::new(policy, policy.rollback_target(now));
        let halt_reason = policy.offers.last().and_then(|offer| offer.halt_reason.clone());
        Self {
            paused: pointer.paused || pointer.is_halted,
            pause_reason: halt_reason.or(pointer.pause_reason),
            ..pointer
        }
    }

    /// The projection for nodes with 0.1.0. A halted offer reaches nobody, so that they follow `previous`.
    fn for_nodes(policy: &ChannelPolicy) -> Self {
        let is_for_all = |offer: &&Offer| match policy.pause {
            Some(_) => policy.is_good(offer, EPOCH),
            None => policy.is_active(offer) && policy.is_complete(offer, EPOCH),
        };
        let mut pointer =
            Self::new(policy, policy.offers.iter().rev().skip(1).find(is_for_all).map(|offer| &offer.version));
        if pointer.is_halted {
            pointer.rollout =
                TimedRollout { stages: vec![PercentStage { percent: 0, at: EPOCH }], ..TimedRollout::default() };
        } else if policy.offers.last().is_some_and(|offer| policy.is_complete(offer, EPOCH)) {
            pointer.rollout = TimedRollout::default();
        }
        pointer
    }

    fn digest(&self) -> Value {
        Digest::of(&canonical::encode(&canonical::value_of(self))).short().into()
    }

    /// Applies to `policy` what a seed with 0.1.0 has written.
    ///
    /// # Errors
    ///
    /// If the stages of the rollout are not valid.
    pub fn apply_to(self, policy: &mut ChannelPolicy) -> Result<(), PolicyError> {
        let before = Self::for_nodes(policy);
        let since = self.since.unwrap_or(EPOCH);
        // A pause without a time did not stop the clock.
        let paused_at = self.paused_at.unwrap_or(since.max(self.rollout.start));
        policy.pause = self.paused.then_some(ChannelPause { since: paused_at, reason: self.pause_reason });
        let Some(version) = self.version else { return Ok(()) };
        let allows_downgrade = self.allow_downgrade_to.as_ref() == Some(&version);
        if (Some(&version), self.since, &self.rollout) != (before.version.as_ref(), before.since, &before.rollout) {
            // Such a seed opens no stage. So the channel advances by the clock, and older rollouts end.
            for offer in std::mem::take(&mut policy.offers) {
                if offer.halt_reason.is_some() {
                    policy.past.insert(offer.version, PastOffer::Halted);
                } else if offer.version < version && policy.is_complete(&offer, EPOCH) {
                    policy.offers.push(offer);
                }
            }
            policy.has_reports = false;
            let is_next = |previous: &Version| *previous < version && Some(previous) > policy.newest_version();
            let previous = self.previous.filter(|previous| is_next(previous) && !policy.is_halted(previous));
            policy
                .offers
                .extend(previous.map(|version| Offer { passed_at: Some(since), ..Offer::to_all(version, EPOCH) }));
            policy.offers.push(Offer { since, ..self.rollout.into_offer(version)? });
            policy.offers.drain(..policy.offers.len().saturating_sub(MAX_OFFERS));
            policy.past.retain(|version, _| policy.offers.iter().all(|offer| offer.version != *version));
            policy.catch_up(if self.paused { paused_at } else { EPOCH });
        }
        let Some(offer) = policy.offers.last_mut() else { return Ok(()) };
        offer.resumed_at = self.resumed_at;
        offer.allows_downgrade = allows_downgrade;
        if self.is_halted && offer.halt_reason.is_none() {
            offer.halt_reason = Some(policy.pause.take().and_then(|pause| pause.reason).unwrap_or_default());
        }
        Ok(())
    }
}

/// The open stages of an offer that select machines by one label, as responses of the local API list them. Empty once
/// the offer is open to all.
pub fn open_labels(policy: &ChannelPolicy, offer: &Offer, now: UtcTime) -> Vec<LabelStage> {
    let mut labels = TimedRollout::of(policy, offer).labels;
    labels.retain(|stage| stage.at <= policy.stage_clock(now).max(offer.since) && !policy.is_complete(offer, now));
    labels
}

/// A plan without the stages that 0.1.0 cannot read.
fn projected_plan(plan: &RolloutSchedule) -> RolloutSchedule {
    let is_simple = |(to, _): &&(StageTarget, StageTime)| !to.selector().is_some_and(MachineSelector::is_compound);
    let stages: Vec<_> = plan.0.iter().filter(is_simple).cloned().collect();
    RolloutSchedule(if stages.is_empty() { vec![(StageTarget::Percent(0), StageTime::After(0))] } else { stages })
}

/// The index of the stage of `offer` in which the machine with `status` installs; `None` if there is none. A machine
/// with 0.1.0 sees only the newest offer, and others when they are open to all. One that `has_tried` the offer keeps
/// its stage, so that its result counts.
pub fn stage_of(
    policy: &ChannelPolicy,
    offer: &Offer,
    percentile: u16,
    status: &NodeStatus,
    has_tried: bool,
) -> Option<usize> {
    if status.platform.is_some() {
        return offer.stage_of(percentile, &status.labels);
    }
    let is_projected = has_tried || policy.newest_version() == Some(&offer.version);
    offer.stages.iter().position(|stage| match &stage.to {
        StageTarget::Percent(100) => true,
        StageTarget::Percent(_) => is_projected && stage.to.includes(percentile, &Labels::new()),
        StageTarget::Labelled(selector) => is_projected && selects(selector, status),
    })
}

/// Whether `selector` selects the machine with `status`. A machine with 0.1.0 matches no `and` and no `except`.
pub fn selects(selector: &MachineSelector, status: &NodeStatus) -> bool {
    (status.platform.is_some() || !selector.is_compound()) && selector.includes(&status.labels)
}

/// The JSON of a channel file, without its schema.
pub(crate) fn write_policy(policy: &ChannelPolicy) -> Value {
    let pointer = ReleasePointer::for_nodes(policy);
    let (compound, simple) = policy.assigned_to.iter().cloned().partition(MachineSelector::is_compound);
    let mut own = ChannelPolicy { assigned_to: compound, ..policy.clone() };
    if !pointer.paused
        && let Some(previous) = pointer.previous.as_ref()
    {
        // 0.1.0 gives `previous` to machines on a recalled version. Without that, frequent releases would starve them.
        let known = policy.past.keys().chain(policy.offers.iter().map(|offer| &offer.version));
        own.recalled.extend(known.filter(|old| *old < previous && !policy.yanked.contains(old)).cloned());
    }
    let plan = policy.plan.as_ref().map(projected_plan);
    own.plan.take_if(|own| plan.as_ref() == Some(own));
    let Value::Object(mut rest) = canonical::value_of(&own) else { return Value::Null };
    let mut nested: Map<String, Value> = NESTED_FIELDS.iter().filter_map(|name| rest.remove_entry(*name)).collect();
    nested.insert(DIGEST.to_owned(), pointer.digest());
    rest.insert(NESTED.to_owned(), nested.into());
    rest.extend(plan.map(|plan| ("plan".to_owned(), canonical::value_of(&plan))));
    rest.extend((!is_default(&simple)).then(|| ("assigned_to".to_owned(), canonical::value_of(&simple))));
    canonical::value_of(&LegacyFile { pointer, rest })
}

/// Reads the JSON of a channel file, without its schema.
pub(crate) fn read_policy(file: Value) -> Result<ChannelPolicy, PolicyError> {
    let malformed = |error: serde_json::Error| PolicyError::Malformed(error.to_string());
    let LegacyFile { pointer, mut rest } = serde_json::from_value(file).map_err(malformed)?;
    let nested = rest.remove(NESTED).unwrap_or_else(|| Map::new().into());
    let top: ChannelPolicy = serde_json::from_value(rest.into()).map_err(malformed)?;
    let mut own: ChannelPolicy = serde_json::from_value(nested).map_err(malformed)?;
    let is_unchanged = own.unknown.remove(DIGEST) == Some(pointer.digest());
    let mut policy = ChannelPolicy {
        offers: own.offers,
        past: own.past,
        pause: own.pause,
        advance: own.advance,
        has_reports: own.has_reports,
        plan: own.plan.filter(|plan| Some(projected_plan(plan)) == top.plan).or(top.plan),
        assigned_to: top.assigned_to.into_iter().chain(own.assigned_to).collect(),
        recalled: &top.recalled & &top.yanked,
        ..top
    };
    if !is_unchanged {
        pointer.apply_to(&mut policy)?;
    }
    Ok(policy)
}
