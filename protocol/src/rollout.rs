//! A channel's policy: a list of offers, each a release with a staged rollout of its own. Pure functions of `now`.
//!
//! The seed signs the opening of each stage, once the stage before has succeeded and soaked. A channel on which no
//! machine reports advances by the clock. A node computes its own rollout percentile from the artifact and its
//! identity, and installs in the earliest stage that matches it. The caller must handle a clock that jumps.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use serde_json::{Map, Value};

use crate::canonical::{self, is_default};
use crate::digest::{Digest, Hasher};
use crate::limits::{MAX_CHANNEL_FILE_BYTES, MAX_ROLLOUT_STAGES};
use crate::names::Product;
use crate::node_status::{Label, Labels};
use crate::time::UtcTime;

mod halt;
mod offer;
mod rolling_group;
mod schedule;
mod selector;

pub use self::halt::HaltThreshold;
pub use self::offer::{Offer, RolloutStage, StageTarget};
pub use self::rolling_group::InvalidRollingGroup;
pub(crate) use self::schedule::StageTime;
pub use self::schedule::{InvalidSchedule, RolloutSchedule};
pub use self::selector::{InvalidSelector, MachineSelector};

/// The version of the channel file that this version of Updraft writes and reads.
const SCHEMA: u64 = 1;

/// Maximum length of the reason for a pause, in bytes. Bounds what a policy makes every node show.
pub const MAX_PAUSE_REASON_BYTES: usize = 512;

/// Maximum number of offers of a channel. Bounds the work of each plan, and the results that a seed keeps of each machine.
pub const MAX_OFFERS: usize = 16;

/// Number of steps on the rollout percentile scale. One step is 0.01 % of the nodes.
pub const PERCENTILE_STEPS: u16 = 10_000;

/// Reasons why a channel file is not a usable policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// More bytes than a channel file may have.
    #[error("the channel file has {found} bytes; at most {MAX_CHANNEL_FILE_BYTES} are read")]
    TooLarge { found: usize },
    #[error("the channel file is malformed: {0}")]
    Malformed(String),
    /// The file has a schema that this version does not know.
    #[error("the channel file has schema {0}; this version of updraft reads schema {SCHEMA}. Update updraft first")]
    Schema(u64),
    #[error("the channel file lists {found} {what}; at most {limit} are allowed")]
    TooMany { what: &'static str, found: usize, limit: usize },
    /// Stages that are out of order, or a percentage that shrinks or exceeds 100.
    #[error("rollout stage {stage} is out of order: stages go forward in time and never shrink, up to 100 percent")]
    Stages {
        /// The offending stage, counted from 1.
        stage: usize,
    },
    /// Offers that are not in the order of their versions, or one with more open stages than it has.
    #[error("the offer of {0} is out of order, or opens a stage that it does not have")]
    Offer(Version),
    #[error("the threshold of the automatic halt makes no sense: {0}")]
    Halt(&'static str),
    /// The channel's rollout plan has an absolute time, but only relative times are allowed.
    #[error("a plan is for every later release, so its times are relative, such as 10@now,100@+2d")]
    Plan,
    /// The reason of the pause is too long.
    #[error("the reason of the pause has {found} bytes; at most {MAX_PAUSE_REASON_BYTES} are allowed")]
    Reason { found: usize },
}

/// The policy of a channel: one small signed file.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChannelPolicy {
    /// The releases that the channel offers, oldest version first; at most [`MAX_OFFERS`].
    pub offers: Vec<Offer>,
    /// The fates of the offers that have left the list.
    #[serde(skip_serializing_if = "is_default")]
    pub past: BTreeMap<Version, PastOffer>,
    /// The pause of the channel, in which machines do not update and no stage opens.
    #[serde(skip_serializing_if = "is_default")]
    pub pause: Option<ChannelPause>,
    /// Yanked versions, which no further machine installs.
    pub yanked: BTreeSet<Version>,
    /// The yanked versions that a channel rollback has recalled. A machine that runs one of them leaves it at once.
    #[serde(skip_serializing_if = "is_default")]
    pub recalled: BTreeSet<Version>,
    /// The condition on which the next stage opens.
    #[serde(skip_serializing_if = "is_default")]
    pub advance: AdvanceMode,
    /// Whether machines report their installs from this channel to the seed. Without reports, the channel advances by
    /// the clock, and a release is good without a success.
    #[serde(skip_serializing_if = "is_default")]
    pub has_reports: bool,
    /// Maximum age of a node's head, in seconds. A node with an older head does not install. `None` for the default: 24
    /// hours while a rollout is below 100 %, otherwise until the metadata expires.
    #[serde(skip_serializing_if = "is_default")]
    pub max_head_age_s: Option<u64>,
    /// The failure threshold at which the seed halts an offer.
    #[serde(skip_serializing_if = "is_default")]
    pub halt: Option<HaltThreshold>,
    /// The channel's default rollout stages, used for each release that is published without stages of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub plan: Option<RolloutSchedule>,
    /// The rolling update groups. In each group, only a limited number of machines have a turn to install at once.
    #[serde(skip_serializing_if = "is_default")]
    pub turns: Vec<RollingGroup>,
    /// Machines that install the product although their own settings do not name it.
    #[serde(skip_serializing_if = "is_default")]
    pub assigned_to: BTreeSet<MachineSelector>,
    /// Products that this channel's product replaces on the machines to which it is assigned.
    #[serde(skip_serializing_if = "is_default")]
    pub instead_of: BTreeSet<Product>,
    /// Whether a published release waits until an operator promotes it.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_approval: bool,
    /// The releases that were published for approval, while they wait or are offered. Each has the tickets that
    /// published its builds, which cannot approve it.
    #[serde(skip_serializing_if = "is_default")]
    pub published_by: BTreeMap<Version, BTreeSet<Label>>,
    /// Fields of a later version of Updraft, which are preserved when the policy is signed again.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// The pause of a channel.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChannelPause {
    /// Time at which the clock of the stages stopped.
    pub since: UtcTime,
    /// The reason, for display; at most [`MAX_PAUSE_REASON_BYTES`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: Option<String>,
}

