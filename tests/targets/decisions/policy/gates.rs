//! Tests of every gate: its condition, its reason text, and its exceptions.

use std::collections::{BTreeMap, BTreeSet};

use updraft_engine::install::gates::{Asked, Decision, Facts, GateName, NotYet, Verdict, plan};
use updraft_engine::install::maintenance::OwnWindows;
use updraft_engine::{Engine, UpdateClient};
use updraft_protocol::digest::Digest;
use updraft_protocol::head::EvidenceSummary;
use updraft_protocol::limits::MAX_OUTCOME_TEXT_BYTES;
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, PercentStage, Rollout, RolloutSchedule};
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
    use updraft_engine::install::Holds;
    use updraft_engine::install::Retry;

    let (product, channel, platform) = (app(), Channel::stable(), Platform::any());
    let (installed, windows) = (version("1.0.0"), OwnWindows::default());
    let view = view(pointing_to("1.2.0"));
    let artifact = Digest::of(b"1.2.0");
    let decide = |holds: &Holds, put_off: Option<Digest>| {
        let retry =
            put_off.map(|artifact| Retry { artifact, reason: "there is no room".to_owned(), at_ms: 99_000, count: 1 });
        let facts = Facts {
            product: &product,
            channel: &channel,
            platform: &platform,
            installed: Some(&installed),
            node_id: Some(b"node"),
            labels: &Labels::new(),
            quarantine: None,
            skip_rollout: Some(&artifact),
            holds: Some(holds),
            put_off: retry.iter().map(|retry| (retry, at(99))).collect(),
            window: Some(&windows),
            asked: None,
        };
        plan(&view, &facts, at(5))
    };
    let mut holds = Holds::default();
    assert_eq!(decide(&holds, None).verdict, Verdict::Install);
    assert_eq!(decide(&holds, Some(Digest::of(b"1.1.0"))).verdict, Verdict::Install, "that was about another release");
    let full = decide(&holds, Some(artifact));
    assert_eq!((full.verdict, full.may_fetch_ahead()), (Verdict::Blocked, true));
    let closed = gate(&full, GateName::Machine);
    assert!(!closed.open && closed.reason.contains("there is no room"), "{}", closed.reason);
    assert_eq!(closed.opens_at, Some(at(99)));

    holds.add(Some(&version("1.1.0")), "it was slow");
    assert_eq!(decide(&holds, None).verdict, Verdict::Install, "that holds another release");
    holds.add(Some(&version("1.2.0")), "it was slow");
    let held = decide(&holds, Some(artifact));
    assert_eq!((held.verdict, held.may_fetch_ahead()), (Verdict::Blocked, false), "who is in a hurry lifts it first");
    assert!(gate(&held, GateName::Hold).reason.contains("1.2.0 is held: it was slow"));
    holds.lift(None);
    holds.add(None, "fair week");
    assert!(gate(&decide(&holds, None), GateName::Hold).reason.contains("fair week"));
    holds.lift(None);
    assert_eq!(decide(&holds, None).verdict, Verdict::Install);
}

#[test]
fn a_pause_shows_its_reason_on_every_node() {
    let policy = ChannelPolicy { paused: true, pause_reason: Some("it eats files".to_owned()), ..pointing_to("1.2.0") };
    let decision = decide(&view(policy), &NodeFacts::default(), at(5));
    assert_eq!(decision.blocked_by().map(|gate| gate.reason.as_str()), Some("the channel is paused: it eats files"));
}

#[test]
fn a_new_machine_begins_with_the_last_good_release_while_the_newest_is_not_for_it() {
    let newest = || ChannelPolicy { previous: Some(version("1.1.0")), ..pointing_to("1.2.0") };
    let nobody = Rollout { start: at(0), stages: vec![PercentStage { percent: 0, at: at(0) }], ..Rollout::full() };
    let new = NodeFacts { installed: None, ..NodeFacts::default() };
    let gets = |policy, node: &NodeFacts<'_>| {
        let decision = decide(&view(policy), node, at(5));
        (decision.verdict == Verdict::Install).then(|| offered(&decision)).flatten()
    };
    assert_eq!(gets(newest(), &new).as_deref(), Some("1.2.0"));
    for closed in [
        ChannelPolicy { paused: true, ..newest() },
        ChannelPolicy { rollout: nobody, ..newest() },
        ChannelPolicy { yanked: [version("1.2.0")].into(), ..newest() },
    ] {
        assert_eq!(gets(closed.clone(), &new).as_deref(), Some("1.1.0"));
        assert_eq!(gets(closed.clone(), &NodeFacts::default()), None, "who has the product waits");
        let yanked = [version("1.1.0"), version("1.2.0")].into();
        assert_eq!(gets(ChannelPolicy { yanked, ..closed }, &new), None, "no release is good");
    }
}

