//! The network shell: owns libp2p, carries out [effects](crate::engine::io::SwarmEffect), reports [`SwarmInput`]s.
//!
//! It makes no decisions about updates: the engine decides which peers to connect, what to request and what to
//! forward. Its memory is limited, a slow peer must not delay others, and it never waits for the engine while the
//! engine waits for it (`driver.rs`). Only this module uses libp2p.
//!
//! | file | is about |
//! |---|---|
//! | `transport.rs`, `names.rs`, `own_address.rs` | TCP and QUIC; names; addresses of this machine that go |
//! | `listening_port.rs` | connections that come from the listening port, or fail |
//! | `read_ahead.rs`, `tls.rs`, `write_coalescer.rs`, `windows.rs`, `muxer.rs` | TLS, then yamux, over TCP |
//! | `behaviour.rs` | what runs on the connections, limits |
//! | `streams.rs`, `links.rs` | one session per peer, on which connection |
//! | `session.rs`, `session/`, `sessions.rs` | control messages and blocks of one peer; all sessions |
//! | `meta.rs` | metadata requests |
//! | `doorkeeper.rs`, `doorkeeper/` | who is let in, and what connected nodes are in the repository |
//! | `half_open.rs`, `inbound_limit.rs` | how many connections there are, and which one goes for a newcomer |
//! | `dials.rs`, `addresses.rs` | reaching peers, and what is told about addresses |
//! | `driver.rs`, `translate.rs` | the task that ties them together |

mod addresses;
mod admission;
mod behaviour;
mod buffers;
mod counters;
mod dials;
mod dns;
mod driver;
mod half_open;
mod inbound_limit;
mod links;
mod listening_port;
mod meta;
mod muxer;
mod own_address;
mod pass_through;
mod read_ahead;
mod session;
mod sessions;
mod stream_limit;
mod streams;
#[cfg(test)]
mod tests;
mod tls;
mod translate;
mod transport;
mod windows;
mod write_coalescer;

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, TcpListener, UdpSocket};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use libp2p::core::transport::TransportError;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, Swarm, identity, swarm};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::addresses::AnnouncedAddresses;
use self::admission::AdmissionControl;
pub(crate) use self::counters::SwarmCounters;
use self::own_address::OwnAddresses;
use self::sessions::SessionTable;
pub(crate) use self::sessions::SwarmSender;
use crate::engine::io::{BlockOutcome, SwarmInput};
use crate::tasks;

/// Effects that may wait for the shell.
const MAX_QUEUED_EFFECTS: usize = 256;
/// Calls of [`BlockIo`] on other threads that run at once, at most; no more than the machine has cores, for each of
/// them hashes or copies and more would only contend.
const MAX_IO_THREADS: usize = 8;
/// Addresses of one peer that are dialled at once.
const DIAL_CONCURRENCY: NonZeroU8 = NonZeroU8::new(8).expect("not zero");
/// Streams of one connection that the remote may have under negotiation.
const MAX_NEGOTIATING: usize = 64;
/// Longer than any deadline of ours: [`streams`] decides when a connection ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A node's key on the network. Its debug form shows the peer id only.
#[derive(Clone)]
pub(crate) struct SwarmIdentity {
    keypair: identity::Keypair,
}

impl SwarmIdentity {
    /// The identity of an ed25519 secret key.
    ///
    /// # Panics
    ///
    /// Never: any 32 bytes are an ed25519 secret key.
    pub(crate) fn from_ed25519_seed(mut seed: [u8; 32]) -> Self {
        let keypair = identity::Keypair::ed25519_from_bytes(&mut seed);
        Self { keypair: keypair.expect("any 32 bytes are an ed25519 secret key") }
    }

    /// The id that others know this node by.
    pub(crate) fn peer_id(&self) -> PeerId {
        translate::peer_to_protocol(&self.keypair.public().to_peer_id())
    }
}

impl fmt::Debug for SwarmIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("peer_id", &self.peer_id()).finish_non_exhaustive()
    }
}

/// Finds the private halves of these keys, as far as they are on this machine.
pub(crate) type KeyLookup = Arc<dyn Fn(&[PublicKey]) -> Vec<SigningKey> + Send + Sync>;

