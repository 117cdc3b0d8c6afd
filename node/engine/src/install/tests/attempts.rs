//! A new release on its way: started, checked, postponed, or rolled back.

use super::*;

#[test]
fn the_state_is_quarantined_only_while_the_offered_release_is_and_no_other_has_succeeded() {
    use InstallState::{Committed, Idle, Quarantined};
    let mut rolled_back = with_one_installed();
    reach(&mut rolled_back, InstallState::Switched);
    rolled_back.answer(0, Answer::Bad, usize::MAX);
    rolled_back.run_until_idle(Answer::Good);
    for (mut world, expected) in [
        (World::new(settings()), (Quarantined, Idle)),
        (rolled_back, (Quarantined, Committed)),
        (with_one_installed(), (Committed, Committed)),
    ] {
        let mut blocked_by = |name| {
            let gates = vec![closed(name, GateReason::NotChecked)];
            world.subscription.plan = Some(Plan { offered: None, gates, verdict: PlanVerdict::Blocked, action: None });
            world.subscription.displayed_state()
        };
        assert_eq!((blocked_by(GateName::Quarantine), blocked_by(GateName::Pause)), expected);
    }
}

#[test]
fn a_release_that_nobody_could_be_asked_to_start_is_left_for_what_runs_and_tried_again() {
    let mut world = with_one_installed();
    let starts = |world: &World| world.open.iter().filter(|open| matches!(open, Open::Activate(..))).count();
    reach(&mut world, InstallState::Switched);
    world.answer(0, Answer::Starter, usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::RollingBack);
    world.answer(0, Answer::Good, usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::Committed);
    assert_eq!(world.current, Some(release_dir(&release(1))));
    assert_eq!(starts(&world), 0, "what runs is not started again");
    assert!(world.quarantine.is_empty());
    assert!(!world.ends.contains(&EventKind::InstallFailed) && !world.ends.contains(&EventKind::RolledBack));
    world.plan();
    assert_eq!(world.subscription.state(), InstallState::Committed, "it is not tried at once");
    world.run_until_idle(Answer::Good);
    assert_eq!(world.current, Some(release_dir(&release(2))));
}

#[test]
fn a_first_release_that_nobody_could_be_asked_to_start_waits_for_that_over_restarts() {
    let mut world = World::new(settings());
    world.newest = 1;
    for _ in 0..10 {
        reach(&mut world, InstallState::Switched);
        world.answer(0, Answer::Starter, usize::MAX);
        assert_eq!(world.subscription.state(), InstallState::Idle);
        assert!(world.installed.is_none() && world.quarantine.is_empty());
        world.restart();
    }
    world.run_until_idle(Answer::Good);
    assert_eq!(world.subscription.state(), InstallState::Committed);
}

#[test]
fn a_node_that_is_killed_on_the_way_back_from_what_was_not_started_has_the_old_release_started() {
    for answer in [Answer::Good, Answer::Starter] {
        let mut world = with_one_installed();
        reach(&mut world, InstallState::Switched);
        world.answer(0, Answer::Starter, usize::MAX);
        world.restart();
        world.answer(0, Answer::Good, usize::MAX);
        // The machine may have started the new one from the link.
        assert!(matches!(world.open.as_slice(), [Open::Activate(..)]), "{:?}", world.open);
        world.answer(0, answer, usize::MAX);
        assert_eq!(world.subscription.state(), InstallState::Committed);
        assert_eq!(world.current, Some(release_dir(&release(1))));
        assert!(world.open.is_empty() && world.quarantine.is_empty());
    }
}

#[test]
fn a_release_that_does_not_start_goes_and_is_quarantined_by_its_hash() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Switched);
    world.answer(0, Answer::Bad, usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::RollingBack);
    assert!(world.quarantine.contains_key(&release(2).artifact), "it is on disk before anything is switched back");
    world.answer(0, Answer::Good, usize::MAX);
    assert!(matches!(world.open[..], [Open::Activate(..)]), "the old release is started again");
    world.answer(0, Answer::Good, usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::Committed);
    assert_eq!(world.installed.as_ref().map(|installed| installed.version.clone()), Some(Version::new(1, 1, 0)));
    assert!(world.ends.ends_with(&[EventKind::InstallFailed, EventKind::RolledBack]), "{:?}", world.ends);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1), "it is not tried again by itself");
}

