//! The status of a machine with regard to the release that its channel points to, as far as its seed knows.
//!
//! Only this module derives the status. All code that lists, searches or counts machines uses its result.

use serde::de::IntoDeserializer as _;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::ClosedGate;
use updraft_protocol::outcome::InstallOutcome;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;

use crate::install::gates::{GateName, OpenedBy};
use crate::io::NodeRecord;

/// The value that a node reports in place of a gate name while all gates are open and the release is downloading.
pub(crate) const DOWNLOADING: &str = "downloading";

/// Maximum number of seconds between two connections of a working machine to its seed. Every machine connects once a
/// day.
pub(crate) const MAX_UNSEEN_S: i64 = 25 * 60 * 60;

/// The state of a machine, in one word. States in which a person must act come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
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
    /// The machine runs exactly the release that its channel points to.
    Current,
}

updraft_protocol::display_as_in_json!(MachineState);

/// The state of a machine, with its cause. Counting and searching use `T = &str`, to avoid copying the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
        let opened_by = matches!(state, MachineState::Failed | MachineState::Blocked | MachineState::Gone)
            .then_some(OpenedBy::Machine);
        Self { state, gate: None, reason: Some(reason).filter(|reason| !reason.is_empty()), opens_at: None, opened_by }
    }

    pub fn into_owned(self) -> MachineStatus {
        let Self { state, gate, reason, opens_at, opened_by } = self;
        MachineStatus { state, gate, reason: reason.map(str::to_owned), opens_at, opened_by }
    }

    /// The status that follows from a gate that a machine reports as closed.
    fn from_gate(closed: &'a ClosedGate) -> Self {
        if closed.gate == DOWNLOADING {
            return Self::new(MachineState::Installing, &closed.reason);
        }
        let name: StrDeserializer<'_, Error> = closed.gate.as_str().into_deserializer();
        let gate = match GateName::deserialize(name) {
            Ok(GateName::Quarantine) => return Self::new(MachineState::Failed, &closed.reason),
            Ok(gate) => gate,
            // A gate that only a later version of Updraft knows.
            Err(_) => return Self::new(MachineState::Blocked, &closed.reason),
        };
        let opened_by = gate.opened_by(closed.opens_at);
        let is_waiting = opened_by == OpenedBy::Time;
        Self {
            gate: Some(gate),
            // A full disk is checked again at that time, but that does not open the gate.
            opens_at: closed.opens_at.filter(|_| is_waiting),
            opened_by: Some(opened_by),
            ..Self::new(if is_waiting { MachineState::Waiting } else { MachineState::Blocked }, &closed.reason)
        }
    }
}

