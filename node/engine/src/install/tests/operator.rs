//! What an operator asks for in the middle of it all.

use super::*;

#[test]
fn an_operator_goes_back_to_any_kept_release_and_what_is_left_is_held() {
    let mut world = with_one_installed();
    world.run_until_idle(Answer::Good);
    world.newest = 3;
    world.run_until_idle(Answer::Good);
    let kept = |minor: u64| InstalledRelease {
        version: Version::new(1, minor, 0),
        artifact: release(minor).artifact,
        release_dir: release_dir(&release(minor)),
    };
    let refused = |refusal: Result<(), CommandRefusal>| refusal.expect_err("refused").to_string();
    let back = |world: &mut World, minor| world.roll_back(Some(&Version::new(1, minor, 0)), &[kept(1)], true);
    assert!(refused(back(&mut world, 3)).contains("is what runs here"));
    assert!(refused(back(&mut world, 9)).ends_with("these are: 1.1.0, 1.2.0"));
    back(&mut world, 1).expect("it is kept");
    world.carry_out(usize::MAX);
    world.run_until_idle(Answer::Good);
    assert_eq!(world.current, Some(kept(1).release_dir));
    assert_eq!(world.previous, Some(kept(3)));
    assert_eq!(world.subscription.state(), InstallState::Committed);
    assert!(world.subscription.holds.of_version(&Version::new(1, 3, 0)).is_some());
    assert!(world.quarantine.is_empty(), "a person's word is no verdict about the artifact");
    let again = world.roll_back(None, &[kept(3), kept(2)], true);
    assert!(refused(again).contains("no older release"), "the one before is the bad one");
}

#[test]
fn what_an_operator_wants_back_and_is_gone_is_no_failure_of_what_runs() {
    let mut world = with_one_installed();
    world.run_until_idle(Answer::Good);
    let runs = world.installed.clone();
    world.roll_back(None, &[], true).expect("one was before");
    world.carry_out(usize::MAX);
    world.ends.clear();
    let gone = StepFailure { reason: "it is no complete release".to_owned(), cause: FailureCause::Release };
    let transaction =
        world.subscription.attempt.as_ref().map(|attempt| attempt.transaction.clone()).expect("on the way back");
    world.subscription.switch_ended(&transaction, Err(gone), world.now_ms);
    let lines = world.subscription.effects.iter().filter_map(|effect| match effect {
        Effect::Journal(line) => Some((line.state, line.outcome.is_none())),
        _ => None,
    });
    assert_eq!(lines.collect::<Vec<_>>(), [(InstallState::Committed, true)]);
    world.carry_out(usize::MAX);
    assert_eq!(world.ends, [EventKind::Alarm], "no seed counts it as a failure");
    assert_eq!((world.subscription.state(), &world.installed), (InstallState::Committed, &runs));
    assert!(world.subscription.reason.contains("1.2.0 stays in place"), "{}", world.subscription.reason);
    assert!(world.quarantine.is_empty());
}

/// A world whose operator ended the probation of 1.2.0.
fn with_a_probation_ended(hold: bool) -> World {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    world.roll_back(None, &[], hold).expect("on probation");
    world.open.clear();
    world.ends.clear();
    world.carry_out(usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::RollingBack);
    world
}

#[test]
fn an_operator_ends_a_probation() {
    let mut world = with_a_probation_ended(true);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1));
    assert!(world.subscription.holds.of_version(&Version::new(1, 2, 0)).is_some());
    assert!(world.quarantine.is_empty(), "a person's word is no verdict about the artifact");
    assert_eq!(world.ends, [EventKind::HoldChanged, EventKind::RolledBack]);
    world.subscription.unhold(Some(&Version::new(1, 2, 0)));
    world.carry_out(usize::MAX);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2), "once nobody holds it, it is installed");
}

#[test]
fn a_release_that_an_operator_left_without_a_hold_may_come_again() {
    let mut world = with_a_probation_ended(false);
    world.answer(0, Answer::Good, usize::MAX);
    world.answer(0, Answer::Good, usize::MAX);
    assert!(is_at(&world, 1));
    assert_eq!(world.ends, [EventKind::RolledBack]);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
}

#[test]
fn what_cannot_be_gone_back_to_is_refused_with_what_to_do() {
    let refusal = |world: &mut World, minor: Option<u64>| {
        let to = minor.map(|minor| Version::new(1, minor, 0));
        let refused = world.roll_back(to.as_ref(), &[], true);
        refused.expect_err("refused").to_string()
    };
    let mut world = with_one_installed();
    assert!(refusal(&mut world, None).contains("updraft channel rollback app"));
    reach(&mut world, InstallState::Probation);
    assert!(refusal(&mut world, Some(0)).ends_with("these are: 1.1.0"));
    assert!(refusal(&mut world, Some(2)).contains("is what runs here"));
    assert!(world.subscription.holds.is_empty(), "nothing is held by a request that was refused");
}

