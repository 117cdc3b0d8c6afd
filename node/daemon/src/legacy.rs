//! The parts of the daemon that exist only for Updraft 0.2.0, and for the files that its fleets still hold from 0.1.0.

use updraft_api::conditions::{Condition, ConditionKind};
use updraft_api::views::StatusView;
use updraft_engine::failover::BackupPosition;
use updraft_protocol::time::UtcTime;

use crate::conditions::{of_signing, second_seed};
use crate::runtime::api::views::refusal_text;

/// The second word of the file `node.key`. 0.2.0 takes a file without one for damaged, and replaces the key.
pub(crate) const ANY_MACHINE: &str = "-";

/// The position of a backup that 0.1.0 wrote at `time`. Terms follow the wall clock, so the time ranks it among them.
pub(crate) fn backup_position(time: UtcTime) -> BackupPosition {
    BackupPosition { term: u64::try_from(time.unix()).unwrap_or(0), serial: 0 }
}

/// The conditions of a node with 0.2.0, which reports only sentences. It may still run after an update of its package.
pub(crate) fn conditions(status: &StatusView) -> Vec<Condition> {
    let mut found = Vec::new();
    found.extend(status.second_seed.clone().map(second_seed));
    found.extend(status.refused.map(|refusal| ConditionKind::NotAdmitted.problem(refusal_text(refusal))));
    found.extend(status.signing.clone().and_then(of_signing));
    if let Some(failover) = &status.failover {
        found.extend(failover.conditions());
    }
    let prefixes = [
        ("the offline keys ", ConditionKind::OfflineKeysPresent),
        ("the files of ", ConditionKind::ReleasesMissing),
        ("alarms cannot be sent to ", ConditionKind::NotifyFailed),
    ];
    for warning in &status.warnings {
        if !found.iter().any(|known| known.message.ends_with(warning)) {
            let matching = prefixes.iter().find(|(prefix, _)| warning.starts_with(prefix));
            found.push(matching.map_or(ConditionKind::Unknown, |(_, kind)| *kind).warning(warning));
        }
    }
    found
}
