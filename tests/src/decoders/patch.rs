//! Patches, applied to a tree that holds a small program, or compressed streams.
//!
//! Invariants: the result is an error or the right content, never more content than was allowed, and never much memory.

use std::io::{self, Cursor};

use updraft_delta::tree::{
    self, CreateLimits, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeDiff, TreeEntry, TreeSink,
};

#[allow(clippy::cast_possible_truncation, reason = "the crate of this file allows it")]
#[path = "../../../protocol/delta/src/tests/programs.rs"]
mod programs;

use programs::{Architecture, Program};

/// Output bytes after which the body stops. A few bytes of a patch can stand for gigabytes.
const MAX_NEW_BYTES: usize = 1 << 20;

/// Streams of many compressors in two versions, and a patch that sees through them.
const OLD_STREAMS: &[u8] = include_bytes!("../../../protocol/delta/tests/vectors/old");
const NEW_STREAMS: &[u8] = include_bytes!("../../../protocol/delta/tests/vectors/new");
const STREAMS_PATCH: &[u8] = include_bytes!("../../../protocol/delta/tests/vectors/patch");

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

/// Calls `run` with a tree of one program.
fn with_tree<T>(program: &[u8], run: impl FnOnce(SourceTree<'_>) -> T) -> T {
    let kind = EntryKind::File { length: program.len() as u64 };
    let entries = [TreeEntry { path: "program".into(), mode: 0o755, modified: 1_700_000_000, kind }];
    let open = |_: usize| -> io::Result<Box<dyn ReadSeek>> { Ok(Box::new(Cursor::new(program.to_vec()))) };
    run(SourceTree { entries: &entries, open: &open })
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
        with_tree(&[], |old| with_tree(new, |new| TreeDiff::new(old, new)?.create_recompressing(limits, &space())));
    let Some(patch) = made.ok().and_then(|made| made.bytes).filter(|_| new.len() <= MAX_NEW_BYTES) else {
        return false;
    };
    assert!(apply(&[], &patch).as_deref() == Some(new), "a stream does not come back");
    true
}

/// The first byte chooses the old file of a patch, or that the rest is a file to make a patch to.
pub fn patch(bytes: &[u8]) -> bool {
    let Some((mode, rest)) = bytes.split_first() else { return false };
    match mode & 3 {
        3 => round_trip(rest),
        2 => apply(OLD_STREAMS, rest).is_some(),
        machine => apply(&old_program(Architecture::ALL[usize::from(machine)]), rest).is_some(),
    }
}

/// Patches to a program with a longer function, and through compressed streams.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (mode, machine) in (0..).zip(Architecture::ALL) {
        let (old, new) = (old_program(machine), Program::new(machine, 21).with_longer(3).file());
        let patch = with_tree(&old, |old| with_tree(&new, |new| tree::create(old, new, 1))).expect("a patch");
        seeds.push([&[mode][..], &patch].concat());
    }
    seeds.extend([[&[2][..], STREAMS_PATCH].concat(), [&[3][..], NEW_STREAMS].concat(), vec![0]]);
    seeds
}
