//! Traffic: rate limits, and bytes by source and purpose.

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::time::UtcTime;

use crate::engine::transfer::limits::EffectiveLimit;

/// Formats `bytes` as copies of `size_bytes`, such as `1.05`, rounded down.
pub(crate) fn format_copies(bytes: u64, size_bytes: u64) -> String {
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
    /// Maximum copies of an artifact that this node sends, in percent of one. `None` means no limit.
    pub egress_budget_percent: Option<u32>,
}

/// Traffic since the node started. The counters cover block payloads unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrafficView {
    /// Bytes received, without `bytes_unsolicited`. Each byte is also counted as duplicate, rejected or from a source,
    /// once its piece is complete.
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub bytes_out_http: u64,
    /// Bytes that this node already had, or had requested from another peer by then.
    pub bytes_duplicate: u64,
    /// Bytes of corrupt pieces.
    pub bytes_rejected: u64,
    /// Bytes of verified pieces from seeds.
    pub bytes_from_seed: u64,
    /// Bytes of verified pieces from peers.
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// Bytes that were already on the disk, and so were not fetched.
    pub bytes_reused: u64,
    /// Bytes that arrived without a request, and were dropped.
    pub bytes_unsolicited: u64,
    /// Bytes sent as the first copy of a piece.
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
    /// Bytes that were already on the disk, and so were not fetched.
    pub bytes_reused: u64,
    /// Bytes sent that are not part of a release: metadata, messages, encryption.
    pub bytes_out_overhead: u64,
    /// Traffic by release: at most 32, the newest last.
    pub releases: Vec<ReleaseTraffic>,
    /// Traffic of older releases and other files.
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

/// The combined traffic of a release's builds and patches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseTraffic {
    pub product: Product,
    pub version: String,
    #[serde(flatten)]
    pub moved: TrafficTotals,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrafficTotals {
    /// Machines that began to install the release. Only a seed knows this.
    pub installs: u64,
    /// The bytes of one full download for each of those machines.
    pub bytes_needed: u64,
    /// Bytes that this node has sent, including over HTTP.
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
    /// The base version if the artifact is a patch. `None` for the full release.
    pub patch_from: Option<String>,
    pub size_bytes: u64,
    /// Verified bytes that are on this node.
    pub bytes_done: u64,
    pub active: bool,
    pub rate_bytes_per_second: u64,
    /// Bytes of verified pieces from seeds.
    pub bytes_from_seed: u64,
    /// Bytes of verified pieces from peers.
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// Bytes that were already on the disk, and so were not fetched.
    pub bytes_reused: u64,
    /// Bytes that this node already had, or had requested from another peer by then.
    pub bytes_duplicate: u64,
    /// Bytes of corrupt pieces.
    pub bytes_rejected: u64,
    /// Bytes sent over HTTP, which `bytes_sent` does not include.
    pub bytes_sent_http: u64,
    pub bytes_sent: u64,
    /// Bytes sent as the first copy of a piece.
    pub bytes_sent_first: u64,
    /// The artifact's sources: at most 16, the largest first.
    pub sources: Vec<SourceRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRow {
    /// The peer id, or the URL of a web seed.
    pub peer_id: String,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_never_rounded_up() {
        let shown = [(0, 100), (105, 100), (1_999, 1_000), (5, 0)].map(|(bytes, size)| format_copies(bytes, size));
        assert_eq!(shown, ["0.00", "1.05", "1.99", "5.00"]);
    }
}
