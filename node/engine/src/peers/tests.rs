//! Tests of peer management, in one node and (`fleet`) in whole fleets.

mod fleet;
mod hole_punching;
mod members;
mod reachability;

use rand::SeedableRng as _;
use updraft_protocol::transfer::ControlMessage;

use super::backoff::URGENT_BACKOFF_MS;
use super::session::ROOT_RETRY_MS;
use super::*;

fn peer(n: u8) -> PeerId {
    PeerId::from_bytes(&[n; 8]).expect("in bounds")
}

fn member() -> Member {
    Member { role: MemberRole::Member, grant: None, is_new: false, signer: None }
}

fn peers() -> PeerManager {
    PeerManager::new(peer(0), SmallRng::seed_from_u64(1))
}

fn ready(peers: &mut PeerManager, n: u8, address: &str) {
    peers.connected(&peer(n), address.to_owned(), true, member(), 0);
    peers.on_hello(&peer(n), Hello::default()).expect("its first hello");
}

/// The swarm effects of `call`.
fn effects_of(call: impl FnOnce(&mut Vec<Effect>)) -> Vec<SwarmEffect> {
    let mut effects = Vec::new();
    call(&mut effects);
    let of_swarm = |effect| if let Effect::Swarm(effect) = effect { effect } else { panic!("{effect:?}") };
    effects.into_iter().map(of_swarm).collect()
}

/// The peers that `call` dials.
fn dialled_by(call: impl FnOnce(&mut Vec<Effect>)) -> Vec<PeerId> {
    let whom = |effect| if let SwarmEffect::Dial { peer, .. } = effect { peer } else { panic!("{effect:?}") };
    effects_of(call).into_iter().map(whom).collect()
}

fn dials(peers: &mut PeerManager, now_ms: u64) -> Vec<PeerId> {
    dialled_by(|effects| peers.dial_due(now_ms, effects))
}

/// The peers that a node dials when it needs a seed.
fn seed_dials(peers: &mut PeerManager, now_ms: u64) -> Vec<PeerId> {
    dialled_by(|effects| {
        peers.dial_seeds(now_ms, effects);
    })
}

/// The peers that a node prunes.
fn prune(peers: &mut PeerManager, now_ms: u64, usage: impl Fn(&PeerId) -> SessionUse) -> Vec<PeerId> {
    let whom = |effect| if let SwarmEffect::Disconnect { peer } = effect { Some(peer) } else { None };
    effects_of(|effects| peers.prune(now_ms, usage, effects)).into_iter().filter_map(whom).collect()
}

#[test]
fn a_dead_ticket_address_is_tried_again_within_seconds_and_never_twice_at_once() {
    let mut peers = peers();
    let address = format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1));
    peers.add_ticket_addresses(&[address]);
    for round in 0..20_u64 {
        let now_ms = round * URGENT_BACKOFF_MS;
        assert_eq!(dials(&mut peers, now_ms).len(), 1, "round {round}");
        assert_eq!(dials(&mut peers, now_ms).len(), 0, "already dialling");
        peers.dial_failed(&peer(1), now_ms);
    }
}

#[test]
fn loopback_addresses_are_shared_with_neighbours_on_this_host_only() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/127.0.0.1/tcp/10");
    ready(&mut peers, 2, "/ip4/127.0.0.1/tcp/20");
    ready(&mut peers, 3, "/ip4/192.0.2.7/tcp/30");
    let told: Vec<PeerId> = effects_of(|effects| peers.advertise(&peer(1), 0, effects))
        .into_iter()
        .filter_map(|effect| match effect {
            SwarmEffect::Control { peer: to, message: ControlMessage::Peers(records) } => {
                records.iter().any(|record| record.peer == peer(1)).then_some(to)
            }
            _ => None,
        })
        .collect();
    assert_eq!(told, [peer(2)]);
}

#[test]
fn a_claimed_root_is_requested_once_in_a_while_and_remembered() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/10.0.0.1/tcp/1");
    peers.on_head(&peer(1), 5, 0);
    assert!(peers.claims_root(&peer(1), 5) && !peers.claims_root(&peer(1), 6));
    assert!(peers.try_request_root(&peer(1), 2, 0));
    assert!(!peers.try_request_root(&peer(1), 2, ROOT_RETRY_MS - 1));
    assert!(peers.try_request_root(&peer(1), 3, 1), "the next root of a chain is not delayed");
    assert!(peers.try_request_root(&peer(1), 3, ROOT_RETRY_MS + 1));
    assert!(!peers.try_request_root(&peer(2), 2, 0), "there is no session");
}

