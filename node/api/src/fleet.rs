//! The machines of a repository, as they report to the seed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::{Args, ValueEnum};
use semver::Version;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use serde::{Deserialize, Serialize};
use updraft_config::NodeRole;
pub use updraft_engine::fleet::machine_status::MachineState;
pub use updraft_engine::fleet::machine_status::MachineStatus;
pub use updraft_engine::install::plan::{GateName, OpenedBy};
use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::outcome::{HealthFault, InstallReport, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::views::Schema;

/// Maximum number of machines in one response. A page holds fewer if their entries are large.
pub const MAX_LISTED_NODES: u32 = 1_024;

/// A query for the machines that match all filters that are set. The field comments are the help of `updraft fleet`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct FleetRequest {
    /// List at most N machines
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub limit: u32,
    /// The number of machines to skip, for pagination.
    #[arg(skip)]
    #[serde(default)]
    pub offset: u32,
    /// The sort order
    #[arg(long, value_name = "ORDER", value_enum, default_value_t)]
    #[serde(default)]
    pub sort: FleetOrder,
    /// Only outdated and unhealthy machines, each with the reason, the output of a failure, who must act, and when it
    /// will update
    #[arg(long = "why")]
    #[serde(default)]
    pub outdated: bool,
    /// Only machines that match all of these words. A word can match the name, a label, a version or the reason for the
    /// machine's state
    #[arg(long, value_name = "WORDS")]
    #[serde(default)]
    pub search: Option<String>,
    /// Only the machine with this name or id, or with these last 8 characters of the id
    #[arg(long, value_name = "NAME")]
    #[serde(default)]
    pub name: Option<String>,
    /// Only machines with this label, such as site=berlin, 'site=berlin and type=kiosk' or 'all except site=paris'
    #[arg(long, value_name = "KEY[=VALUE]")]
    #[serde(default)]
    pub label: Option<String>,
    /// Only machines that enrolled with the ticket of this name
    #[arg(long, value_name = "NAME")]
    #[serde(default)]
    pub ticket: Option<Label>,
    /// Only machines with this product
    #[arg(long, value_name = "PRODUCT")]
    #[serde(default)]
    pub product: Option<Product>,
    /// Only machines that follow this channel
    #[arg(long, value_name = "CHANNEL")]
    #[serde(default)]
    pub channel: Option<Channel>,
    /// Only machines that run this version
    #[arg(long, value_name = "VERSION")]
    #[serde(default)]
    pub version: Option<Version>,
    /// Only machines in this state, such as current, unhealthy, failed, blocked, waiting or gone
    #[arg(long, value_name = "STATE", value_parser = parse_variant::<MachineState>)]
    #[serde(default)]
    pub state: Option<MachineState>,
    /// Only machines that this gate blocks, such as hold, machine or rollout
    #[arg(long, value_name = "GATE", value_parser = parse_variant::<GateName>)]
    #[serde(default)]
    pub gate: Option<GateName>,
    /// The ticket of a remote operator, who sees only its products and channels.
    #[arg(skip)]
    #[serde(skip)]
    pub scope: Option<Box<TicketClaims>>,
}

impl FleetRequest {
    pub fn may_see(&self, product: &Product, channel: &Channel) -> bool {
        self.scope.as_ref().is_none_or(|claims| claims.covers_channel(product, channel))
    }

    /// Whether the requester may not see all products.
    pub fn is_scoped(&self) -> bool {
        self.scope.as_ref().is_some_and(|claims| !claims.products.is_empty())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FleetOrder {
    /// Machines that need attention first
    #[default]
    State,
    /// By name
    Name,
    /// Oldest version first
    Version,
    /// Least recently seen first
    Seen,
}

/// Parses the name of an enum variant. The error lists all valid names.
///
/// # Errors
///
/// If no variant has that name.
pub fn parse_variant<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let word: StrDeserializer<'_, Error> = text.into_deserializer();
    T::deserialize(word)
}

/// Response to `updraft fleet`: a summary of the machines, and one page of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FleetView {
    pub schema: Schema,
    pub as_of: UtcTime,
    /// The role of the responding node. A peer knows only itself.
    pub role: NodeRole,
    pub nodes_known: u64,
    /// The number of nodes that match the query. The field `nodes` holds one page of the matches.
    pub nodes_matching: u64,
    /// The number of nodes in each state. Each node counts once.
    pub states: BTreeMap<MachineState, u64>,
    pub channels: Vec<FleetChannel>,
    pub paused: Vec<PausedRow>,
    pub nodes: Vec<FleetNode>,
}

