//! The results of an offer, counted by stage and by build.
//!
//! A machine's result is its last attempt that has ended. Results are also counted by ticket, because the holder of one
//! can invent machines (a Sybil attack), whose successes must not hide the failures of others.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use updraft_protocol::legacy;
use updraft_protocol::members::TicketRole;
use updraft_protocol::names::Channel;
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::outcome::{InstallOutcome, InstallResult};
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, Offer, percentile_of};
use updraft_protocol::time::UtcTime;

use super::counters::{ChannelKey, adjust};
use super::machine_status::MachinePresence;
use crate::install::plan::GateName;
use crate::io::NodeRecord;

/// The progress of one machine with one offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineProgress {
    /// The machine has not begun, and its stage counts on it.
    Awaited,
    /// The machine waits for its maintenance window.
    Deferred,
    Installing,
    Succeeded,
    /// The release has succeeded, and fails its health check now. Counts as a failure while the rollout is under way.
    Unhealthy,
    Failed,
    /// The release has failed and stays, because it is irreversible. One such failure halts the offer.
    Stranded,
    /// The machine began, and has been silent for longer than the channel's `silence_s`. Counts as a failure.
    Silent,
    /// The machine failed before an operator resumed the offer.
    Forgiven,
}

impl MachineProgress {
    /// Whether this counts against the release.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::Stranded | Self::Silent)
    }

    /// Whether this is a result that counts.
    pub fn has_ended(self) -> bool {
        self.is_installed() || self.is_failure()
    }

    /// Whether the release has passed its probation on the machine.
    pub fn is_installed(self) -> bool {
        matches!(self, Self::Succeeded | Self::Unhealthy)
    }
}

/// The trust that a seed puts in a machine's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResultWeight {
    /// The machine joined after the channel's first release, and may just be set up wrongly. Its success opens a stage,
    /// and no rate includes it.
    Newcomer,
    /// The machine is a customer's, whose ticket has one vote.
    Customer,
    /// The machine joined after the release.
    Recent,
    /// The seed knew the machine before the release.
    Established,
}

/// A hash of the name of a machine's ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TicketKey(u64);

impl TicketKey {
    pub(crate) fn of(node: &NodeRecord) -> Self {
        let name = node.claims.as_ref().map(|claims| &claims.ticket);
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(name))
    }
}

/// Everything that distinguishes one machine from another in the rollout of an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OfferShare {
    /// The index of the machine's stage; `None` if no stage matches it.
    pub stage: Option<u8>,
    /// The index of the build that the machine takes, among the builds of the release.
    pub build: u8,
    pub progress: MachineProgress,
    pub weight: ResultWeight,
    pub is_connected: bool,
}

impl OfferShare {
    /// Whether the machine has a vote of its own.
    pub fn votes(self) -> bool {
        self.weight >= ResultWeight::Recent
    }

    /// Whether the machine belongs to the stage with this index.
    pub fn is_in(self, stage: usize) -> bool {
        self.stage.map(usize::from) == Some(stage)
    }

    /// Whether the machine belongs to one of the first `open` stages.
    pub fn is_reached(self, open: usize) -> bool {
        self.stage.is_some_and(|stage| usize::from(stage) < open)
    }
}

/// The number of machines with each share in an offer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OfferTally {
    pub(super) shares: BTreeMap<OfferShare, u64>,
    /// The machines with a result, by ticket. The tickets with a result other than success are listed apart, because a
    /// fleet may have a ticket for each machine.
    results: BTreeMap<(TicketKey, Option<OfferShare>), u64>,
    suspects: BTreeMap<TicketKey, u64>,
}

impl OfferTally {
    pub(super) const EMPTY: Self =
        Self { shares: BTreeMap::new(), results: BTreeMap::new(), suspects: BTreeMap::new() };

    /// Adds or removes one machine.
    pub(crate) fn adjust(&mut self, share: OfferShare, ticket: TicketKey, is_added: bool) {
        adjust(&mut self.shares, share, is_added);
        if share.progress.has_ended() {
            adjust(&mut self.results, (ticket, Some(share)), is_added);
            if share.progress != MachineProgress::Succeeded {
                adjust(&mut self.suspects, ticket, is_added);
            }
        }
    }

    /// The tickets on whose machines the release has not only succeeded.
    pub(super) fn suspect_tickets(&self) -> impl Iterator<Item = TicketKey> {
        self.suspects.keys().copied()
    }

    /// The number of a ticket's machines with a result whose share is selected.
    pub(super) fn count_of(&self, ticket: TicketKey, is_selected: impl Fn(OfferShare) -> bool) -> u64 {
        let results = self.results.range((ticket, None)..).take_while(|((other, _), _)| *other == ticket);
        results.filter(|((_, share), _)| share.is_some_and(&is_selected)).map(|(_, machines)| machines).sum()
    }

