//! Corrects the bytes of a wrong window that are outside references.
//!
//! For each group of 16 bytes, one bit says whether all are unchanged. If not, one bit says so for each of them. If a
//! byte changed, the new one follows. All of this is predicted from the surrounding bytes, and from earlier edits of
//! the same bytes. Example: a function got a larger stack frame, so `[rsp+0x20]` became `[rsp+0x30]`. All other
//! accesses to the stack grow by 0x10, too: after a few of them, they cost little.

use std::array::from_fn;

use super::{BodyCoder, LOOKBACK, NewBytes, WrongWindow, set_bits};
use crate::coder::PatchCoder;
use crate::model::{BitMixer, BitModel, ByteModel, hash};
use crate::region::{REGION_KINDS, RegionKind};

/// The edit that a byte received when the same 16 old bytes around it last occurred.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PriorEdit {
    Unknown = 0,
    /// The middle byte did not change.
    Unchanged = 1,
    Changed = 2,
}

pub(super) struct CorrectionModel {
    /// Predicts whether a group of bytes is unchanged. Context: the region kind, the errors in this window, the group's
    /// index, and the last 5 outcomes.
    group_right: Vec<BitModel>,
    group_history: usize,
    /// Predicts whether a byte changed. Context: the region kind, the old byte, and the last 4 outcomes.
    by_byte: Vec<BitModel>,
    /// Predicts whether a byte changed. Context: the region kind, the neighbouring byte, the last 3 outcomes after that
    /// byte, and the `PriorEdit`.
    by_neighbour: Vec<BitModel>,
    mixers: Vec<BitMixer>,
    /// The likely replacement of a changed byte: the most recent one, indexed by a hash of the old byte and its
    /// neighbours.
    candidates: Vec<u8>,
    /// Predicts whether a changed byte equals its likely replacement (the candidate). Context: the region kind, the
    /// `PriorEdit`, the last change after the same neighbouring byte, and 4 outcomes.
    is_candidate: Vec<BitModel>,
    candidate_history: usize,
    bytes: ByteModel,
    history: usize,
    /// For each value of the neighbouring byte: the recent outcomes after it, and the last difference between a new and
    /// an old byte.
    neighbours: [(u8, u8); 256],
    /// Hash table of earlier edits. Each entry holds a hash of the 16 old bytes around a byte, and that byte's new
    /// value in the lowest 8 bits.
    edits: Vec<u32>,
}

const EDIT_BITS: u32 = 16;
const CANDIDATE_BITS: u32 = 15;

/// Size of the groups in which copied bytes are coded, in bytes. A single coded bit can mark a whole group as
/// unchanged.
pub(super) const GROUP_BYTES: usize = 16;

/// The result of looking up the 16 old bytes around a byte in the table of earlier edits.
#[derive(Clone, Copy, Debug)]
struct EditSlot {
    slot: u16,
    /// Hash of the 16 old bytes. `entry` belongs to these bytes if its highest 24 bits match this hash.
    tag: u32,
    entry: u32,
}

impl EditSlot {
    /// Returns whether the looked-up byte, whose old value is `old`, changed at its previous occurrence.
    fn prior(self, old: u8) -> PriorEdit {
        match self.entry & !0xff == self.tag {
            false => PriorEdit::Unknown,
            true if self.entry as u8 == old => PriorEdit::Unchanged,
            true => PriorEdit::Changed,
        }
    }
}

impl CorrectionModel {
    pub(super) fn new() -> Self {
        Self {
            group_right: vec![BitModel::NEW; REGION_KINDS << 10],
            group_history: 0,
            by_byte: vec![BitModel::NEW; REGION_KINDS << 12],
            by_neighbour: vec![BitModel::NEW; REGION_KINDS << 13],
            mixers: vec![BitMixer::NEW; REGION_KINDS * 12],
            candidates: vec![0; 1 << CANDIDATE_BITS],
            is_candidate: vec![BitModel::NEW; REGION_KINDS * 96],
            candidate_history: 0,
            bytes: ByteModel::new(REGION_KINDS),
            history: 0,
            neighbours: [(0, 0); 256],
            edits: vec![0; 1 << EDIT_BITS],
        }
    }

