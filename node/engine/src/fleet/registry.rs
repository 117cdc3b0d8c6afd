//! What a seed knows of each machine: since when, by which ticket, what it runs, and how its last install ended.
//!
//! A ticket let each of them in, and they report the rest themselves. One ticket can let in many, so only a few
//! newcomers a day may vote. There may be a hundred thousand machines: what is done every few seconds looks at those
//! that are connected, or of which something is new, not at all.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use updraft_protocol::members::Terms;
use updraft_protocol::names::Product;
use updraft_protocol::node_status::NodeStatus;
use updraft_protocol::outcome::InstallReport;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::io::NodeRecord;

/// Seconds for which a machine is listed whose membership ended while it was away. People may ask what became of it.
const RETENTION_PERIOD_S: i64 = DAY_S;
/// Newcomers that get a vote each day, however small the fleet is.
const MIN_NEW_VOTERS_A_DAY: usize = 16;
/// And one for so many that have one.
const VOTERS_PER_NEW_VOTER: usize = 10;
const DAY_S: i64 = 86_400;
const HOUR_S: i64 = 3_600;
/// Seconds between two notes on disk that a node was seen.
const SAVE_SEEN_INTERVAL_S: i64 = 300;
/// Machines that are counted again at once although nothing is new of them. With the time, what they said gets old.
const RECOUNT_BATCH: usize = 1_024;

/// Something new about an install, as a machine tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedAttempt {
    pub(crate) product: Product,
    pub(crate) attempt: InstallReport,
    /// It is of another artifact than what this seed knew before.
    pub(crate) is_new_artifact: bool,
}

/// Nodes of which something is new.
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

/// All nodes.
#[derive(Debug, Default)]
pub(crate) struct NodeRegistry {
    nodes: BTreeMap<PeerId, NodeRecord>,
    /// The terms of those that a ticket let in here. Whoever decides about a machine at the door has the same map, until one
    /// of them changes.
    terms: Arc<BTreeMap<PeerId, Terms>>,
    /// Nodes that have a vote.
    voters: usize,
    /// When the votes of the last day were given, oldest first.
    recent_votes: VecDeque<UtcTime>,
    dirty: DirtyNodes,
    forgotten: BTreeSet<PeerId>,
    /// Whoever comes after this one is counted next.
    cursor: Option<PeerId>,
    /// When each node was last seen, as far as that is saved.
    saved_seen: BTreeMap<PeerId, UtcTime>,
    /// This seed's clock at the last update, to notice that it was set back.
    latest: Option<UtcTime>,
    /// None of the machines that could be missed was seen last before this.
    oldest_seen: Option<UtcTime>,
}

/// Whether a machine is expected to come back: it follows a product, and is not here for one job only.
fn is_resident(node: &NodeRecord) -> bool {
    !node.products.is_empty() && node.terms.as_ref().is_none_or(|terms| terms.member_for_s.is_none())
}

/// Whether a machine is away for good, by the terms of its ticket.
fn has_left(node: &NodeRecord, now: UtcTime) -> bool {
    let away_s = now.seconds_since(node.last_seen);
    let is_expired =
        |terms: &Terms| terms.is_over(now) || terms.member_for_s.is_some_and(|max_s| away_s >= i64::from(max_s));
    away_s >= RETENTION_PERIOD_S && node.terms.as_ref().is_some_and(is_expired)
}

impl NodeRegistry {
    pub(crate) fn restore(&mut self, nodes: Vec<(PeerId, NodeRecord)>, now: UtcTime) {
        self.saved_seen.extend(nodes.iter().map(|(peer, node)| (peer.clone(), node.last_seen)));
        self.nodes.extend(nodes);
        let mut votes: Vec<UtcTime> = self.nodes.values().filter_map(|node| node.may_vote_since).collect();
        votes.sort_unstable();
        self.voters = votes.len();
        self.recent_votes = votes.into();
        let enrolled = self.nodes.iter().filter(|(_, node)| !node.is_known_by_grant);
        self.terms = Arc::new(enrolled.filter_map(|(peer, node)| Some((peer.clone(), node.terms.clone()?))).collect());
        self.dirty.uncounted.extend(self.nodes.keys().cloned());
        self.clamp_future_times(now);
        self.latest = Some(now);
    }

