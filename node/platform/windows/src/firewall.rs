//! The inbound firewall rules that a node needs, in the notations of `netsh` and of the registry (MS-GPFAS 2.2.2.19).

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The port of multicast DNS.
const MDNS_PORT: u16 = 5353;
/// The range from which Windows chooses a port for a listener with port 0.
const DYNAMIC_PORTS: &str = "49152-65535";

/// A rule that allows inbound traffic to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirewallRule {
    is_tcp: bool,
    /// The local port; 0 for any dynamic port.
    port: u16,
    /// Whether the rule is for the local subnet in public networks. Otherwise it is for private and domain networks.
    is_public: bool,
}

impl FirewallRule {
    /// Returns the rules for a node with the multiaddresses `listen`, and HTTP `servers`. Windows calls every new
    /// network public, so peers are allowed there too: they admit only members. The HTTP servers answer strangers, and
    /// are not.
    pub fn needed(listen: &[String], servers: &[SocketAddr], mdns: bool) -> BTreeSet<Self> {
        let peers = listen.iter().filter_map(|address| {
            let [_, _, ip, protocol, port, ..] = address.split('/').collect::<Vec<_>>()[..] else { return None };
            (!ip.parse::<IpAddr>().ok()?.is_loopback()).then_some((protocol == "tcp", port.parse().ok()?))
        });
        let peers = peers.chain(mdns.then_some((false, MDNS_PORT)));
        let peers = peers.flat_map(|(is_tcp, port)| [false, true].map(|is_public| Self { is_tcp, port, is_public }));
        let servers = servers.iter().filter(|address| !address.ip().is_loopback());
        peers.chain(servers.map(|address| Self { is_tcp: true, port: address.port(), is_public: false })).collect()
    }

    fn ports(self) -> String {
        if self.port == 0 { DYNAMIC_PORTS.to_owned() } else { self.port.to_string() }
    }

    /// Whether `stored`, a rule in the notation of the registry, is enabled and allows what this rule allows.
    pub fn is_covered_by(self, stored: &str) -> bool {
        let has = |field: &str| stored.split('|').any(|found| found.eq_ignore_ascii_case(field));
        let profiles = if self.is_public { &["Profile=Public"][..] } else { &["Profile=Private", "Profile=Domain"] };
        let protocol = if self.is_tcp { "Protocol=6" } else { "Protocol=17" };
        ["Action=Allow", "Active=TRUE", "Dir=In", protocol].into_iter().all(has)
            && ["LPort", "LPort2_10"].iter().any(|key| has(&format!("{key}={}", self.ports())))
            // A rule without a profile is for all of them.
            && (profiles.iter().copied().all(has) || !stored.contains("|Profile="))
    }
}

/// Formats the rule as arguments of `netsh advfirewall firewall add rule`.
impl fmt::Display for FirewallRule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = if self.is_tcp { "TCP" } else { "UDP" };
        let profile = if self.is_public { "public remoteip=localsubnet" } else { "private,domain" };
        write!(formatter, "protocol={protocol} localport={} profile={profile}", self.ports())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(listen: &[&str], servers: &[&str], mdns: bool) -> Vec<String> {
        let listen: Vec<String> = listen.iter().map(ToString::to_string).collect();
        let servers: Vec<_> = servers.iter().map(|address| address.parse().expect("an address")).collect();
        FirewallRule::needed(&listen, &servers, mdns).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn peers_are_allowed_at_their_ports_and_in_public_networks_from_the_local_subnet() {
        assert_eq!(
            rules(&["/ip4/0.0.0.0/tcp/7000", "/ip6/::/tcp/7000", "/ip4/10.0.0.1/udp/0/quic-v1"], &[], false),
            [
                "protocol=UDP localport=49152-65535 profile=private,domain",
                "protocol=UDP localport=49152-65535 profile=public remoteip=localsubnet",
                "protocol=TCP localport=7000 profile=private,domain",
                "protocol=TCP localport=7000 profile=public remoteip=localsubnet",
            ]
        );
    }

    #[test]
    fn mdns_is_allowed_like_peers_and_http_never_in_public_networks() {
        assert_eq!(
            rules(&[], &["0.0.0.0:8888"], true),
            [
                "protocol=UDP localport=5353 profile=private,domain",
                "protocol=UDP localport=5353 profile=public remoteip=localsubnet",
                "protocol=TCP localport=8888 profile=private,domain",
            ]
        );
    }

    #[test]
    fn loopback_needs_no_rule() {
        assert!(rules(&["/ip4/127.0.0.1/tcp/4880", "/ip6/::1/tcp/4880"], &["127.0.0.1:8888"], false).is_empty());
    }

    #[test]
    fn a_stored_rule_counts_only_if_it_is_enabled_for_the_port_and_the_profile() {
        let rule = FirewallRule { is_tcp: true, port: 4880, is_public: true };
        let stored =
            "v2.30|Action=Allow|Active=TRUE|Dir=In|Protocol=6|Profile=Public|LPort=4880|RA4=LocalSubnet|Name=Updraft|";
        assert!(rule.is_covered_by(stored));
        assert!(rule.is_covered_by(&stored.replace("Profile=Public|", "")));
        for (from, to) in
            [("TRUE", "FALSE"), ("Allow", "Block"), ("=6", "=17"), ("Public", "Private"), ("4880", "48801")]
        {
            assert!(!rule.is_covered_by(&stored.replace(from, to)), "{to}");
        }
    }
}
