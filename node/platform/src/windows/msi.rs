//! `updraft setup` as an action of the installer (MSI), which shows no output and turns every failure into status 1603.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::process::{Command, Stdio};

use super::machine::service_data_dir;
use super::owner::{claim_data_dir, open_settings};
use super::process::own_executable;
use super::service::report_error;

/// The flag with which the installer runs a command. Must be the first argument, because those of the operator follow.
pub(super) const INSTALLER_FLAG: &str = "--from-installer";

/// Runs this program with `arguments`, and returns its exit code. After a failure, writes the reason to the event log,
/// and removes a configuration file that was not there before: it would conflict with corrected options.
pub(super) fn run(arguments: impl Iterator<Item = OsString>) -> u8 {
    // If the directory cannot be claimed, `setup` says why.
    let settings = service_data_dir().filter(|dir| claim_data_dir(dir).is_ok()).map(|dir| dir.join("updraft.toml"));
    let new_settings =
        settings.filter(|path| open_settings(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
    let reason = match Command::new(own_executable()).args(arguments).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return 0,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    // All users may read the event log.
    let words = reason.split_inclusive(char::is_whitespace);
    let reason: String = words.map(|word| if word.contains("updraft1:") { "(the ticket) " } else { word }).collect();
    report_error(&format!("the installer could not set up this machine: {reason}"));
    // The file is missing if `setup` failed early.
    let _ = new_settings.map(fs::remove_file);
    1
}
