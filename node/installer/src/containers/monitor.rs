//! Judges an application's health by the state of its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;

use super::ContainersError;
use super::client::EngineClient;

/// Time in which a container that was failing before the start may recover. After a rollback of the database, the
/// unchanged web server is still marked as unhealthy until its next check.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// The way in which a container has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContainerProblem {
    #[error("is unhealthy")]
    Unhealthy,
    #[error("crashed, and was restarted")]
    Restarted,
    #[error("ended with status {0}")]
    Ended(i64),
    #[error("has no container")]
    Missing,
}

/// The parts of `docker container inspect` that matter here.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    id: String,
    restart_count: u64,
    state: Value,
    config: Value,
}

impl Container {
    fn service(&self) -> &str {
        self.config["Labels"]["com.docker.compose.service"].as_str().unwrap_or_default()
    }

    fn is_failing(&self) -> bool {
        self.state["Status"] == "restarting" || self.state["Status"] == "running" && self.health() == "unhealthy"
    }

    fn health(&self) -> &str {
        self.state["Health"]["Status"].as_str().unwrap_or_default()
    }
}

/// The verdict on all containers of an application.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ApplicationState {
    Healthy,
    /// This service is not ready yet.
    Starting(String),
    Failed(String, ContainerProblem),
}

/// Follows the containers of one application from before its start.
#[derive(Debug)]
pub(super) struct ContainerMonitor {
    /// Each service, and whether it is a job, which may end with status 0.
    services: BTreeMap<String, bool>,
    /// The last known number of restarts, by container.
    restarts: BTreeMap<String, u64>,
    /// The containers that were failing before the start, and have not recovered yet.
    recovering: BTreeSet<String>,
    recovery_deadline: Instant,
}

impl ContainerMonitor {
    /// `before` has the containers that exist before the model is applied.
    pub(super) fn new(model: &Value, before: &[Container]) -> Self {
        let services = || model["services"].as_object().into_iter().flatten();
        let is_job = |name: &str, service: &Value| {
            service["restart"].as_str().is_some_and(|policy| policy == "no" || policy.starts_with("on-failure"))
                || services()
                    .any(|(_, other)| other["depends_on"][name]["condition"] == "service_completed_successfully")
        };
        Self {
            services: services().map(|(name, service)| (name.clone(), is_job(name, service))).collect(),
            restarts: before.iter().map(|container| (container.id.clone(), container.restart_count)).collect(),
            recovering: before.iter().filter(|one| one.is_failing()).map(|one| one.id.clone()).collect(),
            recovery_deadline: Instant::now() + RECOVERY_TIMEOUT,
        }
    }

    /// Whether no container is known.
    pub(super) fn is_empty(&self) -> bool {
        self.restarts.is_empty()
    }

    pub(super) fn evaluate(&mut self, containers: &[Container], now: Instant) -> ApplicationState {
        let mut starting = None;
        for container in containers {
            let Some(&is_job) = self.services.get(container.service()) else { continue };
            let known_restarts = self.restarts.insert(container.id.clone(), container.restart_count).unwrap_or(0);
            let status = container.state["Status"].as_str().unwrap_or_default();
            let problem = match (status, container.state["ExitCode"].as_i64().unwrap_or(0)) {
                ("exited" | "stopped", 0) if is_job => continue,
                ("exited" | "stopped" | "dead", code) => Some(ContainerProblem::Ended(code)),
                _ if status == "restarting" || container.restart_count > known_restarts => {
                    Some(ContainerProblem::Restarted)
                }
                _ => container.is_failing().then_some(ContainerProblem::Unhealthy),
            };
            let may_recover = now < self.recovery_deadline && self.recovering.contains(&container.id);
            match problem {
                Some(problem) if !may_recover => {
                    return ApplicationState::Failed(container.service().to_owned(), problem);
                }
                None if status == "running" && container.health() != "starting" => {
                    self.recovering.remove(&container.id);
                }
                _ => starting = Some(container.service().to_owned()),
            }
        }
        match self.services.keys().find(|name| containers.iter().all(|container| container.service() != *name)) {
            Some(name) => ApplicationState::Failed(name.clone(), ContainerProblem::Missing),
            None => starting.map_or(ApplicationState::Healthy, ApplicationState::Starting),
        }
    }

    /// Inspects the containers. Returns a service that is still starting, if any. A failed service's output is logged.
    pub(super) fn poll(&mut self, client: &EngineClient) -> Result<Option<String>, ContainersError> {
        let containers = client.containers()?;
        match self.evaluate(&containers, Instant::now()) {
            ApplicationState::Healthy => Ok(None),
            ApplicationState::Starting(service) => Ok(Some(service)),
            ApplicationState::Failed(service, problem) => {
                if let Some(container) = containers.iter().find(|container| container.service() == service) {
                    client.show_log(&container.id);
                    let checks =
                        if container.is_failing() { container.state["Health"]["Log"].as_array() } else { None };
                    if let Some(output) = checks.and_then(|checks| checks.last()?["Output"].as_str()) {
                        tracing::warn!("the health check of {service} says: {}", output.trim());
                    }
                }
                Err(ContainersError::Container { service, problem })
            }
        }
    }

    /// The failure of a container that explains why the model could not be applied, if there is one.
    pub(super) fn explain(&mut self, client: &EngineClient) -> Option<ContainersError> {
        self.recovering.clear();
        let is_cause = |error: &ContainersError| matches!(error, ContainersError::Container { problem, .. } if *problem != ContainerProblem::Missing);
        self.poll(client).err().filter(is_cause)
    }
}
