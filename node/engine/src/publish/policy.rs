//! Changes of a channel: computes the next policy, or says why the change makes no sense.
//!
//! A release can be offered only on channels that its publisher has signed.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use semver::Version;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{
    AdvanceMode, ChannelPause, ChannelPolicy, HaltThreshold, MachineSelector, RollingGroup, RolloutSchedule,
};
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

pub use self::assign::ITSELF;
pub(crate) use self::assign::replaced;
pub(crate) use self::offers::{DEFAULT_HALT, OFFERS_SOFT_LIMIT, drop_offers, superseded, trim};
pub use self::offers::{add_offer, new_channel};
pub use self::text::{halt_text, rollout_text, target_text};
use crate::io::{CommandRefusal, RolloutProgress};
use crate::metadata::catalog::CatalogView;

pub mod approval;
mod assign;
mod offers;
mod rollback;
mod text;

/// Maximum head age below which installs stop between two signatures of the seed, which come about every six hours.
const SHORT_HEAD_AGE_S: u64 = 7 * 3_600;

/// A new value of an optional setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SettingUpdate<T> {
    /// Removes the setting.
    Off,
    To(T),
}

impl<T> SettingUpdate<T> {
    pub(crate) fn into_option(self) -> Option<T> {
        match self {
            Self::Off => None,
            Self::To(value) => Some(value),
        }
    }
}

/// A change of a channel's policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ChannelChange {
    /// Changes the settings that are given.
    Set(ChannelSettings),
    /// Rolls all machines back to an earlier release, now.
    #[serde(rename = "back", alias = "rollback")]
    Rollback {
        /// The target; by default the last known good release.
        #[serde(default)]
        to: Option<Version>,
    },
    /// Stops all updates, and the clock of the stages.
    Pause {
        /// The reason, which every machine shows.
        #[serde(default)]
        reason: Option<String>,
    },
    /// Ends the halt of an offer and forgives its failures. Without a version: ends the pause, or if there is none,
    /// the halt of the newest offer.
    Resume {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<Version>,
    },
    /// Opens the next stage of an offer, by default of the newest.
    Advance {
        #[serde(default)]
        version: Option<Version>,
    },
    /// Applies what the seed has concluded from the results.
    #[serde(skip)]
    Progress(Box<RolloutProgress>),
    /// Keeps further machines from installing a release, or with `undo` allows it again.
    Yank {
        version: Version,
        #[serde(default)]
        undo: bool,
    },
    /// Makes machines install the product, whatever their own settings name.
    Assign {
        to: BTreeSet<MachineSelector>,
        /// Products that this one replaces on those machines.
        #[serde(default)]
        instead_of: BTreeSet<Product>,
    },
    /// Makes machines stop and uninstall the product.
    Unassign { from: BTreeSet<MachineSelector> },
}

/// New values for a policy. Those that are `None` stay.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ChannelSettings {
    /// The release to offer, or the offer that `rollout` is for.
    pub release: Option<Version>,
    pub rollout: Option<RolloutSchedule>,
    /// The stages of every later release that has none of its own.
    pub plan: Option<SettingUpdate<RolloutSchedule>>,
    /// The condition on which stages open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advance: Option<AdvanceMode>,
    /// The release to which machines may downgrade.
    pub allow_downgrade: Option<SettingUpdate<Version>>,
    /// The product's security floor, which the targets key signs. It can only rise.
    pub floor: Option<Version>,
    /// Percentage of failures at which an offer halts.
    pub halt_percent: Option<SettingUpdate<u8>>,
    /// Number of results that a halt needs, unless the open stages reach fewer machines.
    pub halt_min_reports: Option<u32>,
    /// Seconds without a report after which an install counts as failed.
    pub halt_silence_s: Option<SettingUpdate<u64>>,
    /// Seconds after which a head is too old to install by.
    pub max_head_age_s: Option<SettingUpdate<u64>>,
    /// The rolling update groups; an empty list removes them.
    pub turns: Option<Vec<RollingGroup>>,
    /// Whether a published release waits until an operator promotes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval: Option<bool>,
}

/// The result of a change, before it is signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeOutcome {
    pub policy: ChannelPolicy,
    /// The product's next security floor, if it rises.
    pub floor: Option<Version>,
    /// The differences, in sentences.
    pub changes: Vec<String>,
    pub warnings: Vec<String>,
    /// Whether a person should confirm the change first: it uninstalls a product, or `warnings` gives a reason.
    pub needs_confirmation: bool,
}