/// Summary of the nodes that follow one channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FleetChannel {
    pub product: Product,
    pub channel: Channel,
    /// Node counts by version and state, the newest version first.
    pub counts: Vec<CountRow>,
    /// The reasons why nodes are outdated: at most 20, the most urgent first.
    pub reasons: Vec<ReasonRow>,
    /// Install progress over time: each entry is a time, and the number of up-to-date nodes that had installed the
    /// release by then.
    pub installed: Vec<(UtcTime, u64)>,
}

/// The number of nodes with one version and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CountRow {
    /// The version that the counted nodes run. `None` if they run no version that the seed knows.
    pub version: Option<Version>,
    pub state: MachineState,
    pub gate: Option<GateName>,
    pub nodes: u64,
}

/// A group of nodes whose update is prevented by the same blocker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReasonRow {
    pub state: MachineState,
    pub gate: Option<GateName>,
    /// The reason that the nodes of the group report. `None` unless all report the same reason.
    pub reason: Option<String>,
    pub nodes: u64,
    /// The earliest time at which the blocking gate lets a node of the group install.
    pub opens_first: Option<UtcTime>,
    pub opens_last: Option<UtcTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PausedRow {
    pub product: Product,
    pub channel: Channel,
    /// The newest release, if it is halted and the channel is not paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halted: Option<Version>,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FleetNode {
    pub peer_id: PeerId,
    pub name: Option<Label>,
    /// The name that the node reports, if the seed has another one for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimed_name: Option<Label>,
    pub labels: Labels,
    /// The version of Updraft that the node runs.
    pub agent: Option<Label>,
    /// The node's operating system and processor; `None` for a node with 0.1.0.
    #[serde(default)]
    pub platform: Option<Platform>,
    /// The IP address from which the node connected last.
    #[serde(default)]
    pub address: Option<IpAddr>,
    /// The name of the ticket that the node enrolled with. `None` if the responding node does not know it.
    pub ticket: Option<Label>,
    /// Expiry of the ticket that the node enrolled with. From then on, the machine gets no updates.
    pub ticket_until: Option<UtcTime>,
    pub connected: bool,
    pub first_seen: UtcTime,
    pub last_seen: UtcTime,
    /// The most urgent state among the node's products. `None` if nothing is installed.
    pub state: Option<MachineState>,
    /// The time since which the node has a vote in halting a rollout: its failure reports count towards an automatic
    /// halt. `None` if it installs nothing.
    pub may_vote_since: Option<UtcTime>,
    pub products: Vec<FleetProduct>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FleetProduct {
    pub product: Product,
    pub channel: Channel,
    pub runs: Option<Version>,
    /// The node's current status with regard to the release that its channel offers.
    #[serde(flatten)]
    pub now: MachineStatus,
    /// The node's report on its most recent install of the product.
    pub last: Option<InstallReport>,
    /// The fault of the running release; `None` unless it fails its health check.
    #[serde(default)]
    pub unhealthy: Option<HealthFault>,
    /// The results of recent releases on the node, oldest first.
    #[serde(default)]
    pub results: Vec<InstallResult>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unknown_state_lists_the_valid_ones() {
        assert_eq!(parse_variant("hold"), Ok(GateName::Hold));
        let error = parse_variant::<MachineState>("nonsense").expect_err("unknown").to_string();
        assert!(["current", "failed", "offline", "waiting"].iter().all(|state| error.contains(state)), "{error}");
    }
}
