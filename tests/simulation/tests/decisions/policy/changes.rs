//! Tests of the channel changes that an operator may make, and of those that are refused.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use semver::Version;
use updraft_engine::install::plan::PlanVerdict;
use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate, apply};
use updraft_engine::publish::push_rule::check_version;
use updraft_engine::publish::retire::retirable;
use updraft_protocol::names::{Channel, Product, ReleaseId};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold, MachineSelector, PastOffer};

use super::*;

fn changed(policy: ChannelPolicy, change: &ChannelChange) -> Result<ChangeOutcome, CommandRefusal> {
    apply(&view(policy), &app(), &Channel::stable(), change, at(5))
}

fn set(settings: ChannelSettings) -> ChannelChange {
    ChannelChange::Set(settings)
}

fn to_release(number: &str) -> ChannelSettings {
    ChannelSettings { release: Some(version(number)), ..ChannelSettings::default() }
}

#[test]
fn a_channel_is_pointed_to_a_release_in_stages() {
    let rollout = Some("10@now,100@+1d".parse().expect("a schedule"));
    let done =
        changed(pointing_to("1.0.0"), &set(ChannelSettings { rollout, ..to_release("1.2.0") })).expect("granted");
    assert_eq!(done.policy.newest_version(), Some(&version("1.2.0")));
    let offer = &done.policy.offers[1];
    assert_eq!((offer.since, done.policy.percent_at(offer, at(5))), (at(5), 10));
    assert_eq!(done.policy.due_at(offer, 1), Some(at(86_405)));
}

#[test]
fn a_release_that_the_publisher_did_not_permit_is_refused_with_a_hint() {
    let refused = changed(pointing_to("1.2.0"), &set(to_release("1.3.0"))).expect_err("for beta only").to_string();
    assert!(refused.contains("--channel beta --also-on stable"), "{refused}");
    is_refused(changed(pointing_to("1.0.0"), &set(to_release("9.0.0"))), "there is no release 9.0.0");
    let done = changed(pointing_to("1.0.0"), &set(to_release("1.1.0"))).expect("for both");
    assert_eq!(done.policy.newest_version(), Some(&version("1.1.0")));
}

#[test]
fn a_channel_moves_back_only_on_explicit_request() {
    let refused = changed(pointing_to("1.2.0"), &set(to_release("1.0.0"))).expect_err("older");
    assert!(refused.to_string().contains("--allow-downgrade 1.0.0"), "{refused}");
    let allowed = ChannelSettings { allow_downgrade: Some(SettingUpdate::To(version("1.0.0"))), ..to_release("1.0.0") };
    let done = changed(pointing_to("1.2.0"), &set(allowed)).expect("granted");
    let view = view(done.policy);
    let decision = decide(&view, &TestMachine { installed: Some("1.2.0"), ..TestMachine::default() }, at(6));
    assert_eq!((decision.verdict, offered(&decision).as_deref()), (PlanVerdict::Install, Some("1.0.0")));
}

#[test]
fn pauses_end_and_a_repeated_change_is_nothing_to_do() {
    let pause = ChannelChange::Pause { reason: Some("no".to_owned()) };
    let paused = changed(pointing_to("1.2.0"), &pause).expect("granted").policy;
    assert_eq!(paused.pause.as_ref().and_then(|pause| pause.reason.as_deref()), Some("no"));
    assert!(matches!(changed(paused.clone(), &pause), Err(CommandRefusal::NothingToDo(_))));
    let resumed = changed(paused, &ChannelChange::Resume { version: None }).expect("granted").policy;
    assert_eq!(resumed.pause, None);
    assert!(matches!(changed(resumed, &ChannelChange::Resume { version: None }), Err(CommandRefusal::NothingToDo(_))));
    assert!(matches!(changed(pointing_to("1.2.0"), &set(to_release("1.2.0"))), Err(CommandRefusal::NothingToDo(_))));
}

