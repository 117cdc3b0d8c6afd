//! Settings for starting a release and checking its health. They come from the configuration of the node, never from
//! signed metadata: only the operator decides what runs on a machine.

use std::collections::BTreeMap;

use semver::Version;
use serde::{Deserialize, Serialize};

/// A subscription's pre-install hook, activation, health check and file permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationSettings {
    /// The pre-install hook, run before a release replaces the running one.
    pub hook: Option<PreInstallHook>,
    /// The way to start a release after its install; `None` if the node does not start it.
    pub activation: Option<Activation>,
    /// The health check; `None` if releases are not checked.
    pub health: Option<HealthPolicy>,
    /// The way to run release steps; `None` if no step runs. Needs a health check.
    pub steps: Option<StepSettings>,
    /// For Updraft itself: the version of the package, which runs while no release is installed.
    pub package_version: Option<Version>,
    /// Maximum number of attempts to start one release before its install fails.
    pub max_attempts: u32,
    /// Whether a release's files may get setuid, setgid and capabilities.
    pub allow_setuid: bool,
}

/// The default of [`ActivationSettings::max_attempts`].
pub const DEFAULT_MAX_ATTEMPTS: u32 = 3;

impl Default for ActivationSettings {
    fn default() -> Self {
        Self {
            hook: None,
            activation: None,
            health: None,
            steps: None,
            package_version: None,
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            allow_setuid: false,
        }
    }
}

impl ActivationSettings {
    /// Whether an install can still fail after the `current` link is switched to the new release. True if an activation
    /// or a health check is configured.
    pub fn can_fail(&self) -> bool {
        self.activation.is_some() || self.health.is_some()
    }

    /// The start method, if the node starts releases.
    pub fn starter(&self) -> Option<&StartMethod> {
        self.activation.as_ref().map(|activation| &activation.starter)
    }

    /// The commands that run as the node's user.
    pub fn commands_of_node(&self) -> impl Iterator<Item = &[String]> {
        let start = self.starter().and_then(|starter| match starter {
            StartMethod::Command(command) | StartMethod::Reboot(command) => Some(command),
            StartMethod::Units(_) | StartMethod::Node => None,
        });
        let check = self.health.iter().filter_map(|health| match &health.check {
            HealthProbe::Command(command) => Some(command),
            _ => None,
        });
        let steps = self.steps.iter().filter(|steps| steps.unit.is_none()).flat_map(|steps| steps.commands.values());
        self.hook.iter().map(|hook| &hook.command).chain(start).chain(check).chain(steps).map(Vec::as_slice)
    }

    /// Whether `attempts` starts of a release exceed `max_attempts`. Always false without an activation or a health
    /// check.
    pub(crate) fn is_exhausted(&self, attempts: u32) -> bool {
        self.can_fail() && attempts > self.max_attempts
    }
}

/// A program that decides whether a release may be installed now (the setting `ask`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreInstallHook {
    /// The command, which exits with status 0 to allow the install.
    pub command: Vec<String>,
    pub timeout_ms: u64,
    /// Maximum number of seconds for which the pre-install hook may defer a release.
    pub max_defer_s: u32,
}

/// A step around a change of the running release. The executable in a release has the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseStep {
    /// Drains the running release. A failure stops nothing, or a broken step would block its own fix.
    BeforeStop,
    /// Undoes the changes of the release that is being left, before an older one starts.
    OnRollback,
    /// Prepares the start, for example by a migration. A failure fails an update, but not a rollback.
    BeforeStart,
    /// A part of every health check.
    Health,
    /// Returns the machine to the load balancer. The release is unhealthy until this has succeeded.
    AfterHealthy,
}

updraft_protocol::display_as_in_json!(ReleaseStep);

impl ReleaseStep {
    /// Every step, in the order in which they run.
    pub const ALL: [Self; 5] =
        [Self::BeforeStop, Self::OnRollback, Self::BeforeStart, Self::Health, Self::AfterHealthy];
    /// The directory of a release that holds its steps.
    pub const DIRECTORY: &str = "updraft-steps";
}

/// The settings for release steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepSettings {
    /// The systemd unit that runs steps as the service's user. Without one, no step of a release runs.
    pub unit: Option<String>,
    /// The machine's own commands, which take the place of the release's steps.
    pub commands: BTreeMap<ReleaseStep, Vec<String>>,
    /// Timeout of every step but the health check.
    pub timeout_ms: u64,
}

/// The start method of a release, and its timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Activation {
    pub starter: StartMethod,
    pub timeout_ms: u64,
}

/// The mechanism that starts a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMethod {
    /// Restart the systemd units with these names.
    Units(Vec<String>),
    /// Run this command, given as a program and its arguments.
    Command(Vec<String>),
    /// Run this command, which reboots the machine. The probation follows the boot.
    Reboot(Vec<String>),
    /// A self-update: the node exits, and its supervisor starts it again from `current`.
    Node,
}

/// The health check of a release, with its schedule and thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthPolicy {
    pub check: HealthProbe,
    /// Interval between two checks during a start and a probation, and after a check has failed.
    pub interval_ms: u64,
    /// Interval between two checks after the probation.
    pub monitor_interval_ms: u64,
    /// Timeout of one check.
    pub timeout_ms: u64,
    /// Number of consecutive health checks that must succeed.
    pub successes: u32,
    /// Number of consecutive failed health checks after which a previously healthy release counts as failed.
    pub failures: u32,
    /// Time in which a release that has been started must become healthy.
    pub start_timeout_ms: u64,
    /// Length of the probation (soak time), which begins when the release is healthy.
    pub probation_ms: u64,
}

/// A probe that a healthy release passes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthProbe {
    /// Passes if this command exits with status 0.
    Command(Vec<String>),
    /// Passes if a GET of this `http://` URL returns 2xx.
    Http(String),
    /// Passes if all these systemd units are active.
    Units(Vec<String>),
    /// Passes whenever this node runs the check, so the probation tests that the node keeps running.
    Node,
}
