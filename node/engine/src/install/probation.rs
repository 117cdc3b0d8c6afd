//! The probation of a new release: for some time its health is checked again and again.
//!
//! The release passes if the last checks after that time succeed. It fails if the release was never healthy in that time, or
//! became unhealthy. After a restart of the node, the release has the full time again to become healthy, because
//! the machine may have restarted too. Only time in which the node was watching counts: not sleep, not a stopped
//! node, not a changed clock.

use crate::io::HealthPolicy;

/// Most milliseconds that count between two calls. If more passed, nobody was watching.
const MAX_STEP_MS: u64 = 5_000;
/// Milliseconds after its deadline at which a check that is not answered counts as failed.
pub(super) const WATCHDOG_MS: u64 = 15_000;
/// Milliseconds of probation between two journal lines. After a crash, at most this much is repeated.
const JOURNAL_MS: u64 = 5_000;

/// The next action in a probation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProbationStatus {
    /// Nothing to do now.
    Wait,
    /// Run the check with this number.
    Check(u32),
    /// The release proved itself.
    Passed,
    Failed(String),
}

#[derive(Debug, Clone, Copy)]
struct PendingCheck {
    at_ms: u64,
    after_the_end: bool,
}

/// A probation that is under way.
#[derive(Debug, Clone)]
pub(super) struct Probation {
    health: HealthPolicy,
    remaining_ms: u64,
    /// Time that is left to become healthy in.
    startup_ms: u64,
    overtime_ms: u64,
    seen_ms: u64,
    journalled_ms: u64,
    number: u32,
    pending: Option<PendingCheck>,
    next_ms: u64,
    successes: u32,
    failures: u32,
    was_healthy: bool,
    confirmed: bool,
    last_failure: Option<String>,
}

impl Probation {
    /// Begins a probation, or continues one of an earlier run of the node.
    pub(super) fn new(health: HealthPolicy, left_ms: Option<u64>, now_ms: u64) -> Self {
        // After a restart, the release needs enough time to become healthy again.
        let row_ms = health.interval_ms.saturating_mul(u64::from(health.successes)).saturating_add(health.timeout_ms);
        let remaining_ms = left_ms.map_or(health.probation_ms, |left| left.max(row_ms).min(health.probation_ms));
        Self {
            startup_ms: health.probation_ms,
            health,
            remaining_ms,
            overtime_ms: 0,
            seen_ms: now_ms,
            journalled_ms: remaining_ms,
            number: 0,
            pending: None,
            next_ms: now_ms,
            successes: 0,
            failures: 0,
            was_healthy: false,
            confirmed: false,
            last_failure: None,
        }
    }

    pub(super) fn remaining_ms(&self) -> u64 {
        self.remaining_ms
    }

    pub(super) fn health(&self) -> &HealthPolicy {
        &self.health
    }

    /// Whether the remaining time is due for the journal. If so, it counts as written.
    pub(super) fn is_journal_due(&mut self) -> bool {
        let due = self.journalled_ms.saturating_sub(self.remaining_ms) >= JOURNAL_MS;
        if due {
            self.journalled_ms = self.remaining_ms;
        }
        due
    }

    /// Records the result of the check with this number.
    pub(super) fn record(&mut self, number: u32, result: Result<(), String>) {
        let Some(pending) = self.pending.filter(|_| number == self.number) else { return };
        self.pending = None;
        match result {
            Ok(()) => {
                self.successes += 1;
                self.failures = 0;
                self.confirmed |= pending.after_the_end;
                self.was_healthy |= self.successes >= self.health.successes;
            }
            Err(reason) => {
                self.successes = 0;
                self.failures += 1;
                self.confirmed = false;
                self.last_failure = Some(reason);
            }
        }
    }

