//! The list of copies: how the new image is made of old bytes and inserted ones.
//!
//! Example: `the quick fox` becomes `the very quick fox`. That is two copies:
//!
//! | from | length | insert |
//! |---|---|---|
//! | 0 | 4 | 5 (`very `) |
//! | 4 | 9 | 0 |
//!
//! A copy is approximate. Copied bytes may differ, and are corrected later. The whole list comes before the bytes,
//! because it also says where each address went ([`crate::address_map`]).

use crate::DeltaError;
use crate::coder::PatchCoder;
use crate::model::{BitModel, NumberModel, code_tree};

/// One operation of a patch: copy a range of old bytes, then insert some new bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyOp {
    /// Position in the old image at which the copied range begins.
    pub(crate) from: u32,
    pub(crate) length: u32,
    pub(crate) insert: u32,
}

impl CopyOp {
    /// Number of bytes that this copy adds to the new image.
    pub(crate) fn size(self) -> u32 {
        self.length + self.insert
    }
}

/// Maximum number of copies in an image. Bounds the memory for applying a patch: 5 MiB for the list of copies, and 13
/// MiB for the address map.
pub(crate) const MAX_COPIES: usize = 400_000;

/// Number of remembered distances between old and new positions. Most copies continue at one of them.
const RECENT_DISTANCES: usize = 8;

/// Encodes or decodes the copy instructions of a patch. Applied to an old image of `old_length` bytes, they must
/// produce exactly `new_length` bytes.
pub(crate) fn code_copies(
    coder: &mut impl PatchCoder,
    copies: &mut Vec<CopyOp>,
    old_length: u32,
    new_length: u32,
) -> Result<(), DeltaError> {
    let mut list = CopyCoder::new();
    let mut left = new_length;
    let mut at = 0;
    while left > 0 {
        if at == copies.len() {
            copies.push(CopyOp::default());
        }
        if copies.len() > MAX_COPIES {
            return Err(DeltaError::Damaged("too many copies"));
        }
        let copy = list.code(coder, copies[at], new_length - left);
        let in_old = u64::from(copy.from) + u64::from(copy.length) <= old_length.into();
        let size = copy.length.checked_add(copy.insert).filter(|&size| size > 0 && size <= left);
        let (true, Some(size)) = (in_old, size) else {
            return Err(DeltaError::Damaged("a copy of bytes that do not exist"));
        };
        copies[at] = copy;
        left -= size;
        at += 1;
    }
    Ok(())
}

/// The models and the history with which a list of copies is encoded or decoded.
struct CopyCoder {
    lengths: NumberModel,
    inserts: NumberModel,
    jumps: NumberModel,
    /// Predicts, for each recent distance in turn, whether the copy uses it. Context: the choices of the last copies.
    recent_bits: [[BitModel; RECENT_DISTANCES]; 16],
    low_bits: [[BitModel; 16]; 4],
    recent: [i64; RECENT_DISTANCES],
    history: usize,
    last_size: usize,
    /// End of the last copy in the old image.
    last_end: i64,
}

impl CopyCoder {
    fn new() -> Self {
        Self {
            lengths: NumberModel::new(34),
            inserts: NumberModel::new(34),
            jumps: NumberModel::new(2),
            recent_bits: [[BitModel::NEW; RECENT_DISTANCES]; 16],
            low_bits: [[BitModel::NEW; 16]; 4],
            recent: [0; RECENT_DISTANCES],
            history: 0,
            last_size: 0,
            last_end: 0,
        }
    }

