//! References: numbers in old bytes that encode an address, and so change when their target moves.
//!
//! Example: the five bytes `E8 10 00 00 00` at address 0x1000 call address 0x1015, 16 bytes after their end. If both
//! moved alike, the bytes stay the same. If only the called function moved by 32, they become `E8 30 00 00 00`.
//!
//! References are recognised by patterns, without certainty. That is enough: a false one costs bits only if its
//! supposed target moved differently from itself. So there is no disassembler, and any bytes can be searched.

mod aarch64;
mod go;
mod tables;
mod unwind;
mod x86;

pub(crate) use aarch64::{ArmInstruction, RegisterPages};
pub(crate) use x86::expects_reference;

use crate::old::{NearBytes, OldReader};
use crate::region::{ImageMap, ImageRegion, RegionKind, RegionParameters};

/// The way in which a reference (a field that holds an address) encodes its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldKind {
    /// An x86-64 displacement: 32 bits, relative to the end of the field.
    Relative,
    /// A pointer of 64 bits. Adding the region's parameter 0 gives the address in the image.
    Pointer,
    /// An offset of 32 bits, relative to the address in the region parameter with this index.
    Offset(u8),
    /// An offset of 32 bits, relative to the field's own address.
    FromHere,
    /// A distance of 32 bits, counted backwards from the field's own address.
    Back,
    /// An `AArch64` branch offset of 26 bits, counted in instructions.
    Branch26,
    /// An `AArch64` branch offset of 19 bits, counted in instructions.
    Branch19,
    /// An `AArch64` branch offset of 14 bits, counted in instructions.
    Branch14,
    /// The offset of an `AArch64` `ADRP` instruction: 21 bits, counted in pages of 4 KiB.
    Page,
    /// An `AArch64` offset within a page, in units of 1, 2, 4, 8 or 16 bytes.
    PageOffset(u8),
    /// A plain number that is not an address. Predicted to change as much as similar numbers did.
    Number,
    /// The length of the object at the target address, such as a function.
    Length,
}

/// Number of field kinds, as [`FieldKind::index`] counts them.
pub(crate) const FIELD_KINDS: usize = 12;

const PAGE_BITS: u32 = 0x60ff_ffe0;

impl FieldKind {
    /// The index of this field kind in the tables of probability models.
    pub(crate) fn index(self) -> usize {
        match self {
            FieldKind::Relative => 0,
            FieldKind::Pointer => 1,
            FieldKind::Offset(_) => 2,
            FieldKind::FromHere => 3,
            FieldKind::Back => 4,
            FieldKind::Branch26 => 5,
            FieldKind::Branch19 => 6,
            FieldKind::Branch14 => 7,
            FieldKind::Page => 8,
            FieldKind::PageOffset(_) => 9,
            FieldKind::Number => 10,
            FieldKind::Length => 11,
        }
    }

    /// Size of the field in bytes.
    pub(crate) fn size(self) -> usize {
        if self == FieldKind::Pointer { 8 } else { 4 }
    }

    pub(crate) fn is_address(self) -> bool {
        !matches!(self, FieldKind::Number | FieldKind::Length)
    }

    /// The mask of the field's bits that encode the target. The other bits belong to the instruction.
    pub(crate) fn mask(self) -> u64 {
        match self {
            FieldKind::Pointer => u64::MAX,
            FieldKind::Branch26 => 0x03ff_ffff,
            FieldKind::Branch19 => 0x00ff_ffe0,
            FieldKind::Branch14 => 0x0007_ffe0,
            FieldKind::Page => PAGE_BITS.into(),
            FieldKind::PageOffset(_) => 0x003f_fc00,
            _ => u32::MAX.into(),
        }
    }

    /// Returns the field `value` with its target replaced by `target`. `site` is the field's own address.
    pub(crate) fn write(self, value: u64, target: u32, site: u32, parameters: &RegionParameters) -> u64 {
        let distance = target.wrapping_sub(site);
        let bits = match self {
            FieldKind::Pointer => u64::from(target).wrapping_sub(parameters[0]),
            FieldKind::Relative => distance.wrapping_sub(4).into(),
            FieldKind::Offset(base) => target.wrapping_sub(parameters[usize::from(base)] as u32).into(),
            FieldKind::FromHere => distance.into(),
            FieldKind::Back => site.wrapping_sub(target).into(),
            FieldKind::Branch26 => (distance >> 2).into(),
            FieldKind::Branch19 | FieldKind::Branch14 => (distance >> 2 << 5).into(),
            FieldKind::Page => {
                let pages = (target >> 12).wrapping_sub(site >> 12);
                ((pages & 3) << 29 | (pages >> 2 & 0x7_ffff) << 5).into()
            }
            FieldKind::PageOffset(scale) => ((target & 0xfff) >> scale << 10).into(),
            FieldKind::Number | FieldKind::Length => target.into(),
        };
        value & !self.mask() | bits & self.mask()
    }

