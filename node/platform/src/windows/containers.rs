//! Compose applications, which do not run on Windows.

pub const PERMISSIONS_FILE: &str = "/etc/updraft/containers.toml";
pub const STATE: &str = "C:/ProgramData/Updraft/compose";
pub const ENGINE_VARIABLE: &str = "UPDRAFT_CONTAINERS";

#[derive(Debug)]
pub struct ComposeUnits {
    pub run: String,
    pub down: String,
    pub purge: String,
    pub were_used: bool,
}

impl ComposeUnits {
    pub fn of(_: &str) -> Option<Self> {
        None
    }
}

pub fn notify(_: &str) {}

pub fn sync_disks() {}

/// # Errors
///
/// If the engine cannot be started, or the units' settings cannot be written.
pub fn set_up(_: bool) -> Result<bool, String> {
    Err("containers run only on Linux".to_owned())
}
