//! Throughput estimation, as an exponentially weighted moving average in bytes per second.

use super::tuning::Tuning;

/// A smoothed rate.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateEstimator {
    bytes_per_second: u64,
    /// A rise counts for more than a fall.
    rises_fast: bool,
    pending_bytes: u64,
    since_ms: Option<u64>,
    /// No bytes were expected for a part of the current sample, so the sample underestimates the rate.
    was_idle: bool,
}

impl RateEstimator {
    /// An estimator for a link whose window follows the estimate. It rises fast, or a fast link would stay slow.
    pub(crate) fn for_link() -> Self {
        Self { rises_fast: true, ..Self::default() }
    }

    /// Counts `bytes` at `now_ms`.
    pub(crate) fn add(&mut self, bytes: u64, now_ms: u64) {
        self.update(now_ms);
        self.pending_bytes += bytes;
    }

    /// Folds the pending bytes into the rate, if enough time has passed.
    pub(crate) fn update(&mut self, now_ms: u64) {
        let Some(since) = self.since_ms else {
            self.since_ms = Some(now_ms);
            return;
        };
        let elapsed_ms = now_ms.saturating_sub(since);
        if elapsed_ms < Tuning::RATE_SAMPLE_MS {
            return;
        }
        let sample = self.pending_bytes.saturating_mul(1_000) / elapsed_ms;
        let old = self.bytes_per_second;
        let min_ms = if self.rises_fast && sample > old { Tuning::RATE_HALF_LIFE_MS } else { 0 };
        let weight = elapsed_ms.clamp(min_ms, Tuning::RATE_HALF_LIFE_MS);
        // A sample with an idle time is only a lower bound. If it set the rate, the neighbour would get single requests
        // for ever.
        let is_unreliable = std::mem::take(&mut self.was_idle) && !(1..sample).contains(&old);
        self.bytes_per_second = if is_unreliable {
            old
        } else if old == 0 {
            sample
        } else {
            let old = u128::from(old) * u128::from(Tuning::RATE_HALF_LIFE_MS);
            let new = u128::from(sample) * u128::from(weight);
            u64::try_from((old + new) / u128::from(Tuning::RATE_HALF_LIFE_MS + weight)).unwrap_or(u64::MAX)
        };
        self.pending_bytes = 0;
        self.since_ms = Some(now_ms);
    }

    /// Leaves the last `idle_ms` out of the sample, because no bytes were expected then.
    pub(crate) fn resume(&mut self, idle_ms: u64, now_ms: u64) {
        self.was_idle = self.since_ms.is_some();
        self.since_ms = Some(self.since_ms.map_or(now_ms, |since_ms| (since_ms + idle_ms).min(now_ms)));
    }

    /// The rate, or 0 while nothing is known.
    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }
}
