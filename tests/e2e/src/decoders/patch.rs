//! Patches, applied to a tree that holds a small program, or compressed streams.
//!
//! Invariants: the result is an error or the right content, never more content than was allowed, and never much memory.

use std::io::{self, Cursor};

use updraft_delta::tree::{
    self, CreateLimits, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeDiff, TreeEntry, TreeSink,
};

#[allow(clippy::cast_possible_truncation, reason = "the crate of this file allows it")]
#[path = "../../../../protocol/delta/src/tests/programs.rs"]
mod programs;

use programs::{Architecture, Program};

/// Output bytes after which the body stops. A few bytes of a patch can stand for gigabytes.
const MAX_NEW_BYTES: usize = 1 << 20;

/// Streams of many compressors in two versions, and a patch that sees through them.
const OLD_STREAMS: &[u8] = include_bytes!("../../../../protocol/delta/tests/vectors/old");
const NEW_STREAMS: &[u8] = include_bytes!("../../../../protocol/delta/tests/vectors/new");
const STREAMS_PATCH: &[u8] = include_bytes!("../../../../protocol/delta/tests/vectors/patch");

/// The position of the first stream in `OLD_STREAMS`.
const ZIP_DATA_OFFSET: u8 = 30 + OLD_STREAMS[26] + OLD_STREAMS[28];

/// The byte between the parts of a forged patch.
const SEPARATOR: u8 = 0xf7;

/// Collects bytes, and refuses too many.
struct LimitedOutput(Vec<u8>);

impl TreeSink for LimitedOutput {
    fn entry(&mut self, _: &TreeEntry, _: Option<usize>) -> io::Result<()> {
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.len() + bytes.len() > MAX_NEW_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend(bytes);
        Ok(())
    }
}

fn old_program(machine: Architecture) -> Vec<u8> {
    Program::new(machine, 20).file()
}

