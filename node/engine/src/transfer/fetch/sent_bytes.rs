//! Counts the uploaded bytes of one artifact, and separates bytes sent for the first time from repeats.

use updraft_protocol::manifest::{Manifest, PieceIndex};

/// Counters of the payload bytes of one artifact that this node has sent.
#[derive(Debug, Default)]
pub(super) struct SentBytes {
    /// Bytes sent of each piece, not counting repeats. Empty until the first block is sent.
    unique_by_piece: Vec<u32>,
    unique: u64,
    total: u64,
}

impl SentBytes {
    pub(super) fn add(&mut self, manifest: &Manifest, piece: PieceIndex, bytes: u32) {
        self.unique_by_piece.resize(manifest.piece_count() as usize, 0);
        let Some(once) = self.unique_by_piece.get_mut(piece.as_usize()) else { return };
        let first = bytes.min(manifest.length_of(piece).saturating_sub(*once));
        *once += first;
        self.unique += u64::from(first);
        self.total += u64::from(bytes);
    }

    /// Frees the counters of the individual pieces, and keeps the totals.
    pub(super) fn forget_pieces(&mut self) {
        self.unique_by_piece = Vec::new();
    }

    /// Whether any byte of `piece` was sent.
    pub(super) fn has_begun(&self, piece: u32) -> bool {
        self.unique_by_piece.get(piece as usize).is_some_and(|once| *once > 0)
    }

    /// Bytes sent of `piece`, not counting repeats.
    pub(super) fn of(&self, piece: PieceIndex) -> u64 {
        self.unique_by_piece.get(piece.as_usize()).copied().map_or(0, u64::from)
    }

    /// Bytes sent of the artifact, not counting repeats.
    pub(super) fn unique(&self) -> u64 {
        self.unique
    }

    /// Bytes sent of the artifact, including repeats.
    pub(super) fn total(&self) -> u64 {
        self.total
    }
}
