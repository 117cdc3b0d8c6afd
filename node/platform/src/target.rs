//! The rules of the system that a release is built for. Every node has them, because a Linux seed publishes for Windows.
//!
//! To Windows, `..\x` is a path that leads out of the install directory, and `C:x` is one on another disk.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use updraft_protocol::names::{Platform, is_device_name};

/// Whether a tree for `platform` must pass [`PortablePaths`].
pub fn needs_portable_paths(platform: &Platform) -> bool {
    is_windows(platform)
}

/// Whether programs for `platform` are marked by an execute permission.
pub fn has_execute_permission(platform: &Platform) -> bool {
    !is_windows(platform)
}

/// Whether most programs for `platform` bring an updater of their own, which needs their archive unchanged.
pub fn has_own_updaters(platform: &Platform) -> bool {
    is_windows(platform) || platform.as_str().starts_with("macos-")
}

fn is_windows(platform: &Platform) -> bool {
    platform.as_str().starts_with("windows-")
}

/// The reason why Windows cannot store an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PortabilityError {
    #[error("cannot be on Windows: not everybody may make symbolic links there; put in what it leads to")]
    SymbolicLink,
    #[error("cannot be on Windows: names there are Unicode")]
    Encoding,
    #[error(r#"cannot be on Windows: names there have no control characters and none of \ / : * ? " < > |"#)]
    Character,
    #[error("cannot be on Windows: names there do not end with a dot or a space")]
    Ending,
    #[error("cannot be on Windows: a device has this name there")]
    Device,
    #[error("cannot be on Windows: another name there differs only in upper and lower case")]
    Case,
}

/// Checks that Windows can store the entries of one tree. Expects the entries in archive order: each directory before
/// its contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortablePaths {
    /// For each ancestor directory of the latest entry, a map from the case-folded name of each child to its verbatim
    /// name. Names are stored as hashes, because there may be millions.
    names: Vec<HashMap<u64, u64>>,
}

impl PortablePaths {
    /// Fails if Windows cannot store the entry at the relative `path`, or if it clashes with an earlier entry.
    ///
    /// # Errors
    ///
    /// If the name is invalid on Windows, or clashes with another.
    pub fn check(&mut self, path: &[u8], is_symlink: bool) -> Result<(), PortabilityError> {
        if is_symlink {
            return Err(PortabilityError::SymbolicLink);
        }
        let mut components = path.rsplit(|byte| *byte == b'/');
        let name = check_name(components.next().unwrap_or_default())?;
        let depth = components.count();
        // Deeper levels belong to another directory.
        self.names.resize_with(depth + 1, HashMap::new);
        match self.names[depth].insert(hash(&case_folded(name)), hash(name)) {
            Some(other) if other != hash(name) => Err(PortabilityError::Case),
            _ => Ok(()),
        }
    }
}

/// Returns a file name as text, if Windows allows it. A forbidden name could point outside its directory there.
pub(super) fn check_name(name: &[u8]) -> Result<&str, PortabilityError> {
    let name = str::from_utf8(name).map_err(|_| PortabilityError::Encoding)?;
    if name.contains(|c: char| c < ' ' || r#"\/:*?"<>|"#.contains(c)) {
        Err(PortabilityError::Character)
    } else if name.ends_with(['.', ' ']) {
        Err(PortabilityError::Ending)
    } else if is_device_name(name) {
        Err(PortabilityError::Device)
    } else {
        Ok(name)
    }
}

/// Converts a file name to upper case letter by letter, as Windows does to compare names.
fn case_folded(name: &str) -> String {
    let capital = |letter: char| {
        let mut capitals = letter.to_uppercase();
        if capitals.len() == 1 { capitals.next().unwrap_or(letter) } else { letter }
    };
    name.chars().map(capital).collect()
}

fn hash(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::PortabilityError::{Case, Character, Device, Encoding, Ending, SymbolicLink};
    use super::*;

    /// The reason for the first of these entries that is refused.
    fn refusal(paths: &[&str]) -> Option<PortabilityError> {
        let mut tree = PortablePaths::default();
        paths.iter().find_map(|path| tree.check(path.as_bytes(), false).err())
    }

    #[test]
    fn names_that_windows_cannot_have_are_known() {
        let refused: [(&[&[u8]], _); 4] = [
            (&[b"..\\evil", b"C:evil", b"a:stream", b"a/b", b"tab\t", b"what?"], Character),
            (&[b"aux", b"NUL.txt", b"com1 .x"], Device),
            (&[b"dot.", b"..", b"space "], Ending),
            (&[b"\xff"], Encoding),
        ];
        for (names, reason) in refused {
            for name in names {
                assert_eq!(check_name(name), Err(reason), "{}", name.escape_ascii());
            }
        }
        for good in ["auxiliary", "com", "com10", ".profile", "a b.txt", "grüße.txt", "console.exe"] {
            assert_eq!(check_name(good.as_bytes()), Ok(good));
        }
    }

    #[test]
    fn names_that_lead_elsewhere_are_refused_at_any_depth() {
        for bad in ["..\\..\\evil", "C:\\evil", "a/b:c", "a/aux.txt", "a/dot."] {
            assert!(refusal(&["", "a", bad]).is_some(), "{bad}");
        }
    }

    #[test]
    fn of_two_names_that_differ_in_case_the_second_is_refused() {
        for paths in [["", "README", "Readme"], ["a", "a/Ä", "a/ä"], ["LIB", "LIB/x", "lib"]] {
            assert_eq!(refusal(&paths), Some(Case), "{paths:?}");
        }
        assert_eq!(refusal(&["", "A", "A/x", "B", "B/X", "B/straße", "B/strasse", "X"]), None);
        assert_eq!(refusal(&["a", "a"]), None, "an archive may name a file again");
    }

    #[test]
    fn links_are_refused() {
        assert_eq!(PortablePaths::default().check(b"link", true), Err(SymbolicLink));
    }
}
