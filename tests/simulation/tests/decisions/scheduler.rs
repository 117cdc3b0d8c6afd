//! Swarms in virtual time: the scheduler of a real node, links that are models. Every figure here follows
//! from one number, so nothing depends on the machine.
//!
//! The table of `docs/performance.md`: `cargo test --release -p updraft-simulation --test decisions scheduler -- --ignored
//! --nocapture table`, with `UPDRAFT_TABLE_PEERS=10,100,1000,10000` for its whole length,
//! `UPDRAFT_TABLE_SCENARIO=sites` for the scenarios with that in their name, and `UPDRAFT_TABLE_SEED=2`
//! for other random numbers.

use updraft_simulation::swarm_model::{HostBehaviour, HostProfile, SwarmModel};
use updraft_simulation::swarm_scenarios::{FAST, SwarmReport, SwarmScenario, bound_us, finish, plain, run};

mod misbehaving;
mod sites;

const MIB: u64 = 1 << 20;
/// Bytes per second of a megabit per second.
const MBIT: u64 = 125_000;

/// A crowd of `peers` that send at `peer_rate`, around a seed that sends at `seed_rate`.
fn crowd(peers: usize, length: u64, seed_rate: u64, peer_rate: u64, budget_percent: Option<u32>) -> (SwarmModel, u64) {
    let mut world = plain(length, 1);
    world.budget_percent = budget_percent;
    let mut model = SwarmModel::new(world, HostProfile::new(seed_rate));
    for number in 0..peers as u64 {
        model.join(HostProfile::new(peer_rate), 100_000 * number / peers as u64);
    }
    (model, bound_us(length, seed_rate, &vec![peer_rate; peers], None))
}

/// A number from the environment, for longer runs.
fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}

fn assert_good(report: &SwarmReport, ratio: f64, copies: f64) {
    assert!(report.complete, "{report:?}");
    assert!(report.ratio() <= ratio, "{:.3} bounds: {report:?}", report.ratio());
    assert!(report.seed_copies <= copies, "{report:?}");
    assert!(report.waste < 0.01, "{report:?}");
    assert!(report.control < 0.01, "{report:?}");
}

#[test]
fn small_swarms_come_close_to_the_bound_with_little_more_than_one_copy() {
    for (peers, length, rate) in [(8, 64 * MIB, 100 * MBIT), (16, 64 * MIB, 50 * MBIT), (32, 32 * MIB, 20 * MBIT)] {
        let (mut model, bound) = crowd(peers, length, rate, rate, None);
        let report = finish(&mut model, peers, bound);
        assert_good(&report, 1.12, 1.07);
    }
}

/// Prints the figures for small releases of `docs/performance.md`.
#[test]
#[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
#[allow(clippy::print_stdout, reason = "they are for people")]
fn a_small_release_leaves_the_seed_about_once() {
    const RELEASE_US: u64 = 1_000_000;
    for (peers, length, copies, bounds) in [(8, MIB, 1.3, 2), (100, MIB, 1.3, 5), (1_000, 100_000, 1.3, 20)] {
        let mut world = plain(length, 1);
        // All peers are connected when the release comes out.
        world.release_us = RELEASE_US;
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        for _ in 0..peers {
            model.join(HostProfile::new(FAST), 0);
        }
        let bound_us = bound_us(length, FAST, &vec![FAST; peers], None);
        assert!(model.run_until(RELEASE_US + bounds * bound_us, SwarmModel::all_done), "{peers} peers");
        let done_us = (1..=peers).filter_map(|peer| model.done_us(peer)).max().expect("all are done");
        let ratio = (done_us - RELEASE_US) as f64 / bound_us as f64;
        println!("{length} bytes to {peers} peers: {ratio:.1} T*, {:.2} copies from the seed", model.copies(0));
        assert!(model.copies(0) <= copies, "{} copies for {peers} peers", model.copies(0));
    }
}

#[test]
fn a_thin_seed_far_away_does_not_delay_the_second_of_two_peers() {
    let length = 16 * MIB;
    let rate = 20 * MBIT;
    for random_seed in 1..=4 {
        let mut world = plain(length, random_seed);
        world.latency_us = 40_000;
        let mut model = SwarmModel::new(world, HostProfile::new(rate));
        for _ in 0..2 {
            model.join(HostProfile::new(FAST), 0);
        }
        assert_good(&finish(&mut model, 2, bound_us(length, rate, &[FAST; 2], None)), 1.15, 1.07);
    }
}

