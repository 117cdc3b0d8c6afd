//! Piece availability: the number of neighbours that hold each piece, in total, at this node's site, and among seeds.
//!
//! No memory is allocated for an artifact that no neighbour holds: a node may hold many that no peer requests.

use updraft_protocol::bitmap::Bitmap;

/// Number of neighbours that hold each piece.
#[derive(Debug)]
pub(super) struct PieceAvailability {
    pieces: u32,
    all: Vec<u32>,
    near: Vec<u32>,
    seeds: Vec<u32>,
}

/// The piece availability counters to which one neighbour's pieces contribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeerSupply {
    /// Whether the neighbour's pieces count towards piece availability. False if other nodes cannot get pieces from it.
    pub(super) is_counted: bool,
    /// Whether the neighbour is at this node's site and responsive, so that its pieces count as available at the site.
    pub(super) is_near: bool,
    pub(super) is_seed: bool,
}

/// Increments the counter of `piece` in `slots`, which is first grown to `pieces` counters.
fn increment(slots: &mut Vec<u32>, piece: u32, pieces: u32) {
    slots.resize(pieces as usize, 0);
    slots[piece as usize] += 1;
}

impl PieceAvailability {
    pub(super) fn new(pieces: u32) -> Self {
        Self { pieces, all: Vec::new(), near: Vec::new(), seeds: Vec::new() }
    }

    /// Counts a neighbour as one more holder of `piece`, in the counters that `supply` selects.
    pub(super) fn add_piece(&mut self, piece: u32, supply: PeerSupply) {
        if !supply.is_counted {
            return;
        }
        increment(&mut self.all, piece, self.pieces);
        if supply.is_near {
            increment(&mut self.near, piece, self.pieces);
        }
        if supply.is_seed {
            increment(&mut self.seeds, piece, self.pieces);
        }
    }

    /// Counts the pieces of a new neighbour.
    pub(super) fn add(&mut self, have: &Bitmap, supply: PeerSupply) {
        for piece in have.iter() {
            self.add_piece(piece, supply);
        }
    }

    /// Subtracts the pieces of a neighbour that left.
    pub(super) fn remove(&mut self, have: &Bitmap, supply: PeerSupply) {
        if !supply.is_counted {
            return;
        }
        for piece in have.iter() {
            self.all[piece as usize] -= 1;
            if supply.is_near {
                self.near[piece as usize] -= 1;
            }
            if supply.is_seed {
                self.seeds[piece as usize] -= 1;
            }
        }
    }

    /// The number of neighbours that hold `piece`.
    pub(super) fn all(&self, piece: u32) -> u32 {
        self.all.get(piece as usize).copied().unwrap_or(0)
    }

    /// The number of neighbours other than seeds that hold `piece`.
    pub(super) fn peers(&self, piece: u32) -> u32 {
        self.all(piece) - self.seeds.get(piece as usize).copied().unwrap_or(0)
    }

    /// The number of neighbours at this node's site that hold `piece`.
    pub(super) fn near(&self, piece: u32) -> u32 {
        self.near.get(piece as usize).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: PeerSupply = PeerSupply { is_counted: true, is_near: true, is_seed: false };
    const SEED: PeerSupply = PeerSupply { is_counted: true, is_near: false, is_seed: true };

    #[test]
    fn adding_and_removing_a_neighbour_leaves_no_counts() {
        let mut availability = PieceAvailability::new(8);
        let mut have = Bitmap::empty(8);
        have.set(3);
        let counts = |availability: &PieceAvailability, piece| {
            (availability.all(piece), availability.near(piece), availability.peers(piece))
        };
        assert_eq!(counts(&availability, 3), (0, 0, 0));
        availability.add(&have, NEAR);
        availability.add(&have, SEED);
        assert_eq!((counts(&availability, 3), counts(&availability, 4)), ((2, 1, 1), (0, 0, 0)));
        availability.remove(&have, NEAR);
        assert_eq!(counts(&availability, 3), (1, 0, 0));
        availability.remove(&have, SEED);
        assert_eq!(counts(&availability, 3), (0, 0, 0));
    }

    #[test]
    fn an_object_that_no_neighbour_holds_takes_no_memory() {
        let mut availability = PieceAvailability::new(1 << 20);
        availability.add(&Bitmap::empty(1 << 20), NEAR);
        assert_eq!((availability.all.capacity(), availability.near.capacity()), (0, 0));
        availability.add_piece(7, SEED);
        assert_eq!(availability.near.capacity(), 0);
    }
}