/// How a node appears on the network.
#[derive(Clone)]
pub(crate) struct SwarmConfig {
    /// Its key.
    pub identity: SwarmIdentity,
    /// Multiaddresses to listen on, TCP (`/ip6/::/tcp/4880`) or QUIC (`/ip6/::/udp/4880/quic-v1`).
    pub listen: Vec<String>,
    /// Listen on another port if one cannot be had. Only a node that nobody looks for at its port may do that.
    pub port_fallback: bool,
    /// Multiaddresses at which others reach the node, announced to all peers.
    pub external: Vec<String>,
    /// Find and be found on local links by multicast DNS. Off means that no socket is opened.
    pub mdns: bool,
    /// Peers of the ticket. They always have a place, and see an address at which others can reach this node.
    pub bootstrap: Vec<PeerId>,
    /// Peers that the node wants at most; a few connections more are let in.
    pub max_peers: usize,
    /// Asked when a machine comes with a ticket.
    pub private_keys: KeyLookup,
}

impl fmt::Debug for SwarmConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SwarmConfig").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl SwarmConfig {
    fn bootstrap(&self) -> HashSet<libp2p::PeerId> {
        self.bootstrap.iter().filter_map(translate::peer_from_protocol).collect()
    }
}

/// Where blocks are read from and written to.
pub(crate) trait BlockIo: Send + Sync + 'static {
    /// Fills `buffer`, which is as long as `block`. Waits for the disk. An error is for people.
    fn read(&self, artifact: &Digest, block: BlockRange, buffer: &mut [u8]) -> Result<(), String>;

    /// The same if the bytes are in memory. Else returns false at once, and `buffer` may hold anything.
    fn read_cached(&self, _: &Digest, _: BlockRange, _: &mut [u8]) -> bool {
        false
    }

    /// Stores a block. Waits for the disk only if the system makes it, because too much is to be written.
    fn write(&self, received: &ReceivedBlock<'_>) -> BlockWriteResult;

    /// Waits until the disk keeps what was written of an artifact. See [`BlockWriteResult::is_save_due`].
    fn save(&self, _: &Digest) -> Result<(), String> {
        Ok(())
    }
}

/// A block that a peer sent because it was asked for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedBlock<'a> {
    pub from: &'a PeerId,
    pub artifact: Digest,
    pub block: BlockRange,
    /// So many as the block has. Nothing else is known about them.
    pub bytes: &'a [u8],
}

/// What became of a block, and what it brought to light.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockWriteResult {
    /// What the store made of it.
    pub outcome: BlockOutcome,
    /// Who is proven by it to have sent wrong bytes for its piece, now or before.
    pub culprits: Vec<PeerId>,
    /// The outcome holds after [`BlockIo::save`].
    pub is_save_due: bool,
}

impl BlockWriteResult {
    /// Waits for the disk if that is due.
    #[must_use]
    pub(crate) fn save_if_due(self, io: &dyn BlockIo, artifact: &Digest) -> Self {
        match if self.is_save_due { io.save(artifact) } else { Ok(()) } {
            Ok(()) => self,
            Err(reason) => BlockOutcome::Failed(reason).into(),
        }
    }

    /// The engine's inputs for a block that `peer` sent.
    pub(crate) fn into_inputs(self, peer: &PeerId, artifact: Digest, block: BlockRange) -> Vec<SwarmInput> {
        let piece = match self.outcome {
            BlockOutcome::PieceVerified(piece) | BlockOutcome::PieceRejected(piece) => Some(piece),
            BlockOutcome::Stored { .. }
            | BlockOutcome::Duplicate
            | BlockOutcome::AlreadyVerified(_)
            | BlockOutcome::Failed(_) => None,
        };
        let arrived = SwarmInput::BlockArrived { peer: peer.clone(), artifact, block, outcome: self.outcome };
        let culprits = self.culprits.into_iter().zip(piece.into_iter().cycle());
        let reports = culprits.map(|(peer, piece)| SwarmInput::CorruptPiece { peer, piece });
        std::iter::once(arrived).chain(reports).collect()
    }
}

