//! Inserted bytes.
//!
//! New code is sent without its references, which compresses better. Example: the five bytes of a call are `E8` in the
//! stream of code, one bit that says "a reference", and the target in the stream of addresses. Two calls of the same
//! function from different places are then the same bytes.

use super::{BodyCoder, LOOKBACK};
use crate::DeltaError;
use crate::coder::{PatchCoder, SideStream};
use crate::model::BitModel;
use crate::references::{ArmInstruction, FIELD_KINDS, FieldKind, RegisterPages, expects_reference};
use crate::region::{ImageRegion, RegionKind};

/// Maximum number of inserted bytes that are coded in one batch.
const BATCH_BYTES: usize = 4096;

pub(super) struct InsertModel {
    /// Predicts whether an x86-64 field is a reference. Context: the preceding byte and the last 3 outcomes.
    after_byte: Vec<BitModel>,
    /// Predicts whether an `AArch64` field is a reference. Context: the field and the last 3 outcomes.
    in_field: Vec<BitModel>,
    history: usize,
}

impl InsertModel {
    pub(super) fn new() -> Self {
        Self { after_byte: vec![BitModel::NEW; 256 * 8], in_field: vec![BitModel::NEW; FIELD_KINDS * 8], history: 0 }
    }

    fn code_is_reference(&mut self, coder: &mut impl PatchCoder, after: Result<u8, FieldKind>, value: bool) -> bool {
        let history = self.history & 7;
        let bit = match after {
            Ok(byte) => &mut self.after_byte[usize::from(byte) * 8 + history],
            Err(field) => &mut self.in_field[field.index() * 8 + history],
        };
        let is_reference = bit.code(coder, value);
        self.history = self.history << 1 | usize::from(is_reference);
        is_reference
    }
}

impl<C: PatchCoder> BodyCoder<'_, '_, C> {
    /// Encodes or decodes `count` bytes that are inserted at `position` of the new image.
    pub(super) fn insert(&mut self, mut position: u32, count: u32, hint: &mut usize) -> Result<(), DeltaError> {
        let mut buffer = std::mem::take(&mut self.inserted);
        let mut left = count;
        while left > 0 {
            let region = self.images.1.region_at(position, hint);
            let size = left.min(region.end() - position).min(BATCH_BYTES as u32);
            buffer.clear();
            buffer.extend(self.lookback);
            buffer.resize(LOOKBACK + size as usize, 0);
            self.coder.peek(0, &mut buffer[LOOKBACK..]);
            match region.kind {
                RegionKind::X86 => self.insert_x86(&mut buffer, region.address_of(position)),
                RegionKind::Aarch64 => self.insert_aarch64(&mut buffer[LOOKBACK..], region, position),
                _ => self.code_raw(&mut buffer[LOOKBACK..]),
            }
            self.write(&buffer[LOOKBACK..])?;
            position += size;
            left -= size;
        }
        self.inserted = buffer;
        Ok(())
    }

    /// Codes inserted x86-64 machine code. `bytes` begins with `LOOKBACK` bytes of context.
    fn insert_x86(&mut self, bytes: &mut [u8], address: u32) {
        let mut at = LOOKBACK;
        while at < bytes.len() {
            if at + 4 <= bytes.len() && expects_reference(bytes[at - 2], bytes[at - 1]) {
                let site = address.wrapping_add((at - LOOKBACK) as u32);
                let field: &[u8; 4] = bytes[at..at + 4].try_into().expect("4 bytes");
                let target = FieldKind::Relative.read(u32::from_le_bytes(*field).into(), site, &[0; 6], 0);
                let is_loaded = self.images.1.is_loaded(target);
                if self.models.insert.code_is_reference(self.coder, Ok(bytes[at - 1]), is_loaded) {
                    let target = self.coder.address(target);
                    let word = FieldKind::Relative.write(0, target, site, &[0; 6]) as u32;
                    bytes[at..at + 4].copy_from_slice(&word.to_le_bytes());
                    at += 4;
                    continue;
                }
            }
            [bytes[at]] = self.coder.array(SideStream::Code, [bytes[at]]);
            at += 1;
        }
    }

    fn insert_aarch64(&mut self, bytes: &mut [u8], region: &ImageRegion, position: u32) {
        let unaligned = (4 - (position - region.position) as usize % 4) % 4;
        let (head, instructions) = bytes.split_at_mut(unaligned.min(bytes.len()));
        self.coder.bytes(SideStream::Code, head);
        let address = region.address_of(position).wrapping_add(unaligned as u32);
        let mut pages = RegisterPages::default();
        for at in (0..instructions.len()).step_by(4) {
            let rest = &mut instructions[at..];
            if let Some((word, next)) = rest.split_first_chunk_mut::<4>() {
                let next = next.chunks_exact(4).map(|word| u32::from_le_bytes(word.try_into().expect("4 bytes")));
                let site = address.wrapping_add(at as u32);
                let new = self.code_instruction(u32::from_le_bytes(*word), site, at, next, &mut pages);
                *word = new.to_le_bytes();
            } else {
                self.coder.bytes(SideStream::Code, rest);
            }
        }
    }

    /// Codes and returns one inserted `AArch64` instruction: first without its reference, then the reference. `next`
    /// yields the following instructions, which are known only when a patch is created.
    fn code_instruction(
        &mut self,
        word: u32,
        site: u32,
        at: usize,
        next: impl Iterator<Item = u32>,
        pages: &mut RegisterPages,
    ) -> u32 {
        let field_of = |word: u32, pages: &RegisterPages| match ArmInstruction::new(word) {
            ArmInstruction::Branch(FieldKind::Branch26) => Some((FieldKind::Branch26, None)),
            ArmInstruction::Page { .. } => Some((FieldKind::Page, None)),
            ArmInstruction::PageOffset { register, scale } => {
                pages.get(register, at).map(|address| (FieldKind::PageOffset(scale), Some(address)))
            }
            _ => None,
        };
        let mask = field_of(word, pages).map_or(0, |(field, _)| field.mask() as u32);
        let rest = u32::from_le_bytes(self.coder.array(SideStream::Code, (word & !mask).to_le_bytes()));
        let Some((field, known)) = field_of(rest, pages) else { return rest };

        let in_page = if field == FieldKind::Page { ArmInstruction::offset_after(word & 31, next) } else { 0 };
        let target = known.unwrap_or_else(|| field.read(word.into(), site, &[0; 6], in_page));
        let write = |target: u32| field.write(rest.into(), target, site, &[0; 6]) as u32;
        let is_reference = write(target) == word && self.images.1.is_loaded(target);
        if !self.models.insert.code_is_reference(self.coder, Err(field), is_reference) {
            let mut bytes = word.to_le_bytes();
            self.code_raw(&mut bytes);
            return u32::from_le_bytes(bytes);
        }
        let target = known.unwrap_or_else(|| self.coder.address(target));
        if field == FieldKind::Page {
            pages.set(rest & 31, at, target);
        }
        write(target)
    }
}
