use proptest::prelude::*;

use super::*;

fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|i| u8::try_from((i * 31 + i / 251) % 256).expect("below 256")).collect()
}

fn build(bytes: &[u8], step: usize) -> Manifest {
    let mut builder = ManifestBuilder::new();
    for part in bytes.chunks(step.max(1)) {
        builder.update(part);
    }
    builder.finish().expect("not empty")
}

#[test]
fn piece_lengths_follow_the_artifact() {
    assert_eq!(piece_length_for(1), 16 * 1024);
    assert_eq!(piece_length_for(16 << 20), 16 * 1024);
    assert_eq!(piece_length_for((16 << 20) + 1), 32 * 1024);
    assert_eq!(piece_length_for(64 << 20), 64 * 1024);
    assert_eq!(piece_length_for(4 << 30), 4 << 20);
    assert_eq!(piece_length_for(1 << 40), 4 << 20);
}

#[test]
fn the_streamed_manifest_is_the_one_computed_piece_by_piece() {
    // 33 MiB and an odd tail: granularity grows twice while streaming.
    let bytes = pattern((33 << 20) + 12_345);
    let manifest = build(&bytes, 1 << 20);
    assert_eq!(manifest.piece_length(), 64 * 1024);
    for index in manifest.indices() {
        let start = usize::try_from(manifest.offset_of(index)).expect("small");
        let end = start + manifest.length_of(index) as usize;
        assert!(manifest.verify_piece(index, &bytes[start..end]), "piece {}", index.get());
    }
}

#[test]
fn a_changed_byte_fails_its_piece_only() {
    let mut bytes = pattern(100_000);
    let manifest = build(&bytes, 4096);
    bytes[20_000] ^= 1;
    let verdicts: Vec<bool> = manifest
        .indices()
        .map(|index| {
            let start = usize::try_from(manifest.offset_of(index)).expect("small");
            manifest.verify_piece(index, &bytes[start..start + manifest.length_of(index) as usize])
        })
        .collect();
    assert_eq!(verdicts, [true, false, true, true, true, true, true]);
}

#[test]
fn a_manifest_with_another_digest_is_refused() {
    let bytes = build(&pattern(50_000), 1000).encode();
    assert!(matches!(Manifest::decode(&bytes, &Digest::ZERO), Err(ManifestError::Digest { .. })));
}

#[test]
fn contradictory_manifests_are_refused() {
    let good = build(&pattern(50_000), 1000);
    for broken in [
        Manifest { length: 0, ..good.clone() },
        Manifest { length: 5, ..good.clone() },
        Manifest { length: u64::MAX, ..good.clone() },
        Manifest { piece_length: 0, ..good.clone() },
        Manifest { piece_length: 24 * 1024, ..good.clone() },
        Manifest { piece_length: 64 * 1024, ..good.clone() },
        Manifest { piece_length: 64 * 1024, pieces: good.pieces[..1].into(), ..good.clone() },
    ] {
        let bytes = broken.encode();
        assert!(Manifest::decode(&bytes, &Digest::of(&bytes)).is_err(), "{broken:?}");
    }
}

#[test]
fn an_empty_artifact_has_no_manifest() {
    assert_eq!(ManifestBuilder::new().finish(), Err(ManifestError::Empty));
}

proptest! {
    #[test]
    fn every_manifest_round_trips(length in 1usize..200_000, step in 1usize..70_000) {
        let manifest = build(&pattern(length), step);
        let bytes = manifest.encode();
        prop_assert_eq!(Manifest::decode(&bytes, &Digest::of(&bytes)), Ok(manifest));
    }
}
