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

/// Rate of introductions that one neighbour may request or send. A seed introduces every newcomer to some peers.
pub(super) const INTRODUCTION_RATE: TokenRate = TokenRate { per_second: 2, burst: 32 };
/// Time after which a pending dial falls back to hole punching. Most reachable peers have responded by then.
const PUNCH_DELAY_MS: u64 = 200;
/// Time after which the next rendezvous peer is tried. One that has not responded has no session with the peer.
const RENDEZVOUS_TIMEOUT_MS: u64 = 1_000;
/// Time after which a hole punch has failed. Only then can another one to the same peer start.
const PUNCH_TIMEOUT_MS: u64 = 10_000;
/// Addresses dialled for one hole punch: the observed one, and the one with the port that the peer listens on.
const MAX_ADDRESSES: usize = 2;
/// Most concurrent dials to peers that this node did not request. Bounds the dials that others can trigger.
const MAX_UNSOLICITED: usize = 16;

/// Counts of this node's hole punches, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HolePunchCounts {
    /// A session was established.
    pub connected: u64,
    /// Both dialled, and did not reach each other.
    pub failed: u64,
    /// The rendezvous peers that were tried have no session with the peer, or do not know the message.
    pub unanswered: u64,
}

#[derive(Debug)]
struct HolePunch {
    /// Time at which the next rendezvous peer is tried, or the hole punch has failed.
    next_ms: u64,
    /// Rendezvous peers that were tried.
    tried: Vec<PeerId>,
    /// This node wants the peer. Otherwise the peer wants this node.
    is_wanted: bool,
    /// A rendezvous peer sent addresses, and they were dialled.
    is_dialled: bool,
    /// The peer's public IP address. `None` if a failure would prove nothing about this node's NAT.
    remote_ip: Option<IpAddr>,
}

/// This node's hole punches to other peers.
#[derive(Debug, Default)]
pub(super) struct HolePunches {
    /// Attempts by peer. Each begins with an ordinary dial, and most end at once because the peer responds.
    pending: BTreeMap<PeerId, HolePunch>,
    counts: HolePunchCounts,
}

impl HolePunches {
    pub(super) fn dialled(&mut self, peer: &PeerId, now_ms: u64) {
        let next_ms = now_ms + PUNCH_DELAY_MS;
        let punch = HolePunch { next_ms, tried: Vec::new(), is_wanted: true, is_dialled: false, remote_ip: None };
        self.pending.entry(peer.clone()).or_insert(punch);
    }

    /// Starts hole punching without delay. Some routers refuse a dial at once.
    pub(super) fn dial_failed(&mut self, peer: &PeerId, now_ms: u64) {
        let waits = |punch: &&mut HolePunch| !punch.is_dialled && punch.tried.is_empty();
        if let Some(punch) = self.pending.get_mut(peer).filter(waits) {
            punch.next_ms = punch.next_ms.min(now_ms);
        }
    }

    /// Ends the attempt after admission failed: the peer was reached.
    pub(super) fn on_refused(&mut self, peer: &PeerId) {
        self.pending.remove(peer);
    }

    /// Forgets the remote IP addresses, because this node has moved to another network.
    pub(super) fn forget_remote_ips(&mut self) {
        self.pending.values_mut().for_each(|punch| punch.remote_ip = None);
    }

    /// Ends the attempt because a session is up. If it was hole punched, returns whether this node wanted the peer.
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

    /// The next rendezvous peer to try: a bootstrap peer, then a neighbour that reported the peer. Only bootstrap peers
    /// are trusted if the peer is behind the same NAT. In each group, every new dial starts with the next neighbour. A
    /// neighbour in the same private network is no help, because it does not see the public address of this node.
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

    /// Addresses at which `to` may reach `peer`, if they may connect: the observed IP address, with the observed port
    /// or the one that the peer listens on. If both are behind one NAT, that address often leads nowhere, so the
    /// private addresses come first.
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

    /// Handles an introduction from a rendezvous peer: `peer` dials this node now. This node dials it too, if allowed.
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
