//! What a node makes of what it finds when it starts, and of itself as what is installed.

use super::*;

#[test]
fn a_node_in_the_unit_that_it_restarts_takes_its_own_start_for_the_restart() {
    let mut world = with_one_installed();
    world.trial.activation =
        Some(Activation { starter: StartMethod::Unit("updraft.service".to_owned()), timeout_ms: 5_000 });
    world.restart();
    reach(&mut world, InstallState::Switched);
    let found = Recovered {
        journal: world.journal.clone(),
        installed: world.installed.clone(),
        current: world.current.clone(),
        trial: world.trial.clone(),
        runs: true,
        ..Recovered::default()
    };
    let subscription = Subscription::restore(spec(), found, 0);
    assert_eq!(subscription.state, InstallState::Probation);
}

#[test]
fn a_link_that_was_put_back_while_the_node_was_down_is_a_verdict() {
    let mut world = with_one_installed();
    reach(&mut world, InstallState::Probation);
    world.current = world.installed.as_ref().map(|installed| installed.release_dir.clone());
    world.restart();
    assert_eq!(world.subscription.state, InstallState::RollingBack);
    world.run_until_idle(Answer::Good);
    assert!(is_at(&world, 1), "it is not switched to again");
    assert!(world.quarantine.contains_key(&release(2).artifact));
}

#[test]
fn what_a_commit_left_is_removed_though_the_node_was_killed_right_after_it() {
    let mut world = with_one_installed();
    world.run_until_idle(Answer::Good);
    let found = Recovered {
        journal: world.journal.clone().map(|line| JournalEntry { outcome: None, ..line }),
        installed: world.installed.clone(),
        previous: world.previous.clone(),
        current: world.current.clone(),
        ..Recovered::default()
    };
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
    assert_eq!(world.subscription.state, InstallState::RollingBack, "a second start is one too many");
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
    world.put_back();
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
        world.subscription.pursue(&release(3), "newer".to_owned(), None);
        world.carry_out(usize::MAX);
        if state == InstallState::Verified {
            world.subscription.artifact_complete(&release(3).artifact);
            world.carry_out(usize::MAX);
        }
        assert_eq!(world.subscription.state, state);
        world.put_back();
        assert_eq!(world.subscription.state, InstallState::RollingBack);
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
    let found = Recovered {
        journal: world.journal.clone(),
        trial: world.trial.clone(),
        launch_failure: Some((release_dir(&release(1)), "the node ended (exit status: 3)".to_owned())),
        ..Recovered::default()
    };
    let subscription = Subscription::restore(spec(), found, 0);
    assert_eq!(subscription.state, InstallState::Idle, "it is not switched to again at once");
    assert!(subscription.quarantine.contains_key(&release(1).artifact));
    assert!(subscription.reason.contains("exit status: 3"), "{}", subscription.reason);
}

#[test]
fn a_release_on_trial_goes_back_to_what_its_launcher_put_there() {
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
