//! Limits half-open inbound connections, and always accepts a new one.
//!
//! A client that connects and sends nothing holds a slot until the handshake times out. libp2p can only refuse the
//! newest connection. So this layer wraps the transport: a connection takes a slot when it arrives, and frees it when
//! its node is admitted ([`super::admission`]) or when it fails. A full table evicts an older connection. TCP and QUIC
//! have a table each, because the source address of a datagram can be spoofed.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use libp2p::Multiaddr;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use tokio::time::{Instant, Sleep, sleep};
use updraft_engine::io::token_bucket::{TokenBucket, TokenRate};
use updraft_http::connections::{ConnectionSlot, ConnectionTable};

use super::addresses::ip;

/// Maximum number of half-open inbound connections of each transport. Each holds some kilobytes for up to 15 seconds.
pub(super) const MAX_HALF_OPEN: u32 = 256;

/// Rate at which inbound connections are accepted. A client that reconnects in a loop must not take the processor from
/// the sessions. Excess connections wait in the kernel's accept queue.
const ACCEPT_RATE: TokenRate = TokenRate { per_second: 400, burst: 400 };

/// A rate limiter for accepting inbound connections.
struct AcceptLimiter {
    started: Instant,
    bucket: TokenBucket,
    /// Delay until the next connection may be accepted.
    wait: Option<Pin<Box<Sleep>>>,
}

impl AcceptLimiter {
    fn new(rate: TokenRate) -> Self {
        Self { started: Instant::now(), bucket: TokenBucket::full(rate, 0), wait: None }
    }

    /// Returns `Ready` when the next connection may be accepted.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(wait) = &mut self.wait {
            ready!(wait.as_mut().poll(cx));
            self.wait = None;
        }
        Poll::Ready(())
    }

    /// Counts an accepted connection, and delays the next one if the rate is exceeded.
    fn count(&mut self) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.bucket.charge(1, now_ms);
        if let Some(due_ms) = self.bucket.next_ms(1).filter(|due_ms| *due_ms > now_ms) {
            self.wait = Some(Box::pin(sleep(Duration::from_millis(due_ms - now_ms))));
        }
    }
}

/// A transport whose inbound connections hold a slot while they are half-open.
pub(super) struct HalfOpenLimit<O> {
    inner: Boxed<O>,
    slots: ConnectionTable,
    limiter: AcceptLimiter,
}

impl<O> HalfOpenLimit<O> {
    pub(super) fn new(inner: Boxed<O>) -> Self {
        Self { inner, slots: ConnectionTable::new(MAX_HALF_OPEN as usize), limiter: AcceptLimiter::new(ACCEPT_RATE) }
    }
}

impl<O: Send + 'static> Transport for HalfOpenLimit<O> {
    type Output = O;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<O>>;
    type Dial = <Boxed<O> as Transport>::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        self.inner.dial(address, options)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        ready!(self.limiter.poll(cx));
        let event = ready!(Pin::new(&mut self.inner).poll(cx));
        if event.is_upgrade() {
            self.limiter.count();
        }
        let remote = match &event {
            TransportEvent::Incoming { send_back_addr, .. } => ip(send_back_addr),
            _ => None,
        };
        Poll::Ready(event.map_upgrade(|upgrade| set_up(self.slots.add(remote), upgrade).boxed()))
    }
}

/// Runs the handshake `upgrade` of an inbound connection. Fails if a newer connection evicts this one from its slot
/// meanwhile.
async fn set_up<O>(slot: ConnectionSlot, upgrade: impl Future<Output = io::Result<O>>) -> io::Result<O> {
    tokio::select! {
        result = upgrade => result,
        () = slot.evicted() => Err(io::Error::other("a newer connection evicted it during the handshake")),
    }
}