    /// The clock was wrong and is right now: forgets times in the future. Votes given at such times would never count,
    /// and would take the place of new ones.
    fn clamp_future_times(&mut self, now: UtcTime) {
        self.oldest_seen = None;
        for (peer, node) in &mut self.nodes {
            let reported = node.products.iter_mut().filter_map(|(_, record)| Some(&mut record.last.as_mut()?.at));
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

    /// Notes which nodes are connected. The votes that are free today go to those of them that follow a product, in the
    /// order in which they came. Machines that have left for good are forgotten.
    pub(crate) fn update(&mut self, connected: &[PeerId], now: UtcTime) {
        let latest = self.latest.replace(now);
        if latest.is_some_and(|latest| now < latest) {
            self.clamp_future_times(now);
        }
        let mut waiting = Vec::new();
        for peer in connected.iter().filter(|peer| self.nodes.contains_key(*peer)).collect::<Vec<_>>() {
            self.mark_seen(peer, now);
            let node = &self.nodes[peer];
            if node.may_vote_since.is_none() && is_resident(node) {
                waiting.push((node.first_seen, peer));
            }
        }
        waiting.sort_unstable();
        let waiting: Vec<PeerId> = waiting.into_iter().map(|(_, peer)| peer.clone()).collect();
        for peer in waiting {
            self.grant_vote(&peer, now);
        }
        // This looks at all machines, so it is done once an hour.
        if latest.is_none_or(|latest| latest.unix() / HOUR_S != now.unix() / HOUR_S) {
            let left = self.nodes.iter().filter(|(_, node)| has_left(node, now));
            for peer in left.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
                self.forget(&peer);
            }
        }
    }

    /// A node that stays gets its vote, if one is free today.
    fn grant_vote(&mut self, peer: &PeerId, now: UtcTime) {
        let is_free = self.free_votes(now) > 0;
        let waits = |node: &&mut NodeRecord| node.may_vote_since.is_none() && is_resident(node);
        if let Some(node) = self.nodes.get_mut(peer).filter(waits).filter(|_| is_free) {
            node.may_vote_since = Some(now);
            self.voters += 1;
            self.recent_votes.push_back(now);
            self.dirty.add(peer);
        }
    }

    /// How many nodes may get a vote now.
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

    /// The terms of every machine that a ticket let in here.
    pub(crate) fn terms(&self) -> Arc<BTreeMap<PeerId, Terms>> {
        Arc::clone(&self.terms)
    }

    /// A machine is here that a ticket with these terms let in.
    pub(crate) fn enrol(&mut self, peer: &PeerId, terms: Terms, now: UtcTime) {
        self.mark_seen(peer, now);
        let Some(node) = self.nodes.get_mut(peer).filter(|_| self.terms.get(peer) != Some(&terms)) else { return };
        (node.terms, node.is_known_by_grant) = (Some(terms.clone()), false);
        Arc::make_mut(&mut self.terms).insert(peer.clone(), terms);
        self.dirty.add(peer);
    }

    /// The grant of a machine names a ticket. Whoever signed it may be a thief of the key, so this does not let it in.
    pub(crate) fn note_ticket(&mut self, peer: &PeerId, terms: &Terms) {
        if let Some(node) = self.nodes.get_mut(peer).filter(|node| node.terms.is_none()) {
            (node.terms, node.is_known_by_grant) = (Some(terms.clone()), true);
            self.dirty.add(peer);
        }
    }

    /// A node is here.
    pub(crate) fn mark_seen(&mut self, peer: &PeerId, now: UtcTime) {
        let node = self.nodes.entry(peer.clone()).or_insert_with(|| NodeRecord::new(now));
        node.last_seen = node.last_seen.max(now);
        let is_back = std::mem::take(&mut node.is_missed);
        if is_back
            || self
                .saved_seen
                .get(peer)
                .is_none_or(|saved| node.last_seen.seconds_since(*saved) >= SAVE_SEEN_INTERVAL_S)
        {
            self.dirty.add(peer);
        }
    }

    /// Removes a node; false if it is not known.
    pub(crate) fn forget(&mut self, peer: &PeerId) -> bool {
        let Some(node) = self.nodes.remove(peer) else { return false };
        self.voters = self.voters.saturating_sub(usize::from(node.may_vote_since.is_some()));
        if self.terms.contains_key(peer) {
            Arc::make_mut(&mut self.terms).remove(peer);
        }
        self.dirty.unsaved.remove(peer);
        self.dirty.uncounted.insert(peer.clone());
        self.saved_seen.remove(peer);
        self.forgotten.insert(peer.clone());
        true
    }

    /// A node says what it is, what it runs, and how its installs go. Returns what is new of the installs.
    pub(crate) fn apply_status(&mut self, peer: &PeerId, mut status: NodeStatus, now: UtcTime) -> Vec<ReportedAttempt> {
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
        let products: Box<[_]> = std::mem::take(&mut status.products).into_iter().collect();
        if node.status != status || node.products != products {
            (node.status, node.products) = (status, products);
            self.dirty.add(peer);
        }
        // At once: the next release may come before the next update.
        self.grant_vote(peer, now);
        attempts
    }

    /// The nodes that did not connect for this long, each once. Only those that are expected to come back.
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

    /// Something about a node changed that is not written here, such as whether it is connected.
    pub(crate) fn mark_uncounted(&mut self, peer: &PeerId) {
        self.dirty.uncounted.insert(peer.clone());
    }

    /// The nodes to be counted: those of which something is new since the last call, and a few others in turns.
    pub(crate) fn take_uncounted(&mut self) -> BTreeSet<PeerId> {
        let mut uncounted = std::mem::take(&mut self.dirty.uncounted);
        let next = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let batch = self.nodes.range((next, Bound::Unbounded)).take(RECOUNT_BATCH).map(|(peer, _)| peer.clone());
        let batch: Vec<PeerId> = batch.collect();
        // After the last one comes the first.
        self.cursor = batch.last().filter(|_| batch.len() == RECOUNT_BATCH).cloned();
        uncounted.extend(batch);
        uncounted
    }

    /// What changed since the last call, for at most `most` nodes: those to keep, and those to forget.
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
        // Who came back since is not forgotten.
        let gone = std::mem::take(&mut self.forgotten);
        (kept, gone.into_iter().filter(|peer| !self.nodes.contains_key(peer)).collect())
    }

    /// Everything that is not saved yet, including when each node was last seen.
    pub(crate) fn take_all(&mut self) -> (Vec<(PeerId, NodeRecord)>, Vec<PeerId>) {
        let seen = self.nodes.iter().filter(|(peer, node)| self.saved_seen.get(*peer) != Some(&node.last_seen));
        self.dirty.unsaved.extend(seen.map(|(peer, _)| peer.clone()));
        self.take_changes(usize::MAX)
    }
}

#[cfg(test)]
mod tests;
