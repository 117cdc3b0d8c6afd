//! Decides when a seed begins to send repeats freely.
//!
//! The seed sends no repeats while neighbours are about to finish without it. It helps if, at their pace so far, they
//! would need longer than the first copy took: its uplink is faster than theirs, they came late, or a peer that claims
//! to hold everything sends nothing.

use crate::transfer::fetch::tuning::Tuning;

/// Timing of the first copy, and the neighbours' progress with it.
#[derive(Debug, Default)]
pub(super) struct InitialSeeding {
    began_ms: Option<u64>,
    ended_ms: Option<u64>,
    /// Number of pieces that neighbours announced.
    announced: u64,
    allows_repeats: bool,
}

impl InitialSeeding {
    /// Records that a piece is revealed or sent.
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.began_ms.get_or_insert(now_ms);
    }

    /// Records that the first copy is out, from this node or from others before this node began.
    pub(super) fn end(&mut self, now_ms: u64) {
        self.begin(now_ms);
        self.ended_ms.get_or_insert(now_ms);
    }

    /// Records that a neighbour announced a piece.
    pub(super) fn on_have(&mut self) {
        self.announced += 1;
    }

    /// Advances time. Neighbours still want `missing` pieces.
    pub(super) fn update(&mut self, missing: u64, now_ms: u64) {
        let (Some(began_ms), Some(out_ms)) = (self.began_ms, self.ended_ms) else { return };
        let took_ms = out_ms.saturating_sub(began_ms).max(Tuning::REVEAL_MS);
        let elapsed_ms = now_ms.saturating_sub(began_ms);
        let left_ms = missing.saturating_mul(elapsed_ms) / self.announced.max(1);
        // The first announcements do not show the pace: pieces spread faster the more neighbours have them.
        let is_pace_known = elapsed_ms >= Tuning::REVEAL_MS;
        self.allows_repeats |= now_ms.saturating_sub(out_ms) >= took_ms || (is_pace_known && left_ms > took_ms);
    }

    /// Whether the first copy is out.
    pub(super) fn has_ended(&self) -> bool {
        self.ended_ms.is_some()
    }

    /// Whether neighbours may get pieces that other peers already hold.
    pub(super) fn allows_repeats(&self) -> bool {
        self.allows_repeats
    }
}
