//! Tables of addresses in data.
//!
//! Example: a virtual function table is a list of pointers, 8 bytes each. If the functions moved by 32, all of them
//! are 32 higher, and none costs anything.

use super::{AddressRef, FieldKind, SearchChunk};

/// The lowest value that counts as a pointer. Smaller numbers are sizes and flags, and no program is loaded there.
const LOWEST_POINTER: u64 = 0x1000;

impl SearchChunk<'_> {
    /// The image's address for a pointer at `index`, if it is one.
    fn pointer(&self, index: usize) -> Option<u32> {
        let value = self.near.long(index);
        let target = u32::try_from(value.wrapping_add(self.region.parameters[0])).ok()?;
        (value >= LOWEST_POINTER && self.image.is_loaded(target)).then_some(target)
    }
}

pub(super) fn find_pointers(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let mut at = chunk.aligned(8);
    while at < chunk.begin_before && at + 8 <= chunk.end_by {
        if let Some(target) = chunk.pointer(at) {
            found.push(AddressRef::new(at, FieldKind::Pointer, target));
        }
        at += 8;
    }
}

/// `.eh_frame_hdr`, `.pdata`, Go's `functab` and `typelink`: words that count from one or two addresses.
pub(super) fn find_offsets(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let mut at = chunk.aligned(4);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let index = (chunk.position - chunk.region.position) as usize + at;
        let field = FieldKind::Offset((index / 4 % 2) as u8);
        let target = field.read(chunk.near.word(at).into(), 0, &chunk.region.parameters, 0);
        if chunk.image.is_loaded(target) {
            found.push(AddressRef::new(at, field, target));
        }
        at += 4;
    }
}

/// An ELF symbol has 24 bytes: name (4), kind (4), address (8), size (8).
pub(super) fn find_symbols(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let mut at = chunk.aligned(24);
    while at < chunk.begin_before && at + 24 <= chunk.end_by {
        found.push(AddressRef::new(at, FieldKind::Number, chunk.near.word(at)));
        if let Some(target) = chunk.pointer(at + 8) {
            found.push(AddressRef::new(at + 8, FieldKind::Pointer, target));
            found.push(AddressRef::new(at + 16, FieldKind::Length, target));
        }
        at += 24;
    }
}

/// Go's types, and data of Windows programs: pointers, and words that count from one of two addresses.
pub(super) fn find_mixed(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let [_, first, first_end, second, second_end, _] = chunk.region.parameters;
    let lowest = if second == 0 { LOWEST_POINTER } else { 0x40 };
    let mut at = chunk.aligned(4);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let is_aligned = at % 8 == chunk.aligned(8) % 8;
        if let Some(target) = chunk.pointer(at).filter(|_| is_aligned && at + 8 <= chunk.end_by) {
            found.push(AddressRef::new(at, FieldKind::Pointer, target));
            at += 8;
            continue;
        }
        let word = u64::from(chunk.near.word(at));
        if (lowest..first_end).contains(&word) {
            found.push(AddressRef::new(at, FieldKind::Offset(1), (first as u32).wrapping_add(word as u32)));
        } else if (lowest..second_end).contains(&word) {
            found.push(AddressRef::new(at, FieldKind::Offset(3), (second as u32).wrapping_add(word as u32)));
        }
        at += 4;
    }
}
