//! A seed's record of each machine: when it was first seen, its ticket, what it runs, and its results.
//!
//! Each machine enrols with a ticket, and reports the rest itself. There may be a hundred thousand machines, so periodic work visits those that are
//! connected or have changed, not all of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use updraft_protocol::legacy;
use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::Product;
use updraft_protocol::node_status::{Label, NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallReport, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;

pub(crate) use self::names::NameTransfer;
pub use self::names::has_claimed;
use super::counters::{ChannelKey, adjust};
use crate::io::NodeRecord;

mod names;

/// Time for which a machine stays listed after its membership ended while it was away, so that operators can still look
/// it up.
const RETENTION_PERIOD_S: i64 = DAY_S;
const DAY_S: i64 = 86_400;
const HOUR_S: i64 = 3_600;
/// Interval between two writes of the time at which a node was last seen.
const SAVE_SEEN_INTERVAL_S: i64 = 300;
/// Number of unchanged machines that are counted again in each round, because their reports become stale with time.
const RECOUNT_BATCH: usize = 1_024;

/// Limits on the outputs of failures that a seed keeps: 32 MiB in all, even if the whole fleet fails.
const MAX_OUTPUTS_PER_MACHINE: usize = 8;
const MAX_MACHINES_WITH_OUTPUT: usize = 1_024;

/// An install attempt that a machine has reported for the first time, or with a new outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedAttempt {
    pub(crate) product: Product,
    pub(crate) attempt: InstallReport,
    /// Whether the attempt is for a different artifact than the machine's previously reported attempt.
    pub(crate) is_new_artifact: bool,
}

/// Nodes whose changes are not yet saved or counted.
#[derive(Debug, Default)]
struct DirtyNodes {
    unsaved: BTreeSet<PeerId>,
    uncounted: BTreeSet<PeerId>,
}

impl DirtyNodes {
    fn add(&mut self, peer: &PeerId) {
        self.unsaved.insert(peer.clone());
        self.uncounted.insert(peer.clone());
    }
}

/// The records of all nodes of the fleet.
#[derive(Debug, Default)]
pub(crate) struct NodeRegistry {
    nodes: BTreeMap<PeerId, NodeRecord>,
    /// The ticket claims of the machines that enrolled here. The map is shared with the admission policy, and copied on
    /// write.
    claims: Arc<BTreeMap<PeerId, TicketClaims>>,
    /// The number of machines with a ticket of each name. Shared like `claims`.
    counts: Arc<BTreeMap<Label, u64>>,
    /// The machine that has each name.
    names: BTreeMap<Label, PeerId>,
    /// The machines whose records have the output of a failure, in the order in which they got it.
    with_output: VecDeque<PeerId>,
    dirty: DirtyNodes,
    forgotten: BTreeSet<PeerId>,
    /// The node after which the next round-robin recount continues; `None` to start with the first node.
    cursor: Option<PeerId>,
    /// The last-seen time of each node, as saved on disk.
    saved_seen: BTreeMap<PeerId, UtcTime>,
    /// This seed's clock at the last update, to notice that it was set back.
    latest: Option<UtcTime>,
    /// A lower bound on the last-seen times of all machines that could be reported as missing. Saves a scan of all
    /// machines while the bound is recent.
    oldest_seen: Option<UtcTime>,
}

/// Whether a machine is a lasting part of the fleet: it follows a product, its ticket is not for a temporary
/// membership, and no other machine has replaced it.
pub(crate) fn is_resident(node: &NodeRecord) -> bool {
    let is_temporary = node.claims.as_ref().is_some_and(|claims| claims.member_for_s.is_some());
    !node.products.is_empty() && !is_temporary && !node.is_replaced
}

/// Whether a machine has left the fleet for good: its membership has expired, and it has been away for
/// `RETENTION_PERIOD_S`.
fn has_left(node: &NodeRecord, now: UtcTime) -> bool {
    let away_s = now.seconds_since(node.last_seen);
    let is_expired = |claims: &TicketClaims| {
        claims.is_over(now) || claims.member_for_s.is_some_and(|max_s| away_s >= i64::from(max_s))
    };
    away_s >= RETENTION_PERIOD_S && node.claims.as_ref().is_some_and(is_expired)
}

