//! Converts libp2p's types and events to those of the engine.

use std::collections::BTreeMap;
use std::error::Error;

use libp2p::core::ConnectedPoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::DialError;
use libp2p::{Multiaddr, PeerId, mdns};
use updraft_engine::io::{DiscoverySource, SwarmInput};
use updraft_protocol::members::Refusal;
use updraft_protocol::peer;
use updraft_protocol::text::truncate;

use super::addresses::{address_of, dialable, split_peer};
use super::admission;
use super::links::is_dialled_from;

/// Maximum length of an error message, in bytes. Needed because errors nest, and some quote the remote.
const MAX_REASON_BYTES: usize = 512;

/// Converts libp2p's peer id to the type that every other layer uses.
pub(super) fn peer_to_protocol(peer: &PeerId) -> peer::PeerId {
    peer::PeerId::from_bytes(&peer.to_bytes()).expect("libp2p's peer ids are multihashes of at most 64 bytes")
}

/// Converts a peer id to libp2p's type. `None` if libp2p does not accept it.
pub(super) fn peer_from_protocol(peer: &peer::PeerId) -> Option<PeerId> {
    PeerId::from_bytes(peer.as_bytes()).ok()
}

/// Converts an mDNS event to one input for each discovered peer, with its addresses. Expiry events are ignored, because
/// sessions show which peers are connected.
pub(super) fn mdns(event: mdns::Event, own: &PeerId) -> Vec<SwarmInput> {
    let mdns::Event::Discovered(found) = event else { return Vec::new() };
    let mut peers: BTreeMap<PeerId, Vec<Multiaddr>> = BTreeMap::new();
    for (peer, address) in found {
        if peer != *own {
            peers.entry(peer).or_default().push(address);
        }
    }
    peers
        .into_iter()
        .filter_map(|(peer, announced)| {
            // A peer that answers multicast is on this link, whatever its addresses are.
            let remote: Multiaddr = announced.first().map(|address| split_peer(address.clone()).0)?;
            discovered(peer_to_protocol(&peer), &announced, &remote, DiscoverySource::Mdns)
        })
        .collect()
}

/// Converts a peer's address announcement to inputs for the engine. `own` lists the peer's addresses. `seen_at` is the
/// address at which the peer observes this node's listening port.
pub(super) fn address_inputs(
    peer: peer::PeerId,
    own: &[String],
    seen_at: &str,
    endpoint: &ConnectedPoint,
) -> [Option<SwarmInput>; 2] {
    let announced: Vec<Multiaddr> = own.iter().filter_map(|text| text.parse().ok()).collect();
    let source = DiscoverySource::Identify { remote: address_of(endpoint) };
    // If this node has dialled from another port, the peer does not see the listening port.
    let seen = if is_dialled_from(endpoint, PortUse::New) { None } else { seen_at.parse::<Multiaddr>().ok() };
    let seen = seen.map(|address| SwarmInput::ObservedAt { peer: peer.clone(), address: address.to_string() });
    [discovered(peer, &announced, endpoint.get_remote_address(), source), seen]
}

fn discovered(
    peer: peer::PeerId,
    announced: &[Multiaddr],
    remote: &Multiaddr,
    source: DiscoverySource,
) -> Option<SwarmInput> {
    let addresses = dialable(&peer_from_protocol(&peer)?, announced, remote);
    (!addresses.is_empty()).then_some(SwarmInput::Discovered { peer, addresses, source })
}

/// Describes why a dial failed, with one message per address where that is known.
pub(super) fn dial_errors(error: &DialError) -> Vec<String> {
    match error {
        DialError::Transport(errors) => errors
            .iter()
            .map(|(address, error)| short_reason(format!("{}: {}", without_peer(address), error_chain(error))))
            .collect(),
        DialError::WrongPeerId { obtained, address } => {
            vec![format!("{}: another peer answers there: {obtained}", without_peer(address))]
        }
        DialError::LocalPeerId { address } => {
            vec![format!("{}: that is this node itself", without_peer(address))]
        }
        DialError::Denied { cause } => vec![short_reason(error_chain(cause))],
        other => vec![short_reason(error_chain(other))],
    }
}

/// Returns the refusal if a dial reached a node and either side refused admission.
pub(super) fn refusal(error: &DialError) -> Option<Refusal> {
    let DialError::Transport(errors) = error else { return None };
    errors.iter().find_map(|(_, error)| admission::refusal(error))
}

/// Returns `address` without the peer id that libp2p appends.
fn without_peer(address: &Multiaddr) -> Multiaddr {
    split_peer(address.clone()).0
}

/// Formats an error and its causes as one text, without repetitions: some errors print their cause themselves, others
/// do not.
pub(super) fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = if text.is_empty() { more } else { format!("{text}: {more}") };
        }
        cause = error.source();
    }
    text
}

fn short_reason(text: String) -> String {
    if text.len() > MAX_REASON_BYTES { format!("{}...", truncate(&text, MAX_REASON_BYTES)) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_id_survives_a_round_trip() {
        let peer = PeerId::random();
        assert_eq!(peer_from_protocol(&peer_to_protocol(&peer)), Some(peer));
        let other = peer::PeerId::from_bytes(&[1, 2, 3]).expect("a valid length");
        assert_eq!(peer_from_protocol(&other), None);
    }

    #[test]
    fn mdns_results_are_grouped_by_peer_and_exclude_this_node() {
        let own = PeerId::random();
        let other = PeerId::random();
        let address = |text: &str, peer: &PeerId| format!("{text}/p2p/{peer}").parse().expect("a valid multiaddress");
        let found = vec![
            (other, address("/ip4/192.168.1.4/tcp/1", &other)),
            (own, address("/ip4/192.168.1.5/tcp/1", &own)),
            (other, address("/ip4/192.168.1.4/udp/1/quic-v1", &other)),
        ];
        let expected = SwarmInput::Discovered {
            peer: peer_to_protocol(&other),
            addresses: vec!["/ip4/192.168.1.4/tcp/1".to_owned(), "/ip4/192.168.1.4/udp/1/quic-v1".to_owned()],
            source: DiscoverySource::Mdns,
        };
        assert_eq!(mdns(mdns::Event::Discovered(found), &own), [expected]);
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let text = short_reason("ä".repeat(MAX_REASON_BYTES));
        assert!(text.len() <= MAX_REASON_BYTES + 3 && text.ends_with("..."));
    }
}
