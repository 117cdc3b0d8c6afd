//! The admission handshake: which nodes are admitted, and what the others learn.

use std::sync::Arc;

use futures::future::Either;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::core::Endpoint;
use libp2p::core::muxing::{StreamMuxer as _, StreamMuxerBox, SubstreamBox};
use libp2p::core::transport::{DialOpts, OrTransport, PortUse, Transport as _};
use libp2p::core::upgrade::Version;
use libp2p::{Multiaddr, quic, tcp};
use updraft_engine::io::{SwarmEffect, SwarmInput};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{
    AdmissionPolicy, Credential, MemberRole, Refusal, Revocation, RevocationTarget, TicketSecret,
};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::ControlMessage;

use super::harness::{
    QUIC, SwarmNode, TCP, claims, config, connect, identity, members_key, policy, repository, within,
};
use crate::swarm::admission::next_stream;
use crate::swarm::{muxer, tls};

/// Connects to a node without starting the handshake.
async fn connect_raw(address: &str) -> StreamMuxerBox {
    let keypair = identity(666).keypair;
    let over_tcp = tcp::tokio::Transport::new(tcp::Config::new())
        .upgrade(Version::V1)
        .authenticate(tls::TlsUpgrade::new(&keypair).expect("TLS can be set up"))
        .multiplex(muxer::YamuxUpgrade::new(4))
        .boxed();
    let over_quic = quic::tokio::Transport::new(quic::Config::new(&keypair))
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    let address: Multiaddr = address.parse().expect("a multiaddress");
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    let dial = OrTransport::new(over_tcp, over_quic).dial(address, options).expect("it can be dialled");
    match within("a connection", dial).await.expect("the node listens") {
        Either::Left((_, muxer)) | Either::Right((_, muxer)) => muxer,
    }
}

/// Sends bytes on a new stream.
async fn send(muxer: &mut StreamMuxerBox, bytes: &[u8]) -> SubstreamBox {
    let mut stream = next_stream(muxer, StreamMuxerBox::poll_outbound).await.expect("the connection is up");
    stream.write_all(bytes).await.expect("the connection is up");
    stream.flush().await.expect("the connection is up");
    stream
}

/// Reads a stream until it or the connection ends.
async fn read_response(mut stream: SubstreamBox) -> Vec<u8> {
    let mut heard = Vec::new();
    let _ = within("the end of a stream", stream.read_to_end(&mut heard)).await;
    heard
}

fn frame(json: &str) -> Vec<u8> {
    let length = u32::try_from(json.len()).expect("short");
    [&length.to_be_bytes(), json.as_bytes()].concat()
}

