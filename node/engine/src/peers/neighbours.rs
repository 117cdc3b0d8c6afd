//! The degree of a node (its number of sessions), and its choice of neighbours.
//!
//! Each node dials a few random peers, and accepts about as many. If more connect, it prunes some sessions. So ten
//! thousand nodes can join through one seed that has capacity for a few.
//!
//! An attacker must not be able to surround a node with its own machines (an eclipse attack). So a node never prunes
//! outbound sessions to free a slot, it replaces a few peers over time, and it prunes guests, whose identities are
//! free, before members.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use updraft_protocol::members::MemberRole;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{ControlMessage, site_hash};

use super::{KnownPeer, PeerManager, PeerSession};
use crate::io::addresses::is_near;
use crate::io::{Effect, SwarmEffect};

/// Target number of outbound sessions. On average a node has the same number of inbound sessions.
const TARGET_OUTBOUND: usize = 6;
/// Minimum number of outbound sessions, however many peers dial this node. An attacker that takes every slot by
/// connecting first must not isolate the node.
const MIN_OUTBOUND: usize = 4;
/// Number of sessions below which a node dials more peers, after waiting a moment for inbound sessions.
const LOW_DEGREE: usize = 10;
/// Number of sessions from which on [`MIN_OUTBOUND`] outbound sessions are enough.
const TARGET_DEGREE: usize = 12;
/// Number of sessions above which a node closes some. Every session costs both ends memory, and a message for each
/// piece.
const HIGH_DEGREE: usize = 16;
/// Divisor of a seed's session limit that gives the number of sessions above which the seed closes some. The remaining
/// slots are for newcomers.
const SEED_LIMIT_DIVISOR: usize = 2;
/// Number of sessions below which a node dials even peers that closed their session with it as surplus.
const CRITICAL_DEGREE: usize = 3;
/// Maximum number of concurrent dials that are younger than [`DIAL_GRACE_MS`]. Bounds half-open connections, and the
/// dials that one message about many peers can cause.
const MAX_DIALS: usize = 8;
/// Time after which a pending dial, direct or by hole punching, stops occupying a dial slot, so that another peer is
/// dialled.
const DIAL_GRACE_MS: u64 = 2_000;
/// Time after which a dial without a result is abandoned.
const DIAL_DEADLINE_MS: u64 = 30_000;
/// Delay before a dial is tried again that the rate limit on unverified addresses prevented.
const UNVERIFIED_RETRY_MS: u64 = 500;
/// Range of the time for which a node with few neighbours waits for inbound sessions before it dials more peers.
const SETTLE_DELAY_MS: (u64, u64) = (1_000, 2_000);
/// Grace period in which a new neighbour is not pruned: it came to find other peers, and needs time for that.
const PRUNE_GRACE_MS: u64 = 10_000;
/// Grace period in which a new neighbour is not pruned while this node is over its session limit. Long enough for two
/// dials and a round trip.
const OVERLOAD_GRACE_MS: u64 = 500;
/// Grace period before pruning a neighbour that has sent no hello, while the node is over its session limit.
const NO_HELLO_GRACE_MS: u64 = 2_000;
/// Number of oldest sessions that are not pruned under overload, at most a quarter of the slots. Each wave of newcomers
/// learns of these peers, and so finds the earlier waves.
const PROTECTED_SESSIONS: usize = 4;
/// Time after a block for which a transfer counts as active, to bridge the gaps between blocks.
const TRANSFER_GRACE_MS: u64 = 2_000;
/// Range of the backoff before dialling a peer whose session either side closed as surplus (pruned).
const PRUNE_BACKOFF_MS: (u64, u64) = (180_000, 360_000);
/// Backoff before dialling a pruned peer while this node has fewer than [`CRITICAL_DEGREE`] sessions.
const CRITICAL_BACKOFF_MS: u64 = 2_000;
/// Range of the interval at which a node replaces one neighbour with a newly dialled peer.
const ROTATE_INTERVAL_MS: (u64, u64) = (300_000, 900_000);
/// The odds (one in this many) that a neighbour is replaced with a bootstrap peer, if no bootstrap peer is connected.
/// Partitions of a fleet that know nothing of each other meet at the bootstrap peers. Higher odds would let a large
/// fleet overload them.
const BOOTSTRAP_ODDS: u32 = 8;