#[test]
fn thin_uplinks_are_spent_once_too_budget_or_not() {
    for budget in [None, Some(120)] {
        let (mut model, bound) = crowd(32, 16 * MIB, 2 * MBIT, 2 * MBIT, budget);
        assert_good(&finish(&mut model, 32, bound), 1.15, 1.1);
    }
}

#[test]
fn limits_are_used_up_and_kept() {
    const LIMIT: u64 = MIB;
    let peers = 8;
    let length = 34 * MIB;
    let limited = HostProfile { upload_limit: Some(LIMIT), download_limit: Some(2 * LIMIT), ..HostProfile::new(FAST) };
    let mut model = SwarmModel::new(plain(length, 1), limited);
    for _ in 0..peers {
        model.join(limited, 0);
    }
    let bound = bound_us(length, LIMIT, &vec![LIMIT; peers], None);
    let report = finish(&mut model, peers, bound);
    assert_good(&report, 1.15, 1.1);
    assert!(report.ratio() >= 0.95, "more than the limit was sent: {report:?}");
}

#[test]
fn a_newcomer_gets_its_part_of_a_limited_uplink() {
    // A quarter of what leaves in the half minute after it came, in MiB.
    for (limit, least) in [(MIB / 8, 0.9), (MIB, 7.5)] {
        let mut world = plain(64 * MIB, 1);
        // Everybody reaches the seed alone.
        world.neighbours = 0;
        let mut model = SwarmModel::new(world, HostProfile { upload_limit: Some(limit), ..HostProfile::new(FAST) });
        let first = model.join(HostProfile::new(FAST), 0);
        let second = model.join(HostProfile::new(FAST), 10_000_000);
        model.run_until(40_000_000, |_| false);
        let got = [first, second].map(|peer| 64.0 * model.progress(peer));
        assert!(got.iter().all(|got| *got > least), "{got:?} MiB with {limit} bytes/s");
    }
}

#[test]
fn a_hundred_peers_come_close_to_the_bound() {
    assert_good(&run(SwarmScenario::FlashCrowd, 100, 64 * MIB, 1), 1.2, 1.07);
}

#[test]
fn latency_costs_little() {
    let peers = 8;
    let length = 64 * MIB;
    let mut world = plain(length, 3);
    world.latency_us = 20_000;
    world.loss_ppm = 1_000;
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    for _ in 0..peers {
        model.join(HostProfile::new(FAST), 0);
    }
    let report = finish(&mut model, peers, bound_us(length, FAST, &vec![FAST; peers], None));
    assert_good(&report, 1.15, 1.07);
}

#[test]
fn a_budget_caps_what_leaves_a_fast_seed_and_peers_do_the_rest() {
    let peers = 16;
    let length = 64 * MIB;
    let (mut model, _) = crowd(peers, length, 250 * MBIT, 50 * MBIT, Some(120));
    // With 1.2 copies from the seed the peers have to send the others.
    let bound = length * (peers as u64 * 10 - 12) * 100_000 / (peers as u64 * 50 * MBIT);
    let report = finish(&mut model, peers, bound);
    assert_good(&report, 1.1, 1.2);
}

#[test]
fn a_budget_holds_while_a_seed_fetches_again_what_its_disk_lost() {
    let (mut model, bound) = crowd(16, 64 * MIB, 250 * MBIT, 50 * MBIT, Some(120));
    assert!(model.run_until(10 * bound, |model| model.copies(0) > 1.05));
    // A third of it, of which the last pieces are hardly anywhere else yet.
    let lost: Vec<u32> = (0..model.pieces()).step_by(3).collect();
    model.lose(0, &lost);
    assert!(model.run_until(10 * bound, SwarmModel::all_done), "the seed has {} of it", model.progress(0));
    assert!(model.copies(0) < 1.2, "{}", model.copies(0));
}

#[test]
fn a_budget_holds_for_a_second_seed_that_is_fetching_itself() {
    let (mut model, bound) = crowd(16, 64 * MIB, 50 * MBIT, 5 * MBIT, Some(120));
    let second = model.empty_seed(HostProfile::new(400 * MBIT));
    assert!(model.run_until(10 * bound, SwarmModel::all_done), "the second seed has {}", model.progress(second));
    assert!((1.0..1.2).contains(&model.copies(second)), "{}", model.copies(second));
}

