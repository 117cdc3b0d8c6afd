//! A channel's policy: which release it points to, and whose turn it is. Pure rules over `now`.
//!
//! A node finds its own place in a rollout from the artifact and its own identity, so no server has
//! to count nodes. A rollout only ever opens wider as time passes: a node that may install now may
//! install later, whatever its clock does in between is the caller's to judge.
//!
//! A label can bring the turn of a node forward, and never back.

use std::collections::BTreeSet;
use std::fmt;

use semver::Version;
use serde_json::{Map, Value};

use crate::canonical::{self, is_default};
use crate::digest::{Digest, Hasher};
use crate::limits::{MAX_CHANNEL_FILE_BYTES, MAX_ROLLOUT_STAGES};
use crate::names::{Product, optional_version_from_json};
use crate::node_status::{Label, Labels};
use crate::time::UtcTime;

mod assignee;
mod halt;
mod rolling_group;
mod schedule;

pub use self::assignee::{Assignee, InvalidAssignee};
pub use self::halt::HaltThreshold;
pub use self::rolling_group::InvalidRollingGroup;
pub use self::schedule::{InvalidSchedule, RolloutSchedule};

/// The version of the channel file that this version of Updraft writes and reads.
const SCHEMA: u64 = 1;

/// Bytes of the reason of a pause. Bounds what a policy makes every node show.
pub const MAX_PAUSE_REASON_BYTES: usize = 512;

/// Buckets that nodes fall into: a hundredth of a percent each.
pub const PERCENTILE_STEPS: u16 = 10_000;

/// Why a channel file is not a usable policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// More bytes than a channel file may have.
    #[error("the channel file has {found} bytes; at most {MAX_CHANNEL_FILE_BYTES} are read")]
    TooLarge { found: usize },
    #[error("the channel file is malformed: {0}")]
    Malformed(String),
    /// Written in a form that this version does not know.
    #[error("the channel file has schema {0}; this version of updraft reads schema {SCHEMA}. Update updraft first")]
    Schema(u64),
    #[error("the channel file lists {found} {what}; at most {limit} are allowed")]
    TooMany { what: &'static str, found: usize, limit: usize },
    /// Stages that are out of order, or a percentage that shrinks or exceeds 100.
    #[error("rollout stage {stage} is out of order: stages go forward in time and never shrink, up to 100 percent")]
    Stages {
        /// The offending stage, counted from 1.
        stage: usize,
    },
    #[error("the threshold of the automatic halt makes no sense: {0}")]
    Halt(&'static str),
    /// Stages for every later release that name a day.
    #[error("a plan is for every later release, so its times are relative, such as 10@now,100@+2d")]
    Plan,
    /// More text than everybody is to be shown.
    #[error("the reason of the pause has {found} bytes; at most {MAX_PAUSE_REASON_BYTES} are allowed")]
    Reason { found: usize },
}

/// What a channel says: one small signed file, which has these fields and the number of its schema.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ChannelPolicy {
    /// The version that the channel points to.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
    /// Whose turn it is to go there.
    pub rollout: Rollout,
    /// Since when the channel points there. What a node ended with before has nothing to do with it.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<UtcTime>,
    /// Whether nobody is to install now.
    pub paused: bool,
    /// Why nobody is to, for people.
    #[serde(skip_serializing_if = "is_default")]
    pub pause_reason: Option<String>,
    /// When the last pause was ended: what had been counted against the release by then is forgiven.
    #[serde(skip_serializing_if = "is_default")]
    pub resumed_at: Option<UtcTime>,
    /// Versions that nobody is to install any more.
    pub yanked: BTreeSet<Version>,
    /// Those of them from which the channel went back. Machines do not keep these while they wait for `version`.
    #[serde(skip_serializing_if = "is_default")]
    pub recalled: BTreeSet<Version>,
    /// How far nodes may go back.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub allow_downgrade_to: Option<Version>,
    /// Seconds after which a head that carries this policy is too old to install by.
    #[serde(skip_serializing_if = "is_default")]
    pub max_head_age_s: Option<u64>,
    /// When the seed pauses the channel by itself.
    #[serde(skip_serializing_if = "is_default")]
    pub halt: Option<HaltThreshold>,
    /// The stages of every release that is published without stages of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub plan: Option<RolloutSchedule>,
    /// When the pause began: the stages that were to come then come later by as much as it lasts.
    #[serde(skip_serializing_if = "is_default")]
    pub paused_at: Option<UtcTime>,
    /// What the channel pointed to before, if that was good: the way back.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub previous: Option<Version>,
    /// The seed paused it because the release failed: there is no way back to this one.
    #[serde(skip_serializing_if = "is_default")]
    pub is_halted: bool,
    /// The way back is under way: neither maintenance windows nor people at the machines delay it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_urgent: bool,
    /// Machines that install in turns.
    #[serde(skip_serializing_if = "is_default")]
    pub turns: Vec<RollingGroup>,
    /// Machines that install the product although their own settings do not name it.
    #[serde(skip_serializing_if = "is_default")]
    pub assigned_to: BTreeSet<Assignee>,
    /// Products that go from these machines once this one can take their place.
    #[serde(skip_serializing_if = "is_default")]
    pub instead_of: BTreeSet<Product>,
    /// What a later version of Updraft wrote and this one does not know: kept, whoever signs next.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// When which share of the nodes may install.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Rollout {
    /// Nobody installs before.
    pub start: UtcTime,
    /// How the share grows. None: everybody from the start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<PercentStage>,
    /// Labels whose nodes need not wait for their share.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<LabelStage>,
}

