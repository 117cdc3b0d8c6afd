//! Peer exchange (PEX): nodes share the addresses of their peers.
//!
//! Only peers that were reached are shared, with addresses that are valid for the receiver. They are chosen at random.
//! Members and guests do not learn of each other.

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use updraft_protocol::limits::{MAX_EXCHANGED_PEERS, MAX_PEER_ADDRESSES};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{ControlMessage, PeerRecord};

use super::{KnownPeer, PeerManager, PeerSession};
use crate::io::{Effect, SwarmEffect, scope};

/// Maximum number of peer records sent to a peer that dialled this node. A newcomer finds its neighbours among these
/// records.
const NEWCOMER_RECORDS: usize = 24;
/// Maximum number of peer records sent in a periodic exchange, or to a peer that this node dialled. Such a peer was
/// online first, and needs few records.
const ROUTINE_RECORDS: usize = 6;
/// Number of neighbours to which a newcomer is advertised, so that established peers also dial and are not only
/// dialled.
const FANOUT: usize = 4;
/// Range of the interval between two peer exchange messages, each to one neighbour. These messages cost an idle node
/// some ten bytes a second.
const EXCHANGE_INTERVAL_MS: (u64, u64) = (60_000, 120_000);
/// Time without being seen after which a peer is no longer shared in peer exchange, and other peers may claim its
/// addresses.
const PEER_TTL_MS: u64 = 1_800_000;

const _: () = assert!(NEWCOMER_RECORDS <= MAX_EXCHANGED_PEERS);

/// A random sample of at most `max` items.
fn sample<T>(mut from: Vec<T>, max: usize, rng: &mut SmallRng) -> Vec<T> {
    // `partial_shuffle` moves the chosen items to the end.
    let _ = from.partial_shuffle(rng, max);
    from.split_off(from.len().saturating_sub(max))
}

impl KnownPeer {
    /// Whether the peer had a session with this node within the last `PEER_TTL_MS`.
    pub(super) fn is_fresh(&self, now_ms: u64) -> bool {
        self.seen_ms.is_some_and(|seen_ms| now_ms.saturating_sub(seen_ms) <= PEER_TTL_MS)
    }
}

impl PeerManager {
    /// The peer exchange record of the peer `about`, for sending to `to`. Addresses that would mean a different machine
    /// to `to`, such as loopback addresses, are left out. `None` if no address remains.
    fn record(about: &PeerId, known: &KnownPeer, to: &PeerSession) -> Option<PeerRecord> {
        let shared = known.addresses.verified().filter(|address| scope::is_shared_with(address, &to.address));
        let addresses: Vec<String> = shared.take(MAX_PEER_ADDRESSES).cloned().collect();
        (!addresses.is_empty()).then(|| PeerRecord { peer: about.clone(), addresses })
    }

    /// Chooses at most `max` peer records to send to `to`. Most describe neighbours of this node, which are online and
    /// for which this node can be the rendezvous peer. Up to a quarter describe other known peers. Otherwise an
    /// attacker who fills a seed's sessions could choose all the peers that newcomers learn of (an eclipse attack).
    fn records(&mut self, to: &PeerId, max: usize, now_ms: u64) -> Vec<PeerRecord> {
        let Some(session) = self.sessions.get(to) else { return Vec::new() };
        let is_ready = |peer: &PeerId| self.sessions.get(peer).is_some_and(|session| session.hello.is_some());
        let shareable = self.known.iter().filter(|(peer, known)| {
            let is_recent = known.is_fresh(now_ms) || is_ready(peer);
            let meets = known.role.is_some_and(|role| role.meets(session.member.role));
            *peer != to && meets && known.failures == 0 && !self.banned.contains(*peer) && is_recent
        });
        let (online, offline): (Vec<_>, Vec<_>) = shareable.partition(|(peer, _)| is_ready(peer));
        let online = sample(online, max - offline.len().min(max / 4), &mut self.rng);
        let offline = sample(offline, max - online.len(), &mut self.rng);
        online.into_iter().chain(offline).filter_map(|(peer, known)| Self::record(peer, known, session)).collect()
    }

    /// Sends peer records to a new neighbour, and advertises that neighbour to some others. Called both when its hello
    /// arrives and when its addresses do, in either order; each call does the part that is still missing.
    pub(crate) fn advertise(&mut self, newcomer: &PeerId, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(session) = self.sessions.get(newcomer) else { return };
        let outbound = session.outbound;
        let sent_peers = session.sent_peers;
        let is_advertised = session.is_advertised;
        let role = session.member.role;
        if !sent_peers {
            let max = if outbound { ROUTINE_RECORDS } else { NEWCOMER_RECORDS };
            let records = self.records(newcomer, max, now_ms);
            if !records.is_empty() {
                effects.push(
                    SwarmEffect::Control { peer: newcomer.clone(), message: ControlMessage::Peers(records) }.into(),
                );
            }
        }
        let has_addresses = self.known.get(newcomer).is_some_and(|known| known.addresses.verified().next().is_some());
        // A neighbour could advertise new addresses all the time.
        let advertises = !is_advertised
            && has_addresses
            && self.session_mut(newcomer).is_some_and(|session| session.record_limit.take(FANOUT as u64, now_ms));
        if advertises {
            let others = self.sessions.iter().filter(|(peer, session)| {
                *peer != newcomer && session.hello.is_some() && session.member.role.meets(role)
            });
            let others = sample(others.collect(), FANOUT, &mut self.rng);
            for (other, session) in others {
                let known = self.known.get(newcomer);
                if let Some(record) = known.and_then(|known| Self::record(newcomer, known, session)) {
                    let message = ControlMessage::Peers(vec![record]);
                    effects.push(SwarmEffect::Control { peer: other.clone(), message }.into());
                }
            }
        }
        if let Some(session) = self.sessions.get_mut(newcomer) {
            session.sent_peers = true;
            session.is_advertised |= advertises;
        }
    }

    /// Sends a few peer records to one random neighbour, every minute or two.
    pub(crate) fn exchange(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        if now_ms < self.exchange_at_ms {
            return;
        }
        let first = self.exchange_at_ms == 0;
        self.exchange_at_ms = now_ms + self.rng.random_range(EXCHANGE_INTERVAL_MS.0..=EXCHANGE_INTERVAL_MS.1);
        if first {
            return;
        }
        let Some(peer) = self.ready().into_iter().choose(&mut self.rng) else { return };
        let records = self.records(&peer, ROUTINE_RECORDS, now_ms);
        if !records.is_empty() {
            effects.push(SwarmEffect::Control { peer, message: ControlMessage::Peers(records) }.into());
        }
    }
}
