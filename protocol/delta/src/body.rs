//! The body of a patch: copies with corrections, and inserted bytes.
//!
//! Old bytes are copied in windows of 32. In each window the references are rewritten for the new addresses. Then one
//! bit says whether the window is right. Nearly all are:
//!
//! ```text
//! old window       55 48 89 E5 E8 10 00 00 00 ...      a call of 0x1015
//! with references  55 48 89 E5 E8 30 00 00 00 ...      what was at 0x1015 is now at 0x1035
//! new window       55 48 89 E5 E8 30 00 00 00 ...      right: one bit, which costs about 0.03 bits
//! ```
//!
//! Wrong windows are corrected: first each reference ([`references`]), and each other byte ([`bytes`]).

mod bytes;
mod insert;
mod references;

use crate::DeltaError;
use crate::coder::{PatchCoder, SideStream};
use crate::copies::CopyOp;
use crate::model::BitModel;
use crate::old::{NearBytes, OldReader};
use crate::references::{AddressRef, CHUNK_BYTES, FieldKind, MAX_REFERENCES, MAX_WINDOW_BYTES, WINDOW_BYTES, find};
use crate::region::{ImageMap, ImageRegion, REGION_KINDS, RegionKind};
use crate::translate::{AddressTranslator, CopiedRange, FieldSite};

/// Number of bytes of the new image, just before a window, that are kept as context for predictions.
const LOOKBACK: usize = 4;

/// Buffer for one window of the new image, preceded by `LOOKBACK` bytes of context. Holds the predicted bytes until
/// they are corrected.
type NewBytes = [u8; LOOKBACK + MAX_WINDOW_BYTES];

/// A window (a run of about 32 copied bytes) whose new content differs from the prediction. Indices count from the
/// window's first byte.
struct WrongWindow<'a> {
    kind: RegionKind,
    /// Position in the old image.
    position: u32,
    /// Offset of the window in its chunk, from whose start the offsets of `references` count.
    start: usize,
    length: usize,
    near: NearBytes<'a>,
    references: &'a [AddressRef],
    /// For each reference, the predicted distance by which its target moved.
    shifts: &'a [u32; MAX_REFERENCES],
    site: FieldSite<'a>,
    /// The window's actual bytes in the new image. Known only when a patch is created.
    new: &'a [u8; MAX_WINDOW_BYTES],
}

/// The encoder or decoder of the new image's bytes. Each byte is either copied from the old image and corrected if
/// necessary, or inserted.
pub(crate) struct BodyCoder<'a, 'b, C> {
    pub(crate) coder: &'a mut C,
    pub(crate) old: &'a mut OldReader<'b>,
    pub(crate) images: (&'a ImageMap, &'a ImageMap),
    pub(crate) translator: AddressTranslator<'a>,
    models: BodyModels,
    /// The most recently written bytes of the new image.
    lookback: [u8; LOOKBACK],
    buffers: ChunkBuffers,
    /// Buffer for inserted bytes.
    inserted: Vec<u8>,
}

/// Buffers that are reused for each chunk.
#[derive(Default)]
struct ChunkBuffers {
    near: Vec<u8>,
    references: Vec<AddressRef>,
    bytes: Vec<u8>,
}

/// The adaptive probability models with which `BodyCoder` codes the new image.
struct BodyModels {
    /// Predicts whether a window differs from its prediction. Context: the region kind, whether the window has
    /// references, and the last 6 outcomes.
    wrong: Vec<BitModel>,
    wrong_history: usize,
    /// Predicts whether all bytes of a window outside its references were predicted correctly. Context: the region
    /// kind.
    rest_right: [BitModel; REGION_KINDS],
    references: references::ReferenceModel,
    bytes: bytes::CorrectionModel,
    insert: insert::InsertModel,
}

impl<'a, 'b, C: PatchCoder> BodyCoder<'a, 'b, C> {
    pub(crate) fn new(
        coder: &'a mut C,
        old: &'a mut OldReader<'b>,
        images: (&'a ImageMap, &'a ImageMap),
        translator: AddressTranslator<'a>,
    ) -> Self {
        let models = BodyModels {
            wrong: vec![BitModel::NEW; REGION_KINDS * 128],
            wrong_history: 0,
            rest_right: [BitModel::NEW; REGION_KINDS],
            references: references::ReferenceModel::new(),
            bytes: bytes::CorrectionModel::new(),
            insert: insert::InsertModel::new(),
        };
        let buffers = ChunkBuffers::default();
        let inserted = Vec::new();
        Self { coder, old, images, translator, models, lookback: [0; LOOKBACK], buffers, inserted }
    }

