//! Predicts the tokens of a stream from its uncompressed data. Every result of this file is part of the format.
//!
//! The predictor is a compressor with hash chains and lazy matching, as most real ones are. A prediction depends only on
//! the data near it. So where two versions of the data are equal, the same predictions are wrong in the same way, and
//! the new corrections can be copied from the old ones.

use std::io::{self, Read};

use super::{DeflateToken, MAX_MATCH_BYTES, MIN_MATCH_BYTES, WINDOW_BYTES, require};

/// The compressor that a prediction imitates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MatcherPreset(u8);

impl MatcherPreset {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..PRESETS.len() as u8).map(Self)
    }

    pub(crate) fn number(self) -> u8 {
        self.0
    }
}

#[derive(Clone, Copy)]
struct MatcherSettings {
    /// Number of bytes that are hashed, and so the length of the shortest match: 3 or 4.
    hashed_bytes: usize,
    hash_bits: usize,
    /// After a match of this length, the search at the next byte takes a quarter of the steps.
    good_length: usize,
    /// After a match of this length, there is no search at the next byte.
    lazy_length: usize,
    /// A match of this length ends the search.
    nice_length: usize,
    max_steps: usize,
}

/// The fields of `MatcherSettings`, in their order.
const PRESETS: [[usize; 6]; 8] = [
    [3, 15, 8, 16, 128, 128],     // zlib, gzip and Java, level 6
    [3, 15, 32, 258, 258, 4096],  // the same, level 9
    [3, 16, 8, 16, 128, 128],     // zlib with most memory, level 6
    [4, 17, 259, 16, 128, 128],   // Go, level 6
    [4, 17, 259, 258, 258, 4096], // Go, level 9
    [4, 16, 0, 0, 128, 128],      // without lazy matching
    [4, 16, 0, 0, 32, 2],         // with little search
    [3, 15, 0, 0, 8, 4],          // zlib, level 1
];

/// Number of earlier positions among which a correction can name a match by its index.
const CORRECTION_STEPS: usize = 256;

/// Number of positions for which the hash chains are kept.
const CHAIN_POSITIONS: usize = 2 * WINDOW_BYTES;
/// Number of bytes after the position that are in memory. Enough for a search at the next byte.
const LOOKAHEAD_BYTES: usize = 2 * MAX_MATCH_BYTES;
/// Number of bytes that are read at once.
const READ_BYTES: usize = 8 * CHAIN_POSITIONS;

pub(super) struct TokenPredictor<'a> {
    settings: MatcherSettings,
    /// The data that is not in `data` yet; `None` after its end.
    source: Option<&'a mut dyn Read>,
    /// The data around `position`. All positions count from its start.
    data: Vec<u8>,
    position: usize,
    /// For each hash its last position, and for each position the one before with the same hash. Both plus 1; 0 is none.
    heads: Vec<u32>,
    chains: Vec<u32>,
    /// The first position that is not in the chains.
    unhashed: usize,
    /// The match at the next byte, if it was better than that at `position`.
    deferred: Option<DeflateToken>,
    /// The match at `position`, if the prediction before has found it already.
    found: Option<DeflateToken>,
}

impl<'a> TokenPredictor<'a> {
    pub(super) fn new(source: &'a mut dyn Read, preset: MatcherPreset) -> io::Result<Self> {
        let [hashed_bytes, hash_bits, good_length, lazy_length, nice_length, max_steps] =
            PRESETS[usize::from(preset.0)];
        let mut predictor = Self {
            settings: MatcherSettings { hashed_bytes, hash_bits, good_length, lazy_length, nice_length, max_steps },
            source: Some(source),
            data: Vec::new(),
            position: 0,
            heads: vec![0; 1 << hash_bits],
            chains: vec![0; CHAIN_POSITIONS],
            // zlib never matches the first byte.
            unhashed: usize::from(hashed_bytes == 3),
            deferred: None,
            found: None,
        };
        predictor.read_more()?;
        Ok(predictor)
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.position == self.data.len()
    }

    /// The byte at the position. Fails at the end of the data.
    pub(super) fn literal(&self) -> io::Result<DeflateToken> {
        require(!self.is_at_end())?;
        Ok(DeflateToken::Literal(self.data[self.position]))
    }

    /// Moves the position behind `token`. Fails if the data ends before.
    pub(super) fn advance(&mut self, token: DeflateToken) -> io::Result<()> {
        require(token.length() <= self.data.len() - self.position)?;
        self.position += token.length();
        let deferred = self.deferred.take();
        self.found = if token.length() == 1 { deferred } else { None };
        if self.data.len() - self.position < LOOKAHEAD_BYTES { self.read_more() } else { Ok(()) }
    }

    /// Drops the data that no match can reach, and reads on.
    fn read_more(&mut self) -> io::Result<()> {
        let Some(source) = self.source.take() else { return Ok(()) };
        // A multiple of the size of `chains`, so that its entries stay in place.
        let dropped = self.position.saturating_sub(WINDOW_BYTES) / CHAIN_POSITIONS * CHAIN_POSITIONS;
        if dropped > 0 {
            self.hash_through(self.position);
            for entry in self.heads.iter_mut().chain(&mut self.chains) {
                *entry = entry.saturating_sub(dropped as u32);
            }
            self.data.drain(..dropped);
            self.position -= dropped;
            self.unhashed -= dropped;
        }
        if source.take(READ_BYTES as u64).read_to_end(&mut self.data)? == READ_BYTES {
            self.source = Some(source);
        }
        Ok(())
    }

