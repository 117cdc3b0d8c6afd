//! The install journal: what is written before each step of an install.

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
    /// Its name below `releases/`.
    pub release_dir: String,
}

/// Which way an attempt goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallDirection {
    /// To a release that the channel offers.
    Forward,
    /// Back from a release that did not prove itself.
    Back,
    /// Back because an operator said so.
    BackByOperator,
    /// Back from a release that nobody could be asked to start. What ran before runs on.
    BackUntried,
}

impl InstallDirection {
    /// Going back, not forward.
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
    /// What is left.
    pub from: Option<InstalledRelease>,
    /// What is being installed, or comes back.
    pub to: Option<InstalledRelease>,
    /// Starts of `to` that were tried, this one included.
    pub attempts: u32,
    /// Which way it goes.
    pub direction: InstallDirection,
    /// Milliseconds of probation that are left, in probation. Counted down by elapsed time and not by the
    /// wall clock, so that setting the clock neither ends nor prolongs it.
    pub remaining_ms: Option<u64>,
    /// Why it goes back, or ended badly.
    pub reason: Option<String>,
    /// What a seed hears of installs in this directory.
    #[serde(default, deserialize_with = "if_understood")]
    pub last: Option<InstallReport>,
    /// What changes together with this line.
    #[serde(skip)]
    pub outcome: Option<AttemptOutcome>,
}

/// What an attempt, or a part of it, came to. Written in one transaction with its journal line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptOutcome {
    /// `InstalledRelease`, `RolledBack` or `InstallFailed`.
    pub kind: EventKind,
    /// About which version: the one that runs now, or the one that failed.
    pub version: Version,
    /// In a sentence, for people.
    pub text: String,
    /// What runs from now on, and what there is to go back to; `None` leaves that as it was.
    pub installed: Option<(InstalledRelease, Option<InstalledRelease>)>,
    /// An artifact that failed, and what it did.
    pub quarantine: Option<(Digest, String)>,
}

/// Where an install stands. The journal has the same word for each state as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallState {
    /// Nothing to do, or a gate is closed. Next: `Fetching`.
    #[default]
    Idle,
    /// The artifact is on its way. Next: `Verified`.
    Fetching,
    /// Every piece is verified, of the artifact or of a patch to it. A mirror stays here. Next: `Armed`, or `Fetching` if
    /// the patch is of no use.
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
    /// Going back to the previous release. Next: `Committed`.
    RollingBack,
    /// What people are told instead of `Committed` or `Idle` while the release that is offered is one that failed here.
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

    /// Past the point at which a newer release may take over: first it must end, forward or back.
    pub(crate) fn is_committed_to(self) -> bool {
        matches!(self, Self::Armed | Self::Switched | Self::Probation | Self::RollingBack)
    }
}
