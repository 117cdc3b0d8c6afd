//! Fault injection: disks and directories that fail in the middle of an operation, and work again once they are
//! repaired.
//!
//! The peer injects the fault itself, right after a step, so that it falls exactly between two steps. The harness
//! clears the fault while the peer keeps running, without a restart.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use updraft_test_support::small_disk::fill;

use super::rig::{CrashRig, KillPoint, RunOptions};
use super::scenario::CrashScenario;
use crate::process::DEADLINE;

/// Name of the file that fills a disk.
const FILLER: &str = "filler";
/// Minimum duration of a fault once it is seen: the peer may have finished just before, and hit the fault only then.
const MIN_FAULT_PERIOD: Duration = Duration::from_millis(250);
/// Duration of a fault if the peer neither reports it nor finishes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A kind of injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The disk is full.
    Full,
    /// The directory and those in it may not be written any more.
    Forbidden,
}

impl DiskFault {
    /// The name, for the environment.
    pub fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Forbidden => "forbidden",
        }
    }

    /// The text with which a peer reports this fault.
    fn message(self) -> &'static str {
        match self {
            Self::Full => "free some space",
            Self::Forbidden => "has no right to it",
        }
    }

    /// The fault with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Full, Self::Forbidden].into_iter().find(|fault| fault.name() == name)
    }

    /// Injects the fault, as far as the system permits.
    pub fn inject(self, directory: &Path) {
        match self {
            Self::Full => fill(&directory.join(FILLER), u64::MAX),
            Self::Forbidden => set_modes(directory, 0o555),
        }
    }

    pub fn is_active(self, directory: &Path) -> bool {
        match self {
            Self::Full => directory.join(FILLER).exists(),
            Self::Forbidden => fs::metadata(directory).is_ok_and(|found| found.permissions().mode() & 0o200 == 0),
        }
    }

    /// Clears the fault.
    ///
    /// # Panics
    /// If that does not work.
    pub fn clear(self, directory: &Path) {
        match self {
            Self::Full => fs::remove_file(directory.join(FILLER)).expect("removable"),
            Self::Forbidden => set_modes(directory, 0o755),
        }
        assert!(!self.is_active(directory), "{self:?} cannot be ended");
    }
}

fn set_modes(directory: &Path, mode: u32) {
    for path in [directory.to_owned(), directory.join("releases"), directory.join("staging")] {
        // Not each of them is there at every step.
        let _ = fs::set_permissions(path, Permissions::from_mode(mode));
    }
}

/// The observations of one run with a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultReport {
    /// The fault was injected: the peer reached that step.
    pub injected: bool,
    /// The peer waited until the fault was cleared.
    pub waited: bool,
    /// The peer reported the fault.
    pub reported: bool,
    /// The peer's status messages during the fault.
    pub messages: Vec<String>,
}

impl CrashRig {
    /// Runs a scenario with a fault in `directory` after `step`, clears the fault while the peer runs, and lets the
    /// peer finish. The peer is then killed.
    ///
    /// # Panics
    /// If the peer ends by itself, or never goes on.
    pub fn run_with_fault(
        &self,
        scenario: CrashScenario,
        step: u64,
        fault: DiskFault,
        directory: &Path,
    ) -> FaultReport {
        self.restore(scenario);
        let extra = RunOptions { fault: Some((step, fault, directory.to_owned())), ..RunOptions::default() };
        let mut peer = self.start(scenario, KillPoint::WhenDone, &extra, false);
        let mut seen = FaultReport { injected: false, waited: false, reported: false, messages: Vec::new() };
        let began = Instant::now();
        let mut since = None;
        let mut over = false;
        let mut pending = None;
        loop {
            peer.require_alive();
            let waited = began.elapsed();
            assert!(
                waited < DEADLINE,
                "{scenario:?}, {fault:?} at step {step}: the node hangs: {seen:?}\n{}",
                peer.log()
            );
            std::thread::sleep(POLL_INTERVAL);
            if since.is_none() && fault.is_active(directory) {
                since = Some(Instant::now());
            }
            let has_lasted = |time| !over && since.is_some_and(|since: Instant| since.elapsed() >= time);
            let Some(status) = self.status() else {
                // The peer cannot even take the request before there is free space.
                let log = peer.log();
                let told = log.contains(fault.message());
                if has_lasted(REPORT_TIMEOUT) || has_lasted(MIN_FAULT_PERIOD) && told {
                    seen = FaultReport { injected: true, waited: true, reported: told, messages: vec![log] };
                    fault.clear(directory);
                    over = true;
                }
                continue;
            };
            let done = self.is_done(&status, scenario);
            let owes = status.warnings.iter().any(|warning| warning.contains("cannot be written"));
            let reason = status.subscriptions.first().and_then(|subscription| subscription.reason.clone());
            let said: Vec<String> = reason.into_iter().chain(status.warnings.iter().cloned()).collect();
            let told = said.iter().any(|text| text.contains(fault.message()));
            if has_lasted(REPORT_TIMEOUT) || has_lasted(MIN_FAULT_PERIOD) && (told || done && !owes) {
                seen = FaultReport { injected: true, waited: !done || owes, reported: told, messages: said };
                fault.clear(directory);
                over = true;
                continue;
            }
            self.request_once(scenario, &status, &mut pending);
            if done && !owes && (over || since.is_none()) {
                peer.kill();
                if fault.is_active(directory) {
                    // The fault came with the last step, and nothing was left to do.
                    fault.clear(directory);
                }
                return seen;
            }
        }
    }
}
