//! Super-seeding state of one neighbour: revealed pieces, sent bytes, and granted blocks.

use std::collections::BTreeMap;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::{Manifest, PieceIndex};
use updraft_protocol::transfer::BlockRange;

use super::super::sent_bytes::SentBytes;
use super::pace::ResponseTime;

/// A piece that is revealed to a neighbour and not completely sent.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_field_names, reason = "times end with their unit")]
pub(super) struct RevealedPiece {
    pub(super) revealed_ms: u64,
    /// Time of the neighbour's first request for the piece.
    pub(super) requested_ms: Option<u64>,
    /// Time of the last block sent, or of the reveal.
    pub(super) active_ms: u64,
}

/// A piece that was sent, and that the neighbour has not announced yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnconfirmedPiece {
    pub(super) requested_ms: u64,
    pub(super) sent_ms: u64,
}

/// The kind of a granted block: part of the first copy, or a repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::transfer::fetch) enum SendKind {
    /// The piece is revealed, or no other neighbour has it.
    First,
    Repeat,
}

impl SendKind {
    /// Bytes of a block that are a repeat.
    pub(super) fn repeat_bytes(self, block: BlockRange) -> u64 {
        if self == Self::Repeat { u64::from(block.length) } else { 0 }
    }
}

/// Whether other peers can get a neighbour's pieces from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerReach {
    Unknown,
    /// Others reach this neighbour: the last piece that it announced may have come from one of them.
    Connected,
    /// Only this node seems to reach the neighbour. It got no piece from others for a while, or others waited in vain for
    /// its pieces. Until it gets a piece from others, this node sends it everything.
    Isolated,
}

/// Super-seeding state of one connected neighbour.
#[derive(Debug)]
pub(super) struct SeedRecipient {
    /// The neighbour wants pieces. Most other fields matter only then.
    pub(super) wants: bool,
    /// Pieces that were announced to the neighbour.
    pub(super) visible: Bitmap,
    pub(super) open: BTreeMap<u32, RevealedPiece>,
    /// The neighbour takes far longer for a piece than others.
    pub(super) is_slow: bool,
    pub(super) unconfirmed: BTreeMap<u32, UnconfirmedPiece>,
    /// Time at which the neighbour last announced an unconfirmed piece.
    pub(super) confirmed_ms: u64,
    pub(super) response: ResponseTime,
    /// Time at which the neighbour last announced a piece, or began to want pieces.
    pub(super) last_have_ms: u64,
    /// Time at which the neighbour last announced a piece from another peer, or began to want pieces.
    pub(super) reached_ms: u64,
    pub(super) reach: PeerReach,
    pub(super) sent: SentBytes,
    /// The neighbour once announced the whole artifact, so all its requests are repeats.
    pub(super) had_all: bool,
    /// Granted blocks that are still to be sent.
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

    /// Resets the state when the neighbour begins to want pieces.
    pub(super) fn begin(&mut self, position: u64, now_ms: u64) {
        (self.wants, self.is_slow, self.position) = (true, false, position);
        (self.confirmed_ms, self.last_have_ms, self.reached_ms) = (now_ms, now_ms, now_ms);
        self.response = ResponseTime::default();
    }

    /// Whether the bytes sent or granted to this neighbour add up to the whole piece.
    pub(super) fn got_piece(&self, manifest: &Manifest, index: PieceIndex) -> bool {
        self.had_all || self.bytes_of(manifest, index) >= u64::from(manifest.length_of(index))
    }

    /// Bytes of a piece that were sent or granted to the neighbour.
    pub(super) fn bytes_of(&self, manifest: &Manifest, index: PieceIndex) -> u64 {
        let length = u64::from(manifest.length_of(index));
        let start = manifest.offset_of(index);
        let from = BlockRange { offset: start, length: 0 };
        let due = self.due.range(from..).take_while(|(block, _)| block.offset < start + length);
        self.sent.of(index) + due.map(|(block, _)| u64::from(block.length)).sum::<u64>()
    }

    /// Whether the neighbour got two copies' worth of bytes. Then neither a reveal nor isolation is a reason for more:
    /// one copy may be lost or corrupt, but hardly two.
    pub(super) fn had_two_copies(&self, manifest: &Manifest) -> bool {
        self.bytes() >= 2 * manifest.length()
    }

    /// All bytes that were sent or granted to the neighbour.
    pub(super) fn bytes(&self) -> u64 {
        self.sent.total() + self.due.keys().map(|block| u64::from(block.length)).sum::<u64>()
    }
}
