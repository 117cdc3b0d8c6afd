//! Real nodes in one process, over loopback: the path of an update from publish to report.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use updraft_tests::cluster::{Cluster, has_installed, status, tree, until};

/// A small tree of every kind of entry, in place of what was there; `salt` makes its content differ.
fn make_tree(root: &Path, salt: &str) {
    if root.exists() {
        fs::remove_dir_all(root).expect("writable");
    }
    fs::create_dir_all(root.join("bin")).expect("writable");
    fs::create_dir_all(root.join("share/empty dir")).expect("writable");
    fs::write(root.join("bin/app"), format!("#!/bin/sh\necho {salt}\n")).expect("writable");
    fs::set_permissions(root.join("bin/app"), fs::Permissions::from_mode(0o755)).expect("writable");
    fs::write(root.join("share/data.bin"), salt.repeat(200_000)).expect("writable");
    fs::write(root.join("share/empty"), "").expect("writable");
    fs::write(root.join("share/ünïcode \"name\""), salt).expect("writable");
    symlink("app", root.join("bin/alias")).expect("writable");
    symlink("/nonexistent/absolute", root.join("share/dangling")).expect("writable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_published_tree_is_installed_by_every_peer_and_then_updated() {
    let mut cluster = Cluster::start(3).await;
    let source = cluster.scratch().join("source");
    for version in ["1.0.0", "1.1.0"] {
        make_tree(&source, version);
        cluster.publish(&source, version).await.expect("published");
        for peer in &cluster.peers {
            until(&peer.node, version, |status| has_installed(status, version)).await;
            assert_eq!(tree(&peer.install_dir.join("current")), tree(&source));
        }
    }
    let releases = fs::read_dir(cluster.peers[0].install_dir.join("releases")).expect("readable").count();
    assert_eq!(releases, 2, "the running release and the previous one are kept");

    // The seed's upload totals survive a restart, and are kept by release.
    let sent = status(cluster.seed()).await.transfer.bytes_out;
    let data_dir = cluster.seed.as_ref().expect("it runs").data_dir.clone();
    cluster.stop_seed().await;
    cluster.start_seed_in(data_dir, |_| {}).await;
    let lifetime = status(cluster.seed()).await.lifetime;
    let of_releases: Vec<u64> = lifetime.releases.iter().map(|release| release.moved.bytes_sent).collect();
    assert!(of_releases.len() == 2 && of_releases.iter().sum::<u64>() >= sent, "{sent}: {lifetime:#?}");
    cluster.stop().await;
}