#[test]
fn under_a_new_root_a_peer_may_have_a_lower_timestamp_version() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/10.0.0.1/tcp/1");
    for (root, timestamp) in [(1, u64::MAX), (2, 1), (1, 5)] {
        peers.on_head(&peer(1), root, timestamp);
    }
    assert_eq!(peers.claimed_versions(0)[&peer(1)], HeadVersions { root: 2, timestamp: 1 });
}

#[test]
fn a_full_neighbourhood_dials_nobody() {
    let mut peers = peers();
    for n in 1..=12 {
        ready(&mut peers, n, &format!("/ip4/192.0.2.{n}/tcp/1"));
    }
    peers.add_local_peer(&peer(99), &["/ip4/192.0.2.99/tcp/1".to_owned()]);
    assert!(dials(&mut peers, 0).is_empty());
}

#[test]
fn inbound_peers_do_not_decide_whom_a_node_dials() {
    let mut peers = peers();
    for n in 1..=40 {
        peers.connected(&peer(n), format!("/ip4/192.0.2.{n}/tcp/1"), false, member(), 0);
    }
    peers.add_local_peer(&peer(99), &["/ip4/192.0.2.99/tcp/1".to_owned()]);
    assert_eq!(dials(&mut peers, 0).len(), 1);
}

#[test]
fn a_neighbour_that_invents_peers_does_not_crowd_out_other_reports() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    ready(&mut peers, 2, "/ip4/192.0.2.2/tcp/1");
    let address = ["/ip4/192.0.2.99/tcp/1".to_owned()];
    for number in 0..10_000_u32 {
        let invented = PeerId::from_bytes(&[&[0_u8][..], &number.to_be_bytes()].concat()).expect("in bounds");
        peers.on_exchanged_peer(&peer(1), &invented, &address, false, 0);
    }
    assert!(peers.known.len() <= MAX_UNVERIFIED + 2);
    peers.on_exchanged_peer(&peer(2), &peer(77), &address, false, 0);
    let dialled = dials(&mut peers, 0);
    assert!(dialled.contains(&peer(77)), "{dialled:?}");
}

#[test]
fn a_neighbour_that_keeps_changing_its_addresses_does_not_flood_the_others() {
    let mut peers = peers();
    for n in 1..=8 {
        ready(&mut peers, n, &format!("/ip4/192.0.2.{n}/tcp/1"));
    }
    let mut told = 0;
    for port in 2..=10_000 {
        let address = format!("/ip4/192.0.2.1/tcp/{port}");
        peers.on_identify(&peer(1), std::slice::from_ref(&address), &address);
        told += effects_of(|effects| peers.advertise(&peer(1), 0, effects)).len();
    }
    assert!(told < 300, "{told}");
}

fn connect_inbound(peers: &mut PeerManager, n: u8, now_ms: u64) {
    peers.connected(&peer(n), format!("/ip4/192.0.2.{n}/tcp/1"), false, member(), now_ms);
    peers.on_hello(&peer(n), Hello::default()).expect("its first hello");
    peers.advertise(&peer(n), now_ms, &mut Vec::new());
}

#[test]
fn endless_transient_connections_do_not_fill_the_memory() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    for number in 0..3_000_u32 {
        let visitor = PeerId::from_bytes(&[&[0_u8][..], &number.to_be_bytes()].concat()).expect("in bounds");
        peers.connected(&visitor, "/ip4/192.0.2.99/tcp/1".to_owned(), false, member(), 0);
        peers.on_identify(&visitor, &["/ip4/192.0.2.99/tcp/1".to_owned()], "/ip4/192.0.2.99/tcp/1");
        peers.disconnected(&visitor, 1);
    }
    assert!(peers.known.len() <= MAX_KNOWN);
    assert!(peers.is_bootstrap(&peer(1)), "the ticket is never forgotten");
}

#[test]
fn a_neighbour_cannot_make_a_node_dial_its_own_machine() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    ready(&mut peers, 2, "/ip4/127.0.0.1/tcp/1");
    let mut dialled = |from: u8, about: u8, addresses: &[&str]| {
        let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
        peers.on_exchanged_peer(&peer(from), &peer(about), &addresses, false, 0);
        effects_of(|effects| peers.dial_due(0, effects))
    };
    assert_eq!(dialled(1, 50, &["/ip4/127.0.0.1/tcp/22", "/ip6/::1/tcp/22", "/ip4/169.254.1.1/tcp/80"]), []);
    let wide = "/ip4/192.0.2.51/tcp/1".to_owned();
    let only_wide = SwarmEffect::Dial { peer: peer(51), addresses: vec![wide.clone()] };
    assert_eq!(dialled(1, 51, &["/ip4/127.0.0.1/tcp/22", &wide]), [only_wide]);
    assert_eq!(dialled(2, 52, &["/ip4/127.0.0.1/tcp/22"]).len(), 1, "a neighbour on this machine may");
    assert_eq!(dialled(99, 53, &[&wide]), [], "who has no session says nothing");
}

