//! Tests of the limits on neighbours, and of the faults that end a session or cause a ban.

use updraft_engine::io::{Effect, EventKind, OperatorCommand, StoreEffect, SwarmEffect, SwarmInput};
use updraft_protocol::head::Head;
use updraft_protocol::meta::{MetaFile, MetaRequest, MetaResponse};
use updraft_protocol::transfer::ControlMessage;

use super::*;

#[test]
fn a_forged_head_bans_its_sender_for_good_reason_across_restarts() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    let mut head = Head::decode(&forge.sign(at(0)).head).expect("a head");
    machine.connect(1);
    let sig = head.timestamp.windows(7).position(|bytes| bytes == b"\"sig\":\"").expect("it is signed") + 7;
    head.timestamp[sig] = if head.timestamp[sig] == b'0' { b'1' } else { b'0' };
    machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::NewHead(head.encode()) });
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Ban { peer: banned } if *banned == peer(1))), 1);
    assert_eq!(machine.bans.len(), 1);
    machine.restart();
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Ban { .. })), 1, "imposed again at start");
    machine.connect(1);
    assert_eq!(machine.engine.connected_peers(), 0);
    machine.swarm(SwarmInput::Discovered {
        peer: peer(1),
        addresses: vec!["/ip4/192.0.2.1/tcp/1".to_owned()],
        source: updraft_engine::io::DiscoverySource::Mdns,
    });
    machine.tick_at(at(10));
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Dial { .. })), 0, "never dialled");
    machine.input(Input::Operator(OperatorCommand::Unban(peer(1))));
    assert!(machine.bans.is_empty());
    machine.connect(1);
    assert_eq!(machine.engine.connected_peers(), 1);
}

#[test]
fn saving_a_newcomer_does_not_evict_a_connected_peer() {
    let mut machine = EngineFixture::new(publisher(&["1.0.0"]).0);
    for n in 1..=3 {
        machine.connect(n);
    }
    machine.swarm(SwarmInput::Disconnected { peer: peer(2), reason: "it left".to_owned() });
    machine.connect(4);
    let last = machine.effects.iter().rev().find_map(|effect| match effect {
        Effect::Store(StoreEffect::SavePeer { peer, connected, .. }) => Some((peer.clone(), connected.clone())),
        _ => None,
    });
    assert_eq!(last, Some((peer(4), vec![peer(1), peer(3), peer(4)])));
}

#[test]
fn a_ban_ends_by_itself_after_a_week() {
    let (repository, _) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    machine.connect(1);
    machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::NewHead(b"junk".to_vec()) });
    machine.tick_at(at(0).plus_days(6));
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Unban { .. })), 0);
    machine.tick_at(at(0).plus_days(7));
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Unban { .. })), 1);
    assert_eq!(machine.event_count(EventKind::PeerUnbanned), 1);
}

#[test]
fn faults_end_a_session_and_ban_nobody() {
    let (repository, _) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    machine.swarm(connected(1));
    for _ in 0..8 {
        machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::Peers(Vec::new()) });
    }
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Disconnect { .. })), 1);
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Ban { .. })), 0);
    assert!(machine.bans.is_empty());
}

#[test]
fn a_machine_that_slept_does_not_wait_for_sessions_that_its_neighbours_gave_up() {
    let mut machine = EngineFixture::new(publisher(&[]).0);
    machine.connect(1);
    // The node waited two minutes for its disk, and its sessions went on.
    machine.now.mono_ms += 120_000;
    for (seconds, ended) in [(122, 0), (3_600, 1)] {
        machine.tick_at(at(seconds));
        assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Disconnect { .. })), ended);
    }
}

#[test]
fn a_peer_that_sends_no_hello_is_disconnected() {
    let mut machine = EngineFixture::new(publisher(&[]).0);
    machine.swarm(connected(1));
    for seconds in (2..=12).step_by(2) {
        assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Disconnect { .. })), 0, "after {seconds} s");
        machine.tick_at(at(seconds));
    }
    assert_eq!(machine.sent(|effect| matches!(effect, SwarmEffect::Disconnect { .. })), 1);
}

#[test]
fn heads_beyond_a_neighbours_rate_are_ignored_without_a_fault() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    let old = forge.sign(at(0));
    let replay = old.head.clone();
    machine.take(old);
    let newest = forge.sign(at(1));
    machine.take(newest);
    machine.connect(1);
    machine.effects.clear();
    for _ in 0..40 {
        machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::NewHead(replay.clone()) });
    }
    assert_eq!(machine.engine.rate_limited().heads, 8);
    assert_eq!(machine.event_count(EventKind::PeerBlamed), 0);
}

#[test]
fn a_new_head_goes_to_neighbours_that_lack_it_and_not_back() {
    let (repository, mut forge) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    (1..=2).for_each(|n| machine.connect(n));
    machine.effects.clear();
    let head = forge.sign(at(0)).head;
    machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::NewHead(head.clone()) });
    let told = |n: u8, is: fn(&ControlMessage) -> bool| {
        machine.sent(|e| matches!(e, SwarmEffect::Control { peer: to, message } if *to == peer(n) && is(message)))
    };
    let heads = |n| told(n, |message| matches!(message, ControlMessage::NewHead(_)));
    let versions = |n| told(n, |message| matches!(message, ControlMessage::Head { timestamp_version: 2, .. }));
    assert_eq!(((heads(1), versions(1)), (heads(2), versions(2))), ((0, 1), (1, 1)));
}

