//! The reference model: the rules of a channel, from `docs/how-to/roll-out-in-stages.md` and the design of issue 48.
//!
//! The model is a monitor. It is told the commands, the faults, the ends of installs and the list of offers in each
//! signature. These modules must import nothing from the engine or the protocol. The model applies each command by
//! itself. Every other change of the list is a step of the seed, which the model checks against the results and then
//! adopts. So it knows the channel exactly as each machine does.
//!
//! It cannot know when a report arrives, so it works with two bounds. The seed *may* do what any result so far allows,
//! and *must* do only what the results that it has certainly received require.

use std::collections::BTreeMap;

use self::channel::ChannelState;
use self::machine::MachineModel;
pub(super) use self::progress::{SignedChannel, SignedFate, SignedOffer};
use self::release::ReleaseModel;
use super::history::{HOUR_MS, MINUTE_MS, MachineId, ReleaseHealth, ReleaseNumber};
use super::violation::RuleViolation;

mod channel;
mod commands;
mod faults;
mod health;
mod liveness;
mod machine;
mod progress;
mod release;
mod safety;

/// Time in which a machine connects to a seed that it can reach: the longest backoff of a dial, and a late tick.
pub(super) const CONNECT_DEADLINE_MS: u64 = HOUR_MS;
/// Time in which a connected machine has reported a change, and the seed has acted on it.
const REPORT_DEADLINE_MS: u64 = MINUTE_MS;
/// Time in which a connected machine has downloaded and tried a few releases.
const INSTALL_DEADLINE_MS: u64 = 8 * MINUTE_MS;
/// Time after which a timer of an idle node has fired.
const TIMER_DEADLINE_MS: u64 = 35 * MINUTE_MS;
/// Error of the times in a channel. Signed times are whole seconds, and each pause rounds again.
const ROUNDING_TOLERANCE_MS: u64 = MINUTE_MS;

/// The state of the model, and the first violation that it has found.
#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    now_ms: u64,
    channel: ChannelState,
    channel_changed_ms: u64,
    /// Every state of the channel, by the version of the first head that has it.
    signed: BTreeMap<u64, ChannelState>,
    releases: Vec<ReleaseModel>,
    machines: Vec<MachineModel>,
    /// Time since which the seed runs; `None` while it is off.
    seed_since_ms: Option<u64>,
    violation: Option<RuleViolation>,
}

impl ReferenceModel {
    pub(super) fn violation(&self) -> Option<&RuleViolation> {
        self.violation.as_ref()
    }

    pub(super) fn machines(&self) -> impl ExactSizeIterator<Item = MachineId> + use<> {
        (0..self.machines.len()).map(MachineId)
    }

    /// All releases, oldest first.
    pub(super) fn releases(&self) -> impl ExactSizeIterator<Item = (ReleaseNumber, ReleaseHealth)> {
        self.releases.iter().map(|release| (release.number, release.spec.health))
    }

    /// Lets time pass. Must be called before anything that happens at `now_ms`.
    pub(super) fn advance_to(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        for machine in &mut self.machines {
            machine.advance_to(now_ms);
        }
        for release in &mut self.releases {
            release.note_reports(&self.machines, now_ms);
        }
    }

    fn report(&mut self, violation: Option<RuleViolation>) {
        self.violation = self.violation.take().or(violation);
    }

    /// The channel as a node with this head knows it.
    fn known_channel(&self, head_version: u64) -> ChannelState {
        self.signed.range(..=head_version).next_back().map(|(_, state)| state.clone()).unwrap_or_default()
    }

    fn release(&self, number: ReleaseNumber) -> &ReleaseModel {
        &self.releases[number.0]
    }

    /// Whether `deadline_ms` has passed since `since_ms`.
    fn has_elapsed(&self, since_ms: u64, deadline_ms: u64) -> bool {
        since_ms + deadline_ms <= self.now_ms
    }
}
