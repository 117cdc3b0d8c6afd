//! Unpacking holds an artifact to what the signed metadata declares.

use std::io::Write as _;

use super::*;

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

#[test]
fn a_refused_artifact_leaves_nothing_behind() {
    let (bytes, _) = packed(&nasty_tree());
    for artifact in [&bytes[..], &bytes[..bytes.len() / 2], b"no archive"] {
        let fixture = UnpackFixture::new(artifact);
        let release = signed(ArtifactFormat::TarZst, artifact);
        let unpacked = fixture.unpack(ArtifactFormat::TarZst, &release).expect_err("other content was signed");
        assert_eq!(install_refusal(&release, &fixture.artifact()), unpacked.to_string());
    }
}