    /// Looks up the earlier edits of all bytes in the group at `start`. Doing so at once lets the cache misses overlap.
    fn edits(&self, window: &WrongWindow<'_>, start: usize) -> [EditSlot; GROUP_BYTES] {
        from_fn(|index| {
            let at = start + index;
            let left = window.near.long_before(at, 8);
            let right = window.near.long(at);
            let around = (left ^ right.rotate_left(29)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
                ^ right.wrapping_mul(0xD6E8_FEB8_6659_FD93);
            let slot = (around >> (64 - EDIT_BITS)) as u16;
            EditSlot { slot, tag: (around as u32) << 8, entry: self.edits[usize::from(slot)] }
        })
    }
}

/// An old byte with the context that selects its models.
struct ByteContext {
    at: usize,
    old: u8,
    /// The preceding byte. In `AArch64` code: the highest byte of the instruction, mixed with the offset in it.
    neighbour: u8,
    edit: EditSlot,
    prior: PriorEdit,
}

impl ByteContext {
    fn new(window: &WrongWindow<'_>, at: usize, old: u8, edit: EditSlot) -> Self {
        let neighbour = if window.kind == RegionKind::Aarch64 {
            let in_word = (window.position as usize + at) & 3;
            window.near.byte(at + 3 - in_word).wrapping_add(in_word as u8 * 67)
        } else {
            (window.near.long_before(at, 8) >> 56) as u8
        };
        Self { at, old, neighbour, edit, prior: edit.prior(old) }
    }
}

impl<C: PatchCoder> BodyCoder<'_, '_, C> {
    /// Encodes or decodes the group of 16 bytes at index `start` of `window`, a short run of copied bytes. The bit mask
    /// `others` marks the window's bytes that are not part of an address field.
    pub(super) fn code_group(
        &mut self,
        window: &WrongWindow<'_>,
        start: usize,
        others: u64,
        errors: &mut usize,
        bytes: &mut NewBytes,
    ) {
        let group = others & 0xffff << start;
        let model = &mut self.models.bytes;
        // The window has an error. If none was found so far, it must be in the last group.
        if start + GROUP_BYTES < window.length || *errors > 0 {
            let is_right = C::KNOWS_NEW && window.is_right(group, bytes);
            let context = (window.kind as usize * 8 + (*errors).min(7)) * 4 + start / GROUP_BYTES;
            let is_right = model.group_right[context * 32 + (model.group_history & 31)].code(self.coder, is_right);
            model.group_history = model.group_history << 1 | usize::from(is_right);
            if is_right {
                return;
            }
        }
        let edits = model.edits(window, start);
        for at in set_bits(group) {
            self.code_byte(window, at, edits[at - start], errors, bytes);
        }
    }

    /// Codes the byte at index `at` of a window.
    fn code_byte(
        &mut self,
        window: &WrongWindow<'_>,
        at: usize,
        edit: EditSlot,
        errors: &mut usize,
        bytes: &mut NewBytes,
    ) {
        let site = ByteContext::new(window, at, bytes[LOOKBACK + at], edit);
        let is_changed = self.code_is_changed(window, &site, *errors, C::KNOWS_NEW && window.new[at] != site.old);
        if is_changed {
            *errors += 1;
            bytes[LOOKBACK + at] = self.code_new_byte(window, &site, bytes);
        }
        if is_changed || site.prior == PriorEdit::Changed {
            self.models.bytes.edits[usize::from(edit.slot)] = edit.tag | u32::from(bytes[LOOKBACK + at]);
        }
    }

    fn code_is_changed(&mut self, window: &WrongWindow<'_>, site: &ByteContext, errors: usize, changed: bool) -> bool {
        let model = &mut self.models.bytes;
        let kind = window.kind as usize;
        let prior = site.prior as usize;
        let old = usize::from(site.old);
        let neighbour = usize::from(site.neighbour);
        let outcomes = &mut model.neighbours[neighbour].0;
        let inputs = [
            &mut model.by_byte[kind << 12 | old << 4 | model.history & 15],
            &mut model.by_neighbour[kind << 13 | neighbour << 5 | usize::from(*outcomes & 7) << 2 | prior],
        ];
        let mixer = &mut model.mixers[(kind * 4 + errors.min(3)) * 3 + prior];
        let changed = mixer.code(self.coder, inputs, changed);
        model.history = model.history << 1 | usize::from(changed);
        *outcomes = *outcomes << 1 | u8::from(changed);
        changed
    }

    /// Codes and returns the new value of a changed byte. More than half of such bytes get the same replacement as last
    /// time.
    fn code_new_byte(&mut self, window: &WrongWindow<'_>, site: &ByteContext, bytes: &NewBytes) -> u8 {
        let model = &mut self.models.bytes;
        let &ByteContext { at, old, neighbour, prior, .. } = site;
        let around = u32::from_le_bytes([old, neighbour, 0, 0]);
        let slot = (hash(around, bytes[LOOKBACK + at - 1].into()) >> (32 - CANDIDATE_BITS)) as usize;
        let candidate = if prior == PriorEdit::Changed { site.edit.entry as u8 } else { model.candidates[slot] };
        let last_change = model.neighbours[usize::from(neighbour)].1;
        let changes_alike = usize::from(candidate == old.wrapping_add(last_change));
        let context = (window.kind as usize * 3 + prior as usize) * 2 + changes_alike;

        let mut is_candidate = false;
        if candidate != old {
            let bit = &mut model.is_candidate[context * 16 + (model.candidate_history & 15)];
            is_candidate = bit.code(self.coder, window.new[at] == candidate);
            model.candidate_history = model.candidate_history << 1 | usize::from(is_candidate);
        }
        let new = if is_candidate { candidate } else { self.code_other_byte(window, site, bytes) };
        let model = &mut self.models.bytes;
        model.candidates[slot] = new;
        model.neighbours[usize::from(neighbour)].1 = new.wrapping_sub(old);
        new
    }

    /// Codes and returns the new value of a changed byte that differs from its likely replacement. Two contexts predict
    /// the value.
    fn code_other_byte(&mut self, window: &WrongWindow<'_>, site: &ByteContext, bytes: &NewBytes) -> u8 {
        let &ByteContext { at, old, neighbour, .. } = site;
        let two = |low: u8, high: u8| u32::from(low) | u32::from(high) << 8;
        let other = if window.kind == RegionKind::Aarch64 { neighbour } else { window.near.byte(at + 1) };
        // The byte may change like the one 4 positions earlier.
        let word_change = bytes[LOOKBACK + at - 4].wrapping_sub(window.near.long_before(at, 4) as u8);
        let contexts = [two(old, other), two(old.wrapping_add(word_change), word_change)];
        self.models.bytes.bytes.code(self.coder, window.new[at], contexts, window.kind as usize)
    }
}
