//! Finds approximate copies, as bsdiff does.
//!
//! Example: `the red fox runs` became `the tan fox runs`. The equal runs `the ` and ` fox runs` lie at the same
//! distance from their old positions. So this is one copy of 16 bytes, and three of them are corrected. Only a clearly
//! longer match at another distance begins a new copy.

use std::ops::Range;

use super::index::{ExactMatch, MIN_MATCH_BYTES, MatchIndex, common_prefix};
use crate::copies::CopyOp;

/// A range of new bytes at `to` that mostly equals the old bytes at `from`. New bytes between such matches are
/// inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ApproximateMatch {
    pub(super) to: usize,
    pub(super) from: usize,
    pub(super) length: usize,
}

/// Threshold for starting a new copy: it must match more than this many bytes beyond what continuing the current copy
/// matches.
const MIN_GAIN: usize = MIN_MATCH_BYTES - 1;

/// Length of an exact run after which the current copy continues without a search.
const LONG_RUN_BYTES: usize = 64;

/// Number of consecutive positions without a match after which the scan's stride grows by one. New or compressed
/// content would take minutes otherwise. Extending a match backwards recovers its skipped beginning.
const MISSES_PER_SKIP: usize = 1024;

/// Finds the approximate matches in `old` for one `range` of `new`.
pub(super) fn scan(old: &[u8], new: &[u8], index: &MatchIndex<'_>, range: Range<usize>) -> Vec<ApproximateMatch> {
    let new = &new[..range.end];
    let mut found = Vec::new();
    // The last copy begins here, and is not yet extended.
    let mut last = ApproximateMatch { to: range.start, from: range.start.min(old.len()), length: 0 };
    // The exact match from which the last copy grew.
    let mut matched = range.start..range.start;
    while last.to < new.len() {
        let next = next_match(old, new, index, last, matched.end);
        let (to, next) = next.unwrap_or((new.len(), ExactMatch::default()));
        last.length = extend_forward(&old[last.from..], &new[last.to..to]);
        // In a long run, each match could extend back over all earlier ones, which would take quadratic time.
        let mut back = extend_backward(&old[..next.from], &new[matched.start..to]);
        let overlap = (last.length + back).saturating_sub(to - last.to);
        if overlap > 0 {
            let extension = ApproximateMatch { to: to - back, from: next.from - back, length: back };
            let keep = split(old, new, last, extension, overlap);
            last.length = last.length + keep - overlap;
            back -= keep;
        }
        found.push(last);
        last = ApproximateMatch { to: to - back, from: next.from - back, length: 0 };
        matched = to..to + next.length;
        if to == new.len() {
            break;
        }
    }
    found
}

/// Finds the next match, at or after `search_from`, that is worth a new copy instead of continuing `last`. Returns the
/// match with its position in `new`.
fn next_match(
    old: &[u8],
    new: &[u8],
    index: &MatchIndex<'_>,
    last: ApproximateMatch,
    search_from: usize,
) -> Option<(usize, ExactMatch)> {
    // The old position of `at` if the last copy continues.
    let continued = |at: usize| last.from + (at - last.to);
    let agrees = |at: usize| old.get(continued(at)) == Some(&new[at]);
    let mut at = search_from;
    let mut counted = search_from;
    // How many bytes from `at` to `counted` the last copy gets right.
    let mut right = 0;
    let mut misses = 0;
    while at < new.len() {
        // While the last copy goes on well, there is no need to search. In long runs of equal bytes, it would take hours.
        let run = old.get(continued(at)..).map_or(0, |old| common_prefix(old, &new[at..]));
        if run >= LONG_RUN_BYTES {
            at += run;
            counted = at;
            right = 0;
            continue;
        }
        let best = index.find(&new[at..], continued(at));
        while counted < at + best.length {
            right += usize::from(agrees(counted));
            counted += 1;
        }
        if best.length > right + MIN_GAIN {
            return Some((at, best));
        }
        misses = if best.length < MIN_GAIN { misses + 1 } else { 0 };
        if misses >= MISSES_PER_SKIP {
            at += 1 + misses / MISSES_PER_SKIP;
            counted = at;
            right = 0;
            continue;
        }
        if best.length == right && right > 0 {
            // The last copy is as good: go on behind it.
            at += best.length;
            counted = at;
            right = 0;
            continue;
        }
        if counted > at {
            right -= usize::from(agrees(at));
        } else {
            counted = at + 1;
        }
        at += 1;
    }
    None
}

