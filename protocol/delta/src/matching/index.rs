//! Finds old bytes that equal given new ones.
//!
//! Hash tables list the old positions by the bytes that begin there. Many positions may match. The best one is long,
//! and near the end of the last copy: its jump costs the fewest bits, and it usually is the true origin of the new bytes.
//!
//! Example: `a fox` occurs at 0, 13 and 900. The new content has it where the last copy would continue at 14. Position
//! 13 is the best, even if a few more bytes are equal at 900.

use std::cmp::Reverse;
use std::hint::black_box;

/// Length of the shortest match that is worth a copy.
pub(super) const MIN_MATCH_BYTES: usize = 13;
/// Match length at which comparison stops.
const MAX_MATCH_BYTES: usize = 1 << 16;
/// Number of candidates that are compared on each side of the position where the last copy would continue.
const NEAR_POSITIONS: usize = 8;
/// Number of further candidates for a frequent key, at equal distances among all its positions.
const SPREAD_POSITIONS: usize = 4;

/// The result of a search in the old content: a range of old bytes that equals a prefix of the new bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExactMatch {
    pub(super) from: usize,
    pub(super) length: usize,
}

/// An index of the old content.
pub(super) struct MatchIndex<'a> {
    old: &'a [u8],
    /// Has every position. A frequent key has too many of them to compare.
    short_keys: PositionTable<MIN_MATCH_BYTES, 1>,
    /// Finds a distant origin among the positions of a frequent short key.
    long_keys: PositionTable<20, 4>,
}

impl<'a> MatchIndex<'a> {
    pub(super) fn new(old: &'a [u8]) -> Self {
        Self { old, short_keys: PositionTable::new(old), long_keys: PositionTable::new(old) }
    }

    /// Finds the best match for the beginning of `new`, or an empty one. `expected` is the old position where the last
    /// copy would continue.
    pub(super) fn find(&self, new: &[u8], expected: usize) -> ExactMatch {
        let short = self.short_keys.positions(new);
        let is_frequent = short.len() > NEAR_POSITIONS;
        let long = if is_frequent { self.long_keys.positions(new) } else { &[] };
        // In a long run of repeated bytes, the nearest positions may all be at its end.
        let frequent = if is_frequent { short } else { &[] };
        let spread = frequent.iter().step_by(1 + short.len() / SPREAD_POSITIONS);
        let candidates = near(short, expected).iter().chain(near(long, expected)).chain(spread);

        // Reading all candidates at once lets their cache misses overlap.
        black_box(candidates.clone().fold(0, |sum, &from| sum ^ self.old[from as usize + 7]));
        let at = |from| ExactMatch { from, length: common_prefix(self.old.get(from..).unwrap_or_default(), new) };
        // One more equal byte makes up for two more bits of the jump.
        let score = |found: &ExactMatch| {
            let jump = found.from.abs_diff(expected);
            (2 * found.length + jump.leading_zeros() as usize, Reverse(jump))
        };
        let matches = candidates.map(|&from| at(from as usize)).filter(|found| found.length >= MIN_MATCH_BYTES);
        let Some(best) = matches.max_by_key(score) else { return ExactMatch::default() };
        // The last copy needs no jump, so it may also be too short for the tables.
        let continued = at(expected);
        let is_nearly_as_long = continued.length >= 6 && continued.length + 8 >= best.length;
        if is_nearly_as_long && score(&continued) > score(&best) { continued } else { best }
    }
}

