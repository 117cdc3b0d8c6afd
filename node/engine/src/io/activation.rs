//! Settings for starting a release and checking its health. They come from the configuration of the node, never from
//! signed metadata: only the operator decides what runs on a machine.

/// A subscription's pre-install hook, activation, health check and file permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationSettings {
    /// The pre-install hook, run before a release replaces the running one.
    pub hook: Option<PreInstallHook>,
    /// The way to start a release after its install; `None` if the node does not start it.
    pub activation: Option<Activation>,
    /// The health check of a new release; `None` if releases are not checked.
    pub health: Option<HealthPolicy>,
    /// Maximum number of attempts to start one release before its install fails.
    pub max_attempts: u32,
    /// Whether a release's files may get setuid, setgid and capabilities.
    pub allow_setuid: bool,
}

/// The default of [`ActivationSettings::max_attempts`].
pub const DEFAULT_MAX_ATTEMPTS: u32 = 3;

impl Default for ActivationSettings {
    fn default() -> Self {
        Self { hook: None, activation: None, health: None, max_attempts: DEFAULT_MAX_ATTEMPTS, allow_setuid: false }
    }
}

impl ActivationSettings {
    /// Whether an install can still fail after the `current` link is switched to the new release. True if an activation
    /// or a health check is configured.
    pub fn can_fail(&self) -> bool {
        self.activation.is_some() || self.health.is_some()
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

/// The start method of a release, and its timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Activation {
    pub starter: StartMethod,
    pub timeout_ms: u64,
}

/// The mechanism that starts a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMethod {
    /// Restart the systemd unit with this name.
    Unit(String),
    /// Run this command, given as a program and its arguments.
    Command(Vec<String>),
    /// A self-update: the node exits, and its supervisor starts it again from `current`.
    Node,
}

/// The health check of a new release, with its schedule and thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthPolicy {
    pub check: HealthProbe,
    /// Interval between two checks.
    pub interval_ms: u64,
    /// Timeout of one check.
    pub timeout_ms: u64,
    /// Number of consecutive health checks that must succeed.
    pub successes: u32,
    /// Number of consecutive failed health checks after which a previously healthy release counts as failed.
    pub failures: u32,
    /// Length of the probation (soak time).
    pub probation_ms: u64,
}

/// A probe that a healthy release passes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthProbe {
    /// Passes if this command exits with status 0.
    Command(Vec<String>),
    /// Passes if a GET of this `http://` URL returns 2xx.
    Http(String),
    /// Passes if this systemd unit is active, and systemd has not restarted it.
    Unit(String),
    /// Passes whenever this node runs the check, so the probation tests that the node keeps running.
    Node,
}
