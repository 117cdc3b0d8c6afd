//! The table of a node's sessions, and the routing of effects.
//!
//! Effects for a session go to it directly. Otherwise each block would wake the driver, and libp2p would poll all of
//! its state.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use libp2p::swarm::ConnectionId;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;
use tokio_util::sync::CancellationToken;
use updraft_engine::io::SwarmEffect;
use updraft_platform::lock::lock;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;

use super::session::{QueuedBytes, SessionHandle};

/// Maximum total size, in bytes, of the control frames queued in all sessions.
const MAX_QUEUED_BYTES: usize = 32 * 1024 * 1024;

#[derive(Debug)]
struct ActiveSession {
    handle: Arc<SessionHandle>,
    connection: ConnectionId,
    /// Whether the engine has sent `Hello` in this session. Effects before `Hello` were meant for an earlier session,
    /// whose artifact handles do not carry over.
    greeted: bool,
}

/// The active sessions, by peer. Clones share the same table.
#[derive(Debug, Clone, Default)]
pub(super) struct SessionTable {
    active: Arc<Mutex<HashMap<PeerId, ActiveSession>>>,
    /// Bytes of control messages that are queued in all sessions.
    queued: QueuedBytes,
}

fn greeted<'a>(sessions: &'a HashMap<PeerId, ActiveSession>, peer: &PeerId) -> Option<&'a SessionHandle> {
    sessions.get(peer).filter(|active| active.greeted).map(|active| &*active.handle)
}

impl SessionTable {
    /// Registers a new session and returns its handle. If the peer has an earlier session, stops that one and also
    /// returns a token that signals its end.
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

    /// Removes a session whose task has ended.
    pub(super) fn on_ended(&self, peer: &PeerId, connection: ConnectionId) {
        let mut active = lock(&self.active);
        if active.get(peer).is_some_and(|active| active.connection == connection) {
            active.remove(peer);
        }
    }

    /// Whether a peer has a session that is not about to end.
    pub(super) fn has_session(&self, peer: &PeerId) -> bool {
        lock(&self.active).get(peer).is_some_and(|active| !active.handle.is_over())
    }

    /// Ends a peer's session once the queued messages are sent. Returns the session's connection, or `None` if the peer
    /// has no session.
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

    /// Applies an effect that is addressed to a session, if the engine knows that session. Effects of other kinds are
    /// returned, for the swarm driver.
    fn apply(&self, effect: SwarmEffect) -> Option<SwarmEffect> {
        let mut sessions = lock(&self.active);
        match effect {
            SwarmEffect::Control { peer, message } => {
                if let Some(active) = sessions.get_mut(&peer) {
                    active.greeted |= matches!(message, ControlMessage::Hello(_));
                    // A grant means the same in every session, and a new member gets its first one before `Hello`.
                    if active.greeted || matches!(message, ControlMessage::Grant(_)) {
                        active.handle.send_control(&message);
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
                    // The engine never queues that many.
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

    /// Aborts the sessions with the longest queues, so that peers that do not read cannot together fill the memory.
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

/// The sender of the engine's effects to the network layer. The channel is bounded, so a send waits while the network
/// layer is busy. A send never depends on the engine reading its inputs.
#[derive(Debug, Clone)]
pub struct SwarmSender {
    pub(super) driver: mpsc::Sender<SwarmEffect>,
    pub(super) sessions: SessionTable,
}

impl SwarmSender {
    /// Sends an effect to its session or to the swarm driver. Fails if the driver has stopped.
    ///
    /// # Errors
    ///
    /// If the network has stopped.
    pub async fn send(&self, effect: SwarmEffect) -> Result<(), SendError<()>> {
        match self.sessions.apply(effect) {
            Some(other) => self.driver.send(other).await.map_err(|_| SendError(())),
            None => Ok(()),
        }
    }
}
