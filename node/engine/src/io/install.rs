//! The messages between the engine and the installer shell.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::Product;
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;

use super::{Activation, HealthProbe, PatchStep, PreInstallHook};

/// One step of an install, for the installer. After a crash the same step may come again. Some have an
/// [`InstallResponse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstallEffect {
    /// Unpack into `staging/<transaction>` and rename it to `releases/<release_dir>`.
    Stage {
        transaction: String,
        release: Arc<Release>,
        /// Build the tree from this patch and the tree that `current` points at, instead of from the artifact.
        patch: Option<PatchStep>,
        /// The destination, below `releases/`.
        release_dir: String,
        /// Whether the release's files may get setuid, setgid and capabilities.
        allow_setuid: bool,
    },
    /// Run the pre-install hook, which decides whether the running release may be replaced now.
    RunHook {
        transaction: String,
        /// The new release, below `releases/`.
        release_dir: String,
        hook: PreInstallHook,
        /// The context, with the new version.
        context: HookContext,
    },
    /// Point `current` at `releases/<release_dir>`.
    Switch {
        transaction: String,
        /// The new target of `current`, below `releases/`.
        release_dir: String,
        /// The tree was just unpacked, so any change in it since is an error.
        is_new: bool,
    },
    /// Start the release that `current` points at.
    Activate {
        transaction: String,
        activation: Activation,
        context: HookContext,
        /// The release was not installed until now, so changes that its activation makes in the tree count as part of
        /// it.
        is_first: bool,
    },
    /// Run a health check of the release that `current` points at.
    Check {
        transaction: String,
        /// Matches the response to this check.
        number: u32,
        check: HealthProbe,
        timeout_ms: u64,
        context: HookContext,
        /// As for `Activate`.
        is_first: bool,
    },
    /// Inspect an installed tree for damage and changes.
    Inspect {
        /// The tree, below `releases/`.
        release_dir: String,
    },
    /// Remove what an attempt left in staging.
    Discard { transaction: String },
    /// Remove all releases except these, and the leftovers of older ones.
    Collect {
        /// Names below `releases/` that stay.
        keep: Vec<String>,
    },
    /// Stop the product and remove it, except for files that were written into its directory.
    Remove { activation: Option<Activation> },
}

/// The result of an [`InstallEffect`].
#[derive(Debug, Clone)]
pub enum InstallResponse {
    /// Unpacking ended.
    Staged {
        transaction: String,
        /// On success, an optional notice about the tree for the operator.
        result: Result<Option<String>, StepFailure>,
    },
    /// The pre-install hook ended.
    HookEnded {
        transaction: String,
        result: Result<(), HookDeferral>,
        /// The tail of the hook's output.
        output: String,
    },
    /// Swapping the link ended.
    Switched { transaction: String, result: Result<(), StepFailure> },
    /// The activation ended.
    Activated {
        transaction: String,
        result: Result<(), StepFailure>,
        /// The tail of the activation's output.
        output: String,
    },
    Checked {
        transaction: String,
        /// The number of the check.
        number: u32,
        result: Result<(), String>,
        /// The tail of the check's output.
        output: String,
    },
    /// An installed tree was inspected.
    Inspected {
        /// The tree, below `releases/`.
        release_dir: String,
        found: TreeInspection,
    },
    /// The removal of the product ended.
    Removed {
        /// The paths of the files that stay, or an error message.
        result: Result<Vec<String>, String>,
    },
}

/// The product and versions that are passed to a hook, an activation or a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookContext {
    pub product: Product,
    /// The version that `current` points at.
    pub version: Version,
    pub previous: Option<Version>,
}

/// A refusal of the pre-install hook, which defers the install.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookDeferral {
    /// The hook's reason, or why it gave no response.
    pub reason: String,
    /// Time since which the hook has deferred this release.
    pub since: UtcTime,
    /// End of the deferral, if the hook named one.
    pub until: Option<UtcTime>,
}

/// Sets or lifts a hold on one version, or on all, in an install directory. An operator waits for this change, so it
/// must not queue behind an unpack; but the effects that follow from it wait for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldChange {
    pub directory: String,
    pub product: Product,
    /// The version to hold; `None` for all.
    pub version: Option<Version>,
    /// The reason for the hold. `None` lifts the hold, or every hold if `version` is `None`.
    pub reason: Option<String>,
}

/// Damage to an installed tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeDamage {
    /// The release cannot be started from the tree.
    pub is_gone: bool,
    /// A description of the missing or damaged files.
    pub text: String,
}

/// The result of inspecting an installed tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TreeInspection {
    /// `None` if no file is missing or corrupt. Deliberate changes are not damage.
    pub damage: Option<TreeDamage>,
    /// A description of the release's files that were modified.
    pub changed: Option<String>,
    /// A description of the files in the tree that are not part of the release.
    pub foreign: Option<String>,
    /// Duration of the inspection.
    pub duration_ms: u64,
}

/// The failure of an install step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepFailure {
    /// A human-readable description.
    pub reason: String,
    pub cause: FailureCause,
}

/// The cause of a failed install step, which decides whether it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The release itself is faulty, so a retry cannot help.
    Release,
    /// A problem on the machine, such as a missing permission or a file that changed meanwhile. The step is retried.
    Environment,
    /// The disk is full. The step is retried, and a patch is not abandoned, because a whole release needs more space.
    NoSpace,
    /// The start method could not even be invoked, so nothing was started or stopped. This proves nothing about the
    /// release.
    Starter,
}
