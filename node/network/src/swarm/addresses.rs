//! Rules for which addresses a node announces to a peer, and which announced addresses it accepts.
//!
//! A loopback address means a different machine to every machine, and a link-local address a different machine on
//! every link. So they are exchanged only between nodes on the same machine or link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use libp2p::core::ConnectedPoint;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use updraft_engine::io::addresses::ip_of;
use updraft_engine::io::scope::{AddressScope, is_shared_with, scope_of, scope_of_ip};
use updraft_platform::network::is_internal;
use updraft_protocol::limits::{MAX_ADDRESS_BYTES, MAX_PEER_ADDRESSES};
use updraft_protocol::transfer::ControlMessage;

/// Returns the remote address of a connection, without its peer id.
pub(super) fn address_of(endpoint: &ConnectedPoint) -> String {
    split_peer(endpoint.get_remote_address().clone()).0.to_string()
}

/// The addresses that this node announces to peers.
#[derive(Debug, Default)]
pub(super) struct AnnouncedAddresses {
    /// External addresses, from the operator or the router.
    pub(super) external: BTreeSet<String>,
    /// The listen addresses, each with `true` if it is also meaningful to peers beyond this machine and link.
    pub(super) listening: BTreeMap<String, bool>,
}

impl AnnouncedAddresses {
    pub(super) fn add_listener(&mut self, address: &Multiaddr) {
        let is_routable = !is_local(address) && !ip(address).is_some_and(is_internal);
        self.listening.insert(address.to_string(), is_routable);
    }

    /// Builds the address announcement for a peer at `remote`.
    pub(super) fn message_for(&self, remote: &Multiaddr) -> ControlMessage {
        let is_near = is_local(remote);
        let listening = self.listening.iter().filter(|(_, is_routable)| is_near || **is_routable);
        let all = self.external.iter().chain(listening.map(|(address, _)| address));
        let own = all.take(MAX_PEER_ADDRESSES).cloned().collect();
        ControlMessage::Addresses { own, seen_at: split_peer(remote.clone()).0.to_string() }
    }
}

/// Whether the remote end at `remote` is on this machine or link.
fn is_local(remote: &Multiaddr) -> bool {
    scope_of(&remote.to_string()) <= AddressScope::Link
}

/// Whether `address` can be dialled, and refers to the same machine for the peer at `remote` as for this node.
fn is_meaningful_to(address: &Multiaddr, remote: &Multiaddr) -> bool {
    let is_group = |ip: IpAddr| ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST;
    let address = address.to_string();
    !ip_of(&address).is_some_and(is_group) && is_shared_with(&address, &remote.to_string())
}

/// The transport that an address names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransportKind {
    Tcp,
    /// QUIC version 1.
    Quic,
}

/// The transport of an address; `None` if this node does not support it.
pub(super) fn transport_of(address: &Multiaddr) -> Option<TransportKind> {
    let mut parts = address.iter().skip(1);
    match (parts.next()?, parts.next()) {
        (Protocol::Tcp(_), None | Some(Protocol::P2p(_))) => Some(TransportKind::Tcp),
        (Protocol::Udp(_), Some(Protocol::QuicV1)) => Some(TransportKind::Quic),
        _ => None,
    }
}

/// Splits a trailing `/p2p/PEER` off.
pub(super) fn split_peer(mut address: Multiaddr) -> (Multiaddr, Option<PeerId>) {
    match address.iter().last() {
        Some(Protocol::P2p(peer)) => {
            address.pop();
            (address, Some(peer))
        }
        _ => (address, None),
    }
}

/// Selects the addresses that this node can dial from those that `peer`, connected from `remote`, has announced. The
/// addresses are returned without the peer id, and their number is limited.
pub(super) fn dialable(peer: &PeerId, announced: &[Multiaddr], remote: &Multiaddr) -> Vec<String> {
    let mut kept: Vec<Multiaddr> = Vec::new();
    for address in announced {
        let (address, owner) = split_peer(address.clone());
        let own = owner.is_none_or(|owner| owner == *peer);
        if !own || transport_of(&address).is_none() || !is_meaningful_to(&address, remote) {
            continue;
        }
        if address.to_string().len() <= MAX_ADDRESS_BYTES && !kept.contains(&address) {
            kept.push(address);
        }
        if kept.len() == MAX_PEER_ADDRESSES {
            break;
        }
    }
    let translated = nat_translated(&kept, remote);
    kept.truncate(MAX_PEER_ADDRESSES - translated.len());
    kept.iter().chain(&translated).map(ToString::to_string).collect()
}

