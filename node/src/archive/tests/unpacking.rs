//! Unpacking holds an artifact to what the signed metadata declares.

use std::io::Write as _;

use updraft_protocol::transfer::BlockRange;

use super::*;
use crate::engine::io::FailureCause;
use crate::store::{ArtifactHandle, Store};

fn sample() -> (UnpackFixture, ArtifactInfo) {
    let (bytes, packed) = packed(&TestTree::from([(path(b"a"), plain(vec![1; 9000])), (path(b"b"), plain(*b"x"))]));
    (UnpackFixture::new(&bytes), packed)
}

fn refused(change: impl FnOnce(&mut Release)) -> String {
    let (fixture, packed) = sample();
    let mut expected = expected(&packed);
    change(&mut expected);
    fixture.unpack(ArtifactFormat::TarZst, &expected).expect_err("refused").to_string()
}

#[test]
fn every_declared_value_is_compared() {
    assert!(refused(|expected| expected.artifact = Digest::ZERO).starts_with("the artifact's sha256 is"));
    assert!(refused(|expected| expected.length += 1).starts_with("the artifact's length is"));
    assert!(refused(|expected| expected.content.sha256 = Digest::ZERO).starts_with("the content's sha256 is"));
    assert!(refused(|expected| expected.content.length += 1).starts_with("the content's length is"));
    assert!(refused(|expected| expected.content.entries += 1).starts_with("the number of entries is"));
}

#[test]
fn more_content_than_declared_stops_the_unpacking() {
    assert!(refused(|expected| expected.content.length -= 1).contains("unpacks to more than"));
    assert!(refused(|expected| expected.content.entries = 1).contains("has more than the 1 entries"));
}

#[test]
fn a_staging_directory_in_use_is_refused() {
    let (fixture, packed) = sample();
    fs::write(fixture.staging().join("left over"), b"x").expect("a file");
    let error = fixture.unpack(ArtifactFormat::TarZst, &expected(&packed)).expect_err("refused");
    assert!(matches!(error, ArchiveError::StagingNotEmpty(_)), "{error}");
}

#[test]
fn a_staging_directory_that_is_a_link_is_refused() {
    let (fixture, packed) = sample();
    let elsewhere = temporary();
    fs::remove_dir(fixture.staging()).expect("removed");
    symlink(elsewhere.path(), fixture.staging()).expect("a link");
    fixture.unpack(ArtifactFormat::TarZst, &expected(&packed)).expect_err("refused");
    assert_eq!(read(elsewhere.path()), TestTree::new());
}

#[test]
fn unpacking_can_be_cancelled() {
    let (tree, _) = packed(&TestTree::from([(path(b"a"), plain(*b"x"))]));
    for (format, artifact) in [(ArtifactFormat::TarZst, tree), (ArtifactFormat::File, vec![1; 5 << 20])] {
        let fixture = UnpackFixture::new(&artifact);
        let packed = fixture.inspect(format).expect("publishable");
        let release = Release { format, ..expected(&packed) };
        let result = unpack(&fixture.artifact(), &release, &fixture.staging(), false, &mut || false);
        assert!(matches!(result, Err(ArchiveError::Cancelled)), "{format:?} {result:?}");
    }
}

#[test]
fn an_artifact_that_changes_while_it_is_inspected_is_noticed() {
    let fixture = UnpackFixture::new(&vec![1; 4 << 20]);
    let artifact = fixture.artifact();
    let mut meddle = |_: &ArchiveProgress| {
        let mut file = fs::OpenOptions::new().append(true).open(&artifact).expect("the artifact");
        file.write_all(b"more").expect("written");
    };
    let error = inspect(&fixture.artifact(), ArtifactFormat::File, &mut meddle).expect_err("noticed");
    assert!(matches!(error, ArchiveError::Changed(_)), "{error}");
}

#[test]
fn a_directory_or_device_is_no_artifact() {
    for path in [temporary().path(), Path::new("/dev/null")] {
        let error = inspect(path, ArtifactFormat::File, &mut |_| ()).expect_err("refused");
        assert!(matches!(error, ArchiveError::NotAFile(_) | ArchiveError::Io { .. }), "{error}");
    }
}

/// An artifact that was fetched whole into `store`, and its release.
fn fetched(store: &Store) -> (std::sync::Arc<ArtifactHandle>, Release) {
    let files = (0..100).map(|number| (path(format!("{number}").as_bytes()), plain(vec![number; 20_000])));
    let (bytes, packed) = packed(&files.collect());
    let manifest = &packed.manifest;
    let artifact = store.begin(manifest).expect("room on the disk");
    for piece in manifest.indices() {
        let block = BlockRange::new(manifest.offset_of(piece), manifest.length_of(piece)).expect("a valid block");
        let (start, end) = (block.offset, block.end());
        let part = usize::try_from(start).expect("small")..usize::try_from(end).expect("small");
        let _ = artifact.write_block(block, &bytes[part]).expect("written");
    }
    let release = Release { content: packed.content, ..signed(ArtifactFormat::TarZst, &bytes) };
    (artifact, release)
}

/// Stages a release, calls `meddle` once in the middle, and returns the result.
fn stage_while(
    artifact: &ArtifactHandle,
    release: &Release,
    root: &Path,
    meddle: impl Fn(),
) -> crate::installer::InstallError {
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
