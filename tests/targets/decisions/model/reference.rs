//! The reference model: the rules of a channel, from `docs/how-to/roll-out-in-stages.md` and the design of issue 48.
//!
//! The model is a monitor. It is told the commands, the faults and the ends of installs, and it never sees a policy or
//! a gate: these modules must import nothing from the engine or the protocol. It cannot know when a report arrives, so
//! it works with two bounds. A machine *may* do what the fastest correct seed could have allowed, and *must* do only
//! what the slowest one would have required.
//!
//! After a violation the model adopts what has happened, so that one history can go on to test the other rules.

use std::collections::{BTreeMap, BTreeSet};

use self::offer::ReleaseOffer;
use super::history::{DeploymentRing, HOUR_MS, MachineId, ReleaseHealth, ReleaseNumber, RolloutPlan};
use super::violation::RuleViolation;

mod commands;
mod liveness;
mod offer;
mod safety;

/// Time within which a machine that can reach the seed has reported to it. Covers the longest backoff of a dial, the
/// longest delay of a report, and a late tick for each.
pub(super) const REPORT_DEADLINE_MS: u64 = 3 * HOUR_MS;

/// The signed state of the channel, as of one head.
#[derive(Debug, Clone, Default)]
struct ChannelState {
    /// Number of releases published so far.
    published: usize,
    yanked: BTreeSet<ReleaseNumber>,
    recalled: BTreeSet<ReleaseNumber>,
    halted: BTreeSet<ReleaseNumber>,
    /// Start of an operator's pause.
    paused_at_ms: Option<u64>,
    /// Total length of the pauses that have ended.
    paused_for_ms: u64,
}

impl ChannelState {
    fn is_paused(&self) -> bool {
        self.paused_at_ms.is_some()
    }

    fn is_withdrawn(&self, release: ReleaseNumber) -> bool {
        self.yanked.contains(&release) || self.recalled.contains(&release)
    }

    fn is_usable(&self, release: ReleaseNumber) -> bool {
        !self.is_withdrawn(release) && !self.halted.contains(&release)
    }

    /// All releases, newest first.
    fn releases(&self) -> impl Iterator<Item = ReleaseNumber> + use<> {
        (0..self.published).rev().map(ReleaseNumber)
    }

    fn newest(&self) -> ReleaseNumber {
        self.releases().next().expect("every history begins with a release")
    }

    /// The clock of the stages, which stands still in a pause.
    fn stage_clock_ms(&self, now_ms: u64) -> u64 {
        self.paused_at_ms.unwrap_or(now_ms) - self.paused_for_ms
    }

    fn end_pause(&mut self, now_ms: u64) {
        self.paused_for_ms += self.paused_at_ms.take().map_or(0, |paused_at_ms| now_ms - paused_at_ms);
    }
}

#[derive(Debug)]
struct MachineModel {
    id: MachineId,
    ring: DeploymentRing,
    /// The release that `current` points at.
    current: Option<ReleaseNumber>,
    /// The last release that has passed its probation here.
    committed: Option<ReleaseNumber>,
    /// The switch to `current` came in an open stage, with no operator's help.
    is_in_turn: bool,
    is_held: bool,
    /// Time of the last `hold` or `unhold`.
    hold_changed_ms: u64,
    /// Time since which the machine and the seed both run and can reach each other.
    reachable_since_ms: Option<u64>,
    /// Releases for which an `install --now` is under way.
    forced: BTreeSet<ReleaseNumber>,
    /// Releases for which an `install --now` was refused or has ended.
    once_forced: BTreeSet<ReleaseNumber>,
    /// The release whose failure here the fleet view has shown.
    shown_failure: Option<ReleaseNumber>,
}

impl MachineModel {
    /// Whether the seed has certainly learned of something that happened here at `at_ms`.
    fn has_reported(&self, at_ms: u64, now_ms: u64) -> bool {
        self.reachable_since_ms.is_some_and(|since_ms| since_ms.max(at_ms) + REPORT_DEADLINE_MS <= now_ms)
    }

    /// Whether the seed certainly counts on this machine: it knows it as present and not held.
    fn is_expected(&self, now_ms: u64) -> bool {
        !self.is_held && self.has_reported(self.hold_changed_ms, now_ms)
    }
}

/// The state of the model, and the violations that it has found.
#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    now_ms: u64,
    channel: ChannelState,
    /// Every state of the channel, by the version of the first head that has it.
    signed: BTreeMap<u64, ChannelState>,
    plan: Option<RolloutPlan>,
    offers: Vec<ReleaseOffer>,
    machines: Vec<MachineModel>,
    /// The target of the last rollback, until the next release is published.
    rollback_target: Option<ReleaseNumber>,
    /// The seed has halted a release, and no operator has resumed or rolled back since.
    has_unanswered_halt: bool,
    /// The first release that was published after the last fault or intervention.
    first_undisturbed: usize,
    violations: Vec<RuleViolation>,
}

impl ReferenceModel {
    /// Returns the violations since the last call.
    pub(super) fn take_violations(&mut self) -> Vec<RuleViolation> {
        std::mem::take(&mut self.violations)
    }

    pub(super) fn machines(&self) -> impl ExactSizeIterator<Item = MachineId> + use<> {
        (0..self.machines.len()).map(MachineId)
    }

    /// All releases, oldest first.
    pub(super) fn releases(&self) -> impl ExactSizeIterator<Item = (ReleaseNumber, ReleaseHealth)> {
        self.offers.iter().map(|offer| (offer.release, offer.health))
    }

    /// Lets time pass. Must be called before anything that happens at `now_ms`.
    pub(super) fn advance_to(&mut self, now_ms: u64) {
        let before_ms = std::mem::replace(&mut self.now_ms, now_ms);
        for offer in &mut self.offers {
            // Stages first: a failure that is reported within this interval may have come too late to stop one.
            offer.open_stages(&self.machines, &self.channel, before_ms, now_ms);
            offer.note_reports(&self.machines, now_ms);
        }
        self.check_halt();
    }

    /// Adds a machine that has no release yet, and cannot reach the seed yet.
    pub(super) fn join(&mut self, ring: DeploymentRing) -> MachineId {
        let id = MachineId(self.machines.len());
        self.machines.push(MachineModel {
            id,
            ring,
            current: None,
            committed: None,
            is_in_turn: false,
            is_held: false,
            hold_changed_ms: 0,
            reachable_since_ms: None,
            forced: BTreeSet::new(),
            once_forced: BTreeSet::new(),
            shown_failure: None,
        });
        self.disturb();
        id
    }

    /// Notes whether a machine and the seed both run and can reach each other.
    pub(super) fn set_reachable(&mut self, machine: MachineId, is_reachable: bool) {
        let since_ms = &mut self.machines[machine.0].reachable_since_ms;
        if since_ms.is_some() != is_reachable {
            *since_ms = is_reachable.then_some(self.now_ms);
            self.disturb();
        }
    }

    /// The channel as a node with this head knows it.
    fn known_channel(&self, head_version: u64) -> ChannelState {
        self.signed.range(..=head_version).next_back().map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// Notes a fault or an intervention, which may delay the releases published so far.
    fn disturb(&mut self) {
        self.first_undisturbed = self.offers.len();
    }

    /// The good releases that every correct seed still lists, newest first. The list keeps the two newest good ones.
    fn listed_good(&self) -> impl Iterator<Item = &ReleaseOffer> {
        let candidates = self.offers.iter().rev().filter(|offer| offer.may_be_good()).take(2);
        candidates.filter(|offer| offer.must_be_good() && self.channel.is_usable(offer.release))
    }
}
