//! The install journal: a write-ahead log of the steps of an install.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;
use updraft_protocol::outcome::{InstallReport, if_understood};

use super::EventKind;

/// A release that is on disk, unpacked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledRelease {
    pub version: Version,
    pub artifact: Digest,
    /// The name of the tree below `releases/`.
    pub release_dir: String,
}

/// Whether an attempt is an update or a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallDirection {
    /// An update to a release that the channel offers.
    Forward,
    /// A rollback from a release that failed its activation or probation.
    Back,
    /// A rollback on an operator's command.
    BackByOperator,
    /// A rollback from a release whose start method could not be invoked. The previous release is still running.
    BackUntried,
}

impl InstallDirection {
    pub fn is_rollback(self) -> bool {
        self != Self::Forward
    }
}

/// One line of the install journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    pub directory: String,
    pub product: Product,
    /// The state that is being entered.
    pub state: InstallState,
    pub transaction: String,
    /// The release that is being replaced.
    pub from: Option<InstalledRelease>,
    /// The release that is being installed, or rolled back to.
    pub to: Option<InstalledRelease>,
    /// Starts of `to` that were tried, this one included.
    pub attempts: u32,
    pub direction: InstallDirection,
    /// Milliseconds of probation that are left, in probation. Counted down by elapsed time and not by the
    /// wall clock, so that setting the clock neither ends nor prolongs it.
    pub remaining_ms: Option<u64>,
    /// The reason for the rollback or the failure.
    pub reason: Option<String>,
    /// The last attempt in this directory, as reported to a seed.
    #[serde(default, deserialize_with = "if_understood")]
    pub last: Option<InstallReport>,
    /// The changes that are committed together with this entry.
    #[serde(skip)]
    pub outcome: Option<AttemptOutcome>,
}

/// The result of an attempt, or of a part of it. Written in one transaction with its journal entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptOutcome {
    /// `Installed`, `RolledBack` or `InstallFailed`.
    pub kind: EventKind,
    /// The version that runs now, or the one that failed.
    pub version: Version,
    /// A human-readable description.
    pub text: String,
    /// The release that runs from now on, and the rollback target; `None` leaves both unchanged.
    pub installed: Option<(InstalledRelease, Option<InstalledRelease>)>,
    /// An artifact to quarantine, and the reason.
    pub quarantine: Option<(Digest, String)>,
}

/// The state of an install. The journal uses the same word for each state as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallState {
    /// There is nothing to do, or a gate is closed. Next: `Fetching`.
    #[default]
    Idle,
    /// The artifact is downloading. Next: `Verified`.
    Fetching,
    /// Every piece of the artifact, or of a patch to it, is verified. A mirror stays here. Next: `Armed`, or `Fetching`
    /// if the patch is unusable.
    Verified,
    /// Unpacked, verified whole, durable; the switch is journalled. Next: `Switched`, or `RollingBack` when it was tried
    /// too often.
    Armed,
    /// `current` points at the new release, which is being started. Next: `Probation` where a check is set,
    /// else `Committed`; `RollingBack` when it does not start.
    Switched,
    /// The new release must prove its health. Next: `Committed`, `RollingBack`.
    Probation,
    /// Installed. Next: `Fetching` of a newer release.
    Committed,
    /// Rolling back to the previous release. Next: `Committed`.
    RollingBack,
    /// Displayed instead of `Committed` or `Idle` while the offered release is one that failed here.
    Quarantined,
}

updraft_protocol::display_as_in_json!(InstallState);

impl InstallState {
    /// Every state.
    pub const ALL: [Self; 9] = [
        Self::Idle,
        Self::Fetching,
        Self::Verified,
        Self::Armed,
        Self::Switched,
        Self::Probation,
        Self::Committed,
        Self::RollingBack,
        Self::Quarantined,
    ];

    /// Whether the attempt can no longer be superseded by a newer release: it must first commit or roll back.
    pub(crate) fn is_committed_to(self) -> bool {
        matches!(self, Self::Armed | Self::Switched | Self::Probation | Self::RollingBack)
    }
}