    /// Advances the time, and returns the next action.
    pub(super) fn poll(&mut self, now_ms: u64) -> ProbationStatus {
        let step_ms = now_ms.saturating_sub(self.seen_ms).min(MAX_STEP_MS);
        self.seen_ms = self.seen_ms.max(now_ms);
        if self.was_healthy {
            self.overtime_ms = self.overtime_ms.saturating_add(step_ms.saturating_sub(self.remaining_ms));
        }
        self.startup_ms = self.startup_ms.saturating_sub(step_ms);
        self.remaining_ms = self.remaining_ms.saturating_sub(step_ms);
        if let Some(pending) = self.pending {
            let timeout_ms = self.health.timeout_ms.saturating_add(WATCHDOG_MS);
            if now_ms.saturating_sub(pending.at_ms) < timeout_ms {
                return ProbationStatus::Wait;
            }
            self.record(self.number, Err("the health check did not end".to_owned()));
        }
        if let Some(verdict) = self.verdict() {
            return verdict;
        }
        let after_the_end = self.remaining_ms == 0;
        // The final check runs at once.
        let at_once = after_the_end && self.failures == 0 && !self.confirmed;
        if now_ms < self.next_ms && !at_once {
            return ProbationStatus::Wait;
        }
        self.number = self.number.wrapping_add(1);
        self.pending = Some(PendingCheck { at_ms: now_ms, after_the_end });
        self.next_ms = now_ms.saturating_add(self.health.interval_ms);
        ProbationStatus::Check(self.number)
    }

