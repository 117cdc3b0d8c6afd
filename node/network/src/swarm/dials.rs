//! Dials in progress, from the engine's request until a session is up or every address has failed.
//!
//! TCP goes first, because a byte over QUIC costs several times the CPU. QUIC addresses are tried when TCP has failed,
//! or has not connected within [`FALLBACK_DELAY`].
//!
//! Bootstrap peers are dialled over IPv4 before IPv6. They can be the rendezvous peer for hole punching between two
//! peers only if they see both over the same IP version.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition, WithPeerIdWithAddresses};
use libp2p::{Multiaddr, PeerId};
use tokio::time::Instant;
use updraft_engine::io::SwarmInput;
use updraft_protocol::limits::{MAX_ADDRESS_BYTES, MAX_PEER_ADDRESSES};
use updraft_protocol::members::Refusal;

use super::addresses::{TransportKind, split_peer, transport_of};
use super::translate;

/// Head start of one group of addresses before the next group is dialled too.
const FALLBACK_DELAY: Duration = Duration::from_millis(1500);
/// Maximum number of dials in progress. The engine starts far fewer; the limit bounds the table even if the engine
/// misbehaves.
const MAX_ATTEMPTS: usize = 256;

/// The state of one `Dial` effect.
#[derive(Debug)]
struct DialAttempt {
    peer: PeerId,
    /// Whether TCP addresses are dialled from the listening port.
    from_listening_port: bool,
    /// The addresses as the engine gave them.
    addresses: Vec<String>,
    /// The remaining groups of addresses, dialled one after another. The next group is dialled at `fallback_at` at the
    /// latest.
    fallbacks: VecDeque<Vec<Multiaddr>>,
    fallback_at: Instant,
    /// Dials that have no outcome yet, and the addresses of each.
    pending: HashMap<ConnectionId, Vec<Multiaddr>>,
    /// Connections that have no session yet.
    established: HashSet<ConnectionId>,
    errors: Vec<String>,
    refusal: Option<Refusal>,
}

/// The driver's next step for a `Dial` effect.
#[derive(Debug, Default)]
pub(super) struct DialStep {
    /// Dials to pass to libp2p, each with its own connection id.
    pub(super) dials: Vec<DialOpts>,
    /// An input to emit at once.
    pub(super) input: Option<SwarmInput>,
}

/// All dials in progress.
#[derive(Debug, Default)]
pub(super) struct DialTable {
    /// Bootstrap peers, which must observe an address at which others can reach this node.
    bootstrap: HashSet<PeerId>,
    attempts: Vec<DialAttempt>,
    /// The hole-punching dials in which this node is the initiator, each with the dial to try if it fails.
    hole_punches: HashMap<ConnectionId, DialOpts>,
}

/// Builds a dial to `peer` from this node's listening port. The peer then sees the public address of that port, even
/// through NAT.
pub(super) fn to_peer(peer: PeerId, addresses: Vec<Multiaddr>) -> WithPeerIdWithAddresses {
    DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses)
}

/// Builds the options of a dial, by default from an ephemeral port. From the listening port, two nodes that dial each
/// other would meet in a TCP simultaneous open, in which both act as the dialler and the handshake fails. Such a dial
/// would also block a later hole punch, because the kernel does not connect the same two ports twice.
///
/// Bootstrap peers are dialled from the listening port. They do not dial at the same moment, and they can be a
/// rendezvous peer for this node only if they observe that port. The driver redials other public peers from that port
/// once they are connected.
fn options(peer: PeerId, addresses: Vec<Multiaddr>, from_listening_port: bool) -> DialOpts {
    let reuses_port =
        from_listening_port && addresses.iter().all(|address| transport_of(address) == Some(TransportKind::Tcp));
    let options = to_peer(peer, addresses);
    if reuses_port { options.build() } else { options.allocate_new_port().build() }
}

pub(super) fn is_v6(address: &Multiaddr) -> bool {
    matches!(address.iter().next(), Some(Protocol::Ip6(_) | Protocol::Dns6(_)))
}

/// Parses an address into the part to dial, the peer that it names, and its transport.
fn parse(text: &str) -> Result<(Multiaddr, Option<PeerId>, TransportKind), String> {
    if text.len() > MAX_ADDRESS_BYTES {
        return Err(format!("an address of {} bytes; the most is {MAX_ADDRESS_BYTES}", text.len()));
    }
    let address: Multiaddr = text.parse().map_err(|error| format!("{text}: not a multiaddress: {error}"))?;
    let (address, peer) = split_peer(address);
    let via = transport_of(&address).ok_or_else(|| format!("{text}: neither TCP nor QUIC"))?;
    Ok((address, peer, via))
}

impl DialTable {
    pub(super) fn new(bootstrap: HashSet<PeerId>) -> Self {
        Self { bootstrap, ..Self::default() }
    }

