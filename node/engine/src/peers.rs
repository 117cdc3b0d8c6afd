//! Peers: who is connected, who is known, and whom to dial next.
//!
//! | file | about |
//! |---|---|
//! | `peers/session.rs` | what is known of one connected peer, and what it may ask for |
//! | `peers/discovery.rs` | how peers and their addresses become known |
//! | `peers/addresses.rs` | the addresses of one peer, and who reported them |
//! | `peers/reachability.rs` | how others reach this node |
//! | `peers/neighbours.rs` | how many sessions there are, and with whom |
//! | `peers/exchange.rs` | which peers are told of each other |
//! | `peers/introductions.rs` | how peers behind routers reach each other |
//! | `peers/back_off.rs` | pauses after failed dials |
//! | `peers/bans.rs` | peers that are refused |

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::members::{Member, Refusal, Standing};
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

/// Peers that dialled this node and are written to disk for the next start. Bounds what a stream of visitors costs the disk.
const SAVE_RATE: TokenRate = TokenRate { per_second: 2, burst: 64 };
/// To write a neighbour down takes as much of what it may tell as so many peers.
const SAVE_COST: u64 = 16;
/// Addresses that are dialled although only others said that a peer is there: enough for a newcomer to find its neighbours at
/// once. Bounds what false addresses make a node do to a third party.
const UNVERIFIED_DIAL_RATE: TokenRate = TokenRate { per_second: 4, burst: 64 };

#[cfg(test)]
mod tests;

/// Peers remembered. Bounds what peer exchange and visitors can fill.
const MAX_KNOWN: usize = 1_024;
/// Peers never reached that one neighbour may have told of. Bounds its share of the memory above, so
/// that inventing peers crowds out nobody else's word.
const MAX_UNVERIFIED: usize = 64;
/// A session without a hello is ended after this.
const HELLO_DEADLINE_MS: u64 = 10_000;
/// Failed dials after which a peer that nobody vouches for is forgotten.
const MAX_FAILURES: u32 = 12;
/// Least and most milliseconds before a peer that is named by itself is dialled: it is a newcomer, told
/// of us as well and in greater need, so that it dials first and the two do not meet half way.
const NEWCOMER_DELAY_MS: (u64, u64) = (300, 800);

/// Neighbours that are remembered of those that told of a peer.
const MAX_REPORTERS: usize = 4;

/// Starts that are remembered of one peer id, to notice that two running machines share it.
const MAX_INSTANCES: usize = 16;

/// A node that has known the teller for less than this is a newcomer itself.
const NEWCOMER_PERIOD_MS: u64 = 2_000;

#[derive(Debug, Default)]
struct KnownPeer {
    addresses: PeerAddresses,
    failures: u32,
    next_dial_ms: u64,
    /// Not dialled before: it made too many faults.
    penalty_until_ms: u64,
    /// When a session with it ended because one side had enough neighbours, and until when it is let be.
    pruned: Option<(u64, u64)>,
    /// The ticket names it, or it proved that it is a seed.
    is_bootstrap: bool,
    /// What it was when it was here last.
    role: Option<Standing>,
    /// When there was a session with it last.
    seen_ms: Option<u64>,
    /// Who told of it; `None` once it was reached, or where it was found in another way.
    reported_by: Option<PeerId>,
    /// Private addresses that it told, although it is seen at another one. They are valid behind its router.
    private_addresses: Vec<String>,
    /// Who told of it, the last one first: probably neighbours of it.
    reporters: Vec<PeerId>,
    /// It did not let this node in when it was dialled last, or the other way round.
    has_refused: bool,
    /// Another peer that answered where this one was dialled last.
    replaced_by: Option<PeerId>,
    /// Numbers of the node's starts ([`Hello::instance`]), and where each was seen, the newest last.
    instances: Vec<(u64, String)>,
}

impl KnownPeer {
    /// A neighbour told of it.
    fn add_reporter(&mut self, reporter: &PeerId) {
        self.reporters.retain(|other| other != reporter);
        self.reporters.insert(0, reporter.clone());
        self.reporters.truncate(MAX_REPORTERS);
    }
}

/// All peers that a node knows of.
#[derive(Debug)]
pub(crate) struct PeerManager {
    me: PeerId,
    /// This node has a ticket and no grant yet: only a seed lets it in.
    needs_grant: bool,
    sessions: BTreeMap<PeerId, PeerSession>,
    known: BTreeMap<PeerId, KnownPeer>,
    /// Dials without an outcome yet, and since when.
    dialing: BTreeMap<PeerId, u64>,
    banned: BTreeSet<PeerId>,
    /// Where this node listens.
    own_ips: BTreeSet<IpAddr>,
    nat: NatState,
    unverified_dials: TokenBucket,
    punches: HolePunches,
    saves: TokenBucket,
    degree: DegreeControl,
    /// When a neighbour is told of a few others next; 0 before the first look.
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

