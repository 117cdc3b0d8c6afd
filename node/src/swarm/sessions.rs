//! All sessions of a node, and where effects go.
//!
//! What is meant for a session goes to it directly. The driver would wake for each block otherwise, and then libp2p looks at
//! everything that it has.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use libp2p::swarm::ConnectionId;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;
use tokio_util::sync::CancellationToken;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use super::session::{QueuedBytes, SessionHandle};
use crate::engine::io::SwarmEffect;
use crate::lock::lock;

/// Bytes of control messages that wait in all sessions together.
const MAX_QUEUED_BYTES: usize = 32 * 1024 * 1024;

/// A running session.
#[derive(Debug)]
struct ActiveSession {
    handle: Arc<SessionHandle>,
    connection: ConnectionId,
    /// The engine greeted the peer in this session. What came before was meant for an earlier one:
    /// handles do not carry over.
    greeted: bool,
}

/// The sessions by peer. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct SessionTable {
    active: Arc<Mutex<HashMap<PeerId, ActiveSession>>>,
    /// Control messages that wait to be sent.
    queued: QueuedBytes,
}

fn greeted<'a>(sessions: &'a HashMap<PeerId, ActiveSession>, peer: &PeerId) -> Option<&'a SessionHandle> {
    sessions.get(peer).filter(|active| active.greeted).map(|active| &*active.handle)
}

impl SessionTable {
    /// A session begins. If the peer has an earlier one, that ends: it is returned too.
    pub(super) fn begin(
        &self,
        peer: PeerId,
        connection: ConnectionId,
        over_tcp: bool,
    ) -> (Arc<SessionHandle>, Option<CancellationToken>) {
        let handle = SessionHandle::new(peer.clone(), over_tcp, &self.queued);
        let active = ActiveSession { handle: Arc::clone(&handle), connection, greeted: false };
        let previous = lock(&self.active).insert(peer, active).map(|previous| {
            previous.handle.stop("a newer connection took over");
            previous.handle.done()
        });
        (handle, previous)
    }

    /// The task of a session has ended.
    pub(super) fn ended(&self, peer: &PeerId, connection: ConnectionId) {
        let mut active = lock(&self.active);
        if active.get(peer).is_some_and(|active| active.connection == connection) {
            active.remove(peer);
        }
    }

    /// Whether a peer has a session that is not about to end.
    pub(super) fn has(&self, peer: &PeerId) -> bool {
        lock(&self.active).get(peer).is_some_and(|active| !active.handle.is_over())
    }

    /// Ends a peer's session once the last messages are sent. Returns its connection.
    pub(super) fn stop(&self, peer: &PeerId, reason: &str) -> Option<ConnectionId> {
        lock(&self.active).get(peer).map(|active| {
            active.handle.stop(reason);
            active.connection
        })
    }

    /// All sessions, each with its connection.
    pub(super) fn handles(&self) -> Vec<(ConnectionId, Arc<SessionHandle>)> {
        lock(&self.active).values().map(|active| (active.connection, Arc::clone(&active.handle))).collect()
    }

    /// Ends all sessions.
    pub(super) fn stop_all(&self, reason: &str) {
        lock(&self.active).values().for_each(|active| active.handle.stop(reason));
    }

    /// Carries out an effect on a session, if the engine knows it. Returns any other effect.
    fn apply(&self, effect: SwarmEffect) -> Option<SwarmEffect> {
        let mut sessions = lock(&self.active);
        match effect {
            SwarmEffect::Control { peer, message } => {
                if let Some(active) = sessions.get_mut(&peer) {
                    active.greeted |= matches!(message, ControlMessage::Hello(_));
                    // A grant means the same in every session, and a newcomer gets its first one before the greeting.
                    if active.greeted || matches!(message, ControlMessage::Grant(_)) {
                        active.handle.control(&message);
                    }
                }
                self.enforce_queue_limit(&sessions);
            }
            SwarmEffect::Request { peer, handle, artifact, block } => {
                if greeted(&sessions, &peer).is_some_and(|session| session.request(handle, artifact, block).is_err()) {
                    tracing::warn!(%peer, "too many requests are open; one was not made");
                }
            }
            SwarmEffect::Cancel { peer, handle, block } => {
                if let Some(session) = greeted(&sessions, &peer) {
                    session.cancel(handle, block);
                }
            }
            SwarmEffect::SendBlock { peer, handle, artifact, block } => {
                if let Some(session) = greeted(&sessions, &peer)
                    && session.send_block(handle, artifact, block).is_err()
                {
                    // The engine hands over fewer.
                    session.stop("too many blocks wait to be sent");
                }
            }
            SwarmEffect::DropBlock { peer, handle, block } => {
                if let Some(session) = greeted(&sessions, &peer) {
                    session.drop_block(handle, block);
                }
            }
            other => return Some(other),
        }
        None
    }

    /// Peers that do not read must not fill the memory together: the session with the most that waits ends.
    fn enforce_queue_limit(&self, sessions: &HashMap<PeerId, ActiveSession>) {
        while self.queued.load(Ordering::Relaxed) > MAX_QUEUED_BYTES {
            let handles = sessions.values().map(|active| &active.handle);
            let Some(largest) = handles.max_by_key(|session| session.queued_bytes()) else { return };
            if largest.queued_bytes() == 0 {
                return;
            }
            largest.abort();
        }
    }
}

/// Where effects go. Bounded: a send waits while the shell is behind, and never for an input to be taken.
#[derive(Debug, Clone)]
pub(crate) struct SwarmSender {
    pub(super) driver: mpsc::Sender<SwarmEffect>,
    pub(super) sessions: SessionTable,
}

impl SwarmSender {
    /// Has an effect carried out. Fails if the shell has stopped.
    pub(crate) async fn send(&self, effect: SwarmEffect) -> Result<(), SendError<()>> {
        match self.sessions.apply(effect) {
            Some(other) => self.driver.send(other).await.map_err(|_| SendError(())),
            None => Ok(()),
        }
    }
}
