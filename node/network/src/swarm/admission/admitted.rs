//! The membership of connected peers.
//!
//! libp2p takes only a peer id and a connection from a transport. So the result of the admission handshake is kept
//! here, for as long as the peer has a connection.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use libp2p::PeerId;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent};
use updraft_platform::lock::lock;
use updraft_protocol::members::Member;

/// A shared cell with the membership that a peer proved most recently, on any of its connections. Holds `None` until
/// the peer is admitted.
type MemberCell = Arc<Mutex<Option<Member>>>;

/// The memberships of all connected peers. Clones share the same table.
#[derive(Debug, Clone, Default)]
pub(super) struct AdmittedPeers(Arc<Mutex<HashMap<PeerId, MemberCell>>>);

impl AdmittedPeers {
    /// Registers a new connection to `peer`. Returns the shared cell that holds the peer's membership, and the
    /// connection in a wrapper that keeps this cell alive.
    pub(super) fn connected<M>(&self, peer: PeerId, muxer: M) -> (MemberCell, StreamMuxerBox)
    where
        M: StreamMuxer + Send + Unpin + 'static,
        M::Substream: Send + 'static,
        M::Error: Send + Sync + 'static,
    {
        let mut entries = lock(&self.0);
        entries.retain(|_, entry| Arc::strong_count(entry) > 1);
        let entry = Arc::clone(entries.entry(peer).or_default());
        let connection = TrackedMuxer { inner: muxer, _entry: Arc::clone(&entry) };
        (entry, StreamMuxerBox::new(connection))
    }

    pub(super) fn get(&self, peer: &PeerId) -> Option<Member> {
        lock(&self.0).get(peer).and_then(|entry| lock(entry).clone())
    }
}

/// A connection that keeps its peer's membership cell alive.
struct TrackedMuxer<M> {
    inner: M,
    _entry: MemberCell,
}

impl<M: StreamMuxer + Unpin> StreamMuxer for TrackedMuxer<M> {
    type Substream = M::Substream;
    type Error = M::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<M::Substream, M::Error>> {
        Pin::new(&mut self.inner).poll_inbound(cx)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<M::Substream, M::Error>> {
        Pin::new(&mut self.inner).poll_outbound(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), M::Error>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, M::Error>> {
        Pin::new(&mut self.inner).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::upgrade::InboundConnectionUpgrade as _;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;
    use crate::swarm::muxer::YamuxUpgrade;

    #[tokio::test]
    async fn a_peer_is_known_for_as_long_as_it_has_a_connection() {
        let known = AdmittedPeers::default();
        let peer = PeerId::random();
        let connect = async |peer| {
            let (near, _) = tokio::io::duplex(64);
            let muxer = YamuxUpgrade::new(1).upgrade_inbound(near.compat(), "/yamux/1.0.0").await.expect("never fails");
            known.connected(peer, muxer)
        };
        let (entry, first) = connect(peer).await;
        *lock(&entry) = Some(Member::guest());
        drop(entry);
        let (_, second) = connect(peer).await;
        drop(first);
        connect(PeerId::random()).await;
        assert_eq!(known.get(&peer), Some(Member::guest()));
        drop(second);
        connect(PeerId::random()).await;
        assert_eq!(known.get(&peer), None);
    }
}
