//! Windows services: control of other services, and installation of this node as one.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use updraft_platform_windows::{report_event, restart_service, stop_service, wait_until_running};
use windows_registry::LOCAL_MACHINE;
use windows_service::service::{
    Service, ServiceAccess, ServiceAction, ServiceActionType, ServiceErrorControl, ServiceFailureActions,
    ServiceFailureResetPeriod, ServiceInfo, ServiceStartType, ServiceState, ServiceType,
};
use windows_service::service_manager::{ServiceManager, ServiceManagerAccess};

pub use super::entry_point::adopt;
use super::entry_point::{SERVICE_FLAG, is_service};
use super::local::connect;
use super::owner::find_unsafe_dir;
use crate::command::{CommandOutcome, CommandSpec, ServiceHealth};

/// The directory under which products that are assigned to this machine are installed. On Windows, they get no service.
pub const APPS: &str = "C:/Apps";
pub const APP_DIRECTORY: &str = "C:/Apps/{product}";
pub const APP_SERVICE: Option<&str> = None;

/// The name of the node's own service, of its firewall rules, and of its events.
pub(super) const NAME: &str = "Updraft";
/// Directory for releases of the node itself, beside the program that the service runs.
const UPDATES_DIR: &str = "updates";
/// The message file that the Windows event log uses to display the node's events. Its message for `EVENT_ID` consists
/// of the event's text alone.
const EVENT_MESSAGE_FILE: &str = r"%SystemRoot%\System32\EventCreate.exe";
const EVENT_ID: u32 = 1;
/// Registry key that registers the node as an event source.
const EVENT_SOURCE_KEY: &str = r"SYSTEM\CurrentControlSet\Services\EventLog\Application\Updraft";

/// Interval between two attempts to reach a starting node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before Windows restarts a failed service.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// Time that the node may take to restart while its service is being installed.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Environment variable with systemd's notification socket. Never set on Windows.
pub const NOTIFY_VARIABLE: &str = "NOTIFY_SOCKET";

fn open(unit: &str, access: ServiceAccess) -> Result<Service, String> {
    let manager = ServiceManager::local_computer(None::<&OsStr>, ServiceManagerAccess::CONNECT);
    let service = manager.and_then(|manager| manager.open_service(unit, access));
    service.map_err(|error| format!("the service {unit} cannot be used: {}", error_text(&error)))
}

/// Formats an error, preferring the message of Windows.
fn error_text(error: &windows_service::Error) -> String {
    match error {
        windows_service::Error::Winapi(error) => error.to_string(),
        error => error.to_string(),
    }
}

/// Restarts a service and waits until it runs.
async fn restart_one(unit: &str, stop_timeout: Duration, deadline: Instant) -> CommandOutcome {
    if runs_in(unit) {
        return CommandOutcome::failed(format!("{unit} is this node; write restart = \"self\""));
    }
    let name = unit.to_owned();
    let restarted = tokio::task::spawn_blocking(move || {
        let rights =
            ServiceAccess::STOP | ServiceAccess::START | ServiceAccess::QUERY_STATUS | ServiceAccess::QUERY_CONFIG;
        match open(&name, rights).map(|service| restart_service(&service, stop_timeout, deadline)) {
            Ok(Ok(())) => CommandOutcome::new(Ok(()), String::new()),
            Ok(Err(failure)) => {
                CommandOutcome { was_started: !failure.is_refusal, ..CommandOutcome::failed(failure.reason) }
            }
            Err(reason) => CommandOutcome { was_started: false, ..CommandOutcome::failed(reason) },
        }
    });
    let ended = restarted.await.unwrap_or_else(|panic| CommandOutcome::failed(panic.to_string()));
    CommandOutcome { result: ended.result.map_err(|reason| format!("{unit} was not restarted: {reason}")), ..ended }
}

/// Stops a service and waits until it has stopped. A service that does not exist counts as stopped.
async fn stop_one(unit: &str, timeout: Duration) -> Result<(), String> {
    if check_unit(unit).is_err() {
        return Ok(());
    }
    let name = unit.to_owned();
    let stopped = tokio::task::spawn_blocking(move || {
        let service = open(&name, ServiceAccess::STOP | ServiceAccess::QUERY_STATUS)?;
        stop_service(&service, timeout).map_err(|failure| failure.reason)
    });
    stopped.await.unwrap_or_else(|panic| Err(panic.to_string()))
}

/// Returns the reason if the service control manager refused a request, so that the release has not run. `None`
/// otherwise.
pub fn refusal(ended: &CommandOutcome) -> Option<String> {
    if ended.was_started { None } else { ended.result.as_ref().err().cloned() }
}

