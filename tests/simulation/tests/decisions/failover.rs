//! Failover between seeds that share a bucket: stories, and a [model test](model) of random faults.

use updraft_engine::failover::MIN_TAKEOVER_TIMEOUT_MS as TIMEOUT_MS;
use updraft_engine::io::LeaseStatus;
use updraft_simulation::seed_group::{BucketLink, SeedData, SeedGroup, SeedOutput};

mod brakes;
mod heartbeats;
mod model;
mod restored;

const UP: BucketLink = BucketLink::Up { latency_ms: 20 };

/// A group whose leader has announced one set, and has the row 1.
fn group(seeds: u64) -> SeedGroup<u32> {
    let mut group = SeedGroup::new(seeds, &0, TIMEOUT_MS);
    assert!(group.sign(0) && group.change_rows(0, |row| *row = 1));
    group.run_for(TIMEOUT_MS);
    assert_eq!(std::mem::take(&mut group.outputs).len(), 2);
    group
}

#[test]
fn a_standby_takes_over_from_a_dead_leader_and_not_from_a_live_one() {
    let mut group = group(2);
    group.run_for(10 * TIMEOUT_MS);
    assert_eq!(group.leaders(), [0]);
    assert_eq!(group.fail_over(), Some(&SeedData { signed: vec![1], rows: 1 }));
    assert_eq!(group.leaders(), [1]);
}

#[test]
fn an_outage_of_the_bucket_causes_no_failover() {
    let mut group = group(2);
    for link in [BucketLink::Down, UP] {
        group.seeds.iter_mut().for_each(|seed| seed.link = link);
        group.run_for(5 * TIMEOUT_MS);
        assert_eq!(group.leaders(), [0]);
        assert_eq!(group.seeds[0].status() == Some(LeaseStatus::Held), link == UP);
    }
}

#[test]
fn a_standby_takes_over_from_its_copy_of_a_deleted_backup_and_signs_after_a_confirmation() {
    let mut group = group(2);
    group.seeds[0].crash();
    group.bucket.backup = None;
    group.run_for(2 * TIMEOUT_MS);
    assert_eq!(group.seeds[1].data, Some(SeedData { signed: vec![1], rows: 1 }));
    // A restart does not end the doubt.
    group.start(1);
    group.run_for(1_000);
    assert_eq!(group.seeds[1].status(), Some(LeaseStatus::Unconfirmed));
    group.confirm(1, &[1, 7]);
    group.sign(1);
    group.run_for(1_000);
    assert_eq!(group.outputs, [(1, SeedOutput::Announced(vec![1, 7, 2]))]);
}

#[test]
fn an_old_backup_never_replaces_a_newer_directory() {
    for is_running in [true, false] {
        let mut group = group(1);
        let old = group.bucket.backup.clone();
        for _ in 0..2 {
            group.start(0);
            group.run_for(1_000);
        }
        // Nothing is signed, so only the position shows which state is newer.
        group.change_rows(0, |row| *row = 2);
        group.run_for(1_000);
        group.bucket.backup = old;
        if !is_running {
            group.start(0);
        }
        group.run_for(3 * TIMEOUT_MS);
        assert_eq!(group.bucket.backup.as_ref().map(|backup| backup.contents.rows), Some(2));
        let status = if is_running { LeaseStatus::Held } else { LeaseStatus::Unconfirmed };
        assert_eq!(group.seeds[0].status(), Some(status));
    }
}

#[test]
fn a_leader_yields_to_a_successor_that_writes_no_positions() {
    let mut group = group(1);
    let backup = group.bucket.backup.as_mut().expect("written");
    backup.etag = "other".to_owned();
    backup.stamp.run = u64::MAX;
    backup.stamp.position = None;
    group.run_for(TIMEOUT_MS / 2);
    assert_eq!(group.leaders(), [0; 0]);
    group.run_for(2 * TIMEOUT_MS);
    assert_eq!(group.seeds[0].status(), Some(LeaseStatus::Held));
}

#[test]
fn a_leader_that_wakes_up_to_a_deleted_backup_does_not_sign() {
    let mut group = group(2);
    group.suspend(0, 3 * TIMEOUT_MS, true);
    group.run_for(2 * TIMEOUT_MS);
    assert!(group.sign(1));
    group.run_for(1_000);
    group.seeds[1].crash();
    group.bucket.backup = None;
    group.run_for(TIMEOUT_MS);
    assert!(group.sign(0));
    group.run_for(TIMEOUT_MS);
    assert_eq!(group.outputs, [(1, SeedOutput::Announced(vec![1, 2]))]);
}

#[test]
fn a_refusal_does_not_fail_a_commit_that_the_bucket_may_have() {
    let mut group = group(1);
    group.run_for(1_000);
    assert!(group.sign(0));
    for link in [BucketLink::LosesResponses { delay_ms: 1 }, BucketLink::Refusing, UP] {
        group.seeds[0].link = link;
        group.run_for(TIMEOUT_MS / 2);
    }
    assert_eq!(group.outputs, [(0, SeedOutput::Announced(vec![1, 2]))]);
}
