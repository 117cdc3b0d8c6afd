//! Patches between trees of files.

use std::io::{self, Cursor};

use super::programs::{Architecture, Program, noise};
use crate::DeltaError;
use crate::old::ReadSeek;
use crate::tree::{EntryKind, SourceTree, TemporarySpace, TreeEntry, TreeSink, apply, create};

/// A tree in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Files(Vec<(TreeEntry, Vec<u8>)>);

impl Files {
    pub(super) fn add(mut self, path: &str, modified: i64, content: Vec<u8>) -> Self {
        let kind = EntryKind::File { length: content.len() as u64 };
        self.0.push((TreeEntry { path: path.into(), mode: 0o644, modified, kind }, content));
        self
    }

    pub(super) fn add_without_metadata(self, content: Vec<u8>) -> Self {
        let mut files = self.add("", 0, content);
        files.0.last_mut().expect("one was added").0.mode = 0;
        files
    }

    pub(super) fn into_contents(self) -> Vec<Vec<u8>> {
        self.0.into_iter().map(|(_, content)| content).collect()
    }

    pub(super) fn add_other(mut self, path: &str, kind: EntryKind) -> Self {
        self.0.push((TreeEntry { path: path.into(), mode: 0o755, modified: 5, kind }, Vec::new()));
        self
    }

    pub(super) fn with_tree<T>(&self, run: impl FnOnce(SourceTree<'_>) -> T) -> T {
        let entries: Vec<TreeEntry> = self.0.iter().map(|(entry, _)| entry.clone()).collect();
        let open =
            |index: usize| -> io::Result<Box<dyn ReadSeek>> { Ok(Box::new(Cursor::new(self.0[index].1.clone()))) };
        run(SourceTree { entries: &entries, open: &open })
    }
}

/// Receives a tree, and takes what is the same from the old one.
pub(super) struct Received<'a> {
    old: &'a Files,
    pub(super) files: Files,
    same: usize,
}

impl<'a> Received<'a> {
    pub(super) fn new(old: &'a Files) -> Self {
        Self { old, files: Files::default(), same: 0 }
    }
}

impl TreeSink for Received<'_> {
    fn entry(&mut self, entry: &TreeEntry, same_as: Option<usize>) -> io::Result<()> {
        self.same += usize::from(same_as.is_some());
        let content = same_as.map_or(Vec::new(), |index| self.old.0[index].1.clone());
        self.files.0.push((entry.clone(), content));
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.files.0.last_mut().expect("an entry").1.extend(bytes);
        Ok(())
    }
}

/// Checks that a patch restores the new tree. Returns its size, and how many files were the same.
fn patch(old: &Files, new: &Files) -> (usize, usize) {
    let patch = old.with_tree(|old| new.with_tree(|new| create(old, new, 1))).expect("a patch");
    let mut received = Received::new(old);
    old.with_tree(|old| apply(old, Cursor::new(&patch), &mut received, &TemporarySpace::none()))
        .expect("a valid patch");
    assert!(received.files == *new, "the patch makes another tree");
    for at in (0..patch.len()).step_by(patch.len() / 50 + 1) {
        let mut damaged = patch.clone();
        damaged[at] ^= 0x11;
        let mut received = Received::new(old);
        let result = old.with_tree(|old| apply(old, Cursor::new(&damaged), &mut received, &TemporarySpace::none()));
        assert!(result.is_err() || received.files == *new, "byte {at} changed the tree, and nobody noticed");
    }
    (patch.len(), received.same)
}

fn program(functions: u32) -> Vec<u8> {
    Program::new(Architecture::X86, functions).file()
}

#[test]
fn a_tree_comes_back_with_its_links_times_and_modes() {
    let old = Files::default()
        .add_other("bin", EntryKind::Directory)
        .add("bin/tool", 10, program(50))
        .add("bin/tool.old", 10, vec![])
        .add("share/app-1.2.js", 10, b"function run() { return 'a long text'; }".repeat(20));
    let new = Files::default()
        .add_other("bin", EntryKind::Directory)
        .add("bin/tool", 99, program(51))
        .add_other("bin/same", EntryKind::HardLink { target: "bin/tool".into() })
        .add("empty", 11, vec![])
        .add_other("link", EntryKind::Symlink { target: "bin/tool".into() })
        .add("moved/tool.old", 10, program(50))
        .add("share/app-1.3.js", 10, b"function run() { return 'a long word'; }".repeat(20));
    let (_, same) = patch(&old, &new);
    assert_eq!(same, 2, "the empty file and the moved program");
    patch(&Files::default(), &new);
    patch(&old, &Files::default());
}

