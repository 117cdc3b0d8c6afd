//! The messages between the engine and the runtime about releases that are pushed to a seed.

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

/// A step that the runtime takes for a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushEffect {
    /// Check that this node can sign and has free space for the artifact. The response is [`PushInput::Admitted`].
    Admit {
        /// Identifies the push.
        number: u64,
        artifact: Option<Digest>,
        /// Bytes of all files.
        length: u64,
    },
    /// Sign and save metadata that includes the role unchanged. The response is [`PushInput::Signed`], once that
    /// metadata is in effect.
    Sign {
        /// Identifies the push.
        number: u64,
        /// The publisher, for display.
        peer: PeerId,
        push: PushRequest,
        /// The role, exact bytes.
        file: Vec<u8>,
    },
}

/// The result of a [`PushEffect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushInput {
    /// Whether a push may proceed.
    Admitted {
        /// Identifies the push.
        number: u64,
        /// The error is sent to the publisher.
        result: Result<(), String>,
    },
    Signed {
        /// Identifies the push.
        number: u64,
        outcome: SignOutcome,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignOutcome {
    /// The metadata is signed, saved and in effect.
    Done,
    /// Another version of the role came first.
    Overtaken,
    /// Signing failed, for this reason.
    Failed(String),
}
