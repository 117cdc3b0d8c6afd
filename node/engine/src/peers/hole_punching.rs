//! NAT traversal by TCP hole punching, for peers that cannot dial each other because both are behind routers.
//!
//! A NAT lets packets in only from addresses to which packets went out. So a neighbour of both peers, the rendezvous
//! peer, sends each of them the observed address of the other at the same moment (an *introduction*). Both dial from
//! the port that they listen on, and each opens its own NAT for the other.
//!
//! An introduction makes nodes dial. These rules prevent its abuse against third parties:
//!
//! - A node requests a peer, never an address. The rendezvous peer sends only addresses at which it sees that peer.
//! - A node dials at most two addresses for each introduction, and few unsolicited peers at once. Such a peer counts as
//!   inbound, so it can be pruned.
//! - Each rendezvous peer has a budget of its own, so its false introductions displace no true ones of another.

use core::net::IpAddr;
use std::collections::BTreeMap;

use updraft_protocol::limits::MAX_PEER_ADDRESSES;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use super::{PeerManager, PeerSession};
use crate::io::addresses::{ip_of, is_near, is_tcp};
use crate::io::scope::{AddressScope, are_in_one_network, scope_of};
use crate::io::token_bucket::TokenRate;
use crate::io::{Effect, SwarmEffect};

/// Rate limit on the hole punching introductions that one neighbour may request or send. A seed introduces every
/// newcomer to some peers.
pub(super) const INTRODUCTION_RATE: TokenRate = TokenRate { per_second: 2, burst: 32 };
/// Time after which a pending dial falls back to hole punching. Most reachable peers have responded by then.
const PUNCH_DELAY_MS: u64 = 200;
/// Time without a response after which the next rendezvous peer is tried. A rendezvous peer that has not responded by
/// then has no session with the wanted peer.
const RENDEZVOUS_TIMEOUT_MS: u64 = 1_000;
/// Time after which a hole punch has failed. Only then can its rendezvous peer introduce the same peer again.
const PUNCH_TIMEOUT_MS: u64 = 10_000;
/// Maximum number of addresses dialled for one hole punch: the peer's observed address, and the same IP address with
/// the peer's listening port.
const MAX_ADDRESSES: usize = 2;
/// Maximum number of concurrent hole punches that other peers initiated through one rendezvous peer. Bounds the dials
/// that a neighbour can trigger.
const MAX_UNSOLICITED: usize = 8;
/// The limit of `MAX_UNSOLICITED` for a bootstrap peer, through which most hole punches go.
const MAX_UNSOLICITED_BY_BOOTSTRAP: usize = 16;

/// Counts of this node's hole punches, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HolePunchCounts {
    /// Number of hole punches that established a session.
    pub connected: u64,
    /// Number of hole punches in which both peers dialled, but did not reach each other.
    pub failed: u64,
    /// Number of hole punches that no rendezvous peer responded to. A rendezvous peer stays silent if it is not
    /// connected to the target peer, or does not support the request.
    pub unanswered: u64,
}

/// The search for a rendezvous peer that introduces a wanted peer.
#[derive(Debug)]
struct RendezvousSearch {
    /// Time at which the next rendezvous peer is tried.
    next_ms: u64,
    /// The rendezvous peers from which an introduction has already been requested.
    tried: Vec<PeerId>,
}

/// A dial to the addresses that a rendezvous peer sent.
#[derive(Debug)]
struct HolePunch {
    peer: PeerId,
    rendezvous: PeerId,
    fails_at_ms: u64,
    /// Whether this node initiated the hole punch. If false, the other peer did.
    is_wanted: bool,
    /// Whether the rendezvous peer is a bootstrap peer, or was asked. Any neighbour can make up other introductions.
    is_credible: bool,
    /// The peer's public IP address. `None` if a failure would prove nothing about this node's NAT.
    remote_ip: Option<IpAddr>,
}

/// This node's hole punches to other peers.
#[derive(Debug, Default)]
pub(super) struct HolePunches {
    /// Searches by wanted peer. Each begins with an ordinary dial, and most end at once because the peer responds.
    searches: BTreeMap<PeerId, RendezvousSearch>,
    /// At most one for each peer and rendezvous peer.
    pending: Vec<HolePunch>,
    counts: HolePunchCounts,
}

impl HolePunches {
    pub(super) fn dialled(&mut self, peer: &PeerId, now_ms: u64) {
        if !self.pending.iter().any(|punch| punch.peer == *peer && punch.is_credible) {
            let search = RendezvousSearch { next_ms: now_ms + PUNCH_DELAY_MS, tried: Vec::new() };
            self.searches.entry(peer.clone()).or_insert(search);
        }
    }

