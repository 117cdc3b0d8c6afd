//! An attempt to change the release that runs, and the states that it passes through.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::release::Release;

use super::hook::HookPoll;
use super::plan::InstallCause;
use super::probation::Probation;
use crate::io::{InstallState, InstalledRelease, ReleaseStep};

#[derive(Debug, Clone)]
pub(super) struct InstallAttempt {
    /// The id that the installer repeats in its responses.
    pub(super) transaction: String,
    pub(super) cause: InstallCause,
    pub(super) from: Option<InstalledRelease>,
    pub(super) to: InstalledRelease,
    /// Number of starts of `to`, including the current one.
    pub(super) starts: u32,
    /// The reason for a rollback.
    pub(super) reason: Option<String>,
    /// The last output of the attempt's commands, and the number of outputs that were reported.
    pub(super) output: (String, u32),
    /// The output of the check, step or activation that has failed last.
    pub(super) failure_output: String,
    /// The lowest version that can read the data of `to`.
    pub(super) irreversible_since: Option<Version>,
    /// Whether `to` is Updraft itself, and has yet to reach another node as its predecessor did.
    pub(super) needs_neighbour: bool,
    /// Whether a yank still cancels the attempt: it has drained the running release at most.
    pub(super) is_cancellable: bool,
    /// Whether the channel had yanked `to` at the last plan.
    pub(super) is_yanked: bool,
    pub(super) state: AttemptState,
}

/// The state of an attempt. Up to `Unpacked` nothing is disturbed, and the attempt can be abandoned.
#[derive(Debug, Clone)]
pub(super) enum AttemptState {
    /// The artifact or a patch is downloading. `patch_error` says why a patch was unusable. Next: `Unpacking`.
    Fetching { release: Arc<Release>, patch_error: Option<String> },
    /// The download is complete. A mirror stays here. Next: `Unpacked`, or `Fetching` if the patch is unusable.
    Unpacking { release: Arc<Release>, is_patched: bool },
    /// The tree is ready, and waits for the last gates. Next: `Switching`.
    Unpacked { release: Arc<Release>, since_ms: u64, hook: HookPoll },
    /// `current` is being switched. A target that is still running needs no start. Next: `Starting`.
    Switching { target_is_running: bool },
    /// A release step runs. Next: `Switching` after `before-stop`; otherwise another step, `Starting` or `Failed`.
    Stepping { step: ReleaseStep, since_ms: u64 },
    /// The activation runs. Next: `Probation`, `Failed`, or the end.
    Starting { since_ms: u64 },
    /// The health is being checked. With `may_start`, the program may not be running yet, so a failed check
    /// starts it. Next: `Failed`, or the end.
    Probation { probation: Box<Probation>, may_start: bool },
    /// A step could not be taken, and waits for its retry. Next: `Switching`.
    Backoff,
    /// `current` points at a release that must be left. The next plan chooses the target of the rollback.
    Failed { cause: InstallCause, reason: String },
}

impl InstallAttempt {
    pub(super) fn new(
        transaction: String,
        cause: InstallCause,
        from: Option<InstalledRelease>,
        to: InstalledRelease,
    ) -> Self {
        let state = AttemptState::Switching { target_is_running: false };
        Self {
            transaction,
            cause,
            from,
            to,
            starts: 0,
            reason: None,
            output: (String::new(), 0),
            failure_output: String::new(),
            irreversible_since: None,
            needs_neighbour: false,
            is_cancellable: false,
            is_yanked: false,
            state,
        }
    }

    /// The release whose artifact the attempt needs; `None` from the switch on.
    pub(super) fn release(&self) -> Option<&Arc<Release>> {
        match &self.state {
            AttemptState::Fetching { release, .. }
            | AttemptState::Unpacking { release, .. }
            | AttemptState::Unpacked { release, .. } => Some(release),
            _ => None,
        }
    }

    /// The word for the state in the journal and in JSON.
    pub(super) fn word(&self) -> InstallState {
        match self.state {
            AttemptState::Fetching { .. } => InstallState::Fetching,
            AttemptState::Unpacking { .. } | AttemptState::Unpacked { .. } => InstallState::Verified,
            _ if self.cause == InstallCause::Restart => InstallState::Committed,
            _ if self.cause.is_rollback() => InstallState::RollingBack,
            AttemptState::Switching { .. } | AttemptState::Stepping { step: ReleaseStep::BeforeStop, .. } => {
                InstallState::Armed
            }
            AttemptState::Probation { .. } => InstallState::Probation,
            AttemptState::Stepping { .. }
            | AttemptState::Starting { .. }
            | AttemptState::Backoff
            | AttemptState::Failed { .. } => InstallState::Switched,
        }
    }
}
