//! The network shell: owns libp2p, applies [effects](updraft_engine::io::SwarmEffect), emits [`SwarmInput`]s.
//!
//! The shell makes no decisions about updates: the engine decides which peers to connect, what to request and what to
//! forward. The shell's memory is bounded, a slow peer must not delay others, and the shell never waits for the engine
//! while the engine waits for it (`driver.rs`). Only this module uses libp2p.
//!
//! | file | subject |
//! |---|---|
//! | `transport.rs`, `dns.rs`, `own_address.rs` | TCP and QUIC; name resolution; loss of a local address |
//! | `listening_port.rs` | TCP dials that must use the listening port |
//! | `read_ahead.rs`, `tls.rs`, `write_coalescer.rs`, `windows.rs`, `muxer.rs` | TLS, then yamux, over TCP |
//! | `behaviour.rs` | the protocols that run on connections, and their limits |
//! | `streams.rs`, `links.rs` | one session per peer, and the choice of its connection |
//! | `session.rs`, `session/`, `sessions.rs` | control messages and blocks of one peer; all sessions |
//! | `meta.rs` | metadata requests |
//! | `admission.rs`, `admission/` | the admission handshake, and the membership of connected peers |
//! | `half_open.rs`, `inbound_limit.rs` | connection limits and eviction |
//! | `dials.rs`, `addresses.rs` | dialling peers; announcing and accepting addresses |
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
use updraft_engine::io::{BlockOutcome, SwarmInput};
use updraft_platform::tasks;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::BlockRange;

use self::addresses::AnnouncedAddresses;
use self::admission::AdmissionControl;
pub use self::counters::SwarmCounters;
use self::own_address::OwnAddresses;
use self::sessions::SessionTable;
pub use self::sessions::SwarmSender;

/// Capacity of the channel that carries effects to the driver.
const MAX_QUEUED_EFFECTS: usize = 256;
/// Maximum number of concurrent [`BlockIo`] calls on blocking threads. The number of cores limits them too: each call
/// hashes or copies, so more would only contend.
const MAX_IO_THREADS: usize = 8;
/// Maximum number of a peer's addresses that are dialled at once.
const DIAL_CONCURRENCY: NonZeroU8 = NonZeroU8::new(8).expect("not zero");
/// Maximum number of inbound streams on one connection that may be in protocol negotiation at once.
const MAX_NEGOTIATING: usize = 64;
/// libp2p's timeout for idle connections. It is longer than all of Updraft's own deadlines, because [`streams`] decides
/// when a connection ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A node's key on the network. Its debug form shows the peer id only.
#[derive(Clone)]
pub struct SwarmIdentity {
    keypair: identity::Keypair,
}

impl SwarmIdentity {
    /// Creates the identity that belongs to an ed25519 secret key.
    ///
    /// # Panics
    ///
    /// Never: any 32 bytes are an ed25519 secret key.
    pub fn from_ed25519_seed(mut seed: [u8; 32]) -> Self {
        let keypair = identity::Keypair::ed25519_from_bytes(&mut seed);
        Self { keypair: keypair.expect("any 32 bytes are an ed25519 secret key") }
    }

    /// The id by which peers know this node.
    pub fn peer_id(&self) -> PeerId {
        translate::peer_to_protocol(&self.keypair.public().to_peer_id())
    }
}

impl fmt::Debug for SwarmIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("peer_id", &self.peer_id()).finish_non_exhaustive()
    }
}

/// A function that returns the private keys on this machine that match the given public keys.
pub(crate) type KeyLookup = Arc<dyn Fn(&[PublicKey]) -> Vec<SigningKey> + Send + Sync>;

/// Settings of a node's network layer.
#[derive(Clone)]
pub struct SwarmConfig {
    /// The node's key.
    pub identity: SwarmIdentity,
    /// Multiaddresses to listen on, TCP (`/ip6/::/tcp/4880`) or QUIC (`/ip6/::/udp/4880/quic-v1`).
    pub listen: Vec<String>,
    /// Whether to listen on another port if a configured port is unavailable. Only for a node that no peer expects at a
    /// fixed port.
    pub port_fallback: bool,
    /// Multiaddresses at which others reach the node, announced to all peers.
    pub external: Vec<String>,
    /// Enables discovery on local links by multicast DNS. If off, no multicast socket is opened.
    pub mdns: bool,
    /// The bootstrap peers, which the ticket names. They are exempt from the limit on inbound connections. This node
    /// dials them from its listening port, so that they see an address at which others can reach it.
    pub bootstrap: Vec<PeerId>,
    /// Maximum number of neighbours. A few more connections are accepted briefly, so that new nodes can learn of other
    /// peers.
    pub max_peers: usize,
    /// Looks up this machine's private keys. Called when another machine presents a ticket.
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

/// Storage that blocks are read from and written to.
pub trait BlockIo: Send + Sync + 'static {
    /// Reads `block` of an artifact into `buffer`, which has the block's length. Waits for the disk. The error is a
    /// message for people.
    ///
    /// # Errors
    ///
    /// If the bytes are missing, corrupt or unreadable.
    fn read(&self, artifact: &Digest, block: BlockRange, buffer: &mut [u8]) -> Result<(), String>;

    /// Reads a block like `read`, but only if its bytes are cached in memory. Otherwise returns `false` at once, and
    /// the contents of `buffer` are unspecified.
    fn read_cached(&self, _: &Digest, _: BlockRange, _: &mut [u8]) -> bool {
        false
    }