    /// Makes the hole punch to `peer` due at once, because the ordinary dial has already failed. Some routers refuse a
    /// dial immediately.
    pub(super) fn dial_failed(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(search) = self.searches.get_mut(peer).filter(|search| search.tried.is_empty()) {
            search.next_ms = search.next_ms.min(now_ms);
        }
    }

    /// Ends the hole punching attempt to a peer that was reached, but where either side refused to admit the other.
    pub(super) fn on_refused(&mut self, peer: &PeerId) {
        self.searches.remove(peer);
        self.pending.retain(|punch| punch.peer != *peer);
    }

    /// Forgets the peers' public IP addresses in all pending hole punches. Called when this node moves to another
    /// network.
    pub(super) fn forget_remote_ips(&mut self) {
        self.pending.iter_mut().for_each(|punch| punch.remote_ip = None);
    }

    /// Ends the hole punching attempt to a peer that is now connected. Returns whether this node initiated the hole
    /// punch; `None` if the session was established without a hole punch.
    pub(super) fn on_connected(&mut self, peer: &PeerId) -> Option<bool> {
        self.searches.remove(peer);
        let is_wanted = self.pending.extract_if(.., |punch| punch.peer == *peer).map(|punch| punch.is_wanted).max()?;
        self.counts.connected += 1;
        Some(is_wanted)
    }
}

impl PeerManager {
    /// Requests introductions to peers that do not respond to a dial, from one rendezvous peer after another.
    pub(crate) fn punch_holes(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let failed: Vec<_> = self.punches.pending.extract_if(.., |punch| now_ms >= punch.fails_at_ms).collect();
        for punch in failed {
            self.punches.counts.failed += 1;
            self.record_failed_punch(punch.remote_ip);
        }
        let is_due = |(_, search): &(&PeerId, &RendezvousSearch)| now_ms >= search.next_ms;
        let due: Vec<PeerId> = self.punches.searches.iter().filter(is_due).map(|(peer, _)| peer.clone()).collect();
        for peer in due {
            let Some(mut search) = self.punches.searches.remove(&peer) else { continue };
            if let Some(neighbour) = self.next_rendezvous(&peer, &search.tried) {
                search.next_ms = now_ms + RENDEZVOUS_TIMEOUT_MS;
                search.tried.push(neighbour.clone());
                self.punches.searches.insert(peer.clone(), search);
                effects
                    .push(SwarmEffect::Control { peer: neighbour, message: ControlMessage::Introduce { peer } }.into());
            } else {
                self.punches.counts.unanswered += u64::from(!search.tried.is_empty());
            }
        }
    }

    /// The next neighbour to try as the rendezvous peer for a hole punch to `peer`: first bootstrap peers, then
    /// neighbours that reported `peer`. Only bootstrap peers are trusted if `peer` is behind the same NAT. Each failed
    /// dial rotates the order within both groups. A reporting neighbour in this node's private network is skipped,
    /// because it does not see this node's public address.
    fn next_rendezvous(&self, peer: &PeerId, tried: &[PeerId]) -> Option<PeerId> {
        let known = self.known.get(peer).filter(|known| !known.is_bootstrap)?;
        let is_remote = |reporter: &&PeerId| {
            self.sessions.get(*reporter).is_some_and(|session| scope_of(&session.address) == AddressScope::Global)
        };
        let bootstrap = self.sessions.keys().filter(|neighbour| self.is_bootstrap(neighbour));
        let reporters = known.reporters.iter().filter(|reporter| is_remote(reporter) && !self.is_bootstrap(reporter));
        let pick = |mut group: Vec<&PeerId>| {
            group.retain(|neighbour| self.is_ready(neighbour));
            let offset = known.failures as usize % group.len().max(1);
            group.rotate_left(offset);
            group.into_iter().find(|neighbour| !tried.contains(neighbour)).cloned()
        };
        pick(bootstrap.collect()).or_else(|| pick(reporters.collect()))
    }

    /// Acts as the rendezvous peer of two neighbours: sends each the addresses of the other, at the same moment.
    ///
    /// `other` gets its message first, and is the client of the connection. If `from` has no NAT, the first packet from
    /// `other` arrives as an ordinary connection, even if `from` has not dialled yet.
    pub(crate) fn introduce(&mut self, from: &PeerId, other: &PeerId, now_ms: u64, effects: &mut Vec<Effect>) {
        let is_allowed = self.sessions.get_mut(from).is_some_and(|session| session.introductions.take(1, now_ms));
        if !is_allowed || from == other || !self.is_ready(other) {
            return;
        }
        let from_at = self.punch_targets(from, other, now_ms);
        let other_at = self.punch_targets(other, from, now_ms);
        if from_at.is_empty() || other_at.is_empty() {
            return;
        }
        for (to, peer, addresses, leads) in [(other, from, from_at, true), (from, other, other_at, false)] {
            let message = ControlMessage::Meet { peer: peer.clone(), addresses, leads };
            effects.push(SwarmEffect::Control { peer: to.clone(), message }.into());
        }
    }

