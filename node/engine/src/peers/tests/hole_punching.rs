//! Tests of hole punching, and of its protection against abuse.

use super::super::hole_punching::HolePunchCounts;
use super::*;

const SEED: &str = "/ip4/192.0.2.1/tcp/4880";
/// Addresses at which the seed observes two peers behind routers.
const ONE: &str = "/ip4/198.51.100.1/tcp/14880";
const OTHER: &str = "/ip4/203.0.113.1/tcp/4880";

/// Adds an inbound neighbour that advertised its listening addresses.
fn inbound(peers: &mut PeerManager, n: u8, address: &str, advertised: &[&str]) {
    let advertised: Vec<String> = advertised.iter().map(|address| (*address).to_owned()).collect();
    // The addresses may arrive before the session is up.
    peers.on_identify(&peer(n), &advertised, address);
    peers.connected(&peer(n), address.to_owned(), false, member(), 0);
    peers.on_hello(&peer(n), Hello::default()).expect("its first hello");
}

/// A peer that joined by the ticket of seed 1.
fn joined() -> PeerManager {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("{SEED}/p2p/{}", peer(1))]);
    ready(&mut peers, 1, SEED);
    peers
}

fn meet(peers: &mut PeerManager, from: u8, n: u8, addresses: &[&str], now_ms: u64) -> Option<Vec<String>> {
    let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
    match effects_of(|effects| peers.on_introduction(&peer(from), &peer(n), &addresses, true, now_ms, effects)).pop() {
        Some(SwarmEffect::HolePunch { peer: whom, addresses, is_client: true }) if whom == peer(n) => Some(addresses),
        None => None,
        other => panic!("{other:?}"),
    }
}

/// The requests for introductions: the rendezvous peer, and the wanted peer.
fn requests(peers: &mut PeerManager, now_ms: u64) -> Vec<(PeerId, PeerId)> {
    let asked = |effect| match effect {
        SwarmEffect::Control { peer, message: ControlMessage::Introduce { peer: other } } => (peer, other),
        other => panic!("{other:?}"),
    };
    effects_of(|effects| peers.punch_holes(now_ms, effects)).into_iter().map(asked).collect()
}

fn introduce(peers: &mut PeerManager, asker: u8, other: u8) -> Vec<SwarmEffect> {
    effects_of(|effects| peers.introduce(&peer(asker), &peer(other), 0, effects))
}

#[test]
fn a_rendezvous_peer_sends_each_side_the_observed_address_of_the_other() {
    let mut seed = peers();
    inbound(&mut seed, 1, ONE, &["/ip4/10.0.0.2/tcp/4880", "/ip4/198.51.100.1/tcp/4880"]);
    inbound(&mut seed, 2, OTHER, &["/ip4/10.0.0.2/tcp/4880", OTHER, "/ip4/203.0.113.1/udp/4880/quic-v1"]);
    let meet = |to, n, addresses: &[&str], leads| SwarmEffect::Control {
        peer: peer(to),
        message: ControlMessage::Meet {
            peer: peer(n),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            leads,
        },
    };
    let expected = [meet(2, 1, &[ONE, "/ip4/198.51.100.1/tcp/4880"], true), meet(1, 2, &[OTHER], false)];
    assert_eq!(introduce(&mut seed, 1, 2), expected);
    assert_eq!(introduce(&mut seed, 1, 3), [], "it has no session with that one");
    assert_eq!(introduce(&mut seed, 1, 1), []);
    let most = (0..1_000).filter(|_| !introduce(&mut seed, 1, 2).is_empty()).count();
    assert!(most < 32, "{most}");
    assert_eq!(introduce(&mut seed, 2, 1).len(), 2, "others may still ask");
}

