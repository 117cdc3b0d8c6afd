//! Which release a node should run, and whether it may install it now.
//!
//! A gate is a condition on an install. A closed gate is a value with a reason and the time at which it may open,
//! not an error. `GET /update` uses the same gates.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, Offer, PERCENTILE_STEPS, RolloutOpening, percentile_of};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{Freshness, RoleName};
use updraft_protocol::units::duration_text;

pub use self::machine::{Asked, NotYet};
use self::machine::{asked_gates, goes_back, machine_gates};
pub use self::name::{GateName, OpenedBy};
use super::maintenance::OwnWindows;
use super::{Holds, Retry};
use crate::metadata::catalog::CatalogView;
use crate::metadata::clock::expiry_advice;

mod machine;
mod name;

/// Most seconds that a head may be old during a rollout, and for the answer that there is nothing newer. So a pause or a
/// release can be hidden from those who ask for at most this long.
pub(crate) const ROLLOUT_HEAD_AGE_S: i64 = 24 * 3600;

/// One gate's verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gate {
    pub name: GateName,
    /// Whether it lets the release through.
    pub open: bool,
    pub reason: String,
    pub opens_at: Option<UtcTime>,
}

/// What a subscriber is and has.
#[derive(Debug, Clone)]
pub struct Facts<'a> {
    pub product: &'a Product,
    pub channel: &'a Channel,
    /// What the node runs on.
    pub platform: &'a Platform,
    pub installed: Option<&'a Version>,
    /// Decides when the node's turn in a rollout comes; `None` is last.
    pub node_id: Option<&'a [u8]>,
    /// Can bring that turn forward.
    pub labels: &'a Labels,
    /// Artifacts that failed here, what they did, and when they are tried again.
    pub quarantine: Option<(&'a BTreeMap<Digest, String>, UtcTime)>,
    /// The artifact for which an operator does not wait for the rollout.
    pub skip_rollout: Option<&'a Digest>,
    /// What an operator keeps from being installed.
    pub holds: Option<&'a Holds>,
    /// What could not be installed a moment ago, and when it is tried again.
    pub put_off: Vec<(&'a Retry, UtcTime)>,
    /// When the node may install; `None` if nothing is installed on it.
    pub window: Option<&'a OwnWindows>,
    /// `None` while nothing is unpacked.
    pub asked: Option<&'a Asked>,
}

/// What the gates add up to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The release that the channel offers to this node, whether or not it may be installed now.
    pub offered: Option<Arc<Release>>,
    /// Every gate, in the order of [`GateName::ALL`], whatever the verdict is.
    pub gates: Vec<Gate>,
    pub verdict: Verdict,
}

/// What follows from the gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing newer is offered.
    UpToDate,
    Install,
    /// Something is offered and a gate is closed.
    Blocked,
    /// Nothing is offered.
    Nothing,
}

impl Decision {
    /// The closed gate that opens last: the first that a person must open, or else the one with the latest time.
    pub fn blocked_by(&self) -> Option<&Gate> {
        let is_waiting = |gate: &Gate| gate.name.opened_by(gate.opens_at) == OpenedBy::Time;
        let closed = self.gates.iter().filter(|gate| !gate.open);
        closed.min_by_key(|gate| is_waiting(gate).then_some(Reverse(gate.opens_at)))
    }

    /// Whether only the hour, or somebody who was asked, keeps this from being installed. What is unpacked stays for that.
    pub fn waits_for_its_moment(&self) -> bool {
        self.waits_only_for(&[GateName::Window, GateName::Consent, GateName::Turn])
    }

    /// Whether a gate is known to be open.
    pub(crate) fn is_open(&self, name: GateName) -> bool {
        self.gates.iter().any(|gate| gate.name == name && gate.open)
    }

    fn waits_only_for(&self, names: &[GateName]) -> bool {
        self.verdict == Verdict::Blocked && self.gates.iter().all(|gate| gate.open || names.contains(&gate.name))
    }

    /// Whether the release may be downloaded before it may be installed: only the time is still to come, or a place on
    /// this machine. Not during a rollout, which may be stopped.
    pub fn may_fetch_ahead(&self) -> bool {
        use GateName::{Clock, Freshness, Machine, Rollout, Window};
        // By a wrong clock, nobody can tell which of the others are open.
        let names: &[GateName] =
            if self.is_closed(&[Clock]) { &[Clock, Rollout, Freshness, Window] } else { &[Machine, Window] };
        self.waits_only_for(names)
    }

    /// Whether one of these gates is closed.
    fn is_closed(&self, names: &[GateName]) -> bool {
        self.gates.iter().any(|gate| !gate.open && names.contains(&gate.name))
    }

