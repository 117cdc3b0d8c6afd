//! Patches that see through compressed files.
//!
//! `tests/vectors/old` and `new` hold the same streams, each with one more line in `new`: a zip file with a gzip file in
//! it, gzip by Go, by libdeflate and by `gzip -1`, zlib with fixed codes, and xz. `patch` is between them, and never
//! changes.

use std::io::{Cursor, Read, Write};

use flate2::Compression;
use flate2::write::{DeflateEncoder, GzEncoder};
use liblzma::read::XzEncoder;
use liblzma::stream::{Check, Filters, LzmaOptions, Stream};
use proptest::prelude::*;

use super::programs::{Architecture, Program, noise};
use super::trees::{Files, Received, random_bytes};
use crate::DeltaError;
use crate::deflate::{self, MatcherPreset};
use crate::header::ImageHeader;
use crate::tree::{self, CreateLimits, RecompressingPatch, TemporarySpace, TreeDiff};

const OLD: &[u8] = include_bytes!("../../tests/vectors/old");
const NEW: &[u8] = include_bytes!("../../tests/vectors/new");
const PATCH: &[u8] = include_bytes!("../../tests/vectors/patch");

/// The magic bytes and the hash at the start of a patch.
const HEAD_BYTES: usize = 36;

fn one_file(content: &[u8]) -> Files {
    Files::default().add("file", 1, content.to_vec())
}

fn space(max_bytes: u64) -> TemporarySpace<'static> {
    TemporarySpace::new(Cursor::new(Vec::new()), max_bytes, &|| true)
}

fn create(old: &Files, new: &Files) -> RecompressingPatch {
    let (limits, space) = (CreateLimits::with_threads(1), space(u64::MAX));
    let create =
        old.with_tree(|old| new.with_tree(|new| TreeDiff::new(old, new)?.create_recompressing(limits, &space)));
    create.expect("a patch")
}

fn apply(old: &Files, patch: &[u8], space: &TemporarySpace<'_>) -> Result<Files, DeltaError> {
    let mut received = Received::new(old);
    old.with_tree(|old| tree::apply(old, Cursor::new(patch), &mut received, space))?;
    Ok(received.files)
}

/// Checks that a patch restores the new tree, in exactly the space that it states. Returns its size.
fn checked_size(old: &Files, new: &Files) -> usize {
    let RecompressingPatch { bytes, temporary_bytes, .. } = create(old, new);
    let patch = bytes.expect("a stream has changed");
    assert!(apply(old, &patch, &space(temporary_bytes)).expect("a valid patch") == *new, "another tree");
    assert!(apply(old, &patch, &space(temporary_bytes - 1)).is_err(), "it exceeds its space");
    patch.len()
}

/// Words in random order, and in version 1 a new line near the start.
fn text(length: usize, version: usize) -> Vec<u8> {
    let words = (0..).flat_map(|seed| format!("{:x} ", noise(noise(seed) % 3000)).into_bytes());
    let mut text: Vec<u8> = words.take(length).collect();
    text.splice(100..100, b"a new line\n".repeat(version));
    text
}

fn gzip(data: &[u8], level: u32) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(level));
    encoder.write_all(data).expect("memory");
    encoder.finish().expect("memory")
}

fn xz(data: &[u8], options: &LzmaOptions) -> Vec<u8> {
    let stream = Stream::new_stream_encoder(Filters::new().lzma2(options), Check::Crc64).expect("valid options");
    let mut compressed = Vec::new();
    XzEncoder::new_stream(data, stream).read_to_end(&mut compressed).expect("memory");
    compressed
}

#[test]
fn a_recorded_patch_still_applies() {
    assert!(apply(&one_file(OLD), PATCH, &space(1 << 20)).expect("a valid patch") == one_file(NEW));
}

