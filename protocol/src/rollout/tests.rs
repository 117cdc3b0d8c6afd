use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::node_status::{NodeStatus, parse_label};

const DAY_S: i64 = 86_400;
const PLAN: &str = "ring=lab@now,10@+1d,100@+3d";

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

fn v(minor: u64) -> Version {
    Version::new(1, minor, 0)
}

fn ring(value: &str) -> Labels {
    parse_label(&format!("ring={value}")).into_iter().collect()
}

/// An offer that began at time 0, with `open` stages open.
fn offer(minor: u64, stages: &str, open: usize) -> Offer {
    let stages = stages.parse::<RolloutSchedule>().expect("a schedule").resolve(at(0)).expect("in order");
    Offer { open, ..Offer::new(v(minor), stages, at(0)) }
}

fn good(minor: u64) -> Offer {
    Offer { passed_at: Some(at(0)), ..Offer::to_all(v(minor), at(0)) }
}

fn halted(minor: u64) -> Offer {
    Offer { halt_reason: Some("1 of 1".to_owned()), ..offer(minor, PLAN, 1) }
}

fn policy(offers: impl Into<Vec<Offer>>) -> ChannelPolicy {
    ChannelPolicy { offers: offers.into(), has_reports: true, ..ChannelPolicy::default() }
}

fn file_of(policy: &ChannelPolicy) -> Value {
    serde_json::from_slice(&policy.encode()).expect("JSON")
}

fn parse(file: &Value) -> Result<ChannelPolicy, PolicyError> {
    ChannelPolicy::parse(file.to_string().as_bytes())
}

#[test]
fn a_stage_opens_only_with_a_signature_unless_the_channel_advances_by_the_clock() {
    let opening = |policy: &ChannelPolicy, percentile, label, now| {
        policy.opening(&policy.offers[0], percentile, &ring(label), at(now))
    };
    let mut staged = policy([offer(1, PLAN, 1)]);
    assert_eq!(opening(&staged, 9_999, "lab", 0), RolloutOpening::Now);
    assert_eq!(opening(&staged, 0, "shop", 30 * DAY_S), RolloutOpening::AfterResults);
    staged.offers[0].passed_at = Some(at(50));
    assert_eq!(opening(&staged, 999, "shop", 60), RolloutOpening::At(at(DAY_S + 50)));
    assert_eq!(opening(&staged, 999, "shop", 2 * DAY_S), RolloutOpening::AfterResults, "the seed is down");
    assert_eq!(opening(&staged, 1_000, "shop", 60), RolloutOpening::AfterResults);
    for timed in [
        ChannelPolicy { has_reports: false, ..staged.clone() },
        ChannelPolicy { advance: AdvanceMode::Clock, ..staged },
    ] {
        assert_eq!(opening(&timed, 999, "shop", DAY_S), RolloutOpening::Now);
        assert_eq!(opening(&timed, 1_000, "shop", DAY_S), RolloutOpening::At(at(3 * DAY_S)));
    }
    assert_eq!(opening(&policy([offer(1, "ring=lab@now", 1)]), 0, "shop", DAY_S), RolloutOpening::Never);
    assert_eq!(opening(&policy([offer(1, "100@+1d", 0)]), 0, "shop", DAY_S), RolloutOpening::Now, "it is the first");
}

#[test]
fn a_pause_and_a_halt_stop_the_clock() {
    let pause = Some(ChannelPause { since: at(60), reason: None });
    let paused = ChannelPolicy { pause, has_reports: false, ..policy([offer(1, PLAN, 1)]) };
    let stopped = ChannelPolicy { has_reports: false, ..policy([halted(1)]) };
    for policy in [paused, stopped] {
        assert_eq!(policy.open_stages(&policy.offers[0], at(30 * DAY_S)), 1);
    }
}

#[test]
fn the_rollback_target_is_the_newest_release_that_worked() {
    let untried = Offer::to_all(v(3), at(0));
    let mut policy = policy([good(0), good(1), halted(2), untried, offer(4, PLAN, 2), good(5)]);
    assert_eq!(policy.rollback_target(at(0)), Some(&v(1)));
    policy.yanked.insert(v(1));
    assert_eq!(policy.rollback_target(at(0)), Some(&v(0)));
    policy.has_reports = false;
    assert_eq!(policy.rollback_target(at(0)), Some(&v(3)), "no success can be known");
}

