//! Site locality: neighbours at the same site come first, so that each piece crosses the link to other sites about
//! once.
//!
//! The engine decides which neighbours are near, that is at the site of this node. All others are far. If a node has
//! neighbours of both kinds:
//! - It requests a piece from far ones only if no near one has it.
//! - Few nodes of a site download from far ones, in an order that all of them compute alike. They announce what they
//!   download, and the others wait for it. A seed is the exception: it reveals each piece to one node only.
//!
//! No neighbour can delay a node for long:
//! - A node that got nothing from near neighbours for a while requests from far ones, too. It waits longer while
//!   others announce that they download.
//! - An unresponsive near neighbour no longer counts as near.
//! - A far neighbour that is much faster than the whole site is used. To know how fast far ones are, a node
//!   requests a single block now and then, if the end is not near.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;

use super::peer_state::PeerState;
use super::rate::RateEstimator;
use super::site_fetches::SiteFetches;
use super::transfer::SkipReason;
use super::tuning::Tuning;

/// The kind of a neighbour, independent of the pieces that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PeerClass {
    /// The neighbour is at the site of this node.
    pub(super) is_near: bool,
    /// Whether the neighbour is a seed.
    pub(super) is_seed: bool,
    /// Whether the source is a web seed: an HTTP server that is used when neighbours do not send a piece. A web seed
    /// belongs to no site.
    pub(super) is_web_seed: bool,
}

impl PeerClass {
    /// Whether this is a neighbour at another site.
    pub(super) fn is_far(self) -> bool {
        !self.is_near && !self.is_web_seed
    }
}

/// The priority of `peer` for downloading `artifact` from other sites on behalf of its own site; the lowest rank goes
/// first. The rank is an FNV-1a hash, so all nodes compute the same order, and the order differs for each artifact.
pub(super) fn rank(artifact: &Digest, peer: &PeerId) -> u32 {
    let bytes = artifact.as_bytes().iter().chain(peer.as_bytes());
    let hash: u64 =
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3));
    u32::try_from(hash >> 32).expect("half of it")
}

/// Decides, for one artifact, when to request pieces from neighbours at other sites (far neighbours) and not from those
/// at this node's site (near neighbours).
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct SiteLocality {
    /// Pieces that nodes of this site download from other sites.
    pub(super) site_fetches: SiteFetches,
    piece_length: u64,
    updated_ms: u64,
    /// Whether this node has neighbours both at its own site and at other sites.
    is_mixed: bool,
    /// Whether this node downloads from other sites on behalf of its own site.
    is_fetcher: bool,
    /// The rate at which neighbours at this node's site send verified pieces.
    near_rate: RateEstimator,
    /// Whether this node requests the pieces that seeds at other sites reveal to it (super-seeding), even if it does
    /// not download on behalf of its site.
    uses_seeds: bool,
    /// Whether pieces that neighbours at this node's site have or are downloading are requested only from those
    /// neighbours.
    prefers_near: bool,
    /// Time of the last piece that came entirely from neighbours at this node's site. `any_ms` is the time of the last
    /// piece from any source.
    near_ms: u64,
    any_ms: u64,
    /// Time since which this node has neighbours both at its own site and at other sites. `near_pieces` counts the
    /// pieces that its own site has sent since then.
    mixed_ms: u64,
    near_pieces: u64,
    /// Whether the neighbours at this node's site are much slower than some neighbour at another site.
    site_is_slow: bool,
    probe: RateProbe,
}

/// The schedule for requesting a single block from a neighbour at another site, to measure its rate. Such a probe is
/// exempt from the site locality rules.
#[derive(Debug, Default)]
struct RateProbe {
    is_due: bool,
    next_ms: u64,
    interval_ms: u64,
}

impl SiteLocality {
    pub(super) fn new(rank: u32, piece_length: u32) -> Self {
        Self {
            site_fetches: SiteFetches::new(rank),
            piece_length: u64::from(piece_length),
            updated_ms: 0,
            is_mixed: false,
            is_fetcher: true,
            near_rate: RateEstimator::default(),
            uses_seeds: true,
            prefers_near: false,
            near_ms: 0,
            any_ms: 0,
            mixed_ms: 0,
            near_pieces: 0,
            site_is_slow: false,
            probe: RateProbe::default(),
        }
    }

