//! The list of offers: adding a release, changing its stages, and dropping offers that no machine needs any more.

use std::collections::BTreeSet;

use semver::Version;
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::rollout::{
    ChannelPolicy, HaltThreshold, InvalidSchedule, MAX_OFFERS, Offer, PastOffer, PolicyError, RolloutSchedule,
    StageTarget,
};
use updraft_protocol::time::UtcTime;

use super::assign::default_assignment;
use super::text::rollout_text;
use super::{PolicyEditor, SettingUpdate};
use crate::io::CommandRefusal;
use crate::metadata::catalog::CatalogView;

/// The halt threshold of a new channel.
pub(crate) const DEFAULT_HALT: HaltThreshold = HaltThreshold { failures_percent: 20, min_reports: 5, silence_s: None };
/// Number of offers above which a seed drops superseded ones. Well below [`MAX_OFFERS`], where a publication drops them
/// without knowing which ones machines are trying.
pub(crate) const OFFERS_SOFT_LIMIT: usize = MAX_OFFERS / 2;
/// Number of offers whose fate a channel remembers. Bounds the size of its file.
const MAX_PAST_OFFERS: usize = 64;

/// A channel that offers nothing yet.
pub fn new_channel(product: &Product, channel: &Channel) -> ChannelPolicy {
    let assigned_to = default_assignment(product, channel);
    ChannelPolicy { halt: Some(DEFAULT_HALT), assigned_to, ..ChannelPolicy::default() }
}

/// Makes `version` the newest offer, with the stages `own` or else the channel's plan. Offers of higher versions end.
///
/// # Errors
///
/// If the times of the stages are out of order when resolved at `now`.
pub fn add_offer(
    policy: &mut ChannelPolicy,
    version: &Version,
    own: Option<&RolloutSchedule>,
    now: UtcTime,
) -> Result<(), InvalidSchedule> {
    // The first release has nothing to protect.
    let plan = if policy.offers.is_empty() { None } else { policy.plan.as_ref() };
    let start = policy.stage_clock(now);
    let offer = match own.or(plan) {
        Some(schedule) => Offer::new(version.clone(), schedule.resolve(now)?, start),
        None => Offer::to_all(version.clone(), start),
    };
    policy.catch_up(now);
    // After the pause, machines skip what came during it. Without reports, it would then pass for good.
    let untried = policy.offers.iter().find(|offer| policy.began_in_pause(offer)).map(|offer| offer.version.clone());
    drop_offers(policy, now, |offer| {
        offer.version >= *version || untried.as_ref().is_some_and(|first| offer.version >= *first)
    });
    policy.offers.iter_mut().for_each(|offer| offer.allows_downgrade = false);
    policy.past.remove(version);
    policy.offers.push(Offer { since: now, ..offer });
    policy.catch_up(now);
    Ok(())
}

/// Moves the selected offers from the list to the channel's past.
pub(crate) fn drop_offers(policy: &mut ChannelPolicy, now: UtcTime, is_dropped: impl Fn(&Offer) -> bool) {
    for offer in policy.offers.extract_if(.., |offer| is_dropped(offer)).collect::<Vec<_>>() {
        let fate = if offer.halt_reason.is_some() {
            PastOffer::Halted
        } else if !policy.is_complete(&offer, now) {
            PastOffer::Incomplete
        } else if offer.passed_at.is_some() || !(policy.has_reports || policy.began_in_pause(&offer)) {
            PastOffer::Good
        } else {
            PastOffer::Unproven
        };
        policy.past.insert(offer.version, fate);
    }
}

/// The oldest offer that a long list can do without. Stays: the newest offer, good ones, and among those that reach the
/// same machines the newest and the furthest. The furthest is the first to have succeeded, or else the oldest that
/// `is_tried`. Without it, frequent releases would starve the fleet.
pub(crate) fn superseded(policy: &ChannelPolicy, now: UtcTime, is_tried: impl Fn(&Offer) -> bool) -> Option<&Offer> {
    // Percentages are not compared, because first stages are widened.
    let reach = |offer: &Offer| (offer.open, policy.is_complete(offer, now));
    let is_needed = |offer: &Offer| {
        let rivals = || policy.offers.iter().filter(|other| policy.is_active(other) && reach(other) == reach(offer));
        let under_way = || rivals().filter(|other| !policy.is_good(other, now));
        let first_passed = under_way().filter(|other| other.passed_at.is_some()).min_by_key(|other| other.passed_at);
        let furthest = first_passed.or_else(|| under_way().find(|other| is_tried(other)));
        policy.is_good(offer, now) || [rivals().next_back(), furthest].contains(&Some(offer))
    };
    policy.offers.split_last()?.1.iter().find(|offer| !is_needed(offer))
}