    fn gate(&mut self, name: GateName, open: bool, reason: String, opens_at: Option<UtcTime>) -> bool {
        self.gates.push(Gate { name, open, reason, opens_at });
        open
    }
}

/// Decides for one subscriber.
pub fn plan(view: &CatalogView, facts: &Facts<'_>, now: UtcTime) -> Decision {
    use GateName::{Floor, Halt, Hold, MinFrom, Pause, Platform, Quarantine, Rollout, Yank};
    let policy = view.channels.get(&(facts.product.clone(), facts.channel.clone())).map(AsRef::as_ref);
    let Some(policy) = policy else { return judge(view, None, facts, now) };
    let mut newest = None;
    for end in (1..=policy.offers.len()).rev() {
        let policy = ChannelPolicy { offers: policy.offers[..end].to_vec(), ..policy.clone() };
        let decision = judge(view, Some(&policy), facts, now);
        let is_usable = !decision.is_closed(&[Platform, MinFrom, Floor, Yank, Quarantine, Hold, Halt, Pause, Rollout]);
        if is_usable && decision.verdict != Verdict::UpToDate {
            return decision;
        }
        newest.get_or_insert(decision);
    }
    newest.unwrap_or_else(|| judge(view, Some(policy), facts, now))
}

fn head(policy: &ChannelPolicy) -> &Offer {
    &policy.offers[policy.offers.len() - 1]
}

/// Decides by what a channel says; none: there is no such channel.
fn judge(view: &CatalogView, policy: Option<&ChannelPolicy>, facts: &Facts<'_>, now: UtcTime) -> Decision {
    let mut decision = Decision { offered: None, gates: Vec::new(), verdict: Verdict::Nothing };
    if view.trusted.timestamp().is_none() {
        for name in GateName::ALL {
            let (open, reason) = match name {
                GateName::Freshness => (false, missing_metadata(view, now)),
                _ => (true, "the signed metadata is not here yet".to_owned()),
            };
            decision.gate(name, open, reason, None);
        }
        return decision;
    }
    let Some((policy, release)) = target(&mut decision, view, policy, facts) else {
        let looked_at = decision.gates.len();
        for name in GateName::ALL.into_iter().skip(looked_at) {
            decision.gate(name, true, "nothing is offered that it could keep back".to_owned(), None);
        }
        return decision;
    };
    let version = &release.id.version;
    if facts.installed == Some(version) {
        decision.gate(GateName::Version, true, format!("{version} is installed"), None);
        decision.gate(GateName::MinFrom, true, format!("{version} is installed"), None);
        remaining_gates(&mut decision, view, policy, facts, &Step { target: &release, next: &release }, now);
        decision.verdict = Verdict::UpToDate;
        decision.offered = Some(release);
        return decision;
    }
    let goes_there = version_gate(&mut decision, policy, facts, version);
    let next = step(&mut decision, view, facts, &release);
    remaining_gates(&mut decision, view, policy, facts, &Step { target: &release, next: &next }, now);
    decision.verdict = match decision.blocked_by() {
        _ if !goes_there => Verdict::UpToDate,
        None => Verdict::Install,
        Some(_) => Verdict::Blocked,
    };
    decision.offered = Some(next).filter(|_| goes_there);
    decision
}

/// Why a node that has just joined knows no release.
fn missing_metadata(view: &CatalogView, now: UtcTime) -> String {
    match view.expiry_note(now) {
        Some(found) => format!("{found}; {}", expiry_advice(now)),
        None => "the signed metadata is not here yet: no peer has sent any".to_owned(),
    }
}

/// The release that the channel offers to this node, and the policy that does.
fn target<'a>(
    decision: &mut Decision,
    view: &CatalogView,
    policy: Option<&'a ChannelPolicy>,
    facts: &Facts<'_>,
) -> Option<(&'a ChannelPolicy, Arc<Release>)> {
    let (product, channel) = (facts.product, facts.channel);
    let Some(policy) = policy else {
        let reason = format!("the repository has no channel '{channel}' for {product}");
        decision.gate(GateName::Channel, false, reason, None);
        return None;
    };
    let Some(wanted) = policy.newest_version() else {
        decision.gate(GateName::Channel, false, format!("channel '{channel}' names no release yet"), None);
        return None;
    };
    decision.gate(GateName::Channel, true, format!("channel '{channel}' is at {wanted}"), None);
    let Some(release) = view.release(product, wanted, facts.platform).cloned() else {
        let reason = match view.trusted.signers(&RoleName::releases(product)) {
            Some(_) => format!("{product} {wanted} has no build for {}", facts.platform),
            None => format!("{product} was removed from the repository"),
        };
        decision.gate(GateName::Platform, false, reason, None);
        return None;
    };
    if !release.channels.contains(channel) {
        let reason = format!("the publisher did not permit {product} {wanted} on channel '{channel}'");
        decision.gate(GateName::Platform, false, reason, None);
        return None;
    }
    decision.gate(GateName::Platform, true, format!("a build for {} exists", release.id.platform), None);
    Some((policy, release))
}

