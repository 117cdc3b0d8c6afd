//! Measures how long neighbours take to download a piece from this seed. All timeouts of super-seeding are derived from
//! these times.
//!
//! The timeouts keep slow neighbours from occupying the uplink while fast neighbours wait.

use crate::transfer::fetch::tuning::Tuning;

/// Statistics, over all neighbours, of the time to download one piece from this seed.
#[derive(Debug, Default)]
pub(super) struct SwarmPace {
    /// Time from revealing a piece to sending its last byte, for the fastest recent neighbour. `None` before the first
    /// piece.
    fastest_ms: Option<u64>,
    /// Typical time (lower quartile) from a neighbour's request for a piece to its announcement of that piece. `None`
    /// until measured.
    usual_ms: Option<u64>,
}

/// One neighbour's mean time from requesting a piece to announcing it, in milliseconds. `None` until measured.
#[derive(Debug, Default)]
pub(super) struct ResponseTime(Option<u64>);

impl ResponseTime {
    /// Whether a time was measured, which needs the neighbour to have announced a piece.
    pub(super) fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Adds a measurement: the neighbour announced a piece `ms` after its request.
    pub(super) fn add(&mut self, ms: u64) {
        self.0 = Some(self.0.map_or(ms, |mean_ms| moving_mean(mean_ms, ms)));
    }
}

/// Returns the moving mean `mean_ms`, updated with the new measurement `ms`.
fn moving_mean(mean_ms: u64, ms: u64) -> u64 {
    (mean_ms * (Tuning::MEAN_SAMPLES - 1) + ms).div_ceil(Tuning::MEAN_SAMPLES)
}

impl SwarmPace {
    /// Records that a piece was completely sent `took_ms` after it was revealed.
    pub(super) fn on_piece_sent(&mut self, took_ms: u64) {
        self.fastest_ms =
            Some(self.fastest_ms.map_or(took_ms, |fastest_ms| took_ms.min(moving_mean(fastest_ms, took_ms))));
    }

    /// Updates the typical download time of a piece from the neighbours' response times. Takes the lower quartile, so
    /// that a neighbour that pretends to be slow has little influence.
    pub(super) fn update<'a>(&mut self, responses: impl Iterator<Item = &'a ResponseTime>) {
        let mut times: Vec<u64> = responses.map(|response| response.0.unwrap_or(u64::MAX)).collect();
        times.sort_unstable();
        let usual_ms = times.get(times.len().saturating_sub(1) / 4).copied();
        self.usual_ms = usual_ms.filter(|ms| *ms != u64::MAX).or(self.usual_ms);
    }

    /// Whether the typical download time of a piece has been measured.
    pub(super) fn is_known(&self) -> bool {
        self.usual_ms.is_some()
    }

    /// Whether a neighbour that takes `took_ms` for a piece, or has taken that long so far, counts as slow.
    pub(super) fn is_slow(&self, took_ms: u64) -> bool {
        took_ms > Tuning::REVEAL_MS
            && self.fastest_ms.is_some_and(|fastest_ms| took_ms > Tuning::SLOW_FACTOR * fastest_ms)
    }

    /// Returns a timeout of at least `min_ms`, which grows with the time that neighbours typically need for a piece.
    pub(super) fn timeout_ms(&self, min_ms: u64) -> u64 {
        min_ms.max((Tuning::LATE_FACTOR * self.usual_ms.unwrap_or(0)).min(Tuning::MAX_TIMEOUT_MS))
    }
}
