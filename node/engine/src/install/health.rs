//! The health of a running release, as a series of checks shows it.
//!
//! A release that was started has some time to become healthy. It becomes unhealthy when that time is over, when several
//! checks in a row fail, or when it crashes. Only time in which the node was watching counts: not sleep, not a stopped
//! node, not a changed clock, not a check that is overdue.
//!
//! Only the installer knows when a check has begun, so only the installer times it out. A check without a response has
//! no result.

use crate::io::{CheckRequest, CheckResult, HealthPolicy};

/// Most milliseconds that count between two calls. If more passed, the node was not watching.
const MAX_STEP_MS: u64 = 5_000;
/// Milliseconds after its timeout at which a check or a step without a response is overdue.
pub(super) const WATCHDOG_MS: u64 = 15_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HealthStatus {
    /// The release has not been healthy since its start, or since the start of the node.
    Starting,
    Healthy,
    Unhealthy(String),
}

/// Schedules the checks of one release, and evaluates their results.
#[derive(Debug, Clone)]
pub(super) struct HealthTracker {
    pub(super) policy: HealthPolicy,
    pub(super) status: HealthStatus,
    /// Numbers of successful and of failed probes in a row. One of them is 0.
    pub(super) successes: u32,
    pub(super) failures: u32,
    /// The result of the last check that has failed.
    pub(super) last_failure: CheckResult,
    /// Whether the node has just started the service. After a boot it may crash until its dependencies run.
    is_own_start: bool,
    restarts: Option<u64>,
    /// Time that is left to become healthy in.
    startup_ms: u64,
    seen_ms: u64,
    /// The last check, and the time of its request.
    last_request: Option<(CheckRequest, u64)>,
    is_pending: bool,
    /// Time of the last request for a probe.
    probed_ms: Option<u64>,
}

impl HealthTracker {
    pub(super) fn new(policy: HealthPolicy, is_own_start: bool, now_ms: u64) -> Self {
        Self {
            startup_ms: policy.start_timeout_ms,
            policy,
            status: HealthStatus::Starting,
            successes: 0,
            failures: 0,
            last_failure: CheckResult::failed("no health check succeeded"),
            is_own_start,
            restarts: is_own_start.then_some(0),
            seen_ms: now_ms,
            last_request: None,
            is_pending: false,
            probed_ms: None,
        }
    }

    /// The message of the last failed check.
    pub(super) fn failure_reason(&self) -> &str {
        self.last_failure.failure.as_deref().unwrap_or_default()
    }

    /// Whether a check is under way.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Records the result of the check with this number. Returns whether it was an awaited probe.
    pub(super) fn record(&mut self, number: u32, result: CheckResult) -> bool {
        let awaited = self.last_request.filter(|(request, _)| self.is_pending && request.number == number);
        let Some((CheckRequest { is_probe, .. }, _)) = awaited else { return false };
        self.is_pending = false;
        self.restarts = result.restarts.or(self.restarts);
        let was_healthy = self.status == HealthStatus::Healthy;
        let is_crash = result.has_crashed && (was_healthy || self.is_own_start);
        match &result.failure {
            _ if !is_probe && !is_crash => {}
            None => {
                self.successes = self.successes.saturating_add(1);
                self.failures = 0;
                if self.successes >= self.policy.successes {
                    self.status = HealthStatus::Healthy;
                }
            }
            Some(reason) => {
                self.successes = 0;
                self.failures = self.failures.saturating_add(1);
                if is_crash || was_healthy && self.failures >= self.policy.failures {
                    self.status = HealthStatus::Unhealthy(reason.clone());
                }
                self.last_failure = result;
            }
        }
        is_probe
    }

    /// Advances the time, and returns the milliseconds that count.
    pub(super) fn advance(&mut self, now_ms: u64) -> u64 {
        let step_ms = now_ms.saturating_sub(self.seen_ms).min(MAX_STEP_MS);
        self.seen_ms = self.seen_ms.max(now_ms);
        if self.is_pending
            && let Some((_, at_ms)) = self.last_request
            && now_ms.saturating_sub(at_ms) >= self.policy.timeout_ms.saturating_add(WATCHDOG_MS)
        {
            return 0;
        }
        self.startup_ms = self.startup_ms.saturating_sub(step_ms);
        if self.status == HealthStatus::Starting && self.startup_ms == 0 && !self.is_pending && self.failures > 0 {
            let seconds = self.policy.start_timeout_ms.div_ceil(1_000);
            let reason = format!("it was not healthy within {seconds} s: {}", self.failure_reason());
            self.status = HealthStatus::Unhealthy(reason);
        }
        step_ms
    }

    /// The check that is due, if any: a probe every `probe_interval_ms`, and between two probes a search for crashes
    /// every `crash_interval_ms`.
    pub(super) fn next_check(
        &mut self,
        probe_interval_ms: u64,
        crash_interval_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<CheckRequest> {
        let has_passed = |since_ms: u64, interval_ms| now_ms.saturating_sub(since_ms) >= interval_ms;
        let is_probe = self.probed_ms.is_none_or(|probed_ms| has_passed(probed_ms, probe_interval_ms));
        let last = self.last_request.zip(crash_interval_ms);
        if self.is_pending || !is_probe && !last.is_some_and(|((_, at_ms), interval_ms)| has_passed(at_ms, interval_ms))
        {
            return None;
        }
        let number = self.last_request.map_or(1, |(last, _)| last.number.wrapping_add(1));
        let wants_log = !matches!(self.status, HealthStatus::Unhealthy(_));
        let request = CheckRequest { number, is_probe, restarts: self.restarts, wants_log };
        self.last_request = Some((request, now_ms));
        self.is_pending = true;
        self.probed_ms = if is_probe { Some(now_ms) } else { self.probed_ms };
        Some(request)
    }
}
