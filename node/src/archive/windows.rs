//! The restrictions of Windows on archive entries, checked both when a release is published for Windows and when a
//! Windows node installs it.
//!
//! To Windows, `..\x` is a path that leads out of the install directory, and `C:x` is one on another disk.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use updraft_protocol::names::windows_name_error;

use super::entry::{EntryError, EntryObject, EntryProblem, ValidEntry};

/// Checks that Windows can store the entries of one tree. Expects the entries in archive order: each directory before
/// its contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct WindowsValidator {
    /// For each ancestor directory of the latest entry, a map from the case-folded name of each child to its verbatim
    /// name. Names are stored as hashes, because there may be millions.
    names: Vec<HashMap<u64, u64>>,
}

impl WindowsValidator {
    /// Fails if Windows cannot store `entry`, or if `entry` clashes with an earlier entry.
    pub(super) fn check(&mut self, entry: &ValidEntry) -> Result<(), EntryError> {
        let refused = |reason| Err(EntryError::new(entry.path.as_bytes(), EntryProblem::NotOnWindows(reason)));
        if entry.path.is_root() {
            return Ok(());
        }
        if let EntryObject::Symlink { .. } = entry.object {
            return refused("not everybody may make symbolic links there; put in what it leads to");
        }
        let (parent, name) = entry.path.split();
        if let Some(reason) = windows_name_error(name) {
            return refused(reason);
        }
        let depth = if parent.is_empty() { 0 } else { parent.split(|byte| *byte == b'/').count() };
        // Deeper levels belong to another directory.
        self.names.resize_with(depth + 1, HashMap::new);
        match self.names[depth].insert(hash(&case_folded(name)), hash(name)) {
            Some(other) if other != hash(name) => refused("another name there differs only in upper and lower case"),
            _ => Ok(()),
        }
    }
}

/// Converts a file name to upper case letter by letter, as Windows does to compare names.
fn case_folded(name: &[u8]) -> String {
    let capital = |letter: char| {
        let mut capitals = letter.to_uppercase();
        if capitals.len() == 1 { capitals.next().unwrap_or(letter) } else { letter }
    };
    String::from_utf8_lossy(name).chars().map(capital).collect()
}

fn hash(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::entry::RelPath;
    use super::*;

    /// The first of these entries that is refused, and why. Names that end in a slash are directories, `@` links.
    fn refusal(entries: &[&str]) -> Option<String> {
        let mut rule = WindowsValidator::default();
        let entry = |name: &str| {
            let object = match name.chars().last() {
                Some('/') => EntryObject::Directory,
                Some('@') => EntryObject::Symlink { target: b"x"[..].into() },
                _ => EntryObject::File { size: 1 },
            };
            ValidEntry { path: RelPath::parse(name.trim_end_matches(['/', '@']).as_bytes()).expect("a path"), object }
        };
        entries.iter().find_map(|name| rule.check(&entry(name)).err()).map(|refused| refused.to_string())
    }

    #[test]
    fn names_that_lead_elsewhere_are_refused_at_any_depth() {
        for bad in ["..\\..\\evil", "C:\\evil", "a/b:c", "a/aux.txt", "a/dot./"] {
            assert!(refusal(&["a/", bad]).is_some_and(|text| text.contains("cannot be on Windows")), "{bad}");
        }
    }

    #[test]
    fn of_two_names_that_differ_in_case_the_second_is_refused() {
        let refused = refusal(&["README", "Readme"]).expect("one file there");
        assert!(refused.starts_with("entry `Readme` cannot be on Windows: another name"), "{refused}");
        assert!(refusal(&["a/", "a/Ä", "a/ä"]).is_some());
        assert!(refusal(&["LIB/", "LIB/x", "lib/"]).is_some());
        assert_eq!(refusal(&["A/", "A/x", "B/", "B/X", "B/straße", "B/strasse", "X"]), None);
        assert_eq!(refusal(&["a", "a"]), None, "an archive may name a file again");
    }

    #[test]
    fn links_are_refused() {
        assert!(refusal(&["link@"]).is_some_and(|text| text.contains("symbolic links")));
    }
}