#[test]
fn a_new_machine_whose_build_comes_later_begins_with_the_last_good_release() {
    let mut newest = release("1.2.0", None, &["stable"]);
    newest.id.platform = "linux-aarch64".parse().expect("a platform");
    let policy = ChannelPolicy { previous: Some(version("1.1.0")), ..pointing_to("1.2.0") };
    let view = view_of(vec![release("1.1.0", None, &["stable"]), newest], policy);
    for (installed, expected) in [(None, Some("1.1.0")), (Some("1.0.0"), None)] {
        let decision = decide(&view, &NodeFacts { installed, ..NodeFacts::default() }, at(5));
        assert_eq!(offered(&decision).as_deref(), expected, "{installed:?}");
    }
}

#[test]
fn outside_maintenance_windows_downloads_run_and_installs_wait() {
    let (windows, opens_at) = closed_windows();
    let node = NodeFacts { windows, ..NodeFacts::default() };
    let view = view(pointing_to("1.2.0"));
    let waiting = decide(&view, &node, at(0));
    assert_eq!(waiting.verdict, Verdict::Blocked);
    assert_eq!(gate(&waiting, GateName::Window).opens_at, Some(opens_at));
    assert!(waiting.may_fetch_ahead());
    assert_eq!(decide(&view, &node, opens_at).verdict, Verdict::Install);
    let hurried = NodeFacts { skip_rollout: Some(Digest::of(b"1.2.0")), ..node };
    assert_eq!(decide(&view, &hurried, at(0)).verdict, Verdict::Install, "an operator does not wait");
}

#[test]
fn a_node_waits_for_the_gate_that_opens_last() {
    let (windows, opens_at) = closed_windows();
    let node = NodeFacts { windows, ..NodeFacts::default() };
    let blocked_by = |everybody_at, paused| {
        let stages = vec![PercentStage { percent: 0, at: at(-5) }, PercentStage { percent: 100, at: everybody_at }];
        let rollout = Rollout { start: at(-5), stages, ..Rollout::full() };
        let decision = decide(&view(ChannelPolicy { rollout, paused, ..pointing_to("1.2.0") }), &node, at(0));
        decision.blocked_by().map(|gate| gate.name)
    };
    assert_eq!(blocked_by(at(1), false), Some(GateName::Window));
    assert_eq!(blocked_by(opens_at.plus_days(1), false), Some(GateName::Rollout));
    assert_eq!(blocked_by(at(1), true), Some(GateName::Pause), "it does not open by itself");
}

#[test]
fn nothing_is_fetched_ahead_of_a_rollout_or_a_pause() {
    let (windows, _) = closed_windows();
    let node = NodeFacts { windows, ..NodeFacts::default() };
    let stages = vec![PercentStage { percent: 0, at: at(-5) }];
    let later = ChannelPolicy { rollout: Rollout { start: at(-5), stages, ..Rollout::full() }, ..pointing_to("1.2.0") };
    assert!(!decide(&view(later), &node, at(0)).may_fetch_ahead());
    let paused = ChannelPolicy { paused: true, ..pointing_to("1.2.0") };
    assert!(!decide(&view(paused), &node, at(0)).may_fetch_ahead());
}

#[test]
fn a_critical_release_waits_for_its_rollout_and_not_for_maintenance() {
    let (windows, _) = closed_windows();
    let node = NodeFacts { windows, ..NodeFacts::default() };
    let critical = Release { critical: true, ..release("1.2.0", None, &["stable"]) };
    let view_with = |policy| view_of(vec![critical.clone()], policy);
    let decision = decide(&view_with(pointing_to("1.2.0")), &node, at(0));
    assert_eq!(decision.verdict, Verdict::Install);
    assert!(gate(&decision, GateName::Window).reason.contains("urgent"));
    let stages = vec![PercentStage { percent: 0, at: at(-5) }];
    let slow = ChannelPolicy { rollout: Rollout { start: at(-5), stages, ..Rollout::full() }, ..pointing_to("1.2.0") };
    assert_eq!(decide(&view_with(slow), &node, at(0)).blocked_by().map(|gate| gate.name), Some(GateName::Rollout));
}

