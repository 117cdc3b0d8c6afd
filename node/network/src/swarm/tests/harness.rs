//! Nodes for tests: a network shell, the inputs it reports, and blocks in memory. All belong to one repository.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::Boxed;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, swarm};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use updraft_engine::io::{BlockOutcome, SwarmEffect, SwarmInput};
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{
    AdmissionPolicy, Credential, EnrolmentRegister, Grant, GrantSubject, MemberRole, TicketClaims,
};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::{BlockRange, ControlMessage, Hello};
use updraft_test_support::DEADLINE;

use crate::swarm::admission::AdmissionControl;
use crate::swarm::own_address::OwnAddresses;
use crate::swarm::{
    BlockIo, BlockWriteResult, ReceivedBlock, SwarmConfig, SwarmCounters, SwarmHandle, SwarmIdentity, SwarmSender,
    spawn, streams, transport,
};

pub(super) const TCP: &str = "/ip4/127.0.0.1/tcp/0";
pub(super) const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";
pub(super) const MIB: u32 = 1024 * 1024;
pub(super) const ARTIFACT: Digest = Digest::ZERO;
/// Waits for a future, with a timeout.
pub(super) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.unwrap_or_else(|_| panic!("{what} did not happen"))
}

/// The block with a number, of 1 MiB.
pub(super) fn block(number: u64) -> BlockRange {
    BlockRange { offset: number * u64::from(MIB), length: MIB }
}

/// The bytes that [`MemoryIo`] holds at a range: cheap, and different everywhere.
fn content(block: BlockRange, out: &mut [u8]) {
    for (word, bytes) in (block.offset / 8..).zip(out.chunks_mut(8)) {
        let mixed = word.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bytes.copy_from_slice(&(mixed ^ (mixed >> 29)).to_le_bytes()[..bytes.len()]);
    }
}

/// An artifact of unlimited length, of which blocks are written and compared.
#[derive(Debug, Default)]
pub(super) struct MemoryIo {
    pub(super) reads: AtomicUsize,
    pub(super) written: Mutex<BTreeSet<u64>>,
}

impl BlockIo for MemoryIo {
    fn read(&self, artifact: &Digest, block: BlockRange, buffer: &mut [u8]) -> Result<(), String> {
        if *artifact != ARTIFACT {
            return Err("no such artifact".to_owned());
        }
        self.reads.fetch_add(1, Ordering::Relaxed);
        content(block, buffer);
        Ok(())
    }

    fn write(&self, ReceivedBlock { block, bytes, .. }: &ReceivedBlock<'_>) -> BlockWriteResult {
        let mut expected = vec![0; bytes.len()];
        content(*block, &mut expected);
        if *bytes != expected {
            return BlockOutcome::Failed("other bytes".to_owned()).into();
        }
        let new = lock(&self.written).insert(block.offset);
        if new { BlockOutcome::Stored { attempt: 0 } } else { BlockOutcome::Duplicate }.into()
    }
}

/// A node under test.
pub(super) struct SwarmNode {
    pub(super) peer: PeerId,
    pub(super) addresses: Vec<String>,
    pub(super) io: Arc<MemoryIo>,
    pub(super) counters: Arc<SwarmCounters>,
    pub(super) inputs: mpsc::Receiver<SwarmInput>,
    effects: SwarmSender,
    pub(super) handle: SwarmHandle,
}

/// The identity with a number.
pub(super) fn identity(seed: u16) -> SwarmIdentity {
    SwarmIdentity::from_ed25519_seed(*Digest::of(&seed.to_be_bytes()).as_bytes())
}

/// Two identities, the one with the smaller peer id, which chooses connections, first.
pub(super) fn ordered(seed: u16) -> (SwarmIdentity, SwarmIdentity) {
    let one = identity(seed);
    let other = identity(seed + 1000);
    if one.peer_id() < other.peer_id() { (one, other) } else { (other, one) }
}

