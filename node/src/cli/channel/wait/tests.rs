use serde_json::json;
use updraft_engine::fleet::rollout_summary::{RolloutSummary, StageCounts};
use updraft_engine::fleet::tally::InstallTally;
use updraft_engine::publish::policy::add_offer;
use updraft_protocol::legacy::ReleasePointer;
use updraft_protocol::rollout::{ChannelPause, ChannelPolicy};
use updraft_protocol::time::UtcTime;

use super::WaitResult::{Failed, Paused, Replaced, Succeeded};
use super::*;
use crate::cli::output::capture;

const VERSION: Version = Version::new(1, 1, 0);
const NOW: UtcTime = UtcTime::EPOCH;

/// A channel that offers `VERSION` in these stages, after `edit`.
fn channel(stages: &str, edit: impl FnOnce(&mut ChannelPolicy)) -> ChannelRow {
    let mut policy = ChannelPolicy { has_reports: true, ..ChannelPolicy::default() };
    add_offer(&mut policy, &VERSION, Some(&stages.parse().expect("stages")), NOW).expect("in order");
    edit(&mut policy);
    ChannelRow {
        product: "app".parse().expect("a name"),
        channel: Channel::stable(),
        pointer: ReleasePointer::default(),
        rollout_percent: 100,
        floor: None,
        outcomes: Some(InstallTally::default()),
        progress: Some(RolloutSummary::new(&policy, None, true, NOW)),
        policy,
    }
}

fn of_ten(row: &ChannelRow, succeeded: u64, failed: u64, percent: u8) -> Option<WaitResult> {
    verdict(row, &VERSION, RolloutCounts { reached: 10, succeeded, failed, later: 0 }, percent)
}

#[test]
fn the_wait_ends_once_the_percentage_is_reached_or_out_of_reach() {
    let row = channel("100@now", |_| {});
    for (succeeded, failed, percent, expected) in [
        (9, 0, 100, None),
        (10, 0, 100, Some(Succeeded)),
        (0, 1, 100, Some(Failed)),
        (8, 1, 90, None),
        (9, 1, 90, Some(Succeeded)),
        (8, 2, 90, Some(Failed)),
    ] {
        assert_eq!(of_ten(&row, succeeded, failed, percent), expected, "{succeeded} {failed} {percent}");
    }
    assert_eq!(verdict(&row, &VERSION, RolloutCounts::default(), 100), None, "no machine is no success");
}

#[test]
fn only_a_stage_without_soak_time_is_waited_for() {
    assert_eq!(of_ten(&channel("ring=lab@now,100@+1d", |_| {}), 10, 0, 100), Some(Succeeded));
    assert_eq!(of_ten(&channel("ring=lab@now,100@now", |_| {}), 10, 0, 100), None);
}

#[test]
fn a_rollout_that_was_stopped_ends_the_wait() {
    let stopped = |edit: fn(&mut ChannelPolicy)| of_ten(&channel("100@now", edit), 3, 0, 100);
    assert_eq!(stopped(|policy| policy.pause = Some(ChannelPause { since: NOW, reason: None })), Some(Paused));
    assert_eq!(stopped(|policy| policy.offers[0].halt_reason = Some(String::new())), Some(Failed));
    assert_eq!(stopped(|policy| policy.yanked = [VERSION].into()), Some(Replaced));
    assert_eq!(stopped(|policy| add_offer(policy, &Version::new(2, 0, 0), None, NOW).expect("added")), Some(Replaced));
}

#[test]
fn a_newer_release_ends_the_wait_only_if_it_leaves_no_machine() {
    let stages = "ring=lab@now,100@+1d".parse().expect("stages");
    let row =
        channel("100@now", |policy| add_offer(policy, &Version::new(2, 0, 0), Some(&stages), NOW).expect("added"));
    assert_eq!(of_ten(&row, 3, 0, 100), None);
    assert_eq!(verdict(&row, &VERSION, RolloutCounts::default(), 100), Some(Replaced));
}

#[test]
fn the_wait_goes_on_until_the_approval_is_refused() {
    let next = Version::new(2, 0, 0);
    let none = RolloutCounts::default();
    let mut row = channel("100@now", |policy| policy.published_by = [(next.clone(), [].into())].into());
    assert_eq!(verdict(&row, &next, none, 100), None);
    row.policy.yanked.insert(next.clone());
    assert_eq!(verdict(&row, &next, none, 100), Some(Replaced));
}

#[test]
fn a_failure_of_the_release_before_does_not_count() {
    let machine = |version: &str| {
        let results = [json!({"version": version, "number": 1, "has_failed": true})];
        let machine = json!({"product": "app", "channel": "stable", "state": "failed", "results": results});
        serde_json::from_value::<FleetProduct>(machine).expect("a machine")
    };
    let mut counts = RolloutCounts::default();
    counts.add(&machine("1.0.0"), &VERSION);
    assert_eq!(counts, RolloutCounts { reached: 1, ..RolloutCounts::default() });
    counts.add(&machine("1.1.0"), &VERSION);
    assert_eq!(counts, RolloutCounts { reached: 2, failed: 1, ..RolloutCounts::default() });
}

#[test]
fn the_wait_outlasts_a_restart_of_the_seed() {
    let response = |succeeded| {
        let mut row = channel("100@now", |_| {});
        let counts = StageCounts { machines: 1, succeeded, failed: 0, installing: 0 };
        row.progress.as_mut().expect("set above").offers[0].stages[0].counts = Some(counts);
        Ok(json!(ChannelsView { schema: Schema, channels: vec![row] }))
    };
    let gone = || Err(CommandError::new(ExitCode::NodeUnreachable, "gone"));
    let target = parse_spec("app").expect("a product");
    let args = WaitArgs { target, version: VERSION, label: None, percent: 100, timeout_s: 600 };
    let end = |responses: Vec<_>| {
        let mut responses = responses.into_iter();
        let end = follow(&args, &mut |_| responses.next().expect("no further poll"), &mut capture::output(false).0);
        end.unwrap_or_else(|error| error.exit_code())
    };
    assert_eq!(end(vec![response(0), gone(), response(1)]), ExitCode::Ok);
    assert_eq!(end(vec![gone()]), ExitCode::NodeUnreachable, "a seed that never ran");
}