    /// Encodes or decodes the whole new image, following `copies`.
    pub(crate) fn code(&mut self, copies: &[CopyOp]) -> Result<(), DeltaError> {
        let (old_image, new_image) = self.images;
        let mut old_hint = 0;
        let mut new_hint = 0;
        let mut position = 0;
        for copy in copies {
            let mut done = 0;
            while done < copy.length {
                let from = copy.from + done;
                let to = position + done;
                let old_region = old_image.region_at(from, &mut old_hint);
                let new_region = new_image.region_at(to, &mut new_hint);
                let limit = (copy.length - done).min(old_region.end() - from).min(new_region.end() - to);
                let start = old_region.address_of(from);
                let new_start = new_region.address_of(to);
                let is_loaded = old_region.address != 0 && new_region.address != 0;
                self.translator.copied = CopiedRange { start, length: if is_loaded { limit } else { 0 }, new_start };
                let end = done + limit;
                while done < end {
                    let from = copy.from + done;
                    let to = position + done;
                    done += self.code_windows(old_region, new_region, from, to, end - done)?;
                }
            }
            position += copy.length;
            self.insert(position, copy.insert, &mut new_hint)?;
            position += copy.insert;
            self.old.take_error()?;
        }
        Ok(())
    }

    /// Codes the next chunk of a copy, at most `limit` bytes, from the old position `from` to the new position `to`.
    /// Returns the number of bytes coded.
    fn code_windows(
        &mut self,
        old: &ImageRegion,
        new: &ImageRegion,
        from: u32,
        to: u32,
        limit: u32,
    ) -> Result<u32, DeltaError> {
        let ChunkBuffers { mut near, mut references, mut bytes } = std::mem::take(&mut self.buffers);
        self.old.read_near(from, limit as usize, &mut near);
        let old_bytes = NearBytes::new(&near);
        references.clear();
        if old.kind != RegionKind::Plain && old.kind == new.kind {
            find(self.images.0, old, old_bytes, from, limit, self.old, &mut references);
        }
        bytes.clear();
        bytes.extend(self.lookback);
        bytes.extend(old_bytes.before(0, 0, CHUNK_BYTES.min(limit as usize) + MAX_WINDOW_BYTES));

        let limit = limit as usize;
        let site = FieldSite { address: new.address_of(to), parameters: &new.parameters };
        let mut start = 0;
        let mut rest = &references[..];
        // References that begin after the chunk were not searched for.
        while start < limit && start + WINDOW_BYTES <= CHUNK_BYTES {
            let mut shifts = [0; MAX_REFERENCES];
            let count = self.predict(rest, start + WINDOW_BYTES, site, &mut shifts, &mut bytes);
            let (references, others) = rest.split_at(count);
            let last_end = references.last().map_or(0, |last| last.end());
            let end = limit.min(start + WINDOW_BYTES).max(last_end);
            let new = self.peek(start, end - start);
            let bytes = bytes[start..].first_chunk_mut().expect("a window begins before the end of a chunk");
            let is_wrong = C::KNOWS_NEW && new[..end - start] != bytes[LOOKBACK..LOOKBACK + end - start];
            if self.code_is_wrong(old.kind, !references.is_empty(), is_wrong) {
                let window = WrongWindow {
                    kind: old.kind,
                    position: from + start as u32,
                    start,
                    length: end - start,
                    near: old_bytes.after(start),
                    references,
                    shifts: &shifts,
                    site: site.after(start),
                    new: &new,
                };
                self.correct(&window, bytes);
            }
            if matches!(old.kind, RegionKind::GoFunctions | RegionKind::Symbols) {
                self.learn_numbers(references, start, bytes);
            }
            start = end;
            rest = others;
        }
        self.write(&bytes[LOOKBACK..LOOKBACK + start])?;
        self.buffers = ChunkBuffers { near, references, bytes };
        Ok(start as u32)
    }

    /// Writes the predicted values of the references that begin before `end` into `bytes`. Returns the number of these
    /// references.
    fn predict(
        &self,
        references: &[AddressRef],
        end: usize,
        site: FieldSite<'_>,
        shifts: &mut [u32; MAX_REFERENCES],
        bytes: &mut [u8],
    ) -> usize {
        let mut count = 0;
        for (reference, shift) in references.iter().take_while(|reference| reference.offset() < end).zip(shifts) {
            let field = &mut bytes[LOOKBACK + reference.offset()..LOOKBACK + reference.end()];
            let prediction = self.translator.predict(*reference, value_of(field), site.after(reference.offset()));
            set_value(field, prediction.value);
            *shift = prediction.shift;
            count += 1;
        }
        count
    }

