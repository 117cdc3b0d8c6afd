//! Validation of configured addresses: multiaddresses, and `ADDRESS:PORT` or `off`.
//!
//! Only the network shell parses multiaddresses fully. This module knows the few forms that a node uses, so that a
//! typing error is found when the configuration is read, not when a dial fails.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use updraft_protocol::limits::MAX_ADDRESS_BYTES;
use updraft_protocol::peer::PeerId;

/// Checks a multiaddress to listen on: an IP address and a port, which may be 0 (any).
///
/// # Errors
///
/// Fails if the address is malformed, has a host name, or includes `/p2p/`.
pub fn check_listen(text: &str) -> Result<String, String> {
    let parts = MultiaddrParts::parse(text).map_err(|reason| invalid_address(text, reason))?;
    let problem = match parts {
        MultiaddrParts { named: true, .. } => Some("a name cannot be listened on; write an IP address"),
        MultiaddrParts { with_peer: true, .. } => Some("/p2p/... does not belong to an address to listen on"),
        _ => None,
    };
    problem.map_or_else(|| Ok(text.to_owned()), |reason| Err(invalid_address(text, reason)))
}

/// Checks a multiaddress for others to dial: a host name or an IP address, a port, and optionally a peer id.
///
/// # Errors
///
/// Fails if the address is malformed or unspecified, or has port 0.
pub fn check_dialable(text: &str) -> Result<String, String> {
    let parts = MultiaddrParts::parse(text).map_err(|reason| invalid_address(text, reason))?;
    let problem = match parts {
        MultiaddrParts { port: 0, .. } => Some("others cannot dial port 0"),
        MultiaddrParts { unspecified: true, .. } => Some("others cannot dial an unspecified address"),
        _ => None,
    };
    problem.map_or_else(|| Ok(text.to_owned()), |reason| Err(invalid_address(text, reason)))
}

/// Returns the `external` addresses, and adds the matching QUIC address for each TCP address if `listen` has QUIC on
/// the same port. QUIC is added because TCP fails in networks that silently drop large packets (MTU black holes).
pub fn with_quic(mut external: Vec<String>, listen: &[String]) -> Vec<String> {
    let quic = |address: &String| {
        let (host, rest) = address.split_once("/tcp/")?;
        let port = rest.split('/').next()?;
        let transport = format!("/udp/{port}/quic-v1");
        let is_open = listen.iter().any(|own| own.ends_with(&transport));
        is_open.then(|| format!("{host}{transport}{}", &rest[port.len()..]))
    };
    let missing: Vec<String> = external.iter().filter_map(quic).filter(|address| !external.contains(address)).collect();
    external.extend(missing);
    external
}

/// Parses `ADDRESS:PORT`, or `off` as `None`.
///
/// # Errors
///
/// Fails if the text is neither a socket address nor `off`.
pub fn parse_socket_or_off(text: &str) -> Result<Option<SocketAddr>, String> {
    if text == "off" {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        format!("'{}' is neither ADDRESS:PORT (such as 127.0.0.1:8888 or [::1]:8888) nor 'off'", truncate(text))
    })
}

fn invalid_address(text: &str, reason: &str) -> String {
    let text = truncate(text);
    format!("'{text}' is not an address such as /ip4/192.0.2.1/tcp/4880 or /ip6/::/udp/4880/quic-v1: {reason}")
}

fn truncate(text: &str) -> String {
    text.chars().take(80).collect()
}

struct MultiaddrParts {
    named: bool,
    unspecified: bool,
    port: u16,
    with_peer: bool,
}

impl MultiaddrParts {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > MAX_ADDRESS_BYTES {
            return Err("it is too long");
        }
        let mut parts = text.strip_prefix('/').ok_or("it must start with '/'")?.split('/');
        let mut next = || parts.next().unwrap_or_default();
        let kind = next();
        let host = next();
        let (named, unspecified) = match kind {
            "ip4" => (false, host.parse::<Ipv4Addr>().map_err(|_| "this is not an IPv4 address")?.is_unspecified()),
            "ip6" => (false, host.parse::<Ipv6Addr>().map_err(|_| "this is not an IPv6 address")?.is_unspecified()),
            "dns" | "dns4" | "dns6" if is_host_name(host) => (true, false),
            "dns" | "dns4" | "dns6" => return Err("this is not a host name"),
            _ => return Err("it must start with /ip4/, /ip6/, /dns/, /dns4/ or /dns6/"),
        };
        let transport = next();
        let port = next().parse().map_err(|_| "after the host comes /tcp/PORT or /udp/PORT/quic-v1")?;
        match transport {
            "tcp" => {}
            "udp" if next() == "quic-v1" => {}
            "udp" => return Err("/udp/PORT must be followed by /quic-v1"),
            _ => return Err("after the host comes /tcp/PORT or /udp/PORT/quic-v1"),
        }
        let with_peer = match next() {
            "" => false,
            "p2p" => next().parse::<PeerId>().map(|_| true).map_err(|_| "this is not a peer id")?,
            _ => return Err("only /p2p/PEER may follow the port"),
        };
        if parts.next().is_some() || text.ends_with('/') {
            return Err("there is something after its end");
        }
        Ok(Self { named, unspecified, port, with_peer })
    }
}

