//! `updraft clock trust` and `updraft metadata trust`: operator overrides of the node's safety checks.

use clap::Subcommand;
use updraft_api::messages::ApiRequest;
use updraft_api::views::StatusView;

use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum ClockCommand {
    /// Trust this machine's clock, although metadata was signed at a later time
    Trust,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum MetadataCommand {
    /// Let a restored seed sign again. Do this only if nothing newer than its backup was ever signed
    Trust,
}

/// Runs `updraft clock trust`, which marks the node's clock as trusted.
pub(crate) fn trust_clock(
    ClockCommand::Trust: ClockCommand,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let view: StatusView = api::call(&global.data_dir()?, &ApiRequest::TrustClock {}, output)?;
    output.print(&view, |view, _| {
        view.clock.as_ref().map_or_else(String::new, |clock| match &clock.reason {
            None => format!("the clock is trusted: {}\n", clock.now),
            Some(reason) => format!("still not trusted: {reason}\n"),
        })
    })?;
    let trusted = view.clock.as_ref().is_some_and(|clock| clock.trusted);
    Ok(if trusted { ExitCode::Ok } else { ExitCode::BlockedByPolicy })
}

/// Declares that a restored seed's metadata is the newest, so that the seed may sign again. Works whether the seed is
/// running or not.
pub(crate) fn trust_metadata(
    MetadataCommand::Trust: MetadataCommand,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let response = api::call_or_start::<StatusView>(&data_dir, ApiRequest::TrustMetadata {}, Vec::new(), output)?;
    output.print(&response.view, |_, _| "the seed signs again, on top of the metadata that it has\n".to_owned())?;
    Ok(ExitCode::Ok)
}