/// Calls `run` with a tree of these paths and contents. A file without a path stands for corrections. The others have
/// the permissions and time with which `STREAMS_PATCH` was recorded.
fn with_files<T>(files: &[(&str, &[u8])], run: impl FnOnce(SourceTree<'_>) -> T) -> T {
    let entry = |&(path, content): &(&str, &[u8])| {
        let kind = EntryKind::File { length: content.len() as u64 };
        let (mode, modified) = if path.is_empty() { (0, 0) } else { (0o644, 1) };
        TreeEntry { path: path.into(), mode, modified, kind }
    };
    let open = |index: usize| -> io::Result<Box<dyn ReadSeek + '_>> { Ok(Box::new(Cursor::new(files[index].1))) };
    run(SourceTree { entries: &files.iter().map(entry).collect::<Vec<_>>(), open: &open })
}

fn with_tree<T>(content: &[u8], run: impl FnOnce(SourceTree<'_>) -> T) -> T {
    with_files(&[("file", content)], run)
}

fn space() -> TemporarySpace<'static> {
    TemporarySpace::new(Cursor::new(Vec::new()), 4 * MAX_NEW_BYTES as u64, &|| true)
}

fn apply(old: &[u8], patch: &[u8]) -> Option<Vec<u8>> {
    let mut new = LimitedOutput(Vec::new());
    with_tree(old, |old| tree::apply(old, Cursor::new(patch), &mut new, &space())).ok().map(|()| new.0)
}

/// Makes a patch to `new`, which must come back whatever streams it holds.
fn round_trip(new: &[u8]) -> bool {
    let limits = CreateLimits::with_threads(1);
    let made =
        with_tree(&[], |old| with_tree(new, |new| TreeDiff::new(old, new)?.create_recompressing(limits, &space(), 0)));
    let Some(patch) = made.ok().and_then(|made| made.bytes) else {
        return false;
    };
    if new.len() > MAX_NEW_BYTES {
        return false;
    }
    assert!(apply(&[], &patch).as_deref() == Some(new), "a stream does not come back");
    true
}

/// Returns the images of a plain patch that come after its list of files.
fn without_list(patch: &[u8]) -> &[u8] {
    let mut rest = &patch[4..];
    let numbers: [usize; 9] = std::array::from_fn(|_| {
        let digits = 1 + rest.iter().position(|&byte| byte < 0x80).expect("a number");
        let digits = rest.split_off(..digits).expect("its digits");
        digits.iter().rfold(0, |number, &digit| number << 7 | usize::from(digit & 0x7f))
    });
    // The hash, the compressed parts, and the number of images.
    &rest[32 + numbers[2] + numbers[4] + numbers[6] + numbers[8] + 1..]
}

fn plain_patch(old: &[(&str, &[u8])], new: &[(&str, &[u8])]) -> Vec<u8> {
    with_files(old, |old| with_files(new, |new| tree::create(old, new, 1))).expect("a patch")
}

/// Applies a patch whose images have the right hashes, as a hostile publisher writes it. A mutated patch fails at the
/// first hash, before any stream is recompressed. Returns whether any bytes were recompressed.
///
/// `bytes` has five parts: the parameters before the new files of the last pass, these new files, both kinds of
/// corrections, and a decompressed file.
fn forged(bytes: &[u8]) -> bool {
    let mut parts = bytes.splitn(5, |&byte| byte == SEPARATOR);
    let [start, new_files, tokens, blocks, data] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    // An image is padded to 16 bytes. The padding must count as a part of the last pass.
    let length = (start.len() + 2 + new_files.len()).next_multiple_of(16) - start.len() - 2;
    let parameters = [start, &[length.to_le_bytes()[0] | 0x80, (length >> 7).to_le_bytes()[0]], new_files].concat();
    let parameters = plain_patch(&[], &[("parameters", &parameters)]);
    let old = [("file", OLD_STREAMS), ("", &[][..]), ("", &[])];
    let images = plain_patch(&old, &[("tokens", tokens), ("blocks", blocks), ("data", data)]);
    let patch = [&STREAMS_PATCH[..36], without_list(&parameters), &images[4..]].concat();
    let mut new = LimitedOutput(Vec::new());
    let result = with_tree(OLD_STREAMS, |old| tree::apply(old, Cursor::new(patch), &mut new, &space()));
    assert!(result.is_err() || new.0 == NEW_STREAMS, "the result does not have the hash in the patch");
    !new.0.is_empty()
}

/// The first byte chooses the old file of a patch, or that the rest is a file to make a patch to, or the parts of a
/// forged patch.
pub fn patch(bytes: &[u8]) -> bool {
    let Some((mode, rest)) = bytes.split_first() else { return false };
    match mode % 5 {
        4 => forged(rest),
        3 => round_trip(rest),
        2 => apply(OLD_STREAMS, rest).is_some(),
        machine => apply(&old_program(Architecture::ALL[usize::from(machine)]), rest).is_some(),
    }
}

/// Inputs of `forged`. `protocol/delta/README.md` explains their numbers.
fn forged_seeds() -> [Vec<u8>; 5] {
    let data: Vec<u8> = (0..1100).map(|seed| b"PK\x01\x02 ab"[programs::noise(seed / 3) as usize % 7]).collect();
    let seed = |start: &[u8], new_files: &[u8], tokens: &[u8], blocks: &[u8]| {
        [&[4], &[start, new_files, tokens, blocks, &data].join(&SEPARATOR)[..]].concat()
    };
    // No old files, and corrections from their start.
    let no_old = [0, 0, 0];
    // The first file has 1,000 compressed bytes, and all of its data is one stream with the first preset.
    let deflate = [1, 0xe8, 7, 3, 0, 0xcc, 8, 0, 0];
    let xz = [1, 0xe8, 7, 44, 0, 0xcc, 8, 0, 0];
    // A stored block, one with fixed codes, and a last one with its own.
    let blocks = [0, 5, 1, 20, 14, 0, 0, 0, 0];
    [
        seed(&no_old, &deflate, &[9, 0, 30, 2, 0, 0, 9, 0], &blocks),
        seed(&no_old, &xz, &[0], &[0]),
        // Two passes: the first has a directory of a zip file.
        seed(&[0, 0, 0, 8, 1, 0xcc, 16, 1, 0, 50, 0, 0, 0, 0, 0], &[1, 3, 60, 100, 0, 0], &[0], &[5]),
        // The old file begins with a member of a zip file.
        seed(&[1, 3, ZIP_DATA_OFFSET, 0x80, 0x40, 0, 0, 0, 0], &deflate, &[0], &blocks),
        // Without streams, the file keeps its 1,100 bytes.
        seed(&no_old, &[1, 0xcc, 8, 0, 0], &[0], &[0]),
    ]
}

/// Patches to a program with a longer function, and through compressed streams.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (mode, machine) in (0..).zip(Architecture::ALL) {
        let old = old_program(machine);
        let new = Program::new(machine, 21).with_longer(3).file();
        seeds.push([&[mode][..], &plain_patch(&[("file", &old)], &[("file", &new)])].concat());
    }
    seeds.extend([[&[2][..], STREAMS_PATCH].concat(), [&[3][..], NEW_STREAMS].concat(), vec![0]]);
    seeds.extend(forged_seeds());
    seeds
}
