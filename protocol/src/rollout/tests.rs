use super::*;
use proptest::prelude::*;

fn at(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

fn rollout(stages: &[(u8, i64)]) -> Rollout {
    let stages = stages.iter().map(|&(percent, from)| PercentStage { percent, at: at(from) }).collect();
    Rollout { start: at(0), stages, ..Rollout::full() }
}

fn label(text: &str) -> Label {
    text.parse().expect("a label")
}

fn ring(value: &str) -> Labels {
    Labels::from([(label("ring"), label(value))])
}

fn ring_at(value: &str, from: i64) -> LabelStage {
    LabelStage { key: label("ring"), value: label(value), at: at(from) }
}

fn policy() -> ChannelPolicy {
    ChannelPolicy {
        version: Some(Version::new(1, 2, 3)),
        rollout: rollout(&[(1, 0), (10, 100), (100, 200)]),
        paused: true,
        yanked: [Version::new(1, 2, 1), Version::new(1, 2, 2)].into(),
        allow_downgrade_to: Some(Version::new(1, 1, 0)),
        max_head_age_s: Some(3600),
        ..ChannelPolicy::default()
    }
}

/// Writes a policy, and reads it again.
fn check_form(policy: &ChannelPolicy, expected: &str) {
    assert_eq!(String::from_utf8(policy.encode()).expect("text"), expected);
    assert_eq!(ChannelPolicy::parse(expected.as_bytes()).as_ref(), Ok(policy));
}

#[test]
fn a_policy_has_the_published_form() {
    let form = concat!(
        r#"{"allow_downgrade_to":"1.1.0","max_head_age_s":3600,"paused":true,"#,
        r#""rollout":{"stages":[{"at":"2027-01-15T08:00:00Z","percent":1},{"at":"2027-01-15T08:01:40Z","percent":10},"#,
        r#"{"at":"2027-01-15T08:03:20Z","percent":100}],"start":"2027-01-15T08:00:00Z"},"#,
        r#""schema":1,"version":"1.2.3","yanked":["1.2.1","1.2.2"]}"#
    );
    check_form(&policy(), form);

    let rollout = Rollout { labels: vec![ring_at("lab", 0)], ..rollout(&[(100, 100)]) };
    let form = concat!(
        r#"{"paused":false,"rollout":{"labels":[{"at":"2027-01-15T08:00:00Z","key":"ring","value":"lab"}],"#,
        r#""stages":[{"at":"2027-01-15T08:01:40Z","percent":100}],"start":"2027-01-15T08:00:00Z"},"#,
        r#""schema":1,"yanked":[]}"#
    );
    check_form(&ChannelPolicy { rollout, ..ChannelPolicy::default() }, form);
}

#[test]
fn what_a_channel_keeps_has_the_published_form() {
    let policy = ChannelPolicy {
        version: Some(Version::new(1, 2, 4)),
        since: Some(at(0)),
        paused: true,
        paused_at: Some(at(0)),
        pause_reason: Some("2 of 5 nodes failed".to_owned()),
        resumed_at: Some(at(100)),
        halt: Some(HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: Some(3_600) }),
        plan: "ring=lab@now,100@+1d".parse().ok(),
        previous: Some(Version::new(1, 2, 3)),
        recalled: [Version::new(1, 2, 2)].into(),
        is_halted: true,
        is_urgent: true,
        turns: vec!["group=web:1".parse().expect("a group")],
        assigned_to: ["all", "site=berlin"].into_iter().map(|text| text.parse().expect("machines")).collect(),
        instead_of: ["editor".parse().expect("a name")].into(),
        ..ChannelPolicy::default()
    };
    let form = concat!(
        r#"{"assigned_to":["site=berlin","all"],"halt":{"failures_percent":20,"min_reports":5,"silence_s":3600},"#,
        r#""instead_of":["editor"],"is_halted":true,"is_urgent":true,"pause_reason":"2 of 5 nodes failed","#,
        r#""paused":true,"paused_at":"2027-01-15T08:00:00Z","plan":"ring=lab@now,100@+1d","previous":"1.2.3","#,
        r#""recalled":["1.2.2"],"resumed_at":"2027-01-15T08:01:40Z","rollout":{"start":"1970-01-01T00:00:00Z"},"schema":1,"#,
        r#""since":"2027-01-15T08:00:00Z","turns":[{"at_once":1,"key":"group","value":"web"}],"version":"1.2.4","#,
        r#""yanked":[]}"#
    );
    check_form(&policy, form);
}

#[test]
fn a_plan_has_only_relative_times() {
    let bad = ChannelPolicy { plan: "10@now,100@2027-01-18T08:00:00Z".parse().ok(), ..policy() };
    assert_eq!(bad.validate(), Err(PolicyError::Plan));
}

