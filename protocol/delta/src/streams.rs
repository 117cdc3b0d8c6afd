//! Streams of whole bytes, compressed with LZMA.
//!
//! Each stream is one byte with settings, and then raw LZMA (no container) with an end marker. The settings fit what
//! the stream holds: addresses, for example, are compressed as numbers of 4 bytes.

use std::cell::RefCell;
use std::io::{self, SeekFrom};

use liblzma::stream::{Action, Error, Filters, LzmaOptions, Status, Stream as Lzma};

use crate::old::ReadSeek;

/// Maximum size of an LZMA dictionary, in bytes. Bounds the memory for applying a patch, which needs three
/// dictionaries.
const MAX_DICTIONARY_BYTES: u64 = 8 << 20;

/// Stream size, in bytes, above which a faster LZMA preset is used. The best preset takes a second per megabyte, and
/// such a stream is new content that no patch makes small.
const LARGE_STREAM_BYTES: u64 = 8 << 20;

/// The LZMA dictionary size for a stream of `length` bytes.
pub(crate) fn dictionary_size(length: u64) -> usize {
    length.clamp(4096, MAX_DICTIONARY_BYTES).next_power_of_two() as usize
}

/// The LZMA properties: literal context bits (`lc`), literal position bits (`lp`) and position bits (`pb`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct LzmaProperties {
    lc: u8,
    lp: u8,
    pb: u8,
}

impl LzmaProperties {
    pub(crate) const TEXT: Self = Self { lc: 3, lp: 0, pb: 2 };
    pub(crate) const X86: Self = Self { lc: 4, lp: 0, pb: 0 };
    pub(crate) const WORDS: Self = Self { lc: 0, lp: 2, pb: 2 };

    /// The properties byte of the LZMA format.
    fn to_byte(self) -> u8 {
        (self.pb * 5 + self.lp) * 9 + self.lc
    }

    fn from_byte(byte: u8) -> Self {
        Self { lc: byte % 9, lp: byte / 9 % 5, pb: byte / 45 }
    }

    fn filters(self, length: u64) -> Result<Filters, Error> {
        let preset = if length > LARGE_STREAM_BYTES { 1 } else { 9 | liblzma::stream::PRESET_EXTREME };
        let mut options = LzmaOptions::new_preset(preset)?;
        options.dict_size(dictionary_size(length) as u32);
        options.literal_context_bits(self.lc.into()).literal_position_bits(self.lp.into());
        options.position_bits(self.pb.into());
        let mut filters = Filters::new();
        filters.lzma1(&options);
        Ok(filters)
    }
}

/// Compresses a stream with LZMA. An empty stream gives an empty result.
pub(crate) fn compress(bytes: &[u8], settings: LzmaProperties) -> io::Result<Vec<u8>> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let mut compressed = vec![settings.to_byte()];
    let mut lzma = Lzma::new_raw_encoder(&settings.filters(bytes.len() as u64)?)?;
    loop {
        compressed.reserve(bytes.len() / 4 + 1024);
        let rest = &bytes[lzma.total_in() as usize..];
        if lzma.process_vec(rest, &mut compressed, Action::Finish)? == Status::StreamEnd {
            return Ok(compressed);
        }
    }
}

/// A buffered sequential reader of one byte range of the patch.
pub(crate) struct PatchPart<'a> {
    patch: &'a RefCell<dyn ReadSeek + 'a>,
    position: u64,
    left: u64,
    buffer: Vec<u8>,
    used: usize,
}

impl<'a> PatchPart<'a> {
    const BUFFER_BYTES: u64 = 32 << 10;

    pub(crate) fn new(patch: &'a RefCell<dyn ReadSeek + 'a>, position: u64, length: u64) -> Self {
        Self { patch, position, left: length, buffer: Vec::new(), used: 0 }
    }

    /// Returns the unread buffered bytes, after refilling if needed. Empty at the end of the part.
    fn fill(&mut self) -> io::Result<&[u8]> {
        if self.used == self.buffer.len() && self.left > 0 {
            let length = self.left.min(Self::BUFFER_BYTES);
            self.buffer.resize(length as usize, 0);
            self.used = 0;
            let mut patch = self.patch.borrow_mut();
            patch.seek(SeekFrom::Start(self.position))?;
            patch.read_exact(&mut self.buffer)?;
            self.position += length;
            self.left -= length;
        }
        Ok(&self.buffer[self.used..])
    }

