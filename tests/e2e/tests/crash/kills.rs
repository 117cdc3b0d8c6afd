//! The crash campaign: real nodes that install, killed at every step they take and at any instant. They install with
//! and without activation: releases that are healthy, that are unhealthy, and that kill the node. They roll back by
//! themselves and at an operator's request.
//!
//! After each crash `current` leads to a complete release whose every byte was signed, what the journal
//! calls installed is installed, and the node goes on by itself to where it was going. What the installed program saved all the
//! while is still there. In the campaign that needs root, two of three nodes are another user than the program, and one of
//! these has a disk that is full now and then.
//!
//! An ordinary run kills some 520 times in the middle of something; `UPDRAFT_CRASH_KILLS=10000 cargo test -p updraft-tests --test crash -- --include-ignored --nocapture`
//! kills as often as it says. `UPDRAFT_CRASH_SEED` repeats the choices of a run that failed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use updraft_test_support::small_disk::SmallDisk;
use updraft_tests::crash::campaign::{CrashStats, ScenarioRun, sweep};
use updraft_tests::crash::rig::{CrashRig, KillPoint, RunOutcome};
use updraft_tests::crash::saves::SHARED;
use updraft_tests::crash::scenario::CrashScenario;
use updraft_tests::process::print_note;

use super::PROGRAM;
use super::full_disk::{DISK_MIB, as_nobody, prepare_as_nobody};

/// Kills of an ordinary run.
const KILLS: u64 = 520;

/// One kill in this many is at a random instant instead of a step.
const ONE_AT_ANY_INSTANT: u64 = 3;

/// On a small disk, one kill in this many happens while the disk is full.
const ONE_ON_A_FULL_DISK: u64 = 2;

/// Index of the parallel worker that has the small disk.
const WITH_A_SMALL_DISK: usize = 2;

/// Maximum number of crashes in a row before the node may finish.
const MAX_IN_A_ROW: u64 = 12;

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().map_or(otherwise, |text| text.parse().expect("a number"))
}

pub(super) fn random_seed() -> u64 {
    number("UPDRAFT_CRASH_SEED", 0x0075_7064_7261_6674)
}

/// Kills a peer again and again, each time resuming from what the last crash left.
fn kill_randomly(
    rig: &CrashRig,
    is_small: bool,
    steps: &BTreeMap<CrashScenario, u64>,
    kills: u64,
    rng: &mut SmallRng,
    stats: &CrashStats,
) {
    while stats.kills() < kills {
        let scenario = CrashScenario::ALL[rng.random_range(0..CrashScenario::ALL.len())];
        let longest_us = if scenario.has_activation() { 800_000 } else { 400_000 };
        let mut run = ScenarioRun::begin(rig, scenario, stats);
        for _ in 0..rng.random_range(1..=MAX_IN_A_ROW) {
            let step = rng.random_range(1..=steps[&scenario]);
            let kill = if rng.random_range(0..ONE_AT_ANY_INSTANT) == 0 {
                KillPoint::After(Duration::from_micros(rng.random_range(0..longest_us)))
            } else {
                KillPoint::AtStep(step)
            };
            let is_full = is_small && rng.random_range(0..ONE_ON_A_FULL_DISK) == 0;
            let life = if is_full { run.crash_full(step, kill) } else { run.crash(kill) };
            if life == RunOutcome::Done {
                break;
            }
        }
        run.end();
    }
}

/// The scenarios of each parallel worker.
fn shares() -> [Vec<CrashScenario>; 3] {
    [
        vec![CrashScenario::First, CrashScenario::Rollback, CrashScenario::ActivatedRollback],
        vec![CrashScenario::Upgrade, CrashScenario::Collect, CrashScenario::Unhold],
        vec![CrashScenario::Probation, CrashScenario::Unhealthy, CrashScenario::Looping, CrashScenario::GivenUp],
    ]
}

#[test]
fn a_node_killed_anywhere_goes_on_and_current_is_always_whole() {
    run_campaign(CampaignSetup::OneUser);
}