fn is_host_name(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 253
        && text.split('.').all(|label| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";

    #[test]
    fn a_tcp_address_gets_a_matching_quic_address() {
        let texts = |all: &[&str]| -> Vec<String> { all.iter().map(|text| (*text).to_owned()).collect() };
        let listen = texts(&["/ip4/0.0.0.0/tcp/4880", "/ip4/0.0.0.0/udp/4880/quic-v1"]);
        let name = format!("/dns4/example.org/tcp/4880/p2p/{PEER}");
        let quic = format!("/dns4/example.org/udp/4880/quic-v1/p2p/{PEER}");
        let both = vec![name.clone(), quic];
        assert_eq!(with_quic(vec![name.clone()], &listen), both);
        assert_eq!(with_quic(both.clone(), &listen), both);
        assert_eq!(with_quic(vec![name.clone()], &listen[..1]), [name]);
        let forwarded = texts(&["/ip4/192.0.2.1/tcp/5000"]);
        assert_eq!(
            with_quic(forwarded.clone(), &listen),
            forwarded,
            "the router may forward another UDP port, or none"
        );
    }

    #[test]
    fn the_forms_that_a_node_uses_are_accepted() {
        for good in ["/ip4/0.0.0.0/tcp/4880", "/ip6/::/udp/4880/quic-v1", "/ip4/127.0.0.1/tcp/0"] {
            assert_eq!(check_listen(good).as_deref(), Ok(good));
        }
        let with_peer = format!("/dns4/updates.example.org/tcp/4880/p2p/{PEER}");
        for good in ["/ip4/192.0.2.1/tcp/4880", "/dns/seed/udp/4880/quic-v1", &with_peer] {
            assert_eq!(check_dialable(good).as_deref(), Ok(good));
        }
    }

    #[test]
    fn typing_errors_are_found() {
        for bad in [
            "",
            "/",
            "ip4/1.2.3.4/tcp/1",
            "/ip4/1.2.3/tcp/1",
            "/ip4/1.2.3.4",
            "/ip4/1.2.3.4/tcp",
            "/ip4/1.2.3.4/tcp/x",
            "/ip4/1.2.3.4/tcp/65536",
            "/ip4/1.2.3.4/udp/1",
            "/ip4/1.2.3.4/udp/1/quic",
            "/ip6/1.2.3.4/tcp/1",
            "/ip4/1.2.3.4/tcp/1/",
            "/ip4/1.2.3.4/tcp/1/p2p",
            "/ip4/1.2.3.4/tcp/1/p2p/0",
            "/ip4/1.2.3.4/tcp/1/ws",
            "/dns//tcp/1",
            "/dns/a..b/tcp/1",
            "1.2.3.4:4880",
        ] {
            assert!(check_dialable(bad).is_err(), "{bad}");
            assert!(check_listen(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_address_must_suit_its_purpose() {
        assert!(check_listen("/dns/example.org/tcp/1").is_err());
        assert!(check_listen(&format!("/ip4/0.0.0.0/tcp/1/p2p/{PEER}")).is_err());
        assert!(check_dialable("/ip4/0.0.0.0/tcp/1").is_err());
        assert!(check_dialable("/ip4/192.0.2.1/tcp/0").is_err());
    }

    #[test]
    fn a_socket_setting_is_an_address_or_off() {
        assert_eq!(parse_socket_or_off("off"), Ok(None));
        assert_eq!(parse_socket_or_off("[::1]:80"), Ok(Some("[::1]:80".parse().expect("an address"))));
        for bad in ["", "on", "OFF", "8888", ":8888", "localhost:8888"] {
            assert!(parse_socket_or_off(bad).is_err(), "{bad}");
        }
    }
}
