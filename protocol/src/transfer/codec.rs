//! Encoding of control messages. Heads, and the thousands of messages about pieces, are protobuf; all others are JSON.
//!
//! Every received message is checked against all limits.

use prost::Message;

use super::{BlockRange, ControlMessage, TransferError, require};
use crate::digest::Digest;
use crate::limits::{
    MAX_ADDRESS_BYTES, MAX_CLOSED_GATES, MAX_CONTROL_FRAME_BYTES, MAX_EVIDENCE, MAX_EXCHANGED_PEERS, MAX_HAVE_PIECES,
    MAX_HEAD_BYTES, MAX_LABELS, MAX_OUTCOME_TEXT_BYTES, MAX_PEER_ADDRESSES, MAX_PIECES, MAX_REPORTED_PRODUCTS,
    MAX_REVOCATIONS, MAX_SESSION_ARTIFACTS,
};
use crate::node_status::{ClosedGate, NodeStatus};
use crate::rollout::MAX_OFFERS;

/// Maximum size of a human-readable text in a control message, in bytes.
const MAX_TEXT_BYTES: usize = 256;
/// Maximum length of the name of a gate, in bytes.
const MAX_GATE_BYTES: usize = 32;

/// A control message as protobuf, not validated yet. The field numbers never change.
#[derive(Clone, PartialEq, prost::Message)]
struct WireControl {
    #[prost(oneof = "WireBody", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    kind: Option<WireBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum WireBody {
    /// Any message that has no protobuf variant of its own, encoded as JSON.
    #[prost(string, tag = "1")]
    Json(String),
    #[prost(message, tag = "2")]
    Announce(WireAnnounce),
    #[prost(message, tag = "3")]
    Have(WireHave),
    #[prost(uint32, tag = "4")]
    Forget(u32),
    #[prost(message, tag = "5")]
    Request(WireBlock),
    #[prost(message, tag = "6")]
    Cancel(WireBlock),
    #[prost(message, tag = "7")]
    Busy(WireBusy),
    #[prost(message, tag = "8")]
    FetchIntent(WireIntent),
    #[prost(bytes = "vec", tag = "9")]
    NewHead(Vec<u8>),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireAnnounce {
    #[prost(uint32, tag = "1")]
    handle: u32,
    #[prost(bytes = "vec", tag = "2")]
    artifact: Vec<u8>,
    #[prost(bool, tag = "3")]
    wants: bool,
    #[prost(bytes = "vec", tag = "4")]
    have: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireHave {
    #[prost(uint32, tag = "1")]
    handle: u32,
    #[prost(uint32, repeated, tag = "2")]
    pieces: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireBlock {
    #[prost(uint32, tag = "1")]
    handle: u32,
    #[prost(uint64, tag = "2")]
    offset: u64,
    #[prost(uint32, tag = "3")]
    length: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireBusy {
    #[prost(uint32, tag = "1")]
    handle: u32,
    #[prost(uint64, tag = "2")]
    offset: u64,
    #[prost(uint32, tag = "3")]
    length: u32,
    #[prost(uint32, tag = "4")]
    retry_after_ms: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireIntent {
    #[prost(uint32, tag = "1")]
    handle: u32,
    #[prost(fixed32, tag = "2")]
    rank: u32,
    #[prost(uint32, repeated, tag = "3")]
    pieces: Vec<u32>,
}

impl ControlMessage {
    /// The message as a frame: length and body.
    pub fn to_frame(&self) -> Vec<u8> {
        let message = WireControl { kind: self.to_wire() };
        let length = message.encoded_len();
        let mut frame = Vec::with_capacity(4 + length);
        frame.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
        message.encode(&mut frame).expect("a vector grows as needed");
        frame
    }

    fn to_wire(&self) -> Option<WireBody> {
        let to_block = |&handle, &BlockRange { offset, length }| WireBlock { handle, offset, length };
        Some(match self {
            Self::Announce { handle, artifact, wants, have } => WireBody::Announce(WireAnnounce {
                handle: *handle,
                artifact: artifact.as_bytes().to_vec(),
                wants: *wants,
                have: have.clone(),
            }),
            Self::Have { handle, pieces } => WireBody::Have(WireHave { handle: *handle, pieces: pieces.clone() }),
            Self::FetchIntent { handle, rank, pieces } => {
                WireBody::FetchIntent(WireIntent { handle: *handle, rank: *rank, pieces: pieces.clone() })
            }
            Self::Forget { handle } => WireBody::Forget(*handle),
            Self::Request { handle, block } => WireBody::Request(to_block(handle, block)),
            Self::Cancel { handle, block } => WireBody::Cancel(to_block(handle, block)),
            &Self::Busy { handle, block, retry_after_ms } => {
                WireBody::Busy(WireBusy { handle, offset: block.offset, length: block.length, retry_after_ms })
            }
            Self::NewHead(head) => WireBody::NewHead(head.clone()),
            Self::Unknown => return None,
            other => WireBody::Json(serde_json::to_string(other).expect("plain data")),
        })
    }

    /// Decodes the body length from a frame header, and checks the length before any of the body is buffered.
    ///
    /// # Errors
    ///
    /// [`TransferError::FrameTooLong`] if the length exceeds the limit of a control frame.
    pub fn frame_length(header: [u8; 4]) -> Result<usize, TransferError> {
        let length = u32::from_be_bytes(header);
        if length > MAX_CONTROL_FRAME_BYTES {
            return Err(TransferError::FrameTooLong(length));
        }
        usize::try_from(length).map_err(|_| TransferError::FrameTooLong(length))
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    ///
    /// Fails if the body is malformed or exceeds a limit. An unknown message is not an error.
    pub fn decode(body: &[u8]) -> Result<Self, TransferError> {
        let message = WireControl::decode(body).map_err(|error| TransferError::Encoding(error.to_string()))?;
        let Some(kind) = message.kind else { return Ok(Self::Unknown) };
        Ok(match kind {
            WireBody::Json(text) => Self::from_json(&text)?,
            WireBody::Announce(WireAnnounce { handle, artifact, wants, have }) => {
                require(have.len() <= MAX_PIECES as usize / 8, "a bitmap is too long")?;
                let artifact = Digest::try_from(&artifact[..]);
                let artifact = artifact.map_err(|_| TransferError::Invalid("a digest is not 32 bytes"))?;
                Self::Announce { handle: check_handle(handle)?, artifact, wants, have }
            }
            WireBody::Have(WireHave { handle, pieces }) => {
                require(pieces.len() <= MAX_HAVE_PIECES, "too many pieces in one message")?;
                Self::Have { handle: check_handle(handle)?, pieces }
            }
            WireBody::FetchIntent(WireIntent { handle, rank, pieces }) => {
                require(pieces.len() <= MAX_HAVE_PIECES, "too many pieces in one message")?;
                Self::FetchIntent { handle: check_handle(handle)?, rank, pieces }
            }
            WireBody::Forget(handle) => Self::Forget { handle: check_handle(handle)? },
            WireBody::Request(WireBlock { handle, offset, length }) => {
                Self::Request { handle: check_handle(handle)?, block: BlockRange::new(offset, length)? }
            }
            WireBody::Cancel(WireBlock { handle, offset, length }) => {
                Self::Cancel { handle: check_handle(handle)?, block: BlockRange::new(offset, length)? }
            }
            WireBody::Busy(WireBusy { handle, offset, length, retry_after_ms }) => {
                Self::Busy { handle: check_handle(handle)?, block: BlockRange::new(offset, length)?, retry_after_ms }
            }
            WireBody::NewHead(head) => {
                require(head.len() <= MAX_HEAD_BYTES, "a head is too long")?;
                Self::NewHead(head)
            }
        })
    }

    pub(super) fn from_json(text: &str) -> Result<Self, TransferError> {
        match serde_json::from_str::<Self>(text) {
            Ok(message) => message.check().map(|()| message),
            // The message, or a value in it, comes from a later version.
            Err(error) if error.is_data() => Ok(Self::Unknown),
            Err(error) => Err(TransferError::Encoding(error.to_string())),
        }
    }

    /// Checks the limits that the field types of a JSON message do not enforce.
    fn check(&self) -> Result<(), TransferError> {
        match self {
            Self::Hello(hello) => check_text(&hello.agent, MAX_TEXT_BYTES),
            Self::Goodbye { reason } => check_text(reason, MAX_TEXT_BYTES),
            Self::IdentityInUse { by: text } | Self::Turn { reason: text, .. } => {
                check_text(text, MAX_OUTCOME_TEXT_BYTES)
            }
            Self::Status(status) => check_status(status),
            Self::Overrides(overrides) => {
                require(overrides.labels.len() <= MAX_LABELS, "too many labels")?;
                overrides.hold.iter().try_for_each(|reason| check_text(reason, MAX_OUTCOME_TEXT_BYTES))
            }
            Self::Evidence { sha256 } => require(sha256.len() <= MAX_EVIDENCE, "too much evidence in one message"),
            Self::Revoked(signed) => require(signed.len() <= MAX_REVOCATIONS, "too many revocations in one message"),
            Self::Peers(peers) => {
                require(peers.len() <= MAX_EXCHANGED_PEERS, "too many peers")?;
                peers.iter().try_for_each(|record| check_addresses(&record.addresses))
            }
            Self::Meet { addresses, .. } => check_addresses(addresses),
            Self::Addresses { own, seen_at } => {
                check_text(seen_at, MAX_ADDRESS_BYTES)?;
                check_addresses(own)
            }
            _ => Ok(()),
        }
    }
}

fn check_handle(handle: u32) -> Result<u32, TransferError> {
    require(handle < MAX_SESSION_ARTIFACTS, "a handle is out of bounds").map(|()| handle)
}

fn check_text(text: &str, max_bytes: usize) -> Result<(), TransferError> {
    require(text.len() <= max_bytes, "a text is too long")
}

fn check_addresses(addresses: &[String]) -> Result<(), TransferError> {
    require(addresses.len() <= MAX_PEER_ADDRESSES, "too many addresses")?;
    addresses.iter().try_for_each(|address| check_text(address, MAX_ADDRESS_BYTES))
}

fn check_status(status: &NodeStatus) -> Result<(), TransferError> {
    require(status.labels.len() <= MAX_LABELS, "too many labels")?;
    require(status.products.len() <= MAX_REPORTED_PRODUCTS, "too many products")?;
    require(status.closed.len() <= MAX_CLOSED_GATES, "too many closed gates")?;
    require(status.products.values().all(|record| record.results.len() <= MAX_OFFERS), "too many results")?;
    let mut installs = status.products.values().filter_map(|record| record.last.as_ref());
    installs.try_for_each(|last| check_text(&last.text, MAX_OUTCOME_TEXT_BYTES))?;
    let mut faults = status.products.values().filter_map(|record| record.unhealthy.as_ref());
    faults.try_for_each(|fault| check_text(&fault.reason, MAX_OUTCOME_TEXT_BYTES))?;
    status.closed.iter().try_for_each(|ClosedGate { gate, reason, .. }| {
        let is_name = gate.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        require(is_name && (1..=MAX_GATE_BYTES).contains(&gate.len()), "a gate's name is not valid")?;
        check_text(reason, MAX_OUTCOME_TEXT_BYTES)
    })
}
