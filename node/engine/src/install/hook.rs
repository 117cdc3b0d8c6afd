//! The pre-install hook: a program of the machine decides whether an unpacked release may replace the running one.
//!
//! Nothing is disturbed by then. So a release can wait for days, and can be abandoned like a download.

use updraft_protocol::time::UtcTime;

use super::Subscription;
use super::attempt::{AttemptState, InstallAttempt};
use super::health::WATCHDOG_MS;
use super::plan::GateReason;
use crate::io::{HookDeferral, InstallEffect, Now};

/// Interval between two runs of the hook. So an approval is hardly older than this when the release starts.
const HOOK_INTERVAL_MS: u64 = 15_000;

/// The runs of the hook for one unpacked release.
#[derive(Debug, Clone, Default)]
pub(super) struct HookPoll {
    result: Option<Result<(), HookDeferral>>,
    is_running: bool,
    /// Time at which the hook last began or ended.
    at_ms: u64,
}

impl Subscription {
    /// The hook's objection to the unpacked release, and the time at which it ends.
    pub(super) fn hook_objection(&self, now: UtcTime) -> Option<(GateReason, Option<UtcTime>)> {
        let AttemptState::Unpacked { hook, .. } = &self.attempt.as_ref()?.state else { return None };
        let max_defer_s = self.settings.hook.as_ref()?.max_defer_s;
        let Some(result) = &hook.result else { return Some((GateReason::AwaitingHook, None)) };
        let deferral = result.as_ref().err()?;
        let latest = deferral.since.plus_seconds(max_defer_s.into());
        let opens_at = deferral.until.map_or(latest, |until| until.min(latest));
        (now < latest).then(|| (GateReason::HookDefers { reason: deferral.reason.clone(), latest }, Some(opens_at)))
    }

    /// Runs the hook if that is due. `is_needed` is true if the release waits for its result.
    pub(super) fn poll_hook(&mut self, is_needed: bool, now: Now) {
        let Some((hook, context)) = self.settings.hook.clone().zip(self.hook_context()) else { return };
        let Some(InstallAttempt { state: AttemptState::Unpacked { hook: poll, .. }, transaction, to, .. }) =
            &mut self.attempt
        else {
            return;
        };
        let waited_ms = now.mono_ms.saturating_sub(poll.at_ms);
        let is_due = match &poll.result {
            // A response can be lost.
            _ if poll.is_running => waited_ms >= hook.timeout_ms.saturating_add(WATCHDOG_MS),
            None => is_needed,
            Some(Err(HookDeferral { until: Some(until), .. })) if now.wall < *until => false,
            Some(_) => waited_ms >= HOOK_INTERVAL_MS,
        };
        if is_due {
            poll.is_running = true;
            poll.at_ms = now.mono_ms;
            let transaction = transaction.clone();
            let release_dir = to.release_dir.clone();
            self.install(InstallEffect::RunHook { transaction, release_dir, hook, context });
        }
    }

    pub(super) fn hook_ended(&mut self, transaction: &str, result: Result<(), HookDeferral>, now_ms: u64) {
        if let Some(AttemptState::Unpacked { hook, .. }) = self.state_of(transaction) {
            *hook = HookPoll { result: Some(result), is_running: false, at_ms: now_ms };
        }
    }
}
