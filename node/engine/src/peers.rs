//! Peer management: sessions, known peers, and the choice of peers to dial.
//!
//! | file | about |
//! |---|---|
//! | `peers/session.rs` | the state and rate limits of one connected peer |
//! | `peers/discovery.rs` | discovery of peers and their addresses |
//! | `peers/addresses.rs` | the addresses of one peer, and their sources |
//! | `peers/reachability.rs` | whether other nodes can reach this node |
//! | `peers/neighbours.rs` | the number of sessions, and the choice of neighbours |
//! | `peers/exchange.rs` | peer exchange (PEX) |
//! | `peers/hole_punching.rs` | NAT traversal |
//! | `peers/backoff.rs` | backoff after failed dials |
//! | `peers/bans.rs` | banned peers |

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::members::{Member, MemberRole, Refusal};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::Hello;

use self::addresses::PeerAddresses;
use self::backoff::{BASE_BACKOFF_MS, LOST_BACKOFF_MS, MAX_BACKOFF_MS, backoff_ms, refusal_backoff_ms};
use self::hole_punching::HolePunches;
use self::neighbours::DegreeControl;
pub(crate) use self::neighbours::SessionUse;
use self::reachability::NatState;
pub use self::session::PeerSession;
use crate::io::token_bucket::{TokenBucket, TokenRate};
use crate::io::{Effect, SwarmEffect};
use crate::metadata::startup_sync::HeadVersions;

mod addresses;
mod backoff;
pub mod bans;
mod discovery;
mod exchange;
pub mod hole_punching;
mod neighbours;
pub mod reachability;
mod session;

/// Rate at which inbound peers are saved for the next start. Bounds the disk writes that transient connections cause.
const SAVE_RATE: TokenRate = TokenRate { per_second: 2, burst: 64 };
/// Tokens that saving a neighbour's addresses takes from that neighbour's rate limit for peer records.
const SAVE_COST: u64 = 16;
/// Rate of dials to unverified addresses, which only third parties reported. The burst lets a newcomer find its
/// neighbours at once. Bounds the traffic that false addresses can direct at a victim.
const UNVERIFIED_DIAL_RATE: TokenRate = TokenRate { per_second: 4, burst: 64 };

#[cfg(test)]
mod tests;

/// Maximum number of peers that are remembered. Bounds the memory that peer exchange and transient connections can
/// fill.
const MAX_KNOWN: usize = 1_024;
/// Maximum number of known peers that one neighbour has reported and this node has not yet reached. Bounds the
/// neighbour's share of [`MAX_KNOWN`], so that invented peers do not crowd out the reports of others.
const MAX_UNVERIFIED: usize = 64;
/// Time after which a session without a hello is closed.
const HELLO_DEADLINE_MS: u64 = 10_000;
/// Number of failed dials after which a peer is forgotten, unless it is a bootstrap peer.
const MAX_FAILURES: u32 = 12;
/// Range of the delay before dialling a peer that was the only entry in a peer exchange message. Such a peer is a
/// newcomer that has learned of this node too, and needs neighbours more. The delay lets the newcomer dial first, which
/// avoids simultaneous dials.
const NEWCOMER_DELAY_MS: (u64, u64) = (300, 800);

/// Maximum number of neighbours that are remembered as having reported one peer.
const MAX_REPORTERS: usize = 4;

/// Maximum number of instances (process starts) that are remembered for one peer id, to detect a duplicate identity.
const MAX_INSTANCES: usize = 16;

/// Time for which this node counts as a newcomer itself, from the start of its session with the neighbour that reports
/// a peer.
const NEWCOMER_PERIOD_MS: u64 = 2_000;

