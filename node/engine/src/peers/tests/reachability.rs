//! Tests of how a node infers its reachability.

use updraft_protocol::transfer::site_hash;

use super::super::reachability::Reachability;
use super::*;

const SEEDS: [&str; 2] = ["/ip4/192.0.2.1/tcp/4880", "/ip4/203.0.113.1/tcp/4880"];

/// A machine at 10.0.0.2 that has dialled both seeds of its ticket.
fn joined() -> PeerManager {
    let mut peers = peers();
    peers.set_own_ips(&BTreeSet::from(["10.0.0.2".parse().expect("an address")]));
    for (n, seed) in (1..).zip(SEEDS) {
        peers.add_ticket_addresses(&[format!("{seed}/p2p/{}", peer(n))]);
        ready(&mut peers, n, seed);
    }
    peers
}

/// The addresses that this node announces after a peer reported its observed address.
fn seen(peers: &mut PeerManager, by: u8, address: &str) -> Vec<(String, bool)> {
    announced(|effects| peers.on_observed_address(&peer(by), address, effects))
}

/// The addresses that this node announces after the router's response.
fn forwarded(peers: &mut PeerManager, address: &str) -> Vec<(String, bool)> {
    announced(|effects| peers.set_port_mapping(Ok(address.to_owned()), effects))
}

fn announced(call: impl FnOnce(&mut Vec<Effect>)) -> Vec<(String, bool)> {
    let told = |effect| match effect {
        SwarmEffect::Announce { address, is_valid } => (address, is_valid),
        other => panic!("{other:?}"),
    };
    effects_of(call).into_iter().map(told).collect()
}

#[test]
fn a_machine_that_others_dial_is_open() {
    let mut peers = joined();
    assert_eq!(peers.reachability(), (Reachability::Unknown, None));
    peers.connected(&peer(3), "/ip4/10.0.0.3/tcp/50000".to_owned(), false, member(), 0);
    assert_eq!(peers.reachability().0, Reachability::Unknown, "that one is beside it");
    peers.connected(&peer(4), "/ip4/198.51.100.1/tcp/50000".to_owned(), false, member(), 0);
    assert_eq!(peers.reachability().0, Reachability::Open);
}

#[test]
fn seeds_see_whether_a_router_keeps_its_port() {
    let mut peers = joined();
    seen(&mut peers, 1, "/ip4/127.0.0.1/tcp/4880");
    assert_eq!(peers.reachability(), (Reachability::Unknown, None), "there is no router inside a machine");
    let outer = "/ip4/198.51.100.7/tcp/14880";
    seen(&mut peers, 1, outer);
    seen(&mut peers, 2, outer);
    assert_eq!(peers.reachability(), (Reachability::Introduced, Some(outer)));
    ready(&mut peers, 3, "/ip4/192.0.2.3/tcp/1");
    seen(&mut peers, 3, "/ip4/198.51.100.7/tcp/1");
    assert_eq!(peers.reachability().0, Reachability::Introduced, "only peers of the ticket are believed");
    seen(&mut peers, 2, "/ip4/198.51.100.7/tcp/14881");
    assert_eq!(peers.reachability(), (Reachability::Closed, Some(outer)));
    peers.set_own_ips(&BTreeSet::from(["192.168.1.2".parse().expect("an address")]));
    assert_eq!(peers.reachability(), (Reachability::Unknown, None), "it is in another network now");
}

#[test]
fn failures_in_one_network_say_nothing_about_the_next_one() {
    let mut peers = joined();
    for n in 3..6 {
        let addresses = [format!("/ip4/198.51.{n}.1/tcp/1")];
        peers.on_introduction(&peer(1), &peer(n), &addresses, true, 0, &mut Vec::new());
    }
    peers.punch_holes(10_000, &mut Vec::new());
    assert_eq!(peers.reachability().0, Reachability::Closed);
    peers.set_own_ips(&BTreeSet::from(["192.168.1.2".parse().expect("an address")]));
    assert_eq!(peers.reachability().0, Reachability::Unknown);
}

#[test]
fn failures_with_peers_behind_one_router_say_nothing_about_the_router_of_this_node() {
    let mut peers = joined();
    for n in 3..9 {
        let addresses = [format!("/ip4/198.51.100.1/tcp/{n}")];
        peers.on_introduction(&peer(1), &peer(n), &addresses, true, 0, &mut Vec::new());
    }
    peers.punch_holes(10_000, &mut Vec::new());
    assert_eq!(peers.punch_counts().failed, 6);
    assert_eq!(peers.reachability().0, Reachability::Unknown);
}

