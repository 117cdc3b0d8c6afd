//! Patches that see through compressed files.
//!
//! `tests/vectors/old` and `new` hold the same streams, each with one more line in `new`: a zip file with a gzip file in
//! it, gzip by Go, by libdeflate and by `gzip -1`, zlib with fixed codes, and xz. `patch` is between them, and never
//! changes.

use std::io::{self, Cursor, ErrorKind, Read, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use liblzma::read::XzEncoder;
use liblzma::stream::{Check, Filters, LzmaOptions, Stream};
use proptest::prelude::*;

use super::programs::{Architecture, Program, noise};
use super::trees::{Files, Received, random_bytes};
use crate::DeltaError;
use crate::codec::{Lzma2Settings, StreamCodec};
use crate::header::{ImageHeader, write_varint};
use crate::tree::{self, CreateLimits, RecompressingPatch, TemporarySpace, TreeDiff};

pub(super) const OLD: &[u8] = include_bytes!("../../tests/vectors/old");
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
    create_saving(old, new, 0)
}

fn create_saving(old: &Files, new: &Files, min_bytes: u64) -> RecompressingPatch {
    let limits = CreateLimits::with_threads(1);
    let space = space(u64::MAX);
    let create = old
        .with_tree(|old| new.with_tree(|new| TreeDiff::new(old, new)?.create_recompressing(limits, &space, min_bytes)));
    create.expect("a patch")
}

fn apply(old: &Files, patch: &[u8], space: &TemporarySpace<'_>) -> Result<Files, DeltaError> {
    let mut received = Received::new(old);
    old.with_tree(|old| tree::apply(old, Cursor::new(patch), &mut received, space))?;
    Ok(received.files)
}

fn io_error(result: Result<Files, DeltaError>) -> Option<ErrorKind> {
    let (DeltaError::Read(error) | DeltaError::Write(error)) = result.err()? else { return None };
    Some(error.kind())
}

/// Checks that a patch restores the new tree, in exactly the space that it states. Returns its size.
fn checked_size(old: &Files, new: &Files) -> usize {
    let RecompressingPatch { bytes, temporary_bytes, .. } = create(old, new);
    let patch = bytes.expect("a stream has changed");
    assert!(apply(old, &patch, &space(temporary_bytes)).expect("a valid patch") == *new, "another tree");
    assert_eq!(io_error(apply(old, &patch, &space(temporary_bytes - 1))), Some(ErrorKind::QuotaExceeded));
    patch.len()
}

