//! How long neighbours take for a piece that a seed sends them. All waiting times of a seed follow from that.
//!
//! Slow neighbours must not keep the uplink from fast ones.

use crate::transfer::fetch::tuning::Tuning;

/// How long neighbours take, all together.
#[derive(Debug, Default)]
pub(super) struct SwarmPace {
    /// From revealing a piece to its last byte, for the quickest neighbour of late.
    fastest_ms: Option<u64>,
    /// From a request to the announcement of the piece, for most neighbours.
    usual_ms: Option<u64>,
}

/// Mean milliseconds from a request to the announcement of the piece, of one neighbour.
#[derive(Debug, Default)]
pub(super) struct ResponseTime(Option<u64>);

impl ResponseTime {
    /// Whether it announced any.
    pub(super) fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// It announced a piece so long after its request.
    pub(super) fn add(&mut self, ms: u64) {
        self.0 = Some(self.0.map_or(ms, |mean_ms| moving_mean(mean_ms, ms)));
    }
}

/// Moves a mean by one measurement.
fn moving_mean(mean_ms: u64, ms: u64) -> u64 {
    (mean_ms * (Tuning::MEAN_SAMPLES - 1) + ms).div_ceil(Tuning::MEAN_SAMPLES)
}

impl SwarmPace {
    /// A piece was sent so long after it was revealed.
    pub(super) fn delivered(&mut self, took_ms: u64) {
        self.fastest_ms =
            Some(self.fastest_ms.map_or(took_ms, |fastest_ms| took_ms.min(moving_mean(fastest_ms, took_ms))));
    }

    /// Looks at all neighbours that got anything. What a quarter of them takes at most is usual: one that pretends to
    /// be slow changes it little.
    pub(super) fn update<'a>(&mut self, responses: impl Iterator<Item = &'a ResponseTime>) {
        let mut times: Vec<u64> = responses.map(|response| response.0.unwrap_or(u64::MAX)).collect();
        times.sort_unstable();
        let usual_ms = times.get(times.len().saturating_sub(1) / 4).copied();
        self.usual_ms = usual_ms.filter(|ms| *ms != u64::MAX).or(self.usual_ms);
    }

    /// Whether it is known how long neighbours take.
    pub(super) fn is_known(&self) -> bool {
        self.usual_ms.is_some()
    }

    /// Whether a neighbour is slow that takes so long for a piece, or took so long until now.
    pub(super) fn is_slow(&self, took_ms: u64) -> bool {
        took_ms > Tuning::REVEAL_MS
            && self.fastest_ms.is_some_and(|fastest_ms| took_ms > Tuning::SLOW_FACTOR * fastest_ms)
    }

    /// How long to wait for something: `least_ms`, or longer if neighbours usually take long.
    pub(super) fn timeout_ms(&self, min_ms: u64) -> u64 {
        min_ms.max((Tuning::LATE_FACTOR * self.usual_ms.unwrap_or(0)).min(Tuning::MAX_TIMEOUT_MS))
    }
}
