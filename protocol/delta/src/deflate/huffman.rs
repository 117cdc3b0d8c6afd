//! Predicts the Huffman codes of a block. Every result of this file is part of the format.
//!
//! All compressors make an optimal code, or nearly. They differ in which of two equally frequent symbols gets the longer
//! code.

use super::CodedSymbol;

/// Predicts the length of each symbol's code, at most `max_length` bits. `by_heap` breaks ties as zlib does. Otherwise
/// the lower symbol gets the longer code.
pub(super) fn code_lengths(frequencies: &[u32], max_length: u8, by_heap: bool) -> Vec<u8> {
    let mut used: Vec<(u32, usize)> = frequencies.iter().copied().zip(0..).filter(|(count, _)| *count > 0).collect();
    let mut lengths = vec![0; frequencies.len()];
    if used.len() < 2 && !by_heap {
        lengths[used.first().map_or(0, |(_, symbol)| *symbol)] = 1;
        return lengths;
    }
    // zlib adds symbols until the code has two.
    while used.len() < 2 {
        let next = used.last().map_or(0, |(_, symbol)| symbol + 1);
        used.push((1, if next < 3 { next } else { 0 }));
    }
    let depths = by_heap.then(|| heap_depths(&used)).filter(|depths| depths.iter().all(|&depth| depth <= max_length));
    let depths = depths.unwrap_or_else(|| {
        used.sort_unstable();
        limited_depths(&used, max_length)
    });
    for (&(_, symbol), depth) in used.iter().zip(depths) {
        lengths[symbol] = depth;
    }
    lengths
}

/// A subtree: its weight and height, by which it is ordered, and its number.
type HeapNode = ((u32, u8), usize);

fn sift_down(heap: &mut [HeapNode], mut at: usize) {
    while let Some(left) = heap.get(2 * at + 1) {
        let child = 2 * at + 1 + usize::from(heap.get(2 * at + 2).is_some_and(|right| right.0 <= left.0));
        if heap[at].0 <= heap[child].0 {
            break;
        }
        heap.swap(at, child);
        at = child;
    }
}

/// Huffman's algorithm with a binary heap. Returns the depth of each of the `used` symbols.
fn heap_depths(used: &[(u32, usize)]) -> Vec<u8> {
    let mut heap: Vec<HeapNode> = used.iter().map(|&(count, _)| (count, 0)).zip(0..).collect();
    for at in (0..heap.len() / 2).rev() {
        sift_down(&mut heap, at);
    }
    let mut parents = vec![0; 2 * used.len() - 1];
    for parent in used.len()..parents.len() {
        let (first_order, first) = heap.swap_remove(0);
        sift_down(&mut heap, 0);
        let (second_order, second) = heap[0];
        parents[first] = parent;
        parents[second] = parent;
        heap[0] = ((first_order.0 + second_order.0, first_order.1.max(second_order.1) + 1), parent);
        sift_down(&mut heap, 0);
    }
    let mut depths = vec![0; parents.len()];
    for node in (0..parents.len() - 1).rev() {
        depths[node] = depths[parents[node]] + 1;
    }
    depths.truncate(used.len());
    depths
}

/// The package-merge algorithm. Returns the depth of each of the `used` symbols, which are sorted.
fn limited_depths(used: &[(u32, usize)], max_length: u8) -> Vec<u8> {
    // Each item is a weight, and whether it is a symbol rather than a package.
    let mut levels: Vec<Vec<(u64, bool)>> = Vec::new();
    for _ in 0..max_length {
        let pairs = levels.last().into_iter().flat_map(|level| level.chunks_exact(2));
        let mut level: Vec<_> = pairs.map(|pair| (pair[0].0 + pair[1].0, false)).collect();
        level.extend(used.iter().map(|&(count, _)| (count.into(), true)));
        #[expect(clippy::stable_sort_primitive, reason = "a stable sort merges two sorted runs in linear time")]
        level.sort();
        levels.push(level);
    }
    let mut depths = vec![0; used.len()];
    let mut taken = 2 * used.len() - 2;
    for level in levels.iter().rev() {
        let symbols = level[..taken].iter().filter(|(_, is_symbol)| *is_symbol).count();
        for depth in &mut depths[..symbols] {
            *depth += 1;
        }
        taken = 2 * (taken - symbols);
    }
    depths
}

/// Predicts how a header codes `lengths`, which are below 16: with the longest repetitions.
pub(super) fn runs(lengths: &[u8]) -> Vec<CodedSymbol> {
    let mut runs = Vec::new();
    for equal in lengths.chunk_by(|a, b| a == b) {
        let mut left = equal.len();
        while left > 0 {
            let (symbol, min_count, count) = match (equal[0], left) {
                (0, 11..) => (18, 11, left.min(138)),
                (0, 3..) => (17, 3, left),
                (_, 3..) if left < equal.len() => (16, 3, left.min(6)),
                (length, _) => (length, 1, 1),
            };
            runs.push(CodedSymbol::run(symbol, (count - min_count) as u8));
            left -= count;
        }
    }
    runs
}