    /// The number of tickets with a result whose share is selected.
    pub(super) fn count_tickets(&self, is_selected: impl Fn(OfferShare) -> bool) -> u64 {
        let mut last = None;
        let selected = self.results.keys().filter(|(_, share)| share.is_some_and(&is_selected));
        selected.filter(|(ticket, _)| last.replace(*ticket) != Some(*ticket)).count() as u64
    }

    /// The number of machines whose share is selected.
    pub fn count(&self, is_selected: impl Fn(OfferShare) -> bool) -> u64 {
        self.shares.iter().filter(|(share, _)| is_selected(**share)).map(|(_, machines)| machines).sum()
    }

    /// The totals of all stages, of which `open` are open.
    pub fn totals(&self, open: usize) -> InstallTally {
        use MachineProgress::{Failed, Forgiven, Installing, Silent, Stranded};
        let counts = |share: OfferShare| share.is_reached(open) && share.votes();
        InstallTally {
            installed: self.count(|share| share.progress.is_installed()),
            failed: self.count(|share| matches!(share.progress, Failed | Stranded | Forgiven)),
            pending: self.count(|share| matches!(share.progress, Installing | Silent)),
            votes: self.count(|share| counts(share) && share.progress.has_ended()),
            votes_failed: self.count(|share| counts(share) && share.progress.is_failure()),
        }
    }
}

/// The results of a release on all machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InstallTally {
    /// Number of machines on which the release has succeeded.
    pub installed: u64,
    /// Number of machines on which it has failed, or was rolled back.
    pub failed: u64,
    /// Number of machines that have begun their first attempt, and not reported its end.
    pub pending: u64,
    /// Number of results that count towards an automatic halt.
    pub votes: u64,
    /// Number of failures among them, including machines that have been silent for too long.
    pub votes_failed: u64,
}

/// The policy of a channel, and the builds of each of its offers.
#[derive(Debug, PartialEq, Eq)]
pub struct ChannelRules {
    pub policy: Arc<ChannelPolicy>,
    builds: Vec<Vec<Arc<Release>>>,
}

/// A machine that follows a channel, as its seed sees it now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChannelFollower<'a> {
    pub(crate) peer: &'a PeerId,
    pub(crate) node: &'a NodeRecord,
    pub(crate) followed: &'a ChannelKey,
    pub(crate) presence: MachinePresence,
    /// Time since which the seed has been able to receive reports. `None` if it cannot receive any now; no machine is
    /// silent then.
    pub(crate) listening_since: Option<UtcTime>,
}

/// Whether a failure no longer counts against an offer, because an operator has resumed the offer since.
pub(crate) fn is_forgiven(offer: &Offer, at: Option<UtcTime>) -> bool {
    offer.resumed_at.is_some() && at <= offer.resumed_at
}

/// A machine's result with an offer. A failure from before the offer does not count.
pub(crate) fn result_of<'a>(record: &'a ProductRecord, offer: &Offer) -> Option<&'a InstallResult> {
    let result = record.results.iter().find(|result| result.version == offer.version);
    result.filter(|result| result.at >= Some(offer.since))
}

impl ChannelRules {
    /// `releases` are those of the product.
    pub(crate) fn new(releases: &[Arc<Release>], channel: &Channel, policy: Arc<ChannelPolicy>) -> Self {
        let builds = policy.offers.iter().map(|offer| {
            releases
                .iter()
                .filter(|release| release.id.version == offer.version && release.channels.contains(channel))
                .cloned()
                .collect()
        });
        Self { builds: builds.collect(), policy }
    }

    /// The build of the offer with this `index` that a machine takes, with its index among the builds.
    fn build_for(&self, index: usize, node: &NodeRecord, record: &ProductRecord) -> Option<(usize, &Release)> {
        let builds = || self.builds[index].iter().map(AsRef::as_ref).enumerate();
        let own = if record.is_for_devices { None } else { node.status.platform.as_ref() };
        let Some(platform) = own else {
            let reported = record.last.as_ref().map(|last| last.artifact);
            return builds().find(|(_, build)| Some(build.artifact) == reported).or_else(|| builds().next());
        };
        let compatible = builds().filter(|(_, build)| build.id.platform.runs_on(platform));
        compatible.min_by_key(|(_, build)| build.id.platform.rank_on(platform))
    }

