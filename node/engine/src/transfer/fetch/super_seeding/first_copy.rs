//! Tracks initial seeding (the first complete upload of an artifact to the swarm), and decides when a seed may freely
//! send pieces again.
//!
//! The seed repeats no pieces while neighbours are about to finish without it. The seed helps if, at their pace so far,
//! the neighbours would need longer than initial seeding took. That happens if its uplink is faster than theirs, if
//! they came late, or if a peer that claims to hold everything sends nothing.

use crate::transfer::fetch::tuning::Tuning;

/// Timing of initial seeding (the first complete upload of an artifact to the swarm), and the neighbours' progress.
#[derive(Debug, Default)]
pub(super) struct InitialSeeding {
    began_ms: Option<u64>,
    ended_ms: Option<u64>,
    /// Number of piece announcements received from neighbours.
    announced: u64,
    allows_repeats: bool,
}

impl InitialSeeding {
    /// Records the start of initial seeding, when a piece is revealed or sent. Later calls have no effect.
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.began_ms.get_or_insert(now_ms);
    }

    /// Records the end of initial seeding: every piece has reached the swarm, from this node or earlier from other
    /// nodes.
    pub(super) fn end(&mut self, now_ms: u64) {
        self.begin(now_ms);
        self.ended_ms.get_or_insert(now_ms);
    }

    /// Records that a neighbour announced a piece.
    pub(super) fn on_have(&mut self) {
        self.announced += 1;
    }

    /// Decides again whether the seed may repeat pieces. `missing` is the number of pieces that neighbours still want.
    pub(super) fn update(&mut self, missing: u64, now_ms: u64) {
        let (Some(began_ms), Some(out_ms)) = (self.began_ms, self.ended_ms) else { return };
        let took_ms = out_ms.saturating_sub(began_ms).max(Tuning::REVEAL_MS);
        let elapsed_ms = now_ms.saturating_sub(began_ms);
        let left_ms = missing.saturating_mul(elapsed_ms) / self.announced.max(1);
        // The first announcements do not show the pace: pieces spread faster the more neighbours have them.
        let is_pace_known = elapsed_ms >= Tuning::REVEAL_MS;
        self.allows_repeats |= now_ms.saturating_sub(out_ms) >= took_ms || (is_pace_known && left_ms > took_ms);
    }

    /// Whether initial seeding is complete: every piece has reached the swarm at least once.
    pub(super) fn has_ended(&self) -> bool {
        self.ended_ms.is_some()
    }

    /// Whether the seed may send pieces that other peers already hold.
    pub(super) fn allows_repeats(&self) -> bool {
        self.allows_repeats
    }
}
