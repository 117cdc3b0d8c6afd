//! One health check: the service has not crashed, the configured probe passes, and so does the step `health`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use updraft_engine::io::{
    Activation, ActivationSettings, CheckRequest, CheckResult, HealthProbe, HookContext, ReleaseStep, StartMethod,
};
use updraft_platform::command::{CommandOutcome, ServiceHealth};
use updraft_platform::link;

use super::hooks::run_for_release;
use super::{Service, http, release_steps};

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
    let watched = match &policy.check {
        HealthProbe::Units(units) => {
            Some(Activation { starter: StartMethod::Units(units.clone()), timeout_ms: policy.timeout_ms })
        }
        _ => settings.activation.clone(),
    };
    let service = watched.map(|activation| Service::new(root, &activation));
    let health = match &service {
        Some(service) => service.state(timeout).await,
        None => ServiceHealth::default(),
    };
    let was_restarted = request.restarts.is_some_and(|before| health.restarts > Some(before));
    let restart = was_restarted.then(|| format!("{} crashed, and was restarted", health.units[0]));
    let inactive = if health.has_crashed { health.inactive.clone() } else { None };
    let crash = inactive.or(restart);
    let passed = || CommandOutcome::new(Ok(()), String::new());
    let mut outcome = match (&crash, &policy.check) {
        (Some(crash), _) => CommandOutcome::failed(crash),
        _ if !request.is_probe => passed(),
        (_, HealthProbe::Units(_)) => health.inactive.as_ref().map_or_else(passed, CommandOutcome::failed),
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
    if result.is_err()
        && request.wants_log
        && let Some(service) = &service
    {
        output = service.with_logs(output, &health, started).await;
    }
    CheckResult { failure: result.err(), has_crashed: crash.is_some(), restarts: health.restarts, output }
}
