//! Rules for which connection to a peer carries the session, and which are closed. The rules do no I/O;
//! [`super::streams`] drives them.
//!
//! Both sides run these rules. The *chooser* (the side with the smaller peer id) opens a session on the oldest
//! connection that has none, and may move it; the other side follows. Each side closes the surplus connections that it
//! dialled itself as soon as it has a session on another one. This lets the chooser detect a peer that came back after
//! a crash or with another address while the old connection looks alive: such a peer does *not* close the connection
//! that it just dialled, so after [`DUPLICATE_GRACE`] the chooser moves the session there.
//!
//! A connection that was dialled from the listening port shows the remote where others reach this node. So it replaces
//! one that was dialled from another port.

use std::time::Duration;

use libp2p::core::ConnectedPoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::streams::OPEN_TIMEOUT;

/// Time to wait for a peer to close a duplicate connection that it dialled. If the duplicate stays open, the peer is
/// assumed to have lost the first connection, and the session moves to the duplicate.
pub(super) const DUPLICATE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LinkAction {
    /// Open a session's streams on a connection.
    Open(ConnectionId),
    /// Close a connection, for this reason.
    Close(ConnectionId, String),
}

/// The state of a connection: `Idle` -> `Opening` (chooser) -> `Session`; any -> `Closing`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LinkPhase {
    Idle,
    Opening,
    Session,
    /// The connection is to be closed, for this reason.
    Failed(String),
    Closing,
}

#[derive(Debug, Clone)]
struct PeerLink {
    connection: ConnectionId,
    endpoint: ConnectedPoint,
    phase: LinkPhase,
    /// The deadline for leaving the current `phase`, after which the connection is closed.
    deadline: Instant,
}

/// Whether this node dialled the connection with the given port use: from its listening port (`Reuse`) or from a new
/// port (`New`).
pub(super) fn is_dialled_from(endpoint: &ConnectedPoint, port: PortUse) -> bool {
    matches!(endpoint, ConnectedPoint::Dialer { port_use, .. } if *port_use == port)
}

/// The connections to one peer, oldest first. The connection limits keep the list short.
#[derive(Debug)]
pub(super) struct PeerLinks {
    chooser: bool,
    links: Vec<PeerLink>,
}

