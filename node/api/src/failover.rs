//! The part of `status` about seeds that share a bucket.

use serde::{Deserialize, Serialize};
use updraft_config::NodeConfig;
use updraft_engine::failover::WatchedSeed;
use updraft_engine::io::Now;
use updraft_protocol::digest::Digest;
use updraft_protocol::time::UtcTime;

use super::traffic::{LifetimeView, LimitsView, TrafficView};
use super::views::{MemberRole, ReachabilityView, RepositoryView, Schema, StatusView};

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
    /// Describes each other seed whose heartbeats have stopped.
    pub fn silences(&self) -> impl Iterator<Item = String> {
        let silent = self.others.iter().filter(|seed| seed.silent);
        silent.map(|seed| self.role.other().silence_text(&seed.name, seed.heard_at))
    }
}

impl StatusView {
    pub fn is_standby(&self) -> bool {
        self.failover.as_ref().is_some_and(|failover| failover.role == FailoverRole::Standby)
    }

    /// The status of a standby, which has no identity, no network and no metadata. It has all fields nevertheless, so
    /// that clients need no second format.
    pub fn of_standby(config: &NodeConfig, repository: Digest, now: Now, failover: FailoverView) -> Self {
        Self {
            schema: Schema,
            role: config.role,
            standing: MemberRole::Seed,
            refused: None,
            second_seed: None,
            peer_id: String::new(),
            name: config.settings.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: now.mono_ms,
            listen: Vec::new(),
            http: None,
            connected_peers: 0,
            reachability: ReachabilityView::default(),
            repository: RepositoryView {
                id: repository,
                fingerprint: String::new(),
                root_version: 0,
                admits_guests: false,
                head: None,
                equivocations: Vec::new(),
            },
            subscriptions: Vec::new(),
            transfer: TrafficView::default(),
            lifetime: LifetimeView::new(now.wall),
            warnings: failover.bucket_error.iter().cloned().chain(failover.silences()).collect(),
            clock: None,
            signing: None,
            limits: LimitsView::default(),
            disk: None,
            artifacts: Vec::new(),
            web_seeds: Vec::new(),
            failover: Some(failover),
        }
    }
}
