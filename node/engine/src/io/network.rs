//! What passes between the engine and the network shell.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::members::{Door, Member, Refusal};
use updraft_protocol::meta::{MetaRequest, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

/// What the network shell reports.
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
        /// We dialled.
        outbound: bool,
        /// What it is in the repository, as it has proved.
        member: Member,
    },
    /// The session with a peer ended.
    Disconnected { peer: PeerId, reason: String },
    /// A dial that the engine asked for failed at every address.
    DialFailed {
        peer: PeerId,
        /// The addresses that were tried.
        addresses: Vec<String>,
        reason: String,
        /// A node was reached, and it or this node did not let the other one in.
        refusal: Option<Refusal>,
    },
    /// A peer was found, or told its own addresses.
    Discovered {
        peer: PeerId,
        /// Dialable multiaddresses.
        addresses: Vec<String>,
        source: DiscoverySource,
    },
    /// A peer told at which address it sees the listening port of this node.
    ObservedAt { peer: PeerId, address: String },
    /// A dial found another peer at an address than the one that was expected. [`SwarmInput::DialFailed`] follows if no
    /// other address works.
    WrongPeer {
        expected: PeerId,
        /// Who answered.
        found: PeerId,
        address: String,
    },
    /// A control message arrived.
    Control { peer: PeerId, message: ControlMessage },
    /// A block that was asked for arrived and went to the store.
    BlockArrived {
        peer: PeerId,
        artifact: Digest,
        block: BlockRange,
        /// What the store made of it.
        outcome: BlockOutcome,
    },
    /// The store has proof that a peer sent wrong bytes: they are not those of the piece as it was signed.
    CorruptPiece { peer: PeerId, piece: u32 },
    /// A block arrived that nobody wants; it was read and dropped.
    BlockUnwanted {
        peer: PeerId,
        /// Of which artifact, where it was asked for once and cancelled too late.
        cancelled: Option<Digest>,
        block: BlockRange,
    },
    /// A block was handed to the network, whole.
    BlockSent { peer: PeerId, artifact: Digest, block: BlockRange },
    /// A block could not be read, so it was not sent.
    BlockUnreadable {
        /// For whom it was meant.
        peer: PeerId,
        artifact: Digest,
        block: BlockRange,
        reason: String,
    },
    /// A peer asks for a metadata file.
    MetaRequested {
        /// Identifies the stream in [`super::SwarmEffect::RespondMeta`].
        channel: u64,
        peer: PeerId,
        request: MetaRequest,
    },
    /// An answer to a metadata request of ours, or why there is none.
    MetaResponded {
        /// The number that the request had.
        request_id: u64,
        peer: PeerId,
        /// The answer; an error is for people.
        result: Result<MetaResponse, String>,
    },
}

/// How a peer was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoverySource {
    /// Multicast DNS on a local link.
    Mdns,
    /// Its own word.
    Identify {
        /// The remote end's multiaddress.
        remote: String,
    },
}

/// What the store made of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockOutcome {
    /// Written; its piece is not complete yet.
    Stored {
        /// How often the piece was wrong before. News comes in another order than blocks were written.
        attempt: u32,
    },
    /// Written, and its piece is now complete and verified.
    PieceVerified(u32),
    /// Its piece is complete and wrong; the piece's blocks were dropped.
    PieceRejected(u32),
    /// It was already there; nothing changed.
    Duplicate,
    /// The same, and all of this piece is there and right.
    AlreadyVerified(u32),
    /// The disk refused it.
    Failed(String),
}

/// What the network shell is told to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwarmEffect {
    /// From now on, let nodes in by these rules. Connections that are open stay.
    SetAdmission(Arc<Door>),
    /// Dial a peer at these multiaddresses (concurrently). Answered by `Connected` or `DialFailed`.
    Dial {
        /// Checked against the remote's key.
        peer: PeerId,
        /// Multiaddresses, with or without `/p2p/PEER`.
        addresses: Vec<String>,
    },
    /// Dial a peer that dials this node at the same moment, from the port that this node listens on. Answered by
    /// `Connected`, or not at all.
    HolePunch {
        peer: PeerId,
        /// Multiaddresses of TCP.
        addresses: Vec<String>,
        /// This node is the client of the connection, although both dial.
        is_client: bool,
    },
    /// Tell all peers that others reach this node at an address, or that they do not any more.
    Announce { address: String, is_valid: bool },
    /// End the session and close every connection with a peer.
    Disconnect { peer: PeerId },
    /// As `Disconnect`, and refuse the peer from now on.
    Ban { peer: PeerId },
    /// Let a banned peer back in.
    Unban { peer: PeerId },
    /// Send a control message other than `Request` and `Cancel`.
    Control { peer: PeerId, message: ControlMessage },
    /// Ask for a block, and accept it from that peer until it arrives or is cancelled. The peer may be a web seed.
    Request {
        peer: PeerId,
        /// Our handle in this session.
        handle: u32,
        /// What it stands for.
        artifact: Digest,
        block: BlockRange,
    },
    /// Withdraw a request.
    Cancel {
        /// From whom the block was wanted.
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
        /// What it stands for.
        artifact: Digest,
        block: BlockRange,
    },
    /// Drop a block that waits to be sent.
    DropBlock {
        /// To whom it would have gone.
        peer: PeerId,
        /// The receiver's handle.
        handle: u32,
        block: BlockRange,
    },
    /// Ask a peer for a metadata file.
    RequestMeta {
        /// Our number for the request.
        request_id: u64,
        peer: PeerId,
        request: MetaRequest,
    },
    /// Answer a peer's metadata request.
    RespondMeta {
        /// From [`super::SwarmInput::MetaRequested`].
        channel: u64,
        response: MetaResponse,
    },
}
