//! The reasons of gates and of refused rollbacks, and their texts. No other module of the planner makes text.

use std::collections::BTreeSet;
use std::fmt;

use semver::Version;
use updraft_protocol::head::EvidenceSummary;
use updraft_protocol::names::{Channel, Platform, Product, ReleaseId};
use updraft_protocol::rollout::StageTarget;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;
use updraft_protocol::units::duration_text;

use super::{Gate, GateName, InstallCause, OpenedBy, Plan};
use crate::metadata::clock::{ClockState, expiry_advice};

/// The start of a reported reason if the gate holds back a removal. Part of the protocol: a seed recognises it.
pub(crate) const REMOVAL_PREFIX: &str = "its removal waits: ";

/// The reason why a gate is open or closed. Advice follows a semicolon.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GateReason {
    /// The condition of this gate is met.
    #[error("{}", condition(*.0))]
    Passed(GateName),
    #[error("the signed metadata is not here yet")]
    NotChecked,
    #[error("channel '{0}' offers {1}")]
    Offers(Channel, Version),
    #[error("{target} does not install over the installed version; {step} comes first")]
    StepFirst { target: Version, step: Version },
    /// The gate does not apply to this cause.
    #[error("{} does not wait for this", noun(*.0))]
    Skipped(InstallCause),
    #[error("nothing runs that could be disturbed")]
    NothingRuns,
    #[error("the machine is unavailable already, because it is unhealthy")]
    Unhealthy,
    #[error("an operator asked not to wait")]
    Immediate,
    #[error("{0} is urgent and does not wait for maintenance")]
    Critical(Version),

    #[error("the repository has no channel '{1}' for {0}")]
    NoChannel(Product, Channel),
    #[error("channel '{0}' names no release yet")]
    NoOffer(Channel),
    #[error("{0} {1} has no build for {2}")]
    NoBuild(Product, Version, Platform),
    #[error("{0} was removed from the repository")]
    ProductRemoved(Product),
    #[error("the publisher did not permit {} {} on channel '{}'", .0.product, .0.version, .1)]
    NotPermitted(ReleaseId, Channel),
    #[error("{offered} is older than {installed}, and the channel does not allow that downgrade")]
    Older { offered: Version, installed: Version },
    #[error("{offered} is older than the package on this machine, which has {package}")]
    OlderThanPackage { offered: Version, package: Version },
    #[error("{target} installs over {min_from} or newer, and nothing here leads there from {installed}")]
    NoStep { target: Version, min_from: Version, installed: Version },
    #[error("the security floor is {0}")]
    BelowFloor(Version),
    #[error("{0} is irreversible, and older releases cannot read this machine's data")]
    Irreversible(Version),
    #[error("{0} was yanked")]
    Yanked(Version),
    #[error("{} failed: {}; `updraft install {}` on the machine tries it again at once", .0.version, .1, .0.product)]
    Failed(ReleaseId, String),
    /// A hold on one version, or on every update if `version` is `None`.
    #[error("{} is held: {reason}; `updraft unhold {product}` lifts it", or(.version.as_ref(), "every update"))]
    Held { product: Product, version: Option<Version>, reason: String },
    #[error("{0} is halted: {1}")]
    Halted(Version, String),
    #[error("the channel is paused{}", suffix(": ", .0.as_deref()))]
    Paused(Option<String>),
    #[error("{}", .0.reason(*.1))]
    WrongClock(ClockState, UtcTime),
    #[error("waits for the stage of {}{}", .0, if .0.percent().is_some() { " %" } else { "" })]
    LaterStage(StageTarget),
    #[error(
        "no stage reaches this machine; `updraft channel set {0}:{1} --rollout ...` at the seed adds stages, and `updraft install {0} --now` on the machine does not wait"
    )]
    NoStage(Product, Channel),
    /// The node has no metadata. Holds a note if that of other nodes has expired.
    #[error("{}", no_metadata(.0.as_deref(), *.1))]
    NoMetadata(Option<String>, UtcTime),
    #[error("{role} metadata expired at {since}{}; {}", suffix("; ", .note.as_deref()), expiry_advice(*.now))]
    Expired { role: RoleName, since: UtcTime, note: Option<String>, now: UtcTime },
    #[error("{0} metadata is still missing")]
    MissingRole(RoleName),
    #[error(
        "the newest metadata here was signed at {}, more than {} ago: the channel may be paused by now",
        or(.signed_at.as_ref(), "an unknown time"),
        duration_text(*.limit_s)
    )]
    StaleHead { signed_at: Option<UtcTime>, limit_s: u64 },
    #[error("the node has just started, and asks for newer metadata first")]
    AwaitingMetadata,
    #[error("{}; the {} key must be replaced first", .0, .0.role)]
    Equivocation(EvidenceSummary),
    #[error("waits for the pre-install hook (`ask`)")]
    AwaitingHook,
    #[error("the pre-install hook says not now ({reason}); {latest} is the latest")]
    HookDefers { reason: String, latest: UtcTime },
    #[error("{1}; `updraft install {0} --now` here does not wait")]
    NoTurn(Product, String),
    #[error("{0} is taking its place")]
    Superseded(Product),
    /// A message of the installer, the seed or the maintenance schedule.
    #[error("{0}")]
    Reported(String),
}

