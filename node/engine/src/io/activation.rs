//! How a release is started, and how its health is checked. This comes from the configuration of the node, never
//! from signed metadata: only the operator decides what runs on a machine.

/// What a subscription allows a release, and what follows the switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationSettings {
    /// Who is asked before a release replaces the one that runs.
    pub hook: Option<PreInstallHook>,
    /// How a release is started; `None` starts nothing.
    pub activation: Option<Activation>,
    /// What proves that it works; `None` asks for no proof.
    pub health: Option<HealthPolicy>,
    /// Starts of one release that may be tried before it is given up.
    pub max_attempts: u32,
    /// Whether its files may get setuid, setgid and capabilities.
    pub allow_setuid: bool,
}

/// Starts that are tried where nobody says otherwise.
pub const DEFAULT_MAX_ATTEMPTS: u32 = 3;

impl Default for ActivationSettings {
    fn default() -> Self {
        Self { hook: None, activation: None, health: None, max_attempts: DEFAULT_MAX_ATTEMPTS, allow_setuid: false }
    }
}

impl ActivationSettings {
    /// Whether anything can fail after the switch.
    pub fn can_fail(&self) -> bool {
        self.activation.is_some() || self.health.is_some()
    }

    /// Whether it was started too often.
    pub(crate) fn is_exhausted(&self, attempts: u32) -> bool {
        self.can_fail() && attempts > self.max_attempts
    }
}

/// A program that says whether the machine may be disturbed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreInstallHook {
    /// It ends with status 0 if it may.
    pub command: Vec<String>,
    /// Milliseconds that it may take.
    pub timeout_ms: u64,
    /// Seconds for which it may say no to a release.
    pub max_defer_s: u32,
}

/// How a release is started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Activation {
    pub starter: StartMethod,
    /// Milliseconds that it may take.
    pub timeout_ms: u64,
}

/// What starts a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMethod {
    /// A restart of this systemd unit.
    Unit(String),
    /// This command with its arguments.
    Command(Vec<String>),
    /// The node itself is what is installed: it ends, and whoever keeps it up starts it from `current`.
    Node,
}

/// How a release proves that it works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthPolicy {
    pub check: HealthProbe,
    /// Milliseconds between two checks.
    pub interval_ms: u64,
    /// Milliseconds that one check may take.
    pub timeout_ms: u64,
    /// Checks in a row that must succeed.
    pub successes: u32,
    /// Checks in a row that must fail before a release that worked is given up.
    pub failures: u32,
    /// Milliseconds for which a release is watched.
    pub probation_ms: u64,
}

/// A question that has a yes or no.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthProbe {
    /// Does this command end with status 0?
    Command(Vec<String>),
    /// Does a GET of this `http://` URL answer with 2xx?
    Http(String),
    /// Is this systemd unit active, without having been restarted by systemd?
    Unit(String),
    /// Does this node run? That it asks is the answer: what is watched is whether it goes on running.
    Node,
}
