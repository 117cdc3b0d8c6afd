//! Tracks corrupt pieces and the neighbours that sent blocks of them, until each piece is downloaded again and
//! verified.
//!
//! The store identifies the misbehaving peer: it compares the received blocks with the verified piece, as soon as it
//! has that. These rules make sure that it has that soon, and that few pieces are corrupted meanwhile:
//! - A corrupt piece is requested before others are started, and from one neighbour alone. Neighbours that did not
//!   contribute to it come first. One that does not send it soon loses it to the next. After a few such failures, the
//!   contributors come before new neighbours, because any peer can claim to have the piece.
//! - A neighbour that contributed to several corrupt pieces is *on parole*: it gets requests for whole pieces only. If
//!   it sends corrupt data again, that is proven at once. An honest one that had bad luck loses next to nothing.
//!
//! This module bans no peer, and a piece is always requested if some neighbour has it.

use std::collections::{BTreeMap, BTreeSet};

use updraft_protocol::peer::PeerId;

use super::tuning::Tuning;

/// The history of a piece that failed verification and is being downloaded again.
#[derive(Debug, Default)]
struct CorruptPiece {
    /// Neighbours that contributed to the piece.
    senders: BTreeSet<PeerId>,
    /// Neighbours that timed out while the piece was requested from them alone.
    timed_out: BTreeSet<PeerId>,
    /// Number of retries that timed out or were corrupt again.
    failures: usize,
}

/// Reliability of a neighbour as a source for downloading a corrupt piece again. Variants are ordered from best to
/// worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SourceReliability {
    Uninvolved,
    Involved,
    /// The neighbour did not contribute to the piece, but several retries have already failed.
    Unproven,
    /// The piece was requested from this neighbour alone, and the request timed out.
    TimedOut,
}

/// Tracks the pieces of one artifact that failed verification, and the neighbours that sent blocks of them.
#[derive(Debug, Default)]
pub(super) struct SuspectTracker {
    pieces: BTreeMap<u32, CorruptPiece>,
    /// For each neighbour, the number of corrupt, still unverified pieces to which it contributed.
    strikes: BTreeMap<PeerId, usize>,
}

impl SuspectTracker {
    /// Records that `piece` failed verification, and the neighbours that sent its blocks.
    pub(super) fn on_corrupt(&mut self, piece: u32, senders: impl IntoIterator<Item = PeerId>) {
        let is_again = self.pieces.contains_key(&piece);
        let corrupt = self.pieces.entry(piece).or_default();
        corrupt.failures += usize::from(is_again);
        for sender in senders {
            if corrupt.senders.len() < Tuning::MAX_REMEMBERED && corrupt.senders.insert(sender.clone()) {
                *self.strikes.entry(sender).or_default() += 1;
            }
        }
    }

    /// Forgets that `piece` was corrupt, now that it is verified, and removes the strikes of its earlier senders.
    pub(super) fn on_verified(&mut self, piece: u32) {
        for sender in self.pieces.remove(&piece).map(|corrupt| corrupt.senders).unwrap_or_default() {
            if let Some(strikes) = self.strikes.get_mut(&sender) {
                *strikes -= 1;
                if *strikes == 0 {
                    self.strikes.remove(&sender);
                }
            }
        }
    }

    /// Records that `peer`, the only neighbour from which the corrupt `piece` was requested again, did not send it.
    pub(super) fn request_timed_out(&mut self, piece: u32, peer: &PeerId) {
        if let Some(corrupt) = self.pieces.get_mut(&piece) {
            if corrupt.timed_out.len() >= Tuning::MAX_REMEMBERED {
                // Give every neighbour another chance.
                corrupt.timed_out.clear();
            }
            corrupt.timed_out.insert(peer.clone());
            corrupt.failures += 1;
        }
    }

    /// Whether `piece` was corrupt and is not verified yet.
    pub(super) fn contains(&self, piece: u32) -> bool {
        self.pieces.contains_key(&piece)
    }

    /// The pieces that were corrupt and are not verified yet.
    pub(super) fn pieces(&self) -> impl Iterator<Item = u32> {
        self.pieces.keys().copied()
    }

    /// Whether `peer` contributed to several corrupt pieces, so that only whole pieces are requested from it.
    pub(super) fn is_on_parole(&self, peer: &PeerId) -> bool {
        self.strikes.get(peer).is_some_and(|strikes| *strikes >= Tuning::MAX_STRIKES)
    }

    /// Reliability of `peer` as a source for downloading the corrupt `piece` again.
    pub(super) fn reliability(&self, piece: u32, peer: &PeerId) -> SourceReliability {
        match self.pieces.get(&piece) {
            Some(corrupt) if corrupt.timed_out.contains(peer) => SourceReliability::TimedOut,
            Some(corrupt) if corrupt.senders.contains(peer) => SourceReliability::Involved,
            Some(corrupt) if corrupt.failures >= Tuning::MAX_STRIKES => SourceReliability::Unproven,
            _ => SourceReliability::Uninvolved,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    #[test]
    fn a_contributor_to_two_corrupt_pieces_is_on_parole_until_one_is_verified() {
        let mut suspects = SuspectTracker::default();
        suspects.on_corrupt(3, [peer(1), peer(2)]);
        suspects.on_corrupt(3, [peer(1)]);
        assert!(!suspects.is_on_parole(&peer(1)), "it is one piece");
        suspects.on_corrupt(4, [peer(1), peer(3)]);
        assert!(suspects.is_on_parole(&peer(1)) && !suspects.is_on_parole(&peer(2)));
        suspects.on_verified(3);
        assert!(!suspects.is_on_parole(&peer(1)));
        suspects.on_verified(4);
        assert!(suspects.strikes.is_empty());
    }

    #[test]
    fn uninvolved_neighbours_come_first_and_timed_out_ones_last() {
        let mut suspects = SuspectTracker::default();
        suspects.on_corrupt(3, [peer(1), peer(2)]);
        suspects.request_timed_out(3, &peer(1));
        let order = [peer(3), peer(2), peer(1)].map(|peer| suspects.reliability(3, &peer));
        assert!(order.is_sorted() && order[0] != order[1] && order[1] != order[2], "{order:?}");
        assert_eq!(suspects.reliability(4, &peer(1)), SourceReliability::Uninvolved);
    }

    #[test]
    fn the_state_of_a_corrupt_piece_is_bounded() {
        let mut suspects = SuspectTracker::default();
        for n in 0..=255 {
            suspects.on_corrupt(3, [peer(n)]);
            suspects.request_timed_out(3, &peer(n));
        }
        assert_eq!(
            (suspects.pieces[&3].senders.len(), suspects.pieces[&3].timed_out.len()),
            (Tuning::MAX_REMEMBERED, Tuning::MAX_REMEMBERED)
        );
        suspects.on_verified(3);
        assert!(suspects.strikes.is_empty());
    }
}
