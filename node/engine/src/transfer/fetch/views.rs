//! The scheduler's output to the engine: effects, events, and the status of transfers and sessions.

use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;

use super::PieceScheduler;
use super::byte_counts::ByteCounts;
use crate::io::SwarmEffect;

/// Result of a call to the scheduler: effects for the network and events for the engine.
#[derive(Debug, Default)]
#[must_use]
pub struct FetchOutcome {
    pub effects: Vec<SwarmEffect>,
    pub events: Vec<FetchEvent>,
}

/// An event that the scheduler emits to the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchEvent {
    /// Every piece of a wanted artifact is verified.
    Complete(Digest),
    /// A neighbour broke the protocol.
    Misbehaved { peer: PeerId, what: &'static str },
    /// The store could not write a block, so fetching stopped.
    Stopped { artifact: Digest, reason: String },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferView {
    pub artifact: Digest,
    /// Verified bytes.
    pub bytes_done: u64,
    pub bytes_total: u64,
    /// Byte counts of the transfer, by source and by outcome.
    pub counts: ByteCounts,
    /// Current download rate.
    pub rate_bytes_per_second: u64,
    /// Number of neighbours that hold at least one piece.
    pub holders: usize,
    /// Whether the artifact is still being downloaded.
    pub active: bool,
    /// Whether the artifact is being downloaded, but no neighbour has sent anything for a while.
    pub is_silent: bool,
    /// The reason why fetching stopped, if it did.
    pub stopped: Option<String>,
}

/// Traffic statistics of the connection to one neighbour. Byte counts cover blocks only.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LinkView {
    pub rate_in_bytes_per_second: u64,
    pub rate_out_bytes_per_second: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Received bytes that became part of verified pieces.
    pub bytes_useful: u64,
    /// Received bytes that this node already had, or had meanwhile requested from another peer.
    pub bytes_duplicate: u64,
    /// Received bytes of pieces that failed verification. Another peer may have sent the corrupt block.
    pub bytes_rejected: u64,
    /// Received bytes that this node did not request. Not included in `bytes_in`.
    pub bytes_unsolicited: u64,
    /// The artifacts that the peer has, completely or in part.
    pub artifacts: Vec<PeerArtifact>,
}

/// A peer's progress with an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerArtifact {
    pub artifact: Digest,
    pub pieces_have: u32,
    pub pieces_total: u32,
}

impl PieceScheduler {
    pub fn view(&self, artifact: &Digest) -> Option<TransferView> {
        self.transfers.get(artifact).map(|transfer| TransferView {
            artifact: transfer.artifact,
            bytes_done: transfer.bytes_done(),
            bytes_total: transfer.manifest.length(),
            counts: transfer.bytes.counts,
            rate_bytes_per_second: transfer.rate_bytes_per_second(),
            holders: transfer.holders(),
            active: transfer.is_active(),
            is_silent: transfer.is_silent(),
            stopped: transfer.stopped.clone(),
        })
    }

    /// The status of every transfer.
    pub fn views(&self) -> Vec<TransferView> {
        self.transfers.keys().filter_map(|artifact| self.view(artifact)).collect()
    }

    /// Byte counts of all transfers together, including removed artifacts.
    pub fn totals(&self) -> ByteCounts {
        self.transfers.values().fold(self.removed, |sum, transfer| sum.plus(transfer.bytes.counts))
    }

    /// Traffic statistics of the connection to `peer`.
    pub(crate) fn link_view(&self, peer: &PeerId) -> LinkView {
        let Some(link) = self.links.get(peer) else { return LinkView::default() };
        LinkView {
            rate_in_bytes_per_second: link.rate_in.bytes_per_second(),
            rate_out_bytes_per_second: link.rate_out.bytes_per_second(),
            artifacts: self
                .transfers
                .values()
                .filter_map(|transfer| {
                    let have = &transfer.peers.get(peer)?.have;
                    let artifact = transfer.artifact;
                    Some(PeerArtifact { artifact, pieces_have: have.ones(), pieces_total: have.count() })
                })
                .collect(),
            ..link.view.clone()
        }
    }
}