/// The reason why `updraft rollback` is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RollbackRefusal {
    #[error(
        "no older release of {0} is on this machine; to replace what runs, publish a newer one, or run `updraft channel rollback {0}` at the seed"
    )]
    NoOlderRelease(Product),
    #[error("{0} {1} is what runs here")]
    RunsAlready(Product, Version),
    #[error("{} {} is not kept here; {}", .0, .1, kept(.2))]
    NotKept(Product, Version, BTreeSet<Version>),
    #[error("cannot roll back to {0}: {1}; add --force to run it all the same")]
    Gate(Version, Box<GateReason>),
}

impl Plan {
    /// The words that precede the reason of a closed gate, if the plan is not about an install.
    pub fn subject(&self) -> &'static str {
        if matches!(self.action, Some((InstallCause::Remove, _))) { REMOVAL_PREFIX } else { "" }
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.opens_at, self.opened_by()) {
            (Some(time), OpenedBy::Time) => write!(f, "{}; opens at {time}", self.reason),
            (Some(time), _) => write!(f, "{}; the next try is at {time}", self.reason),
            (None, _) => self.reason.fmt(f),
        }
    }
}

fn condition(gate: GateName) -> &'static str {
    match gate {
        GateName::Channel => "the channel exists",
        GateName::Platform => "no build for this platform is missing",
        GateName::Version => "it is no forbidden downgrade",
        GateName::MinFrom => "no other release must come first",
        GateName::Floor => "not below a security floor or an irreversible release",
        GateName::Yank => "not yanked",
        GateName::Quarantine => "it is not in quarantine on this machine",
        GateName::Hold => "there is no hold on it",
        GateName::Halt => "not halted",
        GateName::Machine => "nothing is known to be in its way",
        GateName::Pause => "not paused",
        GateName::Clock => "the clock is plausible",
        GateName::Rollout => "it waits for no stage",
        GateName::Window => "it waits for no maintenance window",
        GateName::Freshness => "the metadata is fresh",
        GateName::Equivocation => "no two signed files contradict each other",
        GateName::Consent => "nobody on this machine is in its way",
        GateName::Turn => "it waits for no other machine",
    }
}

fn noun(cause: InstallCause) -> &'static str {
    match cause {
        InstallCause::FirstInstall => "a first install",
        InstallCause::Recall => "a rollback of the channel",
        InstallCause::Remove => "a removal",
        _ => "this change",
    }
}

fn or(value: Option<&impl ToString>, otherwise: &str) -> String {
    value.map_or_else(|| otherwise.to_owned(), ToString::to_string)
}

fn suffix(separator: &str, text: Option<&str>) -> String {
    text.map(|text| format!("{separator}{text}")).unwrap_or_default()
}

fn no_metadata(expiry_note: Option<&str>, now: UtcTime) -> String {
    let expired = expiry_note.map(|note| format!("{note}; {}", expiry_advice(now)));
    or(expired.as_ref(), "the signed metadata is not here yet: no peer has sent any")
}

fn kept(versions: &BTreeSet<Version>) -> String {
    let names: Vec<String> = versions.iter().map(ToString::to_string).collect();
    if names.is_empty() { "no other release is".to_owned() } else { format!("these are: {}", names.join(", ")) }
}
