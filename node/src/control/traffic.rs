//! Traffic: rate limits, and bytes by source and purpose.

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::time::UtcTime;

use crate::engine::transfer::limits::EffectiveLimit;

/// How many copies of `size_bytes` these bytes are, for people: `1.05`, rounded down.
pub(crate) fn copies(bytes: u64, size_bytes: u64) -> String {
    let hundredths = u128::from(bytes) * 100 / u128::from(size_bytes.max(1));
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}

/// The rate limits that apply now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LimitsView {
    pub upload: EffectiveLimit,
    pub download: EffectiveLimit,
    /// The limits do not apply to peers in the local network.
    pub lan_exempt: bool,
    /// The most copies of an artifact that this node sends, in percent of one. None: no limit.
    pub egress_budget_percent: Option<u32>,
}

/// Traffic since the node started. Bytes are those of blocks, if nothing else is said.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrafficView {
    /// Without `bytes_unsolicited`. Each byte is also counted as duplicate, rejected or from a source, once its piece
    /// is complete.
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub bytes_out_http: u64,
    /// This node had them already, or had requested them from another peer by then.
    pub bytes_duplicate: u64,
    /// Of pieces that were wrong.
    pub bytes_rejected: u64,
    /// Of pieces that were right.
    pub bytes_from_seed: u64,
    /// Of pieces that were right.
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// On the disk already, so that they were not fetched.
    pub bytes_reused: u64,
    /// Received without a request, and dropped.
    pub bytes_unsolicited: u64,
    /// The first copy of each piece.
    pub bytes_out_first: u64,
    pub bytes_control_in: u64,
    pub bytes_control_out: u64,
    /// Everything but blocks: control, metadata, framing, encryption.
    pub bytes_overhead_in: u64,
    pub bytes_overhead_out: u64,
    /// All bytes of TCP connections. QUIC is not counted.
    pub bytes_wire_in: u64,
    pub bytes_wire_out: u64,
}

/// The traffic of a node since it was set up, over all restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifetimeView {
    pub since: UtcTime,
    pub bytes_from_seed: u64,
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// On the disk already, so that they were not fetched.
    pub bytes_reused: u64,
    /// Sent, and no part of a release: metadata, messages, encryption.
    pub bytes_out_overhead: u64,
    /// At most 32, the newest last.
    pub releases: Vec<ReleaseTraffic>,
    /// Older releases, and other files.
    pub others: TrafficTotals,
}

impl LifetimeView {
    pub fn new(since: UtcTime) -> Self {
        Self {
            since,
            bytes_from_seed: 0,
            bytes_from_peers: 0,
            bytes_from_web_seeds: 0,
            bytes_reused: 0,
            bytes_out_overhead: 0,
            releases: Vec::new(),
            others: TrafficTotals::default(),
        }
    }
}

/// A release, its builds and the patches to it together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseTraffic {
    pub product: Product,
    pub version: String,
    #[serde(flatten)]
    pub moved: TrafficTotals,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrafficTotals {
    /// Machines that began to install it. Only a seed knows.
    pub installs: u64,
    /// What one whole download for each of them has.
    pub bytes_needed: u64,
    /// What this node has sent, over HTTP, too.
    pub bytes_sent: u64,
}

/// The traffic of one artifact since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactView {
    pub sha256: Digest,
    /// None if no release in the current metadata uses the artifact.
    pub product: Option<Product>,
    pub version: Option<String>,
    pub platform: Option<Platform>,
    /// It is a patch from this version. None: it is the release itself.
    pub patch_from: Option<String>,
    pub size_bytes: u64,
    /// Verified bytes that are on this node.
    pub bytes_done: u64,
    pub active: bool,
    pub rate_bytes_per_second: u64,
    /// Of pieces that were right.
    pub bytes_from_seed: u64,
    /// Of pieces that were right.
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// On the disk already, so that they were not fetched.
    pub bytes_reused: u64,
    /// This node had them already, or had requested them from another peer by then.
    pub bytes_duplicate: u64,
    /// Of pieces that were wrong.
    pub bytes_rejected: u64,
    /// Not included in `bytes_sent`.
    pub bytes_sent_http: u64,
    pub bytes_sent: u64,
    /// The first copy of each piece.
    pub bytes_sent_first: u64,
    /// At most 16, the largest first.
    pub sources: Vec<SourceRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRow {
    /// For a web seed: its URL.
    pub peer_id: String,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_never_rounded_up() {
        let shown = [(0, 100), (105, 100), (1_999, 1_000), (5, 0)].map(|(bytes, size)| copies(bytes, size));
        assert_eq!(shown, ["0.00", "1.05", "1.99", "5.00"]);
    }
}
