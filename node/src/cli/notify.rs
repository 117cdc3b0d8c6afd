//! `updraft notify`: tests the delivery of alarms.

use clap::Subcommand;
use updraft_api::messages::ApiRequest;
use updraft_api::results::TestAlarmView;

use super::output::printable;
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send a test alarm to each webhook and command, and show which of them accept it
    Test,
}

/// Runs `updraft notify test`. The node sends the test alarms, not this process, because the node may run as another
/// user with other permissions.
pub(crate) fn run(command: NotifyCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let NotifyCommand::Test = command;
    let view: TestAlarmView = api::call(&global.data_dir()?, &ApiRequest::TestAlarm {}, output)?;
    output.print(&view, |view, _| {
        let accepted = view.accepted.iter().map(|target| format!("accepted by {}\n", printable(target)));
        let failed = view.failed.iter().map(|failed| format!("not accepted by {}\n", printable(failed)));
        accepted.chain(failed).collect()
    })?;
    Ok(if view.failed.is_empty() { ExitCode::Ok } else { ExitCode::Error })
}