/// Combines the results that a machine reports in `record` with those that the seed has `known`. A machine with 0.1.0
/// reports only its last attempt. Successes stay while their release is offered.
fn merge_results(record: &mut ProductRecord, known: &[InstallResult], policy: Option<&ChannelPolicy>, now: UtcTime) {
    let mut results = known.to_vec();
    let last = record.last.as_ref();
    // A failure stays, or it would count as new if its release is offered again.
    let is_needed = |result: &InstallResult| {
        result.has_failed || policy.is_none_or(|policy| policy.offer(&result.version).is_some())
    };
    for result in std::mem::take(&mut record.results).into_iter().chain(last.and_then(InstallResult::of)) {
        if !is_needed(&result) {
            results.retain(|other| other.version != result.version);
            continue;
        }
        if results.iter().all(|other| !other.is_same(&result)) {
            let report = last.filter(|last| InstallResult::of(last).is_some_and(|last| last.is_same(&result)));
            let reason = if result.has_failed { report.map(|report| report.text.as_str().into()) } else { None };
            InstallResult { at: Some(report.map_or(now, |report| report.at)), reason, ..result }
                .record_in(&mut results);
        }
    }
    results.retain(is_needed);
    results.shrink_to_fit();
    record.results = results;
}

impl NodeRegistry {
    pub(crate) fn restore(&mut self, mut nodes: Vec<(PeerId, NodeRecord)>, now: UtcTime) {
        for (_, record) in nodes.iter_mut().flat_map(|(_, node)| &mut node.products) {
            let known = std::mem::take(&mut record.results);
            merge_results(record, &known, None, now);
        }
        self.saved_seen.extend(nodes.iter().map(|(peer, node)| (peer.clone(), node.last_seen)));
        // 0.1.0 let machines share a name. The one that was seen last keeps it.
        nodes.sort_by_key(|(_, node)| std::cmp::Reverse(node.last_seen));
        for (peer, node) in nodes {
            let name = node.status.name.clone();
            self.nodes.insert(peer.clone(), node);
            self.index(&peer, None);
            if let Some(name) = &name {
                self.set_name(&peer, name);
            }
            self.limit_outputs(&peer);
        }
        self.dirty.uncounted.extend(self.nodes.keys().cloned());
        self.clamp_future_times(now);
        self.latest = Some(now);
    }

    /// Sets all recorded times that lie in the future to `now`, after the clock was corrected.
    fn clamp_future_times(&mut self, now: UtcTime) {
        self.oldest_seen = None;
        for (peer, node) in &mut self.nodes {
            let reported = node.products.iter_mut().flat_map(|(_, ProductRecord { last, results, .. })| {
                last.iter_mut().map(|last| &mut last.at).chain(results.iter_mut().flat_map(|result| &mut result.at))
            });
            let times = [&mut node.first_seen, &mut node.last_seen].into_iter();
            for time in times.chain(reported).filter(|time| **time > now) {
                *time = now;
                self.dirty.add(peer);
            }
        }
    }

