//! The activation, health check, steps and pre-install hook of a subscription, as written in `updraft.toml`.
//!
//! Only the configuration file decides which commands run. Signed metadata cannot name a command, and neither can a
//! flag, which other users could see.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use updraft_engine::io::{
    Activation, ActivationSettings, DEFAULT_MAX_ATTEMPTS, HealthPolicy, HealthProbe, PreInstallHook, ReleaseStep,
    StartMethod, StepSettings,
};
use updraft_engine::publish::policy::ITSELF;
use updraft_platform::service;
use updraft_protocol::units::{duration_ms_text, duration_text};

use super::PACKAGE_VERSION_ENV;
use super::subscription::SubscriptionTable;
use super::text::{DurationMs, text_values};

/// The value of `restart` and `health.unit` that means the node itself.
const SELF: &str = "self";

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600 * SECOND_MS;
/// Default time limit for starting a release.
const DEFAULT_ACTIVATE_TIMEOUT_MS: u64 = 60 * SECOND_MS;
/// Default time limit for a step, and for the beginning of a reboot.
const DEFAULT_STEP_TIMEOUT_MS: u64 = 600 * SECOND_MS;
const DEFAULT_INTERVAL_MS: u64 = 5 * SECOND_MS;
/// Default ratio of the interval after the probation to the one during it.
const MONITOR_INTERVAL_FACTOR: u64 = 6;
const DEFAULT_TIMEOUT_MS: u64 = 5 * SECOND_MS;
const DEFAULT_PROBATION_MS: u64 = 30 * SECOND_MS;
/// Default probation of a self-update. The probation outlasts the settle time of `updraft launch`, so that the launcher
/// judges the start while the release is still on probation.
const DEFAULT_SELF_PROBATION_MS: u64 = 60 * SECOND_MS;
/// Default time limit of the pre-install hook. A hook that times out defers the install.
const DEFAULT_HOOK_TIMEOUT_MS: u64 = 10 * SECOND_MS;
const DEFAULT_DEFERRAL_MS: u64 = 24 * HOUR_MS;
/// Maximum time for which a pre-install hook may defer an install: 30 days. Beyond that, a machine is as good as lost
/// for updates.
const MAX_DEFERRAL_MS: u64 = 720 * HOUR_MS;
const DEFAULT_SUCCESSES: u32 = 1;
const DEFAULT_FAILURES: u32 = 2;
/// Minimum value of the intervals and timeouts of a subscription, so that a misspelt unit cannot cause a busy loop.
const MIN_WAIT_MS: u64 = 100;
/// The longest probation: a week.
const MAX_PROBATION_MS: u64 = 168 * HOUR_MS;
/// Maximum value of the settings `successes`, `failures` and `max_attempts`.
const MAX_COUNT: u32 = 100;
/// Maximum number of arguments of a command, including the program.
const MAX_ARGS: usize = 64;
const MAX_ARG_BYTES: usize = 4096;

text_values! {
    /// The name of a service (such as a systemd unit), or `self` for the node itself.
    pub(super) UnitName(String): unit_name, String::from;
    /// The URL of a health check.
    pub(super) HealthUrl(String): health_url, String::from;
}

fn unit_name(text: &str) -> Result<String, String> {
    if text == SELF { Ok(text.to_owned()) } else { service::full_name(text) }
}

fn health_url(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= MAX_ARG_BYTES
        && text.starts_with("http://")
        && text.parse::<url::Url>().is_ok_and(|url| url.username().is_empty() && url.password().is_none());
    if is_valid {
        return Ok(text.to_owned());
    }
    Err(format!(
        "'{text}' is not a valid health check; write it as http://127.0.0.1:8080/health (no https, no password)"
    ))
}

/// One unit, or a list of units.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct UnitList(Vec<String>);

