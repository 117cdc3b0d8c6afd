//! The decoder, which reads a patch when it is applied.

use std::cell::RefCell;
use std::io::{self, Write};

use crate::DeltaError;
use crate::coder::{PatchCoder, RangeDecoder, STREAM_COUNT, SideStream};
use crate::header::ImageHeader;
use crate::old::ReadSeek;
use crate::streams::{LzmaReader, PatchPart};

/// Size, in bytes, at which buffered new content is written out.
const FLUSH_BYTES: usize = 64 << 10;

/// The `PatchCoder` that applies a patch: reads the coded bits and side streams of one image, and writes the new
/// content.
pub(crate) struct PatchDecoder<'a> {
    bits: RangeDecoder,
    part: PatchPart<'a>,
    streams: [LzmaReader<'a>; STREAM_COUNT],
    new: &'a mut dyn Write,
    buffer: Vec<u8>,
    hash: blake3::Hasher,
    /// The first error in reading the patch. Failed reads return zeros.
    error: Option<io::Error>,
}

impl<'a> PatchDecoder<'a> {
    /// Creates a decoder for one image, whose coded bits and side streams begin at `position` in the patch.
    pub(crate) fn new(
        patch: &'a RefCell<dyn ReadSeek + 'a>,
        position: u64,
        head: &ImageHeader,
        new: &'a mut dyn Write,
    ) -> Result<Self, DeltaError> {
        let mut part = PatchPart::new(patch, position, head.bits_length);
        let mut position = position + head.bits_length;
        let mut stream = |stream: SideStream| {
            let (length, compressed) = head.streams[stream as usize];
            let part = PatchPart::new(patch, position, compressed);
            position += compressed;
            LzmaReader::new(length, part)
        };
        let streams = [stream(SideStream::Data)?, stream(SideStream::Code)?, stream(SideStream::Addresses)?];
        let mut error = None;
        let bits = RangeDecoder::new(|| next_word(&mut part, &mut error));
        let buffer = Vec::with_capacity(2 * FLUSH_BYTES);
        Ok(Self { bits, part, streams, new, buffer, hash: blake3::Hasher::new(), error })
    }

    fn flush(&mut self) -> Result<(), DeltaError> {
        self.error.take().map_or(Ok(()), Err)?;
        self.hash.update(&self.buffer);
        self.new.write_all(&self.buffer).map_err(DeltaError::Write)?;
        self.buffer.clear();
        Ok(())
    }

    /// Flushes the new content. Checks that it has the BLAKE3 hash `hash`, and that no coded bits or stream bytes are
    /// left over.
    pub(crate) fn finish(mut self, hash: &[u8; 32]) -> Result<(), DeltaError> {
        self.flush()?;
        if !self.part.is_exhausted() || !self.streams.iter().all(LzmaReader::is_exhausted) {
            return Err(DeltaError::Damaged("it has more bytes than it needs"));
        }
        if self.hash.finalize() == *hash { Ok(()) } else { Err(DeltaError::HashMismatch) }
    }
}

fn next_word(part: &mut PatchPart<'_>, error: &mut Option<io::Error>) -> u32 {
    part.word().unwrap_or_else(|reason| {
        error.get_or_insert(reason);
        0
    })
}

impl PatchCoder for PatchDecoder<'_> {
    const KNOWS_NEW: bool = false;

    #[inline]
    fn bit(&mut self, _: bool, one: u32) -> bool {
        self.bits.bit(one, || next_word(&mut self.part, &mut self.error))
    }

    fn raw_bits(&mut self, _: u64, count: usize) -> u64 {
        self.bits.raw_bits(count, || next_word(&mut self.part, &mut self.error))
    }

    fn bytes(&mut self, stream: SideStream, bytes: &mut [u8]) {
        if let Err(error) = self.streams[stream as usize].read(bytes) {
            bytes.fill(0);
            self.error.get_or_insert(error);
        }
    }

    fn array<const N: usize>(&mut self, stream: SideStream, mut bytes: [u8; N]) -> [u8; N] {
        if let Some(next) = self.streams[stream as usize].take_buffered() {
            return next;
        }
        self.bytes(stream, &mut bytes);
        bytes
    }

    fn peek(&self, _: usize, _: &mut [u8]) {}

    fn write(&mut self, bytes: &[u8]) -> Result<(), DeltaError> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }
}
