//! Several releases have the same artifact, so its digest does not name a release.

use updraft_simulation::repository::release;

use super::*;

/// A node that runs 1.0.0 and is offered 1.1.0, whose artifact is also that of another build.
fn node_beside(product: &str, version: &str, platform: &str) -> PatchingNode {
    let mut repository = TestRepository::new(start());
    repository.format = ArtifactFormat::TarZst;
    let old = repository.publish("1.0.0", &vec![0; 100_000], start());
    let new = repository.publish("1.1.0", &vec![1; 100_000], start());
    let (mut other, _) = release(product, version, &vec![1; 100_000]);
    other.id.platform = platform.parse().expect("a platform");
    other.path = other.id.path(&other.file_name);
    other.content.sha256 = Digest::of(b"files that nobody approved");
    repository.add_product(&"ads".parse().expect("a name"), start());
    repository.add(&other, start());
    let patch = repository.add_patch((&old, &new), &[2; 1_000], Some(3), start());
    PatchingNode::start(&repository, false, &old, new, patch, ActivationSettings::default())
}

#[test]
fn a_patched_tree_is_verified_against_the_release_that_the_planner_chose() {
    for (product, version, platform) in
        [("app", "1.1.0", "aix-ppc"), ("app", "1.1.0-rc.1", "any"), ("ads", "7.0.0", "any")]
    {
        let mut node = node_beside(product, version, platform);
        node.fetch_patch();
        let [InstallEffect::Stage { release, patch: Some(step), .. }] = node.steps()[..] else {
            panic!("no patch is staged: {:?}", node.steps())
        };
        assert_eq!(step.to, *release);
        assert_eq!(release.content.sha256, *node.new.artifact());
    }
}

#[test]
fn the_installed_files_under_a_new_version_are_not_downloaded_again() {
    let mut repository = TestRepository::new(start());
    repository.format = ArtifactFormat::TarZst;
    let old = repository.publish("1.0.0", &vec![0; 100_000], start());
    let new = repository.publish("1.1.0", &vec![1; 100_000], start());
    let patch = repository.add_patch((&old, &new), &[2; 1_000], Some(3), start());
    let mut node = PatchingNode::start(&repository, false, &old, new, patch, ActivationSettings::default());
    node.installs_the_patch();
    repository.publish("1.2.0", &vec![1; 100_000], start());
    let files = repository.files.clone().into_iter().collect();
    node.input(Input::Published { head: repository.signed.head.clone(), files });
    node.wait(5);
    assert_eq!(node.request_for(&node.new), None);
    let [step] = node.applied()[..] else { panic!("the installed tree is packed once") };
    assert_eq!(step.to.id.version.minor, 2);
}
