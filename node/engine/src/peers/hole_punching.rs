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

use core::net::IpAddr;
use std::collections::BTreeMap;

use updraft_protocol::limits::MAX_PEER_ADDRESSES;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use super::PeerManager;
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
/// Time after which a hole punch has failed. Only then can another hole punch to the same peer start.
const PUNCH_TIMEOUT_MS: u64 = 10_000;
/// Maximum number of addresses dialled for one hole punch: the peer's observed address, and the same IP address with
/// the peer's listening port.
const MAX_ADDRESSES: usize = 2;
/// Maximum number of concurrent hole punching dials that other peers initiated. Bounds the dials that others can
/// trigger.
const MAX_UNSOLICITED: usize = 16;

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

#[derive(Debug)]
struct HolePunch {
    /// Time at which the next rendezvous peer is tried, or the hole punch has failed.
    next_ms: u64,
    /// The rendezvous peers from which this hole punch has already been requested.
    tried: Vec<PeerId>,
    /// Whether this node initiated the hole punch. If false, the other peer did.
    is_wanted: bool,
    /// Whether this node has dialled the addresses that a rendezvous peer sent.
    is_dialled: bool,
    /// The peer's public IP address. `None` if a failure would prove nothing about this node's NAT.
    remote_ip: Option<IpAddr>,
}

/// This node's hole punches to other peers.
#[derive(Debug, Default)]
pub(super) struct HolePunches {
    /// Hole punching attempts in progress, by peer. Each begins with an ordinary dial, and most end at once because the
    /// peer responds.
    pending: BTreeMap<PeerId, HolePunch>,
    counts: HolePunchCounts,
}

impl HolePunches {
    pub(super) fn dialled(&mut self, peer: &PeerId, now_ms: u64) {
        let next_ms = now_ms + PUNCH_DELAY_MS;
        let punch = HolePunch { next_ms, tried: Vec::new(), is_wanted: true, is_dialled: false, remote_ip: None };
        self.pending.entry(peer.clone()).or_insert(punch);
    }

    /// Makes the hole punch to `peer` due at once, because the ordinary dial has already failed. Some routers refuse a
    /// dial immediately.
    pub(super) fn dial_failed(&mut self, peer: &PeerId, now_ms: u64) {
        let waits = |punch: &&mut HolePunch| !punch.is_dialled && punch.tried.is_empty();
        if let Some(punch) = self.pending.get_mut(peer).filter(waits) {
            punch.next_ms = punch.next_ms.min(now_ms);
        }
    }

    /// Ends the hole punching attempt to a peer that was reached, but where either side refused to admit the other.
    pub(super) fn on_refused(&mut self, peer: &PeerId) {
        self.pending.remove(peer);
    }

    /// Forgets the peers' public IP addresses in all pending hole punches. Called when this node moves to another
    /// network.
    pub(super) fn forget_remote_ips(&mut self) {
        self.pending.values_mut().for_each(|punch| punch.remote_ip = None);
    }

    /// Ends the hole punching attempt to a peer that is now connected. Returns whether this node initiated the hole
    /// punch; `None` if the session was established without a hole punch.
    pub(super) fn on_connected(&mut self, peer: &PeerId) -> Option<bool> {
        let punch = self.pending.remove(peer).filter(|punch| punch.is_dialled)?;
        self.counts.connected += 1;
        Some(punch.is_wanted)
    }
}

impl PeerManager {
    /// Requests introductions to peers that do not respond to a dial, from one rendezvous peer after another.
    pub(crate) fn punch_holes(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let is_due = |(_, punch): &(&PeerId, &HolePunch)| now_ms >= punch.next_ms;
        let due: Vec<PeerId> = self.punches.pending.iter().filter(is_due).map(|(peer, _)| peer.clone()).collect();
        for peer in due {
            let Some(mut punch) = self.punches.pending.remove(&peer) else { continue };
            if punch.is_dialled {
                self.punches.counts.failed += 1;
                self.record_failed_punch(punch.remote_ip);
            } else if let Some(neighbour) = self.next_rendezvous(&peer, &punch.tried) {
                punch.next_ms = now_ms + RENDEZVOUS_TIMEOUT_MS;
                punch.tried.push(neighbour.clone());
                self.punches.pending.insert(peer.clone(), punch);
                effects
                    .push(SwarmEffect::Control { peer: neighbour, message: ControlMessage::Introduce { peer } }.into());
            } else {
                self.punches.counts.unanswered += u64::from(!punch.tried.is_empty());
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
        let (from_at, other_at) = (self.punch_targets(from, other, now_ms), self.punch_targets(other, from, now_ms));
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
        if !session.member.standing.meets(other.member.standing)
            || !are_in_one_network(&session.address, &other.address)
        {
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
        let private =
            known.into_iter().flat_map(|known| &known.private_addresses).filter(|_| seen == ip_of(&other.address));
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
        let Some(session) = self.sessions.get_mut(neighbour) else { return };
        let is_allowed = session.introductions.take(1, now_ms) && !self.needs_grant;
        if !is_allowed || *peer == self.me || self.banned.contains(peer) || self.sessions.contains_key(peer) {
            return;
        }
        let before = self.punches.pending.get(peer);
        if before.is_some_and(|punch| punch.is_dialled) {
            return;
        }
        let is_wanted = before.is_some() || self.dialing.contains_key(peer);
        if !is_wanted && !self.accepts_unsolicited() {
            return;
        }
        let is_bootstrap = self.is_bootstrap(neighbour);
        let is_valid = |address: &&String| {
            is_tcp(address)
                && match scope_of(address) {
                    AddressScope::Global => ip_of(address).is_some(),
                    AddressScope::Site => is_bootstrap && is_near(address, &self.own_ips),
                    AddressScope::Machine | AddressScope::Link => false,
                }
        };
        let addresses: Vec<String> = addresses.iter().filter(is_valid).take(MAX_ADDRESSES).cloned().collect();
        if addresses.is_empty() {
            return;
        }
        let remote_ip = ip_of(&addresses[0]).filter(|_| scope_of(&addresses[0]) == AddressScope::Global);
        let next_ms = now_ms + PUNCH_TIMEOUT_MS;
        let punch = HolePunch { next_ms, tried: Vec::new(), is_wanted, is_dialled: true, remote_ip };
        self.punches.pending.insert(peer.clone(), punch);
        effects.push(SwarmEffect::HolePunch { peer: peer.clone(), addresses, is_client: leads }.into());
    }

    fn accepts_unsolicited(&self) -> bool {
        let unsolicited = self.punches.pending.values().filter(|punch| !punch.is_wanted).count();
        unsolicited < MAX_UNSOLICITED && !self.is_full()
    }

    pub(crate) fn punch_counts(&self) -> HolePunchCounts {
        self.punches.counts
    }
}