#[test]
#[ignore = "needs root, to mount and to be another user"]
fn a_node_of_another_user_killed_anywhere_goes_on_even_with_a_full_disk() {
    run_campaign(CampaignSetup::TwoUsersAndSmallDisk);
}

#[derive(Clone, Copy, PartialEq)]
enum CampaignSetup {
    OneUser,
    TwoUsersAndSmallDisk,
}

fn run_campaign(setup: CampaignSetup) {
    let started = Instant::now();
    let kills = number("UPDRAFT_CRASH_KILLS", KILLS);
    let stats = CrashStats::default();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let place = |worker: usize| scratch.path().join(worker.to_string());
    let needs_root = setup == CampaignSetup::TwoUsersAndSmallDisk;
    let small_disk = needs_root.then(|| SmallDisk::mount(&place(WITH_A_SMALL_DISK).join("home"), DISK_MIB));
    let nobody = needs_root.then(|| as_nobody(scratch.path()));
    // One node is the same user as the program.
    let prepare = |worker: usize| match nobody {
        Some(program) if worker > 0 => prepare_as_nobody(program, &place(worker), &SHARED),
        _ => CrashRig::prepare(PROGRAM, &place(worker), &place(worker).join("home"), &SHARED),
    };
    let steps = std::thread::scope(|scope| {
        let workers: Vec<_> = shares()
            .into_iter()
            .enumerate()
            .map(|(worker, scenarios)| {
                let stats = &stats;
                scope.spawn(move || {
                    let rig = prepare(worker);
                    let steps: Vec<_> =
                        scenarios.into_iter().map(|scenario| (scenario, sweep(&rig, scenario, stats))).collect();
                    (rig, steps)
                })
            })
            .collect();
        let swept: Vec<_> = workers.into_iter().map(|worker| worker.join().expect("no panic")).collect();
        let steps: BTreeMap<CrashScenario, u64> = swept.iter().flat_map(|(_, steps)| steps.iter().copied()).collect();
        for (worker, (rig, _)) in swept.into_iter().enumerate() {
            let stats = &stats;
            let steps = steps.clone();
            let mut rng = SmallRng::seed_from_u64(random_seed() + worker as u64);
            let is_small = small_disk.is_some() && worker == WITH_A_SMALL_DISK;
            scope.spawn(move || kill_randomly(&rig, is_small, &steps, kills, &mut rng, stats));
        }
        steps
    });
    let deaths = stats.kills_by_state();
    let violations = stats.violations();
    print_note(&format!(
        "{} kills ({} of them right after a step, of {steps:?}; {} on a full disk), {} recoveries, {} violations, in {:.0} s; the journal stood at {deaths:?}",
        stats.kills(),
        stats.at_steps(),
        stats.on_full_disks(),
        stats.recoveries(),
        violations.len(),
        started.elapsed().as_secs_f64()
    ));
    assert_eq!(violations, Vec::<String>::new());
    for (scenario, state) in [
        (CrashScenario::First, "none"),
        (CrashScenario::First, "armed"),
        (CrashScenario::Upgrade, "armed"),
        (CrashScenario::Upgrade, "switched"),
        (CrashScenario::Upgrade, "committed"),
        (CrashScenario::Rollback, "rolling_back"),
        (CrashScenario::Probation, "armed"),
        (CrashScenario::Probation, "switched"),
        (CrashScenario::Probation, "probation"),
        (CrashScenario::Unhealthy, "switched"),
        (CrashScenario::Unhealthy, "probation"),
        (CrashScenario::Unhealthy, "rolling_back"),
        (CrashScenario::Unhealthy, "committed"),
        (CrashScenario::Looping, "switched"),
        (CrashScenario::GivenUp, "rolling_back"),
        (CrashScenario::ActivatedRollback, "rolling_back"),
        (CrashScenario::Unhold, "probation"),
    ] {
        assert!(
            deaths.contains_key(&(scenario, state.to_owned())),
            "no node died in {scenario:?} at {state}: {deaths:?}"
        );
    }
}