#[test]
fn the_pre_install_hook_can_defer_an_unpacked_release() {
    let no = |reason: &str| Err(NotYet { reason: reason.to_owned(), opens_at: None });
    let asked = || Some(Asked { consent: no("a film is being rendered"), turn: no("it is the turn of web-1") });
    let closed = |policy: ChannelPolicy, installed, skip_rollout| {
        let node = NodeFacts { installed: Some(installed), asked: asked(), skip_rollout, ..NodeFacts::default() };
        let decision = decide(&view(policy), &node, at(5));
        assert_eq!(decision.verdict == Verdict::Blocked, decision.waits_for_its_moment());
        decision.gates.into_iter().filter(|gate| !gate.open).map(|gate| gate.name).collect::<Vec<_>>()
    };
    let both = [GateName::Consent, GateName::Turn];
    assert_eq!(closed(pointing_to("1.2.0"), "1.0.0", None), both);
    let back = ChannelPolicy { is_urgent: true, allow_downgrade_to: Some(version("1.1.0")), ..pointing_to("1.1.0") };
    assert_eq!(closed(back.clone(), "1.2.0", None), [GateName::Turn], "the way back keeps turns");
    assert_eq!(closed(back, "1.0.0", None), both, "it does not go back");
    let hurried = Some(Digest::of(b"1.2.0"));
    assert!(closed(pointing_to("1.2.0"), "1.0.0", hurried).is_empty(), "an operator does not wait");
}

#[test]
fn every_gate_is_shown_whatever_follows() {
    let names = |decision: &Decision| decision.gates.iter().map(|gate| gate.name).collect::<Vec<_>>();
    let old = |number| NodeFacts { installed: Some(number), ..NodeFacts::default() };
    let mut nothing = view(pointing_to("1.2.0"));
    nothing.channels.clear();
    let cases = [
        ("it installs", decide(&view(pointing_to("1.2.0")), &NodeFacts::default(), at(5)), Verdict::Install),
        ("it is there", decide(&view(pointing_to("1.2.0")), &old("1.2.0"), at(5)), Verdict::UpToDate),
        ("it is older", decide(&view(pointing_to("1.1.0")), &old("1.2.0"), at(5)), Verdict::UpToDate),
        (
            "it is paused",
            decide(&view(ChannelPolicy { paused: true, ..pointing_to("1.2.0") }), &NodeFacts::default(), at(5)),
            Verdict::Blocked,
        ),
        ("not for stable", decide(&view(pointing_to("1.3.0")), &NodeFacts::default(), at(5)), Verdict::Nothing),
        ("no release", decide(&view(ChannelPolicy::default()), &NodeFacts::default(), at(5)), Verdict::Nothing),
        ("no channel", decide(&nothing, &NodeFacts::default(), at(5)), Verdict::Nothing),
    ];
    for (what, decision, verdict) in cases {
        assert_eq!(decision.verdict, verdict, "{what}");
        assert_eq!(names(&decision), GateName::ALL, "{what}");
        assert!(decision.gates.iter().all(|gate| !gate.reason.is_empty()), "{what}: {decision:#?}");
    }
}

#[test]
fn an_up_to_date_node_sees_a_pause_and_a_yank_and_fetches_nothing() {
    let yanked = BTreeSet::from([version("1.2.0")]);
    let policy = ChannelPolicy { paused: true, yanked, ..pointing_to("1.2.0") };
    let (windows, _) = closed_windows();
    let node = NodeFacts { installed: Some("1.2.0"), windows, ..NodeFacts::default() };
    let decision = decide(&view(policy), &node, at(5));
    assert_eq!(decision.verdict, Verdict::UpToDate);
    assert!(!gate(&decision, GateName::Pause).open && !gate(&decision, GateName::Yank).open);
    let only_the_window = decide(&view(pointing_to("1.2.0")), &node, at(5));
    assert!(!gate(&only_the_window, GateName::Window).open);
    assert!(!only_the_window.may_fetch_ahead() && !only_the_window.waits_for_its_moment(), "it has it");
}

#[test]
fn a_yanked_release_is_not_installed() {
    let policy = ChannelPolicy { yanked: BTreeSet::from([version("1.2.0")]), ..pointing_to("1.2.0") };
    let decision = decide(&view(policy), &NodeFacts::default(), at(5));
    assert_eq!(decision.verdict, Verdict::Blocked);
    assert_eq!(decision.blocked_by().map(|gate| gate.reason.as_str()), Some("1.2.0 was yanked"));
}

#[test]
fn a_key_that_contradicts_itself_stops_installs_and_names_itself() {
    let mut view = view(pointing_to("1.2.0"));
    let found = |role| EvidenceSummary { role, versions: (3, 3), digests: (Digest::of(b"one"), Digest::of(b"other")) };
    view.contradictions = vec![found(RoleName::timestamp())];
    let decision = decide(&view, &NodeFacts::default(), at(5));
    assert_eq!(decision.blocked_by().map(|gate| gate.name), Some(GateName::Equivocation));
    assert!(gate(&decision, GateName::Equivocation).reason.contains("the timestamp key must be replaced first"));
}

