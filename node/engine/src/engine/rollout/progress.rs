//! Drives a seed's rollouts: has the controller's conclusions signed, and raises an alarm for a stage that stalls.

use std::collections::BTreeMap;

use semver::Version;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

use super::fleet::truncated_list;
use crate::engine::Engine;
use crate::engine::trust::signing::SigningReadiness;
use crate::fleet::controller::{self, MIN_SOAK_TIME_S, OfferCondition, OfferResults};
use crate::fleet::counters::ChannelKey;
use crate::fleet::tally::{ChannelFollower, MachineProgress, OfferShare};
use crate::io::{Effect, EventKind, NodeEvent, Now, RolloutProgress};
use crate::publish::policy::target_text;

/// Initial backoff before progress that was not signed is requested again. It doubles each time, so that a locked key
/// does not fill the log.
const SIGNING_BACKOFF_MS: u64 = 60_000;
const MAX_SIGNING_BACKOFF_MS: u64 = 6 * 3_600_000;
/// Time that machines have to connect to a seed that has started, before a first stage is widened past them.
const RECONNECT_GRACE_MS: u64 = 30_000;

/// Progress whose signature was requested.
#[derive(Debug)]
struct RequestedProgress {
    progress: RolloutProgress,
    retry_at_ms: u64,
    backoff_ms: u64,
}

/// A stage that waits for a result.
#[derive(Debug)]
struct WaitingStage {
    since: UtcTime,
    has_alarmed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct RolloutTracker {
    requested: BTreeMap<ChannelKey, RequestedProgress>,
    /// The waiting stages by channel, version, and the time at which the stage opened.
    waiting: BTreeMap<(ChannelKey, Version, UtcTime), WaitingStage>,
}

impl Engine {
    /// The machines that follow a channel, each with its share in the offer with this `index`.
    fn shares<'a>(
        &'a self,
        followed: &'a ChannelKey,
        index: usize,
        now: Now,
    ) -> impl Iterator<Item = (ChannelFollower<'a>, OfferShare)> {
        let rules = self.fleet_counters().channels.get(followed).and_then(|count| count.rules.as_ref());
        self.fleet().iter().filter_map(move |(peer, node)| {
            let presence = self.presence(peer, node, now.wall);
            let machine = ChannelFollower { peer, node, followed, presence, listening_since: None };
            Some((machine, rules?.share(index, machine, now.wall)?))
        })
    }

    /// The next policy of a channel as of the last [`Engine::count_machines`]; `None` if the results change nothing, or
    /// this node is no seed.
    pub fn rollout_progress(&self, followed: &ChannelKey, now: Now) -> Option<RolloutProgress> {
        if !self.config.is_seed {
            return None;
        }
        let count = self.fleet_counters().channels.get(followed)?;
        let rules = count.rules.as_ref()?;
        let lowest_percentile = |index, must_be_connected: bool| {
            if must_be_connected && now.mono_ms.saturating_sub(self.jumped_ms) < RECONNECT_GRACE_MS {
                return None;
            }
            let candidates =
                self.shares(followed, index, now).filter(|(_, share)| share.is_connected || !must_be_connected);
            // The first of many new machines would widen the stage far more than the others need.
            let is_settled = |(machine, _): &(ChannelFollower<'_>, _)| {
                let known_s = u64::try_from(now.wall.seconds_since(machine.node.first_seen)).unwrap_or(0);
                machine.node.first_seen <= rules.policy.offers[index].since || known_s >= RECONNECT_GRACE_MS / 1_000
            };
            candidates.filter(is_settled).filter_map(|(machine, _)| rules.percentile(index, machine)).min()
        };
        controller::progress(count, lowest_percentile, now.wall)
    }