/// Restarts services, one after another, up to the first that fails. A service that has not stopped after half of
/// `timeout` is terminated, so that there is time to start it.
pub async fn restart(units: &[String], _: &Path, timeout: Duration) -> CommandOutcome {
    let deadline = Instant::now() + timeout;
    for (index, unit) in units.iter().enumerate() {
        let outcome = restart_one(unit, timeout / 2, deadline).await;
        if outcome.result.is_err() {
            // A refusal has left everything unchanged only if it is the first.
            return CommandOutcome { was_started: outcome.was_started || index > 0, ..outcome };
        }
    }
    CommandOutcome::new(Ok(()), String::new())
}

/// Stops services, one after another.
///
/// # Errors
///
/// If the service manager refuses the request, or the stop times out.
pub async fn stop(units: &[String], _: &Path, timeout: Duration) -> Result<(), String> {
    for unit in units {
        stop_one(unit, timeout).await?;
    }
    Ok(())
}

/// Inspects services. One that has stopped has crashed, because the node has started it.
#[expect(clippy::unused_async, reason = "elsewhere the answer takes its time")]
pub async fn health(units: &[String], _: &Path, _: Duration) -> ServiceHealth {
    let problem = |unit: &String| {
        let status = open(unit, ServiceAccess::QUERY_STATUS)
            .and_then(|service| service.query_status().map_err(|error| error_text(&error)));
        match status.map(|status| status.current_state) {
            Ok(ServiceState::Running) => None,
            Ok(state) => Some((format!("{unit} is {state:?}"), state == ServiceState::Stopped)),
            Err(reason) => Some((reason, false)),
        }
    };
    let (inactive, has_crashed) = units.iter().find_map(problem).unzip();
    ServiceHealth { inactive, has_crashed: has_crashed == Some(true), restarts: None, units: units.to_vec() }
}

/// Returns nothing: Windows keeps no output of a service.
#[expect(clippy::unused_async, reason = "elsewhere the answer takes its time")]
pub async fn recent_output(_: &str, _: std::time::SystemTime) -> String {
    String::new()
}

/// The name that the script of a step unit has elsewhere.
pub const STEP_SCRIPT: &str = "step";
/// The command that reboots the machine.
pub const REBOOT_COMMAND: &[&str] = &["shutdown", "/r", "/t", "0"];

/// Returns `None`: Windows has no step units.
pub fn step_unit_of(_: &str) -> Option<String> {
    None
}

/// Fails: Windows has no step units.
#[expect(clippy::unused_async, reason = "elsewhere the answer takes its time")]
pub async fn run_in_step_unit(_: &str, _: &Path, _: &CommandSpec<'_>) -> CommandOutcome {
    let reason = "a step unit needs systemd; name the commands in `steps` of the subscription instead";
    CommandOutcome { was_started: false, ..CommandOutcome::failed(reason) }
}

/// Checks that the Windows service `unit` exists. Updraft's own services always pass, because [`enable`] creates them.
///
/// # Errors
///
/// If the service manager cannot load the service.
pub fn check_unit(unit: &str) -> Result<(), String> {
    if role(unit).is_some() { Ok(()) } else { open(unit, ServiceAccess::QUERY_STATUS).map(drop) }
}

/// Whether this process runs in the service `unit`.
pub fn runs_in(unit: &str) -> bool {
    is_service() && unit.eq_ignore_ascii_case(NAME)
}

/// Validates the name of a service, and returns it unchanged.
///
/// # Errors
///
/// If the name is invalid.
pub fn full_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > 256 || text.contains(['/', '\\']) {
        return Err(format!("'{text}' is not a valid name of a service; `sc.exe query` lists them"));
    }
    Ok(text.to_owned())
}

/// Extracts the node's role from a unit name in systemd's style: `peer` for `updraft-peer.service`. `None` for other
/// names.
fn role(unit: &str) -> Option<&str> {
    unit.strip_prefix("updraft-")?.strip_suffix(".service")
}

/// Whether the node's service exists.
pub(super) fn exists() -> bool {
    open(NAME, ServiceAccess::QUERY_STATUS).is_ok()
}

/// Whether the node's service runs, and starts at boot.
pub fn is_enabled_and_active(_: &str) -> bool {
    open(NAME, ServiceAccess::QUERY_STATUS | ServiceAccess::QUERY_CONFIG).is_ok_and(|service| {
        service.query_status().is_ok_and(|status| status.current_state == ServiceState::Running)
            && service.query_config().is_ok_and(|config| config.start_type == ServiceStartType::AutoStart)
    })
}