    /// The next byte, or zero after the end.
    pub(crate) fn byte(&mut self) -> io::Result<u8> {
        if let Some(&byte) = self.buffer.get(self.used) {
            self.used += 1;
            return Ok(byte);
        }
        let byte = self.fill()?.first().copied();
        self.used += usize::from(byte.is_some());
        Ok(byte.unwrap_or(0))
    }

    /// The next 4 bytes as a big-endian number.
    pub(crate) fn word(&mut self) -> io::Result<u32> {
        if let Some(word) = self.buffer[self.used..].first_chunk() {
            self.used += 4;
            return Ok(u32::from_be_bytes(*word));
        }
        let bytes = [self.byte()?, self.byte()?, self.byte()?, self.byte()?];
        Ok(u32::from_be_bytes(bytes))
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.left == 0 && self.used == self.buffer.len()
    }
}

/// Reads a compressed stream.
pub(crate) struct LzmaReader<'a> {
    part: PatchPart<'a>,
    lzma: Option<Lzma>,
    /// Number of bytes not yet decompressed.
    left: u64,
    buffer: Vec<u8>,
    used: usize,
}

impl<'a> LzmaReader<'a> {
    const BUFFER_BYTES: usize = 16 << 10;

    /// Opens a stream whose uncompressed size is `length`.
    pub(crate) fn new(length: u64, mut part: PatchPart<'a>) -> io::Result<Self> {
        let lzma = if length > 0 {
            let settings = LzmaProperties::from_byte(part.byte()?);
            Some(Lzma::new_raw_decoder(&settings.filters(length)?)?)
        } else {
            None
        };
        Ok(Self { part, lzma, left: length, buffer: Vec::new(), used: 0 })
    }

    /// Takes the next `N` bytes if they are already decompressed; else returns `None`.
    pub(crate) fn take_buffered<const N: usize>(&mut self) -> Option<[u8; N]> {
        let next = self.buffer[self.used..].first_chunk().copied()?;
        self.used += N;
        Some(next)
    }

    pub(crate) fn read(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            if self.used == self.buffer.len() {
                self.refill()?;
            }
            let count = (bytes.len() - done).min(self.buffer.len() - self.used);
            bytes[done..done + count].copy_from_slice(&self.buffer[self.used..self.used + count]);
            self.used += count;
            done += count;
        }
        Ok(())
    }

    fn refill(&mut self) -> io::Result<()> {
        let (Some(lzma), true) = (&mut self.lzma, self.left > 0) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        self.used = 0;
        self.buffer.resize(self.left.min(Self::BUFFER_BYTES as u64) as usize, 0);
        let mut filled = 0;
        while filled < self.buffer.len() {
            let input = self.part.fill()?;
            let read = lzma.total_in();
            let written = lzma.total_out();
            lzma.process(input, &mut self.buffer[filled..], Action::Run)?;
            let read = lzma.total_in() - read;
            let written = lzma.total_out() - written;
            self.part.used += read as usize;
            filled += written as usize;
            // The stream has ended, or the part has.
            if read == 0 && written == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        self.left -= filled as u64;
        Ok(())
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.left == 0 && self.used == self.buffer.len()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn read(compressed: &[u8], length: u64) -> io::Result<Vec<u8>> {
        let patch = RefCell::new(Cursor::new(compressed));
        let mut stream = LzmaReader::new(length, PatchPart::new(&patch, 0, compressed.len() as u64))?;
        let mut bytes = vec![0; length as usize];
        stream.read(&mut bytes)?;
        Ok(bytes)
    }

    #[test]
    fn a_stream_that_ends_too_early_is_an_error() {
        for settings in [LzmaProperties::TEXT, LzmaProperties::X86, LzmaProperties::WORDS] {
            let compressed = compress(b"a fox, a fox, a fox", settings).expect("memory");
            assert_eq!(read(&compressed, 19).expect("the whole stream"), b"a fox, a fox, a fox");
            assert!(read(&compressed[..compressed.len() / 2], 19).is_err());
            // The stream has an end marker, followed by more bytes.
            assert!(read(&[&compressed[..], b"more"].concat(), 20).is_err());
        }
    }
}
