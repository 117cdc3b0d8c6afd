//! A Compose application. The package's units run it, because the node has no access to the container engine.
//!
//! Those units conflict with the product's plain unit. So starting a release of one kind stops one of the other.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::json;
use updraft_archive::compose::{VARIABLES_FILE, is_bundle};
use updraft_engine::io::HookContext;
use updraft_platform::command::ServiceHealth;
use updraft_platform::containers::ComposeUnits;
use updraft_platform::{atomic, service};
use updraft_protocol::node_status::{Label, Labels};

use super::system::SystemManager;
use super::{ServiceError, ServiceManager, ServiceTarget, StartOutcome};
use crate::InstallDir;

#[derive(Debug)]
pub(super) struct ComposeManager {
    /// The unit that runs the application, and the other units of the subscription.
    runner: SystemManager,
    /// The applications that have ever been started here, and so may have containers and images.
    used: Vec<ComposeUnits>,
}

impl ComposeManager {
    /// `None` if `compose_units` knows none of the subscription's `units`.
    pub(super) fn new(units: &[String], compose_units: fn(&str) -> Option<ComposeUnits>) -> Option<Self> {
        let mut used: Vec<_> = units.iter().filter_map(|unit| compose_units(unit)).collect();
        if used.is_empty() {
            return None;
        }
        used.retain(|compose| compose.were_used);
        let units = units.iter().map(|unit| compose_units(unit).map_or_else(|| unit.clone(), |compose| compose.run));
        Some(Self { runner: SystemManager { units: units.collect() }, used })
    }
}

impl ServiceManager for ComposeManager {
    async fn start(&self, target: &ServiceTarget, context: &HookContext) -> StartOutcome {
        self.runner.start(target, context).await
    }

    async fn stop(&self, target: &ServiceTarget) -> Result<(), ServiceError> {
        for ComposeUnits { run, down, .. } in &self.used {
            SystemManager { units: vec![run.clone(), down.clone()] }.stop(target).await?;
        }
        Ok(())
    }

    async fn state(&self, target: &ServiceTarget, timeout: Duration) -> ServiceHealth {
        self.runner.state(target, timeout).await
    }

    async fn logs(&self, state: &ServiceHealth, since: SystemTime) -> String {
        self.runner.logs(state, since).await
    }

    async fn purge(&self, target: &ServiceTarget) -> Result<(), ServiceError> {
        for ComposeUnits { purge, .. } in &self.used {
            if service::restart(std::slice::from_ref(purge), &target.root, target.timeout).await.result.is_err() {
                let reason = format!("its images cannot be removed; `journalctl -u {purge}` says why");
                return Err(ServiceError::Manager(reason));
            }
        }
        Ok(())
    }
}

impl InstallDir {
    /// Writes the machine's name and labels as variables, if the current release is a Compose application.
    pub fn describe_machine(&self, name: Option<&Label>, labels: &Labels) {
        if !is_bundle(&self.current_link()) {
            return;
        }
        let variable = |key: &Label| key.as_str().to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let labels = labels.iter().map(|(key, value)| (format!("UPDRAFT_LABEL_{}", variable(key)), value));
        let variables: BTreeMap<_, _> = labels.chain(name.map(|name| ("UPDRAFT_NAME".to_owned(), name))).collect();
        if let Err(error) =
            atomic::write(&self.root.join(VARIABLES_FILE), json!(variables).to_string().as_bytes(), 0o644)
        {
            tracing::warn!(%error, "the Compose application gets no new name and labels of this machine");
        }
    }
}
