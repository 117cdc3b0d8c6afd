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
    /// The entry of the access list that makes a machine connect to its seed while it has this `revision`.
    pub fn outdated_hash(repository: &Digest, peer: &PeerId, revision: u32) -> AccessHash {
        AccessHash::of(repository, format_args!("outdated {revision} {peer}"))
    }
}
