//! Install outcomes: a node reports the last one of each product to a seed.
//!
//! Outcomes are self-reported, and cannot be verified.

use semver::Version;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::limits::{MAX_OUTCOME_TEXT_BYTES, MAX_OUTPUT_BYTES};
use crate::names::version_from_json;
use crate::rollout::MAX_OFFERS;
use crate::text::{is_printable, truncate};
use crate::time::UtcTime;

/// The latest state of an install: begun, installed, failed or rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum InstallOutcome {
    /// The release is unpacked, and the node is about to switch to it.
    Began,
    Installed,
    /// The release could not be installed, or failed its health checks. The previous release, if any, runs again.
    Failed,
    /// An operator rolled back to the previous release.
    RolledBack,
}

crate::display_as_in_json!(InstallOutcome);

impl InstallOutcome {
    /// Whether the release failed or was rolled back.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::RolledBack)
    }
}

/// A report on one install of a product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InstallReport {
    /// A random number that distinguishes this install from others of the same release.
    pub number: u64,
    #[serde(deserialize_with = "version_from_json")]
    pub version: Version,
    pub artifact: Digest,
    pub outcome: InstallOutcome,
    /// Time at which a seed received the report, by the seed's clock. The node does not set it.
    pub at: UtcTime,
    /// The node's message about the outcome, at most [`MAX_OUTCOME_TEXT_BYTES`] long.
    pub text: String,
}

impl InstallReport {
    /// Whether `self` and `other` report the same outcome of the same install. Needed because nodes repeat their
    /// reports.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.number, self.artifact, self.outcome) == (other.number, other.artifact, other.outcome)
    }
}

/// The result of a release on one machine: the last attempt to install it that has ended. A retry changes the result
/// only when it ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InstallResult {
    #[serde(deserialize_with = "version_from_json")]
    pub version: Version,
    /// The [`InstallReport::number`] of the attempt.
    pub number: u64,
    pub has_failed: bool,
    /// Time at which a seed learned of the result, by the seed's clock. The node does not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UtcTime>,
    /// The message of a failure, which a seed takes from the [`InstallReport`]. The node does not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Box<str>>,
    #[serde(default, skip_serializing_if = "FailureOutput::is_empty")]
    pub output: FailureOutput,
}

/// The reason why a release that has been started does not work now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HealthFault {
    /// The node's message, at most [`MAX_OUTCOME_TEXT_BYTES`] long.
    pub reason: String,
    #[serde(default, skip_serializing_if = "FailureOutput::is_empty")]
    pub output: FailureOutput,
    /// Time at which a seed learned of the fault, by the seed's clock. The node does not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<UtcTime>,
}

/// The last lines that a failed check, step or service has printed: at most [`MAX_OUTPUT_BYTES`] of printable text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(from = "String")]
pub struct FailureOutput(Box<str>);

impl From<String> for FailureOutput {
    fn from(text: String) -> Self {
        let text = text.replace(|c| c != '\n' && !is_printable(c), " ");
        let text = text.trim_end();
        let start = (text.len().saturating_sub(MAX_OUTPUT_BYTES)..text.len()).find(|at| text.is_char_boundary(*at));
        Self(text[start.unwrap_or(0)..].into())
    }
}

impl FailureOutput {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

impl InstallResult {
    /// A result without the details that a seed adds, and without output.
    pub fn new(version: Version, number: u64, has_failed: bool) -> Self {
        Self { version, number, has_failed, at: None, reason: None, output: FailureOutput::default() }
    }

    /// The result that `report` states; `None` while the attempt is under way.
    pub fn of(report: &InstallReport) -> Option<Self> {
        let result = Self::new(report.version.clone(), report.number, report.outcome.is_failure());
        (report.outcome != InstallOutcome::Began).then_some(result)
    }

    /// Whether `self` and `other` are the same end of the same attempt. Needed because nodes repeat their results.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.version, self.number, self.has_failed) == (&other.version, other.number, other.has_failed)
    }

    /// Adds this result to `results`, in place of an earlier one of its release. Beyond [`MAX_OFFERS`] results, the
    /// oldest is dropped.
    pub fn record_in(self, results: &mut Vec<Self>) {
        results.retain(|other| other.version != self.version);
        if results.len() >= MAX_OFFERS {
            results.remove(0);
        }
        results.push(self);
    }
}

/// Deserialises an install report if this version of Updraft understands it, for serde's `deserialize_with`. Any other
/// report, such as one with an unknown outcome, becomes `None`, so that the enclosing value can still be read.
///
/// # Errors
///
/// Fails only if the input is not valid JSON.
pub fn if_understood<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<InstallReport>, D::Error> {
    serde_json::Value::deserialize(deserializer).map(|attempt| serde_json::from_value(attempt).ok())
}

/// Truncates `text` to [`MAX_OUTCOME_TEXT_BYTES`], and replaces characters that are not printable with spaces.
pub fn truncate_message(text: &str) -> String {
    truncate(text, MAX_OUTCOME_TEXT_BYTES).replace(|c| !is_printable(c), " ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_message_is_one_line() {
        assert_eq!(truncate_message("it failed:\n\u{1b}[31m\"no\""), "it failed:  [31m\"no\"");
    }

    #[test]
    fn received_output_is_its_printable_end() {
        let sent = format!("{}\u{1b}[2J\u{202e}two\nlines\n", "ä".repeat(MAX_OUTPUT_BYTES));
        let output: FailureOutput = serde_json::from_value(sent.into()).expect("a text");
        assert!(output.as_str().ends_with("ä [2J two\nlines"));
        assert!((MAX_OUTPUT_BYTES - 1..=MAX_OUTPUT_BYTES).contains(&output.as_str().len()));
    }

    proptest! {
        #[test]
        fn a_message_is_truncated_between_characters(text in "[a-zä€𝄞 ]{0,400}") {
            let cut = truncate_message(&text);
            prop_assert!(cut.len() <= MAX_OUTCOME_TEXT_BYTES && text.starts_with(&cut));
            prop_assert!(cut == text || cut.len() + 4 > MAX_OUTCOME_TEXT_BYTES);
        }
    }
}
