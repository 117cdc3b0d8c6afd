//! Fair eviction: chooses the entry that a full table drops for a new one.
//!
//! A table that refuses new entries is captured by the first peer to fill it. A table that drops its oldest entry is
//! captured by the peer that adds the most. So a full table evicts the longest-idle entry **of the group that has the
//! most entries**: one group can fill the table while no other needs a slot, and shrinks as soon as one does. Groups
//! are nested, the widest first: a subnet, then the addresses in it.
//!
//! Every table that untrusted peers can fill uses this function, or has a limit for each neighbour.
//! `docs/threat-model.md` lists them.

use core::net::{IpAddr, Ipv6Addr};
use std::collections::BTreeMap;

/// Prefix length of an IPv4 subnet. One machine often has several addresses of one subnet.
const V4_SUBNET_BITS: u32 = 24;
/// Prefix length of the IPv6 addresses that a provider assigns to one customer (RFC 6177).
const V6_SITE_BITS: u32 = 48;
/// Prefix length of an IPv6 subnet. One machine can use all addresses in it (RFC 4291 §2.5.1).
const V6_SUBNET_BITS: u32 = 64;

/// Two network prefixes of a remote address, the wider first: /24 and /32 for IPv4, /48 and /64 for IPv6. If the remote
/// address is unknown, both are the unspecified address.
pub type NetworkPrefixes = [IpAddr; 2];

/// The two network prefixes that `ip` belongs to, the widest first.
pub fn networks(ip: Option<IpAddr>) -> NetworkPrefixes {
    let v6 = |bits: u128, kept: u32| IpAddr::V6((bits >> (128 - kept) << (128 - kept)).into());
    match ip.map(|ip| ip.to_canonical()) {
        Some(IpAddr::V4(ip)) => {
            let subnet = ip.to_bits() >> (32 - V4_SUBNET_BITS) << (32 - V4_SUBNET_BITS);
            [IpAddr::V4(subnet.into()), IpAddr::V4(ip)]
        }
        Some(IpAddr::V6(ip)) => [v6(ip.to_bits(), V6_SITE_BITS), v6(ip.to_bits(), V6_SUBNET_BITS)],
        None => [IpAddr::V6(Ipv6Addr::UNSPECIFIED); 2],
    }
}

/// Chooses the entry to evict from a full table: the entry with the lowest priority in the largest group. Each entry
/// consists of a key, its nested groups (the widest first) and a priority `I`, such as the time of its last use.
/// Returns the chosen key; `None` if there are no entries.
pub fn to_evict<K, G: Ord + Copy, I: Ord, const LEVELS: usize>(
    entries: impl IntoIterator<Item = (K, [G; LEVELS], I)>,
) -> Option<K> {
    let mut left: Vec<(K, [G; LEVELS], I)> = entries.into_iter().collect();
    for level in 0..LEVELS {
        let mut sizes: BTreeMap<G, usize> = BTreeMap::new();
        for (_, groups, _) in &left {
            *sizes.entry(groups[level]).or_default() += 1;
        }
        let largest = sizes.values().max().copied();
        left.retain(|(_, groups, _)| sizes.get(&groups[level]).copied() == largest);
    }
    left.into_iter().min_by(|(_, _, one), (_, _, other)| one.cmp(other)).map(|(key, ..)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ip: &str) -> NetworkPrefixes {
        networks(Some(ip.parse().expect("an address")))
    }

    #[test]
    fn the_longest_idle_entry_of_the_largest_group_is_evicted() {
        let entries = [("fleet", 'a', 1), ("old", 'b', 3), ("older", 'b', 2), ("new", 'b', 4)];
        let drop = |entries: &[(&'static str, char, u64)]| {
            to_evict(entries.iter().map(|(name, group, since)| (*name, [*group], *since)))
        };
        assert_eq!(drop(&entries), Some("older"));
        assert_eq!(drop(&entries[..2]), Some("fleet"), "of equal groups the idlest");
        assert_eq!(drop(&[]), None);
    }

    #[test]
    fn a_machine_with_many_addresses_of_one_subnet_is_one_network() {
        let crowd = (0..200).map(|host| (host, of(&format!("198.51.100.{host}")), 1_000 + host));
        let honest = [(900, of("192.0.2.1"), 0), (901, of("203.0.113.7"), 1)];
        assert_eq!(to_evict(crowd.chain(honest)), Some(0));
        let site = (0..200).map(|subnet| (subnet, of(&format!("2001:db8:1:{subnet:x}::1")), 1_000 + subnet));
        assert_eq!(to_evict(site.chain(honest)), Some(0));
    }

    #[test]
    fn a_neighbour_in_a_crowded_subnet_keeps_its_slot() {
        let crowd = (0..50).map(|number| (number, of("198.51.100.66"), 100 + number));
        assert_eq!(to_evict(crowd.chain([(900, of("198.51.100.7"), 0)])), Some(0));
    }

    #[test]
    fn an_ipv4_address_has_the_same_networks_in_every_spelling() {
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
        assert_ne!(of("2001:db8:1::1"), of("2001:db8:2::1"));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(networks(None), of("192.0.2.1"));
    }
}
