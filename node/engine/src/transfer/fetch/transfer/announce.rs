//! Announcements of this node's pieces to neighbours.

use std::collections::BTreeSet;

use updraft_protocol::bitmap::Bitmap;
use updraft_protocol::manifest::PieceIndex;
use updraft_protocol::peer::PeerId;

use super::ArtifactTransfer;
use crate::transfer::fetch::tuning::Tuning;

impl ArtifactTransfer {
    /// The pieces of this node that are announced to `peer`. Super-seeding hides some pieces, except from a `peer` that
    /// this node may itself download from.
    pub(in crate::transfer::fetch) fn visible_to(&self, peer: &PeerId, is_seed: bool) -> Bitmap {
        let reveals = || is_seed || self.peers.get(peer).is_some_and(|state| !state.wants);
        let is_source = self.is_active() && reveals();
        match &self.super_seeding {
            Some(super_seeding) if !is_source => super_seeding.visible_to(peer, &self.have),
            _ => self.have.clone(),
        }
    }

    /// Queues the announcement of a verified `piece` to the neighbours that lack it, unless this node is super-seeding.
    /// Neighbours that may themselves be super-seeding are always notified, because they track how their pieces spread.
    pub(in crate::transfer::fetch) fn announce_piece(&mut self, piece: u32) {
        let reveals = self.super_seeding.as_ref().is_some_and(|super_seeding| !super_seeding.serves_all());
        for state in self.peers.values_mut() {
            let is_source = state.class.is_seed || !(state.wants || state.have.is_full());
            let lacks_it = !(reveals || state.have.is_full() || state.have.get(piece));
            if is_source || lacks_it {
                state.unannounced.push(piece);
            }
        }
    }

    /// Removes and returns the pieces that are queued for announcement to `peer`.
    pub(in crate::transfer::fetch) fn take_announcement_for(&mut self, peer: &PeerId, now_ms: u64) -> Vec<u32> {
        let Some(state) = self.peers.get_mut(peer).filter(|state| !state.unannounced.is_empty()) else {
            return Vec::new();
        };
        state.announced_ms = now_ms;
        std::mem::take(&mut state.unannounced)
    }

    /// Removes and returns the piece announcements that are due, as pairs of neighbour and pieces.
    pub(in crate::transfer::fetch) fn take_announcements(&mut self, now_ms: u64) -> Vec<(PeerId, Vec<u32>)> {
        let at_once = self.have.is_full();
        let elapsed_ms = now_ms.saturating_sub(self.start_ms);
        let interval_ms = (elapsed_ms / Tuning::ANNOUNCE_DIVISOR).min(Tuning::ANNOUNCE_INTERVAL_MS);
        let mut due = Vec::new();
        for (peer, state) in &mut self.peers {
            let is_time = at_once || now_ms.saturating_sub(state.announced_ms) >= interval_ms;
            if is_time && !state.unannounced.is_empty() {
                state.announced_ms = now_ms;
                due.push((peer.clone(), std::mem::take(&mut state.unannounced)));
            }
        }
        due
    }

    /// Removes and returns the fetch intents that are due. Each consists of the recipient (a neighbour at this site),
    /// the rank of the downloading node, and the pieces that it downloads.
    pub(in crate::transfer::fetch) fn take_fetch_intents(&mut self, now_ms: u64) -> Vec<(PeerId, u32, Vec<u32>)> {
        let site_fetches = &mut self.locality.site_fetches;
        if site_fetches.is_repeat_due(now_ms) {
            let far = self.peers.values().filter(|state| state.class.is_far());
            let in_flight = far.flat_map(|state| state.outstanding.keys());
            let pieces = in_flight.filter_map(|block| self.manifest.piece_at(block.offset)).map(PieceIndex::get);
            site_fetches.repeat(&pieces.collect::<BTreeSet<u32>>(), now_ms);
        }
        if site_fetches.is_queue_empty() {
            return Vec::new();
        }
        let mut due = Vec::new();
        for (peer, state) in self.peers.iter().filter(|(_, state)| state.class.is_near && state.wants) {
            let intents = site_fetches.intents_for(peer, |piece| state.have.get(piece));
            due.extend(intents.into_iter().map(|(rank, pieces)| (peer.clone(), rank, pieces)));
        }
        site_fetches.mark_sent();
        due
    }
}