/// The condition on which the next stage of a rollout opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum AdvanceMode {
    /// The stage before has succeeded, and its soak time has passed since.
    #[default]
    Results,
    /// The soak time has passed since the stage before opened.
    Clock,
}

crate::display_as_in_json!(AdvanceMode);

/// The fate of an offer that has left the list. Decides whether a rollback may return to its release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PastOffer {
    Good,
    Halted,
    /// The rollout never opened to all machines.
    Incomplete,
    /// No success is known. Also stands for a word of a later version of Updraft.
    #[serde(other)]
    Unproven,
}

/// A group for rolling updates: machines of which only some may install at once, such as those behind one load
/// balancer.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RollingGroup {
    /// The key of the label that defines the group. All machines with the label `key=value` belong to the group,
    /// whichever products they install.
    pub key: Label,
    pub value: Label,
    /// Maximum number of machines that install at once (max unavailable); at least 1.
    pub at_once: u32,
}

/// The time at which a rollout reaches a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutOpening {
    Now,
    /// The node's stage is due at this time, unless the policy changes.
    At(UtcTime),
    /// The node's stage opens at a time that is not known yet: after results, or after a pause or a halt.
    AfterResults,
    /// No stage matches the node.
    Never,
}

/// Returns the position of the node `node_id` in every rollout of `artifact`, as a percentile below
/// [`PERCENTILE_STEPS`]. The order differs for each artifact, so that the same nodes are not always first.
pub fn percentile_of(artifact: &Digest, node_id: &[u8]) -> u16 {
    let mut hasher = Hasher::new();
    hasher.update(artifact.as_bytes());
    hasher.update(node_id);
    // 2^64 is so much larger than the number of percentiles that the modulo bias is negligible.
    u16::try_from(hasher.finish().prefix_u64() % u64::from(PERCENTILE_STEPS)).expect("less than a u16 constant")
}

pub(crate) fn check_count(what: &'static str, found: usize, limit: usize) -> Result<(), PolicyError> {
    if found > limit { Err(PolicyError::TooMany { what, found, limit }) } else { Ok(()) }
}

fn check_file_size(found: usize) -> Result<(), PolicyError> {
    let fits = u64::try_from(found).is_ok_and(|found| found <= MAX_CHANNEL_FILE_BYTES);
    if fits { Ok(()) } else { Err(PolicyError::TooLarge { found }) }
}

impl ChannelPolicy {
    /// The offer of `version`, if it is in the list.
    pub fn offer(&self, version: &Version) -> Option<&Offer> {
        self.offers.iter().find(|offer| offer.version == *version)
    }

    /// The version of the newest offer, whatever its state.
    pub fn newest_version(&self) -> Option<&Version> {
        self.offers.last().map(|offer| &offer.version)
    }

    /// The releases that wait for an approval, oldest first.
    pub fn awaiting_approval(&self) -> impl Iterator<Item = &Version> {
        let waits = |version: &&Version| Some(*version) > self.newest_version() && !self.yanked.contains(version);
        self.published_by.keys().filter(waits)
    }

