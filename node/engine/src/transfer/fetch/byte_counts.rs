//! Accounting of an artifact's bytes, by source and outcome.
//!
//! Each block that arrives is counted once, in one class. The bytes of an incomplete piece are `unproven` until the
//! piece is verified or rejected, so that no other counter ever decreases.

use std::collections::BTreeMap;

use updraft_protocol::peer::PeerId;

use super::locality::PeerClass;
use super::tuning::Tuning;

/// Byte counts by source and outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ByteCounts {
    /// Bytes of verified pieces that came from seeds.
    pub from_seed: u64,
    /// Bytes of verified pieces that came from peers other than seeds.
    pub from_peers: u64,
    /// Bytes of verified pieces that came from web seeds.
    pub from_web_seeds: u64,
    /// Received bytes of pieces that are still incomplete, and so not yet verified.
    pub unverified: u64,
    /// Received bytes that were already stored, or whose request had been cancelled.
    pub duplicate: u64,
    /// Bytes of corrupt pieces.
    pub rejected: u64,
    /// Bytes uploaded to other nodes.
    pub sent: u64,
    /// Bytes uploaded for the first time to any node: `sent` without repeats.
    pub sent_first: u64,
}

impl ByteCounts {
    /// The sum of two sets of counts.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            from_seed: self.from_seed + other.from_seed,
            from_peers: self.from_peers + other.from_peers,
            from_web_seeds: self.from_web_seeds + other.from_web_seeds,
            unverified: self.unverified + other.unverified,
            duplicate: self.duplicate + other.duplicate,
            rejected: self.rejected + other.rejected,
            sent: self.sent + other.sent,
            sent_first: self.sent_first + other.sent_first,
        }
    }

    /// Bytes of verified pieces.
    pub fn useful(&self) -> u64 {
        self.from_seed + self.from_peers + self.from_web_seeds
    }

    /// Bytes of all requested blocks that arrived.
    pub fn received(&self) -> u64 {
        self.useful() + self.unverified + self.duplicate + self.rejected
    }
}

/// One stored block of an incomplete piece.
#[derive(Debug)]
struct UnprovenBlock {
    from: PeerId,
    class: PeerClass,
    bytes: u64,
}

/// Byte accounting of one artifact.
#[derive(Debug, Default)]
pub(super) struct ByteAccount {
    pub(super) counts: ByteCounts,
    /// Bytes of verified pieces, by the peer that sent them.
    pub(super) sources: BTreeMap<PeerId, u64>,
    /// The stored blocks of each incomplete piece. Their number is bounded, because each block covers at least one 16
    /// KiB leaf of the hash tree.
    parts: BTreeMap<u32, Vec<UnprovenBlock>>,
}

impl ByteAccount {
    /// Counts the bytes of a newly stored block as `unverified`, until its piece is verified or rejected.
    pub(super) fn on_stored(&mut self, piece: u32, from: &PeerId, class: PeerClass, bytes: u64) {
        self.counts.unverified += bytes;
        self.parts.entry(piece).or_default().push(UnprovenBlock { from: from.clone(), class, bytes });
    }

    /// Moves the bytes of a newly verified piece from `unverified` to the counters of their senders.
    pub(super) fn on_verified(&mut self, piece: u32) {
        for UnprovenBlock { from, class, bytes } in self.parts.remove(&piece).unwrap_or_default() {
            self.counts.unverified -= bytes;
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

    /// Sender and length of each stored block of an incomplete piece.
    pub(super) fn parts(&self, piece: u32) -> impl Iterator<Item = (&PeerId, u64)> {
        self.parts.get(&piece).into_iter().flatten().map(|part| (&part.from, part.bytes))
    }

    /// Counts the stored blocks of a corrupt piece as rejected.
    pub(super) fn on_rejected(&mut self, piece: u32) {
        let bytes: u64 = self.parts.remove(&piece).unwrap_or_default().iter().map(|part| part.bytes).sum();
        self.counts.unverified -= bytes;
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
        account.on_stored(3, &peer(1), SEED, 100);
        account.on_stored(3, &peer(2), PEER, 10);
        account.on_stored(4, &peer(2), PEER, 1);
        assert_eq!(account.counts, ByteCounts { unverified: 111, ..ByteCounts::default() });
        account.on_rejected(3);
        assert_eq!(account.counts, ByteCounts { unverified: 1, rejected: 110, ..ByteCounts::default() });
        assert!(account.sources.is_empty(), "nobody sent anything useful yet");
        account.on_stored(3, &peer(1), SEED, 110);
        account.on_verified(3);
        account.on_verified(4);
        let counts = ByteCounts { from_seed: 110, from_peers: 1, rejected: 110, ..ByteCounts::default() };
        assert_eq!(account.counts, counts);
        assert_eq!(account.sources, BTreeMap::from([(peer(1), 110), (peer(2), 1)]));
    }

    #[test]
    fn senders_that_are_told_apart_are_bounded_and_their_bytes_are_not() {
        let mut account = ByteAccount::default();
        for n in 0..1_000_u16 {
            account.on_stored(3, &PeerId::from_bytes(&n.to_be_bytes()).expect("in bounds"), PEER, 1);
        }
        account.on_verified(3);
        assert_eq!((account.sources.len(), account.counts.from_peers), (Tuning::MAX_REMEMBERED, 1_000));
    }
}