impl PeerLinks {
    pub(super) fn new(chooser: bool) -> Self {
        Self { chooser, links: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(super) fn add(&mut self, connection: ConnectionId, endpoint: ConnectedPoint, now: Instant) {
        if is_dialled_from(&endpoint, PortUse::Reuse) {
            let others = self.links.iter_mut().filter(|link| is_dialled_from(&link.endpoint, PortUse::New));
            for link in others.filter(|link| link.phase != LinkPhase::Closing) {
                link.phase = LinkPhase::Failed("a connection from the listening port replaces it".to_owned());
            }
        }
        let wait = if self.chooser && self.has_session() { DUPLICATE_GRACE } else { OPEN_TIMEOUT };
        self.links.push(PeerLink { connection, endpoint, phase: LinkPhase::Idle, deadline: now + wait });
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.links.retain(|link| link.connection != connection);
    }

    /// Moves the peer's session to `connection`, whose control and data streams are now open. Returns the connection's
    /// endpoint, or `None` if the connection is closing.
    pub(super) fn on_opened(&mut self, connection: ConnectionId, now: Instant) -> Option<ConnectedPoint> {
        let at = self.links.iter().position(|link| link.connection == connection)?;
        if matches!(self.links[at].phase, LinkPhase::Closing | LinkPhase::Failed(_)) {
            return None;
        }
        for link in &mut self.links {
            match link.phase {
                LinkPhase::Session => {
                    link.phase = LinkPhase::Failed("a newer connection took over".to_owned());
                }
                LinkPhase::Idle if self.chooser => link.deadline = now + DUPLICATE_GRACE,
                _ => {}
            }
        }
        let link = &mut self.links[at];
        link.phase = LinkPhase::Session;
        Some(link.endpoint.clone())
    }

    /// Marks all of the peer's connections except `keep` as failed, so that they get closed.
    pub(super) fn fail_others(&mut self, keep: Option<ConnectionId>, reason: &str) {
        let others = self.links.iter_mut().filter(|link| Some(link.connection) != keep);
        for link in others.filter(|link| link.phase != LinkPhase::Closing) {
            link.phase = LinkPhase::Failed(reason.to_owned());
        }
    }

    /// Marks a connection to be closed because its streams could not be opened, or have ended.
    pub(super) fn on_failed(&mut self, connection: ConnectionId, reason: String) {
        let link = self.links.iter_mut().find(|link| link.connection == connection);
        if let Some(link) = link.filter(|link| link.phase != LinkPhase::Closing) {
            link.phase = LinkPhase::Failed(reason);
        }
    }

    fn has_session(&self) -> bool {
        self.links.iter().any(|link| link.phase == LinkPhase::Session)
    }

    fn is_opening(&self) -> bool {
        self.links.iter().any(|link| link.phase == LinkPhase::Opening)
    }

    /// Returns the next action on this peer's connections. Call repeatedly until the result is `None`.
    pub(super) fn next_action(&mut self, now: Instant) -> Option<LinkAction> {
        let chooser = self.chooser;
        let session = self.has_session();
        let opening = self.is_opening();
        self.links.iter_mut().find_map(|link| {
            let close = match &link.phase {
                LinkPhase::Failed(reason) => Some(reason.clone()),
                LinkPhase::Idle if session && link.endpoint.is_dialer() => {
                    Some("there is a session on another connection".to_owned())
                }
                LinkPhase::Idle if chooser && !opening && (!session || now >= link.deadline) => None,
                LinkPhase::Idle | LinkPhase::Opening if now >= link.deadline => {
                    Some("the peer opened no session: it may be of another version".to_owned())
                }
                LinkPhase::Idle | LinkPhase::Opening | LinkPhase::Session | LinkPhase::Closing => return None,
            };
            if let Some(reason) = close {
                link.phase = LinkPhase::Closing;
                return Some(LinkAction::Close(link.connection, reason));
            }
            link.phase = LinkPhase::Opening;
            link.deadline = now + OPEN_TIMEOUT;
            Some(LinkAction::Open(link.connection))
        })
    }

    /// The time at which to call [`Self::next_action`] again, even without an event.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let waits = |link: &&PeerLink| matches!(link.phase, LinkPhase::Idle | LinkPhase::Opening);
        self.links.iter().filter(waits).map(|link| link.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use libp2p::Multiaddr;
    use libp2p::core::Endpoint;

    use super::*;

    fn id(number: usize) -> ConnectionId {
        ConnectionId::new_unchecked(number)
    }

    fn remote() -> Multiaddr {
        "/ip4/198.51.100.7/tcp/1".parse().expect("a valid multiaddress")
    }

    fn inbound() -> ConnectedPoint {
        ConnectedPoint::Listener { local_addr: remote(), send_back_addr: remote() }
    }

    fn outbound(port_use: PortUse) -> ConnectedPoint {
        ConnectedPoint::Dialer { address: remote(), role_override: Endpoint::Dialer, port_use }
    }

    fn links(chooser: bool, now: Instant, are_outbound: &[bool]) -> PeerLinks {
        let mut links = PeerLinks::new(chooser);
        for (number, is_outbound) in are_outbound.iter().enumerate() {
            links.add(id(number), if *is_outbound { outbound(PortUse::New) } else { inbound() }, now);
        }
        links
    }

    fn closes(action: Option<&LinkAction>, number: usize) -> bool {
        matches!(action, Some(LinkAction::Close(connection, _)) if *connection == id(number))
    }

    #[test]
    fn only_the_chooser_opens_and_only_once() {
        let now = Instant::now();
        let mut chooser = links(true, now, &[false, true]);
        assert_eq!(chooser.next_action(now), Some(LinkAction::Open(id(0))));
        assert_eq!(chooser.next_action(now), None);
        assert_eq!(links(false, now, &[false, true]).next_action(now), None);
    }

    #[test]
    fn a_side_closes_the_surplus_that_it_dialled() {
        let now = Instant::now();
        for chooser in [true, false] {
            let mut links = links(chooser, now, &[false, true]);
            assert!(links.on_opened(id(0), now).is_some());
            assert!(closes(links.next_action(now).as_ref(), 1));
            assert_eq!(links.next_action(now), None);
        }
    }

    #[test]
    fn a_peer_that_keeps_a_new_connection_gets_the_session_there() {
        let now = Instant::now();
        let mut links = links(true, now, &[false]);
        assert!(links.on_opened(id(0), now).is_some());
        links.add(id(1), inbound(), now);
        assert_eq!(links.next_action(now), None);
        let later = now + DUPLICATE_GRACE;
        assert_eq!(links.next_deadline(), Some(later));
        assert_eq!(links.next_action(later), Some(LinkAction::Open(id(1))));
        assert!(links.on_opened(id(1), later).is_some());
        assert!(closes(links.next_action(later).as_ref(), 0));
    }

    #[test]
    fn a_connection_from_the_listening_port_replaces_another_and_stays() {
        let now = Instant::now();
        for chooser in [true, false] {
            let mut links = links(chooser, now, &[true]);
            assert!(links.on_opened(id(0), now).is_some());
            links.add(id(1), outbound(PortUse::Reuse), now);
            assert!(closes(links.next_action(now).as_ref(), 0));
            assert_eq!(links.next_action(now), chooser.then_some(LinkAction::Open(id(1))));
            assert!(links.on_opened(id(1), now).is_some());
            links.add(id(2), outbound(PortUse::Reuse), now);
            assert!(closes(links.next_action(now).as_ref(), 2));
            assert_eq!(links.next_action(now), None);
        }
    }

    #[test]
    fn the_other_side_follows_the_chooser_to_a_new_connection() {
        let now = Instant::now();
        let mut links = links(false, now, &[true]);
        assert!(links.on_opened(id(0), now).is_some());
        links.add(id(1), inbound(), now);
        assert_eq!(links.next_action(now), None);
        assert!(links.on_opened(id(1), now).is_some());
        assert!(closes(links.next_action(now).as_ref(), 0));
    }

    #[test]
    fn a_session_comes_up_on_the_connection_that_is_left() {
        let now = Instant::now();
        let mut links = links(true, now, &[false, false]);
        assert_eq!(links.next_action(now), Some(LinkAction::Open(id(0))));
        assert!(links.on_opened(id(0), now).is_some());
        links.remove(id(0));
        assert_eq!(links.next_action(now), Some(LinkAction::Open(id(1))));
    }

    #[test]
    fn a_connection_without_a_session_is_closed_at_the_deadline() {
        let now = Instant::now();
        for chooser in [true, false] {
            let mut links = links(chooser, now, &[true]);
            while links.next_action(now).is_some() {}
            let deadline = links.next_deadline().expect("it waits for a session");
            assert!(closes(links.next_action(deadline).as_ref(), 0));
            assert_eq!(links.next_action(deadline), None);
            assert_eq!(links.next_deadline(), None);
        }
    }

    #[test]
    fn a_refused_stream_closes_its_connection() {
        let now = Instant::now();
        let mut links = links(true, now, &[true]);
        assert_eq!(links.next_action(now), Some(LinkAction::Open(id(0))));
        links.on_failed(id(0), "no".to_owned());
        assert_eq!(links.next_action(now), Some(LinkAction::Close(id(0), "no".to_owned())));
    }
}
