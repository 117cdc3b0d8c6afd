//! Running as a Windows service: receives requests from the service control manager, and reports the status to it.
//!
//! If the service is a launcher, the node is a child process, which is made part of the service by [`adopt`].

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::Notify;
use updraft_platform_windows::CREATE_NO_WINDOW;
use windows_service::service::{
    ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState, ServiceStatus, ServiceType,
};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult, ServiceStatusHandle};
use windows_service::{define_windows_service, service_dispatcher};

use super::{launcher_pipe, msi};

/// Time that the service may take to stop. A node with a large database is slow to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
/// The exit code of a node whose configuration is wrong, so that a restart would not help.
const EXIT_MISCONFIGURED: u8 = 2;

/// The flag that makes this program run as a Windows service. Must be the last argument.
pub(super) const SERVICE_FLAG: &str = "--service";

/// Environment variable that passes the service's process id from a launcher to its node.
const SERVICE_PID_VARIABLE: &str = "UPDRAFT_SERVICE_PROCESS";

static PROGRAM: OnceLock<fn(Vec<OsString>) -> u8> = OnceLock::new();
static SERVICE: OnceLock<ServiceStatusHandle> = OnceLock::new();

/// Notified when the service control manager requests a stop.
pub(super) static STOP: Notify = Notify::const_new();
pub(super) static RELOAD: Notify = Notify::const_new();

define_windows_service!(begin, serve);

/// Runs `program` with the arguments of this process, as a service if they end with `--service`. Returns its exit code.
pub fn run(program: fn(Vec<OsString>) -> u8) -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|first| first == msi::INSTALLER_FLAG) {
        return msi::run(std::env::args_os().skip(2)).into();
    }
    PROGRAM.get_or_init(|| program);
    // The name matters only if several services share a process. The call fails if a user started the program by hand.
    if has_service_flag() && service_dispatcher::start("", begin).is_ok() {
        return ExitCode::SUCCESS;
    }
    program(arguments()).into()
}

fn has_service_flag() -> bool {
    std::env::args_os().next_back().is_some_and(|last| last == SERVICE_FLAG)
}

fn arguments() -> Vec<OsString> {
    std::env::args_os().take(std::env::args_os().len() - usize::from(has_service_flag())).collect()
}

fn serve(_: Vec<OsString>) {
    let Ok(service) = service_control_handler::register("", handle_control) else { return };
    let _ = SERVICE.set(service);
    // Reported early, because the manager cannot stop a service that is still starting.
    set_status(ServiceState::Running, 0);
    let code = PROGRAM.get().map_or(1, |program| program(arguments()));
    set_status(ServiceState::Stopped, code);
}

fn handle_control(control: ServiceControl) -> ServiceControlHandlerResult {
    match control {
        ServiceControl::Stop | ServiceControl::Shutdown => {
            set_status(ServiceState::StopPending, 0);
            STOP.notify_one();
        }
        ServiceControl::ParamChange => RELOAD.notify_one(),
        ServiceControl::Interrogate => {}
        _ => return ServiceControlHandlerResult::NotImplemented,
    }
    ServiceControlHandlerResult::NoError
}

/// Whether this process is a Windows service, or a node that a service's launcher started.
pub(super) fn is_service() -> bool {
    SERVICE.get().is_some() || service_pid().is_some()
}

/// The process id of the Windows service whose launcher started this node. `None` if no service did.
pub(super) fn service_pid() -> Option<String> {
    std::env::var(SERVICE_PID_VARIABLE).ok()
}

/// Makes a child process part of this service, if this process is a service.
pub fn adopt(command: &mut Command) {
    if SERVICE.get().is_some() {
        // A service has no console. Without this flag, each program that it starts would open a hidden window.
        command.env(SERVICE_PID_VARIABLE, std::process::id().to_string()).creation_flags(CREATE_NO_WINDOW);
        if let Err(error) = launcher_pipe::offer(command) {
            tracing::warn!(%error, "the node will get no requests: a stop terminates it, and a reload does nothing");
        }
    }
}

/// Reports the status to the service control manager, if this process is a service. The manager restarts a service
/// whose `code` indicates a failure.
fn set_status(state: ServiceState, code: u8) {
    let accepted = ServiceControlAccept::STOP | ServiceControlAccept::SHUTDOWN | ServiceControlAccept::PARAM_CHANGE;
    let status = ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: state,
        controls_accepted: if state == ServiceState::Running { accepted } else { ServiceControlAccept::empty() },
        exit_code: match code {
            0 | EXIT_MISCONFIGURED => ServiceExitCode::NO_ERROR,
            code => ServiceExitCode::ServiceSpecific(code.into()),
        },
        checkpoint: 0,
        wait_hint: if state == ServiceState::StopPending { STOP_TIMEOUT } else { Duration::ZERO },
        process_id: None,
    };
    if let Some(Err(error)) = SERVICE.get().map(|service| service.set_service_status(status)) {
        tracing::warn!(%error, "cannot report the status to the service control manager");
    }
}
