//! Any order of results, crashes and time.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Turn {
    Publish,
    Plan,
    Answer(usize, Answer),
    CrashIn(usize, Answer, usize),
    Pass(u64),
    /// The journal can be written from now on, or cannot.
    Room(bool),
    /// An answer is late.
    Delay(usize),
    /// It comes.
    Late(usize, Answer),
    Restart,
    MoveLinkBack,
    RollBack,
    Retry,
}

fn turns() -> impl Strategy<Value = Vec<Turn>> {
    let answer = || prop_oneof![6 => Just(Answer::Good), 2 => Just(Answer::Bad), 2 => Just(Answer::Place), 1 => Just(Answer::Starter)];
    let time = prop_oneof![6 => 1_u64..2_000, 1 => Just(20_000), 1 => Just(u64::MAX / 1_000_000)];
    let turn = prop_oneof![
        1 => Just(Turn::Publish),
        4 => Just(Turn::Plan),
        12 => (0_usize..4, answer()).prop_map(|(index, answer)| Turn::Answer(index, answer)),
        2 => (0_usize..4, answer(), 0_usize..4).prop_map(|(index, answer, most)| Turn::CrashIn(index, answer, most)),
        8 => time.prop_map(Turn::Pass),
        2 => any::<bool>().prop_map(Turn::Room),
        2 => (0_usize..4).prop_map(Turn::Delay),
        2 => (0_usize..4, answer()).prop_map(|(index, answer)| Turn::Late(index, answer)),
        1 => Just(Turn::Restart),
        1 => Just(Turn::MoveLinkBack),
        1 => Just(Turn::RollBack),
        1 => Just(Turn::Retry),
    ];
    proptest::collection::vec(turn, 0..120)
}

fn play(world: &mut World, turns: Vec<Turn>) {
    for turn in turns {
        match turn {
            Turn::Publish => world.newest += 1,
            Turn::Plan => world.plan(),
            Turn::Answer(index, answer) => world.answer(index, answer, usize::MAX),
            Turn::CrashIn(index, answer, most) => world.answer(index, answer, most),
            Turn::Pass(ms) => world.pass(ms),
            Turn::Room(there_is_room) => world.make_room(there_is_room),
            Turn::Delay(index) => world.delay(index),
            Turn::Late(index, answer) if !world.late.is_empty() => {
                let open = world.late.remove(index % world.late.len());
                // What is answered late was begun.
                world.deliver(open, if answer == Answer::Place { Answer::Bad } else { answer }, usize::MAX);
            }
            Turn::Late(..) => {}
            Turn::Restart => world.restart(),
            Turn::MoveLinkBack => world.move_link_back(),
            Turn::RollBack => {
                // It may be refused.
                let _ = world.roll_back(None, &[], true);
                world.carry_out(usize::MAX);
            }
            Turn::Retry => {
                world.request_install(1);
                world.carry_out(usize::MAX);
            }
        }
        world.check();
    }
    // The installer times out what it has begun, so each response comes in the end.
    while let Some(open) = world.late.pop() {
        world.deliver(open, Answer::Bad, usize::MAX);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn whatever_happens_it_comes_to_rest_and_never_reports_a_success_too_early(
        turns in turns(),
        good in any::<bool>(),
        is_own in any::<bool>(),
    ) {
        let mut world = if is_own { own_world(3) } else { World::new(settings()) };
        play(&mut world, turns);
        world.run_until_idle(if good { Answer::Good } else { Answer::Bad });
        world.check();
        if good {
            // Once nothing breaks any more, the next release is installed without anybody's help.
            world.newest += 1;
            world.run_until_idle(Answer::Good);
            prop_assert_eq!(world.subscription.state(), InstallState::Committed);
            let newest = world.newest;
            let installed = world.installed.map(|installed| installed.version);
            prop_assert_eq!(installed, Some(Version::new(1, newest, 0)));
        }
    }

    #[test]
    fn an_install_without_a_start_or_check_is_never_taken_back_by_itself(turns in turns()) {
        let mut world = World::new(ActivationSettings::default());
        let by_itself = |turn: &Turn| !matches!(turn, Turn::RollBack | Turn::MoveLinkBack);
        play(&mut world, turns.into_iter().filter(by_itself).collect());
        world.run_until_idle(Answer::Good);
        prop_assert!(!world.ends.contains(&EventKind::RolledBack), "{:?}", world.ends);
    }
}
