//! `restart`: services of the operating system, which are systemd units or Windows services.

use std::time::{Duration, SystemTime};

use updraft_engine::io::HookContext;
use updraft_platform::command::ServiceHealth;
use updraft_platform::service;

use super::{ServiceError, ServiceManager, ServiceTarget, StartOutcome};

/// Maximum number of units whose logs are searched for output. Bounds the delay of a rollback.
const MAX_LOG_UNITS: usize = 2;

#[derive(Debug)]
pub(super) struct SystemManager {
    pub(super) units: Vec<String>,
}

impl ServiceManager for SystemManager {
    async fn start(&self, target: &ServiceTarget, _context: &HookContext) -> StartOutcome {
        let outcome = service::restart(&self.units, &target.release, target.timeout).await;
        let result = match service::refusal(&outcome) {
            Some(refusal) => Err(ServiceError::Manager(format!(
                "{refusal}; see that the unit is there and that the user the node runs as may restart it"
            ))),
            None => outcome.result.map_err(ServiceError::Release),
        };
        StartOutcome { result, output: outcome.output }
    }

    async fn stop(&self, target: &ServiceTarget) -> Result<(), ServiceError> {
        service::stop(&self.units, &target.root, target.timeout).await.map_err(ServiceError::Manager)
    }

    async fn state(&self, target: &ServiceTarget, timeout: Duration) -> ServiceHealth {
        service::health(&self.units, &target.release, timeout).await
    }

    async fn logs(&self, state: &ServiceHealth, since: SystemTime) -> String {
        for unit in state.units.iter().take(MAX_LOG_UNITS) {
            let log = service::recent_output(unit, since).await;
            if !log.is_empty() {
                return log;
            }
        }
        String::new()
    }

    fn started_this_process(&self, _target: &ServiceTarget) -> bool {
        self.units.iter().any(|unit| service::runs_in(unit))
    }
}
