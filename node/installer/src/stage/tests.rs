//! Artifacts that cannot be staged.

use std::fs;
use std::path::Path;

use updraft_archive::test_util::*;
use updraft_engine::io::FailureCause;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_protocol::transfer::BlockRange;
use updraft_store::{ArtifactHandle, Store};

use crate::{InstallDir, InstallError};

/// An artifact that was fetched whole into `store`, and its release.
fn fetched(store: &Store) -> (std::sync::Arc<ArtifactHandle>, Release) {
    let files = (0..100).map(|number| (path(format!("{number}").as_bytes()), plain(vec![number; 20_000])));
    let (bytes, packed) = packed(&files.collect());
    let manifest = &packed.manifest;
    let artifact = store.begin(manifest).expect("room on the disk");
    for piece in manifest.indices() {
        let block = BlockRange::new(manifest.offset_of(piece), manifest.length_of(piece)).expect("a valid block");
        let start = block.offset;
        let end = block.end();
        let part = usize::try_from(start).expect("small")..usize::try_from(end).expect("small");
        let peer = PeerId::from_bytes(&[1; 8]).expect("in bounds");
        let _ = artifact.write_block_from(&peer, block, &bytes[part]).expect("written");
    }
    let release = Release { content: packed.content, ..signed(ArtifactFormat::TarZst, &bytes) };
    (artifact, release)
}

/// Stages a release, calls `meddle` once in the middle, and returns the result.
fn stage_while(artifact: &ArtifactHandle, release: &Release, root: &Path, meddle: impl Fn()) -> InstallError {
    let met = std::cell::Cell::new(false);
    let mut go_on = || {
        if !met.replace(true) {
            meddle();
        }
        true
    };
    let refused = InstallDir::new(root).stage("1", release, artifact.path(), "1.0.0-0", &mut go_on);
    assert!(met.get(), "nothing happened in between");
    refused.expect_err("it was not whole all the time")
}

#[test]
fn a_file_that_is_touched_while_it_is_unpacked_is_no_bad_release() {
    let scratch = temporary();
    let store = Store::open(&scratch.path().join("store")).expect("opened");
    let (artifact, release) = fetched(&store);
    let root = scratch.path().join("app");
    let touch = || {
        let file = fs::File::open(artifact.path()).expect("there");
        file.set_modified(std::time::SystemTime::now() + std::time::Duration::from_secs(9)).expect("ours");
    };
    let failure = stage_while(&artifact, &release, &root, touch).into_failure();
    assert_eq!(failure.cause, FailureCause::Environment, "{}", failure.reason);
    InstallDir::new(&root)
        .stage("1", &release, artifact.path(), "1.0.0-0", &mut || true)
        .expect("left alone, it is good");
}

#[test]
fn wrong_bytes_of_a_file_that_is_changed_meanwhile_are_no_bad_release() {
    let scratch = temporary();
    let store = Store::open(&scratch.path().join("store")).expect("opened");
    let (artifact, release) = fetched(&store);
    let garbage =
        || fs::write(artifact.path(), vec![b'?'; usize::try_from(release.length).expect("small")]).expect("ours");
    let failure = stage_while(&artifact, &release, &scratch.path().join("app"), garbage).into_failure();
    assert_eq!(failure.cause, FailureCause::Environment, "{}", failure.reason);
}
