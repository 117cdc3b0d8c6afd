//! Brings up exactly one session per peer: one control stream and one data stream on one of the
//! connections to that peer, handed over together once both are open.
//!
//! Two nodes that dial each other at once end up with two connections, and each could pick a different one. So only one
//! side chooses: the one with the **smaller peer id** opens both streams, on a connection of its choice, whichever side
//! dialled. [`PeerLinks`], which does no I/O, decides what happens to connections that carry no session.
//!
//! A connection that carries no session within [`OPEN_TIMEOUT`] is closed.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::Either;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{ReadyUpgrade, SelectUpgrade};
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::swarm::handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound};
use libp2p::swarm::{
    CloseConnection, ConnectionClosed, ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId,
    FromSwarm, NetworkBehaviour, NotifyHandler, StreamUpgradeError, SubstreamProtocol, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use tokio::time::{Instant, Sleep, sleep_until};
use updraft_protocol::transfer::{CONTROL_PROTOCOL, DATA_PROTOCOL};

use super::links::{LinkAction, PeerLinks};

/// Time allowed for starting a session on a new connection. The connection is closed if the time runs out.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The two open streams of a session.
#[derive(Debug)]
pub(super) struct SessionStreams {
    pub(super) control: Stream,
    pub(super) data: Stream,
}

/// An event of the [`SessionBehaviour`].
#[derive(Debug)]
pub(super) enum SessionEvent {
    /// Both streams of a session are open. Replaces the peer's earlier session, if any.
    Ready { peer: PeerId, connection: ConnectionId, endpoint: ConnectedPoint, streams: Box<SessionStreams> },
    /// A connection is being closed because it carries no session.
    Closing { connection: ConnectionId, reason: String },
}

/// The libp2p behaviour that opens the control stream and the data stream of each session.
#[derive(Debug)]
pub(super) struct SessionBehaviour {
    local: PeerId,
    peers: HashMap<PeerId, PeerLinks>,
    queue: VecDeque<ToSwarm<SessionEvent, HandlerCommand>>,
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
    waker: Option<Waker>,
}

impl SessionBehaviour {
    pub(super) fn new(local: PeerId) -> Self {
        Self { local, peers: HashMap::new(), queue: VecDeque::new(), timer: None, waker: None }
    }

    /// Closes the connection of a session that has ended. Another connection may take over.
    pub(super) fn session_ended(&mut self, peer: PeerId, connection: ConnectionId) {
        if let Some(links) = self.peers.get_mut(&peer) {
            links.on_failed(connection, "its session ended".to_owned());
            self.run_actions(peer);
        }
    }

    /// Closes all connections to `peer` except `keep`. That connection stays open to send the peer the reason for the
    /// disconnect.
    pub(super) fn close_others(&mut self, peer: PeerId, keep: Option<ConnectionId>) {
        if let Some(links) = self.peers.get_mut(&peer) {
            links.fail_others(keep, "this node ended the session");
            self.run_actions(peer);
        }
    }

    /// Whether a session is about to come up on a connection to `peer`.
    pub(super) fn is_opening(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|links| links.next_deadline().is_some())
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn established(&mut self, peer: PeerId, connection: ConnectionId, endpoint: &ConnectedPoint) {
        let chooser = self.local < peer;
        let links = self.peers.entry(peer).or_insert_with(|| PeerLinks::new(chooser));
        links.add(connection, endpoint.clone(), Instant::now());
        self.run_actions(peer);
    }

    fn closed(&mut self, peer: PeerId, connection: ConnectionId) {
        if let Some(links) = self.peers.get_mut(&peer) {
            links.remove(connection);
            if links.is_empty() {
                self.peers.remove(&peer);
            } else {
                self.run_actions(peer);
            }
        }
    }

    /// Runs the actions that are due for `peer`.
    fn run_actions(&mut self, peer: PeerId) {
        let Some(links) = self.peers.get_mut(&peer) else {
            return;
        };
        while let Some(action) = links.next_action(Instant::now()) {
            match action {
                LinkAction::Open(connection) => self.queue.push_back(ToSwarm::NotifyHandler {
                    peer_id: peer,
                    handler: NotifyHandler::One(connection),
                    event: HandlerCommand::Open,
                }),
                LinkAction::Close(connection, reason) => {
                    let connection_to_close = CloseConnection::One(connection);
                    self.queue.push_back(ToSwarm::GenerateEvent(SessionEvent::Closing { connection, reason }));
                    self.queue.push_back(ToSwarm::CloseConnection { peer_id: peer, connection: connection_to_close });
                }
            }
        }
        self.wake();
    }

    /// Polls the timer for the earliest deadline of any peer. Returns `true` once that deadline has passed.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(next) = self.peers.values().filter_map(PeerLinks::next_deadline).min() else {
            self.timer = None;
            return false;
        };
        if self.timer.as_ref().is_none_or(|(at, _)| *at != next) {
            self.timer = Some((next, Box::pin(sleep_until(next))));
        }
        self.timer.as_mut().is_some_and(|(_, sleep)| sleep.as_mut().poll(cx).is_ready())
    }
}

