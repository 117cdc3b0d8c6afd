//! Tests of the state that a channel keeps between releases: its stages, their progress at a pause, and the last known
//! good release.

use std::sync::Arc;

use updraft_engine::install::plan::PlanVerdict;
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate, apply};
use updraft_engine::publish::push_rule::check_version;
use updraft_protocol::names::{Channel, ReleaseId};
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, Offer, PastOffer};

use super::*;

const HOUR_S: i64 = 3_600;

/// A seed whose `stable` is at 1.0.0.
struct ChannelSeed(CatalogView);

impl ChannelSeed {
    fn new() -> Self {
        Self(view(pointing_to("1.0.0")))
    }

    fn change(&mut self, change: &ChannelChange, second: i64) -> Result<ChangeOutcome, CommandRefusal> {
        let stable = Channel::stable();
        let done = apply(&self.0, &app(), &stable, change, at(second))?;
        self.0.channels.insert((app(), stable), Arc::new(done.policy.clone()));
        Ok(done)
    }

    fn set(&mut self, settings: ChannelSettings, second: i64) -> ChangeOutcome {
        self.change(&ChannelChange::Set(settings), second).expect("granted")
    }

    /// Offers a release, by these stages or by those of the channel.
    fn offer(&mut self, number: &str, rollout: Option<&str>, second: i64) -> ChangeOutcome {
        let rollout = rollout.map(|rollout| rollout.parse().expect("a schedule"));
        self.set(ChannelSettings { release: Some(version(number)), rollout, ..ChannelSettings::default() }, second)
    }

    fn pause(&mut self, second: i64) {
        self.change(&ChannelChange::Pause { reason: None }, second).expect("granted");
    }

    fn resume(&mut self, second: i64) -> ChangeOutcome {
        self.change(&ChannelChange::Resume { version: None }, second).expect("granted")
    }

    fn roll_back(&mut self, to: Option<&str>, second: i64) -> Result<ChangeOutcome, CommandRefusal> {
        self.change(&ChannelChange::Rollback { to: to.map(version) }, second)
    }

    /// Changes an offer as the results of machines would.
    fn conclude(&mut self, number: &str, change: impl FnOnce(&mut Offer)) {
        let mut policy = ChannelPolicy { has_reports: true, ..self.policy().clone() };
        change(policy.offers.iter_mut().find(|offer| offer.version == version(number)).expect("it is offered"));
        self.0.channels.insert((app(), Channel::stable()), Arc::new(policy));
    }

    fn pass(&mut self, number: &str) {
        self.conclude(number, |offer| offer.passed_at = Some(offer.opened_at));
    }

    fn halt(&mut self, number: &str) {
        self.conclude(number, |offer| offer.halt_reason = Some("it failed".to_owned()));
    }

    fn policy(&self) -> &ChannelPolicy {
        &self.0.channels[&(app(), Channel::stable())]
    }
}

fn with_plan(text: &str) -> ChannelSettings {
    ChannelSettings { plan: Some(SettingUpdate::To(text.parse().expect("a schedule"))), ..ChannelSettings::default() }
}

/// A machine of the lab.
fn in_lab() -> TestMachine<'static> {
    let label = |text: &str| text.parse().expect("a label");
    TestMachine { labels: Labels::from([(label("ring"), label("lab"))]), ..TestMachine::default() }
}

#[test]
fn every_release_follows_the_plan_of_the_channel_unless_it_has_stages_of_its_own() {
    let mut seed = ChannelSeed::new();
    seed.set(with_plan("ring=lab@now,100@+1d"), 0);
    seed.offer("1.1.0", None, 5);
    assert_eq!(decide(&seed.0, &in_lab(), at(5)).verdict, PlanVerdict::Install);
    let waiting = decide(&seed.0, &TestMachine::default(), at(5));
    assert_eq!(gate(&waiting, GateName::Rollout).opens_at, Some(at(5).plus_days(1)));

    seed.offer("1.2.0", Some("100@now"), 10);
    assert_eq!(decide(&seed.0, &TestMachine::default(), at(10)).verdict, PlanVerdict::Install);
    let fixed = with_plan("10@now,100@2027-12-01T08:00:00Z");
    is_refused(seed.change(&ChannelChange::Set(fixed), 10), "a plan is for every later release");
    seed.set(ChannelSettings { plan: Some(SettingUpdate::Off), ..ChannelSettings::default() }, 10);
    assert_eq!(seed.policy().plan, None);
}