#[test]
fn unverified_addresses_do_not_replace_a_verified_one() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    ready(&mut peers, 2, "/ip4/192.0.2.2/tcp/1");
    let rumour = ["/ip4/203.0.113.66/tcp/1".to_owned()];
    peers.on_exchanged_peer(&peer(1), &peer(2), &rumour, false, 0);
    assert_eq!(peers.addresses(&peer(2)), ["/ip4/192.0.2.2/tcp/1"]);
    peers.disconnected(&peer(2), 0);
    peers.dial_failed(&peer(2), 0);
    peers.on_exchanged_peer(&peer(1), &peer(2), &rumour, false, 0);
    assert_eq!(peers.addresses(&peer(2)).len(), 2, "it may have moved");
}

#[test]
fn a_node_with_many_neighbours_prunes_idle_inbound_sessions() {
    let mut peers = peers();
    peers.set_limits(64, false);
    ready(&mut peers, 200, "/ip4/192.0.2.200/tcp/1");
    for n in 1..=40 {
        connect_inbound(&mut peers, n, 0);
    }
    assert_eq!(prune(&mut peers, 1_000, |_| SessionUse::Idle), [], "they have just come");
    assert_eq!(prune(&mut peers, 20_000, |_| SessionUse::Busy), [], "they are at work");
    let mut left = 41;
    for step in 0..100 {
        let leaving = prune(&mut peers, 20_000 + step * 100, |who| {
            if *who == peer(7) { SessionUse::Essential } else { SessionUse::Idle }
        });
        assert!(!leaving.contains(&peer(7)) && !leaving.contains(&peer(200)), "{leaving:?}");
        left -= leaving.len();
        for gone in leaving {
            peers.disconnected(&gone, 20_000 + step * 100);
        }
    }
    assert_eq!(left, 16);
    assert_eq!(dials(&mut peers, 60_000), [], "who was let go of is left alone");
}

#[test]
fn under_overload_newcomers_are_pruned_before_busy_or_silent_peers() {
    let mut peers = peers();
    peers.set_limits(32, true);
    for n in 1..=40 {
        connect_inbound(&mut peers, n, 0);
    }
    for n in 101..=104 {
        peers.connected(&peer(n), format!("/ip4/192.0.2.{n}/tcp/1"), false, member(), 0);
    }
    assert_eq!(prune(&mut peers, 400, |_| SessionUse::Busy), []);
    let leaving = prune(&mut peers, 600, |who| if *who <= peer(20) { SessionUse::Idle } else { SessionUse::Busy });
    assert_eq!(leaving.len(), 12, "down to what a node may have");
    assert!(leaving.iter().all(|who| *who <= peer(20)), "the idle ones first: {leaving:?}");
    let silent =
        prune(&mut peers, 2_500, |who| if *who > peer(100) { SessionUse::Idle } else { SessionUse::Essential });
    assert_eq!(silent.len(), 4, "{silent:?}");
}

#[test]
fn the_first_inbound_peers_of_a_small_node_do_not_keep_its_slots() {
    let mut peers = peers();
    peers.set_limits(4, true);
    for n in 1..=100 {
        let now_ms = u64::from(n) * 1_000;
        connect_inbound(&mut peers, n, now_ms);
        for gone in prune(&mut peers, now_ms + 600, |_| SessionUse::Idle) {
            peers.disconnected(&gone, now_ms + 600);
        }
    }
    assert_eq!(peers.sessions().len(), 4);
    assert_eq!((1..=4).filter(|n| peers.is_ready(&peer(*n))).count(), 1, "a quarter of the places");
}

#[test]
fn under_overload_a_download_is_not_ended_between_two_blocks() {
    let mut peers = peers();
    peers.set_limits(32, true);
    for n in 1..=40 {
        connect_inbound(&mut peers, n, 0);
        if n <= 10 {
            peers.on_block(&peer(n), 500);
        }
    }
    let leaving = prune(&mut peers, 600, |_| SessionUse::Idle);
    assert_eq!(leaving.len(), 8);
    assert!(leaving.iter().all(|who| *who > peer(10)), "{leaving:?}");
}

