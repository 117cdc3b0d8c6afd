//! Patches, applied to a tree that holds a small program.
//!
//! Invariants: the result is an error or the right content, never more content than was allowed, and never much memory.

use std::io::{self, Cursor};

use updraft_delta::tree::{self, EntryKind, ReadSeek, SourceTree, TreeEntry, TreeSink};

#[allow(clippy::cast_possible_truncation, reason = "the crate of this file allows it")]
#[path = "../../../protocol/delta/src/tests/programs.rs"]
mod programs;

use programs::{Architecture, Program};

/// Output bytes after which the body stops. A few bytes of a patch can stand for gigabytes.
const MAX_NEW_BYTES: usize = 1 << 20;

/// Counts bytes, and refuses too many.
struct LimitedOutput(usize);

impl TreeSink for LimitedOutput {
    fn entry(&mut self, _: &TreeEntry, _: Option<usize>) -> io::Result<()> {
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0 = self.0.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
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

/// A patch. The first byte chooses the old program.
pub fn patch(bytes: &[u8]) -> bool {
    let Some((mode, patch)) = bytes.split_first() else { return false };
    let old = old_program(Architecture::ALL[usize::from(mode & 1)]);
    let mut new = LimitedOutput(MAX_NEW_BYTES);
    with_tree(&old, |old| tree::apply(old, Cursor::new(patch), &mut new)).is_ok()
}

/// Patches to a program with a longer function.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (mode, machine) in (0..).zip(Architecture::ALL) {
        let (old, new) = (old_program(machine), Program::new(machine, 21).with_longer(3).file());
        let patch = with_tree(&old, |old| with_tree(&new, |new| tree::create(old, new, 1))).expect("a patch");
        seeds.push([&[mode][..], &patch].concat());
    }
    seeds.push(vec![0]);
    seeds
}