/// Words in random order, and in version 1 a new line near the start.
pub(super) fn text(length: usize, version: usize) -> Vec<u8> {
    let word = |number: u32| (0..8).map(move |digit| b"0123456789abcdef"[(number >> (4 * digit)) as usize % 16]);
    let words = (0..).flat_map(|seed| word(noise(noise(seed) % 3000)).chain(*b" "));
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

#[test]
fn a_line_in_the_streams_of_many_compressors_costs_little() {
    let size = checked_size(&one_file(OLD), &one_file(NEW));
    assert!(size < NEW.len() / 8, "{size} bytes");
}

#[test]
fn no_patch_is_made_that_cannot_save_enough() {
    let unchanged = gzip(&text(50_000, 0), 6);
    let [old, new] = [0, 1].map(|version| gzip(&text(5000, version), 6));
    let changed_bytes = new.len() as u64;
    let [old, new] = [old, new].map(|changed| one_file(&[changed, unchanged.clone()].concat()));
    assert!(create_saving(&old, &new, changed_bytes / 2).bytes.is_some());
    assert!(create_saving(&old, &new, changed_bytes).bytes.is_none());
}

#[test]
fn the_signature_of_a_zip_directory_in_a_program_is_no_stream() {
    let [old, new] = [0, 1].map(|version| one_file(&[b"PK\x01\x02", &text(200_000, version)[..]].concat()));
    assert!(create(&old, &new).bytes.is_none());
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
    let program = || Program::new(Architecture::X86, 1000);
    // Without their first byte, the files are no programs.
    let [size, as_plain_bytes] = [0, 1].map(|first| {
        let archive = |file: Vec<u8>| one_file(&gzip(&[b"a header", &file[first..], b"more"].concat(), 0));
        checked_size(&archive(program().file()), &archive(program().with_longer(3).file()))
    });
    assert!(size < 900 && size < as_plain_bytes * 2 / 3, "{size} bytes, or {as_plain_bytes} as plain bytes");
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
    assert_eq!(io_error(apply(&one_file(OLD), PATCH, &space)), Some(ErrorKind::Other));
}

/// Splits a patch into its parameters and what follows them.
fn split(patch: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut rest = &patch[HEAD_BYTES..];
    let length = ImageHeader::read(&mut rest).expect("a header").data_length() as usize;
    (super::patched(&[], &patch[HEAD_BYTES..]).expect("parameters"), &rest[length..])
}

/// The images of a patch from no files to `files`: both kinds of corrections, and the decompressed files.
fn images_of(files: Vec<Vec<u8>>) -> Vec<u8> {
    let new = files.into_iter().fold(Files::default(), |tree, content| tree.add("file", 1, content));
    let plain = no_corrections().with_tree(|old| new.with_tree(|new| tree::create(old, new, 1))).expect("a patch");
    plain[4..].to_vec()
}

/// An old tree without files, as the images of a patch see it.
fn no_corrections() -> Files {
    Files::default().add_without_metadata(vec![]).add_without_metadata(vec![])
}

/// Applies a patch with a wrong hash. Its one new file is a stream of `codec` with `length` zeros as its data.
fn apply_forged(codec: u64, length: u64, block_corrections: &[u8]) -> Result<Files, DeltaError> {
    let data = vec![0; length as usize];
    let mut stream = Vec::new();
    // The announced length is right, if the codec takes this data.
    let _ = match StreamCodec::from_number(codec) {
        Some(StreamCodec::Lzma2(settings)) => settings.recompress(&mut &*data, length, &mut stream),
        Some(StreamCodec::Deflate(Some(preset))) => {
            crate::deflate::recompress(&mut &*data, preset, &mut &[0][..], &mut &*block_corrections, &mut stream)
        }
        _ => Ok(()),
    };
    let mut new_files = Vec::new();
    for number in [1, stream.len() as u64, codec, 0, length, 0, 0] {
        write_varint(&mut new_files, number);
    }
    let parameters = [&[0, 0, 0, new_files.len() as u8], &new_files[..]].concat();
    let images = images_of(vec![vec![0], block_corrections.to_vec(), data]);
    apply(
        &Files::default(),
        &[&PATCH[..HEAD_BYTES], &super::create(&[], &parameters), &images].concat(),
        &space(1 << 20),
    )
}

/// A patch of a few hundred bytes could otherwise start liblzma a million times.
#[test]
fn a_patch_cannot_recompress_tiny_streams() {
    for (codec, min_length) in [(3, 32), (44, 1024)] {
        assert!(matches!(apply_forged(codec, min_length, &[5]), Err(DeltaError::HashMismatch)));
        assert!(matches!(apply_forged(codec, min_length - 1, &[5]), Err(DeltaError::Damaged(_))));
    }
}

#[test]
fn a_tiny_xz_stream_stays_compressed_beside_a_longer_one() {
    let options = LzmaOptions::new_preset(0).expect("a preset");
    let [old, new] = [0, 1]
        .map(|version| one_file(&[xz(&text(500, version), &options), xz(&text(20_000, version), &options)].concat()));
    assert!(checked_size(&old, &new) < 1200);
    assert!(create(&old, &new).opaque_files.is_empty());
}

#[test]
fn wrong_corrections_are_damage_and_no_error_of_the_disk() {
    let unknown_kind = [7];
    let without_last_block = [1, 1];
    assert!(matches!(apply_forged(3, 100, &unknown_kind), Err(DeltaError::Damaged(_))));
    assert!(matches!(apply_forged(3, 100, &without_last_block), Err(DeltaError::Damaged(_))));
}

#[test]
fn xz_that_needs_too_much_memory_is_refused() {
    let dictionary_64_mib = 28;
    let dictionary_96_mib = 29;
    assert_eq!(StreamCodec::from_number(32 * (1 + dictionary_96_mib)), None);
    let settings = Lzma2Settings::new(dictionary_64_mib).expect("as xz -9");
    let refused = settings.recompress(&mut io::empty(), (8 << 20) + 1, &mut io::sink()).expect_err("too long");
    assert_eq!(refused.kind(), ErrorKind::InvalidData);
}

pub(super) fn mutations() -> impl Strategy<Value = Vec<(prop::sample::Index, u8)>> {
    prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..4u8, any::<u8>()]), 1..4)
}

pub(super) fn mutate(bytes: &mut [u8], mutations: &[(prop::sample::Index, u8)]) {
    for (at, value) in mutations {
        *at.get_mut(bytes) = *value;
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
        let plain = [b"udt\x03", images].concat();
        let mut files = apply(&no_corrections(), &plain, &space(0)).expect("a plain patch").into_contents();
        mutate(&mut files[file], &mutations);
        let length = files[file].len();
        files[file].truncate(cut.map_or(length, |cut| 1 + cut.index(length)));
        let patch = [&HONEST[..HONEST.len() - images.len()], &images_of(files)].concat();
        if let Ok(files) = apply(&Files::default(), &patch, &space(1 << 20)) {
            prop_assert!(files == one_file(NEW));
        }
    }
}