#[test]
fn what_failed_rests_though_the_release_that_is_back_has_the_same_bytes() {
    for (answer, event) in [(Answer::Bad, EventKind::RolledBack), (Answer::Starter, EventKind::InstallPostponed)] {
        let mut world = with_one_installed();
        let before = world.installed.clone().expect("installed");
        let renamed = Arc::new(Release { artifact: before.artifact, ..(*release(2)).clone() });
        world.begin(&renamed, "renamed".to_owned());
        world.subscription.artifact_complete(&renamed.artifact);
        world.carry_out(usize::MAX);
        for answer in [Answer::Good, Answer::Good, answer] {
            world.answer(0, answer, usize::MAX);
        }
        while !world.open.is_empty() {
            world.answer(0, Answer::Good, usize::MAX);
        }
        assert_eq!((world.installed.as_ref(), world.ends.last()), (Some(&before), Some(&event)));
        let has_failed = world.subscription.quarantine.contains_key(&renamed.artifact);
        assert_eq!(has_failed, world.quarantine.contains_key(&renamed.artifact), "the same after a restart");
        assert!(
            world.is_quarantined(&renamed.artifact) || !world.postponed().is_empty(),
            "{answer:?}: it is tried again at once"
        );
    }
}

#[test]
fn what_failed_is_tried_again_less_and_less_often() {
    let mut world = with_one_installed();
    for minutes in [1, 8, 64] {
        reach(&mut world, InstallState::Switched);
        world.answer(0, Answer::Bad, usize::MAX);
        world.run_until_idle(Answer::Good);
        assert!(is_at(&world, 1), "the one before runs");
        // Some seconds have passed until now.
        world.pass(minutes * 60_000 - 10_000);
        world.plan();
        assert_eq!(world.subscription.state(), InstallState::Committed, "{minutes} min are not over");
        world.pass(10_000);
    }
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2), "the fault was elsewhere");
    assert!(world.subscription.quarantine.is_empty() && world.quarantine.is_empty());
}

#[test]
fn a_restart_does_not_let_what_failed_be_tried_at_once() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Switched);
    world.answer(0, Answer::Bad, usize::MAX);
    world.run_until_idle(Answer::Good);
    world.restart();
    world.run_until_idle(Answer::Good);
    world.pass(30 * 60_000);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1));
    world.pass(60 * 60_000);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
}

#[test]
fn an_answer_that_a_start_still_owes_is_not_taken_for_the_next_ones() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Switched);
    let mut late = Vec::new();
    for _ in 0..3 {
        let Some(Open::Activate(transaction, _)) = world.open.first().cloned() else { panic!("{:?}", world.open) };
        assert!(!late.contains(&transaction), "{transaction} was used before");
        late.push(transaction);
        world.pass(5_000 + WATCHDOG_MS);
        for transaction in &late {
            world.subscription.activated(transaction, Ok(()), world.now_ms);
            assert!(world.subscription.effects.is_empty());
        }
        assert_eq!(world.subscription.state(), InstallState::RollingBack);
        // The next try of what comes back, and its switch.
        world.pass(MAX_BACKOFF_MS);
        world.answer(0, Answer::Good, usize::MAX);
    }
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1));
}

#[test]
fn a_first_install_that_fails_stays_in_place_and_is_not_called_installed() {
    let mut world = World::new(settings());
    world.newest = 1;
    reach(&mut world, InstallState::Switched);
    world.answer(0, Answer::Bad, usize::MAX);
    assert_eq!((world.subscription.state(), &world.installed), (InstallState::Idle, &None));
    assert!(world.current.is_some(), "current does not dangle");
    assert!(world.subscription.reason.contains("no release to roll back to"), "{}", world.subscription.reason);
    world.restart();
    assert_eq!(world.subscription.state(), InstallState::Idle);
    world.newest = 2;
    world.run_until_idle(Answer::Good);
    assert_eq!(world.subscription.state(), InstallState::Committed, "the next release takes its place");
}

#[test]
fn a_release_that_takes_the_node_with_it_is_given_up() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    for _ in 0..2 {
        world.restart();
        reach(&mut world, InstallState::Probation);
    }
    world.restart();
    assert_eq!(world.subscription.state(), InstallState::RollingBack);
    assert!(world.subscription.reason.contains("started 3 times"), "{}", world.subscription.reason);
}

#[test]
fn what_is_started_anew_in_its_probation_proves_itself_anew() {
    let left_ms = |world: &World| match world.subscription.attempt.as_ref().map(|attempt| &attempt.state) {
        Some(AttemptState::Probation { probation, .. }) => probation.remaining_ms(),
        state => panic!("it is not on probation: {state:?}"),
    };
    let is_unit = StartMethod::Units(vec!["app.service".to_owned()]);
    for (starter, is_own, after_ms) in
        [(None, false, 10_000), (Some(StartMethod::Node), true, 10_000), (Some(is_unit), false, 5_000)]
    {
        let mut world = if is_own { first_installed(own_world(3)) } else { with_one_installed() };
        if let (Some(activation), Some(starter)) = (&mut world.settings.activation, starter) {
            activation.starter = starter;
            world.restart();
        }
        reach(&mut world, InstallState::Probation);
        while left_ms(&world) > 5_000 {
            world.pass(1_000);
            world.answer(0, Answer::Good, usize::MAX);
        }
        world.restart();
        reach(&mut world, InstallState::Probation);
        assert_eq!(left_ms(&world), after_ms, "{:?}", world.settings.activation);
    }
}