/// Drops the offers that are obsolete, and as much of the channel's memory as its file has no room for. Returns the
/// versions that are not yanked any more for that reason.
pub(crate) fn trim(
    policy: &mut ChannelPolicy,
    view: &CatalogView,
    (product, channel): (&Product, &Channel),
    now: UtcTime,
) -> Vec<Version> {
    let signed = view.channels.get(&(product.clone(), channel.clone()));
    let releases = || view.releases_of(product).iter().filter(|release| release.channels.contains(channel));
    let platforms = |version: Version| {
        releases().filter(move |release| release.id.version == version).map(|release| &release.id.platform)
    };
    // A machine needs a good offer for its platform, and a second one to roll back to.
    let is_obsolete = |offer: &&Offer| {
        let newer = policy.offers.iter().filter(|other| other.version > offer.version && policy.is_good(other, now));
        let is_covered = |platform: &Platform| {
            let has_build = |other: &&Offer| platforms(other.version.clone()).any(|own| own.runs_on(platform));
            newer.clone().filter(has_build).count() > usize::from(policy.is_good(offer, now))
        };
        platforms(offer.version.clone()).all(is_covered)
    };
    let older = policy.offers.iter().rev().skip(1);
    let obsolete: BTreeSet<Version> = older.filter(is_obsolete).map(|offer| offer.version.clone()).collect();
    drop_offers(policy, now, |offer| obsolete.contains(&offer.version));

    let mut published_by = std::mem::take(&mut policy.published_by);
    let is_undecided =
        |version: &Version| Some(version) > policy.newest_version() && !policy.past.contains_key(version);
    published_by.retain(|version, _| policy.offer(version).is_some() || is_undecided(version));
    policy.published_by = published_by;
    while policy.past.len() > MAX_PAST_OFFERS {
        policy.past.pop_first();
    }
    // Nobody can install a retired version. One above the newest offer stays yanked: a late job could publish it again.
    // A recall stays as long as the channel remembers the offer: a machine that was off may still run that release.
    let listed = view.listed_versions(product);
    let newest = policy.newest_version().cloned();
    let is_recalled = |version: &Version| policy.recalled.contains(version) && policy.past.contains_key(version);
    policy.yanked.retain(|version| listed.contains(version) || Some(version) > newest.as_ref() || is_recalled(version));
    policy.recalled.retain(|version| policy.yanked.contains(version));
    let mut unyanked = Vec::new();
    // The change may be an emergency, so it must fit.
    while matches!(policy.validate(), Err(PolicyError::TooLarge { .. })) || policy.offers.len() > MAX_OFFERS {
        let is_long = policy.offers.len() > MAX_OFFERS;
        let is_old = |version: &&Version| signed.is_some_and(|signed| signed.yanked.contains(version));
        let old_yank = policy.yanked.iter().filter(is_old).find(|version| policy.offer(version).is_none()).cloned();
        if !is_long && policy.past.pop_first().is_some() {
            continue;
        }
        let under_way = || policy.offers.iter().rev().skip(1).rev().find(|offer| !policy.is_good(offer, now));
        let oldest = || if is_long { policy.offers.first() } else { None };
        if let Some(offer) = superseded(policy, now, |_| false).or_else(under_way).or_else(oldest).cloned() {
            drop_offers(policy, now, |other| *other == offer);
        } else if let Some(version) = old_yank {
            policy.yanked.remove(&version);
            policy.recalled.remove(&version);
            unyanked.push(version);
        } else {
            break;
        }
    }
    unyanked
}

