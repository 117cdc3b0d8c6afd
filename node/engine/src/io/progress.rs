//! The conclusions that a seed draws from the results of a channel's offers.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::rollout::ChannelPolicy;

/// The next policy of a channel, as its results demand: stages that pass or open, and offers that halt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutProgress {
    /// The policy that the results were counted for. If the channel has another one by now, nothing is signed.
    pub basis: Arc<ChannelPolicy>,
    pub next: ChannelPolicy,
    /// The differences, in sentences.
    pub changes: Vec<String>,
}

impl RolloutProgress {
    /// The versions that this change halts.
    pub fn halted(&self) -> impl Iterator<Item = &Version> {
        let halted = self.next.offers.iter().filter(|offer| offer.halt_reason.is_some());
        halted.map(|offer| &offer.version).filter(|version| !self.basis.is_halted(version))
    }
}