    /// Requests the signature of each channel's progress.
    pub(crate) fn drive_rollouts(&mut self, now: Now) {
        let channels: Vec<ChannelKey> =
            self.fleet_counters().channels.keys().map(|key| ChannelKey::clone(key)).collect();
        self.check_stalls(&channels, now);
        let may_sign = self.signing(now) == SigningReadiness::Ready;
        for followed in channels {
            let progress = self.rollout_progress(&followed, now);
            // A signature may wait for the bucket, even if the last request to it succeeded.
            self.update_brake(&followed, if self.config.has_bucket { progress.as_ref() } else { None }, now);
            if !may_sign {
                continue;
            }
            let before = self.rollouts.requested.remove(&followed);
            let Some(progress) = self.brake_progress(&followed).or(progress) else { continue };
            // A new halt or pause does not wait for the backoff of something else.
            let is_repeated = |before: &RequestedProgress| {
                before.progress.basis == progress.basis
                    && before.progress.next.pause == progress.next.pause
                    && before.progress.halted().eq(progress.halted())
            };
            let backoff_ms = match before.filter(is_repeated) {
                Some(before) if now.mono_ms < before.retry_at_ms => {
                    self.rollouts.requested.insert(followed, before);
                    continue;
                }
                Some(before) => (2 * before.backoff_ms).min(MAX_SIGNING_BACKOFF_MS),
                None => SIGNING_BACKOFF_MS,
            };
            let (product, channel) = followed.clone();
            self.push(Effect::Progress { product, channel, progress: Box::new(progress.clone()) });
            let requested = RequestedProgress { progress, retry_at_ms: now.mono_ms + backoff_ms, backoff_ms };
            self.rollouts.requested.insert(followed, requested);
        }
    }

    /// Raises one alarm for each stage that keeps the next one closed for longer than its soak time.
    fn check_stalls(&mut self, channels: &[ChannelKey], now: Now) {
        let mut before = std::mem::take(&mut self.rollouts.waiting);
        let mut alarms = Vec::new();
        let mut waiting = BTreeMap::new();
        for followed in channels {
            for (index, results) in self.fleet_counters().results(followed, now.wall).enumerate() {
                let Some(timeout_s) = stall_timeout_s(&results) else { continue };
                let key = (followed.clone(), results.offer.version.clone(), results.offer.opened_at);
                let mut stage = before.remove(&key).unwrap_or(WaitingStage { since: key.2, has_alarmed: false });
                let count = |progress| results.in_stage(|share| share.progress == progress);
                if count(MachineProgress::Deferred) > 0 && count(MachineProgress::Awaited) == 0 {
                    stage.since = now.wall;
                }
                if !stage.has_alarmed
                    && u64::try_from(now.wall.seconds_since(stage.since)).is_ok_and(|s| s >= timeout_s)
                {
                    stage.has_alarmed = true;
                    alarms.push(self.stall_alarm(followed, index, &results, timeout_s, now));
                }
                waiting.insert(key, stage);
            }
        }
        self.rollouts.waiting = waiting;
        self.effects.extend(alarms.into_iter().map(Effect::Event));
    }

    fn stall_alarm(
        &self,
        followed: &ChannelKey,
        index: usize,
        results: &OfferResults<'_>,
        timeout_s: u64,
        now: Now,
    ) -> NodeEvent {
        let (product, channel) = followed;
        let version = &results.offer.version;
        let open = results.open();
        let awaited = self
            .shares(followed, index, now)
            .filter(|(_, share)| share.is_reached(open) && !share.progress.has_ended());
        let names: Vec<String> = awaited.map(|(machine, _)| self.machine_name(machine.peer)).collect();
        let problem = match results.condition() {
            OfferCondition::NoCanary => format!("has no machine ({})", target_text(&results.offer.stages[0].to)),
            _ => format!(
                "has not passed for {}, and waits for {}",
                duration_text(timeout_s),
                truncated_list(names.into_iter())
            ),
        };
        let text = format!(
            "{product}:{channel}: stage {open} of {version} {problem}; `updraft channel advance {product}:{channel} {version}` opens the next stage anyway"
        );
        NodeEvent {
            kind: EventKind::Alarm,
            product: Some(product.clone()),
            version: Some(version.clone()),
            peer: None,
            text,
        }
    }
}

/// Seconds after which the last open stage of an offer has stalled; `None` if no stage waits for its result.
fn stall_timeout_s(results: &OfferResults<'_>) -> Option<u64> {
    let next = results.offer.stages.get(results.open())?;
    let is_newest = results.policy.newest_version() == Some(&results.offer.version);
    match results.condition() {
        // The canaries of an older offer may have a newer release.
        OfferCondition::NoCanary if !is_newest => None,
        OfferCondition::NoCanary if results.offer.stages[0].to.selector().is_some() => Some(0),
        OfferCondition::NoCanary | OfferCondition::AwaitsSuccess | OfferCondition::Failing => {
            Some(next.delay_s.max(MIN_SOAK_TIME_S))
        }
        _ => None,
    }
}
