//! Detects the compression of a tar stream by its first bytes, and decompresses it.

use std::fs::File;
use std::io::{self, BufReader, Read};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use liblzma::bufread::XzDecoder;
use liblzma::stream::{CONCATENATED, Stream};

/// Maximum memory for decoding xz, in bytes. The limit is more than enough for `xz -9` (65 MiB), and bounds what a
/// header can demand of a small machine.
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
    pub(super) fn of(head: &[u8]) -> Option<Self> {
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
    pub(super) fn decoder(self, input: BufReader<&File>) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::None => Box::new(input),
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Xz => {
                let stream = Stream::new_stream_decoder(XZ_MEMORY_BYTES, CONCATENATED).map_err(io::Error::other)?;
                Box::new(XzDecoder::new_stream(input, stream))
            }
            Self::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG)?;
                Box::new(decoder)
            }
            Self::Bzip2 => Box::new(MultiBzDecoder::new(input)),
        })
    }
}
