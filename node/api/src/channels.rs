//! Requests and responses about channel policies.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_engine::fleet::impact::ChangeImpact;
use updraft_engine::fleet::rollout_summary::RolloutSummary;
use updraft_engine::fleet::tally::InstallTally;
use updraft_engine::publish::policy::ChannelChange;
use updraft_protocol::legacy::ReleasePointer;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::ChannelPolicy;

use super::views::Schema;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    pub product: Product,
    pub channel: Channel,
    pub change: ChannelChange,
    /// Only report what would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Response to `updraft channel show`: the policies of channels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChannelsView {
    pub schema: Schema,
    pub channels: Vec<ChannelRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChannelRow {
    pub product: Product,
    pub channel: Channel,
    /// The newest offer, in the fields that responses have had since 0.1.0.
    #[serde(flatten)]
    pub pointer: ReleasePointer,
    /// The channel's signed policy. Fields that have their default value are left out of the JSON.
    #[serde(flatten)]
    pub policy: ChannelPolicy,
    /// The percentage of nodes that may install the channel's release now, unless the channel is paused.
    pub rollout_percent: u8,
    /// The security floor: nodes install nothing older.
    pub floor: Option<Version>,
    /// Counts of the install outcomes that nodes have reported. `None` unless the responding node is a seed.
    pub outcomes: Option<InstallTally>,
    /// The health of the channel, and each offer with its stages. `None` in the response to a change, and from a node
    /// with 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<RolloutSummary>,
}

/// Response to a change of a channel's policy: `updraft assign`, `unassign`, `channel set`, `promote`, `rollback`, `pause`,
/// `resume`, `advance` and `yank`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChannelChangeView {
    pub schema: Schema,
    pub channel: ChannelRow,
    pub changes: Vec<String>,
    pub warnings: Vec<String>,
    /// The machines that an assignment, a rollback or a yank affects, by effect. `None` for other changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affected: Option<ChangeImpact>,
    /// Whether a person should confirm the change first.
    #[serde(default)]
    pub needs_confirmation: bool,
    pub dry_run: bool,
    /// The version of the metadata that announces the change. `None` for a dry run, and for a pause or its end
    /// that only a brake announces.
    pub timestamp_version: Option<u64>,
}
