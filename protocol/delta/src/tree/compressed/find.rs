//! Finds compressed streams by the header before them. Only the creator does this, so it can change at any time.
//!
//! Containers need no parser: a member of a jar, a block of squashfs and the data of a deb all begin with the header of
//! zip, zlib, gzip or xz. A stream counts only if it can be read to its end.

use std::io::{self, Read};
use std::ops::Range;

use super::{StreamSpan, read_range};
use crate::codec::{Lzma2Settings, StreamCodec, StreamLengths, convert_zip_directory, little_endian};
use crate::deflate;
use crate::header::read_varint;
use crate::tree::ReadSeek;

/// Minimum size of a stream, in bytes. Shorter ones cost more than they can save.
const MIN_STREAM_BYTES: u64 = 48;
/// Number of bytes that are searched at once.
const SEARCH_BYTES: u64 = 1 << 20;
/// Maximum size of a header, in bytes.
const HEADER_BYTES: usize = 4 << 10;

const XZ_MAGIC: &[u8] = b"\xfd7zXZ\0";

/// The compressed formats that stay as they are, by their magic bytes. For xz, that depends on its settings.
const OPAQUE_FORMATS: [(&[u8], &str); 5] = [
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"1AY&SY", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"7z\xbc\xaf\x27\x1c", "7z"),
    (XZ_MAGIC, UNREPEATABLE_XZ),
];
pub(super) const UNREPEATABLE_XZ: &str = "xz with unusual settings";

/// The compressed content of a file.
#[derive(Default)]
pub(super) struct FoundStreams {
    pub(super) streams: Vec<StreamSpan>,
    /// The name of a format in the file that cannot be recompressed.
    pub(super) opaque_format: Option<&'static str>,
}

impl FoundStreams {
    /// Adds the streams in `range` of `file`.
    pub(super) fn search(&mut self, file: &mut dyn ReadSeek, range: Range<u64>) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut start = range.start;
        while start < range.end {
            bytes.clear();
            let end = range.end.min(start + SEARCH_BYTES);
            read_range(file, start..range.end.min(end + HEADER_BYTES as u64))?.read_to_end(&mut bytes)?;
            let mut at = 0;
            while start + at < end
                && let Some(rest) = bytes.get(at as usize..)
            {
                let Some(skipped) = rest.windows(2).position(may_be_header) else { break };
                at += skipped as u64;
                if start + at < end {
                    let header = &rest[skipped..rest.len().min(skipped + HEADER_BYTES)];
                    at = self.add_at(file, header, start + at..range.end).map_or(at + 1, |end| end - start);
                }
            }
            start = end.max(start + at);
        }
        Ok(())
    }

    /// Adds the streams that `header`, at the start of `range`, announces. Returns the end of the last one.
    fn add_at(&mut self, file: &mut dyn ReadSeek, header: &[u8], range: Range<u64>) -> Option<u64> {
        let deflate = StreamCodec::Deflate(None);
        let stream = match header {
            [b'P', b'K', 3, 4, _, _, _, _, 8, 0, ..] => {
                let lengths = header.get(26..30)?;
                Some((deflate, 30 + u64::from(little_endian(&lengths[..2]) + little_endian(&lengths[2..]))))
            }
            [b'P', b'K', 1, 2, ..] => Some((StreamCodec::ZipDirectory, 0)),
            [0x1f, 0x8b, 8, ..32, ..] => Some((deflate, gzip_header_length(header)? as u64)),
            [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => Some((deflate, 2)),
            _ => None,
        };
        if let Some((codec, offset)) = stream {
            return self.add(file, codec, range.start + offset..range.end);
        }
        let end = header.strip_prefix(XZ_MAGIC).and_then(|flags| self.add_xz_blocks(file, *flags.get(1)?, range));
        // Programs hold magic bytes, too. But only compressed data has nearly every value in so few bytes.
        if let Some((_, name)) = OPAQUE_FORMATS.iter().find(|(magic, _)| end.is_none() && header.starts_with(magic))
            && (0..=u8::MAX).filter(|value| header.contains(value)).count() > 250
        {
            self.opaque_format = Some(name);
        }
        end
    }

    /// Adds the stream at the start of `range`, if there is one and it is long enough. Returns its end.
    fn add(&mut self, file: &mut dyn ReadSeek, codec: StreamCodec, range: Range<u64>) -> Option<u64> {
        let input = &mut read_range(file, range.clone()).ok()?;
        let lengths = match codec {
            StreamCodec::Deflate(_) => deflate::stream_lengths(input),
            StreamCodec::Lzma2(settings) => settings.decompress(input, &mut io::sink()),
            StreamCodec::ZipDirectory => convert_zip_directory(input, &mut io::sink(), false)
                .map(|length| StreamLengths { compressed: length, uncompressed: length }),
        };
        let lengths = lengths.ok().filter(|lengths| lengths.compressed >= MIN_STREAM_BYTES)?;
        let end = range.start + lengths.compressed;
        let is_real = codec != StreamCodec::ZipDirectory || is_zip_record(file, end..range.end);
        if is_real && lengths.uncompressed >= codec.min_data_bytes() {
            self.streams.push(StreamSpan { codec, range: range.start..end });
        }
        Some(end)
    }

    /// Adds the blocks of the xz stream at the start of `range`. `check` is the kind of its checksums.
    fn add_xz_blocks(&mut self, file: &mut dyn ReadSeek, check: u8, range: Range<u64>) -> Option<u64> {
        let check_bytes = if check == 0 { 0 } else { 4 << (check.min(15) - 1).div_euclid(3) };
        let mut next = range.start + 12;
        let mut last_end = None;
        while let Some((settings, offset)) = read_xz_block_header(file, next..range.end)
            && let Some(end) = self.add(file, StreamCodec::Lzma2(settings), next + offset..range.end)
        {
            next += (end - next).next_multiple_of(4) + check_bytes;
            last_end = Some(end);
        }
        last_end
    }
}

