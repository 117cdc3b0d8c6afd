//! Detects the compression of a tar stream by its first bytes, and decompresses it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use liblzma::bufread::XzDecoder;
use liblzma::stream::{CONCATENATED, Stream};
use updraft_platform::machine;

/// Memory that decoding xz may always take, in bytes: more than enough for `xz -9` (65 MiB). A header may demand more
/// only if it is free.
const XZ_MEMORY_BYTES: u64 = 256 * 1024 * 1024;

/// Base-2 logarithm of the largest accepted zstd window: 128 MiB, which `zstd --ultra -22` and `--long` need.
const ZSTD_WINDOW_LOG: u32 = 27;

/// The compression of a tar stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TarCompression {
    /// Uncompressed.
    None,
    /// gzip (`.gz`).
    Gzip,
    /// xz (`.xz`).
    Xz,
    /// Zstandard (`.zst`).
    Zstd,
    /// bzip2 (`.bz2`).
    Bzip2,
}

impl TarCompression {
    /// Detects the compression from `head`, the first bytes of a file. Returns `None` if they match no supported
    /// compression.
    pub(crate) fn of(head: &[u8]) -> Option<Self> {
        // A file from multi-threaded zstd may begin with a skippable frame.
        let is_skippable = matches!(head, [0x50..=0x5F, 0x2A, 0x4D, 0x18, ..]);
        let magics: [(&[u8], Self); 4] = [
            (&[0x1F, 0x8B], Self::Gzip),
            (&[0xFD, b'7', b'z', b'X', b'Z', 0], Self::Xz),
            (&[0x28, 0xB5, 0x2F, 0xFD], Self::Zstd),
            (b"BZh", Self::Bzip2),
        ];
        let found = magics.into_iter().find(|(magic, _)| head.starts_with(magic)).map(|(_, compression)| compression);
        found.or(is_skippable.then_some(Self::Zstd))
    }

    /// Returns a reader that decompresses `input`, including all concatenated members or frames.
    pub(crate) fn decoder(self, input: BufReader<&File>) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::None => Box::new(input),
            Self::Gzip => Box::new(ConcatenatedMembers::new(input, GzDecoder::new, GzDecoder::into_inner)),
            Self::Xz => {
                let memory = machine::free_memory().unwrap_or(0).max(XZ_MEMORY_BYTES);
                let stream = Stream::new_stream_decoder(memory, CONCATENATED).map_err(io::Error::other)?;
                Box::new(XzDecoder::new_stream(input, stream))
            }
            Self::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG)?;
                Box::new(decoder)
            }
            Self::Bzip2 => Box::new(ConcatenatedMembers::new(input, BzDecoder::new, BzDecoder::into_inner)),
        })
    }
}

/// Decodes the members of a gzip or bzip2 file one after another. Skips zeros after a member, with which `tar` and tape
/// drives fill the last block.
struct ConcatenatedMembers<R, D> {
    member: Option<D>,
    begin: fn(R) -> D,
    end: fn(D) -> R,
}

impl<R, D> ConcatenatedMembers<R, D> {
    fn new(input: R, begin: fn(R) -> D, end: fn(D) -> R) -> Self {
        Self { member: Some(begin(input)), begin, end }
    }
}

impl<R: BufRead, D: Read> Read for ConcatenatedMembers<R, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(mut member) = self.member.take() {
            let read = member.read(buffer);
            if !matches!(read, Ok(0)) || buffer.is_empty() {
                self.member = Some(member);
                return read;
            }
            let mut input = (self.end)(member);
            while let zeros @ 1.. = input.fill_buf()?.iter().take_while(|byte| **byte == 0).count() {
                input.consume(zeros);
            }
            if !input.fill_buf()?.is_empty() {
                self.member = Some((self.begin)(input));
            }
        }
        Ok(0)
    }
}
