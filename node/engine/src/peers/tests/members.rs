//! Tests of the separation of members and guests, and of a node that is refused admission.

use super::*;

const ADDRESS: &str = "/ip4/192.0.2.2/tcp/1";

/// A neighbour that dialled this node, and can be dialled.
fn inbound(peers: &mut PeerManager, n: u8, member: Member) {
    let address = format!("/ip4/192.0.2.{n}/tcp/1");
    peers.connected(&peer(n), address.clone(), false, member, 0);
    peers.on_hello(&peer(n), Hello::default()).expect("its first hello");
    peers.on_identify(&peer(n), std::slice::from_ref(&address), &address);
}

#[test]
fn members_and_guests_do_not_learn_of_each_other() {
    let mut seed = peers();
    for (n, member) in [(1, member()), (2, Member::guest()), (3, member()), (4, Member::guest()), (5, Member::seed())] {
        inbound(&mut seed, n, member);
    }
    let heard = |seed: &mut PeerManager, newcomer: u8| -> Vec<(PeerId, Vec<PeerId>)> {
        let records = |effect| match effect {
            SwarmEffect::Control { peer, message: ControlMessage::Peers(records) } => {
                let mut told: Vec<PeerId> = records.into_iter().map(|record| record.peer).collect();
                told.sort_unstable();
                (peer, told)
            }
            other => panic!("{other:?}"),
        };
        let effects = effects_of(|effects| seed.advertise(&peer(newcomer), 0, effects));
        let mut heard: Vec<(PeerId, Vec<PeerId>)> = effects.into_iter().map(records).collect();
        heard.sort_unstable();
        heard
    };
    let others = |n: u8, other: u8| {
        vec![(peer(n), vec![peer(other), peer(5)]), (peer(other), vec![peer(n)]), (peer(5), vec![peer(n)])]
    };
    assert_eq!(heard(&mut seed, 1), others(1, 3));
    assert_eq!(heard(&mut seed, 2), others(2, 4));
    let introduced = |seed: &mut PeerManager, one, other| {
        !effects_of(|effects| seed.introduce(&peer(one), &peer(other), 0, effects)).is_empty()
    };
    assert!(introduced(&mut seed, 1, 3) && introduced(&mut seed, 2, 4) && introduced(&mut seed, 2, 5));
    assert!(!introduced(&mut seed, 1, 2) && !introduced(&mut seed, 2, 1));
    // A member is offline, and a guest reports its address.
    seed.disconnected(&peer(1), 0);
    seed.dial_failed(&peer(1), 0);
    for teller in [2, 3] {
        seed.on_exchanged_peer(&peer(teller), &peer(1), &[format!("/ip4/203.0.113.{teller}/tcp/1")], false, 0);
    }
    assert_eq!(seed.addresses(&peer(1)), ["/ip4/192.0.2.1/tcp/1", "/ip4/203.0.113.3/tcp/1"]);
}

#[test]
fn a_crowd_of_guests_gives_way_to_members() {
    let mut peers = peers();
    peers.set_limits(32, true);
    for n in 1..=60 {
        inbound(&mut peers, n, if n <= 10 { member() } else { Member::guest() });
        peers.advertise(&peer(n), 0, &mut Vec::new());
    }
    let leaving = prune(&mut peers, 600, |who| if *who <= peer(10) { SessionUse::Idle } else { SessionUse::Busy });
    assert_eq!(leaving.len(), 28);
    assert!(leaving.iter().all(|who| *who > peer(10)), "{leaving:?}");
    for n in 1..=60 {
        peers.disconnected(&peer(n), 1_000);
    }
    for number in 0..3_000_u32 {
        let guest = PeerId::from_bytes(&[&[0_u8][..], &number.to_be_bytes()].concat()).expect("in bounds");
        peers.connected(&guest, ADDRESS.to_owned(), false, Member::guest(), 2_000);
        peers.disconnected(&guest, 2_000);
    }
    assert!(peers.known.len() <= MAX_KNOWN && (1..=10).all(|n| peers.known.contains_key(&peer(n))));
}

#[test]
fn a_node_without_a_grant_dials_only_the_peers_of_its_ticket() {
    let mut newcomer = peers();
    newcomer.set_own_role(MemberRole::Member, false);
    newcomer.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    newcomer.add_local_peer(&peer(2), &[ADDRESS.to_owned()]);
    assert_eq!(dials(&mut newcomer, 0), [peer(1)]);
    newcomer.set_own_role(MemberRole::Member, true);
    assert_eq!(dials(&mut newcomer, 0), [peer(2)]);
    let mut guest = peers();
    guest.set_own_role(MemberRole::Guest, false);
    guest.add_local_peer(&peer(2), &[ADDRESS.to_owned()]);
    assert_eq!(dials(&mut guest, 0), [peer(2)]);
}

#[test]
fn a_seed_that_refuses_a_node_is_retried_after_a_minute_and_one_that_starts_after_seconds() {
    let mut peers = peers();
    peers.add_ticket_addresses(&[format!("/ip4/192.0.2.1/tcp/1/p2p/{}", peer(1))]);
    let mut again_ms = |refusal, from_ms: u64| {
        let mut dialled_ms = Vec::new();
        for now_ms in (from_ms..from_ms + 130_000).step_by(1_000) {
            for peer in dials(&mut peers, now_ms) {
                dialled_ms.push(now_ms);
                peers.on_refused(&peer, refusal, now_ms);
            }
        }
        dialled_ms[1] - dialled_ms[0]
    };
    assert!((4_000..=7_000).contains(&again_ms(Refusal::NotYet, 0)));
    assert!((60_000..=121_000).contains(&again_ms(Refusal::Revoked, 200_000)));
}

#[test]
fn a_peer_that_the_ticket_does_not_name_is_forgotten_if_it_keeps_refusing_admission() {
    let mut peers = peers();
    peers.add_local_peer(&peer(2), &[ADDRESS.to_owned()]);
    let mut dialled_ms = Vec::new();
    for now_ms in (0..6 * 3_600_000_u64).step_by(10_000) {
        if dials(&mut peers, now_ms) == [peer(2)] {
            dialled_ms.push(now_ms);
            peers.on_refused(&peer(2), Refusal::Unknown, now_ms);
        }
    }
    assert!(dialled_ms.windows(2).all(|two| two[1] - two[0] >= 600_000), "{dialled_ms:?}");
    assert_eq!(dialled_ms.len(), MAX_FAILURES as usize + 1);
}
