//! Tables of addresses in data.
//!
//! Example: a virtual function table is a list of pointers, 8 bytes each. If the functions moved by 32, all of them
//! are 32 higher, and none costs anything.

use super::{AddressRef, FieldKind, SearchChunk};

/// The lowest value that counts as a pointer. Smaller numbers are sizes and flags, and no program is loaded at such
/// addresses.
const LOWEST_POINTER: u64 = 0x1000;

impl SearchChunk<'_> {
    /// Reads the 64 bits at `index` as a pointer, and returns its target address in the image. `None` if the value
    /// points to nothing loaded.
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

/// Finds the references in a table of 32-bit offsets from one or two base addresses: `.eh_frame_hdr`, `.pdata`, or Go's
/// `functab` and `typelink`.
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

/// Finds the references in an ELF symbol table. A symbol has 24 bytes: name (4), kind (4), address (8), size (8).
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

/// Finds the references in Go's types, or in the data of a Windows program: pointers, and 32-bit offsets from one of
/// two base addresses.
pub(super) fn find_mixed(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let [_, first, first_end, second, second_end, _] = chunk.region.parameters;
    let lowest = if second == 0 { LOWEST_POINTER } else { 0x40 };
    let mut at = chunk.aligned(4);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let is_aligned = at % 8 == chunk.aligned(8) % 8;
        if is_aligned
            && at + 8 <= chunk.end_by
            && let Some(target) = chunk.pointer(at)
        {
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
