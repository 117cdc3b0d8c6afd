//! The state of systemd units. A unit stands for its parts too (`PartOf=`), because a target is always active.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{QUERY_TIMEOUT, systemctl_on};
use crate::command::ServiceHealth;

/// Maximum number of units that one check inspects. Bounds its duration.
const MAX_UNITS: usize = 64;
/// Interval between two queries while a unit starts or stops.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The properties that are read; see `org.freedesktop.systemd1(5)`.
const PROPERTIES: &str = "--property=ActiveState,SubState,NRestarts,Type,Result,ExecMainStatus,TriggeredBy,InactiveExitTimestampMonotonic,ConsistsOf,StatusText";

/// The properties of one unit.
#[derive(Debug)]
pub(super) struct UnitProperties(BTreeMap<String, String>);

impl UnitProperties {
    pub(super) async fn read(unit: &str, directory: &Path, timeout: Duration) -> Result<Self, String> {
        let outcome = systemctl_on(&["show", PROPERTIES], &[unit.to_owned()], directory, timeout).await;
        outcome.result.map(|()| Self::parse(&outcome.output))
    }

    fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The way in which the unit's process has ended, as the end of a sentence.
    pub(super) fn exit_text(&self) -> String {
        match (self.get("Result"), self.get("ExecMainStatus")) {
            ("signal" | "core-dump", signal) => format!("was ended by signal {signal}"),
            ("exit-code" | "success", status) => format!("ended with status {status}"),
            (result, _) => format!("failed ({result})"),
        }
    }

    /// The reason why the unit does not run, and whether it has crashed. A part may have done its work, or be unused.
    fn problem(&self, is_part: bool) -> Option<(String, bool)> {
        let is_on_demand = self.get("Type") == "oneshot" || !self.get("TriggeredBy").is_empty();
        match self.get("ActiveState") {
            "active" | "reloading" => None,
            "failed" => Some((self.exit_text(), true)),
            _ if self.get("SubState").starts_with("auto-restart") => Some((self.exit_text(), true)),
            _ if is_part && is_on_demand => None,
            "inactive" if is_part && self.get("InactiveExitTimestampMonotonic") == "0" => None,
            "" => Some(("is not known to systemd".to_owned(), false)),
            state => Some((format!("is {state}"), state == "inactive" && !is_on_demand)),
        }
    }
}

/// Inspects `units` and their parts.
pub async fn health(units: &[String], directory: &Path, timeout: Duration) -> ServiceHealth {
    let deadline = Instant::now() + timeout;
    let mut health = ServiceHealth { units: units.to_vec(), ..ServiceHealth::default() };
    let mut restarts = 0_u64;
    let mut suspects = Vec::new();
    for index in 0..MAX_UNITS {
        let Some(unit) = health.units.get(index).cloned() else { break };
        let properties = match UnitProperties::read(&unit, directory, deadline - Instant::now()).await {
            Ok(properties) => properties,
            Err(reason) => return ServiceHealth { inactive: health.inactive.or(Some(reason)), ..health },
        };
        let own_restarts = properties.get("NRestarts").parse().unwrap_or(0);
        let problem = properties.problem(index >= units.len());
        restarts = restarts.saturating_add(own_restarts);
        if own_restarts > 0 || problem.is_some() {
            suspects.push(unit.clone());
        }
        if !health.has_crashed
            && let Some((problem, has_crashed)) = problem
        {
            // The unit of a Compose application says which of its services is at fault.
            let status = Some(properties.get("StatusText"));
            let status = status.filter(|text| unit.starts_with("updraft-compose@") && !text.is_empty());
            let reason = status.map_or_else(|| format!("{unit} {problem}"), str::to_owned);
            health.inactive = Some(reason);
            health.has_crashed = has_crashed;
        }
        for part in properties.get("ConsistsOf").split_whitespace() {
            if health.units.iter().all(|known| known != part) {
                health.units.push(part.to_owned());
            }
        }
    }
    health.units.sort_by_key(|unit| !suspects.contains(unit));
    ServiceHealth { restarts: Some(restarts), ..health }
}

/// Waits until `unit` has left the `ActiveState` `state`, at most until `deadline`.
pub(super) async fn await_state_change(unit: &str, state: &str, directory: &Path, deadline: Instant) {
    let is_in_state = |properties: UnitProperties| properties.get("ActiveState") == state;
    while Instant::now() < deadline && UnitProperties::read(unit, directory, QUERY_TIMEOUT).await.is_ok_and(is_in_state)
    {
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_that_has_ended_by_itself_has_crashed() {
        for (properties, as_unit, as_part) in [
            ("ActiveState=active", None, None),
            ("ActiveState=activating SubState=start", Some(false), Some(false)),
            ("ActiveState=activating SubState=auto-restart", Some(true), Some(true)),
            ("ActiveState=failed Type=oneshot", Some(true), Some(true)),
            ("ActiveState=inactive InactiveExitTimestampMonotonic=7", Some(true), Some(true)),
            ("ActiveState=inactive InactiveExitTimestampMonotonic=0", Some(true), None),
            ("ActiveState=inactive Type=oneshot", Some(false), None),
            ("ActiveState=inactive TriggeredBy=app.socket", Some(false), None),
        ] {
            let unit = UnitProperties::parse(&properties.replace(' ', "\n"));
            let has_crashed = |is_part| unit.problem(is_part).map(|(_, has_crashed)| has_crashed);
            assert_eq!((has_crashed(false), has_crashed(true)), (as_unit, as_part), "{properties}");
        }
    }
}