#[test]
fn a_pause_skips_no_stage() {
    let mut policy = ChannelPolicy {
        rollout: Rollout { labels: vec![ring_at("lab", 50)], ..rollout(&[(1, 0), (10, 100), (100, 200)]) },
        paused: true,
        paused_at: Some(at(60)),
        ..ChannelPolicy::default()
    };
    assert_eq!((policy.rollout_time(at(1_060)), policy.rollout_time(at(5))), (at(60), at(5)), "it never runs ahead");
    policy.rollout.shift(at(60), 1_000);
    let later = Rollout { labels: vec![ring_at("lab", 50)], ..rollout(&[(1, 0), (10, 1_100), (100, 1_200)]) };
    assert_eq!(policy.rollout, later);
    policy.paused = false;
    assert_eq!(policy.rollout_time(at(1_060)), at(1_060));
}

#[test]
fn fields_of_a_later_version_are_preserved() {
    let text =
        r#"{"future":{"a":[1]},"paused":false,"rollout":{"start":"1970-01-01T00:00:00Z"},"schema":1,"yanked":[]}"#;
    let policy = ChannelPolicy::parse(text.as_bytes()).expect("a policy");
    assert_eq!(String::from_utf8(policy.encode()).expect("text"), text);
}

#[test]
fn a_threshold_or_a_reason_out_of_bounds_is_refused() {
    let zero = HaltThreshold { failures_percent: 0, min_reports: 5, silence_s: None };
    let bad = ChannelPolicy { halt: Some(zero), ..policy() };
    assert!(matches!(ChannelPolicy::parse(&bad.encode()), Err(PolicyError::Halt(_))));
    let bad = ChannelPolicy { pause_reason: Some("x".repeat(513)), ..policy() };
    assert_eq!(ChannelPolicy::parse(&bad.encode()), Err(PolicyError::Reason { found: 513 }));
}

#[test]
fn a_reason_may_have_several_lines() {
    let policy = ChannelPolicy { pause_reason: Some("it crashes\n\tsee ticket 42\0".to_owned()), ..policy() };
    assert_eq!(ChannelPolicy::parse(&policy.encode()), Ok(policy));
}