#[test]
fn of_very_many_neighbours_some_get_a_new_head_and_all_are_notified() {
    let (repository, mut forge) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    (1..=80).for_each(|n| machine.connect(n));
    machine.effects.clear();
    machine.take(forge.sign(at(0)));
    let told = |is: fn(&ControlMessage) -> bool| {
        machine.sent(|effect| matches!(effect, SwarmEffect::Control { message, .. } if is(message)))
    };
    let heads = told(|message| matches!(message, ControlMessage::NewHead(_)));
    assert_eq!((heads, told(|message| matches!(message, ControlMessage::Head { timestamp_version: 2, .. }))), (64, 80));
}

#[test]
fn a_neighbour_in_its_handshake_is_notified_of_a_new_head() {
    let (repository, mut forge) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    // The neighbour gets a hello with the old version.
    machine.swarm(connected(1));
    machine.effects.clear();
    machine.take(forge.sign(at(0)));
    let is_told = |message: &ControlMessage| matches!(message, ControlMessage::Head { timestamp_version: 2, .. });
    let told =
        machine.sent(|e| matches!(e, SwarmEffect::Control { peer: to, message } if *to == peer(1) && is_told(message)));
    assert_eq!(told, 1);
}

/// The ids of the requests for a file that were sent to a neighbour.
fn requests_for(file: &MetaFile, machine: &EngineFixture, n: u8) -> Vec<u64> {
    let asked = machine.effects.iter().filter_map(|effect| match effect {
        Effect::Swarm(SwarmEffect::RequestMeta { request_id, peer: of, request })
            if *of == peer(n) && request.file == *file =>
        {
            Some(*request_id)
        }
        _ => None,
    });
    asked.collect()
}

#[test]
fn an_old_head_does_not_keep_a_node_from_the_first_one_under_a_new_root() {
    let (repository, mut forge) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    let old = forge.sign(at(0));
    machine.take(old.clone());
    machine.connect(1);
    forge.rotate(TopRole::Timestamp, at(1));
    let message = ControlMessage::Head { root_version: 2, timestamp_version: 0, timestamp_sha256: None };
    machine.swarm(SwarmInput::Control { peer: peer(1), message });
    let answer = |machine: &mut EngineFixture, file: &MetaFile, bytes: &[u8]| {
        let [request_id] = requests_for(file, machine, 1)[..] else { panic!("{file:?}: {:?}", machine.events()) };
        let result = Ok(MetaResponse::File(bytes.to_vec()));
        machine.swarm(SwarmInput::MetaResponded { request_id, peer: peer(1), result });
    };
    let root = MetaFile::Root { version: 2 };
    answer(&mut machine, &root, &forge.files[&root]);
    machine.swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::NewHead(old.head) });
    let before = machine.event_count(EventKind::HeadVerified);
    answer(&mut machine, &MetaFile::Head, &forge.sign(at(2)).head);
    assert_eq!(machine.event_count(EventKind::HeadVerified), before + 1);
}

#[test]
fn a_peer_that_claims_a_new_head_and_sends_an_old_one_does_not_block_requests_to_others() {
    let (repository, mut forge) = publisher(&["1.0.0"]);
    let mut machine = EngineFixture::new(repository);
    let old = forge.sign(at(0));
    machine.take(old.clone());
    (1..=2).for_each(|n| machine.connect(n));
    machine.effects.clear();
    for n in 1..=2 {
        let message = ControlMessage::Head { root_version: 1, timestamp_version: 3, timestamp_sha256: None };
        machine.swarm(SwarmInput::Control { peer: peer(n), message });
    }
    let [request_id] = requests_for(&MetaFile::Head, &machine, 1)[..] else { panic!("{:?}", machine.events()) };
    let result = Ok(MetaResponse::File(old.head));
    machine.swarm(SwarmInput::MetaResponded { request_id, peer: peer(1), result });
    assert_eq!(requests_for(&MetaFile::Head, &machine, 2).len(), 1);
}

#[test]
fn requests_beyond_a_neighbours_rate_are_refused_with_a_reason() {
    let (repository, _) = publisher(&[]);
    let mut machine = EngineFixture::new(repository);
    machine.connect(1);
    machine.effects.clear();
    let request = MetaRequest { repository: machine.repository.id, file: MetaFile::Head, limit: None };
    for channel in 0..1_100 {
        machine.swarm(SwarmInput::MetaRequested { channel, peer: peer(1), request: request.clone() });
    }
    let refused = |e: &SwarmEffect| matches!(e, SwarmEffect::RespondMeta { response: MetaResponse::Refused { reason }, .. } if reason.contains("too many"));
    assert_eq!(machine.sent(refused), 1_100 - 1_024);
    machine.now.mono_ms += 60_000;
    machine.effects.clear();
    machine.swarm(SwarmInput::MetaRequested { channel: 9_999, peer: peer(1), request: request.clone() });
    assert_eq!(machine.sent(refused), 0);
    let foreign = MetaRequest { repository: Digest::of(b"another"), ..request };
    machine.swarm(SwarmInput::MetaRequested { channel: 10_000, peer: peer(1), request: foreign });
    let refused = |e: &SwarmEffect| matches!(e, SwarmEffect::RespondMeta { response: MetaResponse::Refused { reason }, .. } if reason.contains("that repository"));
    assert_eq!(machine.sent(refused), 1);
}
