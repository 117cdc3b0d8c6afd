//! The pre-install hook (the setting `ask`): a local program decides whether the running release may be replaced now.

use std::path::Path;

use updraft_engine::io::{HookContext, HookDeferral, InstallResponse, PreInstallHook};
use updraft_platform::command::CommandOutcome;
use updraft_platform::tasks::blocking;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::parse_duration;
use updraft_store::state::StateDb;

use super::InstallWorker;
use crate::runtime::startup::open::wall_clock;

/// Prefix of the database keys that record which release a directory's hook refuses, and since when.
const KEY_PREFIX: &str = "not-now:";

impl InstallWorker {
    /// Runs the pre-install hook in the background.
    pub(super) fn run_hook(
        &self,
        transaction: String,
        release_dir: String,
        hook: PreInstallHook,
        subject: HookContext,
    ) {
        let storage = self.storage.clone();
        let directory = self.directory.clone();
        let max_delay_s = hook.max_defer_s;
        self.commands.spawn(async move {
            let CommandOutcome { result, output, .. } =
                updraft_installer::run_pre_install_hook(Path::new(&directory), &hook, &subject).await;
            let now = wall_clock();
            let is_refused = result.is_err();
            let since = blocking(move || {
                let refused = if is_refused { release_dir.as_str() } else { "" };
                refused_since(&storage.state, &directory, refused, max_delay_s, now)
            });
            let since = since.await;
            let until = parse_until(&output, now);
            let result = result.map_err(|reason| HookDeferral { reason, since, until });
            InstallResponse::HookEnded { transaction, result, output }
        });
    }

    /// Forgets that the pre-install hook has refused installs, so that it may postpone the next release for the maximum
    /// time again. Called whenever a release starts, even without the hook's approval.
    pub(super) fn forget_refusal(&self) {
        refused_since(&self.storage.state, &self.directory, "", 0, wall_clock());
    }
}

/// Records that the pre-install hook refuses the release `refused`, and returns the time at which the refusals began.
/// An empty `refused` records an approval. The start time is kept across restarts and new releases, for machines that
/// are off at night or are offered a release daily.
fn refused_since(state: &StateDb, directory: &str, refused: &str, max_delay_s: u32, now: UtcTime) -> UtcTime {
    let key = format!("{KEY_PREFIX}{directory}");
    let before: Option<(String, UtcTime)> = state.fact(&key).ok().flatten();
    let since = match before {
        Some((release, since)) if release == refused => return since.min(now),
        None if refused.is_empty() => return now,
        Some((release, since))
            if !release.is_empty() && !refused.is_empty() && now.seconds_since(since) < i64::from(max_delay_s) =>
        {
            since.min(now)
        }
        _ => now,
    };
    if let Err(error) = state.put_fact(&key, &(refused, since)) {
        tracing::warn!(%error, "the time since which the pre-install hook refuses could not be saved");
    }
    since
}

/// Parses the time in the last line of the hook's output: `2026-12-22T18:00:00Z`, or `2h` from now.
fn parse_until(output: &str, now: UtcTime) -> Option<UtcTime> {
    let last = output.trim_end().lines().next_back()?.trim();
    let from_now =
        || parse_duration(last).ok().map(|seconds| now.plus_seconds(i64::try_from(seconds).unwrap_or(i64::MAX)));
    last.parse().ok().or_else(from_now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::startup::open::NodeStorage;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    #[test]
    fn a_hook_prints_the_retry_time_in_its_last_line() {
        for (output, expected) in [
            ("a film is being rendered\n2h\n", Some(at(7_200))),
            ("2027-01-15T08:00:30Z", Some(at(30))),
            ("18:00", None),
            ("2h\nor later", None),
            ("", None),
        ] {
            assert_eq!(parse_until(output, at(0)), expected, "{output:?}");
        }
    }

    #[test]
    fn a_refusal_counts_from_the_first_one_until_an_approval() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let storage = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        let since = |refused: &str, seconds: i64| refused_since(&storage.state, "/opt/app", refused, 5, at(seconds));
        assert_eq!(since("", 0), at(0));
        assert_eq!(since("1.0.0-x", 1), at(1));
        assert_eq!(since("1.0.0-x", 9), at(1));
        assert_eq!(since("1.1.0-x", 10), at(10), "the time for the other one is over");
        since("", 11);
        assert_eq!(since("1.1.0-x", 12), at(12));
        assert_eq!(since("1.2.0-x", 14), at(12), "a newer release does not begin it anew");
        assert_eq!(since("1.2.0-x", 5), at(5), "the clock was set back");
    }
}
