//! The messages between the engine and the installer shell.

use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::Product;
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;

use super::{Activation, ActivationSettings, InstalledRelease, PatchStep, PreInstallHook, ReleaseStep};

/// One step of an install, for the installer to run. After a crash the same step may be requested again. Some steps are
/// answered with an [`InstallResponse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstallEffect {
    /// Unpack a release into `staging/<transaction>`, and rename that directory to `releases/<release_dir>`.
    Stage {
        transaction: String,
        release: Arc<Release>,
        /// The patch to apply to a copy of the `current` release; `None` to unpack the artifact instead.
        patch: Option<PatchStep>,
        /// The name of the directory to create below `releases/`.
        release_dir: String,
        /// Staging fails if these settings cannot run the release's steps.
        settings: Box<ActivationSettings>,
    },
    /// Run the pre-install hook, which decides whether the running release may be replaced now.
    RunHook {
        transaction: String,
        /// The name of the new release's directory below `releases/`.
        release_dir: String,
        hook: PreInstallHook,
        /// The product and versions to pass to the hook. `version` is that of the new release.
        context: HookContext,
    },
    /// Point `current` at `releases/<release_dir>`.
    Switch {
        transaction: String,
        /// The name of the directory below `releases/` that `current` is to point at.
        release_dir: String,
        /// Whether the release was just unpacked, so that any change to its files since then is an error.
        is_new: bool,
    },
    /// Run a step of a release. Succeeds if there is no such step. The service is stopped before `before-start` and
    /// `on-rollback`. Steps, checks and stops of one directory run in the order of their effects.
    RunStep {
        transaction: String,
        step: ReleaseStep,
        /// The name of the directory below `releases/` whose step runs.
        release_dir: String,
        settings: Box<ActivationSettings>,
        context: HookContext,
    },
    /// Start the release that `current` points at.
    Activate {
        transaction: String,
        activation: Activation,
        context: HookContext,
        /// Whether the release is being installed, not restarted or rolled back to. If so, changes that its activation
        /// makes to its files count as part of the release.
        is_first: bool,
    },
    /// Run a health check of the release that `current` points at.
    Check {
        transaction: String,
        request: CheckRequest,
        settings: Box<ActivationSettings>,
        context: HookContext,
        /// Whether the release is being installed, not restarted or rolled back to. If so, changes that the check makes
        /// to its files count as part of the release.
        is_first: bool,
    },
    /// Inspect the files of an installed release for damage and changes, and read the state of its directory.
    Inspect {
        /// The name of the release's directory below `releases/`.
        release_dir: String,
        settings: Box<ActivationSettings>,
    },
    /// Remove the files that the install attempt `transaction` left in `staging/`.
    Discard { transaction: String },
    /// Remove all release directories except those in `keep`, and any leftovers of older releases.
    Collect {
        /// Names of the directories below `releases/` that stay.
        keep: Vec<String>,
    },
    /// Stop the product, and leave its files in place. Updraft itself makes way for the program of its launcher.
    Stop { activation: Option<Activation> },
    /// Stop the product and remove it, except for files that were written into its directory.
    Remove { activation: Option<Activation> },
}

/// The result of an [`InstallEffect`].
#[derive(Debug, Clone)]
pub enum InstallResponse {
    /// The unpacking of a release has finished or failed.
    Staged {
        transaction: String,
        /// The result of unpacking. On success it may hold a notice for the operator about the unpacked files.
        result: Result<Option<String>, StepFailure>,
    },
    /// The pre-install hook ended.
    HookEnded {
        transaction: String,
        result: Result<(), HookDeferral>,
        /// The tail of the hook's output.
        output: String,
    },
    /// The switch of the `current` link to another release has finished or failed.
    Switched { transaction: String, result: Result<(), StepFailure> },
    StepEnded {
        transaction: String,
        step: ReleaseStep,
        result: Result<(), StepFailure>,
        /// The tail of the step's output.
        output: String,
    },
    /// The activation ended.
    Activated {
        transaction: String,
        result: Result<(), StepFailure>,
        /// The tail of the activation's output.
        output: String,
    },
    Checked {
        transaction: String,
        /// The [`CheckRequest::number`].
        number: u32,
        result: CheckResult,
    },
    /// The files of an installed release were inspected.
    Inspected {
        /// The name of the release's directory below `releases/`.
        release_dir: String,
        found: TreeInspection,
    },
    /// The product was stopped, or could not be.
    Stopped { result: Result<(), String> },
    /// The removal of the product ended.
    Removed {
        /// The paths of the files that were left in place, or an error message.
        result: Result<Vec<String>, String>,
    },
}

/// One health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckRequest {
    /// Sequence number, which the response repeats.
    pub number: u32,
    /// Whether to run the probe. Otherwise the check only looks for a crash.
    pub is_probe: bool,
    /// The number of automatic restarts of the service so far, if known. A further one is a crash.
    pub restarts: Option<u64>,
    /// Whether a failure should come with the service's own output.
    pub wants_log: bool,
}

