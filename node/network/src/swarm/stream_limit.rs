//! Limits the streams that remotes open, over all connections.
//!
//! yamux grants every stream 256 KiB from the start, and libp2p negotiates new streams one after the other. A remote
//! that opens many streams and fills them makes the node buffer all that data; with many connections it would be
//! gigabytes. So each connection has a few reserved streams, more than a normal neighbour uses, and further ones come
//! from a shared budget. Before admission a node has one stream and no access to that budget. A stream without a permit
//! is reset.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::AsyncRead;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of streams that a remote may open before it is admitted: one, for the handshake.
const HANDSHAKE_STREAMS: usize = 1;
/// Number of inbound streams reserved for each connection: two for the session, and two for metadata requests.
const RESERVED_STREAMS: usize = 4;
/// Number of inbound streams that all connections share, beyond their reserved ones. Allows a burst of requests from
/// many new nodes, at a cost of 64 MiB of initial yamux windows.
const SHARED_STREAMS: usize = 256;
/// Maximum number of the shared streams that one connection may use. Equals a neighbour's limit of open metadata
/// requests.
const STREAM_QUOTA: usize = super::meta::MAX_OPEN_PER_PEER;

/// A limit on the inbound streams of one connection. Only the handshake stream is allowed until the remote peer is
/// admitted. One instance without a connection serves as the template for new limiters.
#[derive(Debug, Clone)]
pub(super) struct StreamLimiter {
    reserved: Arc<Semaphore>,
    quota: Arc<Semaphore>,
    shared: Arc<Semaphore>,
}

/// The permission for one inbound stream. Either one reserved permit, or two permits: one from the connection's quota
/// and one from the shared budget.
type StreamPermit = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Default for StreamLimiter {
    fn default() -> Self {
        let permits = |count| Arc::new(Semaphore::new(count));
        Self { reserved: permits(HANDSHAKE_STREAMS), quota: permits(0), shared: permits(SHARED_STREAMS) }
    }
}

impl StreamLimiter {
    /// Creates the limiter for a new connection. The new limiter and `self` draw on one shared budget of streams.
    pub(super) fn for_connection(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), ..Self::default() }
    }

    /// Raises the limits once the remote is admitted.
    pub(super) fn admit(&self) {
        self.reserved.add_permits(RESERVED_STREAMS - HANDSHAKE_STREAMS);
        self.quota.add_permits(STREAM_QUOTA);
    }

    /// Wraps an inbound stream with a permit, which is held until the stream is dropped. `None` if no permit is left.
    pub(super) fn try_accept<S>(&self, stream: S) -> Option<LimitedStream<S>> {
        let take = |permits: &Arc<Semaphore>| Arc::clone(permits).try_acquire_owned().ok();
        let reserved = take(&self.reserved).map(|permit| (permit, None));
        let permit = reserved.or_else(|| Some((take(&self.quota)?, Some(take(&self.shared)?))))?;
        Some(LimitedStream { inner: stream, _permit: Some(permit) })
    }
}

/// A stream, with the permit that counts it against the limit on inbound streams.
#[derive(Debug)]
pub(super) struct LimitedStream<S> {
    inner: S,
    _permit: Option<StreamPermit>,
}

impl<S> LimitedStream<S> {
    /// Wraps a stream that this node opened, which needs no permit.
    pub(super) fn outbound(stream: S) -> Self {
        Self { inner: stream, _permit: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

super::pass_through::write_to_inner!(LimitedStream);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_remotes_with_many_streams_leave_every_other_connection_its_own() {
        let all = StreamLimiter::default();
        let take_all = |permits: &StreamLimiter| -> Vec<LimitedStream<()>> {
            std::iter::from_fn(|| permits.try_accept(())).collect()
        };
        let member = || {
            let permits = all.for_connection();
            permits.admit();
            permits
        };
        let mut held = take_all(&member());
        assert_eq!(held.len(), RESERVED_STREAMS + STREAM_QUOTA);
        for _ in 0..SHARED_STREAMS / STREAM_QUOTA {
            held.extend(take_all(&member()));
        }
        let modest = member();
        let streams = take_all(&modest);
        assert_eq!(streams.len(), RESERVED_STREAMS);
        held.clear();
        assert!(modest.try_accept(()).is_some());
    }

    #[test]
    fn unadmitted_nodes_have_one_stream_and_take_no_permit_from_members() {
        let all = StreamLimiter::default();
        let strangers: Vec<StreamLimiter> = (0..SHARED_STREAMS).map(|_| all.for_connection()).collect();
        let streams: Vec<LimitedStream<()>> =
            strangers.iter().flat_map(|permits| [permits.try_accept(()), permits.try_accept(())]).flatten().collect();
        assert_eq!((streams.len(), all.shared.available_permits()), (strangers.len(), SHARED_STREAMS));
    }
}
