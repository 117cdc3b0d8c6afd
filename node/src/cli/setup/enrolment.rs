//! Waits until a peer that was set up is admitted, so that a configuration tool sees a refusal as a failure.

use std::path::Path;
use std::time::{Duration, Instant};

use updraft_api::messages::ApiRequest;
use updraft_api::views::{Refusal, StatusView};
use updraft_daemon::runtime::api::views::refusal_text;

use crate::cli::{CommandError, Output, api};

/// Time within which a new machine must reach the repository.
const ENROLMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Uptime of the node by which a reachable seed has admitted or refused it, in milliseconds.
const FIRST_DIAL_TIMEOUT_MS: u64 = 5_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of a machine's enrolment.
#[derive(Debug, PartialEq, Eq)]
enum EnrolmentState {
    Admitted,
    Refused(Refusal),
    /// No node answers, but the machine has the metadata: from an earlier run, a web seed or a stick.
    Offline,
    Pending,
}

fn state_of(status: &StatusView) -> EnrolmentState {
    match (status.refused, &status.repository.head) {
        (Some(Refusal::NotYet), _) | (None, None) => EnrolmentState::Pending,
        (Some(refusal), _) => EnrolmentState::Refused(refusal),
        (None, Some(_)) if status.connected_peers > 0 => EnrolmentState::Admitted,
        (None, Some(_)) if status.uptime_ms >= FIRST_DIAL_TIMEOUT_MS => EnrolmentState::Offline,
        (None, Some(_)) => EnrolmentState::Pending,
    }
}

/// Waits for the peer in `data_dir`. Fails if the seed refuses it, or if it does not reach the repository in time.
pub(super) fn wait(data_dir: &Path, output: &mut Output) -> Result<(), CommandError> {
    let deadline = Instant::now() + ENROLMENT_TIMEOUT;
    loop {
        // A node that updates itself is gone for a moment.
        let status = api::call::<StatusView>(data_dir, &ApiRequest::Status { explain: false }, output);
        match status.as_ref().map_or(EnrolmentState::Pending, state_of) {
            EnrolmentState::Admitted => return Ok(()),
            EnrolmentState::Offline => {
                output.warn("no seed or peer answers at the moment; the node keeps trying");
                return Ok(());
            }
            EnrolmentState::Refused(refusal) => return Err(CommandError::error(refusal_text(refusal))),
            EnrolmentState::Pending if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            EnrolmentState::Pending => {
                let reason = status?.subscriptions.into_iter().find_map(|subscription| subscription.reason);
                let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
                let message = format!("no seed has admitted this machine in {} s{reason}", ENROLMENT_TIMEOUT.as_secs());
                let hint = "the node keeps trying: see `updraft status`. To set up a machine offline, add --no-wait";
                return Err(CommandError::error(message).with_hint(hint));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use updraft_api::test_util::sample_status;

    use super::*;

    #[test]
    fn only_a_final_refusal_fails_and_only_a_machine_with_metadata_may_be_offline() {
        let state = |refused, has_head: bool, connected_peers, uptime_ms| {
            let mut status = StatusView { refused, uptime_ms, connected_peers, ..sample_status() };
            status.repository.head.take_if(|_| !has_head);
            state_of(&status)
        };
        assert_eq!(state(None, true, 1, 0), EnrolmentState::Admitted);
        assert_eq!(state(Some(Refusal::Revoked), true, 0, 60_000), EnrolmentState::Refused(Refusal::Revoked));
        assert_eq!(state(Some(Refusal::NotYet), true, 0, 60_000), EnrolmentState::Pending);
        assert_eq!(state(None, true, 0, 0), EnrolmentState::Pending, "a refusal may be on its way");
        assert_eq!(state(None, true, 0, 60_000), EnrolmentState::Offline);
        assert_eq!(state(None, false, 0, 60_000), EnrolmentState::Pending);
    }
}
