//! Overrides: the settings and commands that a seed has for one machine.

use serde::{Deserialize, Serialize};

use super::AccessHash;
use crate::canonical::is_default;
use crate::digest::Digest;
use crate::node_status::Labels;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// The overrides of one machine. The seed sends them in its session with that machine, so they need no signature.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineOverrides {
    /// A random number that changes with every change, also of the machine's ticket. The machine reports it back.
    pub revision: u32,
    /// Earlier revisions, oldest first: at most [`Self::MAX_REPLACED`].
    #[serde(skip_serializing_if = "is_default")]
    pub replaces: Vec<u32>,
    /// Labels that take precedence over those of the ticket and of the machine's settings.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// The reason of a hold on every update.
    #[serde(skip_serializing_if = "is_default")]
    pub hold: Option<String>,
    /// The last time at which an operator lifted all holds, including those that were set on the machine.
    #[serde(skip_serializing_if = "is_default")]
    pub released_at: Option<UtcTime>,
    /// The last time at which an operator ended the backoff of failed installs.
    #[serde(skip_serializing_if = "is_default")]
    pub retried_at: Option<UtcTime>,
}

impl MachineOverrides {
    /// Maximum number of earlier revisions. Bounds the seed's memory for a machine that is changed often.
    pub const MAX_REPLACED: usize = 16;

    /// Whether these overrides are known to be newer than `revision`. A machine without overrides has revision 0.
    pub fn supersedes(&self, revision: u32) -> bool {
        revision == 0 || self.replaces.contains(&revision)
    }

    /// The revisions that the next overrides replace. The one that the machine has `reported` last is never dropped.
    pub fn into_history(self, reported: u32) -> Vec<u32> {
        let mut history = self.replaces;
        history.push(self.revision);
        if history.len() > Self::MAX_REPLACED {
            let oldest_unneeded = usize::from(history.first() == Some(&reported));
            history.remove(oldest_unneeded);
        }
        history
    }

    /// The entry of the access list that makes a machine connect to its seed while it has this `revision`.
    pub fn outdated_hash(repository: &Digest, peer: &PeerId, revision: u32) -> AccessHash {
        AccessHash::of(repository, format_args!("outdated {revision} {peer}"))
    }
}
