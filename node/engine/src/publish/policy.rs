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
use updraft_protocol::rollout::{Assignee, ChannelPolicy, HaltThreshold, RollingGroup, Rollout, RolloutSchedule};
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

pub use self::assign::ITSELF;
use self::assign::list;
pub(crate) use self::assign::replaced;
use self::next_release::DEFAULT_HALT;
pub use self::next_release::{new_channel, point_to, rollout_of, way_back};
pub use self::words::{halt_text, rollout_text};
use crate::io::CommandRefusal;
use crate::metadata::catalog::CatalogView;

mod assign;
mod next_release;
mod turns;
mod withdrawn;
mod words;

/// Seconds below which a head's age stops installs between two signatures of the seed, which come
/// about every six hours.
const SHORT_HEAD_AGE_S: u64 = 7 * 3_600;

/// A change of a rollout without a release.
const NO_TARGET: &str = "the channel points to no release yet; name one with --release";

/// A value, or none any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting<T> {
    /// Take it away.
    Off,
    To(T),
}

impl<T> Setting<T> {
    fn into_option(self) -> Option<T> {
        match self {
            Self::Off => None,
            Self::To(value) => Some(value),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Any of these; what is not named stays.
    Set(Settings),
    /// Everybody goes back to an earlier release, now.
    Back {
        /// Where absent, the last good one.
        #[serde(default)]
        to: Option<Version>,
    },
    /// Nobody is to install.
    Pause {
        /// Why, for everybody to read.
        #[serde(default)]
        reason: Option<String>,
    },
    /// The seed itself pauses, because this release failed.
    #[serde(skip)]
    Halt { version: Version, reason: String },
    /// End the pause.
    Resume {},
    /// Nobody is to install this release any more.
    Yank {
        version: Version,
        /// Or may again.
        #[serde(default)]
        undo: bool,
    },
    /// These machines install the product, whatever their own settings name.
    Assign {
        to: BTreeSet<Assignee>,
        /// Products that go from there once this one can start.
        #[serde(default)]
        instead_of: BTreeSet<Product>,
    },
    /// These machines stop it, and remove it.
    Unassign { from: BTreeSet<Assignee> },
}

/// Values of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// The release that the channel points to.
    pub release: Option<Version>,
    pub rollout: Option<RolloutSchedule>,
    /// The stages of every later release that has none of its own.
    pub plan: Option<Setting<RolloutSchedule>>,
    /// How far nodes may go back.
    pub allow_downgrade: Option<Setting<Version>>,
    /// The product's security floor. It is signed by the targets key, and never lowered here.
    pub floor: Option<Version>,
    /// Percent of failures at which the channel halts.
    pub halt_percent: Option<Setting<u8>>,
    /// Nodes that must have ended before it does.
    pub halt_min_reports: Option<u32>,
    /// Seconds of silence that count as a failure.
    pub halt_silence_s: Option<Setting<u64>>,
    /// Seconds after which a head is too old to install by.
    pub max_head_age_s: Option<Setting<u64>>,
    /// Groups of machines that install in turns; an empty list ends that.
    pub turns: Option<Vec<RollingGroup>>,
}

/// What a wish comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    pub policy: ChannelPolicy,
    /// The product's next security floor, where it rises.
    pub floor: Option<Version>,
    /// What is different, in sentences.
    pub changes: Vec<String>,
    /// What the operator should know, in sentences.
    pub warnings: Vec<String>,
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
    change: &Change,
    now: UtcTime,
) -> Result<Changed, CommandRefusal> {
    let known = view.products();
    if !known.contains(product) {
        let known: Vec<&str> = known.iter().map(|product| product.as_str()).collect();
        let known = if known.is_empty() { String::new() } else { format!("; other products: {}", known.join(", ")) };
        let text = format!(
            "no release of '{product}' was published yet: publish the first one, then change its channel{known}"
        );
        return Err(text.into());
    }
    let before = match view.policy(product, channel)? {
        Some(policy) => ChannelPolicy::clone(policy),
        None if matches!(change, Change::Set(Settings { release: Some(_), .. })) => new_channel(product, channel),
        None => {
            return Err(CommandRefusal::from(format!(
                "{product} has no channel '{channel}' yet; `updraft publish` and `updraft channel set --release` make one"
            )));
        }
    };
    let policy = before.clone();
    let (changes, warnings) = (Vec::new(), Vec::new());
    let mut next = Next { view, product, channel, now, before, policy, floor: None, changes, warnings };
    match change {
        Change::Set(settings) => next.set(settings)?,
        Change::Back { to } => next.back(to.as_ref())?,
        Change::Pause { reason } => next.pause(reason.as_deref())?,
        Change::Halt { version, reason } => {
            if next.policy.paused || next.policy.version.as_ref() != Some(version) {
                return Err(CommandRefusal::NothingToDo(format!("{product}:{channel} has changed since")));
            }
            next.pause(Some(reason))?;
            next.policy.is_halted = true;
        }
        Change::Resume {} => next.resume()?,
        Change::Yank { version, undo } => next.yank(version, *undo)?,
        Change::Assign { to, instead_of } => next.assign(to, instead_of)?,
        Change::Unassign { from } => next.unassign(from),
    }
    if next.changes.is_empty() {
        return Err(CommandRefusal::NothingToDo(format!("{product}:{channel} is like that already")));
    }
    next.make_room();
    next.policy.validate().map_err(|error| error.to_string())?;
    Ok(Changed { policy: next.policy, floor: next.floor, changes: next.changes, warnings: next.warnings })
}