    fn code(&mut self, coder: &mut impl PatchCoder, copy: CopyOp, position: u32) -> CopyOp {
        let position = i64::from(position);
        let distance = i64::from(copy.from) - position;
        let expected = self.recent.iter().position(|&recent| recent == distance).unwrap_or(RECENT_DISTANCES);
        let mut index = 0;
        while index < RECENT_DISTANCES && !self.recent_bits[self.history & 15][index].code(coder, index == expected) {
            index += 1;
        }
        self.history = self.history << 2 | [0, 1, 1, 1, 1, 1, 1, 1, 2][index];
        let distance = if index < RECENT_DISTANCES {
            self.recent[index]
        } else {
            let jump = self.code_jump(coder, i64::from(copy.from) - self.last_end, position);
            self.last_end + jump - position
        };
        self.recent[..(index + 1).min(RECENT_DISTANCES)].rotate_right(1);
        self.recent[0] = distance;

        let from = position + distance;
        let length = self.lengths.code(coder, copy.length.into(), self.last_size);
        self.last_size = 64 - (length + 1).leading_zeros() as usize;
        let insert = self.inserts.code(coder, copy.insert.into(), self.last_size.min(33));
        self.last_size = self.last_size.min(33);
        self.last_end = from.saturating_add_unsigned(length);
        // Numbers that do not fit become ones that are refused.
        let fit = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        CopyOp { from: u32::try_from(from).unwrap_or(u32::MAX), length: fit(length), insert: fit(insert) }
    }

    /// Codes and returns `jump`, the distance in the old image from the end of the previous copy to the next one.
    /// Functions begin at multiples of 16, so the lowest 4 bits have a model of their own.
    fn code_jump(&mut self, coder: &mut impl PatchCoder, jump: i64, position: i64) -> i64 {
        let aligned = usize::from(position % 16 == 0) + 2 * usize::from(self.last_end % 16 == 0);
        let low = code_tree(coder, &mut self.low_bits[aligned], jump as u64, 4);
        let high = self.jumps.code_signed(coder, jump >> 4, usize::from(low == 0));
        high << 4 | low as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coder::tests::words;
    use crate::coder::{PatchEncoder, RangeDecoder, SideStream};

    struct BitsOnlyCoder<Next>(RangeDecoder, Next);

    impl<Next: FnMut() -> u32> PatchCoder for BitsOnlyCoder<Next> {
        const KNOWS_NEW: bool = false;

        fn bit(&mut self, _: bool, one: u32) -> bool {
            self.0.bit(one, &mut self.1)
        }
        fn raw_bits(&mut self, _: u64, count: usize) -> u64 {
            self.0.raw_bits(count, &mut self.1)
        }
        fn bytes(&mut self, _: SideStream, _: &mut [u8]) {}
        fn array<const N: usize>(&mut self, _: SideStream, bytes: [u8; N]) -> [u8; N] {
            bytes
        }
        fn peek(&self, _: usize, _: &mut [u8]) {}
        fn write(&mut self, _: &[u8]) -> Result<(), DeltaError> {
            Ok(())
        }
    }

    fn round_trip(copies: &[CopyOp], old: u32, new: u32) -> Result<Vec<CopyOp>, DeltaError> {
        let mut encoder = PatchEncoder::new(&[]);
        code_copies(&mut encoder, &mut copies.to_vec(), u32::MAX, copies.iter().map(|copy| copy.size()).sum())?;
        let (bits, _) = encoder.finish();
        let mut next = words(&bits);
        let decoder = RangeDecoder::new(&mut next);
        let mut result = Vec::new();
        code_copies(&mut BitsOnlyCoder(decoder, next), &mut result, old, new)?;
        Ok(result)
    }

    #[test]
    fn copies_come_back() {
        let copies = [
            CopyOp { from: 0, length: 4, insert: 5 },
            CopyOp { from: 4, length: 9, insert: 0 },
            CopyOp { from: 4_000_000, length: 1 << 30, insert: 1 },
            CopyOp { from: 3, length: 0, insert: 90 },
        ];
        assert_eq!(round_trip(&copies, u32::MAX, (1 << 30) + 109).expect("a valid list"), copies);
    }

    #[test]
    fn a_copy_from_outside_the_old_image_is_refused() {
        let copies = [CopyOp { from: 10, length: 11, insert: 0 }];
        assert!(round_trip(&copies, 21, 11).is_ok());
        assert!(round_trip(&copies, 20, 11).is_err());
        assert!(round_trip(&copies, 21, 10).is_err());
    }
}