/// The repository of all nodes here.
pub(super) fn repository() -> Digest {
    Digest::of(b"a repository")
}

/// The key that signs grants.
pub(super) fn members_key() -> SigningKey {
    SigningKey::from_seed([7; 32])
}

/// The claims of the nodes' ticket.
pub(super) fn claims() -> TicketClaims {
    TicketClaims::new("everybody".parse().expect("a name"), 0)
}

/// The admission policy of an enrolled node.
pub(super) fn policy(peer: &PeerId, role: MemberRole) -> AdmissionPolicy {
    let grant = Grant { role, claims: claims(), expires: None, serial: 0 };
    let grant = grant.sign(GrantSubject::Machine(peer), &repository(), &members_key());
    let register = EnrolmentRegister {
        members: Arc::default(),
        used: Arc::default(),
        is_up_to_date: true,
        ..EnrolmentRegister::default()
    };
    AdmissionPolicy {
        repository: repository(),
        keys: vec![members_key().public()],
        not_before: UtcTime::from_unix(0),
        admits_guests: false,
        role,
        credential: Credential { grant: Some(grant), claim: None, ..Credential::default() },
        seeds: BTreeSet::new(),
        revoked: Arc::default(),
        register: (role == MemberRole::Seed).then_some(register),
    }
}

pub(super) fn config(identity: SwarmIdentity, listen: &[&str]) -> SwarmConfig {
    SwarmConfig {
        identity,
        listen: listen.iter().map(|address| (*address).to_owned()).collect(),
        port_fallback: false,
        external: Vec::new(),
        mdns: false,
        bootstrap: Vec::new(),
        max_peers: 32,
        private_keys: Arc::new(|_: &[PublicKey]| vec![members_key()]),
    }
}

impl SwarmNode {
    pub(super) async fn start(identity: SwarmIdentity, listen: &[&str]) -> Self {
        Self::run(&config(identity, listen)).await
    }

    pub(super) async fn run(config: &SwarmConfig) -> Self {
        Self::with_policy(config, policy(&config.identity.peer_id(), MemberRole::Member)).await
    }

    pub(super) async fn with_policy(config: &SwarmConfig, policy: AdmissionPolicy) -> Self {
        let (sender, inputs) = mpsc::channel(1024);
        let io = Arc::new(MemoryIo::default());
        let peer = config.identity.peer_id();
        let handle = spawn(config, io.clone(), sender).expect("loopback is available");
        let effects = handle.effects();
        let counters = handle.counters();
        let mut node = Self { peer, addresses: Vec::new(), io, counters, inputs, effects, handle };
        node.apply(SwarmEffect::SetAdmission(Arc::new(policy))).await;
        while node.addresses.len() < config.listen.len() {
            let address = node.wait("an address", |input| match input {
                SwarmInput::Listening { address } => Some(address),
                _ => None,
            });
            let address = address.await;
            node.addresses.push(address);
        }
        node
    }

    pub(super) async fn with_seed(seed: u16, listen: &str) -> Self {
        Self::start(identity(seed), &[listen]).await
    }

    pub(super) async fn apply(&self, effect: SwarmEffect) {
        within("the shell takes an effect", self.effects.send(effect)).await.expect("the shell runs");
    }

    /// The first input that `pick` takes; others are lost.
    pub(super) async fn wait<T>(&mut self, what: &str, mut pick: impl FnMut(SwarmInput) -> Option<T>) -> T {
        within(what, async {
            loop {
                let input = self.inputs.recv().await.expect("the shell runs");
                if let Some(picked) = pick(input) {
                    return picked;
                }
            }
        })
        .await
    }

    /// The inputs that come within a time.
    pub(super) async fn inputs_within(&mut self, time: Duration) -> Vec<SwarmInput> {
        let mut inputs = Vec::new();
        let _ = timeout(time, async {
            while let Some(input) = self.inputs.recv().await {
                inputs.push(input);
            }
        })
        .await;
        inputs
    }