impl From<BlockOutcome> for BlockWriteResult {
    fn from(outcome: BlockOutcome) -> Self {
        Self { outcome, culprits: Vec::new(), is_save_due: false }
    }
}

/// Why the network shell does not start.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// A configured address makes no sense.
    #[error("the address {address} cannot be used: {reason}; give a multiaddress such as /ip4/0.0.0.0/tcp/4880")]
    Address {
        /// As configured.
        address: String,
        reason: String,
    },
    /// The system refuses to listen on an address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// As configured.
        address: String,
        /// The system's answer.
        source: io::Error,
    },
    #[error("the network cannot be set up: {0}")]
    Transport(String),
    /// Multicast DNS cannot be set up.
    #[error("discovery on local links cannot be set up: {0}; switch mdns off to do without")]
    Mdns(String),
}

/// Starts the network shell. Must be called inside a runtime. It runs until [`SwarmHandle::shutdown`],
/// or until both the handle and every sender of effects are gone.
pub(crate) fn spawn(
    config: &SwarmConfig,
    io: Arc<dyn BlockIo>,
    inputs: mpsc::Sender<SwarmInput>,
) -> Result<SwarmHandle, SwarmError> {
    let counters = Arc::new(SwarmCounters::default());
    let keypair = &config.identity.keypair;
    let own_addresses = OwnAddresses::default();
    let max_connections = behaviour::max_connections(config.max_peers);
    let admission = AdmissionControl::new(keypair.public().to_peer_id(), Arc::clone(&config.private_keys));
    let transport = transport::build(keypair, max_connections, &counters, own_addresses.clone(), &admission);
    let transport = transport.map_err(SwarmError::Transport)?;
    let behaviour = behaviour::Behaviour::new(config, keypair.public().to_peer_id())?;
    let settings = swarm::Config::with_tokio_executor()
        .with_dial_concurrency_factor(DIAL_CONCURRENCY)
        .with_max_negotiating_inbound_streams(MAX_NEGOTIATING)
        .with_idle_connection_timeout(IDLE_TIMEOUT);
    let mut swarm = Swarm::new(transport, behaviour, keypair.public().to_peer_id(), settings);
    let absent = listen(&mut swarm, config)?;
    let mut announced = AnnouncedAddresses::default();
    for text in &config.external {
        announced.external.insert(parse(text)?.to_string());
    }

    let (driver, receiver) = mpsc::channel(MAX_QUEUED_EFFECTS);
    let effects = SwarmSender { driver, sessions: SessionTable::default() };
    let context = session::SessionContext {
        disk: session::BlockDisk::new(io, io_threads(), inputs.clone()),
        pool: buffers::BufferPool::new(config.max_peers),
        counters: Arc::clone(&counters),
        inputs,
    };
    let stop = CancellationToken::new();
    let effects_in = (effects.sessions.clone(), receiver);
    let shared = (own_addresses, announced, admission);
    let driver = driver::SwarmDriver::new(swarm, shared, context, effects_in, config.bootstrap(), stop.clone());
    let task = tasks::spawn(driver.run(absent));
    Ok(SwarmHandle { effects, counters, stop, task })
}

fn io_threads() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from).clamp(2, MAX_IO_THREADS)
}

fn parse(text: &str) -> Result<Multiaddr, SwarmError> {
    let invalid = |reason: String| SwarmError::Address { address: text.to_owned(), reason };
    let address: Multiaddr = text.parse().map_err(|error| invalid(format!("{error}")))?;
    let (address, _) = addresses::split_peer(address);
    addresses::transport_of(&address).map(|_| address).ok_or_else(|| invalid("neither TCP nor QUIC".to_owned()))
}

