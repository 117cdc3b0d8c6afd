//! Discovery of peers and their addresses.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use updraft_protocol::members::MemberRole;
use updraft_protocol::peer::PeerId;

use super::addresses::PeerAddresses;
use super::{MAX_KNOWN, MAX_UNVERIFIED, NEWCOMER_DELAY_MS, NEWCOMER_PERIOD_MS, PeerManager, peer_of};
use crate::io::Effect;
use crate::io::addresses::ip_of;
use crate::io::scope::{self, AddressScope};

/// Most private addresses kept for one peer, for use by peers behind the same NAT.
const MAX_PRIVATE: usize = 4;

impl PeerManager {
    /// Adds the bootstrap addresses of the ticket. They are dialled whenever the node has no neighbour.
    pub(crate) fn add_ticket_addresses(&mut self, addresses: &[String]) {
        for address in addresses {
            if let Some(peer) = peer_of(address).filter(|peer| *peer != self.me) {
                let known = self.known.entry(peer).or_default();
                known.is_bootstrap = true;
                known.addresses.add_configured(address);
            }
        }
    }

    /// Makes the seeds of the access list bootstrap peers. A recovered seed is in no ticket.
    pub(crate) fn add_seeds(&mut self, seeds: &BTreeSet<PeerId>) {
        for seed in seeds.iter().filter(|seed| **seed != self.me) {
            self.known.entry(seed.clone()).or_default().is_bootstrap = true;
        }
    }

    /// Handles the `addresses` of `peer` that the neighbour `from` sent in peer exchange. `alone` is true if the
    /// message listed no other peer, which means that `peer` has just connected to `from`. Ignores the addresses if a
    /// guest reports them for a member, or if this node has reached `peer` before and no dial has failed since.
    pub(crate) fn on_exchanged_peer(
        &mut self,
        from: &PeerId,
        peer: &PeerId,
        addresses: &[String],
        alone: bool,
        now_ms: u64,
    ) {
        let Some(session) = self.sessions.get_mut(from) else { return };
        if !session.record_limit.take(1, now_ms) {
            return;
        }
        let remote = session.address.clone();
        let is_young = now_ms.saturating_sub(session.since_ms) < NEWCOMER_PERIOD_MS;
        let role = session.member.role;
        if let Some(known) = self.known.get_mut(peer) {
            if known.role.is_some_and(|of_peer| !of_peer.meets(role)) {
                return;
            }
            known.add_reporter(from);
        }
        let known = self.known.get(peer);
        let is_new = known.is_none();
        if known.is_some_and(|known| known.reported_by.is_none() && known.failures == 0) {
            return;
        }
        let reported = || self.known.values().filter(|known| known.reported_by.as_ref() == Some(from)).count();
        if is_new && reported() >= MAX_UNVERIFIED {
            return;
        }
        let addresses = self.filter_plausible(addresses, &remote);
        if addresses.is_empty() {
            return;
        }
        self.update_addresses(peer, |known, rng| known.add_unverified(&addresses, rng));
        // If both nodes joined at the same time, the one with the lower id dials first.
        let waits = alone && !(is_young && self.me < *peer);
        if is_new && let Some(known) = self.known.get_mut(peer) {
            known.reported_by = Some(from.clone());
            known.add_reporter(from);
            if waits {
                known.next_dial_ms = now_ms + self.rng.random_range(NEWCOMER_DELAY_MS.0..=NEWCOMER_DELAY_MS.1);
            }
        }
    }

    /// Returns the `addresses` whose scope (such as private or public) is plausible for a sender at the address
    /// `remote`.
    pub(super) fn filter_plausible(&self, addresses: &[String], remote: &str) -> Vec<String> {
        addresses.iter().filter(|address| scope::is_plausible(address, remote, &self.own_ips)).cloned().collect()
    }

    /// Ensures a slot for one more known peer, by evicting a disconnected peer if needed. Returns false if none can be
    /// evicted. Guests and never-reached peers are evicted first; ties go to the most failed dials, then to the peer
    /// seen longest ago.
    pub(super) fn ensure_slot(&mut self) -> bool {
        if self.known.len() < MAX_KNOWN {
            return true;
        }
        let away = |peer: &PeerId| !self.sessions.contains_key(peer) && !self.dialing.contains_key(peer);
        let absent = self.known.iter().filter(|(peer, known)| !known.is_bootstrap && away(peer));
        let worst = absent
            .min_by_key(|(_, known)| (known.role == Some(MemberRole::Member), Reverse(known.failures), known.seen_ms));
        let worst = worst.map(|(peer, _)| peer.clone());
        worst.is_some_and(|worst| self.known.remove(&worst).is_some())
    }