impl TryFrom<Value> for UnitList {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let shape = || format!("write one unit, or a list of 1 to {MAX_ARGS}: [\"web.service\", \"worker.service\"]");
        let values = if let Value::Array(values) = value { values } else { vec![value] };
        let names = values.iter().map(|value| value.as_str().ok_or_else(shape).and_then(unit_name));
        let names: Vec<String> = names.collect::<Result<_, _>>()?;
        let is_valid = names.len() == 1 || (2..=MAX_ARGS).contains(&names.len()) && !names.contains(&SELF.to_owned());
        if is_valid { Ok(Self(names)) } else { Err(shape()) }
    }
}

fn units_value(units: &[String]) -> Value {
    if let [unit] = units { json!(unit) } else { json!(units) }
}

/// A program and its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "Vec<String>")]
pub(super) struct CommandLine(pub(super) Vec<String>);

impl TryFrom<Vec<String>> for CommandLine {
    type Error = String;

    fn try_from(parts: Vec<String>) -> Result<Self, String> {
        let is_valid = |part: &String| part.len() <= MAX_ARG_BYTES && !part.contains('\0');
        if parts.first().is_none_or(String::is_empty) || parts.len() > MAX_ARGS || !parts.iter().all(is_valid) {
            return Err(format!(
                "a command is a list of 1 to {MAX_ARGS} texts: [\"/usr/bin/program\", \"argument\"]; no shell reads it"
            ));
        }
        Ok(Self(parts))
    }
}

/// The health check of a subscription, as written in the configuration file: `health = {...}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct HealthTable {
    command: Option<CommandLine>,
    http: Option<HealthUrl>,
    unit: Option<UnitList>,
    interval: Option<DurationMs>,
    monitor_interval: Option<DurationMs>,
    start_timeout: Option<DurationMs>,
    timeout: Option<DurationMs>,
    successes: Option<u32>,
    failures: Option<u32>,
    probation: Option<DurationMs>,
}

/// The release steps of a subscription: `steps = {...}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct StepsTable {
    unit: Option<UnitName>,
    timeout: Option<DurationMs>,
    before_stop: Option<CommandLine>,
    on_rollback: Option<CommandLine>,
    before_start: Option<CommandLine>,
    health: Option<CommandLine>,
    after_healthy: Option<CommandLine>,
}

impl StepsTable {
    /// `packaged_unit` is the step unit that goes with the subscription's service, if the package has one.
    fn validate(self, packaged_unit: Option<String>) -> Result<StepSettings, String> {
        let commands = [self.before_stop, self.on_rollback, self.before_start, self.health, self.after_healthy];
        let commands =
            ReleaseStep::ALL.into_iter().zip(commands).filter_map(|(step, command)| Some((step, command?.0)));
        let commands: BTreeMap<_, _> = commands.collect();
        let unit = self.unit.map(|unit| unit.0).or(packaged_unit);
        if unit.as_deref() == Some(SELF) || unit.is_none() && commands.is_empty() {
            return Err(
                "steps needs the unit that runs the release's steps, or commands such as before-start".to_owned()
            );
        }
        let timeout_ms =
            duration_ms("timeout", self.timeout.as_ref(), DEFAULT_STEP_TIMEOUT_MS, MIN_WAIT_MS, 24 * HOUR_MS)?;
        Ok(StepSettings { unit, commands, timeout_ms })
    }
}

/// The pre-install hook: `ask = {...}`, or `[subscriptions.ask]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct HookTable {
    command: CommandLine,
    timeout: Option<DurationMs>,
    at_most: Option<DurationMs>,
}

impl HookTable {
    fn validate(self) -> Result<PreInstallHook, String> {
        let at_most_ms =
            duration_ms("at_most", self.at_most.as_ref(), DEFAULT_DEFERRAL_MS, SECOND_MS, MAX_DEFERRAL_MS)?;
        let timeout_ms = duration_ms("timeout", self.timeout.as_ref(), DEFAULT_HOOK_TIMEOUT_MS, MIN_WAIT_MS, HOUR_MS)?;
        let max_defer_s = u32::try_from(at_most_ms / SECOND_MS).expect("at most 30 days");
        Ok(PreInstallHook { command: self.command.0, timeout_ms, max_defer_s })
    }
}

