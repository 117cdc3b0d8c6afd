//! Sites with thin or long links between them.

use super::*;

/// Two sites of so many peers each, with a link of so many bytes per second between them. The seed is at the first.
fn two_sites(peers: usize, length: u64, link: u64, random_seed: u64) -> SwarmModel {
    let mut world = plain(length, random_seed);
    world.between_sites = Some(link);
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    for number in 0..2 * peers {
        model.join(HostProfile { site: u8::from(number >= peers), ..HostProfile::new(FAST) }, 0);
    }
    model
}

#[test]
fn a_site_behind_a_link_of_two_megabits_takes_little_longer_than_the_link() {
    let peers = 15;
    let length = 16 * MIB;
    let link = 2 * MBIT;
    let mut model = two_sites(peers, length, link, 1);
    let report = finish(&mut model, 2 * peers, length * 1_000_000 / link);
    assert!(report.complete && report.ratio() < 1.25 && report.crossed < 1.25, "{report:?}");
}

#[test]
#[expect(clippy::cast_precision_loss, reason = "ratios for people")]
fn pieces_that_take_seconds_each_cross_a_link_about_once() {
    let peers = 5;
    let link = MBIT / 2;
    let length = 256 * MIB;
    let mut model = two_sites(peers, length, link, 1);
    assert!(!model.run_until(200_000_000, SwarmModel::all_done));
    let parts = || (peers + 1..=2 * peers).map(|peer| model.progress(peer));
    let least = parts().fold(1.0, f64::min);
    let most = parts().fold(0.0, f64::max);
    let crossed = model.crossed() as f64 / length as f64;
    assert!(crossed < 1.2 * least, "{crossed} copies crossed, {least} to {most} are there");
    let could = 200.0 * link as f64 / length as f64;
    assert!(least > 0.85 * could, "{least} is there, and {could} could be");
    // The site of the seed does not wait for the other.
    assert!((1..=peers).all(|peer| model.done_us(peer).is_some_and(|done_us| done_us < 30_000_000)));
}

#[test]
fn the_site_of_the_seed_does_not_wait_for_pieces_that_the_other_is_getting() {
    let peers = 15;
    // One copy leaves the seed in 21.5 s.
    let mut model = two_sites(peers, 256 * MIB, 2 * MBIT, 4);
    assert!(model.run_until(32_000_000, |model| (1..=peers).all(|peer| model.done_us(peer).is_some())));
}

#[test]
#[expect(clippy::cast_precision_loss, reason = "ratios for people")]
fn a_site_whose_nodes_die_goes_on_and_fetches_little_again() {
    let peers = 15;
    let length = 16 * MIB;
    let link = 20 * MBIT;
    let mut model = two_sites(peers, length, link, 1);
    let bound = length * 1_000_000 / link;
    let survivors = [2 * peers - 1, 2 * peers];
    for victim in peers + 1..survivors[0] {
        model.run_until(bound / 20, SwarmModel::all_done);
        model.kill(victim);
    }
    let done = |model: &SwarmModel| survivors.iter().all(|peer| model.done_us(*peer).is_some());
    assert!(model.run_until(2 * bound, done), "{:?}", survivors.map(|peer| model.progress(peer)));
    let took = model.now_us() as f64 / bound as f64;
    let crossed = model.crossed() as f64 / length as f64;
    assert!(took < 1.6 && crossed < 1.6, "{took} bounds, {crossed} copies crossed");
}

#[test]
fn silent_and_slow_hosts_of_another_site_do_not_keep_a_site_from_the_others_there() {
    let length = 16 * MIB;
    for (upload, fast) in [(0, 4), (8 * 1024, 4), (8 * 1024, 1), (20 * 1024, 1)] {
        let mut world = plain(length, 3);
        world.neighbours = 16;
        world.seed_sessions = 0;
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        // Peers get requests in the order of their ids, and the first ones claim everything and send little or nothing.
        for number in 0..8 + fast {
            model.complete_peer(HostProfile::new(if number < 8 { upload } else { FAST }));
        }
        let peers = [0, 1].map(|_| model.join(HostProfile { site: 1, ..HostProfile::new(FAST) }, 0));
        let done = |model: &SwarmModel| peers.iter().all(|peer| model.done_us(*peer).is_some());
        let is_done = model.run_until(10_000_000, done);
        let progress = peers.map(|peer| model.progress(peer));
        assert!(is_done, "{fast} that are fast, 8 that send {upload} bytes/s: {progress:?}");
    }
}

/// Most of what is lost is the start, of some round trips.
#[test]
fn an_office_far_from_its_seed_fills_the_link_to_it() {
    let peers = 50;
    let length = 16 * MIB;
    let uplink = 10 * MBIT;
    let mut world = plain(length, 5);
    world.latency_us = 100_000;
    world.between_sites = Some(uplink);
    let mut model = SwarmModel::new(world, HostProfile::new(uplink));
    for _ in 0..peers {
        model.join(HostProfile { site: 1, ..HostProfile::new(FAST) }, 0);
    }
    let report = finish(&mut model, peers, length * 1_000_000 / uplink);
    assert!(report.complete && report.ratio() < 1.4 && report.seed_copies < 1.15, "{report:?}");
}

/// A site of eight behind a fast link to a seed and eight more, and two at the site that claim everything.
fn beside(claims: HostProfile) -> SwarmReport {
    let peers = 16;
    let length = 16 * MIB;
    let mut world = plain(length, 17);
    world.neighbours = 2 * peers;
    let mut model = SwarmModel::new(world, HostProfile::new(FAST));
    for number in 0..peers {
        model.join(HostProfile { site: u8::from(number >= peers / 2), ..HostProfile::new(FAST) }, 0);
    }
    for _ in 0..2 {
        model.complete_peer(HostProfile { site: 1, ..claims });
    }
    finish(&mut model, peers, bound_us(length, FAST, &vec![FAST; peers], None))
}

#[test]
fn near_neighbours_that_claim_everything_and_send_nothing_cost_a_pause() {
    for upload in [0, 8 * 1024] {
        let report = beside(HostProfile::new(upload));
        assert!(report.complete && report.took_us < 8_000_000, "{upload} bytes per second: {report:?}");
    }
}

#[test]
fn a_slow_host_at_a_site_does_not_hold_it_to_its_pace() {
    let peers = 8;
    let length = 16 * MIB;
    for slow in 1..=peers / 2 {
        let mut world = plain(length, 19);
        world.neighbours = 2 * peers;
        // The others at its site hold no session with the seed.
        world.seed_sessions = 0;
        let mut model = SwarmModel::new(world, HostProfile::new(FAST));
        for number in 1..=peers / 2 {
            let host = HostProfile { site: 1, ..HostProfile::new(FAST) };
            let thin = HostProfile { upload: MBIT, download: Some(MBIT), ..host };
            model.join(if number == slow { thin } else { host }, 0);
        }
        for _ in 0..peers / 2 {
            model.complete_peer(HostProfile::new(FAST));
        }
        let others = |model: &SwarmModel| (1..=peers / 2).all(|n| n == slow || model.done_us(n).is_some());
        assert!(model.run_until(40_000_000, others), "{slow} is slow, and the others wait for it");
    }
}
