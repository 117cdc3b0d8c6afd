//! When a seed begins to send a second copy freely.
//!
//! While neighbours are about to finish without it the seed keeps out of their way. It helps those who, at their
//! pace so far, would need longer than the first copy took: its uplink is faster than theirs, they came late, or
//! whoever claims to hold everything brings nothing.

use crate::transfer::fetch::tuning::Tuning;

/// How the first copy went, and what neighbours made of it.
#[derive(Debug, Default)]
pub(super) struct FirstCopy {
    began_ms: Option<u64>,
    out_ms: Option<u64>,
    /// Pieces that neighbours announced.
    announced: u64,
    allows_repeats: bool,
}

impl FirstCopy {
    /// Something is revealed, or leaves.
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.began_ms.get_or_insert(now_ms);
    }

    /// The first copy is out: here, or by others before this node began.
    pub(super) fn mark_out(&mut self, now_ms: u64) {
        self.begin(now_ms);
        self.out_ms.get_or_insert(now_ms);
    }

    /// A neighbour announced a piece.
    pub(super) fn on_have(&mut self) {
        self.announced += 1;
    }

    /// Time passed; neighbours want so many pieces still.
    pub(super) fn update(&mut self, missing: u64, now_ms: u64) {
        let (Some(began_ms), Some(out_ms)) = (self.began_ms, self.out_ms) else { return };
        let took_ms = out_ms.saturating_sub(began_ms).max(Tuning::REVEAL_MS);
        let elapsed_ms = now_ms.saturating_sub(began_ms);
        let left_ms = missing.saturating_mul(elapsed_ms) / self.announced.max(1);
        // The first announcements say nothing about the pace: pieces spread faster the more neighbours have them.
        let is_pace_known = elapsed_ms >= Tuning::REVEAL_MS;
        self.allows_repeats |= now_ms.saturating_sub(out_ms) >= took_ms || (is_pace_known && left_ms > took_ms);
    }

    /// Whether the first copy has left.
    pub(super) fn has_ended(&self) -> bool {
        self.out_ms.is_some()
    }

    /// Whether neighbours may have again what others hold.
    pub(super) fn allows_repeats(&self) -> bool {
        self.allows_repeats
    }
}