    /// A machine's rollout percentile for the offer with this `index`.
    pub(crate) fn percentile(&self, index: usize, machine: ChannelFollower<'_>) -> Option<u16> {
        let (_, build) = self.build_for(index, machine.node, machine.node.product(machine.followed)?)?;
        Some(percentile_of(&build.artifact, machine.peer.as_bytes()))
    }

    /// A machine's share in the offer with this `index`; `None` if it has no result, and none is expected.
    pub(crate) fn share(&self, index: usize, machine: ChannelFollower<'_>, now: UtcTime) -> Option<OfferShare> {
        let node = machine.node;
        let offer = &self.policy.offers[index];
        let record = node.product(machine.followed)?;
        let (build_index, build) = self.build_for(index, node, record)?;
        let progress = self.progress(offer, build, record, machine, now)?;
        let stage = if record.is_for_devices {
            // The rollout has reached the device that reported, whatever its gateway's own stage is.
            Some(0)
        } else {
            // Most offers have one stage, which saves a hash.
            let needs_percentile =
                offer.stages.iter().any(|stage| stage.to.percent().is_some_and(|percent| percent < 100));
            let percentile = if needs_percentile { percentile_of(&build.artifact, machine.peer.as_bytes()) } else { 0 };
            legacy::stage_of(&self.policy, offer, percentile, &node.status, progress > MachineProgress::Deferred)
        };
        let is_new = node.first_seen > offer.since;
        let weight = match () {
            () if is_new && self.policy.is_first_release(offer) => ResultWeight::Newcomer,
            () if node.role() == TicketRole::Customer => ResultWeight::Customer,
            () if is_new => ResultWeight::Recent,
            () => ResultWeight::Established,
        };
        Some(OfferShare {
            stage: stage.and_then(|stage| stage.try_into().ok()),
            build: build_index.try_into().unwrap_or(u8::MAX),
            progress,
            weight,
            is_connected: machine.presence == MachinePresence::Connected,
        })
    }

    fn progress(
        &self,
        offer: &Offer,
        build: &Release,
        record: &ProductRecord,
        machine: ChannelFollower<'_>,
        now: UtcTime,
    ) -> Option<MachineProgress> {
        let runs = record.runs.as_ref();
        // A machine that is too old for the release installs a step first, whose failure counts for the release.
        let is_too_old = runs.is_some() && build.min_from.as_ref() > runs;
        let is_on_the_way =
            |version| version == &offer.version || (is_too_old && Some(version) > runs && version < &offer.version);
        let failed_step = || {
            let mut failures =
                record.results.iter().filter(|result| result.has_failed && result.at >= Some(offer.since));
            failures.find(|result| is_on_the_way(&result.version))
        };
        let began =
            record.last.as_ref().filter(|last| last.outcome == InstallOutcome::Began && is_on_the_way(&last.version));
        let fault = if runs == Some(&offer.version) { record.unhealthy.as_ref() } else { None };
        let success = match fault {
            Some(fault) if is_forgiven(offer, fault.since) => MachineProgress::Forgiven,
            Some(_) => MachineProgress::Unhealthy,
            None => MachineProgress::Succeeded,
        };
        let is_stranded = record.irreversible_failure().is_some_and(|failure| is_on_the_way(&failure.version));
        match result_of(record, offer).or_else(failed_step) {
            Some(result) if !result.has_failed => return Some(success),
            Some(result) if !is_forgiven(offer, result.at) => {
                return Some(if is_stranded { MachineProgress::Stranded } else { MachineProgress::Failed });
            }
            // A release that was found in place runs before it has passed its probation.
            _ if runs == Some(&offer.version) && began.is_none() && !is_stranded => return Some(success),
            Some(_) if began.is_none() => return Some(MachineProgress::Forgiven),
            _ => {}
        }
        if let Some(began) = began {
            let silence_s = self.policy.halt.and_then(|halt| i64::try_from(halt.silence_s?).ok());
            let silent_s = machine.listening_since.map(|since| now.seconds_since(since.max(began.at)));
            if silence_s.is_some() && silent_s >= silence_s && !is_forgiven(offer, Some(began.at)) {
                return Some(MachineProgress::Silent);
            }
        }
        let gate = machine.node.closed_gate(machine.followed).and_then(|closed| GateName::parse(&closed.gate));
        let is_ahead = |runs| runs > &offer.version && !offer.allows_downgrade && !self.policy.recalled.contains(runs);
        match gate {
            _ if machine.presence == MachinePresence::Gone => None,
            _ if began.is_some() => Some(MachineProgress::Installing),
            _ if record.is_for_devices || runs.is_some_and(is_ahead) => None,
            Some(GateName::Hold) => None,
            Some(GateName::Window) => Some(MachineProgress::Deferred),
            _ => Some(MachineProgress::Awaited),
        }
    }
}
