//! The model test: random histories of commands and faults on real engines, checked by a reference model.
//!
//! | module | provides |
//! |---|---|
//! | `history` | the steps, and the strategy that draws them |
//! | `driver`, `transcript` | one run on the virtual network, and its record |
//! | `reference`, `violation` | the rules, which share no code with the engine |
//! | `search` | seeds and shrinking |
//!
//! "The model test" in `docs/testing.md` has the commands.

#![expect(clippy::print_stdout, reason = "the long runs report to a person")]

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use updraft_simulation::virtual_network::ObservedEvent;

use self::driver::play;
use self::history::{
    ChannelCommand, DeploymentRing, FleetHistory, HistoryStep, MINUTE_MS, MachineAction, MachineId, ReleaseHealth,
    StopKind,
};
use self::search::{history_of, shrink};
use self::transcript::TranscriptEntry;
use self::violation::{RuleId, RuleViolation};

mod driver;
mod history;
mod reference;
mod search;
mod transcript;
mod violation;

/// The seeds that CI plays, in about 20 seconds.
const CI_SEEDS: Range<u64> = 0..64;
/// Histories that the survey shrinks for each rule.
const SURVEY_CANDIDATES: usize = 2;

/// The rules that the engine breaks today. The redesign of issue 48 deletes entries; nothing may add one.
fn is_known_broken(violation: &RuleViolation) -> bool {
    matches!(
        violation,
        RuleViolation::IgnoredCanary { .. }
            | RuleViolation::UnearnedStage { .. }
            | RuleViolation::UnprovenFallback { .. }
            | RuleViolation::LeftoverInstallNow { .. }
            | RuleViolation::RollbackToHalted { .. }
            | RuleViolation::RollbackToFailed { .. }
            | RuleViolation::RollbackToUnproven { .. }
            | RuleViolation::RollbackWidens { .. }
            | RuleViolation::RollbackMissesGood { .. }
            | RuleViolation::MissedHalt { .. }
            | RuleViolation::NeedlessHalt { .. }
            | RuleViolation::HiddenFailure { .. }
            | RuleViolation::StarvedMachine { .. }
            | RuleViolation::FixBlockedByHalt { .. }
            | RuleViolation::KeptRecalled { .. }
            | RuleViolation::MissedGoodRelease { .. }
            | RuleViolation::NothingWorks { .. }
            | RuleViolation::UnlistedRelease { .. }
    )
}

/// A number from the environment.
fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Seeds from `UPDRAFT_MODEL_SEED` on, for `UPDRAFT_MODEL_SECONDS` or a minute. There is at least one.
fn timed_seeds(default_first: u64) -> impl Iterator<Item = u64> {
    let first = setting("UPDRAFT_MODEL_SEED").unwrap_or(default_first);
    let deadline = Instant::now() + Duration::from_secs(setting("UPDRAFT_MODEL_SECONDS").unwrap_or(60));
    println!("the first seed is {first}");
    (first..).take_while(move |seed| *seed == first || Instant::now() < deadline)
}

/// Plays the histories of these seeds on all processors. Fails with a shrunk history at the first violation that is not
/// excused.
fn check(seeds: impl Iterator<Item = u64> + Send, is_excused: fn(&RuleViolation) -> bool) {
    let (start, seeds, has_failed) = (Instant::now(), Mutex::new(seeds), AtomicBool::new(false));
    let next_seed = || seeds.lock().expect("no panic while it is locked").next();
    let play_seed = |seed| {
        let history = history_of(seed);
        let broken = play(&history).violations().find(|violation| !is_excused(violation)).map(RuleViolation::rule);
        has_failed.fetch_or(broken.is_some(), Ordering::Relaxed);
        (seed, history.steps.len(), broken)
    };
    let work = || -> Vec<_> {
        std::iter::from_fn(next_seed).take_while(|_| !has_failed.load(Ordering::Relaxed)).map(play_seed).collect()
    };
    let played: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> =
            (0..thread::available_parallelism().map_or(1, usize::from)).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a run catches its panics")).collect()
    });
    let steps: usize = played.iter().map(|(_, steps, _)| steps).sum();
    println!("{} histories with {steps} steps in {:.1?}", played.len(), start.elapsed());
    let failures = played.iter().filter_map(|(seed, _, broken)| Some((*seed, (*broken)?)));
    if let Some((seed, rule)) = failures.min_by_key(|(seed, _)| *seed) {
        panic!("UPDRAFT_MODEL_SEED={seed} breaks a rule. Shrunk:\n{}", play(&shrink(seed, rule)).text_until(rule));
    }
}