#[derive(Debug, Default)]
struct KnownPeer {
    addresses: PeerAddresses,
    failures: u32,
    next_dial_ms: u64,
    /// End of the backoff after a session with too many faults.
    penalty_until_ms: u64,
    /// Start and end time of the dial backoff after a session with the peer was closed because one side had enough
    /// neighbours.
    pruned: Option<(u64, u64)>,
    /// The peer is a bootstrap peer: the ticket names it, or it proved to be a seed.
    is_bootstrap: bool,
    /// The peer's role in its last session.
    role: Option<MemberRole>,
    /// Time at which the peer last had a session with this node.
    seen_ms: Option<u64>,
    /// The neighbour that first reported the peer; `None` once this node has reached the peer, or if it discovered the
    /// peer in another way.
    reported_by: Option<PeerId>,
    /// Private addresses that the peer advertised although it is seen at a public address. They are valid only behind
    /// the peer's NAT.
    private_addresses: Vec<String>,
    /// Neighbours that reported the peer, the latest first. These neighbours are probably connected to the peer.
    reporters: Vec<PeerId>,
    /// Whether the last dial to the peer failed because either side refused to admit the other.
    has_refused: bool,
    /// Another peer that responded at this peer's address at the last dial.
    replaced_by: Option<PeerId>,
    /// The peer's instances ([`Hello::instance`]) and where each was seen, the newest last.
    instances: Vec<(u64, String)>,
    /// Instances that are clones, and have not been told so yet.
    clones: Vec<u64>,
}

impl KnownPeer {
    /// Records that a neighbour reported this peer.
    fn add_reporter(&mut self, reporter: &PeerId) {
        self.reporters.retain(|other| other != reporter);
        self.reporters.insert(0, reporter.clone());
        self.reporters.truncate(MAX_REPORTERS);
    }
}

/// All peers that a node knows, and its sessions with them.
#[derive(Debug)]
pub(crate) struct PeerManager {
    me: PeerId,
    /// Whether this node has a ticket but no grant yet, so that only a seed admits it.
    needs_grant: bool,
    sessions: BTreeMap<PeerId, PeerSession>,
    known: BTreeMap<PeerId, KnownPeer>,
    /// Pending dials, with their start times.
    dialing: BTreeMap<PeerId, u64>,
    banned: BTreeSet<PeerId>,
    /// IP addresses on which this node listens.
    own_ips: BTreeSet<IpAddr>,
    nat: NatState,
    unverified_dials: TokenBucket,
    punches: HolePunches,
    saves: TokenBucket,
    degree: DegreeControl,
    /// Time of the next peer exchange; 0 before the first tick.
    exchange_at_ms: u64,
    rng: SmallRng,
}

/// The peer id at the end of a multiaddress.
pub fn peer_of(address: &str) -> Option<PeerId> {
    address.rsplit_once("/p2p/").and_then(|(_, id)| id.parse().ok())
}

impl PeerManager {
    pub(crate) fn new(me: PeerId, rng: SmallRng) -> Self {
        Self {
            me,
            needs_grant: false,
            sessions: BTreeMap::new(),
            known: BTreeMap::new(),
            dialing: BTreeMap::new(),
            banned: BTreeSet::new(),
            own_ips: BTreeSet::new(),
            nat: NatState::default(),
            unverified_dials: TokenBucket::full(UNVERIFIED_DIAL_RATE, 0),
            punches: HolePunches::default(),
            saves: TokenBucket::full(SAVE_RATE, 0),
            degree: DegreeControl::default(),
            exchange_at_ms: 0,
            rng,
        }
    }

    /// Detects two running machines that share one peer id, and returns a description of the other machine, if any.
    /// `instance` identifies a process start and is recorded: an old instance that returns after a newer one reveals a
    /// duplicate. The newer one is the clone, and is reported once, when it connects again. Of two seeds, which keep
    /// their identity, the one that returns is reported.
    pub(crate) fn detect_duplicate(&mut self, peer: &PeerId, instance: u64) -> Option<String> {
        let known = self.known.get_mut(peer)?;
        let session = self.sessions.get(peer)?;
        let (last, other) = known.instances.last().cloned().unzip();
        if last == Some(instance) {
            return None;
        }
        let position = known.instances.iter().position(|(seen, _)| *seen == instance);
        let is_seed = session.member.role == MemberRole::Seed;
        if let Some(at) = known.clones.iter().position(|clone| *clone == instance) {
            known.clones.remove(at);
            return other;
        }
        if let Some(position) = position {
            let later: Vec<_> = known.instances.drain(position..).skip(1).collect();
            if is_seed {
                known.instances.extend(later);
            } else {
                known.clones.extend(later.into_iter().map(|(clone, _)| clone));
                known.clones.drain(..known.clones.len().saturating_sub(MAX_INSTANCES));
            }
        }
        if known.instances.len() == MAX_INSTANCES {
            known.instances.remove(0);
        }
        known.instances.push((instance, session.describe()));
        if position.is_some() && is_seed { other } else { None }
    }

