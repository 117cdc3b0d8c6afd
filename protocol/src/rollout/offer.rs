//! An offer: one release on a channel, with a staged rollout of its own.

use std::fmt;
use std::str::FromStr;

use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{InvalidSelector, MachineSelector, PERCENTILE_STEPS};
use crate::canonical::is_default;
use crate::names::version_from_json;
use crate::node_status::Labels;
use crate::time::UtcTime;

/// One release on a channel, and the progress of its rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Offer {
    #[serde(deserialize_with = "version_from_json")]
    pub version: Version,
    /// Time at which the channel began to offer the release. Earlier failures do not count against it.
    pub since: UtcTime,
    pub stages: Vec<RolloutStage>,
    /// The number of stages that were open when the policy was signed. The clock may have opened more since:
    /// [`ChannelPolicy::open_stages`](super::ChannelPolicy::open_stages).
    pub open: usize,
    /// Time at which the last of these stages opened, or at which the rollout began. A pause postpones it.
    pub opened_at: UtcTime,
    /// Time at which that stage had its first success, from which the soak time counts. A pause postpones it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub passed_at: Option<UtcTime>,
    /// The reason for which the seed has halted the offer; `None` if it is not halted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub halt_reason: Option<String>,
    /// Time at which an operator last resumed the offer. Earlier failures are forgiven.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resumed_at: Option<UtcTime>,
    /// Whether machines that run a higher version install this one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allows_downgrade: bool,
    /// Fields of a later version of Updraft, which are preserved when the policy is signed again.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// One stage of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RolloutStage {
    pub to: StageTarget,
    /// Seconds from the first success of the stage before (its soak time) until this stage opens. For the first stage,
    /// seconds from the start of the rollout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delay_s: u64,
    /// The earliest time at which the stage opens.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_before: Option<UtcTime>,
}

/// The machines that a stage reaches. In JSON, a string such as `10` or `ring=lab`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StageTarget {
    /// This percentage of all machines, 0 to 100.
    Percent(u8),
    Labelled(MachineSelector),
}

impl Offer {
    /// An offer whose rollout begins at `start`. No stage is open before
    /// [`ChannelPolicy::catch_up`](super::ChannelPolicy::catch_up).
    pub fn new(version: Version, stages: Vec<RolloutStage>, start: UtcTime) -> Self {
        Self {
            version,
            since: start,
            stages,
            open: 0,
            opened_at: start,
            passed_at: None,
            halt_reason: None,
            resumed_at: None,
            allows_downgrade: false,
            unknown: Map::new(),
        }
    }

    /// An offer that is open to all machines, and has no result yet.
    pub fn to_all(version: Version, now: UtcTime) -> Self {
        let everybody = RolloutStage { to: StageTarget::EVERYBODY, delay_s: 0, not_before: None };
        Self { open: 1, ..Self::new(version, vec![everybody], now) }
    }

    /// The index of the earliest stage that matches a machine; `None` if no stage does.
    pub fn stage_of(&self, percentile: u16, labels: &Labels) -> Option<usize> {
        self.stages.iter().position(|stage| stage.to.includes(percentile, labels))
    }

    /// Opens the next stage, if there is one.
    pub fn open_next(&mut self, at: UtcTime) {
        if self.open < self.stages.len() {
            self.open += 1;
            self.opened_at = at;
            self.passed_at = None;
        }
    }
}

impl RolloutStage {
    /// The time at which the stage is due, if its delay begins at `start`.
    pub fn due_after(&self, start: UtcTime) -> UtcTime {
        let due = start.plus_seconds(i64::try_from(self.delay_s).unwrap_or(i64::MAX));
        self.not_before.map_or(due, |not_before| due.max(not_before))
    }
}

impl StageTarget {
    pub const EVERYBODY: Self = Self::Percent(100);

    /// The percentage of a stage that is not by label.
    pub fn percent(&self) -> Option<u8> {
        match self {
            Self::Percent(percent) => Some(*percent),
            Self::Labelled(_) => None,
        }
    }

    /// The selector of a stage by label.
    pub fn selector(&self) -> Option<&MachineSelector> {
        match self {
            Self::Percent(_) => None,
            Self::Labelled(selector) => Some(selector),
        }
    }

    /// Whether the stage matches a machine with this rollout percentile and these labels.
    pub fn includes(&self, percentile: u16, labels: &Labels) -> bool {
        match self {
            Self::Percent(percent) => percentile < u16::from(*percent) * (PERCENTILE_STEPS / 100),
            Self::Labelled(selector) => selector.includes(labels),
        }
    }
}

impl FromStr for StageTarget {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        let digits = text.trim_end_matches('%');
        let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
        if let Some(percent) = digits.parse().ok().filter(|percent| is_number && *percent <= 100) {
            return Ok(Self::Percent(percent));
        }
        let selector: MachineSelector = text.parse()?;
        Ok(if selector == MachineSelector::all() { Self::EVERYBODY } else { Self::Labelled(selector) })
    }
}

impl fmt::Display for StageTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(percent) => percent.fmt(f),
            Self::Labelled(selector) => selector.fmt(f),
        }
    }
}

crate::json_as_text!(StageTarget);
