//! Monitors the running release between two install attempts, and returns the machine to service once it is healthy.
//!
//! The monitor only reports. A release that has passed its probation is not rolled back: a later fault is often
//! elsewhere, such as in a database, and would roll back the whole fleet at once.

use updraft_protocol::outcome::{HealthFault, InstallOutcome, InstallReport, InstallResult, truncate_message};

use super::health::{HealthStatus, HealthTracker};
use super::{ProgramState, Subscription};
use crate::io::{
    CheckResult, EventKind, HookContext, InstallEffect, InstalledRelease, ReleaseStep, StartMethod, StepFailure,
};

/// The checks of one release that runs.
#[derive(Debug)]
pub(super) struct HealthMonitor {
    /// The id that the installer repeats in its responses.
    transaction: String,
    release: InstalledRelease,
    health: HealthTracker,
    /// Whether the step `after-healthy` was requested, and has not ended.
    is_step_pending: bool,
}

impl Subscription {
    /// The fault of the running release, if it is unhealthy.
    pub fn health_fault(&self) -> Option<&HealthFault> {
        self.fault.as_ref()
    }

    /// Whether the machine is neither back in service yet, nor known to be unhealthy.
    pub(super) fn is_returning(&self) -> bool {
        self.is_out_of_service && self.monitor.is_some() && self.fault.is_none()
    }

    /// The last install and the results, as the seed is told. An install has succeeded only once the machine is back in
    /// service, so that no stage opens while `after-healthy` can still fail.
    pub(crate) fn reported_installs(&self) -> (Option<InstallReport>, Vec<InstallResult>) {
        let mut last = self.last.clone();
        let mut results = self.results.clone();
        if let Some(last) =
            last.as_mut().filter(|last| last.outcome == InstallOutcome::Installed && self.is_returning())
        {
            results.retain(|result| result.version != last.version);
            last.outcome = InstallOutcome::Began;
            last.text = String::new();
        }
        (last, results)
    }

    /// Begins to monitor the running release. `health` continues the checks of its probation.
    pub(super) fn begin_monitor(&mut self, health: Option<HealthTracker>, is_own_start: bool, now_ms: u64) {
        // A node that runs needs no check of itself.
        let policy =
            if self.settings.starter() == Some(&StartMethod::Node) { None } else { self.settings.health.clone() };
        let Some((release, policy)) = self.running().cloned().zip(policy) else {
            self.is_out_of_service = false;
            return;
        };
        let mut health = health.unwrap_or_else(|| HealthTracker::new(policy, is_own_start, now_ms));
        if let Some(fault) = &self.fault {
            health.status = HealthStatus::Unhealthy(fault.reason.clone());
        }
        let transaction = format!("monitor-{}-{now_ms}", release.release_dir);
        self.monitor = Some(HealthMonitor { transaction, release, health, is_step_pending: false });
        self.apply_health();
    }

    /// Requests the check that is due.
    pub(super) fn poll_monitor(&mut self, now_ms: u64) {
        if self.is_busy() || self.program == ProgramState::Stopped {
            self.monitor = None;
            return;
        }
        if self.monitor.as_ref().map(|monitor| &monitor.release) != self.running() {
            self.monitor = None;
            self.begin_monitor(None, false, now_ms);
        }
        if self.is_looking_for_program() {
            return;
        }
        let Some(HealthMonitor { transaction, release, health, is_step_pending }) = &mut self.monitor else { return };
        let before = health.status.clone();
        health.advance(now_ms);
        if *is_step_pending {
            return;
        }
        let is_settled = match health.status {
            HealthStatus::Starting => false,
            HealthStatus::Healthy => health.failures == 0,
            HealthStatus::Unhealthy(_) => health.successes == 0,
        };
        let interval_ms = if is_settled { health.policy.monitor_interval_ms } else { health.policy.interval_ms };
        let has_changed = health.status != before;
        if let Some(request) = health.next_check(interval_ms, None, now_ms) {
            let transaction = transaction.clone();
            let settings = Box::new(self.settings.clone());
            let context = HookContext::of(&self.spec.product, release, self.previous.as_ref());
            self.install(InstallEffect::Check { transaction, request, settings, context, is_first: false });
        }
        if has_changed {
            self.apply_health();
        }
    }

    fn monitor_of(&mut self, transaction: &str) -> Option<&mut HealthMonitor> {
        self.monitor.as_mut().filter(|monitor| monitor.transaction == transaction)
    }

    pub(super) fn monitor_checked(&mut self, transaction: &str, number: u32, result: CheckResult) {
        if self.monitor_of(transaction).is_some_and(|monitor| monitor.health.record(number, result)) {
            self.apply_health();
        }
    }

    /// Acts on the monitor's verdict.
    fn apply_health(&mut self) {
        let Some(HealthMonitor { transaction, release, health, is_step_pending }) = &mut self.monitor else { return };
        match health.status.clone() {
            HealthStatus::Starting => {}
            HealthStatus::Unhealthy(reason) => {
                let output = health.last_failure.output.clone();
                self.set_unhealthy(&reason, output);
            }
            HealthStatus::Healthy if self.is_out_of_service && self.settings.steps.is_some() => {
                *is_step_pending = true;
                let transaction = transaction.clone();
                let release = release.clone();
                let context = HookContext::of(&self.spec.product, &release, self.previous.as_ref());
                self.run_step(transaction, ReleaseStep::AfterHealthy, &release, context);
            }
            HealthStatus::Healthy => self.set_healthy(),
        }
    }

    pub(super) fn after_healthy_ended(&mut self, transaction: &str, result: Result<(), StepFailure>, output: String) {
        if !self.monitor_of(transaction).is_some_and(|monitor| std::mem::take(&mut monitor.is_step_pending)) {
            return;
        }
        match result {
            Ok(()) => self.set_healthy(),
            // The next check that succeeds runs the step again.
            Err(failure) => self.set_unhealthy(&failure.of_step(ReleaseStep::AfterHealthy).reason, output),
        }
    }

    /// Records a fault of the running release. The first one stands, so that a lasting fault is reported once.
    pub(super) fn set_unhealthy(&mut self, reason: &str, output: String) {
        let Some(version) = self.running().map(|running| running.version.clone()) else {
            return;
        };
        if self.fault.is_some() {
            return;
        }
        // The target of a rollback has not worked since the release that was left.
        let left = self.last.as_ref().filter(|last| self.is_out_of_service && last.version != version);
        let text = match left {
            Some(left) => format!("rolled back from {}, and {version} does not work either: {reason}", left.version),
            None => format!("{version} is unhealthy: {reason}"),
        };
        self.emit(EventKind::Unhealthy, version.clone(), format!("{} {text}", self.spec.product));
        if !output.trim().is_empty() {
            self.emit(EventKind::CommandOutput, version.clone(), format!("{version} said: {}", output.trim()));
        }
        self.fault = Some(HealthFault { reason: truncate_message(&text), output: output.into(), since: None });
        self.amend_journal(|_| {});
    }

    fn set_healthy(&mut self) {
        self.is_out_of_service = false;
        if let Some((_, version)) = self.fault.take().zip(self.running().map(|running| running.version.clone())) {
            self.emit(EventKind::Healthy, version.clone(), format!("{} {version} is healthy again", self.spec.product));
        }
        self.amend_journal(|_| {});
    }
}