#[test]
fn what_a_policy_leaves_out_means_everybody_at_once() {
    let found = ChannelPolicy::parse(br#"{"schema":1,"version":"1.0.0","future":[1]}"#).expect("a policy");
    assert!(found.rollout.is_full_at(at(0)) && !found.paused && found.yanked.is_empty());
    assert_eq!(ChannelPolicy::parse(&ChannelPolicy::default().encode()), Ok(ChannelPolicy::default()));
}

#[test]
fn a_policy_of_another_schema_is_refused() {
    assert_eq!(ChannelPolicy::parse(br#"{"schema":2,"rollout":"moved"}"#), Err(PolicyError::Schema(2)));
    for bad in ["{}", "[1]", "1", r#"{"schema":"1"}"#, r#"{"schema":1,"schema":1}"#, r#"{"schema":1,"paused":"no"}"#] {
        assert!(matches!(ChannelPolicy::parse(bad.as_bytes()), Err(PolicyError::Malformed(_))), "{bad}");
    }
}

#[test]
fn stages_that_shrink_or_go_back_in_time_are_refused() {
    for stages in [&[(10, 0), (5, 100)][..], &[(10, 100), (20, 0)], &[(101, 0)]] {
        let bad = ChannelPolicy { rollout: rollout(stages), ..policy() };
        assert!(matches!(ChannelPolicy::parse(&bad.encode()), Err(PolicyError::Stages { .. })), "{stages:?}");
    }
}

#[test]
fn a_policy_is_bounded() {
    let bad = ChannelPolicy { rollout: rollout(&[(1, 0); MAX_ROLLOUT_STAGES + 1]), ..policy() };
    assert!(matches!(ChannelPolicy::parse(&bad.encode()), Err(PolicyError::TooMany { .. })));
    let labels = vec![ring_at("lab", 0); MAX_ROLLOUT_STAGES + 1];
    let bad = ChannelPolicy { rollout: Rollout { labels, ..Rollout::full() }, ..policy() };
    assert!(matches!(ChannelPolicy::parse(&bad.encode()), Err(PolicyError::TooMany { .. })));
    let padded = [policy().encode(), vec![b' '; 20_000]].concat();
    assert_eq!(ChannelPolicy::parse(&padded), Err(PolicyError::TooLarge { found: padded.len() }));
}

#[test]
fn a_policy_that_would_be_too_large_may_not_be_published() {
    let long = |minor| format!("1.{minor}.0-{}", "x".repeat(100)).parse().expect("a version");
    let policy = ChannelPolicy { yanked: (0..200).map(long).collect(), ..policy() };
    let found = policy.encode().len();
    assert_eq!(policy.validate(), Err(PolicyError::TooLarge { found }));
    assert_eq!(ChannelPolicy::parse(&policy.encode()), Err(PolicyError::TooLarge { found }));
}

#[test]
fn a_node_learns_when_the_rollout_reaches_it() {
    let staged = rollout(&[(1, 10), (50, 20)]);
    assert_eq!(staged.opens_at(99, &Labels::new(), at(10)), RolloutOpening::Now);
    assert_eq!(staged.opens_at(100, &Labels::new(), at(10)), RolloutOpening::At(at(20)));
    assert_eq!(staged.opens_at(0, &Labels::new(), at(0)), RolloutOpening::At(at(10)));
    assert_eq!(staged.opens_at(5000, &Labels::new(), at(30)), RolloutOpening::Never);
    assert_eq!(Rollout::full().opens_at(PERCENTILE_STEPS - 1, &Labels::new(), at(0)), RolloutOpening::Now);
    assert_eq!(rollout(&[]).opens_at(0, &Labels::new(), at(-1)), RolloutOpening::At(at(0)));
    assert_eq!(rollout(&[(100, -50)]).opens_at(0, &Labels::new(), at(-1)), RolloutOpening::At(at(0)));
}

#[test]
fn a_node_installs_at_its_earliest_stage_by_label_or_percentage() {
    let labels = vec![ring_at("office", 15), ring_at("lab", 5)];
    let staged = Rollout { labels, ..rollout(&[(1, 10), (50, 20)]) };
    let opens_at = |bucket, value, now| staged.opens_at(bucket, &ring(value), at(now));
    assert_eq!(opens_at(9_999, "lab", 0), RolloutOpening::At(at(5)));
    assert_eq!(opens_at(9_999, "lab", 5), RolloutOpening::Now);
    assert_eq!(opens_at(9_999, "office", 5), RolloutOpening::At(at(15)));
    assert_eq!(opens_at(0, "office", 5), RolloutOpening::At(at(10)), "its share comes first");
    assert_eq!(opens_at(9_999, "shop", 5), RolloutOpening::Never);
    assert_eq!(staged.labels_at(at(5)).map(ToString::to_string).collect::<Vec<_>>(), ["ring=lab"]);
    assert_eq!(Rollout { stages: Vec::new(), ..staged.clone() }.labels_at(at(5)).count(), 0, "all nodes may install");
    let later = Rollout { start: at(8), ..staged };
    assert_eq!(
        later.opens_at(9_999, &ring("lab"), at(5)),
        RolloutOpening::At(at(8)),
        "nobody installs before the start"
    );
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
    let (a, b) = (first(b"a"), first(b"b"));
    assert!(a.iter().filter(|node| b.contains(node)).count() < 10);
}

prop_compose! {
    fn any_rollout()(start in -100..100_i64, stages in prop::collection::vec((0..=100_u8, -100..100_i64), 0..6)) -> Rollout {
        let stages = stages.into_iter().map(|(percent, from)| PercentStage { percent, at: at(from) }).collect();
        Rollout { start: at(start), stages, ..Rollout::full() }
    }
}

proptest! {
    #[test]
    fn a_rollout_never_shrinks_as_time_passes(rollout in any_rollout(), bucket in 0..PERCENTILE_STEPS, mut times in prop::collection::vec(-200..200_i64, 2)) {
        times.sort_unstable();
        let (earlier, later) = (at(times[0]), at(times[1]));
        prop_assert!(rollout.percent_at(earlier) <= rollout.percent_at(later));
        match rollout.opens_at(bucket, &Labels::new(), earlier) {
            RolloutOpening::Now => prop_assert_eq!(rollout.opens_at(bucket, &Labels::new(), later), RolloutOpening::Now),
            RolloutOpening::At(then) => {
                let expected = if then <= later { RolloutOpening::Now } else { RolloutOpening::At(then) };
                prop_assert_eq!(rollout.opens_at(bucket, &Labels::new(), later), expected);
            }
            RolloutOpening::Never => prop_assert_eq!(rollout.opens_at(bucket, &Labels::new(), later), RolloutOpening::Never),
        }
    }

    #[test]
    fn the_opening_time_and_the_percentage_agree(rollout in any_rollout(), bucket in 0..PERCENTILE_STEPS, now in -200..200_i64) {
        let open = rollout.opens_at(bucket, &Labels::new(), at(now)) == RolloutOpening::Now;
        prop_assert_eq!(open, bucket < u16::from(rollout.percent_at(at(now))) * 100);
    }
}
