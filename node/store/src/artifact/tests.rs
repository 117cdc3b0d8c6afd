use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use updraft_protocol::manifest::ManifestBuilder;
use updraft_test_support::{DEADLINE, until};

use super::*;
use crate::Store;

const MIB: u64 = 1 << 20;

impl ArtifactHandle {
    /// Stores a block that anybody sent, and makes a checkpoint if one is due.
    pub(crate) fn write_block(&self, block: BlockRange, bytes: &[u8]) -> Result<BlockOutcome, StoreError> {
        let from = PeerId::from_bytes(&[1; 8]).expect("in bounds");
        let (outcome, _) = self.write_block_from(&from, block, bytes)?;
        if matches!(outcome, BlockOutcome::PieceVerified(_)) {
            self.checkpoint_if_due()?;
        }
        Ok(outcome)
    }
}

#[test]
fn a_writer_that_outruns_a_checkpoint_on_a_slow_disk_waits_for_it() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let store = Store::open(directory.path()).expect("opened");
    let bytes = vec![7; 32 * usize::try_from(MIB).expect("small")];
    let mut builder = ManifestBuilder::new();
    builder.update(&bytes);
    let manifest = builder.finish().expect("not empty");
    let artifact = store.begin(&manifest).expect("room on the disk");

    let slow = lock(&artifact.saved);
    let writer = Arc::clone(&artifact);
    let (done, ended) = mpsc::sync_channel(1);
    let writing = std::thread::spawn(move || {
        for piece in writer.manifest.indices() {
            let length = writer.manifest.length_of(piece);
            let block = BlockRange::new(writer.manifest.offset_of(piece), length).expect("a valid block");
            let _ = writer.write_block(block, &bytes[..length as usize]).expect("written");
        }
        let _ = done.send(());
    });
    let unsaved = || lock(&artifact.state).unsaved_bytes;
    until("as much as may wait to be saved", || (unsaved() >= 2 * MIB).then_some(()));
    assert!(ended.recv_timeout(Duration::from_millis(500)).is_err(), "nothing held it back");
    assert!(unsaved() <= 3 * MIB, "{} bytes wait to be saved", unsaved());
    drop(slow);
    ended.recv_timeout(DEADLINE).expect("it goes on");
    writing.join().expect("no panic");
    assert_eq!(lock(&artifact.state).unsaved_bytes, 0);
    assert!(lock(&artifact.saved).pieces.is_full());
}

/// An artifact of a few pieces, fetched whole by this process.
fn fetched(store: &Store) -> (Arc<ArtifactHandle>, Vec<u8>) {
    let bytes: Vec<u8> = (0..3 * MIB).map(|at| u8::try_from(at % 251).expect("below 256")).collect();
    let mut builder = ManifestBuilder::new();
    builder.update(&bytes);
    let artifact = store.begin(&builder.finish().expect("not empty")).expect("room on the disk");
    fill(&artifact, &bytes);
    assert!(artifact.is_complete());
    (artifact, bytes)
}

fn fill(artifact: &ArtifactHandle, bytes: &[u8]) {
    let missing: Vec<_> = artifact.have().iter_missing().collect();
    for piece in missing.into_iter().filter_map(|index| artifact.manifest.index(index)) {
        let offset = artifact.manifest.offset_of(piece);
        let length = artifact.manifest.length_of(piece);
        let at = usize::try_from(offset).expect("small");
        let block = BlockRange::new(offset, length).expect("a valid block");
        let _ = artifact.write_block(block, &bytes[at..at + length as usize]).expect("written");
    }
}

#[test]
fn an_untrusted_bitmap_does_not_outlive_the_scan_of_its_pieces() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let home = scratch.path().join("store");
    let digest = {
        let store = Store::open(&home).expect("opened");
        *fetched(&store).0.manifest().artifact()
    };
    let store = Store::open(&home).expect("opened");
    let known = store.get(&digest).expect("there");
    let full = known.have();
    let doubted = ArtifactHandle::new(
        known.manifest.clone(),
        known.directory.clone(),
        Bitmap::empty(full.count()),
        true,
        Arc::clone(&known.shared),
    );
    doubted.checkpoint().expect("saved");
    let have = HaveFile::decode(&std::fs::read(known.directory.join("have")).expect("there")).expect("whole");
    assert_eq!(have.pieces.ones(), 0);
}

#[test]
fn what_was_saved_within_a_day_is_not_hashed_again_after_a_start() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let home = scratch.path().join("store");
    let digest = {
        let store = Store::open(&home).expect("opened");
        *fetched(&store).0.manifest().artifact()
    };
    let is_sure = || {
        let artifact = Store::open(&home).expect("opened").get(&digest).expect("there");
        artifact.were_verified_recently(0..=artifact.manifest.piece_count() - 1)
    };
    assert!(is_sure());
    let have = Store::open(&home).expect("opened").artifact_dir(&digest).join("have");
    let saved = File::options().write(true).open(have).expect("opened");
    saved.set_modified(SystemTime::now() - std::time::Duration::from_secs(86_401)).expect("dated");
    assert!(!is_sure());
}