#[test]
fn peers_behind_one_router_get_their_private_addresses() {
    let mut seed = peers();
    inbound(&mut seed, 1, ONE, &["/ip4/10.0.0.2/tcp/4880"]);
    inbound(&mut seed, 2, "/ip4/198.51.100.1/tcp/4880", &["/ip4/10.0.0.3/tcp/4880"]);
    let advertised = introduce(&mut seed, 1, 2).into_iter().map(|effect| match effect {
        SwarmEffect::Control { message: ControlMessage::Meet { addresses, .. }, .. } => addresses[0].clone(),
        other => panic!("{other:?}"),
    });
    assert_eq!(advertised.collect::<Vec<_>>(), ["/ip4/10.0.0.2/tcp/4880", "/ip4/10.0.0.3/tcp/4880"]);
}

/// The addresses of peer `n` that the other peer receives.
fn addresses_of(effects: Vec<SwarmEffect>, n: u8) -> Vec<String> {
    let addresses = effects.into_iter().find_map(|effect| match effect {
        SwarmEffect::Control { message: ControlMessage::Meet { peer: whom, addresses, .. }, .. } if whom == peer(n) => {
            Some(addresses)
        }
        _ => None,
    });
    addresses.expect("they are introduced")
}

#[test]
fn the_second_machine_behind_a_router_is_not_dialled_at_the_port_of_the_first() {
    let mut seed = peers();
    // Both listen on this port, and the first one got it from the router.
    let port = "/ip4/198.51.100.1/tcp/4880";
    inbound(&mut seed, 1, port, &[port]);
    inbound(&mut seed, 2, ONE, &[port]);
    inbound(&mut seed, 3, OTHER, &[OTHER]);
    assert_eq!(addresses_of(introduce(&mut seed, 3, 1), 1), [port]);
    assert_eq!(addresses_of(introduce(&mut seed, 3, 2), 2), [ONE]);
    seed.disconnected(&peer(1), 0);
    assert_eq!(addresses_of(introduce(&mut seed, 3, 2), 2), [ONE], "the router still has the port for the first one");
    let later = effects_of(|effects| seed.introduce(&peer(3), &peer(2), 3_600_000, effects));
    assert_eq!(addresses_of(later, 2), [ONE, port], "the first one left an hour ago");
}

#[test]
fn peers_that_are_seen_in_different_networks_are_not_introduced() {
    let mut seed = peers();
    inbound(&mut seed, 1, ONE, &[]);
    inbound(&mut seed, 2, "/ip4/10.0.0.2/tcp/4880", &[]);
    inbound(&mut seed, 3, "/ip6/2001:db8::1/tcp/4880", &[]);
    inbound(&mut seed, 4, "/ip6/2001:db8:1::1/tcp/4880", &[]);
    for (one, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1)] {
        assert_eq!(introduce(&mut seed, one, other), [], "{one} and {other}");
    }
    assert_eq!(introduce(&mut seed, 3, 4).len(), 2);
}

#[test]
fn rendezvous_peers_are_tried_one_after_another_and_each_dial_begins_with_another_one() {
    let mut peers = joined();
    peers.set_own_ips(&BTreeSet::from(["10.0.0.2".parse().expect("an address")]));
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.4/tcp/1/p2p/{}", peer(4))]);
    for (n, address) in [(2, "/ip4/192.0.2.2/tcp/1"), (4, "/ip4/192.0.2.4/tcp/1"), (5, "/ip4/10.0.0.5/tcp/1")] {
        ready(&mut peers, n, address);
    }
    for teller in [2, 5] {
        peers.on_exchanged_peer(&peer(teller), &peer(3), &[OTHER.to_owned()], false, 0);
    }
    assert_eq!(dials(&mut peers, 0).len(), 1);
    assert_eq!(requests(&mut peers, 199), [], "it may still answer");
    // The ticket names two neighbours, and a third reported the peer. The other reporter is in this node's network.
    let in_turn = |peers: &mut PeerManager, from_ms: u64| -> Vec<PeerId> {
        (0..6).flat_map(|turn| requests(peers, from_ms + turn * 1_000)).map(|(neighbour, _)| neighbour).collect()
    };
    assert_eq!(in_turn(&mut peers, 200), [peer(1), peer(4), peer(2)]);
    assert_eq!(peers.punch_counts(), HolePunchCounts { unanswered: 1, ..HolePunchCounts::default() });
    peers.dial_failed(&peer(3), 15_000);
    assert_eq!(dials(&mut peers, 20_000).len(), 1);
    // Only bootstrap peers are trusted if the peer is behind the same router.
    assert_eq!(in_turn(&mut peers, 20_200), [peer(4), peer(1), peer(2)]);
}

