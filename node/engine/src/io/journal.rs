//! The install journal: a write-ahead log of the steps of an install.

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::outcome::{HealthFault, InstallReport, InstallResult, if_understood};

use super::EventKind;

/// A release that is on disk, unpacked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledRelease {
    pub version: Version,
    pub artifact: Digest,
    /// The name of the release's directory below `releases/`.
    pub release_dir: String,
}

impl InstalledRelease {
    /// The release that a tree is named after. The name lacks the full digest, so `artifact` is zero.
    pub fn of_tree(name: &str) -> Option<Self> {
        let version = name.rsplit_once('-')?.0.parse().ok()?;
        Some(Self { version, artifact: Digest::ZERO, release_dir: name.to_owned() })
    }
}

/// Whether an install attempt is an update or a rollback, and the cause of a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallDirection {
    /// An update to a release that the channel offers.
    Forward,
    /// A rollback from a release that failed its activation or probation, or was yanked during it.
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
#[expect(clippy::struct_excessive_bools, reason = "independent facts, in a stored format")]
pub struct JournalEntry {
    pub directory: String,
    pub product: Product,
    /// The state that the install enters with this journal entry.
    pub state: InstallState,
    pub transaction: String,
    /// The release that is being replaced.
    pub from: Option<InstalledRelease>,
    /// The release that is being installed, or rolled back to.
    pub to: Option<InstalledRelease>,
    /// Number of attempts to start the release `to`, including the current attempt.
    pub attempts: u32,
    pub direction: InstallDirection,
    /// Milliseconds of probation that are left; `None` outside probation. Counted down by elapsed time and not by the
    /// wall clock, so that setting the clock neither ends nor prolongs the probation.
    pub remaining_ms: Option<u64>,
    /// The reason for the rollback or the failure.
    pub reason: Option<String>,
    /// The last install attempt in the install directory, as reported to a seed.
    #[serde(default, deserialize_with = "if_understood")]
    pub last: Option<InstallReport>,
    /// The results of recent releases in the install directory, as reported to a seed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<InstallResult>,
    /// The assigned channel from which the installed release came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<Channel>,
    /// Whether the node stopped in an orderly way during the probation, so that its next start does not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_clean_stop: bool,
    /// Whether the node has stopped the program for another product, and must start it again if that one fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// The fault of the running release, if it is unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy: Option<HealthFault>,
    /// Whether the step `after-healthy` is still due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_service: bool,
    /// The lowest version that can read the data in this directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_version: Option<Version>,
    /// The lowest version that can read the data of the release `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub irreversible_since: Option<Version>,
    /// Whether the release `to` is Updraft itself, and must reach another node as its predecessor did.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_neighbour: bool,
    /// The result of the install attempt, if any, which is saved in one database transaction with this entry.
    #[serde(skip)]
    pub outcome: Option<AttemptOutcome>,
}

impl JournalEntry {
    /// An entry of an update that names no releases yet.
    pub fn new(directory: String, product: Product, state: InstallState, transaction: String) -> Self {
        Self {
            directory,
            product,
            state,
            transaction,
            from: None,
            to: None,
            attempts: 0,
            direction: InstallDirection::Forward,
            remaining_ms: None,
            reason: None,
            last: None,
            results: Vec::new(),
            channel: None,
            is_clean_stop: false,
            is_suspended: false,
            unhealthy: None,
            is_out_of_service: false,
            min_version: None,
            irreversible_since: None,
            needs_neighbour: false,
            outcome: None,
        }
    }
}

/// The result of an install attempt, or of a part of it. Saved in one database transaction with the attempt's journal
/// entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptOutcome {
    /// The kind of event to record: `Installed`, `RolledBack` or `InstallFailed`.
    pub kind: EventKind,
    /// The version that runs now, or the version that failed to install.
    pub version: Version,
    /// A human-readable description.
    pub text: String,
    /// The release that runs from now on, and the release to roll back to; `None` leaves both unchanged.
    pub installed: Option<(InstalledRelease, Option<InstalledRelease>)>,
    /// An artifact to quarantine, and the reason.
    pub quarantine: Option<(Digest, String)>,
}

impl AttemptOutcome {
    /// An outcome that changes neither the installed release nor the quarantine.
    pub fn new(kind: EventKind, version: Version, text: String) -> Self {
        Self { kind, version, text, installed: None, quarantine: None }
    }
}

/// The state of an install. The journal and the JSON output use the same name for each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum InstallState {
    /// There is nothing to do, or a gate is closed. Next: `Fetching`.
    #[default]
    Idle,
    /// The artifact is downloading. Next: `Verified`.
    Fetching,
    /// Every piece of the artifact, or of a patch to it, is verified. A mirror stays in this state. Next: `Armed`, or
    /// `Fetching` if the patch is unusable.
    Verified,
    /// The release is unpacked, verified and flushed to disk, and the journal records that `current` is about to be
    /// switched to it. Next: `Switched`, or `RollingBack` after too many attempts.
    Armed,
    /// `current` points at the new release, which is being started. Next: `Probation` if a health check is configured,
    /// otherwise `Committed`; `RollingBack` if the release does not start.
    Switched,
    /// The new release must prove its health. Next: `Committed`, `RollingBack`.
    Probation,
    /// The release is installed. Next: `Fetching` of a newer release.
    Committed,
    /// Rolling back to the previous release. Next: `Committed`.
    RollingBack,
    /// The offered release has failed on this machine before. Only displayed, in place of `Committed` or `Idle`.
    Quarantined,
    /// The running release fails its health check. Only displayed, in place of `Committed` or `Idle`.
    Unhealthy,
}

updraft_protocol::display_as_in_json!(InstallState);

impl InstallState {
    /// Every state.
    pub const ALL: [Self; 10] = [
        Self::Idle,
        Self::Fetching,
        Self::Verified,
        Self::Armed,
        Self::Switched,
        Self::Probation,
        Self::Committed,
        Self::RollingBack,
        Self::Quarantined,
        Self::Unhealthy,
    ];

    /// Whether an install in this state is past the point of no return: it must commit or roll back before a newer
    /// release can replace it.
    pub(crate) fn is_uninterruptible(self) -> bool {
        matches!(self, Self::Armed | Self::Switched | Self::Probation | Self::RollingBack)
    }
}
