//! Chains of patches: which one a node takes, and which patches stay listed.

use std::collections::{BTreeMap, BTreeSet};

use updraft_engine::publish::patch_bases::{needed_patches, patch_bases};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::release::Release;
use updraft_simulation::repository::release;

use super::*;

/// A node that runs 1.0.0. The channel is at 1.2.0, two patches lead there, and a larger one. Returns the artifact between,
/// and the patch to it.
fn two_behind() -> (PatchingNode, Arc<Manifest>, Arc<Manifest>) {
    let mut repository = TestRepository::new(start());
    repository.format = ArtifactFormat::TarZst;
    let mut publish = |version, fill| repository.publish(version, &vec![fill; 100_000], start());
    let old = publish("1.0.0", 0);
    let between = publish("1.1.0", 1);
    let new = publish("1.2.0", 2);
    let first = repository.add_patch((&old, &between), &[3; 1_000], Some(9), start());
    let second = repository.add_patch((&between, &new), &[4; 1_000], Some(9), start());
    repository.add_patch((&old, &new), &[5; 3_000], Some(9), start());
    (PatchingNode::start(&repository, true, &old, new, second, ActivationSettings::default()), between, first)
}

#[test]
fn two_small_patches_are_better_than_a_large_one() {
    let (mut node, between, first) = two_behind();
    node.fetch_patch();
    assert!(node.steps().is_empty(), "the first is missing");
    node.open_whole(&first);
    assert_eq!((node.staged_chain(), node.applied().len()), (Some(2), 0));
    assert_eq!(node.request_for(&between), None);
}

#[test]
fn a_chain_of_patches_that_breaks_costs_no_update() {
    let (mut node, between, first) = two_behind();
    assert!(node.open(&first, Err("the disk is full".to_owned())));
    node.fetches_the_whole();
    assert!(!node.open(&between, Err(String::new())), "nobody needs the artifact between");
}

/// The patches between two releases: forwards, and backwards.
type PatchPair = [Arc<Manifest>; 2];

/// A repository with the releases 1.0.0 to 1.`last`.0, and patches in both directions between neighbouring ones.
/// Returns the artifacts, and the patches forwards and backwards.
fn chained(last: u8) -> (TestRepository, Vec<Arc<Manifest>>, Vec<PatchPair>) {
    let mut repository = TestRepository::new(start());
    repository.format = ArtifactFormat::TarZst;
    let artifacts: Vec<_> =
        (0..=last).map(|minor| repository.publish(&format!("1.{minor}.0"), &vec![minor; 20_000], start())).collect();
    let patches = artifacts.windows(2).zip(0..).map(|(pair, fill)| {
        [(&pair[0], &pair[1], 100), (&pair[1], &pair[0], 101)]
            .map(|(from, to, length)| repository.add_patch((from, to), &vec![fill; length], Some(9), start()))
    });
    let patches = patches.collect();
    (repository, artifacts, patches)
}

#[test]
fn a_machine_that_is_ten_releases_behind_patches_its_tree() {
    let (repository, artifacts, patches) = chained(10);
    let new = artifacts[10].clone();
    let last = patches[9][0].clone();
    let mut node = PatchingNode::start(&repository, false, &artifacts[0], new, last, ActivationSettings::default());
    for [forward, reverse] in &patches {
        node.open_whole(forward);
        assert_eq!(node.request_for(reverse), None);
    }
    assert_eq!((node.staged_chain(), node.request_for(&node.new)), (Some(10), None));
}

#[test]
fn a_chain_leads_to_older_releases_too() {
    let (mut repository, artifacts, patches) = chained(3);
    let new = repository.publish("2.0.0", &vec![9; 20_000], start());
    // The tree is that of 1.3.0, and the only patch to the new release starts two releases before it.
    let last = repository.add_patch((&artifacts[1], &new), &[9; 100], Some(9), start());
    let mut node = PatchingNode::start(&repository, false, &artifacts[3], new, last, ActivationSettings::default());
    node.fetch_patch();
    node.open_whole(&patches[2][1]);
    node.open_whole(&patches[1][1]);
    assert_eq!(node.staged_chain(), Some(3));
}

#[test]
fn patches_between_recent_releases_stay_listed_and_shortcuts_only_to_offers() {
    let (mut repository, artifacts, _) = chained(34);
    for to in [20, 34] {
        repository.add_patch((&artifacts[5], &artifacts[to]), &vec![1; to], Some(9), start());
    }
    let view = repository.view();
    let new = view.releases_with(*artifacts[34].artifact()).next().expect("listed");
    let needed = needed_patches(&view, new, &BTreeSet::from([&new.id.version]), view.patches.iter().map(AsRef::as_ref));
    let stays = |from: usize, to: usize| needed.contains(&(*artifacts[from].artifact(), *artifacts[to].artifact()));
    assert!((4..34).all(|minor| stays(minor, minor + 1) && stays(minor + 1, minor)));
    assert!(stays(5, 34) && !stays(5, 20) && !stays(0, 1) && !stays(1, 0));
}

#[test]
fn a_channel_has_a_chain_of_its_own_for_machines_whose_ticket_covers_no_other() {
    let mut repository = TestRepository::new(start());
    repository.format = ArtifactFormat::TarZst;
    let old = repository.publish("1.0.0", &vec![0; 100_000], start());
    let (beta, between) = release("app", "1.1.0", &vec![1; 100_000]);
    let channels = ["beta".parse().expect("a name")].into();
    repository.add(&Release { format: repository.format, channels, ..beta }, start());
    let new = repository.publish("1.2.0", &vec![2; 100_000], start());
    let to_beta = repository.add_patch((&old, &between), &[3; 1_000], Some(9), start());
    repository.add_patch((&between, &new), &[4; 1_000], Some(9), start());
    let direct = repository.add_patch((&old, &new), &[5; 3_000], Some(9), start());

    let view = repository.view();
    let newest = view.releases_with(*new.artifact()).next().expect("listed");
    let bases: Vec<_> = patch_bases(newest, &[], &view, &BTreeMap::new()).iter().map(|base| base.artifact).collect();
    assert_eq!(bases, [*between.artifact(), *old.artifact()]);
    let needed = needed_patches(&view, newest, &BTreeSet::new(), view.patches.iter().map(AsRef::as_ref));
    assert!(needed.contains(&(*old.artifact(), *new.artifact())));

    let app: Product = "app".parse().expect("a name");
    let channels = [(app.clone(), [Channel::stable()].into())].into();
    let claims = TicketClaims { products: [app].into(), channels, ..claims("shop") };
    let node = PatchingNode::start_with(claims, &repository, false, &old, new, direct, ActivationSettings::default());
    assert_eq!((node.request_for(&node.patch).is_some(), node.request_for(&to_beta)), (true, None));
}