    /// Builds a hole-punching dial: this node and `peer` dial each other at the same time, from their listening ports.
    /// If `leads` is false, this node takes the listener's role on the connection.
    ///
    /// If `leads` is true, also prepares a fallback dial from a new port. The fallback is needed if the peer's dial
    /// arrives first, because the kernel does not connect the same two ports twice.
    pub(super) fn hole_punch(&mut self, peer: PeerId, addresses: &[String], leads: bool) -> DialOpts {
        let addresses: Vec<_> =
            addresses.iter().filter_map(|text| parse(text).ok()).map(|(address, ..)| address).collect();
        if !leads {
            return to_peer(peer, addresses).override_role().build();
        }
        let dial = to_peer(peer, addresses.clone()).build();
        self.hole_punches.insert(dial.connection_id(), to_peer(peer, addresses).allocate_new_port().build());
        dial
    }

    /// Whether a dial to this peer is under way.
    fn is_dialling(&self, peer: &PeerId) -> bool {
        self.attempts.iter().any(|attempt| attempt.peer == *peer)
    }

    /// Starts a dial. If a dial to the same peer is under way, starts nothing, and the outcome of the existing dial
    /// counts for both.
    pub(super) fn start(&mut self, peer: PeerId, addresses: Vec<String>, now: Instant) -> DialStep {
        if self.is_dialling(&peer) {
            return DialStep::default();
        }
        let mut errors = Vec::new();
        let mut tcp = Vec::new();
        let mut tcp_v6 = Vec::new();
        let mut quic = Vec::new();
        for text in addresses.iter().take(MAX_PEER_ADDRESSES) {
            match parse(text) {
                Ok((_, Some(named), _)) if named != peer => {
                    errors.push(format!("{text}: names another peer"));
                }
                Ok((address, _, TransportKind::Quic)) => quic.push(address),
                Ok((address, _, TransportKind::Tcp)) if is_v6(&address) => tcp_v6.push(address),
                Ok((address, _, TransportKind::Tcp)) => tcp.push(address),
                Err(error) => errors.push(error),
            }
        }
        let is_bootstrap = self.bootstrap.contains(&peer);
        if !is_bootstrap {
            tcp.append(&mut tcp_v6);
        }
        let mut fallbacks: VecDeque<Vec<Multiaddr>> = [tcp, tcp_v6, quic].into();
        fallbacks.retain(|addresses| !addresses.is_empty());
        if self.attempts.len() >= MAX_ATTEMPTS {
            errors.push("too many dials are under way".to_owned());
            fallbacks.clear();
        }
        let mut attempt = DialAttempt {
            peer,
            from_listening_port: is_bootstrap,
            addresses,
            fallbacks,
            fallback_at: now + FALLBACK_DELAY,
            pending: HashMap::new(),
            established: HashSet::new(),
            errors,
            refusal: None,
        };
        let dials = attempt.dial_next();
        if dials.is_empty() {
            return DialStep { dials, input: Some(attempt.into_failure()) };
        }
        self.attempts.push(attempt);
        DialStep { dials, input: None }
    }

    /// Returns the fallback dials that are due. A fallback dial tries further addresses of a peer whose first addresses
    /// have not connected yet.
    pub(super) fn due(&mut self, now: Instant) -> Vec<DialOpts> {
        let mut dials = Vec::new();
        for attempt in &mut self.attempts {
            if attempt.fallback_at <= now && attempt.established.is_empty() {
                attempt.fallback_at = now + FALLBACK_DELAY;
                dials.append(&mut attempt.dial_next());
            }
        }
        dials
    }

