//! Corrupt files, and leftovers of a crash or of other programs.

use std::os::unix::fs::PermissionsExt as _;

use updraft_platform::access::as_owner;
use updraft_platform::test_util::other_users_directory;

use super::*;

#[test]
fn corrupt_pieces_are_found_reported_and_fetched_again() {
    let directory = temp();
    let bytes = noise(MIB, 34);
    let manifest = manifest_of(&bytes);
    let store = open(&directory);
    let artifact = store.begin(&manifest).expect("begun");
    write_all(&artifact, &bytes, &blocks(&manifest, LEAF_BYTES));
    let mut rotten = bytes.clone();
    rotten[5 * 16_384 + 7] ^= 1;
    rotten[63 * 16_384] ^= 0x80;
    fs::write(artifact.path(), &rotten).expect("written");

    assert_eq!(artifact.verify().expect("verified"), [5, 63]);
    assert!(!artifact.is_complete());
    drop((artifact, store));

    let store = open(&directory);
    let artifact = store.get(manifest.artifact()).expect("known");
    assert_eq!(artifact.have().iter_missing().collect::<Vec<_>>(), [5, 63]);
    write_all(&artifact, &bytes, &blocks(&manifest, LEAF_BYTES));
    assert!(artifact.is_complete());
    assert_no_false_have(&artifact, &bytes);
}

#[test]
fn a_piece_that_somebody_wrote_to_is_not_sent() {
    let directory = temp();
    let bytes = noise(MIB, 35);
    let manifest = manifest_of(&bytes);
    let all = blocks(&manifest, LEAF_BYTES);
    let mut rotten = bytes.clone();
    rotten[5 * 16_384 + 7] ^= 1;
    let spoil = |artifact: &ArtifactHandle| {
        // Times of files are kept to a few milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(20));
        fs::write(artifact.path(), &rotten).expect("written");
    };
    let refuses = |artifact: &ArtifactHandle| {
        assert!(read(artifact, all[4]).expect("this one is right") == part(&bytes, all[4]));
        artifact.check(&(0..5 * 16_384)).expect("so are those before it");
        assert!(matches!(read(artifact, all[5]), Err(StoreError::CorruptPiece { piece: 5, .. })));
        assert!(matches!(read(artifact, all[5]), Err(StoreError::NotHeld { piece: 5, .. })));
        let _ = artifact.write_block(all[5], part(&bytes, all[5])).expect("written");
        read(artifact, all[5]).expect("it is right again");
    };
    let store = open(&directory);
    let artifact = store.begin(&manifest).expect("begun");
    write_all(&artifact, &bytes, &all);
    spoil(&artifact);
    refuses(&artifact);
    spoil(&artifact);
    drop((artifact, store));
    refuses(&open(&directory).get(manifest.artifact()).expect("known"));
}

#[test]
fn a_piece_that_was_damaged_before_the_last_one_came_is_not_sent_after_a_restart() {
    let directory = temp();
    let bytes = noise(MIB, 36);
    let manifest = manifest_of(&bytes);
    let all = blocks(&manifest, LEAF_BYTES);
    let (last, others) = all.split_last().expect("many");
    let artifact = open(&directory).begin(&manifest).expect("begun");
    write_all(&artifact, &bytes, others);
    artifact.checkpoint().expect("saved");
    std::thread::sleep(std::time::Duration::from_millis(20));
    let mut rotten = bytes.clone();
    rotten[7] ^= 1;
    fs::write(artifact.path(), &rotten).expect("written");
    drop(artifact);
    let artifact = open(&directory).get(manifest.artifact()).expect("known");
    write_all(&artifact, &bytes, &[*last]);
    assert!(artifact.is_complete(), "nobody has looked at the first piece");
    drop(artifact);
    let artifact = open(&directory).get(manifest.artifact()).expect("known");
    assert!(matches!(read(&artifact, all[0]), Err(StoreError::CorruptPiece { piece: 0, .. })));
}

/// Whether this is the store's only warning.
fn warns(store: &Store, of: &str) -> bool {
    matches!(store.warnings(), [warning] if warning.contains(of))
}

/// A store with one complete artifact, closed.
fn with_complete_artifact(bytes: &[u8]) -> (tempfile::TempDir, Manifest, PathBuf) {
    let directory = temp();
    let manifest = manifest_of(bytes);
    let store = open(&directory);
    let artifact = store.begin(&manifest).expect("begun");
    write_all(&artifact, bytes, &blocks(&manifest, LEAF_BYTES));
    let home = store.artifact_dir(manifest.artifact());
    (directory, manifest, home)
}