#[test]
fn a_dial_that_a_router_refuses_starts_hole_punching_at_once() {
    let mut peers = joined();
    peers.on_exchanged_peer(&peer(1), &peer(3), &[OTHER.to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    peers.dial_failed(&peer(3), 10);
    assert_eq!(requests(&mut peers, 10), [(peer(1), peer(3))]);
}

#[test]
fn an_introduction_goes_on_when_the_dial_before_it_fails() {
    let mut peers = joined();
    peers.on_exchanged_peer(&peer(1), &peer(3), &[OTHER.to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    assert_eq!(requests(&mut peers, 200), [(peer(1), peer(3))]);
    assert!(meet(&mut peers, 1, 3, &[OTHER], 300).is_some());
    peers.dial_failed(&peer(3), 400);
    assert_eq!(requests(&mut peers, 500), []);
    peers.connected(&peer(3), OTHER.to_owned(), true, member(), 700);
    assert!(peers.sessions()[&peer(3)].is_punched);
}

#[test]
fn a_peer_that_answers_needs_no_introduction() {
    let mut peers = joined();
    peers.on_exchanged_peer(&peer(1), &peer(3), &[OTHER.to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    peers.connected(&peer(3), OTHER.to_owned(), true, member(), 100);
    assert_eq!(requests(&mut peers, 200), []);
    assert!(!peers.sessions()[&peer(3)].is_punched);
}

#[test]
fn an_introduction_leads_to_two_addresses_at_most_and_to_private_ones_only_from_a_seed() {
    let mut peers = joined();
    peers.set_own_ips(&BTreeSet::from(["10.1.2.3".parse().expect("an address")]));
    ready(&mut peers, 2, "/ip4/192.0.2.2/tcp/4880");
    let near = "/ip4/10.1.2.9/tcp/1";
    let far = "/ip4/10.9.2.9/tcp/1";
    let refused =
        [far, "/ip4/127.0.0.1/tcp/22", "/ip6/fe80::1/tcp/1", "/dns4/localhost/tcp/1", "/dns/example.org/tcp/1"];
    assert_eq!(meet(&mut peers, 1, 10, &refused, 0), None);
    assert_eq!(meet(&mut peers, 1, 10, &["/ip4/203.0.113.1/udp/1/quic-v1"], 0), None);
    assert_eq!(meet(&mut peers, 2, 10, &[near], 0), None);
    assert_eq!(meet(&mut peers, 1, 10, &[near, OTHER, ONE], 0), Some(vec![near.to_owned(), OTHER.to_owned()]));
    assert_eq!(meet(&mut peers, 1, 10, &[OTHER], 0), None, "it was introduced a moment ago");
    assert_eq!(meet(&mut peers, 1, 2, &[OTHER], 0), None, "it is here");
    assert_eq!(meet(&mut peers, 1, 0, &[OTHER], 0), None, "that is this node");
    assert_eq!(meet(&mut peers, 7, 11, &[OTHER], 0), None, "no neighbour says so");
}

#[test]
fn a_malicious_neighbour_cannot_aim_nodes_at_a_third_party() {
    let mut peers = joined();
    let mut dials = 0;
    let mut now_ms = 0;
    for number in 0..3_000_u32 {
        let invented = PeerId::from_bytes(&[&[9_u8][..], &number.to_be_bytes()].concat()).expect("in bounds");
        let victim = format!("/ip4/203.0.113.9/tcp/{}", number % 1_000);
        peers.punch_holes(now_ms, &mut Vec::new());
        let addresses = [victim, ONE.to_owned()];
        let met = effects_of(|effects| peers.on_introduction(&peer(1), &invented, &addresses, true, now_ms, effects));
        if let [SwarmEffect::HolePunch { addresses, .. }] = met.as_slice() {
            dials += addresses.len();
        }
        now_ms += 10;
    }
    // To 16 peers at once, for ten seconds each.
    assert!(dials <= 2 * 16 * 4, "{dials} in {now_ms} ms");
}

#[test]
fn an_unsolicited_hole_punch_does_not_count_as_outbound() {
    let mut peers = joined();
    assert!(meet(&mut peers, 1, 2, &[OTHER], 0).is_some());
    peers.connected(&peer(2), OTHER.to_owned(), true, member(), 400);
    let session = &peers.sessions()[&peer(2)];
    assert!(session.is_punched && !session.outbound);
    // A peer that this node failed to dial before counts as outbound.
    peers.on_exchanged_peer(&peer(1), &peer(3), &[ONE.to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    assert_eq!(requests(&mut peers, 200), [(peer(1), peer(3))]);
    assert!(meet(&mut peers, 1, 3, &[ONE], 300).is_some());
    peers.connected(&peer(3), ONE.to_owned(), true, member(), 700);
    let session = &peers.sessions()[&peer(3)];
    assert!(session.is_punched && session.outbound);
    assert_eq!(peers.punch_counts(), HolePunchCounts { connected: 2, ..HolePunchCounts::default() });
}

#[test]
fn unsolicited_hole_punches_do_not_fill_a_node() {
    let mut peers = joined();
    peers.set_limits(4, false);
    let mut here = 1;
    for n in 2..=200 {
        if meet(&mut peers, 1, n, &[&format!("/ip4/198.51.{n}.1/tcp/1")], u64::from(n) * 1_000).is_some() {
            peers.connected(&peer(n), OTHER.to_owned(), true, member(), u64::from(n) * 1_000);
            here += 1;
        }
    }
    assert_eq!(here, 4);
    peers.set_limits(64, false);
    let half_open =
        (2..=200).filter(|n| meet(&mut peers, 1, *n, &[&format!("/ip4/9.9.{n}.1/tcp/1")], 400_000).is_some());
    assert_eq!(half_open.count(), 16);
}

#[test]
fn false_introductions_of_one_member_displace_none_of_another() {
    let mut peers = joined();
    let hostile = 2;
    let honest = 3;
    ready(&mut peers, hostile, "/ip4/192.0.2.2/tcp/4880");
    ready(&mut peers, honest, "/ip4/192.0.2.3/tcp/4880");
    let followed = (10..100).filter(|n| meet(&mut peers, hostile, *n, &[ONE], 0).is_some());
    assert_eq!(followed.count(), 8);
    assert!(meet(&mut peers, honest, 10, &[OTHER], 1).is_some(), "the same peer, at its true address");
    assert!(meet(&mut peers, honest, 100, &[OTHER], 1).is_some(), "another peer");
}

#[test]
fn a_false_introduction_does_not_keep_a_node_from_asking_its_seed() {
    let mut peers = joined();
    ready(&mut peers, 2, "/ip4/192.0.2.2/tcp/4880");
    peers.on_exchanged_peer(&peer(1), &peer(3), &[OTHER.to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    assert!(meet(&mut peers, 2, 3, &[ONE], 100).is_some());
    assert_eq!(requests(&mut peers, 200), [(peer(1), peer(3))]);
    assert!(meet(&mut peers, 1, 3, &[OTHER], 300).is_some());
}

#[test]
fn a_member_that_keeps_asking_a_seed_for_this_node_does_not_use_up_its_rate() {
    let mut peers = joined();
    assert_eq!((0..100).filter(|_| meet(&mut peers, 1, 2, &[ONE], 0).is_some()).count(), 1);
    assert!(meet(&mut peers, 1, 3, &[OTHER], 0).is_some());
}
