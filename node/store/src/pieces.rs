//! Tracks which bytes of an artifact are verified, which are being written, and which a writer may claim.
//!
//! Pure bookkeeping, no I/O. The invariant: a leaf is written by at most one writer at a time, and never again once its
//! digest is known. So the digests that verify a piece are those of the bytes on disk. Otherwise a late corrupt copy of
//! a block could overwrite a correct one between its hashing and the verification of its piece: a false "have".
//!
//! The sender of a leaf is recorded with its digest: see [`CorruptPieces`].

use std::collections::HashMap;
use std::ops::Range;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::peer::PeerId;

use super::attribution::{CorruptPieces, ReceivedLeaf};

/// Maximum number of unfinished pieces of one artifact. Bounds the memory for leaf digests: a piece has at most 256
/// leaves of 56 bytes each, so the total is 59 MB.
pub(crate) const MAX_OPEN_PIECES: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq)]
enum LeafState {
    Absent,
    Writing,
    /// The leaf is on disk. It is discarded if its piece turns out to be corrupt.
    Written(ReceivedLeaf),
}

/// A range of leaves (16 KiB hash units) within one piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LeafRange {
    pub(super) piece: PieceIndex,
    /// Number of leaves in the whole piece.
    pub(super) piece_leaves: usize,
    pub(super) range: Range<usize>,
}

/// The result of a request to write leaves.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClaimResult {
    /// The writer has exclusive access to these runs of leaves until it finishes or releases them.
    Granted(Vec<Range<usize>>),
    /// Another writer has claimed some of the requested leaves. Retry when a write has ended.
    Wait,
    /// All requested leaves are already written.
    Duplicate,
    /// Too many pieces are unfinished.
    Full,
}

/// The outcome of a finished write.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PieceOutcome {
    /// The piece is still incomplete. `attempt` is the number of times that the piece was rejected before.
    Stored { attempt: u32 },
    /// The piece is complete and matches the manifest.
    Verified,
    /// The piece is complete but corrupt; its leaves are forgotten.
    Rejected,
}

/// The state of an artifact's pieces.
#[derive(Debug)]
pub(super) struct PieceTracker {
    /// The verified pieces.
    pub(super) have: Bitmap,
    open: HashMap<PieceIndex, Vec<LeafState>>,
    max_open: usize,
    /// Number of times that each piece was rejected as corrupt, which also numbers its current attempt. Pieces without
    /// rejections have no entry.
    rejections: HashMap<PieceIndex, u32>,
    corrupt: CorruptPieces,
}

impl PieceTracker {
    /// Creates a tracker in which the pieces in `have` are already verified.
    pub(super) fn new(have: Bitmap) -> Self {
        let open = HashMap::new();
        let rejections = HashMap::new();
        let corrupt = CorruptPieces::default();
        Self { have, open, max_open: MAX_OPEN_PIECES, rejections, corrupt }
    }

    /// Requests exclusive access to write `leaves`.
    pub(super) fn claim(&mut self, leaves: &LeafRange) -> ClaimResult {
        if self.have.get(leaves.piece.get()) {
            return ClaimResult::Duplicate;
        }
        if !self.open.contains_key(&leaves.piece) && self.open.len() >= self.max_open {
            return ClaimResult::Full;
        }
        let slots = self.open.entry(leaves.piece).or_insert_with(|| vec![LeafState::Absent; leaves.piece_leaves]);
        let wanted = &mut slots[leaves.range.clone()];
        if wanted.contains(&LeafState::Writing) {
            return ClaimResult::Wait;
        }
        let mut runs: Vec<Range<usize>> = Vec::new();
        for (at, slot) in leaves.range.clone().zip(wanted) {
            if *slot != LeafState::Absent {
                continue;
            }
            *slot = LeafState::Writing;
            match runs.last_mut() {
                Some(run) if run.end == at => run.end = at + 1,
                _ => runs.push(at..at + 1),
            }
        }
        if runs.is_empty() { ClaimResult::Duplicate } else { ClaimResult::Granted(runs) }
    }

