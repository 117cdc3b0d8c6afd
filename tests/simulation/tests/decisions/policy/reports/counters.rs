//! Tests that the incrementally updated fleet counters equal a full recount.

use std::fmt::Debug;

use proptest::prelude::*;
use updraft_protocol::node_status::ClosedGate;

use super::halt::{halting_seed, watch};
use super::*;

/// All counters of a seed.
fn counters(seed: &mut ReportingMachine) -> impl PartialEq + Debug + use<> {
    seed.engine.count_machines(seed.now);
    let counted = seed.engine.fleet_counters();
    let tally: Vec<_> =
        counted.results(&(app(), Channel::stable()), seed.now.wall).map(|results| results.tally.clone()).collect();
    let channels = counted.channels.iter().filter(|(_, count)| !count.groups.is_empty());
    let channels = channels.map(|(followed, count)| (followed.clone(), count.groups.clone(), count.installed.clone()));
    (counted.states.clone(), channels.collect::<Vec<_>>(), tally)
}

/// Has node `n` report or do something.
fn act(seed: &mut ReportingMachine, n: u8, action: u8, number: u64) {
    let outcomes =
        [InstallOutcome::Began, InstallOutcome::Installed, InstallOutcome::Failed, InstallOutcome::RolledBack];
    match action {
        0..4 => drop(seed.receive(n, tried(number, outcomes[usize::from(action)]))),
        4 => drop(seed.receive(n, follows(None))),
        5 | 6 => {
            let closed = ClosedGate {
                product: if action == 5 { app() } else { "invented".parse().expect("a name") },
                channel: Channel::stable(),
                gate: ["hold", "rollout", "machine", "downloading"][usize::from(n) % 4].to_owned(),
                reason: format!("it is {n}"),
                opens_at: Some(seed.now.wall.plus_seconds(30)),
            };
            let products = [((closed.product.clone(), Channel::stable()), ProductRecord::default())].into();
            seed.receive(n, NodeStatus { closed: vec![closed], products, ..NodeStatus::default() });
        }
        7 => {
            seed.swarm(SwarmInput::Disconnected { peer: peer(n), reason: String::new() });
        }
        8 => {
            seed.connect(n);
        }
        _ => {
            watch(seed, 40);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn counters_are_right_whatever_machines_report_and_when(actions in prop::collection::vec((2..8_u8, 0..10_u8), 1..50)) {
        let mut seed = halting_seed();
        for n in 2..8 {
            seed.connect(n);
        }
        watch(&mut seed, 110);
        for (number, (n, action)) in (1..).zip(actions) {
            act(&mut seed, n, action, number);
            counters(&mut seed);
        }
        for n in 2..8 {
            act(&mut seed, n, 7, 0);
        }
        watch(&mut seed, 2);
        let mut other = halting_seed();
        other.now = seed.now;
        let nodes = seed.engine.fleet().iter().map(|(peer, node)| (peer.clone(), node.clone())).collect();
        other.restore_saved(SavedState { nodes, ..SavedState::default() });
        prop_assert_eq!(counters(&mut seed), counters(&mut other));
    }
}
