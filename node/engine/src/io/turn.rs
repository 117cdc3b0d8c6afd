//! A machine that may install, while others of its group wait.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::Product;
use updraft_protocol::node_status::Labels;
use updraft_protocol::time::UtcTime;

/// What a seed stores of the turn of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnRecord {
    /// What it installs. It may install more in the same turn.
    pub product: Product,
    pub version: Version,
    /// Of the machine when it asked: they tell its groups.
    pub labels: Labels,
    pub since: UtcTime,
    /// The operator was told that it does not come back.
    pub is_missed: bool,
}