    /// Stores a received block. Waits for the disk only if the kernel throttles the writer because there are too many
    /// dirty pages.
    fn write(&self, received: &ReceivedBlock<'_>) -> BlockWriteResult;

    /// Waits until the written blocks of an artifact are durable. See [`BlockWriteResult::is_save_due`].
    ///
    /// # Errors
    ///
    /// If the disk does not confirm the sync.
    fn save(&self, _: &Digest) -> Result<(), String> {
        Ok(())
    }
}

/// A requested block that a peer has sent.
#[derive(Debug, Clone, Copy)]
pub struct ReceivedBlock<'a> {
    pub from: &'a PeerId,
    pub artifact: Digest,
    pub block: BlockRange,
    /// Unverified bytes, of the block's length.
    pub bytes: &'a [u8],
}

/// The result of storing a block, and any corruption that it revealed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockWriteResult {
    pub outcome: BlockOutcome,
    /// Peers that are now proven to have sent corrupt bytes for the block's piece, in this attempt or an earlier one.
    pub culprits: Vec<PeerId>,
    /// Whether the caller must first make the artifact's pieces durable with [`BlockIo::save`], and only then report
    /// `outcome`.
    pub is_save_due: bool,
}

impl BlockWriteResult {
    /// Calls [`BlockIo::save`] if `is_save_due` is set. Returns this result, or a failure if saving fails.
    #[must_use]
    pub fn save_if_due(self, io: &dyn BlockIo, artifact: &Digest) -> Self {
        match if self.is_save_due { io.save(artifact) } else { Ok(()) } {
            Ok(()) => self,
            Err(reason) => BlockOutcome::Failed(reason).into(),
        }
    }

    /// Converts the result into the engine's inputs for a block that `peer` sent.
    pub fn into_inputs(self, peer: &PeerId, artifact: Digest, block: BlockRange) -> Vec<SwarmInput> {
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

/// An error that keeps the network layer from starting.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// A configured address is invalid.
    #[error("the address {address} cannot be used: {reason}; give a multiaddress such as /ip4/0.0.0.0/tcp/4880")]
    Address {
        /// The address as configured.
        address: String,
        reason: String,
    },
    /// The system refuses to listen on an address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address as configured.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    #[error("the network cannot be set up: {0}")]
    Transport(String),
    /// Multicast DNS cannot be set up.
    #[error("discovery on local links cannot be set up: {0}; switch mdns off to do without")]
    Mdns(String),
}

/// Starts the network task. Must be called inside a tokio runtime. The task runs until [`SwarmHandle::shutdown`], or
/// until both the handle and every sender of effects are dropped.
///
/// # Errors
///
/// If the transport cannot be set up, or cannot listen.
pub fn spawn(
    config: &SwarmConfig,
    io: Arc<dyn BlockIo>,
    inputs: mpsc::Sender<SwarmInput>,
) -> Result<SwarmHandle, SwarmError> {
    let counters = Arc::new(SwarmCounters::default());
    let keypair = &config.identity.keypair;
    let own_addresses = OwnAddresses::default();
    let max_connections = behaviour::max_connections(config.max_peers);
    let admission =
        AdmissionControl::new(keypair.public().to_peer_id(), Arc::clone(&config.private_keys), inputs.clone());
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
    let disk = session::BlockDisk::new(io, io_threads(), inputs.clone());
    let pool = buffers::BufferPool::new(config.max_peers);
    let context = session::SessionContext { disk, pool, counters: Arc::clone(&counters), inputs };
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

/// Listens on every configured address that this machine has. Returns the configured addresses that the machine lacks,
/// which a VPN may add later. Fails if the machine has none of the addresses.
fn listen(swarm: &mut Swarm<behaviour::Behaviour>, config: &SwarmConfig) -> Result<Vec<Multiaddr>, SwarmError> {
    let addresses: Vec<Multiaddr> = config.listen.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
    // Check all ports before listening on any: a socket of this node must not look like that of another program.
    let free: Vec<io::Result<()>> = addresses.iter().map(check_port).collect();
    let mut absent = Vec::new();
    let mut unavailable = None;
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

/// Returns `address` with port 0, so that the system chooses the port.
fn with_any_port(address: &Multiaddr) -> Multiaddr {
    let free = |part| match part {
        Protocol::Tcp(_) => Protocol::Tcp(0),
        Protocol::Udp(_) => Protocol::Udp(0),
        part => part,
    };
    address.iter().map(free).collect()
}

/// Checks that a port can be bound, because libp2p hides the reason of a failure. libp2p also listens with
/// `SO_REUSEPORT`, so two nodes of one user could listen on the same TCP port, and each would get half of the other's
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
        // This machine may lack the address, which does not mean that the port is taken.
        _ => Ok(()),
    }
}

/// Whether this node could bind the ports of all the `listen` addresses now.
pub fn ports_are_free(listen: &[String]) -> bool {
    listen.iter().filter_map(|text| parse(text).ok()).all(|address| check_port(&address).is_ok())
}

/// The handle to the running network task.
#[derive(Debug)]
pub struct SwarmHandle {
    effects: SwarmSender,
    counters: Arc<SwarmCounters>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl SwarmHandle {
    /// Creates a handle without a network: effects are discarded, and no input ever arrives. Must be called inside a
    /// runtime.
    pub fn offline() -> Self {
        let (driver, _) = mpsc::channel(1);
        let effects = SwarmSender { driver, sessions: SessionTable::default() };
        let task = tasks::spawn(std::future::ready(()));
        Self { effects, counters: Arc::default(), stop: CancellationToken::new(), task }
    }

    pub fn effects(&self) -> SwarmSender {
        self.effects.clone()
    }

    /// The traffic counters.
    pub fn counters(&self) -> Arc<SwarmCounters> {
        Arc::clone(&self.counters)
    }

    /// Sends the queued messages, closes every connection and waits until the network task ends, which takes at most a
    /// few seconds. The caller should keep reading inputs meanwhile, because sessions report their end.
    pub async fn shutdown(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the network task failed");
        }
    }
}
