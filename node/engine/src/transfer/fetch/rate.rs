//! Throughput estimation, as an exponentially weighted moving average in bytes per second.

use super::tuning::Tuning;

/// Estimates throughput in bytes per second, as a moving average.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateEstimator {
    bytes_per_second: u64,
    /// Whether a sample above the estimate weighs more than a sample below it.
    rises_fast: bool,
    pending_bytes: u64,
    since_ms: Option<u64>,
    /// Whether no bytes were expected during part of the current sample. Such a sample underestimates the rate.
    was_idle: bool,
}

impl RateEstimator {
    /// Creates an estimator for sizing a link's window (its bytes in flight). The estimate rises quickly, because a
    /// window that is too small would keep a fast link slow.
    pub(crate) fn for_link() -> Self {
        Self { rises_fast: true, ..Self::default() }
    }

    /// Records that `bytes` were transferred at `now_ms`.
    pub(crate) fn add(&mut self, bytes: u64, now_ms: u64) {
        self.update(now_ms);
        self.pending_bytes += bytes;
    }

    /// Updates the estimate from the bytes recorded since the last update, if a whole sample period has passed.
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

    /// Resumes measuring after a pause of `idle_ms`, in which no bytes were expected. The pause is left out of the
    /// current sample.
    pub(crate) fn resume(&mut self, idle_ms: u64, now_ms: u64) {
        self.was_idle = self.since_ms.is_some();
        self.since_ms = Some(self.since_ms.map_or(now_ms, |since_ms| (since_ms + idle_ms).min(now_ms)));
    }

    /// The estimated rate; 0 before the first sample.
    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }
}