    /// Sets this node's role, and whether it has a grant to prove it. A member without a grant dials only the peers of
    /// its ticket.
    pub(crate) fn set_own_role(&mut self, role: MemberRole, has_grant: bool) {
        self.needs_grant = role != MemberRole::Guest && !has_grant;
        self.degree.rescan();
    }

    /// Clears the dial backoff of peers that refused this node. Called when this node has a new grant, which those
    /// peers may accept.
    pub(crate) fn forget_refusals(&mut self) {
        for known in self.known.values_mut() {
            if std::mem::take(&mut known.has_refused) {
                known.next_dial_ms = 0;
            }
        }
        self.degree.rescan();
    }

    pub(crate) fn connected(&mut self, peer: &PeerId, address: String, outbound: bool, member: Member, now_ms: u64) {
        let was_dialled = self.dialing.remove(peer).is_some();
        let punch = self.punches.on_connected(peer);
        let is_punched = punch.is_some();
        self.record_session(&address, outbound, is_punched);
        // A connection that the peer initiated by hole punching is not this node's choice.
        let outbound = outbound && (was_dialled || punch != Some(false));
        // If the table is full, only the session records the peer.
        if self.known.contains_key(peer) || self.ensure_slot() {
            let known = self.known.entry(peer.clone()).or_default();
            known.failures = 0;
            known.reported_by = None;
            known.replaced_by = None;
            known.pruned = None;
            known.seen_ms = Some(now_ms);
            known.role = Some(member.role);
            known.is_bootstrap |= member.role == MemberRole::Seed;
            // After hole punching, the NAT at this address accepts only this node, so the address must not be shared.
            if outbound && !is_punched {
                known.addresses.add_verified(&address);
            }
        }
        let session = PeerSession::new(address, outbound, is_punched, member, now_ms);
        self.sessions.insert(peer.clone(), session);
    }

    pub(crate) fn disconnected(&mut self, peer: &PeerId, now_ms: u64) {
        self.dialing.remove(peer);
        let had_session = self.sessions.remove(peer).is_some();
        if let Some(known) = self.known.get_mut(peer) {
            known.next_dial_ms = now_ms + self.rng.random_range(0..=BASE_BACKOFF_MS);
            if had_session {
                known.seen_ms = Some(now_ms);
            }
        }
        self.degree.rescan();
    }

    pub(crate) fn dial_failed(&mut self, peer: &PeerId, now_ms: u64) {
        let is_isolated = self.sessions.is_empty();
        self.dialing.remove(peer);
        self.punches.dial_failed(peer, now_ms);
        self.degree.rescan();
        let Some(known) = self.known.get_mut(peer) else { return };
        known.failures = known.failures.saturating_add(1);
        let is_urgent = known.is_bootstrap || is_isolated;
        known.next_dial_ms = now_ms + backoff_ms(known.failures, is_urgent, &mut self.rng);
        if known.replaced_by.take().is_some_and(|other| self.sessions.contains_key(&other)) {
            known.next_dial_ms = now_ms + self.rng.random_range(LOST_BACKOFF_MS.0..=LOST_BACKOFF_MS.1);
        }
        if known.failures > MAX_FAILURES && !known.is_bootstrap && !is_isolated {
            self.known.remove(peer);
        }
    }

