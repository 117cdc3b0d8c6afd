//! Tests of stepping stones (intermediate releases that an old node installs first), and of when a rollout reaches a
//! node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use semver::Version;
use updraft_engine::install::plan::{GateName, PlanVerdict};
use updraft_engine::publish::retire::retirable;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Channel;

use super::*;

#[test]
fn a_node_that_is_too_old_steps_to_the_newest_release_that_leads_on() {
    let releases = vec![
        release("1.0.0", None, &["stable"]),
        release("1.5.0", None, &["stable"]),
        release("2.0.0", Some("1.5.0"), &["stable"]),
        release("2.1.0", Some("2.0.0"), &["stable"]),
        release("3.0.0", Some("2.0.0"), &["stable"]),
    ];
    let view = view_of(releases, pointing_to("3.0.0"));
    let mut installed = "1.0.0".to_owned();
    let mut path = Vec::new();
    while installed != "3.0.0" {
        let decision = decide(&view, &TestMachine { installed: Some(&installed), ..TestMachine::default() }, at(5));
        assert_eq!(decision.verdict, PlanVerdict::Install, "{decision:#?}");
        let reason = gate(&decision, GateName::MinFrom).reason.to_string();
        installed = offered(&decision).expect("offered");
        assert!(installed == "3.0.0" || reason.contains(&format!("{installed} comes first")), "{reason}");
        path.push(installed.clone());
    }
    assert_eq!(path, ["1.5.0", "2.0.0", "3.0.0"]);
}

#[test]
fn where_nothing_leads_there_the_gate_says_so() {
    let releases = vec![release("1.5.0", Some("1.2.0"), &["stable"]), release("3.0.0", Some("2.0.0"), &["stable"])];
    let decision = decide(&view_of(releases, pointing_to("3.0.0")), &TestMachine::default(), at(5));
    assert_eq!((decision.verdict, offered(&decision).as_deref()), (PlanVerdict::Blocked, Some("3.0.0")));
    assert!(gate(&decision, GateName::MinFrom).reason.to_string().contains("nothing here leads there from 1.0.0"));
}

#[test]
fn a_stepping_stone_must_be_one_that_the_node_may_have() {
    let releases = || {
        vec![
            release("1.4.0", None, &["stable"]),
            release("1.5.0", None, &["beta"]),
            release("1.6.0", None, &["stable"]),
            release("2.0.0", Some("1.4.0"), &["stable"]),
        ]
    };
    let policy = ChannelPolicy { yanked: BTreeSet::from([version("1.6.0")]), ..pointing_to("2.0.0") };
    let mut view = view_of(releases(), policy);
    assert_eq!(
        offered(&decide(&view, &TestMachine::default(), at(5))).as_deref(),
        Some("1.4.0"),
        "yanked, and for beta"
    );
    let quarantine = BTreeMap::from([(Digest::of(b"1.4.0"), "it crashed".to_owned())]);
    let failed = decide(&view, &TestMachine { quarantine, ..TestMachine::default() }, at(5));
    assert_eq!(failed.verdict, PlanVerdict::Blocked, "what failed here is no way on");
    view.floors.insert(app(), version("1.5.0"));
    assert_eq!(decide(&view, &TestMachine::default(), at(5)).verdict, PlanVerdict::Blocked, "below the floor");
}

#[test]
fn a_release_yanked_on_another_channel_is_no_stepping_stone() {
    let releases = vec![
        release("1.4.0", None, &["stable"]),
        release("1.5.0", None, &["stable", "beta"]),
        release("2.0.0", Some("1.4.0"), &["stable"]),
    ];
    let mut view = view_of(releases, pointing_to("2.0.0"));
    assert_eq!(offered(&decide(&view, &TestMachine::default(), at(5))).as_deref(), Some("1.5.0"));
    let bad = ChannelPolicy { yanked: BTreeSet::from([version("1.5.0")]), ..pointing_to("1.5.0") };
    view.channels.insert((app(), "beta".parse().expect("a name")), Arc::new(bad));
    assert_eq!(offered(&decide(&view, &TestMachine::default(), at(5))).as_deref(), Some("1.4.0"));
}

#[test]
fn no_node_steps_towards_a_release_before_the_rollout_reaches_it() {
    let releases = vec![release("1.5.0", None, &["stable"]), release("2.0.0", Some("1.5.0"), &["stable"])];
    let view = view_of(releases, staged("2.0.0", "0@now", at(0)));
    assert_eq!(
        decide(&view, &TestMachine::default(), at(5)).blocked_by().map(|gate| gate.name),
        Some(GateName::Rollout)
    );
}

