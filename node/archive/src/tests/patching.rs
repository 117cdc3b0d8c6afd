//! Patches between artifacts: what comes out is the new artifact, byte for byte.

use std::sync::Arc;

use updraft_delta::DeltaError;
use updraft_delta::tree::TemporarySpace;

use super::*;

fn single_file(bytes: &[u8]) -> Published {
    Published::new(bytes, ArtifactFormat::File, "1.0.0")
}

/// Makes a patch and applies it. Returns its size.
fn patched(old: &Published, new: &[u8], format: ArtifactFormat, level: Option<u8>) -> u64 {
    let published = Published::new(new, format, "2.0.0");
    let patch = published.patch_from(old, level);
    assert!(old.rebuild(&patch).expect("applied") == new, "another artifact");
    patch.0.patch.length
}

#[test]
fn a_tree_is_made_from_an_older_one() {
    let old = artifact(&tree(), 3);
    let mut next = tree();
    next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
    next.insert(path(b"etc/absolute"), plain(*b"it was a link"));
    next.insert(path(b"empty file"), plain(*b"not any more"));
    next.remove(&path(b"one block"));
    next.insert(path(b"new/empty"), plain(*b""));
    next.insert(path(b"new/link"), TestEntry::Link("empty".into()));
    for level in [1, 9] {
        let new = artifact(&next, level);
        patched(
            &Published::new(&old, ArtifactFormat::TarZst, "1.0.0"),
            &new,
            ArtifactFormat::TarZst,
            Some(level.try_into().expect("small")),
        );
    }
}

#[test]
fn a_single_file_is_made_from_an_older_one() {
    let old: Vec<u8> = (0..100_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()).collect();
    let mut new = old.clone();
    new.splice(5_000..5_100, *b"other bytes");
    let size = patched(&single_file(&old), &new, ArtifactFormat::File, None);
    assert!(size < 1_000, "{size} bytes");
}

#[test]
fn a_patch_sees_through_compressed_files_unless_a_plain_one_will_do() {
    let [old, new] = [0, 1].map(|version| single_file(&layer(version)));
    let size = patched(&old, &layer(1), ArtifactFormat::File, None);
    assert!(size < 1_000, "{size} bytes");
    let plain = make_patch(&mut old.index(), &mut new.index(), u64::MAX, &space()).expect("a patch");
    assert!(plain.temporary_bytes.is_none() && plain.bytes.len() > 10_000);
    let without_space = make_patch(&mut old.index(), &mut new.index(), 0, &TemporarySpace::none()).expect("a patch");
    assert!(without_space.bytes == plain.bytes && without_space.recompression_error.is_some());
}

#[test]
fn features_that_entries_cannot_describe_prevent_a_patch() {
    let odd = TestTree::from([(path(b"latin1-\xe9\xff"), plain(*b"not utf-8"))]);
    let source = temporary();
    make(source.path(), &odd);
    let artifact = pack_bytes(source.path(), 1).expect("packed").0;
    let odd = Published::new(&artifact, ArtifactFormat::TarZst, "1.0.0");
    assert!(matches!(make_patch(&mut odd.index(), &mut odd.index(), 0, &space()), Err(PatchError::Unsupported(_))));
}

#[test]
fn a_patch_that_makes_too_much_is_stopped() {
    let old = single_file(b"old");
    let new = single_file(&vec![7; 100_000]);
    let mut patch = new.patch_from(&old, None);
    Arc::make_mut(&mut patch.0.to).content.length = 99_999;
    assert!(matches!(old.rebuild(&patch), Err(PatchError::Delta(DeltaError::Write(_)))));
}

#[test]
fn only_the_files_that_differ_are_extracted_for_a_patch() {
    let mut next = tree();
    next.insert(path(b"bin/run"), program(*b"#!/bin/sh\nexit 1\n"));
    let old = published(&tree(), "1.0.0");
    let new = published(&next, "1.1.0");
    let mut old_index = old.index();
    let mut new_index = new.index();
    let made = make_patch(&mut old_index, &mut new_index, 0, &space()).expect("a patch");
    for (index, published) in [(&old_index, &old), (&new_index, &new)] {
        let entries = 0..usize::try_from(published.release.content.entries).expect("few");
        assert_eq!(entries.filter(|entry| index.is_extracted(*entry)).count(), 1);
    }
    let to_another = verify_patch(&old_index, &old.index(), &made.bytes, &space());
    assert!(matches!(to_another, Err(PatchError::Delta(DeltaError::HashMismatch))));
}

#[test]
fn an_artifact_with_another_file_list_than_was_signed_is_refused() {
    let Published { bench, mut release } = published(&tree(), "1.0.0");
    Arc::make_mut(&mut release).content.files_sha256 = Some(Digest::ZERO);
    let unpacked = unpack(&bench.artifact(), &release, temporary().path(), false, &mut || true);
    assert!(matches!(unpacked, Err(ArchiveError::Mismatch { .. })), "{unpacked:?}");
}
