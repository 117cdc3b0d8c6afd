//! Pauses of hours.

use updraft_protocol::time::UtcTime;

/// A pause of hours, by the wall clock: the monotonic clock stands still while a machine sleeps, and a laptop sleeps most of
/// the day. A clock that is set back ends the pause, because nobody knows how much of it is over.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WallTimer {
    since: UtcTime,
    seconds: i64,
}

impl WallTimer {
    pub(crate) fn new(since: UtcTime, seconds: i64) -> Self {
        Self { since, seconds }
    }

    /// When it ends; `None` if it is over.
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
