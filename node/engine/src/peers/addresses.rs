//! The addresses of one peer, and the source of each.
//!
//! Addresses from the operator stay. Addresses that a peer advertises itself replace all others, because machines move
//! and third parties may be wrong. Only addresses from the operator or from the peer itself are shared with other
//! peers.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;
use updraft_protocol::limits::MAX_PEER_ADDRESSES;

/// Number of addresses in one dial that are reserved for each `AddressSource`.
const PER_SOURCE: usize = 4;

/// Source of a peer's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressSource {
    Ticket,
    /// The peer advertised the address, or was reached there.
    Own,
    Unverified,
}

const SOURCES: [AddressSource; 3] = [AddressSource::Ticket, AddressSource::Own, AddressSource::Unverified];

#[derive(Debug, Default)]
pub(super) struct PeerAddresses(BTreeMap<String, AddressSource>);

impl PeerAddresses {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// The addresses that come from the peer itself or from the ticket, in that order. Only these may be shared with
    /// other peers.
    pub(super) fn verified(&self) -> impl Iterator<Item = &String> {
        self.of(AddressSource::Own).chain(self.of(AddressSource::Ticket))
    }

    fn of(&self, source: AddressSource) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |(_, of)| **of == source).map(|(address, _)| address)
    }

    /// Whether any address comes from the ticket.
    pub(super) fn has_configured(&self) -> bool {
        self.of(AddressSource::Ticket).next().is_some()
    }

    /// Whether only third parties reported this address.
    pub(super) fn is_unverified(&self, address: &str) -> bool {
        self.0.get(address) == Some(&AddressSource::Unverified)
    }

    /// Chooses the addresses for one dial, from all sources. If there are too many, takes a random sample.
    pub(super) fn to_dial(&self, rng: &mut SmallRng) -> Vec<String> {
        let mut chosen: Vec<String> = Vec::new();
        let mut reserved: usize = SOURCES.iter().map(|source| self.count(*source).min(PER_SOURCE)).sum();
        for source in SOURCES {
            reserved -= self.count(source).min(PER_SOURCE);
            let max = if source == AddressSource::Unverified { PER_SOURCE } else { MAX_PEER_ADDRESSES };
            let slots = MAX_PEER_ADDRESSES.saturating_sub(chosen.len() + reserved).min(max);
            if self.count(source) <= slots {
                chosen.extend(self.of(source).cloned());
            } else {
                chosen.extend(self.of(source).cloned().sample(rng, slots));
            }
        }
        chosen
    }

    fn count(&self, source: AddressSource) -> usize {
        self.0.values().filter(|of| **of == source).count()
    }

    /// Adds an address that the operator configured.
    pub(super) fn add_configured(&mut self, address: &str) {
        self.0.insert(address.to_owned(), AddressSource::Ticket);
    }

    /// Adds a verified address: one at which the peer was reached, or that the peer itself advertised.
    pub(super) fn add_verified(&mut self, address: &str) {
        let source = self.0.get(address).copied();
        if source == Some(AddressSource::Unverified)
            || (source.is_none() && self.count(AddressSource::Own) < MAX_PEER_ADDRESSES)
        {
            self.0.insert(address.to_owned(), AddressSource::Own);
        }
    }

    /// Replaces all addresses except the configured ones with `own`, which the peer advertises, and `at`, where the
    /// peer was reached. Returns whether any address is new.
    pub(super) fn set_advertised<'a>(&mut self, own: impl Iterator<Item = &'a String>, at: Option<&'a String>) -> bool {
        let before = std::mem::take(&mut self.0);
        let from_ticket = before.iter().filter(|(_, source)| **source == AddressSource::Ticket);
        self.0 = from_ticket.map(|(address, source)| (address.clone(), *source)).collect();
        at.into_iter().chain(own).for_each(|address| self.add_verified(address));
        self.0.keys().any(|address| !before.contains_key(address))
    }

    /// Adds addresses that third parties reported. Returns whether a new address got a free slot. Without a free slot,
    /// a new address replaces a random unverified address, so that invented addresses cannot keep out the right one.
    pub(super) fn add_unverified(&mut self, addresses: &[String], rng: &mut SmallRng) -> bool {
        let mut had_slot = false;
        for address in addresses {
            if self.0.contains_key(address) {
                continue;
            }
            if self.count(AddressSource::Unverified) < MAX_PEER_ADDRESSES {
                had_slot = true;
            } else {
                let unverified = self.0.iter().filter(|(_, source)| **source == AddressSource::Unverified);
                let Some(evicted) = unverified.map(|(address, _)| address).choose(rng).cloned() else { continue };
                self.0.remove(&evicted);
            }
            self.0.insert(address.clone(), AddressSource::Unverified);
        }
        had_slot
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn rng() -> SmallRng {
        SmallRng::seed_from_u64(1)
    }

    fn some(host: &str, ports: std::ops::Range<u32>) -> Vec<String> {
        ports.map(|port| format!("/ip4/{host}/tcp/{port}")).collect()
    }

    #[test]
    fn a_peer_that_moves_is_dialled_at_its_advertised_and_configured_addresses() {
        let mut addresses = PeerAddresses::default();
        addresses.add_configured("/dns4/seed.example.org/tcp/4880");
        for day in 0..30 {
            let own = some(&format!("192.0.2.{day}"), 1..9);
            assert!(addresses.set_advertised(own.iter(), None));
            assert_eq!(addresses.all().count(), 9, "what it said yesterday is over");
            assert!(!addresses.set_advertised(own.iter(), own.first()), "nothing is new");
        }
        assert!(addresses.all().any(|address| address.starts_with("/dns4/")));
    }

    #[test]
    fn invented_addresses_are_tried_but_not_shared_and_block_no_others() {
        let mut addresses = PeerAddresses::default();
        addresses.add_configured("/ip4/192.0.2.1/tcp/1");
        assert!(addresses.add_unverified(&some("203.0.113.1", 0..16), &mut rng()));
        let truth = some("192.0.2.9", 1..2);
        assert!(!addresses.add_unverified(&truth, &mut rng()), "no reason to hurry");
        assert!(addresses.all().any(|address| *address == truth[0]));
        assert_eq!((addresses.all().count(), addresses.verified().count()), (17, 1));
        addresses.add_verified(&truth[0]);
        assert!(addresses.verified().any(|address| *address == truth[0]));
        addresses.set_advertised(truth.iter(), None);
        assert_eq!(addresses.all().count(), 2, "it is there: what others said does not matter");
    }

    #[test]
    fn addresses_of_every_source_are_dialled_and_those_of_the_ticket_always() {
        let mut addresses = PeerAddresses::default();
        addresses.add_configured("/ip6/2001:db8::1/tcp/4880");
        assert_eq!(addresses.to_dial(&mut rng()).len(), 1);
        let own = some("192.0.2.1", 0..16);
        addresses.set_advertised(own.iter(), None);
        assert!(addresses.add_unverified(&some("1.0.0.1", 0..16), &mut rng()));
        let mut unverified = std::collections::BTreeSet::new();
        for seed in 0..64 {
            let dialled = addresses.to_dial(&mut SmallRng::seed_from_u64(seed));
            assert_eq!(dialled.len(), MAX_PEER_ADDRESSES);
            assert_eq!(dialled[0], "/ip6/2001:db8::1/tcp/4880");
            let others = dialled.into_iter().filter(|address| address.starts_with("/ip4/1.0.0.1/"));
            let before = unverified.len();
            unverified.extend(others);
            assert!(seed > 0 || unverified.len() == before + PER_SOURCE);
        }
        assert_eq!(unverified.len(), 16, "each has its turn");
    }

    #[test]
    fn a_seed_that_moved_is_found_however_many_addresses_the_ticket_has() {
        let mut addresses = PeerAddresses::default();
        for old in some("192.0.2.1", 0..16) {
            addresses.add_configured(&old);
        }
        let new = some("198.51.100.1", 0..3);
        addresses.set_advertised(new.iter(), None);
        for seed in 0..8 {
            let dialled = addresses.to_dial(&mut SmallRng::seed_from_u64(seed));
            assert!(dialled.len() == 16 && new.iter().all(|address| dialled.contains(address)), "{dialled:?}");
        }
        assert!(addresses.verified().take(3).all(|address| new.contains(address)));
    }
}
