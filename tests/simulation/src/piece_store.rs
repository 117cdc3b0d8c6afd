//! A model of the piece store: no bytes, only the sender of each leaf and whether it was valid. It proves misbehaviour
//! as the real store does: by a corrupt piece from one sender, or by a corrupt block once the piece is verified.

use std::collections::{BTreeMap, BTreeSet};

use updraft_engine::io::BlockOutcome;
use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::limits::LEAF_BYTES;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::transfer::BlockRange;

/// Result of storing a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBlock<S> {
    /// The store's result for the block.
    pub outcome: BlockOutcome,
    /// Senders that this block proves to have sent corrupt bytes.
    pub culprits: BTreeSet<S>,
    /// Senders of corrupt blocks in the piece that this block completed.
    pub polluters: BTreeSet<S>,
}

/// The unfinished pieces of one artifact at one node, sent by `S`.
#[derive(Debug, Clone)]
pub struct PieceStore<S> {
    leaves: BTreeMap<u32, BTreeMap<u64, (S, bool)>>,
    wrong: BTreeMap<u32, BTreeSet<S>>,
    /// Number of times that each piece was corrupt.
    attempts: BTreeMap<u32, u32>,
}

impl<S> Default for PieceStore<S> {
    fn default() -> Self {
        Self { leaves: BTreeMap::new(), wrong: BTreeMap::new(), attempts: BTreeMap::new() }
    }
}

impl<S: Ord + Clone> PieceStore<S> {
    /// Whether a sender other than `sender` contributed to an unfinished piece.
    pub fn has_other_senders(&self, piece: u32, sender: &S) -> bool {
        self.leaves.get(&piece).is_some_and(|leaves| leaves.values().any(|(other, _)| other != sender))
    }

    /// Stores a block that `from` sent. `have` are the pieces that are verified.
    ///
    /// # Panics
    /// If the block lies outside of the artifact.
    pub fn write(
        &mut self,
        manifest: &Manifest,
        have: &mut Bitmap,
        block: BlockRange,
        from: &S,
        is_right: bool,
    ) -> StoredBlock<S> {
        let kept = |outcome| StoredBlock { outcome, culprits: BTreeSet::new(), polluters: BTreeSet::new() };
        let piece = manifest.piece_at(block.offset).expect("a block of the artifact");
        let number = piece.get();
        if have.get(number) {
            return kept(BlockOutcome::Duplicate);
        }
        let leaves = self.leaves.entry(number).or_default();
        let step = u64::from(LEAF_BYTES);
        let before = leaves.len();
        for leaf in block.offset / step..block.end().div_ceil(step) {
            leaves.entry(leaf).or_insert_with(|| (from.clone(), is_right));
        }
        if leaves.len() == before {
            return kept(BlockOutcome::Duplicate);
        }
        if leaves.len() < manifest.length_of(piece).div_ceil(LEAF_BYTES) as usize {
            return kept(BlockOutcome::Stored { attempt: self.attempts.get(&number).copied().unwrap_or_default() });
        }
        let leaves = self.leaves.remove(&number).unwrap_or_default();
        let polluters: BTreeSet<S> =
            leaves.values().filter(|(_, is_right)| !is_right).map(|(sender, _)| sender.clone()).collect();
        if polluters.is_empty() {
            have.set(number);
            let culprits = self.wrong.remove(&number).unwrap_or_default();
            return StoredBlock { outcome: BlockOutcome::PieceVerified(number), culprits, polluters };
        }
        *self.attempts.entry(number).or_default() += 1;
        let senders: BTreeSet<&S> = leaves.values().map(|(sender, _)| sender).collect();
        let culprits = if senders.len() == 1 { polluters.clone() } else { BTreeSet::new() };
        if culprits.is_empty() {
            self.wrong.entry(number).or_default().extend(polluters.iter().cloned());
        }
        StoredBlock { outcome: BlockOutcome::PieceRejected(number), culprits, polluters }
    }

    /// Number of pieces that are started and incomplete.
    pub fn unfinished(&self) -> usize {
        self.leaves.len()
    }

    /// Drops all unverified blocks, as in a crash of the node.
    pub fn lose(&mut self) {
        *self = Self::default();
    }
}