    /// Handles a dial that failed because either side refused to admit the other. An operator usually has to change
    /// something first, so the backoff is long.
    pub(crate) fn on_refused(&mut self, peer: &PeerId, refusal: Refusal, now_ms: u64) {
        self.dial_failed(peer, now_ms);
        self.punches.on_refused(peer);
        let Some(known) = self.known.get_mut(peer) else { return };
        known.has_refused = true;
        known.next_dial_ms = now_ms + refusal_backoff_ms(refusal, known.is_bootstrap, &mut self.rng);
        if known.failures > MAX_FAILURES && !known.is_bootstrap {
            self.known.remove(peer);
        }
    }

    /// Records a peer's hello.
    ///
    /// # Errors
    ///
    /// If there is no session, or the peer has already sent a hello. The text is the reason to disconnect.
    pub(crate) fn on_hello(&mut self, peer: &PeerId, hello: Hello) -> Result<(), String> {
        let Some(session) = self.sessions.get_mut(peer) else { return Err("there is no session".to_owned()) };
        if session.hello.is_some() {
            return Err("it sent hello twice".to_owned());
        }
        session.hello = Some(hello);
        Ok(())
    }

    /// Records the versions of the head that the peer now has.
    pub(crate) fn on_head(&mut self, peer: &PeerId, root_version: u64, timestamp_version: u64) {
        if let Some(hello) = self.sessions.get_mut(peer).and_then(|session| session.hello.as_mut()) {
            // Under a new root, the timestamp versions may start anew.
            let newest = (hello.root_version, hello.timestamp_version).max((root_version, timestamp_version));
            (hello.root_version, hello.timestamp_version) = newest;
        }
    }

    /// Whether the peer claims to have root `version` or a newer one.
    pub(crate) fn claims_root(&self, peer: &PeerId, version: u64) -> bool {
        let hello = self.sessions.get(peer).and_then(|session| session.hello.as_ref());
        hello.is_some_and(|hello| hello.root_version >= version)
    }

    /// Returns true, and records the request, if root `version` may be requested from `peer` now. Requests are
    /// rate-limited, because a peer can claim to have a new root at no cost.
    pub(crate) fn try_request_root(&mut self, peer: &PeerId, version: u64, now_ms: u64) -> bool {
        self.sessions.get_mut(peer).is_some_and(|session| session.try_request_root(version, now_ms))
    }

    pub(crate) fn ban(&mut self, peer: &PeerId) {
        // A bootstrap peer stays known, so that it is dialled again when the ban ends.
        if self.known.get(peer).is_some_and(|known| !known.is_bootstrap) {
            self.known.remove(peer);
        }
        self.banned.insert(peer.clone());
    }

    pub(crate) fn unban(&mut self, peer: &PeerId) {
        self.banned.remove(peer);
        self.degree.rescan();
    }

    pub(crate) fn is_banned(&self, peer: &PeerId) -> bool {
        self.banned.contains(peer)
    }

    /// The metadata versions that each connected peer claims to have. Only sessions that began at `since_ms` or later
    /// are included.
    pub(crate) fn claimed_versions(&self, since_ms: u64) -> BTreeMap<PeerId, HeadVersions> {
        let sessions = self.sessions.iter().filter(|(_, session)| session.since_ms >= since_ms);
        let hellos = sessions.filter_map(|(peer, session)| Some((peer, session.hello.as_ref()?)));
        let versions = |hello: &Hello| HeadVersions { root: hello.root_version, timestamp: hello.timestamp_version };
        hellos.map(|(peer, hello)| (peer.clone(), versions(hello))).collect()
    }

    /// Whether the last dial to this peer failed, or the peer is unknown and so never dialled.
    pub(crate) fn has_failed(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_none_or(|known| known.failures > 0)
    }

    /// The session with a peer, for updating its counters and rate limits.
    pub(crate) fn session_mut(&mut self, peer: &PeerId) -> Option<&mut PeerSession> {
        self.sessions.get_mut(peer)
    }

    /// Records that a block was sent to or received from a neighbour.
    pub(crate) fn on_block(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(session) = self.sessions.get_mut(peer) {
            session.last_block_ms = Some(now_ms);
        }
    }

