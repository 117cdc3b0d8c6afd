//! The seed's decision whether a machine gets its turn: few enough of its rolling update groups' machines must be
//! unavailable, and the release must not have failed on too many.
//!
//! A machine is unavailable while it holds a turn, is unhealthy, or is down. A seed has only some machines as
//! neighbours. So it takes a machine for down if their session broke off, or if the machine has not been seen since the
//! offer. Every member of a group checks in when it learns of an offer.

use std::collections::BTreeMap;

use semver::Version;
use updraft_protocol::members::TicketRole;
use updraft_protocol::names::Product;
use updraft_protocol::node_status::{Label, Labels};
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{HaltThreshold, Offer, RollingGroup};
use updraft_protocol::units::duration_text;

use super::turns::MISSING_TIMEOUT_S;
use crate::engine::Engine;
use crate::fleet::counters::ChannelKey;
use crate::fleet::machine_status::MachinePresence;
use crate::fleet::registry::is_resident;
use crate::fleet::tally::{is_forgiven, result_of};
use crate::io::{EventKind, NodeRecord, Now};
use crate::metadata::catalog::CatalogView;

/// Time for which a seed caches the survey of a group. A survey scans the whole fleet, and waiting machines request
/// turns all the time.
const SURVEY_TTL_MS: u64 = 2_000;

/// The machines of one group, with regard to one release.
#[derive(Debug, Clone, Default)]
struct GroupSurvey {
    expires_ms: u64,
    /// Numbers of machines on which the release has failed, and on which it has any result.
    failed: u64,
    ended: u64,
    /// Some of the unhealthy machines, and of those that are down: all that can matter for a decision.
    unhealthy: Vec<PeerId>,
    down: Vec<PeerId>,
}

#[derive(Debug, Default)]
pub(super) struct GroupCache {
    /// By the key and value of the group's label, the channel and the version.
    surveys: BTreeMap<(Label, Label, ChannelKey, Version), GroupSurvey>,
    /// The machines that are down and keep others waiting, each with the time at which that is an alarm; `None` after
    /// the alarm.
    awaited: BTreeMap<PeerId, Option<u64>>,
}

/// Whether `offer` has failed on a machine; `None` if it has no result that counts.
fn has_failed(node: &NodeRecord, followed: &ChannelKey, offer: &Offer) -> Option<bool> {
    let result = result_of(node.product(followed)?, offer)?;
    (!result.has_failed || !is_forgiven(offer, result.at)).then_some(result.has_failed)
}

/// Whether a machine can keep the rolling update of `product` waiting. Any machine can give itself a group's label.
fn has_say(node: &NodeRecord, product: &Product) -> bool {
    node.role() == TicketRole::Machine && node.claims.as_ref().is_none_or(|claims| claims.covers(product))
}

/// The rolling update groups that a machine with `labels` belongs to.
pub(super) fn groups<'a>(view: &'a CatalogView, labels: &'a Labels) -> impl Iterator<Item = &'a RollingGroup> {
    view.channels.values().flat_map(|policy| &policy.turns).filter(move |group| group.covers(labels))
}

impl Engine {
    /// Succeeds if the machine `peer` may be granted a turn now. Otherwise the error is the reason for the denial.
    pub(super) fn check_turn(
        &mut self,
        peer: &PeerId,
        followed: &ChannelKey,
        version: &Version,
        now: Now,
    ) -> Result<(), String> {
        if !self.startup_sync.is_done() {
            return Err("the seed has just started".to_owned());
        }
        let known = self.catalog.view().cloned().zip(self.labels_of(peer).cloned());
        let Some((view, labels)) = known.filter(|(view, labels)| groups(view, labels).next().is_some()) else {
            return Err("the seed does not know the group of this machine yet".to_owned());
        };
        let policy = view.channels.get(followed);
        let offer = policy.and_then(|policy| policy.offer(version));
        let node = self.fleet().get(peer);
        let name = format!("{}:{}", followed.0, followed.1);
        let runs = node.and_then(|node| node.product(followed)).map(|record| record.runs.as_ref());
        if runs == Some(None) {
            // A first install disturbs nothing. Only machines with 0.1.0 request a turn for it.
            return Ok(());
        }
        let is_recalled = policy.zip(runs.flatten()).is_some_and(|(policy, runs)| policy.recalled.contains(runs));
        if policy.is_some_and(|policy| policy.pause.is_some()) && !is_recalled {
            return Err(format!("{name} is paused"));
        }
        // The machine's metadata may be older than the seed's. A removal names the version that runs.
        let is_withdrawn = policy.is_some_and(|policy| policy.is_halted(version) || policy.yanked.contains(version));
        if is_withdrawn && runs != Some(Some(version)) {
            return Err(format!("{name} does not offer {version} any more"));
        }
        // The release may not have been the cause, so a machine on which it failed may retry.
        let is_retry = node.zip(offer).is_some_and(|(node, offer)| has_failed(node, followed, offer) == Some(true));
        let halt = if !is_retry && !is_recalled { policy.and_then(|policy| policy.halt) } else { None };
        for group in groups(&view, &labels) {
            let mut survey = self.survey(group, followed, version, offer, now);
            if is_recalled {
                survey.down.clear();
            }
            // No minimum number of reports applies, because the machines install one after another.
            let GroupSurvey { failed, ended, .. } = survey;
            if halt.is_some_and(|halt| HaltThreshold { min_reports: 1, ..halt }.is_reached(failed, ended)) {
                return Err(format!(
                    "halted: {} {version} failed on {failed} of {ended} machines with {}={}; publish a fix, or if only a machine is at fault, run `updraft channel resume {name} {version}`",
                    followed.0, group.key, group.value
                ));
            }
            self.check_capacity((peer, &followed.0), group, &survey, is_recalled, now)?;
        }
        Ok(())
    }