fn version_gate(decision: &mut Decision, policy: &ChannelPolicy, facts: &Facts<'_>, wanted: &Version) -> bool {
    let Some(installed) = facts.installed else {
        return decision.gate(GateName::Version, true, "nothing is installed yet".to_owned(), None);
    };
    if wanted > installed {
        return decision.gate(GateName::Version, true, format!("{wanted} is newer than {installed}"), None);
    }
    let allowed = head(policy).allows_downgrade || policy.recalled.contains(installed);
    let reason = if allowed {
        format!("the channel allows the downgrade from {installed} to {wanted}")
    } else {
        format!("{wanted} is older than {installed}, and the channel does not allow that downgrade")
    };
    decision.gate(GateName::Version, allowed, reason, None)
}

/// What the channel points to, and what is installed on the way there.
struct Step<'a> {
    target: &'a Release,
    /// The target itself, or a release that leads to it.
    next: &'a Release,
}

/// The release to install now: `target` if the installed version may step to it, else the newest that it may step to.
/// Every newer version may step to at least as much, so the newest is never a dead end.
fn step(decision: &mut Decision, view: &CatalogView, facts: &Facts<'_>, target: &Arc<Release>) -> Arc<Release> {
    let version = &target.id.version;
    let (Some(min_from), Some(installed)) = (&target.min_from, facts.installed) else {
        decision.gate(GateName::MinFrom, true, format!("{version} installs over anything"), None);
        return target.clone();
    };
    if installed >= min_from {
        let reason = format!("{version} installs over {min_from} or newer");
        decision.gate(GateName::MinFrom, true, reason, None);
        return target.clone();
    }
    let floor = view.floors.get(facts.product);
    // A version that is yanked on another channel is not used as a step on this one.
    let is_yanked =
        |version: &Version| view.channels_of(facts.product).any(|(_, policy)| policy.yanked.contains(version));
    let leads_on = |release: &&Arc<Release>| {
        let version = &release.id.version;
        release.channels.contains(facts.channel)
            && release.min_from.as_ref().is_none_or(|from| installed >= from)
            && floor.is_none_or(|floor| version >= floor)
            && !is_yanked(version)
            && !facts.quarantine.is_some_and(|(set, _)| set.contains_key(&release.artifact))
    };
    let is_between = |release: &&Arc<Release>| release.id.version > *installed && release.id.version < *version;
    let between = view.releases_of(facts.product).iter().rev().filter(is_between);
    // Of several builds of a version, only the one that this node would take.
    let release_between = between
        .filter(leads_on)
        .find_map(|release| view.release(facts.product, &release.id.version, facts.platform).filter(leads_on));
    let reason = match release_between {
        Some(release_between) => {
            format!("{version} installs over {min_from} or newer; {} comes first", release_between.id.version)
        }
        None => format!("{version} installs over {min_from} or newer, and nothing here leads there from {installed}"),
    };
    decision.gate(GateName::MinFrom, release_between.is_some(), reason, None);
    release_between.unwrap_or(target).clone()
}

fn remaining_gates(
    decision: &mut Decision,
    view: &CatalogView,
    policy: &ChannelPolicy,
    facts: &Facts<'_>,
    step: &Step<'_>,
    now: UtcTime,
) {
    let version = &step.target.id.version;
    let floor = view.floors.get(facts.product);
    let reason =
        floor.map_or_else(|| "no security floor is set".to_owned(), |floor| format!("the security floor is {floor}"));
    decision.gate(GateName::Floor, floor.is_none_or(|floor| version >= floor), reason, None);
    let yanked = policy.yanked.contains(version);
    let reason = if yanked { format!("{version} was yanked") } else { "not yanked".to_owned() };
    decision.gate(GateName::Yank, !yanked, reason, None);
    // Before the pause: a machine that failed stays behind when the channel goes on.
    machine_gates(decision, facts, step);
    let halt = head(policy).halt_reason.as_ref();
    decision.gate(
        GateName::Halt,
        halt.is_none(),
        halt.map_or("not halted".to_owned(), |why| format!("halted: {why}")),
        None,
    );
    let needs_one =
        facts.window.is_some() && facts.installed.is_none_or(|installed| policy.recalled.contains(installed));
    let is_paused = policy.pause.is_some() && !(needs_one && policy.is_good(head(policy), now));
    let reason = match (policy.pause.as_ref().and_then(|pause| pause.reason.as_ref()), is_paused) {
        (_, false) => "not paused".to_owned(),
        (None, true) => "the channel is paused".to_owned(),
        (Some(why), true) => format!("the channel is paused: {why}"),
    };
    decision.gate(GateName::Pause, !is_paused, reason, None);
    // Before the gates that ask what time it is.
    let clock = view.clock.check(now);
    decision.gate(GateName::Clock, clock.is_trusted(), clock.reason(now), None);
    rollout_gate(decision, policy, facts, step, now);
    window_gate(decision, policy, facts, step, now);
    freshness_gate(decision, view, policy, facts.product, now);
    let found = view.contradictions.first();
    let reason = match found {
        Some(found) => format!("{found}; the {} key must be replaced first", found.role),
        None => "no two signed files contradict each other".to_owned(),
    };
    decision.gate(GateName::Equivocation, found.is_none(), reason, None);
    asked_gates(decision, policy, facts, step);
}

