//! Handles the transfer messages of neighbours: announcements, requests and refusals.

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::digest::Digest;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::{BlockRange, ControlMessage};

use super::transfer::ArtifactTransfer;
use super::tuning::Tuning;
use super::views::{FetchEvent, FetchOutcome};
use super::{PieceScheduler, announcement, push_intents};
use crate::io::SwarmEffect;

impl PieceScheduler {
    /// Handles a transfer message from a neighbour.
    pub fn on_control(&mut self, peer: &PeerId, message: ControlMessage, now_ms: u64) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        if !self.links.contains_key(peer) {
            return outcome;
        }
        match message {
            ControlMessage::Announce { handle, artifact, wants, have } => {
                if let Some(link) = self.links.get_mut(peer) {
                    link.handles.insert(handle, artifact);
                }
                self.on_announce(peer, artifact, wants, &have, now_ms, &mut outcome);
                self.request_from(peer, now_ms, &mut outcome);
            }
            ControlMessage::Have { handle, pieces } => {
                self.on_have(peer, handle, &pieces, now_ms, &mut outcome);
                self.request_from(peer, now_ms, &mut outcome);
            }
            ControlMessage::FetchIntent { handle, rank, pieces } => {
                self.on_fetch_intent(peer, handle, rank, &pieces, now_ms, &mut outcome);
            }
            ControlMessage::Forget { handle } => self.on_forget(peer, handle, now_ms, &mut outcome),
            ControlMessage::Request { handle, block } => {
                self.on_request(peer, handle, block, now_ms, &mut outcome);
                self.serve(now_ms, &mut outcome);
            }
            ControlMessage::Cancel { handle, block } => {
                if let Some(artifact) = self.links.get(peer).and_then(|link| link.handles.get(&handle)).copied() {
                    self.on_cancel(peer, &artifact, block, &mut outcome);
                    self.serve(now_ms, &mut outcome);
                }
            }
            ControlMessage::Busy { handle, block, retry_after_ms } => {
                self.on_busy(peer, handle, block, retry_after_ms, now_ms, &mut outcome);
                self.request_from_all(now_ms, &mut outcome);
            }
            // Other messages are not about pieces.
            _ => {}
        }
        self.refund_cancelled(outcome)
    }

    /// Announces a newly added artifact to the neighbours whose earlier announcements of it were ignored.
    pub(crate) fn announce(&mut self, artifact: &Digest) -> FetchOutcome {
        let mut outcome = FetchOutcome::default();
        let Some(transfer) = self.transfers.get(artifact).filter(|transfer| transfer.have.ones() > 0) else {
            return outcome;
        };
        for (peer, link) in &mut self.links {
            if link.handles.values().any(|other| other == artifact) && link.has_access(transfer) {
                link.announced.insert(*artifact);
                outcome.effects.push(announcement(peer, link, transfer));
            }
        }
        outcome
    }

    fn on_forget(&mut self, peer: &PeerId, handle: u32, now_ms: u64, outcome: &mut FetchOutcome) {
        let Some(artifact) = self.links.get_mut(peer).and_then(|link| link.handles.remove(&handle)) else { return };
        let Some(transfer) = self.transfers.get_mut(&artifact) else { return };
        // The shell counts the blocks that it expects in a session.
        for block in transfer.forget(peer) {
            let peer = peer.clone();
            let handle = transfer.handle;
            outcome.effects.push(SwarmEffect::Cancel { peer, handle, block });
        }
        for block in self.uploads.blocks_of(peer, &artifact) {
            self.on_cancel(peer, &artifact, block, outcome);
        }
        self.serve(now_ms, outcome);
    }

    fn on_busy(
        &mut self,
        peer: &PeerId,
        handle: u32,
        block: BlockRange,
        retry_after_ms: u32,
        now_ms: u64,
        outcome: &mut FetchOutcome,
    ) {
        let artifact = self.links.get(peer).and_then(|link| link.handles.get(&handle)).copied();
        let Some(transfer) = artifact.and_then(|artifact| self.transfers.get_mut(&artifact)) else { return };
        let is_suspect = retry_after_ms == 0 || transfer.is_on_parole(peer);
        let min_ms = if is_suspect { Tuning::BACKOFF_MS } else { 0 };
        let backoff_ms = u64::from(retry_after_ms).clamp(min_ms, Tuning::MAX_TIMEOUT_MS);
        // As in `on_forget`: the shell must stop expecting the refused block.
        if transfer.on_block_refused(peer, block, now_ms + backoff_ms) {
            let peer = peer.clone();
            let handle = transfer.handle;
            outcome.effects.push(SwarmEffect::Cancel { peer, handle, block });
        }
    }

    fn on_announce(
        &mut self,
        peer: &PeerId,
        artifact: Digest,
        wants: bool,
        have: &[u8],
        now_ms: u64,
        outcome: &mut FetchOutcome,
    ) {
        let Some(link) = self.links.get_mut(peer) else { return };
        let Some(transfer) = self.transfers.get_mut(&artifact).filter(|transfer| link.has_access(transfer)) else {
            return;
        };
        let Some(have) = Bitmap::from_bytes(have, transfer.manifest.piece_count()) else {
            let what = "announced a bitmap of the wrong length";
            outcome.events.push(FetchEvent::Misbehaved { peer: peer.clone(), what });
            return;
        };
        // A new neighbour knows nothing about this node, or only what it had long ago.
        let first = !transfer.peers.contains_key(peer);
        transfer.on_announce(peer, link.class, have, wants, now_ms);
        if link.announced.insert(artifact) || first {
            outcome.effects.push(announcement(peer, link, transfer));
        }
        if first {
            self.inherit_isolation(peer, &artifact);
        }
        self.reveal(&artifact, now_ms, outcome);
    }

    /// Marks a neighbour as isolated for the super-seeding of `artifact`, if it seemed to be connected only to this
    /// node during its last download. Other neighbours then do not wait for it to pass pieces on.
    fn inherit_isolation(&mut self, peer: &PeerId, artifact: &Digest) {
        let seedings = self.transfers.values().filter_map(|transfer| transfer.super_seeding.as_ref());
        let last = seedings.filter_map(|super_seeding| super_seeding.reach_of(peer)).max();
        let transfer =
            if last.is_some_and(|(_, only_here)| only_here) { self.transfers.get_mut(artifact) } else { None };
        if let Some(super_seeding) = transfer.and_then(|transfer| transfer.super_seeding.as_mut()) {
            super_seeding.mark_isolated(peer);
        }
    }

    fn on_have(&mut self, peer: &PeerId, handle: u32, pieces: &[u32], now_ms: u64, outcome: &mut FetchOutcome) {
        let Some(transfer) = self.checked_transfer(peer, handle, pieces, outcome) else { return };
        for piece in pieces {
            transfer.on_have(peer, *piece, now_ms);
        }
        let artifact = transfer.artifact;
        self.reveal(&artifact, now_ms, outcome);
    }

    fn on_fetch_intent(
        &mut self,
        peer: &PeerId,
        handle: u32,
        rank: u32,
        pieces: &[u32],
        now_ms: u64,
        outcome: &mut FetchOutcome,
    ) {
        let Some(transfer) = self.checked_transfer(peer, handle, pieces, outcome) else { return };
        for piece in pieces {
            transfer.on_fetch_intent(peer, rank, *piece, now_ms);
        }
        push_intents(transfer, now_ms, outcome);
    }

    /// The artifact that a neighbour refers to by `handle`. If the neighbour never announced that handle, reports
    /// misbehaviour in `outcome` and returns `None`.
    pub(super) fn artifact_of(&self, peer: &PeerId, handle: u32, outcome: &mut FetchOutcome) -> Option<Digest> {
        let artifact = self.links.get(peer)?.handles.get(&handle).copied();
        if artifact.is_none() {
            let what = "used a handle that it never announced";
            outcome.events.push(FetchEvent::Misbehaved { peer: peer.clone(), what });
        }
        artifact
    }

    /// The transfer of the artifact that a neighbour refers to by `handle`; `None` if there is no such transfer, or an
    /// index in `pieces` is out of range.
    fn checked_transfer(
        &mut self,
        peer: &PeerId,
        handle: u32,
        pieces: &[u32],
        outcome: &mut FetchOutcome,
    ) -> Option<&mut ArtifactTransfer> {
        let artifact = self.artifact_of(peer, handle, outcome)?;
        let transfer = self.transfers.get_mut(&artifact)?;
        if pieces.iter().any(|piece| transfer.manifest.index(*piece).is_none()) {
            let what = "named a piece that does not exist";
            outcome.events.push(FetchEvent::Misbehaved { peer: peer.clone(), what });
            return None;
        }
        Some(transfer)
    }
}
