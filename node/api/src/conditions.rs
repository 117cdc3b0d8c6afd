//! Conditions: the problems that a node has now. `status`, `doctor`, the dashboard, a metric and the alarms all take
//! them from one list. Code decides by a condition's kind, and never by its message.

use std::fmt;

use serde::{Deserialize, Serialize};
use updraft_protocol::text::if_known;

/// The kind of a condition. Later versions may add kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConditionKind {
    /// The store had damaged or foreign files when the node started.
    StoreDamaged,
    /// The database cannot be written.
    WriteFailed,
    /// Old releases cannot be removed from an install directory.
    CleanupFailed,
    /// Somebody changed the files of an installed release.
    FilesLeftBehind,
    /// A target of `[[notify]]` does not accept an alarm.
    NotifyFailed,
    /// The node reaches no peer.
    NoPeers,
    /// The seed does not admit this node.
    NotAdmitted,
    /// The clock contradicts signed metadata.
    ClockUntrusted,
    /// Expired metadata blocks the installs of this node.
    MetadataExpired,
    /// The list of remembered releases is full.
    MemoryFull,
    /// The node refuses a signed target.
    TargetRefused,
    /// A key has signed two files that contradict each other.
    Equivocation,
    /// Another seed runs with the same keys.
    SecondSeed,
    /// The seed does not sign.
    SigningBlocked,
    /// The metadata of a role expires soon, or has expired.
    RoleExpiry,
    /// The seed lacks a key that it needs to sign by itself.
    OnlineKeyMissing,
    /// Keys that belong on another machine are on this one.
    OfflineKeysPresent,
    /// The directory of the keys cannot be read.
    KeysUnreadable,
    /// The seed lacks the files of releases that it lists.
    ReleasesMissing,
    /// A channel is paused.
    ChannelPaused,
    /// The newest release of a channel is halted.
    ChannelHalted,
    /// Tickets or tokens expire soon.
    TicketExpiry,
    /// The seed refuses machines that an operator can admit.
    MachinesRefused,
    /// The seed cannot use its bucket.
    BucketUnusable,
    /// The heartbeats of another seed of the bucket have stopped.
    SeedSilent,
    /// A kind of another version of Updraft.
    #[default]
    Unknown,
}

/// The urgency of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The node works, but an operator should act.
    #[default]
    Warning,
    /// A feature of the node is broken.
    Problem,
}

updraft_protocol::display_as_in_json!(ConditionKind, Severity);

/// A problem that lasts until it is solved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Condition {
    #[serde(deserialize_with = "if_known")]
    pub kind: ConditionKind,
    /// The role, channel or seed that the condition is about.
    pub subject: Option<String>,
    #[serde(deserialize_with = "if_known")]
    pub severity: Severity,
    /// A description for people. Its wording may change.
    pub message: String,
    /// Advice that is not in the message.
    pub hint: Option<String>,
}

impl ConditionKind {
    pub fn warning(self, message: impl Into<String>) -> Condition {
        Condition { kind: self, subject: None, severity: Severity::Warning, message: message.into(), hint: None }
    }

    pub fn problem(self, message: impl Into<String>) -> Condition {
        Condition { severity: Severity::Problem, ..self.warning(message) }
    }
}

impl Condition {
    #[must_use]
    pub fn with_subject(self, subject: impl Into<String>) -> Self {
        Self { subject: Some(subject.into()), ..self }
    }

    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hint {
            Some(hint) => write!(f, "{}; {hint}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_of_a_later_version_is_kept() {
        let json = r#"{"kind":"battery_low","severity":"notice","message":"5 %"}"#;
        assert_eq!(serde_json::from_str::<Condition>(json).expect("read"), ConditionKind::Unknown.warning("5 %"));
    }
}
