//! The status of a machine with regard to the offers of its channel, as far as its seed knows.
//!
//! Only this module derives the status. All code that lists, searches or counts machines uses its result.

use serde::{Deserialize, Serialize};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::{ClosedGate, ProductRecord};
use updraft_protocol::outcome::InstallOutcome;
use updraft_protocol::rollout::{ChannelPolicy, Offer, StageTarget};
use updraft_protocol::time::UtcTime;

use super::tally::result_of;
use crate::install::plan::{GateName, OpenedBy, REMOVAL_PREFIX};
use crate::io::NodeRecord;

/// The value that a node reports in place of a gate name while all gates are open and the release is downloading.
pub(crate) const DOWNLOADING: &str = "downloading";

/// Maximum number of seconds between two connections of a working machine to its seed. Every machine connects once a
/// day.
pub(crate) const MAX_UNSEEN_S: i64 = 25 * 60 * 60;

/// The state of a machine, in one word. States in which a person must act come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    /// The release that runs fails its health check, also after a rollback to it.
    Unhealthy,
    /// The install failed or was rolled back, and is retried later.
    Failed,
    /// A gate is closed until a person changes something.
    Blocked,
    /// The machine did not connect for a long time.
    Gone,
    /// The machine does not run its channel's current release, and has reported no reason.
    Behind,
    /// The machine is not connected, and its last report is stale.
    Offline,
    /// A gate is closed, and will open without anyone's action.
    Waiting,
    /// The release is being downloaded or installed.
    Installing,
    /// The machine runs the channel's newest release.
    Current,
}

updraft_protocol::display_as_in_json!(MachineState);

/// The state of a machine, with its cause. Counting and searching use `T = &str`, to avoid copying the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MachineStatus<T = String> {
    pub state: MachineState,
    /// The closed gate that keeps the machine from installing, if any.
    pub gate: Option<GateName>,
    /// The reason for the state, as the machine reported it; `None` if there is no reason.
    pub reason: Option<T>,
    /// Time at which the gate that blocks the install opens by itself, if that is known.
    pub opens_at: Option<UtcTime>,
    /// The party that can open the gate that blocks the install; `None` if no action is needed.
    pub opened_by: Option<OpenedBy>,
}

/// The state of a machine's connection to its seed. In a large fleet, most machines connect only once a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachinePresence {
    Connected,
    /// The machine is not connected now, but was seen too recently to count as gone.
    Away,
    /// The machine has not connected for a long time.
    Gone,
}

impl<'a> MachineStatus<&'a str> {
    fn new(state: MachineState, reason: &'a str) -> Self {
        let opened_by = (state <= MachineState::Gone).then_some(OpenedBy::Machine);
        Self { state, gate: None, reason: Some(reason).filter(|reason| !reason.is_empty()), opens_at: None, opened_by }
    }

    pub fn into_owned(self) -> MachineStatus {
        let Self { state, gate, reason, opens_at, opened_by } = self;
        MachineStatus { state, gate, reason: reason.map(str::to_owned), opens_at, opened_by }
    }

    /// The status that follows from a gate that a machine reports as closed. `reaches_all`: the last stage of the
    /// newest offer is for all machines.
    fn from_gate(closed: &'a ClosedGate, reaches_all: bool) -> Self {
        if closed.gate == DOWNLOADING {
            return Self::new(MachineState::Installing, &closed.reason);
        }
        let gate = match GateName::parse(&closed.gate) {
            Some(GateName::Quarantine) => return Self::new(MachineState::Failed, &closed.reason),
            Some(gate) => gate,
            // A gate that only a later version of Updraft knows.
            None => return Self::new(MachineState::Blocked, &closed.reason),
        };
        let opened_by = match gate {
            // A stage that waits for results has no opening time.
            GateName::Rollout if closed.opens_at.is_none() && !reaches_all => OpenedBy::Seed,
            GateName::Rollout => OpenedBy::Time,
            gate => gate.opened_by(closed.opens_at),
        };
        let is_waiting = opened_by == OpenedBy::Time;
        Self {
            gate: Some(gate),
            // A full disk is checked again at that time, but that does not open the gate.
            opens_at: if is_waiting { closed.opens_at } else { None },
            opened_by: Some(opened_by),
            ..Self::new(if is_waiting { MachineState::Waiting } else { MachineState::Blocked }, &closed.reason)
        }
    }
}