/// The sorted `positions` that are nearest to `expected`.
fn near(positions: &[u32], expected: usize) -> &[u32] {
    let at = positions.partition_point(|&position| (position as usize) < expected);
    &positions[at.saturating_sub(NEAR_POSITIONS)..(at + NEAR_POSITIONS).min(positions.len())]
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

/// Length of the common prefix of `a` and `b`.
pub(super) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let max = a.len().min(b.len()).min(MAX_MATCH_BYTES);
    let mut at = 0;
    while at + 8 <= max {
        let difference = read_u64(a, at) ^ read_u64(b, at);
        if difference != 0 {
            return at + difference.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + a[at..max].iter().zip(&b[at..max]).take_while(|(a, b)| a == b).count()
}

/// Every `STRIDE`th position of the old content, by a hash of the `KEY_BYTES` bytes that begin there.
struct PositionTable<const KEY_BYTES: usize, const STRIDE: usize> {
    /// Positions, sorted by hash and then by value.
    sorted: Vec<u32>,
    /// Start of each hash's positions in `sorted`, followed by their total.
    starts: Vec<u32>,
    hash_bits: u32,
}

impl<const KEY_BYTES: usize, const STRIDE: usize> PositionTable<KEY_BYTES, STRIDE> {
    /// Sorts by the high bits of the hash, and then each part by the low ones. A part fits into the processor's cache:
    /// one counting sort of all positions takes several times as long.
    fn new(old: &[u8]) -> Self {
        // One or two positions for each hash.
        let hash_bits = (old.len() / STRIDE).max(1).ilog2().clamp(8, 25);
        let low_bits = hash_bits.min(u16::BITS);
        let hashes = || old.windows(KEY_BYTES).step_by(STRIDE).map(|key| Self::hash(key, hash_bits));
        let (mut part_ends, count) = bucket_starts(hashes().map(|hash| hash >> low_bits), hash_bits - low_bits);
        let mut sorted = vec![0; count];
        let mut low_hashes = vec![0; count];
        for (index, hash) in hashes().enumerate() {
            let at = take_slot(&mut part_ends[hash >> low_bits]);
            sorted[at] = (index * STRIDE) as u32;
            low_hashes[at] = hash as u16;
        }

        let mut starts = Vec::with_capacity((1 << hash_bits) + 1);
        let mut first = 0;
        for end in part_ends {
            let range = first as usize..end as usize;
            let part = &mut sorted[range.clone()];
            let hashes = low_hashes[range].iter().map(|&hash| usize::from(hash));
            let (mut slots, _) = bucket_starts(hashes.clone(), low_bits);
            starts.extend(slots.iter().map(|start| first + start));
            let unsorted = part.to_vec();
            for (position, hash) in unsorted.into_iter().zip(hashes) {
                part[take_slot(&mut slots[hash])] = position;
            }
            first = end;
        }
        starts.push(first);
        Self { sorted, starts, hash_bits }
    }

    fn hash(key: &[u8], bits: u32) -> usize {
        // The last word may overlap the one before.
        let words = (0..KEY_BYTES).step_by(8).map(|at| read_u64(key, at.min(KEY_BYTES - 8)));
        let hash = words.fold(0, |hash: u64, word| (hash.rotate_left(29) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        (hash >> (64 - bits)) as usize
    }

    /// The positions that probably begin with the same key as `new`, in ascending order. A few are hash collisions.
    fn positions(&self, new: &[u8]) -> &[u32] {
        let Some(key) = new.get(..KEY_BYTES) else { return &[] };
        let hash = Self::hash(key, self.hash_bits);
        &self.sorted[self.starts[hash] as usize..self.starts[hash + 1] as usize]
    }
}

/// Returns the start of each key's bucket in a counting sort of `keys`, which have `bits` bits, and their number.
fn bucket_starts(keys: impl Iterator<Item = usize>, bits: u32) -> (Vec<u32>, usize) {
    let mut starts = vec![0u32; 1 << bits];
    let mut total = 0;
    keys.for_each(|key| starts[key] += 1);
    for start in &mut starts {
        total += std::mem::replace(start, total);
    }
    (starts, total as usize)
}

/// Returns the next free slot of a bucket, and advances it.
fn take_slot(next: &mut u32) -> usize {
    *next += 1;
    *next as usize - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_of_equal_matches_is_found() {
        let old = b"a quick brown fox here, a quick brown fox there, a quick brown fox everywhere";
        let index = MatchIndex::new(old);
        assert_eq!(index.find(b"a quick brown fox!", 26), ExactMatch { from: 24, length: 17 });
        assert_eq!(index.find(b"a quick brown fox!", 45), ExactMatch { from: 49, length: 17 });
        assert_eq!(index.find(b"a quick brown cat!", 0).length, 14);
        assert_eq!(index.find(b"a quick zebra, far too long", 0).length, 0);
    }

    #[test]
    fn a_distant_origin_is_found_among_the_repetitions_of_its_beginning() {
        let record = |number: u32| format!("the same header {number:04} and the same footer.");
        let old: String = (0..1000).map(record).collect();
        let found = MatchIndex::new(old.as_bytes()).find(record(900).as_bytes(), 0);
        assert_eq!(found, ExactMatch { from: 900 * record(0).len(), length: record(0).len() });
    }

    #[test]
    fn a_table_of_several_parts_lists_each_position_in_order() {
        let old: Vec<u8> = (0..300_000u64).map(|at| (at % 100_000).pow(3).to_le_bytes()[2]).collect();
        let table = PositionTable::<13, 1>::new(&old);
        assert!(table.hash_bits > u16::BITS);
        for (key, at) in old.windows(13).zip(0..) {
            let positions = table.positions(key);
            assert!(positions.is_sorted() && positions.contains(&at), "{at} is not in {positions:?}");
        }
    }
}