    pub(super) fn labels_of(&self, peer: &PeerId) -> Option<&Labels> {
        if *peer == self.config.me {
            return Some(&self.config.settings.labels);
        }
        self.fleet().get(peer).map(|node| &node.status.labels)
    }

    /// Whether a machine is this node, or has a session with it.
    pub(crate) fn is_connected(&self, peer: &PeerId) -> bool {
        *peer == self.config.me || self.peers.is_ready(peer)
    }

    fn survey(
        &mut self,
        group: &RollingGroup,
        followed: &ChannelKey,
        version: &Version,
        offer: Option<&Offer>,
        now: Now,
    ) -> GroupSurvey {
        let key = (group.key.clone(), group.value.clone(), followed.clone(), version.clone());
        self.turns.groups.surveys.retain(|_, survey| now.mono_ms < survey.expires_ms);
        if let Some(survey) = self.turns.groups.surveys.get(&key) {
            return survey.clone();
        }
        let mut survey = GroupSurvey { expires_ms: now.mono_ms + SURVEY_TTL_MS, ..GroupSurvey::default() };
        for (peer, node) in
            self.fleet().iter().filter(|(_, node)| group.covers(&node.status.labels) && has_say(node, &followed.0))
        {
            if let Some(has_failed) = offer.and_then(|offer| has_failed(node, followed, offer)) {
                survey.failed += u64::from(has_failed);
                survey.ended += 1;
            }
            let is_unseen = offer.is_some_and(|offer| node.last_seen < offer.since && node.product(followed).is_some());
            let list = match self.presence(peer, node, now.wall) {
                _ if node.is_excused => continue,
                // An autoscaling group replaces a machine that is down.
                MachinePresence::Away if (node.is_lost || is_unseen) && is_resident(node) => &mut survey.down,
                MachinePresence::Away if node.is_lost => continue,
                MachinePresence::Away | MachinePresence::Connected if node.is_unhealthy() => &mut survey.unhealthy,
                _ => continue,
            };
            if list.len() <= group.at_once as usize {
                list.push(peer.clone());
            }
        }
        self.turns.groups.surveys.insert(key, survey.clone());
        survey
    }

    /// Succeeds if fewer other machines of a group are unavailable than its limit, so that `requester` may install. A
    /// rollback does not wait for a disconnected machine, which may have been terminated.
    fn check_capacity(
        &mut self,
        (requester, product): (&PeerId, &Product),
        group: &RollingGroup,
        survey: &GroupSurvey,
        is_rollback: bool,
        now: Now,
    ) -> Result<(), String> {
        let holders = self.turns.granted.iter().filter(|(peer, turn)| {
            (!is_rollback || self.is_connected(peer))
                && self.fleet().get(peer).is_none_or(|node| has_say(node, product))
                && (group.covers(&turn.labels) || self.labels_of(peer).is_some_and(|labels| group.covers(labels)))
        });
        let mut unavailable: Vec<&PeerId> =
            survey.down.iter().chain(&survey.unhealthy).chain(holders.map(|(peer, _)| peer)).collect();
        // The denial names a machine that needs an operator, if there is one.
        unavailable.sort_by_key(|peer| (self.is_connected(peer), self.turns.is_granted(peer), *peer));
        unavailable.dedup();
        unavailable.retain(|peer| *peer != requester);
        let Some(&first) = unavailable.first() else {
            return Ok(());
        };
        if unavailable.len() < group.at_once as usize {
            return Ok(());
        }
        let name = self.machine_name(first);
        let turn = self.turns.granted.get(first);
        let advice = format!("; `updraft fleet end-turn {}` at the seed lets others go on", first.short());
        let more = if unavailable.len() > 1 { " and others" } else { "" };
        let state = match turn.map(|turn| format!("{name} ({} {}, since {})", turn.product, turn.version, turn.since)) {
            Some(holder) if self.is_connected(first) => format!("it is the turn of {holder}{more}"),
            Some(holder) => format!("it is the turn of {holder}{more}, which is not connected{advice}"),
            None if survey.down.contains(first) => format!("{name} is down{advice}"),
            None => format!("{name} is unhealthy{advice}"),
        };
        let reason =
            format!("machines with {}={} install {} at a time, and {state}", group.key, group.value, group.at_once);
        if turn.is_none() && survey.down.contains(first) {
            self.await_machine(&first.clone(), &reason, now);
        }
        Err(reason)
    }

    /// Raises one alarm for a machine that is down and has kept a rolling update waiting for long.
    fn await_machine(&mut self, peer: &PeerId, reason: &str, now: Now) {
        let due_ms = now.mono_ms + u64::from(MISSING_TIMEOUT_S) * 1_000;
        let alarm_ms = self.turns.groups.awaited.entry(peer.clone()).or_insert(Some(due_ms));
        if alarm_ms.take_if(|alarm_ms| *alarm_ms <= now.mono_ms).is_some() {
            let text = format!("a rolling update has waited for {}: {reason}", duration_text(MISSING_TIMEOUT_S.into()));
            self.emit(EventKind::MachinesGone, Some(peer), text);
        }
    }

    /// Drops the cached state of the groups that `peer` belongs to, because its record has changed.
    pub(super) fn invalidate_groups(&mut self, peer: &PeerId) {
        self.turns.groups.awaited.remove(peer);
        if let Some(node) = self.fleet.registry.nodes().get(peer) {
            self.turns.groups.surveys.retain(|(key, value, ..), _| node.status.labels.get(key) != Some(value));
        }
    }
}
