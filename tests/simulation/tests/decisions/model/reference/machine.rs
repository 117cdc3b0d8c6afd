//! One machine: its disk, its holds, and what its seed certainly knows of it.

use std::collections::{BTreeMap, BTreeSet};

use super::health::ServiceOutage;
use super::{CONNECT_DEADLINE_MS, REPORT_DEADLINE_MS, TIMER_DEADLINE_MS};
use crate::model::history::{DeploymentRing, MachineId, MachineSpec, ReleaseNumber};

#[derive(Debug, Clone, Default)]
pub(super) struct MachineHolds {
    pub(super) everything: bool,
    pub(super) releases: BTreeSet<ReleaseNumber>,
}

impl MachineHolds {
    pub(super) fn covers(&self, release: ReleaseNumber) -> bool {
        self.everything || self.releases.contains(&release)
    }
}

/// A probation that is under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineAttempt {
    pub(super) release: ReleaseNumber,
    /// The machine needed its turn in a rolling update for it.
    pub(super) has_turn: bool,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct MachineModel {
    pub(super) id: MachineId,
    pub(super) spec: MachineSpec,
    pub(super) joined_ms: u64,
    /// Time since which the seed certainly knows the machine.
    pub(super) known_since_ms: Option<u64>,
    pub(super) was_relabelled: bool,
    /// The release that `current` points at.
    pub(super) current: Option<ReleaseNumber>,
    /// The release to which a failed probation returns.
    pub(super) committed: Option<ReleaseNumber>,
    pub(super) attempt: Option<MachineAttempt>,
    /// Time at which an attempt was last requested, began or ended.
    pub(super) attempted_ms: u64,
    /// While the node may not have noticed a change of its disk: the other releases that it may take for committed.
    pub(super) recovery: Option<Vec<Option<ReleaseNumber>>>,
    pub(super) holds: MachineHolds,
    /// The holds in the backup that was made before each release.
    pub(super) backups: BTreeMap<ReleaseNumber, MachineHolds>,
    /// The release for which an `install --now` has not returned yet.
    pub(super) forced: Option<ReleaseNumber>,
    /// An operator's `rollback` is under way.
    pub(super) is_rolling_back: bool,
    /// Time until which a full disk, or the backoff after it, may delay installs.
    pub(super) disk_full_until_ms: u64,
    pub(super) is_terminated: bool,
    pub(super) was_tampered_with: bool,
    pub(super) outages: Vec<ServiceOutage>,
    /// The last time at which the seed may have taken the machine for unhealthy.
    pub(super) last_unhealthy_ms: u64,
    /// The load balancer sends requests to the machine.
    pub(super) is_in_service: bool,
    pub(super) drained_ms: u64,
    /// The head with which the machine began the drain for its next switch.
    pub(super) drain_head_version: Option<u64>,
    /// The release whose migration has run since the last switch.
    pub(super) migrated: Option<ReleaseNumber>,
    /// The newest irreversible release whose data the machine has.
    pub(super) min_release: Option<ReleaseNumber>,
    /// The current release has not passed its probation, and there is no way back from it.
    pub(super) is_stranded: bool,
    pub(super) was_stranded: bool,
    /// Time at which the seed certainly saw the machine's session break off, if it has not been reachable since.
    pub(super) lost_ms: Option<u64>,
    pub(super) on_since_ms: Option<u64>,
    /// Time since which the machine and the seed both run and can reach each other.
    pub(super) reachable_since_ms: Option<u64>,
    pub(super) last_reachable_ms: u64,
    /// The last time at which the machine was certainly connected.
    pub(super) last_connected_ms: u64,
    /// Time of the last change of the label, the holds or the committed release.
    pub(super) changed_ms: u64,
    /// The seed certainly knows that change.
    pub(super) is_settled: bool,
}

impl MachineModel {
    pub(super) fn new(id: MachineId, spec: MachineSpec, now_ms: u64) -> Self {
        Self {
            id,
            spec,
            joined_ms: now_ms,
            known_since_ms: None,
            was_relabelled: false,
            current: None,
            committed: None,
            attempt: None,
            attempted_ms: now_ms,
            recovery: None,
            holds: MachineHolds::default(),
            backups: BTreeMap::new(),
            forced: None,
            is_rolling_back: false,
            disk_full_until_ms: 0,
            is_terminated: false,
            was_tampered_with: false,
            outages: Vec::new(),
            last_unhealthy_ms: 0,
            is_in_service: false,
            drained_ms: now_ms,
            drain_head_version: None,
            migrated: None,
            min_release: None,
            is_stranded: false,
            was_stranded: false,
            lost_ms: None,
            on_since_ms: Some(now_ms),
            reachable_since_ms: None,
            last_reachable_ms: now_ms,
            last_connected_ms: now_ms,
            changed_ms: now_ms,
            is_settled: false,
        }
    }

    pub(super) fn advance_to(&mut self, now_ms: u64) {
        // An inspection has found the change by now, and a probation has ended.
        if self.attempt.is_none() && self.has_run(self.changed_ms.max(self.attempted_ms), TIMER_DEADLINE_MS, now_ms) {
            self.recovery = None;
        }
        self.is_settled |= self.recovery.is_none() && self.has_reported(self.changed_ms, now_ms);
        self.forget_outages(now_ms);
        if self.reachable_since_ms.is_some() {
            self.last_reachable_ms = now_ms;
        }
        if self.is_connected(now_ms) {
            self.last_connected_ms = now_ms;
            self.known_since_ms.get_or_insert(now_ms);
        }
    }

    pub(super) fn note_change(&mut self, now_ms: u64) {
        self.changed_ms = now_ms;
        self.is_settled = false;
    }

    /// Whether the node has run for `length_ms` without a break, counted from `since_ms` at the earliest.
    pub(super) fn has_run(&self, since_ms: u64, length_ms: u64, now_ms: u64) -> bool {
        self.on_since_ms.is_some_and(|on_ms| on_ms.max(since_ms) + length_ms <= now_ms)
    }

    /// Whether the machine is certainly connected to the seed.
    pub(super) fn is_connected(&self, now_ms: u64) -> bool {
        self.reachable_since_ms.is_some_and(|since_ms| since_ms + CONNECT_DEADLINE_MS <= now_ms)
    }

    /// Whether the seed has certainly learned of something that happened here at `at_ms`.
    pub(super) fn has_reported(&self, at_ms: u64, now_ms: u64) -> bool {
        self.is_connected(now_ms) && at_ms + REPORT_DEADLINE_MS <= now_ms
    }

    /// The rings in which the seed may see the machine.
    pub(super) fn reported_rings(&self) -> &[DeploymentRing] {
        if self.was_relabelled && !self.is_settled {
            &[DeploymentRing::Shop, DeploymentRing::Lab]
        } else {
            std::slice::from_ref(&self.spec.ring)
        }
    }
}