fn in_range(key: &str, value: u32, min: u32, max: u32) -> Result<u32, String> {
    if value < min || value > max {
        return Err(format!("{key} is {value}; it must be {min} to {max}"));
    }
    Ok(value)
}

fn duration_ms(key: &str, set: Option<&DurationMs>, default_ms: u64, min_ms: u64, max_ms: u64) -> Result<u64, String> {
    let value_ms = set.map_or(default_ms, |set| set.0);
    if value_ms < min_ms || value_ms > max_ms {
        let min = duration_ms_text(min_ms);
        let max = duration_ms_text(max_ms);
        return Err(format!("{key} is {}; it must be {min} to {max}", duration_ms_text(value_ms)));
    }
    Ok(value_ms)
}

impl HealthTable {
    /// `default` is the probe and the probation of a table that names no probe.
    fn validate(self, default: Option<(HealthProbe, u64)>) -> Result<HealthPolicy, String> {
        let (check, probation_ms) = match (self.command, self.http, self.unit, default) {
            (Some(command), None, None, _) => (HealthProbe::Command(command.0), DEFAULT_PROBATION_MS),
            (None, Some(url), None, _) => (HealthProbe::Http(url.0), DEFAULT_PROBATION_MS),
            (None, None, Some(units), _) if units.0 == [SELF] => (HealthProbe::Node, DEFAULT_PROBATION_MS),
            (None, None, Some(units), _) => (HealthProbe::Units(units.0), DEFAULT_PROBATION_MS),
            (None, None, None, Some(default)) => default,
            _ => return Err("health has one check: give it either command, http or unit".to_owned()),
        };
        let long = |key, set: Option<DurationMs>, default_ms| {
            duration_ms(key, set.as_ref(), default_ms, MIN_WAIT_MS, MAX_PROBATION_MS)
        };
        let interval_ms = duration_ms("interval", self.interval.as_ref(), DEFAULT_INTERVAL_MS, MIN_WAIT_MS, HOUR_MS)?;
        let probation_ms = long("probation", self.probation, probation_ms)?;
        let health = HealthPolicy {
            check,
            interval_ms,
            monitor_interval_ms: long(
                "monitor_interval",
                self.monitor_interval,
                interval_ms * MONITOR_INTERVAL_FACTOR,
            )?,
            timeout_ms: duration_ms("timeout", self.timeout.as_ref(), DEFAULT_TIMEOUT_MS, MIN_WAIT_MS, HOUR_MS)?,
            successes: in_range("successes", self.successes.unwrap_or(DEFAULT_SUCCESSES), 1, MAX_COUNT)?,
            failures: in_range("failures", self.failures.unwrap_or(DEFAULT_FAILURES), 1, MAX_COUNT)?,
            start_timeout_ms: long("start_timeout", self.start_timeout, probation_ms)?,
            probation_ms,
        };
        if health.interval_ms.saturating_mul(u64::from(health.successes)) > health.probation_ms {
            return Err(format!(
                "{} successes {} apart do not fit into a probation of {}; make it longer, or the interval shorter",
                health.successes,
                duration_ms_text(health.interval_ms),
                duration_ms_text(health.probation_ms)
            ));
        }
        Ok(health)
    }
}

