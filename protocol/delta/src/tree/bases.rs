//! Chooses the base of each changed file: the old file that it resembles most, by its path.
//!
//! Example: `app-1.10.js` is new. No old file has that path, but `app-1.8.js` and `app-1.9.js` differ from it only in
//! numbers. The nearest version is its base, whether that file stays in the new tree or not.

use std::collections::{BTreeMap, BTreeSet};

use super::TreeEntry;

/// A file that stays is the base only of files with at least this fraction of its size. Comparing with it takes time.
const MAX_KEPT_BASE_RATIO: u64 = 16;

/// A way in which paths resemble each other.
#[derive(Clone, Copy)]
enum Resemblance {
    SamePath,
    /// `1.2/app-1.js` and `1.3/app-1.js`.
    DirectoryVersion,
    /// `app-1.2.js` and `app-1.3.js`.
    Version,
    /// `lib/x.so` and `lib64/x.so`.
    SameName,
    /// `main.3fa9c.js` and `main.b07e1.js`.
    Hash,
}

impl Resemblance {
    const STRONGEST_FIRST: [Self; 5] =
        [Self::SamePath, Self::DirectoryVersion, Self::Version, Self::SameName, Self::Hash];

    /// The part of `path` that resembling paths have in common.
    fn pattern(self, path: &str) -> String {
        let is_digit = |letter: char| letter.is_ascii_digit();
        let (directory, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        match self {
            Self::SamePath => path.to_owned(),
            Self::DirectoryVersion => directory.replace(is_digit, "") + name,
            Self::Version => path.replace(is_digit, ""),
            Self::SameName => name.to_owned(),
            Self::Hash => path.split(['/', '.', '-', '_', '+', '~']).filter(|word| !word.contains(is_digit)).collect(),
        }
    }

    /// Whether the numbers in a path tell which file is the nearest. Otherwise the length does.
    fn has_versions(self) -> bool {
        matches!(self, Self::DirectoryVersion | Self::Version)
    }

    /// The position of `entry` among the files with its pattern.
    fn rank(self, entry: &TreeEntry) -> Vec<u64> {
        if !self.has_versions() {
            return vec![entry.length()];
        }
        entry.path.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
    }

    /// The file in `files`, by rank, that is nearest to `entry`.
    fn nearest(self, files: &BTreeMap<Vec<u64>, usize>, entry: &TreeEntry) -> Option<usize> {
        let rank = self.rank(entry);
        let mut neighbours = files.range(..=rank.clone()).next_back().into_iter().chain(files.range(rank..).next());
        let nearest = if self.has_versions() {
            neighbours.next()
        } else {
            neighbours.min_by_key(|(length, _)| length[0].abs_diff(entry.length()))
        };
        nearest.map(|(_, &file)| file)
    }
}

/// Maps each of the `changed` new files that has a base to that old file. `gone` has the old files whose content is not
/// in the new tree.
pub(super) fn choose(
    old: &[TreeEntry],
    new: &[TreeEntry],
    changed: &[usize],
    gone: &BTreeSet<usize>,
) -> BTreeMap<usize, usize> {
    let mut bases = BTreeMap::new();
    for resemblance in Resemblance::STRONGEST_FIRST {
        let unpaired = changed.iter().filter(|file| !bases.contains_key(*file));
        let unpaired: Vec<_> = unpaired.map(|&file| (file, resemblance.pattern(&new[file].path))).collect();
        if unpaired.is_empty() {
            break;
        }
        let mut candidates: BTreeMap<&str, BTreeMap<Vec<u64>, usize>> =
            unpaired.iter().map(|(_, pattern)| (pattern.as_str(), BTreeMap::new())).collect();
        // Of two files with one rank, the one that is gone was more likely renamed. So it is inserted last.
        for file in (0..old.len()).chain(gone.iter().copied()).filter(|&file| old[file].length() > 0) {
            if let Some(files) = candidates.get_mut(resemblance.pattern(&old[file].path).as_str()) {
                files.insert(resemblance.rank(&old[file]), file);
            }
        }
        for (file, pattern) in &unpaired {
            let base = resemblance.nearest(&candidates[pattern.as_str()], &new[*file]);
            let max_length = new[*file].length().saturating_mul(MAX_KEPT_BASE_RATIO);
            let base = base.filter(|base| gone.contains(base) || old[*base].length() <= max_length);
            bases.extend(base.map(|base| (*file, base)));
        }
    }
    bases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_is_the_file_that_a_new_one_resembles_most() {
        let old = [
            ("js/app-1.10.js", 10),
            ("js/app-1.9.js", 10),
            ("js/app-2.0.js", 10),
            ("lib/x.so", 10),
            ("v5/shard-1", 10),
            ("v5/shard-2", 10),
            ("blobs/3fa9c", 500),
            ("blobs/b07e1", 90_000),
        ]
        .map(|(path, length)| TreeEntry::file(path, length));
        for (path, length, expected) in [
            ("js/app-1.9.js", 10, Some("js/app-1.9.js")),
            ("js/app-1.11.js", 10, Some("js/app-1.10.js")),
            ("js/app-1.0.js", 10, Some("js/app-1.9.js")),
            ("lib/amd/x.so", 10, Some("lib/x.so")),
            ("v6/shard-1", 10, Some("v5/shard-1")),
            ("blobs/77d2d", 80_000, Some("blobs/b07e1")),
            ("blobs/77d2d", 20, None),
            ("js/new.js", 10, None),
        ] {
            let bases = choose(&old, &[TreeEntry::file(path, length)], &[0], &BTreeSet::new());
            assert_eq!(bases.get(&0).map(|&base| old[base].path.as_str()), expected, "{path}");
        }
    }
}
