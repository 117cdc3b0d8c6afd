//! Recovery from the database and the disk, also of a node that installs itself.

use super::*;
use crate::io::{ProgramFault, TreeInspection};

#[test]
fn a_node_in_the_unit_that_it_restarts_takes_its_own_start_for_the_restart() {
    let mut world = with_one_installed();
    world.settings.activation =
        Some(Activation { starter: StartMethod::Units(vec!["updraft.service".to_owned()]), timeout_ms: 5_000 });
    world.restart();
    reach(&mut world, InstallState::Switched);
    let found = Recovered { disk: DiskState { started_this_node: true, ..world.disk() }, ..world.recovered() };
    let subscription = Subscription::restore(spec(), found, 0);
    assert_eq!(subscription.state(), InstallState::Probation);
}

#[test]
fn a_link_that_was_put_back_while_the_node_was_down_is_a_verdict() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    world.current = world.installed.as_ref().map(|installed| installed.release_dir.clone());
    world.restart();
    assert_eq!(world.subscription.state(), InstallState::RollingBack);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1), "it is not switched to again");
    assert!(world.quarantine.contains_key(&release(2).artifact));
}

#[test]
fn what_a_commit_left_is_removed_though_the_node_was_killed_right_after_it() {
    let mut world = with_one_installed();
    world.run_until_idle(Answer::Good);
    let found = world.recovered();
    let effects = Subscription::restore(spec(), found, 0).take_effects();
    let kept = effects.iter().find_map(|effect| match effect {
        Effect::Install { effect: InstallEffect::Collect { keep }, .. } => Some(keep.len()),
        _ => None,
    });
    assert_eq!(kept, Some(2), "{effects:?}");
}

#[test]
fn a_node_that_installs_itself_may_be_given_a_single_start() {
    let mut world = first_installed(own_world(1));
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2), "the start that makes it the node is the one that was counted: {:?}", world.subscription);
    world.newest = 3;
    reach(&mut world, InstallState::Probation);
    world.restart();
    assert_eq!(world.subscription.state(), InstallState::RollingBack, "a second start is one too many");
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
    assert!(!world.ends.contains(&EventKind::Alarm), "the way back went well: {:?}", world.ends);
}

#[test]
fn a_release_that_was_committed_and_did_not_stay_up_is_given_up_when_its_launcher_put_another_there() {
    let mut world = first_installed(own_world(3));
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
    world.ends.clear();
    world.move_link_back();
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1), "what runs is what it says");
    assert!(world.quarantine.contains_key(&release(2).artifact));
    assert_eq!(world.previous.as_ref().map(|previous| previous.artifact), Some(release(2).artifact));
    assert_eq!(world.ends, [EventKind::InstallFailed, EventKind::RolledBack]);
    world.newest = 3;
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 3), "the release that repairs it is installed");
}

#[test]
fn a_release_that_did_not_stay_up_is_given_up_though_a_newer_one_was_on_its_way() {
    for state in [InstallState::Fetching, InstallState::Verified] {
        let mut world = first_installed(own_world(3));
        world.run_until_idle(Answer::Good);
        world.newest = 3;
        world.transactions += 1;
        world.begin(&release(3), "newer".to_owned());
        world.carry_out(usize::MAX);
        if state == InstallState::Verified {
            world.subscription.artifact_complete(&release(3).artifact);
            world.carry_out(usize::MAX);
        }
        assert_eq!(world.subscription.state(), state);
        world.move_link_back();
        assert_eq!(world.subscription.state(), InstallState::RollingBack);
        assert!(world.quarantine.contains_key(&release(2).artifact));
        world.run_until_idle(Answer::Good);
        assert!(is_at(&world, 3));
    }
}

#[test]
fn the_first_release_of_a_node_is_given_up_when_its_launcher_took_it_away() {
    let mut world = own_world(3);
    world.newest = 1;
    reach(&mut world, InstallState::Switched);
    let launch_failure = Some((release_dir(&release(1)), "the node ended (exit status: 3)".to_owned()));
    world.restore(Recovered { disk: DiskState { launch_failure, ..DiskState::default() }, ..world.recovered() });
    let subscription = world.subscription;
    assert_eq!(subscription.state(), InstallState::Idle, "it is not switched to again at once");
    assert!(subscription.quarantine.contains_key(&release(1).artifact));
    assert!(subscription.reason.contains("exit status: 3"), "{}", subscription.reason);
}

#[test]
fn a_release_on_probation_goes_back_to_what_its_launcher_put_there() {
    let mut world = first_installed(own_world(3));
    world.run_until_idle(Answer::Good);
    world.newest = 3;
    reach(&mut world, InstallState::Probation);
    world.current = world.previous.as_ref().map(|previous| previous.release_dir.clone());
    world.restart();
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1), "1.2 was never seen to stay up, so it is not started again");
    assert!(world.quarantine.contains_key(&release(3).artifact));
}

fn running(world: &World) -> Option<u64> {
    world.subscription.running().map(|running| running.version.minor)
}

fn is_starting(world: &World) -> bool {
    world.open.iter().any(|open| matches!(open, Open::Switch(..) | Open::Activate(..)))
}

