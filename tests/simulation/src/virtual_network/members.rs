//! The interface through which a test drives and observes membership.

use rand::RngExt as _;
use updraft_engine::EngineConfig;
use updraft_engine::io::{Input, MembershipRecord};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{DEFAULT_TICKET, Revocation, RevocationTarget, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;

use super::stored::StoredState;
use super::{VirtualNetwork, address, peer_id};
use crate::repository::TestRepository;
use crate::repository::members::claims;

/// Maximum number of peers that a new member already knows.
const MAX_KNOWN_PEERS: usize = 8;

impl VirtualNetwork {
    /// Adds a node that is already enrolled, and knows some of the earlier nodes. It needs no seed.
    pub fn add_member(&mut self, repository: &TestRepository) -> usize {
        self.add_granted(repository, claims(DEFAULT_TICKET))
    }

    /// Like [`VirtualNetwork::add_member`], with a grant for these claims.
    pub fn add_granted(&mut self, repository: &TestRepository, claims: TicketClaims) -> usize {
        let index = self.nodes.len();
        let met = if index > 1 { MAX_KNOWN_PEERS } else { 0 };
        let met = (0..met)
            .map(|_| self.simulator.rng.random_range(1..index))
            .map(|other| (peer_id(other), vec![address(other)]));
        let peers = met.collect();
        let ticket = repository.ticket_with(&claims, vec![address(0)]);
        let grant = Some(repository.grant(&peer_id(index), claims, self.wall()));
        let membership = MembershipRecord { grant, ..MembershipRecord::default() };
        let kept = StoredState { disk: repository.disk(), membership, peers, ..StoredState::default() };
        self.add_node(repository, Some(ticket), kept, true)
    }

    /// Adds a node that enrols at the seed, with a ticket that has these claims.
    pub fn add_by(&mut self, repository: &TestRepository, claims: &TicketClaims) -> usize {
        self.add_with(repository, repository.ticket_with(claims, vec![address(0)]), true)
    }

    /// Like [`VirtualNetwork::add_by`], with other settings.
    pub fn add_as(
        &mut self,
        repository: &TestRepository,
        claims: &TicketClaims,
        configure: impl FnOnce(&mut EngineConfig),
    ) -> usize {
        self.add_node_as(repository, StoredState::default(), true, |config| {
            config.ticket = Some(repository.ticket_with(claims, vec![address(0)]));
            configure(config);
        })
    }

    /// Revokes `target` with the seed's current key, as the operator of this node.
    pub fn revoke_at(&mut self, index: usize, target: RevocationTarget) {
        self.sign_revocations(index, &[Revocation { target, at: self.wall() }]);
    }

    /// Restarts a node with a ticket that has these claims.
    pub fn change_ticket(&mut self, index: usize, repository: &TestRepository, claims: &TicketClaims) {
        self.nodes[index].start.config.ticket = Some(repository.ticket_with(claims, vec![address(0)]));
        self.restart(index);
    }

    /// Adds a node that joins by the seed without a ticket for members.
    pub fn add_guest(&mut self, repository: &TestRepository) -> usize {
        let ticket = Ticket { pass: None, ..repository.ticket(vec![address(0)]) };
        self.add_with(repository, ticket, true)
    }

    /// Revokes machines or tickets, as the operator of this node.
    pub fn revoke(
        &mut self,
        index: usize,
        repository: &TestRepository,
        targets: impl IntoIterator<Item = RevocationTarget>,
    ) {
        let at = self.wall();
        let signed = targets.into_iter().map(|targets| repository.revocation(targets, at)).collect();
        self.input(index, Input::Revoked(signed));
    }

    pub fn id(&self, index: usize) -> &PeerId {
        &self.nodes[index].id
    }

    /// The nodes with which a node has sessions.
    pub fn neighbours(&self, index: usize) -> Vec<usize> {
        self.simulator.endpoints[index].sessions.iter().copied().collect()
    }

    /// Whether a node has no sessions.
    pub fn is_alone(&self, index: usize) -> bool {
        !self.simulator.endpoints.iter().any(|endpoint| endpoint.sessions.contains(&index))
    }

    /// The number of pieces of an artifact that a node has.
    pub fn pieces(&self, index: usize, artifact: &Digest) -> u32 {
        self.nodes[index].artifacts.get(artifact).map_or(0, |store| store.have.ones())
    }

    /// Days pass in which nothing happens.
    pub fn skip_days(&mut self, days: i64) {
        self.skipped_days += days;
    }

    /// Partitions the network: from now on, these nodes reach only each other.
    pub fn split(&mut self, apart: &[usize]) {
        for index in apart {
            self.nodes[*index].is_partitioned = true;
        }
        for index in apart {
            for other in self.neighbours(*index) {
                if !self.reaches(*index, other) {
                    self.end_session(other, *index);
                    self.end_session(*index, other);
                }
            }
        }
    }

    /// Undoes [`VirtualNetwork::split`].
    pub fn heal(&mut self) {
        for node in &mut self.nodes {
            node.is_partitioned = false;
        }
    }
}