    pub(super) async fn dial(&self, peer: &PeerId, addresses: &[String]) {
        self.apply(SwarmEffect::Dial { peer: peer.clone(), addresses: addresses.to_vec() }).await;
    }

    pub(super) async fn connected(&mut self) -> PeerId {
        self.wait("a session", |input| match input {
            SwarmInput::Connected { peer, .. } => Some(peer),
            _ => None,
        })
        .await
    }

    pub(super) async fn disconnected(&mut self) -> String {
        self.wait("the end of a session", |input| match input {
            SwarmInput::Disconnected { reason, .. } => Some(reason),
            _ => None,
        })
        .await
    }

    pub(super) async fn dial_failed(&mut self) -> String {
        self.wait("a failed dial", |input| match input {
            SwarmInput::DialFailed { reason, .. } => Some(reason),
            SwarmInput::Connected { .. } => panic!("connected"),
            _ => None,
        })
        .await
    }

    pub(super) async fn send_control(&self, peer: &PeerId, message: ControlMessage) {
        self.apply(SwarmEffect::Control { peer: peer.clone(), message }).await;
    }

    pub(super) async fn control(&mut self) -> ControlMessage {
        self.wait("a message", |input| match input {
            SwarmInput::Control { message, .. } => Some(message),
            _ => None,
        })
        .await
    }

    pub(super) async fn greet(&self, peer: &PeerId) {
        self.send_control(peer, ControlMessage::Hello(Hello::default())).await;
    }
}

/// Brings up a session between two nodes, greetings included.
pub(super) async fn connect(dialler: &mut SwarmNode, listener: &mut SwarmNode) {
    dialler.dial(&listener.peer, &listener.addresses).await;
    assert_eq!(dialler.connected().await, listener.peer);
    assert_eq!(listener.connected().await, dialler.peer);
    dialler.greet(&listener.peer).await;
    listener.greet(&dialler.peer).await;
    assert!(matches!(dialler.control().await, ControlMessage::Hello(_)));
    assert!(matches!(listener.control().await, ControlMessage::Hello(_)));
}

/// The transports of an enrolled node.
pub(super) fn transports(identity: &SwarmIdentity) -> Boxed<(libp2p::PeerId, StreamMuxerBox)> {
    let keypair = &identity.keypair;
    let doorkeeper = AdmissionControl::new(
        keypair.public().to_peer_id(),
        Arc::new(|_: &[PublicKey]| Vec::new()),
        tokio::sync::mpsc::channel(1).0,
    );
    doorkeeper.set_policy(Arc::new(policy(&identity.peer_id(), MemberRole::Member)));
    let transports = transport::build(keypair, 1, &Arc::default(), OwnAddresses::default(), &doorkeeper);
    transports.expect("they can be set up")
}

/// Opens a session with the node at `address` and returns its raw streams. The session ends with the task.
pub(super) async fn raw_session(
    identity: &SwarmIdentity,
    address: &str,
) -> (streams::SessionStreams, AbortOnDropHandle<()>) {
    let peer = identity.keypair.public().to_peer_id();
    let settings = swarm::Config::with_tokio_executor();
    let mut swarm = Swarm::new(transports(identity), streams::SessionBehaviour::new(peer), peer, settings);
    swarm.dial(address.parse::<Multiaddr>().expect("a multiaddress")).expect("it can be dialled");
    let lanes = within("a session", async {
        loop {
            if let SwarmEvent::Behaviour(streams::SessionEvent::Ready { streams: lanes, .. }) =
                swarm.select_next_some().await
            {
                return *lanes;
            }
        }
    });
    let lanes = lanes.await;
    let runs = async move {
        loop {
            swarm.select_next_some().await;
        }
    };
    (lanes, AbortOnDropHandle::new(tokio::spawn(runs)))
}