    /// The time at which to call [`Self::due`].
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let waits = |attempt: &&DialAttempt| !attempt.fallbacks.is_empty() && attempt.established.is_empty();
        self.attempts.iter().filter(waits).map(|attempt| attempt.fallback_at).min()
    }

    pub(super) fn on_established(&mut self, connection: ConnectionId) {
        self.hole_punches.remove(&connection);
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.pending.contains_key(&connection)) {
            attempt.pending.remove(&connection);
            attempt.established.insert(connection);
        }
    }

    /// Forgets the dial to a peer once a session with that peer is up, on any connection. No outcome is reported to the
    /// engine.
    pub(super) fn on_session_up(&mut self, peer: &PeerId) {
        self.attempts.retain(|attempt| attempt.peer != *peer);
    }

    /// Records why a connection is about to close.
    pub(super) fn record_error(&mut self, connection: ConnectionId, reason: String) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.established.contains(&connection)) {
            attempt.errors.push(reason);
        }
    }

    /// Records that a node was reached but either side refused admission. The node's other addresses would give the
    /// same result, and are skipped.
    pub(super) fn on_refused(&mut self, connection: ConnectionId, refusal: Refusal) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.pending.contains_key(&connection)) {
            attempt.refusal = Some(refusal);
            attempt.fallbacks.clear();
        }
    }

    /// Handles a dial that reached a different peer than expected at the address `at`. Dials the expected peer's other
    /// addresses again.
    pub(super) fn on_wrong_peer(&mut self, connection: ConnectionId, at: &Multiaddr, error: String) -> DialStep {
        let attempt = self.attempts.iter_mut().find(|attempt| attempt.pending.contains_key(&connection));
        if let Some(attempt) = attempt {
            let mut others = attempt.pending.get(&connection).cloned().unwrap_or_default();
            others.retain(|address| address != at);
            if !others.is_empty() {
                attempt.pending.remove(&connection);
                attempt.errors.push(error);
                return DialStep { dials: attempt.dial(others), input: None };
            }
        }
        self.on_failed(connection, [error])
    }

    /// Handles a dial that failed, or whose connection closed before there was a session.
    pub(super) fn on_failed(&mut self, connection: ConnectionId, errors: impl IntoIterator<Item = String>) -> DialStep {
        let concerned = |attempt: &DialAttempt| {
            attempt.pending.contains_key(&connection) || attempt.established.contains(&connection)
        };
        let Some(at) = self.attempts.iter().position(concerned) else {
            return DialStep { dials: self.hole_punches.remove(&connection).into_iter().collect(), input: None };
        };
        let attempt = &mut self.attempts[at];
        if let Some(addresses) = attempt.pending.remove(&connection)
            && attempt.from_listening_port
            && attempt.refusal.is_none()
        {
            // Perhaps only the listening port is unusable now.
            attempt.from_listening_port = false;
            return DialStep { dials: attempt.dial(addresses), input: None };
        }
        attempt.established.remove(&connection);
        attempt.errors.extend(errors);
        if !attempt.pending.is_empty() || !attempt.established.is_empty() {
            return DialStep::default();
        }
        let dials = attempt.dial_next();
        if dials.is_empty() {
            return DialStep { dials, input: Some(self.attempts.swap_remove(at).into_failure()) };
        }
        DialStep { dials, input: None }
    }
}

impl DialAttempt {
    fn dial_next(&mut self) -> Vec<DialOpts> {
        let addresses = self.fallbacks.pop_front().unwrap_or_default();
        self.dial(addresses)
    }

    fn dial(&mut self, addresses: Vec<Multiaddr>) -> Vec<DialOpts> {
        if addresses.is_empty() {
            return Vec::new();
        }
        let dial = options(self.peer, addresses.clone(), self.from_listening_port);
        self.pending.insert(dial.connection_id(), addresses);
        vec![dial]
    }

    fn into_failure(self) -> SwarmInput {
        let reason = if self.errors.is_empty() { "there is no address".to_owned() } else { self.errors.join("; ") };
        let peer = translate::peer_to_protocol(&self.peer);
        SwarmInput::DialFailed { peer, addresses: self.addresses, reason, refusal: self.refusal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|address| (*address).to_owned()).collect()
    }