/// Passes the health checks of a probation that is under way, and fails if the release is started.
fn pass_probation(world: &mut World) {
    while world.subscription.state() == InstallState::Probation {
        assert!(!is_starting(world));
        world.answer(0, Answer::Good, usize::MAX);
        world.pass(1_000);
    }
}

/// Reports an inspection that finds this state of the disk.
fn inspect(world: &mut World, disk: DiskState) {
    let tree = world.subscription.installed.clone().expect("installed").release_dir;
    world.subscription.inspected(&tree, TreeInspection { disk: Some(disk), ..TreeInspection::default() }, world.now_ms);
    world.plan_locally();
    world.carry_out(usize::MAX);
}

#[test]
fn a_tree_that_the_database_does_not_know_is_checked_and_not_restarted() {
    for is_lost in [true, false] {
        let mut world = with_one_installed();
        let backup =
            if is_lost { Recovered { settings: settings(), ..Recovered::default() } } else { world.recovered() };
        world.run_until_idle(Answer::Good);
        world.restore(Recovered { disk: world.disk(), ..backup });
        assert_eq!((world.subscription.state(), running(&world)), (InstallState::Probation, Some(2)));
        pass_probation(&mut world);
        assert!(is_at(&world, 2) && world.subscription.state() == InstallState::Committed);
    }
}

#[test]
fn an_adopted_tree_that_is_not_healthy_is_started_once_and_then_rolled_back() {
    let mut world = with_one_installed();
    world.current = Some(release_dir(&release(2)));
    world.restart();
    world.answer(0, Answer::Bad, usize::MAX);
    assert!(is_starting(&world), "the machine may have booted");
    world.answer(0, Answer::Bad, usize::MAX);
    world.newest = 1;
    world.run_until_idle(Answer::Good);
    assert_eq!((running(&world), world.current), (Some(1), Some(release_dir(&release(1)))));
}

#[test]
fn a_disk_that_is_older_than_the_database_is_no_failure() {
    let mut world = with_one_installed();
    world.run_until_idle(Answer::Good);
    let old = release_dir(&release(1));
    world.current = Some(old.clone());
    world.restore(Recovered { disk: DiskState { trees: [old].into(), ..world.disk() }, ..world.recovered() });
    assert!(is_at(&world, 1) && world.quarantine.is_empty() && !is_starting(&world));
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
}

#[test]
fn a_link_that_is_moved_while_the_node_runs_has_the_same_effect_as_at_a_start() {
    for is_running in [true, false] {
        let mut world = with_one_installed();
        world.run_until_idle(Answer::Good);
        world.current = Some(release_dir(&release(1)));
        let disk = world.disk();
        if is_running {
            inspect(&mut world, disk);
        } else {
            world.restart();
        }
        world.run_until_idle(Answer::Good);
        assert!(is_at(&world, 1) && world.quarantine.contains_key(&release(2).artifact), "{is_running}");
    }
}

#[test]
fn a_first_release_that_is_yanked_on_probation_stays_listed_over_restarts() {
    let mut world = World::new(settings());
    world.newest = 1;
    reach(&mut world, InstallState::Probation);
    world.subscription.leave_current(InstallCause::YankRollback, None, 0);
    world.carry_out(usize::MAX);
    assert_eq!((running(&world), &world.subscription.installed), (Some(1), &None));
    world.restart();
    assert_eq!((running(&world), world.subscription.state()), (Some(1), InstallState::Idle));
}

#[test]
fn an_orderly_stop_of_the_node_neither_counts_nor_restarts_a_release_that_still_runs() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    let stop_and_start = |world: &mut World, program| {
        world.subscription.node_stopping();
        world.carry_out(usize::MAX);
        world.restore(Recovered { disk: DiskState { program, ..world.disk() }, ..world.recovered() });
    };
    for _ in 0..5 {
        stop_and_start(&mut world, None);
        assert!(world.subscription.state() == InstallState::Probation && !is_starting(&world));
    }
    stop_and_start(&mut world, Some(ProgramFault::Ended));
    assert!(is_starting(&world));
    reach(&mut world, InstallState::Probation);
    assert_eq!(world.journal.as_ref().map(|entry| entry.attempts), Some(1));
    world.restart();
    assert_eq!(world.journal.as_ref().map(|entry| entry.attempts), Some(2), "a crash still counts");
}

#[test]
fn a_program_that_ended_with_the_machine_is_started_before_any_update() {
    let mut world = with_one_installed();
    let ended = DiskState { program: Some(ProgramFault::Ended), ..world.disk() };
    inspect(&mut world, ended.clone());
    assert!(!is_starting(&world), "while the node runs, it only reports");
    assert_eq!(world.subscription.program_fault(), Some(&ProgramFault::Ended));
    world.restart();
    let journal = world.journal.clone();
    inspect(&mut world, ended);
    world.plan();
    assert!(matches!(world.open[..], [Open::Activate(..)]), "{:?}", world.open);
    world.answer(0, Answer::Good, usize::MAX);
    assert_eq!((&world.journal, world.subscription.program_fault()), (&journal, None));
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 2));
}
