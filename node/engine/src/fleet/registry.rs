//! A seed's record of each machine: when it was first seen, its ticket, what it runs, and its results.
//!
//! Each machine enrols with a ticket, and reports the rest itself. One ticket can enrol many machines, so only a few
//! newcomers a day get a vote. There may be a hundred thousand machines, so periodic work visits those that are
//! connected or have changed, not all of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use updraft_protocol::members::TicketClaims;
use updraft_protocol::names::Product;
use updraft_protocol::node_status::{NodeStatus, ProductRecord};
use updraft_protocol::outcome::{InstallReport, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;

use super::counters::ChannelKey;
use crate::io::NodeRecord;

/// Time for which a machine stays listed after its membership ended while it was away, so that operators can still look
/// it up.
const RETENTION_PERIOD_S: i64 = DAY_S;
/// Number of new machines a day that get a vote in automatic halts, however small the fleet is.
const MIN_NEW_VOTERS_A_DAY: usize = 16;
/// Number of existing voters for which one new machine a day gets a vote in automatic halts. Applies if that allows
/// more than `MIN_NEW_VOTERS_A_DAY`.
const VOTERS_PER_NEW_VOTER: usize = 10;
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
    /// Number of nodes that have a vote in automatic halts.
    voters: usize,
    /// The times at which nodes got their vote in automatic halts during the last day, oldest first.
    recent_votes: VecDeque<UtcTime>,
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

/// Whether a machine is a lasting part of the fleet: it follows a product, and its ticket is not for a temporary
/// membership.
pub(crate) fn is_resident(node: &NodeRecord) -> bool {
    !node.products.is_empty() && node.claims.as_ref().is_none_or(|claims| claims.member_for_s.is_none())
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
    let (mut results, last) = (known.to_vec(), record.last.as_ref());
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
            let reason = report.filter(|_| result.has_failed).map(|report| report.text.as_str().into());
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
        for (peer, node) in nodes {
            self.nodes.insert(peer.clone(), node);
            self.limit_outputs(&peer);
        }
        let mut votes: Vec<UtcTime> = self.nodes.values().filter_map(|node| node.may_vote_since).collect();
        votes.sort_unstable();
        self.voters = votes.len();
        self.recent_votes = votes.into();
        let enrolled = self.nodes.iter().filter(|(_, node)| !node.is_known_by_grant);
        self.claims =
            Arc::new(enrolled.filter_map(|(peer, node)| Some((peer.clone(), node.claims.clone()?))).collect());
        self.dirty.uncounted.extend(self.nodes.keys().cloned());
        self.clamp_future_times(now);
        self.latest = Some(now);
    }

    /// Sets all recorded times that lie in the future to `now`, after the clock was corrected. A vote in automatic
    /// halts that was granted at a future time would never count, and would use up the daily quota.
    fn clamp_future_times(&mut self, now: UtcTime) {
        self.oldest_seen = None;
        for (peer, node) in &mut self.nodes {
            let reported = node.products.iter_mut().flat_map(|(_, ProductRecord { last, results, .. })| {
                last.iter_mut().map(|last| &mut last.at).chain(results.iter_mut().flat_map(|result| &mut result.at))
            });
            let times = [&mut node.first_seen, &mut node.last_seen].into_iter().chain(&mut node.may_vote_since);
            for time in times.chain(reported).filter(|time| **time > now) {
                *time = now;
                self.dirty.add(peer);
            }
        }
        for since in self.recent_votes.iter_mut().filter(|since| **since > now) {
            *since = now;
        }
    }

    /// Records which nodes are connected, and forgets machines that have left for good. Also gives a vote to connected
    /// members that follow a product, so that their install results count towards automatic halts. A daily
    /// quota limits new votes, and the longest-known nodes come first.
    pub(crate) fn update(&mut self, connected: &[PeerId], now: UtcTime) {
        let latest = self.latest.replace(now);
        if latest.is_some_and(|latest| now < latest) {
            self.clamp_future_times(now);
        }
        let mut waiting = Vec::new();
        for peer in connected.iter().filter(|peer| self.nodes.contains_key(*peer)).collect::<Vec<_>>() {
            self.mark_seen(peer, now);
            let node = &self.nodes[peer];
            if node.may_vote_since.is_none() && !node.products.is_empty() {
                waiting.push((node.first_seen, peer));
            }
        }
        waiting.sort_unstable();
        let waiting: Vec<PeerId> = waiting.into_iter().map(|(_, peer)| peer.clone()).collect();
        for peer in waiting {
            self.grant_vote(&peer, now);
        }
        // This scans all machines, so it runs only once an hour.
        if latest.is_none_or(|latest| latest.unix() / HOUR_S != now.unix() / HOUR_S) {
            let left = self.nodes.iter().filter(|(_, node)| has_left(node, now));
            for peer in left.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
                self.forget(&peer);
            }
        }
    }

    /// Gives a node its vote in automatic halts, if the node follows a product and the daily quota allows it.
    fn grant_vote(&mut self, peer: &PeerId, now: UtcTime) {
        let is_free = self.free_votes(now) > 0;
        let waits = |node: &&mut NodeRecord| node.may_vote_since.is_none() && !node.products.is_empty();
        if let Some(node) = self.nodes.get_mut(peer).filter(waits).filter(|_| is_free) {
            node.may_vote_since = Some(now);
            self.voters += 1;
            self.recent_votes.push_back(now);
            self.dirty.add(peer);
        }
    }

    /// The number of nodes that may still get a vote in automatic halts today.
    fn free_votes(&mut self, now: UtcTime) -> usize {
        while self.recent_votes.front().is_some_and(|since| now.seconds_since(*since) >= DAY_S) {
            self.recent_votes.pop_front();
        }
        let today = self.recent_votes.len();
        MIN_NEW_VOTERS_A_DAY.max(self.voters.saturating_sub(today) / VOTERS_PER_NEW_VOTER).saturating_sub(today)
    }

    pub(crate) fn nodes(&self) -> &BTreeMap<PeerId, NodeRecord> {
        &self.nodes
    }

    /// The machines that are expected to connect again: the lasting ones that were not reported as missing.
    pub(crate) fn expected(&self) -> impl Iterator<Item = &PeerId> {
        self.nodes.iter().filter(|(_, node)| is_resident(node) && !node.is_missed).map(|(peer, _)| peer)
    }

    /// The ticket claims of every machine that enrolled at this seed.
    pub(crate) fn claims(&self) -> Arc<BTreeMap<PeerId, TicketClaims>> {
        Arc::clone(&self.claims)
    }

    /// Enrols a connected machine that presented a ticket with `claims`.
    pub(crate) fn enrol(&mut self, peer: &PeerId, claims: TicketClaims, now: UtcTime) {
        self.mark_seen(peer, now);
        let Some(node) = self.nodes.get_mut(peer).filter(|_| self.claims.get(peer) != Some(&claims)) else { return };
        (node.claims, node.is_known_by_grant) = (Some(claims.clone()), false);
        Arc::make_mut(&mut self.claims).insert(peer.clone(), claims);
        self.dirty.add(peer);
    }

    /// Records the `claims` of a machine's ticket as its grant states them. Does not enrol the machine, because the
    /// grant may be signed with a stolen key.
    pub(crate) fn note_ticket(&mut self, peer: &PeerId, claims: &TicketClaims) {
        if let Some(node) = self.nodes.get_mut(peer).filter(|node| node.claims.is_none()) {
            (node.claims, node.is_known_by_grant) = (Some(claims.clone()), true);
            self.dirty.add(peer);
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
        self.voters = self.voters.saturating_sub(usize::from(node.may_vote_since.is_some()));
        if self.claims.contains_key(peer) {
            Arc::make_mut(&mut self.claims).remove(peer);
        }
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
            (node.status, node.products, node.is_excused) = (status, products, is_excused);
            self.dirty.add(peer);
            self.limit_outputs(peer);
        }
        // Grant the vote at once: the next release may come before the next `update`.
        self.grant_vote(peer, now);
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
        if let Some(node) = self.nodes.get_mut(peer) {
            change(node);
            self.dirty.add(peer);
        }
    }

    /// Returns the permanent members that follow a product and have not connected for `gone_after_s` seconds. Marks
    /// these nodes, so that each is returned only once.
    pub(crate) fn take_missing(&mut self, gone_after_s: i64, now: UtcTime) -> Vec<PeerId> {
        let is_gone = |seen: UtcTime| now.seconds_since(seen) >= gone_after_s;
        if self.oldest_seen.is_some_and(|seen| !is_gone(seen)) {
            return Vec::new();
        }
        let (mut missing, mut oldest_seen) = (Vec::new(), now);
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
        self.cursor = batch.last().filter(|_| batch.len() == RECOUNT_BATCH).cloned();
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