#[test]
fn a_publisher_dials_the_seed_though_it_was_pruned() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    for n in 2..=14 {
        ready(&mut peers, n, &format!("/ip4/192.0.2.{n}/tcp/1"));
    }
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    peers.on_pruned(&peer(1), 10_000);
    peers.disconnected(&peer(1), 10_000);
    assert_eq!(dials(&mut peers, 20_000), []);
    assert_eq!(seed_dials(&mut peers, 10_500), [], "not at once");
    assert_eq!(seed_dials(&mut peers, 13_000), [peer(1)]);
    assert_eq!(seed_dials(&mut peers, 13_000), [], "already dialling");
}

#[test]
fn a_node_that_needs_a_seed_keeps_dialling_one() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    for n in 2..=14 {
        ready(&mut peers, n, &format!("/ip4/192.0.2.{n}/tcp/1"));
    }
    assert_eq!(seed_dials(&mut peers, 1_000), [peer(1)]);
    peers.dial_failed(&peer(1), 2_000);
    assert_eq!(seed_dials(&mut peers, 2_100), [], "not at once");
    assert_eq!(seed_dials(&mut peers, 2_000 + URGENT_BACKOFF_MS), [peer(1)]);
    peers.dial_failed(&peer(1), 11_000);
    peers.connected(&peer(20), "/ip4/192.0.2.20/tcp/1".to_owned(), false, Member::seed(), 11_000);
    assert_eq!(seed_dials(&mut peers, 60_000), [], "another one is here");
}

#[test]
fn a_neighbour_is_saved_once_in_a_session_and_again_if_its_address_changes() {
    let mut peers = peers();
    assert_eq!(peers.addresses_to_save(&peer(1), 0), None, "there is no session");
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    let first = vec!["/ip4/192.0.2.1/tcp/1".to_owned()];
    assert_eq!(peers.addresses_to_save(&peer(1), 0), Some(first.clone()));
    peers.on_identify(&peer(1), &first, &first[0]);
    assert_eq!(peers.addresses_to_save(&peer(1), 0), None);
    peers.on_identify(&peer(1), &["/ip4/192.0.2.1/tcp/2".to_owned()], &first[0]);
    assert_eq!(peers.addresses_to_save(&peer(1), 0).map(|addresses| addresses.len()), Some(2));
    peers.disconnected(&peer(1), 0);
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    assert!(peers.addresses_to_save(&peer(1), 0).is_some(), "it was here again");
}

#[test]
fn a_banned_peer_that_is_all_there_is_is_dialled_once_the_ban_is_over() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    peers.ban(&peer(1));
    assert_eq!((dials(&mut peers, 1_000), dials(&mut peers, 60_000)), (vec![], vec![]));
    peers.unban(&peer(1));
    assert_eq!(dials(&mut peers, 61_000).len(), 1);
}

#[test]
fn a_dial_without_a_result_is_made_again() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    assert_eq!(dials(&mut peers, 20_000), []);
    assert_eq!(dials(&mut peers, 31_000).len(), 1);
}

#[test]
fn addresses_that_mean_this_machine_are_not_learned_from_afar() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    let told = ["/ip4/127.0.0.1/tcp/22".to_owned(), "/ip4/192.0.2.1/tcp/2".to_owned()];
    peers.on_identify(&peer(1), &told, "/ip4/192.0.2.1/tcp/1");
    assert_eq!(peers.addresses(&peer(1)), ["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.1/tcp/2"]);
}

#[test]
fn a_neighbour_cannot_send_a_node_to_third_parties() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/198.51.100.1/tcp/1");
    let mut connections = 0;
    for now_ms in (0..35_000_u64).step_by(100) {
        for number in 0..10 {
            let id = [&[0_u8][..], &(now_ms + number).to_be_bytes()].concat();
            let invented = PeerId::from_bytes(&id).expect("in bounds");
            let addresses: Vec<String> = (0..16).map(|port| format!("/ip4/203.0.113.9/tcp/{port}")).collect();
            peers.on_exchanged_peer(&peer(1), &invented, &addresses, false, now_ms);
        }
        for effect in effects_of(|effects| peers.dial_due(now_ms, effects)) {
            let SwarmEffect::Dial { peer, addresses } = effect else { continue };
            connections += addresses.len();
            peers.dial_failed(&peer, now_ms);
        }
    }
    assert!(connections <= 64 + 140, "{connections}");
}