#[test]
fn a_policy_has_the_published_form() {
    let mut policy = policy([good(1), offer(2, PLAN, 1)]);
    policy.past.insert(v(0), PastOffer::Good);
    let mut file = file_of(&policy);
    assert!(file["rollouts"]["projection"].take().is_string());
    let start = "2027-01-15T08:00:00Z";
    let stages = json!([{"to": "ring=lab"}, {"to": "10", "delay_s": 86_400}, {"to": "100", "delay_s": 172_800}]);
    let offers = json!([
        {"version": "1.1.0", "since": start, "stages": [{"to": "100"}], "open": 1, "opened_at": start, "passed_at": start},
        {"version": "1.2.0", "since": start, "stages": stages, "open": 1, "opened_at": start},
    ]);
    let expected = json!({
        "schema": 1, "version": "1.2.0", "since": start, "paused": false, "yanked": [],
        "rollout": {"start": start, "stages": [{"percent": 0, "at": start}], "labels": [{"key": "ring", "value": "lab", "at": start}]},
        // Machines with 0.1.0 that still run 1.0.0 get 1.1.0 while they wait.
        "previous": "1.1.0", "recalled": ["1.0.0"],
        "rollouts": {"offers": offers, "past": {"1.0.0": "good"}, "has_reports": true, "projection": null},
    });
    assert_eq!(file, expected);
    assert_eq!(ChannelPolicy::parse(&policy.encode()), Ok(policy));
}

#[test]
fn machines_with_0_1_0_are_not_offered_a_halted_release() {
    let file = file_of(&policy([good(1), halted(2)]));
    assert_eq!(
        (&file["version"], &file["previous"], &file["is_halted"]),
        (&json!("1.2.0"), &json!("1.1.0"), &json!(true))
    );
    assert_eq!((&file["rollout"]["stages"][0]["percent"], &file["rollout"]["labels"]), (&json!(0), &Value::Null));
}

#[test]
fn machines_with_0_1_0_match_no_compound_selector() {
    let compound = "ring=lab except site=paris";
    let stages = format!("{compound}@now,100@+1d");
    let assigned_to = [compound, "site=berlin"].iter().map(|text| text.parse().expect("a selector")).collect();
    let policy = ChannelPolicy { plan: stages.parse().ok(), assigned_to, ..policy([offer(1, &stages, 1)]) };
    let file = file_of(&policy);
    assert_eq!((&file["assigned_to"], &file["plan"]), (&json!(["site=berlin"]), &json!("100@+1d")));
    assert!(file["rollout"]["labels"].is_null());
    assert_eq!(parse(&file).as_ref(), Ok(&policy));
    let old = NodeStatus { labels: ring("lab"), ..NodeStatus::default() };
    let new = NodeStatus { platform: Some(crate::names::Platform::any()), ..old.clone() };
    assert_eq!(
        [old, new].map(|status| crate::legacy::stage_of(&policy, &policy.offers[0], 0, &status, false)),
        [Some(1), Some(0)]
    );
}

/// A file as 0.1.0 wrote it, a day into a rollout.
fn file_of_0_1_0() -> Value {
    json!({
        "schema": 1, "version": "1.2.0", "previous": "1.1.0", "since": at(0), "paused": false, "yanked": [], "plan": PLAN,
        "rollout": {
            "start": at(0),
            "stages": [{"percent": 10, "at": at(DAY_S)}, {"percent": 100, "at": at(3 * DAY_S)}],
            "labels": [{"key": "ring", "value": "lab", "at": at(0)}],
        },
    })
}

#[test]
fn a_file_of_0_1_0_is_two_offers_that_advance_by_the_clock() {
    let mut file = file_of_0_1_0();
    let previous = Offer { since: UtcTime::EPOCH, opened_at: UtcTime::EPOCH, ..good(1) };
    let expected =
        ChannelPolicy { plan: PLAN.parse().ok(), has_reports: false, ..policy([previous, offer(2, PLAN, 0)]) };
    assert_eq!(parse(&file).as_ref(), Ok(&expected));
    assert_eq!(file_of(&expected)["rollout"], file["rollout"]);

    for (field, value) in [("paused", json!(true)), ("is_halted", json!(true)), ("paused_at", json!(at(2 * DAY_S)))] {
        file[field] = value;
    }
    let found = parse(&file).expect("a policy");
    assert!(found.pause.is_none() && found.is_halted(&v(2)));
    assert_eq!(found.percent_at(&found.offers[1], at(30 * DAY_S)), 10);
}

