//! Super-seeding state of one neighbour: the pieces revealed to it, the bytes sent to it, and its accepted requests.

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
    /// Time of the neighbour's first request for the piece; `None` if it has not requested the piece yet.
    pub(super) requested_ms: Option<u64>,
    /// Time at which a block of the piece was last sent, or else at which the piece was revealed.
    pub(super) active_ms: u64,
}

/// A piece that was sent, and that the neighbour has not announced yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnconfirmedPiece {
    pub(super) requested_ms: u64,
    pub(super) sent_ms: u64,
}

/// Whether a block that a seed agreed to send belongs to the first upload of its piece, or is a repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::transfer::fetch) enum SendKind {
    /// First upload: the piece is revealed to the neighbour, or no other neighbour has it.
    First,
    Repeat,
}

impl SendKind {
    /// Bytes of `block` that count as sent again: its length for a repeat, otherwise 0.
    pub(super) fn repeat_bytes(self, block: BlockRange) -> u64 {
        if self == Self::Repeat { u64::from(block.length) } else { 0 }
    }
}

/// A neighbour's connectivity: whether it can exchange pieces with peers other than this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerReach {
    Unknown,
    /// The neighbour seems to reach other peers: the last piece that it announced may have come from one of them.
    Connected,
    /// The neighbour seems to reach only this node: it got no piece from other peers for a while, or they waited in
    /// vain for its pieces. This node sends it every piece until it gets one from another peer.
    Isolated,
}

/// Super-seeding state of one connected neighbour.
#[derive(Debug)]
pub(super) struct SeedRecipient {
    /// Whether the neighbour wants pieces. Most other fields matter only while this is true.
    pub(super) wants: bool,
    /// Pieces that were announced to the neighbour.
    pub(super) visible: Bitmap,
    pub(super) open: BTreeMap<u32, RevealedPiece>,
    /// Whether the neighbour takes far longer than other neighbours to download a piece.
    pub(super) is_slow: bool,
    pub(super) unconfirmed: BTreeMap<u32, UnconfirmedPiece>,
    /// Time at which the neighbour last confirmed a piece from this node, by announcing it.
    pub(super) confirmed_ms: u64,
    pub(super) response: ResponseTime,
    /// Time at which the neighbour last announced a piece, or began to want pieces.
    pub(super) last_have_ms: u64,
    /// Time at which the neighbour last announced a piece that it got from another peer. Initially the time at which it
    /// began to want pieces.
    pub(super) peer_piece_ms: u64,
    pub(super) reach: PeerReach,
    pub(super) sent: SentBytes,
    /// Whether the neighbour has ever announced the whole artifact. If so, every block sent to it counts as a repeat.
    pub(super) had_all: bool,
    /// Blocks that this node agreed to send to the neighbour and has not sent yet.
    pub(super) due: BTreeMap<BlockRange, SendKind>,
    pub(super) position: u64,
}

impl SeedRecipient {
    /// Creates the state of a neighbour that wants nothing yet. `pieces` is the artifact's number of pieces.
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
            peer_piece_ms: 0,
            reach: PeerReach::Unknown,
            sent: SentBytes::default(),
            had_all: false,
            due: BTreeMap::new(),
            position: 0,
        }
    }

    /// Resets the state when the neighbour begins to want pieces.
    pub(super) fn begin(&mut self, position: u64, now_ms: u64) {
        self.wants = true;
        self.is_slow = false;
        self.position = position;
        self.confirmed_ms = now_ms;
        self.last_have_ms = now_ms;
        self.peer_piece_ms = now_ms;
        self.response = ResponseTime::default();
    }

    /// Whether the neighbour is assumed to have the piece `index`: all its bytes were sent or promised to the
    /// neighbour, or the neighbour once had the whole artifact.
    pub(super) fn got_piece(&self, manifest: &Manifest, index: PieceIndex) -> bool {
        self.had_all || self.bytes_of(manifest, index) >= u64::from(manifest.length_of(index))
    }

    /// Bytes of the piece `index` that were sent or promised to the neighbour.
    pub(super) fn bytes_of(&self, manifest: &Manifest, index: PieceIndex) -> u64 {
        let length = u64::from(manifest.length_of(index));
        let start = manifest.offset_of(index);
        let from = BlockRange { offset: start, length: 0 };
        let due = self.due.range(from..).take_while(|(block, _)| block.offset < start + length);
        self.sent.of(index) + due.map(|(block, _)| u64::from(block.length)).sum::<u64>()
    }

    /// Whether the bytes sent or promised to the neighbour amount to two copies of the artifact. One copy may be lost
    /// or corrupt, but hardly two, so the neighbour then gets no more data for being isolated or for having a piece
    /// revealed.
    pub(super) fn had_two_copies(&self, manifest: &Manifest) -> bool {
        self.bytes() >= 2 * manifest.length()
    }

    /// Total bytes of the artifact that were sent or promised to the neighbour.
    pub(super) fn bytes(&self) -> u64 {
        self.sent.total() + self.due.keys().map(|block| u64::from(block.length)).sum::<u64>()
    }
}