/// Returns the number of bytes by which to extend a copy forwards: as far as more than half of the bytes of `old` and
/// `new` are equal.
fn extend_forward(old: &[u8], new: &[u8]) -> usize {
    best_length(old.iter().zip(new).map(|(a, b)| a == b))
}

fn extend_backward(old: &[u8], new: &[u8]) -> usize {
    best_length(old.iter().rev().zip(new.iter().rev()).map(|(a, b)| a == b))
}

fn best_length(are_equal: impl Iterator<Item = bool>) -> usize {
    let mut score = 0i64;
    let mut best = 0;
    let mut length = 0;
    for (index, is_equal) in are_equal.enumerate() {
        score += if is_equal { 1 } else { -1 };
        if score > best {
            best = score;
            length = index + 1;
        }
    }
    length
}

/// Resolves an overlap of `overlap` new bytes between two matches. Returns how many of these bytes `first` should keep.
fn split(old: &[u8], new: &[u8], first: ApproximateMatch, second: ApproximateMatch, overlap: usize) -> usize {
    let begin = first.length - overlap;
    let mut score = 0i64;
    let mut best = 0;
    let mut keep = 0;
    for index in 0..overlap {
        let byte = new[second.to + index];
        score += i64::from(old[first.from + begin + index] == byte) - i64::from(old[second.from + index] == byte);
        if score > best {
            best = score;
            keep = index + 1;
        }
    }
    keep
}

/// Converts the matches in `found` to a list of copies. Gaps between matches become insertions, and contiguous copies
/// are merged.
pub(super) fn join(found: impl Iterator<Item = ApproximateMatch>, new_length: usize) -> Vec<CopyOp> {
    let mut copies: Vec<CopyOp> = vec![CopyOp::default()];
    let mut made = 0;
    for ApproximateMatch { to, from, length } in found.filter(|found| found.length > 0) {
        let last = copies.last_mut().expect("it begins with one");
        last.insert += (to - made) as u32;
        if last.insert == 0 && (last.from + last.length) as usize == from {
            last.length += length as u32;
        } else {
            copies.push(CopyOp { from: from as u32, length: length as u32, insert: 0 });
        }
        made = to + length;
    }
    copies.last_mut().expect("it begins with one").insert += (new_length - made) as u32;
    copies.retain(|copy| copy.size() > 0);
    copies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copies(old: &[u8], new: &[u8]) -> Vec<CopyOp> {
        join(scan(old, new, &MatchIndex::new(old), 0..new.len()).into_iter(), new.len())
    }

    #[test]
    fn small_differences_stay_inside_a_copy() {
        let old = b"the quick red fox runs over the lazy dog";
        let new = b"the quick tan fox runs over the lazy dog";
        assert_eq!(copies(old, new), [CopyOp { from: 0, length: 40, insert: 0 }]);
    }

    #[test]
    fn moved_bytes_are_copied_and_new_ones_inserted() {
        let old: Vec<u8> = (0..200u8).collect();
        let new = [&old[100..], b"something new", &old[..100]].concat();
        let expected = [CopyOp { from: 100, length: 100, insert: 13 }, CopyOp { from: 0, length: 100, insert: 0 }];
        assert_eq!(copies(&old, &new), expected);
    }

    #[test]
    fn long_runs_with_few_changes_are_compared_quickly() {
        let old = vec![0; 200_000];
        let mut new = vec![0; 200_000];
        new[100_000] = 1;
        assert_eq!(copies(&old, &new).iter().map(|copy| copy.insert).sum::<u32>(), 0);
    }

    #[test]
    fn a_run_that_grew_takes_few_copies() {
        let other: Vec<u8> = (1..=u8::MAX).collect();
        for pattern in [&[0][..], b"twenty-four bytes again "] {
            let run = |bytes: usize| pattern.repeat(bytes / pattern.len());
            let count = copies(&[&run(50_000)[..], &other].concat(), &[&other[..], &run(200_000)].concat()).len();
            assert!(count < 10, "{count} copies");
        }
    }
}