    /// Returns `length` bytes of the new image, starting `ahead` bytes after the last written byte. Returns zeros when
    /// a patch is applied.
    fn peek(&self, ahead: usize, length: usize) -> [u8; MAX_WINDOW_BYTES] {
        let mut new = [0; MAX_WINDOW_BYTES];
        if C::KNOWS_NEW {
            self.coder.peek(ahead, &mut new[..length]);
        }
        new
    }

    fn code_is_wrong(&mut self, kind: RegionKind, has_references: bool, is_wrong: bool) -> bool {
        let models = &mut self.models;
        let context = kind as usize * 128 + usize::from(has_references) * 64 + (models.wrong_history & 63);
        let is_wrong = models.wrong[context].code(self.coder, is_wrong);
        models.wrong_history = models.wrong_history << 1 | usize::from(is_wrong);
        is_wrong
    }

    /// Corrects a window: first its references, then its other bytes.
    fn correct(&mut self, window: &WrongWindow<'_>, bytes: &mut NewBytes) {
        let mut errors = 0;
        // One bit for each byte outside references.
        let mut others = u64::MAX >> (64 - window.length);
        for (index, reference) in window.references.iter().enumerate() {
            self.code_reference(window, index, &mut errors, bytes);
            others &= !(((1 << reference.field.size()) - 1) << window.index_of(*reference));
        }
        if errors > 0 {
            // Often only references were wrong.
            let is_right = C::KNOWS_NEW && window.is_right(others, bytes);
            if self.models.rest_right[window.kind as usize].code(self.coder, is_right) {
                return;
            }
        }
        for start in (0..window.length).step_by(bytes::GROUP_BYTES) {
            self.code_group(window, start, others, &mut errors, bytes);
        }
    }

    /// Reports the final values of a window's `FieldKind::Number` fields to the translator, which learns from them.
    /// `start` is the window's offset in its chunk.
    fn learn_numbers(&mut self, references: &[AddressRef], start: usize, bytes: &NewBytes) {
        for reference in references.iter().filter(|reference| reference.field == FieldKind::Number) {
            let at = LOOKBACK + reference.offset() - start;
            self.translator.record_number(reference.target, value_of(&bytes[at..at + 4]) as u32);
        }
    }

    /// Outputs finished bytes of the new image.
    fn write(&mut self, bytes: &[u8]) -> Result<(), DeltaError> {
        if let Some(last) = bytes.last_chunk() {
            self.lookback = *last;
        } else {
            self.lookback.rotate_left(bytes.len());
            self.lookback[LOOKBACK - bytes.len()..].copy_from_slice(bytes);
        }
        self.coder.write(bytes)
    }

    /// Codes `bytes` verbatim in the data stream, without a probability model.
    fn code_raw(&mut self, bytes: &mut [u8]) {
        self.coder.bytes(SideStream::Data, bytes);
    }
}

impl WrongWindow<'_> {
    /// The index of a reference's first byte within the window.
    fn index_of(&self, reference: AddressRef) -> usize {
        reference.offset() - self.start
    }

    /// Whether the predicted `bytes` equal the actual new bytes at every index set in `mask`. Valid only when a patch
    /// is created.
    fn is_right(&self, mask: u64, bytes: &NewBytes) -> bool {
        set_bits(mask).all(|at| self.new[at] == bytes[LOOKBACK + at])
    }
}

/// The indices of all set bits of a number.
fn set_bits(mut number: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let index = (number != 0).then(|| number.trailing_zeros() as usize);
        number &= number.wrapping_sub(1);
        index
    })
}

/// The little-endian value of a field of 4 or 8 bytes.
fn value_of(field: &[u8]) -> u64 {
    match field.first_chunk() {
        Some(long) => u64::from_le_bytes(*long),
        None => field.first_chunk().map_or(0, |word| u32::from_le_bytes(*word).into()),
    }
}

fn set_value(field: &mut [u8], value: u64) {
    let bytes = value.to_le_bytes();
    if field.len() == 8 {
        field.copy_from_slice(&bytes);
    } else {
        field.copy_from_slice(&bytes[..4]);
    }
}
