//! Draws the history of a random seed, and shrinks one that breaks a rule.

use proptest::strategy::{Strategy as _, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use updraft_protocol::digest::Digest;

use super::driver::play;
use super::history::{FleetHistory, HistoryStep, MachineSpec, ReleaseSpec};
use super::strategy::histories;

pub(super) fn history_of(random_seed: u64) -> FleetHistory {
    let hash = Digest::of(&random_seed.to_be_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, hash.as_bytes());
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    histories(hash.prefix_u64()).new_tree(&mut runner).expect("the strategy rejects nothing").current()
}

/// Shrinks the history of a seed to one that still breaks the same rule, and from which no step, machine or option can
/// be deleted. Runs of steps go first, as in delta debugging (Zeller and Hildebrandt, 2002), because each try is slow.
pub(super) fn shrink(random_seed: u64) -> FleetHistory {
    let mut history = history_of(random_seed);
    let rule = play(&history).broken_rule();
    let mut run_length = history.steps.len().div_ceil(2).max(1);
    loop {
        let before = history.clone();
        let mut try_edit = |edit: &dyn Fn(&mut FleetHistory)| {
            let mut smaller = history.clone();
            edit(&mut smaller);
            if smaller != history && play(&smaller).broken_rule() == rule {
                history = smaller;
            }
        };
        for start in (0..before.steps.len()).step_by(run_length).rev() {
            try_edit(&|history| _ = history.steps.drain(start..(start + run_length).min(history.steps.len())));
        }
        if run_length > 1 {
            run_length /= 2;
            continue;
        }
        for index in (0..before.machines.len()).rev() {
            try_edit(&|history| {
                history.machines[index] = MachineSpec { ring: history.machines[index].ring, ..MachineSpec::PLAIN }
            });
            try_edit(&|history| _ = (history.machines.len() > 1).then(|| history.machines.remove(index)));
        }
        for index in 0..before.steps.len() {
            for simplify in SIMPLER_RELEASES {
                try_edit(&|history| {
                    if let Some(HistoryStep::Publish(spec)) = history.steps.get_mut(index) {
                        *spec = simplify(*spec);
                    }
                });
            }
        }
        if history == before {
            return history;
        }
    }
}

const SIMPLER_RELEASES: [fn(ReleaseSpec) -> ReleaseSpec; 3] = [
    |spec| ReleaseSpec { health: spec.health, rollout: spec.rollout, ..ReleaseSpec::PLAIN },
    |spec| ReleaseSpec { rollout: None, ..spec },
    |spec| ReleaseSpec { health: ReleaseSpec::PLAIN.health, ..spec },
];
