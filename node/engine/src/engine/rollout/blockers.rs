//! Blockers: local problems that keep a machine from updating, such as a full disk. A node retries by itself. A blocker
//! that persists raises an alarm on the machine, and on its seed for all machines.

use std::collections::BTreeMap;

use updraft_protocol::node_status::ClosedGate;
use updraft_protocol::peer::PeerId;
use updraft_protocol::units::duration_text;

use super::fleet::truncated_list;
use crate::engine::Engine;
use crate::fleet::machine_status::MAX_UNSEEN_S;
use crate::install::plan::GateName;
use crate::io::{EventKind, NodeRecord, Now};

/// Time for which a blocker (a local problem that prevents updates) may persist before it raises an alarm.
const ALARM_DELAY_S: u64 = 600;
/// Time for which a blocker must be absent to count as cleared. The delay is needed because a node reports no blocker
/// while it retries.
const CLEAR_DELAY_MS: u64 = 60_000;

/// A local problem that keeps one machine from updating.
#[derive(Debug)]
struct MachineBlocker {
    since_ms: u64,
    /// Monotonic time since which the machine no longer reports the blocker; `None` while it does.
    absent_ms: Option<u64>,
    has_alarmed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct BlockerTracker {
    machines: BTreeMap<PeerId, MachineBlocker>,
    /// Machines for which an alarm is due, each with the reason that it reported.
    overdue: Vec<(PeerId, String)>,
}

/// The local problem that a machine reports as preventing its update; `None` if it reports no such problem, or the
/// report is stale.
fn blocker(node: &NodeRecord, now: Now) -> Option<&ClosedGate> {
    let is_recent = now.wall.seconds_since(node.last_seen) <= MAX_UNSEEN_S;
    node.status.closed.iter().find(|closed| is_recent && closed.gate == GateName::Machine.to_string())
}

impl BlockerTracker {
    /// Updates a machine's blocker (a local problem that prevents installs) from its record `node`. `node` is `None` if
    /// the machine was removed from the fleet.
    pub(crate) fn update(&mut self, peer: &PeerId, node: Option<&NodeRecord>, now: Now) {
        let is_cleared = |known: &MachineBlocker| {
            known.absent_ms.is_some_and(|since| now.mono_ms.saturating_sub(since) >= CLEAR_DELAY_MS)
        };
        if self.machines.get(peer).is_some_and(is_cleared) {
            self.machines.remove(peer);
        }
        let Some(closed) = node.and_then(|node| blocker(node, now)) else {
            if let Some(known) = self.machines.get_mut(peer) {
                known.absent_ms.get_or_insert(now.mono_ms);
            }
            return;
        };
        let new = MachineBlocker { since_ms: now.mono_ms, absent_ms: None, has_alarmed: false };
        let known = self.machines.entry(peer.clone()).or_insert(new);
        known.absent_ms = None;
        if !known.has_alarmed && now.mono_ms.saturating_sub(known.since_ms) >= ALARM_DELAY_S * 1_000 {
            known.has_alarmed = true;
            self.overdue.push((peer.clone(), format!("{}: {}", closed.product, closed.reason)));
        }
    }
}

impl Engine {
    /// Raises an alarm for machines that have been blocked from updating for too long. Each machine is reported once.
    pub(crate) fn emit_blocker_alarms(&mut self) {
        let overdue = std::mem::take(&mut self.blockers.overdue);
        let name =
            |peer: &PeerId| if *peer == self.config.me { "this machine".to_owned() } else { self.machine_name(peer) };
        let delay = duration_text(ALARM_DELAY_S);
        let text = match &overdue[..] {
            [] => return,
            [(peer, reason)] => format!("{} has been unable to update for {delay}: {reason}", name(peer)),
            _ => format!(
                "{} machines have been unable to update for {delay}: {}; `updraft fleet --gate machine` says why",
                overdue.len(),
                truncated_list(overdue.iter().map(|(peer, _)| name(peer)))
            ),
        };
        self.emit(EventKind::Alarm, None, text);
    }
}
