//! Real nodes in one process: a seed and peers on loopback, each with its own temporary directory.

use std::collections::BTreeMap;
use std::fs::{self};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;
use updraft_api::fleet::FleetView;
use updraft_api::members::TicketRequest;
use updraft_api::messages::{ApiRequest, ErrorBody, PublishRequest};
use updraft_api::results::{PublishView, TicketView};
use updraft_api::views::{InstallState, StatusView};
use updraft_config::{NodeConfig, NodeRole, SubscriptionConfig};
use updraft_daemon::runtime::startup::open::NodeStorage;
use updraft_daemon::runtime::{RunningNode, start};
use updraft_platform::descriptors;
use updraft_protocol::names::{Channel, Platform};
pub use updraft_simulation::product;
pub use updraft_test_support::{DEADLINE, until_found, until_free};

/// A node that a test started, and its directory.
#[derive(Debug)]
pub struct TestNode {
    pub node: RunningNode,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The install directory of `app`.
    pub install_dir: PathBuf,
}

/// A seed and its peers.
#[derive(Debug)]
pub struct Cluster {
    scratch: TempDir,
    /// The seed, until it is stopped.
    pub seed: Option<TestNode>,
    pub peers: Vec<TestNode>,
    /// The join ticket.
    pub ticket: String,
}

/// A subscription to that product.
pub fn subscription(directory: Option<PathBuf>) -> SubscriptionConfig {
    SubscriptionConfig { directory, ..SubscriptionConfig::mirror(product(), Channel::stable()) }
}

/// The configuration of a test node: everything is on loopback, and nothing reaches farther.
pub fn config(data_dir: &Path, role: NodeRole, ticket: Option<String>) -> NodeConfig {
    NodeConfig {
        ticket,
        listen: vec!["/ip4/127.0.0.1/tcp/0".to_owned()],
        http: (role == NodeRole::Seed).then(|| SocketAddr::from(([127, 0, 0, 1], 0))),
        platform: Platform::any(),
        ..NodeConfig::new(data_dir, role).expect("defaults are valid")
    }
}

/// Sends a request to a node as the command line would, without the socket.
///
/// # Errors
/// The node's error response.
///
/// # Panics
/// If the node does not respond within the deadline.
pub async fn call<R: DeserializeOwned>(node: &RunningNode, request: ApiRequest) -> Result<R, ErrorBody> {
    tokio::time::timeout(DEADLINE, node.request(request)).await.expect("an answer within the deadline")
}

/// A node's status.
///
/// # Panics
/// If the node gives none.
pub async fn status(node: &RunningNode) -> StatusView {
    call(node, ApiRequest::Status { explain: true }).await.expect("a status")
}