    /// Whether `version` waits for an approval.
    pub fn awaits_approval(&self, version: &Version) -> bool {
        self.awaiting_approval().any(|waiting| waiting == version)
    }

    /// Whether machines may install an offer that has reached them: it is neither halted nor yanked.
    pub fn is_active(&self, offer: &Offer) -> bool {
        offer.halt_reason.is_none() && !self.yanked.contains(&offer.version)
    }

    /// Whether `version` is halted, or was when it left the list.
    pub fn is_halted(&self, version: &Version) -> bool {
        let is_past_halt = || self.past.get(version) == Some(&PastOffer::Halted);
        self.offer(version).map_or_else(is_past_halt, |offer| offer.halt_reason.is_some())
    }

    /// Whether stages open by the clock alone, without a signature of the seed.
    pub fn advances_by_clock(&self) -> bool {
        self.advance == AdvanceMode::Clock || !self.has_reports
    }

    /// The clock of the stages: `now`, or the start of the current pause.
    pub fn stage_clock(&self, now: UtcTime) -> UtcTime {
        self.pause.as_ref().map_or(now, |pause| pause.since.min(now))
    }

    /// The times at which closed stages of an offer open without a signature, in the order of the stages.
    pub(crate) fn scheduled(&self, offer: &Offer) -> impl Iterator<Item = UtcTime> {
        // The first stage has no result to wait for.
        let count = if self.advances_by_clock() { usize::MAX } else { usize::from(offer.open == 0) };
        let closed = offer.stages.iter().skip(offer.open).take(if offer.halt_reason.is_some() { 0 } else { count });
        closed.scan(offer.opened_at, |at, stage| {
            *at = stage.due_after(*at);
            Some(*at)
        })
    }

    /// The number of an offer's stages that are open at `now`.
    pub fn open_stages(&self, offer: &Offer, now: UtcTime) -> usize {
        let clock = self.stage_clock(now);
        offer.open + self.scheduled(offer).take_while(|at| *at <= clock).count()
    }

    /// Records in each offer the stages that the clock has opened. Must precede every change that affects the clock.
    pub fn catch_up(&mut self, now: UtcTime) {
        let clock = self.stage_clock(now);
        for index in 0..self.offers.len() {
            let opened: Vec<UtcTime> = self.scheduled(&self.offers[index]).take_while(|at| *at <= clock).collect();
            for at in opened {
                self.offers[index].open_next(at);
            }
        }
    }

    /// The time at which the closed stage with the index `stage` is due; `None` while that depends on results. Ignores
    /// a pause.
    pub fn due_at(&self, offer: &Offer, stage: usize) -> Option<UtcTime> {
        let is_next = stage == offer.open && offer.halt_reason.is_none();
        let passed_at = if is_next { offer.passed_at } else { None };
        let after_soak = || Some(offer.stages.get(stage)?.due_after(passed_at?));
        self.scheduled(offer).nth(stage.checked_sub(offer.open)?).or_else(after_soak)
    }

    /// Returns when an offer reaches a node with this `percentile` and these `labels`.
    pub fn opening(&self, offer: &Offer, percentile: u16, labels: &Labels, now: UtcTime) -> RolloutOpening {
        let Some(stage) = offer.stage_of(percentile, labels) else { return RolloutOpening::Never };
        if stage < self.open_stages(offer, now) {
            return RolloutOpening::Now;
        }
        let due_at = self.due_at(offer, stage).filter(|at| *at > now && self.pause.is_none());
        due_at.map_or(RolloutOpening::AfterResults, RolloutOpening::At)
    }

    /// The percentage of machines that an offer has reached at `now`, apart from stages by label.
    pub fn percent_at(&self, offer: &Offer, now: UtcTime) -> u8 {
        let open = offer.stages.iter().take(self.open_stages(offer, now));
        open.filter_map(|stage| stage.to.percent()).max().unwrap_or(0)
    }

    /// Whether an offer has reached all machines at `now`.
    pub fn is_complete(&self, offer: &Offer, now: UtcTime) -> bool {
        self.percent_at(offer, now) == 100
    }

    /// Whether an offer was made during the current pause, so that no machine has tried it.
    pub fn began_in_pause(&self, offer: &Offer) -> bool {
        self.pause.as_ref().is_some_and(|pause| offer.since > pause.since)
    }

    /// Whether an offer is good: active, open to all machines, and its last stage has passed. Without reports, it only
    /// needs to have been available.
    pub fn is_good(&self, offer: &Offer, now: UtcTime) -> bool {
        let has_passed = offer.open == offer.stages.len() && offer.passed_at.is_some();
        let is_presumed = !self.has_reports && !self.began_in_pause(offer);
        self.is_active(offer) && self.is_complete(offer, now) && (has_passed || is_presumed)
    }

