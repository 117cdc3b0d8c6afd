//! The model test: random histories of commands and faults on real engines, checked by a reference model.
//!
//! | module | provides |
//! |---|---|
//! | `history`, `strategy` | the steps, and their distribution |
//! | `driver`, `transcript` | one run on the virtual network, and its record |
//! | `reference`, `violation` | the rules, which share no code with the engine |
//! | `search` | seeds and shrinking |
//! | `regressions` | shrunk histories that once broke a rule |
//!
//! "The model test" in `docs/testing.md` has the commands.

#![expect(clippy::print_stdout, reason = "the long runs report to a person")]

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Instant, UNIX_EPOCH};

use self::driver::play;
use self::search::{history_of, shrink};

mod driver;
mod history;
mod reference;
mod regressions;
mod search;
mod strategy;
mod transcript;
mod violation;

/// The seeds that CI plays.
const CI_SEEDS: Range<u64> = 0..200;

/// A number from the environment.
fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Plays the histories of these seeds on all processors, until they have had `max_steps`. Fails with a shrunk history at
/// the first violation.
fn check(seeds: impl Iterator<Item = u64> + Send, max_steps: u64) {
    let start = Instant::now();
    let seeds = Mutex::new(seeds);
    let histories = AtomicU64::new(0);
    let steps = AtomicU64::new(0);
    let failed_seed = AtomicU64::new(u64::MAX);
    let is_over = || failed_seed.load(Relaxed) != u64::MAX || steps.load(Relaxed) >= max_steps;
    let next_seed = || if is_over() { None } else { seeds.lock().expect("a run catches its panics").next() };
    let work = || {
        while let Some(seed) = next_seed() {
            let history = history_of(seed);
            if play(&history).has_violation() {
                failed_seed.fetch_min(seed, Relaxed);
            }
            histories.fetch_add(1, Relaxed);
            steps.fetch_add(history.steps.len() as u64, Relaxed);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    println!("{histories:?} histories with {steps:?} steps in {:.1?}", start.elapsed());
    let seed = failed_seed.into_inner();
    assert!(seed == u64::MAX, "UPDRAFT_MODEL_SEED={seed} breaks a rule. Shrunk:\n{}", play(&shrink(seed)));
}

#[test]
fn random_histories_break_no_rule() {
    check(CI_SEEDS, u64::MAX);
}

#[test]
#[ignore = "manual: new seeds, for as long as UPDRAFT_MODEL_SECONDS or UPDRAFT_MODEL_STEPS says"]
fn explore() {
    // In microseconds, so that no later run repeats a seed of this one.
    let now_us = UNIX_EPOCH.elapsed().expect("a clock after 1970").as_micros();
    let first = setting("UPDRAFT_MODEL_SEED").unwrap_or(u64::try_from(now_us).expect("less than 500,000 years"));
    let max_steps = setting("UPDRAFT_MODEL_STEPS");
    let seconds = setting("UPDRAFT_MODEL_SECONDS").unwrap_or(if max_steps.is_some() { u64::MAX } else { 60 });
    let start = Instant::now();
    println!("the first seed is {first}");
    check(
        (first..).take_while(|seed| *seed == first || start.elapsed().as_secs() < seconds),
        max_steps.unwrap_or(u64::MAX),
    );
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..3 {
        assert_eq!(play(&history_of(seed)), play(&history_of(seed)));
    }
}
