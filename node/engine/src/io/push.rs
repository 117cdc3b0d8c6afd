//! What passes between the engine and the runtime for releases that are pushed to a seed.

use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::patch::Patch;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::PushRequest;
use updraft_protocol::release::Release;

/// A signed role that a publisher pushes to the seeds.
#[derive(Debug, Clone)]
pub struct PushedRole {
    pub push: PushRequest,
    /// The role: the exact bytes that the push describes.
    pub file: Vec<u8>,
    /// The release that is new in it.
    pub release: Option<Arc<Release>>,
    /// Patches that are new in it.
    pub patches: Vec<Arc<Patch>>,
}

/// What the runtime does for pushes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushEffect {
    /// Find out whether this node could sign and has room for the artifact. Answered by [`PushInput::Admitted`].
    Admit {
        /// Names the push.
        number: u64,
        artifact: Option<Digest>,
        /// Bytes of all files.
        length: u64,
    },
    /// Sign and keep the set that takes the role as it is. Answered by [`PushInput::Signed`], after
    /// the set is in force.
    Sign {
        /// Names the push.
        number: u64,
        /// Who pushed it, for people.
        peer: PeerId,
        push: PushRequest,
        /// The role, exact bytes.
        file: Vec<u8>,
    },
}

/// What the runtime found out for pushes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushInput {
    /// Whether a push may go on.
    Admitted {
        /// Names the push.
        number: u64,
        /// An error is for whoever pushes.
        result: Result<(), String>,
    },
    Signed {
        /// Names the push.
        number: u64,
        outcome: SignOutcome,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignOutcome {
    /// The set is signed, kept and in force.
    Done,
    /// Another version of the role came first.
    Overtaken,
    /// It cannot be signed, and why.
    Failed(String),
}
