//! Many releases, one after the other, in one process: a seed and two peers that install each of them.
//! What a release costs in memory, descriptors, disk and time must not depend on how many came before.
//!
//! The run of two hundred prints its numbers:
//! `cargo test --release -p updraft-tests --test measurements two_hundred_releases -- --ignored --nocapture`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use updraft_engine::publish::retire::KEPT_VERSIONS;
use updraft_tests::cluster::{Cluster, DEADLINE, TestNode, has_installed, until, until_found};
use updraft_tests::noise;
use updraft_tests::process::memory;

/// Bytes of each release: a leak of one artifact a release would dwarf everything else.
const RELEASE_BYTES: usize = 1 << 20;
/// Releases after which caches and pools have their size.
const WARM: usize = 10;
/// Time for a swarm to become idle.
const SETTLE_PERIOD: Duration = Duration::from_secs(7);
/// Bytes that one more release may cost the three nodes together, for good: its signed entry at each, its piece
/// list at the seed, and what is remembered of it.
const MAX_KEPT_BYTES: usize = 40 << 10;
/// The limit per release while the nodes still keep all events: they keep the last thousand.
const MAX_KEPT_BYTES_AT_FIRST: usize = 128 << 10;
/// Descriptors that may come beyond those of the warm process: connections and blocking reads vary.
const MAX_MORE_DESCRIPTORS: usize = 12;

/// The process at rest, after so many releases.
#[derive(Debug, Clone, Copy)]
struct ResourceSample {
    releases: usize,
    kept_bytes: usize,
    resident_bytes: u64,
    descriptors: usize,
}

/// Directories below `artifacts` of a node.
fn artifacts(node: &TestNode) -> usize {
    entries(&node.data_dir.join("artifacts"))
}

fn entries(directory: &Path) -> usize {
    fs::read_dir(directory).map_or(0, Iterator::count)
}

/// Publishes releases, each as soon as the one before is installed everywhere, and returns how long each took.
async fn release(cluster: &Cluster, numbers: std::ops::RangeInclusive<usize>) -> Vec<Duration> {
    let source = cluster.scratch().join("source");
    fs::create_dir_all(&source).expect("writable");
    let mut times = Vec::new();
    for number in numbers {
        let version = format!("1.{number}.0");
        fs::write(source.join("data"), noise(&version, RELEASE_BYTES)).expect("writable");
        let started = Instant::now();
        cluster.publish(&source, &version).await.expect("published");
        for peer in &cluster.peers {
            until(&peer.node, &version, |status| has_installed(status, &version)).await;
        }
        times.push(started.elapsed());
    }
    times
}

/// Samples the resources of the process. Now and then a node is busy, so the minimum counts.
async fn sample(releases: usize) -> ResourceSample {
    let mut kept_bytes = usize::MAX;
    let mut descriptors = usize::MAX;
    for _ in 0..20 {
        kept_bytes = kept_bytes.min(super::ALLOCATOR.allocated());
        descriptors = descriptors.min(super::open_descriptors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ResourceSample { releases, kept_bytes, resident_bytes: memory("self", "VmRSS:"), descriptors }
}

/// Bytes that each release between two samples has cost for good.
fn kept_each(warm: ResourceSample, end: ResourceSample) -> usize {
    end.kept_bytes.saturating_sub(warm.kept_bytes) / (end.releases - warm.releases)
}

/// Waits until memory and descriptors are those of the warm process again: what is lost for good never comes back.
async fn is_flat(warm: ResourceSample, releases: usize, most: usize) {
    until_found("the return to the memory and descriptors of the warm process", async || {
        let now = sample(releases).await;
        let is_flat = kept_each(warm, now) <= most && now.descriptors <= warm.descriptors + MAX_MORE_DESCRIPTORS;
        println!("warm: {warm:?}; now: {now:?}");
        is_flat.then_some(())
    })
    .await;
}

/// Describes leftover files on a node's disk, if any: peers hold the release that runs and the one before, the seed
/// everything that is listed.
fn leftovers(node: &TestNode, is_seed: bool, listed: usize) -> Option<String> {
    let metadata = fs::read_dir(node.data_dir.join("metadata")).expect("readable").flatten().next();
    let metadata = metadata.expect("one repository").path();
    let (artifacts, releases) = if is_seed { (listed, 0) } else { (2, 2) };
    let limits = [
        (node.data_dir.join("artifacts"), artifacts),
        (node.data_dir.join("targets"), 40),
        (metadata, 100),
        (node.install_dir.join("releases"), releases),
        (node.install_dir.join("staging"), 0),
    ];
    limits.into_iter().find_map(|(directory, most)| {
        let count = entries(&directory);
        (count > most).then(|| format!("{count} entries in {}, {most} allowed", directory.display()))
    })
}

/// Waits until nothing is left on any disk that nobody needs: nodes remove it a few seconds later.
async fn disks_are_tidy(cluster: &Cluster, count: usize) {
    let seed = cluster.seed.as_ref().expect("the seed runs");
    let listed = count.min(usize::try_from(KEPT_VERSIONS).expect("few"));
    let nodes = || cluster.peers.iter().map(|peer| (peer, false)).chain([(seed, true)]);
    let started = Instant::now();
    while let Some(left) = nodes().find_map(|(node, is_seed)| leftovers(node, is_seed, listed)) {
        assert!(started.elapsed() < DEADLINE, "{left}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(artifacts(seed), listed, "the seed serves every release that is listed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_costs_no_more_for_those_that_came_before() {
    const COUNT: usize = 30;
    let _alone = super::ALONE.lock().await;
    let cluster = Cluster::start(2).await;
    release(&cluster, 1..=WARM).await;
    tokio::time::sleep(SETTLE_PERIOD).await;
    let warm = sample(WARM).await;
    release(&cluster, WARM + 1..=COUNT).await;
    is_flat(warm, COUNT, MAX_KEPT_BYTES_AT_FIRST).await;
    disks_are_tidy(&cluster, COUNT).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measurement: two hundred releases"]
async fn two_hundred_releases() {
    const COUNT: usize = 200;
    let _alone = super::ALONE.lock().await;
    let cluster = Cluster::start(2).await;
    println!("releases of {} MiB, a seed and two peers in one process", RELEASE_BYTES >> 20);
    println!(
        "{:>8} {:>9} {:>13} {:>12} {:>18}",
        "releases", "kept KiB", "resident MiB", "descriptors", "median seconds"
    );
    let mut samples = Vec::new();
    let mut done = 0;
    for releases in [WARM, 50, 100, 150, COUNT] {
        let mut times = release(&cluster, done + 1..=releases).await;
        times.sort_unstable();
        tokio::time::sleep(SETTLE_PERIOD).await;
        let sample = sample(releases).await;
        println!(
            "{releases:>8} {:>9} {:>13} {:>12} {:>18.3}",
            sample.kept_bytes >> 10,
            sample.resident_bytes >> 20,
            sample.descriptors,
            times[times.len() / 2].as_secs_f64()
        );
        samples.push(sample);
        done = releases;
    }
    let warm = samples[0];
    let end = samples[samples.len() - 1];
    println!("memory for good: {} bytes a release", kept_each(warm, end));
    is_flat(warm, COUNT, MAX_KEPT_BYTES).await;
    disks_are_tidy(&cluster, COUNT).await;
    cluster.stop().await;
}