#[test]
fn a_corrupt_bitmap_costs_a_hashing_pass_and_no_download() {
    let bytes = noise(MIB, 35);
    let (directory, manifest, home) = with_complete_artifact(&bytes);
    fs::write(home.join("have"), b"rotten").expect("written");
    let store = open(&directory);
    assert!(warns(&store, "what it has is checked or fetched again"));
    let artifact = store.begin(&manifest).expect("begun");
    assert_eq!(artifact.have().ones(), 0);
    assert!(artifact.is_recoverable());
    artifact.recover().expect("recovered");
    assert!(artifact.is_complete() && !artifact.is_recoverable());
    drop((artifact, store));
    assert!(open(&directory).get(manifest.artifact()).expect("known").is_complete());
}

#[test]
fn an_artifact_with_a_corrupt_manifest_is_damaged_until_it_is_begun_again() {
    let bytes = noise(MIB, 36);
    let (directory, manifest, home) = with_complete_artifact(&bytes);
    let mut rotten = manifest.encode();
    let at = rotten.len() - 1;
    rotten[at] ^= 1; // Decodes; only the digest in the bitmap tells.
    fs::write(home.join("manifest"), &rotten).expect("written");
    let store = open(&directory);
    assert!(warns(&store, "its manifest has changed"));
    assert!(store.list().is_empty());
    let artifact = store.begin(&manifest).expect("begun");
    assert!(artifact.is_recoverable());
    artifact.recover().expect("recovered");
    assert!(artifact.is_complete());
    assert_no_false_have(&artifact, &bytes);
}

#[test]
fn a_damaged_artifact_can_be_removed() {
    let (directory, manifest, home) = with_complete_artifact(&noise(MIB, 37));
    fs::write(home.join("manifest"), b"").expect("written");
    let store = open(&directory);
    assert_eq!(store.damaged(), [(*manifest.artifact(), MIB as u64)]);
    assert!(store.remove(manifest.artifact()).expect("removed"));
    assert!(!home.exists());
}

#[test]
fn a_truncated_data_file_discards_every_piece() {
    let bytes = noise(MIB, 38);
    let (directory, manifest, home) = with_complete_artifact(&bytes);
    fs::OpenOptions::new().write(true).open(home.join("data")).and_then(|file| file.set_len(500_000)).expect("cut");
    for _ in 0..2 {
        let store = open(&directory);
        let artifact = store.get(manifest.artifact()).expect("known");
        assert!(artifact.have().ones() == 0 && artifact.is_recoverable());
    }
    fs::remove_file(home.join("data")).expect("removed");
    let store = open(&directory);
    assert!(warns(&store, "has 0 bytes instead of 1048576"));
    let artifact = store.get(manifest.artifact()).expect("known");
    write_all(&artifact, &bytes, &blocks(&manifest, LEAF_BYTES));
    assert!(artifact.is_complete());
}

#[test]
fn a_directory_without_a_manifest_goes() {
    let (directory, manifest, home) = with_complete_artifact(&noise(MIB, 39));
    fs::remove_file(home.join("manifest")).expect("removed");
    let store = open(&directory);
    assert!(!home.exists());
    assert!(!store.begin(&manifest).expect("begun").is_complete());
}

/// `artifacts` may be a disk of its own, with a directory that only root can read.
#[test]
#[ignore = "needs root"]
fn what_others_put_beside_artifacts_keeps_no_store_from_opening() {
    let directory = other_users_directory();
    let warnings = || as_owner(directory.path(), || open(&directory).warnings().to_vec());
    assert!(warnings().is_empty());
    let theirs = directory.path().join("artifacts/lost+found");
    fs::create_dir(&theirs).expect("made");
    fs::set_permissions(&theirs, fs::Permissions::from_mode(0o700)).expect("ours");
    assert!(warnings().is_empty() && theirs.exists());
}

