//! A channel's policy: the release that it points to, and its staged rollout. Pure functions of `now`.
//!
//! A node computes its own rollout percentile from the artifact and its identity, so no server has to count nodes. A
//! rollout only widens as time passes: a node that may install now may also install later. The caller must handle a
//! clock that jumps.
//!
//! A node installs at the earliest stage that matches it, by label or by percentage.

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

/// Maximum length of the reason for a pause, in bytes. Bounds what a policy makes every node show.
pub const MAX_PAUSE_REASON_BYTES: usize = 512;

/// Number of steps on the rollout percentile scale. One step is 0.01 % of the nodes.
pub const PERCENTILE_STEPS: u16 = 10_000;

/// Reasons why a channel file is not a usable policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// More bytes than a channel file may have.
    #[error("the channel file has {found} bytes; at most {MAX_CHANNEL_FILE_BYTES} are read")]
    TooLarge { found: usize },
    #[error("the channel file is malformed: {0}")]
    Malformed(String),
    /// The file has a schema that this version does not know.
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
    /// The channel's rollout plan has an absolute time, but only relative times are allowed.
    #[error("a plan is for every later release, so its times are relative, such as 10@now,100@+2d")]
    Plan,
    /// The reason of the pause is too long.
    #[error("the reason of the pause has {found} bytes; at most {MAX_PAUSE_REASON_BYTES} are allowed")]
    Reason { found: usize },
}

/// The policy of a channel: one small signed file with these fields and a schema number.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ChannelPolicy {
    /// The version that the channel points to.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
    /// The stages in which machines install `version`.
    pub rollout: Rollout,
    /// Time at which the channel began to point to `version`. Installs reported before this time are not counted for
    /// the rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<UtcTime>,
    /// Whether installs are paused.
    pub paused: bool,
    /// The reason for the pause, for display.
    #[serde(skip_serializing_if = "is_default")]
    pub pause_reason: Option<String>,
    /// Time at which the last pause ended. Earlier failures no longer count against the release.
    #[serde(skip_serializing_if = "is_default")]
    pub resumed_at: Option<UtcTime>,
    /// Yanked versions, which no further machine installs.
    pub yanked: BTreeSet<Version>,
    /// The yanked versions that a channel rollback has recalled. A machine that runs one of them installs the release
    /// `previous` until it may install the channel's `version`.
    #[serde(skip_serializing_if = "is_default")]
    pub recalled: BTreeSet<Version>,
    /// The lowest version to which nodes may downgrade.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub allow_downgrade_to: Option<Version>,
    /// Maximum age of a node's head, in seconds. A node with an older head does not install. `None` for the default: 24
    /// hours while a rollout is below 100 %, otherwise until the metadata expires.
    #[serde(skip_serializing_if = "is_default")]
    pub max_head_age_s: Option<u64>,
    /// The failure threshold at which the seed halts the rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub halt: Option<HaltThreshold>,
    /// The channel's default rollout stages, used for each release that is published without stages of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub plan: Option<RolloutSchedule>,
    /// Time at which the current pause began. Stages that had not yet started are postponed by the duration of the
    /// pause.
    #[serde(skip_serializing_if = "is_default")]
    pub paused_at: Option<UtcTime>,
    /// The last known good release before `version`: the target of a rollback.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "optional_version_from_json")]
    pub previous: Option<Version>,
    /// Whether the seed halted the rollout because the release failed. A halted release never becomes a rollback
    /// target.
    #[serde(skip_serializing_if = "is_default")]
    pub is_halted: bool,
    /// Whether the install is urgent because it is a rollback. Neither maintenance windows nor the machines' users can
    /// delay it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_urgent: bool,
    /// The rolling update groups. In each group, only a limited number of machines have a turn to install at once.
    #[serde(skip_serializing_if = "is_default")]
    pub turns: Vec<RollingGroup>,
    /// Machines that install the product although their own settings do not name it.
    #[serde(skip_serializing_if = "is_default")]
    pub assigned_to: BTreeSet<Assignee>,
    /// Products that this channel's product replaces. Machines to which the new product is assigned uninstall them once
    /// the new product is ready to start.
    #[serde(skip_serializing_if = "is_default")]
    pub instead_of: BTreeSet<Product>,
    /// Fields of a later version of Updraft, which are preserved when the policy is signed again.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// A staged rollout: the times from which each share of the nodes may install.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Rollout {
    /// The earliest time at which any node installs.
    pub start: UtcTime,
    /// The stages by percentage. If empty, all nodes may install from `start`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<PercentStage>,
    /// The stages that select nodes by label, such as canaries. A matching node may install regardless of its rollout
    /// percentile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<LabelStage>,
}

