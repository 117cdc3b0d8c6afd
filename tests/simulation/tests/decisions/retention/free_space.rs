//! Tests of a disk without space for a wanted artifact: copies that only other nodes need are evicted.

use super::*;

#[test]
fn copies_for_other_nodes_are_evicted_oldest_first() {
    let published = PublishedReleases::new();
    let installs = RetentionRole::Installs { current: "1.4.0", previous: Some("1.3.0") };
    // Each artifact has 5 bytes.
    for (role, bytes, gone) in [
        (RetentionRole::Mirror, 1, vec!["1.0.0"]),
        (RetentionRole::Mirror, 6, vec!["1.0.0", "1.1.0"]),
        (RetentionRole::Mirror, 100, vec!["1.0.0", "1.1.0", "1.2.0", "1.3.0"]),
        (installs, 100, VERSIONS.to_vec()),
        (RetentionRole::Seed, 100, Vec::new()),
    ] {
        let mut node = published.node(role, MetadataMemory::default(), &[]);
        node.input(Input::NoSpace { bytes });
        assert_eq!(published.versions(&node.removed_so_far()), gone);
    }
}

#[test]
fn an_artifact_that_lacked_space_is_retried_at_once_after_an_eviction() {
    let mut published = PublishedReleases::new();
    published.lost = vec!["1.4.0"];
    let mut node = published.node(RetentionRole::Mirror, MetadataMemory::default(), &[]);
    let manifest = published.manifests["1.4.0"].clone();
    let opened = |node: &RetainingMachine| {
        let is_opened =
            |effect: &&Effect| matches!(effect, Effect::Store(StoreEffect::Open { manifest: of }) if *of == manifest);
        node.effects.iter().filter(is_opened).count()
    };
    assert_eq!(opened(&node), 1);
    let full = || Input::ArtifactOpened { manifest: manifest.clone(), result: Err("the disk is full".to_owned()) };
    node.input(Input::NoSpace { bytes: 1 });
    node.input(full());
    assert_eq!(opened(&node), 2);
    node.input(full());
    assert_eq!(opened(&node), 2, "nothing went since");
}
