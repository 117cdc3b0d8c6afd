//! Many whole nodes in one process, each with its own network stack, store and database, on loopback: a
//! seed publishes one release and every node ends up with it, verified.
//!
//! The run of two hundred nodes prints its numbers:
//! `cargo test --release -p updraft-tests --test measurements two_hundred_nodes -- --ignored --nocapture`; `UPDRAFT_SCALE_NODES`,
//! `UPDRAFT_SCALE_MIB` and `UPDRAFT_SCALE_PLACES` (peers that the seed lets in) choose others.

use std::fs;
use std::time::{Duration, Instant};

use updraft_api::views::{InstallState, StatusView};
use updraft_protocol::digest::Digest;
use updraft_tests::cluster::{Cluster, TestNode, head_version, status};
use updraft_tests::noise;
use updraft_tests::process::memory;

use super::{number, runtime};

/// Interval between two rounds of polling all nodes, per node: polling costs the nodes time.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The measurements of one run.
#[derive(Debug)]
struct ScaleReport {
    nodes: usize,
    bytes: u64,
    pieces: u64,
    started: Duration,
    heads: Duration,
    first: Duration,
    last: Duration,
    idle_bytes: u64,
    end_bytes: u64,
    peak_bytes: u64,
    descriptors: usize,
    /// Bytes of control messages that each peer sent while the release spread, fewest first.
    control: Vec<u64>,
    /// Bytes of control messages that each peer sent in some quiet seconds before.
    quiet: Vec<u64>,
    seed_out_bytes: u64,
    duplicate_bytes: u64,
    /// Unsolicited bytes.
    unsolicited_bytes: u64,
    rejected_bytes: u64,
}

/// Waits until the status of every peer is as it should be; returns when it was at the first and at the last.
async fn all(
    peers: &[TestNode],
    what: &str,
    deadline: Duration,
    is_there: impl Fn(&StatusView) -> bool,
) -> (Duration, Duration) {
    let started = Instant::now();
    let mut missing: Vec<&TestNode> = peers.iter().collect();
    let mut first = None;
    loop {
        let mut still = Vec::new();
        for node in missing {
            if !is_there(&status(&node.node).await) {
                still.push(node);
            }
        }
        if still.len() < peers.len() {
            first.get_or_insert_with(|| started.elapsed());
        }
        if still.is_empty() {
            return (first.unwrap_or_default(), started.elapsed());
        }
        if started.elapsed() > deadline {
            let last = status(&still[0].node).await;
            panic!("{what}: {} of {} nodes are still without: {last:#?}", still.len(), peers.len());
        }
        missing = still;
        tokio::time::sleep(POLL_INTERVAL * u32::try_from(peers.len()).unwrap_or(u32::MAX)).await;
    }
}

fn holds(status: &StatusView) -> bool {
    status.subscriptions.iter().all(|one| one.state == InstallState::Verified)
}

/// Bytes of control messages that each node has sent.
async fn control(nodes: &[TestNode]) -> Vec<u64> {
    let mut sent = Vec::new();
    for node in nodes {
        sent.push(status(&node.node).await.transfer.bytes_control_out);
    }
    sent
}

/// Control bytes that each node sent since `before`, fewest first.
async fn since(nodes: &[TestNode], before: &[u64]) -> Vec<u64> {
    let mut sent: Vec<u64> = control(nodes).await.iter().zip(before).map(|(now, before)| now - before).collect();
    sent.sort_unstable();
    sent
}