/// Returns the IP address with which a multiaddress begins, if any.
pub(super) fn ip(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// Derives public addresses for a peer that announces only private ones. A machine in a cloud, in a container or behind
/// a forwarded port can be reached at the IP address from which its packets come.
///
/// Peers are not asked which address they observed. The dialled node uses the IP address that it observes itself, so
/// that no number of peers can invent an address. Only the port is taken from the announcement.
fn nat_translated(announced: &[Multiaddr], remote: &Multiaddr) -> Vec<Multiaddr> {
    let Some(seen) = ip(remote) else { return Vec::new() };
    if is_local(remote) {
        return Vec::new();
    }
    if announced.iter().any(|address| ip(address) == Some(seen)) {
        return Vec::new();
    }
    let hidden = announced.iter().filter(|address| {
        ip(address).is_some_and(|inner| scope_of_ip(inner) == AddressScope::Site && inner.is_ipv4() == seen.is_ipv4())
    });
    let mut found: Vec<Multiaddr> = Vec::new();
    for inner in hidden {
        let outer = std::iter::once(Protocol::from(seen)).chain(inner.iter().skip(1)).collect();
        if found.iter().all(|address| transport_of(address) != transport_of(&outer)) {
            found.push(outer);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().expect("a valid multiaddress")
    }

    #[test]
    fn loopback_addresses_are_announced_on_loopback_only() {
        for local in ["/ip4/127.0.0.1/tcp/1", "/ip6/::1/tcp/1", "/ip6/::ffff:127.0.0.1/tcp/1", "/dns4/localhost/tcp/1"]
        {
            assert!(is_meaningful_to(&address(local), &address("/ip4/127.0.0.9/tcp/7")), "{local}");
            assert!(!is_meaningful_to(&address(local), &address("/ip4/192.168.1.9/tcp/7")), "{local}");
            assert!(!is_meaningful_to(&address(local), &address("/ip6/fe80::1/tcp/7")), "{local}");
        }
    }

    #[test]
    fn link_local_addresses_are_announced_on_the_link_only() {
        for local in ["/ip4/169.254.3.4/tcp/1", "/ip6/fe80::3/udp/1/quic-v1"] {
            assert!(is_meaningful_to(&address(local), &address("/ip6/fe80::1/tcp/7")), "{local}");
            assert!(!is_meaningful_to(&address(local), &address("/ip4/198.51.100.2/tcp/7")), "{local}");
        }
    }

    #[test]
    fn an_unspecified_address_is_never_meaningful() {
        assert!(!is_meaningful_to(&address("/ip4/0.0.0.0/tcp/1"), &address("/ip4/127.0.0.1/tcp/7")));
        assert!(!is_meaningful_to(&address("/ip6/::/tcp/1"), &address("/ip4/127.0.0.1/tcp/7")));
    }

    #[test]
    fn transports_are_distinguished() {
        assert_eq!(transport_of(&address("/ip4/1.2.3.4/tcp/5")), Some(TransportKind::Tcp));
        assert_eq!(transport_of(&address("/dns/example.org/udp/5/quic-v1")), Some(TransportKind::Quic));
        assert_eq!(transport_of(&address("/ip4/1.2.3.4/tcp/5/ws")), None);
        assert_eq!(transport_of(&address("/ip4/1.2.3.4/udp/5")), None);
    }

    #[test]
    fn a_peer_cannot_announce_foreign_or_unlimited_addresses() {
        let peer = PeerId::random();
        let other = PeerId::random();
        let remote = address("/ip4/198.51.100.2/tcp/7");
        let mut announced = vec![
            address("/ip4/127.0.0.1/tcp/1"),
            address(&format!("/ip4/203.0.113.1/tcp/1/p2p/{other}")),
            address(&format!("/ip4/203.0.113.2/tcp/1/p2p/{peer}")),
            address("/ip4/203.0.113.2/tcp/1"),
        ];
        assert_eq!(dialable(&peer, &announced, &remote), ["/ip4/203.0.113.2/tcp/1"]);
        announced.extend((1..100).map(|port| address(&format!("/ip4/203.0.113.2/tcp/{port}"))));
        assert_eq!(dialable(&peer, &announced, &remote).len(), MAX_PEER_ADDRESSES);
    }

    #[test]
    fn private_addresses_are_translated_to_the_observed_ip() {
        let peer = PeerId::random();
        let believed = |announced: &[&str], remote| {
            let announced: Vec<Multiaddr> = announced.iter().map(|text| address(text)).collect();
            dialable(&peer, &announced, &address(remote))
        };
        let announced = ["/ip4/10.0.0.5/tcp/4001", "/ip4/172.17.0.2/tcp/4002", "/ip4/10.0.0.5/udp/4001/quic-v1"];
        let outside = ["/ip4/198.51.100.2/tcp/4001", "/ip4/198.51.100.2/udp/4001/quic-v1"];
        assert_eq!(believed(&announced, "/ip4/198.51.100.2/tcp/50000"), [&announced[..], &outside].concat());
        let container = believed(&["/ip4/172.17.0.2/tcp/4001"], "/ip4/192.168.1.9/tcp/50000");
        assert_eq!(container, ["/ip4/172.17.0.2/tcp/4001", "/ip4/192.168.1.9/tcp/4001"]);
        let many: Vec<String> = (1..100).map(|port| format!("/ip4/10.0.0.5/tcp/{port}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let kept = believed(&many, "/ip4/198.51.100.2/tcp/50000");
        assert_eq!(
            (kept.len(), kept.last().map(String::as_str)),
            (MAX_PEER_ADDRESSES, Some("/ip4/198.51.100.2/tcp/1"))
        );
    }

    #[test]
    fn a_peer_that_announces_its_observed_ip_needs_no_translation() {
        let peer = PeerId::random();
        for (announced, remote) in [
            ("/ip4/192.168.1.9/tcp/4001", "/ip4/192.168.1.9/tcp/50000"),
            ("/ip4/203.0.113.7/tcp/4001", "/ip4/198.51.100.2/tcp/50000"),
            ("/dns4/seed.example.org/tcp/4001", "/ip4/198.51.100.2/tcp/50000"),
            ("/ip4/10.0.0.5/tcp/4001", "/ip6/2001:db8::2/tcp/50000"),
            ("/ip4/10.0.0.5/tcp/4001", "/ip4/127.0.0.1/tcp/50000"),
            ("/ip4/10.0.0.5/tcp/4001", "/ip4/169.254.1.1/tcp/50000"),
        ] {
            assert_eq!(dialable(&peer, &[address(announced)], &address(remote)), [announced], "seen at {remote}");
        }
    }
}
