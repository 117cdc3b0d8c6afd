//! Swarm wire messages of `/updraft/transfer/1`, their framing and bounds.
//!
//! A session is one control stream in each connected pair and one data stream each way. Control
//! messages are frames: a big-endian `u32` length and that many bytes (`transfer/codec.rs`). Data streams
//! carry blocks: a fixed header ([`BlockHeader`]) and the block's bytes, nothing else, so that bulk
//! needs no parsing and never holds up a control message.
//!
//! Each side numbers the artifacts that it speaks of with *handles* of its own. `Announce` binds a
//! handle; every later message names the handle of its sender. What a side does not know (a
//! message, a field) it ignores.

mod codec;
#[cfg(test)]
mod tests;

use semver::Version;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::limits::{LEAF_BYTES, MAX_BLOCK_BYTES, MAX_CONTROL_FRAME_BYTES, MAX_SESSION_ARTIFACTS};
use crate::members::{ArtifactKey, Signed};
use crate::names::{Channel, Product, version_from_json};
use crate::node_status::{Label, NodeStatus};
use crate::peer::PeerId;

/// Protocol id of the control stream.
pub const CONTROL_PROTOCOL: &str = "/updraft/transfer/1/control";
/// Protocol id of the data streams.
pub const DATA_PROTOCOL: &str = "/updraft/transfer/1/data";

/// Why received bytes are not a control message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// A frame over the limit, announced before any of it was buffered.
    #[error("a control frame of {0} bytes; the most is {MAX_CONTROL_FRAME_BYTES}")]
    FrameTooLong(u32),
    #[error("a control message cannot be decoded: {0}")]
    Encoding(String),
    /// Decodes, and breaks a bound.
    #[error("a control message is invalid: {0}")]
    Invalid(&'static str),
}

/// A block: part of one piece of one artifact, in whole leaves (the last may be short).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockRange {
    /// Offset in the artifact, a multiple of 16 KiB.
    pub offset: u64,
    /// Bytes, at most 1 MiB.
    pub length: u32,
}

/// A peer and where it may be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    pub peer: PeerId,
    /// Multiaddresses in text form.
    pub addresses: Vec<String>,
}

/// In JSON, each message is an object with its name: `{"goodbye":{"reason":"it is full"}}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlMessage {
    /// First message of each side.
    Hello(Hello),
    /// Binds `handle` to an artifact and says what the sender holds of it. Sent again to replace.
    #[serde(skip)]
    Announce {
        /// The sender's number for the artifact.
        handle: u32,
        artifact: Digest,
        /// Whether the sender still wants pieces.
        wants: bool,
        /// Verified pieces held: bit `i % 8`, from the most significant, of byte `i / 8`.
        have: Vec<u8>,
    },
    /// More verified pieces.
    #[serde(skip)]
    Have {
        /// The sender's handle.
        handle: u32,
        pieces: Vec<u32>,
    },
    /// Pieces that the sender, or another node of its site, has begun to fetch from afar: they need not cross the
    /// link to the site again.
    #[serde(skip)]
    FetchIntent {
        /// The sender's handle.
        handle: u32,
        /// Place of the node that fetches them in the order of its site.
        rank: u32,
        pieces: Vec<u32>,
    },
    /// The sender no longer holds or wants the artifact; its handle is free.
    #[serde(skip)]
    Forget {
        /// The sender's handle.
        handle: u32,
    },
    /// Asks for a block.
    #[serde(skip)]
    Request {
        /// The sender's handle.
        handle: u32,
        block: BlockRange,
    },
    /// The sender no longer wants a block that it asked for.
    #[serde(skip)]
    Cancel {
        /// The sender's handle.
        handle: u32,
        block: BlockRange,
    },
    /// Answer to a request that will not be served now.
    #[serde(skip)]
    Busy {
        /// The sender's handle.
        handle: u32,
        block: BlockRange,
        /// Ask again after this time. Zero: the sender does not have the block.
        retry_after_ms: u32,
    },
    /// Where the sender can be reached, and where it sees the receiver.
    Addresses {
        /// Multiaddresses.
        own: Vec<String>,
        seen_at: String,
    },
    /// Peers that the sender knows.
    Peers(Vec<PeerRecord>),
    /// The newest [head](crate::head) of the sender, for a neighbour that may lack it.
    #[serde(skip)]
    NewHead(Vec<u8>),
    /// Which metadata the sender has. The receiver may ask for what it lacks.
    Head {
        root_version: u64,
        timestamp_version: u64,
        /// SHA-256 of the timestamp's signed part.
        timestamp_sha256: Option<Digest>,
    },
    /// Evidence that the sender holds, by the digests of its bytes: it may be asked for.
    Evidence {
        /// At most [`MAX_EVIDENCE`](crate::limits::MAX_EVIDENCE).
        sha256: Vec<Digest>,
    },
    /// What the sender's machine is called and runs, how its installs go, and why it does not update, for a seed.
    Status(Box<NodeStatus>),
    /// Asks a neighbour of both to let the sender and another peer dial each other at the same moment.
    Introduce {
        /// The other peer.
        peer: PeerId,
    },
    /// Another peer dials the receiver now, and the receiver is to dial it now. So each opens its own router for the other.
    Meet {
        /// The other peer.
        peer: PeerId,
        /// Multiaddresses at which the sender sees it.
        addresses: Vec<String>,
        /// The receiver is the client of the connection, although both dial.
        leads: bool,
    },
    /// The sender ends the session.
    Goodbye { reason: String },
    /// Another running machine has the receiver's peer id. From a seed: the receiver needs a new one. To a seed: there are
    /// two with the same keys.
    IdentityInUse {
        /// Where the other one was seen, and what it is called, for people.
        by: String,
    },
    /// A seed lets the receiver in for longer: a [`Grant`](crate::members::Grant) in place of the one that it has.
    Grant(Signed),
    /// [Entries](crate::members::Revocation) of what was shut out, at most
    /// [`MAX_REVOCATIONS`](crate::limits::MAX_REVOCATIONS).
    Revoked(Vec<Signed>),
    /// With this key, an artifact can be read that comes from a web server.
    ArtifactKey { artifact: Digest, key: ArtifactKey },
    /// Asks a seed for the sender's turn to install. Of the machines with some labels, only so many install at once.
    AskTurn {
        product: Product,
        channel: Channel,
        #[serde(deserialize_with = "version_from_json")]
        version: Version,
        /// The install is under way. So the seed cannot say no: it only counts it.
        has_begun: bool,
    },
    /// A seed's answer. From another machine: it gives its turn back, which the seed answers, too.
    Turn {
        granted: bool,
        /// Why not yet, for people.
        reason: String,
    },
    /// A message of a later version.
    #[serde(skip)]
    Unknown,
}

