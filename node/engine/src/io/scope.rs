//! The scope of an address: one machine, one link, one site, or global.
//!
//! A loopback or private address means another machine to each peer. An attacker could report one to make this node
//! dial itself or its own network. A DNS name can resolve to any address, and to another one each time (DNS rebinding).

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeSet;

use super::addresses::{ip_of, is_near};

/// The part of the network from which an address can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressScope {
    /// Reachable only from the same machine.
    Machine,
    /// Reachable only from the same network link.
    Link,
    /// Reachable only from the same private network.
    Site,
    /// Reachable from anywhere.
    Global,
}

/// The scope of a multiaddress.
pub fn scope_of(address: &str) -> AddressScope {
    match ip_of(address) {
        Some(ip) => scope_of_ip(ip),
        None if address.split('/').nth(2).is_some_and(|name| name.eq_ignore_ascii_case("localhost")) => {
            AddressScope::Machine
        }
        None => AddressScope::Global,
    }
}

/// The scope of an IP address.
pub fn scope_of_ip(ip: IpAddr) -> AddressScope {
    match ip {
        IpAddr::V4(ip) => scope_v4(ip),
        IpAddr::V6(ip) => scope_v6(ip),
    }
}

fn scope_v4(ip: Ipv4Addr) -> AddressScope {
    // Carriers and virtual private networks use 100.64.0.0/10 (RFC 6598).
    let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
    if ip.is_loopback() || ip.octets()[0] == 0 {
        AddressScope::Machine
    } else if ip.is_link_local() {
        AddressScope::Link
    } else if ip.is_private() || is_shared {
        AddressScope::Site
    } else {
        AddressScope::Global
    }
}

fn scope_v6(ip: Ipv6Addr) -> AddressScope {
    if ip.is_loopback() || ip.is_unspecified() {
        AddressScope::Machine
    } else if ip.is_unicast_link_local() {
        AddressScope::Link
    } else if ip.is_unique_local() {
        AddressScope::Site
    } else {
        AddressScope::Global
    }
}

/// Whether `address` may be advertised to the peer at the address `remote`. A private address is advertised to all
/// peers, because only the receiving peer can tell whether that address is at its own site.
pub fn is_shared_with(address: &str, remote: &str) -> bool {
    match scope_of(address) {
        AddressScope::Global | AddressScope::Site => true,
        narrow => scope_of(remote) <= narrow,
    }
}

/// Whether an `address` that the peer at `remote` advertised is plausible, that is, likely to be reachable from a node
/// with the addresses `own`. False for a DNS name.
pub(crate) fn is_plausible(address: &str, remote: &str, own: &BTreeSet<IpAddr>) -> bool {
    ip_of(address).is_some()
        && match scope_of(address) {
            AddressScope::Global => true,
            AddressScope::Site => scope_of(remote) <= AddressScope::Site || is_near(address, own),
            narrow => scope_of(remote) <= narrow,
        }
}

/// Whether two peers can reach each other at the addresses `one` and `other`: both addresses have the same IP version
/// and the same scope.
pub(crate) fn are_in_one_network(one: &str, other: &str) -> bool {
    let is_v4 = |address| ip_of(address).map(|ip| ip.is_ipv4());
    is_v4(one) == is_v4(other) && scope_of(one) == scope_of(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_known_in_every_spelling() {
        for address in [
            "/ip4/127.0.0.1/tcp/1",
            "/ip4/127.9.9.9/udp/1/quic-v1",
            "/ip4/0.0.0.0/tcp/1",
            "/ip6/::1/tcp/1",
            "/ip6/::/tcp/1",
            "/ip6/0:0:0:0:0:0:0:1/tcp/1",
            "/ip6/::ffff:127.0.0.1/tcp/1",
            "/dns4/LocalHost/tcp/1",
        ] {
            assert_eq!(scope_of(address), AddressScope::Machine, "{address}");
        }
        for address in ["/ip4/169.254.1.2/tcp/1", "/ip6/fe80::1/tcp/1", "/ip6/febf::1/tcp/1", "/ip6zone/a/ip6/fe80::1"]
        {
            assert_eq!(scope_of(address), AddressScope::Link, "{address}");
        }
        for address in ["/ip4/10.0.0.1/tcp/1", "/ip4/100.127.0.1/tcp/1", "/ip6/fd00::1/tcp/1"] {
            assert_eq!(scope_of(address), AddressScope::Site, "{address}");
        }
        for address in ["/ip4/192.0.2.1/tcp/1", "/ip6/2001:db8::1/tcp/1", "/dns/example.org/tcp/1", "", "nonsense"] {
            assert_eq!(scope_of(address), AddressScope::Global, "{address}");
        }
    }

    #[test]
    fn narrow_addresses_are_shared_only_within_their_scope() {
        let machine = "/ip4/127.0.0.1/tcp/1";
        let link = "/ip6/fe80::1/tcp/1";
        let wide = "/ip4/192.0.2.1/tcp/1";
        assert!(is_shared_with(machine, machine) && !is_shared_with(machine, link) && !is_shared_with(machine, wide));
        assert!(is_shared_with(link, machine) && is_shared_with(link, link) && !is_shared_with(link, wide));
        assert!(is_shared_with(wide, machine) && is_shared_with(wide, link) && is_shared_with(wide, wide));
    }

    #[test]
    fn private_addresses_are_accepted_from_private_peers_and_names_from_none() {
        let own = BTreeSet::from(["10.1.2.3".parse().expect("an address")]);
        let private = "/ip4/10.77.0.1/tcp/1";
        let wide = "/ip4/192.0.2.1/tcp/1";
        assert!(!is_plausible(private, wide, &own) && is_plausible(private, "/ip4/10.1.2.9/tcp/1", &own));
        assert!(is_plausible("/ip4/10.1.2.9/tcp/1", wide, &own), "it is in the subnet of this node");
        assert!(!is_plausible("/ip4/10.1.2.9/tcp/1", wide, &BTreeSet::new()));
        for name in ["/dns4/localhost/tcp/22", "/dns/example.org/tcp/22", "/dnsaddr/example.org/tcp/22"] {
            assert!(!is_plausible(name, "/ip4/127.0.0.1/tcp/1", &own), "{name}");
        }
    }
}
