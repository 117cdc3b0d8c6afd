//! Limits established inbound connections.
//!
//! A full node accepts a new connection and evicts another inbound one from the network that has the most
//! ([`eviction`]), preferably one without a session. So neither a fleet behind one address nor an attacker with a few
//! machines can take all the slots: a guest can be anybody, and one ticket admits many. Outbound connections are the
//! engine's own choice and need no limit here. [`super::half_open`] limits half-open connections.
//!
//! libp2p's own connection limits are not used: they ignore network prefixes, refuse the newest connection, and
//! remember every peer that ever connected.

use std::collections::{HashMap, HashSet, VecDeque};
use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::task::{Context, Poll};

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    CloseConnection, ConnectionClosed, ConnectionDenied, ConnectionId, FromSwarm, ListenFailure, NetworkBehaviour,
    THandler, THandlerInEvent, THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};
use updraft_engine::io::eviction;
use updraft_engine::io::eviction::NetworkPrefixes;

use super::addresses::ip;

#[derive(Debug)]
struct InboundConnection {
    peer: PeerId,
    networks: NetworkPrefixes,
    /// Eviction order within one network, lowest first. Connections without a session (`false`) are evicted first,
    /// oldest first. Connections with a session (`true`) follow in random order, so that neither the earliest nor the
    /// latest peers can keep all the slots.
    order: (bool, u64),
}

/// Closes inbound connections if there are too many.
#[derive(Debug)]
pub(super) struct InboundLimit {
    /// Peers that are exempt from the limit.
    exempt: HashSet<PeerId>,
    capacity: usize,
    open: HashMap<ConnectionId, InboundConnection>,
    /// Number of inbound connections so far.
    arrivals: u64,
    random: RandomState,
    closing: VecDeque<(PeerId, ConnectionId)>,
}

impl InboundLimit {
    pub(super) fn new(capacity: usize, exempt: HashSet<PeerId>) -> Self {
        let open = HashMap::new();
        let random = RandomState::new();
        let closing = VecDeque::new();
        Self { exempt, capacity, open, arrivals: 0, random, closing }
    }

    /// Records that a session runs on a connection.
    pub(super) fn mark_session(&mut self, connection: ConnectionId) {
        if let Some(inbound) = self.open.get_mut(&connection) {
            inbound.order = (true, self.random.hash_one(connection));
        }
    }
}

impl NetworkBehaviour for InboundLimit {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.exempt.contains(&peer) {
            return Ok(dummy::ConnectionHandler);
        }
        if self.open.len() >= self.capacity {
            let open = self.open.iter().map(|(id, inbound)| (*id, inbound.networks, inbound.order));
            if let Some(id) = eviction::to_evict(open)
                && let Some(inbound) = self.open.remove(&id)
            {
                self.closing.push_back((inbound.peer, id));
            }
        }
        self.arrivals += 1;
        let inbound =
            InboundConnection { peer, networks: eviction::networks(ip(remote)), order: (false, self.arrivals) };
        self.open.insert(connection, inbound);
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
        | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) = event
        {
            self.open.remove(&connection_id);
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        let Some((peer_id, connection)) = self.closing.pop_front() else { return Poll::Pending };
        Poll::Ready(ToSwarm::CloseConnection { peer_id, connection: CloseConnection::One(connection) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> ConnectionId {
        ConnectionId::new_unchecked(number)
    }

    fn connect(behaviour: &mut InboundLimit, number: usize, peer: PeerId, remote: &str) {
        let address = |text: &str| text.parse().expect("a valid multiaddress");
        let local = address("/ip4/192.0.2.9/tcp/1");
        let remote = address(remote);
        behaviour.handle_established_inbound_connection(id(number), peer, &local, &remote).expect("nobody is refused");
    }

    fn closed(behaviour: &mut InboundLimit) -> Vec<ConnectionId> {
        behaviour.closing.drain(..).map(|(_, connection)| connection).collect()
    }

    #[test]
    fn a_full_node_closes_a_connection_of_the_largest_network_for_a_newcomer() {
        let mut behaviour = InboundLimit::new(4, HashSet::new());
        connect(&mut behaviour, 0, PeerId::random(), "/ip4/198.51.100.1/tcp/1");
        for number in 1..4 {
            connect(&mut behaviour, number, PeerId::random(), "/ip4/203.0.113.1/tcp/1");
        }
        behaviour.mark_session(id(1));
        assert_eq!(closed(&mut behaviour), []);
        connect(&mut behaviour, 4, PeerId::random(), "/ip4/192.0.2.1/tcp/1");
        assert_eq!(closed(&mut behaviour), [id(2)], "the oldest without a session");
        // One peer or many: it makes no difference.
        let greedy = PeerId::random();
        for number in 5..100 {
            let peer = if number % 2 == 0 { greedy } else { PeerId::random() };
            connect(&mut behaviour, number, peer, "/ip4/203.0.113.1/tcp/1");
        }
        let closed = closed(&mut behaviour);
        assert!(closed.len() == 95 && !closed.contains(&id(0)) && !closed.contains(&id(4)), "{closed:?}");
        assert_eq!(behaviour.open.len(), 4);
    }

    #[test]
    fn exempt_peers_need_no_slot() {
        let exempt = PeerId::random();
        let mut behaviour = InboundLimit::new(4, HashSet::from([exempt]));
        for number in 0..10 {
            connect(&mut behaviour, number, exempt, "/ip4/198.51.100.1/tcp/1");
        }
        assert!(behaviour.open.is_empty() && behaviour.closing.is_empty());
    }
}