#[test]
fn a_change_by_a_seed_with_0_1_0_holds() {
    let before = policy([good(0), Offer::to_all(v(1), at(0)), halted(2), offer(3, PLAN, 2), offer(4, PLAN, 1)]);
    let mut file = file_of(&before);
    file["paused"] = json!(true);
    file["paused_at"] = json!(at(5));
    let pause = Some(ChannelPause { since: at(5), reason: None });
    assert_eq!(parse(&file), Ok(ChannelPolicy { pause, ..before.clone() }), "a pause keeps the rollouts");
    file["version"] = json!("1.5.0");
    let found = parse(&file).expect("a policy");
    assert!(found.advances_by_clock() && found.offers[..2] == before.offers[..2]);
    assert_eq!(found.offers.iter().map(|offer| offer.version.minor).collect::<Vec<_>>(), [0, 1, 5]);
    assert!(found.is_halted(&v(2)));
}

#[test]
fn fields_of_a_later_version_are_preserved() {
    let mut file = file_of(&policy([good(1)]));
    file["future"] = json!({"a": [1]});
    file["rollouts"]["offers"][0]["future"] = json!(2);
    assert_eq!(file_of(&parse(&file).expect("a policy")), file);
}

#[test]
fn what_a_policy_leaves_out_means_everybody_at_once() {
    let found = ChannelPolicy::parse(br#"{"schema":1,"version":"1.0.0","future":[1]}"#).expect("a policy");
    assert!(found.is_good(&found.offers[0], at(0)) && found.pause.is_none() && found.yanked.is_empty());
    assert_eq!(ChannelPolicy::parse(&ChannelPolicy::default().encode()), Ok(ChannelPolicy::default()));
}

#[test]
fn a_policy_out_of_bounds_is_refused() {
    let fine = policy([good(1)]);
    let pause = |reason: String| Some(ChannelPause { since: at(0), reason: Some(reason) });
    let zero = HaltThreshold { failures_percent: 0, min_reports: 5, silence_s: None };
    let long = |minor| format!("1.{minor}.0-{}", "x".repeat(100)).parse().expect("a version");
    let error = |policy: ChannelPolicy| policy.validate().expect_err("out of bounds");
    assert_eq!(
        error(ChannelPolicy { plan: "100@2027-01-18T08:00:00Z".parse().ok(), ..fine.clone() }),
        PolicyError::Plan
    );
    assert!(matches!(error(ChannelPolicy { halt: Some(zero), ..fine.clone() }), PolicyError::Halt(_)));
    assert!(matches!(
        error(ChannelPolicy { pause: pause("x".repeat(513)), ..fine.clone() }),
        PolicyError::Reason { .. }
    ));
    let yanked = (0..200).map(long).collect();
    assert!(matches!(error(ChannelPolicy { yanked, ..fine.clone() }), PolicyError::TooLarge { .. }));
    assert_eq!(error(policy([good(2), good(1)])), PolicyError::Offer(v(1)));
    assert_eq!(error(policy([offer(1, PLAN, 4)])), PolicyError::Offer(v(1)));
    assert!(matches!(error(policy((0..17).map(good).collect::<Vec<_>>())), PolicyError::TooMany { .. }));
    assert_eq!(ChannelPolicy { pause: pause("two\n\tlines\0".to_owned()), ..fine }.validate(), Ok(()));
}

#[test]
fn stages_of_0_1_0_that_shrink_or_go_back_in_time_are_refused() {
    for stages in [&[(10, 0), (5, 100)][..], &[(10, 100), (20, 0)], &[(101, 0)], &[(1, 0); 33]] {
        let mut file = file_of_0_1_0();
        file["rollout"]["stages"] =
            stages.iter().map(|(percent, s)| json!({"percent": percent, "at": at(*s)})).collect();
        assert!(matches!(parse(&file), Err(PolicyError::Stages { .. } | PolicyError::TooMany { .. })), "{stages:?}");
    }
}

#[test]
fn a_policy_of_another_schema_is_refused() {
    assert_eq!(ChannelPolicy::parse(br#"{"schema":2,"rollout":"moved"}"#), Err(PolicyError::Schema(2)));
    for bad in ["{}", "[1]", "1", r#"{"schema":"1"}"#, r#"{"schema":1,"schema":1}"#, r#"{"schema":1,"paused":"no"}"#] {
        assert!(matches!(ChannelPolicy::parse(bad.as_bytes()), Err(PolicyError::Malformed(_))), "{bad}");
    }
}

#[test]
fn the_percentile_of_a_node_never_changes() {
    assert_eq!(percentile_of(&Digest::of(b"artifact"), b"node"), 8713);
}

#[test]
fn percentiles_are_uniform() {
    let artifact = Digest::of(b"artifact");
    let mut tenths = [0_u32; 10];
    for node in 0..20_000_u32 {
        tenths[usize::from(percentile_of(&artifact, &node.to_be_bytes()) / 1000)] += 1;
    }
    // The tolerance is six standard deviations of 42.
    assert!(tenths.iter().all(|count| (1750..2250).contains(count)), "{tenths:?}");
}

#[test]
fn another_artifact_shuffles_the_nodes() {
    let first = |artifact: &[u8]| -> Vec<u32> {
        let artifact = Digest::of(artifact);
        (0..10_000_u32).filter(|node| percentile_of(&artifact, &node.to_be_bytes()) < 100).collect()
    };
    let a = first(b"a");
    let b = first(b"b");
    assert!(a.iter().filter(|node| b.contains(node)).count() < 10);
}

fn any_policy() -> impl Strategy<Value = ChannelPolicy> {
    let plan =
        prop::sample::select(vec!["100@now", "100@+1d", PLAN, "0@now", "all except ring=lab@now,50@+1h,100@+2d"]);
    let offers = prop::collection::vec((plan, 0..4_usize, any::<[bool; 3]>()), 0..5);
    (offers, any::<[bool; 2]>()).prop_map(|(offers, [has_reports, is_paused])| {
        let mut policy = ChannelPolicy { has_reports, ..ChannelPolicy::default() };
        policy.pause = is_paused.then_some(ChannelPause { since: at(DAY_S), reason: None });
        for (minor, (plan, open, [has_passed, is_halted, is_yanked])) in (0..).zip(offers) {
            let mut offer = offer(minor, plan, 0);
            offer.open = open.min(offer.stages.len());
            offer.passed_at = has_passed.then_some(at(0));
            offer.halt_reason = (is_halted && !is_yanked).then(String::new);
            policy.yanked.extend((is_yanked && is_halted).then(|| v(minor)));
            policy.offers.push(offer);
        }
        policy
    })
}

proptest! {
    #[test]
    fn a_policy_round_trips_and_catching_up_opens_nothing(policy in any_policy(), earlier in 0..3 * DAY_S, later in 0..3 * DAY_S) {
        prop_assert_eq!(ChannelPolicy::parse(&policy.encode()), Ok(policy.clone()));
let mut caught_up = policy.clone();
let now = at(earlier + later);
        caught_up.catch_up(at(earlier));
        for (before, after) in policy.offers.iter().zip(&caught_up.offers) {
            prop_assert_eq!(policy.open_stages(before, now), caught_up.open_stages(after, now));
        }
    }

    /// Without the list, the file means what it means to 0.1.0.
    #[test]
    fn the_projection_offers_no_machine_more_than_the_list(policy in any_policy(), percentile in 0..PERCENTILE_STEPS, label in "lab|shop", now in 0..4 * DAY_S) {
        // Nobody has the file before its pause began.
        let now = if policy.pause.is_some() { now.max(DAY_S) } else { now };
        let mut file = file_of(&policy);
        file["rollouts"] = json!({});
        let projection = parse(&file).expect("a policy");
        let reaches = |policy: &ChannelPolicy, version: &Version| policy.offer(version).is_some_and(|offer| {
            policy.is_active(offer) && policy.opening(offer, percentile, &ring(&label), at(now)) == RolloutOpening::Now
        });
        prop_assert!(policy.pause.is_none() || projection.pause.is_some() || projection.offers.iter().any(|offer| offer.halt_reason.is_some()));
        for offer in &projection.offers {
            prop_assert!(!reaches(&projection, &offer.version) || reaches(&policy, &offer.version));
        }
    }
}