    /// Notes the start that a peer speaks of. If that start was seen before and another one since, two running machines have
    /// this peer id: returns where the other one is. Two seeds both keep their identity, so both are told. Any other node that
    /// is told takes a new identity, so its start is forgotten.
    pub(crate) fn detect_duplicate(&mut self, peer: &PeerId, instance: u64) -> Option<String> {
        let (known, session) = (self.known.get_mut(peer)?, self.sessions.get(peer)?);
        let (last, other) = known.instances.last().cloned().unzip();
        if last == Some(instance) {
            return None;
        }
        let before = known.instances.len();
        known.instances.retain(|(seen, _)| *seen != instance);
        let is_back = known.instances.len() < before;
        if !is_back || session.member.standing == Standing::Seed {
            if known.instances.len() == MAX_INSTANCES {
                known.instances.remove(0);
            }
            known.instances.push((instance, session.describe()));
        }
        other.filter(|_| is_back)
    }

    /// What this node is, and whether it can show that. A member that cannot yet dials only the peers of its ticket.
    pub(crate) fn set_own_role(&mut self, role: Standing, has_grant: bool) {
        self.needs_grant = role != Standing::Guest && !has_grant;
        self.degree.rescan();
    }

    /// This node has another grant: who refused it may let it in now.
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
        let punch = self.punches.connected(peer);
        let is_punched = punch.is_some();
        self.record_session(&address, outbound, is_punched);
        // What a peer has brought about by an introduction is not this node's choice.
        let outbound = outbound && (was_dialled || punch != Some(false));
        // Where there is no room at all, the session alone knows of it.
        if self.known.contains_key(peer) || self.free_slot() {
            let known = self.known.entry(peer.clone()).or_default();
            known.failures = 0;
            known.reported_by = None;
            known.replaced_by = None;
            known.pruned = None;
            known.seen_ms = Some(now_ms);
            known.role = Some(member.standing);
            known.is_bootstrap |= member.standing == Standing::Seed;
            // After an introduction, the router at this address accepts only this node: others must not be sent there.
            if outbound && !is_punched {
                known.addresses.add_own(&address);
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

    /// A peer answered, and it or this node did not let the other one in. In most cases a person has to change something
    /// first, so the next dial waits.
    pub(crate) fn refused(&mut self, peer: &PeerId, refusal: Refusal, now_ms: u64) {
        self.dial_failed(peer, now_ms);
        self.punches.refused(peer);
        let Some(known) = self.known.get_mut(peer) else { return };
        known.has_refused = true;
        known.next_dial_ms = now_ms + refusal_backoff_ms(refusal, known.is_bootstrap, &mut self.rng);
        if known.failures > MAX_FAILURES && !known.is_bootstrap {
            self.known.remove(peer);
        }
    }

    /// Takes a peer's hello. `Err` is the reason to part.
    pub(crate) fn on_hello(&mut self, peer: &PeerId, hello: Hello) -> Result<(), String> {
        let Some(session) = self.sessions.get_mut(peer) else { return Err("there is no session".to_owned()) };
        if session.hello.is_some() {
            return Err("it said hello twice".to_owned());
        }
        session.hello = Some(hello);
        Ok(())
    }

    /// The peer now has this head.
    pub(crate) fn on_head(&mut self, peer: &PeerId, root_version: u64, timestamp_version: u64) {
        if let Some(hello) = self.sessions.get_mut(peer).and_then(|session| session.hello.as_mut()) {
            // Under a new root, the timestamp versions may start anew.
            let newest = (hello.root_version, hello.timestamp_version).max((root_version, timestamp_version));
            (hello.root_version, hello.timestamp_version) = newest;
        }
    }

    /// Whether the peer said that it checks with root `version` or a newer one.
    pub(crate) fn claims_root(&self, peer: &PeerId, version: u64) -> bool {
        let hello = self.sessions.get(peer).and_then(|session| session.hello.as_ref());
        hello.is_some_and(|hello| hello.root_version >= version)
    }

    /// Whether a peer that claims root `version` is to be asked for it (again). Notes that it is. A
    /// claim costs its sender nothing, so it must not cost us a request each time.
    pub(crate) fn try_request_root(&mut self, peer: &PeerId, version: u64, now_ms: u64) -> bool {
        self.sessions.get_mut(peer).is_some_and(|session| session.try_request_root(version, now_ms))
    }

    pub(crate) fn ban(&mut self, peer: &PeerId) {
        // What the ticket says of it is kept: it is dialled again once the ban is over.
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

    /// The versions of the signed metadata that each peer reports in a session that began at this time or later.
    pub(crate) fn claimed_versions(&self, since_ms: u64) -> BTreeMap<PeerId, HeadVersions> {
        let sessions = self.sessions.iter().filter(|(_, session)| session.since_ms >= since_ms);
        let hellos = sessions.filter_map(|(peer, session)| Some((peer, session.hello.as_ref()?)));
        let versions = |hello: &Hello| HeadVersions { root: hello.root_version, timestamp: hello.timestamp_version };
        hellos.map(|(peer, hello)| (peer.clone(), versions(hello))).collect()
    }

    /// Whether a dial to this peer failed and none has succeeded since, or it is not dialled at all.
    pub(crate) fn has_failed(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_none_or(|known| known.failures > 0)
    }

    /// The session, to be counted in.
    pub(crate) fn session_mut(&mut self, peer: &PeerId) -> Option<&mut PeerSession> {
        self.sessions.get_mut(peer)
    }

    /// A block came from a neighbour or went to it.
    pub(crate) fn on_block(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(session) = self.sessions.get_mut(peer) {
            session.last_block_ms = Some(now_ms);
        }
    }

    /// A session ended for its faults: the peer is not dialled for a while.
    pub(crate) fn penalise(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(known) = self.known.get_mut(peer) {
            known.penalty_until_ms = now_ms + MAX_BACKOFF_MS;
        }
    }

    /// Counts a fault; true once the peer has used up its credit.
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

    /// Peers whose hello was accepted.
    pub(crate) fn ready(&self) -> Vec<PeerId> {
        self.sessions.iter().filter(|(_, session)| session.hello.is_some()).map(|(peer, _)| peer.clone()).collect()
    }

    /// The same, the most trusted first: seeds, members, guests, and of each those that have been here longest.
    pub(crate) fn ready_by_trust(&self) -> Vec<PeerId> {
        let mut ready = self.ready();
        ready.sort_by_cached_key(|peer| {
            self.sessions.get(peer).map(|session| (session.member.standing, session.since_ms))
        });
        ready
    }

    pub(crate) fn is_ready(&self, peer: &PeerId) -> bool {
        self.sessions.get(peer).is_some_and(|session| session.hello.is_some())
    }

    /// Whether the ticket names it, or it proved that it is a seed.
    pub(crate) fn is_bootstrap(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.is_bootstrap)
    }

    /// What a connected peer is in the repository.
    pub(crate) fn member(&self, peer: &PeerId) -> Option<&Member> {
        self.sessions.get(peer).map(|session| &session.member)
    }

    /// Whether a peer is connected that is a seed.
    pub(crate) fn is_seed(&self, peer: &PeerId) -> bool {
        self.member(peer).is_some_and(|member| member.standing == Standing::Seed)
    }

    /// Dialable addresses of a peer.
    pub(crate) fn addresses(&self, peer: &PeerId) -> Vec<String> {
        self.known.get(peer).map(|known| known.addresses.all().cloned().collect()).unwrap_or_default()
    }

    /// What is to be written down about a neighbour, where that is new: each time costs a disk a write, and a
    /// fleet that joins at once would wait for them.
    pub(crate) fn addresses_to_save(&mut self, peer: &PeerId, now_ms: u64) -> Option<Vec<String>> {
        let verified = |known: &KnownPeer| known.addresses.verified().cloned().collect();
        let addresses: Vec<String> = self.known.get(peer).map(verified).unwrap_or_default();
        let session = self.sessions.get_mut(peer).filter(|session| session.saved != addresses)?;
        // A neighbour could say something else of itself all the time.
        if !session.records.take(SAVE_COST, now_ms) || (!session.outbound && !self.saves.take(1, now_ms)) {
            return None;
        }
        session.saved.clone_from(&addresses);
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Ends sessions without a hello.
    pub(crate) fn expire_handshakes(&self, now_ms: u64, effects: &mut Vec<Effect>) {
        let is_late = |session: &PeerSession| {
            session.hello.is_none() && now_ms.saturating_sub(session.since_ms) > HELLO_DEADLINE_MS
        };
        let late = self.sessions.iter().filter(|(_, session)| is_late(session));
        effects.extend(late.map(|(peer, _)| Effect::Swarm(SwarmEffect::Disconnect { peer: peer.clone() })));
    }
}
