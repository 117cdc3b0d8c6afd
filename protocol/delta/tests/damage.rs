//! Damaged patches give an error or the right content, in little time and memory. Making a patch has a limit, too.

#![allow(clippy::cast_possible_truncation, reason = "the crate of `programs` allows it")]

use std::alloc::System;
use std::io::{self, Cursor, Write};
use std::sync::{Mutex, PoisonError};

use cap::Cap;
use flate2::Compression;
use flate2::write::GzEncoder;
use updraft_delta::tree::{
    self, CreateLimits, EntryKind, ReadSeek, SourceTree, TemporarySpace, TreeDiff, TreeEntry, TreeSink,
};

#[path = "../src/tests/programs.rs"]
mod programs;

use programs::{Architecture, Program, noise, section_header};

/// Counts memory, and ends the program if it needs more than the limit.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// Memory is counted for the whole process, so only one test may run.
static ALONE: Mutex<()> = Mutex::new(());

/// The applier needs less than 64 MiB: 32 MiB for old content and LZMA, and the others for tables. The old content of
/// these tests has 2 MiB, and LZMA is not counted here.
const MAX_MEMORY: usize = (32 + 2) << 20;

fn with_memory<T>(limit: usize, run: impl FnOnce() -> T) -> T {
    ALLOCATOR.set_limit(ALLOCATOR.allocated() + limit).expect("it is more than is used");
    let result = run();
    ALLOCATOR.set_limit(usize::MAX).expect("it is more than is used");
    result
}

/// Compares new content with what it should be. A few bytes of a damaged patch can stand for gigabytes.
struct Expected<'a>(&'a [u8]);

impl TreeSink for Expected<'_> {
    fn entry(&mut self, _: &TreeEntry, _: Option<usize>) -> io::Result<()> {
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0 = self.0.get(bytes.len()..).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }
}

/// Calls `run` with a tree of one file.
fn with_tree<T>(file: &[u8], run: impl FnOnce(SourceTree<'_>) -> T) -> T {
    let kind = EntryKind::File { length: file.len() as u64 };
    let entries = [TreeEntry { path: "file".into(), mode: 0o755, modified: 1_700_000_000, kind }];
    let open = |_: usize| -> io::Result<Box<dyn ReadSeek + '_>> { Ok(Box::new(Cursor::new(file))) };
    run(SourceTree { entries: &entries, open: &open })
}

fn create(old: &[u8], new: &[u8]) -> Vec<u8> {
    with_tree(old, |old| with_tree(new, |new| tree::create(old, new, 2))).expect("a patch")
}

/// Whether a patch is accepted. If so, the result has the hash that the patch names, so its length is enough here.
fn is_accepted(old: &[u8], patch: &[u8], new: &[u8]) -> bool {
    let mut expected = Expected(new);
    let is_ok =
        with_tree(old, |old| tree::apply(old, Cursor::new(patch), &mut expected, &TemporarySpace::none())).is_ok();
    assert!(!is_ok || expected.0.is_empty(), "the result is too short, and nobody noticed");
    is_ok
}

/// Each byte changed, each shorter patch, and random changes of several bytes.
#[test]
fn damaged_patches_are_refused() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    for machine in Architecture::ALL {
        let old = Program::new(machine, 20).file();
        let new = Program::new(machine, 21).with_longer(3).file();
        let patch = create(&old, &new);
        with_memory(MAX_MEMORY, || {
            assert!(is_accepted(&old, &patch, &new));
            for at in 0..patch.len() {
                assert!(!is_accepted(&old, &patch[..at], &new), "{at} bytes are not a whole patch");
                let mut damaged = patch.clone();
                damaged[at] ^= 1 << (at % 8);
                is_accepted(&old, &damaged, &new);
            }
            for round in 0..200 {
                let mut damaged = patch.clone();
                for change in 0..2 + round % 8 {
                    let random = noise(round * 8 + change);
                    damaged[random as usize % patch.len()] = (random >> 24) as u8;
                }
                is_accepted(&old, &damaged, &new);
            }
        });
    }
}

/// Nearly empty content, such as a disk image. The limit is the memory that the index of any content of this size
/// needs.
#[test]
fn nearly_empty_content_needs_no_more_memory_than_other() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let old = vec![0; (8 << 20) - 1];
    let mut new = old.clone();
    new[3 << 20..][..4096].copy_from_slice(&(0..4096).map(|seed| noise(seed) as u8).collect::<Vec<_>>());
    let patch = with_memory(20 * old.len(), || create(&old, &new));
    assert!(is_accepted(&old, &patch, &new));
}

#[test]
fn recompressing_needs_less_memory_than_the_data_has() {
    const DATA_BYTES: usize = 20 << 20;
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&vec![7; DATA_BYTES]).expect("memory");
    let new = encoder.finish().expect("memory");
    let space = || TemporarySpace::new(tempfile::tempfile().expect("a file"), u64::MAX, &|| true);
    let limits = CreateLimits::with_threads(1);
    let made =
        with_tree(&[], |old| with_tree(&new, |new| TreeDiff::new(old, new)?.create_recompressing(limits, &space(), 0)));
    let patch = made.expect("a patch").bytes.expect("a stream");
    let mut expected = Expected(&new);
    let apply = || with_tree(&[], |old| tree::apply(old, Cursor::new(patch), &mut expected, &space()));
    with_memory(16 << 20, apply).expect("a valid patch");
    assert!(expected.0.is_empty());
}

/// Nearly as many copies and regions as the format allows. The new content is made of 16 bytes from here and there.
#[test]
#[ignore = "takes ten seconds"]
fn the_largest_tables_fit_into_memory() {
    const SECTIONS: usize = 16_000;
    const COPIES: usize = 390_000;
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let random: Vec<u8> = (0..1 << 18).flat_map(|seed| noise(seed).to_le_bytes()).collect();
    let pieces = (0..COPIES).flat_map(|piece| {
        let start = noise(piece as u32 + 5) as usize % (random.len() - 16);
        random[start..start + 16].iter().copied()
    });
    let old = with_sections(random.clone(), SECTIONS);
    let new = with_sections(pieces.collect(), SECTIONS);
    let patch = create(&old, &new);
    assert!(patch.len() > COPIES, "{} bytes are too few for so many copies", patch.len());
    assert!(with_memory(MAX_MEMORY, || is_accepted(&old, &patch, &new)));
}

/// An ELF file whose content is cut into sections.
fn with_sections(mut content: Vec<u8>, sections: usize) -> Vec<u8> {
    let length = content.len() / sections;
    let headers = content.len();
    for index in 0..sections {
        content.extend(section_header(0, 1, 2, index * length, (index + 1) * length));
    }
    content[..64].fill(0);
    content[..6].copy_from_slice(b"\x7fELF\x02\x01");
    content[18] = Architecture::X86 as u8;
    content[40..48].copy_from_slice(&(headers as u64).to_le_bytes());
    content[60..62].copy_from_slice(&(sections as u16).to_le_bytes());
    content
}
