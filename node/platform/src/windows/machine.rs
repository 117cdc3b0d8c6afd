//! This machine: its name, its identity, its memory, and where a node keeps its data.

use std::env;
use std::path::{Path, PathBuf};

pub use updraft_platform_windows::free_memory;
use windows_registry::LOCAL_MACHINE;

use super::access;

/// The machine's full host name. `COMPUTERNAME` is not enough: it is cut to 15 characters, so several machines may have
/// the same value.
pub fn host_name() -> Option<String> {
    let network = LOCAL_MACHINE.open(r"SYSTEM\CurrentControlSet\Services\Tcpip\Parameters");
    let name = network.and_then(|network| network.get_string("Hostname")).ok().filter(|name| !name.is_empty());
    name.or_else(|| env::var("COMPUTERNAME").ok()).map(|name| name.to_lowercase())
}

/// Environment variable with the directory for the data of services.
const SERVICE_DATA_VARIABLE: &str = "ProgramData";
/// Environment variable with the directory for the data of the current user.
const USER_DATA_VARIABLE: &str = "LOCALAPPDATA";

/// The node's data directory below the directory that `variable` names.
fn data_dir_in(variable: &str) -> Option<PathBuf> {
    let base = env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    base.map(|base| base.join("Updraft"))
}

/// The data directory of the service.
pub(super) fn service_data_dir() -> Option<PathBuf> {
    data_dir_in(SERVICE_DATA_VARIABLE)
}

/// The default data directory: `%ProgramData%\Updraft` for administrators, else `%LocalAppData%\Updraft`.
pub fn data_dir() -> Option<PathBuf> {
    data_dir_in(if access::is_root() { SERVICE_DATA_VARIABLE } else { USER_DATA_VARIABLE })
}

/// Returns a hint to run as an administrator if the user's `data_dir` holds no node but the system service's data
/// directory exists. Returns `None` otherwise.
pub fn sudo_hint(data_dir: &Path) -> Option<String> {
    let service = service_data_dir().filter(|service| service.exists())?;
    let is_own = !access::is_root() && self::data_dir().as_deref() == Some(data_dir);
    is_own.then(|| {
        let path = service.display();
        format!("the node of this machine has its data in {path}: {}", access::ELEVATION_ADVICE)
    })
}

/// A value that differs after each boot. Windows has none that every user can read.
pub fn boot_id() -> Option<String> {
    None
}
