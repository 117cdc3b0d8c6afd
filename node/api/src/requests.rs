//! The requests that have only a few fields.
//!
//! Scripts use this JSON, so names and units do not change. A node rejects a request with an unknown field, because
//! handling half of a request may do harm.

use std::path::PathBuf;

use clap::Args;
use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_engine::io::MachineChange;
use updraft_protocol::names::{Channel, Platform, Product, optional_version_from_json, parse_version};

/// Maximum length of the reason that an operator gives for a hold, in bytes. Keeps status responses small.
pub const MAX_REASON_BYTES: usize = 512;

/// A request to retire releases. The field comments are the help of `updraft retire`.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RetireRequest {
    /// The product
    #[arg(value_name = "PRODUCT")]
    pub product: Product,
    /// Retire only these versions
    #[arg(value_name = "VERSION", value_parser = parse_version, conflicts_with = "keep")]
    #[serde(default)]
    pub versions: Vec<Version>,
    /// Keep the newest N versions and those that a channel needs, and retire the rest [default: 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[serde(default)]
    pub keep: Option<u32>,
    /// Only show what would be removed
    #[arg(long)]
    #[serde(default)]
    pub dry_run: bool,
    /// The publisher's key, or a directory with it [default: the keys in the data directory]
    #[arg(long, visible_alias = "keys", value_name = "FILE|DIR")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StatusRequest {
    #[serde(default)]
    pub explain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PeersRequest {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ReleasesRequest {
    #[serde(default)]
    pub product: Option<Product>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct FetchRequest {
    pub product: Product,
    /// The version to fetch. Defaults to the version that the node would install.
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
    /// The platform of the build to fetch. Defaults to the node's own platform.
    #[serde(default)]
    pub platform: Option<Platform>,
    /// Path to which the artifact is copied. The artifact also stays in the node's store.
    #[serde(default)]
    pub output: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct InstallRequest {
    pub product: Product,
    /// The version to install. Defaults to the version that the channel offers.
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
    /// Install without waiting for the staged rollout, maintenance windows, the pre-install hook or a turn in a
    /// rolling update. Whatever this flag says, an install request ends a quarantine, and a hold on the requested
    /// version.
    #[serde(default)]
    pub now: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    pub product: Product,
    /// The channel whose install is rolled back. Needed if the machine follows several channels of the product.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<Channel>,
    /// The version to roll back to. Defaults to the previous version.
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub to: Option<Version>,
    /// Put a hold on the version that is rolled back, so that it is not installed again.
    #[serde(default = "yes")]
    pub hold: bool,
    /// Accept a release that is yanked or below the security floor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct HoldRequest {
    pub product: Product,
    /// The version to hold. `None` blocks every update.
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
    /// The operator's reason for the hold, at most `MAX_REASON_BYTES` long.
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct UnholdRequest {
    pub product: Product,
    /// The version whose hold is removed. `None` removes all holds.
    #[serde(default, deserialize_with = "optional_version_from_json")]
    pub version: Option<Version>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct HistoryRequest {
    #[serde(default)]
    pub product: Option<Product>,
    /// Maximum number of entries. The newest come first.
    pub limit: u32,
    /// Only the entries that name an actor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EventsRequest {
    #[serde(default)]
    pub follow: bool,
    /// Start after the event with this number. None: start with the oldest that the node remembers.
    #[serde(default)]
    pub since: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TicketsRequest {
    /// The number of entries to skip, for pagination.
    #[serde(default)]
    pub offset: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeMachineRequest {
    /// The machine: its peer id, the last characters of that id, or its name.
    pub node: String,
    pub change: MachineChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct UnbanRequest {
    pub peer: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TrustClockRequest {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TrustMetadataRequest {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TestAlarmRequest {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct GcRequest {
    /// Only report what would be removed.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct VerifyRequest {
    pub product: Product,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ChannelsRequest {
    #[serde(default)]
    pub product: Option<Product>,
    #[serde(default)]
    pub channel: Option<Channel>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ForgetNodeRequest {
    /// The node to remove: its peer id, the last characters of that id, or its name.
    pub node: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EndTurnRequest {
    /// The machine whose turn ends: its peer id, the last characters of that id, or its name.
    pub node: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    pub path: PathBuf,
}

fn yes() -> bool {
    true
}
