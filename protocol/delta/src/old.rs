//! Reads old content in any order, and keeps a part of it in memory.

use std::io::{self, Read, Seek, SeekFrom};

use crate::references::CHUNK_BYTES;

/// A source with random access: a file, or a [`std::io::Cursor`] over bytes.
pub trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// Size of a block in the cache of old content, in bytes. Small, because copies jump around.
const BLOCK_BYTES: u32 = 1 << 14;

/// Memory budget, in bytes, for cached old content and LZMA dictionaries while a patch is applied.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;

/// A view of the old content around a base position, including the 40 bytes before that position. Indices count from
/// the base position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NearBytes<'a>(&'a [u8]);

impl<'a> NearBytes<'a> {
    const BEFORE: usize = 40;
    /// Number of bytes read beyond the requested ones.
    const AFTER: usize = 88;

    /// Wraps bytes from [`OldReader::read_near`].
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the view with its base position advanced by `count` bytes.
    pub(crate) fn after(self, count: usize) -> Self {
        Self(&self.0[count..])
    }

    /// Returns the `count` bytes that start at `index - back`.
    pub(crate) fn before(self, index: usize, back: usize, count: usize) -> &'a [u8] {
        &self.0[Self::BEFORE + index - back..][..count]
    }

    /// The byte at `index`, counted from the view's base position.
    pub(crate) fn byte(self, index: usize) -> u8 {
        self.0[Self::BEFORE + index]
    }

    /// The little-endian `u32` at `index`.
    pub(crate) fn word(self, index: usize) -> u32 {
        self.word_before(index, 0)
    }

    /// The little-endian `u32` that begins `back` bytes before `index`.
    pub(crate) fn word_before(self, index: usize, back: usize) -> u32 {
        let at = Self::BEFORE + index - back;
        u32::from_le_bytes(self.0[at..at + 4].try_into().expect("4 bytes"))
    }

    /// The little-endian `u64` at `index`.
    pub(crate) fn long(self, index: usize) -> u64 {
        self.long_before(index, 0)
    }

    /// The little-endian `u64` that begins `back` bytes before `index`.
    pub(crate) fn long_before(self, index: usize, back: usize) -> u64 {
        let at = Self::BEFORE + index - back;
        u64::from_le_bytes(self.0[at..at + 8].try_into().expect("8 bytes"))
    }
}

/// A caching reader of the old content. Bytes outside the content read as zero.
pub(crate) struct OldReader<'a> {
    source: &'a mut dyn ReadSeek,
    length: u32,
    /// The cached blocks, each with its block number. A block includes a margin on both sides, so that no read spans
    /// two blocks.
    blocks: Vec<(u32, Vec<u8>)>,
    /// Block number and cache slot of the most recently read block. The next read usually needs the same block.
    last: (u32, usize),
    error: Option<io::Error>,
}

impl<'a> OldReader<'a> {
    const MARGIN_BYTES: u32 = (CHUNK_BYTES + NearBytes::AFTER) as u32;

    /// Creates a reader whose cache takes at most `memory` bytes.
    pub(crate) fn new(source: &'a mut dyn ReadSeek, length: u32, memory: usize) -> Self {
        let blocks = vec![(u32::MAX, Vec::new()); memory / (BLOCK_BYTES + 2 * Self::MARGIN_BYTES) as usize];
        Self { source, length, blocks, last: (u32::MAX, 0), error: None }
    }

    /// Returns and clears the first error in reading the old content, if any. Call this after reading, because a failed
    /// read only yields zeros.
    pub(crate) fn take_error(&mut self) -> io::Result<()> {
        self.error.take().map_or(Ok(()), Err)
    }

    /// Fills `near` with the bytes around `position`, for [`NearBytes::new`]: `count` bytes, at most [`CHUNK_BYTES`],
    /// and a margin on both sides.
    pub(crate) fn read_near(&mut self, position: u32, count: usize, near: &mut Vec<u8>) {
        let (block, at) = self.block(position);
        near.clear();
        near.extend_from_slice(&block[at - NearBytes::BEFORE..at + count.min(CHUNK_BYTES) + NearBytes::AFTER]);
    }

    /// Reads the little-endian `u32` at `position`; 0 beyond the end.
    pub(crate) fn word(&mut self, position: u32) -> u32 {
        if position >= self.length {
            return 0;
        }
        let (block, at) = self.block(position);
        u32::from_le_bytes(block[at..at + 4].try_into().expect("4 bytes"))
    }

    /// Returns the cache block that contains `position`, and the index of `position` in that block.
    fn block(&mut self, position: u32) -> (&[u8], usize) {
        let number = position / BLOCK_BYTES;
        if self.last.0 != number {
            self.last = (number, number as usize % self.blocks.len());
        }
        let slot = self.last.1;
        if self.blocks[slot].0 != number {
            let mut bytes = std::mem::take(&mut self.blocks[slot].1);
            bytes.resize((BLOCK_BYTES + 2 * Self::MARGIN_BYTES) as usize, 0);
            if let Err(error) = self.read(number, &mut bytes) {
                bytes.fill(0);
                self.error.get_or_insert(error);
            }
            self.blocks[slot] = (number, bytes);
        }
        (&self.blocks[slot].1, (position % BLOCK_BYTES + Self::MARGIN_BYTES) as usize)
    }

    fn read(&mut self, number: u32, bytes: &mut [u8]) -> io::Result<()> {
        let begin = i64::from(number) * i64::from(BLOCK_BYTES) - i64::from(Self::MARGIN_BYTES);
        let end = (begin + bytes.len() as i64).min(self.length.into());
        let skipped = (-begin).max(0);
        let end = end.max(begin + skipped);
        let begin = begin + skipped;
        let before = skipped as usize;
        let after = (skipped + end - begin) as usize;
        bytes[..before].fill(0);
        bytes[after..].fill(0);
        self.source.seek(SeekFrom::Start(begin as u64))?;
        self.source.read_exact(&mut bytes[before..after])
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn bytes_come_from_the_image_and_are_zero_outside() {
        let bytes: Vec<u8> = (0..200_000u32).map(|i| (i * 7 / 5) as u8 | 1).collect();
        let mut source = Cursor::new(&bytes);
        let mut old = OldReader::new(&mut source, 150_000, 50_000);
        for position in [0, 5, 32_700, 32_768, 149_990] {
            let mut near = Vec::new();
            old.read_near(position, 1000, &mut near);
            for (i, &byte) in near.iter().enumerate() {
                let at = i64::from(position) + i as i64 - NearBytes::BEFORE as i64;
                let expected = if (0..150_000).contains(&at) { bytes[at as usize] } else { 0 };
                assert_eq!(byte, expected, "{i} of {position}");
            }
        }
        assert_eq!(old.word(149_999), u32::from(bytes[149_999]));
        old.take_error().expect("no error");
    }
}
