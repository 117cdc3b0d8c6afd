//! A timer for delays of hours, by the wall clock.

use updraft_protocol::time::UtcTime;

/// A timer for delays of hours. It uses the wall clock, because the monotonic clock stops during a suspend, and a
/// laptop is suspended most of the day. Setting the clock back expires the timer, because the elapsed time is then
/// unknown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WallTimer {
    since: UtcTime,
    seconds: i64,
}

impl WallTimer {
    pub(crate) fn new(since: UtcTime, seconds: i64) -> Self {
        Self { since, seconds }
    }

    /// The time at which the timer expires; `None` if it has expired.
    pub(crate) fn until(self, now: UtcTime) -> Option<UtcTime> {
        let is_running = (0..self.seconds).contains(&now.seconds_since(self.since));
        is_running.then(|| self.since.plus_seconds(self.seconds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_expires_after_its_time_and_if_the_clock_is_set_back() {
        let since = UtcTime::from_unix(1_800_000_000);
        let pause = WallTimer::new(since, 3_600);
        let lasts = |seconds| pause.until(since.plus_seconds(seconds)).is_some();
        assert_eq!([-1, 0, 3_599, 3_600].map(lasts), [false, true, true, false]);
        assert_eq!(pause.until(since), Some(since.plus_seconds(3_600)));
    }
}
