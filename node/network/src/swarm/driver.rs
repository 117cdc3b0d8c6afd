//! The task that owns libp2p: applies effects, emits inputs, starts and ends sessions.
//!
//! **The driver never waits for the engine.** The runtime may block while it sends effects, and then takes no inputs.
//! If the driver waited for capacity in the input channel, the two would deadlock. So inputs that do not fit go to
//! `pending`. While any are pending, the driver takes effects but no libp2p events, which puts backpressure on peers.
//! An effect causes at most one input, and the runtime sends the effects of one step before it takes the next input; so
//! `pending` is bounded by one event and the effects of one step. Sessions and the threads that store blocks send their
//! own inputs, and each waits for capacity by itself.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use futures::StreamExt;
use libp2p::core::ConnectedPoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;
use updraft_engine::io::scope::{AddressScope, scope_of};
use updraft_engine::io::{SwarmEffect, SwarmInput};
use updraft_platform::network::has_address;
use updraft_protocol::peer;

use super::addresses::{self, AnnouncedAddresses, TransportKind, address_of, split_peer};
use super::admission::AdmissionControl;
use super::behaviour::{Behaviour, BehaviourEvent};
use super::dials::{self, DialStep, DialTable};
use super::own_address::OwnAddresses;
use super::session::{self, SessionContext, SessionOrigin};
use super::sessions::SessionTable;
use super::streams::SessionStreams;
use super::{links, meta, streams, translate};

/// Time for sessions and connections to close cleanly at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of effects that are applied before libp2p is polled again.
const MAX_EFFECT_BATCH: usize = 64;
/// Interval between retries to redial a peer from the listening port, and to listen on an address that this machine
/// lacks.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time after connecting during which this node tries to redial a peer from the listening port. The kernel may need a
/// minute until it connects the same two ports again.
const REDIAL_PERIOD: Duration = Duration::from_secs(120);
/// Delay of the dial timer while no dial has a deadline.
const IDLE_DELAY: Duration = Duration::from_secs(3600);

/// The output of a session's task.
struct SessionEnd {
    peer: PeerId,
    connection: ConnectionId,
}

/// The state of the task that owns libp2p.
pub(super) struct SwarmDriver {
    swarm: Swarm<Behaviour>,
    own_addresses: OwnAddresses,
    admission: AdmissionControl,
    context: SessionContext,
    effects: mpsc::Receiver<SwarmEffect>,
    pending: VecDeque<SwarmInput>,
    sessions: SessionTable,
    tasks: JoinSet<SessionEnd>,
    announced: AnnouncedAddresses,
    /// The open connections, each with its peer, its endpoint and the time at which it was established.
    endpoints: HashMap<ConnectionId, (PeerId, ConnectedPoint, Instant)>,
    dials: DialTable,
    meta: meta::MetaRequestTable,
    stop: CancellationToken,
}