/// Computes a channel's policy after `change`.
///
/// # Errors
///
/// If the channel or a named release is unknown, or the change breaks a rule of the channel.
pub fn apply(
    view: &CatalogView,
    product: &Product,
    channel: &Channel,
    change: &ChannelChange,
    now: UtcTime,
) -> Result<ChangeOutcome, CommandRefusal> {
    let known = view.products();
    if !known.contains(product) {
        let known: Vec<&str> = known.iter().map(|product| product.as_str()).collect();
        let known = if known.is_empty() { String::new() } else { format!("; other products: {}", known.join(", ")) };
        let text = format!(
            "no release of '{product}' was published yet: publish the first one, then change its channel{known}"
        );
        return Err(text.into());
    }
    let mut before = match view.policy(product, channel)? {
        Some(policy) => ChannelPolicy::clone(policy),
        None if matches!(change, ChannelChange::Set(ChannelSettings { release: Some(_), .. })) => {
            new_channel(product, channel)
        }
        None => {
            return Err(CommandRefusal::from(format!(
                "{product} has no channel '{channel}' yet; `updraft publish` and `updraft channel set --release` make one"
            )));
        }
    };
    if matches!(change, ChannelChange::Progress(progress) if *progress.basis != before) {
        return Err(CommandRefusal::NothingToDo(format!("{product}:{channel} has changed since")));
    }
    before.catch_up(now);
    let policy = before.clone();
    let changes = Vec::new();
    let warnings = Vec::new();
    let mut editor = PolicyEditor {
        view,
        product,
        channel,
        now,
        before,
        policy,
        floor: None,
        changes,
        warnings,
        needs_confirmation: false,
    };
    match change {
        ChannelChange::Set(settings) => editor.set(settings)?,
        ChannelChange::Rollback { to } => editor.roll_back(to.as_ref())?,
        ChannelChange::Pause { reason } => editor.pause(reason.as_deref())?,
        ChannelChange::Resume { version } => editor.resume(version.as_ref())?,
        ChannelChange::Advance { version } => editor.advance(version.as_ref())?,
        ChannelChange::Progress(progress) => {
            editor.policy = progress.next.clone();
            editor.changes.clone_from(&progress.changes);
        }
        ChannelChange::Yank { version, undo: false } => editor.yank(version)?,
        ChannelChange::Yank { version, undo: true } => editor.undo_yank(version)?,
        ChannelChange::Assign { to, instead_of } => editor.assign(to, instead_of)?,
        ChannelChange::Unassign { from } => editor.unassign(from)?,
    }
    let PolicyEditor { mut policy, floor, changes, mut warnings, needs_confirmation, .. } = editor;
    if changes.is_empty() {
        return Err(CommandRefusal::NothingToDo(format!("{product}:{channel} is like that already")));
    }
    warnings.extend(trim(&mut policy, view, (product, channel), now).iter().map(|oldest| {
        format!("the policy cannot list more yanked releases: {oldest} is not yanked any more; `updraft retire {product} {oldest}` removes it")
    }));
    policy.validate().map_err(|error| error.to_string())?;
    Ok(ChangeOutcome { policy, floor, changes, warnings, needs_confirmation })
}

/// A policy while a change is applied to it, with the messages for the operator.
struct PolicyEditor<'a> {
    view: &'a CatalogView,
    product: &'a Product,
    channel: &'a Channel,
    now: UtcTime,
    before: ChannelPolicy,
    policy: ChannelPolicy,
    floor: Option<Version>,
    changes: Vec<String>,
    warnings: Vec<String>,
    needs_confirmation: bool,
}

fn or_none(value: Option<&impl fmt::Display>) -> String {
    value.map_or_else(|| "none".to_owned(), ToString::to_string)
}

fn comma_list(all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| one.to_string()).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