/// Current use of a session, which decides whether it may be pruned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SessionUse {
    /// The session is unused at the moment.
    Idle,
    /// Blocks are in flight, but other peers could send them.
    Busy,
    /// Closing the session would lose work.
    Essential,
}

/// Limits and timers that control the number of neighbours.
#[derive(Debug)]
pub(super) struct DegreeControl {
    /// Number of sessions above which some are pruned.
    high: usize,
    /// Session limit, above which the node is overloaded.
    max: usize,
    /// Time at which a node with few neighbours dials more; `None` while it has enough.
    top_up_at_ms: Option<u64>,
    /// Earliest time at which any known peer can be due for a dial. The known peers are not scanned before then.
    scan_at_ms: u64,
    /// Time of the next replacement of a neighbour; 0 before the first tick.
    rotate_at_ms: u64,
    /// The peer that was dialled to replace a neighbour; `None` if no replacement is in progress.
    replacement: Option<PeerId>,
}

impl Default for DegreeControl {
    fn default() -> Self {
        let high = HIGH_DEGREE;
        let max = HIGH_DEGREE;
        Self { high, max, top_up_at_ms: None, scan_at_ms: 0, rotate_at_ms: 0, replacement: None }
    }
}

impl DegreeControl {
    /// Makes the next [`PeerManager::dial_due`] scan the known peers, because the candidates changed.
    pub(super) fn rescan(&mut self) {
        self.scan_at_ms = 0;
    }
}

impl KnownPeer {
    /// Earliest time at which the peer may be dialled. `is_critical` means that this node has very few sessions, which
    /// shortens the backoff after pruning.
    pub(super) fn due_ms(&self, is_critical: bool) -> u64 {
        let pruned_ms = match self.pruned {
            Some((since_ms, _)) if is_critical => since_ms + CRITICAL_BACKOFF_MS,
            Some((_, until_ms)) => until_ms,
            None => 0,
        };
        self.next_dial_ms.max(self.penalty_until_ms).max(pruned_ms)
    }
}

impl PeerManager {
    /// Sets the session limit to `max`. A seed keeps more sessions than a peer before it prunes, because newcomers dial
    /// the seed first.
    pub(crate) fn set_limits(&mut self, max: usize, is_seed: bool) {
        let max = max.max(1);
        let high = if is_seed { HIGH_DEGREE.max(max / SEED_LIMIT_DIVISOR) } else { HIGH_DEGREE };
        self.degree.max = max;
        self.degree.high = high.min(max);
    }

    /// A new random generator, for use while parts of `self` are borrowed.
    fn fork_rng(&mut self) -> SmallRng {
        SmallRng::seed_from_u64(self.rng.random())
    }

    /// Whether a neighbour is at this node's site. If both have a site name, the names decide; otherwise the addresses
    /// do.
    pub(crate) fn is_near(&self, peer: &PeerId, site: Option<&str>) -> bool {
        let Some(session) = self.sessions.get(peer) else { return false };
        match (site, session.hello.as_ref().and_then(|hello| hello.site)) {
            (Some(site), Some(mark)) => site_hash(site, peer) == mark,
            _ => is_near(&session.address, &self.own_ips),
        }
    }

    fn outbound(&self) -> usize {
        self.sessions.values().filter(|session| session.outbound).count()
    }

    /// Whether this node has reached its session limit.
    pub(super) fn is_full(&self) -> bool {
        self.sessions.len() >= self.degree.max
    }