/// Listens on every address that this machine has, and returns the others: a VPN may bring them later. It must have one.
fn listen(swarm: &mut Swarm<behaviour::Behaviour>, config: &SwarmConfig) -> Result<Vec<Multiaddr>, SwarmError> {
    let addresses: Vec<Multiaddr> = config.listen.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
    // All before the first: a socket of this node must not look like that of another program.
    let free: Vec<io::Result<()>> = addresses.iter().map(check_port).collect();
    let (mut absent, mut unavailable) = (Vec::new(), None);
    for ((text, address), free) in config.listen.iter().zip(addresses).zip(free) {
        let Err(source) = free.and_then(|()| listen_on(swarm, address.clone())) else { continue };
        let error = SwarmError::Listen { address: text.clone(), source };
        if config.port_fallback && listen_on(swarm, with_any_port(&address)).is_ok() {
            tracing::warn!(%error, "this node listens on another port until its next start");
            continue;
        }
        let is_local = |ip: IpAddr| UdpSocket::bind((ip, 0)).is_ok();
        if addresses::ip(&address).is_none_or(is_local) {
            return Err(error);
        }
        tracing::warn!(%error, "an address is left out until this machine has it");
        absent.push(address);
        unavailable = Some(error);
    }
    match unavailable {
        Some(error) if absent.len() == config.listen.len() => Err(error),
        _ => Ok(absent),
    }
}

fn listen_on(swarm: &mut Swarm<behaviour::Behaviour>, address: Multiaddr) -> io::Result<()> {
    match swarm.listen_on(address) {
        Ok(_) => Ok(()),
        Err(TransportError::Other(error)) => Err(error),
        Err(TransportError::MultiaddrNotSupported(_)) => Err(io::Error::other("there is no transport for it")),
    }
}

/// The same address with a port that the system chooses.
fn with_any_port(address: &Multiaddr) -> Multiaddr {
    let free = |part| match part {
        Protocol::Tcp(_) => Protocol::Tcp(0),
        Protocol::Udp(_) => Protocol::Udp(0),
        part => part,
    };
    address.iter().map(free).collect()
}

/// Finds out whether the system gives a port to this node, and why not: libp2p hides the reason. It also listens with
/// `SO_REUSEPORT`, so that two nodes of one user could listen on the same TCP port, and each would get half of the other's
/// connections.
fn check_port(address: &Multiaddr) -> io::Result<()> {
    let mut parts = address.iter();
    let ip = match parts.next() {
        Some(Protocol::Ip4(ip)) => IpAddr::V4(ip),
        // The wildcard would include IPv4, where another program may rightfully be.
        Some(Protocol::Ip6(ip)) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        Some(Protocol::Ip6(ip)) => IpAddr::V6(ip),
        _ => return Ok(()),
    };
    let bound = match parts.next() {
        Some(Protocol::Tcp(port)) => TcpListener::bind((ip, port)).map(drop),
        Some(Protocol::Udp(port)) => UdpSocket::bind((ip, port)).map(drop),
        _ => return Ok(()),
    };
    match bound {
        Err(error) if matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied) => Err(error),
        // This machine may lack the address, which is no matter of the port.
        _ => Ok(()),
    }
}

/// Whether this node could have all these ports now.
pub(crate) fn ports_are_free(listen: &[String]) -> bool {
    listen.iter().filter_map(|text| parse(text).ok()).all(|address| check_port(&address).is_ok())
}

/// A running network shell.
#[derive(Debug)]
pub(crate) struct SwarmHandle {
    effects: SwarmSender,
    counters: Arc<SwarmCounters>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl SwarmHandle {
    /// No network: effects go nowhere, and no input ever comes. Must be called inside a runtime.
    pub(crate) fn offline() -> Self {
        let (driver, _) = mpsc::channel(1);
        let effects = SwarmSender { driver, sessions: SessionTable::default() };
        let task = tasks::spawn(std::future::ready(()));
        Self { effects, counters: Arc::default(), stop: CancellationToken::new(), task }
    }

    pub(crate) fn effects(&self) -> SwarmSender {
        self.effects.clone()
    }

    /// Bytes moved so far.
    pub(crate) fn counters(&self) -> Arc<SwarmCounters> {
        Arc::clone(&self.counters)
    }

    /// Sends what is queued, closes every connection and waits for the end, which comes within a few seconds. Inputs
    /// should still be read meanwhile: sessions report their end.
    pub(crate) async fn shutdown(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the network task failed");
        }
    }
}