    fn verdict(&self) -> Option<ProbationStatus> {
        let why = || self.last_failure.clone().unwrap_or_else(|| "no health check succeeded".to_owned());
        if self.was_healthy && self.failures >= self.health.failures {
            return Some(ProbationStatus::Failed(why()));
        }
        if self.remaining_ms > 0 {
            return None;
        }
        if !self.was_healthy && self.startup_ms > 0 {
            return None;
        }
        if !self.was_healthy {
            let seconds = self.health.probation_ms.div_ceil(1_000);
            return Some(ProbationStatus::Failed(format!("it was not healthy within {seconds} s: {}", why())));
        }
        if self.confirmed && self.successes >= self.health.successes {
            return Some(ProbationStatus::Passed);
        }
        let rows = u64::from(self.health.successes) + u64::from(self.health.failures);
        let round_ms = self.health.interval_ms.saturating_add(self.health.timeout_ms).saturating_add(WATCHDOG_MS);
        (self.overtime_ms > rows.saturating_mul(round_ms))
            .then(|| ProbationStatus::Failed(format!("its health kept changing: {}", why())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::HealthProbe;

    fn health() -> HealthPolicy {
        HealthPolicy {
            check: HealthProbe::Unit("app.service".to_owned()),
            interval_ms: 1_000,
            timeout_ms: 500,
            successes: 2,
            failures: 2,
            probation_ms: 10_000,
        }
    }

    /// Runs a probation in steps of 100 ms; `check` says how each check ends, by its time.
    fn run(
        mut probation: Probation,
        from_ms: u64,
        check: impl Fn(u64) -> Result<(), String>,
    ) -> (u64, ProbationStatus) {
        let mut now_ms = from_ms;
        loop {
            match probation.poll(now_ms) {
                ProbationStatus::Wait => {}
                ProbationStatus::Check(number) => probation.record(number, check(now_ms)),
                end => return (now_ms - from_ms, end),
            }
            now_ms += 100;
            assert!(now_ms < from_ms + 1_000_000, "it never ends");
        }
    }

    fn ill() -> Result<(), String> {
        Err("it answered 500".to_owned())
    }

    #[test]
    fn a_healthy_release_passes_when_its_time_is_over_and_not_before() {
        let (took_ms, end) = run(Probation::new(health(), None, 7), 7, |_| Ok(()));
        assert_eq!(end, ProbationStatus::Passed);
        assert!((10_000..10_300).contains(&took_ms), "{took_ms}");
    }

    #[test]
    fn a_release_may_take_its_time_to_start() {
        let (_, end) = run(Probation::new(health(), None, 0), 0, |now| if now < 6_000 { ill() } else { Ok(()) });
        assert_eq!(end, ProbationStatus::Passed);
    }

    #[test]
    fn a_release_that_never_gets_healthy_fails_at_the_end() {
        let (took_ms, end) = run(Probation::new(health(), None, 0), 0, |_| ill());
        assert_eq!(end, ProbationStatus::Failed("it was not healthy within 10 s: it answered 500".to_owned()));
        assert!(took_ms <= 10_200, "{took_ms}");
    }

    #[test]
    fn a_release_that_falls_ill_fails_at_once_and_a_hiccup_is_forgiven() {
        let (took_ms, end) = run(Probation::new(health(), None, 0), 0, |now| if now < 4_000 { Ok(()) } else { ill() });
        assert_eq!(end, ProbationStatus::Failed("it answered 500".to_owned()));
        assert!(took_ms < 6_000, "{took_ms}");
        let hiccup = |now| if (4_000..5_000).contains(&now) { ill() } else { Ok(()) };
        assert_eq!(run(Probation::new(health(), None, 0), 0, hiccup).1, ProbationStatus::Passed);
    }

    #[test]
    fn a_release_whose_health_keeps_changing_does_not_stay_on_probation_for_ever() {
        let flapping = |now: u64| if now < 3_000 || (now / 1_000).is_multiple_of(2) { Ok(()) } else { ill() };
        let (took_ms, end) = run(Probation::new(health(), None, 0), 0, flapping);
        assert!(matches!(end, ProbationStatus::Failed(_)), "{end:?}");
        assert!(took_ms < 200_000, "{took_ms}");
    }

    #[test]
    fn a_jump_of_the_clock_is_no_time_that_anybody_watched() {
        let mut probation = Probation::new(health(), None, 0);
        assert_eq!(probation.poll(0), ProbationStatus::Check(1));
        probation.record(1, Ok(()));
        assert_eq!(probation.poll(1_000_000_000), ProbationStatus::Check(2));
        probation.record(2, Ok(()));
        assert_eq!(probation.poll(1_000_000_000), ProbationStatus::Wait);
        assert_eq!(probation.remaining_ms(), 5_000);
        // Backwards it waits no longer than it would have.
        assert_eq!(probation.poll(0), ProbationStatus::Wait);
        assert_eq!(probation.remaining_ms(), 5_000);
    }

    #[test]
    fn what_is_left_after_a_restart_is_enough_to_become_healthy_in() {
        let probation = Probation::new(health(), Some(1), 0);
        assert_eq!(probation.remaining_ms(), 2_500);
        assert_eq!(run(probation, 0, |_| Ok(())).1, ProbationStatus::Passed);
        assert_eq!(Probation::new(health(), Some(u64::MAX), 0).remaining_ms(), 10_000);
    }

    #[test]
    fn what_goes_on_after_a_restart_has_its_time_to_become_healthy_in() {
        let left = || Probation::new(health(), Some(1_000), 0);
        let (took_ms, end) = run(left(), 0, |now| if now < 7_000 { ill() } else { Ok(()) });
        assert_eq!(end, ProbationStatus::Passed);
        assert!((8_000..9_500).contains(&took_ms), "{took_ms}");
        let (took_ms, end) = run(left(), 0, |_| ill());
        assert_eq!(end, ProbationStatus::Failed("it was not healthy within 10 s: it answered 500".to_owned()));
        assert!((10_000..10_200).contains(&took_ms), "{took_ms}");
    }

    #[test]
    fn a_check_that_is_never_answered_counts_as_failed() {
        let mut probation = Probation::new(health(), None, 0);
        let mut asked = 0;
        for now_ms in (0..400_000).step_by(100) {
            match probation.poll(now_ms) {
                ProbationStatus::Wait => {}
                ProbationStatus::Check(_) => asked += 1,
                end => {
                    assert!(matches!(end, ProbationStatus::Failed(_)), "{end:?}");
                    assert!(asked > 0);
                    return;
                }
            }
        }
        panic!("it never ends");
    }
}