/// From when on which share of the nodes may install.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PercentStage {
    /// Percent of the nodes, 0 to 100.
    pub percent: u8,
    pub at: UtcTime,
}

/// From when on all nodes with a label may install.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LabelStage {
    pub key: Label,
    pub value: Label,
    pub at: UtcTime,
}

impl fmt::Display for LabelStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

/// Machines of which only some may install at once, such as those behind one load balancer.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RollingGroup {
    /// All machines with this label are one group, whatever they install.
    pub key: Label,
    pub value: Label,
    /// At least 1.
    pub at_once: u32,
}

/// When a node's turn comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutOpening {
    Now,
    /// It comes at this time, if the policy stays as it is.
    At(UtcTime),
    /// It does not come under this policy.
    Never,
}

/// The bucket, below [`PERCENTILE_STEPS`], of the node `node_id` in every rollout of `artifact`. Another
/// artifact shuffles the nodes anew, so that the same few are not always first.
pub fn percentile_of(artifact: &Digest, node_id: &[u8]) -> u16 {
    let mut hasher = Hasher::new();
    hasher.update(artifact.as_bytes());
    hasher.update(node_id);
    // 2^64 is so much larger than the number of buckets that the remainder favours none noticeably.
    u16::try_from(hasher.finish().prefix_u64() % u64::from(PERCENTILE_STEPS))
        .expect("less than BUCKETS, which is a u16")
}

impl Default for Rollout {
    fn default() -> Self {
        Self::full()
    }
}

impl Rollout {
    /// Everybody, at once.
    pub fn full() -> Self {
        Self { start: UtcTime::from_unix(0), stages: Vec::new(), labels: Vec::new() }
    }

    /// The percentage of nodes that may install at `now`. Never shrinks as `now` grows, whatever the
    /// order of the stages.
    pub fn percent_at(&self, now: UtcTime) -> u8 {
        if now < self.start {
            return 0;
        }
        if self.stages.is_empty() {
            return 100;
        }
        let reached = self.stages.iter().filter(|stage| stage.at <= now).map(|stage| stage.percent);
        reached.max().unwrap_or(0).min(100)
    }

    /// The labels whose nodes may install at `now` although not all nodes may.
    pub fn labels_at(&self, now: UtcTime) -> impl Iterator<Item = &LabelStage> {
        let is_partial = !self.is_full_at(now);
        self.labels.iter().filter(move |stage| is_partial && stage.at.max(self.start) <= now)
    }

    /// The first stage for a node with `labels`, apart from its share.
    pub fn stage_of(&self, labels: &Labels) -> Option<&LabelStage> {
        let matching = self.labels.iter().filter(|stage| labels.get(&stage.key) == Some(&stage.value));
        matching.min_by_key(|stage| stage.at)
    }

    /// When the turn of the nodes in `bucket` with `labels` comes, as seen at `now`.
    pub fn opens_at(&self, percentile: u16, labels: &Labels, now: UtcTime) -> RolloutOpening {
        let by_share = if self.stages.is_empty() {
            Some(self.start)
        } else {
            let covering =
                self.stages.iter().filter(|stage| percentile < u16::from(stage.percent) * (PERCENTILE_STEPS / 100));
            covering.map(|stage| stage.at.max(self.start)).min()
        };
        let by_label = self.stage_of(labels).map(|stage| stage.at.max(self.start));
        match by_share.into_iter().chain(by_label).min() {
            Some(at) if at <= now => RolloutOpening::Now,
            Some(at) => RolloutOpening::At(at),
            None => RolloutOpening::Never,
        }
    }

