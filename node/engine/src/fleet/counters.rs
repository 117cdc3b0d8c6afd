//! Counts of machines by status, updated incrementally with each report.
//!
//! There may be a hundred thousand machines. So each machine's contribution is stored, and subtracted before the
//! machine is counted again. A full recount happens only when a channel changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use super::controller::OfferResults;
use super::machine_status::{MachinePresence, MachineState, machine_status};
use super::tally::{ChannelFollower, ChannelRules, OfferShare, OfferTally, TicketKey};
use crate::install::plan::GateName;
use crate::io::NodeRecord;
use crate::metadata::catalog::CatalogView;

/// A product and one of its channels.
pub type ChannelKey = (Product, Channel);

/// A status that several machines on a channel share. Machines are counted in one group for each distinct status.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatusGroup {
    pub state: MachineState,
    pub gate: Option<GateName>,
    /// The reason that the machines reported for their state; `None` unless an operator must act. Machines that merely
    /// wait each report a different reason, so keeping it would put each in a group of its own.
    pub reason: Option<String>,
    /// Time at which the gate that blocks the install opens by itself, if that is known.
    pub opens_at: Option<UtcTime>,
    pub runs: Option<Version>,
}

/// Counters of the machines that follow a channel.
#[derive(Debug, Default)]
pub struct ChannelCount {
    /// The channel's policy and the builds that count for it; `None` if the channel does not exist.
    pub(crate) rules: Option<ChannelRules>,
    pub groups: BTreeMap<Arc<StatusGroup>, u64>,
    /// The number of machines that run the channel's current release, by the time at which they installed it.
    pub installed: BTreeMap<UtcTime, u64>,
    /// The results of each offer, in the order of the list.
    pub(crate) offers: Vec<OfferTally>,
    /// The number of machines that install from the channel themselves, and so can report results.
    pub(crate) reporters: u64,
}

/// One machine's contribution to the counters of a channel.
#[derive(Debug)]
struct ChannelShare {
    followed: Arc<ChannelKey>,
    group: Arc<StatusGroup>,
    installed: Option<UtcTime>,
    offers: Box<[Option<OfferShare>]>,
    is_reporter: bool,
}

/// One machine's contribution to the fleet counters, kept so that it can be subtracted before a recount.
#[derive(Debug)]
struct CountedMachine {
    state: Option<MachineState>,
    ticket: TicketKey,
    shares: Box<[ChannelShare]>,
}

/// Counters of all machines, by state and by channel.
#[derive(Debug, Default)]
pub struct FleetCounters {
    /// The metadata against which the machines were counted.
    view: Option<Arc<CatalogView>>,
    machines: BTreeMap<PeerId, CountedMachine>,
    /// The number of machines in each state. Each machine counts once, with the most urgent state among its products.
    pub states: BTreeMap<MachineState, u64>,
    /// The counters of every channel, including channels that no machine follows.
    pub channels: BTreeMap<Arc<ChannelKey>, ChannelCount>,
}

/// Increments the count of `key` if `is_added`, and otherwise decrements it. Removes the entry at zero.
pub(super) fn adjust<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K, is_added: bool) {
    let before = counts.get(&key).copied().unwrap_or(0);
    let after = if is_added { before + 1 } else { before.saturating_sub(1) };
    if after == 0 {
        counts.remove(&key);
    } else {
        counts.insert(key, after);
    }
}

impl ChannelCount {
    fn adjust(&mut self, share: &ChannelShare, ticket: TicketKey, is_added: bool) {
        adjust(&mut self.groups, share.group.clone(), is_added);
        if let Some(at) = share.installed {
            adjust(&mut self.installed, at, is_added);
        }
        for (tally, share) in self.offers.iter_mut().zip(&share.offers) {
            if let Some(share) = share {
                tally.adjust(*share, ticket, is_added);
            }
        }
        let reporters = u64::from(share.is_reporter);
        self.reporters = if is_added { self.reporters + reporters } else { self.reporters.saturating_sub(reporters) };
    }
}

/// The rules of each existing channel.
fn rules(
    channels: &BTreeMap<Arc<ChannelKey>, ChannelCount>,
) -> impl Iterator<Item = (&Arc<ChannelKey>, &ChannelRules)> {
    channels.iter().filter_map(|(followed, count)| Some((followed, count.rules.as_ref()?)))
}