/// The reason why either side refused admission.
async fn refusal(node: &mut SwarmNode) -> Option<Refusal> {
    node.wait("a failed dial", |input| match input {
        SwarmInput::DialFailed { refusal, .. } => Some(refusal),
        SwarmInput::Connected { .. } => panic!("connected"),
        _ => None,
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_node_gets_a_refusal_and_not_a_byte_more() {
    let mut node = SwarmNode::start(identity(1), &[TCP, QUIC]).await;
    for address in node.addresses.clone() {
        let mut muxer = connect_raw(&address).await;
        let first = send(&mut muxer, &frame("{}")).await;
        // The client goes on as if it had been admitted.
        let second = send(&mut muxer, b"\x13/multistream/1.0.0\n\x0f/ipfs/id/1.0.0\n").await;
        assert_eq!(read_response(first).await, frame(r#"{"refused":"unknown"}"#), "{address}");
        assert!(read_response(second).await.is_empty(), "{address}");
    }
    assert!(node.inputs.try_recv().is_err(), "nobody hears of it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_client_is_disconnected_and_blocks_no_other() {
    let mut node = SwarmNode::start(identity(1), &[TCP, QUIC]).await;
    let mut one = connect_raw(&node.addresses[0]).await;
    let mut other = connect_raw(&node.addresses[1]).await;
    let mut member = SwarmNode::with_seed(2, TCP).await;
    connect(&mut member, &mut node).await;
    for muxer in [&mut one, &mut other] {
        assert!(within("the end of a connection", next_stream(muxer, StreamMuxerBox::poll_inbound)).await.is_err());
    }
    member.send_control(&node.peer, ControlMessage::Forget { handle: 1 }).await;
    assert_eq!(node.control().await, ControlMessage::Forget { handle: 1 });
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_and_malformed_credentials_get_no_response() {
    let mut node = SwarmNode::start(identity(1), &[TCP, QUIC]).await;
    for address in node.addresses.clone() {
        for bytes in [vec![0xff; 64], frame("{"), frame("[1]"), frame(r#"{"grant":"no signed text"}"#)] {
            let mut muxer = connect_raw(&address).await;
            let stream = send(&mut muxer, &bytes).await;
            assert!(read_response(stream).await.is_empty(), "{address}: {bytes:?}");
        }
    }
    connect(&mut SwarmNode::with_seed(2, TCP).await, &mut node).await;
}

/// A machine that has a ticket and is not yet enrolled.
async fn newcomer(seeds: &[&PeerId]) -> SwarmNode {
    let identity = identity(2);
    let peer = identity.peer_id();
    let claim = TicketSecret::new(&claims(), None, &repository(), &members_key()).claim(&peer);
    let credential = Credential { claim: Some(claim), ..Credential::default() };
    let seeds = seeds.iter().map(|seed| (*seed).clone()).collect();
    SwarmNode::with_policy(
        &config(identity, &[TCP]),
        AdmissionPolicy { credential, seeds, ..policy(&peer, MemberRole::Member) },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_with_a_ticket_is_admitted_by_a_seed_and_then_by_others() {
    let seed = identity(1);
    let rules = policy(&seed.peer_id(), MemberRole::Seed);
    let mut seed = SwarmNode::with_policy(&config(seed, &[TCP, QUIC]), rules).await;
    let mut other = SwarmNode::with_seed(3, TCP).await;
    let member = |input| match input {
        SwarmInput::Connected { member, .. } => Some(member),
        _ => None,
    };
    for address in seed.addresses.clone() {
        let mut newcomer = newcomer(&[&seed.peer]).await;
        newcomer.dial(&other.peer, &other.addresses).await;
        assert_eq!(refusal(&mut newcomer).await, Some(Refusal::Unknown));
        newcomer.dial(&seed.peer, &[address]).await;
        assert_eq!(newcomer.wait("a seed", member).await.role, MemberRole::Seed);
        let found = seed.wait("a newcomer", member).await;
        assert!(found.is_new && found.role == MemberRole::Member);
        assert_eq!(found.grant.map(|grant| grant.claims), Some(claims()));
        // The seed sends a grant, and the engine sets a new admission policy.
        newcomer.apply(SwarmEffect::SetAdmission(Arc::new(policy(&newcomer.peer, MemberRole::Member)))).await;
        newcomer.dial(&other.peer, &other.addresses).await;
        assert!(!other.wait("a member", member).await.is_new);
        newcomer.handle.shutdown().await;
        seed.disconnected().await;
        other.disconnected().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_node_gets_the_reason_at_every_address() {
    let one = identity(1);
    let mut other = SwarmNode::with_seed(2, TCP).await;
    let mut rules = policy(&one.peer_id(), MemberRole::Member);
    let entry = Revocation { target: RevocationTarget::Machine(other.peer.clone()), at: UtcTime::from_unix(0) };
    Arc::make_mut(&mut rules.revoked).add(entry.sign(&repository(), &members_key()), entry);
    let mut one = SwarmNode::with_policy(&config(one, &[TCP, QUIC]), rules).await;
    let by_name = one.addresses[0].replace("/ip4/127.0.0.1/", "/dns4/localhost/");
    for address in [&one.addresses[0], &one.addresses[1], &by_name] {
        other.dial(&one.peer, std::slice::from_ref(address)).await;
        assert_eq!(refusal(&mut other).await, Some(Refusal::Revoked), "{address}");
    }
    one.dial(&other.peer, &other.addresses).await;
    assert_eq!(refusal(&mut one).await, Some(Refusal::Unknown), "it is not this node that was shut out");
    one.apply(SwarmEffect::SetAdmission(Arc::new(policy(&one.peer, MemberRole::Member)))).await;
    connect(&mut one, &mut other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_repository_is_no_peer_even_if_it_admits_everybody() {
    let stranger = identity(1);
    let rules = policy(&stranger.peer_id(), MemberRole::Seed);
    let repository = Digest::of(b"another");
    let credential = Credential::default();
    let rules = AdmissionPolicy { repository, credential, admits_guests: true, ..rules };
    let stranger = SwarmNode::with_policy(&config(stranger, &[TCP]), rules).await;
    let mut node = SwarmNode::with_seed(2, TCP).await;
    node.dial(&stranger.peer, &stranger.addresses).await;
    assert_eq!(refusal(&mut node).await, Some(Refusal::Unknown));
}