/// The recorded patch uses only some presets.
#[test]
fn the_predictions_of_each_preset_never_change() {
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
fn a_line_in_the_streams_of_many_compressors_costs_little() {
    let size = checked_size(&one_file(OLD), &one_file(NEW));
    assert!(size < NEW.len() / 8, "{size} bytes");
}

/// This compressor is none of those that the predictor imitates, so it needs the old corrections. The data is longer
/// than the buffers.
#[test]
fn a_line_in_a_large_gzip_file_costs_little() {
    for level in [0, 2, 6] {
        let [old, new] = [0, 1].map(|version| gzip(&text(700_000, version), level));
        let size = checked_size(&one_file(&old), &one_file(&new));
        assert!(size < new.len() / 100, "level {level}: {size} of {} bytes", new.len());
    }
}

#[test]
fn streams_are_seen_three_deep_and_beside_other_entries() {
    let options = LzmaOptions::new_preset(1).expect("a preset");
    let [old, new] = [0, 1].map(|version| {
        let layer = [&random_bytes(1000)[..], &gzip(&text(50_000, version), 6)].concat();
        Files::default()
            .add("a-plain", 1, text(1000, version))
            .add("b-deep", 1, gzip(&xz(&layer, &options), 6))
            .add_other("c-directory", tree::EntryKind::Directory)
            .add("d-same", 1, gzip(&text(2000, 0), 6))
            .add("e-shallow", 1, gzip(&text(30_000, version), 9))
    });
    let size = checked_size(&old, &new);
    assert!(size < 1500, "{size} bytes");
}

#[test]
fn a_new_package_is_made_from_the_older_one_that_stays() {
    let old = Files::default().add("app-1.0.gz", 1, gzip(&text(100_000, 0), 6));
    let size = checked_size(&old, &old.clone().add("app-1.1.gz", 2, gzip(&text(100_000, 1), 6)));
    assert!(size < 800, "{size} bytes");
}

#[test]
fn programs_in_a_compressed_archive_are_patched_as_programs() {
    let program = || Program::new(Architecture::X86, 1500);
    let archive = |program: Program| one_file(&gzip(&[&b"a header"[..], &program.file(), b"more"].concat(), 0));
    let size = checked_size(&archive(program()), &archive(program().with_longer(3)));
    assert!(size < 900, "{size} bytes");
}

#[test]
fn streams_that_both_trees_have_are_not_decompressed() {
    let [old, new] = [0, 1].map(|version| one_file(&[text(1000, version), gzip(&text(5000, 0), 6)].concat()));
    assert!(create(&old, &new).bytes.is_none());
}

#[test]
fn files_that_cannot_be_recompressed_are_named() {
    let mut unusual = LzmaOptions::new_preset(1).expect("a preset");
    unusual.position_bits(0);
    let zstd = b"\x28\xb5\x2f\xfd";
    let new = Files::default()
        .add("package", 1, [&b"a header"[..], zstd, &random_bytes(10_000)].concat())
        .add("only mentions it", 1, [&zstd[..], &text(10_000, 0)].concat())
        .add("unusual", 1, xz(&text(10_000, 0), &unusual));
    let made = create(&Files::default(), &new);
    assert_eq!(made.opaque_files.into_keys().collect::<Vec<_>>(), [0, 2]);
    assert!(made.bytes.is_none());
}

#[test]
fn cancelled_work_ends() {
    let space = TemporarySpace::new(Cursor::new(Vec::new()), u64::MAX, &|| false);
    assert!(apply(&one_file(OLD), PATCH, &space).is_err());
}

/// Splits a patch into its parameters and what follows them.
fn split(patch: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut rest = &patch[HEAD_BYTES..];
    let length = ImageHeader::read(&mut rest).expect("a header").data_length() as usize;
    (super::patched(&[], &patch[HEAD_BYTES..]).expect("parameters"), &rest[length..])
}

fn mutations() -> impl Strategy<Value = Vec<(prop::sample::Index, u8)>> {
    prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..4u8, any::<u8>()]), 1..4)
}

fn mutate(bytes: &mut [u8], mutations: &[(prop::sample::Index, u8)]) {
    for (at, value) in mutations {
        *at.get_mut(bytes) = *value;
    }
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
        prop_assert_eq!(deflate::compressed_length(&mut &*stream).ok(), Some(stream.len() as u64));
        let mut mutated = stream.clone();
        mutate(&mut mutated, &mutations);
        for stream in [stream, mutated] {
            if let Ok(length) = deflate::compressed_length(&mut &*stream) {
                prop_assert_eq!(&recompress(&take_apart(&stream, preset), preset)?, &stream[..length as usize]);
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

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A hostile publisher writes the right hash for each image, so mutating the bytes of a patch does not get this far.
    #[test]
    fn hostile_parameters_give_an_error_or_the_right_files(mutations in mutations()) {
        let (mut parameters, images) = split(PATCH);
        mutate(&mut parameters, &mutations);
        let patch = [&PATCH[..HEAD_BYTES], &super::create(&[], &parameters), images].concat();
        if let Ok(files) = apply(&one_file(OLD), &patch, &space(1 << 20)) {
            prop_assert!(files == one_file(NEW));
        }
    }

    #[test]
    fn a_hostile_decompressed_tree_gives_an_error_or_the_right_files(
        file in 0..3usize, mutations in mutations(), cut in prop::option::of(any::<prop::sample::Index>())
    ) {
        static HONEST: std::sync::LazyLock<Vec<u8>> =
            std::sync::LazyLock::new(|| create(&Files::default(), &one_file(NEW)).bytes.expect("streams"));
        let images = split(&HONEST).1;
        // The images are a plain patch, from two empty files of corrections.
        let old = Files::default().add_without_metadata(vec![]).add_without_metadata(vec![]);
        let mut files = apply(&old, &[b"udt\x03", images].concat(), &space(0)).expect("a plain patch").into_contents();
        mutate(&mut files[file], &mutations);
        let length = files[file].len();
        files[file].truncate(cut.map_or(length, |cut| 1 + cut.index(length)));
        let new = files.into_iter().fold(Files::default(), |tree, content| tree.add("file", 1, content));
        let plain = old.with_tree(|old| new.with_tree(|new| tree::create(old, new, 1))).expect("a patch");
        let patch = [&HONEST[..HONEST.len() - images.len()], &plain[4..]].concat();
        if let Ok(files) = apply(&Files::default(), &patch, &space(1 << 20)) {
            prop_assert!(files == one_file(NEW));
        }
    }
}
