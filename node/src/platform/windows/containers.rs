//! Compose applications, which do not run on Windows.

pub(crate) const PERMISSIONS_FILE: &str = "/etc/updraft/containers.toml";
pub(crate) const STATE: &str = "C:/ProgramData/Updraft/compose";
pub(crate) const ENGINE_VARIABLE: &str = "UPDRAFT_CONTAINERS";

#[derive(Debug)]
pub(crate) struct ComposeUnits {
    pub(crate) run: String,
    pub(crate) down: String,
    pub(crate) purge: String,
    pub(crate) were_used: bool,
}

impl ComposeUnits {
    pub(crate) fn of(_: &str) -> Option<Self> {
        None
    }
}

pub(crate) fn notify(_: &str) {}

pub(crate) fn sync_disks() {}

pub(crate) fn set_up(_: bool) -> Result<bool, String> {
    Err("containers run only on Linux".to_owned())
}