#[test]
fn random_histories_break_only_rules_that_are_known_to_be_broken() {
    check(CI_SEEDS, is_known_broken);
}

#[test]
#[ignore = "fails until the redesign of issue 48 has emptied `is_known_broken`"]
fn random_histories_break_no_rule() {
    check(CI_SEEDS, |_| false);
}

#[test]
#[ignore = "new seeds, for as long as UPDRAFT_MODEL_SECONDS says"]
fn explore() {
    // In microseconds, so that no later run repeats a seed of this one.
    let now_us = UNIX_EPOCH.elapsed().expect("a clock after 1970").as_micros();
    check(timed_seeds(u64::try_from(now_us).expect("less than 500,000 years")), is_known_broken);
}

#[test]
#[ignore = "a report for people: the shortest history for each broken rule; takes minutes"]
fn survey() {
    // For each rule: its first violation, and the length and seed of each history that breaks it.
    let mut findings: Vec<(RuleViolation, Vec<(usize, u64)>)> = Vec::new();
    let mut histories = 0;
    for seed in timed_seeds(0) {
        let history = history_of(seed);
        histories += 1;
        for violation in play(&history).violations() {
            match findings.iter_mut().find(|(first, _)| first.rule() == violation.rule()) {
                Some((_, found)) => found.push((history.steps.len(), seed)),
                None => findings.push((violation.clone(), vec![(history.steps.len(), seed)])),
            }
        }
    }
    for (violation, mut found) in findings {
        found.sort_unstable();
        let rule: RuleId = violation.rule();
        let shrunk = found.iter().take(SURVEY_CANDIDATES).map(|(_, seed)| (*seed, shrink(*seed, rule)));
        let shortest = shrunk.min_by_key(|(_, history)| (history.steps.len(), history.machines.len()));
        let (seed, history) = shortest.expect("a finding has a history");
        let novelty = if is_known_broken(&violation) { "known" } else { "NEW" };
        let first = found.iter().map(|(_, seed)| *seed).min().unwrap_or(seed);
        println!("{novelty}, in {} of {histories} histories, first in seed {first}; from seed {seed}:", found.len());
        println!("{}", play(&history).text_until(rule));
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..3 {
        assert_eq!(play(&history_of(seed)), play(&history_of(seed)));
    }
}

/// The events of a hand-written history on three machines. A simulation that drops an effect breaks no safety rule, so
/// the tests below check that it does not.
fn events_of(steps: &[HistoryStep]) -> Vec<(Option<MachineId>, ObservedEvent)> {
    let history = FleetHistory { network_seed: 1, machines: vec![DeploymentRing::Shop; 3], steps: steps.to_vec() };
    let event = |entry: &TranscriptEntry| match entry {
        TranscriptEntry::Event(machine, event) => Some((*machine, event.clone())),
        _ => None,
    };
    play(&history).entries().filter_map(event).collect()
}

fn publish(health: ReleaseHealth) -> HistoryStep {
    HistoryStep::Channel(ChannelCommand::Publish { health, rollout: None })
}

#[test]
fn the_simulated_seed_halts_a_release_that_fails_everywhere() {
    let events = events_of(&[publish(ReleaseHealth::Bad)]);
    assert!(events.contains(&(None, ObservedEvent::Halted(semver::Version::new(1, 1, 0)))), "{events:?}");
}

#[test]
fn a_simulated_probation_continues_after_a_power_loss() {
    let events = events_of(&[
        publish(ReleaseHealth::Good),
        HistoryStep::Wait { ms: MINUTE_MS / 6 },
        HistoryStep::Machine(0, MachineAction::Restart(StopKind::PowerLoss)),
    ]);
    let own = events.into_iter().filter_map(|(machine, event)| (machine == Some(MachineId(0))).then_some(event));
    let version = semver::Version::new(1, 1, 0);
    assert_eq!(own.collect::<Vec<_>>(), [ObservedEvent::Switched(version.clone()), ObservedEvent::Passed(version)]);
}
