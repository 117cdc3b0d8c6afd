//! Download progress of one piece: which of its leaves (the units that blocks consist of) are requested or stored, and
//! which neighbours sent them.

use std::collections::BTreeSet;
use std::ops::Range;

use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeafProgress {
    /// The leaf is not stored yet, and is requested from this number of neighbours.
    Requested(u8),
    Stored,
}

const MISSING: LeafProgress = LeafProgress::Requested(0);

/// Download progress of a piece that is started and not yet verified.
#[derive(Debug, Clone)]
pub(super) struct PieceProgress {
    offset: u64,
    length: u32,
    leaves: Vec<LeafProgress>,
    /// Neighbours that sent stored blocks of the piece. These neighbours are the suspects if the piece is corrupt.
    pub(super) contributors: BTreeSet<PeerId>,
    /// The only neighbour from which the piece may be requested; `None` allows any. Set if the piece was corrupt
    /// before, or the neighbour contributed to other corrupt pieces.
    pub(super) sole_source: Option<PeerId>,
    /// Time at which a block of the piece was last requested or stored.
    pub(super) active_ms: u64,
}

impl PieceProgress {
    pub(super) fn new(manifest: &Manifest, piece: PieceIndex) -> Self {
        let length = manifest.length_of(piece);
        let offset = manifest.offset_of(piece);
        let leaves = vec![MISSING; length.div_ceil(LEAF_BYTES) as usize];
        Self { offset, length, leaves, contributors: BTreeSet::new(), sole_source: None, active_ms: 0 }
    }

    fn span(&self, block: BlockRange) -> Range<usize> {
        let first = block.offset.saturating_sub(self.offset) / u64::from(LEAF_BYTES);
        let first = usize::try_from(first).unwrap_or(usize::MAX).min(self.leaves.len());
        let count = block.length.div_ceil(LEAF_BYTES) as usize;
        first..first.saturating_add(count).min(self.leaves.len())
    }

    fn block(&self, leaves: Range<usize>) -> BlockRange {
        let start = u64::try_from(leaves.start).expect("leaves fit u64") * u64::from(LEAF_BYTES);
        let end =
            (u64::try_from(leaves.end).expect("leaves fit u64") * u64::from(LEAF_BYTES)).min(u64::from(self.length));
        let length = u32::try_from(end - start).expect("a block lies inside a piece");
        BlockRange { offset: self.offset + start, length }
    }

    fn run(&self, max: usize, fits: impl Fn(LeafProgress) -> bool) -> Option<BlockRange> {
        let start = self.leaves.iter().position(|leaf| fits(*leaf))?;
        let count = self.leaves[start..].iter().take(max).take_while(|leaf| fits(**leaf)).count();
        Some(self.block(start..start + count))
    }

    /// Returns the next block of the piece that is neither requested nor stored, at most `max` leaves long.
    pub(super) fn next_missing(&self, max: usize) -> Option<BlockRange> {
        self.run(max.max(1), |leaf| leaf == MISSING)
    }

    /// Whether any part of the piece is neither requested nor stored.
    pub(super) fn has_missing(&self) -> bool {
        self.leaves.contains(&MISSING)
    }

    /// Whether no block of the piece is requested or stored.
    pub(super) fn is_untouched(&self) -> bool {
        self.contributors.is_empty() && self.leaves.iter().all(|leaf| *leaf == MISSING)
    }

    pub(super) fn stored_leaves(&self) -> usize {
        self.leaves.iter().filter(|leaf| **leaf == LeafProgress::Stored).count()
    }

    /// Returns the highest number of open requests for any part of `block`; `None` if the whole block is stored.
    pub(super) fn request_count(&self, block: BlockRange) -> Option<u8> {
        let requests = self.leaves[self.span(block)].iter().filter_map(|leaf| match leaf {
            LeafProgress::Requested(count) => Some(*count),
            LeafProgress::Stored => None,
        });
        requests.max()
    }

    /// Whether `peer` is the only neighbour from which the piece may be requested.
    pub(super) fn is_reserved_for(&self, peer: &PeerId) -> bool {
        self.sole_source.as_ref() == Some(peer)
    }

    fn mark(&mut self, block: BlockRange, count: impl Fn(u8) -> u8) {
        let span = self.span(block);
        for leaf in &mut self.leaves[span] {
            if let LeafProgress::Requested(requests) = leaf {
                *requests = count(*requests);
            }
        }
    }

    pub(super) fn mark_requested(&mut self, block: BlockRange) {
        self.mark(block, |requests| requests.saturating_add(1));
    }

    /// Records that a request for `block` ended without data, so that the block can be requested again.
    pub(super) fn mark_released(&mut self, block: BlockRange) {
        self.mark(block, |requests| requests.saturating_sub(1));
    }

    pub(super) fn mark_stored(&mut self, block: BlockRange, from: &PeerId, now_ms: u64) {
        self.active_ms = now_ms;
        let span = self.span(block);
        for leaf in &mut self.leaves[span] {
            *leaf = LeafProgress::Stored;
        }
        self.contributors.insert(from.clone());
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::manifest::ManifestBuilder;

    use super::*;

    #[test]
    fn a_released_block_is_revealed_again_and_a_stored_one_is_not() {
        let mut builder = ManifestBuilder::new();
        builder.update(&vec![1; 40 << 20]);
        let manifest = builder.finish().expect("not empty");
        let piece = manifest.index(3).expect("exists");
        let peer = PeerId::from_bytes(&[1, 2, 3]).expect("in bounds");
        let mut progress = PieceProgress::new(&manifest, piece);
        let first = progress.next_missing(2).expect("nothing asked yet");
        assert_eq!((first.offset, first.length), (manifest.offset_of(piece), 2 * LEAF_BYTES));
        progress.mark_requested(first);
        let second = progress.next_missing(100).expect("the rest");
        assert_eq!(second.offset, first.end());
        progress.mark_requested(second);
        assert!(!progress.has_missing());
        progress.mark_released(first);
        assert_eq!(progress.next_missing(2), Some(first));
        progress.mark_requested(first);
        progress.mark_stored(first, &peer, 0);
        progress.mark_released(first);
        assert!(!progress.has_missing());
        assert_eq!(progress.request_count(first), None);
    }
}
