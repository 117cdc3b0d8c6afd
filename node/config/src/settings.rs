//! Every setting of a node: its key in the configuration file, its flag, its help and its type.
//!
//! To add one, add a field here, a field with its default in [`NodeConfig`](super::NodeConfig), and a row in
//! `docs/settings.md`. `config show`, `config check` and suggestions for misspelt keys follow from that.

use std::path::PathBuf;

use clap::Args;
use serde::Deserialize;
use updraft_protocol::names::Platform;
use updraft_protocol::node_status::{Label, Labels};

use super::bucket::BucketOrOff;
use super::limits::{LimitWindow, MaintenanceWindow};
use super::notify::NotifyTarget;
use super::text::{
    DurationMs, EgressBudget, ExternalAddress, ListenAddress, RateLimit, SiteName, SizeLimit, SocketOrOff, TicketText,
    ZoneName,
};
use super::web_seed::WebSeedUrl;
use super::{AssignedTemplate, ContainerEngine, NodeRole, SubscriptionConfig, text};

/// Settings that a running node applies when it reads its configuration again (SIGHUP). Others need a restart.
pub const APPLIED_AT_RUNTIME: [&str; 11] = [
    "name",
    "labels",
    "report_output",
    "cache_limit",
    "upload_limit",
    "download_limit",
    "lan_exempt",
    "time_zone",
    "limit_windows",
    "egress_budget",
    "maintenance_windows",
];

/// The settings from one source, either flags or the configuration file. A field is `None` if the source omits it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConfigLayer {
    /// The data directory, which holds the configuration file.
    #[arg(skip)]
    #[serde(skip)]
    pub data_dir: Option<PathBuf>,
    /// The role inferred from the data directory, used if neither a flag nor the file sets one.
    #[arg(skip)]
    #[serde(skip)]
    pub default_role: Option<NodeRole>,
    /// The node's role: seed or peer.
    #[arg(skip)]
    pub role: Option<NodeRole>,
    /// The join ticket.
    #[arg(skip)]
    pub ticket: Option<TicketText>,
    /// The name of this machine in `updraft fleet` [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Label>,
    /// Labels of this machine, for canary stages, rolling updates and assignments, such as site=berlin,ring=lab
    #[arg(long, value_name = "KEY=VALUE,...", value_parser = text::parse_labels)]
    pub labels: Option<Labels>,
    /// Send the last lines of a failed health check, step or service to the seed. They can hold secrets
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub report_output: Option<bool>,
    /// At a seed: time without a connection after which a machine is no longer counted as part of the fleet.
    #[arg(skip)]
    pub gone_after: Option<DurationMs>,
    /// Listen for peers on this multiaddress; repeatable [default: TCP and QUIC on port 4880, IPv4 and IPv6]
    #[arg(long, value_name = "MULTIADDR")]
    pub listen: Option<Vec<ListenAddress>>,
    /// Advertise this multiaddress, at which others reach this node; repeatable
    #[arg(long, value_name = "MULTIADDR")]
    pub external: Option<Vec<ExternalAddress>>,
    /// Port mapping: ask the router to forward a port to this node (PCP, NAT-PMP or UPnP)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub map_port: Option<bool>,
    /// Address of the HTTP server, or 'off' [default: 127.0.0.1:8888 on a seed, off on a peer]
    #[arg(long, value_name = "ADDR:PORT|off")]
    pub http: Option<SocketOrOff>,
    /// The URL at which clients reach the HTTP server [default: taken from their requests]
    #[arg(long, value_name = "URL")]
    pub public_url: Option<WebSeedUrl>,
    /// Let every program and user of this machine download over HTTP without a token [default: true, unless there is a
    /// public URL; `setup` writes false on a new machine]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub trust_loopback: Option<bool>,
    /// Serve Prometheus metrics on a separate address, or 'off' [default: on the HTTP server]
    #[arg(long, value_name = "ADDR:PORT|off")]
    pub metrics: Option<SocketOrOff>,
    /// The site of this machine: nodes with the same site prefer each other, whatever their addresses are
    #[arg(long, value_name = "NAME")]
    pub site: Option<SiteName>,
    /// Discover peers on the local network by multicast DNS
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub mdns: Option<bool>,
    /// The platform whose releases this node installs [default: what this program was built for]
    #[arg(long, value_name = "PLATFORM")]
    pub platform: Option<Platform>,
    /// Maximum number of connected peers; a few reserve slots come on top of this number [default: 64]
    #[arg(long, value_name = "N")]
    pub max_peers: Option<usize>,
    /// Releases to keep in an install directory, including the running one [default: 2]
    #[arg(long, value_name = "N")]
    pub keep_releases: Option<u32>,
    /// Size limit for stored artifacts, such as 20GiB; above it, fewer old releases of mirrored products are kept
    /// [default: off]
    #[arg(long, value_name = "SIZE|off")]
    pub cache_limit: Option<SizeLimit>,
    /// Seconds that a starting seed waits before it signs, so that it can adopt newer metadata from known peers. On a
    /// peer, 0 turns off the wait for fresh metadata before an install.
    #[arg(skip)]
    pub adopt_wait_seconds: Option<u32>,
    /// High availability: a seed also publishes into this bucket, such as `s3://updates?region=eu-central-1`, so that a
    /// standby can take over (failover) [default: off]
    #[arg(long, value_name = "s3://NAME|off")]
    pub bucket: Option<BucketOrOff>,
    /// At a standby seed: fail over automatically if the leader sends no heartbeat for this long.
    #[arg(skip)]
    pub take_over_after: Option<DurationMs>,
    /// Limit the upload bandwidth to peers and HTTP clients, such as 5MiB/s or 40Mbit/s; 0 pauses [default: off]
    #[arg(long, value_name = "RATE|off")]
    pub upload_limit: Option<RateLimit>,
    /// Limit the download bandwidth from peers; 0 pauses [default: off]
    #[arg(long, value_name = "RATE|off")]
    pub download_limit: Option<RateLimit>,
    /// Do not apply rate limits to peers and HTTP clients on the local network
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub lan_exempt: Option<bool>,
    /// The time zone of `limit_windows` and `maintenance_windows`.
    #[arg(skip)]
    pub time_zone: Option<ZoneName>,
    /// Times at which lower rate limits apply.
    #[arg(skip)]
    pub limit_windows: Option<Vec<LimitWindow>>,
    /// Limit a seed's upload to peers to this multiple of each artifact's size, such as 1.2; a piece that no other peer
    /// has is always sent [default: off]
    #[arg(long, value_name = "COPIES|off")]
    pub egress_budget: Option<EgressBudget>,
    /// Fallback source for files that no peer has: an HTTP server or CDN with the repository, or a directory with a
    /// copy (`updraft mirror`); repeatable
    #[arg(long = "web-seed", value_name = "URL|DIR")]
    pub web_seeds: Option<Vec<WebSeedUrl>>,
    /// Times at which installs may begin.
    #[arg(skip)]
    pub maintenance_windows: Option<Vec<MaintenanceWindow>>,
    /// The commands and webhooks that receive alarms.
    #[arg(skip)]
    pub notify: Option<Vec<NotifyTarget>>,
    /// Products that the node installs or mirrors.
    #[arg(skip)]
    pub subscriptions: Option<Vec<SubscriptionConfig>>,
    /// The subscription template for products that the seed assigns to the node.
    #[arg(skip)]
    pub assigned: Option<AssignedTemplate>,
    /// The container engine for assigned Compose applications.
    #[arg(skip)]
    pub containers: Option<ContainerEngine>,
}