impl FleetCounters {
    /// Replaces the counted channels with those of the metadata `view`. Returns whether all machines must be counted
    /// again.
    pub(crate) fn set_view(&mut self, view: &Arc<CatalogView>) -> bool {
        if self.view.as_ref().is_some_and(|before| Arc::ptr_eq(before, view)) {
            return false;
        }
        self.view = Some(view.clone());
        let channel = |(followed, policy): (&ChannelKey, &Arc<_>)| {
            let rules = ChannelRules::new(view.releases_of(&followed.0), &followed.1, Arc::clone(policy));
            let offers = vec![OfferTally::default(); rules.policy.offers.len()];
            (Arc::new(followed.clone()), ChannelCount { rules: Some(rules), offers, ..ChannelCount::default() })
        };
        let channels: BTreeMap<Arc<ChannelKey>, ChannelCount> = view.channels.iter().map(channel).collect();
        if rules(&channels).eq(rules(&self.channels)) {
            return false;
        }
        *self = Self { view: self.view.take(), channels, ..Self::default() };
        true
    }

    /// Updates the counters with a machine's current state, or removes the machine from them if `node` is `None`.
    /// `listening_since` is the time since which the seed has been able to receive reports.
    pub(crate) fn count(
        &mut self,
        peer: &PeerId,
        node: Option<(&NodeRecord, MachinePresence)>,
        listening_since: Option<UtcTime>,
        now: UtcTime,
    ) {
        if let Some(before) = self.machines.remove(peer) {
            self.adjust(&before, false);
        }
        let Some((node, presence)) = node else { return };
        let share = |product| self.share_of((peer, node), product, presence, listening_since, now);
        let shares: Box<[ChannelShare]> = node.products.iter().map(share).collect();
        let worst = shares.iter().map(|share| share.group.state).min();
        let state = worst.or((presence == MachinePresence::Gone).then_some(MachineState::Gone));
        let counted = CountedMachine { state, ticket: TicketKey::of(node), shares };
        self.adjust(&counted, true);
        self.machines.insert(peer.clone(), counted);
    }

    fn share_of(
        &self,
        (peer, node): (&PeerId, &NodeRecord),
        (followed, record): &(ChannelKey, ProductRecord),
        presence: MachinePresence,
        listening_since: Option<UtcTime>,
        now: UtcTime,
    ) -> ChannelShare {
        let known = self.channels.get_key_value(followed);
        let rules = known.and_then(|(_, count)| count.rules.as_ref());
        let status = machine_status(node, followed, rules.map(|rules| rules.policy.as_ref()), presence, now);
        let machine = ChannelFollower { peer, node, followed, presence, listening_since };
        let offers =
            rules.iter().flat_map(|rules| (0..rules.policy.offers.len()).map(|index| rules.share(index, machine, now)));
        let offers = offers.collect();
        let installed =
            if status.state == MachineState::Current { record.last.as_ref().map(|last| last.at) } else { None };
        let reason = if status.state <= MachineState::Blocked { status.reason.map(str::to_owned) } else { None };
        let runs = record.runs.clone();
        let group = StatusGroup { state: status.state, gate: status.gate, reason, opens_at: status.opens_at, runs };
        // Machines with the same status share one allocation.
        let same = known.and_then(|(_, count)| Some(count.groups.get_key_value(&group)?.0.clone()));
        let followed = known.map_or_else(|| Arc::new(followed.clone()), |(followed, _)| followed.clone());
        let group = same.unwrap_or_else(|| Arc::new(group));
        ChannelShare { followed, group, installed, offers, is_reporter: !record.is_for_devices }
    }

    fn adjust(&mut self, CountedMachine { state, ticket, shares }: &CountedMachine, is_added: bool) {
        if let Some(state) = state {
            adjust(&mut self.states, *state, is_added);
        }
        for share in shares {
            let count = self.channels.entry(share.followed.clone()).or_default();
            count.adjust(share, *ticket, is_added);
            // A machine may report a channel that does not exist.
            if count.rules.is_none() && count.groups.is_empty() {
                self.channels.remove(&share.followed);
            }
        }
    }

    /// The offers of a channel with their results, oldest first.
    pub fn results(&self, followed: &ChannelKey, now: UtcTime) -> impl Iterator<Item = OfferResults<'_>> + use<'_> {
        let count = self.channels.get(followed).and_then(|count| Some((&*count.rules.as_ref()?.policy, &count.offers)));
        count.into_iter().flat_map(move |(policy, tallies)| {
            policy.offers.iter().zip(tallies).map(move |(offer, tally)| OfferResults { policy, offer, tally, now })
        })
    }
}