#[test]
fn a_pause_stops_the_clock_of_the_stages() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", Some("ring=lab@now,100@+2h"), 0);
    seed.pause(HOUR_S);
    let gates = decide(&seed.0, &TestMachine::default(), at(20 * HOUR_S));
    let rollout = gate(&gates, GateName::Rollout);
    assert!(!rollout.open && rollout.opens_at.is_none(), "nobody knows when the pause ends: {rollout:?}");
    assert!(!rollout.reason.to_string().contains("no stage reaches"), "{}", rollout.reason);
    let resumed = seed.resume(20 * HOUR_S);
    let next = at(21 * HOUR_S);
    assert_eq!(
        resumed.changes,
        ["resumed".to_owned(), format!("1.1.0 goes to machines with ring=lab now, all machines from {next}")]
    );
    assert_eq!(
        gate(&decide(&seed.0, &TestMachine::default(), at(20 * HOUR_S)), GateName::Rollout).opens_at,
        Some(next)
    );
    assert_eq!(decide(&seed.0, &TestMachine::default(), next).verdict, PlanVerdict::Install);
}

#[test]
fn a_script_may_resume_after_it_has_published_a_fix() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 0);
    seed.halt("1.1.0");
    let fixed = seed.offer("1.2.0", None, 5).policy;
    assert_eq!(seed.resume(10).policy, fixed);
}

#[test]
fn a_release_that_comes_during_a_pause_begins_when_it_ends() {
    let monday = at(90 * HOUR_S);
    for (rollout, opens_at) in
        [("ring=lab@now,100@+2h".to_owned(), at(52 * HOUR_S)), (format!("ring=lab@now,100@{monday}"), monday)]
    {
        let mut seed = ChannelSeed::new();
        seed.pause(0);
        seed.offer("1.1.0", None, 30 * HOUR_S);
        seed.set(ChannelSettings { rollout: rollout.parse().ok(), ..ChannelSettings::default() }, 40 * HOUR_S);
        seed.resume(50 * HOUR_S);
        let waiting = decide(&seed.0, &TestMachine::default(), at(50 * HOUR_S));
        assert_eq!(gate(&waiting, GateName::Rollout).opens_at, Some(opens_at), "{rollout}");
    }
}

#[test]
fn a_rollback_takes_all_machines_to_the_last_good_release_at_once() {
    let mut seed = ChannelSeed::new();
    seed.pass("1.0.0");
    seed.offer("1.1.0", None, 10);
    seed.offer("1.2.0", None, 30);
    let done = seed.roll_back(None, 50).expect("granted");
    assert_eq!(done.policy.newest_version(), Some(&version("1.0.0")), "1.1.0 worked nowhere");
    assert_eq!(done.policy.recalled, [version("1.1.0"), version("1.2.0")].into());
    assert!(!done.needs_confirmation);

    let (windows, _) = closed_windows();
    for installed in [Some("1.2.0"), Some("1.1.0"), None] {
        let decision =
            decide(&seed.0, &TestMachine { installed, windows: windows.clone(), ..TestMachine::default() }, at(50));
        assert_eq!((decision.verdict, offered(&decision).as_deref()), (PlanVerdict::Install, Some("1.0.0")));
    }
    let again = seed.roll_back(None, 60).expect_err("it does not go farther back by itself");
    assert!(matches!(&again, CommandRefusal::NothingToDo(text) if text.contains("--to")), "{again}");
}