/// First message of each side of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hello {
    /// Software and version, for people.
    pub agent: String,
    /// The sender follows no product, such as a build machine: it is no part of the fleet.
    pub visitor: bool,
    /// The sender's root version.
    pub root_version: u64,
    /// The sender's timestamp version; 0 when it has none.
    pub timestamp_version: u64,
    /// SHA-256 of the timestamp's signed part: two nodes that were told different things under one
    /// version number notice it here.
    pub timestamp_sha256: Option<Digest>,
    /// A random number that the sender chose when it started. Two of them from one peer id, in turns, are two running
    /// machines that share a key.
    pub instance: u64,
    /// The name of the sender's site, as [`site_hash`] hides it.
    pub site: Option<Digest>,
    /// What the sender knows of those that were shut out ([`Revoked::digest`](crate::members::Revoked::digest)). Who knows
    /// something else sends all of it.
    pub revoked: u64,
    /// What the machine is called, if it is a seed. Only seeds learn the names of others.
    pub name: Option<Label>,
}

/// What `peer` sends in place of the name of its site. Only a node that knows the name understands it, and no other peer
/// can repeat it to pass for a machine of that site.
pub fn site_hash(site: &str, peer: &PeerId) -> Digest {
    Digest::of(&[b"updraft site ", peer.as_bytes(), b" ", site.as_bytes()].concat())
}

fn require(condition: bool, what: &'static str) -> Result<(), TransferError> {
    if condition { Ok(()) } else { Err(TransferError::Invalid(what)) }
}

impl BlockRange {
    /// A block inside the bounds that every artifact shares. The artifact's own length and pieces are
    /// checked by who knows its manifest.
    pub fn new(offset: u64, length: u32) -> Result<Self, TransferError> {
        require(offset.is_multiple_of(u64::from(LEAF_BYTES)), "a block starts inside a leaf")?;
        require(length > 0 && length <= MAX_BLOCK_BYTES, "a block's length is out of bounds")?;
        require(offset.checked_add(u64::from(length)).is_some(), "a block's end overflows")?;
        Ok(Self { offset, length })
    }

    /// Offset of the first byte after the block.
    pub fn end(self) -> u64 {
        self.offset + u64::from(self.length)
    }
}

/// Precedes every block on a data stream: 16 bytes, big endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockHeader {
    /// The handle that the *receiver* used in its request.
    pub handle: u32,
    /// Which bytes follow.
    pub block: BlockRange,
}

impl BlockHeader {
    /// Bytes of a header.
    pub const BYTES: usize = 16;

    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.handle.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.block.offset.to_be_bytes());
        bytes[12..].copy_from_slice(&self.block.length.to_be_bytes());
        bytes
    }

    /// Decodes a header and checks its bounds, before any of the block is buffered.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Result<Self, TransferError> {
        let (handle, rest) = bytes.split_first_chunk::<4>().expect("16 bytes");
        let (offset, length) = rest.split_first_chunk::<8>().expect("12 bytes");
        let length = length.first_chunk::<4>().expect("4 bytes");
        let handle = u32::from_be_bytes(*handle);
        require(handle < MAX_SESSION_ARTIFACTS, "a handle is out of bounds")?;
        let block = BlockRange::new(u64::from_be_bytes(*offset), u32::from_be_bytes(*length))?;
        Ok(Self { handle, block })
    }
}
