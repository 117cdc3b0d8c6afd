//! Names that appear in paths, on the wire and on disk: product, channel, platform, release.
//!
//! One rule serves every system a node may run on: `[a-z0-9._-]`, 1-64 bytes, starting with a
//! letter or digit, not ending in a dot, and no name that Windows reserves.

use std::fmt;
use std::str::FromStr;

use semver::Version;
use serde::de::{Deserialize as _, Deserializer, Error as _};

use crate::limits::{MAX_FILE_NAME_BYTES, MAX_NAME_BYTES, MAX_VERSION_BYTES};

/// Errors of parsing a name, a version or a target path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// The name is empty or too long.
    #[error("{what} '{text}' has {found} bytes; 1 to {limit} are allowed")]
    Length {
        /// The kind of name, such as `product`.
        what: &'static str,
        /// The invalid name, shortened for display.
        text: String,
        /// Length of the text in bytes.
        found: usize,
        /// Maximum length in bytes.
        limit: usize,
    },
    /// A character outside the allowed set.
    #[error("{what} '{text}' has the character {character:?}; only {allowed} are allowed")]
    Character {
        /// The kind of name, such as `product`.
        what: &'static str,
        text: String,
        /// The first character that is not allowed.
        character: char,
        /// A description of the allowed characters, for the error message.
        allowed: &'static str,
    },
    /// The name begins or ends with a character that some operating system treats specially.
    #[error("{what} '{text}' must start with a letter or digit and must not end with a dot")]
    Edge {
        /// The kind of name, such as `product`.
        what: &'static str,
        text: String,
    },
    #[error("{what} '{text}' is a device name on Windows; choose another")]
    Reserved {
        /// The kind of name, such as `product`.
        what: &'static str,
        text: String,
    },
    #[error("version '{text}' is not a semantic version (MAJOR.MINOR.PATCH, for example 1.4.0): {reason}")]
    Version {
        /// The invalid version, shortened for display.
        text: String,
        /// The parser's error message.
        reason: String,
    },
    #[error("'{text}' is not a release path (releases/PRODUCT/VERSION/PLATFORM/NAME)")]
    ReleasePath {
        /// The invalid path, shortened for display.
        text: String,
    },
    #[error("'{text}' is not a channel path (channels/PRODUCT/CHANNEL.json)")]
    ChannelPath {
        /// The invalid path, shortened for display.
        text: String,
    },
}

fn shorten(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Whether Windows opens a device instead of a file of this name, whatever the extension.
pub fn is_device_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end_matches(' ').to_ascii_lowercase();
    match stem.as_str() {
        "con" | "prn" | "aux" | "nul" | "conin$" | "conout$" => true,
        _ => stem.strip_prefix("com").or_else(|| stem.strip_prefix("lpt")).is_some_and(|rest| {
            matches!(rest, "0" | "1" | "2" | "3" | "4" | "5" | "6" | "7" | "8" | "9" | "¹" | "²" | "³")
        }),
    }
}

fn check(
    what: &'static str,
    text: &str,
    limit: usize,
    allowed: &'static str,
    is_allowed: impl Fn(char) -> bool,
) -> Result<(), InvalidName> {
    if text.is_empty() || text.len() > limit {
        return Err(InvalidName::Length { what, text: shorten(text), found: text.len(), limit });
    }
    if let Some(character) = text.chars().find(|c| !is_allowed(*c)) {
        return Err(InvalidName::Character { what, text: shorten(text), character, allowed });
    }
    if !text.starts_with(|c: char| c.is_ascii_alphanumeric()) || text.ends_with('.') {
        return Err(InvalidName::Edge { what, text: text.to_owned() });
    }
    if is_device_name(text) {
        return Err(InvalidName::Reserved { what, text: text.to_owned() });
    }
    Ok(())
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_lowercase() || character.is_ascii_digit() || matches!(character, '.' | '_' | '-')
}

fn is_file_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '+' | '-')
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $limit:expr, $allowed:literal, $is_allowed:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, InvalidName> {
                check($what, text, $limit, $allowed, $is_allowed)?;
                Ok(Self(text.to_owned()))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        crate::json_as_text!($name);
    };
}

name!(
    /// The name of a product: `editor`, `kiosk-app`.
    Product, "product", MAX_NAME_BYTES, "a-z 0-9 . _ -", is_name_char
);
name!(
    /// A line of releases that subscribers follow: `stable`, `beta`.
    Channel, "channel", MAX_NAME_BYTES, "a-z 0-9 . _ -", is_name_char
);
name!(
    /// The platform that a release runs on: `linux-x86_64`, or `any`.
    Platform, "platform", MAX_NAME_BYTES, "a-z 0-9 . _ -", is_name_char
);
name!(
    /// The file name of an artifact: `[A-Za-z0-9._+-]`, 1-160 bytes.
    FileName, "file name", MAX_FILE_NAME_BYTES, "A-Z a-z 0-9 . _ + -", is_file_name_char
);

