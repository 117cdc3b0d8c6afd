//! Swarm wire messages of `/updraft/transfer/1`, their framing and bounds.
//!
//! A session is one control stream in each connected pair and one data stream each way. Control
//! messages are frames: a big-endian `u32` length and that many bytes (`transfer/codec.rs`). Data streams
//! carry blocks: a fixed header ([`BlockHeader`]) and the block's bytes, nothing else, so that bulk
//! needs no parsing and never holds up a control message.
//!
//! Each side numbers the artifacts that it refers to with *handles* of its own. `Announce` binds a handle; every later
//! message names the handle of its sender. Unknown messages and fields are ignored.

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

/// Errors of decoding a control message or a block header.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// A frame header announces this length, which exceeds the limit. None of the frame was buffered.
    #[error("a control frame of {0} bytes; the most is {MAX_CONTROL_FRAME_BYTES}")]
    FrameTooLong(u32),
    #[error("a control message cannot be decoded: {0}")]
    Encoding(String),
    /// The message decodes, but exceeds a limit.
    #[error("a control message is invalid: {0}")]
    Invalid(&'static str),
}

/// The byte range of a block within an artifact. Lies inside one piece, and consists of whole 16 KiB leaves of the hash
/// tree; the artifact's last leaf may be shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockRange {
    /// Offset in the artifact, a multiple of 16 KiB.
    pub offset: u64,
    /// Length in bytes, at most 1 MiB.
    pub length: u32,
}

/// A peer and where it may be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    pub peer: PeerId,
    /// Multiaddresses in text form.
    pub addresses: Vec<String>,
}

/// A message on the control stream. In JSON, each is an object keyed by its name: `{"goodbye":{"reason":"it is
/// full"}}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlMessage {
    /// The first message that each side sends in a session.
    Hello(Hello),
    /// Binds `handle` to an artifact, and lists the pieces that the sender holds. Replaces an earlier `Announce` of the
    /// handle.
    #[serde(skip)]
    Announce {
        /// The sender's number for the artifact.
        handle: u32,
        artifact: Digest,
        /// Whether the sender still wants pieces.
        wants: bool,
        /// Bitmap of the verified pieces that the sender holds. Piece `i` is bit `i % 8` of byte `i / 8`, counted from
        /// the most significant bit.
        have: Vec<u8>,
    },
    /// Lists further pieces that the sender has received and verified.
    #[serde(skip)]
    Have {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
        pieces: Vec<u32>,
    },
    /// Pieces that the sender, or another node of its site, has begun to fetch from outside the site, so that they need
    /// not cross the site's uplink again.
    #[serde(skip)]
    FetchIntent {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
        /// Rank of the fetching node within its site.
        rank: u32,
        pieces: Vec<u32>,
    },
    /// The sender no longer holds or wants the artifact; its handle is free.
    #[serde(skip)]
    Forget {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
    },
    /// Requests a block.
    #[serde(skip)]
    Request {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
        block: BlockRange,
    },
    /// Cancels a request for a block.
    #[serde(skip)]
    Cancel {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
        block: BlockRange,
    },
    /// Response to a block request that the sender will not serve now.
    #[serde(skip)]
    Busy {
        /// The sender's number for the artifact, as bound by `Announce`.
        handle: u32,
        block: BlockRange,
        /// Milliseconds to wait before a retry. Zero means that the sender does not have the block.
        retry_after_ms: u32,
    },
    /// The sender's own addresses, and the address at which it observes the receiver.
    Addresses {
        /// The sender's own multiaddresses, in text form.
        own: Vec<String>,
        seen_at: String,
    },
    /// Peers that the sender knows.
    Peers(Vec<PeerRecord>),
    /// The newest [head](crate::head) of the sender, for a neighbour that may lack it.
    #[serde(skip)]
    NewHead(Vec<u8>),
    /// The versions of the sender's metadata. The receiver may request what it lacks.
    Head {
        root_version: u64,
        timestamp_version: u64,
        /// SHA-256 of the timestamp's signed part.
        timestamp_sha256: Option<Digest>,
    },
    /// Lists the proofs of equivocation that the sender holds. The receiver may request them by digest.
    Evidence {
        /// SHA-256 of each proof, at most [`MAX_EVIDENCE`](crate::limits::MAX_EVIDENCE).
        sha256: Vec<Digest>,
    },
    /// The sender's status report to a seed: its name, versions, install outcomes and closed gates.
    Status(Box<NodeStatus>),
    /// Requests hole punching between the sender and `peer`. The receiver, a neighbour of both, is to make them dial
    /// each other at the same moment.
    Introduce {
        /// The peer that the sender wants to connect to.
        peer: PeerId,
    },
    /// Starts hole punching: the receiver and another peer dial each other now, so that each opens its own NAT for the
    /// other.
    Meet {
        /// The peer that the receiver is to dial.
        peer: PeerId,
        /// Multiaddresses at which the sender observes the other peer.
        addresses: Vec<String>,
        /// Whether the receiver acts as the client of the connection. Needed because both sides dial.
        leads: bool,
    },
    /// The sender ends the session.
    Goodbye { reason: String },
    /// Reports a duplicate identity: another running machine has the receiver's peer id. If the sender is a seed, the
    /// receiver needs a new id. If the receiver is a seed, two seeds have the same keys.
    IdentityInUse {
        /// The address and name of the other machine, for display.
        by: String,
    },
    /// A seed renews the receiver's membership: this [`Grant`](crate::members::Grant) replaces the previous one.
    Grant(Signed),
    /// A seed's overrides for the receiver. They replace the previous ones.
    Overrides(Box<crate::members::MachineOverrides>),
    /// Signed [revocations](crate::members::Revocation), at most [`MAX_REVOCATIONS`](crate::limits::MAX_REVOCATIONS).
    Revoked(Vec<Signed>),
    /// A signed [`ChannelBrake`](crate::members::ChannelBrake).
    Brake(Signed),
    /// The key that decrypts an artifact from a web seed.
    ArtifactKey {
        artifact: Digest,
        key: ArtifactKey,
        /// The seed's signature of the key. Without it, the key is good only for decrypting.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        voucher: Option<Signed>,
    },
    /// Requests the sender's turn in a rolling update from a seed. Only a limited number of machines with a label
    /// install at once.
    AskTurn {
        product: Product,
        channel: Channel,
        #[serde(deserialize_with = "version_from_json")]
        version: Version,
        /// Whether the install has already begun. If so, the seed cannot refuse the turn, and only counts it.
        has_begun: bool,
    },
    /// From a seed: grants or denies a requested turn in a rolling update. To a seed: releases the sender's turn; the
    /// seed then responds with this message, too.
    Turn {
        granted: bool,
        /// The reason why the turn is not granted yet, for display.
        reason: String,
    },
    /// A message from a later version of Updraft, which this version ignores.
    #[serde(skip)]
    Unknown,
}