impl SwarmDriver {
    pub(super) fn new(
        swarm: Swarm<Behaviour>,
        (own_addresses, announced, admission): (OwnAddresses, AnnouncedAddresses, AdmissionControl),
        context: SessionContext,
        (sessions, effects): (SessionTable, mpsc::Receiver<SwarmEffect>),
        bootstrap: HashSet<PeerId>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            swarm,
            own_addresses,
            admission,
            context,
            effects,
            pending: VecDeque::new(),
            sessions,
            tasks: JoinSet::new(),
            announced,
            endpoints: HashMap::new(),
            dials: DialTable::new(bootstrap),
            meta: meta::MetaRequestTable::default(),
            stop,
        }
    }

    /// Runs the network task until it is stopped, or the runtime has dropped its ends of the effect and input channels.
    /// `absent` lists the listen addresses that this machine does not have yet; the task listens on each once it
    /// appears.
    pub(super) async fn run(mut self, mut absent: Vec<Multiaddr>) {
        let inputs = self.context.inputs.clone();
        let mut retry = tokio::time::interval(RETRY_INTERVAL);
        loop {
            let idle = self.pending.is_empty();
            let due = self.dials.next_deadline().unwrap_or_else(|| Instant::now() + IDLE_DELAY);
            tokio::select! {
                () = self.stop.cancelled() => break,
                permit = inputs.reserve(), if !idle => match permit {
                    Ok(permit) => {
                        if let Some(input) = self.pending.pop_front() {
                            permit.send(input);
                        }
                    }
                    Err(_) => break,
                },
                effect = self.effects.recv() => match effect {
                    Some(effect) => self.apply_all(effect),
                    None => break,
                },
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                    match ended {
                        Ok(ended) => self.on_session_end(&ended),
                        Err(error) => tracing::error!(%error, "a session's task failed"),
                    }
                }
                event = self.swarm.select_next_some(), if idle => self.on_event(event),
                () = sleep_until(due) => {
                    let dials = self.dials.due(Instant::now());
                    self.dial(dials);
                }
                _ = retry.tick() => {
                    absent.retain(|address| self.swarm.listen_on(address.clone()).is_err());
                    for connection in self.endpoints.keys().copied().collect::<Vec<_>>() {
                        self.redial_from_listener(connection);
                    }
                }
            }
        }
        Box::pin(self.shut_down()).await;
    }

    /// Emits an input now if the channel has capacity, otherwise queues it.
    fn emit(&mut self, input: SwarmInput) {
        if !self.pending.is_empty() {
            self.pending.push_back(input);
            return;
        }
        match self.context.inputs.try_send(input) {
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
            Err(mpsc::error::TrySendError::Full(input)) => self.pending.push_back(input),
        }
    }

    fn emit_all(&mut self, inputs: impl IntoIterator<Item = SwarmInput>) {
        for input in inputs {
            self.emit(input);
        }
    }

    // --- effects ---

    /// Applies the effect `first` and a batch of the effects queued behind it. Polling libp2p between effects would
    /// cost more than most effects do.
    fn apply_all(&mut self, first: SwarmEffect) {
        self.apply(first);
        for _ in 1..MAX_EFFECT_BATCH {
            let Ok(effect) = self.effects.try_recv() else { break };
            self.apply(effect);
        }
    }

    fn apply(&mut self, effect: SwarmEffect) {
        match effect {
            SwarmEffect::SetAdmission(policy) => self.admission.set_policy(policy),
            SwarmEffect::Dial { peer, addresses } => self.start_dial(peer, addresses),
            SwarmEffect::HolePunch { peer, addresses, is_client: leads } => self.with_peer(&peer, |driver, peer| {
                if !driver.is_connected(&peer) {
                    let dial = driver.dials.hole_punch(peer, &addresses, leads);
                    driver.dial(vec![dial]);
                }
            }),
            SwarmEffect::Announce { address, is_valid } => {
                if is_valid {
                    self.announced.external.insert(address);
                } else {
                    self.announced.external.remove(&address);
                }
                self.announce_addresses();
            }
            SwarmEffect::Disconnect { peer } => self.with_peer(&peer, |driver, peer| {
                driver.disconnect(peer, "this node ended the session");
            }),
            SwarmEffect::Ban { peer } => self.with_peer(&peer, |driver, peer| {
                driver.disconnect(peer, "this node banned the peer");
                driver.swarm.behaviour_mut().banned.block_peer(peer);
            }),
            SwarmEffect::Unban { peer } => self.with_peer(&peer, |driver, peer| {
                driver.swarm.behaviour_mut().banned.unblock_peer(peer);
            }),
            SwarmEffect::RequestMeta { request_id, peer, request } => self.with_peer(&peer, |driver, peer| {
                let requests = &mut driver.swarm.behaviour_mut().meta;
                let input = driver.meta.send_request(requests, request_id, peer, request);
                driver.emit_all(input);
            }),
            SwarmEffect::RespondMeta { channel, response } => {
                self.meta.respond(&mut self.swarm.behaviour_mut().meta, channel, &response);
            }
            SwarmEffect::Control { .. }
            | SwarmEffect::Request { .. }
            | SwarmEffect::Cancel { .. }
            | SwarmEffect::SendBlock { .. }
            | SwarmEffect::DropBlock { .. } => {} // `Effects` passes them to the sessions.
        }
    }

    /// Converts a peer id to libp2p's type and calls `act` with it. An invalid id is only logged.
    fn with_peer(&mut self, peer: &peer::PeerId, act: impl FnOnce(&mut Self, PeerId)) {
        if let Some(peer) = translate::peer_from_protocol(peer) {
            act(self, peer);
        } else {
            tracing::warn!(%peer, "not a libp2p peer id");
        }
    }

    /// Whether a session with a peer exists or is being opened.
    fn is_connected(&self, peer: &PeerId) -> bool {
        self.sessions.has_session(&translate::peer_to_protocol(peer)) || self.swarm.behaviour().streams.is_opening(peer)
    }

    fn start_dial(&mut self, peer: peer::PeerId, addresses: Vec<String>) {
        let Some(peer) = translate::peer_from_protocol(&peer) else {
            let reason = "not a libp2p peer id".to_owned();
            self.emit(SwarmInput::DialFailed { peer, addresses, reason, refusal: None });
            return;
        };
        if self.is_connected(&peer) {
            return; // `Connected` has been reported, or is about to be.
        }
        let step = self.dials.start(peer, addresses, Instant::now());
        self.apply_step(step);
    }

    fn dial_failed(&mut self, connection: ConnectionId, expected: Option<PeerId>, error: &DialError) {
        let mut errors = translate::dial_errors(error);
        let step = if let DialError::WrongPeerId { obtained, address } = error {
            let address = split_peer(address.clone()).0;
            if let Some(expected) = expected {
                let expected = translate::peer_to_protocol(&expected);
                let found = translate::peer_to_protocol(obtained);
                self.emit(SwarmInput::WrongPeer { expected, found, address: address.to_string() });
            }
            self.dials.on_wrong_peer(connection, &address, errors.pop().unwrap_or_default())
        } else {
            if let Some(refusal) = translate::refusal(error) {
                self.dials.on_refused(connection, refusal);
            }
            self.dials.on_failed(connection, errors)
        };
        self.apply_step(step);
    }

    fn apply_step(&mut self, step: DialStep) {
        self.dial(step.dials);
        self.emit_all(step.input);
    }

    fn dial(&mut self, dials: Vec<DialOpts>) {
        for dial in dials {
            let connection = dial.connection_id();
            if let Err(error) = self.swarm.dial(dial) {
                let step = self.dials.on_failed(connection, translate::dial_errors(&error));
                self.apply_step(step);
            }
        }
    }

    /// Redials a public peer from the listening port, if this node is behind NAT and has dialled it from another port.
    /// The peer can be a rendezvous peer for this node only if it observes the mapping of the listening port.
    fn redial_from_listener(&mut self, connection: ConnectionId) {
        let Some((peer, endpoint, since)) = self.endpoints.get(&connection) else { return };
        let remote = endpoint.get_remote_address();
        let own = self.swarm.listeners().filter(|own| dials::is_v6(own) == dials::is_v6(remote));
        let is_behind_nat = own.map(|own| scope_of(&own.to_string())).max() == Some(AddressScope::Site);
        if is_behind_nat
            && since.elapsed() < REDIAL_PERIOD
            && links::is_dialled_from(endpoint, PortUse::New)
            && addresses::transport_of(remote) == Some(TransportKind::Tcp)
            && scope_of(&remote.to_string()) == AddressScope::Global
        {
            let dial = dials::to_peer(*peer, vec![remote.clone()]).build();
            self.dial(vec![dial]);
        }
    }

    /// Ends a peer's session once its queued messages are sent, and closes its other connections now.
    fn disconnect(&mut self, peer: PeerId, reason: &str) {
        let keep = self.sessions.stop(&translate::peer_to_protocol(&peer), reason);
        self.swarm.behaviour_mut().streams.close_others(peer, keep);
    }

    // --- sessions ---

    fn start_session(&mut self, peer: PeerId, id: ConnectionId, origin: SessionOrigin, streams: SessionStreams) {
        let over_tcp = address_of(&origin.endpoint).contains("/tcp/");
        let (handle, previous) = self.sessions.begin(translate::peer_to_protocol(&peer), id, over_tcp);
        handle.send_control(&self.announced.message_for(origin.endpoint.get_remote_address()));
        let origin = SessionOrigin { previous, ..origin };
        let context = self.context.clone();
        self.tasks.spawn(async move {
            Box::pin(session::run(context, handle, origin, streams.control, streams.data)).await;
            SessionEnd { peer, connection: id }
        });
    }

    /// Sends this node's changed addresses to all neighbours, which may need them to reconnect.
    fn announce_addresses(&self) {
        for (connection, handle) in self.sessions.handles() {
            if let Some((_, endpoint, _)) = self.endpoints.get(&connection) {
                handle.send_control(&self.announced.message_for(endpoint.get_remote_address()));
            }
        }
    }

    fn on_session_end(&mut self, ended: &SessionEnd) {
        self.swarm.behaviour_mut().streams.session_ended(ended.peer, ended.connection);
        self.sessions.on_ended(&translate::peer_to_protocol(&ended.peer), ended.connection);
    }

    // --- events ---

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour(event),
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.endpoints.insert(connection_id, (peer_id, endpoint, Instant::now()));
                self.dials.on_established(connection_id);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, cause, .. } => {
                self.endpoints.remove(&connection_id);
                let cause = cause.map(|cause| format!("the connection closed: {}", translate::error_chain(&cause)));
                if let Some(cause) = &cause {
                    tracing::debug!(%peer_id, "{cause}");
                }
                let step = self.dials.on_failed(connection_id, cause);
                self.apply_step(step);
            }
            SwarmEvent::OutgoingConnectionError { connection_id, peer_id, error } => {
                self.dial_failed(connection_id, peer_id, &error);
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                let address = split_peer(address).0;
                self.announced.add_listener(&address);
                self.announce_addresses();
                self.emit(SwarmInput::Listening { address: address.to_string() });
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                // The machine may still have the address, on another interface or with another mask.
                if let Some(ip) = addresses::ip(&address).filter(|ip| !has_address(*ip)) {
                    self.own_addresses.on_lost(ip);
                    self.listener_closed(address, "the address is gone");
                }
            }
            SwarmEvent::ListenerClosed { addresses, reason, .. } => {
                let reason = reason.err().map_or_else(|| "closed".to_owned(), |error| error.to_string());
                for address in addresses {
                    self.listener_closed(address, &reason);
                }
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "a listener reports an error");
            }
            SwarmEvent::IncomingConnectionError { error, send_back_addr, .. } => {
                tracing::debug!(%error, %send_back_addr, "an incoming connection failed");
            }
            _ => {}
        }
    }

    fn listener_closed(&mut self, address: Multiaddr, reason: &str) {
        let address = split_peer(address).0.to_string();
        self.announced.listening.remove(&address);
        self.announce_addresses();
        self.emit(SwarmInput::ListenerClosed { address, reason: reason.to_owned() });
    }

    fn on_behaviour(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Streams(streams::SessionEvent::Ready { peer, connection, endpoint, streams }) => {
                // If the peer is not known any more, its connection has just closed, and that event comes next.
                let Some(member) = self.admission.member(&peer) else { return };
                self.dials.on_session_up(&peer);
                self.swarm.behaviour_mut().inbound_limit.mark_session(connection);
                let origin = SessionOrigin { endpoint, member, previous: None };
                self.start_session(peer, connection, origin, *streams);
                self.redial_from_listener(connection);
            }
            BehaviourEvent::Streams(streams::SessionEvent::Closing { connection, reason }) => {
                self.dials.record_error(connection, reason);
            }
            BehaviourEvent::Meta(event) => {
                let input = self.meta.on_event(event);
                self.emit_all(input);
            }
            BehaviourEvent::Mdns(event) | BehaviourEvent::MdnsV6(event) => {
                let own = *self.swarm.local_peer_id();
                self.emit_all(translate::mdns(event, &own));
            }
        }
    }

    // --- shutdown ---

    /// Ends all sessions, then all connections, within [`SHUTDOWN_GRACE`].
    async fn shut_down(mut self) {
        let deadline = Instant::now() + SHUTDOWN_GRACE;
        self.effects.close();
        self.sessions.stop_all("this node is stopping");
        while !self.tasks.is_empty() {
            let step = timeout_at(deadline, async {
                tokio::select! {
                    _ = self.tasks.join_next() => {}
                    _ = self.swarm.select_next_some() => {}
                }
            });
            if step.await.is_err() {
                break;
            }
        }
        self.tasks.shutdown().await;
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        for peer in peers {
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let deadline = deadline.max(Instant::now() + SHUTDOWN_GRACE / 3);
        while self.swarm.connected_peers().next().is_some() {
            if timeout_at(deadline, self.swarm.select_next_some()).await.is_err() {
                break;
            }
        }
    }
}
