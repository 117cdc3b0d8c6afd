//! What a channel says once it points to another release: by a publication, or because an operator says so.

use semver::Version;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold, InvalidSchedule, Rollout, RolloutSchedule};
use updraft_protocol::time::UtcTime;

use super::assign::assigned_at_first;

/// When a channel pauses by itself, unless somebody says otherwise.
pub(super) const DEFAULT_HALT: HaltThreshold = HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: None };

/// A channel that has just been made, and points to nothing yet.
pub fn new_channel(product: &Product, channel: &Channel) -> ChannelPolicy {
    let assigned_to = assigned_at_first(product, channel);
    ChannelPolicy { halt: Some(DEFAULT_HALT), assigned_to, ..ChannelPolicy::default() }
}

/// The stages of a release: its own, or those that the channel keeps for every release.
///
/// # Errors
///
/// If the times of the stages are out of order when resolved at `now`.
pub fn rollout_of(
    policy: &ChannelPolicy,
    own: Option<&RolloutSchedule>,
    now: UtcTime,
) -> Result<Rollout, InvalidSchedule> {
    let Some(schedule) = own.or(policy.plan.as_ref()) else { return Ok(Rollout::full()) };
    let mut rollout = schedule.resolve(now)?;
    // In a pause, the clock of the stages stands. They begin when it ends.
    rollout.shift(UtcTime::from_unix(0), policy.rollout_time(now).seconds_since(now));
    Ok(rollout)
}

/// The last good release once the channel points to a newer one. A release that came during a pause that goes on was
/// installed nowhere, and proves nothing. One that not all machines could install is only good if there is no other.
pub fn way_back(policy: &ChannelPolicy, now: UtcTime) -> Option<&Version> {
    let paused_at = policy.paused_at.filter(|_| policy.paused);
    let was_out = paused_at.is_none_or(|paused_at| policy.since.is_none_or(|since| since < paused_at));
    let is_good = |version: &&Version| was_out && !policy.is_halted && !policy.yanked.contains(*version);
    let last = policy.version.as_ref().filter(is_good);
    let is_full = policy.rollout.is_full_at(policy.rollout_time(now));
    last.filter(|_| is_full).or(policy.previous.as_ref()).or(last)
}

/// Points the channel to another release. What was said about the one before ends with it.
pub fn point_to(policy: &mut ChannelPolicy, version: &Version, rollout: Rollout, now: UtcTime) {
    let way_back = way_back(policy, now).cloned();
    let before = policy.version.replace(version.clone());
    // Nobody knows what was good before an older one.
    policy.previous = way_back.filter(|_| before.as_ref().is_none_or(|before| before < version));
    // Machines that have not gone back yet go to what comes next.
    let is_left = policy.yanked.iter().any(|yanked| yanked > version);
    let may_go_back = |allowed: &Version| allowed == version || (is_left && before.as_ref() == Some(allowed));
    policy.allow_downgrade_to = policy.allow_downgrade_to.take().filter(may_go_back).map(|_| version.clone());
    policy.rollout = rollout;
    policy.since = Some(now);
    policy.resumed_at = None;
    policy.is_halted = false;
    policy.is_urgent = false;
}
