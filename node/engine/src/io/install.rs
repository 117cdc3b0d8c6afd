//! What passes between the engine and the installer shell.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::Product;
use updraft_protocol::release::Release;
use updraft_protocol::time::UtcTime;

use super::{Activation, HealthProbe, PatchStep, PreInstallHook};

/// One step of an install, for the installer. After a crash the same step may come again. Some have an [`InstallResponse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstallEffect {
    /// Unpack into `staging/<transaction>` and rename it to `releases/<release_dir>`.
    Stage {
        transaction: String,
        release: Arc<Release>,
        /// Make it from the tree that `current` points at and this patch, and not from its artifact.
        patch: Option<PatchStep>,
        /// Where to put it, below `releases/`.
        release_dir: String,
        /// Whether its files may get setuid, setgid and capabilities.
        allow_setuid: bool,
    },
    /// Ask a program of the machine whether what runs may be replaced now.
    RunHook {
        transaction: String,
        /// What would replace it, below `releases/`.
        release_dir: String,
        hook: PreInstallHook,
        /// With the new version.
        context: HookContext,
    },
    /// Point `current` at `releases/<release_dir>`.
    Switch {
        transaction: String,
        /// The new target of `current`, below `releases/`.
        release_dir: String,
        /// It was just unpacked. If anything changed there since, that is an error.
        is_new: bool,
    },
    /// Start what `current` points at.
    Activate {
        transaction: String,
        activation: Activation,
        context: HookContext,
        /// It was not installed until now: what its starter changes in it belongs to it.
        is_first: bool,
    },
    /// Ask whether what `current` points at works.
    Check {
        transaction: String,
        /// Tells the answer to this check from another's.
        number: u32,
        check: HealthProbe,
        /// Milliseconds that it may take.
        timeout_ms: u64,
        context: HookContext,
        /// As for `Activate`.
        is_first: bool,
    },
    /// Look at an installed tree.
    Inspect {
        /// The tree, below `releases/`.
        release_dir: String,
    },
    /// Remove what an attempt left in staging.
    Discard { transaction: String },
    /// Remove releases other than these, and what older ones left.
    Collect {
        /// Names below `releases/` that stay.
        keep: Vec<String>,
    },
    /// Stop what was started, and remove all but what was written there.
    Remove { activation: Option<Activation> },
}

/// How a step that the installer shell was told to take ended.
#[derive(Debug, Clone)]
pub enum InstallResponse {
    /// Unpacking ended.
    Staged {
        transaction: String,
        /// What the operator should know of the tree, in a sentence.
        result: Result<Option<String>, StepFailure>,
    },
    /// The program was asked.
    HookEnded {
        transaction: String,
        result: Result<(), HookDeferral>,
        /// The end of what it said.
        output: String,
    },
    /// Swapping the link ended.
    Switched { transaction: String, result: Result<(), StepFailure> },
    /// The activation ended.
    Activated {
        transaction: String,
        result: Result<(), StepFailure>,
        /// The end of what it said.
        output: String,
    },
    Checked {
        transaction: String,
        /// The number that the check had.
        number: u32,
        result: Result<(), String>,
        /// The end of what it said.
        output: String,
    },
    /// An installed tree was looked at.
    Inspected {
        /// The tree, below `releases/`.
        release_dir: String,
        found: TreeInspection,
    },
    /// The product is gone from the directory.
    Removed {
        /// Where the files are that stay; an error is for people.
        result: Result<Vec<String>, String>,
    },
}

/// What a command of the operator is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookContext {
    pub product: Product,
    /// The version that `current` points at.
    pub version: Version,
    pub previous: Option<Version>,
}

/// A program of the machine does not want to be disturbed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookDeferral {
    /// How it said so, or why it gave no answer.
    pub reason: String,
    /// Since when it has said so of this release.
    pub since: UtcTime,
    /// Until when, if it told.
    pub until: Option<UtcTime>,
}

/// A version, or everything, is kept from being installed in a directory, or not any more. A person waits for
/// it, and it must not wait for what is being unpacked; but what follows from it does wait for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldChange {
    pub directory: String,
    pub product: Product,
    /// Which version; everything where there is none.
    pub version: Option<Version>,
    /// Why; `None` lifts the hold, and without a version every hold.
    pub reason: Option<String>,
}

/// What is wrong with an installed tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeDamage {
    /// Nothing can be started from it.
    pub is_gone: bool,
    /// What is missing or damaged, for people.
    pub text: String,
}

/// What was found in an installed tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TreeInspection {
    /// None: nothing is missing, and nothing was changed but by somebody.
    pub damage: Option<TreeDamage>,
    /// Files of the release that somebody changed, for people.
    pub changed: Option<String>,
    /// Files in the tree that the release did not bring, for people.
    pub foreign: Option<String>,
    /// How long the look took.
    pub duration_ms: u64,
}

/// Why an install step failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepFailure {
    /// The sentence for people.
    pub reason: String,
    pub cause: FailureCause,
}

/// What is at fault when a step failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// What was to be installed: trying again cannot help.
    Release,
    /// Something on the machine: no permission, a file that changed meanwhile. It is tried again.
    Environment,
    /// A disk without room. It is tried again, too, and a patch is not given up for it: a whole release needs more.
    NoSpace,
    /// What starts releases here: it could not even be asked, so that nothing was started and nothing ended.
    /// It says nothing about the release.
    Starter,
}
