//! The parts of the engine that exist only for the nodes and records of Updraft 0.1.0. The engine recognises such a node
//! with [`updraft_protocol::legacy`].

use semver::Version;
use updraft_protocol::names::ReleaseId;

use crate::io::DeviceRecord;

impl DeviceRecord {
    /// Whether an install of `version` has ended since the last success. A record of 0.1.0 lists no failures, and each
    /// such install was one.
    pub(crate) fn has_ended_since_success(&self, version: &Version) -> bool {
        let success = self.ended.iter().rposition(|ended| Some(ended) == self.runs.as_ref());
        self.ended[success.unwrap_or(0)..].contains(version)
    }
}

/// The reason why the seed cannot label, hold or retry the machine `name`.
pub(crate) fn override_refusal(name: &str) -> String {
    format!("{name} has Updraft 0.1.0, which takes no orders from the seed; update it first")
}

/// The warning for a critical release on a channel that needs approval.
pub(crate) fn critical_warning(build: &ReleaseId) -> String {
    format!(
        "{build} is marked as critical; on this channel only machines with Updraft 0.1.0 skip their maintenance windows for it"
    )
}
