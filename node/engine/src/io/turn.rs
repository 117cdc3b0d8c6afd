//! A turn: one machine's permission to install in a rolling update.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::Product;
use updraft_protocol::node_status::Labels;
use updraft_protocol::time::UtcTime;

/// A seed's stored record of a machine's turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnRecord {
    /// The product that the machine installs. It may install others in the same turn.
    pub product: Product,
    pub version: Version,
    /// The machine's labels at the time of its request, which determine its groups.
    pub labels: Labels,
    pub since: UtcTime,
    /// Whether the seed has already reported the machine as missing, with an alarm that it holds its turn and has not
    /// reconnected.
    pub is_missed: bool,
}