/// A rollout stage: from the time `at`, a percentage of the nodes may install.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PercentStage {
    /// Percent of the nodes, 0 to 100.
    pub percent: u8,
    pub at: UtcTime,
}

/// A rollout stage: from the time `at`, all nodes with the label `key=value` may install.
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

/// A group for rolling updates: machines of which only some may install at once, such as those behind one load
/// balancer.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RollingGroup {
    /// The key of the label that defines the group. All machines with the label `key=value` belong to the group,
    /// whichever products they install.
    pub key: Label,
    pub value: Label,
    /// Maximum number of machines that install at once (max unavailable); at least 1.
    pub at_once: u32,
}

/// The time at which a rollout reaches a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutOpening {
    Now,
    /// The rollout reaches the node at this time, unless the policy changes.
    At(UtcTime),
    /// The rollout does not reach the node under this policy.
    Never,
}

/// Returns the position of the node `node_id` in every rollout of `artifact`, as a percentile below
/// [`PERCENTILE_STEPS`]. The order differs for each artifact, so that the same nodes are not always first.
pub fn percentile_of(artifact: &Digest, node_id: &[u8]) -> u16 {
    let mut hasher = Hasher::new();
    hasher.update(artifact.as_bytes());
    hasher.update(node_id);
    // 2^64 is so much larger than the number of percentiles that the modulo bias is negligible.
    u16::try_from(hasher.finish().prefix_u64() % u64::from(PERCENTILE_STEPS)).expect("less than a u16 constant")
}

impl Default for Rollout {
    fn default() -> Self {
        Self::full()
    }
}

impl Rollout {
    /// A rollout to all nodes at once.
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

    /// The label stages that have started at `now`. Empty once all nodes may install.
    pub fn labels_at(&self, now: UtcTime) -> impl Iterator<Item = &LabelStage> {
        let is_partial = !self.is_full_at(now);
        self.labels.iter().filter(move |stage| is_partial && stage.at.max(self.start) <= now)
    }

    /// The earliest label stage that matches `labels`.
    pub fn stage_of(&self, labels: &Labels) -> Option<&LabelStage> {
        let matching = self.labels.iter().filter(|stage| labels.get(&stage.key) == Some(&stage.value));
        matching.min_by_key(|stage| stage.at)
    }

    /// Returns when the rollout lets a node with this `percentile` and these `labels` install: already at `now`, at a
    /// later time, or never.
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

    /// Moves every time in the rollout that is later than `from` by `seconds`. This covers the start time and all stage
    /// times.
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
    /// The time against which stages are evaluated: `now`, or the start of the current pause.
    pub fn rollout_time(&self, now: UtcTime) -> UtcTime {
        self.paused_at.filter(|_| self.paused).map_or(now, |paused_at| paused_at.min(now))
    }

    /// Parses a channel policy file, whose hash the caller has checked against verified metadata. Unknown fields are
    /// preserved and have no effect.
    ///
    /// # Errors
    ///
    /// Fails if the file is too large or malformed, has another schema, or holds an invalid value.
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

    /// Checks that the policy can be published. A publisher calls this before encoding.
    ///
    /// # Errors
    ///
    /// Fails if [`ChannelPolicy::parse`] would refuse the encoded policy.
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
        check_count("rolling update groups", self.turns.len(), MAX_ROLLOUT_STAGES)?;
        check_count("labels that the product is assigned to", self.assigned_to.len(), MAX_ROLLOUT_STAGES)?;
        check_count("products that it replaces", self.instead_of.len(), MAX_ROLLOUT_STAGES)?;
        if self.turns.iter().any(|turns| turns.at_once == 0) {
            return Err(PolicyError::Malformed("at_once must be at least 1".to_owned()));
        }
        self.rollout.validate()
    }

    /// Encodes the policy as a channel file: canonical JSON, with control characters escaped.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = canonical::value_of(self);
        file["schema"] = SCHEMA.into();
        canonical::escape_controls(canonical::encode(&file))
    }
}

#[cfg(test)]
mod tests;
