//! The start history that `updraft launch` keeps for a node that installs itself: `launch.json` in the install
//! directory. The launcher writes it; the node reads from it why a release was rolled back.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use updraft_platform::atomic;
use updraft_platform::bounded;

pub const RECORD_NAME: &str = "launch.json";
/// Maximum size of `launch.json`, in bytes. Bounds the cost of reading a damaged file.
const MAX_RECORD_BYTES: u64 = 64 * 1024;

/// The state that `updraft launch` keeps between starts of the node. A release is identified by the name of its
/// directory in `releases/`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LaunchRecord {
    /// The release that was started most recently. Empty if the launcher started its own copy of the program instead.
    pub release: String,
    /// The number of consecutive failed starts of `release`. A start in progress counts as failed.
    pub failed: u32,
    /// The last known good release: the most recent release that kept running after its start.
    pub good: Option<String>,
    /// The previous known good release, which the release in `good` succeeded.
    pub before: Option<String>,
    /// The most recent failed start, with its reason.
    pub failure: Option<LaunchFailure>,
    /// The version of the launcher that ran last.
    pub package: Option<String>,
}

/// A start that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchFailure {
    pub release: String,
    pub reason: String,
}

impl LaunchRecord {
    /// Reads the record from `path`. A missing or damaged file gives an empty record, because refusing to start the
    /// node would be worse.
    pub fn read(path: &Path) -> Self {
        let bytes = bounded::read(path, MAX_RECORD_BYTES).ok();
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Writes the record to `path`. A failure is only logged: the launcher continues with the record in memory.
    pub fn write(&self, path: &Path) {
        let written = serde_json::to_vec(self).map_err(io::Error::other);
        if let Err(error) = written.and_then(|bytes| atomic::write(path, &bytes, 0o600)) {
            tracing::warn!(%error, path = %path.display(), "failed starts are counted until this launcher ends");
        }
    }

    /// Records `current` as the release to be started. If the release has changed, resets the count of failed starts.
    pub fn observe_current(&mut self, current: &str) {
        if self.release == current {
            return;
        }
        // The node rolled back by itself: the release that it left is no rollback target.
        if self.before.as_deref() == Some(current) {
            self.good = self.before.take();
        }
        current.clone_into(&mut self.release);
        self.failed = 0;
    }

    /// Returns the release to roll back to, if the current release has failed `tries` starts. An empty name means the
    /// launcher's own copy of the program, which is used if no release ever kept running.
    pub fn rollback_target(&self, tries: u32, exists: impl Fn(&str) -> bool) -> Option<String> {
        let target = self.good.clone().unwrap_or_default();
        Some(target)
            .filter(|target| self.failed >= tries && *target != self.release && (target.is_empty() || exists(target)))
    }

    /// Records that the most recently started release kept running, which makes it the last known good release.
    pub fn start_succeeded(&mut self) {
        self.failed = 0;
        if !self.release.is_empty() && self.good.as_deref() != Some(&self.release) {
            self.before = self.good.replace(self.release.clone());
        }
    }

    /// Decrements the count of failed starts, so that the most recent start does not count as a failure.
    pub fn discount_start(&mut self) {
        self.failed = self.failed.saturating_sub(1);
    }

    /// Records why the release that was started last failed.
    pub fn record_failure(&mut self, reason: String) {
        self.failure = Some(LaunchFailure { release: self.release.clone(), reason });
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_release_that_fails_too_often_rolls_back_to_the_last_known_good() {
        let mut record = LaunchRecord { good: Some("1".to_owned()), ..LaunchRecord::default() };
        for _ in 0..3 {
            record.observe_current("2");
            assert_eq!(record.rollback_target(3, |_| true), None);
            record.failed += 1;
        }
        assert_eq!(record.rollback_target(3, |_| false), None, "it is not there any more");
        assert_eq!(record.rollback_target(3, |_| true), Some("1".to_owned()));
        record.observe_current("1");
        assert_eq!((record.failed, record.release.as_str()), (0, "1"));
        record.failed = 9;
        assert_eq!(record.rollback_target(3, |_| true), None, "there is nothing else");
    }

    #[test]
    fn another_release_starts_with_a_clean_slate() {
        let good = Some("1".to_owned());
        let mut record = LaunchRecord { release: "2".to_owned(), failed: 9, good, ..LaunchRecord::default() };
        record.observe_current("3");
        assert_eq!((record.failed, record.rollback_target(3, |_| true)), (0, None));
    }

    #[test]
    fn a_release_that_the_node_rolled_back_is_no_rollback_target() {
        let mut record = LaunchRecord::default();
        for release in ["1", "2"] {
            record.observe_current(release);
            record.start_succeeded();
        }
        // Its probation was longer than the time in which a start settles.
        record.observe_current("1");
        record.observe_current("3");
        record.failed = 3;
        assert_eq!(record.rollback_target(3, |_| true), Some("1".to_owned()));
    }

    #[test]
    fn a_first_release_rolls_back_to_the_copy_that_installed_it() {
        let mut record = LaunchRecord::default();
        record.start_succeeded();
        record.observe_current("1");
        assert_eq!(record.rollback_target(3, |_| false), None);
        record.failed = 3;
        assert_eq!(record.rollback_target(3, |_| false), Some(String::new()));
        record.observe_current("");
        record.failed = 3;
        assert_eq!(record.rollback_target(3, |_| false), None, "there is nothing else");
    }

    #[test]
    fn a_damaged_record_is_an_empty_one() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join(RECORD_NAME);
        assert_eq!(LaunchRecord::read(&path), LaunchRecord::default());
        fs::write(&path, b"{\"failed\": \"many\"").expect("written");
        assert_eq!(LaunchRecord::read(&path), LaunchRecord::default());
        let mut record = LaunchRecord { release: "2".to_owned(), failed: 1, ..LaunchRecord::default() };
        record.record_failure("exit status: 3".to_owned());
        record.write(&path);
        assert_eq!(LaunchRecord::read(&path), record);
    }
}
