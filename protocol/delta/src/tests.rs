//! Single images: they restore the new content, and are small. `trees` tests whole patches, and `tests/damage.rs` damages
//! them.

mod compressed;
mod deflate;
mod formats;
mod programs;
mod regions;
mod sizes;
mod trees;

use std::io::{Cursor, Write};

use programs::{Architecture, Program};
use proptest::prelude::*;

use crate::header::ImageHeader;
use crate::image::{self, ImageContent};
use crate::{DeltaError, is_fully_parsed};

fn create(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut patch = Vec::new();
    let old_files = [(0, old)];
    let new_files = [(0, new)];
    let old = ImageContent { bytes: old, files: &old_files };
    let new = ImageContent { bytes: new, files: &new_files };
    image::create(old, new, 0, 1, &mut patch).expect("a patch");
    patch
}

fn apply(old: &[u8], patch: &[u8], new: &mut dyn Write) -> Result<(), DeltaError> {
    let mut patch = Cursor::new(patch);
    let head = ImageHeader::read(&mut patch)?;
    image::apply(&mut Cursor::new(old), &head, &mut patch, new)
}

fn patched(old: &[u8], patch: &[u8]) -> Result<Vec<u8>, DeltaError> {
    let mut new = Vec::new();
    apply(old, patch, &mut new)?;
    Ok(new)
}

/// Checks that a patch restores the new content, and returns it.
fn checked_patch(old: &[u8], new: &[u8]) -> Vec<u8> {
    let patch = create(old, new);
    assert!(patched(old, &patch).expect("a valid patch") == new, "the patch makes something else");
    patch
}

/// New content from old: pieces of it, changed bytes, and new bytes.
fn edited(old: Vec<u8>) -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let length = old.len();
    let piece = (0..=length, 0..=length, prop::collection::vec(any::<u8>(), 0..40));
    prop::collection::vec(piece, 0..8).prop_map(move |pieces| {
        let mut new = Vec::new();
        for (a, b, insert) in pieces {
            new.extend(&old[a.min(b)..a.max(b)]);
            new.extend(insert);
        }
        (old.clone(), new)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_content_is_restored((old, new) in prop::collection::vec(any::<u8>(), 0..3000).prop_flat_map(edited)) {
        checked_patch(&old, &new);
    }

    #[test]
    fn a_damaged_program_is_still_patched(
        at in 0..3000usize, value: u8, header in 0..64usize, number: u8, machine in prop::sample::select(&Architecture::ALL[..])
    ) {
let mut old = Program::new(machine, 30).file();
let mut new = Program::new(machine, 31).file();
let old_length = old.len();
let new_length = new.len();
        old[at % old_length] ^= value;
        new[header] = number;
        new[at * 7 % new_length] ^= value;
        checked_patch(&old, &new);
    }
}

#[test]
fn a_patch_for_another_old_file_is_refused() {
    let patch = create(b"the quick red fox", b"the quick tan fox");
    assert!(matches!(patched(b"the slow red fox!", &patch), Err(DeltaError::HashMismatch)));
    assert!(matches!(patched(b"", &patch), Err(DeltaError::Read(_) | DeltaError::HashMismatch)));
}

#[test]
fn equal_content_costs_nearly_nothing() {
    let program = Program::new(Architecture::X86, 500).file();
    let patch = checked_patch(&program, &program);
    assert!(patch.len() < 100, "{} bytes", patch.len());
}

#[test]
fn go_programs_of_an_unknown_version_are_noticed() {
    for machine in Architecture::ALL {
        let program = Program::new(machine, 50);
        for format in [Program::file, formats::windows, formats::macos, formats::go, formats::newer_go] {
            assert!(is_fully_parsed(&format(&program)));
        }
        assert!(!is_fully_parsed(&formats::unknown_go(&program)));
    }
}

/// Thousands of references change, and the patch has one new function.
#[test]
fn what_only_moved_costs_nearly_nothing() {
    for machine in Architecture::ALL {
        let old = Program::new(machine, 1500);
        let new = Program::new(machine, 1500).with_longer(3);
        let patch = checked_patch(&old.file(), &new.file());
        assert!(patch.len() < 500, "{machine:?}: {} bytes", patch.len());
    }
}