    #[test]
    fn quic_waits_for_tcp() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        let addresses = texts(&["/ip4/192.0.2.1/udp/1/quic-v1", "/ip4/192.0.2.1/tcp/1"]);
        let started = dials.start(peer, addresses, now);
        assert_eq!(started.dials.len(), 1);
        assert_eq!(dials.next_deadline(), Some(now + FALLBACK_DELAY));
        assert_eq!(dials.due(now).len(), 0);
        assert_eq!(dials.due(now + FALLBACK_DELAY).len(), 1);
        assert_eq!(dials.next_deadline(), None);
    }

    #[test]
    fn all_nodes_dial_a_bootstrap_peer_over_the_same_ip_version() {
        let now = Instant::now();
        let peer = PeerId::random();
        let addresses = texts(&["/ip4/192.0.2.1/udp/1/quic-v1", "/ip6/2001:db8::1/tcp/1", "/ip4/192.0.2.1/tcp/1"]);
        let turns = |mut dials: DialTable| {
            let first = dials.start(peer, addresses.clone(), now).dials[0].connection_id();
            let mut turns = vec![dials.attempts[0].pending[&first].clone()];
            while let [next] = dials.due(dials.next_deadline().unwrap_or(now)).as_slice() {
                turns.push(dials.attempts[0].pending[&next.connection_id()].clone());
            }
            turns.iter().map(|turn| turn.iter().map(ToString::to_string).collect()).collect::<Vec<Vec<String>>>()
        };
        let [quic, v6, v4] = addresses.clone().try_into().expect("three");
        let bootstrap = DialTable::new(HashSet::from([peer]));
        assert_eq!(turns(bootstrap), [vec![v4.clone()], vec![v6.clone()], vec![quic.clone()]]);
        assert_eq!(turns(DialTable::default()), [vec![v4, v6], vec![quic]]);
    }

    #[test]
    fn a_bootstrap_peer_is_dialled_from_another_port_if_the_listening_port_fails() {
        let peer = PeerId::random();
        let mut dials = DialTable::new(HashSet::from([peer]));
        let from_listening_port = |dial: &DialOpts| format!("{dial:?}").contains("port_use: Reuse");
        let first = dials.start(peer, texts(&["/ip4/192.0.2.1/tcp/1"]), Instant::now());
        assert!(from_listening_port(&first.dials[0]));
        let second = dials.on_failed(first.dials[0].connection_id(), ["in use".to_owned()]);
        assert!(second.input.is_none() && !from_listening_port(&second.dials[0]));
        assert!(dials.on_failed(second.dials[0].connection_id(), ["refused".to_owned()]).input.is_some());
    }

    #[test]
    fn quic_follows_a_failure_of_tcp_and_only_then_the_dial_has_failed() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        let addresses = texts(&["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.1/udp/1/quic-v1"]);
        let first = dials.start(peer, addresses.clone(), now).dials[0].connection_id();
        let second = dials.on_failed(first, ["refused".to_owned()]);
        assert!(second.input.is_none());
        let last = dials.on_failed(second.dials[0].connection_id(), ["timed out".to_owned()]);
        let expected = SwarmInput::DialFailed {
            peer: translate::peer_to_protocol(&peer),
            addresses,
            reason: "refused; timed out".to_owned(),
            refusal: None,
        };
        assert_eq!(last.input, Some(expected));
    }

    #[test]
    fn a_node_that_refuses_admission_is_not_dialled_at_another_address() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        let addresses = texts(&["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.1/udp/1/quic-v1"]);
        let connection = dials.start(peer, addresses, now).dials[0].connection_id();
        dials.on_refused(connection, Refusal::TicketClosed);
        let last = dials.on_failed(connection, ["closed".to_owned()]);
        let is_told = matches!(last.input, Some(SwarmInput::DialFailed { refusal: Some(Refusal::TicketClosed), .. }));
        assert!(is_told && last.dials.is_empty());
    }

    #[test]
    fn a_wrong_peer_at_one_address_does_not_hide_the_others() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        let addresses = texts(&["/ip4/192.168.1.5/tcp/1", "/ip4/192.0.2.1/tcp/1"]);
        let first = dials.start(peer, addresses, now).dials[0].connection_id();
        let taken = "/ip4/192.168.1.5/tcp/1".parse().expect("an address");
        let again = dials.on_wrong_peer(first, &taken, "somebody else".to_owned());
        assert!(again.input.is_none() && again.dials.len() == 1);
        let other = "/ip4/192.0.2.1/tcp/1".parse().expect("an address");
        let last = dials.on_wrong_peer(again.dials[0].connection_id(), &other, "somebody else".to_owned());
        assert!(matches!(last.input, Some(SwarmInput::DialFailed { .. })), "no address is left");
    }

    #[test]
    fn a_peer_being_dialled_is_not_dialled_again() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        assert_eq!(dials.start(peer, texts(&["/ip4/192.0.2.1/tcp/1"]), now).dials.len(), 1);
        let again = dials.start(peer, texts(&["/ip4/192.0.2.2/tcp/1"]), now);
        assert!(again.dials.is_empty() && again.input.is_none());
    }

    #[test]
    fn an_invalid_address_is_explained() {
        let mut dials = DialTable::default();
        let addresses = texts(&["nonsense", "/ip4/192.0.2.1/udp/1"]);
        let started = dials.start(PeerId::random(), addresses, Instant::now());
        let Some(SwarmInput::DialFailed { reason, .. }) = started.input else { panic!("it fails at once") };
        assert!(reason.contains("nonsense: not a multiaddress") && reason.contains("neither TCP nor QUIC"), "{reason}");
    }

    #[test]
    fn a_connection_without_a_session_is_a_failed_dial() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let connection = dials.start(PeerId::random(), texts(&["/ip4/192.0.2.1/tcp/1"]), now).dials[0].connection_id();
        dials.on_established(connection);
        dials.record_error(connection, "not one of us".to_owned());
        let started = dials.on_failed(connection, []);
        assert!(matches!(started.input, Some(SwarmInput::DialFailed { reason, .. }) if reason == "not one of us"));
    }

    #[test]
    fn a_session_ends_the_dial_without_a_report() {
        let mut dials = DialTable::default();
        let now = Instant::now();
        let peer = PeerId::random();
        let connection = dials.start(peer, texts(&["/ip4/192.0.2.1/tcp/1"]), now).dials[0].connection_id();
        dials.on_established(connection);
        dials.on_session_up(&peer);
        assert!(dials.on_failed(connection, []).input.is_none());
        assert!(!dials.is_dialling(&peer));
    }
}
