//! Closes a connection when this machine loses its local address.
//!
//! When a machine moves to another network, its old address is gone, but the system keeps the TCP connections of that
//! address until a timeout. Nothing can arrive on them. Closing them at once lets the node connect again from its new
//! address.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures::AsyncRead;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use updraft_platform::lock::lock;

/// The local IP addresses that connections use, each with a token that is cancelled when the machine loses the address.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnAddresses(Arc<Mutex<HashMap<IpAddr, Arc<CancellationToken>>>>);

impl OwnAddresses {
    /// Wraps `stream` so that it fails as soon as this machine loses the local `address`.
    pub(super) fn bind<S>(&self, address: IpAddr, stream: S) -> AddressBound<S> {
        let mut tokens = lock(&self.0);
        // A machine can have millions of addresses, such as those of 127.0.0.0/8. Only those in use are kept.
        tokens.retain(|_, token| Arc::strong_count(token) > 1);
        let token = Arc::clone(tokens.entry(address.to_canonical()).or_default());
        AddressBound { inner: stream, lost: Box::pin(token.child_token().cancelled_owned()), _token: token }
    }

    /// Fails all streams of an address that the machine has lost.
    pub(super) fn on_lost(&self, address: IpAddr) {
        let mut tokens = lock(&self.0);
        if let Some(token) = tokens.remove(&address.to_canonical()) {
            token.cancel();
        }
    }
}

/// A byte stream that fails when its local address is lost.
#[derive(Debug)]
pub(super) struct AddressBound<S> {
    inner: S,
    lost: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Keeps the address in the table.
    _token: Arc<CancellationToken>,
}

impl<S: AsyncRead + Unpin> AsyncRead for AddressBound<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let read = Pin::new(&mut self.inner).poll_read(cx, buffer);
        if read.is_pending() && self.lost.as_mut().poll(cx).is_ready() {
            let reason = "this machine no longer has the address of the connection";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        read
    }
}

super::pass_through::write_to_inner!(AddressBound);

#[cfg(test)]
mod tests {
    use futures::AsyncReadExt as _;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    #[tokio::test]
    async fn connections_end_with_their_address_and_no_others_do() {
        let own = OwnAddresses::default();
        let lost = IpAddr::from([192, 0, 2, 1]);
        let kept = IpAddr::from([192, 0, 2, 2]);
        let (remote, local) = tokio::io::duplex(64);
        let (mut other_remote, other_local) = tokio::io::duplex(64);
        let mut first = own.bind(lost, local.compat());
        let mut second = own.bind(kept, other_local.compat());
        let reading = tokio::spawn(async move { first.read(&mut [0; 8]).await });
        own.on_lost(lost);
        let error = reading.await.expect("no panic").expect_err("the address is gone");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
        tokio::io::AsyncWriteExt::write_all(&mut other_remote, b"hello").await.expect("open");
        assert_eq!(second.read(&mut [0; 8]).await.expect("its address is there"), 5);
        // An address that comes back is an address like any other.
        let (_remote, local) = tokio::io::duplex(64);
        let mut again = own.bind(lost, local.compat());
        assert!(futures::poll!(again.read(&mut [0; 8])).is_pending());
        drop(remote);
    }

    #[test]
    fn addresses_without_connections_are_not_kept() {
        let own = OwnAddresses::default();
        for host in 0..=u8::MAX {
            drop(own.bind(IpAddr::from([127, 0, 0, host]), ()));
        }
        assert_eq!(own.0.lock().expect("no panic").len(), 1);
    }
}