fn start_method(table: &SubscriptionTable) -> Result<Option<StartMethod>, String> {
    Ok(match (table.restart.clone(), table.activate.clone()) {
        (Some(_), Some(_)) => return Err("give either restart or activate, not both".to_owned()),
        (Some(_), None) if table.reboot => {
            return Err("give either restart or reboot, not both; `health.unit` watches a unit".to_owned());
        }
        (None, command) if table.reboot => {
            let default = || service::REBOOT_COMMAND.iter().map(|&word| word.to_owned()).collect();
            Some(StartMethod::Reboot(command.map_or_else(default, |command| command.0)))
        }
        (Some(units), None) if units.0 == [SELF] => Some(StartMethod::Node),
        (Some(units), None) => Some(StartMethod::Units(units.0)),
        (None, Some(command)) => Some(StartMethod::Command(command.0)),
        (None, None) if table.activate_timeout.is_some() => {
            return Err("activate_timeout is of no use without restart or activate".to_owned());
        }
        (None, None) => None,
    })
}

/// Validates a subscription's activation settings and fills in the defaults.
pub(super) fn from_table(table: &SubscriptionTable) -> Result<ActivationSettings, String> {
    let starter = start_method(table)?;
    let default_ms = if table.reboot { DEFAULT_STEP_TIMEOUT_MS } else { DEFAULT_ACTIVATE_TIMEOUT_MS };
    let timeout_ms =
        duration_ms("activate_timeout", table.activate_timeout.as_ref(), default_ms, MIN_WAIT_MS, HOUR_MS)?;
    let step_unit = table.restart.iter().flat_map(|units| &units.0).find_map(|unit| service::step_unit_of(unit));
    let steps = table.steps.clone().or_else(|| step_unit.as_ref().map(|_| StepsTable::default()));
    let steps = steps.map(|steps| steps.validate(step_unit)).transpose()?;
    // By default whatever the node has started must stay up.
    let default = match &starter {
        Some(StartMethod::Units(units)) => Some((HealthProbe::Units(units.clone()), DEFAULT_PROBATION_MS)),
        Some(StartMethod::Node) => Some((HealthProbe::Node, DEFAULT_SELF_PROBATION_MS)),
        _ => (table.reboot || steps.is_some()).then(|| (HealthProbe::Units(Vec::new()), DEFAULT_PROBATION_MS)),
    };
    let health = table.health.clone().or_else(|| default.as_ref().map(|_| HealthTable::default()));
    let health = health.map(|health| health.validate(default)).transpose()?;
    let checks_self = health.as_ref().is_some_and(|health| health.check == HealthProbe::Node);
    if checks_self && starter != Some(StartMethod::Node) {
        return Err("health = { unit = \"self\" } checks whether this node runs, which proves nothing about another \
                    program; it goes with restart = \"self\""
            .to_owned());
    }
    let hook = table.ask.clone().map(HookTable::validate).transpose()?;
    let is_itself = starter == Some(StartMethod::Node) && table.product.as_str() == ITSELF;
    let package_version =
        if is_itself { std::env::var(PACKAGE_VERSION_ENV).ok().and_then(|text| text.parse().ok()) } else { None };
    let activation = starter.map(|starter| Activation { starter, timeout_ms });
    let max_attempts = in_range("max_attempts", table.max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS), 1, MAX_COUNT)?;
    Ok(ActivationSettings {
        hook,
        activation,
        health,
        steps,
        package_version,
        max_attempts,
        allow_setuid: table.allow_setuid.unwrap_or(false),
    })
}

