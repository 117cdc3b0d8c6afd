//! The crash campaign: scenarios that run with crashes in them, and their statistics.
//!
//! A run starts at the beginning of a scenario, restarts the peer after each crash on what that crash left, and ends
//! when the peer is allowed to finish. All invariants are checked after every crash, and no violation is tolerated.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::fault::DiskFault;
use super::rig::{CrashRig, KillPoint, RunOptions, RunOutcome};
use super::scenario::{CrashScenario, LOOPING, MAX_ATTEMPTS};

/// Time for which a finished peer is watched before it is killed once more, to check that its state is stable.
const SETTLE_PERIOD: Duration = Duration::from_millis(60);

/// The statistics of a campaign.
#[derive(Debug, Default)]
pub struct CrashStats {
    kills: AtomicU64,
    at_steps: AtomicU64,
    on_full_disks: AtomicU64,
    recoveries: AtomicU64,
    kills_by_state: Mutex<BTreeMap<(CrashScenario, String), u64>>,
    violations: Mutex<Vec<String>>,
}

impl CrashStats {
    /// Crashes so far.
    pub fn kills(&self) -> u64 {
        self.kills.load(Ordering::Relaxed)
    }

    /// Number of crashes right after a step.
    pub fn at_steps(&self) -> u64 {
        self.at_steps.load(Ordering::Relaxed)
    }

    /// Number of crashes while the disk was full.
    pub fn on_full_disks(&self) -> u64 {
        self.on_full_disks.load(Ordering::Relaxed)
    }

    /// Number of runs that reached the end of their scenario.
    pub fn recoveries(&self) -> u64 {
        self.recoveries.load(Ordering::Relaxed)
    }

    /// Number of crashes by scenario and journal state.
    ///
    /// # Panics
    /// After a panic.
    pub fn kills_by_state(&self) -> BTreeMap<(CrashScenario, String), u64> {
        self.kills_by_state.lock().expect("no panic").clone()
    }

    /// All invariant violations so far.
    ///
    /// # Panics
    /// After a panic.
    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().expect("no panic").clone()
    }
}

/// One run of a scenario.
#[derive(Debug)]
pub struct ScenarioRun<'a> {
    rig: &'a CrashRig,
    scenario: CrashScenario,
    stats: &'a CrashStats,
    /// Descriptions of the crashes so far, for messages.
    crashes: Vec<String>,
    /// The attempt that the journal named last, and its starts.
    attempts: (String, u32),
}

impl<'a> ScenarioRun<'a> {
    /// Starts at the beginning of the scenario. The installed program runs all the time.
    pub fn begin(rig: &'a CrashRig, scenario: CrashScenario, stats: &'a CrashStats) -> Self {
        rig.restore(scenario);
        rig.saves.begin();
        Self::resume(rig, scenario, stats, "")
    }

    /// Continues from the current state on disk; `what` describes how that came about.
    pub fn resume(rig: &'a CrashRig, scenario: CrashScenario, stats: &'a CrashStats, what: &str) -> Self {
        let crashes = if what.is_empty() { Vec::new() } else { vec![what.to_owned()] };
        Self { rig, scenario, stats, crashes, attempts: (String::new(), 0) }
    }

    /// Runs the peer until `kill`, and inspects what is left.
    pub fn crash(&mut self, kill: KillPoint) -> RunOutcome {
        self.run_peer(kill, None)
    }

    /// Like [`Self::crash`], but the peer's disk is full after `step`. The space is freed once the peer is dead.
    pub fn crash_full(&mut self, step: u64, kill: KillPoint) -> RunOutcome {
        self.run_peer(kill, Some(step))
    }

