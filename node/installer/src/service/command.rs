//! `activate`: a command of the operator starts the release. The node does not know how to stop what it has started.

use updraft_engine::io::HookContext;
use updraft_platform::access;

use super::{ServiceError, ServiceManager, ServiceTarget, StartOutcome};
use crate::hooks::{is_system_command, run_for_release};

#[derive(Debug)]
pub(super) struct CommandManager {
    pub(super) command: Vec<String>,
}

impl ServiceManager for CommandManager {
    async fn start(&self, target: &ServiceTarget, context: &HookContext) -> StartOutcome {
        let outcome = run_for_release(&target.root, context, &self.command, &target.release, target.timeout).await;
        let result = outcome.result.map_err(|reason| {
            if !outcome.was_started && is_system_command(&self.command, &target.root) {
                ServiceError::Manager(format!("{reason}; correct `activate` in updraft.toml"))
            } else if !outcome.was_started && access::is_noexec(&target.root) {
                // No release can be started there, so none is at fault.
                ServiceError::Manager(reason)
            } else {
                ServiceError::Release(reason)
            }
        });
        StartOutcome { result, output: outcome.output }
    }
}
