//! Responses about the state of a node, and the `--json` output of the commands that show them.
//!
//! Scripts read this JSON. A field may be added. To rename a field or change its unit, raise the schema. An unknown
//! value is `null`, and never left out. The comments go into `docs/schemas/openapi.json`.

use std::path::PathBuf;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use updraft_config::NodeRole;
use updraft_engine::WebSeedView;
pub use updraft_engine::io::InstallState;
use updraft_engine::io::{HistoryRow, PeerBan};
pub use updraft_engine::peers::reachability::Reachability;
use updraft_engine::transfer::fetch::LinkView;
use updraft_protocol::digest::Digest;
use updraft_protocol::legacy::LabelStage;
pub use updraft_protocol::members::MemberRole;
pub use updraft_protocol::members::Refusal;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::failover::FailoverView;
use super::gc::DiskView;
use super::traffic::{ArtifactView, LifetimeView, LimitsView, TrafficView};

/// The version of the JSON format. Serialises as 1, and fails to deserialise from any other value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Schema;

impl Serialize for Schema {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(1)
    }
}

impl<'de> Deserialize<'de> for Schema {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u64::deserialize(deserializer)? {
            1 => Ok(Self),
            other => Err(D::Error::custom(format!(
                "the node answers in schema {other}, this updraft reads schema 1; use the version that the node runs"
            ))),
        }
    }
}

/// Deserialises an enum, and returns its default for an unknown variant. A node that updates itself may be newer than
/// the packaged command that reads its response.
fn if_known<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(deserializer: D) -> Result<T, D::Error> {
    serde_json::Value::deserialize(deserializer).map(|word| serde_json::from_value(word).unwrap_or_default())
}

/// Response to `updraft status`: the overall state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StatusView {
    pub schema: Schema,
    pub role: NodeRole,
    #[serde(deserialize_with = "if_known")]
    pub standing: MemberRole,
    /// The reason why a seed refuses to admit this node. `None` if the node is not refused.
    pub refused: Option<Refusal>,
    /// A warning, with advice, that another seed runs with the same keys as this seed. `None` if there is no such
    /// conflict.
    pub second_seed: Option<String>,
    pub peer_id: String,
    /// The name of the machine.
    pub name: Option<Label>,
    pub version: String,
    pub uptime_ms: u64,
    pub listen: Vec<String>,
    /// `ADDRESS:PORT` of the HTTP server, if it is on.
    pub http: Option<String>,
    pub connected_peers: u64,
    pub reachability: ReachabilityView,
    pub repository: RepositoryView,
    pub subscriptions: Vec<SubscriptionView>,
    pub transfer: TrafficView,
    pub lifetime: LifetimeView,
    /// Problems that an operator should solve, in sentences.
    pub warnings: Vec<String>,
    pub clock: Option<ClockView>,
    /// Whether the seed can sign metadata. `None` on a peer or a standby.
    pub signing: Option<SigningView>,
    pub limits: LimitsView,
    /// Disk usage. `None` shortly after the start.
    pub disk: Option<DiskView>,
    /// Traffic by artifact, for at most 32 artifacts: first those that are being fetched, then those with the most
    /// traffic.
    pub artifacts: Vec<ArtifactView>,
    pub web_seeds: Vec<WebSeedView>,
    /// The bucket, and the other seeds that share it. `None` on a peer, and on a seed without a bucket.
    pub failover: Option<FailoverView>,
}

/// The node's reachability for other peers (NAT traversal).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReachabilityView {
    #[serde(deserialize_with = "if_known")]
    pub state: Reachability,
    /// The public address of the node's NAT router, as a seed observes it. `None` if the node is not behind NAT.
    pub outer_address: Option<String>,
    /// The public address from which the router forwards a port to the node. Only with the setting `map_port`.
    pub forwarded_address: Option<String>,
    /// The reason why the router forwards no port to the node. Only with the setting `map_port`.
    pub forwarding_error: Option<String>,
    /// The number of hole punching attempts (introductions) that led to a connection.
    pub introductions_connected: u64,
    pub introductions_failed: u64,
}

/// The clock of the machine, compared with the times in signed metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClockView {
    /// Whether the clock is trusted. While it is not, nothing is installed and a seed does not sign.
    pub trusted: bool,
    pub now: UtcTime,
    pub not_before: UtcTime,
    pub reason: Option<String>,
}

/// A seed's ability to sign metadata: the state, and the reason for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SigningView {
    pub state: SigningState,
    pub reason: Option<String>,
}