/// First message of each side of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hello {
    /// The sender's software and version, for display.
    pub agent: String,
    /// Whether the sender is only a visitor, such as a build machine: it connects briefly, follows no product and is
    /// not part of the fleet.
    pub visitor: bool,
    /// The sender's root version.
    pub root_version: u64,
    /// The sender's timestamp version; 0 when it has none.
    pub timestamp_version: u64,
    /// SHA-256 of the timestamp's signed part. Reveals a split view, in which two nodes hold different timestamps of
    /// one version.
    pub timestamp_sha256: Option<Digest>,
    /// A random id that the sender's process chose at startup. If one peer id alternates between two such ids, two
    /// running machines share a key (a duplicate identity).
    pub instance: u64,
    /// The name of the sender's site, hashed by [`site_hash`].
    pub site: Option<Digest>,
    /// Digest of the revocations that the sender knows ([`Revoked::digest`](crate::members::Revoked::digest)). A
    /// receiver with another digest sends all of its revocations.
    pub revoked: u64,
    /// The name of the sender's machine. Only a seed sends its name in this message; other nodes send `None`.
    pub name: Option<Label>,
}

/// Returns the hash that `peer` sends instead of the name of its site. Only a node that knows the name can recognise
/// the hash. The hash covers the peer id, so another peer cannot replay it to claim the same site.
pub fn site_hash(site: &str, peer: &PeerId) -> Digest {
    Digest::of(&[b"updraft site ", peer.as_bytes(), b" ", site.as_bytes()].concat())
}

fn require(condition: bool, what: &'static str) -> Result<(), TransferError> {
    if condition { Ok(()) } else { Err(TransferError::Invalid(what)) }
}

impl BlockRange {
    /// Creates a block range, checking only the limits that apply to all artifacts. The caller must still check the
    /// range against the artifact's manifest.
    ///
    /// # Errors
    ///
    /// [`TransferError::Invalid`] if `offset` is not at a leaf boundary, `length` is zero or too large, or the end
    /// overflows.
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

/// The header before every block on a data stream: 16 bytes, big-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockHeader {
    /// The number that identifies the block's artifact, as given by the downloading node in its request.
    pub handle: u32,
    /// The range of the bytes that follow.
    pub block: BlockRange,
}

impl BlockHeader {
    /// Size of an encoded header, in bytes.
    pub const BYTES: usize = 16;

    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.handle.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.block.offset.to_be_bytes());
        bytes[12..].copy_from_slice(&self.block.length.to_be_bytes());
        bytes
    }

    /// Decodes a header and checks its bounds, before any of the block is buffered.
    ///
    /// # Errors
    ///
    /// [`TransferError::Invalid`] if the handle or the block is out of bounds.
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