    /// Number of peers to dial now.
    fn dial_slots(&mut self, now_ms: u64) -> usize {
        let dialing = self.dialing.values().filter(|since_ms| now_ms < **since_ms + DIAL_GRACE_MS).count();
        let total = self.sessions.len() + dialing;
        let low = LOW_DEGREE.min(self.degree.max);
        let is_low = if total < low {
            let wait_ms = self.rng.random_range(SETTLE_DELAY_MS.0..=SETTLE_DELAY_MS.1);
            now_ms >= *self.degree.top_up_at_ms.get_or_insert(now_ms + wait_ms)
        } else {
            self.degree.top_up_at_ms = None;
            false
        };
        let target = if total < TARGET_DEGREE { TARGET_OUTBOUND } else { MIN_OUTBOUND }.min(self.degree.max);
        let slots = target.saturating_sub(self.outbound() + dialing);
        let slots = if is_low { slots.max(low - total) } else { slots };
        slots.min(MAX_DIALS.saturating_sub(dialing))
    }

    /// Dials peers that are due. Called with every tick and after every message that names peers.
    pub(crate) fn dial_due(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let before = self.dialing.len();
        self.dialing.retain(|_, since_ms| now_ms.saturating_sub(*since_ms) <= DIAL_DEADLINE_MS);
        if self.dialing.len() < before {
            self.degree.rescan();
        }
        let mut slots = self.dial_slots(now_ms);
        if slots > 0 && now_ms >= self.degree.scan_at_ms {
            let (order, next_ms) = self.dial_order(now_ms);
            let mut order = order.into_iter();
            let mut waits = false;
            // A peer whose addresses may not be dialled yet stays due. So the next dial goes to the first peer in the
            // order, not to the one that happens to be checked at the right moment.
            while slots > 0
                && let Some(peer) = order.next()
            {
                let is_dialled = self.dial(peer, now_ms, effects);
                slots -= usize::from(is_dialled);
                waits |= !is_dialled;
            }
            if order.len() == 0 {
                self.degree.scan_at_ms = if waits { next_ms.min(now_ms + UNVERIFIED_RETRY_MS) } else { next_ms };
            }
        }
    }

    /// Dials a peer, if it has an address that may be dialled now. Returns whether the dial was started.
    pub(super) fn dial(&mut self, peer: PeerId, now_ms: u64, effects: &mut Vec<Effect>) -> bool {
        let Some(known) = self.known.get(&peer) else { return false };
        let mut addresses = known.addresses.to_dial(&mut self.rng);
        addresses.retain(|address| !known.addresses.is_unverified(address) || self.unverified_dials.take(1, now_ms));
        if addresses.is_empty() {
            return false;
        }
        self.dialing.insert(peer.clone(), now_ms);
        self.punches.dialled(&peer, now_ms);
        effects.push(SwarmEffect::Dial { peer, addresses }.into());
        true
    }

    /// Peers that could be dialled, now or later.
    pub(super) fn candidates(&self) -> impl Iterator<Item = (&PeerId, &KnownPeer)> {
        self.known.iter().filter(|(peer, known)| {
            let has_address = !known.addresses.is_empty()
                && (!self.needs_grant || known.is_bootstrap || known.addresses.has_configured());
            let is_in_use = self.sessions.contains_key(*peer) || self.dialing.contains_key(*peer);
            has_address && !is_in_use && !self.banned.contains(*peer)
        })
    }

    /// The peers that are due for a dial, in dial order, and the time at which the next other peer becomes due.
    /// Bootstrap peers come first, then peers with the fewest failures. Reported peers are interleaved by reporter, so
    /// that a long list gives a reporter no more weight. Ties are broken at random, so that not all nodes of a fleet
    /// dial the same few peers.
    fn dial_order(&mut self, now_ms: u64) -> (Vec<PeerId>, u64) {
        let mut rng = self.fork_rng();
        let is_critical = self.sessions.len() < CRITICAL_DEGREE;
        let mut due: Vec<(&PeerId, &KnownPeer)> = Vec::new();
        let mut next_ms = u64::MAX;
        for (peer, known) in self.candidates() {
            let due_ms = known.due_ms(is_critical);
            if now_ms >= due_ms {
                due.push((peer, known));
            } else {
                next_ms = next_ms.min(due_ms);
            }
        }
        due.shuffle(&mut rng);
        let mut reporters: BTreeMap<(&PeerId, u32), usize> = BTreeMap::new();
        due.sort_by_cached_key(|(_, known)| {
            let round = known.reported_by.as_ref().map_or(0, |reporter| {
                let count = reporters.entry((reporter, known.failures)).or_default();
                *count += 1;
                *count - 1
            });
            // Draw again: after the shuffle alone, a neighbour that reported many peers would nearly always lead its
            // round.
            (!known.is_bootstrap, known.failures, round, rng.random::<u32>())
        });
        (due.into_iter().map(|(peer, _)| peer.clone()).collect(), next_ms)
    }