#[test]
fn unchanged_files_cost_nearly_nothing() {
    let tree = |changed: u32| {
        (0..2000).fold(Files::default(), |files, index| {
            let functions = if index == 700 { changed } else { 1 + index % 3 };
            files.add(
                &format!("lib/part-{}/{index}.so", index % 9),
                1_700_000_000 + i64::from(index),
                program(functions),
            )
        })
    };
    let (size, same) = patch(&tree(9), &tree(10));
    assert_eq!(same, 1999);
    assert!(size < 1000, "{size} bytes");
}

#[test]
fn large_files_are_patched_in_several_images() {
    let old: Vec<u8> = (0..100_000).flat_map(|seed| noise(seed).to_le_bytes()).collect();
    let new = [&b"new"[..], &old].concat();
    let (size, _) = patch(&Files::default().add("large", 1, old), &Files::default().add("large", 2, new));
    assert!(size < 1000, "{size} bytes");
}

/// As in a container layer or a disk image.
#[test]
fn programs_in_an_archive_are_patched_as_programs() {
    let program = || Program::new(Architecture::X86, 1000);
    // Without their first byte, the files are no programs.
    let [size, as_plain_bytes] = [0, 1].map(|first| {
        let archive = |file: Vec<u8>| Files::default().add("layer", 1, [b"a header", &file[first..], b"more"].concat());
        patch(&archive(program().file()), &archive(program().with_longer(3).file())).0
    });
    assert!(size < as_plain_bytes * 2 / 3, "{size} bytes, or {as_plain_bytes} as plain bytes");
}

pub(super) fn random_bytes(length: u32) -> Vec<u8> {
    (0..length / 4).flat_map(|seed| noise(seed).to_le_bytes()).collect()
}

/// In tests, an image has 192 KiB, and its old content 64 KiB more.
#[test]
fn a_large_file_may_grow_or_shrink_at_either_end() {
    let content = random_bytes(1 << 20);
    let tree = |parts: &[&[u8]]| Files::default().add("large", 1, parts.concat());
    for zeros in [vec![0; 2 << 10], vec![0; 300 << 10]] {
        let short = tree(&[&content]);
        for long in [tree(&[&zeros, &content]), tree(&[&content, &zeros])] {
            for (size, _) in [patch(&short, &long), patch(&long, &short)] {
                assert!(size < 1500, "{size} bytes for {} zeros", zeros.len());
            }
        }
    }
}

#[test]
fn a_new_file_is_made_from_its_older_version_that_stays() {
    let old = Files::default().add("app-1.0.bin", 1, random_bytes(100_000));
    let new = old.clone().add("app-1.1.bin", 2, [&b"new"[..], &random_bytes(100_000)].concat());
    let (size, same) = patch(&old, &new);
    assert!(size < 300 && same == 1, "{size} bytes");
}

#[test]
fn a_long_list_of_files_may_be_patched_but_not_be_made_from_a_short_one() {
    let directory = "d".repeat(30_000);
    let old = (0..900).fold(Files::default(), |files, index| files.add(&format!("{directory}/{index}"), 1, vec![]));
    let mut new = old.clone();
    new.0[899].0.modified = 2;
    let made = old.with_tree(|old| new.with_tree(|new| create(old, new, 1))).expect("a patch");
    let apply_to = |old: &Files| {
        let mut received = Received::new(old);
        old.with_tree(|old| apply(old, Cursor::new(&made), &mut received, &TemporarySpace::none()))
            .map(|()| received.files)
    };
    assert!(apply_to(&old).expect("a valid patch") == new);
    assert!(matches!(apply_to(&Files::default()), Err(DeltaError::Damaged(_))));
}

#[test]
fn other_files_are_no_patches() {
    let old = Files::default();
    let mut received = Received::new(&old);
    let refused = old.with_tree(|old| apply(old, Cursor::new(b"not a patch"), &mut received, &TemporarySpace::none()));
    assert!(matches!(refused, Err(DeltaError::UnknownFormat)));
}