#[test]
fn a_probation_may_be_left_for_any_kept_release_and_for_what_ran_if_that_is_gone() {
    for is_gone in [false, true] {
        let mut world = with_one_installed();
        world.run_until_idle(Answer::Good);
        let first = world.previous.clone().expect("1.1.0");
        let second = world.installed.clone().expect("1.2.0");
        world.newest = 3;
        reach(&mut world, InstallState::Probation);
        world.open.clear();
        let to = first.version.clone();
        world.roll_back(Some(&to), &[], true).expect("it is kept");
        world.carry_out(usize::MAX);
        if is_gone {
            let Some(Open::Switch(transaction, _)) = world.open.pop() else { panic!("{:?}", world.open) };
            let gone = StepFailure { reason: "it is no complete release".to_owned(), cause: FailureCause::Release };
            world.subscription.switch_ended(&transaction, Err(gone), world.now_ms);
            world.carry_out(usize::MAX);
        }
        world.run_until_idle(Answer::Good);
        let (installed, previous) = if is_gone { (second, first) } else { (first, second) };
        assert_eq!((&world.installed, &world.previous), (&Some(installed), &Some(previous)));
    }
}

#[test]
fn a_request_ends_when_nothing_more_comes_of_it() {
    let result = |world: &World| world.subscription.request.as_ref().and_then(|request| request.result.clone());
    let planned = |world: &mut World, verdict| {
        let install = PlanAction::Install { release: release(1), waits_for: None };
        let action = (verdict == PlanVerdict::Install).then_some((InstallCause::Update, install));
        world.subscription.end_futile_request(&Plan { offered: None, gates: Vec::new(), verdict, action }, 0);
    };
    let mut world = World::new(settings());
    world.request_install(7);
    planned(&mut world, PlanVerdict::Blocked);
    assert!(matches!(result(&world), Some(RequestResult::Blocked(_))));
    assert_eq!(world.subscription.install_request(), None, "no later plan sees it");
    world.request_install(8);
    world.newest = 1;
    world.plan();
    planned(&mut world, PlanVerdict::Install);
    assert_eq!(result(&world), None, "it is under way");
    world.answer(0, Answer::Place, usize::MAX);
    planned(&mut world, PlanVerdict::Blocked);
    assert!(matches!(result(&world), Some(RequestResult::Blocked(_))), "something is in its way");
    world.request_install(9);
    world.run_until_idle(Answer::Good);
    assert_eq!(result(&world), Some(RequestResult::Installed));
    world.request_install(10);
    planned(&mut world, PlanVerdict::UpToDate);
    assert_eq!(result(&world), None, "the installed files are inspected first");
    world.newest = 2;
    reach(&mut world, InstallState::Switched);
    world.answer(0, Answer::Bad, usize::MAX);
    world.run_until_idle(Answer::Good);
    assert!(matches!(result(&world), Some(RequestResult::RolledBack(_))));
}

#[test]
fn a_request_lifts_a_hold_only_at_the_switch_and_ends_with_its_client() {
    let mut world = with_one_installed();
    world.subscription.hold(Some(&Version::new(1, 2, 0)), "it was slow");
    world.request_install(1);
    world.plan();
    world.subscription.cancel_request(1);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1) && !world.subscription.holds.is_empty());
    world.request_install(2);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2) && world.subscription.holds.is_empty());
}

#[test]
fn the_oldest_hold_makes_room_for_one_more() {
    let mut world = with_one_installed();
    for minor in 0..=MAX_HELD_VERSIONS as u64 {
        world.subscription.hold(Some(&Version::new(1, minor, 0)), "it was slow");
    }
    let held = &world.subscription.holds.versions;
    assert_eq!(held.len(), MAX_HELD_VERSIONS);
    assert!(!held.contains_key(&Version::new(1, 0, 0)));
}

#[test]
fn a_hold_is_lifted_with_or_without_the_number_of_its_build() {
    let mut world = with_one_installed();
    let [short, long] = ["1.5.0", "1.5.0+7"].map(|text| text.parse::<Version>().expect("a version"));
    world.subscription.hold(Some(&long), "it was slow");
    world.subscription.hold(Some(&short), "it was very slow");
    assert_eq!(world.subscription.holds.versions.len(), 1);
    world.subscription.unhold(Some(&short));
    assert!(world.subscription.holds.is_empty());
}