/// Whether a seed can sign metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SigningState {
    Ready,
    /// The seed does not sign yet, because it is still querying its peers for newer metadata.
    Waiting,
    /// The seed refuses to sign until the operator acts: the clock is wrong, or the seed was restored from a backup and
    /// no peer has responded.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RepositoryView {
    /// The repository's id: the SHA-256 of the signed part of root version 1.
    pub id: Digest,
    /// The repository's fingerprint, for people to compare with the seed's.
    pub fingerprint: String,
    pub root_version: u64,
    /// Whether guests are admitted: everybody may fetch, without a ticket.
    pub admits_guests: bool,
    pub head: Option<HeadView>,
    /// Pairs of validly signed metadata files that contradict each other. Such a pair proves that keys of the
    /// repository were stolen, so nothing is installed until the keys are replaced.
    pub equivocations: Vec<EquivocationView>,
}

/// Two files of one role that contradict each other, both with valid signatures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EquivocationView {
    pub role: String,
    pub versions: [u64; 2],
    /// SHA-256 of the signed part of each file.
    pub sha256: [Digest; 2],
    pub text: String,
}

/// The newest metadata that the node has verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HeadView {
    pub timestamp_version: u64,
    pub signed_at: UtcTime,
    /// Expiry of the metadata, after which nothing is installed.
    pub expires_at: UtcTime,
    /// Whether the metadata is fresh: it has not expired, and the clock is trusted.
    pub fresh: bool,
    pub age_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SubscriptionView {
    pub product: Product,
    pub channel: Channel,
    pub platform: Platform,
    /// The install directory. `None` for a mirror.
    pub directory: Option<PathBuf>,
    /// The installed version or, for a mirror, the version that is completely downloaded.
    pub installed: Option<String>,
    /// The version that this node may install.
    pub offered: Option<String>,
    #[serde(deserialize_with = "if_known")]
    pub state: InstallState,
    pub reason: Option<String>,
    pub progress: Option<TransferProgress>,
    /// The conditions for an install, each with its verdict. `None` unless the request sets `explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gates: Option<Vec<GateView>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TransferProgress {
    pub bytes_done: u64,
    pub bytes_total: u64,
    pub bytes_from_seed: u64,
    pub bytes_from_peers: u64,
    pub bytes_from_web_seeds: u64,
    /// Bytes that were already on the disk, and so were not fetched.
    pub bytes_reused: u64,
    pub rate_bytes_per_second: u64,
}

/// A condition for an install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GateView {
    /// The name of the gate, such as `rollout`, `window` or `machine`.
    pub gate: String,
    #[serde(deserialize_with = "if_known")]
    pub verdict: GateVerdict,
    pub reason: String,
    pub opens_at: Option<UtcTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum GateVerdict {
    Open,
    /// The gate is closed now, and will open without an operator's action.
    Waiting,
    /// The gate is closed until an operator changes something.
    #[default]
    Closed,
}

/// Response to `updraft peers`: the connected and the banned peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PeersView {
    pub schema: Schema,
    pub peers: Vec<PeerRow>,
    /// Banned peers, sorted by the end of their ban.
    pub banned: Vec<PeerBan>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PeerRow {
    pub peer_id: PeerId,
    /// The address of the connection, then the listen addresses that the peer advertises.
    pub addresses: Vec<String>,
    pub outbound: bool,
    /// Whether a neighbour introduced the two peers, so that they connected through their routers by hole punching.
    pub introduced: bool,
    #[serde(deserialize_with = "if_known")]
    pub standing: MemberRole,
    /// The name and version of the peer's program, as reported by the peer.
    pub agent: String,
    pub connected_ms: u64,
    #[serde(flatten)]
    pub link: LinkView,
    pub bytes_control_in: u64,
    pub bytes_control_out: u64,
    /// Whether the peer is exempt from rate limits, because it is in the local network.
    pub lan_exempt: bool,
    /// The peer's score. Negative if the peer misbehaved.
    pub score: i64,
}

/// Response to `updraft releases`: the releases that the node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReleasesView {
    pub schema: Schema,
    /// Sorted by product, the newest version first.
    pub releases: Vec<ReleaseRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReleaseRow {
    pub product: Product,
    pub version: String,
    pub platform: Platform,
    pub channels: Vec<Channel>,
    pub size_bytes: u64,
    pub content_bytes: u64,
    pub format: String,
    pub sha256: Digest,
    /// The percentage of nodes that may install the release now. If the release is in several channels, the largest of
    /// their percentages.
    pub rollout_percent: u8,
    /// Rollout stages by label: nodes with one of these labels may install the release now, whatever `rollout_percent`
    /// says.
    pub rollout_labels: Vec<LabelStage>,
    /// Whether the release is critical: nodes install it without waiting for their maintenance window.
    pub critical: bool,
    /// Verified bytes that are on this node.
    pub bytes_local: u64,
    /// Bytes that this node has sent since it started.
    pub bytes_sent: u64,
    pub notes: Option<String>,
}

/// Response to `updraft history`: entries of the node's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HistoryView {
    pub schema: Schema,
    pub entries: Vec<HistoryRow>,
}
