//! Chooses the old files that changed files are made from.
//!
//! Example: `app-1.3.js` is new. There is no old file of that path, but `app-1.2.js` is the same without digits. So that
//! one is in the old image.
//!
//! Usually all files that changed fit into one image, and so do all old ones. Pairs matter when they do not.

use std::collections::{BTreeMap, BTreeSet};

use super::join::FileExtent;
use super::{EntryKind, TreeEntry};

/// Maximum size of a new image, in bytes; smaller in tests. More content is cut into several images, which bounds the
/// memory for creating a patch to some 3 GiB.
const MAX_NEW_IMAGE_BYTES: usize = if cfg!(test) { 192 << 10 } else { 192 << 20 };
/// Maximum size, in bytes, of the old content that one new image is compared with.
const MAX_OLD_IMAGE_BYTES: usize = if cfg!(test) { 256 << 10 } else { 256 << 20 };

/// The extents of old and new files that are patched together, as one image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ImagePlan {
    pub(super) old: Vec<FileExtent>,
    pub(super) new: Vec<FileExtent>,
}

fn length(entry: &TreeEntry) -> u64 {
    if let EntryKind::File { length } = entry.kind { length } else { 0 }
}

/// Finds the old file that resembles a new one, by its path.
struct SimilarFiles<'a> {
    paths: BTreeMap<&'a str, usize>,
    /// Paths without digits, because version numbers and hashes in names change.
    letters: BTreeMap<String, usize>,
    names: BTreeMap<&'a str, usize>,
}

fn without_digits(path: &str) -> String {
    path.chars().filter(|letter| !letter.is_ascii_digit()).collect()
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

impl<'a> SimilarFiles<'a> {
    fn new(old: &'a [TreeEntry], gone: &[usize]) -> Self {
        let all = || gone.iter().map(|&index| (old[index].path.as_str(), index));
        let letters = all().map(|(path, index)| (without_digits(path), index)).collect();
        let names = all().map(|(path, index)| (name(path), index)).collect();
        Self { paths: all().collect(), letters, names }
    }

    fn find(&self, path: &str) -> Option<usize> {
        let found = self.paths.get(path).or_else(|| self.letters.get(&without_digits(path)));
        found.or_else(|| self.names.get(name(path))).copied()
    }
}

/// Distributes the `changed` files of the new tree over images, and chooses the old files for each. `gone` lists the
/// old files whose content is not in the new tree.
pub(super) fn plan_images(old: &[TreeEntry], new: &[TreeEntry], changed: &[usize], gone: &[usize]) -> Vec<ImagePlan> {
    let similar = SimilarFiles::new(old, gone);
    let groups = groups(new, changed);
    let images = groups.into_iter().map(|group| {
        let mut chosen = BTreeSet::new();
        let mut capacity = MAX_OLD_IMAGE_BYTES as u64;
        let mut old_extents = Vec::new();
        let pairs = group.iter().filter_map(|extent| Some((extent.start, similar.find(&new[extent.file].path)?)));
        for (start, file) in pairs.chain(gone.iter().map(|&file| (0, file))) {
            let whole = length(&old[file]);
            // If the file is too large, take the part around the same offset.
            let start = if whole > capacity { start.min(whole - capacity) } else { 0 };
            let extent = FileExtent { file, start, length: (whole - start).min(capacity) };
            if extent.length > 0 && extent.padded_length() <= capacity && chosen.insert(file) {
                capacity -= extent.padded_length();
                old_extents.push(extent);
            }
        }
        old_extents.sort_by_key(|extent| extent.file);
        ImagePlan { old: old_extents, new: group }
    });
    images.collect()
}

/// Splits the `changed` files into groups that each fit into one image. A file that is larger than an image is cut into
/// several extents.
fn groups(new: &[TreeEntry], changed: &[usize]) -> Vec<Vec<FileExtent>> {
    let max = MAX_NEW_IMAGE_BYTES as u64;
    let mut groups: Vec<Vec<FileExtent>> = Vec::new();
    let mut capacity = 0;
    for &file in changed {
        let whole = length(&new[file]);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn files(files: &[(&str, u64)]) -> Vec<TreeEntry> {
        let entry = |&(path, length): &(&str, u64)| TreeEntry {
            path: path.into(),
            mode: 0o644,
            modified: 0,
            kind: EntryKind::File { length },
        };
        files.iter().map(entry).collect()
    }

    #[test]
    fn a_renamed_file_is_made_from_the_one_that_it_is_like() {
        let old = files(&[("js/app-1.2.js", 10), ("lib/x.so", 10), ("js/other.js", 10)]);
        let similar = SimilarFiles::new(&old, &[0, 1, 2]);
        assert_eq!(similar.find("js/app-1.3.js"), Some(0));
        assert_eq!(similar.find("lib64/x.so"), Some(1));
        assert_eq!(similar.find("js/new.js"), None);
    }

    #[test]
    fn a_very_large_file_is_cut_and_compared_with_the_same_offset() {
        let (old, new) = (files(&[("a", 1 << 30)]), files(&[("a", 1 << 30)]));
        let images = plan_images(&old, &new, &[0], &[0]);
        assert_eq!(images.iter().map(|image| image.new[0].length).sum::<u64>(), 1 << 30);
        assert!(images.iter().all(|image| image.old[0].length == MAX_OLD_IMAGE_BYTES as u64));
        assert_eq!(images[1].old[0].start, MAX_NEW_IMAGE_BYTES as u64);
    }
}
