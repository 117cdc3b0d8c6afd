//! Versions that an operator keeps from being installed.
//!
//! A quarantine is set by the node, for one artifact that failed. A hold is set by an operator, and only an
//! operator ends it.

use std::collections::BTreeMap;

use semver::Version;
use updraft_protocol::release::may_name;

/// Versions that may be held at a time for one product. Bounds memory and the table.
pub const MAX_HELD_VERSIONS: usize = 64;

/// The holds on one subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holds {
    /// Nothing is installed at all, and why.
    pub everything: Option<String>,
    /// Versions that are not installed, and why.
    pub versions: BTreeMap<Version, String>,
}

impl Holds {
    /// The reason of the hold on this very version.
    pub fn of_version(&self, version: &Version) -> Option<&String> {
        self.versions.iter().find(|(held, _)| may_name(held, version)).map(|(_, reason)| reason)
    }

    /// A version as its hold names it: an operator may leave out the build metadata, or add it.
    pub(super) fn spelled(&self, version: &Version) -> Version {
        let is_alike = |held: &&Version| may_name(held, version) || may_name(version, held);
        if self.versions.contains_key(version) {
            return version.clone();
        }
        self.versions.keys().find(is_alike).unwrap_or(version).clone()
    }

    /// Holds `version`, or everything. False where nothing changed.
    pub fn add(&mut self, version: Option<&Version>, reason: &str) -> bool {
        let reason = reason.to_owned();
        match version {
            Some(version) => self.versions.insert(version.clone(), reason.clone()).as_ref() != Some(&reason),
            None => self.everything.replace(reason.clone()).as_ref() != Some(&reason),
        }
    }

    /// Lifts the hold on `version`, or all of them. False where there was none.
    pub fn lift(&mut self, version: Option<&Version>) -> bool {
        if let Some(version) = version {
            return self.versions.remove(version).is_some();
        }
        let any = !self.is_empty();
        *self = Self::default();
        any
    }

    /// Nothing is held.
    pub fn is_empty(&self) -> bool {
        self.everything.is_none() && self.versions.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_does_not_depend_on_the_number_of_a_build() {
        let version = |text: &str| text.parse::<Version>().expect("a version");
        let mut holds = Holds::default();
        holds.add(Some(&version("1.1.0")), "slow");
        assert_eq!(holds.of_version(&version("1.1.0+5")).map(String::as_str), Some("slow"));
        assert_eq!(holds.of_version(&version("1.1.0-rc.1")), None);
    }

    #[test]
    fn a_hold_on_a_revision_lets_the_next_one_pass() {
        let version = |text: &str| text.parse::<Version>().expect("a version");
        let mut holds = Holds::default();
        holds.add(Some(&version("1.1.0+2")), "slow");
        let is_held = ["1.1.0", "1.1.0+2", "1.1.0+3"].map(|text| holds.of_version(&version(text)).is_some());
        assert_eq!(is_held, [false, true, false]);
    }
}