    /// Whether an offer is the first release of the channel, which has nothing to protect.
    pub fn is_first_release(&self, offer: &Offer) -> bool {
        let oldest = self.offers.first().map(|oldest| &oldest.version);
        oldest.into_iter().chain(self.past.keys().next()).all(|version| *version >= offer.version)
    }

    /// Whether the last change of the list was a rollback to the newest offer, which machines may still install.
    pub fn is_rolled_back(&self) -> bool {
        let target = self.offers.last().filter(|offer| offer.allows_downgrade && self.is_active(offer));
        target.is_some_and(|offer| self.recalled.last() > Some(&offer.version))
    }

    /// The last known good release before the newest offer: the target of a rollback. `None` after a rollback, so that
    /// the same command twice goes back once.
    pub fn rollback_target(&self, now: UtcTime) -> Option<&Version> {
        let good = self.offers.iter().rev().skip(1).find(|offer| self.is_good(offer, now));
        if self.is_rolled_back() { None } else { good.map(|offer| &offer.version) }
    }

    /// Parses a channel policy file, whose hash the caller has checked against verified metadata. Unknown fields are
    /// preserved and have no effect.
    ///
    /// # Errors
    ///
    /// Fails if the file is too large or malformed, has another schema, or holds an invalid value.
    pub fn parse(bytes: &[u8]) -> Result<Self, PolicyError> {
        check_file_size(bytes.len())?;
        let malformed = PolicyError::Malformed;
        let mut file = canonical::parse(bytes).map_err(|error| malformed(error.to_string()))?;
        // A newer schema may have changed any other field, so its number is read before they are.
        let schema = file.as_object_mut().and_then(|fields| fields.remove("schema")?.as_u64());
        match schema {
            Some(SCHEMA) => {}
            Some(other) => return Err(PolicyError::Schema(other)),
            None => return Err(malformed("the number 'schema' is missing".to_owned())),
        }
        let policy = crate::legacy::read_policy(file)?;
        policy.check_lists()?;
        Ok(policy)
    }

    /// Checks that the policy can be published. A publisher calls this before encoding.
    ///
    /// # Errors
    ///
    /// Fails if [`ChannelPolicy::parse`] would refuse the encoded policy.
    pub fn validate(&self) -> Result<(), PolicyError> {
        self.check_lists()?;
        // The seed cannot change a channel again once it has signed a file that it cannot read.
        Self::parse(&self.encode()).map(drop)
    }

    fn check_lists(&self) -> Result<(), PolicyError> {
        let halts = self.offers.iter().filter_map(|offer| offer.halt_reason.as_ref());
        let reasons = halts.chain(self.pause.as_ref().and_then(|pause| pause.reason.as_ref()));
        if let Some(found) = reasons.map(String::len).find(|found| *found > MAX_PAUSE_REASON_BYTES) {
            return Err(PolicyError::Reason { found });
        }
        self.halt.as_ref().map_or(Ok(()), HaltThreshold::validate)?;
        if self.plan.as_ref().is_some_and(|plan| !plan.is_relative()) {
            return Err(PolicyError::Plan);
        }
        check_count("rolling update groups", self.turns.len(), MAX_ROLLOUT_STAGES)?;
        check_count("labels that the product is assigned to", self.assigned_to.len(), MAX_ROLLOUT_STAGES)?;
        check_count("products that it replaces", self.instead_of.len(), MAX_ROLLOUT_STAGES)?;
        if self.turns.iter().any(|turns| turns.at_once == 0) {
            return Err(PolicyError::Malformed("at_once must be at least 1".to_owned()));
        }
        check_count("offers", self.offers.len(), MAX_OFFERS)?;
        let mut before = None;
        for offer in &self.offers {
            // A file of 0.1.0 may have this many percentages, and as many labels.
            check_count("rollout stages", offer.stages.len(), 2 * MAX_ROLLOUT_STAGES)?;
            if before.replace(&offer.version) >= Some(&offer.version) || offer.open > offer.stages.len() {
                return Err(PolicyError::Offer(offer.version.clone()));
            }
        }
        Ok(())
    }

    /// Encodes the policy as a channel file: canonical JSON, with control characters escaped.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = crate::legacy::write_policy(self);
        file["schema"] = SCHEMA.into();
        canonical::escape_controls(canonical::encode(&file))
    }
}

#[cfg(test)]
mod tests;
