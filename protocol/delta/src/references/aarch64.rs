//! `AArch64` code: branches, and addresses made by two instructions.
//!
//! ```text
//! adrp x0, 0x12000        ; the page: 4 KiB
//! add  x0, x0, 0x345      ; the place in the page: together 0x12345
//! ```
//!
//! Each of the two is a reference to the whole address. Its partner is searched for among 8 neighbouring instructions.

use super::{AddressRef, FieldKind, SearchChunk};

/// Maximum distance, in instructions, between an `ADRP` and the instruction that adds the page offset.
const MAX_PAIR_DISTANCE: usize = 8;

/// An `AArch64` instruction, classified by how it encodes an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArmInstruction {
    /// A branch, which encodes its whole target.
    Branch(FieldKind),
    /// `ADRP`: loads the address of a page into a register.
    Page {
        register: u32,
    },
    /// Adds an offset to the page in a register.
    PageOffset {
        register: u32,
        scale: u8,
    },
    Other,
}

impl ArmInstruction {
    pub(crate) fn new(word: u32) -> Self {
        let source = word >> 5 & 31;
        if word & 0x7c00_0000 == 0x1400_0000 {
            Self::Branch(FieldKind::Branch26)
        } else if word & 0xff00_0010 == 0x5400_0000 || word & 0x7e00_0000 == 0x3400_0000 {
            Self::Branch(FieldKind::Branch19)
        } else if word & 0x7e00_0000 == 0x3600_0000 {
            Self::Branch(FieldKind::Branch14)
        } else if word & 0x9f00_0000 == 0x9000_0000 {
            Self::Page { register: word & 31 }
        } else if word & 0xffc0_0000 == 0x9100_0000 {
            Self::PageOffset { register: source, scale: 0 }
        } else if word & 0x3b00_0000 == 0x3900_0000 {
            let is_16_bytes = word & 0x0480_0000 == 0x0480_0000;
            Self::PageOffset { register: source, scale: if is_16_bytes { 4 } else { (word >> 30) as u8 } }
        } else {
            Self::Other
        }
    }

    /// Returns the offset that one of the `next` instructions adds to the page address in `register`; 0 if none does.
    pub(crate) fn offset_after(register: u32, next: impl Iterator<Item = u32>) -> u32 {
        for word in next.take(MAX_PAIR_DISTANCE) {
            match Self::new(word) {
                Self::PageOffset { register: used, scale } if used == register => {
                    return FieldKind::PageOffset(scale).read(word.into(), 0, &[0; 6], 0);
                }
                // The register has another value from here on.
                _ if word & 31 == register => return 0,
                _ => {}
            }
        }
        0
    }
}

/// The page address last loaded into each `AArch64` register, with the position of the loading instruction. Tracks only
/// the code that a patch inserts.
#[derive(Debug, Default)]
pub(crate) struct RegisterPages([Option<(usize, u32)>; 32]);

impl RegisterPages {
    pub(crate) fn set(&mut self, register: u32, at: usize, address: u32) {
        self.0[(register & 31) as usize] = Some((at, address));
    }

    /// The address that was loaded into `register` at most `MAX_PAIR_DISTANCE` instructions before position `at`, if
    /// any.
    pub(crate) fn get(&self, register: u32, at: usize) -> Option<u32> {
        let (set_at, address) = self.0[(register & 31) as usize]?;
        (at <= set_at + 4 * MAX_PAIR_DISTANCE).then_some(address)
    }
}

pub(super) fn find(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    let near = chunk.near;
    let mut at = chunk.aligned(4);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let word = near.word(at);
        let here = chunk.address(at);
        let read = |field: FieldKind, near: u32| field.read(word.into(), here, &[0; 6], near);
        let reference = match ArmInstruction::new(word) {
            ArmInstruction::Branch(field) => Some((field, read(field, 0))),
            ArmInstruction::Page { register } => {
                let next = (1..=MAX_PAIR_DISTANCE).map(|n| near.word(at + 4 * n));
                Some((FieldKind::Page, read(FieldKind::Page, ArmInstruction::offset_after(register, next))))
            }
            ArmInstruction::PageOffset { register, scale } => {
                let page = (1..=MAX_PAIR_DISTANCE)
                    .find(|&n| ArmInstruction::new(near.word_before(at, 4 * n)) == ArmInstruction::Page { register });
                page.map(|n| {
                    let back = 4 * n;
                    let word = near.word_before(at, back);
                    let page = FieldKind::Page.read(word.into(), here.wrapping_sub(back as u32), &[0; 6], 0);
                    (FieldKind::PageOffset(scale), read(FieldKind::PageOffset(scale), page))
                })
            }
            ArmInstruction::Other => None,
        };
        if let Some((field, target)) = reference.filter(|&(_, target)| chunk.image.is_loaded(target)) {
            found.push(AddressRef::new(at, field, target));
        }
        at += 4;
    }
}