#[test]
fn a_rollback_never_ends_a_halt_or_widens_a_rollout_and_asks_about_an_unproven_release() {
    let mut seed = ChannelSeed::new();
    seed.pass("1.0.0");
    seed.offer("1.1.0", Some("ring=lab@now,100@+2h"), 10);
    seed.pause(15);
    assert!(matches!(seed.roll_back(Some("1.1.0"), 20), Err(CommandRefusal::NothingToDo(_))), "the pause would end");
    seed.resume(20);
    seed.offer("1.2.0", None, 20);

    let mut halted = ChannelSeed(seed.0.clone());
    halted.halt("1.1.0");
    assert!(halted.roll_back(Some("1.1.0"), 30).is_err());
    for (mut seed, fate) in [(halted, PastOffer::Halted), (ChannelSeed(seed.0.clone()), PastOffer::Incomplete)] {
        seed.pass("1.2.0");
        seed.pause(30);
        assert_eq!(seed.policy().past, [(version("1.1.0"), fate)].into());
        assert!(seed.roll_back(Some("1.1.0"), 40).is_err(), "{fate:?}");
    }

    assert!(seed.roll_back(Some("1.1.0"), 30).expect("granted").needs_confirmation);
    let gets = |node| offered(&decide(&seed.0, &TestMachine { installed: Some("1.2.0"), ..node }, at(30)));
    assert_eq!([gets(in_lab()), gets(TestMachine::default())], [Some("1.1.0".to_owned()), Some("1.0.0".to_owned())]);
}

#[test]
fn a_rollback_puts_a_good_release_back_that_has_left_the_list() {
    let mut seed = ChannelSeed::new();
    for number in ["1.0.0", "1.1.0", "1.2.0"] {
        let _ = seed.change(
            &ChannelChange::Set(ChannelSettings { release: Some(version(number)), ..ChannelSettings::default() }),
            10,
        );
        seed.pass(number);
    }
    seed.pause(20);
    assert_eq!(seed.policy().past, [(version("1.0.0"), PastOffer::Good)].into());
    let done = seed.roll_back(Some("1.0.0"), 30).expect("granted");
    assert!(!done.needs_confirmation && done.policy.is_good(&done.policy.offers[0], at(30)));
}

#[test]
fn the_end_of_a_pause_forgives_no_failure_and_a_fix_needs_no_resume() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", Some("ring=lab@now,100@+2h"), 10);
    seed.pause(20);
    seed.halt("1.1.0");
    assert!(seed.resume(30).policy.is_halted(&version("1.1.0")));
    assert!(seed.change(&ChannelChange::Advance { version: None }, 30).is_err());
    seed.offer("1.2.0", None, 40);
    assert_eq!(decide(&seed.0, &TestMachine::default(), at(40)).verdict, PlanVerdict::Install);
    let older = Some(version("1.1.0"));
    let resumed = seed.change(&ChannelChange::Resume { version: older.clone() }, 50).expect("granted").policy;
    assert_eq!((&resumed.offers[1].halt_reason, resumed.offers[1].resumed_at), (&None, Some(at(50))));
    assert_eq!(seed.change(&ChannelChange::Advance { version: older }, 60).expect("granted").policy.offers[1].open, 2);
}

#[test]
fn the_list_keeps_a_good_release_for_each_platform() {
    let mut releases: Vec<Release> =
        ["1.0.0", "1.1.0", "1.2.0", "1.3.0"].map(|number| release(number, None, &["stable"])).into();
    for release in &mut releases[1..] {
        release.id.platform = "linux-x86_64".parse().expect("a platform");
    }
    let mut seed = ChannelSeed(view_of(releases, pointing_to("1.0.0")));
    for number in ["1.1.0", "1.2.0", "1.3.0"] {
        seed.offer(number, None, 10);
    }
    assert_eq!(seed.policy().offers.iter().map(|offer| offer.version.minor).collect::<Vec<_>>(), [0, 2, 3]);
}

