//! A joining node trusts only its ticket.

use updraft_engine::io::{Effect, MembershipRecord, SwarmEffect, SwarmInput};
use updraft_protocol::members::Member;
use updraft_protocol::meta::{MetaFile, MetaResponse};
use updraft_protocol::ticket::Ticket;
use updraft_protocol::transfer::ControlMessage;

use super::*;

/// The version of the set that a joiner has after ten seconds, 0 without one, if its only neighbour serves this
/// repository.
fn joins(ticket: Ticket, served: &TestRepository) -> u64 {
    let hello = Hello { root_version: 1, timestamp_version: 1, ..Hello::default() };
    let config = EngineConfig { repository: ticket.repository, ticket: Some(ticket), ..config(peer(2), served, false) };
    let mut now = Now { wall: at(0), mono_ms: 0 };
    let (mut engine, _) =
        StoredFiles::default().start(config, now, |found| found.membership = MembershipRecord::default());
    let address = "/ip4/192.0.2.1/tcp/1".to_owned();
    let mut inputs = vec![
        Input::Swarm(SwarmInput::Control { peer: peer(1), message: ControlMessage::Hello(hello) }),
        Input::Swarm(SwarmInput::Connected { peer: peer(1), address, outbound: true, member: Member::seed() }),
    ];
    for _ in 0..100 {
        while let Some(input) = inputs.pop() {
            for effect in engine.handle(input, now) {
                let Effect::Swarm(SwarmEffect::RequestMeta { request_id, peer, request }) = effect else { continue };
                let file = match &request.file {
                    MetaFile::Head => Some(served.signed.head.clone()),
                    file => served.files.get(file).cloned(),
                };
                let result = Ok(file.map_or(MetaResponse::NotFound, MetaResponse::File));
                inputs.push(Input::Swarm(SwarmInput::MetaResponded { request_id, peer, result }));
            }
        }
        now.mono_ms += 100;
        inputs.push(Input::Tick);
    }
    engine.catalog().map_or(0, |view| view.timestamp_version())
}

#[test]
fn a_joiner_takes_only_the_repository_root_and_age_that_its_ticket_names() {
    let (_, mut served) = publisher(&["1.0.0"]);
    served.sign(at(0));
    let ticket = served.ticket(Vec::new());
    assert_eq!(joins(ticket.clone(), &served), 2);
    let other = Digest::of(b"another");
    assert_eq!(joins(Ticket { repository: other, ..ticket.clone() }, &served), 0);
    assert_eq!(joins(Ticket { root_sha256: other, ..ticket.clone() }, &served), 0);
    assert_eq!(joins(Ticket { min_timestamp_version: 3, ..ticket }, &served), 0);
}

#[test]
fn a_chain_of_roots_may_be_long() {
    let mut served = TestRepository::new(at(0));
    for _ in 0..300 {
        served.rotate(TopRole::Timestamp, at(0));
    }
    served.sign(at(0));
    assert_eq!(joins(served.ticket(Vec::new()), &served), 2);
    let (engine, _) = served.disk().start(config(peer(1), &served, true), Now { wall: at(0), mono_ms: 0 }, |_| {});
    assert_eq!(engine.root_version(), 301);
    assert_eq!(engine.catalog().map(|view| view.timestamp_version()), Some(2));
}
