//! The kinds of compressed streams that a patch can decompress and recompress.

use std::io::{self, BufRead, BufReader, Read, Write};

use liblzma::stream::{Action, Filters, LzmaOptions, PRESET_EXTREME, Status, Stream as Lzma};

use crate::deflate::{self, INVALID, MatcherPreset, require};

/// A kind of stream, with the parameters to recompress it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamCodec {
    /// Without a preset, the stream has no corrections: it is an old one, of which only the data is needed.
    Deflate(Option<MatcherPreset>),
    /// The content of a block of xz.
    Lzma2(Lzma2Settings),
    /// The central directory of a zip file. Its offsets become differences, which stay the same if a member grows.
    ZipDirectory,
}

/// The sizes of a stream and of its data, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLengths {
    pub(crate) compressed: u64,
    pub(crate) uncompressed: u64,
}

impl StreamCodec {
    /// The number for the codec in a patch. Never 0.
    pub(crate) fn number(self) -> u64 {
        match self {
            Self::ZipDirectory => 1,
            Self::Deflate(None) => 2,
            Self::Deflate(Some(preset)) => 3 + u64::from(preset.number()),
            Self::Lzma2(Lzma2Settings { dictionary, level, is_extreme }) => {
                32 * (1 + u64::from(dictionary)) + 2 * u64::from(level) + u64::from(is_extreme)
            }
        }
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        match number {
            1 => Some(Self::ZipDirectory),
            2 => Some(Self::Deflate(None)),
            ..32 => {
                MatcherPreset::all().map(|preset| Self::Deflate(Some(preset))).find(|codec| codec.number() == number)
            }
            _ => {
                let settings = Lzma2Settings::new((number / 32 - 1).try_into().ok()?)?;
                settings.variants().map(Self::Lzma2).find(|codec| codec.number() == number)
            }
        }
    }

    /// Minimum size of the uncompressed data of a stream, in bytes. Each stream takes time to start, milliseconds for xz.
    /// Without a minimum, a patch of a few hundred bytes could start a million of them.
    pub(crate) fn min_data_bytes(self) -> u64 {
        if matches!(self, Self::Lzma2(_)) { 1024 } else { 32 }
    }

    pub(crate) fn decompress(self, input: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Deflate(_) => deflate::inflate(input, out),
            Self::Lzma2(settings) => settings.decompress(input, out).map(drop),
            Self::ZipDirectory => convert_zip_directory(input, out, false).map(drop),
        }
    }
}

/// The settings with which liblzma wrote a block of xz.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lzma2Settings {
    /// The size of the dictionary, coded as in the header of a block (.xz file format, 5.3.1).
    dictionary: u8,
    level: u8,
    is_extreme: bool,
}

impl Lzma2Settings {
    /// The code of the largest dictionary: 64 MiB, as with `xz -9`. Decompressing needs as much memory.
    const MAX_DICTIONARY: u8 = 28;
    /// Recompressing indexes at most so many bytes at once, as `xz -6` does. That takes less than 140 MiB of memory.
    const MAX_INDEXED_BYTES: u64 = 8 << 20;

    /// The default settings with this dictionary; `None` if it is too large.
    pub(crate) fn new(dictionary: u8) -> Option<Self> {
        (dictionary <= Self::MAX_DICTIONARY).then_some(Self { dictionary, level: 6, is_extreme: false })
    }

    /// All settings with the same dictionary, the most common first. Levels above 6 differ only in the dictionary.
    pub(crate) fn variants(self) -> impl Iterator<Item = Self> {
        let levels = (0..=6).rev().map(|level| (level, false));
        levels.chain([(6, true), (5, true)]).map(move |(level, is_extreme)| Self { level, is_extreme, ..self })
    }

    fn dictionary_bytes(self) -> u32 {
        (2 | u32::from(self.dictionary & 1)) << (self.dictionary / 2 + 11)
    }

    fn filters(self) -> io::Result<Filters> {
        let preset = u32::from(self.level) | if self.is_extreme { PRESET_EXTREME } else { 0 };
        let mut filters = Filters::new();
        filters.lzma2(LzmaOptions::new_preset(preset)?.dict_size(self.dictionary_bytes()));
        Ok(filters)
    }

    /// Decompresses the stream at the start of `input`.
    pub(crate) fn decompress(self, input: &mut dyn Read, out: &mut dyn Write) -> io::Result<StreamLengths> {
        let mut decoder = Lzma::new_raw_decoder(&self.filters()?)?;
        run_lzma(&mut decoder, input, out)?;
        Ok(StreamLengths { compressed: decoder.total_in(), uncompressed: decoder.total_out() })
    }

    /// Compresses the `length` bytes of `data`. Fails if that would take too much memory.
    pub(crate) fn recompress(self, data: &mut dyn Read, length: u64, out: &mut dyn Write) -> io::Result<()> {
        require(length.min(self.dictionary_bytes().into()) <= Self::MAX_INDEXED_BYTES)?;
        run_lzma(&mut Lzma::new_raw_encoder(&self.filters()?)?, data, out)
    }
}

/// Runs an encoder or a decoder to the end of its stream.
fn run_lzma(lzma: &mut Lzma, input: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut input = BufReader::new(input);
    let mut output = Vec::with_capacity(64 << 10);
    loop {
        let bytes = input.fill_buf()?;
        let before = lzma.total_in();
        let status =
            lzma.process_vec(bytes, &mut output, if bytes.is_empty() { Action::Finish } else { Action::Run })?;
        input.consume((lzma.total_in() - before) as usize);
        out.write_all(&output)?;
        output.clear();
        match status {
            Status::Ok => {}
            Status::StreamEnd => return Ok(()),
            // The input has ended too early.
            Status::GetCheck | Status::MemNeeded => return Err(INVALID.into()),
        }
    }
}

/// Replaces the offset in each entry of a zip directory by its distance from where the member before suggests it, or
/// does the inverse. Stops before other bytes, and returns the length of the entries (APPNOTE.TXT, 4.3.12).
pub(crate) fn convert_zip_directory(input: &mut dyn Read, out: &mut dyn Write, is_inverse: bool) -> io::Result<u64> {
    const FIXED_BYTES: usize = 46;
    let mut input = BufReader::new(input);
    let mut entry = Vec::new();
    let mut length = 0;
    let mut expected = 0u32;
    loop {
        entry.clear();
        if input.by_ref().take(FIXED_BYTES as u64).read_to_end(&mut entry)? < FIXED_BYTES
            || !entry.starts_with(b"PK\x01\x02")
        {
            return Ok(length);
        }
        let field = |at: usize, bytes: usize| little_endian(&entry[at..at + bytes]);
        let compressed = field(20, 4);
        let name = field(28, 2);
        let stored = field(42, 4);
        let variable_bytes = name + field(30, 2) + field(32, 2);
        let converted = if is_inverse { stored.wrapping_add(expected) } else { stored.wrapping_sub(expected) };
        expected = if is_inverse { converted } else { stored }.wrapping_add(compressed).wrapping_add(name);
        entry[42..].copy_from_slice(&converted.to_le_bytes());
        if input.by_ref().take(variable_bytes.into()).read_to_end(&mut entry)? < variable_bytes as usize {
            return Ok(length);
        }
        out.write_all(&entry)?;
        length += entry.len() as u64;
    }
}

pub(crate) fn little_endian(bytes: &[u8]) -> u32 {
    bytes.iter().rfold(0, |number, &byte| number << 8 | u32::from(byte))
}
