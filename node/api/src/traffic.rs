//! Traffic: rate limits, and bytes by source and purpose.

use serde::{Deserialize, Serialize};
use updraft_engine::transfer::limits::EffectiveLimit;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::time::UtcTime;

/// Formats the number of copies of a file of `size_bytes` that `bytes` amounts to, rounded down to two decimals, such
/// as `1.05`.
pub fn format_copies(bytes: u64, size_bytes: u64) -> String {
    let hundredths = u128::from(bytes) * 100 / u128::from(size_bytes.max(1));
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}

/// The rate limits that apply now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LimitsView {
    pub upload: EffectiveLimit,
    pub download: EffectiveLimit,
    /// Whether peers in the local network are exempt from the rate limits.
    pub lan_exempt: bool,
    /// Limit on how much of each artifact this node uploads, in percent of the artifact's size. `None` means no limit.
    pub egress_budget_percent: Option<u32>,
}

/// Traffic since the node started. The counters cover block payloads unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TrafficView {
    /// Bytes of requested blocks that were received. When a piece is complete, its bytes are also added to
    /// `bytes_duplicate`, `bytes_rejected` or one of the `bytes_from_*` fields.
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub bytes_out_http: u64,
    /// Bytes received that this node already had, or had meanwhile requested from another peer.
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
    /// Bytes sent in the first upload of each piece. Equals `bytes_out` minus repeated uploads.
    pub bytes_out_first: u64,
    pub bytes_control_in: u64,
    pub bytes_control_out: u64,
    /// Bytes received other than block payloads: control messages, metadata, framing and encryption.
    pub bytes_overhead_in: u64,
    pub bytes_overhead_out: u64,
    /// All bytes received on TCP connections. QUIC is not counted.
    pub bytes_wire_in: u64,
    pub bytes_wire_out: u64,
}

/// The traffic of a node since it was set up, over all restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
    /// The combined traffic of everything that `releases` does not list: older releases and other files.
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
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReleaseTraffic {
    pub product: Product,
    pub version: String,
    #[serde(flatten)]
    pub moved: TrafficTotals,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TrafficTotals {
    /// The number of machines that began to install the release. Only a seed knows this number.
    pub installs: u64,
    /// Bytes that full downloads of the release would take, summed over all machines that began to install it.
    pub bytes_needed: u64,
    /// Bytes that this node has sent, including over HTTP.
    pub bytes_sent: u64,
}

/// The traffic of one artifact since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArtifactView {
    pub sha256: Digest,
    /// The product that the artifact belongs to. `None` if no release in the current metadata uses the artifact.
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
    /// Bytes received that this node already had, or had meanwhile requested from another peer.
    pub bytes_duplicate: u64,
    /// Bytes of corrupt pieces.
    pub bytes_rejected: u64,
    /// Bytes sent over HTTP, which `bytes_sent` does not include.
    pub bytes_sent_http: u64,
    pub bytes_sent: u64,
    /// Bytes sent in the first upload of each piece. Equals `bytes_sent` minus repeated uploads.
    pub bytes_sent_first: u64,
    /// The peers and web seeds that the artifact was downloaded from: at most 16, sorted by bytes, the most first.
    pub sources: Vec<SourceRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
