//! Paths that all releases of a directory share: settings and data that a program keeps beside itself.

use std::fmt;
use std::str::FromStr;

/// Bytes of one shared path.
const MAX_BYTES: usize = 1_024;

/// One path, relative to the release. `data/` is a directory, `settings.ini` a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPath {
    path: String,
    /// It ends in `/`: the directory is made if no release brought it.
    pub is_directory: bool,
}

/// A text that is not the path of something inside a release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a path inside a release; write for example settings.ini or data/")]
pub struct InvalidSharedPath(String);

impl FromStr for SharedPath {
    type Err = InvalidSharedPath;

    fn from_str(text: &str) -> Result<Self, InvalidSharedPath> {
        let path = text.strip_suffix('/').unwrap_or(text);
        let is_name = |name: &str| !matches!(name, "" | "." | "..");
        if path.len() > MAX_BYTES || path.contains('\0') || !path.split('/').all(is_name) {
            return Err(InvalidSharedPath(text.to_owned()));
        }
        Ok(Self { path: path.to_owned(), is_directory: path.len() < text.len() })
    }
}

updraft_protocol::json_as_text!(SharedPath);

impl fmt::Display for SharedPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.path, if self.is_directory { "/" } else { "" })
    }
}

impl SharedPath {
    /// The path, without a slash at its end.
    pub fn as_str(&self) -> &str {
        &self.path
    }
}

/// What `path` is called below `above`.
fn below<'a>(path: &'a [u8], above: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(above)?.strip_prefix(b"/")
}

/// The shared paths of one directory. None lies in another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shared(Vec<SharedPath>);

impl Shared {
    /// Validates a list of shared paths.
    ///
    /// # Errors
    ///
    /// If one path lies in another. The message names both.
    pub fn new(paths: Vec<SharedPath>) -> Result<Self, String> {
        for (index, path) in paths.iter().enumerate() {
            let own = path.path.as_bytes();
            let lies_in = |other: &&SharedPath| {
                let other = other.path.as_bytes();
                own == other || below(own, other).is_some() || below(other, own).is_some()
            };
            if let Some(other) = paths[..index].iter().find(lies_in) {
                return Err(format!("shared paths must not lie in each other: {other} and {path}"));
            }
        }
        Ok(Self(paths))
    }

    /// Nothing is shared.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &SharedPath> {
        self.0.iter()
    }

    /// Whether `path` is shared, or lies in a directory that is.
    pub fn covers(&self, path: &[u8]) -> bool {
        self.0.iter().any(|shared| path == shared.path.as_bytes() || below(path, shared.path.as_bytes()).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(paths: &[&str]) -> Result<Shared, String> {
        Shared::new(paths.iter().map(|path| path.parse().expect("a path")).collect())
    }

    #[test]
    fn only_paths_inside_of_a_release_are_shared() {
        for wrong in ["", "/", "/etc/passwd", "../secret", "a/../../b", "a//b", "./a", "a\0"] {
            assert!(wrong.parse::<SharedPath>().is_err(), "{wrong:?}");
        }
        let data: SharedPath = "var/data/".parse().expect("a directory");
        assert_eq!((data.as_str(), data.is_directory, data.to_string().as_str()), ("var/data", true, "var/data/"));
    }

    #[test]
    fn a_shared_directory_covers_what_is_in_it_and_no_namesake() {
        let shared = shared(&["conf/settings.ini", "data/"]).expect("apart");
        for path in ["conf/settings.ini", "data", "data/deep/file"] {
            assert!(shared.covers(path.as_bytes()), "{path}");
        }
        for path in ["conf", "conf/settings.ini.old", "database"] {
            assert!(!shared.covers(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn shared_paths_do_not_lie_in_each_other() {
        assert!(shared(&["data/", "database/"]).is_ok());
        assert!(shared(&["data/", "data/app.db"]).is_err());
        assert!(shared(&["data/app.db", "data"]).is_err());
        assert!(shared(&["data", "data/"]).is_err());
    }
}