#[test]
fn an_inbound_peer_is_not_advertised_at_the_address_of_another() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    peers.connected(&peer(2), "/ip4/198.51.100.2/tcp/50000".to_owned(), false, member(), 0);
    let own = "/ip4/198.51.100.2/tcp/1".to_owned();
    let advertised = [own.clone(), "/ip4/203.0.113.9/tcp/1".to_owned(), "/dns4/example.org/tcp/1".to_owned()];
    peers.on_identify(&peer(2), &advertised, "/ip4/198.51.100.2/tcp/50000");
    peers.on_hello(&peer(2), Hello::default()).expect("its first hello");
    let effects = effects_of(|effects| peers.advertise(&peer(2), 0, effects));
    let introduced = effects.into_iter().find_map(|effect| match effect {
        SwarmEffect::Control { peer: to, message: ControlMessage::Peers(records) } if to == peer(1) => Some(records),
        _ => None,
    });
    assert_eq!(introduced.expect("others hear of it")[0].addresses, [own]);
    assert_eq!(peers.addresses(&peer(2)).len(), 2, "a name is not believed");
}

#[test]
fn a_seed_with_a_new_key_is_found_at_its_old_address_and_the_old_key_is_rarely_dialled() {
    let mut peers = peers();
    peers.set_own_role(MemberRole::Member, false);
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    assert_eq!(dials(&mut peers, 0).len(), 1);
    let mut effects = Vec::new();
    peers.on_wrong_peer(&peer(1), &peer(2), "/ip4/192.0.2.1/tcp/1", 0, &mut effects);
    peers.dial_failed(&peer(1), 0);
    assert!(matches!(&effects[..], [Effect::Swarm(SwarmEffect::Dial { peer: found, .. })] if *found == peer(2)));
    assert!(!peers.is_bootstrap(&peer(2)), "it has proved nothing yet");
    peers.connected(&peer(2), "/ip4/192.0.2.1/tcp/1".to_owned(), true, Member::seed(), 100);
    assert!(peers.is_bootstrap(&peer(2)) && peers.is_seed(&peer(2)));
    assert_eq!(dials(&mut peers, 10_000), [peer(1)], "it may be elsewhere");
    peers.on_wrong_peer(&peer(1), &peer(2), "/ip4/192.0.2.1/tcp/1", 0, &mut Vec::new());
    peers.dial_failed(&peer(1), 10_000);
    for now_ms in (10_000..600_000).step_by(1_000) {
        assert_eq!(dials(&mut peers, now_ms), [], "at {now_ms} ms");
    }
    assert_eq!(dials(&mut peers, 1_300_000), [peer(1)]);
}

#[test]
fn two_running_machines_with_one_identity_are_noticed_and_a_restart_is_not() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    for instance in [7, 7, 8, 8, 9] {
        assert_eq!(peers.detect_duplicate(&peer(1), instance), None, "{instance}");
    }
    let other = Some("a machine at /ip4/192.0.2.1/tcp/1".to_owned());
    assert_eq!(peers.detect_duplicate(&peer(1), 7), None, "the original is back, and keeps the identity");
    assert_eq!(peers.detect_duplicate(&peer(1), 8), other);
    assert_eq!(peers.detect_duplicate(&peer(1), 9), other);
    assert_eq!(peers.detect_duplicate(&peer(1), 7), None);
    for instance in 100..100 + 10 * MAX_INSTANCES as u64 {
        assert_eq!(peers.detect_duplicate(&peer(1), instance), None);
    }
    assert_eq!(peers.known[&peer(1)].instances.len(), MAX_INSTANCES);
}

#[test]
fn a_neighbour_that_uses_up_the_dials_delays_the_next_newcomer_by_a_few() {
    let mut peers = peers();
    ready(&mut peers, 1, "/ip4/192.0.2.1/tcp/1");
    ready(&mut peers, 2, "/ip4/192.0.2.2/tcp/1");
    let addresses = [8, 9].map(|port| format!("/ip4/192.0.2.9/tcp/{port}"));
    let dialled = |peers: &mut PeerManager, now_ms| -> Vec<PeerId> {
        let dialled = dials(peers, now_ms);
        for peer in &dialled {
            peers.dial_failed(peer, now_ms);
        }
        dialled
    };
    let mut now_ms = 0;
    for invented in 0..60_u16 {
        let invented = PeerId::from_bytes(&[&[7; 8][..], &invented.to_be_bytes()].concat()).expect("in bounds");
        peers.on_exchanged_peer(&peer(1), &invented, &addresses, false, now_ms);
    }
    while !dialled(&mut peers, now_ms).is_empty() {
        now_ms += 10;
    }
    peers.on_exchanged_peer(&peer(2), &peer(3), &addresses, false, now_ms);
    let next = std::iter::from_fn(|| {
        now_ms += 10;
        Some(dialled(&mut peers, now_ms))
    });
    let next: Vec<PeerId> = next.take(600).flatten().take(10).collect();
    assert!(next.contains(&peer(3)), "{next:?}");
}
