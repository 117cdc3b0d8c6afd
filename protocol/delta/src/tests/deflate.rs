//! Single deflate streams: they come back from their data and corrections, and the predictions never change.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use proptest::prelude::*;

use super::compressed::{OLD, mutate, mutations, text};
use super::programs::noise;
use crate::deflate::{self, MatcherPreset};

/// The corrections of a last block whose codes are as zlib makes them.
const PREDICTED_BLOCK: [u8; 5] = [14, 0, 0, 0, 0];

fn compressed_length(stream: &[u8]) -> Option<usize> {
    deflate::stream_lengths(&mut &*stream).ok().map(|lengths| lengths.compressed as usize)
}

/// Without corrections, the predictor is a compressor. The data is longer than its buffer. The part with few letters has
/// so many matches that each limit of a search counts.
#[test]
fn the_predictions_of_each_preset_never_change() {
    let few_letters = (0..12_000).map(|seed| b"aaaaaaaq"[noise(seed) as usize % 8]);
    let data: Vec<u8> = text(540_000, 0).into_iter().chain(few_letters).collect();
    let hashes = MatcherPreset::all().map(|preset| {
        let stream = recompress(&[data.clone(), vec![0], PREDICTED_BLOCK.to_vec()], preset).expect("a stream");
        let mut inflated = Vec::new();
        DeflateDecoder::new(&stream[..]).read_to_end(&mut inflated).expect("a valid stream");
        assert!(inflated == data, "{preset:?} writes other data");
        blake3::hash(&stream).to_hex()[..8].to_owned()
    });
    let recorded = ["dfb92f7a", "e7595f29", "e788c4ce", "45f66edd", "b7f9f146", "e560c258", "da741906", "d367bcf9"];
    assert_eq!(hashes.collect::<Vec<_>>(), recorded);
}

/// The recorded patch uses only some presets.
#[test]
fn the_corrections_of_each_preset_never_change() {
    let go_stream =
        &OLD[OLD.windows(10).position(|bytes| bytes == b"\x1f\x8b\x08\0\0\0\0\0\0\xff").expect("Go's") + 10..];
    let mut hash = blake3::Hasher::new();
    let mut data = Vec::new();
    deflate::inflate(&mut &*go_stream, &mut data).expect("a stream");
    for preset in MatcherPreset::all() {
        deflate::write_token_corrections(&mut &*go_stream, &mut &*data, preset, &mut hash).expect("a stream");
    }
    assert_eq!(&hash.finalize().to_hex()[..16], "239a814eab20655c");
}

#[test]
fn a_block_of_too_many_tokens_is_refused() {
    // Each pair makes the next token a literal.
    let literals = |count: usize| [vec![7; count], [[1, 0].repeat(count), vec![0]].concat(), vec![5]];
    let preset = MatcherPreset::all().last().expect("a preset");
    let largest = recompress(&literals(1 << 20), preset).expect("the largest block");
    assert_eq!(compressed_length(&largest), Some(largest.len()));
    let refused = recompress(&literals((1 << 20) + 1), preset).expect_err("too many");
    assert_eq!(refused.kind(), deflate::INVALID);
}

/// A stream of several blocks and kinds.
fn stream() -> impl Strategy<Value = Vec<u8>> {
    (prop::collection::vec((101..3000usize, any::<bool>()), 0..4), 0..10u32).prop_map(|(parts, level)| {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(level));
        for (length, is_text) in parts {
            encoder.write_all(&if is_text { text(length, 0) } else { vec![7; length] }).expect("memory");
            encoder.flush().expect("memory");
        }
        encoder.finish().expect("memory")
    })
}

/// The data of a stream, and both kinds of corrections.
fn take_apart(stream: &[u8], preset: MatcherPreset) -> [Vec<u8>; 3] {
    let [mut data, mut tokens, mut blocks] = [Vec::new(), Vec::new(), Vec::new()];
    deflate::inflate(&mut &*stream, &mut data).expect("a stream");
    deflate::write_token_corrections(&mut &*stream, &mut &*data, preset, &mut tokens).expect("a stream");
    deflate::write_block_corrections(&mut &*stream, &mut blocks).expect("a stream");
    [data, tokens, blocks]
}

fn recompress([data, tokens, blocks]: &[Vec<u8>; 3], preset: MatcherPreset) -> std::io::Result<Vec<u8>> {
    let mut stream = Vec::new();
    deflate::recompress(&mut &**data, preset, &mut &**tokens, &mut &**blocks, &mut stream).map(|()| stream)
}

fn preset() -> impl Strategy<Value = MatcherPreset> {
    prop::sample::select(MatcherPreset::all().collect::<Vec<_>>())
}

proptest! {
    /// Mutations make streams that no compressor writes.
    #[test]
    fn every_stream_that_is_accepted_comes_back(stream in stream(), preset in preset(), mutations in mutations()) {
        prop_assert_eq!(compressed_length(&stream), Some(stream.len()));
        let mut mutated = stream.clone();
        mutate(&mut mutated, &mutations);
        for stream in [stream, mutated] {
            if let Some(length) = compressed_length(&stream) {
                prop_assert_eq!(&recompress(&take_apart(&stream, preset), preset)?, &stream[..length]);
            }
        }
    }

    #[test]
    fn hostile_corrections_never_panic(stream in stream(), preset in preset(), part in 1..3usize, mutations in mutations()) {
        let mut parts = take_apart(&stream, preset);
        mutate(&mut parts[part], &mutations);
        let _ = recompress(&parts, preset);
    }
}