/// The newest offer that is not yanked, or else the newest.
fn target_of(policy: &ChannelPolicy) -> Option<&Offer> {
    policy.offers.iter().rev().find(|offer| !policy.yanked.contains(&offer.version)).or(policy.offers.last())
}

/// The message of a machine's failure that still stands: of an offer above the release that it runs. A failure
/// stands until the machine begins a newer release, or the offer is yanked.
fn standing_failure<'a>(record: &'a ProductRecord, policy: &ChannelPolicy) -> Option<&'a str> {
    let began = record.last.as_ref().filter(|last| last.outcome == InstallOutcome::Began).map(|last| &last.version);
    let is_ahead = |offer: &&Offer| {
        let is_wanted = Some(&offer.version) > record.runs.as_ref() || offer.allows_downgrade;
        let is_listed = !policy.yanked.contains(&offer.version) || target_of(policy) == Some(offer);
        is_wanted && is_listed && began <= Some(&offer.version)
    };
    let mut results = policy.offers.iter().rev().filter(is_ahead).filter_map(|offer| result_of(record, offer));
    results.find(|result| result.has_failed).map(|result| result.reason.as_deref().unwrap_or("its last install failed"))
}

/// The status of `node` with regard to the offers of a channel.
pub fn machine_status<'a>(
    node: &'a NodeRecord,
    followed: &(Product, Channel),
    policy: Option<&ChannelPolicy>,
    presence: MachinePresence,
    now: UtcTime,
) -> MachineStatus<&'a str> {
    let record = node.product(followed);
    let target = policy.and_then(target_of);
    let runs = record.and_then(|record| record.runs.as_ref());
    if presence == MachinePresence::Gone {
        return MachineStatus::new(MachineState::Gone, "");
    }
    if let Some(fault) = record.and_then(|record| record.unhealthy.as_ref()) {
        return MachineStatus::new(MachineState::Unhealthy, &fault.reason);
    }
    if let Some(failure) = record.and_then(ProductRecord::irreversible_failure) {
        return MachineStatus::new(MachineState::Failed, failure.reason.as_deref().unwrap_or_default());
    }
    let has_begun =
        record.and_then(|record| record.last.as_ref()).is_some_and(|last| last.outcome == InstallOutcome::Began);
    let failure = record.zip(policy).and_then(|(record, policy)| standing_failure(record, policy));
    // The report of a removal may be from before the product was assigned again.
    let is_assigned =
        || policy.is_some_and(|policy| policy.assigned_to.iter().any(|to| to.includes(&node.status.labels)));
    if let Some(removal) = node.closed_gate(followed).filter(|closed| closed.reason.starts_with(REMOVAL_PREFIX))
        && !(failure.is_some() && is_assigned())
    {
        return MachineStatus::from_gate(removal, true);
    }
    if runs.is_some() && runs == target.map(|offer| &offer.version) {
        return MachineStatus::new(MachineState::Current, "");
    }
    let is_away = presence == MachinePresence::Away;
    let is_overdue = is_away && now.seconds_since(node.last_seen) > MAX_UNSEEN_S;
    // The seed's own policy overrides the report, which may be up to a day old.
    let is_lifted = |reported: &MachineStatus<&str>| {
        let Some((policy, target)) = policy.zip(target) else { return false };
        match reported.gate {
            Some(GateName::Pause) => policy.pause.is_none() && target.halt_reason.is_none(),
            Some(GateName::Halt) => policy.offers.iter().all(|offer| offer.halt_reason.is_none()),
            Some(GateName::Yank) => policy.yanked.is_empty(),
            Some(GateName::Rollout) => is_away && policy.is_complete(target, now),
            _ => false,
        }
    };
    let reaches_all =
        target.and_then(|offer| offer.stages.last()).is_some_and(|last| last.to == StageTarget::EVERYBODY);
    let reported = node.closed_gate(followed).map(|closed| MachineStatus::from_gate(closed, reaches_all));
    let is_stale = |reported: &MachineStatus<&str>| match reported.state {
        // The failure does not stand any more.
        MachineState::Failed => true,
        MachineState::Waiting => reported.opens_at.map_or(is_overdue, |opens_at| opens_at <= now),
        MachineState::Installing => is_overdue,
        _ => false,
    };
    match (reported.filter(|reported| !is_lifted(reported)), failure) {
        (Some(reported), Some(_))
            if reported.state == MachineState::Failed || reported.gate == Some(GateName::Hold) =>
        {
            reported
        }
        // Also during a retry.
        (_, Some(failure)) => MachineStatus::new(MachineState::Failed, failure),
        (Some(reported), None) if is_away && is_stale(&reported) => MachineStatus::new(MachineState::Offline, ""),
        (Some(reported), None) => reported,
        (None, None) if has_begun && !is_overdue => MachineStatus::new(MachineState::Installing, ""),
        (None, None) if is_away => MachineStatus::new(MachineState::Offline, ""),
        (None, None) => MachineStatus::new(MachineState::Behind, ""),
    }
}