#[test]
fn a_newer_release_waits_for_the_end_of_probation_and_takes_over_before_it() {
    let mut world = with_one_installed();
    world.plan();
    assert_eq!(world.subscription.target_artifact(), Some(release(2).artifact));
    world.newest = 3;
    world.plan();
    assert_eq!(world.subscription.target_artifact(), Some(release(3).artifact), "nothing was switched yet");
    reach(&mut world, InstallState::Probation);
    world.newest = 4;
    world.plan();
    assert_eq!(world.subscription.target_artifact(), Some(release(3).artifact), "what is on probation ends first");
    world.run_until_idle(Answer::Good);
    assert_eq!(world.installed.map(|installed| installed.version), Some(Version::new(1, 4, 0)));
}

#[test]
fn what_is_in_the_way_of_a_release_is_tried_again_and_holds_no_newer_one_back() {
    let mut world = with_one_installed();
    let next_ms = |world: &World| world.subscription.backoffs.first().map(|retry| retry.retry_at_ms);
    world.plan();
    world.answer(0, Answer::Place, usize::MAX);
    let retry = world.subscription.backoffs.first().cloned().expect("it says so");
    assert_eq!((retry.artifact, retry.reason.as_str()), (release(2).artifact, "it broke"));
    assert!(retry.retry_at_ms <= world.now_ms + 5_000, "what filled the disk may be gone soon");
    world.plan();
    assert!(world.open.is_empty(), "it is no busy loop");
    world.pass(retry.retry_at_ms - world.now_ms);
    world.plan();
    assert!(matches!(world.open[..], [Open::Stage(_)]));
    world.answer(0, Answer::Place, usize::MAX);
    let later_ms = next_ms(&world).expect("it waits again");
    assert!(later_ms - world.now_ms > 5_000, "and longer");
    let told = world.ends.iter().filter(|kind| **kind == EventKind::InstallPostponed).count();
    assert_eq!(told, 1, "people are told once");
    world.request_install(1);
    assert_eq!(next_ms(&world), None, "it is tried now");
    world.plan();
    world.answer(0, Answer::Place, usize::MAX);
    world.newest = 3;
    world.plan();
    assert_eq!(world.subscription.target_artifact(), Some(release(3).artifact));
}

#[test]
fn people_are_told_of_the_first_shortage_of_every_release() {
    let mut world = with_one_installed();
    for newest in 2..5 {
        world.newest = newest;
        world.plan();
        world.answer(0, Answer::Place, usize::MAX);
    }
    let told = world.ends.iter().filter(|kind| **kind == EventKind::InstallPostponed).count();
    assert_eq!(told, 3);
}

#[test]
fn what_a_check_says_again_and_again_is_told_once() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    let transaction =
        world.subscription.attempt.as_ref().map(|attempt| attempt.transaction.clone()).expect("on probation");
    let mut said = |output: &str| {
        world.subscription.report_output(&transaction, "the health check", true, output);
        !world.subscription.take_effects().is_empty()
    };
    assert_eq!([said("no database\n"), said("no database"), said(" "), said("no network")], [true, false, false, true]);
    let told = (0..1_000).filter(|number| said(&format!("{number} ms"))).count();
    assert!(told < 100, "what changes every time leaves room for other events: {told}");
    world.subscription.report_output("another", "the activation", false, "late");
    assert!(world.subscription.effects.is_empty(), "it is not about this release");
}

#[test]
fn the_same_files_under_the_next_version_are_left_for_the_version_before() {
    let mut world = with_one_installed();
    let before = world.installed.clone().expect("1.1.0");
    let mut renamed = (*release(1)).clone();
    renamed.id.version = Version::new(1, 2, 0);
    world.begin(&Arc::new(renamed.clone()), "renamed".to_owned());
    world.subscription.artifact_complete(&renamed.artifact);
    world.carry_out(usize::MAX);
    for answer in [Answer::Good, Answer::Good, Answer::Bad, Answer::Good, Answer::Good] {
        world.answer(0, answer, usize::MAX);
    }
    assert!(world.ends.ends_with(&[EventKind::InstallFailed, EventKind::RolledBack]), "{:?}", world.ends);
    assert_eq!((world.current.as_ref(), &world.installed), (Some(&before.release_dir), &Some(before.clone())));
}
