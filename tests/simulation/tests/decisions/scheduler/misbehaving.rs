//! Neighbours that send corrupt bytes, or nothing.

use super::*;

/// Most pieces that one neighbour corrupts at a node before it is identified.
const MAX_CORRUPTED: u32 = 12;

#[test]
fn a_corrupt_seed_is_identified_and_no_other_peer_is_banned() {
    let peers = 8;
    let length = 16 * MIB;
    let mut model = SwarmModel::new(plain(length, 7), HostProfile::new(FAST));
    let liar = model.second_seed(HostProfile { behaviour: HostBehaviour::Corrupt, ..HostProfile::new(FAST) });
    for _ in 0..peers {
        model.join(HostProfile::new(FAST), 0);
    }
    assert!(model.run_until(60_000_000, SwarmModel::all_done));
    for peer in 2..2 + peers {
        assert!(model.bans(peer).iter().all(|banned| *banned == liar), "an honest peer was blamed");
    }
    assert!((2..2 + peers).any(|peer| model.bans(peer).contains(&liar)), "nobody noticed");
}

/// A crowd of eight, numbered as returned, and four more with this behaviour, of which two hold everything from the
/// start.
fn with_attackers(behaviour: HostBehaviour, random_seed: u64) -> (SwarmModel, Vec<usize>, Vec<usize>) {
    let length = 34 * MIB;
    let rate = 20 * MBIT;
    let mut model = SwarmModel::new(plain(length, random_seed), HostProfile::new(rate));
    let stranger = HostProfile { behaviour, ..HostProfile::new(rate) };
    let mut strangers: Vec<usize> = (0..2).map(|_| model.complete_peer(stranger)).collect();
    let crowd = (0..8).map(|_| model.join(HostProfile::new(rate), 0)).collect();
    strangers.extend((0..2).map(|_| model.join(stranger, 0)));
    (model, crowd, strangers)
}

#[test]
fn a_polluter_is_banned_after_a_few_pieces_and_no_other_peer_is() {
    for random_seed in 1..=3 {
        let (mut model, honest, liars) = with_attackers(HostBehaviour::Pollutes, random_seed);
        assert!(model.run_until(60_000_000, SwarmModel::all_done), "with {random_seed}");
        for peer in &honest {
            assert!(model.bans(*peer).iter().all(|banned| liars.contains(banned)), "an honest peer was blamed");
            for (liar, pieces) in model.corrupted(*peer) {
                assert!(model.bans(*peer).contains(liar), "{liar} spoilt {pieces} pieces at {peer} and stays");
                assert!(*pieces <= MAX_CORRUPTED, "{liar} spoilt {pieces} pieces at {peer}");
            }
        }
        let spoilt: u32 = honest.iter().flat_map(|peer| model.corrupted(*peer).values()).sum();
        assert!(spoilt > 0, "nothing was spoilt");
        assert!(model.waste.rejected < honest.len() as u64 * model.length() / 20, "{:?}", model.waste);
    }
}

#[test]
fn honest_neighbours_of_polluters_lose_little_speed() {
    let took_us = |behaviour, random_seed| {
        let (mut model, honest, _) = with_attackers(behaviour, random_seed);
        assert!(model.run_until(60_000_000, SwarmModel::all_done));
        honest.iter().filter_map(|peer| model.done_us(*peer)).max().expect("all are done")
    };
    let all_us = |behaviour| (1..=20).map(|random_seed| took_us(behaviour, random_seed)).sum::<u64>();
    let spoilt = all_us(HostBehaviour::Pollutes);
    let honest = all_us(HostBehaviour::Honest);
    // The uploads of the four are missing, a third of all uplinks; hardly anything else is.
    assert!(spoilt * 4 <= honest * 5, "{spoilt} us with spoilers, {honest} us with as many honest ones");
}

#[test]
fn a_few_honest_peers_among_misbehaving_ones_of_all_kinds_finish() {
    let length = 34 * MIB;
    let rate = 20 * MBIT;
    let honest = HostProfile::new(rate);
    let [rotten, spoils, silent, refuses] =
        [HostBehaviour::Corrupt, HostBehaviour::Pollutes, HostBehaviour::Silent, HostBehaviour::Refuses]
            .map(|behaviour| HostProfile { behaviour, ..honest });
    for random_seed in 1..=number("UPDRAFT_LIARS_RUNS", 3) {
        let mut world = plain(length, random_seed);
        world.neighbours = 6;
        let mut model = SwarmModel::new(world, honest);
        let liars: Vec<usize> = [rotten, spoils, spoils, silent, refuses].map(|host| model.complete_peer(host)).into();
        let crowd: Vec<usize> = (0..5).map(|_| model.join(honest, 0)).collect();
        let late = model.join(spoils, 500_000);
        assert!(model.run_until(120_000_000, SwarmModel::all_done), "with {random_seed}");
        for peer in crowd {
            let banned = model.bans(peer);
            assert!(banned.iter().all(|banned| liars.contains(banned) || *banned == late), "{peer}: {banned:?}");
        }
    }
}

#[test]
fn neighbours_that_never_answer_lose_their_blocks() {
    let peers = 8;
    let length = 16 * MIB;
    let mut model = SwarmModel::new(plain(length, 9), HostProfile::new(FAST));
    for number in 0..peers {
        let behaviour = if number % 4 == 0 { HostBehaviour::Silent } else { HostBehaviour::Honest };
        model.join(HostProfile { behaviour, ..HostProfile::new(FAST) }, 0);
    }
    assert!(
        model.run_until(30_000_000, SwarmModel::all_done),
        "{:?}",
        (1..=peers).map(|p| model.progress(p)).collect::<Vec<_>>()
    );
}
