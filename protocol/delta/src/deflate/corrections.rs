//! Corrections: where a stream differs from what was predicted. `README.md` has their format.
//!
//! Corrections are plain bytes without positions, so that a patch can copy the new ones from the old ones. Those for
//! tokens are apart from those for blocks, because all borders of blocks move if the data grows.

use std::io::{self, Read, Write};

use super::predictor::{MatcherPreset, TokenPredictor};
use super::reader::BlockReader;
use super::writer::BlockWriter;
use super::{
    BlockKind, CodedSymbol, DeflateBlock, DeflateToken, DynamicHeader, END_OF_BLOCK, FIRST_DISTANCE, INVALID,
    MAX_BLOCK_TOKENS, RUN_CODE_ORDER, SYMBOLS, WINDOW_BYTES, huffman, require,
};
use crate::header::{read_varint, write_varint};

/// The first byte of a token's correction.
const LITERAL: u8 = 0;
const MATCH_BY_LENGTH: u8 = 1;
const MATCH_BY_DISTANCE: u8 = 2;
const FIRST_IMPROVING_MATCH: u8 = 3;

/// Flags in the first byte of a block's corrections, above its kind.
const IS_LAST: u8 = 4;
const BY_HEAP: u8 = 8;
/// A repetition may continue from the code lengths of literals to those of distances.
const JOINED_RUNS: u8 = 16;
const LISTED_RUNS: u8 = 32;

/// Writes the corrections for the tokens of the stream `compressed`, whose uncompressed data is `data`.
pub(crate) fn write_token_corrections(
    compressed: &mut dyn Read,
    data: &mut dyn Read,
    preset: MatcherPreset,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut blocks = BlockReader::new(compressed);
    let mut predictor = TokenPredictor::new(data, preset)?;
    let mut correction = Vec::new();
    let mut right = 0;
    while let Some(block) = blocks.next_block()? {
        let is_stored = block.kind == BlockKind::Stored;
        for token in block.tokens {
            if is_stored || predictor.predict()? == token {
                right += u64::from(!is_stored);
            } else {
                correction.clear();
                write_varint(&mut correction, std::mem::take(&mut right) + 1);
                describe_token(token, &predictor, &mut correction);
                out.write_all(&correction)?;
            }
            predictor.advance(token)?;
        }
    }
    out.write_all(&[0])
}

fn describe_token(token: DeflateToken, predictor: &TokenPredictor<'_>, out: &mut Vec<u8>) {
    let DeflateToken::Match { length, distance } = token else { return out.push(LITERAL) };
    let improving = predictor.improving_matches().position(|other| other == token);
    if let Some(byte) = improving.and_then(|index| FIRST_IMPROVING_MATCH.checked_add(index.try_into().ok()?)) {
        out.push(byte);
    } else if let Some(index) = predictor.matches_of_length(length).position(|other| other == token) {
        out.extend([MATCH_BY_LENGTH, (length - 3) as u8, index as u8]);
    } else {
        out.extend([MATCH_BY_DISTANCE, (length - 3) as u8, (distance >> 8) as u8, distance as u8]);
    }
}

/// The inverse of `describe_token`.
fn read_token(corrections: &mut dyn Read, predictor: &TokenPredictor<'_>) -> io::Result<DeflateToken> {
    let token = match read_byte(corrections)? {
        LITERAL => Some(predictor.literal()?),
        MATCH_BY_LENGTH => {
            let length = u16::from(read_byte(corrections)?) + 3;
            predictor.matches_of_length(length).nth(read_byte(corrections)?.into())
        }
        MATCH_BY_DISTANCE => {
            let length = u16::from(read_byte(corrections)?) + 3;
            let distance = u16::from_be_bytes([read_byte(corrections)?, read_byte(corrections)?]);
            (1..=WINDOW_BYTES).contains(&distance.into()).then_some(DeflateToken::Match { length, distance })
        }
        byte => predictor.improving_matches().nth((byte - FIRST_IMPROVING_MATCH).into()),
    };
    Ok(token.ok_or(INVALID)?)
}