    /// Closes sessions if there are more than needed, or if a neighbour was replaced. `usage` returns the current use
    /// of a session.
    pub(crate) fn prune(&mut self, now_ms: u64, usage: impl Fn(&PeerId) -> SessionUse, effects: &mut Vec<Effect>) {
        let is_active =
            |session: &PeerSession| session.last_block_ms.is_some_and(|block_ms| now_ms < block_ms + TRANSFER_GRACE_MS);
        let active: BTreeSet<PeerId> =
            self.sessions.iter().filter(|(_, session)| is_active(session)).map(|(peer, _)| peer.clone()).collect();
        let usage = |peer: &PeerId| if active.contains(peer) { usage(peer).max(SessionUse::Busy) } else { usage(peer) };
        let mut leaving = self.pick_surplus(now_ms, &usage);
        if leaving.is_empty() {
            leaving.extend(self.pick_replaced(&usage));
        }
        for peer in leaving {
            self.on_pruned(&peer, now_ms);
            let message = ControlMessage::Goodbye { reason: "this node has enough neighbours".to_owned() };
            effects.push(SwarmEffect::Control { peer: peer.clone(), message }.into());
            effects.push(SwarmEffect::Disconnect { peer }.into());
        }
    }

    fn pick_surplus(&mut self, now_ms: u64, usage: &impl Fn(&PeerId) -> SessionUse) -> Vec<PeerId> {
        let total = self.sessions.len();
        let surplus = total.saturating_sub(self.degree.high);
        if surplus == 0 {
            return Vec::new();
        }
        // Under overload, the next newcomer needs the slot more than a peer that was already served.
        let overloaded = total > self.degree.max;
        let grace_ms = if overloaded { OVERLOAD_GRACE_MS } else { PRUNE_GRACE_MS };
        let served = self.sessions.iter().filter(|(_, session)| overloaded && session.sent_peers);
        let mut protected: Vec<(u64, &PeerId)> = served.map(|(peer, session)| (session.since_ms, peer)).collect();
        protected.sort_unstable();
        protected.truncate(PROTECTED_SESSIONS.min(self.degree.max / 4));
        let candidates = self
            .sessions
            .iter()
            .filter(|(peer, session)| !protected.contains(&(session.since_ms, *peer)))
            .filter(|(peer, session)| {
                let age_ms = now_ms.saturating_sub(session.since_ms);
                // A peer that sends no hello must not hold a slot that others wait for.
                let served = session.sent_peers || (overloaded && age_ms >= NO_HELLO_GRACE_MS);
                !session.outbound && served && age_ms >= grace_ms && !self.is_bootstrap(peer)
            })
            .map(|(peer, session)| (session.member.role != MemberRole::Guest, usage(peer), peer.clone()))
            .filter(|(_, usage, _)| *usage == SessionUse::Idle || (overloaded && *usage == SessionUse::Busy));
        let mut candidates: Vec<(bool, SessionUse, PeerId)> = candidates.collect();
        candidates.shuffle(&mut self.rng);
        candidates.sort_by_key(|(is_member, usage, _)| (*is_member, *usage));
        // Prune gradually: each pruned peer may have to find another neighbour.
        let max = if overloaded { total - self.degree.max } else { surplus.div_ceil(16) };
        candidates.into_iter().take(max).map(|(.., peer)| peer).collect()
    }

