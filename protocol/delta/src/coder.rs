//! The two ends of the coded stream.
//!
//! The creator and the applier run the same routines. Each routine passes every value that the other end needs
//! through a [`PatchCoder`]. An encoder stores the value and returns it. A decoder ignores the value that it is given,
//! and returns the stored one. So the description of the format exists once, and both ends agree by construction:
//!
//! ```text
//! let length = number.code(coder, copy.length);   // the creator: 17 goes in, 17 comes back
//!                                                 // the applier: 0 goes in, 17 comes back
//! ```
//!
//! Bits are coded with a range coder, as in LZMA but with 64 bits: a well predicted bit costs nearly nothing. Example:
//! all numbers of 64 bits are left, and the next bit is one with probability 3/4. A one leaves the lower 3/4 of them,
//! and a zero the upper 1/4. The file has any number that is left at the end.

use crate::DeltaError;

/// One of the byte streams that a patch stores beside the range-coded bits. Each stream is compressed with LZMA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SideStream {
    /// New bytes that are not code.
    Data = 0,
    /// New machine code without its references.
    Code = 1,
    /// Addresses, 4 bytes each, big-endian.
    Addresses = 2,
}

pub(crate) const STREAM_COUNT: usize = 3;

/// The encoder or the decoder of a patch, so that creating and applying run the same code. The encoder stores each
/// given value and returns it. The decoder ignores the given value and returns the stored one.
pub(crate) trait PatchCoder {
    /// Whether this coder knows the new content: `true` for the encoder, `false` for the decoder.
    const KNOWS_NEW: bool;

    /// Codes and returns a bit. `one` / 65536 is the probability that the bit is set, and must be neither 0 nor 1.
    fn bit(&mut self, bit: bool, one: u32) -> bool;

    /// Codes the lowest `count` bits of a number, without a model. Returns only these bits.
    fn raw_bits(&mut self, number: u64, count: usize) -> u64;

    /// Writes `bytes` to `stream` when encoding, or fills `bytes` from `stream` when decoding.
    fn bytes(&mut self, stream: SideStream, bytes: &mut [u8]);

    /// Codes and returns a small fixed number of bytes in `stream`.
    fn array<const N: usize>(&mut self, stream: SideStream, bytes: [u8; N]) -> [u8; N];

    /// Fills `bytes` with the new content that starts `ahead` bytes after the last written byte. Does nothing when
    /// decoding.
    fn peek(&self, ahead: usize, bytes: &mut [u8]);

    /// Outputs the next bytes of the new content.
    fn write(&mut self, bytes: &[u8]) -> Result<(), DeltaError>;

    /// Codes and returns an address in the stream of addresses.
    fn address(&mut self, address: u32) -> u32 {
        u32::from_be_bytes(self.array(SideStream::Addresses, address.to_be_bytes()))
    }
}

/// The width of the range coder's interval below which encoder and decoder renormalise it.
const MIN_RANGE: u64 = 1 << 32;

/// The share of `range` that encodes a set bit, whose probability is `one` / 65536.
fn part(range: u64, one: u32) -> u64 {
    (range >> 16) * u64::from(one)
}

/// Maximum number of raw bits coded between two renormalisations. More would exhaust `range`.
const MAX_RAW_BITS: usize = 16;

/// The `PatchCoder` that creates a patch: a range encoder and the side streams.
#[derive(Debug)]
pub(crate) struct PatchEncoder<'a> {
    /// Lower bound of the current interval, `low..low + range`: the 64 bits that follow those in `bits`.
    low: u64,
    range: u64,
    bits: Vec<u8>,
    streams: [Vec<u8>; STREAM_COUNT],
    /// New content that is not coded yet.
    new: &'a [u8],
}

impl<'a> PatchEncoder<'a> {
    pub(crate) fn new(new: &'a [u8]) -> Self {
        Self { low: 0, range: u64::MAX, bits: Vec::new(), streams: Default::default(), new }
    }

    fn raise_low(&mut self, by: u64) {
        let (low, has_carry) = self.low.overflowing_add(by);
        self.low = low;
        if has_carry {
            for byte in self.bits.iter_mut().rev() {
                *byte = byte.wrapping_add(1);
                if *byte != 0 {
                    break;
                }
            }
        }
    }

    fn normalise(&mut self) {
        if self.range < MIN_RANGE {
            self.bits.extend(((self.low >> 32) as u32).to_be_bytes());
            self.low <<= 32;
            self.range <<= 32;
        }
    }

