//! TCP dials that either use the listening port or fail.
//!
//! A NAT maps each port to an external address. A rendezvous peer can arrange hole punching for this node only if it
//! observes the mapping of the listening port. The kernel does not connect the same two ports twice, nor for a minute
//! after their connection has closed. Then libp2p silently uses another port.

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use libp2p::core::transport::{DialOpts, ListenerId, PortUse, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, tcp};

type TcpTransport = tcp::tokio::Transport;
type TcpOutput = <TcpTransport as Transport>::Output;

/// A TCP transport on which a dial with [`PortUse::Reuse`] fails if it cannot use the listening port.
pub(super) struct StrictPortReuse {
    inner: TcpTransport,
    /// The ports on which this node listens. If there are none, a dial may use any port.
    ports: HashSet<u16>,
}

impl StrictPortReuse {
    pub(super) fn new(config: tcp::Config) -> Self {
        Self { inner: TcpTransport::new(config), ports: HashSet::new() }
    }
}

impl Transport for StrictPortReuse {
    type Output = TcpOutput;
    type Error = io::Error;
    type ListenerUpgrade = <TcpTransport as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<TcpOutput>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let dial = self.inner.dial(address, options)?;
        if options.port_use == PortUse::New || self.ports.is_empty() {
            return Ok(dial);
        }
        let ports = self.ports.clone();
        let connect = async move {
            let stream = dial.await?;
            if ports.contains(&stream.0.local_addr()?.port()) {
                return Ok(stream);
            }
            Err(io::Error::new(io::ErrorKind::AddrInUse, "the system does not connect from the listening port now"))
        };
        Ok(connect.boxed())
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let event = ready!(Pin::new(&mut self.inner).poll(cx));
        if let TransportEvent::NewAddress { listen_addr, .. } = &event
            && let Some(Protocol::Tcp(port)) = listen_addr.iter().nth(1)
        {
            self.ports.insert(port);
        }
        Poll::Ready(event)
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::future::poll_fn;

    use libp2p::core::Endpoint;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_that_cannot_come_from_the_listening_port_fails() {
        let mut transport = StrictPortReuse::new(tcp::Config::new());
        let any = "/ip4/127.0.0.1/tcp/0".parse().expect("an address");
        transport.listen_on(ListenerId::next(), any).expect("a free port");
        poll_fn(|cx| Pin::new(&mut transport).poll(cx)).await;
        let peer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = peer.local_addr().expect("bound").port();
        let mut dial = |port_use| {
            let address = format!("/ip4/127.0.0.1/tcp/{port}").parse().expect("an address");
            transport.dial(address, DialOpts { role: Endpoint::Dialer, port_use }).expect("an address of TCP")
        };
        let first = dial(PortUse::Reuse).await.expect("nobody else is connected");
        assert!(dial(PortUse::Reuse).await.is_err(), "the same two ports");
        dial(PortUse::New).await.expect("another port");
        drop(first);
    }
}
