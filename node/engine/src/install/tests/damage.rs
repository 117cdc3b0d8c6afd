//! Releases that are not on disk any more as they were installed.

use super::*;
use crate::io::{TreeDamage, TreeInspection};

fn found(text: Option<&str>) -> TreeInspection {
    let damage = text.map(|text| TreeDamage { is_fatal: false, text: text.to_owned() });
    TreeInspection { damage, ..TreeInspection::default() }
}

fn inspected(world: &mut World, found: TreeInspection) {
    let tree = world.installed.clone().expect("installed").release_dir;
    world.subscription.inspected(&tree, found, world.now_ms);
    world.carry_out(usize::MAX);
}

#[test]
fn a_damaged_release_is_repaired_where_it_is() {
    let mut world = with_one_installed();
    let first = world.installed.clone().expect("installed");
    let previous = world.previous.clone();
    inspected(&mut world, found(None));
    assert!(world.subscription.damage().is_none());
    inspected(&mut world, found(Some("missing: bin/app")));
    inspected(&mut world, found(Some("missing: bin/app")));
    assert!(world.subscription.damage().is_some());
    assert_eq!(world.ends.iter().filter(|kind| **kind == EventKind::InstallDamaged).count(), 1, "said once");
    world.newest = 1;
    world.run_until_idle(Answer::Good);
    assert_eq!((&world.installed, &world.previous), (&Some(first.clone()), &previous));
    assert_eq!(world.current, Some(first.release_dir));
    assert_eq!(world.ends.iter().filter(|kind| **kind == EventKind::Installed).count(), 2, "once more");
    assert!(world.subscription.damage().is_none(), "before anybody looks again");
}

#[test]
fn a_repair_and_an_update_that_wait_do_not_make_each_other_begin() {
    let mut world = with_one_installed();
    for wanted in [release(1), release(2)] {
        world.begin(&wanted, wanted.id.version.to_string());
        world.subscription.artifact_complete(&wanted.artifact);
        world.carry_out(usize::MAX);
        world.answer(0, Answer::Place, usize::MAX);
    }
    assert_eq!(world.postponed(), [release(1).artifact, release(2).artifact]);
}

#[test]
fn a_node_killed_while_it_repairs_goes_on() {
    let mut world = with_one_installed();
    world.newest = 1;
    inspected(&mut world, found(Some("missing: bin/app")));
    reach(&mut world, InstallState::Armed);
    let installed = world.installed.clone();
    world.restart();
    world.run_until_idle(Answer::Good);
    assert_eq!(world.subscription.state(), InstallState::Committed);
    assert_eq!(world.installed, installed);
}

#[test]
fn a_repaired_release_that_does_not_start_stays_and_is_repaired_again_later() {
    let mut world = with_one_installed();
    world.newest = 1;
    inspected(&mut world, found(Some("missing: bin/app")));
    reach(&mut world, InstallState::Switched);
    let tree = world.current.clone();
    world.answer(0, Answer::Bad, usize::MAX);
    assert_eq!(world.subscription.state(), InstallState::Committed);
    assert_eq!(world.installed.clone().map(|installed| installed.release_dir), tree);
    assert_eq!(world.current, tree);
    inspected(&mut world, found(Some("missing: bin/app")));
    world.plan();
    assert!(world.open.is_empty(), "not at once");
    world.pass(60_000);
    world.run_until_idle(Answer::Good);
    assert!(world.subscription.damage().is_none() && world.quarantine.is_empty(), "the fault was elsewhere");
}

#[test]
fn what_somebody_wrote_is_named_and_is_no_damage() {
    let mut world = with_one_installed();
    let text = |text: &str| Some(text.to_owned());
    inspected(&mut world, TreeInspection { changed: text("settings.ini"), ..found(None) });
    assert!(world.subscription.damage().is_none());
    inspected(&mut world, TreeInspection { changed: text("settings.ini"), foreign: text("notes"), ..found(None) });
    inspected(&mut world, TreeInspection { changed: text("settings.ini"), foreign: text("notes, log"), ..found(None) });
    let said = world.subscription.left_behind().expect("something is left behind");
    assert!(said.contains("changed settings.ini and added notes, log"), "{said}");
    assert_eq!(world.ends.iter().filter(|kind| **kind == EventKind::FilesLeftBehind).count(), 2, "once for each kind");
}

#[test]
fn a_tree_is_looked_at_now_and_then_and_at_once_if_an_operator_asks() {
    let mut world = with_one_installed();
    let looks = |world: &mut World, ms: u64| {
        world.subscription.inspect(ms);
        !world.subscription.take_effects().is_empty()
    };
    assert!(looks(&mut world, 0) && !looks(&mut world, 1_000_000_000), "one at a time");
    inspected(&mut world, found(None));
    let next_ms = world.now_ms + 5_000;
    assert!(!looks(&mut world, next_ms - 1) && looks(&mut world, next_ms));
    // What an operator asks about may have changed after that look began.
    world.request_install(1);
    inspected(&mut world, TreeInspection { duration_ms: 100, ..found(None) });
    assert!(world.subscription.is_to_be_inspected() && looks(&mut world, 0));
    inspected(&mut world, TreeInspection { duration_ms: 100, ..found(None) });
    assert!(!world.subscription.is_to_be_inspected());
    let soon_ms = world.now_ms + 49_000;
    assert!(!looks(&mut world, soon_ms), "a look at a large tree costs more");
}
