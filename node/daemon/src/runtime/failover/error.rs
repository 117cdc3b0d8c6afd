//! The errors of seeds that share a bucket.

use std::fmt;

use updraft_config::bucket::BucketAddress;
use updraft_protocol::digest::Digest;
use updraft_publisher::mirror::bucket::BucketError;

use super::backup::LeaderInfo;
use crate::runtime::startup::open::OpenError;

/// The reason why a seed that shares a bucket cannot proceed.
#[derive(Debug, thiserror::Error)]
pub enum FailoverError {
    /// A permanent failure: a retry would end in the same way.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    NotLeader(Box<OtherLeader>),
}

impl FailoverError {
    /// Whether the error is caused by the configuration, so that another start would fail in the same way.
    pub(in crate::runtime) fn is_configuration(&self) -> bool {
        match self {
            Self::Refused(_) | Self::NotLeader(_) => true,
            Self::Failed(_) => false,
            Self::Open(error) => error.is_configuration(),
        }
    }
}

impl From<BucketError> for FailoverError {
    fn from(error: BucketError) -> Self {
        // Even permissions and clocks can be corrected while a supervisor keeps retrying.
        Self::Failed(error.to_string())
    }
}

/// Another seed that holds the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherLeader {
    pub leader: LeaderInfo,
    pub address: BucketAddress,
    pub repository: Digest,
}

impl fmt::Display for OtherLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeaderInfo { name, at, .. } = &self.leader;
        write!(f, "the seed {name} is the leader: it wrote to {} at {at}", self.address)
    }
}