#[test]
fn seeds_whose_budgets_are_used_up_keep_no_piece_to_themselves() {
    for random_seed in 1..=4 {
        let peers = 8;
        let length = 16 * MIB;
        let mut world = plain(length, random_seed);
        world.budget_percent = Some(100);
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        for _ in 0..3 {
            model.empty_seed(HostProfile::new(FAST));
        }
        for _ in 0..peers {
            model.join(HostProfile::new(FAST), 0);
        }
        let report = finish(&mut model, peers + 3, bound_us(length, FAST, &vec![FAST; peers + 3], None));
        assert!(report.complete && report.ratio() < 2.0, "with {random_seed}: {report:?}");
    }
}

#[test]
fn seeds_repair_each_other_though_nobody_else_is_there() {
    for both in [false, true] {
        let mut world = plain(64 * MIB, 1);
        world.budget_percent = Some(120);
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        let second = model.second_seed(HostProfile::new(FAST));
        model.run_until(1_000_000, |_| false);
        for (seed, first) in [(0, 0), (second, 1)].into_iter().take(if both { 2 } else { 1 }) {
            let lost: Vec<u32> = (first..model.pieces()).step_by(20).collect();
            model.lose(seed, &lost);
        }
        assert!(model.run_until(5_000_000, SwarmModel::all_done), "{}, {}", model.progress(0), model.progress(second));
    }
}

#[test]
fn without_a_budget_a_fast_seed_helps_as_soon_as_its_first_copy_is_out() {
    for (peers, length, seed_rate, peer_rate) in [(16, 64, 250, 50), (8, 64, 400, 50), (4, 128, 1_000, 100)] {
        let (mut model, bound) = crowd(peers, length * MIB, seed_rate * MBIT, peer_rate * MBIT, None);
        let report = finish(&mut model, peers, bound);
        assert!(report.complete && report.ratio() < 1.05, "{:.3}: {report:?}", report.ratio());
    }
}

#[test]
fn a_crowd_is_served_by_a_seed_and_a_mirror_and_by_the_seed_alone_if_the_mirror_is_corrupt() {
    let length = 64 * MIB;
    for (behaviour, most) in [(HostBehaviour::Honest, 0.95), (HostBehaviour::Corrupt, 1.25)] {
        let mut model = SwarmModel::new(plain(length, 7), HostProfile::new(FAST));
        // The mirror got everything from the seed a second ago.
        let mirror = model.join(HostProfile { behaviour, ..HostProfile::new(FAST) }, 0);
        assert!(model.run_until(60_000_000, |model| model.progress(mirror) >= 1.0));
        model.run_until(1_000_000, |_| false);
        let start_us = model.now_us();
        let crowd: Vec<usize> = (0..8).map(|_| model.join(HostProfile::new(FAST), 0)).collect();
        assert!(model.run_until(60_000_000, SwarmModel::all_done));
        let end_us = crowd.into_iter().filter_map(|peer| model.done_us(peer)).max().expect("all are done");
        let bound = bound_us(length, FAST, &[FAST; 8], None);
        #[expect(clippy::cast_precision_loss, reason = "a ratio for people")]
        let ratio = (end_us - start_us) as f64 / bound as f64;
        assert!(ratio < most, "a mirror that is {behaviour:?}: {ratio:.2} bounds of a swarm without it");
    }
}

#[test]
fn a_seed_that_was_started_again_helps_where_the_only_other_holder_is_slow() {
    let length = 16 * MIB;
    let mut world = plain(length, 9);
    world.budget_percent = Some(120);
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    model.complete_peer(HostProfile::new(MBIT));
    model.run_until(1_000_000, |_| false);
    let late = model.join(HostProfile::new(FAST), 0);
    let start_us = model.now_us();
    assert!(model.run_until(60_000_000, |model| model.progress(late) >= 1.0));
    let took_us = model.now_us() - start_us;
    assert!(took_us < 2 * bound_us(length, FAST, &[FAST], None) + 1_000_000, "{took_us} us");
}

#[test]
fn a_lone_peer_gets_all_from_the_seed_budget_or_not() {
    for budget in [None, Some(100)] {
        let (mut model, bound) = crowd(1, 16 * MIB, FAST, FAST, budget);
        assert_good(&finish(&mut model, 1, bound), 1.2, 1.001);
    }
}

#[test]
fn peers_that_only_reach_the_seed_are_served_though_others_have_it_all_budget_or_not() {
    let length = 16 * MIB;
    for budget in [None, Some(120)] {
        let mut world = plain(length, 5);
        world.neighbours = 0;
        world.budget_percent = budget;
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        for _ in 0..3 {
            model.join(HostProfile::new(FAST), 0);
        }
        let report = finish(&mut model, 3, 3 * length * 1_000_000 / FAST);
        assert!(report.complete, "{report:?}");
        assert!((2.99..3.1).contains(&report.seed_copies), "{report:?}");
    }
}

