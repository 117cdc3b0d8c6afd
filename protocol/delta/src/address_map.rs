//! The map from old addresses to new ones.
//!
//! Example: old bytes 100 to 200 were copied to 130. Both images load their bytes at address = position + 4096. So the
//! bytes at addresses 4196 to 4296 are now 30 higher, and a call of 4200 becomes a call of 4230. This costs no bytes in
//! the patch.

use std::collections::BinaryHeap;

use crate::copies::CopyOp;
use crate::region::{ImageMap, MAX_REGIONS};

/// A range of old addresses, `start..end`, that moved by `shift` (modulo 2^32).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MovedRange {
    start: u32,
    end: u32,
    shift: u32,
}

/// A map from the addresses in the old image to their addresses in the new image.
#[derive(Debug)]
pub(crate) struct AddressMap {
    /// The moved ranges, sorted and disjoint.
    intervals: Vec<MovedRange>,
    /// Lookup index into `intervals`. Each slot covers `1 << slot_bits` addresses, counted from the lowest one, and
    /// holds the first interval that ends after the slot's start.
    slots: Vec<u32>,
    slot_bits: u32,
}

/// Maximum number of slots in the lookup index of an `AddressMap`. Bounds the index to 2 MiB.
const MAX_SLOTS: u32 = 1 << 19;

/// Maximum number of extra ranges that result from cutting copies at region ends. Further ranges are dropped. Only a
/// malformed patch has more, and it could have billions.
const MAX_CUTS: usize = 4 * MAX_REGIONS;

impl AddressMap {
    pub(crate) fn new(copies: &[CopyOp], old: &ImageMap, new: &ImageMap) -> Self {
        let mut moved = Vec::with_capacity(copies.len());
        let max_ranges = copies.len() + MAX_CUTS;
        let mut old_hint = 0;
        let mut new_hint = 0;
        let mut position = 0;
        for copy in copies {
            let mut done = 0;
            // Cut the copy where a region ends.
            while done < copy.length && moved.len() < max_ranges {
                let from = copy.from + done;
                let to = position + done;
                let old_region = old.region_at(from, &mut old_hint);
                let new_region = new.region_at(to, &mut new_hint);
                let length = (copy.length - done).min(old_region.end() - from).min(new_region.end() - to);
                if old_region.address != 0 && new_region.address != 0 {
                    let start = old_region.address_of(from);
                    let shift = new_region.address_of(to).wrapping_sub(start);
                    moved.push(MovedRange { start, end: start.saturating_add(length), shift });
                }
                done += length;
            }
            position += copy.size();
        }
        // Memory without bytes: the first of the old image is the first of the new one, and so on.
        for (old, new) in old.memory().iter().zip(new.memory()) {
            let end = old.address.saturating_add(old.length);
            moved.push(MovedRange { start: old.address, end, shift: new.address.wrapping_sub(old.address) });
        }
        Self::index(disjoint(moved))
    }

    fn index(intervals: Vec<MovedRange>) -> Self {
        let first = intervals.first().map_or(0, |i| i.start);
        let last = intervals.last().map_or(0, |i| i.end);
        let mut slot_bits = 9;
        while last.saturating_sub(first) >> slot_bits >= MAX_SLOTS {
            slot_bits += 1;
        }
        let mut slots = Vec::new();
        let mut at = 0;
        for slot in 0..=u64::from(last.saturating_sub(first) >> slot_bits) {
            while intervals.get(at).is_some_and(|i| u64::from(i.end) <= u64::from(first) + (slot << slot_bits)) {
                at += 1;
            }
            slots.push(at as u32);
        }
        Self { intervals, slots, slot_bits }
    }

    /// Returns the distance by which the old `address` moved in the new image, and whether the address lies in a range
    /// that the patch copies. Any other address gets the distance of the preceding copied range.
    pub(crate) fn shift(&self, address: u32) -> (u32, bool) {
        let Some(first) = self.intervals.first() else { return (0, false) };
        let slot = (address.saturating_sub(first.start) >> self.slot_bits) as usize;
        let slot = slot.min(self.slots.len() - 1);
        let begin = self.slots[slot] as usize;
        let end = self.slots.get(slot + 1).map_or(self.intervals.len(), |&end| end as usize);
        let at = begin + self.intervals[begin..end].partition_point(|interval| interval.end <= address);
        match self.intervals.get(at) {
            Some(interval) if interval.start <= address => (interval.shift, true),
            _ => (self.intervals[at.saturating_sub(1)].shift, false),
        }
    }
}

/// Returns `intervals` without overlaps. Where several cover an address, the longest wins.
fn disjoint(mut intervals: Vec<MovedRange>) -> Vec<MovedRange> {
    intervals.sort_unstable();
    let mut result: Vec<MovedRange> = Vec::with_capacity(intervals.len());
    let mut open: BinaryHeap<(u32, u32, u32)> = BinaryHeap::new(); // length, end, shift
    let mut waiting = intervals.iter().peekable();
    let mut position = 0;
    loop {
        while open.peek().is_some_and(|&(_, end, _)| end <= position) {
            open.pop();
        }
        if open.is_empty() {
            let Some(next) = waiting.peek() else { return result };
            position = position.max(next.start);
        }
        while let Some(next) = waiting.next_if(|next| next.start <= position) {
            open.push((next.end - next.start, next.end, next.shift));
        }
        let Some(&(_, end, shift)) = open.peek() else { continue };
        if end <= position {
            continue;
        }
        let end = waiting.peek().map_or(end, |next| end.min(next.start));
        match result.last_mut() {
            Some(last) if last.end == position && last.shift == shift => last.end = end,
            _ => result.push(MovedRange { start: position, end, shift }),
        }
        position = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::{ImageRegion, RegionKind};

    fn image(address: u32) -> ImageMap {
        let region =
            ImageRegion { position: 0, length: 1000, address, kind: RegionKind::X86, ..ImageRegion::default() };
        ImageMap::new(vec![region], 1000)
    }

    #[test]
    fn addresses_move_with_the_bytes_behind_them() {
        let copies = [CopyOp { from: 0, length: 100, insert: 30 }, CopyOp { from: 100, length: 870, insert: 0 }];
        let map = AddressMap::new(&copies, &image(4096), &image(4096));
        assert_eq!(map.shift(4096 + 99), (0, true));
        assert_eq!(map.shift(4096 + 100), (30, true));
        assert_eq!(map.shift(4096 + 980), (30, false), "not copied: as what is before it");
    }

    #[test]
    fn the_longest_copy_wins() {
        let interval = |start, end, shift| MovedRange { start, end, shift };
        let result = disjoint(vec![interval(10, 100, 1), interval(40, 60, 2), interval(90, 300, 3)]);
        assert_eq!(result, [interval(10, 90, 1), interval(90, 300, 3)]);
    }
}