/// The status of `node` with regard to the release that the channel's `policy` points to.
pub fn machine_status<'a>(
    node: &'a NodeRecord,
    followed: &(Product, Channel),
    policy: Option<&ChannelPolicy>,
    presence: MachinePresence,
    now: UtcTime,
) -> MachineStatus<&'a str> {
    let target = policy.and_then(|policy| policy.version.as_ref());
    let record = node.product(followed);
    let runs = record.and_then(|record| record.runs.as_ref());
    if presence == MachinePresence::Gone {
        return MachineStatus::new(MachineState::Gone, "");
    }
    if runs.is_some() && runs == target {
        return MachineStatus::new(MachineState::Current, "");
    }
    let last = record.and_then(|record| record.last.as_ref());
    let failed = last.filter(|last| last.outcome.is_failure() && target == Some(&last.version));
    let of_channel = |closed: &&ClosedGate| closed.product == followed.0 && closed.channel == followed.1;
    // The seed's own policy overrides the report, which may be up to a day old.
    let is_lifted = |reported: &MachineStatus<&str>| {
        let Some(policy) = policy.filter(|_| reported.state == MachineState::Blocked) else { return false };
        match reported.gate {
            Some(GateName::Pause) => !policy.paused,
            Some(GateName::Yank) => target.is_some_and(|target| !policy.yanked.contains(target)),
            Some(GateName::Rollout) => policy.rollout.is_full_at(policy.rollout_time(now)),
            _ => false,
        }
    };
    let closed = node.status.closed.iter().find(of_channel);
    let reported = closed.map(MachineStatus::from_gate).filter(|reported| !is_lifted(reported));
    let is_away = presence == MachinePresence::Away;
    let is_overdue = is_away && now.seconds_since(node.last_seen) > MAX_UNSEEN_S;
    let is_stale = |reported: &MachineStatus<&str>| match reported.state {
        // Another release failed.
        MachineState::Failed => true,
        MachineState::Waiting => reported.opens_at.map_or(is_overdue, |opens_at| opens_at <= now),
        MachineState::Installing => is_overdue,
        _ => false,
    };
    match (reported, failed) {
        (Some(reported), Some(_))
            if matches!(reported.state, MachineState::Failed | MachineState::Installing)
                || reported.gate == Some(GateName::Hold) =>
        {
            reported
        }
        (_, Some(failed)) => MachineStatus::new(MachineState::Failed, &failed.text),
        (Some(reported), None) if is_away && is_stale(&reported) => MachineStatus::new(MachineState::Offline, ""),
        (Some(reported), None) => reported,
        (None, None) if !is_overdue && last.is_some_and(|last| last.outcome == InstallOutcome::Began) => {
            MachineStatus::new(MachineState::Installing, "")
        }
        (None, None) if is_away => MachineStatus::new(MachineState::Offline, ""),
        (None, None) => MachineStatus::new(MachineState::Behind, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use semver::Version;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::node_status::ProductRecord;
    use updraft_protocol::outcome::InstallReport;
    use updraft_protocol::rollout::{PercentStage, Rollout};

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
        node.products = [(app(), ProductRecord { runs: Some(Version::new(1, runs, 0)), last })].into();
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
        let policy = ChannelPolicy { paused: true, version: Some(Version::new(1, 2, 0)), ..ChannelPolicy::default() };
        let now = UtcTime::from_unix(1_800_000_000);
        let stands =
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
            (node(1, Some((2, InstallOutcome::RolledBack)), Some("downloading")), MachineState::Installing, None),
            (node(1, Some((1, InstallOutcome::Failed)), Some("pause")), MachineState::Blocked, Some(GateName::Pause)),
            (node(1, Some((1, InstallOutcome::Failed)), None), MachineState::Behind, None),
        ] {
            let found = stands(&node, MachinePresence::Connected);
            assert_eq!((found.state, found.gate), (state, gate), "{node:?}");
        }
        assert_eq!(stands(&node(1, None, Some("hold")), MachinePresence::Gone).state, MachineState::Gone);
    }

    #[test]
    fn a_gate_that_the_seed_has_since_opened_is_ignored() {
        let open = ChannelPolicy { version: Some(Version::new(1, 2, 0)), ..ChannelPolicy::default() };
        let for_nobody = PercentStage { percent: 0, at: UtcTime::from_unix(0) };
        for (gate, closed) in [
            ("pause", ChannelPolicy { paused: true, ..open.clone() }),
            ("yank", ChannelPolicy { yanked: [Version::new(1, 2, 0)].into(), ..open.clone() }),
            (
                "rollout",
                ChannelPolicy { rollout: Rollout { stages: vec![for_nobody], ..Rollout::full() }, ..open.clone() },
            ),
        ] {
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
            let policy = ChannelPolicy { version: Some(Version::new(1, 2, 0)), ..ChannelPolicy::default() };
            let found = machine_status(&node, &app(), Some(&policy), MachinePresence::Connected, node.last_seen);
            assert_eq!((found.state, found.opens_at), (state, shown), "{gate}");
        }
    }

    #[test]
    fn the_last_report_of_a_disconnected_machine_becomes_stale() {
        let policy = ChannelPolicy { version: Some(Version::new(1, 2, 0)), ..ChannelPolicy::default() };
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