/// `seed_peers` is the number of peers that the seed accepts.
async fn run(nodes: usize, seed_peers: usize, bytes: usize, quiet: Duration, deadline: Duration) -> ScaleReport {
    let began = Instant::now();
    let mut cluster = Cluster::start_seed(|config| config.settings.max_peers = seed_peers).await;
    cluster.add_mirrors(nodes, |_| {}).await;
    let head = head_version(&status(cluster.seed()).await);
    all(&cluster.peers, "the first head", deadline, |status| head_version(status) >= head).await;
    let started = began.elapsed();
    // Nodes send more until they have found their neighbours.
    let still = 400 * u64::try_from(nodes).expect("few");
    let looking = Instant::now();
    let quiet = loop {
        let before = control(&cluster.peers).await;
        tokio::time::sleep(quiet).await;
        let sent = since(&cluster.peers, &before).await;
        if sent.last().is_none_or(|loudest| *loudest <= still) || looking.elapsed() > deadline {
            break sent;
        }
    };
    let idle_bytes = memory("self", "VmRSS:");

    let source = cluster.scratch().join("release.bin");
    let content = noise("scale", bytes);
    fs::write(&source, &content).expect("writable");
    let before = control(&cluster.peers).await;
    let clock = Instant::now();
    let published = cluster.publish(&source, "1.0.0").await.expect("published");
    let head = published.timestamp_version.expect("it was signed");
    let heads = async {
        all(&cluster.peers, "the head of the release", deadline, |status| head_version(status) >= head).await;
        clock.elapsed()
    };
    let (heads, (first, last)) = tokio::join!(heads, all(&cluster.peers, "the release", deadline, holds));
    let control = since(&cluster.peers, &before).await;
    let descriptors = super::open_descriptors();
    let end_bytes = memory("self", "VmRSS:");

    let artifact = published.sha256;
    let mut duplicate_bytes = 0;
    let mut unsolicited_bytes = 0;
    let mut rejected_bytes = 0;
    for peer in &cluster.peers {
        let file = peer.data_dir.join("artifacts").join(artifact.to_string()).join("data");
        assert_eq!(Digest::of(&fs::read(&file).expect("it is there")), artifact, "{}", file.display());
        let transfer = status(&peer.node).await.transfer;
        duplicate_bytes += transfer.bytes_duplicate;
        unsolicited_bytes += transfer.bytes_unsolicited;
        rejected_bytes += transfer.bytes_rejected;
    }
    let report = ScaleReport {
        nodes,
        bytes: published.size_bytes,
        pieces: u64::from(published.pieces),
        started,
        heads,
        first,
        last,
        idle_bytes,
        end_bytes,
        peak_bytes: memory("self", "VmHWM:"),
        descriptors,
        control,
        quiet,
        seed_out_bytes: status(cluster.seed()).await.transfer.bytes_out,
        duplicate_bytes,
        unsolicited_bytes,
        rejected_bytes,
    };
    cluster.stop().await;
    report
}

impl ScaleReport {
    #[expect(clippy::cast_precision_loss, reason = "for people")]
    fn print(&self) {
        let nodes = u64::try_from(self.nodes).expect("few");
        let spread = |counts: &[u64]| {
            let middle = counts[counts.len() / 2];
            let last = counts[counts.len() - 1];
            format!("median {middle}, most {last}")
        };
        let per_node = |bytes: u64| format!("{} MiB, {} KiB a node", bytes >> 20, (bytes >> 10) / nodes);
        println!(
            "{nodes} nodes and a seed in one process, one release of {} MiB in {} pieces",
            self.bytes >> 20,
            self.pieces
        );
        println!("  all started and with a head     {:>8.1} s", self.started.as_secs_f64());
        println!("  publish to the last head        {:>8.1} s", self.heads.as_secs_f64());
        println!(
            "  the first whole, the last       {:>8.1} s, {:.1} s",
            self.first.as_secs_f64(),
            self.last.as_secs_f64()
        );
        println!("  memory before                   {}", per_node(self.idle_bytes));
        println!("  memory at the end, most ever    {}; {} MiB", per_node(self.end_bytes), self.peak_bytes >> 20);
        println!("  descriptors                     {}", self.descriptors);
        println!("  control bytes while quiet       {}", spread(&self.quiet));
        println!("  control bytes for a release     {}", spread(&self.control));
        println!("  copies out of the seed          {:.2}", self.seed_out_bytes as f64 / self.bytes as f64);
        let share = |bytes: u64| 100.0 * bytes as f64 / (nodes * self.bytes) as f64;
        let twice = share(self.duplicate_bytes);
        let unasked = self.unsolicited_bytes;
        println!("  bytes twice, unasked, wrong     {twice:.2} %, {unasked}, {}", self.rejected_bytes);
    }
}

#[test]
#[ignore = "measurement: two hundred nodes"]
fn two_hundred_nodes() {
    let nodes = number("UPDRAFT_SCALE_NODES", 200);
    let mebibytes = number("UPDRAFT_SCALE_MIB", 16);
    let quiet = Duration::from_secs(10);
    let seed_peers = number("UPDRAFT_SCALE_PLACES", nodes + 8);
    let report = runtime(nodes).block_on(run(nodes, seed_peers, mebibytes << 20, quiet, Duration::from_secs(900)));
    report.print();
    assert_eq!(report.rejected_bytes, 0, "nobody lies here");
}