    /// Predicts the token at the position. Fails at the end of the data.
    pub(super) fn predict(&mut self) -> io::Result<DeflateToken> {
        let literal = self.literal()?;
        let Some(here) = self.found.or_else(|| self.longest_match(self.position, 0)) else { return Ok(literal) };
        if here.length() < self.settings.lazy_length {
            self.deferred = self.longest_match(self.position + 1, here.length());
        }
        Ok(if self.deferred.is_some() { literal } else { here })
    }

    /// The matches at the position that are longer than all nearer ones. Valid after `predict`.
    pub(super) fn improving_matches(&self) -> impl Iterator<Item = DeflateToken> {
        self.longer_matches(self.position, MIN_MATCH_BYTES - 1, CORRECTION_STEPS, WINDOW_BYTES)
    }

    /// The matches of `length` bytes at the position, the nearest first. Valid after `predict`.
    pub(super) fn matches_of_length(&self, length: u16) -> impl Iterator<Item = DeflateToken> {
        let at = self.position;
        let candidates = self.candidates(at, WINDOW_BYTES).take(CORRECTION_STEPS);
        candidates
            .filter(move |&from| self.match_length(from, at) >= length.into())
            .map(move |from| DeflateToken::Match { length, distance: (at - from) as u16 })
    }

    /// The match that the compressor finds at `at`, if it has more than `to_beat` bytes.
    fn longest_match(&mut self, at: usize, to_beat: usize) -> Option<DeflateToken> {
        self.hash_through(at);
        let MatcherSettings { hashed_bytes, good_length, lazy_length, nice_length, max_steps, .. } = self.settings;
        let steps = if to_beat >= good_length.max(1) { max_steps / 4 } else { max_steps };
        // zlib keeps the end of its window for the bytes ahead.
        let window = if hashed_bytes == 3 { WINDOW_BYTES - 262 } else { WINDOW_BYTES };
        let mut best = None;
        for token in self.longer_matches(at, to_beat.max(hashed_bytes - 1), steps, window) {
            best = Some(token);
            if token.length() >= nice_length.min(self.data.len() - at) {
                break;
            }
        }
        // The shortest match from far away takes more bits than its literals.
        let is_costly = matches!(best, Some(DeflateToken::Match { length, distance: 4097.. }) if usize::from(length) == hashed_bytes);
        if !is_costly || lazy_length == 0 { best } else { None }
    }

    /// Each match at `at` that is longer than `best` and than all nearer ones.
    fn longer_matches(
        &self,
        at: usize,
        mut best: usize,
        steps: usize,
        window: usize,
    ) -> impl Iterator<Item = DeflateToken> {
        self.candidates(at, window).take(steps).filter_map(move |from| {
            if *self.data.get(at + best)? != self.data[from + best] {
                return None;
            }
            best = Some(self.match_length(from, at)).filter(|&length| length > best)?;
            Some(DeflateToken::Match { length: best as u16, distance: (at - from) as u16 })
        })
    }

    /// Earlier positions with the hash of `at`, the nearest first.
    fn candidates(&self, at: usize, window: usize) -> impl Iterator<Item = usize> {
        let before = move |position: &usize| {
            (self.chains[position % CHAIN_POSITIONS] as usize).checked_sub(1).filter(|from| at - from <= window)
        };
        std::iter::successors(before(&at), before)
    }

    fn match_length(&self, from: usize, at: usize) -> usize {
        let old = &self.data[from..];
        let new = &self.data[at..self.data.len().min(at + MAX_MATCH_BYTES)];
        let words = old.as_chunks::<8>().0.iter().zip(new.as_chunks::<8>().0).take_while(|(a, b)| a == b).count();
        8 * words + old[8 * words..].iter().zip(&new[8 * words..]).take_while(|(a, b)| a == b).count()
    }

    /// Adds all positions up to `last` to the chains.
    fn hash_through(&mut self, last: usize) {
        let MatcherSettings { hashed_bytes, hash_bits, .. } = self.settings;
        let shift = hash_bits.div_ceil(3);
        for at in self.unhashed..=last {
            let hash = match self.data.get(at..at + hashed_bytes) {
                Some(&[a, b, c]) => {
                    ((u32::from(a) << shift ^ u32::from(b)) << shift ^ u32::from(c)) & ((1 << hash_bits) - 1)
                }
                Some(&[a, b, c, d]) => u32::from_be_bytes([a, b, c, d]).wrapping_mul(0x1e35_a7bd) >> (32 - hash_bits),
                _ => 0,
            };
            self.chains[at % CHAIN_POSITIONS] = std::mem::replace(&mut self.heads[hash as usize], at as u32 + 1);
        }
        self.unhashed = self.unhashed.max(last + 1);
    }
}
