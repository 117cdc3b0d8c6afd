//! Finds the longest run of old bytes that equals given new ones.
//!
//! A suffix array of the old bytes lets a binary search find the suffix that begins like the new bytes. Many positions
//! may be equally good. The best is near the end of the last copy: it costs the fewest bits, and usually is the true
//! origin of the new bytes.

use super::positions::PositionIndex;
use super::runs::RunFilter;

/// The result of a search in the old content: a range of old bytes that equals a prefix of the new bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExactMatch {
    pub(super) from: usize,
    pub(super) length: usize,
}

/// A suffix array of the old content, for finding the longest match of new bytes.
pub(super) struct SuffixArray<'a> {
    old: &'a [u8],
    /// Start of each suffix, in lexicographic order.
    sorted: Vec<i32>,
    /// For each prefix of `prefix_bits` bits: the index in `sorted` of the first suffix with that prefix.
    starts: Vec<u32>,
    prefix_bits: u32,
    positions: PositionIndex,
    pub(super) runs: RunFilter,
}

/// Match length at which comparison stops.
const MAX_MATCH_BYTES: usize = 1 << 16;
/// Number of suffixes tried on each side of the best match.
const NEIGHBOURS: usize = 12;
/// Number of old positions tried on each side of the position where the previous copy would continue.
const NEAR_POSITIONS: usize = 8;

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

/// The highest `bits` bits of the three bytes at offset `at`.
fn prefix(bytes: &[u8], at: usize, bits: u32) -> usize {
    let byte = |index: usize| usize::from(bytes.get(index).copied().unwrap_or(0));
    (byte(at) << 16 | byte(at + 1) << 8 | byte(at + 2)) >> (24 - bits)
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

/// Returns the start index of each key's bucket in a counting sort of `keys`, followed by the total. All keys are below
/// `count`.
pub(super) fn bucket_starts(keys: impl Iterator<Item = usize>, count: usize) -> Vec<u32> {
    let mut starts = vec![0u32; count + 1];
    for key in keys {
        starts[key + 1] += 1;
    }
    for key in 0..count {
        starts[key + 1] += starts[key];
    }
    starts
}

impl<'a> SuffixArray<'a> {
    pub(super) fn new(old: &'a [u8], threads: usize) -> Self {
        let sort = || {
            let mut sorted = vec![0; old.len()];
            divsufsort::sort_in_place(old, &mut sorted);
            sorted
        };
        let index = || (PositionIndex::new(old), RunFilter::new(old));
        let (sorted, (positions, runs)) = if threads > 1 {
            std::thread::scope(|scope| {
                let index = scope.spawn(index);
                (sort(), index.join().expect("it does not panic"))
            })
        } else {
            (sort(), index())
        };
        // As many prefixes as there are bytes, up to what fits into the processor's cache.
        let prefix_bits = (usize::BITS - old.len().leading_zeros()).clamp(8, 20);
        let starts = bucket_starts((0..old.len()).map(|at| prefix(old, at, prefix_bits)), 1 << prefix_bits);
        Self { old, sorted, starts, prefix_bits, positions, runs }
    }

    /// Finds the best match in the old content for the beginning of `new`. `expected` is the old position where the
    /// previous copy would continue.
    pub(super) fn find(&self, new: &[u8], expected: usize) -> ExactMatch {
        let Some((best, at)) = self.longest(new) else { return ExactMatch::default() };
        let best = self.nearest_equal(new, best, at, expected);
        if best.length >= 6 && new.len() >= 8 && best.from != expected {
            self.nearer(new, best, expected)
        } else {
            best
        }
    }

    /// Finds a longest match for the beginning of `new`, and its index in the suffix array. `None` if no match has more
    /// than 2 bytes.
    fn longest(&self, new: &[u8]) -> Option<(ExactMatch, usize)> {
        let key = prefix(new, 0, self.prefix_bits);
        let (mut first, mut end) = (self.starts[key] as usize, self.starts[key + 1] as usize);
        let mut best = None;
        // Shorter ones are of no use.
        let mut best_length = 2;
        while first < end {
            let middle = first + (end - first) / 2;
            let from = self.sorted[middle] as usize;
            let length = common_prefix(&self.old[from..], new);
            if length > best_length {
                best_length = length;
                best = Some((ExactMatch { from, length }, middle));
            }
            if length == new.len() || length >= MAX_MATCH_BYTES {
                break;
            }
            if self.old.get(from + length).is_none_or(|&byte| byte < new[length]) {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        best
    }

    /// Among the suffixes around index `at` that match `new` as far as `best` does, returns the one nearest to the old
    /// position `expected`.
    fn nearest_equal(&self, new: &[u8], mut best: ExactMatch, at: usize, expected: usize) -> ExactMatch {
        let length = best.length;
        let is_equal = |&&from: &&i32| common_prefix(&self.old[from as usize..], new) >= length;
        let after = self.sorted[at + 1..].iter().take(NEIGHBOURS).take_while(is_equal);
        let before = self.sorted[..at].iter().rev().take(NEIGHBOURS).take_while(is_equal);
        for &from in after.chain(before) {
            let from = from as usize;
            if from.abs_diff(expected) < best.from.abs_diff(expected) {
                best.from = from;
            }
        }
        best
    }

    /// Returns a match nearer to the old position `expected` if it is not much shorter than `best`, because a long jump
    /// costs bits, too. Otherwise returns `best`.
    fn nearer(&self, new: &[u8], best: ExactMatch, expected: usize) -> ExactMatch {
        let jump_bits = |from: usize| (usize::BITS - from.abs_diff(expected).leading_zeros()) as usize;
        let best_jump = jump_bits(best.from);
        let mut found = best;
        let mut score = best.length * 2;
        for &position in self.positions.near(new, expected, NEAR_POSITIONS) {
            let from = position as usize;
            let length = common_prefix(&self.old[from..], new);
            let new_score = (length * 2 + best_jump).saturating_sub(jump_bits(from));
            if length >= 6 && length + 8 >= best.length && new_score > score {
                score = new_score;
                found = ExactMatch { from, length };
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_of_equal_matches_is_found() {
        let old = b"a fox here, a fox there, a fox everywhere";
        let suffixes = SuffixArray::new(old, 1);
        assert_eq!(suffixes.find(b"a fox!", 13), ExactMatch { from: 12, length: 5 });
        assert_eq!(suffixes.find(b"a fox!", 24), ExactMatch { from: 25, length: 5 });
        assert_eq!(suffixes.find(b"zebra", 0).length, 0);
    }
}