#[test]
fn a_yanked_release_is_not_offered_until_the_yank_is_undone() {
    let yank = |undo| ChannelChange::Yank { version: version("1.2.0"), undo };
    let done = changed(pointing_to("1.2.0"), &yank(false)).expect("granted");
    assert!(done.warnings[0].contains("channel rollback"), "{:?}", done.warnings);
    let back = ChannelPolicy { offers: pointing_to("1.1.0").offers, ..done.policy.clone() };
    is_refused(changed(back, &set(to_release("1.2.0"))), "1.2.0 was yanked");
    let undone = changed(done.policy, &yank(true)).expect("granted").policy;
    assert!(undone.yanked.is_empty());
    assert!(matches!(changed(undone, &yank(true)), Err(CommandRefusal::NothingToDo(_))));
}

#[test]
fn retired_versions_leave_the_policy() {
    let yanked = (0..257).map(|patch| Version::new(0, 1, patch)).chain([version("1.0.0")]).collect();
    let yank = ChannelChange::Yank { version: version("1.1.0"), undo: false };
    let done = changed(ChannelPolicy { yanked, ..pointing_to("1.2.0") }, &yank).expect("granted");
    assert_eq!(done.policy.yanked, BTreeSet::from([version("1.0.0"), version("1.1.0")]));
}

#[test]
fn a_retired_version_that_a_late_job_could_publish_stays_yanked() {
    let yanked = BTreeSet::from([version("1.1.5"), version("1.2.5")]);
    let pause = ChannelChange::Pause { reason: None };
    let done = changed(ChannelPolicy { yanked, ..pointing_to("1.2.0") }, &pause).expect("granted");
    assert_eq!(done.policy.yanked, BTreeSet::from([version("1.2.5")]));
}

#[test]
fn a_retired_version_stays_recalled_for_machines_that_were_off() {
    let recalled = BTreeSet::from([version("1.1.4"), version("1.1.5")]);
    let past = [(version("1.1.5"), PastOffer::Good)].into();
    let policy = ChannelPolicy { yanked: recalled.clone(), recalled, past, ..pointing_to("1.2.0") };
    let done = changed(policy, &ChannelChange::Pause { reason: None }).expect("granted");
    assert_eq!(done.policy.recalled, BTreeSet::from([version("1.1.5")]), "the channel's past bounds the set");
}

#[test]
fn a_full_policy_has_capacity_for_an_emergency() {
    let number = |minor: u64| version(&format!("1.{minor}.0-{}", "x".repeat(100)));
    let releases = (0..200).map(|minor| release(&number(minor).to_string(), None, &["stable"])).collect();
    let mut view = view_of(releases, repository::offering(number(0)));
    let stable = Channel::stable();
    for minor in 0..200 {
        let yank = ChannelChange::Yank { version: number(minor), undo: false };
        let done = apply(&view, &app(), &stable, &yank, at(5)).expect("a yank always works");
        assert!(done.policy.yanked.contains(&number(minor)));
        view.channels.insert((app(), stable.clone()), Arc::new(done.policy));
    }
    let pause = ChannelChange::Pause { reason: Some("x".repeat(500)) };
    let done = apply(&view, &app(), &stable, &pause, at(5)).expect("there is room for the reason");
    assert!(done.warnings[0].contains("`updraft retire app 1."), "{:?}", done.warnings);
    assert!(done.policy.yanked.contains(&number(0)), "the channel points to it");
}

#[test]
fn a_floor_rises_and_never_excludes_an_offered_release() {
    let floor = |number: &str| set(ChannelSettings { floor: Some(version(number)), ..ChannelSettings::default() });
    assert_eq!(changed(pointing_to("1.2.0"), &floor("1.1.0")).expect("granted").floor, Some(version("1.1.0")));
    is_refused(changed(pointing_to("1.2.0"), &floor("1.3.0")), "would exclude 1.2.0");
    let mut view = view(pointing_to("1.2.0"));
    view.floors.insert(app(), version("1.1.0"));
    let apply = |change| apply(&view, &app(), &Channel::stable(), &change, at(5));
    is_refused(apply(floor("1.0.0")), "cannot be lowered to 1.0.0");
    is_refused(apply(set(to_release("1.0.0"))), "below the security floor");
}