impl PolicyEditor<'_> {
    /// The channel as commands name it.
    fn name(&self) -> String {
        format!("{}:{}", self.product, self.channel)
    }

    /// Reports a part of the policy if it has changed.
    fn report(&mut self, part: &str, show: impl Fn(&ChannelPolicy) -> String) {
        let before = show(&self.before);
        let after = show(&self.policy);
        if before != after {
            self.changes.push(format!("{part}: {before} -> {after}"));
        }
    }

    fn set(&mut self, settings: &ChannelSettings) -> Result<(), CommandRefusal> {
        if let Some(plan) = &settings.plan {
            self.policy.plan = plan.clone().into_option();
            self.report("plan for every release", |policy| or_none(policy.plan.as_ref()));
        }
        self.policy.advance = settings.advance.unwrap_or(self.policy.advance);
        self.report("stages open by", |policy| policy.advance.to_string());
        self.set_offer(settings.release.as_ref(), settings.rollout.as_ref(), settings.allow_downgrade.as_ref())?;
        self.set_halt(settings)?;
        if let Some(needs_approval) = settings.approval {
            self.set_approval(needs_approval);
        }
        if let Some(age) = settings.max_head_age_s {
            self.policy.max_head_age_s = age.into_option();
            if let Some(age_s) = self.policy.max_head_age_s.filter(|age_s| *age_s < SHORT_HEAD_AGE_S) {
                self.warnings.push(format!(
                    "the seed signs its head about every six hours; with {} nodes stop installing in between",
                    duration_text(age_s)
                ));
            }
            let show =
                |policy: &ChannelPolicy| policy.max_head_age_s.map_or_else(|| "default".to_owned(), duration_text);
            self.report("oldest head to install by", show);
        }
        if let Some(groups) = &settings.turns {
            self.set_groups(groups);
        }
        settings.floor.as_ref().map_or(Ok(()), |floor| self.raise_floor(floor))
    }

    fn set_groups(&mut self, groups: &[RollingGroup]) {
        self.policy.turns = groups.to_vec();
        self.report("rolling update groups", |policy| comma_list(&policy.turns));
        // The limit of a group applies across all products.
        for ((product, channel), policy) in &self.view.channels {
            let is_this = product == self.product && channel == self.channel;
            if !is_this {
                for other in &policy.turns {
                    let is_same = |group: &&RollingGroup| (&group.key, &group.value) == (&other.key, &other.value);
                    let is_meant = self.before.turns.iter().chain(groups).any(|group| is_same(&group));
                    if is_meant && groups.iter().find(is_same).is_none_or(|group| group.at_once > other.at_once) {
                        self.warnings.push(format!("{product}:{channel} has {other}, and the smallest number holds"));
                    }
                }
            }
        }
    }

    fn set_halt(&mut self, settings: &ChannelSettings) -> Result<(), CommandRefusal> {
        let halt = &mut self.policy.halt;
        if let Some(percent) = settings.halt_percent {
            let before = halt.unwrap_or(DEFAULT_HALT);
            *halt = percent.into_option().map(|failures_percent| HaltThreshold { failures_percent, ..before });
        }
        if settings.halt_min_reports.is_some() || settings.halt_silence_s.is_some() {
            let set = halt.as_mut().ok_or_else(|| {
                "the channel has no automatic halt yet; give it one with --halt-threshold PERCENT".to_owned()
            })?;
            set.min_reports = settings.halt_min_reports.unwrap_or(set.min_reports);
            if let Some(silence) = settings.halt_silence_s {
                set.silence_s = silence.into_option();
            }
        }
        self.report("automatic halt", |policy| policy.halt.as_ref().map_or_else(|| "off".to_owned(), halt_text));
        Ok(())
    }

    fn not_listed(&self, version: &Version) -> CommandRefusal {
        let product = self.product;
        format!("there is no release {version} of {product}; `updraft releases {product}` lists what there is").into()
    }

    /// The builds of a version that this channel may offer.
    fn permitted(&mut self, version: &Version) -> Result<Vec<Arc<Release>>, CommandRefusal> {
        let product = self.product;
        let channel = self.channel;
        let all: Vec<&Arc<Release>> =
            self.view.releases_of(product).iter().filter(|release| release.id.version == *version).collect();
        let first = all.first().ok_or_else(|| self.not_listed(version))?;
        let (fitting, others): (Vec<&Arc<Release>>, Vec<&Arc<Release>>) =
            all.iter().copied().partition(|release| release.channels.contains(channel));
        if fitting.is_empty() {
            let permitted: BTreeSet<&Channel> = all.iter().flat_map(|r| &r.channels).collect();
            let permitted = comma_list(permitted);
            let first = first.channels.first().map_or("", Channel::as_str);
            return Err(CommandRefusal::from(format!(
                "{product} {version} was signed for {permitted} and not for '{channel}'; releases never change: publish the next version for both, with `updraft publish --channel {first} --also-on {channel}`"
            )));
        }
        if let Some(floor) = self.view.floors.get(product).filter(|floor| version < floor) {
            return Err(CommandRefusal::from(format!(
                "{version} is below the security floor of {product}, which is {floor}; no node installs it: name {floor} or newer (`updraft releases {product}` lists them), or publish what is in {version} again as a newer version"
            )));
        }
        if self.policy.yanked.contains(version) {
            return Err(CommandRefusal::from(format!(
                "{version} was yanked on this channel; `updraft channel yank {product}:{channel} {version} --undo` takes that back"
            )));
        }
        if !others.is_empty() {
            let platforms: Vec<&str> = others.iter().map(|release| release.id.platform.as_str()).collect();
            self.warnings.push(format!(
                "the builds for {} were not signed for this channel; nodes there stay where they are",
                platforms.join(", ")
            ));
        }
        Ok(fitting.into_iter().cloned().collect())
    }

    fn pause(&mut self, reason: Option<&str>) -> Result<(), CommandRefusal> {
        let is_same = |pause: &ChannelPause| reason.is_none() || pause.reason.as_deref() == reason;
        if self.policy.pause.as_ref().is_some_and(is_same) {
            return Err(CommandRefusal::NothingToDo(format!("{} is paused already", self.name())));
        }
        let since = self.policy.stage_clock(self.now);
        self.policy.pause = Some(ChannelPause { since, reason: reason.map(str::to_owned) });
        self.changes.push(reason.map_or_else(|| "paused".to_owned(), |reason| format!("paused: {reason}")));
        Ok(())
    }

    /// Ends either the pause or a halt. A change freeze must not forgive a failure that its operator has not seen.
    fn resume(&mut self, version: Option<&Version>) -> Result<(), CommandRefusal> {
        if version.is_none() && self.policy.pause.is_some() {
            self.end_pause();
            self.changes.push("resumed".to_owned());
            if let Ok(index) = self.index_of(None) {
                self.report_stages(index);
            }
            return Ok(());
        }
        let index = self.index_of(version)?;
        let name = self.name();
        let clock = self.policy.stage_clock(self.now);
        if version.is_none() && self.policy.offers[index].halt_reason.is_none() {
            let halted = self.policy.offers.iter().rev().find(|offer| offer.halt_reason.is_some());
            let hint =
                halted.map(|offer| format!("; `updraft channel resume {name} {}` ends that halt", offer.version));
            // Scripts publish a fix and then resume. The fix rolls out already, so they have what they asked for.
            let newest = &self.policy.offers[index].version;
            let past = &self.policy.past;
            let before = self.policy.offers[..index].iter().map(|offer| &offer.version).chain(past.keys());
            let before = before.filter(|version| *version < newest).max();
            if let Some(before) = before.filter(|version| self.policy.is_halted(version)) {
                self.changes
                    .push(format!("{newest} rolls out already; {before} stays halted{}", hint.unwrap_or_default()));
                return Ok(());
            }
            return Err(CommandRefusal::NothingToDo(format!("{name} is not paused{}", hint.unwrap_or_default())));
        }
        let offer = &mut self.policy.offers[index];
        if offer.halt_reason.take().is_some() {
            // The soak time starts again.
            offer.opened_at = clock;
            offer.passed_at = None;
        }
        offer.resumed_at = Some(self.now);
        self.changes.push(format!("resumed {}; its failures so far no longer count", offer.version));
        self.policy.catch_up(self.now);
        self.report_stages(index);
        Ok(())
    }

    /// Ends the pause, and postpones all stages by its length.
    fn end_pause(&mut self) {
        let paused_s = self.now.seconds_since(self.policy.stage_clock(self.now));
        self.policy.pause = None;
        for offer in self.policy.offers.iter_mut().filter(|offer| offer.open < offer.stages.len()) {
            offer.opened_at = offer.opened_at.plus_seconds(paused_s);
            offer.passed_at = offer.passed_at.map(|passed_at| passed_at.plus_seconds(paused_s));
        }
    }

    fn raise_floor(&mut self, wanted: &Version) -> Result<(), CommandRefusal> {
        let floor = self.view.floors.get(self.product);
        if let Some(floor) = floor.filter(|floor| wanted < floor) {
            return Err(CommandRefusal::from(format!(
                "the security floor of {} is {floor}, and every node remembers it; it cannot be lowered to {wanted}. To offer what is in {wanted} again, publish it as a version newer than {floor}",
                self.product
            )));
        }
        if let Some(version) = self.policy.newest_version().filter(|version| *version < wanted) {
            return Err(CommandRefusal::from(format!(
                "a floor of {wanted} would exclude {version}, which the channel points to; point the channel to {wanted} or newer first"
            )));
        }
        if floor == Some(wanted) {
            return Ok(());
        }
        let others = self.view.channels_of(self.product).filter(|(channel, _)| *channel != self.channel);
        let shut = others.filter(|(_, policy)| policy.newest_version().is_some_and(|version| version < wanted));
        let shut: Vec<String> = shut.map(|(channel, _)| channel.to_string()).collect();
        if !shut.is_empty() {
            self.warnings.push(format!("channels that point below the floor offer nothing now: {}", shut.join(", ")));
        }
        self.changes.push(format!("security floor: {} -> {wanted}", or_none(floor)));
        self.floor = Some(wanted.clone());
        Ok(())
    }
}