#[test]
fn old_releases_retire_but_for_what_channels_need() {
    let releases = vec![
        release("1.0.0", None, &["stable"]),
        release("1.1.0", None, &["stable"]),
        release("1.2.0", None, &["stable"]),
        release("1.3.0", None, &["beta"]),
        release("2.0.0", Some("1.1.0"), &["stable"]),
        release("2.1.0", Some("2.0.0"), &["stable"]),
        release("2.2.0", None, &["beta"]),
    ];
    let mut view = view_of(releases, pointing_to("2.1.0"));
    let beta: Channel = "beta".parse().expect("a name");
    view.channels.insert((app(), beta.clone()), Arc::new(pointing_to("1.3.0")));
    let versions = |paths: Vec<String>| -> Vec<String> {
        paths.iter().filter_map(|path| path.split('/').nth(2)).map(str::to_owned).collect()
    };
    assert_eq!(versions(retirable(&view, &app(), None, 1)), ["1.0.0", "1.1.0"], "1.2.0 and 2.0.0 are steps");
    assert_eq!(versions(retirable(&view, &app(), None, 6)), ["1.0.0"]);
    assert!(retirable(&view, &app(), None, 7).is_empty());
    // The release that a channel points to stays until the next publication: nodes are still updating to it.
    let next = release("3.0.0", None, &["beta"]);
    assert_eq!(versions(retirable(&view, &app(), Some((&next, &beta)), 1)), ["1.0.0", "1.1.0", "2.2.0"]);
}

proptest! {
    /// For any stepping stones, always taking the newest permitted one reaches the target whenever any path does.
    #[test]
    fn the_newest_stepping_stone_is_never_a_dead_end(
        froms in prop::collection::vec(prop::option::of(0..12_u64), 1..12),
        start in 0..12_u64,
    ) {
        let number = |minor: u64| Version::new(1, minor, 0);
        // Release n needs at least release `from`, which is older than itself.
        let froms: Vec<(u64, Option<u64>)> =
            (0..).zip(froms).map(|(n, from)| (n, from.filter(|from| *from < n))).collect();
        let target = froms.len() as u64 - 1;
        let start = start.min(target);
        let releases = froms
            .iter()
            .map(|(n, from)| {
                let from = from.map(|from| number(from).to_string());
                release(&number(*n).to_string(), from.as_deref(), &["stable"])
            })
            .collect();
        let view = view_of(releases, repository::offering(number(target)));
        // Everything that can be reached by any steps at all.
        let mut reached = BTreeSet::from([start]);
        for _ in 0..froms.len() {
            for (n, from) in &froms {
                if reached.iter().any(|at| at < n && from.is_none_or(|from| *at >= from)) {
                    reached.insert(*n);
                }
            }
        }
        let mut installed = start;
        for _ in 0..=froms.len() {
            let text = number(installed).to_string();
            let decision = decide(&view, &TestMachine { installed: Some(&text), ..TestMachine::default() }, at(5));
            if decision.verdict != PlanVerdict::Install {
                break;
            }
            let next = decision.offered.expect("offered").id.version.minor;
            prop_assert!(next > installed);
            installed = next;
        }
        prop_assert_eq!(installed == target, reached.contains(&target));

        // Retiring all retirable releases leaves every upgrade path open.
        let mut fewer = view;
        let gone = retirable(&fewer, &app(), None, 1);
        fewer.releases.retain(|release| !gone.contains(&release.path));
        let mut installed = start;
        for _ in 0..=froms.len() {
            let text = number(installed).to_string();
            let decision = decide(&fewer, &TestMachine { installed: Some(&text), ..TestMachine::default() }, at(5));
            if decision.verdict != PlanVerdict::Install {
                break;
            }
            installed = decision.offered.expect("offered").id.version.minor;
        }
        prop_assert_eq!(installed == target, reached.contains(&target));
    }

    /// A rollout that has reached a node stays open for it; and a stage opens for its share of nodes.
    #[test]
    fn a_rollout_reaches_nodes_once_and_for_all(node in any::<[u8; 8]>(), percent in 0..=100_u8, later in 0..1_000_i64) {
        let view = view(staged("1.2.0", &format!("{percent}@now,100@+490s"), at(10)));
        let node = TestMachine { id: &node, ..TestMachine::default() };
        let now = decide(&view, &node, at(20));
        let rollout = gate(&now, GateName::Rollout);
        if rollout.open {
            prop_assert_eq!(decide(&view, &node, at(20 + later)).verdict, PlanVerdict::Install);
        } else {
            prop_assert_eq!(rollout.opens_at, Some(at(500)), "it knows when it may change");
            prop_assert!(rollout.reason.to_string().contains("100 %"), "it names the stage: {}", rollout.reason);
        }
        prop_assert_eq!(decide(&view, &node, at(500)).verdict, PlanVerdict::Install);
    }
}

#[test]
fn a_stage_opens_for_its_share_and_for_others_with_every_release() {
    let canaries = |number: &str| -> BTreeSet<u32> {
        let view = view(staged(number, "10@now", at(0)));
        let is_first = |node: &u32| {
            let id = node.to_be_bytes();
            decide(&view, &TestMachine { id: &id, ..TestMachine::default() }, at(5)).verdict == PlanVerdict::Install
        };
        (0..2_000).filter(is_first).collect()
    };
    let one = canaries("1.1.0");
    let two = canaries("1.2.0");
    // Standard deviation 13; five of them.
    assert!((135..265).contains(&one.len()) && (135..265).contains(&two.len()), "{} {}", one.len(), two.len());
    assert!(one.intersection(&two).count() < 60, "about a tenth of a tenth");
}