#[test]
fn what_a_crash_left_half_made_is_gone_after_the_next_start() {
    let directory = temp();
    drop(open(&directory));
    let artifacts = directory.path().join("artifacts");
    fs::create_dir(artifacts.join(".updraft-tmp-abc")).expect("made");
    fs::write(artifacts.join(".updraft-tmp-abc/data"), b"half").expect("written");
    fs::write(artifacts.join(".updraft-tmp-def"), b"half").expect("written");
    // `artifacts` may be a disk of its own, and programs of others use the crate `tempfile`, too.
    fs::write(artifacts.join(".tmpabc"), b"theirs").expect("written");
    let repository = directory.path().join("metadata").join(Digest::ZERO.to_string());
    fs::create_dir(&repository).expect("made");
    let keys = directory.path().join("keys");
    fs::create_dir(&keys).expect("made");
    let litter = [
        directory.path().join("targets/.updraft-tmp-1-1"),
        repository.join(".updraft-tmp-1-2"),
        keys.join(".updraft-tmp-1-3"),
    ];
    for path in &litter {
        fs::write(path, b"half").expect("written");
    }
    let store = open(&directory);
    let left = fs::read_dir(artifacts).expect("listed").map(|entry| entry.expect("readable").file_name());
    assert_eq!(left.collect::<Vec<_>>(), [".tmpabc"]);
    assert!(litter.iter().all(|path| !path.exists()));
    assert_eq!(store.metadata(&Digest::ZERO).expect("opened").list().expect("listed"), Vec::<String>::new());
}

#[test]
fn directories_that_a_clean_up_removed_are_made_again() {
    let directory = temp();
    let store = open(&directory);
    for name in ["artifacts", "targets"] {
        fs::remove_dir(directory.path().join(name)).expect("it is empty");
    }
    store.targets().put(&Digest::of(b"policy"), b"policy").expect("kept");
    store.begin(&craft(16_384, LEAF_BYTES, &[Digest::ZERO])).expect("begun");
}

#[test]
fn a_corrected_manifest_replaces_one_that_cannot_be_completed() {
    let directory = temp();
    let store = open(&directory);
    let tail = noise(16_384, 42);
    let zero = Digest::of(&[0; 16_384]);
    let wrong = craft(32_768, LEAF_BYTES, &[zero, Digest::ZERO]);
    let right = craft(32_768, LEAF_BYTES, &[zero, Digest::of(&tail)]);
    let block = |index: u64| BlockRange::new(index * 16_384, LEAF_BYTES).expect("a valid block");
    let stuck = store.begin(&wrong).expect("begun");
    assert_eq!(stuck.write_block(block(1), &tail).expect("written"), BlockOutcome::PieceRejected(1));
    let fixed = store.begin(&right).expect("begun");
    assert!(stuck.checkpoint().is_err());
    let _ = fixed.write_block(block(0), &[0; 16_384]).expect("written");
    let _ = fixed.write_block(block(1), &tail).expect("written");
    assert!(fixed.is_complete());
    assert!(matches!(store.begin(&wrong), Err(StoreError::ManifestConflict { .. })));
}

#[test]
fn a_kill_at_any_moment_costs_only_the_last_moments() {
    let directory = temp();
    let bytes = noise(24 * MIB, 3);
    let manifest = manifest_of(&bytes);
    let all = blocks(&manifest, LEAF_BYTES);
    let store = open(&directory);
    let artifact = store.begin(&manifest).expect("begun");
    for (number, step) in all.chunks(all.len() / 7).enumerate() {
        write_all(&artifact, &bytes, step);
        let copy = temp();
        let done = artifact.bytes_done();
        copy_tree(directory.path(), copy.path());
        let revived = open(&copy);
        let found = revived.begin(&manifest).expect("resumed");
        assert_no_false_have(&found, &bytes);
        assert!(found.bytes_done() + 4 * MIB as u64 >= done, "step {number}: {} of {done}", found.bytes_done());
        write_all(&found, &bytes, &all);
        assert!(found.is_complete());
        assert_no_false_have(&found, &bytes);
    }
}

#[test]
fn a_failed_write_can_be_tried_again() {
    let directory = temp();
    let bytes = noise(40_000, 33);
    let manifest = manifest_of(&bytes);
    let store = open(&directory);
    let artifact = store.begin(&manifest).expect("begun");
    let block = blocks(&manifest, LEAF_BYTES)[0];
    let home = store.artifact_dir(manifest.artifact());
    let moved = directory.path().join("aside");
    fs::rename(&home, &moved).expect("moved");
    assert!(matches!(artifact.write_block(block, part(&bytes, block)), Err(StoreError::Io { .. })));
    fs::rename(&moved, &home).expect("moved back");
    assert_eq!(artifact.write_block(block, part(&bytes, block)).expect("written"), BlockOutcome::PieceVerified(0));
}
