//! The whole path of an update with real processes, while things break.
//!
//! The publisher's machine dies in the middle of a distribution, a peer is killed while it fetches,
//! and another was off all the time. In the end every peer runs exactly what was published.

use std::path::{Path, PathBuf};
use std::time::Instant;

use updraft_api::views::{StatusView, SubscriptionView, TransferProgress};
use updraft_test_support::relay::TcpRelay;
use updraft_tests::cluster::{has_installed, tree};
use updraft_tests::noise;
use updraft_tests::process::{NodeProcess, differences, installing_peer, print_note, seed, until, write};

use crate::PROGRAM;

/// Files of a release, of a mebibyte each.
const FILES: usize = 24;

/// Seconds that the seed needs for one copy of the second release.
const SECONDS_PER_COPY: u64 = 3;

/// Bytes that a `kill -9` may lose: pieces that were verified since progress was last saved.
const LOST_BY_KILL_BYTES: u64 = 8 << 20;

/// Peers that install, by name and install directory.
struct InstallingPeers(Vec<(NodeProcess, PathBuf)>);

impl InstallingPeers {
    fn node(&mut self, name: &str) -> &mut NodeProcess {
        let found = self.0.iter_mut().find(|(node, _)| node.name == name);
        &mut found.unwrap_or_else(|| panic!("no peer {name}")).0
    }

    fn assert_all_run(&self, version: &str, source: &Path) {
        let expected = tree(source);
        for (node, directory) in self.0.iter().filter(|(node, _)| node.is_running()) {
            node.until(&format!("the installation of {version}"), |status| has_installed(status, version));
            let wrong = differences(&expected, &tree(&directory.join("current")));
            assert!(wrong.is_empty(), "{} runs something else than what was published: {wrong:#?}", node.name);
        }
    }
}

/// Publishes a release of which every second file is new.
fn publish(seed: &NodeProcess, source: &Path, version: &str) -> u64 {
    for number in (0..FILES).filter(|number| number % 2 == 0 || version == "1.0.0") {
        write(&source.join(format!("part-{}/{number}", number % 5)), noise(&format!("{version} {number}"), 1 << 20));
    }
    let answer = seed.publish(source, version, &["--no-patches"]);
    answer["size_bytes"].as_u64().expect("the contract says so")
}

fn subscription(status: &StatusView) -> &SubscriptionView {
    status.subscriptions.first().expect("every peer here has one subscription")
}

fn progress(status: &StatusView, version: &str) -> Option<TransferProgress> {
    let subscription = subscription(status);
    if subscription.offered.as_deref() == Some(version) { subscription.progress } else { None }
}

fn holds(node: &NodeProcess, version: &str) -> bool {
    node.releases()
        .releases
        .iter()
        .any(|release| release.version == version && release.bytes_local == release.size_bytes)
}

fn is_held(status: &StatusView, version: &str) -> bool {
    subscription(status).installed.as_deref() == Some(version)
}

/// The address of a node behind a relay.
fn relayed(node: &NodeProcess) -> (TcpRelay, String) {
    let status = node.status();
    let port = status.listen.iter().find_map(|address| address.split('/').nth(4)?.parse().ok());
    let relay = TcpRelay::start(([127, 0, 0, 1], port.expect("it listens on TCP")).into());
    let address = format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", relay.address.port(), status.peer_id);
    (relay, address)
}

#[test]
fn a_release_reaches_every_peer_though_the_seed_dies_and_peers_fail() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let source = scratch.path().join("source");

    let started = Instant::now();
    let mut seed = seed(PROGRAM, scratch.path());
    let (link, address) = relayed(&seed);
    let ticket = seed.ticket(&[address]);
    let names = ["steady", "other", "killed", "off"];
    let peers = names.map(|name| installing_peer(PROGRAM, scratch.path(), name, &ticket));
    let mut peers = InstallingPeers(peers.into());
    let mirror =
        NodeProcess::start(PROGRAM, &scratch.path().join("mirror"), ["peer", "--join", &ticket, "--mirror", "app"]);

    let size = publish(&seed, &source, "1.0.0");
    peers.assert_all_run("1.0.0", &source);
    mirror.until("1.0.0 at the mirror", |status| is_held(status, "1.0.0"));
    print_note(&format!("1.0.0: {} MiB packed, everywhere after {:.1} s", size >> 20, started.elapsed().as_secs_f64()));

    peers.node("off").terminate();
    link.limit(size / SECONDS_PER_COPY);
    // Nobody can have all of it before one was killed in the middle.
    link.let_through(size * 4 / 5);
    let size = publish(&seed, &source, "1.1.0");

    let killed = peers.node("killed");
    let before = until("the middle of the download", || {
        progress(&killed.status(), "1.1.0").filter(|now| now.bytes_done >= size / 2)
    });
    killed.kill();
    assert!(before.bytes_done < size, "it was killed after its download, not in the middle of it");
    link.let_through(u64::MAX);

    // The seed may go once all bytes have left it, wherever they are. One complete copy among the peers is
    // proof of that, and the earliest moment at which there is proof: with fewer bytes outside, the
    // rest would be lost with the seed and nobody could finish. The killed peer still lacks half.
    until("a first complete copy among the peers", || {
        let steady = peers.0.iter().filter(|(node, _)| node.is_running()).any(|(node, _)| holds(node, "1.1.0"));
        (steady || holds(&mirror, "1.1.0")).then_some(())
    });
    let uploaded = seed.status().transfer.bytes_out;
    seed.kill();
    let complete = peers.0.iter().filter(|(node, _)| node.is_running() && holds(node, "1.1.0")).count();
    print_note(&format!(
        "the seed died after {uploaded} bytes; {complete} of the running installing peers were complete"
    ));

    let killed = peers.node("killed");
    killed.restart();
    killed.until("the installation after a kill", |status| has_installed(status, "1.1.0"));
    let after = progress(&killed.status(), "1.1.0").expect("its transfer is remembered");
    assert!(after.bytes_reused > 0, "it began anew: {after:?}");
    assert!(
        after.bytes_reused + LOST_BY_KILL_BYTES >= before.bytes_done,
        "it had {} verified bytes when it was killed and lost more than it may: {after:?}",
        before.bytes_done
    );
    assert_eq!(after.bytes_from_seed, 0, "the seed is dead");
    assert_eq!(after.bytes_reused + after.bytes_from_peers, size, "nothing was fetched twice: {after:?}");

    mirror.until("1.1.0 at the mirror", |status| is_held(status, "1.1.0"));
    peers.node("off").restart();
    peers.assert_all_run("1.1.0", &source);
    let took = started.elapsed();
    print_note(&format!("1.1.0: {} MiB packed, everywhere after {:.1} s", size >> 20, took.as_secs_f64()));
}
