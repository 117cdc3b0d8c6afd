//! The messages between the engine and the network shell.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Door, Member, Refusal};
use updraft_protocol::meta::{MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

/// The response to a request on the metadata protocol, or an error message.
pub(crate) type MetaResult = Result<MetaResponse, String>;

/// An event that the network shell passes to the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwarmInput {
    /// A local address accepts connections.
    Listening {
        /// Multiaddress, without the peer id.
        address: String,
    },
    /// A local address no longer accepts connections.
    ListenerClosed { address: String, reason: String },
    /// A session with a peer is up: control and data streams are open. Once per peer until
    /// [`SwarmInput::Disconnected`], however many connections there are.
    Connected {
        peer: PeerId,
        /// The remote end's multiaddress.
        address: String,
        /// This node dialled.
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
        /// Set if a node was reached, but either side refused admission.
        refusal: Option<Refusal>,
    },
    /// A peer was discovered, or announced its own addresses.
    Discovered {
        peer: PeerId,
        /// Dialable multiaddresses.
        addresses: Vec<String>,
        source: DiscoverySource,
    },
    /// A peer reported the address at which it observes this node's listening port.
    ObservedAt { peer: PeerId, address: String },
    /// A dial found another peer at an address than the one that was expected. [`SwarmInput::DialFailed`] follows if no
    /// other address works.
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
        /// The artifact of the block, if it had been requested and was cancelled too late.
        cancelled: Option<Digest>,
        block: BlockRange,
    },
    /// A block was handed to the network, whole.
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
        /// Identifies the stream in [`super::SwarmEffect::RespondMeta`].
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
    /// The peer announced them itself.
    Identify {
        /// The remote end's multiaddress.
        remote: String,
    },
}

/// The result of storing a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockOutcome {
    /// Written; its piece is not complete yet.
    Stored {
        /// Number of earlier rejections of the piece. Outcomes may arrive in another order than the blocks were
        /// written.
        attempt: u32,
    },
    /// Written, and the piece is now complete and verified.
    PieceVerified(u32),
    /// The piece is complete but corrupt, so its blocks were dropped.
    PieceRejected(u32),
    /// The block was already stored; nothing changed.
    Duplicate,
    /// The block was already stored, and its whole piece is verified.
    AlreadyVerified(u32),
    /// The write failed.
    Failed(String),
}

/// An instruction from the engine to the network shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwarmEffect {
    /// Admit nodes by this policy from now on. Open connections stay.
    SetAdmission(Arc<Door>),
    /// Dial a peer at these multiaddresses (concurrently). The response is `Connected` or `DialFailed`.
    Dial {
        /// Checked against the remote's key.
        peer: PeerId,
        /// Multiaddresses, with or without `/p2p/PEER`.
        addresses: Vec<String>,
    },
    /// Punch a hole: from this node's listening port, dial a peer that dials this node at the same moment (TCP
    /// simultaneous open). The response is `Connected`, or there is none.
    HolePunch {
        peer: PeerId,
        /// TCP multiaddresses.
        addresses: Vec<String>,
        /// This node is the client of the connection, although both dial.
        is_client: bool,
    },
    /// Announce to all peers that this node is reachable at an address, or no longer is.
    Announce { address: String, is_valid: bool },
    /// End the session and close every connection with a peer.
    Disconnect { peer: PeerId },
    /// As `Disconnect`, and refuse the peer from now on.
    Ban { peer: PeerId },
    /// Admit a banned peer again.
    Unban { peer: PeerId },
    /// Send a control message other than `Request` and `Cancel`.
    Control { peer: PeerId, message: ControlMessage },
    /// Request a block, and accept it from that peer until it arrives or is cancelled. The peer may be a web seed.
    Request {
        peer: PeerId,
        /// Our handle in this session.
        handle: u32,
        /// The artifact that the handle identifies.
        artifact: Digest,
        block: BlockRange,
    },
    /// Cancel a request.
    Cancel {
        /// The peer from which the block was requested.
        peer: PeerId,
        /// Our handle in this session.
        handle: u32,
        block: BlockRange,
    },
    /// Read a block from the store and send it.
    SendBlock {
        peer: PeerId,
        /// The receiver's handle.
        handle: u32,
        /// The artifact that the handle identifies.
        artifact: Digest,
        block: BlockRange,
    },
    /// Drop a block that waits to be sent.
    DropBlock {
        /// The intended recipient.
        peer: PeerId,
        /// The receiver's handle.
        handle: u32,
        block: BlockRange,
    },
    /// Request a metadata file from a peer.
    RequestMeta {
        /// Matches the response to this request.
        request_id: u64,
        peer: PeerId,
        request: MetaRequest,
    },
    /// Respond to a peer's metadata request.
    RespondMeta {
        /// From [`super::SwarmInput::MetaRequested`].
        channel: u64,
        response: MetaResponse,
    },
}