    fn run_peer(&mut self, kill: KillPoint, full_after: Option<u64>) -> RunOutcome {
        let rig = self.rig;
        let begun = rig.start_count(LOOPING);
        let home = &rig.home;
        let trouble = full_after.map(|step| (step, DiskFault::Full, home.clone()));
        rig.saves.work(true);
        let outcome = rig.run(self.scenario, kill, &RunOptions { fault: trouble, ..RunOptions::default() });
        let by_release = rig.start_count(LOOPING) > begun;
        let is_full = DiskFault::Full.is_active(home);
        let disk = if is_full { " on a full disk" } else { "" };
        self.crashes.push(if by_release { "killed by its release".to_owned() } else { format!("{kill:?}{disk}") });
        // A peer that had finished was not killed in the middle of its work.
        if outcome == RunOutcome::Killed {
            self.stats.kills.fetch_add(1, Ordering::Relaxed);
            if !by_release && matches!(kill, KillPoint::AtStep(_)) {
                self.stats.at_steps.fetch_add(1, Ordering::Relaxed);
            }
            self.stats.on_full_disks.fetch_add(u64::from(is_full), Ordering::Relaxed);
        }
        self.inspect();
        if is_full {
            DiskFault::Full.clear(home);
        }
        outcome
    }

    /// Checks the invariants on what the crash left.
    fn inspect(&mut self) {
        let mut found = self.rig.inspect(self.scenario);
        if found.attempts.0 == self.attempts.0 && found.attempts.1 < self.attempts.1 {
            found.violations.push(format!("{:?} attempts were written down, now {:?}", self.attempts, found.attempts));
        }
        self.attempts = found.attempts;
        *self.stats.kills_by_state.lock().expect("no panic").entry((self.scenario, found.journal)).or_default() += 1;
        let run = format!("{:?}, {}", self.scenario, self.crashes.join(", "));
        let told = found.violations.into_iter().map(|violation| format!("{run}: {violation}"));
        self.stats.violations.lock().expect("no panic").extend(told);
    }

    /// Lets the peer finish what it began.
    ///
    /// # Panics
    /// If it does not.
    pub fn end(mut self) {
        let lives = if self.scenario.kills_the_node() { MAX_ATTEMPTS } else { 0 };
        let mut ended = self.crash(KillPoint::WhenDone);
        for _ in 0..lives {
            if ended == RunOutcome::Killed {
                ended = self.crash(KillPoint::WhenDone);
            }
        }
        assert_eq!(ended, RunOutcome::Done, "{:?}, {}", self.scenario, self.crashes.join(", "));
        self.stats.recoveries.fetch_add(1, Ordering::Relaxed);
        self.check_final_state();
        if self.scenario.has_activation() {
            self.crash(KillPoint::After(SETTLE_PERIOD));
            self.check_final_state();
        }
    }

    /// Ends a run whose peer finished the scenario and was then killed.
    pub fn ended(mut self) {
        self.inspect();
        self.stats.recoveries.fetch_add(1, Ordering::Relaxed);
        self.check_final_state();
    }

    /// Checks the final state of the scenario.
    fn check_final_state(&mut self) {
        let found = self.rig.inspect(self.scenario);
        let run = format!("{:?}, {}", self.scenario, self.crashes.join(", "));
        let wrong = |what: String| self.stats.violations.lock().expect("no panic").push(format!("{run}: {what}"));
        if found.current.as_deref() != Some(self.scenario.target()) {
            wrong(format!("in the end `current` leads to {:?}", found.current));
        }
        if found.quarantined.as_deref() != self.scenario.quarantines() {
            wrong(format!("in the end {:?} is quarantined", found.quarantined));
        }
        if found.held.first().map(String::as_str) != self.scenario.holds() {
            wrong(format!("in the end {:?} is held", found.held));
        }
    }
}

/// Kills and restarts a peer once at every step of a scenario. Steps before the switch to a release with activation are
/// left to the scenarios without activation. Returns the number of steps.
///
/// # Panics
/// If a peer does not go on.
pub fn sweep(rig: &CrashRig, scenario: CrashScenario, stats: &CrashStats) -> u64 {
    let first = if scenario.has_activation() && scenario.unpacks() { rig.steps_until_armed(scenario) } else { 1 };
    for step in first.. {
        let mut run = ScenarioRun::begin(rig, scenario, stats);
        let outcome = run.crash(KillPoint::AtStep(step));
        if outcome == RunOutcome::Done || rig.start_count(LOOPING) > 0 {
            return step - 1;
        }
        run.end();
    }
    unreachable!("a scene ends")
}