impl PolicyEditor<'_> {
    /// The index of the offer of `version`, by default of the newest.
    pub(super) fn index_of(&self, version: Option<&Version>) -> Result<usize, CommandRefusal> {
        let name = self.name();
        let is_meant = |offer: &Offer| version.is_none_or(|version| offer.version == *version);
        self.policy.offers.iter().rposition(is_meant).ok_or_else(|| match version {
            Some(version) => {
                format!("{name} does not offer {version}; `updraft channel show {name}` lists its offers").into()
            }
            None => format!("{name} offers no release yet; name one with --release").into(),
        })
    }

    /// Applies `--release`, `--rollout` and `--allow-downgrade`.
    pub(super) fn set_offer(
        &mut self,
        release: Option<&Version>,
        rollout: Option<&RolloutSchedule>,
        downgrade: Option<&SettingUpdate<Version>>,
    ) -> Result<(), CommandRefusal> {
        let downgrade_to = downgrade.and_then(|setting| setting.clone().into_option());
        let newest = self.policy.newest_version().cloned();
        match (release, rollout) {
            (Some(version), _) if Some(version) > newest.as_ref() => self.offer(version, rollout)?,
            (Some(version), _) if Some(version) < newest.as_ref() && release == downgrade_to.as_ref() => {
                self.offer(version, rollout)?;
            }
            (None, Some(schedule)) => self.restage(None, schedule)?,
            (Some(version), Some(schedule)) if self.policy.offer(version).is_some() => {
                self.restage(release, schedule)?;
            }
            (Some(version), _) => {
                self.permitted(version)?;
                if let Some(newest) = newest.filter(|newest| version < newest) {
                    return Err(CommandRefusal::from(format!(
                        "the channel is at {newest}; {version} is older, and machines do not downgrade by themselves. To let them, add --allow-downgrade {version}"
                    )));
                }
            }
            (None, None) => {}
        }
        if let Some(version) = &downgrade_to {
            self.permitted(version)?;
            if self.policy.newest_version() != Some(version) {
                return Err(format!("{version} is not the channel's release; add --release {version}").into());
            }
        }
        if downgrade.is_some()
            && let Some(offer) = self.policy.offers.last_mut()
        {
            offer.allows_downgrade = downgrade_to.is_some();
        }
        self.report("downgrade allowed to", |policy| {
            super::or_none(policy.offers.last().filter(|offer| offer.allows_downgrade).map(|offer| &offer.version))
        });
        Ok(())
    }

    fn offer(&mut self, version: &Version, rollout: Option<&RolloutSchedule>) -> Result<(), CommandRefusal> {
        let builds = self.permitted(version)?;
        self.approve(version, &builds);
        if self.policy.is_halted(version) {
            self.warnings.push(format!("{version} was halted on this channel, and begins a new rollout"));
        }
        add_offer(&mut self.policy, version, rollout, self.now).map_err(|error| format!("the rollout: {error}"))?;
        self.report("release", |policy| super::or_none(policy.newest_version()));
        self.report_stages(self.policy.offers.len() - 1);
        Ok(())
    }

    /// Begins the rollout of an offer anew, with other stages. Its results and a halt stay.
    fn restage(&mut self, version: Option<&Version>, schedule: &RolloutSchedule) -> Result<(), CommandRefusal> {
        let index = self.index_of(version)?;
        let stages = schedule.resolve(self.now).map_err(|error| format!("the rollout: {error}"))?;
        let before = self.policy.offers[index].clone();
        let start = self.policy.stage_clock(self.now);
        if before.stages == stages && before.open == stages.len() {
            return Ok(());
        }
        let had = self.policy.percent_at(&before, self.now);
        self.policy.offers[index] = Offer { stages, open: 0, opened_at: start, passed_at: None, ..before };
        self.policy.catch_up(self.now);
        let has = self.policy.percent_at(&self.policy.offers[index], self.now);
        if has < had {
            self.warnings.push(format!(
                "the rollout narrows from {had} % to {has} %; machines that have installed the release keep it"
            ));
        }
        self.report_stages(index);
        Ok(())
    }

    /// Opens the next stage of an offer now, whatever its results are.
    pub(super) fn advance(&mut self, version: Option<&Version>) -> Result<(), CommandRefusal> {
        let index = self.index_of(version)?;
        let name = self.name();
        let now = self.policy.stage_clock(self.now);
        let version = self.policy.offers[index].version.clone();
        self.permitted(&version)?;
        let offer = &mut self.policy.offers[index];
        if offer.halt_reason.is_some() {
            return Err(format!("{version} is halted; `updraft channel resume {name} {version}` ends the halt").into());
        }
        if offer.open == offer.stages.len() {
            return Err(CommandRefusal::NothingToDo(format!("all stages of {version} are open")));
        }
        offer.open_next(now);
        self.changes.push(format!("{version}: stage {} of {} is open", offer.open, offer.stages.len()));
        self.report_stages(index);
        Ok(())
    }

    /// Reports who gets an offer when, and what keeps machines from it.
    pub(super) fn report_stages(&mut self, index: usize) {
        let offer = &self.policy.offers[index];
        let name = self.name();
        let version = &offer.version;
        self.changes.push(format!("{version} goes to {}", rollout_text(&self.policy, offer, self.now)));
        if offer.stages.last().is_none_or(|last| last.to != StageTarget::EVERYBODY) {
            self.warnings.push(format!(
                "the rollout does not reach all machines; the others wait for `updraft channel set {name} --rollout ...`"
            ));
        }
        if self.policy.pause.is_some() {
            self.warnings
                .push(format!("the channel is paused; no machine updates before `updraft channel resume {name}`"));
        }
        if offer.halt_reason.is_some() {
            self.warnings.push(format!("{version} is halted; `updraft channel resume {name} {version}` ends the halt"));
        }
    }
}