    /// The neighbour to prune because its replacement is now connected.
    fn pick_replaced(&mut self, usage: &impl Fn(&PeerId) -> SessionUse) -> Option<PeerId> {
        let replacement = self.degree.replacement.clone().filter(|peer| self.is_ready(peer))?;
        self.degree.replacement = None;
        if self.sessions.len() <= LOW_DEGREE {
            return None;
        }
        let mut rng = self.fork_rng();
        let old = self.sessions.iter().filter(|(peer, session)| {
            session.outbound && **peer != replacement && usage(peer) == SessionUse::Idle && !self.is_bootstrap(peer)
        });
        old.map(|(peer, _)| peer).choose(&mut rng).cloned()
    }

    /// Starts the dial backoff for a peer after either side closed the session because it has enough neighbours.
    pub(crate) fn on_pruned(&mut self, peer: &PeerId, now_ms: u64) {
        let until_ms = now_ms + self.rng.random_range(PRUNE_BACKOFF_MS.0..=PRUNE_BACKOFF_MS.1);
        if let Some(known) = self.known.get_mut(peer) {
            known.pruned = Some((now_ms, until_ms));
        }
    }

    /// Whether the last session with a peer was closed on purpose, with a goodbye message, because either side had
    /// enough neighbours.
    pub(crate) fn is_pruned(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.pruned.is_some())
    }

    /// Dials the bootstrap peers unless a seed is already a neighbour, because a release can be pushed only to a seed.
    /// Returns whether any peer was dialled.
    pub(crate) fn dial_seeds(&mut self, now_ms: u64, effects: &mut Vec<Effect>) -> bool {
        if self.sessions.keys().any(|peer| self.is_seed(peer)) {
            return false;
        }
        let is_due = |known: &KnownPeer| known.is_bootstrap && now_ms >= known.due_ms(true);
        let due: Vec<PeerId> =
            self.candidates().filter(|(_, known)| is_due(known)).map(|(peer, _)| peer.clone()).collect();
        let mut is_any = false;
        for peer in due {
            is_any |= self.dial(peer, now_ms, effects);
        }
        is_any
    }

    /// Dials those of `peers` that are due, even if this node has enough neighbours.
    pub(crate) fn dial_among(&mut self, peers: &BTreeSet<PeerId>, now_ms: u64, effects: &mut Vec<Effect>) {
        let pending = self.dialing.values().filter(|since_ms| now_ms < **since_ms + DIAL_GRACE_MS).count();
        let due = self.dial_order(now_ms).0.into_iter().filter(|peer| peers.contains(peer));
        for peer in due.take(MAX_DIALS.saturating_sub(pending)) {
            self.dial(peer, now_ms, effects);
        }
    }

    /// Dials a new peer every few minutes, to replace a neighbour that this node dialled earlier.
    pub(crate) fn rotate(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let first = self.degree.rotate_at_ms == 0;
        if now_ms < self.degree.rotate_at_ms {
            return;
        }
        self.degree.rotate_at_ms = now_ms + self.rng.random_range(ROTATE_INTERVAL_MS.0..=ROTATE_INTERVAL_MS.1);
        if first || self.sessions.len() < LOW_DEGREE {
            return;
        }
        let mut rng = self.fork_rng();
        let due = || self.candidates().filter(|(_, known)| known.failures == 0 && now_ms >= known.due_ms(false));
        let has_bootstrap = self.sessions.keys().any(|peer| self.is_bootstrap(peer));
        let bootstrap = !has_bootstrap && rng.random_ratio(1, BOOTSTRAP_ODDS);
        let chosen = due().filter(|(_, known)| known.is_bootstrap == bootstrap).choose(&mut rng);
        if let Some(peer) = chosen.map(|(peer, _)| peer.clone()) {
            self.degree.replacement = Some(peer.clone());
            self.dial(peer, now_ms, effects);
        }
    }
}
