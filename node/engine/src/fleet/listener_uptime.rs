//! The time since which a seed has been able to receive reports.
//!
//! A node that does not report is counted as failed only for the time in which the seed was running and connected.

use updraft_protocol::time::UtcTime;

use crate::io::Now;

#[derive(Debug, Default)]
pub(crate) struct ListenerUptime {
    since: Option<UtcTime>,
    last: Option<Now>,
}

impl ListenerUptime {
    /// Updates the time since which the seed has been connected to some node without a break. Called regularly.
    pub(crate) fn update(&mut self, has_sessions: bool, now: Now) {
        let is_continuous = self.last.is_some_and(|last| now.is_continuous(last));
        self.last = Some(now);
        let since = if is_continuous { self.since } else { None };
        self.since = match since {
            _ if !has_sessions => None,
            Some(since) => Some(since),
            None => Some(now.wall),
        };
    }

    /// Notes a planned gap between two updates, which is no break.
    pub(crate) fn skip(&mut self, gap_ms: u64) {
        self.last = self.last.map(|last| last.plus_ms(gap_ms));
    }

    /// The time since which the seed has been able to receive reports without a break; `None` if it cannot receive any
    /// now.
    pub(crate) fn since(&self) -> Option<UtcTime> {
        self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(wall_s: i64, mono_s: u64) -> Now {
        Now { wall: UtcTime::from_unix(1_800_000_000 + wall_s), mono_ms: mono_s * 1_000 }
    }

    fn listening(samples: &[(bool, i64, u64)]) -> Option<i64> {
        let mut uptime = ListenerUptime::default();
        for (has_sessions, wall_s, mono_s) in samples {
            uptime.update(*has_sessions, now(*wall_s, *mono_s));
        }
        uptime.since().map(|since| since.unix() - 1_800_000_000)
    }

    #[test]
    fn a_seed_listens_from_its_first_session_on() {
        assert_eq!(listening(&[(false, 0, 0), (false, 2, 2)]), None);
        assert_eq!(listening(&[(false, 0, 0), (true, 2, 2), (true, 4, 4), (true, 6, 6)]), Some(2));
    }

    #[test]
    fn a_seed_that_was_cut_off_begins_anew() {
        assert_eq!(listening(&[(true, 0, 0), (false, 2, 2), (true, 4, 4), (true, 6, 6)]), Some(4));
    }

    #[test]
    fn a_machine_that_slept_and_a_process_that_stood_still_received_nothing() {
        assert_eq!(listening(&[(true, 0, 0), (true, 3_600, 2), (true, 3_602, 4)]), Some(3_600));
        assert_eq!(listening(&[(true, 0, 0), (true, 3_600, 3_600), (true, 3_602, 3_602)]), Some(3_600));
    }

    #[test]
    fn setting_the_clock_makes_no_node_silent() {
        assert_eq!(listening(&[(true, 0, 0), (true, 86_400, 2)]), Some(86_400));
        assert_eq!(listening(&[(true, 86_400, 0), (true, 0, 2)]), Some(0));
        assert_eq!(listening(&[(true, 0, 0), (true, 1, 2)]), Some(0), "a second is nothing");
    }
}
