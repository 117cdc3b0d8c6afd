//! Converts the fleet counters into the types of the local API.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_api::fleet::{CountRow, FleetChannel, GateName, MachineState, ReasonRow};
use updraft_engine::fleet::counters::{FleetCounters, StatusGroup};
use updraft_protocol::time::UtcTime;

/// Maximum number of distinct status reasons shown for a channel. Machines supply the text, so there could be any
/// number.
const MAX_REASONS: usize = 20;
/// Maximum number of points in the chart of installs over time.
const MAX_POINTS: u64 = 60;

type StatusCounts = BTreeMap<Arc<StatusGroup>, u64>;

/// Summarises each channel that machines follow.
pub(super) fn channels(counters: &FleetCounters) -> Vec<FleetChannel> {
    let followed = counters.channels.iter().filter(|(_, count)| !count.groups.is_empty());
    let summary = followed.map(|(followed, count)| {
        let counts = counts(&count.groups);
        let reasons = reasons(&count.groups);
        let installed = install_curve(&count.installed);
        FleetChannel { product: followed.0.clone(), channel: followed.1.clone(), counts, reasons, installed }
    });
    summary.collect()
}

pub(super) fn counts(kinds: &StatusCounts) -> Vec<CountRow> {
    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    for (kind, nodes) in kinds {
        *counts.entry((Reverse(&kind.runs), kind.state, kind.gate)).or_default() += nodes;
    }
    let rows = counts.into_iter();
    rows.map(|((Reverse(version), state, gate), nodes)| CountRow { version: version.clone(), state, gate, nodes })
        .collect()
}

pub(super) fn reasons(kinds: &StatusCounts) -> Vec<ReasonRow> {
    let mut reasons: BTreeMap<(MachineState, Option<GateName>, Option<&str>), ReasonRow> = BTreeMap::new();
    for (kind, nodes) in kinds.iter().filter(|(kind, _)| kind.state != MachineState::Current) {
        let StatusGroup { state, gate, reason, opens_at, .. } = &**kind;
        let row = reasons.entry((*state, *gate, reason.as_deref())).or_insert_with(|| ReasonRow {
            state: *state,
            gate: *gate,
            reason: reason.clone(),
            nodes: 0,
            opens_first: *opens_at,
            opens_last: *opens_at,
        });
        row.nodes += nodes;
        row.opens_first = row.opens_first.min(*opens_at);
        row.opens_last = row.opens_last.max(*opens_at);
    }
    let mut reasons: Vec<ReasonRow> = reasons.into_values().collect();
    reasons.sort_by_key(|reason| (reason.state, Reverse(reason.nodes)));
    reasons.truncate(MAX_REASONS);
    reasons
}

/// Turns install counts per time into points for a chart of cumulative installs. The result is thinned out to about
/// `MAX_POINTS` points.
pub(super) fn install_curve(installed: &BTreeMap<UtcTime, u64>) -> Vec<(UtcTime, u64)> {
    let all: u64 = installed.values().sum();
    let step = all.div_ceil(MAX_POINTS).max(1);
    let mut points = Vec::new();
    let mut sum = 0;
    let mut next = 1;
    for (at, nodes) in installed {
        sum += nodes;
        if sum >= next || sum == all {
            points.push((*at, sum));
            next = sum + step;
        }
    }
    points
}