#[test]
fn a_swarm_whose_seed_dies_after_one_copy_finishes() {
    let (mut model, bound) = crowd(8, 64 * MIB, FAST, FAST, None);
    assert!(model.run_until(10 * bound, SwarmModel::is_spread));
    assert!(!model.all_done() && model.copies(0) < 1.05);
    model.kill(0);
    let report = finish(&mut model, 8, bound);
    assert!(report.complete, "{report:?}");
}

#[test]
fn peers_that_die_and_come_back_hold_up_nobody() {
    let (mut model, bound) = crowd(16, 32 * MIB, FAST, FAST, None);
    assert!(model.run_until(10 * bound, |model| model.progress(16) >= 0.4));
    for peer in 1..=5 {
        model.kill(peer);
    }
    model.run_until(1_000_000, |_| false);
    for peer in 1..=5 {
        model.revive(peer);
    }
    let report = finish(&mut model, 16, bound);
    assert!(report.complete && report.seed_copies < 1.5, "{report:?}");
}

#[test]
fn a_partitioned_swarm_finishes_once_it_is_healed() {
    let (mut model, bound) = crowd(16, 32 * MIB, FAST, FAST, None);
    assert!(model.run_until(10 * bound, |model| model.progress(16) >= 0.3));
    model.partition(9);
    model.run_until(10_000_000, |_| false);
    assert!((9..=16).any(|peer| model.done_us(peer).is_none()), "the other half was cut off");
    model.heal();
    let report = finish(&mut model, 16, bound);
    assert!(report.complete, "{report:?}");
}

#[test]
fn every_scenario_ends_and_wastes_little() {
    for scenario in SwarmScenario::ALL {
        let report = run(scenario, 30, 16 * MIB, 13);
        assert!(report.complete, "{scenario}: {report:?}");
        assert!(report.waste < 0.02, "{scenario}: {report:?}");
    }
}

#[test]
fn a_crowd_spreads_its_first_requests_to_a_complete_peer_over_time() {
    let peers = 20;
    let mut world = plain(16 * MIB, 15);
    // Everybody is connected to everybody but the seed.
    world.seed_sessions = 0;
    world.neighbours = 2 * peers;
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    model.complete_peer(HostProfile::new(FAST));
    for _ in 0..peers {
        model.join(HostProfile::new(FAST), 0);
    }
    assert!(model.run_until(30_000_000, SwarmModel::all_done));
    let first: Vec<u64> = (2..2 + peers).filter_map(|peer| model.first_request_us(peer)).collect();
    let soonest = first.iter().min().expect("somebody asked");
    let latest = first.iter().max().expect("as above");
    assert!(latest - soonest > 25_000, "all asked within {} us", latest - soonest);
    assert!(*latest < 100_000, "somebody began to ask after {latest} us");
}

#[test]
#[ignore = "measurement: a table for people; minutes to an hour, by its sizes"]
#[allow(clippy::print_stdout, reason = "it is a table")]
fn table() {
    let sizes = std::env::var("UPDRAFT_TABLE_PEERS").unwrap_or_else(|_| "10,100,1000".to_owned());
    let named = std::env::var("UPDRAFT_TABLE_SCENARIO").unwrap_or_default();
    let random_seed = number("UPDRAFT_TABLE_SEED", 1);
    println!("| scenario | peers | time / T* | copies out of the seed | wasted bytes | control bytes |");
    println!("|---|---|---|---|---|---|");
    for peers in sizes.split(',').map(|size| size.trim().parse().expect("a number of peers")) {
        std::thread::scope(|threads| {
            for scenario in SwarmScenario::ALL.into_iter().filter(|scenario| scenario.to_string().contains(&named)) {
                threads.spawn(move || {
                    let report = run(scenario, peers, 64 * MIB, random_seed);
                    assert!(report.complete, "{scenario} with {peers} peers: {report:?}");
                    let ratio = report.ratio();
                    let copies = report.seed_copies;
                    let waste = report.waste * 100.0;
                    let control = report.control * 100.0;
                    println!("| {scenario} | {peers} | {ratio:.2} | {copies:.2} | {waste:.2} % | {control:.2} % |");
                });
            }
        });
    }
}
