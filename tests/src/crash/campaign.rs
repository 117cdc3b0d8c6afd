//! A campaign: scenes that are played with crashes in them, and the count of it.
//!
//! A story is one play of a scene: it begins where the scene does, goes from crash to crash, each time on
//! from what the last one left, and ends when the peer was left alone. After every crash all of it is held
//! against what may never be; whatever that finds is a violation, none of which is forgiven.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::fault::DiskFault;
use super::rig::{CrashRig, KillPoint, RunOptions, RunOutcome};
use super::scenario::{CrashScenario, LOOPING, MAX_ATTEMPTS};

/// How long a peer that is done is watched before it is killed once more: what it left stays left.
const SETTLE_PERIOD: Duration = Duration::from_millis(60);

/// What a campaign counted.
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

    /// Of those, how many came right after a step.
    pub fn at_steps(&self) -> u64 {
        self.at_steps.load(Ordering::Relaxed)
    }

    /// How many came while the disk took no more.
    pub fn on_full_disks(&self) -> u64 {
        self.on_full_disks.load(Ordering::Relaxed)
    }

    /// Stories that came to their end.
    pub fn recoveries(&self) -> u64 {
        self.recoveries.load(Ordering::Relaxed)
    }

    /// By scene and journal state, how often a peer was dead there.
    ///
    /// # Panics
    /// After a panic.
    pub fn kills_by_state(&self) -> BTreeMap<(CrashScenario, String), u64> {
        self.kills_by_state.lock().expect("no panic").clone()
    }

    /// Everything that may never be and was.
    ///
    /// # Panics
    /// After a panic.
    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().expect("no panic").clone()
    }
}

/// One play of a scene.
#[derive(Debug)]
pub struct ScenarioRun<'a> {
    rig: &'a CrashRig,
    scenario: CrashScenario,
    stats: &'a CrashStats,
    /// What happened so far, for people.
    crashes: Vec<String>,
    /// The attempt that the journal named last, and its starts.
    attempts: (String, u32),
}

impl<'a> ScenarioRun<'a> {
    /// Begins where the scene does. The program that is installed runs all the time.
    pub fn begin(rig: &'a CrashRig, scenario: CrashScenario, stats: &'a CrashStats) -> Self {
        rig.restore(scenario);
        rig.saves.begin();
        Self::resume(rig, scenario, stats, "")
    }

    /// Goes on from what is there; `what` says how that came about.
    pub fn resume(rig: &'a CrashRig, scenario: CrashScenario, stats: &'a CrashStats, what: &str) -> Self {
        let crashes = if what.is_empty() { Vec::new() } else { vec![what.to_owned()] };
        Self { rig, scenario, stats, crashes, attempts: (String::new(), 0) }
    }

    /// Lets the peer live until `death`, and looks at what is left.
    pub fn crash(&mut self, kill: KillPoint) -> RunOutcome {
        self.run_peer(kill, None)
    }

    /// The same, where the disk of the peer is full after `step`. It has room again once the peer is dead.
    pub fn crash_full(&mut self, step: u64, kill: KillPoint) -> RunOutcome {
        self.run_peer(kill, Some(step))
    }

    fn run_peer(&mut self, kill: KillPoint, full_after: Option<u64>) -> RunOutcome {
        let rig = self.rig;
        let (begun, home) = (rig.start_count(LOOPING), &rig.home);
        let trouble = full_after.map(|step| (step, DiskFault::Full, home.clone()));
        rig.saves.work(true);
        let outcome = rig.run(self.scenario, kill, &RunOptions { fault: trouble, ..RunOptions::default() });
        let (by_release, is_full) = (rig.start_count(LOOPING) > begun, DiskFault::Full.is_active(home));
        let disk = if is_full { " on a full disk" } else { "" };
        self.crashes.push(if by_release { "killed by its release".to_owned() } else { format!("{kill:?}{disk}") });
        // Whoever had come to the end was not killed at its work.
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

    /// Looks at what is left.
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

    /// The peer is left alone, and ends what it began.
    ///
    /// # Panics
    /// Where it does not.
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

    /// The peer came to the end of the scene, and was killed there.
    pub fn ended(mut self) {
        self.inspect();
        self.stats.recoveries.fetch_add(1, Ordering::Relaxed);
        self.check_final_state();
    }

    /// All is as it must be at the end of the scene.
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

/// Every step of a scene is one at which a peer dies once and is started again. What comes before the switch to a
/// release on trial is left to the scenes without. Returns how many steps there are.
///
/// # Panics
/// Where a peer does not go on.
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
