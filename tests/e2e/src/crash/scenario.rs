//! The scenarios in which a peer is crashed: the initial state, the request to the peer, and the final state.
//!
//! A release without activation is installed once `current` points at it. With activation it is started, by the script
//! `start` in its tree, and checked: it is healthy if its tree holds `healthy`.

use std::path::Path;

use updraft_api::messages::ApiRequest;
use updraft_api::views::InstallState;

/// The releases: two good ones, one that is never healthy, and one whose start kills the node.
pub const VERSIONS: [&str; 4] = ["1.0.0", "2.0.0", UNHEALTHY, LOOPING];
/// Starts, and is never healthy.
pub const UNHEALTHY: &str = "4.0.0";
/// Kills the node that starts it.
pub const LOOPING: &str = "3.0.0";

/// Number of starts after which a bad release is given up.
pub const MAX_ATTEMPTS: u32 = 3;
/// Number of starts allowed to a good release, which is not at fault however often the node is killed during its
/// probation.
const GOOD_MAX_ATTEMPTS: u32 = 100;

/// The state of a peer at the beginning of a crash test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashScenario {
    /// The first release is about to be unpacked.
    First,
    /// The second release is about to be unpacked over the first.
    Upgrade,
    /// An operator rolls back from the second release to the first.
    Rollback,
    /// The second release is about to be unpacked, and must pass its probation.
    Probation,
    /// A release that is never healthy is about to be unpacked over the second.
    Unhealthy,
    /// A release that kills the node is about to be unpacked over the second.
    Looping,
    /// The release that kills the node has used up its attempts.
    GivenUp,
    /// An operator rolls back from the second release to the first, which is activated.
    ActivatedRollback,
    /// The second release was rolled back by hand and is held; an operator lifts the hold, and it must pass its
    /// probation again.
    Unhold,
    /// There is one tree more than is to be kept, and an operator runs garbage collection.
    Collect,
}

impl CrashScenario {
    pub const ALL: [Self; 10] = [
        Self::First,
        Self::Upgrade,
        Self::Rollback,
        Self::Probation,
        Self::Unhealthy,
        Self::Looping,
        Self::GivenUp,
        Self::ActivatedRollback,
        Self::Unhold,
        Self::Collect,
    ];

    /// The scenarios without activation.
    pub const PLAIN: [Self; 3] = [Self::First, Self::Upgrade, Self::Rollback];

    /// The name of the template directory that the scenario starts from.
    pub(super) fn template(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Upgrade | Self::Probation => "upgrade",
            Self::Rollback | Self::ActivatedRollback => "rollback",
            Self::Unhealthy => "ill",
            Self::Looping => "looping",
            Self::GivenUp => "given-up",
            Self::Unhold => "unhold",
            Self::Collect => "collect",
        }
    }

    /// The version that runs in the end.
    pub fn target(self) -> &'static str {
        match self {
            Self::First | Self::Rollback | Self::ActivatedRollback => VERSIONS[0],
            Self::Upgrade
            | Self::Probation
            | Self::Unhealthy
            | Self::Looping
            | Self::GivenUp
            | Self::Unhold
            | Self::Collect => VERSIONS[1],
        }
    }

    /// The version that is quarantined in the end.
    pub fn quarantines(self) -> Option<&'static str> {
        match self {
            Self::Unhealthy | Self::Collect => Some(UNHEALTHY),
            Self::Looping | Self::GivenUp => Some(LOOPING),
            _ => None,
        }
    }

    /// The version that is held in the end.
    pub fn holds(self) -> Option<&'static str> {
        matches!(self, Self::Rollback | Self::ActivatedRollback).then_some(VERSIONS[1])
    }

    /// Whether there is no `current` at its beginning.
    pub fn begins_empty(self) -> bool {
        self == Self::First
    }

    /// Whether the scenario unpacks a release.
    pub fn unpacks(self) -> bool {
        !matches!(self, Self::GivenUp | Self::Rollback | Self::ActivatedRollback | Self::Collect)
    }

    /// Whether a release that the scenario starts may kill the node.
    pub fn kills_the_node(self) -> bool {
        self == Self::Looping
    }

    /// Whether the scenario activates releases and checks their health.
    pub fn has_activation(self) -> bool {
        !Self::PLAIN.contains(&self)
    }

    /// Whether a subscription may be in this state at the end of the scenario.
    pub(super) fn ends_in(self, state: InstallState) -> bool {
        match self {
            Self::First | Self::Upgrade | Self::Probation | Self::Unhold | Self::Rollback | Self::ActivatedRollback => {
                state == InstallState::Committed
            }
            Self::Unhealthy | Self::Looping | Self::GivenUp | Self::Collect => state == InstallState::Quarantined,
        }
    }

    /// The operator's request, and the version that must be installed before it is sent.
    pub(super) fn request(self) -> Option<(&'static str, ApiRequest)> {
        let product = "app".parse().expect("a product");
        // Name the version: a peer that resumes by itself may have rolled back already, and would roll forward again.
        let version = |text: &str| Some(text.parse().expect("a version"));
        match self {
            Self::Rollback | Self::ActivatedRollback => Some((
                VERSIONS[1],
                ApiRequest::Rollback { product, channel: None, to: version(VERSIONS[0]), hold: true, force: false },
            )),
            Self::Unhold => Some((VERSIONS[0], ApiRequest::Unhold { product, version: version(VERSIONS[1]) })),
            _ => None,
        }
    }

    /// The peer's configuration file.
    pub(super) fn configuration(self, directory: &Path, shared: &[&str]) -> String {
        // All three trees stay until they are to be collected.
        let kept = if self == Self::Collect { 2 } else { 4 };
        let subscription = format!(
            "adopt_wait_seconds = 0\nkeep_releases = {kept}\n[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\nshared = {shared:?}\n",
            directory.display()
        );
        if !self.has_activation() {
            return subscription;
        }
        let attempts = if self.quarantines().is_some() { MAX_ATTEMPTS } else { GOOD_MAX_ATTEMPTS };
        format!(
            "{subscription}activate = [\"sh\", \"start\"]\nmax_attempts = {attempts}\n\
             health = {{ command = [\"test\", \"-e\", \"healthy\"], interval = \"100ms\", probation = \"100ms\" }}\n"
        )
    }
}