struct Next<'a> {
    view: &'a CatalogView,
    product: &'a Product,
    channel: &'a Channel,
    now: UtcTime,
    before: ChannelPolicy,
    policy: ChannelPolicy,
    floor: Option<Version>,
    changes: Vec<String>,
    warnings: Vec<String>,
}

fn or_none(value: Option<&impl fmt::Display>) -> String {
    value.map_or_else(|| "none".to_owned(), ToString::to_string)
}

impl Next<'_> {
    /// Tells of a part of the policy if it is different now.
    fn tell(&mut self, what: &str, show: impl Fn(&ChannelPolicy) -> String) {
        let (before, after) = (show(&self.before), show(&self.policy));
        if before != after {
            self.changes.push(format!("{what}: {before} -> {after}"));
        }
    }

    fn set(&mut self, settings: &Settings) -> Result<(), CommandRefusal> {
        if let Some(allow) = &settings.allow_downgrade {
            self.policy.allow_downgrade_to = allow.clone().into_option();
            if let Some(version) = self.policy.allow_downgrade_to.clone() {
                self.permitted(&version)?;
            }
        }
        if let Some(plan) = &settings.plan {
            self.policy.plan = plan.clone().into_option();
            self.tell("plan for every release", |policy| or_none(policy.plan.as_ref()));
        }
        match (&settings.release, &settings.rollout) {
            (Some(version), rollout) => self.point(version, rollout.as_ref())?,
            (None, Some(schedule)) => self.stage(schedule)?,
            (None, None) => {}
        }
        self.tell("downgrade allowed to", |policy| or_none(policy.allow_downgrade_to.as_ref()));
        self.set_halt(settings)?;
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
            self.tell("oldest head to install by", show);
        }
        if let Some(groups) = &settings.turns {
            self.set_turns(groups);
        }
        match &settings.floor {
            Some(floor) => self.raise_floor(floor),
            None => Ok(()),
        }
    }

    fn set_halt(&mut self, settings: &Settings) -> Result<(), CommandRefusal> {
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
        self.tell("automatic halt", |policy| policy.halt.as_ref().map_or_else(|| "off".to_owned(), halt_text));
        Ok(())
    }

    fn not_listed(&self, version: &Version) -> CommandRefusal {
        let product = self.product;
        format!("there is no release {version} of {product}; `updraft releases {product}` lists what there is").into()
    }

    /// The builds of a version that this channel may offer.
    fn permitted(&mut self, version: &Version) -> Result<Vec<Arc<Release>>, CommandRefusal> {
        let (product, channel) = (self.product, self.channel);
        let all: Vec<&Arc<Release>> =
            self.view.releases_of(product).iter().filter(|release| release.id.version == *version).collect();
        let first = all.first().ok_or_else(|| self.not_listed(version))?;
        let (fitting, others): (Vec<&Arc<Release>>, Vec<&Arc<Release>>) =
            all.iter().copied().partition(|release| release.channels.contains(channel));
        if fitting.is_empty() {
            let permitted: BTreeSet<&Channel> = all.iter().flat_map(|r| &r.channels).collect();
            let (permitted, first) = (list(permitted), first.channels.first().map_or("", Channel::as_str));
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

    fn point(&mut self, version: &Version, rollout: Option<&RolloutSchedule>) -> Result<(), CommandRefusal> {
        self.permitted(version)?;
        let current = self.policy.version.clone();
        if current.as_ref() == Some(version) {
            return rollout.map_or(Ok(()), |schedule| self.stage(schedule));
        }
        if let Some(current) = current.filter(|current| version < current)
            && self.policy.allow_downgrade_to.as_ref() != Some(version)
        {
            return Err(CommandRefusal::from(format!(
                "the channel is at {current}; {version} is older, and machines do not downgrade by themselves. To let them, add --allow-downgrade {version}"
            )));
        }
        let next = self.rollout_of(rollout)?;
        let text = match (rollout, &self.policy.plan) {
            (Some(own), _) => own.to_string(),
            (None, Some(plan)) => format!("{plan}, the plan of the channel"),
            (None, None) => "everybody now".to_owned(),
        };
        point_to(&mut self.policy, version, next, self.now);
        self.tell("release", |policy| or_none(policy.version.as_ref()));
        self.changes.push(format!("rollout: {text}"));
        self.warn_of_rest();
        if self.policy.paused {
            self.warnings.push("the channel is paused; no machine installs before `updraft channel resume`".to_owned());
        }
        Ok(())
    }

    fn stage(&mut self, schedule: &RolloutSchedule) -> Result<(), CommandRefusal> {
        if self.policy.version.is_none() {
            return Err(NO_TARGET.to_owned().into());
        }
        let next = self.rollout_of(Some(schedule))?;
        let clock = self.policy.rollout_time(self.now);
        let (had, has) = (self.policy.rollout.percent_at(clock), next.percent_at(clock));
        if has < had {
            self.warnings.push(format!(
                "the rollout narrows from {had} % to {has} %; machines that have installed the release keep it"
            ));
        }
        if self.policy.rollout != next {
            self.policy.rollout = next;
            self.changes.push(format!("rollout: {schedule}"));
        }
        self.warn_of_rest();
        Ok(())
    }

    fn rollout_of(&self, own: Option<&RolloutSchedule>) -> Result<Rollout, CommandRefusal> {
        rollout_of(&self.policy, own, self.now).map_err(|error| format!("the rollout: {error}").into())
    }

    fn warn_of_rest(&mut self) {
        let stages = &self.policy.rollout.stages;
        if let Some(last) = stages.last().filter(|last| last.percent < 100) {
            self.warnings.push(format!("the rollout ends at {} %; the others wait until you go on", last.percent));
        }
    }

    fn pause(&mut self, reason: Option<&str>) -> Result<(), CommandRefusal> {
        if self.policy.paused && reason.is_none_or(|reason| self.policy.pause_reason.as_deref() == Some(reason)) {
            return Err(CommandRefusal::NothingToDo(format!("{}:{} is paused already", self.product, self.channel)));
        }
        self.policy.paused_at = Some(self.policy.rollout_time(self.now));
        self.policy.paused = true;
        self.policy.pause_reason = reason.map(str::to_owned);
        let why = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        self.changes.push(format!("paused{why}"));
        Ok(())
    }

    fn resume(&mut self) -> Result<(), CommandRefusal> {
        if !self.policy.paused {
            return Err(CommandRefusal::NothingToDo(format!("{}:{} is not paused", self.product, self.channel)));
        }
        let clock = self.policy.rollout_time(self.now);
        self.policy.rollout.shift(clock, self.now.seconds_since(clock));
        self.end_pause();
        self.changes.push("resumed".to_owned());
        if let Some(version) = &self.policy.version {
            let rollout = rollout_text(&self.policy.rollout, self.now);
            self.changes.push(format!("{version} goes to {rollout}"));
        }
        Ok(())
    }

    /// What had been counted against the release is forgiven.
    fn end_pause(&mut self) {
        if std::mem::take(&mut self.policy.paused) {
            self.policy.resumed_at = Some(self.now);
        }
        self.policy.pause_reason = None;
        self.policy.paused_at = None;
        self.policy.is_halted = false;
    }

    fn raise_floor(&mut self, wanted: &Version) -> Result<(), CommandRefusal> {
        let floor = self.view.floors.get(self.product);
        if let Some(floor) = floor.filter(|floor| wanted < floor) {
            return Err(CommandRefusal::from(format!(
                "the security floor of {} is {floor}, and every node remembers it; it cannot be lowered to {wanted}. To offer what is in {wanted} again, publish it as a version newer than {floor}",
                self.product
            )));
        }
        if let Some(version) = self.policy.version.as_ref().filter(|version| *version < wanted) {
            return Err(CommandRefusal::from(format!(
                "a floor of {wanted} would exclude {version}, which the channel points to; point the channel to {wanted} or newer first"
            )));
        }
        if floor == Some(wanted) {
            return Ok(());
        }
        let others = self.view.channels_of(self.product).filter(|(channel, _)| *channel != self.channel);
        let shut = others.filter(|(_, policy)| policy.version.as_ref().is_some_and(|version| version < wanted));
        let shut: Vec<String> = shut.map(|(channel, _)| channel.to_string()).collect();
        if !shut.is_empty() {
            self.warnings.push(format!("channels that point below the floor offer nothing now: {}", shut.join(", ")));
        }
        self.changes.push(format!("security floor: {} -> {wanted}", or_none(floor)));
        self.floor = Some(wanted.clone());
        Ok(())
    }
}