    /// Finishes encoding. Returns the range-coded bits and the uncompressed side streams.
    pub(crate) fn finish(mut self) -> (Vec<u8>, [Vec<u8>; STREAM_COUNT]) {
        debug_assert!(self.new.is_empty(), "all new content is coded");
        // This many bytes, followed by zeros, make a number in the range. The decoder reads zeros after the end.
        let count = self.range.leading_zeros() as usize / 8 + 1;
        self.raise_low((1 << (64 - 8 * count)) - 1);
        self.bits.extend(&self.low.to_be_bytes()[..count]);
        (self.bits, self.streams)
    }
}

impl PatchCoder for PatchEncoder<'_> {
    const KNOWS_NEW: bool = true;

    fn bit(&mut self, bit: bool, one: u32) -> bool {
        let part = part(self.range, one);
        if bit {
            self.range = part;
        } else {
            self.raise_low(part);
            self.range -= part;
        }
        self.normalise();
        bit
    }

    fn raw_bits(&mut self, number: u64, count: usize) -> u64 {
        let mut left = count;
        while left > 0 {
            let step = left.min(MAX_RAW_BITS);
            left -= step;
            self.range >>= step;
            self.raise_low((number >> left & ((1 << step) - 1)) * self.range);
            self.normalise();
        }
        number & ((1 << count) - 1)
    }

    fn bytes(&mut self, stream: SideStream, bytes: &mut [u8]) {
        self.streams[stream as usize].extend_from_slice(bytes);
    }

    fn array<const N: usize>(&mut self, stream: SideStream, bytes: [u8; N]) -> [u8; N] {
        self.streams[stream as usize].extend_from_slice(&bytes);
        bytes
    }

    fn peek(&self, ahead: usize, bytes: &mut [u8]) {
        bytes.copy_from_slice(&self.new[ahead..ahead + bytes.len()]);
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), DeltaError> {
        let (step, later) = self.new.split_at(bytes.len());
        debug_assert_eq!(step, bytes, "the creator codes what it was given");
        self.new = later;
        Ok(())
    }
}

/// The range decoder. Its methods read input from a closure `next`, which returns big-endian words of 4 bytes.
#[derive(Debug)]
pub(crate) struct RangeDecoder {
    range: u64,
    /// The next 64 bits of input, minus the lower bound of the current interval.
    value: u64,
}

impl RangeDecoder {
    pub(crate) fn new(mut next: impl FnMut() -> u32) -> Self {
        let value = u64::from(next()) << 32 | u64::from(next());
        Self { range: u64::MAX, value }
    }

    #[inline]
    pub(crate) fn bit(&mut self, one: u32, next: impl FnMut() -> u32) -> bool {
        let part = part(self.range, one);
        let bit = self.value < part;
        if bit {
            self.range = part;
        } else {
            self.value -= part;
            self.range -= part;
        }
        self.normalise(next);
        bit
    }

    /// Decodes `count` bits that were stored without a probability model. The loop is branch-free, because the
    /// processor cannot predict such bits.
    pub(crate) fn raw_bits(&mut self, count: usize, mut next: impl FnMut() -> u32) -> u64 {
        let mut number = 0;
        let mut left = count;
        while left > 0 {
            let step = left.min(MAX_RAW_BITS);
            left -= step;
            self.range >>= step;
            for index in (0..step).rev() {
                let part = self.range << index;
                let digit = u64::from(self.value >= part);
                self.value -= part * digit;
                number = number << 1 | digit;
            }
            self.normalise(&mut next);
        }
        number
    }

    #[inline]
    fn normalise(&mut self, mut next: impl FnMut() -> u32) {
        if self.range < MIN_RANGE {
            self.value = self.value << 32 | u64::from(next());
            self.range <<= 32;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Coded bits as numbers of 4 bytes, and then zeros.
    pub(crate) fn words(coded: &[u8]) -> impl FnMut() -> u32 {
        let mut bytes = coded.iter().copied();
        move || (0..4).fold(0, |word, _| word << 8 | u32::from(bytes.next().unwrap_or(0)))
    }

    #[test]
    fn bits_round_trip_whatever_was_predicted() {
        let bits: Vec<(bool, u32)> = (0..5000u32)
            .map(|i| (i.wrapping_mul(0x9E37_79B1) >> 28 < 3, [16, 9000, 40_000, 65_520][i as usize % 4]))
            .collect();
        let mut encoder = PatchEncoder::new(&[]);
        for &(bit, one) in &bits {
            encoder.bit(bit, one);
            encoder.raw_bits(u64::MAX / u64::from(one), one as usize % 40);
        }
        let (coded, _) = encoder.finish();
        let mut next = words(&coded);
        let mut decoder = RangeDecoder::new(&mut next);
        for &(bit, one) in &bits {
            assert_eq!(decoder.bit(one, &mut next), bit);
            let count = one as usize % 40;
            let number = u64::MAX / u64::from(one);
            assert_eq!(decoder.raw_bits(count, &mut next), number & ((1 << count) - 1));
        }
    }
}
