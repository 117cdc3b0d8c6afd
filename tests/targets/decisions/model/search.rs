//! Draws the history of a random seed, and shrinks one that breaks a rule.

use proptest::strategy::{Strategy as _, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use updraft_protocol::digest::Digest;

use super::driver::play;
use super::history::{FleetHistory, histories};
use super::violation::RuleId;

/// Runs that proptest may spend on shrinking. A bound in time would make the result depend on the machine.
const MAX_SHRINK_RUNS: u32 = 300;

fn draw(random_seed: u64) -> (TestRunner, impl ValueTree<Value = FleetHistory>) {
    let hash = Digest::of(&random_seed.to_be_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, hash.as_bytes());
    let config = Config { max_shrink_iters: MAX_SHRINK_RUNS, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, rng);
    let tree = histories(hash.as_bytes()[0]).new_tree(&mut runner).expect("the strategy rejects nothing");
    (runner, tree)
}

pub(super) fn history_of(random_seed: u64) -> FleetHistory {
    draw(random_seed).1.current()
}

/// Shrinks the history of a seed to one that still breaks `rule`, and from which no step or machine can be deleted.
pub(super) fn shrink(random_seed: u64, rule: RuleId) -> FleetHistory {
    let (mut runner, tree) = draw(random_seed);
    let breaks = |history: &FleetHistory| play(history).breaks(rule);
    let result = runner.run_one(tree, |history| if breaks(&history) { Err(TestCaseError::fail("")) } else { Ok(()) });
    let Err(TestError::Fail(_, mut history)) = result else { panic!("seed {random_seed} is not deterministic") };
    // proptest tries each deletion once, but one deletion often makes another possible.
    while let Some(smaller) = deletions(&history).into_iter().find(breaks) {
        history = smaller;
    }
    history
}

/// All histories with one step or one machine less.
fn deletions(history: &FleetHistory) -> Vec<FleetHistory> {
    let mut smaller = Vec::new();
    for index in 0..history.steps.len() {
        let mut next = history.clone();
        next.steps.remove(index);
        smaller.push(next);
    }
    for index in (0..history.machines.len()).filter(|_| history.machines.len() > 1) {
        let mut next = history.clone();
        next.machines.remove(index);
        smaller.push(next);
    }
    smaller
}