#[test]
fn introductions_that_a_change_of_networks_ends_say_nothing_about_the_new_one() {
    let mut peers = joined();
    for n in 3..6 {
        let addresses = [format!("/ip4/198.51.{n}.1/tcp/1")];
        peers.on_introduction(&peer(1), &peer(n), &addresses, true, 0, &mut Vec::new());
    }
    peers.set_own_ips(&BTreeSet::from(["192.168.1.2".parse().expect("an address")]));
    peers.punch_holes(10_000, &mut Vec::new());
    assert_eq!(peers.reachability().0, Reachability::Unknown);
}

#[test]
fn a_forwarded_port_makes_a_machine_open_if_its_router_has_a_public_address() {
    let mut peers = joined();
    ready(&mut peers, 3, "/ip4/192.0.2.3/tcp/1");
    seen(&mut peers, 3, "/ip4/198.51.100.7/tcp/50000");
    let outer = "/ip4/198.51.100.7/tcp/4880";
    let other = "/ip4/198.51.100.7/tcp/14880";
    assert_eq!(forwarded(&mut peers, outer), [(outer.to_owned(), true)]);
    assert_eq!(peers.reachability().0, Reachability::Open);
    assert_eq!(forwarded(&mut peers, outer), [], "the lease was renewed");
    let moved = [(outer.to_owned(), false), (other.to_owned(), true)];
    assert_eq!(forwarded(&mut peers, other), moved);
    assert_eq!(forwarded(&mut peers, "/ip4/100.64.0.2/tcp/4880"), [(other.to_owned(), false)]);
    assert!(
        peers.port_mapping().is_some_and(|answer| answer.is_err_and(|reason| reason.contains("100.64.0.2 is private")))
    );
    assert_eq!(peers.reachability().0, Reachability::Unknown);
}

#[test]
fn a_malicious_router_cannot_direct_peers_at_a_victim() {
    let victim = "/ip4/203.0.113.66/tcp/443";
    let outer = "/ip4/198.51.100.7/tcp/4880";
    // This node is a seed, so peers trust the addresses that it advertises.
    let mut seed = peers();
    assert_eq!(forwarded(&mut seed, victim), []);
    assert_eq!(seed.port_mapping(), Some(Ok(victim)), "a first ticket has nothing else");
    for (n, at) in [(1, "/ip4/10.0.0.2/tcp/4880"), (2, "/ip6/2001:db8::2/tcp/4880"), (3, outer)] {
        assert_eq!(seed.port_mapping(), Some(Ok(victim)), "peer {n} is not here yet");
        seed.connected(&peer(n), format!("/ip4/192.0.2.{n}/tcp/50000"), false, member(), 0);
        assert_eq!(seen(&mut seed, n, at), []);
    }
    assert!(seed.port_mapping().is_some_and(|answer| answer.is_err()));
    assert_eq!(forwarded(&mut seed, outer), [(outer.to_owned(), true)], "the truth");
    seed.disconnected(&peer(3), 0);
    assert_eq!(forwarded(&mut seed, outer), [], "it is still true");
    assert_eq!(forwarded(&mut seed, victim), [(outer.to_owned(), false)]);
}

#[test]
fn peers_that_did_not_answer_are_dialled_again_once_the_router_forwards_a_port() {
    let mut peers = joined();
    seen(&mut peers, 1, "/ip4/198.51.100.7/tcp/50000");
    peers.on_exchanged_peer(&peer(1), &peer(3), &["/ip4/198.51.100.1/tcp/4880".to_owned()], false, 0);
    assert_eq!(dials(&mut peers, 0), [peer(3)]);
    peers.dial_failed(&peer(3), 0);
    assert_eq!(dials(&mut peers, 0), []);
    forwarded(&mut peers, "/ip4/198.51.100.7/tcp/4880");
    assert_eq!(dials(&mut peers, 0), [peer(3)]);
}

#[test]
fn the_names_of_sites_count_more_than_addresses() {
    let mut peers = peers();
    peers.set_own_ips(&BTreeSet::from(["10.0.1.2".parse().expect("an address")]));
    let beside = "/ip4/10.0.2.2/tcp/4880";
    let far = "/ip4/198.51.100.7/tcp/4880";
    let neighbours = [(beside, None), (far, None), (beside, Some("b")), (far, Some("a"))];
    for (n, (address, site)) in (1..).zip(neighbours) {
        peers.connected(&peer(n), address.to_owned(), true, member(), 0);
        let site = site.map(|site| site_hash(site, &peer(n)));
        let hello = Hello { site, ..Hello::default() };
        peers.on_hello(&peer(n), hello).expect("its first hello");
    }
    let near = |site| (1..=4).map(|n| peers.is_near(&peer(n), site)).collect::<Vec<bool>>();
    assert_eq!(near(Some("a")), [true, false, false, true]);
    assert_eq!(near(None), [true, false, true, false], "this node has no name to compare");
    assert_ne!(
        site_hash("a", &peer(1)),
        site_hash("a", &peer(2)),
        "a peer cannot pass as another one by repeating its mark"
    );
}