#[test]
fn a_machine_that_was_off_rolls_back_while_it_waits_for_the_next_release() {
    let gets = |seed: &ChannelSeed, installed, second| {
        let decision =
            decide(&seed.0, &TestMachine { installed: Some(installed), ..TestMachine::default() }, at(second));
        if decision.verdict == PlanVerdict::Install { offered(&decision) } else { None }
    };
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.roll_back(None, 20).expect("granted");
    seed.offer("1.2.0", Some("ring=lab@now,100@+2h"), 30);
    assert_eq!(gets(&seed, "1.1.0", 40).as_deref(), Some("1.0.0"));
    for good in ["1.0.0", "1.1.5", "1.2.0", "1.3.0"] {
        assert_eq!(gets(&seed, good, 40), None, "{good}");
    }
    assert_eq!(gets(&seed, "1.1.0", 3 * HOUR_S).as_deref(), Some("1.2.0"));
    seed.pause(60);
    assert_eq!((gets(&seed, "1.1.0", 3 * HOUR_S).as_deref(), gets(&seed, "1.2.0", 70)), (Some("1.0.0"), None));
    seed.change(&ChannelChange::Yank { version: version("1.1.0"), undo: true }, 80).expect("granted");
    assert_eq!(gets(&seed, "1.1.0", 90), None, "it was good after all");

    // A yank alone rolls no machine back.
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.change(&ChannelChange::Yank { version: version("1.1.0"), undo: false }, 20).expect("granted");
    seed.offer("1.2.0", Some("ring=lab@now,100@+2h"), 30);
    assert_eq!(gets(&seed, "1.1.0", 40), None);
}

#[test]
fn a_machine_that_is_older_than_the_last_good_release_waits_for_its_window() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.offer("1.2.0", None, 20);
    seed.roll_back(None, 30).expect("granted");
    let (windows, _) = closed_windows();
    let closed = |installed| {
        let node = TestMachine { installed: Some(installed), windows: windows.clone(), ..TestMachine::default() };
        decide(&seed.0, &node, at(30)).blocked_by().map(|gate| gate.name)
    };
    assert_eq!((closed("1.2.0"), closed("1.0.0")), (None, Some(GateName::Window)));
}

#[test]
fn a_new_machine_begins_with_the_last_good_release_until_the_rollout_reaches_it() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", Some("ring=lab@now,100@+2h"), 0);
    for (node, hour, expected) in
        [(TestMachine::default(), 0, "1.0.0"), (in_lab(), 0, "1.1.0"), (TestMachine::default(), 2, "1.1.0")]
    {
        let decision = decide(&seed.0, &TestMachine { installed: None, ..node }, at(hour * HOUR_S));
        assert_eq!((decision.verdict, offered(&decision).as_deref()), (PlanVerdict::Install, Some(expected)));
    }
    seed.0.floors.insert(app(), version("1.1.0"));
    let waiting = decide(&seed.0, &TestMachine { installed: None, ..TestMachine::default() }, at(0));
    assert_eq!(waiting.blocked_by().map(|gate| gate.name), Some(GateName::Rollout), "the other one is not safe");
}

#[test]
fn a_rollback_ends_a_pause_and_can_make_a_downgrade_urgent() {
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.pause(20);
    assert_eq!(seed.roll_back(None, 30).expect("granted").policy.pause, None);

    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    let older = ChannelSettings {
        release: Some(version("1.0.0")),
        allow_downgrade: Some(SettingUpdate::To(version("1.0.0"))),
        ..ChannelSettings::default()
    };
    seed.set(older, 20);
    is_refused(seed.roll_back(None, 30), "no release before it is known");
    assert_eq!(seed.roll_back(Some("1.0.0"), 30).expect("granted").policy.recalled, [version("1.1.0")].into());
    assert!(matches!(seed.roll_back(Some("1.0.0"), 40), Err(CommandRefusal::NothingToDo(_))));
}

#[test]
fn a_release_that_no_machine_could_install_is_no_rollback_target() {
    let mut seed = ChannelSeed::new();
    seed.pause(10);
    seed.offer("1.1.0", None, 20);
    seed.offer("1.2.0", None, 30);
    seed.resume(40);
    assert_eq!(seed.roll_back(None, 50).expect("granted").policy.newest_version(), Some(&version("1.0.0")));
}

