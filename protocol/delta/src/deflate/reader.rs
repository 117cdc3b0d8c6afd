//! Reads a deflate stream block by block.
//!
//! The reader refuses the few valid streams that the writer would not repeat: those with padding bits that are not
//! zero, with the length 258 in its longer form, or with a block of very many tokens.

use std::io::{self, BufRead, BufReader, Read, Write};

use super::{
    BlockKind, CodedSymbol, DeflateBlock, DeflateToken, DynamicHeader, END_OF_BLOCK, FIRST_DISTANCE, INVALID,
    MAX_BLOCK_TOKENS, RUN_CODE_ORDER, SYMBOLS, WINDOW_BYTES, canonical_codes, require,
};
use crate::codec::StreamLengths;

/// Measures the stream at the start of `input`. Fails if there is no stream that can be repeated.
pub(crate) fn stream_lengths(input: &mut dyn Read) -> io::Result<StreamLengths> {
    let mut reader = BlockReader::new(input);
    while reader.next_block()?.is_some() {}
    Ok(StreamLengths { compressed: reader.bytes_read - u64::from(reader.bit_count / 8), uncompressed: reader.position })
}

/// Writes the uncompressed data of the stream at the start of `input`.
pub(crate) fn inflate(input: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut reader = BlockReader::new(input);
    let mut data = Vec::new();
    while let Some(block) = reader.next_block()? {
        for &token in &block.tokens {
            match token {
                DeflateToken::Literal(byte) => data.push(byte),
                DeflateToken::Match { length, distance } => {
                    let end = data.len() + usize::from(length);
                    let from = data.len() - usize::from(distance);
                    // A match may overlap its own output.
                    while data.len() < end {
                        data.extend_from_within(from..data.len().min(from + end - data.len()));
                    }
                }
            }
            if data.len() >= 8 * WINDOW_BYTES {
                let done = data.len() - WINDOW_BYTES;
                out.write_all(&data[..done])?;
                data.drain(..done);
            }
        }
    }
    out.write_all(&data)
}

/// For each value of the next bits: the symbol times 16, plus the length of its code. 0 if no code matches.
struct DecodingTable(Vec<u16>);

impl DecodingTable {
    fn new(lengths: &[u8]) -> io::Result<Self> {
        let codes = canonical_codes(lengths)?;
        let mut table = vec![0; 1 << lengths.iter().max().unwrap_or(&0)];
        for (symbol, &length) in lengths.iter().enumerate().filter(|(_, length)| **length > 0) {
            for entry in table[codes[symbol] as usize..].iter_mut().step_by(1 << length) {
                *entry = (symbol as u16) << 4 | u16::from(length);
            }
        }
        Ok(Self(table))
    }
}

pub(super) struct BlockReader<'a> {
    input: BufReader<&'a mut dyn Read>,
    bytes_read: u64,
    /// Bits that were read and not yet used, the next one lowest.
    bits: u64,
    bit_count: u32,
    /// Number of uncompressed bytes so far. No match may reach before the first.
    position: u64,
    has_ended: bool,
}

impl<'a> BlockReader<'a> {
    pub(super) fn new(input: &'a mut dyn Read) -> Self {
        Self { input: BufReader::new(input), bytes_read: 0, bits: 0, bit_count: 0, position: 0, has_ended: false }
    }

    /// Reads a block; `None` after the last one.
    pub(super) fn next_block(&mut self) -> io::Result<Option<DeflateBlock>> {
        if self.has_ended {
            return Ok(None);
        }
        self.has_ended = self.take(1)? == 1;
        let kind = match self.take(2)? {
            0 => BlockKind::Stored,
            1 => BlockKind::Fixed,
            2 => BlockKind::Dynamic(Box::new(self.header()?)),
            _ => return Err(INVALID.into()),
        };
        let tokens = if kind == BlockKind::Stored { self.stored_bytes()? } else { self.tokens(&kind.code_lengths())? };
        if self.has_ended {
            self.skip_padding()?;
        }
        Ok(Some(DeflateBlock { kind, is_last: self.has_ended, tokens }))
    }

    fn stored_bytes(&mut self) -> io::Result<Vec<DeflateToken>> {
        self.skip_padding()?;
        let length = self.take(16)?;
        require(self.take(16)? == length ^ 0xffff)?;
        self.position += u64::from(length);
        (0..length).map(|_| Ok(DeflateToken::Literal(self.take(8)? as u8))).collect()
    }

