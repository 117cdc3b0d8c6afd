//! Tests of every gate: its condition, its reason text, and its exceptions.

use std::collections::BTreeSet;

use updraft_engine::install::Holds;
use updraft_engine::install::plan::{GateReason, PlanAction, PlanVerdict};
use updraft_engine::{Engine, UpdateClient};
use updraft_protocol::digest::Digest;
use updraft_protocol::head::EvidenceSummary;
use updraft_protocol::limits::MAX_OUTCOME_TEXT_BYTES;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;
use updraft_protocol::tuf::RoleName;

use super::*;

#[test]
fn a_product_has_its_own_releases_and_none_of_its_neighbours_in_the_list() {
    let of = |product, number: &str| Arc::new(repository::release(product, number, number.as_bytes()).0);
    let mut view = view(pointing_to("1.2.0"));
    view.releases.insert(0, of("an-app", "9.0.0"));
    view.releases.push(of("apple", "0.1.0"));
    let versions = |product: &str| {
        let releases = view.releases_of(&product.parse().expect("a name")).iter();
        releases.map(|release| release.id.version.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(versions("app"), ["1.0.0", "1.1.0", "1.2.0", "1.3.0"]);
    assert_eq!((versions("an-app").len(), versions("apple").len(), versions("apples").len()), (1, 1, 0));
}

#[test]
fn a_hold_and_a_full_disk_block_a_release_until_they_are_gone() {
    let product = app();
    let channel = Channel::stable();
    let platform = Platform::any();
    let labels = Labels::new();
    let installed = version("1.0.0");
    let view = view(pointing_to("1.2.0"));
    let artifact = Digest::of(b"1.2.0");
    let decide = |holds: &Holds, postponed: Option<Digest>| {
        let backoff =
            postponed.map(|artifact| ReleaseBackoff { artifact, reason: "there is no room", until: Some(at(99)) });
        let input = PlanInput {
            installed: Some(&installed),
            holds: Some(holds),
            backoffs: backoff.into_iter().collect(),
            ..PlanInput::new(&product, &channel, &platform, &labels)
        };
        plan(Some(&view), &input, at(5))
    };
    let mut holds = Holds::default();
    assert_eq!(decide(&holds, None).verdict, PlanVerdict::Install);
    assert_eq!(
        decide(&holds, Some(Digest::of(b"1.1.0"))).verdict,
        PlanVerdict::Install,
        "that was about another release"
    );
    let full = decide(&holds, Some(artifact));
    assert_eq!((full.verdict, full.may_fetch_ahead()), (PlanVerdict::Blocked, true));
    let closed = gate(&full, GateName::Machine);
    assert_eq!((&closed.reason, closed.opens_at), (&GateReason::Reported("there is no room".to_owned()), Some(at(99))));

    holds.add(Some(&version("1.1.0")), "it was slow");
    assert_eq!(decide(&holds, None).verdict, PlanVerdict::Install, "that holds another release");
    holds.add(Some(&version("1.2.0")), "it was slow");
    let held = decide(&holds, Some(artifact));
    assert_eq!((held.verdict, held.may_fetch_ahead()), (PlanVerdict::Blocked, false));
    assert!(gate(&held, GateName::Hold).reason.to_string().contains("1.2.0 is held: it was slow"));
    holds.lift(None);
    holds.add(None, "fair week");
    assert!(gate(&decide(&holds, None), GateName::Hold).reason.to_string().contains("fair week"));
    holds.lift(None);
    assert_eq!(decide(&holds, None).verdict, PlanVerdict::Install);
}

#[test]
fn a_pause_shows_its_reason_on_every_node() {
    let pause = Some(ChannelPause { since: at(0), reason: Some("it eats files".to_owned()) });
    let decision = decide(&view(ChannelPolicy { pause, ..pointing_to("1.2.0") }), &TestMachine::default(), at(5));
    assert_eq!(decision.blocked_by().map(ToString::to_string).as_deref(), Some("the channel is paused: it eats files"));
}

#[test]
fn a_machine_whose_build_comes_later_takes_the_offer_before() {
    let mut newest = release("1.2.0", None, &["stable"]);
    newest.id.platform = "linux-aarch64".parse().expect("a platform");
    let offers = [pointing_to("1.1.0").offers, pointing_to("1.2.0").offers].concat();
    let view = view_of(
        vec![release("1.1.0", None, &["stable"]), newest],
        ChannelPolicy { offers, ..ChannelPolicy::default() },
    );
    for (installed, expected) in [(None, Some("1.1.0")), (Some("1.0.0"), Some("1.1.0")), (Some("1.1.0"), None)] {
        let decision = decide(&view, &TestMachine { installed, ..TestMachine::default() }, at(5));
        assert_eq!(offered(&decision).as_deref(), expected, "{installed:?}");
    }
}

#[test]
fn outside_maintenance_windows_downloads_run_and_installs_wait() {
    let (windows, opens_at) = closed_windows();
    let node = TestMachine { windows, ..TestMachine::default() };
    let view = view(pointing_to("1.2.0"));
    let waiting = decide(&view, &node, at(0));
    assert_eq!(waiting.verdict, PlanVerdict::Blocked);
    assert_eq!(gate(&waiting, GateName::Window).opens_at, Some(opens_at));
    assert!(waiting.may_fetch_ahead());
    assert_eq!(decide(&view, &node, opens_at).verdict, PlanVerdict::Install);
    let hurried = TestMachine { is_immediate: true, ..node };
    assert_eq!(decide(&view, &hurried, at(0)).verdict, PlanVerdict::Install, "an operator does not wait");
}

#[test]
fn a_node_waits_for_the_gate_that_opens_last() {
    let (windows, opens_at) = closed_windows();
    let node = TestMachine { windows, ..TestMachine::default() };
    let blocked_by = |everybody_at: UtcTime, is_paused| {
        let policy = staged("1.2.0", &format!("0@now,100@{everybody_at}"), at(-5));
        let decision = decide(&view(if is_paused { paused(policy) } else { policy }), &node, at(0));
        decision.blocked_by().map(|gate| gate.name)
    };
    assert_eq!(blocked_by(at(1), false), Some(GateName::Window));
    assert_eq!(blocked_by(opens_at.plus_days(1), false), Some(GateName::Rollout));
    assert_eq!(blocked_by(at(1), true), Some(GateName::Pause), "it does not open by itself");
}

#[test]
fn nothing_is_fetched_ahead_of_a_rollout_or_a_pause() {
    let (windows, _) = closed_windows();
    let node = TestMachine { windows, ..TestMachine::default() };
    let later = staged("1.2.0", "0@now", at(-5));
    assert!(!decide(&view(later), &node, at(0)).may_fetch_ahead());
    assert!(!decide(&view(paused(pointing_to("1.2.0"))), &node, at(0)).may_fetch_ahead());
}

#[test]
fn a_critical_release_waits_for_its_rollout_and_not_for_maintenance() {
    let (windows, _) = closed_windows();
    let node = TestMachine { windows, ..TestMachine::default() };
    let critical = Release { critical: true, ..release("1.2.0", None, &["stable"]) };
    let view_with = |policy| view_of(vec![critical.clone()], policy);
    let decision = decide(&view_with(pointing_to("1.2.0")), &node, at(0));
    assert_eq!(decision.verdict, PlanVerdict::Install);
    assert!(gate(&decision, GateName::Window).reason.to_string().contains("urgent"));
    let slow = staged("1.2.0", "0@now", at(-5));
    assert_eq!(decide(&view_with(slow), &node, at(0)).blocked_by().map(|gate| gate.name), Some(GateName::Rollout));
}

#[test]
fn the_pre_install_hook_can_defer_an_unpacked_release() {
    let product = app();
    let channel = Channel::stable();
    let platform = Platform::any();
    let labels = Labels::new();
    let closed = |policy: ChannelPolicy, installed: Option<&str>, request| {
        let installed = installed.map(version);
        let windows = OwnWindows::default();
        let input = PlanInput {
            installed: installed.as_ref(),
            windows: Some(&windows),
            hook_objection: Some((GateReason::AwaitingHook, None)),
            turn_denial: Some("it is the turn of web-1"),
            request,
            ..PlanInput::new(&product, &channel, &platform, &labels)
        };
        let decision = plan(Some(&view(policy)), &input, at(5));
        assert!(matches!(decision.action, Some((_, PlanAction::Install { .. }))), "it stays unpacked");
        decision.gates.into_iter().filter(|gate| !gate.open).map(|gate| gate.name).collect::<Vec<_>>()
    };
    let both = [GateName::Consent, GateName::Turn];
    assert_eq!(closed(pointing_to("1.2.0"), Some("1.0.0"), None), both);
    assert!(closed(pointing_to("1.2.0"), None, None).is_empty(), "a first install disturbs nobody");
    let back = ChannelPolicy { recalled: [version("1.2.0")].into(), ..pointing_to("1.1.0") };
    assert_eq!(closed(back.clone(), Some("1.2.0"), None), [GateName::Turn], "a recall keeps turns");
    assert_eq!(closed(back, Some("1.0.0"), None), both, "its release is not recalled");
    let now = InstallRequest { version: None, is_immediate: true };
    assert!(closed(pointing_to("1.2.0"), Some("1.0.0"), Some(&now)).is_empty(), "an operator does not wait");
}

#[test]
fn every_gate_is_shown_whatever_follows() {
    let names = |decision: &Plan| decision.gates.iter().map(|gate| gate.name).collect::<Vec<_>>();
    let old = |number| TestMachine { installed: Some(number), ..TestMachine::default() };
    let mut nothing = view(pointing_to("1.2.0"));
    nothing.channels.clear();
    let cases = [
        ("it installs", decide(&view(pointing_to("1.2.0")), &TestMachine::default(), at(5)), PlanVerdict::Install),
        ("it is there", decide(&view(pointing_to("1.2.0")), &old("1.2.0"), at(5)), PlanVerdict::UpToDate),
        ("it is older", decide(&view(pointing_to("1.1.0")), &old("1.2.0"), at(5)), PlanVerdict::UpToDate),
        (
            "it is paused",
            decide(&view(paused(pointing_to("1.2.0"))), &TestMachine::default(), at(5)),
            PlanVerdict::Blocked,
        ),
        ("not for stable", decide(&view(pointing_to("1.3.0")), &TestMachine::default(), at(5)), PlanVerdict::Nothing),
        ("no release", decide(&view(ChannelPolicy::default()), &TestMachine::default(), at(5)), PlanVerdict::Nothing),
        ("no channel", decide(&nothing, &TestMachine::default(), at(5)), PlanVerdict::Nothing),
    ];
    for (what, decision, verdict) in cases {
        assert_eq!(decision.verdict, verdict, "{what}");
        assert_eq!(names(&decision), GateName::ALL, "{what}");
        assert!(decision.gates.iter().all(|gate| !gate.reason.to_string().is_empty()), "{what}: {decision:#?}");
    }
}

#[test]
fn an_up_to_date_node_sees_a_pause_and_a_yank_and_fetches_nothing() {
    let yanked = BTreeSet::from([version("1.2.0")]);
    let policy = paused(ChannelPolicy { yanked, ..pointing_to("1.2.0") });
    let (windows, _) = closed_windows();
    let node = TestMachine { installed: Some("1.2.0"), windows, ..TestMachine::default() };
    let decision = decide(&view(policy), &node, at(5));
    assert_eq!(decision.verdict, PlanVerdict::UpToDate);
    assert!(!gate(&decision, GateName::Pause).open && !gate(&decision, GateName::Yank).open);
    let only_the_window = decide(&view(pointing_to("1.2.0")), &node, at(5));
    assert!(!gate(&only_the_window, GateName::Window).open);
    assert!(!only_the_window.may_fetch_ahead() && only_the_window.action.is_none(), "it has it");
}

#[test]
fn a_yanked_release_is_not_installed() {
    let policy = ChannelPolicy { yanked: BTreeSet::from([version("1.2.0")]), ..pointing_to("1.2.0") };
    let decision = decide(&view(policy), &TestMachine::default(), at(5));
    assert_eq!(decision.verdict, PlanVerdict::Blocked);
    assert_eq!(decision.blocked_by().map(|gate| &gate.reason), Some(&GateReason::Yanked(version("1.2.0"))));
}

#[test]
fn a_key_that_contradicts_itself_stops_installs_and_names_itself() {
    let mut view = view(pointing_to("1.2.0"));
    let found = |role| EvidenceSummary { role, versions: (3, 3), digests: (Digest::of(b"one"), Digest::of(b"other")) };
    view.contradictions = vec![found(RoleName::timestamp())];
    let decision = decide(&view, &TestMachine::default(), at(5));
    assert_eq!(decision.blocked_by().map(|gate| gate.name), Some(GateName::Equivocation));
    assert!(
        gate(&decision, GateName::Equivocation).reason.to_string().contains("the timestamp key must be replaced first")
    );
}

#[test]
fn a_rollout_that_never_comes_says_what_to_do() {
    let decision = decide(&view(staged("1.2.0", "0@now", at(0))), &TestMachine::default(), at(5));
    let reason = gate(&decision, GateName::Rollout).reason.to_string();
    assert!(reason.contains("channel set app:stable --rollout") && reason.contains("install app --now"), "{reason}");
    let longer_names = 3 * 40;
    assert!(reason.len() + longer_names <= MAX_OUTCOME_TEXT_BYTES, "the seed shows all of it: {reason}");
}

#[test]
fn a_machine_whose_label_comes_first_does_not_wait_for_its_share() {
    let view = view(staged("1.2.0", "ring=lab@now,0@+1d", at(0)));
    let in_ring = |value: &str| TestMachine {
        labels: [("ring".parse().expect("a label"), value.parse().expect("a label"))].into(),
        ..TestMachine::default()
    };
    let decision = decide(&view, &in_ring("lab"), at(5));
    assert_eq!(decision.verdict, PlanVerdict::Install);
    assert_eq!(decide(&view, &in_ring("shop"), at(5)).blocked_by().map(|gate| gate.name), Some(GateName::Rollout));
}

#[test]
fn an_immediate_install_skips_maintenance_and_rollout_and_nothing_else() {
    let (windows, _) = closed_windows();
    let policy = staged("1.2.0", "0@now", at(0));
    let node = || TestMachine { is_immediate: true, windows: windows.clone(), ..TestMachine::default() };
    assert_eq!(decide(&view(policy.clone()), &node(), at(5)).verdict, PlanVerdict::Install);
    let closed = |policy: ChannelPolicy, node: TestMachine<'_>, now| {
        decide(&view(policy), &node, now).gates.into_iter().find(|gate| !gate.open).map(|gate| gate.name)
    };
    assert_eq!(closed(paused(policy.clone()), node(), at(5)), Some(GateName::Pause));
    let yanked = ChannelPolicy { yanked: BTreeSet::from([version("1.2.0")]), ..policy.clone() };
    assert_eq!(closed(yanked, node(), at(5)), Some(GateName::Yank));
    let old_head = ChannelPolicy { max_head_age_s: Some(60), ..policy };
    assert_eq!(closed(old_head.clone(), node(), at(61)), Some(GateName::Freshness));
    let decision = decide(&view(old_head), &node(), at(61));
    let reason = gate(&decision, GateName::Freshness).reason.to_string();
    assert!(reason.contains(&format!("signed at {}, more than 1m ago", at(0))), "{reason}");
}

#[test]
fn a_node_with_day_old_metadata_does_not_claim_that_there_is_nothing_newer() {
    let product = app();
    let channel = Channel::stable();
    let platform = Platform::any();
    let view = view(pointing_to("1.2.0"));
    let offer = |installed: &str, now| {
        let installed = version(installed);
        let caller = UpdateClient {
            product: &product,
            channel: &channel,
            platform: &platform,
            version: Some(&installed),
            id: None,
            labels: &updraft_protocol::node_status::Labels::new(),
            unusable: &[],
        };
        Engine::offer(&view, &caller, now).map(|release| release.map(|release| release.id.version.to_string()))
    };
    assert_eq!(offer("1.2.0", at(5)), Ok(None));
    let later = at(60).plus_days(1);
    assert!(offer("1.2.0", later).expect_err("nobody knows").contains("signed at"));
    assert_eq!(offer("1.0.0", later), Ok(Some("1.2.0".to_owned())), "this it knows");
    assert!(offer("1.0.0", at(0).plus_days(1_000)).expect_err("nobody knows").contains("expired"));
}

#[test]
fn a_node_with_old_metadata_shows_how_old_that_of_others_is() {
    let mut view = view(pointing_to("1.2.0"));
    let later = at(0).plus_days(20);
    view.ignored_expiry = Some(later.plus_days(-6));
    let decision = decide(&view, &TestMachine::default(), later);
    let closed = gate(&decision, GateName::Freshness);
    assert!(!closed.open && closed.reason.to_string().contains("web seeds expired 6 d ago"), "{}", closed.reason);
}
