//! Corrects the references of a wrong window.
//!
//! For each reference, bits say which prediction is right: the first, the second, or the old value. If none is, the new
//! target follows in the stream of addresses. The translator then learns where the old target moved.

use super::{BodyCoder, LOOKBACK, NewBytes, WrongWindow, set_value, value_of};
use crate::coder::PatchCoder;
use crate::model::BitModel;
use crate::references::FIELD_KINDS;

pub(super) struct ReferenceModel {
    /// Predicts whether a reference has its first predicted value. Context: the field kind, the last 4 outcomes, errors
    /// in this window, and whether more references follow.
    first: Vec<BitModel>,
    history: usize,
    second: [BitModel; FIELD_KINDS],
    unchanged: [BitModel; FIELD_KINDS],
    /// Predicts whether a reference's new value can be coded as a target address.
    address: [BitModel; FIELD_KINDS],
}

impl ReferenceModel {
    pub(super) fn new() -> Self {
        let bits = [BitModel::NEW; FIELD_KINDS];
        Self { first: vec![BitModel::NEW; FIELD_KINDS * 64], history: 0, second: bits, unchanged: bits, address: bits }
    }
}

impl<C: PatchCoder> BodyCoder<'_, '_, C> {
    /// Encodes or decodes the new value of one reference (a field that holds an address) in a window of copied bytes.
    pub(super) fn code_reference(
        &mut self,
        window: &WrongWindow<'_>,
        index: usize,
        errors: &mut usize,
        bytes: &mut NewBytes,
    ) {
        let reference = window.references[index];
        let at = window.index_of(reference);
        let size = reference.field.size();
        let new = if C::KNOWS_NEW { value_of(&window.new[at..at + size]) } else { 0 };
        let field = &mut bytes[LOOKBACK + at..LOOKBACK + at + size];
        let predicted = value_of(field);

        let model = &mut self.models.references;
        let is_last = index + 1 == window.references.len();
        let context = reference.field.index() * 64
            + (model.history & 15) * 4
            + usize::from(*errors > 0) * 2
            + usize::from(is_last);
        let is_right = model.first[context].code(self.coder, new == predicted);
        model.history = model.history << 1 | usize::from(is_right);
        if !is_right {
            *errors += 1;
            let new = self.correct_reference(window, index, predicted, new);
            set_value(field, new);
        }
    }

    /// Codes the new value of a mispredicted reference.
    fn correct_reference(&mut self, window: &WrongWindow<'_>, index: usize, predicted: u64, new: u64) -> u64 {
        let reference = window.references[index];
        let field = reference.field;
        let target = reference.target;
        let shift = window.shifts[index];
        let at = window.index_of(reference);
        let old = if field.size() == 8 { window.near.long(at) } else { window.near.word(at).into() };
        if !field.is_address() {
            if old != predicted && self.models.references.unchanged[field.index()].code(self.coder, new == old) {
                return old;
            }
            let difference = self.coder.address((new as u32).wrapping_sub(predicted as u32));
            return (predicted as u32).wrapping_add(difference).into();
        }
        let site = window.site.after(at);
        let write = |target: u32| field.write(old, target, site.address, site.parameters);
        let read = |value: u64| field.read(value, site.address, site.parameters, target.wrapping_add(shift));
        let second = self.translator.other_shift(target, shift).map(|shift| write(target.wrapping_add(shift)));
        let model = &mut self.models.references;
        let new = if let Some(second) = second
            && model.second[field.index()].code(self.coder, new == second)
        {
            second
        } else if old != predicted && model.unchanged[field.index()].code(self.coder, new == old) {
            old
        } else if model.address[field.index()].code(self.coder, write(read(new)) == new) {
            write(self.coder.address(read(new)))
        } else {
            let mut bytes = new.to_le_bytes();
            self.code_raw(&mut bytes[..field.size()]);
            value_of(&bytes[..field.size()])
        };
        self.translator.correct(target, read(new).wrapping_sub(target));
        new
    }
}
