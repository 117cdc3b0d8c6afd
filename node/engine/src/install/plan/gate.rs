//! Gates: the conditions on an install, and the party that can open each.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use updraft_protocol::time::UtcTime;

use super::GateReason;

/// The state of one gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gate {
    pub name: GateName,
    pub open: bool,
    pub reason: GateReason,
    /// The time at which a closed gate opens or is checked again, if that is known.
    pub opens_at: Option<UtcTime>,
}

impl Gate {
    /// The party that can open this gate while it is closed.
    pub fn opened_by(&self) -> OpenedBy {
        let is_unreached = matches!(self.reason, GateReason::NoStage(..));
        if is_unreached { OpenedBy::Seed } else { self.name.opened_by(self.opens_at) }
    }

    /// Whether a release may be unpacked while this gate is closed, and wait for the switch.
    pub(super) fn delays_only_the_switch(&self) -> bool {
        matches!(self.name, GateName::Window | GateName::Consent | GateName::Turn)
            || self.reason == GateReason::AwaitingMetadata
    }
}

/// A condition on installing a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum GateName {
    /// The channel exists and names a release.
    Channel,
    /// The release has a build for this platform and may appear on this channel.
    Platform,
    /// The release is newer than what is installed, or the channel allows this downgrade.
    Version,
    /// The release is not below the product's security floor, nor below an irreversible release that has run here.
    Floor,
    /// The installed version is new enough to step from, or another release leads there.
    MinFrom,
    /// The channel is not paused.
    Pause,
    /// The seed has not halted the release.
    Halt,
    /// The release was not yanked.
    Yank,
    /// The wall clock can be believed.
    Clock,
    /// The rollout has reached this node.
    Rollout,
    /// A maintenance window is open.
    Window,
    /// This artifact did not fail here.
    Quarantine,
    /// No operator keeps it from being installed.
    Hold,
    /// Nothing on this machine is in its way, such as a full disk or a missing right.
    Machine,
    /// The signed metadata is fresh enough to act on.
    Freshness,
    /// No key that vouches for it is known to have signed two contradicting files.
    Equivocation,
    /// No program of the machine says that it must not be disturbed now.
    Consent,
    /// Few enough other machines of its group install now.
    Turn,
}

impl GateName {
    /// Every gate, in the order in which they are shown.
    pub const ALL: [Self; 18] = [
        Self::Channel,
        Self::Platform,
        Self::Version,
        Self::MinFrom,
        Self::Floor,
        Self::Yank,
        Self::Quarantine,
        Self::Hold,
        Self::Halt,
        Self::Machine,
        Self::Pause,
        Self::Clock,
        Self::Rollout,
        Self::Window,
        Self::Freshness,
        Self::Equivocation,
        Self::Consent,
        Self::Turn,
    ];

    /// The gate with this name in JSON; `None` for one of a later version of Updraft.
    pub fn parse(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    /// The party that can open the gate while it is closed. `opens_at` is the time at which it opens, if known.
    pub fn opened_by(self, opens_at: Option<UtcTime>) -> OpenedBy {
        match self {
            Self::Window | Self::Freshness if opens_at.is_some() => OpenedBy::Time,
            Self::Rollout | Self::Consent | Self::Turn => OpenedBy::Time,
            Self::Window | Self::Quarantine | Self::Hold | Self::Machine | Self::Clock => OpenedBy::Machine,
            _ => OpenedBy::Seed,
        }
    }

    /// Whether an older offer is considered while this gate is closed for a newer one.
    pub(super) fn rules_out_offer(self) -> bool {
        use GateName::{Floor, Halt, Hold, MinFrom, Pause, Platform, Quarantine, Rollout};
        matches!(self, Platform | MinFrom | Floor | Quarantine | Hold | Halt | Pause | Rollout)
    }
}

/// The party that can open a closed gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OpenedBy {
    /// The gate opens by itself.
    Time,
    Machine,
    Seed,
}

updraft_protocol::display_as_in_json!(GateName);
