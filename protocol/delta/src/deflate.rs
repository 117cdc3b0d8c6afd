//! Deflate streams (RFC 1951), taken apart so that the very same bits can be written again.
//!
//! Example: `abcabcabc` may be three literals and a match of length 6 at distance 3, in one block with fixed codes.
//! Another compressor decides otherwise. So a stream is its uncompressed data, and the decisions of its compressor.
//!
//! | module | does |
//! |---|---|
//! | `reader`, `writer` | bits to blocks of tokens, and back |
//! | `predictor` | predicts the tokens from the data |
//! | `huffman` | predicts the codes of a block from its tokens |
//! | `corrections` | records where these predictions are wrong |

mod corrections;
mod huffman;
mod predictor;
mod reader;
mod writer;

use std::io;

pub(crate) use corrections::{recompress, write_block_corrections, write_token_corrections};
pub(crate) use predictor::MatcherPreset;
pub(crate) use reader::{inflate, stream_lengths};

/// Maximum distance of a match, in bytes.
const WINDOW_BYTES: usize = 32 << 10;
const MIN_MATCH_BYTES: usize = 3;
const MAX_MATCH_BYTES: usize = 258;

/// Maximum number of tokens in a block. Bounds the memory for one block to 6 MiB. Zopfli writes up to 1,000,000.
const MAX_BLOCK_TOKENS: usize = 1 << 20;

/// Symbols of both alphabets share one array: literals, the end of a block, lengths, and then distances.
const END_OF_BLOCK: usize = 256;
const FIRST_DISTANCE: usize = 288;
const SYMBOLS: usize = FIRST_DISTANCE + 32;

/// The order in which a header has the lengths of the code for runs (RFC 1951, 3.2.7).
const RUN_CODE_ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeflateToken {
    Literal(u8),
    Match { length: u16, distance: u16 },
}

/// A symbol, and the extra bits that follow its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CodedSymbol {
    symbol: usize,
    extra_bits: u32,
    extra: u32,
}

impl DeflateToken {
    /// The number of uncompressed bytes that the token stands for.
    fn length(self) -> usize {
        if let Self::Match { length, .. } = self { length.into() } else { 1 }
    }

    /// Passes the token's one or two symbols to `visit` (RFC 1951, 3.2.5).
    fn for_each_symbol(self, mut visit: impl FnMut(CodedSymbol)) {
        // Each number of extra bits has 2^`group_bits` symbols.
        let coded = |first: usize, value: u32, group_bits: u32| {
            let extra_bits = (value >> group_bits | 1).ilog2();
            let symbol = first + ((extra_bits << group_bits) + (value >> extra_bits)) as usize;
            CodedSymbol { symbol, extra_bits, extra: value & ((1 << extra_bits) - 1) }
        };
        match self {
            Self::Literal(byte) => visit(CodedSymbol::plain(byte.into())),
            Self::Match { length, distance } => {
                let is_longest = usize::from(length) == MAX_MATCH_BYTES;
                visit(if is_longest { CodedSymbol::plain(285) } else { coded(257, u32::from(length) - 3, 2) });
                visit(coded(FIRST_DISTANCE, u32::from(distance) - 1, 1));
            }
        }
    }
}

impl CodedSymbol {
    fn plain(symbol: usize) -> Self {
        Self { symbol, extra_bits: 0, extra: 0 }
    }

    /// A symbol of the code for runs: a code length, or from 16 on a repetition.
    fn run(symbol: u8, extra: u8) -> Self {
        let extra_bits = match symbol {
            16 => 2,
            17 => 3,
            18 => 7,
            _ => 0,
        };
        Self { symbol: symbol.into(), extra_bits, extra: extra.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum BlockKind {
    Stored,
    Fixed,
    Dynamic(Box<DynamicHeader>),
}

impl BlockKind {
    /// The field BTYPE.
    fn number(&self) -> u8 {
        match self {
            Self::Stored => 0,
            Self::Fixed => 1,
            Self::Dynamic(_) => 2,
        }
    }

    /// The length of each symbol's code.
    fn code_lengths(&self) -> [u8; SYMBOLS] {
        if let Self::Dynamic(header) = self {
            return header.code_lengths;
        }
        std::array::from_fn(|symbol| match symbol {
            144..256 => 9,
            256..280 => 7,
            FIRST_DISTANCE.. => 5,
            _ => 8,
        })
    }
}

/// The Huffman codes of a block, as its compressor wrote them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DynamicHeader {
    code_lengths: [u8; SYMBOLS],
    /// The fields HLIT, HDIST and HCLEN.
    counts: [u8; 3],
    /// `code_lengths`, coded with repetitions.
    runs: Vec<CodedSymbol>,
    run_code_lengths: [u8; RUN_CODE_ORDER.len()],
}

/// A block. The bytes of a stored block are literals.
#[derive(Clone, Debug)]
struct DeflateBlock {
    kind: BlockKind,
    is_last: bool,
    tokens: Vec<DeflateToken>,
}

/// The canonical code of each symbol, with its first bit lowest (RFC 1951, 3.2.2).
fn canonical_codes(lengths: &[u8]) -> io::Result<Vec<u32>> {
    let mut next = [0u32; 17];
    for &length in lengths.iter().filter(|&&length| length > 0) {
        *next.get_mut(usize::from(length) + 1).ok_or(INVALID)? += 2;
    }
    for length in 2..next.len() {
        next[length] += 2 * next[length - 1];
    }
    let mut codes = vec![0; lengths.len()];
    for (code, &length) in codes.iter_mut().zip(lengths).filter(|(_, length)| **length > 0) {
        let next = &mut next[usize::from(length)];
        require(*next >> length == 0)?;
        *code = next.reverse_bits() >> (32 - length);
        *next += 1;
    }
    Ok(codes)
}

/// The error for a stream or for corrections that break a rule.
pub(crate) const INVALID: io::ErrorKind = io::ErrorKind::InvalidData;

pub(crate) fn require(condition: bool) -> io::Result<()> {
    if condition { Ok(()) } else { Err(INVALID.into()) }
}