/// A node that steps over another release waits for its turn for the target.
fn rollout_gate(decision: &mut Decision, policy: &ChannelPolicy, facts: &Facts<'_>, step: &Step<'_>, now: UtcTime) {
    let place = facts.node_id.map_or(PERCENTILE_STEPS - 1, |id| percentile_of(&step.target.artifact, id));
    let (open, opens_at) = match policy.opening(head(policy), place, facts.labels, now) {
        RolloutOpening::Now => (true, None),
        _ if facts.skip_rollout == Some(&step.next.artifact) => (true, None),
        RolloutOpening::At(time) => (false, Some(time)),
        RolloutOpening::AfterResults | RolloutOpening::Never => (false, None),
    };
    let reason = if open { "the rollout has reached this machine" } else { "waits for its stage" };
    decision.gate(GateName::Rollout, open, reason.to_owned(), opens_at);
}

fn window_gate(decision: &mut Decision, policy: &ChannelPolicy, facts: &Facts<'_>, step: &Step<'_>, now: UtcTime) {
    let Some(state) = facts.window.map(|windows| windows.at(now)) else {
        decision.gate(GateName::Window, true, "nothing changes on this machine".to_owned(), None);
        return;
    };
    let passes = if step.target.critical || step.next.critical || goes_back(policy, facts, step) {
        Some(format!("{} is urgent and does not wait for maintenance", step.target.id.version))
    } else {
        (facts.skip_rollout == Some(&step.next.artifact))
            .then(|| "an operator asked not to wait for maintenance".to_owned())
    };
    match passes.filter(|_| !state.open) {
        Some(reason) => decision.gate(GateName::Window, true, reason, None),
        None => decision.gate(GateName::Window, state.open, state.reason, state.opens_at),
    };
}

fn freshness_gate(
    decision: &mut Decision,
    view: &CatalogView,
    policy: &ChannelPolicy,
    product: &Product,
    now: UtcTime,
) {
    let trusted = &view.trusted;
    let releases = RoleName::releases(product);
    let verdicts = [&RoleName::channels(), &releases].map(|role| trusted.role_freshness(role, now));
    let (mut open, mut reason) = (true, "the metadata is fresh".to_owned());
    for verdict in verdicts {
        match verdict {
            Freshness::Fresh { .. } => continue,
            Freshness::Expired { role, since } => {
                let found = view.expiry_note(now).map(|found| format!("; {found}")).unwrap_or_default();
                reason = format!("{role} metadata expired at {since}{found}; {}", expiry_advice(now));
            }
            Freshness::Incomplete { missing } => reason = format!("{missing} metadata is still missing"),
        }
        open = false;
        break;
    }
    let rolling = !policy.is_complete(head(policy), now);
    let limit_s = policy
        .max_head_age_s
        .map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX))
        .or(rolling.then_some(ROLLOUT_HEAD_AGE_S));
    let signed_at = trusted.timestamp().and_then(|timestamp| timestamp.signed_at);
    if let (true, Some(limit_s)) = (open, limit_s) {
        open = signed_at.is_some_and(|signed_at| now.seconds_since(signed_at) <= limit_s);
        if !open {
            let when = signed_at.map_or_else(|| "at an unknown time".to_owned(), |signed_at| format!("at {signed_at}"));
            let limit = duration_text(limit_s.unsigned_abs());
            reason = format!(
                "the newest metadata here was signed {when}, more than {limit} ago: the channel may be paused by now"
            );
        }
    }
    decision.gate(GateName::Freshness, open, reason, None);
}
