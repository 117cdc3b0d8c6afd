//! Neighbours at the same site first: what a site needs crosses the link to other sites about once.
//!
//! The engine says which neighbours are near, that is at the site of this node. All others are far. If a node has
//! neighbours of both kinds:
//! - It requests a piece from far ones only if no near one has it.
//! - Few nodes of a site download from far ones, in an order that all of them compute alike. They announce what they
//!   download, and the others wait for it. A seed is the exception: it reveals each piece to one node only.
//!
//! No neighbour can delay a node for long:
//! - A node that got nothing from near neighbours for a while requests from far ones, too. It waits longer while
//!   others announce that they download.
//! - A near neighbour that does not answer no longer counts as near.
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

/// What a neighbour is, whatever it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PeerClass {
    /// It is at the site of this node.
    pub(super) is_near: bool,
    /// It owns the repository.
    pub(super) is_seed: bool,
    /// It is an HTTP server, used when neighbours do not send a piece. It is at no site.
    pub(super) is_web_seed: bool,
}

impl PeerClass {
    /// It is a neighbour at another site.
    pub(super) fn is_far(self) -> bool {
        !self.is_near && !self.is_web_seed
    }
}

/// The order in which nodes of one site download an artifact from other sites. All nodes compute the same order, and
/// each artifact has another one.
pub(super) fn rank(artifact: &Digest, peer: &PeerId) -> u32 {
    let bytes = artifact.as_bytes().iter().chain(peer.as_bytes());
    let hash: u64 =
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3));
    u32::try_from(hash >> 32).expect("half of it")
}

/// What a node concludes from where its neighbours are.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct SiteLocality {
    /// What nodes of this site download from other sites.
    pub(super) site_fetches: SiteFetches,
    piece_length: u64,
    updated_ms: u64,
    /// Some neighbours are near and others are far.
    is_mixed: bool,
    /// This node downloads from far neighbours for its site.
    is_fetcher: bool,
    /// Bytes per second of pieces that near neighbours sent.
    near_rate: RateEstimator,
    /// This node requests what far seeds reveal, even if it does not download for its site.
    uses_seeds: bool,
    /// What near neighbours have, or download, is requested from them only.
    prefers_near: bool,
    /// When a piece came from near neighbours alone, and when any piece came.
    near_ms: u64,
    any_ms: u64,
    /// Since when there are neighbours of both kinds, and how many pieces near ones sent since.
    mixed_ms: u64,
    near_pieces: u64,
    /// Near neighbours are much slower than a far one.
    site_is_slow: bool,
    probe: RateProbe,
}

