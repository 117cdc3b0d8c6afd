//! Stops and starts services as a supervisor does: a service that does not stop in time is terminated, so that a
//! rollback can start the previous release.

use std::ffi::OsStr;
use std::io;
use std::mem::zeroed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use windows_service::service::{Service, ServiceStartType, ServiceState};
use windows_sys::Win32::System::Services::{
    QueryServiceStatusEx, SC_STATUS_PROCESS_INFO, SERVICE_STATUS_PROCESS, SERVICE_STOPPED, SERVICE_WIN32_OWN_PROCESS,
    SERVICE_WIN32_SHARE_PROCESS,
};

use crate::{check, terminate};

/// Interval between two polls of a service's status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time that Windows may take to notice that a service's process was terminated, and the least that a start gets.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Codes of `winerror.h` for which no release is at fault: access is denied, other services depend on this one, it is
/// disabled, a service that it needs fails or is gone, its account cannot log on, or it is being deleted.
const REFUSALS: [i32; 7] = [5, 1051, 1058, 1068, 1075, 1069, 1072];
const ERROR_DISABLED: i32 = 1058;
const ERROR_ALREADY_RUNNING: i32 = 1056;

/// The reason why a service was not stopped or started.
#[derive(Debug)]
pub struct ServiceFailure {
    pub reason: String,
    /// Whether the configuration of the service is at fault, and not its program.
    pub is_refusal: bool,
}

impl ServiceFailure {
    fn of_program(reason: String) -> Self {
        Self { reason, is_refusal: false }
    }
}

impl From<io::Error> for ServiceFailure {
    fn from(error: io::Error) -> Self {
        Self {
            reason: error.to_string(),
            is_refusal: error.raw_os_error().is_some_and(|code| REFUSALS.contains(&code)),
        }
    }
}

fn io_error(error: windows_service::Error) -> io::Error {
    if let windows_service::Error::Winapi(error) = error { error } else { io::Error::other(error) }
}

/// The status of a service. Unlike that of `windows_service`, it names the process while it starts or stops, too.
fn status(service: &Service) -> io::Result<SERVICE_STATUS_PROCESS> {
    let length = u32::try_from(size_of::<SERVICE_STATUS_PROCESS>()).unwrap_or_default();
    let mut used = 0;
    // SAFETY: the status is plain data, for which zeros are valid, and holds `length` bytes. The service is open.
    unsafe {
        let mut status: SERVICE_STATUS_PROCESS = zeroed();
        let buffer = (&raw mut status).cast();
        check(QueryServiceStatusEx(service.raw_handle(), SC_STATUS_PROCESS_INFO, buffer, length, &raw mut used))?;
        Ok(status)
    }
}

/// Stops a service, and terminates its process if it still runs after `timeout`.
///
/// # Errors
///
/// Fails if the request is refused, or the service hangs in a process that it shares with others.
pub fn stop_service(service: &Service, timeout: Duration) -> Result<(), ServiceFailure> {
    let deadline = Instant::now() + timeout;
    let mut is_requested = false;
    let hung = loop {
        let status = status(service)?;
        if status.dwCurrentState == SERVICE_STOPPED {
            return Ok(());
        } else if Instant::now() >= deadline {
            break status;
        } else if !is_requested {
            // Any other error is transient: a service that is starting or stopping accepts no request.
            match service.stop().map_err(|error| ServiceFailure::from(io_error(error))) {
                Err(failure) if failure.is_refusal => return Err(failure),
                result => is_requested = result.is_ok(),
            }
        }
        sleep(POLL_INTERVAL);
    };
    if hung.dwServiceType & (SERVICE_WIN32_OWN_PROCESS | SERVICE_WIN32_SHARE_PROCESS) != SERVICE_WIN32_OWN_PROCESS {
        return Err(ServiceFailure::of_program("it does not stop, and has no process of its own".to_owned()));
    }
    // The process may have exited just now. Its recovery actions may start another one before a poll sees the stop.
    let terminated = terminate(hung.dwProcessId);
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while status(service).map(|now| now.dwCurrentState != SERVICE_STOPPED && now.dwProcessId == hung.dwProcessId)? {
        if Instant::now() >= deadline {
            // The process is gone if the request succeeded, whatever the status says.
            return Ok(terminated?);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Stops a service and starts it again. The stop may take `stop_timeout`, and the service must run at the `deadline`.
///
/// # Errors
///
/// Fails if the service cannot be stopped, or does not run in time.
pub fn restart_service(service: &Service, stop_timeout: Duration, deadline: Instant) -> Result<(), ServiceFailure> {
    // A disabled service may still run, and would stay stopped.
    if service.query_config().is_ok_and(|config| config.start_type == ServiceStartType::Disabled) {
        return Err(io::Error::from_raw_os_error(ERROR_DISABLED).into());
    }
    stop_service(service, stop_timeout)?;
    match service.start::<&OsStr>(&[]).map_err(io_error) {
        Err(error) if error.raw_os_error() != Some(ERROR_ALREADY_RUNNING) => Err(error.into()),
        _ => wait_until_running(service, deadline.max(Instant::now() + SETTLE_TIMEOUT)),
    }
}

/// Waits until a service runs.
///
/// # Errors
///
/// Fails if the service stops instead, or at the deadline.
pub fn wait_until_running(service: &Service, deadline: Instant) -> Result<(), ServiceFailure> {
    loop {
        let status = service.query_status().map_err(io_error)?;
        let reason = match status.current_state {
            ServiceState::Running => return Ok(()),
            ServiceState::Stopped => format!("it ended with {:?}", status.exit_code),
            state if Instant::now() >= deadline => format!("it is still {state:?}"),
            _ => {
                sleep(POLL_INTERVAL);
                continue;
            }
        };
        return Err(ServiceFailure::of_program(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_not_blamed_for_the_configuration_of_its_service() {
        let is_refusal = |code| ServiceFailure::from(io::Error::from_raw_os_error(code)).is_refusal;
        // Dependents, disabled, logon.
        assert_eq!([1051, 1058, 1069].map(is_refusal), [true; 3]);
        // Still starting, no response, no program.
        assert_eq!([1052, 1053, 2].map(is_refusal), [false; 3]);
    }
}
