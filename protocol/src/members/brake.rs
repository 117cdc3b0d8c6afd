//! The brake: a pause or a halt that a seed cannot sign into the metadata yet, because its bucket is unreachable.
//!
//! A key of the role `members` signs it, so that machines can relay it and cannot forge or prolong it. A brake has no
//! version that two seeds could contradict each other on, and it can only hold installs back.

use std::collections::BTreeMap;

use semver::Version;
use serde::{Deserialize, Serialize};

use super::Signed;
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::names::{Channel, Product};
use crate::rollout::{ChannelPause, ChannelPolicy};
use crate::time::UtcTime;

const BRAKE: &str = "updraft brake";

/// Time for which a brake applies unless the seed renews it. Long, because a seed cannot restart without its bucket.
pub const BRAKE_TTL_S: u64 = 86_400;

/// The brake of one channel. One without a pause and without halts lifts the earlier ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelBrake {
    pub product: Product,
    pub channel: Channel,
    /// A brake replaces those of its channel that have a lower number.
    pub number: u64,
    pub at: UtcTime,
    /// The versions of the seed's root and timestamp. Older metadata may lack a pause or a halt that is signed by now.
    pub head: (u64, u64),
    #[serde(default)]
    pub pause: Option<ChannelPause>,
    /// The halted versions, each with the reason.
    #[serde(default)]
    pub halted: BTreeMap<Version, String>,
}

impl ChannelBrake {
    /// Signs the brake; `None` if the text is longer than nodes accept.
    pub fn sign(&self, repository: &Digest, key: &SigningKey) -> Option<Signed> {
        Signed::new(BRAKE, repository, "all", self, key).as_str().parse().ok()
    }

    /// The brake, if one of `keys` signed it.
    pub fn open(signed: &Signed, repository: &Digest, keys: &[PublicKey]) -> Option<Self> {
        signed.open(BRAKE, repository, "all", keys)
    }

    /// Whether the brake has expired, or is dated so far ahead that it would last for longer than two days.
    pub fn is_expired(&self, now: UtcTime) -> bool {
        now.seconds_since(self.at).unsigned_abs() >= BRAKE_TTL_S
    }

    pub fn is_lifted(&self) -> bool {
        self.pause.is_none() && self.halted.is_empty()
    }

    /// Returns `policy` with the pause and the halts of this brake.
    pub fn apply(&self, policy: &ChannelPolicy) -> ChannelPolicy {
        let mut policy = policy.clone();
        policy.pause = policy.pause.or_else(|| self.pause.clone());
        for offer in &mut policy.offers {
            offer.halt_reason = offer.halt_reason.take().or_else(|| self.halted.get(&offer.version).cloned());
        }
        policy
    }
}