impl Channel {
    /// The default channel.
    pub fn stable() -> Self {
        Self("stable".to_owned())
    }

    /// The target path of this channel's policy for `product`.
    pub fn path(&self, product: &Product) -> String {
        format!("channels/{product}/{self}.json")
    }

    /// Parses a channel policy's target path.
    ///
    /// # Errors
    ///
    /// Fails if `path` is not `channels/PRODUCT/CHANNEL.json` with valid names.
    pub fn from_path(path: &str) -> Result<(Product, Self), InvalidName> {
        let bad = || InvalidName::ChannelPath { text: shorten(path) };
        let rest = path.strip_prefix("channels/").and_then(|p| p.strip_suffix(".json")).ok_or_else(bad)?;
        let (product, channel) = rest.split_once('/').ok_or_else(bad)?;
        Ok((product.parse()?, channel.parse()?))
    }
}

/// The format in the platform of a Compose application: `linux-x86_64-compose`.
const COMPOSE_SUFFIX: &str = "-compose";

impl Platform {
    /// The platform of releases that run everywhere.
    pub fn any() -> Self {
        Self("any".to_owned())
    }

    /// The platform of Compose applications for this system and processor, and of the machines that run them.
    #[must_use]
    pub fn with_compose(&self) -> Self {
        format!("{}{COMPOSE_SUFFIX}", self.0.trim_end_matches(COMPOSE_SUFFIX)).parse().unwrap_or_else(|_| self.clone())
    }

    /// Whether releases for this platform are Compose applications.
    pub fn is_compose(&self) -> bool {
        self.0.ends_with(COMPOSE_SUFFIX)
    }

    /// Whether a release for `self` runs on a node of platform `node`.
    pub fn runs_on(&self, node: &Self) -> bool {
        self.rank_on(node).is_some()
    }

    /// The rank of a build for `self` on a node of platform `node`, which takes the build with the lowest. `None` if
    /// the build does not run there. A machine with a container engine runs native builds, too.
    pub fn rank_on(&self, node: &Self) -> Option<usize> {
        let native = node.0.strip_suffix(COMPOSE_SUFFIX).unwrap_or(&node.0);
        [node.as_str(), native, "any"].iter().position(|name| *name == self.0)
    }
}

/// Maps aliases of an operating system and an architecture, such as `darwin` and `amd64`, to the names that Updraft's
/// platforms use, such as `macos` and `x86_64`.
pub fn normalise_platform<'a>(os: &'a str, arch: &'a str) -> (&'a str, &'a str) {
    let os = match os {
        "darwin" | "mac" | "osx" => "macos",
        "win" | "win32" => "windows",
        other => other,
    };
    let arch = match arch {
        "x64" | "amd64" => "x86_64",
        "arm64" => "aarch64",
        "ia32" | "i686" => "x86",
        "armv7" | "armv7l" => "arm",
        other => other,
    };
    (os, arch)
}

/// Parses a semantic version of at most `MAX_VERSION_BYTES`.
///
/// # Errors
///
/// Fails if `text` is too long or not a semantic version.
pub fn parse_version(text: &str) -> Result<Version, InvalidName> {
    if text.len() > MAX_VERSION_BYTES {
        let found = text.len();
        let limit = MAX_VERSION_BYTES;
        return Err(InvalidName::Length { what: "version", text: shorten(text), found, limit });
    }
    Version::parse(text).map_err(|error| InvalidName::Version { text: shorten(text), reason: error.to_string() })
}

/// Reads a version from JSON, for serde's `deserialize_with`.
///
/// # Errors
///
/// Fails unless the value is a string that [`parse_version`] accepts.
pub fn version_from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Version, D::Error> {
    parse_version(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Reads an optional version from JSON, for serde's `deserialize_with`.
///
/// # Errors
///
/// Fails unless the value is null or a string that [`parse_version`] accepts.
pub fn optional_version_from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Version>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| parse_version(&text).map_err(D::Error::custom)).transpose()
}

/// One build of one version of one product.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReleaseId {
    pub product: Product,
    pub version: Version,
    /// The platform that this build runs on.
    pub platform: Platform,
}

impl ReleaseId {
    /// The target path of this release's artifact.
    pub fn path(&self, name: &FileName) -> String {
        format!("releases/{}/{}/{}/{name}", self.product, self.version, self.platform)
    }