#[test]
fn a_rollout_that_never_comes_says_what_to_do() {
    let rollout = Rollout { start: at(0), stages: vec![PercentStage { percent: 0, at: at(0) }], ..Rollout::full() };
    let decision = decide(&view(ChannelPolicy { rollout, ..pointing_to("1.2.0") }), &NodeFacts::default(), at(5));
    let reason = &gate(&decision, GateName::Rollout).reason;
    assert!(reason.contains("channel set app:stable --rollout") && reason.contains("install app --now"), "{reason}");
    let longer_names = 3 * 40;
    assert!(reason.len() + longer_names <= MAX_OUTCOME_TEXT_BYTES, "the seed shows all of it: {reason}");
}

#[test]
fn a_machine_whose_label_comes_first_does_not_wait_for_its_share() {
    let first: RolloutSchedule = "ring=lab@now,0@+1d".parse().expect("a schedule");
    let view = view(ChannelPolicy { rollout: first.resolve(at(0)).expect("in order"), ..pointing_to("1.2.0") });
    let in_ring = |value: &str| NodeFacts {
        labels: [("ring".parse().expect("a label"), value.parse().expect("a label"))].into(),
        ..NodeFacts::default()
    };
    let decision = decide(&view, &in_ring("lab"), at(5));
    assert_eq!(decision.verdict, Verdict::Install);
    let reason = &gate(&decision, GateName::Rollout).reason;
    assert_eq!(reason, "machines with ring=lab may install now");
    assert_eq!(decide(&view, &in_ring("shop"), at(5)).blocked_by().map(|gate| gate.name), Some(GateName::Rollout));
}

#[test]
fn an_immediate_install_skips_maintenance_and_rollout_and_nothing_else() {
    let (windows, _) = closed_windows();
    let rollout = Rollout { start: at(0), stages: vec![PercentStage { percent: 0, at: at(0) }], ..Rollout::full() };
    let policy = ChannelPolicy { rollout, ..pointing_to("1.2.0") };
    let node =
        || NodeFacts { skip_rollout: Some(Digest::of(b"1.2.0")), windows: windows.clone(), ..NodeFacts::default() };
    assert_eq!(decide(&view(policy.clone()), &node(), at(5)).verdict, Verdict::Install);
    let closed = |policy: ChannelPolicy, node: NodeFacts<'_>, now| {
        decide(&view(policy), &node, now).gates.into_iter().find(|gate| !gate.open).map(|gate| gate.name)
    };
    let paused = ChannelPolicy { paused: true, ..policy.clone() };
    assert_eq!(closed(paused.clone(), node(), at(5)), Some(GateName::Pause));
    let yanked = ChannelPolicy { yanked: BTreeSet::from([version("1.2.0")]), ..policy.clone() };
    assert_eq!(closed(yanked, node(), at(5)), Some(GateName::Yank));
    let quarantine = BTreeMap::from([(Digest::of(b"1.2.0"), "it crashed".to_owned())]);
    for policy in [policy.clone(), paused] {
        let node = NodeFacts { quarantine: quarantine.clone(), ..node() };
        assert_eq!(closed(policy, node, at(5)), Some(GateName::Quarantine));
    }
    let old_head = ChannelPolicy { max_head_age_s: Some(60), ..policy };
    assert_eq!(closed(old_head.clone(), node(), at(61)), Some(GateName::Freshness));
    let decision = decide(&view(old_head), &node(), at(61));
    let reason = &gate(&decision, GateName::Freshness).reason;
    assert!(reason.contains(&format!("signed at {}, more than 1m ago", at(0))), "{reason}");
}

#[test]
fn a_node_with_day_old_metadata_does_not_claim_that_there_is_nothing_newer() {
    let (product, channel, platform) = (app(), Channel::stable(), Platform::any());
    let view = view(pointing_to("1.2.0"));
    let offer = |installed: &str, now| {
        let installed = version(installed);
        let caller = UpdateClient {
            product: &product,
            channel: &channel,
            platform: &platform,
            version: Some(&installed),
            id: None,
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
    let (mut view, later) = (view(pointing_to("1.2.0")), at(0).plus_days(20));
    view.ignored_expiry = Some(later.plus_days(-6));
    let decision = decide(&view, &NodeFacts::default(), later);
    let closed = gate(&decision, GateName::Freshness);
    assert!(!closed.open && closed.reason.contains("web seeds expired 6 d ago"), "{}", closed.reason);
}