#[test]
fn a_threshold_is_set_part_by_part() {
    let percent = set(ChannelSettings { halt_percent: Some(SettingUpdate::To(20)), ..ChannelSettings::default() });
    let policy = changed(pointing_to("1.2.0"), &percent).expect("granted").policy;
    assert_eq!(policy.halt, Some(HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: None }));
    let silence = set(ChannelSettings {
        halt_silence_s: Some(SettingUpdate::To(3_600)),
        halt_min_reports: Some(2),
        ..ChannelSettings::default()
    });
    is_refused(changed(pointing_to("1.2.0"), &silence), "no automatic halt");
    let policy = changed(policy, &silence).expect("granted").policy;
    assert_eq!(policy.halt, Some(HaltThreshold { failures_percent: 20, min_reports: 2, silence_s: Some(3_600) }));
    let off = set(ChannelSettings { halt_percent: Some(SettingUpdate::Off), ..ChannelSettings::default() });
    assert_eq!(changed(policy.clone(), &off).expect("granted").policy.halt, None);
    let soon = set(ChannelSettings { halt_silence_s: Some(SettingUpdate::To(1)), ..ChannelSettings::default() });
    is_refused(changed(policy, &soon), "the threshold of the automatic halt makes no sense");
}

#[test]
fn a_group_installs_in_turns_until_somebody_ends_that() {
    let turns = |groups: &[&str]| {
        let groups = groups.iter().map(|group| group.parse().expect("a group")).collect();
        set(ChannelSettings { turns: Some(groups), ..ChannelSettings::default() })
    };
    let done = changed(pointing_to("1.2.0"), &turns(&["group=web:2"])).expect("granted");
    assert_eq!(done.changes, ["rolling update groups: none -> group=web:2"]);
    assert!(matches!(changed(done.policy.clone(), &turns(&["group=web:2"])), Err(CommandRefusal::NothingToDo(_))));
    assert!(changed(done.policy.clone(), &turns(&[])).expect("granted").policy.turns.is_empty());

    let mut view = view(pointing_to("1.2.0"));
    view.channels.insert((app(), "beta".parse().expect("a name")), Arc::new(done.policy));
    let done = apply(&view, &app(), &Channel::stable(), &turns(&["group=web:3"]), at(5)).expect("granted");
    assert_eq!(done.warnings, ["app:beta has group=web:2, and the smallest number holds"]);
}

#[test]
fn a_refusal_says_what_to_do_next() {
    let mut view = view(pointing_to("1.2.0"));
    view.floors.insert(app(), version("1.1.0"));
    let refused = |change| apply(&view, &app(), &Channel::stable(), &change, at(5)).expect_err("refused").to_string();
    let below = refused(set(to_release("1.0.0")));
    assert!(below.contains("name 1.1.0 or newer"), "{below}");
    let falls = refused(set(ChannelSettings { floor: Some(version("1.0.0")), ..ChannelSettings::default() }));
    assert!(falls.contains("newer than 1.1.0"), "{falls}");
}

#[test]
fn unknown_products_and_channels_are_named() {
    let view = view(pointing_to("1.2.0"));
    let nightly = "nightly".parse().expect("a name");
    let other: Product = "editor".parse().expect("a name");
    let refused = apply(&view, &other, &Channel::stable(), &ChannelChange::Resume { version: None }, at(5))
        .expect_err("no such product");
    assert!(refused.to_string().contains("other products: app"), "{refused}");
    is_refused(apply(&view, &app(), &nightly, &ChannelChange::Resume { version: None }, at(5)), "no channel 'nightly'");
    let beta = "beta".parse().expect("a name");
    let made = apply(&view, &app(), &beta, &set(to_release("1.3.0")), at(5)).expect("a release makes a channel");
    assert_eq!(made.policy.newest_version(), Some(&version("1.3.0")));
}

