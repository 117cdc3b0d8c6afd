//! Updates by binary patches, over real nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use updraft_api::messages::ApiRequest;
use updraft_api::results::{FetchView, PublishView};
use updraft_api::views::StatusView;
use updraft_config::NodeRole;
use updraft_daemon::runtime::start;
use updraft_protocol::units::bytes;
use updraft_tests::cluster::{
    Cluster, call, config, has_installed, head_version, product, status, tree, until, until_found,
};
use updraft_tests::process::run_to_end;
use updraft_tests::{http, noise};

/// A tree with a large file, of which a few bytes depend on the version.
fn make_tree(root: &Path, version: &str) {
    fs::create_dir_all(root.join("bin")).expect("writable");
    let mut large = noise("app", 2_000_000);
    large.splice(1_000_000..1_000_005, version.bytes());
    fs::write(root.join("bin/app"), large).expect("writable");
    fs::write(root.join("VERSION"), version).expect("writable");
}

async fn publish(cluster: &Cluster, source: &Path, version: &str) -> PublishView {
    make_tree(source, version);
    cluster.publish_with(source, version, true).await.expect("published")
}

/// A seed and a peer that runs 1.0.0.
async fn updated_once(source: &Path, cluster: &mut Cluster) {
    publish(cluster, source, "1.0.0").await;
    cluster.add_peer().await;
    until(&cluster.peers[0].node, "1.0.0", |status| has_installed(status, "1.0.0")).await;
}

fn received(status: &StatusView) -> u64 {
    status.transfer.bytes_in
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_patch_sees_through_gzip_and_the_publisher_learns_that_it_cannot_see_through_zstd() {
    let mut cluster = Cluster::start(0).await;
    let source = cluster.scratch().join("source");
    let write_compressed = |version: &str| {
        let text = format!("{}{:?}", version.repeat(version.len()), noise("layer", 200_000));
        fs::create_dir_all(&source).and_then(|()| fs::write(source.join("layer"), text)).expect("writable");
        run_to_end(Command::new("gzip").arg("-fn").arg(source.join("layer")), "gzip").succeeded();
        fs::write(source.join("other"), [&b"\x28\xb5\x2f\xfd"[..], &noise(version, 70_000)].concat())
            .expect("writable");
    };
    write_compressed("1.0.0");
    updated_once(&source, &mut cluster).await;
    write_compressed("1.10.0");
    let published = publish(&cluster, &source, "1.1.0").await;
    let [patch] = &published.patches[..] else { panic!("no patch: {published:?}") };
    assert!(patch.size_bytes < 75_000, "{patch:?}");
    assert!(published.warnings.iter().any(|text| text.contains("other") && text.contains("zstd")), "{published:?}");
    let saved = published.size_bytes - patch.size_bytes;
    let is_patched = |status: &StatusView| has_installed(status, "1.1.0") && status.transfer.bytes_reused == saved;
    until(&cluster.peers[0].node, "1.1.0 by patch", is_patched).await;
    assert_eq!(tree(&cluster.peers[0].install_dir.join("current")), tree(&source));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_costs_the_bytes_of_its_patch_and_the_node_is_a_source_of_the_whole_release() {
    let mut cluster = Cluster::start(0).await;
    let source = cluster.scratch().join("source");
    updated_once(&source, &mut cluster).await;
    let before = received(&status(&cluster.peers[0].node).await);

    let published = publish(&cluster, &source, "1.1.0").await;
    let [patch] = &published.patches[..] else { panic!("no patch: {published:?}") };
    assert_eq!(patch.from, "1.0.0");
    assert!(patch.size_bytes < 2_000, "{patch:?}");
    let saved = published.size_bytes - patch.size_bytes;
    let is_patched = |status: &StatusView| has_installed(status, "1.1.0") && status.transfer.bytes_reused == saved;
    let updated = until(&cluster.peers[0].node, "1.1.0 by patch", is_patched).await;
    assert_eq!(received(&updated) - before, patch.size_bytes, "{updated:#?}");
    let how = format!("a patch from 1.0.0: {} instead of {}", bytes(patch.size_bytes), bytes(published.size_bytes));
    assert!(updated.subscriptions[0].reason.as_ref().is_some_and(|reason| reason.contains(&how)), "{updated:#?}");
    assert!(updated.artifacts.iter().any(|row| row.patch_from.as_deref() == Some("1.0.0")), "{updated:#?}");
    assert_eq!(tree(&cluster.peers[0].install_dir.join("current")), tree(&source));
    let labels = r#"product="app",version="1.1.0",copy="first""#;
    let metric = format!("updraft_release_sent_bytes_total{{{labels}}} {}\n", patch.size_bytes);
    let metrics = || http::get(&cluster.http().to_string(), "/metrics", &[]).text();
    until_found("the patch in the metrics of its release", async || metrics().contains(&metric).then_some(())).await;

    let is_packed = |status: &StatusView| status.artifacts.iter().any(|row| row.sha256 == published.sha256);
    assert!(!is_packed(&updated), "no node has needed the artifact");

    // A new peer requests the release when only this peer is left, which packs it then.
    let config = config(&cluster.scratch().join("newcomer"), NodeRole::Peer, Some(cluster.ticket.clone()));
    let newcomer = start(config).await.expect("it starts");
    let head = head_version(&status(cluster.seed()).await);
    let has_met_both = |status: &StatusView| status.connected_peers == 2 && head_version(status) == head;
    until(&newcomer, "both others and the newest head", has_met_both).await;
    cluster.stop_seed().await;
    let fetch = ApiRequest::Fetch { product: product(), version: None, platform: None, output: None };
    let fetched: FetchView = call(&newcomer, fetch).await.expect("fetched");
    assert_eq!((fetched.sha256, &*fetched.version), (published.sha256, "1.1.0"));
    newcomer.stop();
    newcomer.stopped().await;
    cluster.stop().await;
}
