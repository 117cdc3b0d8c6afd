//! Measures how long neighbours take for a piece from a seed. All timeouts of super-seeding follow from that.
//!
//! Slow neighbours must not keep the uplink from fast ones.

use crate::transfer::fetch::tuning::Tuning;

/// Time that neighbours take for a piece, over all of them.
#[derive(Debug, Default)]
pub(super) struct SwarmPace {
    /// Time from revealing a piece to its last byte, for the fastest recent neighbour.
    fastest_ms: Option<u64>,
    /// Typical time from a request to the announcement of the piece: the lower quartile of the neighbours.
    usual_ms: Option<u64>,
}

/// Mean milliseconds from a request to the announcement of the piece, of one neighbour.
#[derive(Debug, Default)]
pub(super) struct ResponseTime(Option<u64>);

impl ResponseTime {
    /// Whether the neighbour has announced any piece.
    pub(super) fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Adds a measurement: the neighbour announced a piece `ms` after its request.
    pub(super) fn add(&mut self, ms: u64) {
        self.0 = Some(self.0.map_or(ms, |mean_ms| moving_mean(mean_ms, ms)));
    }
}

/// Moves a mean by one measurement.
fn moving_mean(mean_ms: u64, ms: u64) -> u64 {
    (mean_ms * (Tuning::MEAN_SAMPLES - 1) + ms).div_ceil(Tuning::MEAN_SAMPLES)
}

impl SwarmPace {
    /// Records that a piece was completely sent `took_ms` after it was revealed.
    pub(super) fn on_piece_sent(&mut self, took_ms: u64) {
        self.fastest_ms =
            Some(self.fastest_ms.map_or(took_ms, |fastest_ms| took_ms.min(moving_mean(fastest_ms, took_ms))));
    }

    /// Updates the typical time from all neighbours that got anything. It is their lower quartile, so a neighbour that
    /// pretends to be slow changes it little.
    pub(super) fn update<'a>(&mut self, responses: impl Iterator<Item = &'a ResponseTime>) {
        let mut times: Vec<u64> = responses.map(|response| response.0.unwrap_or(u64::MAX)).collect();
        times.sort_unstable();
        let usual_ms = times.get(times.len().saturating_sub(1) / 4).copied();
        self.usual_ms = usual_ms.filter(|ms| *ms != u64::MAX).or(self.usual_ms);
    }

    /// Whether the typical time is known.
    pub(super) fn is_known(&self) -> bool {
        self.usual_ms.is_some()
    }

    /// Whether a neighbour that takes `took_ms` for a piece, or has taken that long so far, counts as slow.
    pub(super) fn is_slow(&self, took_ms: u64) -> bool {
        took_ms > Tuning::REVEAL_MS
            && self.fastest_ms.is_some_and(|fastest_ms| took_ms > Tuning::SLOW_FACTOR * fastest_ms)
    }

    /// A timeout of `min_ms`, or longer if neighbours usually take long.
    pub(super) fn timeout_ms(&self, min_ms: u64) -> u64 {
        min_ms.max((Tuning::LATE_FACTOR * self.usual_ms.unwrap_or(0)).min(Tuning::MAX_TIMEOUT_MS))
    }
}
