//! How installs go: what a node tells a seed of the last one of each product.
//!
//! It is the node's own word about itself. That it is true nothing can prove.

use semver::Version;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::limits::MAX_OUTCOME_TEXT_BYTES;
use crate::names::version_from_json;
use crate::text::truncate;
use crate::time::UtcTime;

/// How far an install came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallOutcome {
    /// It is unpacked and is about to be switched to.
    Began,
    Installed,
    /// It could not be installed, or did not prove itself. What ran before runs again, if there was anything.
    Failed,
    /// An operator left it for the release before it.
    RolledBack,
}

crate::display_as_in_json!(InstallOutcome);

impl InstallOutcome {
    /// Whether the release did not do.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::RolledBack)
    }
}

/// An install of a product, and how far it came.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallReport {
    /// Random. It tells this install from others of the same release.
    pub number: u64,
    #[serde(deserialize_with = "version_from_json")]
    pub version: Version,
    pub artifact: Digest,
    pub outcome: InstallOutcome,
    /// When a seed heard of it, by the clock of the seed. The node itself does not say.
    pub at: UtcTime,
    /// The node's words, at most [`MAX_OUTCOME_TEXT_BYTES`].
    pub text: String,
}

impl InstallReport {
    /// Whether both tell of the same. A node repeats what it said.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.number, self.artifact, self.outcome) == (other.number, other.artifact, other.outcome)
    }
}

/// Reads an attempt that is a part of something else. If only later versions know its outcome, the attempt is missing, and
/// the rest still counts.
pub fn if_understood<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<InstallReport>, D::Error> {
    serde_json::Value::deserialize(deserializer).map(|attempt| serde_json::from_value(attempt).ok())
}

/// The beginning of `text` that fits a message, in one line. JSON would take six bytes for each control character.
pub fn truncate_message(text: &str) -> String {
    truncate(text, MAX_OUTCOME_TEXT_BYTES).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_message_is_one_line() {
        assert_eq!(truncate_message("it failed:\n\u{1b}[31m\"no\""), "it failed:  [31m\"no\"");
    }

    proptest! {
        #[test]
        fn a_message_is_truncated_between_characters(text in "\\PC{0,400}") {
            let cut = truncate_message(&text);
            prop_assert!(cut.len() <= MAX_OUTCOME_TEXT_BYTES && text.starts_with(&cut));
            prop_assert!(cut == text || cut.len() + 4 > MAX_OUTCOME_TEXT_BYTES);
        }
    }
}
