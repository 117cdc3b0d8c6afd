//! Connections and sessions: how they come up, and how they end.

use std::time::Duration;

use libp2p::{Swarm, swarm};
use tokio::sync::mpsc;
use updraft_engine::io::{DiscoverySource, SwarmEffect, SwarmInput};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::MemberRole;
use updraft_protocol::meta::{MetaFile, MetaRequest};
use updraft_protocol::transfer::ControlMessage;

use super::harness::{MemoryIo, QUIC, SwarmNode, TCP, config, connect, identity, ordered, policy, transports, within};
use crate::swarm::{SwarmConfig, SwarmError, ports_are_free, spawn};

/// An address where nobody listens. A port that was free a moment ago may be another test's by now.
const CLOSED_PORT: &str = "/ip4/127.0.0.1/tcp/1";

async fn messages_pass(listen: &str) {
    let mut one = SwarmNode::with_seed(1, listen).await;
    let mut other = SwarmNode::with_seed(2, listen).await;
    connect(&mut one, &mut other).await;
    let message = ControlMessage::Head { root_version: 3, timestamp_version: 4, timestamp_sha256: None };
    one.send_control(&other.peer, message.clone()).await;
    assert_eq!(other.control().await, message);
    other.send_control(&one.peer, message.clone()).await;
    assert_eq!(one.control().await, message);
    assert!(one.counters.control_out_bytes() > 0 && one.counters.control_in_bytes() > 0);
    one.handle.shutdown().await;
    assert!(!other.disconnected().await.is_empty());
    other.handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_pass_both_ways_over_tcp() {
    messages_pass(TCP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_pass_both_ways_over_quic() {
    messages_pass(QUIC).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs IPv6 on loopback"]
async fn messages_pass_both_ways_over_ipv6() {
    messages_pass("/ip6/::1/tcp/0").await;
    messages_pass("/ip6/::1/udp/0/quic-v1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hole_punching_gives_a_session_whichever_peer_dials_first() {
    for other_leads in [false, true] {
        let mut one = SwarmNode::with_seed(1, TCP).await;
        let mut other = SwarmNode::with_seed(2, TCP).await;
        let meet = |node: &SwarmNode, leads| SwarmEffect::HolePunch {
            peer: node.peer.clone(),
            addresses: node.addresses.clone(),
            is_client: leads,
        };
        one.apply(meet(&other, !other_leads)).await;
        other.apply(meet(&one, other_leads)).await;
        assert_eq!((one.connected().await, other.connected().await), (other.peer.clone(), one.peer.clone()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_peers_observe_the_listening_port() {
    let mut seed = SwarmNode::with_seed(1, TCP).await;
    for is_favoured in [true, false] {
        let favoured = if is_favoured { vec![seed.peer.clone()] } else { Vec::new() };
        let node = SwarmNode::run(&SwarmConfig { bootstrap: favoured, ..config(identity(2), &[TCP]) }).await;
        node.dial(&seed.peer, &seed.addresses).await;
        let address = seed.wait("a session", |input| match input {
            SwarmInput::Connected { address, .. } => Some(address),
            _ => None,
        });
        assert_eq!(address.await == node.addresses[0], is_favoured);
        node.handle.shutdown().await;
        seed.disconnected().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_is_preferred_to_quic() {
    let mut dialler = SwarmNode::with_seed(1, TCP).await;
    let mut listener = SwarmNode::start(identity(2), &[QUIC, TCP]).await;
    dialler.dial(&listener.peer, &listener.addresses).await;
    let connected = |input| match input {
        SwarmInput::Connected { address, outbound, .. } => Some((address, outbound)),
        _ => None,
    };
    let (address, outbound) = dialler.wait("a session", connected).await;
    assert!(address.contains("/tcp/") && outbound, "{address}");
    let (address, outbound) = listener.wait("a session", connected).await;
    assert!(address.contains("/tcp/") && !outbound, "{address}");
}

#[tokio::test(flavor = "multi_thread")]
async fn quic_is_used_where_tcp_does_not_answer() {
    let mut dialler = SwarmNode::with_seed(1, TCP).await;
    let mut listener = SwarmNode::with_seed(2, QUIC).await;
    let addresses = [CLOSED_PORT.to_owned(), listener.addresses[0].clone()];
    dialler.dial(&listener.peer, &addresses).await;
    assert_eq!(dialler.connected().await, listener.peer);
    assert_eq!(listener.connected().await, dialler.peer);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_announces_its_loopback_addresses_on_loopback() {
    let one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    one.dial(&other.peer, &other.addresses).await;
    let (addresses, source) = other
        .wait("what it says of itself", |input| match input {
            SwarmInput::Discovered { addresses, source, .. } => Some((addresses, source)),
            _ => None,
        })
        .await;
    assert_eq!(addresses, one.addresses);
    assert!(matches!(source, DiscoverySource::Identify { .. }), "{source:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_learns_at_which_address_it_was_dialled() {
    let one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    one.dial(&other.peer, &other.addresses).await;
    let address = other
        .wait("where it is seen", |input| match input {
            SwarmInput::ObservedAt { address, .. } => Some(address),
            _ => None,
        })
        .await;
    assert_eq!(address, other.addresses[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_address_is_announced_to_neighbours_at_once() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    let outer = "/ip4/198.51.100.7/tcp/4880".to_owned();
    one.apply(SwarmEffect::Announce { address: outer.clone(), is_valid: true }).await;
    other
        .wait("the new address", |input| match input {
            SwarmInput::Discovered { addresses, .. } => addresses.contains(&outer).then_some(()),
            _ => None,
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_that_dial_each_other_at_once_have_one_session() {
    for round in 0..20 {
        let mut one = SwarmNode::with_seed(10 + round, TCP).await;
        let mut other = SwarmNode::with_seed(50 + round, TCP).await;
        let dials =
            async { tokio::join!(one.dial(&other.peer, &other.addresses), other.dial(&one.peer, &one.addresses)) };
        dials.await;
        one.connected().await;
        other.connected().await;
        one.greet(&other.peer).await;
        other.greet(&one.peer).await;
        assert!(matches!(one.control().await, ControlMessage::Hello(_)));
        assert!(matches!(other.control().await, ControlMessage::Hello(_)));
        for node in [&mut one, &mut other] {
            let later = node.inputs_within(Duration::from_millis(150)).await;
            let churn = |input: &&SwarmInput| {
                matches!(
                    input,
                    SwarmInput::Connected { .. } | SwarmInput::Disconnected { .. } | SwarmInput::DialFailed { .. }
                )
            };
            assert_eq!(later.iter().find(churn), None, "round {round}");
        }
        tokio::join!(one.handle.shutdown(), other.handle.shutdown());
    }
}

/// The same identity comes back while its old connection looks alive, as after a power cut.
async fn a_peer_returns(stays: crate::swarm::SwarmIdentity, returns: crate::swarm::SwarmIdentity) {
    let mut stays = SwarmNode::start(stays, &[TCP]).await;
    let mut before = SwarmNode::start(returns.clone(), &[TCP]).await;
    connect(&mut before, &mut stays).await;
    let mut after = SwarmNode::start(returns, &[TCP]).await;
    after.dial(&stays.peer, &stays.addresses).await;
    assert_eq!(after.connected().await, stays.peer);
    assert_eq!(stays.disconnected().await, "a newer connection took over");
    assert_eq!(stays.connected().await, after.peer);
    stays.greet(&after.peer).await;
    assert!(matches!(after.control().await, ControlMessage::Hello(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_peer_that_chooses_gets_its_session_back() {
    let (smaller, larger) = ordered(1);
    a_peer_returns(larger, smaller).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_peer_that_does_not_choose_gets_its_session_back() {
    let (smaller, larger) = ordered(1);
    a_peer_returns(smaller, larger).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_for_an_earlier_session_are_not_sent_in_the_next() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    one.dial(&other.peer, &other.addresses).await;
    one.connected().await;
    other.connected().await;
    one.send_control(&other.peer, ControlMessage::Forget { handle: 1 }).await;
    let grant = policy(&other.peer, MemberRole::Member).credential.grant.expect("it has one");
    one.send_control(&other.peer, ControlMessage::Grant(grant.clone())).await;
    one.greet(&other.peer).await;
    assert_eq!(other.control().await, ControlMessage::Grant(grant), "it holds in every session");
    assert!(matches!(other.control().await, ControlMessage::Hello(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_goodbye_arrives_before_the_session_ends() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut one, &mut other).await;
    let goodbye = ControlMessage::Goodbye { reason: "enough".to_owned() };
    one.send_control(&other.peer, goodbye.clone()).await;
    one.apply(SwarmEffect::Disconnect { peer: other.peer.clone() }).await;
    assert_eq!(other.control().await, goodbye);
    assert!(!other.disconnected().await.is_empty());
    assert_eq!(one.disconnected().await, "this node ended the session");
    connect(&mut other, &mut one).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_banned_peer_stays_out_until_it_is_unbanned() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let mut other = SwarmNode::with_seed(2, TCP).await;
    connect(&mut other, &mut one).await;
    one.apply(SwarmEffect::Ban { peer: other.peer.clone() }).await;
    assert_eq!(one.disconnected().await, "this node banned the peer");
    other.disconnected().await;
    other.dial(&one.peer, &one.addresses).await;
    other.dial_failed().await;
    one.dial(&other.peer, &other.addresses).await;
    let reason = one.dial_failed().await;
    assert!(reason.contains("block list"), "{reason}");
    one.apply(SwarmEffect::Unban { peer: other.peer.clone() }).await;
    connect(&mut other, &mut one).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_peer_at_the_address_is_a_failed_dial() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    let other = SwarmNode::with_seed(2, TCP).await;
    one.dial(&identity(3).peer_id(), &other.addresses).await;
    let reason = one.dial_failed().await;
    assert!(reason.contains("another peer answers there"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_port_is_a_failed_dial() {
    let mut one = SwarmNode::with_seed(1, TCP).await;
    one.dial(&identity(2).peer_id(), &[CLOSED_PORT.to_owned()]).await;
    let reason = one.dial_failed().await;
    assert!(reason.contains(CLOSED_PORT) && reason.to_lowercase().contains("refused"), "{reason}");
    assert!(!reason.contains(": :"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_speaks_no_protocol_of_sessions_is_a_failed_dial() {
    let (smaller, larger) = ordered(1);
    let peer = larger.keypair.public().to_peer_id();
    let settings = swarm::Config::with_tokio_executor().with_idle_connection_timeout(Duration::from_secs(60));
    let mut other = Swarm::new(transports(&larger), swarm::dummy::Behaviour, peer, settings);
    other.listen_on(TCP.parse().expect("a multiaddress")).expect("loopback");
    let (sender, mut address) = mpsc::channel(1);
    let other = tokio::spawn(async move {
        use futures::StreamExt as _;
        loop {
            if let swarm::SwarmEvent::NewListenAddr { address, .. } = other.select_next_some().await {
                let _ = sender.send(address.to_string()).await;
            }
        }
    });
    let address = within("an address", address.recv()).await.expect("it listens");
    let mut node = SwarmNode::start(smaller, &[TCP]).await;
    node.dial(&larger.peer_id(), &[address]).await;
    let reason = node.dial_failed().await;
    assert!(reason.contains("does not speak"), "{reason}");
    other.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_in_use_is_named_in_the_error() {
    for listen in [TCP, QUIC] {
        let node = SwarmNode::with_seed(1, listen).await;
        let (sender, _inputs) = mpsc::channel(8);
        let io = std::sync::Arc::new(MemoryIo::default());
        let error = spawn(&config(identity(2), &[&node.addresses[0]]), io, sender).expect_err("the port is taken");
        let SwarmError::Listen { address, source } = &error else { panic!("{error}") };
        assert_eq!((address, source.kind()), (&node.addresses[0], std::io::ErrorKind::AddrInUse));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_port_is_taken_can_take_another_one() {
    for listen in [TCP, QUIC] {
        let first = SwarmNode::with_seed(1, listen).await;
        assert!(!ports_are_free(&first.addresses) && ports_are_free(&[listen.to_owned()]));
        let settings = config(identity(2), &[&first.addresses[0]]);
        let mut second = SwarmNode::run(&SwarmConfig { port_fallback: true, ..settings }).await;
        assert_ne!(second.addresses, first.addresses);
        first.dial(&second.peer, &second.addresses).await;
        assert_eq!(second.connected().await, first.peer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_address_is_named_in_the_error() {
    for address in ["127.0.0.1:4400", "/ip4/127.0.0.1/udp/1", "/ip4/127.0.0.1/tcp/1/ws"] {
        let (sender, _inputs) = mpsc::channel(8);
        let io = std::sync::Arc::new(MemoryIo::default());
        let error = spawn(&config(identity(1), &[address]), io, sender).expect_err("not an address");
        assert!(matches!(&error, SwarmError::Address { address: named, .. } if named == address), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_are_taken_though_nobody_takes_inputs() {
    let mut node = SwarmNode::with_seed(1, TCP).await;
    let request = MetaRequest { repository: Digest::ZERO, file: MetaFile::Head, limit: None };
    let peer = identity(9).peer_id();
    for request_id in 0..5000 {
        node.apply(SwarmEffect::RequestMeta { request_id, peer: peer.clone(), request: request.clone() }).await;
    }
    for expected in 0..5000 {
        let number = node
            .wait("an answer", |input| match input {
                SwarmInput::MetaResponded { request_id, result: Err(_), .. } => Some(request_id),
                _ => None,
            })
            .await;
        assert_eq!(number, expected);
    }
}

/// The sockets of this process that are bound to the mDNS port.
fn multicast_sockets() -> std::collections::BTreeSet<String> {
    const PORT: &str = ":14E9"; // 5353
    let mine: std::collections::BTreeSet<String> = std::fs::read_dir("/proc/self/fd")
        .expect("this is Linux")
        .flatten()
        .filter_map(|entry| std::fs::read_link(entry.path()).ok())
        .filter_map(|link| Some(link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();
    ["/proc/net/udp", "/proc/net/udp6"]
        .iter()
        .filter_map(|table| std::fs::read_to_string(table).ok())
        .flat_map(|table| table.lines().map(ToOwned::to_owned).collect::<Vec<_>>())
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let local = fields.get(1)?;
            let inode = fields.get(9)?;
            (local.ends_with(PORT) && mine.contains(*inode)).then(|| (*inode).to_owned())
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn without_mdns_no_multicast_socket_is_opened() {
    let node = SwarmNode::with_seed(1, TCP).await;
    assert!(multicast_sockets().is_empty());
    node.handle.shutdown().await;
}
