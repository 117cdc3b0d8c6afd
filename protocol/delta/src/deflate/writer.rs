//! Writes a deflate stream block by block.

use std::io::{self, Write};

use super::{
    BlockKind, CodedSymbol, DeflateBlock, DynamicHeader, END_OF_BLOCK, FIRST_DISTANCE, INVALID, RUN_CODE_ORDER,
    canonical_codes,
};

#[derive(Default)]
pub(super) struct BlockWriter {
    bytes: Vec<u8>,
    /// Bits that do not fill a byte yet, the first one lowest.
    bits: u64,
    bit_count: u32,
}

impl BlockWriter {
    /// Writes all whole bytes of `block` to `out`. If its codes do not fit its tokens, the bytes mean nothing.
    pub(super) fn write(&mut self, block: &DeflateBlock, out: &mut dyn Write) -> io::Result<()> {
        self.put(u32::from(block.is_last) | u32::from(block.kind.number()) << 1, 3);
        if block.kind == BlockKind::Stored {
            let length = u16::try_from(block.tokens.len()).map_err(|_| INVALID)?;
            self.pad();
            self.put(u32::from(length) | u32::from(!length) << 16, 32);
            for token in &block.tokens {
                token.for_each_symbol(|byte| self.bytes.push(byte.symbol as u8));
            }
        } else {
            if let BlockKind::Dynamic(header) = &block.kind {
                self.header(header)?;
            }
            let lengths = block.kind.code_lengths();
            let (literals, distances) = lengths.split_at(FIRST_DISTANCE);
            let codes = [canonical_codes(literals)?, canonical_codes(distances)?].concat();
            for token in &block.tokens {
                token.for_each_symbol(|symbol| self.symbol(symbol, &codes, &lengths));
            }
            self.symbol(CodedSymbol::plain(END_OF_BLOCK), &codes, &lengths);
        }
        if block.is_last {
            self.pad();
        }
        out.write_all(&self.bytes)?;
        self.bytes.clear();
        Ok(())
    }

    fn header(&mut self, header: &DynamicHeader) -> io::Result<()> {
        for (count, bits) in header.counts.into_iter().zip([5, 5, 4]) {
            self.put(count.into(), bits);
        }
        for &symbol in RUN_CODE_ORDER.iter().take(4 + usize::from(header.counts[2])) {
            self.put(header.run_code_lengths[symbol].into(), 3);
        }
        let codes = canonical_codes(&header.run_code_lengths)?;
        for &run in &header.runs {
            self.symbol(run, &codes, &header.run_code_lengths);
        }
        Ok(())
    }

    #[inline]
    fn symbol(&mut self, next: CodedSymbol, codes: &[u32], lengths: &[u8]) {
        let length = u32::from(lengths[next.symbol]);
        self.put(codes[next.symbol] | next.extra << length, length + next.extra_bits);
    }

    fn pad(&mut self) {
        self.put(0, (8 - self.bit_count) % 8);
    }

    #[inline]
    fn put(&mut self, value: u32, count: u32) {
        self.bits |= u64::from(value) << self.bit_count;
        self.bit_count += count;
        while self.bit_count >= 8 {
            self.bytes.push(self.bits as u8);
            self.bits >>= 8;
            self.bit_count -= 8;
        }
    }
}
