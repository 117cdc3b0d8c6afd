//! The input of the planner: everything about a subscriber that a plan depends on.

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::time::UtcTime;

use super::{GateReason, InstallCause};
use crate::install::Holds;
use crate::install::maintenance::OwnWindows;
use crate::io::{InstalledRelease, TreeDamage};

/// A subscription, or a client of the HTTP server, as the planner sees it.
#[derive(Debug, Clone)]
pub struct PlanInput<'a> {
    pub product: &'a Product,
    pub channel: &'a Channel,
    pub platform: &'a Platform,
    pub labels: &'a Labels,
    /// Determines the rollout percentile; `None` comes last.
    pub node_id: Option<&'a [u8]>,
    pub installed: Option<&'a Version>,
    /// The installed release with its tree, to which a failed attempt returns.
    pub rollback_target: Option<&'a InstalledRelease>,
    /// Whether the installed release came from another channel, and this one never offered it.
    pub is_from_other_channel: bool,
    /// The lowest version that can read the machine's data.
    pub min_version: Option<&'a Version>,
    /// For Updraft itself: the version of its package.
    pub package_version: Option<&'a Version>,
    /// Damage to the installed release.
    pub damage: Option<&'a TreeDamage>,
    /// Whether the running release fails its health check.
    pub is_unhealthy: bool,
    /// Whether the artifact of the installed release is in the store.
    pub is_installed_stored: bool,
    pub situation: LocalSituation<'a>,
    pub assignment: &'a Assignment,
    pub predecessor: Option<&'a Predecessor>,
    /// The `updraft install` that an operator is waiting for.
    pub request: Option<&'a InstallRequest>,
    pub holds: Option<&'a Holds>,
    /// Artifacts that have failed on this machine.
    pub quarantine: Vec<ReleaseBackoff<'a>>,
    /// Artifacts whose install ran into a problem on this machine, and waits for its retry.
    pub backoffs: Vec<ReleaseBackoff<'a>>,
    /// The maintenance windows; `None` for a subscriber that installs nothing on this machine.
    pub windows: Option<&'a OwnWindows>,
    /// The artifact that is being unpacked, or waits for the switch.
    pub unpacking: Option<&'a Digest>,
    /// The pre-install hook's objection, and the time at which it ends.
    pub hook_objection: Option<(GateReason, Option<UtcTime>)>,
    /// The reason why this machine does not have the turn that it needs.
    pub turn_denial: Option<&'a str>,
    /// The end of the wait for fresh metadata that follows a start of the node.
    pub metadata_deadline: Option<UtcTime>,
}

impl<'a> PlanInput<'a> {
    /// The input for a subscriber that has nothing installed, and no local state.
    pub fn new(product: &'a Product, channel: &'a Channel, platform: &'a Platform, labels: &'a Labels) -> Self {
        Self {
            product,
            channel,
            platform,
            labels,
            node_id: None,
            installed: None,
            rollback_target: None,
            is_from_other_channel: false,
            min_version: None,
            package_version: None,
            damage: None,
            is_unhealthy: false,
            is_installed_stored: false,
            situation: LocalSituation::Ready,
            assignment: &Assignment::Followed,
            predecessor: None,
            request: None,
            holds: None,
            quarantine: Vec::new(),
            backoffs: Vec::new(),
            windows: None,
            unpacking: None,
            hook_objection: None,
            turn_denial: None,
            metadata_deadline: None,
        }
    }
}

/// The state of an install directory, as far as it calls for a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalSituation<'a> {
    /// Any install may begin.
    Ready,
    /// A step is under way that cannot be interrupted.
    Busy,
    /// A release is on probation.
    Probation(InstallCause, &'a InstalledRelease),
    /// `current` points at a release that must be left.
    Failed(InstallCause, &'a InstalledRelease),
    RollbackRequested(&'a RollbackRequest),
    /// The program of the installed release ended while the node did not run.
    Ended,
    /// The node has stopped the program for a successor.
    Stopped,
}

/// The standing of a product in the assignments of its machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Assignment {
    /// The product is assigned, or the machine's own settings name it.
    Followed,
    /// This other product is taking its place, and has not passed its probation yet.
    Superseded(Product),
    Unassigned,
}

/// An installed product whose place a new product takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Predecessor {
    pub product: Product,
    /// The reason of a hold on all its updates.
    pub hold: Option<String>,
    pub is_stopped: bool,
}

/// An artifact that is not tried again for some time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseBackoff<'a> {
    pub artifact: Digest,
    pub reason: &'a str,
    /// The time of the next try; `None` if it is due.
    pub until: Option<UtcTime>,
}

/// An operator's `updraft install`. Overrides a quarantine, and a hold on one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstallRequest {
    /// The offer to install; `None` for the newest usable one.
    pub version: Option<Version>,
    /// Whether to skip the stage, the window, the pre-install hook and the turn (`--now`).
    pub is_immediate: bool,
}

/// An operator's `updraft rollback`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollbackRequest {
    /// The release to leave.
    pub current: InstalledRelease,
    /// The releases that have passed a probation and are still on the disk, the latest first.
    pub kept: Vec<InstalledRelease>,
    /// The version to return to; `None` for the previous one.
    pub to: Option<Version>,
    /// Whether to accept a release that is yanked or below the security floor.
    pub force: bool,
}
