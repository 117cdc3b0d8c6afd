//! Fetch intents: the nodes of a site announce to each other which pieces they download from other sites.
//!
//! A node that starts to download a piece from another site sends an intent to its neighbours at its own site, and
//! repeats it while the piece is in flight. The neighbours relay the intent. So the whole site leaves the piece to that
//! node, although each node knows only a few others. Each node has a rank in its site, and also learns how many
//! downloading nodes rank before it.
//!
//! Intents are not verified, and expire unless they are repeated. If announced pieces do not arrive in time, a node
//! forgets all intents. After a few such timeouts, it ignores intents for a while.

use std::collections::{BTreeMap, BTreeSet};

use updraft_protocol::peer::PeerId;

use super::tuning::Tuning;

/// Time for which a node counts as downloading for its site, after its last fetch intent.
const FETCHER_TTL_MS: u64 = 2 * Tuning::RETRY_MS;
/// Period in which a second fetch intent for the same piece counts as a duplicate that took another path.
const DEDUP_PERIOD_MS: u64 = Tuning::RETRY_MS * 3 / 4;

/// A fetch intent (the announcement that a node downloads a piece from another site), queued for the neighbours at this
/// site.
#[derive(Debug)]
struct QueuedIntent {
    /// The downloading node's position in the order in which the nodes of its site download.
    rank: u32,
    piece: u32,
    /// The neighbour that announced the piece; `None` if this node downloads it.
    from: Option<PeerId>,
}

/// Tracks which pieces of an artifact the nodes of this site are downloading from other sites.
#[derive(Debug, Default)]
pub(super) struct SiteFetches {
    /// This node's position in the order in which the nodes of its site download from other sites.
    rank: u32,
    /// Pieces that this node is downloading from other sites.
    own: BTreeSet<u32>,
    repeated_ms: u64,
    /// Number of repeated fetch intents received from other nodes since `repeated_ms`. Repeats beyond
    /// `Tuning::MAX_REMEMBERED` are not relayed.
    repeats: usize,
    /// Pieces that other nodes of this site are downloading, each with the time of its latest fetch intent.
    by_others: BTreeMap<u32, u64>,
    /// The first few ranks of downloading nodes that rank before this node, each with the time of its latest fetch
    /// intent.
    ahead: BTreeMap<u32, u64>,
    unsent: Vec<QueuedIntent>,
    /// Time at which another node of this site last announced that it downloads a piece.
    announced_ms: u64,
    timed_out_ms: u64,
    timeouts: usize,
}

impl SiteFetches {
    pub(super) fn new(rank: u32) -> Self {
        Self { rank, ..Self::default() }
    }

    pub(super) fn rank(&self) -> u32 {
        self.rank
    }

    /// Time of the last fetch intent from another node of this site: an announcement that it is downloading a piece
    /// from another site.
    pub(super) fn last_intent_ms(&self) -> u64 {
        self.announced_ms
    }

    /// Records that this node starts to download `piece` from another site, and queues a fetch intent that announces
    /// the download to its own site.
    pub(super) fn begin(&mut self, piece: u32) {
        self.own.insert(piece);
        self.unsent.push(QueuedIntent { rank: self.rank, piece, from: None });
    }

    /// Whether this node downloads any piece from another site.
    pub(super) fn has_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// Whether this node is downloading `piece` from another site.
    pub(super) fn is_own(&self, piece: u32) -> bool {
        self.own.contains(&piece)
    }

    /// Whether it is time to announce again which pieces this node downloads from other sites.
    pub(super) fn is_repeat_due(&self, now_ms: u64) -> bool {
        now_ms >= self.repeated_ms + Tuning::RETRY_MS
    }

    /// Queues this node's fetch intents (announcements of downloads from other sites) again for `pieces`, which are
    /// still in flight.
    pub(super) fn repeat(&mut self, pieces: &BTreeSet<u32>, now_ms: u64) {
        self.repeated_ms = now_ms;
        self.repeats = 0;
        let rank = self.rank;
        self.unsent.extend(self.own.intersection(pieces).map(|piece| QueuedIntent { rank, piece: *piece, from: None }));
    }

    /// Handles a fetch intent from `peer`, a neighbour at this site: the node with `rank` is downloading `piece`, which
    /// this node lacks.
    pub(super) fn on_intent(&mut self, peer: &PeerId, rank: u32, piece: u32, now_ms: u64) {
        if self.timeouts >= Tuning::MAX_STRIKES && now_ms < self.timed_out_ms + Tuning::MAX_TIMEOUT_MS {
            return;
        }
        if rank < self.rank {
            self.ahead.insert(rank, now_ms);
            if self.ahead.len() > Tuning::MAX_FETCHERS {
                self.ahead.pop_last();
            }
        }
        let known_ms = self.by_others.get(&piece).copied();
        if known_ms.is_some_and(|known_ms| now_ms < known_ms + DEDUP_PERIOD_MS) {
            return;
        }
        self.by_others.insert(piece, now_ms);
        self.announced_ms = now_ms;
        self.repeats += usize::from(known_ms.is_some());
        if known_ms.is_none() || self.repeats <= Tuning::MAX_REMEMBERED {
            self.unsent.push(QueuedIntent { rank, piece, from: Some(peer.clone()) });
        }
    }

