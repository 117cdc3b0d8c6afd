//! Whether a peer is on the local network, by the address of its session.
//!
//! Local addresses are those of this machine, its links, private networks (RFC 1918, RFC 4193), and the subnets in
//! which this node listens. DNS names and relayed sessions are never local.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeSet;

/// Maximum number of listen addresses that a node remembers. Bounds the stale entries that short-lived network
/// interfaces leave behind.
pub(crate) const MAX_OWN_ADDRESSES: usize = 64;

/// The IP address that a multiaddress begins with; `None` if it begins with something else, such as a DNS name.
pub fn ip_of(address: &str) -> Option<IpAddr> {
    let mut parts = address.strip_prefix('/')?.split('/');
    let ip = match (parts.next()?, parts.next()?) {
        ("ip4", host) => IpAddr::V4(host.parse().ok()?),
        ("ip6", host) => IpAddr::V6(host.parse().ok()?),
        ("ip6zone", _) => match (parts.next()?, parts.next()?) {
            ("ip6", host) => IpAddr::V6(host.parse().ok()?),
            _ => return None,
        },
        _ => return None,
    };
    Some(ip.to_canonical())
}

pub(crate) fn is_tcp(address: &str) -> bool {
    address.split('/').any(|part| part == "tcp")
}

/// Whether the listen address `own` shows which local subnet this node is in. False for a loopback or link-local
/// address, because all such addresses count as local anyway.
pub fn identifies_network(own: IpAddr) -> bool {
    match own {
        IpAddr::V4(ip) => !(ip.is_loopback() || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unicast_link_local()),
    }
}

/// Whether the remote end at the multiaddress `address` is on the local network of a node that
/// listens on `own`.
pub(crate) fn is_lan(address: &str, own: &BTreeSet<IpAddr>) -> bool {
    !address.contains("/p2p-circuit") && ip_of(address).is_some_and(|ip| is_local(ip, own))
}

/// Whether `ip` is on the local network of a node that listens on `own`.
pub fn is_local(ip: IpAddr, own: &BTreeSet<IpAddr>) -> bool {
    match ip {
        IpAddr::V4(ip) => is_local_v4(ip) || own.iter().any(|own| is_subnet_v4(*own, ip)),
        IpAddr::V6(ip) => is_local_v6(ip) || own.iter().any(|own| is_subnet_v6(*own, ip)),
    }
}