#[cfg(test)]
mod tests {
    use semver::Version;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::outcome::{InstallReport, InstallResult};
    use updraft_protocol::rollout::ChannelPause;

    use super::*;

    const EPOCH: UtcTime = UtcTime::EPOCH;

    /// A channel that offers 1.2.0 to all machines.
    fn open() -> ChannelPolicy {
        ChannelPolicy { offers: vec![Offer::to_all(Version::new(1, 2, 0), EPOCH)], ..ChannelPolicy::default() }
    }

    /// A channel whose stage for all machines is still closed.
    fn staged() -> ChannelPolicy {
        let mut policy = open();
        policy.offers[0].open = 0;
        policy.offers[0].stages[0].not_before = Some(UtcTime::from_unix(1_900_000_000));
        policy
    }

    fn paused() -> ChannelPolicy {
        ChannelPolicy { pause: Some(ChannelPause { since: EPOCH, reason: None }), ..open() }
    }

    fn app() -> (Product, Channel) {
        ("app".parse().expect("a name"), Channel::stable())
    }

    fn node(runs: u64, last: Option<(u64, InstallOutcome)>, gate: Option<&str>) -> NodeRecord {
        let at = UtcTime::from_unix(1_800_000_000);
        let last = last.map(|(minor, outcome)| InstallReport {
            number: 1,
            version: Version::new(1, minor, 0),
            artifact: Digest::ZERO,
            outcome,
            at,
            text: "it did not start".to_owned(),
        });
        let mut node = NodeRecord::new(at);
        let results = last.iter().filter_map(InstallResult::of).map(|result| InstallResult { at: Some(at), ..result });
        let runs = Some(Version::new(1, runs, 0));
        let results = results.collect();
        node.products = [(app(), ProductRecord { runs, last, results, ..ProductRecord::default() })].into();
        node.status.closed.extend(gate.map(|gate| ClosedGate {
            product: app().0,
            channel: app().1,
            gate: gate.to_owned(),
            reason: "why".to_owned(),
            opens_at: None,
        }));
        node
    }

    #[test]
    fn machines_with_different_problems_have_different_states() {
        let policy = paused();
        let now = UtcTime::from_unix(1_800_000_000);
        let status =
            |node: &NodeRecord, presence| machine_status(node, &app(), Some(&policy), presence, now).into_owned();
        for (node, state, gate) in [
            (node(2, None, None), MachineState::Current, None),
            (node(3, None, Some("version")), MachineState::Blocked, Some(GateName::Version)),
            (node(3, None, Some("window")), MachineState::Blocked, Some(GateName::Window)),
            (node(1, None, None), MachineState::Behind, None),
            (node(1, None, Some("of_a_later_version")), MachineState::Blocked, None),
            (node(1, None, Some("hold")), MachineState::Blocked, Some(GateName::Hold)),
            (node(1, None, Some("downloading")), MachineState::Installing, None),
            (node(1, Some((2, InstallOutcome::Began)), None), MachineState::Installing, None),
            (node(1, Some((2, InstallOutcome::RolledBack)), None), MachineState::Failed, None),
            (node(1, Some((2, InstallOutcome::RolledBack)), Some("quarantine")), MachineState::Failed, None),
            (node(1, Some((2, InstallOutcome::RolledBack)), Some("hold")), MachineState::Blocked, Some(GateName::Hold)),
            (node(1, Some((2, InstallOutcome::RolledBack)), Some("pause")), MachineState::Failed, None),
            (node(1, Some((2, InstallOutcome::RolledBack)), Some("downloading")), MachineState::Failed, None),
            (node(1, Some((1, InstallOutcome::Failed)), Some("pause")), MachineState::Blocked, Some(GateName::Pause)),
            (node(1, Some((1, InstallOutcome::Failed)), None), MachineState::Behind, None),
        ] {
            let found = status(&node, MachinePresence::Connected);
            assert_eq!((found.state, found.gate), (state, gate), "{node:?}");
        }
        assert_eq!(status(&node(1, None, Some("hold")), MachinePresence::Gone).state, MachineState::Gone);
    }

