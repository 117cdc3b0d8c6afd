//! What was revealed to one neighbour, what was sent to it, and what it is to get still.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::transfer::BlockRange;

use super::super::sent_bytes::SentBytes;
use super::pace::ResponseTime;

/// A piece that is revealed to a neighbour, and of which something is still to be sent.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_field_names, reason = "times end with their unit")]
pub(super) struct RevealedPiece {
    pub(super) made_ms: u64,
    /// When the neighbour first requested something of it.
    pub(super) requested_ms: Option<u64>,
    /// When something of it was last sent, or when it was revealed.
    pub(super) since_ms: u64,
}

/// A piece that was sent, and that the neighbour has not announced yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnconfirmedPiece {
    pub(super) requested_ms: u64,
    pub(super) sent_ms: u64,
}

/// Why a block is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::transfer::fetch) enum SendKind {
    /// It is revealed, or nobody else has it.
    First,
    Repeat,
}

impl SendKind {
    /// Bytes of a block that are a repeat.
    pub(super) fn repeated(self, block: BlockRange) -> u64 {
        if self == Self::Repeat { u64::from(block.length) } else { 0 }
    }
}

/// Whether others can get from a neighbour what it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerReach {
    Unknown,
    /// Others reach this neighbour: the last piece that it announced may have come from one of them.
    Others,
    /// Only this node seems to reach the neighbour. It got no piece from others for a while, or others waited in vain for
    /// its pieces. Until it gets a piece from others, this node sends it everything.
    Isolated,
}

/// One neighbour, as long as it is connected.
#[derive(Debug)]
pub(super) struct SeedRecipient {
    /// It wants pieces. Most of the rest matters only then.
    pub(super) wants: bool,
    /// Pieces that it was told of.
    pub(super) visible: Bitmap,
    pub(super) open: BTreeMap<u32, RevealedPiece>,
    /// It takes far longer for a piece than others.
    pub(super) is_slow: bool,
    pub(super) unconfirmed: BTreeMap<u32, UnconfirmedPiece>,
    /// When it last announced one of these.
    pub(super) confirmed_ms: u64,
    pub(super) response: ResponseTime,
    /// When it last announced a piece, or began to want.
    pub(super) last_have_ms: u64,
    /// When it last announced a piece that it did not get here, or began to want.
    pub(super) reached_ms: u64,
    pub(super) reach: PeerReach,
    pub(super) sent: SentBytes,
    /// It announced once that it has everything. All that it requests is a repeat.
    pub(super) had_all: bool,
    /// Blocks that it is to get still.
    pub(super) due: BTreeMap<BlockRange, SendKind>,
    pub(super) position: u64,
}

impl SeedRecipient {
    /// A neighbour that wants nothing yet.
    pub(super) fn new(pieces: u32) -> Self {
        Self {
            wants: false,
            visible: Bitmap::empty(pieces),
            open: BTreeMap::new(),
            is_slow: false,
            unconfirmed: BTreeMap::new(),
            confirmed_ms: 0,
            response: ResponseTime::default(),
            last_have_ms: 0,
            reached_ms: 0,
            reach: PeerReach::Unknown,
            sent: SentBytes::default(),
            had_all: false,
            due: BTreeMap::new(),
            position: 0,
        }
    }

    /// It begins to want pieces.
    pub(super) fn begin(&mut self, position: u64, now_ms: u64) {
        (self.wants, self.is_slow, self.position) = (true, false, position);
        (self.confirmed_ms, self.last_have_ms, self.reached_ms) = (now_ms, now_ms, now_ms);
        self.response = ResponseTime::default();
    }

    /// Whether as many bytes of a piece as it has were sent to this neighbour, or are about to be.
    pub(super) fn had(&self, manifest: &Manifest, index: PieceIndex) -> bool {
        self.had_all || self.bytes_of(manifest, index) >= u64::from(manifest.length_of(index))
    }

    /// Bytes of a piece that were sent to it, or are about to be.
    pub(super) fn bytes_of(&self, manifest: &Manifest, index: PieceIndex) -> u64 {
        let length = u64::from(manifest.length_of(index));
        let start = manifest.offset_of(index);
        let from = BlockRange { offset: start, length: 0 };
        let due = self.due.range(from..).take_while(|(block, _)| block.offset < start + length);
        self.sent.of(index) + due.map(|(block, _)| u64::from(block.length)).sum::<u64>()
    }

    /// Whether it had so much that neither a revealed piece nor being cut off is a reason for more: one copy may be lost or
    /// wrong, but hardly two.
    pub(super) fn had_two_copies(&self, manifest: &Manifest) -> bool {
        self.bytes() >= 2 * manifest.length()
    }

    /// All bytes that were sent to it, or are about to be.
    pub(super) fn bytes(&self) -> u64 {
        self.sent.total() + self.due.keys().map(|block| u64::from(block.length)).sum::<u64>()
    }
}
