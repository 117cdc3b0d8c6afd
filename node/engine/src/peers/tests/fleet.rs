//! Tests of the overlay that a fleet forms: its connectivity, and the degree of each node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::model::{MAX_SESSIONS, MAX_TRANSIENT, OverlayModel};

mod model;

/// The hop count to the peer that is farthest from `start`, and the number of reachable peers.
fn spread(graph: &[BTreeSet<usize>], start: usize) -> (usize, usize) {
    let mut distance = BTreeMap::from([(start, 0)]);
    let mut queue = VecDeque::from([start]);
    while let Some(node) = queue.pop_front() {
        let next = distance[&node] + 1;
        for other in &graph[node] {
            distance.entry(*other).or_insert_with(|| {
                queue.push_back(*other);
                next
            });
        }
    }
    (distance.values().copied().max().unwrap_or(0), distance.len())
}

/// A summary of the fleet, for failure messages.
fn shape(fleet: &OverlayModel) -> String {
    let (hops, reached) = spread(&fleet.graph(), 1);
    format!("{reached} are reached without the seed, in {hops} hops; sessions of each: {:?}", fleet.degrees())
}

/// Sessions between two sets of peers.
fn between(graph: &[BTreeSet<usize>], one: std::ops::Range<usize>, other: &std::ops::Range<usize>) -> usize {
    one.map(|node| graph[node].iter().filter(|peer| other.contains(*peer)).count()).sum()
}

#[test]
fn a_fleet_that_knows_only_the_seed_is_a_random_graph_within_seconds() {
    let mut fleet = OverlayModel::joining(32, 0, 1);
    fleet.run_until(1_500);
    assert!(fleet.degrees()[0] >= 5, "{}", shape(&fleet));
    assert_eq!(spread(&fleet.graph(), 1).1, 32, "without the seed: {}", shape(&fleet));
    fleet.run_until(30_000);
    let degrees = fleet.degrees();
    let (hops, _) = spread(&fleet.graph(), 1);
    assert!(degrees[0] >= 10 && degrees[31] <= 16 && hops <= 3, "{}", shape(&fleet));
    let dials = fleet.seed_dials.len();
    fleet.run_until(240_000);
    assert_eq!(fleet.seed_dials.len(), dials, "a settled fleet leaves its seed in peace");
}

#[test]
fn a_crowd_joins_through_one_seed_that_keeps_its_share_of_sessions() {
    let mut fleet = OverlayModel::joining(300, 0, 2);
    fleet.run_until(5_000);
    let (_, reached) = spread(&fleet.graph(), 1);
    assert!(reached >= 290, "{}", shape(&fleet));
    fleet.run_until(40_000);
    let (hops, reached) = spread(&fleet.graph(), 1);
    assert!(reached == 300 && hops <= 5, "{}", shape(&fleet));
    let degrees = fleet.degrees();
    assert!(degrees[0] >= 9 && degrees[299] <= 17, "{}", shape(&fleet));
    assert!(
        fleet.nodes[0].peak_links <= MAX_SESSIONS + MAX_TRANSIENT && fleet.nodes[0].links.len() <= MAX_SESSIONS / 2 + 1
    );
}

#[test]
fn a_fleet_behind_routers_stays_connected_without_its_seed() {
    for count in [8, 32, 300] {
        let mut fleet = OverlayModel::joining(count, 0, 7);
        fleet.has_routers = true;
        fleet.run_until(30_000);
        let (hops, reached) = spread(&fleet.graph(), 1);
        assert!(reached == count && hops <= 6, "{}", shape(&fleet));
    }
}

#[test]
fn peers_that_join_one_after_another_are_no_chain() {
    let mut fleet = OverlayModel::joining(300, 60_000, 3);
    fleet.run_until(90_000);
    let (hops, reached) = spread(&fleet.graph(), 1);
    assert!(reached == 300 && hops <= 5, "{}", shape(&fleet));
}

#[test]
fn a_seed_that_comes_back_is_not_dialled_by_everybody_at_once() {
    let mut fleet = OverlayModel::joining(1_000, 10_000, 4);
    fleet.stop(0);
    fleet.run_until(120_000);
    fleet.nodes[0].online = true;
    fleet.seed_dials.clear();
    fleet.run_until(130_000);
    let mut first = BTreeMap::<usize, u64>::new();
    for (at_ms, from) in &fleet.seed_dials {
        first.entry(*from).or_insert(*at_ms);
    }
    let mut per_second = BTreeMap::<u64, usize>::new();
    for at_ms in first.values() {
        *per_second.entry(at_ms / 1_000).or_default() += 1;
    }
    assert_eq!(first.len(), 1_000, "all are back within seconds");
    assert!(per_second.values().all(|dials| *dials <= 250), "{per_second:?}");
}

#[test]
fn a_partition_heals() {
    let mut fleet = OverlayModel::joining(60, 0, 5);
    fleet.run_until(30_000);
    let one = 1..31;
    let other = 31..61;
    fleet.split_at = Some(31);
    fleet.stop(0);
    for node in one.clone() {
        for peer in fleet.nodes[node].links.clone().into_iter().filter(|peer| other.contains(peer)) {
            fleet.disconnect(node, peer);
        }
    }
    fleet.run_until(600_000);
    assert_eq!(between(&fleet.graph(), one.clone(), &other), 0);
    let (_, reached) = spread(&fleet.graph(), 1);
    assert_eq!(reached, 30, "each half is whole: {}", shape(&fleet));
    fleet.split_at = None;
    fleet.run_until(900_000);
    assert!(between(&fleet.graph(), one.clone(), &other) > 0, "{}", shape(&fleet));
    fleet.run_until(3_600_000);
    assert!(between(&fleet.graph(), one, &other) > 30, "{}", shape(&fleet));
}

#[test]
fn neighbours_change_over_hours_and_the_graph_stays_connected() {
    let mut fleet = OverlayModel::joining(40, 0, 6);
    fleet.run_until(60_000);
    let before = fleet.graph();
    fleet.run_until(2 * 3_600_000);
    let after = fleet.graph();
    let kept: usize = (1..=40).map(|node| before[node].intersection(&after[node]).count()).sum();
    let all: usize = before.iter().map(BTreeSet::len).sum();
    assert!(kept * 2 < all, "{kept} of {all} sessions are the same");
    let degrees = fleet.degrees();
    assert!(degrees[0] >= 9 && degrees[39] <= 17, "{}", shape(&fleet));
    assert_eq!(spread(&after, 1).1, 40);
}