    /// Releases the claim on the leaves in `runs`, which were not written, so that another writer can claim them.
    pub(super) fn release(&mut self, piece: PieceIndex, runs: &[Range<usize>]) {
        if let Some(slots) = self.open.get_mut(&piece) {
            for run in runs {
                slots[run.clone()].fill(LeafState::Absent);
            }
            if slots.iter().all(|slot| *slot == LeafState::Absent) {
                self.open.remove(&piece);
            }
        }
    }

    /// Records that the claimed leaves in `runs` are on disk; `digests` has one digest for each leaf, in order. Returns
    /// the piece's state, and the peers that are now proven to have sent corrupt data.
    pub(super) fn finish_write(
        &mut self,
        manifest: &Manifest,
        piece: PieceIndex,
        runs: &[Range<usize>],
        digests: &[Digest],
        from: Option<&PeerId>,
    ) -> (PieceOutcome, Vec<PeerId>) {
        let attempt = self.rejections.get(&piece).copied().unwrap_or_default();
        let stored = (PieceOutcome::Stored { attempt }, Vec::new());
        let Some(slots) = self.open.get_mut(&piece) else { return stored };
        for (at, digest) in runs.iter().cloned().flatten().zip(digests) {
            slots[at] = LeafState::Written((*digest, from.cloned()));
        }
        if !slots.iter().all(|slot| matches!(slot, LeafState::Written(_))) {
            return stored;
        }
        let sent = |slot| if let LeafState::Written(sent) = slot { Some(sent) } else { None };
        let leaves: Vec<ReceivedLeaf> = self.open.remove(&piece).into_iter().flatten().filter_map(sent).collect();
        let digests: Vec<Digest> = leaves.iter().map(|(digest, _)| *digest).collect();
        if !manifest.verify_leaves(piece, &digests) {
            self.rejections.insert(piece, attempt.saturating_add(1));
            return (PieceOutcome::Rejected, self.corrupt.on_rejected(piece, leaves));
        }
        self.have.set(piece.get());
        (PieceOutcome::Verified, self.corrupt.on_verified(piece, &leaves))
    }

    /// Resets the tracker to `saved`, the pieces of the last checkpoint. Called when the disk has lost the later
    /// writes.
    pub(super) fn revert_to(&mut self, saved: &Bitmap) {
        self.open.retain(|_, slots| {
            for slot in slots.iter_mut().filter(|slot| **slot != LeafState::Writing) {
                *slot = LeafState::Absent;
            }
            slots.contains(&LeafState::Writing)
        });
        self.have = saved.clone();
    }
}

#[cfg(test)]
#[expect(clippy::single_range_in_vec_init, reason = "one run of leaves is one range")]
mod tests {
    use updraft_protocol::manifest::ManifestBuilder;

    use super::*;

    /// Builds 17 MiB of test data and its manifest. Each piece has 32 KiB, which is two leaves.
    fn manifest() -> (Manifest, Vec<u8>) {
        let bytes: Vec<u8> =
            (0..17u32 << 20).map(|at| u8::try_from((at / 1000 + at) % 251).expect("below 256")).collect();
        let mut builder = ManifestBuilder::new();
        builder.update(&bytes);
        (builder.finish().expect("not empty"), bytes)
    }

    fn leaves(piece: PieceIndex, range: Range<usize>) -> LeafRange {
        LeafRange { piece, piece_leaves: 2, range }
    }

    fn write(
        pieces: &mut PieceTracker,
        manifest: &Manifest,
        piece: PieceIndex,
        leaves: Range<usize>,
        digests: &[Digest],
    ) -> PieceOutcome {
        pieces.finish_write(manifest, piece, &[leaves], digests, None).0
    }

