//! Attribution of a corrupt piece to the misbehaving peer, when several neighbours sent parts of it.
//!
//! A corrupt piece does not show which peer sent the bad data. So its leaf digests are kept with their senders until a
//! correct copy arrives. The comparison then identifies every peer that sent a corrupt leaf, whatever the others
//! contributed. Without that comparison, a peer is named only if it sent the whole corrupt piece. A leaf of unknown
//! origin implicates no peer.

use std::collections::{BTreeSet, VecDeque};

use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::PieceIndex;
use updraft_protocol::peer::PeerId;

/// Maximum number of corrupt pieces whose leaf digests are kept; the oldest piece is dropped first. A piece has at most
/// 256 leaves of 56 bytes each, so the total is under 1 MiB.
const MAX_CORRUPT_PIECES: usize = 64;

/// The digest of a leaf (16 KiB hash unit) that was written to disk, and the peer that sent it, if known.
pub(super) type ReceivedLeaf = (Digest, Option<PeerId>);

/// The failed downloads of one artifact's pieces, oldest first, kept to find out which peer sent corrupt data. Each
/// entry has the piece's index and the leaves received. One piece may occur several times.
#[derive(Debug, Default)]
pub(super) struct CorruptPieces(VecDeque<(PieceIndex, Vec<ReceivedLeaf>)>);

impl CorruptPieces {
    /// Records a corrupt piece. Returns the sender if one peer sent the whole piece. Otherwise returns an empty list,
    /// because the culprit is not known yet.
    pub(super) fn on_rejected(&mut self, piece: PieceIndex, leaves: Vec<ReceivedLeaf>) -> Vec<PeerId> {
        if leaves.iter().all(|(_, from)| *from == leaves[0].1) {
            return leaves.into_iter().filter_map(|(_, from)| from).take(1).collect();
        }
        if self.0.len() >= MAX_CORRUPT_PIECES {
            self.0.pop_front();
        }
        self.0.push_back((piece, leaves));
        Vec::new()
    }

    /// Returns the peers that sent corrupt data in earlier downloads of `piece`. They are found by comparing the leaves
    /// that they sent with the correct leaves, `verified`.
    pub(super) fn on_verified(&mut self, piece: PieceIndex, verified: &[ReceivedLeaf]) -> Vec<PeerId> {
        let mut culprits = BTreeSet::new();
        self.0.retain(|(of, leaves)| {
            if *of == piece {
                let wrong = leaves.iter().zip(verified).filter(|((sent, _), (verified, _))| sent != verified);
                culprits.extend(wrong.filter_map(|((_, from), _)| from.clone()));
            }
            *of != piece
        });
        culprits.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;
    use updraft_protocol::manifest::{Manifest, ManifestBuilder};

    use super::*;

    fn manifest() -> Manifest {
        let mut builder = ManifestBuilder::new();
        builder.update(&vec![7; 17 << 20]);
        builder.finish().expect("not empty")
    }

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    /// Delivers the leaves of a piece, each with its sender and whether it is correct, and returns the accused peers.
    /// Sender 0 is unknown.
    fn arrives(corrupt: &mut CorruptPieces, piece: PieceIndex, leaves: &[(u8, bool)]) -> Vec<PeerId> {
        let digest = |at: usize, is_right| if is_right { Digest::of(&at.to_be_bytes()) } else { Digest::of(b"a lie") };
        let sent = leaves.iter().enumerate();
        let sent: Vec<ReceivedLeaf> =
            sent.map(|(at, (n, is_right))| (digest(at, *is_right), (*n > 0).then(|| peer(*n)))).collect();
        if leaves.iter().all(|(_, is_right)| *is_right) {
            corrupt.on_verified(piece, &sent)
        } else {
            corrupt.on_rejected(piece, sent)
        }
    }

    #[test]
    fn the_sender_of_a_corrupt_leaf_is_known_once_the_piece_is_verified() {
        let manifest = manifest();
        let mut corrupt = CorruptPieces::default();
        let piece = manifest.index(3).expect("a piece");
        assert_eq!(arrives(&mut corrupt, piece, &[(1, true), (2, false), (3, true)]), []);
        assert_eq!(arrives(&mut corrupt, piece, &[(1, true), (1, true), (1, true)]), [peer(2)]);
        assert!(corrupt.0.is_empty(), "nothing is kept of a piece that is right");
    }

    #[test]
    fn the_only_sender_of_a_corrupt_piece_is_known_at_once() {
        let manifest = manifest();
        let mut corrupt = CorruptPieces::default();
        let piece = manifest.index(3).expect("a piece");
        assert_eq!(arrives(&mut corrupt, piece, &[(2, true), (2, false)]), [peer(2)]);
        assert!(corrupt.0.is_empty());
    }

    #[test]
    fn a_piece_that_was_corrupt_several_times_reveals_all_culprits() {
        let manifest = manifest();
        let mut corrupt = CorruptPieces::default();
        let piece = manifest.index(0).expect("a piece");
        assert_eq!(arrives(&mut corrupt, piece, &[(1, true), (2, false)]), []);
        assert_eq!(arrives(&mut corrupt, piece, &[(3, false), (1, true)]), []);
        assert_eq!(arrives(&mut corrupt, piece, &[(4, true), (1, true)]), [peer(2), peer(3)]);
    }

    #[test]
    fn bytes_of_unknown_origin_accuse_nobody() {
        let manifest = manifest();
        let mut corrupt = CorruptPieces::default();
        let piece = manifest.index(0).expect("a piece");
        assert_eq!(arrives(&mut corrupt, piece, &[(0, false), (0, true)]), []);
        assert_eq!(arrives(&mut corrupt, piece, &[(0, false), (1, true)]), []);
        assert_eq!(arrives(&mut corrupt, piece, &[(1, true), (1, true)]), []);
    }

    #[test]
    fn only_a_few_corrupt_pieces_are_kept() {
        let manifest = manifest();
        let mut corrupt = CorruptPieces::default();
        for piece in manifest.indices().take(MAX_CORRUPT_PIECES + 9) {
            assert_eq!(arrives(&mut corrupt, piece, &[(1, true), (2, false)]), []);
        }
        assert_eq!(corrupt.0.len(), MAX_CORRUPT_PIECES);
        let last = manifest.index(u32::try_from(MAX_CORRUPT_PIECES).expect("small")).expect("a piece");
        assert_eq!(arrives(&mut corrupt, last, &[(1, true), (1, true)]), [peer(2)], "the newest stay");
    }

    proptest! {
            #[test]
            fn honest_peers_are_never_accused_and_misbehaving_ones_eventually_are(
                attempts in prop::collection::vec(prop::collection::vec((1_u8..7, any::<bool>()), 4), 0..8)
            ) {
                static PIECE: LazyLock<PieceIndex> = LazyLock::new(|| manifest().index(0).expect("a piece"));
    let piece = *PIECE;
    let mut corrupt = CorruptPieces::default();
    let mut accused = BTreeSet::new();
    let mut guilty = BTreeSet::new();
                for attempt in attempts.into_iter().chain([vec![(9, true); 4]]) {
                    guilty.extend(attempt.iter().filter(|(_, is_right)| !is_right).map(|(n, _)| peer(*n)));
                    accused.extend(arrives(&mut corrupt, piece, &attempt));
                    prop_assert!(accused.is_subset(&guilty));
                }
                // A verified piece settles all earlier attempts, so no culprit is left.
                prop_assert_eq!(accused, guilty);
            }
        }
}
