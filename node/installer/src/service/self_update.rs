//! `restart = "self"`: the node exits, and its supervisor starts it again from `current`.

use updraft_engine::io::HookContext;

use super::{ServiceError, ServiceManager, ServiceTarget, StartOutcome};

#[derive(Debug)]
pub(super) struct SelfUpdateManager;

impl ServiceManager for SelfUpdateManager {
    async fn start(&self, target: &ServiceTarget, _context: &HookContext) -> StartOutcome {
        // The runtime has begun to shut down.
        tokio::time::sleep(target.timeout).await;
        let error = ServiceError::Release("this node was not started again".to_owned());
        StartOutcome { result: Err(error), output: String::new() }
    }

    fn started_this_process(&self, target: &ServiceTarget) -> bool {
        let program = std::env::current_exe().and_then(|path| path.canonicalize());
        target.release.canonicalize().is_ok_and(|release| program.is_ok_and(|program| program.starts_with(release)))
    }
}