/// Converts activation settings to the keys and values of a `[[subscriptions]]` table. Empty if no setting is set.
pub(super) fn to_table(settings: &ActivationSettings) -> Map<String, Value> {
    let mut keys = Map::new();
    if let Some(PreInstallHook { command, timeout_ms, max_defer_s: at_most_s }) = &settings.hook {
        let at_most = duration_text(u64::from(*at_most_s));
        let ask = json!({ "command": command, "timeout": duration_ms_text(*timeout_ms), "at_most": at_most });
        keys.insert("ask".to_owned(), ask);
    }
    if let Some(activation) = &settings.activation {
        match &activation.starter {
            StartMethod::Units(units) => keys.insert("restart".to_owned(), units_value(units)),
            StartMethod::Reboot(command) => {
                keys.insert("reboot".to_owned(), json!(true));
                keys.insert("activate".to_owned(), json!(command))
            }
            StartMethod::Node => keys.insert("restart".to_owned(), json!(SELF)),
            StartMethod::Command(command) => keys.insert("activate".to_owned(), json!(command)),
        };
        keys.insert("activate_timeout".to_owned(), json!(duration_ms_text(activation.timeout_ms)));
    }
    if let Some(health) = &settings.health {
        let mut table = json!({
            "interval": duration_ms_text(health.interval_ms),
            "monitor_interval": duration_ms_text(health.monitor_interval_ms),
            "timeout": duration_ms_text(health.timeout_ms),
            "successes": health.successes,
            "failures": health.failures,
            "start_timeout": duration_ms_text(health.start_timeout_ms),
            "probation": duration_ms_text(health.probation_ms),
        });
        match &health.check {
            HealthProbe::Command(command) => table["command"] = json!(command),
            HealthProbe::Http(url) => table["http"] = json!(url),
            HealthProbe::Units(units) if units.is_empty() => {}
            HealthProbe::Units(units) => table["unit"] = units_value(units),
            HealthProbe::Node => table["unit"] = json!(SELF),
        }
        keys.insert("health".to_owned(), table);
    }
    if let Some(StepSettings { unit, commands, timeout_ms }) = &settings.steps {
        let mut table = json!(commands);
        table["timeout"] = json!(duration_ms_text(*timeout_ms));
        if let Some(unit) = unit {
            table["unit"] = json!(unit);
        }
        keys.insert("steps".to_owned(), table);
    }
    if settings.can_fail() || settings.max_attempts != DEFAULT_MAX_ATTEMPTS {
        keys.insert("max_attempts".to_owned(), json!(settings.max_attempts));
    }
    if settings.allow_setuid {
        keys.insert("allow_setuid".to_owned(), json!(true));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::parse;

    fn problem(keys: &str) -> String {
        let text = format!("[[subscriptions]]\nproduct = \"editor\"\ndirectory = \"/opt/editor\"\n{keys}\n");
        parse(&text).expect_err(keys).text
    }

    #[test]
    fn invalid_settings_are_rejected_with_advice() {
        for (keys, part) in [
            ("restart = \"a\"\nactivate = [\"/a\"]", "either restart or activate"),
            ("restart = \"-a\"", "not a valid name of a systemd unit"),
            ("restart = \"a b\"", "not a valid name of a systemd unit"),
            ("activate = []", "a list of 1 to 64"),
            ("activate = \"/a\"", "sequence"),
            ("activate_timeout = \"5s\"", "of no use"),
            ("health = {}", "either command, http or unit"),
            ("health = { unit = \"a\", http = \"http://a/\" }", "either command, http or unit"),
            ("health = { http = \"https://a/\" }", "no https"),
            ("health = { http = \"http://user:secret@a/\" }", "no password"),
            ("health = { http = \"/health\" }", "not a valid health check"),
            ("health = { unit = \"a\", interval = \"5\" }", "not a valid duration"),
            ("health = { unit = \"a\", interval = \"1ms\" }", "interval is 1ms; it must be 100ms to 1h"),
            ("health = { unit = \"a\", probation = \"8 days\" }", "not a valid duration"),
            ("health = { unit = \"a\", probation = \"200h\" }", "probation is 1w1d8h; it must be 100ms to 1w"),
            ("health = { unit = \"a\", successes = 0 }", "successes is 0"),
            ("health = { unit = \"a\", successes = 7 }", "7 successes 5s apart do not fit"),
            ("health = { unit = \"a\", probaton = \"5s\" }", "did you mean 'probation'"),
            ("restart = \"a\"\nhealth = { unit = \"self\" }", "goes with restart"),
            ("health = { unit = \"self\" }", "goes with restart"),
            ("max_attempts = 0", "max_attempts is 0"),
            ("ask = { timeout = \"5s\" }", "command"),
            ("ask = { command = [\"a\"], at_most = \"31d\" }", "at_most is 4w3d; it must be 1s to 4w2d"),
            ("ask = { command = [\"a\"], timout = \"5s\" }", "did you mean 'timeout'"),
            ("restart = []", "a list of 1 to 64"),
            ("restart = [\"a\", \"self\"]", "a list of 1 to 64"),
            ("restart = \"a\"\nreboot = true", "either restart or reboot"),
            ("steps = {}", "steps needs the unit"),
            ("steps = { before_start = [\"a\"] }", "did you mean 'before-start'"),
            ("restrat = \"a\"", "did you mean 'restart'"),
        ] {
            let found = problem(keys);
            assert!(found.contains(part), "{keys}: {found}");
        }
    }

    #[test]
    fn a_mirror_starts_nothing() {
        let found = parse("[[subscriptions]]\nproduct = \"editor\"\nrestart = \"a\"\n").expect_err("a mirror");
        assert!(found.text.contains("directory"), "{found:?}");
    }

    fn activation_of(keys: &str) -> ActivationSettings {
        let text = format!("[[subscriptions]]\nproduct = \"editor\"\ndirectory = \"/opt/editor\"\n{keys}\n");
        parse(&text).expect("valid").subscriptions.expect("one").remove(0).settings
    }

    #[test]
    fn a_unit_that_is_restarted_is_watched_by_default() {
        let health = activation_of("restart = \"a\"").health.expect("a default");
        assert_eq!(health.check, HealthProbe::Units(vec!["a.service".to_owned()]));
        assert_eq!((health.probation_ms, health.interval_ms), (30_000, 5_000));
    }

    #[test]
    fn the_shown_settings_mean_the_same_when_they_are_read_again() {
        for keys in [
            "restart = [\"web\", \"worker\"]\nhealth = { start_timeout = \"5m\", monitor_interval = \"1m\" }",
            "restart = \"updraft-app@editor.service\"",
            "reboot = true",
            "steps = { before-stop = [\"a\"], on-rollback = [\"b\"], before-start = [\"c\"], health = [\"d\"], after-healthy = [\"e\"] }",
        ] {
            let settings = activation_of(keys);
            assert!(settings.health.is_some(), "{keys}");
            let line = |(key, value)| format!("{key} = {}\n", toml::Value::try_from(value).expect("no null"));
            assert_eq!(
                activation_of(&to_table(&settings).into_iter().map(line).collect::<String>()),
                settings,
                "{keys}"
            );
        }
    }

    #[test]
    fn a_pre_install_hook_may_defer_for_a_day() {
        let asks = activation_of("[subscriptions.ask]\ncommand = [\"may-restart\"]");
        let ask = PreInstallHook { command: vec!["may-restart".to_owned()], timeout_ms: 10_000, max_defer_s: 86_400 };
        assert_eq!(asks.hook.as_ref(), Some(&ask));
        let written = json!({ "command": ["may-restart"], "timeout": "10s", "at_most": "1d" });
        assert_eq!(to_table(&asks)["ask"], written);
        let found = parse("[[subscriptions]]\nproduct = \"a\"\nask = { command = [\"a\"] }\n").expect_err("a mirror");
        assert!(found.text.contains("directory"), "{found:?}");
    }

    #[test]
    fn a_node_that_installs_itself_is_watched_for_longer_than_its_launcher_does() {
        let by_default = activation_of("restart = \"self\"");
        let health = by_default.health.as_ref().expect("a default");
        assert_eq!((&health.check, health.probation_ms), (&HealthProbe::Node, 60_000));
        let written = to_table(&by_default);
        assert_eq!((&written["restart"], &written["health"]["unit"]), (&json!("self"), &json!("self")));
        let health =
            activation_of("restart = \"self\"\nhealth = { unit = \"self\", probation = \"5m\" }").health.expect("set");
        assert_eq!((health.check, health.probation_ms), (HealthProbe::Node, 300_000));
    }
}