/// Installs this program as a Windows service, and starts it now and at boot. `configuration` is the node's
/// configuration file, which an error may advise the operator to change.
///
/// # Errors
///
/// If the service cannot be enabled, or does not start.
pub fn enable(unit: &str, configuration: &Path) -> Result<(), String> {
    let config_path = configuration.display();
    let program = env::current_exe().map_err(|error| format!("this program cannot be found: {error}"))?;
    let directory = program.parent().unwrap_or(&program);
    let others = find_unsafe_dir(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    if let Some(others) = others {
        return Err(format!("others could replace the program of the service: {others}"));
    }
    let data_dir = configuration.parent().unwrap_or(configuration);
    let mut arguments = vec![OsString::from("--data-dir"), data_dir.into()];
    let role = role(unit).unwrap_or("peer");
    if role == "peer" {
        // A peer runs under the launcher, so that it can update itself.
        let releases = directory.join(UPDATES_DIR).into_os_string();
        arguments.extend([OsString::from("launch"), "--dir".into(), releases, "--".into()]);
    }
    arguments.extend([OsString::from(role), SERVICE_FLAG.into()]);
    let service = install(&program, arguments).map_err(|error| error_text(&error))?;
    let deadline = Instant::now() + START_TIMEOUT;
    let started = restart_service(&service, START_TIMEOUT / 2, deadline).map_err(|failure| failure.reason);
    started.and_then(|()| wait_for_node(&service, data_dir, deadline)).map_err(|reason| {
        // Windows would restart the service for ever, and the installer could not remove its program.
        let _ = stop_service(&service, START_TIMEOUT);
        format!("{reason}; the event log says why (source {NAME}): change {config_path}, then run: sc.exe start {NAME}")
    })
}

/// Waits until the node of a running service accepts connections.
fn wait_for_node(service: &Service, data_dir: &Path, deadline: Instant) -> Result<(), String> {
    while connect(data_dir, POLL_INTERVAL).is_err() {
        wait_until_running(service, deadline).map_err(|failure| failure.reason)?;
        if Instant::now() >= deadline {
            return Err("the node does not answer".to_owned());
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn install(program: &Path, launch_arguments: Vec<OsString>) -> windows_service::Result<Service> {
    let access = ServiceManagerAccess::CONNECT | ServiceManagerAccess::CREATE_SERVICE;
    let manager = ServiceManager::local_computer(None::<&OsStr>, access)?;
    let info = ServiceInfo {
        name: NAME.into(),
        display_name: NAME.into(),
        service_type: ServiceType::OWN_PROCESS,
        start_type: ServiceStartType::AutoStart,
        error_control: ServiceErrorControl::Normal,
        executable_path: program.to_owned(),
        launch_arguments,
        dependencies: Vec::new(),
        account_name: None,
        account_password: None,
    };
    let service = match manager.open_service(NAME, ServiceAccess::ALL_ACCESS) {
        Ok(service) => {
            service.change_config(&info)?;
            service
        }
        Err(_) => manager.create_service(&info, ServiceAccess::ALL_ACCESS)?,
    };
    service.set_description("Installs signed software updates, and passes them on to other machines")?;
    let restarts = ServiceFailureActions {
        reset_period: ServiceFailureResetPeriod::Never,
        reboot_msg: None,
        command: None,
        actions: Some(vec![ServiceAction { action_type: ServiceActionType::Restart, delay: RESTART_DELAY }]),
    };
    let restarted = service.update_failure_actions(restarts);
    if let Err(error) = restarted.and_then(|()| service.set_failure_actions_on_non_crash_failures(true)) {
        tracing::warn!(error = error_text(&error), "Windows will not start the service again if it fails");
    }
    if let Err(error) = register_event_source() {
        tracing::warn!(%error, "events will have a note that their source is unknown");
    }
    Ok(service)
}

fn register_event_source() -> windows_registry::Result<()> {
    let key = LOCAL_MACHINE.create(EVENT_SOURCE_KEY)?;
    key.set_expand_string("EventMessageFile", EVENT_MESSAGE_FILE)?;
    key.set_u32("TypesSupported", 7)
}

/// Writes an error to the event log, also before the service exists.
pub(super) fn report_error(text: &str) {
    // There is no other place to report a failure.
    let _ = register_event_source();
    let _ = report_event(NAME, EVENT_ID, true, false, text);
}

/// Does nothing: the command that starts the service polls the node for readiness.
pub fn notify_ready() {}

/// The destination of the log: the event log for a service, which has no console, or else standard error.
pub fn log_writer() -> Box<dyn Write + Send> {
    if is_service() { Box::new(EventLogWriter) } else { Box::new(io::stderr()) }
}

struct EventLogWriter;

impl Write for EventLogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        // Log lines contain their level in capitals; other lines begin with it in lower case.
        let is = |kind: &str| text.contains(kind) || text.starts_with(&kind.to_lowercase());
        if !text.trim().is_empty() {
            report_event(NAME, EVENT_ID, is("ERROR"), is("WARN"), text.trim())?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
