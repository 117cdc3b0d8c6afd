//! The traffic of an idle swarm. Whole nodes in one process, on loopback. A short sample is a test; the measurement is
//! run by name:
//!
//! ```text
//! unshare --map-root-user --net sh -c 'ip link set lo up; \
//!     cargo test --release -p updraft-tests --test measurements idle -- --ignored --nocapture --test-threads 1'
//! ```
//!
//! Bytes are counted in two ways. Nodes count what they wrote to their TCP connections, encryption and framing
//! included. The kernel counts the bytes on the wire for the loopback interface, with TCP and IP headers and bare
//! acknowledgements: exactly these nodes' packets in a network namespace of their own, as above, and an upper bound
//! elsewhere. [`ETHERNET_BYTES`] is added for each packet.
//!
//! `UPDRAFT_IDLE_NODES` (32) and `UPDRAFT_IDLE_SECONDS` (900) choose other values. A window shorter than the keep-alive
//! interval shows too little.

use std::fs;
use std::time::{Duration, Instant};

use updraft_api::views::InstallState;
use updraft_tests::cluster::{Cluster, TestNode, status, until};
use updraft_tests::noise;

use super::{number, runtime};

/// Bytes of an Ethernet header, which a packet on loopback lacks.
const ETHERNET_BYTES: u64 = 14;
/// Limit on what an idle node sends, every header counted.
const MAX_IDLE_BYTES_PER_SECOND: u64 = 200;
/// Limit on what a node of a small swarm writes to its connections. One message a second to each neighbour exceeds it.
const MAX_QUIET_BYTES_PER_SECOND: u64 = 150;
/// Length of one sample of a small swarm's traffic.
const SAMPLE_PERIOD: Duration = Duration::from_secs(5);
/// Number of samples after which the swarm has failed to become quiet.
const MAX_SAMPLES: usize = 8;
/// Time for a swarm to settle: transient connections have closed, and every node has found neighbours.
const SETTLE_PERIOD: Duration = Duration::from_secs(60);

/// The traffic counters at one moment.
#[derive(Debug, Clone, Copy, Default)]
struct WireSample {
    /// Written to connections.
    written: u64,
    /// On the loopback interface: bytes with the headers of IP, and packets.
    wire: u64,
    packets: u64,
    /// Bytes of control messages.
    control: u64,
}

impl WireSample {
    async fn of(cluster: &Cluster) -> Self {
        let (wire, packets) = loopback();
        let mut traffic = Self { wire, packets, ..Self::default() };
        for node in nodes(cluster) {
            let transfer = status(&node.node).await.transfer;
            traffic.written += transfer.bytes_wire_out;
            traffic.control += transfer.bytes_control_out;
        }
        traffic
    }

    fn since(self, before: Self) -> Self {
        Self {
            written: self.written - before.written,
            wire: self.wire - before.wire,
            packets: self.packets - before.packets,
            control: self.control - before.control,
        }
    }

    /// Every header counted.
    fn framed(self) -> u64 {
        self.wire + self.packets * ETHERNET_BYTES
    }
}

/// Bytes and packets that the loopback interface has carried; none if the system does not report them.
fn loopback() -> (u64, u64) {
    let table = fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    let line = table.lines().find_map(|line| line.trim_start().strip_prefix("lo:")).unwrap_or_default();
    let mut fields = line.split_whitespace().map(|field| field.parse().unwrap_or(0));
    (fields.next().unwrap_or(0), fields.next().unwrap_or(0))
}

fn nodes(cluster: &Cluster) -> impl Iterator<Item = &TestNode> {
    cluster.peers.iter().chain(&cluster.seed)
}

async fn sessions(cluster: &Cluster) -> Vec<u64> {
    let mut sessions = Vec::new();
    for node in nodes(cluster) {
        sessions.push(status(&node.node).await.connected_peers);
    }
    sessions.sort_unstable();
    sessions
}

#[test]
fn a_few_nodes_fall_silent_once_they_have_nothing_to_do() {
    const PEERS: usize = 3;
    let _alone = super::ALONE.blocking_lock();
    runtime(PEERS + 1).block_on(async {
        let mut cluster = Cluster::start_seed(|_| {}).await;
        cluster.add_mirrors(PEERS, |_| {}).await;
        for peer in &cluster.peers {
            until(&peer.node, "all neighbours", |status| status.connected_peers == PEERS as u64).await;
        }
        let mut rates = Vec::new();
        while rates.last().is_none_or(|rate| *rate >= MAX_QUIET_BYTES_PER_SECOND) {
            assert!(rates.len() < MAX_SAMPLES, "bytes that a node wrote a second, one look after the other: {rates:?}");
            let before = WireSample::of(&cluster).await;
            let clock = Instant::now();
            tokio::time::sleep(SAMPLE_PERIOD).await;
            let written = WireSample::of(&cluster).await.since(before).written;
            rates.push(written / clock.elapsed().as_secs().max(1) / (PEERS as u64 + 1));
        }
        println!("bytes that a node wrote a second, one look after the other: {rates:?}");
        cluster.stop().await;
    });
}

#[test]
#[ignore = "measurement: a quarter of an hour"]
fn a_swarm_that_has_nothing_to_do() {
    let count = number("UPDRAFT_IDLE_NODES", 32);
    let window = Duration::from_secs(number("UPDRAFT_IDLE_SECONDS", 900) as u64);
    runtime(count).block_on(async {
        let mut cluster = Cluster::start_seed(|_| {}).await;
        cluster.add_mirrors(count.saturating_sub(1), |_| {}).await;
        let source = cluster.scratch().join("release.bin");
        fs::write(&source, noise("idle", 100_000)).expect("writable");
        cluster.publish(&source, "1.0.0").await.expect("published");
        for peer in &cluster.peers {
            until(&peer.node, "the release", |status| {
                status.subscriptions.iter().all(|one| one.state == InstallState::Verified)
            })
            .await;
        }
        tokio::time::sleep(SETTLE_PERIOD).await;
        let before = WireSample::of(&cluster).await;
        let clock = Instant::now();
        tokio::time::sleep(window).await;
        let traffic = WireSample::of(&cluster).await.since(before);
        let node_seconds = clock.elapsed().as_secs() * u64::try_from(count).expect("a few");
        let rate = |bytes: u64| bytes / node_seconds.max(1);
        let sessions = sessions(&cluster).await;
        let seconds = window.as_secs();
        println!("{count} nodes that have nothing to do, for {seconds} s; bytes sent a second and node");
        println!("  sessions of a node            median {}, most {}", sessions[count / 2], sessions[count - 1]);
        println!("  written to connections        {:>6}", rate(traffic.written));
        println!("  with headers of IP and above  {:>6}", rate(traffic.wire));
        println!("  with those of Ethernet, too   {:>6}", rate(traffic.framed()));
        println!("  packets in a hundred seconds  {:>6}", rate(100 * traffic.packets));
        println!("  control bytes in an hour      {:>6}", rate(3_600 * traffic.control));
        cluster.stop().await;
        assert!(rate(traffic.framed()) < MAX_IDLE_BYTES_PER_SECOND, "that is too much");
    });
}