    /// Records which nodes are connected, and forgets machines that have left for good.
    pub(crate) fn update(&mut self, connected: &[PeerId], now: UtcTime) {
        let latest = self.latest.replace(now);
        if latest.is_some_and(|latest| now < latest) {
            self.clamp_future_times(now);
        }
        for peer in connected.iter().filter(|peer| self.nodes.contains_key(*peer)).collect::<Vec<_>>() {
            self.mark_seen(peer, now);
        }
        // This scans all machines, so it runs only once an hour.
        if latest.is_none_or(|latest| latest.unix() / HOUR_S != now.unix() / HOUR_S) {
            let left = self.nodes.iter().filter(|(_, node)| has_left(node, now));
            for peer in left.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
                self.forget(&peer);
            }
        }
    }

    pub(crate) fn nodes(&self) -> &BTreeMap<PeerId, NodeRecord> {
        &self.nodes
    }

    /// The machines that are expected to connect again: the lasting, enrolled ones that were not reported as missing.
    pub(crate) fn expected(&self) -> impl Iterator<Item = &PeerId> {
        self.nodes
            .iter()
            .filter(|(_, node)| is_resident(node) && !node.is_missed && !node.is_known_by_grant)
            .map(|(peer, _)| peer)
    }

    /// The claims for the next grant of every machine that enrolled at this seed.
    pub(crate) fn claims(&self) -> &Arc<BTreeMap<PeerId, TicketClaims>> {
        &self.claims
    }

    pub(crate) fn counts(&self) -> &Arc<BTreeMap<Label, u64>> {
        &self.counts
    }

    /// Enrols a connected machine that presented a ticket with `claims`.
    pub(crate) fn enrol(&mut self, peer: &PeerId, claims: TicketClaims, now: UtcTime) {
        self.mark_seen(peer, now);
        self.edit(peer, |node| (node.claims, node.is_known_by_grant) = (Some(claims), false));
    }

    /// Records the `claims` of a machine's ticket as its grant states them. Does not enrol the machine, because the
    /// grant may be signed with a stolen key.
    pub(crate) fn note_ticket(&mut self, peer: &PeerId, claims: &TicketClaims) {
        if self.nodes.get(peer).is_some_and(|node| node.claims.is_none()) {
            self.edit(peer, |node| (node.claims, node.is_known_by_grant) = (Some(claims.clone()), true));
        }
    }

    /// Records that a node is connected now.
    pub(crate) fn mark_seen(&mut self, peer: &PeerId, now: UtcTime) {
        let node = self.nodes.entry(peer.clone()).or_insert_with(|| NodeRecord::new(now));
        node.last_seen = node.last_seen.max(now);
        let is_back = std::mem::take(&mut node.is_missed);
        let is_stale = |saved: &UtcTime| node.last_seen.seconds_since(*saved) >= SAVE_SEEN_INTERVAL_S;
        if is_back || self.saved_seen.get(peer).is_none_or(is_stale) {
            self.dirty.add(peer);
        }
    }

    /// Removes a node from the registry. Returns false if the node is unknown.
    pub(crate) fn forget(&mut self, peer: &PeerId) -> bool {
        let Some(node) = self.nodes.remove(peer) else { return false };
        self.free_name(peer, node.status.name.as_ref());
        self.index(peer, node.claims.map(|claims| claims.ticket));
        self.dirty.unsaved.remove(peer);
        self.dirty.uncounted.insert(peer.clone());
        self.saved_seen.remove(peer);
        self.forgotten.insert(peer.clone());
        true
    }

    /// Applies a node's status report. Returns the install attempts that are new in it.
    pub(crate) fn apply_status<'a>(
        &mut self,
        peer: &PeerId,
        mut status: NodeStatus,
        policy_of: impl Fn(&ChannelKey) -> Option<&'a ChannelPolicy>,
        now: UtcTime,
    ) -> Vec<ReportedAttempt> {
        let Some(node) = self.nodes.get_mut(peer) else { return Vec::new() };
        let mut attempts = Vec::new();
        for (followed, record) in &mut status.products {
            let Some(last) = &mut record.last else { continue };
            let known = node.product(followed);
            let before = known.and_then(|known| known.last.as_ref());
            if let Some(before) = before.filter(|before| before.is_same(last)) {
                last.at = before.at;
                continue;
            }
            last.at = now;
            let is_new_artifact = known.is_some() && before.is_none_or(|before| before.artifact != last.artifact);
            attempts.push(ReportedAttempt { product: followed.0.clone(), attempt: last.clone(), is_new_artifact });
        }
        for (followed, record) in &mut status.products {
            let known = node.product(followed);
            merge_results(record, known.map_or(&[][..], |known| &known.results), policy_of(followed), now);
            if let Some(fault) = &mut record.unhealthy {
                let before = known.filter(|known| known.runs == record.runs).and_then(|known| known.unhealthy.as_ref());
                fault.since = before.and_then(|before| before.since).or(Some(now));
            }
        }
        let products: Box<[_]> = std::mem::take(&mut status.products).into_iter().collect();
        let is_excused = node.is_excused && products.iter().any(|(_, record)| record.unhealthy.is_some());
        if node.status != status || node.products != products || node.is_excused != is_excused {
            node.status = status;
            node.products = products;
            node.is_excused = is_excused;
            self.dirty.add(peer);
            self.limit_outputs(peer);
        }
        attempts
    }

    /// Limits the outputs of a machine whose record has changed, and drops those of the machine that has had some for
    /// the longest time if too many have.
    fn limit_outputs(&mut self, peer: &PeerId) {
        let mut keep_newest = |peer: &PeerId, count: usize| {
            let products = self.nodes.get_mut(peer).into_iter().flat_map(|node| &mut node.products);
            let mut outputs: Vec<_> = products.flat_map(|(_, record)| record.outputs()).collect();
            outputs.iter_mut().rev().skip(count).for_each(|output| output.clear());
            !outputs.is_empty()
        };
        if keep_newest(peer, MAX_OUTPUTS_PER_MACHINE) && !self.with_output.contains(peer) {
            self.with_output.push_back(peer.clone());
        }
        if self.with_output.len() > MAX_MACHINES_WITH_OUTPUT
            && let Some(oldest) = self.with_output.pop_front()
        {
            keep_newest(&oldest, 0);
            self.dirty.add(&oldest);
        }
    }

    /// Changes the record of a known node.
    pub(crate) fn edit(&mut self, peer: &PeerId, change: impl FnOnce(&mut NodeRecord)) {
        let Some(node) = self.nodes.get_mut(peer) else { return };
        let before = node.claims.as_ref().map(|claims| claims.ticket.clone());
        change(node);
        self.dirty.add(peer);
        self.index(peer, before);
    }

    /// Brings `claims` and `counts` up to date for a machine that had a ticket of the name `before`.
    fn index(&mut self, peer: &PeerId, before: Option<Label>) {
        let node = self.nodes.get(peer);
        let after = node.and_then(|node| node.claims.as_ref());
        if before.as_ref() != after.map(|claims| &claims.ticket) {
            let counts = Arc::make_mut(&mut self.counts);
            let changes =
                before.map(|name| (name, false)).into_iter().chain(after.map(|claims| (claims.ticket.clone(), true)));
            for (name, is_added) in changes {
                adjust(counts, name, is_added);
            }
        }
        let enrolled = node.zip(after).filter(|(node, _)| !node.is_known_by_grant);
        let due = enrolled
            .map(|(node, claims)| if node.needs_upgrade { legacy::upgrade_claims(claims) } else { claims.clone() });
        if self.claims.get(peer) != due.as_ref() {
            let claims = Arc::make_mut(&mut self.claims);
            _ = match due {
                Some(due) => claims.insert(peer.clone(), due),
                None => claims.remove(peer),
            };
        }
    }

    /// Returns the permanent members that follow a product and have not connected for `gone_after_s` seconds. Marks
    /// these nodes, so that each is returned only once.
    pub(crate) fn take_missing(&mut self, gone_after_s: i64, now: UtcTime) -> Vec<PeerId> {
        let is_gone = |seen: UtcTime| now.seconds_since(seen) >= gone_after_s;
        if self.oldest_seen.is_some_and(|seen| !is_gone(seen)) {
            return Vec::new();
        }
        let mut missing = Vec::new();
        let mut oldest_seen = now;
        for (peer, node) in self.nodes.iter_mut().filter(|(_, node)| !node.is_missed && is_resident(node)) {
            if is_gone(node.last_seen) {
                node.is_missed = true;
                self.dirty.add(peer);
                missing.push(peer.clone());
            } else {
                oldest_seen = oldest_seen.min(node.last_seen);
            }
        }
        self.oldest_seen = Some(oldest_seen);
        missing
    }

    /// Marks a node for a recount after a change outside its record, such as a disconnect.
    pub(crate) fn mark_uncounted(&mut self, peer: &PeerId) {
        self.dirty.uncounted.insert(peer.clone());
    }

    /// Takes the nodes whose fleet counters must be updated: all nodes that changed since the last call, and a batch of
    /// others in round-robin order.
    pub(crate) fn take_uncounted(&mut self) -> BTreeSet<PeerId> {
        let mut uncounted = std::mem::take(&mut self.dirty.uncounted);
        let next = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let batch = self.nodes.range((next, Bound::Unbounded)).take(RECOUNT_BATCH).map(|(peer, _)| peer.clone());
        let batch: Vec<PeerId> = batch.collect();
        // Wrap around after the last node.
        self.cursor = if batch.len() == RECOUNT_BATCH { batch.last().cloned() } else { None };
        uncounted.extend(batch);
        uncounted
    }

    /// Takes the changes since the last call: at most `limit` node records to save, and the nodes to delete.
    pub(crate) fn take_changes(&mut self, limit: usize) -> (Vec<(PeerId, NodeRecord)>, Vec<PeerId>) {
        let peers: Vec<PeerId> = self.dirty.unsaved.iter().take(limit).cloned().collect();
        let mut kept = Vec::new();
        for peer in peers {
            self.dirty.unsaved.remove(&peer);
            if let Some(node) = self.nodes.get(&peer) {
                self.saved_seen.insert(peer.clone(), node.last_seen);
                kept.push((peer, node.clone()));
            }
        }
        // A node that has come back since is not deleted.
        let gone = std::mem::take(&mut self.forgotten);
        (kept, gone.into_iter().filter(|peer| !self.nodes.contains_key(peer)).collect())
    }

    /// Takes all unsaved changes, including every newer last-seen time: the node records to save, and the nodes to
    /// delete.
    pub(crate) fn take_all(&mut self) -> (Vec<(PeerId, NodeRecord)>, Vec<PeerId>) {
        let seen = self.nodes.iter().filter(|(peer, node)| self.saved_seen.get(*peer) != Some(&node.last_seen));
        self.dirty.unsaved.extend(seen.map(|(peer, _)| peer.clone()));
        self.take_changes(usize::MAX)
    }
}

#[cfg(test)]
mod tests;