#[test]
fn a_new_channel_halts_by_itself_and_updraft_is_for_all_machines_also_where_it_is_promoted() {
    let (itself, _) = repository::release("updraft", "1.0.0", b"updraft");
    let product = itself.id.product.clone();
    let view = view_of(vec![itself], ChannelPolicy::default());
    let made = apply(&view, &product, &Channel::stable(), &set(to_release("1.0.0")), at(5)).expect("granted").policy;
    assert!(made.halt.is_some());
    assert_eq!(made.assigned_to, BTreeSet::from([MachineSelector::all()]));
}

#[test]
fn a_channel_of_a_later_version_stays_as_it_is_until_updraft_is_updated() {
    let mut repository = TestRepository::new(at(0));
    let file = br#"{"schema":2}"#;
    for number in ["1.0.0", "1.1.0"] {
        repository.publish(number, number.as_bytes(), at(0));
    }
    repository.put_channel(&app(), &Channel::stable(), file.to_vec(), at(0));
    repository.sign(at(0));
    let view = repository.view();
    is_refused(apply(&view, &app(), &Channel::stable(), &set(to_release("1.1.0")), at(5)), "Update updraft first");
    let id = ReleaseId { product: app(), version: version("1.2.0"), platform: Platform::any() };
    let refused = check_version(&view, &id, &Channel::stable()).expect_err("it may be yanked there").to_string();
    assert!(refused.contains("Update updraft first"), "{refused}");
    assert!(retirable(&view, &app(), None, 1).is_empty(), "the channel may point to any of them");
    assert!(view.channel_files.values().any(|kept| kept.as_slice() == file), "others can read it");
}

proptest! {
    /// After any changes in any order, the policy can be signed and read again, and offers nothing that was not
    /// permitted.
    #[test]
    fn every_change_leaves_a_sound_policy(
        steps in prop::collection::vec((0..9_u8, 0..5_u64, any::<bool>(), 1..=100_u8), 1..12),
    ) {
        let mut view = view(pointing_to("1.0.0"));
        for (kind, minor, flag, percent) in steps {
            let number = Version::new(1, minor, 0);
            let change = match kind {
                0 => set(ChannelSettings { release: Some(number), rollout: format!("{percent}@now").parse().ok(), ..ChannelSettings::default() }),
                1 => ChannelChange::Pause { reason: flag.then(|| "why".to_owned()) },
                2 => ChannelChange::Resume { version: None },
                3 => ChannelChange::Yank { version: number, undo: flag },
                4 => set(ChannelSettings { allow_downgrade: Some(SettingUpdate::To(number.clone())), release: Some(number), ..ChannelSettings::default() }),
                5 => ChannelChange::Rollback { to: flag.then_some(number) },
                6 => set(ChannelSettings { plan: Some(SettingUpdate::To("10@now,100@+1d".parse().expect("a schedule"))), ..ChannelSettings::default() }),
                7 => ChannelChange::Advance { version: flag.then_some(number) },
                _ => set(ChannelSettings { halt_percent: Some(SettingUpdate::To(percent)), ..ChannelSettings::default() }),
            };
            let Ok(done) = apply(&view, &app(), &Channel::stable(), &change, at(5)) else { continue };
            prop_assert!(!done.changes.is_empty());
            prop_assert_eq!(ChannelPolicy::parse(&done.policy.encode()), Ok(done.policy.clone()));
            for pointed in done.policy.offers.iter().map(|offer| &offer.version) {
                let permitted = |r: &&Arc<Release>| r.id.version == *pointed && r.channels.contains(&Channel::stable());
                prop_assert!(view.releases.iter().any(|release| permitted(&release)));
            }
            view.channels.insert((app(), Channel::stable()), Arc::new(done.policy));
        }
    }
}