/// Waits until `holds`, and panics with the node's status where it takes too long.
///
/// # Panics
/// If it takes longer than the deadline.
pub async fn until(node: &RunningNode, what: &str, holds: impl Fn(&StatusView) -> bool) -> StatusView {
    let started = std::time::Instant::now();
    loop {
        let status = status(node).await;
        if holds(&status) {
            return status;
        }
        assert!(started.elapsed() < DEADLINE, "{what} did not happen: {status:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Whether a node has installed `version`.
pub fn has_installed(status: &StatusView, version: &str) -> bool {
    status.subscriptions.iter().any(|subscription| {
        subscription.installed.as_deref() == Some(version) && subscription.state == InstallState::Committed
    })
}

/// The version of the trusted head; 0 without one.
pub fn head_version(status: &StatusView) -> u64 {
    status.repository.head.as_ref().map_or(0, |head| head.timestamp_version)
}

/// How many nodes of a fleet run `version`.
pub fn running(fleet: &FleetView, version: &str) -> usize {
    let runs = fleet.nodes.iter().flat_map(|node| &node.products).filter_map(|product| product.runs.as_ref());
    runs.filter(|runs| runs.to_string() == version).count()
}

/// A node's ticket with these addresses; with its own where there are none.
///
/// # Panics
/// If the node gives none.
pub async fn ticket(node: &RunningNode, addresses: &[&str]) -> String {
    let addresses = addresses.iter().map(ToString::to_string).collect();
    let request = ApiRequest::Ticket(TicketRequest { addresses, ..TicketRequest::default() });
    call::<TicketView>(node, request).await.expect("a ticket").ticket
}

impl TestNode {
    /// Stops the node. Its directory can be used at once.
    pub async fn stop(self) {
        self.node.stop();
        self.node.stopped().await;
        until_free(&self.data_dir).await;
    }
}

impl Cluster {
    /// A seed with the product `app`, and peers that install it.
    ///
    /// # Panics
    /// If a node does not start.
    pub async fn start(peers: usize) -> Self {
        let mut cluster = Self::start_seed(|_| {}).await;
        for _ in 0..peers {
            cluster.add_peer().await;
        }
        cluster
    }

    /// A seed with the product `app` and a configuration of one's choice.
    ///
    /// # Panics
    /// If it does not start.
    pub async fn start_seed(change: impl FnOnce(&mut NodeConfig)) -> Self {
        descriptors::raise_limit().expect("up to the maximum it may be raised");
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let data_dir = scratch.path().join("seed");
        drop(NodeStorage::create(&data_dir, &[product()]).expect("a new repository"));
        let mut cluster = Self { scratch, seed: None, peers: Vec::new(), ticket: String::new() };
        cluster.start_seed_in(data_dir, change).await;
        cluster
    }

    /// The seed.
    ///
    /// # Panics
    /// If it was stopped.
    pub fn seed(&self) -> &RunningNode {
        &self.seed.as_ref().expect("the seed runs").node
    }

    /// Starts a seed on an existing seed directory, and updates the cluster's ticket to its address.
    ///
    /// # Panics
    /// If it does not start.
    pub async fn start_seed_in(&mut self, data_dir: PathBuf, change: impl FnOnce(&mut NodeConfig)) {
        let mut config = config(&data_dir, NodeRole::Seed, None);
        change(&mut config);
        let mut node = start(config).await.expect("the seed starts");
        node.listening().await;
        self.ticket = ticket(&node, &[]).await;
        self.seed = Some(TestNode { node, install_dir: data_dir.join("none"), data_dir });
    }

    /// Stops the seed for good.
    pub async fn stop_seed(&mut self) {
        if let Some(seed) = self.seed.take() {
            seed.stop().await;
        }
    }

    /// From now on, everybody may fetch without a ticket, and web servers have artifacts as they are.
    pub async fn admit_guests(&self) {
        call::<Value>(self.seed(), ApiRequest::Guests(updraft_api::members::GuestsRequest::all()))
            .await
            .expect("a seed says so");
    }

    /// The address of the seed's HTTP server.
    ///
    /// # Panics
    /// Never: seeds of a cluster have one.
    pub fn http(&self) -> SocketAddr {
        self.seed().http.expect("seeds have an HTTP face")
    }

    /// Adds a peer that installs `app`.
    ///
    /// # Panics
    /// If it does not start.
    pub async fn add_peer(&mut self) {
        let data_dir = self.scratch.path().join(format!("peer-{}", self.peers.len()));
        let install_dir = data_dir.join("app");
        let mut config = config(&data_dir, NodeRole::Peer, Some(self.ticket.clone()));
        config.subscriptions = vec![subscription(Some(install_dir.clone()))];
        let node = start(config).await.expect("the peer starts");
        self.peers.push(TestNode { node, data_dir, install_dir });
    }

    /// Adds peers that hold `app` and serve it, and install nothing, with a configuration of one's choice, and
    /// starts them all at once.
    ///
    /// # Panics
    /// If one of them does not start.
    pub async fn add_mirrors(&mut self, count: usize, change: impl Fn(&mut NodeConfig)) {
        let first = self.peers.len();
        let mut starting = Vec::new();
        for number in first..first + count {
            let data_dir = self.scratch.path().join(format!("peer-{number}"));
            let mut config = config(&data_dir, NodeRole::Peer, Some(self.ticket.clone()));
            config.subscriptions = vec![subscription(None)];
            change(&mut config);
            starting.push((tokio::spawn(start(config)), data_dir));
        }
        for (node, data_dir) in starting {
            let mut node = node.await.expect("no panic").expect("the mirror starts");
            node.listening().await;
            self.peers.push(TestNode { node, install_dir: data_dir.join("none"), data_dir });
        }
    }

    /// Publishes a directory or file.
    ///
    /// # Errors
    /// The seed's error response.
    ///
    /// # Panics
    /// If `version` is invalid.
    pub async fn publish(&self, path: &Path, version: &str) -> Result<PublishView, ErrorBody> {
        self.publish_with(path, version, false).await
    }

    /// Like [`Self::publish`], optionally with patches, which take a while.
    ///
    /// # Errors
    /// The seed's error response.
    ///
    /// # Panics
    /// If `version` is invalid.
    pub async fn publish_with(&self, path: &Path, version: &str, patches: bool) -> Result<PublishView, ErrorBody> {
        let request = ApiRequest::Publish(Box::new(PublishRequest {
            no_patches: !patches,
            ..PublishRequest::new(path.to_owned(), product(), version.parse().expect("a version"), 3)
        }));
        call(self.seed(), request).await
    }

    /// A directory for a test's own files.
    pub fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// Stops every node.
    pub async fn stop(self) {
        for node in self.peers.into_iter().chain(self.seed) {
            node.node.stop();
            node.node.stopped().await;
        }
    }
}

/// Describes everything below a directory, for comparing trees: relative path to kind, mode and content. Entries that a
/// program removes meanwhile are missing, and those that it hides are empty.
///
/// # Panics
/// If the tree cannot be read.
pub fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    use std::os::unix::fs::PermissionsExt as _;
    let mut found = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(directory) = open.pop() {
        let entries = fs::read_dir(&directory);
        assert!(entries.is_ok() || directory != root, "{} cannot be read", root.display());
        for entry in entries.into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            let relative = path.strip_prefix(root).expect("below the root").to_owned();
            let executable = if metadata.permissions().mode() & 0o111 == 0 { "-" } else { "x" };
            let description = if metadata.is_symlink() {
                format!("link {}", fs::read_link(&path).unwrap_or_default().display())
            } else if metadata.is_dir() {
                open.push(path);
                "directory".to_owned()
            } else {
                let bytes = fs::read(&path).unwrap_or_default();
                format!("file {executable} {}", updraft_protocol::digest::Digest::of(&bytes))
            };
            found.insert(relative, description);
        }
    }
    found
}