    /// Re-evaluates whether to download from other sites, based on the pieces that neighbours hold and their current
    /// rates. `have` is the set of this node's pieces.
    pub(super) fn update(&mut self, peers: &BTreeMap<PeerId, PeerState>, have: &Bitmap, now_ms: u64) {
        self.updated_ms = now_ms;
        let is_mixed = peers.values().any(|peer| peer.class.is_near) && peers.values().any(|peer| peer.class.is_far());
        // Add jitter, so that the nodes of a site do not all time out at once.
        let timeout_ms = Tuning::STALL_TIMEOUT_MS + u64::from(self.site_fetches.rank()) % Tuning::STALL_TIMEOUT_MS;
        if is_mixed && !self.is_mixed {
            self.near_ms = now_ms;
            self.any_ms = now_ms;
            self.mixed_ms = now_ms;
            self.near_pieces = 0;
            self.site_is_slow = false;
            self.probe = RateProbe { is_due: false, next_ms: now_ms + timeout_ms, interval_ms: timeout_ms };
        }
        self.is_mixed = is_mixed;
        if !is_mixed {
            return;
        }
        let far = || peers.values().filter(|peer| peer.class.is_far());
        let lag_ms = far().filter_map(|peer| peer.lag_ms(now_ms)).min().unwrap_or(0);
        let link_is_full = lag_ms >= Tuning::STALL_TIMEOUT_MS;
        // Over a full link, leave the seeds alone if other far nodes have pieces too.
        self.uses_seeds = !link_is_full || far().all(|peer| peer.class.is_seed || peer.have.ones() == 0);
        // Wait longer on a full link: more requests would only add to its queue.
        let longer_ms = Tuning::IDLE_TIMEOUT_MS.max((Tuning::SLOW_FACTOR * lag_ms).min(Tuning::MAX_TIMEOUT_MS));
        let announced_ms = self.site_fetches.last_intent_ms();
        let timed_out = |since_ms: u64| {
            let last_sign_ms = since_ms.max(announced_ms.min(since_ms + longer_ms));
            now_ms.saturating_sub(last_sign_ms) >= timeout_ms
        };
        let site_is_idle = timed_out(self.near_ms);
        self.site_is_slow = self.is_site_slow(peers, have, now_ms);
        self.prefers_near = !self.site_is_slow && !timed_out(self.any_ms);
        self.is_fetcher = self.is_elected(peers, now_ms) || !self.prefers_near || site_is_idle;
        if site_is_idle {
            self.site_fetches.on_timeout(now_ms);
        }
        let is_time = now_ms >= self.probe.next_ms && !link_is_full;
        self.probe.is_due = self.prefers_near && is_time && self.is_far_from_end(have, now_ms);
    }

    /// Whether this node is chosen to download from other sites on behalf of its site. The node with the lowest rank is
    /// chosen, and further nodes if pieces spread fast within the site.
    fn is_elected(&mut self, peers: &BTreeMap<PeerId, PeerState>, now_ms: u64) -> bool {
        self.near_rate.update(now_ms);
        let max = self.near_rate.bytes_per_second() / Tuning::RATE_PER_FETCHER;
        match self.site_fetches.fetchers_ahead(now_ms) {
            0 => {
                let mut others = peers.values().filter(|peer| peer.supplies_site() && peer.wants);
                others.all(|peer| self.site_fetches.rank() <= peer.rank)
            }
            before => (before as u64) < max.min(Tuning::MAX_FETCHERS as u64),
        }
    }

