//! The transports, encryption and multiplexing of a node.
//!
//! TCP carries most data, with TLS and yamux. QUIC costs more CPU per byte, so a
//! node dials it only if TCP did not answer ([`super::dials`]). There are no relays.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::transport::{Boxed, OrTransport, Transport};
use libp2p::core::upgrade::Version;
use libp2p::{PeerId, identity, quic, tcp};
use socket2::TcpKeepalive;
use updraft_platform::network;

use super::admission::AdmissionControl;
use super::counters::{CountedStream, SwarmCounters};
use super::dns::DnsTransport;
use super::half_open::HalfOpenLimit;
use super::listening_port::StrictPortReuse;
use super::own_address::OwnAddresses;
use super::read_ahead::ReadAhead;
use super::{muxer, tls};

/// Timeout for a new connection, from its first packet to the end of admission. Bounds half-open connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of open streams on one connection. Covers the session's two, and 64 metadata requests each way.
/// Bounds the receive windows that a remote can make this node keep.
const MAX_STREAMS: usize = 256;
const _: () = assert!(
    MAX_STREAMS <= 256,
    "yamux holds back a stream while 256 are unanswered, and with one held back a connection does not close"
);
/// Maximum number of bytes that all QUIC connections together may make a node buffer. Each connection gets the same
/// share, because QUIC windows are fixed, unlike those of [`super::windows`]. With 64 peers, a share holds 100 ms of
/// data at 40 Mbit/s.
const QUIC_BUDGET_BYTES: u32 = 256 * 1024 * 1024;

/// Idle time after which a QUIC connection sends a keep-alive, because many routers forget a UDP mapping after 30 s. A
/// neighbour with a shorter timeout than [`QUIC_IDLE_TIMEOUT`] sends its keep-alives more often.
const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(20);
/// Time without an incoming packet after which a QUIC connection counts as lost. Tolerates two lost keep-alives.
const QUIC_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const _: () = assert!(QUIC_KEEP_ALIVE.as_secs() < 30 && QUIC_IDLE_TIMEOUT.as_secs() >= 3 * QUIC_KEEP_ALIVE.as_secs());

/// Idle time before the first TCP keep-alive probe. A probe costs two empty packets and wakes no program; it also keeps
/// routers from forgetting the connection.
const PROBE_DELAY: Duration = Duration::from_secs(30);
/// Interval between TCP keep-alive probes that get no reply.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of TCP keep-alive probes without a reply after which the connection counts as lost.
const MAX_PROBES: u32 = 3;
/// Time after which a TCP connection with unacknowledged data counts as lost. Equals the time that all keep-alive
/// probes take; by default the kernel retries for a quarter of an hour. A neighbour whose disk accepts no block for
/// this long is disconnected too, and connects again.
const ACK_TIMEOUT: Duration = Duration::from_secs(45);

/// Makes the kernel detect a dead peer, with TCP keep-alive and [`ACK_TIMEOUT`].
fn enable_keep_alive(socket: &tokio::net::TcpStream) {
    let socket = socket2::SockRef::from(socket);
    let keep_alive = TcpKeepalive::new().with_time(PROBE_DELAY).with_interval(PROBE_INTERVAL).with_retries(MAX_PROBES);
    let enabled = socket.set_tcp_keepalive(&keep_alive).and_then(|()| network::set_user_timeout(&socket, ACK_TIMEOUT));
    if let Err(error) = enabled {
        tracing::debug!(%error, "TCP keep-alive cannot be set; a peer that vanishes is noticed later");
    }
}

/// Builds a node's transports, ready to dial and listen. `connections` is the node's maximum number of connections.
pub(super) fn build(
    keypair: &identity::Keypair,
    connections: u32,
    counters: &Arc<SwarmCounters>,
    own_addresses: OwnAddresses,
    admission: &AdmissionControl,
) -> Result<Boxed<(PeerId, StreamMuxerBox)>, String> {
    let tls = tls::TlsUpgrade::new(keypair).map_err(|error| error.to_string())?;

    let counters = Arc::clone(counters);
    let at_tcp = admission.clone();
    let at_quic = admission.clone();
    let over_tcp = StrictPortReuse::new(tcp::Config::new().nodelay(true))
        .map(move |stream, _| {
            enable_keep_alive(&stream.0);
            // Without a local address the connection is lost already, and the first read reports that.
            let own = stream.0.local_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
            ReadAhead::new(CountedStream::new(own_addresses.bind(own, stream), Arc::clone(&counters)))
        })
        .upgrade(Version::V1Lazy)
        .authenticate(tls)
        .multiplex(muxer::YamuxUpgrade::new(MAX_STREAMS))
        .and_then(move |(peer, muxer), point| {
            let limiter = muxer.limiter.clone();
            at_tcp.admit((peer, muxer), point, move || limiter.admit())
        });
    let over_quic = quic::tokio::Transport::new(quic_config(keypair, connections))
        .and_then(move |connection, point| at_quic.admit(connection, point, || ()));

    let over_tcp = HalfOpenLimit::new(TransportTimeout::new(over_tcp, HANDSHAKE_TIMEOUT).boxed());
    let over_quic = HalfOpenLimit::new(TransportTimeout::new(over_quic, HANDSHAKE_TIMEOUT).boxed());
    let both = OrTransport::new(over_tcp, over_quic).map(|either, _| match either {
        Either::Left(connection) | Either::Right(connection) => connection,
    });
    Ok(DnsTransport::new(both.boxed()).boxed())
}

fn quic_config(keypair: &identity::Keypair, connections: u32) -> quic::Config {
    let window = QUIC_BUDGET_BYTES / connections.max(1);
    let mut config = quic::Config::new(keypair);
    config.handshake_timeout = HANDSHAKE_TIMEOUT;
    config.keep_alive_interval = QUIC_KEEP_ALIVE;
    config.max_idle_timeout = u32::try_from(QUIC_IDLE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    config.max_concurrent_stream_limit = u32::try_from(MAX_STREAMS).unwrap_or(u32::MAX);
    // One stream that is not read must leave part of the window to the others.
    config.max_stream_data = window / 5 * 4;
    config.max_connection_data = window;
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::behaviour::max_connections;

    #[test]
    fn quic_connections_stay_within_one_budget_and_can_work() {
        let keypair = identity::Keypair::generate_ed25519();
        for peers in [1, 64, 4_096] {
            let connections = max_connections(peers);
            let window = quic_config(&keypair, connections).max_connection_data;
            assert!(window.checked_mul(connections).is_some_and(|all| all <= QUIC_BUDGET_BYTES), "{peers} peers");
            assert!(window >= 30 * 1024, "{window} bytes with {peers} peers");
        }
    }

    #[tokio::test]
    async fn an_idle_tcp_connection_has_keep_alive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let stream = tokio::net::TcpStream::connect(address).await.expect("somebody listens");
        enable_keep_alive(&stream);
        let socket = socket2::SockRef::from(&stream);
        assert!(
            PROBE_DELAY + PROBE_INTERVAL * MAX_PROBES <= Duration::from_secs(60),
            "a silent peer that is gone is noticed within a minute"
        );
        assert!(socket.keepalive().expect("it is open"));
        assert_eq!(socket.tcp_keepalive_time().expect("it is open"), PROBE_DELAY);
        assert_eq!(socket.tcp_keepalive_retries().expect("it is open"), MAX_PROBES);
        assert_eq!(socket.tcp_user_timeout().expect("it is open"), Some(ACK_TIMEOUT));
    }
}