/// The result of a health check. The default is a success.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckResult {
    /// The reason why the check has failed; `None` if it has passed.
    pub failure: Option<String>,
    /// Whether the failure is a crash of the service, so that waiting cannot help.
    pub has_crashed: bool,
    /// The number of automatic restarts of the service so far, if its supervisor says it.
    pub restarts: Option<u64>,
    /// The tail of the output of the check and of the service.
    pub output: String,
}

impl CheckResult {
    /// A failure without a crash and without output.
    pub fn failed(reason: impl Into<String>) -> Self {
        Self { failure: Some(reason.into()), ..Self::default() }
    }
}

/// The product and versions that are passed to a hook, an activation or a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookContext {
    pub product: Product,
    /// The version of the release that the `current` link points at.
    pub version: Version,
    pub previous: Option<Version>,
}

impl HookContext {
    pub(crate) fn of(product: &Product, release: &InstalledRelease, previous: Option<&InstalledRelease>) -> Self {
        let previous = previous.map(|previous| previous.version.clone());
        Self { product: product.clone(), version: release.version.clone(), previous }
    }
}

/// A refusal of the pre-install hook, which defers the install.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookDeferral {
    /// The reason that the hook gave for deferring the install, or the reason why the hook did not respond.
    pub reason: String,
    /// Time since which the hook has deferred this release.
    pub since: UtcTime,
    /// End of the deferral, if the hook named one.
    pub until: Option<UtcTime>,
}

/// A request to set or lift a hold in an install directory, for one version or for all. An operator is waiting, so the
/// request must not queue behind the unpacking of a release. Effects that depend on the change are delayed until it is
/// saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldChange {
    pub directory: String,
    pub product: Product,
    /// The version to hold; `None` for all.
    pub version: Option<Version>,
    /// The reason for the hold. `None` lifts the hold, or every hold if `version` is `None`.
    pub reason: Option<String>,
}

/// Damage to the files of an installed release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeDamage {
    /// Whether the damage is so severe that the release cannot be started.
    pub is_fatal: bool,
    /// A description of the missing or damaged files.
    pub text: String,
}

/// The result of inspecting the files of an installed release.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TreeInspection {
    /// The damage that was found; `None` if no file is missing or corrupt. Deliberate changes are not damage.
    pub damage: Option<TreeDamage>,
    /// A description of the release's files that were modified; `None` if there are no such files.
    pub changed: Option<String>,
    /// A description of the files in the release's directory that are not part of the release; `None` if there are no
    /// such files.
    pub foreign: Option<String>,
    /// Duration of the inspection.
    pub duration_ms: u64,
    /// The state of the install directory; `None` if it was not read.
    pub disk: Option<DiskState>,
}

/// The state of an install directory and of its program, whatever the database says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The name below `releases/` that the link `current` points at.
    pub current: Option<String>,
    /// The names of the trees below `releases/`.
    pub trees: BTreeSet<String>,
    /// Whether the activation starts this very process, as a reboot does, and has done so since the last switch.
    pub started_this_node: bool,
    /// The last failure that the launcher of this node saw: the tree, and the reason.
    pub launch_failure: Option<(String, String)>,
    pub program: Option<ProgramFault>,
}

impl DiskState {
    /// The tree that `current` points at, if it exists.
    pub(crate) fn current_tree(&self) -> Option<&str> {
        self.current.as_deref().filter(|name| self.trees.contains(*name))
    }

    pub(crate) fn is_at(&self, release: &InstalledRelease) -> bool {
        self.current.as_ref() == Some(&release.release_dir)
    }

    /// The reason for which the launcher saw `release` fail, as the end of a sentence; empty if it did not.
    pub(crate) fn launch_failure_of(&self, release: &InstalledRelease) -> String {
        let failure = self.launch_failure.as_ref().filter(|(tree, _)| *tree == release.release_dir);
        failure.map(|(_, reason)| format!(": {reason}")).unwrap_or_default()
    }
}

/// A problem with the program of an install directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgramFault {
    /// The activation command once left a program running, and none runs now.
    Ended,
    /// A process still runs another tree than `current`, and may be what responds to the health check.
    Outdated { tree: String, pid: u32 },
}

/// The failure of an install step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepFailure {
    /// A human-readable description.
    pub reason: String,
    pub cause: FailureCause,
}

impl StepFailure {
    /// The failure of an activation or a release step whose response has not come.
    pub fn timed_out() -> Self {
        Self { reason: "it did not end".to_owned(), cause: FailureCause::Release }
    }

    /// Names the release step that has failed in the reason.
    pub(crate) fn of_step(self, step: ReleaseStep) -> Self {
        Self { reason: format!("the step {step} failed: {}", self.reason), ..self }
    }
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
