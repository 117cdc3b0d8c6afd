//! One health check: the service has not crashed, the configured probe passes, and so does the step `health`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use updraft_engine::io::{
    ActivationSettings, CheckRequest, CheckResult, HealthProbe, HookContext, ReleaseStep, StartMethod,
};
use updraft_platform::command::CommandOutcome;
use updraft_platform::{link, service};

use super::activation::{run_for_release, with_log};
use super::{compose, http, release_steps};

/// Checks the release that `current` in `root` points at. A failure comes with the service's output since `started`.
pub async fn check_health(
    root: &Path,
    settings: &ActivationSettings,
    request: CheckRequest,
    context: &HookContext,
    started: SystemTime,
) -> CheckResult {
    let Some(policy) = &settings.health else { return CheckResult::default() };
    let directory = link::follow(&root.join("current"));
    let timeout = Duration::from_millis(policy.timeout_ms);
    let units = match (&policy.check, settings.starter()) {
        (HealthProbe::Units(units), _) | (_, Some(StartMethod::Units(units))) => units.as_slice(),
        _ => &[],
    };
    let health = service::health(&compose::units_for(&directory, units), &directory, timeout).await;
    let was_restarted = request.restarts.is_some_and(|before| health.restarts > Some(before));
    let restart = was_restarted.then(|| format!("{} crashed, and was restarted", health.units[0]));
    let inactive = if health.has_crashed { health.inactive.clone() } else { None };
    let crash = inactive.or(restart);
    let passed = || CommandOutcome::new(Ok(()), String::new());
    let mut outcome = match (&crash, &policy.check) {
        (Some(crash), _) => CommandOutcome::failed(crash),
        _ if !request.is_probe => passed(),
        (_, HealthProbe::Units(_)) => health.inactive.map_or_else(passed, CommandOutcome::failed),
        (_, HealthProbe::Http(url)) => http::get(url, timeout).await,
        (_, HealthProbe::Command(command)) => run_for_release(root, context, command, &directory, timeout).await,
        (_, HealthProbe::Node) => passed(),
    };
    if let Some(steps) = settings.steps.as_ref()
        && request.is_probe
        && outcome.result.is_ok()
    {
        outcome = release_steps::run(root, &directory, ReleaseStep::Health, steps, context, timeout).await;
        outcome.result = outcome.result.map_err(|reason| format!("the step health failed: {reason}"));
    }
    let CommandOutcome { result, mut output, .. } = outcome;
    if result.is_err() && request.wants_log {
        output = with_log(&output, &health.units, started).await;
    }
    CheckResult { failure: result.err(), has_crashed: crash.is_some(), restarts: health.restarts, output }
}
