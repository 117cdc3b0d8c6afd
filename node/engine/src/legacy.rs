//! The parts of the engine that exist only for Updraft 0.2.0, and for the records that its fleets still hold from 0.1.0.

use semver::Version;
use updraft_protocol::members::{MachineOverrides, TicketClaims};
use updraft_protocol::node_status::{ClosedGate, NodeStatus};

use crate::io::{DeviceRecord, NodeRecord};

impl DeviceRecord {
    /// Whether an install of `version` has ended since the last success. A record of 0.1.0 lists no failures, and each
    /// such install was one.
    pub(crate) fn has_ended_since_success(&self, version: &Version) -> bool {
        let success = self.ended.iter().rposition(|ended| Some(ended) == self.runs.as_ref());
        self.ended[success.unwrap_or(0)..].contains(version)
    }
}

impl NodeRecord {
    /// Lets a machine that a recovery under 0.2.0 has restricted wait for an operator. It may still trust the thief.
    pub(crate) fn convert_restriction(&mut self) {
        self.is_known_by_grant |= std::mem::take(&mut self.needs_upgrade);
    }
}

/// Completes undelivered overrides that 0.2.0 has saved without a history. They replace the `reported` revision.
pub(crate) fn add_replaced_revision(overrides: &mut MachineOverrides, reported: Option<u32>) {
    if overrides.replaces.is_empty() {
        overrides.replaces.extend(reported);
    }
}

/// Infers the overrides of a machine with 0.2.0, which reports only their revision and their effect. A label or a hold
/// that may be the machine's own counts as the seed's, so that none is lost.
pub(crate) fn infer_overrides(
    status: &NodeStatus,
    claims: Option<&TicketClaims>,
    known: &MachineOverrides,
) -> MachineOverrides {
    let mut labels = status.labels.clone();
    labels.retain(|key, value| claims.is_none_or(|claims| claims.labels.get(key) != Some(value)));
    let installs = || status.products.values().filter(|record| !record.is_for_devices);
    let is_held =
        installs().any(|record| record.is_held) && installs().all(|record| record.is_held || record.runs.is_none());
    let hold = is_held.then(|| known.hold.clone().unwrap_or_else(|| "held from the seed".to_owned()));
    MachineOverrides { revision: status.revision, labels, hold, ..known.clone() }
}

/// The beginning of the reason of a gate that delays a removal. 0.2.0 recognises a removal by it.
pub(crate) const REMOVAL_PREFIX: &str = "its removal waits: ";

/// Whether a gate delays a removal. A node with 0.2.0 says so only in the reason.
pub(crate) fn is_removal(gate: &ClosedGate) -> bool {
    gate.is_removal.unwrap_or_else(|| gate.reason.starts_with(REMOVAL_PREFIX))
}

#[cfg(test)]
mod tests {
    use updraft_protocol::names::Channel;
    use updraft_protocol::node_status::{ProductRecord, parse_label};

    use super::*;

    #[test]
    fn inferred_overrides_keep_the_labels_and_the_hold() {
        for is_held in [false, true] {
            let followed = ("app".parse().expect("a name"), Channel::stable());
            let status = NodeStatus {
                revision: 7,
                labels: parse_label("role=till").into_iter().collect(),
                products: [(followed, ProductRecord { is_held, ..ProductRecord::default() })].into(),
                ..NodeStatus::default()
            };
            let inferred = infer_overrides(&status, None, &MachineOverrides::default());
            assert_eq!((inferred.revision, inferred.labels, inferred.hold.is_some()), (7, status.labels, is_held));
        }
    }

    #[test]
    fn the_reason_of_a_gate_counts_only_without_the_field() {
        let gate = |reason: &str, is_removal| ClosedGate {
            product: "app".parse().expect("a name"),
            channel: "stable".parse().expect("a name"),
            gate: "hold".to_owned(),
            reason: reason.to_owned(),
            is_removal,
            opens_at: None,
        };
        assert!(is_removal(&gate("its removal waits: held", None)));
        assert!(!is_removal(&gate("held", None)));
        assert!(is_removal(&gate("held", Some(true))));
        assert!(!is_removal(&gate("its removal waits: held", Some(false))));
    }
}