/// Writes the corrections for the blocks of the stream `compressed`: where they end, and their codes.
pub(crate) fn write_block_corrections(compressed: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut blocks = BlockReader::new(compressed);
    while let Some(block) = blocks.next_block()? {
        let (flags, header_corrections) = match &block.kind {
            BlockKind::Dynamic(header) => describe_header(header, &frequencies(&block.tokens))?,
            BlockKind::Stored | BlockKind::Fixed => (0, Vec::new()),
        };
        let mut bytes = vec![block.kind.number() | flags | if block.is_last { IS_LAST } else { 0 }];
        if !block.is_last {
            write_varint(&mut bytes, block.tokens.len() as u64);
        }
        bytes.extend(header_corrections);
        out.write_all(&bytes)?;
    }
    Ok(())
}

fn frequencies(tokens: &[DeflateToken]) -> [u32; SYMBOLS] {
    let mut frequencies = [0; SYMBOLS];
    frequencies[END_OF_BLOCK] = 1;
    for token in tokens {
        token.for_each_symbol(|coded| frequencies[coded.symbol] += 1);
    }
    frequencies
}

/// Selects a part of a header.
type HeaderField = fn(&DynamicHeader) -> &[u8];
/// The number of fields that `predict_header` lets its caller correct.
const HEADER_FIELDS: usize = 4;

/// Predicts a header field by field. `correct` gets each prediction, before later ones are made from it.
fn predict_header(
    frequencies: &[u32; SYMBOLS],
    flags: u8,
    listed_runs: &[CodedSymbol],
    mut correct: impl FnMut(&mut [u8], HeaderField) -> io::Result<()>,
) -> io::Result<DynamicHeader> {
    let by_heap = flags & BY_HEAP != 0;
    let last_used = |lengths: &[u8]| lengths.iter().rposition(|&length| length > 0).unwrap_or(0) as u8;

    let mut code_lengths = [0; SYMBOLS];
    for alphabet in [0..FIRST_DISTANCE, FIRST_DISTANCE..SYMBOLS] {
        code_lengths[alphabet.clone()].copy_from_slice(&huffman::code_lengths(&frequencies[alphabet], 15, by_heap));
    }
    correct(&mut code_lengths, |header| &header.code_lengths)?;
    require(code_lengths.iter().all(|&length| length <= 15))?;

    let (literals, distances) = code_lengths.split_at(FIRST_DISTANCE);
    let mut counts = [last_used(&literals[END_OF_BLOCK..]), last_used(distances), 0];
    correct(&mut counts[..2], |header| &header.counts[..2])?;
    let literals = literals.get(..=END_OF_BLOCK + usize::from(counts[0])).ok_or(INVALID)?;
    let distances = distances.get(..=usize::from(counts[1])).ok_or(INVALID)?;
    let runs = match flags & (JOINED_RUNS | LISTED_RUNS) {
        0 => [huffman::runs(literals), huffman::runs(distances)].concat(),
        JOINED_RUNS => huffman::runs(&[literals, distances].concat()),
        _ => listed_runs.to_vec(),
    };

    let mut run_frequencies = [0; RUN_CODE_ORDER.len()];
    for run in &runs {
        *run_frequencies.get_mut(run.symbol).ok_or(INVALID)? += 1;
    }
    let mut run_code_lengths = [0; RUN_CODE_ORDER.len()];
    run_code_lengths.copy_from_slice(&huffman::code_lengths(&run_frequencies, 7, by_heap));
    correct(&mut run_code_lengths, |header| &header.run_code_lengths)?;
    counts[2] = last_used(&RUN_CODE_ORDER.map(|symbol| run_code_lengths[symbol])[3..]);
    correct(&mut counts[2..], |header| &header.counts[2..])?;
    Ok(DynamicHeader { code_lengths, counts, runs, run_code_lengths })
}