/// Whether the multiaddress `address` is at the same site as a node that listens on `own`. True if both are on the same
/// machine, link or subnet, or in the same site prefix of a large private network. Being in the same private network is
/// not enough, because such a network may span the world.
pub fn is_near(address: &str, own: &BTreeSet<IpAddr>) -> bool {
    if address.contains("/p2p-circuit") {
        return false;
    }
    match ip_of(address) {
        Some(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_link_local() || own.iter().any(|own| is_site_v4(*own, ip)),
        Some(IpAddr::V6(ip)) => {
            ip.is_loopback() || ip.is_unicast_link_local() || own.iter().any(|own| is_site_v6(*own, ip))
        }
        None => false,
    }
}

/// Whether the IPv4 address `ip` is at the same site as `own`: in the same /24, or in the same /16 of a large private
/// network. A site rarely has more than a /16. In 192.168.0.0/16, every /24 may be another site.
fn is_site_v4(own: IpAddr, ip: Ipv4Addr) -> bool {
    let large = |ip: Ipv4Addr| ip.is_private() && ip.octets()[0] != 192;
    is_subnet_v4(own, ip) || matches!(own, IpAddr::V4(own) if large(ip) && own.octets()[..2] == ip.octets()[..2])
}

/// Whether the IPv6 address `ip` is at the same site as `own`: in the same subnet, or in the same /48 of unique local
/// addresses (RFC 4193 §3.2).
fn is_site_v6(own: IpAddr, ip: Ipv6Addr) -> bool {
    is_subnet_v6(own, ip)
        || matches!(own, IpAddr::V6(own) if ip.is_unique_local() && own.octets()[..6] == ip.octets()[..6])
}

fn is_local_v4(ip: Ipv4Addr) -> bool {
    ip.is_loopback() || ip.is_private() || ip.is_link_local()
}

fn is_local_v6(ip: Ipv6Addr) -> bool {
    ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()
}

/// Whether `ip` is in the same /24 as `own`. The real size of an IPv4 subnet is unknown, and smaller subnets are rare.
fn is_subnet_v4(own: IpAddr, ip: Ipv4Addr) -> bool {
    matches!(own, IpAddr::V4(own) if own.octets()[..3] == ip.octets()[..3])
}

/// Whether `ip` is in the same IPv6 subnet as `own`, which is a /64 (RFC 4291 §2.5.1).
fn is_subnet_v6(own: IpAddr, ip: Ipv6Addr) -> bool {
    matches!(own, IpAddr::V6(own) if own.octets()[..8] == ip.octets()[..8])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn own(addresses: &[&str]) -> BTreeSet<IpAddr> {
        addresses.iter().map(|address| address.parse().expect("an address")).collect()
    }

    #[test]
    fn private_and_link_local_networks_are_local_and_the_internet_is_not() {
        for (address, local) in [
            ("/ip4/127.0.0.1/tcp/4880", true),
            ("/ip4/10.1.2.3/tcp/4880", true),
            ("/ip4/172.31.0.1/udp/4880/quic-v1", true),
            ("/ip4/172.32.0.1/tcp/4880", false),
            ("/ip4/192.168.7.7/tcp/4880/p2p/12D3KooW", true),
            ("/ip4/169.254.1.1/tcp/1", true),
            ("/ip4/100.64.0.1/tcp/1", false),
            ("/ip4/198.51.100.7/tcp/1", false),
            ("/ip6/::1/tcp/1", true),
            ("/ip6/fe80::1/tcp/1", true),
            ("/ip6zone/eth0/ip6/fe80::1/tcp/1", true),
            ("/ip6/fd12:3456::1/tcp/1", true),
            ("/ip6/2001:db8::1/tcp/1", false),
            ("/ip6/::ffff:192.168.0.1/tcp/1", true),
            ("/ip6/::ffff:198.51.100.7/tcp/1", false),
            ("/dns4/seed.local/tcp/1", false),
            ("/ip4/10.0.0.1/tcp/1/p2p/12D3KooW/p2p-circuit", false),
        ] {
            assert_eq!(is_lan(address, &own(&[])), local, "{address}");
        }
    }

    #[test]
    fn the_subnet_of_an_own_address_is_local() {
        let own = own(&["198.51.100.1", "2001:db8:1:2::1"]);
        assert!(is_lan("/ip4/198.51.100.200/tcp/1", &own));
        assert!(!is_lan("/ip4/198.51.101.1/tcp/1", &own));
        assert!(is_lan("/ip6/2001:db8:1:2:ffff::1/tcp/1", &own));
        assert!(!is_lan("/ip6/2001:db8:1:3::1/tcp/1", &own));
    }

    #[test]
    fn the_same_site_is_near_and_the_rest_of_a_private_network_is_not() {
        let own = own(&["10.1.2.3", "192.168.1.1", "198.51.100.1", "2001:db8:1:2::1", "fd12:3456:789a:1::1"]);
        for (address, near) in [
            ("/ip4/127.0.0.1/tcp/1", true),
            ("/ip4/10.1.2.200/udp/1/quic-v1", true),
            ("/ip4/10.1.3.1/tcp/1", true),
            ("/ip4/10.2.2.3/tcp/1", false),
            ("/ip4/192.168.1.2/tcp/1", true),
            ("/ip4/192.168.0.1/tcp/1", false),
            ("/ip4/169.254.1.1/tcp/1", true),
            ("/ip4/198.51.100.7/tcp/1", true),
            ("/ip4/198.51.101.7/tcp/1", false),
            ("/ip6/fe80::1/tcp/1", true),
            ("/ip6/2001:db8:1:2:ffff::1/tcp/1", true),
            ("/ip6/2001:db8:1:3::1/tcp/1", false),
            ("/ip6/fd12:3456:789a:2::1/tcp/1", true),
            ("/ip6/fd12:3456:789b:1::1/tcp/1", false),
            ("/dns4/host.local/tcp/1", false),
            ("/ip4/10.1.2.4/tcp/1/p2p/12D3KooW/p2p-circuit", false),
        ] {
            assert_eq!(is_near(address, &own), near, "{address}");
        }
    }

    proptest! {
        #[test]
        fn no_address_makes_it_panic(address in "(/(ip4|ip6|ip6zone|dns|tcp)?(/[0-9a-f.:]{0,12})?){0,4}|.{0,40}") {
            let _ = is_lan(&address, &BTreeSet::new());
            let _ = is_near(&address, &BTreeSet::new());
        }
    }
}