/// A single block that is requested from a far neighbour to measure it, whatever else holds.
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

    /// Decides anew, from what neighbours hold and send now. `have` are the pieces of this node.
    pub(super) fn update(&mut self, peers: &BTreeMap<PeerId, PeerState>, have: &Bitmap, now_ms: u64) {
        self.updated_ms = now_ms;
        let is_mixed = peers.values().any(|peer| peer.class.is_near) && peers.values().any(|peer| peer.class.is_far());
        // Not all nodes of a site lose patience at once.
        let timeout_ms = Tuning::STALL_TIMEOUT_MS + u64::from(self.site_fetches.rank()) % Tuning::STALL_TIMEOUT_MS;
        if is_mixed && !self.is_mixed {
            (self.near_ms, self.any_ms, self.mixed_ms) = (now_ms, now_ms, now_ms);
            (self.near_pieces, self.site_is_slow) = (0, false);
            self.probe = RateProbe { is_due: false, next_ms: now_ms + timeout_ms, interval_ms: timeout_ms };
        }
        self.is_mixed = is_mixed;
        if !is_mixed {
            return;
        }
        let far = || peers.values().filter(|peer| peer.class.is_far());
        let lag_ms = far().filter_map(|peer| peer.lag_ms(now_ms)).min().unwrap_or(0);
        let link_is_full = lag_ms >= Tuning::STALL_TIMEOUT_MS;
        // Other nodes there have the pieces, too.
        self.uses_seeds = !link_is_full || far().all(|peer| peer.class.is_seed || peer.have.ones() == 0);
        // More requests would only fill the link more.
        let longer_ms = Tuning::IDLE_TIMEOUT_MS.max((Tuning::SLOW_FACTOR * lag_ms).min(Tuning::MAX_TIMEOUT_MS));
        let announced_ms = self.site_fetches.announced_ms();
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

    /// Whether this node is one of those that download for the site: the first in the order, and more of them if
    /// pieces spread fast.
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

    /// Whether a far neighbour alone sends much more than all near ones did until now. That is no reason to leave
    /// them shortly before the end, but it is one not to return to them.
    fn is_site_slow(&self, peers: &BTreeMap<PeerId, PeerState>, have: &Bitmap, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.mixed_ms);
        let received = self.near_pieces.max(1).saturating_mul(self.piece_length).saturating_mul(1_000);
        let far = peers.values().filter(|peer| peer.class.is_far());
        let far_rate = far.map(PeerState::bytes_per_second).max().unwrap_or(0);
        elapsed_ms >= Tuning::STALL_TIMEOUT_MS
            && (self.site_is_slow || self.is_far_from_end(have, now_ms))
            && (received / elapsed_ms).saturating_mul(Tuning::MIN_SPEEDUP) < far_rate
    }

    /// Whether the rest takes long, if near neighbours send it as fast as until now.
    fn is_far_from_end(&self, have: &Bitmap, now_ms: u64) -> bool {
        let left = u64::from(have.count() - have.ones());
        let elapsed_ms = now_ms.saturating_sub(self.mixed_ms);
        // At a large site it takes a while until a node gets its share of what others download.
        let in_flight = if elapsed_ms < Tuning::IDLE_TIMEOUT_MS { self.site_fetches.claimed_count() } else { 0 };
        left * elapsed_ms > Tuning::ISOLATION_TIMEOUT_MS * (self.near_pieces + in_flight).max(1)
    }

    /// A piece is here, from near neighbours alone or not.
    pub(super) fn on_piece(&mut self, piece: u32, from_near: bool, now_ms: u64) {
        self.site_fetches.on_piece(piece);
        self.any_ms = now_ms;
        if from_near {
            self.near_ms = now_ms;
            self.near_pieces += 1;
            self.near_rate.add(self.piece_length, now_ms);
        }
    }

    /// Whether a neighbour may be asked for any piece at all.
    pub(super) fn may_request_any(&self, class: PeerClass) -> bool {
        self.probe.is_due || !self.is_mixed || class.is_near || self.may_begin(class) || self.site_fetches.has_own()
    }

    /// Whether pieces are started with a far neighbour. What a seed reveals it reveals to this node alone.
    fn may_begin(&self, class: PeerClass) -> bool {
        self.is_fetcher || (class.is_seed && self.uses_seeds)
    }

    /// Whether a neighbour is asked for a piece that `near` near neighbours have.
    pub(super) fn may_request(&self, class: PeerClass, piece: u32, near: u32) -> Result<(), SkipReason> {
        if self.probe.is_due { Ok(()) } else { self.check_rules(class, piece, near) }
    }

    /// The same without the exception for measurements.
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

    /// A piece is started with a neighbour. One that only serves to measure it is not finished there.
    pub(super) fn on_begin(&mut self, class: PeerClass, piece: u32, near: u32) {
        if self.is_shared_link(class) && self.check_rules(class, piece, near).is_ok() {
            self.site_fetches.begin(piece);
        }
    }

    /// A block of a piece was requested from a neighbour.
    pub(super) fn on_request(&mut self, class: PeerClass, piece: u32, near: u32, now_ms: u64) {
        if self.probe.is_due && class.is_far() && self.check_rules(class, piece, near).is_err() {
            let interval_ms = self.probe.interval_ms * 2;
            self.probe = RateProbe { is_due: false, next_ms: now_ms + interval_ms, interval_ms };
        }
    }

    /// Whether a neighbour is reached over the link that this site shares. It may be thin, so little is in flight.
    pub(super) fn is_shared_link(&self, class: PeerClass) -> bool {
        self.is_mixed && class.is_far()
    }
}