    /// Applies `update` to a peer's addresses, if the peer is known or there is a slot for it. `update` returns whether
    /// to dial the peer at once.
    pub(super) fn update_addresses(
        &mut self,
        peer: &PeerId,
        update: impl FnOnce(&mut PeerAddresses, &mut SmallRng) -> bool,
    ) {
        if *peer == self.me || self.banned.contains(peer) {
            return;
        }
        if !self.known.contains_key(peer) && !self.ensure_slot() {
            return;
        }
        let known = self.known.entry(peer.clone()).or_default();
        if update(&mut known.addresses, &mut self.rng) {
            known.next_dial_ms = 0;
        }
        self.degree.rescan();
    }

    /// Adds a peer that was saved before the node started, with its addresses at that time.
    pub(crate) fn add_saved_peer(&mut self, peer: &PeerId, addresses: &[String]) {
        self.update_addresses(peer, |known, _| known.set_advertised(addresses.iter(), None));
    }

    /// Adds a peer that was discovered on the local link.
    pub(crate) fn add_local_peer(&mut self, peer: &PeerId, addresses: &[String]) {
        let addresses = self.filter_plausible(addresses, "/ip4/127.0.0.1");
        if !addresses.is_empty() {
            self.update_addresses(peer, |known, rng| known.add_unverified(&addresses, rng));
        }
    }

    /// Replaces the known addresses of a neighbour with the `addresses` that it advertises. `remote` is the address of
    /// its connection. Addresses count as verified only if they are private or have the IP address of `remote`, because
    /// others may belong to a third party. For a bootstrap peer all count as verified, because it may have a new DNS
    /// name.
    pub(crate) fn on_identify(&mut self, peer: &PeerId, addresses: &[String], remote: &str) {
        let is_bootstrap = self.is_bootstrap(peer);
        let is_plausible = |address: &&String| {
            scope::is_plausible(address, remote, &self.own_ips)
                || (is_bootstrap && scope::scope_of(address) == AddressScope::Global)
        };
        let is_own = |address: &&String| {
            is_bootstrap || ip_of(address) == ip_of(remote) || scope::scope_of(address) != AddressScope::Global
        };
        let (own, others): (Vec<&String>, Vec<&String>) = addresses.iter().filter(is_plausible).partition(is_own);
        let others: Vec<String> = others.into_iter().cloned().collect();
        let session = self.sessions.get(peer).filter(|session| session.outbound && !session.is_punched);
        let dialled = session.map(|session| session.address.clone());
        let mut is_new = false;
        self.update_addresses(peer, |known, rng| {
            is_new = known.set_advertised(own.into_iter(), dialled.as_ref());
            known.add_unverified(&others, rng);
            is_new
        });
        if is_new && let Some(session) = self.sessions.get_mut(peer) {
            // Advertise the peer again: others may not reach it at the old addresses.
            session.is_advertised = false;
        }
        if let Some(known) = self.known.get_mut(peer) {
            let is_private = |address: &&String| {
                scope::scope_of(remote) == AddressScope::Global && scope::scope_of(address) == AddressScope::Site
            };
            known.private_addresses = addresses.iter().filter(is_private).take(MAX_PRIVATE).cloned().collect();
        }
    }

    /// Handles a dial at which the peer `found` responded instead of `expected`, by dialling `found` under its own id.
    /// `found` may be the same machine with a new key, such as a seed that was restored from a backup.
    pub(crate) fn on_wrong_peer(
        &mut self,
        expected: &PeerId,
        found: &PeerId,
        address: &str,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let is_bootstrap = self.is_bootstrap(expected);
        let is_refused = self.known.get(found).is_some_and(|known| known.has_refused);
        self.update_addresses(found, |known, _| {
            if is_bootstrap {
                known.add_configured(address);
            } else {
                known.add_verified(address);
            }
            !is_refused
        });
        if let Some(known) = self.known.get_mut(expected) {
            known.replaced_by = Some(found.clone());
        }
        // A node with enough neighbours would never dial it, and so never find a recovered seed.
        if is_bootstrap && self.candidates().any(|(peer, known)| peer == found && known.due_ms(true) <= now_ms) {
            self.dial(found.clone(), now_ms, effects);
        }
    }
}