    /// Whether one neighbour at another site sends much faster than all neighbours at this site have so far. Near the
    /// end of the download the result can stay true, but cannot become true.
    fn is_site_slow(&self, peers: &BTreeMap<PeerId, PeerState>, have: &Bitmap, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.mixed_ms);
        let received = self.near_pieces.max(1).saturating_mul(self.piece_length).saturating_mul(1_000);
        let far = peers.values().filter(|peer| peer.class.is_far());
        let far_rate = far.map(PeerState::bytes_per_second).max().unwrap_or(0);
        elapsed_ms >= Tuning::STALL_TIMEOUT_MS
            && (self.site_is_slow || self.is_far_from_end(have, now_ms))
            && (received / elapsed_ms).saturating_mul(Tuning::MIN_SPEEDUP) < far_rate
    }

    /// Whether the missing pieces would still take long, at the rate at which neighbours at this node's site have sent
    /// so far.
    fn is_far_from_end(&self, have: &Bitmap, now_ms: u64) -> bool {
        let left = u64::from(have.count() - have.ones());
        let elapsed_ms = now_ms.saturating_sub(self.mixed_ms);
        // At a large site it takes a while until a node gets its share of what others download.
        let in_flight = if elapsed_ms < Tuning::IDLE_TIMEOUT_MS { self.site_fetches.claimed_count() } else { 0 };
        left * elapsed_ms > Tuning::ISOLATION_TIMEOUT_MS * (self.near_pieces + in_flight).max(1)
    }

    /// Records a verified piece. `from_near` is true if only neighbours at this node's site sent it.
    pub(super) fn on_piece(&mut self, piece: u32, from_near: bool, now_ms: u64) {
        self.site_fetches.on_piece(piece);
        self.any_ms = now_ms;
        if from_near {
            self.near_ms = now_ms;
            self.near_pieces += 1;
            self.near_rate.add(self.piece_length, now_ms);
        }
    }

    /// Whether the site locality rules allow any request at all to a neighbour of this `class`.
    pub(super) fn may_request_any(&self, class: PeerClass) -> bool {
        self.probe.is_due || !self.is_mixed || class.is_near || self.may_begin(class) || self.site_fetches.has_own()
    }

    /// Whether this node may begin new pieces with a neighbour at another site. That is allowed if it downloads on
    /// behalf of its site, or if the neighbour is a seed and `uses_seeds` is set. A seed reveals each piece to one node
    /// only.
    fn may_begin(&self, class: PeerClass) -> bool {
        self.is_fetcher || (class.is_seed && self.uses_seeds)
    }

    /// Checks whether `piece` may be requested from a neighbour of this `class`. `near` is the number of neighbours at
    /// this node's site that have the piece.
    pub(super) fn may_request(&self, class: PeerClass, piece: u32, near: u32) -> Result<(), SkipReason> {
        if self.probe.is_due { Ok(()) } else { self.check_rules(class, piece, near) }
    }

    /// Checks the site locality rules for a request like [`Self::may_request`], but makes no exception for a rate
    /// probe.
    fn check_rules(&self, class: PeerClass, piece: u32, near: u32) -> Result<(), SkipReason> {
        if !self.is_mixed || class.is_near {
            return Ok(());
        }
        // A node finishes what it started: others wait for it.
        let is_own = self.site_fetches.is_own(piece);
        let since_ms = self.updated_ms.saturating_sub(Tuning::IDLE_TIMEOUT_MS);
        if self.prefers_near && near > 0 {
            Err(SkipReason::HeldAtSite)
        } else if self.prefers_near && !is_own && self.site_fetches.is_claimed(piece, since_ms) {
            Err(SkipReason::FetchedForSite)
        } else if is_own || self.may_begin(class) {
            Ok(())
        } else {
            Err(SkipReason::NotFetcher)
        }
    }

    /// Records that this node starts to download `piece` from a neighbour of this `class`. A piece from another site is
    /// marked as fetched on behalf of this node's site, unless it is requested only to measure the rate.
    pub(super) fn on_begin(&mut self, class: PeerClass, piece: u32, near: u32) {
        if self.is_shared_link(class) && self.check_rules(class, piece, near).is_ok() {
            self.site_fetches.begin(piece);
        }
    }

    /// Records that a block was requested from a neighbour. If the request only measures the rate from other sites,
    /// doubles the interval until the next such probe.
    pub(super) fn on_request(&mut self, class: PeerClass, piece: u32, near: u32, now_ms: u64) {
        if self.probe.is_due && class.is_far() && self.check_rules(class, piece, near).is_err() {
            let interval_ms = self.probe.interval_ms * 2;
            self.probe = RateProbe { is_due: false, next_ms: now_ms + interval_ms, interval_ms };
        }
    }

    /// Whether a neighbour is reached over the link to other sites, which all nodes of this site share. That link may
    /// be slow, so few bytes are requested over it at once.
    pub(super) fn is_shared_link(&self, class: PeerClass) -> bool {
        self.is_mixed && class.is_far()
    }
}
