//! Predicts the new value of each reference of the old image.
//!
//! Example: old code calls address 5000. The address map says that 5000 moved by 32, so the prediction is 5032. If that
//! is wrong, and the actual target is 6000, then the next call of 5000 becomes a call of 6000 without further cost.

use crate::address_map::AddressMap;
use crate::references::{AddressRef, FieldKind};
use crate::region::RegionParameters;

/// A fixed-size cache of shifts (the distances by which addresses moved), by old address. A new entry may replace
/// another one.
#[derive(Debug)]
struct ShiftCache {
    entries: Vec<(u32, u32)>,
    /// A Bloom filter of the addresses that were ever stored. Unlike `entries`, it is small enough to stay in the
    /// processor's cache.
    stored: Vec<u64>,
}

impl ShiftCache {
    const STORED_BITS: u32 = 13;

    fn new(bits: u32) -> Self {
        Self { entries: vec![(0, 0); 1 << bits], stored: vec![0; 1 << Self::STORED_BITS] }
    }

    fn locate(&self, address: u32) -> (usize, u32, usize) {
        let hash = u64::from(address).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let entry = (hash >> 20) as usize & (self.entries.len() - 1);
        ((hash >> (64 - Self::STORED_BITS)) as usize, (hash >> 44) as u32 & 63, entry)
    }

    fn get(&self, address: u32) -> Option<u32> {
        let (word, bit, entry) = self.locate(address);
        if self.stored[word] >> bit & 1 == 0 {
            return None;
        }
        let (of, shift) = self.entries[entry];
        (of == address).then_some(shift)
    }

    fn set(&mut self, address: u32, shift: u32) {
        let (word, bit, entry) = self.locate(address);
        self.stored[word] |= 1 << bit;
        self.entries[entry] = (address, shift);
    }
}

/// The predicted new value of a reference, and the predicted distance (shift) by which its target moved.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FieldPrediction {
    pub(crate) value: u64,
    pub(crate) shift: u32,
}

/// The location of a field in the new image.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldSite<'a> {
    pub(crate) address: u32,
    pub(crate) parameters: &'a RegionParameters,
}

impl FieldSite<'_> {
    /// Returns the site with its address advanced by `count` bytes.
    pub(crate) fn after(self, count: usize) -> Self {
        Self { address: self.address.wrapping_add(count as u32), ..self }
    }
}

/// A range of old addresses that one copy moves to a new address.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopiedRange {
    pub(crate) start: u32,
    pub(crate) length: u32,
    /// New address of `start`.
    pub(crate) new_start: u32,
}

/// Predicts the new value of each reference of the old image, and learns from mispredictions.
#[derive(Debug)]
pub(crate) struct AddressTranslator<'a> {
    map: &'a AddressMap,
    /// The address range that is currently being copied. Targets inside the range move with it, so most references need
    /// no lookup in the address map.
    pub(crate) copied: CopiedRange,
    /// The actual shifts of mispredicted targets, by old address.
    learned: ShiftCache,
    /// The most recently corrected shift in each range of 128 old addresses.
    nearby: ShiftCache,
    /// The most recent `FieldKind::Number` values: each old value, and how much it changed.
    numbers: [(u32, u32); 32],
    next_number: usize,
}

impl<'a> AddressTranslator<'a> {
    pub(crate) fn new(map: &'a AddressMap) -> Self {
        let learned = ShiftCache::new(19);
        let nearby = ShiftCache::new(14);
        Self { map, copied: CopiedRange::default(), learned, nearby, numbers: [(0, 0); 32], next_number: 0 }
    }

    /// The most likely new value of a reference that has the value `old`.
    pub(crate) fn predict(&self, reference: AddressRef, old: u64, site: FieldSite<'_>) -> FieldPrediction {
        let target = reference.target;
        match reference.field {
            FieldKind::Number => {
                let shift = self.number_shift(target);
                FieldPrediction { value: target.wrapping_add(shift).into(), shift }
            }
            FieldKind::Length => {
                // The shift of the last byte minus that of the first.
                let last = target.wrapping_add((old as u32).max(1) - 1);
                let first_shift = self.learned.get(target).unwrap_or_else(|| self.map.shift(target).0);
                let shift = self.map.shift(last).0.wrapping_sub(first_shift);
                FieldPrediction { value: (old as u32).wrapping_add(shift).into(), shift }
            }
            field => {
                let is_inside = target.wrapping_sub(self.copied.start) < self.copied.length;
                let shift = if is_inside {
                    self.copied.new_start.wrapping_sub(self.copied.start)
                } else {
                    self.learned.get(target).unwrap_or_else(|| match self.map.shift(target) {
                        (shift, true) => shift,
                        (shift, false) => self.nearby.get(target >> 7).unwrap_or(shift),
                    })
                };
                let value = field.write(old, target.wrapping_add(shift), site.address, site.parameters);
                FieldPrediction { value, shift }
            }
        }
    }

    /// Returns a second guess for how far `target` moved, after the guess `first` was wrong. `None` if there is no
    /// different guess.
    pub(crate) fn other_shift(&self, target: u32, first: u32) -> Option<u32> {
        let mapped = self.map.shift(target).0;
        let nearby = || self.nearby.get(target >> 7).filter(|&shift| shift != first);
        if mapped == first { nearby() } else { Some(mapped) }
    }

    /// Records a misprediction: `target` actually moved by `shift`.
    pub(crate) fn correct(&mut self, target: u32, shift: u32) {
        self.learned.set(target, shift);
        self.nearby.set(target >> 7, shift);
    }

    /// Predicts how much `number` changes, from the recent number that is closest in value: similar numbers change
    /// alike.
    fn number_shift(&self, number: u32) -> u32 {
        if number == 0 || number == u32::MAX {
            return 0;
        }
        let nearest = self.numbers.iter().min_by_key(|(of, _)| of.abs_diff(number));
        nearest.filter(|(of, _)| of.abs_diff(number) <= 1 << 16).map_or(0, |&(_, shift)| shift)
    }

    /// Records that a plain number field (not an address) changed from `old` to `new`, in order to predict how similar
    /// numbers change.
    pub(crate) fn record_number(&mut self, old: u32, new: u32) {
        if old != 0 && old != u32::MAX {
            self.numbers[self.next_number] = (old, new.wrapping_sub(old));
            self.next_number = (self.next_number + 1) % self.numbers.len();
        }
    }
}