impl NetworkBehaviour for SessionBehaviour {
    type ConnectionHandler = SessionHandler;
    type ToSwarm = SessionEvent;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(SessionHandler::new(self.local < peer))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(SessionHandler::new(self.local < peer))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(event) => {
                self.established(event.peer_id, event.connection_id, event.endpoint);
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { peer_id, connection_id, .. }) => {
                self.closed(peer_id, connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: THandlerOutEvent<Self>) {
        let Some(links) = self.peers.get_mut(&peer) else {
            return;
        };
        match event {
            HandlerEvent::Ready(streams) => {
                let Some(endpoint) = links.on_opened(connection, Instant::now()) else {
                    return;
                };
                let event = SessionEvent::Ready { peer, connection, endpoint, streams };
                self.queue.push_back(ToSwarm::GenerateEvent(event));
            }
            HandlerEvent::Failed(reason) => links.on_failed(connection, reason),
        }
        self.run_actions(peer);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<SessionEvent, THandlerInEvent<Self>>> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Poll::Ready(event);
            }
            if !self.poll_timer(cx) {
                break;
            }
            // Reset the timer: the deadlines that it stood for have passed.
            self.timer = None;
            let peers: Vec<PeerId> = self.peers.keys().copied().collect();
            for peer in peers {
                self.run_actions(peer);
            }
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// A message from the behaviour to a connection's handler.
#[derive(Debug, Clone, Copy)]
pub(super) enum HandlerCommand {
    /// Open both streams of a session.
    Open,
}

/// A message from a connection's handler to the behaviour.
#[derive(Debug)]
pub(super) enum HandlerEvent {
    /// Both streams are open.
    Ready(Box<SessionStreams>),
    /// The streams cannot be opened.
    Failed(String),
}

/// One of the two streams of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamKind {
    Control,
    Data,
}

/// The libp2p upgrade of a session stream. Only negotiates the protocol name, with no further handshake.
type StreamUpgrade = ReadyUpgrade<StreamProtocol>;

impl StreamKind {
    fn name(self) -> &'static str {
        match self {
            Self::Control => CONTROL_PROTOCOL,
            Self::Data => DATA_PROTOCOL,
        }
    }

    fn protocol(self) -> StreamUpgrade {
        ReadyUpgrade::new(StreamProtocol::new(self.name()))
    }
}

/// Opens or accepts a session's streams on one connection.
#[derive(Debug)]
pub(super) struct SessionHandler {
    /// Whether this node opens the session's streams. If so, it drops streams that the remote opens.
    chooser: bool,
    to_open: VecDeque<StreamKind>,
    control: Option<Stream>,
    data: Option<Stream>,
    /// Whether the streams were handed to the behaviour or failed to open. A connection gets only one attempt.
    done: bool,
    event: Option<HandlerEvent>,
}

impl SessionHandler {
    fn new(chooser: bool) -> Self {
        Self { chooser, to_open: VecDeque::new(), control: None, data: None, done: false, event: None }
    }

    fn add_stream(&mut self, kind: StreamKind, stream: Stream) {
        let slot = match kind {
            StreamKind::Control => &mut self.control,
            StreamKind::Data => &mut self.data,
        };
        if self.done || slot.is_some() {
            return; // Dropping a stream resets it.
        }
        *slot = Some(stream);
        match (self.control.take(), self.data.take()) {
            (Some(control), Some(data)) => {
                self.done = true;
                self.event = Some(HandlerEvent::Ready(Box::new(SessionStreams { control, data })));
            }
            (control, data) => (self.control, self.data) = (control, data),
        }
    }

    fn fail(&mut self, reason: String) {
        if !self.done {
            self.done = true;
            self.event = Some(HandlerEvent::Failed(reason));
        }
    }
}

impl ConnectionHandler for SessionHandler {
    type FromBehaviour = HandlerCommand;
    type ToBehaviour = HandlerEvent;
    type InboundProtocol = SelectUpgrade<StreamUpgrade, StreamUpgrade>;
    type OutboundProtocol = StreamUpgrade;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = StreamKind;

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol> {
        SubstreamProtocol::new(SelectUpgrade::new(StreamKind::Control.protocol(), StreamKind::Data.protocol()), ())
    }

    /// Always `true`: an idle connection stays open until the behaviour closes it.
    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn on_behaviour_event(&mut self, HandlerCommand::Open: HandlerCommand) {
        self.to_open.extend([StreamKind::Control, StreamKind::Data]);
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<StreamUpgrade, StreamKind, HandlerEvent>> {
        if let Some(event) = self.event.take() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event));
        }
        if let Some(kind) = self.to_open.pop_front() {
            let protocol = SubstreamProtocol::new(kind.protocol(), kind).with_timeout(OPEN_TIMEOUT);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        Poll::Pending
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Self::InboundProtocol, StreamUpgrade, (), StreamKind>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound { protocol, .. }) if !self.chooser => {
                match protocol {
                    Either::Left(control) => self.add_stream(StreamKind::Control, control),
                    Either::Right(data) => self.add_stream(StreamKind::Data, data),
                }
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol: stream, info: kind }) => {
                self.add_stream(kind, stream);
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { error, info: kind }) => {
                let name = kind.name();
                self.fail(match error {
                    StreamUpgradeError::Timeout => {
                        format!("the peer did not answer to {name} in time")
                    }
                    StreamUpgradeError::NegotiationFailed => {
                        format!("the peer does not speak {name}")
                    }
                    StreamUpgradeError::Io(error) => format!("{name} cannot be opened: {error}"),
                    StreamUpgradeError::Apply(never) => match never {},
                });
            }
            _ => {}
        }
    }
}