    /// The addresses that `to` should dial to punch a hole to `peer`; empty if the two may not connect. They are the
    /// observed IP address of `peer`, with its observed port and with its listening port. If both peers are behind one
    /// NAT, that IP address often does not work, so the private addresses come first.
    fn punch_targets(&self, peer: &PeerId, to: &PeerId, now_ms: u64) -> Vec<String> {
        let (Some(session), Some(other)) = (self.sessions.get(peer), self.sessions.get(to)) else { return Vec::new() };
        if !session.member.role.meets(other.member.role) || !are_in_one_network(&session.address, &other.address) {
            return Vec::new();
        }
        let seen = ip_of(&session.address);
        // Only one of two machines behind a router gets the port that both listen on.
        let is_taken = |address: &String| {
            self.known.iter().any(|(id, known)| {
                let is_recent = known.is_fresh(now_ms) || self.sessions.contains_key(id);
                id != peer && is_recent && known.addresses.verified().any(|other| other == address)
            })
        };
        let known = self.known.get(peer);
        let advertised = known.into_iter().flat_map(|known| known.addresses.verified());
        let advertised = advertised.filter(|address| ip_of(address) == seen && !is_taken(address));
        let behind_same_router = if seen == ip_of(&other.address) { known } else { None };
        let private = behind_same_router.into_iter().flat_map(|known| &known.private_addresses);
        let mut addresses: Vec<String> = Vec::new();
        for address in private.chain([&session.address]).chain(advertised).filter(|address| is_tcp(address)) {
            if addresses.len() < MAX_PEER_ADDRESSES && !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Handles a hole punching introduction from the rendezvous peer `neighbour`, which says that `peer` is dialling
    /// this node now. This node dials `peer` too, if its limits allow.
    pub(crate) fn on_introduction(
        &mut self,
        neighbour: &PeerId,
        peer: &PeerId,
        addresses: &[String],
        leads: bool,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        if self.needs_grant || *peer == self.me || self.banned.contains(peer) || self.sessions.contains_key(peer) {
            return;
        }
        let search = self.punches.searches.get(peer);
        let is_bootstrap = self.is_bootstrap(neighbour);
        let is_wanted = search.is_some() || self.dialing.contains_key(peer);
        let is_credible = is_bootstrap || search.is_some_and(|search| search.tried.contains(neighbour));
        let own = || self.punches.pending.iter().filter(|punch| punch.rendezvous == *neighbour);
        let budget = if is_bootstrap { MAX_UNSOLICITED_BY_BOOTSTRAP } else { MAX_UNSOLICITED };
        let is_spent = || self.is_full() || own().filter(|punch| !punch.is_wanted).count() >= budget;
        if own().any(|punch| punch.peer == *peer) || (!is_wanted && is_spent()) {
            return;
        }
        let is_valid = |address: &&String| {
            is_tcp(address)
                && match scope_of(address) {
                    AddressScope::Global => ip_of(address).is_some(),
                    AddressScope::Site => is_bootstrap && is_near(address, &self.own_ips),
                    AddressScope::Machine | AddressScope::Link => false,
                }
        };
        let addresses: Vec<String> = addresses.iter().filter(is_valid).take(MAX_ADDRESSES).cloned().collect();
        // Only a dial counts against the rate. Otherwise a peer that keeps asking a seed for this node would use up the
        // seed's rate here.
        let take = |session: &mut PeerSession| session.introductions.take(1, now_ms);
        if addresses.is_empty() || !self.sessions.get_mut(neighbour).is_some_and(take) {
            return;
        }
        if is_credible {
            self.punches.searches.remove(peer);
        }
        let remote_ip =
            if is_credible && scope_of(&addresses[0]) == AddressScope::Global { ip_of(&addresses[0]) } else { None };
        let rendezvous = neighbour.clone();
        let fails_at_ms = now_ms + PUNCH_TIMEOUT_MS;
        let punch = HolePunch { peer: peer.clone(), rendezvous, fails_at_ms, is_wanted, is_credible, remote_ip };
        self.punches.pending.push(punch);
        effects.push(SwarmEffect::HolePunch { peer: peer.clone(), addresses, is_client: leads }.into());
    }

    pub(crate) fn punch_counts(&self) -> HolePunchCounts {
        self.punches.counts
    }
}