/// Returns the flags with which `header` needs the fewest corrections, and these corrections.
fn describe_header(header: &DynamicHeader, frequencies: &[u32; SYMBOLS]) -> io::Result<(u8, Vec<u8>)> {
    let mut best: Option<(u8, Vec<u8>)> = None;
    for flags in [BY_HEAP, JOINED_RUNS, JOINED_RUNS | BY_HEAP, 0, LISTED_RUNS] {
        let mut out = Vec::new();
        if flags == LISTED_RUNS {
            write_varint(&mut out, header.runs.len() as u64);
            for run in &header.runs {
                out.push(run.symbol as u8);
                out.extend((run.extra_bits > 0).then_some(run.extra as u8));
            }
        }
        let predicted = predict_header(frequencies, flags, &header.runs, |values, field| {
            let mut last = 0;
            for (number, (value, &real)) in (1..).zip(values.iter_mut().zip(field(header))) {
                if *value != real {
                    write_varint(&mut out, number - last);
                    out.push(real.wrapping_sub(*value));
                    *value = real;
                    last = number;
                }
            }
            out.push(0);
            Ok(())
        })?;
        if predicted == *header && out.len() == HEADER_FIELDS {
            return Ok((flags, out));
        }
        if predicted == *header && best.as_ref().is_none_or(|(_, best)| out.len() < best.len()) {
            best = Some((flags, out));
        }
    }
    Ok(best.ok_or(INVALID)?)
}

/// The inverse of `describe_header`.
fn read_header(corrections: &mut dyn Read, flags: u8, frequencies: &[u32; SYMBOLS]) -> io::Result<DynamicHeader> {
    let mut runs = Vec::new();
    if flags & LISTED_RUNS != 0 {
        let count = read_varint(corrections)?;
        require(count <= SYMBOLS as u64)?;
        for _ in 0..count {
            let symbol = read_byte(corrections)?;
            runs.push(CodedSymbol::run(symbol, if symbol > 15 { read_byte(corrections)? } else { 0 }));
        }
    }
    predict_header(frequencies, flags, &runs, |values, _| {
        let mut values = values.iter_mut();
        while let Some(skipped) = read_varint(corrections)?.checked_sub(1) {
            let value = values.nth(skipped as usize).ok_or(INVALID)?;
            *value = value.wrapping_add(read_byte(corrections)?);
        }
        Ok(())
    })
}

/// Writes the stream that has the uncompressed `data` and these corrections. Reads only the corrections of this stream.
/// Wrong corrections give an error or other bytes.
pub(crate) fn recompress(
    data: &mut dyn Read,
    preset: MatcherPreset,
    token_corrections: &mut dyn Read,
    block_corrections: &mut dyn Read,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut predictor = TokenPredictor::new(data, preset)?;
    let mut writer = BlockWriter::default();
    // The number of tokens up to and including the next wrong one; 0 if all further predictions are right.
    let mut until_wrong = read_varint(token_corrections)?;
    loop {
        let flags = read_byte(block_corrections)?;
        let kind = flags % IS_LAST;
        let is_last = flags & IS_LAST != 0;
        let count = if is_last { None } else { Some(read_varint(block_corrections)?) };
        let mut tokens = Vec::new();
        while count.map_or(!predictor.is_at_end(), |count| (tokens.len() as u64) < count) {
            require(tokens.len() < MAX_BLOCK_TOKENS)?;
            let mut token = if kind == 0 { predictor.literal()? } else { predictor.predict()? };
            if kind != 0 && until_wrong > 0 {
                until_wrong -= 1;
                if until_wrong == 0 {
                    token = read_token(token_corrections, &predictor)?;
                    until_wrong = read_varint(token_corrections)?;
                }
            }
            predictor.advance(token)?;
            tokens.push(token);
        }
        let kind = match kind {
            0 => BlockKind::Stored,
            1 => BlockKind::Fixed,
            2 => BlockKind::Dynamic(Box::new(read_header(block_corrections, flags, &frequencies(&tokens))?)),
            _ => return Err(INVALID.into()),
        };
        writer.write(&DeflateBlock { kind, is_last, tokens }, out)?;
        if is_last {
            return require(until_wrong == 0);
        }
    }
}

fn read_byte(corrections: &mut dyn Read) -> io::Result<u8> {
    let mut byte = [0];
    corrections.read_exact(&mut byte)?;
    Ok(byte[0])
}