    #[test]
    fn a_failure_stands_during_a_retry_and_until_a_newer_release_begins() {
        let mut policy = open();
        policy.offers.push(Offer::to_all(Version::new(1, 3, 0), EPOCH));
        for (began, state) in [(2, MachineState::Failed), (3, MachineState::Installing)] {
            let mut node = node(1, Some((2, InstallOutcome::Failed)), None);
            node.products[0].1.last =
                self::node(1, Some((began, InstallOutcome::Began)), None).products[0].1.last.clone();
            assert_eq!(
                machine_status(&node, &app(), Some(&policy), MachinePresence::Connected, node.last_seen).state,
                state
            );
        }
    }

    #[test]
    fn a_gate_that_the_seed_has_since_opened_is_ignored() {
        let mut halted = open();
        let open = open();
        let mut for_nobody = staged();
        halted.offers[0].halt_reason = Some(String::new());
        for_nobody.offers[0].stages.clear();
        let yanked = ChannelPolicy { yanked: [Version::new(1, 2, 0)].into(), ..open.clone() };
        for (gate, closed) in [("pause", paused()), ("halt", halted), ("yank", yanked), ("rollout", for_nobody)] {
            let node = node(1, None, Some(gate));
            let state =
                |policy| machine_status(&node, &app(), Some(policy), MachinePresence::Away, node.last_seen).state;
            assert_eq!((state(&closed), state(&open)), (MachineState::Blocked, MachineState::Offline), "{gate}");
        }
    }

    #[test]
    fn only_a_gate_that_opens_by_itself_counts_as_waiting() {
        let opens_at = Some(UtcTime::from_unix(1_800_000_100));
        for (gate, state, shown) in [
            ("rollout", MachineState::Waiting, opens_at),
            ("window", MachineState::Waiting, opens_at),
            ("machine", MachineState::Blocked, None),
        ] {
            let mut node = node(1, None, Some(gate));
            node.status.closed[0].opens_at = opens_at;
            let policy = staged();
            let found = machine_status(&node, &app(), Some(&policy), MachinePresence::Connected, node.last_seen);
            assert_eq!((found.state, found.opens_at), (state, shown), "{gate}");
        }
    }

    #[test]
    fn the_last_report_of_a_disconnected_machine_becomes_stale() {
        let policy = staged();
        let opens_at = UtcTime::from_unix(1_800_000_100);
        let state = |gate: Option<&str>, presence, after_s| {
            let mut node = node(1, None, gate);
            node.status.closed.iter_mut().for_each(|closed| closed.opens_at = Some(opens_at));
            machine_status(&node, &app(), Some(&policy), presence, opens_at.plus_seconds(after_s)).state
        };
        for (gate, presence, after_s, expected) in [
            (None, MachinePresence::Away, 0, MachineState::Offline),
            (None, MachinePresence::Connected, 0, MachineState::Behind),
            (Some("rollout"), MachinePresence::Away, -1, MachineState::Waiting),
            (Some("rollout"), MachinePresence::Away, 0, MachineState::Offline),
            (Some("rollout"), MachinePresence::Connected, 0, MachineState::Waiting),
            (Some("hold"), MachinePresence::Away, 0, MachineState::Blocked),
            (Some("downloading"), MachinePresence::Away, 0, MachineState::Installing),
            (Some("downloading"), MachinePresence::Away, MAX_UNSEEN_S, MachineState::Offline),
            (Some("downloading"), MachinePresence::Connected, MAX_UNSEEN_S, MachineState::Installing),
            (Some("quarantine"), MachinePresence::Away, 0, MachineState::Offline),
            // The machine retries at this time, and may fail again.
            (Some("machine"), MachinePresence::Away, 0, MachineState::Blocked),
        ] {
            assert_eq!(state(gate, presence, after_s), expected, "{gate:?} {presence:?} {after_s}");
        }
    }
}