    /// Decodes the target address from the field `value`, whose own address is `site`. The estimated target `near`
    /// supplies the bits that `value` lacks.
    pub(crate) fn read(self, value: u64, site: u32, parameters: &RegionParameters, near: u32) -> u32 {
        let word = value as u32;
        // The signed number of `bits` bits from `low` on.
        let signed = |low: u32, bits: u32| ((word << (32 - low - bits)) as i32 >> (32 - bits)) as u32;
        match self {
            FieldKind::Pointer => value.wrapping_add(parameters[0]) as u32,
            FieldKind::Relative => site.wrapping_add(4).wrapping_add(word),
            FieldKind::Offset(base) => (parameters[usize::from(base)] as u32).wrapping_add(word),
            FieldKind::FromHere => site.wrapping_add(word),
            FieldKind::Back => site.wrapping_sub(word),
            FieldKind::Branch26 => site.wrapping_add(signed(0, 26) << 2),
            FieldKind::Branch19 => site.wrapping_add(signed(5, 19) << 2),
            FieldKind::Branch14 => site.wrapping_add(signed(5, 14) << 2),
            FieldKind::Page => {
                let pages = signed(5, 19) << 2 | word >> 29 & 3;
                (site >> 12).wrapping_add(pages) << 12 | near & 0xfff
            }
            FieldKind::PageOffset(scale) => near & !0xfff | (word >> 10 & 0xfff) << scale & 0xfff,
            FieldKind::Number | FieldKind::Length => word,
        }
    }
}

/// A reference: a field in the old image that encodes an address, and so changes when its target moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AddressRef {
    at: u16,
    pub(crate) field: FieldKind,
    /// The address to which the field points in the old image. For [`FieldKind::Number`], the field's value.
    pub(crate) target: u32,
}

impl AddressRef {
    fn new(at: usize, field: FieldKind, target: u32) -> Self {
        Self { at: at as u16, field, target }
    }

    /// Offset of the field from the start of the searched chunk, in bytes.
    pub(crate) fn offset(self) -> usize {
        self.at.into()
    }

    pub(crate) fn end(self) -> usize {
        self.offset() + self.field.size()
    }
}

/// Size, in bytes, of the chunks in which old content is searched for references (address fields). A chunk's last
/// reference may extend beyond the chunk. Changing the constant does not change the patch format.
pub(crate) const CHUNK_BYTES: usize = 512;

/// Regular size, in bytes, of the windows in which old content is copied. A window that would end inside a reference
/// (an address field) is extended to include it.
pub(crate) const WINDOW_BYTES: usize = 32;

/// Maximum size of a copy window, in bytes: the regular size, plus space for an 8-byte pointer that begins at the
/// window's end.
pub(crate) const MAX_WINDOW_BYTES: usize = WINDOW_BYTES + 8;

/// Maximum number of references (address fields) that begin in one copy window. The limit follows from their minimum
/// size of 4 bytes.
pub(crate) const MAX_REFERENCES: usize = 8;

/// A chunk of an image that is searched for references.
struct SearchChunk<'a> {
    image: &'a ImageMap,
    region: &'a ImageRegion,
    near: NearBytes<'a>,
    /// Position in the image.
    position: u32,
    /// References must begin before this index.
    begin_before: usize,
    /// References must end at or before this index.
    end_by: usize,
}

impl SearchChunk<'_> {
    fn address(&self, index: usize) -> u32 {
        self.region.address_of(self.position).wrapping_add(index as u32)
    }

    /// The first index in the chunk whose offset in the region is a multiple of `alignment`.
    fn aligned(&self, alignment: u32) -> usize {
        ((alignment - (self.position - self.region.position) % alignment) % alignment) as usize
    }
}

/// Size of the longest record that is inspected as a whole: an ELF symbol.
const MAX_RECORD_BYTES: usize = 24;

/// Appends the references in the chunk at `position` to `found`. No reference extends more than `limit` bytes beyond
/// `position`.
pub(crate) fn find(
    image: &ImageMap,
    region: &ImageRegion,
    near: NearBytes<'_>,
    position: u32,
    limit: u32,
    old: &mut OldReader,
    found: &mut Vec<AddressRef>,
) {
    let end_by = (limit as usize).min(CHUNK_BYTES + MAX_RECORD_BYTES);
    let chunk = SearchChunk { image, region, near, position, begin_before: end_by.min(CHUNK_BYTES), end_by };
    match region.kind {
        RegionKind::Plain => {}
        RegionKind::X86 => x86::find(&chunk, found),
        RegionKind::Aarch64 => aarch64::find(&chunk, found),
        RegionKind::Pointers => tables::find_pointers(&chunk, found),
        RegionKind::Offsets => tables::find_offsets(&chunk, found),
        RegionKind::Symbols => tables::find_symbols(&chunk, found),
        RegionKind::Mixed => tables::find_mixed(&chunk, found),
        RegionKind::Unwind => unwind::find(&chunk, old, found),
        RegionKind::GoFunctions => go::find(&chunk, old, found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_names_the_target_that_was_written() {
        let parameters = [0x40_0000, 0x9000, 0, 0, 0, 0];
        let fields = [
            FieldKind::Relative,
            FieldKind::Pointer,
            FieldKind::Offset(1),
            FieldKind::FromHere,
            FieldKind::Back,
            FieldKind::Branch26,
            FieldKind::Branch19,
            FieldKind::Page,
            FieldKind::PageOffset(3),
        ];
        for field in fields {
            for (place, target) in [(0x1_2340, 0x2_3458), (0x8_0000, 0x3568)] {
                let value = field.write(0x9400_0000, target, place, &parameters);
                assert_eq!(field.read(value, place, &parameters, target), target, "{field:?}");
            }
        }
    }
}