/// A quick test of the first two bytes, for all headers above.
fn may_be_header(bytes: &[u8]) -> bool {
    /// For each first byte, the second one.
    const FOLLOWERS: [u16; 256] = {
        let mut table = [u16::MAX; 256];
        table[b'P' as usize] = b'K' as u16;
        table[0x1f] = 0x8b;
        let mut index = 0;
        while index < OPAQUE_FORMATS.len() {
            let magic = OPAQUE_FORMATS[index].0;
            table[magic[0] as usize] = magic[1] as u16;
            index += 1;
        }
        table
    };
    FOLLOWERS[usize::from(bytes[0])] == u16::from(bytes[1]) || bytes[0] == 0x78
}

/// Whether `range` begins with a record of zip, such as the one that ends a directory (APPNOTE.TXT, 4.3.6). Programs that
/// read zip files hold the signature of a directory, too.
fn is_zip_record(file: &mut dyn ReadSeek, range: Range<u64>) -> bool {
    let mut signature = [0; 2];
    read_range(file, range).and_then(|mut input| input.read_exact(&mut signature)).is_ok() && signature == *b"PK"
}

/// RFC 1952, 2.3.
fn gzip_header_length(header: &[u8]) -> Option<usize> {
    let has = |flag: u8| header[3] & flag != 0;
    let mut length = if has(4) { 12 + little_endian(header.get(10..12)?) as usize } else { 10 };
    for _text in [8, 16].into_iter().filter(|&flag| has(flag)) {
        length += header.get(length..)?.iter().position(|&byte| byte == 0)? + 1;
    }
    Some(length + if has(2) { 2 } else { 0 })
}

/// Reads the header of a block whose only filter is LZMA2, and returns its length (.xz file format, 3.1).
fn read_xz_block_header(file: &mut dyn ReadSeek, range: Range<u64>) -> Option<(Lzma2Settings, u64)> {
    let mut header = [0; 24];
    read_range(file, range).ok()?.read_exact(&mut header).ok()?;
    let [size @ 1..=u8::MAX, flags, rest @ ..] = header else { return None };
    let mut rest = &rest[..];
    for _size in 0..(flags >> 6).count_ones() {
        read_varint(&mut rest).ok()?;
    }
    let &[0x21, 1, dictionary, ..] = rest else { return None };
    Some((Lzma2Settings::new(dictionary)?, 4 * (1 + u64::from(size))))
}