    pub(super) fn on_piece(&mut self, piece: u32) {
        self.own.remove(&piece);
        self.by_others.remove(&piece);
    }

    /// Whether another node of this site announced, at `since_ms` or later, that it is downloading `piece` from another
    /// site.
    pub(super) fn is_claimed(&self, piece: u32, since_ms: u64) -> bool {
        self.by_others.get(&piece).is_some_and(|announced_ms| *announced_ms >= since_ms)
    }

    /// Number of pieces that other nodes of the site download.
    pub(super) fn claimed_count(&self) -> u64 {
        self.by_others.len() as u64
    }

    /// Number of nodes of this site that download from other sites and rank before this node, at most
    /// [`Tuning::MAX_FETCHERS`].
    pub(super) fn fetchers_ahead(&mut self, now_ms: u64) -> usize {
        self.ahead.retain(|_, announced_ms| now_ms < *announced_ms + FETCHER_TTL_MS);
        self.ahead.len()
    }

    /// Records that pieces announced by other nodes of this site did not arrive in time, and forgets those
    /// announcements.
    pub(super) fn on_timeout(&mut self, now_ms: u64) {
        if !self.by_others.is_empty() && now_ms >= self.timed_out_ms + FETCHER_TTL_MS {
            self.by_others.clear();
            self.ahead.clear();
            self.timed_out_ms = now_ms;
            self.timeouts += 1;
        }
    }

    /// Whether no fetch intent (announcement of a download from another site) is waiting to be sent.
    pub(super) fn is_queue_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Returns the queued fetch intents (announcements of downloads from other sites) for `peer`. Each pairs the
    /// downloading node's rank with its pieces. Leaves out pieces that `peer` holds or announced itself.
    pub(super) fn intents_for(&self, peer: &PeerId, holds: impl Fn(u32) -> bool) -> Vec<(u32, Vec<u32>)> {
        let of_one = |intents: &[QueuedIntent]| {
            let is_news = |intent: &&QueuedIntent| intent.from.as_ref() != Some(peer) && !holds(intent.piece);
            let pieces: Vec<u32> = intents.iter().filter(is_news).map(|intent| intent.piece).collect();
            Some((intents.first()?.rank, pieces)).filter(|(_, pieces)| !pieces.is_empty())
        };
        self.unsent.chunk_by(|one, other| one.rank == other.rank).filter_map(of_one).collect()
    }

    /// Clears the queue of fetch intents, after they were sent to all neighbours at this site.
    pub(super) fn mark_sent(&mut self) {
        self.unsent.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes(&[number; 3]).expect("in bounds")
    }

    #[test]
    fn a_flood_of_repeated_intents_is_relayed_only_in_part() {
        let mut site_fetches = SiteFetches::new(9);
        for time in 0..4 {
            for piece in 0..1_000 {
                site_fetches.on_intent(&peer(1), piece, piece, time * DEDUP_PERIOD_MS);
            }
            let passed = site_fetches.intents_for(&peer(2), |_| false).len();
            assert_eq!(passed, if time == 0 { 1_000 } else { Tuning::MAX_REMEMBERED * usize::from(time == 1) });
            site_fetches.mark_sent();
        }
    }

    #[test]
    fn nodes_of_a_lower_rank_count_while_they_fetch() {
        let mut site_fetches = SiteFetches::new(100);
        for rank in 0..200 {
            site_fetches.on_intent(&peer(1), rank, rank, 0);
        }
        assert_eq!(site_fetches.fetchers_ahead(0), Tuning::MAX_FETCHERS);
        site_fetches.on_intent(&peer(1), 3, 201, 1_000);
        assert_eq!(site_fetches.fetchers_ahead(FETCHER_TTL_MS), 1);
        assert_eq!(site_fetches.fetchers_ahead(FETCHER_TTL_MS + 1_000), 0);
    }

    #[test]
    fn intents_are_ignored_for_a_while_after_a_few_timeouts() {
        let mut site_fetches = SiteFetches::new(9);
        let mut now_ms = 0;
        for _ in 0..Tuning::MAX_STRIKES {
            site_fetches.on_intent(&peer(1), 1, 7, now_ms);
            assert!(site_fetches.is_claimed(7, 0));
            now_ms += FETCHER_TTL_MS;
            site_fetches.on_timeout(now_ms);
            assert!(!site_fetches.is_claimed(7, 0));
        }
        site_fetches.on_intent(&peer(1), 1, 7, now_ms + Tuning::MAX_TIMEOUT_MS - 1);
        assert!(!site_fetches.is_claimed(7, 0) && site_fetches.fetchers_ahead(now_ms) == 0);
        now_ms += Tuning::MAX_TIMEOUT_MS;
        site_fetches.on_intent(&peer(1), 1, 7, now_ms);
        assert!(site_fetches.is_claimed(7, 0));
        site_fetches.on_timeout(now_ms);
        site_fetches.on_intent(&peer(1), 1, 7, now_ms);
        assert!(!site_fetches.is_claimed(7, 0), "one more try");
    }
}