    fn tokens(&mut self, lengths: &[u8; SYMBOLS]) -> io::Result<Vec<DeflateToken>> {
        let (literals, distances) = lengths.split_at(FIRST_DISTANCE);
        let literals = DecodingTable::new(literals)?;
        let distances = DecodingTable::new(distances)?;
        let mut tokens = Vec::new();
        loop {
            let token = match self.symbol(&literals)? {
                byte @ ..256 => DeflateToken::Literal(byte as u8),
                symbol if symbol as usize == END_OF_BLOCK => return Ok(tokens),
                symbol => {
                    let length = if symbol == 285 { 258 } else { 3 + self.value(symbol - 257, 2)? };
                    require(length < 258 || symbol == 285)?;
                    let symbol = self.symbol(&distances)?;
                    let distance = 1 + self.value(symbol, 1)?;
                    require(u64::from(distance) <= self.position.min(WINDOW_BYTES as u64))?;
                    DeflateToken::Match { length: length as u16, distance: distance as u16 }
                }
            };
            require(tokens.len() < MAX_BLOCK_TOKENS)?;
            self.position += token.length() as u64;
            tokens.push(token);
        }
    }

    /// Reads the extra bits of a length or distance. The inverse of `DeflateToken::for_each_symbol`.
    #[inline]
    fn value(&mut self, symbol: u32, group_bits: u32) -> io::Result<u32> {
        let extra_bits = (symbol >> group_bits).saturating_sub(1);
        Ok((symbol - (extra_bits << group_bits)) << extra_bits | self.take(extra_bits)?)
    }

    fn header(&mut self) -> io::Result<DynamicHeader> {
        let counts = [self.take(5)? as u8, self.take(5)? as u8, self.take(4)? as u8];
        let literals = 257 + usize::from(counts[0]);
        let distances = 1 + usize::from(counts[1]);
        let mut run_code_lengths = [0; RUN_CODE_ORDER.len()];
        for &symbol in &RUN_CODE_ORDER[..4 + usize::from(counts[2])] {
            run_code_lengths[symbol] = self.take(3)? as u8;
        }
        let table = DecodingTable::new(&run_code_lengths)?;
        let mut runs = Vec::new();
        let mut lengths = Vec::new();
        while lengths.len() < literals + distances {
            let mut run = CodedSymbol::run(self.symbol(&table)? as u8, 0);
            run.extra = self.take(run.extra_bits)?;
            let (length, count) = match run.symbol {
                16 => (*lengths.last().ok_or(INVALID)?, 3),
                17 => (0, 3),
                18 => (0, 11),
                length => (length as u8, 1),
            };
            lengths.resize(lengths.len() + count + run.extra as usize, length);
            runs.push(run);
        }
        require(lengths.len() == literals + distances)?;
        let mut code_lengths = [0; SYMBOLS];
        code_lengths[..literals].copy_from_slice(&lengths[..literals]);
        code_lengths[FIRST_DISTANCE..][..distances].copy_from_slice(&lengths[literals..]);
        Ok(DynamicHeader { code_lengths, counts, runs, run_code_lengths })
    }

    fn skip_padding(&mut self) -> io::Result<()> {
        require(self.take(self.bit_count % 8)? == 0)
    }

    #[inline]
    fn symbol(&mut self, table: &DecodingTable) -> io::Result<u32> {
        self.refill()?;
        let entry = u32::from(table.0[self.bits as usize & (table.0.len() - 1)]);
        require(entry != 0)?;
        self.take(entry & 15)?;
        Ok(entry >> 4)
    }

    /// Reads up to 16 bits.
    #[inline]
    fn take(&mut self, count: u32) -> io::Result<u32> {
        self.refill()?;
        self.bit_count = self.bit_count.checked_sub(count).ok_or(INVALID)?;
        let value = self.bits as u32 & ((1 << count) - 1);
        self.bits >>= count;
        Ok(value)
    }

    /// Makes at least 16 bits available, unless the input ends.
    #[inline]
    fn refill(&mut self) -> io::Result<()> {
        while self.bit_count < 16 {
            let bytes = self.input.fill_buf()?;
            let count = bytes.len().min(6);
            if count == 0 {
                break;
            }
            for &byte in &bytes[..count] {
                self.bits |= u64::from(byte) << self.bit_count;
                self.bit_count += 8;
            }
            self.input.consume(count);
            self.bytes_read += count as u64;
        }
        Ok(())
    }
}
