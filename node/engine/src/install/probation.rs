//! The probation of a new release: once it is healthy, it must stay so for some time.
//!
//! The release passes if the last checks after that time succeed. It fails as soon as it is unhealthy. After a restart
//! of the node, the release has the full time again to become healthy, because the machine may have restarted too.

use super::health::{HealthStatus, HealthTracker, WATCHDOG_MS};
use crate::io::{CheckRequest, CheckResult, HealthPolicy};

/// Milliseconds of probation between two journal lines. After a crash, at most this much is repeated.
const JOURNAL_MS: u64 = 5_000;
/// Interval at which the supervisor of a service is asked for a crash, however seldom the probe runs.
const CRASH_INTERVAL_MS: u64 = 2_000;

/// The next action in a probation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProbationStatus {
    /// Nothing to do now.
    Wait,
    Check(CheckRequest),
    /// The release proved itself.
    Passed,
    Failed(String),
}

/// A probation that is under way.
#[derive(Debug, Clone)]
pub(super) struct Probation {
    pub(super) health: HealthTracker,
    remaining_ms: u64,
    overtime_ms: u64,
    journalled_ms: u64,
    /// Whether the last probe was requested after the end of the time.
    is_final: bool,
}

impl Probation {
    /// Begins a probation, or continues one of an earlier run of the node.
    pub(super) fn new(policy: HealthPolicy, left_ms: Option<u64>, is_own_start: bool, now_ms: u64) -> Self {
        // After a restart, the release is watched for a full row of checks at least.
        let row_ms = policy.interval_ms.saturating_mul(u64::from(policy.successes)).saturating_add(policy.timeout_ms);
        let remaining_ms = left_ms.map_or(policy.probation_ms, |left| left.max(row_ms).min(policy.probation_ms));
        let health = HealthTracker::new(policy, is_own_start, now_ms);
        Self { health, remaining_ms, overtime_ms: 0, journalled_ms: remaining_ms, is_final: false }
    }

