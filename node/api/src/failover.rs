//! The part of `status` about seeds that share a bucket.

use serde::{Deserialize, Serialize};
use updraft_engine::failover::WatchedSeed;
use updraft_protocol::time::UtcTime;

use super::conditions::{Condition, ConditionKind};

/// A seed's role among the seeds that share a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FailoverRole {
    Leader,
    Standby,
}

updraft_protocol::display_as_in_json!(FailoverRole);

impl FailoverRole {
    /// The role of the seeds that a seed with this role watches.
    #[must_use]
    pub fn other(self) -> Self {
        if self == Self::Leader { Self::Standby } else { Self::Leader }
    }

    /// Describes a seed with this role whose heartbeats have stopped.
    pub fn silence_text(self, name: &str, since: UtcTime) -> String {
        format!("the {self} {name} has been silent since {since}; run `updraft doctor` there")
    }
}

/// The state of a seed's bucket, and of the other seeds that share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailoverView {
    pub role: FailoverRole,
    /// The address of the bucket.
    pub bucket: String,
    /// The reason why the bucket cannot be used now. `None` while it works.
    pub bucket_error: Option<String>,
    /// The time of the leader's last backup that this seed has written or read.
    pub backup_at: UtcTime,
    /// At the leader, its standbys. At a standby, the leader.
    pub others: Vec<WatchedSeed>,
}

impl FailoverView {
    /// The conditions of the bucket, and of the other seeds.
    pub fn conditions(&self) -> Vec<Condition> {
        let mut found = Vec::new();
        if let Some(error) = &self.bucket_error {
            found.push(
                ConditionKind::BucketUnusable.problem(format!("this {} cannot use its bucket: {error}", self.role)),
            );
        }
        for seed in self.others.iter().filter(|seed| seed.silent) {
            let message = self.role.other().silence_text(&seed.name, seed.heard_at);
            let hint = "docs/how-to/replace-a-seed.md says how to fail over, and how to retire a standby";
            found.push(ConditionKind::SeedSilent.problem(message).with_subject(&seed.name).with_hint(hint));
        }
        found
    }
}
