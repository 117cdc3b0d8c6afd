//! The machines of a repository, as they report to the seed.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use semver::Version;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use serde::{Deserialize, Serialize};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::outcome::InstallReport;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::views::Schema;
use crate::config::NodeRole;
pub use crate::engine::fleet::machine_status::MachineState;
pub(crate) use crate::engine::fleet::machine_status::MachineStatus;
pub(crate) use crate::engine::install::gates::{GateName, OpenedBy};

/// Machines in one answer. There are fewer if they say a lot.
pub(crate) const MAX_LISTED_NODES: u32 = 1_024;

/// Which machines to list: those that match everything that is set. The comments are the help of `updraft fleet`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FleetRequest {
    /// List at most N machines
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub limit: u32,
    /// How many machines to skip, for the next page.
    #[arg(skip)]
    #[serde(default)]
    pub offset: u32,
    /// What comes first
    #[arg(long, value_name = "ORDER", value_enum, default_value_t)]
    #[serde(default)]
    pub sort: FleetOrder,
    /// Only machines that do not run the release of their channel, with the reason, who can change that, and when they
    /// will update
    #[arg(long = "why")]
    #[serde(default)]
    pub outdated: bool,
    /// Only machines where each of these words is in the name, a label, a version or the reason
    #[arg(long, value_name = "WORDS")]
    #[serde(default)]
    pub search: Option<String>,
    /// Only the machine with this name or id, or with this end of the id (8 characters)
    #[arg(long, value_name = "NAME")]
    #[serde(default)]
    pub name: Option<String>,
    /// Only machines with this label, such as site=berlin
    #[arg(long, value_name = "KEY[=VALUE]")]
    #[serde(default)]
    pub label: Option<String>,
    /// Only machines that have joined with the ticket of this name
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
    /// Only machines in this state, such as current, failed, blocked, waiting or gone
    #[arg(long, value_name = "STATE", value_parser = parse_variant::<MachineState>)]
    #[serde(default)]
    pub state: Option<MachineState>,
    /// Only machines that this gate keeps from updating, such as hold, machine or rollout
    #[arg(long, value_name = "GATE", value_parser = parse_variant::<GateName>)]
    #[serde(default)]
    pub gate: Option<GateName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FleetOrder {
    /// Machines that need somebody
    #[default]
    State,
    /// By name
    Name,
    /// The oldest version
    Version,
    /// The longest silence
    Seen,
}

/// Reads one word of a list. The error names all of them.
fn parse_variant<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let word: StrDeserializer<'_, Error> = text.into_deserializer();
    T::deserialize(word)
}

/// `updraft fleet`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetView {
    pub schema: Schema,
    pub as_of: UtcTime,
    /// A peer knows only itself.
    pub role: NodeRole,
    pub nodes_known: u64,
    /// Those that the request asks for. `nodes` is one page of them.
    pub nodes_matching: u64,
    /// How many nodes are in which state. Each counts once.
    pub states: BTreeMap<MachineState, u64>,
    pub channels: Vec<FleetChannel>,
    pub paused: Vec<PausedRow>,
    pub nodes: Vec<FleetNode>,
}

/// The nodes that follow a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetChannel {
    pub product: Product,
    pub channel: Channel,
    /// The newest version first.
    pub counts: Vec<CountRow>,
    /// Why nodes do not run what the channel offers: the first 20 reasons, the most urgent first.
    pub reasons: Vec<ReasonRow>,
    /// How many of the nodes that are current had installed the release at which time.
    pub installed: Vec<(UtcTime, u64)>,
}

/// How many nodes run a version and are in a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRow {
    /// None: nothing that the seed knows.
    pub version: Option<Version>,
    pub state: MachineState,
    pub gate: Option<GateName>,
    pub nodes: u64,
}

/// Nodes that are kept from updating by the same thing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReasonRow {
    pub state: MachineState,
    pub gate: Option<GateName>,
    /// If all of them say the same.
    pub reason: Option<String>,
    pub nodes: u64,
    /// When the gate opens for the first and for the last of them.
    pub opens_first: Option<UtcTime>,
    pub opens_last: Option<UtcTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedRow {
    pub product: Product,
    pub channel: Channel,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetNode {
    pub peer_id: PeerId,
    pub name: Option<Label>,
    pub labels: Labels,
    /// The version of Updraft that it runs.
    pub agent: Option<Label>,
    /// The name of the ticket with which it has joined. None: this node does not know.
    pub ticket: Option<Label>,
    /// When that ticket ends. From then on, the machine gets nothing new.
    pub ticket_until: Option<UtcTime>,
    pub connected: bool,
    pub first_seen: UtcTime,
    pub last_seen: UtcTime,
    /// That of its product which needs somebody most. None: nothing is installed.
    pub state: Option<MachineState>,
    /// Since when its reports count for an automatic pause. None: they do not count yet.
    pub may_vote_since: Option<UtcTime>,
    pub products: Vec<FleetProduct>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetProduct {
    pub product: Product,
    pub channel: Channel,
    pub runs: Option<Version>,
    /// How the node stands with the release that its channel points to.
    #[serde(flatten)]
    pub now: MachineStatus,
    /// The last install.
    pub last: Option<InstallReport>,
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
