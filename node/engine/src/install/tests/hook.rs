//! The pre-install hook and the turn, between the unpacking of a release and the switch to it.

use super::*;
use crate::io::{HookDeferral, PreInstallHook};

fn at(seconds: u32) -> Now {
    let wall = UtcTime::from_unix(1_800_000_000 + i64::from(seconds));
    Now { wall, mono_ms: u64::from(seconds) * 1_000 }
}

fn ask() -> PreInstallHook {
    PreInstallHook { command: vec!["may-restart".to_owned()], timeout_ms: 10_000, max_defer_s: 3_600 }
}

/// 1.1.0 was unpacked at the time 0, beside `installed`.
fn unpacked(installed: Option<u64>, ask: Option<PreInstallHook>, takes_turns: bool) -> Subscription {
    let installed = installed.map(|minor| InstalledRelease {
        version: Version::new(1, minor, 0),
        artifact: release(minor).artifact,
        release_dir: release_dir(&release(minor)),
    });
    let found = Recovered {
        installed,
        settings: ActivationSettings { hook: ask, ..ActivationSettings::default() },
        ..Recovered::default()
    };
    let mut subscription = Subscription::restore(spec(), found, 0);
    subscription.takes_turns = takes_turns;
    subscription.begin_install(InstallCause::Update, &release(1), || "t1".to_owned(), None);
    subscription.artifact_complete(&release(1).artifact);
    subscription.take_effects();
    subscription.staged("t1", Ok(None), 0);
    subscription
}

/// What a subscription has done in its directory since the last call.
fn steps(subscription: &mut Subscription) -> Vec<&'static str> {
    let steps = subscription.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Install { effect: InstallEffect::RunHook { .. }, .. } => Some("ask"),
        Effect::Install { effect: InstallEffect::Switch { .. }, .. } => Some("switch"),
        Effect::Install { effect: InstallEffect::Collect { .. }, .. } => Some("collect"),
        _ => None,
    });
    steps.collect()
}

/// Plans as the engine does if no other gate is closed.
fn plan(subscription: &mut Subscription, turn: &Result<(), String>, now: Now) -> Vec<&'static str> {
    let hook = subscription.hook_objection(now.wall).map(|(reason, _)| closed(GateName::Consent, reason));
    let turn = turn.clone().err().map(|reason| closed(GateName::Turn, GateReason::Reported(reason)));
    let cause = if subscription.predecessor.is_some() { InstallCause::Replace } else { InstallCause::Update };
    let action = Some((cause, PlanAction::Install { release: release(1), waits_for: hook.or(turn) }));
    let plan = Plan { offered: None, gates: Vec::new(), verdict: PlanVerdict::Blocked, action };
    subscription.carry_out(plan, String::new, None, now);
    steps(subscription)
}

/// The program says no at the time 1, and may say until when.
fn refuse(subscription: &mut Subscription, until: Option<u32>) {
    let since = at(1).wall;
    let until = until.map(|until| at(until).wall);
    subscription.hook_ended(
        "t1",
        Err(HookDeferral { reason: "it ended with status 75".to_owned(), since, until }),
        1_000,
    );
}

#[test]
fn a_program_is_asked_until_it_says_yes() {
    let mut subscription = unpacked(Some(0), Some(ask()), false);
    assert!(steps(&mut subscription).is_empty(), "what runs is left alone");
    assert_eq!(plan(&mut subscription, &Ok(()), at(0)), ["ask"]);
    assert!(plan(&mut subscription, &Ok(()), at(1)).is_empty());
    refuse(&mut subscription, Some(100));
    assert!(plan(&mut subscription, &Ok(()), at(99)).is_empty());
    assert!(subscription.reason.contains("says not now (it ended with status 75)"), "{}", subscription.reason);
    assert_eq!(plan(&mut subscription, &Ok(()), at(100)), ["ask"]);
    subscription.hook_ended("t1", Ok(()), 101_000);
    assert_eq!(plan(&mut subscription, &Ok(()), at(101)), ["switch"]);
}

#[test]
fn a_program_cannot_say_no_for_ever() {
    let mut subscription = unpacked(Some(0), Some(ask()), false);
    assert_eq!(plan(&mut subscription, &Ok(()), at(0)), ["ask"]);
    refuse(&mut subscription, Some(1_000_000));
    assert!(plan(&mut subscription, &Ok(()), at(3_600)).is_empty());
    assert_eq!(plan(&mut subscription, &Ok(()), at(3_601)), ["switch"]);
}

#[test]
fn an_answer_that_is_lost_is_asked_for_again() {
    let mut subscription = unpacked(Some(0), Some(ask()), false);
    assert_eq!(plan(&mut subscription, &Ok(()), at(0)), ["ask"]);
    assert!(plan(&mut subscription, &Ok(()), at(24)).is_empty());
    assert_eq!(plan(&mut subscription, &Ok(()), at(25)), ["ask"]);
}

#[test]
fn a_machine_asks_for_its_turn_only_if_nobody_there_minds() {
    let mut subscription = unpacked(Some(0), Some(ask()), true);
    let not_yet = Err("it is the turn of web-1".to_owned());
    assert_eq!(plan(&mut subscription, &not_yet, at(0)), ["ask"]);
    assert_eq!(subscription.needs_turn(), None);
    subscription.hook_ended("t1", Ok(()), 1_000);
    assert!(plan(&mut subscription, &not_yet, at(2)).is_empty());
    assert_eq!(subscription.needs_turn(), Some((&Version::new(1, 1, 0), false)));
    assert_eq!(plan(&mut subscription, &not_yet, at(16)), ["ask"], "somebody may have come meanwhile");
    subscription.hook_ended("t1", Ok(()), 16_000);
    assert_eq!(plan(&mut subscription, &Ok(()), at(17)), ["switch"]);
    assert_eq!(subscription.needs_turn(), Some((&Version::new(1, 1, 0), true)));
}

#[test]
fn what_takes_the_place_of_another_product_starts_when_that_is_stopped() {
    let mut subscription = unpacked(None, Some(ask()), true);
    let old = Predecessor { product: "old".parse().expect("a name"), hold: None, is_stopped: false };
    subscription.predecessor = Some(old.clone());
    assert_eq!(plan(&mut subscription, &Ok(()), at(0)), ["ask"], "somebody may use the other one");
    subscription.hook_ended("t1", Ok(()), 1_000);
    assert!(plan(&mut subscription, &Err("it is the turn of web-1".to_owned()), at(1)).is_empty());
    assert!(!subscription.is_taking_over());
    assert!(plan(&mut subscription, &Ok(()), at(2)).is_empty());
    assert!(subscription.is_taking_over());
    subscription.predecessor = Some(Predecessor { is_stopped: true, ..old });
    assert_eq!(plan(&mut subscription, &Ok(()), at(3)), ["switch"]);
}

#[test]
fn what_is_not_wanted_any_more_leaves_no_tree() {
    let mut subscription = unpacked(Some(0), None, true);
    subscription.abandon();
    assert_eq!(steps(&mut subscription), ["collect"]);
}
