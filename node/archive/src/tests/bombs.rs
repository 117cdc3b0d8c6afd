//! Small artifacts that unpack to much, or claim to. Each is stopped where the signed metadata ends; the disk never holds
//! more than that.

use super::*;

/// Bytes that the metadata of a bomb declares.
const DECLARED_BYTES: u64 = 1 << 20;

#[test]
fn a_bomb_is_unpacked_no_further_than_declared() {
    let artifact = compress(&raw(|tar| tar.file(b"bomb", &vec![0; 48 << 20])));
    let bench = UnpackFixture::new(&artifact);
    let mut expected = anything(&artifact);
    expected.content.length = DECLARED_BYTES;
    let error = bench.unpack(ArtifactFormat::TarZst, &expected).expect_err("refused");
    assert!(error.to_string().ends_with("; that ends in entry `bomb`"), "{error}");
    assert!(fs::metadata(bench.staging().join("bomb")).expect("the partial file").len() <= DECLARED_BYTES);
    let mut release = signed(ArtifactFormat::TarZst, &artifact);
    release.content.length = DECLARED_BYTES;
    assert_eq!(install_refusal(&release, &bench.artifact()), error.to_string());
}

#[test]
fn a_bomb_from_which_a_patch_starts_is_unpacked_no_further_than_declared() {
    let archive = compress(&raw(|tar| tar.file(b"bomb", &vec![0; 48 << 20])));
    let bench = UnpackFixture::new(&archive);
    let mut release = anything(&archive);
    release.content.length = DECLARED_BYTES;
    let unpacked = ReleaseFiles::unpacked(&bench.artifact(), &release, &bench.staging());
    assert!(matches!(unpacked, Err(PatchError::Archive(ArchiveError::ContentTooLong { .. }))));
    let indexed = ArtifactIndex::read(&bench.artifact(), &release, &bench.staging());
    assert!(matches!(indexed, Err(ArchiveError::ContentTooLong { .. })));
}

#[test]
fn many_entries_stop_at_the_first_that_was_not_declared() {
    let artifact = compress(&raw(|tar| {
        (1_000..2_000).for_each(|number| _ = tar.file(number.to_string().as_bytes(), b""));
        tar
    }));
    let bench = UnpackFixture::new(&artifact);
    let mut expected = anything(&artifact);
    expected.content.entries = 101;
    let error = bench.unpack(ArtifactFormat::TarZst, &expected).expect_err("refused");
    assert!(error.to_string().ends_with("entry `1100` is one more"), "{error}");
    assert_eq!(read(&bench.staging()).len(), 100);
}