    /// Parses a release's target path.
    ///
    /// # Errors
    ///
    /// Fails for any text that [`ReleaseId::path`] would not produce.
    pub fn from_path(path: &str) -> Result<(Self, FileName), InvalidName> {
        let bad = || InvalidName::ReleasePath { text: shorten(path) };
        let rest = path.strip_prefix("releases/").ok_or_else(bad)?;
        let mut parts = rest.split('/');
        let mut next = || parts.next().ok_or_else(bad);
        let product = next()?;
        let version = next()?;
        let platform = next()?;
        let name = next()?;
        if parts.next().is_some() {
            return Err(bad());
        }
        let id = Self { product: product.parse()?, version: parse_version(version)?, platform: platform.parse()? };
        Ok((id, name.parse()?))
    }
}

impl fmt::Display for ReleaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({})", self.product, self.version, self.platform)
    }
}

/// Returns text to append to a message, explaining why `older` sorts before `newer` in semantic versioning. The text
/// begins with `; `. It is empty if the order is obvious.
pub fn explain_order(older: &Version, newer: &Version) -> String {
    let core = |version: &Version| (version.major, version.minor, version.patch);
    if core(older) != core(newer) || older.pre.is_empty() {
        return String::new();
    }
    if newer.pre.is_empty() {
        return format!("; {older} counts as a test version before {newer}, because it has a part after `-`");
    }
    let mut fields = older.pre.split('.').zip(newer.pre.split('.'));
    let is_text = |field: &str| field.bytes().any(|byte| !byte.is_ascii_digit());
    match fields.find(|(a, b)| a != b) {
        Some((a, b)) if is_text(a) && is_text(b) => format!(
            "; semantic versions compare `{a}` and `{b}` letter by letter: use {newer}.1 now, and write rc.1, rc.2 with a dot from the next release on"
        ),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_with_an_engine_takes_compose_builds_and_it_prefers_them() {
        let [native, other] = ["linux-x86_64", "linux-aarch64"].map(|name| name.parse::<Platform>().expect("a name"));
        let builds = [native.with_compose(), native.clone(), Platform::any(), other.with_compose(), other];
        let ranks = |node: &Platform| builds.each_ref().map(|build| build.rank_on(node));
        assert_eq!(ranks(&native.with_compose()), [Some(0), Some(1), Some(2), None, None]);
        assert_eq!(ranks(&native), [None, Some(0), Some(2), None, None]);
    }

    #[test]
    fn names_that_some_system_misreads_are_refused() {
        for bad in [
            "", ".", "..", "-x", ".hidden", "end.", "Upper", "sp ace", "a/b", "nul", "nul.txt", "com1", "lpt9.log",
            "ü", "a\0b",
        ] {
            assert!(bad.parse::<Product>().is_err(), "{bad}");
        }
        assert!("x".repeat(65).parse::<Product>().is_err());
        for good in ["a", "kiosk-app", "linux-x86_64", "9p", "console", "com10", &"x".repeat(64)] {
            assert!(good.parse::<Product>().is_ok(), "{good}");
        }
    }

    #[test]
    fn an_order_that_people_do_not_expect_is_explained() {
        let why = |older: &str, newer: &str| {
            let older = parse_version(older).expect("valid");
            let newer = parse_version(newer).expect("valid");
            assert!(older < newer, "{older} {newer}");
            explain_order(&older, &newer)
        };
        assert!(why("1.0.0-rc10", "1.0.0-rc9").contains("use 1.0.0-rc9.1 now"));
        assert!(why("1.0.0-rc9", "1.0.0-rc9.1").is_empty(), "what is advised is newer, and needs no reason");
        assert!(why("1.0.0-rc.10", "1.0.0-rc9").contains("`rc` and `rc9`"));
        assert!(why("1.0.0-hotfix1", "1.0.0").contains("after `-`"));
        assert!(why("1.0.0-rc.9", "1.0.0-rc.10").is_empty());
        assert!(why("1.9.0", "1.10.0").is_empty());
    }

    #[test]
    fn a_release_path_has_exactly_one_form() {
        let path = "releases/editor/1.2.3-rc.1+b7/linux-x86_64/editor-1.2.3.tar.zst";
        let (id, name) = ReleaseId::from_path(path).expect("a valid path");
        assert_eq!(id.path(&name), path);
        for bad in [
            "releases/editor/1.2.3/any",
            "releases/editor/1.2.3/any/a/b",
            "releases/editor/1.2/any/a",
            "releases/editor/01.2.3/any/a",
            "releases/../1.2.3/any/a",
            "releases/editor/1.2.3/any/..",
            "targets/editor/1.2.3/any/a",
            "releases//1.2.3/any/a",
        ] {
            assert!(ReleaseId::from_path(bad).is_err(), "{bad}");
        }
    }
}
