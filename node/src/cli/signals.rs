//! Listens for the signals that stop a command or reload its settings.

use std::io;

use updraft_platform::signals::{ReloadSignal, StopSignals};

use super::CommandError;

/// Listens for stop requests. Call it before starting a node, so that a request during the start leads to a graceful
/// shutdown.
pub(super) fn listen_for_stop() -> Result<StopSignals, CommandError> {
    StopSignals::listen().map_err(|error| cannot_listen(&error))
}

pub(super) fn listen_for_reload() -> Result<ReloadSignal, CommandError> {
    ReloadSignal::listen().map_err(|error| cannot_listen(&error))
}

fn cannot_listen(error: &io::Error) -> CommandError {
    CommandError::error(format!("signals cannot be listened for: {error}"))
}
