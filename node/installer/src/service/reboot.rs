//! `reboot`: the release runs after the next boot.

use tokio::time::{Instant, sleep_until};
use updraft_engine::io::HookContext;

use super::{ServiceError, ServiceManager, ServiceTarget, StartOutcome};
use crate::hooks::run_for_release;

#[derive(Debug)]
pub(super) struct RebootManager {
    pub(super) command: Vec<String>,
}

impl ServiceManager for RebootManager {
    async fn start(&self, target: &ServiceTarget, context: &HookContext) -> StartOutcome {
        let deadline = Instant::now() + target.timeout;
        let outcome = run_for_release(&target.root, context, &self.command, &target.release, target.timeout).await;
        if outcome.result.is_ok() {
            sleep_until(deadline).await;
        }
        // The release has not run, so it is not at fault.
        let reason = outcome.result.err().unwrap_or_else(|| "the machine did not reboot".to_owned());
        let error = ServiceError::Manager(format!("{reason}; see that the node's user may reboot the machine"));
        StartOutcome { result: Err(error), output: outcome.output }
    }
}
