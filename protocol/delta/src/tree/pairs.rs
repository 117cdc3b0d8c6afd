//! Distributes the changed files over images, and chooses the old content for each image.
//!
//! Usually all files that changed fit into one image, and so do their bases and all old files that are gone. If they do
//! not, bases come first. A file that is larger than an image is cut, and each part gets a window of its base.

use std::collections::BTreeSet;
use std::io::{self, SeekFrom};

use super::join::FileExtent;
use super::{FileChanges, ReadSeek, SourceTree, TreeEntry};

/// Maximum size of a new image, in bytes; smaller in tests. More content is cut into several images, which bounds the
/// memory for creating a patch to some 3 GiB.
const MAX_NEW_IMAGE_BYTES: usize = if cfg!(test) { 192 << 10 } else { 192 << 20 };
/// Maximum size, in bytes, of the old content that one new image is compared with.
const MAX_OLD_IMAGE_BYTES: usize = if cfg!(test) { 256 << 10 } else { 256 << 20 };

/// Number of places at which a part of a large file is compared with its base, to tell whether it moved.
const PROBES: u64 = 1024;

/// The extents of old and new files that are patched together, as one image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ImagePlan {
    pub(super) old: Vec<FileExtent>,
    pub(super) new: Vec<FileExtent>,
    /// The position in the old image at which the new image probably begins.
    pub(super) shift: isize,
}

pub(super) fn plan_images(
    old: SourceTree<'_>,
    new: SourceTree<'_>,
    changes: &FileChanges,
) -> io::Result<Vec<ImagePlan>> {
    let mut images = Vec::new();
    for group in groups(new.entries, &changes.changed) {
        let mut chosen = BTreeSet::new();
        let mut capacity = MAX_OLD_IMAGE_BYTES as u64;
        let mut image = ImagePlan::default();
        // The base of the image's first part, and the position of that part in the base's window.
        let mut first_window = None;
        let pairs = group.iter().filter_map(|part| Some((Some(part), *changes.bases.get(&part.file)?)));
        for (part, file) in pairs.chain(changes.gone.iter().map(|&file| (None, file))) {
            let whole = old.entries[file].length();
            if whole == 0 || capacity == 0 || !chosen.insert(file) {
                continue;
            }
            let mut extent = FileExtent { file, start: 0, length: whole.min(capacity) };
            if let Some(part) = part.filter(|part| whole > capacity || part.start > 0) {
                let position = position_in_base(old, new, file, part)?;
                let margin = capacity.saturating_sub(part.length) / 2;
                extent.start = ((position - margin as i64).max(0) as u64).min(whole - extent.length);
                if *part == group[0] {
                    first_window = Some((file, position - extent.start as i64));
                }
            }
            // The capacity is a multiple of the alignment, so the padding fits, too.
            capacity -= extent.padded_length();
            image.old.push(extent);
        }
        image.old.sort_by_key(|extent| extent.file);
        if let Some((base, position)) = first_window {
            let before = image.old.iter().take_while(|extent| extent.file != base).map(FileExtent::padded_length);
            image.shift = (before.sum::<u64>() as i64 + position) as isize;
        }
        images.push(ImagePlan { new: group, ..image });
    }
    Ok(images)
}

/// Estimates where `part` of a new file begins in the old file `base`: as far from the start as in the new file, or as
/// far from the end. The second holds if the file grew or shrank before `part`.
fn position_in_base(old: SourceTree<'_>, new: SourceTree<'_>, base: usize, part: &FileExtent) -> io::Result<i64> {
    let old_length = old.entries[base].length();
    let new_length = new.entries[part.file].length();
    let growth = new_length as i64 - old_length as i64;
    let mut old_file = (old.open)(base)?;
    let mut new_file = (new.open)(part.file)?;
    let mut votes_for_moved = 0;
    for probe in 0..PROBES {
        let at = (part.start + part.length * probe / PROBES) as i64;
        let Some(bytes) = read_probe(&mut *new_file, new_length, at)? else { break };
        votes_for_moved += i32::from(read_probe(&mut *old_file, old_length, at - growth)? == Some(bytes));
        votes_for_moved -= i32::from(read_probe(&mut *old_file, old_length, at)? == Some(bytes));
    }
    Ok(part.start as i64 - if votes_for_moved > 0 { growth } else { 0 })
}

/// Reads some bytes at the position `at`; `None` if they are outside the file.
fn read_probe(file: &mut dyn ReadSeek, length: u64, at: i64) -> io::Result<Option<[u8; 32]>> {
    let mut bytes = [0; 32];
    if at < 0 || at as u64 + bytes.len() as u64 > length {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(at as u64))?;
    file.read_exact(&mut bytes)?;
    Ok(Some(bytes))
}

/// Splits the `changed` files into groups that each fit into one image. A file that is larger than an image is cut into
/// several extents.
fn groups(new: &[TreeEntry], changed: &[usize]) -> Vec<Vec<FileExtent>> {
    let max = MAX_NEW_IMAGE_BYTES as u64;
    let mut groups: Vec<Vec<FileExtent>> = Vec::new();
    let mut capacity = 0;
    for &file in changed {
        let whole = new[file].length();
        for start in (0..whole).step_by(MAX_NEW_IMAGE_BYTES) {
            let extent = FileExtent { file, start, length: (whole - start).min(max) };
            if extent.padded_length() > capacity || groups.is_empty() {
                groups.push(Vec::new());
                capacity = max;
            }
            capacity -= extent.padded_length();
            groups.last_mut().expect("one was added").push(extent);
        }
    }
    groups
}
