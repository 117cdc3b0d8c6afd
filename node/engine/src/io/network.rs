//! The messages between the engine and the network shell.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{AdmissionPolicy, Member, Refusal};
use updraft_protocol::meta::{MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

/// The response to a request on the metadata protocol, or an error message.
pub(crate) type MetaResult = Result<MetaResponse, String>;

/// An event that the network layer passes to the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwarmInput {
    /// A local address accepts connections.
    Listening {
        /// Multiaddress, without the peer id.
        address: String,
    },
    /// A local address no longer accepts connections.
    ListenerClosed { address: String, reason: String },
    /// A session with a peer has begun: its control and data streams are open. Sent once until
    /// [`SwarmInput::Disconnected`], however many connections to the peer there are.
    Connected {
        peer: PeerId,
        /// The remote end's multiaddress.
        address: String,
        /// Whether this node dialled the peer.
        outbound: bool,
        /// The peer's role and grant, as proven in the handshake.
        member: Member,
    },
    /// The session with a peer ended.
    Disconnected { peer: PeerId, reason: String },
    /// A dial that the engine requested failed at every address.
    DialFailed {
        peer: PeerId,
        /// The addresses that were tried.
        addresses: Vec<String>,
        reason: String,
        /// The refusal, if the peer was reached but either side refused to admit the other; otherwise `None`.
        refusal: Option<Refusal>,
    },
    /// This seed has refused a machine that an operator may admit.
    Refused { peer: PeerId, machine: Box<super::WaitingMachine> },
    /// A peer was discovered, or announced its own addresses.
    Discovered {
        peer: PeerId,
        /// Dialable multiaddresses.
        addresses: Vec<String>,
        source: DiscoverySource,
    },
    /// A peer reported the address at which it observes this node's listening port.
    ObservedAt { peer: PeerId, address: String },
    /// A dial reached a different peer than expected at an address. [`SwarmInput::DialFailed`] follows if no other
    /// address works.
    WrongPeer {
        expected: PeerId,
        /// The peer that responded.
        found: PeerId,
        address: String,
    },
    /// A control message arrived.
    Control { peer: PeerId, message: ControlMessage },
    /// A requested block arrived and was passed to the store.
    BlockArrived {
        peer: PeerId,
        artifact: Digest,
        block: BlockRange,
        /// The result of storing the block.
        outcome: BlockOutcome,
    },
    /// The store has proof that a peer sent bytes that do not match the signed hash of a piece.
    CorruptPiece { peer: PeerId, piece: u32 },
    /// An unwanted block arrived, and was read and dropped.
    BlockUnwanted {
        peer: PeerId,
        /// The artifact of the block, if its request was cancelled too late; `None` if the block was never requested.
        cancelled: Option<Digest>,
        block: BlockRange,
    },
    /// A whole block was passed to the network for sending.
    BlockSent { peer: PeerId, artifact: Digest, block: BlockRange },
    /// A block could not be read, so it was not sent.
    BlockUnreadable {
        /// The intended recipient.
        peer: PeerId,
        artifact: Digest,
        block: BlockRange,
        reason: String,
    },
    /// A peer requests a metadata file.
    MetaRequested {
        /// Identifies the stream of the request. The engine passes it back in [`super::SwarmEffect::RespondMeta`].
        channel: u64,
        peer: PeerId,
        request: MetaRequest,
    },
    /// The response to a metadata request of this node, or its failure.
    MetaResponded {
        request_id: u64,
        peer: PeerId,
        /// The response, or an error message.
        result: Result<MetaResponse, String>,
    },
}

/// The source of a peer's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoverySource {
    /// Multicast DNS on a local link.
    Mdns,
    /// The peer announced its addresses itself, with libp2p's identify protocol.
    Identify {
        /// The remote end's multiaddress.
        remote: String,
    },
}

/// The result of storing a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockOutcome {
    /// The block was written, and its piece is not complete yet.
    Stored {
        /// Number of times that the block's piece was rejected as corrupt before this write. Needed because outcomes
        /// may arrive in a different order than the blocks were written.
        attempt: u32,
    },
    /// The block was written, and the piece with this index is now complete and verified.
    PieceVerified(u32),
    /// The piece with this index is complete but corrupt, so its blocks were dropped.
    PieceRejected(u32),
    /// The block was already stored; nothing changed.
    Duplicate,
    /// The block was already stored, and the piece with this index is already verified.
    AlreadyVerified(u32),
    /// The write failed.
    Failed(String),
}

/// An instruction from the engine to the network layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwarmEffect {
    /// Admit nodes by this policy from now on. Open connections stay.
    SetAdmission(Arc<AdmissionPolicy>),
    /// Dial a peer at these multiaddresses (concurrently). The response is `Connected` or `DialFailed`.
    Dial {
        /// The peer to dial. The id is checked against the key of the remote end.
        peer: PeerId,
        /// Multiaddresses, with or without `/p2p/PEER`.
        addresses: Vec<String>,
    },
    /// Punch a hole: from this node's listening port, dial a peer that dials this node at the same moment (TCP
    /// simultaneous open). Success is reported as `Connected`; a failure is not reported.
    HolePunch {
        peer: PeerId,
        /// TCP multiaddresses.
        addresses: Vec<String>,
        /// Whether this node takes the client role in the connection, in which both sides dial.
        is_client: bool,
    },
    /// Announce to all peers that this node is reachable at `address`, or withdraw the address if `is_valid` is false.
    Announce { address: String, is_valid: bool },
    /// End the session and close every connection with a peer.
    Disconnect { peer: PeerId },
    /// Close every connection with a peer, and refuse the peer from now on.
    Ban { peer: PeerId },
    /// Admit a banned peer again.
    Unban { peer: PeerId },
    /// Send a control message other than `Request` and `Cancel`.
    Control { peer: PeerId, message: ControlMessage },
    /// Request a block, and accept it from that peer until it arrives or is cancelled. The peer may be a web seed.
    Request {
        peer: PeerId,
        /// The number (handle) by which this node refers to the artifact in the session.
        handle: u32,
        /// The artifact that the handle identifies.
        artifact: Digest,
        block: BlockRange,
    },
    /// Cancel the request for a block.
    Cancel {
        /// The peer from which the block was requested.
        peer: PeerId,
        /// The number (handle) by which this node refers to the block's artifact in the session.
        handle: u32,
        block: BlockRange,
    },
    /// Read a block from the store and send it.
    SendBlock {
        peer: PeerId,
        /// The number (handle) by which the receiver refers to the artifact in the session.
        handle: u32,
        /// The artifact that the handle identifies.
        artifact: Digest,
        block: BlockRange,
    },
    /// Drop a block that waits to be sent.
    DropBlock {
        /// The intended recipient.
        peer: PeerId,
        /// The number (handle) by which the receiver refers to the block's artifact in the session.
        handle: u32,
        block: BlockRange,
    },
    /// Request a metadata file from a peer.
    RequestMeta {
        /// Identifies the request. The response carries the same id.
        request_id: u64,
        peer: PeerId,
        request: MetaRequest,
    },
    /// Respond to a peer's metadata request.
    RespondMeta {
        /// Identifies the stream to respond on, as given in [`super::SwarmInput::MetaRequested`].
        channel: u64,
        response: MetaResponse,
    },
}