    /// Moves every time after `from` by so many seconds.
    pub fn shift(&mut self, from: UtcTime, seconds: i64) {
        let shares = self.stages.iter_mut().map(|stage| &mut stage.at);
        let labels = self.labels.iter_mut().map(|stage| &mut stage.at);
        for at in shares.chain(labels).chain([&mut self.start]).filter(|at| **at > from) {
            *at = at.plus_seconds(seconds);
        }
    }

    /// Whether every node may install at `now`.
    pub fn is_full_at(&self, now: UtcTime) -> bool {
        self.percent_at(now) == 100
    }

    fn validate(&self) -> Result<(), PolicyError> {
        check_count("rollout stages", self.stages.len(), MAX_ROLLOUT_STAGES)?;
        check_count("labels of a rollout", self.labels.len(), MAX_ROLLOUT_STAGES)?;
        let mut before: Option<&PercentStage> = None;
        for (index, stage) in self.stages.iter().enumerate() {
            let is_ordered = before.is_none_or(|before| before.at <= stage.at && before.percent <= stage.percent);
            if !is_ordered || stage.percent > 100 {
                return Err(PolicyError::Stages { stage: index + 1 });
            }
            before = Some(stage);
        }
        Ok(())
    }
}

fn check_count(what: &'static str, found: usize, limit: usize) -> Result<(), PolicyError> {
    if found > limit { Err(PolicyError::TooMany { what, found, limit }) } else { Ok(()) }
}

fn check_file_size(found: usize) -> Result<(), PolicyError> {
    let fits = u64::try_from(found).is_ok_and(|found| found <= MAX_CHANNEL_FILE_BYTES);
    if fits { Ok(()) } else { Err(PolicyError::TooLarge { found }) }
}

impl ChannelPolicy {
    /// The time by which the stages count: a pause stops their clock.
    pub fn rollout_time(&self, now: UtcTime) -> UtcTime {
        self.paused_at.filter(|_| self.paused).map_or(now, |paused_at| paused_at.min(now))
    }

    /// Reads a channel file whose hash verified metadata states. Unknown fields are kept and change
    /// nothing.
    pub fn parse(bytes: &[u8]) -> Result<Self, PolicyError> {
        check_file_size(bytes.len())?;
        let malformed = PolicyError::Malformed;
        let mut file = canonical::parse(bytes).map_err(|error| malformed(error.to_string()))?;
        // A newer schema may have changed any other field, so its number is read before they are.
        let schema = file.as_object_mut().and_then(|fields| fields.remove("schema")?.as_u64());
        match schema {
            Some(SCHEMA) => {}
            Some(other) => return Err(PolicyError::Schema(other)),
            None => return Err(malformed("the number 'schema' is missing".to_owned())),
        }
        let policy: Self = serde_json::from_value(file).map_err(|error| malformed(error.to_string()))?;
        policy.check_lists()?;
        Ok(policy)
    }

    /// Checks what [`ChannelPolicy::parse`] would refuse: a publisher asks before it encodes.
    pub fn validate(&self) -> Result<(), PolicyError> {
        self.check_lists()?;
        // The seed cannot change a channel again once it has signed a file that it cannot read.
        Self::parse(&self.encode()).map(drop)
    }

    fn check_lists(&self) -> Result<(), PolicyError> {
        let found = self.pause_reason.as_ref().map_or(0, String::len);
        if found > MAX_PAUSE_REASON_BYTES {
            return Err(PolicyError::Reason { found });
        }
        self.halt.as_ref().map_or(Ok(()), HaltThreshold::validate)?;
        if self.plan.as_ref().is_some_and(|plan| !plan.is_relative()) {
            return Err(PolicyError::Plan);
        }
        check_count("groups that take turns", self.turns.len(), MAX_ROLLOUT_STAGES)?;
        check_count("labels that the product is assigned to", self.assigned_to.len(), MAX_ROLLOUT_STAGES)?;
        check_count("products that it takes the place of", self.instead_of.len(), MAX_ROLLOUT_STAGES)?;
        if self.turns.iter().any(|turns| turns.at_once == 0) {
            return Err(PolicyError::Malformed("at_once must be at least 1".to_owned()));
        }
        self.rollout.validate()
    }

    /// The channel file: canonical JSON, with control characters escaped.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = canonical::value_of(self);
        file["schema"] = SCHEMA.into();
        canonical::escape_controls(canonical::encode(&file))
    }
}

#[cfg(test)]
mod tests;