#[test]
fn a_release_that_few_machines_could_install_is_no_rollback_target() {
    let few = "10@now,100@+1d";
    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", Some(few), 10);
    seed.offer("1.2.0", None, 20);
    assert_eq!(seed.roll_back(None, 30).expect("granted").policy.newest_version(), Some(&version("1.0.0")));
}

#[test]
fn an_invalid_rollback_is_refused_with_a_hint() {
    let refused = |seed: &mut ChannelSeed, to| seed.roll_back(to, 20).expect_err("refused").to_string();
    let nowhere = refused(&mut ChannelSeed::new(), None);
    assert!(nowhere.contains("channel rollback app:stable --to VERSION"), "{nowhere}");
    let forward = refused(&mut ChannelSeed::new(), Some("1.2.0"));
    assert!(forward.contains("--release 1.2.0"), "{forward}");

    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.0.floors.insert(app(), version("1.1.0"));
    let below = refused(&mut seed, None);
    assert!(below.contains("publish what is in 1.0.0 again"), "{below}");

    let mut seed = ChannelSeed::new();
    seed.offer("1.1.0", None, 10);
    seed.change(&ChannelChange::Yank { version: version("1.0.0"), undo: false }, 15).expect("granted");
    is_refused(seed.roll_back(None, 20), "no release before it is known");
    is_refused(seed.roll_back(Some("1.0.0"), 20), "1.0.0 was yanked");
}

#[test]
fn machines_without_a_build_of_the_last_good_release_are_named() {
    let build = |number: &str, platform: &str| {
        let release = release(number, None, &["stable"]);
        let id = ReleaseId { platform: platform.parse().expect("a platform"), ..release.id.clone() };
        Release { id, ..release }
    };
    let releases =
        vec![build("1.0.0", "linux-x86_64"), build("1.1.0", "linux-x86_64"), build("1.1.0", "linux-aarch64")];
    let mut seed = ChannelSeed(view_of(releases, pointing_to("1.0.0")));
    seed.offer("1.1.0", None, 10);
    let done = seed.roll_back(None, 20).expect("granted");
    assert!(done.warnings[0].contains("no build for linux-aarch64"), "{:?}", done.warnings);
}

/// Whether a build for another platform may be published.
fn may_publish(seed: &ChannelSeed, number: &str) -> bool {
    let platform = "linux-aarch64".parse().expect("a platform");
    let id = ReleaseId { product: app(), version: version(number), platform };
    check_version(&seed.0, &id, &Channel::stable()).is_ok()
}

#[test]
fn a_late_build_takes_no_machine_to_a_version_that_the_channel_left() {
    let mut seed = ChannelSeed::new();
    for release in &mut seed.0.releases {
        Arc::make_mut(release).id.platform = "linux-x86_64".parse().expect("a platform");
    }
    seed.offer("1.1.0", None, 10);
    assert!(may_publish(&seed, "1.1.0"));
    assert!(!may_publish(&seed, "1.1.0+b42"), "a channel offers one of both");
    assert!(may_publish(&seed, "1.1.0+2"), "a revision is a newer release");
    seed.offer("1.2.0", None, 20);
    seed.roll_back(Some("1.0.0"), 30).expect("granted");
    for (number, expected) in [("1.0.0", true), ("1.1.0", false), ("1.2.0", false), ("1.2.1", true)] {
        assert_eq!(may_publish(&seed, number), expected, "{number}");
    }
    assert!(may_publish(&seed, "1.3.0"), "its first build was for another channel");
    seed.change(&ChannelChange::Yank { version: version("1.1.0"), undo: true }, 40).expect("granted");
    seed.offer("1.1.0", None, 40);
    assert!(may_publish(&seed, "1.1.0"), "somebody went there again");
}

#[test]
fn a_release_that_no_machine_would_install_is_not_published() {
    let mut seed = ChannelSeed::new();
    seed.0.floors.insert(app(), version("2.0.0"));
    assert_eq!(["1.9.0", "2.0.0"].map(|number| may_publish(&seed, number)), [false, true]);
}
