//! Where the bytes of an artifact came from, and what became of them.
//!
//! Each block that arrives is counted once, in one class. Of a piece that is not whole nobody knows yet whether
//! its bytes are useful; they are `unproven` until the piece is right or wrong, so that no counter ever goes back.

use std::collections::BTreeMap;

use updraft_protocol::peer::PeerId;

use super::locality::PeerClass;
use super::tuning::Tuning;

/// Where bytes came from and what became of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ByteCounts {
    /// Useful bytes from seeds.
    pub from_seed: u64,
    /// Useful bytes from peers.
    pub from_peers: u64,
    /// Useful bytes from web seeds.
    pub from_web_seeds: u64,
    /// Bytes of pieces that are not whole yet.
    pub unproven: u64,
    /// Bytes that were there already, or no longer asked of who sent them.
    pub duplicate: u64,
    /// Bytes of pieces that were wrong.
    pub rejected: u64,
    /// Bytes sent to others.
    pub sent: u64,
    /// Of those, bytes of pieces that left this node for the first time.
    pub sent_first: u64,
}

impl ByteCounts {
    /// Both together.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            from_seed: self.from_seed + other.from_seed,
            from_peers: self.from_peers + other.from_peers,
            from_web_seeds: self.from_web_seeds + other.from_web_seeds,
            unproven: self.unproven + other.unproven,
            duplicate: self.duplicate + other.duplicate,
            rejected: self.rejected + other.rejected,
            sent: self.sent + other.sent,
            sent_first: self.sent_first + other.sent_first,
        }
    }

    /// Bytes of pieces that are right.
    pub fn useful(&self) -> u64 {
        self.from_seed + self.from_peers + self.from_web_seeds
    }

    /// Bytes of all blocks that arrived and had been asked for.
    pub fn received(&self) -> u64 {
        self.useful() + self.unproven + self.duplicate + self.rejected
    }
}

/// One block of a piece that is not whole yet.
#[derive(Debug)]
struct UnprovenBlock {
    from: PeerId,
    class: PeerClass,
    bytes: u64,
}

/// The account of one artifact.
#[derive(Debug, Default)]
pub(super) struct ByteAccount {
    pub(super) counts: ByteCounts,
    /// Useful bytes by who sent them.
    pub(super) sources: BTreeMap<PeerId, u64>,
    /// What is `unproven`, by piece. Each part brought a leaf at least, so there are no more than leaves.
    parts: BTreeMap<u32, Vec<UnprovenBlock>>,
}

impl ByteAccount {
    /// A block of a piece was stored.
    pub(super) fn stored(&mut self, piece: u32, from: &PeerId, class: PeerClass, bytes: u64) {
        self.counts.unproven += bytes;
        self.parts.entry(piece).or_default().push(UnprovenBlock { from: from.clone(), class, bytes });
    }

    /// A piece is right: what was stored of it was useful.
    pub(super) fn verified(&mut self, piece: u32) {
        for UnprovenBlock { from, class, bytes } in self.parts.remove(&piece).unwrap_or_default() {
            self.counts.unproven -= bytes;
            if class.is_web_seed {
                self.counts.from_web_seeds += bytes;
            } else if class.is_seed {
                self.counts.from_seed += bytes;
            } else {
                self.counts.from_peers += bytes;
            }
            if self.sources.len() < Tuning::MAX_REMEMBERED || self.sources.contains_key(&from) {
                *self.sources.entry(from).or_default() += bytes;
            }
        }
    }

    /// Who sent what is stored of a piece that is neither right nor wrong yet.
    pub(super) fn parts(&self, piece: u32) -> impl Iterator<Item = (&PeerId, u64)> {
        self.parts.get(&piece).into_iter().flatten().map(|part| (&part.from, part.bytes))
    }

    /// A piece is wrong: all that was stored of it was in vain.
    pub(super) fn rejected(&mut self, piece: u32) {
        let bytes: u64 = self.parts.remove(&piece).unwrap_or_default().iter().map(|part| part.bytes).sum();
        self.counts.unproven -= bytes;
        self.counts.rejected += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerClass = PeerClass { is_near: false, is_seed: false, is_web_seed: false };
    const SEED: PeerClass = PeerClass { is_seed: true, ..PEER };

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    #[test]
    fn a_block_is_useful_or_rejected_and_never_both() {
        let mut account = ByteAccount::default();
        account.stored(3, &peer(1), SEED, 100);
        account.stored(3, &peer(2), PEER, 10);
        account.stored(4, &peer(2), PEER, 1);
        assert_eq!(account.counts, ByteCounts { unproven: 111, ..ByteCounts::default() });
        account.rejected(3);
        assert_eq!(account.counts, ByteCounts { unproven: 1, rejected: 110, ..ByteCounts::default() });
        assert!(account.sources.is_empty(), "nobody sent anything useful yet");
        account.stored(3, &peer(1), SEED, 110);
        account.verified(3);
        account.verified(4);
        let counts = ByteCounts { from_seed: 110, from_peers: 1, rejected: 110, ..ByteCounts::default() };
        assert_eq!(account.counts, counts);
        assert_eq!(account.sources, BTreeMap::from([(peer(1), 110), (peer(2), 1)]));
    }

    #[test]
    fn senders_that_are_told_apart_are_bounded_and_their_bytes_are_not() {
        let mut account = ByteAccount::default();
        for n in 0..1_000_u16 {
            account.stored(3, &PeerId::from_bytes(&n.to_be_bytes()).expect("in bounds"), PEER, 1);
        }
        account.verified(3);
        assert_eq!((account.sources.len(), account.counts.from_peers), (Tuning::MAX_REMEMBERED, 1_000));
    }
}
