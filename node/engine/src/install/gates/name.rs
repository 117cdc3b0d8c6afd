//! The gates by name, and who can open each.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use updraft_protocol::time::UtcTime;

/// A condition on installing a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateName {
    /// The channel exists and names a release.
    Channel,
    /// The release has a build for this platform and may appear on this channel.
    Platform,
    /// It is newer than what is installed, or the channel allows this downgrade.
    Version,
    /// It is not below the product's security floor.
    Floor,
    /// The installed version is new enough to step from, or another release leads there.
    MinFrom,
    /// The channel is not paused.
    Pause,
    /// The seed has not halted the offer.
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
    /// Every gate, in the order in which they are looked at.
    pub const ALL: [Self; 18] = [
        Self::Channel,
        Self::Platform,
        Self::Version,
        Self::MinFrom,
        Self::Floor,
        Self::Yank,
        Self::Quarantine,
        Self::Hold,
        Self::Machine,
        Self::Halt,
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

    /// Who can open it while it is closed. `opens_at`: when it opens, if that is known.
    pub fn opened_by(self, opens_at: Option<UtcTime>) -> OpenedBy {
        match self {
            Self::Rollout | Self::Window if opens_at.is_some() => OpenedBy::Time,
            Self::Consent | Self::Turn => OpenedBy::Time,
            Self::Window | Self::Quarantine | Self::Hold | Self::Machine | Self::Clock => OpenedBy::Machine,
            _ => OpenedBy::Seed,
        }
    }
}

/// Where a closed gate can be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpenedBy {
    /// It opens by itself.
    Time,
    Machine,
    Seed,
}

updraft_protocol::display_as_in_json!(GateName);
