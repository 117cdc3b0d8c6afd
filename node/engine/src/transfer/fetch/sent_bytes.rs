//! Counts the sent bytes of one artifact, separating the first copy from repeats.

use updraft_protocol::manifest::{Manifest, PieceIndex};

/// Bytes of payload that were sent.
#[derive(Debug, Default)]
pub(super) struct SentBytes {
    /// Bytes of each piece that were sent once. Empty until something was sent.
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

    /// Frees the counts for each piece, and keeps the totals.
    pub(super) fn forget_pieces(&mut self) {
        self.unique_by_piece = Vec::new();
    }

    /// Whether anything of a piece was sent.
    pub(super) fn has_begun(&self, piece: u32) -> bool {
        self.unique_by_piece.get(piece as usize).is_some_and(|once| *once > 0)
    }

    /// Bytes of a piece that were sent once.
    pub(super) fn of(&self, piece: PieceIndex) -> u64 {
        self.unique_by_piece.get(piece.as_usize()).copied().map_or(0, u64::from)
    }

    /// Bytes of the first copy.
    pub(super) fn unique(&self) -> u64 {
        self.unique
    }

    /// All bytes.
    pub(super) fn total(&self) -> u64 {
        self.total
    }
}