    pub(super) fn remaining_ms(&self) -> u64 {
        self.remaining_ms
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
    pub(super) fn record(&mut self, number: u32, result: CheckResult) {
        self.health.record(number, result);
    }

    /// Advances the time, and returns the next action. `has_supervisor` is true if a service manager knows of crashes.
    pub(super) fn poll(&mut self, has_supervisor: bool, now_ms: u64) -> ProbationStatus {
        let step_ms = self.health.advance(now_ms);
        if self.health.status == HealthStatus::Healthy || self.health.successes > 0 {
            self.overtime_ms = self.overtime_ms.saturating_add(step_ms.saturating_sub(self.remaining_ms));
            self.remaining_ms = self.remaining_ms.saturating_sub(step_ms);
        }
        if let Some(verdict) = self.verdict() {
            return verdict;
        }
        // The final check runs at once.
        let is_over = self.remaining_ms == 0;
        let interval_ms =
            if is_over && !self.is_final && self.health.failures == 0 { 0 } else { self.health.policy.interval_ms };
        let request = self.health.next_check(interval_ms, has_supervisor.then_some(CRASH_INTERVAL_MS), now_ms);
        self.is_final |= is_over && request.is_some_and(|request| request.is_probe);
        request.map_or(ProbationStatus::Wait, ProbationStatus::Check)
    }

    fn verdict(&self) -> Option<ProbationStatus> {
        let health = &self.health;
        let policy = &self.health.policy;
        let rows = u64::from(policy.successes) + u64::from(policy.failures);
        let round_ms = policy.interval_ms.saturating_add(policy.timeout_ms).saturating_add(WATCHDOG_MS);
        match &health.status {
            HealthStatus::Unhealthy(reason) => Some(ProbationStatus::Failed(reason.clone())),
            _ if health.is_pending() => None,
            _ if self.is_final && health.successes >= policy.successes => Some(ProbationStatus::Passed),
            _ => (self.overtime_ms > rows.saturating_mul(round_ms))
                .then(|| ProbationStatus::Failed(format!("its health kept changing: {}", health.failure_reason()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::HealthProbe;

    fn health() -> HealthPolicy {
        HealthPolicy {
            check: HealthProbe::Units(vec!["app.service".to_owned()]),
            interval_ms: 1_000,
            timeout_ms: 500,
            successes: 2,
            failures: 2,
            monitor_interval_ms: 60_000,
            start_timeout_ms: 10_000,
            probation_ms: 10_000,
        }
    }

    fn probation(left_ms: Option<u64>, now_ms: u64) -> Probation {
        Probation::new(health(), left_ms, left_ms.is_none(), now_ms)
    }

    /// Runs a probation in steps of 100 ms; `check` says how each check ends, by its time.
    fn run(mut probation: Probation, from_ms: u64, check: impl Fn(u64) -> CheckResult) -> (u64, ProbationStatus) {
        let mut now_ms = from_ms;
        loop {
            match probation.poll(true, now_ms) {
                ProbationStatus::Wait => {}
                ProbationStatus::Check(request) => probation.record(request.number, check(now_ms)),
                end => return (now_ms - from_ms, end),
            }
            now_ms += 100;
            assert!(now_ms < from_ms + 1_000_000, "it never ends");
        }
    }

    fn well() -> CheckResult {
        CheckResult::default()
    }

    fn ill() -> CheckResult {
        CheckResult::failed("it answered 500")
    }

    #[test]
    fn a_crash_ends_the_probation_however_long_it_and_its_interval_are() {
        let slow = HealthPolicy { interval_ms: 60_000, start_timeout_ms: 120_000, probation_ms: 120_000, ..health() };
        let check = |now| CheckResult { has_crashed: now >= 500, ..ill() };
        let (took_ms, end) = run(Probation::new(slow.clone(), None, true, 0), 0, check);
        assert!(matches!(end, ProbationStatus::Failed(_)) && took_ms <= CRASH_INTERVAL_MS + 100, "{took_ms} {end:?}");
        // After a boot, a service may crash until its database runs.
        let boot = |now| if now < 10_000 { check(now) } else { well() };
        assert_eq!(run(Probation::new(slow, None, false, 0), 0, boot).1, ProbationStatus::Passed);
    }

    #[test]
    fn the_time_to_start_is_not_taken_from_the_time_to_watch() {
        let slow_start = || Probation::new(HealthPolicy { start_timeout_ms: 60_000, ..health() }, None, true, 0);
        let (took_ms, end) = run(slow_start(), 0, |now| if now < 50_000 { ill() } else { well() });
        assert!(end == ProbationStatus::Passed && (60_000..61_000).contains(&took_ms), "{took_ms} {end:?}");
        let long_watch = Probation::new(HealthPolicy { probation_ms: 600_000, ..health() }, None, true, 0);
        assert!(run(long_watch, 0, |_| ill()).0 <= 10_200);
    }

    #[test]
    fn a_healthy_release_passes_when_its_time_is_over_and_not_before() {
        let (took_ms, end) = run(probation(None, 7), 7, |_| well());
        assert_eq!(end, ProbationStatus::Passed);
        assert!((10_000..10_300).contains(&took_ms), "{took_ms}");
    }

    #[test]
    fn a_release_may_take_its_time_to_start() {
        let (_, end) = run(probation(None, 0), 0, |now| if now < 6_000 { ill() } else { well() });
        assert_eq!(end, ProbationStatus::Passed);
    }

    #[test]
    fn a_release_that_never_gets_healthy_fails_at_the_end() {
        let (took_ms, end) = run(probation(None, 0), 0, |_| ill());
        assert_eq!(end, ProbationStatus::Failed("it was not healthy within 10 s: it answered 500".to_owned()));
        assert!(took_ms <= 10_200, "{took_ms}");
    }

    #[test]
    fn a_release_that_falls_ill_fails_at_once_and_a_hiccup_is_forgiven() {
        let (took_ms, end) = run(probation(None, 0), 0, |now| if now < 4_000 { well() } else { ill() });
        assert_eq!(end, ProbationStatus::Failed("it answered 500".to_owned()));
        assert!(took_ms < 6_000, "{took_ms}");
        let hiccup = |now| if (4_000..5_000).contains(&now) { ill() } else { well() };
        assert_eq!(run(probation(None, 0), 0, hiccup).1, ProbationStatus::Passed);
    }

    #[test]
    fn a_release_whose_health_keeps_changing_does_not_stay_on_probation_for_ever() {
        let flapping = |now: u64| if now < 3_000 || (now / 1_000).is_multiple_of(2) { well() } else { ill() };
        let (took_ms, end) = run(probation(None, 0), 0, flapping);
        assert!(matches!(end, ProbationStatus::Failed(_)), "{end:?}");
        assert!(took_ms < 200_000, "{took_ms}");
    }

    #[test]
    fn a_jump_of_the_clock_is_no_time_that_anybody_watched() {
        let mut probation = probation(None, 0);
        assert!(matches!(probation.poll(false, 0), ProbationStatus::Check(_)));
        probation.record(1, well());
        assert!(matches!(probation.poll(false, 1_000_000_000), ProbationStatus::Check(_)));
        probation.record(2, well());
        assert_eq!(probation.poll(false, 1_000_000_000), ProbationStatus::Wait);
        assert_eq!(probation.remaining_ms(), 5_000);
        // Backwards it waits no longer than it would have.
        assert_eq!(probation.poll(false, 0), ProbationStatus::Wait);
        assert_eq!(probation.remaining_ms(), 5_000);
    }

    #[test]
    fn what_is_left_after_a_restart_is_enough_to_become_healthy_in() {
        let short = probation(Some(1), 0);
        assert_eq!(short.remaining_ms(), 2_500);
        assert_eq!(run(short, 0, |_| well()).1, ProbationStatus::Passed);
        assert_eq!(probation(Some(u64::MAX), 0).remaining_ms(), 10_000);
    }

    #[test]
    fn what_goes_on_after_a_restart_has_its_time_to_become_healthy_in() {
        let left = || probation(Some(1_000), 0);
        let (took_ms, end) = run(left(), 0, |now| if now < 7_000 { ill() } else { well() });
        assert_eq!(end, ProbationStatus::Passed);
        assert!((9_500..10_000).contains(&took_ms), "{took_ms}");
        let (took_ms, end) = run(left(), 0, |_| ill());
        assert_eq!(end, ProbationStatus::Failed("it was not healthy within 10 s: it answered 500".to_owned()));
        assert!((10_000..10_200).contains(&took_ms), "{took_ms}");
    }

    #[test]
    fn a_check_that_has_not_run_has_no_result_and_uses_up_no_probation() {
        let mut probation = Probation::new(HealthPolicy { probation_ms: 60_000, ..health() }, None, true, 0);
        probation.poll(false, 0);
        probation.record(1, well());
        assert!(matches!(probation.poll(false, 1_000), ProbationStatus::Check(_)));
        for now_ms in (1_000..400_000).step_by(100) {
            assert_eq!(probation.poll(false, now_ms), ProbationStatus::Wait);
        }
        assert!(probation.remaining_ms() > 40_000);
        probation.record(2, well());
        assert_eq!(run(probation, 400_000, |_| well()).1, ProbationStatus::Passed);
    }
}