    /// Suspends dials to a peer whose session was closed for too many faults.
    pub(crate) fn penalise(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(known) = self.known.get_mut(peer) {
            known.penalty_until_ms = now_ms + MAX_BACKOFF_MS;
        }
    }

    /// Counts a fault in the session with `peer`. Returns true once the session has `max` faults.
    pub(crate) fn count_fault(&mut self, peer: &PeerId, max: u32) -> bool {
        self.sessions.get_mut(peer).is_some_and(|session| {
            session.faults += 1;
            session.faults >= max
        })
    }

    pub(crate) fn sessions(&self) -> &BTreeMap<PeerId, PeerSession> {
        &self.sessions
    }

    /// Peers that had a session with this node since its start.
    pub(crate) fn seen_peers(&self) -> Vec<PeerId> {
        self.known.iter().filter(|(_, known)| known.seen_ms.is_some()).map(|(peer, _)| peer.clone()).collect()
    }

    /// The connected peers whose hello was accepted.
    pub(crate) fn ready(&self) -> Vec<PeerId> {
        self.sessions.iter().filter(|(_, session)| session.hello.is_some()).map(|(peer, _)| peer.clone()).collect()
    }

    /// The connected peers whose hello was accepted, the most trusted first: seeds, members, then guests, and within
    /// each role the oldest session first.
    pub(crate) fn ready_by_trust(&self) -> Vec<PeerId> {
        let mut ready = self.ready();
        ready.sort_by_cached_key(|peer| self.sessions.get(peer).map(|session| (session.member.role, session.since_ms)));
        ready
    }

    pub(crate) fn is_ready(&self, peer: &PeerId) -> bool {
        self.sessions.get(peer).is_some_and(|session| session.hello.is_some())
    }

    /// Whether `peer` is a bootstrap peer: one that this node's ticket lists, or that proved to be a seed.
    pub(crate) fn is_bootstrap(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.is_bootstrap)
    }

    /// The proven role and grant of a peer; `None` if the peer is not connected.
    pub(crate) fn member(&self, peer: &PeerId) -> Option<&Member> {
        self.sessions.get(peer).map(|session| &session.member)
    }

    /// Whether the peer is a connected seed.
    pub(crate) fn is_seed(&self, peer: &PeerId) -> bool {
        self.member(peer).is_some_and(|member| member.role == MemberRole::Seed)
    }

    /// Dialable addresses of a peer.
    pub(crate) fn addresses(&self, peer: &PeerId) -> Vec<String> {
        self.known.get(peer).map(|known| known.addresses.all().cloned().collect()).unwrap_or_default()
    }

    /// A neighbour's verified addresses, if they have changed and may be saved now; otherwise `None`. Saves are
    /// rate-limited: each costs a disk write, which would hold up a fleet that joins all at once.
    pub(crate) fn addresses_to_save(&mut self, peer: &PeerId, now_ms: u64) -> Option<Vec<String>> {
        let verified = |known: &KnownPeer| known.addresses.verified().cloned().collect();
        let addresses: Vec<String> = self.known.get(peer).map(verified).unwrap_or_default();
        let session = self.sessions.get_mut(peer).filter(|session| session.saved_addresses != addresses)?;
        // A neighbour could advertise new addresses all the time.
        if !session.record_limit.take(SAVE_COST, now_ms) || (!session.outbound && !self.saves.take(1, now_ms)) {
            return None;
        }
        session.saved_addresses.clone_from(&addresses);
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Closes sessions whose hello is overdue.
    pub(crate) fn expire_handshakes(&self, now_ms: u64, effects: &mut Vec<Effect>) {
        let is_late = |session: &PeerSession| {
            session.hello.is_none() && now_ms.saturating_sub(session.since_ms) > HELLO_DEADLINE_MS
        };
        let late = self.sessions.iter().filter(|(_, session)| is_late(session));
        effects.extend(late.map(|(peer, _)| Effect::Swarm(SwarmEffect::Disconnect { peer: peer.clone() })));
    }
}