    #[test]
    fn a_leaf_has_one_writer_and_is_written_once() {
        let (manifest, bytes) = manifest();
        let piece = manifest.index(3).expect("a piece");
        let digest = |leaf: usize| Digest::of(&bytes[(3 * 2 + leaf) << 14..][..1 << 14]);
        let mut pieces = PieceTracker::new(Bitmap::empty(manifest.piece_count()));

        assert_eq!(pieces.claim(&leaves(piece, 0..1)), ClaimResult::Granted(vec![0..1]));
        assert_eq!(pieces.claim(&leaves(piece, 0..2)), ClaimResult::Wait);
        assert_eq!(write(&mut pieces, &manifest, piece, 0..1, &[digest(0)]), PieceOutcome::Stored { attempt: 0 });
        assert_eq!(pieces.claim(&leaves(piece, 0..1)), ClaimResult::Duplicate);
        assert_eq!(pieces.claim(&leaves(piece, 0..2)), ClaimResult::Granted(vec![1..2]));
        assert_eq!(write(&mut pieces, &manifest, piece, 1..2, &[digest(1)]), PieceOutcome::Verified);
        assert_eq!(pieces.claim(&leaves(piece, 0..2)), ClaimResult::Duplicate);
    }

    #[test]
    fn a_corrupt_piece_is_forgotten_whole() {
        let (manifest, _) = manifest();
        let piece = manifest.index(0).expect("a piece");
        let mut pieces = PieceTracker::new(Bitmap::empty(manifest.piece_count()));
        assert_eq!(pieces.claim(&leaves(piece, 0..2)), ClaimResult::Granted(vec![0..2]));
        assert_eq!(write(&mut pieces, &manifest, piece, 0..2, &[Digest::ZERO; 2]), PieceOutcome::Rejected);
        assert_eq!(pieces.claim(&leaves(piece, 0..1)), ClaimResult::Granted(vec![0..1]));
        assert_eq!(pieces.have.ones(), 0);
        let result = write(&mut pieces, &manifest, piece, 0..1, &[Digest::ZERO]);
        assert_eq!(result, PieceOutcome::Stored { attempt: 1 }, "the new attempt is distinct from the rejected one");
    }

    #[test]
    fn a_failed_write_releases_its_leaves() {
        let (manifest, _) = manifest();
        let piece = manifest.index(0).expect("a piece");
        let mut pieces = PieceTracker::new(Bitmap::empty(manifest.piece_count()));
        assert_eq!(pieces.claim(&leaves(piece, 1..2)), ClaimResult::Granted(vec![1..2]));
        pieces.release(piece, &[1..2]);
        assert!(pieces.open.is_empty());
        assert_eq!(pieces.claim(&leaves(piece, 0..2)), ClaimResult::Granted(vec![0..2]));
    }

    #[test]
    fn reverting_keeps_the_claim_of_a_writer() {
        let (manifest, _) = manifest();
        let one = manifest.index(1).expect("a piece");
        let two = manifest.index(2).expect("a piece");
        let mut saved = Bitmap::empty(manifest.piece_count());
        saved.set(9);
        let mut pieces = PieceTracker::new(Bitmap::full(manifest.piece_count()));
        pieces.have.clear(one.get());
        pieces.have.clear(two.get());
        pieces.claim(&leaves(one, 0..1));
        write(&mut pieces, &manifest, one, 0..1, &[Digest::ZERO]);
        pieces.claim(&leaves(two, 0..1));
        pieces.revert_to(&saved);
        assert_eq!(pieces.have, saved);
        assert_eq!(pieces.claim(&leaves(one, 0..2)), ClaimResult::Granted(vec![0..2]));
        assert_eq!(pieces.claim(&leaves(two, 0..1)), ClaimResult::Wait);
    }

    #[test]
    fn unfinished_pieces_are_bounded() {
        let (manifest, _) = manifest();
        let mut pieces = PieceTracker::new(Bitmap::empty(manifest.piece_count()));
        pieces.max_open = 3;
        let indices: Vec<PieceIndex> = manifest.indices().take(4).collect();
        for index in &indices[..3] {
            pieces.claim(&leaves(*index, 0..1));
            write(&mut pieces, &manifest, *index, 0..1, &[Digest::ZERO]);
        }
        assert_eq!(pieces.claim(&leaves(indices[3], 0..1)), ClaimResult::Full);
        pieces.revert_to(&Bitmap::empty(manifest.piece_count()));
        assert_eq!(pieces.claim(&leaves(indices[3], 0..1)), ClaimResult::Granted(vec![0..1]));
    }
}
