//! Finds old positions near an expected one that begin with the same 6 bytes.
//!
//! Example: `a fox` occurs at 0, 13 and 900. The new content has it where the last copy would continue at 14. Position
//! 13 is the best, even if a few more bytes are equal at 900.

/// An index of all positions in the old content, by a hash of the 6 bytes at each position.
pub(super) struct PositionIndex {
    /// Positions, sorted by hash and then by value.
    sorted: Vec<u32>,
    /// Start of each hash's positions in `sorted`.
    starts: Vec<u32>,
    hash_bits: u32,
}

/// Hashes the first 6 bytes. `bytes` must have at least 8.
fn hash(bytes: &[u8], bits: u32) -> usize {
    let long = u64::from_le_bytes(*bytes.first_chunk().expect("8 bytes"));
    ((long << 16).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (64 - bits)) as usize
}

impl PositionIndex {
    pub(super) fn new(old: &[u8]) -> Self {
        // As many hashes as there are bytes.
        let hash_bits = (usize::BITS - old.len().leading_zeros()).clamp(8, 25);
        let hashes = || old.windows(8).map(|bytes| hash(bytes, hash_bits));
        let mut starts = super::suffixes::bucket_starts(hashes(), 1 << hash_bits);
        let mut sorted = vec![0; old.len().saturating_sub(7)];
        for (hash, at) in hashes().zip(0..) {
            sorted[starts[hash] as usize] = at;
            starts[hash] += 1;
        }
        // Each hash begins where the one before it has ended.
        starts.rotate_right(1);
        starts[0] = 0;
        Self { sorted, starts, hash_bits }
    }

    /// Returns the positions in the old content that probably start with the same 6 bytes as `new`; a few may be hash
    /// collisions. Returns at most `count` positions on each side of the position `expected`.
    pub(super) fn near(&self, new: &[u8], expected: usize, count: usize) -> &[u32] {
        let hash = hash(new, self.hash_bits);
        let positions = &self.sorted[self.starts[hash] as usize..self.starts[hash + 1] as usize];
        let at = positions.partition_point(|&position| (position as usize) < expected);
        &positions[at.saturating_sub(count)..(at + count).min(positions.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_positions_are_found() {
        let old = b"a fox here, a fox there, a fox everywhere, and a fox at the end";
        let positions = PositionIndex::new(old);
        assert_eq!(positions.near(b"a fox jumps", 14, 1), [12, 25]);
        assert_eq!(positions.near(b"a fox jumps", 60, 1), [47]);
    }
}
